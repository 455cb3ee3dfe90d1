//! An object's recent edits, field by field. They are read from the changes that compaction keeps; nothing merges by them.

use std::collections::BTreeMap;

use automerge::Change;
use automerge::legacy::{Key, OpId, OpType};

use super::{ObjectState, StoredChange, from_scalar};
use crate::checkpoint::{COMPACT_AFTER, RECENT_MS};
use crate::{LeafPath, Scalar};

/// One write of one field. An external value, such as a Secret's, appears only as its salted hash.
#[derive(Debug)]
pub struct FieldEdit<'a> {
    /// The change it belongs to, which names the time, the node, the user and the tool.
    pub change: &'a StoredChange,
    /// The field.
    pub path: LeafPath,
    /// The values it replaced: none for a new field, several for a conflict. `None` if their changes were dropped.
    pub from: Option<Vec<Scalar>>,
    /// The new value; `None` if the field was removed.
    pub to: Option<Scalar>,
}

impl ObjectState {
    /// The edits of its last [`COMPACT_AFTER`] changes, oldest first, without those more than [`RECENT_MS`] before `wall_ms`.
    #[must_use]
    pub fn recent_edits(&self, wall_ms: u64) -> Vec<FieldEdit<'_>> {
        let (mut written, mut edits) = (BTreeMap::new(), Vec::new());
        let changes = self.changes_since(&[]);
        for (change, later) in changes.iter().zip((0..changes.len()).rev()) {
            let Ok(expanded) = Change::from_bytes(change.chunk().to_vec()).map(|it| it.decode()) else { continue };
            let is_recent = later < COMPACT_AFTER && wall_ms.saturating_sub(change.stamp.millis()) <= RECENT_MS;
            for (operation, counter) in expanded.operations.iter().zip(expanded.start_op.get()..) {
                let Key::Map(path) = &operation.key else { continue };
                let to = if let OpType::Put(value) = &operation.action { from_scalar(value) } else { None };
                written.extend(to.clone().map(|value| (OpId::new(counter, &expanded.actor_id), value)));
                if is_recent {
                    let from = operation.pred.iter().map(|replaced| written.get(replaced).cloned()).collect();
                    edits.push(FieldEdit { change, path: path.as_str().into(), from, to });
                }
            }
        }
        edits
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_gossip::Now;

    use super::*;
    use crate::store::fixture::{NOW, pair};
    use crate::{Edit, Kind, ObjectKey};

    #[test]
    fn recent_edits_are_bounded_in_number_and_age_and_show_no_secret() {
        let ((mut store, _), key) = (pair(NOW), ObjectKey::root(&Kind::new("Thing"), "t", 1));
        for n in 1..=100 {
            store.edit(NOW, &key, &[Edit::set("spec.n", Scalar::Int(n))], "kubectl\tadmin").unwrap();
            store.compact();
        }
        let edits = store.object(&key).unwrap().recent_edits(NOW.wall_ms);
        let FieldEdit { change, path, from, to } = edits.last().unwrap();
        assert_eq!((edits.len(), &*change.message, &**path), (COMPACT_AFTER, "kubectl\tadmin", "spec.n"));
        assert_eq!((from, to), (&Some(vec![Scalar::Int(99)]), &Some(Scalar::Int(100))));

        let later = Now { wall_ms: NOW.wall_ms + 2 * RECENT_MS, ..NOW };
        store.edit(later, &key, &[Edit::set("data.password", Scalar::External("hidden".into()))], "").unwrap();
        let edits = store.object(&key).unwrap().recent_edits(later.wall_ms);
        assert!(matches!(edits[..], [FieldEdit { to: Some(Scalar::Blob(_)), .. }]));
        store.compact_object(&key);
        assert_eq!(store.object(&key).unwrap().changes().len(), 3, "its creation, and one for each field");
    }
}
