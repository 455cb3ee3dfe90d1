//! Records this node's firewall rules, and reads those of the projects' homes. The rules are in [`skein_netplan::home_guard`].

use skein_crdt_state::Store;
use skein_netplan::home_guard::{guarded_homes, record_update};
use skein_netplan::plan::NetworkPlan;
use skein_primitives::Now;
use tracing::debug;

use super::NetworkState;
use crate::node::Node;

impl Node {
    /// Brings this node's record up to date. A machine that shuts down may lose its rules before its daemon stops, and keeps its record.
    pub(super) fn record_firewall(&mut self, now: Now) {
        let Some(rules) = self.network.host.as_ref().and_then(|host| host.confirmed_rules.clone()) else { return };
        let may_write =
            self.catch_up.done && self.has_state() && !self.departure.has_left() && !self.status.is_shutting_down;
        let Some(node) = self.local_node_object().filter(|_| may_write) else { return };
        let Some((key, edit)) = record_update(&self.store, node.name(), &rules) else { return };
        debug!(reason = "they have changed", "recording this node's firewall rules");
        let envelopes = self.edit_local(now, &key, &[edit], "agent\tsystem:node");
        self.push(&envelopes);
    }
}

impl NetworkState {
    pub(super) fn refresh_homes(&mut self, store: &Store) {
        if !std::mem::replace(&mut self.are_homes_current, true) {
            self.homes = guarded_homes(store);
        }
    }
}

/// Logs the ports that a plan closes, if they are others than before.
pub(super) fn log_closed_ports(previous: Option<&NetworkPlan>, plan: &NetworkPlan) {
    let closed = &plan.outside.relay.closed;
    if previous.map_or(!closed.is_empty(), |previous| previous.outside.relay.closed != *closed) {
        debug!(?closed, reason = "their nodes lack a guard of the project's home", "pods' ports are closed to clients");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use skein_crdt_state::{Kind, LeafEdit, ObjectKey, Scalar};
    use skein_netplan::guard::{FirewallChain, FirewallRule, FirewallRuleset, RuleCondition, RuleVerdict};

    use super::super::tests::{founder, node};
    use super::*;
    use crate::node::Input;
    use crate::node::fixture::{TestNode, now};

    /// `{"home":"n0"}`.
    const PROJECT_RECORD: &str = "eyJob21lIjoibjAifQ==";

    fn rules(count: u64) -> FirewallRuleset {
        let rule = |fingerprint| FirewallRule {
            description: "a".repeat(160),
            fingerprint,
            ports: Vec::new(),
            condition: RuleCondition::Client,
            is_forward_only: false,
            verdict: RuleVerdict::Drop,
        };
        let chain = FirewallChain { is_base: true, rules: (0..count).map(rule).collect() };
        FirewallRuleset { chains: Vec::from_iter((count > 0).then_some(chain)) }
    }

    /// The rules of the project's home, after the host has reported these.
    fn recorded_after(host: &mut TestNode, confirmed: Option<FirewallRuleset>) -> Option<FirewallRuleset> {
        let mut capabilities = node(&[]);
        capabilities.confirmed_rules = confirmed.map(Arc::new);
        host.node.handle(now(7000), Input::Network(Ok(capabilities)));
        guarded_homes(&host.node.store).get("default").map(|home| FirewallRuleset::clone(&home.ruleset))
    }

    #[test]
    fn a_homes_rules_stay_recorded_until_it_confirms_others() {
        let mut host = founder(0);
        let secret = ObjectKey::root(&Kind::new("Namespace"), "default", 1).child(&Kind::new("Secret"), "compose", 1);
        let edit = LeafEdit::set("data.record", Scalar::str(PROJECT_RECORD));
        host.node.store.edit(now(6000), &secret, &[edit], "m").unwrap();
        assert_eq!(recorded_after(&mut host, Some(rules(0))), None);
        // The longest report becomes an external value.
        for count in [1, 128] {
            assert_eq!(recorded_after(&mut host, Some(rules(count))), Some(rules(count)));
        }
        assert_eq!(recorded_after(&mut host, None), Some(rules(128)), "as after a restart");
        host.node.status.is_shutting_down = true;
        assert_eq!(recorded_after(&mut host, Some(rules(0))), Some(rules(128)));
        host.node.status.is_shutting_down = false;
        assert_eq!(recorded_after(&mut host, Some(rules(0))), None);
    }
}
