//! The conflicts as users see them, in `skein conflicts` and the dashboard.
//!
//! The API sends these types as JSON. They never hold a Secret's value.

use serde::{Deserialize, Serialize};
use skein_crdt_state::{ObjectKey, Store};
use skein_model::conflicts::repair::{FieldValues, copy_part};
use skein_model::conflicts::saved::{OverruledChange, SavedVersion, current_fields};
use skein_model::conflicts::{self as fields, SourcePart, ValueWrite};
use skein_model::objects::volume_claim::dir;
use skein_primitives::NodeId;

use super::resolve::NOT_KEPT_REASON;
use super::{ApplicationConflict, ConflictSide, ContestedObject, DiscardedWork};
use crate::compose;
use crate::kinds::ObjectName;
use crate::report::{EndedVolume, ObjectChange, ObjectRef};

/// The conflict of one application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConflictReport {
    /// The name that `take` and `keep` take.
    pub application: String,
    /// See [`ApplicationConflict::version`].
    pub version: String,
    /// What is wrong, in sentences.
    pub findings: Vec<String>,
    pub sides: Vec<SideReport>,
}

/// What one side did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SideReport {
    /// The names of the side's nodes. `take` accepts any of them as the name of the side.
    #[serde(rename = "machines")]
    pub nodes: Vec<String>,
    pub changes: Vec<SideChange>,
}

/// One thing that a side did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SideChange {
    #[serde(flatten)]
    pub object_ref: ObjectRef,
    /// In a Compose project, the object as its file names it, such as `service web`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// What it did, such as `set spec.replicas to 3`.
    pub what: String,
    /// Empty if that is unknown.
    pub user: String,
    pub tool: String,
    /// When, in Unix milliseconds; 0 if that is unknown.
    pub time_ms: u64,
    pub in_force: bool,
}

/// How a conflict is resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Resolution {
    /// Switches to one side's version, with its Secrets and its data.
    Take,
    /// Accepts the merge.
    Keep,
}

/// A request to resolve a conflict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResolveRequest {
    pub application: String,
    pub resolution: Resolution,
    /// A node of the side to take. It can be left out if only one side has lost anything.
    #[serde(default)]
    pub from: Option<String>,
    /// Only says what it would do.
    #[serde(default)]
    pub dry_run: bool,
    /// Goes ahead although something is missing.
    #[serde(default)]
    pub partial: bool,
    /// If given, the request fails unless the conflict still has this [`ConflictReport::version`].
    #[serde(default)]
    pub version: Option<String>,
}

/// What a resolution would do, or has done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResolutionResult {
    /// The conflict before.
    pub conflict: ConflictReport,
    /// The nodes of the side that is taken; none for `keep`.
    pub taken: Vec<String>,
    /// The id that `undo` takes.
    pub operation: String,
    pub steps: Vec<ObjectChange>,
    /// What the steps do to services, volumes and Compose files, in sentences.
    #[serde(default)]
    pub outcomes: Vec<String>,
    /// The volumes whose claims it deletes.
    pub volumes: Vec<EndedVolume>,
    pub restarts: Vec<ObjectRef>,
    /// What stays as it is, and what is given up.
    pub notes: Vec<String>,
    /// What cannot be done.
    pub missing: Vec<String>,
    pub warnings: Vec<String>,
    /// What was written, and not seen to take effect.
    pub pending: Vec<String>,
    /// Whether the writes were made.
    pub done: bool,
}

/// A node's name.
pub fn machine(store: &Store, node: &NodeId) -> String {
    store.members().get(node).map_or_else(|| node.short(), |member| member.name.clone())
}

impl ContestedObject {
    /// What is wrong with it, in sentences.
    pub fn findings(&self, store: &Store) -> Vec<String> {
        let mut findings: Vec<String> =
            self.discards.iter().filter_map(|discard| self.finding(store, discard)).collect();
        findings.dedup();
        findings
    }

    /// The number of the revision, if it is a record of Helm's.
    fn helm_revision(&self) -> Option<u64> {
        super::revisions::revision_number(&self.name.name)
    }

    /// The text that a field holds, if the object is a Compose project's record.
    fn source_part(&self, store: &Store, field: &fields::FieldConflict) -> Option<SourcePart> {
        store.object(&self.key).filter(|object| fields::is_compose_record(object))?;
        SourcePart::at(&field.path)
    }

    /// See [`SideChange::subject`].
    fn subject(&self, store: &Store) -> Option<String> {
        let leaves = store.object(&self.key)?.leaves().iter().filter(|(path, _)| path.starts_with("metadata."));
        compose::subject(&self.name, &leaves.map(|(path, leaf)| (path.clone(), leaf.value.clone())).collect())
    }

    fn finding(&self, store: &Store, discard: &DiscardedWork) -> Option<String> {
        let (subject, node_name) = (self.subject(store), |node| machine(store, node));
        let name = subject.as_ref().map_or_else(|| self.name.to_string(), |subject| format!("The {subject}"));
        let field_name = |path: &str| field_name(subject.as_deref(), path);
        Some(match discard {
            DiscardedWork::Value(_) if self.helm_revision().is_some() => {
                format!("Helm's revision {} was written on both sides.", self.helm_revision()?)
            }
            DiscardedWork::Value(field) => {
                let lost: Vec<String> = field.lost.iter().map(|lost| node_name(&lost.node)).collect();
                if field.lost.iter().any(|lost| lost.write == field.kept.write) {
                    return Some(format!("{name} grants only what the {} of all sides grant.", field.path));
                }
                let (kept, lost) = (node_name(&field.kept.node), lost.join(" or "));
                match self.source_part(store, field).map(SourcePart::name) {
                    Some(part) => format!(
                        "The stored {part} is from {kept}, not from {lost}. The next deploy removes the changes that it lacks."
                    ),
                    None => format!("{name} has {} from {kept}, not from {lost}.", field_name(&field.path)),
                }
            }
            DiscardedWork::Overruled(node, OverruledChange::Removal { path, .. }) => {
                format!("{name} still has {}, which was removed on {}.", field_name(path), node_name(node))
            }
            DiscardedWork::Overruled(node, OverruledChange::Edit { element }) => {
                format!("{name} no longer has {}, which was edited on {}.", field_name(element), node_name(node))
            }
            DiscardedWork::Invalid(reason) => format!("{name} is invalid after a merge: {reason}."),
            DiscardedWork::Repaired(repair) => {
                format!("{name} was invalid after a merge, and is repaired: {}.", repair.reason)
            }
            DiscardedWork::Dir(node) => {
                format!("{} has files of the claim {} that its pods do not see.", node_name(node), self.name.name)
            }
            DiscardedWork::Deleted { holder, deleter } => {
                let place = deleter.as_ref().map_or_else(String::new, |deleter| format!(" on {}", node_name(deleter)));
                format!("{name} was deleted{place} by somebody who had not seen the work on {}.", node_name(holder))
            }
            DiscardedWork::Interrupted(command) => format!("This has not finished: {command}."),
        })
    }
}

impl ApplicationConflict {
    /// The sentences about some of its objects, each once.
    fn findings(&self, store: &Store, is_visible: impl Fn(&ObjectKey) -> bool) -> Vec<String> {
        let mut findings = Vec::new();
        for finding in
            self.objects.iter().filter(|object| is_visible(&object.key)).flat_map(|object| object.findings(store))
        {
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }
        findings.extend(self.lack_of_content());
        findings
    }

    /// The sentence which says that some of what was saved is not kept.
    pub fn lack_of_content(&self) -> Option<String> {
        let lacks = self.saved.iter().any(|saved| saved.bytes == 0);
        lacks.then(|| format!("Some of what was discarded is not kept: {NOT_KEPT_REASON}."))
    }

    /// The report of the objects that the reader may see. `None` if there are none.
    pub fn report(&self, store: &Store, is_visible: impl Fn(&ObjectKey) -> bool) -> Option<ConflictReport> {
        let visible: Vec<&ContestedObject> = self.objects.iter().filter(|object| is_visible(&object.key)).collect();
        let side = |side: &ConflictSide| SideReport {
            nodes: side.nodes(store),
            changes: visible.iter().flat_map(|object| self.changes(store, side, object)).collect(),
        };
        (!visible.is_empty()).then(|| ConflictReport {
            application: self.application.clone(),
            version: self.version(),
            findings: self.findings(store, &is_visible),
            sides: self.sides.iter().map(side).collect(),
        })
    }

    /// What a side did to an object.
    pub fn changes(&self, store: &Store, side: &ConflictSide, object: &ContestedObject) -> Vec<SideChange> {
        let saved = self.versions(side, &object.key).last();
        let author = saved.and_then(|saved| saved.summary.author.as_ref());
        let subject = object.subject(store).or_else(|| compose::subject(&object.name, &saved?.fields(store)?));
        let field_name = |path: &str| field_name(subject.as_deref(), path);
        let change = |description: String, in_force| SideChange {
            object_ref: (&object.name).into(),
            subject: subject.clone(),
            what: description,
            user: author.map_or_else(String::new, |author| author.user.clone()),
            tool: author.map_or_else(String::new, |author| author.manager.clone()),
            time_ms: author.map_or(0, |author| author.stamp.millis()),
            in_force,
        };
        let is_on_side = |node| side.nodes.contains(node);
        let mut changes = Vec::new();
        for discard in &object.discards {
            match discard {
                DiscardedWork::Value(field) => changes.extend(self.value_change(store, side, object, field)),
                DiscardedWork::Overruled(node, OverruledChange::Removal { path, .. }) if is_on_side(node) => {
                    changes.push(change(format!("removed {}", field_name(path)), false));
                }
                DiscardedWork::Overruled(node, OverruledChange::Edit { element }) if is_on_side(node) => {
                    changes.push(change(format!("edited {}", field_name(element)), false));
                }
                DiscardedWork::Repaired(repair) => {
                    let parts = saved.and_then(|saved| compare_parts(store, saved, &repair.parts));
                    let local = parts.into_iter().flatten();
                    changes.extend(local.map(|(part, is_same)| change(format!("had a valid {part}"), is_same)));
                }
                DiscardedWork::Dir(node) if is_on_side(node) => {
                    let (path, node_name) = (dir(&object.key, &store.cluster()), machine(store, node));
                    changes.push(change(format!("wrote data, which is in {path} on {node_name}"), false));
                }
                DiscardedWork::Deleted { holder, .. } if is_on_side(holder) => {
                    let did = if object.name.is_claim() { "used its data" } else { "created or changed it" };
                    changes.push(change(did.to_owned(), false));
                }
                _ => {}
            }
        }
        changes.dedup();
        changes
    }

    fn value_change(
        &self,
        store: &Store,
        side: &ConflictSide,
        object: &ContestedObject,
        field: &fields::FieldConflict,
    ) -> Option<SideChange> {
        let is_local = |value: &&ValueWrite| self.has_write(side, &object.key, value.write, &value.node);
        let lost = field.lost.iter().find(is_local);
        let value = lost.or(Some(&field.kept).filter(is_local))?;
        let subject = object.subject(store);
        let name = field_name(subject.as_deref(), &field.path);
        let description = match object.helm_revision() {
            Some(revision) if &*field.path == crate::helm::RECORD => format!("wrote Helm's revision {revision}"),
            Some(_) => return None,
            None => match object.source_part(store, field) {
                Some(part) => format!("changed the {}", part.name()),
                None if subject.is_some() && compose::is_reference(&field.path) => format!("changed {name}"),
                None => format!("set {name} to {}", value.value),
            },
        };
        Some(SideChange {
            object_ref: (&ObjectName::from_key(&object.key)).into(),
            subject,
            what: description,
            user: value.user.clone(),
            tool: value.manager.clone(),
            time_ms: value.stamp.millis(),
            in_force: lost.is_none(),
        })
    }
}

impl ConflictSide {
    /// The names of its nodes, sorted.
    pub fn nodes(&self, store: &Store) -> Vec<String> {
        let mut names: Vec<String> = self.nodes.iter().map(|node| machine(store, node)).collect();
        names.sort();
        names
    }
}

/// A field as the Compose file names it, if its object has a `subject` there.
fn field_name(subject: Option<&str>, path: &str) -> String {
    subject.map_or_else(|| path.to_owned(), |_| compose::attribute(path))
}

/// Whether the object still has each part as a saved version had it.
fn compare_parts<'a>(
    store: &Store,
    saved: &SavedVersion,
    parts: impl IntoIterator<Item = &'a String>,
) -> Option<Vec<(&'a String, bool)>> {
    let (version, current) = (saved.fields(store)?, current_fields(store, store.object(&saved.summary.object)?));
    let part_of = |fields: &FieldValues, part: &str| {
        let mut local = FieldValues::new();
        copy_part(fields, &mut local, part);
        local
    };
    Some(parts.into_iter().map(|part| (part, part_of(&version, part) == part_of(&current, part))).collect())
}
