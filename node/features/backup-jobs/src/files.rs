//! Copies files out of a backup into a directory of this machine.

use std::io;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use skein_backup::{
    Error, FileRequest, NewScratchImage, ProgressSink, Repository, RepositoryLocation, RestoreSelection, Result,
    RootVisitor, ScratchImage, SecretKey, VerifiedBackup,
};
use skein_kube::resource::PERSISTENT_VOLUME_CLAIMS;
use skein_volumes::COPIES_FOLDER;

use super::BackupService;
use super::restore_request::selection;

/// The id under which the image of a replicated volume is unpacked. One restore runs at a time, and no claim has this id.
const SCRATCH_ID: &str = "restored-files";

/// Which files to restore.
#[derive(Debug, Serialize, Deserialize)]
pub struct FilesRequest {
    /// The repository.
    pub location: RepositoryLocation,
    /// Its secret, which is forgotten afterwards.
    pub secret: SecretKey,
    /// The backup's name; by default the newest.
    pub backup: Option<String>,
    /// The claim's namespace.
    pub namespace: Option<String>,
    /// The claim as `pvc/NAME`, or a directory as `[NODE:]PATH`.
    pub object: String,
    /// Files and directories, from the volume's root. None: all.
    pub paths: Vec<PathBuf>,
    /// An absolute path on the daemon's machine.
    pub directory: PathBuf,
    /// Whether to make the copies, rather than only show them.
    pub apply: bool,
}

struct ScratchDir(skein_volumes::ReplicaImport);

impl ScratchImage for ScratchDir {
    fn write(&mut self, extent: u32, bytes: &[u8]) -> io::Result<()> {
        self.0.write(extent, bytes)
    }

    fn visit(&self, visit: RootVisitor) -> io::Result<()> {
        self.0.visit(visit)
    }
}

/// A path without links, of which the end need not exist yet.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match (path.canonicalize(), path.parent(), path.components().next_back()) {
        (Err(error), Some(parent), Some(Component::Normal(name))) if error.kind() == io::ErrorKind::NotFound => {
            Ok(resolve(parent)?.join(name))
        }
        (resolved, ..) => resolved,
    }
}

/// Resolves the target directory. It must not be within a volume, whose containers could replace the staged files by links.
fn target_directory(directory: &Path, data_dir: &Path) -> Result<PathBuf> {
    let rejection = |reason: &dyn std::fmt::Display| Error::Other(format!("--into {}: {reason}", directory.display()));
    if !directory.is_absolute() {
        return Err(rejection(&"it is no absolute path; name it from /"));
    }
    let resolved = resolve(directory).map_err(|error| rejection(&format!("{error}; name a directory")))?;
    if resolved.starts_with(resolve(data_dir).map_err(Error::other)?) {
        return Err(rejection(&"that is skein's data directory; name another, and use skein compose cp or kubectl cp"));
    }
    Ok(resolved)
}

/// The namespace and the name under which a backup has a claim or a directory.
fn source_of(namespace: Option<String>, object: &str) -> Result<(String, String)> {
    if object.starts_with('/') || object.contains(":/") {
        return Ok((namespace.unwrap_or_default(), object.to_owned()));
    }
    match selection(namespace, Some(object))? {
        RestoreSelection::Object { kind, namespace, name } if kind == PERSISTENT_VOLUME_CLAIMS.kind_name => {
            Ok((namespace, name))
        }
        _ => Err(Error::Other(format!(
            "--into takes one volume, and {object} is none; write pvc/NAME, or a directory's path from /"
        ))),
    }
}

impl BackupService {
    /// Returns the number of files and directories that it creates in the directory.
    pub(crate) async fn restore_files(&self, request: FilesRequest, report: ProgressSink<'_>) -> Result<usize> {
        let FilesRequest { location, secret, backup, namespace, object, paths, directory, apply } = request;
        let claim = source_of(namespace, &object)?;
        let data_dir = self.handle.data_dir.clone();
        let directory = tokio::task::spawn_blocking(move || target_directory(&directory, &data_dir));
        let directory = directory.await.map_err(Error::other)??;
        let _alone = self.restore_alone()?;
        let repository = Repository::open(&location, secret.writer()).await?;
        let restore = VerifiedBackup::open(repository, secret, backup.as_deref()).await?;
        let plan = restore.plan_files(&FileRequest { claim, paths, directory }).await?;
        plan.lines().into_iter().for_each(report);
        if apply {
            Box::pin(restore.copy_files(&plan, self.scratch_image(), report)).await?;
        }
        Ok(plan.changes())
    }

    fn scratch_image(&self) -> NewScratchImage {
        let (host, copies) = (self.volumes(), self.handle.data_dir.join(COPIES_FOLDER));
        Box::new(move |bytes, needed| {
            let image = host.map_err(io::Error::other)?.import(SCRATCH_ID, "", bytes)?;
            skein_storage::check_capacity(&copies, needed)?;
            Ok(Box::new(ScratchDir(image)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_not_restored_into_the_data_directory() {
        let is_taken = |directory: &str| target_directory(Path::new(directory), Path::new("/proc/self/")).is_ok();
        assert!(is_taken("/proc/not/there/yet"));
        let local = format!("/proc/{}/claims/new", std::process::id());
        assert!(
            ![&local, "/proc/self", "/proc/sys/../self/new", "/proc/new/../self", "relative"].into_iter().any(is_taken)
        );
    }
}
