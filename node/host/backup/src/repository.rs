//! Reads and writes the parts of a repository. A part is durable once its write returns.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::archive_stream::ArchiveChunks;
use crate::chunker::MAX_CHUNK_BYTES;
use crate::contents::BackupContents;
use crate::error::{Error, Result, blocking};
use crate::files;
use crate::keys::{ChunkId, KeyFile, SecretKey, WriterKey};
use crate::listing::{self, RepositoryFile};
use crate::location::{RepositoryLocation, RetryPolicy, is_full};
use crate::manifest::{BackupSummary, Manifest, SavedVolume};
use crate::volume::VolumeFormat;

const KEY_FILE: &str = "key";
const BACKUPS: &str = "backups";
const CHUNKS: &str = "chunks";
/// The largest key file, sealed chunk and manifest that are read, in bytes. A larger one counts as damaged.
const MAX_KEY_FILE_BYTES: u64 = 4 << 10;
const MAX_SEALED_CHUNK_BYTES: u64 = 2 * MAX_CHUNK_BYTES as u64;
const MAX_MANIFEST_BYTES: u64 = 1 << 30;
/// How many chunks are sent or fetched at a time.
pub(crate) const CHUNKS_AT_ONCE: usize = 4;

/// Volumes with the names of their backups, by their claims' namespaces and names.
pub(crate) type SavedVolumes = BTreeMap<(String, String), (String, SavedVolume)>;

/// Whether a directory of this machine holds a repository. It waits for the disk.
pub fn is_repository(directory: &std::path::Path) -> bool {
    let path = directory.join(KEY_FILE);
    path.symlink_metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() <= MAX_KEY_FILE_BYTES)
        && std::fs::read(&path).is_ok_and(|bytes| KeyFile::read(&bytes, KEY_FILE).is_ok())
}

/// A directory or bucket, whatever it holds.
#[derive(Debug, Clone)]
pub(crate) struct RepositoryStorage {
    location: RepositoryLocation,
    retry: RetryPolicy,
    clients: Arc<StorageClients>,
}

/// What the clones of a [`RepositoryStorage`] share.
#[derive(Debug, Default)]
struct StorageClients {
    /// By how they retry, and whether they send checksums.
    made: Mutex<BTreeMap<(RetryPolicy, bool), SharedObjectStore>>,
    /// Set by the first write that succeeds. A bucket with Object Lock takes none without a checksum, and some servers none with one.
    sends_checksums: OnceLock<bool>,
}

type SharedObjectStore = Arc<dyn ObjectStore>;

impl RepositoryStorage {
    fn at(location: &RepositoryLocation) -> Result<Self> {
        let storage =
            RepositoryStorage { location: location.clone(), retry: RetryPolicy::Briefly, clients: Arc::default() };
        storage.store(false).map(|_| storage)
    }

    pub(crate) fn retrying(&self, retry: RetryPolicy) -> Self {
        RepositoryStorage { retry, ..self.clone() }
    }

    fn store(&self, sends_checksums: bool) -> Result<SharedObjectStore> {
        let mut created = self.clients.made.lock();
        Ok(match created.entry((self.retry, sends_checksums)) {
            Entry::Occupied(store) => store.get().clone(),
            Entry::Vacant(place) => place.insert(self.location.connect(self.retry, sends_checksums)?).clone(),
        })
    }

    /// A part's path for messages.
    fn full(&self, part: &str) -> String {
        format!("{}/{part}", self.location.to_string().trim_end_matches('/'))
    }

    fn failed(&self, part: &str, error: &object_store::Error) -> Error {
        Error::Storage {
            part: self.full(part),
            reason: self.location.explain(error.to_string()),
            is_full: is_full(error),
        }
    }

    pub(crate) async fn get(&self, part: &str, max_bytes: u64) -> Result<Bytes> {
        match self.store(false)?.get(&Path::from(part)).await {
            Ok(result) if result.meta.size > max_bytes => Err(Error::Damaged(self.full(part))),
            Ok(result) => result.bytes().await.map_err(|error| self.failed(part, &error)),
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing(self.full(part))),
            Err(error) => Err(self.failed(part, &error)),
        }
    }

    pub(crate) async fn put(&self, part: &str, bytes: Vec<u8>) -> Result<()> {
        let payload = PutPayload::from(bytes);
        let sends_checksums = self.clients.sends_checksums.get().copied();
        // Briefly first, since a full bucket answers as a failing one does, and waiting makes no room.
        let brief = self.retrying(RetryPolicy::Briefly);
        let mut outcome = brief.put_either_way(part, &payload, sends_checksums).await;
        if self.retry == RetryPolicy::Persistently && matches!(outcome, Err(Error::Storage { is_full: false, .. })) {
            outcome = self.put_either_way(part, &payload, sends_checksums).await;
        }
        outcome
    }

    async fn put_either_way(&self, part: &str, payload: &PutPayload, sends_checksums: Option<bool>) -> Result<()> {
        let path = Path::from(part);
        let first = sends_checksums.unwrap_or(false);
        let Err(error) = self.store(first)?.put(&path, payload.clone()).await else {
            self.clients.sends_checksums.get_or_init(|| first);
            return Ok(());
        };
        if sends_checksums.is_none()
            && self.retrying(RetryPolicy::Briefly).store(true)?.put(&path, payload.clone()).await.is_ok()
        {
            self.clients.sends_checksums.get_or_init(|| true);
            return Ok(());
        }
        Err(self.failed(part, &error))
    }

    /// Deletes a part if it exists.
    pub(crate) async fn delete(&self, part: &str) -> Result<()> {
        match self.store(false)?.delete(&Path::from(part)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(part, &error)),
        }
    }

    /// Folds all parts below a directory into a collection, one at a time.
    pub(crate) async fn list<T: 'static, C: Default + Extend<T> + Send + 'static>(
        &self,
        dir: &'static str,
        read: fn(RepositoryFile) -> Option<T>,
    ) -> Result<C> {
        let mut all = C::default();
        if let Some(top) = self.location.dir() {
            let (top, part) = (top.to_owned(), self.full(dir));
            return blocking(move || {
                let walked = listing::walk(&top, dir, 0, &mut |file| all.extend(read(file)));
                walked.map(|()| all).map_err(|error| Error::Storage { part, reason: error.to_string(), is_full: false })
            })
            .await;
        }
        let mut parts = self.store(false)?.list(Some(&Path::from(dir)));
        while let Some(part) = parts.try_next().await.map_err(|error| self.failed(dir, &error))? {
            all.extend(read(RepositoryFile {
                path: part.location.to_string(),
                modified_s: part.last_modified.timestamp(),
            }));
        }
        Ok(all)
    }

    async fn key_file(&self) -> Result<KeyFile> {
        match self.get(KEY_FILE, MAX_KEY_FILE_BYTES).await {
            Err(Error::Missing(_)) if self.names().await?.is_empty() => {
                Err(Error::Other(format!("there are no backups in {}; check the location", self.location)))
            }
            Err(Error::Missing(part)) => {
                Err(Error::Other(format!("{part} is missing, and no backup opens without it; put it back from a copy")))
            }
            bytes => KeyFile::read(&bytes?, &self.full(KEY_FILE)),
        }
    }

    async fn names(&self) -> Result<BTreeSet<String>> {
        // Files that others leave, such as `.DS_Store`, are no backups.
        let is_name = |name: &&str| name.starts_with(|c: char| c.is_ascii_digit()) && !name.contains('.');
        let all: Vec<String> = self.list(BACKUPS, |part| Some(part.name().to_owned())).await?;
        Ok(all.iter().map(String::as_str).filter(is_name).map(str::to_owned).collect())
    }
}

/// A repository, opened with a key that belongs to it.
#[derive(Debug, Clone)]
pub struct Repository {
    pub(crate) storage: RepositoryStorage,
    pub(crate) key: WriterKey,
    /// How many chunks it and its clones have read, for a restore's progress.
    pub(crate) chunks_read: Arc<AtomicUsize>,
}

impl Repository {
    fn new(storage: &RepositoryStorage, key: WriterKey) -> Self {
        Repository { storage: storage.retrying(RetryPolicy::Persistently), key, chunks_read: Arc::default() }
    }

    /// Where it is.
    pub fn location(&self) -> &RepositoryLocation {
        &self.storage.location
    }

    /// Makes a repository with this passphrase unless there is one. Returns its key, and whether it is new.
    ///
    /// # Errors
    /// When the location cannot be read or written, or as [`Repository::unlock`].
    pub async fn initialize(location: &RepositoryLocation, passphrase: &str) -> Result<(WriterKey, bool)> {
        match Self::create(location, passphrase).await? {
            Some(secret) => Ok((secret.writer(), true)),
            None => Ok((Self::unlock(location, passphrase).await?.1.writer(), false)),
        }
    }

    /// `None`: there is a repository already.
    async fn create(location: &RepositoryLocation, passphrase: &str) -> Result<Option<SecretKey>> {
        if let Some(dir) = location.dir() {
            let failed = |error: std::io::Error| Error::Storage {
                part: location.to_string(),
                reason: error.to_string(),
                is_full: false,
            };
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        }
        let storage = RepositoryStorage::at(location)?;
        match storage.get(KEY_FILE, MAX_KEY_FILE_BYTES).await {
            // A new key would hide that the old one is lost.
            Err(Error::Missing(_)) if storage.names().await?.is_empty() => {}
            Ok(_) | Err(Error::Missing(_)) => return Ok(None),
            Err(error) => return Err(error),
        }
        let passphrase = Zeroizing::new(passphrase.to_owned());
        let (bytes, secret) = blocking(move || KeyFile::generate(&passphrase)).await?;
        match storage.store(false)?.put_opts(&Path::from(KEY_FILE), bytes.clone().into(), PutMode::Create.into()).await
        {
            Ok(_) => Ok(Some(secret)),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(None),
            // FAT has no hard links, and some S3 servers no conditional writes.
            Err(_) => match storage.get(KEY_FILE, MAX_KEY_FILE_BYTES).await {
                Err(Error::Missing(_)) => storage.put(KEY_FILE, bytes).await.map(|()| Some(secret)),
                found => found.map(|_| None),
            },
        }
    }

    /// Opens a repository with its passphrase.
    ///
    /// # Errors
    /// When there is none, its key file is damaged, or the passphrase is wrong.
    pub async fn unlock(location: &RepositoryLocation, passphrase: &str) -> Result<(Self, SecretKey)> {
        let storage = RepositoryStorage::at(location)?;
        let (file, passphrase) = (storage.key_file().await?, Zeroizing::new(passphrase.to_owned()));
        let secret = blocking(move || file.unlock(&passphrase)).await?;
        let secret = secret.ok_or_else(|| Error::WrongPassphrase(location.to_string()))?;
        Ok((Repository::new(&storage, secret.writer()), secret))
    }

    /// Opens a repository without its passphrase.
    ///
    /// # Errors
    /// When there is none, or the key is of another.
    pub async fn open(location: &RepositoryLocation, key: WriterKey) -> Result<Self> {
        let storage = RepositoryStorage::at(location)?;
        if !storage.key_file().await?.has(&key) {
            let next = "run skein backup --to with its passphrase again";
            return Err(Error::Other(format!("{location} has been replaced by another repository; {next}")));
        }
        Ok(Repository::new(&storage, key))
    }

    /// The names of its backups, oldest first.
    ///
    /// # Errors
    /// When the storage fails.
    pub async fn names(&self) -> Result<Vec<String>> {
        Ok(self.storage.names().await?.into_iter().collect())
    }

    /// A backup's summary, what it holds, and the volumes and images that it should have and lacks, each with the reason.
    ///
    /// # Errors
    /// When its manifest is missing or damaged.
    pub async fn describe(&self, name: &str) -> Result<(BackupSummary, BackupContents, Vec<String>)> {
        let manifest = self.manifest(name).await?;
        let contents = manifest.contents();
        Ok((manifest.summary, contents, manifest.notes.gaps))
    }

    /// The name of the backup that was asked for, by default the newest.
    pub(crate) async fn choose(&self, name: Option<&str>) -> Result<String> {
        let (mut names, location) = (self.storage.names().await?, &self.storage.location);
        match name {
            Some(name) => names.take(name).ok_or_else(|| {
                Error::Other(format!("there is no backup {name} in {location}; skein backup list shows their names"))
            }),
            None => names.pop_last().ok_or_else(|| Error::Other(format!("there are no backups in {location}"))),
        }
    }

    pub(crate) async fn manifest(&self, name: &str) -> Result<Manifest> {
        let part = manifest_part(name);
        let sealed = self.storage.get(&part, MAX_MANIFEST_BYTES).await?;
        let (key, name, full) = (self.key.clone(), name.to_owned(), self.storage.full(&part));
        blocking(move || {
            let plain = key.open_manifest(&name, &sealed);
            plain.and_then(|plain| Manifest::decode(&plain)).ok_or(Error::Damaged(full))
        })
        .await
    }

    /// `None`: it is damaged, or has just been deleted.
    pub(crate) async fn readable_manifest(&self, name: &str) -> Result<Option<Manifest>> {
        match self.manifest(name).await {
            Err(Error::Damaged(_) | Error::Missing(_)) => Ok(None),
            manifest => manifest.map(Some),
        }
    }

    /// The volumes that a backup can give back.
    pub(crate) async fn volumes(&self, name: &str) -> Result<Vec<SavedVolume>> {
        let volumes = self.readable_manifest(name).await?.into_iter().flat_map(|manifest| manifest.volumes);
        Ok(volumes.filter(|volume| !volume.is_absent()).collect())
    }

    /// For each of these claims, the first of these backups that has its volume.
    pub(crate) async fn find(
        &self,
        mut claims: BTreeSet<(String, String)>,
        backups: &[String],
    ) -> Result<SavedVolumes> {
        let mut volumes = SavedVolumes::new();
        for name in backups {
            if claims.is_empty() {
                break;
            }
            for volume in self.volumes(name).await? {
                if claims.remove(&volume.claim()) {
                    volumes.insert(volume.claim(), (name.clone(), volume));
                }
            }
        }
        Ok(volumes)
    }

    /// Writes a manifest, which makes its backup exist.
    pub(crate) async fn commit(&self, manifest: Manifest) -> Result<()> {
        let (key, part) = (self.key.clone(), manifest_part(&manifest.summary.name));
        let seal = move || key.seal_manifest(&manifest.summary.name, &manifest.encode()?);
        let sealed = blocking(seal).await?;
        if sealed.len() as u64 > MAX_MANIFEST_BYTES {
            return Err(Error::other("the volumes are too large for one backup; name fewer with --volume"));
        }
        self.storage.put(&part, sealed).await
    }

    /// The names of all stored chunks.
    pub(crate) async fn chunks(&self) -> Result<BTreeSet<ChunkId>> {
        let read = |part: RepositoryFile| {
            let id = ChunkId(*blake3::Hash::from_hex(part.name()).ok()?.as_bytes());
            (part.path == chunk_part(&id)).then_some(id)
        };
        self.storage.list(CHUNKS, read).await
    }

    /// Stores a chunk. Returns how many bytes were sent.
    pub(crate) async fn put_chunk(self, id: ChunkId, plain: Vec<u8>) -> Result<u64> {
        let sealed = blocking(move || self.key.seal_chunk(&id, &plain)).await?;
        let bytes = sealed.len() as u64;
        self.storage.put(&chunk_part(&id), sealed).await.map(|()| bytes)
    }

    /// The verified plaintext of these chunks, in order.
    pub(crate) fn read(&self, secret: &SecretKey, ids: Vec<ChunkId>) -> BoxStream<'static, Result<Vec<u8>>> {
        let (storage, secret) = (self.storage.clone(), secret.clone());
        let chunks_read = self.chunks_read.clone();
        let read = move |id: ChunkId| {
            chunks_read.fetch_add(1, Ordering::Relaxed);
            let (storage, secret, part) = (storage.clone(), secret.clone(), chunk_part(&id));
            async move {
                let sealed = storage.get(&part, MAX_SEALED_CHUNK_BYTES).await?;
                blocking(move || secret.open_chunk(&id, &sealed).ok_or_else(|| Error::Damaged(storage.full(&part))))
                    .await
            }
        };
        // As tasks, so that they go on while their consumer is busy.
        let tasks = futures::stream::iter(ids).map(move |id| tokio::spawn(read(id)));
        tasks.buffered(CHUNKS_AT_ONCE).map(|chunk| chunk.map_err(Error::other)?).boxed()
    }

    /// The tar archive of a saved directory, with at least these paths from its root and all that is below them.
    pub(crate) fn archive(&self, secret: &SecretKey, volume: &SavedVolume, selected: &[PathBuf]) -> ArchiveChunks {
        let mut chunks = volume.stored();
        if volume.form != VolumeFormat::Files {
            return self.read(secret, chunks);
        }
        chunks.truncate(volume.tree.index_chunks);
        let (repository, secret) = (self.clone(), secret.clone());
        files::archive(move |ids| repository.read(&secret, ids), chunks, selected.iter().cloned().collect())
    }
}

pub(crate) fn manifest_part(name: &str) -> String {
    format!("{BACKUPS}/{name}")
}

pub(crate) fn chunk_part(id: &ChunkId) -> String {
    format!("{CHUNKS}/{}/{}", hex::encode(&id.0[..1]), hex::encode(id.0))
}
