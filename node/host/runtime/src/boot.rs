//! The machine's boot id. A container records the boot it was created in, since its in-memory files do not survive a
//! reboot.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use skein_gossip::Instant;

/// Where Linux exposes the boot id.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The current boot id. Empty if unavailable; reboots are then not detected.
pub(super) fn id() -> String {
    std::fs::read_to_string(BOOT_ID).map(|text| text.trim().to_owned()).unwrap_or_default()
}

/// Whether `made` is an earlier boot than `now`. False if unknown.
pub(super) fn is_before(made: &str, now: &str) -> bool {
    !made.is_empty() && !now.is_empty() && made != now
}

/// How long the machine has been up, its sleep included.
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has had this clock since 2.6.39").into()
}

/// The same as an instant, on which all processes of the machine agree.
pub(super) fn now() -> Instant {
    Instant::ZERO + since_boot()
}
