//! The primary's part: which copies its flushes wait for, and which the record calls whole.
//!
//! The *required* copies always include all that are, or may yet become, whole. So a node becomes required before it is proposed as whole,
//! and stays required until a record without it is acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use skein_gossip::injected::{self, Bug};
use skein_gossip::{NodeId, Rng};
use skein_model::volume_replicas::{Link, Order, Record, Service, Serving, Usage};

use super::{Proposal, ReplicaInputs, Then, Transition};

/// How long a new service waits for the whole copies of reachable nodes. After a power cut they start at about the same time, and one of
/// them may be the newer.
pub(super) const CONNECT_TIME: Duration = Duration::from_secs(6);

/// How long a service that was compared with no other copy replaces none that is away, unless a flush needs that. Its own may have gone
/// back in time without anybody knowing, and the other machine may only be slow to boot.
pub(super) const COMPARE_TIME: Duration = Duration::from_secs(60);

/// What a primary remembers of its service.
pub(super) struct History<'a> {
    /// Whether a copy stays whole although it stalls.
    pub(super) waits_for: &'a dyn Fn(&NodeId) -> bool,
    /// See [`COMPARE_TIME`].
    pub(super) is_uncompared: bool,
    /// Set while the record surely says that the volume is in use: whether it says so under replica fencing.
    pub(super) recorded_use: Option<bool>,
}

/// The service that follows an acknowledged promotion.
pub(super) fn begin(record: &Record, rng: &mut Rng) -> Service {
    let others = record.whole.iter().filter(|node| **node != record.primary);
    let required = others.map(|node| (*node, rng.random())).collect();
    Service { epoch: record.epoch, is_replica_fenced: record.is_replica_fenced, required, ..Service::default() }
}

/// Updates the service, and returns what to propose.
pub(super) fn step(
    service: &mut Service,
    inputs: &ReplicaInputs<'_>,
    record: &Record,
    history: &History<'_>,
    rng: &mut Rng,
) -> Option<Proposal> {
    let History { waits_for, is_uncompared, recorded_use } = *history;
    if record.epoch < service.epoch {
        // A restarted daemon has not heard of its own promotion again. If a majority does not know it either, its voters were removed.
        return Some(Proposal { record: record.next(), then: Then::Order(Order::Keep), transition: None });
    }
    service.bytes = inputs.volume.bytes;
    service.salvage = if inputs.volume.awaits_salvage() { inputs.volume.salvage.clone() } else { String::new() };
    service.check.clone_from(&inputs.volume.check);
    service.copies = record.members.iter().chain(service.required.keys()).copied().collect();
    service.copies.remove(&inputs.me);
    let serving = inputs.observed.serving.as_ref().filter(|serving| serving.service.epoch == service.epoch)?;
    let link = |node: &NodeId| serving.links.get(node).copied().unwrap_or_default();
    if record.whole.iter().any(|node| link(node) == Link::Ahead) {
        return Some(resign(inputs.me, record));
    }
    let mut next = record.clone();
    let awaits_decision = update_mount(service, serving, inputs, recorded_use, &mut next);
    note_copy(&mut next, inputs, serving);
    next.members = members(service, serving, inputs, record);
    let has_diverged = |node: &NodeId| matches!(link(node), Link::Ahead | Link::Differs);
    next.abandoned.extend(next.members.extract_if(.., has_diverged));
    next.abandoned.retain(|node| !(inputs.has_left)(node));
    // A whole copy that has not connected yet may be the newer, and one made from this copy must not pass for its equal.
    let is_awaited = |node: &NodeId| {
        *node != inputs.me && matches!(link(node), Link::Down | Link::Stalling) && (is_uncompared || waits_for(node))
    };
    let may_be_older = record.whole.iter().any(is_awaited);
    for node in record.members.intersection(&next.members).filter(|node| **node != inputs.me) {
        if may_be_older && !record.whole.contains(node) {
            continue;
        }
        let is_early = injected::is(Bug::WholeBeforeComplete) && matches!(link(node), Link::Copying(_));
        if matches!(link(node), Link::Synced(_)) || is_early {
            service.required.entry(*node).or_insert_with(|| rng.random());
        }
        if has_confirmed(service, serving, node) || is_early {
            next.whole.insert(*node);
        }
    }
    let is_leaving =
        |node: &&NodeId| (link(node) == Link::Stalling && !waits_for(node)) || !next.members.contains(node);
    let leaving: BTreeSet<NodeId> = service.required.keys().filter(is_leaving).copied().collect();
    next.whole.retain(|node| *node == inputs.me || (service.required.contains_key(node) && !leaving.contains(node)));
    if injected::is(Bug::FlushBeforeRemoval) {
        service.required.retain(|node, _| !leaving.contains(node));
    }
    // A node that is not whole here leaves by a decision too: its entry may still be under way.
    (next != *record || !leaving.is_empty() || awaits_decision).then(|| Proposal {
        record: next.next(),
        then: Then::Release(leaving),
        transition: transition(record, &next),
    })
}

/// Mounts or unmounts the volume, and notes its use in the next record. Returns whether a mount waits for that to be decided.
fn update_mount(
    service: &mut Service,
    serving: &Serving,
    inputs: &ReplicaInputs<'_>,
    recorded_use: Option<bool>,
    next: &mut Record,
) -> bool {
    let (is_wanted, is_salvaging) = (inputs.usage >= Usage::Wanted, !service.salvage.is_empty());
    let is_fenced = inputs.fences_new_mounts();
    let is_recorded = recorded_use == Some(is_fenced);
    if service.mount {
        let has_lost_freezer = service.is_replica_fenced && inputs.can_freeze == Some(false);
        service.mount = inputs.usage > Usage::Unused && !is_salvaging && !has_lost_freezer;
    } else if is_wanted && is_recorded && !is_salvaging && !serving.service.mount && !serving.is_mounted {
        // Once an unmount is ordered, it must be seen to be over: otherwise an old observation would pass for the new mount.
        (service.mount, service.is_replica_fenced) = (true, is_fenced);
    }
    // Until the worker has started, the pods of the previous primary may still run.
    next.in_use = is_wanted || service.mount || serving.is_mounted || (next.in_use && !serving.has_started);
    let awaits_mount = is_wanted && !service.mount;
    if awaits_mount {
        next.is_replica_fenced = is_fenced;
    }
    awaits_mount && !is_recorded
}

/// Stops serving, because another in-sync replica is ahead of this one.
fn resign(me: NodeId, record: &Record) -> Proposal {
    let mut next = Record { in_use: record.in_use && record.is_replica_fenced, ..record.next() };
    next.whole.remove(&me);
    let transition = Some(Transition::Dropped(me, "another replica has newer data"));
    Proposal { record: next, then: Then::Order(Order::Keep), transition }
}

/// The first difference between the in-sync replicas of two records.
fn transition(record: &Record, next: &Record) -> Option<Transition> {
    let Some(node) = record.whole.difference(&next.whole).next() else {
        return next.whole.difference(&record.whole).next().copied().map(Transition::InSync);
    };
    let reason = if next.abandoned.contains(node) {
        "its data has diverged"
    } else if next.members.contains(node) {
        "it stopped acknowledging writes"
    } else {
        "it is no longer a desired replica"
    };
    Some(Transition::Dropped(*node, reason))
}

/// Puts what others need to know of the primary's copy into the record.
fn note_copy(record: &mut Record, inputs: &ReplicaInputs<'_>, serving: &Serving) {
    let observed = inputs.observed;
    record.bytes = record.bytes.max(observed.bytes);
    record.lineage.clone_from(&observed.lineage);
    // A size that sways around a step must not cost a decision each time.
    let is_close = |noted: u64| noted.abs_diff(observed.used_bytes) <= noted / 5;
    record.used_bytes = record.used_bytes.filter(|noted| is_close(*noted)).or(Some(observed.used_bytes));
    if let Some(salvage) = serving.salvage.as_ref().filter(|salvage| salvage.request == inputs.volume.salvage) {
        record.salvage = Some(salvage.clone());
    }
}

/// Whether a copy has confirmed a flush since it became required, and so has every write that was or will be acknowledged.
fn has_confirmed(service: &Service, serving: &Serving, node: &NodeId) -> bool {
    service.required.get(node).is_some_and(|token| serving.links.get(node) == Some(&Link::Synced(Some(*token))))
}

/// The next members on the way to the leader's targets. A whole copy is dropped only once all targets are whole and reachable.
fn members(service: &Service, serving: &Serving, inputs: &ReplicaInputs<'_>, record: &Record) -> BTreeSet<NodeId> {
    let targets = inputs.volume.targets();
    let has_arrived = targets.is_subset(&record.whole) && targets.is_subset(inputs.alive);
    let stays =
        |node: &&NodeId| targets.is_empty() || targets.contains(node) || (record.whole.contains(node) && !has_arrived);
    // A former member may be deleting its copy, so what it has confirmed must be forgotten first.
    let is_forgotten = |node: &NodeId| !service.required.contains_key(node) && !serving.links.contains_key(node);
    let may_join = |node: &&NodeId| !record.abandoned.contains(node) && is_forgotten(node);
    let members = record.members.iter().filter(stays).chain(targets.iter().filter(may_join));
    members.filter(|node| !(inputs.has_left)(node)).copied().chain([inputs.me]).collect()
}

/// Breaks the rule that an unknown outcome changes nothing, in builds with injected bugs.
pub(super) fn mishandle_unknown_outcome(order: &mut Order, proposed: &Record, then: &Then) {
    let (Order::Serve(service), Then::Release(leaving)) = (order, then) else { return };
    if injected::is(Bug::UnknownRemovalIsMade) {
        service.required.retain(|node, _| !leaving.contains(node));
    }
    if injected::is(Bug::UnknownEntryIsNotMade) && leaving.is_empty() {
        service.required.retain(|node, _| !proposed.whole.contains(node));
    }
}
