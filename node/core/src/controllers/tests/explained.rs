//! Tests of placement explanations.

use std::time::Duration;

use serde_json::json;

use super::world::{World, deployment};
use crate::controllers::{explain, explain_workload};
use crate::status::{ContainerPhase, ContainerStatus, Terminated};

fn told(world: &mut World, slot: &skein_crdt_state::ObjectKey) -> String {
    let view = world.view();
    explain(&view, slot).join("\n")
}

#[test]
fn a_pod_that_runs_says_what_it_fills_and_that_it_stays() {
    let mut world = World::new(2);
    world.create_in("Deployment.apps", "web", &deployment(2, "web:1", json!({})));
    world.settle_running();
    let (slot, pod) = world.pods().remove(0);
    let node = world.view().node_name(&pod.node);
    let said = told(&mut world, &slot);
    assert!(said.contains("It fills slot 0 of ReplicaSet web-"), "{said}");
    assert!(said.contains("of Deployment web."), "{said}");
    assert!(said.contains(&format!("It runs on {node}.\n{node} says: it runs and is ready.")), "{said}");
    assert!(said.contains("Nothing asks for it to be moved."), "{said}");
    assert!(said.contains("has n0 1, n1 1.") || said.contains("has n1 1, n0 1."), "{said}");
}

#[test]
fn the_pods_of_a_replica_set_that_nothing_owns_are_counted_once() {
    let mut world = World::new(2);
    world.create_in("ReplicaSet.apps", "own", &deployment(4, "web:1", json!({})));
    world.settle_running();
    let (slot, _) = world.pods().remove(0);
    let said = told(&mut world, &slot);
    assert!(said.contains("has n0 2, n1 2.") || said.contains("has n1 2, n0 2."), "{said}");
}

#[test]
fn a_pod_on_a_lost_node_says_what_its_policy_makes_of_that() {
    let mut world = World::new(5);
    world.create_in("Deployment.apps", "web", &deployment(5, "web:1", json!({})));
    world.settle_running();
    let lost = world.id(4);
    let (slot, _) = world.pods().into_iter().find(|(_, pod)| pod.node == lost).unwrap();
    world.lose(&[4]);
    world.pass(Duration::from_millis(1000));
    let said = told(&mut world, &slot);
    assert!(said.contains("n4, which has not been heard of here for 1.0 s."), "{said}");
    assert!(said.contains("It is replaced in 0.5 s unless that changes."), "{said}");
    world.lose(&[1, 2, 3]);
    world.pass(Duration::from_millis(1500));
    let said = told(&mut world, &slot);
    assert!(said.contains("`alive`, and 1 of the 5 nodes seen within 24 hours are here, fewer than half"), "{said}");
    world.find(&[1, 2, 3]);
    world.settle();
    let said = told(&mut world, &slot);
    assert!(said.contains("It replaces a pod on n4, which was lost."), "{said}");
}

#[test]
fn a_pod_of_a_lost_node_that_no_other_replaces_says_why_not() {
    let mut world = World::new(2);
    let on_n1 = json!({"nodeSelector": {"kubernetes.io/hostname": "n1"}});
    let web = deployment(1, "web:1", json!({"spec": {"template": {"spec": on_n1}}}));
    world.create_in("Deployment.apps", "web", &web);
    world.settle_running();
    let (slot, _) = world.pods().remove(0);
    world.lose(&[1]);
    world.pass(Duration::from_secs(5));
    let said = told(&mut world, &slot);
    assert!(said.contains("It would be replaced, and no other node will do: 0/2 nodes are available"), "{said}");
}

#[test]
fn a_pod_whose_container_waits_says_what_keeps_it() {
    let mut world = World::new(1);
    world.create_in("Deployment.apps", "web", &deployment(1, "web:1", json!({})));
    world.settle();
    let (slot, pod) = world.pods().remove(0);
    let crashed = Terminated { exit_code: 3, reason: "Error".into(), ..Terminated::default() };
    for (reason, last, words) in [
        ("ErrImagePull", None, "Failed to pull image \"web:1\": no route"),
        ("CrashLoopBackOff", Some(crashed), "it ended with code 3 (Error)"),
    ] {
        let state = ContainerPhase::Waiting { reason: reason.into(), message: "no route".into() };
        let (name, image) = ("web".into(), "web:1".into());
        let container = ContainerStatus { name, image, state, last, restart_count: 2, ..ContainerStatus::default() };
        world.say_container(&slot, &pod, container);
        let said = told(&mut world, &slot);
        assert!(said.contains("container web waits (started again 2 times): ") && said.contains(words), "{said}");
    }
}

#[test]
fn a_pod_whose_data_is_on_a_lost_machine_names_it_and_a_workload_says_what_its_pods_wait_for() {
    let mut world = World::new(3);
    let mut manifest = deployment(1, "db:1", json!({}));
    let pod = manifest.pointer_mut("/spec/template/spec").unwrap();
    pod["volumes"] = json!([{"name": "data", "hostPath": {"path": "/srv/db"}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let key = world.create_in("Deployment.apps", "db", &manifest);
    world.settle_running();
    let (slot, pod) = world.pods().remove(0);
    let name = world.view().node_name(&pod.node);
    let view = world.view();
    assert_eq!(explain_workload(&view, &key), ["1 of 1 pods are ready."]);
    world.lose(&[(0..3).find(|n| world.id(*n) == pod.node).unwrap()]);
    world.pass(Duration::from_secs(5));
    let said = told(&mut world, &slot);
    assert!(said.contains(&format!("it can run on {name} alone and waits for it")), "{said}");
    let view = world.view();
    let said = explain_workload(&view, &key).join("\n");
    assert!(said.contains("0 of 1 pods are ready.") && said.contains("has not been heard of here"), "{said}");
}

#[test]
fn a_pod_without_a_node_says_for_each_node_why_not() {
    let mut world = World::new(2);
    let key = world.create_in(
        "Pod",
        "solo",
        &json!({"spec": {"nodeSelector": {"disk": "ssd"}, "containers": [{"name": "a", "image": "i"}]}}),
    );
    world.settle();
    let said = told(&mut world, &key);
    assert!(said.contains("It waits for a node."), "{said}");
    for node in ["n0", "n1"] {
        assert!(said.contains(&format!("{node}: no, it lacks the label disk=ssd.")), "{said}");
    }
    let nobody = World::namespace().child(&skein_crdt_state::Kind::new("Pod"), "nobody", 1);
    assert!(told(&mut world, &nobody).starts_with("Nothing is known of"));
}

#[test]
fn a_rolling_update_whose_new_pods_want_the_ports_of_the_old_ones_says_what_to_change() {
    let web = |image: &str, replicas: u32| {
        let port = json!([{"containerPort": 80, "hostPort": 80}]);
        let containers = json!([{"name": "web", "image": image, "ports": port}]);
        deployment(replicas, image, json!({"spec": {"template": {"spec": {"containers": containers}}}}))
    };
    // Of four pods a rolling update may take one away.
    for (nodes, is_held) in [(1, true), (4, false)] {
        let mut world = World::new(nodes);
        let replicas = u32::try_from(nodes).unwrap();
        let key = world.create_in("Deployment.apps", "web", &web("web:1", replicas));
        world.settle_running();
        world.apply(&key, &web("web:2", replicas));
        world.settle();
        let said = explain_workload(&world.view(), &key).join("\n");
        assert_eq!(said.contains("maxSurge 0 and maxUnavailable 1"), is_held, "{said}");
    }
}
