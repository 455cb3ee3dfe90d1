//! Routes a request of the Kubernetes API to its handler.
//!
//! `serve` receives a [`BufferedRequest`] whose caller is already authenticated. It parses the path into a [`ParsedRoute`], has
//! [`access`] authorize the request, and picks the handler by route and method: [`read`] for GET, [`write`](mod@write)
//! for POST, PUT and PATCH, [`remove`] for DELETE, and one module for each subresource. Discovery documents and custom
//! resources have their own routers, which are tried first.

use std::sync::Arc;

use axum::http::{Method, StatusCode, header};
use serde_json::Value;
use skein_kube::field_selector::FieldSelector;
use skein_kube::query::Query;
use skein_kube::resource::{MEASURED, Resource, Subresource, TOKEN_REVIEWS};
use skein_kube::status::Status;
use skein_kube::{body, review};

use super::backend::ApiRef;
use super::paths::{self, ParsedRoute};
use super::response::{ApiResponse, bytes_response, json_response};
use super::state::ApiState;
use super::table::RouteResponse;
use super::watch_cache::ClientKey;
use super::{access, custom, documents, ephemeral, evict, logs, read, remove, scale, status, streams, usage, write};
pub use crate::request::RequestTarget;
use crate::request::{ApiRequest, BufferedRequest};
use crate::served::ServedResource;

/// Handles a request of the Kubernetes API.
///
/// # Errors
/// When the path is unknown, the route does not support the method, or the handler fails.
pub(crate) fn serve(api: &Arc<ApiState>, call: BufferedRequest) -> RouteResponse<'_> {
    Box::pin(async move {
        let client = ClientKey::from_call(&call);
        // The response to a write can name another object, such as the one that already has a port. That object must be
        // hidden from a user who may not read it.
        let is_restricted_write = !is_read(&call) && !call.caller.user.is_master();
        let restricted_user = is_restricted_write.then(|| call.caller.user.clone());
        let mut result = dispatch(api, call).await;
        if let Some(user) = restricted_user {
            access::visible::hide_others(api, &user, &mut result).await?;
        }

        let response = result?;
        if let Some(read::WrittenVersion(version)) = response.extensions().get() {
            api.watch_cache.note_given(client, *version);
        }
        Ok(response)
    })
}

async fn dispatch(api: &Arc<ApiState>, call: BufferedRequest) -> Result<ApiResponse, Status> {
    if is_read(&call)
        && let Some((node, metrics_page)) = usage::kubelet::route(call.path())
    {
        return usage::kubelet::serve(api, &call, node, metrics_page).await;
    }
    let query = Query::parse(call.uri.query())?;
    let accept = call.header(header::ACCEPT.as_str()).unwrap_or_default();
    let parts = paths::parts(call.path())?;
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    if documents::is_its(&parts) {
        access::authorize(api, &call.caller.user, &access::path_action(&call.method, call.path())).await?;
        if !is_read(&call) {
            return Err(not_allowed(&call));
        }
        return documents::serve(api, &parts, accept).await;
    }
    if let Some(response) = custom::serve(api, &call, &parts).await? {
        return Ok(response);
    }

    let route = paths::parse_parts(&parts, accept)?;
    let fields = match route {
        ParsedRoute::Collection { resource, .. } => {
            FieldSelector::parse(usage::measured(resource), query.get("fieldSelector").unwrap_or_default())
        }
        _ => Ok(FieldSelector::default()),
    };
    let request = ApiRequest { call: &call, query, accept, fields, is_forced_apply: false };
    access::permit_route(api, &request, &route).await?;
    match route {
        ParsedRoute::Document(content_type, text) if is_read(&call) => {
            Ok(bytes_response(StatusCode::OK, &content_type, text))
        }
        ParsedRoute::Review { resource, namespace } if call.method == Method::POST => {
            read::accepts_object(&request)?;
            let body = body::decode(request.content_type(), &call.body)?;
            let review = evaluate_review(api, &call, resource, namespace.as_deref().unwrap_or_default(), body).await?;
            Ok(json_response(StatusCode::CREATED, &review))
        }
        ParsedRoute::Collection { resource, namespace } => serve_collection(api, &request, resource, namespace).await,
        ParsedRoute::Object { resource, namespace, name, part } => {
            let object = ApiRef { kind: resource.kind(), namespace, name };
            let target = RequestTarget { resource, object };
            match part {
                None => serve_object(api, &request, &target).await,
                Some(part) => serve_subresource(api, &request, &target, part).await,
            }
        }
        ParsedRoute::Document(..) | ParsedRoute::Review { .. } => Err(not_allowed(&call)),
    }
}

/// Evaluates a TokenReview, a SubjectAccessReview or the like. Nothing is stored.
async fn evaluate_review(
    api: &Arc<ApiState>,
    call: &BufferedRequest,
    resource: &'static Resource,
    namespace: &str,
    body: Value,
) -> Result<Value, Status> {
    if *resource == TOKEN_REVIEWS {
        return access::tokens::review(api, body).await;
    }
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    review::respond(resource, body, namespace, &call.caller.user, &rbac.policy)
}

/// People list APIServices to see whether metrics are served.
const BUILT_IN_APIS: &str =
    "built-in APIs such as metrics.k8s.io have no APIService here; kubectl api-versions lists them";

async fn serve_collection(
    api: &Arc<ApiState>,
    request: &ApiRequest<'_>,
    resource: &'static Resource,
    namespace: Option<Arc<str>>,
) -> Result<ApiResponse, Status> {
    // The metrics API is read-only, and computed on demand.
    if MEASURED.contains(&resource) {
        if !is_read(request.call) {
            return Err(not_allowed(request.call));
        }
        return usage::list(api, request, resource, namespace).await;
    }
    if is_read(request.call) && request.query.flag("watch")? {
        return read::watch(api, request, ServedResource::BuiltIn(resource), namespace).await;
    }
    if logs::gone::is_requested(request.call, resource) {
        return logs::gone::list(api, request, namespace).await;
    }
    match request.call.method {
        Method::GET | Method::HEAD => {
            let mut list = read::list(api, request, ServedResource::BuiltIn(resource), namespace).await?;
            if *resource == skein_kube::resource::API_SERVICES && request.accept.contains("as=Table") {
                super::response::add_warnings(list.headers_mut(), &[BUILT_IN_APIS.to_owned()]);
            }
            Ok(list)
        }
        Method::POST => read::in_requested_form(request, write::create(api, request, resource, namespace).await?).await,
        Method::DELETE => remove::collection(api, request, resource, namespace).await,
        _ => Err(not_allowed(request.call)),
    }
}

async fn serve_object(
    api: &Arc<ApiState>,
    request: &ApiRequest<'_>,
    target: &RequestTarget,
) -> Result<ApiResponse, Status> {
    if MEASURED.contains(&target.resource) {
        if !is_read(request.call) {
            return Err(not_allowed(request.call));
        }
        return usage::get(api, request, target).await;
    }
    if logs::gone::is_requested(request.call, target.resource) {
        return logs::gone::get(api, request, target).await;
    }
    match request.call.method {
        Method::GET | Method::HEAD => read::get(api, request, target).await,
        Method::PUT => read::in_requested_form(request, write::replace(api, request, target).await?).await,
        Method::PATCH => read::in_requested_form(request, write::patch(api, request, target).await?).await,
        Method::DELETE => read::in_requested_form(request, remove::one(api, request, target).await?).await,
        _ => Err(not_allowed(request.call)),
    }
}

async fn serve_subresource(
    api: &Arc<ApiState>,
    request: &ApiRequest<'_>,
    target: &RequestTarget,
    part: Subresource,
) -> Result<ApiResponse, Status> {
    match (part, &request.call.method) {
        (Subresource::Status | Subresource::Approval, _) if is_read(request.call) => {
            read::get(api, request, target).await
        }
        (Subresource::Status | Subresource::Approval, &Method::PUT | &Method::PATCH) => {
            read::in_requested_form(request, status::write(api, request, target).await?).await
        }
        (Subresource::Finalize, &Method::PUT) => write::finalize(api, request, target).await,
        (Subresource::Scale, _) if is_read(request.call) => scale::get(api, target).await,
        (Subresource::Scale, &Method::PUT) => scale::replace(api, request, target).await,
        (Subresource::Scale, &Method::PATCH) => scale::patch(api, request, target).await,
        (Subresource::Log, &Method::GET) if logs::gone::is_requested(request.call, target.resource) => {
            logs::gone::log(api, request, target).await
        }
        (Subresource::Log, &Method::GET) => {
            let pod = read::object(api, target).await?;
            logs::serve(api, request.call, &pod.value, &request.query).await
        }
        (Subresource::Attach | Subresource::Exec | Subresource::PortForward, &Method::GET | &Method::POST) => {
            let pod = read::object(api, target).await?;
            streams::serve(api, request, &pod, part).await
        }
        (Subresource::EphemeralContainers, _) if is_read(request.call) => read::get(api, request, target).await,
        (Subresource::EphemeralContainers, &Method::PUT | &Method::PATCH) => {
            ephemeral::change(api, request, target).await
        }
        (Subresource::Token, &Method::POST) => access::tokens::create(api, request, target).await,
        (Subresource::Eviction, &Method::POST) => evict::evict(api, request, target).await,
        _ => Err(not_allowed(request.call)),
    }
}

fn is_read(call: &BufferedRequest) -> bool {
    matches!(call.method, Method::GET | Method::HEAD)
}

fn not_allowed(call: &BufferedRequest) -> Status {
    Status::method_not_allowed(call.method.as_str())
}
