//! The routes of custom kinds, and of their definitions. What a request means is in `skein-custom`, how objects are stored in
//! `skein_model::custom`.

use std::sync::Arc;

use axum::http::{Method, StatusCode, header};
use serde_json::Value;
use skein_custom::{FieldSelector, ServedKind, WriteTarget};
use skein_kube::authorize::AccessRequest;
use skein_kube::resource;
use skein_kube::status::Status;

use super::backend::ApiRef;
use super::response::{ApiResponse, add_warnings, failure, json_response};
use super::state::ApiState;
use super::{access, read};
use crate::catalog;
use crate::custom_view::KindView;
use crate::request::{ApiRequest, BufferedRequest};
use crate::served::ServedResource;
use skein_kube::query::Query;

mod admit;
mod remove;
pub(crate) mod settle;
mod write;

/// A request about a custom kind.
struct CustomRequest<'a> {
    api: &'a Arc<ApiState>,
    request: &'a ApiRequest<'a>,
    view: KindView,
    /// Empty for all namespaces, or for a cluster-scoped kind.
    namespace: Arc<str>,
    /// Empty for a collection.
    name: Arc<str>,
    part: WriteTarget,
}

/// Answers a request, if its path is that of a custom kind.
///
/// # Errors
/// When the caller may not make it, or the verb failed.
pub(crate) async fn serve(
    api: &Arc<ApiState>,
    call: &BufferedRequest,
    parts: &[&str],
) -> Result<Option<ApiResponse>, Status> {
    let ["apis", group, version, rest @ ..] = parts else { return Ok(None) };
    let (namespace, plural, rest) = match rest {
        ["namespaces", namespace, plural, rest @ ..] => (*namespace, *plural, rest),
        [plural, rest @ ..] => ("", *plural, rest),
        [] => return Ok(None),
    };
    if resource::find(group, version, plural).is_some() {
        return Ok(None);
    }
    let Some(view) = catalog::now(api).await?.view(group, version, plural)? else { return Ok(None) };
    let (name, subresource, part) =
        object_and_part(&view.served, namespace, rest).ok_or_else(Status::no_such_resource)?;
    let query = Query::parse(call.uri.query())?;
    let accept = call.header(header::ACCEPT.as_str()).unwrap_or("");
    let api_request = ApiRequest { call, query, accept, fields: Ok(Default::default()), is_forced_apply: false };
    let fields = FieldSelector::parse(&view.served, api_request.query.get("fieldSelector").unwrap_or(""));
    let selected = fields.as_ref().ok().and_then(FieldSelector::name).unwrap_or("");
    let (verb, object_name) = match access::verb_of(&call.method) {
        verb if !name.is_empty() => (verb, name),
        "get" if api_request.query.flag("watch")? => ("watch", selected),
        "get" => ("list", selected),
        "delete" => ("deletecollection", ""),
        verb => (verb, ""),
    };
    let action = AccessRequest::Resource { verb, group, resource: plural, subresource, namespace, name: object_name };
    access::authorize(api, &call.caller.user, &action).await?;
    let request =
        CustomRequest { api, request: &api_request, view, namespace: namespace.into(), name: name.into(), part };
    let response = Box::pin(request.handle_request(verb)).await;
    let Some(warning) = &request.served().version().warning else { return response.map(Some) };
    let mut response = response.unwrap_or_else(|status| failure(&status));
    add_warnings(response.headers_mut(), [warning]);
    Ok(Some(response))
}

/// Reads what follows the plural in a path: the object's name, and the subresource.
fn object_and_part<'a>(
    served: &ServedKind,
    namespace: &str,
    rest: &[&'a str],
) -> Option<(&'a str, &'a str, WriteTarget)> {
    let is_in_scope = served.definition().namespaced != namespace.is_empty();
    match *rest {
        [] if is_in_scope || namespace.is_empty() => Some(("", "", WriteTarget::Whole)),
        _ if !is_in_scope => None,
        [name] => Some((name, "", WriteTarget::Whole)),
        [name, part @ "status"] if served.version().has_status => Some((name, part, WriteTarget::Status)),
        [name, part @ "scale"] if served.version().scale.is_some() => Some((name, part, WriteTarget::Scale)),
        _ => None,
    }
}

impl CustomRequest<'_> {
    fn served(&self) -> &ServedKind {
        &self.view.served
    }

    fn object(&self, name: &str) -> ApiRef {
        ApiRef { kind: self.view.kind(), namespace: self.namespace.clone(), name: name.into() }
    }

    fn scope(&self) -> Option<Arc<str>> {
        Some(self.namespace.clone()).filter(|namespace| !namespace.is_empty())
    }

    async fn handle_request(&self, verb: &str) -> Result<ApiResponse, Status> {
        let (api, request, resource) = (self.api, self.request, ServedResource::Custom(self.view.clone()));
        let is_in_scope = self.served().definition().namespaced != self.namespace.is_empty();
        let response = match (verb, self.name.is_empty()) {
            ("watch", _) => return read::watch(api, request, resource, self.scope()).await,
            ("list", _) => return read::list(api, request, resource, self.scope()).await,
            ("get", _) => return self.get(&resource).await,
            ("create", true) if is_in_scope => self.create().await?,
            ("update" | "patch", false) => self.change(request.call.method == Method::PATCH).await?,
            ("delete", _) if self.part == WriteTarget::Whole => self.delete_one().await?,
            ("deletecollection", _) if is_in_scope => return self.delete_selected(&resource).await,
            _ => return Err(Status::method_not_allowed(request.call.method.as_str())),
        };
        read::in_requested_form(request, response).await
    }

    async fn get(&self, served: &ServedResource) -> Result<ApiResponse, Status> {
        let rendered = self.api.backend.get(self.object(&self.name)).await?;
        let rendered = rendered.ok_or_else(|| self.served().not_found(&self.name))?;
        let object = self.view.show(self.api, &rendered).await?;
        if self.part == WriteTarget::Scale {
            return Ok(json_response(StatusCode::OK, &self.served().scale(&object)?));
        }
        read::one(self.request, served, &object, self.api.watch_cache.version_of(&rendered))
    }

    /// The response to a write.
    fn respond(&self, code: StatusCode, object: &Value, warnings: &[String]) -> Result<ApiResponse, Status> {
        let mut response = match self.part {
            WriteTarget::Scale => json_response(code, &self.served().scale_or_zero(object)?),
            WriteTarget::Whole | WriteTarget::Status => json_response(code, object),
        };
        if let Some(Ok(version)) = object["metadata"]["resourceVersion"].as_str().map(str::parse) {
            response.extensions_mut().insert(read::WrittenVersion(version));
        }
        add_warnings(response.headers_mut(), warnings);
        Ok(response)
    }
}
