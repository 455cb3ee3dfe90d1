//! Decides for each desired object whether `up` must create it, update it, replace it, or leave it alone.
//!
//! Each object carries a hash of what the Compose files say. An equal hash is not enough, because somebody may have edited the stored
//! object with `kubectl`. So the fields are compared too.

use serde_json::{Value, json};

use super::UpPlanner;
use crate::capacity;
use crate::cluster::{
    CLAIM, annotation, claims_of, fingerprint, is_finished, is_same_pod, is_scheduled, is_stopped, is_workload,
    name_of, owner_of, summary_of,
};
use crate::json::JsonExt as _;
use crate::names::{HASH, PROJECT, START_AFTER, STOPPED};
use crate::plan::{continue_job, needs_rerun, switch};
use crate::problem::Problem;
use crate::start_order::{keep_met, set_order};
use crate::step::PlanStep;
use crate::translate::Translation;

impl<'a> UpPlanner<'a> {
    /// Writes the objects of the `deployed` workloads. The others that are `served` get their claims, and for `run` their Secrets.
    pub(super) fn write_objects(&mut self, translation: &Translation, served: &[&Value], deployed: &[&Value]) {
        for object in &translation.objects {
            match object["kind"].text() {
                CLAIM if served.iter().flat_map(|item| claims_of(item)).any(|name| name == name_of(object)) => {
                    self.claim(object);
                }
                CLAIM => {}
                "Secret" if self.request.is_for_run && belongs_to_any(served, object) => self.apply(object),
                _ if is_workload(object) && belongs_to_any(deployed, object) => self.workload(object),
                _ if belongs_to_any(deployed, object) => self.apply(object),
                _ => {}
            }
        }
    }

    /// The object that the cluster has in a wanted one's place. One that is not the project's is an error.
    pub(super) fn stored(&mut self, desired: &Value) -> Option<&'a Value> {
        let (kind, name) = (desired["kind"].text(), name_of(desired));
        let old = self.cluster.find(kind, name)?;
        if old["metadata"]["labels"][PROJECT].is_null() {
            let description =
                format!("the namespace {} has a {kind} {name} that is not the project's", self.cluster.namespace);
            self.report.error(Problem::plain(format!("{description}; delete it, or choose another name with -p")));
        }
        Some(old)
    }

    /// Applies an object, after deleting the one that it `replaced`. The executor first tries each such write as a dry run.
    pub(super) fn write(&mut self, desired: &Value, replaced: Option<&Value>) {
        let mut trial = desired.clone();
        if let Some(old) = replaced {
            self.steps.push(PlanStep::Delete(old.clone()));
            self.steps.extend(is_workload(old).then(|| PlanStep::AwaitEnd(vec![name_of(old).to_owned()])));
            // Under its own name it would be tried as an update, which is why it is replaced.
            trial["metadata"]["name"] = format!("{}--try", name_of(old)).into();
        }
        self.trials.push(trial);
        self.steps.push(PlanStep::Apply(desired.clone()));
    }

    /// Writes an object that is no workload, unless it is stored already.
    pub(super) fn apply(&mut self, desired: &Value) {
        match self.stored(desired) {
            Some(old) if annotation(old, HASH) == annotation(desired, HASH) && covers(old, desired) => {}
            // `clusterIP` is immutable, so a Service that becomes or ceases to be headless is replaced.
            old => self.write(desired, old.filter(|old| is_headless(old) != is_headless(desired))),
        }
    }

    /// As in Docker, what has changed is replaced, and what does not run is started, also if it has completed.
    fn workload(&mut self, desired: &Value) {
        let mut desired = desired.clone();
        let old = self.stored(&desired);
        let same = old.filter(|old| has_same_pods(old, &desired));
        // A change of a CronJob replaces no pod.
        let has_pods = |old: &Value| !is_stopped(old) && !is_finished(old) && !is_scheduled(old);
        let runs = self.cluster.workload(name_of(&desired)).is_some_and(has_pods);
        match same {
            // The order matters only to the next pod, and is no reason to replace this one.
            Some(old) if runs => set_order(&mut desired, start_after(old)),
            Some(_) if self.request.no_start => return,
            Some(_) => {}
            None => self.check_capacity(&desired, runs),
        }
        if self.request.no_start && same.is_none() {
            hold_back(&mut desired);
        }
        let Some(old) = old else { return self.write(&desired, None) };
        let is_kept = same.is_some() && start_after(old) == start_after(&desired);
        let is_noted = annotation(old, HASH) == annotation(&desired, HASH);
        if old["kind"] == "Job" {
            // A Job's template is immutable, and a Job that has ended cannot start again. So such a Job is replaced.
            // So is a task that a failed release or a rollback has left stopped: its next run belongs to this command.
            let is_left_over = annotation(old, skein_values::compose::MET_FOR_ANNOTATION).is_some();
            if !is_kept || has_other_counts(old, &desired) || (!runs && (needs_rerun(old) || is_left_over)) {
                continue_job(&mut desired, old);
                keep_met(&mut desired, old, self.cluster, |workload| is_stopped(workload) || is_finished(workload));
                return self.write(&desired, Some(old));
            }
            if !is_noted {
                let patch = json!({"metadata": {"annotations": desired["metadata"]["annotations"]}});
                self.steps.push(PlanStep::Patch(old.clone(), patch));
            }
        } else if !(is_kept && is_noted && covers(old, &desired)) {
            self.write(&desired, None);
            // Writing a Deployment sets its replicas, which starts it.
            if old["kind"] == "Deployment" {
                return;
            }
        }
        if is_stopped(old) && !self.request.no_start {
            self.steps.push(switch(&desired, true));
        }
    }

    /// Rejects a pod that can never start, and one that cannot start now if another would stop for it.
    fn check_capacity(&mut self, desired: &Value, replaces: bool) {
        let message = if let Some(reason) = capacity::stranded(self.cluster, &desired.template()["spec"]) {
            format!("{reason}; make that machine the --home, or remove what pins the service")
        } else if replaces && let Some(reason) = capacity::obstacle(self.cluster, desired) {
            format!("it would stop, and not start again: {reason}")
        } else {
            return;
        };
        let path = format!("services.{}", summary_of(desired).services[0]);
        self.report.error(self.project.problem(&path, message));
    }
}

/// An object without an owner, such as a network's policy, belongs to every workload.
fn belongs_to_any(workloads: &[&Value], object: &Value) -> bool {
    owner_of(object).is_none_or(|owner| workloads.iter().any(|workload| name_of(workload) == owner))
}

fn is_headless(service: &Value) -> bool {
    service["spec"]["clusterIP"] == "None"
}

pub(super) fn has_same_pods(stored: &Value, desired: &Value) -> bool {
    is_same_pod(stored.template(), desired.template()) && fingerprint(stored) == fingerprint(desired)
}

fn has_other_counts(stored_job: &Value, desired_job: &Value) -> bool {
    let counts = ["parallelism", "completions", "backoffLimit"];
    counts.iter().any(|key| !covers(&stored_job["spec"][key], &desired_job["spec"][key]))
}

fn start_after(workload: &Value) -> Option<&str> {
    annotation(workload.template(), START_AFTER)
}

/// Makes a workload one that is stopped.
pub(in crate::plan) fn hold_back(workload: &mut Value) {
    match workload["kind"].text() {
        "Deployment" => workload["spec"]["replicas"] = 0.into(),
        "Job" | "CronJob" => workload["spec"]["suspend"] = true.into(),
        _ => workload.template_mut()["spec"]["nodeSelector"][STOPPED] = "true".into(),
    }
}

/// Whether a stored object still says all that was applied. The API adds defaults, drops zeros, and rewrites quantities.
pub(super) fn covers(stored: &Value, desired: &Value) -> bool {
    match desired {
        Value::Object(map) => map
            .iter()
            .all(|(key, inner)| matches!(key.as_str(), "resources" | "apiVersion") || covers(&stored[key], inner)),
        Value::Array(items) => {
            stored.items().len() == items.len()
                && items.iter().all(|item| stored.items().iter().any(|entry| covers(entry, item)))
        }
        _ => stored == desired || (stored.is_null() && (desired == "" || desired == false || desired == 0)),
    }
}
