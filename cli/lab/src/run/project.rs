//! The Compose project of a run, as `skein compose config` reads it, and the roles of its services.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde::de::IgnoredAny;
use skein_compose::{FILE_NAMES, OVERRIDE_NAMES};

use super::RunFlags;
use super::draw::Roles;
use crate::daemon;
use crate::failure::{LabError, LabResult, ensure};
use crate::fault::host_number;
use crate::lab::output;

/// The service that reads all values after the last heal.
pub(super) const FINAL: &str = "final";
/// How the names of clients begin, unless the user names them.
const CLIENT_PREFIX: &str = "client";
/// Below these are devices, sockets and the machine's settings, rather than a service's data.
const SYSTEM_PATHS: [&str; 6] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"];

pub(super) struct Project {
    pub(super) name: String,
    pub(super) files: Vec<PathBuf>,
    pub(super) clients: Vec<String>,
    /// Whether the lab holds the service [`FINAL`] back. It runs only after a schedule.
    pub(super) has_final_read: bool,
    services: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
struct Config {
    name: String,
    services: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
struct Service {
    image: Option<String>,
    build: Option<IgnoredAny>,
    healthcheck: Option<IgnoredAny>,
    network_mode: Option<String>,
    #[serde(default)]
    volumes: Vec<Mount>,
    #[serde(default)]
    depends_on: BTreeMap<String, Dependency>,
}

#[derive(Deserialize)]
pub(super) struct Mount {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    pub(super) source: PathBuf,
    pub(super) target: String,
    #[serde(default)]
    read_only: bool,
}

#[derive(Deserialize)]
struct Dependency {
    condition: String,
}

impl Project {
    /// `is_scripted` says that there is no schedule.
    pub(super) fn load(flags: &RunFlags, is_scripted: bool) -> LabResult<Self> {
        let files = if flags.files.is_empty() { default_files()? } else { flags.files.clone() };
        let mut command = Command::new(daemon::binary()?);
        command.arg("compose").args(files.iter().flat_map(|file| [Path::new("-f"), file]));
        let printed = output(command.args(["config", "--format", "json"]).stdin(Stdio::null()))?;
        ensure(printed.status.success(), || String::from_utf8_lossy(&printed.stderr).trim_end().to_owned())?;
        let Config { name, services } = serde_json::from_slice(&printed.stdout)?;
        let by_prefix = services.keys().filter(|name| name.starts_with(CLIENT_PREFIX)).cloned();
        let mut clients = if flags.clients.is_empty() { by_prefix.collect() } else { flags.clients.clone() };
        let has_final_read = services.contains_key(FINAL) && (!is_scripted || !clients.is_empty());
        clients.retain(|client| !has_final_read || client != FINAL);
        let clients = Vec::from_iter(BTreeSet::from_iter(clients));
        let project = Self { name, files, clients, has_final_read, services };
        project.check(flags.check.is_empty(), is_scripted)?;
        Ok(project)
    }

    fn check(&self, needs_history: bool, is_scripted: bool) -> LabResult<()> {
        if let Some(unknown) = self.clients.iter().find(|client| !self.services.contains_key(*client)) {
            return Err(LabError::new(format!(
                "there is no service {unknown}; the project has {}",
                self.names().join(", ")
            )));
        }
        if let Some(name) = self.services.keys().find(|name| !is_scripted && host_number(name).is_some()) {
            return Err(LabError::new(format!("in a schedule, {name} means a host; give that service another name")));
        }
        let example = r#"{"f": "add", "value": 7, "type": "ok"}"#;
        ensure(!needs_history || !self.clients.is_empty(), || {
            format!(
                "nothing would judge this run. Add a service whose name begins with \"{CLIENT_PREFIX}\" and that prints lines like {example}, name one with --client, or give your check after --"
            )
        })?;
        let example = r#"{"f": "read", "value": [7, 8], "type": "ok"}"#;
        ensure(!needs_history || self.has_final_read, || {
            format!(
                "lost writes show only in a final read. Add a service named {FINAL}, in no profile, that prints a line like {example}"
            )
        })
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.services.keys().cloned().collect()
    }

    /// The services whose stdout is the history.
    pub(super) fn historians(&self) -> impl Iterator<Item = String> {
        self.clients.iter().cloned().chain(self.has_final_read.then(|| FINAL.to_owned()))
    }

    pub(super) fn has_health_check(&self) -> bool {
        self.services.values().any(|service| service.healthcheck.is_some())
    }

    pub(super) fn built_services(&self) -> Vec<&str> {
        self.services.iter().filter(|(_, service)| service.build.is_some()).map(|(name, _)| name.as_str()).collect()
    }

    /// The images to copy from this machine's Docker.
    pub(super) fn images(&self, further: &[String]) -> Vec<String> {
        let images = |is_built: bool| {
            let services = self.services.values().filter(move |service| service.build.is_some() == is_built);
            BTreeSet::from_iter(services.filter_map(|service| service.image.as_ref()))
        };
        let mut copied = &images(false) - &images(true);
        copied.extend(further);
        copied.into_iter().cloned().collect()
    }

    pub(super) fn roles(&self) -> Roles {
        let dependencies = self.services.values().flat_map(|service| &service.depends_on);
        let tasks = dependencies.filter(|(_, dependency)| dependency.condition == "service_completed_successfully");
        let tasks = BTreeSet::from_iter(tasks.map(|(name, _)| name));
        let mut roles = Roles { clients: self.clients.clone(), ..Roles::default() };
        for (name, service) in &self.services {
            // It would stop and start with the service whose pod it shares.
            let is_sidecar = service.network_mode.as_ref().is_some_and(|mode| mode.starts_with("service:"));
            if self.historians().any(|client| client == *name) || tasks.contains(name) || is_sidecar {
                continue;
            }
            roles.servers.push(name.clone());
            if service.volumes.iter().any(|mount| mount.is_data_path() || (mount.kind == "volume" && !mount.read_only))
            {
                roles.stateful.push(name.clone());
            }
        }
        roles
    }

    /// The paths of this machine to which services write, each with its service.
    pub(super) fn data_paths(&self) -> impl Iterator<Item = (&String, &Mount)> {
        self.bind_mounts().filter(|(_, mount)| mount.is_data_path())
    }

    pub(super) fn bind_mounts(&self) -> impl Iterator<Item = (&String, &Mount)> {
        let mounts =
            self.services.iter().flat_map(|(name, service)| service.volumes.iter().map(move |mount| (name, mount)));
        mounts.filter(|(_, mount)| mount.kind == "bind")
    }
}

impl Mount {
    pub(super) fn is_read_only(&self) -> bool {
        self.read_only
    }

    fn is_data_path(&self) -> bool {
        let is_system = SYSTEM_PATHS.iter().any(|path| self.source.starts_with(path));
        let is_special = self.source.exists() && !self.source.is_dir() && !self.source.is_file();
        self.kind == "bind" && !self.read_only && !is_system && !is_special
    }
}

/// The files that Compose reads in this directory if none is named.
fn default_files() -> LabResult<Vec<PathBuf>> {
    let first = |names: [&str; 4]| names.into_iter().map(PathBuf::from).find(|file| file.is_file());
    let main = first(FILE_NAMES)
        .ok_or_else(|| LabError::new("there is no Compose file in this directory; name one with -f"))?;
    Ok([main].into_iter().chain(first(OVERRIDE_NAMES)).collect())
}
