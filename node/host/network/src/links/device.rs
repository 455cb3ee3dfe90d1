//! The tunnel device, and the sysctls needed for forwarding.
//!
//! With WireGuard in the kernel the device is the tunnel. Without it the device hands packets to a process, and stays when that
//! one ends, so that addresses and routes do.

use std::io;

use rtnetlink::{Handle, LinkWireguard};
use tun_rs::{DeviceBuilder, SyncDevice};

use crate::plan::DEVICE;

use super::{ErrorContext as _, LinkError};

/// Far peers need the tunnel in a process.
pub(super) async fn create(handle: &Handle, has_far_peers: bool) -> Result<(), LinkError> {
    // Fails if the kernel lacks WireGuard, which is how support is detected.
    if !has_far_peers && handle.link().add(LinkWireguard::new(DEVICE).build()).execute().await.is_ok() {
        return Ok(());
    }
    open().map(|_| ()).while_doing(|| {
        let lack = if has_far_peers {
            "nodes at other sites are reached through /dev/net/tun"
        } else {
            "the kernel has neither WireGuard nor /dev/net/tun for us"
        };
        format!("make the device {DEVICE} ({lack}; is this an unprivileged container?)")
    })
}

/// Opens a queue of the TUN device, which yields packets for other nodes. Several processes may have one during a handover.
///
/// # Errors
/// When there is none, and none can be made; or when it is the kernel's own tunnel.
pub fn open() -> io::Result<SyncDevice> {
    // Large packets are segmented here and not in the kernel: one call moves some 45 of them.
    let device =
        DeviceBuilder::new().name(DEVICE).inherit_enable_state().offload(true).multi_queue(true).build_sync()?;
    device.persist()?;
    Ok(device)
}

/// Enables IP forwarding.
pub(super) fn allow_forwarding() -> Result<(), LinkError> {
    set("/proc/sys/net/ipv4/ip_forward", "1")?;
    allow_localhost(DEVICE)
}

/// Lets replies to `localhost` arrive on a link, for local clients of a port that maps to a pod. The packet filter
/// drops any other use.
pub(super) fn allow_localhost(link: &str) -> Result<(), LinkError> {
    set(&format!("/proc/sys/net/ipv4/conf/{link}/route_localnet"), "1")
}

pub(super) fn set(file: &str, value: &str) -> Result<(), LinkError> {
    if std::fs::read_to_string(file).is_ok_and(|there| there.trim() == value) {
        return Ok(());
    }
    std::fs::write(file, value).while_doing(|| format!("write {value} to {file}"))
}
