//! Looks after the folders of claims and the data of deleted ones, and reports the size of the data directory's disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skein_status::SecondFolder;
use tokio::sync::{Notify, watch};
use tracing::warn;

use super::backend::Daemon;
use crate::core_handle::CoreHandle;

mod conversion;
mod revival;
pub(super) mod snapshots;
mod transfers;
pub(super) mod trash;
mod usage;

/// The retry delay while the node cannot report its disk size yet.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// How many warnings are remembered. Beyond that they are all forgotten, and logged again.
const MAX_WARNINGS: usize = 1024;

/// What the tasks that look after claims share.
pub(crate) struct Claims {
    pub(super) data_dir: PathBuf,
    /// Signals that a claim is about to be created which wants data from the trash.
    pub(super) expected: Notify,
    /// What the last sweep of the trash could not do, for the status.
    pub(super) trash_faults: watch::Sender<Vec<String>>,
    /// The folders here that their claims do not use, for the status.
    pub(super) second_folders: watch::Sender<Vec<SecondFolder>>,
    transfers: transfers::Transfers,
    snapshots: snapshots::Attempts,
}

impl Claims {
    pub(super) fn new(data_dir: &Path) -> Self {
        Claims {
            data_dir: data_dir.to_owned(),
            expected: Notify::new(),
            trash_faults: watch::Sender::default(),
            second_folders: watch::Sender::default(),
            transfers: transfers::Transfers::default(),
            snapshots: snapshots::Attempts::default(),
        }
    }
}

/// The warnings that a task has logged, which meets the same trouble at each of its rounds.
#[derive(Default)]
pub(super) struct Warnings(BTreeSet<String>);

impl Warnings {
    /// Logs a warning if it is new, and returns whether it is.
    pub(super) fn warn_once(&mut self, message: &str) -> bool {
        if self.0.len() >= MAX_WARNINGS {
            self.0.clear();
        }
        let is_new = self.0.insert(message.to_owned());
        if is_new {
            warn!("{message}");
        }
        is_new
    }
}

/// Manages pod storage until the node stops.
pub(super) async fn run(daemon: Arc<Daemon>) {
    let capacity = report_capacity(daemon.claims.data_dir.clone(), daemon.core.clone());
    let (parent, names) = (conversion::parent_of(&daemon.claims.data_dir, false), daemon.folder_names());
    tokio::task::spawn_blocking(move || transfers::Staged::clear(&parent, names));
    tokio::join!(capacity, super::folders::run(&daemon), daemon.sweep_trash(), daemon.note_earlier_starts());
}

/// Reports the node's ephemeral storage once: as with a kubelet it is the size of the disk that has the pods' volumes.
async fn report_capacity(data_dir: PathBuf, core: CoreHandle) {
    let size = nix::sys::statvfs::statvfs(&data_dir).map(|disk| disk.blocks().saturating_mul(disk.fragment_size()));
    let Ok(bytes @ 1..) = size else { return };
    while matches!(core.query(move |node, now| node.report_storage(now, bytes)).await, Ok(false)) {
        tokio::time::sleep(REPORT_AGAIN_AFTER).await;
    }
}
