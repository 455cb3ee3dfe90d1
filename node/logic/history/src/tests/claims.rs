//! An undo knows a claim by its data, names what it deletes, and takes nothing from under what stays.

use skein_crdt_state::Edit;
use skein_model::objects::volume_claim::revival::Revived;
use skein_model::objects::volume_claim::trash::DISPLACED_ANNOTATION;
use skein_model::objects::volume_claim::{Flag, VolumeClaim};

use super::undos::steps;
use super::*;

pub(super) const DATA: &str = "PersistentVolumeClaim/shop/data";
pub(super) const WEB: &str = "Deployment.apps/shop/web";
const DB: &str = "StatefulSet.apps/shop/db";
const OF_DB: &str = "PersistentVolumeClaim/shop/data-db-1";
const OPERATOR: &str = "system:serviceaccount:shop:operator";

impl Machine {
    pub(super) fn note(&mut self, text: &str, edit: Edit) {
        let key = self.key(&name(text)).unwrap();
        self.store.edit(self.now, &key, &[edit], "skein\tsystem:leader").unwrap();
    }

    /// Creates a claim, which gets a folder.
    pub(super) fn claim(&mut self, text: &str, metadata: &Value) -> ObjectKey {
        self.put(text, &json!({"metadata": metadata, "spec": {"size": 1}}));
        self.note(text, VolumeClaim::bind(&self.store.me()));
        self.key(&name(text)).unwrap()
    }

    /// Makes a plan as the API does, and returns the id of that operation.
    pub(super) fn make_with_data(&mut self, plan: &Plan, undoes: &str) -> String {
        let id = self.begin("ann");
        self.message.push_str(undoes);
        for step in &plan.steps {
            if step.action == Action::Delete || step.replaces.is_some() {
                self.delete(&step.name);
            }
            match step.action {
                Action::Create => {
                    let mut object = step.object();
                    if let Some(displaced) = step.replaces.as_ref().filter(|_| plan.displaces(step)) {
                        object["metadata"]["annotations"][DISPLACED_ANNOTATION] = self.uid_of(displaced).into();
                    }
                    self.write(&step.name, &object);
                }
                Action::Change => self.patch(&step.name, &step.patch()),
                Action::Delete => {}
            }
            if step.brings_claim() {
                let source = Revived { from: step.key.clone(), node: self.store.me() };
                let key = self.key(&step.name).unwrap();
                let edits = [source.edit(), VolumeClaim::bind(&source.node)];
                self.store.edit(self.now, &key, &edits, "skein\tsystem:leader").unwrap();
            }
        }
        id
    }

    pub(super) fn uids_in_trash(&self) -> Vec<String> {
        self.history().trash(&|_| true).into_iter().map(|(_, item)| item.uid).collect()
    }

    pub(super) fn uid_of(&self, key: &ObjectKey) -> String {
        key.uid(&self.store.cluster()).to_string()
    }
}

pub(super) fn web(image: &str) -> Value {
    let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}, {"secret": {"secretName": "key"}}]);
    json!({"spec": {"template": {"metadata": {"labels": {"app": "web"}}, "spec": {"image": image, "volumes": volumes}}}})
}

fn db(replicas: u32) -> Value {
    let templates = json!([{"metadata": {"name": "data"}}]);
    let policy = json!({"whenScaled": "Delete"});
    json!({"spec": {"replicas": replicas, "volumeClaimTemplates": templates, "persistentVolumeClaimRetentionPolicy": policy}})
}

fn volumes(plan: &Plan) -> Vec<&ObjectKey> {
    plan.volumes.iter().map(|volume| &volume.key).collect()
}

/// A claim that was deleted by the operation returned, and the one that was then applied under its name.
fn applied_again() -> (Machine, String, [ObjectKey; 2]) {
    let mut machine = Machine::alone();
    let old = machine.claim(DATA, &json!({}));
    let id = machine.begin("ann");
    machine.delete(&name(DATA));
    machine.begin("ann");
    let new = machine.claim(DATA, &json!({}));
    (machine, id, [old, new])
}

#[test]
fn the_old_data_takes_the_place_of_a_new_claim_with_the_same_fields_and_that_can_be_undone() {
    let (mut machine, id, [old, new]) = applied_again();
    let plan = machine.plan(&id);
    assert_eq!((&plan.steps[0].key, plan.steps[0].replaces.as_ref()), (&old, Some(&new)));
    assert!(volumes(&plan) == [&new] && plan.displaces(&plan.steps[0]));
    let undo = machine.make_with_data(&plan, &id);
    let again = machine.plan(&id);
    assert!(again.steps.is_empty() && again.left_alone.is_empty(), "{again:?}");
    assert_eq!(machine.uids_in_trash(), [machine.uid_of(&new)]);
    assert_eq!(machine.history().returned_claims(&|_| true)[0].1.uid, machine.uid_of(&old));

    let returned = machine.key(&name(DATA)).unwrap();
    let plan = machine.plan(&undo);
    assert_eq!((&plan.steps[0].key, volumes(&plan)), (&new, vec![&returned]));
    machine.make_with_data(&plan, &undo);
    assert_eq!(steps(&machine.plan(&undo)), [""; 0]);
    assert_eq!(machine.plan(&id).steps[0].key, returned, "the old data is where it was last");
}

#[test]
fn a_claim_that_is_still_being_deleted_has_to_end_first() {
    let mut machine = Machine::alone();
    let key = machine.claim(DATA, &json!({}));
    let id = machine.begin("ann");
    machine.patch(&name(DATA), &json!({"metadata": {"deletionTimestamp": "now"}}));
    let plan = machine.plan(&id);
    assert_eq!((plan.steps[0].replaces.as_ref(), &plan.terminating), (Some(&key), &Vec::new()));
    assert!(!plan.displaces(&plan.steps[0]));
}

#[test]
fn one_claim_returns_by_its_uid_with_its_namespace_and_without_its_owner() {
    let mut machine = Machine::alone();
    machine.put(WEB, &web("v1"));
    let key = machine.claim(DATA, &json!({"ownerReferences": [{"uid": machine.uid(&name(WEB))}]}));
    let id = machine.begin("ann");
    machine.delete(&name("Namespace/shop"));
    let history = machine.history();
    let (operation, claim) = history.deleted_claim(&machine.uid_of(&key)).unwrap();
    let plan = history.bring_back(operation, claim);
    assert_eq!(steps(&plan), ["Create Namespace shop", "Create PersistentVolumeClaim shop/data"]);
    assert_eq!((&operation.id, plan.steps[1].owners()), (&id, None));
    machine.make_with_data(&plan, &id);
    let left: Vec<String> = machine.history().trash(&|_| true).iter().map(|(_, it)| it.about.to_string()).collect();
    assert_eq!(left, ["Deployment shop/web"], "the trash does not offer what has come back");
}

#[test]
fn the_undo_of_a_creation_does_not_delete_a_later_claim_of_that_name() {
    let (machine, _, [old, _]) = applied_again();
    let history = machine.history();
    let created = history.operations().iter().find(|it| history.objects_of(it).any(|object| object.key == old));
    let plan = history.undo(created.unwrap());
    assert!(
        plan.volumes.is_empty() && plan.left_alone[0].message.ends_with("another claim now, with other data"),
        "{plan:?}"
    );
}

#[test]
fn an_install_names_its_volume_and_takes_nothing_from_under_a_workload_that_stays() {
    let mut machine = Machine::alone();
    let id = machine.begin("ann");
    let key = machine.claim(DATA, &json!({}));
    machine.put(WEB, &web("v1"));
    machine.put("Secret/shop/key", &json!({"data": {"a": "b"}}));
    machine.put("Service/shop/web", &json!({"spec": {"selector": {"app": "web"}}}));
    machine.put("ConfigMap/shop/unused", &json!({"data": {"a": "b"}}));
    assert_eq!((machine.plan(&id).steps.len(), volumes(&machine.plan(&id))), (5, vec![&key]));
    let upgrade = machine.begin("bob");
    machine.put(WEB, &web("v2"));
    let plan = machine.plan(&id);
    assert_eq!((steps(&plan), plan.left_alone.len()), (vec!["Delete ConfigMap shop/unused".to_owned()], 4));
    assert!(plan.volumes.is_empty());
    assert!(
        machine.plan(&upgrade).warnings[0].starts_with("the data of Deployment shop/web stays as it is now (data)")
    );
}

#[test]
fn the_undo_of_an_overwritten_secret_names_the_workload_that_has_read_it() {
    let mut machine = Machine::alone();
    machine.put(WEB, &web("v1"));
    machine.put(DB, &db(1));
    machine.put("Secret/shop/key", &json!({"data": {"a": "b"}}));
    let id = machine.begin("ann");
    machine.put("Secret/shop/key", &json!({"data": {"a": "c"}}));
    assert_eq!(
        machine.plan(&id).warnings,
        ["the pods of Deployment shop/web keep what they have read from Secret shop/key until they are restarted"]
    );
}

#[test]
fn what_an_earlier_workload_names_goes_unless_it_is_a_claim() {
    let mut machine = Machine::alone();
    machine.put(WEB, &web("v1"));
    let id = machine.begin("ann");
    machine.claim(DATA, &json!({}));
    machine.put("Secret/shop/key", &json!({"data": {"a": "b"}}));
    machine.put("Service/shop/web", &json!({"spec": {"selector": {"app": "web"}}}));
    let plan = machine.plan(&id);
    assert_eq!(steps(&plan), ["Delete Secret shop/key", "Delete Service shop/web"]);
    assert_eq!(
        plan.left_alone_messages(),
        ["PersistentVolumeClaim shop/data is not deleted: Deployment shop/web stays, and uses it"]
    );
    let mut later = plan.clone();
    later.left_alone[0].message = format!("{} is not what this is about", plan.steps[0].name);
    later
        .left_alone
        .push(crate::undo::LeftAlone { name: Some(plan.steps[0].name.clone()), message: "reworded".into() });
    assert_eq!(plan.newly_left_alone(&later), ["reworded"]);
}

#[test]
fn a_claim_that_goes_with_its_owner_is_named_and_keeps_that_if_another_uses_it() {
    let mut machine = Machine::alone();
    let id = machine.begin("ann");
    machine.put(DB, &db(1));
    machine.begin("system:leader");
    let key = machine.claim(DATA, &json!({"ownerReferences": [{"uid": machine.uid(&name(DB))}]}));
    assert_eq!(volumes(&machine.plan(&id)), [&key]);
    machine.begin("bob");
    machine.put(WEB, &web("v1"));
    let plan = machine.plan(&id);
    assert!(
        plan.steps.is_empty() && plan.left_alone[0].message.ends_with("take PersistentVolumeClaim shop/data along")
    );
}

#[test]
fn a_scale_down_that_deletes_a_claim_returns_with_it_and_the_undo_of_a_scale_up_names_it() {
    let mut machine = Machine::alone();
    machine.put(DB, &db(1));
    let up = machine.begin("ann");
    machine.put(DB, &db(2));
    machine.begin("system:leader");
    let key = machine.claim(OF_DB, &json!({}));
    assert_eq!(volumes(&machine.plan(&up)), [&key]);
    let down = machine.begin("ann");
    machine.put(DB, &db(1));
    machine.begin("system:leader");
    machine.note(OF_DB, Flag::ScaledDown.set(true));
    machine.delete(&name(OF_DB));
    assert_eq!(
        steps(&machine.plan(&down)),
        ["Create PersistentVolumeClaim shop/data-db-1", "Change StatefulSet shop/db"]
    );
    assert_eq!(machine.history().makers_of(&name(OF_DB)), [machine.key(&name(DB)).unwrap()]);
}

#[test]
fn what_an_operator_deletes_for_its_finalizer_returns_and_a_claim_that_it_deletes_later_is_named() {
    let mut machine = Machine::alone();
    let store = name("ConfigMap/shop/store");
    machine.write(&store, &json!({"metadata": {"finalizers": ["tidy"]}}));
    machine.begin(OPERATOR);
    machine.claim(DATA, &json!({}));
    let late = machine.claim(OF_DB, &json!({}));
    let id = machine.begin("ann");
    machine.patch(&store, &json!({"metadata": {"deletionTimestamp": "now"}}));
    for deleted in [name(DATA), store, name(OF_DB)] {
        machine.begin(OPERATOR);
        machine.delete(&deleted);
    }
    assert_eq!(steps(&machine.plan(&id)), ["Create ConfigMap shop/store", "Create PersistentVolumeClaim shop/data"]);
    let history = machine.history();
    let warnings = history.deleted_after(history.operations().iter().find(|it| it.id == id).unwrap(), &|_| true);
    assert!(matches!(&warnings[..], [one] if one.ends_with(&format!("skein undo {}", machine.uid_of(&late)))));
}
