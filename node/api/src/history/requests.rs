//! Gives each write its operation, and makes the requests of an undo as its caller.

use std::sync::{Arc, PoisonError};

use axum::http::{Method, header};
use http_body_util::BodyExt as _;
use serde_json::Value;
use skein_crdt_state::{Edit, Operation};
use skein_history::{Client, Session, is_recorded};
use skein_kube::status::Status;
use skein_model::request::{WriteOp, WriteRequest};

use crate::shell::{Call, Origin, Shell, now_ms};
use crate::{admit, routes};

/// The header by which kubectl, skein's commands and the page name a command.
const SESSION_HEADER: &str = "kubectl-session";

/// What an undo adds to the write of one of its requests.
#[derive(Debug, Clone)]
pub(super) struct Restoring {
    pub(super) session: Session,
    /// Hidden fields, which no request can carry.
    pub(super) notes: Vec<Edit>,
    /// The manager that the fields had, and how it wrote.
    pub(super) manager: (String, Operation),
}

tokio::task_local! {
    pub(super) static RESTORING: Restoring;
}

/// Adds its session to a write, if a person makes it.
pub(crate) fn attribute(shell: &Shell, call: &Call, request: &mut WriteRequest) {
    request.request_id.retain(|letter| letter != '\t');
    let session = match RESTORING.try_with(Restoring::clone) {
        Ok(Restoring { session, notes, manager }) => {
            if let WriteOp::Create { edits, .. } | WriteOp::Edit { edits, .. } = &mut request.op {
                edits.retain(|edit| notes.iter().all(|note| note.path != edit.path));
                edits.extend(notes);
            }
            (request.manager, request.operation) = manager;
            Some(session)
        }
        Err(_) if admit::is_own(call) || call.path().ends_with("/status") || call.path().is_empty() => None,
        Err(_) if !request.op.name().is_some_and(|name| is_recorded(name.kind())) => None,
        Err(_) => {
            let port = if let Origin::Network(from) = call.origin { Some(from.port()) } else { None };
            let agent = call.header(header::USER_AGENT.as_str()).unwrap_or("");
            let client = Client { user: &request.user, agent, header: call.header(SESSION_HEADER), port };
            shell.operations.lock().unwrap_or_else(PoisonError::into_inner).of(&shell.backend.me(), client, now_ms())
        }
    };
    request.request_id.extend(session.map(|session| format!("\t{session}")));
}

/// Makes another request as the caller, and returns the object that it answers with.
pub(super) async fn send(
    shell: &Arc<Shell>,
    call: &Call,
    method: Method,
    path: &str,
    body: &Value,
) -> Result<Value, Status> {
    let (head, body) = Box::pin(routes::serve(shell, call.another(method, path, body)?)).await?.into_parts();
    let bytes = body.collect().await.map_err(|error| Status::internal(&error.to_string()))?.to_bytes();
    let answer: Value = serde_json::from_slice(&bytes).map_err(|error| Status::internal(&error.to_string()))?;
    // A refusal that carries a warning comes as a response.
    let refusal = || Status::new(head.status.as_u16(), "Invalid", crate::dial::text(&answer["message"]).to_owned());
    if head.status.is_success() { Ok(answer) } else { Err(refusal()) }
}
