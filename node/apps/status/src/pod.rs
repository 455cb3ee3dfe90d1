//! Puts a pod's [health](crate::health) into words, with what to do about it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_values::compose::PROJECT_LABEL;
use skein_values::json::{elements, text};
use skein_values::time::parse_rfc3339;
use skein_values::volume_replicas::RESTORING_ANNOTATION;
use skein_values::wording;

use super::health::{ContainerExit, PodHealth, containers, is_overdue};
use super::words::{condition, list, sentence};
use super::{HealthState, ObjectRef, Remedy, StatusInputs};

/// How long a pod that names no obstacle may take to start, in milliseconds.
const SILENT_TIMEOUT_MS: u64 = 600_000;

/// The health of a pod or a workload, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HealthDiagnosis {
    pub(super) state: HealthState,
    /// Follows a name: "web keeps crashing".
    pub(super) word: &'static str,
    pub(super) detail: String,
    pub(super) advice: &'static str,
    pub(super) next: NextStep,
}

/// A [`Remedy`] for a pod that is not named yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NextStep {
    Why,
    Logs,
    PreviousLogs,
    Uncordon(String),
}

impl NextStep {
    pub(super) fn remedy(self, workload: &ObjectRef, pod: &str) -> Remedy {
        let (namespace, pod) = (workload.namespace.clone(), pod.to_owned());
        match self {
            NextStep::Why => Remedy::Why { namespace, object: pod },
            NextStep::Logs => Remedy::Logs { namespace, pod, previous: false },
            NextStep::PreviousLogs => Remedy::Logs { namespace, pod, previous: true },
            NextStep::Uncordon(node) => Remedy::Uncordon { node },
        }
    }
}

/// The words for a pod under the policy `quorum` that may not run yet.
pub(super) const WAITS_FOR_MAJORITY: &str = "waiting for a majority";
pub(super) const WAITS_FOR_LEASE: &str = "waiting for its lease";
/// The word for a pod whose image is arriving.
pub(super) const PULLS: &str = "getting its image";
/// The word for a Compose service that runs and fails its check, as `skein compose ps` has it.
pub(super) const NOT_HEALTHY: &str = "running, not healthy";
/// The word for a pod whose machine roams and is absent.
pub(super) const ASLEEP: &str = "asleep";

impl HealthDiagnosis {
    pub(super) fn plain(state: HealthState, word: &'static str) -> Self {
        HealthDiagnosis { state, word, detail: String::new(), advice: "", next: NextStep::Why }
    }

    pub(super) fn bad(word: &'static str, detail: &str, advice: &'static str, next: NextStep) -> Self {
        HealthDiagnosis { state: HealthState::Bad, word, detail: sentence(detail), advice, next }
    }

    /// For a problem that the node's own message explains.
    fn blocked(word: &'static str, message: &str) -> Self {
        HealthDiagnosis::bad(word, message, "", NextStep::Why)
    }

    pub(super) fn from_pod(pod: &Value, inputs: &StatusInputs) -> Self {
        let health = PodHealth::from_pod(pod, Some(inputs.now_ms));
        let state = health.state(is_overdue(pod, Some(inputs.now_ms)));
        let lacks_majority = inputs.leader.as_ref().is_some_and(|leader| !leader.quorate);
        match health {
            PodHealth::Succeeded => Self::plain(state, "finished"),
            PodHealth::Failed { message } => Self::bad("has failed", message, "Read its output.", NextStep::Logs),
            PodHealth::NodeLost if inputs.roams(text(&pod["spec"]["nodeName"])) => {
                Self::plain(HealthState::Done, ASLEEP)
            }
            PodHealth::NodeLost => Self::plain(state, "unreachable"),
            _ if pod["metadata"]["deletionTimestamp"].is_string() => Self::plain(HealthState::Busy, "stopping"),
            PodHealth::Ready => Self::plain(state, "ready"),
            // The missing majority is an issue of its own.
            PodHealth::WaitingForLease { .. } if lacks_majority => Self::plain(HealthState::Busy, WAITS_FOR_MAJORITY),
            PodHealth::WaitingForLease { .. } if state == HealthState::Busy => Self::plain(state, WAITS_FOR_LEASE),
            PodHealth::WaitingForDependency { message } if state == HealthState::Busy => {
                HealthDiagnosis { state, ..Self::blocked("waiting for its turn", message) }
            }
            PodHealth::WaitingForLease { message }
            | PodHealth::WaitingForDependency { message }
            | PodHealth::InvalidSpec { message } => Self::blocked("does not start", message),
            PodHealth::Frozen { message } => Self::blocked("is frozen", message),
            PodHealth::Paused { message } => Self::blocked("is paused", message),
            PodHealth::StartFailed { message, .. } => Self::blocked("cannot start", message),
            PodHealth::WaitingForDevice { message } => Self::blocked("lacks its device", message),
            PodHealth::Importing => Self::plain(state, "importing a volume"),
            PodHealth::ImageUnavailable { image, message, .. } => Self::bad(
                "cannot get its image",
                &format!("image {image}: {message}"),
                "Check the image's name and tag, and imagePullSecrets.",
                NextStep::Why,
            ),
            PodHealth::CrashLooping { container, exit, is_running } => crash_looping(container, &exit, is_running),
            PodHealth::Unschedulable { message } => unschedulable(pod, message, inputs),
            PodHealth::Starting { message } | PodHealth::Restarting { message, .. } => {
                pending(pod, message, state, inputs)
            }
            PodHealth::NotReady => pending(pod, "", state, inputs),
        }
    }
}

fn crash_looping(container: &str, exit: &ContainerExit, is_running: bool) -> HealthDiagnosis {
    let (detail, advice) = if exit.is_oom_kill {
        (format!("container {container} ran out of memory"), "Raise its memory limit.")
    } else {
        (format!("container {container} exited with code {}", exit.code), "Read its last output.")
    };
    HealthDiagnosis::bad(
        "keeps crashing",
        &detail,
        advice,
        if is_running { NextStep::PreviousLogs } else { NextStep::Logs },
    )
}

fn unschedulable(pod: &Value, message: &str, inputs: &StatusInputs) -> HealthDiagnosis {
    const WORD: &str = "fits no machine";
    let cordoned = wording::rejected_nodes(message).find(|(_, reason)| *reason == wording::CORDONED);
    let (word, advice, next) = match cordoned {
        _ if wording::is_over_quota(message) => {
            let advice = "Stop something else, change what it asks for, or have the quota raised.";
            ("does not fit its quota", advice, NextStep::Why)
        }
        _ if lacks_claim(pod, inputs) => {
            let advice = "If an undo or a restore was interrupted, run it again. Otherwise create the claim, or see skein trash.";
            (WORD, advice, NextStep::Why)
        }
        _ if claims_of(pod, inputs).any(|claim| claim["metadata"]["annotations"][RESTORING_ANNOTATION].is_string()) => {
            let advice = "If no restore or migration is running, run the interrupted one again. To go back from a restore, see skein undo.";
            ("waits for its data", advice, NextStep::Why)
        }
        _ if awaits_claim_for_one_pod(pod, inputs) => {
            let advice =
                "Delete the other pod. To update a Deployment with such a claim, give it the strategy Recreate.";
            ("waits for its claim", advice, NextStep::Why)
        }
        _ if inputs.is_confined => (WORD, "Change what it asks for.", NextStep::Why),
        Some((node, _)) => {
            (WORD, "Uncordon a machine, or change what it asks for.", NextStep::Uncordon(node.to_owned()))
        }
        None => (WORD, "Change what it asks for, or add a machine.", NextStep::Why),
    };
    HealthDiagnosis::bad(word, &misfits(message), advice, next)
}

pub(super) fn claim_names(pod: &Value) -> impl Iterator<Item = &str> {
    elements(&pod["spec"]["volumes"]).filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// The claims that a pod names and that exist.
fn claims_of<'a>(pod: &'a Value, inputs: &'a StatusInputs) -> impl Iterator<Item = &'a Value> {
    let namespace = text(&pod["metadata"]["namespace"]);
    claim_names(pod).filter_map(move |name| {
        let mut claims = inputs.for_kind("PersistentVolumeClaim");
        claims.find(|(claim, _)| claim.namespace == namespace && claim.name == name).map(|(_, claim)| claim)
    })
}

fn lacks_claim(pod: &Value, inputs: &StatusInputs) -> bool {
    claims_of(pod, inputs).count() < claim_names(pod).count()
}

/// Whether another pod has one of its `ReadWriteOncePod` claims.
fn awaits_claim_for_one_pod(pod: &Value, inputs: &StatusInputs) -> bool {
    let is_for_one_pod =
        |claim: &&Value| elements(&claim["spec"]["accessModes"]).any(|mode| mode == "ReadWriteOncePod");
    let is_used = |claim: &Value| {
        inputs.for_kind("Pod").any(|(other, object)| {
            other.namespace == text(&pod["metadata"]["namespace"])
                && object["spec"]["nodeName"].is_string()
                && claim_names(object).any(|name| claim["metadata"]["name"] == name)
        })
    };
    claims_of(pod, inputs).filter(is_for_one_pod).any(is_used)
}

/// A pod that is on its way to being ready.
fn pending(pod: &Value, message: &str, state: HealthState, inputs: &StatusInputs) -> HealthDiagnosis {
    if let Some(detail) = pull_of(pod, inputs) {
        return HealthDiagnosis { detail, ..HealthDiagnosis::plain(HealthState::Busy, PULLS) };
    }
    let admitted_ms = parse_rfc3339(text(&condition(pod, "Ready")["lastTransitionTime"]));
    let is_stuck = admitted_ms.is_some_and(|since_ms| inputs.now_ms > since_ms + SILENT_TIMEOUT_MS);
    match state {
        HealthState::Bad if !message.is_empty() => HealthDiagnosis::blocked("does not start", message),
        HealthState::Bad if pod["status"]["phase"] == "Running" => not_ready(pod, inputs),
        _ if is_stuck => HealthDiagnosis::bad(
            "has not started in ten minutes",
            "its image is still being pulled, or an init container still runs",
            "This may pass by itself.",
            NextStep::Why,
        ),
        _ if text(&pod["spec"]["nodeName"]).is_empty() => {
            HealthDiagnosis::plain(HealthState::Busy, "waiting for a machine")
        }
        _ if awaits_health_check(pod) => HealthDiagnosis::plain(HealthState::Busy, NOT_HEALTHY),
        _ => HealthDiagnosis::plain(HealthState::Busy, "starting"),
    }
}

fn awaits_health_check(pod: &Value) -> bool {
    let is_unready = |container: &Value| container["state"]["running"].is_object() && container["ready"] == false;
    pod["metadata"]["labels"][PROJECT_LABEL].is_string()
        && elements(&pod["status"]["containerStatuses"]).any(is_unready)
}

/// The output of the probe that keeps a running pod from being ready.
pub(super) fn probe_output(pod: &Value, inputs: &StatusInputs) -> Option<String> {
    let output = inputs.probe_failures.get(text(&pod["metadata"]["uid"]))?;
    let is_unready = PodHealth::from_pod(pod, Some(inputs.now_ms)) == PodHealth::NotReady;
    (is_unready && pod["metadata"]["deletionTimestamp"].is_null()).then(|| output.trim().to_owned())
}

/// A pod that has run for long without getting ready.
fn not_ready(pod: &Value, inputs: &StatusInputs) -> HealthDiagnosis {
    const WORD: &str = "does not get ready";
    let specs = || elements(&pod["spec"]["initContainers"]).chain(elements(&pod["spec"]["containers"]));
    let has = |probe: &str| specs().any(|container| container[probe].is_object());
    let detail = match (has("readinessProbe"), has("startupProbe")) {
        (true, true) => "it runs, but its startup or readiness probe fails",
        (true, false) => "it runs, but its readiness probe fails",
        (false, true) => "it runs, but its startup probe fails",
        (false, false) => return HealthDiagnosis::blocked(WORD, text(&condition(pod, "Ready")["message"])),
    };
    let has_output = probe_output(pod, inputs).is_some();
    let advice = if has_output { "Fix what the probe reports, or the probe itself." } else { "Read its log." };
    HealthDiagnosis::bad(WORD, detail, advice, NextStep::Logs)
}

/// How far the image is that a pod waits for.
fn pull_of(pod: &Value, inputs: &StatusInputs) -> Option<String> {
    let pulls = &inputs.checkups.get(text(&pod["spec"]["nodeName"]))?.pulls;
    let mut waiting = containers(pod).filter(|container| container["state"]["waiting"].is_object());
    waiting.find_map(|container| pulls.get(text(&container["image"]))).cloned()
}

/// The scheduler's message, with the machines grouped by their reason.
fn misfits(message: &str) -> String {
    let mut by_reason: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (node, reason) in wording::rejected_nodes(message) {
        by_reason.entry(reason).or_default().insert(node);
    }
    if by_reason.is_empty() {
        return message.to_owned();
    }
    let reasons = by_reason.into_iter().map(|(reason, nodes)| format!("{}: {reason}", list(&Vec::from_iter(nodes))));
    format!("on {}", reasons.collect::<Vec<_>>().join("; on "))
}
