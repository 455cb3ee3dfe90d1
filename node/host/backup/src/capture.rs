//! Saves the volumes and directories of one namespace, all as they were at one moment.
//!
//! 1. Programs that keep data in memory are told to save it. Then the trees of files are uploaded while their writers run.
//! 2. If no tree has changed since, or if there are only replicated volumes and those freeze together, no container is paused.
//! 3. Otherwise all writers are paused once, on all nodes. Meanwhile the trees get their last pass, and the replicated volumes freeze.
//! 4. If that pause fails or runs out, the volumes are of different moments, and so they are gaps. A single volume needs no other's moment.
//!
//! If any file of a `local` volume changed during the read or in the minute before, skein pauses the containers that
//! can write to the volume, and copies the changed files locally. The pause is bounded, and ends even if the
//! daemon dies.

use futures::future::{join, join_all};

use crate::cluster::{BackupCluster, ProgressSink};
use crate::error::{Error, Result};
use crate::manifest::SavedVolume;
use crate::size;
use crate::transfer::{TransferReader, TreeReader};
use crate::uploads::UploadQueue;
use crate::volume::{BackupVolume, VolumeFormat};

/// A frozen replicated volume.
struct FrozenImage {
    reader: TransferReader,
    saved: SavedVolume,
}

/// What all namespaces of one backup share.
pub(crate) struct CaptureContext<'a, 'b> {
    pub(crate) uploads: &'a mut UploadQueue<'b>,
    pub(crate) cluster: &'a dyn BackupCluster,
    /// The volumes of the latest backup. Only what has changed since is read of an image.
    pub(crate) earlier: &'a [SavedVolume],
    pub(crate) gaps: &'a mut Vec<String>,
    pub(crate) report: ProgressSink<'a>,
}

impl CaptureContext<'_, '_> {
    /// Returns the volumes that were read, and those that turned out to be absent.
    pub(crate) async fn namespace(&mut self, volumes: &[BackupVolume]) -> Result<Vec<SavedVolume>> {
        for warning in self.cluster.save_memory(volumes).await {
            (self.report)(format!("warning: {warning}"));
        }
        let (mut saved, mut trees, mut images) = (Vec::new(), Vec::new(), Vec::new());
        for volume in volumes {
            match volume.form {
                VolumeFormat::Image => images.push(volume),
                VolumeFormat::Dir => saved.extend(self.send_dir(volume).await?),
                VolumeFormat::Files => match self.catch_up(volume).await? {
                    Some((tree, true)) => trees.push(tree),
                    Some((tree, false)) => saved.push(tree.saved),
                    None => {}
                },
            }
        }
        let (trees, images) = self.at_one_moment(volumes, trees, images).await;
        for FrozenImage { mut reader, saved: mut image } in images {
            let before = self.earlier.iter().find(|before| before.uid == image.uid);
            let sent = send_image(self.uploads, &mut reader, &mut image, before).await;
            if let Some(read_bytes) = self.unless_gap(&image, sent)? {
                (self.report)(format!("{}: read {} of {}", image.title(), size(read_bytes), size(image.data_bytes())));
                saved.push(image);
            }
        }
        for mut tree in trees {
            let sent = tree.finish(self.uploads).await;
            if self.unless_gap(&tree.saved, sent)?.is_some() {
                (self.report)(format!("{}: read {}", tree.saved.title(), size(tree.saved.bytes)));
                saved.push(tree.saved);
            }
        }
        Ok(saved)
    }

    /// An error makes the volume a gap, unless it ends the whole backup.
    fn unless_gap<T>(&mut self, volume: &SavedVolume, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if self.uploads.has_failed => Err(error),
            result => Ok(result.map_err(|error| self.note_gap(volume, &error)).ok()),
        }
    }

    fn note_gap(&mut self, volume: &SavedVolume, error: &Error) {
        self.gaps.push(format!("{}: {error}", volume.title()));
    }

    /// Returns with whether the tree exists.
    async fn catch_up(&mut self, volume: &BackupVolume) -> Result<Option<(TreeReader, bool)>> {
        let unread = SavedVolume::unread(volume);
        let reading = async {
            let stream = self.cluster.open_tree(volume, self.uploads.repository.location()).await?;
            let mut tree = TreeReader::new(stream, unread.clone());
            tree.catch_up(self.uploads).await.map(|exists| (tree, exists))
        };
        let result = reading.await;
        self.unless_gap(&unread, result)
    }

    /// Rules 2 to 4.
    async fn at_one_moment(
        &mut self,
        volumes: &[BackupVolume],
        mut trees: Vec<TreeReader>,
        mut images: Vec<&BackupVolume>,
    ) -> (Vec<TreeReader>, Vec<FrozenImage>) {
        if images.is_empty() {
            let verdicts = join_all(Vec::from_iter(trees.iter_mut().map(TreeReader::is_unchanged))).await;
            let is_unchanged = !verdicts.contains(&Ok(false));
            trees = self.without_gaps(trees, verdicts);
            if is_unchanged {
                return (trees, Vec::new());
            }
        } else if trees.is_empty() {
            let opened = self.open(&images).await;
            let (frozen, is_in_time) = self.without_failed(freeze_together(opened).await);
            if frozen.len() < 2 || is_in_time {
                return (trees, frozen);
            }
            images.retain(|volume| frozen.iter().any(|image| image.saved.uid == volume.uid));
        }
        // Connect first, to keep the pause short.
        let opened = self.open(&images).await;
        let uids = trees.iter().map(|tree| &tree.saved.uid).chain(opened.iter().map(|image| &image.saved.uid));
        let uids = Vec::from_iter(uids.cloned());
        let pause =
            self.cluster.pause(volumes.iter().filter(|volume| uids.contains(&volume.uid)).cloned().collect()).await;
        let captures = join_all(Vec::from_iter(trees.iter_mut().map(TreeReader::capture)));
        let (captured, frozen) = join(captures, freeze_together(opened)).await;
        let paused = match pause {
            Ok(pause) => pause.end().await,
            Err(error) => Err(error),
        };
        let explain = |result: Result<()>| match (&paused, result) {
            (Err(cause), Err(error)) => Err(Error::Other(format!("{error}; its writers were not paused: {cause}"))),
            (_, result) => result,
        };
        let trees = self.without_gaps(trees, captured.into_iter().map(explain).collect());
        let (images, _) = self.without_failed(frozen);
        let Some(cause) = paused.err().filter(|_| trees.len() + images.len() > 1) else { return (trees, images) };
        let error = Error::Other(format!("it is not of one moment with the other volumes of its namespace: {cause}"));
        for volume in trees.iter().map(|tree| &tree.saved).chain(images.iter().map(|image| &image.saved)) {
            self.note_gap(volume, &error);
        }
        (Vec::new(), Vec::new())
    }

    fn without_gaps<T>(&mut self, trees: Vec<TreeReader>, results: Vec<Result<T>>) -> Vec<TreeReader> {
        let keep = |(tree, result): (TreeReader, Result<T>)| {
            result.map_err(|error| self.note_gap(&tree.saved, &error)).ok().map(|_| tree)
        };
        trees.into_iter().zip(results).filter_map(keep).collect()
    }

    /// Also returns whether all were still frozen when the last one froze.
    fn without_failed(&mut self, frozen: Vec<(FrozenImage, Result<bool>)>) -> (Vec<FrozenImage>, bool) {
        let is_in_time = frozen.iter().all(|(_, result)| *result != Ok(false));
        let keep = |(image, result): (FrozenImage, Result<bool>)| {
            result.map_err(|error| self.note_gap(&image.saved, &error)).ok().map(|_| image)
        };
        (frozen.into_iter().filter_map(keep).collect(), is_in_time)
    }

    async fn open(&mut self, volumes: &[&BackupVolume]) -> Vec<FrozenImage> {
        let mut images = Vec::new();
        for volume in volumes {
            let saved = SavedVolume::unread(volume);
            match self.cluster.open(volume).await {
                Ok(stream) => images.push(FrozenImage { reader: TransferReader(stream), saved }),
                Err(error) => self.note_gap(&saved, &error),
            }
        }
        images
    }

    /// Saves a directory as a tar archive, at a moment of its own.
    async fn send_dir(&mut self, volume: &BackupVolume) -> Result<Option<SavedVolume>> {
        let mut saved = SavedVolume::unread(volume);
        let sending = async {
            let mut reader = TransferReader(self.cluster.open(volume).await?);
            while let Some(chunk) = reader.next().await? {
                saved.bytes += chunk.len() as u64;
                saved.chunks.push(Some(self.uploads.add(chunk).await?));
            }
            let flaw = if saved.is_absent() { None } else { reader.flaw().await };
            flaw.map_or(Ok(()), |reason| Err(Error::Other(format!("it was in use while it was read: {reason}"))))
        };
        let sent = sending.await;
        let Some(()) = self.unless_gap(&saved, sent)? else { return Ok(None) };
        if !saved.is_absent() {
            (self.report)(format!("{}: read {}", saved.title(), size(saved.bytes)));
        }
        Ok(Some(saved))
    }
}

/// No volume's writes resume until the writes of all volumes are paused. Each result says whether the volume was still paused then.
async fn freeze_together(images: Vec<FrozenImage>) -> Vec<(FrozenImage, Result<bool>)> {
    let freeze = |mut image: FrozenImage| async move {
        let frozen = image.reader.freeze().await.map(|frozen| (image.saved.bytes, image.saved.stamps) = frozen);
        (image, frozen)
    };
    let resume = |(mut image, frozen): (FrozenImage, Result<()>)| async move {
        let resumed = match frozen {
            Ok(()) => image.reader.resume().await,
            Err(error) => Err(error),
        };
        (image, resumed)
    };
    let frozen = join_all(Vec::from_iter(images.into_iter().map(freeze))).await;
    join_all(Vec::from_iter(frozen.into_iter().map(resume))).await
}

/// Sends the extents that changed since `before`. Returns how many bytes of data were read.
async fn send_image(
    uploads: &mut UploadQueue<'_>,
    reader: &mut TransferReader,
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
            Some(chunk) if chunk.is_none_or(|id| uploads.has(&id)) => {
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
