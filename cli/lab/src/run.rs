//! `run`: one experiment for each seed, replay or check, and the shrinking of a schedule that fails. `experiment` has the steps of one.

mod checker;
mod compose;
mod draw;
mod evidence;
mod experiment;
mod history;
mod project;
mod report;
mod results;
mod schedule;
mod shrink;
mod user_check;
mod verdict;

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::draw::FaultName;
use self::experiment::{Experiment, Setup};
use self::project::Project;
use self::schedule::Schedule;
pub use self::verdict::NOT_RUN;
use self::verdict::{Outcome, Verdict};
use crate::failure::{LabError, LabResult, ensure};
use crate::fault::parse_duration;
use crate::images::ImageArchive;
use crate::lab::MAX_HOSTS;
use crate::progress::print;
use crate::{daemon, interrupt, leftovers, progress, requirements};

/// How many hosts a run has whose check causes the faults.
const SCRIPTED_HOSTS: usize = 3;
/// The default of `--settle`.
const DEFAULT_SETTLE: Duration = Duration::from_secs(5);
/// How often a shrunk schedule is replayed, to show how reliably it fails.
const CONFIRMATIONS: usize = 3;
/// How often a schedule that is to be shrunk gets the chance to fail.
const MAX_FIRST_REPLAYS: usize = 3;

/// The flags of `run`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("plan").args(["faults", "replay", "check"]).required(true).multiple(true))]
#[command(group = clap::ArgGroup::new("schedule").args(["faults", "replay"]))]
pub struct RunFlags {
    /// A Compose file; may be repeated. Its images are copied from this machine's Docker [default: as for skein compose]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Draw schedules of these faults, as in cut,pause,power
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<FaultName>,
    /// How long a drawn schedule is
    #[arg(long = "for", value_name = "TIME", default_value = "60s", value_parser = parse_duration, requires = "faults")]
    length: Duration,
    /// A seed, or a range with both its ends, as in 1..20. A seed fixes the faults, but not the timing of the services
    #[arg(long = "seed", value_name = "SEEDS", default_value = "1", value_parser = parse_seeds, requires = "faults")]
    seeds: RangeInclusive<u64>,
    /// Play this schedule, such as the faults.txt of an earlier run
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Shorten the first schedule that fails, by replaying parts of it
    #[arg(long, requires = "schedule")]
    shrink: bool,
    /// How long the application gets, at least, between the last heal and the final read
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration, requires = "schedule")]
    settle: Duration,
    /// A service that prints a history; may be repeated [default: those whose names begin with "client"]
    #[arg(long = "client", value_name = "SERVICE")]
    clients: Vec<String>,
    /// The directory in which each run gets a directory for its results
    #[arg(long, value_name = "DIR", default_value = "lab-results")]
    results: PathBuf,
    /// How many hosts [default: 1, or as many as a replay names; 3 with only a check]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=MAX_HOSTS as i64))]
    hosts: Option<u8>,
    /// Also copy this image to the hosts; may be repeated
    #[arg(long = "image", value_name = "IMAGE")]
    images: Vec<String>,
    /// Run without this Compose attribute, which skein does not support; may be repeated
    #[arg(long = "ignore", value_name = "ATTRIBUTE")]
    ignored: Vec<String>,
    /// Also write the timeline to this file
    #[arg(long, value_name = "FILE")]
    timeline: Option<PathBuf>,
    /// The skein to run, as for `up`
    #[arg(long, value_name = "PATH")]
    skein: Option<PathBuf>,
    /// Your check and its arguments, after --. It runs on this machine, after the schedule if there is one
    #[arg(last = true)]
    check: Vec<OsString>,
}

fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    match (first.parse(), last.trim_start_matches('=').parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("write a number such as 7, or a range such as 1..20".to_owned()),
    }
}

/// Does all that the flags say, and returns the exit code. `directory` is that of the lab, if the user has chosen one.
///
/// # Errors
/// When no experiment can begin, or the results of one cannot be written.
pub fn execute(flags: &RunFlags, directory: Option<&Path>) -> LabResult<u8> {
    progress::hide_details();
    interrupt::defer();
    leftovers::watch_signals();
    let outcome = run_all(flags, directory);
    interrupt::exit_code().map_or(outcome, Ok)
}

fn run_all(flags: &RunFlags, directory: Option<&Path>) -> LabResult<u8> {
    requirements::check(true)?;
    flags.skein.iter().try_for_each(|path| daemon::use_binary(path))?;
    flags.check.first().map_or(Ok(()), |program| user_check::must_exist(program))?;
    let replay = flags.replay.as_deref().map(Schedule::read).transpose()?;
    let is_scripted = replay.is_none() && flags.faults.is_empty();
    let project = Project::load(flags, is_scripted)?;
    let named_hosts = replay.as_ref().and_then(Schedule::highest_host).map(|highest| highest.max(SCRIPTED_HOSTS));
    let hosts = flags.hosts.map(usize::from).or(named_hosts).unwrap_or(if is_scripted { SCRIPTED_HOSTS } else { 1 });
    if let Some((file, schedule)) = flags.replay.as_deref().zip(replay.as_ref()) {
        schedule.check_targets(&project.names(), hosts).map_err(|error| error.while_doing(file.display()))?;
    }
    if !flags.faults.is_empty() {
        draw::check_possible(&project.roles(), &flags.faults, flags.length)?;
    }
    let images = ImageArchive::save(&project.images(&flags.images))?;
    let setup = Setup { flags, directory, hosts, project, images };
    match replay {
        Some(schedule) => run_replay(&setup, &schedule),
        None if is_scripted => Ok(Experiment::run(&setup, "run", None)?.exit_code()),
        None => run_seeds(&setup),
    }
}

fn run_replay(setup: &Setup<'_>, schedule: &Schedule) -> LabResult<u8> {
    let mut verdict = Experiment::run(setup, "replay", Some(schedule))?;
    if !setup.flags.shrink {
        return Ok(verdict.exit_code());
    }
    for _ in 1..MAX_FIRST_REPLAYS {
        if verdict.outcome == Outcome::Passed {
            verdict = Experiment::run(setup, "replay", Some(schedule))?;
        }
    }
    match verdict.outcome {
        Outcome::Failed => shrink_and_confirm(setup, schedule)?,
        _ => print("The schedule has not failed, so there is nothing to shrink.\n"),
    }
    Ok(verdict.exit_code())
}

fn run_seeds(setup: &Setup<'_>) -> LabResult<u8> {
    let flags = setup.flags;
    let schedule_of = |seed| draw::schedule(seed, &setup.project.roles(), &flags.faults, flags.length);
    let mut verdicts: Vec<(u64, Verdict)> = Vec::new();
    for seed in flags.seeds.clone() {
        let verdict = Experiment::run(setup, &format!("seed-{seed}"), Some(&schedule_of(seed)))?;
        // The next seed would not get further.
        let is_last = verdict.outcome == Outcome::NotRun || (flags.shrink && verdict.outcome == Outcome::Failed);
        verdicts.push((seed, verdict));
        if is_last {
            break;
        }
    }
    if verdicts.len() > 1 {
        print(&summary(&verdicts));
    }
    if let Some((seed, _)) = verdicts.last().filter(|(_, verdict)| flags.shrink && verdict.outcome == Outcome::Failed) {
        shrink_and_confirm(setup, &schedule_of(*seed))?;
    }
    let worst = verdicts.iter().map(|(_, verdict)| verdict).max_by_key(|verdict| verdict.outcome);
    Ok(worst.map_or(NOT_RUN, Verdict::exit_code))
}

fn summary(verdicts: &[(u64, Verdict)]) -> String {
    let passed = verdicts.iter().filter(|(_, verdict)| verdict.outcome == Outcome::Passed).count();
    let others = verdicts.iter().filter(|(_, verdict)| verdict.outcome != Outcome::Passed);
    let lines = String::from_iter(others.map(|(seed, verdict)| format!("  seed {seed} {verdict}\n")));
    format!("{passed} of {} seeds passed.\n{lines}", verdicts.len())
}

fn shrink_and_confirm(setup: &Setup<'_>, schedule: &Schedule) -> LabResult<()> {
    let fails = |name: &str, schedule: &Schedule| {
        let verdict = Experiment::run(setup, name, Some(schedule))?;
        ensure(verdict.outcome != Outcome::NotRun, || {
            "the shrinking has stopped, since a replay did not run".to_owned()
        })?;
        LabResult::Ok((verdict.outcome == Outcome::Failed, verdict.results))
    };
    let shrunk = shrink::shrink(schedule, |candidate| Ok(fails("shrinking", candidate)?.0))?;
    let replays = (0..CONFIRMATIONS).map(|_| fails("shrunk", &shrunk)).collect::<LabResult<Vec<_>>>()?;
    let failures = replays.iter().filter(|(has_failed, _)| *has_failed).count();
    let (_, results) =
        replays.iter().max_by_key(|(has_failed, _)| *has_failed).ok_or_else(|| LabError::new("no replay"))?;
    print(&format!(
        "Shrunk from {} lines to {}, which failed {failures} of {CONFIRMATIONS} replays: {}\n{shrunk}",
        schedule.steps.len(),
        shrunk.steps.len(),
        results.join(results::SCHEDULE).display()
    ));
    Ok(())
}
