//! Dispatches the verbs, and provides the data directory and an async runtime. The daemon itself is in skein-node.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::args::{Args, Verb};
use crate::client::Client;
use crate::demo;
use crate::failure::Failure;
use crate::settings;

mod backup;
mod cluster;
mod daemon;
mod get;
mod invite;
mod join;
mod passphrase;
mod restore;
mod seal;

/// How long the daemon's background tasks may take to finish.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the requested verb.
///
/// # Errors
/// When the verb fails. The error says why and what to do next.
pub(crate) fn run(args: Args) -> Result<(), Failure> {
    let data_dir = args.data_dir;
    let client = || settings::data_dir(data_dir.clone()).map(|dir| Client::of(&dir));
    match args.verb {
        Verb::Up(flags) => up(flags, data_dir, None),
        Verb::Join(mut flags) => {
            let daemon = std::mem::take(&mut flags.daemon);
            let joining = join::Joining::of(flags)?;
            up(daemon, data_dir, Some(joining))
        }
        Verb::Invite(flags) => run_single_threaded(invite::invite(client()?, flags)),
        Verb::Leave { yes } => run_single_threaded(cluster::leave(client()?, yes)),
        Verb::Remove(flags) => run_single_threaded(cluster::remove(client()?, &flags)),
        Verb::Rotate { grace } => run_single_threaded(cluster::rotate(client()?, grace)),
        Verb::Seal(flags) => seal::change(flags, &settings::data_dir(data_dir.clone())?),
        Verb::Backup(flags) => run_single_threaded(Box::pin(backup::run(client()?, flags))),
        Verb::Restore(flags) => run_daemon(restore::run(flags, settings::data_dir(data_dir)?)),
        Verb::Token(verb) => run_single_threaded(cluster::token(client()?, verb)),
        Verb::Kubeconfig(flags) => run_single_threaded(cluster::kubeconfig(client()?, flags)),
        Verb::Revoke { user } => run_single_threaded(cluster::revoke(client()?, &user)),
        Verb::Peers => run_single_threaded(cluster::peers(client()?)),
        Verb::Leader => run_single_threaded(cluster::leader(client()?)),
        Verb::Why(flags) => run_single_threaded(cluster::why(client()?, flags)),
        Verb::Get(flags) => run_single_threaded(get::get(client()?, flags)),
        Verb::Demo(flags) => run_single_threaded(demo::run(flags)),
        Verb::Serve(flags) => run_single_threaded(demo::page::serve(flags)),
    }
}

fn up(flags: crate::args::DaemonFlags, data_dir: Option<PathBuf>, join: Option<join::Joining>) -> Result<(), Failure> {
    let settings = settings::resolve(flags, settings::data_dir(data_dir)?)?;
    run_daemon(daemon::run(settings, join))
}

/// Runs a future that may become the daemon.
fn run_daemon(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = build_runtime(Builder::new_multi_thread())?;
    let result = runtime.block_on(Box::pin(work));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

/// Runs a future on a single-threaded runtime.
fn run_single_threaded(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = build_runtime(Builder::new_current_thread())?;
    let result = runtime.block_on(work);
    // Do not wait for pending blocking reads.
    runtime.shutdown_background();
    result
}

fn build_runtime(mut builder: Builder) -> Result<Runtime, Failure> {
    builder.enable_all().build().map_err(|error| Failure::new(format!("cannot create threads or timers: {error}")))
}
