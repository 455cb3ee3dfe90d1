//! Starts the daemon's parts, connects them, and stops them in order.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use skein_api as api;
use skein_api::metrics::Metrics;
use skein_api::remote_logs::LogServer;
use skein_api::streams::node_side::SessionServer;
use skein_core::node::{Input, Node, NodeConfig};
use skein_crdt_state::merge_cache::MergeCacheLimits;
use skein_crdt_state::{ClusterId, MergeCache};
use skein_gossip::{Keypair, NodeId};
use skein_model::release::{Feature, Features, SUPPORTED_RELEASE};
use skein_model::sites::{ROAMS_LABEL, SITE_LABEL};
use skein_net::{NetEvent, NetHandle};
use skein_pki::ServerIdentity;
use skein_pki::epochs::KeyRotation;
use skein_pki::seal::Seal;
use skein_runtime::meter::Meter;
use skein_runtime::{self as runtime, LinkRequest, RuntimeConfig, RuntimeHandle, RuntimeKind};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::account_tokens::AccountTokens;
use super::addresses::LocalAddresses;
use super::admission::AdmissionService;
use super::backend::Daemon;
use super::background::{follow_addresses, remember, revoke_guessed};
use super::backups::{self, Backups};
use super::clock::Clock;
use super::core_task::{Access, Shell};
use super::enter::Entry;
use super::events::{Streams, forward};
use super::identity::{AddressBook, ClusterFile, IdentityError};
use super::keys::KeyManager;
use super::network::Network;
use super::outbound::Outbound;
use super::stopping::{self, Signals, Stop};
use super::{
    DaemonConfig, DaemonError, autoscaling, checkup, claims, copies, core_task, devices, identity, images, ingress,
    lan_names, machine, network, notify, public,
};
use crate::core_handle::CoreHandle;
use crate::disk::{Disk, Rows, Written};
use crate::joining::host::Host;

/// How long a leader serves before leadership rotates.
const TENURE: Duration = Duration::from_secs(600);
/// How long the pod network may take to shut down. It is removed entirely if the node has left its cluster.
const NETWORK_END_LIMIT: Duration = Duration::from_secs(10);

/// The daemon's state after founding, joining or reopening its cluster.
pub(super) struct Startup {
    pub(super) keys: Keypair,
    pub(super) seal: Seal,
    pub(super) entry: Entry,
    pub(super) database: crate::disk::Database,
    pub(super) rows: Rows,
    pub(super) access: Access,
    pub(super) net: NetHandle,
    pub(super) stop: CancellationToken,
}

/// The running core, and the parts that carry out its effects.
struct Running {
    me: NodeId,
    cluster: ClusterId,
    clock: Clock,
    addresses: LocalAddresses,
    metrics: Arc<Metrics>,
    handle: CoreHandle,
    net: NetHandle,
    runtime: RuntimeHandle,
    /// `None`: this machine keeps no copies of replicated volumes.
    volumes: Option<skein_volumes::Host>,
    copy_orders: watch::Sender<copies::Orders>,
    network_plan: watch::Receiver<network::Wanted>,
    proxy_report: watch::Sender<Arc<ingress::Report>>,
    key_manager: Arc<KeyManager>,
    tokens: Arc<AccountTokens>,
    book: Arc<Mutex<AddressBook>>,
    stopping: watch::Sender<Option<Stop>>,
    stop: CancellationToken,
    core_task: JoinHandle<()>,
    runtime_task: JoinHandle<()>,
    network_task: Option<JoinHandle<()>>,
}

/// The key rotations that the core knows of.
type Rotations = watch::Receiver<Option<Vec<KeyRotation>>>;

/// Starts all parts, serves until the daemon is told to stop, and shuts them down.
pub(super) async fn assemble(
    mut config: DaemonConfig,
    startup: Startup,
    events: mpsc::Receiver<NetEvent>,
    mut signals: Signals,
) -> Result<(), DaemonError> {
    let name = startup.entry.file.name.clone();
    let (running, rotations) = Box::pin(start_core(&config, startup)).await?;
    let opened = Arc::new(OnceLock::new());
    let (daemon, mut tasks) = start_services(&mut config, &running, rotations, events, &opened);
    tasks.spawn(notify::run(daemon.clone(), opened.clone()));
    let result = match start_api(&config, running.key_manager.identity(), daemon, running.metrics.clone(), &opened)
        .await
    {
        Ok(api) => {
            info!(peers = %config.listen, api = %api.address(), runtime = running.runtime.description(), %name, "skein is up");
            let signalled = running.stop.run_until_cancelled(signals.receive()).await;
            running.stopping.send_replace(signalled);
            let stop = signalled.unwrap_or(Stop::Daemon);
            stopping::hand_over(&running.handle, stop).await;
            running.stop.cancel();
            api.shutdown().await;
            Ok(stop)
        }
        Err(error) => Err(error),
    };
    shut_down(running, tasks, *result.as_ref().unwrap_or(&Stop::Daemon)).await;
    result.map(drop)
}

/// Starts the node with its disk, container runtime and pod network.
async fn start_core(config: &DaemonConfig, startup: Startup) -> Result<(Running, Rotations), DaemonError> {
    let Startup { keys, seal, entry, database, rows, access, net, stop } = startup;
    let (me, clock) = (keys.node_id(), Clock::start());
    let addresses = LocalAddresses::of(config);
    let node_config = node_config(config, &keys, &entry, &addresses)?;
    let runtime_kind = machine::runtime(config.runtime, entry.file.runtime.as_deref(), &rows);
    let (mut node, metrics) = load_node(node_config, &entry.file, clock, &database, rows)?;
    let (handle, receiver) = CoreHandle::new();
    let (disk, written) = start_disk(&config.data_dir, database)?;
    let key_manager = key_manager(config, &entry, seal, me, &handle, &net, &access)?;
    let (links, links_asked) = mpsc::channel(network::LINKS_WAITING);
    let tokens = Arc::new(AccountTokens::new(key_manager.identity()));
    let (runtime, runtime_task) = start_runtime(config, runtime_kind, &entry, &keys, &tokens, links, &handle).await?;
    note_runtime(config, &entry.file, runtime.kind())?;
    let (wants_network, wanted) = watch::channel(network::Wanted::default());
    let (proxy_report, stopping) = (watch::Sender::default(), watch::Sender::default());
    let parts = network::Parts {
        core: handle.clone(),
        runtime: runtime.clone(),
        wanted: wanted.clone(),
        links: links_asked,
        proxy: proxy_report.subscribe(),
        stopping: stopping.subscribe(),
        stop: stop.clone(),
    };
    let (network, found) = Box::pin(Network::begin(config, &keys, &entry.cluster, parts)).await;
    node.handle(clock.now(), found);
    network.iter().for_each(|network| node.handle(clock.now(), network.earlier_peers()));
    let network_task = network.map(|network| tokio::spawn(network.run()));
    let volumes = copies::open(config, &keys, &entry.cluster);
    volumes.iter().for_each(|host| node.handle(clock.now(), copies::first_input(host, &entry.cluster)));
    let (copy_orders, book) = (watch::Sender::default(), Arc::new(Mutex::new(entry.book)));
    let (rotations_sender, rotations) = watch::channel(None);
    let shell = Shell {
        clock,
        handle: handle.clone(),
        net: net.clone(),
        disk,
        written,
        runtime: runtime.clone(),
        access,
        book: book.clone(),
        rotations: rotations_sender,
        network: wants_network,
        copies: copy_orders.clone(),
    };
    let core_task = tokio::spawn(core_task::run(node, receiver, shell));
    let running = Running {
        me,
        cluster: entry.cluster,
        clock,
        addresses,
        metrics,
        handle,
        net,
        runtime,
        volumes,
        copy_orders,
        network_plan: wanted,
        proxy_report,
        key_manager,
        tokens,
        book,
        stopping,
        stop,
        core_task,
        runtime_task,
        network_task,
    };
    Ok((running, rotations))
}

/// Loads the node from its rows, and reports the damaged ones.
fn load_node(
    config: NodeConfig,
    file: &ClusterFile,
    clock: Clock,
    database: &crate::disk::Database,
    rows: Rows,
) -> Result<(Node, Arc<Metrics>), DaemonError> {
    let (mut node, damaged) =
        database.with_large_values(|values| Node::start_with(config, clock.now(), rows, values))??;
    if !Features::of(file.joined_with).has(Feature::PublicGuard) {
        node.set_joined_earlier();
    }
    let metrics = Arc::new(Metrics::default());
    metrics.damaged_records.set(damaged.len() as u64);
    for record in damaged {
        error!(table = %record.table, key = %record.key, reason = %record.reason, "a record on disk is damaged; it is set aside and taken from the peers again");
    }
    Ok((node, metrics))
}

/// Builds the API's backend and spawns the background tasks. They have nothing to finish, so shutdown aborts them.
fn start_services(
    config: &mut DaemonConfig,
    running: &Running,
    rotations: Rotations,
    events: mpsc::Receiver<NetEvent>,
    opened: &Arc<OnceLock<Arc<api::shell::Shell>>>,
) -> (Arc<Daemon>, JoinSet<()>) {
    let Running { me, cluster, clock, .. } = *running;
    let Running { addresses, metrics, handle, net, runtime, key_manager, book, stop, .. } = running;
    let mut tasks = JoinSet::new();
    tasks.spawn(key_manager.clone().run(rotations));
    let sessions = Arc::new(SessionServer::new(Arc::new(runtime.clone()), stop.clone()));
    let (host, guessed) = Host::new(me, cluster, metrics.clone());
    tasks.spawn(revoke_guessed(guessed, handle.clone()));
    let (backup_jobs, jobs) = mpsc::channel(backups::MAX_JOBS);
    let images = images::open(&config.data_dir, cluster, handle, runtime, opened);
    tasks.spawn(images.clone().run());
    let daemon = Arc::new_cyclic(|this| Daemon {
        this: this.clone(),
        account_tokens: running.tokens.clone(),
        claims: claims::Claims::new(&config.data_dir),
        graphs: super::graphs::Recorder::default(),
        images: images.clone(),
        core: handle.clone(),
        net: net.clone(),
        runtime: runtime.clone(),
        sessions: sessions.clone(),
        volumes: running.volumes.clone(),
        meter: Meter::new(runtime.clone()),
        key_manager: key_manager.clone(),
        me,
        cluster,
        addresses: addresses.clone(),
        stop: stop.clone(),
        host: host.clone(),
        backup_jobs,
        proxy: running.proxy_report.subscribe(),
        drills: super::drill::Drills::new(handle, &images, &running.network_plan, config.listen.port()),
        outbound: Outbound::default(),
        has_state: AtomicBool::default(),
    });
    runtime.gate_starts(Arc::new(claims::snapshots::Gate(Arc::downgrade(&daemon))));
    let admission = AdmissionService {
        cluster,
        core: handle.clone(),
        key_manager: key_manager.clone(),
        me,
        addresses: addresses.clone(),
        book: book.clone(),
        metrics: metrics.clone(),
        log_throttle: Arc::default(),
        clock,
        host,
        api: opened.clone(),
    };
    let backups = Backups::new(daemon.clone(), opened.clone(), config.data_dir.clone());
    // Taken, so that the backup's secret is forgotten after the restore.
    tasks.spawn(backups.clone().run(jobs, config.restore.take()));
    let logs = Arc::new(LogServer::new(daemon.clone()));
    let bridge = network::Bridge::start(&mut tasks, handle, net, &running.network_plan);
    let streams =
        Streams { logs, sessions, daemon: daemon.clone(), key_manager: key_manager.clone(), backups, bridge, images };
    tasks.spawn(forward(events, handle.clone(), admission, streams, book.clone()));
    start_followers(&mut tasks, config, running, &daemon, opened);
    (daemon, tasks)
}

/// Spawns the tasks that follow the cluster's state or this machine's, and take no requests from peers.
fn start_followers(
    tasks: &mut JoinSet<()>,
    config: &DaemonConfig,
    running: &Running,
    daemon: &Arc<Daemon>,
    opened: &Arc<OnceLock<Arc<api::shell::Shell>>>,
) {
    let Running { addresses, handle, book, .. } = running;
    let proxy = ingress::Proxy { daemon: daemon.clone(), api: opened.clone(), report: running.proxy_report.clone() };
    tasks.spawn(proxy.run(running.network_plan.clone()));
    tasks.spawn(lan_names::run(handle.clone(), book.clone(), daemon.proxy.clone()));
    tasks.spawn(remember(config.data_dir.clone(), handle.clone(), book.clone()));
    tasks.spawn(follow_addresses(addresses.clone(), handle.clone()));
    tasks.spawn(claims::run(daemon.clone()));
    tasks.spawn(super::graphs::run(daemon.clone()));
    tasks.spawn(devices::run(config.devices.clone(), handle.clone()));
    if let Some(host) = running.volumes.clone() {
        tasks.spawn(copies::Copies::new(host, running.cluster, handle.clone()).run(running.copy_orders.clone()));
    }
    tasks.spawn(checkup::run(daemon.clone(), config.data_dir.clone(), running.network_plan.clone()));
    tasks.spawn(super::fitness::run(daemon.clone(), config.data_dir.clone(), running.network_plan.clone()));
    tasks.spawn(autoscaling::run(daemon.clone()));
}

async fn shut_down(running: Running, mut tasks: JoinSet<()>, what: Stop) {
    let Running { handle, net, runtime, volumes, stop, core_task, runtime_task, network_task, .. } = running;
    // Not cancelled yet if the API failed to start.
    stop.cancel();
    if let Some(task) = network_task {
        let _ = tokio::time::timeout(NETWORK_END_LIMIT, task).await;
    }
    tasks.abort_all();
    if let Some(host) = volumes {
        copies::stop(host, &handle, what == Stop::Machine).await;
    }
    handle.stop().await;
    // The core's task drops the disk, which flushes pending writes.
    let _ = core_task.await;
    runtime.shutdown().await;
    runtime_task.abort();
    net.shutdown().await;
}

/// Starts the API over this daemon.
async fn start_api(
    config: &DaemonConfig,
    identity: Arc<ServerIdentity>,
    daemon: Arc<Daemon>,
    metrics: Arc<Metrics>,
    opened: &OnceLock<Arc<api::shell::Shell>>,
) -> Result<api::server::Server, DaemonError> {
    let cluster = daemon.cluster.to_string();
    let addresses = daemon.addresses.clone();
    let url = move || addresses.api().first().map(|at| format!("https://{at}")).unwrap_or_default();
    let (core, net) = (daemon.core.clone(), daemon.net.clone());
    let shell = Arc::new(api::shell::Shell::new(daemon, metrics, identity, cluster, Box::new(url)));
    // The admission service needs the API to issue credentials to clients with a token.
    let _ = opened.set(shell.clone());
    if public::apply(&core, &net, &shell).await.is_ok() {
        tokio::spawn(public::follow(core, net, shell.clone()));
    }
    Ok(api::server::listen(shell, config.api, &config.data_dir).await?)
}

fn node_config(
    config: &DaemonConfig,
    keys: &Keypair,
    entry: &Entry,
    addresses: &LocalAddresses,
) -> Result<NodeConfig, DaemonError> {
    let seed = u64::from_be_bytes(identity::random_bytes(&config.data_dir)?);
    let (peer_addresses, api) = (addresses.peers(), addresses.api());
    let name = entry.file.name.clone();
    let mut labels = machine::labels(&name);
    labels.extend(super::shares::labels());
    labels.extend(config.site.clone().map(|site| (SITE_LABEL.to_owned(), site)));
    labels.extend(config.roams.map(|roams| (ROAMS_LABEL.to_owned(), roams.to_string())));
    Ok(NodeConfig {
        keys: keys.clone(),
        cluster: entry.cluster,
        found: entry.file.founding_nonce(),
        address: peer_addresses.first().map(|address| address.ip().to_string()).unwrap_or_default(),
        peer_addresses: peer_addresses.iter().map(ToString::to_string).collect(),
        api_address: api.first().map(ToString::to_string).unwrap_or_default(),
        version: config.version.clone(),
        speaks: SUPPORTED_RELEASE,
        labels,
        seed,
        layout: skein_kube::schema::layout(),
        built_in: skein_kube::built_in::all(),
        merge_cache: MergeCache::new(MergeCacheLimits::DAEMON),
        serves_api: true,
        ca_certificate: entry.epochs.authorities(api::shell::now_ms()),
        keyring: entry.epochs.keyring(),
        tenure: TENURE,
        trash_days: config.trash_days.unwrap_or(skein_history::trash::DEFAULT_DAYS),
        state_limit: config.state_limit,
        spill: Some(Arc::new(crate::disk::SpillFile::new(&config.data_dir))),
        injected: config.injected,
        name,
    })
}

/// The disk thread must never wait for the core, which may be waiting for it. So its results have a queue of their own, with at most one
/// for each batch.
fn start_disk(
    dir: &Path,
    database: crate::disk::Database,
) -> Result<(Disk, mpsc::UnboundedReceiver<Written>), DaemonError> {
    let (sender, results) = mpsc::unbounded_channel();
    Ok((Disk::start(dir, database, move |result| drop(sender.send(result)))?, results))
}

/// Records the container runtime, so that the next start uses the same one.
fn note_runtime(config: &DaemonConfig, file: &ClusterFile, kind: &str) -> Result<(), IdentityError> {
    let is_unasked = config.runtime == RuntimeKind::Auto && kind == "process";
    let found_no_engine = is_unasked && (file.found_no_engine || file.runtime.is_none());
    if found_no_engine {
        warn!(
            "no container engine was found at this node's first start, so pods run as plain processes, without isolation. For \
             containers, install Docker or Podman and start with --runtime docker; to keep processes, with --runtime process"
        );
    }
    let noted = ClusterFile { runtime: Some(kind.to_owned()), found_no_engine, ..file.clone() };
    if noted == *file { Ok(()) } else { noted.store(&config.data_dir) }
}

async fn start_runtime(
    config: &DaemonConfig,
    kind: RuntimeKind,
    entry: &Entry,
    keys: &Keypair,
    tokens: &Arc<AccountTokens>,
    links: mpsc::Sender<LinkRequest>,
    handle: &CoreHandle,
) -> Result<(RuntimeHandle, JoinHandle<()>), DaemonError> {
    let (sender, mut events) = mpsc::channel(1024);
    let mut runtime_config =
        RuntimeConfig::new(kind, entry.cluster.to_string(), keys.node_id().to_string(), config.data_dir.clone());
    runtime_config.docker_host.clone_from(&config.docker_host);
    runtime_config.max_pods = config.max_pods.unwrap_or(runtime_config.max_pods);
    runtime_config.tokens = Some(tokens.clone());
    runtime_config.links = Some(links);
    let runtime = runtime::start(runtime_config, sender).await?;
    let handle = handle.clone();
    let task = tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            if handle.input(Input::Runtime(event)).await.is_err() {
                return;
            }
        }
    });
    Ok((runtime, task))
}

/// Builds the manager of the cluster keys and of the server certificate derived from them.
fn key_manager(
    config: &DaemonConfig,
    entry: &Entry,
    seal: Seal,
    me: NodeId,
    core: &CoreHandle,
    net: &NetHandle,
    access: &Access,
) -> Result<Arc<KeyManager>, DaemonError> {
    let own = LocalAddresses::of(config).api().into_iter().map(|address| address.ip());
    let identity = Arc::new(ServerIdentity::new(entry.epochs.clone(), [entry.file.name.clone()], own)?);
    let (dir, core, net, access) = (config.data_dir.clone(), core.clone(), net.clone(), access.clone());
    Ok(Arc::new(KeyManager::new(dir, seal, entry.cluster, me, identity, core, net, access)))
}
