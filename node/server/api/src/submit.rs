//! The last step of every write in the API server: passing it to the node.
//!
//! `submit` wraps the operation in a [`WriteRequest`], with the user, the field manager, the request id and the
//! desired durability, and calls [`Backend::write`](crate::backend::Backend::write). That returns once the write is
//! durable. The daemon's core task is next on the path. [`leaf_edits`] computes the edits that such an operation
//! carries.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::{StatusCode, header};
use serde_json::Value;
use skein_crdt_state::layout::{self, FlattenError};
use skein_crdt_state::{Kind, LeafEdit, LeafPath, ListLayout, ManagerOperation, ObjectKey, ObjectLeaf};
use skein_kube::status::Status;
use skein_kube::storage_layout;
use skein_model::request::{Durability, WriteError, WriteOp, WriteReply, WriteRequest};

use crate::backend::RenderedObject;
use crate::random::random_bytes;
use crate::read::object_response;
use crate::request::{ApiRequest, BufferedRequest, OperationAttribution, RequestTarget};
use crate::response::{ApiResponse, add_warnings, rejected};
use crate::state::ApiState;

/// The header that sets how durable a write must be before the response is sent: `local`, `one` or `majority`.
pub const DURABILITY_HEADER: &str = "skein-durability";
/// The header with an idempotency key: a retry with the same key gets the first response.
pub const REQUEST_ID_HEADER: &str = "skein-request-id";
/// The longest manager and request id that are kept.
const LABEL_LIMIT: usize = 128;

/// Submits a write to the node and converts a failure to a Status for the resource.
///
/// # Errors
/// When it was rejected.
pub async fn send(
    api: &ApiState,
    request: &ApiRequest<'_>,
    target: &RequestTarget,
    op: WriteOp,
) -> Result<WriteReply, Status> {
    send_as(api, request, target, op, ManagerOperation::Update).await
}

pub(crate) async fn send_as(
    api: &ApiState,
    request: &ApiRequest<'_>,
    target: &RequestTarget,
    op: WriteOp,
    operation: ManagerOperation,
) -> Result<WriteReply, Status> {
    submit(api, request, op, operation).await?.map_err(|error| rejected(target.resource, target.name(), &error))
}

/// Rejects a write that would grow a cluster state that is at its size limit. A dry run calls this too, since it
/// submits nothing.
pub(crate) async fn check_state_limit(api: &ApiState, request: &ApiRequest<'_>, op: &WriteOp) -> Result<(), Status> {
    let call = request.call;
    let is_undo = matches!(call.context.attribution, OperationAttribution::Undo { .. });
    if is_undo || call.context.is_exempt || call.context.is_replacement || call.path().ends_with("/status") {
        return Ok(());
    }
    let fits = api.backend.admit_size(op).await?;
    fits.map_err(|full| Status::new(507, "InsufficientStorage", full.to_string()))
}

/// Submits a write to the node. The inner error means that the node has rejected the write.
pub(crate) async fn submit(
    api: &ApiState,
    request: &ApiRequest<'_>,
    op: WriteOp,
    operation: ManagerOperation,
) -> Result<Result<WriteReply, WriteError>, Status> {
    check_state_limit(api, request, &op).await?;
    let mut write = WriteRequest {
        op,
        durability: durability(request.call)?,
        user: request.call.user(),
        manager: manager(request),
        operation,
        request_id: request_id(request.call)?,
    };
    crate::attribution::attribute(api, request.call, &mut write);
    crate::access::strict::apply_to(api, request, &mut write).await?;
    let is_local = write.durability == Durability::Local;
    let mut reply = match api.backend.write(write).await? {
        Ok(reply) => reply,
        Err(error) => return Ok(Err(error)),
    };
    if is_local && reply.changed {
        reply
            .warnings
            .push("as Skein-Durability asks, this write is so far known to be on this node's disk alone".to_owned());
    }
    api.metrics.writes.increment();
    if !reply.warnings.is_empty() {
        api.metrics.writes_warned.increment();
    }
    Ok(Ok(reply))
}

/// The leaf edits between two versions of an object that has these leaves. Both are what clients may set.
///
/// # Errors
/// When one of them cannot be stored.
pub fn leaf_edits(
    leaves: &BTreeMap<LeafPath, ObjectLeaf>,
    kind: &Kind,
    old: &Value,
    new: &Value,
) -> Result<Vec<LeafEdit>, FlattenError> {
    static LAYOUT: LazyLock<ListLayout> = LazyLock::new(storage_layout::layout);
    // Fields that the client did not change stay as they are, including those hidden from it.
    let mut changed = layout::changes(&LAYOUT.flatten(kind, old, leaves)?, &LAYOUT.flatten(kind, new, leaves)?);
    changed.extend(layout::hidden_lists(leaves, &changed));
    Ok(changed)
}

/// [`leaf_edits`] for a request's object, whose leaves were already read.
pub(crate) fn edits_of(
    target: &RequestTarget,
    leaves: &BTreeMap<LeafPath, ObjectLeaf>,
    old: &Value,
    new: &Value,
) -> Result<Vec<LeafEdit>, Status> {
    leaf_edits(leaves, &target.object.kind, old, new).map_err(|error| not_storable(target, &error.to_string()))
}

/// [`leaf_edits`] with the current leaves of the object `key`. Without a key the object is new, and has none.
pub(crate) async fn edits(
    api: &ApiState,
    target: &RequestTarget,
    key: Option<ObjectKey>,
    kind: Kind,
    old: Value,
    new: Value,
) -> Result<Vec<LeafEdit>, Status> {
    let edits = match key {
        Some(_) => api.backend.edits(key, kind, old, new).await?,
        None => leaf_edits(&BTreeMap::new(), &kind, &old, &new).map_err(|error| error.to_string()),
    };
    edits.map_err(|reason| not_storable(target, &reason))
}

fn not_storable(target: &RequestTarget, reason: &str) -> Status {
    Status::new(422, "Invalid", format!("{} \"{}\" is invalid: {reason}", target.resource.kind_name, target.name()))
}

fn durability(call: &BufferedRequest) -> Result<Durability, Status> {
    match call.header(DURABILITY_HEADER) {
        None => Ok(Durability::One),
        Some(text) if text.eq_ignore_ascii_case("one") => Ok(Durability::One),
        Some(text) if text.eq_ignore_ascii_case("local") => Ok(Durability::Local),
        Some(text) if text.eq_ignore_ascii_case("majority") => Ok(Durability::Majority),
        Some(other) => {
            Err(Status::bad_request(format!("Skein-Durability: \"{other}\" is not one of local, one, majority")))
        }
    }
}

/// The field manager: `fieldManager`, or else the first word of the user agent.
pub(crate) fn manager(request: &ApiRequest<'_>) -> String {
    let user_agent = request.call.header(header::USER_AGENT.as_str()).unwrap_or("unknown");
    let field_manager = request.query.get("fieldManager").filter(|name| !name.is_empty());
    let name = field_manager.unwrap_or_else(|| user_agent.split(['/', ' ']).next().unwrap_or(user_agent));
    name.chars().take(LABEL_LIMIT).collect()
}

fn request_id(call: &BufferedRequest) -> Result<String, Status> {
    if let Some(id) = call.header(REQUEST_ID_HEADER).filter(|id| !id.is_empty()) {
        return Ok(id.chars().take(LABEL_LIMIT).collect());
    }
    Ok(hex::encode(random_bytes::<16>()?))
}

/// An object after a write.
#[derive(Debug)]
pub struct UpdatedObject {
    /// Its current state; after a deletion its last state, after a dry run the state it would have.
    pub object: RenderedObject,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

impl UpdatedObject {
    /// The response to the client.
    pub fn into_response(self, api: &ApiState, target: &RequestTarget) -> ApiResponse {
        let mut response = object_response(api, target.resource, StatusCode::OK, &self.object);
        add_warnings(response.headers_mut(), &self.warnings);
        response
    }
}
