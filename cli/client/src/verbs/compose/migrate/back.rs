//! `compose migrate --back`: writes a project's data out to where Docker looks for it, and takes the project down.
//!
//! 1. All is staged and compared before any target changes. A failure until then starts the services again.
//! 2. What a target has is renamed, and never deleted.
//! 3. The claims go to the trash last. So an interrupted run can be typed again, and copies again.
//! 4. The project's own files stay as they are, so that Docker starts what ran last.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::{fs, io};

use skein_compose::plan::{self, Along, DockerVolume, DownRequest, Export, Request, Target};
use skein_compose::{Cluster, Options, Project, note_beside, path_of};
use skein_folders::baseline::{self, Baseline, Changes};
use skein_folders::{Phase, Replacement, last_modified_ms, sync, volume_mounts};
use skein_values::compose::MIGRATE_BACK_MANAGER;
use skein_values::size;
use skein_values::time::rfc3339;
use skein_values::volumes::room_for;

use super::super::images::docker;
use super::super::start_stop::Typed;
use super::super::up::{self, ProgressMode, STANDSTILL_LIMIT};
use super::super::{Disk, load, note, read, steps, warn};
use super::{Running, handover, machine, own_files};
use crate::args::compose::Ending;
use crate::args::migrate::MigrateFlags;
use crate::client::Client;
use crate::failure::Failure;
use crate::progress;
use crate::screen::{Screen, printable};
use crate::verbs::image::no_docker;
use crate::verbs::undo::confirm;
use crate::verbs::volume::convert;

/// Runs `migrate --back`.
pub(super) async fn run(
    client: &Client,
    options: &Options,
    flags: &MigrateFlags,
    request: Request,
    progress: ProgressMode,
) -> Result<(), Failure> {
    let project = load(options, &[])?;
    let cluster = read(client, &project.name).await?;
    if !flags.dry_run {
        handover::remove_unstarted(&project.name).await?;
    }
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
    let own = own_files::of(options, &project);
    check(client, &cluster.namespace, (&exports, &own), &request).await?;
    warn_of_undelivered(&cluster, &own);
    warn_of_addresses(&cluster);
    let changes = record.changes_for_docker(&project);
    changes.iter().for_each(|change| warn(format!("before you start Docker, {change}")));
    if flags.dry_run {
        return Ok(());
    }
    confirm(&format!("Stop {}, write its data out, and take it down?", project.name), flags.yes)?;
    let services = skein_compose::progress::services(&cluster, &[])?;
    let names = services.into_iter().flat_map(|one| one.containers).map(|one| one.docker_name).collect();
    let mut typed = Typed { client, options, name: project.name.clone(), cluster, progress };
    typed.stop_all().await?;
    let mut targets = Vec::new();
    if let Err(failure) = Box::pin(write_all(client, &project, (&exports, &own), &mut targets)).await {
        targets.iter().filter_map(|target| target.discard().err()).for_each(warn);
        typed.cluster = read(client, &project.name).await?;
        let services = Vec::from_iter(running.migrating.services);
        if !services.is_empty() {
            typed.start(&Ending { timeout: None, services }, Along::Nothing, false, false).await?;
        }
        return Err(failure.next("the project runs on under skein, and nothing of Docker's was changed"));
    }
    let stale = format!(".stale-{}", rfc3339(request.now_s.saturating_mul(1000)).replace(':', ""));
    for (export, target) in exports.iter().zip(&targets) {
        swap(export, target, &stale).map_err(|error| {
            Failure::new(format!("{}: {error}", target.target().display()))
                .next("skein still has all data; mend that, and type this again")
        })?;
    }
    machine::set_restart(&record.parked, "always").await?;
    handover::reverse(&project.name, &exports).await?;
    let mut cluster = read(client, &project.name).await?;
    let down = plan::down_whole(&cluster, &DownRequest { project: project.name.clone(), ..DownRequest::default() })?;
    steps::run(client, &mut cluster, &down.steps).await?;
    for export in &exports {
        steps::delete(client, &export.claim).await?;
    }
    steps::delete_as(client, &record.secret(), MIGRATE_BACK_MANAGER).await?;
    handover::release_names(&names).await.err().into_iter().for_each(warn);
    print_outcome(&exports, &changes)
}

fn print_outcome(exports: &[Export], changes: &[String]) -> Result<(), Failure> {
    let first = exports.iter().filter_map(|export| export.warning.as_ref().map(ToString::to_string));
    let first = first.chain(changes.iter().cloned()).map(|what| printable(&format!("First: {what}.")));
    let written = "The data is written out, and skein's volumes are in its trash.".to_owned();
    Screen::stdout()
        .print_lines([written].into_iter().chain(first).chain(["To start: docker compose up -d".to_owned()]))
}

fn warn_of_addresses(cluster: &Cluster) {
    for address in skein_compose::address::all(cluster) {
        warn(format!("its ports will no longer answer at {address}; give its clients this machine's address"));
    }
}

/// Says which edits of the originals the volumes lack. They are kept with the old data.
fn warn_of_undelivered(cluster: &Cluster, own: &BTreeSet<PathBuf>) {
    for original in machine::originals(cluster) {
        let has_changed = match baseline::changes(&original.path, original.modified_ms) {
            Changes::None => false,
            Changes::Unlisted => true,
            Changes::Listed(edits) => {
                edits.iter().any(|it| !own.contains(&baseline::path_in(&original.path, &it.inner)))
            }
        };
        if has_changed {
            let path = original.path.display();
            warn(format!(
                "{path} has changes that its volume lacks, and they will be set aside; skein compose up delivers edits"
            ));
        }
    }
}

/// What is written out, and the project's own files.
type Writing<'a> = (&'a [Export], &'a BTreeSet<PathBuf>);

fn name_of(export: &Export) -> &str {
    export.claim["metadata"]["name"].as_str().unwrap_or("")
}

/// Lists what is written where, and fails if that cannot be.
async fn check(
    client: &Client,
    namespace: &str,
    (exports, own): Writing<'_>,
    request: &Request,
) -> Result<(), Failure> {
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
        }
        try_target(client, export, &path, own).map_err(|error| {
            Failure::new(format!("{title} cannot take the data: {error}; nothing was stopped"))
                .next("mend that, or take the files out with skein compose cp")
        })?;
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

fn try_target(client: &Client, export: &Export, target: &Path, own: &BTreeSet<PathBuf>) -> io::Result<()> {
    let replacement = Replacement::of(target)?.sparing(own);
    for subvolume in replacement.inner_subvolumes()? {
        warn(format!(
            "the btrfs subvolume {} is kept with the old data, and a plain folder takes its place",
            subvolume.display()
        ));
    }
    // A volume that is not mounted here cannot be looked at yet. What the target has now is most like it.
    let source = client.data_dir().map(|data_dir| volume_mounts::resolve(data_dir, &export.source));
    let sample = source.as_deref().into_iter().chain([target]).find(|path| path.exists());
    sample.map_or(Ok(()), |sample| replacement.try_out(sample))
}

impl Disk {
    fn real_path(path: &Path) -> PathBuf {
        skein_compose::Files::real(&Disk, path)
    }
}

/// Rule 1. Adds each target for which something is staged.
async fn write_all(
    client: &Client,
    project: &Project,
    (exports, own): Writing<'_>,
    targets: &mut Vec<Replacement>,
) -> Result<(), Failure> {
    let data_dir = client.data_dir().ok_or_else(|| Failure::new("this computer is no node"))?;
    for export in exports {
        let target = match &export.target {
            Target::Path(path) => Disk::real_path(path),
            Target::Volume { name, key } => volume_folder(&project.name, name, key.as_deref()).await?,
        };
        steps::remove_all(client, std::slice::from_ref(&export.holder)).await?;
        client.apply(&path_of(&export.holder), &export.holder, false).await?;
        let source = volume_mounts::resolve(data_dir, &export.source);
        let (title, own) = (name_of(export).to_owned(), own.clone());
        let written = async {
            steps::await_start(client, &export.holder, "export", STANDSTILL_LIMIT).await?;
            let written = tokio::task::spawn_blocking(move || write(&source, &target, &title, &own))
                .await
                .map_err(Failure::new)?;
            written
                .map_err(|error| Failure::new(format!("the volume {} cannot be written out: {error}", name_of(export))))
        };
        let written = written.await;
        steps::remove_all(client, std::slice::from_ref(&export.holder)).await?;
        targets.push(written?);
    }
    Ok(())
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

fn write(source: &Path, target: &Path, title: &str, own: &BTreeSet<PathBuf>) -> io::Result<Replacement> {
    let replacement = Replacement::of(target)?.sparing(own);
    let spinner = progress::spinner();
    replacement.stage(source, &|phase, bytes| {
        let verb = if phase == Phase::Copying { "copying" } else { "comparing" };
        spinner.set_message(format!("{title}: {verb}, {}", size(bytes)));
        ControlFlow::Continue(())
    })?;
    Ok(replacement)
}

/// Rules 2 and 4.
fn swap(export: &Export, replacement: &Replacement, stale: &str) -> io::Result<()> {
    if let Some(kept) = replacement.commit(stale)? {
        let target = replacement.target();
        if replacement.spared().iter().all(|own| own != target) {
            note(format!("What {} had is kept as {}.", target.display(), kept.display()));
        }
        for own in replacement.spared() {
            let aside = own.strip_prefix(target).into_iter().flatten().fold(kept.clone(), |path, part| path.join(part));
            // Times tell too little: a service may have written the file before the user last did.
            let is_newer = || last_modified_ms(&aside, u64::MAX).ok() > last_modified_ms(own, u64::MAX).ok();
            if fs::read(&aside).map_or_else(|_| is_newer(), |bytes| fs::read(own).is_ok_and(|other| other != bytes)) {
                warn(format!(
                    "{} stays as it is; the volume had another version, which is now {}",
                    own.display(),
                    aside.display()
                ));
            }
        }
    }
    let Target::Path(path) = &export.target else { return Ok(()) };
    Baseline::remove(path)?;
    match fs::remove_file(note_beside(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync)),
    }
}
