//! Finds and removes what the pod network leaves behind in a network namespace: its processes, its rules and its files.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::living_in;
use crate::netns::{self, Netns};

/// The verb by which skein starts the process.
const VERB: &str = "run-network";
/// That of the Ingress proxy's processes, which outlive the daemon too.
const PROXY_VERB: &str = "__ingress";
/// The table that skein has in the packet filter.
pub const TABLE: &str = "ip skein";

/// The processes that serve the pod network of a namespace.
pub fn processes(netns: &Netns) -> Vec<Pid> {
    started_by(netns, VERB)
}

fn started_by(netns: &Netns, verb: &str) -> Vec<Pid> {
    let serves = |pid: &Pid| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        command.split(|byte| *byte == 0).any(|word| word == verb.as_bytes())
    };
    living_in(netns).into_iter().filter(serves).collect()
}

/// Where the pod network of a namespace has its files, in memory.
pub fn directory_of(namespace: &str) -> std::io::Result<PathBuf> {
    let inode = std::fs::metadata(Path::new(netns::DIRECTORY).join(namespace))?.ino();
    Ok(format!("/run/skein-network-{inode}").into())
}

/// Takes the files away that the pod network has in memory for a namespace.
pub(super) fn forget_files(namespace: &str) {
    // Where no daemon was there are none.
    let _ = directory_of(namespace).map(|directory| super::remove_files(&directory));
}

/// Takes the pod network of a host away whose daemon is gone: all of it is in memory, so a power cut does the same.
pub fn take_away(netns: &Netns) {
    for pid in [VERB, PROXY_VERB].into_iter().flat_map(|verb| started_by(netns, verb)) {
        let _ = kill(pid, Signal::SIGKILL);
    }
    // The table may not exist.
    let _ = netns.filter(&format!("add table {TABLE}; delete table {TABLE}"));
    let _ = netns::ip(&format!("-n {} link delete skein0", netns.name()));
    forget_files(netns.name());
}
