//! A host's [disks](crate::disk), and the logs of the processes that serve its replicated volumes. What is not on such a disk keeps
//! its unflushed writes in a power cut.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::Host;
use crate::disk::Disk;
use crate::failure::LabResult;
use crate::leftovers;
use crate::process::log_end;
use crate::progress::print_line;

/// How many lines of each log are shown.
const LOG_LINES: usize = 15;

impl Host {
    /// Where its daemon keeps the copies of replicated volumes.
    pub fn copies_directory(&self) -> PathBuf {
        self.directory.join("skein/copies")
    }

    /// Mounts a new disk at [`Host::copies_directory`]. Call it after the daemon's first start, which makes the data
    /// directory, and before the first claim.
    ///
    /// # Errors
    /// When there is no mkfs.ext4 or no loop device.
    pub fn give_disk(&self, bytes: u64) -> LabResult<()> {
        Disk::create(&self.directory, &self.copies_directory(), bytes)?;
        Ok(std::fs::set_permissions(self.copies_directory(), Permissions::from_mode(0o700))?)
    }

    /// Takes away the data directory and the disks of a host that is switched off.
    ///
    /// # Errors
    /// When they cannot be removed.
    pub fn wipe(&self) -> LabResult<()> {
        Disk::remove_all(&self.directory)?;
        leftovers::remove_files(&self.directory.join("skein"))
    }

    /// The ends of the logs of its volumes' processes: those before its last power cut, then the present ones.
    pub fn volume_logs(&self) -> String {
        std::fs::read_to_string(self.earlier_logs()).unwrap_or_default() + self.present_logs().as_str()
    }

    /// Saves the logs that a power cut is about to take away.
    pub(super) fn keep_volume_logs(&self) {
        let logs = self.present_logs();
        if let Err(error) = std::fs::write(self.earlier_logs(), format!("{logs}   (power cut)\n")) {
            print_line(&format!("lab: cannot keep the logs of {}: {error}", self.name));
        }
    }

    /// Mounts those of its disks that are not mounted.
    pub(super) fn mount_disks(&self) -> LabResult<()> {
        Disk::all(&self.directory)?.iter().try_for_each(Disk::mount)
    }

    /// From now on nothing more reaches its disks. Each access fails until the next power cut.
    ///
    /// # Errors
    /// When the kernel rejects that.
    pub fn drop_unflushed_writes(&self) -> LabResult<()> {
        Disk::all(&self.directory)?.iter().try_for_each(Disk::drop_unflushed_writes)
    }

    fn earlier_logs(&self) -> PathBuf {
        self.directory.join("volumes.log")
    }

    fn present_logs(&self) -> String {
        let logs = leftovers::volume_dirs(&self.directory).into_iter().flat_map(|dir| logs_below(&dir));
        let ends: Vec<String> =
            logs.map(|log| format!("   {}:\n{}\n", log.display(), log_end(&log, LOG_LINES))).collect();
        ends.concat()
    }
}

/// Follows no links: one leads to the data directory.
fn logs_below(dir: &Path) -> Vec<PathBuf> {
    let mut logs = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            logs.extend(logs_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "log") {
            logs.push(path);
        }
    }
    logs
}
