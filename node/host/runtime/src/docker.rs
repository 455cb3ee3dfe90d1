//! Containers of Docker from API version 1.41 on, or of Podman, whose differences `podman` lists. Several nodes
//! may share one engine: only containers that carry the labels of this cluster and this node are listed or touched.
//!
//! A container that shares another one's network (`network_of`) can publish no ports: the one that holds the network publishes
//! those of the whole pod. With a pod network, that is a separate sandbox, which publishes nothing: see `sandbox`, and
//! `deferred` for pods that do without one.

mod address;
mod api;
mod builtin;
mod cgroups;
mod claim_dirs;
mod client;
mod compose;
mod connection;
mod container;
mod create;
mod deferred;
mod exec_gate;
mod exec_probe;
mod extras;
mod fill;
mod freezing;
mod garbage;
mod gate;
mod health;
mod hijack;
mod image;
mod installed;
mod interruption;
mod kill;
mod labels;
mod log_defaults;
mod logs;
mod messages;
mod mounts;
mod name_files;
mod network_defaults;
mod nfs;
mod oom;
mod others;
mod pause;
mod podman;
mod podman_removal;
mod published;
mod records;
mod removal;
mod request;
mod resolver;
mod retained;
mod sandbox;
mod selinux;
mod session;
mod sharing;
mod socket;
mod stored_logs;
mod termination;
mod trial;
mod usage;
mod watch;
mod writers;

pub(crate) use self::cgroups::FreezerFile;
pub(crate) use self::exec_gate::ExecGate;
pub(crate) use self::retained::remove_links;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::{
    InspectContainerOptions, ListContainersOptions, StartContainerOptions, StopContainerOptions,
};
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use skein_model::runtime::network::PodNetwork;
use skein_model::runtime::{
    ContainerExit, ContainerInfo, ContainerRef, ContainerSpec, ContainerState, ProbeAction, ProbeError, PullPolicy,
    RegistryLogin, RuntimeEvent,
};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::api::DockerApi;
use self::cgroups::ContainerCgroup;
pub use self::claim_dirs::{DirId, SuspectDir};
pub use self::client::{DockerClient, ListedContainer};
pub use self::connection::DockerHostError;
use self::connection::EngineConnection;
use self::container::NetworkTarget;
use self::garbage::ImageCollector;
pub(super) use self::kill::RunningContainer;
use self::labels::NodeLabels;
use self::name_files::ExistingFiles;
pub use self::others::{EngineInventory, OtherContainer};
use self::removal::{delete, remove};
pub use self::writers::{DataDirs, WritingContainer};
use super::ended::EndedLogs;
use super::engine::{ContainerEngine, ImageError, JoinError, StartError};
use super::freezer::Freezer;
use super::ledger::ContainerLedger;
use super::links::RuntimeLinks;
use super::log_files::LogFiles;
use super::logs::{LogError, LogOptions, LogStream};
use super::volumes::VolumeStore;
use super::{RuntimeConfig, boot, probe, timestamp};

/// How many containers are inspected at once for a list.
const INSPECTIONS_LIMIT: usize = 8;
/// The extra time that the engine has after the grace period to stop a container.
const KILL_LIMIT: Duration = Duration::from_secs(15);

/// The `docker` runtime.
#[derive(Debug)]
pub(super) struct DockerEngine {
    connection: EngineConnection,
    owner: NodeLabels,
    max_pods: u32,
    pub(super) volumes: Arc<VolumeStore>,
    pub(super) freezer: Arc<Freezer>,
    trials: trial::EngineTrials,
    /// The engine's ids of our containers, to find them without a search. Entries are verified against the labels.
    ids: Mutex<BTreeMap<ContainerRef, String>>,
    /// The cgroups of running containers, filled on demand. `None`: not visible from here.
    groups: Mutex<BTreeMap<ContainerRef, Option<ContainerCgroup>>>,
    images: ImageCollector,
    filler: fill::VolumeFiller,
    held: session::UnclaimedStreams,
    pub(super) exec_gate: Arc<ExecGate>,
    log_readers: logs::LogReaders,
    pub(super) ended_logs: Arc<EndedLogs>,
    pub(super) log_files: Arc<LogFiles>,
    message_files: termination::MessageFiles,
    name_files: name_files::NameFiles,
    /// Set once the daemon shares images with its peers.
    pub(super) shared: OnceLock<Arc<skein_images::ImageService>>,
    pub(super) gate: OnceLock<Arc<dyn super::StartGate>>,
    pub(super) sockets: OnceLock<Arc<dyn super::SocketSource>>,
    pub(super) retained: Arc<records::RetainedRecords>,
    pub(super) retention_policy: OnceLock<Arc<dyn super::RetentionPolicy>>,
    interruptions: interruption::InterruptionTracker,
    /// The pids of the pod sandboxes.
    sandboxes: Mutex<BTreeMap<ContainerRef, i64>>,
    deferred: deferred::DeferredSandboxes,
    gate_support: gate::GateSupport,
    /// Held while importing the pause image.
    importing: tokio::sync::Mutex<()>,
    /// Whether the engine is rootless, and whether it lacks cgroups, as last reported.
    is_rootless: AtomicBool,
    lacks_cgroups: AtomicBool,
    pub(super) ignores_memory_limits: AtomicBool,
    /// Whether its processes are not seen from here.
    is_remote: AtomicBool,
}

impl DockerEngine {
    pub(super) fn new(config: &RuntimeConfig, volumes: Arc<VolumeStore>) -> Result<DockerEngine, DockerHostError> {
        let retained = records::RetainedRecords::load(&config.data_dir, &config.cluster, &config.node);
        Ok(DockerEngine {
            connection: EngineConnection::new(config.docker_host.as_deref())?.showing(Arc::clone(&retained)),
            retained,
            retention_policy: OnceLock::new(),
            interruptions: interruption::InterruptionTracker::default(),
            freezer: Arc::new(Freezer::new(config)),
            trials: trial::EngineTrials::default(),
            owner: NodeLabels { cluster: config.cluster.clone(), node: config.node.clone(), boot: boot::id() },
            max_pods: config.max_pods,
            volumes,
            ids: Mutex::default(),
            groups: Mutex::default(),
            images: ImageCollector::open(&config.data_dir),
            filler: fill::VolumeFiller::default(),
            held: session::UnclaimedStreams::default(),
            exec_gate: Arc::default(),
            log_readers: logs::LogReaders::default(),
            ended_logs: EndedLogs::new(&config.data_dir),
            log_files: Arc::default(),
            message_files: termination::MessageFiles::new(&config.data_dir),
            name_files: name_files::NameFiles::new(&config.data_dir),
            shared: OnceLock::new(),
            gate: OnceLock::new(),
            sockets: OnceLock::new(),
            sandboxes: Mutex::default(),
            deferred: deferred::DeferredSandboxes::default(),
            gate_support: gate::GateSupport::default(),
            importing: tokio::sync::Mutex::default(),
            is_rootless: AtomicBool::new(false),
            lacks_cgroups: AtomicBool::new(false),
            ignores_memory_limits: AtomicBool::new(false),
            is_remote: AtomicBool::new(false),
        })
    }

    /// Where the engine listens.
    pub(super) fn address(&self) -> String {
        self.connection.address().to_string()
    }

    pub(super) fn client(&self) -> DockerClient {
        DockerClient(self.connection.clone())
    }

    /// A container of ours, by its labels. Errors are user-facing messages.
    async fn find(&self, id: &ContainerRef) -> Result<Option<ContainerInspectResponse>, String> {
        let docker = self.connection.docker().await?;
        let existing = self.ids.lock().get(id).cloned();
        if let Some(existing) = existing
            && let Some(inspected) = self.inspect(&docker, &existing).await?
            && self.is(&inspected, id)
        {
            return Ok(Some(inspected));
        }
        let filters = Some(self.owner.filter(Some(&self.retained.origin_of(id))));
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let listed = docker.list_containers(Some(options)).await.map_err(|error| messages::from_error(&error))?;
        for summary in listed {
            let Some(engine_id) = summary.id else { continue };
            if let Some(inspected) = self.inspect(&docker, &engine_id).await?
                && self.is(&inspected, id)
            {
                self.ids.lock().insert(id.clone(), engine_id);
                return Ok(Some(inspected));
            }
        }
        self.ids.lock().remove(id);
        Ok(None)
    }

    async fn inspect(&self, docker: &DockerApi, name: &str) -> Result<Option<ContainerInspectResponse>, String> {
        match docker.inspect_container(name, None::<InspectContainerOptions>).await {
            Ok(inspected) => Ok(Some(inspected)),
            Err(error) if messages::is_missing(&error) => Ok(None),
            Err(error) => Err(messages::from_error(&error)),
        }
    }

    fn is(&self, inspected: &ContainerInspectResponse, id: &ContainerRef) -> bool {
        let labels = inspected.config.as_ref().and_then(|config| config.labels.as_ref());
        self.owner.container(labels).as_ref() == Some(id) && !self::podman_removal::is_retired(inspected)
    }

    /// The pod's address: its own, or that of the container whose network it shares.
    async fn address_of(&self, docker: &DockerApi, inspected: &ContainerInspectResponse) -> Option<String> {
        match container::address(inspected) {
            (ip, None) => ip,
            (_, Some(other)) => container::address(&self.inspect(docker, &other).await.ok()??).0,
        }
    }

    /// Where the pod of a container is reached from this host.
    async fn reachable_at(&self, inspected: &ContainerInspectResponse) -> Result<String, String> {
        let mode = inspected.host_config.as_ref().and_then(|config| config.network_mode.as_deref());
        if mode == Some("host") {
            return Ok("127.0.0.1".to_owned());
        }
        let docker = self.connection.docker().await?;
        self.address_of(&docker, inspected).await.ok_or_else(|| "the pod has no address".to_owned())
    }

    async fn info(&self, docker: &DockerApi, inspected: &ContainerInspectResponse) -> Option<ContainerInfo> {
        if self::podman_removal::is_retired(inspected) {
            return None;
        }
        let ip = self.address_of(docker, inspected).await;
        let mut info = container::info(&self.owner, inspected, ip)?;
        if self.never_ran(inspected) {
            (info.state, info.ip) = (ContainerState::Created, None);
        }
        if let ContainerState::Exited(exit) = &mut info.state {
            *exit = self.with_cause(&info.id, inspected, exit.clone()).await;
        }
        if let Some(engine_id) = &inspected.id {
            self.ids.lock().insert(info.id.clone(), engine_id.clone());
        }
        if !self::labels::is_sandbox(&info.id)
            && info.state != ContainerState::Created
            && container::has_log_file(inspected)
        {
            // An engine that names no file is reported like one whose files are elsewhere.
            self.log_files.note(&info, inspected.log_path.as_deref().unwrap_or_default());
        }
        let pid = inspected.state.as_ref().and_then(|state| state.pid).filter(|pid| *pid > 0);
        match pid {
            Some(pid) if self::labels::is_sandbox(&info.id) => _ = self.sandboxes.lock().insert(info.id.clone(), pid),
            Some(pid) => self.trials.note_process(&info.id, pid),
            None => {}
        }
        Some(info)
    }

    /// Creates and starts a container without a gate, or adopts it.
    async fn start_joining(
        &self,
        docker: &DockerApi,
        spec: &ContainerSpec,
        joins: NetworkTarget<'_>,
    ) -> Result<ContainerInfo, StartError> {
        let start = async {
            let engine_id = self.create(docker, spec, joins).await?;
            self.take_desired_name(docker, &engine_id, spec).await;
            let result = self.run(docker, &engine_id, Some(spec)).await;
            match &result {
                Ok(info) => self.images.used(&info.image_id),
                // Should it stay behind, the next start adopts it.
                Err(_) => drop(remove(docker, &engine_id).await),
            }
            result
        };
        self.trials.observe(Box::pin(start)).await
    }

    /// Starts a created container. `spec` is `None` for a sandbox.
    async fn run(
        &self,
        docker: &DockerApi,
        engine_id: &str,
        spec: Option<&ContainerSpec>,
    ) -> Result<ContainerInfo, StartError> {
        let inspected = self.launch(docker, engine_id, spec).await?;
        self.info(docker, &inspected).await.ok_or_else(vanished)
    }

    /// Like [`Self::run`], but returns the engine's own inspect response.
    async fn launch(
        &self,
        docker: &DockerApi,
        engine_id: &str,
        spec: Option<&ContainerSpec>,
    ) -> Result<ContainerInspectResponse, StartError> {
        let mut inspected = self.inspect(docker, engine_id).await.map_err(StartError::run)?.ok_or_else(vanished)?;
        if container::state(inspected.state.as_ref()) == ContainerState::Created {
            Box::pin(self.label_mounts(&inspected, spec)).await?;
            let held = spec.filter(|spec| spec.extras.engine.hold_streams);
            if let Some(spec) = held {
                Box::pin(self.hold(docker, engine_id, spec)).await.map_err(StartError::run)?;
            }
            if let Err(error) = docker.start_container(engine_id, None::<StartContainerOptions>).await {
                drop(held.and_then(|spec| self.held.take(&spec.id)));
                let failure = if messages::is_unexecutable(&error) { StartError::execute } else { StartError::run };
                return Err(failure(messages::from_error(&error)));
            }
            inspected = self.inspect(docker, engine_id).await.map_err(StartError::run)?.ok_or_else(vanished)?;
        }
        spec.map_or(Ok(()), |spec| self.verify_cgroup(spec, &inspected)).map(|()| inspected)
    }

    pub(crate) fn gate_failure(&self) -> Option<String> {
        self.gate_support.failure()
    }
}

impl ContainerEngine for DockerEngine {
    async fn list(&self) -> Result<Vec<ContainerInfo>, String> {
        let begun = tokio::time::Instant::now();
        // First, since one that is made meanwhile may be missing from the engine's list.
        let mut infos = self.deferred.infos();
        let docker = self.connection.docker().await?;
        let filters = Some(self.owner.filter(None));
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let listed = docker.list_containers(Some(options)).await.map_err(|error| messages::from_error(&error))?;
        let docker = &docker;
        let ids = listed.into_iter().filter_map(|summary| summary.id);
        let inspected: Vec<Result<Option<_>, String>> = stream::iter(ids)
            .map(|engine_id| async move {
                // Skip containers removed in the meantime.
                let Some(container) = self.inspect(docker, &engine_id).await? else { return Ok(None) };
                Ok(self.info(docker, &container).await.map(|info| (info, container)))
            })
            .buffer_unordered(INSPECTIONS_LIMIT)
            .collect()
            .await;
        let inspected = inspected.into_iter().filter_map(Result::transpose).collect::<Result<Vec<_>, String>>()?;
        if !self.retained.is_listed()
            && let Err(error) = self.retained.update(records::RetainedRecords::note_first_list).await
        {
            tracing::warn!("a stopped container may not be reused or copied from: {error}");
        }
        infos.extend(self.adopt_deferred(&inspected));
        infos.extend(inspected.into_iter().map(|(info, _)| info));
        infos.sort_by(|one, other| one.id.cmp(&other.id));
        infos.dedup_by(|later, first| later.id == first.id && self::labels::is_sandbox(&first.id));
        let is_there = |id: &ContainerRef| infos.binary_search_by(|info| info.id.cmp(id)).is_ok();
        self.ids.lock().retain(|id, _| is_there(id));
        self.sandboxes.lock().retain(|id, _| is_there(id));
        self.log_files.listed(begun);
        self.message_files.sweep(&infos);
        self.name_files.sweep(&infos);
        Ok(infos)
    }

    async fn has_image(&self, image: &str) -> bool {
        match self.connection.docker().await {
            Ok(docker) => image::id(&docker, image).await.inspect(|id| self.images.used(id)).is_some(),
            Err(_) => false,
        }
    }

    async fn ensure_image(&self, image: &str, policy: PullPolicy, logins: &[RegistryLogin]) -> Result<(), ImageError> {
        let docker = self.connection.docker().await.map_err(|message| ImageError { message, permanent: false })?;
        // No registry has it.
        if image == pause::IMAGE {
            let _alone = self.importing.lock().await;
            return match image::id(&docker, image).await {
                Some(_) => Ok(()),
                None => pause::import(&docker).await.map_err(|message| ImageError { message, permanent: false }),
            };
        }
        let was_pulled = image::ensure(&docker, image, policy, logins).await?;
        match image::id(&docker, image).await {
            Some(id) if was_pulled => self.images.pulled(&id, &image::full(image)),
            Some(id) => self.images.used(&id),
            None => {}
        }
        Ok(())
    }

    async fn share_image(
        &self,
        image: &str,
        policy: PullPolicy,
        logins: &[RegistryLogin],
        slot: &str,
    ) -> Option<Result<(), ImageError>> {
        if image == pause::IMAGE {
            return None;
        }
        self.ensure_shared(image, policy, logins, slot).await
    }

    async fn start(&self, spec: &ContainerSpec) -> Result<ContainerInfo, StartError> {
        let docker = self.connection.docker().await.map_err(StartError::create)?;
        self.claim_container(spec).await?;
        self.start_joining(&docker, spec, NetworkTarget::AsSpecified).await
    }

    async fn hold(&self, network: &PodNetwork) -> Result<ContainerInfo, StartError> {
        self.trials.observe(Box::pin(self.hold_network(&self.claim_network(network), ExistingFiles::Replace))).await
    }

    async fn defer(&self, network: &PodNetwork, links: &RuntimeLinks) -> Option<Result<ContainerInfo, StartError>> {
        self.defer_sandbox(&self.claim_network(network), links).await
    }

    async fn join(
        &self,
        sandbox: &ContainerRef,
        spec: &ContainerSpec,
        links: &RuntimeLinks,
        ledger: &ContainerLedger,
    ) -> Result<ContainerInfo, JoinError> {
        self.claim_container(spec).await?;
        Box::pin(self.start_in(sandbox, spec, links, ledger)).await
    }

    async fn stop(&self, id: &ContainerRef, grace: Duration) -> Result<ContainerExit, String> {
        let nobody_saw = |message: &str| ContainerExit {
            message: message.to_owned(),
            finished_at_ms: timestamp::now_ms(),
            ..ContainerExit::default()
        };
        if self.deferred.has(id) {
            return Ok(nobody_saw("it never ran"));
        }
        let Some(inspected) = self.find(id).await? else { return Ok(nobody_saw("it was gone already")) };
        match container::state(inspected.state.as_ref()) {
            ContainerState::Exited(exit) => return Ok(self.with_cause(id, &inspected, exit).await),
            ContainerState::Created => return Ok(nobody_saw("it never ran")),
            ContainerState::Running => {}
        }
        let limit = grace.saturating_add(KILL_LIMIT);
        let docker = self.connection.docker().await?.with_timeout(limit);
        let seconds = i32::try_from(grace.as_millis().div_ceil(1000)).unwrap_or(i32::MAX);
        let options = StopContainerOptions { t: Some(seconds), ..StopContainerOptions::default() };
        match docker.stop_container(inspected.id.as_deref().unwrap_or_default(), Some(options)).await {
            Err(error) if !messages::is_missing(&error) => return Err(messages::from_error(&error)),
            _ => {}
        }
        match self.find(id).await? {
            None => Ok(nobody_saw("somebody removed it")),
            Some(inspected) => match container::state(inspected.state.as_ref()) {
                ContainerState::Exited(exit) => Ok(self.with_message(id, &inspected, exit).await),
                _ => Err("the engine reports it as running after stopping it".to_owned()),
            },
        }
    }

    async fn remove(&self, id: &ContainerRef) -> Result<(), String> {
        if let Some(inspected) = self.find(id).await? {
            let docker = self.connection.docker().await?;
            // A container that still runs is removed by force, and nothing may delay that.
            if matches!(container::state(inspected.state.as_ref()), ContainerState::Exited(_)) {
                tokio::join!(self.log_readers.finish(id), Box::pin(self.keep_log(&docker, &inspected)));
            } else {
                self.abandon_log(&inspected);
            }
            if !Box::pin(self.retain(&docker, id, &inspected)).await? {
                // A pod may wait for this before it starts anything.
                let engine_id = inspected.id.as_deref().unwrap_or_default();
                remove(&docker, engine_id).await.inspect_err(|_| self.trials.suspect())?;
            }
            if let Err(error) = Box::pin(self::podman_removal::remove_retired(&docker, self.owner.filter(None))).await {
                tracing::warn!("an ended sandbox stays until the next removal: {}", messages::from_error(&error));
            }
        }
        self.ids.lock().remove(id);
        self.sandboxes.lock().remove(id);
        self.deferred.forget(id);
        self.trials.forget(id);
        self.filler.forget(&id.uid);
        self.log_files.forget(id);
        self.message_files.remove(id);
        self.interruptions.forget(id);
        self.unlink_sandbox(id).await;
        self.name_files.remove(id);
        Ok(())
    }

    async fn release(&self, uid: &Arc<str>) -> Result<(), String> {
        self.freezer.release(uid).await;
        Box::pin(self.release_replica(uid)).await
    }

    async fn probe(
        &self,
        id: &ContainerRef,
        action: &ProbeAction,
        limit: Duration,
    ) -> Result<Option<String>, ProbeError> {
        let late = || format!("the engine or the command did not answer within {} ms", limit.as_millis());
        let unanswered = |reason: &dyn std::fmt::Display| ProbeError::Unanswered(reason.to_string());
        let begun = tokio::time::Instant::now();
        let found = timeout(limit, self.find(id)).await.map_err(|late| unanswered(&late))?;
        let inspected = found.map_err(|reason| unanswered(&reason))?.ok_or("the container is gone")?;
        let left = limit.saturating_sub(begun.elapsed());
        let target = match action {
            // A timed-out command keeps running: the engine cannot cancel it.
            ProbeAction::Exec(command) => {
                let engine_id = inspected.id.as_deref().unwrap_or_default();
                return timeout(left, self.exec(engine_id, command)).await.map_err(|_| late())?.map(|()| None);
            }
            ProbeAction::ImageHealth => {
                let Some(command) = health::command(&inspected)? else { return Ok(None) };
                let engine_id = inspected.id.as_deref().unwrap_or_default();
                return timeout(left, self.exec(engine_id, &command)).await.map_err(|_| late())?.map(|()| None);
            }
            ProbeAction::HttpGet { host: Some(host), .. } | ProbeAction::TcpSocket { host: Some(host), .. } => {
                host.clone()
            }
            _ if self.is_rootless.load(Ordering::Relaxed) => {
                return Ok(installed::probe_socket_table(&inspected, action)?);
            }
            _ => self.reachable_at(&inspected).await?,
        };
        let result = match action {
            ProbeAction::HttpGet { port, path, https, headers, .. } => {
                probe::http_get(probe::HttpGet { host: &target, port: *port, path, https: *https, headers }, left).await
            }
            ProbeAction::TcpSocket { port, .. } => probe::tcp_connect(&target, *port, left).await.map(|()| None),
            ProbeAction::Grpc { port, service } => probe::grpc(&target, *port, service, left).await.map(|()| None),
            ProbeAction::Exec(_) | ProbeAction::ImageHealth => Ok(None),
        };
        result.map_err(ProbeError::Failed)
    }

    fn freezer(&self) -> Option<&Freezer> {
        Some(&self.freezer)
    }

    async fn written_bytes(&self, id: &ContainerRef) -> Option<u64> {
        let engine_id = self.find(id).await.ok()??.id?;
        let docker = self.connection.docker().await.ok()?;
        let inspected =
            docker.inspect_container(&engine_id, Some(InspectContainerOptions { size: true })).await.ok()?;
        u64::try_from(inspected.size_rw?).ok()
    }

    async fn logs(&self, id: &ContainerRef, options: LogOptions) -> Result<LogStream, LogError> {
        let docker = self.connection.docker().await.map_err(|message| LogError::engine(id, message))?;
        let inspected = self.find(id).await.map_err(|message| LogError::engine(id, message))?;
        logs::open(docker.docker, &self.log_readers, id, inspected.ok_or_else(|| LogError::not_found(id))?, options)
            .await
    }

    async fn watch(&self, ledger: &ContainerLedger, events: &mpsc::Sender<RuntimeEvent>) {
        tokio::join!(watch::watch(self, ledger, events), garbage::collect(self), gate::keep_trying(self));
    }
}

fn vanished() -> StartError {
    StartError::run("it was removed while starting")
}
