//! Finds out by trying whether the engine works, and what can be known without it.
//!
//! An engine may answer and yet start nothing, as when its containerd is gone. A failed start does not show that, since most are the
//! pod's own fault. So after one the engine is given a container that cannot be at fault: the pause program, without a network.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters::{CreateContainerOptions, ListContainersOptions, StartContainerOptions};
use parking_lot::Mutex;
use skein_model::health::ProcessLiveness;
use skein_model::runtime::ContainerRef;
use tokio::time::Instant;

use super::api::DockerApi;
use super::podman::may_exceed_limits;
use super::{DockerEngine, messages, pause, remove};
use crate::freezer::EngineParent;

/// How long starts may fail or last before the engine is tried.
const TRY_AFTER: Duration = Duration::from_secs(5);

/// What a daemon tries with a container of its own. Such a container has no labels, so only its name tells whose it is.
#[derive(Debug, Clone, Copy)]
pub(super) enum TrialKind {
    Start,
    GateWithInit,
    GateWithoutInit,
    CgroupParent,
    LogDefaults,
}

impl TrialKind {
    pub(super) const ALL: [Self; 5] =
        [Self::Start, Self::GateWithInit, Self::GateWithoutInit, Self::CgroupParent, Self::LogDefaults];

    pub(super) fn container_name(self, node: &str) -> String {
        let node: String = node.chars().filter(char::is_ascii_alphanumeric).collect();
        match self {
            Self::Start => format!("skein-trial-{node}"),
            Self::GateWithInit => format!("skein-trial-init-{node}"),
            Self::GateWithoutInit => format!("skein-trial-plain-{node}"),
            Self::CgroupParent => format!("skein-trial-cgroup-{node}"),
            Self::LogDefaults => format!("skein-trial-log-{node}"),
        }
    }
}

/// What the trials go by.
#[derive(Debug, Default)]
pub(super) struct EngineTrials {
    state: Mutex<TrialState>,
    /// Held while the engine's parent cgroup is looked for, since all such trials have one name.
    finding_cgroup_parent: tokio::sync::Mutex<()>,
    /// Likewise for its log settings.
    pub(super) finding_log_settings: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct TrialState {
    /// When the first start began, or the first removal failed, since the last start that succeeded.
    unproven_since: Option<Instant>,
    /// When the last start succeeded.
    last_start: Option<Instant>,
    /// The first process of each container, and when the kernel says that it started: a pid may be used again.
    processes: BTreeMap<ContainerRef, (i64, u64)>,
    /// Where the engine keeps its images and containers.
    dir: Option<PathBuf>,
    /// The parent cgroup of this run of the engine, once a trial has shown it.
    cgroup_parent: Option<EngineParent>,
    /// Whether this run of the engine has log settings, once a trial has shown it.
    has_log_settings: Option<bool>,
}

impl EngineTrials {
    /// Has the engine tried soon, unless a start succeeds.
    pub(super) fn suspect(&self) {
        self.state.lock().unproven_since.get_or_insert_with(Instant::now);
    }

    /// Notes a start, and whether it succeeds.
    pub(super) async fn observe<T, E>(&self, start: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        self.suspect();
        let started = start.await?;
        let mut state = self.state.lock();
        state.unproven_since = None;
        state.last_start = Some(Instant::now());
        Ok(started)
    }

    pub(super) fn note_process(&self, id: &ContainerRef, pid: i64) {
        if let Some(started) = start_of(pid) {
            self.state.lock().processes.insert(id.clone(), (pid, started));
        }
    }

    pub(super) fn forget(&self, id: &ContainerRef) {
        self.state.lock().processes.remove(id);
    }

    /// Reads the engine's parent cgroup from the process of a container that names no parent.
    pub(super) fn note_cgroup_parent(&self, pid: i64, engine_id: &str) -> io::Result<Option<EngineParent>> {
        let parent = EngineParent::from_groups(&std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?, engine_id);
        self.state.lock().cgroup_parent.clone_from(&parent);
        Ok(parent)
    }

    /// The engine may have been restarted with other settings.
    pub(super) fn forget_settings(&self) {
        let mut state = self.state.lock();
        (state.cgroup_parent, state.has_log_settings) = (None, None);
    }

    pub(super) fn has_log_settings(&self) -> Option<bool> {
        self.state.lock().has_log_settings
    }

    pub(super) fn note_log_settings(&self, has_settings: bool) {
        self.state.lock().has_log_settings = Some(has_settings);
    }

    pub(super) fn set_dir(&self, dir: &str) {
        self.state.lock().dir = Some(dir.into());
    }
}

impl DockerEngine {
    pub(crate) async fn ping(&self) -> Result<(), String> {
        let responded = self.connection.docker().await?.ping().await;
        responded.map(drop).map_err(|error| {
            format!("no container engine answers at {}: {}", self.address(), messages::from_error(&error))
        })
    }

    /// Starts a trial container, if the starts of pods' containers have not succeeded lately.
    pub(crate) async fn try_start(&self) -> Result<(), String> {
        let is_due = self.trials.state.lock().unproven_since.is_some_and(|since| since.elapsed() >= TRY_AFTER);
        if !is_due || self.lacks_network().is_some() {
            return Ok(());
        }
        let docker = self.connection.docker().await?;
        let name = TrialKind::Start.container_name(&self.owner.node);
        // A daemon that was killed may have left one.
        remove(&docker, &name).await?;
        let started = self.trials.observe(start_pause(&docker, &name, &self.importing)).await;
        started.and(remove(&docker, &name).await)
    }

    /// The engine's parent cgroup, from a trial unless an earlier one has shown it. `None`: see [`EngineParent::from_groups`].
    pub(super) async fn cgroup_parent(&self, docker: &DockerApi) -> Result<Option<EngineParent>, String> {
        let _alone = self.trials.finding_cgroup_parent.lock().await;
        let engine_parent = self.trials.state.lock().cgroup_parent.clone();
        if engine_parent.is_some() {
            return Ok(engine_parent);
        }
        let name = TrialKind::CgroupParent.container_name(&self.owner.node);
        // A daemon that was killed may have left one.
        remove(docker, &name).await?;
        let trial = async {
            start_pause(docker, &name, &self.importing).await?;
            let inspected = self.inspect(docker, &name).await?.ok_or("its container is gone")?;
            let (engine_id, pid) =
                inspected.id.zip(inspected.state.and_then(|state| state.pid)).ok_or("it has no process")?;
            self.trials.note_cgroup_parent(pid, &engine_id).map_err(|error| error.to_string())
        };
        let parent = trial.await.map_err(|reason| format!("the trial for the engine's parent cgroup failed: {reason}"));
        remove(docker, &name).await.and(parent)
    }

    /// When it last started a container, be that a pod's or a trial's.
    pub(crate) fn last_start(&self) -> Option<Instant> {
        self.trials.state.lock().last_start
    }

    /// The liveness of the containers' processes. The processes of a remote engine cannot be seen.
    pub(crate) fn processes(&self) -> ProcessLiveness {
        let existing = self.trials.state.lock().processes.clone();
        let local = existing.into_iter().filter(|_| !self.is_remote.load(Ordering::Relaxed));
        local.map(|(id, (pid, started))| (id, start_of(pid) == Some(started))).collect()
    }

    /// Where it keeps its images and containers, if that is on this machine.
    pub(crate) fn dir(&self) -> Option<PathBuf> {
        self.trials.state.lock().dir.clone().filter(|_| !self.is_remote.load(Ordering::Relaxed))
    }

    /// How much each pod's containers have written to their own file systems.
    pub(crate) async fn written_by_pods(&self) -> Result<BTreeMap<Arc<str>, u64>, String> {
        let filters = Some(self.owner.filter(None));
        let options = ListContainersOptions { all: true, size: true, filters, ..ListContainersOptions::default() };
        let listed = self.connection.docker().await?.list_containers(Some(options)).await;
        let mut written = BTreeMap::new();
        for summary in listed.map_err(|error| messages::from_error(&error))? {
            let Some(id) = self.owner.container(summary.labels.as_ref()) else { continue };
            *written.entry(id.uid).or_insert(0) += summary.size_rw.map_or(0, |bytes| bytes.max(0).cast_unsigned());
        }
        Ok(written)
    }

    /// The nearest to an OOM score that the engine can give. Without the right to lower one the start would fail, so it keeps its own.
    pub(super) fn possible_oom_score(&self, desired: i64) -> Option<i64> {
        let is_confined = self.is_rootless.load(Ordering::Relaxed) || self.is_remote.load(Ordering::Relaxed);
        let own = std::fs::read_to_string("/proc/self/oom_score_adj").ok().and_then(|text| text.trim().parse().ok());
        let is_raised = desired >= own.unwrap_or(0).max(0);
        (is_raised || (!is_confined && may_exceed_limits())).then_some(desired)
    }
}

/// Starts the container that cannot be at fault. `importing` is held while its image may be imported.
pub(super) async fn start_pause(
    docker: &DockerApi,
    name: &str,
    importing: &tokio::sync::Mutex<()>,
) -> Result<(), String> {
    let create = || {
        let body = ContainerCreateBody {
            image: Some(pause::IMAGE.to_owned()),
            entrypoint: Some(vec![pause::PATH.to_owned()]),
            network_disabled: Some(true),
            stop_timeout: Some(0),
            host_config: Some(HostConfig { network_mode: Some("none".to_owned()), ..HostConfig::default() }),
            ..ContainerCreateBody::default()
        };
        docker
            .create_container(Some(CreateContainerOptions { name: Some(name.to_owned()), ..Default::default() }), body)
    };
    let alone = importing.lock().await;
    let mut created = create().await;
    if created.as_ref().is_err_and(messages::is_missing) {
        pause::import(docker).await?;
        created = create().await;
    }
    drop(alone);
    let id = created.map_err(|error| messages::from_error(&error))?.id;
    docker
        .start_container(&id, None::<StartContainerOptions>)
        .await
        .map_err(|error| messages::from_error(&error))
        .map(drop)
}

/// When a process that has not ended was started, in the kernel's ticks.
fn start_of(pid: i64) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The program's name comes in parentheses, and may have any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| !matches!(*state, "Z" | "X"))?;
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_process_is_there_until_it_has_ended_even_if_nobody_has_waited_for_it() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = i64::from(child.id());
        assert!(start_of(pid) >= start_of(std::process::id().into()) && start_of(pid) > Some(0));
        child.kill().unwrap();
        assert!((0..5000).any(|_| {
            std::thread::sleep(Duration::from_millis(1));
            start_of(pid).is_none()
        }));
        child.wait().unwrap();
    }
}
