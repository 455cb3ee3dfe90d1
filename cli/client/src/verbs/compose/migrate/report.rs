//! What `migrate` would do, for people and as JSON.

use serde_json::json;
use skein_compose::plan::{Migration, Request};
use skein_compose::{Cluster, Options};
use skein_values::size;

use super::super::{load, read, up, warn};
use super::machine;
use crate::args::migrate::MigrateFlags;
use crate::client::Client;
use crate::failure::Failure;
use crate::screen::{Screen, printable};
use crate::table::Table;
use crate::verbs::status;

/// Runs `migrate --dry-run`. Without a cluster, this computer stands for the project's home.
pub(super) async fn dry_run(client: Option<Client>, options: &Options, flags: &MigrateFlags) -> Result<(), Failure> {
    let project = load(options, &[])?;
    let mut cluster = Cluster::new(&project.name);
    let mut request = up::request(None)?;
    let mut foreign = Vec::new();
    // A daemon that does not answer is the same as none.
    if let Some(client) = &client
        && let Ok(status) = status::read(client).await
    {
        request.machine = up::machine(client, &status);
        cluster = read(client, &project.name).await?;
        foreign = machine::foreign_paths(client, &cluster.namespace, &request).await?;
    }
    let interrupted = cluster.record(&project.name)?.and_then(|record| record.migrating).filter(|it| !it.is_copied);
    cluster.take_claims(&interrupted.map(|it| it.claims).unwrap_or_default());
    let request = Request { adopt: true, ..up::complete(&project, &flags.deploying(), request, &cluster).await? };
    let planned = super::plan((options, &project), &cluster, flags, &request, &foreign).await?;
    planned.obstacles.iter().chain(&planned.warnings).for_each(warn);
    if flags.format != "json" {
        return print(&planned, &project.name);
    }
    let parts = planned.parts.iter().map(|part| json!({"kind": part.kind, "name": part.title, "bytes": part.bytes}));
    let converted = planned.conversions.iter().map(|name| json!({"kind": "volume", "name": name, "bytes": null}));
    let report = json!({
        "services": planned.services,
        "moves": Vec::from_iter(parts.chain(converted)),
        "stays": Vec::from_iter(planned.kept.iter().map(|(name, why)| json!({"name": name, "why": why}))),
        "obstacles": Vec::from_iter(planned.obstacles.iter().map(ToString::to_string)),
    });
    crate::screen::print(&format!("{report:#}\n"))
}

/// Prints what moves, what stays, and what would survive.
pub(super) fn print(planned: &Migration, project: &str) -> Result<(), Failure> {
    let mut table = Table::new(&["WHAT MOVES", "KIND", "SIZE"]);
    for part in &planned.parts {
        table.rows.push(vec![
            part.title.clone(),
            part.kind.to_owned(),
            part.bytes.map_or_else(|| "?".to_owned(), size),
        ]);
    }
    table.rows.extend(planned.conversions.iter().map(|name| [name, "skein's volume", "-"].map(str::to_owned).to_vec()));
    let mut lines = if table.rows.is_empty() { vec![format!("{project} has no data to move.")] } else { table.lines() };
    lines.extend(planned.kept.iter().map(|(path, why)| format!("{path} stays: {why}.")));
    let free = Vec::from_iter(planned.services.iter().filter(|one| one.1.survives).map(|one| one.0.as_str()));
    lines.extend((!free.is_empty()).then(|| format!("Would then survive the loss of a machine: {}.", free.join(", "))));
    let tied = planned.services.iter().filter(|one| !one.1.survives);
    lines.extend(tied.map(|(service, outlook)| format!("{service} stays tied by {}.", outlook.ties.join(" and "))));
    Screen::stdout().print_lines(lines.iter().map(|line| printable(line)))
}
