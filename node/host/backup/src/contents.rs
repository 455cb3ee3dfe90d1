//! What a backup holds, by namespace. Its manifest has that, so listing it needs no passphrase.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skein_values::compose::{COMPOSE_RECORD, PROJECT_LABEL};

use crate::objects::{BackupObject, CLAIM};
use crate::places::HostDirectory;

/// A namespace with workloads, claims or a Compose project. Any other has only settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NamespaceContents {
    pub name: String,
    pub is_project: bool,
    /// The names of its workloads, which in a project are the services.
    pub workloads: Vec<String>,
    /// Its claims and directories. The manifest's notes have only the claims, and those without their sizes.
    pub volumes: Vec<VolumeContents>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeContents {
    /// A claim's name, or a directory with its node.
    pub name: String,
    /// The size of its data. `None`: this backup has only the claim.
    pub bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupContents {
    /// By name.
    pub namespaces: Vec<NamespaceContents>,
    /// Whether the backup is from before 0.7, so that only its volumes are known.
    pub has_only_volumes: bool,
}

/// What a manifest records of a backup's objects.
pub(crate) fn from_objects(objects: &[BackupObject]) -> Vec<NamespaceContents> {
    let mut namespaces = BTreeMap::new();
    for object in objects {
        let is_in_project = object.value["metadata"]["labels"][PROJECT_LABEL] == object.namespace();
        let is_record = is_in_project && object.kind() == "Secret" && object.name() == COMPOSE_RECORD;
        let is_workload = object.is_workload() && object.owners().is_empty();
        if !is_record && !is_workload && object.kind() != CLAIM {
            continue;
        }
        let namespace = entry(&mut namespaces, object.namespace());
        namespace.is_project |= is_in_project;
        if is_workload {
            namespace.workloads.push(object.name().to_owned());
        } else if !is_record {
            namespace.volumes.push(VolumeContents { name: object.name().to_owned(), bytes: None });
        }
    }
    namespaces.into_values().collect()
}

impl BackupContents {
    /// `volumes` has the namespace, the name and the size in bytes of all data in the backup.
    pub(crate) fn new<'a>(
        recorded: Option<&[NamespaceContents]>,
        volumes: impl Iterator<Item = (&'a str, &'a str, u64)>,
    ) -> Self {
        let mut namespaces = BTreeMap::from_iter(
            recorded.into_iter().flatten().map(|namespace| (namespace.name.clone(), namespace.clone())),
        );
        for (namespace, name, bytes) in volumes {
            let name =
                HostDirectory::named(namespace, name).map_or_else(|| name.to_owned(), |directory| directory.title());
            let volumes = &mut entry(&mut namespaces, namespace).volumes;
            match volumes.iter_mut().find(|volume| volume.name == name) {
                Some(claim) => claim.bytes = Some(bytes),
                None => volumes.push(VolumeContents { name, bytes: Some(bytes) }),
            }
        }
        BackupContents { namespaces: namespaces.into_values().collect(), has_only_volumes: recorded.is_none() }
    }
}

fn entry<'a>(namespaces: &'a mut BTreeMap<String, NamespaceContents>, name: &str) -> &'a mut NamespaceContents {
    let empty = || NamespaceContents { name: name.to_owned(), ..NamespaceContents::default() };
    namespaces.entry(name.to_owned()).or_insert_with(empty)
}
