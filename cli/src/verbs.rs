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

mod cluster;
mod daemon;
mod get;
mod invite;
mod join;
mod seal;

/// How long the daemon's background tasks may take to finish.
const END_LIMIT: Duration = Duration::from_secs(3);

/// Runs the requested verb.
///
/// # Errors
/// What is wrong, and what to do next.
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
        Verb::Invite(flags) => alone(invite::invite(client()?, flags)),
        Verb::Leave { yes } => alone(cluster::leave(client()?, yes)),
        Verb::Remove(flags) => alone(cluster::remove(client()?, &flags)),
        Verb::Rotate { grace } => alone(cluster::rotate(client()?, grace)),
        Verb::Seal(flags) => seal::change(flags, &settings::data_dir(data_dir.clone())?),
        Verb::Token(verb) => alone(cluster::token(client()?, verb)),
        Verb::Kubeconfig(flags) => alone(cluster::kubeconfig(client()?, flags)),
        Verb::Revoke { user } => alone(cluster::revoke(client()?, &user)),
        Verb::Peers => alone(cluster::peers(client()?)),
        Verb::Leader => alone(cluster::leader(client()?)),
        Verb::Why(flags) => alone(cluster::why(client()?, flags)),
        Verb::Get(flags) => alone(get::get(client()?, flags)),
        Verb::Demo(flags) => alone(demo::run(flags)),
        Verb::Serve(flags) => alone(demo::page::serve(flags)),
    }
}

fn up(flags: crate::args::DaemonFlags, data_dir: Option<PathBuf>, join: Option<join::Joining>) -> Result<(), Failure> {
    let settings = settings::resolve(flags, settings::data_dir(data_dir)?)?;
    let runtime = started(Builder::new_multi_thread())?;
    let result = runtime.block_on(Box::pin(daemon::run(settings, join)));
    runtime.shutdown_timeout(END_LIMIT);
    result
}

/// Runs a future on a single-threaded runtime.
fn alone(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = started(Builder::new_current_thread())?;
    let result = runtime.block_on(work);
    // Nothing that is still read matters any more.
    runtime.shutdown_background();
    result
}

fn started(mut builder: Builder) -> Result<Runtime, Failure> {
    builder.enable_all().build().map_err(|error| Failure::new(format!("cannot create threads or timers: {error}")))
}
