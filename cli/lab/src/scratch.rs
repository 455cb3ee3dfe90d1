//! A file system for all files of a run's lab. It never waits for this machine's disk, and goes in one step, whereas flushing and then
//! deleting the thousands of files of each image would take longer than the rest of the lab's work.

use std::fs;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::Command;

use crate::failure::LabResult;
use crate::netns::run;

/// Its file is sparse.
const BYTES: u64 = 128 << 30;

/// Mounts it over a lab's new directory, and copies the files that mark the directory as a lab's. Its space is freed once it is unmounted.
pub(crate) fn mount(directory: &Path) -> LabResult<()> {
    let marks = fs::read_dir(directory)?.map(|entry| {
        let path = entry?.path();
        Ok((fs::read(&path)?, path))
    });
    let marks = marks.collect::<LabResult<Vec<_>>>()?;
    let image = tempfile::NamedTempFile::new_in(directory)?;
    image.as_file().set_len(BYTES)?;
    run(Command::new("mkfs.ext4")
        .args(["-q", "-O", "^has_journal", "-E", "nodiscard,lazy_itable_init=1"])
        .arg(image.path()))?;
    // The mount will hide the file's name, so that is removed first.
    let file = image.into_file();
    let source = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    let options = ["--no-canonicalize", "-t", "ext4", "-o", "loop,nobarrier,noinit_itable", &source];
    run(Command::new("mount").args(options).arg(directory.canonicalize()?))?;
    Ok(marks.iter().try_for_each(|(content, path)| fs::write(path, content))?)
}
