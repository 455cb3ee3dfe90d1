//! The folders of claims in the data directory: those of claims that were deleted go. Which may go is the core's word.
//! The size of that directory's disk is reported from here too.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use skein_core::model::volume_claim::VOLUMES_FOLDER;
use tracing::{info, warn};

use crate::core_handle::CoreHandle;

/// How often it is looked for folders whose claims were deleted.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// How soon the size of the disk is offered again while the node may not report it yet.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Looks after the storage of pods until the node stops.
pub(super) async fn run(data_dir: PathBuf, core: CoreHandle) {
    tokio::join!(report_capacity(data_dir.clone(), core.clone()), remove_deleted(data_dir, core));
}

/// Reports the node's ephemeral storage once: as with a kubelet it is the size of the disk that has the pods' volumes.
async fn report_capacity(data_dir: PathBuf, core: CoreHandle) {
    let size = nix::sys::statvfs::statvfs(&data_dir).map(|disk| disk.blocks().saturating_mul(disk.fragment_size()));
    let Ok(bytes @ 1..) = size else { return };
    while matches!(core.query(move |node, now| node.report_storage(now, bytes)).await, Ok(false)) {
        tokio::time::sleep(REPORT_AGAIN_AFTER).await;
    }
}

/// Removes the folders of claims that were deleted, once no pod uses them.
async fn remove_deleted(data_dir: PathBuf, core: CoreHandle) {
    let dir = data_dir.join(VOLUMES_FOLDER);
    // What cannot be removed is said once.
    let mut stays: BTreeSet<String> = BTreeSet::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // Without a claim there is no such folder.
        let entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        if names.is_empty() {
            continue;
        }
        let gone = core.query(move |node, _| {
            names.retain(|name| node.may_remove_volume(name));
            names
        });
        let Ok(gone) = gone.await else { return };
        for name in gone {
            match tokio::fs::remove_dir_all(dir.join(&name)).await {
                Ok(()) => info!(%name, "the folder of a claim that was deleted is removed"),
                Err(error) if stays.insert(name.clone()) => {
                    warn!(%name, %error, "the folder of a claim that was deleted stays; remove it by hand");
                }
                Err(_) => {}
            }
        }
    }
}
