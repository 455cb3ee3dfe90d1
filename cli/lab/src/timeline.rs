//! A lab's timeline: a file of JSON lines to which every command and the watcher append, and its rendering as text.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::failure::LabResult;
use crate::tail::Tail;

/// The timeline of one lab.
#[derive(Clone)]
pub struct Timeline {
    file: PathBuf,
}

/// A peer's reported view of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    pub has_responded: bool,
    /// The leader's name; empty if unknown.
    pub leader: String,
    pub term: u64,
    /// How many nodes it sees alive, itself included.
    pub alive: usize,
}

/// A line of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Since 1970.
    pub(crate) at_ms: u64,
    pub(crate) event: Event,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    Note(String),
    /// A fault command as it is written in a schedule. A note says what it did.
    Command(String),
    /// `key` identifies the fault until it ends.
    FaultBegan {
        key: String,
        band: Band,
        services: Vec<String>,
        description: String,
    },
    FaultEnded {
        key: String,
    },
    /// A fault has not affected the application.
    NoEffect {
        key: String,
        reason: String,
    },
    /// `host` is `None` in a lab of one host. `running` counts the service's containers on all hosts.
    Started {
        service: String,
        container: String,
        host: Option<usize>,
        running: usize,
    },
    /// `code` is `None` if the container went with its host or its engine.
    Exited {
        service: String,
        container: String,
        host: Option<usize>,
        code: Option<i32>,
    },
    PeerView {
        host: usize,
        view: PeerView,
    },
}

/// How the report draws a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Band {
    Cut,
    Delay,
    Pause,
    Kill,
    PowerCut,
    FullDisk,
}

pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl Timeline {
    /// That of the lab in `directory`.
    pub fn from_directory(directory: &Path) -> Self {
        Self { file: directory.join("timeline.jsonl") }
    }

    /// Adds a line of text.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn note(&self, text: &str) -> LabResult<()> {
        self.record(Event::Note(text.to_owned()))
    }

    pub(crate) fn record(&self, event: Event) -> LabResult<()> {
        self.record_at(now_ms(), event)
    }

    pub(crate) fn record_at(&self, at_ms: u64, event: Event) -> LabResult<()> {
        let line = serde_json::to_string(&Entry { at_ms, event })? + "\n";
        // One write to a file that is only appended to: the lines of two commands do not mix.
        Ok(OpenOptions::new().create(true).append(true).open(&self.file)?.write_all(line.as_bytes())?)
    }

    /// Reads the entries in the order of their arrival, and later those that follow.
    pub(crate) fn follow(&self) -> LabResult<TimelineReader> {
        Ok(TimelineReader(Tail::new(File::open(&self.file)?)))
    }

    /// All entries so far, in the order of their times.
    pub(crate) fn entries(&self) -> LabResult<Vec<Entry>> {
        let mut entries = self.follow()?.read()?;
        entries.sort_by_key(|entry| entry.at_ms);
        Ok(entries)
    }

    /// The whole timeline, with the peers' views.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn text(&self) -> LabResult<String> {
        let mut entries = self.entries()?;
        let origin_ms = entries.first().map_or(0, |entry| entry.at_ms);
        let mut views = BTreeMap::new();
        // Both the watcher and `status` record views, so drop repeats.
        entries.retain(|entry| match &entry.event {
            Event::PeerView { host, view } => views.insert(*host, view.clone()).as_ref() != Some(view),
            _ => true,
        });
        Ok(entries.iter().filter_map(|entry| entry.line(origin_ms)).collect())
    }
}

pub(crate) struct TimelineReader(Tail);

impl TimelineReader {
    /// The entries that were added since the last call.
    pub(crate) fn read(&mut self) -> LabResult<Vec<Entry>> {
        let mut entries = Vec::new();
        while let Some(line) = self.0.next_line()? {
            entries.push(serde_json::from_str(&line)?);
        }
        Ok(entries)
    }
}

impl Entry {
    /// The entry's line of text, in seconds since `origin_ms`. Some entries have none.
    pub(crate) fn line(&self, origin_ms: u64) -> Option<String> {
        let seconds = self.at_ms.saturating_sub(origin_ms) as f64 / 1000.0;
        self.event.text().map(|text| format!("{seconds:9.1} s  {text}\n"))
    }

    /// As [`Entry::line`], without what is about skein rather than the application.
    pub(crate) fn application_line(&self, origin_ms: u64) -> Option<String> {
        self.line(origin_ms).filter(|_| !matches!(self.event, Event::PeerView { .. }))
    }
}

impl Event {
    fn text(&self) -> Option<String> {
        let on = |host: &Option<usize>| host.map(|host| format!(" on h{host}")).unwrap_or_default();
        Some(match self {
            Self::Note(text) => text.clone(),
            Self::NoEffect { reason, .. } => format!("warning: {reason}"),
            Self::Started { service, host, running: ..=1, .. } => format!("    {service} started{}", on(host)),
            Self::Started { service, host, running, .. } => {
                format!("    {service} started{}, and now has {running} containers", on(host))
            }
            Self::Exited { service, host, code: Some(code), .. } => {
                format!("    {service} exited{} with code {code}", on(host))
            }
            Self::Exited { service, host, code: None, .. } => format!("    {service} stopped{}", on(host)),
            Self::PeerView { host, view } => format!("    skein on h{host}: {}", view.describe()),
            Self::Command(_) | Self::FaultBegan { .. } | Self::FaultEnded { .. } => return None,
        })
    }
}

impl PeerView {
    /// A short description of the view.
    pub fn describe(&self) -> String {
        if !self.has_responded {
            return "no answer".to_owned();
        }
        let leader = if self.leader.is_empty() {
            "no leader".to_owned()
        } else {
            format!("{} leads in term {}", self.leader, self.term)
        };
        format!("{leader}, {} alive", self.alive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_view_is_shown_once_and_a_change_in_between_is_shown() -> LabResult<()> {
        let directory = tempfile::tempdir()?;
        let timeline = Timeline::from_directory(directory.path());
        for (host, alive) in [(1, 3), (1, 3), (2, 3), (1, 2), (1, 3)] {
            let view = PeerView { has_responded: true, alive, ..PeerView::default() };
            timeline.record(Event::PeerView { host, view })?;
        }
        let text = timeline.text()?;
        let views = Vec::from_iter(text.lines().filter_map(|line| Some(line.split_once("skein on ")?.1)));
        let expected =
            ["h1: no leader, 3 alive", "h2: no leader, 3 alive", "h1: no leader, 2 alive", "h1: no leader, 3 alive"];
        assert_eq!(views, expected);
        Ok(())
    }
}
