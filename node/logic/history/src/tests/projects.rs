//! An update is its project's: which claims get snapshots, which update is the last, and what its undo returns.

use skein_model::objects::volume_claim::snapshots::project::{ProjectClaim, claims_of, note_first_apply};
use skein_model::objects::volume_claim::snapshots::{ClaimSnapshot, ContainerStart, SnapshotDecision, TemplateUpdate};
use skein_model::objects::volume_claim::snapshots::{bar_other_templates, is_taken_back};

use super::claims::{DATA, WEB};
use super::undos::steps;
use super::*;
use crate::paused_writers::PausedWriters;

const DB: &str = "Deployment.apps/shop/db";
const RECORD: &str = "Secret/shop/compose";
const RETURNS: [&str; 2] = ["Change Deployment shop/web", "Create PersistentVolumeClaim shop/data"];

fn workload(metadata: &Value, image: &str, volumes: &Value) -> Value {
    json!({"metadata": metadata, "spec": {"template": {"spec": {"image": image, "volumes": volumes}}}})
}

fn mounts(claim: &str) -> Value {
    json!([{"persistentVolumeClaim": {"claimName": claim}}])
}

fn compose() -> Value {
    json!({"labels": {"compose.skein.dev/project": "shop"}})
}

impl Machine {
    /// Does what the nodes do before a workload's container starts. Returns the claims that get a snapshot.
    fn start_in_project(&mut self, text: &str) -> Vec<String> {
        let template = self.get(&name(text)).unwrap()["spec"]["template"].take();
        let hash = skein_model::objects::template::template_hash(&template);
        let update = TemplateUpdate::from_workload(
            self.state(text),
            &self.state(text).key().child(&Kind::new("ReplicaSet.apps"), &hash, 1),
        );
        let start = ContainerStart { container: "main".into(), image: template["spec"]["image"].to_string(), update };
        let (node, found) = (self.store.me(), claims_of(&self.store, self.state(text), &start.update.operation));
        let member = |(claim, relation): &(&skein_crdt_state::ObjectState, _)| ProjectClaim {
            key: claim.key().clone(),
            relation: *relation,
            holder: Some(node),
        };
        let members = Vec::from_iter(found.iter().map(member));
        let decided = start.decide_all(&self.store, &Vec::from_iter(found.iter().map(|item| item.0).zip(&members)));
        let mut taken = Vec::new();
        for (ProjectClaim { key, .. }, decision) in members.into_iter().zip(decided) {
            let notes = match decision {
                SnapshotDecision::Note(notes) => notes,
                SnapshotDecision::Take(taken_ms) => {
                    taken.push(key.name().to_owned());
                    ClaimSnapshot { taken_ms, node, outcome: Ok(1), updates: vec![start.update.clone()] }
                        .notes(&start, &[])
                        .0
                }
                SnapshotDecision::Barred => panic!("{start:?} is barred"),
            };
            notes.into_iter().for_each(|note| self.note(&format!("PersistentVolumeClaim/shop/{}", key.name()), note));
        }
        taken
    }

    /// One command that changes a workload's pod. Returns its id.
    fn edit_pod(&mut self, text: &str, patch: &Value) -> String {
        let id = self.begin("ann");
        self.patch(&name(text), &json!({"spec": {"template": {"spec": patch}}}));
        id
    }

    fn last_update(&self, namespace: &str) -> Option<String> {
        let history = self.history();
        history
            .operations()
            .iter()
            .rfind(|operation| history.is_update(operation, Some(namespace)))
            .map(|operation| operation.id.clone())
    }
}

/// An application without a claim, and its database.
fn project(metadata: &Value, are_applied_together: bool) -> Machine {
    let mut node = Machine::alone();
    node.begin("ann");
    node.claim(DATA, metadata);
    node.put(DB, &workload(metadata, "db", &mounts("data")));
    assert_eq!(node.start_in_project(DB), [""; 0]);
    node.now.wall_ms += 100;
    if !are_applied_together {
        node.begin("ann");
    }
    node.put(WEB, &workload(metadata, "v1", &Value::Null));
    let taken = node.start_in_project(WEB);
    assert!(taken.is_empty() || !are_applied_together, "a new project has nothing to take back");
    node
}

#[test]
fn an_update_takes_the_claims_of_its_project_and_no_others() {
    let helm = json!({"annotations": {"meta.helm.sh/release-name": "shop"}});
    for (metadata, together, is_one) in
        [(compose(), false, true), (helm, false, true), (json!({}), true, true), (json!({}), false, false)]
    {
        let mut node = project(&metadata, together);
        let id = node.edit_pod(WEB, &json!({"image": "v2"}));
        assert_eq!(node.start_in_project(WEB) == ["data"], is_one, "{metadata} {together}");
        let is_named_together = is_one && !together;
        assert_eq!(steps(&node.plan_with_data(&id)) == RETURNS, is_named_together);
    }
}

#[test]
fn a_neighbours_data_returns_only_if_the_user_says_so() {
    let mut node = project(&json!({}), true);
    let id = node.edit_pod(WEB, &json!({"image": "v2"}));
    node.start_in_project(WEB);
    let history = node.history();
    let update = history.operations().iter().find(|operation| operation.id == id).unwrap();
    assert_eq!(steps(&history.undo_with_data(update, None)), RETURNS[..1]);
    assert_eq!(steps(&history.undo_with_data(update, Some(crate::report::NeighbourPolicy::RollBack))), RETURNS);
}

#[test]
fn an_apply_binds_for_longer_than_its_write_is_kept() {
    let mut node = project(&json!({}), true);
    node.note(WEB, note_first_apply(node.state(WEB)).unwrap());
    for version in 2..100 {
        node.edit_pod(WEB, &json!({"image": format!("v{version}")}));
    }
    assert_eq!(node.start_in_project(WEB), ["data"]);
}

#[test]
fn one_command_has_one_snapshot() {
    let mut node = project(&compose(), true);
    node.edit_pod(WEB, &json!({"image": "v2"}));
    assert_eq!(node.start_in_project(WEB), ["data"]);
    node.now.wall_ms += 5000;
    node.patch(&name(DB), &json!({"spec": {"template": {"spec": {"image": "db2"}}}}));
    assert_eq!(node.start_in_project(DB), [""; 0]);
}

#[test]
fn the_last_update_is_found_behind_edits_and_its_undo_keeps_them() {
    for starts_at_once in [true, false] {
        let mut node = project(&compose(), true);
        let update = node.edit_pod(WEB, &json!({"image": "v2"}));
        if starts_at_once {
            node.start_in_project(WEB);
        }
        let edit = node.edit_pod(WEB, &json!({"hostname": "later"}));
        node.start_in_project(WEB);
        assert_eq!((node.last_update("shop"), node.last_update("lab")), (Some(update.clone()), None));
        assert!(node.plan_with_data(&edit).missing[0].ends_with(&format!("skein undo {update} --with-data")));
        let plan = node.plan_with_data(&update);
        assert_eq!(
            (steps(&plan), &plan.missing, &plan.left_alone),
            (RETURNS.map(String::from).into(), &vec![], &vec![])
        );
        assert_eq!(plan.steps[0].patch(), json!({"spec": {"template": {"spec": {"image": "v1"}}}}));
        assert_eq!(plan.migrators, [name(WEB)]);
        node.make_with_data(&plan, &update);
        assert_eq!(node.last_update("shop"), Some(update), "an undo is no update");
    }
}

#[test]
fn an_update_without_snapshots_is_still_the_last() {
    let mut node = project(&compose(), true);
    node.edit_pod(WEB, &json!({"image": "v2"}));
    node.start_in_project(WEB);
    let last = node.edit_pod(WEB, &json!({"image": "v3"}));
    assert_eq!(node.last_update("shop"), Some(last));
}

#[test]
fn an_update_by_down_and_up_is_taken_back_and_the_project_stays() {
    let mut node = project(&compose(), true);
    node.begin("ann");
    [WEB, DB].into_iter().for_each(|text| node.delete(&name(text)));
    let id = node.begin("ann");
    node.put(WEB, &workload(&compose(), "v2", &Value::Null));
    assert_eq!(node.start_in_project(WEB), ["data"], "although the database is not there yet");
    node.put(DB, &workload(&compose(), "db", &mounts("data")));
    assert_eq!(node.start_in_project(DB), [""; 0]);
    assert_eq!(node.last_update("shop"), Some(id.clone()));
    assert_eq!(steps(&node.plan_with_data(&id)), RETURNS);
}

#[test]
fn a_claim_that_does_not_know_the_application_gets_its_snapshot_after_a_down() {
    let mut node = project(&compose(), true);
    node.note(DATA, skein_crdt_state::LeafEdit::unset("$ran[\"web/main\"]"));
    node.begin("ann");
    [WEB, DB].into_iter().for_each(|text| node.delete(&name(text)));
    node.begin("ann");
    node.put(DB, &workload(&compose(), "db", &mounts("data")));
    node.put(WEB, &workload(&compose(), "v2", &Value::Null));
    assert_eq!(node.start_in_project(WEB), ["data"]);
}

#[test]
fn each_volume_without_a_snapshot_is_missing() {
    let mut node = project(&compose(), true);
    node.begin("ann");
    node.claim("PersistentVolumeClaim/shop/big", &json!({"annotations": {"skein.dev/snapshot-limit": "0"}}));
    node.put("Deployment.apps/shop/films", &workload(&compose(), "f", &mounts("big")));
    let mut logs = workload(&compose(), "l", &json!([{"name": "logs", "hostPath": {"path": "/srv/logs"}}]));
    logs["spec"]["template"]["spec"]["containers"] = json!([{"volumeMounts": [{"name": "logs"}]}]);
    node.put("Deployment.apps/shop/logs", &logs);
    let id = node.edit_pod(WEB, &json!({"image": "v2"}));
    assert_eq!(node.start_in_project(WEB), ["data"]);
    let missing = node.plan_with_data(&id).missing;
    assert!(missing.len() == 2 && missing[0].contains("/srv/logs") && missing[1].contains("shop/big"), "{missing:?}");
}

#[test]
fn a_later_update_of_the_database_stands_in_the_way() {
    let mut node = project(&compose(), true);
    let id = node.edit_pod(WEB, &json!({"image": "v2"}));
    node.start_in_project(WEB);
    node.edit_pod(DB, &json!({"image": "db2"}));
    node.start_in_project(DB);
    assert!(node.plan_with_data(&id).missing[0].contains("shop/db was updated again"));
}

#[test]
fn an_undo_tells_the_next_up_what_it_took_back() {
    let mut node = project(&compose(), true);
    node.put(RECORD, &json!({"data": {"record": "e30="}}));
    let requests = |content_id: &str| {
        let annotations = json!({"image.compose.skein.dev/web": content_id});
        let containers = json!([{"name": "web", "image": "web"}]);
        json!({"spec": {"template": {"metadata": {"annotations": annotations}, "spec": {"containers": containers}}}})
    };
    node.patch(&name(WEB), &requests("old"));
    let id = node.begin("ann");
    node.patch(&name(WEB), &requests("new"));
    node.undo(&id);
    let holds = node.get(&name(RECORD)).unwrap()["metadata"]["annotations"]["compose.skein.dev/taken-back"].take();
    let holds: Value = serde_json::from_str(holds.as_str().unwrap()).unwrap();
    assert_eq!([&holds["web"]["kept"]["program"], &holds["web"]["undone"]["program"]], ["old", "new"]);
    assert!(node.plan(&id).steps.is_empty());
}

#[test]
fn only_the_template_of_an_undo_starts_until_the_next_change() {
    let mut node = project(&compose(), true);
    node.put("ReplicaSet.apps/shop/new", &workload(&compose(), "v2", &Value::Null));
    node.put("ReplicaSet.apps/shop/old", &workload(&compose(), "v1", &Value::Null));
    let barred = |node: &Machine| {
        ["new", "old"].map(|set| is_taken_back(node.state(WEB), node.state(&format!("ReplicaSet.apps/shop/{set}"))))
    };
    node.note(WEB, bar_other_templates(1));
    assert_eq!(barred(&node), [true, false]);
    node.edit_pod(WEB, &json!({"image": "v3"}));
    assert_eq!(barred(&node), [false, false]);
}

/// A Compose service whose variables are in a Secret of this name.
fn with_variables(image: &str, secret: &str) -> Value {
    let mut web = workload(&compose(), image, &json!([{"secret": {"secretName": secret}}]));
    web["spec"]["template"]["metadata"] = json!({"labels": {"app": "web"}});
    web["spec"]["replicas"] = 1.into();
    web
}

#[test]
fn an_update_by_down_and_up_returns_with_its_whole_definition() {
    let service = |port: u16| json!({"metadata": compose(), "spec": {"selector": {"app": "web"}, "port": port}});
    let secret = |value: &str| json!({"metadata": compose(), "data": {"version": value}});
    let database = |hostname: &str| {
        let mut database = workload(&compose(), "db", &mounts("data"));
        database["spec"]["template"]["spec"]["hostname"] = hostname.into();
        database
    };
    for with_data in [true, false] {
        let mut node = project(&compose(), true);
        let old = [
            ("Secret/shop/web--1", secret("1")),
            ("Service/shop/web", service(80)),
            (DB, database("old")),
            (WEB, with_variables("v1", "web--1")),
            ("Deployment.apps/shop/dropped", workload(&compose(), "d", &Value::Null)),
        ];
        old.iter().for_each(|(text, object)| node.put(text, object));
        let before = node.all();
        node.begin("ann");
        node.patch(&name(WEB), &json!({"spec": {"replicas": 0}}));
        node.begin("ann");
        old.iter().for_each(|(text, _)| node.delete(&name(text)));
        let id = node.begin("ann");
        node.put("Secret/shop/web--2", &secret("2"));
        node.put("Service/shop/web", &service(81));
        node.put("Service/shop/web--ports", &service(82));
        node.put(DB, &database("new"));
        node.put(WEB, &with_variables("v2", "web--2"));
        assert_eq!(node.start_in_project(WEB), ["data"]);

        let mut plan = if with_data { node.plan_with_data(&id) } else { node.plan(&id) };
        assert_eq!((&plan.missing, &plan.left_alone), (&vec![], &vec![]));
        assert_eq!(plan.steps.iter().any(|step| step.brings_snapshot()), with_data);
        plan.steps.retain(|step| !step.brings_claim());
        node.make(&plan, usize::MAX);
        let mut after = node.all();
        after.insert(name(DATA), before[&name(DATA)].clone());
        assert_eq!(after, before, "it runs, although it was stopped before its removal");
        let again = node.plan(&id);
        assert!(again.steps.is_empty() && again.left_alone.is_empty(), "{again:?}");
    }
}

impl Machine {
    fn data_notes(&self, id: &str, plan: &UndoPlan) -> Vec<String> {
        let history = self.history();
        history.data_notes(history.operations().iter().find(|operation| operation.id == id).unwrap(), plan)
    }

    fn affected_projects(&self, id: &str, may_read: bool) -> Vec<String> {
        let history = self.history();
        let operation = history.operations().iter().find(|item| item.id == id).unwrap();
        history.affected_projects(operation, &history.undo_with_data(operation, None), &|_| may_read)
    }

    fn join_shared_network(&mut self, text: &str) {
        let labels = json!({"shared.compose.skein.dev/backend": "true"});
        self.patch(&name(text), &json!({"spec": {"template": {"metadata": {"labels": labels}}}}));
    }
}

#[test]
fn the_plan_names_the_services_that_were_only_paused() {
    let mut node = project(&compose(), true);
    let id = node.edit_pod(WEB, &json!({"image": "v2"}));
    node.start_in_project(WEB);
    let notes = |node: &Machine| node.data_notes(&id, &node.plan_with_data(&id));
    let taken_ms = ClaimSnapshot::from_claim(node.state(DATA))[0].taken_ms;
    assert!(notes(&node)[0].starts_with("db returns as after a power failure"), "an older node records nothing");
    node.note(DATA, PausedWriters::default().record(taken_ms, ["cache".into(), "db".into()].into()));
    assert!(notes(&node)[0].starts_with("cache and db return as after a power failure"));
    node.note(DATA, PausedWriters::default().record(taken_ms, BTreeSet::new()));
    assert_eq!(notes(&node), [""; 0]);
}

#[test]
fn the_plan_names_the_volumes_that_stay_beside_those_that_are_replaced() {
    let mut node = project(&compose(), true);
    node.begin("ann");
    node.claim("PersistentVolumeClaim/shop/big", &json!({"annotations": {"skein.dev/snapshot-limit": "0"}}));
    node.put("Job.batch/shop/films", &workload(&compose(), "f", &mounts("big")));
    let id = node.edit_pod(WEB, &json!({"image": "v2"}));
    node.start_in_project(WEB);
    assert!(node.data_notes(&id, &node.plan(&id))[0].starts_with("volumes and folders stay as they are now"));
    assert!(node.data_notes(&id, &node.plan_with_data(&id))[0].ends_with("has changed them: shop/big"));
}

#[test]
fn the_plan_says_that_data_stays_when_a_job_gets_its_earlier_image() {
    const JOB: &str = "Job.batch/shop/store";
    let mut node = project(&compose(), true);
    node.put(JOB, &workload(&compose(), "v1", &mounts("data")));
    let id = node.begin("ann");
    node.delete(&name(JOB));
    node.put(JOB, &workload(&compose(), "v2", &mounts("data")));
    assert!(node.data_notes(&id, &node.plan(&id))[0].starts_with("volumes and folders stay as they are now"));
}

#[test]
fn the_plan_names_the_projects_that_may_share_a_database() {
    const OTHER: &str = "Deployment.apps/lab/postgres";
    let mut node = project(&compose(), true);
    node.put("Namespace/lab", &json!({"metadata": {"labels": {"a": "b"}}}));
    node.claim("PersistentVolumeClaim/lab/rows", &json!({}));
    node.put(OTHER, &workload(&json!({}), "postgres", &mounts("rows")));
    node.join_shared_network(WEB);
    let id = node.edit_pod(WEB, &json!({"image": "v2"}));
    node.start_in_project(WEB);
    assert_eq!(node.affected_projects(&id, true), [""; 0]);

    node.begin("ann");
    node.join_shared_network(OTHER);
    let sentence = node.affected_projects(&id, true).join("\n");
    assert!(sentence.starts_with("the project lab, on the shared network backend. The data of postgres stays"));
    assert!(!sentence.contains("loses"), "{sentence}");
    let hidden = node.affected_projects(&id, false).join("\n");
    assert!(hidden.contains("may not read") && !hidden.contains("lab") && !hidden.contains("postgres"), "{hidden}");

    let engine = json!({"main": {"labels": {"traefik.http.routers.site.rule": "Host(`site`)"}}}).to_string();
    let routed = json!({"spec": {"template": {"metadata": {"annotations": {"skein.dev/engine": engine}}}}});
    node.patch(&name(OTHER), &routed);
    assert_eq!(node.affected_projects(&id, true), [""; 0], "a site behind a proxy is no database");
    node.join_shared_network(DB);
    assert!(node.affected_projects(&id, true)[0].contains("If it keeps data in db, it loses"));

    node.patch(&name("Namespace/lab"), &json!({"metadata": {"labels": {"skein.dev/user": "bob"}}}));
    assert_eq!(node.affected_projects(&id, true), [""; 0], "another user's network is another network");
}
