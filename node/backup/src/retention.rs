//! Deletes old backups, and the chunks that no remaining one uses.

use futures::future::try_join_all;

use crate::error::Result;
use crate::lock::{Lock, Purpose};
use crate::repository::{Repository, chunk_part, manifest_part};

/// How many chunks are deleted between two looks at the locks.
const DELETED_AT_ONCE: usize = 32;

/// Keeps `newest` and the latest others, `keep` in all. Returns how many backups were deleted; `None` if the repository
/// is in use, and nothing was.
pub(crate) async fn prune(repository: &Repository, newest: &str, keep: usize) -> Result<Option<usize>> {
    let lock = Lock::announce(&repository.storage, Purpose::Prune).await?;
    let deleted = prune_locked(repository, &lock, newest, keep).await;
    lock.release().await;
    deleted
}

async fn prune_locked(repository: &Repository, lock: &Lock, newest: &str, keep: usize) -> Result<Option<usize>> {
    if !lock.others().await?.is_empty() {
        return Ok(None);
    }
    let mut old = repository.names().await?;
    // It stays even if a wrong clock has dated it before the others.
    old.retain(|name| name != newest);
    let mut kept = old.split_off(old.len().saturating_sub(keep.saturating_sub(1)));
    kept.push(newest.to_owned());
    let mut unused = repository.chunks().await?;
    for name in &kept {
        // An unreadable manifest stops everything, since its chunks are unknown.
        for id in repository.manifest(name).await?.chunks() {
            unused.remove(&id);
        }
    }
    // Manifests go first, so that an interruption leaves spare chunks and no broken backup.
    for name in &old {
        repository.storage.delete(&manifest_part(name)).await?;
    }
    let unused: Vec<String> = unused.iter().map(chunk_part).collect();
    for parts in unused.chunks(DELETED_AT_ONCE) {
        // Others wait for this lock. The next pruning deletes the rest.
        if !lock.others().await?.is_empty() {
            break;
        }
        let deletions: Vec<_> = parts.iter().map(|part| repository.storage.delete(part)).collect();
        try_join_all(deletions).await?;
    }
    Ok(Some(old.len()))
}
