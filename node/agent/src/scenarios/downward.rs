//! What a pod sees of itself: the downward API, and paths made of its variables.

use std::sync::Arc;

use serde_json::{Value, json};
use skein_model::objects::pod::PodTemplateSpec;
use skein_model::runtime::VolumeKind;

use super::super::SlotFacts;
use super::super::fake::World;

fn facts(template: &Value) -> SlotFacts {
    SlotFacts { template: PodTemplateSpec::of(template).map(Arc::new), ..super::mine(0) }
}

#[test]
fn files_follow_the_labels_and_nothing_restarts() {
    let mut world = World::ready();
    let spec = json!({
        "containers": [{"name": "web", "image": "web:1", "volumeMounts": [{"name": "own", "mountPath": "/own"}]}],
        "volumes": [{"name": "own", "downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}],
    });
    for role in ["replica", "primary"] {
        world.learn(facts(&json!({"metadata": {"labels": {"role": role}}, "spec": spec})));
        world.work();
        let volumes = world.runtime.volumes.values().next().unwrap();
        let VolumeKind::Files { files, .. } = &volumes[0].kind else { panic!("{volumes:?}") };
        assert_eq!(files["labels"].bytes, format!("role=\"{role}\"").into_bytes());
        assert_eq!(world.runtime.running(), [super::id(0, 1, 0)]);
    }
}

#[test]
fn a_path_that_leads_out_of_its_volume_waits_for_another_annotation() {
    let mut world = World::ready();
    let spec = json!({
        "containers": [{
            "name": "web", "image": "web:1",
            "env": [{"name": "PART", "valueFrom": {"fieldRef": {"fieldPath": "metadata.annotations['part']"}}}],
            "volumeMounts": [{"name": "data", "mountPath": "/data", "subPathExpr": "$(PART)"}],
        }],
        "volumes": [{"name": "data", "emptyDir": {}}],
    });
    for (part, reason) in [("/tmp", "CreateContainerConfigError"), ("a/..", "CreateContainerConfigError"), ("a", "")] {
        world.learn(facts(&json!({"metadata": {"annotations": {"part": part}}, "spec": spec})));
        world.work();
        assert_eq!(super::waiting(&world), reason, "{part}");
    }
    assert_eq!(world.runtime.running().len(), 1);
}
