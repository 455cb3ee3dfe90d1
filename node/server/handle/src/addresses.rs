//! Which addresses this machine has, and which of them others can use.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use skein_gossip::NodeId;
use skein_net::is_container_bridge;
use skein_netplan::public::HomeNetworks;

/// Maximum addresses that are remembered of one peer.
pub const MAX_ADDRESSES: usize = 16;

/// Where peers were last known to be.
pub type AddressBook = BTreeMap<NodeId, Vec<SocketAddr>>;

/// This node's addresses, resolved on each call because a laptop can change networks.
#[derive(Debug, Clone)]
pub struct LocalAddresses {
    listen: SocketAddr,
    api: SocketAddr,
    advertise: Vec<SocketAddr>,
}

impl LocalAddresses {
    pub fn new(listen: SocketAddr, api: SocketAddr, advertise: Vec<SocketAddr>) -> Self {
        LocalAddresses { listen, api, advertise }
    }

    /// Peer addresses, preferred first; at most [`MAX_ADDRESSES`].
    pub fn peers(&self) -> Vec<SocketAddr> {
        let mut all = if self.advertise.is_empty() { with_links(self.listen) } else { self.advertise.clone() };
        all.truncate(MAX_ADDRESSES);
        all
    }

    /// API addresses, preferred first.
    pub fn api(&self) -> Vec<SocketAddr> {
        reachable(self.api)
    }
}

/// The addresses at which others reach a socket that listens on `listen`: itself, or those of all interfaces when it
/// listens on all of them. Addresses of container bridges are left out: every machine has the same ones. The one to
/// prefer comes first.
#[must_use]
pub fn reachable(listen: SocketAddr) -> Vec<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return vec![listen];
    }
    let mut addresses = of_interfaces(|address| is_global_enough(address) && (listen.is_ipv6() || address.is_ipv4()));
    // Link-local addresses come last, since others may not be on that link.
    addresses.sort_by_key(|address| (matches!(address, IpAddr::V4(v4) if v4.is_link_local()), *address));
    addresses.dedup();
    if addresses.is_empty() {
        // A machine without a network still talks to itself.
        addresses.push(IpAddr::from([127, 0, 0, 1]));
    }
    addresses.into_iter().map(|address| SocketAddr::new(address, listen.port())).collect()
}

/// The same for peers, which can also reach an unconfigured machine by its IPv6 link-local address on any shared link.
fn with_links(listen: SocketAddr) -> Vec<SocketAddr> {
    let mut all = reachable(listen);
    let given = |ip| matches!(ip, IpAddr::V4(v4) if !v4.is_link_local() && !v4.is_loopback());
    if listen.ip() == Ipv4Addr::UNSPECIFIED && !all.iter().any(|address| given(address.ip())) {
        let links = of_interfaces(|ip| matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local()));
        all.extend(links.into_iter().map(|ip| SocketAddr::new(ip, listen.port())));
        let loopback = |address: &SocketAddr| address.ip().is_loopback();
        if !all.iter().all(loopback) {
            all.retain(|address| !loopback(address));
        }
    }
    all
}

/// The addresses of this machine that are `wanted`, without those of container bridges.
fn of_interfaces(wanted: impl Fn(IpAddr) -> bool) -> Vec<IpAddr> {
    with_interfaces().map(|(_, address)| address).filter(|address| wanted(*address)).collect()
}

/// All of those, each after the name of its interface.
fn with_interfaces() -> impl Iterator<Item = (String, IpAddr)> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    interfaces.filter(|interface| !is_container_bridge(&interface.interface_name)).filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let ip = v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))?;
        Some((interface.interface_name, ip))
    })
}

/// The home networks that this machine is in. Without a list of its interfaces there are none.
pub fn home_networks() -> HomeNetworks {
    let mut by_interface: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for (interface, address) in with_interfaces() {
        // A second IPv4 address may be listed as eth0:1.
        let name = interface.split(':').next().unwrap_or(&interface);
        by_interface.entry(name.to_owned()).or_default().push(address);
    }
    HomeNetworks::of(by_interface.values().map(Vec::as_slice))
}

fn is_global_enough(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_unspecified(),
        // A link-local address means nothing without its interface.
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unspecified() && (v6.segments()[0] & 0xffc0) != 0xfe80,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_socket_on_one_address_is_reached_there() {
        let listen = "10.1.2.3:7311".parse().unwrap();
        assert_eq!(reachable(listen), [listen]);
    }

    #[test]
    fn a_socket_on_all_addresses_is_reached_at_some_real_one() {
        let all = reachable("0.0.0.0:7311".parse().unwrap());
        assert!(!all.is_empty());
        assert!(all.iter().all(|address| !address.ip().is_unspecified() && address.port() == 7311), "{all:?}");
    }
}
