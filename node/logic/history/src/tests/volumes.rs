//! What people do to retained volumes and snapshots is in the history, and its undo loses no data.

use skein_model::objects::persistent_volume::PersistentVolume;
use skein_model::objects::volume_claim::revival::Former;
use skein_model::objects::volume_claim::{Flag, VolumeClaim, volume_name};

use super::undos::steps;
use super::*;

const DATA: &str = "PersistentVolumeClaim/shop/data";
const SNAPSHOT: &str = "VolumeSnapshot.snapshot.storage.k8s.io/shop/nightly";

/// A machine whose claim's volume was patched to `Retain`.
struct Retained {
    machine: Machine,
    claim: ObjectKey,
    volume: Name,
    patch: String,
}

impl Retained {
    /// Before the leader has stored the volume.
    fn noted() -> Self {
        let mut machine = Machine::alone();
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        machine.put(DATA, &json!({"spec": spec}));
        machine.note(DATA, VolumeClaim::bind(&machine.store.me()));
        let claim = machine.key(&name(DATA)).unwrap();
        let patch = machine.begin("ann");
        machine.store.edit(machine.now, &claim, &[Flag::Retained.set(true)], &machine.message).unwrap();
        let volume = name(&format!("PersistentVolume/{}", volume_name(&claim, &machine.store.cluster())));
        Retained { machine, claim, volume, patch }
    }

    fn stored(is_copied: bool) -> Self {
        let mut all = Self::noted();
        let Retained { machine, claim, volume, .. } = &mut all;
        let mut stored = VolumeClaim::of(machine.store.object(claim).unwrap());
        stored.is_copied = is_copied;
        stored.node = stored.node.filter(|_| !is_copied);
        let edits = PersistentVolume::retaining(claim, &stored, &machine.store.cluster());
        machine.begin("system:leader");
        machine.store.edit(machine.now, &machine.key(volume).unwrap(), &edits, &machine.message).unwrap();
        all
    }
}

impl Machine {
    fn deletion(&mut self, user: &str, name: &Name) -> String {
        let id = self.begin(user);
        self.delete(name);
        id
    }

    /// The summary of what a plain undo takes.
    fn last_summary(&self) -> String {
        let history = self.history();
        let mut by_people = history.operations().iter().rev().filter(|it| it.is_persons);
        by_people.find_map(|it| history.item(it, &|_| true)).unwrap().summary
    }
}

#[test]
fn the_first_patch_of_a_volume_is_an_operation_before_and_after_the_leader_stores_it() {
    for Retained { machine, volume, patch, .. } in [Retained::noted(), Retained::stored(false)] {
        let summary = format!("changed {volume}: persistentVolumeReclaimPolicy Delete -> Retain");
        assert_eq!(machine.last_summary(), summary);
        let plan = machine.plan(&patch);
        assert_eq!(plan.steps[0].patch(), json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
    }
}

#[test]
fn a_released_volume_stays_retained() {
    let Retained { mut machine, patch, .. } = Retained::stored(false);
    machine.deletion("ann", &name(DATA));
    let plan = machine.plan(&patch);
    assert!(plan.steps.is_empty() && plan.left_alone[0].message.contains("keeps its policy"), "{plan:?}");
}

#[test]
fn a_deleted_retained_volume_returns_released_and_the_undo_of_its_claim_points_to_it() {
    let Retained { mut machine, claim, volume, .. } = Retained::stored(false);
    let of_claim = machine.deletion("ann", &name(DATA));
    let id = machine.deletion("ann", &volume);
    assert_eq!(machine.last_summary(), format!("deleted {volume}"));
    assert!(machine.plan(&of_claim).warnings[0].ends_with(&format!("skein undo {id}")));
    let plan = machine.undo(&id);
    assert!(plan.brings_volume_of(&claim) && plan.steps[0].object()["spec"]["nodeAffinity"].is_object());
    let notes = plan.steps[0].notes();
    assert!(notes.contains(&PersistentVolume::bind(&claim)) && notes.contains(&VolumeClaim::bind(&machine.store.me())));
    let again = machine.plan(&id);
    assert!(again.steps.is_empty() && again.left_alone.is_empty(), "{again:?}");
}

#[test]
fn a_volume_that_was_deleted_before_its_policy_had_moved_its_folder_returns_with_its_claim() {
    let Retained { mut machine, claim, volume, .. } = Retained::stored(false);
    machine.begin("ann");
    machine.patch(&volume, &json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
    let id = machine.deletion("ann", &name(DATA));
    machine.delete(&volume);
    assert!(machine.plan(&id).brings_volume_of(&claim));
}

#[test]
fn the_deletion_of_a_bound_volume_is_not_waited_for() {
    let Retained { mut machine, volume, .. } = Retained::stored(false);
    let id = machine.begin("ann");
    machine.patch(&volume, &json!({"metadata": {"deletionTimestamp": "now"}}));
    let plan = machine.plan(&id);
    assert!(plan.terminating.is_empty() && plan.missing[0].contains("stays Terminating"), "{plan:?}");
}

#[test]
fn a_volume_does_not_return_without_its_snapshot() {
    let Retained { mut machine, volume, .. } = Retained::stored(true);
    machine.put(SNAPSHOT, &json!({"spec": {"a": 1}}));
    let snapshot = machine.key(&name(SNAPSHOT)).unwrap();
    machine.note(&format!("PersistentVolume/{}", volume.name), PersistentVolume::keep_in(Some(&snapshot)));
    machine.deletion("ann", &name(DATA));
    let id = machine.deletion("ann", &volume);
    assert!(machine.plan(&id).steps[0].notes().contains(&PersistentVolume::keep_in(Some(&snapshot))));
    machine.deletion("ann", &name(SNAPSHOT));
    let plan = machine.plan(&id);
    assert!(plan.steps.is_empty() && plan.missing[0].ends_with("shop/nightly, which is deleted"), "{plan:?}");
}

#[test]
fn the_data_of_a_volume_that_has_ended_by_its_policy_returns_although_its_claim_has_left_the_trash() {
    for is_copied in [false, true] {
        let Retained { mut machine, claim, volume, .. } = Retained::stored(is_copied);
        machine.deletion("ann", &name(DATA));
        machine.trash = Trash::default();
        let id = machine.begin("ann");
        machine.patch(&volume, &json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
        machine.deletion("system:leader", &volume);
        assert!(machine.last_summary().ends_with("Retain -> Delete"));
        let uid = machine.uid_of(&claim);
        let plan = machine.plan(&id);
        assert!(plan.steps.is_empty() && plan.missing[0].ends_with(&format!("skein undo {uid}")), "{plan:?}");
        assert_eq!(machine.uids_in_trash(), [uid.as_str()]);

        let history = machine.history();
        let (operation, deleted) = history.deleted_claim(&uid).unwrap();
        let plan = history.bring_back(operation, deleted);
        assert_eq!(steps(&plan), ["Create PersistentVolumeClaim shop/data"]);
        assert_eq!(plan.steps[0].object()["spec"]["resources"]["requests"]["storage"], "1Gi");
        let former = Former::of(plan.steps[0].key.clone(), &plan.steps[0].found);
        assert_eq!((&former.key, former.copies.is_some(), former.node.is_none()), (&claim, is_copied, is_copied));
        machine.make_with_data(&plan, &operation.id);
        assert!(
            machine.uids_in_trash().is_empty() && machine.plan(&id).left_alone[0].message.ends_with("has its data now")
        );
    }
}

#[test]
fn a_deleted_snapshot_is_an_operation_that_cannot_be_undone_whoever_has_made_it() {
    for (maker, deleted) in [("system:leader", SNAPSHOT), ("ann", SNAPSHOT), ("ann", "Namespace/shop")] {
        let mut machine = Machine::alone();
        machine.begin(maker);
        machine.put(SNAPSHOT, &json!({"spec": {"a": 1}}));
        let id = machine.deletion("ann", &name(deleted));
        let expected = "VolumeSnapshot shop/nightly cannot be undone: the trash does not keep snapshots";
        assert_eq!(machine.plan(&id).missing, [expected]);
        assert!(machine.history().trash(&|_| true).iter().all(|(_, it)| it.about.kind != "VolumeSnapshot"));
    }
}

#[test]
fn the_deletion_of_what_skein_has_made_is_an_operation_only_if_a_person_made_it() {
    let job = "Job.batch/shop/of-a-cron-job";
    for (user, entries) in [("system:leader", 0), ("ann", 1)] {
        let mut machine = Machine::alone();
        machine.begin("system:leader");
        machine.put(job, &json!({"spec": {"a": 1}}));
        let id = machine.deletion(user, &name(job));
        assert_eq!((machine.trash.entries().count(), machine.plan(&id).steps.len()), (entries, entries));
    }
}
