//! Local metadata: the vote, boot number, running time, cluster id, the Node object's settings, and the steps of this disk and its
//! peers' disks. These rows are unsigned, so each has a checksum.
//!
//! A *step* is one batch of writes that changed the state, and a disk's [`Lineage`] records its steps. Peers remember each other's last
//! step to detect a disk that went back in time. `membership/rollback.rs` has the rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skein_crdt_state::store::CorruptRecord;
use skein_crdt_state::{ClusterId, DiskRecord};
use skein_election::VoteRecord;
use skein_primitives::{NodeId, Now};
use skein_values::lineage::Lineage;

use crate::node::config::StartError;
use crate::node::frame::DiskStep;

pub(crate) type DiskRow = (String, Vec<u8>, Vec<u8>);

/// The table.
pub(crate) const META: &str = "meta";
const VOTE: &[u8] = b"vote";
const BOOT: &[u8] = b"boot";
const CLUSTER: &[u8] = b"cluster";
const LOST: &[u8] = b"lost";
const RUNNING: &[u8] = b"running";
const SETTINGS: &[u8] = b"settings";
const STEPS: &[u8] = b"steps";
/// Followed by a peer's id.
const SEEN: &[u8] = b"seen/";
/// Boot numbers per millisecond.
const BOOTS_PER_MS: u64 = 1000;
/// The boot number's suffix. A program rejects a disk whose format it does not know. Format 1 has no suffix, and is a subset of this one.
const STORE_FORMAT: u8 = 2;
/// How long a row's check is, in bytes.
const CHECK_BYTES: usize = 8;

/// The rows of the table.
pub(crate) struct LocalMetadata {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    damaged: Vec<CorruptRecord>,
}

impl LocalMetadata {
    /// Reads the rows, separating out corrupt ones.
    pub(crate) fn read(rows: Vec<DiskRow>) -> Self {
        let mut meta = LocalMetadata { rows: BTreeMap::new(), damaged: Vec::new() };
        for (table, key, value) in rows {
            match opened(&key, &value) {
                Some(body) => drop(meta.rows.insert(key, body.to_vec())),
                None => meta.damaged.push(CorruptRecord {
                    table,
                    key: String::from_utf8_lossy(&key).into_owned(),
                    reason: "the disk has changed it".into(),
                    record: (key, value),
                }),
            }
        }
        meta
    }

    /// What was damaged.
    pub(crate) fn damaged(self) -> Vec<CorruptRecord> {
        self.damaged
    }

    pub(crate) fn check_cluster(&self, desired: ClusterId) -> Result<(), StartError> {
        match self.rows.get(CLUSTER) {
            Some(found) if **found != desired.0 => {
                let id = <[u8; 16]>::try_from(found.as_slice());
                let found = id.map_or_else(|_| "?".to_owned(), |id| ClusterId(id).to_string());
                Err(StartError::OtherCluster { found, desired })
            }
            _ => Ok(()),
        }
    }

    /// A boot number above all earlier ones. It follows the wall clock, which survives restoring a backup. Random low digits (`chance`)
    /// avoid reuse if the disk is new or was put back, and the clock went back too.
    pub(crate) fn next_boot(&self, now: Now, chance: u64) -> Result<u64, StartError> {
        let by_clock = now.wall_ms.saturating_mul(BOOTS_PER_MS).saturating_add(chance % BOOTS_PER_MS);
        let Some(bytes) = self.rows.get(BOOT) else { return Ok(by_clock) };
        let Some((boot, [] | [STORE_FORMAT])) = bytes.split_first_chunk() else {
            return Err(StartError::Unreadable("boot".into()));
        };
        Ok((u64::from_be_bytes(*boot) + 1 + chance % BOOTS_PER_MS).max(by_clock))
    }

    /// The vote record. Without one, past votes are unknown: the disk may be new or a replacement.
    pub(crate) fn vote(&self) -> Result<VoteRecord, StartError> {
        match self.rows.get(VOTE) {
            Some(bytes) => VoteRecord::decode(bytes).map_err(|_| StartError::Unreadable("vote".into())),
            None => Ok(VoteRecord::newcomer()),
        }
    }

    /// The running time that was saved last, in milliseconds. Without it the count begins again, which only keeps the trash longer.
    pub(crate) fn running_ms(&self) -> u64 {
        self.rows.get(RUNNING).and_then(|bytes| bytes.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    /// This disk's steps. A row that cannot be read only leaves a rollback unnoticed.
    pub(crate) fn steps(&self) -> Option<DiskProgress> {
        postcard::from_bytes(self.rows.get(STEPS)?).ok()
    }

    /// See `membership/settings.rs`.
    pub(crate) fn settings(&self) -> Option<&[u8]> {
        self.rows.get(SETTINGS).map(Vec::as_slice)
    }

    /// The last step that each peer has announced.
    pub(crate) fn peer_steps(&self) -> BTreeMap<NodeId, DiskStep> {
        let steps = self.rows.iter().filter_map(|(key, bytes)| {
            Some((NodeId(key.strip_prefix(SEEN)?.try_into().ok()?), postcard::from_bytes(bytes).ok()?))
        });
        steps.collect()
    }

    /// Whether the disk counts as new for rollback detection: it has never booted, its resync is unfinished, or its row of steps is
    /// damaged. Missing steps then do not mean that it went back in time (rule 6 of `membership/rollback.rs`).
    pub(crate) fn is_new_disk(&self) -> bool {
        let has_damaged_steps = self.damaged.iter().any(|row| row.record.0 == STEPS);
        !self.rows.contains_key(BOOT) || self.lacks_state() || has_damaged_steps
    }

    /// Whether an earlier run appears to have left a resync unfinished.
    pub(crate) fn lacks_state(&self) -> bool {
        self.rows.contains_key(LOST) || self.damaged.iter().any(|row| row.record.0 == LOST)
    }

    /// Whether this is the founder's disk before its first start.
    pub(crate) fn is_founders_first(&self) -> bool {
        self.rows.contains_key(CLUSTER) && self.rows.len() == 1 && self.damaged.is_empty()
    }
}

/// The marker written before a founder's first start. A disk without it must not found the cluster.
pub fn genesis_record(cluster: ClusterId) -> DiskRecord {
    cluster_row(cluster)
}

/// [`genesis_record`] as a start reads it.
pub fn genesis_row(cluster: ClusterId) -> DiskRow {
    as_read(genesis_record(cluster))
}

/// A record as a start reads it.
pub(crate) fn as_read(DiskRecord { table, key, value }: DiskRecord) -> DiskRow {
    (table.to_owned(), key.to_vec(), value.unwrap_or_default().to_vec())
}

/// Whether a row holds the settings of a Node object, as a [`rejoin_row`](crate::node::rejoin_row) does.
pub fn is_settings_row(table: &str, key: &[u8]) -> bool {
    table == META && key == SETTINGS
}

/// The row that holds the settings of the Node object.
pub(crate) fn settings_row(settings: Vec<u8>) -> DiskRecord {
    row(SETTINGS, settings)
}

/// Whether a row is the [`genesis_record`] of whichever cluster.
pub fn is_genesis_row(table: &str, key: &[u8]) -> bool {
    table == META && key == CLUSTER
}

/// The row that holds a vote.
pub(crate) fn vote_row(vote: &VoteRecord) -> DiskRecord {
    row(VOTE, vote.encode())
}

/// The row that holds the boot number.
pub(crate) fn boot_row(boot: u64) -> DiskRecord {
    row(BOOT, [&boot.to_be_bytes()[..], &[STORE_FORMAT]].concat())
}

/// The row that records which cluster the disk belongs to.
pub(crate) fn cluster_row(cluster: ClusterId) -> DiskRecord {
    row(CLUSTER, cluster.0.to_vec())
}

/// The vote that a disk's row of the table "meta" with the key "vote" holds; `None`: it is damaged.
pub fn read_vote(value: &[u8]) -> Option<VoteRecord> {
    VoteRecord::decode(opened(VOTE, value)?).ok()
}

/// The row that holds the running time.
pub(super) fn running_row(running_ms: u64) -> DiskRecord {
    row(RUNNING, running_ms.to_be_bytes().to_vec())
}

/// The row that holds this disk's steps.
pub(crate) fn steps_row(steps: &DiskProgress) -> DiskRecord {
    row(STEPS, postcard::to_vec(steps).unwrap_or_default())
}

/// Sets or clears a peer's last step.
pub(crate) fn seen_row(peer: &NodeId, step: Option<&DiskStep>) -> DiskRecord {
    let key = [SEEN, &peer.0].concat();
    match step {
        Some(step) => row(&key, postcard::to_vec(step).unwrap_or_default()),
        None => DiskRecord { table: META, key: key.into(), value: None },
    }
}

/// Sets or clears the lost-state marker.
pub(crate) fn lost_row(lacks_state: bool) -> DiskRecord {
    if lacks_state { row(LOST, Vec::new()) } else { DiskRecord { table: META, key: LOST.into(), value: None } }
}

fn row(key: &[u8], mut value: Vec<u8>) -> DiskRecord {
    let check = check(key, &value);
    value.extend(check);
    DiskRecord { table: META, key: key.into(), value: Some(value.into()) }
}

fn opened<'a>(key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let (body, found) = value.split_at_checked(value.len().checked_sub(CHECK_BYTES)?)?;
    (found == check(key, body)).then_some(body)
}

fn check(key: &[u8], body: &[u8]) -> [u8; CHECK_BYTES] {
    let digest = Sha256::new().chain_update(key).chain_update([0]).chain_update(body).finalize();
    let mut check = [0; CHECK_BYTES];
    check.copy_from_slice(&digest[..CHECK_BYTES]);
    check
}

/// How far this disk has got; see `membership/rollback.rs`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskProgress {
    pub(crate) disk: u64,
    pub(crate) lineage: Lineage,
    /// Whether its volume replicas may be older than the records say.
    #[serde(rename = "distrusts_copies")]
    pub(crate) distrusts_replicas: bool,
    /// Whether the node has given up its vote after a rollback, and not got it back.
    pub(crate) awaits_vote: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_primitives::Instant;

    use super::*;

    fn rows(records: impl IntoIterator<Item = DiskRecord>) -> Vec<DiskRow> {
        records
            .into_iter()
            .map(|record| (record.table.to_owned(), record.key.to_vec(), record.value.unwrap().to_vec()))
            .collect()
    }

    #[test]
    fn simultaneous_starts_on_new_disks_get_distinct_increasing_boot_numbers() {
        let at = |wall_ms| Now { mono: Instant::ZERO, wall_ms };
        let new = LocalMetadata::read(Vec::new());
        let before = new.next_boot(at(1_750_000_000_000), 1).unwrap();
        assert_ne!(new.next_boot(at(1_750_000_000_000), 2).unwrap(), before);
        // Also where the clock went back.
        let metadata = LocalMetadata::read(rows([boot_row(before)]));
        assert_eq!(metadata.next_boot(at(5), 999).unwrap(), before + 1000);
        assert_eq!(metadata.next_boot(at(1_750_000_000_001), 7).unwrap(), 1_750_000_000_001_007);
    }

    #[test]
    fn a_row_that_the_disk_has_changed_in_any_bit_is_named() {
        let vote = VoteRecord { term: 7, ..VoteRecord::default() };
        let sound = rows([vote_row(&vote), boot_row(5), cluster_row(ClusterId([1; 16]))]);
        let now = Now { mono: Instant::ZERO, wall_ms: 0 };
        let meta = LocalMetadata::read(sound.clone());
        assert_eq!(meta.vote().unwrap(), vote);
        assert_eq!(meta.next_boot(now, 0).unwrap(), 6);
        assert!(meta.check_cluster(ClusterId([2; 16])).is_err() && meta.damaged().is_empty());
        for row in 0..sound.len() {
            for bit in 0..sound[row].2.len() * 8 {
                let mut rows = sound.clone();
                rows[row].2[bit / 8] ^= 1 << (bit % 8);
                let meta = LocalMetadata::read(rows);
                assert!(meta.check_cluster(ClusterId([1; 16])).is_ok());
                assert_eq!(meta.vote().unwrap().vote_lost, row == 0);
                assert!(!meta.is_founders_first());
                assert_eq!(meta.damaged().len(), 1, "row {row} bit {bit}");
            }
        }
    }
}
