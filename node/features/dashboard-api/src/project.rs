//! `/skein/v1/page/project`: reads a Compose project with the caller's rights.
//!
//! `?survival=true` adds the verdict. That runs the drill, so the dashboard requests it less often than the rest.
//! `?mismatch=true` compares the services with the stored file, which the dashboard requests once for each revision.

use std::sync::Arc;

use serde_json::{Value, json};
use skein_api::access::visible::ListPermissions;
use skein_api::backend::ApiRef;
use skein_api::state::{ApiState, BufferedRequest, now_ms};
use skein_api::writer::{ApiAddress, ApiWriter};
use skein_compose::{ClusterState, ProjectRecord};
use skein_kube::query::Query;
use skein_kube::resource::{EVENTS, NAMESPACES, SECRETS};
use skein_kube::status::Status;
use skein_values::compose::COMPOSE_RECORD;
use skein_web::project::{self, ProjectView};

use crate::{body, invalid, run_blocking};

/// What the caller may not list is left out, unless that is the services themselves.
pub(crate) async fn serve(api: &Arc<ApiState>, call: &BufferedRequest) -> Result<Value, Status> {
    let request: project::ProjectRequest = body(&call.body)?;
    let mut cluster = ClusterState::new(&request.namespace);
    let lists = request.lists().map_err(invalid)?;
    let query = Query::parse(call.uri.query())?;
    let [has_survival, has_mismatch] = ["survival", "mismatch"].map(|name| query.get(name) == Some("true"));
    let events = ApiAddress::from_resource(&EVENTS, &request.namespace);
    // The drill comes first, so that a pod which it misses because the pod was just deleted is not listed as running.
    if has_survival {
        let drill = serde_json::from_value(ApiWriter::for_caller(api, call).get_route("/skein/v1/drill").await?);
        cluster.set_drill(drill.map_err(|error| Status::internal(&format!("the drill is unreadable: {error}")))?);
    }
    for (kind, path) in lists {
        match ApiWriter::for_caller(api, call).get(&ApiAddress::from_path(&path)).await {
            Err(status) if status.code == 404 || (status.code == 403 && kind != "Deployment") => {}
            list => cluster.set(kind, &list?),
        }
    }
    cluster.now_ms = Some(now_ms());
    let describe = move || {
        let project = ProjectView::from_cluster(&cluster, &request);
        let project = project.map(|project| if has_mismatch { project.with_mismatch(&cluster) } else { project });
        project.map(|project| if has_survival { project.with_survival(&cluster) } else { project })
    };
    let mut project = run_blocking(describe).await?.map_err(invalid)?;
    if project.has_unhealthy_services() {
        match ApiWriter::for_caller(api, call).get(&events).await {
            Err(status) if status.code == 403 => {}
            list => project.add_health_checks(&list?),
        }
    }
    Ok(json!(project))
}

/// `/skein/v1/page/projects`: the namespaces with a project whose record the caller may read. The status lacks those that are down.
pub(crate) async fn list(api: &Arc<ApiState>, call: &BufferedRequest) -> Result<Value, Status> {
    let namespaces = api.backend.list(NAMESPACES.kind(), None).await?;
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let mut rights = ListPermissions::from_policy(&rbac.policy, &call.caller.user);
    let mut projects = Vec::new();
    for namespace in namespaces.iter().filter_map(|namespace| namespace.value["metadata"]["name"].as_str()) {
        if !rights.may_list(&SECRETS, namespace) {
            continue;
        }
        let record = ApiRef { kind: SECRETS.kind(), namespace: namespace.into(), name: COMPOSE_RECORD.into() };
        if api.backend.get(record).await?.is_some_and(|secret| ProjectRecord::from_secret(&secret.value).is_some()) {
            projects.push(namespace);
        }
    }
    Ok(json!({"namespaces": projects}))
}
