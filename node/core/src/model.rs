//! Kubernetes' objects as the brain reads them: typed, parsed once for each version of an object.
//!
//! What clients may write is checked elsewhere (`skein-kube`); parsing here is total and falls back to Kubernetes' defaults,
//! since a merge may have made what nobody wrote.

pub mod account;
pub mod affinity;
pub mod autoscaler;
pub mod budget;
pub mod cron_job;
pub mod daemon;
pub mod data;
pub mod inter_pod;
pub mod job;
pub mod needs;
pub mod owner;
pub mod partition;
pub mod persistent_volume;
pub mod pod;
pub mod priority;
pub mod quantity;
pub mod quota;
pub mod schedule;
pub mod selector;
pub mod source;
pub mod spec;
pub mod stateful;
pub mod taint;
pub mod template;
pub mod templated;
pub mod terminating;
pub mod volume_claim;
pub mod workload;

/// The kind of a namespace.
pub const NAMESPACE_KIND: &str = "Namespace";
/// The kind of a node's object: what people want of it.
pub const NODE_KIND: &str = "Node";
/// The kind of a pod that nothing owns.
pub const POD_KIND: &str = "Pod";
/// The ConfigMap with the cluster's certificate, which every namespace has.
pub const ROOT_CA_NAME: &str = "kube-root-ca.crt";
/// Its key.
pub const ROOT_CA_KEY: &str = "ca.crt";
/// The kind of a Deployment.
pub const DEPLOYMENT_KIND: &str = "Deployment.apps";
/// The kind of a ReplicaSet.
pub const REPLICA_SET_KIND: &str = "ReplicaSet.apps";
/// The kind of a StatefulSet.
pub const STATEFUL_SET_KIND: &str = "StatefulSet.apps";
/// The kind of a DaemonSet.
pub const DAEMON_SET_KIND: &str = "DaemonSet.apps";
/// The kind of a template that a StatefulSet or a DaemonSet has or had.
pub const REVISION_KIND: &str = "ControllerRevision.apps";
/// The kind of a Job.
pub const JOB_KIND: &str = "Job.batch";
/// The kind of a CronJob.
pub const CRON_JOB_KIND: &str = "CronJob.batch";
/// The leaf of a node's object that ties it to the node.
pub const PROVIDER_ID_LEAF: &str = "spec.providerID";
/// What the leaf [`PROVIDER_ID_LEAF`] starts with; the node's id follows.
pub const PROVIDER_ID_PREFIX: &str = "skein://";
