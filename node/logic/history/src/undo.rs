//! Plans an undo: for each name that an operation touched, the write that gives it its earlier state.
//!
//! 1. A field is put back only if it still has the value that the operation gave it. Otherwise it is left alone, and named.
//! 2. An object that the operation created is deleted only if no person has changed it since, and nothing that stays
//!    needs it. A namespace or a definition is deleted only if that takes nothing else along.
//! 3. What cannot return is listed as missing, so that the caller can stop before it changes anything.
//! 4. What is already as it was needs no step. So an undo that was interrupted can be planned again.
//! 5. Owners return with new uids. References to them are written last, since the collector deletes what names an unknown owner.
//! 6. Of a claim the data counts, not the fields.
//!
//! What the plan restores:
//!
//! - A claim returns with its data, while that is in the trash. A StatefulSet creates no empty claim meanwhile, and if the undo is
//!   interrupted, `skein why` says how to continue.
//! - A Service returns with its address and node ports, if they are free.
//! - A workload with a writable host path returns to the nodes where it ran.
//! - A Helm release returns as `deployed`.
//! - The undo of `skein image push` or `skein image rm` restores the earlier tag. Its image is kept for at least an hour, or two minutes on
//!   a full disk.
//!
//! Both sides of a partition may undo the same deletion, and the objects then merge. The data of a replicated volume returns only on the
//! side with the majority. The plan lists every volume that it would delete, with its size.

mod claims;
mod data;
mod data_notes;
mod definitions;
mod directories;
mod holders;
mod holds;
mod json;
mod left_alone;
mod neighbours;
mod order;
mod outcomes;
mod pods;
pub(crate) mod references;
mod releases;
mod sources;
mod step;
mod take;
mod updates;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_crdt_state::object::FieldEdit;
use skein_crdt_state::{ObjectKey, Scalar};
use skein_model::custom::{self, DEFINITION_KIND};
use skein_model::objects::volume_claim::snapshots::directories::KeptDirectories;
use skein_model::objects::volume_claim::snapshots::project::FIRST_APPLY_NOTE;
use skein_model::objects::volume_claim::trash::DISPLACED_ANNOTATION;
use skein_values::volume_replicas::{NODES_ANNOTATION, RESTORING_ANNOTATION, STALE_ANNOTATION};

pub use self::data::{CONVERTER, DataSource};
pub use self::json::{merge_patch, rewrite_uids};
pub use self::left_alone::LeftAlone;
pub use self::pods::FINISHED_NOTE;
pub use self::step::UndoStep;
pub(crate) use self::take::APPLIED_NOTES;
pub use self::take::{TargetState, TargetStates};
use crate::compose::is_of_compose;
use crate::fields::{DELETION_TIMESTAMP, FieldValues, set};
use crate::kinds::{NAMESPACE, ObjectName, SECRET, finality_reason, immutability_reason, is_derived};
use crate::lineage::ClaimLineage;
use crate::object::{ObjectHistory, differences, is_element, is_kept, is_owner_reference};
use crate::object::{WHOLE_BODY, is_same, is_visible};
use crate::operation::{Operation, OperationPart, by_name};
use crate::report::{ObjectChange, change};
use crate::{History, helm};

pub use crate::report::UndoAction;

/// The hidden fields that return with an object: who manages its fields, a custom object's status and finalizers, a Job's result, the
/// nodes with a workload's host paths, and its project.
const NOTES: [&str; 10] = [
    "$applied",
    "$released",
    "$retained",
    "$owners",
    "$status",
    "$finalizers",
    "$end",
    "$runs",
    "$data",
    FIRST_APPLY_NOTE,
];
/// The annotations of a claim that describe the volume which it has, or the one that it has displaced.
const VOLUME_MARKS: [&str; 4] = [NODES_ANNOTATION, RESTORING_ANNOTATION, STALE_ANNOTATION, DISPLACED_ANNOTATION];
/// The annotation of a claim that existed without data until a restore filled it. It makes that restore an operation.
pub const FILLED_ANNOTATION: &str = "skein.dev/filled-from";
/// The most fields that a message names.
const MAX_NAMED: usize = 3;

/// A field manager, and how it wrote.
pub type FieldManager = (String, skein_crdt_state::ManagerOperation);

/// A claim that an undo ends.
#[derive(Debug, Clone)]
pub struct EndedClaim {
    pub name: ObjectName,
    pub key: ObjectKey,
    pub uid: String,
    /// Its fields, hidden ones too.
    pub fields: FieldValues,
    /// Whether no step deletes it, but it goes with an owner or a scale-down.
    pub is_indirect: bool,
}

fn is_note(path: &str) -> bool {
    NOTES.iter().any(|note| path.starts_with(note))
}

/// Whether a field returns with its object.
fn returns(path: &str) -> bool {
    is_visible(path) || is_note(path)
}

/// The map of annotations counts as one, since a mark may be all that it was made for.
fn is_volume_mark(path: &str) -> bool {
    let Some(rest) = path.strip_prefix("metadata.annotations") else { return false };
    rest.is_empty() || VOLUME_MARKS.iter().any(|mark| rest.contains(mark))
}

/// The tool that wrote most of an object's fields.
fn main_manager(object: &ObjectHistory) -> FieldManager {
    let mut counts = BTreeMap::new();
    object.authors.iter().filter(|(path, _)| is_visible(path)).for_each(|(_, id)| *counts.entry(id).or_insert(0) += 1);
    manager_of(object.writes.iter().max_by_key(|write| counts.get(&write.id)))
}

fn manager_of(write: Option<&crate::ObjectWrite>) -> FieldManager {
    write.map_or_else(|| ("skein".to_owned(), Default::default()), crate::ObjectWrite::manager)
}

/// How to undo an operation.
#[derive(Debug, Clone, Default)]
pub struct UndoPlan {
    /// The writes, in order.
    pub steps: Vec<UndoStep>,
    /// What was changed since.
    pub left_alone: Vec<LeftAlone>,
    /// What cannot return, in words.
    pub missing: Vec<String>,
    /// The claims that it ends, with their data.
    pub volumes: Vec<EndedClaim>,
    /// What else the user should know, in words.
    pub warnings: Vec<String>,
    /// The objects that are to return but are still being deleted.
    pub terminating: Vec<ObjectName>,
    /// The workloads whose pods must have ended before a claim gets its snapshot, since they would migrate it again.
    pub migrators: Vec<ObjectName>,
    /// The directories that get other files, each with their namespace.
    pub directories: Vec<(String, KeptDirectories)>,
    /// The deleted incarnations that the steps may refer to: their uids, and their names.
    former_uids: BTreeMap<String, ObjectName>,
}

impl UndoPlan {
    /// Whether a step takes the place of a claim that nobody has deleted.
    pub fn displaces(&self, step: &UndoStep) -> bool {
        self.volumes.iter().any(|volume| {
            step.replaces.as_ref() == Some(&volume.key) && !volume.fields.contains_key(DELETION_TIMESTAMP)
        })
    }

    /// The uids of deleted objects that occur in an object, with their names.
    pub fn former_uids_in(&self, object: &Value) -> Vec<(&str, &ObjectName)> {
        match object {
            Value::Array(elements) => elements.iter().flat_map(|element| self.former_uids_in(element)).collect(),
            Value::Object(fields) => fields.values().flat_map(|field| self.former_uids_in(field)).collect(),
            Value::String(text) => {
                self.former_uids.get_key_value(text).map(|(uid, name)| (&**uid, name)).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }
}

/// What an operation did to a name, over all its incarnations.
struct NetEffect<'a> {
    first: &'a ObjectHistory,
    last: &'a ObjectHistory,
    existed: bool,
    remains: bool,
    /// Whether it deleted the first.
    ends_first: bool,
    edits: Vec<FieldEdit>,
}

impl<'a> NetEffect<'a> {
    fn from_parts(parts: &[(&'a ObjectHistory, &OperationPart)]) -> Option<Self> {
        let ((first, first_part), (last, last_part)) = (*parts.first()?, *parts.last()?);
        let mut edits = first_part.edits(first);
        helm::recall(&first.fields, &mut edits);
        if parts.len() > 1 {
            let (mut before, mut after) = (first.before_deletion(), FieldValues::new());
            edits.into_iter().for_each(|edit| set(&mut before, &edit.path, edit.from));
            last_part.edits(last).into_iter().for_each(|edit| set(&mut after, &edit.path, edit.to));
            edits = differences(&before, &after);
            edits.retain(|edit| !is_volume_mark(&edit.path));
        }
        edits.retain(|edit| returns(&edit.path));
        Some(NetEffect {
            first,
            last,
            existed: !first_part.creates(first),
            remains: !last_part.deletes,
            ends_first: first_part.deletes,
            edits,
        })
    }
}

impl History {
    /// Plans the undo of an operation, as far as objects remember it. [`History::forgotten`] names the objects that may have forgotten it.
    pub fn undo(&self, operation: &Operation) -> UndoPlan {
        let mut planner = self.planner(operation);
        if operation.undoes.is_none() {
            planner.return_definitions(&self.updates_of(operation));
        }
        planner.return_displaced_directories();
        planner.finish()
    }

    fn planner<'a>(&'a self, operation: &'a Operation) -> UndoPlanner<'a> {
        let mut planner = UndoPlanner::new(self, operation);
        let has_only_pods = self.objects_of(operation).all(|object| is_derived(&object.key));
        for (name, parts) in by_name(operation, &self.objects) {
            let Some(effect) =
                NetEffect::from_parts(&parts).filter(|net_effect| net_effect.existed || net_effect.remains)
            else {
                continue;
            };
            let key = &effect.first.key;
            match if effect.existed && effect.remains { immutability_reason(key) } else { finality_reason(key) } {
                // The workload has made its successor already, so an undo that does anything else is complete without it.
                Some(_) if is_derived(key) && !has_only_pods => {}
                Some(reason) if is_derived(key) => planner.plan.leave(name, format!("{name}: {reason}")),
                Some(reason) => planner.plan.missing.push(format!("{name} cannot be undone: {reason}")),
                None => planner.name(name, &effect),
            }
        }
        planner
    }
}

struct UndoPlanner<'a> {
    history: &'a History,
    operation: &'a Operation,
    lineage: ClaimLineage<'a>,
    plan: UndoPlan,
    /// The workloads that keep a later image than the operation's.
    changed_since: Vec<ObjectName>,
    /// The objects that the operation created, and that get the definitions of their predecessors.
    redefined: BTreeSet<ObjectName>,
}

impl<'a> UndoPlanner<'a> {
    fn new(history: &'a History, operation: &'a Operation) -> Self {
        let cluster = &history.context.cluster;
        let deleted =
            history.objects.iter().filter(|object| object.deleted_ms.is_some() || object.deletion().is_some());
        let former_uids = deleted.map(|object| (object.key.uid(cluster).to_string(), object.name.clone())).collect();
        let lineage = ClaimLineage::from_objects(&history.objects, cluster);
        UndoPlanner {
            history,
            operation,
            lineage,
            plan: UndoPlan { former_uids, ..UndoPlan::default() },
            changed_since: Vec::new(),
            redefined: BTreeSet::new(),
        }
    }

    fn name(&mut self, name: &ObjectName, effect: &NetEffect<'a>) {
        if (name.is_claim() && self.claim(effect)) || (name.is_volume() && self.volume(effect)) {
            return;
        }
        let current = self.history.current(name);
        let is_terminating = current.is_some_and(|object| object.fields.contains_key(DELETION_TIMESTAMP));
        match (effect.existed, effect.remains, current) {
            (false, false, _) | (false, true, None) => {}
            (false, true, Some(_)) if is_terminating => {}
            (false, true, Some(current)) => self.delete(effect, current),
            (true, true, None) => self.plan.leave(name, format!("{name} was deleted since")),
            (true, true, Some(current)) if name.short_kind() == "Job" && effect.ends_first => {
                self.replace_job(effect, current);
            }
            (true, true, Some(current)) => self.change(effect, current),
            (true, false, Some(current)) if current.key != effect.last.key && !is_terminating => {
                self.compare(effect, current);
            }
            (true, false, current) => {
                self.plan.terminating.extend(current.map(|_| name.clone()));
                self.create(effect);
            }
        }
    }

    fn step(&mut self, action: UndoAction, object: &ObjectHistory, desired: FieldValues, by: &ObjectHistory) {
        let own_write = by.writes.iter().rfind(|write| Operation::from_write(write).id == self.operation.id);
        let manager = if action == UndoAction::Create { main_manager(by) } else { manager_of(own_write) };
        self.plan.steps.push(UndoStep::new(action, object, desired, manager));
    }

    /// A deleted object's fields before the operation.
    fn earlier(effect: &NetEffect<'_>) -> FieldValues {
        let mut fields = effect.first.before_deletion();
        effect.edits.iter().for_each(|edit| set(&mut fields, &edit.path, edit.from.clone()));
        fields.retain(|path, _| returns(path));
        fields
    }

    fn create(&mut self, effect: &NetEffect<'_>) {
        let (object, desired) = (effect.first, Self::earlier(effect));
        if let Some(reason) = pods::retry_obstacle(object) {
            return self.plan.warnings.push(format!("{} {reason}, and is not run again", object.name));
        }
        match object.incomplete_reason(&desired) {
            Some(reason) => self.plan.missing.push(format!("{}: {reason}", object.name)),
            None => {
                self.plan.warnings.extend(pods::what_is_lost(object).map(|lost| format!("{} {lost}", object.name)));
                self.step(UndoAction::Create, object, desired, object);
            }
        }
    }

    /// A Job's template cannot be changed, so one that the operation has replaced is replaced again.
    fn replace_job(&mut self, effect: &NetEffect<'a>, current: &ObjectHistory) {
        let is_merged = current.writes.iter().filter(|write| write.is_creation).count() > 1;
        let is_edit = effect.edits.iter().any(|edit| &*edit.path == updates::COMPOSE_HASH);
        if is_of_compose(current) && is_edit && (current.key != effect.last.key || is_merged) {
            // Each edit and each restart replaces a service's Job. Its fields are put back one by one, like a Deployment's.
            self.plan_again(effect, effect.first, current);
        } else if current.key == effect.last.key {
            self.create(effect);
            let created = self.plan.steps.last_mut().filter(|step| step.name == current.name);
            created.into_iter().for_each(|step| step.replaces = Some(current.key.clone()));
        } else {
            let before = self.plan.left_alone.len();
            self.compare(effect, current);
            self.changed_since.extend((self.plan.left_alone.len() > before).then(|| current.name.clone()));
        }
    }

    /// A deleted object exists again: an earlier attempt has brought it back, or someone has made another.
    fn compare(&mut self, effect: &NetEffect<'_>, current: &ObjectHistory) {
        let earlier = Self::earlier(effect);
        let is_uid = |value: &Scalar| value.as_str().is_some_and(|text| self.plan.former_uids.contains_key(text));
        let differs = |edit: &FieldEdit| {
            let is_incidental = is_incidental(&edit.path) || volumes::is_added(current, &edit.path);
            is_visible(&edit.path) && !is_incidental && !edit.from.as_ref().is_some_and(is_uid)
        };
        let changed: Vec<FieldEdit> = differences(&earlier, &current.fields).into_iter().filter(differs).collect();
        if !changed.is_empty() {
            let fields = named(changed.iter().map(|edit| &*edit.path));
            let mut line = format!("{} exists again, with another {fields}", current.name);
            // To delete anything else could stop pods, take data along, or break a release.
            if matches!(current.name.short_kind(), SECRET | "ConfigMap") && !releases::is_record(&current.name) {
                line += "; for the earlier one, delete this and run: skein undo ";
                line += &self.operation.id;
            }
            self.plan.leave(&current.name, line);
        } else if current.owners().is_empty() && !effect.first.owners().is_empty() {
            let mut desired = current.fields.clone();
            desired.extend(earlier.into_iter().filter(|(path, _)| is_owner_reference(path)));
            self.step(UndoAction::Change, current, desired, current);
        }
    }

    fn delete(&mut self, effect: &NetEffect<'_>, current: &ObjectHistory) {
        let created: FieldValues = effect
            .edits
            .iter()
            .filter_map(|field_edit| Some((field_edit.path.clone(), field_edit.to.clone()?)))
            .collect();
        let later = current
            .writes
            .iter()
            .filter(|write| write.session.as_ref().is_some_and(|session| session.id != self.operation.id));
        let touched: BTreeSet<&str> = later.flat_map(|write| &write.edits).map(|edit| &*edit.path).collect();
        let counts = |path: &&str| touched.contains(path) && is_visible(path) && !is_incidental(path);
        let differences = differences(&created, &current.fields);
        let changed: Vec<&str> = differences.iter().map(|edit| &*edit.path).filter(counts).collect();
        if changed.is_empty() {
            return self.step(UndoAction::Delete, current, FieldValues::new(), current);
        }
        if created.contains_key(WHOLE_BODY) {
            let reason = "it was written since, and its first (content) is not kept to compare with";
            return self.plan.missing.push(format!("{} is not deleted: {reason}", current.name));
        }
        let fields = named(changed.into_iter());
        self.plan.leave(&current.name, format!("{} is not deleted: {fields} was changed since", current.name));
    }

    fn change(&mut self, effect: &NetEffect<'_>, current: &ObjectHistory) {
        // Only its deletion could empty the claim again, and the operation has not created it.
        if current.name.is_claim() && effect.edits.iter().any(|edit| edit.path.contains(FILLED_ANNOTATION)) {
            let next = "to give that up, delete the claim";
            let message = format!("{} keeps the data that it was filled with; {next}", current.name);
            return self.plan.leave(&current.name, message);
        }
        let (mut desired, mut since, mut lost) = (current.fields.clone(), Vec::new(), Vec::new());
        for FieldEdit { path, from, to } in &effect.edits {
            let now = current.fields.get(path);
            let is_as = |value: &Option<Scalar>| match is_element(path) && from.is_some() != to.is_some() {
                true => now.is_some() == value.is_some(),
                false => is_same(now, value.as_ref()),
            };
            match from {
                Some(from) if !is_kept(from) => lost.push(&**path),
                _ if is_as(from) => {}
                _ if is_as(to) => set(&mut desired, path, from.clone()),
                _ => since.push(&**path),
            }
        }
        // An element that was added stays whole if any of its fields has to.
        let added = effect.edits.iter().filter(|edit| edit.from.is_none() && is_element(&edit.path));
        for FieldEdit { path: element, .. } in added {
            let is_within = |path: &str| path.starts_with(&**element);
            if desired.keys().any(|path| is_within(path)) {
                let whole = current.fields.iter().filter(|(path, _)| is_within(path));
                desired.extend(whole.map(|(path, value)| (path.clone(), value.clone())));
                since.retain(|path| !is_within(path));
                since.push(element);
            }
        }
        let name = &current.name;
        [&mut since, &mut lost].into_iter().for_each(|paths| paths.retain(|path| is_visible(path)));
        if !since.is_empty() {
            self.changed_since.extend(since.iter().any(|path| path.starts_with("spec.template")).then(|| name.clone()));
            self.plan.leave(name, format!("{name}: {} was changed since", named(since.into_iter())));
        }
        if !lost.is_empty() {
            self.plan.missing.push(format!("{name}: the replaced value of {} is not kept", named(lost.into_iter())));
        }
        if differences(&current.fields, &desired).iter().any(|edit| is_visible(&edit.path)) {
            self.step(UndoAction::Change, current, desired, effect.last);
        }
    }

    fn finish(mut self) -> UndoPlan {
        self.keep_edited_sources();
        self.bring_needed_secrets();
        self.hold_images();
        self.mark_directories();
        self.keep_later_revisions();
        self.keep_what_is_used();
        self.keep_containers();
        self.need_containers();
        self.relink_dependents();
        self.name_volumes();
        self.warn_of_deleted_volumes();
        self.warn_of_later_data();
        self.warn_of_running_pods();
        self.warn_of_mismatched_sources();
        let has_deletions = self.operation.parts.values().any(|part| part.deletes);
        if has_deletions && self.history.may_lack_part_of(self.operation) {
            self.plan.missing.push("the trash has already dropped a part of what was deleted then".to_owned());
        }
        order::sort(&mut self.plan.steps);
        self.plan
    }

    fn names(&self, action: UndoAction) -> BTreeSet<ObjectName> {
        self.plan.steps.iter().filter(|step| step.action == action).map(|step| step.name.clone()).collect()
    }

    /// Dependents that the collector has not reached yet must name their owners' new uids.
    fn relink_dependents(&mut self) {
        let (coming, changing) = (self.names(UndoAction::Create), self.names(UndoAction::Change));
        if coming.is_empty() {
            return;
        }
        let history = self.history;
        let stays = |object_history: &&ObjectHistory| {
            object_history.deleted_ms.is_none()
                && !coming.contains(&object_history.name)
                && !changing.contains(&object_history.name)
        };
        for object in history
            .objects
            .iter()
            .filter(stays)
            .filter(|object_history| immutability_reason(&object_history.key).is_none())
        {
            let returns = |uid: &String| self.plan.former_uids.get(uid).is_some_and(|owner| coming.contains(owner));
            if object.owners().iter().any(returns) {
                self.step(UndoAction::Change, object, object.fields.clone(), object);
            }
        }
    }
}

impl ObjectHistory {
    /// Why these fields of a deleted object cannot return, if that is so.
    pub(crate) fn incomplete_reason(&self, fields: &FieldValues) -> Option<String> {
        let lost: Vec<&str> = fields
            .iter()
            .filter(|(path, scalar)| is_visible(path) && !is_kept(scalar))
            .map(|(path, _)| &**path)
            .collect();
        let reason = match self.key.kind().as_str() {
            SECRET => "a key rotation dropped it, or it was replaced",
            _ => "it was replaced, or had reached none of the machines that were asked",
        };
        (!lost.is_empty()).then(|| format!("the value of {} is gone: {reason}", named(lost.into_iter())))
    }
}

/// Whether a field may differ between incarnations of what a person would call the same object.
fn is_incidental(path: &str) -> bool {
    let is_allocated = path.starts_with("spec.clusterIP") || path.ends_with(".nodePort");
    is_owner_reference(path) || is_element(path) || is_allocated || is_volume_mark(path)
}

/// The namespace and the definition that an object ends with.
fn containers(name: &ObjectName) -> impl Iterator<Item = ObjectName> {
    let root = |kind, name: &str| ObjectName {
        kind: skein_crdt_state::Kind::new(kind),
        namespace: String::new(),
        name: name.to_owned(),
    };
    let is_defined = custom::is_custom(&name.kind) && name.kind.as_str() != DEFINITION_KIND;
    let namespace = (!name.namespace.is_empty()).then(|| root(NAMESPACE, &name.namespace));
    namespace.into_iter().chain(is_defined.then(|| root(DEFINITION_KIND, name.kind.as_str())))
}

fn named<'a>(paths: impl ExactSizeIterator<Item = &'a str>) -> String {
    let more = paths.len().saturating_sub(MAX_NAMED);
    let named = paths.take(MAX_NAMED).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

impl From<&UndoStep> for ObjectChange {
    fn from(step: &UndoStep) -> Self {
        let edits =
            if step.action == UndoAction::Change { differences(&step.found, &step.desired) } else { Vec::new() };
        change(step.action, &step.name, &edits)
    }
}
