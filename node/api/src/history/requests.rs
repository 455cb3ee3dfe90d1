//! Gives each write its operation, and makes the requests of an undo as its caller.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};

use axum::http::{Method, header};
use http_body_util::BodyExt as _;
use serde_json::Value;
use skein_crdt_state::{Edit, Operation};
use skein_history::{Client, Session, is_recorded};
use skein_images::Author;
use skein_kube::status::Status;
use skein_model::request::{WriteOp, WriteRequest};

use crate::shell::{Call, Origin, Shell, now_ms};
use crate::{admit, routes};

/// The header by which kubectl, skein's commands and the page name a command.
pub(crate) const SESSION_HEADER: &str = "kubectl-session";

/// What an undo adds to the write of one of its requests.
#[derive(Debug, Clone)]
pub(super) struct Restoring {
    /// `None`: the write is no part of the operation.
    pub(super) session: Option<Session>,
    /// Hidden fields, which no request can carry.
    pub(super) notes: Vec<Edit>,
    /// The manager that the fields had, and how it wrote.
    pub(super) manager: (String, Operation),
}

tokio::task_local! {
    pub(super) static RESTORING: Restoring;
    static AUTHOR: Author;
    static NOTES: Vec<Edit>;
}

/// Makes the daemon's own requests within `work` writes of a user, and of that user's operation. They must be made by the same task.
pub async fn on_behalf_of<T>(author: Author, work: impl Future<Output = T>) -> T {
    AUTHOR.scope(author, work).await
}

/// Adds hidden fields, which no request can carry, to the writes that are made [on behalf of](on_behalf_of) a user within `work`.
pub async fn with_notes<T>(notes: Vec<Edit>, work: impl Future<Output = T>) -> T {
    NOTES.scope(notes, work).await
}

/// Whether this task carries out an undo.
pub(crate) fn is_restoring() -> bool {
    RESTORING.try_with(|_| ()).is_ok()
}

/// Makes a write one of a user, and of that user's operation.
pub fn sign(shell: &Shell, author: &Author, request: &mut WriteRequest) {
    let Author { user, agent, session } = author;
    request.user.clone_from(user);
    let client = Client { user, agent, header: session.as_deref(), computer: None, connection: None };
    let session = session_of(shell, client);
    request.request_id.extend(session.map(|session| format!("\t{session}")));
}

/// Ends the operation that lasts as long as a client's connection, if there is one.
pub(crate) fn end_connection(shell: &Shell, from: SocketAddr) {
    shell.operations.lock().unwrap_or_else(PoisonError::into_inner).end_connection(from);
}

fn session_of(shell: &Shell, client: Client<'_>) -> Option<Session> {
    shell.operations.lock().unwrap_or_else(PoisonError::into_inner).of(&shell.backend.me(), client, now_ms())
}

/// What stands for the caller's computer. That of a node is the same over its socket, on loopback and at its address.
pub(super) fn computer_of(shell: &Shell, call: &Call) -> String {
    let address = match call.origin {
        Origin::Network(from) if !from.ip().to_canonical().is_loopback() => from.ip().to_canonical().to_string(),
        _ => {
            let url = (shell.server_url)();
            let own = url.trim_start_matches("https://").parse::<SocketAddr>();
            own.map_or(url, |own| own.ip().to_string())
        }
    };
    Session::computer_at(&address)
}

/// Adds its session to a write, if a person makes it.
pub(crate) fn attribute(shell: &Shell, call: &Call, request: &mut WriteRequest) {
    request.request_id.retain(|letter| letter != '\t');
    if let Ok(author) = AUTHOR.try_with(Author::clone) {
        if let Ok(notes) = NOTES.try_with(Vec::clone)
            && let WriteOp::Create { edits, .. } | WriteOp::Edit { edits, .. } = &mut request.op
        {
            edits.extend(notes);
        }
        return sign(shell, &author, request);
    }
    let session = match RESTORING.try_with(Restoring::clone) {
        Ok(Restoring { session, notes, manager }) => {
            if let WriteOp::Create { edits, .. } | WriteOp::Edit { edits, .. } = &mut request.op {
                edits.retain(|edit| notes.iter().all(|note| note.path != edit.path));
                edits.extend(notes);
            }
            (request.manager, request.operation) = manager;
            session
        }
        Err(_) if admit::is_own(call) || call.path().ends_with("/status") || call.path().is_empty() => None,
        Err(_) if !request.op.name().is_some_and(|name| is_recorded(name.kind())) => None,
        Err(_) => {
            let connection = if let Origin::Network(from) = call.origin { Some(from) } else { None };
            let agent = call.header(header::USER_AGENT.as_str()).unwrap_or("");
            let computer = computer_of(shell, call);
            let header = call.header(SESSION_HEADER);
            session_of(shell, Client { user: &request.user, agent, header, computer: Some(&computer), connection })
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
