//! The watch log: client-visible changes in the order this daemon learned of them, and their subscribers.
//!
//! A client's position in the log is a resourceVersion: the stamp of the entry (the same at all peers) and the tag of
//! this log, drawn when it began. Another peer's tag, or a position that fell out of the log, is answered with
//! "expired", and the client lists again. How a watch is written to its client does not live here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use skein_crdt_state::{Kind, WriteId};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tokio_util::sync::CancellationToken;

use super::backend::{ApiRef, ProjectedChange};
use crate::metrics::Metrics;

mod snapshot;

pub use snapshot::{Packed, Snapshot};

/// How many changes the log remembers; a client that was away for longer lists again.
pub const LOG_LIMIT: usize = 4096;
/// How many bytes of objects it remembers at most, so that large objects that are rewritten all day do not fill the memory.
pub const LOG_BYTES_LIMIT: usize = 32 << 20;
/// How many changes may wait for one watch; a client that reads no faster is cut off and lists again.
pub const WATCH_QUEUE_LIMIT: usize = 1024;

/// How many of the newest changes stay parsed.
const PARSED: usize = 16;

const TAG_BITS: u32 = 16;
const STAMP_BITS: u32 = 47;

/// One change in the log.
#[derive(Debug)]
pub struct Entry {
    /// Its position, counted from 1.
    pub position: u64,
    /// The position as a resourceVersion: the one that the object has now, or that its deletion got.
    pub version: u64,
    /// A stamp unique to this entry: its own, or a new one if that was used before. Lists use it as their version.
    cursor: u64,
    /// Which object.
    pub object: ApiRef,
    /// Before.
    pub old: Option<Snapshot>,
    /// After.
    pub new: Option<Snapshot>,
}

impl Entry {
    fn packed_bytes(&self) -> usize {
        [&self.old, &self.new].into_iter().flatten().map(Snapshot::packed_bytes).sum()
    }
}

/// Where a watch begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At the current end of the log.
    Now,
    /// After the change that a client saw with this resourceVersion.
    After(u64),
}

/// Why a watch could not begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The position is not, or no longer, in this log.
    Expired,
}

/// A watch's subscription to the log.
#[derive(Debug)]
pub struct Subscription {
    /// What had happened since the position the client named, the oldest first.
    pub backlog: VecDeque<Arc<Entry>>,
    /// New entries. Ends when the watch is cut off or the daemon stops.
    pub queue: mpsc::Receiver<Arc<Entry>>,
    /// The log's end when the watch began.
    pub version: u64,
}

/// The log and the watches that wait for it.
#[derive(Debug)]
pub struct Hub {
    metrics: Arc<Metrics>,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    tag: u16,
    log: VecDeque<Arc<Entry>>,
    /// The length of the packed objects in `log`.
    bytes: usize,
    /// The position of the next entry.
    next: u64,
    /// The cursor of the last entry: the version of a list.
    last_cursor: u64,
    /// The greatest stamp ever given out.
    highest_stamp: u64,
    /// For each stamp in the log: the position where it was first seen, and how many entries have it. The first, so that
    /// a client which resumes there may see a change twice but never misses one.
    places: BTreeMap<u64, (u64, usize)>,
    watchers: BTreeMap<Kind, Vec<Watcher>>,
    closed: bool,
}

#[derive(Debug)]
struct Watcher {
    namespace: Option<Arc<str>>,
    queue: mpsc::Sender<Arc<Entry>>,
    /// Cancelled when the watch is evicted, even if its client is not reading.
    out: CancellationToken,
}

impl Watcher {
    fn is_there(&self) -> bool {
        !self.queue.is_closed() && !self.out.is_cancelled()
    }
}

impl Hub {
    /// An empty log. `stamp` is where it begins: no older than anything that can be listed now, if clocks allow.
    #[must_use]
    pub fn new(tag: u16, stamp: u64, metrics: Arc<Metrics>) -> Self {
        let stamp = stamp & ((1 << STAMP_BITS) - 1);
        let inner = Inner {
            tag,
            log: VecDeque::new(),
            bytes: 0,
            next: 1,
            last_cursor: stamp,
            highest_stamp: stamp,
            places: BTreeMap::from([(stamp, (0, 1))]),
            watchers: BTreeMap::new(),
            closed: false,
        };
        Hub { metrics, inner: Mutex::new(inner) }
    }

    /// Feeds the log until the changes end.
    pub async fn run(&self, mut changes: broadcast::Receiver<Arc<Vec<ProjectedChange>>>) {
        loop {
            match changes.recv().await {
                Ok(batch) => self.append(&batch),
                Err(RecvError::Lagged(missed)) => {
                    tracing::warn!(missed, "the watch log fell behind; all watches restart");
                    self.reset(random_tag());
                }
                Err(RecvError::Closed) => return self.close(),
            }
        }
    }

    /// The resourceVersion of an object with this stamp.
    #[must_use]
    pub fn version_of(&self, stamp: u64) -> u64 {
        version(stamp, self.lock().tag)
    }

    /// The resourceVersion of a list that is read after this call: it holds all that the log holds now.
    #[must_use]
    pub fn version(&self) -> u64 {
        let inner = self.lock();
        version(inner.last_cursor, inner.tag)
    }

    /// Adds changes, and hands them to the watches of their kinds.
    pub fn append(&self, batch: &[ProjectedChange]) {
        let mut inner = self.lock();
        for change in batch {
            inner.append(change, &self.metrics);
        }
    }

    /// Begins a watch.
    ///
    /// # Errors
    /// When the position is not in this log, or too many watches are open; then nothing was changed.
    pub fn subscribe(
        &self,
        kind: &Kind,
        namespace: Option<Arc<str>>,
        start: Start,
        out: CancellationToken,
    ) -> Result<Subscription, Refused> {
        let mut inner = self.lock();
        let backlog = match start {
            Start::Now => VecDeque::new(),
            Start::After(version) => inner.since(version, kind, namespace.as_deref()).ok_or(Refused::Expired)?,
        };
        inner.watchers.values_mut().for_each(|watchers| watchers.retain(Watcher::is_there));
        let (sender, queue) = mpsc::channel(WATCH_QUEUE_LIMIT);
        if !inner.closed {
            inner.watchers.entry(kind.clone()).or_default().push(Watcher { namespace, queue: sender, out });
        }
        let version = version(inner.last_cursor, inner.tag);
        Ok(Subscription { backlog, queue, version })
    }

    /// The heads that an object had when a client saw it with this stamp, as far as the log remembers.
    #[must_use]
    pub fn heads_at(&self, object: &ApiRef, stamp: u64) -> Option<Vec<WriteId>> {
        let inner = self.lock();
        let seen = |entry: &Arc<Entry>| {
            let versions = [&entry.new, &entry.old].into_iter().flatten();
            versions.map(Snapshot::version).find(|(its, _)| *its == stamp).map(|(_, heads)| heads.to_vec())
        };
        inner.log.iter().rev().filter(|entry| entry.object == *object).find_map(seen)
    }

    /// Whether the watches ended because the daemon stops.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Ends all watches, and begins no more.
    pub fn close(&self) {
        let mut inner = self.lock();
        inner.closed = true;
        inner.watchers.clear();
    }

    /// Forgets the log under a new tag: all watches are cut off and their clients list again.
    fn reset(&self, tag: u16) {
        self.metrics.watch_resets.increment();
        let mut inner = self.lock();
        // Never reuse the previous tag.
        inner.tag = if tag == inner.tag { tag.wrapping_add(1) } else { tag };
        inner.log.clear();
        inner.bytes = 0;
        inner.watchers.clear();
        let (cursor, position) = (inner.last_cursor, inner.next - 1);
        inner.places = BTreeMap::from([(cursor, (position, 1))]);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The stamp in a resourceVersion: what an optimistic lock compares, the same at all peers.
#[must_use]
pub fn stamp_of(version: u64) -> u64 {
    version >> TAG_BITS
}

/// A tag for a log that begins.
#[must_use]
pub fn random_tag() -> u16 {
    let mut bytes = [0; 2];
    // Without randomness the tag is 0, so another peer's version may be accepted by chance.
    let _ = getrandom::fill(&mut bytes);
    u16::from_le_bytes(bytes)
}

fn version(stamp: u64, tag: u16) -> u64 {
    (stamp << TAG_BITS) | u64::from(tag)
}

impl Inner {
    fn append(&mut self, change: &ProjectedChange, metrics: &Metrics) {
        let stamp = match &change.new {
            Some(rendered) => rendered.stamp,
            // A deletion has a version of its own, so that a client that saw it can resume after it.
            None => self.highest_stamp + 1,
        };
        let position = self.next;
        self.next += 1;
        self.highest_stamp = self.highest_stamp.max(stamp);
        self.places.entry(stamp).or_insert((position, 0)).1 += 1;
        let mut cursor = stamp;
        if self.places.get(&stamp).is_some_and(|(first, _)| *first != position) {
            self.highest_stamp += 1;
            cursor = self.highest_stamp;
            self.places.insert(cursor, (position, 1));
        }
        self.last_cursor = cursor;
        let [old, new] = [&change.old, &change.new].map(|rendered| rendered.clone().map(Snapshot::Parsed));
        let object = change.object.clone();
        let entry = Arc::new(Entry { position, version: version(stamp, self.tag), cursor, object, old, new });
        self.log.push_back(entry.clone());
        if self.log.len() > LOG_LIMIT {
            self.forget_oldest();
        }
        self.hand_out(&entry, metrics);
        if let Some(index) = self.log.len().checked_sub(PARSED + 1) {
            self.pack(index);
        }
        while self.bytes > LOG_BYTES_LIMIT && self.log.len() > PARSED {
            self.forget_oldest();
        }
    }

    fn pack(&mut self, index: usize) {
        let entry = &*self.log[index];
        // If the object's last change is in the log, its old version is packed already.
        let recent = self.log.range(..index).rev().take(PARSED).find(|it| it.object == entry.object);
        let pack_old = |old: &Snapshot| {
            let earlier = || self.only_entry_with(old.version().0).filter(|it| it.position < entry.position);
            let previous = recent.or_else(earlier).filter(|it| it.object == entry.object);
            let same = previous.and_then(|it| it.new.as_ref()).filter(|it| it.version() == old.version());
            same.unwrap_or(old).packed()
        };
        let (old, new) = (entry.old.as_ref().map(pack_old), entry.new.as_ref().map(Snapshot::packed));
        self.log[index] = Arc::new(Entry { object: entry.object.clone(), old, new, ..*entry });
        self.bytes += self.log[index].packed_bytes();
    }

    /// The entry with a stamp, unless several have it: two versions of an object may share a stamp.
    fn only_entry_with(&self, stamp: u64) -> Option<&Arc<Entry>> {
        let (position, _) = self.places.get(&stamp).filter(|(_, count)| *count == 1)?;
        let index = position.checked_sub(self.log.front()?.position)?;
        self.log.get(usize::try_from(index).ok()?)
    }

    fn forget_oldest(&mut self) {
        let Some(oldest) = self.log.pop_front() else { return };
        self.bytes -= oldest.packed_bytes();
        let stamp = stamp_of(oldest.version);
        let both = [Some(stamp), (oldest.cursor != stamp).then_some(oldest.cursor)];
        for stamp in both.into_iter().flatten() {
            if let Some((_, count)) = self.places.get_mut(&stamp) {
                *count -= 1;
                if *count == 0 {
                    self.places.remove(&stamp);
                }
            }
        }
    }

    fn hand_out(&mut self, entry: &Arc<Entry>, metrics: &Metrics) {
        let Some(watchers) = self.watchers.get_mut(&entry.object.kind) else { return };
        watchers.retain(|watcher| {
            if watcher.namespace.as_ref().is_some_and(|namespace| *namespace != entry.object.namespace) {
                return watcher.is_there();
            }
            if !watcher.is_there() {
                return false;
            }
            match watcher.queue.try_send(entry.clone()) {
                Ok(()) => true,
                Err(mpsc::error::TrySendError::Closed(_)) => false,
                Err(mpsc::error::TrySendError::Full(_)) => {
                    metrics.watches_cut_off.increment();
                    false
                }
            }
        });
    }

    /// The entries after a position, or `None` if the log cannot tell.
    fn since(&self, version: u64, kind: &Kind, namespace: Option<&str>) -> Option<VecDeque<Arc<Entry>>> {
        if version & ((1 << TAG_BITS) - 1) != u64::from(self.tag) {
            return None;
        }
        let (place, _) = *self.places.get(&stamp_of(version))?;
        let oldest = self.next - self.log.len() as u64;
        let skip = (place + 1).checked_sub(oldest)?;
        let wanted = |entry: &&Arc<Entry>| {
            entry.object.kind == *kind && namespace.is_none_or(|namespace| *entry.object.namespace == *namespace)
        };
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        Some(self.log.iter().skip(skip).filter(wanted).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    use crate::backend::Rendered;

    fn hub() -> Hub {
        Hub::new(7, 100, Arc::default())
    }

    fn no_end() -> CancellationToken {
        CancellationToken::new()
    }

    fn pods() -> Kind {
        Kind::new("Pod")
    }

    fn rendered(stamp: u64) -> Arc<Rendered> {
        let value = Arc::new(json!({"metadata": {"name": "x", "generation": stamp}}));
        let managers = skein_model::rendered::Managers::default();
        Arc::new(Rendered { value, key: None, heads: vec![WriteId([stamp as u8; 32])], stamp, filled: None, managers })
    }

    fn change(namespace: &str, old: Option<u64>, new: Option<u64>) -> ProjectedChange {
        let object = ApiRef { kind: pods(), namespace: namespace.into(), name: "x".into() };
        ProjectedChange { object, old: old.map(rendered), new: new.map(rendered) }
    }

    fn positions(subscription: &Subscription) -> Vec<u64> {
        subscription.backlog.iter().map(|entry| entry.position).collect()
    }

    #[test]
    fn older_changes_are_packed_and_read_the_same() {
        let hub = hub();
        (101..200).for_each(|stamp| hub.append(&[change("a", Some(stamp - 1), Some(stamp))]));
        let backlog = hub.subscribe(&pods(), None, Start::After(hub.version_of(100)), no_end()).unwrap().backlog;
        assert_eq!(backlog.iter().filter(|entry| matches!(entry.new, Some(Snapshot::Packed(_)))).count(), 99 - PARSED);
        for (entry, stamp) in backlog.iter().zip(101..) {
            let values = [&entry.old, &entry.new].map(|it| it.as_ref().unwrap().value());
            assert_eq!(values, [stamp - 1, stamp].map(|it| rendered(it).value.clone()));
            assert_eq!(hub.heads_at(&entry.object, stamp).unwrap(), rendered(stamp).heads);
        }
    }

    #[test]
    fn a_version_is_kept_once_however_many_changes_come_before_the_next() {
        let hub = hub();
        hub.append(&[change("a", None, Some(200))]);
        (300..400).for_each(|stamp| hub.append(&[change("b", None, Some(stamp))]));
        hub.append(&[change("a", Some(200), Some(400))]);
        (500..600).for_each(|stamp| hub.append(&[change("b", None, Some(stamp))]));
        let start = Start::After(hub.version_of(100));
        let backlog = hub.subscribe(&pods(), Some("a".into()), start, no_end()).unwrap().backlog;
        let (Some(Snapshot::Packed(new)), Some(Snapshot::Packed(old))) = (&backlog[0].new, &backlog[1].old) else {
            panic!("both changes are old enough to be packed")
        };
        assert!(Arc::ptr_eq(new, old));
    }

    #[test]
    fn large_objects_shorten_the_log() {
        let (hub, value) = (hub(), Arc::new(json!("x".repeat(LOG_BYTES_LIMIT / 8))));
        for stamp in 101..130 {
            let new = Some(Arc::new(Rendered { value: value.clone(), ..(*rendered(stamp)).clone() }));
            hub.append(&[ProjectedChange { new, ..change("a", None, None) }]);
        }
        assert_eq!(hub.lock().log.len(), PARSED + 7);
    }

    #[test]
    fn a_client_resumes_where_it_was() {
        let hub = hub();
        let listed = hub.version();
        hub.append(&[change("a", None, Some(200)), change("b", None, Some(150)), change("a", Some(200), None)]);
        let all = hub.subscribe(&pods(), None, Start::After(listed), no_end()).unwrap();
        assert_eq!(positions(&all), [1, 2, 3]);
        let after_first = hub.subscribe(&pods(), None, Start::After(hub.version_of(200)), no_end()).unwrap();
        assert_eq!(positions(&after_first), [2, 3]);
        let in_a = hub.subscribe(&pods(), Some("a".into()), Start::After(listed), no_end()).unwrap();
        assert_eq!(positions(&in_a), [1, 3]);
        let deleted = all.backlog[2].version;
        assert_eq!(positions(&hub.subscribe(&pods(), None, Start::After(deleted), no_end()).unwrap()), [0u64; 0]);
        assert!(deleted > all.backlog[0].version, "a deletion has a version of its own");
    }

    #[test]
    fn a_place_that_this_log_does_not_know_is_expired() {
        let hub = hub();
        hub.append(&[change("a", None, Some(200))]);
        for wrong in [version(200, 8), version(199, 7), 0, u64::MAX] {
            assert_eq!(hub.subscribe(&pods(), None, Start::After(wrong), no_end()).err(), Some(Refused::Expired));
        }
    }

    #[test]
    fn a_place_that_fell_out_of_the_log_is_expired_even_if_its_stamp_came_again() {
        let hub = hub();
        let start = hub.version();
        hub.append(&[change("a", None, Some(200))]);
        for n in 0..LOG_LIMIT as u64 {
            hub.append(&[change("a", None, Some(1000 + n))]);
        }
        hub.append(&[change("a", None, Some(200)), change("a", None, Some(1001)), change("a", None, Some(9999))]);
        assert_eq!(hub.subscribe(&pods(), None, Start::After(start), no_end()).err(), Some(Refused::Expired));
        // 1001 was first seen early, and that entry has left the log: from there on something would be missing.
        assert_eq!(
            hub.subscribe(&pods(), None, Start::After(hub.version_of(1001)), no_end()).err(),
            Some(Refused::Expired)
        );
        assert_eq!(hub.subscribe(&pods(), None, Start::After(hub.version_of(200)), no_end()).unwrap().backlog.len(), 2);
        assert_eq!(hub.lock().log.len(), LOG_LIMIT);
        assert!(hub.lock().places.len() <= 2 * LOG_LIMIT + 1);
    }

    #[test]
    fn a_list_always_stands_at_a_place_of_its_own() {
        let hub = hub();
        for _ in 0..2 * LOG_LIMIT {
            hub.append(&[change("a", None, Some(200))]);
        }
        let listed = hub.version();
        assert_eq!(positions(&hub.subscribe(&pods(), None, Start::After(listed), no_end()).unwrap()), [0u64; 0]);
        hub.append(&[change("a", None, Some(200))]);
        assert_eq!(hub.subscribe(&pods(), None, Start::After(listed), no_end()).unwrap().backlog.len(), 1);
    }

    #[test]
    fn a_watch_hears_what_comes_and_only_of_its_kind_and_namespace() {
        let hub = hub();
        let mut watch = hub.subscribe(&pods(), Some("a".into()), Start::Now, no_end()).unwrap();
        let mut other = hub.subscribe(&Kind::new("Node"), None, Start::Now, no_end()).unwrap();
        hub.append(&[change("b", None, Some(200)), change("a", None, Some(201))]);
        assert_eq!(watch.queue.try_recv().unwrap().position, 2);
        assert!(watch.queue.try_recv().is_err());
        assert!(other.queue.try_recv().is_err());
    }

    #[test]
    fn who_does_not_read_is_cut_off_and_nobody_else() {
        let hub = hub();
        let mut slow = hub.subscribe(&pods(), None, Start::Now, no_end()).unwrap();
        for n in 0..=WATCH_QUEUE_LIMIT as u64 {
            hub.append(&[change("a", None, Some(200 + n))]);
        }
        assert_eq!(hub.metrics.watches_cut_off.get(), 1);
        let mut received = 0;
        while slow.queue.try_recv().is_ok() {
            received += 1;
        }
        assert_eq!(received, WATCH_QUEUE_LIMIT);
        assert!(matches!(slow.queue.try_recv(), Err(mpsc::error::TryRecvError::Disconnected)));
    }

    #[test]
    fn a_watch_whose_place_was_taken_is_forgotten_although_nobody_reads_it() {
        let (hub, out) = (hub(), CancellationToken::new());
        let mut unread = hub.subscribe(&pods(), None, Start::Now, out.clone()).unwrap();
        hub.append(&[change("a", None, Some(200))]);
        out.cancel();
        hub.append(&[change("a", None, Some(201))]);
        assert_eq!(unread.queue.try_recv().unwrap().position, 1);
        assert!(matches!(unread.queue.try_recv(), Err(mpsc::error::TryRecvError::Disconnected)));
        assert_eq!(hub.metrics.watches_cut_off.get(), 0);
    }

    #[tokio::test]
    async fn a_log_that_fell_behind_begins_again_and_cuts_off_its_watches() {
        let hub = Arc::new(hub());
        let (sender, receiver) = broadcast::channel(1);
        let before = hub.version();
        let mut watch = hub.subscribe(&pods(), None, Start::Now, no_end()).unwrap();
        sender.send(Arc::new(vec![change("a", None, Some(200))])).unwrap();
        sender.send(Arc::new(vec![change("a", None, Some(201))])).unwrap();
        drop(sender);
        hub.run(receiver).await;
        assert_eq!(hub.metrics.watch_resets.get(), 1);
        assert!(watch.queue.recv().await.is_none());
        assert_eq!(hub.subscribe(&pods(), None, Start::After(before), no_end()).err(), Some(Refused::Expired));
    }

    #[test]
    fn the_log_remembers_which_heads_a_version_meant() {
        let hub = hub();
        hub.append(&[change("a", None, Some(200)), change("a", Some(200), Some(201))]);
        let object = change("a", None, None).object;
        assert_eq!(hub.heads_at(&object, 200), Some(vec![WriteId([200; 32])]));
        assert_eq!(hub.heads_at(&object, 202), None);
    }
}
