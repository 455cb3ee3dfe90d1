//! One `skein` daemon on one host, and the command line against it. Knows the fixed command line and nothing of what the
//! daemon does.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::built;
use crate::failure::{LabError, LabResult, ensure};
use crate::lab::{Host, output};
use crate::netns::Netns;
use crate::process::{Process, log_end};
use crate::progress::print_detail;
use crate::wait::eventually;

/// How long a daemon may take from its start until it answers on its socket, on a machine that five of them share.
const READY: Duration = Duration::from_secs(30);
/// How long a daemon may take to end when it is asked to.
const END: Duration = Duration::from_secs(15);

/// Tells a daemon which directory stands for `/var/log`.
pub const VAR_LOG_VARIABLE: &str = "SKEIN_VAR_LOG";

/// The `/var/log` of the host whose files are in `directory`. Hosts share their mounts, so it cannot be at that path for them.
pub fn var_log(directory: &Path) -> PathBuf {
    // Docker makes its directory a mount of its own where mounts are not shared, and no hard link would lead out of that.
    directory.join("data/var-log")
}

/// A daemon; killed when dropped, unless it was let go.
pub struct Daemon {
    process: Process,
    start: StartOptions,
    stands: bool,
}

/// How to start a daemon: where, and with which flags.
#[derive(Clone)]
pub struct StartOptions {
    netns: Netns,
    directory: PathBuf,
    flags: Vec<String>,
    log: PathBuf,
    /// The `skein` under test if it is none.
    program: Option<PathBuf>,
}

impl StartOptions {
    /// A daemon named as its host, on the default ports, on the host's engine if it has one and on processes if not.
    pub fn on(host: &Host) -> Self {
        let directory = host.directory.join("skein");
        let mut flags = vec![
            format!("--data-dir={}", directory.display()),
            format!("--listen={}", host.peer_socket()),
            format!("--api={}", host.api_socket()),
            format!("--name={}", host.name),
        ];
        match host.engine() {
            Ok(engine) => flags.extend(["--runtime=docker".to_owned(), format!("--docker-host={}", engine.url())]),
            Err(_) => flags.push("--runtime=process".to_owned()),
        }
        Self { netns: host.netns.clone(), directory, flags, log: host.directory.join("skein.log"), program: None }
    }

    /// The same, listening on all addresses as a daemon does by default.
    pub fn on_all_addresses(host: &Host) -> Self {
        Self::on(host).without("listen").without("api")
    }

    /// The same with a flag that takes no value.
    #[must_use]
    pub fn with_switch(mut self, flag: &str) -> Self {
        self.flags.push(format!("--{flag}"));
        self
    }

    /// The same with another value for `flag`, or with the flag when it was not there.
    #[must_use]
    pub fn with(self, flag: &str, value: impl std::fmt::Display) -> Self {
        let mut this = self.without(flag);
        this.flags.push(format!("--{flag}={value}"));
        this
    }

    /// The same with a data directory of its own, which also gets a log of its own.
    #[must_use]
    pub fn in_directory(self, directory: &Path) -> Self {
        let mut this = self.with("data-dir", directory.display());
        this.directory = directory.to_owned();
        this.log = directory.with_extension("log");
        this
    }

    /// The same with the node's name of another start, since a node rejects a new one.
    #[must_use]
    pub fn named_as(self, other: &StartOptions) -> Self {
        let mut this = self.without("name");
        this.flags.extend(other.flags.iter().filter(|flag| flag.starts_with("--name=")).cloned());
        this
    }

    /// The same without a flag.
    #[must_use]
    pub fn without(mut self, flag: &str) -> Self {
        let name = format!("--{flag}=");
        self.flags.retain(|existing| !existing.starts_with(&name));
        self
    }

    /// The same with another `skein` than the one under test, such as an earlier release.
    #[must_use]
    pub fn for_program(mut self, program: &Path) -> Self {
        self.program = Some(program.to_owned());
        self
    }

    /// The same as the user `nobody`, with a copy of the program and a directory that this user can reach.
    ///
    /// # Errors
    /// When the files cannot be made.
    pub fn as_nobody(self) -> LabResult<Self> {
        use std::os::unix::fs::PermissionsExt as _;
        let home = self.directory.parent().ok_or_else(|| LabError::new("a data directory has a parent"))?.to_owned();
        let (copy, wrapper) = (home.join("program"), home.join("as-nobody"));
        std::fs::copy(self.program()?, &copy)?;
        std::fs::write(
            &wrapper,
            format!("#!/bin/sh\nexec setpriv --reuid 65534 --regid 65534 --clear-groups {} \"$@\"\n", copy.display()),
        )?;
        for path in [&wrapper, &home].into_iter().map(PathBuf::as_path).chain(home.parent()) {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?;
        }
        crate::netns::run(std::process::Command::new("chown").args(["-R", "65534:65534"]).arg(&home))?;
        Ok(self.for_program(&wrapper))
    }

    fn program(&self) -> LabResult<&Path> {
        match &self.program {
            Some(program) => Ok(program.as_path()),
            None => binary(),
        }
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Creates a cluster, or goes on with the one in the data directory. Does not wait.
    ///
    /// # Errors
    /// When there is no binary.
    pub fn up(&self) -> LabResult<Daemon> {
        self.spawn(&["up"])
    }

    /// Joins with a token. Does not wait.
    ///
    /// # Errors
    /// When there is no binary.
    pub fn join(&self, token: &str) -> LabResult<Daemon> {
        self.spawn(&["join", token])
    }

    /// Runs a daemon that is expected to refuse to start, and returns its output and its exit code.
    ///
    /// # Errors
    /// When it still runs after the time in which daemons get ready; it is killed then.
    pub fn rejected(&self, verb: &[&str]) -> LabResult<(i32, String)> {
        let _ = std::fs::remove_file(&self.log);
        let mut daemon = self.spawn(verb)?;
        let check = || daemon.process.ended()?.ok_or_else(|| LabError::new("it still runs"));
        let (end, _) = eventually(&format!("the end of `skein {}`", verb.join(" ")), READY, check)?;
        Ok((end.code(), std::fs::read_to_string(&self.log).unwrap_or_default()))
    }

    /// Runs the command line against this data directory, to its end.
    ///
    /// # Errors
    /// When there is no binary.
    pub fn skein(&self, arguments: &[&str]) -> LabResult<Output> {
        let mut command = self.netns.command(self.program()?);
        output(command.arg("--data-dir").arg(&self.directory).args(arguments).stdin(Stdio::null()))
    }

    /// As [`StartOptions::skein`], for a command that must succeed; returns its stdout without the last newline.
    ///
    /// # Errors
    /// On a non-zero exit, with its output.
    pub fn skein_output(&self, arguments: &[&str]) -> LabResult<String> {
        let output = self.skein(arguments)?;
        let printed = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        ensure(output.status.success(), || {
            let error = String::from_utf8_lossy(&output.stderr);
            format!("skein {}: {}: {} {}", arguments.join(" "), output.status, printed, error.trim())
        })?;
        Ok(printed)
    }

    /// Spawns the CLI against this data directory, with streamed output.
    ///
    /// # Errors
    /// When there is no binary.
    pub fn begin(&self, arguments: &[&str]) -> LabResult<Child> {
        let mut command = self.netns.command(self.program()?);
        command.arg("--data-dir").arg(&self.directory).args(arguments);
        Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    fn spawn(&self, verb: &[&str]) -> LabResult<Daemon> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = self.netns.command(self.program()?);
        command.args(verb).args(&self.flags).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Ctrl-C should reach only the process that owns the lab.
        command.process_group(0);
        command.env(VAR_LOG_VARIABLE, var_log(self.log.parent().unwrap_or(&self.directory)));
        let process = command.env("HOME", self.directory.parent().unwrap_or(&self.directory)).spawn()?;
        let process = Process::from_child(process);
        process.note(&self.log.with_extension("process"))?;
        Ok(Daemon { process, start: self.clone(), stands: false })
    }

    /// The daemon that an earlier program started like this and let go, running or not; `None` when there was none.
    pub fn find(&self) -> Option<Daemon> {
        let process = Process::noted(&self.log.with_extension("process"))?;
        Some(Daemon { process, start: self.clone(), stands: true })
    }
}

impl Daemon {
    /// How it was started.
    pub fn start(&self) -> &StartOptions {
        &self.start
    }

    pub fn pid(&self) -> Pid {
        self.process.pid()
    }

    /// Waits until it answers the command line and knows a leader.
    ///
    /// # Errors
    /// When it ended, or does not answer in time: the end of its log.
    pub fn wait_ready(&mut self) -> LabResult<Duration> {
        let begun = Instant::now();
        let reason = loop {
            // Asked first, so that an answer of somebody else's daemon is never taken for this one's.
            if let Some(end) = self.process.ended()? {
                break format!("it ended with {end}");
            }
            match self.start.skein_output(&["leader"]) {
                Ok(_) => return Ok(begun.elapsed()),
                Err(failure) if begun.elapsed() >= READY => break format!("it does not answer: {failure}"),
                Err(_) => std::thread::sleep(Duration::from_millis(50)),
            }
        };
        Err(LabError::new(format!("{}: {reason}; the end of its log:\n{}", self.start.log.display(), self.log_end(15))))
    }

    /// Whether its process still runs.
    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Ends it as a crash would.
    pub fn kill9(&mut self) {
        self.process.kill9();
    }

    /// Asks it to end and waits for that.
    ///
    /// # Errors
    /// When it does not end in time.
    pub fn stop(&mut self) -> LabResult<()> {
        self.end_by(Signal::SIGTERM)
    }

    /// The same with the announcement that it will be started again.
    ///
    /// # Errors
    /// When it does not end in time.
    pub fn stop_to_restart(&mut self) -> LabResult<()> {
        self.end_by(Signal::SIGUSR2)
    }

    fn end_by(&mut self, signal: Signal) -> LabResult<()> {
        self.process.signal(signal);
        let check = || self.process.ended()?.ok_or_else(|| LabError::new("it still runs"));
        eventually("the daemon's end", END, check).map(|_| ())
    }

    /// Announces the shutdown of its machine. Does not wait.
    pub fn announce_shutdown(&mut self) {
        self.process.signal(Signal::SIGUSR1);
    }

    /// Starts it again, as it was started the first time or with what has changed since. Does not wait.
    ///
    /// # Errors
    /// When there is no binary.
    pub fn start_again(&mut self, start: &StartOptions) -> LabResult<()> {
        let stands = self.stands;
        *self = start.up()?;
        self.stands = stands;
        Ok(())
    }

    /// From now on it stays when this is dropped.
    pub fn detach(&mut self) {
        self.stands = true;
    }

    /// Its last `lines` of log.
    pub fn log_end(&self, lines: usize) -> String {
        log_end(&self.start.log, lines)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if !self.stands {
            self.kill9();
        }
    }
}

static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();

/// Makes `path` the `skein` under test, overriding the environment.
///
/// # Errors
/// When it is no file.
pub fn use_binary(path: &Path) -> LabResult<()> {
    ensure(path.is_file(), || format!("{} is no file; name a skein that is built", path.display()))?;
    let path = std::fs::canonicalize(path)?;
    // The first call wins.
    let _ = BINARY.set(Ok(path));
    Ok(())
}

/// The `skein` under test: what `SKEIN_BIN` names, or else the one in the target directory that this test was built
/// into, built again if need be. Prints once which one it is.
///
/// # Errors
/// When it cannot be built.
pub fn binary() -> LabResult<&'static Path> {
    let found = BINARY.get_or_init(|| {
        let path = built::program("SKEIN_BIN", "skein").map_err(|failure| failure.to_string())?;
        print_detail(&format!("   the skein under test is {}", path.display()));
        Ok(path)
    });
    found.as_deref().map_err(|text| LabError::new(text.clone()))
}

/// The build that breaks a rule if its environment names one: what `SKEIN_INJECTED_BIN` names, or else one built beside [`binary`].
///
/// # Errors
/// When it cannot be built.
pub fn injected_binary() -> LabResult<&'static Path> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let build = || built::program("SKEIN_INJECTED_BIN", "skein-injected");
    let built = BUILT.get_or_init(|| build().map_err(|failure| failure.to_string()));
    built.as_deref().map_err(|text| LabError::new(text.clone()))
}
