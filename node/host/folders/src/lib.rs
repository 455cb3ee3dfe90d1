//! Trees of files on this machine: removing, measuring, copying and labelling them. Also atomic replacement of single files.
//!
//! [`remove_tree`] is the only function of skein that removes a tree; `clippy.toml` forbids the library's. Whether the data of a deleted
//! claim may go is decided in `skein-retention`.

mod atomic;
mod attributes;
pub mod baseline;
mod copy;
mod file_system;
pub mod legacy;
mod mounts;
mod remove;
mod replace;
pub mod run_deadline;
pub mod selinux;
pub mod size;
mod survey;
pub mod volume_mounts;

pub use atomic::{AtomicFile, Durability};
pub use copy::{CopyError, Observer, Phase, copy_tree, sync, try_copy};
pub use file_system::FileSystem;
pub use mounts::is_mount_point;
pub use remove::{Reason, RemoveError, remove_tree};
pub use replace::Replacement;
pub use survey::{Disk, Survey, last_modified_ms, survey};
