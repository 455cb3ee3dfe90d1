//! RuntimeClasses.

use super::meta::OBJECT_META;
use super::pod::TOLERATION;
use super::{Check, Field, Ty, TypeSchema};

/// A name for a container runtime.
pub static RUNTIME_CLASS: TypeSchema = TypeSchema {
    name: "io.k8s.api.node.v1.RuntimeClass",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("handler", 2, Ty::Str).required().check(Check::DnsLabel).immutable("field is immutable"),
        Field::new("overhead", 3, Ty::Object(&OVERHEAD)),
        Field::new("scheduling", 4, Ty::Object(&SCHEDULING)),
    ],
};

static OVERHEAD: TypeSchema = TypeSchema {
    name: "io.k8s.api.node.v1.Overhead",
    fields: &[Field::new("podFixed", 1, Ty::Map(&Ty::Quantity)).check(Check::NonNegativeQuantity)],
};

static SCHEDULING: TypeSchema = TypeSchema {
    name: "io.k8s.api.node.v1.Scheduling",
    fields: &[
        Field::new("nodeSelector", 1, Ty::Map(&Ty::Str)).key_check(Check::LabelKey).check(Check::LabelValue),
        Field::new("tolerations", 2, Ty::List(&Ty::Object(&TOLERATION))),
    ],
};
