//! `/skein/v1/rollout`: gathers the objects of one workload's namespace. The rules are in `skein_status::rollout`.

use std::sync::Arc;

use skein_api::access::{self, visible::ListPermissions};
use skein_api::state::{ApiState, BufferedRequest, now_ms};
use skein_kube::query::Query;
use skein_kube::resource::{
    self, CONTROLLER_REVISIONS, HORIZONTAL_POD_AUTOSCALERS, PERSISTENT_VOLUME_CLAIMS, PODS, REPLICA_SETS, Resource,
};
use skein_kube::status::Status;
use skein_status::rollout::{RolloutStatus, WorkloadChange};
use skein_status::{StatusInputs, is_workload};

use crate::status::{add_events, name_in, object_ref};

/// What a verdict needs besides the workload.
const RELATED: [&Resource; 5] =
    [&PODS, &REPLICA_SETS, &CONTROLLER_REVISIONS, &PERSISTENT_VOLUME_CLAIMS, &HORIZONTAL_POD_AUTOSCALERS];

/// Responds to whoever may get the workload and list its pods.
pub(crate) async fn serve(api: &Arc<ApiState>, call: &BufferedRequest) -> Result<RolloutStatus, Status> {
    let invalid =
        || Status::bad_request("a rollout needs ?namespace=NAME&workload=KIND/NAME&change=scale, restart or update");
    let query = Query::parse(call.uri.query())?;
    let namespace = query.get("namespace").filter(|namespace| !namespace.is_empty()).ok_or_else(invalid)?;
    let (kind, name) = query.get("workload").and_then(|workload| workload.split_once('/')).ok_or_else(invalid)?;
    let workload = resource::called(kind).filter(|resource| is_workload(resource.kind_name)).ok_or_else(invalid)?;
    let change: WorkloadChange = serde_json::from_value(query.get("change").into()).map_err(|_| invalid())?;
    let (user, backend) = (&call.caller.user, &*api.backend);
    access::authorize(api, user, &access::on(workload, "get", namespace, name, None)).await?;
    access::authorize(api, user, &access::on(&PODS, "list", namespace, "", None)).await?;

    let rbac = api.rbac_cache.now(backend).await?;
    let mut rights = ListPermissions::from_policy(&rbac.policy, user);
    let mut inputs =
        StatusInputs { now_ms: now_ms(), is_confined: !rights.may_list(&PODS, ""), ..StatusInputs::default() };
    for resource in RELATED.into_iter().filter(|related| *related != workload).chain([workload]) {
        for object in backend.list(resource.kind(), Some(namespace.into())).await? {
            let [_, name] = name_in(&object.value["metadata"]);
            inputs.objects.push((object_ref(resource, namespace, name), object.value.load()));
        }
    }
    add_events(backend, Some(namespace.into()), &mut rights, &mut inputs).await?;
    let missing = || Status::new(404, "NotFound", format!("there is no {} {namespace}/{name}", workload.kind_name));
    let mut status = RolloutStatus::new(&inputs, workload.kind_name, name, change).ok_or_else(missing)?;
    // The scheduler's reasons may name the objects of other namespaces.
    status.message = rights.see_text(&status.message);
    Ok(status)
}
