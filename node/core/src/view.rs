//! What the controllers look at: a typed snapshot of the store and of who is here.
//!
//! How it is taken lives in `build`; what is the same as in the snapshot before is shared with it, through [`ViewCache`].
//! Nothing here decides anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skein_crdt_state::{ClusterId, Edit, NameKey, ObjectKey, Scalar, WriteId};
use skein_gossip::{Instant, NodeId, Now};

use crate::controllers::{LINKS, WorkloadKind};
use crate::model::needs::PodNeeds;
use crate::model::spec::Spec;
use crate::model::taint::Taint;
use crate::model::workload::PodSetSpec;
use crate::runtime::Capacity;
use crate::slot::past::Past;
use crate::slot::{PLACEMENT_LEAF, Placement, Value};
use crate::status::{ContainerPhase, ContainerStatus, PodStatus};
use crate::view::images::Images;
use crate::view::used::Used;

mod build;
mod cache;
mod changes;
mod failures;
pub mod images;
mod lingering;
mod nodes;
mod owners;
mod policies;
pub mod used;
mod volumes;
mod workloads;

pub use cache::ViewCache;
pub use policies::Policies;
pub use volumes::{VolumeClaimView, VolumeClaims};

/// A node that was not heard of for this long is lost, if the pod does not say otherwise.
pub const LOST_AFTER: Duration = Duration::from_millis(1500);

/// The release that brought sidecars, readiness gates, persistent volumes and ephemeral storage.
pub(crate) const SECOND_RELEASE: u32 = 2;

/// Who is here, as this node's failure detector says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Component {
    /// This node.
    pub me: NodeId,
    /// The members that are alive now, this node included or not.
    pub alive: BTreeSet<NodeId>,
    /// When each was last in contact, by this node's own clock. One that is missing counts from when it was first missed.
    pub last_contact: BTreeMap<NodeId, Instant>,
    /// The members that were seen within 24 hours and did not leave.
    pub seen_24h: BTreeSet<NodeId>,
    /// Whether more than half of the voters are behind this leader.
    pub quorate: bool,
    /// What all members understand.
    pub release: Release,
}

/// What all members understand, since they agreed on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Release {
    /// See [`SPEAKS`](crate::node::SPEAKS).
    pub number: u32,
    /// Since when, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// A snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct View {
    /// When it was taken.
    pub now: Now,
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub me: NodeId,
    /// Whether more than half of the voters are behind this leader.
    pub quorate: bool,
    /// What all members understand.
    pub release: Release,
    /// How many of the nodes seen within 24 hours are here.
    pub here: usize,
    /// How many nodes were seen within 24 hours and did not leave.
    pub seen: usize,
    /// The members that did not leave.
    pub nodes: BTreeMap<NodeId, NodeView>,
    /// Those that left for good.
    pub left: BTreeSet<NodeId>,
    /// Objects of kind Node that stand for no member any more.
    pub stale_nodes: Vec<ObjectKey>,
    /// The workloads, by the order of their kinds, then of their keys.
    pub workloads: Vec<Arc<WorkloadView>>,
    /// The workloads that other workloads made and look after, by the keys of these.
    pub made: BTreeMap<ObjectKey, Vec<Arc<WorkloadView>>>,
    /// The claims of volumes.
    pub volume_claims: VolumeClaims,
    /// What the scheduler reads beside nodes and pods.
    pub policies: Policies,
    /// The pods that nothing owns, in the order of their keys.
    pub pods: Vec<Arc<SoloView>>,
    /// Slots (as text) of pods that still run though nothing wants them any more. Known only of workloads that go after their
    /// pods, and of those whose kind says that they have to know it. Where pods run one at a time, those of nodes that are lost are
    /// among them, and those of slots that have another pod by now.
    pub lingering: BTreeSet<String>,
    /// Objects all of whose owners, named in `metadata.ownerReferences`, are gone.
    pub orphans: Vec<ObjectKey>,
    /// Objects that go once their pods are gone, and that nothing else holds which names them as its owner; each with the
    /// finalizers that it keeps.
    pub terminating: Vec<(ObjectKey, Arc<[String]>)>,
    /// When an object whose owner is not known yet counts as an orphan.
    pub next_orphan: Option<Instant>,
}

/// A node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeView {
    /// Who.
    pub id: NodeId,
    /// Its name: that of its object, else what it calls itself.
    pub name: Arc<str>,
    /// Its object, if there is one.
    pub object: Option<ObjectKey>,
    /// The incarnation that an object of this name would take, if it has none and the name is free.
    pub free_name: Option<NameKey>,
    /// Whether its object was deleted, and there is no other. One that is merely not here, such as a damaged one, was not.
    pub given_up: bool,
    /// Whether it reports what it is.
    pub reported: bool,
    /// The labels it gives itself, under those that people give it.
    pub labels: Arc<BTreeMap<String, String>>,
    /// Its taints, each with when this node first saw it.
    pub taints: Arc<[(Taint, Instant)]>,
    /// Whether people want no new pods there.
    pub unschedulable: bool,
    /// Whether it only observes: it runs nothing, whatever people want of it.
    pub observes: bool,
    /// Whether it runs the first release, which lacks some features of pods.
    pub is_first_release: bool,
    /// What its engine offers.
    pub capacity: Arc<Capacity>,
    /// Its ephemeral storage; `None`: it does not say, and any request fits.
    pub storage_bytes: Option<u64>,
    /// The images that it has, once more, for asking all nodes for one.
    pub images: Images,
    /// What the pods that are placed there take together, those that have ended left out.
    pub used: Used,
    /// Since when this node has seen its engine not answer.
    pub engine_down_since: Option<Instant>,
    /// Whether the failure detector says that it is alive.
    pub alive: bool,
    /// When it was last in contact.
    pub last_contact: Instant,
    /// Whether it is lost: not alive, or not in contact for [`LOST_AFTER`].
    pub lost: bool,
}

impl NodeView {
    /// Whether it is here and its engine answers.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.lost && self.reported && self.capacity.ready
    }
}

/// A workload with all that it owns.
#[derive(Debug, Clone, PartialEq)]
pub struct WorkloadView {
    /// Its key.
    pub key: ObjectKey,
    /// Its kind.
    pub kind: &'static WorkloadKind,
    /// What it wants.
    pub spec: Spec,
    /// The key that the set of its template has or takes; its own, if its slots belong to itself.
    pub current: ObjectKey,
    /// Its sets, in the order of their keys: the ReplicaSets of a Deployment, or one that is the workload itself.
    pub sets: Vec<PodSetView>,
    /// Whether it is noted that its claims tie its pods to no node.
    pub has_network_claims: bool,
}

/// Slots whose pods are made from one template, such as those of a ReplicaSet.
#[derive(Debug, Clone, PartialEq)]
pub struct PodSetView {
    /// The key of what they belong to.
    pub key: ObjectKey,
    /// What it wants.
    pub spec: Arc<PodSetSpec>,
    /// Its live slots, by number.
    pub slots: Vec<SlotView>,
}

/// A slot.
#[derive(Debug, Clone, PartialEq)]
pub struct SlotView {
    /// Its key.
    pub key: ObjectKey,
    /// Its number; 0 where it has a node's id instead.
    pub number: u32,
    /// The pod that is wanted of those that its values name; `None`: it waits to be filled.
    pub pod: Option<PodView>,
    /// The value that names the pod that is wanted, or the one that waits for a node; `None`: there is no value at all.
    pub value: Option<WriteId>,
    /// Its one value; `None`: there are several, or none.
    pub sole: Option<Value>,
    /// Before this, a pod that failed is not replaced: set when pods of this slot fail again and again.
    pub not_before: Option<Instant>,
    /// Whether it is not to be filled for now.
    pub rests: bool,
    /// What became of its earlier pods, where that matters.
    pub past: Option<Arc<Past>>,
}

/// A pod that nothing owns.
#[derive(Debug, Clone, PartialEq)]
pub struct SoloView {
    /// Its key.
    pub key: ObjectKey,
    /// What it asks of a node.
    pub needs: Arc<PodNeeds>,
    /// Whether its object is to stay for finalizers once it is deleted.
    pub has_finalizers: bool,
    /// Where it was placed.
    pub pod: Option<PodView>,
}

/// A pod that was placed.
#[derive(Debug, Clone, PartialEq)]
pub struct PodView {
    /// Where.
    pub node: NodeId,
    /// The value that placed it.
    pub write: WriteId,
    /// Its uid.
    pub uid: Arc<str>,
    /// Whether a claim of its node decided.
    pub claimed: bool,
    /// What its node says of it.
    pub status: Option<Arc<PodStatus>>,
    /// When this node first saw the value.
    pub first_seen: Instant,
    /// Since when this node has seen it ready.
    pub ready_since: Option<Instant>,
}

impl SlotView {
    /// Whether its pod ended and stays so, as the node says or as was written down: what a node said is not known again at once.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        let is_noted = |pod: &PodView| self.past.as_ref().is_some_and(|past| past.ended.uid == pod.uid);
        self.pod.as_ref().is_some_and(|pod| pod.has_ended() || is_noted(pod))
    }
}

impl PodView {
    /// Whether it ended and stays so, or was refused by its node.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.has_ended())
    }

    /// Whether one of its containers was started again, or waits for something that went wrong.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        let fails = |status: &ContainerStatus| {
            let backs_off = matches!(&status.state, ContainerPhase::Waiting { reason, .. }
                if !matches!(reason.as_str(), "ContainerCreating" | "PodInitializing"));
            status.restart_count > 0 || backs_off
        };
        self.status.as_ref().is_some_and(|status| status.containers.iter().any(fails))
    }
}

impl View {
    /// Whether half or more of the nodes that were seen within 24 hours are here.
    #[must_use]
    pub fn has_half(&self) -> bool {
        self.here * 2 >= self.seen
    }

    /// Whether a pod's node is lost or left.
    #[must_use]
    pub fn is_lost(&self, node: &NodeId) -> bool {
        // Of a node whose admission has not arrived yet nothing is known, so nothing is taken from it.
        self.nodes.get(node).map_or_else(|| self.left.contains(node), |node| node.lost)
    }

    /// Whether a node is not waited for: it left, or somebody deleted its object while it was away.
    #[must_use]
    pub fn is_gone(&self, node: &NodeId) -> bool {
        self.left.contains(node) || self.nodes.get(node).is_some_and(|node| node.given_up && !node.alive)
    }

    /// Whether a pod serves now, as far as this node can tell.
    #[must_use]
    pub fn is_ready(&self, pod: &PodView) -> bool {
        pod.ready_since.is_some() && !self.is_lost(&pod.node)
    }

    /// Whether a pod has been ready for long enough, and if it is only ready: when it will have been.
    #[must_use]
    pub fn availability(&self, pod: Option<&PodView>, min_ready_seconds: u32) -> Availability {
        let Some(pod) = pod.filter(|pod| self.is_ready(pod)) else { return Availability::No };
        let from = pod.ready_since.unwrap_or(self.now.mono) + Duration::from_secs(u64::from(min_ready_seconds));
        if from <= self.now.mono { Availability::Yes } else { Availability::From(from) }
    }

    /// A node's name, or the end of its id when it has none.
    #[must_use]
    pub fn node_name(&self, node: &NodeId) -> String {
        self.nodes.get(node).map_or_else(|| node.short(), |node| node.name.to_string())
    }

    /// All slots with what they ask of a node.
    pub fn slots(&self) -> impl Iterator<Item = (&PodSetView, &SlotView)> {
        let sets = self.workloads.iter().flat_map(|workload| workload.sets.iter());
        sets.flat_map(|set| set.slots.iter().map(move |slot| (set, slot)))
    }

    /// A workload. `None`: there is none of this key.
    #[must_use]
    pub fn workload(&self, key: &ObjectKey) -> Option<&WorkloadView> {
        let place = (WorkloadKind::of(key)?.order(), key);
        let found = self.workloads.binary_search_by(|known| (known.kind.order(), &known.key).cmp(&place)).ok()?;
        Some(&self.workloads[found])
    }

    /// The workloads that a workload made and looks after, such as the Jobs of a CronJob.
    #[must_use]
    pub fn made_by(&self, workload: &ObjectKey) -> &[Arc<WorkloadView>] {
        self.made.get(workload).map(Vec::as_slice).unwrap_or_default()
    }

    /// What the slots of a workload belong to. `None`: there is no such workload.
    #[must_use]
    pub fn sets_of(&self, workload: &ObjectKey) -> Option<&[PodSetView]> {
        Some(&self.workload(workload)?.sets)
    }

    /// A slot.
    #[must_use]
    pub fn slot(&self, key: &ObjectKey) -> Option<&SlotView> {
        let sets = self.sets_of(&key.outermost(LINKS)?)?;
        let set = sets.iter().find(|set| key.is_within(&set.key))?;
        set.slots.iter().find(|slot| slot.key == *key)
    }
}

/// Whether a pod counts as available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// It does.
    Yes,
    /// It is ready and will count at this instant, if it stays so.
    From(Instant),
    /// It does not.
    No,
}

/// The edit that places a pod.
#[must_use]
pub fn place(placement: &Placement) -> Edit {
    // Two options of byte arrays: serde has nothing to refuse.
    let text = serde_json::to_string(placement).unwrap_or_default();
    Edit::set(PLACEMENT_LEAF, Scalar::Json(text.into()))
}

/// Whether a pod that was placed takes room: one that has ended does not.
#[must_use]
pub fn takes_room(pod: &PodView) -> bool {
    !pod.has_ended()
}
