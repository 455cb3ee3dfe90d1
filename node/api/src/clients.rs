//! Client enrollment by token: creates the requested user, a role binding and a kubeconfig. The caller has validated
//! the token.

use std::sync::Arc;
use std::time::Instant;

use axum::http::{HeaderMap, Method, Uri};
use bytes::Bytes;
use skein_gossip::NodeId;
use skein_kube::resource::{CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS};
use skein_kube::status::Status;
use skein_users::binding_name;
use skein_users::invited::Invited;

use super::access::Caller;
use super::access::authenticate::{ROOT, master};
use super::access::credential::Credential;
use super::audit::Entry;
use super::shell::{Call, Origin, Shell};
use super::users::{UserRequest, bind, check_new_user, issue, unbind};

/// Checks that a user name is valid and not yet in any binding, whose permissions the new client would inherit.
///
/// # Errors
/// When not, or the daemon stops.
pub async fn check(shell: &Shell, user: &str) -> Result<(), Status> {
    check_new_user(user)?;
    check_that_nobody_has(shell, user, None).await
}

/// Whether a token with this grant is for one user, so that the name which its client asks for does not count.
#[must_use]
pub fn is_personal(grant: &str) -> bool {
    Invited::of_grant(grant).is_some()
}

/// Checks that no binding names this user, except for the given cluster binding.
async fn check_that_nobody_has(shell: &Shell, user: &str, own: Option<&str>) -> Result<(), Status> {
    for (resource, own) in [(&CLUSTER_ROLE_BINDINGS, own), (&ROLE_BINDINGS, None)] {
        for binding in shell.backend.list(resource.kind(), None).await? {
            let subjects = binding.value["subjects"].as_array().into_iter().flatten();
            let mut users = subjects.filter(|subject| subject["kind"] == "User");
            let is_own = own.is_some_and(|own| binding.value["metadata"]["name"] == own);
            if !is_own && users.any(|subject| subject["name"] == user) {
                return Err(taken(user));
            }
        }
    }
    Ok(())
}

fn taken(user: &str) -> Status {
    let message = format!("the user {user:?} already has a role binding; choose another name with --user");
    Status::bad_request(message)
}

/// A client that asks to enroll.
#[derive(Debug, Clone, Copy)]
pub struct Enrollee<'a> {
    /// Its node id.
    pub node: NodeId,
    /// Its token's id, as in `skein token list`.
    pub token: &'a str,
    /// The requested user name.
    pub user: &'a str,
}

/// Binds a role to the user and returns a kubeconfig. Grants nothing if the name was taken since the check. The
/// enrollment is audited.
///
/// # Errors
/// When there is no such role, the binding could not be written, or somebody else has the name.
pub async fn admit(shell: &Arc<Shell>, enrollee: Enrollee<'_>, role: &str) -> Result<String, Status> {
    let invited = Invited::of_grant(role);
    let (user, role) = invited.as_ref().map_or((enrollee.user, role), |invited| (&invited.name, "-"));
    let (began, entry) = (Instant::now(), Entry::of_client(enrollee.node, enrollee.token, user, role));
    let made = match invited.clone() {
        Some(invited) => welcome(shell, invited).await,
        None => give(shell, enrollee, role).await,
    };
    if let Some(audit) = shell.audit.get() {
        audit.write(entry.end(made.as_ref().map_or_else(|status| status.code, |_| 201), began.elapsed()));
    }
    made
}

async fn welcome(shell: &Arc<Shell>, invited: Invited) -> Result<String, Status> {
    if shell.known.now(&*shell.backend).await?.revoked.covers(&invited.name, invited.made_s) {
        return Err(Status::new(403, "Forbidden", format!("the access of {} was ended since", invited.name)));
    }
    issue(shell, &UserRequest::of(invited)).await
}

async fn give(shell: &Arc<Shell>, Enrollee { node, user, .. }: Enrollee<'_>, role: &str) -> Result<String, Status> {
    let request = UserRequest::with_role(user, role);
    let call = Call {
        method: Method::POST,
        uri: Uri::from_static("/skein/v1/users"),
        headers: HeaderMap::new(),
        body: Bytes::new(),
        origin: Origin::Peer(node),
        caller: Caller::of(master(ROOT)),
        credential: Arc::new(Credential::Socket),
        upgrade: None,
    };
    if !bind(shell, &call, &request).await? {
        return Err(taken(user));
    }
    if let Err(status) = check_that_nobody_has(shell, user, Some(&binding_name(user, role))).await {
        // The binding would grant the role to the other user of that name.
        unbind(shell, &call, &request).await?;
        return Err(status);
    }
    issue(shell, &request).await
}
