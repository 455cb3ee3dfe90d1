//! What the steps of `up` would do, in sentences, for `--dry-run`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::release::is_task;
use super::{PlanStage, PlanStep, RollbackPlan, is_finished, is_stopped, services_in};
use crate::cluster::{CLAIM, ClusterState, is_same_pod, is_workload, name_of, summary_of};
use crate::json::JsonExt as _;

/// One line for each service and volume that the steps change, and one for all other objects.
pub fn preview(cluster: &ClusterState, steps: &[PlanStep]) -> Vec<String> {
    let (mut lines, mut has_other_changes) = (Vec::new(), false);
    for step in steps.iter().filter(|step| !matches!(step, PlanStep::AwaitEnd(_)) && !step.is_followed_up_in(steps)) {
        match describe(cluster, step) {
            Some(line) if !lines.contains(&line) => lines.push(line),
            Some(_) => {}
            None => has_other_changes = true,
        }
    }
    lines.extend(has_other_changes.then(|| "Would update the project's stored files, ports or networks.".to_owned()));
    lines.extend(lines.is_empty().then(|| "Nothing would change.".to_owned()));
    lines
}

/// The stopped services that these steps start.
pub fn resumed_services(cluster: &ClusterState, steps: &[PlanStep]) -> BTreeSet<String> {
    let is_stopped_now = |service: &String| {
        cluster.workloads().any(|workload| is_stopped(workload) && summary_of(workload).services.contains(service))
    };
    services_in(steps).into_iter().filter(is_stopped_now).collect()
}

/// Like [`preview`], for a rollback, which runs no task.
pub fn preview_rollback(cluster: &ClusterState, plan: &RollbackPlan) -> Vec<String> {
    let is_for_task = |step: &PlanStep| match step {
        PlanStep::Apply(job) | PlanStep::Patch(job, _) => is_task(job),
        PlanStep::Delete(job) => is_task(job) && step.is_followed_up_in(&plan.steps),
        _ => false,
    };
    let (of_tasks, others): (Vec<PlanStep>, Vec<PlanStep>) = plan.steps.iter().cloned().partition(is_for_task);
    let tasks = Vec::from_iter(services_in(&of_tasks)).join(", ");
    let mut lines = if others.is_empty() && !tasks.is_empty() { Vec::new() } else { preview(cluster, &others) };
    lines.extend((!tasks.is_empty()).then(|| format!("Would put back {tasks}, without running it.")));
    lines
}

/// One line for each stage that waits for tasks.
pub fn preview_stages(stages: &[PlanStage]) -> Vec<String> {
    let line = |stage: &PlanStage| {
        let (tasks, stopped) = (stage.tasks.join(", "), Vec::from_iter(services_in(&stage.stopping)).join(", "));
        if stopped.is_empty() {
            format!("Would run {tasks} first, while the services that wait for it keep running.")
        } else {
            format!("Would run {tasks} first, and stop {stopped} meanwhile, since they write to the same storage.")
        }
    };
    stages.iter().filter(|stage| !stage.tasks.is_empty()).map(line).collect()
}

fn describe(cluster: &ClusterState, step: &PlanStep) -> Option<String> {
    match step {
        PlanStep::Apply(object) | PlanStep::Patch(object, _) if is_workload(object) => {
            let verb = change_of(cluster.workload(name_of(object)), object);
            Some(format!("Would {verb} {}.", summary_of(object).services.join(", ")))
        }
        PlanStep::Apply(claim) | PlanStep::Patch(claim, _) if claim["kind"] == CLAIM => {
            let verb = if cluster.find(CLAIM, name_of(claim)).is_some() { "update" } else { "create" };
            Some(format!("Would {verb} the volume {}.", name_of(claim)))
        }
        PlanStep::Delete(_) => step.removed().map(|description| format!("Would remove {description}.")),
        PlanStep::Import(_, volume) => Some(format!("Would copy Docker's volume {volume}.")),
        PlanStep::Convert(claim, class) => Some(format!("Would convert the volume {} to {class}.", name_of(claim))),
        _ => None,
    }
}

fn change_of(stored: Option<&Value>, desired: &Value) -> &'static str {
    match stored {
        None => "create",
        Some(stored) if !is_same_pod(stored.template(), desired.template()) => "recreate",
        Some(stored) if is_stopped(stored) || is_finished(stored) => "start",
        Some(_) => "update",
    }
}
