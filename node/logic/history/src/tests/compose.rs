//! A Compose project in the history, the trash and conflicts, and the undo of edits that are not its latest.

use super::undos::steps;
use super::*;
use crate::conflicts::{InvalidObjects, list};
use crate::report::{HistoryItem, TrashedObject, TrashedProject};

const RECORD: &str = "Secret/shop/compose";
const WEB: &str = "Job.batch/shop/my-web";
const DB: &str = "Deployment.apps/shop/db";

fn member(mut object: Value) -> Value {
    object["metadata"]["labels"] = json!({"compose.skein.dev/project": "shop"});
    object
}

fn record(file: &str, variables: &str) -> Value {
    member(json!({"data": {"compose.yaml": file, "variables": variables}}))
}

/// A service without `restart`, which is a Job.
fn web(mode: &str) -> Value {
    let summary = json!({"compose.skein.dev/summary": r#"{"services":["my_web"]}"#});
    let spec = json!({"image": "web:1", "env": [{"name": "MODE", "value": mode}]});
    let template = json!({"metadata": {"annotations": {"compose.skein.dev/hash": mode}}, "spec": spec});
    member(json!({"metadata": {"annotations": summary}, "spec": {"template": template}}))
}

fn db(image: &str, secret: &str) -> Value {
    let spec = json!({"image": image, "envFrom": [{"secretRef": {"name": secret}}]});
    member(json!({"spec": {"replicas": 1, "template": {"spec": spec}}}))
}

impl Machine {
    fn deploy_shop(&mut self) -> String {
        let id = self.begin("ann");
        self.put(RECORD, &record("first", "A=1"));
        self.put("Secret/shop/db--1", &member(json!({"data": {"A": "1"}})));
        self.put("Service/shop/db", &member(json!({"spec": {"port": 1}})));
        self.put(DB, &db("db:1", "db--1"));
        self.put(WEB, &web("first"));
        id
    }

    fn edit_web(&mut self, user: &str, mode: &str) -> String {
        let id = self.begin(user);
        self.patch(&name(RECORD), &json!({"data": {"compose.yaml": mode}}));
        self.delete(&name(WEB));
        self.put(WEB, &web(mode));
        id
    }

    fn trashed(&self) -> Vec<TrashedObject> {
        self.history().trash(&|_| true).into_iter().map(|(_, item)| item).collect()
    }
}

fn item(history: &History, id: &str) -> HistoryItem {
    history.item(history.operations().iter().find(|operation| operation.id == id).unwrap(), &|_| true).unwrap()
}

/// Both sides of a partition edit `my_web`. Returns them, and their operations.
fn edited_on_both_sides() -> ([Machine; 2], [String; 2]) {
    let [mut a, mut b] = Machine::pair();
    a.deploy_shop();
    a.sync(&mut b);
    a.trash.partitions_mut().lost(b.store.me(), a.now.wall_ms);
    let of_b = b.edit_web("bob", "bob");
    a.now.wall_ms += 5000;
    let of_a = a.edit_web("ann", "ann");
    a.sync(&mut b);
    a.trash.partitions_mut().record_return(b.store.me(), a.now.wall_ms);
    ([a, b], [of_a, of_b])
}

#[test]
fn an_edit_that_both_sides_made_is_an_update_and_its_undo_deletes_no_service() {
    let ([mut a, b], ids) = edited_on_both_sides();
    for history in [a.history(), b.history(), a.history_with(&b)] {
        for id in &ids {
            assert_eq!(item(&history, id).summary, "updated my_web in shop");
            assert!(plan_in(&history, id).steps.iter().all(|step| step.action != UndoAction::Delete));
        }
    }
    assert_eq!(a.history_with(&b).trash(&|_| true).len(), 1, "the Job that both sides deleted is listed once");

    // What `conflicts take` does for bob's side.
    a.edit_web("ann", "bob");
    for history in [a.history(), a.history_with(&b)] {
        let plan = plan_in(&history, &ids[1]);
        assert_eq!(plan.outcomes("returns"), ["The Compose file of shop returns.", "my_web returns (web:1)."]);
        assert_eq!(plan.steps[1].object()["spec"], web("first")["spec"]);
        assert!(plan.left_alone.is_empty() && plan.warnings.is_empty(), "{plan:?}");
    }
}

#[test]
fn a_conflict_and_a_merge_use_the_words_of_the_compose_file() {
    let ([a, b], _) = edited_on_both_sides();
    let report = list(&a.store, &InvalidObjects::new())[0].report(&a.store, |_| true).unwrap();
    assert!(report.findings.contains(&"The service my_web has environment.MODE from a, not from b.".to_owned()));
    let changes = report.sides.iter().flat_map(|side| &side.changes).filter(|change| !change.in_force);
    let discarded = BTreeSet::from_iter(changes.map(|change| (change.subject.as_deref().unwrap(), &*change.what)));
    let expected =
        [("project shop", "changed the Compose file"), ("service my_web", "set environment.MODE to \"bob\"")];
    assert_eq!(discarded, expected.into());

    let merge = a.history_with(&b).merges(&[], &|_| true).remove(0).merge.unwrap();
    let titles = BTreeSet::from_iter(merge.conflicts.iter().map(|conflict| conflict.title.as_deref().unwrap()));
    assert_eq!(titles, ["environment.MODE of service my_web in shop", "the Compose file of project shop"].into());
}

#[test]
fn a_file_that_was_edited_since_keeps_its_variables_and_the_plan_says_so() {
    let mut node = Machine::alone();
    node.deploy_shop();
    let update = node.begin("ann");
    node.put(RECORD, &record("second", "A=1 B=2"));
    node.put(DB, &db("db:2", "db--1"));
    assert!(node.plan(&update).warnings.is_empty());
    node.edit_web("ann", "third");
    let plan = node.undo(&update);
    assert_eq!(plan.outcomes("returns"), ["db returns (db:1)."]);
    assert!(plan.warnings[0].contains("stays as it is, so it may no longer match db"), "{:?}", plan.warnings);
    assert_eq!(node.get(&name(RECORD)).unwrap()["data"], record("third", "A=1 B=2")["data"]);
}

#[test]
fn a_file_that_returns_without_its_service_is_named() {
    let mut node = Machine::alone();
    node.deploy_shop();
    let update = node.begin("ann");
    node.put(RECORD, &record("second", "A=1"));
    node.put(DB, &db("db:2", "db--1"));
    node.begin("bob");
    node.put(DB, &db("db:3", "db--1"));
    let plan = node.plan(&update);
    assert_eq!(plan.outcomes("returns"), ["The Compose file of shop returns."]);
    assert!(plan.warnings[0].contains("returns, so it may no longer match db"), "{:?}", plan.warnings);
}

#[test]
fn a_service_returns_with_the_secret_that_a_later_deploy_has_pruned() {
    let mut node = Machine::alone();
    node.deploy_shop();
    let edit = node.begin("ann");
    node.put("Secret/shop/db--2", &member(json!({"data": {"A": "2"}})));
    node.put(DB, &db("db:1", "db--2"));
    node.begin("ann");
    node.delete(&name("Secret/shop/db--1"));
    assert!(steps(&node.undo(&edit)).contains(&"Create Secret shop/db--1".to_owned()));
    assert!(node.plan(&edit).steps.is_empty());
}

#[test]
fn a_deleted_project_is_one_row_and_an_edit_is_none() {
    let mut node = Machine::alone();
    node.deploy_shop();
    node.edit_web("ann", "second");
    node.begin("ann");
    node.put("Secret/shop/db--2", &member(json!({"data": {"A": "2"}})));
    node.put(DB, &db("db:1", "db--2"));
    node.delete(&name("Secret/shop/db--1"));
    assert_eq!(Vec::from_iter(node.trashed().iter().map(|item| item.is_superseded)), [true, true]);

    node.begin("ann");
    node.delete(&name("Service/shop/db"));
    let by_hand = node.trashed().pop().unwrap();
    assert!(!by_hand.is_superseded && by_hand.project.is_none());

    let id = node.begin("ann");
    for text in [WEB, DB, "Secret/shop/db--2", RECORD] {
        node.delete(&name(text));
    }
    let projects = TrashedProject::from_items(&node.trashed());
    let [project] = &projects[..] else { panic!("{projects:?}") };
    assert_eq!((&*project.contents, project.items.len()), ("services db and my_web; Compose file", 4));
    assert_eq!((&project.operation, project.is_update), (&id, false));
    assert_eq!(item(&node.history(), &id).summary, "deleted the project shop");
}

#[test]
fn a_deploy_a_stop_and_an_edit_read_as_such() {
    let mut node = Machine::alone();
    let id = node.deploy_shop();
    assert_eq!(item(&node.history(), &id).summary, "deployed the project shop");
    for (object, patch, summary) in [
        (DB, json!({"spec": {"replicas": 0}}), "stopped db in shop"),
        (DB, json!({"spec": {"replicas": 1}}), "started db in shop"),
        (DB, json!({"spec": {"replicas": 2}}), "scaled db in shop"),
        (WEB, json!({"spec": {"suspend": true}}), "stopped my_web in shop"),
        (RECORD, json!({"data": {"variables": "A=2"}}), "changed the .env file in shop"),
    ] {
        let id = node.begin("ann");
        node.patch(&name(object), &patch);
        assert_eq!(item(&node.history(), &id).summary, summary);
    }
}

#[test]
fn a_drain_reads_as_one_and_is_undone_completely() {
    let mut node = Machine::alone();
    node.deploy_shop();
    node.put("Node/h2", &json!({"metadata": {"labels": {"a": "b"}}}));
    let slot = node.key(&name(DB)).unwrap().child(&Kind::new(skein_model::slot::SLOT_KIND), "0", 1);
    let place = |node: &mut Machine, target: &str| {
        let edit = skein_crdt_state::LeafEdit::set("placement", skein_crdt_state::Scalar::str(target));
        node.store.edit(node.now, &slot, &[edit], &node.message).unwrap();
    };
    node.begin("system:leader");
    place(&mut node, "h2");
    let id = node.begin("ann");
    node.patch(&name("Node/h2"), &json!({"spec": {"unschedulable": true}}));
    place(&mut node, "");
    assert_eq!(item(&node.history(), &id).summary, "drained h2");
    let plan = node.plan(&id);
    assert!(plan.left_alone.is_empty() && plan.outcomes("")[0].starts_with("h2 takes pods again"), "{plan:?}");
}
