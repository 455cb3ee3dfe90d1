//! Decides what a restore would change.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Restore;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::manifest::{SavedVolume, size};
use crate::objects::{CLAIM, NAMESPACE, Object, SERVICE, remove};

/// The most fields that the line of a replaced object names.
const MAX_FIELDS_NAMED: usize = 6;
/// The list of revoked users. It is never replaced, since an older one would make their credentials valid again.
const REVOCATIONS: &str = "/api/v1/namespaces/kube-system/configmaps/skein-revoked";

/// The part of a backup to restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// Everything.
    All,
    /// A namespace with all that is in it.
    Namespace(String),
    /// One object; a claim with its data.
    Object {
        /// Its kind, such as `Deployment`.
        kind: String,
        /// Its namespace; empty if it has none.
        namespace: String,
        /// Its name.
        name: String,
    },
}

/// The changes of one restore, in order.
#[derive(Default)]
pub struct Plan<'a> {
    pub(super) steps: Vec<Step<'a>>,
    lines: Vec<String>,
}

pub(super) struct Step<'a> {
    /// The object as it should be.
    pub(super) object: Object,
    pub(super) exists: bool,
    /// The data that a claim gets.
    pub(super) data: Option<&'a SavedVolume>,
}

impl<'a> Plan<'a> {
    /// One line for each change, and for each volume that stays as it is.
    #[must_use]
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// How many objects would change.
    #[must_use]
    pub fn changes(&self) -> usize {
        self.steps.len()
    }

    fn add(&mut self, object: Object, exists: bool, data: Option<&'a SavedVolume>, detail: &str) {
        let verb = match (exists, object.kind()) {
            (false, _) => "create",
            (true, CLAIM) => "fill",
            (true, _) => "replace",
        };
        self.lines.push(format!("{verb:<8}{}{detail}", object.title()));
        self.steps.push(Step { object, exists, data });
    }

    /// Plans a claim. An existing one is never replaced, since that would delete its data.
    fn add_claim(&mut self, mut claim: Object, live: Option<&Object>, data: Option<&'a SavedVolume>) {
        let class = |claim: &Object| claim.value["spec"]["storageClassName"].clone();
        match (live, data) {
            (Some(live), _) if live.is_bound && live.is_restoring => {
                self.add(claim, true, None, " (its data has arrived; its pods still wait)");
            }
            (Some(live), Some(_)) if live.is_bound || class(live) != class(&claim) => {
                let why = if live.is_bound { "it has data" } else { "its class differs" };
                self.lines.push(format!("keep    {} ({why}; to restore it, delete it first)", claim.title()));
            }
            (Some(_), None) => {}
            (None, None) => self.add(claim, false, None, " (the backup has no data for it)"),
            (live, Some(volume)) => {
                remove(&mut claim.value, "/spec", &["dataSource", "dataSourceRef", "volumeName"]);
                self.add(claim, live.is_some(), data, &format!(" with its data ({})", size(volume.bytes)));
            }
        }
    }
}

pub(super) async fn plan<'a>(restore: &'a Restore, cluster: &dyn Cluster, selection: &Selection) -> Result<Plan<'a>> {
    let now = cluster.state().await?;
    let live: BTreeMap<String, &Object> = now.objects.iter().map(|object| (object.path(), object)).collect();
    let mut plan = Plan::default();
    for mut object in selected(restore, selection, &now.objects)? {
        let live = live.get(&object.path()).copied();
        if object.kind() == CLAIM {
            let is_its = |data: &&SavedVolume| data.namespace == object.namespace() && data.name == object.name();
            let data = restore.manifest.volumes.iter().find(is_its);
            plan.add_claim(object, live, data);
            continue;
        }
        let Some(live) = live else {
            plan.add(object, false, None, "");
            continue;
        };
        keep_addresses(&mut object, live);
        let fields = differences(&object.value, &live.value);
        if fields.is_empty() || object.path() == REVOCATIONS {
            continue;
        }
        let tried = cluster.call("PUT", format!("{}?dryRun=All", object.path()), without_owners(&object)).await;
        let next = "delete it and restore again";
        tried.map_err(|refusal| Error::Other(format!("{} cannot be replaced: {refusal}; {next}", object.title())))?;
        plan.add(object, true, None, &format!(" ({fields})"));
    }
    for step in &plan.steps {
        if let Some(volume) = step.data {
            cluster.can_keep(volume.form).await.map_err(|error| error.about(volume.title()))?;
        }
    }
    Ok(plan)
}

/// The selected objects in the order of their creation. One object brings its namespace along if that is gone.
fn selected(restore: &Restore, selection: &Selection, live: &[Object]) -> Result<Vec<Object>> {
    let is_namespace = |object: &Object, name: &str| object.kind() == NAMESPACE && object.name() == name;
    let is_selected = |object: &&Object| match selection {
        Selection::All => true,
        Selection::Namespace(name) => object.namespace() == name || is_namespace(object, name),
        Selection::Object { kind, namespace, name } => {
            object.kind() == kind && object.namespace() == namespace && object.name() == name
        }
    };
    let saved = &restore.state.objects;
    let mut objects: Vec<Object> = saved.iter().filter(is_selected).cloned().collect();
    let lacks = |what: String| {
        let backup = &restore.summary().name;
        Err(Error::Other(format!("backup {backup} has no {what}; check the name, or choose another with --backup")))
    };
    match selection {
        Selection::Namespace(name) if objects.is_empty() => return lacks(format!("namespace {name}")),
        Selection::Object { kind, namespace, name } if objects.is_empty() => {
            return lacks(format!("{kind} {}", format!("{namespace}/{name}").trim_start_matches('/')));
        }
        Selection::Object { namespace, .. } if !live.iter().any(|object| is_namespace(object, namespace)) => {
            objects.extend(saved.iter().find(|object| is_namespace(object, namespace)).cloned());
        }
        _ => {}
    }
    objects.sort_by_key(Object::rank);
    Ok(objects)
}

/// A Service that exists keeps its address, which cannot change.
fn keep_addresses(object: &mut Object, live: &Object) {
    for field in ["clusterIP", "clusterIPs"] {
        if let (SERVICE, Some(address)) = (live.kind(), live.value["spec"].get(field))
            && let Some(own) = object.value.pointer_mut(&format!("/spec/{field}"))
        {
            *own = address.clone();
        }
    }
}

/// The fields that differ, two levels deep and without values, which may be secret. Empty if none does.
fn differences(saved: &Value, live: &Value) -> String {
    let differing = |a: &Value, b: &Value| -> BTreeSet<String> {
        let fields = [a, b].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys());
        fields.filter(|field| a[*field] != b[*field]).cloned().collect()
    };
    let mut paths = Vec::new();
    for field in differing(saved, live) {
        let inner = differing(&saved[&field], &live[&field]);
        paths.extend(inner.iter().map(|inner| format!("{field}.{inner}")));
        paths.extend(inner.is_empty().then_some(field));
    }
    if paths.len() > MAX_FIELDS_NAMED {
        paths.truncate(MAX_FIELDS_NAMED);
        paths.push("...".to_owned());
    }
    paths.join(", ")
}

/// An object as it is first written. Its owners may not exist yet.
pub(super) fn without_owners(object: &Object) -> Value {
    let mut value = object.value.clone();
    remove(&mut value, "/metadata", &["ownerReferences"]);
    value
}
