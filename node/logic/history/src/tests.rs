//! Operations and their undos on real stores. Steps are made as the API makes them: as JSON and merge patches.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};
use skein_crdt_state::merge_cache::MergeCacheLimits;
use skein_crdt_state::store::new_cluster;
use skein_crdt_state::{
    ChangeMessage, DataKey, EpochId, Keyring, Kind, ListLayout, MergeCache, NameKey, ObjectKey, StoreIdentity,
};
use skein_crdt_state::{Store, layout};
use skein_model::custom::{self, StoredValues};
use skein_primitives::{Instant, Keypair, Now};

use crate::report::UndoAction;
use crate::undo::{UndoPlan, rewrite_uids};
use crate::{History, HistoryGaps, HistorySnapshot, ObjectName, RetentionPolicy, SessionInfo, Trash, TrashTime};

mod claims;
mod compose;
mod conflicts;
mod data;
mod deletions;
mod merges;
mod migrations;
mod projects;
mod replaced;
mod trash;
mod undos;
mod volumes;

const POLICY: RetentionPolicy = RetentionPolicy { period_ms: 7 * crate::trash::DAY_MS, emptying: None };
const WIDGET: &str = "widgets.example.com";

struct Machine {
    store: Store,
    trash: Trash,
    now: Now,
    running_ms: u64,
    /// The message of the current operation's writes.
    message: String,
}

fn name(text: &str) -> ObjectName {
    let parts: Vec<&str> = text.split('/').collect();
    let namespace = if parts.len() == 3 { parts[1] } else { "" };
    ObjectName { kind: Kind::new(parts[0]), namespace: namespace.to_owned(), name: parts[parts.len() - 1].to_owned() }
}

fn keyring() -> Keyring {
    Keyring::new(EpochId([1; 16]), DataKey::new([1; 32]))
}

impl Machine {
    /// Two members with the namespace `shop`.
    fn pair() -> [Machine; 2] {
        let [mut a, mut b] = [1, 2].map(|n| {
            let cluster = new_cluster(&Keypair::from_secret([1; 32]), &[5; 32]);
            let keys = Keypair::from_secret([n; 32]);
            let identity =
                StoreIdentity { keys, cluster, boot: 1, nonce: n.into(), layout_version: 1, keyring: keyring() };
            let mut store = Store::new(identity, MergeCache::new(MergeCacheLimits::DAEMON));
            store.drain_removed();
            store.drain_replaced();
            let now = Now { mono: Instant(0), wall_ms: 1_700_000_000_000 };
            Machine { store, trash: Trash::default(), now, running_ms: 0, message: String::new() }
        });
        for envelope in [a.store.create_cluster(a.now, [5; 32], "a"), a.store.admit(a.now, b.store.me(), "b", [0; 32])]
        {
            b.store.receive(b.now, &envelope);
        }
        a.begin("ann");
        a.put("Namespace/shop", &json!({"metadata": {"labels": {"a": "b"}}}));
        a.sync(&mut b);
        [a, b]
    }

    fn alone() -> Machine {
        let [a, _] = Machine::pair();
        a
    }

    /// Begins an operation a second later, and returns its id.
    fn begin(&mut self, user: &str) -> String {
        self.now.wall_ms += 1000;
        self.running_ms += 1000;
        let session = SessionInfo::new(&format!("{user}{}", self.now.wall_ms), &self.store.me());
        let text = if user.starts_with("system:") { String::new() } else { session.to_string() };
        self.message =
            ChangeMessage { manager: "kubectl", user, session: &text, ..ChangeMessage::parse("") }.to_string();
        session.id
    }

    fn key(&self, name: &ObjectName) -> Option<ObjectKey> {
        let namespace = || self.store.current_incarnation(&NameKey::root(&Kind::new("Namespace"), &name.namespace));
        let name = match name.namespace.as_str() {
            "" => NameKey::root(&name.kind, &name.name),
            _ => namespace()?.name_of_child(&name.kind, &name.name),
        };
        Some(self.store.next_incarnation(&name))
    }

    fn uid(&self, name: &ObjectName) -> Option<String> {
        self.key(name).filter(|key| self.store.is_live(key)).map(|key| key.uid(&self.store.cluster()).to_string())
    }

    fn get(&self, name: &ObjectName) -> Option<Value> {
        let object = self.store.object(&self.key(name)?)?;
        if !custom::is_custom(&name.kind) {
            return Some(self.store.json_of(object));
        }
        let mut rendered = StoredValues::from_store(&self.store, object).render().unwrap();
        rendered["metadata"].as_object_mut().unwrap().remove("generation");
        Some(rendered)
    }

    fn put(&mut self, text: &str, new: &Value) {
        self.write(&name(text), new);
    }

    fn write(&mut self, name: &ObjectName, new: &Value) {
        let Some(key) = self.key(name) else { return };
        let (old, object) = (self.get(name), self.store.object(&key));
        let edits = if custom::is_custom(&name.kind) {
            let stored = object.map_or_else(
                || StoredValues::empty(key.clone()),
                |object| StoredValues::from_store(&self.store, object),
            );
            let old = &old.unwrap_or(Value::Null);
            stored
                .edits(&custom::CustomWrite { old, new, stored: new, has_status: true, ends_conflicts: true })
                .unwrap()
        } else {
            let lists = [("Deployment.apps", "spec.env"), ("Job.batch", "spec.template.spec.env")];
            let layout = ListLayout::new(1, lists.map(|(kind, path)| (Kind::new(kind), path, &["name"][..])));
            let layout = layout.with_external_values([(Kind::new("Secret"), "data")]);
            let leaves = object.map_or_else(BTreeMap::new, |object| object.leaves().clone());
            let flat = |value: &Value| layout.flatten(&name.kind, value, &leaves).unwrap();
            layout::changes(&flat(&old.unwrap_or_else(|| json!({}))), &flat(new))
        };
        self.store.edit(self.now, &key, &edits, &self.message).unwrap();
        self.fill_trash();
        self.store.compact();
    }

    fn patch(&mut self, name: &ObjectName, patch: &Value) {
        let Some(mut object) = self.get(name) else { return };
        json_patch::merge(&mut object, patch);
        self.write(name, &object);
    }

    fn delete(&mut self, name: &ObjectName) {
        if let Some(key) = self.key(name) {
            self.store.delete_as(self.now, &key, &self.message);
            self.fill_trash();
        }
    }

    fn fill_trash(&mut self) {
        for replaced in self.store.drain_replaced() {
            self.trash.put_replaced(&self.store, &replaced, &POLICY, self.time());
        }
        for removed in self.store.drain_removed() {
            self.trash.put(&self.store, &removed, &POLICY, self.time());
        }
    }

    fn sync(&mut self, other: &mut Machine) {
        let now = Now { wall_ms: self.now.wall_ms.max(other.now.wall_ms) + 1000, ..self.now };
        let (mut from, mut to) = (self, other);
        for _ in 0..4 {
            let mut messages = vec![from.store.exchange_root()];
            while !messages.is_empty() {
                messages = messages.into_iter().flat_map(|message| to.store.exchange(now, message).replies).collect();
                std::mem::swap(&mut from, &mut to);
            }
        }
        for node in [from, to] {
            node.now = now;
            node.fill_trash();
        }
    }

    fn time(&self) -> TrashTime {
        TrashTime { wall_ms: self.now.wall_ms, running_ms: self.running_ms }
    }

    fn snapshot(&self) -> HistorySnapshot {
        HistorySnapshot::new(&self.store, &self.trash, POLICY, self.time())
    }

    fn history(&self) -> History {
        History::new(self.snapshot())
    }

    /// The history with what a peer's trash adds.
    fn history_with(&self, peer: &Machine) -> History {
        let mut snapshot = self.snapshot();
        snapshot.add(peer.trash.entries().map(|kept| kept.load()).collect());
        History::new(snapshot)
    }

    fn plan(&self, id: &str) -> UndoPlan {
        plan_in(&self.history(), id)
    }

    fn undo(&mut self, id: &str) -> UndoPlan {
        let plan = self.plan(id);
        self.make(&plan, usize::MAX);
        plan
    }

    /// Makes a plan's first steps, and links owners if that is all of them.
    fn make(&mut self, plan: &UndoPlan, steps: usize) -> String {
        let id = self.begin("ann");
        for step in plan.steps.iter().take(steps) {
            match step.action {
                UndoAction::Create => self.write(&step.name, &step.object()),
                UndoAction::Change => self.patch(&step.name, &step.patch()),
                UndoAction::Delete => self.delete(&step.name),
            }
        }
        for step in plan.steps.iter().filter(|_| steps >= plan.steps.len()) {
            let Some(mut patch) = step.owners() else { continue };
            let successors = plan.former_uids_in(&patch).into_iter().map(|(uid, name)| (uid, self.uid(name))).collect();
            rewrite_uids(&mut patch, &successors);
            self.patch(&step.name, &patch);
        }
        id
    }

    fn all(&self) -> BTreeMap<ObjectName, Value> {
        let names: BTreeSet<ObjectName> =
            self.store.objects().map(|object| ObjectName::from_key(object.key())).collect();
        names.into_iter().filter_map(|name| Some((name.clone(), self.get(&name)?))).collect()
    }
}

fn plan_in(history: &History, id: &str) -> UndoPlan {
    let operation = history.operations().iter().find(|operation| operation.id == id);
    operation.map_or_else(UndoPlan::default, |operation| history.undo(operation))
}

const NAMES: [&str; 8] = [
    "Namespace/shop",
    "Namespace/lab",
    "ConfigMap/shop/a",
    "ConfigMap/lab/a",
    "Secret/shop/a",
    "Deployment.apps/shop/a",
    "Deployment.apps/lab/a",
    "widgets.example.com/shop/a",
];

/// One of a few objects of a kind.
fn manifest(name: &ObjectName, n: u8) -> Value {
    let labels = json!({"team": (n % 3).to_string(), format!("k{}", n % 2): "x"});
    let env: Vec<Value> = (0..=n % 3).map(|i| json!({"name": format!("e{i}"), "value": n / (i + 2)})).collect();
    let mut object = match name.kind.as_str() {
        "Secret" => json!({"data": {"password": format!("hush{}", n % 3)}}),
        "Deployment.apps" => json!({"spec": {"replicas": n % 4, "env": env}}),
        WIDGET => {
            json!({"apiVersion": "example.com/v1", "spec": {"env": env, "long": "x".repeat(5000)}})
        }
        _ => json!({"data": {format!("k{}", n % 4): n.to_string()}}),
    };
    object["metadata"] = json!({"labels": labels});
    object
}

proptest! {
    #![proptest_config(ProptestConfig { max_global_rejects: 20, ..ProptestConfig::with_cases(200) })]

    #[test]
    fn undoing_operations_in_reverse_gives_each_earlier_state_again(
        operations in prop::collection::vec(prop::collection::vec((0..NAMES.len(), 0u8..16), 1..4), 1..=20),
    ) {
        let mut node = Machine::alone();
        node.begin("ann");
        node.put(&format!("{}/{WIDGET}", custom::DEFINITION_KIND), &json!({"apiVersion": "v1"}));
        let mut done = Vec::new();
        for writes in operations {
            done.push((node.all(), node.begin("ann")));
            for (which, n) in writes {
                let name = name(NAMES[which]);
                if n < 4 { node.delete(&name) } else { node.write(&name, &manifest(&name, n)) }
            }
        }
        for (before, id) in done.into_iter().rev() {
            let plan = node.undo(&id);
            // A long body is an external value, and remembers only so many of those that it replaced.
            prop_assume!(!plan.missing.iter().any(|missing| missing.contains("(content)")));
            prop_assert_eq!((&plan.missing, &plan.left_alone), (&Vec::new(), &Vec::new()));
            prop_assert_eq!(node.all(), before);
        }
    }
}
