//! The machines, and what is wrong with them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_values::json::text;
use skein_values::time::{age, human_duration};

use super::words::{condition, list, sentence};
use super::{HealthState, Issue, IssueKind, NodeSummary, Remedy, SecondDir, Severity, StatusInputs};
use crate::issue::object_ref;

/// What a machine has found not to work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedPart {
    /// The container engine.
    Engine,
    /// The disk with the engine's images and containers.
    EngineDisk,
    /// The disk of the data directory.
    StateDisk,
    /// The disk with the replicas of volumes.
    VolumeDisk,
    /// The devices and programs that mount replicated volumes.
    Mounts,
    /// The pod network.
    Network,
}

pub(super) fn from_inputs(inputs: &StatusInputs) -> Vec<NodeSummary> {
    let mut pods: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, pod) in inputs.objects.iter().filter(|(object_ref, _)| object_ref.kind == "Pod") {
        if !["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"])) {
            *pods.entry(text(&pod["spec"]["nodeName"])).or_default() += 1;
        }
    }
    let machine = |node: &Value| {
        let (name, ready) = (text(&node["metadata"]["name"]), condition(node, "Ready"));
        let observes = node["metadata"]["labels"]["node-role.kubernetes.io/observer"].is_string();
        let reachable = ready["status"] != "Unknown" || ready["reason"] == "NodeStatusNeverUpdated";
        let summary = NodeSummary {
            name: name.to_owned(),
            role: if observes { "observer" } else { "member" }.to_owned(),
            reachable,
            ready: ready["status"] == "True",
            cordoned: node["spec"]["unschedulable"] == true && !observes,
            state: None,
            word: String::new(),
            since: ready["lastTransitionTime"].as_str().filter(|_| !reachable).map(str::to_owned),
            api: inputs.addresses.get(name).cloned().unwrap_or_default(),
            version: text(&node["status"]["nodeInfo"]["kubeletVersion"]).to_owned(),
            architecture: text(&node["status"]["nodeInfo"]["architecture"]).to_owned(),
            pods: pods.get(name).copied().unwrap_or(0),
            disk: inputs.checkups.get(name).and_then(|checkup| checkup.disk),
            place: inputs.sites.places.get(name).cloned().unwrap_or_default(),
        };
        let (state, word) = health(&summary);
        NodeSummary { state: Some(state), word: word.to_owned(), ..summary }
    };
    inputs.nodes.iter().map(|node| machine(node)).collect()
}

fn health(node: &NodeSummary) -> (HealthState, &'static str) {
    match node {
        _ if node.is_asleep() => (HealthState::Done, crate::pod::ASLEEP),
        NodeSummary { reachable: false, .. } => (HealthState::Gone, "unreachable"),
        NodeSummary { ready: false, .. } => (HealthState::Bad, "not ready"),
        NodeSummary { cordoned: true, .. } => (HealthState::Busy, "cordoned"),
        _ => (HealthState::Ok, "ready"),
    }
}

pub(super) fn issues(inputs: &StatusInputs, nodes: &[NodeSummary]) -> Vec<Issue> {
    let advice = if nodes.iter().all(|machine| machine.reachable) {
        "All machines answer. If this lasts, too many have lost their state and so their vote: remove those, and let them join again."
    } else {
        "Bring the others back, or remove those that are gone for good."
    };
    let mut no_majority = inputs.leader.as_ref().filter(|leader| !leader.quorate).map(|_| Issue {
        level: Severity::Error,
        title: format!("{} reaches no majority of the machines.", inputs.node),
        detail: "Most workloads keep running and changes are accepted. Those with replicated volumes or the policy quorum wait.".to_owned(),
        advice: advice.to_owned(),
        remedy: Remedy::ListPeers,
        nodes: nodes.iter().map(|node| node.name.clone()).collect(),
        ..Issue::new(IssueKind::NoMajority, "")
    });
    if let Some(issue) = &mut no_majority {
        inputs.votes.count_votes(&inputs.node, nodes, issue);
        inputs.votes.advise(issue);
    }
    let unwell = inputs.nodes.iter().zip(nodes).filter(|(_, machine)| machine.reachable);
    let unwell = unwell.filter_map(|(node, machine)| unwell_one(inputs, node, machine, nodes.len()));
    let node_issues = nodes
        .iter()
        .flat_map(|machine| {
            [
                super::disk_users::full_disk(inputs, machine),
                firewall(inputs, machine),
                ignored_limits(inputs, machine),
                slow_starts(inputs, machine),
                freezer_failure(inputs, machine),
                super::log_files::issue(inputs, machine),
                no_engine(inputs, machine),
                trash(inputs, machine),
                graphs(inputs, machine),
                second_dirs(inputs, machine),
            ]
        })
        .flatten();
    no_majority
        .into_iter()
        .chain(unreachable(inputs, nodes))
        .chain(super::restarts::issues(inputs, nodes))
        .chain(unwell)
        .chain(node_issues)
        .chain(nodes.iter().flat_map(|machine| super::originals::issues(inputs, machine)))
        .chain(super::stale_files::issues(inputs))
        .chain(nodes.iter().flat_map(|machine| super::disks::issues(inputs, machine)))
        .chain(nodes.iter().filter(|machine| machine.reachable).filter_map(|machine| clock(inputs, machine)))
        .chain(super::capacity::issues(inputs, nodes))
        .chain(images(inputs))
        .collect()
}

/// All machines that find the same fault word it the same.
fn images(inputs: &StatusInputs) -> Vec<Issue> {
    let faults: BTreeSet<&String> = inputs.checkups.values().flat_map(|checkup| &checkup.image_faults).collect();
    let issue = |fault: &String| Issue {
        level: Severity::Warning,
        title: fault.clone(),
        remedy: Remedy::ListImages,
        ..Issue::new(IssueKind::Images, fault)
    };
    faults.into_iter().map(issue).collect()
}

fn clock(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    let offset = inputs.checkups.get(name)?.clock.as_ref()?;
    let direction = if offset.behind_ms > 0 { "behind" } else { "ahead of" };
    let ms = offset.behind_ms.unsigned_abs();
    // To the minute beyond an hour, so that eight days less a millisecond do not read 7d23h.
    let step_ms = if ms < 3_600_000 { 1000 } else { 60_000 };
    let span = human_duration(ms.saturating_add(step_ms / 2) / step_ms * step_ms);
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("The clock of {name} is {span} {direction} that of {}.", offset.peer),
        detail: "CronJobs, the expiry of credentials and the times in logs depend on it.".to_owned(),
        advice: "Give the machine that is wrong a time server, or set its clock by hand.".to_owned(),
        remedy: Remedy::shell("sudo timedatectl set-ntp true"),
        ..Issue::new(IssueKind::Clock, name)
    })
}

fn trash(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    let checkup = inputs.checkups.get(name).filter(|checkup| !checkup.trash_faults.is_empty())?;
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("The trash of {name} has files that skein cannot remove."),
        detail: checkup.trash_faults.iter().map(|fault| sentence(fault)).collect::<Vec<_>>().join(" "),
        advice: "skein tries again every few seconds.".to_owned(),
        ..Issue::new(IssueKind::Trash, name)
    })
}

fn graphs(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    let checkup = inputs.checkups.get(name).filter(|checkup| !checkup.graph_faults.is_empty())?;
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("The graphs of {name} are incomplete."),
        detail: Vec::from_iter(checkup.graph_faults.iter().map(|fault| format!("{name} {fault}."))).join(" "),
        advice: "Pods are not affected.".to_owned(),
        ..Issue::new(IssueKind::Graphs, name)
    })
}

fn second_dirs(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    let checkup = inputs.checkups.get(name).filter(|checkup| !checkup.second_dirs.is_empty())?;
    let describe = |SecondDir { claim, path, home }: &SecondDir| {
        format!("The claim {claim} uses its folder on {home}, not {path} in the data directory of {name}.")
    };
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("{name} has files of a claim that its pods do not see."),
        detail: checkup.second_dirs.iter().map(describe).collect::<Vec<_>>().join(" "),
        advice: "Copy what you need from there into the volume, then remove that folder.".to_owned(),
        ..Issue::new(IssueKind::SecondFolders, name)
    })
}

fn firewall(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    // Strict forward ports are reported as an issue of their own.
    if inputs.firewalls.get(name).is_some_and(|firewall| firewall.has_strict_forward_ports) {
        return None;
    }
    let checkup = inputs.checkups.get(name).filter(|checkup| checkup.is_dns_silent || checkup.are_pods_blocked)?;
    let (title, detail) = if checkup.is_dns_silent {
        let detail = "Their queries get no response, most likely because of a firewall on that machine.";
        (format!("Pods on {name} cannot look up names."), detail)
    } else {
        let detail = "They reach names and Services, but not their machine, and most likely no pod at its own address.";
        (format!("A firewall on {name} blocks its pods."), detail)
    };
    Some(Issue {
        level: Severity::Error,
        object_ref: Some(object_ref(node)),
        title,
        detail: detail.to_owned(),
        advice: "Have its input and forward chains accept what comes from the interfaces sk*. For what goes to them, repeat the rules for Docker's bridges.".to_owned(),
        remedy: Remedy::shell("sudo nft list ruleset"),
        ..Issue::new(IssueKind::Firewall, name)
    })
}

fn no_engine(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    inputs.checkups.get(name).filter(|checkup| checkup.found_no_engine && node.role == "member")?;
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("{name} runs pods as plain processes."),
        detail: "It found no container engine at its first start. Its pods get no images and no isolation.".to_owned(),
        advice: "Drain it, install Docker or Podman, and start skein there with --runtime docker. To keep it so, start it with --runtime process."
            .to_owned(),
        remedy: Remedy::shell("sudo skein doctor"),
        ..Issue::new(IssueKind::NoEngine, name)
    })
}

fn ignored_limits(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    inputs.checkups.get(name).filter(|checkup| checkup.ignores_memory_limits)?;
    let has_limit = |container: &Value| !container["resources"]["limits"]["memory"].is_null();
    let mut here =
        inputs.objects.iter().filter(|(subject, pod)| subject.kind == "Pod" && pod["spec"]["nodeName"] == **name);
    let (pod, _) = here.find(|(_, pod)| pod["spec"]["containers"].as_array().into_iter().flatten().any(has_limit))?;
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("Memory limits do nothing on {name}."),
        detail: format!("Its kernel's memory controller is off, and {} has a limit.", pod.name),
        advice: "Add cgroup_enable=memory to the kernel's command line there, and reboot.".to_owned(),
        remedy: Remedy::shell("sudo skein doctor"),
        ..Issue::new(IssueKind::MemoryLimitsIgnored, name)
    })
}

/// A machine that is not ready has an issue that says more.
fn slow_starts(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    let reason = inputs.checkups.get(name).filter(|_| node.ready)?.gate_failure.as_deref()?;
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("Pods start more slowly on {name}."),
        detail: format!("Each needs a second container for its network, because {reason}."),
        advice: "skein tries the engine again every ten minutes, and when either restarts.".to_owned(),
        ..Issue::new(IssueKind::SlowStarts, name)
    })
}

fn freezer_failure(inputs: &StatusInputs, node: &NodeSummary) -> Option<Issue> {
    let name = &node.name;
    let reason = inputs.checkups.get(name)?.freezer_failure.as_deref()?;
    Some(Issue {
        level: Severity::Warning,
        object_ref: Some(object_ref(node)),
        title: format!("{name} cannot freeze pods."),
        detail: format!(
            "Its pods on replicated volumes, and those of StatefulSets, are killed after 10 s without a majority, because {reason}."
        ),
        advice: "Fix the cause, and restart skein on that machine.".to_owned(),
        ..Issue::new(IssueKind::Freezer, name)
    })
}

fn unreachable(inputs: &StatusInputs, nodes: &[NodeSummary]) -> Option<Issue> {
    let is_expected = |node: &NodeSummary| node.is_asleep() || inputs.restarts.contains_key(&node.name);
    let away: Vec<&NodeSummary> = nodes.iter().filter(|node| !node.reachable && !is_expected(node)).collect();
    let since = away.iter().filter_map(|node| node.since.as_deref()).min();
    let since =
        since.map(|since| format!("{} has had no response for {}.", inputs.node, age(Some(since), inputs.now_ms)));
    let (is, advice) = match away[..] {
        [] => return None,
        [node_summary] => (
            "is",
            format!(
                "Check its power and network. If it is gone for good, run: sudo skein remove {}",
                node_summary.name
            ),
        ),
        _ => (
            "are",
            "Check their power and network. If they still run, their changes are merged when they return.".to_owned(),
        ),
    };
    Some(Issue {
        level: Severity::Warning,
        title: format!("{} {is} unreachable.", list(&away.iter().map(|node| node.name.as_str()).collect::<Vec<_>>())),
        detail: Vec::from_iter(since.into_iter().chain(inputs.votes.next_loss_warning())).join(" "),
        advice,
        nodes: away.iter().map(|node| node.name.clone()).collect(),
        ..Issue::new(IssueKind::Unreachable, "")
    })
}

/// How grave a machine's issue is, what it is, the condition that says why, and what to do.
type NodeDiagnosis<'a> = (Severity, &'static str, &'a Value, &'static str);

/// The part that keeps a reachable machine from doing its job.
pub(super) fn failed_part(inputs: &StatusInputs, node: &Value, machine: &NodeSummary) -> Option<FailedPart> {
    if condition(node, "DiskPressure")["reason"] == "DiskRefusesWrites" {
        Some(FailedPart::StateDisk)
    } else if machine.role != "member" {
        None
    } else if condition(node, "Ready")["status"] == "False" {
        Some(FailedPart::Engine)
    } else {
        inputs.failed_parts.get(&machine.name).copied()
    }
}

/// Describes the node's [failed part](failed_part), or its blocked tunnel, in words.
fn failure<'a>(inputs: &StatusInputs, node: &'a Value, machine: &NodeSummary) -> Option<NodeDiagnosis<'a>> {
    let [ready, disk, network, unhealthy] =
        ["Ready", "DiskPressure", "NetworkUnavailable", "Unfit"].map(|kind| condition(node, kind));
    let (description, reason, advice) = match failed_part(inputs, node, machine) {
        Some(FailedPart::StateDisk) if disk["reason"] == "DiskRefusesWrites" => {
            ("cannot write to its disk", disk, "Free up space on that disk, or repair it.")
        }
        Some(FailedPart::EngineDisk | FailedPart::StateDisk | FailedPart::VolumeDisk) => (
            "cannot write to its disk",
            unhealthy,
            "Free up space on that disk, or repair it. It gets no new pods until then.",
        ),
        Some(FailedPart::Engine) if ready["status"] == "False" => {
            ("cannot run containers", ready, "Start Docker or Podman there.")
        }
        Some(FailedPart::Engine) => {
            ("cannot run containers", unhealthy, "Restart Docker or Podman there. It gets no new pods until then.")
        }
        Some(FailedPart::Mounts) => ("cannot mount volumes", unhealthy, "It gets no new pods until that is fixed."),
        Some(FailedPart::Network) | None if network["reason"] == "TunnelBlocked" => (
            "cannot reach the pods of other machines",
            network,
            "Look at the firewalls between them, and for a VPN's route to the pods' addresses.",
        ),
        Some(FailedPart::Network) => {
            let advice = "Look at its firewall and at skein's log there. It gets no new pods until then.";
            ("has lost its pod network", unhealthy, advice)
        }
        None => return None,
    };
    Some((Severity::Error, description, reason, advice))
}

/// What a working machine lacks.
fn shortage(node: &Value, needs_network: bool) -> Option<NodeDiagnosis<'_>> {
    let all = [
        (
            "NetworkUnavailable",
            "has no pod network",
            "Other machines cannot reach its pods. Fix the cause, and restart skein there.",
        ),
        (
            "DiskPressure",
            "is short of disk space",
            "Free up space there. New pods avoid it, and one that fills it is evicted.",
        ),
        (
            "MemoryPressure",
            "is short of memory",
            "Give its pods memory requests and limits. One that has more than it requested is evicted.",
        ),
        (
            "Slow",
            if condition(node, "Slow")["reason"] == "SlowEngine" {
                "starts containers slowly"
            } else {
                "has a slow disk"
            },
            "It may be overloaded or failing. Nothing is moved for that.",
        ),
    ];
    let applies =
        |kind: &str| condition(node, kind)["status"] == "True" && (needs_network || kind != "NetworkUnavailable");
    let (kind, description, advice) = all.into_iter().find(|(kind, ..)| applies(kind))?;
    Some((Severity::Warning, description, condition(node, kind), advice))
}

fn unwell_one(inputs: &StatusInputs, node: &Value, machine: &NodeSummary, nodes: usize) -> Option<Issue> {
    let is_member = machine.role == "member";
    let (level, description, reason, advice) =
        failure(inputs, node, machine).or_else(|| shortage(node, is_member && nodes > 1))?;
    let name = &machine.name;
    Some(Issue {
        level,
        title: format!("{name} {description}."),
        detail: sentence(text(&reason["message"])),
        advice: advice.to_owned(),
        remedy: Remedy::Describe { object: object_ref(machine) },
        object_ref: Some(object_ref(machine)),
        ..Issue::new(IssueKind::MachineFault, name)
    })
}
