//! `/var/log/pods` and `/var/log/containers`, where log collectors look, laid out as by a kubelet with cri-dockerd.
//!
//! 1. `pods/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log` is a hard link to the engine's file, renewed when the engine rotates that. So a pod
//!    that mounts only `/var/log` can read it. The engine's directory has every container's environment, and is never mounted unasked.
//!    Across mounts it is a symbolic link, which the [`LogFileReport`] says.
//! 2. `containers/POD_NAMESPACE_CONTAINER-ID.log` is a relative link to it, so it holds wherever `/var/log` is mounted.
//! 3. A pod's directory is this node's if it has the node's marker. Only there is anything removed, only names of rule 1, and in
//!    `containers` only links into such a directory. No link is followed, and no tree removed.
//! 4. Nothing is done before the engine has listed its containers, since all else would count as gone.
//!
//! A container whose log driver writes no such file has no links. A link is renewed within about 2 s of a log rotation, and
//! is removed with its container. Docker puts its directory on another mount when `/` is not a shared mount. The marker
//! is `.skein-NODE_ID`, and a node repairs its directories every minute. `SKEIN_VAR_LOG` replaces `/var/log`. The
//! `process` runtime has no such files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skein_model::runtime::{ContainerInfo, ContainerRef};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

/// Names another directory than `/var/log`, for nodes that share a machine.
const ROOT_VARIABLE: &str = "SKEIN_VAR_LOG";
/// How often the engine's files are checked for a rotation, and how often all entries are repaired.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a round, so that containers that start together make one.
const PAUSE: Duration = Duration::from_millis(100);

/// The directory that has `pods` and `containers` on this machine.
pub fn root() -> PathBuf {
    std::env::var_os(ROOT_VARIABLE).map_or_else(|| "/var/log".into(), PathBuf::from)
}

/// What a collector on this node should know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogFileReport {
    /// Why logs are missing, as part of a sentence.
    pub fault: Option<String>,
    /// The engine's directory, if the logs are symbolic links into it.
    pub target: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum LogFileFault {
    #[error("{}: {}", .0.display(), .1)]
    Io(PathBuf, io::Error),
    #[error("the engine keeps no log files that this daemon can see")]
    Unseen,
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> LogFileFault {
    move |error| LogFileFault::Io(path.to_owned(), error)
}

/// One container's log.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LogFile {
    /// The engine's file.
    source: PathBuf,
    /// Its path below `pods`, and its name in `containers`.
    path: PathBuf,
    name: String,
}

impl LogFile {
    /// `None` if a name is not fit for a path. The API lets none such through.
    fn from_info(info: &ContainerInfo, source: &str) -> Option<Self> {
        let ContainerInfo { id: ContainerRef { uid, container, attempt }, namespace, pod, .. } = info;
        let engine_id = info.runtime_id.rsplit('/').next()?;
        let is_plain = |name: &&str| {
            name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        };
        [namespace.as_str(), pod.as_str(), &**uid, &**container, engine_id].iter().all(is_plain).then(|| {
            // A file's name has 255 bytes at most. The kubelet shortens these two in the same way.
            let pod_dir = format!("{namespace}_{pod:.0$}_{uid}", 253_usize.saturating_sub(namespace.len() + uid.len()));
            let name = format!("{:.251}.log", format!("{pod}_{namespace}_{container}-{engine_id}"));
            LogFile { source: source.into(), path: format!("{pod_dir}/{container}/{attempt}.log").into(), name }
        })
    }

    /// Which file the engine writes to now.
    fn inode(&self) -> Option<u64> {
        // A file that is not there is one more state to compare.
        self.source.metadata().ok().map(|metadata| metadata.ino())
    }
}

#[derive(Debug, Default)]
struct LogFileState {
    /// One for each container of the engine, with the time at which it was last seen.
    logs: BTreeMap<ContainerRef, (LogFile, Instant)>,
    is_listed: bool,
    report: LogFileReport,
}

/// Keeps the entries of one node.
#[derive(Debug, Default)]
pub(super) struct LogFiles {
    state: Mutex<LogFileState>,
    changed: Notify,
}

impl LogFiles {
    /// A container exists, whose log the engine writes to `source`.
    pub(super) fn note(&self, info: &ContainerInfo, source: &str) {
        let Some(log) = LogFile::from_info(info, source) else { return };
        let before = self.state.lock().logs.insert(info.id.clone(), (log.clone(), Instant::now()));
        if before.is_none_or(|(before, _)| before != log) {
            self.changed.notify_one();
        }
    }

    pub(super) fn forget(&self, id: &ContainerRef) {
        if self.state.lock().logs.remove(id).is_some() {
            self.changed.notify_one();
        }
    }

    /// All containers were noted by a list that began then.
    pub(super) fn listed(&self, begun: Instant) {
        let mut state = self.state.lock();
        state.logs.retain(|_, (_, seen)| *seen >= begun);
        state.is_listed = true;
        self.changed.notify_one();
    }

    pub(super) fn report(&self) -> LogFileReport {
        self.state.lock().report.clone()
    }

    /// Runs for ever, apart from the containers, so that a full or slow `/var/log` delays none.
    pub(super) async fn run(self: Arc<Self>, dirs: LogDirs) {
        let (mut linked, mut repaired) = (None, Instant::now());
        loop {
            // Its end is as good a reason for a round as a change.
            let _ = timeout(CHECK_INTERVAL, self.changed.notified()).await;
            if !self.state.lock().is_listed {
                continue;
            }
            if repaired.elapsed() > REPAIR_INTERVAL {
                (linked, repaired) = (None, Instant::now());
            }
            let (this, dirs, before) = (Arc::clone(&self), dirs.clone(), linked.take());
            match spawn_blocking(move || this.round(&dirs, before.as_ref())).await {
                Ok(now) => linked = Some(now),
                Err(error) => tracing::warn!("/var/log/pods was not brought up to date: {error}"),
            }
            sleep(PAUSE).await;
        }
    }

    fn round(&self, dirs: &LogDirs, before: Option<&LinkedLogs>) -> LinkedLogs {
        let logs: Vec<LogFile> = self.state.lock().logs.values().map(|(log, _)| log.clone()).collect();
        let now: LinkedLogs = logs.iter().map(|log| (log.clone(), log.inode())).collect();
        if before != Some(&now) {
            let report = dirs.lay_out(&logs);
            let earlier = std::mem::replace(&mut self.state.lock().report, report.clone());
            if let Some(fault) = report.fault.filter(|_| earlier.fault.is_none()) {
                tracing::info!("log collectors will not find the logs of pods: {fault}");
            }
        }
        now
    }
}

/// What a round has seen.
type LinkedLogs = Vec<(LogFile, Option<u64>)>;

/// The two directories, as one node uses them. Its methods block.
#[derive(Debug, Clone)]
pub(super) struct LogDirs {
    pods: PathBuf,
    containers: PathBuf,
    /// The name of an empty file.
    marker: String,
}

impl LogDirs {
    pub(super) fn new(root: &Path, node: &str) -> Self {
        LogDirs { pods: root.join("pods"), containers: root.join("containers"), marker: format!(".skein-{node}") }
    }

    /// Makes this node's entries match `logs`. An entry that fails does not keep the others from being made.
    fn lay_out(&self, logs: &[LogFile]) -> LogFileReport {
        let created = [&self.pods, &self.containers]
            .map(|dir| DirBuilder::new().recursive(true).mode(0o755).create(dir).map_err(at(dir)));
        let mut faults: Vec<LogFileFault> = created.into_iter().filter_map(Result::err).collect();
        faults.extend(self.remove_all_but(logs).err());
        let mut target = None;
        // A file is missing for a moment while it is rotated, and when its container has just gone.
        let seen: Vec<&LogFile> = logs.iter().filter(|log| log.source.is_file()).collect();
        if seen.is_empty() && !logs.is_empty() {
            faults.push(LogFileFault::Unseen);
        }
        for log in seen {
            match self.link(log) {
                Ok(true) => {}
                Ok(false) => target = target.or_else(|| engine_dir(&log.source)),
                Err(fault) => faults.push(fault),
            }
        }
        // A report is for all users, so it names no pod.
        let general = |fault: &LogFileFault| match fault {
            LogFileFault::Io(_, error) => error.to_string(),
            LogFileFault::Unseen => fault.to_string(),
        };
        faults.first().into_iter().for_each(|fault| tracing::debug!("a log is not where collectors look: {fault}"));
        LogFileReport { fault: faults.first().map(general), target }
    }

    /// Returns whether it is a hard link.
    fn link(&self, log: &LogFile) -> Result<bool, LogFileFault> {
        let path = self.pods.join(&log.path);
        let mut above = path.ancestors().skip(1);
        let (Some(container), Some(pod)) = (above.next(), above.next()) else { return Ok(true) };
        self.claim(pod).map_err(at(pod))?;
        make_dir(container).map_err(at(container))?;
        let is_hard = link_file(&log.source, &path).map_err(at(&path))?;
        let name = self.containers.join(&log.name);
        match symlink(Path::new("../pods").join(&log.path), &name) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(LogFileFault::Io(name, error)),
            _ => Ok(is_hard),
        }
    }

    /// Makes a pod's directory. An empty one is taken, since a crash may have come before its marker.
    fn claim(&self, pod: &Path) -> io::Result<()> {
        make_dir(pod)?;
        if self.is_ours(pod) {
            return Ok(());
        }
        if fs::read_dir(pod)?.next().is_some() {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "another program has made a pod's folder"));
        }
        fs::File::create_new(pod.join(&self.marker)).map(drop)
    }

    fn is_ours(&self, pod: &Path) -> bool {
        is_dir(pod) && pod.join(&self.marker).symlink_metadata().is_ok()
    }

    /// Removes all entries of this node.
    pub(super) fn clear(&self) {
        if let Err(fault) = self.remove_all_but(&[]) {
            tracing::warn!("links to the logs of pods are left: {fault}");
        }
    }

    fn remove_all_but(&self, logs: &[LogFile]) -> Result<(), LogFileFault> {
        let ours: BTreeSet<PathBuf> = entries(&self.pods)?.into_iter().filter(|pod| self.is_ours(pod)).collect();
        let names: BTreeSet<PathBuf> = logs.iter().map(|log| self.containers.join(&log.name)).collect();
        for name in entries(&self.containers)?.into_iter().filter(|name| !names.contains(name)) {
            // What is no link is not ours.
            let Ok(target) = name.read_link() else { continue };
            let pod = target.strip_prefix("../pods").into_iter().find_map(|below| below.iter().next());
            if pod.is_some_and(|pod| ours.contains(&self.pods.join(pod))) {
                fs::remove_file(&name).map_err(at(&name))?;
            }
        }
        let paths: Vec<PathBuf> = logs.iter().map(|log| self.pods.join(&log.path)).collect();
        let desired: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors().take(3)).collect();
        for pod in ours {
            for container in entries(&pod)?.into_iter().filter(|entry| is_dir(entry)) {
                for file in
                    entries(&container)?.into_iter().filter(|item| is_log(item) && !desired.contains(item.as_path()))
                {
                    fs::remove_file(&file).map_err(at(&file))?;
                }
                if !desired.contains(container.as_path()) && entries(&container)?.is_empty() {
                    fs::remove_dir(&container).map_err(at(&container))?;
                }
            }
            let marker = pod.join(&self.marker);
            if !desired.contains(pod.as_path()) && entries(&pod)?.iter().all(|entry| *entry == marker) {
                fs::remove_file(&marker).and_then(|()| fs::remove_dir(&pod)).map_err(at(&pod))?;
            }
        }
        Ok(())
    }
}

/// Links a log, unless it is linked. Returns whether the link is hard.
fn link_file(source: &Path, path: &Path) -> io::Result<bool> {
    if let Ok(metadata) = path.symlink_metadata() {
        if metadata.is_symlink() && path.read_link()? == source {
            return Ok(false);
        }
        let desired = source.metadata()?;
        if (metadata.dev(), metadata.ino()) == (desired.dev(), desired.ino()) {
            return Ok(true);
        }
        fs::remove_file(path)?;
    }
    match fs::hard_link(source, path) {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::PermissionDenied) => {
            symlink(source, path).map(|()| false)
        }
        Err(error) => Err(error),
    }
}

/// The directory above the one that is named by the container's id.
fn engine_dir(source: &Path) -> Option<String> {
    let is_id = |dir: &&Path| dir.file_name().is_some_and(|name| name.len() == 64);
    let own = source.ancestors().find(is_id).unwrap_or(source);
    Some(own.parent()?.display().to_string())
}

fn make_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o755).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && is_dir(path) => Ok(()),
        created => created,
    }
}

/// A link to a directory is none.
fn is_dir(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
}

fn is_log(path: &Path) -> bool {
    let attempt = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log"));
    attempt.is_some_and(|attempt| attempt.parse::<u32>().is_ok()) && !is_dir(path)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, LogFileFault> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()).map_err(at(dir)),
    }
}

#[cfg(test)]
mod tests;
