//! Rolls back an update that was typed as a removal and a creation, such as `compose down` and `up`. The operation itself has only
//! created objects, but its undo must leave the project running as before the removal.
//!
//! 1. An object that was created again gets the definition of its predecessor. Later edits stay, as in any undo.
//! 2. Whether a service is stopped is no part of its definition. Neither are allocated addresses and skein's own annotations.
//! 3. What the removal deleted and the update did not create again returns, if it belongs to the Compose project or a workload needs it.
//! 4. What the update added is deleted, except for claims: their data has no snapshot.
//!
//! This applies with or without `--with-data`. It needs a snapshot from that update, and the removed objects in the
//! trash. Otherwise the undo only deletes what `up` created.

use std::collections::BTreeSet;

use skein_crdt_state::object::FieldEdit;
use skein_crdt_state::{Scalar, layout};
use skein_model::objects::volume_claim::snapshots::project;
use skein_values::rank::RestoreRank;

use super::references::References;
use super::updates::UpdatedWorkload;
use super::{APPLIED_NOTES, NetEffect, UndoPlanner, releases};
use crate::compose::is_of_compose;
use crate::fields::FieldValues;
use crate::kinds::{finality_reason, is_derived};
use crate::object::{differences, is_owner_reference, is_visible};
use crate::operation::by_name;
use crate::report::UndoAction;
use crate::report::switches::{KEPT_LOG, RESTARTED_AT, STOPPED};
use crate::{History, ObjectHistory, ObjectName, Operation};

/// Whether an object describes an application, rather than holding its data or recording its past.
fn is_definition(object: &ObjectHistory) -> bool {
    let name = &object.name;
    let holds_data = name.is_claim() || name.is_volume() || name.rank() == RestoreRank::Container;
    let is_record = releases::is_record(name) || name.name.ends_with(KEPT_LOG) || name.short_kind() == "Pod";
    !holds_data && !is_record && !is_derived(&object.key) && finality_reason(&object.key).is_none()
}

impl History {
    /// The incarnation before this one, in the same incarnation of its namespace.
    fn predecessor_of(&self, object: &ObjectHistory) -> Option<&ObjectHistory> {
        let is_earlier =
            |object_history: &&ObjectHistory| object_history.name == object.name && object_history.key < object.key;
        self.objects.iter().rfind(is_earlier).filter(|object_history| object_history.key.owner() == object.key.owner())
    }

    /// The operation that removed a workload before `operation` created it again with another image, or as another kind.
    fn removal_before(&self, operation: &Operation, update: &UpdatedWorkload<'_>) -> Option<&Operation> {
        let created = update.created()?;
        let is_namesake = |other: &ObjectHistory| {
            let is_workload = project::KINDS.contains(&other.name.kind.as_str());
            is_workload && other.name.name == created.name.name && other.key.owner() == created.key.owner()
        };
        let earlier = self.operations.iter().rev().filter(|other| other.stamp < operation.stamp);
        let mut removals = earlier.filter_map(|other| {
            let mut deleted = other.parts.iter().filter(|(_, part)| part.deletes).map(|(item, _)| &self.objects[*item]);
            Some((other, deleted.find(|object| is_namesake(object))?))
        });
        let (removal, removed) = removals.next()?;
        let is_other_kind = removed.name != created.name && self.deletes_no_namesake(operation, removed);
        (is_other_kind || !update.images.is_empty()).then_some(removal)
    }

    /// Whether an operation leaves the name of a workload alone. An `up` that changes a service's kind deletes the old workload itself.
    fn deletes_no_namesake(&self, operation: &Operation, workload: &ObjectHistory) -> bool {
        self.objects_of(operation).all(|object| object.name != workload.name)
    }
}

impl<'a> UndoPlanner<'a> {
    /// Replaces the deletions of the objects that an update has created again.
    pub(super) fn return_definitions(&mut self, updates: &[UpdatedWorkload<'a>]) {
        let (history, operation) = (self.history, self.operation);
        let removals = Vec::from_iter(
            updates.iter().filter_map(|workload| Some((workload, history.removal_before(operation, workload)?))),
        );
        if removals.is_empty() {
            return;
        }
        for (name, parts) in by_name(operation, &history.objects) {
            let Some(effect) =
                NetEffect::from_parts(&parts).filter(|net_effect| !net_effect.existed && net_effect.remains)
            else {
                continue;
            };
            if !is_definition(effect.first) {
                self.forget(name);
            } else if let Some(predecessor) = history.predecessor_of(effect.first) {
                self.redefine(&effect, predecessor, updates.iter().find(|update| update.name() == name));
            }
        }
        let mut seen = BTreeSet::new();
        for (update, removal) in removals {
            // After a later `down` nothing runs, and the undo starts nothing.
            let is_removed_again = history.current(update.name()).is_none() && update.predecessor.is_some();
            if !is_removed_again && seen.insert((&removal.id, &update.name().namespace)) {
                self.bring_removed(removal, &update.name().namespace);
            }
        }
    }

    /// Rule 1.
    fn redefine(&mut self, effect: &NetEffect<'a>, predecessor: &ObjectHistory, update: Option<&UpdatedWorkload<'a>>) {
        let name = &predecessor.name;
        self.forget(name);
        self.redefined.insert(name.clone());
        let Some(current) = self.history.current(name).filter(|current| !current.is_ending()) else { return };
        if update.is_some_and(|update| update.is_overtaken_in(&current.fields)) {
            return self.plan.leave(name, format!("{name} was updated again since"));
        }
        let created: FieldValues = effect
            .edits
            .iter()
            .filter_map(|field_edit| Some((field_edit.path.clone(), field_edit.to.clone()?)))
            .collect();
        let earlier = predecessor.before_deletion();
        let was_stopped = layout::unflatten(earlier.iter())["spec"]["replicas"] == 0;
        let mut edits = differences(&earlier, &created);
        edits.retain(|edit| {
            self.is_of_definition(edit, predecessor) && !(was_stopped && &*edit.path == "spec.replicas")
        });
        self.plan_again(&NetEffect { edits, ..*effect }, predecessor, current);
    }

    /// Rule 2.
    fn is_of_definition(&self, FieldEdit { path, from, .. }: &FieldEdit, predecessor: &ObjectHistory) -> bool {
        let is_switch = &**path == "spec.suspend" || path.ends_with(STOPPED) || path.ends_with(RESTARTED_AT);
        let is_allocated = path.starts_with("spec.clusterIP") || (path.ends_with(".nodePort") && from.is_some());
        let is_uid =
            from.as_ref().and_then(Scalar::as_str).is_some_and(|item| self.plan.former_uids.contains_key(item));
        let author = predecessor.writes.iter().find(|write| Some(&write.id) == predecessor.authors.get(path));
        let is_skeins = path.starts_with("metadata.") && author.is_some_and(|write| write.message().is_by_skein());
        path.starts_with(APPLIED_NOTES)
            || (is_visible(path) && !(is_switch || is_allocated || is_uid || is_skeins || is_owner_reference(path)))
    }

    /// Rule 3.
    fn bring_removed(&mut self, removal: &'a Operation, namespace: &str) {
        let history = self.history;
        let written: BTreeSet<&ObjectName> = history.objects_of(self.operation).map(|object| &object.name).collect();
        for (name, parts) in by_name(removal, &history.objects) {
            let Some(effect) =
                NetEffect::from_parts(&parts).filter(|net_effect| net_effect.existed && !net_effect.remains)
            else {
                continue;
            };
            let is_absent = history.current(name).is_none() && !self.names(UndoAction::Create).contains(name);
            let is_candidate = name.namespace == namespace && is_definition(effect.first) && !written.contains(name);
            if is_absent && is_candidate && (is_of_compose(effect.first) || self.is_needed(name)) {
                self.create(&effect);
            }
        }
        if history.may_lack_part_of(removal) {
            let id = &removal.id;
            self.plan
                .missing
                .push(format!("the trash has already dropped a part of what {id} removed before the update"));
        }
    }

    /// Whether a planned definition names an object.
    fn is_needed(&self, name: &ObjectName) -> bool {
        self.plan.steps.iter().any(|step| References::new(&step.name, &step.desired).names(name))
    }
}
