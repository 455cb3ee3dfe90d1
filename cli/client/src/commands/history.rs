//! `history`, `blame`, `diff` and `trash`.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use crate::units::now_ms;
use serde::de::DeserializeOwned;
use serde_json::json;
use skein_history::report::{
    FieldBlame, HealedPartition, HistoryItem, ItemList, ObjectChange, TrashedObject, TrashedProject,
};
use skein_values::decimal_size;

use super::history_response::{failure, read};
use super::{names, timeline};
use crate::args::history::{BlameFlags, DiffFlags, HistoryCommonFlags, HistoryFlags, TrashAction, TrashFlags};
use crate::client::{Client, encode};
use crate::failure::CommandError;
use crate::printable::printable;
use crate::screen::{Screen, print};
use crate::table::Table;
use crate::units;

/// The most characters of a value in a line.
const MAX_VALUE_CHARS: usize = 100;
/// The length of an operation's id.
const ID_DIGITS: usize = 8;

/// A path with those parameters that have a value.
pub(super) fn with_query(path: &str, query: &[(&str, Option<String>)]) -> String {
    let given = query.iter().filter_map(|(name, value)| Some(format!("{name}={}", encode(value.as_ref()?))));
    format!("{path}?{}", given.collect::<Vec<_>>().join("&"))
}

/// Reads a route, and prints its JSON or the lines that `lines` makes of it.
pub(super) async fn show<T: DeserializeOwned>(
    client: &Client,
    common: &HistoryCommonFlags,
    (route, query): (&str, &[(&str, Option<String>)]),
    lines: impl FnOnce(Vec<T>) -> Vec<String>,
) -> Result<(), CommandError> {
    let response = client.get(&with_query(&format!("/skein/v1/{route}"), query)).await;
    let response = response.map_err(failure)?;
    if common.output.is_some() {
        return print(&format!("{response:#}\n"));
    }
    let ItemList { items, warnings } = read(response)?;
    print_lines(lines(items))?;
    warn(&warnings);
    Ok(())
}

pub(super) fn print_lines(lines: Vec<String>) -> Result<(), CommandError> {
    Screen::stdout().print_lines(lines.into_iter().map(|line| printable(&line)))
}

pub(super) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| CommandError::new(format!("warning: {}", printable(warning))).print());
}

fn seconds(since: Duration) -> String {
    since.as_secs().to_string()
}

pub(super) fn ago(time_ms: u64) -> String {
    format!("{} ago", units::short(Duration::from_millis(now_ms().saturating_sub(time_ms))))
}

fn left(until_ms: u64) -> String {
    units::short(Duration::from_millis(until_ms.saturating_sub(now_ms())))
}

pub(super) fn or_unknown(text: String) -> String {
    if text.is_empty() { "unknown".to_owned() } else { text }
}

fn short(value: &str) -> String {
    let end = value.char_indices().nth(MAX_VALUE_CHARS).map(|(end, _)| end);
    end.map_or_else(|| value.to_owned(), |end| format!("{}...", &value[..end])).replace('\n', "\\n")
}

pub(super) fn table(columns: &[&str], rows: impl Iterator<Item = Vec<String>>, if_none: &str) -> Vec<String> {
    let table = Table { rows: rows.collect(), ..Table::new(columns) };
    if table.rows.is_empty() { vec![if_none.to_owned()] } else { table.lines() }
}

/// A change and its fields. `command` says its action in the tense that is wanted.
pub(super) fn change_lines(change: &ObjectChange, verb: &str) -> Vec<String> {
    let mut lines = vec![format!("{verb} {}", change.object_ref)];
    for field in &change.fields {
        for (sign, value) in [('-', &field.from), ('+', &field.to)] {
            let value =
                value.iter().map(|value| if value.is_empty() { String::new() } else { format!(": {}", short(value)) });
            lines.extend(value.map(|value| format!("  {sign} {}{value}", field.path)));
        }
    }
    lines
}

pub(super) fn title(item: &HistoryItem) -> String {
    let HistoryItem { id, user, node, tool, time_ms, .. } = item.clone();
    format!("{id}, by {} at {} with {}, {}", or_unknown(user), or_unknown(node), or_unknown(tool), ago(time_ms))
}

fn merge_lines(merge: &HealedPartition) -> Vec<String> {
    let length = units::short(Duration::from_millis(merge.to_ms.saturating_sub(merge.from_ms)));
    let mut lines = vec![format!("A partition of {length} ended {}.", ago(merge.to_ms))];
    for side in &merge.sides {
        let operations = if side.operations.is_empty() { "no operations".into() } else { side.operations.join(", ") };
        lines.push(format!("side {}: {operations}", side.nodes.join(", ")));
    }
    for conflict in &merge.conflicts {
        let by_path = || format!("{}: {}", conflict.object_ref, conflict.path);
        lines.push(format!("conflict in {}", conflict.title.clone().unwrap_or_else(by_path)));
        lines.extend(conflict.values.iter().map(|item| {
            let (value, fate) =
                (item.value.as_deref().unwrap_or("(removed)"), if item.stands { "stands" } else { "lost  " });
            format!("  {fate} {}, by {} at {}", short(value), item.user, item.node)
        }));
    }
    lines.extend(merge.lost_edits.iter().map(|edit| {
        format!(
            "lost to a deletion: the edit of {} by {} at {} ({})",
            edit.object_ref, edit.user, edit.node, edit.operation
        )
    }));
    lines.extend(merge.ran_twice.iter().map(|text| format!("ran twice: {text}")));
    lines
}

fn item_lines(item: &HistoryItem) -> Vec<String> {
    let changes = item.changes.iter().flat_map(|change| change_lines(change, &change.action));
    item.merge
        .as_ref()
        .map_or_else(|| [format!("Operation {}", title(item))].into_iter().chain(changes).collect(), merge_lines)
}

/// A workload whose name looks like an operation's id must be given with its kind.
fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Lists operations and incidents, or shows one operation.
pub(super) async fn history(client: Client, flags: HistoryFlags) -> Result<(), CommandError> {
    let range = flags.range.resolve()?;
    let scope = match &flags.what {
        Some(id) if is_id(id) && flags.incidents => {
            return Err(CommandError::usage(format!("{id} is an operation, and has no incidents"))
                .next("leave out --incidents"));
        }
        Some(id) if is_id(id) => {
            let query = [("id", Some(id.clone())), ("namespace", flags.namespace), ("user", flags.user)];
            let query = [&query[..], &range.parameters()].concat();
            let lines = |items: Vec<HistoryItem>| items.iter().flat_map(item_lines).collect();
            return show(&client, &flags.common, ("history", &query), lines).await;
        }
        Some(name) => {
            let (namespace, object) = names::object(&client, flags.namespace.as_deref(), name).await?;
            (Some(namespace), Some(object))
        }
        None => (flags.namespace.clone(), None),
    };
    timeline::show(&client, &flags, range, scope).await
}

/// Shows an object's fields with their authors.
pub(super) async fn blame(client: Client, flags: BlameFlags) -> Result<(), CommandError> {
    let (namespace, object) = names::object(&client, flags.namespace.as_deref(), &flags.object).await?;
    let query = [("object", Some(object)), ("namespace", Some(namespace))];
    let row = |blame: FieldBlame| {
        let field =
            if blame.value.is_empty() { blame.path } else { format!("{}: {}", blame.path, short(&blame.value)) };
        vec![
            or_unknown(blame.user),
            blame.node,
            if blame.time_ms == 0 { String::new() } else { ago(blame.time_ms) },
            field,
        ]
    };
    let lines =
        |items: Vec<FieldBlame>| table(&["USER", "MACHINE", "WHEN", "FIELD"], items.into_iter().map(row), "No fields.");
    show(&client, &flags.common, ("blame", &query), lines).await
}

/// Shows what differs from some time ago.
pub(super) async fn diff(client: Client, flags: DiffFlags) -> Result<(), CommandError> {
    let query = [("since", Some(seconds(flags.since))), ("namespace", flags.namespace)];
    let lines = |mut items: Vec<ObjectChange>| {
        items.iter_mut().filter(|change| change.action != "changed").for_each(|change| change.fields.clear());
        let lines: Vec<String> = items.iter().flat_map(|change| change_lines(change, &change.action)).collect();
        if lines.is_empty() { vec!["Nothing differs.".to_owned()] } else { lines }
    };
    show(&client, &flags.common, ("diff", &query), lines).await
}

/// Lists the trash, or empties it.
pub(super) async fn trash(client: Client, flags: TrashFlags) -> Result<(), CommandError> {
    if flags.action == Some(TrashAction::Empty) {
        if flags.namespace.is_some() {
            return Err(CommandError::usage("the trash is only emptied as a whole").next("leave out --namespace"));
        }
        let has_data = name_data(&client).await?;
        confirm("Delete all objects and data in the trash for good?", flags.yes)?;
        let response = client.post("/skein/v1/empty-trash", &json!({})).await.map_err(failure)?;
        if flags.common.output.is_some() {
            return print(&format!("{response}\n"));
        }
        let data = if has_data { "The data of claims goes within a minute after their pods are gone.\n" } else { "" };
        return print(&format!(
            "The trash is emptied. A machine that is away empties its own when it returns.\n{data}"
        ));
    }
    let columns = ["OBJECT", "OPERATION", "DELETED", "USER", "SIZE", "KEPT FOR", "NOTE"];
    let lines = |items: Vec<TrashedObject>| {
        [table(&columns, trash_rows(&items).into_iter(), "The trash is empty."), data_lines(&items)].concat()
    };
    show(&client, &flags.common, ("trash", &[("namespace", flags.namespace)]), lines).await
}

/// One row for each deleted project, and one for each other object, the oldest first.
fn trash_rows(items: &[TrashedObject]) -> Vec<Vec<String>> {
    let objects = items.iter().filter(|item| item.project.is_none() && !item.is_superseded);
    let mut rows = Vec::from_iter(objects.map(|object| (object.deleted_ms, object_row(object))));
    let projects = TrashedProject::from_items(items);
    rows.extend(projects.iter().map(|project| (project.deleted_ms, project_row(project, items))));
    rows.sort_by_key(|(deleted_ms, _)| *deleted_ms);
    rows.into_iter().map(|(_, row)| row).collect()
}

fn object_row(object: &TrashedObject) -> Vec<String> {
    let data = object.data.as_ref().map(|data| {
        format!("{} of data on {}, for {}", decimal_size(data.bytes), data.nodes.join(", "), left(data.until_ms))
    });
    vec![
        object.object_ref.to_string(),
        object.operation.clone(),
        ago(object.deleted_ms),
        or_unknown(object.user.clone()),
        decimal_size(object.bytes as u64),
        left(object.until_ms),
        object.missing.clone().or(data).unwrap_or_default(),
    ]
}

fn project_row(project: &TrashedProject, items: &[TrashedObject]) -> Vec<String> {
    let objects = || project.items.iter().map(|index| &items[*index]);
    let data = objects().filter_map(|object| {
        Some(format!("the volume {} is kept for {}", object.object_ref.name, left(object.data.as_ref()?.until_ms)))
    });
    let missing = objects().filter_map(|object| Some(format!("{}: {}", object.object_ref, object.missing.as_ref()?)));
    vec![
        format!("Project {}", project.namespace),
        project.operation.clone(),
        ago(project.deleted_ms),
        or_unknown(project.user.clone()),
        decimal_size(objects().map(|object| object.bytes as u64).sum()),
        left(project.until_ms),
        Vec::from_iter(std::iter::once(project.contents.clone()).chain(data).chain(missing)).join("; "),
    ]
}

/// Warns of each claim whose data is in the trash. Returns whether there is one.
async fn name_data(client: &Client) -> Result<bool, CommandError> {
    let ItemList::<TrashedObject> { items, mut warnings } =
        read(client.get("/skein/v1/trash").await.map_err(failure)?)?;
    warnings.extend(items.iter().filter_map(|item| {
        let bytes = decimal_size(item.data.as_ref()?.bytes);
        Some(format!(
            "the trash has {bytes} of data of the deleted claim {}/{}",
            item.object_ref.namespace, item.object_ref.name
        ))
    }));
    warn(&warnings);
    Ok(items.iter().any(|item| item.data.is_some()))
}

/// The claims whose data is kept, each with the command that brings it back.
fn data_lines(items: &[TrashedObject]) -> Vec<String> {
    let row = |object: &TrashedObject| {
        let claim = format!("{}/{}", object.object_ref.namespace, object.object_ref.name);
        Some(vec![claim, ago(object.deleted_ms), decimal_size(object.data.as_ref()?.bytes), object.command.clone()?])
    };
    let table = Table {
        rows: items.iter().filter_map(row).collect(),
        ..Table::new(&["CLAIM", "DELETED", "DATA", "TO BRING BACK THIS CLAIM ALONE, BY ITS UID"])
    };
    if table.rows.is_empty() { Vec::new() } else { [vec![String::new()], table.lines()].concat() }
}

/// Asks a question on the terminal, unless `yes` has answered it.
///
/// # Errors
/// Unless the user agrees.
pub fn confirm(question: &str, yes: bool) -> Result<(), CommandError> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(CommandError::usage("there is no terminal to ask on, so nothing was changed").next("add --yes"));
    }
    let mut response = String::new();
    let prompted = write!(io::stderr(), "{question} [y/N] ").and_then(|()| io::stdin().read_line(&mut response));
    prompted.map_err(|error| CommandError::new(format!("cannot ask: {error}")).next("add --yes"))?;
    match response.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CommandError::new("nothing was changed")),
    }
}
