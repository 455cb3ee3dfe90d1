//! Forecasts of losses, compared with what the controllers do when the loss comes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use skein_crdt_state::{Kind, LeafEdit, ObjectKey, Scalar};
use skein_model::devices::{DEVICES, ReportedDevice};
use skein_model::volume_replicas::{ReplicatedVolume, VolumeRecord};

use super::volume_replicas;
use super::volumes::{claim, with_claim};
use super::world::{World, deployment};
use crate::controllers::drill::{LocalImages, LossImpact, LossSimulator, StopCause};

const DEPLOYMENT: &str = "Deployment.apps";

fn drill(world: &mut World, images: LocalImages) -> LossSimulator {
    let voters = (0..world.keys.len()).map(|n| (world.id(n), 1)).collect();
    LossSimulator::new(world.view(), voters, images)
}

fn without(world: &mut World, nodes: &[usize]) -> LossImpact {
    let lost: BTreeSet<_> = nodes.iter().map(|n| world.id(*n)).collect();
    drill(world, LocalImages::new()).without(&lost)
}

fn causes(loss: &LossImpact) -> Vec<StopCause> {
    loss.stops.iter().map(|stop| stop.cause.clone()).collect()
}

fn with_pod(replicas: u32, spec: &Value) -> Value {
    deployment(replicas, "web:1", json!({"spec": {"template": {"spec": spec}}}))
}

/// Three nodes, of which only the last was there when the workload started. It alone has a stick.
fn on_last_node(kind: &str, object: &Value) -> World {
    let mut world = World::new(3);
    let stick = ReportedDevice {
        name: "Stick".into(),
        resources: vec!["skein.dev/stick".into()],
        shares: 1,
        users: Vec::new(),
    };
    world.publish(2, DEVICES, &serde_json::to_vec(&[stick]).unwrap());
    claim(&mut world, "data", &json!({"accessModes": ["ReadWriteOnce"]}));
    (0..2).for_each(|n| world.report_node(n, |capacity| capacity.ready = false));
    world.create_in(kind, "web", object);
    world.live(|_| true);
    (0..2).for_each(|n| world.report_node(n, |capacity| capacity.cpu_millis = 1000));
    assert_eq!(world.spread(), [0, 0, 1], "{object}");
    world
}

#[test]
fn a_pod_is_said_to_move_if_it_then_does_and_otherwise_the_cause_is_named() {
    let needing = |resources: Value| json!({"containers": [{"name": "web", "image": "web:1", "resources": resources}]});
    let tolerations = json!({"tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}]});
    let hold = json!({"metadata": {"annotations": {"skein.dev/partition": "hold"}}});
    let set_ups = [
        (DEPLOYMENT, with_pod(1, &json!({})), ""),
        ("StatefulSet.apps", with_pod(1, &json!({})), ""),
        (DEPLOYMENT, with_pod(1, &json!({"nodeSelector": {"kubernetes.io/hostname": "n2"}})), "may run on no other"),
        (DEPLOYMENT, with_claim(1), "its data is on no other machine"),
        (DEPLOYMENT, deployment(1, "web:1", hold), "policy is hold"),
        (DEPLOYMENT, with_pod(1, &tolerations), "tolerates"),
        (DEPLOYMENT, with_pod(1, &needing(json!({"requests": {"cpu": "2"}}))), "2 Insufficient cpu"),
        (DEPLOYMENT, with_pod(1, &needing(json!({"limits": {"skein.dev/stick": "1"}}))), "has skein.dev/stick"),
    ];
    for (kind, object, expected) in set_ups {
        let mut world = on_last_node(kind, &object);
        assert_eq!(without(&mut world, &[1]), LossImpact { majority_remains: true, ..LossImpact::default() });
        let loss = without(&mut world, &[2]);
        let reason = loss.stops.first().map_or_else(String::new, |stop| stop.cause.reason());
        assert!(reason.contains(expected) && reason.is_empty() == expected.is_empty(), "{reason:?} of {object}");
        world.lose(&[2]);
        world.pass(Duration::from_secs(60));
        world.settle();
        assert_eq!((world.pods().len(), loss.moves + loss.stopped_pods.len()), (loss.moves, 1), "{object}");
    }
}

#[test]
fn an_evicted_pod_is_scheduled_whatever_its_policy_and_tolerations() {
    let held = |spec: Value| {
        let metadata = json!({"annotations": {"skein.dev/partition": "hold"}});
        deployment(1, "web:1", json!({"metadata": metadata, "spec": {"template": {"spec": spec}}}))
    };
    let pinned = json!({"kubernetes.io/hostname": "n2"});
    let tolerations = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}]);
    for (object, expected) in [
        (held(json!({})), vec![]),
        (held(json!({"nodeSelector": pinned})), vec![StopCause::Pinned]),
        (with_pod(1, &json!({"tolerations": tolerations})), vec![]),
        (with_pod(1, &json!({"tolerations": tolerations, "nodeSelector": pinned})), vec![StopCause::Pinned]),
        (with_claim(1), vec![StopCause::LocalData]),
    ] {
        let mut world = on_last_node(DEPLOYMENT, &object);
        let drained = BTreeSet::from([world.id(2)]);
        let mut loss = drill(&mut world, LocalImages::new()).with_eviction().without(&drained);
        loss.stops.retain(|stop| stop.pods > 0);
        assert_eq!((loss.moves, causes(&loss)), (1 - expected.len(), expected), "{object}");
    }
}

#[test]
fn pods_that_go_on_elsewhere_are_counted() {
    let mut world = World::new(3);
    let container = json!({"name": "web", "image": "web:1", "ports": [{"containerPort": 80, "hostPort": 80}]});
    world.create_in(DEPLOYMENT, "web", &with_pod(3, &json!({"containers": [container]})));
    world.create_in("DaemonSet.apps", "agent", &deployment(0, "agent:1", json!({})));
    world.live(|_| true);
    let stops = without(&mut world, &[1]).stops;
    assert_eq!(
        stops.iter().map(|stop| (stop.key.name(), stop.pods, stop.remaining)).collect::<Vec<_>>(),
        [("web", 1, 2)]
    );
}

#[test]
fn without_a_majority_quorum_pods_stop_on_the_remaining_nodes_too() {
    let mut world = on_last_node("StatefulSet.apps", &with_pod(1, &json!({})));
    let loss = without(&mut world, &[0, 1]);
    assert_eq!((loss.majority_remains, causes(&loss)), (false, vec![StopCause::NoMajority]));
}

#[test]
fn a_claimant_of_the_witness_keeps_the_majority() {
    let mut world = World::new(2);
    let [one, other] = [0, 1].map(|n| BTreeSet::from([world.id(n)]));
    let pair = drill(&mut world, LocalImages::new()).with_claimants(one.clone());
    assert_eq!([&other, &one].map(|lost| pair.without(lost).majority_remains), [true, false]);
}

#[test]
fn a_replicated_volume_moves_only_to_a_whole_copy_and_one_without_forbids_a_drill() {
    let (mut world, claim) = volume_replicas::running(5);
    let loss = without(&mut world, &[1]);
    assert_eq!((loss.moves, causes(&loss)), (1, vec![]));
    assert_eq!(drill(&mut world, LocalImages::new()).obstacle(), None);
    assert_eq!(causes(&without(&mut world, &[1, 2])), [StopCause::Volume, StopCause::LastReplica]);
    volume_replicas::record(&mut world, &claim, &[1, 2], &[1]);
    assert_eq!(causes(&without(&mut world, &[1])), [StopCause::Copying, StopCause::LastReplica]);
    assert!(
        drill(&mut world, LocalImages::new()).obstacle().unwrap().contains("default/data has only one in-sync replica")
    );
    world.lose(&[4]);
    assert!(drill(&mut world, LocalImages::new()).obstacle().unwrap().starts_with("n4 is unreachable"));
}

#[test]
fn without_a_majority_a_pod_runs_on_while_all_its_replicas_remain() {
    let (mut world, claim) = volume_replicas::running(5);
    assert_eq!(causes(&without(&mut world, &[0, 3, 4])), [StopCause::NoMajority], "an older mount has a lease");
    let volume = ReplicatedVolume::read(&world.store, &claim).unwrap();
    let record = VolumeRecord { in_use: true, is_replica_fenced: true, ..volume.record.unwrap() };
    world.edit(&volume.stored.unwrap().0, &[record.edit()]);
    assert_eq!(causes(&without(&mut world, &[0, 3, 4])), []);
    assert_eq!(causes(&without(&mut world, &[0, 2, 3])), [StopCause::NoMajority]);
}

#[test]
fn without_a_majority_a_pod_stops_whose_volume_is_not_mounted_yet() {
    let (mut world, claim) = volume_replicas::running(5);
    let volume = ReplicatedVolume::read(&world.store, &claim).unwrap();
    let record = VolumeRecord { in_use: false, is_replica_fenced: true, ..volume.record.unwrap() };
    world.edit(&volume.stored.unwrap().0, &[record.edit()]);
    assert_eq!(causes(&without(&mut world, &[0, 3, 4])), [StopCause::NoMajority]);
}

#[test]
fn without_a_majority_the_pod_of_a_daemon_set_stops_with_a_replica_of_its_volume() {
    let (mut world, claim) = volume_replicas::running(5);
    let deployment = world.view().workloads[0].key.clone();
    world.delete(&deployment);
    let mut set = with_claim(0);
    set["spec"]["template"]["spec"]["nodeSelector"] = json!({"number": "1"});
    world.create_in("DaemonSet.apps", "agent", &set);
    world.live(|_| true);
    let volume = ReplicatedVolume::read(&world.store, &claim).unwrap();
    let record = VolumeRecord { in_use: true, is_replica_fenced: true, ..volume.record.unwrap() };
    world.edit(&volume.stored.unwrap().0, &[record.edit()]);
    assert_eq!(causes(&without(&mut world, &[0, 3, 4])), []);
    assert_eq!(causes(&without(&mut world, &[0, 2, 3])), [StopCause::NoMajority]);
}

#[test]
fn a_pod_does_not_move_without_its_image() {
    let mut world = on_last_node(DEPLOYMENT, &with_pod(1, &json!({})));
    let (owner, lost) = (world.view().workloads[0].current.to_string(), BTreeSet::from([world.id(2)]));
    for (holders, expected) in [(vec![2], vec![StopCause::Image("web:1".into())]), (vec![0, 2], vec![])] {
        let holders: BTreeSet<_> = holders.into_iter().map(|n| world.id(n)).collect();
        let images = LocalImages::from([(owner.clone(), [("web:1".to_owned(), holders)].into())]);
        assert_eq!(causes(&drill(&mut world, images).without(&lost)), expected);
    }
}

#[test]
fn what_depends_on_a_stop_stops_too() {
    let mut world = on_last_node(DEPLOYMENT, &with_claim(1));
    for (name, after) in [("api", "web=healthy"), ("site", "api=started"), ("seeded", "web=completed")] {
        let metadata = json!({"annotations": {"skein.dev/start-after": after}});
        world.create_in(
            DEPLOYMENT,
            name,
            &deployment(1, "web:1", json!({"spec": {"template": {"metadata": metadata}}})),
        );
    }
    world.live(|_| true);
    let stops = without(&mut world, &[2]).stops;
    let output = Vec::from_iter(stops.iter().map(|stop| format!("{}: {}", stop.key.name(), stop.cause.reason())));
    assert_eq!(output[1..3], ["api: it depends on web, which would stop", "site: it depends on api, which would stop"]);
    assert!(!output.concat().contains("seeded"), "{output:?}");
}

#[test]
fn a_site_stops_with_its_proxy() {
    let network = "shared.compose.skein.dev/proxy";
    let mut proxy = with_claim(1);
    proxy["spec"]["template"]["metadata"]["labels"]["compose.skein.dev/proxy"] = "traefik".into();
    proxy["spec"]["template"]["metadata"]["labels"][network] = "true".into();
    let mut world = on_last_node(DEPLOYMENT, &proxy);
    for (name, label, is_enabled) in [("site", network, "true"), ("off", network, "false"), ("apart", "other", "true")]
    {
        let options = json!({"web": {"labels": {"traefik.enable": is_enabled}}}).to_string();
        let mut site = deployment(1, "web:1", json!({}));
        site["spec"]["template"]["metadata"]["annotations"]["skein.dev/engine"] = options.into();
        site["spec"]["template"]["metadata"]["labels"][label] = "true".into();
        world.create_in(DEPLOYMENT, name, &site);
    }
    world.live(|_| true);
    let stops = without(&mut world, &[2]).stops;
    assert_eq!(Vec::from_iter(stops.iter().map(|stop| stop.key.name())), ["web", "site", "data"]);
}

#[test]
fn a_cordoned_node_is_named() {
    let mut world = on_last_node(DEPLOYMENT, &with_pod(1, &json!({})));
    for name in ["n0", "n1"] {
        world.edit(
            &ObjectKey::root(&Kind::new("Node"), name, 1),
            &[LeafEdit::set("spec.unschedulable", Scalar::Bool(true))],
        );
    }
    assert_eq!(causes(&without(&mut world, &[2])), [StopCause::Cordoned(vec!["n0".into(), "n1".into()])]);
}

#[test]
fn a_job_on_a_replicated_volume_is_not_said_to_have_local_data() {
    let (mut world, _) = volume_replicas::running(3);
    let deployment = world.view().workloads[0].key.clone();
    world.delete(&deployment);
    let spec = json!({
        "restartPolicy": "Never", "containers": [{"name": "sum", "image": "sum:1"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
    });
    world.create_in("Job.batch", "sum", &json!({"spec": {"template": {"spec": spec}}}));
    world.live(|_| true);
    let node = world.pods()[0].1.node;
    assert_eq!(causes(&drill(&mut world, LocalImages::new()).without(&[node].into())), [StopCause::Job]);
}
