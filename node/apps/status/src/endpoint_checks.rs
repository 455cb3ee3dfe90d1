//! What a visitor of an Ingress, a LoadBalancer or a NodePort would run into, from the machine's port to the pod's.
//!
//! Pods that are not ready are their workload's issue, and a workload that is scaled to zero is nobody's.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use skein_values::RESERVED_PORTS;
use skein_values::compose::PROJECT_LABEL;
use skein_values::json::{elements, text};
use skein_values::time::parse_rfc3339;

use super::words::{condition, list, sentence};
use super::{AddressState, DeadEnd, Issue, IssueKind, ObjectRef, Remedy, Severity, StatusInputs};

/// For how long a new Service may select nothing, in milliseconds: its pods may be further down in the same file.
const NEW_SERVICE_MS: u64 = 10_000;

/// Namespace and name.
type NamespacedName<'a> = (&'a str, &'a str);
/// The machines on which a port is closed, by the port and the reason.
type ClosedPorts<'a> = BTreeMap<(u16, &'a str), BTreeSet<&'a str>>;
/// Pods and pod templates, by namespace and by the key and value of each of their labels.
type LabelIndex<'a> = BTreeMap<(&'a str, &'a str, &'a str), Vec<&'a Value>>;

/// A Service that visitors come to.
struct ExposedService<'a> {
    object_ref: &'a ObjectRef,
    service: &'a Value,
    /// The Ingresses that lead to it, each with the port that it names.
    routes: Vec<(&'a str, &'a Value)>,
}

pub(super) fn issues(inputs: &StatusInputs) -> Vec<Issue> {
    let exposed = exposed(inputs);
    if let Some(reason) = no_network_reason(inputs) {
        let on_nodes = exposed.iter().filter(|service| service.is_on_nodes()).map(|service| service.object_ref);
        let all = inputs.for_kind("Ingress").map(|(object_ref, _)| object_ref).chain(on_nodes);
        return all.map(|object_ref| for_reader(inputs, without_network(object_ref, reason))).collect();
    }
    let mut closed: BTreeMap<NamespacedName<'_>, ClosedPorts<'_>> = BTreeMap::new();
    let mut dead_ends: BTreeMap<(NamespacedName<'_>, bool), &DeadEnd> = BTreeMap::new();
    for (node, checkup) in &inputs.checkups {
        for port in &checkup.closed_ports {
            let of_service = closed.entry((port.namespace.as_str(), port.service.as_str())).or_default();
            of_service.entry((port.port, port.reason.as_str())).or_default().insert(node.as_str());
        }
        for end in &checkup.dead_ends {
            dead_ends.entry(((end.namespace.as_str(), end.service.as_str()), end.policy.is_some())).or_insert(end);
        }
    }
    let labelled = if exposed.is_empty() { LabelIndex::new() } else { labelled(inputs) };
    let mut troubles = for_ingresses(inputs);
    troubles.extend(for_addresses(inputs));
    troubles.extend(for_taken_over_ports(inputs));
    troubles.extend(super::exposed::issues(inputs));
    troubles.extend(super::entry_points::issues(inputs));
    for service in &exposed {
        let name = (service.object_ref.namespace.as_str(), service.object_ref.name.as_str());
        troubles.extend(closed.get(&name).and_then(|closed| service.lacks_port(inputs, closed)));
        let rejection_issue = || dead_ends.get(&(name, false)).map(|end| service.rejection_issue(end));
        troubles.extend(service.leads_nowhere(inputs, &labelled).or_else(rejection_issue));
        troubles.extend(dead_ends.get(&(name, true)).map(|end| service.is_shut_out(end)));
    }
    troubles
}

fn network_policy(namespace: &str, name: &str) -> ObjectRef {
    let path = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/networkpolicies/{name}");
    ObjectRef { kind: "NetworkPolicy".to_owned(), namespace: namespace.to_owned(), name: name.to_owned(), path }
}

/// The ConfigMap with the addresses of LoadBalancers.
fn address_settings() -> ObjectRef {
    let (namespace, name) = ("kube-system".to_owned(), "skein-addresses".to_owned());
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
    ObjectRef { kind: "ConfigMap".to_owned(), namespace, name, path }
}

/// An issue in a namespace that can only be repaired outside it.
fn for_reader(inputs: &StatusInputs, mut issue: Issue) -> Issue {
    if inputs.is_confined {
        issue.leave_to_administrator();
    }
    issue
}

fn exposed(inputs: &StatusInputs) -> Vec<ExposedService<'_>> {
    let mut routes: BTreeMap<NamespacedName<'_>, Vec<(&str, &Value)>> = BTreeMap::new();
    for (object_ref, ingress) in inputs.for_kind("Ingress") {
        for backend in crate::ingresses::backends(ingress) {
            let service = (object_ref.namespace.as_str(), text(&backend["service"]["name"]));
            routes.entry(service).or_default().push((object_ref.name.as_str(), &backend["service"]["port"]));
        }
    }
    let mut exposed = Vec::new();
    for (object_ref, service) in
        inputs.for_kind("Service").filter(|(_, service)| service["spec"]["type"] != "ExternalName")
    {
        let routes = routes.remove(&(object_ref.namespace.as_str(), object_ref.name.as_str())).unwrap_or_default();
        exposed.push(ExposedService { object_ref, service, routes });
    }
    exposed.retain(|exposed_service| exposed_service.is_on_nodes() || !exposed_service.routes.is_empty());
    exposed
}

fn labelled(inputs: &StatusInputs) -> LabelIndex<'_> {
    let mut labelled = LabelIndex::new();
    for (object_ref, object) in &inputs.objects {
        let object: &Value = object;
        let pod = match object_ref.kind.as_str() {
            "Pod" if !["Succeeded", "Failed"].contains(&text(&object["status"]["phase"])) => object,
            "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicationController" => &object["spec"]["template"],
            "CronJob" => &object["spec"]["jobTemplate"]["spec"]["template"],
            // A Deployment keeps the ReplicaSets of its earlier templates.
            "ReplicaSet" | "Job" if object["metadata"]["ownerReferences"][0].is_null() => &object["spec"]["template"],
            _ => continue,
        };
        for (key, value) in pod["metadata"]["labels"].as_object().into_iter().flatten() {
            labelled.entry((object_ref.namespace.as_str(), key.as_str(), text(value))).or_default().push(pod);
        }
    }
    labelled
}

/// The pods and templates that a selector selects. Only objects with the selector's rarest label are examined.
fn selected<'a>(labelled: &LabelIndex<'a>, namespace: &'a str, selector: &'a Map<String, Value>) -> Vec<&'a Value> {
    let lists = selector.iter().map(|(key, value)| labelled.get(&(namespace, key.as_str(), text(value))));
    let fewest = lists.min_by_key(|pods| pods.map_or(0, Vec::len)).flatten();
    let has_all = |pod: &&Value| selector.iter().all(|(key, value)| pod["metadata"]["labels"][key.as_str()] == *value);
    fewest.into_iter().flatten().copied().filter(has_all).collect()
}

fn has_port(pod: &Value, name: &str) -> bool {
    let containers = elements(&pod["spec"]["containers"]).chain(elements(&pod["spec"]["initContainers"]));
    containers.flat_map(|container| elements(&container["ports"])).any(|port| port["name"] == name)
}

impl<'a> ExposedService<'a> {
    fn is_on_nodes(&self) -> bool {
        matches!(text(&self.service["spec"]["type"]), "LoadBalancer" | "NodePort")
    }

    fn is_visited(&self, port: &Value) -> bool {
        let is_it = |desired: &Value| match desired["name"].as_str() {
            Some(name) => port["name"] == name,
            None => port["port"] == desired["number"],
        };
        self.is_on_nodes() || self.routes.iter().any(|(_, desired)| is_it(desired))
    }

    fn leads_nowhere(&self, inputs: &StatusInputs, labelled: &LabelIndex<'a>) -> Option<Issue> {
        let (object_ref, service): (&'a ObjectRef, &'a Value) = (self.object_ref, self.service);
        let created_ms = parse_rfc3339(text(&service["metadata"]["creationTimestamp"]));
        if created_ms.is_some_and(|created_ms| inputs.now_ms < created_ms.saturating_add(NEW_SERVICE_MS)) {
            return None;
        }
        let is_empty = !inputs.with_endpoints.contains(&(object_ref.namespace.clone(), object_ref.name.clone()));
        let Some(selector) = service["spec"]["selector"].as_object().filter(|labels| !labels.is_empty()) else {
            let advice = "Give it a selector, or write an EndpointSlice for it.";
            return is_empty.then(|| self.issue("leads nowhere", "It has no selector and no endpoints.", advice));
        };
        let pods = selected(labelled, &object_ref.namespace, selector);
        if pods.is_empty() {
            let labels: Vec<String> = selector.iter().map(|(key, value)| format!("{key}={}", text(value))).collect();
            let detail = format!("No pod or workload has the labels {}.", labels.join(","));
            let advice = "Correct its selector, or create the workload.";
            return is_empty.then(|| Issue {
                remedy: Remedy::ListPods { namespace: object_ref.namespace.clone() },
                ..self.issue("selects no pod", &detail, advice)
            });
        }
        let ports = elements(&service["spec"]["ports"]).filter(|port| self.is_visited(port));
        let mut names = ports.filter_map(|port| port["targetPort"].as_str());
        let is_name = |name: &str| !name.is_empty() && name.parse::<u16>().is_err();
        let unknown = names.find(|name| is_name(name) && !pods.iter().any(|pod| has_port(pod, name)))?;
        let detail = format!("Its targetPort is {unknown}, and none of its pods has a port of that name.");
        Some(self.issue("leads nowhere", &detail, "Name that port in the container, or give its number."))
    }

    /// A class publishes the same port thirty times. `skein compose up` has given each of the later ones another, so only their
    /// own users are warned.
    fn lacks_port(&self, inputs: &StatusInputs, closed: &ClosedPorts<'_>) -> Option<Issue> {
        let node_port = |port: u16| {
            elements(&self.service["spec"]["ports"]).find(|element| element["port"] == port)?["nodePort"].as_u64()
        };
        let instead: Option<BTreeSet<u64>> = closed.keys().map(|(port, _)| node_port(*port)).collect();
        let issue = without_port(inputs, self.object_ref, closed);
        let Some(instead) = instead.filter(|_| inputs.user_namespaces.contains(&self.object_ref.namespace)) else {
            return Some(for_reader(inputs, issue));
        };
        let ports = Vec::from_iter(instead.iter().map(u64::to_string)).join(" and ");
        if self.service["metadata"]["labels"][PROJECT_LABEL].is_string() {
            let advice =
                format!("It answers at port {ports} of each machine. Publish another port in its Compose file.");
            let issue = Issue { level: Severity::Warning, advice, remedy: Remedy::None, ..issue };
            return inputs.is_confined.then_some(issue);
        }
        Some(Issue {
            level: Severity::Warning,
            advice: format!("It answers at port {ports} of each machine. Make it a NodePort, or choose another port."),
            remedy: self.object_ref.edit(),
            ..issue
        })
    }

    fn rejection_issue(&self, end: &DeadEnd) -> Issue {
        let detail = format!("Nothing listens on port {} of pod {}.", end.port, end.pod);
        let advice = "This passes if the program is only starting. Otherwise correct the targetPort, or have the program \
                      listen on 0.0.0.0.";
        Issue {
            remedy: Remedy::Logs {
                namespace: self.object_ref.namespace.clone(),
                pod: end.pod.clone(),
                previous: false,
            },
            ..self.issue("leads to a closed port", &detail, advice)
        }
    }

    fn is_shut_out(&self, end: &DeadEnd) -> Issue {
        let policy = end.policy.as_deref().unwrap_or("");
        let detail = format!("NetworkPolicy {policy} keeps visitors from port {} of pod {}.", end.port, end.pod);
        let advice = "The Ingress proxy and published ports are no pods, so no selector admits them. Give the policy the annotation \
                      skein.dev/admit-visitors: \"true\".";
        Issue {
            id: IssueKind::NetworkPolicy.id(&self.object_ref.path),
            kind: IssueKind::NetworkPolicy,
            remedy: network_policy(&self.object_ref.namespace, policy).edit(),
            ..self.issue("is blocked by a NetworkPolicy", &detail, advice)
        }
    }

    fn issue(&self, description: &str, detail: &str, advice: &str) -> Issue {
        let ingresses = Vec::from_iter(self.routes.iter().map(|(ingress, _)| *ingress).collect::<BTreeSet<&str>>());
        let behind =
            if ingresses.is_empty() { String::new() } else { format!(" Ingress {} leads there.", list(&ingresses)) };
        Issue {
            detail: format!("{detail}{behind}"),
            advice: advice.to_owned(),
            remedy: self.object_ref.edit(),
            ingresses: ingresses.into_iter().map(str::to_owned).collect(),
            ..self.object_ref.issue(IssueKind::Service, Severity::Error, description)
        }
    }
}

/// What the proxy finds wrong with Ingresses, and the machines on which it lacks its ports.
fn for_ingresses(inputs: &StatusInputs) -> Vec<Issue> {
    // A problem's words may change while it lasts, so they are no part of the id.
    let mut problems: BTreeMap<String, (&ObjectRef, bool, Vec<String>)> = BTreeMap::new();
    for (object_ref, problem) in &inputs.ingress_problems {
        let kind = if problem.is_withheld { "withheld" } else { problem.reason };
        let (.., sentences) = problems
            .entry(IssueKind::Ingress.id(&format!("{} {kind}", object_ref.path)))
            .or_insert((object_ref, problem.is_withheld, Vec::new()));
        sentences.push(sentence(&problem.message));
    }
    let mut issues = Vec::new();
    for (id, (object_ref, is_withheld, sentences)) in problems {
        let plain = match is_withheld {
            true => object_ref.issue(IssueKind::Ingress, Severity::Error, "is withheld"),
            false => object_ref.issue(IssueKind::Ingress, Severity::Warning, "does not work as written"),
        };
        issues.push(Issue { id, detail: sentences.join(" "), remedy: object_ref.reason(), ..plain });
    }
    let (mut both, mut http) = (ClosedPorts::new(), ClosedPorts::new());
    for (node, checkup) in &inputs.checkups {
        for (port, reason) in &checkup.proxy_ports {
            both.entry((*port, reason.as_str())).or_default().insert(node.as_str());
            if *port == 80 {
                http.entry((*port, reason.as_str())).or_default().insert(node.as_str());
            }
        }
    }
    for (object_ref, ingress) in inputs.for_kind("Ingress") {
        let closed = if ingress["spec"]["tls"][0].is_null() { &http } else { &both };
        if !closed.is_empty() {
            issues.push(for_reader(inputs, without_port(inputs, object_ref, closed)));
        }
    }
    issues
}

/// The ports that the proxy has taken from a machine's own programs. That is only the administrator's business.
fn for_taken_over_ports(inputs: &StatusInputs) -> Vec<Issue> {
    let mut issues = Vec::new();
    for (node, checkup) in inputs.checkups.iter().filter(|_| !inputs.is_confined) {
        let ports = Vec::from_iter(checkup.taken_over_ports.iter().map(u16::to_string));
        if ports.is_empty() {
            continue;
        }
        issues.push(Issue {
            level: Severity::Warning,
            title: format!("The Ingress has taken port {} of {node} from another program.", ports.join(" and ")),
            detail: "That program did not listen for a minute, and cannot start again now. If you meant to replace it, \
                     this warning ends after a day."
                .to_owned(),
            advice: format!(
                "To give the port back for good, add reserved-ports = [{}] to skein.toml on {node}, and restart skein there.",
                ports.join(", ")
            ),
            ..Issue::new(IssueKind::PortsTakenOver, node)
        });
    }
    issues
}

/// The LoadBalancers and Ingresses whose own address works in no machine's view.
fn for_addresses(inputs: &StatusInputs) -> Vec<Issue> {
    let mut views: BTreeMap<Option<NamespacedName<'_>>, Vec<&AddressState>> = BTreeMap::new();
    for state in inputs.checkups.values().flat_map(|checkup| &checkup.addresses) {
        let service = state.service.as_ref().map(|(namespace, name)| (namespace.as_str(), name.as_str()));
        views.entry(service).or_default().push(state);
    }
    let mut issues = Vec::new();
    for (object_ref, object) in inputs.for_kind("Service").chain(inputs.for_kind("Ingress")) {
        let is_local = object["spec"]["externalTrafficPolicy"] == "Local";
        let service =
            (object_ref.kind == "Service").then_some((object_ref.namespace.as_str(), object_ref.name.as_str()));
        let faulty = views.get(&service).filter(|views| views.iter().all(|view| view.fault.is_some()));
        let nearest = faulty.and_then(|views| views.iter().min_by_key(|view| view.is_far));
        issues.extend(nearest.and_then(|view| without_address(inputs, object_ref, view, is_local)));
    }
    issues
}

fn without_address(inputs: &StatusInputs, object: &ObjectRef, view: &AddressState, is_local: bool) -> Option<Issue> {
    let is_own = view.is_vacant && view.service.is_some();
    let (advice, remedy) = if is_own && !is_local {
        ("The address returns once the Service has a ready pod.", Remedy::Describe { object: object.clone() })
    } else if is_own {
        (
            "With externalTrafficPolicy: Local, only a machine with a ready pod answers. Give such a Service an address of its own, or \
             the policy Cluster.",
            object.edit(),
        )
    } else {
        (
            "Name addresses of the machines' network that no device has and that the router does not hand out.",
            address_settings().edit(),
        )
    };
    let issue = Issue {
        detail: sentence(view.fault.as_deref()?),
        advice: advice.to_owned(),
        remedy,
        ..object.issue(IssueKind::Address, Severity::Error, "does not have its address")
    };
    Some(if is_own { issue } else { for_reader(inputs, issue) })
}

fn without_port(inputs: &StatusInputs, object: &ObjectRef, closed: &ClosedPorts<'_>) -> Issue {
    let mut sentences = Vec::new();
    for ((port, reason), nodes) in closed {
        let nodes = list(&nodes.iter().copied().collect::<Vec<_>>());
        sentences.push(format!("Port {port} of {nodes} does not lead to it: {reason}."));
    }
    let is_everywhere = closed.values().any(|nodes| nodes.len() >= inputs.checkups.len());
    let advice = if closed.keys().any(|(port, _)| RESERVED_PORTS.contains(port)) {
        "No Service gets that port. Choose another."
    } else {
        "It gets the port as soon as that is free. Move whatever has it to another, or give LoadBalancers addresses of their own \
         with the ConfigMap skein-addresses in kube-system."
    };
    Issue {
        detail: sentences.join(" "),
        advice: advice.to_owned(),
        remedy: Remedy::ListServices,
        ..object.issue(
            IssueKind::Port,
            if is_everywhere { Severity::Error } else { Severity::Warning },
            "does not have its port",
        )
    }
}

/// The first machine's reason, if all say that they have no pod network.
fn no_network_reason(inputs: &StatusInputs) -> Option<&str> {
    let mut conditions = inputs.nodes.iter().map(|node| condition(node, "NetworkUnavailable"));
    let first = conditions.next().filter(|first| first["status"] == "True")?;
    conditions.all(|other| other["status"] == "True").then(|| text(&first["message"]))
}

fn without_network(object: &ObjectRef, reason: &str) -> Issue {
    Issue {
        detail: sentence(&format!("no machine has a pod network: {reason}")),
        advice: "Fix the cause, and restart skein there.".to_owned(),
        remedy: Remedy::DescribeNodes,
        ..object.issue(IssueKind::NoPodNetwork, Severity::Error, "is not served")
    }
}
