//! One experiment, in a lab of its own.
//!
//! 1. The schedule begins once each client has had a write acknowledged. All faults that it leaves are healed at its end.
//! 2. The final read begins once the clients are served again. They keep writing meanwhile, so each of their attempts gets printed.
//! 3. Whatever ends the experiment, its results are written before its lab is removed.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::compose::Compose;
use super::history::History;
use super::project::Project;
use super::results::{self, Results, RunRecord};
use super::schedule::Schedule;
use super::verdict::{Outcome, Verdict};
use super::{RunFlags, checker, evidence, user_check};
use crate::cluster::all_vote;
use crate::disk::Disk;
use crate::failure::{LabError, LabResult};
use crate::fault::FaultAction;
use crate::images::ImageArchive;
use crate::lab::Lab;
use crate::persistent::{self, PersistentLab};
use crate::progress::{print, print_line};
use crate::timeline::{Entry, Timeline, now_ms};
use crate::watch::{self, WatchedProject};
use crate::{interrupt, leftovers};

/// How long the clients may take to be served, at first and after the last heal.
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the final read is repeated until it succeeds, and the pause between two attempts.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(60);
const FINAL_READ_PAUSE: Duration = Duration::from_secs(3);
/// How long a client may take to print a write that the final read has seen.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What all experiments of one command share.
pub(super) struct Setup<'a> {
    pub(super) flags: &'a RunFlags,
    pub(super) directory: Option<&'a Path>,
    pub(super) hosts: usize,
    pub(super) project: Project,
    pub(super) images: ImageArchive,
}

pub(super) struct Experiment<'a> {
    setup: &'a Setup<'a>,
    schedule: Option<&'a Schedule>,
    results: Results,
    history: History,
    /// The time that the results call 0, since 1970.
    origin_ms: u64,
    /// When the schedule or the check began, and when the final read began, since the origin.
    began_ms: Option<u64>,
    final_read_ms: Option<u64>,
}

impl<'a> Experiment<'a> {
    /// Fails only after a signal, or if the results cannot be written.
    pub(super) fn run(setup: &'a Setup<'a>, name: &str, schedule: Option<&'a Schedule>) -> LabResult<Verdict> {
        interrupt::check()?;
        let results = Results::create(&setup.flags.results, name, schedule)?;
        print(&format!("== {}\n", results.directory().display()));
        let history = History::new(&results.logs(), setup.project.historians());
        let mut this =
            Self { setup, schedule, results, history, origin_ms: now_ms(), began_ms: None, final_read_ms: None };
        let verdict = match this.start_lab() {
            Ok(lab) => this.run_in(lab)?,
            Err(error) => this.write_results(not_run(&error), &[])?,
        };
        interrupt::check()?;
        Ok(verdict)
    }

    fn start_lab(&self) -> LabResult<PersistentLab> {
        let Setup { directory, hosts, images, .. } = self.setup;
        let lab = match directory {
            Some(directory) => persistent::build_in(directory, |directory| Lab::on_scratch(Some(directory), *hosts))?,
            None => Lab::on_scratch(None, *hosts)?,
        };
        interrupt::check()?;
        PersistentLab::form(lab, images)
    }

    fn run_in(&mut self, mut lab: PersistentLab) -> LabResult<Verdict> {
        let (timeline, directory, origin_ms) = (lab.timeline(), lab.directory().to_owned(), self.origin_ms);
        let files = [Some(self.results.directory().join(results::TIMELINE)), self.setup.flags.timeline.clone()];
        let create = |file: &Path| {
            File::create(file).map_err(|error| LabError::new(format!("{} cannot be written: {error}", file.display())))
        };
        let files = files.iter().flatten().map(|file| create(file)).collect::<LabResult<Vec<File>>>()?;
        let (stop, stopped) = mpsc::channel();
        let verdict = std::thread::scope(|scope| {
            let timeline = &timeline;
            scope.spawn(move || log_error(stream(timeline, origin_ms, &files, &stopped)));
            let verdict = self.conduct(&mut lab).unwrap_or_else(|error| not_run(&error));
            // The watcher may not have started.
            let _ = watch::refresh(&directory);
            log_error(timeline.note(&verdict.to_string()));
            verdict.details.iter().for_each(|detail| log_error(timeline.note(&format!("    {detail}"))));
            drop(stop);
            verdict
        });
        log_error(self.results.keep_host_logs(lab.cluster().lab()));
        let verdict = self.write_results(verdict, &timeline.entries()?);
        if !self.setup.flags.check.is_empty() {
            log_error(user_check::end_processes(self.results.directory()));
        }
        drop(lab);
        if !leftovers::left_of(&directory).is_empty() {
            PersistentLab::down(&directory)?;
        }
        self.results.hand_over()?;
        verdict
    }

    fn conduct(&mut self, lab: &mut PersistentLab) -> LabResult<Verdict> {
        let Setup { flags, project, hosts, .. } = self.setup;
        let logs = std::path::absolute(self.results.logs())?;
        lab.watch(Some(WatchedProject {
            name: project.name.clone(),
            services: project.names(),
            logs,
            origin_ms: self.origin_ms,
        }))?;
        if *hosts > 1 {
            all_vote(lab.cluster())?;
        }
        self.compose(lab).deploy(self.schedule.is_some(), !flags.check.is_empty() || project.has_health_check())?;
        watch::refresh(lab.directory())?;
        lab.report(format!(
            "deployed {}",
            Vec::from_iter(project.files.iter().map(|file| file.display().to_string())).join(", ")
        ))?;
        if let Some(schedule) = self.schedule {
            let needs_history = flags.check.is_empty();
            if needs_history && self.wait_for_clients(lab, 0, FIRST_WRITE_TIMEOUT)? == project.clients.len() {
                return Ok(checker::judge(&self.history, self.elapsed_ms()));
            }
            self.play(lab, schedule)?;
            self.recover(lab, needs_history)?;
        }
        if flags.check.is_empty() {
            let verdict = checker::judge(&self.history, self.final_read_ms.unwrap_or_default());
            let entries = lab.timeline().entries()?;
            return Ok(evidence::qualify(verdict, &entries, self.origin_ms, &self.history, &project.clients));
        }
        if self.schedule.is_none() {
            self.begin(lab)?;
        }
        self.history.update()?;
        self.history.write(&self.results.directory().join(results::HISTORY))?;
        let verdict = user_check::run(&flags.check, lab.directory(), self.results.directory())?;
        // Ending a fault shows whether it had an effect. Killed services need not start again for that.
        log_error(watch::call::<Vec<String>>(lab.directory(), &watch::Request::EndNetworkFaults).map(drop));
        Ok(verdict)
    }

    fn compose<'l>(&self, lab: &'l PersistentLab) -> Compose<'l>
    where
        'a: 'l,
    {
        Compose::new(
            lab,
            &self.setup.project,
            &self.setup.flags.ignored,
            self.results.directory().join(results::COMPOSE_LOG),
        )
    }

    fn elapsed_ms(&self) -> u64 {
        now_ms().saturating_sub(self.origin_ms)
    }

    /// Flushes the volumes, since a power cut is to lose the application's writes, and not those of its installation.
    fn begin(&mut self, lab: &PersistentLab) -> LabResult<()> {
        for host in lab.cluster().lab().hosts() {
            Disk::all(&host.directory)?.iter().try_for_each(Disk::flush)?;
        }
        self.began_ms = Some(self.elapsed_ms());
        Ok(())
    }

    fn play(&mut self, lab: &mut PersistentLab, schedule: &Schedule) -> LabResult<()> {
        self.begin(lab)?;
        let began = Instant::now();
        lab.report("the schedule begins".to_owned())?;
        for step in &schedule.steps {
            interrupt::sleep_until(began + step.at)?;
            lab.apply(&step.action).map_err(|error| error.while_doing(step))?;
        }
        for host in BTreeSet::from_iter(schedule.steps.iter().flat_map(|step| step.action.hosts())) {
            lab.apply(&FaultAction::StartHost(host))?;
        }
        if schedule.steps.last().is_some_and(|last| last.action != FaultAction::HealAll) {
            lab.apply(&FaultAction::HealAll)?;
        }
        Ok(())
    }

    /// Lets the application recover, and makes the final read.
    fn recover(&mut self, lab: &PersistentLab, needs_history: bool) -> LabResult<()> {
        let (healed, healed_ms) = (Instant::now(), self.elapsed_ms());
        if needs_history {
            self.wait_for_clients(lab, healed_ms, RECOVERY_TIMEOUT)?;
        }
        interrupt::sleep_until(healed + self.setup.flags.settle)?;
        if !self.setup.project.has_final_read {
            return watch::refresh(lab.directory()).map(drop);
        }
        self.final_read_ms = Some(self.elapsed_ms());
        let deadline = Instant::now() + FINAL_READ_TIMEOUT;
        loop {
            let result = self.compose(lab).run_final(FINAL_READ_TIMEOUT);
            interrupt::check()?;
            if let Err(error) = &result {
                lab.report(format!("warning: the final read: {error}"))?;
            }
            watch::refresh(lab.directory())?;
            self.history.update()?;
            let has_read = checker::final_reads(&self.history).next().is_some();
            // Without a read, an exit code of 0 means that the check reads this service's output in its own way.
            let is_done = has_read || (!needs_history && result.is_ok_and(|status| status.success()));
            if is_done || Instant::now() > deadline {
                break;
            }
            interrupt::sleep_until(Instant::now() + FINAL_READ_PAUSE)?;
        }
        self.wait_for_history(ATTEMPT_TIMEOUT, |history| {
            !history.malformed.is_empty() || checker::unexpected(history).is_empty()
        })
    }

    /// Waits until each client has had a write acknowledged since a time. Returns how many have not.
    fn wait_for_clients(&mut self, lab: &PersistentLab, since_ms: u64, timeout: Duration) -> LabResult<usize> {
        let mut waiting = BTreeSet::from_iter(self.setup.project.clients.iter().map(String::as_str));
        let mut seen = 0;
        self.wait_for_history(timeout, |history| {
            for add in history.operations[seen..]
                .iter()
                .filter(|add| add.acknowledged_value().is_some() && add.at_ms >= since_ms)
            {
                waiting.remove(add.service.as_str());
            }
            seen = history.operations.len();
            waiting.is_empty()
        })?;
        for client in &waiting {
            lab.report(format!("warning: {client} had no write acknowledged within {} s", timeout.as_secs()))?;
        }
        Ok(waiting.len())
    }

    /// A timeout is no error: the checker judges what the history lacks.
    fn wait_for_history(&mut self, timeout: Duration, mut is_done: impl FnMut(&History) -> bool) -> LabResult<()> {
        let deadline = Instant::now() + timeout;
        loop {
            self.history.update()?;
            if is_done(&self.history) || Instant::now() > deadline {
                return Ok(());
            }
            interrupt::sleep_until(Instant::now() + POLL_INTERVAL)?;
        }
    }

    fn write_results(&mut self, mut verdict: Verdict, entries: &[Entry]) -> LabResult<Verdict> {
        self.history.update()?;
        self.history.write(&self.results.directory().join(results::HISTORY))?;
        if entries.is_empty() {
            print(&format!("{verdict}\n{}", String::from_iter(verdict.details.iter().map(|line| format!("{line}\n")))));
        }
        self.results.write(&RunRecord {
            project: &self.setup.project,
            hosts: self.setup.hosts,
            flags: self.setup.flags,
            verdict: &verdict,
            history: &self.history,
            entries,
            origin_ms: self.origin_ms,
            began_ms: self.began_ms,
            final_read_ms: self.final_read_ms,
            end_ms: self.elapsed_ms(),
        })?;
        print(&format!("Report: {}\n", self.results.directory().join(results::REPORT).display()));
        verdict.results = self.results.directory().to_owned();
        Ok(verdict)
    }
}

fn not_run(error: &LabError) -> Verdict {
    // After a signal any step may fail, since its programs got the signal too.
    let message =
        interrupt::check().err().map_or_else(|| error.to_string(), |_| "a signal has ended the run".to_owned());
    let mut lines = message.lines().map(str::to_owned);
    Verdict {
        details: Vec::from_iter(lines.clone().skip(1)),
        ..Verdict::new(Outcome::NotRun, lines.next().unwrap_or_default())
    }
}

/// Copies the timeline to stdout and to the files as it grows, until the sender of `stop` is dropped.
fn stream(timeline: &Timeline, origin_ms: u64, files: &[File], stop: &mpsc::Receiver<()>) -> LabResult<()> {
    let mut reader = timeline.follow()?;
    loop {
        let is_last = stop.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let mut entries = reader.read()?;
        entries.sort_by_key(|entry| entry.at_ms);
        let text = String::from_iter(entries.iter().filter_map(|entry| entry.application_line(origin_ms)));
        files.iter().try_for_each(|mut file| file.write_all(text.as_bytes()))?;
        print(&text);
        if is_last {
            return Ok(());
        }
    }
}

/// For the steps whose failure must not cost the rest of the results.
fn log_error(result: LabResult<()>) {
    if let Err(error) = result {
        print_line(&format!("lab: {error}"));
    }
}
