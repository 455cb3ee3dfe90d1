//! Runs the user's check, and ends all that it has started.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::verdict::{Outcome, Verdict};
use crate::failure::{LabError, LabResult, ensure};
use crate::persistent::DIRECTORY_VARIABLE;
use crate::{built, interrupt, process};

/// Names the directory of the results. It also marks the check's processes, even those whose parent has gone.
const RESULTS_VARIABLE: &str = "SKEIN_LAB_RESULTS";
/// How long the check's processes get between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Fails before a lab is started for a check that cannot run.
pub(super) fn must_exist(program: &OsStr) -> LabResult<()> {
    let exists = if program.as_bytes().contains(&b'/') {
        Path::new(program).is_file()
    } else {
        built::find(&program.to_string_lossy()).is_some()
    };
    ensure(exists, || format!("there is no check {}; for a script in this directory, write ./NAME", program.display()))
}

/// The check stays in this process's group, so that it can use the terminal. Call [`end_processes`] afterwards.
pub(super) fn run(check: &[OsString], lab: &Path, results: &Path) -> LabResult<Verdict> {
    let (program, arguments) = check.split_first().ok_or_else(|| LabError::new("give a check after --"))?;
    let mut command = Command::new(program);
    command.args(arguments).env(DIRECTORY_VARIABLE, lab).env(RESULTS_VARIABLE, std::path::absolute(results)?);
    let mut child =
        command.spawn().map_err(|error| LabError::new(format!("cannot run {}: {error}", program.display())))?;
    let status = loop {
        let status = child.try_wait()?;
        // Ctrl-C reaches the check too, and that is no verdict.
        if let Err(error) = interrupt::check() {
            end_processes(results)?;
            child.kill()?;
            child.wait()?;
            return Err(error);
        }
        match status {
            Some(status) => break status,
            None => std::thread::sleep(interrupt::POLL_INTERVAL),
        }
    };
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    let verdict = if status.success() {
        Verdict::new(Outcome::Passed, "the check passed")
    } else {
        Verdict::new(Outcome::Failed, format!("the check failed, {status}"))
    };
    Ok(Verdict { check_code: Some(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)), ..verdict })
}

/// Ends what is left of the check of the run with these results. That includes the daemons and engines that it has started again.
pub(super) fn end_processes(results: &Path) -> LabResult<()> {
    let mark = [RESULTS_VARIABLE.as_bytes(), b"=", std::path::absolute(results)?.as_os_str().as_bytes()].concat();
    let is_marked = |pid: &Pid| {
        std::fs::read(format!("/proc/{pid}/environ"))
            .is_ok_and(|environment| environment.split(|byte| *byte == 0).any(|entry| entry == mark))
    };
    let remaining = || {
        let parents = process::parents();
        let mut pids = process::with_descendants(parents.keys().copied().filter(is_marked).collect(), &parents);
        pids.retain(|pid| !process::is_zombie(*pid));
        pids
    };
    send(remaining(), Signal::SIGTERM);
    let deadline = Instant::now() + GRACE_PERIOD;
    while !remaining().is_empty() && Instant::now() < deadline {
        std::thread::sleep(interrupt::POLL_INTERVAL);
    }
    send(remaining(), Signal::SIGKILL);
    Ok(())
}

fn send(pids: BTreeSet<Pid>, signal: Signal) {
    for pid in pids {
        // It may have exited meanwhile.
        let _ = kill(pid, signal);
    }
}
