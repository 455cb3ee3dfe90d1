//! Compares two trees in all that `cp -a` keeps, but for the times of access. Modes and extended attributes are corrected first.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::{CopyError, Observer, Phase};
use crate::attributes::Attributes;
use crate::survey::about;

/// How much of a file is compared at once.
const CHUNK_BYTES: usize = 1 << 20;
/// The units in which file systems keep times.
const TIME_UNITS_NS: [i64; 4] = [1, 100, 1000, 1_000_000_000];

struct Comparison<'a> {
    observer: Observer<'a>,
    bytes: u64,
    buffers: [Vec<u8>; 2],
    /// The copy's inode for each of the source that has several names.
    linked: BTreeMap<(u64, u64), u64>,
}

pub(super) fn trees(source: &Path, copy: &Path, observer: Observer<'_>) -> Result<(), CopyError> {
    let buffers = [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]];
    let mut comparison = Comparison { observer, bytes: 0, buffers, linked: BTreeMap::new() };
    let mut open = vec![(source.to_owned(), copy.to_owned())];
    while let Some((source, copy)) = open.pop() {
        let found = source.symlink_metadata().map_err(|error| about(&source, &error))?;
        if let Some(what) = comparison.difference(&source, &found, &copy)? {
            return Err(CopyError::Differs { path: source, what });
        }
        if found.is_dir() {
            let names = names_in(&source)?;
            if names != names_in(&copy)? {
                return Err(CopyError::Differs { path: source, what: "list of files" });
            }
            open.extend(names.iter().map(|name| (source.join(name), copy.join(name))));
        }
    }
    Ok(())
}

fn names_in(folder: &Path) -> io::Result<BTreeSet<OsString>> {
    let names = fs::read_dir(folder).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
    names.map_err(|error| about(folder, &error))
}

impl Comparison<'_> {
    fn difference(&mut self, source: &Path, found: &Metadata, copy: &Path) -> Result<Option<&'static str>, CopyError> {
        self.report()?;
        let other = copy.symlink_metadata().map_err(|error| about(copy, &error))?;
        let has_names = !found.is_dir() && found.nlink() > 1;
        let known = has_names.then(|| *self.linked.entry((found.dev(), found.ino())).or_insert(other.ino()));
        if found.file_type() != other.file_type() || found.rdev() != other.rdev() {
            return Ok(Some("type"));
        } else if found.is_file() && found.len() != other.len() {
            return Ok(Some("size"));
        } else if known.is_some_and(|inode| inode != other.ino()) {
            return Ok(Some("hard links"));
        }
        let attributes = Attributes::of(source)?;
        if found.mode() != other.mode() || metadata_difference(found, &attributes, copy)?.is_some() {
            attributes
                .give_to(copy, found)
                .map_err(|error| CopyError::Unsupported { path: source.to_owned(), error })?;
            if let Some(what) = metadata_difference(found, &attributes, copy)? {
                return Ok(Some(what));
            }
        }
        let is_same = if found.is_symlink() {
            fs::read_link(source)? == fs::read_link(copy)?
        } else {
            !found.is_file() || self.has_same_bytes([source, copy], found.len())?
        };
        Ok((!is_same).then_some("content"))
    }

    /// What is a hole in both is not read, since it may be far larger than any disk.
    fn has_same_bytes(&mut self, paths: [&Path; 2], length: u64) -> Result<bool, CopyError> {
        let open = |path| File::open(path).map_err(|error| about(path, &error));
        let files = [open(paths[0])?, open(paths[1])?];
        let mut at = 0;
        while at < length {
            if length - at > CHUNK_BYTES as u64 {
                at = next_data(&files[0], at, length)?.min(next_data(&files[1], at, length)?);
            }
            let count = usize::try_from(length - at).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
            for ((file, buffer), path) in files.iter().zip(&mut self.buffers).zip(paths) {
                file.read_exact_at(&mut buffer[..count], at).map_err(|error| about(path, &error))?;
            }
            if self.buffers[0][..count] != self.buffers[1][..count] {
                return Ok(false);
            }
            at += count as u64;
            self.bytes += count as u64;
            self.report()?;
        }
        Ok(true)
    }

    fn report(&self) -> Result<(), CopyError> {
        if (self.observer)(Phase::Verifying, self.bytes).is_break() { Err(CopyError::Stopped) } else { Ok(()) }
    }
}

/// In what a copy differs from the owner, mode and time in `found`, and from these attributes.
pub(super) fn metadata_difference(
    found: &Metadata,
    attributes: &Attributes,
    copy: &Path,
) -> io::Result<Option<&'static str>> {
    let other = copy.symlink_metadata().map_err(|error| about(copy, &error))?;
    // An ACL has the group's bits too. zfs-fuse does not keep the two in step, and any other file system goes by the ACL.
    let compared = if attributes.has_acl() { !0o070 } else { !0 };
    let is_same_fraction = TIME_UNITS_NS.iter().any(|unit| found.mtime_nsec() / unit * unit == other.mtime_nsec());
    let facts = [
        (found.mode() & compared == other.mode() & compared, "mode"),
        ((found.uid(), found.gid()) == (other.uid(), other.gid()), "owner"),
        (found.mtime() == other.mtime() && is_same_fraction, "time of modification"),
        (*attributes == Attributes::of(copy)?, "extended attributes"),
    ];
    Ok(facts.into_iter().find(|(is_same, _)| !is_same).map(|(_, what)| what))
}

/// Where a file has data next, or its `length`.
fn next_data(file: &File, from: u64, length: u64) -> io::Result<u64> {
    match seek(file, SeekFrom::Data(from)) {
        Ok(at) => Ok(at.min(length)),
        Err(Errno::NXIO) => Ok(length),
        Err(error) => Err(error.into()),
    }
}
