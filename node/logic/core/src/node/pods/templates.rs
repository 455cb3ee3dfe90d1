//! Reads what a slot's pod is made from: its template, and its *sources*, which are the ConfigMaps, Secrets, service account and claims
//! that the template names.
//!
//! Many pods share one template, and parsing it is costly. So templates and sources are cached by the version of their object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use skein_control::controllers::{WorkloadKind, complete_template};
use skein_crdt_state::{Kind, NameKey, ObjectKey, ObjectState, Store};
use skein_model::objects::account::{self, DEFAULT_ACCOUNT};
use skein_model::objects::needs::text_map;
use skein_model::objects::partition::PartitionPolicy;
use skein_model::objects::pod::host_path_policy::HostPathPolicy;
use skein_model::objects::pod::{PodSpecError, PodTemplateSpec};
use skein_model::objects::source::{PodSources, SourceData, SourceKind, SourceName};
use skein_model::objects::{DAEMON_SET_KIND, NAMESPACE_KIND, ROOT_CA_KEY, ROOT_CA_NAME, admitted, job};
use skein_model::release::{Cutover, Cutovers, Feature};
use skein_model::retained::definition_hash;
use skein_model::slot::{PlacementValue, SLOT_KIND, WORKLOAD_DEPTH, local, pod_uid};
use skein_primitives::NodeId;
use skein_values::user;

use super::retained::retention_of;
use crate::node::NodeConfig;
use crate::node::config::has_api;
use crate::node::conflicts::marks::apply_local_marks;
use crate::node::lookups::cluster_features;
use crate::node::volumes::claim_dirs::claimed_volume;
use crate::node::volumes::replicas::VolumeReplicas;
use crate::projection::{Projection, given_uid};

/// The template cache's limit; it is cleared when full.
pub(super) const MAX_TEMPLATES: usize = 1024;

/// The ConfigMap and Secret cache's limit; it is cleared when full.
const MAX_SOURCES: usize = 256;

pub(crate) type SharedTemplate = Result<Arc<PodTemplateSpec>, PodSpecError>;

/// A template, with the account of its pods that it was parsed with.
#[derive(Debug, Clone)]
struct ParsedTemplate {
    account: SourceName,
    account_data: Option<Arc<SourceData>>,
    template: SharedTemplate,
}

/// Parsed objects, by their versions.
#[derive(Debug, Default)]
pub(crate) struct TemplateCache {
    /// At most [`MAX_TEMPLATES`].
    parsed: BTreeMap<(ObjectKey, u64), ParsedTemplate>,
    /// The partition policies of workloads; at most [`MAX_TEMPLATES`].
    policies: BTreeMap<(ObjectKey, u64), PartitionPolicy>,
    /// The ConfigMaps, Secrets and accounts that pods of this node use; at most [`MAX_SOURCES`].
    sources: BTreeMap<ObjectKey, (u64, Arc<SourceData>)>,
}

/// What the reading of a template borrows from the node.
pub(crate) struct TemplateContext<'a> {
    pub(crate) local_id: NodeId,
    pub(crate) config: &'a NodeConfig,
    pub(crate) store: &'a Store,
    pub(crate) projection: &'a Projection,
    pub(crate) replicas: &'a VolumeReplicas,
}

impl TemplateCache {
    /// The partition policy of a slot. Until it is known no pod starts, since it may need a lease.
    pub(crate) fn policy_of(&mut self, store: &Store, slot: &ObjectKey) -> Result<PartitionPolicy, PodSpecError> {
        let Some(kind) = WorkloadKind::owning(slot) else { return Ok(PartitionPolicy::Hold) };
        let workload = slot.outermost(WORKLOAD_DEPTH).and_then(|key| store.object(&key));
        let workload = workload.ok_or_else(|| PodSpecError(format!("its {} is not here yet", kind.short_name())))?;
        if self.policies.len() >= MAX_TEMPLATES {
            self.policies.clear();
        }
        let existing = self.policies.entry((workload.key().clone(), workload.version()));
        Ok(*existing.or_insert_with(|| (kind.read)(workload).partition()))
    }

    /// A slot's pod template, from its owner or the bare pod itself, with the service account's additions.
    pub(super) fn template_of(&mut self, cx: &TemplateContext<'_>, slot: &Arc<ObjectState>) -> SharedTemplate {
        let missing = || PodSpecError("its ReplicaSet is not here yet".into());
        let is_owned = slot.key().kind().as_str() == SLOT_KIND;
        // The object that has the template: a ReplicaSet, a ControllerRevision or a Job, or else the pod itself.
        let maker = if is_owned {
            slot.key().owner().and_then(|owner| cx.store.object(&owner)).ok_or_else(missing)?.clone()
        } else {
            slot.clone()
        };
        let namespace = slot.key().namespace().unwrap_or_default();
        // Pods of one template differ if something follows from their slots, such as a StatefulSet's ordinal.
        let differs = WorkloadKind::owning(slot.key()).is_some_and(|kind| kind.given.is_some());
        let name = (if differs { slot.key().clone() } else { maker.key().clone() }, maker.version());
        if let Some(parsed) = self.parsed.get(&name).cloned()
            && parsed.account_data == self.account_data_of(cx, namespace, &parsed.account)
            && parsed.template.as_ref().ok().is_none_or(|template_spec| {
                template_spec.host_paths == host_path_policy(cx.config, cx.store, template_spec, maker.key())
            })
        {
            return parsed.template;
        }
        let json = maker.to_json();
        let max_restarts = job::max_restarts(&json);
        let mut json = if is_owned {
            json.pointer("/spec/template").ok_or_else(missing)?;
            admitted::pod_template(&json).ok_or_else(|| PodSpecError(admitted::NOT_ADMITTED.into()))?
        } else {
            json
        };
        let definition = if is_owned { definition_hash(&json) } else { None };
        if differs {
            complete_template(cx.store, slot.key(), &mut json);
        }
        let account = SourceName::new(
            SourceKind::Account,
            account::name_of(json.get("spec").unwrap_or(&serde_json::Value::Null)),
        );
        let account_data = self.account_data_of(cx, namespace, &account);
        let template = admitted_template(cx.config, cx.store, json, maker.key(), &account, account_data.as_deref())
            .map(|template| {
                let retention =
                    definition.and_then(|definition| retention_of(cx.store, slot.key(), definition, &template));
                Arc::new(PodTemplateSpec { retention, max_restarts, ..template })
            });
        // A pod of its own is parsed once for each version of it, and there are many.
        if is_owned {
            if self.parsed.len() >= MAX_TEMPLATES {
                self.parsed.clear();
            }
            self.parsed.insert(name, ParsedTemplate { account, account_data, template: template.clone() });
        }
        template
    }

    /// A service account's data, if pods can reach an API.
    fn account_data_of(
        &mut self,
        cx: &TemplateContext<'_>,
        namespace: &str,
        account: &SourceName,
    ) -> Option<Arc<SourceData>> {
        if has_api(cx.config) { self.source(cx, namespace, account) } else { None }
    }

    /// What there is now of the ConfigMaps and Secrets that the pod of a slot names.
    pub(super) fn sources_of(
        &mut self,
        cx: &TemplateContext<'_>,
        slot: &ObjectKey,
        names: &BTreeSet<SourceName>,
    ) -> PodSources {
        let namespace = slot.namespace().unwrap_or_default();
        let found = names.iter().filter_map(|name| Some((name.clone(), self.source(cx, namespace, name)?)));
        let mut sources = found.collect();
        apply_local_marks(cx.local_id, cx.store, cx.replicas, slot, &mut sources);
        sources
    }

    /// `None` while the source does not exist here.
    pub(crate) fn source(
        &mut self,
        cx: &TemplateContext<'_>,
        namespace: &str,
        name: &SourceName,
    ) -> Option<Arc<SourceData>> {
        let namespace = cx.store.current_incarnation(&NameKey::root(&Kind::new(NAMESPACE_KIND), namespace))?;
        let key = cx.store.current_incarnation(&namespace.name_of_child(&Kind::new(name.kind.as_str()), &name.name));
        let Some(key) = key else { return implicit_source(cx.config, cx.store, &namespace, name) };
        // An incomplete object counts as absent; its completion triggers a change.
        let object = cx.store.object(&key).filter(|object| cx.store.is_complete(object))?;
        if name.kind == SourceKind::VolumeClaim {
            return Some(Arc::new(
                cx.replicas
                    .replicated_source(cx.local_id, cx.store, cx.projection, &key)
                    .unwrap_or_else(|| claimed_volume(cx.local_id, cx.store, cx.replicas, object)),
            ));
        }
        if let Some((_, data)) = self.sources.get(&key).filter(|(version, _)| *version == object.version()) {
            return Some(data.clone());
        }
        let mut read = SourceData::from_kind(name.kind, &cx.store.json_of(object));
        if let Some(account) = &mut read.account {
            account.uid = key.uid(&cx.store.cluster()).to_string();
        }
        let read = Arc::new(read);
        if self.sources.len() >= MAX_SOURCES {
            self.sources.clear();
        }
        self.sources.insert(key, (object.version(), read.clone()));
        Some(read)
    }
}

/// The implicit, unstored sources of every namespace.
fn implicit_source(
    config: &NodeConfig,
    store: &Store,
    namespace: &ObjectKey,
    name: &SourceName,
) -> Option<Arc<SourceData>> {
    if *name == SourceName::new(SourceKind::Account, DEFAULT_ACCOUNT) {
        let uid = given_uid(namespace, account::ACCOUNT_KIND, DEFAULT_ACCOUNT, &store.cluster());
        let account = Some(account::AccountSettings { uid, ..account::AccountSettings::default() });
        return Some(Arc::new(SourceData { account, ..SourceData::default() }));
    }
    let ca = config.ca_certificate.as_bytes();
    let is_root = *name == SourceName::new(SourceKind::ConfigMap, ROOT_CA_NAME) && !ca.is_empty();
    let data = || SourceData { data: [(ROOT_CA_KEY.to_owned(), ca.to_vec())].into(), ..SourceData::default() };
    is_root.then(|| Arc::new(data()))
}

/// Adds the labels and annotations that clients gave to this node's pod of a slot.
pub(super) fn with_own_metadata(
    local_id: NodeId,
    store: &Store,
    slot: &ObjectState,
    values: &[PlacementValue],
    template: Arc<PodTemplateSpec>,
) -> Arc<PodTemplateSpec> {
    if slot.key().kind().as_str() != SLOT_KIND || !local::has_any(slot) {
        return template;
    }
    let placed = values
        .iter()
        .find(|value| value.placement.node == Some(local_id))
        .map(|value| (value.write, value.created_ms()));
    let displaced = || values.iter().filter_map(|value| value.placement.displaces).find(|pod| pod.node == local_id);
    let Some((write, placed_ms)) = placed.or_else(|| Some((displaced()?.write, slot.created_at().millis()))) else {
        return template;
    };
    let (labels, annotations) = (&template.metadata.labels, &template.metadata.annotations);
    let mut metadata =
        serde_json::Map::from_iter([("labels".into(), json!(labels)), ("annotations".into(), json!(annotations))]);
    let uid = pod_uid(&store.cluster(), slot.key(), &write);
    let is_old = !Cutovers::read(store).applies(Cutover::PodMetadata, placed_ms);
    local::overlay(store, slot, (&uid, is_old), &mut metadata);
    let [labels, annotations] = local::MAPS.map(|field| text_map(metadata.get(field)));
    Arc::new(Arc::unwrap_or_clone(template).with(labels, annotations))
}

/// Parses a template, and adds what Kubernetes' admission controllers would: the service account's token and a user's limits.
fn admitted_template(
    config: &NodeConfig,
    store: &Store,
    mut json: serde_json::Value,
    maker: &ObjectKey,
    account: &SourceName,
    account_data: Option<&SourceData>,
) -> Result<PodTemplateSpec, PodSpecError> {
    let has_api = has_api(config);
    if let Some(spec) = json.get_mut("spec") {
        account::admit(spec, maker, account_data.and_then(|account_data| account_data.account.as_ref()), has_api);
    }
    let mut template = PodTemplateSpec::from_template(&json)?;
    template.host_paths = host_path_policy(config, store, &template, maker);
    if is_of_user(store, maker) {
        for container in template.spec.init_containers.iter_mut().chain(&mut template.spec.containers) {
            let mut options = user::limited(&container.engine.take().unwrap_or_default());
            // The engine's own settings may allow a larger log.
            options.log.get_or_insert_default();
            container.engine = Some(Arc::new(options));
        }
    } else {
        template.has_docker_defaults = template.is_from_compose();
    }
    if has_api {
        // Even if the template no longer names them: a pod keeps its initial sources.
        let root = SourceName::new(SourceKind::ConfigMap, ROOT_CA_NAME);
        template.sources.extend([account.clone(), root]);
    }
    Ok(template)
}

fn host_path_policy(
    config: &NodeConfig,
    store: &Store,
    template: &PodTemplateSpec,
    maker: &ObjectKey,
) -> HostPathPolicy {
    let has_host_path = template.spec.volumes.iter().any(|volume| volume.host_path.is_some());
    if !has_host_path || !template.is_from_compose() || !cluster_features(config, store).has(Feature::ProjectPaths) {
        return HostPathPolicy::ByType;
    }
    match maker.outermost(WORKLOAD_DEPTH).filter(|workload| workload.kind().as_str() == DAEMON_SET_KIND) {
        Some(daemon_set) => HostPathPolicy::AtFirstStart(daemon_set.to_string()),
        None => HostPathPolicy::ByCommand,
    }
}

/// Whether an object is in a user's namespace.
fn is_of_user(store: &Store, key: &ObjectKey) -> bool {
    let namespace = key.outermost(1).and_then(|namespace| store.object(&namespace));
    namespace.is_some_and(|object| object.get(&format!("metadata.labels[\"{}\"]", user::USER_LABEL)).is_some())
}
