//! What an undo puts back, leaves alone and misses.

use super::*;

const WEB: &str = "Deployment.apps/shop/web";

pub(super) fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{:?} {}", step.action, step.name)).collect()
}

/// A shop whose Secret a workload owns, and the operation that deleted it.
fn deleted_shop() -> (Machine, String) {
    let mut machine = Machine::alone();
    machine.begin("ann");
    machine.put(WEB, &json!({"spec": {"replicas": 2}}));
    let metadata = json!({"ownerReferences": [{"name": "web", "uid": machine.uid(&name(WEB))}]});
    machine.put("Secret/shop/key", &json!({"metadata": metadata, "data": {"password": "hush"}}));
    machine.begin("system:leader");
    machine.put("PersistentVolumeClaim/shop/data", &json!({"spec": {"size": 1}}));
    machine.put("Job.batch/shop/of-a-cron-job", &json!({"spec": {"size": 1}}));
    let id = machine.begin("bob");
    machine.delete(&name("Namespace/shop"));
    (machine, id)
}

#[test]
fn secrets_and_claims_return_before_workloads_and_what_skein_made_does_not() {
    let (machine, id) = deleted_shop();
    let expected = ["Namespace shop", "Secret shop/key", "PersistentVolumeClaim shop/data", "Deployment shop/web"];
    assert_eq!(steps(&machine.plan(&id)), expected.map(|name| format!("Create {name}")));
    let history = machine.history();
    let item = history.item(history.operations().last().unwrap(), &|_| true).unwrap();
    assert_eq!((&*item.user, &*item.machine, &*item.summary), ("bob", "a", "deleted Namespace shop, and 3 more"));
    assert!(!format!("{item:?}").contains("hush"));
}

#[test]
fn a_quota_returns_between_pods_and_workloads_unless_it_would_refuse_one() {
    let order = |most: &str| {
        let mut machine = Machine::alone();
        machine.begin("ann");
        machine.put(WEB, &json!({"spec": {"replicas": 5}}));
        machine.put("Pod/shop/plain", &json!({"spec": {"size": 1}}));
        let hard = json!({"pods": "2", "count/deployments.apps": most});
        machine.put("ResourceQuota/shop/room", &json!({"spec": {"hard": hard}}));
        let id = machine.begin("bob");
        machine.delete(&name("Namespace/shop"));
        machine.plan(&id).steps.iter().map(|step| step.name.name.clone()).collect::<Vec<_>>()
    };
    assert_eq!(order("1"), ["shop", "plain", "room", "web"]);
    assert_eq!(order("0"), ["shop", "plain", "web", "room"]);
}

#[test]
fn an_undo_that_is_interrupted_anywhere_can_be_repeated_and_ends_with_the_owners_new_uid() {
    for made in 0..=4 {
        let (mut machine, id) = deleted_shop();
        machine.make(&machine.plan(&id), made);
        let plan = machine.undo(&id);
        assert!(plan.missing.is_empty() && plan.left_alone.is_empty(), "{plan:?}");
        let secret = machine.get(&name("Secret/shop/key")).unwrap();
        assert_eq!(secret["metadata"]["ownerReferences"][0]["uid"], machine.uid(&name(WEB)).unwrap());
        assert_eq!(secret["data"]["password"], "hush");
        assert_eq!(steps(&machine.plan(&id)), [""; 0]);
    }
}

/// Gives the namespace to a user, who starts a pod. Returns the first operation.
fn add_user(machine: &mut Machine) -> String {
    let id = machine.begin("admin");
    for object in [
        "NetworkPolicy.networking.k8s.io/shop/closed",
        "ResourceQuota/shop/room",
        "RoleBinding.rbac.authorization.k8s.io/shop/role",
    ] {
        machine.put(object, &json!({"metadata": {"labels": {"skein.dev/user": "ann"}}}));
    }
    machine.begin("ann");
    machine.put("Pod/shop/plain", &json!({"spec": {"size": 1}}));
    id
}

#[test]
fn a_users_pods_keep_their_guards() {
    let mut machine = Machine::alone();
    let id = add_user(&mut machine);
    assert_eq!(steps(&machine.plan(&id)), ["Delete RoleBinding shop/role"]);
}

#[test]
fn a_users_role_returns_after_the_quota() {
    let mut machine = Machine::alone();
    add_user(&mut machine);
    let id = machine.begin("admin");
    machine.delete(&name("Namespace/shop"));
    assert_eq!(steps(&machine.plan(&id))[3..], ["Create ResourceQuota shop/room", "Create RoleBinding shop/role"]);
}

#[test]
fn a_one_off_command_of_compose_is_not_run_again() {
    let mut machine = Machine::alone();
    machine.begin("ann");
    machine.put("Pod/shop/plain", &json!({"spec": {"size": 1}}));
    machine.put("Pod/shop/restore", &json!({"metadata": {"labels": {"compose.skein.dev/one-off": "db"}}}));
    let id = machine.begin("bob");
    machine.delete(&name("Namespace/shop"));
    let plan = machine.plan(&id);
    assert_eq!(steps(&plan), ["Create Namespace shop", "Create Pod shop/plain"]);
    assert_eq!(plan.warnings, ["Pod shop/restore was a one-off command, and is not run again"]);
}

#[test]
fn an_unfinished_job_starts_over_unless_it_is_a_hook() {
    let mut machine = Machine::alone();
    machine.begin("ann");
    machine.put("Job.batch/shop/sum", &json!({"spec": {"size": 1}}));
    machine.put("Job.batch/shop/migrate", &json!({"metadata": {"annotations": {"helm.sh/hook": "pre-upgrade"}}}));
    let id = machine.begin("bob");
    machine.delete(&name("Namespace/shop"));
    let plan = machine.plan(&id);
    assert_eq!(steps(&plan), ["Create Namespace shop", "Create Job shop/sum"]);
    let hook = "Job shop/migrate was a hook of Helm that had not finished, and is not run again";
    assert_eq!(plan.warnings, [hook, "Job shop/sum had not finished, and starts over"]);
}

#[test]
fn an_undo_can_be_undone() {
    let (mut machine, id) = deleted_shop();
    let undo = machine.make(&machine.plan(&id), usize::MAX);
    machine.undo(&undo);
    assert_eq!(machine.all(), BTreeMap::new());
}

#[test]
fn what_the_collector_deleted_returns_with_its_owner() {
    let (mut machine, id) = deleted_shop();
    machine.undo(&id);
    let id = machine.begin("ann");
    machine.delete(&name(WEB));
    assert_eq!(steps(&machine.plan(&id)), ["Change Secret shop/key", "Create Deployment shop/web"]);
    machine.begin("system:leader");
    machine.store.delete(machine.now, &machine.key(&name("Secret/shop/key")).unwrap());
    machine.fill_trash();
    assert_eq!(steps(&machine.plan(&id)), ["Create Secret shop/key", "Create Deployment shop/web"]);
}

#[test]
fn what_was_changed_since_is_left_alone_and_named() {
    let mut machine = Machine::alone();
    let created = machine.begin("ann");
    machine.put("Namespace/lab", &json!({"spec": {"a": 1}}));
    machine.put(WEB, &json!({"spec": {"replicas": 1, "image": "v1"}}));
    let applied = machine.begin("ann");
    machine.put(WEB, &json!({"spec": {"replicas": 2, "image": "v2", "env": [{"name": "a", "value": 1}]}}));
    machine.begin("bob");
    machine.patch(&name(WEB), &json!({"spec": {"replicas": 3, "env": [{"name": "a", "value": 1, "more": 2}]}}));
    machine.put("ConfigMap/lab/bobs", &json!({"data": {"a": "b"}}));
    let plan = machine.undo(&applied);
    assert_eq!(
        plan.left_alone_messages(),
        [r#"Deployment shop/web: spec.replicas, spec.env[name="a"] was changed since"#]
    );
    let spec = json!({"replicas": 3, "image": "v1", "env": [{"name": "a", "value": 1, "more": 2}]});
    assert_eq!(machine.get(&name(WEB)).unwrap()["spec"], spec);
    let plan = machine.plan(&created);
    assert!(plan.steps.is_empty());
    assert_eq!(plan.left_alone[1].message, "Namespace lab is not deleted: it holds ConfigMap lab/bobs");
}

#[test]
fn the_data_that_a_restore_put_into_an_existing_claim_stays_and_is_named() {
    let claim = "PersistentVolumeClaim/shop/data";
    let mut machine = Machine::alone();
    machine.put(claim, &json!({"spec": {"size": 1}}));
    let id = machine.begin("ann");
    machine.patch(&name(claim), &json!({"metadata": {"annotations": {crate::undo::FILLED_ANNOTATION: "a backup"}}}));
    let plan = machine.plan(&id);
    assert!(plan.steps.is_empty() && plan.left_alone[0].message.contains("keeps the data"), "{plan:?}");
}

#[test]
fn a_revocation_is_missing() {
    let mut machine = Machine::alone();
    machine.put("Namespace/kube-system", &json!({"spec": {"a": 1}}));
    let id = machine.begin("ann");
    machine.put("ConfigMap/kube-system/skein-revoked", &json!({"data": {"bob": "1"}}));
    let plan = machine.plan(&id);
    let expected = ["ConfigMap kube-system/skein-revoked cannot be undone: a revocation is final"];
    assert!(plan.steps.is_empty() && plan.missing == expected, "{plan:?}");
}

#[test]
fn a_change_of_the_tags_is_called_by_its_command() {
    let mut machine = Machine::alone();
    let tags = "ConfigMap/kube-system/skein-images";
    machine.put("Namespace/kube-system", &json!({"spec": {"a": 1}}));
    machine.put(tags, &json!({"data": {"other": "x"}}));
    for (tag, summary) in [(json!(r#"{"name":"web:1"}"#), "pushed image web:1"), (Value::Null, "removed image web:1")] {
        machine.begin("bob");
        machine.patch(&name(tags), &json!({"data": {"f00": tag}}));
        let history = machine.history();
        assert_eq!(history.item(history.operations().last().unwrap(), &|_| true).unwrap().summary, summary);
    }
}

#[test]
fn blame_and_diff_name_each_field_of_a_custom_object() {
    let (mut machine, widget) = (Machine::alone(), name("widgets.example.com/shop/w"));
    machine.write(&widget, &json!({"apiVersion": "v1", "spec": {"a": 1, "b": 1, "long": "x".repeat(5000)}}));
    machine.begin("bob");
    machine.patch(&widget, &json!({"spec": {"b": 2}}));
    let history = machine.history();
    let blame = history.blame(history.current(&widget).unwrap());
    let users: Vec<_> = blame.iter().map(|line| (&*line.path, &*line.user)).collect();
    assert_eq!(users, [("apiVersion", "ann"), ("spec.a", "ann"), ("spec.b", "bob"), ("spec.long", "ann")]);
    let diff = json!(history.diff(machine.now.wall_ms, &|_| true).items);
    assert_eq!(diff[0]["fields"], json!([{"path": "spec.b", "from": "1", "to": "2"}]));
}

const BUSY: &str = "ConfigMap/shop/busy";

/// Writes an object so often that it drops what came before, each time as another operation. Returns the last one.
fn write_often(machine: &mut Machine, user: &str) -> String {
    let mut id = String::new();
    for n in 0..100 {
        id = machine.begin(user);
        machine.patch(&name(BUSY), &json!({"data": {"n": n.to_string()}}));
    }
    id
}

/// An operation that removes a key from one ConfigMap and creates another.
fn two_writes() -> (Machine, String) {
    let mut machine = Machine::alone();
    machine.put("Namespace/lab", &json!({"spec": {"a": 1}}));
    machine.put(BUSY, &json!({"data": {"n": "first", "removed": "x"}}));
    let id = machine.begin("ann");
    machine.put(BUSY, &json!({"data": {"n": "first"}}));
    machine.put("ConfigMap/shop/quiet", &json!({"data": {"a": "b"}}));
    (machine, id)
}

fn forgotten(machine: &Machine, id: &str, may_read: bool) -> Forgotten {
    let history = machine.history();
    history.forgotten(history.operations().iter().find(|operation| operation.id == id).unwrap(), &|_| may_read)
}

#[test]
fn an_object_that_has_forgotten_its_part_of_an_operation_is_missing() {
    let (mut machine, id) = two_writes();
    write_often(&mut machine, "bob");
    assert_eq!(steps(&machine.plan(&id)), ["Delete ConfigMap shop/quiet"]);
    for (may_read, start) in [(true, "ConfigMap shop/busy was written"), (false, "an object that you may not read")] {
        let Forgotten { missing, warnings } = forgotten(&machine, &id, may_read);
        assert!(matches!(&missing[..], [line] if line.starts_with(start)) && warnings.is_empty(), "{missing:?}");
    }
}

#[test]
fn writes_by_controllers_raise_no_suspicion() {
    let (mut machine, id) = two_writes();
    write_often(&mut machine, "system:operator");
    assert_eq!(steps(&machine.plan(&id)), ["Change ConfigMap shop/busy", "Delete ConfigMap shop/quiet"]);
    assert_eq!(forgotten(&machine, &id, true), Forgotten::default());
}

#[test]
fn a_busy_object_does_not_stop_an_undo_in_another_namespace_or_of_a_later_operation() {
    let (mut machine, _) = two_writes();
    let elsewhere = machine.begin("ann");
    machine.put("ConfigMap/lab/a", &json!({"data": {"a": "b"}}));
    let later = write_often(&mut machine, "bob");
    write_often(&mut machine, "system:operator");
    let Forgotten { missing, warnings } = forgotten(&machine, &elsewhere, true);
    assert_eq!((missing.len(), warnings.len()), (0, 1));
    assert_eq!(forgotten(&machine, &later, true), Forgotten::default());
}

#[test]
fn a_secret_that_was_made_again_gives_way_as_the_undo_advises() {
    let secret = "Secret/shop/key";
    let mut machine = Machine::alone();
    machine.put(secret, &json!({"data": {"a": "old"}}));
    let id = machine.begin("ann");
    machine.delete(&name(secret));
    machine.begin("ann");
    machine.put(secret, &json!({"data": {"a": "new"}}));
    assert!(machine.plan(&id).left_alone[0].message.ends_with(&format!("delete this and run: skein undo {id}")));
    machine.delete(&name(secret));
    machine.undo(&id);
    assert_eq!(machine.get(&name(secret)).unwrap()["data"]["a"], "old");
}

fn record_of(revision: u32) -> Name {
    name(&format!("Secret/shop/sh.helm.release.v1.a.v{revision}"))
}

/// One run of Helm, which deploys a revision in place of the one before.
fn deploy(machine: &mut Machine, revision: u32) -> String {
    let id = machine.begin("ann");
    let record = |status| json!({"metadata": {"labels": {"owner": "helm", "name": "a", "status": status}}});
    machine.patch(&record_of(revision - 1), &record("superseded"));
    machine.write(&record_of(revision), &record("deployed"));
    id
}

fn deployed(machine: &Machine) -> Vec<u32> {
    let is_deployed = |record: Value| record["metadata"]["labels"]["status"] == "deployed";
    (1..=3).filter(|revision| machine.get(&record_of(*revision)).is_some_and(is_deployed)).collect()
}

#[test]
fn a_release_keeps_one_deployed_revision_when_an_earlier_upgrade_is_undone() {
    let mut machine = Machine::alone();
    let [_, upgrade, rollback] = [1, 2, 3].map(|revision| deploy(&mut machine, revision));
    let plan = machine.undo(&upgrade);
    assert_eq!(deployed(&machine), [3]);
    assert!(plan.left_alone_messages().iter().any(|line| line.contains("a.v3 was deployed since")), "{plan:?}");
    for (id, revision) in [(rollback, 2), (upgrade, 1)] {
        machine.undo(&id);
        assert_eq!(deployed(&machine), [revision]);
    }
}

#[test]
fn a_release_that_was_installed_again_keeps_its_records_when_the_uninstall_is_undone() {
    let mut machine = Machine::alone();
    deploy(&mut machine, 1);
    deploy(&mut machine, 2);
    let uninstall = machine.begin("ann");
    (1..=2).for_each(|revision| machine.delete(&record_of(revision)));
    deploy(&mut machine, 1);
    machine.undo(&uninstall);
    assert_eq!(deployed(&machine), [1]);
}
