//! Dispatches a request to its handler by route and method.

use std::sync::Arc;

use axum::http::{Method, StatusCode, header};
use serde_json::Value;
use skein_kube::admission::WriteOptions;
use skein_kube::field_selector::{FieldSelector, FieldSelectorError};
use skein_kube::query::Query;
use skein_kube::resource::{MEASURED, Resource, Subresource, TOKEN_REVIEWS};
use skein_kube::status::Status;
use skein_kube::{body, review};

use super::backend::ApiRef;
use super::hub::Client;
use super::paths::{self, Route};
use super::read::{self, ServedResource};
use super::response::{ApiResponse, bytes_answer, json_answer};
use super::state::{ApiState, Call};
use super::table::Reply;
use super::{access, custom, documents, ephemeral, evict, logs, remove, scale, status, streams, usage, write};

/// A request whose path and query have been read.
pub struct ApiRequest<'a> {
    /// The request.
    pub call: &'a Call,
    /// Its query.
    pub query: Query,
    /// Its `Accept` header; empty when there is none.
    pub accept: &'a str,
    /// The field selector, parsed once so that authorization and execution use the same one.
    pub fields: Result<FieldSelector, FieldSelectorError>,
}

impl ApiRequest<'_> {
    /// Its content type, if it names one.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.call.header(header::CONTENT_TYPE.as_str())
    }

    /// The client's write options.
    ///
    /// # Errors
    /// When the options are invalid.
    pub fn write_options(&self) -> Result<WriteOptions, Status> {
        Ok(WriteOptions { is_restore: self.call.context.is_restore, ..WriteOptions::of_query(self.query.iter())? })
    }
}

/// An object that a request is about.
#[derive(Debug)]
pub struct Target {
    /// Its resource, in the version that was asked for.
    pub resource: &'static Resource,
    /// Its name.
    pub object: ApiRef,
}

impl Target {
    /// The object's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.object.name
    }
}

/// Answers a request of Kubernetes' API.
///
/// # Errors
/// When the path leads nowhere, the method is not one for it, or the verb failed.
pub(crate) fn serve(api: &Arc<ApiState>, call: Call) -> Reply<'_> {
    Box::pin(async move {
        let client = Client::of(&call);
        // Only a write is told who has what it asks for.
        let reader = (!reads(&call) && !call.caller.user.is_master()).then(|| call.caller.user.clone());
        let mut outcome = dispatch(api, call).await;
        if let Some(user) = reader {
            access::visible::hide_others(api, &user, &mut outcome).await?;
        }
        let answer = outcome?;
        if let Some(read::Written(version)) = answer.extensions().get() {
            api.hub.note_given(client, *version);
        }
        Ok(answer)
    })
}

async fn dispatch(api: &Arc<ApiState>, call: Call) -> Result<ApiResponse, Status> {
    if let Some((node, page)) = usage::kubelet::route(call.path()).filter(|_| reads(&call)) {
        return usage::kubelet::serve(api, &call, node, page).await;
    }
    let query = Query::parse(call.uri.query())?;
    let accept = call.header(header::ACCEPT.as_str()).unwrap_or_default();
    let parts = paths::parts(call.path())?;
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    if documents::is_its(&parts) {
        access::permit(api, &call.caller.user, &access::path_action(&call.method, call.path())).await?;
        return if reads(&call) { documents::serve(api, &parts, accept).await } else { Err(not_allowed(&call)) };
    }
    if let Some(answer) = custom::serve(api, &call, &parts).await? {
        return Ok(answer);
    }
    let route = paths::parse_parts(&parts, accept)?;
    let fields = match route {
        Route::Collection { resource, .. } => {
            FieldSelector::parse(usage::measured(resource), query.get("fieldSelector").unwrap_or_default())
        }
        _ => Ok(FieldSelector::default()),
    };
    let asked = ApiRequest { call: &call, query, accept, fields };
    access::permit_route(api, &asked, &route).await?;
    match route {
        Route::Document(content_type, text) if reads(&call) => Ok(bytes_answer(StatusCode::OK, &content_type, text)),
        Route::Review { resource, namespace } if call.method == Method::POST => {
            read::accepts_object(&asked)?;
            let body = body::decode(asked.content_type(), &call.body)?;
            let answer = answer_review(api, &call, resource, namespace.as_deref().unwrap_or_default(), body).await?;
            Ok(json_answer(StatusCode::CREATED, &answer))
        }
        Route::Collection { resource, namespace } => collection(api, &asked, resource, namespace).await,
        Route::Object { resource, namespace, name, part } => {
            let object = ApiRef { kind: resource.kind(), namespace, name };
            let target = Target { resource, object };
            match part {
                None => object_verb(api, &asked, &target).await,
                Some(part) => part_verb(api, &asked, &target, part).await,
            }
        }
        Route::Document(..) | Route::Review { .. } => Err(not_allowed(&call)),
    }
}

async fn answer_review(
    api: &Arc<ApiState>,
    call: &Call,
    resource: &'static Resource,
    namespace: &str,
    body: Value,
) -> Result<Value, Status> {
    if *resource == TOKEN_REVIEWS {
        return access::tokens::review(api, body).await;
    }
    let known = api.known.now(&*api.backend).await?;
    review::answer(resource, body, namespace, &call.caller.user, &known.policy)
}

/// People list APIServices to see whether metrics are served.
const BUILT_IN_APIS: &str =
    "built-in APIs such as metrics.k8s.io have no APIService here; kubectl api-versions lists them";

async fn collection(
    api: &Arc<ApiState>,
    asked: &ApiRequest<'_>,
    resource: &'static Resource,
    namespace: Option<Arc<str>>,
) -> Result<ApiResponse, Status> {
    match asked.call.method {
        _ if reads(asked.call) && MEASURED.contains(&resource) => usage::list(api, asked, resource, namespace).await,
        _ if MEASURED.contains(&resource) => Err(not_allowed(asked.call)),
        _ if reads(asked.call) && asked.query.flag("watch")? => {
            read::watch(api, asked, ServedResource::BuiltIn(resource), namespace).await
        }
        _ if logs::gone::is_asked(asked.call, resource) => logs::gone::list(api, asked, namespace).await,
        _ if reads(asked.call) => {
            let mut list = read::list(api, asked, ServedResource::BuiltIn(resource), namespace).await?;
            if *resource == skein_kube::resource::API_SERVICES && asked.accept.contains("as=Table") {
                super::response::add_warnings(list.headers_mut(), &[BUILT_IN_APIS.to_owned()]);
            }
            Ok(list)
        }
        Method::POST => read::in_asked_form(asked, write::create(api, asked, resource, namespace).await?).await,
        Method::DELETE => remove::collection(api, asked, resource, namespace).await,
        _ => Err(not_allowed(asked.call)),
    }
}

async fn object_verb(api: &Arc<ApiState>, asked: &ApiRequest<'_>, target: &Target) -> Result<ApiResponse, Status> {
    match asked.call.method {
        _ if reads(asked.call) && MEASURED.contains(&target.resource) => usage::get(api, asked, target).await,
        _ if MEASURED.contains(&target.resource) => Err(not_allowed(asked.call)),
        _ if logs::gone::is_asked(asked.call, target.resource) => logs::gone::get(api, asked, target).await,
        _ if reads(asked.call) => read::get(api, asked, target).await,
        Method::PUT => read::in_asked_form(asked, write::replace(api, asked, target).await?).await,
        Method::PATCH => read::in_asked_form(asked, write::patch(api, asked, target).await?).await,
        Method::DELETE => read::in_asked_form(asked, remove::one(api, asked, target).await?).await,
        _ => Err(not_allowed(asked.call)),
    }
}

async fn part_verb(
    api: &Arc<ApiState>,
    asked: &ApiRequest<'_>,
    target: &Target,
    part: Subresource,
) -> Result<ApiResponse, Status> {
    match (part, &asked.call.method) {
        (Subresource::Status | Subresource::Approval, _) if reads(asked.call) => read::get(api, asked, target).await,
        (Subresource::Status | Subresource::Approval, &Method::PUT | &Method::PATCH) => {
            read::in_asked_form(asked, status::write(api, asked, target).await?).await
        }
        (Subresource::Finalize, &Method::PUT) => write::finalize(api, asked, target).await,
        (Subresource::Scale, _) if reads(asked.call) => scale::get(api, target).await,
        (Subresource::Scale, &Method::PUT) => scale::replace(api, asked, target).await,
        (Subresource::Scale, &Method::PATCH) => scale::patch(api, asked, target).await,
        (Subresource::Log, &Method::GET) if logs::gone::is_asked(asked.call, target.resource) => {
            logs::gone::log(api, asked, target).await
        }
        (Subresource::Log, &Method::GET) => {
            let pod = read::object(api, target).await?;
            logs::serve(api, asked.call, &pod.value, &asked.query).await
        }
        (Subresource::Attach | Subresource::Exec | Subresource::PortForward, &Method::GET | &Method::POST) => {
            let pod = read::object(api, target).await?;
            streams::serve(api, asked, &pod, part).await
        }
        (Subresource::EphemeralContainers, _) if reads(asked.call) => read::get(api, asked, target).await,
        (Subresource::EphemeralContainers, &Method::PUT | &Method::PATCH) => {
            ephemeral::change(api, asked, target).await
        }
        (Subresource::Token, &Method::POST) => access::tokens::create(api, asked, target).await,
        (Subresource::Eviction, &Method::POST) => evict::evict(api, asked, target).await,
        _ => Err(not_allowed(asked.call)),
    }
}

fn reads(call: &Call) -> bool {
    matches!(call.method, Method::GET | Method::HEAD)
}

fn not_allowed(call: &Call) -> Status {
    Status::method_not_allowed(call.method.as_str())
}
