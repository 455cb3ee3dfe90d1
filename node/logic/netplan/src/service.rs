//! Parses a Service for the network. Parsing is total: invalid fields count as absent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde_json::Value;
use skein_values::compose::PROJECT_LABEL;
use skein_values::dns::{FIXED_ADDRESS_ANNOTATION, MAX_NETWORKS, NETWORKS_ANNOTATION, listed};
use skein_values::json::elements;
pub use skein_values::kind::SERVICE_KIND;

use super::confinement::{ConfinementNote, SharedAsset};
use super::plan::{EndpointScope, PortProtocol};
use skein_model::objects::needs::text_map;

/// The annotation with a Service's comma-separated aliases in its namespace. They may contain characters that Kubernetes rejects, such
/// as `_`.
const NAMES: &str = "skein.dev/names";
/// The annotation that makes a Service pass every port, `"true"`.
const ALL_PORTS: &str = "skein.dev/all-ports";
/// The annotation that makes a Service lead to the pods of all sites alike, `"true"`.
const ALL_SITES: &str = "skein.dev/all-sites";
/// The annotation with the protocol that a Service's pods expect from an Ingress.
const SCHEME: &str = "traefik.ingress.kubernetes.io/service.serversscheme";
/// The annotations in which skein notes a LoadBalancer's address on the LAN, and the ports of the nodes that it waits for.
pub const VIRTUAL_IP: &str = "skein.dev/lan-address";
pub(super) const WAITS_FOR: &str = "skein.dev/waits-for-ports";
/// The annotations by which MetalLB's and kube-vip's users choose an address.
const WISHES: [&str; 3] =
    ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs", "kube-vip.io/loadbalancerIPs"];
/// The most further names.
const MAX_NAMES: usize = 32;
/// The default session affinity timeout.
const AFFINITY: Duration = Duration::from_secs(10_800);

/// A Service's `spec.type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ServiceType {
    /// It has an address in the cluster.
    #[default]
    ClusterIp,
    /// And a port on each node.
    NodePort,
    /// And its own port on each node.
    LoadBalancer,
    /// It is another name for something outside.
    ExternalName,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceSpec {
    /// `type`.
    pub kind: ServiceType,
    /// `clusterIP`, if it has one.
    pub address: Option<Ipv4Addr>,
    /// Whether it has none on purpose: its names lead to its pods.
    pub headless: bool,
    /// The pod selector. Empty: its endpoints are managed manually.
    pub selector: BTreeMap<String, String>,
    pub ports: Vec<ServicePort>,
    /// Whether it passes every port.
    pub all_ports: bool,
    /// Whether it leads to other sites although the own one has a ready pod.
    pub all_sites: bool,
    /// Whether all nodes offer the Service to the internet, or none does. `None`: only unguarded nodes offer it.
    pub is_public: Option<bool>,
    pub external_name: String,
    /// What its pods expect from an Ingress, such as `https`.
    pub scheme: Option<String>,
    /// Further names.
    pub names: Vec<String>,
    /// The shared networks in which it has its names too.
    pub networks: Vec<String>,
    /// A further address at which it passes all ports.
    pub fixed_address: Option<Ipv4Addr>,
    /// `externalIPs`.
    pub external_addresses: Vec<Ipv4Addr>,
    /// `loadBalancerSourceRanges`.
    pub source_ranges: Vec<Ipv4Net>,
    /// `internalTrafficPolicy`.
    pub internal: EndpointScope,
    /// `externalTrafficPolicy`.
    pub external: EndpointScope,
    /// `sessionAffinity`, with its time.
    pub affinity: Option<Duration>,
    /// `publishNotReadyAddresses`.
    pub publishes_not_ready: bool,
    /// The address on the LAN that it asks for.
    pub wished_address: Option<Ipv4Addr>,
    /// Whether it is a Compose project's. Those of a namespace share one address.
    pub is_of_project: bool,
    /// The one that it is noted to have.
    pub virtual_ip: Option<Ipv4Addr>,
    /// The load balancer ports that were already taken on the nodes when the Service requested them.
    pub waits_for: BTreeSet<(PortProtocol, u16)>,
    /// Set if a namespace's user has requested something in this Service.
    pub confinement: Option<ConfinementNote>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// Its name; empty where there is only one.
    pub name: String,
    pub protocol: PortProtocol,
    pub app_protocol: Option<String>,
    pub port: u16,
    pub target: TargetPort,
    pub node_port: Option<u16>,
}

/// A Service port's `targetPort`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TargetPort {
    /// To this port.
    Number(u16),
    /// To the port that a container of the pod calls so.
    Name(String),
}

impl ServiceSpec {
    /// The node port that answers for one of its ports.
    ///
    /// A Compose project's published port gets a node port that nobody requested, and that would bypass a firewall which closes the
    /// published port. So that node port answers only where `up` may have named it instead: while the published port is another Service's,
    /// and for a namespace's user.
    pub fn open_node_port(&self, port: &ServicePort) -> Option<u16> {
        let is_published = self.is_of_project && self.kind == ServiceType::LoadBalancer;
        let is_substitute = self.waits_for.contains(&(port.protocol, port.port)) || self.confinement.is_some();
        port.node_port.filter(|_| self.is_on_nodes() && (!is_published || is_substitute))
    }

    /// Whether its clients keep their addresses on every node, as they do under Docker. See [`crate::relay`].
    pub fn is_relayed(&self) -> bool {
        self.is_of_project && self.is_on_nodes() && self.external == EndpointScope::Cluster
    }

    /// Whether its ports are closed where the [guard of its project's home](crate::home_guard) is missing.
    pub fn needs_home_guard(&self) -> bool {
        self.is_of_project && self.is_on_nodes() && self.is_public != Some(true)
    }

    /// Reads a Service.
    pub fn from_service(service: &Value) -> Self {
        let spec = &service["spec"];
        let text = |field: &str| spec[field].as_str().unwrap_or_default();
        let reach = |field: &str| if text(field) == "Local" { EndpointScope::Local } else { EndpointScope::Cluster };
        let kind = match text("type") {
            "NodePort" => ServiceType::NodePort,
            // The balancer that a class names needs no more than the node ports.
            "LoadBalancer" if !text("loadBalancerClass").is_empty() => ServiceType::NodePort,
            "LoadBalancer" => ServiceType::LoadBalancer,
            "ExternalName" => ServiceType::ExternalName,
            _ => ServiceType::ClusterIp,
        };
        let annotation = |name: &str| service["metadata"]["annotations"][name].as_str().unwrap_or_default();
        let names = annotation(NAMES).split(',').map(str::trim).filter(|name| !name.is_empty());
        let seconds = spec["sessionAffinityConfig"]["clientIP"]["timeoutSeconds"].as_u64();
        let has_address = kind != ServiceType::ExternalName;
        let mut wishes =
            WISHES.into_iter().map(annotation).chain([text("loadBalancerIP")]).flat_map(|list| list.split(','));
        ServiceSpec {
            kind,
            address: text("clusterIP").parse().ok().filter(|_| has_address),
            headless: has_address && text("clusterIP") == "None",
            selector: text_map(spec.get("selector")),
            ports: elements(&spec["ports"]).filter_map(ServicePort::of).collect(),
            all_ports: annotation(ALL_PORTS) == "true",
            all_sites: annotation(ALL_SITES) == "true",
            is_public: annotation(super::public::ANNOTATION).parse().ok(),
            external_name: text("externalName").trim_end_matches('.').to_owned(),
            scheme: Some(annotation(SCHEME).to_owned()).filter(|scheme| !scheme.is_empty()),
            names: names.take(MAX_NAMES).map(str::to_lowercase).collect(),
            networks: listed(annotation(NETWORKS_ANNOTATION)).take(MAX_NETWORKS).map(str::to_lowercase).collect(),
            fixed_address: annotation(FIXED_ADDRESS_ANNOTATION).parse().ok(),
            external_addresses: parsed(&spec["externalIPs"]),
            source_ranges: source_ranges(&spec["loadBalancerSourceRanges"]),
            internal: reach("internalTrafficPolicy"),
            external: reach("externalTrafficPolicy"),
            affinity: (text("sessionAffinity") == "ClientIP").then(|| seconds.map_or(AFFINITY, Duration::from_secs)),
            publishes_not_ready: spec["publishNotReadyAddresses"] == true,
            wished_address: wishes.find_map(|wish| wish.trim().parse().ok()),
            is_of_project: service["metadata"]["labels"][PROJECT_LABEL].is_string(),
            virtual_ip: annotation(VIRTUAL_IP).parse().ok(),
            waits_for: annotation(WAITS_FOR).split(',').filter_map(named_port).collect(),
            confinement: ConfinementNote::from_json(service),
        }
    }

    /// Whether its fixed address counts only for the pods of its namespace.
    pub fn is_address_confined(&self) -> bool {
        self.fixed_address.is_some_and(|address| self.confines(&SharedAsset::Address(address)))
    }

    pub(super) fn confines(&self, asset: &SharedAsset) -> bool {
        self.confinement.as_ref().is_some_and(|confinement| confinement.confines(asset))
    }

    /// The ports that it asks for as a LoadBalancer.
    pub fn balanced_ports(&self) -> BTreeSet<(PortProtocol, u16)> {
        let ports = self.ports.iter().filter(|_| self.kind == ServiceType::LoadBalancer);
        ports.map(|port| (port.protocol, port.port)).collect()
    }

    /// Whether its ports may have numbers on the nodes.
    pub fn is_on_nodes(&self) -> bool {
        matches!(self.kind, ServiceType::NodePort | ServiceType::LoadBalancer)
    }
}

impl ServicePort {
    fn of(port: &Value) -> Option<Self> {
        let number = number(&port["port"])?;
        let target = match &port["targetPort"] {
            Value::String(name) if !name.is_empty() => {
                name.parse().map_or_else(|_| TargetPort::Name(name.clone()), TargetPort::Number)
            }
            other => TargetPort::Number(self::number(other).unwrap_or(number)),
        };
        Some(ServicePort {
            name: port["name"].as_str().unwrap_or_default().to_owned(),
            protocol: protocol(&port["protocol"]),
            app_protocol: port["appProtocol"].as_str().map(str::to_owned),
            port: number,
            target,
            node_port: self::number(&port["nodePort"]),
        })
    }
}

/// Reads `tcp/80`.
fn named_port(text: &str) -> Option<(PortProtocol, u16)> {
    let (name, number) = text.split_once('/')?;
    Some((protocol(&Value::from(name.to_uppercase())), number.parse().ok()?))
}

/// Defaults to TCP.
pub(super) fn protocol(value: &Value) -> PortProtocol {
    match value.as_str() {
        Some("UDP") => PortProtocol::Udp,
        Some("SCTP") => PortProtocol::Sctp,
        _ => PortProtocol::Tcp,
    }
}

/// How Kubernetes writes a protocol.
pub fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "TCP",
        PortProtocol::Udp => "UDP",
        PortProtocol::Sctp => "SCTP",
    }
}

/// A port number; 0 means none.
pub(super) fn number(value: &Value) -> Option<u16> {
    value.as_u64().and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0)
}

/// Parses the elements of a list, skipping the invalid ones.
fn parsed<T: std::str::FromStr>(value: &Value) -> Vec<T> {
    elements(value).filter_map(|text| text.as_str()?.parse().ok()).collect()
}

/// The allowed sources. If ranges are given but none is IPv4, all are denied; an empty list would allow all.
fn source_ranges(value: &Value) -> Vec<Ipv4Net> {
    let ranges = parsed(value);
    if ranges.is_empty() && elements(value).next().is_some() {
        return vec![Ipv4Net::new_assert(Ipv4Addr::BROADCAST, 32)];
    }
    ranges
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_is_read_with_kubernetes_defaults() {
        let port = json!({"port": 80, "targetPort": "http", "nodePort": 30080});
        let service = ServiceSpec::from_service(&json!({
            "metadata": {"annotations": {"skein.dev/names": "my_db, DB2,", "skein.dev/all-ports": "true"}},
            "spec": {"type": "NodePort", "clusterIP": "10.1.0.9", "selector": {"app": "web"}, "ports": [port, {"port": 0}],
                "sessionAffinity": "ClientIP", "loadBalancerSourceRanges": ["10.0.0.0/8", "x"]},
        }));
        let port = ServicePort {
            name: String::new(),
            protocol: PortProtocol::Tcp,
            app_protocol: None,
            port: 80,
            target: TargetPort::Name("http".into()),
            node_port: Some(30080),
        };
        assert_eq!((service.address, &service.ports[..]), (Some(Ipv4Addr::new(10, 1, 0, 9)), &[port][..]));
        assert_eq!((service.affinity, service.source_ranges.len()), (Some(AFFINITY), 1));
        assert!(service.names == ["my_db", "db2"] && service.all_ports && service.is_on_nodes());
    }

    #[test]
    fn what_makes_no_sense_is_passed_over_and_a_name_outside_has_no_address() {
        assert_eq!(ServiceSpec::from_service(&json!({"spec": {"ports": 1, "clusterIP": 5}})), ServiceSpec::default());
        let headless = ServiceSpec::from_service(
            &json!({"spec": {"clusterIP": "None", "ports": [{"port": 5432, "targetPort": "6432"}]}}),
        );
        assert!(headless.headless && headless.address.is_none());
        assert_eq!(headless.ports[0].target, TargetPort::Number(6432));
        let sources = |ranges: &Value| {
            ServiceSpec::from_service(&json!({"spec": {"loadBalancerSourceRanges": ranges}})).source_ranges
        };
        assert_eq!((sources(&json!([])).len(), sources(&json!(["fd00::/8"])).len()), (0, 1));
        let outside =
            json!({"spec": {"type": "ExternalName", "externalName": "db.example.org.", "clusterIP": "10.1.0.9"}});
        let outside = ServiceSpec::from_service(&outside);
        assert_eq!((outside.address, outside.external_name.as_str()), (None, "db.example.org"));
    }

    #[test]
    fn a_projects_published_port_has_a_node_port_only_while_it_waits() {
        let open = |kind: &str, labels: Value, waits_for: &str| {
            let spec = ServiceSpec::from_service(&serde_json::json!({
                "metadata": {"labels": labels, "annotations": {WAITS_FOR: waits_for}},
                "spec": {"type": kind, "ports": [{"port": 8080, "nodePort": 30080}]},
            }));
            spec.open_node_port(&spec.ports[0]).is_some()
        };
        let of_project = || serde_json::json!({"compose.skein.dev/project": "shop"});
        assert!(!open("LoadBalancer", of_project(), ""));
        assert!(open("LoadBalancer", of_project(), "tcp/8080"));
        assert!(open("NodePort", of_project(), "") && open("LoadBalancer", Value::Null, ""));
    }
}
