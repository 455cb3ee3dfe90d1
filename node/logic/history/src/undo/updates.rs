//! Which operations are updates, and how their images return although a project was restarted or edited since.
//!
//! 1. An operation updates a workload if it gives it another image, also by creating it again after `compose down`. Whether snapshots
//!    were taken does not count for that: the search for the last update must not pass over one that has none.
//! 2. A name may stand for another image, which only a snapshot shows. A Compose service says it in its template.
//! 3. An undo is never the last update. A command that is typed twice would otherwise go back and forth.
//! 4. Later edits stay, and only a later image stands in the way. But where rule 2 applies, the earlier image is known only for the
//!    earlier template, so any later edit does.
//! 5. Later images that have ended in the earlier ones, as by `compose rollback`, do not stand in the way.
//! 6. If an update has ended at its migration, that task stands for it, even without another image.

use std::collections::{BTreeMap, BTreeSet};

use skein_crdt_state::Scalar;
use skein_crdt_state::object::FieldEdit;
use skein_model::objects::volume_claim::snapshots::project::{self, WorkloadLinks};
use skein_model::objects::volume_claim::snapshots::{ClaimSnapshot, TemplateUpdate, directories};
use skein_values::compose::{CONTENT_ID_PREFIX, UPDATE_TASK_ANNOTATION};

use super::pods::has_key;
use super::{NetEffect, UndoPlanner, UndoStep, main_manager};
use crate::compose::{is_of_compose, record_of};
use crate::fields::{FieldValues, set};
use crate::object::{differences, is_same, is_visible};
use crate::operation::by_name;
use crate::report::UndoAction;
use crate::{History, ObjectHistory, ObjectName, Operation};

/// By this `compose up` sees whether a template is what the files say.
pub(super) const COMPOSE_HASH: &str = "spec.template.metadata.annotations[\"compose.skein.dev/hash\"]";
/// The ends of the paths that only repeat what other fields say, and so change with each edit.
const SUMMARIES: [&str; 3] =
    ["compose.skein.dev/hash\"]", "compose.skein.dev/summary\"]", "/last-applied-configuration\"]"];

/// A workload that an operation has updated.
pub(super) struct UpdatedWorkload<'a> {
    effect: NetEffect<'a>,
    /// The edits of its images; none if it is new, or by rule 2.
    pub(super) images: Vec<FieldEdit>,
    /// What it replaces, if the operation has created it again.
    pub(super) predecessor: Option<&'a ObjectHistory>,
    /// When the operation wrote it.
    written_ms: Vec<u64>,
    /// When it got yet another image.
    until_ms: u64,
}

fn is_image(path: &str) -> bool {
    path.starts_with("spec.template.") && (path.ends_with(".image") || path.contains(CONTENT_ID_PREFIX))
}

pub(super) fn ties(object: &ObjectHistory) -> WorkloadLinks {
    WorkloadLinks::new(|path| object.fields.get(path), object.writes.iter().map(|write| &*write.message))
}

/// Whether an object is a claim, or stands for a project's directories.
pub(super) fn has_snapshots(object: &ObjectHistory) -> bool {
    object.name.is_claim() || directories::is_record(&object.key)
}

fn image_edits(from: &FieldValues, to: &FieldValues) -> Vec<FieldEdit> {
    differences(from, to).into_iter().filter(|edit| is_image(&edit.path)).collect()
}

/// Rule 5: whether a workload has the images from before the first of these updates, which are in their order.
fn has_first_images(updates: &[&UpdatedWorkload<'_>], name: &ObjectName, fields: &FieldValues) -> bool {
    let mut first = BTreeMap::new();
    for edit in updates.iter().filter(|update| update.name() == name).flat_map(|update| &update.images) {
        first.entry(&edit.path).or_insert(edit.from.as_ref());
    }
    first.into_iter().all(|(path, image)| is_same(fields.get(path), image))
}

impl<'a> UpdatedWorkload<'a> {
    pub(super) fn name(&self) -> &'a ObjectName {
        &self.effect.last.name
    }

    /// The incarnation that the operation has left.
    pub(super) fn object(&self) -> &'a ObjectHistory {
        self.effect.last
    }

    /// The incarnation that the operation has created, if the workload did not exist before.
    pub(super) fn created(&self) -> Option<&'a ObjectHistory> {
        (!self.effect.existed).then_some(self.effect.first)
    }

    /// Whether a claim's note in this namespace means it. Its container may have first started after a later edit.
    pub(super) fn is(&self, namespace: &str, noted: &TemplateUpdate) -> bool {
        let is_later = |first: &u64| !self.images.is_empty() && (*first..self.until_ms).contains(&noted.changed_ms);
        self.name().namespace == namespace
            && self.name().name == noted.workload
            && (self.written_ms.contains(&noted.changed_ms) || self.written_ms.first().is_some_and(is_later))
    }

    /// Whether a workload has the images from before it.
    pub(super) fn is_undone_in(&self, fields: &FieldValues) -> bool {
        self.images.iter().all(|edit| is_same(fields.get(&edit.path), edit.from.as_ref()))
    }

    /// Whether it has an image that is neither.
    pub(super) fn is_overtaken_in(&self, fields: &FieldValues) -> bool {
        let is_known = |edit: &FieldEdit| {
            [&edit.from, &edit.to].iter().any(|value| is_same(fields.get(&edit.path), value.as_ref()))
        };
        !self.images.iter().all(is_known)
    }
}

impl History {
    /// Rules 1, 2 and 6.
    pub(super) fn updates_of<'a>(&'a self, operation: &'a Operation) -> Vec<UpdatedWorkload<'a>> {
        let (mut all, mut tasks) = (Vec::new(), Vec::new());
        for (name, parts) in by_name(operation, &self.objects) {
            if !project::KINDS.contains(&name.kind.as_str()) {
                continue;
            }
            let Some(effect) = NetEffect::from_parts(&parts).filter(|effect| effect.remains) else { continue };
            let namesakes = || self.objects.iter().filter(|object_history| object_history.name == *name);
            let predecessor =
                namesakes().rfind(|object_history| !effect.existed && object_history.key < effect.first.key);
            let mut images = Vec::from_iter(effect.edits.iter().filter(|edit| is_image(&edit.path)).cloned());
            if !effect.existed {
                let created: FieldValues = images.drain(..).filter_map(|edit| Some((edit.path, edit.to?))).collect();
                images.extend(predecessor.into_iter().flat_map(|earlier| image_edits(&earlier.fields, &created)));
            }
            let own_writes =
                parts.iter().flat_map(|(object, part)| part.writes.iter().map(|write| &object.writes[*write]));
            let written_ms = Vec::from_iter(own_writes.map(|write| write.stamp.millis()));
            let is_other = |edit: &FieldEdit| {
                images.iter().any(|image| image.path == edit.path && !is_same(image.to.as_ref(), edit.to.as_ref()))
            };
            let others =
                namesakes().flat_map(|namesake| &namesake.writes).filter(|write| write.edits.iter().any(is_other));
            let later_ms = others.map(|write| write.stamp.millis()).filter(|ms| Some(ms) > written_ms.last());
            let until_ms = later_ms.min().unwrap_or(u64::MAX);
            let is_new = !effect.existed && predecessor.is_none();
            let update = UpdatedWorkload { effect, images, predecessor, written_ms, until_ms };
            let is_certain = update.effect.existed && !update.images.is_empty();
            let is_possible = is_new || !update.images.is_empty() || !is_of_compose(update.object());
            if is_certain || (is_possible && self.has_note_of(&update)) {
                all.push(update);
            } else if has_key(update.object(), UPDATE_TASK_ANNOTATION) && self.has_note_of(&update) {
                tasks.push(update);
            }
        }
        if all.is_empty() { tasks } else { all }
    }

    fn has_note_of(&self, update: &UpdatedWorkload<'_>) -> bool {
        let namespace = &update.name().namespace;
        let claims = self.objects.iter().filter(|object| has_snapshots(object) && object.name.namespace == *namespace);
        let snapshots = claims.flat_map(|claim| ClaimSnapshot::read(claim.fields.iter()));
        snapshots.flat_map(|snapshot| snapshot.updates).any(|noted| update.is(namespace, &noted))
    }

    /// Whether an operation can be the last update, in a namespace or in any.
    pub fn is_update(&self, operation: &Operation, namespace: Option<&str>) -> bool {
        let is_meant =
            |update: &UpdatedWorkload<'_>| namespace.is_none_or(|namespace| update.name().namespace == namespace);
        // A reason is that of an undo, or of an automatic rollback.
        operation.is_persons && operation.reason.is_none() && self.updates_of(operation).iter().any(is_meant)
    }

    /// The last update before an operation, in a namespace that this has written in.
    pub(super) fn update_before(&self, operation: &Operation) -> Option<&Operation> {
        let namespaces: BTreeSet<&str> = self.objects_of(operation).map(|object| &*object.name.namespace).collect();
        let mut earlier = self.operations.iter().rev().filter(|other| other.stamp < operation.stamp);
        earlier.find(|other| namespaces.iter().any(|namespace| self.is_update(other, Some(namespace))))
    }

    /// The live workloads in the projects of the updated workloads.
    pub(super) fn projects_of(&self, updates: &[UpdatedWorkload<'_>]) -> Vec<&ObjectHistory> {
        let local = Vec::from_iter(updates.iter().map(|update| (update.name(), ties(update.object()))));
        let is_related = |other: &&ObjectHistory| {
            let mut near = local.iter().filter(|(name, _)| name.namespace == other.name.namespace);
            near.any(|(name, local)| **name == other.name || local.meet(&ties(other)))
        };
        let is_workload = |object: &&ObjectHistory| {
            object.deleted_ms.is_none() && project::KINDS.contains(&object.name.kind.as_str())
        };
        self.objects.iter().filter(is_workload).filter(is_related).collect()
    }
}

impl<'a> UndoPlanner<'a> {
    /// Makes the plan give these workloads their earlier images, by rule 4.
    pub(super) fn return_images(&mut self, updates: &[UpdatedWorkload<'a>]) {
        let history = self.history;
        for update in updates.iter().filter(|update| !update.images.is_empty()) {
            let Some(current) = history.current(update.name()) else { continue };
            if update.is_overtaken_in(&current.fields) {
                self.changed_since.push(current.name.clone());
                continue;
            }
            self.changed_since.retain(|name| *name != current.name);
            let is_replaced_job = current.key == update.object().key && current.name.short_kind() == "Job";
            if update.effect.existed && !is_replaced_job {
                self.plan_again(&update.effect, update.effect.first, current);
            }
        }
        // What the record says of images, the holds overrule.
        let is_record =
            |name: &ObjectName| updates.iter().any(|workload| record_of(workload.object()).as_ref() == Some(name));
        self.plan.left_alone.retain(|left| !left.name.as_ref().is_some_and(is_record));
    }

    /// Drops what is planned for a name.
    pub(super) fn forget(&mut self, name: &ObjectName) {
        self.plan.steps.retain(|step| step.name != *name);
        self.plan.left_alone.retain(|left| left.name.as_ref() != Some(name));
    }

    /// Replaces what is planned for an object by the reversal of these edits. `earlier` is the incarnation that it had before them.
    pub(super) fn plan_again(&mut self, effect: &NetEffect<'a>, earlier: &ObjectHistory, current: &ObjectHistory) {
        let name = &current.name;
        self.forget(name);
        let mut edits = effect.edits.clone();
        let is_stale = |edit: &FieldEdit| {
            SUMMARIES.iter().any(|end| edit.path.ends_with(end))
                && !is_same(current.fields.get(&edit.path), edit.to.as_ref())
        };
        edits.retain(|edit| is_visible(&edit.path) || name.short_kind() != "Job");
        let is_mixed = edits.iter().any(is_stale);
        edits.retain(|edit| !is_stale(edit));
        let changed_since = self.changed_since.len();
        self.change(&NetEffect { edits, ..*effect }, current);
        self.changed_since.truncate(changed_since);
        let Some(step) = self.plan.steps.last_mut().filter(|step| step.name == *name) else { return };
        let hash = step.found.get(COMPOSE_HASH).filter(|hash| is_mixed && step.desired.get(COMPOSE_HASH) == Some(hash));
        if let Some(hash) = hash.and_then(Scalar::as_str) {
            step.desired.insert(COMPOSE_HASH.into(), Scalar::str(&format!("{hash}-undone")));
        }
        if name.short_kind() == "Job" && step.starts_pods() {
            // Whether it runs, or has finished, is as it was with the earlier image.
            let mut desired = std::mem::take(&mut step.desired);
            desired.retain(|path, _| is_visible(path));
            let notes = earlier.fields.iter().filter(|(path, _)| super::is_note(path));
            notes.for_each(|(path, value)| set(&mut desired, path, Some(value.clone())));
            let created = UndoStep::new(UndoAction::Create, earlier, desired, main_manager(current));
            *step = UndoStep { replaces: Some(current.key.clone()), ..created };
        }
    }

    /// The workloads of these projects that would start on the earlier data with a later image.
    pub(super) fn updated_since(&self, updates: &[UpdatedWorkload<'_>]) -> Vec<ObjectName> {
        let history = self.history;
        let mut names = self.changed_since.clone();
        names.retain(|name| updates.iter().any(|update| update.name() == name));
        let related = history.projects_of(updates);
        let later = history.operations.iter().filter(|item| item.stamp > self.operation.stamp && item.reason.is_none());
        let later = Vec::from_iter(later.map(|operation| (operation, history.updates_of(operation))));
        let all = Vec::from_iter(updates.iter().chain(later.iter().flat_map(|(_, updates)| updates)));
        for (operation, later_updates) in &later {
            for update in later_updates {
                let Some(current) = related.iter().find(|object| object.name == *update.name()) else { continue };
                let step = self.plan.steps.iter().find(|step| step.name == current.name);
                let stands = if update.images.is_empty() {
                    history.operations.iter().all(|undo| undo.undoes.as_ref() != Some(&operation.id))
                } else {
                    !update.is_undone_in(&current.fields)
                        && !step.is_some_and(|undo_step| update.is_undone_in(&undo_step.desired))
                        && !has_first_images(&all, &current.name, step.map_or(&current.fields, |step| &step.desired))
                };
                names.extend(stands.then(|| current.name.clone()));
            }
        }
        for update in updates.iter().filter(|update| update.images.is_empty() && update.effect.existed) {
            let is_later = |path: &str| {
                path.starts_with("spec.template") && update.effect.edits.iter().all(|local| &*local.path != path)
            };
            let mut writes = update
                .object()
                .writes
                .iter()
                .filter(|object_write| Some(&object_write.stamp.millis()) > update.written_ms.last());
            let differs = |edit: &FieldEdit| {
                is_later(&edit.path) && is_same(update.object().fields.get(&edit.path), edit.to.as_ref())
            };
            let is_edited =
                writes.any(|write| Operation::from_write(write).reason.is_none() && write.edits.iter().any(differs));
            names.extend(is_edited.then(|| update.name().clone()));
        }
        names
    }
}
