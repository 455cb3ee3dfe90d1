//! `undo`: shows what it would do, asks, and has the daemon do it.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use skein_history::report::{
    EarlierData, EndedVolume, FieldDiff, NeighbourPolicy, ObjectChange, UndoRequest, UndoResult,
};
use skein_values::compose::CONTENT_ID_PREFIX;
use skein_values::decimal_size;

use super::history::{ago, change_lines, confirm, print_lines, title, warn};
use super::history_response::{failure, read};
use crate::args::history::UndoFlags;
use crate::client::{Client, ClientError};
use crate::failure::CommandError;
use crate::printable::printable;
use crate::screen::print;

/// How long an undo may take, with its wait for objects that are still being deleted.
pub(super) const TIMEOUT: Duration = Duration::from_secs(600);
const ROUTE: &str = "/skein/v1/undo";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The ends of the paths by which a Compose project knows what it has written. They would bury what the user changed.
const BOOKKEEPING: [&str; 2] = ["\"compose.skein.dev/hash\"]", "\"compose.skein.dev/summary\"]"];

/// Undoes an operation.
///
/// # Errors
/// When there is none, something is missing, or the user says no.
pub(super) async fn run(client: Client, flags: UndoFlags) -> Result<(), CommandError> {
    let UndoFlags { id, yes, dry_run, partial, accept_stale, with_data, neighbours, namespace, common } = flags;
    let (client, is_json) = (client.within(TIMEOUT), common.output.is_some());
    let namespace = namespace.map(|project| skein_compose::ClusterState::new(&project).namespace);
    let neighbours =
        neighbours.map(|choice| if choice == "keep" { NeighbourPolicy::Keep } else { NeighbourPolicy::RollBack });
    let request =
        UndoRequest { id, dry_run: true, partial, accept_stale, with_data, neighbours, namespace, version: None };
    let response = send(&client, ROUTE, &request).await?;
    let planned: UndoResult = read(response.clone())?;
    let is_rejected = !planned.missing.is_empty() && !partial;
    if !is_json {
        print_lines(plan_lines(&planned))?;
    }
    warn(&planned.warnings);
    // The second request names it, since the user may have made another operation meanwhile.
    let id = request.id.clone().unwrap_or_else(|| planned.operation.id.clone());
    let again = if with_data { format!("{id} --with-data") } else { id.clone() };
    if dry_run || is_rejected || planned.steps.is_empty() {
        return end(&planned, &again, is_json.then_some(&response), is_rejected);
    }
    confirm("Go ahead?", yes)?;
    let request = UndoRequest { id: Some(id), dry_run: false, ..request };
    let response = send(&client, ROUTE, &request).await?;
    let result: UndoResult = read(response.clone())?;
    if !is_json && (result.steps != planned.steps || result.missing != planned.missing) {
        print_lines([vec!["Things have changed meanwhile.".to_owned()], plan_lines(&result)].concat())?;
    } else if !is_json {
        print_lines(new_lines(&planned, &result))?;
    }
    let new: Vec<String> =
        result.warnings.iter().filter(|warning| !planned.warnings.contains(warning)).cloned().collect();
    warn(&new);
    end(&result, &again, is_json.then_some(&response), !result.done)
}

/// The part of `compose rollback --with-data` that brings back the data from before an operation. It shows only what concerns data,
/// since the rollback that follows decides about the objects.
pub(super) async fn restore_data(client: Client, id: String, yes: bool, dry_run: bool) -> Result<(), CommandError> {
    let client = client.within(TIMEOUT);
    let request = UndoRequest { id: Some(id.clone()), dry_run: true, with_data: true, ..UndoRequest::default() };
    let planned: UndoResult = read(send(&client, ROUTE, &request).await?)?;
    print_lines(data_lines(&planned).collect())?;
    warn(&planned.warnings);
    let check = |result: &UndoResult| match (result.missing.first(), result.pending.first()) {
        (Some(missing), _) => {
            Err(CommandError::new(format!("not all data can return, so nothing was changed: {missing}"))
                .next(format!("see: skein undo {id} --with-data --dry-run")))
        }
        (_, Some(pending)) => {
            Err(CommandError::new(printable(&format!("the earlier data is not back: {pending}")))
                .next("see: skein status"))
        }
        _ => Ok(()),
    };
    check(&planned)?;
    if planned.snapshots.is_empty() && planned.volumes.is_empty() {
        return Err(CommandError::new("no snapshot is left to restore, so nothing was changed")
            .next("to roll back without data, leave out --with-data"));
    } else if dry_run {
        return Ok(());
    }
    confirm("Go ahead?", yes)?;
    check(&read(send(&client, ROUTE, &UndoRequest { dry_run: false, ..request }).await?)?)
}

fn data_lines(undone: &UndoResult) -> impl Iterator<Item = String> {
    let notes = undone.data_notes.iter().map(|note| format!("data: {note}"));
    notes.chain(undone.snapshots.iter().map(snapshot_line)).chain(undone.volumes.iter().map(volume_line))
}

/// What an undo has found since its plan was shown. A Job may have filled a volume that had no data then.
fn new_lines(planned: &UndoResult, result: &UndoResult) -> Vec<String> {
    let was_planned =
        |volume: &&EndedVolume| planned.volumes.iter().any(|old| (&old.uid, &old.fate) == (&volume.uid, &volume.fate));
    let volumes =
        result.volumes.iter().filter(|volume| !was_planned(volume)).map(|volume| format!("  {}", volume_line(volume)));
    let left_alone = result.left_alone.iter().filter(|text| !planned.left_alone.contains(text));
    volumes.chain(left_alone.map(|text| format!("  left alone: {text}"))).collect()
}

fn end(undone: &UndoResult, id: &str, json: Option<&Value>, is_rejected: bool) -> Result<(), CommandError> {
    match json {
        Some(response) => print(&format!("{response:#}\n"))?,
        None => print_lines(outcome(undone, is_rejected).map(str::to_owned).into_iter().collect())?,
    }
    if !undone.pending.is_empty() {
        let description =
            format!("the undo's writes are made, but the earlier state is not back: {}", undone.pending.join("; "));
        return Err(CommandError::new(printable(&description)).next("see: skein status"));
    }
    match undone.missing.first() {
        Some(first) if is_rejected => {
            Err(CommandError::new(format!("the undo would be incomplete, so nothing was changed: {first}"))
                .next(format!("to go ahead without what is missing: skein undo {id} --partial")))
        }
        _ => Ok(()),
    }
}

/// The last line, unless a failure says how it ended.
fn outcome(undone: &UndoResult, is_rejected: bool) -> Option<&'static str> {
    let has_exceptions = !undone.left_alone.is_empty() || !undone.missing.is_empty();
    let is_dry_run = !undone.done && !undone.steps.is_empty();
    if is_rejected || is_dry_run || !undone.pending.is_empty() {
        None
    } else if !undone.done {
        Some(if has_exceptions { "Nothing was put back." } else { "There is nothing to put back." })
    } else if has_exceptions {
        Some("Partly undone: everything except what is listed above. To revert this, run skein undo again.")
    } else {
        Some("Done. To revert this, run skein undo again.")
    }
}

pub(super) async fn send(client: &Client, route: &str, request: &impl serde::Serialize) -> Result<Value, CommandError> {
    let (begun, mut has_waited) = (Instant::now(), false);
    loop {
        match client.post(route, &json!(request)).await {
            Err(ClientError::Rejected { code: 503, retry_after_s: 1, message, .. }) if begun.elapsed() < TIMEOUT => {
                if !std::mem::replace(&mut has_waited, true) {
                    CommandError::new(message).next("waiting; Ctrl-C stops that").print();
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            response => return response.map_err(failure),
        }
    }
}

fn plan_lines(undone: &UndoResult) -> Vec<String> {
    let mut lines = vec![format!("Undo of {}: {}", title(&undone.operation), undone.operation.summary)];
    // Other objects are what their user has written, so their steps need no translation.
    if undone.operation.project.is_some() {
        lines.extend(undone.outcomes.iter().map(|outcome| format!("  {outcome}")));
    }
    lines.extend(undone.steps.iter().flat_map(step_lines));
    lines.extend(undone.restarts.iter().map(|pod| format!("  restart {pod}")));
    lines.extend(data_lines(undone).map(|line| format!("  {line}")));
    lines.extend(undone.left_alone.iter().map(|text| format!("  left alone: {text}")));
    lines.extend(undone.missing.iter().map(|text| format!("  missing: {text}")));
    lines
}

/// The indented lines of one step of a plan.
pub(super) fn step_lines(step: &ObjectChange) -> Vec<String> {
    let verb = match step.action.as_str() {
        "created" => "bring back",
        "deleted" => "delete",
        _ => "change",
    };
    change_lines(&readable(step), verb).into_iter().map(|line| format!("  {line}")).collect()
}

/// The Compose service whose program a field notes.
fn service_of(field: &FieldDiff) -> Option<&str> {
    field.path.split_once(CONTENT_ID_PREFIX)?.1.strip_suffix("\"]")
}

/// A step without a project's bookkeeping, and with plain names for its images.
fn readable(step: &ObjectChange) -> ObjectChange {
    let named = |field: &FieldDiff| match service_of(field) {
        Some(service) => FieldDiff { path: format!("the image of {service}"), ..field.clone() },
        None => field.clone(),
    };
    let visible_fields = step.fields.iter().filter(|field| !BOOKKEEPING.iter().any(|end| field.path.ends_with(end)));
    ObjectChange { fields: visible_fields.map(named).collect(), ..step.clone() }
}

fn snapshot_line(EarlierData { object_ref, taken_ms, bytes, returns }: &EarlierData) -> String {
    let claim = format!("{}/{}", object_ref.namespace, object_ref.name);
    let snapshot = format!("its snapshot from before the update ({}, {})", decimal_size(*bytes), ago(*taken_ms));
    if *returns {
        format!("data: {claim} gets {snapshot}, without what was written since")
    } else {
        format!("data: {claim} does not get {snapshot}")
    }
}

pub(super) fn volume_line(EndedVolume { object_ref, bytes, fate, .. }: &EndedVolume) -> String {
    let size = bytes.map_or_else(String::new, |bytes| format!(", {},", decimal_size(bytes)));
    format!("data: the present volume of {}/{}{size} {fate}", object_ref.namespace, object_ref.name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_history::report::{HistoryItem, ObjectRef};

    use super::*;

    #[test]
    fn a_volume_that_has_got_data_since_the_plan_is_named_again() {
        let with_fate = |fate: &str| -> UndoResult {
            let volume =
                json!({"kind": "PersistentVolumeClaim", "namespace": "etl", "name": "out", "uid": "1", "fate": fate});
            let undone = json!({
                "operation": HistoryItem::default(), "steps": [], "leftAlone": [], "missing": [], "warnings": [], "done": false,
                "volumes": [volume],
            });
            serde_json::from_value(undone).unwrap()
        };
        let (planned, result) = (with_fate("has no data"), with_fate("goes to the trash"));
        assert_eq!(new_lines(&planned, &result), ["  data: the present volume of etl/out goes to the trash"]);
        assert!(new_lines(&result, &result).is_empty());
    }

    #[test]
    fn the_plan_for_an_update_names_the_image_and_says_that_data_stays() {
        let annotation = |name: &str| FieldDiff {
            path: format!("spec.template.metadata.annotations[\"{name}\"]"),
            from: Some("new".to_owned()),
            to: Some("old".to_owned()),
        };
        let step = ObjectChange {
            action: "changed".to_owned(),
            object_ref: ObjectRef {
                kind: "Deployment".to_owned(),
                namespace: "blog".to_owned(),
                name: "db".to_owned(),
            },
            fields: vec![annotation("compose.skein.dev/hash"), annotation("image.compose.skein.dev/db")],
        };
        let undone = json!({
            "operation": HistoryItem::default(), "steps": [step], "leftAlone": [], "missing": [], "warnings": [], "done": false,
            "dataNotes": ["volumes stay as they are"],
        });
        let lines = plan_lines(&serde_json::from_value(undone).unwrap());
        assert_eq!(
            lines[2..],
            ["    - the image of db: new", "    + the image of db: old", "  data: volumes stay as they are"]
        );
    }
}
