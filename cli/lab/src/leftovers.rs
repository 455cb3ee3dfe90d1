//! Lab cleanup: its processes, mounts, namespaces, control groups and files, whether the test ended, panicked, was
//! interrupted, or was killed and another lab finds what it left. Only what runs in the lab's own namespaces, or was
//! started by something that does, is ever killed, by its pid.

pub mod network;

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use skein_fs::{RemovalReason, volume_mounts};

use crate::failure::{LabError, LabResult, ensure};
use crate::netns::{self, Netns};
use crate::process::{self, is_zombie};
use crate::progress::print_line;
use crate::{engine, interrupt};

/// The prefix of lab directories, before the pid.
const PREFIX: &str = "skein-lab-";
/// The file that makes a directory a lab's: no other is ever removed.
const CLAIM: &str = "this-is-a-lab";
const SWEEP_LOCK: &str = "/run/skein-lab.lock";
const CGROUPS: &str = "/sys/fs/cgroup";
/// How long killed processes may take to exit. One that is flushing a file ignores SIGKILL until the shared disk has finished.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

static LABS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
/// Held while a lab is removed, since an interruption and the lab's owner may both begin that.
static REMOVAL: Mutex<()> = Mutex::new(());

/// Makes the directory of a new lab and sees to it that it is taken away when this process is interrupted. First takes
/// away the labs of processes that no longer live.
///
/// # Errors
/// When the directory cannot be made.
pub fn make_directory() -> std::io::Result<PathBuf> {
    // Held until the owner is written, or another lab could take this one for abandoned.
    let _sweeps = lock_sweeps()?;
    sweep_abandoned();
    watch_signals();
    let mut labs = LABS.lock();
    let mut number = 0;
    let directory = loop {
        let directory = std::env::temp_dir().join(format!("{PREFIX}{}-{number}", std::process::id()));
        if !directory.exists() && !labs.contains(&directory) {
            break directory;
        }
        number += 1;
    };
    std::fs::create_dir_all(&directory)?;
    std::fs::write(directory.join(CLAIM), "")?;
    std::fs::write(directory.join("owner"), process::line_of(Pid::this()).unwrap_or_default())?;
    labs.insert(directory.clone());
    Ok(directory)
}

/// Until the file is dropped, no lab begins on this machine, and so none takes an abandoned one away.
///
/// # Errors
/// When the lock cannot be made, mostly for want of root.
pub fn lock_sweeps() -> std::io::Result<File> {
    let file = File::create(SWEEP_LOCK)?;
    file.lock()?;
    Ok(file)
}

/// Makes `directory` that of a lab which is to outlive this process, once [`release`] is called. Until then it is
/// removed when this process is interrupted.
///
/// # Errors
/// When something is there already, which is left alone, or the directory cannot be made.
pub fn claim(directory: &Path) -> LabResult<()> {
    watch_signals();
    let left = left_of(directory);
    ensure(left.is_empty(), || format!("there is something already: {}", left.join("; ")))?;
    std::fs::create_dir_all(directory).map_err(|e| LabError::new(format!("{}: {e}", directory.display())))?;
    std::fs::write(directory.join(CLAIM), "")?;
    LABS.lock().insert(directory.to_owned());
    Ok(())
}

/// Whether [`claim`] made `directory` a lab's.
pub fn is_claimed(directory: &Path) -> bool {
    directory.join(CLAIM).exists()
}

/// From now on the lab in `directory` stays when this process ends.
pub fn release(directory: &Path) {
    LABS.lock().remove(directory);
}

/// The name of a namespace of the lab in `directory`.
pub fn namespace_name(directory: &Path, host: &str) -> String {
    format!("{}-{host}", name_of(directory))
}

/// Removes everything that belongs to the lab in `directory`, and prints failures to stderr.
pub fn remove(directory: &Path) {
    let _removal = REMOVAL.lock();
    engine::stop_gently(directory);
    let namespaces = namespaces_of(directory);
    for pid in kill_all_in(&namespaces) {
        print_line(&format!("lab: process {pid} outlived its lab"));
    }
    let groups = engine::control_groups(directory);
    unmount(mounts_below(directory).into_iter().filter(|point| point != directory).collect());
    remove_volume_dirs(directory);
    // The directory itself may be a mount, whose files were needed until now.
    unmount_below(directory);
    for namespace in namespaces {
        network::forget_files(&namespace);
        if let Err(failure) = netns::ip(&format!("netns delete {namespace}")) {
            print_line(&format!("lab: {failure}"));
        }
    }
    for group in groups {
        // The group is gone already when the engine ended its container in peace.
        let _ = std::fs::remove_dir(group);
    }
    if let Err(error) = remove_files(directory) {
        print_line(&format!("lab: cannot remove {}: {error}", directory.display()));
    }
    LABS.lock().remove(directory);
}

/// Removes a directory that a lab has made. A missing one is no error.
///
/// # Errors
/// When something is still mounted in it. What is mounted is left alone.
pub fn remove_files(directory: &Path) -> LabResult<()> {
    Ok(skein_fs::remove_tree(directory, RemovalReason::Scratch)?)
}

/// Short descriptions of the leftovers of the lab in `directory`.
pub fn left_of(directory: &Path) -> Vec<String> {
    let mut left = Vec::new();
    if directory.exists() {
        left.push(format!("directory {}", directory.display()));
    }
    left.extend(namespaces_of(directory).into_iter().map(|name| format!("namespace {name}")));
    left.extend(mounts_below(directory).into_iter().map(|mount| format!("mount {}", mount.display())));
    left.extend(volume_dirs(directory).into_iter().map(|dir| format!("directory {}", dir.display())));
    // A person's own program may name the directory itself; what runs in the lab names a file in it or is in a namespace.
    let marker = format!("{}/", directory.display());
    for (pid, _) in process::parents() {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).replace('\0', " ");
        if command.contains(&marker) && pid != Pid::this() {
            left.push(format!("process {pid}: {command}"));
        }
    }
    left
}

/// Kills all processes in some namespaces and their descendants, as a power cut of them all would. Returns the survivors.
pub fn kill_all<'a>(hosts: impl IntoIterator<Item = &'a Netns>) -> Vec<Pid> {
    kill_all_in(&hosts.into_iter().map(|netns| netns.name().to_owned()).collect::<Vec<_>>())
}

fn kill_all_in(namespaces: &[String]) -> Vec<Pid> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while Instant::now() < deadline {
        let living = processes_in(namespaces);
        if living.is_empty() {
            break;
        }
        let frozen: BTreeSet<PathBuf> = living.iter().filter_map(|pid| pod_freezer_of(*pid)).collect();
        for pid in living {
            // It may have ended by itself meanwhile, which is as good.
            let _ = kill(pid, Signal::SIGKILL);
        }
        for group in frozen {
            // The group may have gone with its pod.
            let _ = std::fs::write(group.join("freezer.state"), "THAWED");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    processes_in(namespaces)
}

/// A process's name and state, and the kernel function in which it waits.
pub fn describe(pid: Pid) -> String {
    let read =
        |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_else(|error| error.to_string());
    let stat = read("stat");
    format!("{} in {}", stat.split(' ').take(3).collect::<Vec<_>>().join(" "), read("wchan"))
}

/// The cgroup v1 freezer of the pod that a process belongs to. A frozen process dies only when that is thawed.
fn pod_freezer_of(pid: Pid) -> Option<PathBuf> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let own = groups.lines().find_map(|line| line.split_once(":freezer:/"))?.1;
    let is_pod = |group: &&Path| group.file_name().is_some_and(|name| name.to_string_lossy().starts_with("skein_"));
    Path::new(own).ancestors().find(is_pod).map(|pod| Path::new(CGROUPS).join("freezer").join(pod))
}

/// Removes the cgroups of the pods that a node has registered with its freezer. Their processes must have ended.
fn remove_pod_cgroups(mount_dir: &Path) {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let path_of = |file: PathBuf| {
        let registration: serde_json::Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
        registration["cgroup"]["path"].as_str().map(str::to_owned)
    };
    let registrations = entries(mount_dir).filter(|file| file.extension().is_some_and(|extension| extension == "pod"));
    for path in registrations.filter_map(path_of) {
        for pod in entries(Path::new(CGROUPS)).chain([CGROUPS.into()]).map(|root| root.join(&path)) {
            // Most entries are files, which stay until their group goes.
            entries(&pod).chain([pod.clone()]).for_each(|group| drop(std::fs::remove_dir(group)));
        }
    }
}

/// The processes that live in a namespace, and all that they started.
pub fn living_in(netns: &Netns) -> Vec<Pid> {
    processes_in(&[netns.name().to_owned()])
}

/// The pids that live in one of `namespaces`, and all that they started, however deep.
fn processes_in(namespaces: &[String]) -> Vec<Pid> {
    let inodes: BTreeSet<u64> = namespaces
        .iter()
        .filter_map(|name| std::fs::metadata(Path::new(netns::DIRECTORY).join(name)).ok())
        .map(|metadata| metadata.ino())
        .collect();
    let parents = process::parents();
    let living = parents
        .keys()
        .filter(|pid| std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|ns| inodes.contains(&ns.ino())))
        .copied()
        .collect();
    let mut pids = process::with_descendants(living, &parents);
    pids.remove(&Pid::this());
    pids.into_iter().filter(|pid| !is_zombie(*pid)).collect()
}

fn sweep_abandoned() {
    for entry in std::fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten() {
        let directory = entry.path();
        if !entry.file_name().to_string_lossy().starts_with(PREFIX) {
            continue;
        }
        // A lab without an owner is meant to stay.
        let Ok(owner) = std::fs::read_to_string(directory.join("owner")) else { continue };
        let pid = owner.split(' ').next().and_then(|pid| pid.parse().ok()).map(Pid::from_raw);
        if !pid.is_some_and(|pid| process::is_line_of(&owner, pid)) {
            print_line(&format!("lab: taking away {}, whose test was killed", directory.display()));
            remove(&directory);
        }
    }
}

/// From now on a signal removes this process's labs.
pub(crate) fn watch_signals() {
    interrupt::watch(remove_all);
}

fn remove_all() {
    print_line("lab: interrupted; taking the labs away");
    let labs: Vec<PathBuf> = LABS.lock().iter().cloned().collect();
    labs.iter().for_each(|directory| remove(directory));
}

/// The namespaces of the lab in `directory`. What comes after its name is looked at too: one lab's name may be the
/// beginning of another's.
pub fn namespaces_of(directory: &Path) -> Vec<String> {
    let prefix = format!("{}-", name_of(directory));
    let is_host = |rest: &str| rest.strip_prefix('h').is_some_and(|number| number.parse::<u8>().is_ok());
    let is_ours = |name: &String| name.strip_prefix(&prefix).is_some_and(|rest| rest == "lan" || is_host(rest));
    let entries = std::fs::read_dir(netns::DIRECTORY).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).filter(is_ours).collect()
}

/// What a lab is called in the names of its namespaces: its directory's name, with the whole path in front when it is not
/// where labs usually are, so that no two directories share one.
fn name_of(directory: &Path) -> String {
    let inside = directory.strip_prefix(std::env::temp_dir()).unwrap_or(directory);
    inside.display().to_string().trim_matches('/').replace('/', ".")
}

/// The directories in /run where daemons whose data is below `directory` keep the sockets and logs of their replicated volumes.
pub fn volume_dirs(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir("/run").into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("skein-copies-"));
    let is_ours = |dir: &PathBuf| std::fs::read_link(dir.join("data")).is_ok_and(|data| data.starts_with(directory));
    dirs.map(|entry| entry.path()).filter(is_ours).collect()
}

/// The directories in /run where they mount those.
fn mount_dirs(directory: &Path) -> Vec<PathBuf> {
    let beside = |dir: PathBuf| PathBuf::from(dir.to_string_lossy().replace("skein-copies-", "skein-mounts-"));
    let mut dirs: BTreeSet<PathBuf> = volume_dirs(directory).into_iter().map(beside).collect();
    // A node without volumes has such a directory for its freezer. `directory` is a host's or the whole lab's.
    let children = |parent: &Path| std::fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path());
    for child in children(directory) {
        let data_dirs = children(&child).chain([child.clone()]);
        dirs.extend(data_dirs.map(|data| volume_mounts::parent(&volume_mounts::tag(&data))));
    }
    dirs.into_iter().filter(|dir| dir.exists()).collect()
}

/// The mounts of a host's replicated volumes.
pub fn volume_mounts(host_directory: &Path) -> Vec<PathBuf> {
    mount_dirs(host_directory).iter().flat_map(|dir| mounts_below(dir)).collect()
}

/// Takes the [`volume_dirs`] and their mounts away, as a machine's restart would.
pub fn remove_volume_dirs(directory: &Path) {
    let mounts = mount_dirs(directory);
    mounts.iter().for_each(|dir| unmount_below(dir));
    mounts.iter().for_each(|dir| remove_pod_cgroups(dir));
    for dir in mounts.into_iter().filter(|dir| mounts_below(dir).is_empty()).chain(volume_dirs(directory)) {
        if let Err(error) = remove_files(&dir) {
            print_line(&format!("lab: cannot remove {}: {error}", dir.display()));
        }
    }
}

/// The mount points below `directory`, the oldest first.
pub fn mounts_below(directory: &Path) -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from);
    points.filter(|point| point.starts_with(directory)).collect()
}

/// Takes away the mounts below `directory`, as a machine's restart would.
pub fn unmount_below(directory: &Path) {
    unmount(mounts_below(directory));
}

fn unmount(points: Vec<PathBuf>) {
    for point in points.into_iter().rev() {
        // Looking at the path would fail on a FUSE mount whose server was killed.
        let mut unmount = std::process::Command::new("umount");
        if let Err(failure) = netns::run(unmount.args(["--lazy", "--no-canonicalize"]).arg(&point)) {
            print_line(&format!("lab: {failure}"));
        }
    }
}
