//! Finds the services that do not run what the project's stored Compose file says, as after an undo, a merge or `kubectl edit`.
//!
//! The comparison covers which services exist, their containers' [`COMPARED_FIELDS`], their ports, mounts, limits and placement. Only `up`
//! gathers the facts of the project's home, such as whether a path is a directory. So the template's hash does not decide: mounts are
//! compared by what they show at which path, and placement by what is required, not by what is preferred.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use skein_values::quantity::Quantity;

use super::objects::{covers, has_same_pods};
use crate::cluster::{ClusterState, ProjectRecord, annotation, is_workload, name_of, owner_of, summary_of};
use crate::files::join;
use crate::json::JsonExt as _;
use crate::load::load;
use crate::names::{ENGINE, STOPPED, familiar};
use crate::plan::running_sidecars;
use crate::problem::Problem;
use crate::translate::{TranslationContext, translate};

/// The fields that tell which data a volume has.
const VOLUME_IDENTITY: [&str; 6] = [
    "/persistentVolumeClaim/claimName",
    "/secret/secretName",
    "/configMap/name",
    "/nfs/server",
    "/nfs/path",
    "/csi/volumeAttributes",
];
/// The limits and mounts for which Kubernetes has no field.
const ENGINE_FIELDS: [&str; 6] = ["shmSize", "memswapLimit", "pidsLimit", "cpuset", "ulimits", "tmpfs"];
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
    let changed =
        desired.iter().filter(|object| is_workload(object) && !is_deployed(cluster, &record, object, &desired));
    let orphans = cluster.workloads().flat_map(|workload| summary_of(workload).services);
    let changed = changed.flat_map(|workload| summary_of(workload).services);
    Ok(changed.chain(orphans.filter(|service| !project.has(service))).collect())
}

fn is_deployed(cluster: &ClusterState, record: &ProjectRecord, workload: &Value, desired: &[Value]) -> bool {
    let Some(stored) = cluster.workload(name_of(workload)) else { return false };
    let is_its_service = |object: &&Value| object["kind"] == "Service" && owner_of(object) == Some(name_of(workload));
    let has_ports = |service: &Value| {
        let stored = cluster.find("Service", name_of(service));
        stored.is_some_and(|stored| covers(&stored["spec"]["ports"], &service["spec"]["ports"]))
    };
    (has_same_pods(stored, workload) || has_same_containers(stored, workload))
        && desired.iter().filter(is_its_service).all(has_ports)
        // `kubectl edit` changes these without a change of the template's hash.
        && mounts(stored, record) == mounts(workload, record)
        && limits(stored) == limits(workload)
        && placement(stored) == placement(workload)
}

fn has_same_containers(stored: &Value, desired: &Value) -> bool {
    let [stored, desired] = [stored, desired].map(|workload| workload.template()["spec"]["containers"].items());
    desired.iter().all(|container| {
        let namesake = stored.iter().find(|other| other["name"] == container["name"]);
        namesake.is_some_and(|stored| COMPARED_FIELDS.iter().all(|field| covers(&stored[field], &container[field])))
    })
}

/// The data that a mount shows, without the fields that the API or the project's home decide.
#[derive(PartialEq)]
enum MountSource {
    HostPath(PathBuf),
    /// The values of the volume's [`VOLUME_IDENTITY`], and the path in it.
    Volume(Vec<Value>),
}

/// What each container has at each mount point, and whether it is read-only.
fn mounts<'a>(workload: &'a Value, record: &ProjectRecord) -> BTreeMap<[&'a str; 2], (MountSource, bool)> {
    let (spec, copies) = (&workload.template()["spec"], summary_of(workload).copies);
    let source = |mount: &Value| {
        // A copy stands for its original, which a service that is pinned to the project's home mounts instead.
        if let Some(copy) = copies.iter().find(|copy| mount["name"] == copy.volume) {
            return MountSource::HostPath(join(&record.dir, &copy.source));
        }
        let volume = spec["volumes"].items().iter().find(|volume| volume["name"] == mount["name"]);
        let (volume, sub_path) = (volume.unwrap_or(&Value::Null), mount["subPath"].text());
        if let Some(path) = volume["hostPath"]["path"].as_str() {
            return MountSource::HostPath(Path::new(path).join(sub_path));
        }
        let identity = VOLUME_IDENTITY.iter().map(|pointer| json!(volume.pointer(pointer)));
        MountSource::Volume(identity.chain([sub_path.into()]).collect())
    };
    let mut mounts = BTreeMap::new();
    for container in spec["containers"].items() {
        for mount in container["volumeMounts"].items() {
            let place = [container["name"].text(), mount["mountPath"].text()];
            mounts.insert(place, (source(mount), mount["readOnly"] == true));
        }
    }
    mounts
}

/// Each container's limits and reservations in billionths, since the API rewrites quantities, and its [`ENGINE_FIELDS`].
fn limits(workload: &Value) -> BTreeMap<&str, (Vec<i128>, [Value; ENGINE_FIELDS.len()])> {
    let template = workload.template();
    // An annotation that was edited into something else has no limits.
    let engine = annotation(template, ENGINE).and_then(|text| serde_json::from_str(text).ok()).unwrap_or(Value::Null);
    let mut limits = BTreeMap::new();
    for container in template["spec"]["containers"].items() {
        let (name, resources) = (container["name"].text(), &container["resources"]);
        let quantities = ["limits", "requests"]
            .into_iter()
            .flat_map(|field| ["cpu", "memory"].map(|resource| &resources[field][resource]));
        let amounts = quantities.map(|quantity| quantity.text().parse().map_or(0, Quantity::nanos)).collect();
        limits.insert(name, (amounts, ENGINE_FIELDS.map(|field| engine[name][field].clone())));
    }
    limits
}

/// The labels that a workload's nodes must have, and its required affinity. A stopped DaemonSet selects no node.
fn placement(workload: &Value) -> (Vec<(&String, &Value)>, &Value) {
    let spec = &workload.template()["spec"];
    let selector = spec["nodeSelector"].entries().filter(|(label, _)| *label != STOPPED).collect();
    (selector, &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"])
}
