//! The order in which pods that arrive together are admitted.

use super::*;
use crate::fake::CLUSTER;

#[test]
fn a_bare_pod_goes_first() {
    let port = json!([{"name": "web", "image": "web:1", "ports": [{"containerPort": 80, "hostPort": 80}]}]);
    let bare = ObjectKey::root(&Kind::new("Namespace"), "default", 1).child(&Kind::new("Pod"), "solo", 1);
    // Each write gives the other pod another uid.
    for n in 1..9 {
        let owned = facts_of(0, vec![value(n, Some(1), None)], &port);
        let changed = vec![SlotInputs { slot: bare.clone(), ..owned.clone() }, owned];
        let mut world = World::ready();
        world.give(Input::Slots { changed, removed: Vec::new() });
        world.work();
        let report = &world.reports[bare.uid(&CLUSTER).to_string().as_str()];
        assert_eq!(report.phase, Phase::Running, "write {n}");
    }
}
