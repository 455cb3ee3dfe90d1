//! An object's past, field by field. It is read from the changes that compaction keeps; nothing merges by it.

use std::collections::{BTreeMap, BTreeSet};

use automerge::legacy::{Key, OpId, OpType};
use automerge::{Change, ExpandedChange};
use serde::{Deserialize, Serialize};
use skein_gossip::NodeId;

use super::{ObjectState, from_scalar};
use crate::blob::BlobRef;
use crate::{Hlc, LeafPath, Message, Scalar, WriteId, validation};

/// Stands for a value whose change was dropped. Like a replaced external value, it refers to nothing.
pub const FORGOTTEN: Scalar = Scalar::Blob(BlobRef { id: [0; 32], bytes: 0 });

/// A change without its signature, which can outlive its object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastChange {
    /// Its hash.
    pub id: WriteId,
    /// When it was made.
    pub stamp: Hlc,
    /// The node that made it.
    pub node: NodeId,
    /// Its [`Message`].
    pub message: String,
    /// The changes that it was built on; none if it created the object.
    pub dependencies: Vec<WriteId>,
    /// Its last operation's counter. Sorted by it, changes follow their dependencies.
    pub max_op: u64,
    chunk: Vec<u8>,
}

/// One write of one field. An external value, such as a Secret's, appears only as its salted hash.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldEdit {
    /// The field.
    pub path: LeafPath,
    /// The value that it replaced, or the latest of concurrent ones. `None` for a new field.
    pub from: Option<Scalar>,
    /// The new value; `None` if the field was removed.
    pub to: Option<Scalar>,
}

fn decode(chunk: &[u8]) -> Option<ExpandedChange> {
    validation::check_chunk(chunk).ok()?;
    // A peer may have sent it.
    std::panic::catch_unwind(|| Some(Change::from_bytes(chunk.to_vec()).ok()?.decode())).ok()?
}

/// The edits of each of an object's changes, which are in causal order.
#[must_use]
pub fn field_edits(changes: &[PastChange]) -> Vec<Vec<FieldEdit>> {
    let mut written: BTreeMap<OpId, (Hlc, Scalar)> = BTreeMap::new();
    let mut edits_of = |change: &PastChange| {
        let Some(expanded) = decode(&change.chunk) else { return Vec::new() };
        let mut edits = Vec::with_capacity(expanded.operations.len());
        for (operation, counter) in expanded.operations.iter().zip(expanded.start_op.get()..) {
            let Key::Map(path) = &operation.key else { continue };
            let to = if let OpType::Put(value) = &operation.action { from_scalar(value) } else { None };
            let replaced = operation.pred.iter().map(|id| written.get(id).cloned().unwrap_or((Hlc(0), FORGOTTEN)));
            let from = replaced.max_by_key(|(stamp, _)| *stamp).map(|(_, value)| value);
            written.extend(to.clone().map(|value| (OpId::new(counter, &expanded.actor_id), (change.stamp, value))));
            edits.push(FieldEdit { path: path.as_str().into(), from, to });
        }
        edits
    };
    changes.iter().map(&mut edits_of).collect()
}

impl ObjectState {
    /// The changes that are kept, in causal order.
    #[must_use]
    pub fn past_changes(&self) -> Vec<PastChange> {
        let past = self.changes_since(&[]).into_iter().map(|change| PastChange {
            id: change.id,
            stamp: change.stamp,
            node: change.envelope.author(),
            message: change.message.clone(),
            dependencies: change.deps.clone(),
            max_op: change.max_op,
            chunk: change.chunk().to_vec(),
        });
        past.collect()
    }

    /// What an undo needs, however often controllers have written since: the last `count` changes by people, and those whose values
    /// they replaced.
    pub(super) fn changes_for_undo(&self, count: usize) -> BTreeSet<WriteId> {
        let in_order = self.changes_since(&[]);
        let by_people = in_order.iter().rev().filter(|change| !Message::parse(&change.message).session.is_empty());
        let mut kept = BTreeSet::new();
        for change in by_people.take(count) {
            kept.insert(change.id);
            let operations = decode(change.chunk()).into_iter().flat_map(|expanded| expanded.operations);
            for replaced in operations.flat_map(|operation| operation.pred) {
                let mut later = in_order[in_order.partition_point(|it| it.max_op < replaced.counter())..].iter();
                kept.extend(later.find(|it| it.actor == replaced.actor().to_bytes()).map(|it| it.id));
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::checkpoint::COMPACT_AFTER;
    use crate::store::fixture::{NOW, pair};
    use crate::{Edit, Kind, ObjectKey};

    #[test]
    fn a_persons_edit_and_the_value_it_replaced_outlast_any_number_of_other_writes() {
        let ((mut store, _), key) = (pair(NOW), ObjectKey::root(&Kind::new("Thing"), "t", 1));
        for n in 1..=500 {
            let message = if n == 100 { "kubectl\tadmin\tUpdate\t\t\tab" } else { "operator\trobot" };
            store.edit(NOW, &key, &[Edit::set("spec.n", Scalar::Int(n))], message).unwrap();
            store.compact();
        }
        let changes = store.object(&key).unwrap().past_changes();
        assert!(changes.len() <= 2 * COMPACT_AFTER + 3);
        let edits = field_edits(&changes).concat();
        let from = |n| edits.iter().find(|edit| edit.to == Some(Scalar::Int(n))).unwrap().from.clone();
        assert_eq!([from(1), from(99), from(100)], [None, Some(FORGOTTEN), Some(Scalar::Int(99))]);
    }

    #[test]
    fn edits_show_no_secret() {
        let ((mut store, _), key) = (pair(NOW), ObjectKey::root(&Kind::new("Thing"), "t", 1));
        store.edit(NOW, &key, &[Edit::set("data.password", Scalar::External("hidden".into()))], "").unwrap();
        let edits = field_edits(&store.object(&key).unwrap().past_changes()).concat();
        assert!(matches!(edits[..], [FieldEdit { to: Some(Scalar::Blob(_)), .. }]));
    }
}
