//! What one backup consists of. The types are stored with postcard, so a change needs a new version of the format.
//! [`ManifestNotes`] follow as JSON, which can grow, and which the releases that do not know them skip.
//!
//! A backup's size is that of its data. For a replicated volume that is the blocks that are not zeros, which include
//! the file system's own. What version 0.5 or earlier has saved of such a volume counts in units of 4 MiB.

pub(crate) mod legacy;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::contents::{BackupContents, NamespaceContents};
use crate::error::{Error, Result};
use crate::folder::{EMPTY_BYTES, END_BYTES};
use crate::keys::ChunkId;
use crate::places::HostDirectory;
use crate::routine::ScheduleNote;
use crate::volume::{BackupVolume, VolumeFormat};

/// The unit in which an image's data is counted, in bytes.
const BLOCK_BYTES: usize = 4096;

/// A backup's chunks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) summary: BackupSummary,
    /// The cluster's objects and keys, as JSON.
    pub(crate) state: Vec<ChunkId>,
    pub(crate) volumes: Vec<SavedVolume>,
    #[serde(skip)]
    pub(crate) notes: ManifestNotes,
}

/// What a backup lacks, and what later releases have added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ManifestNotes {
    /// The volumes that it was limited to. `None`: all.
    pub(crate) only: Option<Vec<String>>,
    /// The volumes that it should have and does not, each as "volume: problem; next step".
    pub(crate) gaps: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) images: Vec<SavedImage>,
    /// What it leaves out by design, each as a sentence.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) left_out: Vec<String>,
    /// What its objects are. `None` in a backup from before 0.7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespaces: Option<Vec<NamespaceContents>>,
    /// Whether it came out of its schedule's rhythm, so that retention does not count it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_extra: bool,
    /// The schedule that its cluster had for this repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) routine: Option<ScheduleNote>,
    /// The [`SavedVolume::used_blocks`] of its images, by their uids. Only [`Manifest::encode`] and [`Manifest::decode`] use it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) used_blocks: BTreeMap<String, BTreeMap<u32, u32>>,
    /// The [`SavedVolume::tree`] of each volume, by uid. Only [`Manifest::encode`] and [`Manifest::decode`] use it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) trees: BTreeMap<String, SavedTree>,
}

/// What a volume of the form [`VolumeFormat::Files`] has besides.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct SavedTree {
    /// How many of the volume's first chunks are its index.
    pub(crate) index_chunks: usize,
    /// The number of its entries, without the root directory.
    pub(crate) entries: u64,
}

/// A container image, as a tar archive.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SavedImage {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) chunks: Vec<ChunkId>,
    /// Equal for equal images, which are then not read again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<String>,
}

/// A backup as `skein backup list` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// Its name. Names sort in the order in which the backups were made.
    pub name: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of objects.
    pub objects: usize,
    /// The number of volumes.
    pub volumes: usize,
    /// The size of the data in its volumes, in bytes.
    pub volume_bytes: u64,
    /// What it added to the repository, in bytes after compression.
    pub sent_bytes: u64,
}

/// The data of one claim, or of one [directory](crate::HostDirectory).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SavedVolume {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The claim's uid. Stamps of different claims are unrelated.
    pub(crate) uid: String,
    pub(crate) form: VolumeFormat,
    /// An image's capacity, the size of a directory's archive, or that of a tree's files.
    pub(crate) bytes: u64,
    /// An image's extents, `None` for zeros; the pieces of a directory's tar archive; or a tree's index and then its content.
    pub(crate) chunks: Vec<Option<ChunkId>>,
    /// An image's stamp for each extent.
    pub(crate) stamps: Vec<u64>,
    /// For the extents of an image that are partly zeros, how many blocks are not.
    #[serde(skip)]
    pub(crate) used_blocks: BTreeMap<u32, u32>,
    #[serde(skip)]
    pub(crate) tree: SavedTree,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        let mut bytes = postcard::to_vec(self).map_err(Error::other)?;
        let counted = self.volumes.iter().filter(|volume| !volume.used_blocks.is_empty());
        let used_blocks = counted.map(|volume| (volume.uid.clone(), volume.used_blocks.clone())).collect();
        let indexed = self.volumes.iter().filter(|volume| volume.form == VolumeFormat::Files);
        let trees = indexed.map(|volume| (volume.uid.clone(), volume.tree)).collect();
        serde_json::to_writer(&mut bytes, &ManifestNotes { used_blocks, trees, ..self.notes.clone() })
            .map_err(Error::other)?;
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut manifest, notes) = postcard::take_from_bytes::<Manifest>(bytes).ok()?;
        if !notes.is_empty() {
            manifest.notes = serde_json::from_slice(notes).ok()?;
        }
        for volume in &mut manifest.volumes {
            volume.used_blocks = manifest.notes.used_blocks.remove(&volume.uid).unwrap_or_default();
            if volume.form == VolumeFormat::Files {
                volume.tree = manifest.notes.trees.remove(&volume.uid)?;
            }
        }
        legacy::upgrade(&mut manifest);
        Some(manifest)
    }

    pub(crate) fn contents(&self) -> BackupContents {
        let volumes = self.volumes.iter().filter(|volume| !volume.is_absent());
        let volumes = volumes.map(|volume| (volume.namespace.as_str(), volume.name.as_str(), volume.data_bytes()));
        BackupContents::new(self.notes.namespaces.as_deref(), volumes)
    }

    /// All its chunks, some more than once.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = ChunkId> + '_ {
        let images = self.notes.images.iter().flat_map(|image| &image.chunks);
        self.state.iter().chain(images).copied().chain(self.volumes.iter().flat_map(SavedVolume::stored))
    }
}

impl SavedVolume {
    /// The entry for a volume whose data has not been read yet.
    pub(crate) fn unread(volume: &BackupVolume) -> Self {
        let BackupVolume { namespace, name, uid, form, .. } = volume.clone();
        let (chunks, stamps, used_blocks, tree) = Default::default();
        SavedVolume { namespace, name, uid, form, bytes: 0, chunks, stamps, used_blocks, tree }
    }

    /// Its chunks in order, without those of zeros.
    pub(crate) fn stored(&self) -> Vec<ChunkId> {
        self.chunks.iter().flatten().copied().collect()
    }

    /// The numbers of an image's extents that are not all zeros, in the order of [`SavedVolume::stored`].
    pub(crate) fn stored_extents(&self) -> Vec<u32> {
        (0..).zip(&self.chunks).filter_map(|(extent, id)| id.map(|_| extent)).collect()
    }

    /// Counts the blocks of an image's extent that are not zeros. Returns their size in bytes.
    pub(crate) fn count_blocks(&mut self, extent: u32, bytes: &[u8]) -> u64 {
        let used = bytes.chunks(BLOCK_BYTES).filter(|block| **block != [0; BLOCK_BYTES][..block.len()]).count();
        if used > 0 && used * BLOCK_BYTES < bytes.len() {
            self.used_blocks.insert(extent, u32::try_from(used).unwrap_or(u32::MAX));
        }
        (used * BLOCK_BYTES).min(bytes.len()) as u64
    }

    /// The size of its data in bytes, however large the volume may grow.
    pub(crate) fn data_bytes(&self) -> u64 {
        if self.form != VolumeFormat::Image {
            return self.bytes;
        }
        let extent_bytes = self.bytes.div_ceil(self.chunks.len().max(1) as u64);
        let of_blocks = |blocks: &u32| u64::from(*blocks) * BLOCK_BYTES as u64;
        self.stored_extents().iter().map(|extent| self.used_blocks.get(extent).map_or(extent_bytes, of_blocks)).sum()
    }

    /// Whether it holds nothing. The files in an image cannot be seen, so that is empty only without a file system.
    pub(crate) fn is_empty(&self) -> bool {
        match self.form {
            VolumeFormat::Dir => self.bytes <= EMPTY_BYTES,
            VolumeFormat::Files => self.tree.entries == 0,
            VolumeFormat::Image => self.chunks.iter().all(Option::is_none),
        }
    }

    /// Whether not even its directory was found.
    pub(crate) fn is_absent(&self) -> bool {
        match self.form {
            VolumeFormat::Dir => self.bytes <= END_BYTES,
            VolumeFormat::Files => self.chunks.is_empty(),
            VolumeFormat::Image => false,
        }
    }

    /// Its claim's namespace and name.
    pub(crate) fn claim(&self) -> (String, String) {
        (self.namespace.clone(), self.name.clone())
    }

    /// How messages name it.
    pub(crate) fn title(&self) -> String {
        match HostDirectory::named(&self.namespace, &self.name) {
            Some(directory) => directory.title(),
            None => format!("volume {}/{}", self.namespace, self.name),
        }
    }
}

/// The start of the name of a backup made then: `20260102-030405-678`, in UTC.
pub(crate) fn name_at(time_ms: u64) -> String {
    let time = skein_values::time::rfc3339(time_ms).replace(['-', ':', 'Z'], "").replace('T', "-");
    format!("{time}-{:03}", time_ms % 1000)
}

/// The time that a backup's name shows. `None`: skein did not give that name.
fn time_in(name: &str) -> Option<u64> {
    let [year, month, day, hour, minute, second, millis] =
        [0..4, 4..6, 6..8, 9..11, 11..13, 13..15, 16..19].map(|range| name.get(range));
    let time = format!("{}-{}-{}T{}:{}:{}Z", year?, month?, day?, hour?, minute?, second?);
    skein_values::time::parse_rfc3339(&time)?.checked_add(millis?.parse().ok()?)
}

/// The start of a backup name that sorts after all of `names`. Every release takes the order of names for the order of backups, when it
/// deletes old ones and when it looks for the newest. So a clock that is behind, or was ahead, must not decide the order.
pub(crate) fn name_after(names: &[String], now_ms: u64) -> String {
    let last_ms = names.iter().filter_map(|name| time_in(name)).max();
    name_at(last_ms.map_or(now_ms, |last_ms| now_ms.max(last_ms + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_show_their_time_and_sizes_their_unit() {
        assert_eq!(name_at(1_704_067_261_007), "20240101-000101-007");
        assert_eq!([0, 1023, 3 << 19].map(crate::size), ["0 B", "1023 B", "1.5 MiB"]);
    }

    #[test]
    fn an_image_counts_with_its_blocks_that_are_not_zeros() -> std::result::Result<(), Box<dyn std::error::Error>> {
        let (namespace, name, uid) = ("shop".to_owned(), "data".to_owned(), "uid".to_owned());
        let (chunks, stamps) = (vec![None, Some(ChunkId([1; 32])), None, None], Vec::new());
        let (form, bytes, used_blocks) = (VolumeFormat::Image, 16 << 20, BTreeMap::new());
        let mut volume =
            SavedVolume { namespace, name, uid, form, bytes, chunks, stamps, used_blocks, tree: SavedTree::default() };
        let mut extent = vec![0; 4 << 20];
        extent[5000] = 1;
        assert_eq!(volume.count_blocks(1, &extent), 4096);
        let summary =
            BackupSummary { name: "1".into(), time_ms: 0, objects: 0, volumes: 1, volume_bytes: bytes, sent_bytes: 0 };
        let manifest = Manifest { summary, state: Vec::new(), volumes: vec![volume], notes: ManifestNotes::default() };
        let size = |bytes: &[u8]| Manifest::decode(bytes).map(|read| read.summary.volume_bytes);
        assert_eq!([size(&manifest.encode()?), size(&postcard::to_vec(&manifest)?)], [Some(4096), Some(4 << 20)]);
        Ok(())
    }

    #[test]
    fn manifests_with_and_without_notes_open_in_both_releases() -> std::result::Result<(), Box<dyn std::error::Error>> {
        let summary =
            BackupSummary { name: "1".into(), time_ms: 0, objects: 0, volumes: 0, volume_bytes: 0, sent_bytes: 0 };
        let notes = ManifestNotes { gaps: vec!["gap".into()], ..ManifestNotes::default() };
        let manifest = Manifest { summary, state: Vec::new(), volumes: Vec::new(), notes };
        let gaps = |bytes: &[u8]| Manifest::decode(bytes).map(|read| read.notes.gaps.len());
        assert_eq!([gaps(&postcard::to_vec(&manifest)?), gaps(&manifest.encode()?)], [Some(0), Some(1)]);
        assert_eq!(postcard::from_bytes::<Manifest>(&manifest.encode()?)?.summary, manifest.summary);
        Ok(())
    }
}
