//! APIServices: groups that another server serves.
//!
//! 1. The API authenticates and authorizes a request, and names the user in headers. It proves that these are its own with a
//!    certificate for [`FRONT_PROXY_USER`], a name that no user can get. The server learns all that from the ConfigMap
//!    `kube-system/extension-apiserver-authentication`.
//! 2. Each peer asks each server for its resources in the background, so that discovery never waits for one.
//! 3. Only the leader writes the condition `Available`. A peer forwards whatever that says: it may be on the other side of
//!    a partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::outbound::{Connection, DialError, Tls, Trust};
use axum::http::{HeaderValue, Request, header};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skein_kube::authorize::{Action, User};
use skein_kube::discovery::Extra;
use skein_kube::query::{Query, decode_part};
use skein_kube::resource::API_SERVICES;
use skein_kube::status::Status;
use skein_kube::time::rfc3339;
use skein_values::extension::FRONT_PROXY_USER;
use skein_values::json::{elements, text};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::timeout;

use super::relay::{Relay, unreachable};
use super::verb_of;
use crate::access;
use crate::admit::configured::{self, is_built_in};
use crate::backend::Stopped;
use crate::dial::{self, ServicePort, Unanswered};
use crate::response::ApiResponse;
use crate::state::{ApiState, Call, now_ms};
use crate::writer::{Address, Writer};

/// How often each server is asked for its resources, and how long it may take.
const PROBE_EVERY: Duration = Duration::from_secs(10);
const PROBE_WAIT: Duration = Duration::from_secs(5);
/// How long the certificate of one connection is valid, in seconds.
const CERTIFICATE_S: u64 = 3600;

/// The resources of the servers that have last answered, by the names of their APIServices.
pub(crate) type Discovered = Mutex<BTreeMap<String, Vec<Value>>>;

fn is_remote(api_service: &Value) -> bool {
    api_service["spec"]["service"].is_object() && !is_built_in(text(&api_service["spec"]["group"]))
}

/// The versions of groups that other servers serve, for discovery, with the preferred ones first.
///
/// # Errors
/// When the daemon stops.
pub async fn groups(api: &ApiState) -> Result<Vec<Extra>, Stopped> {
    let configured = configured::now(api).await?;
    let mut all: Vec<&Value> = configured.api_services.iter().map(|one| &**one).filter(|one| is_remote(one)).collect();
    all.sort_by_key(|one| std::cmp::Reverse(one["spec"]["versionPriority"].as_i64()));
    let discovered = api.discovered.lock();
    let extra = |one: &Value| {
        let resources = discovered.get(text(&one["metadata"]["name"]));
        Extra {
            group: text(&one["spec"]["group"]).to_owned(),
            version: text(&one["spec"]["version"]).to_owned(),
            resources: resources.into_iter().flatten().cloned().collect(),
            stale: resources.is_none(),
        }
    };
    Ok(all.into_iter().map(extra).collect())
}

/// Answers a request below the group and version of an APIService; `None` for all others.
pub(super) async fn serve(api: &Arc<ApiState>, call: &Call) -> Result<Option<ApiResponse>, Status> {
    let Some((group, rest)) = call.path().strip_prefix("/apis/").and_then(|rest| rest.split_once('/')) else {
        return Ok(None);
    };
    let version = rest.split_once('/').map_or(rest, |(version, _)| version);
    let configured = configured::now(api).await?;
    for one in &configured.api_services {
        if text(&one["spec"]["group"]) == group && text(&one["spec"]["version"]) == version && is_remote(one) {
            return forward(api, call, &one["spec"]).await.map(Some);
        }
    }
    Ok(None)
}

fn forward<'a>(api: &'a Arc<ApiState>, call: &'a Call, spec: &'a Value) -> BoxFuture<'a, Result<ApiResponse, Status>> {
    Box::pin(async move {
        let parts = call.path().split('/').skip(4).map(decode_part).collect::<Result<Vec<String>, Status>>()?;
        let watches = Query::parse(call.uri.query())?.flag("watch")?;
        let action = action_of(call, text(&spec["group"]), &parts, watches);
        access::permit(api, &call.caller.user, &action).await?;
        let relay = Relay::begin(api, call)?;
        let (connection, host) = connect(api, spec).await.map_err(unreachable)?;
        let mut request = relay.request(&host, call.uri.path_and_query().map_or("/", |whole| whole.as_str()))?;
        name_user(&mut request, &call.caller.user).map_err(unreachable)?;
        relay.send(connection, request, None).await
    })
}

/// What RBAC is asked, from the parts of the path after the version.
fn action_of<'a>(call: &'a Call, group: &'a str, parts: &'a [String], watches: bool) -> Action<'a> {
    let (namespace, parts) = match parts {
        [word, namespace, rest @ ..] if word == "namespaces" && !rest.is_empty() => (namespace.as_str(), rest),
        [] => return access::path_action(&call.method, call.path()),
        _ => ("", parts),
    };
    let [resource, name, subresource] = [0, 1, 2].map(|place: usize| parts.get(place).map_or("", String::as_str));
    let verb = match (verb_of(&call.method), name) {
        ("get", "") if watches => "watch",
        ("get", "") => "list",
        ("delete", "") => "deletecollection",
        (verb, _) => verb,
    };
    Action::Resource { verb, group, resource, subresource, namespace, name }
}

fn name_user(request: &mut Request<Bytes>, user: &User) -> Result<(), header::InvalidHeaderValue> {
    request.headers_mut().insert("x-remote-user", HeaderValue::from_bytes(user.name.as_bytes())?);
    for group in &user.groups {
        request.headers_mut().append("x-remote-group", HeaderValue::from_bytes(group.as_bytes())?);
    }
    Ok(())
}

/// A connection that has shown the API's certificate, and the `Host` to ask for.
async fn connect(api: &ApiState, spec: &Value) -> Result<(Connection, String), Unanswered> {
    let service = ServicePort::of(&spec["service"]);
    let connection = service.connect(api).await?;
    let own = skein_pki::client::issue(&api.identity.secrets(), FRONT_PROXY_USER, None, now_ms() / 1000, CERTIFICATE_S)
        .map_err(|error| DialError::Certificates(error.to_string()))?;
    let bundle = dial::bundle(spec)?;
    let trust = if spec["insecureSkipTLSVerify"] == true { Trust::Anyone } else { Trust::Bundle(&bundle) };
    let (tls, host) = (Tls::new(trust, Some((own.certificate.as_str(), own.key.as_str())))?, service.host());
    Ok((tls.secure(&host, connection).await?, host))
}

/// Keeps the servers' resources and conditions up to date, for as long as the daemon runs.
pub(crate) fn follow(api: Arc<ApiState>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = api.backend.changes();
        while probe_all(&api).await.is_ok() {
            let changed = async {
                loop {
                    match changes.recv().await {
                        Ok(batch) if batch.iter().any(|one| one.object.kind.as_str() == API_SERVICES.stored_kind) => {
                            break;
                        }
                        Ok(_) | Err(RecvError::Lagged(_)) => {}
                        Err(RecvError::Closed) => std::future::pending::<()>().await,
                    }
                }
            };
            // Either is a reason to look again.
            let _ = timeout(PROBE_EVERY, changed).await;
        }
    })
}

async fn probe_all(api: &Arc<ApiState>) -> Result<(), Stopped> {
    let configured = configured::now(api).await?;
    let mut probes = Vec::new();
    for one in &configured.api_services {
        probes.push(timeout(PROBE_WAIT, probe(api, one)));
    }
    let (mut discovered, mut conditions) = (BTreeMap::new(), Vec::new());
    for (one, found) in configured.api_services.iter().zip(join_all(probes).await) {
        let (name, found) = (text(&one["metadata"]["name"]), found.unwrap_or(Err(Unanswered::Timeout)));
        conditions.extend(changed_condition(one, found.as_ref().err()).map(|condition| (name, condition)));
        discovered.extend(found.ok().map(|resources| (name.to_owned(), resources)));
    }
    *api.discovered.lock() = discovered;
    for (name, condition) in conditions {
        if api.backend.is_leader().await {
            write_condition(api, name, &condition).await;
        }
    }
    Ok(())
}

async fn probe(api: &ApiState, api_service: &Value) -> Result<Vec<Value>, Unanswered> {
    if !is_remote(api_service) {
        return Ok(Vec::new());
    }
    let spec = &api_service["spec"];
    let (connection, host) = connect(api, spec).await?;
    let request = Request::get(format!("/apis/{}/{}", text(&spec["group"]), text(&spec["version"])))
        .header(header::HOST, host)
        .header(header::ACCEPT, "application/json")
        .header("x-remote-user", "system:kube-aggregator")
        .header("x-remote-group", "system:masters")
        .body(Bytes::new())
        .map_err(|error| Unanswered::Malformed(error.to_string()))?;
    let list = dial::json_of(connection, request).await?;
    Ok(elements(&list["resources"]).filter(|row| row["name"].is_string()).cloned().collect())
}

/// The condition `Available`, if its reason is not the one that is shown.
fn changed_condition(api_service: &Value, failure: Option<&Unanswered>) -> Option<Value> {
    let reason = match failure {
        None if is_remote(api_service) => "Passed",
        None => "Local",
        Some(Unanswered::NoService(_)) => "ServiceNotFound",
        Some(Unanswered::NoPort(..)) => "ServicePortError",
        Some(Unanswered::NoEndpoints(_)) => "MissingEndpoints",
        Some(_) => "FailedDiscoveryCheck",
    };
    let is_shown = |one: &Value| one["type"] == "Available" && one["reason"] == reason;
    let (status, message) =
        failure.map_or_else(|| ("True", "all checks passed".to_owned()), |why| ("False", why.to_string()));
    (!elements(&api_service["status"]["conditions"]).any(is_shown)).then(|| {
        let since = rfc3339(now_ms());
        json!({"type": "Available", "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
    })
}

/// A failure is logged, and tried again after the next probe.
async fn write_condition(api: &Arc<ApiState>, name: &str, condition: &Value) {
    let address = Address::of(&API_SERVICES, "").named(name).status();
    if let Err(error) =
        Writer::daemon(api, "skein").patch(&address, &json!({"status": {"conditions": [condition]}})).await
    {
        tracing::warn!(api_service = name, %error, "the condition of an APIService could not be written");
    }
}
