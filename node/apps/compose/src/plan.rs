//! Plans Compose commands: compares what a command asks for with the [`ClusterState`], and returns the [`PlanStep`]s that close the gap.
//!
//! Planning does no IO, so a command that is rejected has changed nothing. `skein-compose-executor` runs the steps. Each command has a submodule.
//! This file has `stop`, and what several commands share.

mod directories;
mod down;
mod migrate;
mod one_off;
mod preview;
mod release;
mod rollback;
mod select;
mod snapshots;
mod stages;
mod start;
mod up;
mod update;
mod writers;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skein_status::health::PodHealth;
use skein_values::compose::RERUN_ANNOTATION;

pub use self::directories::{NodeDirectories, for_one_off as one_off_directories};
pub use self::down::{DownPlan, DownRequest, down, down_whole, rm};
pub use self::migrate::reach;
pub use self::migrate::{
    ClaimExport, ClaimPart, ExportTarget, MigrateRequest, MigrationPlan, PathContents, exports, has_run_on, migrate,
    mounts_any,
};
pub use self::one_off::{OneOff, one_off, one_offs, opening, variables_secret};
pub use self::preview::{preview, preview_rollback, preview_stages, resumed_services};
pub use self::release::ReleaseObjects;
pub use self::rollback::{RollbackPlan, rollback};
pub use self::select::{RelatedServices, ServiceSource, select};
pub use self::snapshots::{updated_claims, updated_directories};
pub use self::stages::{PlanStage, stages};
pub(crate) use self::start::again;
pub use self::start::{CommandLocation, StartPlan, start};
pub(crate) use self::up::has_text;
pub use self::up::{ListenerCheck, OldVolumes, UpPlan, UpRequest, mismatched_services, record, up};
pub use self::update::{NewImage, UpdatePlan, update};
pub use self::writers::{NewUsage, OtherProjects};
use crate::cluster::{
    ClusterState, claims_of, has_ended, is_finished, is_scheduled, is_stopped, is_workload, name_of, summary_of,
};
pub use crate::docker::{DockerContainer, DockerVolume};
use crate::json::JsonExt as _;
use crate::names::STOPPED;
use crate::observed::{ObservedProject, ObservedWorkload, SupportingObject};
use crate::problem::Problem;
pub use crate::step::PlanStep;

/// Does something to workloads, dependents first, and waits for each round's pods to end.
fn in_stop_order(workloads: &[&ObservedWorkload], mut steps_of: impl FnMut(&Value) -> Vec<PlanStep>) -> Vec<PlanStep> {
    let mut workloads = workloads.to_vec();
    let mut steps = Vec::new();
    while !workloads.is_empty() {
        let is_needed =
            |workload: &&ObservedWorkload| workloads.iter().any(|other| other.needs.contains(&workload.name));
        let (later, now): (Vec<&ObservedWorkload>, Vec<&ObservedWorkload>) =
            workloads.iter().copied().partition(is_needed);
        // Two `up`s that were apart may have left a circle.
        let (later, now) = if now.is_empty() { (now, later) } else { (later, now) };
        steps.extend(now.iter().flat_map(|workload| steps_of(workload.object)));
        steps.push(PlanStep::AwaitEnd(now.iter().map(|workload| workload.name.clone()).collect()));
        workloads = later;
    }
    steps
}

/// Deletes workloads, and then what served them: a pod keeps its policies until it has ended.
fn remove(observed: &ObservedProject, workloads: &[&ObservedWorkload]) -> Vec<PlanStep> {
    let serves =
        |object: &&SupportingObject| workloads.iter().any(|workload| object.workload.as_ref() == Some(&workload.name));
    let mut accessories: Vec<&Value> =
        observed.accessories.iter().filter(serves).map(|accessory| accessory.object).collect();
    let mut steps = in_stop_order(workloads, |workload| {
        // A node keeps the container of a deleted Job for a rerun while the Job's Service exists.
        let is_its_service = |item: &mut &Value| item["kind"] == "Service" && name_of(item) == name_of(workload);
        let services = accessories.extract_if(.., |item| workload["kind"] == "Job" && is_its_service(item));
        services.cloned().chain([workload.clone()]).map(PlanStep::Delete).collect()
    });
    steps.extend(accessories.into_iter().cloned().map(PlanStep::Delete));
    steps
}

/// Lets the Job `new` take over the containers of the Job that it replaces.
fn continue_job(new: &mut Value, old: &Value) {
    let first = crate::cluster::annotation(old, RERUN_ANNOTATION).or(old["metadata"]["uid"].as_str());
    if let Some(first) = first.filter(|_| old["kind"] == "Job") {
        new["metadata"]["annotations"][RERUN_ANNOTATION] = first.into();
    }
}

/// Whether a Job must be replaced to start all its replicas. A resumed Job would leave out the replicas that have exited.
fn needs_rerun(job: &Value) -> bool {
    let has_exited_replicas = ["succeeded", "failed"].iter().any(|key| job["status"][key].as_u64() > Some(0));
    is_finished(job) || has_exited_replicas
}

fn switch(workload: &Value, is_on: bool) -> PlanStep {
    let spec = match workload["kind"].text() {
        "Deployment" => json!({"replicas": if is_on { summary_of(workload).replicas } else { 0 }}),
        "Job" | "CronJob" => json!({"suspend": !is_on}),
        _ => json!({"template": {"spec": {"nodeSelector": {STOPPED: (!is_on).then_some("true")}}}}),
    };
    PlanStep::Patch(workload.clone(), json!({"spec": spec}))
}

/// `stop`.
///
/// # Errors
/// When a service is unknown.
pub fn stop(cluster: &ClusterState, services: &[String]) -> Result<Vec<PlanStep>, Problem> {
    cluster.named(services)?;
    Ok(in_stop_order(&ObservedProject::from_cluster(cluster)?.workloads_of(services), |item| {
        let stopping = (!is_finished(item) && !is_stopped(item)).then(|| switch(item, false));
        // Suspending a CronJob does not end its run. A suspended Job would begin again at `start`, whereas a deleted one never does.
        let runs = cluster.runs(item).into_iter().filter(|job| !is_finished(job));
        stopping.into_iter().chain(runs.cloned().map(PlanStep::Delete)).collect()
    }))
}

/// The pods that end by a step of `stop` or `down`.
pub fn ended_by<'a>(cluster: &'a ClusterState, step: &PlanStep) -> Vec<&'a Value> {
    match step {
        PlanStep::Patch(item, _) | PlanStep::Delete(item) if is_workload(item) && !is_finished(item) => {
            cluster.pods(name_of(item)).into_iter().filter(|pod| !is_scheduled(item) || !has_ended(pod)).collect()
        }
        _ => Vec::new(),
    }
}

/// The workloads that steps of `stop` or `down` end.
pub fn ended_workloads(steps: &[PlanStep]) -> Vec<&str> {
    let awaited = steps.iter().filter_map(|step| if let PlanStep::AwaitEnd(names) = step { Some(names) } else { None });
    awaited.flatten().map(String::as_str).collect()
}

/// The services whose workloads these steps write.
pub fn services_in(steps: &[PlanStep]) -> BTreeSet<String> {
    let written = steps.iter().filter_map(|step| match step {
        PlanStep::Apply(object) | PlanStep::Patch(object, _) if is_workload(object) => Some(object),
        _ => None,
    });
    written.flat_map(|workload| summary_of(workload).services).collect()
}

/// The claims that these steps create although a workload names them already.
pub fn recreated_claims<'a>(cluster: &ClusterState, steps: &'a [PlanStep]) -> Vec<&'a str> {
    let applied = steps.iter().filter_map(|step| if let PlanStep::Apply(new) = step { Some(new) } else { None });
    let claims = applied.filter(|new| new["kind"] == crate::cluster::CLAIM).map(name_of);
    claims.filter(|name| cluster.workloads().flat_map(claims_of).any(|mounted| mounted == *name)).collect()
}

/// The services that run beside an active one in its pod, although their profiles are not active. They can only stay or go with it.
pub fn running_sidecars(cluster: &ClusterState, project: &crate::Project) -> Vec<String> {
    let running = cluster
        .workloads()
        .filter(|workload| !is_stopped(workload) && !is_finished(workload))
        .map(|workload| summary_of(workload).services);
    let of_active = running.filter(|services| services.first().is_some_and(|first| !project.service(first).is_null()));
    of_active.flatten().filter(|name| project.inactive.contains(name)).collect()
}

/// A workload in `workloads` that should have pods although it was deleted or stopped. Someone has brought it back, so it will not end.
pub fn brought_back<'a>(cluster: &'a ClusterState, workloads: &[String]) -> Option<&'a str> {
    let wants_pods = |item: &&Value| {
        let is_ending = item["metadata"]["deletionTimestamp"].is_string();
        !is_ending && !is_finished(item) && !is_stopped(item) && item["spec"]["replicas"] != 0
    };
    cluster.workloads().filter(wants_pods).map(name_of).find(|name| workloads.iter().any(|workload| workload == name))
}

/// Whether any of these workloads has a pod that may still run on a machine that is up.
pub fn has_pods(cluster: &ClusterState, workloads: &[String]) -> bool {
    let away = cluster.away();
    // The user of one namespace may not read the nodes.
    let is_away = |pod: &Value| {
        away.contains(&pod["spec"]["nodeName"].text()) || PodHealth::from_pod(pod, None) == PodHealth::NodeLost
    };
    let mut pods = workloads.iter().flat_map(|name| cluster.pods(name));
    pods.any(|pod| !is_away(pod) && !has_ended(pod))
}
