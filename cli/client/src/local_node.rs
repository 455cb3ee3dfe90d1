//! Where this computer's node is, if it can have one.

use std::path::{Path, PathBuf};

use skein_wire::CLUSTER_FILE;

use crate::failure::Failure;
use crate::platform;

/// Where root's node keeps its data.
pub const ROOT_DATA_DIR: &str = "/var/lib/skein";
/// Whether nodes run on this operating system.
pub(crate) const IS_POSSIBLE: bool = cfg!(target_os = "linux");

/// The failure of something that only a node does.
pub(crate) fn needed(what: &str) -> Failure {
    Failure::usage(format!("{what} needs a node, and this program is only a client"))
        .next("run it with sudo on one of the cluster's machines")
}

/// The data directory: as asked for, or where this user's data belongs.
///
/// # Errors
/// When nothing was asked for and the user has no home, or no node runs on such a computer.
pub fn data_dir(asked: Option<PathBuf>) -> Result<PathBuf, Failure> {
    if !IS_POSSIBLE {
        return Err(needed("this command"));
    }
    let dir = match asked {
        Some(dir) => dir,
        None => {
            let env = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
            usual_data_dir(platform::is_root(), env("XDG_DATA_HOME"), env("HOME")).ok_or_else(|| {
                Failure::usage("there is no home directory to keep the node in")
                    .next("choose a directory with --data-dir DIR")
            })?
        }
    };
    // The daemon's children have other working directories.
    std::path::absolute(&dir).map_err(|error| Failure::usage(format!("data directory {}: {error}", dir.display())))
}

fn usual_data_dir(root: bool, xdg: Option<PathBuf>, home: Option<PathBuf>) -> Option<PathBuf> {
    if root {
        return Some(PathBuf::from(ROOT_DATA_DIR));
    }
    // The XDG specification treats a relative path as unset.
    let base = xdg.filter(|path| path.is_absolute()).or_else(|| Some(home?.join(".local/share")));
    base.map(|base| base.join("skein"))
}

/// Whether a data directory has a node, running or not, that this user can see.
pub(crate) fn is_in(dir: &Path) -> bool {
    dir.join(CLUSTER_FILE).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_s_data_is_where_users_data_belong() {
        let path = |text: &str| Some(PathBuf::from(text));
        assert_eq!(usual_data_dir(true, path("/x"), path("/root")), path("/var/lib/skein"));
        assert_eq!(usual_data_dir(false, path("/x"), path("/home/a")), path("/x/skein"));
        assert_eq!(usual_data_dir(false, path("x"), path("/home/a")), path("/home/a/.local/share/skein"));
        assert_eq!(usual_data_dir(false, None, None), None);
    }
}
