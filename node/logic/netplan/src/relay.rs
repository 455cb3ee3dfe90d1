//! Keeps a client's address when a Compose project's published port leads to a pod on another node.
//!
//! 1. The tunnel accepts only a peer's own subnet as a source. So the *entry node* sends the client's packets unchanged through a VXLAN
//!    link inside the tunnel, and the pod's node sends the responses back the same way.
//! 2. The entry node changes only the destination address, to the pod's [alias](alias_of). The pod's node translates the alias and the
//!    published port to the pod and its port. Its owner's firewall therefore sees what it would see of a direct connection: the
//!    client's address, the published port, and a translated destination.
//! 3. A rule about a packet's arrival, such as its interface, cannot judge a relayed connection. A port with such a [`PortGuard`] is served
//!    only by the pod's node. That node enforces this itself, since its peers learn of a new rule later.
//! 4. A node that cannot relay serves only the ports of its own pods, and no other node serves those.
//! 5. A node would not send responses to its own address through the link. So its own connections to another node's port get that
//!    node's address as their source, like those of pods without the pod network. These are members of the cluster, not clients.
//! 6. The previous release cannot accept relayed connections. Connections to its pods get the entry node's address.
//! 7. The entry node's own rules may miss what it relays. Then it serves the port only if the pod's node has the same guard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::guard::{FirewallStatus, PortGuard, PublishedPort};
use crate::plan::{PlannedService, ServiceBackend, ServicePort};

pub use crate::plan::RelayRole;

/// The entry node's end of the link. The owner's rules for the interfaces `sk*` match it.
pub const ENTRY_DEVICE: &str = "skein1";
/// The end on the pod's node. The rules for `sk*`, which are meant for the cluster's own traffic, must not match it.
pub const EXIT_DEVICE: &str = "via-skein";
/// The link's UDP port inside the tunnel.
pub const PORT: u16 = 7312;
/// What VXLAN adds to a packet, in bytes.
pub const OVERHEAD: u32 = 50;
/// The range of pods' aliases. It is reserved, so no network uses it.
pub const ALIASES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(250, 0, 0, 0), 8);

/// The address that stands for a pod on the link. A cluster's range is at most a /8, so the last three bytes identify the pod.
pub fn alias_of(pod: Ipv4Addr) -> Ipv4Addr {
    ALIASES.network() | (pod & ALIASES.hostmask())
}

/// Why only a pod's own node serves one of its published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayObstacle<'a> {
    /// Rule 3, with the description of the firewall rule.
    ArrivalRule(&'a str),
    /// Rule 4, with the error.
    NoLink(&'a str),
}

impl<'a> RelayObstacle<'a> {
    /// What keeps a node from accepting relayed connections to a port.
    pub fn from_firewall(firewall: &'a FirewallStatus, port: PublishedPort) -> Option<Self> {
        if let Some(error) = &firewall.relay_error {
            return Some(Self::NoLink(error));
        }
        let rule = PortGuard::from_ruleset(&firewall.ruleset, port)?.arrival_rule()?;
        Some(Self::ArrivalRule(&rule.description))
    }
}

impl RelayRole {
    /// `peers` has each peer's report by its subnet.
    pub fn plan<'a>(
        services: impl IntoIterator<Item = &'a PlannedService>,
        local: &FirewallStatus,
        peers: &BTreeMap<Ipv4Net, &FirewallStatus>,
    ) -> Self {
        let mut relay = RelayRole::default();
        for service in services {
            relay.services.insert(service.name.clone());
            for port in &service.ports {
                let unrelayed = port.endpoints.iter().filter(|endpoint| is_unrelayed(port, endpoint, local, peers));
                relay.unrelayed.extend(unrelayed.map(|endpoint| (endpoint.address, port.protocol, port.port)));
            }
        }
        if !relay.services.is_empty() {
            relay.peers = peers.iter().map(|(subnet, firewall)| (*subnet, firewall.addresses.clone())).collect();
        }
        relay
    }

    /// Whether the node needs the link.
    pub fn is_needed(&self) -> bool {
        !self.peers.is_empty()
    }

    /// The addresses of a pod's node, if that is a peer which accepts relayed connections.
    pub fn peer_of(&self, pod: Ipv4Addr) -> Option<&BTreeSet<Ipv4Addr>> {
        containing(&self.peers, pod)
    }

    /// Whether connections to a port may be relayed to an endpoint.
    pub fn allows(&self, port: &ServicePort, endpoint: &ServiceBackend) -> bool {
        !self.unrelayed.contains(&(endpoint.address, port.protocol, port.port)) && !self.is_closed(port, endpoint)
    }

    /// Whether clients must not reach an endpoint at a port, even through the endpoint's own node.
    pub fn is_closed(&self, port: &ServicePort, endpoint: &ServiceBackend) -> bool {
        self.closed.contains(&(endpoint.address, port.protocol, port.port))
    }
}

/// The ways in which clients reach an endpoint: by the Service's port, and by its node port.
pub fn published_ports(port: &ServicePort, endpoint: &ServiceBackend) -> impl Iterator<Item = PublishedPort> + use<> {
    let (protocol, target) = (port.protocol, if endpoint.port == 0 { port.port } else { endpoint.port });
    [port.port].into_iter().chain(port.node_port).map(move |published| PublishedPort { protocol, published, target })
}

fn is_unrelayed(
    port: &ServicePort,
    endpoint: &ServiceBackend,
    local: &FirewallStatus,
    peers: &BTreeMap<Ipv4Net, &FirewallStatus>,
) -> bool {
    let firewall = if endpoint.here { Some(local) } else { containing(peers, endpoint.address).copied() };
    let Some(firewall) = firewall else { return false };
    let is_closed = |published_port| {
        RelayObstacle::from_firewall(firewall, published_port).is_some()
            || bypassed_entry_guard(local, firewall, published_port).is_some()
    };
    local.relay_error.is_some() || published_ports(port, endpoint).any(is_closed)
}

/// Rule 7: the guard that keeps an entry node from serving a port of another node's pod.
pub fn bypassed_entry_guard<'a>(
    entry: &'a FirewallStatus,
    of_pod: &FirewallStatus,
    port: PublishedPort,
) -> Option<PortGuard<'a>> {
    let guard = PortGuard::from_ruleset(&entry.ruleset, port).filter(|guard| guard.may_miss_outgoing(port))?;
    (!guard.is_covered_by(PortGuard::from_ruleset(&of_pod.ruleset, port).as_ref())).then_some(guard)
}

/// The entry of the subnet that has an address. Nodes' subnets do not overlap.
pub(crate) fn containing<T>(by_subnet: &BTreeMap<Ipv4Net, T>, address: Ipv4Addr) -> Option<&T> {
    let (subnet, value) = by_subnet.range(..=Ipv4Net::from(address)).next_back()?;
    subnet.contains(&address).then_some(value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::guard::tests::{rule, ruleset};
    use crate::guard::{FirewallRule, RuleCondition, RuleVerdict};
    use crate::plan::{EndpointScope, PortProtocol, QualifiedName};

    /// The third bytes of the pods that only their own node serves. Pod 1 is local, and the node of pod 3 runs the previous release.
    fn unrelayed(local: &FirewallStatus, peer: &FirewallStatus) -> Vec<u8> {
        let endpoint = |node| ServiceBackend { address: Ipv4Addr::new(10, 160, node, 2), port: 80, here: node == 1 };
        let endpoints = [1, 2, 3].map(endpoint).into();
        let service = PlannedService {
            name: QualifiedName::new("shop/web").unwrap(),
            address: None,
            fixed_address: None,
            is_address_confined: false,
            external_addresses: Vec::new(),
            ports: vec![ServicePort {
                protocol: PortProtocol::Tcp,
                port: 8080,
                node_port: None,
                on_nodes: true,
                endpoints,
            }],
            internal: EndpointScope::Cluster,
            external: EndpointScope::Cluster,
            source_ranges: Vec::new(),
            affinity: None,
        };
        let relay = RelayRole::plan([&service], local, &[("10.160.2.0/24".parse().unwrap(), peer)].into());
        assert!(relay.peer_of(endpoint(2).address).is_some() && relay.peer_of(endpoint(3).address).is_none());
        relay.unrelayed.iter().map(|(pod, ..)| pod.octets()[2]).collect()
    }

    fn guarded_by(condition: RuleCondition) -> FirewallStatus {
        FirewallStatus {
            ruleset: ruleset(vec![vec![rule(1, condition, RuleVerdict::Drop)]]),
            ..FirewallStatus::default()
        }
    }

    #[test]
    fn only_a_rule_about_the_arrival_keeps_a_port_on_its_node() {
        let open = FirewallStatus::default();
        assert!(unrelayed(&guarded_by(RuleCondition::Client), &guarded_by(RuleCondition::Client)).is_empty());
        assert_eq!(unrelayed(&open, &guarded_by(RuleCondition::Arrival)), [2]);
        assert_eq!(unrelayed(&guarded_by(RuleCondition::Arrival), &open), [1]);
    }

    #[test]
    fn a_node_whose_rule_names_pods_relays_only_to_nodes_with_that_rule() {
        let for_pods = FirewallRule { is_forward_only: true, ..rule(1, RuleCondition::Client, RuleVerdict::Drop) };
        let guarded = FirewallStatus { ruleset: ruleset(vec![vec![for_pods]]), ..FirewallStatus::default() };
        assert_eq!(unrelayed(&guarded, &FirewallStatus::default()), [2]);
        assert!(unrelayed(&guarded, &guarded).is_empty());
        assert!(unrelayed(&guarded_by(RuleCondition::Client), &FirewallStatus::default()).is_empty());
    }

    #[test]
    fn a_node_without_the_link_neither_relays_nor_is_relayed_to() {
        let broken = FirewallStatus { relay_error: Some("no VXLAN".to_owned()), ..FirewallStatus::default() };
        assert_eq!(unrelayed(&FirewallStatus::default(), &broken), [2]);
        assert_eq!(unrelayed(&broken, &FirewallStatus::default()), [1, 2]);
    }
}
