//! DaemonSets: each node runs its own pod, and the leader moves them on to new templates.

use std::time::Duration;

use serde_json::{Value, json};
use skein_crdt_state::ObjectKey;
use skein_model::slot::{Placement, place};

use super::world::{World, deployment};
use crate::controllers::explain_workload;

fn agent(image: &str, more: Value) -> Value {
    deployment(0, image, more)
}

fn running(nodes: usize, more: Value) -> (World, ObjectKey) {
    let mut world = World::new(nodes);
    let key = world.create_in("DaemonSet.apps", "agent", &agent("agent:1", more));
    world.live(|_| true);
    assert_eq!(world.spread(), vec![1; nodes]);
    (world, key)
}

/// How many pods have the newest template.
fn updated(world: &mut World) -> usize {
    let view = world.view();
    let current = &view.workloads[0].current;
    view.slots().filter(|(set, slot)| set.key == *current && slot.pod.is_some()).count()
}

#[test]
fn each_node_that_matches_runs_one_and_needs_no_leader_once_it_has_the_template() {
    let mut world = World::new(3);
    let selector = json!({"spec": {"template": {"spec": {"nodeSelector": {"number": "1"}}}}});
    let key = world.create_in("DaemonSet.apps", "agent", &agent("agent:1", selector));
    assert!(!world.run_daemons(), "nobody knows the template");
    world.settle();
    assert!(world.run_daemons());
    assert_eq!(world.spread(), [0, 1, 0]);
    assert!(!world.run_daemons(), "it is there");
    let name = world.names().remove(0);
    assert!(name.starts_with("agent-") && name.len() <= "agent-".len() + 8, "{name}");
    // A node that no longer matches stops its own pod.
    world.apply(&key, &agent("agent:1", json!({"spec": {"template": {"spec": {"nodeSelector": {"number": "2"}}}}})));
    world.run_daemons();
    assert_eq!(world.spread(), [0, 0, 0]);
    world.live(|_| true);
    assert_eq!(world.spread(), [0, 0, 1]);
}

#[test]
fn a_new_template_comes_to_as_many_nodes_at_a_time_as_may_be_without() {
    for (bounds, most) in [(json!({"maxUnavailable": 2}), 2), (json!({"maxUnavailable": "50%"}), 3)] {
        let rolling = json!({"spec": {"updateStrategy": {"rollingUpdate": bounds}}});
        let (mut world, key) = running(5, rolling.clone());
        world.apply(&key, &agent("agent:2", rolling));
        world.settle();
        assert_eq!(world.pods().len(), 5 - most);
        world.live(|_| true);
        assert_eq!((updated(&mut world), world.pods().len()), (5, 5));
    }
}

#[test]
fn with_a_surge_the_old_pod_stays_until_the_new_one_serves() {
    let rolling = json!({"spec": {"updateStrategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}}});
    let (mut world, key) = running(3, rolling.clone());
    world.apply(&key, &agent("agent:2", rolling));
    world.settle();
    assert_eq!((updated(&mut world), world.pods().len()), (1, 4));
    world.live(|_| true);
    assert_eq!((updated(&mut world), world.pods().len()), (3, 3));
}

#[test]
fn a_node_that_is_lost_holds_no_update_up_and_follows_when_it_is_back() {
    let (mut world, key) = running(3, json!({}));
    world.lose(&[2]);
    world.pass(Duration::from_secs(5));
    world.apply(&key, &agent("agent:2", json!({})));
    world.live(|_| true);
    assert_eq!(updated(&mut world), 2);
    world.find(&[2]);
    world.live(|_| true);
    assert_eq!(updated(&mut world), 3);
}

#[test]
fn a_pod_that_somebody_deletes_comes_back_on_its_node_with_the_newest_template() {
    let (mut world, key) = running(2, json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}));
    world.apply(&key, &agent("agent:2", json!({"spec": {"updateStrategy": {"type": "OnDelete"}}})));
    world.live(|_| true);
    assert_eq!(updated(&mut world), 0);
    let (slot, old) = world.pods().remove(0);
    world.edit(&slot, &[place(&Placement::default())]);
    world.live(|_| true);
    assert_eq!(updated(&mut world), 1);
    assert!(world.pods().iter().all(|(_, pod)| pod.uid != old.uid) && world.spread() == [1, 1]);
}

#[test]
fn explains_which_nodes_do_not_match() {
    let selector = json!({"spec": {"template": {"spec": {"nodeSelector": {"disk": "ssd"}}}}});
    let mut world = World::new(2);
    let key = world.create_in("DaemonSet.apps", "agent", &agent("agent:1", selector));
    world.live(|_| true);
    let explanation = explain_workload(&world.view(), &key);
    assert_eq!(explanation[0], "0 of 0 nodes that match run a pod of it that is ready.");
    assert!(explanation[1].starts_with("Not for n"), "{explanation:?}");
}

#[test]
fn a_rollback_leaves_the_pods_alone_that_a_stuck_update_has_not_reached() {
    let (mut world, key) = running(3, json!({}));
    let (before, first) = (world.pods(), world.view().workloads[0].current.clone());
    world.apply(&key, &agent("agent:broken", json!({})));
    world.live(|slot| slot.is_within(&first));
    assert_eq!(updated(&mut world), 1);
    world.apply(&key, &agent("agent:1", json!({})));
    world.live(|slot| slot.is_within(&first));
    let kept = world.pods().iter().filter(|(_, pod)| before.iter().any(|(_, old)| old.uid == pod.uid)).count();
    assert_eq!((updated(&mut world), kept), (3, 2));
}
