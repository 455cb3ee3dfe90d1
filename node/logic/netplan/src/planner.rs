//! Builds one node's network plan from the cluster's objects, the node reports and the local agent.
//!
//! Each Service's entry is cached until the Service or its endpoints change. The caller decides when to build a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use skein_model::status::NodeStatus;
use skein_primitives::NodeId;

use super::address::API_SERVICE;
use super::arp::ArpState;
use super::endpoints::{EndpointIndex, NameIn};
use super::exposure::{Exposure, RESERVED_PORTS};
use super::guard::{FirewallRuleset, FirewallStatus};
use super::home_guard::GuardedHomes;
use super::plan::{
    self, EndpointScope, ExternalAccess, HostPort, NetworkPlan, PEER_ENDPOINTS_LIMIT, PEERS_LIMIT, PeerNode,
    PortProtocol, PublicKey, QualifiedName, ServiceBackend, TunnelEndpoint,
};
use super::policy::PolicyIndex;
use super::service::{ServiceSpec, ServiceType};
use super::subnet::{ClusterRange, SubnetOwners, address_of_node};
use crate::plan::RelayRole;

mod addresses;
mod closed_ports;
mod handover;
mod terminating;

pub use self::addresses::Connectivity;

/// Why nobody gets one of [`HostCapabilities::kept_ports`].
pub const KEPT: &str =
    "a process of this machine listens there, or did within the last minute, or the setting reserved-ports names it";

/// This machine's pod network capabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostCapabilities {
    /// Its tunnel public key.
    pub key: PublicKey,
    /// The UDP port of its tunnel.
    pub port: u16,
    /// The largest packet that pods send, see [`plan::LocalNode::mtu`].
    pub mtu: u32,
    /// See [`plan::LocalNode::names_port`].
    pub names_port: u16,
    /// The networks that it has routes to, except the pod network: its LANs and its container engine's networks.
    pub networks: Vec<Ipv4Net>,
    /// The local ports with a listener other than skein's pod network.
    pub ports_in_use: BTreeSet<(PortProtocol, u16)>,
    /// The ports that are kept for the host's programs while they restart, and the ports that the host's settings reserve.
    pub kept_ports: BTreeSet<(PortProtocol, u16)>,
    /// See [`ExternalAccess::spared`]. These leave the port free at its other addresses.
    pub inner_listeners: BTreeSet<(Ipv4Addr, PortProtocol, u16)>,
    /// The configured cluster range, used if there is none yet.
    pub range: Option<Ipv4Net>,
    /// The firewall that the host's owner runs.
    pub firewall: Arc<FirewallStatus>,
    /// The owner's rules, as last read while skein's own were in place. Without those, a generic firewall seems to guard every port.
    pub confirmed_rules: Option<Arc<FirewallRuleset>>,
}

/// What the daemon has seen come of the plan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedNetwork {
    /// See [`ExternalAccess::proxy_ports`].
    pub proxy_ports: BTreeSet<u16>,
    /// Who answers for the virtual IPs.
    pub arp_states: BTreeMap<Ipv4Addr, ArpState>,
}

/// What dates from before its cutover. It keeps the earlier rules, so that an upgrade alone breaks no application.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PreCutover {
    /// Host ports of pods here. They also take the addresses of [`HostCapabilities::inner_listeners`].
    pub host_ports: BTreeSet<(PortProtocol, u16)>,
    /// NetworkPolicies. They do not apply to the proxy on a pod's own node.
    pub policies: BTreeSet<NameIn>,
}

impl PreCutover {
    /// See [`ExternalAccess::proxy_clients`].
    fn proxy_clients(&self, policies: &[plan::PlannedPolicy]) -> BTreeSet<Ipv4Addr> {
        let is_older = |policy: &plan::PlannedPolicy| {
            let mut parts = policy.name.as_str().split('/').map(Into::into);
            parts.next().zip(parts.next()).is_some_and(|name: NameIn| self.policies.contains(&name))
        };
        let pods = |older: bool| -> BTreeSet<Ipv4Addr> {
            let alike = policies.iter().filter(|policy| policy.egress.is_some() && is_older(policy) == older);
            alike.flat_map(|policy| policy.pods.iter().copied()).collect()
        };
        &pods(true) - &pods(false)
    }
}

/// A pod that runs here and has an address of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedPod {
    /// Its namespace and name.
    pub name: NameIn,
    pub uid: String,
    pub address: Ipv4Addr,
    /// Whether it is being stopped.
    pub is_terminating: bool,
    /// The host ports forwarded to it.
    pub host_ports: Vec<HostPort>,
    /// Its DNS search domains.
    pub search: Vec<String>,
    /// The node's own upstream DNS servers.
    pub upstreams: Vec<std::net::IpAddr>,
    /// See [`plan::LocalPod::has_docker_dns`].
    pub has_docker_dns: bool,
    /// Its interfaces on networks of this machine.
    pub lan_links: Vec<plan::LanLink>,
}

/// A node port that a Service is denied on this node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRejection {
    pub service: NameIn,
    pub port: u16,
    /// The reason, for display.
    pub reason: String,
    /// Whether the Service has an address of its own, and so can do without.
    pub has_address: bool,
}

pub struct PlanInputs<'a> {
    /// This node.
    pub local_id: &'a NodeId,
    /// Its name in pods' `spec.nodeName`.
    pub node_name: &'a str,
    /// This machine's capabilities.
    pub host: &'a HostCapabilities,
    /// The cluster's address range.
    pub range: &'a ClusterRange,
    /// Which node has which subnet.
    pub subnets: &'a SubnetOwners,
    /// The members' status reports.
    pub members: &'a BTreeMap<NodeId, NodeStatus>,
    /// The projects' homes that have firewall rules.
    pub homes: &'a GuardedHomes,
    /// The pods here.
    pub pods: Vec<AttachedPod>,
    /// The Services' endpoints.
    pub endpoints: &'a EndpointIndex,
    /// The network policies.
    pub policies: &'a PolicyIndex,
    /// The policies of the last plan.
    pub last_policies: &'a [plan::PlannedPolicy],
    /// Who has which port and address in the cluster.
    pub exposure: &'a Exposure,
    /// What came of the last plan.
    pub observed: &'a ObservedNetwork,
    /// The address at which each member's daemon was last connected with this one.
    pub linked_at: &'a BTreeMap<NodeId, IpAddr>,
    /// What is older than a rule.
    pub older: &'a PreCutover,
    /// Whether the internet gets only what is meant for it.
    pub is_guarded: bool,
    /// How this node is linked with its cluster.
    pub connectivity: Connectivity,
    /// The Services behind the Ingress's address.
    pub proxied: &'a BTreeSet<NameIn>,
    /// Where the API's moving address would lead here.
    pub api: Option<std::net::SocketAddrV4>,
    /// The TCP ports of this node that its peers cannot connect to.
    pub closed_ports: &'a BTreeSet<u16>,
}

/// Builds plans, caching the part for each Service.
#[derive(Debug, Default)]
pub struct NetworkPlanner {
    services: BTreeMap<NameIn, plan::PlannedService>,
}

impl NetworkPlanner {
    /// Recomputes the entries of Services whose spec or endpoints changed.
    pub fn refresh<'a>(
        &mut self,
        changed: impl IntoIterator<Item = &'a NameIn>,
        endpoints: &EndpointIndex,
        node_name: &str,
    ) {
        for name in changed {
            let spec = endpoints.spec(name);
            match spec.and_then(|spec| service(name, spec, endpoints, node_name)) {
                Some(service) => drop(self.services.insert(name.clone(), service)),
                None => drop(self.services.remove(name)),
            }
        }
    }

    /// The plan, if this node has a subnet, and the ports denied here. `order` gives the Services' precedence.
    pub fn plan(&self, from: &PlanInputs<'_>, order: &[NameIn]) -> Option<(NetworkPlan, BTreeSet<PortRejection>)> {
        let subnet = from.subnets.get(from.local_id)?;
        let host_ports: Vec<HostPort> = from.pods.iter().flat_map(|pod| pod.host_ports.clone()).collect();
        let mut rejected = BTreeSet::new();
        let mut taken: BTreeMap<(PortProtocol, u16), String> = host_ports
            .iter()
            .map(|port| ((port.protocol, port.port), "a pod here has it as hostPort".to_owned()))
            .collect();
        taken.extend(from.host.kept_ports.iter().map(|port| (*port, KEPT.to_owned())));
        let in_use = from.host.ports_in_use.iter().copied();
        taken.extend(in_use.map(|port| (port, "a process of this machine listens there".to_owned())));
        let mut services = Vec::with_capacity(self.services.len());
        for (name, service) in order.iter().filter_map(|name| self.services.get_key_value(name)) {
            let mut service = service.clone();
            for port in service.ports.iter_mut().filter(|port| port.on_nodes) {
                let at = (port.protocol, port.port);
                let kept = RESERVED_PORTS.contains(&port.port).then(|| "it is reserved for this machine".to_owned());
                let rival = || from.exposure.rival(name, at).map(|owner| format!("{owner} has it"));
                if let Some(reason) = kept.or_else(|| taken.get(&at).cloned()).or_else(rival) {
                    port.on_nodes = false;
                    let has_address = from.exposure.lan.services.contains_key(name);
                    rejected.insert(PortRejection { service: name.clone(), port: port.port, reason, has_address });
                }
            }
            services.push(service);
        }
        let pods = from.pods.iter().filter_map(|pod| {
            let name = QualifiedName::new(format!("{}/{}", pod.name.0, pod.name.1)).ok()?;
            Some(plan::LocalPod {
                name,
                netns: PathBuf::from(&pod.uid),
                address: pod.address,
                search: pod.search.clone(),
                upstreams: pod.upstreams.clone(),
                has_docker_dns: pod.has_docker_dns,
                lan_links: pod.lan_links.clone(),
                awaits_policies: from.policies.await_pod(&pod.name, pod.address, from.endpoints),
            })
        });
        let peers = from.members.iter().filter_map(|(id, status)| peer(from, id, status));
        let peers: Vec<PeerNode> = peers.take(PEERS_LIMIT).collect();
        let mut policies = from.policies.for_node(from.node_name, from.endpoints, &visitors(from, &peers));
        // The agent of a daemon that has just started may not know yet.
        let is_deleted = |pod: &AttachedPod| {
            from.endpoints.get(&pod.name).is_some_and(|seen| seen.terminating && *seen.uid == pod.uid)
        };
        let terminating =
            from.pods.iter().filter(|pod| pod.is_terminating || is_deleted(pod)).map(|pod| pod.address).collect();
        policies.extend(terminating::kept_policies(from.last_policies, &policies, &terminating));
        let relay = self.relay(from);
        let plan = NetworkPlan {
            node: plan::LocalNode {
                address: address_of_node(&subnet),
                subnet,
                cluster: from.range.whole(),
                services: from.range.services(),
                mtu: from.host.mtu,
                names_port: from.host.names_port,
            },
            peers,
            pods: pods.collect(),
            outside: ExternalAccess {
                addresses: addresses::plan(&self.services, &relay, from),
                relay,
                closed_proxy_ports: &from.host.firewall.closed_proxy_ports & &from.observed.proxy_ports,
                proxy_ports: from.observed.proxy_ports.clone(),
                spared: spared(from, &services, &host_ports),
                is_stub_taken: from.older.host_ports.contains(&(PortProtocol::Udp, 53)),
                proxy_clients: from.older.proxy_clients(&policies),
                public_services: from.is_guarded.then(|| self.services_that_say(true, from.endpoints)),
                private_services: self.services_that_say(false, from.endpoints),
                replicas_port: from.host.port.checked_add(1).filter(|_| from.is_guarded),
                ..ExternalAccess::default()
            },
            services,
            host_ports: from.pods.iter().flat_map(|pod| closed_ports::open_host_ports(pod, from)).collect(),
            policies,
        };
        Some((plan, rejected))
    }

    fn relay(&self, from: &PlanInputs<'_>) -> RelayRole {
        let is_relayed = |name: &NameIn| from.endpoints.spec(name).is_some_and(ServiceSpec::is_relayed);
        let services = self.services.iter().filter(|(name, _)| is_relayed(name)).map(|(_, service)| service);
        let peers = from.members.iter().filter(|(id, _)| *id != from.local_id);
        let peers = peers.filter_map(|(id, status)| Some((from.subnets.get(id)?, status.firewall.as_deref()?)));
        let peers = peers.collect();
        let closed = closed_ports::of_services(&self.services, &peers, from);
        RelayRole { closed, ..RelayRole::plan(services, &from.host.firewall, &peers) }
    }

    fn services_that_say(&self, is_public: bool, endpoints: &EndpointIndex) -> Vec<QualifiedName> {
        let declares = |name: &NameIn| endpoints.spec(name).is_some_and(|spec| spec.is_public == Some(is_public));
        self.services.iter().filter(|(name, _)| declares(name)).map(|(_, service)| service.name.clone()).collect()
    }
}

/// The host's inner listeners on ports that otherwise lead to pods.
fn spared(
    from: &PlanInputs<'_>,
    services: &[plan::PlannedService],
    host_ports: &[HostPort],
) -> BTreeSet<(Ipv4Addr, PortProtocol, u16)> {
    let balanced = services.iter().flat_map(|service| &service.ports).filter(|port| port.on_nodes);
    let mut led: BTreeSet<(PortProtocol, u16)> = balanced.map(|port| (port.protocol, port.port)).collect();
    led.extend(host_ports.iter().map(|port| (port.protocol, port.port)));
    led.retain(|port| !from.older.host_ports.contains(port));
    from.host.inner_listeners.iter().copied().filter(|(_, protocol, port)| led.contains(&(*protocol, *port))).collect()
}

/// The addresses that are no pod's: the other nodes' own in the pod network, and all outside it.
fn visitors(from: &PlanInputs<'_>, peers: &[PeerNode]) -> plan::PolicyPeers {
    let outside = plan::IpBlock { range: Ipv4Net::default(), except: vec![from.range.whole()] };
    plan::PolicyPeers { addresses: peers.iter().map(|peer| peer.address).collect(), blocks: vec![outside] }
}

/// Another node, if it has a tunnel and a subnet of its own.
fn peer(from: &PlanInputs<'_>, id: &NodeId, status: &NodeStatus) -> Option<PeerNode> {
    let subnet = from.subnets.get(id).filter(|_| id != from.local_id)?;
    let key = status.network.key?;
    let addresses = status.peer_addresses.iter().filter_map(|text| Some(text.parse::<SocketAddr>().ok()?.ip()));
    let mut addresses: Vec<IpAddr> = addresses.chain(status.address.parse::<IpAddr>().ok()).collect();
    // The kernel's tunnel tries one address at a time, and this one is known to lead there.
    addresses.sort_by_key(|address| from.linked_at.get(id) != Some(address));
    let mut endpoints: Vec<TunnelEndpoint> = Vec::new();
    for address in addresses.into_iter().take(PEER_ENDPOINTS_LIMIT) {
        let endpoint = TunnelEndpoint { address, port: status.network.port, interface: None };
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    Some(PeerNode { key, endpoints, subnet, address: address_of_node(&subnet), far: None })
}

/// A Service's packet filter entry. `None`: it only has DNS names.
fn service(
    name: &NameIn,
    spec: &ServiceSpec,
    endpoints: &EndpointIndex,
    node_name: &str,
) -> Option<plan::PlannedService> {
    if spec.headless || spec.kind == ServiceType::ExternalName {
        return None;
    }
    let ready = endpoints.nearest(name);
    let is_here = |node: Option<&str>| node == Some(node_name);
    let backends = |port: &dyn Fn(&super::endpoints::ServiceEndpoint) -> Option<u16>| -> Vec<ServiceBackend> {
        let at = ready.iter().filter_map(|endpoint| Some((endpoint, port(endpoint)?)));
        at.map(|(endpoint, port)| ServiceBackend {
            address: endpoint.address,
            port,
            here: is_here(endpoint.node.as_deref()),
        })
        .collect()
    };
    let mut ports: Vec<plan::ServicePort> = Vec::new();
    for (i, port) in spec.ports.iter().enumerate() {
        ports.push(plan::ServicePort {
            protocol: port.protocol,
            port: port.port,
            node_port: spec.open_node_port(port),
            on_nodes: spec.kind == ServiceType::LoadBalancer,
            endpoints: backends(&|endpoint| endpoint.ports.get(i).copied().flatten()),
        });
    }
    let whole = [PortProtocol::Tcp, PortProtocol::Udp].into_iter().filter(|_| spec.all_ports);
    ports.extend(whole.map(|protocol| plan::ServicePort {
        protocol,
        port: 0,
        node_port: None,
        on_nodes: false,
        endpoints: backends(&|_| Some(0)),
    }));
    // Pods use their own node's API server, which is available for as long as they run.
    let is_api = (&*name.0, &*name.1) == API_SERVICE;
    Some(plan::PlannedService {
        name: QualifiedName::new(format!("{}/{}", name.0, name.1)).ok()?,
        address: spec.address,
        fixed_address: spec.fixed_address,
        is_address_confined: spec.is_address_confined(),
        external_addresses: spec.external_addresses.clone(),
        ports,
        internal: if is_api { EndpointScope::Local } else { spec.internal },
        external: spec.external,
        source_ranges: spec.source_ranges.clone(),
        affinity: spec.affinity,
    })
}

#[cfg(test)]
mod tests;
