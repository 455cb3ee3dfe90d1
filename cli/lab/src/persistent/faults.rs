//! Carries out a [`FaultAction`], and records it in the timeline. The [watcher](crate::watch) holds the faults of services; `lab` and
//! `cluster` implement those of hosts.

use super::{PersistentLab, Runtime};
use crate::failure::{LabResult, ensure};
use crate::fault::{Direction, FaultAction, HostPart, PacketLoss};
use crate::timeline::{Band, Event};
use crate::watch::{self, Request};

impl PersistentLab {
    /// Begins or ends a fault. Returns lines that describe the new state, and warnings.
    ///
    /// # Errors
    /// When there is no such host or service, a host is off, or the kernel rejects the fault.
    pub fn apply(&mut self, action: &FaultAction) -> LabResult<String> {
        action.hosts().into_iter().try_for_each(|number| self.host(number).map(drop))?;
        let started_ms = crate::timeline::now_ms();
        let lines = match action {
            FaultAction::Inject(fault) => self.call_watcher(action, &Request::Inject(fault.clone()))?,
            FaultAction::HealServices(services) => self.call_watcher(action, &Request::Heal(services.clone()))?,
            FaultAction::StartServices(services) => self.call_watcher(action, &Request::Start(services.clone()))?,
            FaultAction::HealAll => {
                let hosts = self.cluster.members().into_iter().filter(|number| !self.record.off.contains(number));
                self.heal_hosts(&Vec::from_iter(hosts))?;
                let healed = self.report("all healed".to_owned())?;
                [vec![healed], watch::call(&self.directory, &Request::HealAll)?].concat()
            }
            FaultAction::HealHosts(hosts) => {
                self.heal_hosts(hosts)?;
                vec![self.report(format!("{} healed", names(hosts)))?]
            }
            FaultAction::IsolateHosts { hosts, loss } => {
                let description = self.isolate(hosts, *loss)?;
                let others =
                    |host: &usize| Vec::from_iter(self.cluster.members().into_iter().filter(|other| other != host));
                self.record_cut(&description, hosts, &Vec::from_iter(hosts.iter().flat_map(others)))?
            }
            FaultAction::PartitionHosts { hosts, from, is_relayed } => {
                let description = self.partition(hosts, from, *is_relayed)?;
                self.record_cut(&description, hosts, from)?
            }
            FaultAction::KillHost(number, part) => self.kill_host_part(*number, *part)?,
            FaultAction::StartHost(number) => {
                let started = self.start(*number)?;
                self.timeline().record(Event::FaultEnded { key: format!("h{number} down") })?;
                vec![started]
            }
        };
        self.timeline().record_at(started_ms, Event::Command(action.to_string()))?;
        Ok(lines.join("\n"))
    }

    /// Returns the command, and the watcher's warnings.
    fn call_watcher(&self, action: &FaultAction, request: &Request) -> LabResult<Vec<String>> {
        Ok([vec![action.to_string()], watch::call(&self.directory, request)?].concat())
    }

    /// Cuts each host from all others. A newer cut of the same direction between the same hosts replaces the older one.
    fn isolate(&self, hosts: &[usize], loss: PacketLoss) -> LabResult<String> {
        hosts.iter().try_for_each(|number| self.must_be_on(*number))?;
        let lab = self.cluster.lab();
        for number in hosts.iter().copied() {
            match (loss.direction, loss.percent) {
                (None, None) => lab.cut(number)?,
                (None, Some(percent)) => {
                    lab.lose(number, percent)?;
                    lab.lose_outgoing(number, percent)?;
                }
                (Some(Direction::In), None) => lab.cut_incoming(number)?,
                (Some(Direction::In), Some(percent)) => lab.lose(number, percent)?,
                (Some(Direction::Out), None) => lab.cut_outgoing(number)?,
                (Some(Direction::Out), Some(percent)) => lab.lose_outgoing(number, percent)?,
            }
        }
        let packets = match loss.direction {
            None if loss.percent.is_none() => return Ok(format!("{} cut off: the cable is pulled", names(hosts))),
            None => "of all packets to and from",
            Some(Direction::In) => "of all packets to",
            Some(Direction::Out) => "of all packets from",
        };
        Ok(format!("{} % {packets} {} are lost", loss.percent.unwrap_or(100), names(hosts)))
    }

    fn partition(&mut self, hosts: &[usize], from: &[usize], is_relayed: bool) -> LabResult<String> {
        hosts.iter().chain(from).try_for_each(|number| self.must_be_on(*number))?;
        if !hosts.iter().chain(from).all(|number| self.record.subnets.contains_key(number)) {
            self.learn_subnets()?;
        }
        let lab = self.cluster.lab();
        lab.partition(hosts, from)?;
        if is_relayed {
            return Ok(format!("{} cut from {}; skein may relay around that", names(hosts), names(from)));
        }
        for (sender, receiver) in
            hosts.iter().flat_map(|one| from.iter().flat_map(move |other| [(one, other), (other, one)]))
        {
            // A host without a subnet has no pod network.
            if let Some(subnet) = self.record.subnets.get(sender) {
                lab.drop_relayed(*sender, subnet, *receiver)?;
            }
        }
        Ok(format!("{} cut from {}", names(hosts), names(from)))
    }

    /// Records a cut of hosts, with a warning if it separates no services.
    fn record_cut(&self, description: &str, hosts: &[usize], from: &[usize]) -> LabResult<Vec<String>> {
        let placement = watch::refresh(&self.directory)?.placement;
        let services_on = |hosts: &[usize]| {
            let placed = placement.iter().filter(|(_, placed)| hosts.iter().any(|host| placed.contains(host)));
            Vec::from_iter(placed.map(|(service, _)| service.clone()))
        };
        let mut lines = vec![self.report(description.to_owned())?];
        for host in hosts {
            let (key, services) = (format!("h{host} cut"), services_on(&[*host]));
            self.timeline().record(Event::FaultBegan {
                key,
                band: Band::Cut,
                services,
                description: description.to_owned(),
            })?;
        }
        let has_effect = !services_on(hosts).is_empty() && !services_on(from).is_empty();
        // A single service can only be separated from the programs of `exec`.
        if let Some(example) = placement.keys().next().filter(|_| !has_effect && placement.len() > 1) {
            let reason =
                format!("this cut separates no services. To separate them wherever they run, name them: cut {example}");
            lines.push(self.record_no_effect(format!("h{} cut", hosts[0]), reason)?);
        }
        Ok(lines)
    }

    fn record_no_effect(&self, key: String, reason: String) -> LabResult<String> {
        let warning = format!("warning: {reason}");
        self.timeline().record(Event::NoEffect { key, reason })?;
        Ok(warning)
    }

    fn heal_hosts(&self, hosts: &[usize]) -> LabResult<()> {
        for number in hosts.iter().copied() {
            self.must_be_on(number)?;
            self.cluster.lab().heal(number)?;
            self.timeline().record(Event::FaultEnded { key: format!("h{number} cut") })?;
        }
        Ok(())
    }

    fn kill_host_part(&mut self, number: usize, part: HostPart) -> LabResult<Vec<String>> {
        let placement = watch::refresh(&self.directory)?.placement;
        let (band, description) = match part {
            HostPart::Daemon => return Ok(vec![self.kill_daemon(number)?]),
            HostPart::Engine => (Band::Kill, self.stop_engine(number)?),
            HostPart::All => (Band::PowerCut, self.kill_host(number)?),
        };
        let on_host = placement.iter().filter(|(_, hosts)| hosts.contains(&number));
        let (key, services) = (format!("h{number} down"), Vec::from_iter(on_host.map(|(service, _)| service.clone())));
        let has_no_effect = services.is_empty() && !placement.is_empty();
        self.timeline().record(Event::FaultBegan {
            key: key.clone(),
            band,
            services,
            description: description.clone(),
        })?;
        let mut lines = vec![description];
        if has_no_effect {
            lines.push(self.record_no_effect(key, format!("no service ran on h{number}"))?);
        }
        Ok(lines)
    }

    /// Kills a host's daemon as a crash would; its containers keep running.
    fn kill_daemon(&mut self, number: usize) -> LabResult<String> {
        self.must_be_on(number)?;
        let start = self.command(&format!("start {number}"));
        let daemon = self.cluster.daemon(number);
        ensure(daemon.is_running(), || format!("the daemon of h{number} does not run; start it: {start}"))?;
        daemon.kill9();
        self.report(format!("the daemon of h{number} killed; its containers keep running"))
    }

    /// Stops a host's engine as its service manager would, which stops its containers. The daemon keeps running.
    fn stop_engine(&mut self, number: usize) -> LabResult<String> {
        self.must_be_on(number)?;
        self.cluster.stop_engine(number)?;
        self.report(format!("the engine of h{number} stopped; its daemon keeps running"))
    }

    /// Switches a host off as a power cut would.
    fn kill_host(&mut self, number: usize) -> LabResult<String> {
        self.must_be_on(number)?;
        // Noted first: a command that is interrupted leaves a host that `start` brings back.
        self.record.off.insert(number);
        self.write_record()?;
        self.cluster.power_off(number)?;
        self.report(format!("h{number} switched off, with all that ran on it"))
    }

    /// Starts what does not run of a host: all of it when it was switched off, else its engine and its daemon.
    fn start(&mut self, number: usize) -> LabResult<String> {
        self.host(number)?;
        if self.record.off.contains(&number) {
            let took = self.cluster.power_on(number)?;
            self.record.off.remove(&number);
            self.write_record()?;
            return self
                .report(format!("h{number} switched on; its daemon was ready after {:.1} s", took.as_secs_f64()));
        }
        if self.record.runtime != Runtime::Process && self.host(number)?.engine().is_err() {
            self.cluster.start_engine(number)?;
            let started = self.report(format!("the engine of h{number} started"))?;
            if self.cluster.daemon(number).is_running() {
                return Ok(started);
            }
        }
        if self.cluster.daemon(number).is_running() {
            return Ok(format!("h{number} runs already"));
        }
        let took = self.cluster.start_again(number)?;
        self.report(format!("the daemon of h{number} started; it was ready after {:.1} s", took.as_secs_f64()))
    }

    fn must_be_on(&self, number: usize) -> LabResult<()> {
        self.host(number)?;
        ensure(!self.record.off.contains(&number), || {
            format!("h{number} is switched off; switch it on: {}", self.command(&format!("start {number}")))
        })
    }
}

fn names(hosts: &[usize]) -> String {
    hosts.iter().map(|number| format!("h{number}")).collect::<Vec<_>>().join(", ")
}
