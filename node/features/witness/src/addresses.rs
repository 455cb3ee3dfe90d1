//! The addresses at which a witness would be lost together with one of the two machines.

use std::net::IpAddr;

use ipnet::IpNet;
use nix::sys::socket::SockaddrStorage;
use skein_handle::Handle;
use skein_net::is_container_bridge;

/// What has an address. The message is part of a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Owner {
    #[error("this very machine")]
    Machine,
    #[error("a container of this machine")]
    Container,
    #[error("a pod or a Service of the cluster")]
    Cluster,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("{0} is the address of {1}, and a witness must outlive either machine")]
    Own(IpAddr, Owner),
    #[error("this machine's addresses cannot be read: {0}")]
    Unknown(#[from] nix::Error),
}

/// Refuses the addresses of this machine and of what runs in the cluster. The other machine checks its own.
pub(crate) fn check(handle: &Handle, addresses: &[IpAddr]) -> Result<(), AddressError> {
    let mut own = Vec::new();
    if let Some(plan) = handle.network.borrow().plan() {
        own.push((IpNet::V4(plan.node.cluster), Owner::Cluster));
        own.extend(plan.outside.addresses.iter().map(|it| (IpAddr::V4(it.address).into(), Owner::Cluster)));
    }
    for interface in nix::ifaddrs::getifaddrs()? {
        let Some(address) = interface.address.as_ref().and_then(ip_of) else { continue };
        own.push((address.into(), Owner::Machine));
        let mask =
            interface.netmask.as_ref().and_then(ip_of).filter(|_| is_container_bridge(&interface.interface_name));
        // A mask with holes describes no network.
        own.extend(mask.and_then(|mask| IpNet::with_netmask(address, mask).ok()).map(|net| (net, Owner::Container)));
    }
    let found = addresses.iter().find_map(|address| Some(AddressError::Own(*address, owner(&own, *address)?)));
    found.map_or(Ok(()), Err)
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
}

fn owner(own: &[(IpNet, Owner)], address: IpAddr) -> Option<Owner> {
    let address = address.to_canonical();
    if address.is_loopback() || address.is_unspecified() {
        return Some(Owner::Machine);
    }
    own.iter().find(|(network, _)| network.contains(&address)).map(|(_, owner)| *owner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn own_addresses_are_found_in_any_form() {
        let own =
            [("10.32.0.0/12".parse().unwrap(), Owner::Cluster), ("192.0.2.1/32".parse().unwrap(), Owner::Machine)];
        let of = |address: &str| owner(&own, address.parse().unwrap());
        for address in ["127.0.0.9", "::1", "0.0.0.0", "192.0.2.1", "::ffff:192.0.2.1"] {
            assert_eq!(of(address), Some(Owner::Machine), "{address}");
        }
        assert_eq!([of("10.33.0.4"), of("192.0.2.2")], [Some(Owner::Cluster), None]);
    }
}
