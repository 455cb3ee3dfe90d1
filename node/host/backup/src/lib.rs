//! Encrypted, deduplicated backups in a directory or an S3 bucket.
//!
//! A *repository* holds:
//!
//! | Part | Contents | Readable with |
//! |---|---|---|
//! | `key` | the repository's secret | the passphrase |
//! | `chunks/XX/ID` | up to 4 MiB of objects, of volume data or of an index of files, named by a keyed hash | the secret |
//! | `backups/NAME` | a manifest: the chunks of one backup; written last | the [`WriterKey`] |
//! | `locks/NAME` | nothing; keeps retention from deleting chunks that are in use | |
//!
//! Machines keep only the [`WriterKey`], with which they can add and delete backups but read no chunk. [`create()`]
//! and [`VerifiedBackup`] reach the cluster through the trait [`BackupCluster`], which the daemon implements.

mod archive_stream;
mod capture;
mod check;
mod chunker;
mod cluster;
mod contents;
mod create;
mod error;
mod files;
mod folder;
mod health;
mod keys;
mod listing;
mod location;
mod lock;
mod manifest;
pub mod objects;
mod place_review;
mod places;
mod repository;
mod restore;
mod retention;
mod routine;
mod schedule;
#[cfg(test)]
mod tests;
pub mod transfer;
mod uploads;
mod volume;

pub use check::{CheckResult, check};
pub use cluster::{
    BackupCluster, CandidateNode, ClusterState, DuplexStream, FillMode, PathOccupant, ProgressSink, ReplicaImport,
    StatusError, VolumeDisplacement, WriterPause,
};
pub use contents::{BackupContents, NamespaceContents, VolumeContents};
pub use create::{BackupOptions, create};
pub use error::{Error, Result};
pub use health::BackupHealth;
pub use keys::{SecretKey, WriterKey};
pub use location::RepositoryLocation;
pub use manifest::BackupSummary;
pub use places::{ExternalData, HostDirectory, PlaceChoices, ProjectLocation};
pub use repository::{Repository, is_repository};
pub use restore::{
    FilePlan, FileRequest, NewScratchImage, RestoreCheckpoint, RestorePlan, RestoreSelection, RootVisitor,
    ScratchImage, VerifiedBackup,
};
pub use retention::delete;
pub use routine::{ScheduleNote, TimeOfDay};
pub use schedule::{BackupFrequency, BackupSchedule};
pub use skein_values::size;
pub use volume::{BackupVolume, VolumeFormat};
