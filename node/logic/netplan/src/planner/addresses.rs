//! This node's part in the virtual IPs: where each leads, and how well the node would serve it.
//!
//! - A node does not hold the Ingress address if something else uses its port 80 or 443. It does not hold the API address if its API
//!   listens on another network, and its kubeconfigs then use its own address.
//! - If a firewall blocks the Ingress or API port, the address moves to another node within 15 s. A firewall that blocks only clients is
//!   not detected.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::{PlanInputs, handover};
use crate::arp::ArpState;
use crate::endpoints::{NameIn, ReachabilityObstacle};
use crate::plan::{EndpointScope, HolderPenalty, PlannedService, RelayRole, ServiceBackend, ServicePort, VirtualIp};

/// How a node is linked with its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Connectivity {
    /// Whether it is on a side without a majority.
    pub lacks_majority: bool,
    /// Whether it loses packets to most peers, and so most likely to clients too.
    pub has_lossy_link: bool,
}

/// An address, and what lies before each Service behind it.
type AddressEntry = (VirtualIp, Vec<Option<ReachabilityObstacle>>);

pub(super) fn plan(
    services: &BTreeMap<NameIn, PlannedService>,
    relay: &RelayRole,
    from: &PlanInputs<'_>,
) -> Vec<VirtualIp> {
    let unused = |address: &Ipv4Addr| -> AddressEntry {
        let is_taken = matches!(from.observed.arp_states.get(address), Some(ArpState::Taken(_)));
        (VirtualIp { is_translated: !is_taken, ..VirtualIp::new(*address) }, Vec::new())
    };
    let mut all: BTreeMap<Ipv4Addr, AddressEntry> = BTreeMap::new();
    let needed = &from.exposure.proxy_ports;
    if let Some(address) = from.exposure.lan.ingress.filter(|_| !needed.is_empty()) {
        let (virtual_ip, obstacles) = all.entry(address).or_insert_with_key(unused);
        virtual_ip.is_proxy = true;
        let is_open = |port: &u16| {
            from.observed.proxy_ports.contains(port) && !from.host.firewall.closed_proxy_ports.contains(port)
        };
        virtual_ip.can_serve = needed.iter().all(|(_, port)| is_open(port));
        virtual_ip.is_translated &= virtual_ip.can_serve;
        if needed.iter().any(|(_, port)| from.closed_ports.contains(port)) {
            // One more, so that it is worse than any node whose ports are open.
            obstacles.resize(from.proxied.len() + 1, Some(ReachabilityObstacle::Unreachable));
        } else {
            obstacles.extend(from.proxied.iter().map(|name| proxy_obstacle(name, from)));
        }
    }
    for (name, address) in &from.exposure.lan.services {
        let Some(service) = services.get(name) else { continue };
        let (virtual_ip, obstacles) = all.entry(*address).or_insert_with_key(unused);
        virtual_ip.services.push(service.name.clone());
        // Without any pod the address stays where it is, and rejects.
        let reaches_pod = |port: &ServicePort| {
            let is_reached = |end: &ServiceBackend| {
                (end.here && !relay.is_closed(port, end))
                    || (service.external == EndpointScope::Cluster && relay.allows(port, end))
            };
            // A port that is closed on every node must not take the address from the project's other ports.
            port.endpoints.iter().all(|end| relay.is_closed(port, end)) || port.endpoints.iter().any(is_reached)
        };
        virtual_ip.can_serve &= service.ports.iter().all(reaches_pod);
        if service.external == EndpointScope::Local {
            handover::add_service(virtual_ip, name, from);
        }
        obstacles.push(from.endpoints.least_obstacle(name));
    }
    if let Some(address) = from.exposure.lan.api.filter(|address| from.api.is_some() || all.contains_key(address)) {
        let (virtual_ip, obstacles) = all.entry(address).or_insert_with_key(unused);
        virtual_ip.api = from.api;
        let is_closed = from.api.is_none_or(|api| from.closed_ports.contains(&api.port()));
        obstacles.push(is_closed.then_some(ReachabilityObstacle::Unreachable));
    }
    for (address, (virtual_ip, _)) in
        all.iter_mut().filter(|(_, (virtual_ip, _))| !virtual_ip.is_proxy && virtual_ip.api.is_none())
    {
        let behind = from.exposure.lan.services.iter().filter(|(_, assigned)| *assigned == address);
        virtual_ip.penalty.lacks_pod = are_single_pods_elsewhere(behind.filter_map(|(name, _)| services.get(name)));
    }
    all.into_values().map(|entry| ranked(entry, from.connectivity)).collect()
}

/// What lies between this node's proxy and a Service.
fn proxy_obstacle(service: &NameIn, from: &PlanInputs<'_>) -> Option<ReachabilityObstacle> {
    let is_barred =
        from.endpoints.for_service(service).all(|endpoint| from.endpoints.is_barred_from_proxy(service, &endpoint));
    if is_barred { Some(ReachabilityObstacle::Unreachable) } else { from.endpoints.least_obstacle(service) }
}

/// Whether these Services have pods, one at most each, and none here. With more replicas no node would be right, and moving the address
/// would only break connections.
fn are_single_pods_elsewhere<'a>(services: impl Iterator<Item = &'a PlannedService>) -> bool {
    let mut served = services.flat_map(|service| &service.ports).filter(|port| !port.endpoints.is_empty()).peekable();
    served.peek().is_some()
        && served.all(|port| port.endpoints.len() == 1 && port.endpoints.iter().all(|end| !end.here))
}

fn ranked((mut address, obstacles): AddressEntry, connectivity: Connectivity) -> VirtualIp {
    let Connectivity { lacks_majority, has_lossy_link } = connectivity;
    let unreached = obstacles.iter().filter(|obstacle| **obstacle == Some(ReachabilityObstacle::Unreachable)).count();
    let is_lossy = has_lossy_link || obstacles.contains(&Some(ReachabilityObstacle::Loss));
    address.penalty = HolderPenalty {
        unreached: u8::try_from(unreached).unwrap_or(u8::MAX),
        lacks_majority,
        is_lossy,
        ..address.penalty
    };
    // A majority that it does not hear may serve the same clients.
    address.can_serve &= !(lacks_majority && unreached > 0 && unreached == obstacles.len());
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_count_before_the_majority() {
        let rank = |obstacle, lacks_majority| {
            let entry = (VirtualIp::new(Ipv4Addr::new(192, 168, 1, 240)), vec![obstacle]);
            ranked(entry, Connectivity { lacks_majority, has_lossy_link: false })
        };
        let unreachable = Some(ReachabilityObstacle::Unreachable);
        let order = [
            rank(None, false),
            rank(Some(ReachabilityObstacle::Loss), false),
            rank(None, true),
            rank(unreachable, false),
        ];
        assert!(order.is_sorted_by(|better, worse| better.penalty < worse.penalty));
        assert!(order.iter().all(|address| address.can_serve));
        assert!(!rank(unreachable, true).can_serve);
    }
}
