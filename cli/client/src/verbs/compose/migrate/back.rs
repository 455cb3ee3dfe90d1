//! `compose migrate --back`: writes a project's data out to where Docker looks for it, and takes the project down.
//!
//! 1. All is copied beside its target and compared before any target changes. A failure until then starts the services again.
//! 2. What a target has is renamed, and never deleted.
//! 3. The claims go to the trash last. So an interrupted run can be typed again, and copies again.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use skein_compose::plan::{self, Along, DockerVolume, DownRequest, Export, Request, Target};
use skein_compose::{Options, Project, note_beside, path_of};
use skein_folders::{Phase, Reason, copy_tree, is_mount_point, remove_tree, sync};
use skein_values::size;
use skein_values::time::rfc3339;
use skein_values::volumes::room_for;

use super::super::images::docker;
use super::super::life::Typed;
use super::super::up::{self, STANDSTILL_LIMIT, Shown};
use super::super::{Disk, load, note, read, steps, warn};
use super::{Running, machine};
use crate::args::compose::Ending;
use crate::args::migrate::MigrateFlags;
use crate::client::Client;
use crate::failure::Failure;
use crate::progress;
use crate::screen::{Screen, printable};
use crate::verbs::image::no_docker;
use crate::verbs::undo::confirm;
use crate::verbs::volume::convert;

/// What follows a target's name in that of its copy, until that takes its place.
const NEW: &str = ".skein-new";

/// Runs `migrate --back`.
pub(super) async fn run(
    client: &Client,
    options: &Options,
    flags: &MigrateFlags,
    request: Request,
    shown: Shown,
) -> Result<(), Failure> {
    let project = load(options, &[])?;
    let cluster = read(client, &project.name).await?;
    let request = up::complete(&project, &flags.deploying(), request, &cluster).await?;
    let record = plan::record(&project, &Disk, &cluster, &request)?;
    let running = Running::of(&cluster, &project.name).await?;
    if running.has_containers {
        return Err(Failure::new("Docker runs this project, on the data that would be replaced")
            .next("first: docker compose stop"));
    } else if record.migrating.is_some() {
        return Err(
            Failure::new("a migration of this project was interrupted").next("first: sudo skein compose migrate")
        );
    }
    let exports = plan::exports(&project, &cluster, &request)?;
    if exports.is_empty() && cluster.is_empty() {
        return Err(Failure::new(format!("the cluster has nothing of the project {}", project.name)));
    }
    check(client, &cluster.namespace, &exports, &request).await?;
    machine::warn_of_changed_originals(&cluster);
    if flags.dry_run {
        return Ok(());
    }
    confirm(&format!("Stop {}, write its data out, and take it down?", project.name), flags.yes)?;
    let mut typed = Typed { client, options, name: project.name.clone(), cluster, shown };
    typed.stop_all().await?;
    let targets = match Box::pin(write_all(client, &project, &exports)).await {
        Ok(targets) => targets,
        Err(failure) => {
            typed.cluster = read(client, &project.name).await?;
            let services = Vec::from_iter(running.migrating.services);
            if !services.is_empty() {
                typed.start(&Ending { timeout: None, services }, Along::Nothing, false, false).await?;
            }
            return Err(failure.next("the project runs on under skein, and nothing of Docker's was changed"));
        }
    };
    let stale = format!(".stale-{}", rfc3339(request.now_s.saturating_mul(1000)).replace(':', ""));
    for (export, target) in exports.iter().zip(&targets) {
        swap(export, target, &stale).map_err(|error| {
            Failure::new(format!("{}: {error}", target.display()))
                .next("skein still has all data; mend that, and type this again")
        })?;
    }
    machine::set_restart(&record.parked, "always").await?;
    let mut cluster = read(client, &project.name).await?;
    let down = plan::down_whole(&cluster, &DownRequest { project: project.name.clone(), ..DownRequest::default() })?;
    steps::run(client, &mut cluster, &down.steps).await?;
    for object in exports.iter().map(|export| &export.claim).chain([&record.secret()]) {
        steps::delete(client, object).await?;
    }
    let first =
        exports.iter().filter_map(|export| export.warning.as_ref()).map(|what| printable(&format!("First: {what}.")));
    let written = "The data is written out, and skein's volumes are in its trash.".to_owned();
    Screen::stdout()
        .print_lines([written].into_iter().chain(first).chain(["To start: docker compose up -d".to_owned()]))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn name_of(export: &Export) -> &str {
    export.claim["metadata"]["name"].as_str().unwrap_or("")
}

/// Lists what is written where, and fails if that cannot be.
async fn check(client: &Client, namespace: &str, exports: &[Export], request: &Request) -> Result<(), Failure> {
    let used = convert::usage(client, namespace, "").await?.items;
    let mount_points = machine::mount_points(&request.docker_volumes).await?;
    let root = docker(&["info", "--format={{.DockerRootDir}}"]).await.map_err(|error| no_docker(&error))?;
    let mut lines = Vec::new();
    let mut needed = std::collections::BTreeMap::new();
    for export in exports {
        let (title, path) = match &export.target {
            Target::Path(path) => (path.display().to_string(), Disk::real_path(path)),
            Target::Volume { name, .. } => {
                let unmade = || Path::new(root.trim()).join("volumes").join(name);
                (format!("Docker's volume {name}"), mount_points.get(name).cloned().unwrap_or_else(unmade))
            }
        };
        let mut writers = request.docker_containers.iter().filter(|one| one.is_running);
        if let Some(writer) = writers.find(|one| one.written.iter().any(|it| Disk::real_path(it).starts_with(&path))) {
            return Err(Failure::new(format!("Docker's container {} has {title}", writer.name)).next("stop that first"));
        } else if is_mount_point(&path).is_ok_and(|is_mounted| is_mounted) {
            return Err(Failure::new(format!("{title} is a mount point, so it cannot be kept beside the new data"))
                .next("unmount it, or take the files out with skein compose cp"));
        }
        let bytes = used.iter().find(|it| it.name == name_of(export)).and_then(|it| it.used_bytes);
        let device = path.ancestors().find_map(|it| Some(std::os::unix::fs::MetadataExt::dev(&it.metadata().ok()?)));
        let total: &mut u64 = needed.entry(device).or_default();
        *total += room_for(bytes.unwrap_or(0));
        machine::need_room(&path, *total).map_err(|failure| failure.next("make room"))?;
        let size = bytes.map_or_else(String::new, |bytes| format!(" (at most {})", size(bytes)));
        lines.push(format!("{title} gets the data of the volume {}{size}.", name_of(export)));
        export.warning.iter().for_each(warn);
    }
    Screen::stdout().print_lines(lines.iter().map(|line| printable(line)))
}

impl Disk {
    fn real_path(path: &Path) -> PathBuf {
        skein_compose::Files::real(&Disk, path)
    }
}

/// Rule 1. Returns the targets.
async fn write_all(client: &Client, project: &Project, exports: &[Export]) -> Result<Vec<PathBuf>, Failure> {
    let data_dir = client.data_dir().ok_or_else(|| Failure::new("this computer is no node"))?;
    let mut targets = Vec::new();
    for export in exports {
        let target = match &export.target {
            Target::Path(path) => Disk::real_path(path),
            Target::Volume { name, key } => volume_folder(&project.name, name, key.as_deref()).await?,
        };
        steps::remove_all(client, std::slice::from_ref(&export.holder)).await?;
        client.apply(&path_of(&export.holder), &export.holder, false).await?;
        let (source, new, title) =
            (data_dir.join(&export.source), with_suffix(&target, NEW), name_of(export).to_owned());
        let written = async {
            steps::await_start(client, &export.holder, "export", STANDSTILL_LIMIT).await?;
            let written =
                tokio::task::spawn_blocking(move || write(&source, &new, &title)).await.map_err(Failure::new)?;
            written
                .map_err(|error| Failure::new(format!("the volume {} cannot be written out: {error}", name_of(export))))
        };
        let written = written.await;
        steps::remove_all(client, std::slice::from_ref(&export.holder)).await?;
        written?;
        targets.push(target);
    }
    Ok(targets)
}

/// The folder of one of Docker's volumes, which is made as Docker Compose would make it.
async fn volume_folder(project: &str, name: &str, key: Option<&str>) -> Result<PathBuf, Failure> {
    let labels = key.map(|key| {
        [format!("--label=com.docker.compose.project={project}"), format!("--label=com.docker.compose.volume={key}")]
    });
    let labels = labels.iter().flatten().map(String::as_str);
    let words = Vec::from_iter(["volume", "create"].into_iter().chain(labels).chain(["--", name]));
    docker(&words).await.map_err(|error| no_docker(&error))?;
    let volume = DockerVolume { name: name.to_owned(), place: None, users: Vec::new() };
    let folder = machine::mount_points(&[volume]).await?.remove(name);
    folder.ok_or_else(|| Failure::new(format!("Docker's volume {name} has a driver or options of its own")))
}

fn write(source: &Path, new: &Path, title: &str) -> io::Result<()> {
    remove_tree(new, Reason::Unfinished)?;
    new.parent().map_or(Ok(()), fs::create_dir_all)?;
    let spinner = progress::spinner();
    let written = copy_tree(source, new, &|phase, bytes| {
        let verb = if phase == Phase::Copying { "copying" } else { "comparing" };
        spinner.set_message(format!("{title}: {verb}, {}", size(bytes)));
        ControlFlow::Continue(())
    });
    let written = written.map_err(io::Error::from).and_then(|()| sync(new));
    if written.is_err() {
        remove_tree(new, Reason::Unfinished)?;
    }
    written
}

/// Rule 2.
fn swap(export: &Export, target: &Path, stale: &str) -> io::Result<()> {
    let is_empty = fs::read_dir(target).is_ok_and(|mut inner| inner.next().is_none());
    if target.try_exists()? && !is_empty {
        let kept = with_suffix(target, stale);
        fs::rename(target, &kept)?;
        note(format!("What {} had is kept as {}.", target.display(), kept.display()));
    }
    fs::rename(with_suffix(target, NEW), target)?;
    if let Target::Path(path) = &export.target {
        match fs::remove_file(note_beside(path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    sync(target)
}
