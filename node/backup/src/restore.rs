//! Brings back a backup or part of one. `plan` decides what would change, and `apply` changes it.
//!
//! A restore deletes no object and overwrites no volume. Repeating an interrupted one completes it.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;

use crate::cluster::{Cluster, Report, State};
use crate::error::{Error, Result, blocking};
use crate::keys::{ChunkId, SecretKey};
use crate::lock::{Lock, Purpose};
use crate::manifest::{Manifest, SavedVolume, Summary};
use crate::repository::Repository;

mod apply;
mod plan;

pub use plan::{Plan, Selection};

/// A backup whose objects have been read and verified.
pub struct Restore {
    repository: Repository,
    secret: SecretKey,
    manifest: Manifest,
    state: State,
    /// Whether all its volumes have been read back too.
    is_verified: bool,
}

impl std::fmt::Debug for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Restore({})", self.manifest.summary.name)
    }
}

impl Restore {
    /// Opens the backup of this name, by default the newest.
    ///
    /// # Errors
    /// When there is none, or a part with its objects is missing or damaged.
    pub async fn open(repository: Repository, secret: SecretKey, name: Option<&str>) -> Result<Self> {
        let name = repository.choose(name).await?;
        let manifest = repository.manifest(&name).await?;
        let json = repository.read(&secret, manifest.state.clone()).try_concat().await;
        let json = json.map_err(|error| error.about(format!("the objects of backup {name}")))?;
        let unknown = move |error| Error::Other(format!("backup {name} cannot be read ({error}); upgrade skein"));
        let state = blocking(move || serde_json::from_slice(&json).map_err(unknown)).await?;
        Ok(Restore { repository, secret, manifest, state, is_verified: false })
    }

    /// The backup's summary.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.manifest.summary
    }

    /// The cluster as it was.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Reads all volumes back now, so that [`Restore::apply`] need not.
    ///
    /// # Errors
    /// When a part is missing or damaged.
    pub async fn verify(&mut self) -> Result<()> {
        for volume in &self.manifest.volumes {
            self.verify_volume(volume).await?;
        }
        self.is_verified = true;
        Ok(())
    }

    async fn verify_volume(&self, volume: &SavedVolume) -> Result<()> {
        let ids: BTreeSet<ChunkId> = volume.stored().into_iter().collect();
        let mut chunks = self.repository.read(&self.secret, ids.into_iter().collect());
        while chunks.try_next().await.map_err(|error| error.about(volume.title()))?.is_some() {}
        Ok(())
    }

    /// Compares the selected part of the backup with a cluster. Changes nothing.
    ///
    /// # Errors
    /// When the backup lacks the selection, or the cluster cannot take it.
    pub async fn plan(&self, cluster: &dyn Cluster, selection: &Selection) -> Result<Plan<'_>> {
        plan::plan(self, cluster, selection).await
    }

    /// Verifies all data that the plan needs, and then carries it out.
    ///
    /// # Errors
    /// When a part is missing or damaged, and then nothing was changed. Or when the cluster refuses a change: the
    /// changes before it stay.
    pub async fn apply(&self, cluster: &dyn Cluster, plan: &Plan<'_>, report: Report<'_>) -> Result<()> {
        // Read-only storage takes no lock, and must still restore.
        let lock = Lock::share(&self.repository.storage, Purpose::Read).await.ok();
        let applied = async {
            for step in &plan.steps {
                if let (Some(volume), false) = (step.data, self.is_verified) {
                    self.verify_volume(volume).await?;
                }
            }
            apply::apply(self, cluster, plan, report).await
        };
        let applied = applied.await;
        if let Some(lock) = lock {
            lock.release().await;
        }
        applied
    }
}
