//! `status` and `ps`: the daemon's view of the cluster, in the same words as the web page.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_web::status::{Level, State, Status, Workload};
use tokio::time::Instant;

use crate::args::look::{PsFlags, StatusFlags};
use crate::client::{Client, ClientError};
use crate::failure::{FAILED, Failure};
use crate::progress;
use crate::screen::{Screen, print, printable};
use crate::table::Table;

const ASK_EVERY: Duration = Duration::from_millis(500);
/// The most machines that a row of `ps` names; further ones are counted.
const MAX_MACHINES: usize = 5;

/// Reads the status.
///
/// # Errors
/// When the daemon is unreachable, or the user may not list pods.
pub(crate) async fn read(client: &Client) -> Result<Status, Failure> {
    match client.get("/skein/v1/status").await {
        Err(ClientError::Refused { code: 404, .. }) => Err(Failure::new("the server is an older skein, or none")
            .next("upgrade that node, or name another cluster with --kubeconfig")),
        answer => Ok(serde_json::from_value(answer?).map_err(ClientError::OtherVersion)?),
    }
}

/// Prints whether all is well.
///
/// # Errors
/// Also when it is not, or something still starts at the end of `--wait`.
pub(crate) async fn status(client: Client, flags: StatusFlags) -> Result<(), Failure> {
    let status = match flags.wait {
        Some(limit) => wait(&client, limit).await?,
        None => read(&client).await?,
    };
    match flags.output {
        Some(_) => print(&format!("{:#}\n", serde_json::json!(status)))?,
        None => Screen::stdout().print_lines(lines(&status).iter().map(|line| printable(line)))?,
    }
    let is_well = if flags.wait.is_some() { awaited(&status).is_none() } else { status.level == Level::Ok };
    if is_well { Ok(()) } else { Err(Failure::exit(FAILED)) }
}

async fn wait(client: &Client, limit: Duration) -> Result<Status, Failure> {
    let (begun, bar) = (Instant::now(), progress::bar());
    loop {
        let status = read(client).await?;
        let Some(what) = awaited(&status).filter(|_| begun.elapsed() < limit) else { return Ok(status) };
        let running = || status.workloads.iter().filter(|workload| workload.state != State::Done);
        bar.set_length(running().map(|workload| workload.wanted).sum());
        bar.set_position(running().map(|workload| workload.ready.min(workload.wanted)).sum());
        bar.set_message(printable(&what));
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// What `--wait` still waits for.
fn awaited(status: &Status) -> Option<String> {
    let trouble = status.troubles.first().map(|trouble| format!("{} {}", trouble.title, trouble.detail));
    trouble.or_else(|| busy(status).next())
}

fn busy(status: &Status) -> impl Iterator<Item = String> {
    let busy = status.workloads.iter().filter(|workload| workload.state == State::Busy);
    busy.map(|workload| {
        format!("{} is {}: {} of {} pods.", workload.about.name, workload.word, workload.ready, workload.wanted)
    })
}

fn lines(status: &Status) -> Vec<String> {
    let mut lines = vec![format!("{} {}", status.headline, status.summary)];
    lines.extend(busy(status));
    for trouble in &status.troubles {
        let level = if trouble.level == Level::Error { "error" } else { "warning" };
        lines.extend([String::new(), format!("{level}: {}", trouble.title)]);
        let command =
            Some(&trouble.command).filter(|command| !command.is_empty()).map(|command| format!("$ {command}"));
        let more = [trouble.detail.clone(), trouble.advice.clone()].into_iter().chain(command);
        lines.extend(more.filter(|text| !text.is_empty()).map(|text| format!("  {text}")));
    }
    lines
}

/// Lists workloads.
///
/// # Errors
/// As [`read`].
pub(crate) async fn ps(client: Client, flags: PsFlags) -> Result<(), Failure> {
    let mut workloads = read(&client).await?.workloads;
    workloads
        .retain(|workload| flags.namespace.as_ref().is_none_or(|namespace| *namespace == workload.about.namespace));
    if workloads.is_empty() {
        return print("nothing runs here yet; try: kubectl create deployment web --image=nginx\n");
    }
    let mut table = Table::new(&["NAMESPACE", "NAME", "KIND", "READY", "STATE", "MACHINES", "IMAGE"]);
    table.rows = workloads.into_iter().map(row).collect();
    Screen::stdout().print_lines(table.lines())
}

fn row(workload: Workload) -> Vec<String> {
    let machines: BTreeSet<&str> =
        workload.pods.iter().map(|pod| pod.machine.as_str()).filter(|name| !name.is_empty()).collect();
    let machines = match machines.len() {
        0 => "-".to_owned(),
        1..=MAX_MACHINES => Vec::from_iter(machines).join(","),
        many => format!("{many} machines"),
    };
    let Workload { about, ready, wanted, word, image, .. } = workload;
    vec![about.namespace, about.name, about.kind, format!("{ready}/{wanted}"), word, machines, image]
}
