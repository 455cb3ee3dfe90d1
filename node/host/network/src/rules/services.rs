//! Services and host ports: for each port of a Service a few chains, and an entry in a map for each way to them.
//!
//! | chain | leads to |
//! |---|---|
//! | `svc-NAME/PORT` | the endpoints of all nodes |
//! | `here-NAME/PORT` | the endpoints of this node |
//! | `ext-NAME/PORT` | external traffic: one of the above |
//! | `client-NAME/PORT` | the endpoints that a client reaches with its own address; see [`skein_netplan::relay`] |
//! | `lb-NAME/PORT` | the same, if the source range fits |
//! | `ep-NAME/PORT/ENDPOINT` | one endpoint; with session affinity it remembers the client |
//! | `fixed-NAME/PORT` | one of the first two, unless the fixed address is the host's or the client is outside |
//! | `ping-NAME/PORT` | one endpoint, for the echo requests to a Service with all ports |
//! | `confined` | the fixed addresses that count only for one namespace's pods |
//! | `host-PORT` | a pod's host port |
//! | `proxy` | this node's Ingress proxy |

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use skein_netplan::relay::{RelayRole, alias_of};

use crate::plan::{
    ENDPOINTS_LIMIT, EndpointScope, HostPort, NetworkPlan, PlannedService, PortProtocol, ServiceBackend, ServicePort,
};

use super::base::{FROM_OUTSIDE, OUTSIDE};
use super::{NODE_PORTS, NftTable, REJECTED, SERVICES, WHOLE, set};

/// The maximum number of session affinity entries per endpoint. Further clients get no affinity.
const CLIENTS_LIMIT: usize = 65_536;

/// The host's own listeners, and the Ingress's address.
pub(super) fn add_outside(table: &mut NftTable, plan: &NetworkPlan) {
    for (address, protocol, port) in &plan.outside.spared {
        table.element(SERVICES, format!("{address} . {protocol} . {port}"), "accept");
    }
    for virtual_ip in plan.outside.addresses.iter().filter(|virtual_ip| virtual_ip.is_proxy && virtual_ip.is_translated)
    {
        table.chain("proxy".to_owned(), vec![format!("dnat to {}", plan.node.address)]);
        for port in &plan.outside.proxy_ports {
            table.element(SERVICES, format!("{} . tcp . {port}", virtual_ip.address), "goto proxy");
        }
    }
    for virtual_ip in plan.outside.addresses.iter().filter(|virtual_ip| virtual_ip.is_translated) {
        let Some(api) = virtual_ip.api else { continue };
        table.chain("api".to_owned(), vec![format!("meta l4proto tcp dnat to {api}")]);
        table.element(
            SERVICES,
            format!("{} . tcp . {}", virtual_ip.address, skein_netplan::virtual_ip::API_PORT),
            "goto api",
        );
    }
}

pub(super) fn add_host_ports(table: &mut NftTable, ports: &[HostPort]) {
    for HostPort { protocol, port, host_address, pod, pod_port } in ports {
        let mut name = format!("host-{protocol}-{port}");
        if let Some(address) = host_address.filter(|address| !address.is_unspecified()) {
            name = format!("{name}/{address}");
            table.element(SERVICES, format!("{address} . {protocol} . {port}"), format!("goto {name}"));
        } else {
            table.element(NODE_PORTS, format!("{protocol} . {port}"), format!("goto {name}"));
        }
        table.chain(name, vec![format!("meta l4proto {protocol} dnat to {pod}:{pod_port}")]);
    }
}

pub(super) fn add(table: &mut NftTable, plan: &NetworkPlan) {
    let relay = super::relay::without_far_lan_addresses(plan);
    for service in &plan.services {
        let local = plan.outside.address_of(&service.name);
        for port in &service.ports {
            PortChains::new(plan.node.cluster, service, port).add(table, local, &relay);
        }
    }
    add_confined(table, plan);
}

/// Such an address comes before all others of the cluster, also while its Service has no pods.
fn add_confined(table: &mut NftTable, plan: &NetworkPlan) {
    let mut rules = Vec::new();
    for service in plan.services.iter().filter(|service| service.is_address_confined) {
        let pods = plan.pods.iter().filter(|pod| pod.name.namespace() == service.name.namespace());
        let pods: Vec<Ipv4Addr> = pods.map(|pod| pod.address).collect();
        let Some((fixed, local)) = service.fixed_address.zip(service.address).filter(|_| !pods.is_empty()) else {
            continue;
        };
        for port in service.ports.iter().filter(|port| port.port == 0) {
            let name = format!("fixed-{}", key_of(service, port));
            // What arrives for the cluster IP untranslated is rejected.
            table.chain(name.clone(), vec![format!("fib daddr type != local dnat to {local}")]);
            rules.push(format!("ip daddr {fixed} ip saddr {} meta l4proto {} jump {name}", set(&pods), port.protocol));
        }
    }
    if let Some(dispatch) = table.chains.get_mut("dispatch").filter(|_| !rules.is_empty()) {
        dispatch.rules.insert(0, "jump confined".to_owned());
        table.chain("confined".to_owned(), rules);
    }
}

/// The chains that balance a Service's cluster IP over all its endpoints, without the entries that jump to them.
pub(super) fn spread(service: &PlannedService) -> NftTable {
    let mut table = NftTable::default();
    for port in &service.ports {
        let port = PortChains::new(Ipv4Net::default(), service, port);
        port.add_spread(&mut table, port.cluster_ip_prefix(), &port.all);
    }
    table
}

/// The suffix of a port's chain names.
pub(super) fn key_of(service: &PlannedService, port: &ServicePort) -> String {
    let number = if port.port == 0 { "any".to_owned() } else { port.port.to_string() };
    format!("{}/{}-{number}", service.name, port.protocol)
}

/// One port of a Service, while its chains are made.
struct PortChains<'a> {
    cluster: Ipv4Net,
    service: &'a PlannedService,
    port: &'a ServicePort,
    key: String,
    all: Vec<DnatTarget>,
    here: Vec<DnatTarget>,
}

/// An endpoint and its port. A port of `None` keeps the port that the client connected to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DnatTarget {
    address: Ipv4Addr,
    port: Option<u16>,
}

impl<'a> PortChains<'a> {
    fn new(cluster: Ipv4Net, service: &'a PlannedService, port: &'a ServicePort) -> Self {
        let targets = |fits: fn(&ServiceBackend) -> bool| -> Vec<DnatTarget> {
            let fitting = port.endpoints.iter().filter(|endpoint| fits(endpoint)).map(|endpoint| DnatTarget {
                address: endpoint.address,
                port: match (port.port, endpoint.port) {
                    (0, _) => None,
                    (requested, 0) => Some(requested),
                    (_, local) => Some(local),
                },
            });
            // In one order and each once, so that the same endpoints make the same text.
            BTreeSet::from_iter(fitting).into_iter().take(ENDPOINTS_LIMIT).collect()
        };
        Self {
            cluster,
            service,
            port,
            key: key_of(service, port),
            all: targets(|_| true),
            here: targets(|endpoint| endpoint.here),
        }
    }

    /// `local` is the Service's address on the LAN.
    fn add(&self, table: &mut NftTable, local: Option<Ipv4Addr>, relay: &RelayRole) {
        let Self { service, port, key, .. } = self;
        if port.port == 0 {
            self.add_inner(table, WHOLE, &format!("{}", port.protocol));
            if port.protocol == PortProtocol::Tcp {
                self.add_ping(table);
            }
            return;
        }
        let at = format!("{} . {}", port.protocol, port.port);
        self.add_inner(table, SERVICES, &at);
        for address in &service.external_addresses {
            // Only packets that matched no endpoint get this far.
            table.element(REJECTED, format!("{address} . {at}"), "goto no-endpoint");
        }
        let is_balanced = port.on_nodes || local.is_some();
        let outer = port.node_port.is_some() || is_balanced || !service.external_addresses.is_empty();
        if !outer || self.all.is_empty() {
            return;
        }
        self.add_outer(table, relay);
        for address in &service.external_addresses {
            table.element(SERVICES, format!("{address} . {at}"), format!("goto ext-{key}"));
        }
        if let Some(number) = port.node_port {
            table.element(NODE_PORTS, format!("{} . {number}", port.protocol), format!("goto ext-{key}"));
        }
        if is_balanced && !service.source_ranges.is_empty() {
            let ranges = set(Ipv4Net::aggregate(&service.source_ranges));
            let rules = vec![format!("ip saddr != {ranges} fib saddr type != local drop"), format!("goto ext-{key}")];
            table.chain(format!("lb-{key}"), rules);
        }
        let way = if service.source_ranges.is_empty() { "ext" } else { "lb" };
        if let Some(address) = local {
            table.element(SERVICES, format!("{address} . {at}"), format!("goto {way}-{key}"));
        }
        if port.on_nodes {
            table.element(NODE_PORTS, at, format!("goto {way}-{key}"));
        }
    }

    /// The chain prefix for the cluster IP.
    fn cluster_ip_prefix(&self) -> &'static str {
        match self.service.internal {
            EndpointScope::Cluster => "svc",
            EndpointScope::Local => "here",
        }
    }

    /// Adds the rules for the cluster IP.
    fn add_inner(&self, table: &mut NftTable, map: &'static str, at: &str) {
        let Some(address) = self.service.address else { return };
        let way = self.cluster_ip_prefix();
        let targets = if self.service.internal == EndpointScope::Local { &self.here } else { &self.all };
        if !targets.is_empty() {
            self.add_spread(table, way, targets);
            table.element(map, format!("{address} . {at}"), format!("goto {way}-{}", self.key));
            if let Some(fixed) = self.service.fixed_address.filter(|_| map == WHOLE) {
                // The host keeps its own ports, such as that of SSH.
                let name = format!("fixed-{}", self.key);
                if !self.service.is_address_confined {
                    table.element(WHOLE, format!("{fixed} . {at}"), format!("jump {name}"));
                }
                let unpublished = format!("fib saddr type != local {FROM_OUTSIDE} return");
                table.chain(name, vec![unpublished, format!("fib daddr type != local goto {way}-{}", self.key)]);
            }
        }
    }

    /// Passes `ping` to an endpoint, since scripts wait for a Compose service that way. Any endpoint will do.
    fn add_ping(&self, table: &mut NftTable) {
        let targets = if self.service.internal == EndpointScope::Local { &self.here } else { &self.all };
        let (Some(address), Some(target)) = (self.service.address, targets.first()) else { return };
        let chain = format!("ping-{}", self.key);
        table.element(WHOLE, format!("{address} . icmp"), format!("goto {chain}"));
        table.chain(chain, vec![format!("icmp type echo-request dnat to {}", target.address)]);
    }

    /// Adds the rules for external traffic to an address or port of this host.
    fn add_outer(&self, table: &mut NftTable, relay: &RelayRole) {
        let Self { service, key, cluster, .. } = self;
        self.add_spread(table, "svc", &self.all);
        let onwards = format!("meta mark set meta mark | {OUTSIDE} goto svc-{key}");
        let rules = match service.external {
            EndpointScope::Cluster if relay.services.contains(&service.name) => {
                self.add_relayed(table, relay, &onwards)
            }
            EndpointScope::Cluster => vec![onwards],
            EndpointScope::Local => {
                // Pods and the host itself are not outside: they reach every endpoint, at whichever address they ask.
                let mut rules =
                    vec![format!("ip saddr {cluster} goto svc-{key}"), format!("fib saddr type local {onwards}")];
                // The pods of one node meet the same firewall, so all of them are closed or none.
                let is_closed = self.port.endpoints.iter().any(|end| end.here && relay.is_closed(self.port, end));
                if !self.here.is_empty() && !is_closed {
                    self.add_spread(table, "here", &self.here);
                    rules.push(format!("goto here-{key}"));
                }
                rules
            }
        };
        table.chain(format!("ext-{key}"), rules);
    }

    /// Returns the rules of the outer chain. `onwards` leads the cluster's own connections to any endpoint.
    fn add_relayed(&self, table: &mut NftTable, relay: &RelayRole, onwards: &str) -> Vec<String> {
        let mut rules = vec![format!("fib saddr type local {onwards}")];
        let nodes = self.port.endpoints.iter().filter_map(|endpoint| relay.peer_of(endpoint.address));
        let node_addresses: Vec<&Ipv4Addr> = nodes.flatten().collect();
        if !node_addresses.is_empty() {
            rules.push(format!("ip saddr {} {onwards}", set(node_addresses)));
        }
        let is_served = |end: &&ServiceBackend| {
            if end.here { !relay.is_closed(self.port, end) } else { relay.allows(self.port, end) }
        };
        let served = self.port.endpoints.iter().filter(is_served);
        let served: BTreeSet<Ipv4Addr> = served.map(|endpoint| endpoint.address).collect();
        let relayed = |target: &DnatTarget| match relay.peer_of(target.address) {
            Some(_) => DnatTarget { address: alias_of(target.address), port: None },
            None => *target,
        };
        let targets: Vec<DnatTarget> =
            self.all.iter().filter(|target| served.contains(&target.address)).map(relayed).collect();
        if targets.is_empty() {
            // Among the rules for translation this means: leave it to the host, which has no such port.
            rules.push(format!("{FROM_OUTSIDE} accept"));
        } else {
            self.add_spread(table, "client", &targets);
            rules.push(format!("{FROM_OUTSIDE} goto client-{}", self.key));
        }
        rules.push(onwards.to_owned());
        rules
    }

    /// A chain that sends each new connection to one of the targets.
    fn add_spread(&self, table: &mut NftTable, way: &str, targets: &[DnatTarget]) {
        let (protocol, count) = (self.port.protocol, targets.len());
        let rules = match (self.service.affinity, targets) {
            (Some(time), _) => self.remembered(table, time, targets),
            (None, [only]) => vec![only.alone(protocol)],
            // The values of a map have all a port, or none.
            (None, [first, others @ ..]) if others.iter().any(|other| other.port.is_some() != first.port.is_some()) => {
                let ways = targets.iter().map(|target| {
                    let chain = format!("ep-{}/{target}", self.key);
                    table.chain(chain.clone(), vec![target.alone(protocol)]);
                    format!("goto {chain}")
                });
                vec![format!("numgen random mod {count} vmap {}", numbered(ways))]
            }
            (None, _) => {
                let map = numbered(targets.iter().map(|target| match target.port {
                    Some(port) => format!("{} . {port}", target.address),
                    None => target.address.to_string(),
                }));
                vec![format!("meta l4proto {protocol} dnat ip to numgen random mod {count} map {map}")]
            }
        };
        table.chain(format!("{way}-{}", self.key), rules);
    }

    /// Session affinity: a client keeps its endpoint while that exists, until the timeout.
    fn remembered(&self, table: &mut NftTable, time: Duration, targets: &[DnatTarget]) -> Vec<String> {
        let seconds = time.as_secs().max(1);
        let ways = targets.iter().map(|target| {
            let at = format!("{}/{target}", self.key);
            let memory = format!("aff-{seconds}-{at}");
            let declaration =
                format!("type ipv4_addr; flags dynamic,timeout; timeout {seconds}s; size {CLIENTS_LIMIT};");
            table.affinity_sets.insert(memory.clone(), declaration);
            let rules = vec![format!("update @{memory} {{ ip saddr }}"), target.alone(self.port.protocol)];
            table.chain(format!("ep-{at}"), rules);
            (format!("ip saddr @{memory} goto ep-{at}"), format!("goto ep-{at}"))
        });
        let (mut rules, ways): (Vec<String>, Vec<String>) = ways.unzip();
        rules.push(format!("numgen random mod {} vmap {}", targets.len(), numbered(ways)));
        rules
    }
}

impl DnatTarget {
    /// The rule that sends a connection here and nowhere else.
    fn alone(&self, protocol: PortProtocol) -> String {
        match self.port {
            Some(port) => format!("meta l4proto {protocol} dnat to {}:{port}", self.address),
            None => format!("meta l4proto {protocol} dnat to {}", self.address),
        }
    }
}

impl std::fmt::Display for DnatTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.port {
            Some(port) => write!(f, "{}-{port}", self.address),
            None => write!(f, "{}-any", self.address),
        }
    }
}

/// A map from the numbers that `numgen` draws.
fn numbered(values: impl IntoIterator<Item = String>) -> String {
    let all: Vec<String> =
        values.into_iter().enumerate().map(|(number, value)| format!("{number} : {value}")).collect();
    format!("{{ {} }}", all.join(", "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::plan::QualifiedName;

    #[test]
    fn no_client_is_led_to_a_closed_pod_on_this_node() {
        let pod = Ipv4Addr::new(10, 64, 1, 2);
        let endpoints = vec![ServiceBackend { address: pod, port: 80, here: true }];
        let port = ServicePort { protocol: PortProtocol::Tcp, port: 8080, node_port: None, on_nodes: true, endpoints };
        for (external, chain) in [(EndpointScope::Cluster, "goto client-"), (EndpointScope::Local, "goto here-")] {
            let service = PlannedService {
                name: QualifiedName::new("shop/web").unwrap(),
                address: None,
                fixed_address: None,
                is_address_confined: false,
                external_addresses: Vec::new(),
                ports: vec![port.clone()],
                internal: EndpointScope::Cluster,
                external,
                source_ranges: Vec::new(),
                affinity: None,
            };
            let serves_clients = |closed| {
                let relay = RelayRole { services: [service.name.clone()].into(), closed, ..RelayRole::default() };
                let mut table = NftTable::default();
                PortChains::new(Ipv4Net::default(), &service, &port).add_outer(&mut table, &relay);
                table.chains["ext-shop/web/tcp-8080"].rules.iter().any(|rule| rule.contains(chain))
            };
            assert!(serves_clients(BTreeSet::new()));
            assert!(!serves_clients([(pod, PortProtocol::Tcp, 8080)].into()));
        }
    }
}
