//! Read-only access to a node's network, for the daemon and the API. Each method asks the part that owns the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use serde_json::Value;
use skein_crdt_state::Hlc;
use skein_model::paths::{MeasuredLink, RemotePaths};
use skein_model::reachability::{DuplicateAddress, Reachability};
use skein_model::sites::Sites;
use skein_netplan::action::NetworkAction;
use skein_netplan::address::AllocationError;
use skein_netplan::endpoints::NameIn;
use skein_netplan::guard::FirewallStatus;
use skein_netplan::ingress::{MissingClass, PreCutoverIngresses};
use skein_netplan::planner::{HostCapabilities, PortRejection};
use skein_netplan::ports::NodePort;
use skein_netplan::prober::ProbeTarget;
use skein_netplan::public::{IngressOffer, JoinOrigin, PublicOffer};
use skein_netplan::service::ServiceSpec;
use skein_netplan::virtual_ip::LocalAddress;
use skein_primitives::NodeId;

use super::ingresses::{ingresses_with_missing_class, pre_cutover_ingresses, served_ingresses};
use super::public::PublicView;
use super::sites::sole_relay;
use crate::node::Node;
use crate::node::lookups::shares_site;

/// Borrows a [`PublicView`] from a node. Unlike a method, a macro leaves the node's other fields free to borrow.
macro_rules! public_view {
    ($node:expr) => {
        PublicView {
            local_id: $node.local_id,
            origin: $node.origin,
            settings: &$node.settings,
            config: &$node.config,
            store: &$node.store,
            status: &$node.status,
            peers: &$node.peers,
            paths: &$node.paths,
            sites: &$node.sites,
        }
    };
}

impl Node {
    /// The members' sites, as last read. Empty until all members support them.
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Says how this node came into its cluster. Call it right after the start.
    pub fn set_origin(&mut self, origin: JoinOrigin) {
        self.origin = origin;
    }

    /// The Ingresses that skein serves, with their creation times, oldest first.
    pub fn served_ingresses(&self) -> Vec<(Hlc, NameIn, &Value)> {
        served_ingresses(&self.store, &self.projection)
    }

    /// The Ingresses whose class does not exist, each with whether skein serves it. Those whose status another controller has
    /// written are left out, since a controller needs no IngressClass.
    pub fn ingresses_with_missing_class(&self) -> Vec<(NameIn, MissingClass<'_>, bool)> {
        ingresses_with_missing_class(&self.store, &self.projection)
    }

    /// The Ingresses that were last written before the cutover of a rule.
    pub fn pre_cutover_ingresses(&self) -> PreCutoverIngresses {
        pre_cutover_ingresses(&self.store, &self.projection)
    }

    /// What this node offers visitors with global addresses.
    pub fn offer(&self) -> PublicOffer {
        public_view!(self).offer()
    }

    /// Which Ingresses this node serves to those visitors.
    pub fn ingress_offer(&self) -> IngressOffer {
        public_view!(self).ingress_offer()
    }

    /// What an administrator has chosen for this node to offer.
    pub fn internet_label(&self) -> Option<&str> {
        public_view!(self).internet_label()
    }

    /// This node's next request to its host's pod network. A host without a pod network gets no requests.
    pub fn poll_network(&mut self) -> Option<NetworkAction> {
        self.network.poll_network()
    }

    /// Allocates or validates a Service's address and node ports; a no-op without a pod network. After an error it must not be stored.
    pub fn give_address(
        &self,
        name: (&str, &str),
        before: Option<&Value>,
        service: &mut Value,
    ) -> Vec<AllocationError> {
        self.network.give_address(&self.store, &self.projection, name, before, service)
    }

    /// Why this node has no pod network; empty if it has one or does not know yet.
    pub fn lacks_network(&self) -> &str {
        self.network.lacks_network()
    }

    /// Ports that Services want on the nodes and do not get on this one.
    pub fn rejected_ports(&self) -> impl Iterator<Item = &PortRejection> {
        self.network.rejected_ports()
    }

    /// A far peer's address in the pod network, while the tunnel's path to it is direct.
    pub fn tunnel_address(&self, peer: &NodeId) -> Option<Ipv4Addr> {
        self.network.tunnel_address(peer)
    }

    /// A peer's address in the pod network if it is far for the tunnel, whatever the path.
    pub fn far_address(&self, peer: &NodeId) -> Option<Ipv4Addr> {
        self.network.far_address(peer)
    }

    /// The live peers that the tunnel should reach.
    pub fn probe_targets(&self) -> BTreeMap<NodeId, ProbeTarget> {
        self.network.probe_targets(&topology!(self))
    }

    /// A neighbour, and its own ports that the Ingress's and the API's moving addresses lead to. Each node tries the next one by id.
    pub fn ports_to_try(&self) -> Option<(NodeId, Vec<SocketAddrV4>)> {
        self.network.ports_to_try(&topology!(self))
    }

    /// Another device that has the API's moving address.
    pub fn duplicate_of_api(&self) -> Option<DuplicateAddress> {
        self.network.duplicate_of_api()
    }

    /// The API's moving address, if this node takes part in it.
    pub fn moving_api(&self) -> Option<SocketAddrV4> {
        self.network.moving_api(&self.config)
    }

    /// The API's virtual IP, while this node answers for it.
    pub fn held_api(&self) -> Option<SocketAddrV4> {
        self.network.held_api(&self.config)
    }

    /// The firewall reports of the members that have a pod network.
    pub fn firewalls(&self) -> impl Iterator<Item = (&NodeId, &FirewallStatus)> {
        self.network.firewalls(&self.store)
    }

    /// What the author of a Service should know of its ports and address, once [`Node::give_address`] has seen it; and whether it
    /// gets an address of its own.
    pub fn service_warnings(&self, name: &NameIn, spec: &ServiceSpec) -> (Vec<String>, bool) {
        self.network.service_warnings(&self.store, &self.projection, name, spec)
    }

    /// What the author of a pod with these host ports should know.
    pub fn host_port_warnings(&self, ports: &BTreeSet<NodePort>) -> Vec<String> {
        self.network.host_port_warnings(&self.store, &self.projection, ports)
    }

    /// This machine's network, if it has a pod network.
    pub fn network_host(&self) -> Option<&HostCapabilities> {
        self.network.network_host()
    }

    /// What this node knows of the addresses that the Ingress and LoadBalancers have or should have.
    pub fn local_addresses(&self) -> Vec<LocalAddress> {
        self.network.local_addresses(&self.projection)
    }

    /// The NetworkPolicies that keep other nodes' proxies from an Ingress's pods, each as part of a sentence with the rule to add.
    pub fn policies_against(&self, ingress: &NameIn) -> Vec<String> {
        self.network.policies_against(&self.store, &self.projection, ingress)
    }

    /// What is measured of the link to a peer. `None`: it is down, or is not measured yet.
    pub fn link(&self, peer: &NodeId) -> Option<&MeasuredLink> {
        self.paths.link(peer)
    }

    /// A member's report of its far links; this node's own too.
    pub fn paths_of(&self, node: &NodeId) -> Option<&RemotePaths> {
        self.paths.paths_of(node)
    }

    /// The lowest round trip to a peer, from end to end. Zero if it is not known.
    pub fn round_trip(&self, peer: &NodeId) -> Duration {
        self.paths.round_trip(peer)
    }

    /// The members to ask for a circuit to a peer that does not answer a dial, the best first.
    pub fn relays_to(&self, peer: &NodeId) -> Vec<NodeId> {
        self.paths.relays_to(self.local_id, &self.links, &self.peers, &self.sites, peer)
    }

    /// What the members report of their links.
    pub fn reachability(&self) -> &Reachability {
        self.links.reachability()
    }

    /// Whether a peer answers through others, and not over its link.
    pub fn is_link_broken(&self, peer: &NodeId) -> bool {
        self.links.is_link_broken(&self.peers, peer)
    }

    /// Whether a peer is at this node's site, and so gets a detour where its link fails.
    pub fn shares_site(&self, peer: &NodeId) -> bool {
        shares_site(self.local_id, &self.sites, peer)
    }

    /// A member without which two others at different sites would have no link, unless one of those roams.
    pub fn sole_relay(&self) -> Option<NodeId> {
        sole_relay(&self.paths, &self.peers, &self.sites)
    }
}
