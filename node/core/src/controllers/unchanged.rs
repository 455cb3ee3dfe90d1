//! Workloads that had nothing to do when they were last looked at. While neither they nor what they can see of the nodes became
//! different, and no time has come that was waited for, they have nothing to do still, and are not looked at.
//!
//! In a large cluster that is nearly all of them nearly always. What a workload may depend on beyond itself is listed here;
//! whoever lets a controller look at more must add it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_crdt_state::ObjectKey;
use skein_gossip::{Instant, NodeId};

use super::builder::PlanBuilder;
use crate::model::quota::Quota;
use crate::model::taint::Taint;
use crate::view::{NodeView, Release, View, VolumeClaims, WorkloadView};

/// The workloads that had nothing to do, and how all else was then.
#[derive(Debug, Default)]
pub(super) struct Unchanged {
    nodes: Vec<NodeFacts>,
    left: BTreeSet<NodeId>,
    has_half: bool,
    quorate: bool,
    release: Option<Release>,
    lingering: BTreeSet<String>,
    volume_claims: VolumeClaims,
    quotas: Arc<BTreeMap<String, Vec<Quota>>>,
    pub(super) workloads: Resting,
}

/// What decides about pods that a node has.
#[derive(Debug, PartialEq)]
struct NodeFacts {
    id: NodeId,
    alive: bool,
    lost: bool,
    given_up: bool,
    reported: bool,
    observes: bool,
    name: Arc<str>,
    labels: Arc<BTreeMap<String, String>>,
    engine_down_since: Option<Instant>,
    /// Of a node that is lost: since when its grace runs.
    silent_since: Option<Instant>,
    taints: Arc<[(Taint, Instant)]>,
}

impl NodeFacts {
    fn of(node: &NodeView) -> Self {
        NodeFacts {
            id: node.id,
            alive: node.alive,
            lost: node.lost,
            given_up: node.given_up,
            reported: node.reported,
            observes: node.observes,
            name: node.name.clone(),
            labels: node.labels.clone(),
            engine_down_since: node.engine_down_since,
            silent_since: node.lost.then_some(node.last_contact),
            taints: node.taints.clone(),
        }
    }
}

impl Unchanged {
    /// A plan is made: what was noted counts if what all workloads depend on is as it was.
    pub(super) fn begin(&mut self, view: &View) {
        let facts = || view.nodes.values().map(NodeFacts::of);
        let same = (self.has_half, self.quorate) == (view.has_half(), view.quorate)
            && self.release == Some(view.release)
            && self.left == view.left
            && self.lingering == view.lingering
            && self.volume_claims == view.volume_claims
            && self.quotas == view.policies.quotas
            && self.nodes.len() == view.nodes.len()
            && self.nodes.iter().zip(facts()).all(|(before, now)| *before == now);
        if !same {
            *self = Unchanged {
                nodes: facts().collect(),
                left: view.left.clone(),
                has_half: view.has_half(),
                quorate: view.quorate,
                release: Some(view.release),
                lingering: view.lingering.clone(),
                volume_claims: view.volume_claims.clone(),
                quotas: view.policies.quotas.clone(),
                ..Unchanged::default()
            };
        }
        self.workloads.sweep(view.workloads.len());
    }
}

/// Workloads that had nothing to do.
#[derive(Debug, Default)]
pub(super) struct Resting(BTreeMap<ObjectKey, Rested>);

/// A workload that had nothing to do.
#[derive(Debug)]
struct Rested {
    /// As it was.
    workload: Arc<WorkloadView>,
    /// Those that it made, as they were.
    made: Vec<Arc<WorkloadView>>,
    until: Option<Instant>,
}

impl Rested {
    fn is_as_it_was(&self, workload: &Arc<WorkloadView>, made: &[Arc<WorkloadView>]) -> bool {
        Arc::ptr_eq(&self.workload, workload)
            && self.made.len() == made.len()
            && self.made.iter().zip(made).all(|(before, now)| Arc::ptr_eq(before, now))
    }
}

impl Resting {
    /// Plans a workload, unless it is known that nothing comes of it but when to look again.
    pub(super) fn unless_unchanged<'v>(
        &mut self,
        builder: &mut PlanBuilder<'v>,
        workload: &Arc<WorkloadView>,
        plan: impl FnOnce(&mut PlanBuilder<'v>),
    ) {
        let now = builder.view.now.mono;
        let holds = |until: Option<Instant>| until.is_none_or(|until| until > now);
        let made = builder.view.made_by(&workload.key);
        let known = self.0.get(&workload.key).filter(|known| known.is_as_it_was(workload, made) && holds(known.until));
        if let Some(known) = known {
            known.until.iter().for_each(|at| builder.look_again(*at));
            return;
        }
        let (size, next) = (builder.size(), builder.next.take());
        plan(builder);
        let until = std::mem::replace(&mut builder.next, next);
        until.iter().for_each(|at| builder.look_again(*at));
        if builder.size() == size && holds(until) {
            let rested = Rested { workload: workload.clone(), made: made.to_vec(), until };
            self.0.insert(workload.key.clone(), rested);
        } else {
            self.0.remove(&workload.key);
        }
    }

    /// Forgets all once there are fewer workloads than are noted: some are gone.
    fn sweep(&mut self, workloads: usize) {
        if self.0.len() > workloads {
            self.0.clear();
        }
    }
}
