//! Packs a claim's folder into a tar archive while its pod runs, and unpacks one.
//!
//! The pod may replace any entry by a symbolic link at any time. So each entry is opened relative to its open parent
//! and without following links, and nothing outside the folder is ever read.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_PATH};
use tar::{Archive, Builder, EntryType, Header};

/// The archive's only top-level entry. It carries the folder's own mode and owner.
const TOP: &str = "data";
/// The deepest nesting; a deeper folder fails the backup.
const MAX_DEPTH: usize = 256;
/// How many files with several hard links are remembered; further ones are stored once for each name.
const MAX_LINKED: usize = 1 << 20;

struct Packer<W: Write> {
    archive: Builder<W>,
    /// The first name of each such file, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
}

/// Writes the archive and flushes. Sockets, pipes and devices are left out; a missing folder gives an empty archive.
pub(crate) fn pack(folder: &Path, to: impl Write) -> io::Result<()> {
    let mut packer = Packer { archive: Builder::new(to), linked: BTreeMap::new() };
    // The administrator may have linked the folder itself to another disk. No pod can do that.
    packer.add(&folder.canonicalize().unwrap_or_else(|_| folder.to_owned()), Path::new(TOP), 0)?;
    packer.archive.into_inner()?.flush()
}

impl<W: Write> Packer<W> {
    fn add(&mut self, path: &Path, name: &Path, depth: usize) -> io::Result<()> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", name.display()));
        // `O_PATH` pins the entry without opening a device or waiting on a pipe.
        let pinned = match OpenOptions::new().read(true).custom_flags(O_PATH | O_NOFOLLOW).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            pinned => pinned.map_err(named)?,
        };
        let metadata = pinned.metadata().map_err(named)?;
        let own = PathBuf::from(format!("/proc/self/fd/{}", pinned.as_raw_fd()));
        if metadata.is_file() {
            return self.add_file(&own, name, &metadata).map_err(named);
        }
        if metadata.is_symlink() {
            // It fails if the link was removed or replaced meanwhile.
            let Ok(target) = fs::read_link(path) else { return Ok(()) };
            return self.archive.append_link(&mut header(&metadata, EntryType::Symlink), name, target).map_err(named);
        }
        if !metadata.is_dir() {
            return Ok(());
        }
        if depth > MAX_DEPTH {
            return Err(named(io::Error::other(format!("it is nested more than {MAX_DEPTH} deep"))));
        }
        self.archive.append_data(&mut header(&metadata, EntryType::Directory), name, io::empty()).map_err(named)?;
        let entries = fs::read_dir(&own).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
        let mut entries: Vec<_> = match entries {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(named)?,
        };
        // The same order each time gives the same chunks.
        entries.sort_unstable();
        entries.iter().try_for_each(|entry| self.add(&own.join(entry), &name.join(entry), depth + 1))
    }

    fn add_file(&mut self, path: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
        let inode = (metadata.dev(), metadata.ino());
        if let Some(first) = self.linked.get(&inode).filter(|_| metadata.nlink() > 1) {
            return self.archive.append_link(&mut header(metadata, EntryType::Link), name, first);
        }
        if metadata.nlink() > 1 && self.linked.len() < MAX_LINKED {
            self.linked.insert(inode, name.to_owned());
        }
        let mut header = header(metadata, EntryType::Regular);
        header.set_size(metadata.len());
        // The entry must have the announced size even if the file grows or shrinks now.
        self.archive.append_data(&mut header, name, File::open(path)?.chain(io::repeat(0)).take(metadata.len()))
    }
}

fn header(metadata: &Metadata, kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(metadata.mode() & 0o7777);
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
    header
}

/// Unpacks an archive durably below `staging`, which is emptied first. Returns the folder.
pub(crate) fn unpack(from: impl Read, staging: &Path) -> io::Result<PathBuf> {
    if staging.exists() {
        fs::remove_dir_all(staging)?;
    }
    fs::create_dir_all(staging.join(TOP))?;
    let mut archive = Archive::new(from);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(nix::unistd::geteuid().is_root());
    archive.unpack(staging)?;
    nix::unistd::syncfs(File::open(staging)?)?;
    Ok(staging.join(TOP))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn modes_links_and_long_names_return_and_no_link_is_followed() {
        let place = tempfile::tempdir().unwrap();
        let (from, outside, long) = (place.path().join("from"), place.path().join("outside"), "n".repeat(200));
        fs::create_dir_all(from.join("empty")).unwrap();
        fs::write(&outside, "not in the folder").unwrap();
        fs::write(from.join(&long), "text").unwrap();
        fs::hard_link(from.join(&long), from.join("same")).unwrap();
        symlink(&outside, from.join("link")).unwrap();
        nix::unistd::mkfifo(&from.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        fs::set_permissions(&from, fs::Permissions::from_mode(0o750)).unwrap();
        let mut archive = Vec::new();
        pack(&from, &mut archive).unwrap();
        assert!(!String::from_utf8_lossy(&archive).contains("not in the folder"));

        let to = unpack(archive.as_slice(), &place.path().join("staging")).unwrap();
        assert_eq!(fs::read_to_string(to.join("same")).unwrap(), "text");
        assert_eq!(fs::metadata(to.join(&long)).unwrap().nlink(), 2);
        assert_eq!(fs::read_link(to.join("link")).unwrap(), outside);
        assert_eq!(fs::metadata(&to).unwrap().mode() & 0o777, 0o750);
        assert!(to.join("empty").is_dir() && !to.join("pipe").exists());
    }
}
