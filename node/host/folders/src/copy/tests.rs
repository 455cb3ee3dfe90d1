#![allow(clippy::unwrap_used)]

use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};

use rustix::fs::{XattrFlags, lsetxattr};

use super::*;
use crate::attributes::Attributes;

fn go_on(_: Phase, _: u64) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

/// A source with one of each thing, and its copy.
fn copied() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let root = tempfile::tempdir().unwrap();
    let (source, copy) = (root.path().join("source"), root.path().join("copy"));
    fs::create_dir_all(source.join("inner")).unwrap();
    fs::write(source.join("rows"), "monday").unwrap();
    fs::hard_link(source.join("rows"), source.join("inner/again")).unwrap();
    symlink("nowhere", source.join("link")).unwrap();
    File::create(source.join("holes")).unwrap().write_all_at(b"end", 1 << 40).unwrap();
    fs::set_permissions(&source, fs::Permissions::from_mode(0o2750)).unwrap();
    fs::create_dir(&copy).unwrap();
    copy_tree(&source, &copy, &go_on).unwrap();
    (root, source, copy)
}

/// What differs after a change to a file of the copy, whose time stays.
fn after(file: &str, change: impl FnOnce(&Path)) -> &'static str {
    let (_root, source, copy) = copied();
    let path = copy.join(file);
    let times = [&path, &copy].map(|it| (it.clone(), it.metadata().unwrap().modified().unwrap()));
    change(&path);
    for (path, time) in times.into_iter().filter(|(path, _)| path.exists()) {
        File::open(path).unwrap().set_modified(time).unwrap();
    }
    match compare::trees(&source, &copy, &go_on) {
        Err(CopyError::Differs { what, .. }) => what,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_copy_keeps_modes_links_and_holes() {
    let (_root, _, copy) = copied();
    assert_eq!(copy.metadata().unwrap().mode() & 0o7777, 0o2750);
    assert_eq!(copy.join("rows").metadata().unwrap().nlink(), 2);
    assert!(copy.join("holes").metadata().unwrap().blocks() < 1000);
}

#[test]
fn each_kind_of_difference_is_found() {
    let write_at =
        |at| move |path: &Path| File::options().write(true).open(path).unwrap().write_all_at(b"x", at).unwrap();
    assert_eq!(after("rows", write_at(0)), "content");
    assert_eq!(after("holes", write_at(1 << 30)), "content");
    assert_eq!(after("rows", write_at(6)), "size");
    assert_eq!(after("holes", |path| fs::remove_file(path).unwrap()), "list of files");
    let split = |path: &Path| fs::remove_file(path).and_then(|()| fs::write(path, "monday")).unwrap();
    assert_eq!(after("rows", split), "hard links");
}

#[test]
fn a_mode_and_attributes_that_cp_has_got_wrong_are_corrected() {
    let (_root, source, copy) = copied();
    lsetxattr(source.join("rows"), "user.skipped", b"1", XattrFlags::empty()).unwrap();
    lsetxattr(copy.join("rows"), "user.inherited", b"1", XattrFlags::empty()).unwrap();
    fs::set_permissions(&copy, fs::Permissions::from_mode(0o700)).unwrap();
    compare::trees(&source, &copy, &go_on).unwrap();
    assert_eq!(Attributes::of(&copy.join("rows")).unwrap().names(), [b"user.skipped"]);
    assert_eq!(copy.metadata().unwrap().mode() & 0o7777, 0o2750);
}

#[test]
fn a_trial_leaves_nothing() {
    let (root, source, _) = copied();
    try_copy(&source, &root.path().join("trial")).unwrap();
    assert!(!root.path().join("trial").exists());
}

#[test]
fn a_source_that_is_written_meanwhile_and_a_stop_are_errors() {
    let (root, source, _) = copied();
    let write = |phase, _| {
        if phase == Phase::Verifying {
            fs::write(source.join("rows"), "friday").unwrap();
        }
        ControlFlow::Continue(())
    };
    assert!(matches!(copy_tree(&source, &root.path().join("second"), &write), Err(CopyError::Differs { .. })));
    let stopped = copy_tree(&source, &root.path().join("third"), &|_, _| ControlFlow::Break(()));
    assert!(matches!(stopped, Err(CopyError::Stopped)));
    let missing = copy_tree(&source, &root.path().join("no/such"), &go_on).unwrap_err().to_string();
    assert!(missing.contains("no/such"), "{missing}");
}
