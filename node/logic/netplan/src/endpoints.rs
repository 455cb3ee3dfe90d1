//! Service endpoints: the selected pods as this peer sees them, or manually managed endpoints.
//!
//! Updates are incremental: a pod change costs one pass over its namespace's Services. Pods come from this peer's projection, so a pod that
//! is terminating or whose node is lost drops out at once.
//!
//! A Service with `publishNotReadyAddresses`, as each of Compose's is, keeps such pods. But a lost node's pod is listed until that node
//! returns, and would take its share of the connections for all that time. So it drops out once it is replaced, and until then it gets
//! connections only if no other pod can.
//!
//! A node also counts as lost while only its daemon restarts, and its pods keep serving then. So in any Service, a lost pod that was last
//! reported ready gets the connections that no other pod can take.
//!
//! A terminating pod keeps serving while its probe succeeds, and gets new connections if its Service has no other ready pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::Value;
use skein_values::json::elements;

use super::plan::PortProtocol;
use super::service::{ServicePort, ServiceSpec, TargetPort, number, protocol};
use skein_model::objects::needs::{is_sidecar, text_map};

/// The label that names the Service of a manually managed slice.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// The approximate limit on endpoints per slice; each slice is a separate object.
const PART_SIZE: usize = 100;

/// A namespace and a name in it.
pub type NameIn = (Arc<str>, Arc<str>);

/// The network's view of a pod that has an address and has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFacts {
    pub address: Ipv4Addr,
    /// Its node's name.
    pub node: Arc<str>,
    pub uid: Arc<str>,
    pub labels: BTreeMap<String, String>,
    /// The ports of its containers that have a name.
    pub ports: Vec<(String, PortProtocol, u16)>,
    /// `hostname`: its name within its subdomain. Empty: none, as in Kubernetes.
    pub hostname: String,
    /// `subdomain`: the headless Service whose names it is among.
    pub subdomain: String,
    /// Whether it serves and its node is there. One that terminates does until a container of it ends.
    pub ready: bool,
    /// Whether it is terminating.
    pub terminating: bool,
    /// Whether its node is lost.
    pub is_lost: bool,
    /// Whether its containers were ready when its node last reported them.
    pub was_ready: bool,
    /// Whether it has its node's network.
    pub host_network: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEndpoint {
    pub address: Ipv4Addr,
    /// The endpoint's port for each of the Service's ports; `None` where the endpoint lacks that port.
    pub ports: Vec<Option<u16>>,
    /// Whether new connections go there.
    pub ready: bool,
    /// Whether it would answer them.
    pub serving: bool,
    /// Whether it is terminating.
    pub terminating: bool,
    /// Whether its node is lost.
    pub is_lost: bool,
    /// See [`PodFacts::was_ready`].
    pub was_ready: bool,
    /// The name of its node.
    pub node: Option<Arc<str>>,
    /// The endpoint's DNS name below the Service's name; empty if it has none.
    pub hostname: String,
    /// The pod's name and uid, if it is one.
    pub pod: Option<(Arc<str>, Arc<str>)>,
}

/// What makes a node's pods hard to reach from here, the lesser first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReachabilityObstacle {
    /// Many packets are lost.
    Loss,
    /// None arrive.
    Unreachable,
}

/// A Service with the pods that it selects.
#[derive(Debug, Clone, Default)]
struct SelectedPods {
    spec: ServiceSpec,
    pods: BTreeSet<Arc<str>>,
}

/// Manually managed endpoints with the same ports.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ManualEndpoints {
    /// The ports by name. A port without a number has the number of the Service's port.
    ports: Vec<(String, PortProtocol, Option<u16>)>,
    places: Vec<ServiceEndpoint>,
}

/// The changed parts of each Service's endpoints.
pub type ChangedParts = BTreeMap<NameIn, BTreeSet<u32>>;

/// The endpoints of all Services.
#[derive(Debug, Default)]
pub struct EndpointIndex {
    pods: BTreeMap<NameIn, PodFacts>,
    services: BTreeMap<NameIn, SelectedPods>,
    /// By namespace, Service and source object.
    written: BTreeMap<(Arc<str>, Arc<str>, String), Vec<ManualEndpoints>>,
    /// The Service that an object wrote about last.
    written_about: BTreeMap<(Arc<str>, String), Arc<str>>,
    /// The nodes at other sites, by name.
    far_nodes: BTreeSet<Arc<str>>,
    /// By the node's name.
    obstacles: BTreeMap<Arc<str>, ReachabilityObstacle>,
    /// The nodes whose guard of the Ingress proxy's ports this node lacks, by name.
    guarded_nodes: BTreeSet<Arc<str>>,
    /// The namespaces of the projects whose home has such a guard.
    guarded_projects: BTreeSet<Arc<str>>,
    changed: ChangedParts,
}

impl PodFacts {
    /// Reads a pod as clients see it. `None`: it has no address, or has ended.
    pub fn from_pod(pod: &Value) -> Option<Self> {
        let (metadata, spec, status) = (&pod["metadata"], &pod["spec"], &pod["status"]);
        let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
        if matches!(status["phase"].as_str(), Some("Succeeded" | "Failed")) {
            return None;
        }
        let ready_condition = elements(&status["conditions"]).find(|condition| condition["type"] == "Ready");
        // Sidecars have ports too.
        let beside = elements(&spec["initContainers"]).filter(|container| is_sidecar(container));
        let ports = elements(&spec["containers"]).chain(beside).flat_map(|container| elements(&container["ports"]));
        let named = ports.filter_map(|port| {
            let name = port["name"].as_str().filter(|name| !name.is_empty())?;
            Some((name.to_owned(), protocol(&port["protocol"]), number(&port["containerPort"])?))
        });
        let terminating = metadata["deletionTimestamp"].is_string();
        let statuses = &status["containerStatuses"];
        let is_lost = status["reason"] == "NodeLost";
        let was_ready = statuses[0].is_object() && elements(statuses).all(|container| container["ready"] == true);
        Some(PodFacts {
            address: status["podIP"].as_str()?.parse().ok()?,
            node: spec["nodeName"].as_str().unwrap_or_default().into(),
            uid: metadata["uid"].as_str().unwrap_or_default().into(),
            labels: text_map(metadata.get("labels")),
            ports: named.collect(),
            hostname: text("hostname"),
            subdomain: text("subdomain"),
            ready: ready_condition.is_some_and(|condition| condition["status"] == "True")
                || (terminating && was_ready && !is_lost),
            terminating,
            is_lost,
            was_ready,
            host_network: spec["hostNetwork"] == true,
        })
    }

    /// The number of a port that a Service leads to.
    fn port(&self, port: &ServicePort) -> Option<u16> {
        match &port.target {
            TargetPort::Number(number) => Some(*number),
            TargetPort::Name(name) => {
                let is_it = |(local, of, _): &&(String, PortProtocol, u16)| local == name && *of == port.protocol;
                self.ports.iter().find(is_it).map(|(_, _, number)| *number)
            }
        }
    }
}

impl EndpointIndex {
    /// Updates a pod. `None`: it is deleted, finished or unreachable.
    pub fn pod(&mut self, name: &NameIn, pod: Option<PodFacts>) {
        if self.pods.get(name) == pod.as_ref() {
            return;
        }
        let (namespace, pod_name) = name;
        let of_namespace = self.services.range_mut((namespace.clone(), "".into())..);
        for (service, served) in of_namespace.take_while(|((of, _), _)| of == namespace) {
            let before = served.pods.len();
            let was_there = served.pods.contains(pod_name);
            let is_there = pod.as_ref().is_some_and(|pod| selects(&served.spec.selector, &pod.labels));
            if is_there {
                served.pods.insert(pod_name.clone());
            } else {
                served.pods.remove(pod_name);
            }
            if was_there || is_there {
                note(&mut self.changed, service, pod_name, (before, served.pods.len()));
            }
        }
        match pod {
            Some(pod) => drop(self.pods.insert(name.clone(), pod)),
            None => drop(self.pods.remove(name)),
        }
    }

    /// Updates a Service.
    pub fn service(&mut self, name: &NameIn, service: Option<ServiceSpec>) {
        let selected_pods = self.services.remove(name);
        let count = selected_pods.as_ref().map_or(0, |selected_pods| selected_pods.pods.len());
        let Some(spec) = service else {
            self.changed.entry(name.clone()).or_default().extend(0..parts(count));
            return;
        };
        let pods = match selected_pods {
            Some(selected_pods) if selected_pods.spec.selector == spec.selector => selected_pods.pods,
            _ => {
                let of_namespace = self.pods.range((name.0.clone(), "".into())..);
                let of_namespace = of_namespace.take_while(|((of, _), _)| *of == name.0);
                let selected = of_namespace.filter(|(_, pod)| selects(&spec.selector, &pod.labels));
                selected.map(|((_, pod), _)| pod.clone()).collect()
            }
        };
        self.changed.entry(name.clone()).or_default().extend(0..parts(count.max(pods.len())));
        self.services.insert(name.clone(), SelectedPods { spec, pods });
    }

    /// Applies a manually managed EndpointSlice.
    pub fn slice(&mut self, name: &NameIn, slice: Option<&Value>) {
        let subject = slice.and_then(|slice| slice["metadata"]["labels"][SERVICE_LABEL].as_str());
        let written = slice.map(|slice| vec![ManualEndpoints::from_slice(slice)]);
        self.write(&name.0, format!("slice/{}", name.1), subject, written);
    }

    /// Applies manually managed Endpoints, used by the Service of that name if it has no selector.
    pub fn endpoints(&mut self, name: &NameIn, endpoints: Option<&Value>) {
        let written =
            endpoints.map(|endpoints| elements(&endpoints["subsets"]).map(ManualEndpoints::from_subset).collect());
        self.write(&name.0, format!("endpoints/{}", name.1), Some(&*name.1), written);
    }

    fn write(
        &mut self,
        namespace: &Arc<str>,
        object: String,
        subject: Option<&str>,
        written: Option<Vec<ManualEndpoints>>,
    ) {
        let place = (namespace.clone(), object.clone());
        if let Some(before) = self.written_about.remove(&place) {
            self.changed.entry((namespace.clone(), before.clone())).or_default().insert(0);
            self.written.remove(&(namespace.clone(), before, object.clone()));
        }
        let (Some(subject), Some(written)) = (subject, written) else { return };
        let service: Arc<str> = subject.into();
        self.changed.entry((namespace.clone(), service.clone())).or_default().insert(0);
        self.written_about.insert(place, service.clone());
        self.written.insert((namespace.clone(), service, object), written);
    }

    /// The parts of Services' endpoints that became different since the last call. All of a Service's are among them when the Service
    /// itself did.
    pub fn drain_changed(&mut self) -> ChangedParts {
        std::mem::take(&mut self.changed)
    }

    /// All Services.
    pub fn services(&self) -> impl Iterator<Item = (&NameIn, &ServiceSpec)> {
        self.services.iter().map(|(name, served)| (name, &served.spec))
    }

    /// A Service.
    pub fn spec(&self, service: &NameIn) -> Option<&ServiceSpec> {
        self.services.get(service).map(|served| &served.spec)
    }

    /// A pod, if it has an address.
    pub fn get(&self, pod: &NameIn) -> Option<&PodFacts> {
        self.pods.get(pod)
    }

    /// All pods that have an address.
    pub fn pods(&self) -> impl Iterator<Item = (&NameIn, &PodFacts)> {
        self.pods.iter()
    }

    /// All that a Service leads to, whether it is ready or not, in the order of pods' names.
    pub fn for_service<'a>(&'a self, service: &'a NameIn) -> impl Iterator<Item = ServiceEndpoint> + 'a {
        let served = self.services.get(service);
        let pods = served.into_iter().flat_map(|served| served.pods.iter());
        let pods = pods.filter_map(move |pod| self.endpoint(service, pod));
        pods.chain(served.map(|_| self.written_for(service)).into_iter().flatten())
    }

    /// Where a Service's new connections go from this node: to the ready endpoints that it reaches best, and of those to this site's if
    /// there are any. If it reaches none they all stay, so that a connection waits for the detour instead of being rejected.
    pub fn nearest(&self, service: &NameIn) -> Vec<ServiceEndpoint> {
        let mut ready: Vec<ServiceEndpoint> = self.for_service(service).filter(|endpoint| endpoint.ready).collect();
        if ready.is_empty() {
            // As with kube-proxy, a pod that is being stopped is better than a rejection.
            ready.extend(self.for_service(service).filter(|endpoint| endpoint.serving && endpoint.terminating));
        }
        if ready.is_empty() {
            ready = self.lost_but_last_ready(service);
        }
        let least = ready.iter().map(|endpoint| self.obstacle(endpoint)).min().flatten();
        ready.retain(|endpoint| self.obstacle(endpoint) == least);
        if ready.iter().any(|endpoint| !endpoint.terminating) {
            ready.retain(|endpoint| !endpoint.terminating);
        }
        let is_near =
            |endpoint: &ServiceEndpoint| endpoint.node.as_ref().is_none_or(|node| !self.far_nodes.contains(node));
        if self.spec(service).is_some_and(|spec| !spec.all_sites) && ready.iter().any(is_near) {
            ready.retain(is_near);
        }
        ready
    }

    /// The pods of lost nodes that may still serve. A terminating pod counts only while its successor starts: otherwise the user has
    /// stopped it.
    fn lost_but_last_ready(&self, service: &NameIn) -> Vec<ServiceEndpoint> {
        if self.for_service(service).all(|endpoint| endpoint.terminating) {
            return Vec::new();
        }
        self.for_service(service).filter(|endpoint| endpoint.is_lost && endpoint.was_ready).collect()
    }

    /// What lies before the best of a Service's ready endpoints. One that has none is unreachable.
    pub fn least_obstacle(&self, service: &NameIn) -> Option<ReachabilityObstacle> {
        let ready = self.for_service(service).filter(|endpoint| endpoint.ready);
        ready.map(|endpoint| self.obstacle(&endpoint)).min().unwrap_or(Some(ReachabilityObstacle::Unreachable))
    }

    fn obstacle(&self, endpoint: &ServiceEndpoint) -> Option<ReachabilityObstacle> {
        if endpoint.is_lost {
            return Some(ReachabilityObstacle::Unreachable);
        }
        self.obstacles.get(endpoint.node.as_ref()?).copied()
    }

    /// Whether this node's Ingress proxy must not lead to an endpoint of a Service. The firewalls of a Compose pod's node and of its
    /// project's home guard the pod's Ingress as they would guard a published port, and the proxy hides the client from them.
    pub fn is_barred_from_proxy(&self, service: &NameIn, endpoint: &ServiceEndpoint) -> bool {
        let is_guarded = self.guarded_projects.contains(&service.0)
            || endpoint.node.as_ref().is_some_and(|node| self.guarded_nodes.contains(node));
        is_guarded && self.spec(service).is_some_and(|spec| spec.is_of_project)
    }

    /// Notes the nodes, and the namespaces of the projects, whose guard of the proxy's ports this node lacks.
    pub fn set_proxy_guards(&mut self, nodes: BTreeSet<Arc<str>>, projects: BTreeSet<Arc<str>>) {
        (self.guarded_nodes, self.guarded_projects) = (nodes, projects);
    }

    /// Whether a Service that is annotated as public selects a pod.
    pub fn has_public_service(&self, (namespace, pod): &NameIn) -> bool {
        let from_namespace = self.services.range((namespace.clone(), "".into())..);
        let mut in_namespace = from_namespace.take_while(|((of, _), _)| of == namespace);
        in_namespace.any(|(_, selected)| selected.spec.is_public == Some(true) && selected.pods.contains(pod))
    }

    /// Notes which nodes are hard to reach. `false`: they are the same as before.
    pub fn set_obstacles(&mut self, obstacles: BTreeMap<Arc<str>, ReachabilityObstacle>) -> bool {
        std::mem::replace(&mut self.obstacles, obstacles) != self.obstacles
    }

    /// Notes which nodes are at other sites. `false`: they are the same as before.
    pub fn set_far_nodes(&mut self, names: BTreeSet<Arc<str>>) -> bool {
        let is_changed = self.far_nodes != names;
        self.far_nodes = names;
        is_changed
    }

    /// The pods in one slice of a Service. `None`: no such slice or Service.
    pub fn part(&self, service: &NameIn, part: u32) -> Option<Vec<ServiceEndpoint>> {
        let served = self.services.get(service)?;
        let count = parts(served.pods.len());
        let within = served.pods.iter().filter(|pod| part_of(pod, count) == part);
        (part < count).then(|| within.filter_map(|pod| self.endpoint(service, pod)).collect())
    }

    /// The manually managed Endpoints of a Service without a selector.
    pub fn mirrored(&self, service: &NameIn) -> Vec<ServiceEndpoint> {
        let spec = self.spec(service).filter(|spec| spec.selector.is_empty());
        let written = self.written.get(&(service.0.clone(), service.1.clone(), format!("endpoints/{}", service.1)));
        let written = written.into_iter().flatten();
        spec.map(|spec| written.flat_map(|written| written.at(&spec.ports)).collect()).unwrap_or_default()
    }

    fn endpoint(&self, service: &NameIn, name: &Arc<str>) -> Option<ServiceEndpoint> {
        let spec = &self.services.get(service)?.spec;
        let pod = self.pods.get(&(service.0.clone(), name.clone()))?;
        let ports: Vec<Option<u16>> = spec.ports.iter().map(|port| pod.port(port)).collect();
        if !ports.is_empty() && ports.iter().all(Option::is_none) {
            return None;
        }
        let is_named = !pod.hostname.is_empty() && *pod.subdomain == *service.1;
        let is_replaced = pod.is_lost && pod.terminating;
        Some(ServiceEndpoint {
            address: pod.address,
            ports,
            ready: (spec.publishes_not_ready && !is_replaced) || (pod.ready && !pod.terminating),
            is_lost: pod.is_lost,
            was_ready: pod.was_ready,
            serving: pod.ready,
            terminating: pod.terminating,
            node: Some(pod.node.clone()),
            hostname: if is_named { pod.hostname.clone() } else { String::new() },
            pod: Some((name.clone(), pod.uid.clone())),
        })
    }

    /// A Service's manually managed endpoints.
    fn written_for<'a>(&'a self, service: &'a NameIn) -> impl Iterator<Item = ServiceEndpoint> + 'a {
        let first = (service.0.clone(), service.1.clone(), String::new());
        let subject = self.written.range(first..);
        let about = subject.take_while(move |((namespace, of, _), _)| (namespace, of) == (&service.0, &service.1));
        let spec = self.services.get(service).map(|served| &served.spec);
        let counts =
            move |object: &str| spec.is_some_and(|spec| spec.selector.is_empty()) || object.starts_with("slice/");
        let groups = about.filter(move |((_, _, object), _)| counts(object)).flat_map(|(_, written)| written);
        groups.flat_map(move |written| written.at(spec.map_or(&[][..], |spec| &spec.ports[..])))
    }
}

impl ManualEndpoints {
    fn from_slice(slice: &Value) -> Self {
        let condition =
            |endpoint: &Value, name: &str, default| endpoint["conditions"][name].as_bool().unwrap_or(default);
        let places = elements(&slice["endpoints"]).flat_map(|endpoint| {
            let ready = condition(endpoint, "ready", true);
            let addresses = elements(&endpoint["addresses"]).filter_map(|address| address.as_str()?.parse().ok());
            addresses.map(move |address| ServiceEndpoint {
                serving: condition(endpoint, "serving", ready),
                terminating: condition(endpoint, "terminating", false),
                ..place(address, ready, endpoint)
            })
        });
        ManualEndpoints { ports: written_ports(&slice["ports"]), places: places.collect() }
    }

    fn from_subset(subset: &Value) -> Self {
        let lists = [("addresses", true), ("notReadyAddresses", false)];
        let places = lists.into_iter().flat_map(|(field, ready)| {
            elements(&subset[field])
                .filter_map(move |item| Some(place(item["ip"].as_str()?.parse().ok()?, ready, item)))
        });
        ManualEndpoints { ports: written_ports(&subset["ports"]), places: places.collect() }
    }

    /// The endpoints, each with its port for each of a Service's `ports`. Ports are matched by name and protocol.
    fn at(&self, ports: &[ServicePort]) -> Vec<ServiceEndpoint> {
        let find = |port: &ServicePort| {
            let is_it = |(name, protocol, _): &&(String, PortProtocol, Option<u16>)| {
                *name == port.name && *protocol == port.protocol
            };
            self.ports.iter().find(is_it).map(|(_, _, number)| number.unwrap_or(port.port))
        };
        let ports: Vec<Option<u16>> = ports.iter().map(find).collect();
        self.places.iter().map(|place| ServiceEndpoint { ports: ports.clone(), ..place.clone() }).collect()
    }
}

fn place(address: Ipv4Addr, ready: bool, of: &Value) -> ServiceEndpoint {
    ServiceEndpoint {
        address,
        ports: Vec::new(),
        ready,
        serving: ready,
        terminating: false,
        is_lost: false,
        was_ready: ready,
        node: of["nodeName"].as_str().map(Into::into),
        hostname: of["hostname"].as_str().unwrap_or_default().to_owned(),
        pod: None,
    }
}

fn written_ports(ports: &Value) -> Vec<(String, PortProtocol, Option<u16>)> {
    let name = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    elements(ports).map(|port| (name(port), protocol(&port["protocol"]), number(&port["port"]))).collect()
}

/// Whether a Service's selector holds. An empty one selects nothing.
fn selects(selector: &BTreeMap<String, String>, labels: &BTreeMap<String, String>) -> bool {
    !selector.is_empty() && selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// In how many parts so many endpoints are. It doubles, so that most pods stay in theirs.
fn parts(count: usize) -> u32 {
    let parts = if count <= PART_SIZE { 1 } else { (count * 2 / PART_SIZE).next_power_of_two() };
    u32::try_from(parts).unwrap_or(u32::MAX)
}

/// The part of so many that a pod is in (FNV-1a).
fn part_of(pod: &str, parts: u32) -> u32 {
    let hash = pod.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    hash % parts.max(1)
}

/// A pod of a Service became different, came or went; there were and are so many.
fn note(changed: &mut ChangedParts, service: &NameIn, pod: &str, (before, after): (usize, usize)) {
    let (before, after) = (parts(before), parts(after));
    let changed = changed.entry(service.clone()).or_default();
    if before == after {
        changed.insert(part_of(pod, after));
    } else {
        changed.extend(0..before.max(after));
    }
}

#[cfg(test)]
mod tests;
