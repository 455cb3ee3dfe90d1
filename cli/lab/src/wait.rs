//! Waiting for something to become true, with a limit and with the last reason why it was not.

use std::time::{Duration, Instant};

use crate::failure::{LabError, LabResult};

/// How long to rest between two looks, at least and at most.
const MIN_REST: Duration = Duration::from_millis(50);
const MAX_REST: Duration = Duration::from_millis(500);

/// Looks again and again until `check` succeeds. Returns what it found and how long that took.
///
/// # Errors
/// After `within`: what was waited for, and the last check's error.
pub fn eventually<T>(
    description: &str,
    within: Duration,
    mut check: impl FnMut() -> LabResult<T>,
) -> LabResult<(T, Duration)> {
    let start = Instant::now();
    loop {
        let looked = Instant::now();
        match check() {
            Ok(found) => return Ok((found, start.elapsed())),
            Err(reason) if start.elapsed() >= within => {
                let text = format!("{description}: not within {:.1} s; last look: {reason}", within.as_secs_f64());
                return Err(LabError::new(text));
            }
            Err(_) => std::thread::sleep(rest(looked.elapsed(), start.elapsed(), within)),
        }
    }
}

/// A look that starts a program takes the processor from what is waited for, so slow looks become rarer as a wait goes on. That adds
/// at most a tenth to the wait, and nothing to its limit.
fn rest(observation: Duration, waited: Duration, within: Duration) -> Duration {
    (observation * 5).min(waited / 10).min(within.saturating_sub(waited)).clamp(MIN_REST, MAX_REST)
}

/// Looks until `check` has succeeded at every look for `steady` without a break. Returns how long it took until the
/// beginning of that stretch.
///
/// # Errors
/// When no such stretch has begun after `within`: the last reason.
pub fn settles(
    description: &str,
    within: Duration,
    steady: Duration,
    mut check: impl FnMut() -> LabResult<()>,
) -> LabResult<Duration> {
    let start = Instant::now();
    let mut since: Option<Instant> = None;
    let mut reason = LabError::new("never looked");
    loop {
        match check() {
            Ok(()) => {
                let begun = *since.get_or_insert_with(Instant::now);
                if begun.elapsed() >= steady {
                    return Ok(begun.duration_since(start));
                }
            }
            Err(error) => {
                reason = error;
                since = None;
            }
        }
        if since.is_none() && start.elapsed() >= within {
            let text = format!("{description}: not within {:.1} s; last look: {reason}", within.as_secs_f64());
            return Err(LabError::new(text));
        }
        std::thread::sleep(MIN_REST);
    }
}

/// The median and the greatest of some durations, in seconds. Zero for none.
pub fn median_and_worst(mut times: Vec<Duration>) -> (f64, f64) {
    times.sort();
    let median = times.get(times.len() / 2).map_or(0.0, Duration::as_secs_f64);
    (median, times.last().map_or(0.0, Duration::as_secs_f64))
}
