//! One node's part in one volume: making the first copy, promotion, receiving and discarding.
//!
//! What a primary does is in `primary`. The rules that keep flushed writes are in `skein_model::volume_replicas`; these follow from them:
//!
//! 1. The local record may be stale, or a decision that no majority accepts. So it only suggests what to propose. Whatever could lose a
//!    write, such as serving or deleting a copy, waits until this node's own proposal is acknowledged.
//! 2. At most one proposal is open. Until its outcome is known, the required copies stay those that it was made for.
//! 3. Only a whole node proposes its promotion, unless the user has accepted its older copy. A damaged copy counts only if it is the last
//!    whole one. The promotion drops an unreachable primary from `whole`, or the first flush would wait for it.
//! 4. A node that has lost its copy leaves `whole` before it receives again. It has forgotten its epoch, so a deposed primary could fill
//!    it.
//! 5. A spare or abandoned copy is discarded only while another whole copy is reachable. Otherwise it may be all that is left.
//! 6. A copy receives nothing while its deletion is proposed: it must not be filled again between that decision and the deletion.
//! 7. A volume in use is taken from a primary that is reachable only if that is unfit or cut from the leader, and only for a pod that holds
//!    its lease. Two pods of one claim on two sound nodes would otherwise take it from each other in turn.
//! 8. A volume in use is not taken from a primary whose restart is announced. Its pods run on, and their next flush would fail.
//!    Under replica fencing, this holds only while the primary's daemon is unreachable.
//! 9. Under replica fencing no pod has a lease, so `takeover` has timeouts in the place of rule 7.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_crdt_state::ObjectKey;
use skein_gossip::{Instant, NodeId, Rng};
use skein_model::volume_replicas::{CopyState, Link, Observed, Order, Record, Service, Source, Usage, Volume};

mod failing;
mod primary;
mod promotion;
mod takeover;
#[cfg(test)]
mod tests;

pub(crate) use takeover::{Majority, daemon_timeout};

/// How long a whole node's copy must look unusable before it says so. The record can be ahead of what the node has observed.
const RESIGN_AFTER: Duration = Duration::from_secs(3);
/// The pause after a proposal that failed.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The pause between a service that failed and the next promotion.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// How long a volume that is over may take to be unmounted. On a full disk that never ends, and the volume must go all the more.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// The inputs to one step of a replica.
pub(crate) struct ReplicaInputs<'a> {
    pub(crate) me: NodeId,
    pub(crate) name: &'a str,
    pub(crate) now: Instant,
    pub(crate) volume: &'a Volume,
    pub(crate) observed: &'a Observed,
    pub(crate) usage: Usage,
    /// The volume's source, if this node can read it now.
    pub(crate) source: Option<&'a ObjectKey>,
    pub(crate) alive: &'a BTreeSet<NodeId>,
    pub(crate) has_left: &'a dyn Fn(&NodeId) -> bool,
    /// Whether a node cannot keep this volume in use.
    pub(crate) is_unfit: &'a dyn Fn(&NodeId) -> bool,
    /// Whether a node reports that the disk of its copies has failed.
    pub(crate) has_bad_disk: &'a dyn Fn(&NodeId) -> bool,
    /// Whether the primary's daemon has announced a restart that is waited for.
    pub(crate) is_primary_restarting: bool,
    /// Whether pods here run on such an announcement of this node.
    pub(crate) has_extended_leases: bool,
    /// Whether this node's data directory is known to have gone back in time.
    pub(crate) is_distrusted: bool,
    /// A promotion's epoch must be above this. The other one of two machines may know of promotions that this one does not,
    /// and two copies that have diverged in one epoch could not be told apart.
    pub(crate) least_epoch: u64,
    /// Whether this node can freeze pods; `None` until its engine has responded.
    pub(crate) can_freeze: Option<bool>,
    pub(crate) majority: Majority,
}

impl ReplicaInputs<'_> {
    /// Whether a new mount here would be under replica fencing.
    fn fences_new_mounts(&self) -> bool {
        self.can_freeze == Some(true)
    }
}

/// A record for the majority to decide, and what this node does once it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) record: Record,
    pub(super) then: Then,
    pub(crate) transition: Option<Transition>,
}

/// How a proposal changes a replica's role, and why. Only used for logging.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transition {
    Promoted(&'static str),
    Dropped(NodeId, &'static str),
    InSync(NodeId),
}

/// What follows an acknowledged proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Then {
    Nothing,
    /// Begin to serve.
    Serve {
        mount: bool,
        /// Whether the volume was in use before.
        awaits_promise: bool,
    },
    /// Receive from the record's epoch on.
    Receive,
    /// Acknowledge flushes without these nodes.
    Release(BTreeSet<NodeId>),
    /// Give this order.
    Order(Order),
}

/// One node's state for one volume. At most one proposal is open at a time.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    order: Order,
    open: Option<Proposal>,
    /// Nothing is proposed before this.
    pause_until: Instant,
    primary_missing_since: Option<Instant>,
    unusable_since: Option<Instant>,
    ahead_since: Option<Instant>,
    unmounting_since: Option<Instant>,
    primary_unfit_since: Option<Instant>,
    serving_since: Option<Instant>,
    /// Since when it has had a proposal to make, without an acknowledgement.
    proposing_since: Option<Instant>,
    /// Set while the record surely says that the volume is in use: whether it says so under replica fencing.
    recorded_use: Option<bool>,
    /// The epoch of a decision that this node has made while it had no replica.
    decided_epoch: Option<u64>,
    failing: failing::Failing,
    /// Whether a whole copy has caught up from this one, which therefore is not the older.
    has_been_compared: bool,
    /// Whether the record calls it whole although it may have gone back in time.
    is_doubted: bool,
    /// Whether the record has called it whole for a while although its copy is gone.
    is_missing: bool,
    /// When to step again without news.
    wake: Option<Instant>,
}

impl Replica {
    /// Goes on with a service that an earlier run of the daemon began.
    pub(crate) fn new(observed: &Observed) -> Self {
        let order = observed.serving.as_ref().map(|serving| Order::Serve(serving.service.clone()));
        Replica { order: order.unwrap_or_default(), ..Replica::default() }
    }

    pub(crate) fn order(&self) -> &Order {
        &self.order
    }

    pub(crate) fn open_proposal(&self) -> Option<&Proposal> {
        self.open.as_ref()
    }

    /// Since when this node has waited for a decision, if it serves the volume and so commits may be waiting too.
    pub(crate) fn blocked_since(&self) -> Option<Instant> {
        self.proposing_since.filter(|_| matches!(self.order, Order::Serve(_)))
    }

    pub(crate) fn wake(&self) -> Option<Instant> {
        self.wake
    }

    /// Whether a pod here has waited for the volume in vain, and should try another node.
    pub(crate) fn is_failing(&self) -> bool {
        self.failing.is_failing
    }

    pub(crate) fn has_failed_lately(&self) -> bool {
        self.failing.failed_at.is_some()
    }

    pub(crate) fn is_doubted(&self) -> bool {
        self.is_doubted
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.is_missing
    }

    /// Whether it waits for nothing and has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.order == Order::Keep && self.open.is_none()
    }

    /// Whether containers may use the volume's mount.
    pub(crate) fn is_mounted(&self, observed: &Observed) -> bool {
        let (Order::Serve(service), Some(serving)) = (&self.order, &observed.serving) else { return false };
        service.mount && serving.service.epoch == service.epoch && serving.is_mounted && !serving.has_failed
    }

    /// The volume is over for this node: `then` is ordered once no container uses it. Nobody can take over from a deleted record, so until
    /// then its flushes need no copies.
    pub(crate) fn end(&mut self, usage: Usage, observed: &Observed, then: Order) {
        (self.wake, self.proposing_since) = (None, None);
        match &mut self.order {
            Order::Serve(service) if usage > Usage::Unused => {
                if then != Order::Keep {
                    (service.copies, service.required) = Default::default();
                }
            }
            order => *order = if *observed == Observed::default() { Order::Keep } else { then },
        }
    }

    /// As [`Replica::end`], but a mounted volume is unmounted first. Ending its service is like a power cut, and the copy in the trash
    /// would lack what programs have written without a flush.
    pub(crate) fn unmount_and_end(&mut self, now: Instant, usage: Usage, observed: &Observed, then: Order) {
        let is_mounted = observed.serving.as_ref().is_some_and(|serving| serving.is_mounted && !serving.has_failed);
        if usage == Usage::Unused
            && is_mounted
            && let Order::Serve(service) = &mut self.order
        {
            (service.mount, service.copies, service.required) = Default::default();
            let since = *self.unmounting_since.get_or_insert(now);
            self.wake = None;
            if !self.has_come(now, since + UNMOUNT_TIMEOUT) {
                return;
            }
        }
        self.end(usage, observed, then);
    }

    /// Updates the order, and returns what to propose. The caller reports the outcome to [`Replica::decided`].
    pub(crate) fn step(&mut self, inputs: &ReplicaInputs<'_>, rng: &mut Rng) -> Option<Proposal> {
        self.wake = None;
        self.is_missing = false;
        self.note_failures(inputs);
        self.note_doubt(inputs);
        if let Order::Serve(service) = &mut self.order {
            // Also while a proposal is open: a pod whose lease has ended cannot die before its flush fails.
            service.is_leased = inputs.usage == Usage::Leased;
            service.is_restarting = inputs.has_extended_leases;
        }
        let is_serving = matches!(self.order, Order::Serve(_));
        self.serving_since = is_serving.then(|| self.serving_since.unwrap_or(inputs.now));
        let is_new = self.serving_since.is_some_and(|since| !self.has_come(inputs.now, since + primary::CONNECT_TIME));
        let is_uncompared = !self.is_compared(inputs.observed)
            && self.serving_since.is_some_and(|since| !self.has_come(inputs.now, since + primary::COMPARE_TIME));
        let is_discarding = matches!(self.order, Order::Delete(_) | Order::SetAside);
        if is_discarding && inputs.observed.state != CopyState::Absent {
            return None;
        }
        let proposal = match &inputs.volume.record {
            None => self.create(inputs),
            Some(record) => {
                self.stop_if_over(inputs, record);
                match &mut self.order {
                    // Until the outcome is known, the required copies must stay those that the proposal was made for.
                    Order::Serve(_) if self.open.is_some() => None,
                    Order::Serve(service) => {
                        let waits_for = |node: &NodeId| self.is_doubted || (is_new && inputs.alive.contains(node));
                        let history =
                            primary::History { waits_for: &waits_for, is_uncompared, recorded_use: self.recorded_use };
                        primary::step(service, inputs, record, &history, rng)
                    }
                    _ => self.follow(inputs, record),
                }
            }
        };
        let is_proposing = proposal.is_some() || self.open.is_some();
        self.proposing_since = is_proposing.then(|| self.proposing_since.unwrap_or(inputs.now));
        let proposal = proposal.filter(|_| self.open.is_none() && self.has_come(inputs.now, self.pause_until))?;
        // Whatever its outcome, it may replace the record.
        self.recorded_use.take_if(|recorded| use_in(&proposal.record) != Some(*recorded));
        self.open = Some(proposal.clone());
        Some(proposal)
    }

    /// The open proposal was acknowledged, or it failed or its outcome is unknown.
    pub(crate) fn decided(&mut self, now: Instant, is_acknowledged: bool, rng: &mut Rng) {
        let Some(Proposal { record, then, .. }) = self.open.take() else { return };
        if !is_acknowledged {
            self.pause_until = now + RETRY_AFTER;
            return primary::mishandle_unknown_outcome(&mut self.order, &record, &then);
        }
        (self.proposing_since, self.recorded_use) = (None, use_in(&record));
        match (then, &mut self.order) {
            (Then::Serve { mount, awaits_promise }, order) => {
                *order = Order::Serve(Service { mount, awaits_promise, ..primary::begin(&record, rng) });
            }
            (Then::Receive, _) => self.decided_epoch = Some(record.epoch),
            (Then::Release(nodes), Order::Serve(service)) => service.required.retain(|node, _| !nodes.contains(node)),
            (Then::Order(next), order) => *order = next,
            (Then::Nothing | Then::Release(_), _) => {}
        }
    }

    fn note_doubt(&mut self, inputs: &ReplicaInputs<'_>) {
        let ReplicaInputs { me, observed, .. } = *inputs;
        let Some(record) = &inputs.volume.record else { return };
        let links = observed.serving.iter().flat_map(|serving| &serving.links);
        self.has_been_compared |=
            links.into_iter().any(|(node, link)| record.whole.contains(node) && matches!(link, Link::Synced(_)));
        let has_other = record.whole.iter().any(|node| *node != me && !(inputs.has_left)(node));
        let is_whole = record.whole.contains(&me) && observed.state != CopyState::Absent;
        self.is_doubted = inputs.is_distrusted && is_whole && has_other && !self.is_compared(observed);
    }

    fn is_compared(&self, observed: &Observed) -> bool {
        self.has_been_compared || observed.is_confirmed
    }

    /// Makes the first copy where it is needed, then proposes the record.
    fn create(&mut self, inputs: &ReplicaInputs<'_>) -> Option<Proposal> {
        let ReplicaInputs { volume, observed, .. } = inputs;
        if volume.stored.is_some() || matches!(self.order, Order::Serve(_)) {
            return None;
        }
        let is_needed = inputs.usage >= Usage::Wanted || (volume.is_snapshot() && volume.note.count > 0);
        let has_content = (volume.source == Source::Empty && !volume.is_snapshot()) || inputs.source.is_some();
        self.order = match observed.state {
            CopyState::Absent if is_needed && has_content => {
                Order::Create { bytes: volume.bytes, from: inputs.source.cloned() }
            }
            _ => Order::Keep,
        };
        // A copy that has seen an epoch has a record, which is still to arrive.
        (observed.state == CopyState::Complete && observed.epoch == 0).then(|| Proposal {
            record: Record::first(inputs.me, observed.origin, observed.bytes),
            then: Then::Nothing,
            transition: None,
        })
    }

    /// Ends a service that has failed, was taken over, or has nothing left to do.
    fn stop_if_over(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) {
        let Order::Serve(Service { epoch, .. }) = self.order else { return };
        let serving = inputs.observed.serving.as_ref().filter(|serving| serving.service.epoch == epoch);
        let is_deposed = record.epoch > epoch || (record.epoch == epoch && record.primary != inputs.me);
        if serving.is_some_and(|serving| serving.has_failed) {
            (self.order, self.pause_until) = (Order::Keep, inputs.now + RESTART_AFTER);
        } else if is_deposed || (!needs_service(inputs, record) && self.open.is_none()) {
            self.order = Order::Keep;
        }
    }

    /// The part of a node that does not serve.
    fn follow(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) -> Option<Proposal> {
        let ReplicaInputs { me, observed, .. } = *inputs;
        let has_copy = observed.state != CopyState::Absent;
        let is_other_data =
            observed.epoch > 0 && observed.origin != record.origin && observed.state != CopyState::Partial;
        let must_set_aside = has_copy && (is_other_data || record.abandoned.contains(&me));
        let is_member = record.members.contains(&me);
        // A copy must not be filled again between the decision that it is spare and its deletion.
        let may_discard = self.open.as_ref().is_some_and(|open| matches!(open.then, Then::Order(_)));
        // A lost copy has forgotten its epoch, so a deposed primary could fill it. It must leave `whole` first.
        let is_lost =
            matches!(observed.state, CopyState::Absent | CopyState::Partial) || observed.origin != record.origin;
        let must_resign = is_lost && record.whole.contains(&me) && !matches!(self.order, Order::Receive { .. });
        let receives = is_member && !must_set_aside && !may_discard && !must_resign;
        let least_epoch = self.least_epoch_to_receive(inputs, receives).filter(|_| receives);
        self.order = least_epoch.map_or(Order::Keep, |least_epoch| Order::Receive { least_epoch });
        if observed.serving.is_some() {
            return None;
        }
        if let Some(promotion) = self.promotion(inputs, record) {
            return Some(promotion);
        }
        if receives && least_epoch.is_none() {
            return Some(Proposal { record: record.next(), then: Then::Receive, transition: None });
        }
        if self.has_unknown_epoch(inputs, record) {
            // Until the primary is above it, this copy refuses it, and the two are never compared.
            return Some(Proposal {
                record: Record { epoch: observed.epoch, ..record.next() },
                then: Then::Nothing,
                transition: None,
            });
        }
        // While no whole copy is in sight, a stale one may be all that is left.
        let is_safe_elsewhere = record.whole.iter().any(|node| *node != me && inputs.alive.contains(node));
        let mut next = record.next();
        let is_falsely_whole = self.is_falsely_whole(inputs, record);
        self.is_missing = is_falsely_whole && is_lost && !is_safe_elsewhere;
        if is_falsely_whole && is_safe_elsewhere {
            next.whole.remove(&me);
            let transition = Some(Transition::Dropped(me, "its data is missing or damaged"));
            Some(Proposal { record: next, then: Then::Nothing, transition })
        } else if has_copy && (must_set_aside || !is_member) && is_safe_elsewhere && !record.whole.contains(&me) {
            Some(Proposal {
                record: next,
                then: Then::Order(if must_set_aside { Order::SetAside } else { Order::Delete(record.lineage.clone()) }),
                transition: None,
            })
        } else {
            (!has_copy && next.abandoned.remove(&me)).then_some(Proposal {
                record: next,
                then: Then::Nothing,
                transition: None,
            })
        }
    }

    /// The earliest epoch whose primary may send to this node. `None`: it has no replica that knows, and must get a decision first.
    fn least_epoch_to_receive(&mut self, inputs: &ReplicaInputs<'_>, receives: bool) -> Option<u64> {
        let knows_epoch = inputs.observed.state != CopyState::Absent && inputs.observed.epoch > 0;
        if knows_epoch || !receives {
            self.decided_epoch = None;
        }
        // A snapshot has no pods that a deposed primary could thaw.
        if knows_epoch || inputs.volume.is_snapshot() { Some(0) } else { self.decided_epoch }
    }

    /// Whether this copy has for a while been in an epoch that the record has not reached. The decisions that led there were lost.
    fn has_unknown_epoch(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) -> bool {
        let is_ahead = inputs.observed.epoch > record.epoch && inputs.observed.origin == record.origin;
        self.ahead_since = is_ahead.then(|| self.ahead_since.unwrap_or(inputs.now));
        self.ahead_since.is_some_and(|since| self.has_come(inputs.now, since + RESIGN_AFTER))
    }

    /// Whether the record has called this node whole for a while, though its disk has lost or damaged the copy.
    fn is_falsely_whole(&mut self, inputs: &ReplicaInputs<'_>, record: &Record) -> bool {
        let is_sound = inputs.observed.state == CopyState::Complete && inputs.observed.origin == record.origin;
        let is_false = record.whole.contains(&inputs.me) && !is_sound;
        self.unusable_since = is_false.then(|| self.unusable_since.unwrap_or(inputs.now));
        self.unusable_since.is_some_and(|since| self.has_come(inputs.now, since + RESIGN_AFTER))
    }

    /// Whether a moment has come. If not, the next step is due then.
    fn has_come(&mut self, now: Instant, at: Instant) -> bool {
        if at > now {
            self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
        }
        at <= now
    }
}

/// Set if a record says that its volume is in use: whether it is under replica fencing.
fn use_in(record: &Record) -> Option<bool> {
    record.in_use.then_some(record.is_replica_fenced)
}

/// A claim always has a primary, which can be asked for a snapshot or a backup. A snapshot has one only while copies are made, dropped or
/// scrubbed.
fn needs_service(inputs: &ReplicaInputs<'_>, record: &Record) -> bool {
    let targets = inputs.volume.targets();
    let is_scrubbed = inputs.observed.is_scrub_due && record.primary == inputs.me;
    let is_changing = record.members != record.whole || (!targets.is_empty() && *targets != record.members);
    !inputs.volume.is_snapshot() || is_changing || is_scrubbed
}
