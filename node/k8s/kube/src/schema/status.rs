//! Status types, writable only through `/status`.

use super::{Field, Ty, TypeSchema};

const AMOUNTS: Ty = Ty::Map(&Ty::Quantity);

/// Kubernetes' `DeploymentStatus`.
pub static DEPLOYMENT_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.apps.v1.DeploymentStatus",
    fields: &[
        Field::new("observedGeneration", 1, Ty::Int64),
        Field::new("replicas", 2, Ty::Int32),
        Field::new("updatedReplicas", 3, Ty::Int32),
        Field::new("readyReplicas", 7, Ty::Int32),
        Field::new("availableReplicas", 4, Ty::Int32),
        Field::new("unavailableReplicas", 5, Ty::Int32),
        Field::new("terminatingReplicas", 9, Ty::Int32),
        Field::new("conditions", 6, Ty::List(&Ty::Object(&DEPLOYMENT_CONDITION))).keyed(&["type"]),
        Field::new("collisionCount", 8, Ty::Int32),
    ],
};

/// Kubernetes' `DeploymentCondition`.
pub static DEPLOYMENT_CONDITION: TypeSchema = TypeSchema {
    name: "io.k8s.api.apps.v1.DeploymentCondition",
    fields: &[
        Field::new("type", 1, Ty::Str),
        Field::new("status", 2, Ty::Str),
        Field::new("lastUpdateTime", 6, Ty::Time),
        Field::new("lastTransitionTime", 7, Ty::Time),
        Field::new("reason", 4, Ty::Str),
        Field::new("message", 5, Ty::Str),
    ],
};

/// Kubernetes' `ReplicaSetStatus`.
pub static REPLICA_SET_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.apps.v1.ReplicaSetStatus",
    fields: &[
        Field::new("replicas", 1, Ty::Int32),
        Field::new("fullyLabeledReplicas", 2, Ty::Int32),
        Field::new("readyReplicas", 4, Ty::Int32),
        Field::new("availableReplicas", 5, Ty::Int32),
        Field::new("terminatingReplicas", 7, Ty::Int32),
        Field::new("observedGeneration", 3, Ty::Int64),
        Field::new("conditions", 6, Ty::List(&Ty::Object(&REPLICA_SET_CONDITION))).keyed(&["type"]),
    ],
};

/// Kubernetes' `ReplicaSetCondition`.
pub static REPLICA_SET_CONDITION: TypeSchema =
    TypeSchema { name: "io.k8s.api.apps.v1.ReplicaSetCondition", fields: CONDITION };

/// Kubernetes' `StatefulSetStatus`.
pub static STATEFUL_SET_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.apps.v1.StatefulSetStatus",
    fields: &[
        Field::new("observedGeneration", 1, Ty::Int64),
        Field::new("replicas", 2, Ty::Int32),
        Field::new("readyReplicas", 3, Ty::Int32),
        Field::new("currentReplicas", 4, Ty::Int32),
        Field::new("updatedReplicas", 5, Ty::Int32),
        Field::new("currentRevision", 6, Ty::Str),
        Field::new("updateRevision", 7, Ty::Str),
        Field::new("collisionCount", 9, Ty::Int32),
        Field::new("conditions", 10, Ty::List(&Ty::Object(&STATEFUL_SET_CONDITION))).keyed(&["type"]),
        Field::new("availableReplicas", 11, Ty::Int32),
    ],
};

/// Kubernetes' `StatefulSetCondition`.
pub static STATEFUL_SET_CONDITION: TypeSchema =
    TypeSchema { name: "io.k8s.api.apps.v1.StatefulSetCondition", fields: CONDITION };

/// Kubernetes' `DaemonSetStatus`.
pub static DAEMON_SET_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.apps.v1.DaemonSetStatus",
    fields: &[
        Field::new("currentNumberScheduled", 1, Ty::Int32),
        Field::new("numberMisscheduled", 2, Ty::Int32),
        Field::new("desiredNumberScheduled", 3, Ty::Int32),
        Field::new("numberReady", 4, Ty::Int32),
        Field::new("observedGeneration", 5, Ty::Int64),
        Field::new("updatedNumberScheduled", 6, Ty::Int32),
        Field::new("numberAvailable", 7, Ty::Int32),
        Field::new("numberUnavailable", 8, Ty::Int32),
        Field::new("collisionCount", 9, Ty::Int32),
        Field::new("conditions", 10, Ty::List(&Ty::Object(&DAEMON_SET_CONDITION))).keyed(&["type"]),
    ],
};

/// Kubernetes' `DaemonSetCondition`.
pub static DAEMON_SET_CONDITION: TypeSchema =
    TypeSchema { name: "io.k8s.api.apps.v1.DaemonSetCondition", fields: CONDITION };

/// The fields common to most conditions.
const CONDITION: &[Field] = &[
    Field::new("type", 1, Ty::Str),
    Field::new("status", 2, Ty::Str),
    Field::new("lastTransitionTime", 3, Ty::Time),
    Field::new("reason", 4, Ty::Str),
    Field::new("message", 5, Ty::Str),
];

/// Kubernetes' `JobStatus`.
pub static JOB_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.batch.v1.JobStatus",
    fields: &[
        Field::new("conditions", 1, Ty::List(&Ty::Object(&JOB_CONDITION))),
        Field::new("startTime", 2, Ty::Time),
        Field::new("completionTime", 3, Ty::Time),
        Field::new("active", 4, Ty::Int32),
        Field::new("succeeded", 5, Ty::Int32),
        Field::new("failed", 6, Ty::Int32),
        Field::new("terminating", 11, Ty::Int32),
        Field::new("completedIndexes", 7, Ty::Str),
        Field::new("failedIndexes", 10, Ty::Str),
        Field::new("uncountedTerminatedPods", 8, Ty::Any),
        Field::new("ready", 9, Ty::Int32),
    ],
};

/// Kubernetes' `JobCondition`.
pub static JOB_CONDITION: TypeSchema = TypeSchema {
    name: "io.k8s.api.batch.v1.JobCondition",
    fields: &[
        Field::new("type", 1, Ty::Str),
        Field::new("status", 2, Ty::Str),
        Field::new("lastProbeTime", 3, Ty::Time),
        Field::new("lastTransitionTime", 4, Ty::Time),
        Field::new("reason", 5, Ty::Str),
        Field::new("message", 6, Ty::Str),
    ],
};

/// Kubernetes' `HorizontalPodAutoscalerStatus` in v2.
pub static HORIZONTAL_POD_AUTOSCALER_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerStatus",
    fields: &[
        Field::new("observedGeneration", 1, Ty::Int64),
        Field::new("lastScaleTime", 2, Ty::Time),
        Field::new("currentReplicas", 3, Ty::Int32),
        Field::new("desiredReplicas", 4, Ty::Int32),
        Field::new("currentMetrics", 5, Ty::List(&Ty::Any)),
        Field::new("conditions", 6, Ty::List(&Ty::Object(&HORIZONTAL_POD_AUTOSCALER_CONDITION))).keyed(&["type"]),
    ],
};

/// Kubernetes' `HorizontalPodAutoscalerCondition` in v2.
pub static HORIZONTAL_POD_AUTOSCALER_CONDITION: TypeSchema =
    TypeSchema { name: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerCondition", fields: CONDITION };

/// Kubernetes' `HorizontalPodAutoscalerStatus` in v1.
pub static HORIZONTAL_POD_AUTOSCALER_STATUS_V1: TypeSchema = TypeSchema {
    name: "io.k8s.api.autoscaling.v1.HorizontalPodAutoscalerStatus",
    fields: &[
        Field::new("observedGeneration", 1, Ty::Int64),
        Field::new("lastScaleTime", 2, Ty::Time),
        Field::new("currentReplicas", 3, Ty::Int32),
        Field::new("desiredReplicas", 4, Ty::Int32),
        Field::new("currentCPUUtilizationPercentage", 5, Ty::Int32),
    ],
};

/// Kubernetes' `ResourceQuotaStatus`.
pub static RESOURCE_QUOTA_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ResourceQuotaStatus",
    fields: &[Field::new("hard", 1, AMOUNTS), Field::new("used", 2, AMOUNTS)],
};

/// Kubernetes' `ServiceStatus`.
pub static SERVICE_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ServiceStatus",
    fields: &[
        Field::new("loadBalancer", 1, Ty::Object(&LOAD_BALANCER_STATUS)),
        Field::new("conditions", 2, Ty::List(&Ty::Object(&META_CONDITION))).keyed(&["type"]),
    ],
};

/// Kubernetes' `LoadBalancerStatus`.
pub static LOAD_BALANCER_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.LoadBalancerStatus",
    fields: &[Field::new("ingress", 1, Ty::List(&Ty::Object(&LOAD_BALANCER_INGRESS)))],
};

/// Kubernetes' `LoadBalancerIngress`.
pub static LOAD_BALANCER_INGRESS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.LoadBalancerIngress",
    fields: &[
        Field::new("ip", 1, Ty::Str),
        Field::new("hostname", 2, Ty::Str),
        Field::new("ipMode", 3, Ty::Str),
        Field::new("ports", 4, Ty::List(&Ty::Object(&PORT_STATUS))),
    ],
};

const PORT: &[Field] =
    &[Field::new("port", 1, Ty::Int32), Field::new("protocol", 2, Ty::Str), Field::new("error", 3, Ty::Str)];

/// Kubernetes' `PortStatus`.
pub static PORT_STATUS: TypeSchema = TypeSchema { name: "io.k8s.api.core.v1.PortStatus", fields: PORT };

/// Kubernetes' `Condition`.
pub static META_CONDITION: TypeSchema = TypeSchema {
    name: "io.k8s.apimachinery.pkg.apis.meta.v1.Condition",
    fields: &[
        Field::new("type", 1, Ty::Str),
        Field::new("status", 2, Ty::Str),
        Field::new("observedGeneration", 3, Ty::Int64),
        Field::new("lastTransitionTime", 4, Ty::Time),
        Field::new("reason", 5, Ty::Str),
        Field::new("message", 6, Ty::Str),
    ],
};

/// Kubernetes' `IngressStatus`.
pub static INGRESS_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.networking.v1.IngressStatus",
    fields: &[Field::new("loadBalancer", 1, Ty::Object(&INGRESS_LOAD_BALANCER_STATUS))],
};

/// Kubernetes' `IngressLoadBalancerStatus`.
pub static INGRESS_LOAD_BALANCER_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.networking.v1.IngressLoadBalancerStatus",
    fields: &[Field::new("ingress", 1, Ty::List(&Ty::Object(&INGRESS_LOAD_BALANCER_INGRESS)))],
};

/// Kubernetes' `IngressLoadBalancerIngress`.
pub static INGRESS_LOAD_BALANCER_INGRESS: TypeSchema = TypeSchema {
    name: "io.k8s.api.networking.v1.IngressLoadBalancerIngress",
    fields: &[
        Field::new("ip", 1, Ty::Str),
        Field::new("hostname", 2, Ty::Str),
        Field::new("ports", 4, Ty::List(&Ty::Object(&INGRESS_PORT_STATUS))),
    ],
};

/// Kubernetes' `IngressPortStatus`.
pub static INGRESS_PORT_STATUS: TypeSchema =
    TypeSchema { name: "io.k8s.api.networking.v1.IngressPortStatus", fields: PORT };

/// Kubernetes' `PersistentVolumeClaimStatus`.
pub static PERSISTENT_VOLUME_CLAIM_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.PersistentVolumeClaimStatus",
    fields: &[
        Field::new("phase", 1, Ty::Str),
        Field::new("accessModes", 2, Ty::List(&Ty::Str)),
        Field::new("capacity", 3, AMOUNTS),
        Field::new("conditions", 4, Ty::List(&Ty::Object(&PERSISTENT_VOLUME_CLAIM_CONDITION))).keyed(&["type"]),
        Field::new("allocatedResources", 5, AMOUNTS),
        Field::new("allocatedResourceStatuses", 7, Ty::Map(&Ty::Str)),
        Field::new("currentVolumeAttributesClassName", 8, Ty::Str),
        Field::new("modifyVolumeStatus", 9, Ty::Object(&MODIFY_VOLUME_STATUS)),
    ],
};

/// Kubernetes' `PersistentVolumeClaimCondition`.
pub static PERSISTENT_VOLUME_CLAIM_CONDITION: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.PersistentVolumeClaimCondition",
    fields: &[
        Field::new("type", 1, Ty::Str),
        Field::new("status", 2, Ty::Str),
        Field::new("lastProbeTime", 3, Ty::Time),
        Field::new("lastTransitionTime", 4, Ty::Time),
        Field::new("reason", 5, Ty::Str),
        Field::new("message", 6, Ty::Str),
    ],
};

/// Kubernetes' `ModifyVolumeStatus`.
pub static MODIFY_VOLUME_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ModifyVolumeStatus",
    fields: &[Field::new("targetVolumeAttributesClassName", 1, Ty::Str), Field::new("status", 2, Ty::Str)],
};

/// Kubernetes' `PersistentVolumeStatus`.
pub static PERSISTENT_VOLUME_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.PersistentVolumeStatus",
    fields: &[
        Field::new("phase", 1, Ty::Str),
        Field::new("message", 2, Ty::Str),
        Field::new("reason", 3, Ty::Str),
        Field::new("lastPhaseTransitionTime", 4, Ty::Time),
    ],
};

/// Kubernetes' `PodDisruptionBudgetStatus`.
pub static POD_DISRUPTION_BUDGET_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.policy.v1.PodDisruptionBudgetStatus",
    fields: &[
        Field::new("observedGeneration", 1, Ty::Int64),
        Field::new("disruptedPods", 2, Ty::Map(&Ty::Time)),
        Field::new("disruptionsAllowed", 3, Ty::Int32),
        Field::new("currentHealthy", 4, Ty::Int32),
        Field::new("desiredHealthy", 5, Ty::Int32),
        Field::new("expectedPods", 6, Ty::Int32),
        Field::new("conditions", 7, Ty::List(&Ty::Object(&META_CONDITION))).keyed(&["type"]),
    ],
};
