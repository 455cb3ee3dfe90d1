//! What a node that the internet reaches offers there.
//!
//! 1. In a cluster of several sites, a node is *public* if it has a global address, or another site has dialled it at one. In a cluster
//!    of one site nothing changes: a classroom's machines may all have global addresses, and so may their visitors.
//! 2. A public node is *guarded*. Visitors with global addresses get its port for peers, the Ingresses' hosts with public names, and the
//!    Services that say `skein.dev/public: "true"`. Otherwise renting a server would publish all that the home has.
//! 3. A node that does not know its cluster yet counts as one of several sites, so that there is no moment in which it is open.
//! 4. A node that joined with an earlier release may be serving the internet on purpose. It goes on until its label says otherwise.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

/// The label of a Node that chooses what it offers: `guarded`, `api` or `open`.
pub const LABEL: &str = "skein.dev/internet";
/// Where a Node object has that label.
pub const LABEL_LEAF: &str = "metadata.labels[\"skein.dev/internet\"]";
/// The annotation by which a Service or an Ingress is offered to the internet, `"true"`, or is not, `"false"`.
pub const ANNOTATION: &str = "skein.dev/public";

/// The ranges that the internet does not route. Carriers' NATs share one with VPNs such as Tailscale.
pub const PRIVATE_RANGES: [Ipv4Net; 7] = [
    Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];

/// Domains that no public authority certifies (RFCs 2606, 6761, 6762, 8375), and those that home routers use.
const PRIVATE_DOMAINS: [&str; 15] = [
    "arpa",
    "corp",
    "example",
    "example.com",
    "example.net",
    "example.org",
    "fritz.box",
    "home",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "test",
];

/// What a node offers visitors with global addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Offer {
    /// All that it offers a LAN: it is not public, or its label says `open`.
    #[default]
    All,
    /// The same, only because it joined with an earlier release.
    AllAsBefore,
    /// What is meant for the internet.
    Guarded,
    /// That and the API.
    GuardedWithApi,
}

impl Offer {
    /// The offer of a node with this [`LABEL`]. A label that is misspelled guards.
    #[must_use]
    pub fn of(label: Option<&str>, is_public: bool, joined_earlier: bool) -> Self {
        match label {
            Some("open") => Offer::All,
            Some("api") => Offer::GuardedWithApi,
            Some(_) => Offer::Guarded,
            None if !is_public => Offer::All,
            None if joined_earlier => Offer::AllAsBefore,
            None => Offer::Guarded,
        }
    }

    /// Whether only what is meant for the internet is served there.
    #[must_use]
    pub fn is_guarded(self) -> bool {
        matches!(self, Offer::Guarded | Offer::GuardedWithApi)
    }
}

/// Whether an address is one of the internet.
#[must_use]
pub fn is_global(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => !PRIVATE_RANGES.iter().any(|range| range.contains(&v4)),
        IpAddr::V6(v6) => {
            !(v6.is_loopback() || v6.is_unspecified() || v6.is_unique_local() || v6.is_unicast_link_local())
        }
    }
}

/// Whether a public authority would certify a host.
#[must_use]
pub fn is_public_name(host: &str) -> bool {
    let is_in = |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    host.contains('.') && !PRIVATE_DOMAINS.into_iter().any(is_in)
}

/// Whether an Ingress's host is meant for the internet, going by its name. Names such as `nas.192-168-1-5.sslip.io` lead into a LAN,
/// and those below `ts.net` into a VPN.
#[must_use]
pub fn is_for_internet(host: &str) -> bool {
    let parts: Vec<&str> = host.split(['.', '-']).collect();
    let spells_private = |four: &[&str]| four.join(".").parse().is_ok_and(|address| !is_global(IpAddr::V4(address)));
    is_public_name(host) && !host.ends_with(".ts.net") && !parts.windows(4).any(spells_private)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_addresses_of_the_internet_are_global() {
        for private in [
            "10.1.2.3",
            "100.100.0.1",
            "172.31.0.1",
            "192.168.1.1",
            "127.0.0.1",
            "::ffff:10.0.0.1",
            "fd00::1",
            "fe80::1",
        ] {
            assert!(!is_global(private.parse().unwrap()), "{private}");
        }
        for global in ["203.0.113.9", "172.32.0.1", "100.128.0.1", "::ffff:203.0.113.9", "2001:db8::1"] {
            assert!(is_global(global.parse().unwrap()), "{global}");
        }
    }

    #[test]
    fn a_name_that_leads_into_a_lan_is_not_for_the_internet() {
        let private = [
            "",
            "nas",
            "nas.local",
            "*.home.arpa",
            "nas.192-168-1-5.sslip.io",
            "a.10.0.0.7.nip.io",
            "nas.tail1.ts.net",
        ];
        assert_eq!(private.into_iter().find(|host| is_for_internet(host)), None);
        assert!(["shop.skein.dev", "*.skein.dev", "203-0-113-9.sslip.io"].into_iter().all(is_for_internet));
    }

    #[test]
    fn a_label_decides_and_without_one_only_a_new_public_node_is_guarded() {
        let offers = |label| {
            [(false, false), (true, false), (true, true)].map(|(public, earlier)| Offer::of(label, public, earlier))
        };
        assert_eq!(offers(None), [Offer::All, Offer::Guarded, Offer::AllAsBefore]);
        assert_eq!(offers(Some("open")), [Offer::All; 3]);
        assert_eq!(offers(Some("api")), [Offer::GuardedWithApi; 3]);
        assert_eq!(offers(Some("opne")), [Offer::Guarded; 3]);
    }
}
