//! Conntrack cleanup. UDP flows never close, so a client that keeps sending would stay pinned to a removed endpoint.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use crate::netlink::{ASK, Connection, LIST, Message, find};
use crate::plan::{Plan, Protocol};

/// `IPCTNL_MSG_CT_GET` and `_DELETE`, with the number of connection tracking before them.
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
/// `nfgenmsg`: IPv4.
const HEAD: [u8; 4] = [2, 0, 0, 0];
/// `CTA_TUPLE_ORIG`, `_REPLY`, `CTA_STATUS`, `CTA_ZONE`, `CTA_ID`.
const ASKED: u16 = 1;
const ANSWERED: u16 = 2;
const STATUS: u16 = 3;
const ZONE: u16 = 18;
const ID: u16 = 12;
/// `IPS_DST_NAT`: the destination was translated.
const LED: u32 = 0x20;
const UDP: u8 = 17;

/// The endpoints of a plan that speak UDP: address and port, 0 for each port.
pub(crate) type Endpoints = BTreeSet<(Ipv4Addr, u16)>;

pub(crate) fn endpoints(plan: &Plan) -> Endpoints {
    let services =
        plan.services.iter().flat_map(|service| &service.ports).filter(|port| port.protocol == Protocol::Udp);
    let services = services.flat_map(|port| {
        port.endpoints
            .iter()
            .map(|end| (end.address, if end.port == 0 || port.port == 0 { port.port } else { end.port }))
    });
    let host =
        plan.host_ports.iter().filter(|port| port.protocol == Protocol::Udp).map(|port| (port.pod, port.pod_port));
    services.chain(host).collect()
}

/// Deletes flows to former endpoints. `cluster` is the range of pods and Services; other programs' DNAT flows are kept.
pub(crate) fn forget(cluster: Ipv4Net, endpoints: &Endpoints) -> io::Result<()> {
    let connection = Connection::open(NETLINK_NETFILTER)?;
    let mut stale = Vec::new();
    connection.ask(Message::new(GET, LIST, &HEAD), |_, body| {
        let Some(attributes) = body.get(HEAD.len()..) else { return };
        if Flow::read(attributes).is_some_and(|flow| flow.is_stale(cluster, endpoints)) {
            stale.push(deletion(attributes));
        }
    })?;
    for message in stale {
        match connection.ask(message, |_, _| {}) {
            // It ended by itself meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(())
}

/// A conntrack entry from one client to one endpoint.
#[derive(Debug, PartialEq, Eq)]
struct Flow {
    /// The original destination.
    asked: Ipv4Addr,
    /// The translated destination.
    end: (Ipv4Addr, u16),
}

impl Flow {
    /// Parses a UDP flow with DNAT.
    fn read(attributes: &[u8]) -> Option<Self> {
        let status = u32::from_be_bytes(*find(attributes, STATUS)?.first_chunk()?);
        let (_, asked, protocol, _) = tuple(find(attributes, ASKED)?)?;
        let (answers, _, _, port) = tuple(find(attributes, ANSWERED)?)?;
        (status & LED != 0 && protocol == UDP).then_some(Self { asked, end: (answers, port) })
    }

    fn is_stale(&self, cluster: Ipv4Net, endpoints: &Endpoints) -> bool {
        let (address, port) = self.end;
        let ours = cluster.contains(&self.asked) || cluster.contains(&address);
        ours && !endpoints.contains(&(address, port)) && !endpoints.contains(&(address, 0))
    }
}

/// Source, destination, protocol and source port of one direction.
fn tuple(attributes: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr, u8, u16)> {
    let (ip, protocol) = (find(attributes, 1)?, find(attributes, 2)?);
    let address = |kind| Some(Ipv4Addr::from(*find(ip, kind)?.first_chunk::<4>()?));
    let port = u16::from_be_bytes(*find(protocol, 2)?.first_chunk()?);
    Some((address(1)?, address(2)?, *find(protocol, 1)?.first()?, port))
}

/// The message that deletes exactly this flow, and not a successor with the same tuple.
fn deletion(attributes: &[u8]) -> Message {
    let mut message = Message::new(DELETE, ASK, &HEAD);
    for kind in [ASKED, ZONE, ID] {
        match find(attributes, kind) {
            // It is given back as it came.
            Some(value) if kind == ASKED => message.nest(kind, |inside| inside.raw(value)),
            Some(value) => message.put(kind, value),
            None => {}
        }
    }
    message
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn flow(asked: &str, end: &str, status: u32) -> Vec<u8> {
        let mut message = Message::new(0, 0, &[]);
        let mut direction = |kind, source: &str, destination: &str, port: u16| {
            message.nest(kind, |tuple| {
                tuple.nest(1, |ip| {
                    ip.put(1, &source.parse::<Ipv4Addr>().unwrap().octets());
                    ip.put(2, &destination.parse::<Ipv4Addr>().unwrap().octets());
                });
                tuple.nest(2, |protocol| {
                    protocol.put(1, &[UDP]);
                    protocol.put(2, &port.to_be_bytes());
                });
            });
        };
        direction(ASKED, "10.99.0.9", asked, 40_000);
        direction(ANSWERED, end, "10.99.0.9", 8080);
        message.put(STATUS, &status.to_be_bytes());
        message.finish().split_off(16)
    }

    #[test]
    fn only_flows_of_ours_that_lead_to_no_endpoint_are_stale() {
        let cluster = "10.64.0.0/11".parse().unwrap();
        let endpoints = Endpoints::from([("10.64.1.2".parse().unwrap(), 8080), ("10.64.1.4".parse().unwrap(), 0)]);
        let stale = |asked, end| Flow::read(&flow(asked, end, LED)).unwrap().is_stale(cluster, &endpoints);
        assert!(stale("10.95.0.10", "10.64.1.3"));
        // A host port, a hand-written endpoint on the LAN.
        assert!(stale("10.99.0.1", "10.64.1.3"));
        assert!(stale("10.95.0.10", "10.99.0.7"));
        assert!(!stale("10.95.0.10", "10.64.1.2"));
        assert!(!stale("10.95.0.10", "10.64.1.4"));
        // Docker's own.
        assert!(!stale("10.99.0.1", "172.17.0.2"));
        // Straight to a pod.
        assert_eq!(Flow::read(&flow("10.64.1.3", "10.64.1.3", 0)), None);
    }
}
