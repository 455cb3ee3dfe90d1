//! PodDisruptionBudgets, ResourceQuotas, LimitRanges and PriorityClasses.

use super::meta::{LABEL_SELECTOR, OBJECT_META};
use super::status::{POD_DISRUPTION_BUDGET_STATUS, RESOURCE_QUOTA_STATUS};
use super::{Check, Field, Ty, TypeSchema};

const SCOPES: &[&str] = &[
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
const OPERATORS: &[&str] = &["DoesNotExist", "Exists", "In", "NotIn"];
const AMOUNTS: Ty = Ty::Map(&Ty::Quantity);

/// A disruption budget.
pub static POD_DISRUPTION_BUDGET: TypeSchema = TypeSchema {
    name: "io.k8s.api.policy.v1.PodDisruptionBudget",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&POD_DISRUPTION_BUDGET_SPEC)),
        Field::new("status", 3, Ty::Object(&POD_DISRUPTION_BUDGET_STATUS)).system(),
    ],
};

/// A disruption budget as older clients write it; its fields are the same.
pub static POD_DISRUPTION_BUDGET_V1BETA1: TypeSchema = TypeSchema {
    name: "io.k8s.api.policy.v1beta1.PodDisruptionBudget",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&POD_DISRUPTION_BUDGET_SPEC)),
        Field::new("status", 3, Ty::Object(&POD_DISRUPTION_BUDGET_STATUS)).system(),
    ],
};

/// Kubernetes' `PodDisruptionBudgetSpec`.
pub static POD_DISRUPTION_BUDGET_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.api.policy.v1.PodDisruptionBudgetSpec",
    fields: &[
        Field::new("minAvailable", 1, Ty::IntOrString).explicit().check(Check::CountOrPercent),
        Field::new("selector", 2, Ty::Object(&LABEL_SELECTOR)).replaced_whole(),
        Field::new("maxUnavailable", 3, Ty::IntOrString).explicit().check(Check::CountOrPercent),
        Field::new("unhealthyPodEvictionPolicy", 4, Ty::Str)
            .explicit()
            .check(Check::OneOf(&["AlwaysAllow", "IfHealthyBudget"])),
    ],
};

/// A quota.
pub static RESOURCE_QUOTA: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ResourceQuota",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&RESOURCE_QUOTA_SPEC)),
        Field::new("status", 3, Ty::Object(&RESOURCE_QUOTA_STATUS)).system(),
    ],
};

/// Kubernetes' `ResourceQuotaSpec`.
pub static RESOURCE_QUOTA_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ResourceQuotaSpec",
    fields: &[
        Field::new("hard", 1, AMOUNTS).key_check(Check::LabelKey).check(Check::NonNegativeQuantity),
        Field::new("scopes", 2, Ty::List(&Ty::Str)).check(Check::OneOf(SCOPES)),
        Field::new("scopeSelector", 3, Ty::Object(&SCOPE_SELECTOR)),
    ],
};

/// Kubernetes' `ScopeSelector`.
pub static SCOPE_SELECTOR: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ScopeSelector",
    fields: &[Field::new("matchExpressions", 1, Ty::List(&Ty::Object(&SCOPED_REQUIREMENT)))],
};

/// One requirement of a quota's scope selector.
pub static SCOPED_REQUIREMENT: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.ScopedResourceSelectorRequirement",
    fields: &[
        Field::new("scopeName", 1, Ty::Str).required().check(Check::OneOf(SCOPES)),
        Field::new("operator", 2, Ty::Str).required().check(Check::OneOf(OPERATORS)),
        Field::new("values", 3, Ty::List(&Ty::Str)),
    ],
};

/// Kubernetes' `LimitRange`.
pub static LIMIT_RANGE: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.LimitRange",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&LIMIT_RANGE_SPEC)),
    ],
};

/// Kubernetes' `LimitRangeSpec`.
pub static LIMIT_RANGE_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.LimitRangeSpec",
    fields: &[Field::new("limits", 1, Ty::List(&Ty::Object(&LIMIT_RANGE_ITEM)))],
};

/// Kubernetes' `LimitRangeItem`.
pub static LIMIT_RANGE_ITEM: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.LimitRangeItem",
    fields: &[
        Field::new("type", 1, Ty::Str).required(),
        Field::new("max", 2, AMOUNTS).key_check(Check::LabelKey).check(Check::NonNegativeQuantity),
        Field::new("min", 3, AMOUNTS).key_check(Check::LabelKey).check(Check::NonNegativeQuantity),
        Field::new("default", 4, AMOUNTS).key_check(Check::LabelKey).check(Check::NonNegativeQuantity),
        Field::new("defaultRequest", 5, AMOUNTS).key_check(Check::LabelKey).check(Check::NonNegativeQuantity),
        Field::new("maxLimitRequestRatio", 6, AMOUNTS).key_check(Check::LabelKey).check(Check::NonNegativeQuantity),
    ],
};

/// Kubernetes' `PriorityClass`.
pub static PRIORITY_CLASS: TypeSchema = TypeSchema {
    name: "io.k8s.api.scheduling.v1.PriorityClass",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("value", 2, Ty::Int32).default("0"),
        Field::new("globalDefault", 3, Ty::Bool),
        Field::new("description", 4, Ty::Str),
        Field::new("preemptionPolicy", 5, Ty::Str)
            .default("\"PreemptLowerPriority\"")
            .check(Check::OneOf(&["Never", "PreemptLowerPriority"])),
    ],
};
