//! ValidatingAdmissionPolicies and their bindings.

use super::extension::MATCH_CONDITION;
use super::meta::{LABEL_SELECTOR, OBJECT_META};
use super::status::META_CONDITION;
use super::{Check, Field, Ty, TypeSchema};

/// Rules in CEL that writes must satisfy.
pub static POLICY: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicy",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&POLICY_SPEC)).required(),
        Field::new("status", 3, Ty::Object(&POLICY_STATUS)).system(),
    ],
};

static POLICY_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicySpec",
    fields: &[
        Field::new("paramKind", 1, Ty::Object(&PARAM_KIND)),
        Field::new("matchConstraints", 2, Ty::Object(&MATCH_RESOURCES)).required(),
        Field::new("validations", 3, Ty::List(&Ty::Object(&VALIDATION))),
        Field::new("failurePolicy", 4, Ty::Str).explicit().default("\"Fail\"").check(Check::OneOf(&["Fail", "Ignore"])),
        Field::new("auditAnnotations", 5, Ty::List(&Ty::Object(&AUDIT_ANNOTATION))),
        Field::new("matchConditions", 6, Ty::List(&Ty::Object(&MATCH_CONDITION))).keyed(&["name"]),
        Field::new("variables", 7, Ty::List(&Ty::Object(&VARIABLE))).keyed(&["name"]),
    ],
};

static PARAM_KIND: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ParamKind",
    fields: &[Field::new("apiVersion", 1, Ty::Str).required(), Field::new("kind", 2, Ty::Str).required()],
};

static MATCH_RESOURCES: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.MatchResources",
    fields: &[
        Field::new("namespaceSelector", 1, Ty::Object(&LABEL_SELECTOR)).default("{}"),
        Field::new("objectSelector", 2, Ty::Object(&LABEL_SELECTOR)).default("{}"),
        Field::new("resourceRules", 3, Ty::List(&Ty::Object(&NAMED_RULE))),
        Field::new("excludeResourceRules", 4, Ty::List(&Ty::Object(&NAMED_RULE))),
        Field::new("matchPolicy", 7, Ty::Str)
            .explicit()
            .default("\"Equivalent\"")
            .check(Check::OneOf(&["Equivalent", "Exact"])),
    ],
};

static NAMED_RULE: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.NamedRuleWithOperations",
    fields: &[
        Field::new("resourceNames", 1, Ty::List(&Ty::Str)),
        Field::new("operations", 1, Ty::List(&Ty::Str))
            .within(2)
            .required()
            .check(Check::OneOf(&["*", "CONNECT", "CREATE", "DELETE", "UPDATE"])),
        Field::new("apiGroups", 1, Ty::List(&Ty::Str)).within_both(2, 2).required(),
        Field::new("apiVersions", 2, Ty::List(&Ty::Str)).within_both(2, 2).required(),
        Field::new("resources", 3, Ty::List(&Ty::Str)).within_both(2, 2).required(),
        Field::new("scope", 4, Ty::Str).within_both(2, 2).explicit().default("\"*\"").check(Check::OneOf(&[
            "*",
            "Cluster",
            "Namespaced",
        ])),
    ],
};

static VALIDATION: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.Validation",
    fields: &[
        Field::new("expression", 1, Ty::Str).required(),
        Field::new("message", 2, Ty::Str),
        Field::new("reason", 3, Ty::Str).explicit().check(Check::OneOf(&[
            "Forbidden",
            "Invalid",
            "RequestEntityTooLarge",
            "Unauthorized",
        ])),
        Field::new("messageExpression", 4, Ty::Str),
    ],
};

static AUDIT_ANNOTATION: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.AuditAnnotation",
    fields: &[
        Field::new("key", 1, Ty::Str).required().check(Check::LabelKey),
        Field::new("valueExpression", 2, Ty::Str).required(),
    ],
};

static VARIABLE: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.Variable",
    fields: &[Field::new("name", 1, Ty::Str).required(), Field::new("expression", 2, Ty::Str).required()],
};

static POLICY_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyStatus",
    fields: &[
        Field::new("observedGeneration", 1, Ty::Int64),
        Field::new("typeChecking", 2, Ty::Any),
        Field::new("conditions", 3, Ty::List(&Ty::Object(&META_CONDITION))).keyed(&["type"]),
    ],
};

/// Puts a policy in force.
pub static BINDING: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBinding",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&BINDING_SPEC)).required(),
    ],
};

static BINDING_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec",
    fields: &[
        Field::new("policyName", 1, Ty::Str).required().check(Check::DnsSubdomain),
        Field::new("paramRef", 2, Ty::Object(&PARAM_REF)),
        Field::new("matchResources", 3, Ty::Object(&MATCH_RESOURCES)),
        Field::new("validationActions", 4, Ty::List(&Ty::Str))
            .required()
            .check(Check::OneOf(&["Audit", "Deny", "Warn"])),
    ],
};

static PARAM_REF: TypeSchema = TypeSchema {
    name: "io.k8s.api.admissionregistration.v1.ParamRef",
    fields: &[
        Field::new("name", 1, Ty::Str),
        Field::new("namespace", 2, Ty::Str),
        Field::new("selector", 3, Ty::Object(&LABEL_SELECTOR)),
        Field::new("parameterNotFoundAction", 4, Ty::Str).explicit().required().check(Check::OneOf(&["Allow", "Deny"])),
    ],
};
