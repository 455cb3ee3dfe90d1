//! How long a node keeps the data of a deleted claim. [`super::revival`] says how it comes back.
//!
//! 1. Once nothing writes to it, a folder or a copy is renamed into the trash on its own disk.
//! 2. It is dropped after [`KEEP_MS`], or when the user empties the trash.
//! 3. While its disk is fuller than [`MAX_DISK_PERCENT`], the oldest data is dropped. Deleted data must not be what fills a disk.
//! 4. The entry of data that was dropped for room, or has come back, stays for its time. It says what the node knew of the volume,
//!    without which another node's copy could pass for the newest.

use serde::{Deserialize, Serialize};
use skein_crdt_state::ObjectKey;

use crate::copies::{CopyState, Record};

/// How long data is kept, in milliseconds.
pub const KEEP_MS: u64 = 24 * 3600 * 1000;
/// How full a disk may be while its trash has data, in per cent as `df` counts.
pub const MAX_DISK_PERCENT: u64 = 85;
/// The most entries in one trash. The oldest beyond that are dropped.
pub const MAX_ENTRIES: usize = 1000;

/// What one node has of one deleted claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The claim.
    pub claim: ObjectKey,
    /// When the node learned of the deletion, in milliseconds since the Unix epoch.
    pub deleted_ms: u64,
    /// The room that the data takes, once that is measured.
    pub bytes: Option<u64>,
    /// `None`: it is a folder.
    pub copy: Option<CopyFacts>,
    /// Where the data is.
    pub stage: Stage,
}

/// What a node knew of a replicated volume when its claim was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFacts {
    /// What its copy is good for.
    pub state: CopyState,
    /// See [`Record::origin`].
    pub origin: u64,
    /// The latest epoch that its copy has seen.
    pub epoch: u64,
    /// `None`: there was none, or the daemon has restarted since the deletion.
    pub record: Option<Record>,
}

/// Where a deleted claim's data is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Still in its place, where a pod may be writing to it.
    InPlace,
    /// In the trash.
    Kept,
    /// Deleted for good.
    Dropped,
    /// With this later claim.
    Returned(ObjectKey),
}

/// What the user has said about the trash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Whether anything is kept.
    pub is_on: bool,
    /// What was deleted until then is not, in milliseconds since the Unix epoch.
    pub emptied_ms: u64,
}

impl Entry {
    /// The entry of data that has not been moved yet.
    #[must_use]
    pub fn in_place(claim: ObjectKey, deleted_ms: u64, copy: Option<CopyFacts>) -> Self {
        Entry { claim, deleted_ms, bytes: None, copy, stage: Stage::InPlace }
    }

    /// The entry that its data has in the place of the claim that got it, until it is first used there.
    #[must_use]
    pub fn of_heir(&self, deleted_ms: u64) -> Option<Self> {
        let Stage::Returned(heir) = &self.stage else { return None };
        let unused = |copy: &CopyFacts| CopyFacts { state: CopyState::Complete, epoch: 0, record: None, ..*copy };
        Some(Entry::in_place(heir.clone(), deleted_ms, self.copy.as_ref().map(unused)))
    }

    /// Whether the node has the data.
    #[must_use]
    pub fn has_data(&self) -> bool {
        matches!(self.stage, Stage::InPlace | Stage::Kept)
    }

    /// When it ends at the latest, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn until_ms(&self) -> u64 {
        self.deleted_ms.saturating_add(KEEP_MS)
    }

    /// Whether its time is over.
    #[must_use]
    pub fn is_expired(&self, retention: Retention, now_ms: u64) -> bool {
        !retention.is_on || self.deleted_ms <= retention.emptied_ms || self.until_ms() <= now_ms
    }
}

/// What to do with the entries of one trash. Each list has the oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sweep {
    /// Those to remove because their time is over.
    pub expired: Vec<(String, Entry)>,
    /// Those to remove because there are too many.
    pub surplus: Vec<(String, Entry)>,
    /// The others that have data. It is dropped in this order while the disk [`is_too_full`].
    pub kept: Vec<(String, Entry)>,
}

/// Sorts the entries of one trash, each of which comes with its name there.
#[must_use]
pub fn sweep(mut entries: Vec<(String, Entry)>, retention: Retention, now_ms: u64) -> Sweep {
    entries.sort_by_key(|(_, entry)| entry.deleted_ms);
    let (expired, mut kept): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(_, entry)| entry.is_expired(retention, now_ms));
    let too_many = kept.len().saturating_sub(MAX_ENTRIES);
    let surplus = kept.drain(..too_many).collect();
    kept.retain(|(_, entry)| entry.has_data());
    Sweep { expired, surplus, kept }
}

/// Whether a disk has no room for deleted data, given what is used and what is available, in any one unit.
#[must_use]
pub fn is_too_full(used: u64, available: u64) -> bool {
    u128::from(used) * 100 > (u128::from(used) + u128::from(available)) * u128::from(MAX_DISK_PERCENT)
}

#[cfg(test)]
mod tests {
    use skein_crdt_state::Kind;

    use super::*;

    const ON: Retention = Retention { is_on: true, emptied_ms: 0 };

    fn kept(deleted_ms: u64) -> (String, Entry) {
        let claim = ObjectKey::root(&Kind::new("PersistentVolumeClaim"), "data", 1);
        (deleted_ms.to_string(), Entry { stage: Stage::Kept, ..Entry::in_place(claim, deleted_ms, None) })
    }

    #[test]
    fn data_is_kept_for_a_day_unless_the_trash_is_emptied_or_off() {
        let expired = |retention, now_ms| sweep(vec![kept(20), kept(10)], retention, now_ms).expired;
        assert_eq!(expired(ON, KEEP_MS + 9), []);
        assert_eq!(expired(ON, KEEP_MS + 10), [kept(10)]);
        assert_eq!(expired(Retention { emptied_ms: 15, ..ON }, 30), [kept(10)]);
        assert_eq!(expired(Retention { is_on: false, ..ON }, 30), [kept(10), kept(20)]);
    }

    #[test]
    fn the_oldest_data_makes_room_first_and_an_entry_without_data_makes_none() {
        let mut dropped = kept(5);
        dropped.1.stage = Stage::Dropped;
        let sorted = sweep(vec![kept(20), dropped, kept(10)], ON, 30);
        assert_eq!(sorted, Sweep { expired: Vec::new(), surplus: Vec::new(), kept: vec![kept(10), kept(20)] });
    }

    #[test]
    fn the_number_of_entries_is_bounded() {
        let sorted = sweep((1..=MAX_ENTRIES as u64 + 2).rev().map(kept).collect(), ON, 30);
        assert_eq!((sorted.surplus, sorted.kept.len()), (vec![kept(1), kept(2)], MAX_ENTRIES));
    }

    #[test]
    fn a_disk_is_too_full_above_85_per_cent() {
        let disks = [(85, 15), (851, 149), (u64::MAX, u64::MAX), (0, 0)];
        assert_eq!(disks.map(|(used, available)| is_too_full(used, available)), [false, true, false, false]);
    }
}
