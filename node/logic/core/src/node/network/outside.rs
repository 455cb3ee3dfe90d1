//! How the cluster is reached from outside: feeds [`skein_netplan::exposure`] with the cluster's objects, writes its notes into
//! Services, and says what keeps visitors out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use serde_json::Value;
use skein_agent::Agent;
use skein_crdt_state::{Kind, Store};
use skein_model::reachability::DuplicateAddress;
use skein_model::release::{Cutover, Cutovers};
use skein_model::rendered::ApiRef;
use skein_netplan::arp::ArpState;
use skein_netplan::endpoint_checks;
use skein_netplan::endpoints::NameIn;
use skein_netplan::exposure::{Exposure, ports_of_ingress};
use skein_netplan::guard::{FirewallStatus, is_bypassed_by_proxy};
use skein_netplan::planner::{HostCapabilities, PreCutover};
use skein_netplan::ports::NodePort;
use skein_netplan::service::{ServiceSpec, ServiceType};
use skein_netplan::virtual_ip::{self, API_PORT, LocalAddress, VirtualIpSettings};
use skein_primitives::NodeId;
use skein_values::kind::{POD_KIND, POLICY_KIND};
use skein_values::time::parse_rfc3339;

use super::NetworkState;
use super::faults::obstacles;
use super::ingresses::{served_ingresses, written_before};
use super::topology::Topology;
use crate::node::NodeConfig;
use crate::projection::Projection;

impl NetworkState {
    /// The LoadBalancers, oldest first.
    pub(super) fn balancers<'a>(&self, projection: &'a Projection) -> Vec<(NameIn, &'a ServiceSpec)> {
        let all = projection.network().into_iter().flat_map(|seen| seen.endpoints.services());
        let mut specs: BTreeMap<&NameIn, &ServiceSpec> =
            all.filter(|(_, spec)| spec.kind == ServiceType::LoadBalancer).collect();
        if specs.is_empty() {
            return Vec::new();
        }
        self.book.in_order().into_iter().filter_map(|name| specs.remove(&name).map(|spec| (name, spec))).collect()
    }

    /// The Services behind the Ingress's address.
    pub(super) fn proxied_services(&self, store: &Store, projection: &Projection) -> BTreeSet<NameIn> {
        let Some(seen) = projection.network().filter(|_| self.exposure.lan.ingress.is_some()) else {
            return BTreeSet::new();
        };
        let served: Vec<_> =
            served_ingresses(store, projection).into_iter().map(|(_, name, value)| (name, value)).collect();
        endpoint_checks::proxied_services(&served, &seen.endpoints)
    }

    /// Where this node's API listens, if that is on the network of its moving address. Otherwise its owner has not offered it there.
    pub(super) fn local_api(&self, config: &NodeConfig) -> Option<SocketAddrV4> {
        let moving = self.exposure.lan.api?;
        let local: SocketAddrV4 = config.api_address.parse().ok()?;
        self.network_host()?
            .networks
            .iter()
            .any(|lan| lan.contains(&moving) && lan.contains(local.ip()))
            .then_some(local)
    }

    /// Another device that has the API's moving address.
    pub(super) fn duplicate_of_api(&self) -> Option<DuplicateAddress> {
        let address = self.exposure.lan.api?;
        let ArpState::Taken(mac) = self.observed.arp_states.get(&address)? else { return None };
        Some(DuplicateAddress { address, mac: *mac })
    }

    /// The API's moving address, if this node takes part in it.
    pub(super) fn moving_api(&self, config: &NodeConfig) -> Option<SocketAddrV4> {
        let address = self.local_api(config).and(self.exposure.lan.api)?;
        let is_unusable =
            matches!(self.observed.arp_states.get(&address), Some(ArpState::Taken(_) | ArpState::Absent(_)));
        (!is_unusable).then_some(SocketAddrV4::new(address, API_PORT))
    }

    /// The API's virtual IP, while this node answers for it.
    pub(super) fn held_api(&self, config: &NodeConfig) -> Option<SocketAddrV4> {
        self.moving_api(config).filter(|api| self.observed.arp_states.get(api.ip()) == Some(&ArpState::Held))
    }

    /// The firewall reports of the members that have a pod network.
    pub(super) fn firewalls(&self, store: &Store) -> impl Iterator<Item = (&NodeId, &FirewallStatus)> {
        let members = self.members.iter().filter(|(id, _)| store.members().is_active(id));
        members.filter_map(|(id, status)| Some((id, status.firewall.as_deref()?)))
    }

    /// Reads the projects' homes, and keeps this node's Ingress proxy from leading around other nodes' firewalls.
    pub(super) fn note_guarded_nodes(
        &mut self,
        local_id: NodeId,
        store: &Store,
        projection: &mut Projection,
        local: &FirewallStatus,
    ) {
        self.refresh_homes(store);
        let guarded = self
            .firewalls(store)
            .filter(|(id, firewall)| **id != local_id && is_bypassed_by_proxy(&firewall.ruleset, local));
        let names = guarded.map(|(id, _)| projection.node_name(id)).collect();
        let local_name = projection.node_name(&local_id);
        let homes =
            self.homes.iter().filter(|(_, home)| home.node != local_name && is_bypassed_by_proxy(&home.ruleset, local));
        if let Some(seen) = projection.network_mut() {
            seen.endpoints.set_proxy_guards(names, homes.map(|(namespace, _)| namespace.clone()).collect());
        }
    }

    pub(super) fn mark_service(
        &self,
        store: &Store,
        projection: &Projection,
        name: &NameIn,
        before: Option<&Value>,
        service: &mut Value,
    ) {
        let is_balancer = |service: &Value| service["spec"]["type"] == "LoadBalancer";
        if is_balancer(service) || before.is_some_and(is_balancer) {
            read_exposure(store, projection, &self.balancers(projection)).mark(name, before, service);
        }
    }

    /// What the author of a Service should know of its ports and address, once [`NetworkState::give_address`] has seen it; and whether it
    /// gets an address of its own.
    pub(super) fn service_warnings(
        &self,
        store: &Store,
        projection: &Projection,
        name: &NameIn,
        spec: &ServiceSpec,
    ) -> (Vec<String>, bool) {
        if spec.kind != ServiceType::LoadBalancer {
            return (Vec::new(), false);
        }
        let mut balancers = self.balancers(projection);
        match balancers.iter().position(|(other, _)| other == name) {
            Some(at) => balancers[at].1 = spec,
            None => balancers.push((name.clone(), spec)),
        }
        let exposure = read_exposure(store, projection, &balancers);
        (exposure.warnings(name, spec), exposure.lan.services.contains_key(name))
    }

    /// What the author of a pod with these host ports should know.
    pub(super) fn host_port_warnings(
        &self,
        store: &Store,
        projection: &Projection,
        ports: &BTreeSet<NodePort>,
    ) -> Vec<String> {
        read_exposure(store, projection, &self.balancers(projection)).host_port_warnings(ports)
    }

    /// This machine's network, if it has a pod network.
    pub(super) fn network_host(&self) -> Option<&HostCapabilities> {
        self.host.as_deref()
    }

    /// What this node knows of the addresses that the Ingress and LoadBalancers have or should have.
    pub(super) fn local_addresses(&self, projection: &Projection) -> Vec<LocalAddress> {
        let Exposure { lan, proxy_ports, unusable, .. } = &self.exposure;
        let lookup = |address: Ipv4Addr| self.observed.arp_states.get(&address).cloned();
        let given = |address: Ipv4Addr| Ok((address, lookup(address).unwrap_or(ArpState::Unknown)));
        let of_proxy = unusable.as_ref().map(|error| Err(error.to_string())).or_else(|| lan.ingress.map(given));
        let of_proxy = of_proxy.filter(|_| !proxy_ports.is_empty()).map(|state| LocalAddress { service: None, state });
        let of_services = self.balancers(projection).into_iter().filter_map(|(name, _)| {
            let rejection = || self.exposure.rejection(&name).map(Err);
            let state = lan.services.get(&name).copied().map(given).or_else(rejection)?;
            Some(LocalAddress { service: Some(name), state })
        });
        of_proxy.into_iter().chain(of_services).collect()
    }

    /// The NetworkPolicies that keep other nodes' proxies from an Ingress's pods, each as part of a sentence with the rule to add.
    pub(super) fn policies_against(&self, store: &Store, projection: &Projection, ingress: &NameIn) -> Vec<String> {
        let Some(seen) = projection.network().filter(|seen| !seen.policies.is_empty()) else { return Vec::new() };
        let served = served_ingresses(store, projection).into_iter().map(|(_, name, value)| (name, value));
        let local: Vec<(NameIn, &Value)> = served.filter(|(name, _)| name == ingress).collect();
        let members = self.members.iter().filter(|(id, _)| store.members().is_active(id));
        let nodes: Vec<(NodeId, Ipv4Addr)> =
            members.filter_map(|(id, status)| Some((*id, status.network.address?))).collect();
        let mut policies = BTreeSet::new();
        for (id, _) in &nodes {
            let others: Vec<Ipv4Addr> = nodes.iter().filter(|(other, _)| other != id).map(|(_, at)| *at).collect();
            let targets =
                endpoint_checks::targets(&projection.node_name(id), &local, (&seen.endpoints, &seen.policies), &others);
            policies.extend(targets.into_iter().filter(|target| target.is_http).filter_map(|target| target.policy));
        }
        let words = "keeps out the visitors that come by another node than the pod's; annotate it with skein.dev/admit-visitors=true";
        policies.iter().map(|policy| format!("NetworkPolicy {policy} {words}")).collect()
    }
}

pub(super) fn read_exposure(store: &Store, projection: &Projection, balancers: &[(NameIn, &ServiceSpec)]) -> Exposure {
    let ports = served_ingresses(store, projection).into_iter().flat_map(|(_, _, ingress)| ports_of_ingress(ingress));
    let mut settings = VirtualIpSettings::stored(store);
    if let Some(Ok(settings)) = &mut settings {
        settings.remembered = virtual_ip::remembered_addresses(store);
    }
    Exposure::new(balancers, ports.collect(), settings)
}

/// Whether a pod is so old that its host ports take localhost too.
pub(crate) fn keeps_localhost(store: &Store, projection: &Projection, name: &NameIn) -> bool {
    let pod = ApiRef { kind: Kind::new(POD_KIND), namespace: name.0.clone(), name: name.1.clone() };
    let created = projection.get(&pod).and_then(|pod| pod.value["metadata"]["creationTimestamp"].as_str());
    // The timestamp is rounded down to a second, so a pod from the second of the cutover counts as new.
    created.and_then(parse_rfc3339).is_some_and(|ms| !Cutovers::read(store).applies(Cutover::LocalhostPorts, ms + 999))
}

pub(crate) fn older(store: &Store, projection: &Projection, agent: &Agent) -> PreCutover {
    let pods =
        agent.attached().filter(|pod| !pod.host_ports.is_empty() && keeps_localhost(store, projection, &pod.name));
    PreCutover {
        host_ports: pods.flat_map(|pod| pod.host_ports).map(|port| (port.protocol, port.port)).collect(),
        policies: written_before(store, projection, Cutover::ProxyEgress, POLICY_KIND),
    }
}

/// Lets Services prefer the pods of this node's site, and the pods that this node reaches well.
pub(super) fn note_far_nodes(cx: &Topology<'_>, projection: &mut Projection) {
    let far = cx.store.members().active().iter().filter(|node| cx.sites.are_apart(&cx.local_id, node));
    let far = far.map(|node| projection.node_name(node)).collect();
    let obstacles = obstacles(cx, projection);
    if let Some(seen) = projection.network_mut() {
        seen.set_distances(far, obstacles);
    }
}
