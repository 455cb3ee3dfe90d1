//! The rules of the Kubernetes API: resources, validation, patches, tables and discovery. Pure functions, without
//! requests, connections or state.

pub mod admission;
pub mod apply;
pub mod authorize;
pub mod body;
pub mod built_in;
pub mod check;
pub mod convert;
pub mod defaults;
pub mod discovery;
pub mod effect;
pub mod field_selector;
mod legacy;
pub mod limits;
pub mod negotiate;
pub mod openapi;
pub mod patch;
pub mod protobuf;
pub mod query;
pub mod resource;
pub mod review;
pub mod schema;
mod sidecar;
pub mod signing;
pub mod status;
pub mod structure;
pub mod table;
pub mod tolerated;
pub mod usage;
pub mod validate;
pub mod volume_replicas;
pub mod zeros;

pub use skein_values::{quantity, selector, time};
