//! One host's engine, Docker or Podman: started in the host's namespace on directories of its own, and asked over its socket what
//! it runs. Tests read container state from here, never from skein.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use skein_values::url::encode;

use crate::failure::{LabError, LabResult, ensure};
use crate::http::{Connection, Request, Response};
use crate::image;
use crate::netns::Netns;
use crate::process::Process;
use crate::wait::eventually;

/// How long one question to an engine may take on a busy machine.
const RESPONSE: Duration = Duration::from_secs(30);
/// How long an engine may take to start.
const START: Duration = Duration::from_secs(90);
/// How long an engine gets to end in peace before it is killed.
const PEACE: Duration = Duration::from_secs(8);
/// How long an engine may take to end, with all that it runs: it gives its containers ten seconds.
const STOP: Duration = Duration::from_secs(30);
/// How many containers are killed at a time when a lab is removed.
const KILLED_AT_ONCE: usize = 8;

/// Starts Podman. A host whose directory has this script runs that.
const PODMAN: &str = include_str!("podman.sh");

/// A running engine; killed when dropped, unless it was let go.
pub struct Engine {
    process: Process,
    directory: PathBuf,
    stands: bool,
}

/// A container as its engine describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The engine's id.
    pub id: String,
    /// Its name, without the slash.
    pub name: String,
    /// `created`, `running`, `exited` ..
    pub state: String,
    /// The image, by the name that it was made with.
    pub image: String,
    pub labels: std::collections::BTreeMap<String, String>,
}

impl Container {
    /// Whether its process runs now.
    pub fn is_running(&self) -> bool {
        self.state == "running"
    }

    /// Whether its processes are frozen.
    pub fn is_paused(&self) -> bool {
        self.state == "paused"
    }

    /// Whether it does nothing but hold the network of a pod.
    pub fn is_sandbox(&self) -> bool {
        self.label("skein.dev/container") == "POD"
    }

    /// The value of a label, empty when it has none.
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

impl Engine {
    /// Starts an engine for the host whose files are in `directory`. It takes some seconds until it answers.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(netns: &Netns, directory: &Path) -> LabResult<Self> {
        std::fs::create_dir_all(directory)?;
        let log = File::create(directory.join("engine.log"))?;
        let process = command(netns, directory)?
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C should reach only the process that owns the lab.
            .process_group(0)
            .spawn()?;
        let process = Process::from_child(process);
        process.note(&noted(directory))?;
        Ok(Self { process, directory: directory.to_owned(), stands: false })
    }

    /// Makes Podman the engine of the host whose files are in `directory`.
    ///
    /// # Errors
    /// When the directory cannot be written.
    pub fn choose_podman(directory: &Path) -> LabResult<()> {
        Ok(std::fs::write(directory.join("podman"), PODMAN)?)
    }

    /// Sets what Docker has in its `daemon.json` from its next start on.
    ///
    /// # Errors
    /// When its directory cannot be written.
    pub fn configure(&self, settings: &Value) -> LabResult<()> {
        Ok(std::fs::write(self.directory.join("settings.json"), settings.to_string())?)
    }

    /// Whether it is Podman.
    pub fn is_podman(&self) -> bool {
        self.directory.join("podman").exists()
    }

    /// The engine that an earlier program started for the host whose files are in `directory` and let go; `None` when there
    /// is none, or it runs no more.
    pub fn find(directory: &Path) -> Option<Self> {
        let mut process = Process::noted(&noted(directory))?;
        process.is_running().then(|| Self { process, directory: directory.to_owned(), stands: true })
    }

    /// Whether the host whose files are in `directory` was ever given an engine.
    pub fn was_started(directory: &Path) -> bool {
        noted(directory).exists()
    }

    /// From now on it stays when this is dropped.
    pub fn detach(&mut self) {
        self.stands = true;
    }

    /// Waits until the engine answers, and gives it the image.
    ///
    /// # Errors
    /// When it does not answer in time: the end of its log.
    pub fn prepare(&mut self, image: &[u8]) -> LabResult<()> {
        self.wait_ready()?;
        self.import(image::NAME, image, &[image::COMMAND])?;
        let (repository, tag) = image::SECOND_NAME.split_once(':').unwrap_or((image::SECOND_NAME, "latest"));
        let path = format!("/images/{}/tag?repo={repository}&tag={tag}", image::NAME);
        accepted(self.call("POST", &path, None)?, "naming the image").map(|_| ())
    }

    /// Makes an image called `name` of a packed file system, with what the lines of a Dockerfile in `changes` say.
    ///
    /// # Errors
    /// When the engine fails.
    pub fn import(&self, name: &str, image: &[u8], changes: &[&str]) -> LabResult<()> {
        let changes: String = changes.iter().map(|change| format!("&changes={}", encode(change))).collect();
        let path = format!("/images/create?fromSrc=-&repo={}{changes}", encode(name));
        let headers = [("Content-Type", "application/x-tar")];
        let request = Request { method: "POST", path: &path, headers: &headers, body: image };
        accepted(Connection::unix(&self.socket())?.call(&request, RESPONSE)?, "importing the image").map(|_| ())
    }

    /// Makes an image called `name` of one that is there, with what a line of a Dockerfile changes.
    ///
    /// # Errors
    /// When the engine fails.
    pub fn derive(&self, name: &str, from: &str, change: &str) -> LabResult<()> {
        let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
        let idle = json!({"Image": from, "Cmd": ["true"]});
        let created = self.request("POST", "/containers/create", Some(&idle), RESPONSE)?;
        let id = created["Id"].as_str().ok_or_else(|| LabError::new("the engine gave no id"))?;
        let (repository, change) = (encode(repository), encode(change));
        let path = format!("/commit?container={id}&repo={repository}&tag={tag}&changes={change}");
        self.request("POST", &path, Some(&json!({})), RESPONSE)?;
        self.request("DELETE", &format!("/containers/{id}"), None, RESPONSE).map(drop)
    }

    /// Waits until the engine answers.
    ///
    /// # Errors
    /// When it does not answer in time: the end of its log.
    pub fn wait_ready(&mut self) -> LabResult<()> {
        let begun = Instant::now();
        loop {
            if let Some(end) = self.process.ended()? {
                return Err(LabError::new(format!("the engine ended with {end}: {}", self.log_end())));
            }
            if self.call("GET", "/_ping", None).is_ok_and(|response| response.status == 200) {
                return Ok(());
            }
            ensure(begun.elapsed() < START, || format!("the engine does not answer: {}", self.log_end()))?;
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The socket that the engine listens on.
    pub fn socket(&self) -> PathBuf {
        socket(&self.directory)
    }

    /// The URL that other programs take for it.
    pub fn url(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// All containers, running or not, that carry `label` (`name` or `name=value`) and do something.
    ///
    /// # Errors
    /// When the engine does not answer.
    pub fn containers(&self, label: &str) -> LabResult<Vec<Container>> {
        Ok(self.all_containers(label)?.into_iter().filter(|container| !container.is_sandbox()).collect())
    }

    /// The same with those that hold the networks of pods.
    ///
    /// # Errors
    /// As [`Engine::containers`].
    pub fn all_containers(&self, label: &str) -> LabResult<Vec<Container>> {
        list(&self.socket(), label)
    }

    /// What the engine knows about one container.
    ///
    /// # Errors
    /// When there is none with that id.
    pub fn inspect(&self, id: &str) -> LabResult<Value> {
        let response = accepted(self.call("GET", &format!("/containers/{id}/json"), None)?, "inspecting")?;
        Ok(serde_json::from_slice(&response.body)?)
    }

    /// Starts a container of the lab's image that skein knows nothing about. Returns its id.
    ///
    /// # Errors
    /// When the engine fails.
    pub fn run(&self, name: &str, command: &[&str], labels: &[(&str, &str)]) -> LabResult<String> {
        let labels: serde_json::Map<String, Value> =
            labels.iter().map(|(key, value)| ((*key).to_owned(), json!(value))).collect();
        let body = json!({"Image": image::NAME, "Cmd": command, "Labels": labels});
        let response = self.call("POST", &format!("/containers/create?name={name}"), Some(&body))?;
        let created: Value = serde_json::from_slice(&accepted(response, "creating")?.body)?;
        let id = created["Id"].as_str().ok_or_else(|| LabError::new("the engine gave no id"))?.to_owned();
        accepted(self.call("POST", &format!("/containers/{id}/start"), None)?, "starting")?;
        Ok(id)
    }

    /// Sends a signal to a container's first process.
    ///
    /// # Errors
    /// When the engine fails.
    pub fn signal(&self, id: &str, signal: &str) -> LabResult<()> {
        let path = format!("/containers/{id}/kill?signal={signal}");
        accepted(self.call("POST", &path, None)?, "signalling").map(|_| ())
    }

    /// The response to a GET as it came, for a caller that has a type for it.
    ///
    /// # Errors
    /// When the engine fails or times out.
    pub fn get(&self, path: &str) -> LabResult<Vec<u8>> {
        Ok(accepted(self.call("GET", path, None)?, path)?.body)
    }

    /// Asks the engine anything of its API. Null for an answer without a body.
    ///
    /// # Errors
    /// When the engine fails or times out.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>, within: Duration) -> LabResult<Value> {
        let response = accepted(call(&self.socket(), method, path, body, within)?, path)?;
        Ok(if response.body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&response.body).unwrap_or(Value::Null)
        })
    }

    /// Removes all containers that carry `label` (`name` or `name=value`), running or not.
    ///
    /// # Errors
    /// When the engine fails.
    pub fn remove_containers(&self, label: &str) -> LabResult<()> {
        let mut containers = self.all_containers(label)?;
        // Podman keeps a sandbox while another container has its namespaces.
        containers.sort_by_key(Container::is_sandbox);
        for container in containers {
            let response = self.call("DELETE", &format!("/containers/{}?force=1&v=1", container.id), None)?;
            // A container already being removed counts as gone.
            ensure(response.status < 300 || [404, 409].contains(&response.status), || {
                format!("removing: {}", response.text())
            })?;
        }
        Ok(())
    }

    /// Asks the engine to end, as the service manager does, and waits for that. Its containers end before it.
    ///
    /// # Errors
    /// When it does not end in time.
    pub fn stop(&mut self) -> LabResult<()> {
        self.process.signal(Signal::SIGTERM);
        let check = || self.process.ended()?.ok_or_else(|| LabError::new("it still runs"));
        eventually("the engine's end", STOP, check).map(|_| ())
    }

    /// Ends the engine and everything it runs at once, as a power cut would.
    pub fn kill9(&mut self) {
        self.process.kill9();
    }

    /// The last lines that the engine logged.
    pub fn log_end(&self) -> String {
        let log = std::fs::read_to_string(self.directory.join("engine.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(8)..].join("\n")
    }

    fn call(&self, method: &str, path: &str, body: Option<&Value>) -> io::Result<Response> {
        call(&self.socket(), method, path, body, RESPONSE)
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if !self.stands {
            self.kill9();
        }
    }
}

/// The file beside an engine's socket that names its `cgroup-parent`, from its next start on.
pub const CGROUP_PARENT_FILE: &str = "cgroup-parent";

fn command(netns: &Netns, directory: &Path) -> LabResult<Command> {
    if directory.join("podman").exists() {
        let mut command = netns.command("sh");
        command.arg(directory.join("podman")).arg(directory);
        return Ok(command);
    }
    let config = directory.join("daemon.json");
    let has_snapshotter = std::env::var_os("SKEIN_CONTAINERD_STORE").is_some();
    std::fs::write(&config, if has_snapshotter { r#"{"features":{"containerd-snapshotter":true}}"# } else { "{}" })?;
    if directory.join("settings.json").exists() {
        std::fs::copy(directory.join("settings.json"), &config)?;
    }
    let mut command = netns.command("dockerd");
    command.arg("--config-file").arg(&config);
    for (flag, name) in [("--data-root", "data"), ("--exec-root", "exec"), ("--pidfile", "engine.pid")] {
        command.arg(flag).arg(directory.join(name));
    }
    if let Ok(parent) = std::fs::read_to_string(directory.join(CGROUP_PARENT_FILE)) {
        command.arg("--cgroup-parent").arg(parent);
    }
    command.arg("--host").arg(format!("unix://{}", socket(directory).display()));
    Ok(command)
}

/// Removes the engine state that a reboot would clear on the host in `directory`: sockets, pid files and container
/// runtime state. Stale pids might name other processes.
pub fn empty_runtime_directory(directory: &Path) {
    for file in [directory.join("engine.pid"), socket(directory)] {
        // It may not exist.
        let _ = std::fs::remove_file(file);
    }
    let _ = crate::leftovers::remove_files(&directory.join("exec"));
}

/// Ends the engines of all hosts of the lab in `directory`, their containers first, as far as that goes in peace. The
/// engines are found by their sockets, so that it works for a lab whose test is dead.
pub fn stop_gently(directory: &Path) {
    std::thread::scope(|scope| {
        for host in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            scope.spawn(move || stop_engine(&host.path()));
        }
    });
}

/// The control groups of all containers that the lab's engines ever made and have not removed.
pub fn control_groups(directory: &Path) -> Vec<PathBuf> {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names = Vec::new();
    for host in entries(directory) {
        for (dir, prefix) in [("data/containers", "docker/"), ("data/overlay-containers", "libpod_parent/libpod-")] {
            names.extend(entries(&host.path().join(dir)).map(|id| format!("{prefix}{}", id.file_name().display())));
        }
    }
    let groups =
        entries(Path::new("/sys/fs/cgroup")).flat_map(|root| names.iter().map(move |name| root.path().join(name)));
    groups.filter(|group| group.is_dir()).collect()
}

fn stop_engine(host: &Path) {
    let socket = socket(host);
    if !socket.exists() {
        return;
    }
    let containers = list(&socket, "").unwrap_or_default();
    let has_processes = |container: &&Container| container.is_running() || container.is_paused();
    for group in Vec::from_iter(containers.iter().filter(has_processes)).chunks(KILLED_AT_ONCE) {
        std::thread::scope(|scope| {
            for container in group {
                scope.spawn(|| call(&socket, "POST", &format!("/containers/{}/kill", container.id), None, PEACE));
            }
        });
    }
    let pid = std::fs::read_to_string(host.join("engine.pid")).ok().and_then(|text| text.trim().parse().ok());
    let Some(pid) = pid.map(Pid::from_raw) else { return };
    // The pid may have been reused, so check that its command line names this directory.
    let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if !command.contains(&*host.to_string_lossy()) || kill(pid, Signal::SIGTERM).is_err() {
        return;
    }
    let gone = || ensure(!socket.exists(), || "it is still there".to_owned());
    let _ = eventually("the engine's end", PEACE, gone);
}

fn list(socket: &Path, label: &str) -> LabResult<Vec<Container>> {
    let filters = if label.is_empty() { json!({}) } else { json!({"label": [label]}) };
    let path = format!("/containers/json?all=1&filters={}", encode(&filters.to_string()));
    let response = accepted(call(socket, "GET", &path, None, RESPONSE)?, "listing containers")?;
    let listed: Vec<Value> = serde_json::from_slice(&response.body)?;
    Ok(listed.iter().map(container).collect())
}

fn container(listed: &Value) -> Container {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let labels = listed["Labels"].as_object().into_iter().flatten();
    Container {
        id: text(&listed["Id"]),
        name: text(&listed["Names"][0]).trim_start_matches('/').to_owned(),
        state: text(&listed["State"]),
        image: text(&listed["Image"]).trim_start_matches("docker.io/library/").to_owned(),
        labels: labels.map(|(key, value)| (key.clone(), text(value))).collect(),
    }
}

fn call(socket: &Path, method: &str, path: &str, body: Option<&Value>, within: Duration) -> io::Result<Response> {
    let body = body.map(Value::to_string).unwrap_or_default();
    let headers = [("Content-Type", "application/json")];
    let headers = if body.is_empty() { &headers[..0] } else { &headers[..] };
    Connection::unix(socket)?.call(&Request { method, path, headers, body: body.as_bytes() }, within)
}

fn accepted(response: Response, description: &str) -> LabResult<Response> {
    ensure(response.status < 300, || {
        format!("{description}: the engine says {}: {}", response.status, response.text().trim())
    })?;
    Ok(response)
}

fn socket(directory: &Path) -> PathBuf {
    directory.join("docker.sock")
}

/// Where it is written down which process a host's engine is.
fn noted(directory: &Path) -> PathBuf {
    directory.join("engine.process")
}
