//! What users are shown of a history. The API sends these types as JSON.

pub(crate) mod projects;
pub(crate) mod switches;
mod trash;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skein_crdt_state::object::FieldEdit;
use skein_crdt_state::{ObjectKey, Scalar};
use skein_values::image::{OWN_TAGS, short_name};
use skein_values::kind::SYSTEM_NAMESPACE;
use skein_values::rank::RestoreRank;

pub use self::projects::ProjectChange;
pub use self::trash::{ProjectMembership, TrashedData, TrashedObject, TrashedProject};
use crate::History;
use crate::fields::FieldValues;
use crate::kinds::{IMAGE_TAGS, ObjectName, SECRET};
use crate::object::{ObjectHistory, differences, is_element, is_visible};
use crate::operation::{Operation, OperationPart, by_name};

/// The most characters of a value that are shown.
const MAX_VALUE_CHARS: usize = 2000;

/// Whether the caller may see an object.
pub type VisibilityCheck<'a> = &'a dyn Fn(&ObjectHistory) -> bool;

/// A response with items.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ItemList<T> {
    pub items: Vec<T>,
    /// Why they may be incomplete.
    pub warnings: Vec<String>,
}

/// A reference to an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    pub kind: String,
    /// Empty if it has none.
    pub namespace: String,
    pub name: String,
}

impl From<&ObjectName> for ObjectRef {
    fn from(name: &ObjectName) -> Self {
        ObjectRef { kind: name.short_kind().to_owned(), namespace: name.namespace.clone(), name: name.name.clone() }
    }
}

impl std::fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.kind, self.namespace, self.name)
    }
}

/// A field before and after; `None` where it is absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldDiff {
    pub path: String,
    /// Before.
    pub from: Option<String>,
    /// After.
    pub to: Option<String>,
}

/// What happens to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    /// `created`, `changed` or `deleted`.
    pub action: String,
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    /// The changed fields, if the caller requested them.
    pub fields: Vec<FieldDiff>,
}

/// A line of the history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryItem {
    /// The id that `undo` takes.
    pub id: String,
    /// When, as RFC 3339.
    pub time: String,
    /// The time in Unix milliseconds.
    pub time_ms: u64,
    /// Who; empty if that is unknown.
    pub user: String,
    /// At which machine.
    #[serde(rename = "machine")]
    pub node: String,
    /// With which tool.
    pub tool: String,
    /// What changed, in a line.
    pub summary: String,
    /// What changed.
    pub changes: Vec<ObjectChange>,
    /// For an undo, the id of what it took back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// Whether it only stops, starts, scales or restarts workloads, or changes what a Compose project notes about itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_switches: bool,
    /// Set if it changed the services or the files of one Compose project, and nothing outside of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectChange>,
    /// For the end of a partition, its report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge: Option<HealedPartition>,
}

/// A field and its last write. The author is empty where that is not kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FieldBlame {
    pub path: String,
    pub value: String,
    /// Who wrote it.
    pub user: String,
    /// At which machine.
    #[serde(rename = "machine")]
    pub node: String,
    /// With which tool.
    pub tool: String,
    /// When, in Unix milliseconds.
    pub time_ms: u64,
}

/// A request to undo.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct UndoRequest {
    /// The operation, or the uid of one deleted claim; `None`: the caller's last operation, or with data the last update.
    pub id: Option<String>,
    /// Only says what it would do.
    pub dry_run: bool,
    /// Goes ahead although something is missing.
    pub partial: bool,
    /// Takes a copy of a volume that may lack writes.
    pub accept_stale: bool,
    /// Gives claims the data that they had before the operation's updates.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_data: bool,
    /// What becomes of the data of workloads that only a command connects with the updated ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub neighbours: Option<NeighbourPolicy>,
    /// Without an id: takes the last operation in this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// If given, the undo changes nothing unless its plan still has this [`UndoResult::version`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// See [`UndoRequest::neighbours`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NeighbourPolicy {
    /// It stays as it is.
    Keep,
    /// It gets its snapshots too.
    RollBack,
}

/// What an undo would do, or has done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UndoResult {
    pub operation: HistoryItem,
    /// Changes with the writes, and with the volumes that they end.
    #[serde(default)]
    pub version: String,
    /// The writes.
    pub steps: Vec<ObjectChange>,
    /// What the writes do to services, volumes and Compose files, in sentences.
    #[serde(default)]
    pub outcomes: Vec<String>,
    /// What was changed since.
    pub left_alone: Vec<String>,
    /// What cannot return.
    pub missing: Vec<String>,
    /// What else the user should know.
    pub warnings: Vec<String>,
    /// Whether the writes were made.
    pub done: bool,
    /// The volumes whose claims it deletes.
    #[serde(default)]
    pub volumes: Vec<EndedVolume>,
    /// The snapshots from before the operation's updates. They come back only with [`UndoRequest::with_data`].
    #[serde(default)]
    pub snapshots: Vec<EarlierData>,
    /// The pods that it restarts, since a claim of theirs gets other data.
    #[serde(default)]
    pub restarts: Vec<ObjectRef>,
    /// What was written, and not seen to take effect.
    #[serde(default)]
    pub pending: Vec<String>,
    /// Whether the earlier state was seen to be back, with nothing left alone or missing.
    #[serde(default)]
    pub whole: bool,
    /// Sentences about the data that does not return as it was before the operation's updates.
    #[serde(default)]
    pub data_notes: Vec<String>,
}

/// The snapshot of a claim from before an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EarlierData {
    /// The claim.
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    /// When it was taken, in Unix milliseconds.
    pub taken_ms: u64,
    /// The room that it takes.
    pub bytes: u64,
    /// Whether this undo brings it back.
    pub returns: bool,
}

/// A volume whose claim an undo deletes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndedVolume {
    /// The claim.
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    pub uid: String,
    /// The room that its data takes; `None` if it has none, or that could not be measured.
    pub bytes: Option<u64>,
    /// What becomes of that, as the end of a sentence, such as `goes to the trash for 24 hours`.
    pub fate: String,
}

pub(crate) fn show(name: &ObjectName, path: &str, value: &Scalar) -> String {
    let text = match value {
        // Annotations repeat the data.
        _ if name.kind.as_str() == SECRET && path != "type" && !path.starts_with("metadata.labels") => {
            "(hidden)".into()
        }
        Scalar::Blob(_) => "(not kept)".into(),
        Scalar::Str(text) | Scalar::External(text) | Scalar::Json(text) => text.clone(),
        other => format!("{other:?}").into(),
    };
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], text.len()),
        None => text.to_string(),
    }
}

/// Whether a field is worth a line. kubectl's annotation repeats the whole object.
pub(crate) fn is_listed(path: &str) -> bool {
    is_visible(path) && !path.contains("kubectl.kubernetes.io/last-applied-configuration")
}

pub(crate) fn change(action: UndoAction, name: &ObjectName, edits: &[FieldEdit]) -> ObjectChange {
    let field = |FieldEdit { path, from, to }: &FieldEdit| {
        let [from, to] = [from, to].map(|value| value.as_ref().map(|value| show(name, path, value)));
        match (is_element(path), from.is_some(), to.is_some()) {
            (true, true, true) => {
                FieldDiff { path: path.to_string(), from: Some("(moved)".into()), to: Some("(moved)".into()) }
            }
            (true, ..) => FieldDiff {
                path: path.to_string(),
                from: from.and(Some(String::new())),
                to: to.and(Some(String::new())),
            },
            (false, ..) => FieldDiff { path: path.to_string(), from, to },
        }
    };
    let action = match action {
        UndoAction::Create => "created",
        UndoAction::Change => "changed",
        UndoAction::Delete => "deleted",
    };
    let fields = edits.iter().filter(|edit| is_listed(&edit.path)).map(field).collect();
    ObjectChange { action: action.to_owned(), object_ref: name.into(), fields }
}

fn change_of(object: &ObjectHistory, part: &OperationPart) -> Option<ObjectChange> {
    let name = &object.name;
    let edits = || part.edits(object);
    match (part.creates(object), part.deletes) {
        (true, true) => None,
        (true, false) => Some(change(UndoAction::Create, name, &edits())),
        (false, true) => {
            Some(change(UndoAction::Delete, name, &differences(&object.before_deletion(), &FieldValues::new())))
        }
        // The slot of a pod that is deleted stays.
        (false, false)
            if crate::kinds::is_derived(&object.key) && edits().iter().any(|edit| edit.path.contains("placement")) =>
        {
            Some(change(UndoAction::Delete, name, &[]))
        }
        (false, false) => Some(change(UndoAction::Change, name, &edits())).filter(|change| !change.fields.is_empty()),
    }
}

fn summary(changes: &[ObjectChange]) -> String {
    let Some(first) = changes.first() else { return String::new() };
    let detail = match &first.fields[..] {
        _ if first.action != "changed" => String::new(),
        [FieldDiff { path, from: Some(from), to: Some(to) }] if from != to && from.len().max(to.len()) <= 40 => {
            format!(": {} {from} -> {to}", path.trim_end_matches(['"', ']']).rsplit(['.', '/']).next().unwrap_or(path))
        }
        [diff] => format!(": {}", diff.path),
        several => format!(": {} fields", several.len()),
    };
    let more = if changes.len() > 1 { format!(", and {} more", changes.len() - 1) } else { String::new() };
    let is_made_again = changes.iter().any(|other| other.object_ref == first.object_ref && other.action == "created");
    let description = match &first.fields[..] {
        [diff] if diff.path.ends_with(switches::RESTARTED_AT) => format!("restarted {}", first.object_ref),
        // A Job's template cannot be changed.
        _ if first.object_ref.kind == "Job" && first.action == "deleted" && is_made_again => {
            format!("replaced {}", first.object_ref)
        }
        _ => format!("{} {}{detail}", first.action, first.object_ref),
    };
    for_images(first).unwrap_or(description) + &more
}

/// A change of the cluster's tags, as the command that made it.
fn for_images(change: &ObjectChange) -> Option<String> {
    #[derive(Deserialize)]
    struct ImageTag {
        name: String,
    }
    let ObjectRef { kind, namespace, name } = &change.object_ref;
    if kind != "ConfigMap" || ((namespace != SYSTEM_NAMESPACE || name != IMAGE_TAGS) && name != OWN_TAGS) {
        return None;
    }
    // What somebody else has put there is no tag.
    let name = |value: &Option<String>| {
        serde_json::from_str::<ImageTag>(value.as_ref()?).ok().map(|tag| short_name(&tag.name).to_owned())
    };
    let pushed = change.fields.iter().find_map(|field| name(&field.to)).map(|name| format!("pushed image {name}"));
    pushed.or_else(|| {
        change.fields.iter().find_map(|field| name(&field.from)).map(|item| format!("removed image {item}"))
    })
}

impl History {
    /// What an operation did to the objects that the caller may see, with their fields. `None` if that is nothing.
    pub fn item(&self, operation: &Operation, rights: VisibilityCheck<'_>) -> Option<HistoryItem> {
        let mut parts: Vec<_> = by_name(operation, &self.objects).into_values().flatten().collect();
        // The summary names the first: a namespace before its workloads, and those before what they use.
        parts.sort_by_key(|(object, _)| match object.name.rank() {
            RestoreRank::Container => 0,
            RestoreRank::Custom | RestoreRank::Workload => 1,
            RestoreRank::Claim => 2,
            RestoreRank::Named | RestoreRank::LateVolume => 3,
            RestoreRank::ConfigMap | RestoreRank::Other => 4,
            RestoreRank::Limit | RestoreRank::Admission => 5,
        });
        let visible = parts.into_iter().filter(|(object, _)| rights(object));
        let (objects, changes): (Vec<&ObjectHistory>, Vec<ObjectChange>) =
            visible.filter_map(|(object, part)| Some((object, change_of(object, part)?))).unzip();
        let project = ProjectChange::from_changes(operation, &objects, &changes);
        let plain = project.as_ref().map(ProjectChange::summary).or_else(|| projects::for_node(&changes));
        let (time_ms, summary) = (operation.stamp.millis(), plain.unwrap_or_else(|| summary(&changes)));
        (!changes.is_empty()).then(|| HistoryItem {
            id: operation.id.clone(),
            time: skein_values::time::rfc3339(time_ms),
            time_ms,
            user: operation.user.clone(),
            node: self.node(&operation.node),
            tool: operation.tool.clone(),
            summary: operation
                .reason
                .as_ref()
                .map_or_else(|| summary.clone(), |reason| format!("{summary} ({reason})")),
            only_switches: switches::only_switches(&changes),
            changes,
            undoes: operation.undoes.clone(),
            project,
            merge: None,
        })
    }

    /// What differs from `since_ms`, whoever changed it.
    pub fn diff(&self, since_ms: u64, rights: VisibilityCheck<'_>) -> ItemList<ObjectChange> {
        let mut parts: BTreeMap<usize, OperationPart> = BTreeMap::new();
        for (place, part) in self.operations.iter().flat_map(|operation| &operation.parts) {
            let (object, sum) = (&self.objects[*place], parts.entry(*place).or_default());
            sum.writes.extend(part.writes.iter().filter(|write| object.writes[**write].stamp.millis() >= since_ms));
            sum.writes.sort_unstable();
            sum.deletes |= part.deletes;
        }
        let mut list = ItemList { items: Vec::new(), warnings: Vec::new() };
        for (place, part) in parts {
            let object = &self.objects[place];
            if !rights(object) || object.deleted_ms.is_some_and(|ms| ms < since_ms) {
                continue;
            }
            list.items.extend(change_of(object, &part));
            let recent = object.writes.iter().filter(|write| write.stamp.millis() >= since_ms).count();
            if object.has_gaps && recent >= skein_crdt_state::checkpoint::COMPACT_AFTER {
                list.warnings
                    .push(format!("{} was written so often that its history does not reach that far", object.name));
            }
        }
        let policy = &self.context.policy;
        let reach_ms = self.context.horizon.deleted_ms.max(policy.emptying.as_ref().map_or(0, |last| last.at_ms));
        if since_ms <= reach_ms || since_ms.saturating_add(policy.period_ms) <= self.context.now.wall_ms {
            list.warnings
                .push("the trash does not reach that far, so objects that were deleted may be missing".to_owned());
        }
        list
    }

    /// The fields of an object, each with its last write.
    pub fn blame(&self, object: &ObjectHistory) -> Vec<FieldBlame> {
        let line = |(path, value): (&skein_crdt_state::LeafPath, &Scalar)| {
            let value = if is_element(path) { String::new() } else { show(&object.name, path, value) };
            let line = FieldBlame { path: path.to_string(), value, ..FieldBlame::default() };
            let write = object.writes.iter().find(|write| Some(&write.id) == object.authors.get(path));
            let Some(Operation { user, tool, node, stamp, .. }) = write.map(Operation::from_write) else { return line };
            FieldBlame { user, tool, node: self.node(&node), time_ms: stamp.millis(), ..line }
        };
        object.fields.iter().filter(|(path, _)| is_listed(path)).map(line).collect()
    }

    /// Whether the history has an object, deleted or not.
    pub fn has(&self, key: &ObjectKey) -> bool {
        self.objects.binary_search_by(|object| object.key.cmp(key)).is_ok()
    }
}

/// What a step does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndoAction {
    /// Creates the next incarnation.
    Create,
    /// Changes fields.
    Change,
    /// Deletes the object.
    Delete,
}

/// A partition that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HealedPartition {
    /// When it began, in Unix milliseconds.
    pub from_ms: u64,
    /// When it ended.
    pub to_ms: u64,
    /// This node's side, then the other.
    pub sides: [PartitionSide; 2],
    /// The fields to which the sides gave different values.
    pub conflicts: Vec<MergeConflict>,
    /// The edits of objects that the other side deleted.
    pub lost_edits: Vec<LostEdit>,
    /// The pods and Jobs that ran on both sides, in words.
    pub ran_twice: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSide {
    /// The names of its nodes.
    #[serde(rename = "machines")]
    pub nodes: Vec<String>,
    /// The ids of its operations.
    pub operations: Vec<String>,
}

/// A field that both sides wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeConflict {
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    /// The field.
    pub path: String,
    /// In a Compose project, the field as its file names it, such as `image of service web in shop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// Each side's last value.
    pub values: [SideValue; 2],
}

/// One side's value of a field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SideValue {
    /// `None`: it removed the field.
    pub value: Option<String>,
    /// Who wrote it.
    pub user: String,
    /// On which node.
    #[serde(rename = "machine")]
    pub node: String,
    /// Whether the merge chose it.
    pub stands: bool,
}

/// An edit that was lost to a concurrent deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostEdit {
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    /// Who edited it.
    pub user: String,
    /// On which node.
    #[serde(rename = "machine")]
    pub node: String,
    /// In which operation.
    pub operation: String,
}
