//! What applications keep outside claims, where no backup looks: folders of their hosts, and shares.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;
use skein_values::compose::PROJECT_LABEL;
use skein_values::json::elements;
use skein_values::shares::{Protocol, Share};

use crate::objects::Object;

/// What is mounted from these belongs to the machine, and is nobody's data.
const OF_THE_MACHINE: [&str; 10] = [
    "/dev",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/share/zoneinfo",
    "/var/run",
];
/// Desktops mount disks here.
const DISKS: &str = "/run/media";
const NO_FILES: [&str; 3] = ["BlockDevice", "CharDevice", "Socket"];

/// The places that a workload mounts, or that a PersistentVolume stands for, each in a few words.
pub(crate) fn places(object: &Object) -> BTreeSet<String> {
    match object.pod_spec() {
        Some(spec) => elements(&spec["volumes"]).filter_map(place).collect(),
        None if object.kind() == crate::objects::VOLUME => place(&object.value["spec"]).into_iter().collect(),
        None => BTreeSet::new(),
    }
}

/// One sentence for each place of these objects.
pub(crate) fn sentences<'a>(objects: impl IntoIterator<Item = &'a Object>) -> Vec<String> {
    let mut all = Vec::new();
    for object in objects {
        all.extend(places(object).iter().map(|place| format!("{place} of {} is left out", object.title())));
    }
    all
}

/// One sentence for each Compose project whose services write to such a place of their host.
pub(crate) fn advice(objects: &[Object]) -> Vec<String> {
    let writers = objects.iter().filter(|object| object.pod_spec().is_some_and(writes_to_host));
    let projects = writers.filter_map(|object| object.value["metadata"]["labels"][PROJECT_LABEL].as_str());
    let sentence = |project| {
        format!(
            "what the Compose project {project} writes to its host is left out; to move that into volumes, which backups hold, run in its \
             folder: sudo skein compose migrate"
        )
    };
    BTreeSet::from_iter(projects).into_iter().map(sentence).collect()
}

fn writes_to_host(spec: &Value) -> bool {
    let mounts = || elements(&spec["containers"]).flat_map(|container| elements(&container["volumeMounts"]));
    let is_written =
        |volume: &Value| mounts().any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true);
    elements(&spec["volumes"])
        .any(|volume| volume["hostPath"].is_object() && place(volume).is_some() && is_written(volume))
}

fn place(volume: &Value) -> Option<String> {
    if let Some(Ok(share)) = Share::of(volume) {
        let what = if share.protocol == Protocol::Nfs { "NFS export" } else { "SMB share" };
        return Some(format!("the {what} {share}"));
    }
    let path = volume["hostPath"]["path"].as_str().or_else(|| volume["local"]["path"].as_str())?;
    let is_below = |folder: &str| Path::new(path).starts_with(folder);
    let is_machines = OF_THE_MACHINE.into_iter().any(is_below) && !is_below(DISKS);
    let is_special = NO_FILES.iter().any(|kind| volume["hostPath"]["type"] == *kind);
    (!is_machines && !is_special).then(|| format!("the host path {path}"))
}
