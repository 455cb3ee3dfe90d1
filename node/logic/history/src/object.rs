//! One incarnation of an object as the history sees it: its fields, and its writes with their edits.
//!
//! A custom object's body is stored as one value. Here it is taken apart, so that all kinds are compared field by field.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_crdt_state::blob::BlobId;
use skein_crdt_state::layout::NOTE_PREFIX;
use skein_crdt_state::object::{FORGOTTEN, FieldEdit, PastChange, field_edits};
use skein_crdt_state::store::DELETION_NOTE;
use skein_crdt_state::{ChangeMessage, Hlc, LeafPath, ManagerOperation, ObjectKey, Scalar, WriteId, path};
use skein_model::conflicts::grants;
use skein_model::custom::{self, BODY};
use skein_model::session::SessionInfo;
use skein_primitives::NodeId;

use crate::fields::{DELETION_TIMESTAMP, FieldValues, set};
use crate::kinds::ObjectName;
use crate::trash::{EntryContent, ExternalValues};

/// The note with the reason of an automatic rollback.
const ROLLBACK_NOTE: &str = "$rollback";
/// Stands for all fields of a body that is not kept.
pub(crate) const WHOLE_BODY: &str = "(content)";
/// Below so many levels, or so many bytes of path, a part of a body counts as one field.
const MAX_BODY_DEPTH: usize = 12;
const MAX_BODY_PATH_BYTES: usize = 512;

/// One change of an object.
#[derive(Debug, Clone)]
pub struct ObjectWrite {
    /// Its hash.
    pub id: WriteId,
    /// When it was made.
    pub stamp: Hlc,
    /// The node that made it.
    pub node: NodeId,
    /// Its [`ChangeMessage`].
    pub message: String,
    pub(crate) session: Option<SessionInfo>,
    pub(crate) is_creation: bool,
    pub(crate) dependencies: Vec<WriteId>,
    pub(crate) edits: Vec<FieldEdit>,
}

impl ObjectWrite {
    pub(crate) fn message(&self) -> ChangeMessage<'_> {
        ChangeMessage::parse(&self.message)
    }

    fn sets(&self, path: &str) -> Option<&Scalar> {
        self.edits.iter().rfind(|edit| &*edit.path == path)?.to.as_ref()
    }

    /// Whether it removes a finalizer. Removing the last one is the deletion itself.
    pub(crate) fn removes_finalizer(&self) -> bool {
        self.edits.iter().any(|edit| edit.path.contains("finalizer") || &*edit.path == DELETION_NOTE)
    }

    /// Why skein rolled the object back, if this write did.
    pub(crate) fn rollback(&self) -> Option<&str> {
        self.sets(ROLLBACK_NOTE).filter(|_| self.message().is_by_skein())?.as_str()
    }

    /// Its tool, and how that wrote.
    pub(crate) fn manager(&self) -> (String, ManagerOperation) {
        let message = self.message();
        (message.manager.to_owned(), message.operation)
    }
}

/// An object that exists or is in the trash.
#[derive(Debug, Clone)]
pub struct ObjectHistory {
    pub key: ObjectKey,
    pub name: ObjectName,
    /// When it was deleted, in Unix milliseconds; `None` if it exists.
    pub deleted_ms: Option<u64>,
    /// Its last fields, hidden ones too.
    pub fields: FieldValues,
    /// Its size in the trash.
    pub(crate) bytes: usize,
    /// Whether it has had changes that are not kept.
    pub(crate) has_gaps: bool,
    pub(crate) authors: BTreeMap<LeafPath, WriteId>,
    /// In causal order.
    pub(crate) writes: Vec<ObjectWrite>,
}

impl ObjectHistory {
    pub(crate) fn new(key: ObjectKey, EntryContent { leaves, changes }: EntryContent, values: &ExternalValues) -> Self {
        let resolve = |value: Scalar| match &value {
            Scalar::Blob(blob) => values.get(&blob.id).map_or(value, |text| Scalar::External(text.clone())),
            _ => value,
        };
        let edits =
            field_edits(&changes, |path, winner, others| grants::in_force_among(key.kind(), path, winner, others));
        let mut object = ObjectHistory {
            name: ObjectName::from_key(&key),
            key,
            deleted_ms: None,
            bytes: 0,
            has_gaps: false,
            authors: leaves.iter().map(|(path, (_, write))| (path.clone(), *write)).collect(),
            fields: leaves.into_iter().map(|(path, (value, _))| (path, resolve(value))).collect(),
            writes: changes.into_iter().zip(edits).map(|(change, edits)| write(change, edits)).collect(),
        };
        if custom::is_custom(object.key.kind()) {
            object.take_body_apart(values);
        }
        for edit in object.writes.iter_mut().flat_map(|write| &mut write.edits) {
            (edit.from, edit.to) = (edit.from.take().map(resolve), edit.to.take().map(resolve));
        }
        object
    }

    /// An object that is not stored, and follows from another.
    pub(crate) fn implied(key: ObjectKey, deleted_ms: Option<u64>, fields: FieldValues) -> Self {
        let name = ObjectName::from_key(&key);
        ObjectHistory {
            key,
            name,
            deleted_ms,
            fields,
            bytes: 0,
            has_gaps: false,
            authors: BTreeMap::new(),
            writes: Vec::new(),
        }
    }

    /// The tool that has written a field's value, if that write is kept.
    pub fn manager_of(&self, path: &str) -> Option<&str> {
        let id = self.authors.get(path)?;
        self.writes.iter().find(|write| write.id == *id).map(|write| write.message().manager)
    }

    /// The message of its creation.
    pub(crate) fn creation(&self) -> Option<&str> {
        self.writes.iter().find(|write| write.is_creation).map(|write| &*write.message)
    }

    /// Whether one of its writes is known to have seen another.
    pub(crate) fn follows(&self, later: &ObjectWrite, earlier: &ObjectWrite) -> bool {
        let mut seen: BTreeSet<&WriteId> = later.dependencies.iter().collect();
        for write in self.writes.iter().rev() {
            if seen.contains(&write.id) {
                seen.extend(&write.dependencies);
            }
        }
        seen.contains(&earlier.id)
    }

    /// The write that asked for its deletion, if that is known.
    pub(crate) fn deletion(&self) -> Option<usize> {
        let marked = || self.writes.iter().rposition(|write| write.sets(DELETION_NOTE).is_some());
        let requested = self.writes.iter().position(|write| write.sets(DELETION_TIMESTAMP).is_some());
        requested.or_else(|| self.deleted_ms.and_then(|_| marked()))
    }

    /// The writes by which people deleted it without having seen another deletion. Each side of a partition may have one.
    pub(crate) fn independent_deletions(&self) -> Vec<&ObjectWrite> {
        let deletes = |write: &&ObjectWrite| {
            write.sets(DELETION_TIMESTAMP).is_some()
                || (self.deleted_ms.is_some() && write.sets(DELETION_NOTE).is_some())
        };
        let all = Vec::from_iter(self.writes.iter().filter(deletes));
        let is_independent = |write: &&ObjectWrite| all.iter().all(|other| !self.follows(write, other));
        all.iter().copied().filter(|write| write.session.is_some()).filter(is_independent).collect()
    }

    /// Whether it is deleted, or being deleted.
    pub fn is_ending(&self) -> bool {
        self.deleted_ms.is_some() || self.fields.contains_key(DELETION_TIMESTAMP)
    }

    /// Its fields before its deletion began, which removes finalizers.
    pub(crate) fn before_deletion(&self) -> FieldValues {
        let mut fields = self.fields.clone();
        let since = self.writes[self.deletion().unwrap_or(self.writes.len())..].iter();
        for edit in since.flat_map(|write| &write.edits).filter(|edit| edit.path.contains("finalizer")).rev() {
            set(&mut fields, &edit.path, edit.from.clone().filter(is_kept));
        }
        fields.retain(|path, _| !path.starts_with("metadata.deletion"));
        fields
    }

    /// The uids of its owners.
    pub(crate) fn owners(&self) -> Vec<String> {
        let references = self.fields.iter().filter(|(path, _)| is_owner_reference(path));
        let object = skein_crdt_state::layout::unflatten(references);
        let owners = skein_values::json::elements(&object["metadata"]["ownerReferences"]);
        owners.filter_map(|owner| Some(owner["uid"].as_str()?.to_owned())).collect()
    }

    fn take_body_apart(&mut self, values: &ExternalValues) {
        let text = self.fields.remove(BODY).and_then(|body| text_of(&body).map(str::to_owned));
        let mut line = text.map_or_else(Vec::new, |text| custom::line_of_bodies(&text)).into_iter();
        let current = line.next();
        self.fields.extend(current.as_ref().map_or_else(|| [(WHOLE_BODY.into(), FORGOTTEN)].into(), flat));
        // A long body is discarded when it is replaced, but the current one remembers its predecessors.
        let mut existing: BTreeMap<BlobId, Value> = BTreeMap::new();
        let mut next = self.authors.remove(BODY).and_then(|id| self.writes.iter().find(|write| write.id == id));
        while let Some((write, earlier)) = next.zip(line.next()) {
            let from = write.edits.iter().find(|edit| &*edit.path == BODY).and_then(|edit| edit.from.as_ref());
            if let Some(Scalar::Blob(blob)) = from.filter(|from| **from != FORGOTTEN) {
                existing.insert(blob.id, earlier);
            }
            next = from.and_then(|from| self.writes.iter().find(|write| write.sets(BODY) == Some(from)));
        }
        let read = |text: &str| custom::line_of_bodies(text).into_iter().next();
        let body = |value: &Option<Scalar>| match value {
            None => Some(FieldValues::new()),
            Some(Scalar::Blob(blob)) => {
                existing.get(&blob.id).cloned().or_else(|| read(values.get(&blob.id)?)).as_ref().map(flat)
            }
            Some(value) => read(text_of(value)?).as_ref().map(flat),
        };
        for write in &mut self.writes {
            let Some(place) = write.edits.iter().position(|edit| &*edit.path == BODY) else { continue };
            let FieldEdit { from, to, .. } = write.edits.remove(place);
            let edits = match body(&from).zip(body(&to)) {
                Some((from, to)) => differences(&from, &to),
                None => vec![FieldEdit { path: WHOLE_BODY.into(), from: from.and(Some(FORGOTTEN)), to }],
            };
            let stands =
                edits.iter().filter(|edit| edit.to.is_some() && edit.to.as_ref() == self.fields.get(&edit.path));
            self.authors.extend(stands.map(|edit| (edit.path.clone(), write.id)));
            write.edits.extend(edits);
        }
    }
}

fn write(change: PastChange, edits: Vec<FieldEdit>) -> ObjectWrite {
    let PastChange { id, stamp, node, message, dependencies, .. } = change;
    let session = SessionInfo::parse(ChangeMessage::parse(&message).session);
    ObjectWrite { id, stamp, node, session, message, is_creation: dependencies.is_empty(), dependencies, edits }
}

/// Whether users write a field, and see it in a manifest.
pub(crate) fn is_visible(path: &str) -> bool {
    let is_status = path.strip_prefix("status").is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
    // The API writes it anew for whichever template an undo brings back.
    let is_admission =
        path.starts_with("metadata.annotations") && path.contains(skein_model::objects::admitted::ANNOTATION);
    !(is_admission
        || path.starts_with(NOTE_PREFIX)
        || is_status
        || path.starts_with("metadata.deletion")
        || path == "metadata")
}

pub(crate) fn is_owner_reference(path: &str) -> bool {
    path.starts_with("metadata.ownerReferences")
}

/// Whether a path names an element of a keyed list. Its value is only its place in the list.
pub(crate) fn is_element(path: &str) -> bool {
    path.ends_with(']') && matches!(path::parse(path).as_deref(), Some([.., path::PathStep::Element(_)]))
}

pub(crate) fn is_kept(value: &Scalar) -> bool {
    !matches!(value, Scalar::Blob(_))
}

pub(crate) fn text_of(value: &Scalar) -> Option<&str> {
    if let Scalar::Str(text) | Scalar::External(text) = value { Some(text) } else { None }
}

/// Whether two values are equal, wherever they are stored.
pub(crate) fn is_same(a: Option<&Scalar>, b: Option<&Scalar>) -> bool {
    a == b || a.and_then(text_of).is_some_and(|text| Some(text) == b.and_then(text_of))
}

/// The edits from one set of fields to another, by path.
pub(crate) fn differences(from: &FieldValues, to: &FieldValues) -> Vec<FieldEdit> {
    let paths: BTreeSet<&LeafPath> = from.keys().chain(to.keys()).collect();
    let edit =
        |path: &LeafPath| FieldEdit { path: path.clone(), from: from.get(path).cloned(), to: to.get(path).cloned() };
    paths.into_iter().filter(|path| !is_same(from.get(*path), to.get(*path))).map(edit).collect()
}

fn flat(body: &Value) -> FieldValues {
    fn walk(path: String, value: &Value, depth: usize, fields: &mut FieldValues) {
        let fits = |name: &String| path.len() + name.len() < MAX_BODY_PATH_BYTES;
        let leaf = match value {
            Value::Object(map) if !map.is_empty() && depth < MAX_BODY_DEPTH && map.keys().all(fits) => {
                for (name, value) in map {
                    let mut below = path.clone();
                    path::push_field(&mut below, name);
                    walk(below, value, depth + 1, fields);
                }
                return;
            }
            Value::String(text) => Scalar::str(text),
            other => Scalar::Json(other.to_string().into()),
        };
        fields.insert(path.into(), leaf);
    }
    let mut fields = FieldValues::new();
    walk(String::new(), body, 0, &mut fields);
    fields
}

/// When an object's deletion began.
pub(crate) fn began_ms(object: &ObjectHistory) -> u64 {
    object.deletion().map(|write| object.writes[write].stamp.millis()).or(object.deleted_ms).unwrap_or(u64::MAX)
}
