//! What the loss of some machines would do: the real partition policies and the real scheduler, on a copy of the view.
//!
//! Only the workloads with a pod on those machines are planned, so one loss costs about as much as its pods take to schedule.
//!
//! What a forecast lists for the loss of a node:
//!
//! | Listed | When |
//! |---|---|
//! | A workload, or some of its pods | The pods are pinned to the node, have local data or a device there, fit nowhere else, or would be preempted. Or a partition policy or toleration prevents their replacement within a minute. |
//! | A pod without a workload | The pod runs on the node. |
//! | A DaemonSet | No pod would be left. |
//! | Every `quorum` workload | No majority would remain. |
//! | A workload whose image is on no other node | The image came from no registry. skein makes a second copy automatically. |
//! | A workload that starts after another, or a site behind Traefik | The dependency would stop. |
//! | A volume | No other node has an in-sync replica. |
//! | A LoadBalancer | It has no virtual IP, so clients may be connecting to the lost node. |

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skein_crdt_state::{NameKey, ObjectKey};
use skein_model::objects::DAEMON_SET_KIND;
use skein_model::objects::job::JobSpec;
use skein_model::objects::needs::PodNeeds;
use skein_model::objects::partition::PartitionPolicy;
use skein_model::objects::stateful::StatefulSetSpec;
use skein_model::runtime::reference::image_group;
use skein_model::slot::WORKLOAD_DEPTH;
use skein_model::volume_replicas::VolumeRecord;
use skein_primitives::NodeId;
use skein_values::pod_data::PersistentStorage;
use skein_values::wording;

use super::builder::{PendingPod, PlacementTarget, PlanBuilder};
use super::job;
use super::refill::{self, RefillNeed};
use super::volumes::{ClaimLocations, VolumeConstraint};
use crate::scheduler::{ClusterCapacity, Victim, filter};
use crate::view::{ClusterView, NodeView, PodSetView, PodView, SlotView, WorkloadView};

mod cause;
mod dependents;
mod handover;

pub use cause::StopCause;
use dependents::WorkloadDependents;
pub use handover::movable_pods;

/// A pod that is not replaced within this time counts as stopped.
const HORIZON: Duration = Duration::from_secs(60);

/// For each [`image_group`]: the images that no registry has, each with the nodes that do.
pub type LocalImages = BTreeMap<String, BTreeMap<String, BTreeSet<NodeId>>>;

/// A cluster whose losses can be tried.
#[derive(Debug)]
pub struct LossSimulator {
    view: ClusterView,
    voters: BTreeMap<NodeId, u8>,
    /// The voters that a witness would let go on alone.
    claimants: BTreeSet<NodeId>,
    images: LocalImages,
    /// The workloads and ownerless pods whose ServiceAccount is strict.
    strict: BTreeSet<ObjectKey>,
    /// The workloads with a running pod on each node, by their places in the view.
    workloads_on: BTreeMap<NodeId, BTreeSet<usize>>,
    dependents: WorkloadDependents,
    /// Whether the pods are evicted, as by a drain, rather than lost with their node.
    is_eviction: bool,
}

/// What a loss would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LossImpact {
    /// Whether the other machines are a majority of the voters.
    pub majority_remains: bool,
    /// How many pods would start elsewhere.
    pub moves: usize,
    /// The uids of those pods.
    pub moved_pods: BTreeSet<Arc<str>>,
    /// Their number by namespace.
    pub moves_in: BTreeMap<String, usize>,
    /// What would stop: first what would stop altogether, and among that workloads before volumes.
    pub stops: Vec<StoppedWorkload>,
    /// The uids of the pods that would stop without a successor.
    pub stopped_pods: BTreeSet<Arc<str>>,
}

/// A workload, an ownerless pod or a volume that would stop, or some pods of a workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedWorkload {
    /// Which.
    pub key: ObjectKey,
    /// How many of its pods would stop; 0 of a volume.
    pub pods: usize,
    /// How many would still run, or run elsewhere.
    pub remaining: usize,
    /// Why the first of them would.
    pub cause: StopCause,
}

/// The slots and ownerless pods whose pod would stop, each with the pod's uid.
type StoppedPods = BTreeMap<ObjectKey, (Arc<str>, StopCause)>;

impl LossSimulator {
    /// `voters`: each with its weight.
    pub fn new(view: ClusterView, voters: BTreeMap<NodeId, u8>, images: LocalImages) -> Self {
        let mut workloads_on: BTreeMap<NodeId, BTreeSet<usize>> = BTreeMap::new();
        for (place, workload) in view.workloads.iter().enumerate() {
            for (_, _, pod) in running(&view, workload) {
                workloads_on.entry(pod.node).or_default().insert(place);
            }
        }
        let dependents = WorkloadDependents::from_view(&view);
        LossSimulator {
            view,
            voters,
            claimants: BTreeSet::new(),
            images,
            strict: BTreeSet::new(),
            workloads_on,
            dependents,
            is_eviction: false,
        }
    }

    /// Sets the workloads and ownerless pods whose ServiceAccount is strict.
    #[must_use]
    pub fn with_strict(self, strict: BTreeSet<ObjectKey>) -> Self {
        LossSimulator { strict, ..self }
    }

    /// Sets the voters that a witness would let go on alone.
    #[must_use]
    pub fn with_claimants(self, claimants: BTreeSet<NodeId>) -> Self {
        LossSimulator { claimants, ..self }
    }

    /// Has the pods evicted. Their successors are then scheduled whatever their partition policies and tolerations say.
    #[must_use]
    pub fn with_eviction(self) -> Self {
        LossSimulator { is_eviction: true, ..self }
    }

    /// The cluster as it is.
    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    /// The reachable machines of each site; nothing if there is only one site.
    pub fn sites(&self) -> BTreeMap<&str, BTreeSet<NodeId>> {
        let mut sites: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
        for node in self.view.nodes.values().filter(|node| !node.lost) {
            sites.entry(node.topology.name()).or_default().insert(node.id);
        }
        if sites.len() > 1 { sites } else { BTreeMap::new() }
    }

    /// Why no machine may be cut off on purpose now, and what to do. A laptop that is asleep is expected to be.
    pub fn obstacle(&self) -> Option<String> {
        if let Some(away) = self.view.nodes.values().find(|node| node.lost && !node.topology.roams) {
            return Some(format!("{0} is unreachable; bring it back first, or run: sudo skein remove {0}", away.name));
        }
        let mut volumes = self.view.policies.replicated.values();
        let thin = volumes.find(|volume| volume.record.as_ref().is_some_and(|record| record.in_sync.len() < 2))?;
        let (namespace, name) = (thin.key.namespace().unwrap_or_default(), thin.key.name());
        Some(format!(
            "the volume {namespace}/{name} has only one in-sync replica; wait for a second, or see: skein status"
        ))
    }

    /// What would follow if these machines were lost now.
    pub fn without(&self, lost: &BTreeSet<NodeId>) -> LossImpact {
        let (before, after) = (&self.view, self.view_without(lost));
        let mut places: BTreeSet<usize> =
            lost.iter().filter_map(|node| self.workloads_on.get(node)).flatten().copied().collect();
        if !after.quorate {
            places.extend(self.workloads_on.values().flatten());
        }
        let (mut builder, mut stopped) = (PlanBuilder::new(&after), StoppedPods::new());
        let affected = || places.iter().map(|place| &*after.workloads[*place]);
        for workload in affected() {
            if self.is_eviction {
                evict_pods(before, &mut builder, workload, &mut stopped);
            } else {
                replace_pods(before, &mut builder, workload, &mut stopped);
            }
        }
        let mut moved = self.schedule(builder, &mut stopped);
        affected().for_each(|workload| keep_order(workload, &mut moved, &mut stopped));
        stop_bare_pods(before, &after, &mut stopped);
        if !after.quorate {
            for (slot, uid) in self.strict_pods() {
                moved.remove(slot);
                stopped.insert(slot.clone(), (uid.clone(), StopCause::Strict));
            }
        }
        let mut stops = by_workload(before, &stopped);
        let mut stopped_pods: BTreeSet<Arc<str>> = stopped.into_values().map(|(uid, _)| uid).collect();
        for workload in self.dependents.add_stops(before, &mut stops) {
            // Its successors would wait. Its other pods run on, though to no use.
            stopped_pods.extend(running(before, workload).iter().filter_map(|(_, slot, _)| moved.remove(&slot.key)));
        }
        stops.extend(volumes_without_replica(&after, lost));
        stops.sort_by_key(|stop| stop.remaining > 0);
        let mut moves_in = BTreeMap::new();
        for namespace in moved.keys().filter_map(ObjectKey::namespace) {
            *moves_in.entry(namespace.to_owned()).or_insert(0) += 1;
        }
        let moves = moved.len();
        let moved_pods = moved.into_values().collect();
        LossImpact { majority_remains: after.quorate, moves, moved_pods, moves_in, stops, stopped_pods }
    }

    /// The slot and the uid of each running pod whose ServiceAccount is strict.
    fn strict_pods(&self) -> impl Iterator<Item = (&ObjectKey, &Arc<str>)> {
        let workloads = self.strict.iter().filter_map(|key| self.view.workload(key));
        let owned =
            workloads.flat_map(|workload| running(&self.view, workload)).map(|(_, slot, pod)| (&slot.key, &pod.uid));
        let bare_pod = self.view.pods.iter().filter(|bare_pod| self.strict.contains(&bare_pod.key));
        owned.chain(
            bare_pod.filter_map(|bare_pod| {
                Some((&bare_pod.key, &bare_pod.pod.as_ref().filter(|pod| !pod.has_ended())?.uid))
            }),
        )
    }

    /// The view of a leader among the others, [`HORIZON`] after the loss.
    fn view_without(&self, lost: &BTreeSet<NodeId>) -> ClusterView {
        let mut view = self.view.clone();
        let all_roam = view.nodes.values().all(|node| node.observes || node.topology.roams);
        for node in view.nodes.values_mut().filter(|node| lost.contains(&node.id) && !node.lost) {
            (node.alive, node.lost, node.last_contact) = (false, true, view.now.mono);
            view.here = view.here.saturating_sub(usize::from(!node.observes && (all_roam || !node.topology.roams)));
        }
        view.now.mono += HORIZON;
        let weight = |(_, weight): (&NodeId, &u8)| u32::from(*weight);
        let backing: u32 = self.voters.iter().filter(|(voter, _)| !view.is_lost(voter)).map(weight).sum();
        let members: u32 = self.voters.iter().filter(|(voter, _)| !view.left.contains_key(*voter)).map(weight).sum();
        // The voters that were not removed are a quorum too, if all of them are there.
        view.quorate = backing * 2 > self.voters.iter().map(weight).sum::<u32>() || (backing > 0 && backing == members);
        view.quorate |= self.claimants.iter().any(|claimant| !view.is_lost(claimant));
        view
    }

    /// Places the successors as a plan does, but without its bounds. Returns the slots that get one, each with the old pod's uid.
    fn schedule(&self, builder: PlanBuilder<'_>, stopped: &mut StoppedPods) -> BTreeMap<ObjectKey, Arc<str>> {
        let (view, mut pending_pods) = (builder.view, builder.pending_pods);
        pending_pods.sort_by_key(|pending_pod| Reverse(view.policies.priorities.for_pod(pending_pod.needs).value));
        let (mut capacity, mut volumes, mut moved) =
            (ClusterCapacity::new(view, builder.leaving), ClaimLocations::new(view), BTreeMap::new());
        for pending_pod in &pending_pods {
            let PlacementTarget::There(slot) = &pending_pod.target else { continue };
            let Some((uid, _)) = stopped.remove(slot) else { continue };
            let placed = match self.missing_image(view, slot) {
                Some(image) => Err(StopCause::Image(image.to_owned())),
                None => place(view, &mut capacity, &mut volumes, pending_pod, slot),
            };
            match placed {
                Ok(victims) => {
                    moved.insert(slot.clone(), uid);
                    let preempted =
                        |victim: &Victim<'_>| (victim.key.clone(), (victim.pod.uid.clone(), StopCause::Preempted));
                    stopped.extend(victims.iter().map(preempted));
                }
                Err(cause) => drop(stopped.insert(slot.clone(), (uid, cause))),
            }
        }
        moved
    }

    fn missing_image(&self, view: &ClusterView, slot: &ObjectKey) -> Option<&str> {
        let mut images = self.images.get(&image_group(&slot.to_string()))?.iter();
        images.find(|(_, holders)| holders.iter().all(|node| view.is_lost(node))).map(|(name, _)| name.as_str())
    }
}

fn needs_leases(workload: &WorkloadView) -> bool {
    workload.spec.partition() == PartitionPolicy::Quorum
}

/// Whether a pod with these claims needs a majority: to mount a volume, for its lease, or to drop a lost replica.
fn needs_majority(view: &ClusterView, volumes: &ClaimLocations<'_>, pod: &PodView, claims: &[NameKey]) -> bool {
    let is_intact = |record: &VolumeRecord| {
        let is_mounted = record.in_use && record.primary == pod.node;
        is_mounted && record.is_replica_fenced && !record.in_sync.iter().any(|node| view.is_lost(node))
    };
    claims
        .iter()
        .filter_map(|claim| volumes.replicated(claim))
        .any(|volume| !volume.record.as_ref().is_some_and(is_intact))
}

/// The pods of a workload that run, or are about to, on reachable nodes.
fn running<'v>(view: &ClusterView, workload: &'v WorkloadView) -> Vec<(&'v PodSetView, &'v SlotView, &'v PodView)> {
    let slots = workload.sets.iter().flat_map(|set| set.slots.iter().map(move |slot| (set, slot)));
    let pods = slots.filter_map(|(set, slot)| Some((set, slot, slot.pod.as_ref()?)));
    pods.filter(|(_, slot, pod)| !slot.has_ended() && !view.is_lost(&pod.node)).collect()
}

/// Counts a workload's lost pods as stopped, and requests the successors that its policy allows.
fn replace_pods<'v>(
    before: &ClusterView,
    builder: &mut PlanBuilder<'v>,
    workload: &'v WorkloadView,
    stopped: &mut StoppedPods,
) {
    let (view, pods) = (builder.view, running(before, workload));
    let mut stop =
        |slot: &SlotView, pod: &PodView, cause| drop(stopped.insert(slot.key.clone(), (pod.uid.clone(), cause)));
    if !view.quorate {
        // A DaemonSet can have a replicated volume too, although its policy is never `quorum`.
        let volumes = ClaimLocations::new(view);
        for (set, slot, pod) in &pods {
            let claims = volumes.claimed(&workload.key, slot.key.name(), &set.spec.template.needs);
            let lacks_lease = needs_leases(workload) && (!workload.is_quorum_implied || view.is_lost(&pod.node));
            if lacks_lease || needs_majority(view, &volumes, pod, &claims) {
                stop(slot, pod, StopCause::NoMajority);
            }
        }
        if needs_leases(workload) {
            return;
        }
    }
    let lost = || pods.iter().filter(|(_, _, pod)| view.is_lost(&pod.node));
    if workload.kind.name == DAEMON_SET_KIND {
        // Its pod serves its machine, and is not missed without that.
        if lost().count() == pods.len() {
            lost().for_each(|(_, slot, pod)| stop(slot, pod, StopCause::Pinned));
        }
        return;
    }
    let policy = workload.spec.refill_policy();
    if policy != PartitionPolicy::Hold && job::survives_loss(view, workload, lost().count()) == Some(false) {
        return lost().for_each(|(_, slot, pod)| stop(slot, pod, StopCause::Job));
    }
    for (set, slot, pod) in lost() {
        let needs = &set.spec.template.needs;
        let cause = match policy {
            PartitionPolicy::Hold => hold_reason(view, workload, slot, needs),
            _ if matches!(refill::condition(view, slot, needs), RefillNeed::Held | RefillNeed::HeldUntil(_)) => {
                StopCause::Tolerates
            }
            _ => StopCause::FewNodes,
        };
        stop(slot, pod, cause);
    }
    let slots = pods.iter().map(|(set, slot, _)| (*set, *slot));
    refill::slots(builder, &workload.key, policy, workload.spec.data_nodes(), slots, false);
}

/// Counts a workload's evicted pods as stopped, and requests their successors. No pod of a DaemonSet is evicted.
fn evict_pods<'v>(
    before: &ClusterView,
    builder: &mut PlanBuilder<'v>,
    workload: &'v WorkloadView,
    stopped: &mut StoppedPods,
) {
    if workload.kind.name == DAEMON_SET_KIND {
        return;
    }
    let (view, is_held) = (builder.view, workload.spec.refill_policy() == PartitionPolicy::Hold);
    for (set, slot, pod) in running(before, workload).into_iter().filter(|(_, _, pod)| view.is_lost(&pod.node)) {
        // The scheduler replaces this cause, unless the pod gets no successor because its data is in a host path.
        stopped.insert(slot.key.clone(), (pod.uid.clone(), StopCause::LocalData));
        if !(is_held && set.spec.template.needs.keeps_data) {
            refill::fill(builder, &workload.key, set, slot, false, workload.spec.data_nodes());
        }
    }
}

/// Why a pod under the policy `hold` stays on its lost node.
fn hold_reason(view: &ClusterView, workload: &WorkloadView, slot: &SlotView, needs: &PodNeeds) -> StopCause {
    // Only a Job on replicated volumes is held although its policy is `quorum`.
    if workload.is_quorum_implied {
        return StopCause::Job;
    }
    let volumes = ClaimLocations::new(view);
    let claims = volumes.claimed(&workload.key, slot.key.name(), needs);
    if needs.keeps_data || !claims.iter().all(|claim| volumes.is_on_share(claim)) {
        return StopCause::LocalData;
    }
    let writes_to_share =
        needs.written.iter().any(PersistentStorage::is_shared) || !(claims.is_empty() || workload.has_network_claims);
    match workload.spec.for_kind::<JobSpec>() {
        Some(job) if !job.moves_like_replica() => StopCause::Job,
        _ if writes_to_share => StopCause::Share,
        _ => StopCause::Held,
    }
}

/// Finds a node for a pod. Returns the pods that it preempts.
fn place<'v>(
    view: &ClusterView,
    capacity: &mut ClusterCapacity<'v>,
    volumes: &mut ClaimLocations<'_>,
    pending_pod: &PendingPod<'_>,
    slot: &ObjectKey,
) -> Result<Vec<Victim<'v>>, StopCause> {
    let (needs, workload, name) = (pending_pod.needs, pending_pod.workload, slot.name_key().to_string());
    let claimed = volumes.claimed(workload, slot.name(), needs);
    let home = volumes.home(workload, &claimed, Some(slot));
    match &home {
        VolumeConstraint::On(node) if view.is_lost(node) => return Err(StopCause::LocalData),
        VolumeConstraint::Among(nodes) if nodes.iter().all(|node| view.is_lost(node)) => {
            return Err(StopCause::LocalData);
        }
        VolumeConstraint::Nowhere(_) if is_being_replicated(view, volumes, &claimed) => return Err(StopCause::Copying),
        VolumeConstraint::Nowhere(_) => return Err(StopCause::Volume),
        _ => {}
    }
    let mut request = pending_pod.request(&name, slot.name());
    request.only = home.node_for(capacity, &request);
    let placed = capacity.place(&request).map(|node| (node, Vec::new())).or_else(|| capacity.preempt(&request));
    if let Some((node, victims)) = placed {
        volumes.bind(&claimed, node);
        return Ok(victims);
    }
    if let Some(name) = scarce(view, needs) {
        return Err(StopCause::Device(name.to_owned()));
    }
    if !needs.node_name.is_empty() || !view.nodes.values().any(|node| takes_pods(node) && filter::admits(node, needs)) {
        return Err(StopCause::Pinned);
    }
    let cordoned =
        view.nodes.values().filter(|node| takes_pods(node) && node.unschedulable && filter::admits(node, needs));
    let mut cordoned = Vec::from_iter(cordoned.map(|node| node.name.to_string()));
    if !cordoned.is_empty() {
        cordoned.sort_unstable();
        return Err(StopCause::Cordoned(cordoned));
    }
    let message =
        home.obstacle(capacity, needs, request.index).unwrap_or_else(|| capacity.obstacle(&request).to_string());
    Err(StopCause::NoCapacity(wording::without_rejection_list(&message).trim_end_matches('.').to_owned()))
}

/// Whether all these claims are replicated, and a remaining node is chosen for a replica of each but lacks one yet.
fn is_being_replicated(view: &ClusterView, volumes: &ClaimLocations<'_>, claimed: &[NameKey]) -> bool {
    let Some(all) = claimed.iter().map(|name| volumes.replicated(name)).collect::<Option<Vec<_>>>() else {
        return false;
    };
    let is_chosen = |node: &&NodeId| !view.is_lost(node) && all.iter().all(|volume| volume.targets().contains(node));
    let lacks_one = |node: &NodeId| {
        all.iter().any(|volume| volume.record.as_ref().is_some_and(|record| !record.in_sync.contains(node)))
    };
    view.nodes.keys().filter(is_chosen).any(lacks_one)
}

fn takes_pods(node: &NodeView) -> bool {
    !node.lost && !node.observes
}

/// An extended resource of a pod that no remaining node has.
fn scarce<'n>(view: &ClusterView, needs: &'n PodNeeds) -> Option<&'n str> {
    let is_offered = |name: &str| view.nodes.values().any(|node| takes_pods(node) && node.offer.total(name) > 0);
    needs.other.keys().map(String::as_str).find(|name| !is_offered(name))
}

/// An ordered StatefulSet replaces no pod above one that stays away.
fn keep_order(workload: &WorkloadView, moved: &mut BTreeMap<ObjectKey, Arc<str>>, stopped: &mut StoppedPods) {
    if !workload.spec.for_kind::<StatefulSetSpec>().is_some_and(|spec| spec.is_ordered) {
        return;
    }
    let slots = || workload.sets.iter().flat_map(|set| &set.slots);
    let is_away = |slot: &&SlotView| slot.pod.is_none() || stopped.contains_key(&slot.key);
    let Some(lowest) = slots().filter(is_away).map(|slot| slot.number).min() else { return };
    for slot in slots().filter(|slot| slot.number > lowest) {
        stopped.extend(moved.remove(&slot.key).map(|uid| (slot.key.clone(), (uid, StopCause::Ordered))));
    }
}

fn stop_bare_pods(before: &ClusterView, after: &ClusterView, stopped: &mut StoppedPods) {
    let volumes = ClaimLocations::new(after);
    for bare_pod in &before.pods {
        let Some(pod) = bare_pod.pod.as_ref().filter(|pod| !pod.has_ended() && !before.is_lost(&pod.node)) else {
            continue;
        };
        let claims = || volumes.claimed(&bare_pod.key, bare_pod.key.name(), &bare_pod.needs);
        if after.is_lost(&pod.node) {
            stopped.insert(bare_pod.key.clone(), (pod.uid.clone(), StopCause::NoOwner));
        } else if !after.quorate && needs_majority(after, &volumes, pod, &claims()) {
            stopped.insert(bare_pod.key.clone(), (pod.uid.clone(), StopCause::NoMajority));
        }
    }
}

fn by_workload(view: &ClusterView, stopped: &StoppedPods) -> Vec<StoppedWorkload> {
    let mut stops: BTreeMap<ObjectKey, StoppedWorkload> = BTreeMap::new();
    for (slot, (_, cause)) in stopped {
        let key = slot.outermost(WORKLOAD_DEPTH).unwrap_or_else(|| slot.clone());
        let stop = stops.entry(key.clone()).or_insert_with(|| {
            let remaining = view.workload(&key).map_or(1, |workload| running(view, workload).len());
            StoppedWorkload { key, pods: 0, remaining, cause: cause.clone() }
        });
        (stop.pods, stop.remaining) = (stop.pods + 1, stop.remaining.saturating_sub(1));
    }
    stops.into_values().collect()
}

/// The claims and snapshots that would have no in-sync replica on the remaining machines.
fn volumes_without_replica(view: &ClusterView, lost: &BTreeSet<NodeId>) -> Vec<StoppedWorkload> {
    let stop = |key: &ObjectKey, cause| StoppedWorkload { key: key.clone(), pods: 0, remaining: 0, cause };
    let is_last =
        |in_sync: &BTreeSet<NodeId>| !in_sync.is_disjoint(lost) && in_sync.iter().all(|node| view.is_lost(node));
    let replicated = view.policies.replicated.values();
    let replicated = replicated.filter(|volume| volume.record.as_ref().is_some_and(|record| is_last(&record.in_sync)));
    let local = view.volume_claims.values().filter(|claim| {
        let named = claim.claim.volume.as_ref().and_then(|name| view.policies.volumes.get(name));
        let home = named.map_or(claim.claim.node, |volume| volume.node);
        !claim.claim.is_replicated && home.is_some_and(|node| lost.contains(&node))
    });
    let replicated = replicated.map(|volume| stop(&volume.key, StopCause::LastReplica));
    replicated.chain(local.map(|claim| stop(&claim.key, StopCause::LocalData))).collect()
}
