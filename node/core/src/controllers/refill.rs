//! When a slot is filled again: its pod's node is lost, its pod failed, its node has a taint that evicts it, or nothing is there.
//!
//! Apart from `rebalance` a pod is never moved without one of these reasons, and a node that was lost and is back in time keeps its pods.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_crdt_state::{Edit, ObjectKey};
use skein_gossip::injected::{self, Bug};
use skein_gossip::{Instant, NodeId};

use super::Step;
use super::builder::{PendingPod, PlanBuilder, Target};
use crate::model::data::note;
use crate::model::needs::PodNeeds;
use crate::model::partition::PartitionPolicy;
use crate::model::taint::{Effect, NOT_READY, Taint, Tolerance, UNREACHABLE, tolerance};
use crate::slot::Displaced;
use crate::status::Phase;
use crate::view::{LOST_AFTER, NodeView, PodSetView, PodView, SlotView, View};

/// How long an engine may be silent, on a node that is there, before its pods are replaced.
pub(super) const ENGINE_GRACE: Duration = Duration::from_secs(30);

/// How a slot is, as far as filling it goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Condition {
    /// It has a pod that stays.
    Held,
    /// It has a pod that is replaced at this instant, if nothing gets better.
    HeldUntil(Instant),
    /// No pod is there.
    Vacant,
    /// Its node left for good, or somebody deleted the lost node's object.
    Gone,
    /// Its node is lost, for longer than the pod tolerates.
    Lost,
    /// Its node is there, but the engine has not answered for longer than the pod tolerates.
    EngineDown,
    /// It ended, or its node refused it.
    Ended,
    /// Its node has a taint that evicts it.
    EvictedByTaint(Taint),
}

/// How a slot is.
pub(super) fn condition(view: &View, slot: &SlotView, needs: &PodNeeds) -> Condition {
    let Some(pod) = &slot.pod else { return Condition::Vacant };
    if view.left.contains(&pod.node) {
        return Condition::Gone;
    }
    let Some(node) = view.nodes.get(&pod.node) else { return Condition::Held };
    if node.lost {
        // A node that others reach and this one does not has shown by its claim that the pod serves. Taking the slot from
        // it again would go on for ever.
        return if node.alive && pod.claimed { Condition::Held } else { lost(view, node, needs) };
    }
    if pod.has_ended() {
        return match slot.not_before {
            Some(at) if at > view.now.mono => Condition::HeldUntil(at),
            _ => Condition::Ended,
        };
    }
    let engine = node.engine_down_since.map(|since| due(since, grace(needs, NOT_READY, ENGINE_GRACE)));
    let engine = engine.map_or(Condition::Held, |at| when(view, at, Condition::EngineDown));
    if engine == Condition::EngineDown { engine } else { sooner(engine, evicted_by_taint(view, node, needs)) }
}

fn lost(view: &View, node: &NodeView, needs: &PodNeeds) -> Condition {
    // Somebody who deletes the object of a node that is not there says that it will not come back.
    if node.given_up && !node.alive {
        return Condition::Gone;
    }
    when(view, due(node.last_contact, grace(needs, UNREACHABLE, LOST_AFTER)), Condition::Lost)
}

fn evicted_by_taint(view: &View, node: &NodeView, needs: &PodNeeds) -> Condition {
    let mut result = Condition::Held;
    for (taint, since) in node.taints.iter().filter(|(taint, _)| taint.effect == Effect::NoExecute) {
        let at = match tolerance(&needs.tolerations, &taint.key, &taint.value) {
            Tolerance::No => Some(view.now.mono),
            Tolerance::Seconds(seconds) => Some(*since + Duration::from_secs(seconds)),
            Tolerance::ForEver => None,
        };
        result = sooner(result, when(view, at, Condition::EvictedByTaint(taint.clone())));
    }
    result
}

/// How long a pod tolerates one of the taints that nodes get by themselves; `None`: for ever.
fn grace(needs: &PodNeeds, taint: &str, default: Duration) -> Option<Duration> {
    match tolerance(&needs.tolerations, taint, "") {
        Tolerance::No => Some(default),
        Tolerance::Seconds(seconds) => Some(Duration::from_secs(seconds).max(LOST_AFTER)),
        Tolerance::ForEver => None,
    }
}

fn due(since: Instant, grace: Option<Duration>) -> Option<Instant> {
    grace.map(|grace| since + grace)
}

fn when(view: &View, at: Option<Instant>, condition: Condition) -> Condition {
    match at {
        None => Condition::Held,
        Some(at) if at > view.now.mono => Condition::HeldUntil(at),
        Some(_) => condition,
    }
}

/// The one that comes first: a reason before a deadline before none.
fn sooner(a: Condition, b: Condition) -> Condition {
    match (a, b) {
        (Condition::Held, b) => b,
        (a, Condition::Held) => a,
        (Condition::HeldUntil(a), Condition::HeldUntil(b)) => Condition::HeldUntil(a.min(b)),
        (Condition::HeldUntil(_), b) => b,
        (a, _) => a,
    }
}

/// What a policy says to replacing the pods of lost nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowed {
    /// All are replaced.
    All,
    /// One is, if the workload has none here.
    One,
    /// None is.
    None,
}

/// What a policy says to replacing the pods of lost nodes, in this component.
pub(super) fn allowed(view: &View, policy: PartitionPolicy) -> Allowed {
    match policy {
        _ if injected::is(Bug::PolicyIgnored) => Allowed::All,
        PartitionPolicy::Full => Allowed::All,
        PartitionPolicy::Alive if view.has_half() => Allowed::All,
        PartitionPolicy::Alive => Allowed::One,
        // The new pod waits for the lease, and has its image by then.
        PartitionPolicy::Quorum if view.quorate => Allowed::All,
        PartitionPolicy::Quorum | PartitionPolicy::Hold => Allowed::None,
    }
}

/// Fills the slots of one workload that stay and need it. `sets`: the one whose pods matter most first; `growing`: new slots are made
/// in the same plan.
pub(super) fn workload<'v>(
    builder: &mut PlanBuilder<'v>,
    key: &'v ObjectKey,
    policy: PartitionPolicy,
    data_nodes: Option<&'v BTreeSet<NodeId>>,
    sets: &[&'v PodSetView],
    growing: bool,
) {
    let all = sets.iter().flat_map(|set| set.slots.iter().map(move |slot| (*set, slot)));
    slots(builder, key, policy, data_nodes, all, growing);
}

/// The same for some slots, each with its set.
pub(super) fn slots<'v>(
    builder: &mut PlanBuilder<'v>,
    key: &'v ObjectKey,
    policy: PartitionPolicy,
    data_nodes: Option<&'v BTreeSet<NodeId>>,
    slots: impl IntoIterator<Item = (&'v PodSetView, &'v SlotView)>,
    growing: bool,
) {
    let fill = |builder: &mut PlanBuilder<'v>, set: &'v PodSetView, slot: &'v SlotView, displaced: bool| {
        fill(builder, key, set, slot, displaced, data_nodes);
    };
    let allowed = allowed(builder.view, policy);
    let (mut here, mut lost) = (growing, Vec::new());
    for (set, slot) in slots {
        if builder.ending.contains(&slot.key) {
            continue;
        }
        match condition(builder.view, slot, &set.spec.template.needs) {
            Condition::Held => here |= pod_is_here(builder.view, slot),
            Condition::HeldUntil(at) => {
                here |= pod_is_here(builder.view, slot);
                builder.look_again(at);
            }
            Condition::Lost | Condition::EngineDown if allowed == Allowed::All => fill(builder, set, slot, true),
            Condition::Lost | Condition::EngineDown => lost.push((set, slot)),
            Condition::Gone => {
                here = true;
                fill(builder, set, slot, true);
            }
            condition => {
                here = true;
                let evicted = matches!(condition, Condition::EvictedByTaint(_));
                // A pod that was being moved here serves on only while the slot displaces one.
                fill(builder, set, slot, !evicted && slot.sole.is_some_and(|sole| sole.placement.moves));
                if let Some(pending_pod) = builder.pending_pods.last_mut() {
                    pending_pod.evicted = evicted;
                }
            }
        }
    }
    if let Some((set, slot)) = lost.first().filter(|_| allowed == Allowed::One && !here) {
        fill(builder, set, slot, true);
    }
}

/// Notes where a workload has data by now: where its pods have run. What was on a node that left is gone with it.
pub(super) fn note_data(
    builder: &mut PlanBuilder<'_>,
    key: &ObjectKey,
    data_nodes: Option<&BTreeSet<NodeId>>,
    sets: &[&PodSetView],
) {
    let Some(known) = data_nodes else { return };
    let has_run = |pod: &&PodView| pod.status.as_ref().is_some_and(|status| status.phase != Phase::Pending);
    let pods = sets.iter().flat_map(|set| set.slots.iter().filter_map(|slot| slot.pod.as_ref()));
    let nodes: BTreeSet<NodeId> = pods.filter(has_run).map(|pod| pod.node).collect();
    let left = |node: &&NodeId| builder.view.left.contains(*node);
    let new = nodes.difference(known).filter(|node| !left(node)).map(|node| note(node, true));
    let edits: Vec<Edit> = new.chain(known.iter().filter(left).map(|node| note(node, false))).collect();
    if !edits.is_empty() {
        builder.objects.push(Step::Edit { key: key.clone(), edits });
    }
}

fn pod_is_here(view: &View, slot: &SlotView) -> bool {
    slot.pod.as_ref().is_some_and(|pod| !view.is_lost(&pod.node) && !pod.has_ended())
}

/// Asks for a pod in a slot. `displaced`: its node was lost, and may claim it back.
pub(super) fn fill<'v>(
    builder: &mut PlanBuilder<'v>,
    workload: &'v ObjectKey,
    set: &'v PodSetView,
    slot: &'v SlotView,
    displaced: bool,
    data_nodes: Option<&'v BTreeSet<NodeId>>,
) {
    let pod: Option<&PodView> = slot.pod.as_ref();
    let node: Option<NodeId> = pod.map(|pod| pod.node);
    builder.leaves(slot, set, workload);
    let displaces = pod.filter(|_| displaced).map(|pod| Displaced { node: pod.node, write: pod.write });
    builder.pending_pods.push(PendingPod {
        target: Target::There(slot.key.clone()),
        needs: &set.spec.template.needs,
        group: set.key.clone(),
        workload,
        avoid: node,
        displaces,
        sole: slot.sole,
        evicted: false,
        data_nodes,
    });
}
