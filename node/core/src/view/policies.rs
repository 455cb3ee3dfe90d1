//! What the scheduler reads beside nodes and pods: the labels of namespaces, PriorityClasses and disruption budgets.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_crdt_state::{Kind, ObjectState, Store};

use super::changes::Changes;
use crate::model::NAMESPACE_KIND;
use crate::model::budget::{BUDGET_KIND, Budget};
use crate::model::inter_pod::Labels;
use crate::model::needs::text_map;
use crate::model::priority::{PRIORITY_CLASS_KIND, PriorityClasses};

/// What the scheduler reads beside nodes and pods.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Policies {
    /// The labels of each namespace.
    pub namespaces: Arc<BTreeMap<String, Labels>>,
    /// The PriorityClasses.
    pub priorities: Arc<PriorityClasses>,
    /// The disruption budgets, each with its namespace.
    pub budgets: Arc<[(String, Budget)]>,
}

impl Policies {
    /// Reads again each kind of which an object changed: they are few, and change seldom.
    pub(super) fn refresh(&mut self, store: &Store, changes: &Changes) {
        let changed = |kind: &str| changes.everything || changes.objects.iter().any(|key| key.kind().as_str() == kind);
        let namespaces_changed = changed(NAMESPACE_KIND);
        if namespaces_changed {
            let read = |object: &Arc<ObjectState>| {
                (object.key().name().to_owned(), text_map(object.to_json().pointer("/metadata/labels")))
            };
            self.namespaces = Arc::new(store.live(&Kind::new(NAMESPACE_KIND)).map(read).collect());
        }
        if changed(PRIORITY_CLASS_KIND) {
            self.priorities = PriorityClasses::of(store.live(&Kind::new(PRIORITY_CLASS_KIND)).map(Arc::as_ref)).into();
        }
        // With a namespace all that is in it ends.
        if namespaces_changed || changed(BUDGET_KIND) {
            let read = |object: &Arc<ObjectState>| Some((object.key().namespace()?.to_owned(), Budget::of(object)));
            self.budgets = store.live(&Kind::new(BUDGET_KIND)).filter_map(read).collect();
        }
    }
}
