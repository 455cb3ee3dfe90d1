//! Compose files on skein, without IO.
//!
//! `load` reads a project as Docker Compose does. `translate` turns it into Kubernetes objects. [`plan`] compares
//! those with what a cluster has, and [`progress`] says how far the services are. `skein-compose-executor` runs the plans.

pub mod address;
mod attributes;
mod bridge;
mod canonical;
mod capacity;
mod cluster;
pub mod copied_files;
mod copied_mount;
mod data_paths;
mod docker;
pub mod exposure;
mod files;
mod holds;
pub mod host;
mod images;
mod json;
pub mod kept;
mod lan;
mod legacy;
mod load;
mod merge;
mod model;
mod moved;
mod names;
mod observed;
pub mod plan;
mod problem;
pub mod progress;
mod project;
mod proxy;
mod renamed;
pub mod schedule;
mod short_syntax;
mod source;
mod start_order;
mod step;
pub mod survival;
mod template_hash;
mod translate;
mod variables;
pub mod verdict;
mod yaml;

pub use attributes::markdown;
pub use bridge::{BridgeRestrictions, HomeNetworks};
pub use cluster::{
    ClusterState, ImageDeclarations, MigrationState, PinnedPull, ProjectRecord, ProxyInventory, path_of,
};
pub use files::{FileEntry, FilePermissions, MAX_FILE_BYTES, ProjectFiles, RecordingFiles, join};
pub use images::{ImageBuild, ServiceImage, build_order, pulled};
pub use json::pod_template;
pub use lan::DockerNetwork;
pub use load::{FILE_NAMES, LoadOptions, OVERRIDE_NAMES, dir, is_named, load, name};
pub use moved::{ClaimOriginal, OriginalKind, note_beside};
pub use names::{AUTO_REMOVE, familiar, hash, label as container_name};
pub use problem::Problem;
pub use project::Project;
pub use renamed::RenamedProject;
pub use source::ProjectSource;
pub use translate::{Translation, TranslationContext, translate};
pub use variables::Variables;
pub use yaml::parse_yaml;
