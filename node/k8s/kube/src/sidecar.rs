//! Identifies sidecars: init containers that count with the pod's regular containers.

use serde_json::Value;

/// Whether an init container is a sidecar.
pub(crate) fn is_sidecar(container: &Value) -> bool {
    container["restartPolicy"] == "Always"
}

/// The sidecars of a pod's spec.
pub(crate) fn all(spec: &Value) -> impl Iterator<Item = &Value> {
    spec["initContainers"].as_array().into_iter().flatten().filter(|container| is_sidecar(container))
}

/// The statuses of a pod's sidecars.
pub(crate) fn statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    let init = pod["status"]["initContainerStatuses"].as_array().into_iter().flatten();
    init.filter(move |status| all(&pod["spec"]).any(|sidecar| sidecar["name"] == status["name"]))
}
