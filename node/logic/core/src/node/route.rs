//! The node's event loop: dispatches each input, frame and timer, and passes each part's outputs to the other parts.
//!
//! [`Node::handle`] takes one input in these steps:
//!
//! 1. [`Node::route`] gives the input to the part that it is for. Frames from peers and timers are dispatched further by their kind.
//! 2. [`Node::settle`] then polls the failure detector, the election, the agent and the store, until none has output. Every change to the
//!    store passes through [`Node::handle_store_output`], whether a client, a controller or a peer made it.
//! 3. `settle` ends by handing all new records to the disk as one batch.
//!
//! The order of the calls in this file is the order of the node's effects, which the simulator's traces depend on.

use std::collections::BTreeSet;

use skein_agent as agent;
use skein_crdt_state::StoreChange;
use skein_crdt_state::exchange::ExchangeMessage;
use skein_crdt_state::store::is_proposal_record;
use skein_election::{self as election, ElectionInput as ToElection};
use skein_gossip::ProtocolViolation;
use skein_gossip::membership::{self, MembershipInput as ToMembership};
use skein_model::objects::NODE_KIND;
use skein_model::paths::PATHS;
use skein_model::reachability;
use skein_model::request::WriteError;
use skein_primitives::{NodeId, Now};

use super::events::record_lost_edit;
use super::logging::{log_leadership, log_membership};
use super::membership::departure::Departure;
use super::membership::join::send_removal_proof;
use super::pods::daemon_sets::concerns_daemons;
use super::pods::duplicates::report_duplicates;
use super::replication::bundle;
use super::replication::deferred::peer_defers;
use super::replication::report_freshness::send_reports;
use super::storage::meta;
use super::storage::trash::{note_partition, note_suspect};
use super::writes::decision;
use super::writes::durability::PendingWrites;
use super::{Effect, Frame, Input, MAX_CONTROL_BYTES, Node, NodeTimer};

/// The most routing rounds per input; the rest waits for the next deadline. Only a bug that loops reaches it.
const MAX_ROUNDS: usize = 64;

/// The error returned after leaving or removal.
const NO_LONGER_MEMBER: &str = "this node does not belong to the cluster any more; ask another member";

impl Node {
    pub(super) fn route(&mut self, now: Now, input: Input) {
        if self.departure.has_left() && !self.is_handled_after_leaving(&input) {
            return self.reject_after_leaving(now, &input);
        }
        match input {
            Input::LinkUp(peer) => self.on_link_up(now, peer),
            Input::LinkDown(peer) => self.on_link_down(now, peer),
            Input::LinkSuspect(peer) => self.effects.push_back(Effect::Dial(peer)),
            Input::Measured(peer, link) => {
                self.surroundings.measured(peer, &link);
                self.link_measured(now, peer, link);
            }
            Input::DialledAt(address) => self.paths.dialled_at(&mut self.timers, now, address),
            Input::Frame { from, bytes } => self.on_bytes(now, from, &bytes),
            Input::Write(id, request) => self.take_writes(now, vec![(id, *request)]),
            Input::Writes(writes) => self.take_writes(now, writes),
            Input::Admit(id, request) => self.admit(now, id, &request),
            Input::Unwelcome(peer) => {
                self.introductions.on_rejected(self.local_id, &self.store, &self.peers, &mut self.effects, now, peer);
            }
            Input::PeerOutdated(member, version) => {
                self.outdated.peer_outdated(&self.store, &mut self.effects, &mut self.events, now, member, version);
            }
            Input::CloneRejected(member, address) => {
                self.clones.clone_rejected(&self.store, &mut self.effects, &mut self.events, now, member, address);
            }
            Input::Introduced { id, stranger, proof } => self.introduced(now, id, stranger, &proof),
            Input::IntroductionReply { peer, proof } => self.on_introduction_reply(now, peer, &proof),
            Input::Leave(id) => self.leave(now, id),
            Input::Keys { keyring, ca_certificate } => self.hold_keys(now, keyring, ca_certificate),
            Input::Rotate(id, epoch, lapse_ms) => self.rotate(now, id, epoch, lapse_ms),
            Input::Runtime(event) => self.on_runtime_event(now, event),
            Input::Addresses { address, peers, api } => self.moved(now, address, peers, api),
            Input::Network(host) => self.host_network(now, host),
            Input::TunnelsBlocked(addresses) => self.tunnels_blocked(now, &addresses),
            Input::TunnelsProbed(tunnels) => self.tunnels_probed(now, tunnels),
            Input::PortsClosed(closed) => self.ports_closed(now, closed),
            Input::Duplicate(duplicate) => self.address_duplicated(now, duplicate),
            Input::TunnelPeers(peers) => self.network.restore_far_peers(peers),
            Input::EarlierPolicies(policies) => self.network.earlier_policies = policies,
            Input::TunnelPaths(ways) => self.tunnel_paths(now, &ways),
            Input::NetworkObserved(observed) => self.network_observed(now, observed),
            Input::LinkedAt(peer, address) => self.linked_at(now, peer, address),
            Input::SignAgain => self.agent.handle(now, agent::AgentInput::SignAgain),
            Input::Witness(reply) => {
                self.vote.witness_replied(self.local_id, &mut self.election, &mut self.effects, now, reply);
            }
            Input::DeclareOffline(node) => self.declare_offline(now, &node),
            Input::Fences(fences) => self.restore_fences(now, fences),
            Input::FencesInForce(are_in_force) => self.fences_confirmed(now, are_in_force),
            Input::Restarting => self.begin_restart(now),
            Input::Replicas(inventory) => self.replicas.on_inventory(*inventory),
            Input::Findings(findings) => self.health.note_findings(*findings),
            Input::Scarce(scarcity) => self.relieve(now, *scarcity),
            Input::Slept => self.slept(now),
            Input::Stopping => self.begin_stopping(now, false),
            Input::ShuttingDown => self.begin_stopping(now, true),
            Input::Persisted(batch) => self.persisted(now, batch),
            Input::PersistFailed(batch, reason) => self.persist_failed(now, batch, &reason),
            Input::Timeout => self.timeout(now),
        }
    }

    /// Routes outputs between the state machines until all are idle.
    pub(super) fn settle(&mut self, now: Now) {
        for _ in 0..MAX_ROUNDS {
            let mut quiet = true;
            // Batch liveness changes: each costs every node a scan of all members.
            let mut aliveness = false;
            while let Some(output) = self.membership.poll_output() {
                aliveness |=
                    matches!(output, membership::MembershipOutput::Alive(_) | membership::MembershipOutput::Down(_));
                self.handle_membership_output(now, output);
                quiet = false;
            }
            if aliveness {
                self.aliveness_changed_soon(now);
            }
            while let Some(output) = self.election.poll_output() {
                self.handle_election_output(now, output);
                quiet = false;
            }
            while let Some(output) = self.agent.poll_output() {
                self.handle_agent_output(now, output);
                quiet = false;
            }
            let changes = self.store.drain_changes();
            if !changes.is_empty() {
                self.handle_store_output(now, &changes);
                quiet = false;
            }
            if let Some(events) = self.events.take_report() {
                self.publish(now, "events", &events);
                quiet = false;
            }
            quiet &= !self.note_sole_member(now);
            quiet &= !self.step_restarts(now);
            quiet &= !self.grant_leases(now);
            quiet &= !self.step_replicas(now);
            quiet &= !self.update_health(now);
            quiet &= !self.step_votes(now);
            quiet &= !self.hand_over_roles(now);
            quiet &= !self.try_depart(now, Departure::depart_when_ready);
            if quiet {
                break;
            }
        }
        self.decisions.send_replies(&mut self.effects);
        self.persist(now);
    }

    fn on_link_up(&mut self, now: Now, peer: NodeId) {
        self.peers.linked.insert(peer);
        self.rollback.on_link_up(&self.election, &mut sender!(self), &mut self.timers, now, peer);
        self.surroundings.linked(now, peer);
        self.introductions.welcome(&peer);
        self.outdated.link_up(&peer);
        self.membership.handle(now, ToMembership::LinkUp(peer));
        self.anti_entropy.exchange_over_new_link(&self.store, &mut sender!(self), peer);
        self.compare_to_catch_up(now, peer);
        self.reach.on_reachable(&mut sender!(self), peer);
    }

    fn on_link_down(&mut self, now: Now, peer: NodeId) {
        self.peers.linked.remove(&peer);
        self.departure.hand_off().forget(&peer);
        self.end_resync_with(now, peer);
        self.out_of_reach(now, peer);
        self.decisions.decider_unlinked(peer);
        self.paths.link_lost(&mut self.timers, now, &peer);
        self.membership.handle(now, ToMembership::LinkDown(peer));
    }

    /// Handles one frame, or a bundle of frames whose decisions share a signature.
    fn on_bytes(&mut self, now: Now, from: NodeId, bytes: &[u8]) {
        match bundle::split(bytes) {
            Some(frames) => {
                self.decide_together(now, |node| frames.iter().for_each(|frame| node.frame(now, from, frame)));
            }
            None => self.frame(now, from, bytes),
        }
    }

    /// Dispatches a peer's frame. The transport has authenticated `from`.
    fn frame(&mut self, now: Now, from: NodeId, bytes: &[u8]) {
        if !self.store.members().is_active(&from) {
            return self.handle_leaver(from, bytes);
        }
        // A node that has left only waits for the acknowledgement of its departure.
        if self.departure.has_left() && !matches!(postcard::from_bytes::<Frame>(bytes), Ok(Frame::Stored { .. })) {
            return;
        }
        let Ok((frame, [])) = postcard::take_from_bytes::<Frame>(bytes) else {
            return self.offence(from, ProtocolViolation::Unreadable, "a frame that cannot be read");
        };
        let before = self.peers.last_seen.insert(from, now.mono);
        self.surroundings.observe(now, from, before);
        self.links.forget_vouches(&from);
        match frame.unwrapped() {
            Frame::Membership(bytes) => self.membership_frame(now, from, bytes),
            Frame::Election(bytes) => {
                if let Some((offence, description)) = self.election.offence_in(&bytes) {
                    return self.offence(from, offence, description);
                }
                self.election.handle(now, ToElection::Frame { from, bytes });
            }
            // A slow disk must not fill the memory. Anti-entropy brings these changes again.
            Frame::Exchange(ExchangeMessage::Give { .. }) | Frame::Push { .. }
                if bytes.len() > MAX_CONTROL_BYTES && self.outbox.is_backlogged() => {}
            Frame::Exchange(message) => self.exchange(now, from, message),
            Frame::Push { envelopes, token, pass_to } => self.pushed(now, from, &envelopes, token, &pass_to),
            Frame::Stored { token } => self.stored(now, from, token),
            Frame::Decide(ask) => {
                self.with_decisions(|decisions, cx| decisions.handle_decision_request(cx, now, from, *ask));
            }
            Frame::Decided { token, verdict, news } => {
                self.with_decisions(|decisions, cx| decisions.decided(cx, now, from, token, verdict, &news));
            }
            Frame::Accept(decision) => self.with_decisions(|_, cx| decision::accept(cx, now, from, &decision)),
            Frame::Accepted { token } => self.with_durability(now, |pending, cx| pending.accepted(cx, from, token)),
            Frame::Stale { token } => self.with_durability(now, |pending, cx| pending.stale(cx, from, token)),
            Frame::QuorumRead { token, term, name, heads } => {
                self.with_decisions(|_, cx| decision::on_quorum_read(cx, from, (token, term), &name, &heads));
            }
            Frame::QuorumReadReply { token, known } => {
                self.with_decisions(|decisions, cx| decisions.quorum_read_done(cx, now, from, token, &known));
            }
            Frame::Compare { at, known } => {
                self.with_decisions(|decisions, cx| decisions.handle_compare_request(cx, from, at, &known));
            }
            Frame::DecisionsMatch { at, whole } => {
                self.election.handle(now, ToElection::DecisionsMatch { peer: from, at, whole });
            }
            Frame::LeaseRequest(request) => self.leases_requested(now, from, &request),
            Frame::ThawRequest(request) => self.thaw_requested(now, from, request),
            Frame::LeaseGrant(grant) => self.agent.handle(now, agent::AgentInput::Granted(grant)),
            Frame::Step { step, requests_attestation } => self.step_reported(now, from, step, requests_attestation),
            Frame::Attestation(attestation) => self.on_attestation(now, from, attestation),
            Frame::Reserve { keys } => self.reservations_requested(now, from, &keys),
            Frame::Reserved { responses } => self.on_reservation_replies(now, from, &responses),
            Frame::Release { keys } => self.reservations.on_released(from, &keys),
            Frame::Deferring { has_backlog } => peer_defers(&self.peers, &mut self.timers, now, from, has_backlog),
            Frame::Bundle => self.offence(from, ProtocolViolation::Unreadable, "a bundle within a bundle"),
            Frame::RequestReports => send_reports(self.local_id, &self.store, &mut sender!(self), from),
            Frame::Reports { envelopes, last } => self.on_reports(now, from, envelopes, last),
        }
    }

    fn membership_frame(&mut self, now: Now, from: NodeId, bytes: Vec<u8>) {
        let before = self.membership.counters();
        self.membership.handle(now, ToMembership::Frame { from, bytes });
        let after = self.membership.counters();
        if after.forged > before.forged {
            self.offence(
                from,
                ProtocolViolation::ForgedAuthor,
                "a frame of the failure detector in another node's name",
            );
        } else if after.malformed > before.malformed {
            self.offence(from, ProtocolViolation::Unreadable, "a frame of the failure detector that cannot be read");
        }
    }

    fn offence(&mut self, peer: NodeId, offence: ProtocolViolation, description: &str) {
        self.effects.push_back(Effect::Offence { peer, offence, what: description.into() });
    }

    /// Fires every timer that is due.
    fn timeout(&mut self, now: Now) {
        let due = |deadline: Option<skein_primitives::Instant>| deadline.is_some_and(|at| at <= now.mono);
        if due(self.membership.poll_timeout()) {
            self.membership.handle(now, ToMembership::Timeout);
        }
        if due(self.election.poll_timeout()) {
            self.election.handle(now, ToElection::Timeout);
        }
        if due(self.agent.poll_timeout()) {
            self.agent.handle(now, agent::AgentInput::Timeout);
        }
        if due(self.deferred.due()) {
            self.push_deferred();
        }
        self.watch_links(now);
        while let Some(wait) = self.timers.pop_due(now.mono) {
            match wait {
                NodeTimer::Exchange => self.exchange_with_somebody(now),
                NodeTimer::Aliveness => self.aliveness_changed(now),
                NodeTimer::Members => self.members_changed(now),
                NodeTimer::Reports => self.push_reports(now),
                NodeTimer::Disk => self.retry_disk(),
                NodeTimer::DiskStall => self.notify_election_of_disk(now),
                NodeTimer::Reconcile => self.reconcile(now),
                NodeTimer::Durable(token) => self.durable_late(now, token),
                NodeTimer::Decision(token) => self.with_decisions(|decisions, cx| decisions.consult(cx, now, token)),
                NodeTimer::QuorumRead(token) => {
                    self.with_decisions(|decisions, cx| decisions.quorum_read(cx, now, token));
                }
                NodeTimer::Proposals => self.with_decisions(|decisions, cx| decisions.finish_proposals(cx, now)),
                NodeTimer::Reservations => self.on_reservation_timer(now),
                NodeTimer::Deferred(peer) => self.spread_for(peer),
                NodeTimer::Sample(peer) => {
                    self.sampling.request_sample(&self.store, &self.peers, &mut sender!(self), now, peer);
                }
                NodeTimer::Project => self.project_due(now),
                NodeTimer::Recreation => self.recreations_due(now),
                NodeTimer::Handover => self.check_handovers(now),
                NodeTimer::Writers => self.recheck_writers(now),
                NodeTimer::CatchUp => self.waited_to_catch_up(now),
                NodeTimer::Reseal => self.reseal(now),
                NodeTimer::Depart => self.depart_or_stay(now),
                NodeTimer::Network => self.plan_network(now),
                NodeTimer::Paths => self.report_paths(now),
                NodeTimer::Site => self.update_sites(now),
                NodeTimer::Daemons => self.run_daemons(now),
                NodeTimer::Replicas => self.replicas.is_due = true,
                NodeTimer::Trash => self.trash_is_due(now),
                // These timers only wake the node: `settle` and `pace` check the corresponding components after every input.
                NodeTimer::Health | NodeTimer::Restarts | NodeTimer::Group | NodeTimer::Witness => {}
                NodeTimer::ReportStep => {
                    self.rollback.report_step(
                        self.local_id,
                        self.election.leadership(),
                        &self.peers,
                        &mut sender!(self),
                    );
                }
                NodeTimer::SaveSeen => self.rollback.is_save_due = true,
                NodeTimer::RegainVote => self.try_to_regain_vote(now),
            }
        }
    }

    /// Handles an output of the failure detector.
    fn handle_membership_output(&mut self, now: Now, output: membership::MembershipOutput) {
        log_membership(&self.store, &self.peers, now, &output);
        match output {
            membership::MembershipOutput::Send { to, bytes } => self.send(to, &Frame::Membership(bytes), None),
            membership::MembershipOutput::Alive(peer) => {
                self.peers.seen_ms.insert(peer, now.wall_ms);
                note_partition(&self.store, &mut self.trash, now, peer, true);
            }
            membership::MembershipOutput::Down(peer) => {
                note_partition(&self.store, &mut self.trash, now, peer, false);
                self.peers.seen_ms.insert(peer, now.wall_ms);
                self.surroundings.declared_down(now, peer);
                self.links.forget_vouches(&peer);
                self.out_of_reach(now, peer);
            }
            membership::MembershipOutput::Suspect(peer) => note_suspect(&self.peers, &mut self.trash, now, peer),
            membership::MembershipOutput::Vouched { peer, by } => self.vouched(now, peer, by),
            membership::MembershipOutput::Dial(peer) => self.effects.push_back(Effect::Dial(peer)),
        }
    }

    fn handle_election_output(&mut self, now: Now, output: election::ElectionOutput) {
        match output {
            election::ElectionOutput::Send { to, bytes, after } => {
                // A vote must be on disk before a peer hears of it.
                let after =
                    after.map(|seq| self.election_batches.get(&seq).copied().unwrap_or(self.outbox.coming_batch()));
                let after = after.filter(|batch| *batch > self.outbox.on_disk());
                self.send(to, &Frame::Election(bytes), after);
            }
            election::ElectionOutput::Persist { seq, record } => {
                self.outbox.add([meta::vote_row(&record)]);
                self.election_batches.insert(seq, self.outbox.coming_batch());
            }
            election::ElectionOutput::Compare { peer, at } => self.compare_decisions(now, peer, at),
            election::ElectionOutput::Changed(leadership) => {
                log_leadership(&self.store, &leadership);
                self.majority.note(now, leadership.quorate);
                self.vote.is_due = true;
                if leadership.local && leadership.quorate {
                    decision::request_proposal_completion(&mut self.timers, now);
                }
                self.effects.push_back(Effect::Leadership(leadership));
                self.leadership_changed(now);
                self.request_plan(now);
                self.with_durability(now, PendingWrites::leadership_lost);
                self.with_decisions(|decisions, cx| decisions.deciders_changed(cx, now));
            }
        }
    }

    pub(super) fn handle_agent_output(&mut self, now: Now, output: agent::AgentOutput) {
        self.replicas.is_due = true;
        match output {
            agent::AgentOutput::Act(action) => self.effects.push_back(Effect::Act(action)),
            agent::AgentOutput::Network(network) => self.pod_network(now, network),
            agent::AgentOutput::PodReport { uid, status } => {
                status.iter().for_each(|status| self.note_finished(now, &uid, status));
                let body = status.map(|status| postcard::to_vec(&status).unwrap_or_default()).unwrap_or_default();
                self.publish(now, &format!("pod/{uid}"), &body);
            }
            agent::AgentOutput::LeaseRequest(request) => self.request_leases(now, request),
            agent::AgentOutput::ThawRequest(request) => self.request_thaw(now, request),
            agent::AgentOutput::Fences(fences) => self.effects.push_back(Effect::Fences(fences)),
            agent::AgentOutput::Bids(bids) => {
                report_duplicates(self.local_id, &self.store, &self.agent, &self.status, &mut self.events, now, &bids);
                self.status.bids = bids;
                self.publish_status(now);
            }
            agent::AgentOutput::Event(event) => self.events.record(event),
            agent::AgentOutput::SlotRequest(slot) => self.refresh_slots(now, &[slot].into()),
            agent::AgentOutput::Devices => _ = self.publish_devices(now),
            agent::AgentOutput::Capacity(capacity) => {
                self.status.capacity = capacity;
                self.publish_status(now);
            }
        }
    }

    /// Tells every part of changes to the store.
    fn handle_store_output(&mut self, now: Now, changes: &BTreeSet<StoreChange>) {
        self.view_cache.note(changes);
        // First, so that what a merge discards is saved in the same disk batch.
        self.fill_trash(now, changes);
        self.review_changes(now, changes);
        for change in changes {
            match change {
                StoreChange::Members => self.members_changed_soon(now),
                StoreChange::Report(node, section) if &**section == "node" => self.node_reported(now, *node),
                StoreChange::Report(node, section) if &**section == PATHS => self.paths_reported(now, *node),
                StoreChange::Report(node, section) if &**section == reachability::REPORT_SECTION => {
                    self.reachability_reported(now, *node);
                }
                StoreChange::Object(key) if key.kind().as_str() == NODE_KIND => {
                    self.sync_settings(now);
                    self.paths_changed(now);
                }
                StoreChange::Object(key) if key.kind().as_str() == skein_model::release::record::KIND => {
                    self.record_cutovers(now);
                }
                StoreChange::Object(key) if is_proposal_record(key) && self.leadership().local => {
                    decision::request_proposal_completion(&mut self.timers, now);
                }
                StoreChange::EditLost(key, by) => record_lost_edit(&self.store, &mut self.events, now, key, by),
                StoreChange::Epochs => self.epochs_changed(now),
                StoreChange::Report(..) | StoreChange::Object(_) => {}
            }
        }
        self.clones.detect_clone(
            self.local_id,
            &mut self.store,
            &self.status,
            &mut self.effects,
            &mut self.events,
            now,
        );
        self.queue_recreations(now);
        // The replicas come before the pods, whose inputs include the state of their volumes.
        self.replicas.on_store_changed(&self.store, changes);
        self.vote.on_store_changed(changes);
        self.refresh_pods(now, changes);
        if concerns_daemons(self.local_id, &self.store, changes) {
            self.run_daemons(now);
        }
        if self.handovers.is_affected_by(changes) {
            self.check_handovers(now);
        }
        // Before the network, which is planned from the projection.
        self.project(now, changes);
        self.network_store_changed(now, changes);
        self.sampling.rate.note(
            now.mono,
            changes.iter().filter(|store_change| matches!(store_change, StoreChange::Object(_))).count(),
        );
        if self.leadership().local && self.change_filter.need_plan(&self.store, changes) {
            self.request_reconcile(now);
        }
        self.request_reseal(now);
        self.fold_tombstones(now, changes);
    }

    /// After leaving, a node handles only inputs needed to persist its departure and stop its pods.
    fn is_handled_after_leaving(&self, input: &Input) -> bool {
        matches!(
            input,
            Input::Persisted(_)
                | Input::PersistFailed(..)
                | Input::Runtime(_)
                | Input::Fences(_)
                | Input::Replicas(_)
                | Input::Timeout
                | Input::Frame { .. }
        )
    }

    fn reject_after_leaving(&mut self, now: Now, input: &Input) {
        match *input {
            Input::Write(id, _) => self.effects.push_back(Effect::Written(id, Err(WriteError::Left))),
            Input::Writes(ref writes) => {
                self.effects.extend(writes.iter().map(|(id, _)| Effect::Written(*id, Err(WriteError::Left))));
            }
            Input::Admit(id, _) => {
                let reason = skein_model::request::MembershipError::Unavailable(NO_LONGER_MEMBER.into());
                self.effects.push_back(Effect::Admitted(id, Err(reason)));
            }
            Input::Introduced { id, .. } => {
                let reason = skein_model::request::MembershipError::Unavailable(NO_LONGER_MEMBER.into());
                self.effects.push_back(Effect::IntroductionReply(id, Err(reason)));
            }
            Input::Rotate(id, ..) => {
                self.effects.push_back(Effect::Rotated(id, Err(skein_model::request::RotateError::Left)));
            }
            Input::Leave(id) => self.leave_again(now, id),
            // Track the link only to send the departure.
            Input::LinkUp(peer) => {
                self.peers.linked.insert(peer);
                send_removal_proof(self.local_id, &self.store, &mut sender!(self), peer);
            }
            Input::LinkDown(peer) => drop(self.peers.linked.remove(&peer)),
            _ => {}
        }
    }
}
