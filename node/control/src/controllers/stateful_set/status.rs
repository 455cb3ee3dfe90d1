//! The status of a StatefulSet.

use serde_json::{Map, Value};
use skein_model::objects::stateful::StatefulSetSpec;
use skein_model::objects::workload::PodSetSpec;
use skein_model::rendered::generation;

use crate::controllers::status::{Count, Status, StatusInput};

pub(super) fn status(input: &StatusInput<'_>) -> Status {
    let object = input.object;
    let spec = StatefulSetSpec::of(object);
    let latest = format!("{}-{}", object.key().name(), spec.common.template_hash);
    let (mut all, mut updated, mut before) = (Count::default(), Count::default(), None);
    for set in &input.sets {
        let count = input.observed.count(set, spec.common.min_ready_seconds);
        all.add(count);
        if set.name() == latest {
            updated = count;
        } else if count.replicas > 0 {
            let revision = input.store.object(set).map_or(0, |set| PodSetSpec::of(set).revision);
            before = before.max(Some((revision, set.name(), count.replicas)));
        }
    }
    let wanted = u64::from(spec.replicas);
    // As in Kubernetes, the new revision becomes current once all pods are updated and ready.
    let is_done = updated.replicas == wanted && updated.ready == wanted;
    let (current, current_replicas) = match before {
        Some((_, name, replicas)) if !is_done => (name, replicas),
        _ => (latest.as_str(), updated.replicas),
    };
    let mut fields: Map<String, Value> = Map::new();
    let numbers = [
        ("replicas", all.replicas),
        ("readyReplicas", all.ready),
        ("availableReplicas", all.available),
        ("currentReplicas", current_replicas),
        ("updatedReplicas", updated.replicas),
        ("observedGeneration", generation(object)),
        ("collisionCount", 0),
    ];
    fields.extend(numbers.map(|(field, number)| (field.to_owned(), number.into())));
    fields.insert("currentRevision".into(), current.into());
    fields.insert("updateRevision".into(), latest.as_str().into());
    Status { fields, newest_ms: all.progress_ms, due_ms: all.due_ms, ..Status::default() }
}
