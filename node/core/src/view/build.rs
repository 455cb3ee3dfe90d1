//! How a snapshot is taken: nodes first, since claims come from their reports, then workloads with their slots and pods. What
//! did not become different is taken over from the snapshot before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_crdt_state::{ObjectKey, Store};
use skein_gossip::{NodeId, Now};

use super::{Component, SlotView, View, ViewCache, WorkloadView, nodes, owners, volumes, workloads};
use crate::model::partition::PartitionPolicy;
use crate::status::PodStatus;

impl View {
    /// Takes a snapshot.
    #[must_use]
    pub fn build(store: &Store, component: &Component, now: Now, cache: &mut ViewCache) -> View {
        let changes = cache.begin(store, now.mono);
        let left = store.members().iter().filter(|member| !member.is_active()).map(|member| member.id).collect();
        let claimed = nodes::refresh(store, component, now, cache, &changes, &left);
        let roots = workloads::to_refresh(store, cache, &changes, &claimed);
        roots.iter().for_each(|root| workloads::refresh(store, now, cache, root));
        let nodes = nodes::views(store, component, now, cache);
        let mut seen = component.seen_24h.clone();
        seen.insert(component.me);
        // Observers run nothing, so where they are decides nothing.
        seen.retain(|id| !store.members().is_observer(id));
        let here = seen.iter().filter(|id| nodes.get(*id).is_some_and(|node| !node.lost)).count();
        volumes::refresh(store, cache, &changes);
        cache.policies.refresh(store, &changes);
        let workloads = cache.workloads.views();
        let mut view = View {
            now,
            cluster: store.cluster(),
            me: component.me,
            quorate: component.quorate,
            release: component.release,
            here,
            seen: seen.len(),
            nodes,
            left,
            stale_nodes: cache.stale_nodes.clone(),
            made: made(store, cache, &workloads),
            workloads,
            volume_claims: cache.volume_claims.clone(),
            policies: cache.policies.clone(),
            pods: cache.pods.views(),
            lingering: BTreeSet::new(),
            orphans: Vec::new(),
            terminating: Vec::new(),
            next_orphan: None,
        };
        view.lingering = lingering(store, &view);
        let found = owners::orphans(store, now, cache, &changes, &view);
        (view.orphans, view.terminating, view.next_orphan) = (found.orphans, found.terminating, found.next);
        cache.sweep(&changes, |key| store.is_live(key));
        view
    }
}

/// The workloads that other workloads made and look after.
fn made(
    store: &Store,
    cache: &mut ViewCache,
    workloads: &[Arc<WorkloadView>],
) -> BTreeMap<ObjectKey, Vec<Arc<WorkloadView>>> {
    let mut made: BTreeMap<ObjectKey, Vec<Arc<WorkloadView>>> = BTreeMap::new();
    for workload in workloads {
        let Some((maker, namespace)) = workload.spec.maker().zip(workload.key.outermost(1)) else { continue };
        let living = maker.name_in(&namespace).and_then(|name| store.current_incarnation(&name));
        let Some(key) = living.filter(|key| *cache.uid(&store.cluster(), key) == *maker.uid) else { continue };
        made.entry(key).or_default().push(workload.clone());
    }
    made
}

/// What waits for the ends of pods that nothing wants any more.
struct Waiting {
    /// How the keys of its slots begin.
    prefix: String,
    is_one_at_a_time: bool,
    /// Whether it is deleted in the foreground, and so waits until its pods are not even listed.
    is_terminating: bool,
}

/// The slots of pods that still run though nothing wants them any more, for workloads that wait for that.
fn lingering(store: &Store, view: &View) -> BTreeSet<String> {
    let waits = |workload: &&Arc<WorkloadView>| workload.spec.is_terminating() || (workload.kind.awaits_ends)(workload);
    let waiting = view.workloads.iter().filter(waits).map(|workload| Waiting {
        prefix: format!("{}/", workload.key),
        // Who deletes it does not wait for a node that may never come back, and neither do pods that wait for a lease.
        is_one_at_a_time: workload.kind.is_one_at_a_time
            && !workload.spec.is_terminating()
            && workload.spec.partition() != PartitionPolicy::Quorum,
        is_terminating: workload.spec.is_terminating(),
    });
    let waiting: Vec<Waiting> = waiting.collect();
    if waiting.is_empty() {
        return BTreeSet::new();
    }
    let write_of = |slot: &SlotView| slot.pod.as_ref().map(|pod| pod.write.to_string());
    let wanted: BTreeMap<String, Option<String>> =
        view.slots().map(|(_, slot)| (slot.key.to_string(), write_of(slot))).collect();
    let lingers = |node: &NodeId, status: &PodStatus| {
        let Some(waiting) = waiting.iter().find(|waiting| status.slot.starts_with(&waiting.prefix)) else {
            return false;
        };
        match wanted.get(&status.slot) {
            _ if status.has_ended() && !waiting.is_terminating => false,
            None if waiting.is_one_at_a_time => !view.is_gone(node),
            None => !view.is_lost(node),
            Some(write) => waiting.is_one_at_a_time && write.as_ref() != Some(&status.write) && !view.is_gone(node),
        }
    };
    let pods = store.reports().filter(|(_, section, _)| section.starts_with("pod/"));
    let pods = pods.filter_map(|(node, _, report)| Some((node, postcard::from_bytes::<PodStatus>(&report.body).ok()?)));
    pods.filter(|(node, status)| lingers(node, status)).map(|(_, status)| status.slot).collect()
}
