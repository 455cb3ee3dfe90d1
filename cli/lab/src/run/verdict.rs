//! How an experiment has ended.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

/// The exit code if the experiment could not take place, as with `docker run`.
pub const NOT_RUN: u8 = 125;

/// From the best to the one that decides most about the exit code of several seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Passed,
    Unknown,
    /// The lab or the application did not start, or a signal ended the run.
    NotRun,
    Failed,
}

#[derive(Debug, Clone)]
pub(super) struct Verdict {
    pub(super) outcome: Outcome,
    /// One line.
    pub(super) summary: String,
    pub(super) details: Vec<String>,
    /// The acknowledged values that are missing.
    pub(super) lost: BTreeSet<String>,
    /// The exit code of the user's check, if that has decided.
    pub(super) check_code: Option<u8>,
    /// Where the results are, once they are written.
    pub(super) results: PathBuf,
}

impl Outcome {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Unknown => "unknown",
            Self::NotRun => "not run",
            Self::Failed => "failed",
        }
    }
}

impl Verdict {
    pub(super) fn new(outcome: Outcome, summary: impl Into<String>) -> Self {
        let (details, lost, results) = Default::default();
        Self { outcome, summary: summary.into(), details, lost, check_code: None, results }
    }

    pub(super) fn exit_code(&self) -> u8 {
        self.check_code.unwrap_or(match self.outcome {
            Outcome::Passed => 0,
            Outcome::Failed => 1,
            // 2 is a wrong command line.
            Outcome::Unknown => 3,
            Outcome::NotRun => NOT_RUN,
        })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.check_code {
            Some(_) => f.write_str(&self.summary),
            None => write!(f, "{}: {}", self.outcome.word(), self.summary),
        }
    }
}
