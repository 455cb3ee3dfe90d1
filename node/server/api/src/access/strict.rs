//! Serves strict ServiceAccounts: rejects them without a majority, and has a majority decide their writes. The rules are in
//! [`skein_model::consistency`].

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use skein_kube::authorize::{RequestUser, account_of};
use skein_kube::resource::{PODS, SERVICE_ACCOUNTS};
use skein_kube::status::{FieldError, Status};
use skein_model::consistency::{self, ANNOTATION, AccountConsistency, Consistency, LOCAL, MAJORITY};
use skein_model::request::{Durability, WriteError, WriteOp, WriteRequest};

use super::credential::RECHECK_INTERVAL;
use crate::backend::ApiRef;
use crate::caller::PresentedCredential;
use crate::request::{ApiRequest, BufferedRequest, RequestTarget};
use crate::response::rejected_otherwise;
use crate::state::ApiState;

/// How often a strict account's watch checks that this node still has a majority.
const STRICT_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often an account's record is written for one lock: a create, and an edit if that has lost a race.
const MAX_RECORD_ATTEMPTS: usize = 2;

async fn for_user(api: &ApiState, user: &RequestUser) -> Result<AccountConsistency, Status> {
    match account_of(&user.name) {
        Some((namespace, name)) => Ok(api.backend.consistency(namespace.into(), name.into()).await?),
        None => Ok(AccountConsistency::default()),
    }
}

/// Rejects the request of a strict account at a node without a majority.
///
/// # Errors
/// 503.
pub(crate) async fn check(api: &ApiState, user: &RequestUser) -> Result<(), Status> {
    if !for_user(api, user).await?.is_rejected {
        return Ok(());
    }
    let message = format!(
        "this node cannot reach a majority of the cluster, and {} is strict, so it is not served here until then; see: skein status",
        user.name
    );
    Err(Status::unavailable(message, 1))
}

/// Waits until this node rejects a user, which is never for one that is no account.
pub(crate) async fn until_rejected(api: Arc<ApiState>, user: RequestUser) {
    if account_of(&user.name).is_none() {
        return std::future::pending().await;
    }
    // An error means that the daemon stops.
    while let Ok(AccountConsistency { consistency, is_rejected: false, .. }) = for_user(&api, &user).await {
        let is_strict = consistency == Consistency::Strict;
        tokio::time::sleep(if is_strict { STRICT_RECHECK_INTERVAL } else { RECHECK_INTERVAL }).await;
    }
}

/// Has a majority decide a conditional write or a create, if its account is strict or becomes so by it.
///
/// # Errors
/// When it could not be recorded that the account is strict.
pub(crate) async fn apply_to(api: &ApiState, request: &ApiRequest<'_>, write: &mut WriteRequest) -> Result<(), Status> {
    if write.op.if_heads().is_none() && !matches!(write.op, WriteOp::Create { .. }) {
        return Ok(());
    }
    let call = request.call;
    let account = for_user(api, &call.caller.user).await?;
    let is_lock = consistency::is_lock_write(&write.op) && !request.is_forced_apply;
    // A person who impersonates an account does not make it strict.
    let takes_lock = is_lock && account.stateful_lock_record.is_some() && call.caller.by.is_none();
    if takes_lock || account.consistency != Consistency::Local {
        write.durability = Durability::Strict;
    }
    if takes_lock { Box::pin(record_lock(api, call, write)).await } else { Ok(()) }
}

/// Records that an account has taken a lock, unless its record says so already.
async fn record_lock(api: &ApiState, call: &BufferedRequest, lock: &WriteRequest) -> Result<(), Status> {
    let is_stateful = is_by_stateful_pod(api, call).await?;
    for _ in 0..MAX_RECORD_ATTEMPTS {
        let account = for_user(api, &call.caller.user).await?;
        let Some(op) = (if is_stateful { account.stateful_lock_record } else { account.lock_record }) else { break };
        let (user, request_id) = ("system:node".to_owned(), String::new());
        let record = WriteRequest { op, durability: Durability::One, user, request_id, ..lock.clone() };
        match api.backend.write(record).await? {
            Ok(_) => {
                let account = &call.caller.user.name;
                tracing::info!(account, is_stateful, "an account takes a lock, and is strict from now on");
                break;
            }
            // Another pod has created the record, and may not be stateful.
            Err(WriteError::AlreadyExists(_)) => {}
            Err(error) => return Err(rejected_otherwise(&error)),
        }
    }
    Ok(())
}

async fn is_by_stateful_pod(api: &ApiState, call: &BufferedRequest) -> Result<bool, Status> {
    let PresentedCredential::Token(claims, _) = &*call.credential else { return Ok(false) };
    let Some((account, pod)) = claims.account.as_ref().and_then(|account| Some((account, account.pod.as_ref()?)))
    else {
        return Ok(false);
    };
    let pod =
        ApiRef { kind: PODS.kind(), namespace: account.namespace.as_str().into(), name: pod.name.as_str().into() };
    Ok(api.backend.get(pod).await?.is_some_and(|pod| consistency::is_stateful(&pod.value)))
}

/// Checks the annotation of an account that is written. Returns a warning if it has no effect.
///
/// # Errors
/// 422 for a value that means nothing.
pub(crate) fn admit(target: &RequestTarget, object: &Value) -> Result<Option<String>, Status> {
    let value = &object["metadata"]["annotations"][ANNOTATION];
    if value.is_null() {
        return Ok(None);
    }
    if *target.resource != SERVICE_ACCOUNTS {
        return Ok(Some(format!("the annotation {ANNOTATION} has no effect here; put it on the pods' ServiceAccount")));
    }
    if value != MAJORITY && value != LOCAL {
        let reason = format!("must be \"{MAJORITY}\" or \"{LOCAL}\"");
        let problem = FieldError::invalid(format!("metadata.annotations[{ANNOTATION}]"), value, &reason);
        return Err(Status::invalid("", SERVICE_ACCOUNTS.kind_name, target.name(), &[problem]));
    }
    Ok(None)
}
