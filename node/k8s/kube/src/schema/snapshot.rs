//! VolumeSnapshots, their classes and their contents. In Kubernetes they are custom resources, which clients send as JSON alone; the
//! tags are those of their Go types.

use super::event::OBJECT_REFERENCE;
use super::meta::OBJECT_META;
use super::{Check, Field, Ty, TypeSchema};

const DELETION_POLICIES: Check = Check::OneOf(&["Delete", "Retain"]);

/// Kubernetes' `VolumeSnapshot`.
pub static VOLUME_SNAPSHOT: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshot",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&SNAPSHOT_SPEC)).required(),
        Field::new("status", 3, Ty::Object(&SNAPSHOT_STATUS)).system(),
    ],
};

static SNAPSHOT_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotSpec",
    fields: &[
        Field::new("source", 1, Ty::Object(&SNAPSHOT_SOURCE))
            .required()
            .immutable("field is immutable; create another VolumeSnapshot"),
        Field::new("volumeSnapshotClassName", 2, Ty::Str).check(Check::DnsSubdomain),
    ],
};

static SNAPSHOT_SOURCE: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotSource",
    fields: &[
        Field::new("persistentVolumeClaimName", 1, Ty::Str).check(Check::DnsSubdomain),
        Field::new("volumeSnapshotContentName", 2, Ty::Str),
    ],
};

static SNAPSHOT_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotStatus",
    fields: &[
        Field::new("boundVolumeSnapshotContentName", 1, Ty::Str),
        Field::new("creationTime", 2, Ty::Time),
        Field::new("readyToUse", 3, Ty::Bool).explicit(),
        Field::new("restoreSize", 4, Ty::Quantity),
        Field::new("error", 5, Ty::Object(&SNAPSHOT_ERROR)),
        Field::new("volumeGroupSnapshotName", 6, Ty::Str),
    ],
};

static SNAPSHOT_ERROR: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotError",
    fields: &[Field::new("time", 1, Ty::Time), Field::new("message", 2, Ty::Str)],
};

/// Kubernetes' `VolumeSnapshotClass`.
pub static VOLUME_SNAPSHOT_CLASS: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotClass",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("driver", 2, Ty::Str).required(),
        Field::new("parameters", 3, Ty::Map(&Ty::Str)),
        Field::new("deletionPolicy", 4, Ty::Str).required().check(DELETION_POLICIES),
    ],
};

/// Kubernetes' `VolumeSnapshotContent`.
pub static VOLUME_SNAPSHOT_CONTENT: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotContent",
    fields: &[
        Field::new("metadata", 1, Ty::Object(&OBJECT_META)),
        Field::new("spec", 2, Ty::Object(&CONTENT_SPEC)).required(),
        Field::new("status", 3, Ty::Object(&CONTENT_STATUS)).system(),
    ],
};

static CONTENT_SPEC: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotContentSpec",
    fields: &[
        Field::new("volumeSnapshotRef", 1, Ty::Object(&OBJECT_REFERENCE)).required(),
        Field::new("deletionPolicy", 2, Ty::Str).required().check(DELETION_POLICIES),
        Field::new("driver", 3, Ty::Str).required(),
        Field::new("volumeSnapshotClassName", 4, Ty::Str),
        Field::new("source", 5, Ty::Object(&CONTENT_SOURCE)).required(),
        Field::new("sourceVolumeMode", 6, Ty::Str),
    ],
};

static CONTENT_SOURCE: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotContentSource",
    fields: &[Field::new("volumeHandle", 1, Ty::Str), Field::new("snapshotHandle", 2, Ty::Str)],
};

static CONTENT_STATUS: TypeSchema = TypeSchema {
    name: "io.k8s.storage.snapshot.v1.VolumeSnapshotContentStatus",
    fields: &[
        Field::new("snapshotHandle", 1, Ty::Str),
        // Nanoseconds since the Unix epoch, and bytes: a VolumeSnapshot has a time and a quantity under these names.
        Field::new("creationTime", 2, Ty::Int64).explicit(),
        Field::new("restoreSize", 3, Ty::Int64).explicit(),
        Field::new("readyToUse", 4, Ty::Bool).explicit(),
        Field::new("error", 5, Ty::Object(&SNAPSHOT_ERROR)),
        Field::new("volumeGroupSnapshotHandle", 6, Ty::Str),
    ],
};
