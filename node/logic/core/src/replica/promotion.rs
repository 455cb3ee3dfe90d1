//! When a node proposes itself as a volume's primary.

use std::time::Duration;

use skein_gossip::NodeId;
use skein_gossip::injected::{self, Bug};
use skein_model::volume_replicas::{CopyState, Record, Usage};

use super::{Proposal, Replica, ReplicaInputs, Then, Transition, needs_service};

/// How long a primary must be unreachable before a node without a pod's lease takes over. Its pods' leases have long ended by then.
pub(super) const TAKE_OVER_AFTER: Duration = Duration::from_secs(30);
/// How long an unfit primary is given to unmount once its pod has ended. Being taken over loses what was not flushed.
const UNFIT_UNMOUNT_TIME: Duration = Duration::from_secs(3);

/// What has become of a volume's primary.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PrimaryState {
    /// Any in-sync replica may take over.
    pub(super) is_gone: bool,
    /// A replica whose pod may run takes over, since the primary is unreachable.
    pub(super) is_unreachable: bool,
    /// The same, since the primary is unhealthy and keeps the volume.
    pub(super) is_stuck: bool,
}

impl Replica {
    /// This node's promotion, if it should become the primary now.
    pub(super) fn promotion(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) -> Option<Proposal> {
        let mount = inputs.usage >= Usage::Wanted;
        let (mut promotion, reason) = self.promoted_record(inputs, record)?;
        // Only a serving primary knows that the last mount's pods have ended.
        promotion.in_use |= record.in_use;
        if mount {
            promotion.is_replica_fenced = inputs.fences_new_mounts();
        }
        let awaits_promise = record.in_use && !injected::is(Bug::SuccessorIgnoresPromise);
        Some(Proposal {
            record: promotion,
            then: Then::Serve { mount, awaits_promise },
            transition: Some(Transition::Promoted(reason)),
        })
    }

    /// The record after that promotion, and the reason for it.
    fn promoted_record(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) -> Option<(Record, &'static str)> {
        let ReplicaInputs { me, observed, volume, .. } = *inputs;
        let is_missing = !inputs.alive.contains(&record.primary);
        self.primary_missing_since = is_missing.then(|| self.primary_missing_since.unwrap_or(inputs.now));
        if !matches!(observed.state, CopyState::Complete | CopyState::Damaged) || observed.origin != record.origin {
            return None;
        }
        let is_wanted = inputs.usage >= Usage::Wanted;
        let mut promotion = record.promoting(me, observed.epoch.max(inputs.least_epoch), is_wanted);
        // A damaged replica is better than none, and the replica of a removed node never returns.
        let is_last = record.whole.iter().all(|node| *node == me || (inputs.has_left)(node));
        let is_whole = record.whole.contains(&me) && (observed.state == CopyState::Complete || is_last);
        let can_compare = record.whole.iter().any(|node| *node != me && inputs.alive.contains(node));
        if (!is_whole && !injected::is(Bug::PromotionWhileBehind)) || (self.is_doubted && !can_compare) {
            let is_accepted =
                volume.accepted.as_ref().is_some_and(|(node, epoch)| node == inputs.name && *epoch == record.epoch);
            let goes_on = injected::is(Bug::StaleCopyGoesOn) && record.whole.is_disjoint(inputs.alive);
            return (is_accepted || goes_on).then(|| (promotion.forked(), "the user accepted a stale replica"));
        }
        // A primary that has given up its replica serves nothing, whatever it has announced.
        let may_serve = record.in_use && record.whole.contains(&record.primary);
        // An announcement can outlast the restart. A daemon that is back and reports a failure is not waited for.
        let is_back = record.is_replica_fenced && !is_missing;
        if inputs.is_primary_restarting && !is_back && may_serve && record.primary != me {
            return None;
        }
        let primary = if record.in_use && record.is_replica_fenced {
            self.fenced_primary_state(inputs, record)
        } else {
            self.leased_primary_state(inputs, record)
        };
        let is_gone = primary.is_gone || (inputs.has_left)(&record.primary) || !record.whole.contains(&record.primary);
        let reason = if !is_wanted {
            (needs_service(inputs, record) && heir(inputs, record, is_gone) == Some(me))
                .then_some("the volume needs a primary and this replica is preferred")
        } else if record.primary == me {
            Some("this node was already the primary")
        } else if is_gone {
            Some("the primary is gone or out of sync")
        } else if !record.in_use {
            Some("a local pod needs the idle volume")
        } else if primary.is_stuck {
            Some("the primary is unhealthy and a local pod needs the volume")
        } else {
            primary.is_unreachable.then_some("the primary is unreachable and a local pod needs the volume")
        };
        if is_missing || (primary.is_stuck && !self.is_doubted) {
            // Otherwise the first flush would wait for it.
            promotion.whole.remove(&record.primary);
        }
        reason.map(|reason| (promotion, reason))
    }

    /// The state of a primary whose pods have leases. That a pod here holds its lease shows that its predecessor has ended.
    fn leased_primary_state(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) -> PrimaryState {
        let is_leased = inputs.usage == Usage::Leased;
        let missing_since = self.primary_missing_since;
        PrimaryState {
            is_gone: missing_since.is_some_and(|since| self.has_come(inputs.now, since + TAKE_OVER_AFTER)),
            is_unreachable: missing_since.is_some() && is_leased,
            is_stuck: self.has_primary_been_unfit(inputs, record, is_leased, UNFIT_UNMOUNT_TIME),
        }
    }

    /// Whether an unfit primary has kept the volume for a while, although a pod here waits for it.
    pub(super) fn has_primary_been_unfit(
        &mut self,
        inputs: &ReplicaInputs<'_>,
        record: &Record,
        is_awaited: bool,
        timeout: Duration,
    ) -> bool {
        let is_unfit = is_awaited && record.in_use && record.primary != inputs.me && (inputs.is_unfit)(&record.primary);
        self.primary_unfit_since = is_unfit.then(|| self.primary_unfit_since.unwrap_or(inputs.now));
        self.primary_unfit_since.is_some_and(|since| self.has_come(inputs.now, since + timeout))
    }
}

/// Who serves a volume that none of this node's pods wants. Another than the primary does if that is gone, or is idle and either has a bad
/// disk or is not meant to keep a copy.
fn heir(inputs: &ReplicaInputs<'_>, record: &Record, is_primary_gone: bool) -> Option<NodeId> {
    let targets = inputs.volume.targets();
    let is_sound = |node: &&NodeId| inputs.alive.contains(node) && !(inputs.has_bad_disk)(node);
    let sound = || record.whole.iter().filter(is_sound).min_by_key(|node| !targets.contains(node)).copied();
    if is_primary_gone {
        return sound().or_else(|| record.whole.intersection(inputs.alive).next().copied());
    }
    if !record.in_use && (inputs.has_bad_disk)(&record.primary) {
        return sound().or(Some(record.primary));
    }
    let is_moving = !record.in_use && !targets.contains(&record.primary) && targets.contains(&inputs.me);
    if is_moving { sound() } else { Some(record.primary) }
}
