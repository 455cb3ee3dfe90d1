//! The disk: batches of records, each batch whole or not at all, and durable before it is reported as written.
//!
//! One thread owns the database. Batches that arrive while it writes are committed together, so that many writers share
//! one flush.

use std::fs::{File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use skein_core::node::{is_genesis_row, is_settings_row};
use skein_crdt_state::DiskRecord;
use skein_crdt_state::store::tables;
use tracing::{debug, error};

mod database;
mod spill;
mod wal;

pub use database::Database;
use database::{RowUpdates, row_key};
pub(crate) use spill::SpillFile;

/// The database in the data directory.
pub(crate) const FILE_NAME: &str = "state.redb";
/// Its write-ahead log.
pub(crate) const LOG_NAME: &str = "state.wal";
/// How the name of a directory with damaged files begins.
const DAMAGED_PREFIX: &str = "damaged-state-";
/// The most batches that wait for the disk; then the core blocks, and with it all writers.
const MAX_WAITING: usize = 1024;
/// How long no batch must come before the file is shrunk.
const IDLE: Duration = Duration::from_secs(1);

/// The rows on a disk: (table, key, value). Large external values are read separately.
pub type DiskRows = Vec<(String, Vec<u8>, Vec<u8>)>;

/// Why the disk cannot be used. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// Another daemon has it.
    #[error("{0} is in use by another skein daemon; stop it first, or use another --data-dir")]
    InUse(PathBuf),
    /// It cannot be opened or read.
    #[error(
        "{path} cannot be used: {reason}; move it away to start empty and take the state from the other members again, if there are any"
    )]
    Unusable {
        /// The file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// Its content is not what was written.
    #[error(
        "{path} is damaged: {reason}. This node knows no other member to take the state from, so it waits. Restore the file, or move the \
         data directory away and run `skein restore`"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// How.
        reason: String,
    },
    /// The write-ahead log is needed and cannot be read.
    #[error(
        "{path} holds the latest writes and cannot be read: {reason}; move {FILE_NAME} away to take the state from the other members \
         again, or, if there are none, run `echo {discard} > {LOG_NAME}` in that directory to start without those writes",
        discard = wal::DISCARD
    )]
    Log {
        /// The file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
}

impl DiskError {
    /// Whether the files are at fault, and not the disk or another process.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, DiskError::Damaged { .. } | DiskError::Log { .. })
    }

    /// What is wrong, without the advice.
    pub(crate) fn cause(&self) -> String {
        match self {
            DiskError::Damaged { path, reason } | DiskError::Log { path, reason } => {
                format!("{} is damaged: {reason}", path.display())
            }
            other => other.to_string(),
        }
    }

    fn from_redb(path: PathBuf, error: &redb::Error) -> Self {
        let is_garbled =
            |error: &std::io::Error| matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof);
        match error {
            redb::Error::DatabaseAlreadyOpen => DiskError::InUse(path),
            redb::Error::Corrupted(_) => DiskError::Damaged { path, reason: error.to_string() },
            redb::Error::Io(cause) if is_garbled(cause) => DiskError::Damaged { path, reason: error.to_string() },
            _ => DiskError::Unusable { path, reason: error.to_string() },
        }
    }
}

/// What became of batches.
#[derive(Debug)]
pub enum BatchResult {
    /// All up to this one are durable.
    Until(u64),
    /// This batch and those after it were rejected; nothing of them is on disk. All that come are rejected until one asks again.
    Failed(u64, String),
}

/// A batch that waits to be written.
struct QueuedBatch {
    number: u64,
    records: Arc<[DiskRecord]>,
    /// Whether it holds all that was rejected before it.
    again: bool,
}

type DiskTest = Box<dyn Fn(&[u8]) -> bool + Send>;

/// What the thread is asked to do.
enum DiskRequest {
    Write(QueuedBatch),
    /// Send the first value that passes a test.
    Find(DiskTest, mpsc::Sender<Vec<u8>>),
}

/// Finds spilled values in the database, while its thread runs.
#[derive(Debug, Clone)]
pub(crate) struct ValueFinder(Weak<mpsc::SyncSender<DiskRequest>>);

impl ValueFinder {
    /// It may read all of them.
    fn find(&self, is_it: impl Fn(&[u8]) -> bool + Send + 'static) -> Option<Vec<u8>> {
        let (sender, found) = mpsc::channel();
        self.0.upgrade()?.send(DiskRequest::Find(Box::new(is_it), sender)).ok()?;
        found.recv().ok()
    }
}

/// The thread that writes.
pub struct DiskWriter {
    batches: Option<Arc<mpsc::SyncSender<DiskRequest>>>,
    thread: Option<JoinHandle<()>>,
}

/// Opens the disk in a data directory and reads its rows.
///
/// # Errors
/// When another daemon holds it or it cannot be read.
pub fn open(dir: &Path) -> Result<(Database, DiskRows), DiskError> {
    containing_panics(dir, || {
        let database = Database::open_checked(dir)?;
        let rows = database.rows().map_err(|error| DiskError::from_redb(dir.join(FILE_NAME), &error))?;
        Ok((database, rows))
    })
}

/// As [`open`], but waits a moment for the lock. A daemon that was just killed holds it until the kernel has ended all its threads.
pub(crate) fn open_after_predecessor(dir: &Path) -> Result<(Database, DiskRows), DiskError> {
    const RETRIES: u32 = 20;
    const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
    for _ in 0..RETRIES {
        match open(dir) {
            Err(DiskError::InUse(_)) => std::thread::sleep(PAUSE),
            other => return other,
        }
    }
    open(dir)
}

/// redb trusts the pages of a file that was closed cleanly, and panics on some that are damaged.
fn containing_panics<T>(dir: &Path, read: impl FnOnce() -> Result<T, DiskError>) -> Result<T, DiskError> {
    let damaged =
        |_| Err(DiskError::Damaged { path: dir.join(FILE_NAME), reason: "its pages cannot be read".to_owned() });
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(read)).unwrap_or_else(damaged)
}

/// Moves damaged files into a directory of their own, which it returns. `when` is part of its name.
pub(crate) fn quarantine(dir: &Path, when: &str) -> Result<PathBuf, DiskError> {
    let directory = dir.join(format!("{DAMAGED_PREFIX}{when}"));
    let moved = std::fs::create_dir_all(&directory).and_then(|()| {
        // The log is of no use without the database, and is not read beside a new one.
        let mut files = [FILE_NAME, LOG_NAME].into_iter().filter(|file| dir.join(file).exists());
        files.try_for_each(|file| std::fs::rename(dir.join(file), directory.join(file)))
    });
    moved
        .map(|()| directory)
        .map_err(|error| DiskError::Unusable { path: dir.join(FILE_NAME), reason: error.to_string() })
}

/// The directories that [`quarantine`] has made.
pub(crate) fn damaged_dirs(dir: &Path) -> Vec<PathBuf> {
    // A directory that cannot be read is reported as that.
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten();
    paths
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED_PREFIX))
        .map(|entry| entry.path())
        .collect()
}

/// Whether a daemon runs on a data directory.
pub fn is_in_use(dir: &Path) -> bool {
    dir.join(FILE_NAME).exists() && matches!(containing_panics(dir, || Database::open(dir)), Err(DiskError::InUse(_)))
}

/// A file that its owner alone may open, whatever the system gives to new ones and whatever it had before.
fn open_private(path: &Path) -> std::io::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if file.metadata()?.mode() & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(file)
}

/// Writes what a node begins with, and waits until it is on disk. What an earlier beginning left there that was cut short goes:
/// no start has used it, and it may be of another cluster. A disk that a start has used stays that of its cluster.
///
/// # Errors
/// When the disk rejects; then all is as it was.
pub fn begin_with(
    dir: &Path,
    database: &mut Database,
    found: &mut DiskRows,
    mut first: DiskRows,
) -> Result<(), DiskError> {
    let unusable = |reason: redb::Error| DiskError::Unusable { path: dir.join(FILE_NAME), reason: reason.to_string() };
    // Each start writes other records than a beginning does.
    let is_unused = found
        .iter()
        .all(|(table, key, _)| table == tables::MEMBERS || is_genesis_row(table, key) || is_settings_row(table, key));
    if !is_unused {
        first.retain(|(table, key, _)| !is_genesis_row(table, key));
    }
    let left_behind = if is_unused { std::mem::take(found) } else { DiskRows::new() };
    let removed = left_behind.iter().map(|(table, key, _)| (row_key(table, key), None));
    let added = first.iter().map(|(table, key, value)| (row_key(table, key), Some(value[..].into())));
    database.commit(removed.chain(added).collect(), false).map_err(unusable)?;
    found.extend(first);
    Ok(())
}

impl DiskWriter {
    /// Starts the thread. `written` is called on it after each commit.
    pub fn start(
        dir: &Path,
        database: Database,
        written: impl FnMut(BatchResult) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (batches, incoming) = mpsc::sync_channel(MAX_WAITING);
        let dir = dir.to_owned();
        let thread = std::thread::Builder::new()
            .name("skein-disk".into())
            .spawn(move || write_all(&dir, database, &incoming, written))?;
        Ok(DiskWriter { batches: Some(Arc::new(batches)), thread: Some(thread) })
    }

    pub(crate) fn finder(&self) -> ValueFinder {
        ValueFinder(self.batches.as_ref().map_or_else(Weak::new, Arc::downgrade))
    }

    /// Hands over a batch; batches come in rising order. After a rejection all are rejected until one asks again, which holds
    /// what was rejected. Waits while too many are on their way.
    pub fn persist(&self, number: u64, records: Arc<[DiskRecord]>, again: bool) {
        if let Some(batches) = &self.batches {
            // The thread ends only when this sender is dropped.
            let _ = batches.send(DiskRequest::Write(QueuedBatch { number, records, again }));
        }
    }
}

impl Drop for DiskWriter {
    fn drop(&mut self) {
        self.batches = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn write_all(
    dir: &Path,
    database: Database,
    incoming: &mpsc::Receiver<DiskRequest>,
    mut written: impl FnMut(BatchResult),
) {
    // After an error the database takes nothing more until it has been opened again; then there is none here.
    let mut open = Some(database);
    // A run's first batch has the store format. That must be in the database, where any program looks, before anything is in the log.
    let mut use_log = false;
    let mut is_rejecting = false;
    while let Some(first) = next_request(incoming, &mut open) {
        let mut batches = Vec::new();
        for request in std::iter::once(first).chain(incoming.try_iter().take(MAX_WAITING)) {
            match request {
                DiskRequest::Write(batch) => batches.push(batch),
                DiskRequest::Find(is_it, found) => {
                    find(&mut open, &is_it).into_iter().for_each(|item| drop(found.send(item)));
                }
            }
        }
        if batches.is_empty() {
            continue;
        }
        if is_rejecting {
            // Without what was rejected before it a batch may not stand.
            let Some(again) = batches.iter().position(|batch| batch.again) else { continue };
            batches.drain(..again);
        }
        let (from, until) = (batches[0].number, batches.last().map_or(0, |batch| batch.number));
        let records = batches.iter().flat_map(|batch| batch.records.iter());
        let updates = records.map(|record| (row_key(record.table, &record.key), record.value.clone())).collect();
        match write(dir, &mut open, updates, use_log) {
            Ok(()) => {
                (is_rejecting, use_log) = (false, true);
                debug!(from, until, "batches on disk");
                written(BatchResult::Until(until));
            }
            Err(reason) => {
                error!(from, until, %reason, "the disk refuses writes");
                (open, is_rejecting) = (None, true);
                written(BatchResult::Failed(from, reason));
            }
        }
    }
    if let Some(Err(error)) = open.filter(|_| use_log).map(|mut database| database.commit(RowUpdates::new(), false)) {
        debug!(%error, "the log stays until the next start");
    }
}

/// `None` also if the database fails, after which the daemon ends.
fn find(open: &mut Option<Database>, is_it: &DiskTest) -> Option<Vec<u8>> {
    let database = open.as_mut()?;
    // This takes in what is only in the log.
    database.commit(RowUpdates::new(), false).ok()?;
    database.find(is_it).ok()?
}

/// Waits for a request, and shrinks the file if none comes for a while. `None`: the daemon stops.
fn next_request(incoming: &mpsc::Receiver<DiskRequest>, open: &mut Option<Database>) -> Option<DiskRequest> {
    match incoming.recv_timeout(IDLE) {
        Err(mpsc::RecvTimeoutError::Timeout) => {}
        other => return other.ok(),
    }
    let shrunk = open.as_mut().map_or(Ok(()), Database::shrink);
    let batch = incoming.recv().ok();
    // Closed only now, so that the file stayed locked during the wait.
    if let Err(error) = shrunk {
        error!(%error, "the database could not be written while idle; it is opened again");
        *open = None;
    }
    batch
}

fn write(dir: &Path, open: &mut Option<Database>, updates: RowUpdates, use_log: bool) -> Result<(), String> {
    let database = match open {
        Some(database) => database,
        None => open.insert(Database::open(dir).map_err(|error| error.to_string())?),
    };
    database.commit(updates, use_log).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io;
    use std::sync::atomic::{AtomicBool, Ordering};

    use redb::backends::FileBackend;
    use redb::{BackendError, StorageBackend};
    use skein_core::node::genesis_row;
    use skein_crdt_state::ClusterId;

    use super::*;

    fn record(key: &str, value: Option<&str>) -> DiskRecord {
        DiskRecord { table: "t", key: key.as_bytes().into(), value: value.map(|value| value.as_bytes().into()) }
    }

    #[test]
    fn what_was_reported_as_written_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let (database, rows) = open(dir.path()).unwrap();
        assert!(rows.is_empty());
        let (sender, receiver) = mpsc::channel();
        let disk = DiskWriter::start(dir.path(), database, move |written| sender.send(written).unwrap()).unwrap();
        disk.persist(1, [record("a", Some("1")), record("b", Some("2"))].into(), false);
        disk.persist(2, [record("a", None), record("c", Some("3"))].into(), false);
        let mut until = 0;
        while until < 2 {
            match receiver.recv().unwrap() {
                BatchResult::Until(batch) => until = batch,
                BatchResult::Failed(_, reason) => panic!("{reason}"),
            }
        }
        drop(disk);
        let (_, rows) = open(dir.path()).unwrap();
        let keys: Vec<_> = rows.iter().map(|(table, key, _)| (table.as_str(), key.as_slice())).collect();
        assert_eq!(keys, [("t", b"b".as_slice()), ("t", b"c".as_slice())]);
    }

    /// A file on a disk that is full at times.
    #[derive(Debug)]
    struct FullDiskFile {
        file: FileBackend,
        is_full: Arc<AtomicBool>,
    }

    impl FullDiskFile {
        fn capacity(&self) -> io::Result<()> {
            if self.is_full.load(Ordering::Relaxed) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        }
    }

    impl StorageBackend for FullDiskFile {
        fn len(&self) -> Result<u64, BackendError> {
            self.file.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.file.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.capacity()?;
            self.file.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            self.capacity()?;
            self.file.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.capacity()?;
            self.file.write(offset, data)
        }
    }

    #[test]
    fn a_database_closed_by_an_error_is_reopened_on_the_next_request() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        let (file, is_full) = (open_private(&dir.path().join(FILE_NAME)).unwrap(), Arc::new(AtomicBool::new(false)));
        let narrow = FullDiskFile { file: FileBackend::new(file), is_full: is_full.clone() };
        let database = Database::over(dir.path(), redb::Builder::new().create_with_backend(narrow).unwrap()).unwrap();
        let (sender, receiver) = mpsc::channel();
        let disk = DiskWriter::start(dir.path(), database, move |written| sender.send(written).unwrap()).unwrap();
        disk.persist(1, [record("a", Some("1"))].into(), false);
        assert!(matches!(receiver.recv().unwrap(), BatchResult::Until(1)));
        is_full.store(true, Ordering::Relaxed);
        disk.persist(2, [record("b", Some("2"))].into(), false);
        assert!(matches!(receiver.recv().unwrap(), BatchResult::Failed(2, _)));
        is_full.store(false, Ordering::Relaxed);
        // Without what was rejected before it this one may not stand.
        disk.persist(3, [record("c", Some("3"))].into(), false);
        disk.persist(4, [record("b", Some("2")), record("d", Some("4"))].into(), true);
        assert!(matches!(receiver.recv().unwrap(), BatchResult::Until(4)));
        drop(disk);
        let (_, rows) = open(dir.path()).unwrap();
        let keys: Vec<_> = rows.iter().map(|(_, key, _)| key.as_slice()).collect();
        assert_eq!(keys, [b"a", b"b", b"d"]);
    }

    #[test]
    fn what_a_node_begins_with_is_on_disk_and_what_was_cut_short_before_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let row = |table: &str, key: u8| (table.to_owned(), vec![key], vec![key; 3]);
        let begin = |first: DiskRows| {
            let (mut database, mut found) = open(dir.path()).unwrap();
            begin_with(dir.path(), &mut database, &mut found, first).unwrap();
            drop(database);
            let (_, rows) = open(dir.path()).unwrap();
            assert_eq!(rows, found, "what is in memory is what is on disk");
            rows
        };
        assert_eq!(begin(vec![row("members", 1), row("members", 2)]).len(), 2);
        assert_eq!(begin(vec![row("members", 3), row("t", 0)]), [row("members", 3), row("t", 0)]);
        assert_eq!(begin(vec![row("u", 4)]).len(), 3, "a start has used it: it stays");
    }

    #[test]
    fn a_used_disk_stays_bound_to_its_cluster_when_another_is_founded_on_it() {
        let dir = tempfile::tempdir().unwrap();
        let (local, other) = (genesis_row(ClusterId([1; 16])), genesis_row(ClusterId([2; 16])));
        let (mut database, mut found) = open(dir.path()).unwrap();
        for row in [&other, &local] {
            begin_with(dir.path(), &mut database, &mut found, vec![row.clone()]).unwrap();
            assert_eq!(found, std::slice::from_ref(row), "nobody has started on it");
        }
        found.push(("meta".to_owned(), b"boot".to_vec(), vec![1]));
        begin_with(dir.path(), &mut database, &mut found, vec![other]).unwrap();
        assert!(found.len() == 2 && found[0] == local);
    }

    #[test]
    fn the_file_is_its_owners_alone_also_if_it_was_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        for _ in 0..2 {
            drop(open(dir.path()).unwrap());
            assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
            std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        }
    }

    #[test]
    fn a_page_that_has_rotted_is_found_or_did_not_matter() {
        let dir = tempfile::tempdir().unwrap();
        let rows: DiskRows = (0..200_u8).map(|key| ("t".to_owned(), vec![key], vec![key; 500])).collect();
        let (mut database, mut found) = open(dir.path()).unwrap();
        begin_with(dir.path(), &mut database, &mut found, rows.clone()).unwrap();
        drop(database);
        let (path, mut damages) = (dir.path().join(FILE_NAME), 0);
        let sound = std::fs::read(&path).unwrap();
        for page in (0..sound.len()).step_by(4096).filter(|page| sound[*page..][..4096] != [0; 4096]) {
            let mut rotten = sound.clone();
            rotten[page..][..4096].fill(0);
            std::fs::write(&path, rotten).unwrap();
            match open(dir.path()) {
                Ok((_, found)) => assert!(found == rows, "rows are missing without page {page}"),
                Err(error) => {
                    assert!(error.is_damage(), "{error}");
                    damages += 1;
                }
            }
        }
        assert!(damages > 20);
        let kept = quarantine(dir.path(), "now").unwrap();
        assert!(kept.join(FILE_NAME).exists() && open(dir.path()).unwrap().1.is_empty());
        assert_eq!(damaged_dirs(dir.path()), [kept]);
    }

    #[test]
    fn a_second_daemon_on_the_same_directory_is_told_so() {
        let dir = tempfile::tempdir().unwrap();
        let _first = open(dir.path()).unwrap();
        assert!(matches!(open(dir.path()), Err(DiskError::InUse(_))));
    }

    #[test]
    fn a_daemon_waits_for_the_lock_of_its_killed_predecessor() {
        let dir = tempfile::tempdir().unwrap();
        let predecessor = open(dir.path()).unwrap();
        let ending = std::thread::spawn(move || {
            std::thread::sleep(std::time::Duration::from_millis(200));
            drop(predecessor);
        });
        open_after_predecessor(dir.path()).unwrap();
        ending.join().unwrap();
    }
}
