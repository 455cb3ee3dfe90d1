//! CertificateSigningRequests.

use super::meta::OBJECT_META;
use super::{Field, Ty, TypeSchema};

/// A request for a certificate, and its signer's answer.
pub static SIGNING_REQUEST: TypeSchema = TypeSchema {
    name: "io.k8s.api.certificates.v1.CertificateSigningRequest",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&SPEC)).required().immutable("field is immutable"),
        Field::new("status", 3, Ty::Object(&STATUS)).system(),
    ],
};

static SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.api.certificates.v1.CertificateSigningRequestSpec",
    fields: &[
        Field::new("request", 1, Ty::Bytes).required(),
        Field::new("username", 2, Ty::Str),
        Field::new("uid", 3, Ty::Str),
        Field::new("groups", 4, Ty::List(&Ty::Str)),
        Field::new("usages", 5, Ty::List(&Ty::Str)).required(),
        Field::new("extra", 6, Ty::Any),
        Field::new("signerName", 7, Ty::Str).required(),
        Field::new("expirationSeconds", 8, Ty::Int32).explicit(),
    ],
};

static STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.api.certificates.v1.CertificateSigningRequestStatus",
    fields: &[Field::new("conditions", 1, Ty::List(&Ty::Object(&CONDITION))), Field::new("certificate", 2, Ty::Bytes)],
};

static CONDITION: TypeSchema = TypeSchema {
    name: "io.k8s.api.certificates.v1.CertificateSigningRequestCondition",
    fields: &[
        Field::new("type", 1, Ty::Str),
        Field::new("reason", 2, Ty::Str),
        Field::new("message", 3, Ty::Str),
        Field::new("lastUpdateTime", 4, Ty::Time),
        Field::new("lastTransitionTime", 5, Ty::Time),
        Field::new("status", 6, Ty::Str),
    ],
};
