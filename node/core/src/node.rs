//! One node, whole: inputs enter through [`Node::handle`], effects leave through [`Node::poll_effect`].
//!
//! What the parts decide does not live here: each is a machine of its own, and `route.rs` carries what one says to the
//! others. The same code runs in the daemon and in the simulator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use skein_crdt_state::keyring::{EpochId, Keyring};
use skein_crdt_state::rotations::Rotation;
use skein_crdt_state::store::Damaged;
use skein_crdt_state::{ClusterId, Envelope, Layout, MergeCache, Record, Store};
use skein_gossip::membership::Membership;
use skein_gossip::{Instant, Keypair, NodeId, Now, Offence, Rng, Timers, planted, random};

use crate::agent::Agent;
use crate::controllers::Notes;
use crate::election::{Election, Leadership};
use crate::lease::{Fence, Grantor};
use crate::network::hold::Host;
use crate::project::{ProjectedChange, Projection};
use crate::request::{
    AdmissionError, AdmissionRequest, LeaveError, RequestId, RotateError, WriteError, WriteReply, WriteRequest,
};
use crate::runtime::{RuntimeAction, RuntimeEvent};
use crate::slot::Claims;
use crate::status::{Events, NodeStatus};
use crate::view::ViewCache;

mod admission;
mod catch_up;
mod credentials;
mod daemons;
mod decision;
mod departure;
mod disk;
mod durability;
#[cfg(test)]
mod fixture;
mod frame;
mod handover;
mod inspect;
mod introduction;
mod keys;
mod lead;
mod leases;
mod meta;
mod network;
mod own;
mod pods;
mod reach;
mod recreation;
mod release;
mod route;
mod spread;
mod start;
mod token;
mod twin;

pub use admission::check_name;
pub use credentials::{MAX_CREDENTIALS_BYTES, MAX_INTRODUCTION, MAX_REMOVALS_BYTES, credentials, removals};
pub use durability::MAX_PENDING_WRITES;
pub(crate) use frame::Frame;
pub use inspect::{Inspected, inspect, push_frame, question_frame};
pub use meta::{founding_record, founding_row, is_founding_row, read_vote};
pub use release::SPEAKS;
pub use start::StartError;
pub use token::{KnownToken, TOKEN_KIND, TokenRole, TokenSpec};

/// The largest control frame, in bytes; what is longer goes by the bulk lane.
pub const MAX_CONTROL_BYTES: usize = 16 * 1024;

/// Which of a connection's lanes a frame takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small and urgent: probes, votes, acknowledgements, single writes.
    Control,
    /// Catching up.
    Bulk,
}

/// What a node is told once.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Its key.
    pub keys: Keypair,
    /// Its cluster.
    pub cluster: ClusterId,
    /// What the id of that cluster was made of, on its founder. It founds it if its disk holds [`founding_record`] and nothing else
    /// of how it stands, or a vote that counts and nobody who belongs to the cluster.
    pub found: Option<[u8; 32]>,
    /// What it is called.
    pub name: String,
    /// Where peers and users reach it, without port.
    pub address: String,
    /// Where peers connect to it, with ports.
    pub peer_addresses: Vec<String>,
    /// Where users reach its API, with port.
    pub api_address: String,
    /// The daemon's version.
    pub version: String,
    /// What it understands of what peers say: [`SPEAKS`], or less where an earlier release is simulated.
    pub speaks: u32,
    /// Labels that it gives itself.
    pub labels: BTreeMap<String, String>,
    /// Seeds all its random choices.
    pub seed: u64,
    /// How objects become leaves.
    pub layout: Layout,
    /// Objects in no namespace that every cluster has without anybody writing them, as clients see them.
    pub built_in: Vec<serde_json::Value>,
    /// Where merges are remembered.
    pub merge_cache: MergeCache,
    /// Whether to keep the API's objects rendered.
    pub serves_api: bool,
    /// What clients trust the API by, as PEM: each namespace has it in a ConfigMap. Empty: there is none.
    pub ca_certificate: String,
    /// The keys that values are sealed with, as far as they are here.
    pub keyring: Keyring,
    /// How long one leader stays at the front.
    pub tenure: Duration,
    /// Which rule it breaks, in builds that can; the daemon's cannot.
    pub planted: Option<planted::Bug>,
}

/// What happens to a node.
#[derive(Debug)]
pub enum Input {
    /// A connection to a member stands.
    LinkUp(NodeId),
    /// The last connection to a member is gone.
    LinkDown(NodeId),
    /// A frame of a member's.
    Frame {
        /// Who sent it, as the connection has proved.
        from: NodeId,
        /// What it holds.
        bytes: Arc<[u8]>,
    },
    /// The API wants something written.
    Write(RequestId, Box<WriteRequest>),
    /// A stranger wants in.
    Admit(RequestId, AdmissionRequest),
    /// A peer refuses a connection of this node's: it does not take it for a member.
    Unwelcome(NodeId),
    /// A stranger shows what makes it a member.
    Introduced {
        /// Takes the answer.
        id: RequestId,
        /// Who, as the connection has proved.
        stranger: NodeId,
        /// What it shows.
        said: Vec<Arc<Envelope>>,
    },
    /// What a peer answers to whom this node introduced itself: why it is no member.
    Acquainted {
        /// The peer, as the connection has proved.
        peer: NodeId,
        /// What it says.
        said: Vec<Arc<Envelope>>,
    },
    /// The user wants this node to leave the cluster for good.
    Leave(RequestId),
    /// The shell holds these keys now, and clients trust the API by this authority, as PEM.
    Keys {
        /// The keys.
        keyring: Keyring,
        /// See [`NodeConfig::ca_certificate`].
        ca_certificate: String,
    },
    /// The user wants the cluster's secrets to be those of this epoch from now on, whose key is in the keyring. What earlier
    /// epochs gave out counts until then, milliseconds since the Unix epoch.
    Rotate(RequestId, EpochId, u64),
    /// The container runtime says something.
    Runtime(RuntimeEvent),
    /// The machine has other addresses now; see [`NodeConfig`] for each.
    Addresses {
        /// Where peers and users reach it, without port.
        address: String,
        /// Where peers connect to it, with ports.
        peers: Vec<String>,
        /// Where users reach its API, with port.
        api: String,
    },
    /// What the machine has for a pod network, or why it has none, right after the start and whenever that becomes different: pods
    /// that start before keep the container engine's network.
    Network(Result<Box<Host>, String>),
    /// The addresses in the pod network at which no other node answers; again for as long as there are any.
    TunnelsBlocked(BTreeSet<Ipv4Addr>),
    /// What signs the tokens of accounts is another one now: all that this node's pods have are signed again.
    SignAgain,
    /// The last [`Effect::Fences`] of an earlier run of the daemon, by this run's clock. Given right after the start.
    Fences(Vec<Fence>),
    /// The daemon is about to stop: the voters are asked to go on without this node until it is back.
    Stopping,
    /// All records up to this batch are on disk.
    Persisted(u64),
    /// The disk refused this batch, and refuses all that follow until one asks again.
    PersistFailed(u64, String),
    /// The deadline has come.
    Timeout,
}

/// What a node asks for.
#[derive(Debug)]
pub enum Effect {
    /// Send a frame. It may be lost.
    Send {
        /// To whom.
        to: NodeId,
        /// How.
        lane: Lane,
        /// The frame.
        bytes: Arc<[u8]>,
        /// The batch that must be on disk before it leaves, since it promises what is in there.
        after: Option<u64>,
    },
    /// Write records, all or none, and make them durable; then [`Input::Persisted`]. Batches come in rising order. After a
    /// refusal ([`Input::PersistFailed`]) the disk must refuse whatever comes, until a batch asks again: that one holds all
    /// that was refused.
    Persist {
        /// Names the batch.
        batch: u64,
        /// What to write.
        records: Arc<[Record]>,
        /// Whether it asks a disk that has refused.
        again: bool,
    },
    /// Ask the container runtime for something.
    Act(RuntimeAction),
    /// Have something outside the daemon kill the containers of these pods when their leases end, and no others. It must be in force
    /// before the next effect is carried out.
    Fences(Vec<Fence>),
    /// A write was done or not.
    Written(RequestId, Result<WriteReply, WriteError>),
    /// A stranger was admitted or not: the statements by which it can prove it.
    Admitted(RequestId, Result<Vec<Arc<Envelope>>, AdmissionError>),
    /// Show a peer what makes this node a member, by the way that is open to strangers; then [`Input::Acquainted`]. It may be lost.
    Introduce {
        /// Whom.
        to: NodeId,
        /// What makes it one.
        said: Vec<Arc<Envelope>>,
    },
    /// The answer to a stranger that has shown what makes it a member: why it is none, or nothing if it is one. Or it never was.
    Acquainted(RequestId, Result<Vec<Arc<Envelope>>, AdmissionError>),
    /// This node has left, as far as it can tell its peers, and may stop; or it has not and goes on as before.
    Left(RequestId, Result<(), LeaveError>),
    /// An epoch has begun: it is on this disk and on another's, unless the warnings say otherwise. Or it has not.
    Rotated(RequestId, Result<Vec<String>, RotateError>),
    /// The epochs that were begun, in their order: at the start, and when they change. The founding one is not among them.
    Rotations(Vec<Rotation>),
    /// Connect to a member, wherever it is thought to be.
    Dial(NodeId),
    /// Who may connect, from now on.
    Members(BTreeSet<NodeId>),
    /// What a client would read became different.
    Changed(Vec<ProjectedChange>),
    /// Who leads became different.
    Leadership(Leadership),
    /// A peer sent what no honest peer sends: drop its connections, count it, log it once.
    Offence {
        /// Who.
        peer: NodeId,
        /// Of what kind.
        offence: Offence,
        /// What it sent.
        what: String,
    },
    /// Something an operator should know; logged once.
    Notice(String),
}

/// What a node waits for besides what its parts wait for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    /// To compare notes with a random peer.
    Exchange,
    /// To let the controllers look again.
    Reconcile,
    /// To ask a disk that refused whether it takes something again.
    Disk,
    /// To give up on a second disk for a write, or to ask again who must accept it.
    Durable(u64),
    /// To ask the decider of a write again.
    Decision(u64),
    /// To ask voters again what they know of a name.
    QuorumRead(u64),
    /// To look at those who came.
    Aliveness,
    /// To look at those who were admitted.
    Members,
    /// To push what this node has said of itself.
    Reports,
    /// To render what time alone makes different.
    Project,
    /// To start what the disk says though no peer could be asked.
    CatchUp,
    /// To make again what was created concurrently with its deleter.
    Recreation,
    /// To stop a pod though nothing else of its workload serves.
    Handover,
    /// To seal again what is under an earlier epoch.
    Reseal,
    /// To leave though the voters have not gone on without this node.
    Depart,
    /// To put together what its host's pod network shall be.
    Network,
    /// To try a pod of a DaemonSet again that failed here.
    Daemons,
}

/// Who this node can hear and who counts.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// Who is connected.
    pub(crate) linked: BTreeSet<NodeId>,
    /// Whom the failure detector sees alive, this node included.
    pub(crate) alive: BTreeSet<NodeId>,
    /// When a node was last seen alive, by the wall clock in milliseconds.
    pub(crate) seen_ms: BTreeMap<NodeId, u64>,
    /// When a frame last came from a node.
    pub(crate) heard: BTreeMap<NodeId, Instant>,
}

/// The node.
pub struct Node {
    config: NodeConfig,
    me: NodeId,
    rng: Rng,
    timers: Timers<Wait>,
    store: Store,
    membership: Membership,
    election: Election,
    agent: Agent,
    /// While it leads, from when most voters first backed it.
    grantor: Option<Grantor>,
    is_stopping: bool,
    projection: Projection,
    view_cache: ViewCache,
    notes: Notes,
    peers: Peers,
    claims: Claims,
    claims_by_node: BTreeMap<NodeId, BTreeSet<crate::status::Claim>>,
    status: NodeStatus,
    events: Events,
    events_unsaid: bool,
    retiring: Option<RequestId>,
    /// Until when a departure waits for the container engine.
    engine_awaited_until: Instant,
    said_unschedulable: BTreeMap<String, String>,
    durable: durability::Pending,
    decisions: decision::Decisions,
    pods: pods::PodIndex,
    network: network::Network,
    catch_up: catch_up::CatchUp,
    handovers: handover::Handovers,
    recreations: recreation::Recreations,
    reach: reach::Reach,
    leaving: Option<RequestId>,
    departure_told: u32,
    hand_off: departure::HandOff,
    /// The members of whom another one was seen to know, since this start.
    known_elsewhere: BTreeSet<NodeId>,
    left: bool,
    outbox: disk::Outbox,
    election_batches: BTreeMap<u64, u64>,
    effects: VecDeque<Effect>,
    reconcile_wanted: bool,
    /// The members that the parts of this node know of.
    known_members: BTreeSet<NodeId>,
    reports: spread::UnpushedReports,
    /// How many exchanges new links have opened since the last that the clock did.
    link_exchanges: u32,
    introductions: introduction::Introductions,
    /// The nodes of which this leader has said that they must be upgraded.
    outdated: BTreeSet<NodeId>,
    /// When it was last said that another machine has this node's key.
    twin_told_at: Option<Instant>,
}

impl Node {
    /// A node from its settings and its disk: (table, key, value). Says what could not be used; that is set aside, and peers give it again.
    ///
    /// # Errors
    /// When the disk belongs to another cluster or was written by a version that this one does not read.
    pub fn start(
        config: NodeConfig,
        now: Now,
        records: Vec<(String, Vec<u8>, Vec<u8>)>,
    ) -> Result<(Self, Vec<Damaged>), StartError> {
        planted::plant(config.planted);
        start::start(config, now, records)
    }

    /// Handles one input. Total: it neither blocks nor panics, whatever a peer sent.
    pub fn handle(&mut self, now: Now, input: Input) {
        planted::plant(self.config.planted);
        self.route(now, input);
        self.settle(now);
    }

    /// The next thing that this node asks for.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When to give it [`Input::Timeout`] at the latest.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        [self.timers.next(), self.membership.poll_timeout(), self.election.poll_timeout(), self.agent.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// What it is called.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Everything it knows.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The API's objects, rendered; empty unless it serves the API.
    #[must_use]
    pub fn projection(&self) -> &Projection {
        &self.projection
    }

    /// How objects become leaves.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.config.layout
    }

    /// Who leads, as far as it knows.
    #[must_use]
    pub fn leadership(&self) -> &Leadership {
        self.election.leadership()
    }

    /// The peer whose disk held all that this node held when it left.
    #[must_use]
    pub fn hand_off_target(&self) -> Option<NodeId> {
        self.hand_off.hand_off_target()
    }

    /// The pods that run here for slots that the state does not know, by uid.
    pub fn strays(&self) -> impl Iterator<Item = &Arc<str>> {
        self.agent.strays()
    }

    /// Whether its disk has lost the record of its votes: then it votes no more until a quorate leader has let it go and taken it in again.
    #[must_use]
    pub fn has_lost_vote(&self) -> bool {
        self.election.record().vote_lost
    }

    /// Who votes on which leader is quorate, as far as it knows.
    pub fn voters(&self) -> impl Iterator<Item = &NodeId> {
        self.election.record().voters.weights.keys()
    }

    /// Whom it sees alive, itself included.
    #[must_use]
    pub fn alive(&self) -> &BTreeSet<NodeId> {
        &self.peers.alive
    }

    /// To whom a connection stands.
    #[must_use]
    pub fn linked(&self) -> &BTreeSet<NodeId> {
        &self.peers.linked
    }

    /// What it says of itself.
    #[must_use]
    pub fn status(&self) -> &NodeStatus {
        &self.status
    }
}

/// A generator for one of a node's parts: each has its own, so that one drawing more does not shift the others.
pub(crate) fn rng_for(seed: u64, part: u64) -> Rng {
    random::from_seed(seed ^ part.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
