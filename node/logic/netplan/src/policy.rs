//! NetworkPolicies: the pods that each selects, and their allowed peers.
//!
//! Selector matches are maintained incrementally. A node's rules are assembled with its plan.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::Value;
use skein_values::json::elements;
pub use skein_values::kind::POLICY_KIND;

use super::endpoints::{Endpoints, NameIn, PodFacts};
use super::plan::{Allowed, Block, Name, Peers, Policy, PortRange, Protocol};
use super::service::{number, protocol};
use skein_model::objects::selector::LabelSelector;

/// With this annotation set to `true`, a policy also admits all that is no pod: the Ingress proxies, and those who come to a published
/// port. No `ipBlock` can say that, since each node has its address among those of its pods.
const ADMIT_VISITORS: &str = "skein.dev/admit-visitors";

/// The pods that a selector matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    within: Within,
    pods: LabelSelector,
}

/// In which namespaces.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Within {
    /// In this one.
    Namespace(Arc<str>),
    /// In those with such labels.
    Labelled(LabelSelector),
}

/// The other side of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Side {
    Pods(Group),
    Block(Block),
    /// See [`ADMIT_VISITORS`].
    Visitors,
}

/// A port of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Port {
    Numbers(PortRange),
    Named(Protocol, String),
}

/// One rule: these, at these ports. Without sides it is everybody, without ports everything.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    sides: Vec<Side>,
    ports: Vec<Port>,
}

/// A policy as it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Spec {
    selected: Group,
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
}

/// All policies and the pods that they match.
#[derive(Debug, Default)]
pub struct Policies {
    namespaces: BTreeMap<Arc<str>, BTreeMap<String, String>>,
    policies: BTreeMap<NameIn, Spec>,
    groups: BTreeMap<Group, BTreeSet<NameIn>>,
}

impl Policies {
    /// Whether there are no policies, so changes can be ignored.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    /// Takes in a namespace's labels.
    pub fn namespace(&mut self, name: &Arc<str>, labels: Option<BTreeMap<String, String>>, all: &Endpoints) {
        if self.namespaces.get(name) == labels.as_ref() {
            return;
        }
        match labels {
            Some(labels) => drop(self.namespaces.insert(name.clone(), labels)),
            None => drop(self.namespaces.remove(name)),
        }
        let groups: Vec<Group> =
            self.groups.keys().filter(|group| matches!(group.within, Within::Labelled(_))).cloned().collect();
        for group in groups {
            let found = self.find(&group, all);
            self.groups.insert(group, found);
        }
    }

    /// Updates a pod.
    pub fn pod(&mut self, name: &NameIn, pod: Option<&PodFacts>) {
        for (group, found) in &mut self.groups {
            let is_in = pod.is_some_and(|pod| group.has(&self.namespaces, name, pod));
            if is_in {
                found.insert(name.clone());
            } else {
                found.remove(name);
            }
        }
    }

    /// Updates a policy.
    pub fn policy(&mut self, name: &NameIn, policy: Option<&Value>, all: &Endpoints) {
        match policy {
            Some(policy) => drop(self.policies.insert(name.clone(), Spec::of(&name.0, policy))),
            None => drop(self.policies.remove(name)),
        }
        let wanted: BTreeSet<Group> = self.policies.values().flat_map(Spec::groups).cloned().collect();
        self.groups.retain(|group, _| wanted.contains(group));
        let unknown: Vec<Group> = wanted.into_iter().filter(|group| !self.groups.contains_key(group)).collect();
        for group in unknown {
            let found = self.find(&group, all);
            self.groups.insert(group, found);
        }
    }

    fn find(&self, group: &Group, all: &Endpoints) -> BTreeSet<NameIn> {
        let within = all.pods().filter(|(name, pod)| group.has(&self.namespaces, name, pod));
        within.map(|(name, _)| name.clone()).collect()
    }

    /// Whether [`Self::of_node`] may lack a pod's policies. Pods are selected by their status, which has the address only after their node
    /// has reported it.
    #[must_use]
    pub fn await_pod(&self, name: &NameIn, address: Ipv4Addr, all: &Endpoints) -> bool {
        let first: NameIn = (name.0.clone(), "".into());
        let has_policies = self.policies.range(first..).next().is_some_and(|(policy, _)| policy.0 == name.0);
        has_policies && all.get(name).is_none_or(|pod| pod.address != address)
    }

    /// The policies for a node's pods. `visitors` are the addresses that are no pod's.
    #[must_use]
    pub fn of_node(&self, node: &str, all: &Endpoints, visitors: &Peers) -> Vec<Policy> {
        let mut policies = Vec::new();
        for (name, spec) in &self.policies {
            let selected = self.pods(&spec.selected, all).filter(|pod| *pod.node == *node);
            // Named ports may have another number in each pod.
            let mut alike: BTreeMap<Vec<PortRange>, Vec<&PodFacts>> = BTreeMap::new();
            for pod in selected {
                let rules = spec.ingress.iter().flatten();
                let named = rules.flat_map(|rule| &rule.ports).filter_map(|port| port.named_at(pod));
                alike.entry(named.collect()).or_default().push(pod);
            }
            for (i, pods) in alike.into_values().enumerate() {
                let further = if i == 0 { String::new() } else { format!("/{i}") };
                let Ok(name) = Name::new(format!("{}/{}{further}", name.0, name.1)) else { continue };
                policies.push(Policy {
                    name,
                    ingress: spec.ingress.as_ref().map(|rules| self.ingress(rules, pods[0], all, visitors)),
                    egress: spec.egress.as_ref().map(|rules| self.egress(rules, all)),
                    pods: pods.iter().map(|pod| pod.address).collect(),
                });
            }
        }
        policies
    }

    fn ingress(&self, rules: &[Rule], pod: &PodFacts, all: &Endpoints, visitors: &Peers) -> Vec<Allowed> {
        let allowed = rules.iter().filter_map(|rule| {
            let ports: Vec<PortRange> = rule.ports.iter().filter_map(|port| port.at(pod)).collect();
            // A rule for a port that the pod does not have allows nothing.
            let is_void = ports.is_empty() && !rule.ports.is_empty();
            let peers =
                if rule.sides == [Side::Visitors] { Some(visitors.clone()) } else { self.peers(&rule.sides, all) };
            (!is_void).then_some(Allowed { peers, ports })
        });
        allowed.collect()
    }

    fn egress(&self, rules: &[Rule], all: &Endpoints) -> Vec<Allowed> {
        let mut allowed = Vec::new();
        for rule in rules {
            let numbers = rule.ports.iter().filter_map(|port| match port {
                Port::Numbers(range) => Some(*range),
                Port::Named(..) => None,
            });
            let ports: Vec<PortRange> = numbers.collect();
            if !ports.is_empty() || rule.ports.is_empty() {
                allowed.push(Allowed { peers: self.peers(&rule.sides, all), ports });
            }
            // Each pod has its own number behind a name.
            let mut named: BTreeMap<PortRange, Vec<Ipv4Addr>> = BTreeMap::new();
            if rule.ports.iter().any(|port| matches!(port, Port::Named(..))) {
                for pod in self.pods_of_sides(&rule.sides, all) {
                    for range in rule.ports.iter().filter_map(|port| port.named_at(pod)) {
                        named.entry(range).or_default().push(pod.address);
                    }
                }
            }
            allowed.extend(named.into_iter().map(|(range, addresses)| Allowed {
                peers: Some(Peers { addresses, blocks: Vec::new() }),
                ports: vec![range],
            }));
        }
        allowed
    }

    fn peers(&self, sides: &[Side], all: &Endpoints) -> Option<Peers> {
        if sides.is_empty() {
            return None;
        }
        let blocks =
            sides.iter().filter_map(|side| if let Side::Block(block) = side { Some(block.clone()) } else { None });
        let addresses: BTreeSet<Ipv4Addr> = self.pods_of_sides(sides, all).map(|pod| pod.address).collect();
        Some(Peers { addresses: addresses.into_iter().collect(), blocks: blocks.collect() })
    }

    /// A rule's peer pods; all pods if it names no peers.
    fn pods_of_sides<'a>(&'a self, sides: &'a [Side], all: &'a Endpoints) -> impl Iterator<Item = &'a PodFacts> {
        let everybody = sides.is_empty().then(|| all.pods().map(|(_, pod)| pod).filter(|pod| !pod.host_network));
        let groups = sides.iter().filter_map(|side| if let Side::Pods(group) = side { Some(group) } else { None });
        everybody.into_iter().flatten().chain(groups.flat_map(move |group| self.pods(group, all)))
    }

    fn pods<'a>(&'a self, group: &Group, all: &'a Endpoints) -> impl Iterator<Item = &'a PodFacts> + use<'a> {
        self.groups.get(group).into_iter().flatten().filter_map(move |name| all.get(name))
    }

    /// The policies that block a connection between two pods on a port, each with whether it is an ingress policy.
    #[must_use]
    pub fn between(&self, from: &NameIn, to: &NameIn, port: (Protocol, u16), all: &Endpoints) -> Vec<(NameIn, bool)> {
        let (Some(server), Some(client)) = (all.get(to), all.get(from)) else { return Vec::new() };
        let mut against = Vec::new();
        // A pod's node always reaches it, and host-network pods are indistinguishable from the node.
        let is_own_node = client.host_network && client.node == server.node;
        for (of, other, is_server) in [(to, (from, client), true), (from, (to, server), false)] {
            if is_server && is_own_node {
                continue;
            }
            let selecting = self.policies.iter().filter(|(_, spec)| self.has(&spec.selected, of));
            let speaking = selecting.filter_map(|(name, spec)| {
                let rules = if is_server { &spec.ingress } else { &spec.egress };
                Some((name, rules.as_ref()?))
            });
            let speaking: Vec<_> = speaking.collect();
            // They add up: one that allows it is enough.
            let allows = |rule: &Rule| {
                let mut at = rule.ports.iter().filter_map(|port| port.at(server));
                let is_port =
                    |range: PortRange| range.protocol == port.0 && (range.first..=range.last).contains(&port.1);
                (rule.ports.is_empty() || at.any(is_port)) && self.is_side(&rule.sides, other)
            };
            if !speaking.iter().any(|(_, rules)| rules.iter().any(allows)) {
                against.extend(speaking.into_iter().map(|(name, _)| (name.clone(), is_server)));
            }
        }
        against
    }

    /// A policy that keeps visitors from a pod's TCP port. They come from each of these addresses, none of which is a pod's; `None`
    /// stands for an unknown one, which any `ipBlock` may admit.
    #[must_use]
    pub fn against_visitors(
        &self,
        from: &[Option<Ipv4Addr>],
        to: &NameIn,
        port: u16,
        pod: &PodFacts,
    ) -> Option<&NameIn> {
        let first: NameIn = (to.0.clone(), "".into());
        let of_namespace = self.policies.range(first..).take_while(|(name, _)| name.0 == to.0);
        let speaking: Vec<_> =
            of_namespace.filter(|(_, spec)| spec.ingress.is_some() && self.has(&spec.selected, to)).collect();
        let (name, _) = *speaking.first()?;
        let is_port = |range: PortRange| range.protocol == Protocol::Tcp && (range.first..=range.last).contains(&port);
        let is_open =
            |rule: &&Rule| rule.ports.is_empty() || rule.ports.iter().filter_map(|port| port.at(pod)).any(is_port);
        let rules: Vec<&Rule> =
            speaking.iter().flat_map(|(_, spec)| spec.ingress.iter().flatten()).filter(is_open).collect();
        let admits = |side: &Side, address: Option<Ipv4Addr>| match side {
            Side::Pods(_) => false,
            Side::Visitors => true,
            Side::Block(block) => address.is_none_or(|address| {
                block.range.contains(&address) && !block.except.iter().any(|less| less.contains(&address))
            }),
        };
        let gets_in = |address: &Option<Ipv4Addr>| {
            rules.iter().any(|rule| rule.sides.is_empty() || rule.sides.iter().any(|side| admits(side, *address)))
        };
        (!from.iter().all(gets_in)).then_some(name)
    }

    fn has(&self, group: &Group, pod: &NameIn) -> bool {
        self.groups.get(group).is_some_and(|found| found.contains(pod))
    }

    fn is_side(&self, sides: &[Side], (name, pod): (&NameIn, &PodFacts)) -> bool {
        let is_one = |side: &Side| match side {
            Side::Pods(group) => self.has(group, name),
            Side::Visitors => pod.host_network,
            Side::Block(block) => {
                block.range.contains(&pod.address) && !block.except.iter().any(|less| less.contains(&pod.address))
            }
        };
        sides.is_empty() || sides.iter().any(is_one)
    }
}

impl Group {
    /// Whether a pod matches. A host-network pod is indistinguishable from its node.
    fn has(&self, namespaces: &BTreeMap<Arc<str>, BTreeMap<String, String>>, name: &NameIn, pod: &PodFacts) -> bool {
        let is_within = match &self.within {
            Within::Namespace(namespace) => *namespace == name.0,
            Within::Labelled(selector) => namespaces.get(&name.0).is_some_and(|labels| selector.holds(labels)),
        };
        is_within && !pod.host_network && self.pods.holds(&pod.labels)
    }
}

impl Spec {
    fn of(namespace: &Arc<str>, policy: &Value) -> Self {
        let spec = &policy["spec"];
        let types = elements(&spec["policyTypes"]).filter_map(Value::as_str).collect::<Vec<_>>();
        // `policyTypes` defaults to Ingress, plus Egress if there is an egress rule.
        let has_type = |name: &str, by_default: bool| if types.is_empty() { by_default } else { types.contains(&name) };
        let rules = |field: &'static str, side| elements(&spec[field]).map(move |rule| Rule::of(namespace, rule, side));
        let admits_visitors = policy["metadata"]["annotations"][ADMIT_VISITORS] == "true";
        let visitors = admits_visitors.then(|| Rule { sides: vec![Side::Visitors], ports: Vec::new() });
        Spec {
            selected: Group {
                within: Within::Namespace(namespace.clone()),
                pods: LabelSelector::of(&spec["podSelector"]),
            },
            ingress: has_type("Ingress", true).then(|| rules("ingress", "from").chain(visitors).collect()),
            egress: has_type("Egress", elements(&spec["egress"]).next().is_some())
                .then(|| rules("egress", "to").collect()),
        }
    }

    fn groups(&self) -> impl Iterator<Item = &Group> {
        let rules = self.ingress.iter().chain(&self.egress).flatten();
        let sides = rules.flat_map(|rule| &rule.sides);
        let of_sides = sides.filter_map(|side| if let Side::Pods(group) = side { Some(group) } else { None });
        std::iter::once(&self.selected).chain(of_sides)
    }
}

impl Rule {
    fn of(namespace: &Arc<str>, rule: &Value, side: &str) -> Self {
        Rule {
            sides: elements(&rule[side]).filter_map(|side| Side::of(namespace, side)).collect(),
            ports: elements(&rule["ports"]).filter_map(Port::of).collect(),
        }
    }
}

impl Side {
    fn of(namespace: &Arc<str>, side: &Value) -> Option<Self> {
        if let Some(range) = side["ipBlock"]["cidr"].as_str() {
            let except = elements(&side["ipBlock"]["except"]).filter_map(|less| less.as_str()?.parse().ok());
            // IPv6 blocks are ignored: pods have no IPv6 address.
            return Some(Side::Block(Block { range: range.parse().ok()?, except: except.collect() }));
        }
        let within = match &side["namespaceSelector"] {
            selector if selector.is_object() => Within::Labelled(LabelSelector::of(selector)),
            _ => Within::Namespace(namespace.clone()),
        };
        Some(Side::Pods(Group { within, pods: LabelSelector::of(&side["podSelector"]) }))
    }
}

impl Port {
    fn of(port: &Value) -> Option<Self> {
        let protocol = protocol(&port["protocol"]);
        let range = |first, last| Some(Port::Numbers(PortRange { protocol, first, last }));
        match &port["port"] {
            Value::Null => range(0, u16::MAX),
            Value::String(name) => Some(Port::Named(protocol, name.clone())),
            first => {
                let first = number(first)?;
                range(first, number(&port["endPort"]).unwrap_or(first).max(first))
            }
        }
    }

    /// Resolves it for a pod.
    fn at(&self, pod: &PodFacts) -> Option<PortRange> {
        match self {
            Port::Numbers(range) => Some(*range),
            Port::Named(..) => self.named_at(pod),
        }
    }

    /// The same, if it has a name there.
    fn named_at(&self, pod: &PodFacts) -> Option<PortRange> {
        let Port::Named(protocol, name) = self else { return None };
        let own = pod.ports.iter().find(|(own, of, _)| own == name && of == protocol);
        own.map(|(_, _, number)| PortRange { protocol: *protocol, first: *number, last: *number })
    }
}

#[cfg(test)]
mod tests;
