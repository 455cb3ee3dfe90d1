//! Whether this node is public, and what it offers the internet. The rules are in [`skein_netplan::public`].

use std::net::SocketAddr;

use skein_crdt_state::Scalar;
use skein_gossip::NodeId;
use skein_model::paths::{Link, Route};
use skein_model::status::NodeStatus;
use skein_netplan::public::{LABEL_LEAF, Offer, is_global};

use super::Node;

impl Node {
    /// What this node offers visitors with global addresses.
    #[must_use]
    pub fn offer(&self) -> Offer {
        let (object, label) = (self.own_node_object(), self.internet_label());
        let mut dialled_at = self.paths_of(&self.me).into_iter().flat_map(|paths| &paths.dialled_at);
        let is_reached = has_global_address(&self.status) || dialled_at.any(|address| is_global(address.ip()));
        Offer::of(label, is_reached && (object.is_none() || self.has_other_sites()), self.joined_earlier)
    }

    /// What an administrator has chosen for this node to offer.
    #[must_use]
    pub fn internet_label(&self) -> Option<&str> {
        self.store.object(&self.own_node_object()?)?.get(LABEL_LEAF).and_then(Scalar::as_str)
    }

    /// Says that this node joined its cluster before nodes were guarded. Call it right after the start.
    pub fn set_joined_earlier(&mut self) {
        self.joined_earlier = true;
    }

    /// Errs towards yes, and does not wait for the sites to be stored.
    fn has_other_sites(&self) -> bool {
        let is_far =
            |peer: &NodeId| self.link(peer).is_some_and(|link| link.is_translated || link.route != Route::Direct);
        // A slow link without NAT makes a site only after ten seconds.
        let mut links = self.peers.linked.iter().filter_map(|peer| self.link(peer)).peekable();
        let has_no_neighbour = links.peek().is_some() && !links.any(Link::is_near);
        self.sites.are_several() || has_no_neighbour || self.peers.linked.iter().any(is_far)
    }
}

fn has_global_address(status: &NodeStatus) -> bool {
    status
        .peer_addresses
        .iter()
        .filter_map(|text| text.parse::<SocketAddr>().ok())
        .any(|address| is_global(address.ip()))
}
