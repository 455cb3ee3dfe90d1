//! Finds the claims and the workload of a container in the cluster's state.

use serde::Deserialize as _;
use skein_core::node::Node;
use skein_crdt_state::{Kind, ObjectKey, ObjectState};
use skein_model::objects::POD_KIND;
use skein_model::objects::home::Home;
use skein_model::objects::owner::OwnerReference;
use skein_model::objects::pod::PodSpec;
use skein_model::objects::volume_claim::snapshots::{self, Decision, Snapshot, Start, Update};
use skein_model::objects::volume_claim::{VOLUME_CLAIM_KIND, mount_folder};
use skein_model::release::Feature;
use skein_model::runtime::ContainerSpec;
use skein_model::slot::{SLOT_KIND, WORKLOAD_DEPTH};
use skein_values::kind::JOB_KIND;

/// A container that is about to start.
pub(super) struct Container {
    namespace: String,
    slot: String,
    name: String,
    image: String,
    image_id: String,
    folders: Vec<String>,
}

/// A claim that it may write to.
pub(super) struct Claimed {
    pub(super) key: ObjectKey,
    /// What pods see of it, from the data directory.
    pub(super) folder: String,
    pub(super) is_copied: bool,
    pub(super) limit: u64,
    pub(super) has_trash: bool,
    pub(super) earlier: Vec<Snapshot>,
    pub(super) change: (Start, Decision),
}

/// The last change of a slot's workload. A Job that a program has made is never updated, and there may be many of them.
fn update_of(node: &Node, slot: &ObjectKey) -> Option<Update> {
    let key = slot.outermost(WORKLOAD_DEPTH).filter(|_| slot.kind().as_str() == SLOT_KIND)?;
    let workload = node.store().object(&key)?;
    let is_made = key.kind().as_str() == JOB_KIND && OwnerReference::controller(workload).is_some();
    Some(Update::of(workload, &slot.owner()?)).filter(|_| !is_made)
}

/// The folder that pods see of a claim, if skein has provisioned it.
fn folder_of(node: &Node, claim: &ObjectState) -> Option<String> {
    if node.copied_volume(claim.key()).is_some() {
        return Some(mount_folder(claim.key(), &node.store().cluster()));
    }
    Home::read(node.store(), claim).filter(Home::is_provisioned).map(|home| home.folder.path)
}

impl Container {
    pub(super) fn of(spec: &ContainerSpec, image: &str, folders: &[String]) -> Self {
        Container {
            namespace: spec.namespace.clone(),
            slot: spec.slot.clone(),
            name: spec.id.container.to_string(),
            image: spec.image.clone(),
            image_id: image.to_owned(),
            folders: folders.to_vec(),
        }
    }

    /// Its claims, and what must happen to each first.
    pub(super) fn claims(&self, node: &Node) -> Vec<Claimed> {
        if !node.features().has(Feature::Snapshots) {
            return Vec::new();
        }
        let update = self.slot.parse().ok().and_then(|slot| update_of(node, &slot));
        let update = update.unwrap_or_else(|| Update::of_single_pod(&self.image_id));
        let start = Start { container: self.name.clone(), image: format!("{} {}", self.image, self.image_id), update };
        let kind = Kind::new(VOLUME_CLAIM_KIND);
        let near = node.store().live(&kind).filter(|claim| claim.key().namespace() == Some(&self.namespace));
        let claimed = near.filter_map(|claim| {
            Some(Claimed {
                folder: folder_of(node, claim).filter(|folder| self.folders.contains(folder))?,
                key: claim.key().clone(),
                is_copied: node.copied_volume(claim.key()).is_some(),
                limit: snapshots::limit_bytes(claim),
                has_trash: node.keeps_deleted_data(),
                earlier: Snapshot::of(claim),
                change: (start.clone(), start.decide(claim)),
            })
        });
        claimed.collect()
    }
}

/// The containers that run on this node with claims that know nothing of them. Their images count as unknown.
pub(super) fn unknown(node: &Node) -> Vec<(ObjectKey, Start)> {
    let store = node.store();
    let Some(me) = store.members().get(&node.me()) else { return Vec::new() };
    let mut found = Vec::new();
    for (_, pod) in node.projection().list(&Kind::new(POD_KIND), None) {
        let is_here = pod.value["spec"]["nodeName"] == *me.name && pod.value["status"]["phase"] == "Running";
        let Some(slot) = pod.key.as_ref().filter(|_| is_here) else { continue };
        let (Some(update), Some(namespace)) = (update_of(node, slot), slot.outermost(1)) else { continue };
        let Ok(spec) = PodSpec::deserialize(&pod.value["spec"]) else { continue };
        for container in spec.all_containers() {
            let start = Start { container: container.name.clone(), image: String::new(), update: update.clone() };
            for mount in container.volume_mounts.iter().filter(|mount| !mount.read_only) {
                let volume = spec.volumes.iter().find(|volume| volume.name == mount.name);
                let Some(named) = volume.and_then(|volume| volume.persistent_volume_claim.as_ref()) else { continue };
                let name = namespace.name_of_child(&Kind::new(VOLUME_CLAIM_KIND), &named.claim_name);
                let claim = store.current_incarnation(&name).and_then(|key| store.object(&key));
                let claim = claim.filter(|claim| folder_of(node, claim).is_some() && !start.is_known_to(claim));
                found.extend(claim.map(|claim| (claim.key().clone(), start.clone())));
            }
        }
    }
    found
}
