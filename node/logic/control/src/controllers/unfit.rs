//! Which pods an unfit node gives up. The rules are in [`skein_model::fitness`].

use skein_crdt_state::ObjectKey;
use skein_model::fitness::{Failure, Fault, Part};
use skein_model::objects::DAEMON_SET_KIND;
use skein_model::objects::needs::PodNeeds;
use skein_model::objects::taint::{NOT_READY, Tolerance, tolerance};

use super::volumes::{self, Volumes};
use crate::view::{NodeView, PodView, View};

/// Why the pod in a slot does not work on its node, as part of a sentence; `None`: it stays.
pub(super) fn cause(view: &View, slot: &ObjectKey, pod: &PodView, needs: &PodNeeds) -> Option<String> {
    let node = view.nodes.get(&pod.node)?;
    if node.fitness.failures().next().is_none() && node.fitness.failing_volumes.is_empty() {
        return None;
    }
    let workload = volumes::workload_of(slot)
        .filter(|workload| workload != slot && workload.kind().as_str() != DAEMON_SET_KIND)?;
    let toleration = tolerance(&needs.tolerations, NOT_READY, "");
    if !needs.node_name.is_empty() || toleration == Tolerance::ForEver {
        return None;
    }
    let volumes = Volumes::new(view);
    let claims = volumes.claimed(&workload, slot.name(), needs);
    let copied: Vec<_> = claims.iter().filter_map(|claim| volumes.copied(claim)).collect();
    if let Some(volume) = copied.iter().find(|volume| node.fitness.is_failing(&volume.key)) {
        return Some(format!("it cannot mount the volume of \"{}\"", volume.key.name()));
    }
    let is_ready = view.is_ready(pod);
    let is_concerned = |fault: &&Fault| match (fault.part, fault.failure) {
        // A pod that tolerates a missing engine for a while has its own deadline.
        (Part::Engine, Failure::Absent | Failure::Hung) => toleration == Tolerance::No,
        (Part::VolumeDisk, _) => !copied.is_empty(),
        (Part::Mounts, _) => !copied.is_empty() && !is_ready,
        (Part::Network, _) => !needs.host_network,
        _ => !is_ready,
    };
    node.fitness.failures().find(is_concerned).map(|fault| fault.message.clone())
}

/// Whether a pod may be stopped for a successor on this node. One that still serves on a dead engine is not, while the successor would
/// first have to get its images: their only source may be that engine.
pub(super) fn can_succeed(view: &View, pod: &PodView, needs: &PodNeeds, successor: &NodeView) -> bool {
    let has_only_lost_engine = |node: &NodeView| node.fitness.failures().all(|fault| fault.part == Part::Engine);
    let still_serves = view.is_ready(pod) && view.nodes.get(&pod.node).is_some_and(has_only_lost_engine);
    let is_fit = successor.id != pod.node && successor.is_ready() && successor.fault_against(needs).is_none();
    is_fit && (!still_serves || successor.images.has_all(&needs.images))
}
