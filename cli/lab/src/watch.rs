//! A lab's watcher: one background process that records what the Compose services do, and holds their faults.
//!
//! 1. It runs in the lab's own network, so it goes when the lab goes.
//! 2. A fault is a desired state of a service. The watcher applies it to each container that the service gets, until it is healed.
//! 3. Commands reach it over a Unix socket, with one line of JSON each way. The response follows the fault's taking effect.
//!
//! `supervisor` has the state, `operations` the requests' steps, and `inventory`, `network` and `logs` one subject each.

mod inventory;
pub(crate) mod logs;
mod network;
mod operations;
pub(crate) mod peers;
mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::operations::Operations;
use self::supervisor::{ActiveFault, Supervisor};
use crate::cluster::Cluster;
use crate::failure::{LabError, LabResult};
use crate::fault::ServiceFault;
use crate::interrupt;
use crate::lab::Lab;
use crate::progress::print_line;
use crate::timeline::Timeline;
use crate::wait::eventually;

/// The hidden verb of the tool.
pub const VERB: &str = "__watch";
/// Files in the lab's directory.
const SOCKET: &str = "watch.sock";
const SETTINGS: &str = "watch.json";
pub(crate) const LOG: &str = "watch.log";
/// How often the engines are polled while there are faults or logs to collect, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// What the watcher knows from the start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WatchSettings {
    pub(crate) skein: PathBuf,
    /// `None` in a lab in which the user deploys by hand.
    pub(crate) project: Option<WatchedProject>,
}

/// The project of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WatchedProject {
    pub(crate) name: String,
    pub(crate) services: Vec<String>,
    /// Where each service's log is written.
    pub(crate) logs: PathBuf,
    /// The time that the logs call 0.
    pub(crate) origin_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Inject(ServiceFault),
    /// Ends the faults that name one of these services.
    Heal(Vec<String>),
    /// Ends the kills of these services.
    Start(Vec<String>),
    HealAll,
    /// Heals the cuts and delays.
    EndNetworkFaults,
    /// Reads all that the engines have logged so far. The response is a [`ServiceStatus`].
    Refresh,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServiceStatus {
    /// The hosts of each service that runs.
    pub(crate) placement: BTreeMap<String, BTreeSet<usize>>,
    /// The present faults, as commands.
    pub(crate) faults: Vec<String>,
}

/// Starts the watcher of a lab, and waits until it serves requests.
pub(crate) fn start(lab: &Lab, settings: &WatchSettings) -> LabResult<()> {
    let file = lab.directory().join(SETTINGS);
    std::fs::write(&file, serde_json::to_vec(settings)?)?;
    let mut command = lab.lan().command(std::env::current_exe()?);
    command.arg(VERB).arg(file).stdin(Stdio::null()).stdout(Stdio::null());
    // Nobody waits for it: it ends with the lab.
    drop(command.stderr(File::create(lab.directory().join(LOG))?).process_group(0).spawn()?);
    eventually("the lab's watcher", START_TIMEOUT, || refresh(lab.directory())).map(drop)
}

/// Sends [`Request::Refresh`] to the watcher of the lab in `directory`.
pub(crate) fn refresh(directory: &Path) -> LabResult<ServiceStatus> {
    call(directory, &Request::Refresh)
}

/// Sends a request to the watcher of the lab in `directory`. A signal ends the wait for any but [`Request::Refresh`].
pub(crate) fn call<T: DeserializeOwned>(directory: &Path, request: &Request) -> LabResult<T> {
    let gone = |error: &dyn std::fmt::Display| {
        LabError::new(format!("the lab's watcher has ended ({error}); see {}", directory.join(LOG).display()))
    };
    let mut socket = UnixStream::connect(directory.join(SOCKET)).map_err(|error| gone(&error))?;
    writeln!(socket, "{}", serde_json::to_string(request)?)?;
    socket.set_read_timeout(Some(interrupt::POLL_INTERVAL))?;
    let (mut reader, mut line) = (BufReader::new(socket), Vec::new());
    while let Err(error) = reader.read_until(b'\n', &mut line) {
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(gone(&error));
        }
        if !matches!(request, Request::Refresh) {
            interrupt::check()?;
        }
    }
    serde_json::from_slice::<Result<T, String>>(&line).map_err(|error| gone(&error))?.map_err(LabError::new)
}

/// Watches the lab whose [`WatchSettings`] are in `file`, until it is removed.
///
/// # Errors
/// When there is no such lab.
pub fn run(file: &Path) -> LabResult<()> {
    let directory = file.parent().unwrap_or(file);
    let settings: WatchSettings = serde_json::from_slice(&std::fs::read(file)?)?;
    let cluster = Cluster::find(Lab::find(directory)?)?;
    let timeline = Timeline::from_directory(directory);
    let supervisor = Supervisor::new(cluster.lab(), &settings, timeline.clone());
    let operations = Operations::new(cluster.lab(), settings, supervisor);
    let listener = UnixListener::bind(directory.join(SOCKET))?;
    std::thread::scope(|scope| {
        scope.spawn(|| log_error(peers::record_views(&cluster, &timeline)));
        scope.spawn(|| {
            for socket in listener.incoming().flatten() {
                let operations = &operations;
                scope.spawn(move || log_error(serve(operations, &socket)));
            }
        });
        while file.exists() {
            let is_busy = operations.tick().inspect_err(|error| print_line(&error.to_string())).unwrap_or(true);
            operations.wait_for_fault(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL });
        }
        // The other threads never end.
        std::process::exit(0)
    })
}

fn serve(operations: &Operations, mut socket: &UnixStream) -> LabResult<()> {
    let mut line = String::new();
    BufReader::new(socket).read_line(&mut line)?;
    let response = match serde_json::from_str(&line)? {
        Request::Inject(fault) => operations.inject(&fault).map(Value::from),
        Request::Heal(services) => operations.end_named("heal", &services, |_| true).map(Value::from),
        Request::Start(services) => operations.end_named("start", &services, ActiveFault::is_kill).map(Value::from),
        Request::HealAll => operations.end(|_| true).map(Value::from),
        Request::EndNetworkFaults => operations.end(ActiveFault::is_network).map(Value::from),
        Request::Refresh => operations.refresh().and_then(|status| Ok(serde_json::to_value(status)?)),
    };
    Ok(writeln!(socket, "{}", serde_json::to_string(&response.map_err(|error| error.to_string()))?)?)
}

fn log_error(result: LabResult<()>) {
    if let Err(error) = result {
        print_line(&error.to_string());
    }
}
