//! Built-in cluster-scoped objects: the roles of `authorize`, the default StorageClass and the system PriorityClasses.

use serde_json::{Value, json};

use crate::authorize;

/// The system's PriorityClasses with Kubernetes' values, which the scheduler knows too.
pub(crate) const SYSTEM_PRIORITIES: [(&str, i64); 2] =
    [("system-cluster-critical", 2_000_000_000), ("system-node-critical", 2_000_001_000)];

/// All of them.
#[must_use]
pub fn all() -> Vec<Value> {
    authorize::built_in::all()
        .into_iter()
        .chain([storage_class()])
        .chain(SYSTEM_PRIORITIES.map(priority_class))
        .collect()
}

fn priority_class((name, value): (&str, i64)) -> Value {
    json!({
        "apiVersion": "scheduling.k8s.io/v1",
        "kind": "PriorityClass",
        "metadata": {"name": name},
        "value": value,
        "preemptionPolicy": "PreemptLowerPriority",
    })
}

fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "skein.dev/local",
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::admission::check_new;
    use crate::resource::{PRIORITY_CLASSES, STORAGE_CLASSES};
    use crate::structure::FieldValidation;

    #[test]
    fn the_priorities_of_the_system_are_valid_under_their_own_names_alone() {
        let is_valid = |class| check_new(&PRIORITY_CLASSES, priority_class(class), FieldValidation::Strict).is_ok();
        for (name, value) in SYSTEM_PRIORITIES {
            assert_eq!([(name, value), ("mine", value), (name, value + 1)].map(is_valid), [true, false, false]);
        }
    }

    #[test]
    fn the_class_of_volumes_is_valid_and_has_its_defaults() {
        let class = storage_class();
        let checked = check_new(&STORAGE_CLASSES, class.clone(), FieldValidation::Strict).unwrap().object;
        for (field, value) in checked.as_object().unwrap().iter().filter(|(field, _)| *field != "metadata") {
            assert_eq!(class[field], *value, "{field}");
        }
    }
}
