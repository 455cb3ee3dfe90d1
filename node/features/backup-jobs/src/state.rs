//! Reads the objects that a backup holds, and where their data is.
//!
//! Claims that no pod has ever used are skipped without an error, as are deleted claims that are no longer in use. A
//! deleted claim that is still in use is saved, and a restore recreates it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use skein_api::backend::ApiRef;
use skein_backup::objects::{BackupObject, name_owners};
use skein_backup::{BackupVolume, ClusterState, Error, ExternalData, ProjectLocation, Result, VolumeFormat};
use skein_core::node::Node;
use skein_crdt_state::{Kind, ObjectKey, ObjectState, Store};
use skein_history::trash::EMPTIED_NAME;
use skein_kube::admission::storable;
use skein_kube::apply::{AuthoredFields, owners};
use skein_kube::resource::{
    self, CONFIG_MAPS, EVENTS, NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, Resource, SECRETS,
    SERVED,
};
use skein_model::custom::{DEFINITION_KIND, STATUS_VERSION};
use skein_model::objects::data::nodes_with_data;
use skein_model::objects::home::ClaimHome;
use skein_model::objects::persistent_volume::PersistentVolume;
use skein_model::objects::volume_claim::ClaimFlag;
use skein_model::release::Feature;
use skein_model::rendered::LazyValue;
use skein_model::slot::WORKLOAD_DEPTH;
use skein_netplan::objects::range_of;
use skein_primitives::NodeId;
use skein_registry::cluster as images;
use skein_values::image::OWN_TAGS;

use crate::record::{ENDED_NAME, NAME, NAMESPACE};
use crate::{BackupService, choices, journal};

/// A stored object: its resource, its name, its fields, and how the API shows it.
type StoredObject = (&'static Resource, ApiRef, CapturedFields, Arc<Value>);

/// An object's fields at the instant of the capture.
enum CapturedFields {
    Whole(Value),
    /// The content of a Secret or ConfigMap with large values, which are read only when they are needed.
    Large(LazyValue),
}

impl CapturedFields {
    fn new(store: &Store, object: &Arc<ObjectState>, resource: &Resource) -> Self {
        let may_defer = *resource == SECRETS || *resource == CONFIG_MAPS;
        if may_defer && store.values_of(object).any(|(_, text)| text.is_large()) {
            CapturedFields::Large(LazyValue::deferred(store, object, |_, fields, _| fields))
        } else {
            CapturedFields::Whole(store.json_of(object))
        }
    }
}

/// Where a claim's data is, if skein keeps it. That may be a node which was removed.
pub(crate) fn place(node: &Node, claim: &ObjectKey) -> Option<(VolumeFormat, NodeId)> {
    if let Some(volume) = node.replicated_volume(claim) {
        return Some((VolumeFormat::Image, volume.record.as_ref()?.primary));
    }
    let form = if node.features().has(Feature::Captures) { VolumeFormat::Files } else { VolumeFormat::Dir };
    Some((form, local_dir(node, claim)?.node))
}

pub(crate) fn local_dir(node: &Node, claim: &ObjectKey) -> Option<ClaimHome> {
    ClaimHome::read(node.store(), node.store().object(claim)?).filter(ClaimHome::is_provisioned)
}

/// Notes what a backup lacks of a retained volume. It is left out, since a restored claim gets a volume of its own.
fn note_retained(node: &Node, volume: &PersistentVolume, state: &mut ClusterState) {
    let name = volume.key.name();
    match volume.claim.as_ref().filter(|_| !volume.is_released).and_then(|claim| node.store().object(claim)) {
        None if volume.deletes_on_release => {}
        None => state.foreign.push(ExternalData { namespace: String::new(), name: format!("pv/{name}"), node: None }),
        Some(claim) if ClaimFlag::Retained.is_on(claim) && !volume.deletes_on_release => {
            state
                .warnings
                .push(format!("volume {name}: a restored volume has the reclaim policy of its class, not Retain"));
        }
        Some(_) => {}
    }
}

fn is_deleted(rendered: &Value) -> bool {
    rendered["metadata"]["deletionTimestamp"].is_string()
}

/// Whether a pod that is not about to end uses a claim. If that claim is deleted, a backup may be the user's way to keep its data.
fn stays_in_use(node: &Node, namespace: &str, claim: &str) -> bool {
    let projection = node.projection();
    let namespace_object =
        projection.get(&ApiRef { kind: NAMESPACES.kind(), namespace: "".into(), name: namespace.into() });
    let uses = |pod: &Value| {
        let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
        !has_ended && !is_deleted(pod) && volumes.any(|volume| volume["persistentVolumeClaim"]["claimName"] == claim)
    };
    // Without its namespace, which no backup holds once it is deleted, the claim could not be restored.
    namespace_object.is_some_and(|rendered| !is_deleted(&rendered.value))
        && projection.list(&PODS.kind(), Some(namespace)).any(|(_, pod)| uses(&pod.value))
}

/// Reads all in one turn of the core, so that it is of one instant. The state's objects are made of the list later.
fn capture(node: &Node) -> (ClusterState, Vec<StoredObject>) {
    let (store, mut all) = (node.store(), Vec::new());
    let mut state =
        ClusterState { pod_range: range_of(store).map(|range| range.whole().to_string()), ..ClusterState::default() };
    (state.can_list_images, state.has_file_indexes) = (node.has_state(), node.features().has(Feature::Captures));
    for resource in SERVED.iter().copied().filter(|of| resource::for_kind(&of.kind()) == Some(*of) && **of != EVENTS) {
        for (api_ref, rendered) in node.projection().list(&resource.kind(), None) {
            // What is keyed under a workload or a claim is derived from that.
            let is_users = |key: &&ObjectKey| key.owner().is_none_or(|owner| *owner.kind() == NAMESPACES.kind());
            let Some(object) = rendered.key.as_ref().filter(is_users).and_then(|key| store.object(key)) else {
                continue;
            };
            let (namespace, name) = (api_ref.namespace.to_string(), api_ref.name.to_string());
            let is_note = *resource == SECRETS || *resource == CONFIG_MAPS;
            if is_note && namespace == NAMESPACE && (name == NAME || name == ENDED_NAME) {
                continue;
            }
            // Written again by a restore, these would empty the trash again, or be an action or a restore that nobody has made.
            let is_record = [EMPTIED_NAME, skein_handle::actions::NAME, journal::NAME].contains(&name.as_str());
            if *resource == CONFIG_MAPS && namespace == NAMESPACE && is_record {
                continue;
            }
            // A tag is saved with its image. Restored alone, it would point to nothing, and replace the tags that were pushed since.
            let has_tags = (namespace == images::NAMESPACE && name == images::TAGS) || name == OWN_TAGS;
            if *resource == CONFIG_MAPS && has_tags {
                continue;
            }
            if !store.is_complete(object) {
                let kind = resource.kind_name;
                state.warnings.push(format!("{kind} {namespace}/{name} is left out: this node lacks values of it"));
                continue;
            }
            let volume = (*resource == PERSISTENT_VOLUMES).then(|| PersistentVolume::from_store(store, object));
            state.retained.extend(volume.iter().filter(|volume| !volume.deletes_on_release).map(|_| name.clone()));
            state.locks.extend(is_lock(store, object.key()).then(|| object.key().uid(&store.cluster()).to_string()));
            if let Some(volume) = volume.filter(PersistentVolume::is_provisioned) {
                note_retained(node, &volume, &mut state);
                continue;
            }
            all.push((
                resource,
                api_ref.clone(),
                CapturedFields::new(store, object, resource),
                rendered.value.outline(),
            ));
            if resource.kind_name == "VolumeSnapshot" {
                state.warnings.push(format!("the snapshot {namespace}/{name} is left out: backups hold only claims"));
            }
            if *resource != PERSISTENT_VOLUME_CLAIMS {
                continue;
            }
            let uid = object.key().uid(&store.cluster()).to_string();
            match place(node, object.key()) {
                // It would go while it is read.
                _ if is_deleted(&rendered.value) && !stays_in_use(node, &namespace, &name) => {
                    state.warnings.push(format!("claim {namespace}/{name} is left out: it is being deleted"));
                }
                Some((form, home)) => {
                    let node = store.members().get(&home).map(|member| member.name.clone());
                    state.volumes.push(BackupVolume { namespace, name, uid, form, node, is_included: false });
                }
                None if rendered.value["status"]["phase"] == "Pending" => {}
                None => state.foreign.push(foreign_place(node, namespace, object)),
            }
        }
    }
    (state, all)
}

/// Whether an object is of a kind that holds locks, and a strict account has written it.
fn is_lock(store: &Store, key: &ObjectKey) -> bool {
    ["ConfigMap", "Endpoints"].contains(&key.kind().as_str())
        && store.object(&store.proposal_record(&key.name_key())).is_some()
}

/// The keys of the workloads whose pods share their images, by their uids.
fn workload_keys(node: &Node) -> BTreeMap<String, String> {
    let kinds = SERVED.iter().filter(|of| skein_status::is_workload(of.kind_name) && ***of != PODS);
    let mut keys = BTreeMap::new();
    for kind in kinds.map(|of| of.kind()) {
        let all = node.store().live(&kind).map(|object| object.key());
        keys.extend(all.map(|key| (key.uid(&node.store().cluster()).to_string(), key.to_string())));
    }
    keys
}

/// The names of the nodes on whose host paths each workload has written, by its uid.
fn data_nodes(node: &Node) -> BTreeMap<String, Vec<String>> {
    let store = node.store();
    let of = |(uid, key): (String, String)| {
        let nodes = nodes_with_data(store.object(&key.parse().ok()?)?);
        Some((uid, nodes.iter().filter_map(|id| Some(store.members().get(id)?.name.clone())).collect()))
    };
    workload_keys(node).into_iter().filter_map(of).collect()
}

/// A definition or a custom object: its plural, how it is shown, and whether it has `/status`.
type CapturedCustomObject = (String, Arc<Value>, bool);

/// The definitions and their objects.
fn capture_custom(node: &Node, warnings: &mut Vec<String>) -> Vec<CapturedCustomObject> {
    let (store, projection, mut all) = (node.store(), node.projection(), Vec::new());
    let is_complete =
        |key: Option<&ObjectKey>| key.and_then(|key| store.object(key)).is_some_and(|object| store.is_complete(object));
    let definitions = Kind::new(DEFINITION_KIND);
    for (defined, definition) in projection.list(&definitions, None) {
        let (name, spec) = (defined.name.to_string(), &definition.value["spec"]);
        let Some(plural) = spec["names"]["plural"].as_str().filter(|_| is_complete(definition.key.as_ref())) else {
            warnings.push(format!("the definition {name} and its objects are left out: this node lacks values of it"));
            continue;
        };
        all.push(("customresourcedefinitions".to_owned(), definition.value.load(), true));
        let kind = Kind::new(name.as_str());
        for (api_ref, rendered) in projection.list(&kind, None) {
            let title = format!("{name} {}/{}", api_ref.namespace, api_ref.name);
            if !is_complete(rendered.key.as_ref()) {
                warnings.push(format!("{title} is left out: this node lacks values of it"));
            } else if api_ref.namespace.is_empty() == (spec["scope"] == "Namespaced") {
                warnings.push(format!("{title} is left out: it is dormant, since its definition has another scope"));
            } else {
                let version = rendered.value["apiVersion"].as_str().and_then(|text| text.rsplit('/').next());
                let stored =
                    spec["versions"].as_array().into_iter().flatten().find(|of| of["name"].as_str() == version);
                if !stored.is_some_and(|of| of["served"] == true) {
                    warnings.push(format!("{title} cannot be restored: its version is not served; write it again"));
                } else if rendered.value["metadata"][STATUS_VERSION].is_string() {
                    warnings.push(format!("{title}: its status is of another version, and is saved unconverted"));
                }
                let has_status = stored.is_some_and(|of| of["subresources"]["status"].is_object());
                all.push((plural.to_owned(), rendered.value.load(), has_status));
            }
        }
    }
    all
}

/// An object as a backup holds it. Without `authored`, it was deleted a moment ago.
fn object(
    resource: &'static Resource,
    fields: CapturedFields,
    rendered: &Value,
    authored: Option<&AuthoredFields>,
) -> Option<BackupObject> {
    let of = |fields: &Value| BackupObject::new(resource.plural, storable(resource, fields), rendered);
    let mut object = match fields {
        CapturedFields::Whole(fields) => of(&fields)?,
        CapturedFields::Large(fields) => {
            let outline = of(&fields.outline())?;
            BackupObject { loader: Some(Arc::new(move || storable(resource, &fields.load()))), ..outline }
        }
    };
    // A cluster that is restored beside the real one has its id, and would end its pair at the witness.
    if (object.kind(), object.namespace(), object.name()) == ("Secret", "kube-system", skein_model::witness::SECRET) {
        return None;
    }
    let managers = authored.map(|authored| owners::managed_fields(resource, &owners::owners(resource, authored)));
    if let Some(Value::Array(managers)) = managers {
        object.managers = managers;
    }
    Some(object)
}

/// The names of the nodes on which each workload has pods, by its uid.
fn pod_nodes(node: &Node) -> BTreeMap<String, Vec<String>> {
    let (kind, mut nodes) = (PODS.kind(), BTreeMap::<String, Vec<String>>::new());
    for (_, pod) in node.projection().list(&kind, None) {
        let workload = pod.key.as_ref().or(pod.filled.as_ref()).and_then(|key| key.outermost(WORKLOAD_DEPTH));
        if let Some((workload, name)) = workload.zip(pod.value["spec"]["nodeName"].as_str()) {
            nodes.entry(workload.uid(&node.store().cluster()).to_string()).or_default().push(name.to_owned());
        }
    }
    nodes
}

fn projects(node: &Node) -> BTreeMap<String, ProjectLocation> {
    let project = |namespace: &str| {
        let record = skein_storage::project::ComposeProject::from_node(node, namespace)?.record;
        Some((
            namespace.to_owned(),
            ProjectLocation { home: record.home?, dir: record.dir, data_paths: record.data_paths },
        ))
    };
    node.projection().list(&NAMESPACES.kind(), None).filter_map(|(name, _)| project(&name.name)).collect()
}

/// Where a bound claim has data that skein does not keep. A backup can include a directory of a node.
fn foreign_place(node: &Node, namespace: String, claim: &ObjectState) -> ExternalData {
    let name = format!("{namespace}/{}", claim.key().name());
    match ClaimHome::read(node.store(), claim).filter(|home| home.dir.path.starts_with('/')) {
        Some(home) => ExternalData {
            namespace,
            node: Some(node.projection().node_name(&home.node).to_string()),
            name: home.dir.path,
        },
        None => ExternalData { namespace, name, node: None },
    }
}

impl BackupService {
    pub(crate) async fn read_state(&self) -> Result<ClusterState> {
        let captured = self.handle.query(|node, _| {
            let (mut state, stored) = capture(node);
            let custom = capture_custom(node, &mut state.warnings);
            (state.projects, state.choices) = (projects(node), choices::read(node));
            (state, stored, custom, workload_keys(node), data_nodes(node), pod_nodes(node))
        });
        let (mut state, stored, custom, workloads, mut data_nodes, mut pod_nodes) =
            captured.await.map_err(Error::other)?;
        state.keys = String::from_utf8_lossy(&self.handle.api.identity.secrets().to_bytes()).into_owned();
        for (resource, name, fields, rendered) in stored {
            let existing = self.handle.api.backend.authored(name).await.map_err(Error::other)?;
            let authored = existing.map(|(_, authored)| authored);
            // One at a time, since the fields of all objects with their authors take much memory.
            let handle = tokio::task::spawn_blocking(move || object(resource, fields, &rendered, authored.as_ref()));
            state.objects.extend(handle.await.map_err(Error::other)?);
        }
        for object in &mut state.objects {
            object.data_nodes.extend(data_nodes.remove(&object.uid).into_iter().flatten());
            object.pod_nodes = pod_nodes.remove(&object.uid).unwrap_or_default();
        }
        if state.can_list_images {
            self.note_images(&mut state, workloads).await;
        }
        let complete = move || {
            for (plural, rendered, has_status) in custom {
                state.objects.extend(BackupObject::from_custom(&plural, &rendered, has_status));
            }
            name_owners(&mut state.objects);
            state
        };
        tokio::task::spawn_blocking(complete).await.map_err(Error::other)
    }

    /// Notes in each workload which images it runs. `keys` has the key of each, by its uid.
    async fn note_images(&self, state: &mut ClusterState, keys: BTreeMap<String, String>) {
        match self.images.running(keys.values().cloned().collect()).await {
            Ok(mut running) => {
                for object in &mut state.objects {
                    if let Some(running) = keys.get(&object.uid).and_then(|key| running.remove(key)) {
                        object.ran = Some(serde_json::json!(running.record));
                        object.builds = running.builds;
                    }
                }
            }
            Err(error) => state.warnings.push(format!("which images the workloads run is left out: {error}")),
        }
    }
}
