//! Makes one backup: takes the snapshots, sends the chunks that the repository lacks, and then writes the manifest.
//!
//! A volume that cannot be read, or is suddenly empty, must neither keep the others from being saved nor pass for saved.
//! So it is left out as a *gap*, which fails the backup by name.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::chunker;
use crate::cluster::{Cluster, Form, Report, State, Volume};
use crate::error::{Error, Result, blocking};
use crate::keys::{ChunkId, random};
use crate::lock::{Lock, Purpose};
use crate::manifest::{Manifest, Notes, SavedImage, SavedVolume, Summary, name_after};
use crate::objects::{CLAIM, Object, drop_ended_jobs};
use crate::omitted;
use crate::repository::{CHUNKS_AT_ONCE, Repository};
use crate::retention::{Doomed, prune};
use crate::schedule::{Heir, Routine};
use crate::size;
use crate::transfer::Reader;

/// How often to try for snapshots of one instant, and the pause between tries. After that each is of its own instant.
const MAX_FREEZES: u32 = 3;
const FREEZE_PAUSE: Duration = Duration::from_secs(1);
/// The most things that a backup names as left out; the others are counted.
const MAX_LEFT_OUT: usize = 200;

/// What to back up and keep.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The volumes, each `NAMESPACE` or `NAMESPACE/CLAIM`. `None`: all.
    pub volumes: Option<Vec<String>>,
    /// How many backups to keep, at least 1. `None`: all.
    pub keep: Option<usize>,
    /// The volumes that are meant to be empty though they had data, named as above.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_empty: Vec<String>,
    /// Whether to include the container images that no registry has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub images: bool,
    /// Set while the schedule is one that a restore has brought back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heir: Option<Heir>,
    /// The schedule that a restore of this backup is to bring back.
    #[serde(skip)]
    pub routine: Option<Routine>,
}

impl Options {
    /// The id of the cluster, if it is an heir.
    pub(crate) fn heir_id(&self) -> Option<&str> {
        self.heir.as_ref().map(|heir| heir.cluster.as_str())
    }
}

/// Backs up a cluster, and then deletes old backups. `now_ms` is the time since the Unix epoch.
///
/// # Errors
/// [`Error::Incomplete`] when a volume cannot be read or is suddenly empty: the backup has all the rest. After any other
/// error there is no new backup. The chunks that were sent stay for the next one, unless the storage is full. A failure to delete
/// old backups is only reported.
pub async fn create(
    repository: &Repository,
    cluster: &dyn Cluster,
    options: &Options,
    now_ms: u64,
    report: Report<'_>,
) -> Result<Summary> {
    Box::pin(create_as(repository, cluster, options, now_ms, false, report)).await
}

/// The same. `is_extra`: it is to push no other backup out.
pub(crate) async fn create_as(
    repository: &Repository,
    cluster: &dyn Cluster,
    options: &Options,
    now_ms: u64,
    is_extra: bool,
    report: Report<'_>,
) -> Result<Summary> {
    let mut uploads =
        Uploads { repository, stored: BTreeSet::new(), running: JoinSet::new(), sent_bytes: 0, has_failed: false };
    let mut lock = Lock::share(&repository.storage, Purpose::Backup).await;
    // The storage may be too full even for that.
    if matches!(lock, Err(Error::Storage { is_full: true, .. })) {
        clean_up(repository, options, None, report).await;
        lock = Lock::share(&repository.storage, Purpose::Backup).await;
    }
    let lock = lock?;
    let made = async {
        uploads.stored = repository.chunks().await?;
        let mut manifest = Box::pin(send(&mut uploads, cluster, options, now_ms, report)).await?;
        manifest.notes.is_extra = is_extra;
        // Without the lock, chunks may have been deleted meanwhile. So may they by whoever had no room for a lock.
        lock.others().await?;
        let stored = repository.chunks().await?;
        if !manifest.chunks().all(|id| stored.contains(&id)) {
            return Err(Error::other("parts of the backup were deleted while it was made; try again"));
        }
        let made = (manifest.summary.clone(), manifest.notes.gaps.clone());
        let saved = manifest.volumes.iter().map(|volume| volume.uid.clone()).collect();
        repository.commit(manifest).await?;
        cluster.note_saved(saved, now_ms).await;
        Ok(made)
    };
    let made = made.await;
    // Chunks that arrived after the clean-up would stay.
    while uploads.running.join_next().await.is_some() {}
    lock.release().await;
    match &made {
        Ok((summary, _)) if options.keep.is_some() => clean_up(repository, options, Some(&summary.name), report).await,
        Err(Error::Storage { is_full: true, .. }) => clean_up(repository, options, None, report).await,
        Err(_) if uploads.sent_bytes > 0 => {
            report(format!("{} have arrived, and the next backup continues from there", size(uploads.sent_bytes)));
        }
        _ => {}
    }
    let (summary, gaps) = made?;
    let Some(first) = gaps.first() else { return Ok(summary) };
    gaps.iter().skip(1).for_each(|gap| report(format!("warning: the backup lacks {gap}")));
    let parts = if options.images { "volumes or images" } else { "volumes" };
    let count = if gaps.len() > 1 { format!("{} {parts}, among them ", gaps.len()) } else { String::new() };
    Err(Error::Incomplete(format!("backup {} was made without {count}{first}", summary.name)))
}

/// Deletes old backups and unused chunks, and says what stays.
async fn clean_up(repository: &Repository, options: &Options, newest: Option<&str>, report: Report<'_>) {
    let doomed = Doomed::Old { keep: options.keep.unwrap_or(usize::MAX), newest, heir: options.heir_id() };
    match prune(repository, doomed).await {
        Ok(Some(pruned)) => {
            if pruned.deleted > 0 {
                report(format!("old backups deleted: {}", pruned.deleted));
            }
            for (name, volumes) in pruned.spared {
                let next = format!("to let it go: skein backup delete {name} --yes");
                report(format!("backup {name} is kept as the last with the data of {volumes}; {next}"));
            }
        }
        Ok(None) => report("old backups stay until the next one, since the repository is in use".to_owned()),
        Err(error) => report(format!("warning: old backups were not deleted: {error}")),
    }
}

async fn send(
    uploads: &mut Uploads<'_>,
    cluster: &dyn Cluster,
    options: &Options,
    now_ms: u64,
    report: Report<'_>,
) -> Result<Manifest> {
    let mut backups = uploads.repository.names().await?;
    backups.reverse();
    let mut state = cluster.state().await?;
    drop_ended_jobs(&mut state.objects);
    state.objects.retain(|object| !object.is_deleted || state.volumes.iter().any(|volume| volume.uid == object.uid));
    let (wanted, mut gaps) = (chosen(&state, options)?, Vec::new());
    let mut left_out = Box::pin(left_out(cluster, &state, options)).await;
    left_out.iter().for_each(|sentence| report(format!("warning: {sentence}")));
    // The user has just asked for this, and needs no warning. Whoever checks the backup later does.
    let unchosen = state.volumes.iter().filter(|volume| !wanted.contains(volume));
    left_out.extend(unchosen.map(|volume| format!("{} is left out: it was not chosen", unread(volume).title())));
    if left_out.len() > MAX_LEFT_OUT {
        let more = left_out.split_off(MAX_LEFT_OUT).len();
        left_out.push(format!("{more} more things are left out"));
    }
    let mut volumes = send_volumes(uploads, cluster, wanted, backups.first(), &mut gaps, report).await?;
    let is_doubtful = |of: &&SavedVolume| of.is_empty() && !is_among(&options.accept_empty, &of.namespace, &of.name);
    let doubtful: BTreeSet<_> = volumes.iter().filter(is_doubtful).map(SavedVolume::claim).collect();
    for (claim, (backup, before)) in uploads.repository.find(doubtful, &backups).await? {
        if !before.is_empty() {
            let (title, bytes) = (before.title(), size(before.data_bytes()));
            let next = format!("restore it, or if that is meant, back up with --accept-empty {}/{}", claim.0, claim.1);
            gaps.push(format!("{title}: it is empty, but had {bytes} in backup {backup}; {next}"));
            volumes.retain(|volume| volume.claim() != claim);
        }
    }
    let mut images = Vec::new();
    if options.images {
        images = Box::pin(send_container_images(uploads, cluster, used_images(&state), &mut gaps, report)).await?;
    }
    note_claims(&mut state, &volumes);
    volumes.retain(|volume| !volume.is_absent());
    let objects = state.objects.len();
    let ids = send_state(uploads, state).await?;
    uploads.wait_for_all_but(0).await?;
    let summary = Summary {
        name: format!("{}-{}", name_after(&backups, now_ms), hex::encode(random::<2>()?)),
        time_ms: now_ms,
        objects,
        volumes: volumes.len(),
        volume_bytes: volumes.iter().map(SavedVolume::data_bytes).sum(),
        sent_bytes: uploads.sent_bytes,
    };
    let (routine, heir) = (options.routine.clone(), options.heir_id().map(str::to_owned));
    let notes = Notes { only: options.volumes.clone(), gaps, images, left_out, routine, heir, ..Notes::default() };
    Ok(Manifest { summary, state: ids, volumes, notes })
}

/// Sends the state while it is encoded, so that only one object's large values are in memory at a time.
async fn send_state(uploads: &mut Uploads<'_>, state: State) -> Result<Vec<ChunkId>> {
    let (mut chunker, mut chunks) = chunker::channel();
    let encoding = tokio::task::spawn_blocking(move || {
        serde_json::to_writer(&mut chunker, &state)?;
        chunker.flush()
    });
    let mut ids = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        ids.push(uploads.add(chunk).await?);
    }
    // The chunks also end when the encoding fails.
    encoding.await.map_err(Error::other)?.map_err(Error::other)?;
    Ok(ids)
}

/// What the user may expect in this backup, and will not find there.
async fn left_out(cluster: &dyn Cluster, state: &State, options: &Options) -> Vec<String> {
    let mut sentences = state.warnings.clone();
    sentences.extend(omitted::sentences(&state.objects));
    sentences.extend(omitted::advice(&state.objects));
    if state.can_list_images && !options.images {
        let next = "--images includes those that no registry has";
        match cluster.own_images(used_images(state)).await {
            Ok(own) if own.is_empty() => {}
            Ok(own) => {
                let names: Vec<String> = own.into_keys().collect();
                sentences.push(format!("these images are left out: {}; {next}", names.join(", ")));
            }
            Err(error) => sentences.push(format!("images are left out, and cannot be listed ({error}); {next}")),
        }
    }
    sentences
}

/// Sends the volumes that can be read. Only what changed since the backup `latest` is read of an image.
async fn send_volumes(
    uploads: &mut Uploads<'_>,
    cluster: &dyn Cluster,
    wanted: Vec<Volume>,
    latest: Option<&String>,
    gaps: &mut Vec<String>,
    report: Report<'_>,
) -> Result<Vec<SavedVolume>> {
    let earlier = match latest {
        Some(name) => uploads.repository.volumes(name).await?,
        None => Vec::new(),
    };
    let (images, folders): (Vec<_>, Vec<_>) = wanted.into_iter().partition(|volume| volume.form == Form::Image);
    let mut volumes = Vec::new();
    for (mut reader, mut saved) in freeze_together(cluster, images, gaps, report).await {
        let before = earlier.iter().find(|before| before.uid == saved.uid);
        let sent = send_image(uploads, &mut reader, &mut saved, before).await;
        match sent {
            Ok(read_bytes) => {
                report(format!("{}: read {} of {}", saved.title(), size(read_bytes), size(saved.data_bytes())));
                volumes.push(saved);
            }
            Err(error) if uploads.has_failed => return Err(error),
            Err(error) => gaps.push(gap(&saved, &error)),
        }
    }
    for volume in &folders {
        let mut saved = unread(volume);
        let sent = send_folder(uploads, cluster, volume, &mut saved).await;
        match sent {
            Ok(flaw) => {
                let title = saved.title();
                report(match flaw {
                    Some(why) => format!("warning: {title} was read while in use, which can break a database: {why}"),
                    None if saved.is_absent() => format!("{title}: no pod has used it"),
                    None => format!("{title}: read {}", size(saved.bytes)),
                });
                volumes.push(saved);
            }
            Err(error) if uploads.has_failed => return Err(error),
            Err(error) => gaps.push(gap(&saved, &error)),
        }
    }
    Ok(volumes)
}

fn gap(volume: &SavedVolume, error: &Error) -> String {
    format!("{}: {error}", volume.title())
}

/// Notes in each claim whether it has data and where, also if this backup does not hold that.
fn note_claims(state: &mut State, read: &[SavedVolume]) {
    let mut kept: BTreeMap<&str, &Volume> = state.volumes.iter().map(|of| (of.uid.as_str(), of)).collect();
    for unused in read.iter().filter(|volume| volume.is_absent()) {
        kept.remove(unused.uid.as_str());
    }
    for claim in state.objects.iter_mut().filter(|object| object.kind() == CLAIM) {
        let volume = kept.get(claim.uid.as_str());
        (claim.had_data, claim.node) = (Some(volume.is_some()), volume.and_then(|volume| volume.node.clone()));
    }
}

/// Whether one of these names, each `NAMESPACE` or `NAMESPACE/CLAIM`, covers a claim.
pub(crate) fn is_among(names: &[String], namespace: &str, claim: &str) -> bool {
    names.iter().any(|name| name == namespace || name.split_once('/') == Some((namespace, claim)))
}

/// The volumes that the options name. A name that matches no claim is an error, since it is probably mistyped.
fn chosen(state: &State, options: &Options) -> Result<Vec<Volume>> {
    let Some(names) = &options.volumes else { return Ok(state.volumes.clone()) };
    for name in names {
        let name_alone = std::slice::from_ref(name);
        if !state.objects.iter().any(|of| of.kind() == CLAIM && is_among(name_alone, of.namespace(), of.name())) {
            let next = "name a NAMESPACE or NAMESPACE/CLAIM that kubectl get pvc -A shows";
            return Err(Error::Other(format!("--volume {name} matches no claim; {next}")));
        }
    }
    Ok(state.volumes.iter().filter(|volume| is_among(names, &volume.namespace, &volume.name)).cloned().collect())
}

fn unread(volume: &Volume) -> SavedVolume {
    let Volume { namespace, name, uid, form, .. } = volume.clone();
    SavedVolume {
        namespace,
        name,
        uid,
        form,
        bytes: 0,
        chunks: Vec::new(),
        stamps: Vec::new(),
        used_blocks: BTreeMap::new(),
    }
}

/// A volume's reader, and what is known of it so far.
type Opened = (Reader, SavedVolume);

/// Takes snapshots of one instant: no volume's writes go on until those of all are paused.
async fn freeze_together(
    cluster: &dyn Cluster,
    mut volumes: Vec<Volume>,
    gaps: &mut Vec<String>,
    report: Report<'_>,
) -> Vec<Opened> {
    let mut tries = 1;
    loop {
        // Connect first, to keep the pause short.
        let mut all = Vec::new();
        for volume in &volumes {
            match cluster.open(volume).await {
                Ok(stream) => all.push((Reader(stream), unread(volume))),
                Err(error) => gaps.push(gap(&unread(volume), &error)),
            }
        }
        let frozen = join_all(all.into_iter().map(freeze).collect::<Vec<_>>()).await;
        let frozen = without_gaps(frozen, gaps);
        let resumed = join_all(frozen.into_iter().map(resume).collect::<Vec<_>>()).await;
        let (all, in_time): (Vec<Opened>, Vec<bool>) = without_gaps(resumed, gaps).into_iter().unzip();
        if all.len() < 2 || !in_time.contains(&false) {
            return all;
        }
        if tries == MAX_FREEZES {
            report("warning: the volumes were too slow to pause together: each snapshot is of its own instant".into());
            return all;
        }
        volumes.retain(|volume| all.iter().any(|(_, saved)| saved.uid == volume.uid));
        drop(all);
        tries += 1;
        tokio::time::sleep(FREEZE_PAUSE).await;
    }
}

fn without_gaps<T>(outcomes: Vec<Result<T>>, gaps: &mut Vec<String>) -> Vec<T> {
    outcomes.into_iter().filter_map(|outcome| outcome.map_err(|error| gaps.push(error.to_string())).ok()).collect()
}

async fn freeze((mut reader, mut saved): Opened) -> Result<Opened> {
    (saved.bytes, saved.stamps) = reader.freeze().await.map_err(|error| error.about(saved.title()))?;
    Ok((reader, saved))
}

async fn resume((mut reader, saved): Opened) -> Result<(Opened, bool)> {
    let in_time = reader.resume().await.map_err(|error| error.about(saved.title()))?;
    Ok(((reader, saved), in_time))
}

/// Sends the extents that changed since `before`. Returns how many bytes of data were read.
async fn send_image(
    uploads: &mut Uploads<'_>,
    reader: &mut Reader,
    saved: &mut SavedVolume,
    before: Option<&SavedVolume>,
) -> Result<u64> {
    // The last extent of a volume that has grown may have become longer.
    let before = before.filter(|before| before.bytes == saved.bytes);
    let mut read_bytes = 0;
    for (number, (extent, stamp)) in (0..).zip(saved.stamps.clone().iter().enumerate()) {
        let same = before.filter(|before| before.stamps.get(extent) == Some(stamp));
        let chunk = match same.and_then(|before| before.chunks.get(extent).copied()) {
            _ if *stamp == 0 => None,
            Some(chunk) if chunk.is_none_or(|id| uploads.stored.contains(&id)) => {
                saved.used_blocks.extend(same.and_then(|before| before.used_blocks.get_key_value(&number)));
                chunk
            }
            _ => {
                let bytes = reader.read(extent).await?;
                let data_bytes = saved.count_blocks(number, &bytes);
                read_bytes += data_bytes;
                if data_bytes == 0 { None } else { Some(uploads.add(bytes).await?) }
            }
        };
        saved.chunks.push(chunk);
    }
    Ok(read_bytes)
}

/// Returns why the archive may not be of one instant.
async fn send_folder(
    uploads: &mut Uploads<'_>,
    cluster: &dyn Cluster,
    volume: &Volume,
    saved: &mut SavedVolume,
) -> Result<Option<String>> {
    let mut reader = Reader(cluster.open(volume).await?);
    while let Some(chunk) = reader.next().await? {
        saved.bytes += chunk.len() as u64;
        saved.chunks.push(Some(uploads.add(chunk).await?));
    }
    Ok(if saved.is_absent() { None } else { reader.flaw().await })
}

/// The container images that pods and their templates name, and the builds that they run.
fn used_images(state: &State) -> BTreeSet<String> {
    let named = state.objects.iter().flat_map(Object::image_references).map(str::to_owned);
    named.chain(state.objects.iter().flat_map(|object| object.builds.values().cloned())).collect()
}

/// An image that cannot be read is a gap, like a volume.
async fn send_container_images(
    uploads: &mut Uploads<'_>,
    cluster: &dyn Cluster,
    used: BTreeSet<String>,
    gaps: &mut Vec<String>,
    report: Report<'_>,
) -> Result<Vec<SavedImage>> {
    let mut images = Vec::new();
    for (name, _) in cluster.own_images(used).await? {
        let mut saved = SavedImage { name, bytes: 0, chunks: Vec::new() };
        match send_container_image(uploads, cluster, &mut saved).await {
            Ok(()) => {
                report(format!("image {}: read {}", saved.name, size(saved.bytes)));
                images.push(saved);
            }
            Err(error) if uploads.has_failed => return Err(error),
            Err(error) => gaps.push(format!("image {}: {error}", saved.name)),
        }
    }
    Ok(images)
}

async fn send_container_image(uploads: &mut Uploads<'_>, cluster: &dyn Cluster, saved: &mut SavedImage) -> Result<()> {
    let mut pieces = cluster.export_image(saved.name.clone()).await?;
    while let Some(piece) = pieces.try_next().await? {
        saved.bytes += piece.len() as u64;
        saved.chunks.push(uploads.add(piece).await?);
    }
    Ok(())
}

/// Sends new chunks in the background.
struct Uploads<'a> {
    repository: &'a Repository,
    /// The chunks that are in the repository or on their way.
    stored: BTreeSet<ChunkId>,
    running: JoinSet<Result<u64>>,
    sent_bytes: u64,
    /// Whether an upload has failed. Any volume may need that chunk, so the backup cannot go on.
    has_failed: bool,
}

impl Uploads<'_> {
    async fn add(&mut self, plain: Vec<u8>) -> Result<ChunkId> {
        let key = self.repository.key.clone();
        let (id, plain) = blocking(move || Ok((key.name(&plain), plain))).await?;
        if self.stored.insert(id) {
            self.wait_for_all_but(CHUNKS_AT_ONCE - 1).await?;
            self.running.spawn(self.repository.clone().put_chunk(id, plain));
        }
        Ok(id)
    }

    async fn wait_for_all_but(&mut self, count: usize) -> Result<()> {
        while self.running.len() > count {
            if let Some(sent) = self.running.join_next().await {
                let sent = sent.map_err(Error::other).and_then(|sent| sent);
                self.has_failed |= sent.is_err();
                self.sent_bytes += sent?;
            }
        }
        Ok(())
    }
}
