//! The fast path for changes that depend on all of an object's heads, as nearly all do. They need no merge, so they are written and applied
//! without loading an Automerge document.
//!
//! It accepts only the exact bytes that Automerge would write. Anything else, including concurrent changes, is validated on a document.
//! Property tests compare both paths.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use automerge::legacy::{Key, ObjectId, Op, OpId, OpType};
use automerge::{ActorId, Change, ChangeHash, ExpandedChange};

use crate::WriteId;
use crate::leaf::{Edit, LeafPath, Scalar};
use crate::object::{Authorship, Leaf, ObjectState, Register, StoredChange, to_automerge};

/// The operations holding a field's current values, in Automerge's order; empty if it is unset.
type Standing = Vec<OpId>;

/// Authors a change of an object: the chunk, or `None` when the edits change nothing.
pub(crate) fn author(state: &ObjectState, edits: &[Edit], by: &Authorship) -> Option<Vec<u8>> {
    let actor = ActorId::from(by.actor.as_slice());
    let start_op = state.max_op() + 1;
    let mut writer = Writer { state, actor: &actor, start_op, operations: Vec::new(), pending: BTreeMap::new() };
    edits.iter().for_each(|edit| writer.edit(edit));
    let operations = writer.operations;
    if operations.is_empty() {
        return None;
    }
    let change = Change::from(ExpandedChange {
        operations,
        seq: state.last_change(&by.actor).map_or(0, |change| change.sequence) + 1,
        actor_id: actor,
        hash: None,
        start_op: NonZeroU64::new(start_op)?,
        time: i64::try_from(by.stamp.0).unwrap_or(i64::MAX),
        message: Some(by.message.clone()),
        deps: all_of(state, &by.actor).into_iter().map(|id| ChangeHash(id.0)).collect(),
        extra_bytes: Vec::new(),
        author: None,
    });
    Some(change.raw_bytes().to_vec())
}

/// The fields after a validated change. `None` if it is concurrent or not canonical, and so needs a document.
pub(crate) fn leaves_after(
    state: &ObjectState,
    expanded: &ExpandedChange,
    stored: &StoredChange,
) -> Option<BTreeMap<LeafPath, Leaf>> {
    let mut deps = stored.deps.clone();
    deps.sort_unstable();
    if deps != all_of(state, &stored.actor) || !is_canonical(expanded, stored.chunk()) {
        return None;
    }
    let mut leaves = state.leaves().clone();
    let mut standing: BTreeMap<&str, Standing> = BTreeMap::new();
    let start_op = stored.max_op.checked_sub(expanded.operations.len() as u64)? + 1;
    for (operation, counter) in expanded.operations.iter().zip(start_op..) {
        let Key::Map(path) = &operation.key else { return None };
        let before = standing.remove(path.as_str()).or_else(|| standing_of(state, path))?;
        if !operation.pred.iter().eq(before.iter()) {
            return None;
        }
        let now = match &operation.action {
            OpType::Put(value) => {
                let leaf = Register {
                    value: stored.value(value)?,
                    stamp: stored.stamp,
                    author: stored.envelope.author(),
                    write: stored.id,
                    counter,
                    others: Vec::new(),
                };
                leaves.insert(LeafPath::from(path.as_str()), leaf.into());
                vec![OpId::new(counter, &expanded.actor_id)]
            }
            // A document would drop the deletion of an absent field, and then differ from what was signed.
            OpType::Delete if !before.is_empty() => {
                leaves.remove(path.as_str());
                Standing::new()
            }
            _ => return None,
        };
        standing.insert(path.as_str(), now);
    }
    Some(leaves)
}

/// A linear change's dependencies: the heads and, as in Automerge, the actor's last change even if it is not a head.
fn all_of(state: &ObjectState, actor: &[u8]) -> Vec<WriteId> {
    let own = state.last_change(actor).map(|change| change.id);
    let all: BTreeSet<WriteId> = state.heads().iter().copied().chain(own).collect();
    all.into_iter().collect()
}

/// Whether the chunk is exactly Automerge's encoding of its operations.
fn is_canonical(expanded: &ExpandedChange, chunk: &[u8]) -> bool {
    expanded.extra_bytes.is_empty() && Change::from(expanded.clone()).raw_bytes() == chunk
}

/// A field's current operations. `None` if their change is unknown, which should not happen.
fn standing_of(state: &ObjectState, path: &str) -> Option<Standing> {
    let Some(leaf) = state.leaf(path) else { return Some(Standing::new()) };
    let writes = std::iter::once((leaf.write, leaf.counter));
    let writes = writes.chain(leaf.others.iter().map(|other| (other.write, other.counter)));
    let id = |(write, counter): (WriteId, u64)| {
        let change = state.changes().get(&write)?;
        Some(OpId::new(counter, &ActorId::from(change.actor.as_slice())))
    };
    let mut standing: Standing = writes.map(id).collect::<Option<_>>()?;
    standing.sort_unstable();
    Some(standing)
}

/// A change in the making.
struct Writer<'a> {
    state: &'a ObjectState,
    actor: &'a ActorId,
    start_op: u64,
    operations: Vec<Op>,
    /// The current operations and value of each field written so far.
    pending: BTreeMap<&'a str, (Standing, Option<&'a Scalar>)>,
}

impl<'a> Writer<'a> {
    fn edit(&mut self, edit: &'a Edit) {
        let (standing, value) = match self.pending.remove(&*edit.path) {
            Some(pending) => pending,
            None => {
                let leaf = self.state.leaf(&edit.path);
                let standing = standing_of(self.state, &edit.path).unwrap_or_default();
                (standing, leaf.filter(|leaf| leaf.others.is_empty()).map(|leaf| &leaf.value))
            }
        };
        let is_disputed = standing.len() > 1;
        let (standing, value) = match &edit.value {
            Some(wanted) if value == Some(wanted) => (standing, value),
            Some(wanted) => {
                // Choosing one of several conflicting values must be a new write. Automerge would only delete the others, and a concurrent
                // overwrite would silently discard the choice.
                let before = if is_disputed { self.push(edit, OpType::Delete, standing) } else { standing };
                (self.push(edit, OpType::Put(to_automerge(wanted)), before), Some(wanted))
            }
            None if standing.is_empty() => (standing, None),
            None => (self.push(edit, OpType::Delete, standing), None),
        };
        self.pending.insert(&edit.path, (standing, value));
    }

    /// Adds an operation that supersedes `standing`. Returns the field's new operations.
    fn push(&mut self, edit: &Edit, action: OpType, standing: Standing) -> Standing {
        let counter = self.start_op + self.operations.len() as u64;
        let after = match action {
            OpType::Delete => Standing::new(),
            _ => vec![OpId::new(counter, self.actor)],
        };
        let key = Key::Map((*edit.path).into());
        self.operations.push(Op { action, obj: ObjectId::Root, key, pred: standing.into(), insert: false });
        after
    }
}

#[cfg(test)]
mod tests;
