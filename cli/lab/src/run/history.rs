//! The history: what the clients have printed, one JSON object on each line of their stdout, such as
//! `{"f": "add", "value": "1-7", "type": "ok"}`. Empty lines and stderr do not count.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::failure::LabResult;
use crate::tail::Tail;
use crate::watch::logs::{LogLine, log_file};

/// How much of a malformed line a message quotes, in characters.
const MAX_QUOTED: usize = 80;

#[derive(Default)]
pub(super) struct History {
    /// Each client's are in the order of their times.
    pub(super) operations: Vec<Operation>,
    /// The lines that are no operations, each with its place and the reason.
    pub(super) malformed: Vec<String>,
    /// Every line that is a JSON object, with its time, for other checkers.
    objects: Vec<(u64, String)>,
    logs: Vec<ClientLog>,
}

struct ClientLog {
    service: String,
    file: PathBuf,
    tail: Option<Tail>,
    lines_read: usize,
}

#[derive(Debug, Clone)]
pub(super) struct Operation {
    /// When it was printed, since the beginning of the run.
    pub(super) at_ms: u64,
    pub(super) service: String,
    /// Its line in the service's log.
    pub(super) line: usize,
    pub(super) status: Status,
    pub(super) request: Request,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    /// It is about to be sent.
    Invoke,
    Ok,
    Fail,
    /// `info` is Jepsen's word.
    #[serde(alias = "info")]
    Unknown,
}

/// Values are compared as text, since many stores return the number 7 as "7".
#[derive(Debug, Clone)]
pub(super) enum Request {
    Add(String),
    /// No values unless it has succeeded.
    Read(Vec<String>),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Function {
    Add,
    Read,
}

#[derive(Deserialize)]
struct PrintedOperation {
    f: Function,
    #[serde(rename = "type")]
    status: Status,
    #[serde(default)]
    value: Value,
}

impl Operation {
    pub(super) fn acknowledged_value(&self) -> Option<&String> {
        match &self.request {
            Request::Add(value) if self.status == Status::Ok => Some(value),
            _ => None,
        }
    }

    pub(super) fn place(&self) -> String {
        place(&self.service, self.line)
    }
}

fn place(service: &str, line: usize) -> String {
    format!("logs/{service}.log:{line}")
}

impl History {
    /// The history of these services, whose logs are or will be in the directory `logs`.
    pub(super) fn new(logs: &Path, services: impl IntoIterator<Item = String>) -> Self {
        let log = |service: String| ClientLog { file: log_file(logs, &service), service, tail: None, lines_read: 0 };
        Self { logs: services.into_iter().map(log).collect(), ..Self::default() }
    }

    /// Adds what was logged since the last call.
    pub(super) fn update(&mut self) -> LabResult<()> {
        let mut logs = std::mem::take(&mut self.logs);
        let result = logs.iter_mut().try_for_each(|log| self.read(log));
        self.logs = logs;
        result
    }

    fn read(&mut self, log: &mut ClientLog) -> LabResult<()> {
        if log.tail.is_none() && log.file.exists() {
            log.tail = Some(Tail::new(File::open(&log.file)?));
        }
        let Some(tail) = &mut log.tail else { return Ok(()) };
        while let Some(line) = tail.next_line()? {
            log.lines_read += 1;
            if let Some(LogLine { at_ms, is_stdout: true, text }) = LogLine::parse(&line) {
                self.push(&log.service, log.lines_read, at_ms, text);
            }
        }
        Ok(())
    }

    /// Adds one line of a service's stdout.
    pub(super) fn push(&mut self, service: &str, line: usize, at_ms: u64, text: &str) {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            return;
        }
        let parsed = match serde_json::from_str::<Map<String, Value>>(text) {
            Ok(mut object) => {
                object.insert("service".to_owned(), service.into());
                object.entry("time").or_insert((at_ms as f64 / 1000.0).into());
                let object = Value::Object(object);
                self.objects.push((at_ms, object.to_string()));
                parse_operation(object)
            }
            Err(_) => Err("it is no JSON object; print other text on stderr".to_owned()),
        };
        match parsed {
            Ok((status, request)) => {
                self.operations.push(Operation { at_ms, service: service.to_owned(), line, status, request });
            }
            Err(reason) => {
                let quoted = String::from_iter(text.chars().take(MAX_QUOTED));
                self.malformed.push(format!("{}: {reason}: {quoted}", place(service, line)));
            }
        }
    }

    /// Writes all JSON objects in the order of their times, each with its `service` and `time`.
    pub(super) fn write(&mut self, file: &Path) -> LabResult<()> {
        self.objects.sort_by_key(|(at_ms, _)| *at_ms);
        let mut output = BufWriter::new(File::create(file)?);
        self.objects.iter().try_for_each(|(_, object)| writeln!(output, "{object}"))?;
        Ok(output.flush()?)
    }
}

fn parse_operation(object: Value) -> Result<(Status, Request), String> {
    let PrintedOperation { f, status, value } = serde_json::from_value(object).map_err(|error| error.to_string())?;
    let request = match (f, value) {
        (Function::Add, value) => Request::Add(as_text(value)?),
        (Function::Read, _) if status != Status::Ok => Request::Read(Vec::new()),
        (Function::Read, Value::Array(values)) => {
            Request::Read(values.into_iter().map(as_text).collect::<Result<_, _>>()?)
        }
        (Function::Read, _) => return Err("the value of a read must be an array".to_owned()),
    };
    Ok((status, request))
}

fn as_text(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err("a value must be a string or a number".to_owned()),
    }
}
