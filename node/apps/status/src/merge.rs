//! A field that was set concurrently to different values.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ObjectRef;

/// A field in conflict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Merge {
    /// The id of its trouble.
    pub id: String,
    /// The object.
    pub about: ObjectRef,
    /// The field's path, such as `spec.replicas`.
    pub field: String,
    /// Its values, the one in force first.
    pub values: Vec<MergedValue>,
}

/// One of the values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MergedValue {
    /// As displayed; shortened if long.
    pub text: String,
    /// Who set it.
    pub user: String,
    /// With which tool.
    pub manager: String,
    /// On which machine.
    pub machine: String,
    /// When, in RFC 3339.
    pub time: String,
    /// Whether it is in force.
    pub stands: bool,
    /// The strategic merge patch that settles the conflict for it. `None` for a Secret's or a very large value.
    pub patch: Option<Value>,
}
