#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::super::endpoints::PodFacts;
use super::super::guard::tests::{rule, ruleset};
use super::super::guard::{FirewallRule, PortMatch, RuleCondition, RuleVerdict};
use super::super::home_guard::GuardedHome;
use super::super::virtual_ip::VirtualIpSettings;
use super::*;
use skein_model::status::NetworkStatus;

fn id(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn name(of: &str) -> NameIn {
    ("shop".into(), of.into())
}

fn member(n: u8) -> NodeStatus {
    let network = NetworkStatus { key: Some(PublicKey::from([n; 32])), port: 7311, ..NetworkStatus::default() };
    let peer_addresses = vec![format!("10.0.2.{n}:7500"), format!("192.168.1.{n}:7500"), format!("192.168.1.{n}:7600")];
    NodeStatus { peer_addresses, network, firewall: Some(Arc::default()), ..NodeStatus::default() }
}

/// It has a port on which the host listens at localhost too.
fn older_pod() -> AttachedPod {
    let address = Ipv4Addr::new(10, 160, 1, 9);
    let port = HostPort { protocol: PortProtocol::Tcp, port: 631, host_address: None, pod: address, pod_port: 631 };
    AttachedPod {
        name: name("print"),
        uid: "print".to_owned(),
        address,
        is_terminating: false,
        host_ports: vec![port],
        search: Vec::new(),
        upstreams: Vec::new(),
        has_docker_dns: true,
        lan_links: Vec::new(),
    }
}

/// Plans for two `web` pods, one per node, and these Services selecting them, in order of precedence.
fn planned(services: &[(&str, Value)], in_use: &[u16]) -> (NetworkPlan, BTreeSet<PortRejection>) {
    planned_with(services, in_use, None, &ObservedNetwork::default())
}

/// With settings for addresses there is an Ingress too.
fn planned_with(
    services: &[(&str, Value)],
    in_use: &[u16],
    settings: Option<Value>,
    observed: &ObservedNetwork,
) -> (NetworkPlan, BTreeSet<PortRejection>) {
    planned_with_terminating(services, in_use, settings, observed, &[])
}

/// The pods on the nodes `terminating` are being stopped.
fn planned_with_terminating(
    services: &[(&str, Value)],
    in_use: &[u16],
    settings: Option<Value>,
    observed: &ObservedNetwork,
    terminating: &[u8],
) -> (NetworkPlan, BTreeSet<PortRejection>) {
    planned_with_homes(services, in_use, settings, observed, terminating, &GuardedHomes::new())
}

/// A Service's spec may also have the Service's `metadata`.
fn planned_with_homes(
    services: &[(&str, Value)],
    in_use: &[u16],
    settings: Option<Value>,
    observed: &ObservedNetwork,
    terminating: &[u8],
    homes: &GuardedHomes,
) -> (NetworkPlan, BTreeSet<PortRejection>) {
    let mut endpoints = EndpointIndex::default();
    for n in 1..=2 {
        let mut pod = json!({
            "metadata": {"name": format!("web-{n}"), "labels": {"app": "web"}}, "spec": {"nodeName": format!("n{n}")},
            "status": {"podIP": format!("10.160.{n}.2"), "conditions": [{"type": "Ready", "status": "True"}]},
        });
        pod["metadata"]["deletionTimestamp"] = terminating.contains(&n).then_some("2026-01-01T00:00:00Z").into();
        endpoints.pod(&name(&format!("web-{n}")), PodFacts::from_pod(&pod));
    }
    let mut order = Vec::new();
    for (local, spec) in services {
        let mut service = json!({"metadata": spec["metadata"], "spec": spec});
        service["spec"]["selector"] = json!({"app": "web"});
        endpoints.service(&name(local), Some(ServiceSpec::from_service(&service)));
        order.push(name(local));
    }
    let mut planner = NetworkPlanner::default();
    planner.refresh(&order, &endpoints, "n1");
    let range = ClusterRange::new("10.160.0.0/11".parse().unwrap()).unwrap();
    let subnet = |n: u8| format!("10.160.{n}.0/24").parse().unwrap();
    let host = HostCapabilities {
        key: PublicKey::from([1; 32]),
        port: 7311,
        mtu: 1420,
        names_port: 53,
        networks: vec!["192.168.1.0/24".parse().unwrap()],
        ports_in_use: in_use.iter().map(|port| (PortProtocol::Tcp, *port)).collect(),
        kept_ports: [(PortProtocol::Tcp, 8443)].into(),
        inner_listeners: [53, 631].map(|port| (Ipv4Addr::LOCALHOST, PortProtocol::Tcp, port)).into(),
        range: None,
        firewall: Arc::default(),
        confirmed_rules: None,
    };
    let balancers: Vec<_> = order.iter().map(|name| (name.clone(), endpoints.spec(name).unwrap())).collect();
    let proxy_ports = settings.iter().map(|_| (PortProtocol::Tcp, 80)).collect();
    let settings = settings.map(|data| VirtualIpSettings::from_config_map(&json!({ "data": data })));
    let from = PlanInputs {
        local_id: &id(1),
        node_name: "n1",
        host: &host,
        range: &range,
        subnets: &SubnetOwners::new(&range, [(id(1), subnet(1)), (id(2), subnet(2))]),
        members: &(1..=3).map(|n| (id(n), member(n))).collect(),
        homes,
        pods: vec![older_pod()],
        endpoints: &endpoints,
        policies: &PolicyIndex::default(),
        last_policies: &[],
        connectivity: Connectivity::default(),
        proxied: &BTreeSet::new(),
        api: None,
        closed_ports: &BTreeSet::new(),
        exposure: &Exposure::new(&balancers, proxy_ports, settings),
        observed,
        is_guarded: false,
        older: &PreCutover { host_ports: [(PortProtocol::Tcp, 631)].into(), ..PreCutover::default() },
        linked_at: &[(id(2), IpAddr::from([192, 168, 1, 2]))].into(),
    };
    planner.plan(&from, &order).unwrap()
}

#[test]
fn a_plan_has_the_nodes_with_a_subnet_and_services_with_an_address() {
    let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": 30080}]);
    let web = json!({"type": "NodePort", "clusterIP": "10.191.0.9", "ports": ports});
    let (plan, rejected) = planned(&[("web", web), ("db", json!({"clusterIP": "None"}))], &[]);
    assert_eq!(plan.node.address, Ipv4Addr::new(10, 160, 1, 1));
    assert_eq!((plan.peers.len(), plan.services.len(), rejected.len()), (1, 1, 0));
    let tried: Vec<String> = plan.peers[0].endpoints.iter().map(|at| at.address.to_string()).collect();
    assert_eq!(tried, ["192.168.1.2", "10.0.2.2"], "each once, and first the one at which the daemons are connected");
    let port = &plan.services[0].ports[0];
    let ways: Vec<_> =
        port.endpoints.iter().map(|endpoint| (endpoint.address.octets()[2], endpoint.port, endpoint.here)).collect();
    assert_eq!((ways, port.node_port, port.on_nodes), (vec![(1, 8080, true), (2, 8080, false)], Some(30080), false));
}

#[test]
fn a_service_takes_no_port_that_the_node_or_an_earlier_one_has() {
    let balancer = |port: u16| json!({"type": "LoadBalancer", "ports": [{"port": port}]});
    let services = [("a", balancer(80)), ("b", balancer(80)), ("c", balancer(22)), ("d", balancer(8000))];
    let (plan, rejected) = planned(&services, &[8000]);
    let on_nodes: Vec<bool> = plan.services.iter().map(|service| service.ports[0].on_nodes).collect();
    assert_eq!(on_nodes, [true, false, false, false]);
    let reason: Vec<&str> = rejected.iter().map(|rejection| rejection.reason.as_str()).collect();
    let reasons =
        ["Service shop/a has it", "it is reserved for this machine", "a process of this machine listens there"];
    assert_eq!(reason, reasons);
}

#[test]
fn a_service_that_passes_every_port_has_an_entry_for_all_others() {
    let mut endpoints = EndpointIndex::default();
    let annotations = json!({"skein.dev/all-ports": "true"});
    let all = ServiceSpec::from_service(
        &json!({"metadata": {"annotations": annotations}, "spec": {"ports": [{"port": 80}]}}),
    );
    endpoints.service(&name("all"), Some(all));
    let mut planner = NetworkPlanner::default();
    planner.refresh([&name("all")], &endpoints, "n1");
    let ports: Vec<u16> = planner.services[&name("all")].ports.iter().map(|port| port.port).collect();
    assert_eq!(ports, [80, 0, 0]);
}

#[test]
fn a_port_is_kept_for_a_program_that_restarts_and_shared_with_one_on_localhost() {
    let balancer = |port: u16| json!({"type": "LoadBalancer", "ports": [{"port": port}]});
    let (plan, rejected) = planned(&[("dns", balancer(53)), ("web", balancer(8443))], &[]);
    assert!(plan.services[0].ports[0].on_nodes);
    assert_eq!(Vec::from_iter(plan.outside.spared), [(Ipv4Addr::LOCALHOST, PortProtocol::Tcp, 53)]);
    assert_eq!(
        rejected.iter().map(|rejection| (rejection.port, rejection.reason.as_str())).collect::<Vec<_>>(),
        [(8443, KEPT)]
    );
}

#[test]
fn an_address_is_served_where_the_proxy_listens_and_not_translated_while_another_device_has_it() {
    let services = [("web", json!({"type": "LoadBalancer", "ports": [{"port": 80}]}))];
    let ways = |observed: &ObservedNetwork| -> Vec<(bool, bool)> {
        let settings = json!({"range": "10.0.0.2", "ingress": "10.0.0.1"});
        let (plan, rejected) = planned_with(&services, &[], Some(settings), observed);
        assert!(rejected.len() == 1 && rejected.iter().all(|rejection| rejection.has_address));
        plan.outside.addresses.iter().map(|address| (address.can_serve, address.is_translated)).collect()
    };
    assert_eq!(ways(&ObservedNetwork::default()), [(false, false), (true, true)]);
    let arp_states = [(Ipv4Addr::new(10, 0, 0, 2), ArpState::Taken([2; 6]))].into();
    assert_eq!(ways(&ObservedNetwork { proxy_ports: [80].into(), arp_states }), [(true, true), (true, false)]);
}

#[test]
fn a_host_port_from_before_the_upgrade_keeps_localhost() {
    let (plan, _) = planned(&[], &[]);
    assert_eq!((plan.host_ports.len(), plan.outside.spared.len()), (1, 0));
}

#[test]
fn a_pod_reaches_its_nodes_proxy_until_one_of_its_egress_policies_is_written() {
    let pod = |last: u8| Ipv4Addr::new(10, 160, 1, last);
    let policy = |name: &str, pods: Vec<Ipv4Addr>| plan::PlannedPolicy {
        name: QualifiedName::new(name).unwrap(),
        pods,
        ingress: None,
        egress: Some(Vec::new()),
    };
    let older = PreCutover { policies: [("shop".into(), "old".into())].into(), ..PreCutover::default() };
    let policies = [policy("shop/old/1", vec![pod(2), pod(3)]), policy("shop/new", vec![pod(3), pod(4)])];
    assert_eq!(older.proxy_clients(&policies), BTreeSet::from([pod(2)]));
}

#[test]
fn connections_of_a_terminating_pod_outlast_the_move_of_its_local_address() {
    let handover = |policy: &str, terminating: &[u8]| {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": policy, "ports": [{"port": 8080}]});
        let settings = Some(json!({"range": "192.168.1.240"}));
        let (plan, _) =
            planned_with_terminating(&[("web", spec)], &[], settings, &ObservedNetwork::default(), terminating);
        plan.outside.addresses[0].handover.clone()
    };
    assert_eq!(handover("Local", &[1]), plan::AddressHandover::Draining);
    assert_eq!(handover("Local", &[2]), plan::AddressHandover::ForwardTo([Ipv4Addr::new(192, 168, 1, 2)].into()));
    for (policy, terminating) in [("Local", &[][..]), ("Local", &[1, 2]), ("Cluster", &[1])] {
        assert_eq!(handover(policy, terminating), plan::AddressHandover::None);
    }
}

/// Plans a Service with the ports 8080 and 8081. Only `home` has a rule, which guards the ports 631 and 8080.
fn planned_with_guard(home: &str, metadata: &Value, policy: &str) -> NetworkPlan {
    let ports = vec![PortMatch::Published(vec![631..=631, 8080..=8080])];
    let guard = FirewallRule { ports, ..rule(1, RuleCondition::Client, RuleVerdict::Drop) };
    let homes = [("shop".into(), GuardedHome { node: home.into(), ruleset: Arc::new(ruleset(vec![vec![guard]])) })];
    let ports = json!([{"port": 8080}, {"port": 8081}]);
    let spec = json!({"metadata": metadata, "type": "LoadBalancer", "externalTrafficPolicy": policy, "ports": ports});
    let settings = Some(json!({"range": "192.168.1.240"}));
    planned_with_homes(&[("web", spec)], &[], settings, &ObservedNetwork::default(), &[], &homes.into()).0
}

#[test]
fn a_guarded_port_is_closed_for_the_pods_whose_node_lacks_the_homes_guard() {
    let closed = |home: &str, metadata: &Value, policy: &str| -> Vec<(u8, u16)> {
        let plan = planned_with_guard(home, metadata, policy);
        assert!(plan.outside.addresses.iter().all(|address| address.can_serve) || policy == "Local");
        plan.outside.relay.closed.iter().map(|(pod, _, port)| (pod.octets()[2], *port)).collect()
    };
    let mut metadata = json!({"labels": {"compose.skein.dev/project": "shop"}});
    for policy in ["Cluster", "Local"] {
        assert_eq!(closed("n1", &metadata, policy), [(2, 8080)]);
        assert_eq!(closed("removed", &metadata, policy), [(1, 8080), (2, 8080)]);
    }
    assert_eq!(closed("removed", &json!({}), "Cluster"), [], "it is no Compose service");
    metadata["annotations"] = json!({"skein.dev/public": "true"});
    assert_eq!(closed("removed", &metadata, "Cluster"), []);
}

#[test]
fn a_guarded_host_port_is_open_only_at_home() {
    let count = |home| planned_with_guard(home, &json!({}), "Cluster").host_ports.len();
    assert_eq!(["n1", "n2"].map(count), [1, 0]);
}
