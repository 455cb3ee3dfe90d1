//! Renders ResourceQuota usage. It counts rendered objects, so it comes last. A namespace is summed when one of its quotas changes, and
//! updated incrementally afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use skein_crdt_state::{Kind, ObjectKey};
use skein_model::objects::POD_KIND;
use skein_model::objects::quota::{Charge, QUOTA_KIND, Quota};

use super::{ApiRef, Projection, Rendered, Sources, Unit, conflict};

impl Projection {
    /// Counts what has changed since `before`, and renders the quotas that it concerns.
    pub(super) fn show_quotas(&mut self, sources: &Sources<'_>, before: &mut BTreeMap<ApiRef, Option<Arc<Rendered>>>) {
        let written = before.keys().filter(|object| object.kind.as_str() == QUOTA_KIND);
        let again: BTreeSet<Arc<str>> = written.map(|object| object.namespace.clone()).collect();
        self.count_again(&again);
        let mut changed = again.clone();
        for (object, old) in before.iter().filter(|(object, _)| !again.contains(&object.namespace)) {
            let Some(quotas) = self.quotas.get_mut(&object.namespace) else { continue };
            let new = self.shown.get(object).and_then(|offers| offers.first()).map(|offer| &offer.rendered);
            let [old, new] =
                [old.as_ref(), new].map(|shown| shown.map(|shown| charge(object, shown)).unwrap_or_default());
            if old != new {
                for quota in quotas.values_mut() {
                    quota.count(&old, -1);
                    quota.count(&new, 1);
                }
                changed.insert(object.namespace.clone());
            }
        }
        let quotas = changed.iter().filter_map(|namespace| self.quotas.get(namespace)).flatten();
        let all: Vec<(ObjectKey, Value)> =
            quotas.map(|(key, quota)| (key.clone(), Value::Object(quota.used()))).collect();
        for (key, used) in all {
            let Some(object) = sources.store.object(&key) else { continue };
            let mut made = self.indexes.render_plain(sources, object);
            let hard = made.value.pointer("/spec/hard").cloned().unwrap_or_else(|| json!({}));
            made.value["status"] = json!({"hard": hard, "used": used});
            let made = std::iter::once(made).chain(conflict::events(sources, &key)).collect();
            self.put(Unit::Object(key), made, before);
        }
    }

    /// Reads the quotas of some namespaces, and adds up all that is in them.
    fn count_again(&mut self, namespaces: &BTreeSet<Arc<str>>) {
        if namespaces.is_empty() {
            return;
        }
        let kind = Kind::new(QUOTA_KIND);
        for namespace in namespaces {
            let shown = self.list(&kind, Some(namespace.as_ref()));
            let quotas = shown
                .filter_map(|(object, shown)| Some((shown.key.clone()?, Quota::of(&object.name, &shown.value["spec"]))))
                .collect();
            self.quotas.insert(namespace.clone(), quotas);
        }
        self.quotas.retain(|_, quotas| !quotas.is_empty());
        for (object, offers) in self.shown.iter().filter(|(object, _)| namespaces.contains(&object.namespace)) {
            if let (Some(quotas), Some(offer)) = (self.quotas.get_mut(&object.namespace), offers.first()) {
                let charge = charge(object, &offer.rendered);
                quotas.values_mut().for_each(|quota| quota.count(&charge, 1));
            }
        }
    }
}

/// A workload's pod counts while it is placed and wanted, as for the leader: one that a quota holds back is shown all the same.
fn charge(object: &ApiRef, shown: &Rendered) -> Charge {
    // Deferred kinds are only counted.
    let value = if shown.value.source().is_some() { &Value::Null } else { &*shown.value };
    let is_placed = || {
        let mut conditions = value["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "PodScheduled" && condition["status"] == "True")
    };
    let counts = object.kind.as_str() != POD_KIND
        || shown.key.as_ref().is_some_and(|key| key.kind().as_str() == POD_KIND || is_placed());
    if counts { Charge::of(object.kind.as_str(), value) } else { Charge::default() }
}
