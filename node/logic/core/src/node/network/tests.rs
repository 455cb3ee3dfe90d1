//! Tests of range and subnet allocation.
#![allow(clippy::unwrap_used)]

use serde_json::json;
use skein_crdt_state::{LeafEdit, Scalar, layout};
use skein_model::objects::{PROVIDER_ID_LEAF, PROVIDER_ID_PREFIX};
use skein_netplan::chooser::PathChoice;
use skein_netplan::plan::{PeerNode, RemotePeer};
use skein_netplan::policy::POLICY_KIND;
use skein_netplan::subnet::SubnetOwners;

use super::*;
use crate::node::fixture::{TOKEN, TestNode as Fixture, keys, now};
use crate::node::{Effect, Input};

pub(super) fn node(networks: &[&str]) -> Box<HostCapabilities> {
    Box::new(HostCapabilities {
        key: [7; 32].into(),
        port: 7311,
        mtu: 1420,
        names_port: 53,
        networks: networks.iter().map(|text| text.parse().unwrap()).collect(),
        ports_in_use: BTreeSet::new(),
        kept_ports: BTreeSet::new(),
        inner_listeners: BTreeSet::new(),
        range: None,
        firewall: std::sync::Arc::default(),
        confirmed_rules: None,
    })
}

/// Lets some seconds pass from `from_ms` on, with a disk that takes everything.
fn pass(fixture: &mut Fixture, from_ms: u64) {
    for tenth in 1..60 {
        let at = now(from_ms + 100 * tenth);
        fixture.node.handle(at, Input::Timeout);
        while let Some(effect) = fixture.node.poll_effect() {
            if let Effect::Persist { batch, .. } = effect {
                fixture.node.handle(at, Input::Persisted(batch));
            }
        }
    }
}

fn plan(fixture: &mut Fixture) -> Option<Arc<NetworkPlan>> {
    let actions = std::iter::from_fn(|| fixture.node.poll_network());
    actions.filter_map(|action| if let NetworkAction::Plan(plan) = action { Some(plan) } else { None }).last()
}

/// A founder whose machine has a pod network and a LAN in the way of the first range, and so many members that it never meets.
pub(super) fn founder(members: u16) -> Fixture {
    let mut fixture = Fixture::founder(9, "member");
    (1..=members).for_each(|n| drop(fixture.respond(n, &format!("n{n}"), TOKEN).unwrap()));
    fixture.node.handle(now(0), Input::Network(Ok(node(&["10.170.0.0/16"]))));
    fixture.node.handle(now(0), Input::Runtime(RuntimeEvent::Listed(Vec::new())));
    pass(&mut fixture, 0);
    fixture
}

fn events(fixture: &Fixture, reason: &str) -> usize {
    fixture.node.events.recent().iter().filter(|event| event.reason == reason).count()
}

#[test]
fn a_founder_gives_the_cluster_a_range_and_takes_a_subnet_of_it() {
    let mut fixture = founder(0);
    let plan = plan(&mut fixture).unwrap();
    assert_eq!(plan.node.cluster.to_string(), "10.192.0.0/11", "the first one is in the way");
    let reported = &fixture.node.status.network;
    assert_eq!((reported.address, reported.port), (Some(plan.node.address), 7311));
    let object = fixture.node.local_node_object().and_then(|key| fixture.node.store.object(&key).cloned()).unwrap();
    assert_eq!(object.get("spec.podCIDR").and_then(Scalar::as_str), Some(plan.node.subnet.to_string().as_str()));
    assert_eq!(fixture.node.poll_network(), None, "nothing has changed");
    // Another range is not proposed once there is one.
    fixture.node.handle(now(6000), Input::Network(Ok(node(&["10.192.0.0/11"]))));
    pass(&mut fixture, 6000);
    assert_eq!(range_of(&fixture.node.store).unwrap().whole(), plan.node.cluster);
}

#[test]
fn nothing_is_planned_before_it_is_known_what_runs_here_and_others_were_waited_for() {
    for members in [0, 1] {
        let mut fixture = Fixture::founder(9, "member");
        (0..members).for_each(|_| drop(fixture.respond(1, "n1", TOKEN).unwrap()));
        fixture.node.handle(now(0), Input::Network(Ok(node(&[]))));
        pass(&mut fixture, 0);
        assert_eq!(plan(&mut fixture), None);
        fixture.node.network.wait_until = None;
        fixture.node.handle(now(6000), Input::Runtime(RuntimeEvent::Listed(Vec::new())));
        fixture.node.handle(now(7000), Input::Timeout);
        assert_eq!(plan(&mut fixture).is_some(), members == 0);
        pass(&mut fixture, 7000);
        assert_eq!(plan(&mut fixture).is_some(), members == 1);
    }
}

#[test]
fn where_no_node_has_a_pod_network_there_is_no_range_and_nothing_is_asked_for() {
    let mut fixture = Fixture::founder(9, "member");
    fixture.node.handle(now(0), Input::Network(Err("there is no program `nft`".into())));
    pass(&mut fixture, 0);
    assert_eq!((range_of(&fixture.node.store), fixture.node.poll_network()), (None, None));
    assert_eq!(fixture.node.status.network.lacks, "there is no program `nft`");
    let mut service = json!({"spec": {"ports": [{"port": 80}]}});
    let before = service.clone();
    assert_eq!((fixture.node.give_address(("shop", "web"), None, &mut service), service), (vec![], before));
}

#[test]
fn a_node_that_lost_its_subnet_takes_a_free_one() {
    let mut fixture = founder(1);
    let other = keys(1).node_id();
    let range = range_of(&fixture.node.store).unwrap();
    // The other node's preferred subnet.
    let contested = SubnetOwners::default().choose(&range, &other, &[]).unwrap();
    let local = fixture.node.local_node_object().unwrap();
    fixture.node.store.edit(now(6000), &local, &subnet_edits(&contested), "m").unwrap();
    pass(&mut fixture, 6000);
    assert_eq!(plan(&mut fixture).unwrap().node.subnet, contested);
    let object = NameKey::root(&Kind::new(NODE_KIND), "n1").with_incarnation(1);
    let [first, second] = subnet_edits(&contested);
    let provider = LeafEdit::set(PROVIDER_ID_LEAF, Scalar::str(&format!("{PROVIDER_ID_PREFIX}{other}")));
    fixture.node.store.edit(now(13_000), &object, &[provider, first, second], "m").unwrap();
    pass(&mut fixture, 13_000);
    let taken = subnets(&fixture.node.store, &range);
    assert_eq!(taken.get(&other), Some(contested));
    assert_eq!(taken.get(&fixture.node.local_id), Some(plan(&mut fixture).unwrap().node.subnet));
    assert_eq!(events(&fixture, "SubnetMoved"), 1);
}

#[test]
fn the_leader_gives_one_of_two_services_with_one_address_another() {
    let mut fixture = founder(0);
    let mut service = json!({"spec": {"type": "ClusterIP", "ports": [{"port": 80}]}});
    assert_eq!(fixture.node.give_address(("default", "a"), None, &mut service), []);
    let address = service["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let namespace = NameKey::root(&Kind::new("Namespace"), "default").with_incarnation(1);
    let key = |name: &str| namespace.child(&Kind::new(SERVICE_KIND), name, 1);
    for (name, at) in [("a", 6000), ("b", 6001)] {
        let edit = LeafEdit::set("spec.clusterIP", Scalar::str(&address));
        fixture.node.store.edit(now(at), &key(name), &[edit], "m").unwrap();
    }
    pass(&mut fixture, 6100);
    let has = |name: &str| {
        let object = fixture.node.store.object(&key(name)).unwrap();
        object.get("spec.clusterIP").and_then(Scalar::as_str).unwrap().to_owned()
    };
    assert_eq!(has("a"), address);
    assert_ne!(has("b"), address);
    assert_eq!(events(&fixture, "ClusterIPAlreadyAllocated"), 1);
}

#[test]
fn a_tunnel_that_does_not_answer_is_told_once_and_only_of_who_is_heard() {
    let mut fixture = founder(0);
    let local = plan(&mut fixture).unwrap().node.address;
    for _ in 0..2 {
        fixture.node.handle(now(7000), Input::TunnelsBlocked([local, Ipv4Addr::new(10, 192, 250, 1)].into()));
    }
    assert_eq!(events(&fixture, "TunnelBlocked"), 1);
    assert_eq!(fixture.node.status().network.blocked.len(), 1);
}

#[test]
fn a_load_balancer_gets_an_address_of_the_range_and_the_leader_notes_it() {
    let mut fixture = founder(0);
    // Addresses are chosen where objects are rendered.
    fixture.node.config.serves_api = true;
    let mut create = |kind: &str, (namespace, name): (&str, &str), value: &Value| {
        let key = key_in_namespace(&fixture.node.store, kind, &(namespace.into(), name.into()));
        let leaves = fixture.node.config.layout.flatten(key.kind(), value, &BTreeMap::new()).unwrap();
        fixture.node.store.edit(now(6000), &key, &layout::changes(&BTreeMap::new(), &leaves), "m").unwrap();
        key
    };
    create("ConfigMap", virtual_ip::SETTINGS, &json!({"data": {"range": "10.170.0.8/30"}}));
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 53, "protocol": "UDP"}]});
    let key = create(SERVICE_KIND, ("default", "dns"), &json!({ "spec": spec }));
    pass(&mut fixture, 6000);
    pass(&mut fixture, 12_000);
    assert_eq!(plan(&mut fixture).unwrap().outside.addresses[0].address, Ipv4Addr::new(10, 170, 0, 11));
    let stored = fixture.node.store.object(&key).unwrap().to_json();
    assert_eq!(stored["metadata"]["annotations"]["skein.dev/lan-address"], "10.170.0.11");
}

#[test]
fn a_far_peer_of_the_last_run_stays_in_the_plan_without_a_report_or_a_link() {
    let mut fixture = founder(1);
    let other = keys(1).node_id();
    let range = range_of(&fixture.node.store).unwrap();
    let subnet = subnets(&fixture.node.store, &range).choose(&range, &other, &[]).unwrap();
    let address = address_of_node(&subnet);
    let object = NameKey::root(&Kind::new(NODE_KIND), "n1").with_incarnation(1);
    let [first, second] = subnet_edits(&subnet);
    let provider = LeafEdit::set(PROVIDER_ID_LEAF, Scalar::str(&format!("{PROVIDER_ID_PREFIX}{other}")));
    fixture.node.store.edit(now(6000), &object, &[provider, first, second], "m").unwrap();
    let far = Some(RemotePeer { node: other, addresses: Vec::new(), relays: Vec::new() });
    let peer = PeerNode { key: [8; 32].into(), endpoints: Vec::new(), subnet, address, far };
    fixture.node.handle(now(6000), Input::TunnelPeers(vec![peer.clone()]));
    pass(&mut fixture, 6000);
    assert_eq!(plan(&mut fixture).unwrap().peers, [peer]);

    for (route, dialled) in
        [(PathChoice::Direct("203.0.113.7:7311".parse().unwrap()), Some(address)), (PathChoice::Stream, None)]
    {
        fixture.node.handle(now(12_000), Input::TunnelPaths([(address, route)].into()));
        assert_eq!((fixture.node.tunnel_address(&other), fixture.node.far_address(&other)), (dialled, Some(address)));
    }
}

#[test]
fn a_write_makes_a_new_plan_only_if_a_plan_reads_its_kind() {
    let mut fixture = founder(0);
    // A plan is made of rendered objects.
    fixture.node.config.serves_api = true;
    let namespace = NameKey::root(&Kind::new("Namespace"), "default").with_incarnation(1);
    let mut is_planned_after = |kind: &str, at: u64| {
        let label = LeafEdit::set("metadata.labels.app", Scalar::str("web"));
        fixture.node.timers.clear(&NodeTimer::Network);
        fixture.node.store.edit(now(at), &namespace.child(&Kind::new(kind), "web", 1), &[label], "m").unwrap();
        fixture.node.handle(now(at), Input::Timeout);
        fixture.node.timers.get(&NodeTimer::Network).is_some()
    };
    assert!(!is_planned_after("ConfigMap", 5901));
    assert!(is_planned_after(SERVICE_KIND, 5902));
    assert!(is_planned_after(POLICY_KIND, 5903));
}

#[test]
fn a_route_over_a_peers_subnet_is_blamed_before_the_firewall() {
    let mut fixture = founder(1);
    let peer = keys(1).node_id();
    let network = NetworkStatus { address: Some(Ipv4Addr::new(10, 192, 7, 1)), ..NetworkStatus::default() };
    fixture.node.note_member(now(6000), peer, Some(&NodeStatus { network, ..NodeStatus::default() }));
    for (route, cause) in [("10.192.7.0/24", "a route to 10.192.7.0/24"), ("10.192.0.0/16", "UDP 7311")] {
        fixture.node.handle(now(6000), Input::Network(Ok(node(&[route]))));
        let sentence =
            fixture.node.network.blocked_sentence(&fixture.node.config, &fixture.node.projection, &peer, 7311);
        assert!(sentence.contains(cause), "{sentence}");
    }
}
