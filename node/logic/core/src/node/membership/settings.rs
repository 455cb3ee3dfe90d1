//! Carries a node's labels, taints and cordon over to the Node object that it gets by joining again.
//!
//! 1. The Node object is deleted when its node leaves or is removed. So each node keeps a copy of the settings in a local row.
//! 2. The daemon puts a [`rejoin_row`] into the state of a node that joins again. That node writes the settings to its new Node object,
//!    whoever has created it. A value that the object has already wins.
//! 3. A node that has not synced may create an object that the cluster has deleted. So the settings go to each new object, not only to
//!    the first.
//! 4. Until then the row's label says what the node offers the internet, and the node reports no room for pods, since the scheduler
//!    knows neither its taints nor its cordon.

use serde::{Deserialize, Serialize};
use skein_crdt_state::{LeafEdit, ObjectKey, ObjectState};
use skein_primitives::Now;
use tracing::debug;

use crate::node::Node;
use crate::node::storage::meta::{self, DiskRow, LocalMetadata};

/// How the paths of the settings begin.
const SETTING_PREFIXES: [&str; 3] = ["metadata.labels", "spec.taints", "spec.unschedulable"];

/// The row of rule 1. Its size is bounded by that of an object.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeSettings {
    leaves: Vec<LeafEdit>,
    has_rejoined: bool,
    /// After a rejoin, the key of the Node object that has the settings.
    applied_to: Option<String>,
}

impl NodeSettings {
    /// A row that cannot be read counts as a Node object without settings, and is written again from the object.
    pub(crate) fn restore(meta: &LocalMetadata) -> Self {
        meta.settings().and_then(|bytes| postcard::from_bytes(bytes).ok()).unwrap_or_default()
    }

    /// Whether the node's object, if it has one, still lacks the settings.
    pub(crate) fn are_pending(&self, object: Option<&ObjectKey>) -> bool {
        self.has_rejoined && object.is_none_or(|key| self.applied_to != Some(key.to_string()))
    }

    pub(crate) fn text(&self, path: &str) -> Option<&str> {
        self.leaves.iter().find(|leaf| &*leaf.path == path)?.value.as_ref()?.as_str()
    }

    fn encode(&self) -> Vec<u8> {
        // Strings and numbers always serialize.
        postcard::to_vec(self).unwrap_or_default()
    }
}

/// The row of rule 2, from the rows of the node's previous membership. `None`: the node had no settings.
pub fn rejoin_row(previous: &[DiskRow]) -> Option<DiskRow> {
    let rows = previous.iter().filter(|(table, ..)| table == meta::META).cloned().collect();
    let NodeSettings { leaves, .. } = NodeSettings::restore(&LocalMetadata::read(rows));
    let settings = NodeSettings { leaves, has_rejoined: true, applied_to: None };
    (!settings.leaves.is_empty()).then(|| meta::as_read(meta::settings_row(settings.encode())))
}

fn settings_of(object: &ObjectState) -> Vec<LeafEdit> {
    let is_setting = |path: &str| SETTING_PREFIXES.iter().any(|prefix| path.starts_with(prefix));
    let leaves = object.leaves().iter().filter(|(path, _)| is_setting(path));
    leaves.map(|(path, leaf)| LeafEdit::set(path, leaf.value.clone())).collect()
}

impl Node {
    pub(in crate::node) fn are_settings_pending(&self) -> bool {
        self.settings.has_rejoined && self.settings.are_pending(self.local_node_object().as_ref())
    }

    /// Gives a new Node object the saved settings, or else saves the object's.
    pub(in crate::node) fn sync_settings(&mut self, now: Now) {
        let Some(key) = self.local_node_object() else { return };
        let was_pending = self.settings.are_pending(Some(&key));
        if was_pending {
            if !self.catch_up.done || self.departure.has_left() {
                return;
            }
            let is_unset =
                |leaf: &&LeafEdit| self.store.object(&key).is_some_and(|node| node.get(&leaf.path).is_none());
            let edits = Vec::from_iter(self.settings.leaves.iter().filter(is_unset).cloned());
            debug!(count = edits.len(), reason = "the node has joined again", "restoring labels, taints and cordon");
            let envelopes = self.edit_local(now, &key, &edits, "agent\tsystem:node");
            self.push(&envelopes);
        }
        let Some(object) = self.store.object(&key) else { return };
        let has_rejoined = self.settings.has_rejoined;
        let settings = NodeSettings {
            leaves: settings_of(object),
            has_rejoined,
            applied_to: has_rejoined.then(|| key.to_string()),
        };
        if settings != self.settings {
            self.outbox.add([meta::settings_row(settings.encode())]);
            self.settings = settings;
        }
        if was_pending {
            self.publish_status(now);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_crdt_state::Scalar;
    use skein_model::status::NodeStatus;
    use skein_netplan::public::{LABEL_LEAF, PublicOffer};

    use super::*;
    use crate::node::fixture::{TOKEN, TestNode, now};
    use crate::node::{Effect, Input};

    fn settings() -> Vec<LeafEdit> {
        let taints = Scalar::Json(r#"[{"effect":"NoSchedule","key":"small"}]"#.into());
        vec![
            LeafEdit::set(LABEL_LEAF, Scalar::str("guarded")),
            LeafEdit::set("spec.taints", taints),
            LeafEdit::set("spec.unschedulable", Scalar::Bool(true)),
        ]
    }

    /// The rows that a node writes when its object gets the settings, and is deleted.
    fn rows_of_a_former_member() -> Vec<DiskRow> {
        let mut host = TestNode::founder(9, "member");
        let key = host.node.local_node_object().unwrap();
        host.node.store.edit(now(0), &key, &settings(), "m").unwrap();
        host.node.settle(now(0));
        host.node.store.delete(now(0), &key).unwrap();
        host.node.settle(now(0));
        let mut rows = Vec::new();
        while let Some(effect) = host.node.poll_effect() {
            if let Effect::Persist { batch, records, .. } = effect {
                rows.extend(records.iter().cloned().map(meta::as_read));
                host.node.handle(now(0), Input::Persisted(batch));
            }
        }
        rows
    }

    fn rejoined() -> TestNode {
        let members = TestNode::founder(9, "member").respond(1, "n1", TOKEN).unwrap();
        let rows = members.iter().map(|record| ("members".to_owned(), record.digest().to_vec(), record.encode()));
        let mut host = TestNode::start(1, rows.chain(rejoin_row(&rows_of_a_former_member())).collect());
        host.engine_responds(true);
        host
    }

    fn reported_max_pods(node: &Node) -> u32 {
        let report = node.store.report(&node.local_id, "node").unwrap();
        postcard::from_bytes::<NodeStatus>(&report.body).unwrap().capacity.max_pods
    }

    fn stored_settings(node: &Node) -> Vec<LeafEdit> {
        settings_of(node.store.object(&node.local_node_object().unwrap()).unwrap())
    }

    #[test]
    fn a_node_that_joins_again_is_guarded_from_its_start_and_gets_no_pod_before_its_taints() {
        let mut host = rejoined();
        assert_eq!(host.node.local_node_object(), None);
        assert_eq!((host.node.offer(), reported_max_pods(&host.node)), (PublicOffer::Guarded, 0));
        host.node.handle(now(3000), Input::Timeout);
        assert_eq!(stored_settings(&host.node), settings());
        assert_eq!((host.node.offer(), reported_max_pods(&host.node)), (PublicOffer::Guarded, 9));
    }

    #[test]
    fn a_label_that_is_removed_afterwards_stays_removed_and_the_others_outlast_a_deleted_object() {
        let mut host = rejoined();
        host.node.handle(now(3000), Input::Timeout);
        let key = host.node.local_node_object().unwrap();
        host.node.store.edit(now(3000), &key, &[LeafEdit::unset(LABEL_LEAF)], "m").unwrap();
        host.node.settle(now(3000));
        assert_eq!(host.node.offer(), PublicOffer::All);
        host.node.store.delete(now(3000), &key).unwrap();
        host.node.ensure_node_object(now(3000));
        host.node.settle(now(3000));
        assert_ne!(host.node.local_node_object(), Some(key));
        assert_eq!(stored_settings(&host.node), settings()[1..]);
    }
}
