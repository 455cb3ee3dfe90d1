//! The node state machine: inputs enter through [`Node::handle`], effects leave through [`Node::poll_effect`].
//!
//! The same code runs in the daemon and in the simulator.
//!
//! A [`Node`] is made of parts. A part owns its fields, takes what else it needs as arguments or as a small context of borrows, and never
//! sees the node. The `impl Node` blocks are the glue between parts: `route.rs` dispatches inputs, and the top file of each subject, such
//! as `writes.rs`, calls the parts in its directory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use skein_agent::Agent;
use skein_control::controllers::ControllerState;
use skein_control::view::ViewCache;
use skein_crdt_state::Store;
use skein_crdt_state::store::CorruptRecord;
use skein_election::Election;
use skein_gossip::membership::Membership;
use skein_model::lease::LeaseGrantor;
use skein_model::slot::Bids;
use skein_model::status::NodeStatus;
use skein_primitives::delays::SchedulingDelays;
use skein_primitives::{Instant, NodeId, Now, Rng, Timers, injected, random};

use crate::projection::Projection;

/// Borrows a `Sender` from a node. Unlike a method, a macro leaves the node's other fields free to borrow.
macro_rules! sender {
    ($node:expr) => {
        $crate::node::replication::sender::EffectSender::new(
            $node.local_id,
            &$node.peers,
            &$node.outbox,
            $node.departure.leave_request().is_some(),
            &mut $node.deferred,
            &mut $node.rng,
            &mut $node.effects,
        )
    };
}

#[cfg(test)]
mod budgets;
mod config;
mod conflicts;
mod events;
#[cfg(test)]
mod fixture;
mod frame;
mod health;
mod inspect;
mod interface;
mod keys;
mod leadership;
mod local_status;
mod logging;
mod lookups;
mod membership;
mod network;
mod pods;
mod queries;
mod rendering;
mod replication;
mod route;
mod start;
mod storage;
mod timer;
mod token;
mod volumes;
mod writes;

pub use config::{NodeConfig, StartError};
pub(crate) use frame::Frame;
pub use inspect::{FrameSummary, decision_request_frame, inspect, push_frame};
pub use interface::{Effect, Input, Lane, MAX_CONTROL_BYTES};
pub use membership::credentials::{MAX_CREDENTIALS_BYTES, MAX_INTRODUCTION, MAX_REMOVALS_BYTES, credentials, removals};
pub use membership::join::check_name;
pub use membership::restarts::RestartStatus;
pub use membership::settings::rejoin_row;
pub use replication::sync::{DigestDifferences, DiskMark};
pub use storage::meta::{genesis_record, genesis_row, is_genesis_row, is_settings_row, read_vote};
pub(crate) use timer::NodeTimer;
pub use token::{KnownToken, TOKEN_KIND, TokenSpec};
pub use volumes::claim_dirs::LocalClaimDir;
pub use volumes::replicas::SuccessorClaim;
pub use writes::durability::MAX_PENDING_WRITES;
pub use writes::reservation::UNRESERVED;

/// Peer connectivity and liveness.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The connected peers.
    pub(crate) linked: BTreeSet<NodeId>,
    /// The live nodes according to the failure detector, including this one.
    pub(crate) alive: BTreeSet<NodeId>,
    /// When a node was last seen alive, by the wall clock in milliseconds.
    pub(crate) seen_ms: BTreeMap<NodeId, u64>,
    /// When a frame last came from a node.
    pub(crate) last_seen: BTreeMap<NodeId, Instant>,
    /// The longest round trip to another site, which timeouts gain.
    pub(crate) round_trip: std::time::Duration,
}

pub struct Node {
    // What most parts borrow.
    config: NodeConfig,
    local_id: NodeId,
    rng: Rng,
    timers: Timers<NodeTimer>,
    effects: VecDeque<Effect>,
    delays: SchedulingDelays,
    store: Store,
    peers: Peers,

    // What this node tells others about itself.
    status: NodeStatus,
    events: events::EventLog,
    health: health::LocalHealth,

    // The objects as the API's clients see them.
    projection: Projection,
    slicer: rendering::SliceSizer,

    // Storage.
    outbox: storage::disk::DiskQueue,
    /// The disk batch that holds each vote record, by the record's sequence number.
    election_batches: BTreeMap<u64, u64>,
    trash: skein_history::Trash,
    running_time: storage::trash::RunningTime,

    // Replication.
    reports: replication::broadcast::UnpushedReports,
    deferred: replication::deferred::DeferredPushes,
    anti_entropy: replication::anti_entropy::AntiEntropy,
    sampling: replication::sampling::DigestSampling,
    catch_up: replication::catch_up::CatchUp,
    resync: replication::resync::ResyncState,
    reach: replication::report_freshness::ReportFreshness,

    // Writes.
    groups: writes::groups::WriteGroups,
    reservations: writes::reservation::Reservations,
    decisions: writes::decision::Decisions,
    durable: writes::durability::PendingWrites,
    majority: writes::consistency::MajorityState,

    // Merges.
    conflicts: conflicts::ConflictTracker,
    recreations: conflicts::recreation::PendingRecreations,

    // Membership.
    membership: Membership,
    /// The members that the parts of this node know of.
    known_members: BTreeSet<NodeId>,
    introductions: membership::introduction::Introductions,
    outdated: membership::release::OutdatedPeers,
    clones: membership::clones::CloneTracker,
    rollback: membership::rollback::RollbackDetector,
    restarts: membership::restarts::RestartState,
    stopping: Option<membership::shutdown::ShutdownState>,
    departure: membership::departure::Departure,

    // Leadership.
    election: Election,
    vote: leadership::tiebreaker::LocalVote,
    /// Grants the leases of `quorum` pods. Set while this node leads, once a majority has confirmed it.
    grantor: Option<LeaseGrantor>,
    reconcile_requested: bool,
    change_filter: leadership::change_filter::ChangeFilter,
    view_cache: ViewCache,
    controller_state: ControllerState,
    reported_unschedulable: BTreeMap<String, String>,

    // Pods and volumes.
    agent: Agent,
    pods: pods::index::PodIndex,
    templates: pods::templates::TemplateCache,
    writers: pods::writers::WriterTracker,
    handovers: pods::handover::SlotHandovers,
    bids: Bids,
    bids_by_node: BTreeMap<NodeId, BTreeSet<skein_model::status::Bid>>,
    replicas: volumes::replicas::VolumeReplicas,

    // The network.
    network: network::NetworkState,
    paths: network::paths::KnownPaths,
    links: network::reachability::LinkMonitor,
    sites: skein_model::sites::Sites,
    surroundings: network::sites::SiteObservations,
    /// See [`Node::set_origin`].
    origin: skein_netplan::public::JoinOrigin,
    settings: membership::settings::NodeSettings,
}

impl Node {
    /// Starts a node from its settings and (table, key, value) rows. Also returns corrupt rows, which are quarantined and refetched.
    ///
    /// # Errors
    /// When the disk belongs to another cluster or was written by a version that this one does not read.
    pub fn start(
        config: NodeConfig,
        now: Now,
        records: Vec<(String, Vec<u8>, Vec<u8>)>,
    ) -> Result<(Self, Vec<CorruptRecord>), StartError> {
        Node::start_with(config, now, records, &mut std::iter::empty())
    }

    /// Like [`Node::start`], with the keys and values of further rows of external values, which are read one at a time.
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub fn start_with(
        config: NodeConfig,
        now: Now,
        records: Vec<(String, Vec<u8>, Vec<u8>)>,
        large_values: &mut dyn Iterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> Result<(Self, Vec<CorruptRecord>), StartError> {
        injected::inject(config.injected);
        start::start(config, now, records, large_values)
    }

    /// Handles one input. Never blocks or panics, whatever a peer sent.
    pub fn handle(&mut self, now: Now, input: Input) {
        injected::inject(self.config.injected);
        self.delays.note(now.mono, self.poll_timeout().unwrap_or(now.mono));
        self.election.set_slack(self.delays.slack());
        let first_effect = self.effects.len();
        self.route(now, input);
        self.settle(now);
        self.pace(now, first_effect);
        self.project_written(now, first_effect);
        replication::bundle::bundle_frames(&mut self.effects, first_effect);
    }

    /// The next effect to carry out.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        let mut effect = self.effects.pop_front()?;
        self.reservations.warn(&mut effect);
        Some(effect)
    }

    /// The deadline for the next [`Input::Timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        let of_parts = [self.membership.poll_timeout(), self.election.poll_timeout(), self.agent.poll_timeout()];
        of_parts.into_iter().chain([self.timers.next(), self.deferred.due()]).flatten().min()
    }
}

/// A random generator for one part of a node. Each part has its own, so extra draws in one do not affect the others.
pub(crate) fn rng_for(seed: u64, part: u64) -> Rng {
    random::from_seed(seed ^ part.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
