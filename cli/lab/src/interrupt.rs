//! SIGINT, SIGTERM and SIGHUP.
//!
//! 1. By default the first signal removes this process's labs and exits.
//! 2. After [`defer`], the first signal only makes the waits of this module fail, so that a run can write its results. A second signal
//!    acts as in rule 1.

use std::process::{Child, ExitStatus};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::{LabError, LabResult, ensure};
use crate::progress::print_line;

/// How soon a wait notices a signal.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

static WATCH: Once = Once::new();
static IS_DEFERRED: AtomicBool = AtomicBool::new(false);
/// The exit code for the signal that has arrived, or 0.
static EXIT_CODE: AtomicU8 = AtomicU8::new(0);

/// Handles the signals from now on. Only the first call counts.
pub(crate) fn watch(clean_up: fn()) {
    WATCH.call_once(|| {
        if let Err(error) = spawn_handler(clean_up) {
            print_line(&format!("lab: a signal will leave the lab behind: {error}"));
        }
    });
}

fn spawn_handler(clean_up: fn()) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut interrupt, mut terminate, mut hangup) = {
        let _context = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?)
    };
    std::thread::spawn(move || {
        loop {
            let received = runtime.block_on(async {
                tokio::select! {
                    _ = interrupt.recv() => Signal::SIGINT,
                    _ = terminate.recv() => Signal::SIGTERM,
                    _ = hangup.recv() => Signal::SIGHUP,
                }
            });
            let code = 128 + received as u8;
            let is_repeated = EXIT_CODE.swap(code, Ordering::Relaxed) != 0;
            if is_repeated || !IS_DEFERRED.load(Ordering::Relaxed) {
                clean_up();
                std::process::exit(code.into());
            }
        }
    });
    Ok(())
}

/// Leaves the first signal to the caller.
pub(crate) fn defer() {
    IS_DEFERRED.store(true, Ordering::Relaxed);
}

/// 128 plus the number of the signal that has arrived, if one has.
pub(crate) fn exit_code() -> Option<u8> {
    Some(EXIT_CODE.load(Ordering::Relaxed)).filter(|code| *code != 0)
}

/// Fails once a signal has arrived.
pub(crate) fn check() -> LabResult<()> {
    ensure(exit_code().is_none(), || "interrupted".to_owned())
}

pub(crate) fn sleep_until(deadline: Instant) -> LabResult<()> {
    loop {
        check()?;
        let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Ok(()) };
        std::thread::sleep(left.min(POLL_INTERVAL));
    }
}

/// Waits for a child, and kills it after `timeout` or at a signal.
pub(crate) fn wait(child: &mut Child, timeout: Option<Duration>) -> LabResult<ExitStatus> {
    let started = Instant::now();
    let error = loop {
        if let Err(error) = check() {
            break error;
        }
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if let Some(timeout) = timeout.filter(|timeout| started.elapsed() > *timeout) {
            break LabError::new(format!("it did not end within {} s", timeout.as_secs()));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    child.kill()?;
    child.wait()?;
    Err(error)
}
