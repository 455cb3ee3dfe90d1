//! What `migrate` moves, leaves and refuses, and what `up` and `down` make of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skein_compose::plan::{self, Contents, DockerContainer, MigrateRequest, Migration, Step, reach};

use crate::{Disk, Folder, World, texts};

fn project(volumes: &str) -> Folder {
    let file = format!("services:\n  web: {{image: web, volumes: [{volumes}]}}");
    Folder::with(&[("compose.yaml", &file), ("data/inner/rows", "anna"), ("app.conf", "")])
}

fn planned(world: &World, folder: &Folder, keep: &[PathBuf], contents: &Contents) -> Migration {
    let request = MigrateRequest {
        up: &world.request,
        whole: None,
        keep,
        max_bytes: 1000,
        foreign: &[],
        mount_points: &BTreeMap::new(),
        survey: &|_: &Path| Ok(contents.clone()),
    };
    plan::migrate(&folder.load().unwrap(), &Disk, &world.cluster(), &request).unwrap()
}

fn titles(migration: &Migration) -> Vec<String> {
    migration.parts.iter().map(|part| format!("{} {}", part.kind, part.title)).collect()
}

/// Does what the command does, but for copying.
fn migrate(world: &mut World, folder: &Folder) {
    let migration = planned(world, folder, &[], &Contents::default());
    world.run(&[Step::Apply(migration.record.secret())]);
    for part in migration.parts {
        world.run(&[Step::Apply(part.claim.clone()), Step::Patch(part.claim.clone(), part.filled(1))]);
    }
    world.up(folder);
}

#[test]
fn each_topmost_path_becomes_one_claim_and_the_machines_own_stay() {
    let folder = project("./data:/a, ./data/inner:/b, ./app.conf:/c, ./new:/d, /var/run/docker.sock:/e");
    let migration = planned(&World::default(), &folder, &[], &Contents::default());
    assert_eq!(titles(&migration), ["file ./app.conf", "folder ./data", "folder ./new"]);
    assert_eq!(migration.kept, [("/var/run/docker.sock".to_owned(), "it is the machine's own".to_owned())]);
    assert!(!migration.services["web"].survives);
}

#[test]
fn a_path_stays_if_it_is_large_on_a_share_or_to_be_kept() {
    let folder = project("./data:/data");
    let kept = [folder.options.current.join("data/inner")];
    let cases = [
        (&[][..], Contents { bytes: 1001, ..Contents::default() }, "--max-size"),
        (&[], Contents { is_remote: true, ..Contents::default() }, "on a share"),
        (&kept, Contents::default(), "--keep-path"),
    ];
    for (keep, contents, why) in cases {
        let migration = planned(&World::default(), &folder, keep, &contents);
        assert!(migration.parts.is_empty() && migration.obstacles.is_empty(), "{why}");
        assert!(migration.kept[0].1.contains(why), "{:?}", migration.kept);
    }
}

#[test]
fn what_would_make_a_copy_wrong_is_an_obstacle() {
    let folder = project("./data:/data");
    let inside = Some(folder.options.current.join("data/inner"));
    let obstacles = |world: &World, contents| texts(&planned(world, &folder, &[], &contents).obstacles).concat();
    let mut world = World::default();
    assert!(obstacles(&world, Contents { socket: inside.clone(), ..Contents::default() }).contains("is a socket"));
    assert!(obstacles(&world, Contents { mount: inside.clone(), ..Contents::default() }).contains("is a mount point"));
    assert!(obstacles(&world, Contents { writer: Some("vim".into()), ..Contents::default() }).contains("vim writes"));
    let written = Vec::from_iter(inside);
    let rival = DockerContainer { name: "rival".into(), is_running: true, written, ..DockerContainer::default() };
    world.request.docker_containers.push(rival);
    assert!(obstacles(&world, Contents::default()).contains("docker stop rival"));
}

#[test]
fn a_moved_folder_is_mounted_from_its_claim_and_outlasts_down_with_volumes() {
    let folder = project("./data:/a, ./data/inner:/b");
    let mut world = World::default();
    migrate(&mut world, &folder);
    let spec = world.template("web")["spec"].take();
    assert!(!spec.to_string().contains("hostPath") && spec["nodeSelector"].is_null(), "{spec}");
    assert_eq!(spec["containers"][0]["volumeMounts"][1]["subPath"], "inner");
    let steps = world.down(&folder, true);
    assert!(!steps.concat().contains("PersistentVolumeClaim"), "{steps:?}");
    world.up(&folder);
    assert_eq!(world.template("web")["spec"]["volumes"], spec["volumes"]);
}

#[test]
fn no_service_starts_on_a_stale_original() {
    let mut world = World::default();
    let folder = project("./data/inner:/b");
    migrate(&mut world, &folder);
    folder.write("compose.yaml", "services:\n  web: {image: web, volumes: [./data:/a]}");
    assert!(world.plan(&folder).is_err(), "a folder above it shows the original");

    let folder = project("./data:/a");
    folder.write("data.moved-to-skein", "");
    assert!(World::default().plan(&folder).is_err(), "its claim is gone");
}

#[test]
fn a_renamed_original_is_refused_and_a_secret_in_a_moved_folder_comes_from_the_claim() {
    let mut world = World::default();
    let folder = project("./data:/a");
    migrate(&mut world, &folder);
    folder.write("compose.yaml", "services:\n  web: {image: web, volumes: [./renamed:/a]}");
    assert!(world.plan(&folder).err().unwrap()[0].contains("lacks the data of ./data"));

    let secrets = "secrets: {rows: {file: ./data/inner/rows}}";
    folder.write("compose.yaml", &format!("services:\n  web: {{image: web, secrets: [rows]}}\n{secrets}"));
    world.up(&folder);
    let spec = world.template("web")["spec"].take();
    assert_eq!(spec["containers"][0]["volumeMounts"][0]["subPath"], "inner/rows");
    assert!(spec["volumes"][0]["persistentVolumeClaim"].is_object(), "{spec}");
}

#[test]
fn another_project_learns_whose_volume_has_the_data() {
    let mut world = World::default();
    let folder = project("./data:/a");
    migrate(&mut world, &folder);
    folder.write("data.moved-to-skein", "");
    let other = |path: &str| {
        folder.write("compose.yaml", &format!("name: other\nservices:\n  tar: {{image: t, volumes: ['{path}:/a']}}"));
    };
    other("./data");
    assert!(world.plan(&folder).err().unwrap()[0].contains("a volume of the project shop"));
    other(".");
    assert!(texts(&world.plan(&folder).unwrap().translation.warnings).concat().contains("data in it is stale"));
}

#[test]
fn containers_get_dockers_names_only_by_a_migration() {
    let name = |world: &World| world.template("web")["metadata"]["annotations"]["skein.dev/engine"].to_string();
    let folder = project("./data:/a");
    let mut world = World::default();
    world.up(&folder);
    assert!(name(&world).contains("{pod}"));
    migrate(&mut world, &folder);
    assert!(name(&world).contains("shop-web-1"));

    let mut world = World::default();
    let former = DockerContainer { name: "shop_web_1".into(), project: Some("shop".into()), ..Default::default() };
    world.request.docker_containers.push(former);
    migrate(&mut world, &folder);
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
fn an_original_that_is_renamed_after_down_is_refused() {
    let mut world = World::default();
    let folder = project("./data:/a");
    migrate(&mut world, &folder);
    world.down(&folder, false);
    std::fs::rename(folder.options.current.join("data"), folder.options.current.join("renamed")).unwrap();
    assert!(world.plan(&folder).is_ok());
    folder.write("compose.yaml", "services:\n  web: {image: web, volumes: [./renamed:/a]}");
    assert!(world.plan(&folder).err().unwrap()[0].contains("lacks all that was written since"));
    let after = planned(&world, &folder, &[], &Contents::default()).after;
    assert!(plan::up(&folder.load().unwrap(), &Disk, &after, &world.request, &|_, _, _| false).is_err());
    world.request.old_volumes = plan::OldVolumes::Leave;
    world.up(&folder);
    world.request.old_volumes = plan::OldVolumes::Ask;
    assert!(world.plan(&folder).is_ok());
}
