//! Requests that the daemon makes of its own API, so that they are validated and audited like a user's.

use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::http::{Request, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use skein_api::admit::OWN_REQUEST_HEADER;
use skein_api::shell::{Origin, Shell};

/// Sends a request as the field manager `manager`. A PATCH is a merge patch. The error is an HTTP status and its message.
pub(super) async fn send(
    api: &OnceLock<Arc<Shell>>,
    manager: &str,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Value, (u16, String)> {
    let shell = api.get().ok_or_else(|| (503, "the API has not started yet".to_owned()))?;
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header(header::USER_AGENT, manager);
    let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
    let request = request.header(header::CONTENT_TYPE, content_type).header(OWN_REQUEST_HEADER, "true").body(body);
    let request = request.map_err(|error| (400, error.to_string()))?;
    let (head, body) = Box::pin(shell.answer(Origin::Socket, None, request)).await.into_parts();
    let bytes = body.collect().await.map_err(|error| (500, error.to_string()))?.to_bytes();
    let answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if head.status.is_success() {
        return Ok(answer);
    }
    Err((head.status.as_u16(), answer["message"].as_str().unwrap_or("the API gave no reason").to_owned()))
}

/// Sets keys of the ConfigMap or Secret `name` in the collection `all`, and removes those that are `null`. It is created if need be.
pub(super) async fn set_data(api: &OnceLock<Arc<Shell>>, all: &str, name: &str, data: Value) -> Result<(), String> {
    let (path, patch) = (format!("{all}/{name}"), json!({"data": data}));
    let mut stored = send(api, name, "PATCH", &path, &patch).await;
    if matches!(stored, Err((404, _))) {
        stored = send(api, name, "POST", all, &json!({"metadata": {"name": name}})).await;
        if matches!(stored, Ok(_) | Err((409, _))) {
            stored = send(api, name, "PATCH", &path, &patch).await;
        }
    }
    stored.map(drop).map_err(|(_, message)| message)
}
