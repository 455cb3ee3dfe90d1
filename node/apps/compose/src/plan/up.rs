//! Plans `up`: translates the project, compares the desired objects with the stored ones, and lists the steps between them.
//!
//! As in Docker, a service that has changed is replaced, one that does not run is started, and one that is unchanged is left alone.
//! An [`UpPlanner`] collects the steps in the order in which they must run. It also collects every error, and a plan with an error is
//! never returned. The submodules add its methods by subject:
//!
//! - [`checks`] rejects what would fail later, such as a port that is taken.
//! - [`claims`] creates volumes, and protects the data in existing ones.
//! - [`objects`] writes the objects that differ.
//! - [`removal`] deletes what the files no longer have.

mod checks;
mod claims;
mod copies;
mod hosts;
mod mismatch;
mod no_recreate;
mod objects;
mod record;
mod removal;
mod request;

use std::collections::BTreeSet;

use serde_json::{Value, json};

pub use self::mismatch::mismatched_services;
pub(super) use self::objects::hold_back;
pub use self::record::record;
pub(crate) use self::removal::has_text;
pub use self::request::{OldVolumes, UpRequest};
use super::start::{CommandLocation, resume};
use super::{NewUsage, NodeDirectories, PlanStep};
use crate::cluster::{ClusterState, ProjectRecord, is_finished, is_stopped, is_workload, name_of, summary_of};
use crate::copied_files::WatchRequest;
use crate::files::ProjectFiles;
use crate::problem::{Problem, ProblemList};
use crate::project::Project;
use crate::proxy;
use crate::translate::{Translation, TranslationContext, translate};

/// What `up` will do.
#[derive(Debug, Clone)]
pub struct UpPlan {
    /// The namespace, if it may be missing. It is created first, since nothing can be tried out without it.
    pub namespace: Option<Value>,
    /// Objects to apply as a dry run, so that the cluster's rejections come before any change.
    pub trials: Vec<Value>,
    /// The changes; none if the cluster is as the files say.
    pub steps: Vec<PlanStep>,
    /// The services to wait for.
    pub services: Vec<String>,
    /// All objects of the project, and the warnings.
    pub translation: Translation,
    /// The host directories to create before the steps.
    pub directories: NodeDirectories,
    /// What no other project may have.
    pub new_usage: NewUsage,
    /// What to tell the project's home after the steps.
    pub watch: WatchRequest,
}

/// Tells whether a program of this computer has an address, port and protocol.
pub type ListenerCheck<'a> = &'a dyn Fn(&str, u16, &str) -> bool;

/// Plans `up`.
///
/// # Errors
/// All that stands in its way.
pub fn up(
    project: &Project,
    files: &dyn ProjectFiles,
    cluster: &ClusterState,
    request: &UpRequest,
    listens: ListenerCheck,
) -> Result<UpPlan, Vec<Problem>> {
    let mut record = record(project, files, cluster, request).map_err(|problem| vec![problem])?;
    let mut services = project.select(&request.services, !request.no_deps);
    let is_at_home = request.docker_at_home(&record).is_some() && record.dir == project.dir;
    let renewed = if request.renew_unnamed { project.select(&request.services, false) } else { BTreeSet::new() };
    let setting = TranslationContext {
        record: &record,
        cluster,
        is_at_home,
        scale: &request.scale,
        starting: &services,
        renewed: &renewed,
    };
    let mut translation = translate(project, files, setting)?;
    record.note_data_paths(project, &translation.objects);
    copies::separate_for_run(&mut translation, request, &record);

    // `served` are the workloads of the selected services. They get their volumes in any case.
    let served = workloads_with(&translation, &services);
    let hold_warnings = record.warnings_of_holds(&services);
    if request.is_for_run {
        services.retain(|name| !request.services.contains(name));
    }
    // `deployed` are the workloads that are written. With `--no-recreate`, those that exist are `left` as they are.
    let (left, deployed) = no_recreate::partition(cluster, request, workloads_with(&translation, &services))?;

    let mut planner = UpPlanner::new(project, cluster, request, &record);
    let old = cluster.record(&project.name).map_err(|problem| vec![problem])?;
    if old.as_ref() != Some(&record) {
        planner.steps.push(PlanStep::Apply(record.secret()));
    }
    if let Some(old) = &old {
        planner.check_dir(&translation, old, &record, files);
    }
    planner.check(&translation, &record, old.as_ref());
    // This comes before the check of ports, because it may free the ports 80 and 443.
    planner.make_way(&deployed);
    planner.check_ports(&translation, &deployed, (is_at_home || request.host.is_some()).then_some(listens));
    planner.check_unnamed(&translation, old.as_ref());
    planner.check_moved(&translation);
    planner.check_run_image(&translation);
    planner.check_renamed(&translation, &record, files);

    planner.remove_old(&translation);
    planner.resume(&left, &served, &record, files);
    planner.write_objects(&translation, &served, &deployed);
    planner.update_failover(&translation);
    planner.prune(&translation, &deployed);
    planner.check_hosts(&translation, &deployed);
    planner.watch_copies(&translation, &deployed);
    planner.drop_renewed(&translation);
    planner.warn_of_abandoned_volumes(&translation);

    // These checks depend on which workloads the steps start.
    planner.check_docker(&served, &record, files);
    let new_usage = planner.check_predecessors(&translation, &served, &record);
    let directories = planner.directories(&translation, &served, &record);
    let UpPlanner { report, steps, trials, watch, .. } = planner;
    translation.warnings.extend(report.finish()?.into_iter().chain(hold_warnings));
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": cluster.namespace}});
    Ok(UpPlan {
        namespace: (old.is_none() && cluster.user().is_none()).then_some(namespace),
        trials,
        steps,
        services: services.into_iter().collect(),
        translation,
        directories,
        new_usage,
        watch,
    })
}

/// The workloads that run any of these services.
fn workloads_with<'a>(translation: &'a Translation, services: &BTreeSet<String>) -> Vec<&'a Value> {
    let workloads = translation.objects.iter().filter(|object| is_workload(object));
    workloads.filter(|workload| summary_of(workload).services.iter().any(|name| services.contains(name))).collect()
}

/// Whether the translation has an object of the same kind and name as a stored one.
fn is_desired(translation: &Translation, old: &Value) -> bool {
    translation.objects.iter().any(|object| object["kind"] == old["kind"] && name_of(object) == name_of(old))
}

struct UpPlanner<'a> {
    project: &'a Project,
    cluster: &'a ClusterState,
    request: &'a UpRequest,
    report: ProblemList,
    steps: Vec<PlanStep>,
    trials: Vec<Value>,
    watch: WatchRequest,
}

impl<'a> UpPlanner<'a> {
    fn new(project: &'a Project, cluster: &'a ClusterState, request: &'a UpRequest, record: &ProjectRecord) -> Self {
        let watch = WatchRequest::new(record);
        UpPlanner {
            project,
            cluster,
            request,
            report: ProblemList::default(),
            steps: Vec::new(),
            trials: Vec::new(),
            watch,
        }
    }

    /// Whether the steps so far create, change or start a workload.
    fn is_written(&self, workload: &Value) -> bool {
        let is_it = |other: &Value| is_workload(other) && name_of(other) == name_of(workload);
        self.steps.iter().any(|step| matches!(step, PlanStep::Apply(other) | PlanStep::Patch(other, _) if is_it(other)))
    }

    /// Deletes the Ingresses whose labels a new Traefik will serve.
    fn make_way(&mut self, deployed: &[&Value]) {
        let (steps, warnings) = proxy::make_way(self.cluster, deployed);
        self.steps.extend(steps);
        warnings.into_iter().for_each(|problem| self.report.warn(problem));
    }

    /// `--no-recreate`: what exists and does not run starts as it was made.
    fn resume(&mut self, left: &[&Value], served: &[&Value], record: &ProjectRecord, files: &dyn ProjectFiles) {
        let stored = left.iter().filter_map(|item| self.cluster.workload(name_of(item)));
        let idle =
            Vec::from_iter(stored.filter(|item| !self.request.no_start && (is_stopped(item) || is_finished(item))));
        let starting = Vec::from_iter(served.iter().map(|item| name_of(item)));
        let UpRequest { node, hostname, .. } = self.request;
        let dir = Some(self.project.dir.clone());
        let here = CommandLocation { record, files, node: node.as_deref(), hostname, dir, docker: &[] };
        match resume(self.cluster, &idle, &starting, &here) {
            Ok(planned) => {
                self.steps.extend(planned.starting);
                self.watch.mounts.extend(planned.watch.mounts);
                planned.warnings.into_iter().for_each(|problem| self.report.warn(problem));
            }
            Err(problem) => self.report.error(problem),
        }
    }
}
