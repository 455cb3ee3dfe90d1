//! What `migrate` moves, leaves and rejects, and what `up` and `down` make of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skein_compose::ProjectRecord;
use skein_compose::plan::{self, DockerContainer, MigrateRequest, MigrationPlan, PathContents, PlanStep, reach};

use crate::{DiskFiles, ProjectDir, World, texts};

fn project(volumes: &str) -> ProjectDir {
    let file = format!("services:\n  web: {{image: web, volumes: [{volumes}]}}");
    ProjectDir::with(&[("compose.yaml", &file), ("data/inner/rows", "anna"), ("app.conf", "")])
}

fn planned(world: &World, dir: &ProjectDir, keep: &[PathBuf], contents: &PathContents) -> MigrationPlan {
    let request = MigrateRequest {
        up: &world.request,
        whole: None,
        keep,
        max_bytes: 1000,
        foreign: &[],
        mount_points: &BTreeMap::new(),
        survey: &|_: &Path| Ok(contents.clone()),
    };
    plan::migrate(&dir.load().unwrap(), &DiskFiles, &world.cluster(), &request).unwrap()
}

fn titles(migration: &MigrationPlan) -> Vec<String> {
    migration.parts.iter().map(|part| format!("{} {}", part.kind, part.title)).collect()
}

/// Does what the command does, but for copying.
fn migrate(world: &mut World, dir: &ProjectDir) {
    let migration = planned(world, dir, &[], &PathContents::default());
    world.run(&[PlanStep::Apply(migration.record.secret())]);
    for part in migration.parts {
        world.run(&[PlanStep::Apply(part.claim.clone()), PlanStep::Patch(part.claim.clone(), part.filled(1))]);
    }
    world.up(dir);
}

#[test]
fn each_topmost_path_becomes_one_claim_and_the_nodes_own_stay() {
    let dir = project("./data:/a, ./data/inner:/b, ./app.conf:/c, ./new:/d, /var/run/docker.sock:/e");
    let migration = planned(&World::default(), &dir, &[], &PathContents::default());
    assert_eq!(titles(&migration), ["file ./app.conf", "folder ./data", "folder ./new"]);
    assert_eq!(migration.kept, [("/var/run/docker.sock".to_owned(), "it is the machine's own".to_owned())]);
    assert!(!migration.services["web"].survives);
}

#[test]
fn a_path_stays_if_it_is_large_on_a_share_or_to_be_kept() {
    let dir = project("./data:/data");
    let kept = [dir.options.current.join("data/inner")];
    let cases = [
        (&[][..], PathContents { bytes: 1001, ..PathContents::default() }, "--max-size"),
        (&[], PathContents { is_remote: true, ..PathContents::default() }, "on a share"),
        (&kept, PathContents::default(), "--keep-path"),
    ];
    for (keep, contents, reason) in cases {
        let migration = planned(&World::default(), &dir, keep, &contents);
        assert!(migration.parts.is_empty() && migration.obstacles.is_empty(), "{reason}");
        assert!(migration.kept[0].1.contains(reason), "{:?}", migration.kept);
    }
}

#[test]
fn what_would_make_a_copy_wrong_is_an_obstacle() {
    let dir = project("./data:/data");
    let inside = Some(dir.options.current.join("data/inner"));
    let obstacles = |world: &World, contents| texts(&planned(world, &dir, &[], &contents).obstacles).concat();
    let mut world = World::default();
    assert!(
        obstacles(&world, PathContents { socket: inside.clone(), ..PathContents::default() }).contains("is a socket")
    );
    assert!(
        obstacles(&world, PathContents { mount: inside.clone(), ..PathContents::default() })
            .contains("is a mount point")
    );
    assert!(
        obstacles(&world, PathContents { writer: Some("vim".into()), ..PathContents::default() })
            .contains("vim writes")
    );
    let written = Vec::from_iter(inside);
    let rival = DockerContainer { name: "rival".into(), is_running: true, written, ..DockerContainer::default() };
    world.request.docker_containers.push(rival);
    assert!(obstacles(&world, PathContents::default()).contains("docker stop rival"));
}

#[test]
fn a_moved_directory_is_mounted_from_its_claim_and_outlasts_down_with_volumes() {
    let dir = project("./data:/a, ./data/inner:/b");
    let mut world = World::default();
    migrate(&mut world, &dir);
    let spec = world.template("web")["spec"].take();
    assert!(!spec.to_string().contains("hostPath") && spec["nodeSelector"].is_null(), "{spec}");
    assert_eq!(spec["containers"][0]["volumeMounts"][1]["subPath"], "inner");
    let steps = world.down(&dir, true);
    assert!(!steps.concat().contains("PersistentVolumeClaim"), "{steps:?}");
    world.up(&dir);
    assert_eq!(world.template("web")["spec"]["volumes"], spec["volumes"]);
}

#[test]
fn no_service_starts_on_a_stale_original() {
    let mut world = World::default();
    let dir = project("./data/inner:/b");
    migrate(&mut world, &dir);
    dir.write("compose.yaml", "services:\n  web: {image: web, volumes: [./data:/a]}");
    assert!(world.plan(&dir).is_err(), "a folder above it shows the original");

    let dir = project("./data:/a");
    dir.write("data.moved-to-skein", "");
    assert!(World::default().plan(&dir).is_err(), "its claim is gone");
}

#[test]
fn a_renamed_original_is_rejected_and_a_secret_in_a_moved_directory_comes_from_the_claim() {
    let mut world = World::default();
    let dir = project("./data:/a");
    migrate(&mut world, &dir);
    dir.write("compose.yaml", "services:\n  web: {image: web, volumes: [./renamed:/a]}");
    assert!(world.plan(&dir).err().unwrap()[0].contains("lacks the data of ./data"));

    let secrets = "secrets: {rows: {file: ./data/inner/rows}}";
    dir.write("compose.yaml", &format!("services:\n  web: {{image: web, secrets: [rows]}}\n{secrets}"));
    world.up(&dir);
    let spec = world.template("web")["spec"].take();
    assert_eq!(spec["containers"][0]["volumeMounts"][0]["subPath"], "inner/rows");
    assert!(spec["volumes"][0]["persistentVolumeClaim"].is_object(), "{spec}");
}

#[test]
fn another_project_learns_whose_volume_has_the_data() {
    let mut world = World::default();
    let dir = project("./data:/a");
    migrate(&mut world, &dir);
    dir.write("data.moved-to-skein", "");
    let other = |path: &str| {
        dir.write("compose.yaml", &format!("name: other\nservices:\n  tar: {{image: t, volumes: ['{path}:/a']}}"));
    };
    other("./data");
    assert!(world.plan(&dir).err().unwrap()[0].contains("a volume of the project shop"));
    other(".");
    assert!(texts(&world.plan(&dir).unwrap().translation.warnings).concat().contains("data in it is stale"));
}

#[test]
fn containers_get_dockers_names_only_by_a_migration() {
    let name = |world: &World| world.template("web")["metadata"]["annotations"]["skein.dev/engine"].to_string();
    let dir = project("./data:/a");
    let mut world = World::default();
    world.up(&dir);
    assert!(name(&world).contains("{pod}"));
    migrate(&mut world, &dir);
    assert!(name(&world).contains("shop-web-1"));

    let mut world = World::default();
    let former = DockerContainer { name: "shop_web_1".into(), project: Some("shop".into()), ..Default::default() };
    world.request.docker_containers.push(former);
    migrate(&mut world, &dir);
    assert!(name(&world).contains("shop_web_1"));
}

#[test]
fn a_path_is_read_only_if_no_mount_of_it_writes() {
    for (volumes, is_read_only) in [("../media:/a:ro", true), ("../media:/a:ro, ../media/new:/b", false)] {
        let mut world = World::default();
        migrate(&mut world, &project(volumes));
        assert_eq!(world.cluster().originals()[0].is_read_only, is_read_only);
    }
}

#[test]
fn up_at_home_recreates_a_service_without_volumes_that_runs_elsewhere() {
    let dir = ProjectDir::with(&[("compose.yaml", "services: {proxy: {image: p, restart: always, ports: ['80:80']}}")]);
    for (node, is_recreated) in [("attic", false), ("shed", true)] {
        let mut world = World::default();
        migrate(&mut world, &dir);
        let mut record = world.cluster().record_secret().and_then(ProjectRecord::from_secret).unwrap();
        (record.migrating, record.docker_names) = (None, Some(BTreeMap::new()));
        world.run(&[PlanStep::Apply(record.secret())]);
        world.give_pod("proxy", "proxy-1", node);
        let before = world.template("proxy");
        assert_eq!(reach::homeward(&world.cluster(), &["proxy".to_owned()], "attic"), None);
        world.up(&dir);
        assert_eq!(world.template("proxy") != before, is_recreated, "on {node}");
    }
}

#[test]
fn a_service_moves_to_where_a_pod_needs_its_volume() {
    let mut world = World::default();
    migrate(&mut world, &project("./data:/a"));
    world.give_pod("web", "web-1", "shed");
    let services = ["web".to_owned()];
    let due = reach::homeward(&world.cluster(), &services, "attic").unwrap();
    assert_eq!(reach::homeward(&world.cluster(), &services, "shed"), None);
    let mut pod = reach::holder(&world.cluster(), &due.claims, None, "random");
    reach::tie(&mut pod, "attic");
    assert_eq!(reach::needed_by(&world.cluster(), &pod).unwrap(), Some(("attic", due)));
    world.get("Node", "attic")["spec"]["unschedulable"] = true.into();
    assert_eq!(reach::homeward(&world.cluster(), &services, "attic"), None);
    assert!(reach::needed_by(&world.cluster(), &pod).is_err());
}

#[test]
fn an_original_that_is_renamed_after_down_is_rejected() {
    let mut world = World::default();
    let dir = project("./data:/a");
    migrate(&mut world, &dir);
    world.down(&dir, false);
    std::fs::rename(dir.options.current.join("data"), dir.options.current.join("renamed")).unwrap();
    assert!(world.plan(&dir).is_ok());
    dir.write("compose.yaml", "services:\n  web: {image: web, volumes: [./renamed:/a]}");
    assert!(world.plan(&dir).err().unwrap()[0].contains("lacks all that was written since"));
    let after = planned(&world, &dir, &[], &PathContents::default()).after;
    assert!(plan::up(&dir.load().unwrap(), &DiskFiles, &after, &world.request, &|_, _, _| false).is_err());
    world.request.old_volumes = plan::OldVolumes::Leave;
    world.up(&dir);
    world.request.old_volumes = plan::OldVolumes::Prompt;
    assert!(world.plan(&dir).is_ok());
}
