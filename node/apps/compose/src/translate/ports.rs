//! Published ports: Services for the ports of all nodes, and host ports for those of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde_json::Value;

use super::manifest::{ContainerPort, ServicePort, ServiceSpec};
use super::{PodBuilder, PublishedPort, Translator, at};
use crate::cluster::name_of;
use crate::json::JsonExt as _;
use crate::model::PortConfig;
use crate::names::WORKLOAD;
use crate::short_syntax::range;

/// The most ports that a service publishes.
pub(super) const MAX_PORTS: usize = 100;
/// SSH, mDNS and skein's own.
pub(crate) const RESERVED: [u16; 6] = [22, 5353, 7311, 7312, 7443, 7500];

/// What one of [`RESERVED`] is for.
pub(crate) fn purpose(port: u16) -> &'static str {
    match port {
        22 => "SSH",
        5353 => "mDNS",
        7443 => "skein's API and dashboard",
        _ => "skein",
    }
}

impl Translator<'_> {
    /// Publishes a pod's ports, and returns those inside it that other machines can reach.
    pub(super) fn publish(&mut self, pod: &mut PodBuilder) -> BTreeSet<(u16, String)> {
        let name = pod.services[0].clone();
        let (ports, mut open) = (&self.service(&name).ports, BTreeSet::new());
        if ports.len() > MAX_PORTS {
            self.reject(&at(&name, "ports"), format!("there are more than {MAX_PORTS}; use network_mode: host"));
            return open;
        }
        let (mut fixed, mut chosen) = (Vec::<ServicePort>::new(), Vec::<ServicePort>::new());
        for (index, entry) in ports.iter().enumerate() {
            let (path, protocol) = (at(&name, format!("ports.{index}")), entry.protocol.to_uppercase());
            let target = u16::try_from(entry.target).ok();
            let (Some(target), Some(published)) = (target, range(entry.published.as_deref().unwrap_or("0"))) else {
                self.error(&path, "a port is a number from 1 to 65535");
                continue;
            };
            let port = *published.start();
            let address = match self.host_address(pod, entry) {
                IpAddr::V4(address) => Some(address).filter(|address| !address.is_unspecified()),
                IpAddr::V6(address) => {
                    self.skip_ipv6(pod, &path, entry, address);
                    continue;
                }
            };
            if RESERVED.contains(&port) {
                self.reject(&path, format!("each machine needs port {port} for {}; publish another", purpose(port)));
                continue;
            } else if port == 0 && address.is_some() {
                self.reject(&path, "a port on one address needs its number; publish another");
                continue;
            }
            if !address.is_some_and(|address| address.is_loopback()) {
                open.insert((target, protocol.clone()));
            }
            let mut item = ServicePort::new(if port == 0 { target } else { port }, target, &protocol);
            item.app_protocol.clone_from(&entry.app_protocol);
            if port != 0 && (address.is_some() || entry.mode == "host") {
                self.tie_to(pod, address, port);
                let host_port = ContainerPort {
                    container_port: target,
                    host_port: port,
                    host_ip: address,
                    protocol: protocol.clone(),
                };
                pod.spec.containers[0].ports.push(host_port);
            } else {
                let list = if port == 0 { &mut chosen } else { &mut fixed };
                if list.iter().any(|service_port| service_port.name == item.name && service_port.target_port == target)
                {
                    continue;
                }
                list.push(item);
            }
            if port != 0 {
                let address = address.map(|address| address.to_string());
                self.claim_port(PublishedPort { workload: pod.name.clone(), path, address, port, protocol });
            }
        }
        self.emit_port_service(pod, "ports", "LoadBalancer", fixed);
        self.emit_port_service(pod, "any-ports", "NodePort", chosen);
        open
    }

    fn emit_port_service(
        &mut self,
        pod: &PodBuilder,
        suffix: &str,
        service_type: &'static str,
        ports: Vec<ServicePort>,
    ) {
        if ports.is_empty() {
            return;
        }
        let spec = ServiceSpec {
            r#type: Some(service_type),
            selector: BTreeMap::from([(WORKLOAD.to_owned(), pod.name.clone())]),
            ports,
            publish_not_ready_addresses: self.is_reached_while_unhealthy(pod),
            external_traffic_policy: self.needs_client_addresses(pod).then_some("Local"),
            load_balancer_ip: if service_type == "LoadBalancer" { self.setting.record.address } else { None },
            cluster_ip: None,
        };
        self.emit(&self.object("Service", &format!("{}--{suffix}", pod.name), Some(pod), spec));
    }

    /// As in Docker, a single container is reached also while it is unhealthy. Of several, only the healthy ones are.
    pub(super) fn is_reached_while_unhealthy(&self, pod: &PodBuilder) -> bool {
        let name = &pod.services[0];
        self.replicas(name) == 1 && self.service(name).deploy.update_config.is_none()
    }

    /// The address on which Docker would publish an entry of `ports`. One that cannot be read publishes nothing on IPv4.
    fn host_address(&self, pod: &PodBuilder, entry: &PortConfig) -> IpAddr {
        let by_default = self.attachments.get(&pod.name).and_then(|attachment| attachment.bind_address);
        match entry.host_ip.as_str() {
            "" => by_default.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            text => text.parse().unwrap_or(Ipv6Addr::LOCALHOST.into()),
        }
    }

    /// Docker keeps such a port closed on IPv4, and skein has no other.
    fn skip_ipv6(&mut self, pod: &PodBuilder, path: &str, entry: &PortConfig, address: Ipv6Addr) {
        let is_twin = |other: &PortConfig| other.target == entry.target && self.host_address(pod, other).is_ipv4();
        if !self.service(&pod.services[0]).ports.iter().any(is_twin) {
            let reason =
                format!("Docker binds it to {address}, and skein publishes only on IPv4; give it an IPv4 address");
            self.reject(path, reason);
        } else if !address.is_unspecified() {
            self.warn(path, "no effect: ports are published on IPv4 addresses");
        }
    }

    fn tie_to(&self, pod: &mut PodBuilder, address: Option<Ipv4Addr>, port: u16) {
        pod.is_exclusive = true;
        let Some(address) = address.map(|address| address.to_string()) else { return };
        let has = |node: &&Value| node["status"]["addresses"].items().iter().any(|item| item["address"] == *address);
        let machine = self.setting.cluster.all("Node").find(has).filter(|_| !address.starts_with("127."));
        pod.ties.insert(format!("the port {address}:{port}"), machine.map(|node| name_of(node).to_owned()));
    }

    fn claim_port(&mut self, new: PublishedPort) {
        let overlaps = |old: &&PublishedPort| {
            let is_apart = old.address.is_some() && new.address.is_some() && old.address != new.address;
            (old.port, &old.protocol) == (new.port, &new.protocol) && !is_apart
        };
        match self.published.iter().find(overlaps).map(|old| old.workload.clone()) {
            Some(other) => self.error(&new.path, format!("{other} publishes the port {} too; change one", new.port)),
            None => self.published.push(new),
        }
    }
}
