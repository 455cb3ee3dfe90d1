//! The packet filter's rules for cuts and delays between services. Nothing here acts.
//!
//! 1. The rules are in each host's forward hook. There a packet has the addresses of both pods, even if it was sent to a Service.
//! 2. While there is a fault, a pod's link carries nothing until its container has been identified. So no packet of a new or restarted
//!    container escapes a fault.
//! 3. A share of the packets is dropped only on the sender's host, so that they are not diced twice. A full cut holds on all hosts.
//! 4. A delayed packet is tagged on the receiver's host, and diverted as it leaves for the pod, after all address translation. It goes
//!    through a [looped device](crate::line::Line::looped), which loses the tag. Diverting there needs Linux 5.19.
//! 5. Each fault counts its packets, in a counter that outlasts changes of the rules.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::Ipv4Addr;

use skein_model::runtime::network::{POD_LINK_PREFIX, pod_link_name};

use crate::fault::{Direction, FaultKind, ServiceFault};

pub(super) const TABLE: &str = "ip lab-services";
const DELAY_TABLE: &str = "netdev lab-delays";
/// The major number of the traffic class that tags delayed packets.
const TAG_CLASS: &str = "1ab";

/// A container with an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) service: String,
    pub(super) host: usize,
    pub(super) address: Ipv4Addr,
}

type Addresses = BTreeSet<Ipv4Addr>;

pub(super) fn counter_name(fault_id: u16) -> String {
    format!("fault{fault_id}")
}

pub(super) fn device_name(fault_id: u16) -> String {
    format!("late{fault_id}")
}

/// The script for `nft` that gives a host these faults, each with its id.
pub(super) fn script(host: usize, faults: &[(u16, &ServiceFault)], endpoints: &[Endpoint]) -> String {
    let mut script = format!("add table {DELAY_TABLE}\ndelete table {DELAY_TABLE}\nadd table {TABLE}\n");
    if faults.is_empty() {
        return script + &format!("delete table {TABLE}\n");
    }
    let local =
        Addresses::from_iter(endpoints.iter().filter(|endpoint| endpoint.host == host).map(|local| local.address));
    let mut rules = hold_rules(&local);
    let mut diversions = String::new();
    for (id, fault) in faults {
        let _ = writeln!(script, "add counter {TABLE} {}", counter_name(*id));
        let flows = flows(fault, endpoints);
        rules.extend(flows.iter().filter_map(|(senders, receivers)| rule(*id, fault.kind, senders, receivers, &local)));
        if matches!(fault.kind, FaultKind::Delay { .. }) {
            let receivers = flows.iter().flat_map(|(_, receivers)| receivers & &local).collect();
            diversions += &diversion(*id, &receivers);
        }
    }
    let _ = writeln!(script, "add chain {TABLE} faults {{ type filter hook forward priority -10; }}");
    let _ = writeln!(script, "flush chain {TABLE} faults");
    script.extend(rules.iter().map(|rule| format!("add rule {TABLE} faults {rule}\n")));
    script + &diversions
}

/// A link is matched by its index, since a restarted container's new link has the old one's name.
fn hold_rules(local: &Addresses) -> Vec<String> {
    let known = Vec::from_iter(local.iter().map(|address| pod_link_name(*address))).join(", ");
    let rule = |side: &str| {
        let unless_known = if known.is_empty() { String::new() } else { format!("{side} != {{ {known} }} ") };
        format!("{side}name \"{POD_LINK_PREFIX}*\" {unless_known}drop")
    };
    vec![rule("iif"), rule("oif")]
}

/// The senders and receivers of each direction that a fault affects.
fn flows(fault: &ServiceFault, endpoints: &[Endpoint]) -> Vec<(Addresses, Addresses)> {
    let addresses = |is_meant: &dyn Fn(&String) -> bool| {
        Addresses::from_iter(endpoints.iter().filter(|endpoint| is_meant(&endpoint.service)).map(|meant| meant.address))
    };
    let first = addresses(&|service| fault.services.contains(service));
    // Services that share a pod share its side.
    let second = &addresses(&|service| fault.from.is_empty() || fault.from.contains(service)) - &first;
    match fault.kind {
        FaultKind::Cut(loss) if loss.direction == Some(Direction::In) => vec![(second, first)],
        FaultKind::Cut(loss) if loss.direction == Some(Direction::Out) => vec![(first, second)],
        _ => vec![(first.clone(), second.clone()), (second, first)],
    }
}

fn rule(id: u16, kind: FaultKind, senders: &Addresses, receivers: &Addresses, local: &Addresses) -> Option<String> {
    let counter = format!("counter name {}", counter_name(id));
    let (senders, receivers, action) = match kind {
        FaultKind::Cut(loss) => match loss.percent {
            Some(percent) => {
                (senders & local, receivers.clone(), format!("numgen random mod 100 < {percent} {counter} drop"))
            }
            None => (senders.clone(), receivers.clone(), format!("{counter} drop")),
        },
        _ => (senders.clone(), receivers & local, format!("{counter} meta priority set {TAG_CLASS}:{id:x}")),
    };
    let set = |addresses: &Addresses| Vec::from_iter(addresses.iter().map(Ipv4Addr::to_string)).join(", ");
    (!senders.is_empty() && !receivers.is_empty())
        .then(|| format!("ip saddr {{ {} }} ip daddr {{ {} }} {action}", set(&senders), set(&receivers)))
}

fn diversion(id: u16, receivers: &Addresses) -> String {
    let device = device_name(id);
    let mut script = format!("add table {DELAY_TABLE}\n");
    let _ = writeln!(
        script,
        "add chain {DELAY_TABLE} {device} {{ type filter hook ingress device {device} priority 0; policy drop; }}"
    );
    for address in receivers {
        let link = pod_link_name(*address);
        let _ =
            writeln!(script, "add chain {DELAY_TABLE} {link} {{ type filter hook egress device {link} priority 0; }}");
        let _ = writeln!(script, "add rule {DELAY_TABLE} {link} meta priority {TAG_CLASS}:{id:x} fwd to {device}");
        let _ = writeln!(script, "add rule {DELAY_TABLE} {device} ip daddr {address} fwd to {link}");
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::PacketLoss;

    /// `a` and `sidecar` share a pod on host 1, `b` is on host 2, and `c` on host 1.
    fn fault_rules(host: usize, services: &str, from: &[&str], loss: PacketLoss) -> Vec<String> {
        let endpoints = [("a", 1, 1), ("sidecar", 1, 1), ("b", 2, 2), ("c", 1, 3)].map(|(service, host, last)| {
            Endpoint { service: service.to_owned(), host, address: Ipv4Addr::new(10, 0, 0, last) }
        });
        let from = from.iter().map(|name| (*name).to_owned()).collect();
        let fault = ServiceFault { services: vec![services.to_owned()], from, kind: FaultKind::Cut(loss) };
        let script = script(host, &[(7, &fault)], &endpoints);
        script.lines().filter_map(|line| Some(line.split_once("ip saddr ")?.1.to_owned())).collect()
    }

    #[test]
    fn a_cut_separates_a_pod_from_all_others_on_every_host() {
        let expected = [
            "{ 10.0.0.1 } ip daddr { 10.0.0.2, 10.0.0.3 } counter name fault7 drop",
            "{ 10.0.0.2, 10.0.0.3 } ip daddr { 10.0.0.1 } counter name fault7 drop",
        ];
        assert_eq!(fault_rules(1, "a", &[], PacketLoss::default()), expected);
        assert_eq!(fault_rules(2, "a", &[], PacketLoss::default()), expected);
    }

    #[test]
    fn a_share_is_dropped_only_where_it_is_sent() {
        let loss = PacketLoss { direction: Some(Direction::In), percent: Some(20) };
        assert!(fault_rules(1, "a", &["b"], loss).is_empty());
        let expected = ["{ 10.0.0.2 } ip daddr { 10.0.0.1 } numgen random mod 100 < 20 counter name fault7 drop"];
        assert_eq!(fault_rules(2, "a", &["b"], loss), expected);
    }
}
