//! Keeps a Compose project consistent when an operation is undone that is not its latest.
//!
//! 1. The stored Compose file and its variables return together or not at all. A later file may use a variable that the operation added.
//! 2. If the file or a service returns without the other, the plan says that they no longer match.
//! 3. A service returns with the Secrets that hold its variables and files, although a later deploy has pruned them.

use std::collections::BTreeSet;

use skein_crdt_state::object::FieldEdit;
use skein_model::conflicts::SourcePart;

use super::references::References;
use super::{NetEffect, UndoPlanner};
use crate::ObjectHistory;
use crate::compose::{ProjectPart, listed};
use crate::fields::set;
use crate::kinds::SECRET;
use crate::object::{differences, is_same, is_visible};
use crate::operation::{OperationPart, by_name};
use crate::report::UndoAction;

/// The record's other files and shell variables, which only make sense with the Compose file.
const LAYOUT_PATH: &str = "data.layout";

/// An operation's edit of a project's Compose file or variables.
struct SourceEdit<'a> {
    /// The project's current record.
    record: &'a ObjectHistory,
    is_edited_since: bool,
}

impl<'a> UndoPlanner<'a> {
    fn source_edits(&self) -> Vec<SourceEdit<'a>> {
        let (history, mut found) = (self.history, Vec::new());
        for (name, parts) in by_name(self.operation, &history.objects) {
            let is_record = |object: &&ObjectHistory| ProjectPart::from_object(object) == Some(ProjectPart::Record);
            let Some(record) = history.current(name).filter(is_record) else { continue };
            let Some(mut effect) = NetEffect::from_parts(&parts) else { continue };
            effect.edits.retain(|edit| SourcePart::at(&edit.path).is_some());
            let is_edited_since = effect.edits.iter().any(|FieldEdit { path, from, to }| {
                [from, to].iter().all(|value| !is_same(record.fields.get(path), value.as_ref()))
            });
            if effect.existed && effect.remains && !effect.edits.is_empty() {
                found.push(SourceEdit { record, is_edited_since });
            }
        }
        found
    }

    /// Rule 1.
    pub(super) fn keep_edited_sources(&mut self) {
        for SourceEdit { record, .. } in self.source_edits().into_iter().filter(|edit| edit.is_edited_since) {
            for left in self.plan.left_alone.iter_mut().filter(|left| left.name.as_ref() == Some(&record.name)) {
                left.message = format!("the stored Compose file of {} was edited since", record.name.namespace);
            }
            self.plan.steps.retain_mut(|step| {
                if step.name != record.name {
                    return true;
                }
                for edit in differences(&step.found, &step.desired) {
                    if SourcePart::at(&edit.path).is_some() || &*edit.path == LAYOUT_PATH {
                        set(&mut step.desired, &edit.path, edit.from);
                    }
                }
                differences(&step.found, &step.desired).iter().any(|edit| is_visible(&edit.path))
            });
        }
    }

    /// Rule 2.
    pub(super) fn warn_of_mismatched_sources(&mut self) {
        for SourceEdit { record, is_edited_since } in self.source_edits() {
            let project = &record.name.namespace;
            let (fate, services) = if is_edited_since {
                ("stays as it is", self.returning_services(project))
            } else if self.plan.steps.iter().any(|step| step.name == record.name) {
                ("returns", self.services_left_alone(project))
            } else {
                continue;
            };
            if !services.is_empty() {
                self.plan.warnings.push(format!(
                    "the stored Compose file of {project} {fate}, so it may no longer match {}; check it before the next deploy",
                    listed(services)
                ));
            }
        }
    }

    fn returning_services(&self, project: &str) -> BTreeSet<String> {
        let steps = self.plan.steps.iter().filter(|step| step.name.namespace == project);
        let parts = steps.filter_map(|step| ProjectPart::from_fields(&step.name, &step.found));
        parts.flat_map(|part| part.services().to_vec()).collect()
    }

    fn services_left_alone(&self, project: &str) -> BTreeSet<String> {
        let names = self.plan.left_alone.iter().filter_map(|left| left.name.as_ref());
        let objects = names.filter(|name| name.namespace == project).filter_map(|name| self.history.current(name));
        objects.filter_map(ProjectPart::from_object).flat_map(|part| part.services().to_vec()).collect()
    }

    /// Rule 3.
    pub(super) fn bring_needed_secrets(&mut self) {
        let (history, mut needed) = (self.history, Vec::new());
        for step in self.plan.steps.iter().filter(|step| step.action != UndoAction::Delete) {
            if !matches!(ProjectPart::from_fields(&step.name, &step.desired), Some(ProjectPart::Services(_))) {
                continue;
            }
            let references = References::new(&step.name, &step.desired);
            needed.extend(history.objects.iter().rev().filter(|secret| {
                secret.name.short_kind() == SECRET
                    && secret.key.owner() == step.key.owner()
                    && history.current(&secret.name).is_none()
                    && ProjectPart::from_object(secret) == Some(ProjectPart::Supporting)
                    && references.names(&secret.name)
            }));
        }
        let deleted = OperationPart { writes: Vec::new(), deletes: true };
        let mut planned: BTreeSet<_> = history.objects_of(self.operation).map(|object| object.name.clone()).collect();
        planned.extend(self.names(UndoAction::Create));
        for secret in needed.into_iter().filter(|secret| planned.insert(secret.name.clone())) {
            if let Some(effect) = NetEffect::from_parts(&[(secret, &deleted)]) {
                self.create(&effect);
            }
        }
    }
}
