//! The images that the lab's pods run: busybox and its links, packed as a tar that every engine imports, and the same with a
//! program that stands in for others. No registry is asked for anything.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::failure::{LabError, LabResult};

/// The image's name in every engine.
pub const NAME: &str = "bb:1";
/// Another name of the same image: a pod template that names it is another version.
pub const SECOND_NAME: &str = "bb:2";
/// The image's default command: a web server on port 8080.
pub const COMMAND: &str = r#"CMD ["httpd","-f","-p","8080","-h","/www"]"#;

/// The program in stand-ins for public projects' images: it waits, whatever its arguments are, and answers on the ports
/// that the variable `LISTEN` names, separated by commas.
pub const STAND_IN: &str = "/bin/stand-in";

const STAND_IN_SCRIPT: &str = r#"#!/bin/sh
trap 'exit 0' TERM INT
echo "$0 $* stands in"
for port in $(echo "$LISTEN" | tr , ' '); do nc -ll -p "$port" -e /bin/stand-in-answer & done
while :; do sleep 1 & wait $!; done
"#;

/// The script that answers a connection: Redis' greeting, a call of gRPC's health protocol, or anything by HTTP. The frames of
/// HTTP/2 are settings, their acknowledgement, and on stream 1 the headers, the message that all is served, and the status 0.
const RESPONSE_SCRIPT: &str = r#"#!/bin/sh
IFS= read -r line
case "$line" in
PING*) printf '+PONG\r\n' ;;
PRI*)
  sleep 0.2
  printf '\000\000\000\004\000\000\000\000\000\000\000\000\004\001\000\000\000\000'
  printf '\000\000\023\001\004\000\000\000\001\210\137\020application/grpc'
  printf '\000\000\007\000\000\000\000\000\001\000\000\000\000\002\010\001'
  printf '\000\000\017\001\005\000\000\000\001\000\013grpc-status\0010'
  sleep 0.5 ;;
*)
  while IFS= read -r header && [ "${#header}" -gt 1 ]; do :; done
  printf 'HTTP/1.1 200 OK\r\ncontent-length: 3\r\nconnection: close\r\n\r\nok\n' ;;
esac
"#;

/// Writes the image's file system to `path`.
///
/// # Errors
/// When there is no static busybox, or the disk is full.
pub fn write_tar(path: &Path) -> LabResult<()> {
    write(path, None, &[], &[])
}

/// Writes the file system of an image that stands in for others to `path`. It is run as well by each of `names`, which are paths.
///
/// # Errors
/// As [`write_tar`].
pub fn write_stand_in(path: &Path, names: &[&str]) -> LabResult<()> {
    write(path, None, &[(STAND_IN, STAND_IN_SCRIPT), ("/bin/stand-in-answer", RESPONSE_SCRIPT)], names)
}

/// Writes what is in the directory `below`, then busybox, `scripts`, each a path and its text, and links to the stand-in. What comes later
/// takes the place of what was there: engines reject an image that has a path twice.
pub fn write(path: &Path, below: Option<&Path>, scripts: &[(&str, &str)], stand_ins: &[&str]) -> LabResult<()> {
    let listed = Command::new(BUSYBOX).arg("--list").output();
    let listed = listed.map_err(|e| LabError::new(format!("{BUSYBOX}: {e}; install busybox-static")))?;
    let mut tree = Tree::new();
    if let Some(below) = below {
        take_in(&mut tree, below, "")?;
    }
    for directory in ["bin", "www", "tmp", "etc", "proc", "sys", "dev"] {
        // Any user in a container may write there.
        tree.insert(directory.to_owned(), Entry::Directory(if directory == "tmp" { 0o1777 } else { 0o755 }));
    }
    tree.insert("bin/busybox".to_owned(), Entry::File(0o755, BUSYBOX.into()));
    for applet in String::from_utf8_lossy(&listed.stdout).lines().filter(|name| *name != "busybox") {
        tree.insert(format!("bin/{applet}"), Entry::Link("busybox".into()));
    }
    for (name, text) in [("www/index.html", "ok\n"), ("etc/passwd", "root:x:0:0:root:/:/bin/sh\n")] {
        tree.insert(name.to_owned(), Entry::Text(0o644, text.to_owned()));
    }
    for (name, text) in scripts {
        tree.insert(name.trim_start_matches('/').to_owned(), Entry::Text(0o755, (*text).to_owned()));
    }
    for name in stand_ins {
        tree.insert(name.trim_start_matches('/').to_owned(), Entry::Link(STAND_IN.into()));
    }
    pack(&tree, path)
}

/// A file system by path, without a `/` before it. Directories come before what is in them.
type Tree = BTreeMap<String, Entry>;

enum Entry {
    /// Its mode.
    Directory(u32),
    /// Its mode, and where its content is.
    File(u32, PathBuf),
    /// Its mode and its content.
    Text(u32, String),
    /// Where it leads.
    Link(PathBuf),
}

/// Adds what is in a directory.
fn take_in(tree: &mut Tree, directory: &Path, at: &str) -> LabResult<()> {
    for found in std::fs::read_dir(directory)? {
        let entry = found?;
        let (path, kind, mode) = (entry.path(), entry.file_type()?, entry.metadata()?.permissions().mode() & 0o7777);
        let name = format!("{at}{}", entry.file_name().to_string_lossy());
        if kind.is_dir() {
            take_in(tree, &path, &format!("{name}/"))?;
            tree.insert(name, Entry::Directory(mode));
        } else if kind.is_symlink() {
            tree.insert(name, Entry::Link(std::fs::read_link(path)?));
        } else {
            tree.insert(name, Entry::File(mode, path));
        }
    }
    Ok(())
}

fn pack(tree: &Tree, path: &Path) -> LabResult<()> {
    let mut tar = tar::Builder::new(BufWriter::new(File::create(path)?));
    for (name, entry) in tree {
        match entry {
            Entry::Directory(mode) => {
                let mut header = header(tar::EntryType::Directory, *mode, 0);
                tar.append_data(&mut header, format!("{name}/"), std::io::empty())?;
            }
            Entry::File(mode, source) => {
                let mut source = File::open(source)?;
                let mut header = header(tar::EntryType::Regular, *mode, source.metadata()?.len());
                tar.append_data(&mut header, name, &mut source)?;
            }
            Entry::Text(mode, text) => {
                let mut header = header(tar::EntryType::Regular, *mode, text.len() as u64);
                tar.append_data(&mut header, name, text.as_bytes())?;
            }
            Entry::Link(to) => {
                let mut header = header(tar::EntryType::Symlink, 0o777, 0);
                tar.append_link(&mut header, name, to)?;
            }
        }
    }
    tar.into_inner()?;
    Ok(())
}

const BUSYBOX: &str = "/bin/busybox";

fn header(kind: tar::EntryType, mode: u32, bytes: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(bytes);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
