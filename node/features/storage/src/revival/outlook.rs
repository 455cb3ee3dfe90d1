//! Finds out what would become of a claim's data if an undo deleted the claim.

use std::collections::BTreeSet;

use skein_core::node::Node;
use skein_crdt_state::{Kind, NameKey};
use skein_handle::peer_calls::CallError;
use skein_model::objects::persistent_volume::PersistentVolume;
use skein_model::objects::volume_claim::revival::{EntriesByNode, FormerClaim};
use skein_model::objects::volume_claim::{VOLUME_KIND, volume_name};
use skein_primitives::NodeId;

use super::{MemberView, error, stopped};
use crate::StorageService;
use crate::data::DeletionOutlook;
use crate::error::DataError;
use crate::trash::TrashRequest;

/// Where a claim's data is.
enum DataLocation {
    /// In this PersistentVolume, which outlasts the claim.
    Volume(String),
    /// On these members.
    Nodes(BTreeSet<NodeId>),
}

fn place_of(node: &Node, claim: &FormerClaim) -> DataLocation {
    let store = node.store();
    let name = claim.volume().map_or_else(|| volume_name(&claim.key, &store.cluster()), str::to_owned);
    let key = store.current_incarnation(&NameKey::root(&Kind::new(VOLUME_KIND), &name));
    let volume = key.and_then(|key| Some(PersistentVolume::from_store(store, store.object(&key)?)));
    if volume.as_ref().is_some_and(|volume| !volume.is_provisioned() || !volume.deletes_on_release) {
        return DataLocation::Volume(name);
    }
    let record = node.replicated_volume(&claim.key).and_then(|volume| volume.record.as_ref());
    let mut nodes: BTreeSet<NodeId> = record.into_iter().flat_map(|record| record.in_sync.iter().copied()).collect();
    nodes.extend(claim.node.or(volume.and_then(|volume| volume.node)));
    // A replicated volume has no record until the data that came back to it is first used.
    nodes.extend(claim.revived.as_ref().filter(|_| record.is_none()).map(|revived| revived.node));
    nodes.retain(|id| store.members().active().contains(id));
    DataLocation::Nodes(nodes)
}

fn largest(entries: &EntriesByNode) -> Option<u64> {
    entries.values().flatten().filter_map(|entry| entry.bytes).max()
}

impl StorageService {
    pub(crate) async fn outlook_of(&self, claim: FormerClaim) -> Result<DeletionOutlook, DataError> {
        let former_claim = claim.clone();
        let looked = self.handle.query(move |node, _| (place_of(node, &former_claim), MemberView::from_node(node)));
        let (place, members) = looked.await.map_err(stopped)?;
        let nodes: Vec<NodeId> = match place {
            DataLocation::Volume(name) => return Ok(DeletionOutlook::Retained(name)),
            DataLocation::Nodes(nodes) if nodes.is_empty() => return Ok(DeletionOutlook::NoData),
            DataLocation::Nodes(nodes) => nodes.into_iter().collect(),
        };
        let unreachable = |node: &NodeId| {
            let name = members.name(node);
            let advice =
                format!("try again when it is back or, if it is gone for good, after `sudo skein remove {name}`");
            error(&claim.key, &format!("is on {name}, which cannot be reached; {advice}"))
        };
        if let Some(node) = nodes.iter().find(|node| !members.alive.contains(node)) {
            return Err(unreachable(node));
        }
        if claim.replicas.is_some() && !members.is_quorate {
            return Err(error(&claim.key, "needs a majority of the voters; try again when that can be reached"));
        }
        let keys = vec![claim.key.clone()];
        let (_, silent) = self.query_trashes(nodes.clone(), &TrashRequest::Find(keys.clone())).await;
        if let Some((node, _)) = silent.first() {
            return Err(unreachable(node));
        }
        let (entries, failures) = self.query_trashes(nodes.clone(), &TrashRequest::CheckDisplace(keys.clone())).await;
        for (node, failure) in failures {
            match failure {
                // A node rejects before it measures, and a large volume takes long to measure.
                CallError::Timeout => {}
                CallError::Stopped(_) => return Err(unreachable(&node)),
                CallError::Io(_) | CallError::Failed(_) => {
                    let (entries, _) = self.query_trashes(nodes, &TrashRequest::Measure(keys)).await;
                    return Ok(DeletionOutlook::NotKept(
                        largest(&entries),
                        format!("on {}, {failure}", members.name(&node)),
                    ));
                }
            }
        }
        Ok(DeletionOutlook::Trash(largest(&entries)))
    }
}
