//! Notes in a Compose project's record which updates an undo takes back. Its files still lead to the new image, so the next `up` would
//! repeat the update. The note is a part of the undo, and goes when that is undone in turn.

use serde_json::json;
use skein_crdt_state::{LeafPath, Scalar, layout, path};
use skein_values::compose::{CONTENT_ID_PREFIX, HOLDS_ANNOTATION, ServiceVersion, UpdateHold, UpdateHolds};
use skein_values::json::elements;

use super::updates::UpdatedWorkload;
use super::{UndoPlanner, UndoStep, main_manager};
use crate::ObjectHistory;
use crate::compose::record_of;
use crate::fields::{FieldValues, set};
use crate::object::text_of;
use crate::report::UndoAction;

/// What each container runs.
fn versions(fields: &FieldValues) -> Vec<(String, ServiceVersion)> {
    let template = &layout::unflatten(fields.iter())["spec"]["template"];
    let version = |container: &serde_json::Value| {
        let name = container["name"].as_str()?;
        let content_id = template["metadata"]["annotations"][format!("{CONTENT_ID_PREFIX}{name}")].as_str();
        let image = container["image"].as_str()?.to_owned();
        Some((name.to_owned(), ServiceVersion { image, content_id: content_id.map(str::to_owned) }))
    };
    elements(&template["spec"]["containers"]).filter_map(version).collect()
}

fn holds_of(update: &UpdatedWorkload<'_>) -> UpdateHolds {
    let (mut before, mut after) = (update.object().fields.clone(), update.object().fields.clone());
    for edit in &update.images {
        set(&mut before, &edit.path, edit.from.clone());
        set(&mut after, &edit.path, edit.to.clone());
    }
    let after = versions(&after);
    let hold = |(name, kept): (String, ServiceVersion)| {
        let (_, undone) = after.iter().find(|(other, undone)| *other == name && *undone != kept)?;
        Some((name, UpdateHold { kept, undone: undone.clone(), later: Vec::new() }))
    };
    versions(&before).into_iter().filter_map(hold).collect()
}

impl UndoPlanner<'_> {
    pub(super) fn hold_images(&mut self) {
        if self.operation.undoes.is_some() {
            return;
        }
        for update in self.history.updates_of(self.operation) {
            let returns = |step: &UndoStep| step.action != UndoAction::Delete && update.is_undone_in(&step.desired);
            let step = self.plan.steps.iter().find(|step| step.name == *update.name());
            // After a `down` there is no workload to change, and the next `up` must fit the data that returns.
            let is_down = self.history.current(update.name()).is_none() && self.plan.migrators.contains(update.name());
            let record = record_of(update.object()).and_then(|name| self.history.current(&name));
            if let Some(record) = record.filter(|_| is_down || step.is_some_and(returns)) {
                self.add_holds(record, holds_of(&update));
            }
        }
    }

    fn add_holds(&mut self, record: &ObjectHistory, mut new: UpdateHolds) {
        let mut annotation = "metadata.annotations".to_owned();
        path::push_field(&mut annotation, HOLDS_ANNOTATION);
        let annotation = LeafPath::from(annotation);
        let planned = self.plan.steps.iter().position(|step| step.name == record.name);
        let mut step = match planned {
            Some(place) if self.plan.steps[place].action == UndoAction::Change => self.plan.steps[place].clone(),
            Some(_) => return,
            None => UndoStep::new(UndoAction::Change, record, record.fields.clone(), main_manager(record)),
        };
        // The operation may have ended a hold. One that cannot be read holds nothing for `up` either.
        let read = |fields: &FieldValues| serde_json::from_str::<UpdateHolds>(text_of(fields.get(&annotation)?)?).ok();
        let mut holds: UpdateHolds = [read(&step.found), read(&step.desired)].into_iter().flatten().flatten().collect();
        for (name, hold) in &mut new {
            match holds.get(name) {
                Some(same) if (&same.kept, &same.undone) == (&hold.kept, &hold.undone) => hold.clone_from(same),
                Some(earlier) => hold.follow(earlier),
                None => {}
            }
        }
        if new.is_empty() || (planned.is_none() && new.iter().all(|(name, hold)| holds.get(name) == Some(hold))) {
            return;
        }
        holds.extend(new);
        step.desired.remove("metadata.annotations");
        step.desired.insert(annotation, Scalar::str(&json!(holds).to_string()));
        self.plan.steps.retain(|other| other.name != record.name);
        self.plan.steps.push(step);
    }
}
