//! The routes that show members and devices, and that of `skein why`.

use std::sync::Arc;

use futures::FutureExt as _;
use serde_json::{Value, json};
use skein_api::access::{self, visible::ListPermissions};
use skein_api::backend::AdminError;
use skein_api::http::StatusCode;
use skein_api::response::{ApiResponse, json_response};
use skein_api::state::{ApiState, BufferedRequest};
use skein_api::table::{FeatureRoute, RouteAccess, json_reply};
use skein_handle::NodeHandle;
use skein_kube::query::Query;
use skein_kube::resource;
use skein_kube::status::Status;
use skein_wire::LeaderInfo;

use super::reachability;
use crate::inputs::InputSource;
use crate::why::ObjectExplanation;
use crate::{Inspector, drill, status};

type StatusSource = Arc<dyn InputSource>;

/// The routes that need of a node only its facts.
pub fn fact_routes() -> Vec<FeatureRoute<StatusSource>> {
    vec![
        FeatureRoute::get("/skein/v1/status", RouteAccess::PodReader, |source, api, call| {
            status::serve(&**source, api, call).boxed()
        }),
        FeatureRoute::get("/skein/v1/drill", RouteAccess::PodReader, |source, api, call| {
            status::forecasts(&**source, api, call).boxed()
        }),
        FeatureRoute::get("/skein/v1/why", RouteAccess::User, |source, api, call| reason(source, api, call).boxed()),
        FeatureRoute::get("/skein/v1/peers", RouteAccess::Url, |source, _, _| json_reply(peers(source))),
        FeatureRoute::get("/skein/v1/leader", RouteAccess::Url, |source, _, _| json_reply(leader(source))),
        FeatureRoute::get("/skein/v1/state-hash", RouteAccess::Url, |source, _, _| json_reply(state_hash(source))),
    ]
}

async fn peers(source: &StatusSource) -> Result<Value, Status> {
    Ok(json!({"peers": source.peers().await?}))
}

async fn leader(source: &StatusSource) -> Result<LeaderInfo, Status> {
    source.leader().await?.ok_or_else(|| Status::unavailable("no leader is known now: an election is in progress", 1))
}

async fn state_hash(source: &StatusSource) -> Result<Value, Status> {
    Ok(json!({"hash": source.state_hash().await?}))
}

pub(crate) async fn devices(handle: &NodeHandle) -> Result<ApiResponse, Status> {
    let mut rows = Vec::new();
    for (node_name, device) in handle.query(|node, _| node.devices()).await? {
        let mut row = json!(device);
        row["machine"] = node_name.into();
        rows.push(row);
    }
    Ok(json_response(StatusCode::OK, &json!({"devices": rows})))
}

/// What would stop if a node were drained, of all that the caller may list.
pub(crate) async fn drain_forecast(inspector: &Inspector, call: &BufferedRequest) -> Result<Value, Status> {
    let (api, query) = (&inspector.handle.api, Query::parse(call.uri.query())?);
    let node = query.get("machine").ok_or_else(|| Status::bad_request("a forecast needs ?machine=NAME"))?;
    let forecast = drill::drain_forecast(inspector, node.to_owned()).await;
    let forecast = forecast.map_err(|error| AdminError(error.to_string()))?;
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let mut rights = ListPermissions::from_policy(&rbac.policy, &call.caller.user);
    Ok(json!(status::see_stops(vec![forecast], |kind, within| rights.may_list(kind, within)).pop()))
}

/// The object that `why` is asked about.
fn explained(query: &Query) -> Option<&str> {
    query.get("object").or_else(|| query.get("pod")).filter(|object| !object.is_empty())
}

/// Whether the caller may read the object that it asks about. A question about a connection concerns other objects too.
async fn may_get_explained(api: &ApiState, call: &BufferedRequest) -> Result<bool, Status> {
    let query = Query::parse(call.uri.query())?;
    let Some(object) = explained(&query).filter(|_| query.get("to").is_none()) else { return Ok(false) };
    let (kind, name) = object.split_once('/').unwrap_or(("pod", object));
    let Some(resource) = resource::called(kind) else { return Ok(false) };
    let namespace = if resource.namespaced { query.get("namespace").unwrap_or("default") } else { "" };
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    Ok(rbac.policy.allows(&call.caller.user, &access::on_object(resource, "get", namespace, name, None)).is_some())
}

async fn reason(source: &StatusSource, api: &Arc<ApiState>, call: &BufferedRequest) -> Result<ApiResponse, Status> {
    if !may_get_explained(api, call).await? {
        access::authorize(api, &call.caller.user, &access::path_action(&call.method, call.path())).await?;
    }
    let query = Query::parse(call.uri.query())?;
    let object = explained(&query);
    let needs = "why needs the name of a pod, or KIND/NAME (?object=NAME&namespace=NAME)";
    let object = object.ok_or_else(|| Status::bad_request(needs))?;
    let namespace = query.get("namespace").unwrap_or("default");
    let ObjectExplanation { lines, readiness } = match query.get("to").filter(|to| !to.is_empty()) {
        Some(to) => reachability::route(api, namespace, object, to).await?.into(),
        None => source.reason(namespace.to_owned(), object.to_owned()).await?,
    };
    let lines = access::visible::visible_lines(api, &call.caller.user, &lines).await?;
    let mut response = json!({"lines": lines});
    if let Some(readiness) = readiness {
        response["readiness"] = readiness.into();
    }
    Ok(json_response(StatusCode::OK, &response))
}
