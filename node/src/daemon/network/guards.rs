//! Keeps this node's [firewall report](FirewallStatus) up to date.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use skein_net::is_container_bridge;
use skein_netplan::guard::{FirewallRuleset, FirewallStatus};
use skein_network::owner_rules::{HostNetwork, OwnerRules};
use tracing::{debug, warn};

/// The most addresses in a report. From its other addresses, this host gets no response from its own pods through other nodes.
const MAX_ADDRESSES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct PortGuards {
    status: Arc<FirewallStatus>,
    /// See [`OwnerRules::docker_user_ports`].
    docker_user_ports: BTreeSet<u16>,
    /// See [`HostCapabilities::confirmed_rules`](skein_netplan::planner::HostCapabilities::confirmed_rules).
    confirmed_rules: Option<Arc<FirewallRuleset>>,
    /// Whether the owner's rules were read since skein's own were last checked.
    is_unconfirmed: bool,
}

impl PortGuards {
    pub(super) fn status(&self) -> Arc<FirewallStatus> {
        Arc::clone(&self.status)
    }

    pub(super) fn confirmed_rules(&self) -> Option<Arc<FirewallRuleset>> {
        self.confirmed_rules.clone()
    }

    /// Notes the result of a check of skein's own rules. Returns whether the confirmed rules have changed.
    pub(super) fn confirm(&mut self, was_intact: bool) -> bool {
        let is_confirmed = std::mem::take(&mut self.is_unconfirmed) && was_intact;
        let has_changed = is_confirmed && self.confirmed_rules.as_deref() != Some(&self.status.ruleset);
        if has_changed {
            self.confirmed_rules = Some(Arc::new(self.status.ruleset.clone()));
        }
        has_changed
    }

    /// The ports among `proxy_ports` that `DOCKER-USER` must guard.
    pub(super) fn docker_user_ports(&self, proxy_ports: &BTreeSet<u16>) -> BTreeSet<u16> {
        &self.docker_user_ports & proxy_ports
    }

    /// Reads the owner's rules. `pods` is the node's subnet. Returns whether the report has changed.
    pub(super) async fn read(&mut self, pods: Option<Ipv4Net>) -> bool {
        let (host, addresses) = host_network(pods);
        let rules = OwnerRules::read(&host).await;
        (self.docker_user_ports, self.is_unconfirmed) = (rules.docker_user_ports, true);
        self.update(FirewallStatus { addresses, relay_error: self.status.relay_error.clone(), ..rules.status })
    }

    /// Returns whether the report has changed.
    pub(super) fn set_relay_error(&mut self, relay_error: Option<String>) -> bool {
        if self.status.relay_error == relay_error {
            return false;
        }
        if let Some(error) = &relay_error {
            warn!("Compose projects' ports are served only on the nodes of their pods: {error}");
        }
        self.update(FirewallStatus { relay_error, ..FirewallStatus::clone(&self.status) })
    }

    fn update(&mut self, status: FirewallStatus) -> bool {
        let has_changed = *self.status != status;
        if has_changed {
            debug!(?status, "the firewall report has changed");
            self.status = Arc::new(status);
        }
        has_changed
    }
}

/// Also returns the addresses for the report.
fn host_network(pods: Option<Ipv4Net>) -> (HostNetwork, BTreeSet<Ipv4Addr>) {
    let (mut host, mut addresses) = (HostNetwork { pods, ..HostNetwork::default() }, BTreeSet::new());
    let all = getifaddrs().inspect_err(|error| warn!(%error, "the host's interfaces cannot be listed"));
    for interface in all.into_iter().flatten() {
        if interface.flags.contains(InterfaceFlags::IFF_LOOPBACK) || is_container_bridge(&interface.interface_name) {
            continue;
        }
        let Some(address) = interface.address.and_then(|address| Some(address.as_sockaddr_in()?.ip())) else {
            continue;
        };
        addresses.insert(address);
        // A VPN's rules keep the LAN from the VPN's address, which guards no port.
        if !interface.flags.contains(InterfaceFlags::IFF_POINTOPOINT) {
            host.lan_addresses.insert(address);
        }
        // An additional address may have a label such as `eth0:1`.
        host.interfaces.extend(interface.interface_name.split(':').next().map(str::to_owned));
    }
    (host, addresses.into_iter().take(MAX_ADDRESSES).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_were_read_while_ours_were_missing_are_not_confirmed() {
        let mut guards = PortGuards { is_unconfirmed: true, ..PortGuards::default() };
        assert!(!guards.confirm(false));
        assert!(!guards.confirm(true), "they were read before ours were restored");
        assert_eq!(guards.confirmed_rules(), None);
        guards.is_unconfirmed = true;
        assert!(guards.confirm(true) && guards.confirmed_rules().is_some());
    }
}
