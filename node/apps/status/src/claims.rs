//! The health of each claim, in a few words.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::json::text;
use skein_values::volume_replicas::{HEALTHY_CONDITION, RESTORING_ANNOTATION, VolumeRemedy};

use super::pod::claim_names;
use super::words::{condition, list};
use super::{HealthState, NodeSummary, ObjectRef, StatusInputs};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimStatus {
    #[serde(rename = "about")]
    pub object_ref: ObjectRef,
    pub state: HealthState,
    /// The `state` in a few words, such as `not used yet`.
    pub word: String,
    /// The unreachable nodes that have its data, or a replica of it.
    #[serde(rename = "unreachableMachines", default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable_nodes: Vec<String>,
}

pub(super) fn from_inputs(inputs: &StatusInputs, nodes: &[NodeSummary]) -> Vec<ClaimStatus> {
    let unreachable = BTreeSet::from_iter(nodes.iter().filter(|node| !node.reachable).map(|node| node.name.as_str()));
    let mut used = BTreeSet::new();
    for (object_ref, pod) in inputs.for_kind("Pod") {
        if !["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"])) {
            used.extend(claim_names(pod).map(|claim| (object_ref.namespace.as_str(), claim)));
        }
    }
    let mut claims = Vec::new();
    for (object_ref, claim) in inputs.for_kind("PersistentVolumeClaim") {
        let holders = data_nodes(inputs, object_ref, claim);
        let absent = Vec::from_iter(holders.iter().copied().filter(|node| unreachable.contains(node)));
        let (state, word) = if !absent.is_empty() && absent.len() == holders.len() {
            let verb = if absent.len() == 1 { "is" } else { "are" };
            (HealthState::Gone, format!("unavailable while {} {verb} unreachable", list(&absent)))
        } else {
            let is_used = used.contains(&(object_ref.namespace.as_str(), object_ref.name.as_str()));
            let (state, word) = health(inputs, object_ref, claim, is_used);
            (state, word.to_owned())
        };
        let unreachable_nodes = absent.into_iter().map(str::to_owned).collect();
        claims.push(ClaimStatus { object_ref: object_ref.clone(), state, word, unreachable_nodes });
    }
    claims
}

/// The nodes that have a claim's data. A share has none.
fn data_nodes<'a>(inputs: &'a StatusInputs, object_ref: &ObjectRef, claim: &Value) -> Vec<&'a str> {
    match inputs.replicas.get(&(object_ref.namespace.clone(), object_ref.name.clone())) {
        Some(replicas) => replicas.nodes.iter().map(String::as_str).collect(),
        None => Vec::from_iter(inputs.volume_nodes.get(text(&claim["spec"]["volumeName"])).map(String::as_str)),
    }
}

fn health(inputs: &StatusInputs, object_ref: &ObjectRef, claim: &Value, is_used: bool) -> (HealthState, &'static str) {
    let (metadata, replicated) = (&claim["metadata"], condition(claim, "Replicated"));
    let has_problem = condition(claim, HEALTHY_CONDITION)["status"] == "False";
    let remedy = inputs.remedies.get(&(object_ref.namespace.clone(), object_ref.name.clone()));
    match text(&claim["status"]["phase"]) {
        _ if metadata["deletionTimestamp"].is_string() => (HealthState::Busy, "being deleted"),
        "Lost" => (HealthState::Bad, "lost its volume"),
        _ if metadata["annotations"][RESTORING_ANNOTATION].is_string() => (HealthState::Busy, "waiting for its data"),
        "Bound" if has_problem && remedy == Some(&VolumeRemedy::ReachReplica) => {
            (HealthState::Busy, "a replica falls behind")
        }
        "Bound" if has_problem => (HealthState::Bad, "does not work as it should"),
        "Bound" if replicated.is_object() && !inputs.has_majority() => (HealthState::Busy, "waiting for a majority"),
        "Bound" if condition(claim, "Moving")["status"] == "True" => (HealthState::Busy, "moving"),
        "Bound" if replicated["status"] == "False" => (HealthState::Busy, "too few replicas"),
        "Bound" => (HealthState::Ok, "ready"),
        _ if is_used => (HealthState::Busy, "pending"),
        _ => (HealthState::Done, "not used yet"),
    }
}
