//! Adopts the [old mounts](skein_folders::legacy) of version 0.4, which outlive its daemon.
//!
//! Pods may still be writing to such a mount. Without the adoption the daemon would take the mount for gone, and would end the
//! volume's service under those pods.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use skein_folders::legacy::old_mount;
use skein_folders::volume_mounts::{self, DISK};
use skein_kernel::loop_device::LoopDevice;

use super::{Host, entries, filesystem};
use crate::orders::{self, WorkerOrders};
use crate::{files, keeper};

/// The extension of the link to a loop device that knows its disk by the old path.
const DEVICE: &str = "device";

/// The loop device of an adopted mount, if the disk belongs to one.
pub(super) fn adopted_device(disk: &Path) -> io::Result<Option<LoopDevice>> {
    match fs::read_link(disk.with_extension(DEVICE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        device => LoopDevice::if_attached(device?, disk),
    }
}

pub(super) fn forget_adopted_device(mount_point: &Path) -> io::Result<()> {
    files::unless_absent(fs::remove_file(mount_point.with_extension(DEVICE)))
}

impl Host {
    /// Gives each old mount a second one at the new place. A service for which that fails is aborted, and so begun again.
    pub(super) fn adopt_old_mounts(&self) {
        for id in entries(&self.run) {
            let Ok(orders) = orders::read::<WorkerOrders>(&self.run.join(&id)) else { continue };
            let is_running = files::locker_of(&self.run.join(&id).join(keeper::LOCK)).is_some();
            if is_running && orders.mount() != self.mount(&id) && self.adopt(&id, orders).is_err() {
                self.abort(&id);
            }
        }
    }

    fn adopt(&self, id: &str, orders: WorkerOrders) -> io::Result<()> {
        let bind = |from: &Path, to: &Path| mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>);
        let disk = self.mount(id).with_extension(DISK);
        let device = LoopDevice::find(&orders.disk)?;
        self.make_mount_point(id)?;
        files::open(&disk)?;
        bind(&orders.disk, &disk)?;
        device.map_or(Ok(()), |device| symlink(device.path(), disk.with_extension(DEVICE)))?;
        if filesystem::is_mount_point(&orders.mount()) {
            bind(&orders.mount(), &self.mount(id))?;
        }
        orders::write(&self.run.join(id), &WorkerOrders { disk, ..orders })
    }

    pub(super) fn remove_old_mount(&self, id: &str) -> io::Result<()> {
        volume_mounts::remove(&old_mount(&self.data, id))
    }
}
