//! Chooses the pod to evict when the machine is short of disk or memory.
//!
//! 1. Only a pod that has more than it requested is evicted: the lowest priority first, then the largest excess. That is the kubelet's order.
//! 2. Unlike the kubelet, the agent evicts nothing unless those pods together have what is missing, and passes over pods with little of it.
//!    If a claim or a program of the machine has filled the disk, ending every pod would only add an outage.
//! 3. One pod goes at a time, and the next only once that one has freed what it had.
//! 4. Critical pods stay. So do Compose services, which Docker never evicts, and whose containers keep their files anyway.
//!
//! As for the kubelet, a pod's `emptyDir` volumes and writable layers count, the critical pods are those of the two `system-` priority
//! classes, and containers get the kubelet's `oom_score_adj`.

use skein_model::health::{NodeComponent, ResourcePressure};
use skein_model::objects::needs::EPHEMERAL_STORAGE;
use skein_model::objects::priority::PriorityClasses;
use skein_model::objects::quantity::format_bytes;
use skein_primitives::Now;

use super::Agent;

/// From this priority on a pod is critical, as in Kubernetes.
const CRITICAL_PRIORITY: i64 = 2_000_000_000;
/// A pod is worth evicting if it has at least this part of the largest excess.
const LEAST_SHARE: u64 = 10;

/// A pod with more than it requested.
#[derive(Debug, Clone, PartialEq, Eq)]
struct EvictionCandidate<'a> {
    uid: &'a str,
    priority: i64,
    used: u64,
    requested: u64,
}

impl Agent {
    pub(super) fn evict(&mut self, now: Now, scarcity: &ResourcePressure, priorities: &PriorityClasses) {
        if !self.caught_up || self.pods.values().any(|pod| pod.is_being_evicted()) {
            return;
        }
        let is_memory = scarcity.part == NodeComponent::Memory;
        let candidates = scarcity.used.iter().filter_map(|(uid, used)| {
            let needs = &self.pods.get(uid).filter(|pod| pod.is_evictable())?.needs;
            let requested = if is_memory { needs.memory_bytes } else { needs.storage_bytes };
            Some(EvictionCandidate { uid, priority: priorities.for_pod(needs).value, used: *used, requested })
        });
        let Some(victim) = choose(candidates.collect(), scarcity.short_bytes) else { return };
        let message = format!(
            "The node was low on resource: {}. The pod was using {}, and requested {}.",
            if is_memory { "memory" } else { EPHEMERAL_STORAGE },
            format_bytes((victim.used >> 10 << 10).into()),
            format_bytes(victim.requested.into()),
        );
        self.with_pod(now, victim.uid, |pod, ctx| pod.evict(message, ctx));
    }
}

fn choose(mut candidates: Vec<EvictionCandidate<'_>>, short_bytes: u64) -> Option<EvictionCandidate<'_>> {
    let excess = |pod: &EvictionCandidate<'_>| pod.used.saturating_sub(pod.requested);
    candidates.retain(|pod| pod.priority < CRITICAL_PRIORITY && excess(pod) > 0);
    let largest = candidates.iter().map(excess).max()?;
    candidates.retain(|pod| excess(pod) >= largest / LEAST_SHARE);
    let is_enough = candidates.iter().map(|pod| pod.used).fold(0, u64::saturating_add) >= short_bytes;
    candidates.into_iter().filter(|_| is_enough).min_by_key(|pod| (pod.priority, std::cmp::Reverse(excess(pod))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(pods: &[(&'static str, i64, u64, u64)], short_bytes: u64) -> Option<&'static str> {
        let candidates =
            pods.iter().map(|&(uid, priority, used, requested)| EvictionCandidate { uid, priority, used, requested });
        choose(candidates.collect(), short_bytes).map(|pod| pod.uid)
    }

    #[test]
    fn the_pod_that_causes_the_shortage_goes_and_not_a_small_one_of_lower_priority() {
        assert_eq!(chosen(&[("small", -5, 3, 0), ("hog", 0, 900, 0), ("within", -9, 2000, 2000)], 100), Some("hog"));
        assert_eq!(chosen(&[("low", -5, 500, 0), ("hog", 0, 900, 0)], 100), Some("low"));
        assert_eq!(chosen(&[("critical", CRITICAL_PRIORITY, 900, 0)], 100), None);
    }

    #[test]
    fn nothing_goes_if_the_pods_do_not_have_what_is_missing() {
        assert_eq!(chosen(&[("one", 0, 30, 0), ("other", 0, 40, 0)], 100), None);
        assert_eq!(chosen(&[("one", 0, 30, 0), ("other", 0, 70, 0)], 100), Some("other"));
    }
}
