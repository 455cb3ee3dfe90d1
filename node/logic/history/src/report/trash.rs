//! What users are shown of the trash: the deleted objects, and one row for those of each deleted Compose project.
//!
//! In `skein trash -o json`, an item for a claim's data has the fields `uid`, `data.bytes` and `command`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skein_crdt_state::ObjectKey;

use super::{ObjectRef, VisibilityCheck};
use crate::compose::{ProjectPart, listed};
use crate::kinds::{CLAIM, ObjectName, finality_reason};
use crate::lineage::{ClaimLineage, notes_of};
use crate::object::began_ms;
use crate::retained::reclaimed_from;
use crate::{History, ObjectHistory, Operation};

/// The field manager of `skein compose`.
const COMPOSE_TOOL: &str = "skein-compose";

/// An object in the trash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrashedObject {
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    #[serde(default)]
    pub uid: String,
    /// The operation that deleted it.
    pub operation: String,
    /// Who did.
    pub user: String,
    /// When, in Unix milliseconds.
    pub deleted_ms: u64,
    /// When it leaves the trash at the latest.
    pub until_ms: u64,
    /// Its size, without a claim's data. It is 0 for a claim of which only its PersistentVolume tells.
    pub bytes: usize,
    /// Why it cannot return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
    /// A claim's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<TrashedData>,
    /// The command that brings that back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Set if it was deleted with a Compose project or with some of its services. It is then listed under that project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectMembership>,
    /// Whether a running Compose project has only replaced it, like the Secret of an edited variable. Such an object is not listed,
    /// since bringing it back would roll the project back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
}

/// The data of a deleted claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrashedData {
    /// Where it is.
    #[serde(rename = "machines")]
    pub nodes: Vec<String>,
    /// Its size.
    pub bytes: u64,
    /// When it is deleted at the latest, in Unix milliseconds.
    pub until_ms: u64,
}

/// What a deleted object was to its Compose project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectMembership {
    /// A workload's services.
    pub services: Vec<String>,
    pub has_compose_file: bool,
    /// Whether the operation also changed the project in other ways, which its undo reverses too.
    pub is_update: bool,
}

/// What one operation has deleted of a Compose project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrashedProject {
    pub namespace: String,
    pub operation: String,
    pub user: String,
    /// When its first object was deleted, in Unix milliseconds.
    pub deleted_ms: u64,
    /// When its first object leaves the trash.
    pub until_ms: u64,
    /// Such as `services db and web; volume data; Compose file`.
    pub contents: String,
    /// See [`ProjectMembership::is_update`].
    pub is_update: bool,
    /// The indexes of its objects among the items of the trash.
    pub items: Vec<usize>,
}

impl TrashedProject {
    /// Groups the items that belong to projects.
    pub fn from_items(items: &[TrashedObject]) -> Vec<Self> {
        let mut groups: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        for (index, item) in items.iter().enumerate().filter(|(_, item)| item.project.is_some()) {
            groups.entry((&item.operation, &item.object_ref.namespace)).or_default().push(index);
        }
        groups.into_values().filter_map(|indexes| Self::from_group(items, indexes)).collect()
    }

    fn from_group(items: &[TrashedObject], indexes: Vec<usize>) -> Option<Self> {
        let members = Vec::from_iter(indexes.iter().map(|index| &items[*index]));
        let memberships = || members.iter().filter_map(|item| item.project.as_ref());
        let services = memberships().flat_map(|membership| membership.services.clone());
        let claims = members.iter().map(|item| &item.object_ref).filter(|object| object.kind == CLAIM);
        let contents = [
            counted("service", services.collect()),
            counted("volume", claims.map(|claim| claim.name.clone()).collect()),
            memberships().any(|membership| membership.has_compose_file).then(|| "Compose file".to_owned()),
        ];
        let first = members.iter().min_by_key(|item| item.deleted_ms)?;
        Some(TrashedProject {
            namespace: first.object_ref.namespace.clone(),
            operation: first.operation.clone(),
            user: first.user.clone(),
            deleted_ms: first.deleted_ms,
            until_ms: members.iter().map(|item| item.until_ms).min()?,
            contents: Vec::from_iter(contents.into_iter().flatten()).join("; "),
            is_update: memberships().any(|membership| membership.is_update),
            items: indexes,
        })
    }
}

fn counted(noun: &str, names: BTreeSet<String>) -> Option<String> {
    let plural = if names.len() > 1 { "s" } else { "" };
    (!names.is_empty()).then(|| format!("{noun}{plural} {}", listed(names)))
}

/// What one operation has done to one Compose project.
#[derive(Debug, Clone, Copy, Default)]
struct ProjectDeletion {
    /// It deleted the Compose file, or the last workload that a service has had.
    removes_definition: bool,
    /// It deleted a workload, which may exist again.
    deletes_workload: bool,
    /// It wrote something that it did not delete.
    is_update: bool,
}

/// When each Compose service was last deleted, by the key of its namespace and its name. `u64::MAX` while it exists.
type ServiceEnds = BTreeMap<(Option<ObjectKey>, String), u64>;

/// A deleted object's row, with the keys under which a claim's data may be kept.
type TrashRow = (Vec<ObjectKey>, TrashedObject);

impl History {
    /// The trash, oldest first, without what has come back. A claim comes with the keys under which its data may be kept: its own, and
    /// that of the claim whose data it was about to get.
    pub fn trash(&self, rights: VisibilityCheck<'_>) -> Vec<TrashRow> {
        self.deleted(rights, false)
    }

    /// Like [`Self::trash`], but lists the deleted claims whose data has come back. Another node may still have a copy of that data.
    pub fn returned_claims(&self, rights: VisibilityCheck<'_>) -> Vec<TrashRow> {
        self.deleted(&|object| object.name.is_claim() && rights(object), true)
    }

    fn deleted(&self, rights: VisibilityCheck<'_>, are_back: bool) -> Vec<TrashRow> {
        let lineage = ClaimLineage::from_objects(&self.objects, &self.context.cluster);
        let (returned, service_ends) = (self.returned_objects(), self.service_ends());
        // An object that both sides of a partition have deleted is listed once, with the earlier operation.
        let (mut listed, mut all) = (BTreeSet::new(), Vec::new());
        for operation in &self.operations {
            let projects = self.project_deletions(operation, &service_ends);
            for object in self.deleted_by(operation).filter(|object| rights(object)) {
                let Some(deleted_ms) = object.deleted_ms else { continue };
                let notes = Some(notes_of(object)).filter(|notes| object.name.is_claim() && notes.had_volume());
                let is_back = match &notes {
                    Some(_) => lineage.last_with_data_of(object).key != object.key,
                    None => returned.contains(&object.key),
                };
                let is_final = finality_reason(&object.key).is_some() || reclaimed_from(object).is_some();
                if is_back != are_back || is_final || !listed.insert(&object.key) {
                    continue;
                }
                let deletion = projects.get(object.name.namespace.as_str()).copied().unwrap_or_default();
                let keys =
                    notes.into_iter().flat_map(|notes| [Some(notes.key), notes.revived.map(|source| source.from)]);
                all.push((keys.flatten().collect(), self.trashed(operation, object, deleted_ms, deletion)));
            }
        }
        all
    }

    fn trashed(
        &self,
        operation: &Operation,
        object: &ObjectHistory,
        deleted_ms: u64,
        deletion: ProjectDeletion,
    ) -> TrashedObject {
        let part = ProjectPart::from_object(object);
        let is_routine = deletion.is_update || deletion.deletes_workload || operation.tool == COMPOSE_TOOL;
        let is_replaceable = part.as_ref().is_some_and(|part| *part != ProjectPart::Volume);
        TrashedObject {
            uid: object.key.uid(&self.context.cluster).to_string(),
            command: None,
            object_ref: (&object.name).into(),
            operation: operation.id.clone(),
            user: operation.user.clone(),
            deleted_ms,
            until_ms: self.until_ms(&object.key, deleted_ms),
            bytes: object.bytes,
            missing: object.incomplete_reason(&object.fields),
            data: None,
            is_superseded: is_replaceable && is_routine && !deletion.removes_definition,
            project: part.filter(|_| deletion.removes_definition).map(|part| ProjectMembership {
                services: part.services().to_vec(),
                has_compose_file: part == ProjectPart::Record,
                is_update: deletion.is_update,
            }),
        }
    }

    fn deleted_by<'a>(&'a self, operation: &'a Operation) -> impl Iterator<Item = &'a ObjectHistory> {
        operation.parts.iter().filter(|(_, part)| part.deletes).map(|(index, _)| &self.objects[*index])
    }

    /// The deleted objects whose names an undo of their deletion has created again.
    fn returned_objects(&self) -> BTreeSet<&ObjectKey> {
        let mut undone: BTreeSet<(&ObjectName, &str)> = BTreeSet::new();
        for object in &self.objects {
            let creations = object.writes.iter().filter(|write| write.is_creation);
            undone.extend(
                creations.filter_map(|creation| Some((&object.name, creation.session.as_ref()?.undoes.as_deref()?))),
            );
        }
        let mut returned = BTreeSet::new();
        for operation in &self.operations {
            let is_back = |object: &&ObjectHistory| undone.contains(&(&object.name, operation.id.as_str()));
            returned.extend(self.deleted_by(operation).filter(is_back).map(|object| &object.key));
        }
        returned
    }

    fn service_ends(&self) -> ServiceEnds {
        let mut ends = ServiceEnds::new();
        for object in &self.objects {
            let Some(ProjectPart::Services(names)) = ProjectPart::from_object(object) else { continue };
            for name in names {
                let end_ms = ends.entry((object.key.owner(), name)).or_default();
                *end_ms = began_ms(object).max(*end_ms);
            }
        }
        ends
    }

    /// By namespace.
    fn project_deletions(&self, operation: &Operation, service_ends: &ServiceEnds) -> BTreeMap<&str, ProjectDeletion> {
        let mut projects: BTreeMap<&str, ProjectDeletion> = BTreeMap::new();
        for (index, change) in &operation.parts {
            let object = &self.objects[*index];
            let Some(part) = ProjectPart::from_object(object) else { continue };
            let deletion = projects.entry(&object.name.namespace).or_default();
            if !change.deletes {
                deletion.is_update = true;
                continue;
            }
            let is_gone =
                |service: &String| service_ends.get(&(object.key.owner(), service.clone())) == Some(&began_ms(object));
            deletion.deletes_workload |= !part.services().is_empty();
            deletion.removes_definition |= part == ProjectPart::Record || part.services().iter().any(is_gone);
        }
        projects
    }
}
