//! Takes the snapshots of claims before an update. `skein_model::objects::volume_claim::snapshots` says when, and `skein-claims` has the
//! bounds. A snapshot is a full copy of the folder or of the replicated volume, on this node alone.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use skein_api::shell::now_ms;
use skein_claims::snapshots::{Facts, MAX_PAUSE, MAX_PAUSED_BYTES, timeout};
use skein_core::node::Node;
use skein_crdt_state::{Edit, ObjectKey};
use skein_folders::{Disk, copy_tree, size, sync};
use skein_handle::peer_calls::blocking;
use skein_model::objects::volume_claim::snapshots::{Decision, Snapshot, Start};
use skein_model::release::Feature;
use skein_model::request::{Durability, WriteOp};
use skein_model::runtime::ContainerSpec;
use skein_runtime::StartGate;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use self::starts::Claimed;
use super::conversion::{new_entry, parent_of};
use super::transfers::Staged;
use super::trash::place_of;
use super::trash::store::Trash;
use crate::Storage;

mod starts;

/// How long a start waits for its snapshots before it says what it waits for.
const START_WAIT: Duration = Duration::from_secs(1);
/// How long a note may take to be written. A disk that is full must not keep pods from starting.
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a pause is not used, since the engine resumes containers at its end in any case.
const PAUSE_MARGIN: Duration = Duration::from_secs(1);
/// How many attempts are remembered. Beyond that the finished ones are forgotten, and their notes alone count.
const MAX_ATTEMPTS: usize = 1024;
/// How often the cluster's release is looked at until it has snapshots.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

/// The last snapshot that was begun of each claim. It is locked from a decision to its effect.
#[derive(Debug, Default)]
pub(crate) struct Attempts(Mutex<BTreeMap<ObjectKey, Attempt>>);

#[derive(Debug)]
struct Attempt {
    start: Start,
    /// Closed once it has ended.
    running: watch::Receiver<()>,
}

impl Attempt {
    fn is_running(&self) -> bool {
        self.running.has_changed().is_ok()
    }
}

impl Attempts {
    /// Whether a snapshot is being taken.
    pub(crate) async fn are_running(&self) -> bool {
        self.0.lock().await.values().any(Attempt::is_running)
    }
}

/// What the runtime asks before it starts a container.
#[derive(Debug)]
pub(crate) struct Gate(pub(crate) Weak<Storage>);

impl StartGate for Gate {
    fn check<'a>(
        &'a self,
        spec: &'a ContainerSpec,
        image: String,
        folders: Vec<String>,
    ) -> BoxFuture<'a, Result<(), String>> {
        async move {
            let storage = self.0.upgrade().ok_or("the daemon stops")?;
            let until = Instant::now() + START_WAIT;
            loop {
                let running = storage.prepare_start(spec, &image, &folders).await?;
                let Some(name) = running.first().map(|(claim, _)| claim.name().to_owned()) else { return Ok(()) };
                let ends = running.into_iter().map(|(_, mut running)| async move { running.changed().await });
                let late = |_| format!("a snapshot of the claim {name} is taken before the update");
                tokio::time::timeout_at(until, join_all(ends)).await.map_err(late)?;
            }
        }
        .boxed()
    }
}

/// What decides whether the data at `path` gets a snapshot. For threads that may block.
pub(crate) fn facts(path: &Path, limit: u64, has_trash: bool) -> io::Result<Facts> {
    let Disk { used, available } = Disk::of(path)?;
    Ok(Facts { bytes: size::of(path), limit, used, available, has_trash })
}

impl Storage {
    /// Does what is due before a container starts, and returns the snapshots that it must wait for.
    async fn prepare_start(
        self: &Arc<Self>,
        spec: &ContainerSpec,
        image: &str,
        folders: &[String],
    ) -> Result<Vec<(ObjectKey, watch::Receiver<()>)>, String> {
        let mut attempts = self.snapshots.0.lock().await;
        let container = starts::Container::of(spec, image, folders);
        let found =
            self.handle.query(move |node, _| container.claims(node)).await.map_err(|stopped| stopped.to_string())?;
        let mut running = Vec::new();
        for claimed in found {
            let key = claimed.key.clone();
            let last = attempts.get(&key);
            match claimed.change.clone() {
                _ if last.is_some_and(Attempt::is_running) => {}
                (_, Decision::Barred) => {
                    let claim = key.name();
                    return Err(format!("the claim {claim} has its data from before this update, which was undone"));
                }
                (_, Decision::Note(edits)) => self.note_claim(&key, edits, Durability::Local).await,
                // If it was tried, its note was refused.
                (start, Decision::Take(least_ms)) if last.is_none_or(|last| last.start != start) => {
                    if attempts.len() >= MAX_ATTEMPTS {
                        attempts.retain(|_, attempt| attempt.is_running());
                    }
                    let (sender, receiver) = watch::channel(());
                    attempts.insert(key.clone(), Attempt { start: start.clone(), running: receiver });
                    let storage = self.clone();
                    tokio::spawn(async move {
                        storage.snapshot(claimed, start, now_ms().max(least_ms)).await;
                        let _turn = storage.snapshots.0.lock().await;
                        drop(sender);
                    });
                }
                (_, Decision::Take(_)) => {}
            }
            let attempt = attempts.get(&key).filter(|attempt| attempt.is_running());
            running.extend(attempt.map(|attempt| (key.clone(), attempt.running.clone())));
        }
        Ok(running)
    }

    /// Takes a snapshot, and notes it or why there is none.
    async fn snapshot(&self, claimed: Claimed, start: Start, taken_ms: u64) {
        let updates = vec![start.update.clone()];
        let mut snapshot = Snapshot { taken_ms, node: self.handle.me, outcome: Ok(0), updates };
        let source = snapshot.source(&claimed.key).from;
        snapshot.outcome = Box::pin(self.copy_claim(&claimed, source, taken_ms)).await.map_err(|it| it.to_string());
        // The next daemon takes it again.
        if self.handle.stop.is_cancelled() {
            return;
        }
        let key = claimed.key;
        let (edits, replaced) = snapshot.notes(&start, &claimed.earlier);
        self.note_claim(&key, edits, Durability::One).await;
        let trash = Trash::of_snapshots(&parent_of(&self.handle.data_dir, claimed.is_copied));
        let ids =
            Vec::from_iter(replaced.iter().map(|old| old.source(&key).from.uid(&self.handle.cluster).to_string()));
        if let Err(error) = blocking(move || ids.iter().try_for_each(|id| trash.remove_old_snapshot(id))).await {
            warn!(claim = %key, %error, "an old snapshot stays for its time");
        }
        match snapshot.outcome {
            Ok(bytes) => info!(claim = %key, bytes, "a snapshot is taken before an update"),
            Err(why) => {
                let message = format!("no snapshot was taken before the update of {}: {why}", start.update.workload);
                // It fails only while the daemon stops.
                let _ = self.handle.query(move |node, now| node.report_claim(now, &key, "NoSnapshot", message)).await;
            }
        }
    }

    /// Copies a claim's data among the snapshots, where `source` stands for it. Returns the room that it takes.
    async fn copy_claim(&self, claimed: &Claimed, source: ObjectKey, taken_ms: u64) -> io::Result<u64> {
        let Claimed { is_copied, limit, has_trash, .. } = *claimed;
        let data_dir = &self.handle.data_dir;
        let place = if is_copied { place_of(&claimed.key, true, &self.handle.cluster) } else { claimed.folder.clone() };
        let path = data_dir.join(place);
        let mut deadline = Instant::now() + timeout(limit);
        let measured = path.clone();
        let facts = blocking(move || facts(&measured, limit, has_trash)).await?;
        if let Some(obstacle) = facts.obstacle() {
            return Err(io::Error::other(obstacle.to_string()));
        }
        let pause_ends = Instant::now() + MAX_PAUSE - PAUSE_MARGIN;
        let pause = if is_copied { Ok(None) } else { self.handle.runtime.pause_writers(path.clone(), MAX_PAUSE).await };
        let pause = pause.map_err(io::Error::other)?;
        if pause.is_some() {
            deadline = pause_ends;
            if facts.bytes > MAX_PAUSED_BYTES {
                return Err(io::Error::other("other containers write to it, and would be paused for too long"));
            }
        }
        let (parent, host, stop) =
            (parent_of(data_dir, is_copied), self.handle.volumes.clone(), self.handle.stop.clone());
        let [own_id, id] = [&claimed.key, &source].map(|key| key.uid(&self.handle.cluster).to_string());
        let copied = blocking(move || {
            let staged = Staged::within(&parent)?;
            let goes_on = || Instant::now() < deadline && !stop.is_cancelled();
            if let Some(host) = host.filter(|_| is_copied) {
                host.clone_served(&staged.id, &source.to_string(), &own_id, &goes_on)?;
            } else {
                let observer = |_, _| if goes_on() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
                copy_tree(&path, &staged.path, &observer)?;
                drop(pause);
                sync(&staged.path)?;
            }
            Trash::of_snapshots(&parent).put(&id, &new_entry(source, taken_ms, is_copied), &staged.path)
        });
        match copied.await {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(io::Error::other("it took too long")),
            copied => copied.map(|()| facts.bytes),
        }
    }

    /// Writes hidden fields of a claim. A failure is only logged, since no pod should wait for them.
    pub(crate) async fn note_claim(&self, claim: &ObjectKey, edits: Vec<Edit>, durability: Durability) {
        let Some(first) = edits.first() else { return };
        let request_id = format!("{}-{}-{}", first.path, claim.uid(&self.handle.cluster), now_ms());
        let op = WriteOp::Edit { key: claim.clone(), edits, if_heads: None };
        match tokio::time::timeout(NOTE_TIMEOUT, self.writer().write_fields(op, durability, request_id)).await {
            Ok(Ok(Err(error))) => warn!(%claim, %error, "a note on a claim was refused"),
            Err(_) => warn!(%claim, "a note on a claim is not on a disk yet"),
            Ok(_) => {}
        }
    }

    /// Notes what the containers run that were started before the cluster had snapshots, so that their next update gets one.
    pub(crate) async fn note_earlier_starts(&self) {
        let is_ready = |node: &mut Node, _| node.has_state() && node.features().has(Feature::Snapshots);
        loop {
            tokio::time::sleep(RELEASE_INTERVAL).await;
            if !matches!(self.handle.query(is_ready).await, Ok(false)) {
                break;
            }
        }
        let _turn = self.snapshots.0.lock().await;
        let Ok(unknown) = self.handle.query(|node, _| starts::unknown(node)).await else { return };
        for (claim, start) in unknown {
            self.note_claim(&claim, vec![start.note()], Durability::Local).await;
        }
    }
}
