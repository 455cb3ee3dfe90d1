//! Copies what the services' containers print into one file for each service, as it arrives. So a log outlasts its container, the
//! engine's rotation and the lab. A line is `SECONDS out TEXT`, or `err` for stderr.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::failure::LabResult;
use crate::tail::Tail;

/// A longer line is split.
const MAX_LINE_BYTES: usize = 256 << 20;
/// Beyond this a service's log ends with [`TRUNCATED`], which is no valid line of a client either.
const MAX_LOG_BYTES: u64 = 1 << 30;
const TRUNCATED: &str = "(the log has reached 1 GiB, and the rest is not kept)";

/// A line of a service's log.
pub(crate) struct LogLine<'a> {
    /// Since the beginning of the run.
    pub(crate) at_ms: u64,
    pub(crate) is_stdout: bool,
    pub(crate) text: &'a str,
}

impl<'a> LogLine<'a> {
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        let (seconds, rest) = line.trim_start().split_once(' ')?;
        let (stream, text) = rest.split_once(' ')?;
        Some(Self { at_ms: seconds.replace('.', "").parse().ok()?, is_stdout: stream == "out", text })
    }

    fn write(&self, file: &mut impl io::Write) -> io::Result<()> {
        let stream = if self.is_stdout { "out" } else { "err" };
        writeln!(file, "{:5}.{:03} {stream} {}", self.at_ms / 1000, self.at_ms % 1000, self.text)
    }
}

pub(crate) fn log_file(directory: &Path, service: &str) -> PathBuf {
    directory.join(format!("{service}.log"))
}

pub(super) struct LogCollector {
    directory: PathBuf,
    origin_ms: u64,
    /// By container id.
    sources: BTreeMap<String, LogSource>,
}

struct LogSource {
    service: String,
    path: PathBuf,
    tail: Tail,
    /// The time and the text so far of an unfinished line, by whether it is on stdout. The engine splits lines at 16 KiB.
    unfinished: BTreeMap<bool, (u64, String)>,
}

/// A line of Docker's `json-file` log.
#[derive(Deserialize)]
struct EngineLine {
    log: String,
    stream: String,
    time: String,
}

impl LogCollector {
    pub(super) fn new(directory: &Path, origin_ms: u64) -> Self {
        Self { directory: directory.to_owned(), origin_ms, sources: BTreeMap::new() }
    }

    /// Follows a container of the host whose files are in `host`, unless it is followed already.
    pub(super) fn add(&mut self, host: &Path, id: &str, service: &str) -> LabResult<()> {
        let path = host.join(format!("data/containers/{id}/{id}-json.log"));
        // With the logging driver `none` there is no file.
        if self.sources.contains_key(id) || !path.exists() {
            return Ok(());
        }
        let tail = Tail::new(File::open(&path)?);
        self.sources
            .insert(id.to_owned(), LogSource { service: service.to_owned(), path, tail, unfinished: BTreeMap::new() });
        Ok(())
    }

    pub(super) fn collect(&mut self, is_running: impl Fn(&str) -> bool) -> LabResult<()> {
        for (id, source) in &mut self.sources {
            let file = OpenOptions::new().create(true).append(true).open(log_file(&self.directory, &source.service))?;
            if file.metadata()?.len() >= MAX_LOG_BYTES {
                continue;
            }
            let mut output = BufWriter::new(&file);
            source.copy(self.origin_ms, &mut output)?;
            if !is_running(id) {
                for (is_stdout, (at_ms, text)) in std::mem::take(&mut source.unfinished) {
                    LogLine { at_ms, is_stdout, text: &text }.write(&mut output)?;
                }
            }
            output.flush()?;
            if file.metadata()?.len() >= MAX_LOG_BYTES {
                let at_ms = crate::timeline::now_ms().saturating_sub(self.origin_ms);
                LogLine { at_ms, is_stdout: true, text: TRUNCATED }.write(&mut &file)?;
            }
        }
        Ok(())
    }
}

impl LogSource {
    fn copy(&mut self, origin_ms: u64, output: &mut impl io::Write) -> LabResult<()> {
        // Opened first: once there is a successor, nothing is added to the old file.
        let successor = File::open(&self.path).ok();
        self.copy_lines(origin_ms, output)?;
        if let Some(successor) = successor
            && successor.metadata()?.ino() != self.tail.file().metadata()?.ino()
        {
            self.tail = Tail::new(successor);
            self.copy_lines(origin_ms, output)?;
        }
        Ok(())
    }

    fn copy_lines(&mut self, origin_ms: u64, output: &mut impl io::Write) -> LabResult<()> {
        while let Some(line) = self.tail.next_line()? {
            let EngineLine { log, stream, time } = serde_json::from_str(&line)?;
            let at_ms = u64::try_from(time.parse::<jiff::Timestamp>()?.as_millisecond())?.saturating_sub(origin_ms);
            let is_stdout = stream == "stdout";
            let text = self.unfinished.remove(&is_stdout).map(|(_, text)| text).unwrap_or_default() + &log;
            if text.ends_with('\n') || text.len() >= MAX_LINE_BYTES {
                LogLine { at_ms, is_stdout, text: text.trim_end_matches(['\n', '\r']) }.write(output)?;
            } else {
                self.unfinished.insert(is_stdout, (at_ms, text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_lines_are_joined_across_a_rotation_and_a_last_line_needs_no_line_feed() -> LabResult<()> {
        let directory = tempfile::tempdir()?;
        let engine_log = directory.path().join("data/containers/id/id-json.log");
        std::fs::create_dir_all(directory.path().join("data/containers/id"))?;
        let entry = |stream: &str, log: &str| {
            format!("{}\n", serde_json::json!({"log": log, "stream": stream, "time": "1970-01-01T00:00:03.5Z"}))
        };
        std::fs::write(&engine_log, entry("stdout", "a long") + &entry("stderr", "an error\r\n"))?;
        let mut collector = LogCollector::new(directory.path(), 1000);
        collector.add(directory.path(), "id", "web")?;
        std::fs::rename(&engine_log, engine_log.with_extension("1"))?;
        std::fs::write(&engine_log, entry("stdout", " line\n") + &entry("stdout", "the end"))?;
        collector.collect(|_| true)?;
        let kept = || std::fs::read_to_string(log_file(directory.path(), "web"));
        assert_eq!(kept()?, "    2.500 err an error\n    2.500 out a long line\n");
        collector.collect(|_| false)?;
        let kept = kept()?;
        let last = kept.lines().last().and_then(LogLine::parse).map(|line| (line.at_ms, line.is_stdout, line.text));
        assert_eq!(last, Some((2500, true, "the end")));
        Ok(())
    }
}
