//! Makes one backup: takes the snapshots, sends the chunks that the repository lacks, and then writes the manifest.
//!
//! A volume that cannot be read, or is suddenly empty, must neither keep the others from being saved nor pass for saved.
//! So it is left out as a *gap*, which fails the backup by name. The same holds for [data elsewhere](crate::places).
//!
//! - A backup's name shows its time, adjusted if necessary to sort after earlier backups.
//! - If a backup fails, the next backup reuses the uploaded parts. Unused parts are removed the next time a backup is
//!   deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use skein_values::image::namespace_of;
use skein_values::shell;

use crate::capture::CaptureContext;
use crate::cluster::{BackupCluster, ClusterState, ProgressSink};
use crate::error::{Error, Result};
use crate::keys::{ChunkId, random};
use crate::lock::{LockPurpose, RepositoryLock};
use crate::manifest::{BackupSummary, Manifest, ManifestNotes, SavedImage, SavedVolume, name_after};
use crate::objects::{BackupObject, CLAIM, drop_ended_jobs};
use crate::places::HostDirectory;
use crate::repository::Repository;
use crate::retention::{PruneSelection, prune};
use crate::routine::ScheduleNote;
use crate::uploads::UploadQueue;
use crate::volume::BackupVolume;
use crate::{chunker, contents, place_review, size};

/// The most things that a backup names as left out; the others are counted.
const MAX_LEFT_OUT: usize = 200;

/// What to back up and keep.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOptions {
    /// The volumes, each `NAMESPACE` or `NAMESPACE/CLAIM`. `None`: all.
    pub volumes: Option<Vec<String>>,
    /// How many backups to keep, at least 1. `None`: all.
    pub keep: Option<usize>,
    /// The volumes that are meant to be empty though they had data, named as above.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_empty: Vec<String>,
    /// Whether to leave out the container images that no registry has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_images: bool,
    /// Set while the schedule is one that a restore has brought back, until the user confirms it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(alias = "heir", deserialize_with = "crate::manifest::legacy::flag_or_successor")]
    pub is_unconfirmed: bool,
    /// The schedule that a restore of this backup is to bring back.
    #[serde(skip)]
    pub routine: Option<ScheduleNote>,
}

impl BackupOptions {
    /// Whether the backup is to have all the data of a namespace.
    fn has_namespace(&self, namespace: &str) -> bool {
        self.volumes.as_ref().is_none_or(|names| names.iter().any(|name| name == namespace))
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
    cluster: &dyn BackupCluster,
    options: &BackupOptions,
    now_ms: u64,
    report: ProgressSink<'_>,
) -> Result<BackupSummary> {
    Box::pin(create_as(repository, cluster, options, now_ms, false, report)).await
}

/// Like [`create`]. With `is_extra`, the new backup causes no older backup to be deleted.
pub(crate) async fn create_as(
    repository: &Repository,
    cluster: &dyn BackupCluster,
    options: &BackupOptions,
    now_ms: u64,
    is_extra: bool,
    report: ProgressSink<'_>,
) -> Result<BackupSummary> {
    let mut uploads = UploadQueue::new(repository);
    let mut lock = RepositoryLock::share(&repository.storage, LockPurpose::Backup).await;
    // The storage may be too full even for that.
    if matches!(lock, Err(Error::Storage { is_full: true, .. })) {
        clean_up(repository, options, None, report).await;
        lock = RepositoryLock::share(&repository.storage, LockPurpose::Backup).await;
    }
    let lock = lock?;
    let created = async {
        uploads.stored = repository.chunks().await?;
        let mut manifest = Box::pin(send(&mut uploads, cluster, options, now_ms, report)).await?;
        manifest.notes.is_extra = is_extra;
        // Without the lock, chunks may have been deleted meanwhile. So may they by whoever had no room for a lock.
        lock.others().await?;
        let stored = repository.chunks().await?;
        if !manifest.chunks().all(|id| stored.contains(&id)) {
            return Err(Error::other("parts of the backup were deleted while it was made; try again"));
        }
        let created = (manifest.summary.clone(), manifest.notes.gaps.clone());
        let saved = manifest.volumes.iter().map(|volume| volume.uid.clone()).collect();
        repository.commit(manifest).await?;
        cluster.note_saved(saved, now_ms).await;
        Ok(created)
    };
    let created = created.await;
    // Chunks that arrived after the clean-up would stay.
    uploads.drain().await;
    lock.release().await;
    match &created {
        Ok((summary, _)) if options.keep.is_some() => clean_up(repository, options, Some(&summary.name), report).await,
        Err(Error::Storage { is_full: true, .. }) => clean_up(repository, options, None, report).await,
        Err(_) if uploads.sent_bytes > 0 => {
            report(format!("{} have arrived, and the next backup continues from there", size(uploads.sent_bytes)));
        }
        _ => {}
    }
    let (summary, gaps) = created?;
    let Some(first) = gaps.first() else { return Ok(summary) };
    gaps.iter().skip(1).for_each(|gap| report(format!("warning: the backup lacks {gap}")));
    let count = if gaps.len() > 1 { format!("{} parts, among them ", gaps.len()) } else { String::new() };
    Err(Error::Incomplete(format!("backup {} was made without {count}{first}", summary.name)))
}

/// Deletes old backups and unused chunks, and says what stays.
async fn clean_up(repository: &Repository, options: &BackupOptions, newest: Option<&str>, report: ProgressSink<'_>) {
    let doomed = PruneSelection::Old { keep: options.keep.unwrap_or(usize::MAX), newest };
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
    uploads: &mut UploadQueue<'_>,
    cluster: &dyn BackupCluster,
    options: &BackupOptions,
    now_ms: u64,
    report: ProgressSink<'_>,
) -> Result<Manifest> {
    let mut backups = uploads.repository.names().await?;
    backups.reverse();
    let mut state = cluster.state().await?;
    // Before the Jobs go that have ended. A Compose service that has exited is one of them.
    let places = place_review::review(&state, |namespace| options.has_namespace(namespace));
    drop_ended_jobs(&mut state.objects);
    state.objects.retain(|object| !object.is_deleted || state.volumes.iter().any(|volume| volume.uid == object.uid));
    state.directories = places
        .volumes
        .iter()
        .filter_map(|backup_volume| HostDirectory::named(&backup_volume.namespace, &backup_volume.name))
        .collect();
    let (mut desired, mut gaps) = (chosen(&state, options)?, places.gaps);
    state.warnings.iter().for_each(|sentence| report(format!("warning: {sentence}")));
    let left_out = left_out(&state, &desired, places.left_out, options);
    desired.extend(places.volumes);
    desired.sort_by(|one, other| one.namespace.cmp(&other.namespace));

    let latest = match backups.first() {
        Some(name) => uploads.repository.readable_manifest(name).await?,
        None => None,
    };
    let (earlier, earlier_images) = latest.map(|latest| (latest.volumes, latest.notes.images)).unwrap_or_default();
    let mut capture = CaptureContext { uploads, cluster, earlier: &earlier, gaps: &mut gaps, report };
    let mut volumes = Vec::new();
    for namespace in desired.chunk_by(|one, other| one.namespace == other.namespace) {
        volumes.extend(Box::pin(capture.namespace(namespace)).await?);
    }
    for missing in volumes.iter().filter(|volume| volume.is_absent() && places.mounted.contains(&volume.uid)) {
        gaps.push(format!("{}: it does not exist; mount its disk, restore it, or exclude it", missing.title()));
    }
    drop_emptied(uploads.repository, &backups, options, &mut volumes, &mut gaps).await?;
    let mut images = Vec::new();
    if state.can_list_images && !options.no_images {
        let sending = send_container_images(uploads, cluster, (&state, options), &earlier_images, &mut gaps, report);
        images = Box::pin(sending).await?;
    }
    note_claims(&mut state, &volumes);
    volumes.retain(|volume| !volume.is_absent());
    let (objects, namespaces) = (state.objects.len(), Some(contents::from_objects(&state.objects)));
    let ids = send_state(uploads, state).await?;
    uploads.wait_for_all_but(0).await?;
    let summary = BackupSummary {
        name: format!("{}-{}", name_after(&backups, now_ms), hex::encode(random::<2>()?)),
        time_ms: now_ms,
        objects,
        volumes: volumes.len(),
        volume_bytes: volumes.iter().map(SavedVolume::data_bytes).sum(),
        sent_bytes: uploads.sent_bytes,
    };
    let (only, routine) = (options.volumes.clone(), options.routine.clone());
    let notes = ManifestNotes { only, gaps, images, left_out, namespaces, routine, ..ManifestNotes::default() };
    Ok(Manifest { summary, state: ids, volumes, notes })
}

/// Sends the state while it is encoded, so that only one object's large values are in memory at a time.
async fn send_state(uploads: &mut UploadQueue<'_>, state: ClusterState) -> Result<Vec<ChunkId>> {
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

/// What is missing from this backup by design. The user has asked for most of that, and needs no warning. Whoever checks it later does.
fn left_out(
    state: &ClusterState,
    desired: &[BackupVolume],
    excluded: Vec<String>,
    options: &BackupOptions,
) -> Vec<String> {
    let mut sentences = [state.warnings.clone(), excluded].concat();
    let unchosen = state.volumes.iter().filter(|volume| !desired.contains(volume));
    sentences.extend(
        unchosen.map(|backup_volume| {
            format!("{} is left out: it was not chosen", SavedVolume::unread(backup_volume).title())
        }),
    );
    sentences.extend(options.no_images.then(|| "images are left out: that was asked for".to_owned()));
    if sentences.len() > MAX_LEFT_OUT {
        let more = sentences.split_off(MAX_LEFT_OUT).len();
        sentences.push(format!("{more} more things are left out"));
    }
    sentences
}

/// Makes a gap of each volume that is empty, and had data in its last backup.
async fn drop_emptied(
    repository: &Repository,
    backups: &[String],
    options: &BackupOptions,
    volumes: &mut Vec<SavedVolume>,
    gaps: &mut Vec<String>,
) -> Result<()> {
    let is_doubtful = |volume: &&SavedVolume| {
        let is_missing_directory =
            volume.is_absent() && HostDirectory::named(&volume.namespace, &volume.name).is_some();
        volume.is_empty() && !is_missing_directory && !is_among(&options.accept_empty, &volume.namespace, &volume.name)
    };
    let doubtful: BTreeSet<_> = volumes.iter().filter(is_doubtful).map(SavedVolume::claim).collect();
    for (claim, (backup, before)) in repository.find(doubtful, backups).await? {
        if !before.is_empty() {
            let (title, bytes, name) = (before.title(), size(before.data_bytes()), format!("{}/{}", claim.0, claim.1));
            let next = format!("restore it, or if that is meant, back up with --accept-empty {}", shell::quote(&name));
            gaps.push(format!("{title}: it is empty, but had {bytes} in backup {backup}; {next}"));
            volumes.retain(|volume| volume.claim() != claim);
        }
    }
    Ok(())
}

/// Notes in each claim whether it has data and where, also if this backup does not hold that.
fn note_claims(state: &mut ClusterState, read: &[SavedVolume]) {
    let mut kept: BTreeMap<&str, &BackupVolume> = state.volumes.iter().map(|of| (of.uid.as_str(), of)).collect();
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
fn chosen(state: &ClusterState, options: &BackupOptions) -> Result<Vec<BackupVolume>> {
    let Some(names) = &options.volumes else { return Ok(state.volumes.clone()) };
    for name in names {
        let name_alone = std::slice::from_ref(name);
        let has_claim =
            state.objects.iter().any(|of| of.kind() == CLAIM && is_among(name_alone, of.namespace(), of.name()));
        if !has_claim && state.directories.iter().all(|directory| directory.namespace != *name) {
            let next = "name a NAMESPACE or NAMESPACE/CLAIM that kubectl get pvc -A shows";
            return Err(Error::Other(format!("--volume {name} matches no claim; {next}")));
        }
    }
    Ok(state.volumes.iter().filter(|volume| is_among(names, &volume.namespace, &volume.name)).cloned().collect())
}

/// The container images that pods and their templates name, and the builds that they run.
fn used_images<'a>(objects: impl Iterator<Item = &'a BackupObject> + Clone) -> BTreeSet<String> {
    let named = objects.clone().flat_map(BackupObject::image_references).map(str::to_owned);
    named.chain(objects.flat_map(|object| object.builds.values().cloned())).collect()
}

/// An image that cannot be read is a gap, like a volume. A backup of some volumes has only the images of their namespaces.
async fn send_container_images(
    uploads: &mut UploadQueue<'_>,
    cluster: &dyn BackupCluster,
    (state, options): (&ClusterState, &BackupOptions),
    earlier: &[SavedImage],
    gaps: &mut Vec<String>,
    report: ProgressSink<'_>,
) -> Result<Vec<SavedImage>> {
    let used = used_images(state.objects.iter().filter(|object| options.has_namespace(object.namespace())));
    let mut names = match cluster.own_images(used.clone()).await {
        Ok(own) => Vec::from_iter(own.into_keys()),
        Err(error) => {
            gaps.push(format!("images: they cannot be listed ({error}); back up again, or with --no-images"));
            return Ok(Vec::new());
        }
    };
    let used = BTreeSet::from_iter(used.iter().filter_map(|reference| cluster.image_name(reference)));
    names.retain(|name| used.contains(name) || options.has_namespace(namespace_of(name).unwrap_or("")));
    let mut images = Vec::new();
    for name in names {
        let digest = cluster.image_digest(name.clone()).await;
        let is_same = |before: &&SavedImage| before.name == name && digest.is_some() && before.digest == digest;
        if let Some(before) =
            earlier.iter().find(is_same).filter(|before| before.chunks.iter().all(|id| uploads.has(id)))
        {
            images.push(before.clone());
            continue;
        }
        let mut saved = SavedImage { name, bytes: 0, chunks: Vec::new(), digest };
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

async fn send_container_image(
    uploads: &mut UploadQueue<'_>,
    cluster: &dyn BackupCluster,
    saved: &mut SavedImage,
) -> Result<()> {
    let mut pieces = cluster.export_image(saved.name.clone()).await?;
    while let Some(piece) = pieces.try_next().await? {
        saved.bytes += piece.len() as u64;
        saved.chunks.push(uploads.add(piece).await?);
    }
    Ok(())
}
