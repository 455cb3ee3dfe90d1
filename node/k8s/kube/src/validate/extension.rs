//! Validation of PersistentVolumes, webhooks and APIServices.

use serde_json::Value;
use skein_values::json::elements;

use super::is_empty;
use crate::status::Problem;

/// The volume sources; exactly one must be set.
pub(super) const SOURCES: [&str; 22] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "csi",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "glusterfs",
    "hostPath",
    "iscsi",
    "local",
    "nfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

pub(crate) fn volume(object: &Value, problems: &mut Vec<Problem>) {
    let spec = &object["spec"];
    if spec["capacity"].is_object() && spec["capacity"]["storage"].is_null() {
        problems.push(Problem::not_supported("spec.capacity", &spec["capacity"], &["storage"]));
    }
    match SOURCES.into_iter().filter(|source| spec[*source].is_object()).collect::<Vec<_>>().as_slice() {
        [] => problems.push(Problem::required("spec", "must specify a volume type")),
        [_] => {}
        [_, others @ ..] => {
            for other in others {
                let why = "may not specify more than 1 volume type";
                problems.push(Problem::forbidden(format!("spec.{other}"), why));
            }
        }
    }
    if spec["local"].is_object() && !spec["nodeAffinity"]["required"].is_object() {
        problems.push(Problem::required("spec.nodeAffinity", "Local volume requires node affinity"));
    }
}

pub(crate) fn webhooks(object: &Value, problems: &mut Vec<Problem>) {
    for (i, webhook) in elements(&object["webhooks"]).enumerate() {
        let (config, here) = (&webhook["clientConfig"], format!("webhooks[{i}]"));
        if is_empty(&config["url"]) != config["service"].is_object() {
            let why = "exactly one of url or service is required";
            problems.push(Problem::required(format!("{here}.clientConfig"), why));
        }
        // Such as `pods.example.com`: of three parts at least.
        let name = webhook["name"].as_str().unwrap_or_default();
        if !name.is_empty() && name.split('.').count() < 3 {
            let why = "should be a domain with at least three segments separated by dots";
            problems.push(Problem::invalid(format!("{here}.name"), &name.into(), why));
        }
    }
}

pub(crate) fn api_service(object: &Value, problems: &mut Vec<Problem>) {
    let (name, spec) = (&object["metadata"]["name"], &object["spec"]);
    let text = |field: &str| spec[field].as_str().unwrap_or_default();
    let expected = format!("{}.{}", text("version"), text("group"));
    if !is_empty(name) && !text("version").is_empty() && *name != *expected {
        let why = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
        problems.push(Problem::invalid("metadata.name", name, &why));
    }
}
