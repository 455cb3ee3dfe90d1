//! The admin endpoints under `/skein/v1/`, used by the CLI. Those that return secrets or end the node's membership are
//! served only on the Unix socket.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use skein_kube::resource::{self, CLUSTER_ROLES};
use skein_kube::status::Status;
use skein_model::request::LOST_STATE;
use skein_users::invited::Invited;
use tokio::io::AsyncWriteExt as _;
use tokio_util::io::ReaderStream;

use super::answer::{Answer, json_answer, set_content_type, text_answer};
use super::backend::{AdminError, TokenOptions, TokenRole};
use super::shell::{Call, Origin, Shell, now_ms};
use super::{access, overview, reachability, users};
use crate::stream_kind::StreamKind;
use skein_kube::query::Query;

/// The default and maximum number of uses of a join token.
const DEFAULT_USES: u32 = 1;
const MAX_USES: u32 = 10_000;
/// A join token's default and maximum lifetime, in seconds.
const DEFAULT_TTL_SECONDS: u64 = 3600;
const MAX_TTL_SECONDS: u64 = 365 * 24 * 3600;
/// The default and maximum grace period for credentials issued before a rotation, in seconds.
const DEFAULT_GRACE_SECONDS: u64 = 24 * 3600;
const MAX_GRACE_SECONDS: u64 = 365 * 24 * 3600;

/// The maximum number of uses of one invitation code.
const MAX_INVITED: u32 = 64;
/// An invitation's maximum lifetime, in seconds. The invitee is expected to be present.
const MAX_INVITATION_SECONDS: u64 = 24 * 3600;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct TokenRequest {
    uses: u32,
    ttl_seconds: u64,
    role: TokenRole,
    grant: Option<String>,
    call: Option<std::net::SocketAddr>,
    user: Option<Invited>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RevokeTokenRequest {
    id: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveRequest {
    peer: String,
    /// How long earlier credentials stay valid.
    #[serde(default)]
    grace_seconds: u64,
    /// Whether the keys stay as they are, which the removed node knows.
    #[serde(default)]
    keep_keys: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RotateRequest {
    #[serde(default = "default_grace")]
    grace_seconds: u64,
}

fn default_grace() -> u64 {
    DEFAULT_GRACE_SECONDS
}

impl Default for TokenRequest {
    fn default() -> Self {
        TokenRequest {
            uses: DEFAULT_USES,
            ttl_seconds: DEFAULT_TTL_SECONDS,
            role: TokenRole::default(),
            grant: None,
            call: None,
            user: None,
        }
    }
}

/// Answers a request below `/skein/`.
///
/// # Errors
/// When there is no such verb, it is not for the network, or it failed.
pub async fn serve(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let verb = call.path().strip_prefix("/skein/v1/").ok_or_else(Status::no_such_resource)?;
    if let Some(answer) = Box::pin(crate::history::serve(shell, call, verb)).await? {
        return Ok(answer);
    }
    if verb == "users" && call.method == Method::GET && shell.backend.has_state().await {
        return Box::pin(users::list(shell, call)).await;
    }
    let posted = matches!(
        verb,
        "backups" | "drills" | "revoke-token" | "leave" | "notify" | "remove" | "rotate" | "users" | "revoke"
    );
    let private = posted || matches!(verb, "tokens" | "invitations" | "kubeconfig");
    if private && call.origin != Origin::Socket {
        let message = format!("{verb} is answered on the node's own socket only (run skein on the node itself)");
        return Err(Status::new(403, "Forbidden", message));
    }
    let both = matches!(verb, "tokens" | "invitations") && call.method == Method::GET;
    let made = matches!(verb, "tokens" | "invitations") && !both;
    let expected = if posted || made { Method::POST } else { Method::GET };
    // These are filtered by their caller's rights.
    let is_open = matches!(verb, "status" | "drill" | "sync" | "graphs" | "outdated-images");
    if !(is_open || verb == "why" && may_get_explained(shell, call).await?) {
        access::permit(shell, &call.caller.user, &access::path_action(&call.method, call.path())).await?;
    }
    if call.method != expected {
        return Err(Status::new(405, "MethodNotAllowed", format!("{verb} takes {expected}, not {}", call.method)));
    }
    // Leaving has an answer of its own, and the administrator's kubeconfig comes from a file.
    if !matches!(verb, "leave" | "kubeconfig") && !shell.backend.has_state().await {
        return Err(Status::unavailable(LOST_STATE, 5));
    }
    match verb {
        "tokens" if both => Ok(json_answer(StatusCode::OK, &json!({"tokens": shell.backend.tokens().await?}))),
        "tokens" => {
            let ask = token_ask(shell, call, MAX_USES, MAX_TTL_SECONDS).await?;
            Ok(json_answer(StatusCode::CREATED, &json!({"token": shell.backend.create_token(ask).await?})))
        }
        "revoke-token" => revoke_token(shell, call).await,
        "invitations" if both => standing(shell, call).await,
        "invitations" => {
            let ask = token_ask(shell, call, MAX_INVITED, MAX_INVITATION_SECONDS).await?;
            Ok(json_answer(StatusCode::CREATED, &json!({"code": shell.backend.invite(ask).await?})))
        }
        "kubeconfig" => {
            let (secrets, authorities) = (shell.identity.secrets(), shell.identity.authorities(now_ms()));
            let text = secrets.kubeconfig(&shell.cluster, &(shell.server_url)(), &authorities);
            Ok(text_answer(StatusCode::OK, text))
        }
        "leave" => {
            let left_running = shell.backend.leave().await?;
            let answer = left_running.map_or_else(|| json!({}), |warning| json!({"warning": warning}));
            Ok(json_answer(StatusCode::OK, &answer))
        }
        "backups" => backup_job(shell, call).await,
        "notify" => Ok(json_answer(StatusCode::OK, &shell.backend.notify(shell.clone(), call.body.to_vec()).await?)),
        "remove" => remove(shell, call).await,
        "rotate" => rotate(shell, call).await,
        "users" => users::create(shell, call).await,
        "revoke" => users::revoke(shell, call).await,
        "peers" => Ok(json_answer(StatusCode::OK, &json!({"peers": shell.backend.peers().await?}))),
        "leader" => match shell.backend.leader().await? {
            Some(leader) => Ok(json_answer(StatusCode::OK, &leader)),
            None => Err(Status::unavailable("no leader is known now: an election is in progress", 1)),
        },
        "drill" => overview::forecasts(shell, call).await,
        "drills" => Ok(json_answer(StatusCode::OK, &shell.backend.drill(call.body.to_vec()).await?)),
        "devices" => devices(shell).await,
        "why" => why(shell, call).await,
        "status" => overview::serve(shell, call).await,
        "outdated-images" => crate::outdated::serve(shell, call).await,
        "sync" => crate::sync::serve(shell, call).await,
        "graphs" => crate::usage::graphs::serve(shell, call).await,
        "state-hash" => Ok(json_answer(StatusCode::OK, &json!({"hash": shell.backend.state_hash().await?}))),
        _ => Err(Status::no_such_resource()),
    }
}

async fn devices(shell: &Shell) -> Result<Answer, Status> {
    let mut rows = Vec::new();
    for (machine, device) in shell.backend.devices().await? {
        let mut row = json!(device);
        row["machine"] = machine.into();
        rows.push(row);
    }
    Ok(json_answer(StatusCode::OK, &json!({"devices": rows})))
}

/// Parses the options of a token or invitation and checks them against these limits.
async fn token_ask(shell: &Arc<Shell>, call: &Call, max_uses: u32, max_seconds: u64) -> Result<TokenOptions, Status> {
    let body: &[u8] = if call.body.is_empty() { b"{}" } else { &call.body };
    let request: TokenRequest = serde_json::from_slice(body).map_err(|error| {
        let form = r#"{"uses": N, "ttl_seconds": N, "role": "member", "observer" or "client"}"#;
        Status::bad_request(format!("a token needs {form}: {error}"))
    })?;
    if !(1..=max_uses).contains(&request.uses) {
        return Err(Status::bad_request(format!("uses: {} is not between 1 and {max_uses}", request.uses)));
    }
    if !(1..=max_seconds).contains(&request.ttl_seconds) {
        let longer =
            if max_seconds < MAX_TTL_SECONDS { "; for longer make a token: skein token create --ttl 2d" } else { "" };
        let message = format!("ttl: {} s is not between 1 s and {max_seconds} s{longer}", request.ttl_seconds);
        return Err(Status::bad_request(message));
    }
    if let Some(grant) = &request.grant {
        if request.role != TokenRole::Client {
            let message = format!("grant: only clients are given a role, not {}s", request.role.as_str());
            return Err(Status::bad_request(message));
        }
        let known = shell.known.now(&*shell.backend).await?;
        let role = json!({"kind": "ClusterRole", "name": grant});
        known.policy.referred(&role, "").ok_or_else(|| Status::not_found(&CLUSTER_ROLES, grant))?;
    }
    if request.call.is_some() && request.role == TokenRole::Client {
        return Err(Status::bad_request("call: a client listens nowhere, and so cannot be called".to_owned()));
    }
    let TokenRequest { uses, ttl_seconds, role, mut grant, call, user } = request;
    if let Some(invited) = user {
        if role != TokenRole::Client || grant.is_some() {
            return Err(Status::bad_request("user: only for the role client, and without a grant"));
        }
        users::check_new_user(&invited.name)?;
        users::check_lifetime(invited.ttl_seconds)?;
        let made_s = shell.known.now(&*shell.backend).await?.revoked.issue_time_s(&invited.name, now_ms() / 1000);
        grant = Some(Invited { made_s, ..invited }.to_string());
    }
    Ok(TokenOptions { uses, ttl: Duration::from_secs(ttl_seconds), role, grant, call })
}

/// Hands a request to the daemon and streams its progress, since a backup outlasts any request's time limit.
async fn backup_job(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let job = shell.backend.open_peer(shell.backend.me(), StreamKind::BackupJob.header().into()).await;
    let mut job = job.map_err(|error| Status::unavailable(error.to_string(), 1))?;
    if job.write_all(&call.body).await.is_err() || job.shutdown().await.is_err() {
        return Err(Status::unavailable("this node takes no more backups or restores now", 5));
    }
    let mut answer = Answer::new(Body::from_stream(ReaderStream::new(job)));
    set_content_type(&mut answer, "application/json");
    Ok(answer)
}

async fn revoke_token(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let request: RevokeTokenRequest = serde_json::from_slice(&call.body)
        .map_err(|_| Status::bad_request("a revocation needs {\"id\": ID}, as skein token list shows it"))?;
    let id = shell.backend.revoke_token(request.id).await?;
    Ok(json_answer(StatusCode::OK, &json!({"id": id})))
}

async fn standing(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let query = Query::parse(call.uri.query())?;
    let number = query.get("number").and_then(|number| number.parse().ok());
    let number = number.ok_or_else(|| Status::bad_request("number: an invitation's number is needed (?number=42)"))?;
    Ok(json_answer(StatusCode::OK, &json!({"invitation": shell.backend.invitation(number).await?})))
}

async fn remove(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let request: RemoveRequest = serde_json::from_slice(&call.body)
        .map_err(|error| Status::bad_request(format!("a removal needs {{\"peer\": NAME or ID}}: {error}")))?;
    let grace = grace(request.grace_seconds)?;
    let shell = shell.clone();
    // Spawned, so that a client disconnect cannot cancel it: until the rotation, the removed node knows the current
    // keys.
    let both = tokio::spawn(async move { remove_and_rotate(&shell, request, grace).await });
    both.await.unwrap_or_else(|error| Err(Status::new(500, "InternalError", error.to_string())))
}

/// Removes a node and rotates the keys. If an interrupted request already removed it, rotates unless that was done
/// since.
async fn remove_and_rotate(shell: &Shell, request: RemoveRequest, grace: Duration) -> Result<Answer, Status> {
    let mut removed = shell.backend.remove(request.peer).await?;
    if removed.again && (request.keep_keys || !removed.knows_keys) {
        let since = if removed.knows_keys { "" } else { ", and the keys were changed since" };
        return Err(AdminError(format!("{} was removed already{since}", removed.name)).into());
    }
    let rotated = if request.keep_keys { None } else { Some(shell.backend.rotate(grace).await) };
    let rotated = rotated.transpose().unwrap_or_else(|error| {
        // The removal succeeded, so the caller must learn that the node still knows the keys.
        removed
            .warnings
            .push(format!("the removed node still knows the cluster's keys: {error}; run skein rotate --grace 0s"));
        None
    });
    let mut answer = serde_json::to_value(&removed).unwrap_or_default();
    answer["rotated"] = json!(rotated);
    Ok(json_answer(StatusCode::OK, &answer))
}

async fn rotate(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let body: &[u8] = if call.body.is_empty() { b"{}" } else { &call.body };
    let request: RotateRequest = serde_json::from_slice(body)
        .map_err(|error| Status::bad_request(format!("a rotation needs {{\"grace_seconds\": N}}: {error}")))?;
    let rotated = shell.backend.rotate(grace(request.grace_seconds)?).await?;
    Ok(json_answer(StatusCode::CREATED, &rotated))
}

fn grace(seconds: u64) -> Result<Duration, Status> {
    if seconds > MAX_GRACE_SECONDS {
        let message = format!("grace: {seconds} s is not between 0 s and {MAX_GRACE_SECONDS} s (a year)");
        return Err(Status::bad_request(message));
    }
    Ok(Duration::from_secs(seconds))
}

/// The object that `why` is asked about.
fn explained(query: &Query) -> Option<&str> {
    query.get("object").or_else(|| query.get("pod")).filter(|object| !object.is_empty())
}

/// Whether the caller may read the object that it asks about. A question about a connection concerns other objects too.
async fn may_get_explained(shell: &Shell, call: &Call) -> Result<bool, Status> {
    let query = Query::parse(call.uri.query())?;
    let Some(object) = explained(&query).filter(|_| query.get("to").is_none()) else { return Ok(false) };
    let (kind, name) = object.split_once('/').unwrap_or(("pod", object));
    let Some(resource) = resource::called(kind) else { return Ok(false) };
    let namespace = if resource.namespaced { query.get("namespace").unwrap_or("default") } else { "" };
    let known = shell.known.now(&*shell.backend).await?;
    Ok(known.policy.allows(&call.caller.user, &access::on_object(resource, "get", namespace, name, None)).is_some())
}

async fn why(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    let query = Query::parse(call.uri.query())?;
    let object = explained(&query);
    let needs = "why needs the name of a pod, or KIND/NAME (?object=NAME&namespace=NAME)";
    let object = object.ok_or_else(|| Status::bad_request(needs))?;
    let namespace = query.get("namespace").unwrap_or("default");
    let lines = match query.get("to").filter(|to| !to.is_empty()) {
        Some(to) => reachability::way(shell, namespace, object, to).await?,
        None => shell.backend.why(namespace.to_owned(), object.to_owned()).await?,
    };
    let lines = crate::overview::visible_lines(shell, &call.caller.user, &lines).await?;
    Ok(json_answer(StatusCode::OK, &json!({"lines": lines})))
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Self {
        Status::new(422, "Invalid", error.to_string())
    }
}
