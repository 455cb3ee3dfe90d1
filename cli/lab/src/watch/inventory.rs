//! The containers that run on one host, kept current by polling its engine's events.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::Pid;
use serde::Deserialize;
use serde_json::json;
use skein_values::url::encode;

use crate::engine::Engine;
use crate::failure::{LabError, LabResult};
use crate::lab::Host;
use crate::netns::Netns;

/// The labels of a container: only a Compose service's has the first.
const COMPOSE_LABEL: &str = "compose.skein.dev/name";
const NAME_LABEL: &str = "skein.dev/container";
const NAMESPACE_LABEL: &str = "io.kubernetes.pod.namespace";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct HostInventory {
    pub(super) number: usize,
    pub(super) netns: Netns,
    pub(super) directory: PathBuf,
    /// By their ids.
    pub(super) containers: BTreeMap<String, RunningContainer>,
    /// The time up to which events were read, since 1970.
    events_until_ns: i128,
    /// The label by which `containers` was listed; `None` if it must be listed again.
    listed_by: Option<&'static str>,
}

#[derive(Debug, Clone)]
pub(super) struct RunningContainer {
    /// Its name in its pod, which for a service is [`skein_compose::container_name`].
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) is_service: bool,
    pub(super) pid: Pid,
    pub(super) is_paused: bool,
    /// `None` until the pod has its link, and for good if it has the host's network or none.
    pub(super) address: Option<Ipv4Addr>,
    pub(super) has_host_network: bool,
    /// The host's paths that it mounts, without links.
    pub(super) mounts: Vec<PathBuf>,
}

/// A service's container has started or exited.
pub(super) struct ContainerEvent {
    pub(super) at_ms: u64,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) change: ContainerChange,
}

pub(super) enum ContainerChange {
    Started,
    /// Without a code if its engine has gone.
    Exited(Option<i32>),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EngineEvent {
    action: String,
    actor: EventActor,
    #[serde(rename = "timeNano")]
    time_ns: u64,
}

#[derive(Deserialize)]
struct EventActor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Attributes")]
    attributes: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedContainer {
    state: InspectedState,
    mounts: Vec<InspectedMount>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedState {
    pid: i32,
    paused: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedMount {
    source: PathBuf,
}

impl HostInventory {
    pub(super) fn new(host: &Host) -> Self {
        Self {
            number: host.number,
            netns: host.netns.clone(),
            directory: host.directory.clone(),
            containers: BTreeMap::new(),
            events_until_ns: jiff::Timestamp::now().as_nanosecond(),
            listed_by: None,
        }
    }

    /// Reads what has changed, and appends the events of services. With `has_all_pods` it also lists pods that are no services.
    pub(super) fn refresh(&mut self, has_all_pods: bool, events: &mut Vec<ContainerEvent>) -> LabResult<()> {
        let Some(engine) = Engine::find(&self.directory).filter(|engine| engine.socket().exists()) else {
            self.forget_containers(events);
            return Ok(());
        };
        self.read_events(&engine, events)?;
        let label = if has_all_pods { NAME_LABEL } else { COMPOSE_LABEL };
        if self.listed_by != Some(label) {
            self.list(&engine, label)?;
            self.listed_by = Some(label);
        }
        let unconnected = self.containers.values_mut().filter(|container| container.address.is_none());
        for container in unconnected.filter(|container| !container.has_host_network) {
            container.address = pod_address(container.pid);
        }
        Ok(())
    }

    fn forget_containers(&mut self, events: &mut Vec<ContainerEvent>) {
        self.listed_by = None;
        for (id, container) in std::mem::take(&mut self.containers).into_iter().filter(|(_, found)| found.is_service) {
            let RunningContainer { name, namespace, .. } = container;
            let change = ContainerChange::Exited(None);
            events.push(ContainerEvent { at_ms: crate::timeline::now_ms(), id, name, namespace, change });
        }
    }

    fn read_events(&mut self, engine: &Engine, events: &mut Vec<ContainerEvent>) -> LabResult<()> {
        let until_ns = jiff::Timestamp::now().as_nanosecond();
        let [since, until] =
            [self.events_until_ns + 1, until_ns].map(|ns| format!("{}.{:09}", ns / 1_000_000_000, ns % 1_000_000_000));
        let filters = json!({"type": ["container"], "event": ["start", "die"], "label": [NAME_LABEL]}).to_string();
        let body = engine.get(&format!("/events?since={since}&until={until}&filters={}", encode(&filters)))?;
        self.events_until_ns = until_ns;
        for event in serde_json::Deserializer::from_slice(&body).into_iter::<EngineEvent>() {
            let EngineEvent { action, actor: EventActor { id, mut attributes }, time_ns } = event?;
            self.containers.remove(&id);
            self.listed_by = None;
            if !attributes.contains_key(COMPOSE_LABEL) {
                continue;
            }
            let code = attributes.get("exitCode").and_then(|code| code.parse().ok());
            let change = if action == "start" { ContainerChange::Started } else { ContainerChange::Exited(code) };
            let [name, namespace] = [NAME_LABEL, NAMESPACE_LABEL].map(|key| attributes.remove(key).unwrap_or_default());
            events.push(ContainerEvent { at_ms: time_ns / 1_000_000, id, name, namespace, change });
        }
        Ok(())
    }

    fn list(&mut self, engine: &Engine, label: &str) -> LabResult<()> {
        let mut listed = engine.containers(label)?;
        listed.retain(|container| container.is_running() || container.is_paused());
        self.containers.retain(|id, _| listed.iter().any(|container| container.id == *id));
        for container in listed {
            if self.containers.contains_key(&container.id) {
                continue;
            }
            let inspected = engine.get(&format!("/containers/{}/json", container.id))?;
            let InspectedContainer { state, mounts } = serde_json::from_slice(&inspected)?;
            let pid = Pid::from_raw(state.pid);
            // It has exited meanwhile.
            let Ok(network) = Netns::from_process(pid).inode() else { continue };
            let running = RunningContainer {
                name: container.label(NAME_LABEL).to_owned(),
                namespace: container.label(NAMESPACE_LABEL).to_owned(),
                is_service: container.labels.contains_key(COMPOSE_LABEL),
                pid,
                is_paused: state.paused,
                address: None,
                has_host_network: network == self.netns.inode()?,
                mounts: mounts.iter().filter_map(|mount| mount.source.canonicalize().ok()).collect(),
            };
            self.containers.insert(container.id, running);
        }
        Ok(())
    }

    /// Freezes the services' containers for which `is_desired` holds, and thaws those that it froze before.
    pub(super) fn set_paused(&mut self, is_desired: impl Fn(&RunningContainer) -> Option<bool>) -> LabResult<()> {
        for (id, container) in &mut self.containers {
            let Some(is_paused) = is_desired(container).filter(|is_paused| *is_paused != container.is_paused) else {
                continue;
            };
            let engine = Engine::find(&self.directory).ok_or_else(|| LabError::new("the engine has ended"))?;
            let path = format!("/containers/{id}/{}", if is_paused { "pause" } else { "unpause" });
            engine.request("POST", &path, None, REQUEST_TIMEOUT)?;
            container.is_paused = is_paused;
        }
        Ok(())
    }
}

/// The address of the pod's link, which is the first of the network namespace after the loopback.
fn pod_address(pid: Pid) -> Option<Ipv4Addr> {
    let interfaces = Netns::from_process(pid).inside(|| nix::ifaddrs::getifaddrs().map(Vec::from_iter)).ok()?.ok()?;
    let mut addresses = interfaces.iter().filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()));
    addresses.find(|address| !address.is_loopback())
}
