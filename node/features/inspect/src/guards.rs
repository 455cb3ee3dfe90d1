//! Compares the nodes' firewall reports with the ports that Compose services publish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use skein_core::node::Node;
use skein_crdt_state::Kind;
use skein_kube::resource::{NODES, PODS};
use skein_model::objects::needs::{PodNeeds, text_map};
use skein_model::rendered::ApiRef;
use skein_netplan::endpoint_checks;
use skein_netplan::endpoints::{NameIn, ServiceEndpoint};
use skein_netplan::exposure::host_ports_of;
use skein_netplan::guard::{FirewallStatus, PROXY_PORTS, PortGuard, PublishedPort};
use skein_netplan::home_guard::{GuardedHome, guarded_homes};
use skein_netplan::public;
use skein_netplan::relay::{RelayObstacle, bypassed_entry_guard};
use skein_netplan::service::{ServiceSpec, ServiceType};
use skein_primitives::NodeId;
use skein_status::guards::{HostFirewall, MAX_PORT_FINDINGS, PortFinding, PortFindingKind};
use skein_values::compose::WORKLOAD_LABEL;
use skein_values::json::text;

/// A node with a pod network.
struct NetworkNode<'a> {
    name: Arc<str>,
    labels: BTreeMap<String, String>,
    firewall: &'a FirewallStatus,
    is_alive: bool,
}

/// How clients come to a port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryPoint {
    AnyNode,
    PodsNode,
    HostPort,
    Proxy,
}

/// The reports of the reachable nodes, by name.
pub(crate) fn firewalls(node: &Node) -> BTreeMap<String, HostFirewall> {
    let summary = |firewall: &FirewallStatus| {
        let with_rule = |port: &u16| {
            let guard = PortGuard::from_ruleset(&firewall.ruleset, PublishedPort::from_proxy(*port));
            (*port, guard.map_or("", |guard| guard.description()).to_owned())
        };
        HostFirewall {
            relay_error: firewall.relay_error.clone(),
            closed_proxy_ports: firewall.closed_proxy_ports.iter().map(with_rule).collect(),
            has_strict_forward_ports: firewall.has_strict_forward_ports,
        }
    };
    let reachable = node.firewalls().filter(|(id, _)| node.alive().contains(id));
    reachable.map(|(id, firewall)| (node.projection().node_name(id).to_string(), summary(firewall))).collect()
}

/// The findings of all namespaces, up to [`MAX_PORT_FINDINGS`] in each.
pub(crate) fn port_findings(node: &Node) -> Vec<PortFinding> {
    let has_nothing = |firewall: &FirewallStatus| {
        firewall.ruleset.chains.is_empty() && firewall.outgoing_rules.is_empty() && firewall.relay_error.is_none()
    };
    let homes = guarded_homes(node.store());
    let are_alike = node.firewalls().count() < 2 || node.firewalls().all(|(_, firewall)| has_nothing(firewall));
    if homes.is_empty() && are_alike {
        return Vec::new();
    }
    let Some(endpoints) = node.projection().network().map(|network| &network.endpoints) else { return Vec::new() };
    let mut ingresses = Vec::from_iter(node.served_ingresses().into_iter().map(|(_, name, ingress)| (name, ingress)));
    ingresses.retain(|(_, ingress)| ingress["metadata"]["annotations"][public::ANNOTATION] != "true");
    let (machines, proxied) = (nodes(node), endpoint_checks::proxied_services(&ingresses, endpoints));
    let mut by_namespace: BTreeMap<&str, BTreeSet<PortFinding>> = BTreeMap::new();
    for (name, spec) in endpoints.services().filter(|(_, spec)| spec.is_of_project) {
        let findings = by_namespace.entry(&name.0).or_default();
        for endpoint in endpoints.for_service(name).filter(|endpoint| !endpoint.terminating && !endpoint.is_lost) {
            let Some(pod) = pod_of(node, name, &endpoint) else { continue };
            let placement = PodPlacement::new(node, &pod, &machines, homes.get(&name.0));
            findings.extend(placement.outgoing_findings());
            let pod_name: NameIn = (name.0.clone(), text(&pod["metadata"]["name"]).into());
            for (entry, port) in ports(spec, &endpoint, &pod, proxied.contains(name)) {
                let needs_guard = match entry {
                    EntryPoint::AnyNode | EntryPoint::PodsNode => spec.needs_home_guard(),
                    EntryPoint::HostPort => !endpoints.has_public_service(&pod_name),
                    EntryPoint::Proxy => true,
                };
                if let Some(closure) = placement.closure(entry, port).filter(|_| needs_guard) {
                    findings.insert(closure);
                    continue;
                }
                findings.extend(placement.missing_guards(port).into_iter().filter(|_| needs_guard));
                findings.extend(placement.unserved(entry, port));
            }
        }
    }
    by_namespace.into_values().flat_map(|findings| findings.into_iter().take(MAX_PORT_FINDINGS)).collect()
}

fn nodes<'a>(node: &'a Node) -> Vec<NetworkNode<'a>> {
    let machine = |(id, firewall): (&NodeId, &'a FirewallStatus)| {
        let name = node.projection().node_name(id);
        let labels = object(node, NODES.kind(), "", &name).map(|node| text_map(node["metadata"].get("labels")));
        NetworkNode {
            name,
            labels: labels.unwrap_or_default(),
            firewall,
            is_alive: *id == node.me() || node.alive().contains(id),
        }
    };
    let mut machines: Vec<NetworkNode<'_>> = node.firewalls().map(machine).collect();
    machines.sort_by_key(|machine| machine.name.clone());
    machines
}

fn object(node: &Node, kind: Kind, namespace: &str, name: &str) -> Option<Arc<Value>> {
    Some(node.projection().get(&ApiRef { kind, namespace: namespace.into(), name: name.into() })?.value.load())
}

fn pod_of(node: &Node, service: &NameIn, endpoint: &ServiceEndpoint) -> Option<Arc<Value>> {
    object(node, PODS.kind(), &service.0, &endpoint.pod.as_ref()?.0)
}

/// The ports at which clients reach a pod through one of its Services, and the pod's host ports.
fn ports(
    spec: &ServiceSpec,
    endpoint: &ServiceEndpoint,
    pod: &Value,
    is_proxied: bool,
) -> Vec<(EntryPoint, PublishedPort)> {
    let mut ports = Vec::new();
    let entry = if spec.is_relayed() { EntryPoint::AnyNode } else { EntryPoint::PodsNode };
    for (port, target) in spec.ports.iter().zip(&endpoint.ports).filter(|_| spec.is_on_nodes()) {
        let published =
            (spec.kind == ServiceType::LoadBalancer).then_some(port.port).into_iter().chain(spec.open_node_port(port));
        let target = target.unwrap_or(port.port);
        ports.extend(published.map(|published| (entry, PublishedPort { protocol: port.protocol, published, target })));
    }
    for (protocol, published) in host_ports_of(pod) {
        let declared = pod["spec"]["containers"][0]["ports"].as_array().into_iter().flatten();
        let Some(declared) =
            declared.into_iter().find(|port| port["hostPort"] == published && port["hostIP"].is_null())
        else {
            continue;
        };
        let target = declared["containerPort"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or(published);
        ports.push((EntryPoint::HostPort, PublishedPort { protocol, published, target }));
    }
    ports.extend(
        PROXY_PORTS.into_iter().filter(|_| is_proxied).map(|port| (EntryPoint::Proxy, PublishedPort::from_proxy(port))),
    );
    ports
}

/// Where a pod runs, and where its successors could.
struct PodPlacement<'a> {
    pod: &'a Value,
    nodes: &'a [NetworkNode<'a>],
    current: Option<&'a NetworkNode<'a>>,
    /// The node that the pod prefers, while that node reports.
    preferred: Option<&'a NetworkNode<'a>>,
    home: Option<&'a GuardedHome>,
    eligible: Vec<&'a NetworkNode<'a>>,
}

impl<'a> PodPlacement<'a> {
    fn new(node: &Node, pod: &'a Value, nodes: &'a [NetworkNode<'a>], home: Option<&'a GuardedHome>) -> Self {
        let namespace = text(&pod["metadata"]["namespace"]);
        let needs = PodNeeds::from_pod(pod, namespace);
        let current = nodes.iter().find(|machine| pod["spec"]["nodeName"] == *machine.name);
        let preferred = nodes.iter().find(|machine| needs.node_affinity.preference(&machine.name, &machine.labels) > 0);
        let is_eligible = |machine: &&NetworkNode<'_>| {
            needs.node_selector.iter().all(|(key, value)| machine.labels.get(key) == Some(value))
                && needs.node_affinity.admits(&machine.name, &machine.labels)
        };
        let is_pinned = needs.volume_claims.iter().any(|claim| is_on_one_node(node, namespace, claim));
        let eligible = if is_pinned { Vec::from_iter(current) } else { nodes.iter().filter(is_eligible).collect() };
        PodPlacement { pod, nodes, current, preferred, home, eligible }
    }

    /// Why no client reaches a port at all, if that is for lack of the home's guard.
    fn closure(&self, entry: EntryPoint, port: PublishedPort) -> Option<PortFinding> {
        let home = self.home?;
        let kind = if entry == EntryPoint::Proxy {
            let alive = || self.nodes.iter().filter(|node| node.is_alive);
            let (rule, nodes) = lacking_home_guard(home, alive(), port)?;
            (nodes.len() == alive().count()).then_some(PortFindingKind::ClosedIngress { rule, nodes })?
        } else {
            let (rule, nodes) = lacking_home_guard(home, self.current.into_iter(), port)?;
            PortFindingKind::LostGuard { rule, nodes }
        };
        Some(self.finding(&home.node, Some(port), kind))
    }

    /// The eligible nodes that lack the guard of the pod's home, or that of its node.
    fn missing_guards(&self, port: PublishedPort) -> Vec<PortFinding> {
        let eligible = || self.eligible.iter().copied();
        let of_home = self.home.and_then(|home| {
            let (rule, nodes) = lacking_home_guard(home, eligible(), port)?;
            Some(self.finding(&home.node, Some(port), PortFindingKind::MissingHomeGuard { rule, nodes }))
        });
        let away = self.current.filter(|current| self.home.is_none_or(|home| home.node != current.name));
        let of_current = away.and_then(|current| {
            let (rule, nodes) = lacking(current, eligible(), port)?;
            Some(self.finding(&current.name, Some(port), PortFindingKind::MissingGuard { rule, nodes }))
        });
        of_home.into_iter().chain(of_current).collect()
    }

    /// The nodes that do not serve a port although others do.
    fn unserved(&self, entry: EntryPoint, port: PublishedPort) -> Vec<PortFinding> {
        let mut findings = Vec::new();
        if let Some(home) = self.home.filter(|_| entry == EntryPoint::Proxy)
            && let Some((rule, nodes)) = lacking_home_guard(home, self.nodes.iter(), port)
        {
            findings.push(self.finding(&home.node, Some(port), PortFindingKind::UnguardedProxies { rule, nodes }));
        }
        let Some(current) = self.current else { return findings };
        let unserved = match entry {
            EntryPoint::PodsNode | EntryPoint::HostPort => None,
            EntryPoint::AnyNode => {
                RelayObstacle::from_firewall(current.firewall, port).map(|obstacle| match obstacle {
                    RelayObstacle::ArrivalRule(rule) => PortFindingKind::ArrivalRule { rule: rule.to_owned() },
                    RelayObstacle::NoLink(_) => PortFindingKind::NoRelay,
                })
            }
            EntryPoint::Proxy => lacking(current, self.nodes.iter(), port)
                .map(|(rule, nodes)| PortFindingKind::UnguardedProxies { rule, nodes }),
        };
        let is_served_elsewhere = entry == EntryPoint::AnyNode && unserved.is_none();
        findings.extend(unserved.map(|kind| self.finding(&current.name, Some(port), kind)));
        for node in self.nodes.iter().filter(|_| is_served_elsewhere) {
            let Some(guard) = bypassed_entry_guard(node.firewall, current.firewall, port) else { continue };
            let kind =
                PortFindingKind::GuardedEntry { rule: guard.description().to_owned(), entry: node.name.to_string() };
            findings.push(self.finding(&current.name, Some(port), kind));
        }
        findings
    }

    /// For the pod's node and its home, the first rule for outgoing connections that an eligible node lacks.
    fn outgoing_findings(&self) -> Vec<PortFinding> {
        let mut findings = Vec::new();
        for guarding in [self.current, self.preferred].into_iter().flatten() {
            for rule in &guarding.firewall.outgoing_rules {
                let lacks_rule = |node: &&&NetworkNode<'_>| {
                    !node.firewall.outgoing_rules.iter().any(|other| other.fingerprint == rule.fingerprint)
                };
                let nodes = Vec::from_iter(self.eligible.iter().filter(lacks_rule).map(|node| node.name.to_string()));
                if !nodes.is_empty() {
                    let kind = PortFindingKind::MissingOutgoingRule { rule: rule.description.clone(), nodes };
                    findings.push(self.finding(&guarding.name, None, kind));
                    break;
                }
            }
        }
        findings
    }

    fn finding(&self, node: &str, port: Option<PublishedPort>, kind: PortFindingKind) -> PortFinding {
        let metadata = &self.pod["metadata"];
        PortFinding {
            namespace: text(&metadata["namespace"]).to_owned(),
            workload: text(&metadata["labels"][WORKLOAD_LABEL]).to_owned(),
            port: port.map(|port| port.published),
            node: node.to_owned(),
            kind,
        }
    }
}

/// The rule that guards a port on one machine, and the names of the other machines that lack the guard, if there are any.
fn lacking<'a>(
    guarding: &NetworkNode<'_>,
    others: impl Iterator<Item = &'a NetworkNode<'a>>,
    port: PublishedPort,
) -> Option<(String, Vec<String>)> {
    let guard = PortGuard::from_ruleset(&guarding.firewall.ruleset, port)?;
    let lacking =
        others.filter(|other| !guard.is_covered_by(PortGuard::from_ruleset(&other.firewall.ruleset, port).as_ref()));
    let names: Vec<String> = lacking.map(|node| node.name.to_string()).collect();
    (!names.is_empty()).then(|| (guard.description().to_owned(), names))
}

/// The rule that guards a port on a project's home, and the names of the nodes that lack the guard, if there are any.
fn lacking_home_guard<'a>(
    home: &GuardedHome,
    nodes: impl Iterator<Item = &'a NetworkNode<'a>>,
    port: PublishedPort,
) -> Option<(String, Vec<String>)> {
    let rule = PortGuard::from_ruleset(&home.ruleset, port)?.description();
    let lacking = nodes.filter(|node| home.guard_missing_on(&node.name, node.firewall, port).is_some());
    let names: Vec<String> = lacking.map(|node| node.name.to_string()).collect();
    (!names.is_empty()).then(|| (rule.to_owned(), names))
}

/// Whether a claim's data is in a directory of one node.
fn is_on_one_node(node: &Node, namespace: &str, claim: &str) -> bool {
    let claim = object(node, Kind::new("PersistentVolumeClaim"), namespace, claim);
    let volume =
        claim.and_then(|claim| object(node, Kind::new("PersistentVolume"), "", text(&claim["spec"]["volumeName"])));
    volume.is_some_and(|volume| volume["spec"]["csi"].is_null() && !volume["spec"]["nodeAffinity"].is_null())
}
