//! Drills of the links between two groups of machines. Each machine drops what it is not to hear.
//!
//! All write their rules before any begins, so that one which refuses leaves every link as it was.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use ipnet::Ipv4Net;
use skein_gossip::NodeId;
use skein_handle::members::status_of;
use skein_model::paths::Route;
use skein_network::drill::links::{self as filter, Senders};
use skein_status::drill::{Drill, Links, Prediction};
use tokio::time::sleep;
use tracing::warn;

use super::{CUT_AFTER, Drills, Error, PEER_TIMEOUT, Request, Rules, call, member, prepare, query, reported_addresses};
use crate::Inspector;

impl Drills {
    pub(super) async fn prepare_links(&self, senders: Vec<NodeId>, percent: u8, no_detour: bool) -> Result<(), Error> {
        if filter::is_on().await {
            return Err(Error::Refused("its last drill is not over yet".to_owned()));
        }
        let subnets = if no_detour { self.pod_subnets(senders.clone()).await? } else { Vec::new() };
        let peers = query(&self.core, move |node, _| {
            let mut peers = BTreeSet::new();
            for (sender, addresses) in reported_addresses(node).into_iter().filter(|(id, _)| senders.contains(id)) {
                // Behind a NAT it has another address than it reports.
                let seen = node.link(&sender).filter(|link| link.route == Route::Direct).zip(addresses.first());
                peers.extend(seen.map(|(link, own)| SocketAddr::new(link.address, own.port())));
                peers.extend(addresses);
            }
            peers
        });
        Ok(filter::prepare(&Senders { port: self.port, peers: peers.await?, percent, subnets }).await?)
    }

    async fn pod_subnets(&self, nodes: Vec<NodeId>) -> Result<Vec<Ipv4Net>, Error> {
        let addresses = query(&self.core, move |node, _| {
            Vec::from_iter(nodes.iter().map(|id| status_of(node, id).and_then(|status| status.network.address)))
        });
        let (addresses, plan) = (addresses.await?, self.network.borrow().plan());
        let subnet = |address: Option<Ipv4Addr>| {
            plan.as_ref()?.peers.iter().find(|peer| Some(peer.address) == address).map(|peer| peer.subnet)
        };
        let lacks = "--no-detour needs the pod network on both sides; see: skein status";
        addresses.into_iter().map(subnet).collect::<Option<_>>().ok_or_else(|| Error::Refused(lacks.to_owned()))
    }
}

pub(super) async fn drop_for(length: Duration, rules: tokio::sync::watch::Sender<Rules>) {
    sleep(CUT_AFTER).await;
    match filter::begin(length).await {
        Ok(()) => warn!(seconds = length.as_secs(), "a drill breaks links of this machine"),
        Err(error) => warn!(%error, "a drill did not begin"),
    }
    let end = sleep(length);
    super::watch_rules(length, filter::is_on, &rules).await;
    if matches!(*rules.borrow(), Rules::Lasted) {
        end.await;
    }
    if let Err(error) = filter::remove().await {
        warn!(%error, "the rules of a drill are left, and drop nothing");
    }
}

pub(super) async fn begin(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    mut links: Links,
    seconds: u64,
) -> Result<Drill, Error> {
    let alive = query(&inspector.handle.core, |node, _| node.alive().clone()).await?;
    if links.from.is_empty() {
        let others = members.iter().filter(|(name, id)| alive.contains(id) && !links.machines.contains(name));
        links.from = others.map(|(name, _)| name.clone()).collect();
    }
    check(&links).map_err(Error::Refused)?;
    // By each machine that drops, what it is not to hear.
    let mut deaf: BTreeMap<(&String, NodeId), Vec<NodeId>> = BTreeMap::new();
    let directions = [(&links.machines, &links.from), (&links.from, &links.machines)];
    for (receivers, senders) in directions.into_iter().take(if links.one_way { 1 } else { 2 }) {
        let senders: Vec<NodeId> = senders.iter().map(|name| member(members, name)).collect::<Result<_, _>>()?;
        for name in receivers {
            deaf.insert((name, member(members, name)?), senders.clone());
        }
    }
    for ((name, id), senders) in &deaf {
        let request =
            Request::PrepareLinks { senders: senders.clone(), percent: links.loss_percent, no_detour: links.no_detour };
        let prepared = call::<()>(inspector, *id, request, PEER_TIMEOUT).await;
        prepared.map_err(|error| Error::Refused(format!("{name} cannot take part: {error}")))?;
    }
    let mut drill = prepare(inspector, members, &links.machines[0], seconds).await?;
    drill.services.iter_mut().for_each(|service| service.predicted = Prediction::Unknown);
    let calls: Vec<_> =
        deaf.keys().map(|(_, id)| call::<()>(inspector, *id, Request::BreakLinks { seconds }, PEER_TIMEOUT)).collect();
    let answers = join_all(calls).await;
    for ((name, _), answer) in deaf.keys().zip(answers) {
        drill
            .warnings
            .extend(answer.err().map(|error| format!("{name} has not confirmed that it drops packets: {error}")));
    }
    Ok(Drill { links: Some(links), ..drill })
}

fn check(links: &Links) -> Result<(), String> {
    if links.machines.is_empty() || links.from.is_empty() {
        return Err("a drill of links needs a machine on each side; list them with: skein peers".to_owned());
    }
    if let Some(both) = links.machines.iter().find(|name| links.from.contains(name)) {
        return Err(format!("{both} is on both sides; name it on one"));
    }
    if !(1..=100).contains(&links.loss_percent) {
        return Err(format!("a loss of {} % is not possible; give 1 to 100", links.loss_percent));
    }
    if links.no_detour && links.loss_percent < 100 {
        return Err("a link that loses only some packets gets no detour; leave out --no-detour".to_owned());
    }
    Ok(())
}
