//! Whether this node is public, and what it offers the internet. The rules are in [`skein_netplan::public`].

use std::net::{IpAddr, SocketAddr};

use skein_crdt_state::{Scalar, Store};
use skein_model::paths::{MeasuredLink, PathKind};
use skein_model::sites::Sites;
use skein_model::status::NodeStatus;
use skein_netplan::public::{IngressOffer, JoinOrigin, LABEL_LEAF, PublicOffer, is_global};
use skein_primitives::NodeId;

use super::paths::KnownPaths;
use crate::node::lookups::local_node_object;
use crate::node::membership::settings::NodeSettings;
use crate::node::{NodeConfig, Peers};

fn peer_addresses(status: &NodeStatus) -> impl Iterator<Item = IpAddr> {
    status.peer_addresses.iter().filter_map(|text| text.parse::<SocketAddr>().ok()).map(|address| address.ip())
}

/// What decides whether this node is public.
pub(crate) struct PublicView<'a> {
    pub(crate) local_id: NodeId,
    pub(crate) origin: JoinOrigin,
    pub(crate) settings: &'a NodeSettings,
    pub(crate) config: &'a NodeConfig,
    pub(crate) store: &'a Store,
    pub(crate) status: &'a NodeStatus,
    pub(crate) peers: &'a Peers,
    pub(crate) paths: &'a KnownPaths,
    pub(crate) sites: &'a Sites,
}

impl<'a> PublicView<'a> {
    /// What an administrator has chosen for this node to offer.
    pub(super) fn internet_label(&self) -> Option<&'a str> {
        let key = local_node_object(self.local_id, self.config, self.store);
        let stored = key.as_ref().and_then(|key| self.store.object(key)?.get(LABEL_LEAF)).and_then(Scalar::as_str);
        stored.or_else(|| self.settings.text(LABEL_LEAF).filter(|_| self.settings.are_pending(key.as_ref())))
    }

    /// What this node offers visitors with global addresses.
    pub(super) fn offer(&self) -> PublicOffer {
        PublicOffer::new(self.internet_label(), self.is_public(), self.origin == JoinOrigin::BeforeGuards)
    }

    /// Which Ingresses this node serves to those visitors.
    pub(super) fn ingress_offer(&self) -> IngressOffer {
        if !self.offer().is_guarded() {
            IngressOffer::All
        } else if self.origin == JoinOrigin::Joined && self.is_public() {
            IngressOffer::Annotated
        } else {
            IngressOffer::PublicNames
        }
    }

    fn is_public(&self) -> bool {
        let is_global_ipv4 = |address: IpAddr| address.is_ipv4() && is_global(address);
        if self.origin == JoinOrigin::Joined && peer_addresses(self.status).any(is_global_ipv4) {
            return true;
        }
        let mut dialled_at = self.paths.paths_of(&self.local_id).into_iter().flat_map(|paths| &paths.dialled_at);
        let is_reached = peer_addresses(self.status).any(is_global) || dialled_at.any(|at| is_global(at.ip()));
        is_reached && (local_node_object(self.local_id, self.config, self.store).is_none() || self.has_other_sites())
    }

    /// Errs towards yes, and does not wait for the sites to be stored.
    fn has_other_sites(&self) -> bool {
        let is_far = |peer: &NodeId| {
            self.paths.link(peer).is_some_and(|link| link.is_translated || link.route != PathKind::Direct)
        };
        // A slow link without NAT makes a site only after ten seconds.
        let mut links = self.peers.linked.iter().filter_map(|peer| self.paths.link(peer)).peekable();
        let has_no_neighbour = links.peek().is_some() && !links.any(MeasuredLink::is_near);
        self.sites.are_several() || has_no_neighbour || self.peers.linked.iter().any(is_far)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::node::fixture::{config, now};
    use crate::node::{Node, genesis_row};

    fn offer_in_one_site(origin: JoinOrigin, address: &str) -> IngressOffer {
        let config = NodeConfig { peer_addresses: vec![address.to_owned()], ..config(0) };
        let rows = vec![genesis_row(config.cluster)];
        let mut node = Node::start(config, now(0), rows).unwrap().0;
        node.ensure_node_object(now(0));
        node.set_origin(origin);
        node.ingress_offer()
    }

    #[test]
    fn a_node_with_a_public_address_publishes_nothing_by_joining() {
        assert_eq!(offer_in_one_site(JoinOrigin::Joined, "203.0.113.9:7311"), IngressOffer::Annotated);
        assert_eq!(offer_in_one_site(JoinOrigin::Established, "203.0.113.9:7311"), IngressOffer::All);
        for at_home in ["192.168.1.9:7311", "[2001:db8::9]:7311"] {
            assert_eq!(offer_in_one_site(JoinOrigin::Joined, at_home), IngressOffer::All);
        }
    }
}
