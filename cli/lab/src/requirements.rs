//! The lab's prerequisites, checked up front so that a missing program is named as such.

use crate::built::find;
use crate::failure::{LabResult, ensure};

/// The programs that every lab calls.
const PROGRAMS: [&str; 3] = ["ip", "nsenter", "nft"];
/// The programs that a lab with engines calls, too.
const ENGINE_PROGRAMS: [&str; 4] = ["iptables", "dockerd", "busybox", "mkfs.ext4"];

/// Checks for root and for every program that a lab calls, with engines or without.
///
/// # Errors
/// Names what is missing, and how to get it or to leave these tests out.
pub fn check(engines: bool) -> LabResult<()> {
    let advice = if crate::built::is_installed() {
        "use sudo, and install iproute2, util-linux, nftables, iptables, e2fsprogs, Docker and a static busybox"
    } else {
        "`tests/run` installs what is missing and must be called as root; without the lab: `tests/run skein-control`"
    };
    ensure(nix::unistd::geteuid().is_root(), || {
        format!("the lab needs root for its namespaces and engines; {advice}")
    })?;
    let needed = PROGRAMS.into_iter().chain(ENGINE_PROGRAMS.into_iter().filter(|_| engines));
    let missing: Vec<&str> = needed.filter(|program| find(program).is_none()).collect();
    ensure(missing.is_empty(), || format!("the lab needs {}; {advice}", missing.join(", ")))
}
