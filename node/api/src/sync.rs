//! `/skein/v1/sync`: waits until every member's disk has all that this node has.

use std::time::Duration;

use axum::http::StatusCode;
use skein_kube::status::Status;
pub use skein_wire::sync::{MAX_TIMEOUT_SECONDS, MemberSync, Synced};
use tokio::sync::Semaphore;

use crate::answer::{Answer, json_answer};
use crate::overview;
use crate::shell::{Call, Shell};
use skein_kube::query::Query;

/// How many requests may wait at once; further ones are refused. Each makes work for all members.
const MAX_WAITING: usize = 8;

/// Answers those who may see the status.
pub(crate) async fn serve(shell: &Shell, call: &Call) -> Result<Answer, Status> {
    static WAITING: Semaphore = Semaphore::const_new(MAX_WAITING);
    overview::permit(shell, &call.caller.user).await?;
    let seconds = Query::parse(call.uri.query())?.number("timeoutSeconds")?.unwrap_or(MAX_TIMEOUT_SECONDS);
    if !(1..=MAX_TIMEOUT_SECONDS).contains(&seconds) {
        let message = format!("timeoutSeconds: {seconds} is not between 1 and {MAX_TIMEOUT_SECONDS}");
        return Err(Status::bad_request(message));
    }
    let _turn = WAITING.try_acquire().map_err(|_| Status::unavailable("too many syncs are waiting on this node", 1))?;
    let members = shell.backend.sync(Duration::from_secs(seconds)).await?;
    Ok(json_answer(StatusCode::OK, &Synced { synced: members.iter().all(|member| member.synced), members }))
}
