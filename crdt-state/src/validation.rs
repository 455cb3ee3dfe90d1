//! Validation: every change from outside passes here before it touches an object.
//!
//! Automerge panics on, or is poisoned by, well-formed hostile changes: an operation in an unknown object, a gap in a
//! sequence, a predecessor that does not exist. So a change is checked by our own rules first, then applied to a copy
//! under `catch_unwind`, saved, loaded again and compared by heads, and only then takes the object's place. The object
//! that was there stays untouched by whatever is refused.
//!
//! A change that was built on all that the object has, and is byte for byte what Automerge would have written, needs no
//! trial: see `linear`. Nor does a change of a compacted object, which no document ever sees: see `object::merge`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use automerge::legacy::{Key, ObjectId, OpType};
use automerge::{Automerge, Change, ExpandedChange};
use sha2::{Digest, Sha256};

use crate::envelope::{Body, Envelope};
use crate::merge_cache::MergeCache;
use crate::object::{ObjectState, StoredChange, actor, from_scalar, is_leaf_path};
use crate::opened::Opened;
use crate::{Hlc, Message, WriteId, linear, snapshot};

/// The largest change, in bytes.
pub const MAX_CHANGE_BYTES: usize = 64 * 1024;
/// The most operations in one change.
pub const MAX_OPERATIONS: usize = 2 * crate::layout::MAX_LEAVES;
/// The greatest operation counter; beyond it Automerge's own arithmetic is near its end.
pub const MAX_OP_COUNTER: u64 = 1 << 31;
/// The most changes one object may hold at once, which the first release insists on. Compaction keeps it far below.
pub const MAX_CHANGES: usize = 100_000;

const MAGIC: [u8; 4] = [0x85, 0x6f, 0x4a, 0x83];
const CHUNK_TYPE_CHANGE: u8 = 1;
const NOT_NEXT: ValidationError = ValidationError::Contradicts("its sequence number is not the actor's next");

/// Why a change did not pass. The object is as it was.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidationError {
    /// The object has it already.
    #[error("already applied")]
    Known,
    /// The change with this actor and sequence number was compacted away. It was not validated.
    #[error("already applied and compacted")]
    Dropped,
    /// It was built on changes that are not here yet; ask for them and offer it again.
    #[error("built on {} changes that are not here", .0.len())]
    Missing(Vec<WriteId>),
    /// It is invalid in any state, so every node rejects it.
    #[error("{0}")]
    Invalid(&'static str),
    /// It contradicts the local history: its author equivocated. A node with the other branch cannot detect that.
    #[error("{0}")]
    Contradicts(&'static str),
}

/// Applies a change from outside to an object.
///
/// # Errors
/// When it does not pass; nothing is changed then.
pub fn admit(
    merge_cache: &MergeCache,
    state: &Arc<ObjectState>,
    envelope: &Arc<Envelope>,
    chunk: &[u8],
) -> Result<Arc<ObjectState>, ValidationError> {
    let (id, parsed) = news(merge_cache, state, chunk)?;
    if let Some(merged) = merge_cache.merged(state, &id) {
        return Ok(merged);
    }
    let (change, expanded, stored) = read(state, (id, parsed), envelope, chunk)?;
    let follow = catch_unwind(AssertUnwindSafe(|| linear::leaves_after(state, &expanded, &stored)));
    let merged = match follow {
        _ if stored.snapshot => {
            let taken = catch_unwind(AssertUnwindSafe(|| snapshot::take(state, &expanded, &stored)));
            Arc::new(taken.map_err(|_| ValidationError::Invalid("a snapshot that cannot be read"))??)
        }
        Ok(Some(leaves)) => Arc::new(state.followed_by(leaves, &stored)),
        _ if state.checkpoint().is_some() => Arc::new(state.with_operations(&expanded, &stored)?),
        // The change is concurrent or not canonical.
        _ => catch_unwind(AssertUnwindSafe(|| merge(merge_cache, state, change, &stored)))
            .map_err(|_| ValidationError::Contradicts("applying it fails"))??,
    };
    merge_cache.keep_merged(state, &id, merged.clone());
    Ok(merged)
}

/// Applies a change that this node authored itself a moment ago, or that passed validation before it was stored on this
/// node's disk: without the trial load. An object that nobody else holds is changed in place, so that a long history costs no more
/// for each change than a short one.
///
/// # Errors
/// When it does not fit; nothing is changed then.
pub fn admit_own(
    merge_cache: &MergeCache,
    state: &mut Arc<ObjectState>,
    envelope: &Arc<Envelope>,
    chunk: &[u8],
) -> Result<(), ValidationError> {
    let (id, parsed) = news(merge_cache, state, chunk)?;
    // In the simulator, a restarted node shares state with the others through the cache.
    if let Some(merged) = merge_cache.merged(state, &id) {
        *state = merged;
        return Ok(());
    }
    let (change, expanded, stored) = read(state, (id, parsed), envelope, chunk)?;
    if merge_cache.keeps_merges() || stored.snapshot {
        let merged = if stored.snapshot {
            Arc::new(snapshot::take(state, &expanded, &stored)?)
        } else {
            apply_own(merge_cache, state, change, &expanded, &stored)?
        };
        merge_cache.keep_merged(state, &id, merged.clone());
        *state = merged;
        return Ok(());
    }
    match (linear::leaves_after(state, &expanded, &stored), Arc::get_mut(state)) {
        (Some(leaves), Some(alone)) => alone.follow(leaves, &stored),
        (Some(leaves), None) => *state = Arc::new(state.followed_by(leaves, &stored)),
        (None, _) => *state = apply_own(merge_cache, state, change, &expanded, &stored)?,
    }
    Ok(())
}

fn apply_own(
    merge_cache: &MergeCache,
    state: &Arc<ObjectState>,
    change: Change,
    expanded: &ExpandedChange,
    stored: &Arc<StoredChange>,
) -> Result<Arc<ObjectState>, ValidationError> {
    if let Some(leaves) = linear::leaves_after(state, expanded, stored) {
        return Ok(Arc::new(state.followed_by(leaves, stored)));
    }
    if state.checkpoint().is_some() {
        return state.with_operations(expanded, stored).map(Arc::new);
    }
    let mut doc = merge_cache.document(state);
    doc.apply_changes([change]).map_err(|_| ValidationError::Contradicts("applying it fails"))?;
    let merged = Arc::new(state.with_change(&doc, stored));
    merge_cache.keep_document(&merged, doc);
    Ok(merged)
}

/// Whether a later snapshot supersedes this change.
pub(crate) fn is_overruled(state: &ObjectState, chunk: &[u8]) -> bool {
    state.key().kind().as_str() == snapshot::KIND
        && catch_unwind(|| Change::from_bytes(chunk.to_vec()).ok())
            .is_ok_and(|change| change.is_some_and(|change| snapshot::overrules(state, &change)))
}

/// Whether an object has had a change and dropped it.
pub(crate) fn is_dropped(state: &ObjectState, chunk: &[u8]) -> bool {
    state.checkpoint().is_some()
        && parse(chunk).is_ok_and(|change| state.has_dropped(change.actor_id().to_bytes(), change.seq()))
}

/// The hash of a change, and those of the changes that it was built on. `None`: it cannot be read.
#[must_use]
pub fn lineage(chunk: &[u8]) -> Option<(WriteId, Vec<WriteId>)> {
    Some((check_chunk(chunk).ok()?, parse(chunk).ok()?.deps().iter().map(|dep| WriteId(dep.0)).collect()))
}

/// The hash of a chunk that the object does not have yet, and the change if it was parsed on the way.
fn news(
    merge_cache: &MergeCache,
    state: &ObjectState,
    chunk: &[u8],
) -> Result<(WriteId, Option<Change>), ValidationError> {
    let (checksum, hashed) = check_frame(chunk)?;
    // Automerge hashes the same bytes as it parses. Where merges are kept, most changes are never parsed.
    let parsed = if merge_cache.keeps_merges() { None } else { parse(chunk).ok() };
    let hash: [u8; 32] = parsed.as_ref().map_or_else(|| Sha256::digest(hashed).into(), |change| change.hash().0);
    let id = check_sum(hash, checksum)?;
    if state.changes().contains_key(&id) { Err(ValidationError::Known) } else { Ok((id, parsed)) }
}

/// Parses and validates a change.
fn read(
    state: &ObjectState,
    (id, parsed): (WriteId, Option<Change>),
    envelope: &Arc<Envelope>,
    chunk: &[u8],
) -> Result<(Change, ExpandedChange, Arc<StoredChange>), ValidationError> {
    let change = parsed.map_or_else(|| parse(chunk), Ok)?;
    check_change(state, envelope, &change).map_err(|error| match error {
        ValidationError::Missing(_) if snapshot::overrules(state, &change) => ValidationError::Known,
        error => error,
    })?;
    let (expanded, stored) = decode(id, envelope, chunk, &change)?;
    Ok((change, expanded, stored))
}

/// Parses a checkpoint's change, and checks the rules that do not require its dependencies.
pub(crate) fn read_alone(opened: &Opened) -> Result<(ExpandedChange, Arc<StoredChange>), ValidationError> {
    let Body::Change { chunk, .. } = opened.body() else { return Err(ValidationError::Invalid("not a change")) };
    let (id, change) = (check_chunk(chunk)?, parse(chunk)?);
    check_actor(opened.envelope(), &change)?;
    let start_op = change.start_op().get();
    check_counters(&change, start_op - 1)?;
    // Each of its actor's changes before it had an operation.
    if change.seq() > start_op || snapshot::is_one(&change) {
        return Err(ValidationError::Invalid("it is no change of a history"));
    }
    decode(id, opened.envelope(), chunk, &change)
}

fn parse(chunk: &[u8]) -> Result<Change, ValidationError> {
    let change = catch_unwind(|| Change::from_bytes(chunk.to_vec()).ok());
    change.ok().flatten().ok_or(ValidationError::Invalid("not an Automerge change"))
}

fn decode(
    id: WriteId,
    envelope: &Arc<Envelope>,
    chunk: &[u8],
    change: &Change,
) -> Result<(ExpandedChange, Arc<StoredChange>), ValidationError> {
    catch_unwind(AssertUnwindSafe(|| {
        let expanded = change.decode();
        stored_change(id, envelope, chunk, change, &expanded).map(|stored| (expanded, Arc::new(stored)))
    }))
    .map_err(|_| ValidationError::Invalid("its operations cannot be read"))?
}

/// Size, magic, type, length and checksum of a chunk, and the hash that names it. Automerge's own reader does not check
/// the checksum of a single change.
pub(crate) fn check_chunk(chunk: &[u8]) -> Result<WriteId, ValidationError> {
    let (checksum, hashed) = check_frame(chunk)?;
    check_sum(Sha256::digest(hashed).into(), checksum)
}

/// Checks all but the checksum. Returns that, and the bytes that it covers.
fn check_frame(chunk: &[u8]) -> Result<(&[u8], &[u8]), ValidationError> {
    if chunk.len() > MAX_CHANGE_BYTES {
        return Err(ValidationError::Invalid("a change may have at most 64 KB"));
    }
    let rest = chunk.strip_prefix(&MAGIC).ok_or(ValidationError::Invalid("not an Automerge chunk"))?;
    let (checksum, hashed) = rest.split_at_checked(4).ok_or(ValidationError::Invalid("cut off"))?;
    let (&kind, rest) = hashed.split_first().ok_or(ValidationError::Invalid("cut off"))?;
    if kind != CHUNK_TYPE_CHANGE {
        return Err(ValidationError::Invalid("not an uncompressed change chunk"));
    }
    let (length, body) = leb128(rest).ok_or(ValidationError::Invalid("its length cannot be read"))?;
    if length != body.len() as u64 {
        return Err(ValidationError::Invalid("its length is wrong"));
    }
    Ok((checksum, hashed))
}

fn check_sum(hash: [u8; 32], checksum: &[u8]) -> Result<WriteId, ValidationError> {
    if hash[..4] != *checksum {
        return Err(ValidationError::Invalid("its checksum is wrong"));
    }
    Ok(WriteId(hash))
}

/// The number of a change's first operation; `None`: it cannot be read. It is greater than that of every operation which the change
/// was built on, so changes that are sorted by it come in an order in which they can be applied.
pub(crate) fn first_operation(chunk: &[u8]) -> Option<u64> {
    // Magic, checksum and type come first, then the length, the hashes that it was built on, the actor, and its sequence number.
    let (_, rest) = leb128(chunk.get(MAGIC.len() + 4 + 1..)?)?;
    let (dependencies, rest) = leb128(rest)?;
    let rest = rest.get(usize::try_from(dependencies).ok()?.checked_mul(32)?..)?;
    let (actor, rest) = leb128(rest)?;
    let (_, rest) = leb128(rest.get(usize::try_from(actor).ok()?..)?)?;
    Some(leb128(rest)?.0)
}

fn leb128(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0u64;
    for (i, byte) in bytes.iter().take(9).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * i);
        if byte & 0x80 == 0 {
            return Some((value, &bytes[i + 1..]));
        }
    }
    None
}

/// Author, dependencies, sequence and counters against what the object has.
fn check_change(state: &ObjectState, envelope: &Envelope, change: &Change) -> Result<(), ValidationError> {
    if state.changes().len() >= MAX_CHANGES && !snapshot::is_one(change) {
        return Err(ValidationError::Contradicts("the object has too many changes"));
    }
    check_actor(envelope, change)?;
    let actor_bytes = change.actor_id().to_bytes();
    if state.has_dropped(actor_bytes, change.seq()) {
        return Err(ValidationError::Dropped);
    }
    // Another change has its number, and what it was built on may never be known here again.
    if state.checkpoint().is_some() && change.seq() <= state.seen_of(actor_bytes) {
        return Err(NOT_NEXT);
    }
    let mut missing = Vec::new();
    let mut max_op = 0;
    for dep in change.deps().iter().map(|dep| WriteId(dep.0)) {
        match state.max_op_of(&dep) {
            Some(known) => max_op = max_op.max(known),
            None => missing.push(dep),
        }
    }
    if !missing.is_empty() {
        return Err(ValidationError::Missing(missing));
    }
    if change.seq() != state.seen_of(actor_bytes) + 1 {
        return Err(NOT_NEXT);
    }
    check_counters(change, max_op)
}

fn check_actor(envelope: &Envelope, change: &Change) -> Result<(), ValidationError> {
    let (named, own) = (change.actor_id().to_bytes(), actor(&envelope.author(), 0));
    if named.len() != own.len() || named[..8] != own[..8] {
        return Err(ValidationError::Invalid("its actor is not its author's"));
    }
    Ok(())
}

/// `max_op`: the greatest counter of what the change was built on.
fn check_counters(change: &Change, max_op: u64) -> Result<(), ValidationError> {
    let operations = change.len();
    if operations == 0 || operations > MAX_OPERATIONS {
        return Err(ValidationError::Invalid("it has no or too many operations"));
    }
    if change.start_op().get() != max_op + 1 || max_op.saturating_add(operations as u64) > MAX_OP_COUNTER {
        return Err(ValidationError::Invalid("its operations do not count on from what it was built on"));
    }
    Ok(())
}

/// Reads the operations: only puts and deletes of leaves in the root map are taken.
fn stored_change(
    id: WriteId,
    envelope: &Arc<Envelope>,
    chunk: &[u8],
    change: &Change,
    expanded: &ExpandedChange,
) -> Result<StoredChange, ValidationError> {
    if envelope.end_of_body(chunk.len()) != chunk {
        return Err(ValidationError::Invalid("it is not what was signed"));
    }
    let stamp = u64::try_from(change.timestamp()).map_err(|_| ValidationError::Invalid("its time is negative"))?;
    let mut touches_spec = false;
    for op in &expanded.operations {
        let Key::Map(path) = &op.key else {
            return Err(ValidationError::Invalid("it edits something that is no field"));
        };
        if op.obj != ObjectId::Root || op.insert || !is_leaf_path(path) {
            return Err(ValidationError::Invalid("it edits something that is no field"));
        }
        match &op.action {
            OpType::Put(value) if from_scalar(value).is_some() => {}
            OpType::Delete => {}
            _ => return Err(ValidationError::Invalid("it writes a value of a kind that no field has")),
        }
        touches_spec |= path.as_str() == "spec" || path.starts_with("spec.");
    }
    let message: String = change.message().unwrap_or_default().chars().take(256).collect();
    Ok(StoredChange {
        id,
        envelope: envelope.clone(),
        chunk_bytes: chunk.len(),
        deps: change.deps().iter().map(|dep| WriteId(dep.0)).collect(),
        actor: change.actor_id().to_bytes().to_vec(),
        sequence: change.seq(),
        max_op: change.max_op(),
        stamp: Hlc(stamp),
        touches_spec,
        decided: Message::parse(&message).decided,
        snapshot: Message::parse(&message).snapshot,
        message,
    })
}

fn merge(
    merge_cache: &MergeCache,
    state: &Arc<ObjectState>,
    change: Change,
    stored: &Arc<StoredChange>,
) -> Result<Arc<ObjectState>, ValidationError> {
    let mut doc = merge_cache.document(state);
    doc.apply_changes([change]).map_err(|_| ValidationError::Contradicts("applying it fails"))?;
    let reloaded =
        Automerge::load(&doc.save()).map_err(|_| ValidationError::Contradicts("the result cannot be loaded again"))?;
    let sorted = |doc: &Automerge| {
        let mut heads = doc.get_heads();
        heads.sort_unstable();
        heads
    };
    let heads = sorted(&doc);
    if heads != sorted(&reloaded) || !heads.iter().any(|head| head.0 == stored.id.0) {
        return Err(ValidationError::Contradicts("the result does not come back as it was"));
    }
    let merged = Arc::new(state.with_change(&doc, stored));
    merge_cache.keep_document(&merged, doc);
    Ok(merged)
}

#[cfg(test)]
mod tests;
