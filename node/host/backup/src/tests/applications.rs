//! A backup names what it leaves out, and what it brings back can start.

use super::safety::one;
use super::*;

fn shop() -> RestoreSelection {
    RestoreSelection::Namespace("shop".into())
}

fn app(name: &str, after: &str, spec: &Value) -> BackupObject {
    let metadata = json!({"annotations": {"skein.dev/start-after": after}});
    object("Deployment", name, json!({"spec": {"template": {"metadata": metadata, "spec": spec}}}))
}

fn ended_job(name: &str, end: &str) -> BackupObject {
    let metadata = json!({"name": name, "namespace": "shop", "uid": name});
    let status = json!({"conditions": [{"type": end, "status": "True"}]});
    BackupObject::new(
        "Job",
        json!({}),
        &json!({"apiVersion": "v1", "kind": "Job", "metadata": metadata, "status": status}),
    )
    .unwrap()
}

fn cluster(objects: Vec<BackupObject>) -> Fake {
    Fake { state: ClusterState { objects, ..ClusterState::default() }, ..Fake::empty() }
}

#[tokio::test]
async fn written_places_fail_a_backup_until_they_are_excluded_and_its_check_names_them() {
    let volumes = json!([
        {"name": "data", "hostPath": {"path": "/srv/shop/data"}},
        {"name": "photos", "nfs": {"server": "nas", "path": "/photos"}},
        {"name": "time", "hostPath": {"path": "/etc/localtime"}},
        {"name": "control", "hostPath": {"path": "/opt/control", "type": "Socket"}},
        {"name": "pages", "hostPath": {"path": "/srv/pages"}},
    ]);
    let mounts =
        ["data", "photos", "time", "control", "pages"].map(|name| json!({"name": name, "readOnly": name == "pages"}));
    let web = app("web", "", &json!({"nodeName": "h2", "containers": [{"volumeMounts": mounts}], "volumes": volumes}));
    let (shelf, mut source) = (Shelf::new().await, cluster(vec![web]));
    let (created, output) = shelf.attempt(&source, 0, BackupOptions::default()).await;
    let output = format!("{}\n{output}", created.unwrap_err());
    let advised = output.split("--exclude ").skip(1).filter_map(|rest| rest.split([' ', ';', ',', '\n']).next());
    let choices = PlaceChoices(advised.map(|name| (name.trim_matches('\'').to_owned(), false)).collect());
    assert_eq!(choices.0.len(), 2, "{output}");
    let state = source.state.clone();
    source.state.choices.choose(&choices, &state).unwrap();

    let backup = shelf.back_up(&source, 1, None).await;
    let checked = check(&shelf.repository, &shelf.secret, Some(&backup.name)).await.unwrap().remove(0);
    assert!(checked.problems.is_empty());
    let places = ["/srv/shop/data on h2", "nas:/photos"];
    assert_eq!(checked.left_out, places.map(|place| format!("{place} is left out: it was excluded")));
    shelf.restore(&Fake::empty(), &shop()).await.unwrap();
}

#[tokio::test]
async fn builds_and_unchosen_volumes_are_named_as_left_out() {
    let (shelf, mut source) = (Shelf::new().await, Fake::shop());
    source.state.objects.push(app("web", "", &json!({"containers": [{"image": "web:1"}]})));
    let options = BackupOptions { volumes: Some(vec!["shop/www".into()]), no_images: true, ..BackupOptions::default() };
    shelf.attempt(&source, 0, options).await.0.unwrap();
    let left_out = check(&shelf.repository, &shelf.secret, None).await.unwrap().remove(0).left_out.join("\n");
    assert!(
        left_out.contains("images are left out") && left_out.contains("shop/db-0") && !left_out.contains("www"),
        "{left_out}"
    );
}

#[tokio::test]
async fn a_job_that_a_workload_waits_for_returns_as_it_ended_and_other_finished_ones_do_not() {
    let shelf = Shelf::new().await;
    let web = app("web", "migrate=completed,seed=started", &json!({}));
    let jobs = [ended_job("migrate", "Complete"), ended_job("seed", "Failed"), ended_job("report", "Complete")];
    let source = cluster([web].into_iter().chain(jobs).collect());
    assert_eq!(shelf.back_up(&source, 0, None).await.objects, 3);
    for selection in [shop(), one("Deployment", "web"), one("", "web")] {
        let empty = Fake::empty();
        shelf.restore(&empty, &selection).await.unwrap();
        assert_eq!(empty.log.take(), ["Create Deployment", "complete migrate", "Create Job"]);
    }
    assert!(shelf.restore(&source, &shop()).await.unwrap().is_empty(), "the Jobs are still there");
}

#[tokio::test]
async fn a_migration_runs_again_if_its_data_starts_empty() {
    let (shelf, mut source, empty) = (Shelf::new().await, Fake::shop(), Fake::empty());
    source.state.objects.extend([app("web", "migrate=completed", &json!({})), ended_job("migrate", "Complete")]);
    shelf.attempt(&source, 0, BackupOptions { volumes: Some(Vec::new()), ..BackupOptions::default() }).await.0.unwrap();
    let restore = VerifiedBackup::open(shelf.repository.clone(), shelf.secret.clone(), None).await.unwrap();
    let restore = restore.allowing_empty(true);
    restore.apply(&empty, &restore.plan(&empty, &shop()).await.unwrap(), &drop).await.unwrap();
    assert!(empty.log.take().contains(&"Create Job".to_owned()));
}

#[tokio::test]
async fn a_namespace_brings_the_definitions_and_images_that_the_cluster_lacks() {
    let custom = |plural: &str, version: &str, kind: &str, metadata: Value| {
        BackupObject::from_custom(plural, &json!({"apiVersion": version, "kind": kind, "metadata": metadata}), false)
            .unwrap()
    };
    let definition = |name: &str| {
        let metadata = json!({"name": name, "uid": name});
        custom("customresourcedefinitions", "apiextensions.k8s.io/v1", "CustomResourceDefinition", metadata)
    };
    let store = custom("stores", "a.example/v1", "Store", json!({"name": "first", "namespace": "shop", "uid": "1"}));
    let web = app("web", "", &json!({"containers": [{"image": "web:1"}]}));
    let mut other = app("other", "", &json!({"containers": [{"image": "other:1"}]}));
    other.value["metadata"]["namespace"] = "lab".into();
    let source = cluster(vec![definition("stores.a.example"), definition("others.a.example"), store, web, other]);
    let (shelf, empty) = (Shelf::new().await, Fake::empty());
    shelf.attempt(&source, 0, BackupOptions::default()).await.0.unwrap();
    let lines = shelf.restore(&empty, &shop()).await.unwrap();
    assert!(lines[0].ends_with(" stores.a.example") && lines.len() == 4, "{lines:?}");
    assert_eq!(empty.log.take()[0], "layers of web:1");
}

#[tokio::test]
async fn a_workload_brings_the_settings_that_the_cluster_lacks_and_replaces_none() {
    let from = json!([{"secretRef": {"name": "login"}}, {"configMapRef": {"name": "texts"}}]);
    let texts = |title: &str| object("ConfigMap", "texts", json!({"data": {"title": title}}));
    let secrets = ["login", "unrelated"].map(|name| object("Secret", name, json!({})));
    let web = app("web", "", &json!({"containers": [{"envFrom": from}]}));
    let shelf = Shelf::new().await;
    shelf.back_up(&cluster([web, texts("old")].into_iter().chain(secrets).collect()), 0, None).await;
    let lines = shelf.restore(&cluster(vec![texts("new")]), &one("Deployment", "web")).await.unwrap();
    assert_eq!(lines, ["create  Secret shop/login", "create  Deployment shop/web"]);
}

#[tokio::test]
async fn a_deleted_claim_in_use_is_saved_and_returns_once_it_is_gone() {
    let (shelf, mut source, empty) = (Shelf::new().await, Fake::shop(), Fake::empty());
    let deleted = |name: &str| {
        let metadata = json!({"name": name, "namespace": "shop", "uid": name, "deletionTimestamp": "now"});
        let kind = "PersistentVolumeClaim";
        let fields = json!({"metadata": {"finalizers": ["kubernetes.io/pvc-protection"], "deletionTimestamp": "now"}});
        BackupObject::new(kind, fields, &json!({"apiVersion": "v1", "kind": kind, "metadata": metadata})).unwrap()
    };
    source.state.objects = vec![deleted("www"), deleted("idle")];
    source.state.volumes.retain(|volume| volume.name == "www");
    let backup = shelf.back_up(&source, 0, None).await;
    assert_eq!([backup.objects, backup.volumes], [1, 1]);
    let error = shelf.restore(&source, &shop()).await.unwrap_err().to_string();
    assert!(error.contains("shop/www is still being deleted"), "{error}");
    shelf.restore(&empty, &shop()).await.unwrap();
    assert_eq!(empty.log.take(), ["adopt www=hello"]);
    assert_eq!(source.state.objects[0].value["metadata"], json!({"name": "www", "namespace": "shop"}));
}

#[tokio::test]
async fn a_restore_does_not_empty_the_trash_again() {
    let mut emptied = object("ConfigMap", "skein-trash", json!({"data": {"emptied": "then"}}));
    emptied.value["metadata"]["namespace"] = "kube-system".into();
    let shelf = Shelf::new().await;
    shelf.back_up(&cluster(vec![emptied]), 0, None).await;
    assert!(shelf.restore(&Fake::empty(), &RestoreSelection::All).await.unwrap().is_empty());
}

#[tokio::test]
async fn the_build_that_ran_returns_beside_a_newer_one_of_its_name_or_is_named_as_gone() {
    for saved_as in ["web:1", "web:ran-a"] {
        let mut web = app("web", "", &json!({"containers": [{"image": "web:1"}]}));
        web.ran = Some(json!({"web:ran-a": "web:1"}));
        web.builds = BTreeMap::from([("web:ran-a".to_owned(), saved_as.to_owned())]);
        let source = cluster(vec![web]);
        let target = cluster(vec![object("Secret", "other", json!({}))]);
        let shelf = Shelf::new().await;
        shelf.attempt(&source, 0, BackupOptions { no_images: true, ..BackupOptions::default() }).await.0.unwrap();
        let lines = shelf.restore(&target, &shop()).await.unwrap();
        assert!(lines[1].starts_with("warning Deployment shop/web ran an image web:1"), "{lines:?}");
        target.log.take();
        shelf.attempt(&source, 1, BackupOptions::default()).await.0.unwrap();
        let lines = shelf.restore(&target, &shop()).await.unwrap();
        assert!(lines.len() == 2 && lines[1].starts_with("create  image web:ran-a"), "{lines:?}");
        assert_eq!(target.log.take(), [&format!("layers of {saved_as}"), "Create Deployment with its images"]);
    }
}

#[tokio::test]
async fn a_restore_keeps_a_live_lock_and_a_policy_that_has_become_retain() {
    let lock = |holder: &str| object("ConfigMap", "leader", json!({"data": {"holder": holder}}));
    let volume = object("PersistentVolume", "share", json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
    let shelf = Shelf::new().await;
    shelf.back_up(&cluster(vec![lock("db-0"), volume]), 0, None).await;
    // The volume is released, and so not among the objects.
    let mut live = cluster(vec![lock("db-1")]);
    live.state.locks.insert(lock("db-1").uid);
    live.state.retained.insert("share".into());
    let lines = shelf.restore(&live, &RestoreSelection::All).await.unwrap().join("\n");
    assert!(lines.contains("keep    ConfigMap shop/leader") && lines.contains("the policy Retain"), "{lines}");
    assert_eq!(live.log.take(), ["Create PersistentVolume"]);
    assert_eq!(live.bodies.lock().unwrap()[0]["spec"]["persistentVolumeReclaimPolicy"], "Retain");
}

#[tokio::test]
async fn a_backup_lists_its_workloads_and_says_which_volumes_have_data() {
    let (shelf, source) = (Shelf::new().await, Fake::shop());
    let options = BackupOptions { volumes: Some(vec!["shop/www".into()]), ..BackupOptions::default() };
    let backup = shelf.attempt(&source, 0, options).await.0.unwrap();
    let mut manifest = shelf.repository.manifest(&backup.name).await.unwrap();
    let volumes = |contents: &BackupContents| {
        Vec::from_iter(
            contents.namespaces[0].volumes.iter().map(|volume| format!("{} {:?}", volume.name, volume.bytes)),
        )
    };
    let contents = manifest.contents();
    assert_eq!(contents.namespaces[0].workloads, ["db"]);
    assert_eq!(volumes(&contents), ["db-0 None", "www Some(5)"]);

    manifest.notes.namespaces = None;
    assert!(manifest.contents().has_only_volumes);
    assert_eq!(volumes(&manifest.contents()), ["www Some(5)"]);
}
