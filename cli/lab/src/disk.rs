//! A disk of a host, which loses unflushed writes in a power cut: ext4 on a loop device. A drive's volatile cache is not modelled.
//!
//! 1. A power cut shuts the file system down without flushing its journal. Only a file system on a loop device is ever shut down.
//! 2. The disk is mounted again only after the kernel has released its loop device. `mount` would otherwise find the old file system.
//! 3. All state is in files below the host's directory, so another process finds the disk again.

use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use crate::failure::{LabResult, ensure};
use crate::lab::output;
use crate::leftovers;
use crate::netns::run;
use crate::wait::eventually;

/// The directory of the disks in a host's directory.
const DIRECTORY: &str = "disks";
/// How long the kernel may take to release a disk that was unmounted.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const BLOCK_BYTES: i64 = 4096;
/// The major number of loop devices.
const LOOP_MAJOR: u64 = 7;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Disk {
    /// The sparse file that holds the file system.
    image: PathBuf,
    /// Where programs see the disk.
    pub(crate) mount_point: PathBuf,
    /// A directory whose files the disk seems to begin with. That directory is never changed.
    lower: Option<PathBuf>,
}

impl Disk {
    /// Mounts a new, empty disk for the host whose files are in `host`.
    pub(crate) fn create(host: &Path, mount_point: &Path, bytes: u64) -> LabResult<Self> {
        let disk = Self::format(host, mount_point, None, bytes)?;
        disk.mount()?;
        fs::remove_dir(mount_point.join("lost+found"))?;
        Ok(disk)
    }

    /// Mounts a new disk that shows the files of `lower`, and takes all changes to them.
    pub(crate) fn create_over(host: &Path, mount_point: &Path, lower: &Path, bytes: u64) -> LabResult<Self> {
        let disk = Self::format(host, mount_point, Some(lower), bytes)?;
        disk.mount()?;
        let original = fs::metadata(lower)?;
        chown(mount_point, Some(original.uid()), Some(original.gid()))?;
        fs::set_permissions(mount_point, original.permissions())?;
        Ok(disk)
    }

    fn format(host: &Path, mount_point: &Path, lower: Option<&Path>, bytes: u64) -> LabResult<Self> {
        fs::create_dir_all(host.join(DIRECTORY))?;
        let image = host.join(DIRECTORY).join(format!("{}.img", Self::all(host)?.len()));
        File::create_new(&image)?.set_len(bytes)?;
        let options = ["-q", "-b", "4096", "-m", "0", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1"];
        run(Command::new("mkfs.ext4").args(options).arg(&image))?;
        let disk = Self { image, mount_point: mount_point.to_owned(), lower: lower.map(Path::to_owned) };
        fs::write(disk.image.with_extension("json"), serde_json::to_vec(&disk)?)?;
        Ok(disk)
    }

    /// The disks of the host whose files are in `host`.
    pub(crate) fn all(host: &Path) -> LabResult<Vec<Self>> {
        let descriptions = (0..).map(|number| host.join(DIRECTORY).join(format!("{number}.json")));
        descriptions
            .take_while(|file| file.exists())
            .map(|file| Ok(serde_json::from_slice(&fs::read(file)?)?))
            .collect()
    }

    /// Removes the disks of a host that is switched off.
    pub(crate) fn remove_all(host: &Path) -> LabResult<()> {
        leftovers::remove_files(&host.join(DIRECTORY))
    }

    /// Where the ext4 file system itself is mounted.
    fn root(&self) -> PathBuf {
        if self.lower.is_some() { self.image.with_extension("root") } else { self.mount_point.clone() }
    }

    fn is_mounted(&self) -> bool {
        let root = self.root();
        leftovers::mounts_below(&root).contains(&root)
    }

    /// Mounts the disk, unless it is mounted.
    pub(crate) fn mount(&self) -> LabResult<()> {
        if self.is_mounted() {
            return Ok(());
        }
        eventually(&format!("the release of the disk at {}", self.mount_point.display()), RELEASE_TIMEOUT, || {
            let devices = output(Command::new("losetup").arg("--associated").arg(&self.image))?.stdout;
            ensure(devices.is_empty(), || format!("it is in use: {}", String::from_utf8_lossy(&devices)))
        })?;
        fs::create_dir_all(self.root())?;
        run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&self.image).arg(self.root()))?;
        self.lower.as_deref().map_or(Ok(()), |lower| self.mount_overlay(lower))
    }

    fn mount_overlay(&self, lower: &Path) -> LabResult<()> {
        let (upper, work) = (self.root().join("upper"), self.root().join("work"));
        [&upper, &work, &self.mount_point].into_iter().try_for_each(fs::create_dir_all)?;
        // The user's path is the working directory, since commas and colons would end the option.
        let options = format!("lowerdir=.,upperdir={},workdir={}", upper.display(), work.display());
        run(Command::new("mount")
            .current_dir(lower)
            .args(["-t", "overlay", "overlay", "-o", &options])
            .arg(&self.mount_point))
    }

    /// The disk is released once no container has it mounted.
    pub(crate) fn unmount(&self) {
        leftovers::unmount_below(&self.mount_point);
        leftovers::unmount_below(&self.root());
    }

    /// Makes all writes so far durable.
    pub(crate) fn flush(&self) -> LabResult<()> {
        Ok(skein_fs::sync(&self.root())?)
    }

    /// From now on nothing more reaches the disk. Each access fails until the disk was unmounted and mounted.
    pub(crate) fn drop_unflushed_writes(&self) -> LabResult<()> {
        if !self.is_mounted() {
            return Ok(());
        }
        let root = File::open(self.root())?;
        // A directory that was unmounted meanwhile is on the machine's own file system.
        let (device, parent_device) = (nix::sys::stat::fstat(&root)?.st_dev, fs::metadata(&self.image)?.dev());
        ensure(device != parent_device && nix::sys::stat::major(device) == LOOP_MAJOR, || {
            format!("no disk is mounted at {}", self.root().display())
        })?;
        Ok(skein_kernel::shut_down_file_system(&root)?)
    }

    /// Takes all free space, until the returned file is dropped. The file has no name, and takes no space on this machine's disk.
    pub(crate) fn fill(&self) -> LabResult<File> {
        ensure(self.is_mounted(), || format!("no disk is mounted at {}", self.root().display()))?;
        let ballast = tempfile::tempfile_in(self.root())?;
        let (mut taken, mut step) = (0, 1 << 30);
        while step >= BLOCK_BYTES {
            match fallocate(ballast.as_fd(), FallocateFlags::empty(), taken, step) {
                Ok(()) => taken += step,
                Err(Errno::ENOSPC) => step /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(ballast)
    }
}
