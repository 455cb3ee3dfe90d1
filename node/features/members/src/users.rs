//! User management: issuing a kubeconfig with a role, listing who has access, and revoking. The rules are in `skein-users`.
//!
//! If a Role and a ClusterRole have the same name, `--role` selects the Role.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use skein_api::access::authenticate::{ADMIN, ROOT};
use skein_api::backend::ApiRef;
use skein_api::http::{Method, StatusCode};
use skein_api::response::{ApiResponse, json_response, text_response};
use skein_api::state::{ApiState, BufferedRequest, now_ms};
use skein_api::writer::{ApiAddress, ApiWriter, SYSTEM_USER};
use skein_api::{access, write};
use skein_crdt_state::keyring::EpochId;
use skein_kube::authorize::{RequestUser, account_of};
use skein_kube::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, CONFIG_MAPS, NAMESPACES, ROLE_BINDINGS};
use skein_kube::status::Status;
use skein_kube::time::rfc3339;
use skein_pki::token::{MAX_TTL_S, TokenClaims};
use skein_pki::{ClientCredential, client};
use skein_users::binding_name;
use skein_users::credentials::{CredentialKind, CredentialRecord, CredentialRecords, RECORDS_NAME};
use skein_users::invited::InvitedUser;
use skein_users::list::{UserList, UserListInputs};
use skein_users::revocations::PHONE_PREFIX;
use skein_values::kind::{REVOKED_NAME, SYSTEM_NAMESPACE};

use crate::{deploy_namespace, higher_roles};

const USERS_PATH: &str = "/skein/v1/users";
/// The default lifetime of credentials, in seconds: thirty days.
const DEFAULT_TTL_S: u64 = 30 * 24 * 3600;
/// The longest name of a user or a group, in characters, and the most groups.
const MAX_NAME_CHARS: usize = 128;
const MAX_GROUPS: usize = 32;
/// The prefix of reserved names.
const RESERVED: &str = "system:";
const RBAC: &str = "rbac.authorization.k8s.io";

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct UserRequest {
    user: String,
    groups: Vec<String>,
    /// Empty: none is bound.
    role: String,
    /// Empty: the whole cluster.
    namespace: String,
    ttl_seconds: u64,
    certificate: bool,
    /// Whether only the role is set, and no credential is issued.
    role_only: bool,
    /// Whether the namespace is first prepared for a credential that deploys there.
    deploy: bool,
}

impl UserRequest {
    /// A user with a role in the whole cluster.
    pub(crate) fn with_role(user: &str, role: &str) -> Self {
        UserRequest { user: user.to_owned(), role: role.to_owned(), ..UserRequest::default() }
    }

    /// A user who has a namespace already.
    pub(crate) fn of(InvitedUser { name, ttl_seconds, .. }: InvitedUser) -> Self {
        UserRequest { user: name.clone(), namespace: name, ttl_seconds, ..UserRequest::default() }
    }
}

impl Default for UserRequest {
    fn default() -> Self {
        let text = String::new;
        UserRequest {
            user: text(),
            groups: Vec::new(),
            role: text(),
            namespace: text(),
            ttl_seconds: DEFAULT_TTL_S,
            certificate: false,
            role_only: false,
            deploy: false,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RevokeRequest {
    user: String,
}

/// Answers a request for a user's kubeconfig: sets the role, if one is named, and issues a credential.
///
/// # Errors
/// When a name cannot be, there is no such role, or the binding could not be written.
pub(crate) async fn create(api: &Arc<ApiState>, call: &BufferedRequest) -> Result<ApiResponse, Status> {
    let request: UserRequest = serde_json::from_slice(&call.body)
        .map_err(|error| Status::bad_request(format!("a user needs {{\"user\": NAME}}: {error}")))?;
    check_new_user(&request.user)?;
    for group in &request.groups {
        check_name("group", group)?;
    }
    if request.groups.len() > MAX_GROUPS {
        return Err(Status::bad_request(format!("more than {MAX_GROUPS} groups")));
    }
    if request.certificate && request.groups.len() > 1 {
        return Err(Status::bad_request("a certificate is made for one group at most; a token holds more"));
    }
    check_lifetime(request.ttl_seconds)?;
    if request.deploy {
        Box::pin(deploy_namespace::prepare(api, call, &request.namespace)).await?;
    }
    if !request.role.is_empty() {
        set_role(api, call, &request.user, &request.role, &request.namespace).await?;
    }
    if request.role_only {
        return Ok(text_response(StatusCode::OK, String::new()));
    }
    Ok(text_response(StatusCode::CREATED, issue(api, &request).await?))
}

/// Handles a request to revoke all of a user's credentials.
///
/// # Errors
/// When that could not be written.
pub(crate) async fn revoke(api: &Arc<ApiState>, call: &BufferedRequest) -> Result<ApiResponse, Status> {
    let request: RevokeRequest = serde_json::from_slice(&call.body)
        .map_err(|error| Status::bad_request(format!("a revocation needs {{\"user\": NAME}}: {error}")))?;
    check_name("user", &request.user)?;
    // A password is deleted, so that no change of the list of revocations can bring it back.
    if let Some(sessions) = access::browser::sessions(api)? {
        sessions.remove_user(&request.user).await?;
    }
    // A revocation belongs to its command's operation, so that an undo of that names it as final.
    let writer = ApiWriter::for_caller(api, call).in_command_of(call);
    let at = rfc3339(note_revocation(api, &writer, &request.user).await?);
    Ok(json_response(StatusCode::OK, &json!({"user": request.user, "revoked": at})))
}

/// Revokes a user or a phone, and returns when.
pub async fn note_revocation(api: &Arc<ApiState>, writer: &ApiWriter, name: &str) -> Result<u64, Status> {
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let at_ms = records(api).await?.revocation_time_ms(name, now_ms());
    note(writer, REVOKED_NAME, rbac.revoked.patch(name, at_ms)).await.map(|()| at_ms)
}

pub(crate) async fn list(api: &ApiState, call: &BufferedRequest) -> Result<ApiResponse, Status> {
    let mut list = all_users(api, &records(api).await?).await?;
    if let Some(sessions) = access::browser::sessions(api)? {
        list.add_passwords(&sessions.users_with_password().await?);
    }
    Ok(json_response(StatusCode::OK, &visible_to(api, &call.caller.user, list).await?))
}

/// The users that `user` may see, without their passwords.
///
/// # Errors
/// When the daemon stops.
pub async fn visible_users(
    api: &ApiState,
    user: &RequestUser,
    records: &CredentialRecords,
) -> Result<UserList, Status> {
    visible_to(api, user, all_users(api, records).await?).await
}

/// All users if `user` may get [`USERS_PATH`], and otherwise that user alone.
async fn visible_to(api: &ApiState, user: &RequestUser, list: UserList) -> Result<UserList, Status> {
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    if rbac.policy.allows(user, &access::path_action(&Method::GET, USERS_PATH)).is_some() {
        return Ok(list);
    }
    Ok(UserList { items: list.user(&user.name).cloned().into_iter().collect(), warnings: Vec::new() })
}

async fn all_users(api: &ApiState, records: &CredentialRecords) -> Result<UserList, Status> {
    let backend = &*api.backend;
    let rbac = api.rbac_cache.now(backend).await?;
    let mut bindings = backend.list(CLUSTER_ROLE_BINDINGS.kind(), None).await?;
    bindings.extend(backend.list(ROLE_BINDINGS.kind(), None).await?);
    let namespaces = backend.list(NAMESPACES.kind(), None).await?;
    let lapse_s = |epoch: &str| {
        let id = EpochId(hex::decode(epoch).ok()?.try_into().ok()?);
        Some((epoch.to_owned(), api.identity.lapse_ms(&id)? / 1000))
    };
    Ok(UserList::from_inputs(&UserListInputs {
        records,
        revoked: &rbac.revoked,
        lapses_s: records.epochs().filter_map(lapse_s).collect(),
        bindings: bindings.iter().map(|binding| &*binding.value).collect(),
        namespaces: namespaces.iter().map(|namespace| &*namespace.value).collect(),
        now_s: now_ms() / 1000,
    }))
}

pub async fn records(api: &ApiState) -> Result<CredentialRecords, Status> {
    let map = ApiRef { kind: CONFIG_MAPS.kind(), namespace: SYSTEM_NAMESPACE.into(), name: RECORDS_NAME.into() };
    Ok(api
        .backend
        .get(map)
        .await?
        .map_or_else(CredentialRecords::default, |map| CredentialRecords::from_map(&map.value)))
}

/// Notes a credential with these claims. The daemon writes it, so that no undo of the caller's takes it from the list.
pub async fn record(api: &Arc<ApiState>, id: &str, kind: CredentialKind, claims: &TokenClaims) -> Result<(), Status> {
    let record = CredentialRecord {
        user: claims.sub.clone(),
        groups: if kind.is_phone() { Vec::new() } else { claims.groups.clone() },
        kind,
        issued_s: claims.iat,
        expires_s: claims.exp,
        epoch: hex::encode(api.identity.epochs().current().0),
        used_s: None,
    };
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let patch = records(api).await?.patch(id, &record, &rbac.revoked, now_ms() / 1000);
    let patch = patch.map_err(|full| Status::new(403, "Forbidden", full.to_string()))?;
    note(&local_writer(api), RECORDS_NAME, patch).await
}

/// Writes skein's own records.
pub fn local_writer(api: &Arc<ApiState>) -> ApiWriter {
    ApiWriter::system(api, SYSTEM_USER).exempt()
}

/// Patches the data of one of skein's own ConfigMaps, which may not exist yet.
pub(crate) async fn note(writer: &ApiWriter, name: &str, data: Map<String, Value>) -> Result<(), Status> {
    let maps = ApiAddress::from_resource(&CONFIG_MAPS, SYSTEM_NAMESPACE);
    let patch = json!({"data": data});
    match writer.patch(&maps.named(name), &patch).await {
        Err(status) if status.code == 404 => {}
        patched => return patched.map(drop),
    }
    match writer.create(&maps, &json!({"metadata": {"name": name}, "data": data})).await {
        Err(status) if status.code == 409 => writer.patch(&maps.named(name), &patch).await.map(drop),
        created => created.map(drop),
    }
}

pub(crate) async fn issue(api: &Arc<ApiState>, request: &UserRequest) -> Result<String, Status> {
    let now_s = api.rbac_cache.now(&*api.backend).await?.revoked.issue_time_s(&request.user, now_ms() / 1000);
    let claims = TokenClaims::from_user(&request.user, request.groups.clone(), now_s, request.ttl_seconds);
    let kind = if request.certificate { CredentialKind::Certificate } else { CredentialKind::Token };
    Box::pin(record(api, &hex::encode(write::random_bytes::<8>()?), kind, &claims)).await?;
    let cluster = api.kubeconfig_cluster().await?;
    let secrets = api.identity.secrets();
    let failed = |error: String| Status::new(500, "InternalError", error);
    let write = |credential: &ClientCredential<'_>| cluster.kubeconfig(&request.user, credential, &request.namespace);
    if request.certificate {
        let group = request.groups.first().map(String::as_str);
        let issued = client::issue(&secrets, &request.user, group, now_s, request.ttl_seconds);
        return Ok(write(&ClientCredential::Certificate(&issued.map_err(|error| failed(error.to_string()))?)));
    }
    let token = api.identity.tokens().sign(claims);
    let token = token.map_err(|error| failed(format!("no randomness from the operating system: {error}")))?;
    Ok(write(&ClientCredential::Token(&token)))
}

/// Returns the kind of the role with this name, or 404.
async fn check_role(api: &ApiState, role: &str, namespace: &str) -> Result<&'static str, Status> {
    let rbac = api.rbac_cache.now(&*api.backend).await?;
    let has = |kind: &&str| rbac.policy.referred(&json!({"kind": kind, "name": role}), namespace).is_some();
    // A role of the namespace's own is meant before one of the cluster that has its name.
    let kinds = if namespace.is_empty() { &["ClusterRole"][..] } else { &["Role", "ClusterRole"] };
    kinds.iter().copied().find(has).ok_or_else(|| Status::not_found(&CLUSTER_ROLES, role))
}

/// Checks that a user's role can be set in a namespace, or cluster-wide if that is empty. Returns the bindings that it would replace.
pub async fn check_binding(api: &ApiState, user: &str, role: &str, namespace: &str) -> Result<Vec<ApiAddress>, Status> {
    let object = ApiRef { kind: NAMESPACES.kind(), namespace: "".into(), name: namespace.into() };
    if !namespace.is_empty() && api.backend.get(object).await?.is_none() {
        return Err(Status::not_found(&NAMESPACES, namespace));
    }
    let role_ref = json!({"kind": check_role(api, role, namespace).await?, "name": role});
    higher_roles::bindings(api, user, &role_ref, namespace).await
}

/// Binds a role to a user, in a namespace or cluster-wide. `false` if the binding already exists.
pub(crate) async fn bind(api: &Arc<ApiState>, writer: &ApiWriter, request: &UserRequest) -> Result<bool, Status> {
    let (role, namespace) = (request.role.as_str(), request.namespace.as_str());
    let kind = check_role(api, role, namespace).await?;
    let bindings = ApiAddress::from_resource(
        if namespace.is_empty() { &CLUSTER_ROLE_BINDINGS } else { &ROLE_BINDINGS },
        namespace,
    );
    let name = binding_name(&request.user, role);
    let desired = json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": kind, "name": role},
        "subjects": [{"apiGroup": RBAC, "kind": "User", "name": request.user}],
    });
    match writer.create(&bindings, &desired).await {
        Err(status) if status.reason == "AlreadyExists" => {
            is_bound(api, &desired, namespace, status).await.map(|()| false)
        }
        other => other.map(|_| true),
    }
}

/// Gives a user a role in place of any higher one, on behalf of the caller. An empty namespace stands for the whole cluster.
pub async fn set_role(
    api: &Arc<ApiState>,
    call: &BufferedRequest,
    user: &str,
    role: &str,
    namespace: &str,
) -> Result<(), Status> {
    let writer = ApiWriter::for_caller(api, call).in_command_of(call);
    let higher = check_binding(api, user, role, namespace).await?;
    let request = UserRequest { namespace: namespace.to_owned(), ..UserRequest::with_role(user, role) };
    bind(api, &writer, &request).await?;
    for binding in higher {
        writer.delete(&binding, &json!({})).await?;
    }
    Ok(())
}

/// Takes a role in the whole cluster from a user that was bound to it here.
pub(crate) async fn unbind(writer: &ApiWriter, request: &UserRequest) -> Result<(), Status> {
    let name = binding_name(&request.user, &request.role);
    writer.delete(&ApiAddress::from_resource(&CLUSTER_ROLE_BINDINGS, "").named(&name), &json!({})).await.map(drop)
}

/// Whether the existing binding of that name matches the wanted one.
async fn is_bound(api: &ApiState, desired: &Value, namespace: &str, taken: Status) -> Result<(), Status> {
    let resource = if namespace.is_empty() { &CLUSTER_ROLE_BINDINGS } else { &ROLE_BINDINGS };
    let name = desired["metadata"]["name"].as_str().unwrap_or_default().into();
    let object = ApiRef { kind: resource.kind(), namespace: namespace.into(), name };
    let rendered = api.backend.get(object).await?;
    let same = |field: &str| rendered.as_ref().is_some_and(|rendered| rendered.value[field] == desired[field]);
    if same("roleRef") && same("subjects") { Ok(()) } else { Err(taken) }
}

/// Validates a new user's name. The names of the administrator and the socket's user are reserved, or the audit log
/// would misattribute requests.
pub fn check_new_user(name: &str) -> Result<(), Status> {
    check_name("user", name)?;
    if [ADMIN, ROOT].contains(&name) {
        return Err(Status::bad_request(format!("the user name {name:?} is reserved for the administrator")));
    } else if name.starts_with(PHONE_PREFIX) {
        return Err(Status::bad_request(format!("names that begin with {PHONE_PREFIX} are those of phones")));
    }
    Ok(())
}

pub(crate) fn check_lifetime(seconds: u64) -> Result<(), Status> {
    if !(1..=MAX_TTL_S).contains(&seconds) {
        return Err(Status::bad_request(format!("expires: {seconds} s is not between 1 s and {MAX_TTL_S} s (a year)")));
    }
    Ok(())
}

fn check_name(description: &str, name: &str) -> Result<(), Status> {
    let wrong = |reason: &str| Err(Status::bad_request(format!("the {description} {name:?} cannot be: {reason}")));
    if name.is_empty() || name.chars().count() > MAX_NAME_CHARS {
        return wrong(&format!("a name has 1 to {MAX_NAME_CHARS} characters"));
    }
    if name.chars().any(char::is_control) || name.trim() != name {
        return wrong("it has control characters, or blanks around it");
    }
    if name.starts_with(RESERVED) || account_of(name).is_some() {
        return wrong("names that begin with system: are Kubernetes' own");
    }
    Ok(())
}
