//! Which services would survive the loss of their machine, and what ties the others.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;
use skein_values::wording;

use crate::cluster::{CLAIM, Cluster, is, name_of, needs, summary_of};
use crate::json::Json as _;
use crate::names::HOSTNAME;
use crate::plan::claims_of;

/// The fewest machines of which a majority remains when one is lost.
pub const MACHINES_FOR_A_MAJORITY: usize = 3;

/// Whether a service would survive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Outlook {
    /// Whether nothing ties it.
    pub survives: bool,
    /// What does, such as `the path /srv/data`.
    pub ties: Vec<String>,
}

/// What ties a workload.
enum Tie<'a> {
    Own(Vec<String>),
    /// It starts after this one, which is tied.
    With(&'a str),
}

fn lasting(cluster: &Cluster) -> Vec<&Value> {
    cluster.workloads().filter(|one| !is(one, "Complete") && one["kind"] != "DaemonSet").collect()
}

/// The ties of the workloads that have any, in a cluster of so many machines; 0: of enough.
fn ties(cluster: &Cluster, machines: usize) -> BTreeMap<&str, Tie<'_>> {
    let lasting = lasting(cluster);
    let own = lasting.iter().map(|workload| (name_of(workload), ties_in(cluster, workload, machines)));
    let mut tied: BTreeMap<&str, Tie> =
        own.filter(|one| !one.1.is_empty()).map(|one| (one.0, Tie::Own(one.1))).collect();
    // A pod that replaces a lost one waits for what it depends on, which may have been lost with it.
    for _ in 0..lasting.len() {
        for workload in &lasting {
            if let Some((other, _)) =
                needs(workload).find(|(name, until)| *until != "completed" && tied.contains_key(name))
            {
                tied.entry(name_of(workload)).or_insert(Tie::With(other));
            }
        }
    }
    tied
}

/// The outlook of each service, given enough machines.
#[must_use]
pub fn outlooks(cluster: &Cluster) -> BTreeMap<String, Outlook> {
    outlooks_among(cluster, 0)
}

/// The same with so many machines.
#[must_use]
pub fn outlooks_among(cluster: &Cluster, machines: usize) -> BTreeMap<String, Outlook> {
    let tied = ties(cluster, machines);
    let mut all = BTreeMap::new();
    for workload in cluster.workloads() {
        let ties = match tied.get(name_of(workload)) {
            _ if machines == 1 => vec!["the cluster having one machine".to_owned()],
            None => Vec::new(),
            Some(Tie::Own(ties)) => ties.clone(),
            Some(Tie::With(other)) => vec![format!("{other}, without which it cannot start")],
        };
        let outlook = Outlook { survives: ties.is_empty(), ties };
        all.extend(summary_of(workload).services.into_iter().map(|service| (service, outlook.clone())));
    }
    all
}

/// The same for the cluster as it is, in sentences.
#[must_use]
pub fn survival(cluster: &Cluster) -> Vec<String> {
    let machines = cluster.all("Node").count();
    if machines == 1 {
        return vec![
            "The cluster has one machine, so nothing survives its loss. Add one with: skein invite".to_owned(),
        ];
    }
    let tied = ties(cluster, machines);
    let mut free = Vec::new();
    let mut lines = Vec::new();
    for workload in lasting(cluster) {
        let services = summary_of(workload).services;
        let machine = cluster.pods(name_of(workload)).first().and_then(|pod| pod["spec"]["nodeName"].as_str());
        let names = services.join(", ");
        match tied.get(name_of(workload)) {
            Some(Tie::Own(ties)) => {
                lines.push(format!(
                    "{names} is tied to {} by {}.",
                    machine.unwrap_or("one machine"),
                    ties.join(" and ")
                ));
            }
            Some(Tie::With(other)) => {
                lines.push(format!("{names} cannot start without {other}, so it is tied with it."));
            }
            None => free.extend(services),
        }
    }
    free.sort();
    lines.sort();
    let survivors = (!free.is_empty()).then(|| format!("Would survive the loss of a machine: {}.", free.join(", ")));
    let advice = lasting(cluster)
        .into_iter()
        .any(|workload| is_movable(cluster, workload))
        .then(|| "To move that data to replicated volumes: sudo skein compose migrate".to_owned());
    survivors.into_iter().chain(lines).chain(advice).collect()
}

/// Whether `migrate` may undo one of a workload's own ties.
fn is_movable(cluster: &Cluster, workload: &Value) -> bool {
    let mut claims = claims_of(workload).filter_map(|name| cluster.find(CLAIM, name));
    claims.any(|claim| !is_replicated(cluster, claim))
        || summary_of(workload).ties.iter().any(|tie| is_movable_path(tie))
}

/// Whether one of [`Outlook::ties`] is a folder or a file that `migrate` may move.
#[must_use]
pub fn is_movable_path(tie: &str) -> bool {
    wording::path_of_tie(tie).is_some_and(|path| !crate::moved::is_of_system(path.as_ref()))
}

/// Whether a claim has more than one copy.
pub(crate) fn is_replicated(cluster: &Cluster, claim: &Value) -> bool {
    let class = claim["spec"]["storageClassName"].text();
    let own = cluster.find("StorageClass", class).unwrap_or(&Value::Null);
    class == "copies" || (own["provisioner"] == "skein.dev/copies" && own["parameters"]["copies"] != "1")
}

/// What keeps a workload on its machine, in a cluster of so many.
pub(crate) fn ties_in(cluster: &Cluster, workload: &Value, machines: usize) -> Vec<String> {
    let spec = &workload["spec"]["template"]["spec"];
    let mut ties = summary_of(workload).ties;
    for claim in claims_of(workload).filter_map(|name| cluster.find(CLAIM, name)) {
        if !is_replicated(cluster, claim) {
            ties.push(format!("the volume {}, which has no copy", name_of(claim)));
        } else if (1..MACHINES_FOR_A_MAJORITY).contains(&machines) {
            ties.push(format!("the volume {}, which needs three machines to move", name_of(claim)));
        }
    }
    let limits = spec["containers"].items().iter().flat_map(|one| one["resources"]["limits"].entries());
    ties.extend(limits.filter(|limit| limit.0.contains("/by-id-")).map(|_| "a device, which it follows".to_owned()));
    let required = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let constraints = required["nodeSelectorTerms"][0]["matchExpressions"].items().iter();
    let to_one = constraints.filter(|one| one["key"] == HOSTNAME && one["operator"] == "In");
    ties.extend(to_one.map(|_| "its constraint".to_owned()));
    ties
}
