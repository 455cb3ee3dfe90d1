//! The daemon's settings, errors and entry point. `daemon/assembly.rs` starts, connects and stops its parts.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use skein_api as api;
use skein_core::node::{StartError, check_name};
use skein_crdt_state::ClusterId;
use skein_members::joining::request::JoinError;
use skein_members::keys::MemberAccess;
use skein_members::token::{JoinToken, ParseTokenError};
use skein_net::{NetConfig, NetError};
use skein_pki::PkiError;
use skein_pki::seal::{DataDirSeal, SealError, UnsealSecret};
use skein_primitives::{Keypair, NodeId, injected};
use skein_runtime::{RuntimeError, RuntimeKind};
use skein_wire::clones::QuarantineRecord;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::disk::{self, DiskError};
use assembly::{StartupState, assemble};
use enter::{NodeStorage, enter};
use identity::{ClusterFile, IdentityError};
use joining::{JoinContext, KeyedTransport};

pub use skein_netplan::subnet::ClusterRange as PodRange;
pub use skein_runtime::devices::DeviceSettings;

mod assembly;
mod autoscaling;
mod backend;
mod background;
pub mod clones;
mod core_task;
mod core_thread;
mod devices;
mod enter;
mod events;
mod features;
mod fixed;
mod health;
mod host;
pub mod identity;
mod ingress;
mod joining;
mod lan_names;
pub mod network;
mod open_files;
mod outbound;
mod public;
mod restart;
mod stopping;
mod uninstall;
mod upgrade;
mod volume_replicas;

pub use features::{routes, socket_routes};
pub use fixed::{FixedSetting, fixed_settings};
pub use uninstall::clean_up;
pub use upgrade::UpgradeError;

/// The options of `skein up` and `skein join`.
#[derive(Debug, Clone)]
pub struct DaemonConfig {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The listen address for peers.
    pub listen: SocketAddr,
    /// The listen address for clients.
    pub api: SocketAddr,
    /// The addresses advertised to peers, if not the listen address.
    pub advertise: Vec<SocketAddr>,
    /// The container runtime.
    pub runtime: RuntimeKind,
    /// Overrides the Docker endpoint.
    pub docker_host: Option<String>,
    /// A new cluster's address range for pods and Services; by default a free one.
    pub pod_range: Option<PodRange>,
    /// How many pods it takes; 110 by default.
    pub max_pods: Option<u32>,
    /// The ports that neither the Ingress proxy nor a LoadBalancer gets on this machine.
    pub reserved_ports: Vec<u16>,
    /// The node's name; the machine's if there is none.
    pub name: Option<String>,
    /// The node's site; by default it finds that out.
    pub site: Option<String>,
    /// Whether the node roams; by default it does once it has slept.
    pub roams: Option<bool>,
    /// For how many days it keeps deleted objects; seven by default.
    pub trash_days: Option<u32>,
    /// The most bytes of state that clients may add to at this node.
    pub state_limit: Option<u64>,
    /// Which devices it offers to pods.
    pub devices: DeviceSettings,
    /// The join token. Without one, a cluster is created or resumed.
    pub join: Option<String>,
    /// When joining, archive the data directory's current cluster state once this node is admitted.
    pub discard: bool,
    /// Like `discard`, but only if the token is for the cluster that the data directory already belongs to.
    pub again: bool,
    /// Whether a service manager runs the daemon, so that nobody would read a rejection.
    pub is_service: bool,
    /// The verified backup to create the cluster from. Only for a data directory that belongs to none.
    pub restore: Option<Arc<skein_backup::VerifiedBackup>>,
    /// Unseals the data directory; by default the key file beside it.
    pub opener: Option<UnsealSecret>,
    pub version: String,
    /// How an upgrade starts the daemon again; `None`: it cannot.
    pub launch: Option<skein_upgrade::Launch>,
    /// The bug to inject. Has no effect without the feature `injected-bugs`.
    pub injected: Option<injected::InjectedBug>,
}

#[cfg(test)]
impl DaemonConfig {
    fn for_test(data_dir: PathBuf, name: &str) -> Self {
        DaemonConfig {
            data_dir,
            listen: ([127, 0, 0, 1], 0).into(),
            api: ([127, 0, 0, 1], 0).into(),
            advertise: Vec::new(),
            runtime: RuntimeKind::Process,
            docker_host: None,
            pod_range: None,
            max_pods: None,
            reserved_ports: Vec::new(),
            name: Some(name.to_owned()),
            site: None,
            roams: None,
            trash_days: None,
            state_limit: None,
            devices: DeviceSettings::default(),
            join: None,
            discard: false,
            again: false,
            is_service: false,
            restore: None,
            opener: None,
            version: "test".to_owned(),
            launch: None,
            injected: None,
        }
    }
}

/// Why the daemon failed to start or stopped. Messages are user-facing.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data directory.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Token(#[from] ParseTokenError),
    /// Joining failed.
    #[error("this machine was not admitted: {0}")]
    Join(#[from] JoinError),
    /// The network.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The core's thread.
    #[error("cannot run the thread of the network: {0}")]
    Thread(std::io::Error),
    #[error(transparent)]
    Api(#[from] api::server::ListenError),
    /// Certificates.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The data directory is sealed.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The container runtime.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The state on disk is unusable.
    #[error(transparent)]
    Start(#[from] StartError),
    /// It belongs to another cluster.
    #[error(
        "{dir} belongs to cluster {found}, and the token is for cluster {desired}; use another --data-dir, or --discard to give the old cluster up"
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// Its cluster.
        found: String,
        /// The token's.
        desired: ClusterId,
    },
    /// A peer is too old.
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
    /// A setting cannot be followed any more.
    #[error(transparent)]
    Fixed(#[from] FixedSetting),
    /// A node is to join again under another name, and may still be a member under its own.
    #[error(
        "this node is called {name}, and has not left its cluster; to rename it to {desired}, run `skein leave` first, or else join \
         without --name"
    )]
    StillMember {
        name: String,
        /// The new one.
        desired: String,
    },
    /// A clone is to join under its original's name.
    #[error("this machine is a clone of {name}, which keeps that name; add --name NEW")]
    CloneName {
        /// The original's name.
        name: String,
    },
    /// A clone's join was interrupted after its state was archived.
    #[error("this machine is a clone, and its join as a new member was interrupted; run that command again")]
    CloneJoinInterrupted,
    /// The machine's own name cannot be used and none was given.
    #[error("this machine's name cannot be read; give the node one with --name")]
    Name,
    /// An operating system error.
    #[error("{0}")]
    System(#[from] std::io::Error),
}

/// Why the daemon has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonExit {
    Stopped,
    /// An upgrade needs it to be started again, perhaps with another program.
    Relaunch,
}

/// Runs until a signal or an upgrade stops it, or until the node leaves its cluster.
///
/// # Errors
/// When it cannot start. The next start resumes from what was written.
pub fn run(config: DaemonConfig) -> BoxFuture<'static, Result<DaemonExit, DaemonError>> {
    // An `async fn` is compiled in each crate that polls it. Behind a box, the daemon is compiled here alone.
    Box::pin(start(config, true))
}

/// Founds or joins the cluster and starts nothing, so that a service can [`run`] the node afterwards.
///
/// # Errors
/// As [`run`].
pub fn enter_only(config: DaemonConfig) -> BoxFuture<'static, Result<(), DaemonError>> {
    Box::pin(async { start(config, false).await.map(drop) })
}

/// Checks that this program can open the data directory of a node that runs, with these settings. It changes nothing.
///
/// # Errors
/// With what would keep it from starting.
pub fn self_check(config: &DaemonConfig) -> Result<(), DaemonError> {
    let missing = || std::io::Error::other(format!("{} belongs to no cluster", config.data_dir.display()));
    fixed::check(config, &ClusterFile::load(&config.data_dir)?.ok_or_else(missing)?)?;
    let opener = config.opener.clone().map_or_else(|| UnsealSecret::beside(&config.data_dir), Ok)?;
    identity::keypair(&config.data_dir, &DataDirSeal::open(&config.data_dir, &opener)?)?;
    Ok(())
}

async fn start(mut config: DaemonConfig, goes_on: bool) -> Result<DaemonExit, DaemonError> {
    open_files::raise();
    identity::create_directory(&config.data_dir)?;
    let mut signals = stopping::StopSignals::listen()?;
    while Box::pin(run_once(config.clone(), goes_on, &mut signals)).await? == ExitReason::Rejected {
        config = DaemonConfig { join: None, discard: false, again: false, restore: None, ..config };
    }
    Ok(signals.exit())
}

/// How a run of the node has ended.
#[derive(PartialEq, Eq)]
enum ExitReason {
    Stopped,
    /// Its peers have rejected it as a clone. The next run waits in quarantine.
    Rejected,
}

async fn run_once(
    mut config: DaemonConfig,
    goes_on: bool,
    signals: &mut stopping::StopSignals,
) -> Result<ExitReason, DaemonError> {
    let opener = config.opener.clone().map_or_else(|| UnsealSecret::beside(&config.data_dir), Ok)?;
    let seal = DataDirSeal::open(&config.data_dir, &opener)?;
    let access = MemberAccess::default();
    let local_keys = identity::keypair(&config.data_dir, &seal)?;
    let token = config.join.as_deref().map(str::parse::<JoinToken>).transpose()?;
    let KnownCluster { to_resume, to_discard } = known_cluster(&config, token.as_ref())?;
    let previous =
        to_discard.as_ref().filter(|file| token.as_ref().is_some_and(|token| file.id() == Ok(token.cluster)));
    // This also fails if another daemon uses the directory.
    let (mut database, mut rows) = open_state(&config.data_dir, to_resume.is_some())?;
    to_resume.iter().try_for_each(|file| fixed::check(&config, file))?;
    tokio::select! {
        checked = check_identity(&config, &local_keys, to_resume.as_ref().filter(|_| goes_on), previous) => checked?,
        _ = signals.receive() => return Ok(ExitReason::Stopped),
    }
    let quarantine = clones::quarantine(&config.data_dir)?.filter(|_| to_resume.is_none());
    let name = name_to_use(&config, previous, quarantine.as_ref())?;
    config.name = Some(name.clone());
    let thread = core_thread::CoreThread::start().map_err(DaemonError::Thread)?;
    let core_thread = thread.handle().clone();
    let is_clone = quarantine.is_some();
    let (KeyedTransport { keys, net, events }, admitted) = match token.as_ref().filter(|_| to_resume.is_none()) {
        Some(token) => {
            let (config, thread, name) = (&config, &core_thread, name.as_str());
            let join = JoinContext { config, seal: &seal, access: &access, thread, token, name, is_clone };
            tokio::select! {
                joined = join.run(&local_keys, previous, &rows) => {
                    joined.map(|(transport, admitted)| (transport, Some((token.cluster, admitted))))?
                }
                _ = signals.receive() => return Ok(ExitReason::Stopped),
            }
        }
        None => (start_net(&config, local_keys.clone(), &access, &core_thread).await?, None),
    };
    let has_new_key = keys.node_id() != local_keys.node_id();
    if to_discard.is_some() && previous.is_none() && !is_clone {
        leave_other_cluster(&config).await;
    }
    if let Some(previous) = previous.filter(|_| !is_clone) {
        joining::save_settings(&config.data_dir, previous, &rows)?;
    }
    if to_discard.is_some() || has_new_key {
        drop(database);
        quarantine_state(&config.data_dir, has_new_key.then(|| local_keys.node_id()), is_clone)?;
        (database, rows) = disk::open(&config.data_dir)?;
    }
    let storage = NodeStorage { dir: &config.data_dir, seal: &seal, database: &mut database };
    let mut entry = enter(&config, storage, &mut rows, to_resume, admitted, &keys)?;
    if let Some(previous) = previous {
        // A node that joins again keeps its runtime.
        entry.file =
            ClusterFile { runtime: previous.runtime.clone(), found_no_engine: previous.found_no_engine, ..entry.file };
        entry.file.store(&config.data_dir)?;
    }
    if !goes_on {
        net.shutdown().await;
        return Ok(ExitReason::Stopped);
    }
    config.pod_range = entry.file.pod_range.as_deref().and_then(|range| range.parse().ok()).or(config.pod_range);
    skein_kernel::priority::raise();
    let stop = CancellationToken::new();
    let dir = config.data_dir.clone();
    let startup = StartupState { keys, seal, entry, database, rows, access, net, core_thread, stop };
    assemble(config, startup, events, signals).await?;
    Ok(if clones::quarantine(&dir)?.is_some() { ExitReason::Rejected } else { ExitReason::Stopped })
}

/// Waits while the node that is `to_run` is a clone. For a node that joins its `previous` cluster again, only finds out whether it is one.
async fn check_identity(
    config: &DaemonConfig,
    keys: &Keypair,
    to_run: Option<&ClusterFile>,
    previous: Option<&ClusterFile>,
) -> Result<(), DaemonError> {
    match (to_run, previous) {
        (Some(file), _) => clones::CloneCheck { config, keys, name: &file.name }.pass().await,
        (None, Some(file)) => clones::CloneCheck { config, keys, name: &file.name }.check().await.map(drop),
        (None, None) => Ok(()),
    }
}

/// The name with which to create or join a cluster. `quarantine`: of a clone that no longer resumes its original's node.
fn name_to_use(
    config: &DaemonConfig,
    previous: Option<&ClusterFile>,
    quarantine: Option<&QuarantineRecord>,
) -> Result<String, DaemonError> {
    let kept = previous.filter(|_| config.name.is_none() && quarantine.is_none());
    let name = kept.map_or_else(|| enter::node_name(config), |previous| Ok(previous.name.clone()))?;
    check_name(&name).map_err(|error| StartError::Name(error.to_string()))?;
    match quarantine {
        Some(_) if config.join.is_none() => Err(DaemonError::CloneJoinInterrupted),
        Some(original) if original.name == name => Err(DaemonError::CloneName { name }),
        _ => Ok(name),
    }
}

/// Stops what runs for the cluster that is given up: the new node would not know those containers. The admission cannot be taken back,
/// so a failure does not end the join.
async fn leave_other_cluster(config: &DaemonConfig) {
    if let Err(error) = clean_up(config).await {
        warn!(%error, "containers of the previous cluster may still run; find them with docker ps, and remove them");
    }
    for dir in ["claims", "copies"].map(|name| config.data_dir.join(name)) {
        if std::fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some()) {
            warn!(folder = %dir.display(), "the volumes of the previous cluster stay here, unused; they may be newer than its last backup");
        }
    }
}

/// Makes room for the membership that was just granted. Volumes stay where they are, except for a clone's. `old_id`: that was
/// granted to the next key.
fn quarantine_state(dir: &Path, old_id: Option<NodeId>, is_clone: bool) -> Result<(), IdentityError> {
    let when = skein_kube::time::rfc3339(api::state::now_ms()).replace(':', "-");
    let directory = identity::archive_cluster_data(dir, &when)?;
    if is_clone {
        clones::archive_copied_data(dir, &directory)?;
        warn!(folder = %directory.display(), "the state and the volumes that were copied from the original are kept here, unused");
        identity::replace_key(dir)?;
        return clones::end_quarantine(dir);
    }
    warn!(folder = %directory.display(), "the previous cluster data was moved to a folder of its own");
    old_id.map_or(Ok(()), |old_id| identity::use_next_key(dir, old_id))
}

/// Opens the state. If it is damaged and other members have it too, the files are quarantined, and the node starts as after a lost disk.
fn open_state(dir: &std::path::Path, is_member: bool) -> Result<(disk::Database, disk::DiskRows), DaemonError> {
    match disk::open_after_predecessor(dir) {
        Err(error) if error.is_damage() && is_member && !identity::load_addresses(dir).is_empty() => {
            let when = skein_kube::time::rfc3339(api::state::now_ms()).replace(':', "-");
            let kept = disk::quarantine(dir, &when)?;
            warn!(kept = %kept.display(), "{}; it is quarantined, and the state is fetched from the other \
                                           members", error.cause());
            Ok(disk::open(dir)?)
        }
        other => Ok(other?),
    }
}

/// A data directory's existing cluster membership.
struct KnownCluster {
    to_resume: Option<ClusterFile>,
    /// The cluster to discard once another has admitted this node.
    to_discard: Option<ClusterFile>,
}

fn known_cluster(config: &DaemonConfig, token: Option<&JoinToken>) -> Result<KnownCluster, DaemonError> {
    let dir = &config.data_dir;
    let file = ClusterFile::load(dir)?;
    let (Some(file), Some(token)) = (&file, token) else {
        return Ok(KnownCluster { to_resume: file, to_discard: None });
    };
    let is_same = token.cluster.to_string() == file.cluster;
    if config.discard || (config.again && is_same) {
        return Ok(KnownCluster { to_resume: None, to_discard: Some(file.clone()) });
    }
    // A token for the current cluster just resumes it.
    if is_same {
        return Ok(KnownCluster { to_resume: Some(file.clone()), to_discard: None });
    }
    Err(DaemonError::OtherCluster { dir: dir.clone(), found: file.cluster.clone(), desired: token.cluster })
}

async fn start_net(
    config: &DaemonConfig,
    keys: Keypair,
    access: &MemberAccess,
    thread: &tokio::runtime::Handle,
) -> Result<KeyedTransport, DaemonError> {
    let allowed = access.clone();
    let net_config = NetConfig {
        mdns: !config.listen.ip().is_loopback(),
        advertise: config.advertise.clone(),
        generation: clones::generation(&config.data_dir)?,
        ..NetConfig::new(keys.clone(), vec![config.listen])
    };
    let is_member = move |peer: &_| allowed.read().contains(peer);
    let started = thread.spawn(skein_net::PeerTransport::start(net_config, is_member)).await;
    let (net, events) = started.map_err(|error| DaemonError::Thread(error.into()))??;
    Ok(KeyedTransport { keys, net, events })
}

/// Whether a data directory belongs to a cluster, for messages before anything is started.
pub fn belongs_to_a_cluster(dir: &Path) -> bool {
    ClusterFile::load(dir).is_ok_and(|file| file.is_some())
}

/// Whether a daemon runs on a data directory, for messages before anything is started.
pub fn is_running(dir: &Path) -> bool {
    disk::is_in_use(dir)
}
