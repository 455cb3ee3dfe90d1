//! `conflicts`: lists them, and has the daemon resolve one after showing its plan.

use serde_json::Value;
use skein_history::conflicts::report::{ConflictReport, Resolution, ResolutionResult, ResolveRequest, SideChange};

use super::history::{ago, confirm, or_unknown, print_lines, show, warn};
use super::history_response::read;
use super::undo::{TIMEOUT, send, step_lines, volume_line};
use crate::args::history::{ConflictsCommand, ConflictsFlags, ResolveFlags};
use crate::client::Client;
use crate::failure::CommandError;
use crate::printable::printable;
use crate::screen::print;

const ROUTE: &str = "/skein/v1/resolve";

/// Lists the conflicts, or resolves one.
///
/// # Errors
/// When there is no such conflict, something is missing, or the user says no.
pub(super) async fn run(client: Client, flags: ConflictsFlags) -> Result<(), CommandError> {
    match flags.verb {
        Some(ConflictsCommand::Take { from, flags }) => resolve(client, Resolution::Take, from, flags).await,
        Some(ConflictsCommand::Keep(flags)) => resolve(client, Resolution::Keep, None, flags).await,
        None => {
            let query = [("application", flags.application), ("namespace", flags.namespace)];
            show(&client, &flags.common, ("conflicts", &query), |reports: Vec<ConflictReport>| list_lines(&reports))
                .await
        }
    }
}

fn list_lines(reports: &[ConflictReport]) -> Vec<String> {
    if reports.is_empty() {
        return vec!["There are no conflicts.".to_owned()];
    }
    reports.iter().map(report_lines).collect::<Vec<_>>().join(&String::new())
}

fn report_lines(report: &ConflictReport) -> Vec<String> {
    let application = &report.application;
    let mut lines = vec![application.clone()];
    lines.extend(report.findings.iter().map(|finding| format!("  {finding}")));
    for side in report.sides.iter().filter(|side| !side.changes.is_empty()) {
        lines.push(format!("  On {}:", side.nodes.join(", ")));
        lines.extend(side.changes.iter().map(|change| format!("    {}", change_line(change))));
    }
    lines.push(format!("  To accept the merge: skein conflicts keep {application}"));
    let losers = report.sides.iter().filter(|side| side.changes.iter().any(|change| !change.in_force));
    for node in losers.filter_map(|side| side.nodes.first()) {
        lines.push(format!("  To switch to the version of {node}: skein conflicts take {application} --from {node}"));
    }
    lines
}

fn change_line(SideChange { object_ref, subject, what, user, tool, time_ms, in_force }: &SideChange) -> String {
    let fate = if *in_force { "in force " } else { "discarded" };
    let author = format!(" (by {} with {}, {})", or_unknown(user.clone()), or_unknown(tool.clone()), ago(*time_ms));
    let subject = subject.clone().unwrap_or_else(|| format!("{} {}", object_ref.kind, object_ref.name));
    format!("{fate}  {subject}: {what}{}", if *time_ms == 0 { "" } else { &author })
}

async fn resolve(
    client: Client,
    resolution: Resolution,
    from: Option<String>,
    flags: ResolveFlags,
) -> Result<(), CommandError> {
    let ResolveFlags { application, yes, dry_run, partial, common } = flags;
    let (client, is_json) = (client.within(TIMEOUT), common.output.is_some());
    let request = ResolveRequest { application, resolution, from, dry_run: true, partial, version: None };
    let response = send(&client, ROUTE, &request).await?;
    let planned: ResolutionResult = read(response.clone())?;
    if !is_json {
        print_lines(plan_lines(&planned))?;
    }
    warn(&planned.warnings);
    let is_rejected = !planned.missing.is_empty() && !partial;
    if dry_run || is_rejected {
        return end(&planned, is_json.then_some(&response), is_rejected);
    }
    confirm("Go ahead?", yes)?;
    let request = ResolveRequest { dry_run: false, version: Some(planned.conflict.version.clone()), ..request };
    let response = send(&client, ROUTE, &request).await?;
    let resolved: ResolutionResult = read(response.clone())?;
    warn(&Vec::from_iter(resolved.warnings.iter().filter(|warning| !planned.warnings.contains(warning)).cloned()));
    end(&resolved, is_json.then_some(&response), !resolved.done)
}

fn plan_lines(plan: &ResolutionResult) -> Vec<String> {
    let application = &plan.conflict.application;
    let mut lines = vec![match plan.taken.join(", ").as_str() {
        "" => format!("Keep the merge of {application}:"),
        nodes => format!("Take the version of {application} from {nodes}:"),
    }];
    lines.extend(plan.steps.iter().flat_map(step_lines));
    lines.extend(plan.restarts.iter().map(|pod| format!("  restart {pod}")));
    lines.extend(plan.volumes.iter().map(|volume| format!("  {}", volume_line(volume))));
    lines.extend(plan.notes.iter().map(|note| format!("  {note}")));
    lines.extend(plan.missing.iter().map(|text| format!("  missing: {text}")));
    lines
}

fn end(resolved: &ResolutionResult, json: Option<&Value>, is_rejected: bool) -> Result<(), CommandError> {
    let is_complete = resolved.done && resolved.pending.is_empty();
    match json {
        Some(response) => print(&format!("{response:#}\n"))?,
        None if is_complete && resolved.steps.is_empty() => print_lines(vec!["Done.".to_owned()])?,
        None if is_complete => {
            print_lines(vec![format!("Done. To switch back: skein undo {}", resolved.operation)])?;
        }
        None => {}
    }
    if !resolved.pending.is_empty() {
        let description = format!("the writes are made, but have not taken effect: {}", resolved.pending.join("; "));
        return Err(CommandError::new(printable(&description)).next("see skein status, then run this again"));
    }
    match resolved.missing.first().filter(|_| is_rejected) {
        Some(first) => Err(CommandError::new(printable(&format!(
            "something is missing, so nothing was changed: {first}"
        )))
        .next("to go ahead without it, and give it up, add --partial; data and its password may then not match")),
        None => Ok(()),
    }
}
