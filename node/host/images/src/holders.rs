//! Who has the images that exist only in this cluster, for finding out what a loss of machines would take away.

use std::collections::{BTreeMap, BTreeSet};

use skein_gossip::NodeId;

use crate::oci::Digest;
use crate::service::Images;

impl Images {
    /// By the owner of their pods and by name: the live members that have each pinned image that came from no registry.
    pub async fn holders_of_own(&self) -> BTreeMap<String, BTreeMap<String, BTreeSet<NodeId>>> {
        let mut all: BTreeMap<String, BTreeMap<String, BTreeSet<NodeId>>> = BTreeMap::new();
        let Some(view) = self.view().await else { return all };
        let mut holders: BTreeMap<&Digest, BTreeSet<NodeId>> = BTreeMap::new();
        for (id, peer) in &view.peers {
            let report = &peer.report;
            let in_engine = report.named.iter().map(|named| &named.image.program).chain(&report.programs);
            for digest in in_engine.chain(report.held.keys()).chain(report.held.values().flatten()) {
                holders.entry(digest).or_default().insert(*id);
            }
        }
        // Every node that runs an image reports its pin.
        let own = view.pins().filter(|pin| pin.image.is_own);
        let pins: BTreeSet<_> = own.map(|pin| (&pin.owner, &pin.name, &pin.image.program, &pin.image.root)).collect();
        for (owner, name, program, root) in pins {
            let nodes = std::iter::once(program).chain(root).filter_map(|digest| holders.get(digest)).flatten();
            all.entry(owner.clone()).or_default().entry(name.clone()).or_default().extend(nodes);
        }
        all
    }
}
