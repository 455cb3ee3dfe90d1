//! Which Ingresses this cluster serves. Their rules are in [`skein_netplan::ingress`].

use std::collections::BTreeSet;

use serde_json::Value;
use skein_crdt_state::{Hlc, Kind};
use skein_model::release::Cutover;
use skein_netplan::endpoints::NameIn;
use skein_netplan::ingress::{CLASS_KIND, INGRESS_KIND, Unchanged, is_served};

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

    /// The Ingresses that were last written before the cutover of a rule.
    #[must_use]
    pub fn unchanged_ingresses(&self) -> Unchanged {
        Unchanged {
            since_annotations: self.written_before(Cutover::IngressAnnotations, INGRESS_KIND),
            since_https_ports: self.written_before(Cutover::HttpsBackendPorts, INGRESS_KIND),
        }
    }

    pub(super) fn written_before(&self, rule: Cutover, kind: &str) -> BTreeSet<NameIn> {
        let kind = Kind::new(kind);
        let cutovers = self.cutovers();
        let unchanged = self.projection().list(&kind, None).filter_map(|(object, shown)| {
            let written = self.store().object(shown.key.as_ref()?)?.newest();
            (!cutovers.applies(rule, written.millis())).then(|| (object.namespace.clone(), object.name.clone()))
        });
        unchanged.collect()
    }
}
