//! `/skein/v1/graphs`: a day's usage of a machine or a claim, from the node that keeps it in memory.

use serde::{Deserialize, Serialize};
use serde_json::json;
use skein_api::access;
use skein_api::answer::{Answer, json_answer};
use skein_api::backend::ApiRef;
use skein_api::http::StatusCode;
use skein_api::logs::id_of_node;
use skein_api::shell::{Call, Shell};
use skein_crdt_state::ObjectKey;
use skein_gossip::NodeId;
use skein_kube::query::Query;
use skein_kube::resource::{NODES, PERSISTENT_VOLUME_CLAIMS};
use skein_kube::status::Status;
use skein_runtime::meter::series::STEP_MS;

use crate::Inspector;

/// What is graphed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A node.
    Machine(NodeId),
    /// A PersistentVolumeClaim.
    Claim(ObjectKey),
}

/// One measurement over a day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Graph {
    /// One for each step, the oldest first; `None` where nothing was measured.
    pub values: Vec<Option<u64>>,
    /// How much there is, in the same unit.
    pub capacity: u64,
}

/// The graphs of one subject. They also travel between peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Graphs {
    /// When the last values were taken, in milliseconds since the Unix epoch.
    pub end_ms: u64,
    /// Of a machine: thousandths of a core.
    pub cpu: Option<Graph>,
    /// Of a machine: bytes.
    pub memory: Option<Graph>,
    /// Bytes.
    pub disk: Graph,
}

/// Answers those who may get the node or the claim.
pub(crate) async fn serve(inspector: &Inspector, api: &Shell, call: &Call) -> Result<Answer, Status> {
    let query = Query::parse(call.uri.query())?;
    let (resource, namespace, name) = match (query.get("machine"), query.get("claim")) {
        (Some(name), None) => (&NODES, "", name),
        (None, Some(name)) => (&PERSISTENT_VOLUME_CLAIMS, query.get("namespace").unwrap_or("default"), name),
        _ => return Err(Status::bad_request("graphs need either ?machine=NAME or ?namespace=NAME&claim=NAME")),
    };
    access::permit(api, &call.caller.user, &access::on_object(resource, "get", namespace, name, None)).await?;
    let object = api.backend.get(ApiRef { kind: resource.kind(), namespace: namespace.into(), name: name.into() });
    let subject = object.await?.and_then(|object| match resource.namespaced {
        true => object.key.clone().map(Subject::Claim),
        false => id_of_node(&object.value).map(Subject::Machine),
    });
    let graphs = inspector.graphs_of(subject.ok_or_else(|| Status::not_found(resource, name))?).await;
    let Graphs { end_ms, cpu, memory, disk } = graphs.map_err(|error| Status::unavailable(error.to_string(), 5))?;
    let mut answer = json!({"stepSeconds": STEP_MS / 1000, "endMs": end_ms});
    for (graph, name, unit) in [(cpu, "cpu", "Millis"), (memory, "memory", "Bytes"), (Some(disk), "disk", "Bytes")] {
        if let Some(Graph { values, capacity }) = graph {
            answer[format!("{name}{unit}")] = json!(values);
            answer[format!("{name}Capacity{unit}")] = json!(capacity);
        }
    }
    Ok(json_answer(StatusCode::OK, &answer))
}
