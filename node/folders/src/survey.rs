//! What a tree of files has, as far as that decides whether and where it can be copied.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::mounts::is_mount_point;

/// The unit in which Linux counts blocks.
const BLOCK_BYTES: u64 = 512;

/// The result of a walk through a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// The room that it takes. Holes take none, and a file with several names counts once.
    pub bytes: u64,
    /// Its files, folders and links, itself among them.
    pub entries: u64,
    /// When any of them was last modified, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// A socket in it.
    pub socket: Option<PathBuf>,
    /// A place in it at which something is mounted. What is mounted there is not counted.
    pub mount: Option<PathBuf>,
}

/// Walks through a folder, or looks at a file, and stops after `max_entries`. Only `root` itself is followed if it is a link.
///
/// # Errors
/// When a part cannot be read, with its path. What a running program deletes meanwhile is no error.
pub fn survey(root: &Path, max_entries: u64) -> io::Result<Survey> {
    let mut survey = Survey::default();
    let mut linked = BTreeSet::new();
    let found = root.metadata().map_err(|error| about(root, &error))?;
    survey.count(root, &found, &mut linked);
    let mut open = Vec::from_iter(found.is_dir().then(|| root.to_owned()));
    while let Some(folder) = open.pop() {
        for entry in if_there(&folder, fs::read_dir(&folder))?.into_iter().flatten() {
            if survey.entries >= max_entries {
                return Ok(survey);
            }
            let entry = entry.map_err(|error| about(&folder, &error))?;
            let path = entry.path();
            let Some(inner) = if_there(&path, entry.metadata())? else { continue };
            let may_be_mounted = inner.is_dir() || inner.dev() != found.dev();
            if may_be_mounted && if_there(&path, is_mount_point(&path))? == Some(true) {
                survey.mount.get_or_insert(path);
                continue;
            }
            survey.count(&path, &inner, &mut linked);
            open.extend(inner.is_dir().then_some(path));
        }
    }
    Ok(survey)
}

impl Survey {
    fn count(&mut self, path: &Path, found: &Metadata, linked: &mut BTreeSet<(u64, u64)>) {
        self.entries += 1;
        if found.is_dir() || found.nlink() == 1 || linked.insert((found.dev(), found.ino())) {
            self.bytes = self.bytes.saturating_add(found.blocks().saturating_mul(BLOCK_BYTES));
        }
        let modified_ms = found.mtime().saturating_mul(1000).saturating_add(found.mtime_nsec() / 1_000_000);
        self.modified_ms = self.modified_ms.max(modified_ms.max(0).cast_unsigned());
        if found.file_type().is_socket() {
            self.socket.get_or_insert_with(|| path.to_owned());
        }
    }
}

/// The room on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// In bytes.
    pub used: u64,
    /// In bytes, without what is reserved for root.
    pub available: u64,
}

impl Disk {
    /// The disk that has a path, or would have it once it is made.
    ///
    /// # Errors
    /// When the disk does not answer.
    pub fn of(path: &Path) -> io::Result<Self> {
        let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
        let found = rustix::fs::statvfs(existing).map_err(|error| about(existing, &error.into()))?;
        Ok(Disk {
            used: found.f_blocks.saturating_sub(found.f_bfree).saturating_mul(found.f_frsize),
            available: found.f_bavail.saturating_mul(found.f_frsize),
        })
    }
}

fn if_there<T>(path: &Path, outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(about(path, &error)),
    }
}

/// The same error, with its path.
pub(crate) fn about(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn holes_and_second_names_take_no_room_and_a_socket_is_found() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("inner")).unwrap();
        fs::write(root.path().join("rows"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(root.path().join("rows"), root.path().join("inner/again")).unwrap();
        fs::File::create(root.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(root.path().join("inner/db.sock")).unwrap();
        let found = survey(root.path(), u64::MAX).unwrap();
        assert_eq!((found.entries, found.bytes >> 20), (6, 1));
        assert_eq!((found.socket, found.mount), (Some(root.path().join("inner/db.sock")), None));
        assert_eq!(survey(root.path(), 2).unwrap().entries, 2);
    }
}
