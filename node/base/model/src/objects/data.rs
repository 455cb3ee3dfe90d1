//! Node-local data: which pods keep any, and which nodes hold a workload's.
//!
//! On another machine a pod would find an empty directory and its data would diverge. So a workload records its data nodes in notes, and
//! its pods are scheduled there.

use std::collections::BTreeSet;
use std::ops::Bound;

use serde_json::Value;
use skein_crdt_state::layout::NOTE_PREFIX;
use skein_crdt_state::path::{self, Step};
use skein_crdt_state::{Edit, ObjectState, Scalar};
use skein_gossip::NodeId;

use super::partition::PARTITION_ANNOTATION;

/// The name of the notes, without [`NOTE_PREFIX`]: one for each node.
const NOTE: &str = "data";
/// Host directories that hold no persistent data.
const NO_DATA_BELOW: [&str; 4] = ["/dev", "/proc", "/sys", "/run"];

/// Whether a pod writes to a host directory.
#[must_use]
pub fn keeps_data(spec: &Value) -> bool {
    let list = |of: &Value, field: &str| of.get(field).and_then(Value::as_array).cloned().unwrap_or_default();
    let containers = ["containers", "initContainers"].into_iter().flat_map(|field| list(spec, field));
    let written: BTreeSet<String> = containers
        .flat_map(|container| list(&container, "volumeMounts"))
        .filter(|mount| mount.get("readOnly").and_then(Value::as_bool) != Some(true))
        .filter_map(|mount| Some(mount.get("name")?.as_str()?.to_owned()))
        .collect();
    list(spec, "volumes").iter().any(|volume| {
        let name = volume.get("name").and_then(Value::as_str).unwrap_or_default();
        volume.get("hostPath").is_some_and(holds_data) && written.contains(name)
    })
}

/// Whether a `hostPath` is a folder or a file with data, not a socket, a device or a view of the kernel.
fn holds_data(host_path: &Value) -> bool {
    let text = |field: &str| host_path.get(field).and_then(Value::as_str).unwrap_or_default();
    let path = text("path").trim_end_matches('/');
    let is_below =
        |folder: &&str| path.strip_prefix(*folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    !matches!(text("type"), "Socket" | "CharDevice" | "BlockDevice")
        && !path.ends_with(".sock")
        && !path.starts_with("/var/run/")
        && !NO_DATA_BELOW.iter().any(is_below)
}

/// The warning for a workload that keeps node-local data and sets no partition policy.
#[must_use]
pub fn warning(kind: &str, workload: &Value) -> Option<&'static str> {
    let names_policy = |metadata: &str| {
        workload.pointer(metadata).and_then(|metadata| metadata.get("annotations")?.get(PARTITION_ANNOTATION)).is_some()
    };
    let pod = workload.pointer("/spec/template/spec")?;
    // The pods of a DaemonSet, and those that name their machine, stay there anyway.
    let is_pinned = pod["nodeName"].is_string() || pod["nodeSelector"]["kubernetes.io/hostname"].is_string();
    let stays = keeps_data(pod)
        && !is_pinned
        && kind != super::DAEMON_SET_KIND
        && !names_policy("/metadata")
        && !names_policy("/spec/template/metadata");
    let mut volumes = pod["volumes"].as_array().into_iter().flatten();
    let has_claims = volumes.any(|volume| volume["persistentVolumeClaim"].is_object())
        || workload.pointer("/spec/volumeClaimTemplates/0").is_some();
    stays.then_some(if has_claims {
        "its pods write to a folder of their machine (hostPath), so they stay on that machine, unless one of their claims is replicated; \
         then they fail over with that volume, and get what is in that folder on the other machine"
    } else {
        "its pods write to a folder of their machine (hostPath), so they stay on that machine, also while it is away; with the annotation \
         skein.dev/partition: alive they start elsewhere instead, with what is in that folder there"
    })
}

/// The nodes that have data of a workload.
#[must_use]
pub fn nodes_with_data(workload: &ObjectState) -> BTreeSet<NodeId> {
    let prefix = format!("{NOTE_PREFIX}{NOTE}");
    let notes = workload
        .leaves()
        .range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded))
        .take_while(|(path, _)| path.starts_with(&prefix));
    notes.filter_map(|(path, _)| node_of(path)).collect()
}

fn node_of(path: &str) -> Option<NodeId> {
    match path::parse(path)?.as_slice() {
        [Step::Field(_), Step::Field(node)] => node.parse().ok(),
        _ => None,
    }
}

/// The edit that notes that a node has data of a workload, or has none any more.
#[must_use]
pub fn note(node: &NodeId, has_data: bool) -> Edit {
    let mut path = String::new();
    path::push_field(&mut path, &format!("{NOTE_PREFIX}{NOTE}"));
    path::push_field(&mut path, &node.to_string());
    if has_data { Edit::set(&path, Scalar::Bool(true)) } else { Edit::unset(&path) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(host_path: &Value, read_only: bool) -> Value {
        json!({
            "containers": [{"name": "db", "volumeMounts": [{"name": "v", "mountPath": "/data", "readOnly": read_only}]}],
            "volumes": [{"name": "v", "hostPath": host_path}, {"name": "other", "hostPath": {"path": "/srv"}}],
        })
    }

    #[test]
    fn a_folder_of_the_machine_that_is_written_to_is_data_and_sockets_devices_and_what_is_only_read_are_not() {
        for path in ["/srv/redis", "/var/lib/db/", "/home/ann/notes", "/device", "/running"] {
            assert!(keeps_data(&pod(&json!({"path": path}), false)), "{path}");
            assert!(!keeps_data(&pod(&json!({"path": path}), true)), "{path}, only read");
        }
        for path in
            ["/dev", "/dev/ttyUSB0", "/proc/", "/sys/fs/cgroup", "/var/run/docker.sock", "/run/udev", "/x/y.sock"]
        {
            assert!(!keeps_data(&pod(&json!({"path": path}), false)), "{path}");
        }
        assert!(!keeps_data(&pod(&json!({"path": "/srv/x", "type": "Socket"}), false)));
        assert!(!keeps_data(&json!({"volumes": 3, "containers": [{"volumeMounts": "x"}]})));
    }

    #[test]
    fn host_data_without_a_partition_policy_warns() {
        let workload = |metadata: Value| json!({"metadata": metadata, "spec": {"template": {"spec": pod(&json!({"path": "/srv/db"}), false)}}});
        assert!(warning("Deployment.apps", &workload(json!({}))).is_some());
        assert_eq!(warning("DaemonSet.apps", &workload(json!({}))), None);
        let mut pinned = workload(json!({}));
        pinned["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "attic"});
        assert_eq!(warning("Deployment.apps", &pinned), None);
        assert_eq!(
            warning("Deployment.apps", &workload(json!({"annotations": {PARTITION_ANNOTATION: "alive"}}))),
            None
        );
        assert_eq!(warning("Deployment.apps", &json!({"spec": {"template": {"spec": {}}}})), None);
        assert_eq!(warning("Deployment.apps", &json!({"data": {}})), None);
    }

    #[test]
    fn data_nodes_round_trip() {
        let (one, edit) = (NodeId([3; 32]), note(&NodeId([3; 32]), true));
        assert_eq!(node_of(&edit.path), Some(one));
        assert!(edit.path.starts_with(NOTE_PREFIX));
        assert_eq!(note(&one, false).path, edit.path);
    }
}
