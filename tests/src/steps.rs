//! Named steps of one test that share a lab, since labs are expensive. Each prints its name, duration and result. Later
//! steps run after a failure, and the test fails at the end, listing the failed steps.
//!
//! A step with `[long]` in its name runs only in a long series, so no step without that mark may depend on it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

pub use skein_lab::progress::print_line;

use crate::failure::{LabError, LabResult};

/// In the name of a step that only a long series runs.
const LONG_ONLY: &str = "[long]";

/// The steps of one test, and which of them failed.
pub struct Steps {
    theme: &'static str,
    begun: Instant,
    done: usize,
    failed: Vec<String>,
}

impl Steps {
    /// Begins a test about `theme`.
    pub fn from_theme(theme: &'static str) -> Self {
        print_line(&format!("== {theme}"));
        Self { theme, begun: Instant::now(), done: 0, failed: Vec::new() }
    }

    /// Runs one step. A step that fails or panics is reported with `evidence()`, and the next one runs all the same.
    pub fn run(&mut self, name: &str, step: impl FnOnce() -> LabResult<String>, evidence: impl FnOnce() -> String) {
        let begun = Instant::now();
        print_line(&format!("-- {name}"));
        if name.contains(LONG_ONLY) && !is_long() {
            print_line("   skipped; tests/long runs it");
            return;
        }
        let outcome = catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|_| Err(LabError::new("the step panicked")));
        let seconds = begun.elapsed().as_secs_f64();
        self.done += 1;
        match outcome {
            Ok(summary) if summary.is_empty() => print_line(&format!("   held, {seconds:.1} s")),
            Ok(summary) => print_line(&format!("   held, {seconds:.1} s: {summary}")),
            Err(failure) => {
                print_line(&format!("   FAILED after {seconds:.1} s: {name}\n   {failure}\n{}", evidence()));
                self.failed.push(format!("{name}: {failure}"));
            }
        }
    }

    /// Ends the test.
    ///
    /// # Errors
    /// Names every step that failed, and why.
    pub fn end(self) -> LabResult<()> {
        let seconds = self.begun.elapsed().as_secs_f64();
        let held = self.done - self.failed.len();
        print_line(&format!("== {}: {held} of {} steps held, {seconds:.1} s", self.theme, self.done));
        if self.failed.is_empty() {
            return Ok(());
        }
        Err(LabError::new(format!("{} of {} steps failed:\n{}", self.failed.len(), self.done, self.failed.join("\n"))))
    }
}

/// How often to repeat a fault: once, or `SKEIN_ROUNDS` times, which `tests/long` sets.
pub fn rounds() -> usize {
    std::env::var("SKEIN_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// Whether this is a long series, of however many rounds. Otherwise a test runs only its short case.
pub fn is_long() -> bool {
    std::env::var_os("SKEIN_ROUNDS").is_some()
}

/// The command that plays one seed of a test again, at the length that it has now.
pub fn replay_command(seed: u64, test: &str) -> String {
    let whole = if is_long() { " SKEIN_ROUNDS=1" } else { "" };
    format!("SKEIN_SEED={seed}{whole} tests/run {test}")
}
