//! What charts bring along for those who extend Kubernetes: volumes and their drivers, webhooks, servers of other groups. All of it is
//! stored only.

use skein_values::kind;

use super::{CLUSTER, NAMESPACED, Resource, STATUS};
use crate::schema::{extension, persistent};

/// Volumes that outlive their pods.
pub static PERSISTENT_VOLUMES: Resource = Resource {
    stored_kind: kind::VOLUME_KIND,
    plural: "persistentvolumes",
    singular: "persistentvolume",
    kind_name: "PersistentVolume",
    short_names: &["pv"],
    subresources: &[STATUS],
    schema: &persistent::PERSISTENT_VOLUME,
    ..CLUSTER
};

/// Drivers of volumes.
pub static CSI_DRIVERS: Resource = Resource {
    stored_kind: "CSIDriver.storage.k8s.io",
    group: "storage.k8s.io",
    plural: "csidrivers",
    singular: "csidriver",
    kind_name: "CSIDriver",
    schema: &persistent::CSI_DRIVER,
    ..CLUSTER
};

/// How much room drivers have.
pub static CSI_STORAGE_CAPACITIES: Resource = Resource {
    stored_kind: "CSIStorageCapacity.storage.k8s.io",
    group: "storage.k8s.io",
    plural: "csistoragecapacities",
    singular: "csistoragecapacity",
    kind_name: "CSIStorageCapacity",
    schema: &persistent::CSI_STORAGE_CAPACITY,
    ..NAMESPACED
};

/// Webhooks that change what is written.
pub static MUTATING_WEBHOOK_CONFIGURATIONS: Resource = Resource {
    stored_kind: "MutatingWebhookConfiguration.admissionregistration.k8s.io",
    group: "admissionregistration.k8s.io",
    plural: "mutatingwebhookconfigurations",
    singular: "mutatingwebhookconfiguration",
    kind_name: "MutatingWebhookConfiguration",
    schema: &extension::MUTATING_WEBHOOK_CONFIGURATION,
    ..CLUSTER
};

/// Webhooks that say yes or no to writes.
pub static VALIDATING_WEBHOOK_CONFIGURATIONS: Resource = Resource {
    stored_kind: "ValidatingWebhookConfiguration.admissionregistration.k8s.io",
    group: "admissionregistration.k8s.io",
    plural: "validatingwebhookconfigurations",
    singular: "validatingwebhookconfiguration",
    kind_name: "ValidatingWebhookConfiguration",
    schema: &extension::VALIDATING_WEBHOOK_CONFIGURATION,
    ..CLUSTER
};

/// API groups that other servers serve.
pub static API_SERVICES: Resource = Resource {
    stored_kind: "APIService.apiregistration.k8s.io",
    group: "apiregistration.k8s.io",
    plural: "apiservices",
    singular: "apiservice",
    kind_name: "APIService",
    subresources: &[STATUS],
    schema: &extension::API_SERVICE,
    ..CLUSTER
};
