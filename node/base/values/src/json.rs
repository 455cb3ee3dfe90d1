//! Lenient readers for the JSON of objects, in which any field may be missing.

use serde_json::Value;

/// The elements of a list; none if the value is no list.
pub fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The value of a string; empty if the value is no string.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
