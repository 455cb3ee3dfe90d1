//! Regular backups: their settings, and when the next one is due. The repository is the only record of past runs, so
//! any node can take over.
//!
//! A restore brings a schedule back. But the restored cluster may be a drill beside the original, so it is only that one's *heir*:
//!
//! 1. Its first backup waits until the original's next one is late. It makes none once another cluster has made one since the restore,
//!    or a later restore would take the drill's for the newest.
//! 2. It deletes only its own backups, and they postpone none of another cluster's.
//! 3. It stays an heir until the user sets a schedule.

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Report};
use crate::create::{Options, create_as};
use crate::error::{Error, Result};
use crate::keys::{self, WriterKey};
use crate::location::Location;
use crate::lock::{Lock, Purpose};
use crate::manifest::{Manifest, Summary};
use crate::repository::Repository;

const PURPOSE: &str = "skein backups 1 schedule";
/// A backup dated further ahead than this, in milliseconds, comes from a wrong clock and postpones nothing.
const MAX_AHEAD_MS: u64 = 600_000;
/// How many of the latest backups are looked at to find the last of a schedule. If it is not among them, one is due.
const MAX_LOOKED_AT: usize = 64;
/// How long to wait for a backup that another node is making, in milliseconds.
const BUSY_WAIT_MS: u64 = 60_000;
/// The original's backup is late after a quarter of the interval, and after at least this many milliseconds.
const LEAST_LATE_MS: u64 = 120_000;

/// What a backup notes of its schedule. The place and its credentials are those that the restore is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routine {
    every_s: u64,
    volumes: Option<Vec<String>>,
    keep: Option<usize>,
    images: bool,
}

/// A restored cluster that goes on with the schedule of its original.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heir {
    /// Its id.
    pub(crate) cluster: String,
    /// The name of the newest backup at the time of the restore.
    pub(crate) after: String,
}

impl Routine {
    /// That of a schedule with these settings.
    #[must_use]
    pub fn new(options: &Options, every_s: u64) -> Self {
        Routine { every_s, volumes: options.volumes.clone(), keep: options.keep, images: options.images }
    }

    pub(crate) fn inherited(self, heir: Heir, location: Location, key: WriterKey, node: String) -> Schedule {
        let Routine { every_s, volumes, keep, images } = self;
        let options = Options { volumes, keep, images, heir: Some(heir), ..Options::default() };
        let node = location.folder().is_some().then_some(node);
        Schedule { location, key, options, every_s, node }
    }
}

/// The settings of regular backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The repository.
    pub location: Location,
    /// Its key.
    pub key: WriterKey,
    /// What to back up and keep.
    pub options: Options,
    /// The time between two backups, in seconds.
    pub every_s: u64,
    /// The name of the node that has the folder. `None` for a bucket.
    pub node: Option<String>,
}

impl Schedule {
    /// Seals it with a key that only nodes have. Backups hold the cluster's keys, so users who may edit the object that
    /// stores this must not be able to redirect them.
    ///
    /// # Errors
    /// When the operating system gives no randomness.
    pub fn seal(&self, cluster_key: &[u8]) -> Result<Vec<u8>> {
        keys::seal(&blake3::derive_key(PURPOSE, cluster_key), &[], &serde_json::to_vec(self).map_err(Error::other)?)
    }

    /// Reverses [`Schedule::seal`]; `None` if no node of this cluster sealed it.
    #[must_use]
    pub fn open(cluster_key: &[u8], sealed: &[u8]) -> Option<Self> {
        serde_json::from_slice(&keys::open(&blake3::derive_key(PURPOSE, cluster_key), &[], sealed)?).ok()
    }

    /// When a backup is due, in milliseconds since the Unix epoch; at most `now_ms` if one is due now.
    ///
    /// # Errors
    /// When the storage fails, or this is an heir whose original still makes backups.
    pub async fn due_ms(&self, repository: &Repository, now_ms: u64) -> Result<u64> {
        if let Some(heir) = &self.options.heir
            && let Some(late_ms) = self.awaits_original(repository, heir, now_ms).await?
        {
            return Ok(late_ms);
        }
        for name in repository.names().await?.iter().rev().take(MAX_LOOKED_AT) {
            // A backup that cannot be read postpones nothing.
            let Ok(last) = repository.manifest(name).await else { break };
            let due_ms = last.summary.time_ms.saturating_add(self.every_ms());
            if due_ms <= now_ms {
                break;
            }
            if self.is_served_by(&last) && last.summary.time_ms < now_ms + MAX_AHEAD_MS {
                return Ok(due_ms);
            }
        }
        // A former leader may still be at it.
        let lock = Lock::announce(&repository.storage, Purpose::Read).await?;
        let others = lock.others().await;
        lock.release().await;
        Ok(if others?.contains(&Purpose::Backup) { now_ms + BUSY_WAIT_MS } else { now_ms })
    }

    /// When the original's next backup is late, if the heir still waits for that.
    async fn awaits_original(&self, repository: &Repository, heir: &Heir, now_ms: u64) -> Result<Option<u64>> {
        for name in repository.names().await?.iter().rev().take(MAX_LOOKED_AT) {
            let backup = match repository.manifest(name).await {
                Err(Error::Damaged(_) | Error::Missing(_)) => continue,
                read => read?,
            };
            if *name <= heir.after {
                let (time_ms, every_ms) = (backup.summary.time_ms, self.every_ms());
                let late_ms = time_ms.saturating_add(every_ms).saturating_add((every_ms / 4).max(LEAST_LATE_MS));
                return Ok((now_ms < late_ms && time_ms < now_ms + MAX_AHEAD_MS).then_some(late_ms));
            }
            if backup.notes.heir.as_ref() != Some(&heir.cluster) {
                return Err(Error::Other(format!(
                    "another cluster has made backup {name} in {} since this one was restored, so this one makes none there; if this \
                     is a drill, run skein backup stop, and otherwise set a schedule with skein backup --to PLACE --every INTERVAL",
                    self.location
                )));
            }
        }
        Ok(None)
    }

    /// Makes a backup that is due. `ran_ms`: for how long this process has run since it began its last one, by a clock that never steps.
    ///
    /// # Errors
    /// As [`crate::create()`].
    pub async fn back_up(
        &self,
        repository: &Repository,
        cluster: &dyn Cluster,
        now_ms: u64,
        ran_ms: Option<u64>,
        report: Report<'_>,
    ) -> Result<Summary> {
        let every_ms = self.every_ms();
        let is_early = ran_ms.is_some_and(|ran_ms| ran_ms < every_ms - every_ms / 10);
        // A clock that has stepped ahead looks like a cluster that was off for long. Both keep one more backup for a while.
        let rhythm = every_ms..=every_ms.saturating_add(every_ms / 2);
        let is_in_rhythm = |last_ms| now_ms.checked_sub(last_ms).is_some_and(|gap_ms| rhythm.contains(&gap_ms));
        let is_extra = is_early || !self.last_ms(repository).await?.is_none_or(is_in_rhythm);
        let options = Options { routine: Some(Routine::new(&self.options, self.every_s)), ..self.options.clone() };
        Box::pin(create_as(repository, cluster, &options, now_ms, is_extra, report)).await
    }

    /// The time that the last backup of this schedule bears.
    async fn last_ms(&self, repository: &Repository) -> Result<Option<u64>> {
        for name in repository.names().await?.iter().rev().take(MAX_LOOKED_AT) {
            match repository.manifest(name).await {
                Ok(last) if self.is_served_by(&last) => return Ok(Some(last.summary.time_ms)),
                Ok(_) | Err(Error::Damaged(_) | Error::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// One that was made by hand of other volumes does not stand in for a scheduled one, nor does another cluster's.
    fn is_served_by(&self, backup: &Manifest) -> bool {
        let is_own = backup.notes.heir.as_deref() == self.options.heir_id();
        is_own && (backup.notes.only.is_none() || backup.notes.only == self.options.volumes)
    }

    fn every_ms(&self) -> u64 {
        self.every_s.saturating_mul(1000)
    }
}
