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

#[test]
fn a_node_has_one_state() {
    let mut cordoned = node("d", "True");
    Arc::make_mut(&mut cordoned)["spec"] = json!({"unschedulable": true});
    let nodes = vec![node("a", "True"), node("b", "Unknown"), node("c", "False"), cordoned, node("e", "Unknown")];
    let mut inputs = StatusInputs { nodes, ..facts(&ready()) };
    inputs.sites.places.insert("e".into(), PeerLocation { roams: true, ..PeerLocation::default() });
    let status = ClusterStatus::from_inputs(inputs);
    assert_eq!(
        Vec::from_iter(status.nodes.iter().map(|node| (node.state, node.word.as_str()))),
        [
            (Some(HealthState::Ok), "ready"),
            (Some(HealthState::Gone), "unreachable"),
            (Some(HealthState::Bad), "not ready"),
            (Some(HealthState::Busy), "cordoned"),
            (Some(HealthState::Done), "asleep"),
        ]
    );
}

/// An Ingress with routes to the Service `api`, which is ready, and to `absent`.
fn with_ingress() -> StatusInputs {
    let backend = |name: &str| json!({"service": {"name": name, "port": {"number": 80}}});
    let rules = json!([{"http": {"paths": [{"backend": backend("api")}]}}]);
    let mut inputs = facts(&ready());
    inputs.objects.push(object("Service", "api", None, json!({"spec": {"ports": [{"port": 80}]}})));
    inputs.endpoint_counts.insert(("shop".into(), "api".into()), EndpointCount { ready: 1, total: 1 });
    let spec = json!({"rules": rules, "defaultBackend": backend("absent")});
    inputs.objects.push(object("Ingress", "front", None, json!({"spec": spec})));
    inputs
}

fn backend_words(inputs: StatusInputs) -> Vec<String> {
    let backends = ClusterStatus::from_inputs(inputs).ingresses.remove(0).backends;
    backends.into_iter().map(|(name, backend)| format!("{name}: {}", backend.word)).collect()
}

#[test]
fn a_route_has_the_state_of_its_service_whoever_serves_it() {
    let expected = ["absent: no such Service", "api: 1 of 1 endpoint ready"];
    assert_eq!(backend_words(with_ingress()), expected);
    let mut foreign = with_ingress();
    foreign.foreign_ingresses.extend(foreign.objects.pop());
    assert_eq!(backend_words(foreign), expected);
}

#[test]
fn a_service_that_the_user_may_not_see_is_not_called_missing() {
    let mut inputs = with_ingress();
    inputs.objects.retain(|(object_ref, _)| object_ref.kind != "Service");
    inputs.hidden_service_namespaces.insert("shop".into());
    assert_eq!(backend_words(inputs), Vec::<String>::new());
}

#[test]
fn no_route_of_a_withheld_ingress_is_served() {
    let mut inputs = with_ingress();
    let problem = IngressProblem { reason: "Withheld", message: "it is not public".into(), is_withheld: true };
    inputs.ingress_problems.push((object("Ingress", "front", None, json!({})).0, problem));
    assert_eq!(backend_words(inputs), ["absent: not served", "api: not served"]);
}

#[test]
fn only_an_error_about_a_service_blocks_it() {
    let is_blocked = |level: Severity| {
        let issue = object("Service", "api", None, json!({})).0.issue(IssueKind::Port, level, "does not have its port");
        services::from_inputs(&with_ingress(), &[issue])[0].is_blocked
    };
    assert_eq!([Severity::Error, Severity::Warning].map(is_blocked), [true, false]);
}
