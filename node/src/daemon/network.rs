//! This machine's part of the pod network: inspects the host, reports to the core, and applies the core's plan to the kernel and the
//! network process. Planning is in skein-model, kernel access in skein-network.
//!
//! The network outlives the daemon and is removed when the node leaves its cluster.

mod bridge;
mod cut_off;
mod guards;
mod host;
mod kept;
mod link_requests;
mod outside;
mod policies;
mod ports;
mod process_config;
pub(super) mod proxy;
mod reach;
mod runtime_dir;
mod upstream;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use hkdf::Hkdf;
use sha2::Sha256;
use skein_core::node::Input;
use skein_crdt_state::ClusterId;
use skein_handle::core_handle::CoreHandle;
use skein_handle::network::DesiredNetwork;
use skein_netplan::action::NetworkAction;
use skein_netplan::arp::ClusterMark;
use skein_netplan::dns::ClusterZone;
use skein_netplan::plan::{NetworkPlan, PEER_ENDPOINTS_LIMIT, PortProtocol, QualifiedName, TunnelEndpoint};
use skein_netplan::planner::{HostCapabilities, ObservedNetwork};
use skein_network::firewall::FirewallTable;
use skein_network::monitor::KernelMonitor;
use skein_network::plan::SecretKey;
use skein_network::tunnel::{self, MeshConfig};
use skein_network::virtual_ip::VirtualIps;
use skein_network::{dns, drill, links, process, requirements};
use skein_primitives::Keypair;
use skein_runtime::{LinkRequest, RuntimeHandle};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use zeroize::Zeroizing;

use self::guards::PortGuards;
use self::host::HostNetwork;
use self::kept::KeptPorts;
use self::link_requests::ApplyResult;
use self::policies::PolicyRecord;
use self::process_config::ProcessConfig;
use self::runtime_dir::NetworkDirectory;
use super::stopping::StopScope;
use super::{DaemonConfig, PodRange};

pub(super) use self::bridge::TunnelBridge;

/// The hidden command that serves the network of a directory, see [`run_process`].
pub const PROCESS_COMMAND: &str = "run-network";
/// This executable, even after an upgrade has replaced its file.
const CURRENT_EXECUTABLE: &str = "/proc/self/exe";
/// The derivation context of the tunnel key.
const KEY_PURPOSE: &[u8] = b"skein pod network 1\0";
/// How often to check for drift and host changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for querying the engine's information and ports.
const ENGINE_LIMIT: Duration = Duration::from_secs(1);
/// How many initial attempts may fail before pods fall back to the engine's network.
const FIRST_TRIES: u32 = 3;
/// The capacity of the link request queue; further senders wait.
pub(super) const LINKS_WAITING: usize = 64;

/// Runs the network process from the daemon's files in a directory. Returns only if startup fails, with the reason.
pub fn run_process(directory: &Path) -> String {
    let Err(error) = process::run(directory);
    error.to_string()
}

/// Forwards a network action from the core.
pub(super) fn carry_out(action: NetworkAction, desired: &watch::Sender<DesiredNetwork>, runtime: &RuntimeHandle) {
    match action {
        NetworkAction::Plan(plan) => desired.send_modify(|desired| desired.plan = Some(plan)),
        NetworkAction::Names(names) => desired.send_modify(|desired| desired.names = Some(names)),
        NetworkAction::Pod(network) => runtime.hold_network(network),
    }
}

/// The pod network's dependencies.
pub(super) struct NetworkDependencies {
    pub(super) core: CoreHandle,
    pub(super) runtime: RuntimeHandle,
    pub(super) desired: watch::Receiver<DesiredNetwork>,
    pub(super) links: mpsc::Receiver<LinkRequest>,
    pub(super) proxy: watch::Sender<Arc<skein_ingress::ProxyReport>>,
    /// What a signal has announced to stop. `None` also when the node leaves its cluster.
    pub(super) stopping: watch::Receiver<Option<StopScope>>,
    pub(super) stop: CancellationToken,
}

/// The pod network of this machine, while the daemon runs.
pub(super) struct NetworkTask {
    parts: NetworkDependencies,
    runtime_dir: NetworkDirectory,
    secret: SecretKey,
    /// Where the daemon listens for peers.
    listen: std::net::SocketAddr,
    /// Where the tunnel listens.
    port: u16,
    /// The port advertised to peers.
    advertised_port: u16,
    /// The configured address range for a new cluster.
    range: Option<PodRange>,
    /// The host state last sent to the core.
    host: HostNetwork,
    kept: KeptPorts,
    /// The ports that the settings leave to the host for good.
    reserved_ports: BTreeSet<(PortProtocol, u16)>,
    mark: ClusterMark,
    /// See [`HostCapabilities::names_port`].
    names_port: u16,
    firewall: FirewallTable,
    guards: PortGuards,
    policies: PolicyRecord,
    /// The configuration last sent to the network process.
    process_config: ProcessConfig,
    /// Pods whose links are to be made; no more than the runtime starts at once.
    waiting: Vec<LinkRequest>,
    /// Failed attempts so far; `None` after the first success.
    tries: Option<u32>,
}

impl NetworkTask {
    /// Detects whether this machine supports a pod network. The core must receive the returned input first.
    pub(super) async fn begin(
        config: &DaemonConfig,
        keys: &Keypair,
        cluster: &ClusterId,
        parts: NetworkDependencies,
    ) -> (Option<Self>, Input) {
        match Self::find(config, keys, cluster, parts).await {
            Ok(network) => {
                let host = Box::new(network.host());
                (Some(network), Input::Network(Ok(host)))
            }
            Err(reason) => {
                info!("pods here have the container engine's network, not one that all nodes share: {reason}");
                (None, Input::Network(Err(reason)))
            }
        }
    }

    async fn find(
        config: &DaemonConfig,
        keys: &Keypair,
        cluster: &ClusterId,
        parts: NetworkDependencies,
    ) -> Result<Self, String> {
        parts.runtime.poll_network(ENGINE_LIMIT).await;
        if let Some(reason) = parts.runtime.lacks_network() {
            return Err(reason);
        }
        if config.listen.ip().is_loopback() {
            return Err(format!("it listens for peers at {} alone, where no other machine reaches it", config.listen));
        }
        let missing = requirements::missing().await;
        if !missing.is_empty() {
            return Err(missing.join("; "));
        }
        let runtime_dir = NetworkDirectory::take(cluster, &config.data_dir)?;
        let mut firewall = FirewallTable::default();
        if runtime_dir.is_from_other_cluster {
            tear_down(&runtime_dir.directory, &mut firewall).await;
        }
        proxy::adopt(&runtime_dir.directory, &parts.proxy).await;
        let port = Some(config.listen.port()).filter(|port| *port > 0).unwrap_or(tunnel::PORT);
        let host = inspect(&parts).await.unwrap_or_else(|_| HostNetwork::inspect(&[]));
        // A process that serves already keeps its port, or queries would fail until its successor listens.
        let serving =
            process::names_port(&runtime_dir.directory).inspect_err(|error| warn!("DNS is set up anew: {error}"));
        let names_port = serving.ok().flatten().unwrap_or_else(dns::free_port);
        let mut guards = PortGuards::default();
        guards.read(None).await;
        parts.runtime.expect_pod_network();
        Ok(NetworkTask {
            parts,
            policies: PolicyRecord::open(&runtime_dir.directory),
            runtime_dir,
            secret: secret(keys, cluster),
            listen: config.listen,
            port,
            advertised_port: config.advertise.first().map_or(port, |address| address.port()),
            range: config.pod_range,
            host,
            kept: KeptPorts::open(&config.data_dir, Instant::now()),
            reserved_ports: config
                .reserved_ports
                .iter()
                .flat_map(|port| [(PortProtocol::Tcp, *port), (PortProtocol::Udp, *port)])
                .collect(),
            mark: cluster_mark(cluster),
            names_port,
            firewall,
            guards,
            process_config: ProcessConfig::default(),
            waiting: Vec::new(),
            tries: Some(0),
        })
    }

    /// The tunnel's peers, the policies and the proxy's ports from the daemon's last run. The core must receive these before it runs.
    pub(super) fn earlier_state(&self) -> [Input; 3] {
        let peers = process::peers(&self.runtime_dir.directory).unwrap_or_else(|error| {
            warn!("far nodes are not reached until they have reported again: {error}");
            Vec::new()
        });
        let observed =
            ObservedNetwork { proxy_ports: self.parts.proxy.borrow().ports.clone(), ..ObservedNetwork::default() };
        [
            Input::TunnelPeers(peers),
            Input::EarlierPolicies(self.policies.policies().to_vec()),
            Input::NetworkObserved(observed),
        ]
    }

    fn host(&self) -> HostCapabilities {
        HostCapabilities {
            key: self.secret.public(),
            port: self.advertised_port,
            mtu: self.host.mtu,
            names_port: self.names_port,
            networks: self.host.networks.clone(),
            ports_in_use: self.host.ports_in_use.clone(),
            kept_ports: &self.kept.ports() | &self.reserved_ports,
            inner_listeners: self.host.inner_listeners.clone(),
            range: self.range.map(|range| range.whole()),
            firewall: self.guards.status(),
            confirmed_rules: self.guards.confirmed_rules(),
        }
    }

    async fn report_host(&self) {
        // Not needed if the core has stopped.
        let _ = self.parts.core.input(Input::Network(Ok(Box::new(self.host())))).await;
    }

    /// Reconciles the network until the daemon stops or the node leaves its cluster.
    pub(super) async fn run(self) {
        let reach = reach::watch(self.parts.core.clone());
        let ports = ports::watch(self.parts.core.clone());
        let duplicates = outside::watch_local_address(self.parts.core.clone(), self.mark);
        let is_cut_off = self.parts.desired.borrow().is_cut_off.clone();
        let directory = self.runtime_dir.directory.clone();
        let NetworkDependencies { core, desired, proxy, stopping, .. } = &self.parts;
        let (mut addresses, stopping) = (VirtualIps::new(self.mark), stopping.clone());
        let outside =
            outside::watch(core.clone(), &mut addresses, stopping.clone(), desired.clone(), proxy.subscribe());
        tokio::select! {
            () = self.keep() => {}
            () = outside => {}
            () = reach => {}
            () = ports => {}
            () = duplicates => {}
            () = Box::pin(cut_off::follow(is_cut_off)) => {}
        }
        let scope = *stopping.borrow();
        if matches!(scope, Some(StopScope::Daemon | StopScope::Restart)) {
            addresses.pause(scope == Some(StopScope::Restart)).await;
        }
        if matches!(scope, Some(StopScope::Daemon | StopScope::Host)) {
            proxy::end(&directory).await;
        }
    }

    async fn keep(mut self) {
        let stop = self.parts.stop.clone();
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let unwatched = |error: &io::Error| {
            warn!("a reload of the firewall is noticed only after up to {} s: {error}", POLL_INTERVAL.as_secs());
        };
        let mut monitor = KernelMonitor::open(&self.runtime_dir.directory).inspect_err(unwatched).ok();
        loop {
            let damaged = OptionFuture::from(monitor.as_mut().map(KernelMonitor::damaged));
            let is_check = tokio::select! {
                () = stop.cancelled() => break,
                _ = tick.tick() => {
                    if self.check_host().await.is_break() {
                        return;
                    }
                    true
                }
                // Until the first success, checks count as attempts and keep their interval.
                Some(()) = damaged, if self.tries.is_none() => true,
                Some(request) = self.parts.links.recv() => {
                    self.waiting.push(request);
                    false
                }
                Ok(()) = self.parts.desired.changed() => false,
            };
            while let Ok(request) = self.parts.links.try_recv() {
                self.waiting.push(request);
            }
            if self.make(is_check).await.is_break() {
                return;
            }
        }
        if self.has_left().await {
            tear_down(&self.runtime_dir.directory, &mut self.firewall).await;
        }
    }

    async fn has_left(&self) -> bool {
        let ended = self.parts.core.query(|node, _| {
            let me = node.store().members().get(&node.me());
            me.is_some_and(|member| member.ended.is_some())
        });
        // A stopped core does not mean that the node left.
        ended.await.unwrap_or(false)
    }

    /// Reports host changes to the core. Shuts the network down if it is no longer supported.
    async fn check_host(&mut self) -> ControlFlow<()> {
        if self.is_empty() {
            if let Some(reason) = self.parts.runtime.lacks_network() {
                return self.give_up(reason).await;
            }
            if self.has_left().await {
                tear_down(&self.runtime_dir.directory, &mut self.firewall).await;
                return ControlFlow::Break(());
            }
        }
        let Ok(host) = inspect(&self.parts).await else { return ControlFlow::Continue(()) };
        let rejected =
            self.parts.core.query(|node, _| node.rejected_ports().map(|port| port.port).collect::<BTreeSet<u16>>());
        // The core has stopped.
        let Ok(mut awaited) = rejected.await else { return ControlFlow::Continue(()) };
        awaited.extend(self.parts.proxy.borrow().closed.keys().copied());
        let before = self.host();
        // Seen twice, or a port that the proxy has just opened or closed could pass for a program's.
        self.kept.update(&(&host.ports_in_use & &self.host.ports_in_use), &awaited, Instant::now());
        self.host = host;
        if self.host() != before {
            self.report_host().await;
        }
        ControlFlow::Continue(())
    }

    /// Whether no pod uses the pod network, other than pods that wait for their link.
    fn is_empty(&self) -> bool {
        let plan = self.parts.desired.borrow().plan.clone();
        let uids = plan.iter().flat_map(|plan| &plan.pods).map(|pod| pod.netns.to_string_lossy());
        let mut others = uids.filter(|uid| self.waiting.iter().all(|request| *request.uid != **uid));
        others.all(|uid| self.parts.runtime.network_namespace(&uid).is_none())
    }

    async fn give_up(&mut self, reason: String) -> ControlFlow<()> {
        warn!("pods here have the container engine's network from now on, not one that all nodes share: {reason}");
        self.complain("");
        tear_down(&self.runtime_dir.directory, &mut self.firewall).await;
        let _ = self.parts.core.input(Input::Network(Err(reason))).await;
        ControlFlow::Break(())
    }

    /// Applies the latest plan and answers pending link requests. `is_check`: also check for drift.
    async fn make(&mut self, is_check: bool) -> ControlFlow<()> {
        let desired = self.parts.desired.borrow_and_update().clone();
        let Some(plan) = desired.plan else { return ControlFlow::Continue(()) };
        let whole = complete(&plan, &host::links(), |uid| self.parts.runtime.network_namespace(uid));
        let linked = links::apply(&whole).await.map_err(|error| error.to_string());
        let relay_error = linked.as_ref().ok().and_then(|failed| failed.relay.as_ref()).map(ToString::to_string);
        let has_new_rules = (is_check || self.tries.is_some()) && self.guards.read(Some(plan.node.subnet)).await;
        if self.guards.set_relay_error(relay_error) || has_new_rules {
            self.report_host().await;
        }
        let linked = linked.map(|failed| -> Vec<(QualifiedName, String)> {
            failed.pods.into_iter().map(|(name, error)| (name, error.to_string())).collect()
        });
        let filtered = self.filter(&whole, &plan).await;
        let served = match &filtered {
            Ok(()) => self.serve(&whole, desired.names, is_check).await,
            Err(reason) => Err(reason.clone()),
        };
        let outcome = linked.clone().map(drop).and(served);
        match (self.tries, &outcome) {
            // Keep requests waiting: their pods may still fall back to the engine's network.
            (Some(tries), Err(reason)) => {
                let tries = tries + u32::from(is_check);
                self.tries = Some(tries);
                if tries >= FIRST_TRIES && self.is_empty() {
                    return self.give_up(reason.clone()).await;
                }
            }
            _ => {
                self.tries = None;
                let applied = ApplyResult { plan: &plan, whole: &whole, linked: &linked, filtered: &filtered };
                self.waiting = applied.respond(std::mem::take(&mut self.waiting));
            }
        }
        // Only a check tries all of it.
        if is_check || outcome.is_err() {
            self.complain(&outcome.err().unwrap_or_default());
        }
        ControlFlow::Continue(())
    }

    /// Configures the packet filter. `plan` is `network_plan` as [`complete`] returns it.
    async fn filter(&mut self, plan: &NetworkPlan, requested_plan: &NetworkPlan) -> Result<(), String> {
        // The filter knows pods before they have a sandbox, so that a link need not wait for `nft`.
        let mut filtered = NetworkPlan { pods: requested_plan.pods.clone(), ..plan.clone() };
        filtered.host_ports.extend(super::volume_replicas::port_in_tunnel(self.listen, plan.node.address));
        self.policies.update(&filtered.policies);
        self.firewall.apply(&filtered).await.map_err(|error| error.to_string())
    }

    /// Restores the filter's rules if they are gone, and configures the network process.
    async fn serve(
        &mut self,
        plan: &NetworkPlan,
        names: Option<Arc<ClusterZone>>,
        is_check: bool,
    ) -> Result<(), String> {
        // The first check lets pod traffic through other programs' rules.
        let is_news = !plan.peers.is_empty() && self.firewall.admit_far_peers(self.port);
        let has_new_guard = self.firewall.guard_proxy(self.guards.docker_user_ports(&plan.outside.proxy_ports));
        let is_first = self.tries.is_some() || is_news || has_new_guard;
        let is_check = is_check || is_first;
        if is_check {
            let was_damaged = self.firewall.restore_rules().await.map_err(|error| error.to_string())?;
            if was_damaged && !is_first {
                info!("somebody had taken the pod network's rules out of the packet filter; they are there again");
            }
            if self.guards.confirm(!was_damaged) {
                self.report_host().await;
            }
        }
        let mesh = MeshConfig {
            secret: self.secret.clone(),
            port: self.port,
            peers: plan.peers.clone(),
            address: Some(plan.node.address),
        };
        let upstream = self.host.upstream.clone();
        let process_config = ProcessConfig {
            mesh: Some(mesh),
            names: names.map(|names| process_config::names(plan, names, upstream)),
            api: process_config::api(plan),
        };
        if process_config == self.process_config && !is_check {
            return Ok(());
        }
        let (directory, before, now) =
            (self.runtime_dir.directory.clone(), self.process_config.clone(), process_config.clone());
        let done = spawn_blocking(move || {
            now.write(&before, &directory)?;
            process::ensure(&directory, &[CURRENT_EXECUTABLE, PROCESS_COMMAND])
        });
        if let Err(error) = done.await.map_err(io::Error::other).and_then(|done| done) {
            self.poll_port().await;
            return Err(error.to_string());
        }
        self.process_config = process_config;
        Ok(())
    }

    /// Another program may have taken the DNS port since it was found free.
    async fn poll_port(&mut self) {
        let port = dns::free_port();
        if std::mem::replace(&mut self.names_port, port) != port {
            self.report_host().await;
        }
    }

    /// Logs a problem once, and leaves it for the node's health.
    fn complain(&self, reason: &str) {
        if self.parts.desired.borrow().complaint.send_replace(reason.to_owned()) != reason && !reason.is_empty() {
            warn!("the pod network is not as it should be; it is tried again: {reason}");
        }
    }
}

/// Removes the pod network if it is that of the stopped node in this data directory.
pub(super) async fn remove(data_dir: &Path) {
    if let Some(runtime_dir) = NetworkDirectory::left_by(data_dir) {
        tear_down(&runtime_dir.directory, &mut FirewallTable::default()).await;
        // It is in memory, and gone after a reboot at the latest.
        let _ = skein_fs::remove_tree(&runtime_dir.directory, skein_fs::RemovalReason::Scratch);
    }
}

/// Removes the pod network, best effort.
async fn tear_down(directory: &Path, firewall: &mut FirewallTable) {
    proxy::end(directory).await;
    let forgotten = PolicyRecord::remove(directory);
    let directory = directory.to_owned();
    let ended =
        spawn_blocking(move || process::stop(&directory)).await.map_err(io::Error::other).and_then(|ended| ended);
    let failures = [
        ended.and(forgotten).err().map(|error| error.to_string()),
        links::remove().await.err().map(|error| error.to_string()),
        firewall.remove().await.err().map(|error| error.to_string()),
        drill::links::remove().await.err().map(|error| error.to_string()),
        drill::remove().await.err().map(|error| error.to_string()),
    ];
    for reason in failures.into_iter().flatten() {
        warn!("something may be left of the pod network: {reason}");
    }
}

pub(super) fn cluster_mark(cluster: &ClusterId) -> ClusterMark {
    std::array::from_fn(|at| cluster.0[at])
}

/// The tunnel key, derived one-way from the node key and stable within a cluster.
fn secret(keys: &Keypair, cluster: &ClusterId) -> SecretKey {
    let (seed, mut key) = (Zeroizing::new(keys.secret()), Zeroizing::new([0_u8; 32]));
    let purpose = [KEY_PURPOSE, &cluster.0].concat();
    let derived = Hkdf::<Sha256>::new(None, seed.as_slice()).expand(&purpose, key.as_mut_slice());
    derived.expect("HKDF gives up to 8160 bytes");
    SecretKey::from(*key)
}

/// Inspects the host.
async fn inspect(parts: &NetworkDependencies) -> Result<HostNetwork, String> {
    let published =
        timeout(ENGINE_LIMIT, parts.runtime.published_ports()).await.map_err(|error| error.to_string())??;
    let plan = parts.desired.borrow().plan();
    let peers = plan.iter().flat_map(|plan| &plan.peers).filter_map(|peer| peer.endpoints.first());
    let peers: Vec<IpAddr> = peers.map(|endpoint| endpoint.address).collect();
    let mut host = spawn_blocking(move || HostNetwork::inspect(&peers)).await.map_err(|error| error.to_string())?;
    // Whether the Ingress proxy gives way to a Service is decided for the whole cluster.
    let proxy = parts.proxy.borrow().clone();
    host.ports_in_use.retain(|(protocol, port)| *protocol != PortProtocol::Tcp || !proxy.ports.contains(port));
    host.ports_in_use.extend(published);
    Ok(host)
}

/// Adds local details to the plan: pods' network namespaces and the interfaces to neighbours. Omits pods without a namespace.
fn complete(plan: &NetworkPlan, links: &BTreeSet<String>, namespace: impl Fn(&str) -> Option<PathBuf>) -> NetworkPlan {
    let mut whole = plan.clone();
    whole.pods.retain_mut(|pod| match namespace(&pod.netns.to_string_lossy()) {
        Some(path) => {
            pod.netns = path;
            true
        }
        None => false,
    });
    for peer in &mut whole.peers {
        let endpoints = std::mem::take(&mut peer.endpoints).into_iter().flat_map(|endpoint| by_links(endpoint, links));
        peer.endpoints = endpoints.take(PEER_ENDPOINTS_LIMIT).collect();
    }
    whole
}

/// An IPv6 link-local address needs an interface. The right one is unknown, so all are tried.
fn by_links(endpoint: TunnelEndpoint, links: &BTreeSet<String>) -> Vec<TunnelEndpoint> {
    match endpoint.address {
        IpAddr::V6(address) if address.is_unicast_link_local() => {
            links.iter().map(|link| TunnelEndpoint { interface: Some(link.clone()), ..endpoint.clone() }).collect()
        }
        _ => vec![endpoint],
    }
}

#[cfg(test)]
mod tests;
