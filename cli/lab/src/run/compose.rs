//! Deploys a run's project with `skein compose`, so that all its data is on [disks](crate::disk).
//!
//! 1. The services are created before they start. In between, each local volume gets a disk on every host.
//! 2. With a schedule, each path of this machine that a service writes to is replaced by a disk that shows the path's files. So no run
//!    changes the user's files, and every seed begins alike. A check without a schedule sees the real paths.
//! 3. Images are built by this machine's Docker, which has the network and the build cache.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, OpenOptions, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use skein_model::objects::volume_claim::{LOCAL_CLASS, VOLUMES_DIR};

use super::project::{FINAL, Project};
use crate::disk::Disk;
use crate::failure::{LabResult, ensure};
use crate::persistent::PersistentLab;
use crate::process::log_end;
use crate::{daemon, interrupt};

/// The size of each volume. Its file is sparse.
const DISK_BYTES: u64 = 64 << 30;
/// How many lines of a failed command's output its error has.
const ERROR_LINES: usize = 20;

pub(super) struct Compose<'a> {
    lab: &'a PersistentLab,
    project: &'a Project,
    ignored: &'a [String],
    log: PathBuf,
}

#[derive(Deserialize)]
struct ClaimList {
    items: Vec<Claim>,
}

#[derive(Deserialize)]
struct Claim {
    metadata: ClaimMetadata,
    spec: ClaimSpec,
}

#[derive(Deserialize)]
struct ClaimMetadata {
    namespace: String,
    name: String,
    uid: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClaimSpec {
    storage_class_name: Option<String>,
}

impl<'a> Compose<'a> {
    /// The commands' output is appended to `log`.
    pub(super) fn new(lab: &'a PersistentLab, project: &'a Project, ignored: &'a [String], log: PathBuf) -> Self {
        Self { lab, project, ignored, log }
    }

    /// Returns when all services but [`FINAL`] have started. With `waits` they must also be healthy, or have run for some seconds.
    pub(super) fn deploy(&self, has_schedule: bool, waits: bool) -> LabResult<()> {
        let mut services = if has_schedule { self.replace_data_paths()? } else { BTreeMap::new() };
        if self.project.has_final_read {
            services.entry(FINAL).or_insert_with(|| json!({}))["profiles"] = json!(["skein-lab"]);
        }
        fs::write(self.override_file(), json!({"services": services}).to_string())?;
        self.build()?;
        self.must_succeed(&mut self.on_host("create", &[])?)?;
        self.give_volumes_disks()?;
        self.must_succeed(&mut self.on_host("up", &[if waits { "--wait" } else { "--detach" }])?)
    }

    /// Runs the service [`FINAL`] once. The watcher collects its output.
    pub(super) fn run_final(&self, timeout: Duration) -> LabResult<ExitStatus> {
        let mut command = self.on_host("run", &["--no-deps", "-T", FINAL])?;
        interrupt::wait(&mut self.logged(&mut command)?.stdout(Stdio::null()).spawn()?, Some(timeout))
    }

    fn override_file(&self) -> PathBuf {
        self.lab.directory().join("compose.override.json")
    }

    /// The part of the override file that mounts the disks, by service.
    fn replace_data_paths(&self) -> LabResult<BTreeMap<&'a str, Value>> {
        let home = &self.lab.host(1)?.directory;
        let mut replacements: Vec<(&Path, PathBuf)> = Vec::new();
        let mut sources = Vec::from_iter(self.project.data_paths().map(|(_, mount)| mount.source.as_path()));
        // A directory comes before what is in it.
        sources.sort();
        for source in sources {
            if !replacements.iter().any(|(outer, _)| source.starts_with(outer)) {
                let mount_point = home.join(format!("paths/{}", replacements.len()));
                replacements.push((source, disk_for_path(home, &mount_point, source)?));
            }
        }
        let mut mounts: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        // Whoever only reads such a path must see what is written there.
        for (service, mount) in self.project.bind_mounts() {
            let replaced = |(outer, disk): &(&Path, PathBuf)| Some(disk.join(mount.source.strip_prefix(outer).ok()?));
            let Some(source) = replacements.iter().find_map(replaced) else { continue };
            let source = PathBuf::from_iter(source.components());
            let bind = json!({"create_host_path": true});
            let replacement = json!({"type": "bind", "source": source, "target": mount.target, "read_only": mount.is_read_only(), "bind": bind});
            mounts.entry(service).or_default().push(replacement);
        }
        Ok(mounts.into_iter().map(|(service, volumes)| (service, json!({"volumes": volumes}))).collect())
    }

    fn build(&self) -> LabResult<()> {
        let services = self.project.built_services();
        if services.is_empty() {
            return Ok(());
        }
        self.lab.timeline().note(&format!("building {}", services.join(", ")))?;
        let mut command = Command::new(daemon::binary()?);
        command.arg("--data-dir").arg(self.lab.host(1)?.directory.join("skein")).env_remove("KUBECONFIG");
        self.must_succeed(command.args(self.arguments("build")).args(services))
    }

    fn give_volumes_disks(&self) -> LabResult<()> {
        let cluster = self.lab.cluster();
        let ClaimList { items } = serde_json::from_value(cluster.api(1).get("/api/v1/persistentvolumeclaims")?)?;
        let is_local =
            |claim: &&Claim| claim.spec.storage_class_name.as_deref().is_none_or(|class| class == LOCAL_CLASS);
        for ClaimMetadata { namespace, name, uid } in items.iter().filter(is_local).map(|claim| &claim.metadata) {
            // The scheduler has not chosen the claim's host yet.
            for host in cluster.lab().hosts() {
                let directory = host.directory.join(format!("skein/{VOLUMES_DIR}/{namespace}_{name}_{uid}"));
                Disk::create(&host.directory, &directory, DISK_BYTES)?;
                // As skein makes a claim's directory.
                fs::set_permissions(directory, Permissions::from_mode(0o777))?;
            }
        }
        Ok(())
    }

    fn arguments(&self, verb: &str) -> Vec<OsString> {
        let files = self.project.files.iter().cloned().chain([self.override_file()]);
        let files = files.flat_map(|file| ["-f".into(), file.into_os_string()]);
        ["compose".into()].into_iter().chain(files).chain([verb.into()]).collect()
    }

    fn on_host(&self, verb: &str, arguments: &[&str]) -> LabResult<Command> {
        let ignored = self.ignored.iter().map(|attribute| format!("--ignore={attribute}").into());
        let words = [daemon::binary()?.into()].into_iter().chain(self.arguments(verb)).chain(ignored);
        self.lab.on_host(1, &Vec::from_iter(words.chain(arguments.iter().map(OsString::from))))
    }

    fn logged<'c>(&self, command: &'c mut Command) -> LabResult<&'c mut Command> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
    }

    fn must_succeed(&self, command: &mut Command) -> LabResult<()> {
        let status = interrupt::wait(&mut self.logged(command)?.spawn()?, None)?;
        ensure(status.success(), || format!("the project was not deployed\n{}", log_end(&self.log, ERROR_LINES)))
    }
}

/// Mounts a disk that shows what is at `source`, and returns the path that takes its place.
fn disk_for_path(host: &Path, mount_point: &Path, source: &Path) -> LabResult<PathBuf> {
    if !source.exists() {
        Disk::create(host, mount_point, DISK_BYTES)?;
        return Ok(mount_point.to_owned());
    }
    let source = source.canonicalize()?;
    let directory = if source.is_dir() { &source } else { source.parent().unwrap_or(&source) };
    Disk::create_over(host, mount_point, directory, DISK_BYTES)?;
    Ok(mount_point.join(source.strip_prefix(directory)?))
}
