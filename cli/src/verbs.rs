//! Dispatches the verbs, and provides the data directory and an async runtime. The daemon itself is in skein-node.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use tokio::runtime::{Builder, Runtime};

use crate::args::look::Source;
use crate::args::service::ServiceVerb;
use crate::args::{Args, Verb, VolumeVerb};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::{demo, settings, ui};

mod backup;
mod ca;
mod cluster;
mod compose;
mod daemon;
mod doctor;
mod drill;
mod exec;
mod get;
mod history;
mod image;
mod invite;
mod join;
mod logs;
mod manual;
mod names;
mod notify;
mod passphrase;
mod pods;
mod restore;
mod seal;
mod service;
pub(crate) mod status;
mod sync;
mod top;
mod undo;
mod user;
mod volume;

/// How long the daemon's background tasks may take to finish.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// What people try, and kubectl does.
const KUBECTLS: [&str; 25] = [
    "annotate",
    "apply",
    "attach",
    "auth",
    "autoscale",
    "cordon",
    "cp",
    "create",
    "debug",
    "delete",
    "describe",
    "drain",
    "edit",
    "events",
    "explain",
    "expose",
    "label",
    "patch",
    "port-forward",
    "rollout",
    "run",
    "scale",
    "set",
    "taint",
    "uncordon",
];

/// Runs the requested verb.
///
/// # Errors
/// When the verb fails. The error says why and what to do next.
pub(crate) fn run(args: Args) -> Result<(), Failure> {
    let data_dir = args.data_dir;
    let client = || settings::data_dir(data_dir.clone()).map(|dir| Client::of(&dir));
    let of = |source: &Source| client::choose(source, data_dir.clone());
    match args.verb {
        Verb::Status(flags) => run_single_threaded(status::status(of(&flags.source)?, flags)),
        Verb::Ui(flags) => run_single_threaded(ui::run(of(&flags.source)?, flags)),
        Verb::Compose(flags) => run_single_threaded(Box::pin(compose::run(of(&flags.source), *flags))),
        Verb::Ps(flags) => run_single_threaded(status::ps(of(&flags.source)?, flags)),
        Verb::Logs(flags) => run_single_threaded(logs::logs(of(&flags.source)?, flags)),
        Verb::Exec(flags) => run_single_threaded(exec::exec(of(&flags.source)?, flags)),
        Verb::Drill(flags) => run_single_threaded(Box::pin(drill::run(of(&flags.source)?, flags))),
        Verb::Top(flags) => run_single_threaded(top::top(of(&flags.source)?, flags)),
        Verb::History(flags) => run_single_threaded(history::history(of(&flags.common.source)?, flags)),
        Verb::Blame(flags) => run_single_threaded(history::blame(of(&flags.common.source)?, flags)),
        Verb::Diff(flags) => run_single_threaded(history::diff(of(&flags.common.source)?, flags)),
        Verb::Undo(flags) => run_single_threaded(undo::run(of(&flags.common.source)?, flags)),
        Verb::Trash(flags) => run_single_threaded(history::trash(of(&flags.common.source)?, flags)),
        Verb::Doctor { peers } => run_single_threaded(doctor::run(peers, data_dir)),
        Verb::Service(ServiceVerb::Install(flags)) => run_daemon(service::install(*flags, data_dir)),
        Verb::Service(ServiceVerb::Uninstall(flags)) => run_daemon(service::uninstall(flags, data_dir)),
        Verb::Completion { shell } => manual::completion(shell),
        Verb::Manual { directory } => manual::pages(&directory),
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
        Verb::Ca { replace, source } => run_single_threaded(ca::run(of(&source)?, replace)),
        Verb::Seal(flags) => seal::change(flags, &settings::data_dir(data_dir.clone())?),
        Verb::Backup(flags) => run_single_threaded(Box::pin(backup::run(client()?, flags))),
        Verb::Restore(flags) => run_daemon(restore::run(flags, settings::data_dir(data_dir)?)),
        Verb::Volume(VolumeVerb::Ls(flags)) => run_single_threaded(volume::list(of(&flags.source)?, flags)),
        Verb::Volume(VolumeVerb::Convert(flags)) => {
            run_single_threaded(volume::convert::run(of(&flags.source)?, flags))
        }
        Verb::Volume(VolumeVerb::Check { claim, source }) => run_single_threaded(volume::check(of(&source)?, claim)),
        Verb::Volume(VolumeVerb::Salvage { claim, yes, source }) => {
            run_single_threaded(volume::salvage(of(&source)?, claim, yes))
        }
        Verb::Volume(VolumeVerb::Abandon { claim, source }) => {
            run_single_threaded(volume::abandon(of(&source)?, claim))
        }
        Verb::Image(verb) => run_single_threaded(Box::pin(image::run(of(verb.source())?, verb))),
        Verb::Notify(verb) => run_single_threaded(notify::run(client()?, verb)),
        Verb::Token(verb) => run_single_threaded(cluster::token(client()?, verb)),
        Verb::Kubeconfig(flags) => run_single_threaded(cluster::kubeconfig(client()?, flags)),
        Verb::User(verb) => run_single_threaded(user::run(verb, data_dir)),
        Verb::Revoke { user, source } => run_single_threaded(user::revoke(&user, &source, data_dir)),
        Verb::Peers(flags) => run_single_threaded(cluster::peers(of(&flags.source)?, flags.output)),
        Verb::Sync(flags) => run_single_threaded(sync::sync(of(&flags.source)?, flags)),
        Verb::Leader(source) => run_single_threaded(cluster::leader(of(&source)?)),
        Verb::Why(flags) => run_single_threaded(cluster::why(of(&flags.source)?, flags)),
        Verb::Get(flags) => run_single_threaded(get::get(of(&flags.source)?, flags)),
        Verb::Demo(flags) => run_single_threaded(demo::run(flags)),
        Verb::Serve(flags) => run_single_threaded(demo::page::serve(flags)),
    }
}

/// Points to kubectl, if the command line was refused for one of its verbs.
pub(crate) fn kubectls(error: &clap::Error) -> Option<Failure> {
    let ContextValue::String(verb) = error.get(ContextKind::InvalidSubcommand)? else { return None };
    let first = std::env::args_os().nth(1)?;
    if first == "volume" && ["rm", "remove", "delete"].contains(&verb.as_str()) {
        let next = "its data goes to the trash, and skein undo brings it back";
        return Some(Failure::usage("kubectl does that: kubectl delete pvc NAME -n NAMESPACE").next(next));
    }
    let next = "if kubectl does not know this cluster yet: sudo skein kubeconfig > skein.yaml; export KUBECONFIG=$PWD/skein.yaml";
    (first == **verb && KUBECTLS.contains(&verb.as_str()))
        .then(|| Failure::usage(format!("kubectl does that: kubectl {verb} ...")).next(next))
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
    let result = runtime.block_on(Box::pin(work));
    // Do not wait for pending blocking reads.
    runtime.shutdown_background();
    result
}

fn build_runtime(mut builder: Builder) -> Result<Runtime, Failure> {
    builder.enable_all().build().map_err(|error| Failure::new(format!("cannot create threads or timers: {error}")))
}
