//! No backup or restore loses a volume's data, or lets an empty volume pass for it.

use super::*;

impl Shelf {
    /// Makes a backup. Returns the outcome and what it said.
    pub(super) async fn attempt(
        &self,
        cluster: &Fake,
        after_ms: u64,
        options: BackupOptions,
    ) -> (Result<BackupSummary>, String) {
        let log = Log::default();
        let created = create(&self.repository, cluster, &options, NOW_MS + after_ms, &|line| log.add(line)).await;
        (created, log.take().join("\n"))
    }

    async fn names(&self) -> Vec<String> {
        self.repository.names().await.unwrap()
    }
}

fn keep_one() -> BackupOptions {
    BackupOptions { keep: Some(1), ..BackupOptions::default() }
}

fn no_volumes() -> BackupOptions {
    BackupOptions { volumes: Some(Vec::new()), ..keep_one() }
}

pub(super) fn one(kind: &str, name: &str) -> RestoreSelection {
    RestoreSelection::Object { kind: kind.into(), namespace: "shop".into(), name: name.into() }
}

#[tokio::test]
async fn the_last_backup_with_a_volumes_data_stays_until_it_is_deleted_by_name() {
    let (shelf, shop) = (Shelf::new().await, Fake::shop());
    let full = shelf.back_up(&shop, 0, Some(1)).await.name;
    shelf.attempt(&shop, 1, no_volumes()).await.0.unwrap();
    let (last, output) = shelf.attempt(&Fake::empty(), 2, keep_one()).await;
    assert_eq!(shelf.names().await, [full.clone(), last.unwrap().name]);
    assert!(output.contains(&format!("{full} is kept as the last with the data of volume shop/db-0")), "{output}");

    assert!(delete(&shelf.repository, &full, false).await.unwrap_err().to_string().contains("--yes"));
    delete(&shelf.repository, &full, true).await.unwrap();
    assert!(shelf.names().await.len() == 1 && !shelf.extent("1").exists() && shelf.problems().await.is_empty());
}

#[tokio::test]
async fn a_missing_directory_fails_the_backup_by_name_and_the_rest_is_saved() {
    let (shelf, mut shop, empty) = (Shelf::new().await, Fake::shop(), Fake::empty());
    let good = shelf.back_up(&shop, 0, Some(1)).await.name;
    skein_fs::remove_tree(&shop.dir.path().join("www"), skein_fs::RemovalReason::Scratch).unwrap();
    shop.images.insert("db-0".into(), vec![7]);
    let created = shelf.attempt(&shop, 1, keep_one()).await.0;
    assert!(
        matches!(&created, Err(Error::Incomplete(reason)) if reason.contains("volume shop/www: ") && reason.contains("No such file")),
        "{created:?}"
    );
    assert!(shelf.problems().await[0].starts_with("it lacks volume shop/www"));
    let newest = shelf.repository.names().await.unwrap().pop().unwrap();
    assert!(shelf.repository.describe(&newest).await.unwrap().2[0].starts_with("volume shop/www"));

    let lines = shelf.restore(&empty, &RestoreSelection::All).await.unwrap().join("\n");
    let done = empty.log.take().join(", ");
    assert!(lines.contains(&format!("from backup {good}")), "{lines}");
    assert!(done.contains("write 0=7") && done.contains("adopt www=hello"), "{done}");
}

#[tokio::test]
async fn a_volume_that_is_suddenly_empty_fails_each_backup_until_that_is_accepted() {
    let (shelf, shop) = (Shelf::new().await, Fake::shop());
    let good = shelf.back_up(&shop, 0, Some(1)).await.name;
    fs::remove_file(shop.dir.path().join("www/index")).unwrap();
    for after_ms in [1, 2] {
        let error = shelf.attempt(&shop, after_ms, keep_one()).await.0.unwrap_err().to_string();
        assert!(error.contains("it is empty") && error.contains("--accept-empty shop/www"), "{error}");
    }
    shelf.attempt(&shop, 3, BackupOptions { accept_empty: vec!["shop/www".into()], ..keep_one() }).await.0.unwrap();
    let last = shelf.back_up(&shop, 4, Some(1)).await.name;
    assert_eq!(shelf.names().await, [good, last]);
}

#[tokio::test]
async fn a_claim_that_no_pod_has_used_is_left_out_and_returns_empty() {
    let (shelf, mut shop) = (Shelf::new().await, Fake::shop());
    shop.claim("unused", None);
    assert_eq!(shelf.back_up(&shop, 0, None).await.volumes, 2);
    let lines = shelf.restore(&Fake::empty(), &one("PersistentVolumeClaim", "unused")).await.unwrap();
    assert!(lines[0].ends_with("it starts empty)"), "{lines:?}");
}

#[tokio::test]
async fn a_backup_that_cannot_be_looked_at_stops_the_pruning() {
    let (shelf, shop) = (Shelf::new().await, Fake::shop());
    let name = shelf.back_up(&shop, 0, None).await.name;
    let manifest = shelf.dir.path().join("backups").join(name);
    fs::remove_file(&manifest).unwrap();
    std::os::unix::fs::symlink("on-a-disk-that-is-away", &manifest).unwrap();
    assert!(matches!(shelf.attempt(&Fake::empty(), 1, keep_one()).await.0, Err(Error::Storage { .. })));
    assert!(shelf.extent("1").exists());
}

#[tokio::test]
async fn the_next_backup_goes_on_with_the_parts_of_a_failed_one() {
    let shelf = Shelf::new().await;
    // A file in place of its directory makes one part fail.
    fs::create_dir(shelf.dir.path().join("chunks")).unwrap();
    fs::write(shelf.extent("2").parent().unwrap(), "").unwrap();
    assert!(matches!(shelf.attempt(&Fake::shop(), 0, BackupOptions::default()).await.0, Err(Error::Storage { .. })));
    let arrived = shelf.repository.chunks().await.unwrap();
    fs::remove_file(shelf.extent("2").parent().unwrap()).unwrap();
    let sent = shelf.back_up(&Fake::shop(), 1, None).await.sent_bytes;
    assert!(!arrived.is_empty() && sent < Shelf::new().await.back_up(&Fake::shop(), 1, None).await.sent_bytes);
}

#[tokio::test]
async fn a_backup_without_volumes_does_not_postpone_a_scheduled_one() {
    let shelf = Shelf::new().await;
    let (location, key) = (shelf.location.clone(), shelf.secret.writer());
    let schedule = BackupSchedule {
        location,
        key,
        options: BackupOptions::default(),
        rhythm: BackupFrequency { every_s: 60, at: None },
        node: None,
    };
    shelf.attempt(&Fake::shop(), 0, no_volumes()).await.0.unwrap();
    assert_eq!(schedule.due_ms(&shelf.repository, NOW_MS + 5).await, Ok(NOW_MS + 5));
}

#[tokio::test]
async fn a_restore_stops_at_a_claim_whose_data_no_backup_has() {
    let (shelf, empty) = (Shelf::new().await, Fake::empty());
    shelf.attempt(&Fake::shop(), 0, no_volumes()).await.0.unwrap();
    let error = shelf.restore(&empty, &RestoreSelection::All).await.unwrap_err().to_string();
    assert!(error.contains("shop/db-0 had data") && empty.log.take().is_empty(), "{error}");
    let mut restore = VerifiedBackup::open(shelf.repository.clone(), shelf.secret.clone(), None).await.unwrap();
    assert!(restore.verify().await.is_err());
    assert_eq!(restore.allowing_empty(true).plan(&empty, &RestoreSelection::All).await.unwrap().changes(), 4);
}

#[tokio::test]
async fn each_kind_of_workload_brings_its_claims_and_no_others() {
    let (shelf, mut shop) = (Shelf::new().await, Fake::shop());
    let pod = json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "www"}}]}});
    let templated = json!({"spec": {"template": pod}});
    let workloads = [
        ("Pod", pod, "www"),
        ("CronJob", json!({"spec": {"jobTemplate": templated}}), "www"),
        ("Deployment", templated, "www"),
        ("StatefulSet", json!({"spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}}), "data-app-0"),
    ];
    shop.state.objects.extend(workloads.iter().map(|(kind, fields, _)| object(kind, "app", fields.clone())));
    shop.claim("data-app-0", Some(vec![3]));
    shop.claim("data-app-other-0", Some(vec![4]));
    shelf.back_up(&shop, 0, None).await;
    for (kind, _, claim) in workloads {
        let lines = shelf.restore(&Fake::empty(), &one(kind, "app")).await.unwrap();
        assert!(lines.len() == 2 && lines[0].contains(&format!("shop/{claim} with its data")), "{lines:?}");
    }
}

#[tokio::test]
async fn a_claim_returns_with_its_persistent_volume_and_its_class() {
    let (shelf, mut shop, empty) = (Shelf::new().await, Fake::empty(), Fake::empty());
    let spec = json!({"storageClassName": "nfs", "claimRef": {"namespace": "shop", "name": "media"}});
    let mut volume = object("PersistentVolume", "share", json!({"spec": spec}));
    volume.value["metadata"] = json!({"name": "share"});
    shop.state.objects = vec![volume, object("PersistentVolumeClaim", "media", json!({}))];
    shelf.back_up(&shop, 0, None).await;
    shelf.restore(&empty, &RestoreSelection::Namespace("shop".into())).await.unwrap();
    assert_eq!(empty.log.take(), ["Create PersistentVolumeClaim", "Create PersistentVolume"]);
    assert_eq!(empty.bodies.lock().unwrap()[0]["spec"], json!({"storageClassName": "nfs", "volumeName": "share"}));
}

#[tokio::test]
async fn a_lost_claim_is_filled_in_place() {
    let (shelf, mut shop) = (Shelf::new().await, Fake::shop());
    shelf.back_up(&shop, 0, None).await;
    let metadata = json!({"name": "www", "namespace": "shop", "uid": "www"});
    let kind = "PersistentVolumeClaim";
    let lost = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "status": {"phase": "Lost"}});
    shop.state.objects = vec![BackupObject::new(kind, json!({}), &lost).unwrap()];
    shop.log.take();
    assert!(shelf.restore(&shop, &one(kind, "www")).await.unwrap()[0].starts_with("fill"));
    assert_eq!(shop.log.take(), ["adopt www=hello", "Patch PersistentVolumeClaim/www"]);
}

#[tokio::test]
async fn a_directory_returns_to_its_node_or_else_to_one_that_its_pods_may_use() {
    let shelf = Shelf::new().await;
    shelf.back_up(&Fake::shop(), 0, None).await;
    let node = |name: &str, obstacle, suits_pods| CandidateNode { name: name.into(), obstacle, suits_pods };
    let cases = [
        (vec![node("h1", None, true), node("h2", None, true)], "on h2"),
        (
            vec![node("h1", None, false), node("h2", Some("is unreachable"), true), node("h3", None, true)],
            "on h3 (warning: its node h2 is unreachable)",
        ),
        (vec![node("h1", None, false)], "so they will wait)"),
    ];
    for (nodes, expected) in cases {
        let cluster = Fake { nodes, ..Fake::empty() };
        let lines = shelf.restore(&cluster, &one("PersistentVolumeClaim", "www")).await.unwrap();
        assert!(lines[0].ends_with(expected), "{lines:?}");
    }
}

#[tokio::test]
async fn fields_return_to_their_managers() {
    let (shelf, mut shop, empty) = (Shelf::new().await, Fake::shop(), Fake::empty());
    let managers =
        [("helm", "Apply"), ("my tool", "Update")].map(|(name, how)| json!({"manager": name, "operation": how}));
    shop.state.objects[1].managers = managers.to_vec();
    shelf.back_up(&shop, 0, None).await;
    shelf.restore(&empty, &one("Secret", "login")).await.unwrap();
    assert_eq!(empty.log.take(), ["Create Secret?fieldManager=my%20tool", "Patch Secret/login"]);
    assert_eq!(empty.bodies.lock().unwrap()[1]["metadata"]["managedFields"], json!(managers));
}

/// A Secret whose value is read only when it is needed. One of its owners is in the shop.
fn large_secret(name: &str, load: impl Fn() -> String + Send + Sync + 'static) -> BackupObject {
    let owners = json!([{"kind": "StatefulSet", "name": "db", "uid": "db"}, {"name": "gone", "uid": "gone"}]);
    let fields = move |value: &str| json!({"metadata": {"ownerReferences": owners}, "data": {"value": value}});
    let outline = object("Secret", name, fields(""));
    BackupObject { loader: Some(Arc::new(move || fields(&load()))), ..outline }
}

#[tokio::test]
async fn large_values_are_saved_whole_and_compared_whole() {
    let (shelf, mut shop) = (Shelf::new().await, Fake::shop());
    let value = |number: usize| hex::encode(noise(&number.to_string(), 1 << 20));
    shop.state.objects.extend((0..4).map(|number| large_secret(&format!("large-{number}"), move || value(number))));
    objects::name_owners(&mut shop.state.objects);
    shelf.back_up(&shop, 0, None).await;

    let restore = VerifiedBackup::open(shelf.repository.clone(), shelf.secret.clone(), None).await.unwrap();
    for number in 0..4 {
        let name = format!("large-{number}");
        let saved = restore.state().objects.iter().find(|object| object.name() == name).unwrap();
        let metadata =
            json!({"name": name, "namespace": "shop", "ownerReferences": [{"kind": "StatefulSet", "name": "db"}]});
        assert_eq!(saved.value["metadata"], metadata);
        assert!(saved.kind() == "Secret" && saved.value["data"]["value"] == value(number));
    }
    assert!(shelf.restore(&shop, &one("Secret", "large-0")).await.unwrap().is_empty());
}

#[tokio::test]
async fn no_backup_is_made_if_the_objects_end_early() {
    let (shelf, mut shop) = (Shelf::new().await, Fake::shop());
    shop.state.objects.push(large_secret("first", || "x".repeat(9 << 20)));
    shop.state.objects.push(large_secret("second", || panic!("the disk fails")));
    assert!(shelf.attempt(&shop, 0, BackupOptions::default()).await.0.is_err());
    assert!(shelf.names().await.is_empty());
}
