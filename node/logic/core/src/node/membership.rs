//! Connects the parts that decide which nodes belong to the cluster, and tells the other parts when members come, go or fall silent.
//!
//! A node becomes a member by [`join`], proves that by [`introduction`], and ends it by [`departure`] or by being removed. [`clones`],
//! [`rollback`] and [`release`] detect members that cannot be trusted as they are. [`shutdown`] and [`restarts`] prepare for an absence.

pub(super) mod clones;
pub(super) mod credentials;
pub(super) mod departure;
pub(super) mod introduction;
pub(super) mod join;
pub(super) mod release;
pub(super) mod restarts;
pub(super) mod rollback;
pub(super) mod settings;
pub(super) mod shutdown;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skein_agent as agent;
use skein_control::controllers::drill;
use skein_crdt_state::members::{ExclusionReason, Member};
use skein_crdt_state::{Envelope, Kind, NameKey, ObjectKey};
use skein_election::ElectionInput as ToElection;
use skein_gossip::membership::MembershipInput as ToMembership;
use skein_model::release::record::{self, ReleaseRecord};
use skein_model::release::{Cutovers, Features, PREVIOUS_RELEASE};
use skein_model::request::{MembershipError, MembershipRequest, RequestId, WriteError, WriteOp, WriteReply};
use skein_model::state_limit::StateSize;
use skein_primitives::injected::{self, InjectedBug};
use skein_primitives::{NodeId, Now};

use self::credentials::removals_of;
use self::departure::{Departure, DepartureAnnouncement};
use self::introduction::{MAX_RESPONSE_RECORDS, check_introduction};
use self::join::{check_join_request, check_write_capacity, removal_notice, reply_admitted, send_removal_proof};
use self::release::{is_state_full, is_waited_for, predates_shared_images, reported_release, state_size};
use self::rollback::ROLLBACK_NOTICE;
use self::shutdown::{GivesUp, ShutdownView};
use super::events::record_node_event;
use super::frame::{DiskStep, PeerAttestation};
use super::lookups::{cluster_features, cluster_release, knows_objects};
use super::replication::anti_entropy::request_comparison;
use super::replication::broadcast::DIRECT;
use super::token::{KnownToken, check_that_it_admits, client_token, tokens};
use super::writes::durability::{PendingWrites, ReplyTo, placeholder_write};
use super::writes::writer::REMOVAL_LINGER;
use super::{Effect, Frame, Node, NodeTimer};

/// Borrows a [`ShutdownView`] from a node. Unlike a method, a macro leaves the node's other fields free to borrow.
macro_rules! shutdown_view {
    ($node:expr) => {
        ShutdownView {
            local_id: $node.local_id,
            has_left: $node.departure.has_left(),
            is_restarting: $node.is_restarting(),
            stopping: &$node.stopping,
            store: &$node.store,
            agent: &$node.agent,
            peers: &$node.peers,
            election: &$node.election,
            status: &$node.status,
            replicas: &$node.replicas,
        }
    };
}

/// How long arrivals are batched in a large cluster.
const ARRIVAL_BATCH_DELAY: Duration = Duration::from_millis(100);

/// How long a departed peer stays connected: longer than it takes to persist its departure.
const LEAVER_LINGER: Duration = Duration::from_millis(300);

impl Node {
    /// Handles a change of the members at once, unless a former member must hear of it first, or many nodes are joining.
    pub(super) fn members_changed_soon(&mut self, now: Now) {
        if self.timers.get(&NodeTimer::Members).is_some() || self.notify_removed(now) || self.responds_to_leavers(now) {
            return;
        }
        let active = self.store.members().active();
        if active.len() <= DIRECT || !active.contains(&self.local_id) || !self.known_members.is_subset(active) {
            return self.members_changed(now);
        }
        self.timers.set(NodeTimer::Members, now.mono + ARRIVAL_BATCH_DELAY);
    }

    /// Passes the current members to the parts that keep their own list.
    pub(super) fn members_changed(&mut self, now: Now) {
        if !self.departure.has_left()
            && let Some(ended) = self.store.members().get(&self.local_id).and_then(|member| member.ended)
        {
            return self.expelled(now, &ended);
        }
        self.timers.clear(&NodeTimer::Members);
        let members = self.store.members().active().clone();
        let was_known = self.known_members.contains(&self.local_id);
        let new: Vec<NodeId> =
            members.difference(&self.known_members).copied().filter(|node| *node != self.local_id).collect();
        self.known_members.clone_from(&members);
        if !was_known && members.contains(&self.local_id) {
            if self.has_state() {
                self.ensure_node_object(now);
            } else {
                self.begin_catching_up(now);
            }
        }
        self.membership.handle(now, ToMembership::Members(members.clone()));
        let mut observers =
            if injected::is(InjectedBug::ObserverVotes) { BTreeSet::new() } else { self.store.members().observers() };
        // A node that lost its disk does not know its role. It may be an observer, so it must not vote.
        if !members.contains(&self.local_id) || !self.has_state() {
            observers.insert(self.local_id);
        }
        self.election.handle(now, ToElection::Observers(observers));
        let removed = self.store.members().iter().filter(|member| member.is_removed()).map(|member| member.id);
        self.election.on_removed(removed.collect());
        self.election.handle(now, ToElection::Members(members.clone()));
        let gone: Vec<NodeId> = self.bids_by_node.keys().filter(|node| !members.contains(node)).copied().collect();
        // Only a member's status counts, and it may have arrived before the record that admits its node.
        for node in gone.into_iter().chain(new) {
            self.node_reported(now, node);
            self.paths_reported(now, node);
            self.reachability_reported(now, node);
        }
        self.paths_changed(now);
        self.effects.push_back(Effect::Members(members));
        self.aliveness_changed(now);
    }

    /// Batches arrivals, which come every few milliseconds while a large cluster forms or heals, each costing a scan of all members. Losses
    /// are handled at once.
    pub(super) fn aliveness_changed_soon(&mut self, now: Now) {
        let before = self.peers.alive.len();
        let only_more = self.membership.alive().len() + 1 > before
            && self.peers.alive.iter().all(|peer| *peer == self.local_id || self.membership.alive().contains(peer));
        if before <= DIRECT || !only_more {
            return self.aliveness_changed(now);
        }
        if self.timers.get(&NodeTimer::Aliveness).is_none() {
            self.timers.set(NodeTimer::Aliveness, now.mono + ARRIVAL_BATCH_DELAY);
        }
    }

    /// The set of live nodes may have changed. A failover begins here.
    pub(super) fn aliveness_changed(&mut self, now: Now) {
        self.timers.clear(&NodeTimer::Aliveness);
        let mut alive = self.membership.alive().clone();
        alive.insert(self.local_id);
        if self.peers.alive == alive {
            return;
        }
        let before = std::mem::replace(&mut self.peers.alive, alive.clone());
        self.election.handle(now, ToElection::Alive(alive));
        self.replicas.is_due = true;
        let changed: BTreeSet<NodeId> = before.symmetric_difference(&self.peers.alive).copied().collect();
        self.project(now, &BTreeSet::new());
        self.request_reconcile(now);
        self.request_plan(now);
        self.refresh_pods_of(now, &changed);
        self.check_handovers(now);
        self.with_durability(now, PendingWrites::acceptors_changed);
        self.with_decisions(|decisions, cx| decisions.deciders_changed(cx, now));
    }

    pub(super) fn with_departure<T>(
        &mut self,
        step: impl FnOnce(&mut Departure, &mut departure::DepartureContext<'_>) -> T,
    ) -> T {
        let mut cx = departure::DepartureContext {
            has_state: self.has_state(),
            sender: sender!(self),
            local_id: self.local_id,
            name: &self.config.name,
            peers: &self.peers,
            outbox: &self.outbox,
            agent: &self.agent,
            recreations: &self.recreations,
            store: &mut self.store,
            election: &mut self.election,
            durable: &mut self.durable,
            timers: &mut self.timers,
        };
        step(&mut self.departure, &mut cx)
    }

    pub(super) fn leave(&mut self, now: Now, id: RequestId) {
        if let Some(error) = self.replicas.leave_obstacle(self.local_id, &self.store) {
            return self.effects.push_back(Effect::Left(id, Err(error)));
        }
        self.with_departure(|departure, cx| departure.leave(cx, now, id));
        // The hand-off needs a peer with the same state, and it may be seconds until one opens an exchange by chance.
        self.exchange_with_somebody(now);
    }

    pub(super) fn on_peer_in_sync(&mut self, peer: NodeId) {
        self.with_departure(|departure, cx| departure.on_peer_in_sync(cx, peer));
    }

    pub(super) fn depart_or_stay(&mut self, now: Now) {
        self.try_depart(now, Departure::depart_or_stay);
    }

    /// Runs a step that may sign the departure. If it does, announces that, shuts down and returns true.
    pub(super) fn try_depart(
        &mut self,
        now: Now,
        step: impl FnOnce(&mut Departure, &mut departure::DepartureContext<'_>, Now) -> Option<DepartureAnnouncement>,
    ) -> bool {
        let Some(announcement) = self.with_departure(|departure, cx| step(departure, cx, now)) else { return false };
        self.announce_departure(now, &announcement);
        self.shut_down(now);
        true
    }

    pub(super) fn leave_again(&mut self, now: Now, id: RequestId) {
        if let Some(announcement) = self.with_departure(|departure, cx| departure.leave_again(cx, now, id)) {
            self.announce_departure(now, &announcement);
        }
    }

    fn announce_departure(&mut self, now: Now, announcement: &DepartureAnnouncement) {
        let key = NameKey::root(&Kind::new("Node"), &self.config.name).with_incarnation(1);
        let request = placeholder_write(WriteOp::Delete { key: key.clone(), if_heads: None });
        self.await_durable(now, ReplyTo::Client(announcement.id), &request, key, &announcement.envelopes);
    }

    /// Stops leading, gossiping and running pods, permanently.
    fn shut_down(&mut self, now: Now) {
        self.election.handle(now, skein_election::ElectionInput::StepDown);
        self.membership.handle(now, skein_gossip::membership::MembershipInput::Leave);
        self.agent.handle(now, skein_agent::AgentInput::Leave);
        self.departure.mark_left();
    }

    /// Whether a departed peer is still connected. If so, the disconnect is delayed: it waits for an acknowledgement.
    fn responds_to_leavers(&mut self, now: Now) -> bool {
        let active = self.store.members().active();
        let has_left = |node: &NodeId| self.peers.linked.contains(node) && !active.contains(node);
        let waits = active.contains(&self.local_id) && self.known_members.iter().any(has_left);
        if waits {
            self.timers.set(NodeTimer::Members, now.mono + LEAVER_LINGER);
        }
        waits
    }

    /// Handles a frame from a non-member. Only a departed node's request for an acknowledgement is answered.
    pub(super) fn handle_leaver(&mut self, from: NodeId, bytes: &[u8]) {
        if self.store.members().departure_of(&from).is_none() {
            return;
        }
        if let Ok((Frame::Push { envelopes, token: Some(token), .. }, [])) = postcard::take_from_bytes::<Frame>(bytes) {
            self.owe_stored(from, token, &envelopes);
        }
    }

    /// Handles a join request. The response grants the cluster keys, so it waits for the disks (rule 3 of `join.rs`).
    pub(super) fn admit(&mut self, now: Now, id: RequestId, request: &MembershipRequest) {
        let checked_role = check_join_request(self.local_id, &self.store, self.catch_up.has_state(), now, request);
        let role = match checked_role.and_then(|role| check_write_capacity(&self.durable, &self.outbox).map(|()| role))
        {
            Ok(role) => role,
            Err(error) => return self.effects.push_back(Effect::Admitted(id, Err(error))),
        };
        // A retry is admitted again without spending a token use: the node may have left, unknown to this one.
        let envelope = self.store.admit_as(now, request.node, &request.name, request.token, role);
        self.members_changed(now);
        let key = NameKey::root(&Kind::new("Node"), &request.name).with_incarnation(1);
        let write = placeholder_write(WriteOp::Edit { key: key.clone(), edits: Vec::new(), if_heads: None });
        self.await_durable(now, ReplyTo::Join(id, request.node), &write, key, &[envelope]);
    }

    /// Handles this node's removal: it runs nothing from now on.
    fn expelled(&mut self, now: Now, reason: &ExclusionReason) {
        let text = removal_notice(&self.store, reason);
        self.effects.push_back(Effect::Notice(text));
        let linked: Vec<NodeId> = self.peers.linked.iter().copied().collect();
        linked.into_iter().for_each(|peer| send_removal_proof(self.local_id, &self.store, &mut sender!(self), peer));
        self.shut_down(now);
        if let Some(id) = self.departure.end_retiring(&mut self.timers) {
            self.leave_again(now, id);
        }
    }

    /// Notifies connected peers that another node removed them. Returns true if there were any; their connections then linger briefly.
    fn notify_removed(&mut self, now: Now) -> bool {
        let members = self.store.members();
        let is_removed = |node: &NodeId| members.get(node).is_some_and(Member::is_removed);
        let linked = self.known_members.iter().filter(|node| self.peers.linked.contains(*node) && is_removed(node));
        let reported: Vec<_> = linked.map(|node| (*node, removals_of(members, |removed| removed == node))).collect();
        for (node, envelopes) in &reported {
            let envelopes = envelopes.clone();
            self.send(*node, &Frame::Push { envelopes, token: None, pass_to: Vec::new() }, None);
        }
        if !reported.is_empty() {
            self.timers.set(NodeTimer::Members, now.mono + REMOVAL_LINGER);
        }
        !reported.is_empty()
    }

    /// Stores a peer's proof of membership if valid, or tells a former member why it is out. Stores nothing else, so that a removed node
    /// cannot fill the record table.
    pub(super) fn introduced(&mut self, now: Now, id: RequestId, stranger: NodeId, proof: &[Arc<Envelope>]) {
        let response = check_introduction(&mut self.store, &mut sender!(self), now, stranger, proof);
        self.effects.push_back(Effect::IntroductionReply(id, response));
    }

    /// Handles the reply to an introduction.
    pub(super) fn on_introduction_reply(&mut self, now: Now, peer: NodeId, proof: &[Arc<Envelope>]) {
        if self.store.members().is_active(&peer) {
            self.pushed(now, peer, &proof[..proof.len().min(MAX_RESPONSE_RECORDS)], None, &[]);
        }
    }

    /// When the rules that spare older objects began to apply.
    pub fn cutovers(&self) -> Cutovers {
        Cutovers::read(&self.store)
    }

    /// On the leader: switches to this node's release if all members run it (rule 1 of `release.rs`).
    pub(super) fn agree_on_release(&mut self, now: Now) {
        let release = self.config.protocol_version;
        if !self.leadership().quorate || self.release() >= release {
            return;
        }
        let mut members =
            self.store.members().active().iter().filter(|node| is_waited_for(&self.peers, &self.status, now, node));
        if members.all(|node| *node == self.local_id || reported_release(&self.store, node) >= Some(release)) {
            self.switch_to(now, release);
        }
    }

    /// Records the switch to the previous release and the times of all cutovers, where the record lacks them (rule 4 of `release.rs`).
    pub(super) fn record_cutovers(&mut self, now: Now) {
        self.switch_to(now, PREVIOUS_RELEASE);
    }

    fn switch_to(&mut self, now: Now, release: u32) {
        // A node that has yet to receive the record would take its cluster for an old one.
        if !self.catch_up.done || !knows_objects(&self.store) || self.departure.has_left() {
            return;
        }
        let edits = ReleaseRecord::read(&self.store).switch_edits(release, now.wall_ms);
        if edits.is_empty() {
            return;
        }
        tracing::debug!(
            from = self.release(),
            to = release,
            reason = "no member runs an older one",
            "recording the release"
        );
        let key = self.store.next_incarnation(&record::name());
        let envelopes = self.edit_local(now, &key, &edits, "controller\tsystem:leader");
        self.push(&envelopes);
    }

    pub(super) fn step_reported(&mut self, now: Now, from: NodeId, step: DiskStep, requests_attestation: bool) {
        // The first frame on the link may have been dropped, and the step that it named is about to be forgotten.
        if requests_attestation || self.rollback.is_of_new_run(&from, step) {
            self.rollback.send_attestation(&self.election, &mut sender!(self), from);
        }
        self.rollback.record_peer_step(&self.store, &mut self.timers, now, from, step);
    }

    /// Handles a peer's attestation, which may show that this node's disk went back in time.
    pub(super) fn on_attestation(&mut self, now: Now, from: NodeId, attestation: PeerAttestation) {
        if self.rollback.check_attestation(now, from, attestation, &mut self.outbox, &mut self.timers) {
            self.election.handle(now, skein_election::ElectionInput::RolledBack { term: attestation.term });
            record_node_event(
                &self.config,
                &mut self.events,
                now,
                true,
                ("RolledBack", "disk"),
                ROLLBACK_NOTICE.to_owned(),
            );
            self.effects.push_back(Effect::Notice(ROLLBACK_NOTICE.to_owned()));
            self.replicas.is_due = true;
        }
    }

    /// Takes the vote back after a rollback if that is safe, and otherwise compares this node's state with more members.
    pub(super) fn try_to_regain_vote(&mut self, now: Now) {
        let unmatched = self.rollback.regain_vote(
            now,
            self.local_id,
            &self.store,
            &mut self.election,
            &mut self.outbox,
            &mut self.timers,
        );
        for peer in unmatched {
            if self.peers.linked.contains(&peer) {
                self.rollback.send_step(&mut sender!(self), peer, true);
                request_comparison(&self.store, &mut sender!(self), peer);
            }
        }
    }

    pub(super) fn begin_stopping(&mut self, now: Now, with_host: bool) {
        self.stopping.get_or_insert_default().note_stop(with_host);
        self.push_deferred();
        if with_host {
            self.agent.handle(now, agent::AgentInput::ShutDown);
            self.status.is_shutting_down = true;
            self.publish_status(now);
        } else if !self.is_restarting() {
            let movable = self.movable_pods(now);
            self.agent.handle(now, agent::AgentInput::StopFencedPods { movable });
            self.replicas.is_due = true;
        }
    }

    /// The uids of the pods here that another node could replace after this daemon's stop.
    fn movable_pods(&mut self, now: Now) -> BTreeSet<Arc<str>> {
        if self.agent.leases().pods().next().is_none() && self.agent.replica_fenced_slots().is_empty() {
            return BTreeSet::new();
        }
        let mut votes = self.votes();
        if shutdown_view!(self).what_to_give_up() == GivesUp::LeadershipAndVote {
            votes.weights.remove(&self.local_id);
        }
        drill::movable_pods(self.view(now), votes.weights, votes.claimants.into_iter().collect())
    }

    /// Tells the election what a stopping node gives up, which changes as peers stop too. Returns whether it has changed.
    pub(super) fn hand_over_roles(&mut self, now: Now) -> bool {
        if self.stopping.is_none() || self.departure.is_retiring() || self.departure.has_left() {
            return false;
        }
        let gives_up = shutdown_view!(self).what_to_give_up();
        let Some(input) = self.stopping.get_or_insert_default().give_up(gives_up) else { return false };
        self.election.handle(now, input);
        true
    }

    /// Checks that this node may admit others.
    ///
    /// # Errors
    /// When it is an observer.
    pub fn check_that_it_admits(&self) -> Result<(), MembershipError> {
        check_that_it_admits(self.local_id, &self.store)
    }

    /// A token for clients that is neither expired nor used up.
    ///
    /// # Errors
    /// When there is no such token, or it is for nodes.
    pub fn client_token(&self, now: Now, hash: &[u8; 32]) -> Result<KnownToken, MembershipError> {
        client_token(self.local_id, &self.store, self.catch_up.has_state(), now, hash)
    }

    /// All tokens that may have been used, including expired and exhausted ones, sorted by name.
    pub fn tokens(&self) -> Vec<KnownToken> {
        tokens(&self.store)
    }

    /// Responds to a join request, once the write that records the new member has an outcome.
    pub(super) fn reply_admitted(&mut self, id: RequestId, node: NodeId, outcome: Result<WriteReply, WriteError>) {
        reply_admitted(&self.store, &mut self.effects, id, node, outcome);
    }

    /// The members whose clones this node has rejected lately, each with the clone's address if that is known.
    pub fn rejected_clones(&self, now: Now) -> impl Iterator<Item = (NodeId, Option<IpAddr>)> {
        self.clones.rejected_clones(now)
    }

    /// The release that the cluster has switched to, as known here.
    pub fn release(&self) -> u32 {
        cluster_release(&self.store)
    }

    /// The features that both the cluster and this node have.
    pub fn features(&self) -> Features {
        cluster_features(&self.config, &self.store)
    }

    /// Whether a set of pods is so old that it keeps using the images that its nodes' engines have.
    pub fn predates_shared_images(&self, set: &ObjectKey) -> bool {
        predates_shared_images(&self.store, set)
    }

    /// The state's size and its limit here. `None`: it has no limit yet.
    pub fn state_size(&self) -> Option<StateSize> {
        state_size(&self.config, &self.store)
    }

    /// Whether the state has reached its limit here.
    pub fn is_state_full(&self) -> bool {
        is_state_full(&self.config, &self.store)
    }

    /// The members whose daemons were too old when they last connected, each with its version.
    pub fn outdated_peers(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.outdated.outdated_peers(&self.store)
    }

    /// Whether this node's volume replicas may be older than the records say.
    pub fn distrusts_replicas(&self) -> bool {
        self.rollback.distrusts_replicas()
    }

    /// The grace periods of the pods that a node which stops is waiting for.
    pub fn awaited_grace_periods(&self) -> Vec<Duration> {
        shutdown_view!(self).awaited_grace_periods()
    }

    /// Whether a daemon that stops without its machine is still ending pods, or releasing their volumes.
    pub fn is_ending_pods(&self) -> bool {
        shutdown_view!(self).is_ending_pods()
    }

    /// Whether another node's volume in use still depends on the replica here, and a majority could drop that replica (rule 6 of `shutdown.rs`).
    pub fn has_required_replica(&self) -> bool {
        shutdown_view!(self).has_required_replica()
    }

    /// What a node that stops is still waiting for, in words for its log.
    pub fn stop_waits_for(&self) -> Option<&'static str> {
        shutdown_view!(self).stop_waits_for()
    }
}
