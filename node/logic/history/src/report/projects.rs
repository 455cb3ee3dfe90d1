//! Summarizes an operation by what its user did, such as stopping a Compose service or draining a node, and not by its objects.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skein_model::conflicts::SourcePart;
use skein_values::rank::RestoreRank;

use super::switches::{RESTARTED_AT, STOPPED, only_switches};
use super::{FieldDiff, ObjectChange};
use crate::compose::{ProjectPart, listed};
use crate::kinds::is_derived;
use crate::{ObjectHistory, Operation};

pub(crate) const UNSCHEDULABLE: &str = "spec.unschedulable";

/// What an operation did to a Compose project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProjectChange {
    pub namespace: String,
    /// Such as `updated web; added cache`.
    pub description: String,
    /// Whether it created the project. Undoing that deletes the project.
    pub is_creation: bool,
    pub is_deletion: bool,
    /// Whether it changed the services or the stored files. A stop or a restart does not.
    pub is_update: bool,
}

impl ProjectChange {
    /// `changes` has one entry for each of `objects`.
    pub(super) fn from_changes(
        operation: &Operation,
        objects: &[&ObjectHistory],
        changes: &[ObjectChange],
    ) -> Option<Self> {
        let mut parts = Vec::new();
        for (object, change) in objects.iter().zip(changes) {
            match ProjectPart::from_object(object) {
                Some(part) => parts.push((part, change)),
                None if is_unrelated(object, change) => return None,
                None => {}
            }
        }
        let namespace = &parts.first()?.1.object_ref.namespace;
        if parts.iter().any(|(_, change)| change.object_ref.namespace != *namespace) {
            return None;
        }
        let record = parts.iter().find(|(part, _)| *part == ProjectPart::Record).map(|(_, change)| *change);
        let (is_undo, is_switch) = (operation.undoes.is_some(), only_switches(changes));
        let action = record.map(|record| record.action.as_str());
        let description = match action {
            Some("created") if is_undo => format!("restored the project {namespace}"),
            Some("created") => format!("deployed the project {namespace}"),
            Some("deleted") => describe_deletion(namespace, &parts),
            _ => describe_services(&parts, is_undo, is_switch).or_else(|| describe_record(record?, &parts))?,
        };
        let (is_creation, is_deletion) = (action == Some("created"), action == Some("deleted"));
        Some(ProjectChange {
            namespace: namespace.clone(),
            description,
            is_creation,
            is_deletion,
            is_update: !is_switch,
        })
    }

    /// Such as `updated web in shop`.
    pub(super) fn summary(&self) -> String {
        if self.is_creation || self.is_deletion {
            return self.description.clone();
        }
        format!("{} in {}", self.description, self.namespace)
    }
}

/// Whether a change outside of any project is too important to go unmentioned. A deploy also creates its namespace and tags images.
fn is_unrelated(object: &ObjectHistory, change: &ObjectChange) -> bool {
    match object.name.rank() {
        RestoreRank::Container => change.action == "deleted",
        RestoreRank::Workload | RestoreRank::Claim | RestoreRank::Custom => !is_derived(&object.key),
        _ => object.name.short_kind() == "Node",
    }
}

fn describe_deletion(namespace: &str, parts: &[(ProjectPart, &ObjectChange)]) -> String {
    let is_deleted_volume =
        |(part, change): &&(_, &ObjectChange)| *part == ProjectPart::Volume && change.action == "deleted";
    match parts.iter().filter(is_deleted_volume).count() {
        0 => format!("deleted the project {namespace}"),
        1 => format!("deleted the project {namespace} and 1 volume"),
        count => format!("deleted the project {namespace} and {count} volumes"),
    }
}

/// `None` if no service has changed.
fn describe_services(parts: &[(ProjectPart, &ObjectChange)], is_undo: bool, is_switch: bool) -> Option<String> {
    let mut by_service: BTreeMap<&String, Vec<&ObjectChange>> = BTreeMap::new();
    for (part, change) in parts {
        for service in part.services() {
            by_service.entry(service).or_default().push(change);
        }
    }
    let mut by_verb: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (service, changes) in by_service {
        let verb = match (changes.len(), changes[0].action.as_str()) {
            (1, "created") if is_undo => "restored",
            (1, "created") => "added",
            (1, "deleted") => "removed",
            _ if is_switch => switch_verb(&changes),
            _ if is_undo => "rolled back",
            _ => "updated",
        };
        by_verb.entry(verb).or_default().push(service.clone());
    }
    let phrases = Vec::from_iter(by_verb.iter().map(|(verb, services)| format!("{verb} {}", listed(services))));
    (!phrases.is_empty()).then(|| phrases.join("; "))
}

/// A Job runs again by being deleted and created, so it has two changes.
fn switch_verb(changes: &[&ObjectChange]) -> &'static str {
    let [change] = changes else { return "restarted" };
    let field = |end: &str| change.fields.iter().find(|field| field.path.ends_with(end));
    let stopped_if = |is_stopped| if is_stopped { "stopped" } else { "started" };
    if let Some(selector) = field(STOPPED) {
        return stopped_if(selector.to.is_some());
    }
    if let Some(suspend) = field("spec.suspend") {
        return stopped_if(suspend.to.as_deref() == Some("true"));
    }
    match field("spec.replicas").map(|FieldDiff { from, to, .. }| (from.as_deref(), to.as_deref())) {
        Some((_, Some("0"))) => "stopped",
        Some((Some("0"), _)) => "started",
        Some(_) => "scaled",
        None if field(RESTARTED_AT).is_some() => "restarted",
        None => "redeployed",
    }
}

/// `None` if a volume has changed, which the summary must name.
fn describe_record(record: &ObjectChange, parts: &[(ProjectPart, &ObjectChange)]) -> Option<String> {
    if parts.iter().any(|(part, _)| *part == ProjectPart::Volume) {
        return None;
    }
    let edited = record.fields.iter().filter_map(|field| SourcePart::at(&field.path));
    let edited = Vec::from_iter(edited.map(|part| format!("the {}", part.name())));
    Some(if edited.is_empty() {
        "changed the configuration".to_owned()
    } else {
        format!("changed {}", listed(&edited))
    })
}

/// The summary of a drain, a cordon or an uncordon.
pub(super) fn for_node(changes: &[ObjectChange]) -> Option<String> {
    let (nodes, others): (Vec<_>, Vec<_>) = changes.iter().partition(|change| change.object_ref.kind == "Node");
    let [node] = nodes[..] else { return None };
    let field = node.fields.iter().find(|field| field.path == UNSCHEDULABLE)?;
    if others.iter().any(|change| change.object_ref.kind != "Pod") {
        return None;
    }
    let verb = match field.to.as_deref() {
        Some("true") if others.is_empty() => "cordoned",
        Some("true") => "drained",
        _ => "uncordoned",
    };
    Some(format!("{verb} {}", node.object_ref.name))
}
