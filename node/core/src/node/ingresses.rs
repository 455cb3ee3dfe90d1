//! Which Ingresses this cluster serves. Their rules are in [`skein_netplan::ingress`].

use std::collections::BTreeSet;

use serde_json::Value;
use skein_crdt_state::{Hlc, Kind};
use skein_model::release::THIRD_RELEASE;
use skein_netplan::endpoints::NameIn;
use skein_netplan::ingress::{CLASS_KIND, INGRESS_KIND, is_served};

use super::Node;

impl Node {
    /// The Ingresses that skein serves, with their creation times, oldest first.
    #[must_use]
    pub fn served_ingresses(&self) -> Vec<(Hlc, NameIn, &Value)> {
        let (projection, ingresses, classes) = (self.projection(), Kind::new(INGRESS_KIND), Kind::new(CLASS_KIND));
        let classes = || projection.list(&classes, None).map(|(object, class)| (&*object.name, &*class.value));
        let served = projection.list(&ingresses, None).filter(|(_, shown)| is_served(&shown.value, classes()));
        let dated = served.filter_map(|(object, shown)| {
            let born = self.store().object(shown.key.as_ref()?)?.born();
            Some((born, (object.namespace.clone(), object.name.clone()), &*projection.get(object)?.value))
        });
        let mut dated: Vec<(Hlc, NameIn, &Value)> = dated.collect();
        dated.sort_by_key(|(born, ..)| *born);
        dated
    }

    /// The Ingresses that were last written before all nodes had the third release.
    #[must_use]
    pub fn unchanged_ingresses(&self) -> BTreeSet<NameIn> {
        self.written_before_third_release(INGRESS_KIND)
    }

    /// Since when all nodes have the third release, in Unix milliseconds.
    #[must_use]
    pub fn third_release_ms(&self) -> u64 {
        if self.release() < THIRD_RELEASE { u64::MAX } else { self.release_since_ms(THIRD_RELEASE) }
    }

    pub(super) fn written_before_third_release(&self, kind: &str) -> BTreeSet<NameIn> {
        let (kind, since_ms) = (Kind::new(kind), self.third_release_ms());
        let unchanged = self.projection().list(&kind, None).filter_map(|(object, shown)| {
            let written = self.store().object(shown.key.as_ref()?)?.newest();
            (written.millis() < since_ms).then(|| (object.namespace.clone(), object.name.clone()))
        });
        unchanged.collect()
    }
}
