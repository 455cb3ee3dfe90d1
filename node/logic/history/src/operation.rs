//! Operations: the writes of one command, and all that its deletions took along.
//!
//! Those are the contents of a namespace, the objects of a CustomResourceDefinition, the dependents of an owner, the claims and Secrets
//! that an operator deleted before removing its finalizer, and the claims that a StatefulSet deleted in a scale-down.
//! [`skein_model::session`] decides which writes are one command.
//!
//! If both sides of a partition delete an object, the deletion is a part of both operations. Otherwise one that replaces the object
//! would seem to have created it, and its undo would delete it.

mod cause;

use std::collections::BTreeMap;

use skein_crdt_state::object::FieldEdit;
use skein_crdt_state::{ClusterId, Hlc, LeafPath, ObjectKey};
use skein_model::custom::DEFINITION_KIND;
use skein_model::session::id_of;
use skein_primitives::NodeId;

use self::cause::{FinalizedObjects, scale_down_of};
use crate::fields::DELETION_TIMESTAMP;
use crate::kinds::{ObjectName, is_derived};
use crate::object::{ObjectHistory, ObjectWrite, began_ms, is_same, is_visible};

/// The longest chain of owners that a deletion is followed along.
const MAX_OWNERS: usize = 16;

/// What an operation did to one incarnation.
#[derive(Debug, Clone, Default)]
pub(crate) struct OperationPart {
    /// Its writes among the object's.
    pub(crate) writes: Vec<usize>,
    pub(crate) deletes: bool,
}

impl OperationPart {
    pub(crate) fn creates(&self, object: &ObjectHistory) -> bool {
        self.writes.iter().any(|write| object.writes[*write].is_creation)
    }

    /// The sum of its edits, by path.
    pub(crate) fn edits(&self, object: &ObjectHistory) -> Vec<FieldEdit> {
        let mut sum: BTreeMap<&LeafPath, FieldEdit> = BTreeMap::new();
        for edit in self.writes.iter().flat_map(|write| &object.writes[*write].edits) {
            sum.entry(&edit.path).or_insert_with(|| edit.clone()).to.clone_from(&edit.to);
        }
        sum.into_values().filter(|edit| !is_same(edit.from.as_ref(), edit.to.as_ref())).collect()
    }
}

/// One command's writes.
#[derive(Debug, Clone, Default)]
pub struct Operation {
    /// Its id, the same on every node.
    pub id: String,
    /// When it began.
    pub stamp: Hlc,
    /// Who made it; empty if that is unknown.
    pub user: String,
    /// Whether a person made it, or skein rolled back. The others are shown on request.
    pub is_persons: bool,
    /// See [`SessionInfo::computer`](crate::SessionInfo::computer).
    pub computer: Option<String>,
    pub(crate) tool: String,
    /// The start of its node's id.
    pub(crate) node: String,
    pub(crate) undoes: Option<String>,
    /// What it undid, or why skein made it.
    pub(crate) reason: Option<String>,
    /// By the objects' places in the history.
    pub(crate) parts: BTreeMap<usize, OperationPart>,
}

impl Operation {
    pub(crate) fn from_write(write: &ObjectWrite) -> Self {
        let (message, session) = (write.message(), write.session.as_ref());
        let undone = session.and_then(|session| session.undoes.as_ref());
        let rollback = write.rollback().map(|reason| format!("rollback: {reason}"));
        Operation {
            id: session.map_or_else(|| id_of(&write.id.0), |session| session.id.clone()),
            stamp: write.stamp,
            user: if rollback.is_some() { "skein" } else { message.user }.to_owned(),
            is_persons: session.is_some() || rollback.is_some(),
            computer: session.and_then(|session| session.computer.clone()),
            tool: if undone.is_some() { "skein" } else { message.manager }.to_owned(),
            node: session.map_or_else(|| hex::encode(write.node.0), |session| session.node.clone()),
            undoes: undone.cloned(),
            reason: undone.map(|id| format!("undo of {id}")).or(rollback),
            parts: BTreeMap::new(),
        }
    }

    pub(crate) fn is_at(&self, node: &NodeId) -> bool {
        !self.node.is_empty() && hex::encode(node.0).starts_with(&self.node)
    }
}

/// Finds what took an object along.
struct CascadeFinder<'a> {
    objects: &'a [ObjectHistory],
    by_key: BTreeMap<&'a ObjectKey, usize>,
    by_uid: BTreeMap<String, usize>,
    definitions: BTreeMap<&'a str, Vec<usize>>,
    finalized: FinalizedObjects<'a>,
}

impl<'a> CascadeFinder<'a> {
    /// Only objects that are deleted or terminating can be causes.
    fn new(objects: &'a [ObjectHistory], cluster: &ClusterId) -> Self {
        let (by_key, by_uid, definitions) = Default::default();
        let mut causes =
            CascadeFinder { objects, by_key, by_uid, definitions, finalized: FinalizedObjects::from_objects(objects) };
        for (place, object) in objects.iter().enumerate().filter(|(_, object)| is_ending(object)) {
            causes.by_key.insert(&object.key, place);
            causes.by_uid.insert(object.key.uid(cluster).to_string(), place);
            if object.key.kind().as_str() == DEFINITION_KIND {
                causes.definitions.entry(object.key.name()).or_default().push(place);
            }
        }
        causes
    }

    fn direct(&self, place: usize) -> Option<usize> {
        let object = &self.objects[place];
        let requested = object.deletion().map(|write| &object.writes[write]);
        // Nothing is known of the deletion of an object that only another implies.
        if object.writes.is_empty() || requested.is_some_and(|write| write.session.is_some()) {
            return None;
        }
        let at_ms = requested.map(|write| write.stamp.millis()).or(object.deleted_ms).unwrap_or(u64::MAX);
        let was_ending = |cause: &&usize| began_ms(&self.objects[**cause]) <= at_ms;
        let namespace = object.key.owner().and_then(|owner| self.by_key.get(&owner)).filter(was_ending);
        let is_present = |cause: &&usize| self.objects[**cause].deleted_ms.is_none_or(|ms| ms >= at_ms);
        let definitions = self.definitions.get(object.key.kind().as_str()).into_iter().flatten();
        // A dependent that still exists may have another owner, or be orphaned.
        let owners = if is_ending(object) && !self.by_uid.is_empty() { object.owners() } else { Vec::new() };
        let owners = owners.iter().filter_map(|uid| self.by_uid.get(uid)).filter(was_ending);
        let last_owner = owners.max_by_key(|cause| began_ms(&self.objects[**cause]));
        let container = last_owner.or(namespace).or(definitions.filter(was_ending).find(is_present));
        container.copied().or_else(|| self.finalized.cause_of(self.objects, object))
    }

    /// The object whose deletion ends this one, which may be itself. `None`: it stays.
    fn root(&self, place: usize) -> Option<usize> {
        let root = std::iter::successors(Some(place), |place| self.direct(*place)).take(MAX_OWNERS).last()?;
        is_ending(&self.objects[root]).then_some(root)
    }
}

fn is_ending(object: &ObjectHistory) -> bool {
    object.deleted_ms.is_some() || object.fields.contains_key(DELETION_TIMESTAMP)
}

/// The operations on these objects, oldest first.
pub(crate) fn from_objects(objects: &[ObjectHistory], cluster: &ClusterId) -> Vec<Operation> {
    let mut all: BTreeMap<(String, String), Operation> = BTreeMap::new();
    let mut note = |begun: Operation, place: usize, change: &dyn Fn(&mut OperationPart)| {
        let stamp = begun.stamp;
        let operation = all.entry((begun.id.clone(), begun.user.clone())).or_insert(begun);
        operation.stamp = operation.stamp.min(stamp);
        change(operation.parts.entry(place).or_default());
    };
    let causes = CascadeFinder::new(objects, cluster);
    for (place, object) in objects.iter().enumerate() {
        let deletion = object.deletion();
        for (number, write) in object.writes.iter().enumerate().filter(|(number, _)| Some(*number) != deletion) {
            if write.is_creation || write.edits.iter().any(|edit| is_visible(&edit.path)) {
                note(Operation::from_write(write), place, &|part| part.writes.push(number));
            }
        }
        let is_by_person = deletion.is_some_and(|write| object.writes[write].session.is_some());
        let is_kept = |_: &usize| {
            is_by_person || (!is_derived(&object.key) && crate::trash::takes(&object.key, object.creation()))
        };
        let Some(root) = causes.root(place).filter(is_kept).map(|root| &objects[root]) else { continue };
        let anonymous = || Operation {
            id: id_of(root.key.to_string().as_bytes()),
            stamp: Hlc::from_millis(began_ms(root)),
            ..Operation::default()
        };
        let cause = scale_down_of(objects, root).or(root.deletion().map(|write| &root.writes[write]));
        let begun = cause.map_or_else(anonymous, Operation::from_write);
        note(begun, place, &|part| part.deletes = true);
        for write in root.independent_deletions() {
            note(Operation::from_write(write), place, &|part| part.deletes = true);
        }
    }
    for place in 0..objects.len() {
        for (creation, predecessor) in unrecorded_replacements(objects, place) {
            note(Operation::from_write(creation), predecessor, &|part| part.deletes = true);
        }
    }
    let mut all: Vec<Operation> = all.into_values().collect();
    all.sort_by(|a, b| (a.stamp, &a.id).cmp(&(b.stamp, &b.id)));
    all
}

/// The creations of an object that compete with one that replaced its predecessor, each with that predecessor's index. They are
/// replacements too. Only their own side's trash has their deletions, and that side may be unreachable.
fn unrecorded_replacements(objects: &[ObjectHistory], index: usize) -> Vec<(&ObjectWrite, usize)> {
    let object = &objects[index];
    let creations = object.writes.iter().filter(|write| write.is_creation && write.session.is_some());
    if object.name.is_claim() || is_derived(&object.key) || creations.clone().count() < 2 {
        return Vec::new();
    }
    let is_namesake = |other: &ObjectHistory| other.name == object.name && other.key.owner() == object.key.owner();
    let Some(predecessor) = objects[..index].iter().rposition(is_namesake) else { return Vec::new() };
    let deletions = Vec::from_iter(objects[predecessor].independent_deletions().into_iter().map(Operation::from_write));
    let is_replacement = |creation: &ObjectWrite| {
        let id = Operation::from_write(creation).id;
        deletions.iter().any(|deletion| deletion.id == id)
    };
    if !creations.clone().any(is_replacement) {
        return Vec::new();
    }
    let lacks_deletion = |creation: &&ObjectWrite| {
        let node = Operation::from_write(creation).node;
        deletions.iter().all(|deletion| deletion.node != node)
    };
    creations.filter(lacks_deletion).map(|creation| (creation, predecessor)).collect()
}

/// An operation's parts by name, each name's in the order of its incarnations.
pub(crate) fn by_name<'a>(
    operation: &'a Operation,
    objects: &'a [ObjectHistory],
) -> BTreeMap<&'a ObjectName, Vec<(&'a ObjectHistory, &'a OperationPart)>> {
    let mut all: BTreeMap<&ObjectName, Vec<_>> = BTreeMap::new();
    for (place, part) in &operation.parts {
        all.entry(&objects[*place].name).or_default().push((&objects[*place], part));
    }
    all
}
