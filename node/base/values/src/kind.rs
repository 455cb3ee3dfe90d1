//! The stored names (`Kind.group`) of the kinds that both the API and the controllers refer to. They are part of
//! object keys, so they must never change.

/// The stored name of `CertificateSigningRequest`.
pub const SIGNING_REQUEST_KIND: &str = "CertificateSigningRequest.certificates.k8s.io";
/// The stored name of `ControllerRevision`.
pub const REVISION_KIND: &str = "ControllerRevision.apps";
/// The stored name of `CronJob`.
pub const CRON_JOB_KIND: &str = "CronJob.batch";
/// The stored name of `DaemonSet`.
pub const DAEMON_SET_KIND: &str = "DaemonSet.apps";
/// The stored name of `Deployment`.
pub const DEPLOYMENT_KIND: &str = "Deployment.apps";
/// The stored name of `EndpointSlice`.
pub const SLICE_KIND: &str = "EndpointSlice.discovery.k8s.io";
/// The stored name of `Endpoints`.
pub const ENDPOINTS_KIND: &str = "Endpoints";
/// The stored name of `Event`.
pub const EVENT_KIND: &str = "Event";
/// The stored name of `HorizontalPodAutoscaler`.
pub const AUTOSCALER_KIND: &str = "HorizontalPodAutoscaler.autoscaling";
/// The stored name of `Ingress`.
pub const INGRESS_KIND: &str = "Ingress.networking.k8s.io";
/// The stored name of `Job`.
pub const JOB_KIND: &str = "Job.batch";
/// The stored name of `Namespace`.
pub const NAMESPACE_KIND: &str = "Namespace";
/// The stored name of `NetworkPolicy`.
pub const POLICY_KIND: &str = "NetworkPolicy.networking.k8s.io";
/// The stored name of `Node`.
pub const NODE_KIND: &str = "Node";
/// The stored name of `PersistentVolume`.
pub const VOLUME_KIND: &str = "PersistentVolume";
/// The stored name of `PersistentVolumeClaim`.
pub const VOLUME_CLAIM_KIND: &str = "PersistentVolumeClaim";
/// The stored name of `Pod`.
pub const POD_KIND: &str = "Pod";
/// The stored name of `PodDisruptionBudget`.
pub const BUDGET_KIND: &str = "PodDisruptionBudget.policy";
/// The stored name of `PriorityClass`.
pub const PRIORITY_CLASS_KIND: &str = "PriorityClass.scheduling.k8s.io";
/// The stored name of `ReplicaSet`.
pub const REPLICA_SET_KIND: &str = "ReplicaSet.apps";
/// The stored name of `ReplicationController`.
pub const REPLICATION_CONTROLLER_KIND: &str = "ReplicationController";
/// The stored name of `ResourceQuota`.
pub const QUOTA_KIND: &str = "ResourceQuota";
/// The stored name of `Service`.
pub const SERVICE_KIND: &str = "Service";
/// The stored name of `ServiceAccount`.
pub const ACCOUNT_KIND: &str = "ServiceAccount";
/// The stored name of `StatefulSet`.
pub const STATEFUL_SET_KIND: &str = "StatefulSet.apps";
/// The stored name of `StorageClass`.
pub const STORAGE_CLASS_KIND: &str = "StorageClass.storage.k8s.io";
/// The stored name of `ValidatingAdmissionPolicy`.
pub const ADMISSION_POLICY_KIND: &str = "ValidatingAdmissionPolicy.admissionregistration.k8s.io";
/// The stored name of `VolumeSnapshot`.
pub const SNAPSHOT_KIND: &str = "VolumeSnapshot.snapshot.storage.k8s.io";
/// The stored name of `VolumeSnapshotContent`.
pub const SNAPSHOT_CONTENT_KIND: &str = "VolumeSnapshotContent.snapshot.storage.k8s.io";

/// The API groups that skein serves. Of an object in any other it cannot know whether it exists.
pub const SERVED_GROUPS: [&str; 17] = [
    "",
    "admissionregistration.k8s.io",
    "apiregistration.k8s.io",
    "apps",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "coordination.k8s.io",
    "discovery.k8s.io",
    "events.k8s.io",
    "networking.k8s.io",
    "node.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "scheduling.k8s.io",
    "snapshot.storage.k8s.io",
    "storage.k8s.io",
];

/// The namespace of the cluster's own objects.
pub const SYSTEM_NAMESPACE: &str = "kube-system";
/// The namespaces that cannot be deleted.
pub const IMMORTAL_NAMESPACES: [&str; 2] = ["default", SYSTEM_NAMESPACE];
/// The derived annotation of a Job or a CronJob that a side without a majority runs. It names a node of that side.
pub const RUNS_AT_ANNOTATION: &str = "skein.dev/runs-at";
/// The ConfigMap in [`SYSTEM_NAMESPACE`] with the authority of clients' certificates.
pub const CLIENT_CA_NAME: &str = "extension-apiserver-authentication";
/// The Role there that may read it.
pub const CLIENT_CA_READER: &str = "extension-apiserver-authentication-reader";
/// The ConfigMap in [`SYSTEM_NAMESPACE`] that lists the revoked users.
pub const REVOKED_NAME: &str = "skein-revoked";
