//! The pod network's runtime directory, locked by one daemon at a time: routes, packet filter and tunnel belong to a network namespace, not
//! to a node. It is in memory because it holds the tunnel key, and it outlives the daemon.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use skein_crdt_state::ClusterId;

/// The parent of runtime directories, writable only by root.
const RUN: &str = "/run";
/// The lock file, which also names its holder.
const OWNER: &str = "daemon.lock";

/// The directory, locked until this is dropped.
#[derive(Debug)]
pub(super) struct NetworkDirectory {
    /// Where the network's process finds its files.
    pub(super) directory: PathBuf,
    /// Whether a node of another cluster left its contents.
    pub(super) is_from_other_cluster: bool,
    _lock: Flock<File>,
}

impl NetworkDirectory {
    /// Locks the directory for this network namespace.
    ///
    /// # Errors
    /// When another daemon holds it or it is unusable. The error is a user-facing sentence fragment.
    pub(super) fn take(cluster: &ClusterId, data_dir: &Path) -> Result<Self, String> {
        let directory = Self::path().map_err(|error| format!("its network namespace cannot be seen: {error}"))?;
        Self::take_in(directory, cluster, data_dir)
    }

    /// Locks the directory if the node in this data directory was the last to hold it.
    pub(super) fn left_by(data_dir: &Path) -> Option<Self> {
        let directory = Self::path().ok()?;
        let mut lock = Flock::lock(File::open(directory.join(OWNER)).ok()?, FlockArg::LockExclusiveNonblock).ok()?;
        let holder = io::read_to_string(&mut *lock).ok()?;
        let is_its = Path::new(holder.split_once(' ')?.1) == data_dir;
        is_its.then_some(NetworkDirectory { directory, is_from_other_cluster: false, _lock: lock })
    }

    pub(super) fn path() -> io::Result<PathBuf> {
        Ok(Path::new(RUN).join(format!("skein-network-{}", fs::metadata("/proc/self/ns/net")?.ino())))
    }

    fn take_in(directory: PathBuf, cluster: &ClusterId, data_dir: &Path) -> Result<Self, String> {
        let unusable = |error: io::Error| format!("{} cannot be used: {error}", directory.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(unusable)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(directory.join(OWNER)).map_err(unusable)?;
        let mut contents = String::new();
        file.read_to_string(&mut contents).map_err(unusable)?;
        let (before, dir) = contents.split_once(' ').unwrap_or_default();
        let mut lock = Flock::lock(file, FlockArg::LockExclusiveNonblock)
            .map_err(|_| format!("another node on this machine has it, the one in {dir}"))?;
        let is_from_other_cluster = !before.is_empty() && *before != cluster.to_string();
        let now = format!("{cluster} {}", data_dir.display());
        lock.rewind().and_then(|()| lock.set_len(0)).and_then(|()| lock.write_all(now.as_bytes())).map_err(unusable)?;
        Ok(NetworkDirectory { directory, is_from_other_cluster, _lock: lock })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn one_daemon_has_the_place_and_the_next_one_knows_whose_it_was() {
        let run = tempfile::tempdir().unwrap();
        let take = |cluster, dir: &str| {
            NetworkDirectory::take_in(run.path().join("n"), &ClusterId([cluster; 16]), Path::new(dir))
        };
        let first = take(1, "/var/lib/skein").unwrap();
        assert!(!first.is_from_other_cluster);
        assert_eq!(fs::metadata(&first.directory).unwrap().mode() & 0o777, 0o700);
        assert_eq!(take(2, "/b").unwrap_err(), "another node on this machine has it, the one in /var/lib/skein");
        drop(first);
        assert!(!take(1, "/var/lib/skein").unwrap().is_from_other_cluster);
        assert!(take(2, "/b").unwrap().is_from_other_cluster);
        assert!(!take(2, "/b").unwrap().is_from_other_cluster);
    }
}
