//! Reaching a volume's files without its service, and having them on a certain machine.
//!
//! 1. A pod that only sleeps holds the claims. The scheduler puts it where they are in use, and its engine reads and writes the files.
//! 2. A container keeps the file that was mounted when it started, and would write where nobody looks if that is replaced. So its
//!    service stops meanwhile.
//! 3. A claim is mounted on one machine at a time. For a pod that needs it on another, all its services move there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::capacity;
use crate::cluster::{self, ClusterState, has_ended, is_scheduled, name_of, summary_of};
use crate::json::{JsonExt as _, without_nulls};
use crate::names::{HOSTNAME, ONE_OFF, hash, label};
use crate::plan::{PlanStep, claims_of, is_finished, is_stopped, switch};
use crate::problem::Problem;

/// The name of a holder's container.
pub const HOLDER: &str = "holder";
/// When a holder ends whose command was killed, in seconds.
const HOLDER_DEADLINE_S: u64 = 6 * 3600;

/// A claim in a service's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimMount {
    pub service: String,
    pub claim: String,
    /// Where the container has it.
    pub path: PathBuf,
    /// Which part of it; empty for all.
    pub inner: PathBuf,
    /// Whether the service may only read it.
    pub is_read_only: bool,
}

/// Where a holder has all of a claim.
pub fn root_of(claim: &str) -> String {
    format!("/.volumes/{claim}")
}

fn mounts_in(workload: &Value) -> Vec<(&Value, String, Option<&str>)> {
    let spec = &workload.template()["spec"];
    let mut all = Vec::new();
    for service in summary_of(workload).services {
        let containers = spec["containers"].items().iter().filter(|container| container["name"] == *label(&service));
        for mount in containers.flat_map(|container| container["volumeMounts"].items()) {
            let volume = spec["volumes"].items().iter().find(|item| item["name"] == mount["name"]);
            all.push((
                mount,
                service.clone(),
                volume.and_then(|entry| entry["persistentVolumeClaim"]["claimName"].as_str()),
            ));
        }
    }
    all
}

/// The claim mounts of all services, including stopped services.
pub fn mounts(cluster: &ClusterState) -> Vec<ClaimMount> {
    let of_claim = |(mount, service, claim): (&Value, String, Option<&str>)| {
        Some(ClaimMount {
            service,
            claim: claim?.to_owned(),
            path: mount["mountPath"].text().into(),
            inner: mount["subPath"].text().into(),
            is_read_only: mount["readOnly"] == true,
        })
    };
    cluster.workloads().flat_map(mounts_in).filter_map(of_claim).collect()
}

/// The claim that has a path of a service's container, if one does.
pub fn mount_at(cluster: &ClusterState, service: &str, path: &Path) -> Option<ClaimMount> {
    let own = cluster.workloads().flat_map(mounts_in).filter(|item| item.1 == service);
    let nearest =
        own.map(|item| Path::new(item.0["mountPath"].text())).filter(|entry| path.starts_with(entry)).max()?;
    mounts(cluster).into_iter().find(|mount| mount.service == service && mount.path == nearest)
}

/// The helper pod of rule 1, which mounts `claims` writable. It also mounts the claims of the service `like`, at that service's paths.
pub fn holder(cluster: &ClusterState, claims: &BTreeSet<String>, like: Option<&str>, random: &str) -> Value {
    let alike = Vec::from_iter(mounts(cluster).into_iter().filter(|mount| Some(mount.service.as_str()) == like));
    let claims = BTreeSet::from_iter(claims.iter().chain(alike.iter().map(|mount| &mount.claim)));
    let whole = claims.iter().map(|claim| json!({"name": claim, "mountPath": root_of(claim)}));
    let parts = alike.iter().map(|mount| {
        let inner = Some(&mount.inner).filter(|inner| !inner.as_os_str().is_empty());
        json!({"name": mount.claim, "mountPath": mount.path, "subPath": inner})
    });
    let volumes = claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
    // A claim that is not in use is taken to where its service would be.
    let user =
        cluster.workloads().find(|workload| claims_of(workload).any(|name| claims.iter().any(|claim| *claim == name)));
    let users = user.map_or(&Value::Null, |item| &item.template()["spec"]);
    let mut pod = cluster::object("Pod", &cluster.namespace, &format!("files--{}", hash(random)));
    pod["metadata"]["labels"][ONE_OFF] = HOLDER.into();
    pod["spec"] = json!({
        "nodeSelector": users["nodeSelector"][HOSTNAME].as_str().map(|node| json!({HOSTNAME: node})),
        "affinity": users["affinity"], "restartPolicy": "Never", "activeDeadlineSeconds": HOLDER_DEADLINE_S,
        "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false, "volumes": Vec::from_iter(volumes),
        "containers": [{
            "name": HOLDER, "image": "skein.dev/pause:1", "imagePullPolicy": "Never", "command": ["/pause"],
            "volumeMounts": Vec::from_iter(whole.chain(parts)),
        }],
    });
    without_nulls(pod)
}

fn runs(workload: &Value) -> bool {
    !is_stopped(workload) && !is_finished(workload)
}

/// The running services among `services`, and the steps that stop them (rule 2).
///
/// # Errors
/// When one would not start again.
pub fn pause(cluster: &ClusterState, services: &BTreeSet<String>) -> Result<(Vec<String>, Vec<PlanStep>), Problem> {
    let is_meant = |item: &&Value| runs(item) && summary_of(item).services.iter().any(|name| services.contains(name));
    let chosen = Vec::from_iter(cluster.workloads().filter(is_meant));
    if let Some((name, reason)) =
        chosen.iter().find_map(|item| Some((name_of(item), capacity::obstacle(cluster, item)?)))
    {
        return Err(Problem::plain(format!("{name} would not start again, so it was not stopped: {reason}")));
    }
    let services = Vec::from_iter(chosen.iter().flat_map(|item| summary_of(item).services));
    let ending = if chosen.is_empty() { Vec::new() } else { crate::plan::stop(cluster, &services)? };
    Ok((services, ending))
}

/// The steps that start the stopped services among `services`, with their current specs.
pub fn resume(cluster: &ClusterState, services: &[String]) -> Vec<PlanStep> {
    let is_meant =
        |item: &&Value| is_stopped(item) && summary_of(item).services.iter().any(|name| services.contains(name));
    cluster.workloads().filter(is_meant).map(|workload| switch(workload, true)).collect()
}

/// Services that go to a machine, with their claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceMove {
    pub services: BTreeSet<String>,
    /// All their claims.
    pub claims: BTreeSet<String>,
}

fn is_elsewhere(cluster: &ClusterState, workload: &Value, node: &str) -> bool {
    let pods = cluster.pods(name_of(workload)).into_iter().filter(|pod| !is_scheduled(workload) || !has_ended(pod));
    let mut nodes = pods.filter_map(|pod| pod["spec"]["nodeName"].as_str());
    runs(workload) && nodes.any(|other| other != node)
}

/// Why a workload cannot run on a machine.
fn obstacle(cluster: &ClusterState, workload: &Value, node: &str) -> Option<String> {
    let mut there = workload.clone();
    let spec = &mut there.template_mut()["spec"];
    if let Some(other) = spec["nodeSelector"][HOSTNAME].as_str().filter(|other| *other != node) {
        return Some(format!("it is pinned to {other}"));
    }
    spec["nodeSelector"][HOSTNAME] = node.into();
    capacity::stranded(cluster, spec).or_else(|| capacity::obstacle(cluster, &there))
}

fn users_elsewhere<'a>(cluster: &'a ClusterState, claims: &[&str], node: &str) -> Vec<&'a Value> {
    let uses = |item: &&Value| claims_of(item).any(|name| claims.contains(&name));
    cluster.workloads().filter(uses).filter(|workload| is_elsewhere(cluster, workload, node)).collect()
}

fn move_of(workloads: &[&Value]) -> Option<ServiceMove> {
    let services = workloads.iter().flat_map(|workload| summary_of(workload).services).collect();
    let claims = workloads.iter().flat_map(|workload| claims_of(workload)).map(str::to_owned).collect();
    (!workloads.is_empty()).then_some(ServiceMove { services, claims })
}

/// Rule 3: the machine that a pod of `run` needs, and what must move there first.
///
/// # Errors
/// When a service cannot go there.
pub fn needed_by<'a>(cluster: &ClusterState, pod: &'a Value) -> Result<Option<(&'a str, ServiceMove)>, Problem> {
    let Some(node) = pod["spec"]["nodeSelector"][HOSTNAME].as_str() else { return Ok(None) };
    let claims = pod["spec"]["volumes"]
        .items()
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    let users = users_elsewhere(cluster, &Vec::from_iter(claims), node);
    match users.iter().find_map(|user| Some((name_of(user), obstacle(cluster, user, node)?))) {
        None => Ok(move_of(&users).map(|service_move| (node, service_move))),
        Some((name, reason)) => Err(Problem::plain(format!(
            "this needs the volumes of {name} on {node}, where {name} cannot run: {reason}; type this on its machine, or pass the data through the standard output"
        ))),
    }
}

/// The move of the services with claims among `services` that prefer the node `home`, run elsewhere, and can return.
pub fn homeward(cluster: &ClusterState, services: &[String], home: &str) -> Option<ServiceMove> {
    let mut workloads = returning(cluster, services, home);
    workloads.retain(|workload| claims_of(workload).next().is_some());
    move_of(&workloads)
}

/// The services without claims that can return likewise. They must be recreated: after a restart, a pod stays with its container.
pub(crate) fn homeward_without_claims(cluster: &ClusterState, services: &[String], home: &str) -> Vec<String> {
    let workloads = returning(cluster, services, home).into_iter();
    let without_claims = workloads.filter(|workload| claims_of(workload).next().is_none());
    without_claims.flat_map(|workload| summary_of(workload).services).collect()
}

fn returning<'a>(cluster: &'a ClusterState, services: &[String], home: &str) -> Vec<&'a Value> {
    let is_due = |item: &&Value| {
        let affinity = &item.template()["spec"]["affinity"]["nodeAffinity"];
        let summary = summary_of(item);
        affinity["preferredDuringSchedulingIgnoredDuringExecution"].is_array()
            && (item["kind"] != "DaemonSet" && !is_scheduled(item) && summary.replicas == 1)
            && summary.services.iter().any(|name| services.contains(name))
            && is_elsewhere(cluster, item, home)
    };
    let mut all = Vec::new();
    for workload in cluster.workloads().filter(is_due) {
        let mut group = users_elsewhere(cluster, &Vec::from_iter(claims_of(workload)), home);
        group.push(workload);
        if group.iter().all(|item| obstacle(cluster, item, home).is_none()) {
            all.extend(group);
        }
    }
    all
}

/// Whether each of these services has a pod on a machine. A scheduled one gets none before its next run.
pub fn have_arrived(cluster: &ClusterState, services: &BTreeSet<String>, node: &str) -> bool {
    let is_meant = |item: &&Value| runs(item) && summary_of(item).services.iter().any(|name| services.contains(name));
    let is_there = |item: &Value| cluster.pods(name_of(item)).iter().any(|pod| pod["spec"]["nodeName"] == node);
    cluster.workloads().filter(is_meant).all(|item| is_scheduled(item) || is_there(item))
}

/// Has a holder run on this machine only.
pub fn tie(holder: &mut Value, node: &str) {
    holder["spec"].remove("affinity");
    holder["spec"]["nodeSelector"] = json!({HOSTNAME: node});
}
