//! The desired state of one node's pod network. skein-model computes it, and this crate applies it.

mod key;

pub use skein_netplan::plan::*;

pub use self::key::SecretKey;

/// Where Docker's containers find their DNS server. Many configurations of nginx and HAProxy have the address written in them.
pub(crate) const DOCKER_DNS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 11);
