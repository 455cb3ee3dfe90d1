//! The desired state of one node's pod network, as plain data: [`super`] computes it and the daemon applies it.
//!
//! Every plan is valid. Of two entries with the same address and port the first wins, and entries beyond a limit are dropped, so one
//! mistake never breaks the network for others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skein_primitives::NodeId;
pub use skein_values::engine::{LanDriver, LanLink};

pub use skein_model::runtime::network::{GATEWAY, POD_LINK_PREFIX, PortProtocol, pod_link_name};
pub use skein_model::tunnel_key::{NotAKey, PublicKey};

/// The device that leads to other nodes. The prefix `sk` matches it and all pod links.
pub const DEVICE: &str = "skein0";
/// The tunnel's per-packet overhead over IPv6.
pub const TUNNEL_OVERHEAD: u32 = 80;
/// The MTU of routes to far peers. Lines between sites often take less than Ethernet, and say nothing when they drop a packet.
pub const FAR_MTU: u32 = 1280;

/// The most endpoints that one port of a Service leads to. Further endpoints get no connections.
pub const ENDPOINTS_LIMIT: usize = 1000;
/// The most other nodes.
pub const PEERS_LIMIT: usize = 1 << 16;
/// The most addresses at which one peer is looked for.
pub const PEER_ENDPOINTS_LIMIT: usize = 8;
/// The longest name of a Service or a policy, in bytes: a namespace and a name of Kubernetes, and a few more.
pub const NAME_BYTES: usize = 140;

/// The desired state of a node's pod network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPlan {
    pub node: LocalNode,
    /// The other nodes.
    pub peers: Vec<PeerNode>,
    /// The pods that run here and have an address of their own.
    pub pods: Vec<LocalPod>,
    /// The Services of the whole cluster. Headless ones and external names need nothing here: they are names alone.
    pub services: Vec<PlannedService>,
    /// Ports of this host that lead to pods here.
    pub host_ports: Vec<HostPort>,
    /// The policies that select pods here.
    pub policies: Vec<PlannedPolicy>,
    /// What it needs to know of the LAN and the host.
    pub outside: ExternalAccess,
}

impl NetworkPlan {
    /// The Service that a pod reaches at a fixed address.
    pub fn service_at(&self, pod: &LocalPod, address: Ipv4Addr) -> Option<&PlannedService> {
        let there = || self.services.iter().filter(|service| service.fixed_address == Some(address));
        let local =
            there().find(|service| service.is_address_confined && service.name.namespace() == pod.name.namespace());
        local.or_else(|| there().find(|service| !service.is_address_confined))
    }

    /// The largest packet that reaches a peer, if that is less than [`LocalNode::mtu`].
    pub fn path_mtu(&self, peer: &PeerNode) -> Option<u32> {
        let far = peer.far.as_ref().map(|_| FAR_MTU.min(self.node.mtu));
        far.into_iter().chain(self.outside.path_mtus.get(&peer.subnet).copied()).min()
    }

    /// The Compose pods that may connect only to other pods, because all their networks are `internal`.
    pub fn internal_pods(&self) -> impl Iterator<Item = &LocalPod> {
        let mut is_internal: BTreeMap<Ipv4Addr, bool> = BTreeMap::new();
        for policy in &self.policies {
            let Some(egress) = &policy.egress else { continue };
            let names_only_pods =
                egress.iter().all(|rule| rule.peers.as_ref().is_some_and(|peers| peers.blocks.is_empty()));
            for pod in &policy.pods {
                *is_internal.entry(*pod).or_insert(true) &= names_only_pods;
            }
        }
        self.pods.iter().filter(move |pod| pod.has_docker_dns && is_internal.get(&pod.address) == Some(&true))
    }
}

/// The addresses and ports around a node's pod network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalAccess {
    /// The addresses that move between nodes.
    pub addresses: Vec<VirtualIp>,
    /// The TCP ports on which the Ingress proxy listens here.
    pub proxy_ports: BTreeSet<u16>,
    /// Where programs of the host listen for the host or its containers alone. No Service or host port takes these.
    pub spared: BTreeSet<(Ipv4Addr, PortProtocol, u16)>,
    /// Whether an older pod's host port gets the queries for systemd-resolved's stub. The host may have no other resolver.
    pub is_stub_taken: bool,
    /// The pods that reach the proxy here whatever their egress policies say, since all those policies are older than that rule.
    pub proxy_clients: BTreeSet<Ipv4Addr>,
    /// On a [guarded](super::public) node, the only Services that visitors with global addresses reach.
    #[serde(default)]
    pub public_services: Option<Vec<QualifiedName>>,
    /// The Services that such visitors reach on no node.
    #[serde(default)]
    pub private_services: Vec<QualifiedName>,
    /// On a guarded node, the TCP port for copies of replicated volumes. Visitors do not reach it.
    #[serde(rename = "copiesPort", default)]
    pub replicas_port: Option<u16>,
    /// The TCP ports between nodes whose segments must fit a link of [`FAR_MTU`].
    #[serde(default)]
    pub small_segment_ports: BTreeSet<u16>,
    /// The largest packet that reaches a peer's subnet, where larger ones vanish.
    #[serde(default)]
    pub path_mtus: BTreeMap<Ipv4Net, u32>,
    /// Which connections keep their client's address on the way to another node.
    #[serde(default)]
    pub relay: RelayRole,
    /// See [`FirewallStatus::closed_proxy_ports`](crate::guard::FirewallStatus::closed_proxy_ports).
    #[serde(default)]
    pub closed_proxy_ports: BTreeSet<u16>,
}

impl ExternalAccess {
    /// A Service's own address, if the packet filter here takes what is sent to it.
    pub fn address_of(&self, service: &QualifiedName) -> Option<Ipv4Addr> {
        self.addresses
            .iter()
            .find(|address| address.is_translated && address.services.contains(service))
            .map(|address| address.address)
    }
}

/// An address on the LAN for which one of the nodes answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VirtualIp {
    pub address: Ipv4Addr,
    /// The Services that it leads to, each at its own ports.
    pub services: Vec<QualifiedName>,
    /// Whether it leads to the Ingress proxy.
    pub is_proxy: bool,
    /// Where the API's port leads, if it is the API's.
    #[serde(default)]
    pub api: Option<SocketAddrV4>,
    /// Whether this node may answer for it.
    pub can_serve: bool,
    /// What speaks against that.
    #[serde(default)]
    pub penalty: HolderPenalty,
    /// Whether the packet filter here takes what is sent to it. Otherwise that goes to whoever has it on the LAN.
    pub is_translated: bool,
    /// This node's part in keeping connections open while the address moves to another pod's node.
    #[serde(default)]
    pub handover: AddressHandover,
}

/// With `externalTrafficPolicy: Local`, an address follows its pod, but open connections are known only to the old pod's node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AddressHandover {
    /// No pod behind the address is terminating on a node that has lost the address.
    #[default]
    None,
    /// Only terminating pods run here. They finish their connections, and new clients retry until they reach the next holder.
    Draining,
    /// Packets of connections that are unknown here are passed on to these draining nodes, which respond to the clients directly.
    ForwardTo(BTreeSet<Ipv4Addr>),
}

impl VirtualIp {
    /// A virtual IP that leads nowhere yet.
    pub fn new(address: Ipv4Addr) -> Self {
        VirtualIp {
            address,
            services: Vec::new(),
            is_proxy: false,
            api: None,
            can_serve: true,
            penalty: HolderPenalty::default(),
            is_translated: true,
            handover: AddressHandover::None,
        }
    }
}

/// What makes a node a worse holder of an address than others, the gravest first. The lesser is the better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HolderPenalty {
    /// For how many of the Services behind the address it reaches no ready endpoint.
    pub unreached: u8,
    /// Whether it is on a side without a majority.
    pub lacks_majority: bool,
    /// Whether it would serve over a link that loses packets.
    pub is_lossy: bool,
    /// Whether it would forward every connection to a single pod on another node.
    #[serde(default)]
    pub lacks_pod: bool,
}

/// This node's place in the cluster's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalNode {
    /// The node's own address, in `subnet`.
    pub address: Ipv4Addr,
    /// Its pod subnet.
    pub subnet: Ipv4Net,
    /// The range of all node subnets and Service addresses.
    pub cluster: Ipv4Net,
    /// The Service address range.
    pub services: Ipv4Net,
    /// The largest packet that pods send, in bytes: the smallest that the hosts' networks take, less [`TUNNEL_OVERHEAD`].
    pub mtu: u32,
    /// The port of [`GATEWAY`] at which names are answered. The packet filter leads port 53 there.
    pub names_port: u16,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerNode {
    /// Its key in the tunnel.
    pub key: PublicKey,
    /// Where it may be reached, the likeliest first; [`PEER_ENDPOINTS_LIMIT`] at most count.
    pub endpoints: Vec<TunnelEndpoint>,
    /// Its pod subnet. Its packets with other sources are dropped.
    pub subnet: Ipv4Net,
    /// The node's own address, in `subnet`.
    pub address: Ipv4Addr,
    /// Set if the path to it is chosen by probes, see [`super::chooser`]. Then `endpoints` are not used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub far: Option<RemotePeer>,
}

/// What the tunnel needs to know of a peer at another site or behind a NAT.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemotePeer {
    /// The member, whose link carries its packets as a last resort.
    pub node: NodeId,
    /// Where it may answer without a punch; [`PEER_ENDPOINTS_LIMIT`] at most count.
    pub addresses: Vec<SocketAddr>,
    /// The members that may relay to it, by their addresses in the pod network.
    pub relays: Vec<Ipv4Addr>,
}

/// An address outside of the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelEndpoint {
    pub address: IpAddr,
    /// The UDP port.
    pub port: u16,
    /// The *local* interface that reaches it, required for an IPv6 link-local address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
}

/// A pod that runs here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalPod {
    /// Its namespace and name.
    pub name: QualifiedName,
    /// Its network namespace file, such as `/proc/PID/ns/net`. The core knows no pids and writes the pod's uid, which the daemon
    /// replaces.
    pub netns: PathBuf,
    /// Its address, in the node's subnet.
    pub address: Ipv4Addr,
    /// Its DNS search domains, in order.
    pub search: Vec<String>,
    /// The servers that resolve other names for it; none: the host's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<std::net::IpAddr>,
    /// Whether it also finds its DNS server where Docker has one, at 127.0.0.11. That address is then no longer its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_docker_dns: bool,
    /// Its interfaces on networks of this machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lan_links: Vec<LanLink>,
    /// Whether policies that select it may be missing from the plan yet. None of its programs starts meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_policies: bool,
}

/// Which endpoints a connection may go to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum EndpointScope {
    /// The endpoints on all nodes.
    #[default]
    Cluster,
    /// The endpoints on this node.
    Local,
}

/// A Service with an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedService {
    /// Its namespace and name.
    pub name: QualifiedName,
    /// `clusterIP`. Without one only outer addresses and ports lead here.
    pub address: Option<Ipv4Addr>,
    /// A further address that leads here on all ports, unless it is the host's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed_address: Option<Ipv4Addr>,
    /// Whether that address counts only for the pods of its namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_address_confined: bool,
    /// `externalIPs`: addresses routed to this node externally.
    pub external_addresses: Vec<Ipv4Addr>,
    pub ports: Vec<ServicePort>,
    /// `internalTrafficPolicy`, for traffic to `address`.
    pub internal: EndpointScope,
    /// `externalTrafficPolicy`, for external traffic to external addresses and ports. `Local` preserves the client's address.
    pub external: EndpointScope,
    /// `loadBalancerSourceRanges`: the sources allowed on the ports `on_nodes`, and at its [`VirtualIp`]. Empty: all.
    pub source_ranges: Vec<Ipv4Net>,
    /// `sessionAffinity: ClientIP`: for how long after its last connection a client comes to the same endpoint.
    pub affinity: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServicePort {
    pub protocol: PortProtocol,
    /// `port`. 0: each port of the protocol that no other entry names; the Service's own address alone has that.
    pub port: u16,
    /// `nodePort`: each address of this node answers there.
    pub node_port: Option<u16>,
    /// Whether each address of this node answers on `port` too, which is what a LoadBalancer does here.
    pub on_nodes: bool,
    /// Where connections go. With none of them they are rejected.
    pub endpoints: Vec<ServiceBackend>,
}

/// A destination for a Service's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceBackend {
    /// Mostly a pod's.
    pub address: Ipv4Addr,
    /// The `targetPort` at this endpoint. 0: the port that the client connected to.
    pub port: u16,
    /// Whether it runs on this node.
    pub here: bool,
}

/// `hostPort`: a port of this host that leads to a pod here. The pod sees the client's address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostPort {
    pub protocol: PortProtocol,
    pub port: u16,
    /// `hostIP`. `None`: each address of the host.
    pub host_address: Option<Ipv4Addr>,
    /// The pod's address.
    pub pod: Ipv4Addr,
    /// `containerPort`.
    pub pod_port: u16,
}

/// A NetworkPolicy, for the pods here that it selects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedPolicy {
    /// The policy's namespace and name. Pods in which a named port has another number get an entry of their own, with a further part in the
    /// name.
    pub name: QualifiedName,
    /// The addresses of the selected pods.
    pub pods: Vec<Ipv4Addr>,
    /// Allowed sources. `None`: this policy does not restrict ingress. Empty: deny all.
    pub ingress: Option<Vec<AllowRule>>,
    /// Allowed destinations. `None`: this policy does not restrict egress. Empty: deny all.
    pub egress: Option<Vec<AllowRule>>,
}

/// One policy rule: peers and ports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AllowRule {
    /// The other side. `None`: everybody.
    pub peers: Option<PolicyPeers>,
    /// The ports at the side that is connected to. Empty: each port, and protocols without ports.
    pub ports: Vec<PortRange>,
}

/// The peers of a policy rule. Without addresses or blocks it matches nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyPeers {
    /// Pods, by address.
    pub addresses: Vec<Ipv4Addr>,
    /// `ipBlock`.
    pub blocks: Vec<IpBlock>,
}

/// An address range with exceptions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IpBlock {
    /// `cidr`.
    pub range: Ipv4Net,
    pub except: Vec<Ipv4Net>,
}

/// Ports of a policy's rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortRange {
    pub protocol: PortProtocol,
    /// The first port. 0, with 65535 as the last: each.
    pub first: u16,
    /// The last port, which belongs to them.
    pub last: u16,
}

/// The name of a Service, pod or policy: valid Kubernetes names joined by `/`. Nothing else is allowed, since it goes into packet filter
/// rules.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct QualifiedName(String);

/// Why a text is no [`QualifiedName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} cannot name a part of the network: give a namespace and a name with `/` between, of lower case letters, digits, `-` and `.`, \
     {NAME_BYTES} bytes at most"
)]
pub struct NotAName(String);

impl QualifiedName {
    /// Takes a name as it is.
    ///
    /// # Errors
    /// When it is empty, longer than [`NAME_BYTES`], or has other characters than a namespace, a name and `/`.
    pub fn new(text: impl Into<String>) -> Result<Self, NotAName> {
        let text = text.into();
        let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.' | '/');
        let sound = text.len() <= NAME_BYTES && text.chars().all(fits) && text.split('/').all(|part| !part.is_empty());
        if sound { Ok(Self(text)) } else { Err(NotAName(text)) }
    }

    /// Its first part.
    pub fn namespace(&self) -> &str {
        self.0.split_once('/').map_or(&self.0, |(namespace, _)| namespace)
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for QualifiedName {
    type Error = NotAName;

    fn try_from(text: String) -> Result<Self, NotAName> {
        Self::new(text)
    }
}

impl From<QualifiedName> for String {
    fn from(name: QualifiedName) -> Self {
        name.0
    }
}

/// A node's part in relayed connections.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RelayRole {
    /// The Services whose clients keep their addresses.
    pub services: BTreeSet<QualifiedName>,
    /// The subnets of the peers that accept relayed connections, each with the peer's own addresses (rules 5 and 6 of [`crate::relay`]).
    pub peers: BTreeMap<Ipv4Net, BTreeSet<Ipv4Addr>>,
    /// The pods that only their own node serves at a Service's port (rules 3, 4 and 7 of [`crate::relay`]).
    pub unrelayed: BTreeSet<(Ipv4Addr, PortProtocol, u16)>,
    /// The pods that no node serves to clients at a Service's port, since their node lacks a [guard](crate::home_guard).
    #[serde(default)]
    pub closed: BTreeSet<(Ipv4Addr, PortProtocol, u16)>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_name_holds_nothing_that_the_packet_filter_would_read_as_its_own() {
        for sound in ["default/web", "a/b.c-d", "kube-system/0", "shop/web/1"] {
            assert_eq!(QualifiedName::new(sound).unwrap().as_str(), sound);
        }
        let long = "a".repeat(NAME_BYTES + 1);
        for bad in ["", "/", "a/", "/a", "a//b", "Web", "a b", "a;b", "a}\nflush ruleset", "a\"b", "ä", &long] {
            assert_eq!(QualifiedName::new(bad), Err(NotAName(bad.to_owned())));
        }
    }

    #[test]
    fn a_plan_is_the_same_after_a_file() {
        let plan = NetworkPlan {
            node: LocalNode {
                address: Ipv4Addr::new(10, 160, 1, 1),
                subnet: "10.160.1.0/24".parse().unwrap(),
                cluster: "10.160.0.0/11".parse().unwrap(),
                services: "10.191.0.0/16".parse().unwrap(),
                mtu: 1420,
                names_port: 53,
            },
            peers: vec![PeerNode {
                key: PublicKey::from([7; 32]),
                endpoints: vec![TunnelEndpoint {
                    address: "fe80::1".parse().unwrap(),
                    port: 7311,
                    interface: Some("eth0".to_owned()),
                }],
                subnet: "10.160.2.0/24".parse().unwrap(),
                address: Ipv4Addr::new(10, 160, 2, 1),
                far: None,
            }],
            pods: Vec::new(),
            services: Vec::new(),
            host_ports: Vec::new(),
            policies: vec![PlannedPolicy {
                name: QualifiedName::new("default/deny").unwrap(),
                pods: Vec::new(),
                ingress: Some(vec![AllowRule::default()]),
                egress: None,
            }],
            outside: ExternalAccess::default(),
        };
        let text = serde_json::to_string(&plan).unwrap();
        assert_eq!(serde_json::from_str::<NetworkPlan>(&text).unwrap(), plan);
        let hostile = text.replace("default/deny", "x; flush ruleset");
        assert!(serde_json::from_str::<NetworkPlan>(&hostile).unwrap_err().to_string().contains("cannot name"));
    }
}
