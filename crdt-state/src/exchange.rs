//! Anti-entropy: two peers find their differences and send each other what is missing.
//!
//! An exchange narrows the difference step by step: `Root`, `Buckets`, `Items`, then `Want` and `Give`. Equal peers stop at the root.
//!
//! 1. It suffices for convergence on its own, so a broadcast may be lost.
//! 2. There is no session: each message is answered from the store. So lost, duplicated or late messages are harmless.
//! 3. `Buckets` is answered even if nothing differs, because a starting node waits for that answer.
//! 4. A `Want` that answers a `Want` is the last, and a `Give` that answers a request causes no further `Want`. Otherwise peers that reject
//!    each other's data would loop. What is still missing waits for the next exchange.
//! 5. The exception is a node that has compacted an object. It may have dropped the history that the peer's changes depend on, so it
//!    requests the peer's full state (`WantState`).
//! 6. An invalid envelope has no effect and is blamed on its sender, which must validate what it relays. Signed messages that contradict
//!    each other are blamed on their author (invariant 16).
//! 7. Envelopes may come before their dependencies, so a message is applied in several passes. Their number is limited, to keep the work
//!    linear.
//! 8. One answer has about [`MAX_ANSWER_VALUE_BYTES`] of external values, or a new node would be sent all of them at once. Objects whose
//!    values do not fit are left to the next exchange, which the receiver of a full answer opens at once.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use skein_gossip::injected::{self, Bug};
use skein_gossip::{NodeId, Now, Offence};

use crate::digest::{BUCKETS, DigestTable, Item};
use crate::opened::Opened;
use crate::{Body, Envelope, ObjectKey, Received, Store, WriteId};

mod answer;

use answer::Answer;

/// The most items named in one message; a table with more is walked through in several messages.
pub const MAX_ITEMS: usize = 2000;
/// About how many bytes of envelopes one message carries at most.
pub const MAX_GIVE_BYTES: usize = 256 * 1024;
/// Once an answer has so many bytes of external values, it gets no further ones.
pub const MAX_ANSWER_VALUE_BYTES: usize = 4 << 20;
/// The most heads of one object that are named.
const MAX_HEADS: usize = 256;
/// The most passes over one message's envelopes, to keep the work linear. Any still blocked are requested again, in order.
const MAX_ROUNDS: usize = 4;

/// Which of the two tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Table {
    /// Objects, deletions and members.
    Wanted,
    /// Reports.
    Reported,
}

/// One message of an exchange.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Exchange {
    /// The sender's root hashes; opens an exchange.
    Root {
        /// The hash of the desired state.
        wanted: [u8; 32],
        /// The hash of the reports.
        reported: [u8; 32],
    },
    /// The sender's bucket hashes, after the roots differed.
    Buckets {
        /// The table.
        table: Table,
        /// One for each bucket.
        sums: Vec<u64>,
    },
    /// The sender's items in the differing buckets. No buckets means no difference.
    Items {
        /// The table.
        table: Table,
        /// Which buckets are complete in this message.
        buckets: Vec<u8>,
        /// What is in them, with versions.
        items: Vec<(Item, u64)>,
    },
    /// Requests missing items.
    Want {
        /// Objects, with the sender's heads.
        objects: Vec<(ObjectKey, Vec<WriteId>)>,
        /// Other items.
        items: Vec<Item>,
        /// Set in reply to a `Want`, and forbids another. Otherwise peers that reject each other's data would loop.
        last: bool,
    },
    /// Delivers envelopes.
    Give {
        /// The signed messages.
        envelopes: Vec<Arc<Envelope>>,
        /// Whether it answers a comparison: then what is still missing waits for the next exchange.
        answer: bool,
    },
    /// Requests full states, because the peer's changes may depend on dropped history. Sent only by a node with a checkpoint.
    WantState {
        /// The objects.
        objects: Vec<ObjectKey>,
    },
}

/// The result of handling a message.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What to answer.
    pub replies: Vec<Exchange>,
    /// Newly applied envelopes.
    pub applied: Vec<Arc<Envelope>>,
    /// Envelopes already stored and validated.
    pub known: Vec<Arc<Envelope>>,
    /// Invalid envelopes.
    pub refused: Vec<Refusal>,
}

/// A rejected envelope. It had no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The node to blame. `None` means the sender, which must validate what it relays.
    pub by: Option<NodeId>,
    /// The kind of violation.
    pub offence: Offence,
    /// Why it was refused.
    pub reason: String,
}

impl Store {
    /// What to send a peer to open an exchange.
    #[must_use]
    pub fn exchange_root(&self) -> Exchange {
        Exchange::Root { wanted: self.wanted().root(), reported: self.reported().root() }
    }

    /// Handles a message of an exchange.
    pub fn exchange(&mut self, now: Now, message: Exchange) -> Outcome {
        match message {
            Exchange::Root { wanted, reported } => {
                let tables = [(Table::Wanted, wanted), (Table::Reported, reported)];
                let differ = tables.into_iter().filter(|(table, root)| self.table(*table).root() != *root);
                let replies = differ
                    .map(|(table, _)| Exchange::Buckets { table, sums: self.table(table).sums().to_vec() })
                    .collect();
                Outcome { replies, ..Outcome::default() }
            }
            Exchange::Buckets { table, sums } => {
                Outcome { replies: self.items_that_differ(table, &sums), ..Outcome::default() }
            }
            Exchange::Items { table, buckets, items } => {
                Outcome { replies: self.compare(table, &buckets, items), ..Outcome::default() }
            }
            Exchange::Want { objects, items, last } => {
                Outcome { replies: self.give(&objects, &items, last), ..Outcome::default() }
            }
            Exchange::Give { envelopes, answer } => self.take(now, &envelopes, answer),
            Exchange::WantState { objects } => Outcome { replies: self.give_states(&objects), ..Outcome::default() },
        }
    }

    /// Splits envelopes into messages of bounded size.
    #[must_use]
    pub fn gives(envelopes: Vec<Arc<Envelope>>, answer: bool) -> Vec<Exchange> {
        let mut messages = Vec::new();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for envelope in envelopes {
            if bytes + envelope.size() > MAX_GIVE_BYTES && !batch.is_empty() {
                messages.push(Exchange::Give { envelopes: std::mem::take(&mut batch), answer });
                bytes = 0;
            }
            bytes += envelope.size();
            batch.push(envelope);
        }
        if !batch.is_empty() {
            messages.push(Exchange::Give { envelopes: batch, answer });
        }
        messages
    }

    fn table(&self, table: Table) -> &DigestTable {
        match table {
            Table::Wanted => self.wanted(),
            Table::Reported => self.reported(),
        }
    }

    fn items_that_differ(&self, table: Table, sums: &[u64]) -> Vec<Exchange> {
        let mine = self.table(table);
        if sums.len() != BUCKETS {
            return Vec::new();
        }
        let mut messages = Vec::new();
        let (mut buckets, mut items) = (Vec::new(), Vec::new());
        for bucket in 0..=u8::MAX {
            if mine.sums()[usize::from(bucket)] == sums[usize::from(bucket)] {
                continue;
            }
            if items.len() + mine.bucket(bucket).len() > MAX_ITEMS && !buckets.is_empty() {
                let (buckets, items) = (std::mem::take(&mut buckets), std::mem::take(&mut items));
                messages.push(Exchange::Items { table, buckets, items });
            }
            buckets.push(bucket);
            items.extend(mine.bucket(bucket).iter().map(|(item, version)| (item.clone(), *version)));
        }
        // Reply even without a difference: a starting node waits for it.
        if !buckets.is_empty() || messages.is_empty() {
            messages.push(Exchange::Items { table, buckets, items });
        }
        messages
    }

    /// Compares a peer's items with those here: asks for what is newer or unknown there, gives what it lacks.
    fn compare(&self, table: Table, buckets: &[u8], items: Vec<(Item, u64)>) -> Vec<Exchange> {
        let theirs: BTreeMap<Item, u64> = items.into_iter().take(2 * MAX_ITEMS).collect();
        let mine = self.table(table);
        let (mut objects, mut others, mut missing_there) = (Vec::new(), Vec::new(), Vec::new());
        for (item, version) in &theirs {
            match item {
                _ if mine.version_of(item) == Some(*version) => {}
                Item::Object(key) if !self.is_over(key) => objects.push((key.clone(), self.heads_for_want(key))),
                Item::Object(_) => {}
                Item::Blob(key, id) => match self.compare_blob(key, id, *version) {
                    Some(Ordering::Less) => others.push(item.clone()),
                    Some(Ordering::Greater) => missing_there.push(item),
                    Some(Ordering::Equal) | None => {}
                },
                item => others.push(item.clone()),
            }
        }
        for bucket in buckets {
            let here = mine.bucket(*bucket).iter();
            missing_there.extend(here.filter(|(item, _)| !theirs.contains_key(item)).map(|(item, _)| item));
        }
        // A report or deletion that is newer here than there is in both lists, so it is given as well as asked for.
        let newer = others.iter().filter(|item| !matches!(item, Item::Object(_) | Item::Blob(..)));
        let mut answer = Answer::new(self);
        answer.add_items(missing_there.into_iter().chain(newer));
        let mut messages = answer.into_messages();
        if !objects.is_empty() || !others.is_empty() {
            messages.push(Exchange::Want { objects, items: others, last: false });
        }
        messages
    }

    fn heads_for_want(&self, key: &ObjectKey) -> Vec<WriteId> {
        self.object(key).map(|object| object.heads().iter().take(MAX_HEADS).copied().collect()).unwrap_or_default()
    }

    /// The signed messages that make up an item; of an object, without its external values.
    #[must_use]
    pub fn envelopes_of(&self, item: &Item) -> Vec<Arc<Envelope>> {
        match item {
            Item::Object(key) => self.changes_since(key, &[]),
            Item::Blob(key, id) => self.blob_envelope(key, id).into_iter().collect(),
            Item::Deletion(_) if injected::is(Bug::DeletionNotSpread) => Vec::new(),
            Item::Deletion(name) => self.deletion(name).into_iter().collect(),
            Item::Member(node, kind, author) => {
                self.members().envelope(&(*node, *kind, *author)).cloned().into_iter().collect()
            }
            Item::Report(node, section) => self.report_envelope(node, section).into_iter().collect(),
            Item::Floor(family, id) => self.floor_envelope(family, id).into_iter().collect(),
            Item::Rotation(name) => self.rotation_envelope(name).into_iter().collect(),
        }
    }

    fn changes_since(&self, key: &ObjectKey, heads: &[WriteId]) -> Vec<Arc<Envelope>> {
        let object = self.object(key).filter(|_| self.could_live(key));
        object.map(|object| object.envelopes_since(heads)).unwrap_or_default()
    }

    /// The changes that a peer with `heads` lacks, preceded by their external values.
    pub(crate) fn news_since(&self, key: &ObjectKey, heads: &[WriteId]) -> Vec<Arc<Envelope>> {
        let Some(object) = self.object(key).filter(|_| self.could_live(key)) else { return Vec::new() };
        let changes = object.changes_since(heads);
        let ids = changes.iter().map(|change| change.id).collect();
        let external_values = self.blobs_of_changes(object, &ids).into_iter();
        external_values.chain(object.envelopes_since(heads)).collect()
    }

    fn give_states(&mut self, objects: &[ObjectKey]) -> Vec<Exchange> {
        let keys: BTreeSet<&ObjectKey> = objects.iter().take(MAX_ITEMS).collect();
        keys.iter().for_each(|key| self.compact_object(key));
        let mut answer = Answer::new(self);
        keys.into_iter().for_each(|key| answer.add_state(key));
        answer.into_messages()
    }

    fn give(&self, objects: &[(ObjectKey, Vec<WriteId>)], items: &[Item], last: bool) -> Vec<Exchange> {
        let mut answer = Answer::new(self);
        let mut back = Vec::new();
        for (key, heads) in objects.iter().take(2 * MAX_ITEMS) {
            answer.add_news(key, heads);
            let unknown = |head: &WriteId| self.object(key).is_none_or(|object| !object.knows(head));
            if !last && heads.iter().any(unknown) && !self.is_over(key) {
                back.push((key.clone(), self.heads_for_want(key)));
            }
        }
        answer.add_items(items.iter().take(2 * MAX_ITEMS));
        let mut messages = answer.into_messages();
        if !back.is_empty() {
            messages.push(Exchange::Want { objects: back, items: Vec::new(), last: true });
        }
        messages
    }

    fn take(&mut self, now: Now, envelopes: &[Arc<Envelope>], answer: bool) -> Outcome {
        let mut outcome = Outcome::default();
        let mut waiting = Vec::with_capacity(envelopes.len());
        for envelope in envelopes {
            match self.open(envelope) {
                Ok(opened) => waiting.push(opened),
                Err(error) => {
                    let (offence, reason) = (self.offence_in(envelope), error.to_string());
                    outcome.refused.push(Refusal { by: None, offence, reason });
                }
            }
        }
        let mut missing = self.take_all(now, &mut waiting, &mut outcome);
        let mut checkpoints: Vec<Opened> = missing.keys().filter_map(|key| self.take_waiting_checkpoint(key)).collect();
        let offered = checkpoints.len();
        let still_incomplete = self.take_all(now, &mut checkpoints, &mut outcome);
        // A merged checkpoint may have brought the dependencies of the changes that follow it.
        if checkpoints.len() < offered {
            missing = self.take_all(now, &mut waiting, &mut outcome);
        }
        missing.extend(still_incomplete);
        self.settle_members();
        if answer {
            let objects: Vec<_> =
                missing.into_keys().filter(|key| self.asks_for_state(now, key)).take(MAX_ITEMS).collect();
            outcome.replies.extend((!objects.is_empty()).then_some(Exchange::WantState { objects }));
        } else if !missing.is_empty() {
            let objects = missing.into_iter().collect();
            outcome.replies.push(Exchange::Want { objects, items: Vec::new(), last: false });
        }
        outcome
    }

    /// Applies what it can, and leaves the rest in `waiting`. Returns the objects with missing dependencies, and their local heads.
    fn take_all(
        &mut self,
        now: Now,
        waiting: &mut Vec<Opened>,
        outcome: &mut Outcome,
    ) -> BTreeMap<ObjectKey, Vec<WriteId>> {
        let mut missing = BTreeMap::new();
        // A dependency may come later in the same message.
        for _ in 0..MAX_ROUNDS {
            let before = waiting.len();
            missing.clear();
            waiting.retain(|opened| match self.take_in(now, opened) {
                // Checkpoints are not relayed: each node signs its own.
                Received::Applied | Received::Known if matches!(opened.body(), Body::Checkpoint(_)) => false,
                Received::Applied => {
                    outcome.applied.push(opened.envelope().clone());
                    false
                }
                Received::Known => {
                    outcome.known.push(opened.envelope().clone());
                    false
                }
                Received::Over => false,
                Received::Missing(key, _) => {
                    let heads = self.heads_for_want(&key);
                    missing.insert(key, heads);
                    true
                }
                Received::UnknownAuthor(_) | Received::NoKey(_) => true,
                Received::Refused(reason) => {
                    outcome.refused.push(Refusal { by: None, offence: Offence::Invalid, reason });
                    false
                }
                Received::Contradicts(reason) => {
                    let by = Some(opened.envelope().author());
                    outcome.refused.push(Refusal { by, offence: Offence::Invalid, reason });
                    false
                }
            });
            if waiting.is_empty() || waiting.len() == before {
                break;
            }
            // Fully reversed input then also takes just two passes.
            waiting.reverse();
        }
        missing
    }

    /// Whether every envelope is applied or obsolete. An acknowledgement promises this, once persisted.
    #[must_use]
    pub fn includes(&self, envelopes: &[Arc<Envelope>]) -> bool {
        envelopes.iter().all(|envelope| self.includes_one(envelope))
    }
}

#[cfg(test)]
mod tests;
