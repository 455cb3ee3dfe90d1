//! `cp`, `top` and `kill -s`. A container's engine carries them out, so its image needs no `tar`, `ps` or `kill`.

mod volume;

use std::fs::{self, File};
use std::io::{self, Read, Seek as _, Write};
use std::path::{Path, PathBuf};

use skein_compose::Cluster;
use skein_compose::progress::{self, Container};

use super::note;
use super::up::ProgressMode;
use crate::args::compose::{CpFlags, Listing};
use crate::client::{Client, Output, Session, encode};
use crate::failure::Failure;
use crate::screen::printable;

/// How much of an archive is sent at once, and the most that is kept of an engine's complaint, in bytes.
const PIECE_BYTES: usize = 32 << 10;
/// An archive without entries.
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

/// The containers of these services that can be reached.
fn running(cluster: &Cluster, services: &[String]) -> Result<Vec<Container>, Failure> {
    let all = if services.is_empty() { Vec::new() } else { progress::services(cluster, services)? };
    Ok(all.into_iter().flat_map(|service| service.containers).filter(Container::is_running).collect())
}

/// A service's running container with this number, from 1.
pub(super) fn nth(cluster: &Cluster, service: &str, index: usize) -> Result<Container, Failure> {
    let found = running(cluster, &[service.to_owned()])?.into_iter().nth(index.saturating_sub(1));
    if let Some(container) = found {
        return Ok(container);
    }
    let services = progress::services(cluster, &[service.to_owned()])?;
    let state = services.first().map_or_else(String::new, |service| format!(" ({})", service.status));
    Err(Failure::new(format!("{service} has no running container {index}{state}")).next("see: skein compose ps"))
}

/// The path that runs a command in a container, with the start of its query.
pub(super) fn exec_path(cluster: &Cluster, container: &Container, words: &[impl AsRef<str>]) -> String {
    let (namespace, pod) = (encode(&cluster.namespace), encode(&container.name));
    let mut path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/exec?container={}", encode(&container.container));
    path.extend(words.iter().map(|word| format!("&command={}", encode(word.as_ref()))));
    path
}

/// One container's engine.
pub(super) struct Engine<'a> {
    pub(super) client: &'a Client,
    pub(super) cluster: &'a Cluster,
    pub(super) container: &'a Container,
}

impl Engine<'_> {
    /// Has it carry out a command. The inner error is its complaint.
    async fn ask(
        &self,
        words: &[&str],
        input: Option<&mut dyn Read>,
        printed: &mut dyn Write,
    ) -> Result<Result<(), String>, Failure> {
        let streams = format!("builtin=true&stdin={}&stdout=true&stderr=true", input.is_some());
        let path = format!("{}&{streams}", exec_path(self.cluster, self.container, words));
        let Session { input: mut sink, mut output } = Box::pin(self.client.exec(&path)).await?;
        let sent = async {
            if let Some(input) = input {
                let mut piece = vec![0; PIECE_BYTES];
                loop {
                    match input.read(&mut piece) {
                        Ok(0) => break sink.close().await,
                        Ok(count) => sink.write(&piece[..count]).await,
                        Err(error) => return Failure::new(format!("cannot read what is to be copied: {error}")),
                    }
                }
            }
            std::future::pending().await
        };
        let answered = async {
            let mut complaint = Vec::new();
            loop {
                match output.next().await? {
                    Output::Stdout(bytes) => printed.write_all(&bytes).map_err(|error| unwritten(&error))?,
                    Output::Stderr(bytes) => complaint.extend(bytes.iter().take(PIECE_BYTES - complaint.len())),
                    Output::Exited(0) => return Ok(Ok(())),
                    Output::Exited(_) => return Ok(Err(printable(String::from_utf8_lossy(&complaint).trim()))),
                }
            }
        };
        tokio::select! {
            failure = sent => Err(failure),
            answer = answered => answer,
        }
    }

    async fn must(&self, words: &[&str], input: Option<&mut dyn Read>, printed: &mut dyn Write) -> Result<(), Failure> {
        let refused = |why| Failure::new(format!("{}: {why}", self.container.service));
        self.ask(words, input, printed).await?.map_err(refused)
    }

    async fn download(&self, source: &str, target: &Path, keeps_owners: bool) -> Result<(), Failure> {
        let (folder, name) = split(source);
        let words = ["tar", "-cf", "-", "-C", folder.as_str(), name];
        if target == Path::new("-") {
            return self.must(&words, None, &mut io::stdout()).await;
        }
        // It is as large as what is copied, so it belongs on that disk.
        let beside = if target.is_dir() { target } else { folder_of(target) };
        let mut archive = tempfile::tempfile_in(beside).map_err(|error| unwritten_at(target, &error))?;
        self.must(&words, None, &mut archive).await?;
        unpack(archive, name, target, keeps_owners).map_err(|error| unwritten_at(target, &error))
    }

    async fn upload(&self, source: &str, target: &str) -> Result<(), Failure> {
        let whole = format!("/{}", target.trim_start_matches('/'));
        if source == "-" {
            return self.must(&["tar", "-xf", "-", "-C", &whole], Some(&mut io::stdin()), &mut io::sink()).await;
        }
        let probe = ["tar", "-xf", "-", "-C", whole.as_str()];
        let is_folder = self.ask(&probe, Some(&mut EMPTY_ARCHIVE.as_slice()), &mut io::sink()).await?;
        let own =
            if split(source).1 == "." { None } else { Path::new(source).file_name().and_then(|name| name.to_str()) };
        let (folder, name) = match is_folder {
            Ok(()) => (whole.clone(), own.unwrap_or(".")),
            Err(why) if target.ends_with('/') && !Path::new(source).is_dir() => {
                return Err(Failure::new(format!("{}: {whole} is no folder: {why}", self.container.service)));
            }
            Err(_) => split(&whole),
        };
        let mut archive =
            pack(Path::new(source), name).map_err(|error| Failure::new(format!("cannot read {source}: {error}")))?;
        self.must(&["tar", "-xf", "-", "-C", &folder], Some(&mut archive), &mut io::sink()).await
    }
}

fn unwritten(error: &io::Error) -> Failure {
    Failure::new(format!("cannot write what is copied: {error}"))
}

fn unwritten_at(target: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}", target.display()))
}

/// A container's path as its folder and its last part. `.` stands for all that is in the folder.
fn split(path: &str) -> (String, &str) {
    let (folder, name) = path.trim_end_matches('/').rsplit_once('/').unwrap_or(("", path.trim_end_matches('/')));
    (format!("/{}", folder.trim_start_matches('/')), if name.is_empty() { "." } else { name })
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn pack(source: &Path, name: &str) -> io::Result<File> {
    let mut archive = tar::Builder::new(tempfile::tempfile()?);
    archive.follow_symlinks(false);
    archive.sparse(false);
    if fs::symlink_metadata(source)?.is_dir() {
        archive.append_dir_all(name, source)?;
    } else {
        archive.append_path_with_name(source, name)?;
    }
    let mut file = archive.into_inner()?;
    file.rewind()?;
    Ok(file)
}

/// The archive is the container's word, so it is unpacked into a new folder, which it cannot leave, and moved from there.
fn unpack(mut file: File, name: &str, target: &Path, keeps_owners: bool) -> io::Result<()> {
    file.rewind()?;
    let is_into = target.is_dir();
    let beside = if is_into { target } else { folder_of(target) };
    let aside = tempfile::Builder::new().prefix(".skein-cp").tempdir_in(beside)?;
    let root = aside.path().join("root");
    let mut archive = tar::Archive::new(file);
    archive.set_preserve_ownerships(keeps_owners);
    archive.unpack(&root)?;
    match name {
        "." => merge(&root, target),
        ".." => Err(io::Error::other("name the folder without ..")),
        _ if is_into => merge(&root.join(name), &target.join(name)),
        _ => merge(&root.join(name), target),
    }
}

/// Moves a file or a folder over another. Nothing takes a folder's place, and no link is followed below the top.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    let mut open = vec![(from.to_owned(), to.to_owned(), to.is_dir())];
    while let Some((from, to, is_folder)) = open.pop() {
        if is_folder && fs::symlink_metadata(&from)?.is_dir() {
            for entry in fs::read_dir(&from)? {
                let entry = entry?;
                let inner: PathBuf = to.join(entry.file_name());
                let is_folder = fs::symlink_metadata(&inner).is_ok_and(|found| found.is_dir());
                open.push((entry.path(), inner, is_folder));
            }
        } else {
            fs::rename(&from, &to)?;
        }
    }
    Ok(())
}

/// `SERVICE:PATH`, unless it begins as a path of this computer does.
fn of_service(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|_| !text.starts_with(['/', '.']) && !Path::new(text).is_absolute())
}

/// Runs `cp`. As in Docker, it copies from the first replica, and to all.
pub(super) async fn cp(
    client: &Client,
    cluster: &Cluster,
    flags: &CpFlags,
    progress: ProgressMode,
) -> Result<(), Failure> {
    if let Some(copy) = volume::Copy::of(cluster, flags)? {
        return Box::pin(copy.run(client, cluster, progress)).await;
    }
    match (of_service(&flags.source), of_service(&flags.target)) {
        (Some((service, source)), None) => {
            let container = &nth(cluster, service, flags.index.unwrap_or(1))?;
            Engine { client, cluster, container }.download(source, Path::new(&flags.target), flags.archive).await
        }
        (None, Some((service, target))) => {
            let first = nth(cluster, service, flags.index.unwrap_or(1))?;
            let is_one = flags.index.is_some() || flags.source == "-";
            for container in &if is_one { vec![first] } else { running(cluster, &[service.to_owned()])? } {
                Engine { client, cluster, container }.upload(&flags.source, target).await?;
            }
            Ok(())
        }
        _ => Err(Failure::usage("one path must be a service's").next("as in: skein compose cp web:/etc/hosts .")),
    }
}

/// Runs `top`.
pub(super) async fn top(
    client: &Client,
    cluster: &Cluster,
    services: &[String],
    format: String,
) -> Result<(), Failure> {
    let mut processes = Vec::new();
    for container in &running(cluster, services)? {
        let mut printed = Vec::new();
        Engine { client, cluster, container }.must(&["ps"], None, &mut printed).await?;
        let printed = String::from_utf8_lossy(&printed);
        let mut rows = printed.lines().map(|line| Vec::from_iter(line.split('\t')));
        let Some(titles) = rows.next() else { continue };
        for row in rows {
            // Podman has other titles.
            let columns: [&[&str]; 5] = [&["UID", "USER"], &["PID"], &["PPID"], &["TIME"], &["CMD", "COMMAND"]];
            let cell =
                |names: &[&str]| titles.iter().zip(&row).find(|one| names.contains(one.0)).map_or("-", |one| *one.1);
            let [user, id, parent, time, command] = columns.map(cell);
            processes
                .push([container.service.as_str(), &container.machine, user, id, parent, time, command].map(printable));
        }
    }
    let columns = [
        ("SERVICE", "Service"),
        ("MACHINE", "Machine"),
        ("UID", "UID"),
        ("PID", "PID"),
        ("PPID", "PPID"),
        ("TIME", "Time"),
        ("CMD", "Command"),
    ];
    super::lists::show(columns, processes, 0, &Listing { quiet: false, format })
}

/// Sends a signal to the first process of each container.
pub(super) async fn signal(
    client: &Client,
    cluster: &Cluster,
    services: &[String],
    signal: &str,
) -> Result<(), Failure> {
    let containers = running(cluster, services)?;
    if containers.is_empty() {
        note("No container runs.");
    }
    for container in &containers {
        Engine { client, cluster, container }.must(&["kill", "-s", signal, "1"], None, &mut io::sink()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_copy_joins_a_folder_takes_a_new_name_and_never_replaces_a_folder_or_follows_a_link() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for file in ["from/sub/new", "to/from/sub/old", "outside/other"] {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), file).unwrap();
        }
        let copy = |source: &str, name: &str, target: &str| unpack(pack(&at(source), name)?, name, &at(target), false);
        copy("from", "from", "to").unwrap();
        copy("from", "from", "renamed").unwrap();
        copy("from/sub", ".", "to").unwrap();
        for file in ["to/from/sub/new", "to/from/sub/old", "renamed/sub/new", "to/new"] {
            assert!(at(file).is_file(), "{file}");
        }
        assert!(copy("from/sub/new", "from", "to").is_err() && at("to/from/sub/old").is_file());
        std::os::unix::fs::symlink(at("outside"), at("to/link")).unwrap();
        fs::rename(at("from/sub"), at("from/link")).unwrap();
        assert!(copy("from", ".", "to").is_err() && !at("outside/new").exists());
    }

    #[test]
    fn a_containers_path_begins_at_its_root() {
        assert_eq!(["/a/b/", "a", "/a/.", "/"].map(|path| split(path).0), ["/a", "/", "/a", "/"]);
        assert_eq!(["/a/b/", "a", "/a/.", "/"].map(|path| split(path).1), ["b", "a", ".", "."]);
        assert_eq!(["web:/a", "./a:b", "a"].map(of_service), [Some(("web", "/a")), None, None]);
    }
}
