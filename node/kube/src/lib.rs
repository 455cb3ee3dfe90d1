//! Kubernetes' API as rules: which resources there are, what their objects must look like, how patches, tables and
//! discovery read. All of it is pure: values in, values out. Requests, connections and state do not live here.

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
pub mod limits;
pub mod negotiate;
pub mod openapi;
pub mod patch;
pub mod protobuf;
pub mod resource;
pub mod review;
pub mod schema;
mod sidecar;
pub mod status;
pub mod structure;
pub mod table;
pub mod tolerated;
pub mod usage;
pub mod validate;

pub use skein_values::{quantity, selector, time};
