//! Finds the services that do not run what the project's stored Compose file says, as after an undo, a merge or `kubectl edit`.
//!
//! Mounts and placement depend on facts of the project's home, which only `up` gathers. So only what follows from the file alone is
//! compared: which services exist, their containers' [`COMPARED_FIELDS`], and their ports.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::objects::{covers, has_same_pods};
use crate::cluster::{ClusterState, ProjectRecord, is_workload, name_of, owner_of, summary_of};
use crate::json::JsonExt as _;
use crate::load::load;
use crate::names::familiar;
use crate::plan::running_sidecars;
use crate::problem::Problem;
use crate::translate::{TranslationContext, translate};

/// Variables with private values are in a Secret whose name has their hash, so `env` and `envFrom` cover those too.
const COMPARED_FIELDS: [&str; 7] = ["image", "command", "args", "env", "envFrom", "workingDir", "readinessProbe"];

/// The services that differ from the stored file. None do if the project is down, or has no file that could be deployed.
///
/// # Errors
/// When the stored file cannot be loaded or translated.
pub fn mismatched_services(cluster: &ClusterState, record: &ProjectRecord) -> Result<BTreeSet<String>, Vec<Problem>> {
    let Some(source) = record.source.as_ref().filter(|source| source.is_complete() && !cluster.is_empty()) else {
        return Ok(BTreeSet::new());
    };
    let mut options = source.options(&record.project);
    let mut project = load(&options, source)?;
    options.also_active = running_sidecars(cluster, &project);
    if !options.also_active.is_empty() {
        project = load(&options, source)?;
    }
    let services = project.select(&[], true);
    // A service that an undo holds at an earlier image does not match a file that names the later one.
    let mut record = record.clone();
    record.release(services.iter().filter(|service| !cluster.has_image(&familiar(&project.image(service)))));
    let (scale, renewed) = (BTreeMap::new(), BTreeSet::new());
    let context = TranslationContext {
        record: &record,
        cluster,
        is_at_home: false,
        scale: &scale,
        starting: &services,
        renewed: &renewed,
    };
    let desired = translate(&project, source, context)?.objects;
    let changed = desired.iter().filter(|object| is_workload(object) && !is_deployed(cluster, object, &desired));
    let orphans = cluster.workloads().flat_map(|workload| summary_of(workload).services);
    let changed = changed.flat_map(|workload| summary_of(workload).services);
    Ok(changed.chain(orphans.filter(|service| !project.has(service))).collect())
}

fn is_deployed(cluster: &ClusterState, workload: &Value, desired: &[Value]) -> bool {
    let Some(stored) = cluster.workload(name_of(workload)) else { return false };
    let is_its_service = |object: &&Value| object["kind"] == "Service" && owner_of(object) == Some(name_of(workload));
    let has_ports = |service: &Value| {
        let stored = cluster.find("Service", name_of(service));
        stored.is_some_and(|stored| covers(&stored["spec"]["ports"], &service["spec"]["ports"]))
    };
    (has_same_pods(stored, workload) || has_same_containers(stored, workload))
        && desired.iter().filter(is_its_service).all(has_ports)
}

fn has_same_containers(stored: &Value, desired: &Value) -> bool {
    let [stored, desired] = [stored, desired].map(|workload| workload.template()["spec"]["containers"].items());
    desired.iter().all(|container| {
        let namesake = stored.iter().find(|other| other["name"] == container["name"]);
        namesake.is_some_and(|stored| COMPARED_FIELDS.iter().all(|field| covers(&stored[field], &container[field])))
    })
}
