//! Runs a command, shell or log viewer on a host of a persistent lab. They replace this process, so they own the
//! terminal, signals and exit code.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::{PersistentLab, Runtime};
use crate::cluster::kubeconfig_path;
use crate::daemon;
use crate::failure::{LabError, LabResult};

/// Which log of a host is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Log {
    Daemon,
    Engine,
}

impl PersistentLab {
    /// Becomes `command`, run on a host.
    ///
    /// # Errors
    /// When there is no such host or the program cannot be run.
    pub fn exec(&self, number: usize, command: &[OsString]) -> LabResult<()> {
        become_program(&mut self.on_host(number, command)?)
    }

    /// A command that runs on a host, with that host's cluster and engine in its environment.
    pub(crate) fn on_host(&self, number: usize, command: &[OsString]) -> LabResult<Command> {
        let host = self.host(number)?;
        let (program, arguments) = command.split_first().ok_or_else(|| {
            LabError::new(format!("there is no command; as in {}", self.command("exec 1 -- kubectl get nodes")))
        })?;
        let mut on_host = host.netns.command(program);
        let var_log = daemon::var_log(&host.directory);
        // Only such a command gets mounts of its own, since what it mounts is then lost to the host.
        if command.iter().any(|word| word.to_string_lossy().contains("/var/log")) {
            std::fs::create_dir_all(&var_log)?;
            on_host = host.netns.command("unshare");
            on_host
                .args(["--mount", "sh", "-c", r#"mount --bind "$0" /var/log && exec "$@""#])
                .arg(&var_log)
                .arg(program);
        }
        on_host.env(daemon::VAR_LOG_VARIABLE, var_log);
        on_host.args(arguments).env("KUBECONFIG", kubeconfig_path(self.cluster.lab(), number));
        on_host.env("SKEIN_DATA_DIR", host.directory.join("skein")).env("SKEIN_LAB_HOST", &host.name);
        if let Ok(engine) = host.engine() {
            on_host.env("DOCKER_HOST", engine.url());
        }
        // `skein` on a host is the one that runs there.
        let path = std::env::var_os("PATH").unwrap_or_default();
        let own = self.record.skein.parent().map(ToOwned::to_owned);
        let path = std::env::join_paths(own.into_iter().chain(std::env::split_paths(&path)))?;
        on_host.env("PATH", path);
        Ok(on_host)
    }

    /// Becomes a shell on a host.
    ///
    /// # Errors
    /// As [`PersistentLab::exec`].
    pub fn shell(&self, number: usize) -> LabResult<()> {
        let prompt = format!("PS1=h{number}# ");
        let words = ["env", prompt.as_str(), "sh", "-i"];
        self.exec(number, &words.map(OsString::from))
    }

    /// Replaces this process with a log viewer: the last `lines` of a host's log, and new ones if `follow`.
    ///
    /// # Errors
    /// When there is no such host or no such log.
    pub fn logs(&self, number: usize, log: Log, lines: u32, follow: bool) -> LabResult<()> {
        let host = self.host(number)?;
        let file = match (log, self.record.runtime) {
            (Log::Daemon, _) => host.directory.join("skein.log"),
            (Log::Engine, Runtime::Docker) => host.directory.join("engine.log"),
            (Log::Engine, Runtime::Process) => {
                return Err(LabError::new("this lab has no engines; its containers are plain processes"));
            }
        };
        let mut tail = Command::new("tail");
        tail.args(["-n", &lines.to_string()]).args(follow.then_some("-F")).arg(file);
        become_program(&mut tail)
    }
}

fn become_program(command: &mut Command) -> LabResult<()> {
    let error = command.exec();
    Err(LabError::new(format!("{}: {error}", command.get_program().to_string_lossy())))
}
