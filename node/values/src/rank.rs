//! The order in which objects return, in a restore and in an undo.

/// An object's turn to return, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// Namespaces and definitions, which hold the others.
    Container,
    /// One ConfigMap lists the revoked users, who must not get their roles back for a moment.
    ConfigMap,
    /// What others name: a binding needs its role, and a claim its class and its volume.
    Named,
    /// Any other built-in kind.
    Other,
    /// Claims.
    Claim,
    /// A PersistentVolume that claims must not bind to before they have their data. No kind has this rank by itself.
    LateVolume,
    /// Custom objects. Their operators would make empty claims and new passwords if those were not back.
    Custom,
    /// Kinds that start pods. A StatefulSet would make empty claims, too.
    Workload,
    /// They would refuse or change what is older than they are.
    Limit,
    /// What judges or diverts requests. It would refuse the other writes until its server runs.
    Admission,
}

impl Rank {
    /// The rank of a kind. A built-in one is named without its group, and a custom one with it.
    #[must_use]
    pub fn of(kind: &str) -> Rank {
        match kind {
            "CustomResourceDefinition" | "Namespace" => Rank::Container,
            "ConfigMap" => Rank::ConfigMap,
            "ClusterRole" | "Role" => Rank::Named,
            "PersistentVolume" | "PriorityClass" | "RuntimeClass" | "StorageClass" => Rank::Named,
            "PersistentVolumeClaim" => Rank::Claim,
            "CronJob" | "DaemonSet" | "Deployment" | "Job" | "Pod" => Rank::Workload,
            "ReplicaSet" | "ReplicationController" | "StatefulSet" => Rank::Workload,
            "LimitRange" | "ResourceQuota" => Rank::Limit,
            "APIService" | "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => Rank::Admission,
            "ValidatingAdmissionPolicy" | "ValidatingAdmissionPolicyBinding" => Rank::Admission,
            _ if kind.contains('.') => Rank::Custom,
            _ => Rank::Other,
        }
    }
}
