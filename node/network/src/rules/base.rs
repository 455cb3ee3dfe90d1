//! The static part of the table: DNAT dispatch, SNAT and rejects.

use crate::plan::{DEVICE, GATEWAY, Node};

use super::Table;

/// Set on packets that came from outside to a port of this host and may go on to any node.
pub(super) const OUTSIDE: &str = "0x00400000";

pub(super) fn add(table: &mut Table, node: &Node) {
    let Node { address, subnet, services, names_port, .. } = node;
    let rules = |all: &[&str]| -> Vec<String> { all.iter().map(|rule| (*rule).to_owned()).collect() };

    // Before Docker's own chains (-100), so that a port of ours is never theirs.
    table.hook("nat-pre", "nat hook prerouting priority -101", rules(&["jump dispatch"]));
    table.hook("nat-out", "nat hook output priority -101", rules(&["jump dispatch"]));
    let mut dispatch =
        rules(&["ip daddr . meta l4proto . th dport vmap @services", "ip daddr . meta l4proto vmap @whole"]);
    if *names_port != 53 {
        dispatch.extend(
            ["udp", "tcp"].map(|way| format!("ip daddr {GATEWAY} {way} dport 53 dnat to {GATEWAY}:{names_port}")),
        );
    }
    // Pods send DNS queries there, even if a Service has the host's port 53.
    dispatch.push(format!("ip daddr {GATEWAY} return"));
    dispatch.extend(rules(&["fib daddr type local meta l4proto . th dport vmap @nodeports"]));
    table.chain("dispatch".to_owned(), dispatch);

    let source = vec![
        // Hairpin: a pod that reaches itself through a Service would not recognize the reply.
        format!("ct status dnat ip saddr . ip daddr @loops snat to {address}"),
        // Replies to `localhost` clients must come back to this host.
        format!("ip saddr 127.0.0.0/8 oifname \"sk*\" snat to {address}"),
        // The other end of the tunnel drops what is not from this node's subnet.
        format!("oifname \"{DEVICE}\" ip saddr != {subnet} snat to {address} fully-random"),
        // An endpoint that is not a pod would otherwise reply to the client directly.
        format!("meta mark & {OUTSIDE} == {OUTSIDE} oifname != \"sk*\" oifname != \"lo\" masquerade fully-random"),
        // Pod addresses are not routable outside the cluster.
        format!("ip saddr {subnet} oifname != \"sk*\" oifname != \"lo\" masquerade fully-random"),
    ];
    table.hook("nat-post", "nat hook postrouting priority 99", source);

    // These packets matched no endpoint. TCP gets a reset, since programs can take a second to act on an ICMP error.
    let refuse = vec![
        format!("ip daddr {services} goto no-endpoint"),
        "ip daddr . meta l4proto . th dport vmap @refused".to_owned(),
    ];
    table.hook("refuse-fwd", "filter hook forward priority -1", refuse.clone());
    table.hook("refuse-out", "filter hook output priority -1", refuse);
    table.chain(
        "no-endpoint".to_owned(),
        rules(&["meta l4proto tcp reject with tcp reset", "reject with icmp port-unreachable"]),
    );
    // Answers to `localhost` come in by the pods' links, so the kernel lets such addresses in there. Nothing else may use that.
    let answers = "iifname != \"lo\" ip daddr 127.0.0.0/8 ct state != { established, related } drop";
    table.hook("guard-in", "filter hook input priority -1", rules(&[answers]));

    // Packets between pods pass here. The node itself does not, so its probes reach every pod.
    let isolated = |address: &str, map: &str| {
        rules(&[
            "ct state established,related accept",
            "ip saddr . ip daddr @loops accept",
            &format!("ip {address} vmap @{map}"),
        ])
    };
    table.hook("policy-out", "filter hook forward priority -6", isolated("saddr", super::EGRESS));
    table.hook("policy-in", "filter hook forward priority -5", isolated("daddr", super::INGRESS));
    table.chain("denied".to_owned(), rules(&["reject with icmp admin-prohibited"]));
}
