//! The published ports that get no clients, because their pod's node lacks the [guard of its project's home](crate::home_guard).

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skein_values::compose::WORKLOAD_LABEL;

use super::{AttachedPod, PlanInputs};
use crate::endpoints::NameIn;
use crate::guard::{FirewallStatus, PublishedPort};
use crate::plan::{HostPort, PlannedService, PortProtocol};
use crate::relay::{containing, published_ports};
use crate::service::ServiceSpec;

/// See [`RelayRole::closed`](crate::plan::RelayRole::closed). `peers` has each peer's report by its subnet.
pub(super) fn of_services(
    services: &BTreeMap<NameIn, PlannedService>,
    peers: &BTreeMap<Ipv4Net, &FirewallStatus>,
    from: &PlanInputs<'_>,
) -> BTreeSet<(Ipv4Addr, PortProtocol, u16)> {
    let mut closed = BTreeSet::new();
    for (name, service) in services {
        let needs_guard = || from.endpoints.spec(name).is_some_and(ServiceSpec::needs_home_guard);
        let Some(home) = from.homes.get(&name.0).filter(|_| needs_guard()) else { continue };
        for pod in from.endpoints.for_service(name) {
            let Some(node) = pod.node.as_deref() else { continue };
            let firewall = if node == from.node_name {
                Some(&*from.host.firewall)
            } else {
                containing(peers, pod.address).copied()
            };
            let Some(firewall) = firewall else { continue };
            for port in &service.ports {
                let backends = port.endpoints.iter().filter(|backend| backend.address == pod.address);
                let is_unguarded = backends
                    .flat_map(|backend| published_ports(port, backend))
                    .filter(|entry| port.on_nodes || port.node_port == Some(entry.published))
                    .any(|entry| home.guard_missing_on(node, firewall, entry).is_some());
                closed.extend(is_unguarded.then_some((pod.address, port.protocol, port.port)));
            }
        }
    }
    closed
}

/// A local pod's host ports, less the closed ones. A port on one address has never been the home's, unless the pod runs there.
pub(super) fn open_host_ports(pod: &AttachedPod, from: &PlanInputs<'_>) -> Vec<HostPort> {
    // The pod of `compose run` has no workload, and does not move. A pod has its ports before its labels are known here.
    let is_exempt = || {
        from.endpoints.get(&pod.name).is_some_and(|facts| !facts.labels.contains_key(WORKLOAD_LABEL))
            || from.endpoints.has_public_service(&pod.name)
    };
    let is_from_compose = pod.has_docker_dns;
    let home = from.homes.get(&pod.name.0).filter(|_| is_from_compose && !is_exempt());
    let is_open = |port: &&HostPort| {
        let entry = PublishedPort { protocol: port.protocol, published: port.port, target: port.pod_port };
        port.host_address.is_some_and(|address| !address.is_unspecified())
            || home.is_none_or(|home| home.guard_missing_on(from.node_name, &from.host.firewall, entry).is_none())
    };
    pod.host_ports.iter().filter(is_open).cloned().collect()
}
