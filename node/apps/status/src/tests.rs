mod causes;
mod pages;
mod set_ups;

use serde_json::json;

use super::*;

/// 2026-01-01T00:10:00Z.
const NOW_MS: u64 = 1_767_226_200_000;

fn node(name: &str, ready: &str) -> Arc<Value> {
    let ready =
        json!({"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:07:00Z", "message": "no engine"});
    Arc::new(json!({"metadata": {"name": name}, "status": {"conditions": [ready]}}))
}

fn object(kind: &str, name: &str, owner: Option<(&str, &str)>, mut value: Value) -> (ObjectRef, Arc<Value>) {
    value["metadata"]["name"] = name.into();
    value["metadata"]["ownerReferences"] =
        owner.iter().map(|(kind, name)| json!({"kind": kind, "name": name, "controller": true})).collect();
    (ObjectRef { kind: kind.into(), namespace: "shop".into(), name: name.into(), path: name.into() }, Arc::new(value))
}

fn pod(name: &str, owner: (&str, &str), status: &Value) -> (ObjectRef, Arc<Value>) {
    let spec = json!({"nodeName": "a", "containers": [{"name": "app", "readinessProbe": {}}]});
    object("Pod", name, Some(owner), json!({"spec": spec, "status": status}))
}

fn ready() -> Value {
    json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})
}

/// Two machines and a Deployment of two pods, the second with this status.
fn facts(second: &Value) -> StatusInputs {
    StatusInputs {
        now_ms: NOW_MS,
        node: "a".into(),
        leader: Some(LeaderStatus { name: "a".into(), quorate: true }),
        nodes: vec![node("a", "True"), node("b", "True")],
        objects: vec![
            object("Deployment", "web", None, json!({"spec": {"replicas": 2}})),
            object("ReplicaSet", "web-1", Some(("Deployment", "web")), json!({})),
            pod("web-1-a", ("ReplicaSet", "web-1"), &ready()),
            pod("web-1-b", ("ReplicaSet", "web-1"), second),
        ],
        ..StatusInputs::default()
    }
}

#[test]
fn a_healthy_cluster_is_two_sentences() {
    let status = ClusterStatus::from_inputs(facts(&ready()));
    assert_eq!((&*status.headline, &*status.summary), ("All is well.", "2 machines run 2 pods. a leads."));
    let [web] = &status.workloads[..] else { panic!("{:?}", status.workloads) };
    assert_eq!(
        (&*web.object_ref.kind, web.ready, web.desired, web.state, web.pods.len()),
        ("Deployment", 2, 2, HealthState::Ok, 2)
    );
}

#[test]
fn a_lost_majority_counts_votes_if_reachable_machines_have_none() {
    let status = |weights: [u8; 5]| {
        let names = ["a", "b", "c", "d", "e"];
        let voter = |(name, weight): (&str, u8)| votes::Voter {
            name: name.into(),
            is_reachable: name < "d",
            weight,
            ..votes::Voter::default()
        };
        let voters = names.into_iter().zip(weights).map(voter).collect();
        ClusterStatus::from_inputs(StatusInputs {
            leader: Some(LeaderStatus { name: "a".into(), quorate: false }),
            nodes: names.map(|name| node(name, if name < "d" { "True" } else { "Unknown" })).into(),
            votes: votes::VoterStatus { nodes: voters, ..votes::VoterStatus::default() },
            ..facts(&ready())
        })
    };
    let demoted = status([1, 0, 0, 1, 1]);
    assert!(demoted.summary.starts_with("a reaches 3 of 5 machines"), "{}", demoted.summary);
    assert_eq!(demoted.issues[0].title, "a reaches no majority of the votes, only 1 of 3.");
    assert!(demoted.issues[0].detail.starts_with("b and c have no vote. Most"), "{}", demoted.issues[0].detail);
    assert_eq!(status([1; 5]).issues[0].title, "a reaches no majority of the machines.");
}

#[test]
fn a_service_without_restart_is_ready_while_it_runs_and_lacks_no_pod_once_it_has_ended() {
    let ended = |how: &str| json!({"conditions": [{"type": how, "status": "True"}]});
    for (of_job, of_pod, desired) in [
        (json!({"active": 1}), ready(), (1, 1, HealthState::Ok)),
        (ended("Complete"), json!({"phase": "Succeeded"}), (0, 0, HealthState::Done)),
        (ended("Failed"), json!({"phase": "Failed"}), (0, 0, HealthState::Bad)),
    ] {
        let job = json!({"metadata": {"labels": {"compose.skein.dev/project": "shop"}}, "status": of_job});
        let objects = vec![object("Job", "web", None, job), pod("web-a", ("Job", "web"), &of_pod)];
        let status = ClusterStatus::from_inputs(StatusInputs { objects, ..facts(&ready()) });
        let web = &status.workloads[0];
        assert_eq!((web.ready, web.desired, web.state), desired);
    }
}

#[test]
fn a_workload_is_not_stopped_while_a_lost_node_may_run_it() {
    let mut inputs = facts(&json!({"phase": "Running", "reason": "NodeLost"}));
    inputs.objects[0] = object("Deployment", "web", None, json!({"spec": {"replicas": 0}}));
    inputs.objects.remove(2);
    let status = ClusterStatus::from_inputs(inputs);
    assert_eq!((&*status.workloads[0].word, status.level), ("unreachable", Severity::Warning));
}

#[test]
fn a_service_that_fails_its_check_is_not_called_starting() {
    let container = json!({"ready": false, "state": {"running": {}}});
    let mut inputs = facts(&json!({"phase": "Running", "containerStatuses": [container]}));
    Arc::make_mut(&mut inputs.objects[3].1)["metadata"]["labels"] = json!({"compose.skein.dev/project": "shop"});
    assert_eq!(ClusterStatus::from_inputs(inputs).workloads[0].word, "running, not healthy");
}

#[test]
fn a_service_without_a_ready_pod_is_not_called_running() {
    let mut inputs = facts(&ready());
    let job = json!({"metadata": {"labels": {"compose.skein.dev/project": "shop"}}});
    inputs.objects = vec![object("Job", "web", None, job)];
    assert_eq!(ClusterStatus::from_inputs(inputs).workloads[0].word, "starting");
}

#[test]
fn a_daemon_that_restarts_is_not_called_unreachable() {
    let mut inputs = facts(&ready());
    inputs.nodes[1] = node("b", "Unknown");
    inputs.restarts.insert("b".into(), std::time::Duration::from_secs(90));
    let status = ClusterStatus::from_inputs(inputs);
    let [issue] = &status.issues[..] else { panic!("{:?}", status.issues) };
    assert!(issue.title == "The daemon of b is restarting." && issue.detail.contains("90 s"), "{issue:?}");
}

#[test]
fn a_clock_that_is_off_and_a_trash_that_is_stuck_are_issues() {
    let clock = |behind_ms, peer: &str| Some(ClockOffset { behind_ms, peer: peer.into() });
    let mut inputs = facts(&ready());
    inputs.checkups.insert("a".into(), NodeCheckup { clock: clock(-61_000, "c"), ..NodeCheckup::default() });
    let trash_faults = vec!["/data/film is a mount point".to_owned()];
    inputs.checkups.insert(
        "b".into(),
        NodeCheckup { clock: clock(8 * 86_400_000 - 3, "c"), trash_faults, ..NodeCheckup::default() },
    );
    let titles: Vec<String> = ClusterStatus::from_inputs(inputs).issues.into_iter().map(|issue| issue.title).collect();
    for title in [
        "The clock of a is 61s ahead of that of c.",
        "The clock of b is 8d behind that of c.",
        "The trash of b has files that skein cannot remove.",
    ] {
        assert!(titles.iter().any(|found| found == title), "{titles:?}");
    }
}

#[test]
fn a_dead_file_server_is_one_issue_for_those_who_see_its_pods() {
    use skein_values::shares::{FileServer, ShareProtocol};
    let dead = |host: &str, namespace: &str| DeadServer {
        server: FileServer { protocol: ShareProtocol::Smb, host: host.into(), port: 445 },
        reason: "does not answer".into(),
        namespaces: vec![namespace.into(), "hidden".into()],
    };
    let mut inputs = facts(&ready());
    for node in ["a", "b"] {
        let dead_servers = vec![dead("nas", "shop"), dead("other", "unseen")];
        inputs.checkups.insert(node.into(), NodeCheckup { dead_servers, ..NodeCheckup::default() });
    }
    let output: Vec<String> = ClusterStatus::from_inputs(inputs)
        .issues
        .iter()
        .map(|issue| format!("{} {}", issue.title, issue.detail))
        .collect();
    assert_eq!(
        output,
        ["The SMB server nas does not answer. It has volumes of pods in shop, which cannot use them on a and b."]
    );
}

#[test]
fn a_laptop_that_sleeps_is_no_issue_and_a_sole_relay_is() {
    let mut inputs = facts(&json!({"phase": "Running", "reason": "NodeLost"}));
    inputs.nodes[1] = node("b", "Unknown");
    Arc::make_mut(&mut inputs.objects[3].1)["spec"]["nodeName"] = "b".into();
    inputs.sites.places.insert("b".into(), PeerLocation { roams: true, ..PeerLocation::default() });
    let status = ClusterStatus::from_inputs(inputs);
    assert_eq!((&*status.headline, &*status.summary), ("All is well.", "1 machine runs 1 pod. b is asleep. a leads."));
    let sites = SiteInputs { sole_relay: Some("vps".into()), ..SiteInputs::default() };
    let status = ClusterStatus::from_inputs(StatusInputs { sites, ..StatusInputs::default() });
    assert_eq!(status.issues[0].title, "vps is the only relay between two sites.");
}

#[test]
fn a_pod_with_an_issue_gives_its_workload_a_reason_and_a_command() {
    let waits = |reason: &str| {
        let state = json!({"waiting": {"reason": reason, "message": "not found"}});
        json!({"containerStatuses": [{"name": "app", "image": "web:2", "state": state, "lastState": {"terminated": {"exitCode": 3}}}]})
    };
    let unready = |since: &str| json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": since}]});
    let message = "0/3 nodes are available. [b: it is full; c: it is cordoned; a: it is full]";
    let unplaced = json!({"conditions": [{"type": "PodScheduled", "reason": "Unschedulable", "message": message}]});
    let cases = [
        (unplaced, "shop/web fits no machine.", "On c: it is cordoned; on a and b: it is full.", "kubectl uncordon c"),
        (
            waits("CrashLoopBackOff"),
            "shop/web keeps crashing.",
            "Container app exited with code 3.",
            "skein logs web-1-b -n shop",
        ),
        (
            waits("ImagePullBackOff"),
            "shop/web cannot get its image.",
            "Image web:2: not found.",
            "skein why web-1-b -n shop",
        ),
        (
            json!({"reason": "NodeLost"}),
            "shop/web has pods on an unreachable machine.",
            "",
            "skein why web-1-b -n shop",
        ),
        (
            unready("2026-01-01T00:00:00Z"),
            "shop/web does not get ready.",
            "It runs, but its readiness probe fails.",
            "skein logs web-1-b -n shop",
        ),
    ];
    for (pod, title, detail, command) in cases {
        let status = ClusterStatus::from_inputs(facts(&pod));
        let issue = &status.issues[0];
        assert_eq!((&*issue.title, &*issue.detail, &*issue.command), (title, detail, command));
        assert_eq!((status.level, &*status.headline), (Severity::Warning, "1 thing needs a look."));
    }
    let starting = ClusterStatus::from_inputs(facts(&unready("2026-01-01T00:09:50Z")));
    assert_eq!((starting.level, &*starting.workloads[0].word), (Severity::Ok, "starting"));
}

#[test]
fn nodes_with_an_issue_are_named_and_errors_come_first() {
    let mut inputs = facts(&ready());
    inputs.nodes = vec![node("a", "True"), node("b", "Unknown"), node("c", "Unknown"), node("d", "False")];
    let status = ClusterStatus::from_inputs(inputs);
    let titles: Vec<&str> = status.issues.iter().map(|issue| &*issue.title).collect();
    assert_eq!(titles, ["d cannot run containers.", "b and c are unreachable."]);
    assert_eq!(status.issues[1].detail, "a has had no response for 3m.");
    assert_eq!(status.summary, "a reaches 2 of 4 machines, with 2 pods. a leads.");
}

#[test]
fn a_cron_job_is_as_its_newest_job_ended() {
    let job = |name: &str, minute: u8, outcome: &str| {
        let metadata = json!({"creationTimestamp": format!("2026-01-01T00:0{minute}:00Z")});
        object(
            "Job",
            name,
            Some(("CronJob", "sum")),
            json!({"metadata": metadata, "status": {"conditions": [{"type": outcome, "status": "True"}]}}),
        )
    };
    let word = |failed_at| {
        let failed = pod("sum-1-x", ("Job", "sum-1"), &json!({"phase": "Failed"}));
        let objects = vec![
            object("CronJob", "sum", None, json!({})),
            job("sum-1", failed_at, "Failed"),
            job("sum-2", 2, "Complete"),
            failed,
        ];
        ClusterStatus::from_inputs(StatusInputs { objects, ..StatusInputs::default() }).workloads.remove(0).word
    };
    assert_eq!([word(1), word(3)], ["scheduled", "has failed"]);
}

#[test]
fn a_job_that_waits_for_a_node_is_named() {
    let titles = |quorate, objects| -> Vec<String> {
        let status = ClusterStatus::from_inputs(StatusInputs {
            objects,
            leader: Some(LeaderStatus { name: "a".into(), quorate }),
            ..facts(&ready())
        });
        status.issues.into_iter().filter(|issue| issue.object_ref.is_some()).map(|issue| issue.title).collect()
    };
    let lost = pod("sum-0-x", ("Job", "sum"), &json!({"phase": "Running", "reason": "NodeLost"}));
    let waits = titles(true, vec![object("Job", "sum", None, json!({"status": {"active": 1}})), lost]);
    assert!(waits.len() == 1 && waits[0].ends_with("sum waits for a machine."), "{waits:?}");
    let cron_job =
        |annotations: Value| vec![object("CronJob", "sum", None, json!({"metadata": {"annotations": annotations}}))];
    assert_eq!(titles(false, cron_job(json!({}))), waits);
    assert!(titles(true, cron_job(json!({}))).is_empty());
    assert!(titles(false, cron_job(json!({"skein.dev/partition": "alive"}))).is_empty());
    assert!(titles(false, cron_job(json!({"skein.dev/runs-at": "a"}))).is_empty());
}

#[test]
fn issues_are_bounded_and_all_are_counted() {
    let failed = |i| object("Pod", &format!("p{i}"), None, json!({"status": {"phase": "Failed"}}));
    let status =
        ClusterStatus::from_inputs(StatusInputs { objects: (0..150).map(failed).collect(), ..StatusInputs::default() });
    assert_eq!((status.issues.len(), &*status.headline), (MAX_ISSUES, "150 things need a look."));
}

#[test]
fn a_name_stays_one_word_of_a_command() {
    let object = ObjectRef { kind: "Role".into(), name: "a'; b".into(), ..ObjectRef::default() };
    assert_eq!(object.reason().command(), r"skein why 'role/a'\''; b'");
}

#[test]
fn remedies_in_any_words() {
    for (phase, condition, remedy, command) in [
        ("Bound", "Healthy", VolumeRemedy::Salvage, "skein volume salvage shop/data"),
        ("Bound", "Healthy", VolumeRemedy::Check, "skein volume check shop/data"),
        ("Bound", "Healthy", VolumeRemedy::Explain, "skein why"),
        ("Lost", "Lost", VolumeRemedy::Delete, "kubectl delete pvc"),
    ] {
        let conditions = json!([{"type": condition, "status": "False", "message": "reworded"}]);
        let claim = json!({"status": {"phase": phase, "conditions": conditions}});
        let mut inputs = facts(&ready());
        inputs.objects.push(object("PersistentVolumeClaim", "data", None, claim));
        inputs.remedies.insert(("shop".into(), "data".into()), remedy);
        assert!(
            ClusterStatus::from_inputs(inputs).issues.iter().any(|issue| issue.command.starts_with(command)),
            "{command}"
        );
    }
}

#[test]
fn an_issue_has_its_kind_and_remedy_as_data() {
    let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    let status = ClusterStatus::from_inputs(facts(&json!({"containerStatuses": [{"name": "app", "state": state}]})));
    let issue = json!(status.issues[0]);
    assert_eq!([&issue["id"], &issue["kind"]], ["workload web", "workload"]);
    assert_eq!(issue["remedy"], json!({"action": "logs", "namespace": "shop", "pod": "web-1-b", "previous": false}));
}

#[test]
fn uncopied_images_are_bounded() {
    let mut status = ClusterStatus::from_inputs(facts(&ready()));
    status.set_uncopied_images((0..1000).map(|number| format!("web:{number}")));
    assert_eq!(status.uncopied_images.len(), MAX_UNCOPIED_IMAGES);
}

#[test]
fn two_projects_that_write_to_one_shared_path_are_an_error_unless_they_may() {
    let guarded = json!({"compose.skein.dev/sole-writer": r#"["/nas/db"]"#});
    let mut exclusive = guarded.clone();
    exclusive["compose.skein.dev/exclusive"] = "true".into();
    for (labels, count) in [([&exclusive, &guarded], 1), ([&guarded, &guarded], 0), ([&exclusive, &json!({})], 0)] {
        let mut inputs = facts(&ready());
        for (project, labels) in ["old", "new"].into_iter().zip(labels) {
            let engine = json!({"db": {"labels": labels}}).to_string();
            let metadata =
                json!({"labels": {"compose.skein.dev/project": project}, "annotations": {"skein.dev/engine": engine}});
            inputs.objects.push(object("Pod", project, None, json!({"metadata": metadata, "status": ready()})));
        }
        let issues = ClusterStatus::from_inputs(inputs).issues;
        assert_eq!(issues.iter().filter(|issue| issue.title.contains("new, old all write to /nas/db")).count(), count);
    }
}

#[test]
fn a_pod_that_waits_for_its_claim_gets_no_advice_to_add_a_node() {
    let restoring = json!({"metadata": {"annotations": {"skein.dev/restoring": "backup"}}});
    let for_one_pod = json!({"spec": {"accessModes": ["ReadWriteOncePod"]}});
    for (claim, advice) in [(restoring, "skein undo"), (for_one_pod, "the strategy Recreate")] {
        let mut inputs = facts(&ready());
        let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
        let unplaced = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        let status = json!({"phase": "Pending", "conditions": [unplaced]});
        let waiting = json!({"metadata": {"namespace": "shop"}, "spec": {"volumes": volumes}, "status": status});
        let running = json!({"spec": {"nodeName": "a", "volumes": volumes}, "status": ready()});
        inputs.objects.extend([object("Pod", "new", None, waiting), object("Pod", "old", None, running)]);
        inputs.objects.push(object("PersistentVolumeClaim", "data", None, claim));
        let issues = ClusterStatus::from_inputs(inputs).issues;
        assert!(issues.iter().any(|issue| issue.advice.contains(advice)), "{issues:?}");
    }
}

#[test]
fn a_full_volume_that_waits_for_a_mount_names_its_pods() {
    let mut inputs = facts(&ready());
    let status = json!({"conditions": [{"type": "FileSystemResizePending", "status": "True"}]});
    inputs.objects.push(object(
        "PersistentVolumeClaim",
        "data",
        None,
        json!({"metadata": {"uid": "u"}, "status": status}),
    ));
    Arc::make_mut(&mut inputs.objects[2].1)["spec"]["volumes"] =
        json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
    let volumes = [("u".to_owned(), DiskUsage::new(1 << 28, 100))].into();
    inputs.checkups.insert("a".into(), NodeCheckup { volumes, ..NodeCheckup::default() });
    assert_eq!(ClusterStatus::from_inputs(inputs).issues[0].command, "kubectl delete pod -n shop web-1-a");
}
