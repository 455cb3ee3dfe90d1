//! Admission webhooks and APIServices.

use super::meta::{LABEL_SELECTOR, OBJECT_META};
use super::{Check, Field, Ty, TypeSchema};

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

/// The element types of two lists.
static EACH_RULE: Ty = Ty::Object(&RULE);
static EACH_CONDITION: Ty = Ty::Object(&MATCH_CONDITION);
/// Fields common to both webhook types.
const NAME: Field = Field::new("name", 1, Ty::Str).required().check(Check::DnsSubdomain);
const CLIENT: Field = Field::new("clientConfig", 2, Ty::Object(&CLIENT_CONFIG)).required();
const RULES: Field = Field::new("rules", 3, Ty::List(&EACH_RULE));
const FAILURE_POLICY: Field =
    Field::new("failurePolicy", 4, Ty::Str).explicit().default("\"Fail\"").check(Check::OneOf(&["Fail", "Ignore"]));
const NAMESPACES: Field = Field::new("namespaceSelector", 5, Ty::Object(&LABEL_SELECTOR)).default("{}");
const SIDE_EFFECTS: Field =
    Field::new("sideEffects", 6, Ty::Str).explicit().required().check(Check::OneOf(&["None", "NoneOnDryRun"]));
const TIMEOUT: Field = Field::new("timeoutSeconds", 7, Ty::Int32).explicit().default("10").check(Check::Range(1, 30));
const REVIEWS: Field = Field::new("admissionReviewVersions", 8, Ty::List(&Ty::Str)).required();
const MATCH_POLICY: Field = Field::new("matchPolicy", 9, Ty::Str)
    .explicit()
    .default("\"Equivalent\"")
    .check(Check::OneOf(&["Equivalent", "Exact"]));

const fn objects(tag: u32) -> Field {
    Field::new("objectSelector", tag, Ty::Object(&LABEL_SELECTOR)).default("{}")
}

const fn conditions(tag: u32) -> Field {
    Field::new("matchConditions", tag, Ty::List(&EACH_CONDITION)).keyed(&["name"])
}

/// Kubernetes' `ValidatingWebhookConfiguration`.
pub static VALIDATING_WEBHOOK_CONFIGURATION: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingWebhookConfiguration",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("webhooks", 2, Ty::List(&Ty::Object(&VALIDATING_WEBHOOK))).keyed(&["name"]),
    ],
};

/// Kubernetes' `MutatingWebhookConfiguration`.
pub static MUTATING_WEBHOOK_CONFIGURATION: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.MutatingWebhookConfiguration",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("webhooks", 2, Ty::List(&Ty::Object(&MUTATING_WEBHOOK))).keyed(&["name"]),
    ],
};

/// Kubernetes' `ValidatingWebhook`.
pub static VALIDATING_WEBHOOK: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingWebhook",
    fields: &[
        NAME,
        CLIENT,
        RULES,
        FAILURE_POLICY,
        NAMESPACES,
        SIDE_EFFECTS,
        TIMEOUT,
        REVIEWS,
        MATCH_POLICY,
        objects(10),
        conditions(11),
    ],
};

/// Kubernetes' `MutatingWebhook`.
pub static MUTATING_WEBHOOK: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.MutatingWebhook",
    fields: &[
        NAME,
        CLIENT,
        RULES,
        FAILURE_POLICY,
        NAMESPACES,
        SIDE_EFFECTS,
        TIMEOUT,
        REVIEWS,
        MATCH_POLICY,
        Field::new("reinvocationPolicy", 10, Ty::Str)
            .explicit()
            .default("\"Never\"")
            .check(Check::OneOf(&["IfNeeded", "Never"])),
        objects(11),
        conditions(12),
    ],
};

/// Kubernetes' `RuleWithOperations`.
pub static RULE: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.RuleWithOperations",
    fields: &[
        Field::new("operations", 1, Ty::List(&Ty::Str)).required().check(Check::OneOf(OPERATIONS)),
        Field::new("apiGroups", 1, Ty::List(&Ty::Str)).within(2).required(),
        Field::new("apiVersions", 2, Ty::List(&Ty::Str)).within(2).required(),
        Field::new("resources", 3, Ty::List(&Ty::Str)).within(2).required(),
        Field::new("scope", 4, Ty::Str).within(2).explicit().default("\"*\"").check(Check::OneOf(&[
            "*",
            "Cluster",
            "Namespaced",
        ])),
    ],
};

/// A condition in CEL.
pub static MATCH_CONDITION: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.MatchCondition",
    fields: &[
        Field::new("name", 1, Ty::Str).required().check(Check::LabelKey),
        Field::new("expression", 2, Ty::Str).required(),
    ],
};

/// Kubernetes' `WebhookClientConfig`.
pub static CLIENT_CONFIG: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.WebhookClientConfig",
    fields: &[
        Field::new("service", 1, Ty::Object(&WEBHOOK_SERVICE)),
        Field::new("caBundle", 2, Ty::Bytes),
        Field::new("url", 3, Ty::Str).explicit(),
    ],
};

/// The Service behind which a webhook is.
pub static WEBHOOK_SERVICE: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ServiceReference",
    fields: &[
        Field::new("namespace", 1, Ty::Str).required(),
        Field::new("name", 2, Ty::Str).required(),
        Field::new("path", 3, Ty::Str).explicit(),
        Field::new("port", 4, Ty::Int32).explicit().default("443").check(Check::Port),
    ],
};

/// An API group that another server serves.
pub static API_SERVICE: TypeSchema = TypeSchema {
    name: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&API_SERVICE_SPEC)).required(),
        Field::new("status", 3, Ty::Any).system(),
    ],
};

/// Kubernetes' `APIServiceSpec`.
pub static API_SERVICE_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIServiceSpec",
    fields: &[
        Field::new("service", 1, Ty::Object(&API_SERVICE_REFERENCE)),
        Field::new("group", 2, Ty::Str),
        Field::new("version", 3, Ty::Str).required(),
        Field::new("insecureSkipTLSVerify", 4, Ty::Bool),
        Field::new("caBundle", 5, Ty::Bytes),
        Field::new("groupPriorityMinimum", 7, Ty::Int32).required().check(Check::Range(1, 20_000)),
        Field::new("versionPriority", 8, Ty::Int32).required().check(Check::Range(1, 1000)),
    ],
};

/// The Service behind which the server is.
pub static API_SERVICE_REFERENCE: TypeSchema = TypeSchema {
    name: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.ServiceReference",
    fields: &[
        Field::new("namespace", 1, Ty::Str),
        Field::new("name", 2, Ty::Str),
        Field::new("port", 3, Ty::Int32).explicit().default("443").check(Check::Port),
    ],
};
