//! Evaluates a node's [firewall report](skein_model::firewall): which of the owner's rules guard one published port.
//!
//! The client is unknown, so every rule that may match counts. A port has a *guard* if some client may be dropped. The guard consists of
//! the rules that may drop, and of the rules before them that may exempt a client.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use skein_model::runtime::network::PortProtocol;

pub use skein_model::firewall::{
    FirewallChain, FirewallRule, FirewallRuleset, FirewallStatus, PortMatch, RuleCondition, RuleVerdict,
};

/// The ports of the Ingress proxy.
pub const PROXY_PORTS: [u16; 2] = [80, 443];
/// The most nested jumps, as in nftables. A deeper jump counts as a rule that may drop.
const MAX_DEPTH: usize = 16;
/// The most jumps that are followed for one port, since a peer's report may have loops. Further jumps count as rules that may drop.
const MAX_JUMPS: usize = 1024;

/// A port that leads to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedPort {
    pub protocol: PortProtocol,
    /// The port that clients connect to.
    pub published: u16,
    /// The container's port.
    pub target: u16,
}

impl PublishedPort {
    /// A port of the Ingress proxy, as if a container published it.
    pub fn from_proxy(port: u16) -> Self {
        Self { protocol: PortProtocol::Tcp, published: port, target: port }
    }

    fn passes(self, test: &PortMatch) -> bool {
        let contains = |ranges: &[RangeInclusive<u16>], port: u16| ranges.iter().any(|range| range.contains(&port));
        match test {
            PortMatch::Protocol(protocols) => protocols.contains(&self.protocol),
            PortMatch::Published(ranges) => contains(ranges, self.published),
            PortMatch::Target(ranges) => contains(ranges, self.target),
        }
    }
}

/// The rules that decide which clients reach a port, in the order in which a packet meets them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortGuard<'a> {
    rules: Vec<&'a FirewallRule>,
}

impl<'a> PortGuard<'a> {
    /// `None`: every client reaches the port.
    pub fn from_ruleset(ruleset: &'a FirewallRuleset, port: PublishedPort) -> Option<Self> {
        let mut walk = RulesetWalk { ruleset, port, rules: Vec::new(), guard_length: 0, jumps: 0 };
        for chain in ruleset.chains.iter().filter(|chain| chain.is_base) {
            walk.follow(chain, 0);
            // Rules after the last one that may drop decide nothing.
            walk.rules.truncate(walk.guard_length);
        }
        (!walk.rules.is_empty()).then_some(PortGuard { rules: walk.rules })
    }

    /// The rule by which the owner recognises the guard.
    pub fn description(&self) -> &'a str {
        let first_drop = self.rules.iter().find(|rule| rule.verdict == RuleVerdict::Drop);
        first_drop.or(self.rules.last()).map_or("", |rule| &rule.description)
    }

    /// A rule that would decide differently for a connection that another node has relayed.
    pub fn arrival_rule(&self) -> Option<&'a FirewallRule> {
        self.rules.iter().copied().find(|rule| rule.condition == RuleCondition::Arrival)
    }

    /// Whether a rule would decide differently for a connection to a program of the host.
    pub fn is_forward_only(&self) -> bool {
        self.rules.iter().any(|rule| rule.is_forward_only)
    }

    /// Whether a rule that drops or exempts clients is about particular ports.
    pub fn names_port(&self) -> bool {
        let is_port = |test: &PortMatch| !matches!(test, PortMatch::Protocol(_));
        self.rules.iter().any(|rule| !matches!(rule.verdict, RuleVerdict::Jump(_)) && rule.ports.iter().any(is_port))
    }

    /// Whether no client at all gets through.
    pub fn admits_nobody(&self) -> bool {
        let is_exemption = |rule: &FirewallRule| {
            matches!(rule.verdict, RuleVerdict::Accept | RuleVerdict::Return | RuleVerdict::Goto(_))
        };
        self.rules.iter().all(|rule| rule.condition == RuleCondition::Always && !is_exemption(rule))
    }

    /// Whether the clients that no rule exempts are dropped.
    pub fn drops_by_default(&self) -> bool {
        self.rules.iter().any(|rule| rule.verdict == RuleVerdict::Drop && rule.condition == RuleCondition::Always)
    }

    /// Whether a rule may miss a connection that this node relays to another. Such a connection has neither the pod's address nor its port.
    pub fn may_miss_outgoing(&self, port: PublishedPort) -> bool {
        let names_target = |rule: &&FirewallRule| rule.ports.iter().any(|test| matches!(test, PortMatch::Target(_)));
        self.is_forward_only() || (port.published != port.target && self.rules.iter().any(names_target))
    }

    /// Whether a rule accepts a client for good, so that later chains of the same table are skipped.
    pub fn has_accept(&self) -> bool {
        self.rules.iter().any(|rule| rule.verdict == RuleVerdict::Accept)
    }

    /// Whether another node's guard keeps out every client that this one does: the other guard has all of the rules that drop, and no
    /// further exemptions.
    pub fn is_covered_by(&self, other: Option<&PortGuard<'_>>) -> bool {
        let is_drop = |verdict| verdict == RuleVerdict::Drop;
        let is_exemption = |verdict| matches!(verdict, RuleVerdict::Accept | RuleVerdict::Return);
        other.is_some_and(|other| {
            self.fingerprints(is_drop).is_subset(&other.fingerprints(is_drop))
                && other.fingerprints(is_exemption).is_subset(&self.fingerprints(is_exemption))
        })
    }

    fn fingerprints(&self, has_verdict: impl Fn(RuleVerdict) -> bool) -> BTreeSet<u64> {
        self.rules.iter().filter(|rule| has_verdict(rule.verdict)).map(|rule| rule.fingerprint).collect()
    }
}

/// Whether a node's Ingress proxy would lead clients around the rules of a pod's node or home, since it lacks their guard.
pub fn is_bypassed_by_proxy(rules: &FirewallRuleset, of_proxy: &FirewallStatus) -> bool {
    PROXY_PORTS.map(PublishedPort::from_proxy).into_iter().any(|port| {
        let guard = PortGuard::from_ruleset(rules, port);
        guard.is_some_and(|guard| !guard.is_covered_by(PortGuard::from_ruleset(&of_proxy.ruleset, port).as_ref()))
    })
}

/// One pass of a port through a ruleset.
struct RulesetWalk<'a> {
    ruleset: &'a FirewallRuleset,
    port: PublishedPort,
    /// The rules so far that may match.
    rules: Vec<&'a FirewallRule>,
    /// How many of `rules` end with the last one that may drop.
    guard_length: usize,
    jumps: usize,
}

impl<'a> RulesetWalk<'a> {
    /// Returns whether some client may come back from the chain without a verdict.
    fn follow(&mut self, chain: &'a FirewallChain, depth: usize) -> bool {
        let mut may_return = false;
        let port = self.port;
        for rule in chain.rules.iter().filter(|rule| rule.ports.iter().all(|test| port.passes(test))) {
            let is_certain = rule.condition == RuleCondition::Always;
            let may_continue = match rule.verdict {
                RuleVerdict::Drop => {
                    self.add_drop(rule);
                    false
                }
                RuleVerdict::Accept => {
                    self.rules.push(rule);
                    false
                }
                RuleVerdict::Return => {
                    self.rules.extend((!is_certain).then_some(rule));
                    may_return = true;
                    false
                }
                RuleVerdict::Jump(index) => self.jump(rule, index, depth),
                RuleVerdict::Goto(index) => {
                    // Even to an empty chain, a goto exempts its clients from the rest of this one.
                    self.rules.extend((!is_certain).then_some(rule));
                    may_return |= self.jump(rule, index, depth);
                    false
                }
            };
            if is_certain && !may_continue {
                return may_return;
            }
        }
        true
    }

    /// Returns whether some client may come back.
    fn jump(&mut self, rule: &'a FirewallRule, index: usize, depth: usize) -> bool {
        self.jumps += 1;
        let Some(chain) = self.ruleset.chains.get(index).filter(|_| depth < MAX_DEPTH && self.jumps <= MAX_JUMPS)
        else {
            self.add_drop(rule);
            return true;
        };
        self.rules.push(rule);
        let length = self.rules.len();
        let may_return = self.follow(chain, depth + 1);
        if self.rules.len() == length {
            self.rules.pop();
        }
        may_return
    }

    fn add_drop(&mut self, rule: &'a FirewallRule) {
        self.rules.push(rule);
        self.guard_length = self.rules.len();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const PORT: PublishedPort = PublishedPort { protocol: PortProtocol::Tcp, published: 8080, target: 80 };

    pub(crate) fn rule(fingerprint: u64, condition: RuleCondition, verdict: RuleVerdict) -> FirewallRule {
        let description = format!("rule {fingerprint}");
        FirewallRule { description, fingerprint, ports: Vec::new(), condition, is_forward_only: false, verdict }
    }

    /// The first chain is the base chain.
    pub(crate) fn ruleset(chains: Vec<Vec<FirewallRule>>) -> FirewallRuleset {
        let chain = |(index, rules)| FirewallChain { is_base: index == 0, rules };
        FirewallRuleset { chains: chains.into_iter().enumerate().map(chain).collect() }
    }

    fn guard_of(chains: Vec<Vec<FirewallRule>>) -> Vec<u64> {
        let ruleset = ruleset(chains);
        PortGuard::from_ruleset(&ruleset, PORT)
            .into_iter()
            .flat_map(|guard| guard.rules)
            .map(|rule| rule.fingerprint)
            .collect()
    }

    #[test]
    fn a_guard_has_the_drops_and_the_exemptions_before_them() {
        let rules = vec![
            rule(1, RuleCondition::Client, RuleVerdict::Accept),
            rule(2, RuleCondition::Client, RuleVerdict::Drop),
            rule(3, RuleCondition::Arrival, RuleVerdict::Accept),
        ];
        assert_eq!(guard_of(vec![rules]), [1, 2]);
        assert!(guard_of(vec![vec![rule(1, RuleCondition::Arrival, RuleVerdict::Accept)]]).is_empty());
    }

    #[test]
    fn rules_for_other_ports_and_after_a_certain_verdict_do_not_count() {
        let only = |test, verdict| FirewallRule { ports: vec![test], ..rule(1, RuleCondition::Always, verdict) };
        let drop_all = || rule(2, RuleCondition::Arrival, RuleVerdict::Drop);
        let ports = |range| vec![range];
        for (test, applies) in [
            (PortMatch::Published(ports(8080..=8080)), true),
            (PortMatch::Published(ports(80..=80)), false),
            (PortMatch::Target(ports(1..=1024)), true),
            (PortMatch::Protocol(vec![PortProtocol::Udp]), false),
        ] {
            assert_eq!(!guard_of(vec![vec![only(test.clone(), RuleVerdict::Drop)]]).is_empty(), applies);
            assert_eq!(guard_of(vec![vec![only(test, RuleVerdict::Return), drop_all()]]).is_empty(), applies);
        }
    }

    #[test]
    fn a_jump_counts_if_its_chain_decides_something() {
        let base = || {
            vec![
                rule(1, RuleCondition::Arrival, RuleVerdict::Jump(1)),
                rule(2, RuleCondition::Client, RuleVerdict::Drop),
            ]
        };
        assert_eq!(guard_of(vec![base(), vec![rule(3, RuleCondition::Always, RuleVerdict::Return)]]), [2]);
        assert_eq!(guard_of(vec![base(), vec![rule(3, RuleCondition::Always, RuleVerdict::Accept)]]), [1, 3, 2]);
        let goto = vec![
            rule(1, RuleCondition::Arrival, RuleVerdict::Goto(1)),
            rule(2, RuleCondition::Client, RuleVerdict::Drop),
        ];
        assert_eq!(guard_of(vec![goto, Vec::new()]), [1, 2]);
    }

    #[test]
    fn a_loop_or_a_missing_chain_in_a_report_counts_as_a_guard() {
        let jump = |index| rule(1, RuleCondition::Client, RuleVerdict::Jump(index));
        assert!(!guard_of(vec![vec![jump(0); 100]]).is_empty());
        assert_eq!(guard_of(vec![vec![jump(7)]]), [1]);
    }

    #[test]
    fn a_guard_is_covered_by_one_that_drops_more_and_exempts_less() {
        let covers = |other: &[(u64, RuleVerdict)]| {
            let of = |rules: &[(u64, RuleVerdict)]| {
                ruleset(vec![rules.iter().map(|(id, verdict)| rule(*id, RuleCondition::Client, *verdict)).collect()])
            };
            let (local, other) = (of(&[(1, RuleVerdict::Return), (2, RuleVerdict::Drop)]), of(other));
            PortGuard::from_ruleset(&local, PORT).unwrap().is_covered_by(PortGuard::from_ruleset(&other, PORT).as_ref())
        };
        assert!(covers(&[(1, RuleVerdict::Return), (2, RuleVerdict::Drop), (3, RuleVerdict::Drop)]));
        assert!(covers(&[(2, RuleVerdict::Drop)]));
        assert!(!covers(&[(4, RuleVerdict::Return), (2, RuleVerdict::Drop)]));
        assert!(!covers(&[(3, RuleVerdict::Drop)]) && !covers(&[]));
    }
}
