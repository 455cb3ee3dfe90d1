//! The trash of claims' data on one disk. `skein_model::objects::volume_claim::trash` has the rules.
//!
//! Each deleted claim has a directory, named by its uid:
//!
//! | File | Content |
//! |---|---|
//! | `entry.json` | its [`Entry`]. It is durable before `data` arrives, and removed after that has gone. |
//! | `data` | the folder or the copy. It comes and goes by a rename, so it is never there in part. |
//! | `dropped` | the same while it is being deleted |

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use skein_crdt_state::ObjectKey;
use skein_model::objects::volume_claim::trash::{self, Entry, Stage};
use skein_runtime::volumes::size;

/// Its directory. No claim's folder or copy begins with a dot.
const FOLDER: &str = ".trash";
const ENTRY: &str = "entry.json";
const DATA: &str = "data";
const DROPPED: &str = "dropped";

/// One trash. All methods wait for the disk.
#[derive(Debug, Clone)]
pub(super) struct Trash {
    dir: PathBuf,
}

/// Held while an entry is read or changed, but not while data is deleted or measured.
fn turn() -> MutexGuard<'static, ()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Trash {
    /// The trash for what is in `parent`. It is inside that, which may be a disk of its own. Makes nothing yet.
    pub(super) fn within(parent: &Path) -> Self {
        Trash { dir: parent.join(FOLDER) }
    }

    /// Moves data in, which nothing may write to.
    ///
    /// # Errors
    /// When the disk fails or is full, or `source` is a mount point. It can be tried again.
    pub(super) fn put(&self, id: &str, entry: &Entry, source: &Path) -> io::Result<()> {
        let (_turn, dir) = (turn(), self.dir.join(id));
        source.symlink_metadata()?;
        if has_data(&dir)? {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the trash has data of this claim already"));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        write(&dir, entry)?;
        self.dir.ancestors().take(2).try_for_each(sync)?;
        rename(source, &dir.join(DATA))
    }

    /// Moves data out to `target`, for the claim `heir`, after `prepare` has seen it. Returns whether there was any.
    ///
    /// # Errors
    /// When the disk or `prepare` fails, or the target has data. It can be tried again.
    pub(super) fn take(
        &self,
        id: &str,
        heir: &ObjectKey,
        target: &Path,
        prepare: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<bool> {
        let (_turn, dir) = (turn(), self.dir.join(id));
        let Some(entry) = read(&dir)?.filter(Entry::has_data) else { return Ok(false) };
        prepare(&dir.join(DATA))?;
        write(&dir, &Entry { stage: Stage::Returned(heir.clone()), ..entry })?;
        rename(&dir.join(DATA), target).map(|()| true)
    }

    /// All entries, by id.
    ///
    /// # Errors
    /// When the disk fails.
    pub(super) fn entries(&self) -> io::Result<Vec<(String, Entry)>> {
        let (_turn, mut entries) = (turn(), Vec::new());
        for id in self.ids()? {
            entries.extend(read(&self.dir.join(&id))?.map(|entry| (id, entry)));
        }
        Ok(entries)
    }

    /// The room that an entry's data takes, in bytes.
    pub(super) fn size(&self, id: &str) -> u64 {
        size::of(&self.dir.join(id).join(DATA))
    }

    /// Notes that in the entry.
    ///
    /// # Errors
    /// When the disk fails.
    pub(super) fn measure(&self, id: &str) -> io::Result<()> {
        let dir = self.dir.join(id);
        let bytes = Some(self.size(id));
        let _turn = turn();
        read(&dir)?.filter(Entry::has_data).map_or(Ok(()), |entry| write(&dir, &Entry { bytes, ..entry }))
    }

    /// Deletes an entry's data, and returns whether there was any. The entry stays.
    ///
    /// # Errors
    /// When the disk fails. [`Trash::tidy`] deletes what is left.
    pub(super) fn drop_data(&self, id: &str) -> io::Result<bool> {
        let dir = self.dir.join(id);
        let renamed = {
            let _turn = turn();
            if_there(rename(&dir.join(DATA), &dir.join(DROPPED)))?
        };
        if_there(fs::remove_dir_all(dir.join(DROPPED))).map(|_| renamed.is_some())
    }

    /// Deletes an entry with its data, and returns whether there was any.
    ///
    /// # Errors
    /// As [`Trash::drop_data`].
    pub(super) fn remove(&self, id: &str) -> io::Result<bool> {
        let had_data = self.drop_data(id)?;
        let _turn = turn();
        if_there(fs::remove_dir_all(self.dir.join(id))).map(|_| had_data)
    }

    /// Deletes what a crash has left, and data whose entry is damaged: nothing says when that ends.
    ///
    /// # Errors
    /// When the disk fails. It goes on with the other entries.
    pub(super) fn tidy(&self) -> io::Result<()> {
        let tidy = |dir: PathBuf| -> io::Result<()> {
            if_there(fs::remove_dir_all(dir.join(DROPPED)))?;
            let _turn = turn();
            if read(&dir)?.is_none() { if_there(fs::remove_dir_all(&dir)).map(drop) } else { Ok(()) }
        };
        let outcomes: Vec<_> = self.ids()?.into_iter().map(|id| tidy(self.dir.join(id))).collect();
        outcomes.into_iter().collect()
    }

    /// Whether its disk has no room for deleted data.
    ///
    /// # Errors
    /// When it never had an entry, or the disk fails.
    pub(super) fn is_too_full(&self) -> io::Result<bool> {
        let disk = nix::sys::statvfs::statvfs(&self.dir)?;
        Ok(trash::is_too_full(disk.blocks().saturating_sub(disk.blocks_free()), disk.blocks_available()))
    }

    fn ids(&self) -> io::Result<Vec<String>> {
        let listed = if_there(fs::read_dir(&self.dir))?.into_iter().flatten();
        listed.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }
}

fn if_there<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn has_data(dir: &Path) -> io::Result<bool> {
    Ok(if_there(dir.join(DATA).symlink_metadata())?.is_some())
}

/// An entry, with the stage that its files show. `None`: it is missing or damaged.
fn read(dir: &Path) -> io::Result<Option<Entry>> {
    let json = if_there(fs::read(dir.join(ENTRY)))?;
    let Some(mut entry) = json.and_then(|json| serde_json::from_slice::<Entry>(&json).ok()) else { return Ok(None) };
    if has_data(dir)? {
        entry.stage = Stage::Kept;
    } else if entry.has_data() {
        entry.stage = Stage::Dropped;
    }
    Ok(Some(entry))
}

fn write(dir: &Path, entry: &Entry) -> io::Result<()> {
    let new = dir.join(ENTRY).with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(&serde_json::to_vec(entry)?).and_then(|()| file.sync_all())?;
    fs::rename(new, dir.join(ENTRY)).and_then(|()| sync(dir))
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_crdt_state::Kind;
    use tempfile::TempDir;

    use super::*;

    fn key(incarnation: u32) -> ObjectKey {
        ObjectKey::root(&Kind::new("PersistentVolumeClaim"), "data", incarnation)
    }

    /// A trash with the entry `a`, whose folder has one file.
    fn filled() -> (TempDir, Trash) {
        let parent = tempfile::tempdir().unwrap();
        let (trash, old) = (Trash::within(parent.path()), parent.path().join("old"));
        fs::create_dir(&old).and_then(|()| fs::write(old.join("rows"), "apple")).unwrap();
        trash.put("a", &Entry::in_place(key(1), 5, None), &old).unwrap();
        assert!(!old.exists());
        (parent, trash)
    }

    fn stages(trash: &Trash) -> Vec<Stage> {
        trash.entries().unwrap().into_iter().map(|(_, entry)| entry.stage).collect()
    }

    #[test]
    fn data_comes_back_once_and_a_failed_attempt_loses_nothing() {
        let (parent, trash) = filled();
        let take = |target: &str| trash.take("a", &key(2), &parent.path().join(target), |_| Ok(()));
        assert!(take("no/such/place").is_err());
        assert_eq!(stages(&trash), [Stage::Kept]);
        assert_eq!([take("new").unwrap(), take("again").unwrap()], [true, false]);
        assert_eq!(fs::read_to_string(parent.path().join("new/rows")).unwrap(), "apple");
        assert_eq!(stages(&trash), [Stage::Returned(key(2))]);
    }

    #[test]
    fn an_entry_outlasts_its_data_until_it_is_removed() {
        let (_parent, trash) = filled();
        trash.measure("a").unwrap();
        assert!(trash.entries().unwrap()[0].1.bytes.is_some());
        assert!(trash.drop_data("a").unwrap());
        assert_eq!(stages(&trash), [Stage::Dropped]);
        assert!(!trash.remove("a").unwrap() && trash.ids().unwrap().is_empty());
    }

    #[test]
    fn tidying_deletes_only_what_cannot_come_back() {
        let (_parent, trash) = filled();
        fs::create_dir_all(trash.dir.join("a/dropped/half")).unwrap();
        fs::create_dir_all(trash.dir.join("b/data")).unwrap();
        trash.tidy().unwrap();
        assert_eq!((trash.ids().unwrap(), stages(&trash)), (vec!["a".to_owned()], vec![Stage::Kept]));
        assert!(!trash.dir.join("a/dropped").exists());
    }
}
