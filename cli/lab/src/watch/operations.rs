//! The steps by which the faults of services begin and end.
//!
//! 1. One request acts at a time. It holds the [`Supervisor`] only briefly, so that the faults reach new containers meanwhile.
//! 2. A kill halts the processes first, so that they see no stop signal. `skein compose kill` then keeps skein from restarting them.
//! 3. A power cut shuts the disks down between those two steps. A disk that a running service mounts too is left alone, as a file server
//!    would be.
//! 4. Whatever shows that a fault has affected nothing is recorded in the timeline, and returned to the user.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use skein_compose::container_name;

use super::supervisor::{ActiveFault, Supervisor};
use super::{ServiceStatus, WatchSettings};
use crate::disk::Disk;
use crate::failure::{LabError, LabResult, ensure};
use crate::fault::{FaultKind, ServiceFault};
use crate::lab::Lab;
use crate::netns::Netns;
use crate::timeline::{Band, Event};
use crate::wait::eventually;
use crate::{interrupt, process};

/// How long the faults may take to apply, as while containers come and go.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long skein may take to kill or start services.
const COMPOSE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Operations {
    supervisor: Mutex<Supervisor>,
    /// Ends an idle wait.
    fault_added: Condvar,
    /// The id of the last fault. It is locked while a request acts.
    last_id: Mutex<u16>,
    skein: PathBuf,
    /// The network and the directory of each host.
    hosts: Vec<(Netns, PathBuf)>,
    compose_log: PathBuf,
}

impl Operations {
    pub(super) fn new(lab: &Lab, settings: WatchSettings, supervisor: Supervisor) -> Self {
        Self {
            supervisor: Mutex::new(supervisor),
            fault_added: Condvar::new(),
            last_id: Mutex::new(0),
            skein: settings.skein,
            hosts: lab.hosts().iter().map(|host| (host.netns.clone(), host.directory.clone())).collect(),
            compose_log: lab.directory().join("compose.log"),
        }
    }

    /// Applies the faults to what runs now. Returns whether the next tick should follow soon.
    pub(super) fn tick(&self) -> LabResult<bool> {
        let mut supervisor = self.supervisor.lock();
        supervisor.reconcile()?;
        let is_revived = |service: &&String| supervisor.is_killed(service) && supervisor.is_running(service);
        let revived = Vec::from_iter(supervisor.services.keys().filter(is_revived).cloned());
        let is_busy = supervisor.is_busy();
        // Somebody else has started them, unless a request is just killing them.
        if !revived.is_empty()
            && let Some(_request) = self.last_id.try_lock()
        {
            revived.iter().for_each(|service| supervisor.halt(service));
            drop(supervisor);
            self.compose(&["kill"], &revived)?;
        }
        Ok(is_busy)
    }

    pub(super) fn wait_for_fault(&self, timeout: Duration) {
        self.fault_added.wait_for(&mut self.supervisor.lock(), timeout);
    }

    pub(super) fn refresh(&self) -> LabResult<ServiceStatus> {
        self.persist("reading the engines", Supervisor::observe)?;
        Ok(self.supervisor.lock().status())
    }

    /// Repeats a step until it succeeds. It can fail if a container goes at that moment.
    fn persist(&self, description: &str, step: impl Fn(&mut Supervisor) -> LabResult<()>) -> LabResult<()> {
        eventually(description, APPLY_TIMEOUT, || step(&mut self.supervisor.lock())).map(drop)
    }

    /// Begins a fault. Returns warnings.
    pub(super) fn inject(&self, named: &ServiceFault) -> LabResult<Vec<String>> {
        let mut last_id = self.last_id.lock();
        self.refresh()?;
        let fault = ServiceFault {
            services: self.resolve(&named.services)?,
            from: self.resolve(&named.from)?,
            kind: named.kind,
        };
        let mut next_id = || {
            *last_id =
                last_id.checked_add(1).ok_or_else(|| LabError::new("this lab has had 65,535 faults; start another"))?;
            LabResult::Ok(*last_id)
        };
        if matches!(fault.kind, FaultKind::Cut(_) | FaultKind::Delay { .. }) {
            return self.inject_network(next_id()?, fault, named).map(|()| Vec::new());
        }
        self.supervisor.lock().timeline.note(&named.to_string())?;
        let (mut warnings, mut added) = (Vec::new(), Vec::new());
        for (service, name) in fault.services.iter().zip(&named.services) {
            let id = next_id()?;
            let single =
                |service: &String| ServiceFault { services: vec![service.clone()], from: Vec::new(), kind: fault.kind };
            let mut supervisor = self.supervisor.lock();
            if fault.kind != FaultKind::FullDisk && !supervisor.is_running(service) {
                warnings.push(no_effect(&supervisor, id, format!("{} found no running container", single(name)))?);
            }
            // A service that is between two restarts would come back during the fault.
            if supervisor.services.get(service).is_some_and(|known| known.has_started) {
                supervisor.add_fault(id, single(service), single(name).to_string())?;
                record_begin(&supervisor, id, &single(name))?;
                added.push((id, service.clone()));
            }
        }
        self.fault_added.notify_all();
        match fault.kind {
            FaultKind::Kill | FaultKind::PowerCut => {
                warnings.extend(self.kill(&added, fault.kind == FaultKind::PowerCut)?);
            }
            FaultKind::FullDisk => warnings.extend(self.fill(&added)?),
            _ => self.persist("the pause", Supervisor::reconcile)?,
        }
        Ok(warnings)
    }

    /// The names of these services' containers.
    fn resolve(&self, names: &[String]) -> LabResult<Vec<String>> {
        let supervisor = self.supervisor.lock();
        let resolved = Vec::from_iter(names.iter().map(|name| container_name(name)));
        let Some((_, unknown)) = resolved.iter().zip(names).find(|(name, _)| !supervisor.services.contains_key(*name))
        else {
            return Ok(resolved);
        };
        let known = Vec::from_iter(supervisor.services.values().map(|service| service.name.as_str())).join(", ");
        Err(LabError::new(if known.is_empty() {
            format!(
                "there is no service {unknown}, since no Compose project has run in this lab; a host is named by its number"
            )
        } else {
            format!("there is no service {unknown}; the lab has {known}")
        }))
    }

    fn inject_network(&self, id: u16, fault: ServiceFault, named: &ServiceFault) -> LabResult<()> {
        let mut supervisor = self.supervisor.lock();
        let services = supervisor
            .services
            .iter()
            .filter(|(name, _)| fault.from.is_empty() || fault.from.contains(name) || fault.services.contains(name));
        for (name, service) in services {
            ensure(supervisor.containers(name).all(|container| !container.has_host_network), || {
                format!(
                    "{} has the host's network, so its packets cannot be told apart; remove its network_mode, or leave it out with `from`",
                    service.name
                )
            })?;
        }
        supervisor.add_fault(id, fault, named.to_string())?;
        drop(supervisor);
        self.fault_added.notify_all();
        if let Err(error) = self.persist(&named.to_string(), Supervisor::reconcile) {
            self.supervisor.lock().faults.retain(|active| active.id != id);
            return Err(error);
        }
        let supervisor = self.supervisor.lock();
        supervisor.timeline.note(&named.to_string())?;
        record_begin(&supervisor, id, named)
    }

    fn kill(&self, faults: &[(u16, String)], is_power_cut: bool) -> LabResult<Vec<String>> {
        let services = Vec::from_iter(faults.iter().map(|(_, service)| service.clone()));
        let mut supervisor = self.supervisor.lock();
        services.iter().for_each(|service| supervisor.halt(service));
        let (mut disks, mut warnings) = (Vec::new(), Vec::new());
        for (id, service) in faults.iter().filter(|_| is_power_cut) {
            warnings.extend(choose_disks(&supervisor, *id, service, &mut disks)?);
        }
        disks.iter().try_for_each(Disk::drop_unflushed_writes)?;
        let emptied = release_ballast(&mut supervisor, &disks)?;
        drop(supervisor);
        self.persist("thawing what is to be killed", Supervisor::apply_pauses)?;
        self.compose(&["kill"], &services)?;
        self.persist("the end of the killed containers", |supervisor| {
            supervisor.observe()?;
            ensure(!services.iter().any(|service| supervisor.is_running(service)), || "one still runs".to_owned())
        })?;
        disks.iter().for_each(Disk::unmount);
        disks.iter().try_for_each(Disk::mount)?;
        self.fill(&emptied)?;
        Ok(warnings)
    }

    fn fill(&self, faults: &[(u16, String)]) -> LabResult<Vec<String>> {
        let (mut supervisor, mut warnings) = (self.supervisor.lock(), Vec::new());
        for (id, service) in faults {
            let disks = supervisor.disks(service)?;
            if disks.is_empty() {
                let reason = format!("{} {NO_DISK}, so nothing was filled", display_name(&supervisor, service));
                warnings.push(no_effect(&supervisor, *id, reason)?);
            }
            let ballast = disks.iter().map(|(disk, _)| disk.fill()).collect::<LabResult<Vec<File>>>()?;
            if let Some(active) = supervisor.faults.iter_mut().find(|active| active.id == *id) {
                active.ballast = ballast;
            }
        }
        Ok(warnings)
    }

    /// Ends the chosen faults of those that name one of these services, and notes the command `verb`. Returns warnings.
    pub(super) fn end_named(
        &self,
        verb: &str,
        names: &[String],
        is_chosen: fn(&ActiveFault) -> bool,
    ) -> LabResult<Vec<String>> {
        let services = self.resolve(names)?;
        self.supervisor.lock().timeline.note(&format!("{verb} {}", names.join(",")))?;
        self.end(|active| {
            is_chosen(active)
                && active.fault.services.iter().chain(&active.fault.from).any(|service| services.contains(service))
        })
    }

    /// Ends the chosen faults. Returns warnings.
    pub(super) fn end(&self, is_chosen: impl Fn(&ActiveFault) -> bool) -> LabResult<Vec<String>> {
        let _request = self.last_id.lock();
        let mut supervisor = self.supervisor.lock();
        let mut ended = Vec::from_iter(supervisor.faults.extract_if(.., |active| is_chosen(active)));
        let mut warnings = Vec::new();
        for active in &mut ended {
            active.ballast.clear();
            supervisor.timeline.record(Event::FaultEnded { key: active.id.to_string() })?;
            if active.is_network() && supervisor.affected_packets(active.id)? == 0 {
                warnings.push(no_effect(&supervisor, active.id, format!("{} affected no packet", active.description))?);
            }
        }
        drop(supervisor);
        if ended.is_empty() {
            return Ok(warnings);
        }
        self.persist("the heal", Supervisor::reconcile)?;
        warnings.extend(self.start_again(&ended)?);
        Ok(warnings)
    }

    /// Starts the services that these faults have ended. Returns a warning if one does not start, which is the application's doing.
    fn start_again(&self, ended: &[ActiveFault]) -> LabResult<Option<String>> {
        let supervisor = self.supervisor.lock();
        let fatal = ended.iter().filter(|active| active.is_kill() || active.fault.kind == FaultKind::FullDisk);
        let mut stopped = BTreeSet::from_iter(fatal.flat_map(|active| active.fault.services.iter().cloned()));
        stopped.retain(|service| !supervisor.is_running(service) && !supervisor.is_killed(service));
        let timeline = supervisor.timeline.clone();
        drop(supervisor);
        // `start` would also start the dependencies, and repeat those that have completed.
        let Err(error) = self.compose(&["restart", "--no-deps"], &Vec::from_iter(stopped)) else { return Ok(None) };
        let warning = format!("warning: {error}");
        timeline.note(&warning)?;
        Ok(Some(warning))
    }

    /// Runs `skein compose` for some services, on the first host whose daemon runs.
    fn compose(&self, verb: &[&str], services: &[String]) -> LabResult<()> {
        let supervisor = self.supervisor.lock();
        let known = Vec::from_iter(services.iter().filter_map(|service| supervisor.services.get(service)));
        let known = Vec::from_iter(known.into_iter().map(|service| (service.project.clone(), service.name.clone())));
        drop(supervisor);
        for project in BTreeSet::from_iter(known.iter().map(|(project, _)| project)) {
            let has_daemon = |(_, host): &&(Netns, PathBuf)| {
                process::Process::noted(&host.join("skein.process")).is_some_and(|mut daemon| daemon.is_running())
            };
            let (netns, host) =
                self.hosts.iter().find(has_daemon).ok_or_else(|| LabError::new("no host's daemon runs"))?;
            let names =
                Vec::from_iter(known.iter().filter(|(other, _)| other == project).map(|(_, name)| name.as_str()));
            let log = File::create(&self.compose_log)?;
            let mut command = netns.command(&self.skein);
            command.arg("--data-dir").arg(host.join("skein")).args(["compose", "--progress", "quiet", "-p", project]);
            command
                .env("DOCKER_HOST", format!("unix://{}", host.join("docker.sock").display()))
                .env_remove("COMPOSE_FILE");
            command.args(verb).args(&names).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            let failure = format!("skein compose {} {}", verb.join(" "), names.join(" "));
            let status = interrupt::wait(&mut command.spawn()?, Some(COMPOSE_TIMEOUT))
                .map_err(|error| error.while_doing(&failure))?;
            ensure(status.success(), || format!("{failure}: {}", process::log_end(&self.compose_log, 5)))?;
        }
        Ok(())
    }
}

/// Follows a service's name.
const NO_DISK: &str = "has no local volume that `run` has made";

/// Adds the disks that a service's power cut affects. Returns a warning if that leaves some of its writes unaffected.
fn choose_disks(supervisor: &Supervisor, id: u16, service: &str, chosen: &mut Vec<Disk>) -> LabResult<Option<String>> {
    let (name, disks) = (display_name(supervisor, service), supervisor.disks(service)?);
    let mut reason = disks.is_empty().then(|| format!("{name} {NO_DISK}, so it was killed but lost no writes"));
    for (disk, users) in disks {
        if let Some(other) = users.iter().find(|user| supervisor.is_running(user) && !supervisor.is_killed(user)) {
            let other = display_name(supervisor, other);
            reason = Some(format!(
                "{name} shares a volume with {other}, so that volume lost no writes; name both: kill {name},{other} --power"
            ));
        } else if !chosen.contains(&disk) {
            chosen.push(disk);
        }
    }
    reason.map(|reason| no_effect(supervisor, id, reason)).transpose()
}

/// Ballast would keep these disks from being released. Returns the faults that must fill their disks again, each with its service.
fn release_ballast(supervisor: &mut Supervisor, disks: &[Disk]) -> LabResult<Vec<(u16, String)>> {
    let mut emptied = Vec::new();
    for index in 0..supervisor.faults.len() {
        let active = &supervisor.faults[index];
        let (id, service) = (active.id, active.fault.services.concat());
        if !active.ballast.is_empty() && supervisor.disks(&service)?.iter().any(|(disk, _)| disks.contains(disk)) {
            supervisor.faults[index].ballast.clear();
            emptied.push((id, service));
        }
    }
    Ok(emptied)
}

fn display_name<'a>(supervisor: &'a Supervisor, service: &'a str) -> &'a str {
    supervisor.services.get(service).map_or(service, |known| &known.name)
}

fn no_effect(supervisor: &Supervisor, id: u16, reason: String) -> LabResult<String> {
    let warning = format!("warning: {reason}");
    supervisor.timeline.record(Event::NoEffect { key: id.to_string(), reason })?;
    Ok(warning)
}

fn record_begin(supervisor: &Supervisor, id: u16, fault: &ServiceFault) -> LabResult<()> {
    let band = match fault.kind {
        FaultKind::Cut(_) => Band::Cut,
        FaultKind::Delay { .. } => Band::Delay,
        FaultKind::Pause => Band::Pause,
        FaultKind::Kill => Band::Kill,
        FaultKind::PowerCut => Band::PowerCut,
        FaultKind::FullDisk => Band::FullDisk,
    };
    let names = fault.services.iter().chain(&fault.from);
    let services = names.map(|name| display_name(supervisor, &container_name(name)).to_owned()).collect();
    supervisor.timeline.record(Event::FaultBegan {
        key: id.to_string(),
        band,
        services,
        description: fault.to_string(),
    })
}
