//! How old the last good backup is, and whether scheduled ones fail or are overdue.

use skein_values::time::human_duration;

use super::words::sentence;
use super::{Level, Trouble};

/// A backup is overdue once it is late by half of its interval, and by at least this many milliseconds: it takes time itself.
const LEAST_DELAY_MS: u64 = 300_000;

/// How a cluster's backups are doing. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backups {
    /// The schedule's interval, in milliseconds; `None`: there is no schedule.
    pub every_ms: Option<u64>,
    /// When the schedule was set.
    pub scheduled_ms: u64,
    /// When the last good backup was made.
    pub last_good_ms: Option<u64>,
    /// Why the last attempt failed, if it did.
    pub failure: Option<String>,
}

impl Backups {
    pub(super) fn age(&self, now_ms: u64) -> String {
        match self.last_good_ms {
            Some(at_ms) => format!("The last good backup is {} old.", human_duration(now_ms.saturating_sub(at_ms))),
            None => "There is no good backup yet.".to_owned(),
        }
    }

    /// Without a schedule there is none: whoever asks for one backup sees how it ends.
    pub(super) fn trouble(&self, now_ms: u64) -> Option<Trouble> {
        let every_ms = self.every_ms?;
        let waited_ms = now_ms.saturating_sub(self.last_good_ms.unwrap_or(0).max(self.scheduled_ms));
        let is_overdue = waited_ms > every_ms.saturating_add((every_ms / 2).max(LEAST_DELAY_MS));
        let (title, detail, advice) = match &self.failure {
            Some(why) => {
                ("Backups fail.", sentence(why), "They are tried again. Mend the cause, and see what is kept.")
            }
            None if is_overdue => (
                "A backup is overdue.",
                format!("One is due every {}.", human_duration(every_ms)),
                "It may still be running, or the machine that makes it is away. See what is kept.",
            ),
            None => return None,
        };
        Some(Trouble {
            id: "backups".to_owned(),
            level: if is_overdue { Level::Error } else { Level::Warning },
            title: title.to_owned(),
            detail,
            advice: advice.to_owned(),
            command: "sudo skein backup list".to_owned(),
            ..Trouble::default()
        })
    }
}
