//! How changes get from one node's store to all others.
//!
//! 1. The author of a change *pushes* it to its peers at once. `sender` picks the routes, [`broadcast`] has the limits, and a busy node
//!    puts some pushes off ([`deferred`]).
//! 2. Pushes get lost, and miss nodes that are offline. So peers also compare their states regularly, and send each other what is missing
//!    ([`anti_entropy`], [`sampling`]). The two sides of a partition merge in just this way; see `conflicts.rs` for what follows.
//! 3. A starting node compares its state with a peer's before it starts pods ([`catch_up`]), and a leader does so before it plans after a
//!    partition ([`resync`]).

pub(super) mod anti_entropy;
pub(super) mod broadcast;
pub(super) mod bundle;
pub(super) mod catch_up;
pub(super) mod deferred;
pub(super) mod folding;
pub(super) mod hand_off;
mod rate;
pub(super) mod report_freshness;
pub(super) mod resync;
pub(super) mod sampling;
pub(super) mod sender;
pub(super) mod sync;

use std::sync::Arc;

use rand::seq::{IteratorRandom, SliceRandom};
use skein_agent as agent;
use skein_crdt_state::Envelope;
use skein_crdt_state::exchange::{ExchangeMessage, ExchangeOutcome, ExchangeTable};
use skein_primitives::{NodeId, Now};

use self::anti_entropy::{is_large_cluster, request_comparison};
use self::broadcast::{DIRECT, batches};
use self::catch_up::{SyncProgress, classify_message};
use super::frame::ShortId;
use super::lookups::knows_objects;
use super::storage::meta;
use super::{Effect, Frame, Node, NodeTimer};

impl Node {
    /// Sends a frame, once the batch `after` is on disk.
    pub(super) fn send(&mut self, to: NodeId, frame: &Frame, after: Option<u64>) {
        sender!(self).send(to, frame, after);
    }

    /// Broadcasts to the live peers.
    pub(super) fn push(&mut self, envelopes: &[Arc<Envelope>]) {
        sender!(self).push(&self.store, envelopes);
    }

    /// Applies and relays a peer's push, and acknowledges it if it has a token.
    pub(super) fn pushed(
        &mut self,
        now: Now,
        from: NodeId,
        envelopes: &[Arc<Envelope>],
        token: Option<u64>,
        pass_to: &[ShortId],
    ) {
        sender!(self).apply_push(&mut self.store, now, from, envelopes, pass_to);
        if let Some(token) = token {
            self.owe_stored(from, token, envelopes);
        }
    }

    pub(super) fn open_exchange_with(&mut self, peer: NodeId) {
        sender!(self).open_exchange_with(&self.store, peer);
    }

    /// Handles a message of anti-entropy. The store compares and merges; the rest of this function lets other parts watch.
    pub(super) fn exchange(&mut self, now: Now, from: NodeId, message: ExchangeMessage) {
        let Some(message) = self.sampling.without_recent(&self.store, &mut self.timers, now, from, message) else {
            return;
        };
        let progress = classify_message(&self.store, &message);
        match &message {
            // The peer has exactly this node's state, so it knows of every member too.
            ExchangeMessage::Root { desired, .. } if *desired == self.store.state_hash() => {
                self.on_peer_in_sync(from);
                let members = self.store.members().active().iter().filter(|member| **member != from);
                self.departure.note_known_elsewhere(members.copied());
            }
            ExchangeMessage::Give { envelopes, response: true } => self.anti_entropy.note_response(envelopes),
            // A leaving peer needs this node's root as proof that the states match now. An empty list of items may be outdated.
            ExchangeMessage::Buckets { table: ExchangeTable::Desired, sums } if sums == self.store.desired().sums() => {
                self.open_exchange_with(from);
            }
            _ => {}
        }
        let hash_before = (progress == SyncProgress::Given).then(|| self.store.state_hash());
        let outcome = self.store.exchange(now, message);
        // The exchange has brought missed changes and more may follow, so the leader must not plan yet.
        if hash_before.is_some_and(|hash| hash != self.store.state_hash()) {
            self.resync.record_delivery(now.mono, from);
        }
        self.anti_entropy.continue_bulk_sync(&self.store, &mut sender!(self), from);
        self.catch_up_by(now, from, progress, &outcome);
        sender!(self).note_offence(from, outcome.rejected);
        for reply in outcome.replies {
            self.send(from, &Frame::Exchange(reply), None);
        }
    }

    pub(super) fn exchange_with_somebody(&mut self, now: Now) {
        let peer = self.peers.linked.iter().filter(|peer| **peer != self.local_id).choose(&mut self.rng).copied();
        if let Some(peer) = peer {
            self.open_periodic_exchange(now, peer);
            // If this node is still catching up, the peer that it asked for the state may have gone away, so it tries this peer too.
            if is_large_cluster(&self.store) {
                self.compare_to_catch_up(now, peer);
            }
        }
        self.reach.repeat_requests(&self.peers, &mut sender!(self));
        self.anti_entropy.begin_period(now, &mut self.rng, &mut self.timers);
    }

    /// Sets and broadcasts a section of this node's report. An empty body retracts the section.
    pub(super) fn publish(&mut self, now: Now, section: &str, body: &[u8]) {
        let envelope = match self.store.set_report(now, section, body) {
            Ok(Some(envelope)) => envelope,
            // The section is unchanged.
            Ok(None) => return,
            Err(error) => {
                return self.effects.push_back(Effect::Notice(format!("this node's report \"{section}\": {error}")));
            }
        };
        self.reports.queue(section, envelope);
        match self.reports.paused_until(now, self.store.members().active().len()) {
            Some(due) => self.timers.set(NodeTimer::Reports, due),
            None => self.push_reports(now),
        }
        if body.is_empty() {
            self.fold_retractions(now);
        }
    }

    /// Broadcasts the pending reports.
    pub(super) fn push_reports(&mut self, now: Now) {
        self.timers.clear(&NodeTimer::Reports);
        for batch in batches(self.reports.take(now)) {
            sender!(self).push_reports(&self.store, &batch);
        }
    }

    /// Starts the initial sync, which ends at once without peers.
    pub(super) fn begin_catching_up(&mut self, now: Now) {
        if !self.catch_up.begin(now, self.local_id, &self.store, &mut self.timers) {
            self.caught_up(now);
        }
    }

    /// The sync timed out. Continues from local state, unless that was lost.
    pub(super) fn waited_to_catch_up(&mut self, now: Now) {
        if self.departure.has_left() {
            return;
        }
        if !self.catch_up.retry_after_timeout(now, &self.store, &self.peers, &mut self.timers) {
            return self.caught_up(now);
        }
        if let Some(peer) = self.peers.linked.iter().choose(&mut self.rng).copied() {
            self.compare_to_catch_up(now, peer);
        }
    }

    /// Ends the initial sync, on success or timeout.
    fn caught_up(&mut self, now: Now) {
        if std::mem::replace(&mut self.catch_up.done, true) {
            return;
        }
        self.timers.clear(&NodeTimer::CatchUp);
        if std::mem::take(&mut self.catch_up.lacks_state) {
            self.outbox.add([meta::lost_row(false)]);
            self.status.disk = self.outbox.rejection().unwrap_or_default().to_owned();
            self.publish_status(now);
            // It now takes part in elections.
            self.members_changed(now);
            self.expire_trash(now, Some(0));
        }
        self.record_cutovers(now);
        self.ensure_node_object(now);
        self.sync_settings(now);
        self.paths_changed(now);
        self.update_network(now);
        self.run_daemons(now);
        self.replicas.is_due = true;
        self.agent.handle(now, agent::AgentInput::CaughtUp);
    }

    /// Advances the initial sync after an anti-entropy message.
    pub(super) fn catch_up_by(&mut self, now: Now, from: NodeId, received: SyncProgress, outcome: &ExchangeOutcome) {
        if received == SyncProgress::Alike {
            self.rollback.matched(from);
            self.end_resync_with(now, from);
        }
        match received {
            _ if self.catch_up.done => {}
            SyncProgress::Alike if self.catch_up.lacks_state && !knows_objects(&self.store) => {}
            SyncProgress::Alike => self.caught_up(now),
            // What it asks for now comes first, and the comparison after that.
            SyncProgress::Differs
                if outcome.replies.iter().any(|reply| matches!(reply, ExchangeMessage::Want { .. })) => {}
            SyncProgress::Differs | SyncProgress::Given => self.compare_to_catch_up(now, from),
            SyncProgress::Other => {}
        }
    }

    pub(super) fn may_defer(&self) -> bool {
        self.stopping.is_none() && !self.departure.is_retiring()
    }

    pub(super) fn push_deferred(&mut self) {
        sender!(self).push_deferred();
    }

    /// Starts exchanges with other peers, which may lack what the `silent` peer has pushed here. In a large cluster only some peers are
    /// asked, and they pass the changes on in their own exchanges.
    pub(super) fn spread_for(&mut self, silent: NodeId) {
        let mut others: Vec<NodeId> = self.peers.linked.iter().copied().filter(|peer| *peer != silent).collect();
        others.shuffle(&mut self.rng);
        others.into_iter().take(DIRECT).for_each(|peer| self.open_exchange_with(peer));
    }

    fn open_periodic_exchange(&mut self, now: Now, peer: NodeId) {
        self.sampling.reset();
        if self.departure.is_retiring() {
            request_comparison(&self.store, &mut sender!(self), peer);
        } else if self.sampling.rate.is_busy(now.mono) && self.catch_up.done {
            self.sampling.request_sample(&self.store, &self.peers, &mut sender!(self), now, peer);
        } else {
            self.open_exchange_with(peer);
        }
    }

    /// Returns whether the next plan must wait, and if so schedules another attempt.
    pub(super) fn defer_plan_for_resync(&mut self, now: Now) -> bool {
        let Some(retry_at) = self.resync.block_until(now.mono) else { return false };
        for peer in self.resync.awaited_peers() {
            request_comparison(&self.store, &mut sender!(self), peer);
        }
        self.reconcile_requested = true;
        self.timers.set(NodeTimer::Reconcile, retry_at);
        true
    }

    /// A peer has the same state as this node, or is disconnected.
    pub(super) fn end_resync_with(&mut self, now: Now, peer: NodeId) {
        if self.resync.remove(&peer) {
            self.reconcile_requested = false;
            self.request_reconcile(now);
        }
    }

    /// Marks an unreachable node's reports as stale.
    pub(super) fn out_of_reach(&mut self, now: Now, node: NodeId) {
        if self.reach.mark_stale(&node) {
            self.refresh_pods_of(now, &[node].into());
        }
    }

    /// Handles a peer's requested reports.
    pub(super) fn on_reports(&mut self, now: Now, from: NodeId, envelopes: Vec<Arc<Envelope>>, last: bool) {
        self.exchange(now, from, ExchangeMessage::Give { envelopes, response: true });
        if last && self.peers.linked.contains(&from) && self.reach.mark_fresh(from) {
            // Pods whose readiness was known and did not count until now.
            self.refresh_pods_of(now, &[from].into());
            self.check_handovers(now);
        }
    }

    /// Drops the retracted reports of this node's past pods, if there are enough.
    fn fold_retractions(&mut self, now: Now) {
        if self.outbox.rejection().is_some() || self.departure.leave_request().is_some() {
            return;
        }
        let reports = self.store.fold_retractions(now);
        if !reports.is_empty() {
            self.outbox.renumber(self.store.boot());
            // One by one they take the control lane. On the bulk lane a later status could overtake them, and peers would
            // drop this node's pods until they arrive.
            reports.chunks(1).for_each(|report| self.push(report));
        }
    }

    /// Whether this node has the cluster's state, however stale. After losing its disk it decides and stops nothing until resynced.
    pub fn has_state(&self) -> bool {
        self.catch_up.has_state()
    }

    /// Starts a comparison for the initial sync, within the limits of rules 4 and 5 of `catch_up.rs`.
    pub(super) fn compare_to_catch_up(&mut self, now: Now, peer: NodeId) {
        self.catch_up.compare_with(&self.store, &mut sender!(self), now, peer);
    }

    /// Whether a pod is ready, by a report from its node that is no older than this node's link to it.
    pub(super) fn serves(&self, node: &NodeId, uid: &str) -> bool {
        self.reach.serves(self.local_id, &self.store, &self.peers, node, uid)
    }

    /// Requests a node's reports if they may be stale.
    pub(super) fn request_reports_of(&mut self, node: NodeId) {
        self.reach.request_reports_of(self.local_id, &self.peers, &mut sender!(self), node);
    }
}
