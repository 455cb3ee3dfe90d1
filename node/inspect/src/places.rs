//! Reads from the core where the members are, and by which paths this node reaches them.

use skein_core::node::Node;
use skein_gossip::NodeId;
use skein_model::paths::{Route, TunnelPath};
use skein_status::{Place, SiteFacts};

fn name_of(node: &Node, id: &NodeId) -> String {
    node.projection().node_name(id).to_string()
}

pub(crate) fn of(node: &Node, id: &NodeId) -> Place {
    let link = node.link(id);
    let far = node.paths_of(&node.me()).and_then(|paths| paths.far.get(id));
    let through = |relay: NodeId| format!("relay {}", name_of(node, &relay));
    Place {
        site: node.sites().site(id).map_or_else(String::new, str::to_owned),
        roams: node.sites().roams(id),
        path: link.map(|link| match link.route {
            Route::Direct => "direct".to_owned(),
            Route::Tunnel => "tunnel".to_owned(),
            Route::Relay(relay) => through(relay),
        }),
        tunnel: far.and_then(|far| far.tunnel).map(|tunnel| match tunnel {
            TunnelPath::Direct => "direct".to_owned(),
            TunnelPath::Relay(relay) => through(relay),
            TunnelPath::Stream => "stream".to_owned(),
        }),
        round_trip_ms: link.map(|_| u64::try_from(node.round_trip(id).as_millis()).unwrap_or(u64::MAX)),
    }
}

pub(crate) fn facts(node: &Node) -> SiteFacts {
    SiteFacts {
        places: node.store().members().active().iter().map(|id| (name_of(node, id), of(node, id))).collect(),
        sole_relay: node.sole_relay().map(|relay| name_of(node, &relay)),
        must_upgrade: node.must_upgrade_for_sites(),
    }
}
