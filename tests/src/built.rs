//! The programs that tests run: those of this workspace, and those of releases.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use skein_lab::built::forget_this_package;
pub use skein_lab::built::{find, profile_directory, program};

use crate::failure::{LabResult, ensure};

/// The commit of the last release, the only one that may run beside this build.
pub const LAST_RELEASE: &str = "02d26d1a";

/// The skein of a released commit: what `SKEIN_BIN_<commit>` names, or else one that is built from the repository's history and kept.
///
/// # Errors
/// When there is no such history, or it does not build.
pub fn released(commit: &str) -> LabResult<PathBuf> {
    let mut build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/released/build"));
    build.arg(commit).stderr(Stdio::inherit());
    forget_this_package(&mut build);
    let output = build.output()?;
    let path = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim_end());
    ensure(output.status.success() && path.is_file(), || format!("there is no skein of {commit}: {}", path.display()))?;
    Ok(path)
}
