//! The address and the node ports of a Service that returns, from a backup or the trash.

use serde_json::Value;

/// Removes from a Service the allocation that a refusal names. Returns whether it names one.
pub fn give_up(service: &mut Value, refusal: &str) -> bool {
    let Some(spec) = service.get_mut("spec").and_then(Value::as_object_mut) else { return false };
    if refusal.contains("spec.clusterIP") {
        spec.retain(|field, _| field != "clusterIP" && field != "clusterIPs");
        return true;
    }
    let ports = spec.get_mut("ports").and_then(Value::as_array_mut).filter(|_| refusal.contains("nodePort"));
    ports
        .map(|ports| ports.iter_mut().filter_map(Value::as_object_mut).for_each(|it| drop(it.remove("nodePort"))))
        .is_some()
}
