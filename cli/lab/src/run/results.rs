//! The directory with the results of one experiment. No experiment writes to the directory of another.

use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};

use skein_run_page::markup::escaped;

use super::RunFlags;
use super::history::History;
use super::project::Project;
use super::schedule::Schedule;
use super::verdict::{Outcome, Verdict};
use crate::built::lab_name;
use crate::failure::{LabError, LabResult};
use crate::lab::Lab;
use crate::timeline::{Entry, Event};
use crate::watch;

pub(super) const TIMELINE: &str = "timeline.txt";
pub(super) const SCHEDULE: &str = "faults.txt";
pub(super) const HISTORY: &str = "history.jsonl";
pub(super) const REPORT: &str = "report.html";
pub(super) const COMPOSE_LOG: &str = "skein/compose.log";
const JUNIT: &str = "junit.xml";

pub(super) struct Results {
    directory: PathBuf,
    /// The user who has called sudo, with the group.
    owner: Option<(u32, u32)>,
}

/// A finished experiment. Its times are since `origin_ms`, but those of `entries` are since 1970.
pub(super) struct RunRecord<'a> {
    pub(super) project: &'a Project,
    pub(super) flags: &'a RunFlags,
    pub(super) hosts: usize,
    pub(super) verdict: &'a Verdict,
    pub(super) history: &'a History,
    pub(super) entries: &'a [Entry],
    pub(super) origin_ms: u64,
    /// When the schedule or the check began.
    pub(super) began_ms: Option<u64>,
    pub(super) final_read_ms: Option<u64>,
    pub(super) end_ms: u64,
}

impl Results {
    /// Makes the directory `name` in `parent`, or `name.2` and so on if that exists.
    pub(super) fn create(parent: &Path, name: &str, schedule: Option<&Schedule>) -> LabResult<Self> {
        let failed = |error| {
            LabError::new(format!(
                "no results can be written to {}: {error}; choose another --results",
                parent.display()
            ))
        };
        let id = |variable| std::env::var(variable).ok()?.parse().ok();
        let owner = id("SUDO_UID").zip(id("SUDO_GID"));
        let new_parents =
            Vec::from_iter(parent.ancestors().filter(|path| !path.as_os_str().is_empty() && !path.exists()));
        fs::create_dir_all(parent).map_err(failed)?;
        for ((user, group), path) in new_parents.into_iter().filter_map(|path| owner.zip(Some(path))) {
            lchown(path, Some(user), Some(group))?;
        }
        let (mut directory, mut number) = (parent.join(name), 1);
        while let Err(error) = fs::create_dir(&directory) {
            if error.kind() != ErrorKind::AlreadyExists {
                return Err(failed(error));
            }
            number += 1;
            directory = parent.join(format!("{name}.{number}"));
        }
        let this = Self { directory, owner };
        [this.logs(), this.directory.join("skein")].iter().try_for_each(fs::create_dir)?;
        schedule.map_or(Ok(()), |schedule| fs::write(this.directory.join(SCHEDULE), schedule.to_string()))?;
        Ok(this)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The directory of the services' logs.
    pub(super) fn logs(&self) -> PathBuf {
        self.directory.join("logs")
    }

    pub(super) fn keep_host_logs(&self, lab: &Lab) -> LabResult<()> {
        let kept = self.directory.join("skein");
        for host in lab.hosts() {
            fs::copy(host.directory.join("skein.log"), kept.join(format!("{}.log", host.name)))?;
            fs::copy(host.directory.join("engine.log"), kept.join(format!("{}-engine.log", host.name)))?;
        }
        Ok(fs::copy(lab.directory().join(watch::LOG), kept.join("lab.log")).map(drop)?)
    }

    /// Writes what is not written as the experiment goes.
    pub(super) fn write(&self, run: &RunRecord<'_>) -> LabResult<()> {
        let schedule = self.directory.join(SCHEDULE);
        if !schedule.exists() {
            fs::write(&schedule, run.commands())?;
        }
        if run.entries.is_empty() {
            fs::write(self.directory.join(TIMELINE), format!("{}\n", run.verdict))?;
        }
        let name = self.directory.file_name().unwrap_or_default().to_string_lossy();
        fs::write(self.directory.join(JUNIT), run.junit(&name))?;
        let page = super::report::page(
            run,
            &name,
            &fs::read_to_string(&schedule)?,
            &run.replay_command(&schedule),
            &self.logs(),
        )?;
        fs::write(self.directory.join(REPORT), page)?;
        self.hand_over()
    }

    /// Gives the files to the user who has called sudo.
    pub(super) fn hand_over(&self) -> LabResult<()> {
        self.owner.map_or(Ok(()), |owner| change_owner(&self.directory, owner))
    }
}

/// Follows no links.
fn change_owner(path: &Path, (user, group): (u32, u32)) -> LabResult<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| change_owner(&entry?.path(), (user, group)))?;
    }
    Ok(lchown(path, Some(user), Some(group))?)
}

impl RunRecord<'_> {
    pub(super) fn timeline(&self) -> String {
        self.entries.iter().filter_map(|entry| entry.application_line(self.origin_ms)).collect()
    }

    /// The faults that a check has caused, as a schedule.
    fn commands(&self) -> String {
        let began_ms = self.origin_ms + self.began_ms.unwrap_or_default();
        let line = |entry: &Entry| match &entry.event {
            Event::Command(command) => {
                Some(format!("{:.1}s {command}\n", entry.at_ms.saturating_sub(began_ms) as f64 / 1000.0))
            }
            _ => None,
        };
        self.entries.iter().filter_map(line).collect()
    }

    fn replay_command(&self, schedule: &Path) -> String {
        let flags = self.flags;
        let mut words = vec!["sudo".to_owned(), lab_name().to_owned(), "run".to_owned()];
        words.extend(flags.files.iter().map(|file| format!("--file={}", file.display())));
        for (flag, values) in [("client", &flags.clients), ("image", &flags.images), ("ignore", &flags.ignored)] {
            words.extend(values.iter().map(|value| format!("--{flag}={value}")));
        }
        words.extend((self.hosts > 1).then(|| format!("--hosts={}", self.hosts)));
        if flags.replay.is_some() || !flags.faults.is_empty() {
            words.extend(
                (flags.settle != super::DEFAULT_SETTLE).then(|| format!("--settle={}ms", flags.settle.as_millis())),
            );
            words.extend(["--replay".to_owned(), schedule.display().to_string()]);
        }
        words.extend((!flags.check.is_empty()).then(|| "--".to_owned()));
        words.extend(flags.check.iter().map(|word| word.to_string_lossy().into_owned()));
        let quoted = |word: &String| match word.split_once('=').filter(|(flag, _)| flag.starts_with("--")) {
            Some((flag, value)) => format!("{flag}={}", shlex::try_quote(value).unwrap_or_default()),
            None => shlex::try_quote(word).unwrap_or_default().into_owned(),
        };
        Vec::from_iter(words.iter().map(quoted)).join(" ")
    }

    /// An unknown verdict is an error, since CI systems show a skipped test as harmless.
    fn junit(&self, name: &str) -> String {
        let text = |lines: &str| String::from_iter(lines.lines().map(|line| escaped(line) + "\n"));
        let (project, name, seconds) = (escaped(&self.project.name), escaped(name), self.end_ms as f64 / 1000.0);
        let (failures, errors, element) = match self.verdict.outcome {
            Outcome::Passed => (0, 0, None),
            Outcome::Failed => (1, 0, Some("failure")),
            Outcome::Unknown | Outcome::NotRun => (0, 1, Some("error")),
        };
        let mut xml = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n");
        let _ = writeln!(
            xml,
            r#"<testsuite name="{project}" tests="1" failures="{failures}" errors="{errors}" time="{seconds}">"#
        );
        let _ = writeln!(xml, r#"<testcase classname="{project}" name="{name}" time="{seconds}">"#);
        if let Some(element) = element {
            let (message, details) = (escaped(&self.verdict.to_string()), text(&self.verdict.details.join("\n")));
            let _ = writeln!(xml, r#"<{element} message="{message}">{details}</{element}>"#);
        }
        xml + &format!(
            "<system-out>{}</system-out>\n</testcase>\n</testsuite>\n</testsuites>\n",
            text(&self.timeline())
        )
    }
}
