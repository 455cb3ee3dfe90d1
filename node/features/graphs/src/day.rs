//! The answer for a machine or a claim to a request without a range: a day by minutes, from the one node that has it. Its stream has
//! been released, so its messages never change.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_api::backend::PeerStream;
use skein_api::state::now_ms;
use skein_api::stream_kind::StreamKind;
use skein_gossip::NodeId;
use skein_handle::peer_calls::{self, CallError};

use crate::Graphs;
use crate::peers::own_capacity;
use crate::record::Subject;
use crate::series::{Range, Value, Window};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// One measurement over a day.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Graph {
    /// One for each step, the oldest first; `None` where nothing was measured.
    pub(crate) values: Vec<Option<u64>>,
    /// How much there is, in the same unit.
    pub(crate) capacity: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Day {
    /// When the last values were taken, in milliseconds since the Unix epoch.
    pub(crate) end_ms: u64,
    /// Of a machine: thousandths of a core.
    pub(crate) cpu: Option<Graph>,
    /// Of a machine: bytes.
    pub(crate) memory: Option<Graph>,
    /// Bytes.
    pub(crate) disk: Graph,
}

/// The day of the volume with a path on a node, or without one of the node itself.
pub(crate) async fn of(graphs: &Graphs, node: NodeId, path: Option<String>) -> Result<Day, CallError> {
    if node == graphs.handle.me {
        return own(graphs, path).await;
    }
    peer_calls::call(&graphs.handle, (node, StreamKind::Graphs), &path, CALL_TIMEOUT).await
}

pub(crate) async fn serve(graphs: &Graphs, stream: PeerStream) {
    peer_calls::serve(stream, |path: Option<String>| own(graphs, path)).await;
}

async fn own(graphs: &Graphs, path: Option<String>) -> Result<Day, CallError> {
    let capacity = own_capacity(graphs).await?;
    let record = graphs.store().await.record.lock();
    let end_ms = record.sampled_ms().unwrap_or_else(now_ms);
    let window = Window { range: Range::DayByMinutes, end_ms };
    let graph = |subject: Subject, field: fn(&Value) -> Option<u64>, capacity: u64| {
        let mut values: Vec<_> = record.values(window, |it| *it == subject).iter().map(field).collect();
        values.resize(window.range.steps(), None);
        Graph { values, capacity }
    };
    Ok(match path {
        Some(path) => Day { end_ms, cpu: None, memory: None, disk: graph(Subject::Volume(path), |it| it.bytes, 0) },
        None => Day {
            end_ms,
            cpu: Some(graph(Subject::Machine, |it| it.cpu_millis, capacity.cpu_millis)),
            memory: Some(graph(Subject::Machine, |it| it.bytes, capacity.memory_bytes)),
            disk: graph(Subject::Disk, |it| it.bytes, capacity.disk_bytes),
        },
    })
}
