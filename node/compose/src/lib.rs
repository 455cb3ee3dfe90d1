//! Compose files on skein, without IO.
//!
//! [`load`] reads a project as Docker Compose does. [`translate`] turns it into Kubernetes objects. [`plan`] compares
//! those with what a cluster has, and [`progress`] says how far the services are. The command line does the rest.

mod attributes;
mod canonical;
mod files;
mod json;
mod load;
mod merge;
mod problem;
mod project;
mod short;
mod variables;
mod yaml;

pub use attributes::markdown;
pub use files::{Entry, Files, MAX_FILE_BYTES};
pub use load::{Options, load, name};
pub use problem::Problem;
pub use project::Project;
pub use variables::Variables;
