//! What the machines' firewalls mean for Compose projects' published ports and for the Ingress proxy.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skein_values::compose::WORKLOAD_LABEL;

use super::words::list;
use super::{Issue, IssueKind, Remedy, Severity, StatusInputs};

/// The most findings about ports that a status has.
pub const MAX_PORT_FINDINGS: usize = 64;

/// What a machine's firewall or kernel keeps skein from doing there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFirewall {
    /// Why the machine cannot relay connections.
    pub relay_error: Option<String>,
    /// The Ingress proxy's ports that are closed, each with the rule that guards it.
    pub closed_proxy_ports: Vec<(u16, String)>,
    pub has_strict_forward_ports: bool,
}

/// A finding about one port of a Compose service, or about its outgoing connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortFinding {
    pub namespace: String,
    pub workload: String,
    /// `None`: the finding is about the service's own connections.
    pub port: Option<u16>,
    /// The machine that runs the service, or else its project's home.
    #[serde(rename = "machine")]
    pub node: String,
    pub kind: PortFindingKind,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PortFindingKind {
    /// The port is closed: the service runs on `machines`, which lack this rule of its project's home.
    LostGuard {
        rule: String,
        #[serde(rename = "machines")]
        nodes: Vec<String>,
    },
    /// No proxy serves the service's Ingress: `machines` are all that are up, and lack this rule of its project's home.
    ClosedIngress {
        rule: String,
        #[serde(rename = "machines")]
        nodes: Vec<String>,
    },
    /// The service could move to `machines`, which lack this rule of its project's home. The port would be closed then.
    MissingHomeGuard {
        rule: String,
        #[serde(rename = "machines")]
        nodes: Vec<String>,
    },
    /// The service runs on or could move to `machines`, which lack this rule for its own connections.
    MissingOutgoingRule {
        rule: String,
        #[serde(rename = "machines")]
        nodes: Vec<String>,
    },
    /// The service runs on or could move to `machines`, which lack this rule.
    MissingGuard {
        rule: String,
        #[serde(rename = "machines")]
        nodes: Vec<String>,
    },
    /// No other machine serves the port, because this rule could not judge its clients.
    ArrivalRule { rule: String },
    /// No other machine serves the port, because the machine accepts no relayed connections.
    NoRelay,
    /// The machine `entry` does not serve the port, because this rule of its own would miss the clients that it relays.
    GuardedEntry { rule: String, entry: String },
    /// The Ingress proxies of `machines` do not serve the service, because they lack this rule.
    UnguardedProxies {
        rule: String,
        #[serde(rename = "machines")]
        nodes: Vec<String>,
    },
}

impl PortFinding {
    /// Whether clients should be told to use the machine that runs the service, since some other does not serve the port.
    pub fn is_on_one_node(&self) -> bool {
        matches!(
            self.kind,
            PortFindingKind::ArrivalRule { .. } | PortFindingKind::NoRelay | PortFindingKind::GuardedEntry { .. }
        )
    }

    /// The finding and what to do about it, in sentences.
    pub fn describe(&self) -> String {
        let Self { namespace, workload, port, node, kind } = self;
        let service = format!("{namespace}/{workload}");
        let port = port.map(|port| port.to_string()).unwrap_or_default();
        let accept = |resource: &str| {
            format!(
                "To serve every client instead, also from the internet, run `kubectl -n {namespace} annotate {resource} -l \
                 {WORKLOAD_LABEL}={workload} --overwrite skein.dev/public=true`."
            )
        };
        match kind {
            PortFindingKind::LostGuard { rule, nodes } => format!(
                "Port {port} of {service} is closed: the service runs on {}, without the firewall rule that guards the port on \
                 {node}, its project's home. Repeat the rule there, with the jumps and exceptions before it. {} The rule: {rule}",
                names(nodes),
                accept("service")
            ),
            PortFindingKind::ClosedIngress { rule, nodes } => format!(
                "The Ingress of {service} is not served, because the firewall rule that guards port {port} on {node}, its \
                 project's home, is missing on {}. Repeat the rule there, with the jumps and exceptions before it. {} The rule: {rule}",
                names(nodes),
                accept("ingress")
            ),
            PortFindingKind::MissingHomeGuard { rule, nodes } => format!(
                "A firewall rule guards port {port} of {service} on {node}, but not on {}, where the service can run too. The port \
                 would be closed there. Repeat the rule there, with the jumps and exceptions before it. The rule: {rule}",
                names(nodes)
            ),
            PortFindingKind::MissingOutgoingRule { rule, nodes } => format!(
                "A firewall rule limits where {service} connects to on {node}, but not on {}, where the service can run too. \
                 Repeat the rule there, or keep the service on {node} with a placement constraint. The rule: {rule}",
                names(nodes)
            ),
            PortFindingKind::MissingGuard { rule, nodes } => {
                let nodes = names(nodes);
                format!(
                    "A firewall rule guards port {port} of {service} on {node}, but not on {nodes}, where the service can run too. \
                     Repeat the rule there, with the jumps and exceptions before it, or keep the service on {node} with a placement \
                     constraint. The rule: {rule}"
                )
            }
            PortFindingKind::ArrivalRule { rule } => format!(
                "Port {port} of {service} answers only on {node}, because a firewall rule there depends on how a client arrives. \
                 Other machines serve the port if the rules name only clients' addresses and ports. The rule: {rule}"
            ),
            PortFindingKind::NoRelay => {
                format!(
                    "Port {port} of {service} answers only on {node}, which cannot accept connections from other machines."
                )
            }
            PortFindingKind::GuardedEntry { rule, entry } => format!(
                "Port {port} of {service} does not answer on {entry}, because a firewall rule guards it there but not on {node}, where \
                 the service runs. The rule: {rule}"
            ),
            PortFindingKind::UnguardedProxies { rule, nodes } => format!(
                "The Ingress of {service} is not served on {}, because a firewall rule guards port {port} on {node} but not there. \
                 The rule: {rule}",
                names(nodes)
            ),
        }
    }

    fn issue(&self) -> Option<Issue> {
        let Self { namespace, workload, port, kind, .. } = self;
        let (level, state, nodes) = match kind {
            PortFindingKind::LostGuard { nodes, .. } | PortFindingKind::ClosedIngress { nodes, .. } => {
                (Severity::Error, "is closed", names(nodes))
            }
            PortFindingKind::MissingHomeGuard { nodes, .. } => (Severity::Warning, "would be closed", names(nodes)),
            PortFindingKind::MissingGuard { nodes, .. } | PortFindingKind::MissingOutgoingRule { nodes, .. } => {
                (Severity::Warning, "is unguarded", names(nodes))
            }
            _ => return None,
        };
        let (title, id) = match port {
            Some(port) => (
                format!("Port {port} of {namespace}/{workload} {state} on {nodes}."),
                format!("{namespace}/{workload} {port}"),
            ),
            // The rule is the same for all services of a project.
            None => (format!("Connections from {namespace} are not limited on {nodes}."), namespace.clone()),
        };
        Some(Issue { level, title, detail: self.describe(), ..Issue::new(IssueKind::MissingGuard, &id) })
    }
}

fn names(nodes: &[String]) -> String {
    list(&Vec::from_iter(nodes.iter().map(String::as_str)))
}

pub(super) fn issues(inputs: &StatusInputs) -> Vec<Issue> {
    let mut ids = BTreeSet::new();
    let mut troubles: Vec<Issue> = inputs.port_findings.iter().filter_map(PortFinding::issue).collect();
    // Of the findings about one port, the worst is shown.
    troubles.sort_by_key(|issue| issue.level);
    troubles.retain(|issue| ids.insert(issue.id.clone()));
    for (node, firewall) in &inputs.firewalls {
        troubles.extend(firewall.relay_error.as_ref().map(|error| no_relay(node, error)));
        troubles.extend(firewall.has_strict_forward_ports.then(|| strict_forward_ports(node)));
        let has_ingresses = inputs.for_kind("Ingress").next().is_some();
        troubles.extend(
            firewall
                .closed_proxy_ports
                .iter()
                .filter(|_| has_ingresses)
                .map(|(port, rule)| closed_proxy_port(node, *port, rule)),
        );
    }
    troubles
}

/// The findings that are the firewalls' intended effect, and so no issues.
pub(super) fn notes(inputs: &StatusInputs) -> Vec<String> {
    let is_note = |finding: &&PortFinding| finding.issue().is_none() && finding.kind != PortFindingKind::NoRelay;
    inputs.port_findings.iter().filter(is_note).map(PortFinding::describe).collect()
}

fn no_relay(node: &str, error: &str) -> Issue {
    Issue {
        level: Severity::Warning,
        title: format!("{node} serves only the published ports of its own pods, and no other machine serves those."),
        detail: format!("It cannot pass on connections with their clients' addresses: {error}."),
        advice:
            "Install the kernel module vxlan there, and leave UDP port 7312 free. skein tries again every few seconds."
                .to_owned(),
        ..Issue::new(IssueKind::NoRelay, node)
    }
}

/// What `skein status` and `skein doctor` say about firewalld's strict mode.
pub const STRICT_FORWARD_PORTS: &str = "firewalld runs with StrictForwardPorts=yes, and so rejects every connection to cluster DNS, a \
                                        Service or a published port, whatever its zones allow";
/// The command that ends that mode.
pub const END_STRICT_FORWARD_PORTS: &str = "sudo sed -i 's/^StrictForwardPorts=.*/StrictForwardPorts=no/' /etc/firewalld/firewalld.conf; sudo firewall-cmd --reload";

fn strict_forward_ports(node: &str) -> Issue {
    Issue {
        level: Severity::Error,
        title: format!("Pods on {node} reach neither names nor Services."),
        detail: format!("On that machine {STRICT_FORWARD_PORTS}."),
        advice: "Turn the setting off there. That also opens the ports that Docker publishes, so first guard those with rules in DOCKER-USER."
            .to_owned(),
        remedy: Remedy::shell(END_STRICT_FORWARD_PORTS),
        ..Issue::new(IssueKind::Firewall, node)
    }
}

fn closed_proxy_port(node: &str, port: u16, rule: &str) -> Issue {
    Issue {
        level: Severity::Error,
        title: format!("Ingresses are closed on port {port} of {node}."),
        detail: format!("A firewall rule there guards that port of containers, but cannot match the Ingress proxy, which is a program of the host: {rule}"),
        advice: "Give the machine an input rule that names the port and restricts it. The proxy then serves the clients that the rule admits.".to_owned(),
        ..Issue::new(IssueKind::ClosedProxyPort, &format!("{node} {port}"))
    }
}
