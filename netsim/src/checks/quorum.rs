//! Under the policy `quorum` at most one pod of a workload with a number runs at any instant, on all engines together, whether or not
//! their daemons live. It is checked whenever a container starts and whenever a machine wakes.

use std::collections::BTreeMap;

use skein_core::model::STATEFUL_SET_KIND;
use skein_crdt_state::ObjectKey;

use crate::workload::kinds::SINGLETON;
use crate::world::World;

/// Two pods that run at once.
pub(crate) fn check(world: &World) -> Option<String> {
    let mut seen = BTreeMap::new();
    for host in world.hosts.iter().filter(|host| !host.paused) {
        for info in
            host.engine.running().filter(|info| is_always_quorum(&info.slot) && !host.engine.is_orphan(&info.id))
        {
            let slot: ObjectKey = info.slot.parse().ok()?;
            let place = (slot.outermost(2)?.name_key(), slot.name().to_owned());
            if let Some((other, uid)) = seen.insert(place, (host.number, &info.id.uid))
                && (other, uid) != (host.number, &info.id.uid)
            {
                return Some(format!("{slot} runs on h{other} and on h{}", host.number));
            }
        }
    }
    None
}

/// Other workloads have the policy at times, and nothing is promised while it changes.
fn is_always_quorum(slot: &str) -> bool {
    slot.contains(STATEFUL_SET_KIND) || slot.contains(SINGLETON)
}
