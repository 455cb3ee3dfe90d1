//! The pod network: this node reports its capabilities, takes a subnet and updates its host's plan. The leader picks the cluster range and
//! reassigns Service addresses lost to older Services.

/// Borrows a `Topology` from a node. Unlike a method, a macro leaves the node's other fields free to borrow.
macro_rules! topology {
    ($node:expr) => {
        $crate::node::network::topology::Topology {
            local_id: $node.local_id,
            store: &$node.store,
            peers: &$node.peers,
            paths: &$node.paths,
            sites: &$node.sites,
            links: &$node.links,
        }
    };
}

mod allocation;
mod far;
mod faults;
mod home_guards;
mod ingresses;
mod links;
pub(super) mod outside;
pub(super) mod paths;
mod public;
mod queries;
pub(super) mod reachability;
pub(super) mod sites;
mod topology;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde_json::Value;
use skein_agent::network::NetworkMode;
use skein_agent::{self as agent, Agent};
use skein_crdt_state::{Kind, NameKey, ObjectKey, Store, StoreChange, snapshot};
use skein_model::custom::is_custom;
use skein_model::objects::NODE_KIND;
use skein_model::rendered::ApiRef;
use skein_model::runtime::RuntimeEvent;
use skein_model::runtime::network::PodNetwork;
use skein_model::status::{NetworkStatus, NodeEvent, NodeStatus};
use skein_netplan::action::NetworkAction;
use skein_netplan::address::{API_SERVICE, AllocationError, ServiceAllocator};
use skein_netplan::custom_dns::{self, HomeNames};
use skein_netplan::dns::ClusterZone;
use skein_netplan::endpoints::{EndpointIndex, NameIn};
use skein_netplan::exposure::Exposure;
use skein_netplan::home_guard::{GuardedHomes, affects_homes};
use skein_netplan::ingress::{CLASS_KIND, INGRESS_KIND};
use skein_netplan::objects::{RANGE_KIND, range_of, subnet_edits, subnet_of_node, subnets};
use skein_netplan::plan::{NetworkPlan, PlannedPolicy};
use skein_netplan::planner::{HostCapabilities, NetworkPlanner, ObservedNetwork, PlanInputs, PortRejection};
use skein_netplan::policy::PolicyIndex;
use skein_netplan::reference::without_foreign_names;
use skein_netplan::service::SERVICE_KIND;
use skein_netplan::subnet::{ClusterRange, address_of_node};
use skein_netplan::virtual_ip;
use skein_primitives::injected::{self, InjectedBug};
use skein_primitives::{Instant, NodeId, Now, Timers};
use skein_values::kind::EVENT_KIND;

use self::faults::{connectivity, limit_packets};
use self::outside::{note_far_nodes, older, read_exposure};
use super::events::EventLog;
use super::lookups::{live_object, local_node_object};
use super::{Node, NodeConfig, NodeTimer, Peers};
use crate::projection::Projection;

/// How soon after a change the plan is made, so that changes that come together make one.
const PLAN_AFTER: Duration = Duration::from_millis(20);
/// How long a starting node waits for peers' status before planning without it.
const PATIENCE: Duration = Duration::from_secs(3);
/// The most host networks that a node reports.
const MAX_NETWORKS: usize = 64;
/// The most unreachable tunnel peers reported; more suggests a local fault.
const MAX_BLOCKED: usize = 8;
/// The port of the Service that leads to the API.
const API_PORT: u16 = 443;

/// A node's pod network state.
#[derive(Debug, Default)]
pub(crate) struct NetworkState {
    /// The host's pod network; `None` if absent or not yet known.
    host: Option<Box<HostCapabilities>>,
    /// Why it is absent.
    lacks: String,
    /// The addresses and ports allocated to Services.
    book: ServiceAllocator,
    hold: NetworkPlanner,
    /// Which Services go first.
    order: Vec<NameIn>,
    /// The network-related parts of members' status.
    members: BTreeMap<NodeId, NodeStatus>,
    /// The projects' homes that have firewall rules, and whether that may have changed since the last plan.
    homes: GuardedHomes,
    are_homes_current: bool,
    mode: NetworkMode,
    plan: Option<Arc<NetworkPlan>>,
    /// The policies of the daemon's last run, which terminating pods keep.
    pub(super) earlier_policies: Vec<PlannedPolicy>,
    /// Until when the first plan waits for others.
    wait_until: Option<Instant>,
    names: Option<Arc<ClusterZone>>,
    /// Whether the home's DNS names may have changed since `names` was built.
    is_home_stale: bool,
    rejected: BTreeSet<PortRejection>,
    /// Who had which port and address when the last plan was made.
    exposure: Exposure,
    observed: ObservedNetwork,
    /// See [`PlanInputs::linked_at`].
    linked_at: BTreeMap<NodeId, IpAddr>,
    far: far::FarPeers,
    /// See [`NetworkStatus::blocked`].
    blocked: Vec<String>,
    /// How many nodes are blocked, including any that `blocked` does not list.
    blocked_count: usize,
    /// Whether the last plan and the last names were not handed over yet.
    unsent: (bool, bool),
    /// The pods' networks that are to be made; no more than there are pods.
    pods: VecDeque<Box<PodNetwork>>,
}

/// False for the kinds that are written most and that no plan reads: making one costs a pass over all Services. Of the ConfigMap with the
/// settings, [`Node::network_store_changed`] hears.
pub(super) fn may_affect_plan(object: &ApiRef) -> bool {
    !is_custom(&object.kind) && !["ConfigMap", "Secret", EVENT_KIND, snapshot::KIND].contains(&object.kind.as_str())
}

impl Node {
    /// Whether [`Node::poll_effect`] or [`Node::poll_network`] may have something.
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty() || self.network.unsent != (false, false) || !self.network.pods.is_empty()
    }

    /// The machine has a pod network, or none.
    pub(super) fn host_network(&mut self, now: Now, host: Result<Box<HostCapabilities>, String>) {
        (self.network.host, self.network.lacks) = match host {
            Ok(host) => (Some(host), String::new()),
            Err(reason) => (None, reason),
        };
        self.update_network(now);
    }

    /// Records unreachable tunnel addresses, ignoring nodes that are down anyway.
    pub(super) fn tunnels_blocked(&mut self, now: Now, addresses: &BTreeSet<Ipv4Addr>) {
        let is_silent = |status: &NodeStatus| status.network.address.is_some_and(|at| addresses.contains(&at));
        let members = self.network.members.iter();
        let reachable = members.filter(|(node, status)| is_silent(status) && self.peers.alive.contains(*node));
        let sentence = |(node, status): (&NodeId, &NodeStatus)| {
            self.network.blocked_sentence(&self.config, &self.projection, node, status.network.port)
        };
        let count = reachable.clone().count();
        let blocked: Vec<String> = reachable.take(MAX_BLOCKED).map(sentence).collect();
        self.network.blocked_count = count;
        let before = std::mem::replace(&mut self.network.blocked, blocked.clone());
        let local = self.local_node_object();
        for message in blocked.into_iter().filter(|message| !before.contains(message)) {
            local.iter().for_each(|node| {
                network_event(&self.store, &mut self.events, now, node, "TunnelBlocked", message.clone());
            });
        }
        self.update_network(now);
    }

    /// Initializes from the restored state.
    pub(super) fn restore_network(&mut self, now: Now) {
        let kind = Kind::new(SERVICE_KIND);
        let services: Vec<ObjectKey> = self.store.live(&kind).map(|service| service.key().clone()).collect();
        services.iter().for_each(|key| self.network.note_service(&self.store, key));
        self.update_network(now);
    }

    /// Handles store changes that may affect the network.
    pub(super) fn network_store_changed(&mut self, now: Now, changes: &BTreeSet<StoreChange>) {
        let mut is_concerned = false;
        for change in changes {
            match change {
                StoreChange::Object(key) if key.kind().as_str() == SERVICE_KIND => {
                    self.network.note_service(&self.store, key);
                }
                // The Release object has the cutovers.
                StoreChange::Object(key) => {
                    let kinds = [NODE_KIND, RANGE_KIND, skein_model::release::record::KIND, INGRESS_KIND, CLASS_KIND];
                    is_concerned |= kinds.contains(&key.kind().as_str()) || virtual_ip::is_settings(key);
                    if custom_dns::is_config_map(key) {
                        (self.network.is_home_stale, is_concerned) = (true, true);
                    }
                    if affects_homes(key) {
                        self.network.are_homes_current = false;
                        self.request_plan(now);
                    }
                }
                StoreChange::Members => is_concerned = true,
                _ => {}
            }
        }
        if is_concerned {
            self.update_network(now);
        }
    }

    /// Reports network status, takes a subnet if it needs one, and tells the agent.
    pub(super) fn update_network(&mut self, now: Now) {
        let range = range_of(&self.store);
        let local = range.and_then(|range| self.local_subnet(now, &range));
        self.publish_network(now, local.as_ref());
        self.record_firewall(now);
        let mode = match (range, local) {
            _ if self.network.host.is_none() => NetworkMode::Off,
            (None, _) => NetworkMode::Off,
            (Some(_), None) => NetworkMode::Awaited,
            (Some(range), Some(subnet)) => {
                let first = Ipv4Addr::from(u32::from(range.services().network()) + 1);
                NetworkMode::On { subnet, api: SocketAddr::from((first, API_PORT)) }
            }
        };
        if self.network.mode != mode {
            self.network.mode = mode;
            self.agent.handle(now, agent::AgentInput::Network(mode));
        }
        self.request_plan(now);
    }

    /// This node's subnet. One that has none, or has lost it to another node, takes one as soon as it knows what others have.
    fn local_subnet(&mut self, now: Now, range: &ClusterRange) -> Option<Ipv4Net> {
        let all = subnets(&self.store, range);
        if let Some(subnet) = all.get(&self.local_id) {
            return Some(subnet);
        }
        let may_take = self.catch_up.done
            && self.has_state()
            && !self.departure.has_left()
            && self.store.members().is_active(&self.local_id);
        if !may_take {
            return None;
        }
        let key = self.local_node_object()?;
        if injected::is(InjectedBug::LocksDecidedApart)
            && let Some((_, subnet)) = self.store.object(&key).and_then(|object| subnet_of_node(object))
        {
            return Some(subnet);
        }
        let mut in_use = self.network.host.as_ref()?.networks.clone();
        let others = self.network.members.iter().filter(|(node, _)| **node != self.local_id);
        in_use.extend(others.flat_map(|(_, status)| status.network.networks.iter().copied()));
        let subnet = all.choose(range, &self.local_id, &in_use)?;
        let before = self.network.plan.as_ref().map(|plan| plan.node.subnet);
        let envelopes = self.edit_local(now, &key, &subnet_edits(&subnet), "agent\tsystem:node");
        self.push(&envelopes);
        if let Some(before) = before.filter(|before| *before != subnet) {
            let reason =
                format!("another node has had {before} for longer; pods here have addresses in {subnet} from now on");
            network_event(&self.store, &mut self.events, now, &key, "SubnetMoved", reason);
        }
        Some(subnet)
    }

    fn publish_network(&mut self, now: Now, subnet: Option<&Ipv4Net>) {
        let reported = match &self.network.host {
            None => NetworkStatus { lacks: self.network.lacks.clone(), ..NetworkStatus::default() },
            Some(host) => NetworkStatus {
                key: Some(host.key),
                port: host.port,
                address: subnet.map(address_of_node),
                networks: host.networks.iter().take(MAX_NETWORKS).copied().collect(),
                lacks: String::new(),
                blocked: self.network.blocked.clone(),
            },
        };
        let firewall = self.network.host.as_ref().map(|host| Arc::clone(&host.firewall));
        if self.status.network != reported || self.status.firewall != firewall {
            (self.status.network, self.status.firewall) = (reported, firewall);
            self.publish_status(now);
        }
    }

    /// Passes a runtime event to the agent. The plan depends on which containers exist.
    pub(super) fn on_runtime_event(&mut self, now: Now, event: RuntimeEvent) {
        let is_list = matches!(event, RuntimeEvent::Listed(_));
        self.agent.handle(now, agent::AgentInput::Runtime(event));
        if is_list {
            self.request_plan(now);
        }
    }

    /// The agent wants a pod's network.
    pub(super) fn pod_network(&mut self, now: Now, network: Box<PodNetwork>) {
        // The pod must be in the plan before its network is requested from the host.
        self.plan_network(now);
        self.network.pods.push_back(network);
    }

    /// Puts the plan together, and hands it over if it became different.
    pub(super) fn plan_network(&mut self, now: Now) {
        self.timers.clear(&NodeTimer::Network);
        let (Some(host), Some(range)) = (self.network.host.clone(), range_of(&self.store)) else { return };
        if !self.network.can_plan(self.local_id, &self.store, &self.agent, &mut self.timers, now) {
            return;
        }
        self.network.exposure = read_exposure(&self.store, &self.projection, &self.network.balancers(&self.projection));
        let node_name = self.projection.node_name(&self.local_id);
        let (none, nobody) = (EndpointIndex::default(), PolicyIndex::default());
        note_far_nodes(&topology!(self), &mut self.projection);
        self.network.note_guarded_nodes(self.local_id, &self.store, &mut self.projection, &host.firewall);
        let changed = self.projection.network_mut().and_then(|seen| seen.drain_changed()).unwrap_or_default();
        let seen = self.projection.network();
        let (endpoints, policies) = seen.map_or((&none, &nobody), |seen| (&seen.endpoints, &seen.policies));
        if !changed.is_empty() {
            self.network.hold.refresh(&changed, endpoints, &node_name);
            changed.iter().for_each(|name| self.agent.note_service(name, endpoints.spec(name)));
            let api = (Arc::from(API_SERVICE.0), Arc::from(API_SERVICE.1));
            self.network.order = std::iter::once(api).chain(self.network.book.in_order()).collect();
        }
        let cluster_zone = self.network.names.as_ref().filter(|_| !self.network.is_home_stale);
        let zone = (!changed.is_empty() || cluster_zone.is_none()).then(|| {
            let mut zone = ClusterZone::from_endpoints(endpoints);
            zone.home =
                cluster_zone.map_or_else(|| HomeNames::stored(&self.store), |cluster_zone| cluster_zone.home.clone());
            zone
        });
        let subnets = subnets(&self.store, &range);
        let from = PlanInputs {
            local_id: &self.local_id,
            node_name: &node_name,
            host: &host,
            range: &range,
            subnets: &subnets,
            members: &self.network.members,
            homes: &self.network.homes,
            pods: self.agent.attached().collect(),
            endpoints,
            policies,
            last_policies: self.network.plan.as_ref().map_or(&self.network.earlier_policies, |plan| &plan.policies),
            exposure: &self.network.exposure,
            observed: &self.network.observed,
            linked_at: &self.network.linked_at,
            older: &older(&self.store, &self.projection, &self.agent),
            is_guarded: self.offer().is_guarded(),
            connectivity: connectivity(&topology!(self), &self.election, self.election.leadership()),
            proxied: &self.network.proxied_services(&self.store, &self.projection),
            api: self.network.local_api(&self.config),
            closed_ports: &self
                .reachability()
                .closed_ports(&self.peers.alive)
                .remove(&self.local_id)
                .unwrap_or_default(),
        };
        let Some((mut plan, rejected)) = self.network.hold.plan(&from, &self.network.order) else { return };
        self.network.plan_far_peers(&topology!(self), &mut plan, &host, &subnets);
        limit_packets(&self.links, &mut plan, host.port, &subnets);
        self.network.is_home_stale = false;
        if let Some(zone) = zone.filter(|zone| self.network.names.as_deref() != Some(zone)) {
            (self.network.names, self.network.unsent.1) = (Some(Arc::new(zone)), true);
        }
        if self.network.plan.as_deref() != Some(&plan) {
            home_guards::log_closed_ports(self.network.plan.as_deref(), &plan);
            (self.network.plan, self.network.unsent.0) = (Some(Arc::new(plan)), true);
        }
        let news: Vec<PortRejection> = rejected.difference(&self.network.rejected).cloned().collect();
        self.network.rejected = rejected;
        news.iter()
            .filter(|rejection| !rejection.has_address)
            .for_each(|rejection| report_rejection(&self.config, &self.store, &mut self.events, now, rejection));
    }

    /// Emits a warning about a Service or an Ingress, for `kubectl describe`.
    pub fn emit_network_event(&mut self, now: Now, kind: &str, subject: &NameIn, reason: &str, message: String) {
        network_event(
            &self.store,
            &mut self.events,
            now,
            &key_in_namespace(&self.store, kind, subject),
            reason,
            message,
        );
    }

    pub(super) fn network_observed(&mut self, now: Now, observed: ObservedNetwork) {
        self.network.observed = observed;
        self.request_plan(now);
    }

    pub(super) fn linked_at(&mut self, now: Now, peer: NodeId, address: IpAddr) {
        if self.network.linked_at.insert(peer, address) != Some(address) {
            self.request_plan(now);
        }
    }

    /// The object that stands for this node.
    pub(super) fn local_node_object(&self) -> Option<ObjectKey> {
        local_node_object(self.local_id, &self.config, &self.store)
    }

    /// A member's status changed.
    pub(super) fn note_member(&mut self, now: Now, node: NodeId, status: Option<&NodeStatus>) {
        self.network.note_member(&mut self.timers, now, node, status);
    }

    /// Schedules a new host plan. Cheap to repeat.
    pub(super) fn request_plan(&mut self, now: Now) {
        self.network.request_plan(&mut self.timers, now);
    }
}

impl NetworkState {
    /// This node's next request to its host's pod network. A host without a pod network gets no requests.
    fn poll_network(&mut self) -> Option<NetworkAction> {
        if std::mem::take(&mut self.unsent.0) {
            return self.plan.clone().map(NetworkAction::Plan);
        }
        if std::mem::take(&mut self.unsent.1) {
            return self.names.clone().map(NetworkAction::Names);
        }
        self.pods.pop_front().map(NetworkAction::Pod)
    }

    /// Allocates or validates a Service's address and node ports; a no-op without a pod network. After an error it must not be stored.
    fn give_address(
        &self,
        store: &Store,
        projection: &Projection,
        name: (&str, &str),
        before: Option<&Value>,
        service: &mut Value,
    ) -> Vec<AllocationError> {
        let Some(range) = range_of(store) else { return Vec::new() };
        self.mark_service(store, projection, &(name.0.into(), name.1.into()), before, service);
        self.book.give(&range, name, before, service)
    }

    /// Why this node has no pod network; empty if it has one or does not know yet.
    fn lacks_network(&self) -> &str {
        &self.lacks
    }

    /// Whether the tunnel reaches none of the live nodes that have one.
    pub(super) fn is_tunnel_cut_off(&self, local_id: NodeId, peers: &Peers) -> bool {
        let has_tunnel = |(node, status): &(&NodeId, &NodeStatus)| {
            **node != local_id && peers.alive.contains(*node) && status.network.address.is_some()
        };
        let blocked = self.blocked_count;
        blocked > 0 && blocked >= self.members.iter().filter(has_tunnel).count().max(1)
    }

    fn note_service(&mut self, store: &Store, key: &ObjectKey) {
        let live = live_object(store, key);
        let json = live.map(|object| (object.created_at(), store.json_of(object)));
        self.book.note(key, json.as_ref().map(|(created_at, json)| (*created_at, json)));
    }

    /// A member's status changed.
    pub(super) fn note_member(
        &mut self,
        timers: &mut Timers<NodeTimer>,
        now: Now,
        node: NodeId,
        status: Option<&NodeStatus>,
    ) {
        let reported = status.map(|status| NodeStatus {
            address: status.address.clone(),
            peer_addresses: status.peer_addresses.clone(),
            api_address: status.api_address.clone(),
            network: status.network.clone(),
            firewall: status.firewall.clone(),
            ..NodeStatus::default()
        });
        if self.members.get(&node) == reported.as_ref() {
            return;
        }
        match reported {
            Some(reported) => drop(self.members.insert(node, reported)),
            None => {
                self.members.remove(&node);
                self.linked_at.remove(&node);
            }
        }
        self.request_plan(timers, now);
    }

    /// Schedules a new host plan. Cheap to repeat.
    pub(super) fn request_plan(&mut self, timers: &mut Timers<NodeTimer>, now: Now) {
        let at = now.mono + PLAN_AFTER;
        if self.host.is_some() && timers.get(&NodeTimer::Network).is_none_or(|due| due > at) {
            timers.set(NodeTimer::Network, at);
        }
    }

    /// Whether enough is known to plan. A plan removes whatever it omits, including an earlier run's networks of pods not yet listed by the
    /// engine, and routes to nodes that have not reported.
    fn can_plan(
        &mut self,
        local_id: NodeId,
        store: &Store,
        agent: &Agent,
        timers: &mut Timers<NodeTimer>,
        now: Now,
    ) -> bool {
        if self.plan.is_some() {
            return true;
        }
        let until = *self.wait_until.get_or_insert(now.mono + PATIENCE);
        let mut others = store.members().active().iter().filter(|member| **member != local_id);
        if now.mono < until && !others.all(|member| self.members.contains_key(member)) {
            timers.set(NodeTimer::Network, until);
            return false;
        }
        agent.has_listed()
    }

    /// Ports that Services want on the nodes and do not get on this one.
    fn rejected_ports(&self) -> impl Iterator<Item = &PortRejection> {
        self.rejected.iter()
    }
}

fn key_in_namespace(store: &Store, kind: &str, (namespace, name): &NameIn) -> ObjectKey {
    let namespace = NameKey::root(&Kind::new(skein_model::objects::NAMESPACE_KIND), namespace);
    store.next_incarnation(&store.next_incarnation(&namespace).name_of_child(&Kind::new(kind), name))
}

fn network_event(store: &Store, events: &mut EventLog, now: Now, key: &ObjectKey, reason: &str, mut message: String) {
    // Whoever may read this namespace reads the event. `skein status` has the names for those who may know them.
    message = without_foreign_names(&message, |other| key.namespace().is_none_or(|local| local == other.namespace));
    events.record(NodeEvent {
        kind: key.kind().to_string(),
        namespace: key.namespace().unwrap_or_default().to_owned(),
        name: key.name().to_owned(),
        uid: key.uid(&store.cluster()).to_string(),
        warning: true,
        reason: reason.to_owned(),
        message,
        source: "network".into(),
        first_ms: now.wall_ms,
        last_ms: now.wall_ms,
        count: 1,
    });
}

fn report_rejection(config: &NodeConfig, store: &Store, events: &mut EventLog, now: Now, rejection: &PortRejection) {
    let PortRejection { service, port, reason, .. } = rejection;
    let message = format!("port {port} of {} does not lead to it: {reason}", config.name);
    network_event(store, events, now, &key_in_namespace(store, SERVICE_KIND, service), "PortInUse", message);
}

#[cfg(test)]
mod tests;
