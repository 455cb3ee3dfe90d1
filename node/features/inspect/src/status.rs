//! `/skein/v1/status` and `/skein/v1/drill`: gathers what the caller may list. The words are `skein-status`'s.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use skein_api::access::visible::ListPermissions;
use skein_api::backend::{ApiRef, Backend, DaemonStopped};
use skein_api::catalog::{self, is_missing};
use skein_api::http::StatusCode;
use skein_api::response::{ApiResponse, json_response};
use skein_api::state::{ApiState, BufferedRequest, now_ms};
use skein_api::stored_templates;
use skein_core::projection::PendingDeletion;
use skein_crdt_state::Kind;
use skein_custom::{Catalog, Definition, ServedKind};
use skein_kube::authorize::{AccessRequest, RequestUser};
use skein_kube::query::Query;
use skein_kube::resource::{
    self, CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, ENDPOINT_SLICES, EVENTS, INGRESSES, JOBS, NODES,
    PERSISTENT_VOLUME_CLAIMS, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS, Resource, SERVICES, STATEFUL_SETS,
};
use skein_kube::status::Status;
use skein_model::consistency::Consistency;
use skein_model::custom::{DEFINITION_KIND, is_custom};
use skein_netplan::service::{ServiceSpec, ServiceType};
use skein_status::drill::{self, LossForecast, PredictedStop};
use skein_status::guards::{MAX_PORT_FINDINGS, PortFinding};
use skein_status::{
    self as status, EndpointCount, FieldConflict, LeaderStatus, ObjectRef, StatusInputs, StrictAccount,
    TerminatingObject, UnadmittedWorkload,
};
use skein_users::owner::NamespaceOwner;
use skein_values::image::namespace_of;
use skein_values::json::{elements, text};
use skein_values::pod_data::HOSTNAME_LABEL;

use crate::conflicts::{ApplicationConflict, ObjectConflict};
use crate::inputs::{InputSource, StatusOverview};

/// The most fields with concurrent values in a status. `skein conflicts` lists all.
const MAX_MERGES: usize = 100;

const LISTED: [&Resource; 13] = [
    &PODS,
    &REPLICA_SETS,
    &REPLICATION_CONTROLLERS,
    &DEPLOYMENTS,
    &STATEFUL_SETS,
    &DAEMON_SETS,
    &JOBS,
    &CRON_JOBS,
    &PERSISTENT_VOLUME_CLAIMS,
    &SERVICES,
    &INGRESSES,
    &resource::MUTATING_WEBHOOK_CONFIGURATIONS,
    &resource::VALIDATING_WEBHOOK_CONFIGURATIONS,
];

/// The object, if it is visible.
fn see(rights: &mut ListPermissions<'_>, object: &ApiRef) -> Option<ObjectRef> {
    let resource = resource::for_kind(&object.kind).filter(|resource| rights.may_list(resource, &object.namespace))?;
    Some(object_ref(resource, &object.namespace, &object.name))
}

/// The forecasts without the stops and the pods that are not visible.
pub(crate) fn see_stops(
    mut forecasts: Vec<LossForecast>,
    mut may_list: impl FnMut(&'static Resource, &str) -> bool,
) -> Vec<LossForecast> {
    for forecast in &mut forecasts {
        if !may_list(&PODS, "") {
            let moves = forecast.moves_in.iter().filter(|(namespace, _)| may_list(&PODS, namespace));
            forecast.moves = moves.map(|(_, count)| count).sum();
            forecast.more = forecast.more_in.iter().filter(|namespace| may_list(&PODS, namespace)).count();
            forecast.stops.iter_mut().for_each(PredictedStop::advise_confined_user);
        }
        forecast.stops.retain(|stop| {
            resource::for_kind(&Kind::new(&stop.kind)).is_some_and(|resource| may_list(resource, &stop.namespace))
        });
    }
    forecasts
}

/// The strict accounts whose pods are visible.
fn see_accounts(rights: &mut ListPermissions<'_>, overview: &StatusOverview) -> Vec<StrictAccount> {
    let visible = overview.strict_accounts.iter().filter(|(account, _)| rights.may_list(&PODS, &account.namespace));
    let render = |(account, consistency): &(ApiRef, Consistency)| StrictAccount {
        object_ref: object_ref(&resource::SERVICE_ACCOUNTS, &account.namespace, &account.name),
        has_strict_reads: *consistency == Consistency::Strict,
        needs_strict_reads: *consistency != Consistency::StrictWrites,
    };
    visible.map(render).collect()
}

/// It needs no definition: a custom kind is stored as `PLURAL.GROUP`.
fn may_list_custom(rights: &ListPermissions<'_>, kind: &Kind, namespace: &str) -> bool {
    let Some((resource, group)) = kind.as_str().split_once('.') else { return false };
    let action = AccessRequest::Resource { verb: "list", group, resource, subresource: "", namespace, name: "" };
    rights.policy.allows(rights.user, &action).is_some()
}

/// The custom object or definition, if it is served and visible.
fn see_custom(rights: &ListPermissions<'_>, catalog: &Catalog, object: &ApiRef) -> Option<ObjectRef> {
    let definition = definition_of(catalog, &object.kind)?;
    may_list_custom(rights, &object.kind, &object.namespace)
        .then(|| about_custom(&definition, &object.namespace, &object.name))
}

fn see_unadmitted(
    rights: &mut ListPermissions<'_>,
    all: Vec<stored_templates::UnadmittedObject>,
) -> Vec<UnadmittedWorkload> {
    let render = |stored_templates::UnadmittedObject { object, rejection, is_merged }| {
        Some(UnadmittedWorkload { object_ref: see(rights, &object)?, rejection, is_merged })
    };
    all.into_iter().filter_map(render).collect()
}

fn see_held(
    rights: &mut ListPermissions<'_>,
    catalog: &Catalog,
    all: BTreeMap<ApiRef, PendingDeletion>,
) -> Vec<TerminatingObject> {
    let render = |(object, PendingDeletion { since_ms, finalizers }): (ApiRef, PendingDeletion)| {
        let object_ref =
            if is_custom(&object.kind) { see_custom(rights, catalog, &object) } else { see(rights, &object) };
        Some(TerminatingObject { object_ref: object_ref?, since_ms, finalizers })
    };
    all.into_iter().filter_map(render).collect()
}

/// Adds what is visible of an application's conflict.
fn add_conflict(
    rights: &mut ListPermissions<'_>,
    catalog: &Catalog,
    conflict: ApplicationConflict,
    inputs: &mut StatusInputs,
) {
    let mut rendered: Option<status::ApplicationConflict> = None;
    for ObjectConflict { object, has_lost_namespace, findings, fields } in conflict.objects {
        let is_hidden = has_lost_namespace && !rights.may_list(&PODS, "");
        let seen = if is_custom(&object.kind) { see_custom(rights, catalog, &object) } else { see(rights, &object) };
        let Some(object_ref) = seen.filter(|_| !is_hidden) else { continue };
        let application = conflict.application.clone();
        let rendered = rendered.get_or_insert_with(|| status::ApplicationConflict {
            application,
            object_ref: object_ref.clone(),
            findings: Vec::new(),
        });
        rendered.findings.extend(findings);
        let merge =
            |(field, values)| FieldConflict { id: rendered.id(), object_ref: object_ref.clone(), field, values };
        inputs.merges.extend(fields.into_iter().map(merge).take(MAX_MERGES.saturating_sub(inputs.merges.len())));
    }
    inputs.conflicts.extend(rendered);
}

/// A failure may name the repository, as its event in `kube-system` does.
fn see_backups(
    rights: &mut ListPermissions<'_>,
    backups: Option<status::BackupStatus>,
) -> Option<status::BackupStatus> {
    let mut backups = backups.filter(|_| rights.may_list(&EVENTS, "kube-system"))?;
    backups.uncovered.retain(|(namespace, _)| rights.may_list(&PERSISTENT_VOLUME_CLAIMS, namespace));
    Some(backups)
}

/// The definition that serves a stored kind.
fn definition_of(catalog: &Catalog, kind: &Kind) -> Option<Arc<Definition>> {
    if kind.as_str() == DEFINITION_KIND {
        return Some(ServedKind::definitions().definition().clone());
    }
    catalog.established(kind.as_str()).cloned()
}

/// Its kind has the group, so that nobody takes a custom `Service` for the built-in one.
fn about_custom(definition: &Definition, namespace: &str, name: &str) -> ObjectRef {
    let Definition { group, names, versions, .. } = definition;
    let version = versions.iter().find(|version| version.served).unwrap_or(&versions[0]);
    let path = path_of(&format!("/apis/{group}/{}", version.name), &names.plural, namespace, name);
    ObjectRef { kind: format!("{}.{group}", names.kind), namespace: namespace.to_owned(), name: name.to_owned(), path }
}

fn path_of(base: &str, plural: &str, namespace: &str, name: &str) -> String {
    let place = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    format!("{base}{place}/{plural}/{}", skein_values::url::encode(name))
}

pub(crate) fn object_ref(resource: &Resource, namespace: &str, name: &str) -> ObjectRef {
    let root = if resource.group.is_empty() { "/api" } else { "/apis" };
    let path = path_of(&format!("{root}/{}", resource.api_version()), resource.plural, namespace, name);
    ObjectRef { kind: resource.kind_name.to_owned(), namespace: namespace.to_owned(), name: name.to_owned(), path }
}

/// Answers whoever may list pods in some namespace. That shows machines' names and addresses anyway, so all machines are shown.
pub(crate) async fn serve(
    source: &dyn InputSource,
    api: &Arc<ApiState>,
    call: &BufferedRequest,
) -> Result<ApiResponse, Status> {
    let is_whole = Query::parse(call.uri.query())?.get("only") != Some("machines");
    Ok(json_response(StatusCode::OK, &gather(source, api, &call.caller.user, is_whole).await?))
}

/// The status as a user sees it. Unless it `is_whole`, it is only of machines.
pub(crate) async fn gather(
    source: &dyn InputSource,
    api: &Arc<ApiState>,
    user: &RequestUser,
    is_whole: bool,
) -> Result<status::ClusterStatus, Status> {
    let backend = &*api.backend;
    let rbac = api.rbac_cache.now(backend).await?;
    let mut rights = ListPermissions::from_policy(&rbac.policy, user);
    let mut overview = source.overview().await?;
    for checkup in overview.checkups.values_mut() {
        checkup.keep_visible(|namespace| rights.may_list(&PODS, namespace));
    }
    if !rights.may_list(&EVENTS, "kube-system") {
        overview.votes.hide_place();
    }
    let mut inputs = StatusInputs {
        votes: std::mem::take(&mut overview.votes),
        now_ms: now_ms(),
        node: std::mem::take(&mut overview.name),
        user: user.name.clone(),
        is_confined: !rights.may_list(&PODS, ""),
        leader: source.leader().await?.map(|leader| LeaderStatus { name: leader.name, quorate: leader.quorate }),
        addresses: std::mem::take(&mut overview.api_addresses),
        failed_parts: std::mem::take(&mut overview.failed_parts),
        checkups: std::mem::take(&mut overview.checkups),
        sites: std::mem::take(&mut overview.sites),
        firewalls: std::mem::take(&mut overview.firewalls),
        nodes: backend.list(NODES.kind(), None).await?.iter().map(|node| node.value.load()).collect(),
        ..StatusInputs::default()
    };
    if let Some(exclusion) = overview.exclusion {
        return Ok(exclusion.status(inputs));
    }
    if is_whole {
        add_objects(backend, &mut rights, &overview, &mut inputs).await?;
        inputs.lacks_majority = overview.lacks_majority;
        inputs.restarts.clone_from(&overview.restarts);
        inputs.strict_accounts = see_accounts(&mut rights, &overview);
        inputs.port_findings = see_port_findings(&mut rights, &overview);
        inputs.port_findings.truncate(MAX_PORT_FINDINGS);
        add_events(backend, None, &mut rights, &mut inputs).await?;
        inputs.unadmitted = see_unadmitted(&mut rights, stored_templates::unadmitted(api).await?);
        let definitions = catalog::now(api).await?;
        for kind in &overview.custom_kinds {
            add_unserved(backend, &rights, &definitions.catalog, kind, &mut inputs).await?;
        }
        inputs.held = see_held(&mut rights, &definitions.catalog, overview.held);
        inputs.operations = overview.operations;
        inputs.unreachable_members = overview.unreachable_members;
        inputs.operations.retain(|operation| rights.may_list(&PODS, &operation.namespace));
        inputs.releases = overview.releases;
        inputs.releases.retain(|project| rights.may_list(&PODS, &project.namespace));
        for conflict in overview.conflicts {
            add_conflict(&mut rights, &definitions.catalog, conflict, &mut inputs);
        }
        (inputs.remedies, inputs.replicas) = (overview.remedies, overview.replicas);
        inputs.failed_snapshots = overview.failed_snapshots;
        for (ingress, problem) in overview.ingress_problems {
            inputs.ingress_problems.extend(see(&mut rights, &ingress).map(|object_ref| (object_ref, problem)));
        }
        inputs.expiring_credentials = crate::credentials::expiring(api, user, inputs.now_ms).await?;
        inputs.backups = see_backups(&mut rights, overview.backups);
        if rights.may_list(&EVENTS, "kube-system") {
            inputs.failing_targets = overview.failing_targets;
        }
    }
    let mut status = status::ClusterStatus::from_inputs(inputs);
    for issue in &mut status.issues {
        issue.detail = rights.see_text(&issue.detail);
    }
    if is_whole && status.is_at_rest() {
        let images = source.uncopied_images().await.into_iter();
        status.set_uncopied_images(images.filter(|name| rights.may_list(&PODS, namespace_of(name).unwrap_or(""))));
        // The status is right without it, and `skein drill` says why it fails.
        let forecasts = source.forecasts(true).await.inspect_err(|error| tracing::debug!(%error, "no forecast"));
        status.would_stop = forecasts
            .ok()
            .and_then(|all| drill::first_stop(&see_stops(all, |kind, within| rights.may_list(kind, within))));
    }
    Ok(status)
}

/// `/skein/v1/drill`: what would stop without each machine and each site, of all that the caller may list.
pub(crate) async fn forecasts(
    source: &dyn InputSource,
    api: &Arc<ApiState>,
    call: &BufferedRequest,
) -> Result<ApiResponse, Status> {
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let mut rights = ListPermissions::from_policy(&rbac.policy, &call.caller.user);
    let items = see_stops(source.forecasts(false).await?, |kind, within| rights.may_list(kind, within));
    let overview = source.overview().await?;
    let strict = see_accounts(&mut rights, &overview);
    let strict: Vec<String> =
        strict.iter().map(|account| format!("{}/{}", account.object_ref.namespace, account.object_ref.name)).collect();
    let mut response = serde_json::json!({ "items": items, "strictAccounts": strict });
    let port_findings = see_port_findings(&mut rights, &overview);
    if !port_findings.is_empty() {
        response["ports"] = serde_json::json!(port_findings);
    }
    let services = api.backend.list(resource::SERVICES.kind(), None).await?;
    let fixed = services.iter().filter(|service| has_no_moving_address(&service.value));
    let fixed = fixed.map(|service| name_in(&service.value["metadata"]));
    let fixed = fixed.filter(|[namespace, _]| rights.may_list(&resource::SERVICES, namespace));
    let fixed: Vec<String> = fixed.map(|name| name.join("/")).collect();
    if !fixed.is_empty() {
        response["withoutMovingAddress"] = fixed.into();
    }
    if let Some(sentence) =
        overview.votes.two_node_advice().filter(|_| overview.votes.has_majority && rights.may_list(&PODS, ""))
    {
        response["twoMachines"] = sentence.into();
    }
    Ok(json_response(StatusCode::OK, &response))
}

fn see_port_findings(rights: &mut ListPermissions<'_>, overview: &StatusOverview) -> Vec<PortFinding> {
    overview.port_findings.iter().filter(|finding| rights.may_list(&PODS, &finding.namespace)).cloned().collect()
}

/// Whether a Service is a LoadBalancer that answers only at the machines' own addresses.
fn has_no_moving_address(service: &Value) -> bool {
    let spec = ServiceSpec::from_service(service);
    spec.kind == ServiceType::LoadBalancer && spec.virtual_ip.is_none()
}

/// The namespace and name in an object's metadata, or in a reference to it.
pub(crate) fn name_in(fields: &Value) -> [&str; 2] {
    ["namespace", "name"].map(|field| fields[field].as_str().unwrap_or_default())
}

async fn add_objects(
    backend: &dyn Backend,
    rights: &mut ListPermissions<'_>,
    overview: &StatusOverview,
    inputs: &mut StatusInputs,
) -> Result<(), DaemonStopped> {
    for resource in LISTED {
        for object in backend.list(resource.kind(), None).await? {
            let [namespace, name] = name_in(&object.value["metadata"]);
            let is_judged = match resource.kind_name {
                "Ingress" => overview.served_ingresses.contains(&(Arc::<str>::from(namespace), Arc::<str>::from(name))),
                "Service" => may_judge_services(rights, namespace),
                _ => true,
            };
            let entry = || (object_ref(resource, namespace, name), object.value.load());
            match (resource.kind_name, is_judged, rights.may_list(resource, namespace)) {
                (_, true, true) => inputs.objects.push(entry()),
                ("Ingress", false, true) => inputs.foreign_ingresses.push(entry()),
                _ => {}
            }
        }
    }
    for namespace in backend.list(resource::NAMESPACES.kind(), None).await? {
        let [_, name] = name_in(&namespace.value["metadata"]);
        if NamespaceOwner::from_namespace(&namespace.value) != NamespaceOwner::Nobody {
            inputs.user_namespaces.insert(name.to_owned());
        }
        if !may_judge_services(rights, name) {
            inputs.hidden_service_namespaces.insert(name.to_owned());
        }
    }
    for volume in backend.list(resource::PERSISTENT_VOLUMES.kind(), None).await? {
        let node = sole_node(&volume.value).map(str::to_owned);
        inputs.volume_nodes.extend(node.map(|node| (name_in(&volume.value["metadata"])[1].to_owned(), node)));
    }
    add_endpoints(backend, inputs).await
}

/// To whoever does not see what a Service selects, it would seem to select nothing.
fn may_judge_services(rights: &mut ListPermissions<'_>, namespace: &str) -> bool {
    [&SERVICES, &PODS, &DEPLOYMENTS].into_iter().all(|resource| rights.may_list(resource, namespace))
}

/// The node of a PersistentVolume that no other node can mount.
fn sole_node(volume: &Value) -> Option<&str> {
    let [term] = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"].as_array()?.as_slice() else {
        return None;
    };
    let by_name = |expression: &&Value| expression["key"] == HOSTNAME_LABEL && expression["operator"] == "In";
    match elements(&term["matchExpressions"]).find(by_name)?["values"].as_array()?.as_slice() {
        [node] => node.as_str(),
        _ => None,
    }
}

async fn add_endpoints(backend: &dyn Backend, inputs: &mut StatusInputs) -> Result<(), DaemonStopped> {
    let slices = backend.list(ENDPOINT_SLICES.kind(), None).await?;
    let mut by_service: BTreeMap<(&str, &str), Vec<&Value>> = BTreeMap::new();
    for slice in &slices {
        let slice: &Value = &slice.value;
        if let Some(service) = slice["metadata"]["labels"]["kubernetes.io/service-name"].as_str() {
            by_service.entry((name_in(&slice["metadata"])[0], service)).or_default().push(slice);
        }
    }
    for ((namespace, service), slices) in by_service {
        let (name, count) = ((namespace.to_owned(), service.to_owned()), EndpointCount::from_slices(slices));
        inputs.with_endpoints.extend((count.total > 0).then(|| name.clone()));
        inputs.with_ready_endpoints.extend((count.ready > 0).then(|| name.clone()));
        inputs.endpoint_counts.insert(name, count);
    }
    Ok(())
}

/// Counts the objects of a custom kind that are dormant, and those whose content is missing.
async fn add_unserved(
    backend: &dyn Backend,
    rights: &ListPermissions<'_>,
    catalog: &Catalog,
    kind: &Kind,
    inputs: &mut StatusInputs,
) -> Result<(), DaemonStopped> {
    let definition = definition_of(catalog, kind);
    if definition.is_none() {
        let its = ApiRef { kind: Kind::new(DEFINITION_KIND), namespace: "".into(), name: kind.as_str().into() };
        // A definition whose content is missing is reported for the definition itself.
        if backend.get(its).await?.is_some_and(|stored| is_missing(&stored.value)) {
            return Ok(());
        }
    }
    let objects = backend.list(kind.clone(), None).await?;
    let mut visible: BTreeMap<&str, bool> = BTreeMap::new();
    let (mut dormant, mut missing) = (0, None::<(ObjectRef, usize)>);
    for object in &objects {
        let [namespace, name] = name_in(&object.value["metadata"]);
        if !*visible.entry(namespace).or_insert_with(|| may_list_custom(rights, kind, namespace)) {
            continue;
        }
        match definition.as_deref().filter(|definition| definition.namespaced != namespace.is_empty()) {
            None => dormant += 1,
            Some(definition) if is_missing(&object.value) => {
                missing.get_or_insert_with(|| (about_custom(definition, namespace, name), 0)).1 += 1;
            }
            Some(_) => {}
        }
    }
    inputs.dormant.extend((dormant > 0).then(|| (kind.to_string(), dormant)));
    inputs.missing.extend(missing);
    Ok(())
}

/// Adds the rejected writes and the failed probes, of one namespace or of all.
pub(crate) async fn add_events(
    backend: &dyn Backend,
    within: Option<Arc<str>>,
    rights: &mut ListPermissions<'_>,
    inputs: &mut StatusInputs,
) -> Result<(), DaemonStopped> {
    let mut events = backend.list(EVENTS.kind(), within).await?;
    // An event that a client wrote has a key. Only skein's own events count.
    events.retain(|event| event.key.is_none() && event.value["type"] == "Warning");
    // A pod's latest failure replaces its earlier ones.
    events.sort_by(|one, other| text(&one.value["lastTimestamp"]).cmp(text(&other.value["lastTimestamp"])));
    for event in events {
        let value: &Value = &event.value;
        let ([own_namespace, own_name], involved) = (name_in(&value["metadata"]), &value["involvedObject"]);
        if !rights.may_list(&EVENTS, own_namespace) {
            continue;
        }
        if value["reason"] == "Unhealthy" && involved["kind"] == PODS.kind_name {
            inputs.probe_failures.insert(text(&involved["uid"]).to_owned(), text(&value["message"]).to_owned());
        } else if value["reason"] == "WriteRefused" {
            let [namespace, name] = name_in(involved);
            let object = match involved["kind"].as_str().and_then(resource::called) {
                Some(resource) => object_ref(resource, if resource.namespaced { namespace } else { "" }, name),
                None => object_ref(&EVENTS, own_namespace, own_name),
            };
            inputs.rejected_writes.push((object, event.value.load()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skein_status::drill::LossScope;

    use super::*;

    #[test]
    fn a_forecast_has_only_the_pods_and_the_advice_that_are_for_its_reader() {
        let stop = serde_json::json!({
            "what": "", "why": "", "advice": "sudo skein witness", "kind": "Deployment.apps", "namespace": "class", "name": "db",
            "remaining": 0, "isTransient": false,
        });
        let stop = PredictedStop { needs_administrator: true, ..serde_json::from_value(stop).expect("it is a stop") };
        let forecast = LossForecast {
            lost: "h1".into(),
            scope: LossScope::Node,
            nodes: Vec::new(),
            and_witness: false,
            majority_remains: true,
            moves: 7,
            stops: vec![stop],
            more: 1,
            moves_in: [("class".into(), 2), ("exam".into(), 5)].into(),
            more_in: vec!["exam".into()],
        };
        let seen = see_stops(vec![forecast], |_, namespace| namespace == "class");
        assert_eq!([seen[0].moves, seen[0].more], [2, 0]);
        assert_eq!(seen[0].stops[0].advice, "Ask the cluster's administrator.");
    }
}
