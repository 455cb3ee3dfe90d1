//! Read-only queries about members: their addresses, their status and the leader.

use std::net::SocketAddr;
use std::time::Duration;

use skein_api::backend::{LeaderInfo, PeerInfo};
use skein_core::node::Node;
use skein_crdt_state::members::{Ended, Member};
use skein_gossip::{NodeId, Now};
use skein_model::status::NodeStatus;

use crate::daemon::MAX_ADDRESSES;
use crate::daemon::identity::AddressBook;
use crate::daemon::token::MAX_TOKEN_PEERS;

/// The addresses that members report.
pub(crate) fn reported_addresses(node: &Node) -> AddressBook {
    let mut book = AddressBook::new();
    for member in node.store().members().iter().filter(|member| member.is_active() && member.id != node.me()) {
        let addresses = addresses_of(node, &member.id);
        book.extend((!addresses.is_empty()).then_some((member.id, addresses)));
    }
    book
}

/// Where other sites have dialled a member, then the addresses that it reports.
pub(in crate::daemon) fn addresses_of(node: &Node, id: &NodeId) -> Vec<SocketAddr> {
    let own = status_of(node, id).into_iter().flat_map(|status| status.peer_addresses);
    with_dialled(node, id, own.filter_map(|text| text.parse().ok()))
}

fn with_dialled(node: &Node, id: &NodeId, own: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let dialled = node.paths_of(id).map_or(&[][..], |paths| &paths.dialled_at);
    let own = own.into_iter().filter(|address| !dialled.contains(address));
    dialled.iter().copied().chain(own).take(MAX_ADDRESSES).collect()
}

/// The status that a member reports.
pub(in crate::daemon) fn status_of(node: &Node, id: &NodeId) -> Option<NodeStatus> {
    postcard::from_bytes(&node.store().report(id, "node")?.body).ok()
}

/// This node and other live members that can admit nodes. Those that other sites have dialled come first, since a joiner anywhere
/// reaches them.
pub(in crate::daemon) fn token_peers(node: &Node, me: NodeId, own: Vec<SocketAddr>) -> Vec<(NodeId, Vec<SocketAddr>)> {
    let others = reported_addresses(node)
        .into_iter()
        .filter(|(id, _)| node.alive().contains(id) && !node.store().members().is_observer(id));
    let is_in_a_lan = |(id, _): &(NodeId, _)| node.paths_of(id).is_none_or(|paths| !paths.is_dialled);
    let mut others: Vec<_> = others.collect();
    others.sort_by_key(is_in_a_lan);
    let mut peers: Vec<_> =
        std::iter::once((me, with_dialled(node, &me, own))).chain(others).take(MAX_TOKEN_PEERS).collect();
    peers.sort_by_key(is_in_a_lan);
    peers
}

pub(super) fn peers(node: &Node, refused: &[NodeId]) -> Vec<PeerInfo> {
    let leader = node.leadership().leader;
    let info = |member: &Member| {
        let status = status_of(node, &member.id).unwrap_or_default();
        // A node that is no longer a member tells the user how to rejoin.
        let remedy = match &member.ended {
            Some(Ended::Removed { .. }) => "; it runs nothing: skein join TOKEN --data-dir ANOTHER",
            Some(_) => "; it runs nothing: skein join TOKEN --discard",
            None => "",
        };
        let remedy = if member.id == node.me() { remedy } else { "" };
        let state = match (&member.ended, node.alive().contains(&member.id)) {
            (Some(Ended::Left(_)), _) => "left",
            (Some(Ended::Removed { .. }), _) => "removed",
            (Some(Ended::Unvouched), _) => "unvouched",
            (None, _) if refused.contains(&member.id) => "refused",
            (None, true) => "alive",
            (None, false) if node.sites().roams(&member.id) => "asleep",
            (None, false) => "down",
        };
        PeerInfo {
            name: member.name.clone(),
            id: member.id.to_string(),
            address: status.peer_addresses.first().cloned().unwrap_or_default(),
            addresses: status.peer_addresses,
            state: format!("{state}{remedy}"),
            leader: leader == Some(member.id),
            version: status.version,
            role: member.role.as_str().to_owned(),
            place: super::places::of(node, &member.id),
        }
    };
    let mut peers: Vec<PeerInfo> = node.store().members().iter().map(info).collect();
    peers.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    peers
}

pub(super) fn leader(node: &Node, now: Now) -> Option<LeaderInfo> {
    let leadership = node.leadership();
    let id = leadership.leader?;
    let name = node.store().members().get(&id).map_or_else(|| id.short(), |member| member.name.clone());
    let ends = leadership.tenure_ends.map_or(Duration::ZERO, |at| at.since(now.mono));
    Some(LeaderInfo {
        name,
        id: id.to_string(),
        term: leadership.term,
        quorate: leadership.quorate,
        tenure_ends_in_seconds: ends.as_secs_f64(),
    })
}

/// The peers to ask for their trash: those that have run longest, and so have seen the most deletions.
pub(super) fn with_trash(node: &Node) -> Vec<(NodeId, String)> {
    let others = node.alive().iter().filter(|peer| **peer != node.me());
    let mut others: Vec<_> = others.filter_map(|peer| Some((*peer, status_of(node, peer)?))).collect();
    others.retain(|(_, status)| status.speaks >= skein_api::stream_kind::StreamKind::Trash.since());
    others.sort_by_key(|(_, status)| status.started_at_ms);
    others.into_iter().take(skein_api::history::peers::MAX_PEERS).map(|(peer, status)| (peer, status.name)).collect()
}
