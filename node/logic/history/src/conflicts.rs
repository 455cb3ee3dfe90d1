//! Lists the work that merges have discarded, and that the user has yet to decide about.
//!
//! A merge never waits for a person: it picks a winner for each field. [`list`] finds what lost, and groups it into one
//! [`ApplicationConflict`] per [application](ApplicationIndex), since the objects of an application make sense only together.
//! `skein conflicts` shows that list through [`report`], and `resolve` computes the writes that choose one side. The
//! leader calls [`obsolete`] and [`surplus`] to clean up the [saved versions](saved), which are objects as they were
//! before a merge.
//!
//! 1. A conflict follows from replicated state alone: from concurrent values, repairs and saved versions. So all nodes
//!    list the same conflicts.
//! 2. A *side* is what one node had before the merge. Nodes that had the same are one side.
//! 3. A value that somebody has replaced after seeing it no longer counts as discarded. Data and deleted work stay
//!    listed until the user decides.

mod applications;
mod discards;
pub mod report;
mod resolve;
mod revisions;
mod sides;

use std::collections::{BTreeMap, BTreeSet};

use skein_crdt_state::{ObjectKey, ObjectState, Store};
use skein_model::conflicts as fields;
use skein_model::conflicts::repair::RepairOutcome;
use skein_model::conflicts::saved::{self, OverruledChange, SaveCause, SavedVersion};
use skein_model::objects::volume_claim::VOLUME_CLAIM_KIND;
use skein_model::objects::volume_claim::revival::RevivalSource;
use skein_model::session::{id_of, is_recorded};
use skein_primitives::NodeId;

pub use self::applications::ApplicationIndex;
pub use self::discards::{overruled, unseen_work};
pub use self::resolve::{ConfirmedValues, DesiredValues};
pub use self::revisions::{HelmRecords, HelmRevision};
pub use self::sides::ConflictSide;
use crate::kinds::{NAMESPACE, ObjectName, is_derived};

/// Why the API would reject each object that a merge has made invalid, and that is not repaired yet.
pub type InvalidObjects = BTreeMap<ObjectKey, String>;

#[derive(Debug, Clone)]
pub struct ApplicationConflict {
    /// See [`ApplicationIndex::name_of`].
    pub application: String,
    /// Its objects of which something is discarded, by key.
    pub objects: Vec<ContestedObject>,
    /// All its live objects.
    pub members: BTreeSet<ObjectKey>,
    /// The versions of its objects that nodes have saved, the oldest first.
    pub saved: Vec<SavedVersion>,
    pub sides: Vec<ConflictSide>,
}

/// An object of which something is discarded.
#[derive(Debug, Clone)]
pub struct ContestedObject {
    pub key: ObjectKey,
    pub name: ObjectName,
    pub discards: Vec<DiscardedWork>,
}

/// One way in which an object has lost work.
#[derive(Debug, Clone, PartialEq)]
pub enum DiscardedWork {
    /// A field has concurrent values.
    Value(Box<fields::FieldConflict>),
    /// A change that this node had has no effect.
    Overruled(NodeId, OverruledChange),
    /// The merge is invalid, for this reason.
    Invalid(String),
    /// The merge was invalid, and has been repaired.
    Repaired(RepairOutcome),
    /// This node has a directory with the claim's data, but pods use another node's.
    Dir(NodeId),
    /// A deletion had not seen the work that `holder` had.
    Deleted { holder: NodeId, deleter: Option<NodeId> },
    /// This command has begun to resolve the conflict, and has not finished.
    Interrupted(String),
}

impl ApplicationConflict {
    /// Changes whenever the saved versions or the concurrent values do. A resolution names this version, so that it
    /// applies only to what the user was shown.
    pub fn version(&self) -> String {
        let values = self.objects.iter().flat_map(|object| &object.discards).filter_map(DiscardedWork::field);
        let writes =
            values.flat_map(|field| field.lost.iter().chain([&field.kept])).map(|value| value.write.to_string());
        id_of((self.id() + writes.collect::<String>().as_str()).as_bytes())
    }

    /// Stays the same while a resolution is under way.
    pub fn id(&self) -> String {
        let keys: String = self.saved.iter().map(|saved| saved.key.to_string()).collect();
        id_of(format!("{}{keys}", self.application).as_bytes())
    }
}

impl DiscardedWork {
    /// Set for concurrent values.
    pub fn field(&self) -> Option<&fields::FieldConflict> {
        if let DiscardedWork::Value(field) = self { Some(field) } else { None }
    }
}

/// All conflicts, by application. This is cheap if there are none.
pub fn list(store: &Store, invalid: &InvalidObjects) -> Vec<ApplicationConflict> {
    let saved = SavedVersion::all(store);
    let mut scopes: BTreeMap<Option<ObjectKey>, ApplicationIndex> = BTreeMap::new();
    let mut conflicts: BTreeMap<String, ApplicationConflict> = BTreeMap::new();
    let recorded: BTreeMap<&ObjectKey, &str> = saved.iter().filter_map(recorded_application).collect();
    for (key, discards) in discards(store, &saved, invalid) {
        let applications = scopes
            .entry(live_namespace_of(store, &key))
            .or_insert_with_key(|namespace| within(store, namespace.as_ref()));
        let Some(application) = recorded.get(&key).copied().or(applications.name_of(&key)).map(str::to_owned) else {
            continue;
        };
        let conflict = conflicts.entry(application.clone()).or_insert_with(|| ApplicationConflict {
            application,
            objects: Vec::new(),
            members: BTreeSet::new(),
            saved: Vec::new(),
            sides: Vec::new(),
        });
        conflict.members.extend(applications.members(&conflict.application).cloned());
        conflict.objects.push(ContestedObject { name: ObjectName::from_key(&key), key, discards });
    }
    for conflict in conflicts.values_mut() {
        conflict.saved = saved.iter().filter(|version| belongs_to(version, conflict)).cloned().collect();
        conflict.sides = sides::from_conflict(conflict);
    }
    conflicts.into_values().collect()
}

fn belongs_to(version: &SavedVersion, conflict: &ApplicationConflict) -> bool {
    if let Some(deletion) = version.deletion() {
        return deletion.application == conflict.application;
    }
    let key = &version.summary.object;
    conflict.members.contains(key) || conflict.objects.iter().any(|object| object.key == *key)
}

/// A saved version's object, and the application that the version has recorded for it. The object may be gone, and then
/// its application cannot be worked out any more.
fn recorded_application(version: &SavedVersion) -> Option<(&ObjectKey, &str)> {
    let application = match version.deletion() {
        Some(deletion) => &deletion.application,
        None => &version.resolving.as_ref()?.application,
    };
    Some((&version.summary.object, application))
}

/// The current incarnation of an object's namespace, which may have been deleted and created again.
fn live_namespace_of(store: &Store, key: &ObjectKey) -> Option<ObjectKey> {
    let namespace = key.owner().filter(|owner| owner.kind().as_str() == NAMESPACE)?;
    Some(store.current_incarnation(&namespace.name_key()).unwrap_or(namespace))
}

/// The applications in a namespace, or outside any.
pub fn within(store: &Store, namespace: Option<&ObjectKey>) -> ApplicationIndex {
    match namespace {
        Some(namespace) => ApplicationIndex::from_objects(store.children(namespace).map(|object| &**object)),
        None => {
            let cluster_scoped = store.objects().filter(|object| object.key().segments().len() == 1);
            ApplicationIndex::from_objects(cluster_scoped.map(|object| &**object))
        }
    }
}

/// The live object with the namespace and the name of a key.
fn live_object_named_like<'a>(store: &'a Store, key: &ObjectKey) -> Option<&'a ObjectState> {
    let name = match live_namespace_of(store, key) {
        Some(namespace) => namespace.name_of_child(key.kind(), key.name()),
        None => key.name_key(),
    };
    store.object(&store.current_incarnation(&name)?).map(|object| &**object)
}

/// What is discarded of each object.
fn discards(
    store: &Store,
    saved: &[SavedVersion],
    invalid: &InvalidObjects,
) -> BTreeMap<ObjectKey, Vec<DiscardedWork>> {
    let mut by_object: BTreeMap<ObjectKey, Vec<DiscardedWork>> = BTreeMap::new();
    for object in store.objects() {
        let key = object.key();
        let may_conflict = object.has_rivals() || skein_model::custom::is_custom(key.kind());
        if !may_conflict || is_derived(key) || !is_recorded(key.kind()) {
            continue;
        }
        let values = fields::from_store(store, object).into_iter().map(|field| DiscardedWork::Value(Box::new(field)));
        by_object.entry(object.key().clone()).or_default().extend(values);
    }
    for (key, reason) in invalid {
        by_object.entry(key.clone()).or_default().push(DiscardedWork::Invalid(reason.clone()));
    }
    for version in saved {
        let object_discards = by_object.entry(version.summary.object.clone()).or_default();
        for discard in discards_only_in(store, version, saved) {
            if !object_discards.contains(&discard) {
                object_discards.push(discard);
            }
        }
    }
    by_object.retain(|_, discards| !discards.is_empty());
    by_object
}

/// What only a saved version shows to be discarded.
fn discards_only_in(store: &Store, version: &SavedVersion, all: &[SavedVersion]) -> Vec<DiscardedWork> {
    let (key, node) = (&version.summary.object, version.summary.node);
    let mut discards = Vec::new();
    if let Some(resolving) = &version.resolving {
        discards.push(DiscardedWork::Interrupted(resolving.command.clone()));
    }
    match &version.summary.cause {
        SaveCause::Deletion(deletion) => {
            let is_restored = live_object_named_like(store, key).is_some_and(|object| match key.kind().as_str() {
                VOLUME_CLAIM_KIND => RevivalSource::from_claim(object).is_some_and(|revived| revived.from == *key),
                _ => {
                    saved::digest(&saved::current_fields(store, object)) == deletion.digest
                        && !has_lost_in_merge(key, all)
                }
            });
            if deletion.saved_with.is_none() && store.is_over(key) && !is_restored {
                discards.push(DiscardedWork::Deleted { holder: node, deleter: deletion.deleter });
            }
        }
        SaveCause::Merge(merge) => {
            // The saved version may have arrived before the changes that caused it.
            let Some(object) = store.object(key).filter(|object| merge.has_reached(object)) else { return discards };
            for overruled in merge.overruled.iter().filter(|overruled| overruled.stands(object)) {
                discards.push(DiscardedWork::Overruled(node, overruled.clone()));
            }
            if let Some(repair) = RepairOutcome::from_object(object) {
                discards.push(DiscardedWork::Repaired(repair));
            }
            if version.summary.has_data {
                discards.push(DiscardedWork::Dir(node));
            }
        }
    }
    discards
}

/// Whether a merge had discarded values of an object before its deletion arrived. The recreated object has only the winning ones.
fn has_lost_in_merge(key: &ObjectKey, all: &[SavedVersion]) -> bool {
    all.iter().any(|version| version.merge().is_some() && version.summary.object == *key)
}

/// The saved versions that no conflict needs any more.
pub fn obsolete<'a>(store: &Store, saved: &'a [SavedVersion], invalid: &InvalidObjects) -> Vec<&'a SavedVersion> {
    let (unresolved, mut resolved): (Vec<&SavedVersion>, Vec<&SavedVersion>) =
        saved.iter().partition(|version| is_unresolved(store, version, saved, invalid));
    let deleted_applications: BTreeSet<&str> =
        unresolved.iter().filter_map(|version| Some(version.deletion()?.application.as_str())).collect();
    let contested: BTreeSet<&ObjectKey> = unresolved.iter().map(|version| &version.summary.object).collect();

    resolved.retain(|version| {
        let Some(deletion) = version.deletion() else {
            // A side that lost nothing of an object must still be told apart from the side that did.
            return !contested.contains(&version.summary.object);
        };
        // The version that this one was saved with may not have reached this node yet.
        let awaits_other_version = deletion
            .saved_with
            .as_ref()
            .is_some_and(|key| !store.is_over(key) && saved.iter().all(|other| other.key != *key));
        !deleted_applications.contains(deletion.application.as_str()) && !awaits_other_version
    });
    resolved
}

/// Whether the object of a saved version still has a conflict, or may have one.
fn is_unresolved(store: &Store, version: &SavedVersion, all: &[SavedVersion], invalid: &InvalidObjects) -> bool {
    let key = &version.summary.object;
    let object = store.object(key);
    // This node cannot tell until it has the merge or the deletion that led to the saved version.
    let is_store_behind = match (&version.summary.cause, object) {
        (SaveCause::Merge(merge), Some(object)) => !merge.has_reached(object),
        _ => !store.is_over(key),
    };
    is_store_behind
        || invalid.contains_key(key)
        || object.is_some_and(|object| !fields::from_store(store, object).is_empty())
        || !discards_only_in(store, version, all).is_empty()
}

/// The saved versions whose contents must be dropped to stay within [`saved::MAX_BYTES`]. The namespace with the most
/// bytes loses its oldest version first.
pub fn surplus(saved: &[SavedVersion], max_bytes: usize) -> Vec<&SavedVersion> {
    let mut by_namespace: BTreeMap<Option<&str>, (usize, Vec<&SavedVersion>)> = BTreeMap::new();
    for version in saved.iter().rev().filter(|version| version.bytes > 0) {
        let (bytes, versions) = by_namespace.entry(version.summary.object.namespace()).or_default();
        *bytes += version.bytes;
        versions.push(version);
    }
    let mut total: usize = saved.iter().map(|version| version.bytes).sum();
    let mut dropped = Vec::new();
    while total > max_bytes
        && let Some((bytes, versions)) = by_namespace.values_mut().max_by_key(|(bytes, _)| *bytes)
        && let Some(oldest) = versions.pop()
    {
        *bytes -= oldest.bytes;
        total -= oldest.bytes;
        dropped.push(oldest);
    }
    dropped
}
