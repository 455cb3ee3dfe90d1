//! `compose exec` and `compose run`: a command that is connected to this terminal.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use http_body_util::BodyExt as _;
use serde_json::Value;
use skein_compose::plan::{OneOff, Request, one_off};
use skein_compose::progress::{self, Stage};
use skein_compose::{Cluster, Project, path_of};
use tokio::time::{Instant, sleep};

use super::steps::{self, ASK_EVERY};
use super::up::{self, INTERRUPTED, STANDSTILL_LIMIT, Shown};
use super::{logs, note};
use crate::args::compose::{ExecFlags, Invocation, RunFlags};
use crate::client::{Client, ClientError, encode};
use crate::failure::{FAILED, Failure};
use crate::screen::{print, unread};
use crate::verbs::exec::converse;
use crate::verbs::status;

/// How long after its output has ended a pod may take to report its exit code.
const REPORT_LIMIT: Duration = Duration::from_secs(30);

fn has_tty(invocation: &Invocation) -> bool {
    !invocation.no_tty && io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// `--env`. A name alone has this shell's value, if there is one.
fn variables(invocation: &Invocation) -> Vec<(String, String)> {
    let variable = |entry: &String| match entry.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => std::env::var(entry).ok().map(|value| (entry.clone(), value)),
    };
    invocation.env.iter().filter_map(variable).collect()
}

/// Runs `exec`.
pub(super) async fn exec(client: &Client, cluster: &Cluster, flags: &ExecFlags) -> Result<(), Failure> {
    let invocation = &flags.invocation;
    let (named, words) = invocation.words.split_at(1);
    let service = &named[0];
    if words.is_empty() {
        return Err(
            Failure::usage("exec needs a command").next(format!("for a shell: skein compose exec {service} sh"))
        );
    }
    let services = progress::services(cluster, named)?;
    let containers = services.iter().flat_map(|service| &service.containers);
    let mut running = containers.filter(|one| matches!(one.state, Stage::Started | Stage::Running));
    let Some(container) = running.nth(flags.index.saturating_sub(1)) else {
        return Err(
            Failure::new(format!("{service} has no running container {}", flags.index)).next("see: skein compose ps")
        );
    };
    let (namespace, pod) = (encode(&cluster.namespace), encode(&container.name));
    let mut path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/exec?container={}", encode(&container.container));
    path.extend(words.iter().map(|word| format!("&command={}", encode(word))));
    path.extend(variables(invocation).iter().map(|(name, value)| format!("&env={}%3D{}", encode(name), encode(value))));
    path.extend(invocation.user.iter().map(|user| format!("&user={}", encode(user))));
    path.extend(invocation.workdir.iter().map(|folder| format!("&workdir={}", encode(folder))));
    let (stdin, tty) = (!flags.detach, has_tty(invocation) && !flags.detach);
    path.push_str(&format!("&stdin={stdin}&stdout=true&stderr={}&tty={tty}&detach={}", !tty, flags.detach));
    let session = Box::pin(client.exec(&path)).await?;
    Box::pin(converse(session, stdin, tty)).await
}

/// Runs `run`.
pub(super) async fn run(client: &Client, project: &Project, flags: &RunFlags, shown: Shown) -> Result<(), Failure> {
    let invocation = &flags.invocation;
    let (named, command) = invocation.words.split_at(1);
    let machine = up::machine(client, &status::read(client).await?);
    let request = Request { services: named.to_vec(), is_for_run: true, ..up::request(machine)? };
    let how = OneOff {
        service: named[0].clone(),
        command: command.to_vec(),
        entrypoint: flags.entrypoint.clone(),
        variables: variables(invocation),
        user: invocation.user.clone(),
        workdir: invocation.workdir.clone(),
        no_deps: flags.deploying.no_deps,
        tty: has_tty(invocation) && !flags.detach,
        stdin: !flags.detach,
        random: request.random.clone(),
    };
    let (mut cluster, planned) = Box::pin(up::deploy(client, project, &flags.deploying, request)).await?;
    let pod = one_off(&planned.translation, &how)?;
    if !planned.services.is_empty() {
        up::wait(client, &mut cluster, &planned.services, false, None, shown).await?;
    }
    client.apply(&path_of(&pod), &pod, false).await?;
    let name = pod["metadata"]["name"].as_str().unwrap_or("");
    if flags.detach {
        return print(&format!("{name}\n"));
    }
    let outcome = tokio::select! {
        outcome = Box::pin(attend(client, &pod, &how)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(Failure::exit(INTERRUPTED)),
    };
    if flags.rm || outcome == Err(Failure::exit(INTERRUPTED)) {
        steps::delete(client, &pod).await?;
    } else {
        note(format!("The pod {name} stays until skein compose down; --rm deletes it at once."));
    }
    outcome
}

/// Connects to a pod until it ends, and fails with its exit code.
async fn attend(client: &Client, pod: &Value, how: &OneOff) -> Result<(), Failure> {
    steps::await_start(client, pod, &how.service, STANDSTILL_LIMIT).await?;
    let (path, own) = (path_of(pod), progress::container(pod, &how.service));
    let log = logs::path(pod["metadata"]["namespace"].as_str().unwrap_or(""), &own.name, &own.container);
    let attach = format!("{path}/attach?container={}&stdin=true&stdout={tty}&tty={tty}", own.container, tty = how.tty);
    // A short command has ended before anything can attach, so its log stands in for what it has printed.
    let session = Box::pin(client.exec(&attach)).await;
    let input = async move { Box::pin(converse(session?, true, how.tty)).await };
    if how.tty {
        copy(client, &log).await?;
        let outcome = input.await;
        return exit_code(client, &path, &how.service, outcome).await;
    }
    let following = format!("{log}&follow=true");
    let mut output = Box::pin(copy(client, &following));
    tokio::select! {
        outcome = &mut output => {
            outcome?;
            exit_code(client, &path, &how.service, Ok(())).await
        }
        outcome = Box::pin(input) => {
            // Without its input a command may wait for ever, and so would its log.
            if outcome.is_err() {
                ended(client, &path, &how.service).await?.map_or(outcome, |_| Ok(()))?;
            }
            output.await?;
            exit_code(client, &path, &how.service, Ok(())).await
        }
    }
}

async fn copy(client: &Client, log: &str) -> Result<(), Failure> {
    let mut body = client.stream(log).await?;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ClientError::Broken(error.to_string()))?;
        if let Some(bytes) = frame.data_ref() {
            io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()).map_err(unread)?;
        }
    }
    Ok(())
}

/// A pod's exit code, if it reports one soon.
async fn ended(client: &Client, path: &str, service: &str) -> Result<Option<u8>, Failure> {
    let begun = Instant::now();
    while begun.elapsed() < REPORT_LIMIT {
        let container = progress::container(&client.get(path).await?, service);
        if container.exit_code.is_some() || container.state == Stage::Failed {
            return Ok(container.exit_code.or(Some(FAILED)));
        }
        sleep(ASK_EVERY).await;
    }
    Ok(None)
}

/// `connection` is how the connection to the pod has ended, which matters only if the pod has not.
async fn exit_code(client: &Client, path: &str, service: &str, connection: Result<(), Failure>) -> Result<(), Failure> {
    match ended(client, path, service).await? {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::exit(code)),
        None => connection.and(Err(Failure::new("the connection to the command has ended before it"))),
    }
}
