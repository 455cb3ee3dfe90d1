//! A day's graphs of this machine and of the volumes on it. They are kept in memory alone, so they begin anew with the daemon.
//!
//! A sample of the machine reads two files of `/proc`. The size of a folder takes a walk through all of it, so a large one is measured
//! less often, and its last size stands in between.

pub(crate) mod route;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skein_api::backend::PeerStream;
use skein_api::shell::now_ms;
use skein_api::stream_kind::StreamKind;
use skein_core::node::Node;
use skein_crdt_state::ObjectKey;
use skein_folders::size;
use skein_gossip::NodeId;
use skein_handle::members::name_of;
use skein_handle::peer_calls::{self, CallError, blocking};
use skein_model::objects::home::Home;
use skein_model::objects::volume_claim::VolumeClaim;
use skein_runtime::meter::series::{STEP_MS, Series};
use skein_runtime::usage::{Counter, of_machine};
use skein_volumes::COPIES_FOLDER;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::Inspector;
use crate::graphs::route::{Graph, Graphs, Subject};

/// How long a node may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// When the first sample is taken, so that a new node has something to show.
const FIRST_SAMPLE_AFTER: Duration = Duration::from_secs(5);
/// How often the volumes are checked for one that is due.
const VOLUMES_INTERVAL: Duration = Duration::from_millis(STEP_MS);
/// A folder rests this many times as long as its walk took, but no longer than [`MAX_REST`].
const REST_FACTOR: u32 = 2000;
const MAX_REST: Duration = Duration::from_secs(3600);
/// The most volumes with a graph on one node; further ones have none.
const MAX_VOLUMES: usize = 256;

/// What this node has measured.
#[derive(Default)]
pub(crate) struct Recorder(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    /// When the last sample was taken; 0 before the first.
    end_ms: u64,
    cpu: Series,
    memory: Series,
    disk: Series,
    disk_capacity: u64,
    /// By path from the data directory.
    volumes: BTreeMap<String, Volume>,
}

#[derive(Default)]
struct Volume {
    series: Series,
    bytes: Option<u64>,
    /// When it is measured next.
    due: Option<Instant>,
}

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Samples until the node stops.
pub(crate) async fn run(inspector: Arc<Inspector>) {
    tokio::join!(sample(&inspector), measure_volumes(&inspector));
}

async fn sample(inspector: &Inspector) {
    let mut before = of_machine();
    sleep(FIRST_SAMPLE_AFTER).await;
    loop {
        let (now, disk) = (of_machine(), disk_usage(&inspector.handle.data_dir));
        let cpu = before.zip(now).and_then(|(before, now)| cpu_millis(&before, &now));
        inspector.graphs.lock().record(now_ms(), cpu, now.map(|now| now.memory_bytes), disk);
        before = now;
        // In the middle of the next step, so that a timer which is a little off skips none.
        sleep(Duration::from_millis(STEP_MS + STEP_MS / 2 - now_ms() % STEP_MS)).await;
    }
}

fn cpu_millis(before: &Counter, now: &Counter) -> Option<u64> {
    let window_us = u64::try_from(now.seen.duration_since(before.seen).as_micros()).ok()?;
    now.cpu_ns.saturating_sub(before.cpu_ns).checked_div(window_us)
}

/// The bytes that are used on a disk, and all that can be, as `df` counts them.
fn disk_usage(dir: &Path) -> Option<(u64, u64)> {
    let disk = nix::sys::statvfs::statvfs(dir).ok()?;
    let used = disk.blocks().saturating_sub(disk.blocks_free()).saturating_mul(disk.fragment_size());
    Some((used, used.saturating_add(disk.blocks_available().saturating_mul(disk.fragment_size()))))
}

impl Recorded {
    fn record(&mut self, at_ms: u64, cpu: Option<u64>, memory: Option<u64>, disk: Option<(u64, u64)>) {
        self.end_ms = at_ms;
        self.cpu.record(at_ms, cpu);
        self.memory.record(at_ms, memory);
        self.disk.record(at_ms, disk.map(|(used, _)| used));
        self.disk_capacity = disk.map_or(self.disk_capacity, |(_, capacity)| capacity);
        self.volumes.values_mut().for_each(|volume| volume.series.record(at_ms, volume.bytes));
    }

    /// Follows exactly these volumes, and returns those that are due.
    fn follow(&mut self, paths: Vec<String>, now: Instant) -> Vec<String> {
        let mut before = std::mem::take(&mut self.volumes);
        for path in paths.into_iter().take(MAX_VOLUMES) {
            let volume = before.remove(&path).unwrap_or_default();
            self.volumes.insert(path, volume);
        }
        let due = self.volumes.iter().filter(|(_, volume)| volume.due.is_none_or(|due| due <= now));
        due.map(|(path, _)| path.clone()).collect()
    }

    fn measured(&mut self, path: &str, bytes: Option<u64>, took: Duration) {
        if let Some(volume) = self.volumes.get_mut(path) {
            (volume.bytes, volume.due) = (bytes, Some(Instant::now() + (took * REST_FACTOR).min(MAX_REST)));
        }
    }
}

async fn measure_volumes(inspector: &Inspector) {
    while let Ok(paths) = inspector.handle.query(|node, _| own_volumes(node)).await {
        let due = inspector.graphs.lock().follow(paths, Instant::now());
        for path in due {
            let dir = inspector.handle.data_dir.join(&path);
            let walked = blocking(move || {
                let begun = Instant::now();
                Ok((dir.try_exists()?.then(|| size::of(&dir)), begun.elapsed()))
            });
            match walked.await {
                Ok((bytes, took)) => inspector.graphs.lock().measured(&path, bytes, took),
                Err(error) => debug!(%path, %error, "a volume cannot be measured"),
            }
        }
        sleep(VOLUMES_INTERVAL).await;
    }
}

fn copy_path(node: &Node, claim: &ObjectKey) -> String {
    format!("{COPIES_FOLDER}/{}", claim.uid(&node.store().cluster()))
}

/// The copies and the folders that skein keeps here. Each copy counts, since any may become the primary's.
fn own_volumes(node: &Node) -> Vec<String> {
    let copies = node.copied_volumes().filter(|volume| {
        !volume.is_snapshot() && volume.record.as_ref().is_some_and(|record| record.members.contains(&node.me()))
    });
    let homes = node.own_folders().into_iter().map(|own| own.home).filter(Home::is_provisioned);
    let mut paths: Vec<String> = copies.map(|volume| copy_path(node, &volume.key)).collect();
    paths.extend(homes.map(|home| home.folder.path));
    // A retained folder is its claim's and its volume's.
    paths.sort_unstable();
    paths.dedup();
    paths
}

/// The node that has a claim's data, and its path there.
fn place(node: &Node, claim: &ObjectKey) -> Option<(NodeId, String)> {
    if let Some(volume) = node.copied_volume(claim) {
        return Some((volume.record.as_ref()?.primary, copy_path(node, claim)));
    }
    Home::read(node.store(), node.store().object(claim)?).map(|home| (home.node, home.folder.path))
}

impl Inspector {
    /// The graphs of a subject. A claim that has no data, or whose data skein does not keep, has no values.
    pub(crate) async fn graphs_of(&self, subject: Subject) -> Result<Graphs, CallError> {
        let found = self.handle.query(move |node, _| {
            let (id, path, capacity) = match subject {
                Subject::Machine(id) => (id, None, None),
                Subject::Claim(claim) => {
                    let (id, path) = place(node, &claim).unwrap_or_else(|| (node.me(), String::new()));
                    (id, Some(path), node.store().object(&claim).map(|claim| VolumeClaim::of(claim).request.bytes))
                }
            };
            (id, name_of(node, &id), path, capacity)
        });
        let (id, name, path, capacity) = found.await?;
        let mut graphs: Graphs = if id == self.handle.me {
            self.own_graphs(path).await?
        } else {
            let called = peer_calls::call(&self.handle, (id, StreamKind::Graphs), &path, CALL_TIMEOUT).await;
            called.map_err(|error| CallError::Failed(format!("the graphs are on {name}: {error}")))?
        };
        graphs.disk.capacity = capacity.unwrap_or(graphs.disk.capacity);
        Ok(graphs)
    }

    /// Answers a peer, which names the path of a volume, or none for the machine.
    pub(crate) async fn serve_graphs(&self, stream: PeerStream) {
        peer_calls::serve(stream, |path: Option<String>| self.own_graphs(path)).await;
    }

    async fn own_graphs(&self, path: Option<String>) -> Result<Graphs, CallError> {
        let capacity =
            self.handle.query(|node, _| (node.status().capacity.cpu_millis, node.status().capacity.memory_bytes));
        let (cpu_millis, memory_bytes) = capacity.await?;
        let recorded = self.graphs.lock();
        let end_ms = if recorded.end_ms == 0 { now_ms() } else { recorded.end_ms };
        let graph = |series: &Series, capacity: u64| Graph { values: series.day_until(end_ms), capacity };
        let Some(path) = path else {
            let (cpu, memory) = (graph(&recorded.cpu, cpu_millis), graph(&recorded.memory, memory_bytes));
            let disk = graph(&recorded.disk, recorded.disk_capacity);
            return Ok(Graphs { end_ms, cpu: Some(cpu), memory: Some(memory), disk });
        };
        let none = Series::default();
        let disk = graph(recorded.volumes.get(&path).map_or(&none, |volume| &volume.series), 0);
        Ok(Graphs { end_ms, cpu: None, memory: None, disk })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_is_slow_to_measure_rests_and_keeps_its_last_size() {
        let (mut recorded, paths) = (Recorded::default(), || vec!["large".to_owned(), "small".to_owned()]);
        assert_eq!(recorded.follow(paths(), Instant::now()), paths());
        recorded.measured("large", Some(9), Duration::from_secs(1));
        recorded.measured("small", Some(1), Duration::from_millis(1));
        assert_eq!(recorded.follow(paths(), Instant::now() + VOLUMES_INTERVAL), ["small"]);
        [5, 6].into_iter().for_each(|step| recorded.record(step * STEP_MS, None, None, None));
        assert!(recorded.volumes["large"].series.day_until(6 * STEP_MS).ends_with(&[None, Some(9), Some(9)]));
        recorded.follow(Vec::new(), Instant::now());
        assert!(recorded.volumes.is_empty());
    }
}
