//! Node affinity, pod affinity and anti-affinity, and topology spread.

use super::meta::LABEL_SELECTOR;
use super::{Check, Field, Ty, TypeSchema};

const NODE_OPERATORS: &[&str] = &["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];

/// Kubernetes' `Affinity`.
pub static AFFINITY: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.Affinity",
    fields: &[
        Field::new("nodeAffinity", 1, Ty::Object(&NODE_AFFINITY)),
        Field::new("podAffinity", 2, Ty::Object(&POD_AFFINITY)),
        Field::new("podAntiAffinity", 3, Ty::Object(&POD_ANTI_AFFINITY)),
    ],
};

/// Kubernetes' `NodeAffinity`.
pub static NODE_AFFINITY: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.NodeAffinity",
    fields: &[
        Field::new("requiredDuringSchedulingIgnoredDuringExecution", 1, Ty::Object(&NODE_SELECTOR)),
        Field::new(
            "preferredDuringSchedulingIgnoredDuringExecution",
            2,
            Ty::List(&Ty::Object(&PREFERRED_SCHEDULING_TERM)),
        ),
    ],
};

/// Kubernetes' `NodeSelector`.
pub static NODE_SELECTOR: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.NodeSelector",
    fields: &[Field::new("nodeSelectorTerms", 1, Ty::List(&Ty::Object(&NODE_SELECTOR_TERM))).required()],
};

/// Conditions that a node must fulfil together.
pub static NODE_SELECTOR_TERM: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.NodeSelectorTerm",
    fields: &[
        Field::new("matchExpressions", 1, Ty::List(&Ty::Object(&NODE_SELECTOR_REQUIREMENT))),
        Field::new("matchFields", 2, Ty::List(&Ty::Object(&NODE_SELECTOR_REQUIREMENT))),
    ],
};

/// One condition on a node's labels, or on its name.
pub static NODE_SELECTOR_REQUIREMENT: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.NodeSelectorRequirement",
    fields: &[
        Field::new("key", 1, Ty::Str).required().check(Check::LabelKey),
        Field::new("operator", 2, Ty::Str).required().check(Check::OneOf(NODE_OPERATORS)),
        Field::new("values", 3, Ty::List(&Ty::Str)),
    ],
};

/// Kubernetes' `PreferredSchedulingTerm`.
pub static PREFERRED_SCHEDULING_TERM: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.PreferredSchedulingTerm",
    fields: &[
        Field::new("weight", 1, Ty::Int32).required().check(Check::Range(1, 100)),
        Field::new("preference", 2, Ty::Object(&NODE_SELECTOR_TERM)).required(),
    ],
};

const REQUIRED: Field = Field::new("requiredDuringSchedulingIgnoredDuringExecution", 1, Ty::List(&TERM));
const PREFERRED: Field = Field::new("preferredDuringSchedulingIgnoredDuringExecution", 2, Ty::List(&WEIGHTED));
static TERM: Ty = Ty::Object(&POD_AFFINITY_TERM);
static WEIGHTED: Ty = Ty::Object(&WEIGHTED_POD_AFFINITY_TERM);

/// Kubernetes' `PodAffinity`.
pub static POD_AFFINITY: TypeSchema =
    TypeSchema { name: "io.k8s.api.core.v1.PodAffinity", fields: &[REQUIRED, PREFERRED] };

/// Kubernetes' `PodAntiAffinity`.
pub static POD_ANTI_AFFINITY: TypeSchema =
    TypeSchema { name: "io.k8s.api.core.v1.PodAntiAffinity", fields: &[REQUIRED, PREFERRED] };

/// Kubernetes' `WeightedPodAffinityTerm`.
pub static WEIGHTED_POD_AFFINITY_TERM: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.WeightedPodAffinityTerm",
    fields: &[
        Field::new("weight", 1, Ty::Int32).required().check(Check::Range(1, 100)),
        Field::new("podAffinityTerm", 2, Ty::Object(&POD_AFFINITY_TERM)).required(),
    ],
};

/// Kubernetes' `TopologySpreadConstraint`.
pub static TOPOLOGY_SPREAD_CONSTRAINT: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.TopologySpreadConstraint",
    fields: &[
        Field::new("maxSkew", 1, Ty::Int32).required().check(Check::Range(1, i32::MAX as i64)),
        Field::new("topologyKey", 2, Ty::Str).required().check(Check::LabelKey),
        Field::new("whenUnsatisfiable", 3, Ty::Str)
            .required()
            .check(Check::OneOf(&["DoNotSchedule", "ScheduleAnyway"])),
        Field::new("labelSelector", 4, Ty::Object(&LABEL_SELECTOR)),
        Field::new("minDomains", 5, Ty::Int32).explicit().check(Check::Range(1, i32::MAX as i64)),
        Field::new("nodeAffinityPolicy", 6, Ty::Str).explicit().check(Check::OneOf(&["Honor", "Ignore"])),
        Field::new("nodeTaintsPolicy", 7, Ty::Str).explicit().check(Check::OneOf(&["Honor", "Ignore"])),
        Field::new("matchLabelKeys", 8, Ty::List(&Ty::Str)).check(Check::LabelKey),
    ],
};

/// Kubernetes' `PodAffinityTerm`.
pub static POD_AFFINITY_TERM: TypeSchema = TypeSchema {
    name: "io.k8s.api.core.v1.PodAffinityTerm",
    fields: &[
        Field::new("labelSelector", 1, Ty::Object(&LABEL_SELECTOR)),
        Field::new("namespaces", 2, Ty::List(&Ty::Str)).check(Check::DnsLabel),
        Field::new("topologyKey", 3, Ty::Str).required().check(Check::LabelKey),
        Field::new("namespaceSelector", 4, Ty::Object(&LABEL_SELECTOR)),
        Field::new("matchLabelKeys", 5, Ty::List(&Ty::Str)).check(Check::LabelKey),
        Field::new("mismatchLabelKeys", 6, Ty::List(&Ty::Str)).check(Check::LabelKey),
    ],
};
