//! Copies a tree of files, and compares the copy with it.
//!
//! 1. `cp -a` copies, since it knows owners, modes, links, holes, extended attributes and times.
//! 2. It drops some of those in silence where the target cannot hold them, and cannot know that the source was written meanwhile. So a
//!    copy counts only once both trees were compared, byte by byte.
//! 3. Its versions differ in which extended attributes they skip, and in whether a copy keeps the ACL that it has inherited. So modes and
//!    attributes that differ are set again.
//! 4. The source is only read.

mod compare;
mod trial;

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub use self::trial::try_copy;
use crate::FileSystem;

/// How often `cp` is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a copy is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// It writes.
    Copying,
    /// It compares.
    Verifying,
}

/// Is told how many bytes a phase has done, and may stop the copy.
pub type Observer<'a> = &'a (dyn Fn(Phase, u64) -> ControlFlow<()> + Sync);

/// Why there is no copy. What was written stays, for the caller to remove.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The observer has stopped it.
    #[error("the copy was stopped")]
    Stopped,
    /// With the first line that `cp` has printed.
    #[error("{0}")]
    Failed(String),
    /// The source has changed meanwhile, or the target's file system cannot hold something.
    #[error("the copy of {} differs in its {what}; was it written to meanwhile?", path.display())]
    Differs {
        /// In the source.
        path: PathBuf,
        /// Such as `content` or `owner`.
        what: &'static str,
    },
    /// The target's file system cannot hold something.
    #[error("a copy of {} cannot have its owner, mode, links, times or extended attributes: {error}", path.display())]
    Unsupported {
        /// In the source.
        path: PathBuf,
        error: io::Error,
    },
    /// A disk has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<CopyError> for io::Error {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Io(error) => error,
            CopyError::Stopped => io::Error::new(io::ErrorKind::Interrupted, error),
            other => io::Error::other(other),
        }
    }
}

/// Copies a folder or a file to `target`, which must have nothing that `source` lacks. `source` itself is followed if it is a link. The
/// copy is not durable before [`sync`].
///
/// # Errors
/// Unless both are the same afterwards.
pub fn copy_tree(source: &Path, target: &Path, observer: Observer<'_>) -> Result<(), CopyError> {
    let source = source.canonicalize().map_err(|error| crate::survey::about(source, &error))?;
    let mut command = Command::new("cp");
    if FileSystem::of(&source)?.is_fuse() {
        command.arg("--sparse=always");
    }
    command.args(["-a", "-T", "--"]).args([&source, target]).env("LC_ALL", "C");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let printed = child.stderr.take().map(BufReader::new);
    let (status, first_line) = std::thread::scope(|scope| {
        // All is read, or `cp` would wait at a full pipe.
        let reader = scope.spawn(|| printed.into_iter().flat_map(|it| it.split(b'\n')).flatten().reduce(|it, _| it));
        (watch(&mut child, observer), reader.join().unwrap_or(None))
    });
    let status = status?;
    if !status.success() {
        let said = first_line.map(|line| String::from_utf8_lossy(&line).into_owned());
        return Err(CopyError::Failed(said.unwrap_or_else(|| format!("cp has ended with {status}"))));
    }
    compare::trees(&source, target, observer)
}

fn watch(child: &mut Child, observer: Observer<'_>) -> Result<std::process::ExitStatus, CopyError> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if observer(Phase::Copying, written_by(child)).is_break() {
            child.kill().and_then(|()| child.wait())?;
            return Err(CopyError::Stopped);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// 0 if the kernel does not count it, which costs only the progress.
fn written_by(child: &Child) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", child.id())).unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap_or(0)
}

/// Makes all durable that was written to the file system of a path.
///
/// # Errors
/// When a write has failed.
pub fn sync(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(path)?)?)
}

#[cfg(test)]
mod tests;
