//! Which services would survive the loss of a machine.
//!
//! 1. For a service that runs, `skein drill` decides: it survives if no machine's loss stops it altogether. The drill runs the real
//!    scheduler, and knows where copies and images are, and what depends on what.
//! 2. The project's own [ties](crate::survival) word the reason where they can, since they name its paths and volumes.
//! 3. The drill says nothing of what has no pod, one that has ended or one on a lost machine, and leaves stops out when there are
//!    very many. Then the ties decide.
//! 4. Without the drill, nothing is said to survive. Nor is a service that is down, or one that could not start elsewhere because
//!    another is.

use std::collections::BTreeMap;

use serde_json::Value;
use skein_status::drill::{Forecast, Stop};

use crate::cluster::{Cluster, is, name_of, needs, summary_of};
use crate::survival::{self, is_movable, lasting, losses, ties_in};

/// The loss that would stop a workload altogether. One with a lasting cause comes first.
fn stop_of<'a>(cluster: &'a Cluster, workload: &Value) -> Option<(&'a Forecast, &'a Stop)> {
    let is_its = |stop: &Stop| {
        let is_of_kind = stop.kind.split('.').next().is_some_and(|kind| workload["kind"] == kind);
        stop.remaining == 0 && is_of_kind && stop.namespace == cluster.namespace && stop.name == name_of(workload)
    };
    let stops = losses(cluster).filter_map(|loss| Some((loss, loss.stops.iter().find(|stop| is_its(stop))?)));
    stops.min_by_key(|(_, stop)| stop.is_transient)
}

/// Whether a service would stop only for a cause that skein is removing, so that a later verdict will be better.
#[must_use]
pub fn is_pending(cluster: &Cluster) -> bool {
    lasting(cluster).into_iter().any(|workload| {
        ties_in(cluster, workload).is_empty() && stop_of(cluster, workload).is_some_and(|(_, stop)| stop.is_transient)
    })
}

/// Rule 3.
fn is_drilled(cluster: &Cluster, pod: &Value) -> bool {
    let machine = pod["spec"]["nodeName"].as_str().and_then(|name| cluster.find("Node", name));
    let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    !has_ended && machine.is_some_and(|machine| is(machine, "Ready"))
}

/// Rule 4: the workloads that are down or need one that is, each with the one that is down.
fn outages(cluster: &Cluster) -> BTreeMap<&str, &Value> {
    let lasting = lasting(cluster);
    let is_down = |workload: &&&Value| !cluster.pods(name_of(workload)).iter().any(|pod| is_drilled(cluster, pod));
    let mut outages: BTreeMap<_, _> = lasting.iter().filter(is_down).map(|down| (name_of(down), *down)).collect();
    for _ in 0..lasting.len() {
        for workload in &lasting {
            let mut needed = needs(workload).filter(|(_, until)| *until != "completed");
            if let Some(down) = needed.find_map(|(name, _)| outages.get(name).copied()) {
                outages.entry(name_of(workload)).or_insert(down);
            }
        }
    }
    outages
}

fn unknown(workload: &Value, down: &Value) -> String {
    let names = |workload| summary_of(workload).services.join(", ");
    let subject =
        if name_of(down) == name_of(workload) { "it".to_owned() } else { format!("it needs {}, which", names(down)) };
    format!("It is not known whether {} would survive: {subject} is not running.", names(workload))
}

/// Why a workload would stop, in a sentence. `ties`: what [`survival::ties`] has for it.
fn objection(cluster: &Cluster, workload: &Value, ties: Option<&Vec<String>>) -> Option<String> {
    let names = summary_of(workload).services.join(", ");
    let pods = cluster.pods(name_of(workload));
    let machine = pods.iter().find_map(|pod| pod["spec"]["nodeName"].as_str());
    let tied =
        |ties: &[String]| format!("{names} is tied to {} by {}.", machine.unwrap_or("one machine"), ties.join(" and "));
    let Some((loss, stop)) = stop_of(cluster, workload) else {
        let is_judged = pods.iter().any(|pod| is_drilled(cluster, pod)) && losses(cluster).all(|loss| loss.more == 0);
        return ties.filter(|_| !is_judged).map(|ties| tied(ties));
    };
    let own = ties_in(cluster, workload);
    Some(match (own.is_empty(), stop.is_transient) {
        (false, _) => tied(&own),
        (true, true) => format!("{names} would not survive yet: {}. To see when it would: skein drill", stop.why),
        (true, false) => format!("Without {}, {names} would stop: {}. {}", loss.lost, stop.why, stop.advice),
    })
}

/// The verdict in sentences.
#[must_use]
pub fn lines(cluster: &Cluster) -> Vec<String> {
    if cluster.all("Node").count() == 1 {
        return vec![
            "The cluster has one machine, so nothing survives its loss. Add one with: sudo skein invite".to_owned(),
        ];
    } else if cluster.forecasts.is_none() {
        return vec!["It is not known what would survive the loss of a machine. See: skein drill".to_owned()];
    }
    let tied = survival::ties(cluster);
    let outages = outages(cluster);
    let mut free = Vec::new();
    let mut objections = Vec::new();
    let mut may_migrate = false;
    for workload in lasting(cluster) {
        if let Some(sentence) = objection(cluster, workload, tied.get(name_of(workload))) {
            may_migrate |= is_movable(cluster, workload);
            objections.push(sentence);
        } else if let Some(down) = outages.get(name_of(workload)) {
            objections.push(unknown(workload, down));
        } else {
            free.extend(summary_of(workload).services);
        }
    }
    free.sort();
    objections.sort();
    let survivors = (!free.is_empty()).then(|| format!("Would survive the loss of a machine: {}.", free.join(", ")));
    let advice = may_migrate.then(|| "To move that data to replicated volumes: sudo skein compose migrate".to_owned());
    survivors.into_iter().chain(objections).chain(advice).collect()
}
