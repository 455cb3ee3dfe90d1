//! Renders workloads: the stored spec, and a status that each kind's module builds from pod counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value, json};
use skein_crdt_state::{ObjectKey, ObjectState, Store};

use super::facts::Facts;
use super::node::NODE_KIND;
use super::trouble::Troubles;
use super::{Made, Sources, trouble};
use crate::controllers::{LINKS, WorkloadKind, replica_set_status};
use crate::model::autoscaler::AUTOSCALER_KIND;
use crate::model::budget::BUDGET_KIND;
use crate::model::needs::PodNeeds;
use crate::model::volume_claim::{VOLUME_CLAIM_KIND, VOLUME_KIND};
use crate::model::workload::PodSetSpec;
use crate::model::{REPLICA_SET_KIND, REVISION_KIND};
use crate::slot::past::Past;

/// The input from which a workload kind builds its status.
pub(crate) struct Standing<'a> {
    /// As it is stored.
    pub(crate) object: &'a ObjectState,
    /// Everything that is known.
    pub(crate) store: &'a Store,
    /// Milliseconds since the Unix epoch.
    pub(crate) wall_ms: u64,
    /// Its slot owners: one per template, or itself.
    pub(crate) sets: Vec<&'a ObjectKey>,
    /// Its pods' problems.
    pub(crate) troubles: Troubles,
    facts: &'a Facts,
}

impl Standing<'_> {
    /// How the pods of a set do, which must be ready for so many seconds to count as available.
    pub(crate) fn count(&self, set: &ObjectKey, min_ready_s: u32) -> Count {
        self.facts.count(set, min_ready_s, self.wall_ms)
    }

    /// How many nodes run a pod of their own that asks for this.
    pub(crate) fn nodes_for(&self, needs: &PodNeeds) -> u64 {
        self.facts.nodes_for(needs)
    }

    /// The non-pod objects it created and controls.
    pub(crate) fn made(&self) -> impl Iterator<Item = &Arc<ObjectState>> {
        self.facts.makers.made_by(self.store, self.object.key())
    }

    /// The completion state of a set's slots.
    pub(crate) fn work(&self, set: &ObjectKey) -> Work {
        self.facts.tallies.get(set).map(|tally| tally.work.clone()).unwrap_or_default()
    }
}

/// The derived fields of a workload.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// Its field `status`.
    pub(crate) fields: Map<String, Value>,
    /// Annotations, each with its text.
    pub(crate) annotations: Vec<(&'static str, String)>,
    /// When its inputs last changed, in milliseconds since the Unix epoch.
    pub(crate) newest_ms: u64,
    /// When it next changes with time alone, in milliseconds since the Unix epoch.
    pub(crate) due_ms: Option<u64>,
}

/// How the pod of one slot does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Summary {
    /// Since when it is ready, in milliseconds since the Unix epoch; `None`: it is not.
    pub(super) ready_since_ms: Option<u64>,
    /// When it last got further: was made, placed, or became ready or unready.
    pub(super) progress_ms: u64,
    /// Whether it runs, or is about to.
    pub(super) is_active: bool,
    /// The outcome of the slot's earlier pods, if relevant.
    pub(super) past: Option<Outcome>,
}

/// The outcome of a slot's earlier pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) failed: u32,
    /// Whether the slot's work succeeded; `None`: still in progress.
    pub(super) is_done: Option<bool>,
}

impl Outcome {
    pub(super) fn of(past: &Past) -> Self {
        Outcome { failed: past.ended.failed, is_done: past.ended.is_final().then(|| past.is_done()) }
    }
}

/// The completion state of slots, by index.
#[derive(Debug, Clone, Default)]
pub(crate) struct Work {
    /// How many pods run, or are about to.
    pub(crate) active: u64,
    /// How many have failed.
    pub(crate) failed: u64,
    /// Completed indexes.
    pub(crate) done: BTreeSet<u32>,
    /// Permanently failed indexes.
    pub(crate) given_up: BTreeSet<u32>,
}

impl Work {
    fn add(&mut self, slot: &ObjectKey, summary: &Summary) {
        self.active += u64::from(summary.is_active);
        let (Some(past), Ok(number)) = (summary.past, slot.name().parse()) else { return };
        self.failed += u64::from(past.failed);
        match past.is_done {
            Some(true) => drop(self.done.insert(number)),
            Some(false) => drop(self.given_up.insert(number)),
            None => {}
        }
    }

    fn remove(&mut self, slot: &ObjectKey, summary: &Summary) {
        self.active -= u64::from(summary.is_active);
        let (Some(past), Ok(number)) = (summary.past, slot.name().parse::<u32>()) else { return };
        self.failed -= u64::from(past.failed);
        self.done.remove(&number);
        self.given_up.remove(&number);
    }
}

/// How the pods of a workload do.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Count {
    /// How many there are.
    pub(crate) replicas: u64,
    /// How many are ready.
    pub(crate) ready: u64,
    /// How many have been for long enough.
    pub(crate) available: u64,
    /// When one of them last got further, in milliseconds since the Unix epoch.
    pub(crate) progress_ms: u64,
    /// When the next ready pod becomes available.
    pub(crate) due_ms: Option<u64>,
}

/// How the pods of one ReplicaSet do, counted as they change: thousands are not looked at for one.
#[derive(Debug, Default)]
pub(super) struct Tally {
    by_slot: BTreeMap<ObjectKey, Summary>,
    ready: u64,
    /// How many got further last at each moment.
    progress: BTreeMap<u64, u64>,
    work: Work,
}

impl Tally {
    /// Takes in how the pod of a slot does, or that the slot is gone. Whether that is news.
    pub(super) fn set(&mut self, slot: &ObjectKey, summary: Option<Summary>) -> bool {
        let old = match summary {
            Some(summary) => self.by_slot.insert(slot.clone(), summary),
            None => self.by_slot.remove(slot),
        };
        if let Some(old) = old {
            self.work.remove(slot, &old);
            self.ready -= u64::from(old.ready_since_ms.is_some());
            if let Some(count) = self.progress.get_mut(&old.progress_ms) {
                *count -= 1;
                if *count == 0 {
                    self.progress.remove(&old.progress_ms);
                }
            }
        }
        if let Some(new) = summary {
            self.work.add(slot, &new);
            self.ready += u64::from(new.ready_since_ms.is_some());
            *self.progress.entry(new.progress_ms).or_default() += 1;
        }
        old != summary
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_slot.is_empty()
    }

    fn count(&self, min_ready_s: u32, wall_ms: u64) -> Count {
        let progress_ms = self.progress.last_key_value().map_or(0, |(ms, _)| *ms);
        let replicas = self.by_slot.len() as u64;
        let mut count = Count { replicas, ready: self.ready, available: self.ready, progress_ms, due_ms: None };
        if min_ready_s > 0 {
            // A node's clock that is ahead of this one makes its pods wait for longer, at most by that.
            let from = |since_ms: u64| since_ms.saturating_add(u64::from(min_ready_s) * 1000);
            let waits = self.by_slot.values().filter_map(|s| s.ready_since_ms).map(from).filter(|ms| *ms > wall_ms);
            for from_ms in waits {
                count.available -= 1;
                count.due_ms = earlier(count.due_ms, Some(from_ms));
            }
        }
        count
    }
}

impl Count {
    /// The counts that are left out when they are zero, as Kubernetes does.
    pub(crate) fn fields(&self) -> Map<String, Value> {
        let numbers = [("readyReplicas", self.ready), ("availableReplicas", self.available)];
        numbers.into_iter().filter(|(_, n)| *n > 0).map(|(field, n)| (field.to_owned(), n.into())).collect()
    }

    /// Counts others too.
    pub(crate) fn add(&mut self, other: Count) {
        self.replicas += other.replicas;
        self.ready += other.ready;
        self.available += other.available;
        self.progress_ms = self.progress_ms.max(other.progress_ms);
        self.due_ms = earlier(self.due_ms, other.due_ms);
    }
}

impl Facts {
    /// A stored object with its derived events, and when they next change with time alone.
    pub(super) fn render_object(&self, sources: &Sources<'_>, key: &ObjectKey) -> (Vec<Made>, Option<u64>) {
        let Some(object) = sources.store.object(key).filter(|_| sources.store.is_live(key)) else {
            return (Vec::new(), None);
        };
        if let Some(kind) = WorkloadKind::of(key) {
            return self.workload(sources, object, kind);
        }
        if let Some(volume) = self.copied.get(key) {
            return (self.copied_volume(sources, object, volume), None);
        }
        match key.kind().as_str() {
            REPLICA_SET_KIND => self.replica_set_of_deployment(sources, object),
            REVISION_KIND if key.segments().len() > LINKS => (vec![self.revision(sources, object)], None),
            VOLUME_CLAIM_KIND => (self.volume_claim(sources, object), None),
            VOLUME_KIND => (vec![self.persistent_volume(sources, object)], None),
            BUDGET_KIND => self.budget(sources, object),
            AUTOSCALER_KIND => (vec![self.autoscaler(sources, object)], None),
            NODE_KIND if !self.stands_alone(sources, key) => (Vec::new(), None),
            _ => {
                let idle_event = trouble::of_idle(sources, object);
                let mut made = self.render_plain(sources, object);
                let addresses = self.addresses_of_balancer(sources, key);
                super::network::show_addresses(sources.store, &mut made, &addresses);
                (std::iter::once(made).chain(idle_event).collect(), None)
            }
        }
    }

    fn count(&self, set: &ObjectKey, min_ready_s: u32, wall_ms: u64) -> Count {
        self.tallies.get(set).map_or_else(Count::default, |tally| tally.count(min_ready_s, wall_ms))
    }

    fn standing<'a>(&'a self, sources: &'a Sources<'_>, object: &'a ObjectState, troubles: Troubles) -> Standing<'a> {
        let owned = self.sets_of.get(object.key()).into_iter().flatten();
        let sets = if WorkloadKind::has_slots(object.key().kind()) { vec![object.key()] } else { owned.collect() };
        Standing { object, store: sources.store, wall_ms: sources.wall_ms, sets, troubles, facts: self }
    }

    fn workload(&self, sources: &Sources<'_>, object: &ObjectState, kind: &WorkloadKind) -> (Vec<Made>, Option<u64>) {
        let key = object.key();
        let mut standing = self.standing(sources, object, self.troubles_of_workload(key, sources.wall_ms));
        let own_status = (kind.status)(&mut standing);
        let troubles = standing.troubles;
        let mut made = self.render_plain(sources, object);
        made.newest_ms = made.newest_ms.max(own_status.newest_ms);
        for (name, text) in &own_status.annotations {
            annotate(&mut made.value, name, text);
        }
        set_status(&mut made.value, own_status.fields);
        let all = std::iter::once(made).chain(troubles.events(sources, key, kind)).collect();
        (all, earlier(own_status.due_ms, troubles.due_ms))
    }

    /// A current or past template in Kubernetes' form: the patch that restores it.
    fn revision(&self, sources: &Sources<'_>, object: &ObjectState) -> Made {
        let mut made = self.render_plain(sources, object);
        let Some(fields) = made.value.as_object_mut() else { return made };
        let spec = fields.remove("spec").unwrap_or_default();
        let mut template = spec.get("template").cloned().unwrap_or_default();
        if let Some(template) = template.as_object_mut() {
            template.insert("$patch".into(), "replace".into());
        }
        fields.insert("data".into(), json!({"spec": {"template": template}}));
        fields.insert("revision".into(), PodSetSpec::of(object).revision.into());
        made
    }

    /// Its Deployment determines its replicas and reports its problems.
    fn replica_set_of_deployment(&self, sources: &Sources<'_>, object: &ObjectState) -> (Vec<Made>, Option<u64>) {
        let mut standing = self.standing(sources, object, Troubles::default());
        let own_status = replica_set_status(&mut standing);
        let mut made = self.render_plain(sources, object);
        made.newest_ms = made.newest_ms.max(own_status.newest_ms);
        let replicas = own_status.fields.get("replicas").cloned().unwrap_or_default();
        if let Some(fields) = made.value.get_mut("spec").and_then(Value::as_object_mut) {
            fields.insert("replicas".into(), replicas);
        }
        set_status(&mut made.value, own_status.fields);
        (vec![made], own_status.due_ms)
    }
}

fn set_status(value: &mut Value, status: Map<String, Value>) {
    if let Some(fields) = value.as_object_mut() {
        fields.insert("status".into(), status.into());
    }
}

fn annotate(value: &mut Value, name: &str, text: &str) {
    let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let annotations = metadata.entry("annotations").or_insert_with(|| json!({}));
    if let Some(annotations) = annotations.as_object_mut() {
        annotations.insert(name.into(), text.into());
    }
}

/// The earlier of two moments, if there is one.
pub(crate) fn earlier(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    a.into_iter().chain(b).min()
}
