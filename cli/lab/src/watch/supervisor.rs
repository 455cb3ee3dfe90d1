//! The watcher's state: the containers, the faults that are desired of their services, and one step that makes the two agree.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use skein_compose::container_name;

use super::inventory::{ContainerChange, ContainerEvent, HostInventory, RunningContainer};
use super::logs::LogCollector;
use super::network::{self, Endpoint};
use super::{ServiceStatus, WatchSettings};
use crate::disk::Disk;
use crate::failure::{LabError, LabResult};
use crate::fault::{FaultKind, ServiceFault};
use crate::lab::{Lab, output};
use crate::line::Line;
use crate::process;
use crate::timeline::{Event, Timeline};

/// Services are identified by the names of their containers here, such as `my-db` for `my_db`.
pub(super) struct Supervisor {
    hosts: Vec<HostInventory>,
    /// The script that each host's packet filter has, and the containers that it was written for.
    applied: BTreeMap<usize, (String, Vec<Pid>)>,
    pub(super) services: BTreeMap<String, KnownService>,
    pub(super) faults: Vec<ActiveFault>,
    /// The containers that were frozen for a fault. Others are left as they are.
    paused: BTreeSet<Pid>,
    logs: Option<LogCollector>,
    pub(super) timeline: Timeline,
}

/// A service of the run's project, or one that has had a container.
#[derive(Default)]
pub(super) struct KnownService {
    /// As the Compose file has it, if that is known.
    pub(super) name: String,
    pub(super) project: String,
    pub(super) has_started: bool,
    /// The ids of its containers that the timeline shows as running.
    running: BTreeSet<String>,
    /// All paths of hosts that its containers have mounted.
    mounts: BTreeSet<PathBuf>,
}

pub(super) struct ActiveFault {
    pub(super) id: u16,
    /// A fault that is no cut or delay has one service.
    pub(super) fault: ServiceFault,
    /// The fault as the user has named its services.
    pub(super) description: String,
    /// A delay's device on each host.
    _lines: Vec<Line>,
    /// What fills the disks.
    pub(super) ballast: Vec<File>,
}

#[derive(Deserialize)]
struct NftListing {
    nftables: Vec<NftObject>,
}

#[derive(Deserialize)]
struct NftObject {
    counter: Option<NftCounter>,
}

#[derive(Deserialize)]
struct NftCounter {
    packets: u64,
}

impl ActiveFault {
    pub(super) fn is_network(&self) -> bool {
        matches!(self.fault.kind, FaultKind::Cut(_) | FaultKind::Delay { .. })
    }

    pub(super) fn is_kill(&self) -> bool {
        matches!(self.fault.kind, FaultKind::Kill | FaultKind::PowerCut)
    }
}

impl Supervisor {
    pub(super) fn new(lab: &Lab, settings: &WatchSettings, timeline: Timeline) -> Self {
        let mut services = BTreeMap::new();
        for (name, project) in
            settings.project.iter().flat_map(|project| project.services.iter().map(move |name| (name, project)))
        {
            let service = KnownService { name: name.clone(), project: project.name.clone(), ..KnownService::default() };
            services.insert(container_name(name), service);
        }
        Self {
            // Podman's events and logs are not Docker's.
            hosts: lab
                .hosts()
                .iter()
                .filter(|host| host.engine().is_ok_and(|engine| !engine.is_podman()))
                .map(HostInventory::new)
                .collect(),
            applied: BTreeMap::new(),
            services,
            faults: Vec::new(),
            paused: BTreeSet::new(),
            logs: settings.project.as_ref().map(|project| LogCollector::new(&project.logs, project.origin_ms)),
            timeline,
        }
    }

    /// Whether the engines should be polled often.
    pub(super) fn is_busy(&self) -> bool {
        !self.faults.is_empty() || self.logs.is_some()
    }

    /// Reads the engines, and applies the faults to what runs now. After an error the next call tries again.
    pub(super) fn reconcile(&mut self) -> LabResult<()> {
        // A host whose engine is starting or stopping must not keep the others from their faults.
        let observed = self.observe();
        self.apply_network().and(self.apply_pauses()).and(observed)
    }

    /// Reads the engines' events and logs.
    pub(super) fn observe(&mut self) -> LabResult<()> {
        let has_network_fault = self.faults.iter().any(ActiveFault::is_network);
        let mut result = Ok(());
        for index in 0..self.hosts.len() {
            let mut events = Vec::new();
            result = result.and(self.hosts[index].refresh(has_network_fault, &mut events));
            events.into_iter().try_for_each(|event| self.record(index, event))?;
        }
        for container in self.hosts.iter().flat_map(|host| host.containers.values()) {
            if let Some(service) = self.services.get_mut(&container.name).filter(|_| container.is_service) {
                service.mounts.extend(container.mounts.iter().cloned());
            }
        }
        let is_running = |id: &str| self.services.values().any(|service| service.running.contains(id));
        result.and(self.logs.as_mut().map_or(Ok(()), |logs| logs.collect(is_running)))
    }

    fn record(&mut self, host_index: usize, event: ContainerEvent) -> LabResult<()> {
        let ContainerEvent { at_ms, id: container, name, namespace, change } = event;
        let inventory = &self.hosts[host_index];
        let host = (self.hosts.len() > 1).then_some(inventory.number);
        let unknown = KnownService { name: name.clone(), project: namespace, ..KnownService::default() };
        let known = self.services.entry(name).or_insert(unknown);
        let service = known.name.clone();
        let event = match change {
            ContainerChange::Started => {
                known.has_started = true;
                known.running.insert(container.clone());
                self.logs.as_mut().map_or(Ok(()), |logs| logs.add(&inventory.directory, &container, &service))?;
                Event::Started { service, container, host, running: known.running.len() }
            }
            ContainerChange::Exited(code) if known.running.remove(&container) => {
                Event::Exited { service, container, host, code }
            }
            // An engine that starts reports the exits that went with its host.
            ContainerChange::Exited(_) => return Ok(()),
        };
        self.timeline.record_at(at_ms, event)
    }

    /// The running containers of a service.
    pub(super) fn containers<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a RunningContainer> {
        let containers = self.hosts.iter().flat_map(|host| host.containers.values());
        containers.filter(move |container| container.is_service && container.name == service)
    }

    pub(super) fn is_running(&self, service: &str) -> bool {
        self.containers(service).next().is_some()
    }

    pub(super) fn is_killed(&self, service: &String) -> bool {
        self.faults.iter().any(|active| active.is_kill() && active.fault.services.contains(service))
    }

    pub(super) fn status(&self) -> ServiceStatus {
        let mut status = ServiceStatus::default();
        for host in &self.hosts {
            let services = host.containers.values().filter(|container| container.is_service);
            for service in services.filter_map(|container| self.services.get(&container.name)) {
                status.placement.entry(service.name.clone()).or_default().insert(host.number);
            }
        }
        status.faults = self.faults.iter().map(|active| active.description.clone()).collect();
        status
    }

    /// Makes a fault desired. [`Supervisor::reconcile`] applies it.
    pub(super) fn add_fault(&mut self, id: u16, fault: ServiceFault, description: String) -> LabResult<()> {
        let mut lines = Vec::new();
        if let FaultKind::Delay { delay, jitter } = fault.kind {
            for host in &self.hosts {
                lines.push(Line::looped(&host.netns, &network::device_name(id), delay, jitter)?);
            }
        }
        self.faults.push(ActiveFault { id, fault, description, _lines: lines, ballast: Vec::new() });
        Ok(())
    }

    pub(super) fn apply_network(&mut self) -> LabResult<()> {
        let faults = Vec::from_iter(
            self.faults.iter().filter(|active| active.is_network()).map(|active| (active.id, &active.fault)),
        );
        let (mut endpoints, mut pids) = (Vec::new(), Vec::new());
        for (host, container) in
            self.hosts.iter().flat_map(|host| host.containers.values().map(move |found| (host, found)))
        {
            let Some(address) = container.address else { continue };
            let service = if container.is_service {
                container.name.clone()
            } else {
                format!("{}/{}", container.namespace, container.name)
            };
            endpoints.push(Endpoint { service, host: host.number, address });
            pids.push(container.pid);
        }
        let mut result = Ok(());
        for host in &self.hosts {
            let desired = (network::script(host.number, &faults, &endpoints), pids.clone());
            let applied = self.applied.get(&host.number);
            if applied == Some(&desired) || (faults.is_empty() && applied.is_none()) {
                continue;
            }
            match host.netns.filter(&desired.0) {
                Err(error) => result = Err(error),
                Ok(()) if faults.is_empty() => drop(self.applied.remove(&host.number)),
                Ok(()) => drop(self.applied.insert(host.number, desired)),
            }
        }
        result
    }

    pub(super) fn apply_pauses(&mut self) -> LabResult<()> {
        let paused = self.faults.iter().filter(|active| active.fault.kind == FaultKind::Pause);
        // A frozen process cannot die.
        let services = paused.flat_map(|active| &active.fault.services).filter(|service| !self.is_killed(service));
        let desired = BTreeSet::from_iter(services.flat_map(|service| self.containers(service)).map(|found| found.pid));
        self.paused.extend(&desired);
        for host in &mut self.hosts {
            host.set_paused(|container| {
                self.paused.contains(&container.pid).then(|| desired.contains(&container.pid))
            })?;
        }
        self.paused = desired;
        Ok(())
    }

    /// How many packets a cut or a delay has affected so far.
    pub(super) fn affected_packets(&self, fault_id: u16) -> LabResult<u64> {
        let mut packets = 0;
        for host in &self.hosts {
            let request = format!("list counter {} {}", network::TABLE, network::counter_name(fault_id));
            let listed = output(host.netns.command("nft").args(["--json", &request]))?;
            let listing: NftListing = serde_json::from_slice(&listed.stdout)
                .map_err(|_| LabError::new(format!("nft {request}: {}", String::from_utf8_lossy(&listed.stderr))))?;
            packets += listing
                .nftables
                .iter()
                .filter_map(|object| object.counter.as_ref())
                .map(|counter| counter.packets)
                .sum::<u64>();
        }
        Ok(packets)
    }

    /// Stops all processes of a service with SIGSTOP, so that they react to no later signal but SIGKILL.
    pub(super) fn halt(&self, service: &str) {
        let first_pids = BTreeSet::from_iter(self.containers(service).map(|container| container.pid));
        let mut stopped = BTreeSet::new();
        // A process may have forked before it stopped.
        loop {
            let running = &process::with_descendants(first_pids.clone(), &process::parents()) - &stopped;
            if running.is_empty() {
                return;
            }
            for pid in running {
                // It may have exited meanwhile.
                let _ = kill(pid, Signal::SIGSTOP);
                stopped.insert(pid);
            }
        }
    }

    /// The disks that a service mounts, each with all services that mount it.
    pub(super) fn disks(&self, service: &str) -> LabResult<Vec<(Disk, Vec<String>)>> {
        let mut disks = Vec::new();
        for host in &self.hosts {
            for disk in Disk::all(&host.directory)? {
                let mounts_it =
                    |known: &KnownService| known.mounts.iter().any(|path| path.starts_with(&disk.mount_point));
                let users = Vec::from_iter(
                    self.services.iter().filter(|(_, known)| mounts_it(known)).map(|(name, _)| name.clone()),
                );
                if users.iter().any(|user| user == service) {
                    disks.push((disk, users));
                }
            }
        }
        Ok(disks)
    }
}
