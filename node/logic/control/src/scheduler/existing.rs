//! The pods on nodes during planning: the view's, minus those leaving, plus those just placed. They are indexed by template, so unqueried
//! templates cost nothing.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use skein_crdt_state::ObjectKey;
use skein_model::objects::inter_pod::{InterPod, Replica};
use skein_model::objects::needs::PodNeeds;

use super::{ClusterCapacity, Leaving, index_of, uses_resources};
use crate::view::{OwnerlessPodView, PodSetView, PodView, View, WorkloadView};

/// Pods of the view that ask for the same.
#[derive(Debug, Clone, Copy)]
pub(super) enum Group<'a> {
    Owned(&'a WorkloadView, &'a PodSetView),
    Solo(&'a OwnerlessPodView),
}

/// A pod of the view that takes room.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExistingPod<'a> {
    pub(super) group: Group<'a>,
    /// Its slot, or itself if nothing owns it.
    pub(super) key: &'a ObjectKey,
    pub(super) index: u32,
    pub(super) view: &'a PodView,
}

/// A pod that this plan has placed.
#[derive(Debug)]
struct Placed {
    of: Arc<InterPod>,
    index: u32,
    node: usize,
}

/// The scheduler's per-pod data.
#[derive(Debug)]
pub(super) struct Existing<'a> {
    /// The groups that have terms of affinity or anti-affinity: all that a pod without terms of its own has to look at.
    with_terms: Vec<Group<'a>>,
    placed_with_terms: Vec<Placed>,
    placed_without: Vec<Placed>,
    /// The keys of the leaving pods, computed lazily.
    leaving: OnceCell<BTreeSet<&'a ObjectKey>>,
    /// Whether any of their terms distinguishes pods of one template.
    pub(super) uses_index: bool,
}

impl<'a> Group<'a> {
    pub(super) fn all(view: &'a View) -> impl Iterator<Item = Group<'a>> {
        let owned = view.workloads.iter().flat_map(|of| of.sets.iter().map(move |set| Group::Owned(of, set)));
        owned.chain(view.pods.iter().map(|pod| Group::Solo(pod)))
    }

    pub(super) fn needs(self) -> &'a PodNeeds {
        match self {
            Group::Owned(_, set) => &set.spec.template.needs,
            Group::Solo(pod) => &pod.needs,
        }
    }

    /// Its own key and that of its workload.
    pub(super) fn keys(self) -> (&'a ObjectKey, &'a ObjectKey) {
        match self {
            Group::Owned(workload, set) => (&set.key, &workload.key),
            Group::Solo(pod) => (&pod.key, &pod.key),
        }
    }

    /// The key and the index of each pod, and the pod if it was placed.
    pub(super) fn places(self) -> impl Iterator<Item = (&'a ObjectKey, u32, Option<&'a PodView>)> {
        let (slots, solo) = match self {
            Group::Owned(_, set) => (set.slots.as_slice(), None),
            Group::Solo(solo) => (&[][..], Some((&solo.key, 0, solo.pod.as_ref()))),
        };
        slots.iter().filter(|slot| !slot.rests).map(|slot| (&slot.key, slot.number, slot.pod.as_ref())).chain(solo)
    }
}

impl<'a> ExistingPod<'a> {
    pub(super) fn replica(&self) -> Replica<'a> {
        self.group.needs().inter_pod.replica(self.index)
    }

    pub(super) fn leaving(&self) -> Leaving<'a> {
        let (group, workload) = self.group.keys();
        Leaving { key: self.key, node: self.view.node, needs: self.group.needs(), group, workload }
    }
}

impl<'a> Existing<'a> {
    pub(super) fn new(view: &'a View) -> Self {
        let with_terms: Vec<Group<'a>> = Group::all(view).filter(|group| has_terms(&group.needs().inter_pod)).collect();
        Existing {
            uses_index: with_terms.iter().any(|group| group.needs().inter_pod.uses_index),
            with_terms,
            placed_with_terms: Vec::new(),
            placed_without: Vec::new(),
            leaving: OnceCell::new(),
        }
    }

    pub(super) fn add(&mut self, of: &Arc<InterPod>, index: u32, node: usize) {
        self.uses_index |= of.uses_index;
        let placed = if has_terms(of) { &mut self.placed_with_terms } else { &mut self.placed_without };
        placed.push(Placed { of: of.clone(), index, node });
    }

    /// One more pod is among those that leave the room.
    pub(super) fn remove(&mut self, key: &'a ObjectKey) {
        if let Some(leaving) = self.leaving.get_mut() {
            leaving.insert(key);
        }
    }
}

fn has_terms(pod: &InterPod) -> bool {
    pod.affinity_terms().next().is_some()
}

impl<'a> ClusterCapacity<'a> {
    pub(super) fn is_leaving(&self, key: &ObjectKey) -> bool {
        self.existing.leaving.get_or_init(|| self.leaving.iter().map(|leaving| leaving.key).collect()).contains(key)
    }

    /// The pods of a group that stay, each with the number of its node.
    pub(super) fn pods_of(&self, group: Group<'a>) -> impl Iterator<Item = (ExistingPod<'a>, usize)> {
        group.places().filter_map(move |(key, index, pod)| {
            let view = pod.filter(|pod| uses_resources(pod) && !self.is_leaving(key))?;
            Some((ExistingPod { group, key, index, view }, index_of(&self.nodes, &view.node)?))
        })
    }

    /// Visits, with the number of its node, at least each pod that the terms of `pod` select and each whose terms select `pod`.
    pub(super) fn visit_related(&self, pod: Replica<'_>, mut visit: impl FnMut(Replica<'_>, usize)) {
        let namespaces = &self.view.policies.namespaces;
        let is_related = |other: &InterPod| {
            pod.of.uses_index
                || other.uses_index
                || pod.of.terms().any(|term| term.selects(pod, other.replica(0), namespaces))
                || other.affinity_terms().any(|term| term.selects(other.replica(0), pod, namespaces))
        };
        let visit_group = |group: Group<'a>| {
            if is_related(&group.needs().inter_pod) {
                self.pods_of(group).for_each(|(other, node)| visit(other.replica(), node));
            }
        };
        let without_terms = if pod.of.terms().next().is_some() {
            Group::all(self.view).for_each(visit_group);
            self.existing.placed_without.as_slice()
        } else {
            self.existing.with_terms.iter().copied().for_each(visit_group);
            &[]
        };
        for placed in self.existing.placed_with_terms.iter().chain(without_terms) {
            visit(placed.of.replica(placed.index), placed.node);
        }
    }
}
