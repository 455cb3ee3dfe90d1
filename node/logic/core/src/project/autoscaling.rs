//! Renders autoscalers with the status that the leader reports.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use skein_crdt_state::{Hlc, ObjectKey, ObjectState, Store};
use skein_gossip::NodeId;
use skein_model::objects::autoscaler::AUTOSCALING;

use super::indexes::Indexes;
use super::{Made, Sources, Unit};

/// The report of each current or former leader, with its time.
#[derive(Debug, Default)]
pub(super) struct Autoscaling(BTreeMap<NodeId, (Hlc, BTreeMap<ObjectKey, Value>)>);

impl Autoscaling {
    /// Applies a node's current report. Returns the affected units.
    pub(super) fn learn(&mut self, store: &Store, node: NodeId) -> BTreeSet<Unit> {
        let before = self.0.remove(&node);
        let parsed = store.report(&node, AUTOSCALING).and_then(|report| {
            let entries = postcard::from_bytes::<Vec<(String, String)>>(&report.body).ok()?;
            let read = |(key, status): (String, String)| {
                Some((key.parse::<ObjectKey>().ok()?, serde_json::from_str::<Value>(&status).ok()?))
            };
            Some((report.stamp, entries.into_iter().filter_map(read).collect::<BTreeMap<ObjectKey, Value>>()))
        });
        let both = before.iter().chain(&parsed).flat_map(|(_, statuses)| statuses.keys());
        let open = both.cloned().map(Unit::Object).collect();
        self.0.extend(parsed.map(|parsed| (node, parsed)));
        open
    }

    /// An autoscaler's latest status, and its time in milliseconds since the Unix epoch.
    fn of(&self, key: &ObjectKey) -> Option<(&Value, u64)> {
        let candidates = self.0.values().filter_map(|(stamp, statuses)| Some((*stamp, statuses.get(key)?)));
        candidates.max_by_key(|(stamp, _)| *stamp).map(|(stamp, status)| (status, stamp.millis()))
    }
}

impl Indexes {
    /// An autoscaler with how it does.
    pub(super) fn autoscaler(&self, sources: &Sources<'_>, object: &ObjectState) -> Made {
        let mut made = self.render_plain(sources, object);
        let nothing = json!({"currentReplicas": 0, "desiredReplicas": 0});
        let (status, reported_ms) = self.autoscaling.of(object.key()).unwrap_or((&nothing, 0));
        made.newest_ms = made.newest_ms.max(reported_ms);
        if let Some(fields) = made.value.as_object_mut() {
            fields.insert("status".into(), status.clone());
        }
        made
    }
}
