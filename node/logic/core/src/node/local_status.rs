//! What this node publishes about itself: its status, its health, its devices and its Node object. Also reads other nodes' status.

use std::borrow::Cow;
use std::sync::Arc;

use skein_agent as agent;
use skein_crdt_state::{Kind, LeafEdit, NameKey, ObjectKey, Scalar};
use skein_model::devices::{DEVICES, Device, ReportedDevice};
use skein_model::health::{
    self, ComponentFault, FailureMode, MAX_VOLUMES, NodeComponent, NodeHealth, ResourcePressure,
};
use skein_model::objects::priority::{PRIORITY_CLASS_KIND, PriorityClasses};
use skein_model::retained::{self, ReportedReplica};
use skein_model::status::{ARCHITECTURES, CHECKUP, IMAGES, NodeEvent, NodeStatus, STORAGE};
use skein_primitives::injected::{self, InjectedBug};
use skein_primitives::{NodeId, Now};

use super::Node;
use super::config::has_api;
use super::lookups::reported_devices;

impl Node {
    pub(super) fn publish_status(&mut self, now: Now) {
        let body = self.status_report();
        self.publish(now, "node", &body);
    }

    fn status_report(&self) -> Vec<u8> {
        let mut status = Cow::Borrowed(&self.status);
        // Rule 4 of `membership/settings.rs`.
        if self.are_settings_pending() {
            status.to_mut().capacity.max_pods = 0;
        }
        postcard::to_vec(&*status).unwrap_or_default()
    }

    /// Reports the release that this node runs, after it has started as an earlier one so that it could still go back. `false`: it is too
    /// early.
    pub fn report_release(&mut self, now: Now, release: u32) -> bool {
        (self.config.protocol_version, self.status.protocol_version) = (release, release);
        let body = self.status_report();
        self.report_for_daemon(now, "node", &body)
    }

    /// Reports this node's ephemeral storage. `false`: it is too early.
    pub fn report_storage(&mut self, now: Now, bytes: u64) -> bool {
        self.report_for_daemon(now, STORAGE, &postcard::to_vec(&bytes).unwrap_or_default())
    }

    /// Reports what the daemon has found out, see [`CHECKUP`]. An unchanged one is not sent again. `false`: it is too early.
    pub fn report_checkup(&mut self, now: Now, json: &[u8]) -> bool {
        self.report_for_daemon(now, CHECKUP, json)
    }

    /// Reports this node's images, see [`IMAGES`] and [`ARCHITECTURES`]. `false`: it is too early.
    pub fn report_images(&mut self, now: Now, images: &[u8], architectures: &[u8]) -> bool {
        self.report_for_daemon(now, IMAGES, images) && self.report_for_daemon(now, ARCHITECTURES, architectures)
    }

    fn report_for_daemon(&mut self, now: Now, section: &str, body: &[u8]) -> bool {
        let may_publish = self.catch_up.done && !self.departure.has_left();
        if may_publish {
            self.publish(now, section, body);
            self.settle(now);
        }
        may_publish
    }

    /// Publishes the machine's new addresses to peers, users and the pods that start from now on.
    pub(super) fn moved(&mut self, now: Now, address: String, peers: Vec<String>, api: String) {
        if address != self.config.address {
            self.surroundings.forget_neighbours();
        }
        self.agent.moved(&address, api.parse().ok().filter(|_| has_api(&self.config)));
        (self.config.address, self.config.peer_addresses, self.config.api_address) = (address, peers, api);
        self.status.address.clone_from(&self.config.address);
        self.status.peer_addresses.clone_from(&self.config.peer_addresses);
        self.status.api_address.clone_from(&self.config.api_address);
        self.publish_status(now);
    }

    /// Another node's status changed; its bids affect slots.
    pub(super) fn node_reported(&mut self, now: Now, node: NodeId) {
        // A former member has no bids.
        let report = self.store.report(&node, "node").filter(|_| self.store.members().is_active(&node));
        let status = report.and_then(|report| postcard::from_bytes::<NodeStatus>(&report.body).ok());
        if let Some(status) = &status {
            self.outdated.check_release_of(
                &self.store,
                self.election.leadership(),
                &mut self.events,
                now,
                node,
                status,
            );
        }
        self.note_member(now, node, status.as_ref());
        let bids = status.map(|status| status.bids).unwrap_or_default();
        let before = self.bids_by_node.get(&node).cloned().unwrap_or_default();
        if bids == before {
            return;
        }
        let slots = before.symmetric_difference(&bids).map(|bid| bid.slot.clone()).collect();
        self.bids_by_node.insert(node, bids);
        self.bids = skein_model::slot::Bids::default();
        for (node, bids) in &self.bids_by_node {
            self.bids.add(*node, bids.iter().cloned());
        }
        self.refresh_slots(now, &slots);
    }

    /// Ensures that this node's Node object exists and names it. Waits for the initial sync, or it might write to a deleted incarnation.
    pub(super) fn ensure_node_object(&mut self, now: Now) {
        let name = NameKey::root(&Kind::new("Node"), &self.config.name);
        let is_ready =
            self.catch_up.done && !self.departure.has_left() && self.store.members().is_active(&self.local_id);
        if !is_ready || self.store.current_incarnation(&name).is_some() {
            return;
        }
        let key = self.store.next_incarnation(&name);
        let provider = format!("skein://{}", self.local_id);
        let edits = [LeafEdit::set("spec.providerID", Scalar::str(&provider))];
        let envelopes = self.edit_local(now, &key, &edits, "agent\tsystem:node");
        self.push(&envelopes);
    }

    /// Takes the devices that the daemon has found. `false`: it is too early to report them, so call [`Node::report_devices`] later.
    pub fn found_devices(&mut self, now: Now, devices: Vec<Device>) -> bool {
        self.agent.handle(now, skein_agent::AgentInput::Devices(devices));
        self.report_devices(now)
    }

    /// Reports the devices. `false`: it is too early.
    pub fn report_devices(&mut self, now: Now) -> bool {
        let is_published = self.publish_devices(now);
        self.settle(now);
        is_published
    }

    /// A node without devices reports that too: the leader moves no pod away from one that has not reported.
    pub(super) fn publish_devices(&mut self, now: Now) -> bool {
        let is_member = self.catch_up.done && !self.departure.has_left();
        if !is_member || !self.agent.has_listed() {
            return false;
        }
        let Ok(body) = serde_json::to_vec(self.agent.listed_devices()) else { return false };
        self.publish(now, DEVICES, &body);
        true
    }

    /// What this node has found out about itself.
    pub fn health(&self) -> &NodeHealth {
        &self.health.current
    }

    /// Whether its engine does not answer.
    pub fn lacks_engine(&self) -> bool {
        self.agent.engine_problem().is_some()
    }

    /// Has the agent evict a pod, if that would help.
    pub(super) fn relieve(&mut self, now: Now, scarcity: ResourcePressure) {
        let priorities =
            PriorityClasses::from_classes(self.store.live(&Kind::new(PRIORITY_CLASS_KIND)).map(Arc::as_ref));
        self.agent.handle(now, agent::AgentInput::Scarce(scarcity, priorities));
    }

    /// Brings the report up to date. Returns whether anything has changed.
    pub(super) fn update_health(&mut self, now: Now) -> bool {
        let core_findings = self.local_findings();
        let fitness = NodeHealth {
            faults: self.health.faults(&mut self.timers, now.mono, core_findings),
            free_bytes: self.health.free_bytes(),
            failing_volumes: self.replicas.failing.iter().take(MAX_VOLUMES).map(ToString::to_string).collect(),
            failed_volumes: self.replicas.failed.iter().take(MAX_VOLUMES).map(ToString::to_string).collect(),
        };
        let mut has_changed = self.health.notify_agent_of_health(&mut self.agent, now, &fitness);
        if fitness != self.health.current {
            self.health.report_new_faults(&self.config, &mut self.events, now, &fitness);
            self.health.replace(fitness);
            self.notify_election_of_disk(now);
            self.replicas.is_due = true;
            has_changed = true;
        }
        let may_publish =
            self.catch_up.done && !self.departure.has_left() && !injected::is(InjectedBug::UnhealthyNodeIsSilent);
        if may_publish && let Some(body) = self.health.take_report() {
            // A healthy node publishes nothing, except to retract an earlier report.
            if !body.is_empty() || self.store.report(&self.local_id, health::REPORT_SECTION).is_some() {
                self.publish(now, health::REPORT_SECTION, &body);
                has_changed = true;
            }
        }
        has_changed
    }

    /// A leader that cannot write decides nothing, so it must make way.
    pub(super) fn notify_election_of_disk(&mut self, now: Now) {
        let failure = self.health.current.failure_of(NodeComponent::StateDisk);
        let is_hung = failure.is_some_and(|fault| fault.failure == FailureMode::Hung);
        let is_failing = is_hung || self.outbox.rejection().is_some();
        self.outbox.is_stall_reported = self.outbox.is_stalled(now.mono);
        let has_failed = (is_failing && failure.is_some()) || self.outbox.is_stall_reported;
        self.election.handle(now, skein_election::ElectionInput::DiskFailing(is_failing));
        self.election.handle(now, skein_election::ElectionInput::DiskFailed(has_failed));
    }

    /// What the core knows without a trial.
    fn local_findings(&self) -> impl Iterator<Item = ComponentFault> + use<> {
        let fault = |part, failure, message: String| ComponentFault { part, failure, message };
        let engine = self
            .agent
            .engine_problem()
            .map(|reason| fault(NodeComponent::Engine, FailureMode::Absent, reason.to_owned()));
        let state = self.outbox.rejection().map(|reason| {
            fault(
                NodeComponent::StateDisk,
                FailureMode::Refusing,
                format!("the disk of its data directory takes no writes: {reason}"),
            )
        });
        let copies = self.replicas.is_disk_full.then(|| {
            fault(NodeComponent::VolumeDisk, FailureMode::Full, "the disk of its replicated volumes is full".to_owned())
        });
        let network = self.network.is_tunnel_cut_off(self.local_id, &self.peers).then(|| {
            fault(NodeComponent::Network, FailureMode::Refusing, "its pod network reaches no other machine".to_owned())
        });
        [engine, state, copies, network].into_iter().flatten()
    }

    /// Reports the replicas whose containers this node has. `false`: the node has not caught up with its peers, or has left.
    pub fn report_retained(&mut self, now: Now, replicas: &[ReportedReplica]) -> bool {
        // An empty body retracts the section. Strings and numbers always serialize.
        let body = if replicas.is_empty() { Vec::new() } else { postcard::to_vec(replicas).unwrap_or_default() };
        self.report_for_daemon(now, retained::REPORT_SECTION, &body)
    }

    /// Emits the event that says where a workload's replaced container is.
    pub fn report_replaced_container(&mut self, now: Now, workload: &ObjectKey, message: String) {
        self.events.record(NodeEvent {
            kind: workload.kind().to_string(),
            namespace: workload.namespace().unwrap_or_default().to_owned(),
            name: workload.name().to_owned(),
            uid: workload.uid(&self.config.cluster).to_string(),
            warning: false,
            reason: "ContainerReplaced".into(),
            message,
            source: "agent".into(),
            first_ms: now.wall_ms,
            last_ms: now.wall_ms,
            count: 1,
        });
        self.settle(now);
    }

    /// The devices of all machines that are up, each with its machine's name.
    pub fn devices(&self) -> Vec<(String, ReportedDevice)> {
        reported_devices(self.local_id, &self.store, &self.peers)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_crdt_state::exchange::ExchangeMessage;

    use super::*;
    use crate::node::Input;
    use crate::node::fixture::{TOKEN, TestNode, now};

    #[test]
    fn a_node_with_the_name_of_one_that_left_loses_no_edit_by_that() {
        let mut founder = TestNode::founder(9, "member");
        let member_records = founder.respond(1, "n1", TOKEN).unwrap();
        let name = NameKey::root(&Kind::new("Node"), "n1");
        let deletions = [1, 2].map(|incarnation| {
            let edit = LeafEdit::set("spec.providerID", Scalar::str("skein://another"));
            founder.node.store.edit(now(0), &name.with_incarnation(incarnation), &[edit], "m").unwrap();
            founder.node.store.delete(now(0), &name.with_incarnation(incarnation)).unwrap()
        });
        let [_, deletion] = deletions;
        let rows =
            member_records.iter().map(|envelope| ("members".to_owned(), envelope.digest().to_vec(), envelope.encode()));
        let mut host = TestNode::start(1, rows.collect());
        host.node.store.exchange(now(1), ExchangeMessage::Give { envelopes: vec![deletion], response: true });
        host.node.settle(now(1));
        host.node.handle(now(3000), Input::Timeout);
        assert_eq!(host.node.store.current_incarnation(&name), Some(name.with_incarnation(3)));
        assert!(host.node.events.recent().iter().all(|event| event.source != "state"), "nothing is lost or made again");
    }

    #[test]
    fn a_node_with_other_addresses_tells_its_peers_and_users() {
        let mut host = TestNode::founder(9, "member");
        let [address, peer, api] = ["10.9.0.7", "/ip4/10.9.0.7/tcp/7500", "10.9.0.7:7443"].map(str::to_owned);
        host.input(Input::Addresses { address: address.clone(), peers: vec![peer.clone()], api: api.clone() });
        let report = host.node.store.report(&host.node.local_id, "node").unwrap();
        let reported: NodeStatus = postcard::from_bytes(&report.body).unwrap();
        assert_eq!((reported.address, reported.peer_addresses, reported.api_address), (address, vec![peer], api));
    }
}
