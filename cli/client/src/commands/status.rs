//! `status` and `ps`: the daemon's view of the cluster, in the same words as the web page.

mod namespace;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use skein_status::{ClusterStatus, HealthState, Issue, PeerLocation, PodSummary, Severity, WorkloadStatus};
use tokio::time::Instant;

use crate::args::query::{PsFlags, StatusFlags};
use crate::client::{Client, ClientError, encode};
use crate::failure::{CommandError, FAILED};
use crate::printable::printable;
use crate::progress;
use crate::screen::{Screen, print, print_items};
use crate::table::Table;

const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// Without a terminal, after how long `--wait` first says what it waits for, and how often from then on.
const REPORT_AFTER: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The most effects that are listed below an issue; further ones are counted.
const MAX_EFFECTS: usize = 10;
/// The most machines that a row of `ps` names; further ones are counted.
const MAX_NODES: usize = 5;

/// Reads the status.
///
/// # Errors
/// When the daemon is unreachable, or the user may not list pods.
pub async fn read(client: &Client) -> Result<ClusterStatus, CommandError> {
    let status: ClusterStatus = crate::client::read(client.get("/skein/v1/status").await?)?;
    let mut nodes = Vec::from_iter(&status.nodes);
    nodes.sort_by_key(|node| !node.reachable);
    let addresses: Vec<SocketAddr> = nodes.iter().filter_map(|node| node.api.parse().ok()).collect();
    client.remember(&addresses);
    Ok(status)
}

/// Prints whether all is well.
///
/// # Errors
/// Also when it is not, or something still starts at the end of `--wait`.
pub(crate) async fn status(client: Client, flags: StatusFlags) -> Result<(), CommandError> {
    let only = flags.namespace.as_deref();
    if let Some(name) = only {
        namespace::check(&client, name).await?;
    }
    let status = match flags.wait {
        Some(limit) => wait(&client, only, limit).await?,
        None => read_within(&client, only).await?,
    };
    match flags.output {
        Some(_) => print(&format!("{:#}\n", serde_json::json!(status)))?,
        None => Screen::stdout().print_lines(lines(&status).iter().map(|line| printable(line)))?,
    }
    let is_well = if flags.wait.is_some() { awaited(&status).is_none() } else { status.level == Severity::Ok };
    if is_well { Ok(()) } else { Err(CommandError::exit(FAILED)) }
}

/// Reads the status of one namespace, or with `None` of the cluster.
async fn read_within(client: &Client, only: Option<&str>) -> Result<ClusterStatus, CommandError> {
    let mut status = read(client).await?;
    if let Some(name) = only {
        namespace::restrict(&mut status, name);
    }
    Ok(status)
}

async fn wait(client: &Client, only: Option<&str>, limit: Duration) -> Result<ClusterStatus, CommandError> {
    let (begun, bar) = (Instant::now(), progress::bar());
    let mut report_at = REPORT_AFTER;
    loop {
        let status = read_within(client, only).await?;
        let Some(description) = awaited(&status).filter(|_| begun.elapsed() < limit) else { return Ok(status) };
        let running = || status.workloads.iter().filter(|workload| workload.state != HealthState::Done);
        bar.set_length(running().map(|workload| workload.desired).sum());
        bar.set_position(running().map(|workload| workload.ready.min(workload.desired)).sum());
        bar.set_message(printable(&description));
        if bar.is_hidden() && begun.elapsed() >= report_at {
            report_at += REPORT_INTERVAL;
            // Without stderr there is nobody to tell.
            let _ = writeln!(io::stderr(), "waiting: {}", printable(&description));
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

/// What `--wait` still waits for.
fn awaited(status: &ClusterStatus) -> Option<String> {
    let issue = status.issues.first().map(|issue| format!("{} {}", issue.title, issue.detail));
    issue.or_else(|| busy(status).next())
}

fn busy(status: &ClusterStatus) -> impl Iterator<Item = String> {
    let busy = status.workloads.iter().filter(|workload| workload.state == HealthState::Busy);
    let workloads = busy.map(|workload| {
        format!("{} is {}: {} of {} pods.", workload.object_ref.name, workload.word, workload.ready, workload.desired)
    });
    let images = status.uncopied_images.iter();
    workloads.chain(images.map(|name| format!("The image {name} is on only one machine until it is replicated.")))
}

fn lines(status: &ClusterStatus) -> Vec<String> {
    let mut lines = vec![format!("{} {}", status.headline, status.summary)];
    lines.extend(Some(status.backup.clone()).filter(|backup| !backup.is_empty()));
    lines.extend(places(status).map(|(_, line)| line));
    lines.extend(status.two_nodes.clone());
    lines.extend(status.would_stop.clone());
    lines.extend(status.guarded_ports.iter().cloned());
    lines.extend(busy(status));
    for issue in status.issues.iter().filter(|issue| issue.cause.is_none()) {
        lines.extend(paragraph(issue));
        lines.extend(effects(status, issue));
    }
    lines
}

/// The lines about what an issue causes, errors first.
fn effects(status: &ClusterStatus, cause: &Issue) -> Vec<String> {
    if cause.effects == 0 {
        return Vec::new();
    }
    let mut listed = Vec::from_iter(status.effects_of(cause));
    listed.sort_by_key(|effect| effect.level);
    listed.truncate(MAX_EFFECTS);
    let mut lines = vec!["  As a result:".to_owned()];
    for effect in &listed {
        lines.push(format!("    {}: {} {}", level_word(effect), effect.title, effect.detail).trim_end().to_owned());
    }
    let more = cause.effects.saturating_sub(listed.len());
    lines.extend((more > 0).then(|| format!("    and {more} more; see: skein status -o json")));
    lines
}

fn level_word(issue: &Issue) -> &'static str {
    if issue.level == Severity::Error { "error" } else { "warning" }
}

/// Each machine's name, and a line about where it is. None in a cluster of one site.
pub(super) fn places(status: &ClusterStatus) -> impl Iterator<Item = (&str, String)> {
    let differ = PeerLocation::differ(status.nodes.iter().map(|node| &node.place));
    let listed = status.nodes.iter().filter(move |_| differ);
    listed.map(|node| (node.name.as_str(), format!("{}: {}", node.name, node.place.describe())))
}

/// The issues that concern all sites.
pub fn about_sites(status: &ClusterStatus) -> impl Iterator<Item = &Issue> {
    status.issues.iter().filter(|issue| matches!(&*issue.id, "relay" | "upgrade"))
}

/// An issue's lines, after an empty one.
pub(super) fn paragraph(issue: &Issue) -> Vec<String> {
    let mut lines = vec![String::new(), format!("{}: {}", level_word(issue), issue.title)];
    let command = Some(&issue.command).filter(|command| !command.is_empty()).map(|command| format!("$ {command}"));
    let output = issue.probe_output.iter().flat_map(|output| output.lines()).map(|line| format!("| {line}"));
    let more = std::iter::once(issue.detail.clone()).chain(output).chain([issue.advice.clone()]).chain(command);
    lines.extend(more.filter(|text| !text.is_empty()).map(|text| format!("  {text}")));
    lines
}

/// Lists workloads.
///
/// # Errors
/// As [`read`].
pub(crate) async fn ps(client: Client, flags: PsFlags) -> Result<(), CommandError> {
    let mut workloads = read(&client).await?.workloads;
    workloads.retain(|workload| {
        flags.namespace.as_ref().is_none_or(|namespace| *namespace == workload.object_ref.namespace)
    });
    if workloads.is_empty()
        && let Some(namespace) = &flags.namespace
        && is_namespace_missing(&client, namespace).await?
    {
        // As with kubectl, an empty list is a success.
        CommandError::new(format!("there is no namespace \"{namespace}\""))
            .next("to list them, run `skein get namespaces`")
            .print();
        if !flags.output.is_json() {
            return Ok(());
        }
    }
    if flags.output.is_json() {
        return print_items(&workloads);
    }
    if workloads.is_empty() {
        return print("nothing runs here yet; try: skein compose up -d, or kubectl apply -f FILE\n");
    }
    let mut table = Table::new(&["NAMESPACE", "NAME", "KIND", "READY", "STATE", "MACHINES", "IMAGE"]);
    table.rows = workloads.into_iter().map(row).collect();
    Screen::stdout().print_lines(table.lines())
}

/// Returns false for a user who may not read the namespace.
async fn is_namespace_missing(client: &Client, namespace: &str) -> Result<bool, ClientError> {
    match client.get(&format!("/api/v1/namespaces/{}", encode(namespace))).await {
        Err(ClientError::Rejected { code, .. }) => Ok(code == 404),
        response => response.map(|_| false),
    }
}

fn row(workload: WorkloadStatus) -> Vec<String> {
    let place = |pod: &PodSummary| match pod.state {
        HealthState::Gone => format!("{}(unreachable)", pod.node),
        _ => pod.node.clone(),
    };
    let nodes: BTreeSet<String> = workload.pods.iter().map(place).filter(|name| !name.is_empty()).collect();
    let nodes = match nodes.len() {
        0 => "-".to_owned(),
        1..=MAX_NODES => Vec::from_iter(nodes).join(","),
        many => format!("{many} machines"),
    };
    let WorkloadStatus { object_ref, ready, desired, word, image, .. } = workload;
    vec![object_ref.namespace, object_ref.name, object_ref.kind, format!("{ready}/{desired}"), word, nodes, image]
}

#[cfg(test)]
mod tests {
    use skein_status::ObjectRef;

    use super::*;

    #[test]
    fn effects_are_listed_below_their_cause() {
        let mut status = ClusterStatus::from_inputs(skein_status::StatusInputs::default());
        let issue = |title: &str, level| Issue { title: title.to_owned(), level, ..Issue::default() };
        let effect = |level| Issue { cause: Some("disk".to_owned()), ..issue("Effect.", level) };
        status.issues = vec![Issue { id: "disk".to_owned(), effects: 12, ..issue("Cause.", Severity::Error) }];
        status.issues.extend(vec![effect(Severity::Warning); 11]);
        status.issues.push(effect(Severity::Error));
        let lines = lines(&status);
        assert_eq!(lines[2..6], ["error: Cause.", "  As a result:", "    error: Effect.", "    warning: Effect."]);
        assert_eq!(lines[4 + MAX_EFFECTS..], ["    and 2 more; see: skein status -o json"]);
    }

    #[test]
    fn a_row_tells_which_of_its_nodes_are_unreachable() {
        let pod = |node: &str, state| PodSummary {
            name: String::new(),
            node: node.to_owned(),
            state,
            word: String::new(),
            restarts: 0,
            probe_output: None,
        };
        let (pods, word) = (vec![pod("h2", HealthState::Gone), pod("h1", HealthState::Ok)], "ready".to_owned());
        let object = ObjectRef::default();
        let workload = WorkloadStatus {
            object_ref: object,
            ready: 1,
            desired: 1,
            state: HealthState::Ok,
            word,
            image: String::new(),
            pods,
            project: None,
        };
        assert_eq!(row(workload)[5], "h1,h2(unreachable)");
    }
}
