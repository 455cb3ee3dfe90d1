//! Trees of files on this machine: removing, measuring, copying and labelling them.
//!
//! [`remove_tree`] is the only function of skein that removes a tree; `clippy.toml` forbids the library's. Whether the data of a deleted
//! claim may go is decided in `skein-claims`.

mod copy;
mod mounts;
mod remove;
pub mod selinux;
pub mod size;
mod survey;

pub use copy::{CopyError, Observer, Phase, copy_tree, sync};
pub use mounts::is_mount_point;
pub use remove::{Reason, RemoveError, remove_tree};
pub use survey::{Disk, Survey, survey};
