//! What the undo of an update does not give back: the volumes that stay, what paused services held only in memory, and the data of
//! other projects.
//!
//! 1. skein cannot see which service stores its data in which. So any workload with data on a shared network may be a database.
//! 2. Proxies and the sites that they route to are the exception. Nearly all projects share the proxy's network.
//! 3. The namespaces of different users share no network, even if their networks have the same name.
//!
//! So an undo names every project that is on a shared Compose network and
//!
//! - has a service there that writes to a volume, a host path or a share, if an updated service is on that network; or
//! - has any service there, if a service on that network gets a snapshot back.
//!
//! A Traefik proxy and the services with `traefik.http.*` labels do not count as holders of other projects' data.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_crdt_state::{Kind, Scalar, layout};
use skein_model::objects::volume_claim::snapshots::project::{self, WritableVolumes};
use skein_values::compose::{PROXY_LABEL, SHARED_NETWORK_PREFIX};
use skein_values::user::USER_LABEL;

use super::updates::UpdatedWorkload;
use super::{DataSource, UndoPlan};
use crate::compose::{is_of_compose, listed};
use crate::kinds::NAMESPACE;
use crate::paused_writers::{self, BEFORE_SNAPSHOT_ANNOTATION, PausedWriters, STOP};
use crate::report::{UndoAction, VisibilityCheck};
use crate::{History, ObjectHistory, ObjectName, Operation};

/// The most other projects that get a sentence of their own. The rest are counted.
const MAX_PROJECTS: usize = 16;
/// The annotation in which a Compose service has its labels.
const ENGINE_ANNOTATION: &str = "skein.dev/engine";
const ROUTER_PREFIX: &str = "traefik.http.";
const MAY_BE_CHANGED: &str = "also where the newer image has changed them";

/// A workload's template, as far as its data depends on that.
struct ServiceTemplate<'a> {
    object: &'a ObjectHistory,
    written: WritableVolumes,
    shared_networks: BTreeSet<String>,
    /// Rule 2.
    is_web_frontend: bool,
}

impl<'a> ServiceTemplate<'a> {
    fn from_object(object: &'a ObjectHistory) -> Self {
        let spec = layout::unflatten(object.fields.iter())["spec"].take();
        let metadata = &spec["template"]["metadata"];
        let networks = keys(&metadata["labels"]).filter_map(|label| label.strip_prefix(SHARED_NETWORK_PREFIX));
        let engine = metadata["annotations"][ENGINE_ANNOTATION].as_str();
        let engine: Option<BTreeMap<String, Value>> = engine.and_then(|text| serde_json::from_str(text).ok());
        let is_routed = |container: &Value| keys(&container["labels"]).any(|label| label.starts_with(ROUTER_PREFIX));
        ServiceTemplate {
            object,
            written: WritableVolumes::from_name(&object.name.name, &spec),
            shared_networks: networks.map(str::to_owned).collect(),
            is_web_frontend: metadata["labels"][PROXY_LABEL].is_string()
                || engine.is_some_and(|containers| containers.values().any(is_routed)),
        }
    }

    fn writes(&self, claim: &ObjectName) -> bool {
        claim.is_claim() && claim.namespace == self.object.name.namespace && self.written.has(&claim.name)
    }

    fn name(&self) -> &'a str {
        &self.object.name.name
    }
}

fn keys(map: &Value) -> impl Iterator<Item = &str> {
    map.as_object().into_iter().flat_map(|map| map.keys()).map(String::as_str)
}

/// What another project has to do with a rollback.
#[derive(Default)]
struct NeighbourProject<'a> {
    networks: BTreeSet<String>,
    /// Its services whose data the update may have migrated.
    databases: BTreeSet<&'a str>,
    /// The services that are rolled back, and may hold its data.
    uses: BTreeSet<&'a str>,
    is_hidden: bool,
}

impl NeighbourProject<'_> {
    fn sentence(&self, project: &str) -> String {
        let (networks, databases, uses) = (listed(&self.networks), listed(&self.databases), listed(&self.uses));
        let (subject, databases) = match self.is_hidden {
            true => ("a project that you may not read".to_owned(), "its services".to_owned()),
            false => (format!("the project {project}"), databases),
        };
        let mut sentence = format!("{subject}, on the shared network {networks}");
        if !self.databases.is_empty() {
            sentence += &format!(
                ". The data of {databases} stays as it is now; if the update has migrated a database there, only a backup has the old form"
            );
        }
        if !self.uses.is_empty() {
            sentence += &format!(". If it keeps data in {uses}, it loses what it has written there since the update");
        }
        sentence
    }
}

impl History {
    /// Sentences about the data that a plan does not give back as it was before an update.
    pub fn data_notes(&self, operation: &Operation, plan: &UndoPlan) -> Vec<String> {
        let updates = self.updates_of(operation);
        let mut services = Vec::from_iter(self.projects_of(&updates).into_iter().map(ServiceTemplate::from_object));
        let paths = BTreeSet::from_iter(plan.directories.iter().flat_map(|(_, kept)| kept.paths.iter().cloned()));
        services.iter_mut().for_each(|service| service.written.except(&paths));
        let returning = paths
            .iter()
            .map(|path| format!("{} gets its earlier files, and the present ones go to the trash", path.display()));
        let returns_image = |update: &UpdatedWorkload<'_>| {
            let is_written =
                plan.steps.iter().any(|step| step.name == *update.name() && step.action != UndoAction::Delete);
            is_written && !update.images.is_empty()
        };
        let kept = updates.iter().any(returns_image).then(|| self.note_of_kept_data(&services, plan)).flatten();
        returning.chain(kept).chain(note_of_paused_writers(self, &services, &updates, plan)).collect()
    }

    fn live_claims(&self) -> impl Iterator<Item = &ObjectName> {
        self.objects
            .iter()
            .filter(|object| object.name.is_claim() && object.deleted_ms.is_none())
            .map(|object| &object.name)
    }

    fn note_of_kept_data(&self, services: &[ServiceTemplate<'_>], plan: &UndoPlan) -> Option<String> {
        let replaced = plan.steps.iter().filter(|step| step.brings_claim()).map(|step| &step.name);
        let replaced: BTreeSet<&ObjectName> = replaced.chain(plan.volumes.iter().map(|volume| &volume.name)).collect();
        if replaced.is_empty() && plan.directories.is_empty() {
            return Some(format!("volumes and folders stay as they are now, {MAY_BE_CHANGED}"));
        }
        let is_kept =
            |claim: &&ObjectName| !replaced.contains(claim) && services.iter().any(|service| service.writes(claim));
        let claims = self.live_claims().filter(is_kept).map(|claim| format!("{}/{}", claim.namespace, claim.name));
        let kept: BTreeSet<String> =
            claims.chain(services.iter().flat_map(|service| service.written.outside.clone())).collect();
        (!kept.is_empty()).then(|| format!("these stay as they are now, {MAY_BE_CHANGED}: {}", listed(&kept)))
    }

    /// One sentence for each other project whose data the update or its rollback may have changed over a shared network.
    pub fn affected_projects(
        &self,
        operation: &Operation,
        plan: &UndoPlan,
        rights: VisibilityCheck<'_>,
    ) -> Vec<String> {
        let updates = self.updates_of(operation);
        let is_rolled_back = |name: &ObjectName| plan.steps.iter().any(|step| step.name == *name);
        let updated = updates
            .iter()
            .filter(|workload| is_rolled_back(workload.name()) || plan.migrators.contains(workload.name()));
        let updated = Vec::from_iter(updated.map(|update| ServiceTemplate::from_object(update.object())));
        let mut restored = Vec::from_iter(self.projects_of(&updates).into_iter().map(ServiceTemplate::from_object));
        restored.retain(|service_template| {
            !service_template.is_web_frontend
                && plan.steps.iter().any(|s| s.brings_snapshot() && service_template.writes(&s.name))
        });
        if updated.iter().chain(&restored).all(|service| service.shared_networks.is_empty()) {
            return Vec::new();
        }
        let is_other = |object: &&ObjectHistory| {
            let is_same_project = updates.iter().any(|update| update.name().namespace == object.name.namespace);
            !is_same_project && object.deleted_ms.is_none() && project::KINDS.contains(&object.name.kind.as_str())
        };
        let mut neighbours: BTreeMap<&str, NeighbourProject<'_>> = BTreeMap::new();
        for other in self.objects.iter().filter(is_other).map(ServiceTemplate::from_object) {
            let has_data = !other.written.outside.is_empty() || self.live_claims().any(|claim| other.writes(claim));
            let migrators =
                updated.iter().filter(|_| has_data && !other.is_web_frontend).map(|template| (template, false));
            for (template, is_restored) in migrators.chain(restored.iter().map(|template| (template, true))) {
                let networks = self.networks_between(template, &other);
                if networks.is_empty() {
                    continue;
                }
                let neighbour = neighbours.entry(&other.object.name.namespace).or_default();
                neighbour.networks.extend(networks);
                neighbour.is_hidden |= !rights(other.object);
                neighbour.uses.extend(is_restored.then(|| template.name()));
                neighbour.databases.extend((!is_restored).then(|| other.name()));
            }
        }
        let more = neighbours.len().saturating_sub(MAX_PROJECTS);
        let named = neighbours.iter().take(MAX_PROJECTS).map(|(project, neighbour)| neighbour.sentence(project));
        named.chain((more > 0).then(|| format!("{more} more projects on shared networks"))).collect()
    }

    /// Rule 3.
    fn networks_between(&self, service: &ServiceTemplate<'_>, other: &ServiceTemplate<'_>) -> Vec<String> {
        let is_same_user = self.user_of(&service.object.name.namespace) == self.user_of(&other.object.name.namespace);
        service.shared_networks.intersection(&other.shared_networks).filter(|_| is_same_user).cloned().collect()
    }

    fn user_of(&self, namespace: &str) -> Option<&Scalar> {
        let name = ObjectName { kind: Kind::new(NAMESPACE), namespace: String::new(), name: namespace.to_owned() };
        self.current(&name)?.fields.get(format!("metadata.labels[\"{USER_LABEL}\"]").as_str())
    }
}

fn note_of_paused_writers(
    history: &History,
    services: &[ServiceTemplate<'_>],
    updates: &[UpdatedWorkload<'_>],
    plan: &UndoPlan,
) -> Option<String> {
    let mut paused = BTreeSet::new();
    for step in &plan.steps {
        let Some(DataSource::Earlier(_, snapshot)) = &step.data else { continue };
        match PausedWriters::read(step.found.get(paused_writers::NOTE)).for_snapshot(snapshot.taken_ms) {
            Some(recorded) => paused.extend(recorded.iter().cloned()),
            None => paused.extend(
                services.iter().filter(|service| service.writes(&step.name)).map(|service| service.name().to_owned()),
            ),
        }
    }
    for (namespace, kept) in &plan.directories {
        let recorded =
            PausedWriters::read(history.record(namespace).and_then(|record| record.fields.get(paused_writers::NOTE)));
        paused.extend(
            kept.key
                .name()
                .parse()
                .ok()
                .and_then(|taken_ms| recorded.for_snapshot(taken_ms))
                .into_iter()
                .flatten()
                .cloned(),
        );
    }
    let setting = match updates.iter().any(|update| is_of_compose(update.object())) {
        true => format!("x-skein: {{beforeSnapshot: {STOP}}}"),
        false => format!("the annotation {BEFORE_SNAPSHOT_ANNOTATION}={STOP}"),
    };
    let (verb, pronoun) = if paused.len() == 1 { ("returns", "it") } else { ("return", "they") };
    (!paused.is_empty()).then(|| {
        format!(
            "{} {verb} as after a power failure, without what {pronoun} had not yet written to disk before the update; \
             for a clean stop before future snapshots, set {setting}",
            listed(&paused)
        )
    })
}
