//! `cp` on a volume itself, where the service's container cannot do it: that does not run well, may only read the volume, or has the
//! very file mounted. A holder stands in for it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};

use skein_compose::plan::reach::{self, Mount};
use skein_compose::progress::Stage;
use skein_compose::{Cluster, join};

use super::super::holder::{Holder, interruptible};
use super::super::up::{self, ProgressMode};
use super::{EMPTY_ARCHIVE, Engine, of_service, running, split, unwritten};
use crate::args::compose::CpFlags;
use crate::client::Client;
use crate::failure::Failure;

/// The unit of a tar archive, in bytes.
const BLOCK_BYTES: u64 = 512;

/// A `cp` from or to a claim.
pub(super) struct Copy<'a> {
    flags: &'a CpFlags,
    mount: Mount,
    /// As it was typed.
    path: &'a str,
    is_upload: bool,
    /// The mounts of parts of the claim that it may replace.
    touched: Vec<Mount>,
}

impl<'a> Copy<'a> {
    /// `None`: the container does it.
    pub(super) fn of(cluster: &Cluster, flags: &'a CpFlags) -> Result<Option<Self>, Failure> {
        let ((service, path), is_upload) = match (of_service(&flags.source), of_service(&flags.target)) {
            (Some(source), None) => (source, false),
            (None, Some(target)) => (target, true),
            _ => return Ok(None),
        };
        let whole = join(Path::new("/"), path);
        let source = Path::new(&flags.source);
        // A file that is copied into a folder may meet its own mount there.
        let inside = source.file_name().filter(|_| is_upload && source.is_file()).map(|name| whole.join(name));
        let own = inside.and_then(|inside| reach::mount_at(cluster, service, &inside).filter(|it| it.path == inside));
        let Some(mount) = own.or_else(|| reach::mount_at(cluster, service, &whole)) else { return Ok(None) };
        let inner = mount.inner.join(whole.strip_prefix(&mount.path).unwrap_or(Path::new("")));
        let is_touched = |other: &Mount| {
            let is_replaced = match source.file_name().filter(|_| source.is_file()) {
                Some(name) => other.inner == inner || other.inner == inner.join(name),
                None => other.inner.starts_with(&inner),
            };
            is_upload && other.claim == mount.claim && !other.inner.as_os_str().is_empty() && is_replaced
        };
        let touched = Vec::from_iter(reach::mounts(cluster).into_iter().filter(is_touched));
        let runs_well = running(cluster, &[service.to_owned()])?.iter().any(|one| one.state == Stage::Running);
        let can_itself = runs_well && touched.is_empty() && !(is_upload && mount.is_read_only);
        Ok((!can_itself).then_some(Copy { flags, mount, path, is_upload, touched }))
    }

    pub(super) async fn run(&self, client: &Client, cluster: &Cluster, progress: ProgressMode) -> Result<(), Failure> {
        if self.is_upload && self.flags.source != "-" {
            let source = &self.flags.source;
            fs::symlink_metadata(source).map_err(|error| Failure::new(format!("cannot read {source}: {error}")))?;
        }
        let mut holder = Holder::new(client, cluster, &BTreeSet::new(), Some(&self.mount.service))?;
        let copied = Box::pin(interruptible(self.copy(client, cluster, &mut holder))).await;
        let (released, mut cluster) = (holder.release().await, cluster.clone());
        holder.resume(&mut cluster).await.and(copied).and(released)?;
        if holder.paused.is_empty() {
            Ok(())
        } else {
            up::wait(client, &mut cluster, &holder.paused, false, None, progress).await
        }
    }

    async fn copy(&self, client: &Client, cluster: &Cluster, holder: &mut Holder<'_>) -> Result<(), Failure> {
        let CpFlags { source, target, archive, .. } = self.flags;
        holder.create().await?;
        let mut container = holder.container().await?;
        container.service.clone_from(&self.mount.service);
        let engine = Engine { client, cluster, container: &container };
        if !self.is_upload {
            return engine.download(self.path, Path::new(target), *archive).await;
        }
        let root = reach::root_of(&self.mount.claim);
        let held = |mount: &Mount| format!("{root}/{}", mount.inner.display());
        let mut files = Vec::new();
        for mount in &self.touched {
            files.extend((!engine.is_folder(&held(mount)).await?).then_some(mount));
        }
        let is_file = files.contains(&&self.mount);
        if is_file && !Path::new(source).is_file() {
            let Mount { service, path, .. } = &self.mount;
            return Err(Failure::new(format!("{service} has a file at {}, and {source} is none", path.display()))
                .next("name a file"));
        }
        holder.pause(&files.iter().map(|mount| mount.service.clone()).collect(), "which has that file mounted").await?;
        if !is_file {
            return engine.upload(source, self.path).await;
        }
        let over = engine.fetch(&held(&self.mount)).await?.map(|(header, _)| header);
        let real = fs::canonicalize(source).unwrap_or_else(|_| PathBuf::from(source));
        engine.put(&real, (&root, &self.mount.inner), over.as_ref()).await
    }
}

impl Engine<'_> {
    pub(in crate::verbs::compose) async fn is_folder(&self, path: &str) -> Result<bool, Failure> {
        let words = ["tar", "-xf", "-", "-C", path];
        Ok(self.ask(&words, Some(&mut EMPTY_ARCHIVE.as_slice()), &mut io::sink()).await?.is_ok())
    }

    /// What is at a path, with its content if it is a file; `None`: nothing is.
    pub(in crate::verbs::compose) async fn fetch(
        &self,
        path: &str,
    ) -> Result<Option<(tar::Header, io::Take<File>)>, Failure> {
        let (folder, name) = split(path);
        let mut file = tempfile::tempfile().map_err(|error| unwritten(&error))?;
        if let Err(why) = self.ask(&["tar", "-cf", "-", "-C", &folder, name], None, &mut file).await? {
            // The engine's complaint has no type. One that fails for another reason than a missing file fails here too.
            return if self.is_folder("/").await? { Ok(None) } else { Err(Failure::new(format!("{path}: {why}"))) };
        }
        first_entry(file).map(Some).map_err(|error| Failure::new(format!("the archive of {path}: {error}")))
    }

    /// Writes one file, link or empty folder to a path in a folder. It gets the owner and mode of `over`, if there is that.
    pub(in crate::verbs::compose) async fn put(
        &self,
        source: &Path,
        (folder, inner): (&str, &Path),
        over: Option<&tar::Header>,
    ) -> Result<(), Failure> {
        let mut archive = archive_of(source, inner, over)
            .map_err(|error| Failure::new(format!("cannot read {}: {error}", source.display())))?;
        let complaint = self.ask(&["tar", "-xf", "-", "-C", folder], Some(&mut archive), &mut io::sink()).await?;
        complaint.map_err(|why| Failure::new(format!("{} cannot be written to its volume: {why}", source.display())))
    }
}

fn first_entry(mut file: File) -> io::Result<(tar::Header, io::Take<File>)> {
    file.rewind()?;
    let mut archive = tar::Archive::new(&file);
    let entry = archive.entries()?.next().ok_or_else(|| io::Error::other("it is empty"))??;
    let (header, start, bytes) = (entry.header().clone(), entry.raw_file_position(), entry.size());
    drop(entry);
    file.seek(io::SeekFrom::Start(start))?;
    Ok((header, file.take(bytes)))
}

/// It is read as it is sent, since a film may not fit the disk for temporary files.
fn archive_of(source: &Path, name: &Path, over: Option<&tar::Header>) -> io::Result<impl Read + use<>> {
    let found = fs::symlink_metadata(source)?;
    let mut header = tar::Header::new_gnu();
    header.set_metadata(&found);
    if let Some(over) = over {
        header.set_mode(over.mode()?);
        // Podman gives every file out as root's. Root can use a file of any owner, so then the source's is the better one.
        if (over.uid()?, over.gid()?) != (0, 0) {
            header.set_uid(over.uid()?);
            header.set_gid(over.gid()?);
        }
    }
    let mut start = tar::Builder::new(Vec::new());
    if found.is_symlink() {
        start.append_link(&mut header, name, fs::read_link(source)?)?;
    } else {
        start.append_data(&mut header, name, io::empty())?;
    }
    let bytes = header.size()?;
    let content: Box<dyn Read> =
        if found.is_file() { Box::new(File::open(source)?.take(bytes)) } else { Box::new(io::empty()) };
    let padded = content.chain(io::repeat(0)).take(bytes.next_multiple_of(BLOCK_BYTES));
    Ok(io::Cursor::new(start.get_ref().clone()).chain(padded).chain(EMPTY_ARCHIVE.as_slice()))
}
