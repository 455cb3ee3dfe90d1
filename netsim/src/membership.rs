//! A model of cluster membership: from the admissions and removals that each running member knows, it derives which hosts must be, may
//! be and must not be members, and what their operators do about it. It is pure; `world/membership.rs` applies it to a run.
//!
//! 1. The *main group* is the largest set of hosts that are connected by accepting each other, and that each accept themselves. Ties go
//!    to the group that knows more removals (removed nodes may have admitted the other), then to the one with the lowest host.
//! 2. The *witnesses* of a host are the other hosts of the main group. Only their knowledge counts: nothing else is sure to spread.
//! 3. A host must never be a member again once its removal is known to a witness that no witness knows to be removed itself.
//! 4. Otherwise it must be a member if any witness accepts it.
//! 5. Otherwise it must not be a member until it is admitted again. Only a host without witnesses may be either.

use std::collections::{BTreeMap, BTreeSet};

use crate::host::Standing;

/// A host's entry in one node's member list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    Active,
    Left,
    Removed,
    /// Admitted only by a removed node, whose remover had not seen the admission.
    Unvouched,
}

/// One node's member list, by host number.
pub(crate) type View = BTreeMap<usize, Entry>;

/// The model's conclusion about a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Rule 3.
    Removed,
    /// Rule 4.
    Member,
    /// Rule 5: it has left.
    Left,
    /// Rule 5: its admission is void.
    Unvouched,
    /// Rule 5: witnesses know nothing of it, or only a removal that does not count.
    Unknown,
    /// Rule 5: there are no witnesses.
    Undecided,
}

/// What an operator sees of a host and of the run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observed {
    pub(crate) standing: Standing,
    pub(crate) is_founder: bool,
    /// Whether the daemon lists itself as a member. `None`: it is not running.
    pub(crate) accepts_itself: Option<bool>,
    /// Whether faults have stopped, so that waiting no longer helps.
    pub(crate) is_healed: bool,
    /// Whether no member that is down or partitioned away could know of further removals.
    pub(crate) has_all_views: bool,
}

/// A way in which a host's [`Standing`] can contradict the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mismatch {
    /// Its admission never reached the main group.
    LostAdmission,
    /// Its removal turned out not to count.
    VoidRemoval,
    /// It has stopped over a void admission, though a witness knows a valid one.
    SelfExcluded,
    /// Its membership has ended.
    Ended,
}

impl Mismatch {
    /// In the order of correction: a reinstated host may turn out to exclude itself.
    pub(crate) const ALL: [Mismatch; 4] =
        [Mismatch::LostAdmission, Mismatch::VoidRemoval, Mismatch::SelfExcluded, Mismatch::Ended];
}

/// How a [`Mismatch`] is corrected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Correction {
    /// The operator stops the host and has it join with an empty disk.
    Rejoin,
    /// The host counts as a member again.
    Reinstate,
    /// The host counts as removed.
    MarkRemoved,
    /// The host is leaving anyway, but writes that it accepted may be lost.
    ForfeitWrites,
}

/// The views of the main group, by host number.
#[derive(Debug)]
pub(crate) struct Membership {
    views: BTreeMap<usize, View>,
}

impl Membership {
    /// Builds the model from the views of all running members.
    pub(crate) fn new(mut views: BTreeMap<usize, View>) -> Self {
        let group = main_group(&views);
        views.retain(|host, _| group.contains(host));
        Membership { views }
    }

    /// Rule 2: each witness that lists `host`, with its entry.
    fn entries(&self, host: usize) -> impl Iterator<Item = (usize, Entry)> {
        let witnesses = self.views.iter().filter(move |(witness, _)| **witness != host);
        witnesses.filter_map(move |(witness, view)| Some((*witness, *view.get(&host)?)))
    }

    /// Whether any witness has this entry for `host`.
    pub(crate) fn is_listed_as(&self, host: usize, wanted: Entry) -> bool {
        self.entries(host).any(|(_, entry)| entry == wanted)
    }

    /// Whether any witness knows that the membership of `host` has ended.
    pub(crate) fn is_end_known(&self, host: usize) -> bool {
        self.entries(host).any(|(_, entry)| entry != Entry::Active)
    }

    /// Rules 3 to 5.
    fn verdict(&self, host: usize) -> Verdict {
        if self
            .entries(host)
            .any(|(witness, entry)| entry == Entry::Removed && !self.is_listed_as(witness, Entry::Removed))
        {
            return Verdict::Removed;
        }
        if self.is_listed_as(host, Entry::Active) {
            return Verdict::Member;
        }
        if self.views.keys().all(|witness| *witness == host) {
            return Verdict::Undecided;
        }
        match self.entries(host).next().filter(|_| !self.is_listed_as(host, Entry::Removed)) {
            Some((_, Entry::Left)) => Verdict::Left,
            Some((_, Entry::Unvouched)) => Verdict::Unvouched,
            _ => Verdict::Unknown,
        }
    }

    /// The correction that is due now, if `host` has this mismatch.
    pub(crate) fn correction(&self, mismatch: Mismatch, host: usize, seen: Observed) -> Option<Correction> {
        use Standing::{Joining, Leaving, Member, Removed};
        match (mismatch, seen.standing, self.verdict(host)) {
            (Mismatch::LostAdmission, Member | Leaving, Verdict::Unknown) => {
                (seen.is_healed && seen.accepts_itself.is_some() && !seen.is_founder).then_some(Correction::Rejoin)
            }
            (Mismatch::VoidRemoval, Removed, Verdict::Member) => seen.has_all_views.then_some(Correction::Reinstate),
            (Mismatch::SelfExcluded, Member, _) if self.is_listed_as(host, Entry::Active) => {
                (seen.is_healed && seen.accepts_itself == Some(false)).then_some(Correction::Rejoin)
            }
            (Mismatch::Ended, Joining | Member | Leaving, Verdict::Removed) => Some(Correction::MarkRemoved),
            (Mismatch::Ended, Member, Verdict::Left | Verdict::Unvouched) => Some(Correction::Rejoin),
            (Mismatch::Ended, Leaving, Verdict::Unvouched) => Some(Correction::ForfeitWrites),
            _ => None,
        }
    }
}

/// Rule 1.
fn main_group(views: &BTreeMap<usize, View>) -> BTreeSet<usize> {
    let accepts = |a: usize, b: usize| views[&a].get(&b) == Some(&Entry::Active);
    let removals = |host: usize| views[&host].values().filter(|entry| **entry == Entry::Removed).count();
    let weight = |group: &BTreeSet<usize>| (group.len(), group.iter().map(|host| removals(*host)).max());
    let mut rest: BTreeSet<usize> = views.keys().copied().filter(|host| accepts(*host, *host)).collect();
    let mut best = BTreeSet::new();
    while let Some(first) = rest.pop_first() {
        let (mut group, mut open) = (BTreeSet::from([first]), vec![first]);
        while let Some(one) = open.pop() {
            let more: Vec<usize> =
                rest.iter().copied().filter(|other| accepts(one, *other) && accepts(*other, one)).collect();
            rest.retain(|other| !more.contains(other));
            group.extend(&more);
            open.extend(more);
        }
        if weight(&group) > weight(&best) {
            best = group;
        }
    }
    best
}

#[cfg(test)]
mod tests;
