//! What the dashboard's pages show of claims, Services, probes and unreachable nodes.

use super::*;

fn claim_status(second_node: &str, replicas: &[&str]) -> (HealthState, String) {
    let mut inputs = facts(&ready());
    inputs.nodes[1] = node("b", second_node);
    let claim = json!({"spec": {"volumeName": "pvc-1"}, "status": {"phase": "Bound"}});
    inputs.objects.push(object("PersistentVolumeClaim", "data", None, claim));
    inputs.volume_nodes.insert("pvc-1".into(), "b".into());
    if !replicas.is_empty() {
        let nodes = replicas.iter().map(|node| (*node).to_owned()).collect();
        inputs.replicas.insert(("shop".into(), "data".into()), ReplicaPlacement { nodes, desired: 2 });
    }
    let claim = ClusterStatus::from_inputs(inputs).claims.remove(0);
    (claim.state, claim.word)
}

#[test]
fn a_claim_is_not_ready_while_all_its_nodes_are_unreachable() {
    assert_eq!(claim_status("True", &[]), (HealthState::Ok, "ready".to_owned()));
    assert_eq!(claim_status("Unknown", &[]), (HealthState::Gone, "unavailable while b is unreachable".to_owned()));
    assert_eq!(claim_status("Unknown", &["b"]).0, HealthState::Gone);
    assert_ne!(claim_status("Unknown", &["a", "b"]).0, HealthState::Gone);
}

#[test]
fn the_issue_of_unreachable_nodes_names_them() {
    let nodes = vec![node("a", "True"), node("b", "Unknown"), node("c", "Unknown")];
    assert_eq!(ClusterStatus::from_inputs(StatusInputs { nodes, ..facts(&ready()) }).issues[0].nodes, ["b", "c"]);
}

#[test]
fn an_endpoint_in_two_slices_counts_once() {
    let endpoint = |address: &str, ready: bool| json!({"addresses": [address], "conditions": {"ready": ready}});
    let slices = [
        json!({"endpoints": [endpoint("a", true), endpoint("b", false)]}),
        json!({"endpoints": [endpoint("a", true)]}),
    ];
    let mut inputs = facts(&ready());
    inputs.objects.extend(["web", "idle"].map(|name| object("Service", name, None, json!({}))));
    inputs.endpoint_counts.insert(("shop".into(), "web".into()), EndpointCount::from_slices(&slices));
    let words = Vec::from_iter(ClusterStatus::from_inputs(inputs).services.into_iter().map(|service| service.word));
    assert_eq!(words, ["1 of 2 endpoints ready", "no ready endpoint"]);
}

#[test]
fn a_failed_probe_has_its_output_only_while_its_pod_is_not_ready() {
    let status_of = |pod: &Value| {
        let mut inputs = facts(pod);
        Arc::make_mut(&mut inputs.objects[3].1)["metadata"]["uid"] = "uid".into();
        inputs.probe_failures.insert("uid".into(), "Readiness probe failed: no database\n".into());
        ClusterStatus::from_inputs(inputs)
    };
    let unready = json!({"type": "Ready", "status": "False", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let failing = status_of(&json!({"phase": "Running", "conditions": [unready]}));
    assert_eq!(failing.issues[0].probe_output.as_deref(), Some("Readiness probe failed: no database"));
    assert!(status_of(&ready()).workloads[0].pods.iter().all(|pod| pod.probe_output.is_none()));
}

#[test]
fn a_service_without_restart_is_not_called_running_before_it_is_ready() {
    let job = json!({"metadata": {"labels": {"compose.skein.dev/project": "shop"}}, "status": {"active": 1}});
    for pods in [vec![], vec![pod("web-a", ("Job", "web"), &json!({"phase": "Pending"}))]] {
        let objects = [vec![object("Job", "web", None, job.clone())], pods].concat();
        assert_eq!(
            ClusterStatus::from_inputs(StatusInputs { objects, ..facts(&ready()) }).workloads[0].word,
            "starting"
        );
    }
}
