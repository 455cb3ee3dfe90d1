//! The commands and flags of `skein-lab`, which is `lab` in a checkout.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use skein_lab::built::lab_name;
use skein_lab::failure::LabResult;
use skein_lab::fault::FaultCommand;
use skein_lab::lab::MAX_HOSTS;
use skein_lab::persistent::inside::Log;
use skein_lab::persistent::{self, PersistentLab, Runtime};
use skein_lab::run::{self, RunFlags};
use skein_lab::{daemon, watch};

/// Tests a Compose file under partitions, delays, crashes and power cuts, on this machine. Needs root.
#[derive(Parser)]
#[command(name = lab_name(), version, subcommand_required = true, arg_required_else_help = true)]
struct Args {
    /// Where the lab's files are [default: /tmp/skein-lab; for run, a new directory]
    #[arg(long, global = true, env = persistent::DIRECTORY_VARIABLE, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    verb: LabCommand,
}

#[derive(Subcommand)]
enum LabCommand {
    /// Deploy a Compose file in a new lab, cause faults, judge the outcome, and write a report
    ///
    /// The faults are drawn (--faults), read from a file (--replay), or caused by your check with the other commands. Without a check,
    /// the clients' history is judged. Exits with 0 if the run passed, 1 if it failed, 3 if that is unknown, and 125 if it could not
    /// take place; with a check, with the check's exit code.
    Run(Box<RunFlags>),
    #[command(flatten)]
    Fault(FaultCommand),
    /// Bring up hosts with a daemon each, all in one cluster, and leave them running
    Up {
        /// How many hosts
        #[arg(value_parser = clap::value_parser!(u8).range(1..=MAX_HOSTS as i64))]
        hosts: u8,
        /// What runs containers: a Docker engine on each host, or plain processes
        #[arg(long, value_enum, default_value = "docker")]
        runtime: RuntimeName,
        /// Copy this image from this machine's Docker to every host; may be repeated
        #[arg(long = "image", value_name = "IMAGE")]
        images: Vec<String>,
        /// The skein to run [default: what SKEIN_BIN names, else the installed one or that of this build]
        #[arg(long, value_name = "PATH")]
        skein: Option<PathBuf>,
    },
    /// Copy images from this machine's Docker to every host
    Load {
        /// Their names
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// Add a line to the timeline
    Note {
        /// The line
        text: String,
    },
    /// Show each host, its view of the cluster, and the faults in effect
    Status,
    /// Run a program on a host
    Exec {
        /// Which host
        host: usize,
        /// The program and its arguments, after --
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Open a shell on a host
    Shell {
        /// Which host
        host: usize,
    },
    /// Show the log of a host's daemon
    Logs {
        /// Which host
        host: usize,
        /// The engine's log instead
        #[arg(long)]
        engine: bool,
        /// How many of the last lines
        #[arg(short = 'n', long, default_value_t = 50)]
        lines: u32,
        /// Go on with what comes
        #[arg(short, long)]
        follow: bool,
    },
    /// Show the faults, the starts and exits of services, and what skein saw on each host
    Timeline,
    /// Take all of it away, also what a killed tool left behind
    Down,
    /// Be the watcher of a lab
    #[command(name = watch::VERB, hide = true)]
    Watch { settings: PathBuf },
}

#[derive(Clone, Copy, ValueEnum)]
enum RuntimeName {
    Docker,
    Process,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let failed = if matches!(args.verb, LabCommand::Run(_)) { run::NOT_RUN } else { 1 };
    let mut code = 0;
    match execute(args, &mut code) {
        Ok(output) => {
            // Nobody reads it any more, and all is done.
            let _ = std::io::stdout().write_all(output.as_bytes());
            ExitCode::from(code)
        }
        Err(failure) => {
            let _ = writeln!(std::io::stderr(), "{}: {failure}", lab_name());
            ExitCode::from(failed)
        }
    }
}

/// Returns what to print, and sets `code` to the exit code of a run.
fn execute(args: Args, code: &mut u8) -> LabResult<String> {
    let directory = args.dir.clone().unwrap_or_else(|| persistent::DIRECTORY.into());
    let open = || PersistentLab::open(&directory);
    match args.verb {
        LabCommand::Up { hosts, runtime, images, skein } => {
            skein.iter().try_for_each(|path| daemon::use_binary(path))?;
            let runtime = match runtime {
                RuntimeName::Docker => Runtime::Docker,
                RuntimeName::Process => Runtime::Process,
            };
            Ok(PersistentLab::up(&directory, hosts.into(), runtime, &images)?.how_to_use())
        }
        LabCommand::Run(flags) => {
            *code = run::execute(&flags, args.dir.as_deref())?;
            Ok(String::new())
        }
        LabCommand::Fault(command) => {
            let action = command.action()?;
            line(open()?.apply(&action))
        }
        LabCommand::Load { images } => line(open()?.load(&images)),
        LabCommand::Note { text } => nothing(open()?.timeline().note(&text)),
        LabCommand::Status => open()?.status(),
        LabCommand::Exec { host, command } => nothing(open()?.exec(host, &command)),
        LabCommand::Shell { host } => nothing(open()?.shell(host)),
        LabCommand::Logs { host, engine, lines, follow } => {
            let log = if engine { Log::Engine } else { Log::Daemon };
            nothing(open()?.logs(host, log, lines, follow))
        }
        LabCommand::Timeline => open()?.timeline().text(),
        LabCommand::Down if PersistentLab::down(&directory)? => {
            Ok(format!("nothing is left of the lab in {}\n", directory.display()))
        }
        LabCommand::Down => Ok(format!("there was no lab in {}\n", directory.display())),
        LabCommand::Watch { settings } => nothing(watch::run(&settings)),
    }
}

fn line(output: LabResult<String>) -> LabResult<String> {
    Ok(output? + "\n")
}

fn nothing(done: LabResult<()>) -> LabResult<String> {
    done.map(|()| String::new())
}
