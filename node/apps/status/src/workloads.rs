//! Groups pods under the workload that a user created, and derives each workload's health.
//!
//! A pod is *asleep* if its node roams, as a laptop does, and is unreachable now. That absence is expected, so a sleeping pod counts
//! towards the desired replicas and raises no issue, unless a Job waits for it.

use std::collections::BTreeMap;

use serde_json::Value;
use skein_values::compose::{PROJECT_LABEL, TASK_ANNOTATION, WORKLOAD_LABEL};
use skein_values::json::{elements, text};
use skein_values::kind::RUNS_AT_ANNOTATION;

use super::health::containers;
use super::pod::{self, HealthDiagnosis, NextStep};
use super::words::condition;
use super::{HealthState, Issue, IssueKind, ObjectRef, PodSummary, Severity, StatusInputs, WorkloadStatus};

const KINDS: [&str; 8] =
    ["CronJob", "DaemonSet", "Deployment", "Job", "Pod", "ReplicaSet", "ReplicationController", "StatefulSet"];
/// The word for a Job or a CronJob that cannot go on without an unreachable machine.
const WAITS_FOR_NODE: &str = "waits for a machine";
/// What has happened to the failed Job of a Compose service.
const EXITED_SERVICE: &str = "it has failed or was ended, and its restart policy leaves it down until up or start";
/// The words of a pod that say more about its workload than "starting" does.
const REASONS_TO_WAIT: [&str; 4] = [pod::WAITS_FOR_MAJORITY, pod::WAITS_FOR_LEASE, pod::PULLS, pod::NOT_HEALTHY];
/// How many owners are followed, since references may form a circle. A CronJob's pod has two.
const MAX_OWNERS: usize = 3;

/// Namespace, name and kind.
type WorkloadKey<'a> = (&'a str, &'a str, &'a str);

/// A workload with its pods and, of a CronJob, its Jobs.
struct WorkloadGroup<'a> {
    object_ref: &'a ObjectRef,
    object: &'a Value,
    pods: Vec<(HealthDiagnosis, &'a Value)>,
    jobs: Vec<&'a Value>,
}

/// Whether the status lists objects of this kind as workloads.
pub fn is_workload(kind: &str) -> bool {
    KINDS.contains(&kind)
}

/// The status of each workload. A workload that needs the user's attention also adds an [`Issue`] to `issues`.
pub(super) fn from_inputs(inputs: &StatusInputs, issues: &mut Vec<Issue>) -> Vec<WorkloadStatus> {
    let all = inputs.objects.iter().filter(|(object_ref, _)| is_workload(&object_ref.kind));
    let all: BTreeMap<WorkloadKey<'_>, (&ObjectRef, &Value)> = all
        .map(|(object_ref, object)| {
            ((&*object_ref.namespace, &*object_ref.name, &*object_ref.kind), (object_ref, &**object))
        })
        .collect();
    let owner = |key: &WorkloadKey<'_>| {
        let mut owners = elements(&all.get(key)?.1["metadata"]["ownerReferences"]);
        let owner = owners.find(|owner| owner["controller"] == true)?;
        all.get(&(key.0, text(&owner["name"]), text(&owner["kind"])))
            .map(|(object_ref, _)| (&*object_ref.namespace, &*object_ref.name, &*object_ref.kind))
    };
    let mut groups: BTreeMap<WorkloadKey<'_>, WorkloadGroup<'_>> = BTreeMap::new();
    for (key, (_, object)) in &all {
        let top = std::iter::successors(Some(*key), |key| owner(key)).take(1 + MAX_OWNERS).last().unwrap_or(*key);
        let (object_ref, top_object) = all[&top];
        let group = groups.entry(top).or_insert_with(|| WorkloadGroup {
            object_ref,
            object: top_object,
            pods: Vec::new(),
            jobs: Vec::new(),
        });
        match key.2 {
            "Pod" => group.pods.push((HealthDiagnosis::from_pod(object, inputs), object)),
            "Job" => group.jobs.push(object),
            _ => {}
        }
    }
    groups.into_values().map(|group| group.finish(inputs, issues)).collect()
}

impl WorkloadGroup<'_> {
    fn finish(mut self, inputs: &StatusInputs, issues: &mut Vec<Issue>) -> WorkloadStatus {
        self.pods.sort_by_key(|(health, _)| health.state);
        let (ready, desired) = self.counts();
        let (health, pod) = self.health(ready, desired, inputs.has_majority());
        let pods = Vec::from_iter(self.pods.iter().map(|(health, pod)| summarize(pod, health, inputs)));
        let object_ref = self.object_ref.clone();
        let word = match health.word {
            pod::PULLS => format!("{} ({})", pod::PULLS, health.detail),
            word => word.to_owned(),
        };
        if health.word == pod::WAITS_FOR_LEASE && ready == 0 {
            let node = self.pods.first().map_or("", |(_, pod)| text(&pod["spec"]["nodeName"]));
            issues.push(Issue {
                level: Severity::Warning,
                title: format!("{} is waiting for its lease on {node}.", object_ref.title()),
                detail: "It starts within seconds, once no earlier pod can still be running.".to_owned(),
                remedy: object_ref.reason(),
                object_ref: Some(object_ref.clone()),
                ..Issue::new(IssueKind::Lease, &object_ref.path)
            });
        }
        if matches!(health.state, HealthState::Bad | HealthState::Gone) {
            let is_gone = health.state == HealthState::Gone;
            let is_missed = ready == 0 && health.word != WAITS_FOR_NODE && !(is_gone && desired == 0);
            issues.push(Issue {
                level: if is_missed { Severity::Error } else { Severity::Warning },
                title: format!(
                    "{} {}.",
                    object_ref.title(),
                    if is_gone { "has pods on an unreachable machine" } else { health.word }
                ),
                detail: health.detail,
                advice: health.advice.to_owned(),
                remedy: pod.map_or_else(|| object_ref.reason(), |pod| health.next.remedy(&object_ref, pod)),
                pod: pod.map(str::to_owned),
                probe_output: pods
                    .iter()
                    .find(|other| Some(&*other.name) == pod)
                    .and_then(|pod| pod.probe_output.clone()),
                object_ref: Some(object_ref.clone()),
                ..Issue::new(IssueKind::Workload, &object_ref.path)
            });
        }
        let specs = ["/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/spec"];
        let spec = specs.into_iter().find_map(|path| self.object.pointer(path)).unwrap_or(&Value::Null);
        let image = text(&spec["containers"][0]["image"]).to_owned();
        // A bare pod with the label is a one-off command.
        let is_service =
            object_ref.kind != "Pod" && self.object["metadata"]["labels"][PROJECT_LABEL] == *object_ref.namespace;
        let project = is_service.then(|| object_ref.namespace.clone());
        WorkloadStatus { object_ref, ready, desired, state: health.state, word, image, pods, project }
    }

    /// Whether it is a Compose service that is a Job only for its lack of `restart`. It is meant to run, and not to finish.
    fn is_service(&self) -> bool {
        let metadata = &self.object["metadata"];
        metadata["labels"][PROJECT_LABEL].is_string() && metadata["annotations"][TASK_ANNOTATION].is_null()
    }

    fn counts(&self) -> (u64, u64) {
        let (spec, status) = (&self.object["spec"], &self.object["status"]);
        let ready = self.pods.iter().filter(|(health, _)| health.state == HealthState::Ok).count() as u64;
        match self.object_ref.kind.as_str() {
            "Job" if self.is_service() && (spec["suspend"] == true || !is_unfinished(self.object)) => (0, 0),
            "Job" if self.is_service() => {
                let all = spec["completions"].as_u64().unwrap_or(1);
                (ready, all.saturating_sub(status["succeeded"].as_u64().unwrap_or(0)))
            }
            "Job" => (status["succeeded"].as_u64().unwrap_or(0), spec["completions"].as_u64().unwrap_or(1)),
            "CronJob" => (ready, elements(&status["active"]).count() as u64),
            "DaemonSet" => (ready, status["desiredNumberScheduled"].as_u64().unwrap_or(0)),
            _ => (ready, spec["replicas"].as_u64().unwrap_or(1)),
        }
    }

    /// The workload's health, and the name of the pod that shows the problem, if there is one.
    fn health(&self, ready: u64, desired: u64, has_majority: bool) -> (HealthDiagnosis, Option<&str>) {
        let kind = self.object_ref.kind.as_str();
        // Only a bare pod's failure is final: others are replaced, or count towards their Job's limit.
        let worst = self.pods.iter().find(|(_, pod)| kind == "Pod" || pod["status"]["phase"] != "Failed");
        let worst = worst.map(|(health, pod)| (health.clone(), pod["metadata"]["name"].as_str()));
        let asleep = self.pods.iter().filter(|(health, _)| health.word == pod::ASLEEP).count() as u64;
        match worst {
            Some(worst) if kind == "Pod" || worst.0.state == HealthState::Bad => worst,
            _ if kind == "Job" && self.is_service() && desired > 0 && ready >= desired => {
                (HealthDiagnosis::plain(HealthState::Ok, "ready"), None)
            }
            Some(worst) if kind == "Job" && self.is_service() && desired > 0 && worst.0.state == HealthState::Busy => {
                worst
            }
            _ if matches!(kind, "Job" | "CronJob") => {
                self.lost_job_pod().unwrap_or_else(|| self.for_jobs(has_majority))
            }
            // It may still run there.
            Some(worst) if desired == 0 && worst.0.state == HealthState::Gone => worst,
            _ if desired == 0 => (HealthDiagnosis::plain(HealthState::Done, "stopped"), None),
            _ if ready >= desired => (HealthDiagnosis::plain(HealthState::Ok, "ready"), None),
            _ if asleep >= desired => (HealthDiagnosis::plain(HealthState::Done, pod::ASLEEP), None),
            _ if ready + asleep >= desired => (HealthDiagnosis::plain(HealthState::Ok, "ready"), None),
            Some(worst) if worst.0.state == HealthState::Gone => worst,
            Some(worst) if REASONS_TO_WAIT.contains(&worst.0.word) => worst,
            _ => {
                let rejected = condition(self.object, "ReplicaFailure");
                let bad = (rejected["status"] == "True")
                    .then(|| HealthDiagnosis::bad("gets no pods", text(&rejected["message"]), "", NextStep::Why));
                (bad.unwrap_or_else(|| HealthDiagnosis::plain(HealthState::Busy, "starting")), None)
            }
        }
    }

    /// A pod on an unreachable machine, for which its Job waits.
    fn lost_job_pod(&self) -> Option<(HealthDiagnosis, Option<&str>)> {
        // A terminating pod matters only to a Job that waits for its pods to end before it replaces them.
        let awaits_ends =
            self.jobs.iter().any(|job| job["spec"]["podReplacementPolicy"] == "Failed" && is_unfinished(job));
        let is_awaited = |pod: &Value| awaits_ends || pod["metadata"]["deletionTimestamp"].is_null();
        let is_lost = |health: &HealthDiagnosis| health.state == HealthState::Gone || health.word == pod::ASLEEP;
        let (_, pod) = self.pods.iter().find(|(health, pod)| is_lost(health) && is_awaited(pod))?;
        let detail =
            format!("its pod may still be working on {}, which is unreachable", text(&pod["spec"]["nodeName"]));
        let health = HealthDiagnosis::bad(
            WAITS_FOR_NODE,
            &detail,
            "Bring that machine back, or see for how long it waits.",
            NextStep::Why,
        );
        Some((health, pod["metadata"]["name"].as_str()))
    }

    /// A Job's outcome, or that of a CronJob's newest.
    fn for_jobs(&self, has_majority: bool) -> (HealthDiagnosis, Option<&str>) {
        let newest = self.jobs.iter().max_by_key(|job| text(&job["metadata"]["creationTimestamp"]));
        let [failed, complete] =
            ["Failed", "Complete"].map(|kind| newest.map_or(&Value::Null, |job| condition(job, kind)));
        if failed["status"] == "True" {
            let failures = self.pods.iter().filter(|(health, _)| health.state == HealthState::Bad);
            let last =
                failures.map(|(_, pod)| &pod["metadata"]).max_by_key(|metadata| text(&metadata["creationTimestamp"]));
            let is_service = self.object["spec"]["template"]["metadata"]["labels"][WORKLOAD_LABEL].is_string();
            let detail = if is_service { EXITED_SERVICE } else { text(&failed["message"]) };
            let health = HealthDiagnosis::bad("has failed", detail, "Read its output.", NextStep::Logs);
            return (health, last.and_then(|metadata| metadata["name"].as_str()));
        }
        let (state, word) = match newest.is_none() || complete["status"] == "True" {
            _ if self.object["spec"]["suspend"] == true => (HealthState::Done, "suspended"),
            _ if !has_majority && self.awaits_majority() => {
                let detail = "this side has no majority, and another side may run it";
                return (
                    HealthDiagnosis::bad(WAITS_FOR_NODE, detail, "Bring the unreachable machines back.", NextStep::Why),
                    None,
                );
            }
            true if self.object_ref.kind == "CronJob" => (HealthState::Done, "scheduled"),
            true => (HealthState::Done, "finished"),
            false => (HealthState::Busy, self.unfinished_word()),
        };
        (HealthDiagnosis::plain(state, word), None)
    }

    /// A Compose service that is a Job reads like any other service while it has no ready pod.
    fn unfinished_word(&self) -> &'static str {
        if !self.is_service() || self.pods.iter().any(|(health, _)| health.state == HealthState::Ok) {
            return "running";
        }
        let mut words = self.pods.iter().map(|(health, _)| health.word);
        // The word for a pull needs its pod's detail.
        words.find(|word| *word != pod::PULLS && REASONS_TO_WAIT.contains(word)).unwrap_or("starting")
    }

    /// Whether a Job lacks a pod, or a CronJob its next run, that only a majority would make.
    fn awaits_majority(&self) -> bool {
        let templates = ["", "/spec/template", "/spec/jobTemplate", "/spec/jobTemplate/spec/template"];
        let named = |template: &&str| {
            let policy = self.object.pointer(&format!("{template}/metadata/annotations/skein.dev~1partition"));
            policy.is_some_and(|policy| policy == "alive" || policy == "full")
        };
        let metadata = &self.object["metadata"];
        let is_idle = self.jobs.iter().all(|job| job["status"]["active"].is_null());
        let has_work = self.object_ref.kind == "CronJob" || is_unfinished(self.object);
        has_work
            && is_idle
            && !self.is_service()
            && !templates.iter().any(named)
            && metadata["annotations"][RUNS_AT_ANNOTATION].is_null()
    }
}

fn summarize(pod: &Value, health: &HealthDiagnosis, inputs: &StatusInputs) -> PodSummary {
    PodSummary {
        name: text(&pod["metadata"]["name"]).to_owned(),
        node: text(&pod["spec"]["nodeName"]).to_owned(),
        state: health.state,
        word: health.word.to_owned(),
        restarts: containers(pod).filter_map(|container| container["restartCount"].as_u64()).sum(),
        probe_output: pod::probe_output(pod, inputs),
    }
}

fn is_unfinished(job: &Value) -> bool {
    ["Failed", "Complete"].iter().all(|kind| condition(job, kind)["status"] != "True")
}
