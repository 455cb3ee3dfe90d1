//! Translates networks into NetworkPolicies, and gives each pod its DNS names and its resolver settings.
//!
//! The cluster has one flat pod network. Each Compose network becomes a pod label and a policy that admits the pods with that label.
//! Policies add up, so two pods reach each other if they share any network, which is Compose's rule. A published port is open to all,
//! unless it is bound to a loopback address: the pod's node always gets in.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skein_values::compose::{NETWORK_PREFIX, SHARED_NETWORK_PREFIX};
use skein_values::engine::is_hostname;

use super::lan::LAN_ADDRESSES;
use super::manifest::{
    HostAlias, LabelSelector, NamedValue, NetworkPolicySpec, PolicyPeer, PolicyPort, PolicyRule, ServicePort,
    ServiceSpec,
};
use super::ports::MAX_PORTS;
use super::{PodBuilder, Translator, at, set_or_remove};
use crate::names::{FIXED_ADDRESS, WORKLOAD, label};
use crate::short_syntax::range;

const MAX_DNS_SERVERS: usize = 3;
/// The most further names that the API takes of a Service, and the bytes of one.
const MAX_NAMES: usize = 32;
const MAX_NAME_BYTES: usize = 170;
/// Stands for Docker's default bridge, whose containers do not reach the project's networks.
const DEFAULT_BRIDGE: &str = "default-bridge";

impl<'a> Translator<'a> {
    /// The networks of a service.
    pub(super) fn networks(&self, name: &str) -> Vec<&'a str> {
        let service = self.service(name);
        match service.network_mode.as_str() {
            "" => service.networks.keys().map(String::as_str).collect(),
            "host" | "none" => Vec::new(),
            "bridge" | "default" => vec![DEFAULT_BRIDGE],
            _ => vec!["default"],
        }
    }

    /// The name that Docker has for a network.
    pub(super) fn docker_name(&self, key: &str) -> String {
        let name = self.model.network(key).name.as_deref();
        name.map_or_else(|| format!("{}_{key}", self.project.name), str::to_owned)
    }

    /// The name under which projects share a network, if they may.
    fn shared(&self, key: &str) -> Option<String> {
        let name = self.model.network(key).name.as_deref()?;
        (name != format!("{}_{key}", self.project.name)).then(|| label(name))
    }

    fn member_label(&self, key: &str) -> String {
        match self.shared(key) {
            Some(name) => format!("{SHARED_NETWORK_PREFIX}{name}"),
            None => format!("{NETWORK_PREFIX}{}", label(key)),
        }
    }

    fn is_internal(&self, key: &str) -> bool {
        let network = self.model.network(key);
        let name = network.name.as_deref().unwrap_or_default();
        network.internal || (network.external && self.setting.record.restrictions.is_internal(name))
    }

    pub(super) fn policies(&mut self) {
        let first = self.project.services().into_iter().filter(|name| self.joined(name).is_none());
        let used: BTreeSet<&str> = first.flat_map(|name| self.networks(&name)).collect();
        let has_internal = used.iter().any(|key| self.is_internal(key));
        for key in used {
            self.check_network(key);
            let members = LabelSelector::new(&self.member_label(key), "true");
            // The users of `skein user add` share no network, although they all run the same file.
            let namespaces = self.shared(key).map(|_| skein_users::space::namespaces_of(self.setting.cluster.user()));
            let peers = vec![PolicyPeer { pod_selector: members.clone(), namespace_selector: namespaces }];
            let mut policy = NetworkPolicySpec {
                pod_selector: members,
                policy_types: vec!["Ingress"],
                ingress: vec![PolicyRule { from: peers.clone(), ..PolicyRule::default() }],
                egress: Vec::new(),
            };
            // Once any policy limits a pod's egress, its other networks must allow egress explicitly.
            if has_internal {
                policy.policy_types.push("Egress");
                let to = if self.is_internal(key) { peers } else { Vec::new() };
                policy.egress.push(PolicyRule { to, ..PolicyRule::default() });
            }
            self.emit(&self.object("NetworkPolicy", &label(key), None, policy));
        }
    }

    fn check_network(&mut self, key: &str) {
        let network = self.model.network(key);
        let has_lan_driver = self.setting.record.lan_network(self.project, key).is_some();
        if !has_lan_driver && !matches!(network.driver.as_str(), "" | "bridge" | "overlay") {
            self.reject(&format!("networks.{key}.driver"), "there is one pod network; try network_mode: host");
        }
        if network.enable_ipv4 == Some(false) {
            self.reject(
                &format!("networks.{key}.enable_ipv4"),
                "pods have IPv4 addresses; for no way out, write internal: true",
            );
        }
        let name = network.name.as_deref().unwrap_or_default();
        let is_proxys = self.proxies().iter().any(|proxy| proxy.networks.contains(name));
        if network.external && name.ends_with("_default") && !is_proxys {
            self.warn(&format!("networks.{key}"), "the other project must call it external too, to share it");
        }
    }

    /// Puts a pod on its networks, and publishes its ports.
    pub(super) fn connect(&mut self, pod: &mut PodBuilder) {
        let name = pod.services[0].clone();
        let (mode, networks) = (self.service(&name).network_mode.as_str(), self.networks(&name));
        if !matches!(mode, "" | "host" | "none" | "bridge" | "default") {
            self.reject(&at(&name, "network_mode"), "it takes host, none, bridge, or a service of this project");
        }
        for key in &networks {
            pod.labels.insert(self.member_label(key), "true".to_owned());
            // Sites join a proxy's network under the name that Docker has given it, such as `traefik_default`.
            if self.has_proxy(pod) {
                pod.labels
                    .insert(format!("{SHARED_NETWORK_PREFIX}{}", label(&self.docker_name(key))), "true".to_owned());
            }
        }
        self.configure_resolver(pod, &networks);
        self.add_host_aliases(pod);
        self.set_hostname(pod);
        let lan_addresses = self.join_lans(pod, &networks);
        // Docker publishes no port of a macvlan network.
        let is_closed =
            networks.iter().all(|key| self.is_internal(key) || (self.lan(key).is_some() && !lan_addresses.is_empty()));
        self.warn_of_unpublished_ports(pod, is_closed, &lan_addresses);
        match mode {
            "host" => self.use_host_network(pod),
            "none" => self.isolate(pod),
            _ => {
                let open = self.open_ports(pod, is_closed);
                let host_ports = pod.spec.containers[0].ports.iter();
                let host_ports = host_ports.map(|port| (port.container_port, port.protocol.clone()));
                self.name(pod, &networks, host_ports.chain(open.clone()).collect(), &lan_addresses);
                self.admit_all_clients(pod, open);
            }
        }
    }

    /// `is_closed`: none of the pod's networks can publish a port.
    fn warn_of_unpublished_ports(&mut self, pod: &PodBuilder, is_closed: bool, lan_addresses: &[String]) {
        let first = &pod.services[0];
        for member in &pod.services {
            if self.service(member).ports.is_empty() || (member == first && !is_closed) {
                continue;
            }
            let reason = match lan_addresses.first() {
                _ if self.service(first).has_host_network() => "it has the machine's own network".to_owned(),
                _ if member != first => format!("publish them on {first}"),
                Some(address) => format!("all its ports are open at {address}"),
                None => "it has no network with a way out".to_owned(),
            };
            self.warn(&at(member, "ports"), format!("no effect: {reason}"));
        }
    }

    fn use_host_network(&mut self, pod: &mut PodBuilder) {
        pod.spec.host_network = true;
        pod.is_exclusive = true;
        pod.ties.insert("the machine's network".to_owned(), None);
        let name = &pod.services[0];
        let service = self.service(name);
        if service.hostname.is_some() {
            self.warn(&at(name, "hostname"), "no effect: it has the machine's own network, and its name");
        }
        let has_routers = service.labels.keys().any(|key| key.starts_with("traefik.http.routers."));
        if has_routers && !self.is_behind_proxy(pod) {
            self.warn(&at(name, "labels"), "its routers get no Ingress: it has the machine's own network");
        }
    }

    /// With `network_mode: none` the pod has no address. The policy is for pods of a template from before the engine option `noNetwork`.
    fn isolate(&mut self, pod: &mut PodBuilder) {
        pod.labels.insert("network.compose.skein.dev/none--at-all".to_owned(), "true".to_owned());
        let policy = NetworkPolicySpec {
            pod_selector: LabelSelector { match_labels: pod.labels.clone() },
            policy_types: vec!["Ingress", "Egress"],
            ..NetworkPolicySpec::default()
        };
        self.emit_pod_policy(pod, policy);
    }

    /// Emits a pod's published ports and Ingresses. Returns the container ports and protocols that clients outside its networks use.
    fn open_ports(&mut self, pod: &mut PodBuilder, is_closed: bool) -> BTreeSet<(u16, String)> {
        let mut open = if is_closed { BTreeSet::new() } else { self.publish(pod) };
        let routed = self.ingresses(pod).into_iter().chain(self.serve_hosts(pod));
        open.extend(routed.map(|port| (port, "TCP".to_owned())));
        // The queries of its clients come from their nodes.
        if self.is_dns_server(&pod.services[0]) {
            open.extend(["TCP", "UDP"].map(|protocol| (53, protocol.to_owned())));
        }
        open
    }

    fn admit_all_clients(&mut self, pod: &PodBuilder, open: BTreeSet<(u16, String)>) {
        if open.is_empty() {
            return;
        }
        let ports = open.into_iter().map(|(port, protocol)| PolicyPort { port, protocol }).collect();
        let policy = NetworkPolicySpec {
            pod_selector: LabelSelector::new(WORKLOAD, &pod.name),
            policy_types: vec!["Ingress"],
            ingress: vec![PolicyRule { ports, ..PolicyRule::default() }],
            egress: Vec::new(),
        };
        self.emit_pod_policy(pod, policy);
    }

    fn emit_pod_policy(&mut self, pod: &PodBuilder, policy: NetworkPolicySpec) {
        self.emit(&self.object("NetworkPolicy", &format!("{}--ports", pod.name), Some(pod), policy));
    }

    /// Whether any service has this one's fixed address under `dns`.
    fn is_dns_server(&self, name: &str) -> bool {
        let mut addresses = self.service(name).networks.values().filter_map(|member| member.ipv4_address.as_ref());
        addresses.any(|address| self.model.services.values().any(|other| other.dns.contains(address)))
    }

    fn configure_resolver(&mut self, pod: &mut PodBuilder, networks: &[&str]) {
        let name = pod.services[0].clone();
        let service = self.service(&name);
        let searches = &mut pod.spec.dns_config.searches;
        searches.extend(
            networks.iter().filter_map(|key| self.shared(key)).map(|name| format!("{name}.shared-net.cluster.local")),
        );
        searches.extend(service.dns_search.iter().filter(|domain| *domain != ".").cloned());
        for (index, option) in service.dns_opt.iter().enumerate() {
            let (key, value) = match option.split_once(':') {
                Some((key, value)) => (key, Some(self.conceal(pod, &at(&name, format!("dns_opt.{index}")), value))),
                None => (option.as_str(), None),
            };
            pod.spec.dns_config.options.push(NamedValue { name: key.to_owned(), value });
        }
        let servers: Vec<String> = service.dns.iter().filter(|server| !server.is_empty()).cloned().collect();
        if servers.len() > MAX_DNS_SERVERS || servers.iter().any(|server| server.parse::<IpAddr>().is_err()) {
            self.reject(&at(&name, "dns"), format!("it takes up to {MAX_DNS_SERVERS} IP addresses"));
        } else if service.has_host_network() {
            pod.spec.dns_policy = Some(if servers.is_empty() { "Default" } else { "None" });
            pod.spec.dns_config.nameservers = servers;
        } else if !servers.is_empty() {
            // As in Docker, the names of services must still resolve, so these servers only get the other queries.
            pod.annotations.insert("skein.dev/dns-upstreams".to_owned(), servers.join(","));
        }
    }

    fn add_host_aliases(&self, pod: &mut PodBuilder) {
        let aliases = &mut pod.spec.host_aliases;
        let entries = pod.services.iter().flat_map(|member| &self.service(member).extra_hosts);
        for (host, address) in entries.filter_map(|entry| entry.split_once('=')) {
            match aliases.iter_mut().find(|alias| alias.ip == address) {
                Some(alias) => alias.hostnames.push(host.to_lowercase()),
                None => aliases.push(HostAlias { ip: address.to_owned(), hostnames: vec![host.to_lowercase()] }),
            }
        }
    }

    fn set_hostname(&mut self, pod: &mut PodBuilder) {
        let name = pod.services[0].clone();
        let service = self.service(&name);
        if service.has_host_network() {
            return;
        }
        if let Some(hostname) = &service.hostname {
            // A pod's host name must be a single DNS label.
            let short = crate::names::namespace(&hostname.split('.').next().unwrap_or(hostname).to_lowercase());
            // Programs such as RabbitMQ keep their data under the first label, so that stays as deployed services have it.
            if hostname.starts_with(&format!("{short}.")) && is_hostname(hostname) {
                pod.engine_mut(label(&name)).hostname = Some(hostname.clone());
            } else if short != *hostname {
                self.warn(&at(&name, "hostname"), format!("others reach it by this name, but it calls itself {short}"));
            }
            pod.spec.hostname = Some(short);
        } else if !service.is_global() && self.replicas(&name) <= 1 {
            // A pod's name changes with each restart, and programs such as RabbitMQ keep their data under the host name.
            let preserved = self.setting.record.hostnames.get(&pod.name).cloned();
            pod.spec.hostname = Some(preserved.unwrap_or_else(|| label(&format!("{}-{name}-1", self.project.name))));
            self.given_hostnames.insert(pod.name.clone());
        }
    }

    /// The names by which Docker would resolve a pod's first service, but for the pod's own.
    fn names(&mut self, pod: &PodBuilder, networks: &[&str]) -> BTreeSet<String> {
        let name = &pod.services[0];
        let service = self.service(name);
        let mut names = BTreeSet::from([format!("{}-{name}-1", self.project.name)]);
        let aliases = service.networks.values().flat_map(|member| member.aliases.iter().map(String::as_str));
        let links = self.model.services.values().flat_map(|other| &other.links);
        let linked = links.filter_map(|link| link.split_once(':')).filter(|link| link.0 == name).map(|link| link.1);
        let own = [service.container_name.as_deref(), service.hostname.as_deref(), Some(name)];
        names.extend(own.into_iter().flatten().chain(aliases).chain(linked).map(str::to_lowercase));
        names.retain(|name| *name != pod.name && name.split('.').all(|part| (1..=63).contains(&part.len())));
        let numbered = (2..=self.replicas(name).min(MAX_NAMES as u64))
            .map(|number| format!("{}-{name}-{number}", self.project.name));
        let mut further = Vec::from_iter(numbered);
        // `NAME.NETWORK`, the service's own name first.
        for short in [name].into_iter().chain(&names) {
            further.extend(networks.iter().map(|key| format!("{short}.{}", self.docker_name(key))));
        }
        let is_plain = |part: &str| {
            (1..=63).contains(&part.len()) && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        };
        let further = further.iter().filter(|name| name.len() <= MAX_NAME_BYTES && name.split('.').all(is_plain));
        for item in further.map(|name| name.to_lowercase()) {
            if names.len() >= MAX_NAMES && !names.contains(&item) {
                let description =
                    format!("a service has at most {MAX_NAMES} names, so {item} and those like it do not resolve");
                self.warn(&at(name, "networks"), description);
                break;
            }
            names.insert(item);
        }
        names
    }

    /// The Service that has a pod's names.
    fn name(
        &mut self,
        pod: &PodBuilder,
        networks: &[&str],
        mut ports: BTreeSet<(u16, String)>,
        lan_addresses: &[String],
    ) {
        let name = &pod.services[0];
        let (service, names) = (self.service(name), self.names(pod, networks));
        for entry in &service.expose {
            let (numbers, protocol) = entry.split_once('/').unwrap_or((entry, "tcp"));
            let all = range(numbers).into_iter().flatten().take(MAX_PORTS).filter(|port| *port > 0);
            ports.extend(all.map(|port| (port, protocol.to_uppercase())));
        }
        let shared: Vec<String> = networks.iter().filter_map(|key| self.shared(key)).collect();
        let is_headless = service.deploy.endpoint_mode == "dnsrr";
        let mut fixed_address = None;
        for (key, member) in &service.networks {
            let Some(address) = &member.ipv4_address else { continue };
            if lan_addresses.contains(address) {
                continue;
            }
            if is_headless || fixed_address.is_some() {
                let reason = "a service has one fixed address, and none with dnsrr";
                self.reject(&at(name, format!("networks.{key}.ipv4_address")), reason);
            } else {
                fixed_address = Some(address.clone());
            }
        }
        let spec = ServiceSpec {
            selector: BTreeMap::from([(WORKLOAD.to_owned(), pod.name.clone())]),
            // Docker resolves the name of an unhealthy container too.
            publish_not_ready_addresses: true,
            cluster_ip: is_headless.then_some("None"),
            ports: ports.iter().map(|(port, protocol)| ServicePort::new(*port, *port, protocol)).collect(),
            ..ServiceSpec::default()
        };
        let mut object = self.object("Service", &pod.name, Some(pod), spec);
        let annotations = &mut object.metadata.annotations;
        annotations.insert("skein.dev/all-ports".to_owned(), "true".to_owned());
        annotations.insert("skein.dev/names".to_owned(), Vec::from_iter(names).join(","));
        set_or_remove(annotations, FIXED_ADDRESS, fixed_address);
        set_or_remove(annotations, "skein.dev/networks", (!shared.is_empty()).then(|| shared.join(",")));
        set_or_remove(annotations, LAN_ADDRESSES, (!lan_addresses.is_empty()).then(|| lan_addresses.join(",")));
        self.emit(&object);
    }
}
