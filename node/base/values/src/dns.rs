//! The annotations by which Services are found: names in the cluster's DNS, and fixed addresses.

use std::net::IpAddr;

/// The annotation of a Service with the shared networks in which it has its names too, separated by commas.
pub const NETWORKS_ANNOTATION: &str = "skein.dev/networks";
/// The most shared networks of a Service.
pub const MAX_NETWORKS: usize = 16;
/// The annotation of a Service that passes all ports with a further IPv4 address, at which pods and nodes reach it alike.
pub const FIXED_ADDRESS_ANNOTATION: &str = "skein.dev/fixed-address";
/// The annotation in which the API notes what a namespace's user has asked for in a Service or an Ingress.
pub const CONFINED_ANNOTATION: &str = "tenancy.skein.dev/confined";
/// The annotation of a pod with the servers that resolve names outside the cluster for it, separated by commas.
pub const UPSTREAMS_ANNOTATION: &str = "skein.dev/dns-upstreams";
/// The most upstream servers of a pod, as in the C library.
const MAX_UPSTREAMS: usize = 3;

/// Upstream servers that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("must be at most {} IP addresses, separated by commas", MAX_UPSTREAMS)]
pub struct UpstreamsError;

/// The entries of a list with commas.
pub fn listed(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Reads [`UPSTREAMS_ANNOTATION`].
///
/// # Errors
/// When one is no address, or there are too many.
pub fn upstreams(text: &str) -> Result<Vec<IpAddr>, UpstreamsError> {
    let all: Option<Vec<IpAddr>> = listed(text).map(|entry| entry.parse().ok()).collect();
    all.filter(|all| all.len() <= MAX_UPSTREAMS).ok_or(UpstreamsError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstream_servers_are_a_few_addresses() {
        assert_eq!(upstreams("192.0.2.1, fd00::1").map(|all| all.len()), Ok(2));
        assert_eq!(upstreams("dns.example"), Err(UpstreamsError));
        assert_eq!(upstreams(&"192.0.2.1,".repeat(4)), Err(UpstreamsError));
    }
}
