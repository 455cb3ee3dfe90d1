//! The edits of stored leaves that an update of an API object comes to.

use std::collections::BTreeMap;

use serde_json::Value;
use skein_core::node::Node;
use skein_crdt_state::{Edit, Kind, ObjectKey, layout};

pub(super) fn edits(
    node: &Node,
    key: Option<&ObjectKey>,
    kind: &Kind,
    old: &Value,
    new: &Value,
) -> Result<Vec<Edit>, String> {
    let empty = BTreeMap::new();
    let leaves = key.and_then(|key| node.store().object(key)).map_or(&empty, |object| object.leaves());
    let flat = |value: &Value| node.layout().flatten(kind, value, leaves).map_err(|error| error.to_string());
    let (before, after) = (flat(old)?, flat(new)?);
    // Fields that the client did not change stay as they are, including those hidden from it.
    let mut changed = layout::changes(&before, &after);
    changed.extend(layout::hidden_lists(leaves, &changed));
    Ok(changed)
}
