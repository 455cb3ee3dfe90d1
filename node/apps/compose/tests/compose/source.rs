//! The stored source gives what its directory gave, and a machine's facts guard a plan that is made elsewhere.

use skein_compose::host::{DockerFacts, HostFacts, HostFiles, HostQuery, PathFacts};
use skein_compose::plan::{self, DockerContainer, UpRequest};
use skein_compose::{ProjectRecord, ProjectSource, RenamedProject, load};

use crate::world::{World, brief};
use crate::{DiskFiles, ProjectDir, generator, texts};

const SHOP: &str = "include: [parts/db.yaml]
services:
  web: {image: 'web:${TAG}', env_file: web.env, environment: {FROM: '${SHELL_SET}'}, volumes: ['./site:/site:ro']}
";

fn shop() -> ProjectDir {
    ProjectDir::with(&[
        ("compose.yaml", SHOP),
        (".env", "TAG=1"),
        ("web.env", "MODE=quiet"),
        ("site/index.html", "hello"),
        ("parts/db.yaml", "services: {db: {image: db}}"),
    ])
}

/// Deploys a directory, and returns the source that the cluster has stored.
fn deploy(world: &mut World, dir: &ProjectDir) -> ProjectSource {
    let (project, translation) = (dir.load().unwrap(), world.plan(dir).unwrap().translation);
    world.request.source =
        Some(ProjectSource::capture(&project, &dir.options, &translation.copied_mounts(), &DiskFiles));
    world.up(dir);
    world.cluster().record("shop").unwrap().unwrap().source.unwrap()
}

fn steps_from(world: &World, source: &ProjectSource) -> Vec<String> {
    let project = load(&source.options("shop"), source).unwrap();
    let request = UpRequest { is_from_stored_source: true, node: None, source: None, ..world.request.clone() };
    plan::up(&project, source, &world.cluster(), &request, &|_, _, _| false).unwrap().steps.iter().map(brief).collect()
}

#[test]
fn an_up_from_the_source_changes_nothing_after_its_directory_is_gone() {
    let (mut world, dir) = (World::default(), shop());
    let source = deploy(&mut world, &dir);
    drop(dir);
    assert!(source.is_complete());
    assert_eq!(steps_from(&world, &source), Vec::<String>::new());
}

#[test]
fn an_up_from_the_source_keeps_the_mode_of_a_secrets_file() {
    let text = "services: {app: {image: a, secrets: [key]}}\nsecrets: {key: {file: ./key}}";
    let (mut world, dir) = (World::default(), ProjectDir::with(&[("compose.yaml", text), ("key", "x")]));
    let source = deploy(&mut world, &dir);
    assert_ne!(world.template("app")["spec"]["volumes"][0]["secret"]["items"][0]["mode"], 0o444);
    drop(dir);
    assert_eq!(steps_from(&world, &source), Vec::<String>::new());
}

#[test]
fn a_project_in_utf16_is_stored_completely() {
    let (mut world, dir) = (World::default(), shop());
    for (name, text) in [("compose.yaml", SHOP), (".env", "TAG=1"), ("web.env", "MODE=${SHELL_EMPTY-loud}")] {
        let bytes = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
        std::fs::write(dir.options.current.join(name), bytes).unwrap();
    }
    let source = deploy(&mut world, &dir);
    drop(dir);
    assert!(source.is_complete());
    assert_eq!(steps_from(&world, &source), Vec::<String>::new());
}

#[test]
fn only_shell_variables_with_an_effect_are_stored() {
    let source = deploy(&mut World::default(), &shop());
    assert_eq!(Vec::from_iter(source.shell_variables()), ["SHELL_SET"]);
}

#[test]
fn an_edit_changes_its_service_and_an_up_from_the_directory_warns_of_it() {
    let (mut world, dir) = (World::default(), shop());
    let source = deploy(&mut world, &dir);
    assert_eq!(source.overwrite_warning(&source, "shop"), None);
    let edited = source.edited(source.text.clone(), "TAG=2".into(), "bob");
    let steps = steps_from(&world, &edited);
    assert!(
        steps.contains(&"apply Job web".to_owned()) && !steps.iter().any(|step| step.ends_with(" db")),
        "{steps:?}"
    );
    assert!(edited.overwrite_warning(&source, "shop").unwrap().starts_with("bob has edited shop"));
}

#[test]
fn the_source_of_a_generated_project_is_complete() {
    let mut captured = 0;
    for seed in 0..60 {
        let dir = generator::project(seed);
        let Ok(project) = dir.load() else { continue };
        let source = ProjectSource::capture(&project, &dir.options, &[], &DiskFiles);
        assert!(source.is_complete(), "seed {seed}");
        captured += 1;
    }
    assert!(captured >= 20, "only {captured} projects were valid");
}

#[test]
fn a_plan_that_is_made_elsewhere_sees_the_writers_of_its_home() {
    let source =
        ProjectSource::pasted("shop", "services: {db: {image: db, volumes: ['/data/db:/db']}}".into(), String::new());
    let (project, world) = (load(&source.options("shop"), &source).unwrap(), World::default());
    let writer =
        DockerContainer { name: "old".into(), is_running: true, written: vec!["/data".into()], ..Default::default() };
    let docker = DockerFacts { containers: vec![writer], ..DockerFacts::default() };
    let (mut facts, mut query) =
        (HostFacts { node: "attic".into(), docker, ..HostFacts::default() }, HostQuery::from_project(&project));
    let errors = loop {
        let request =
            UpRequest { node: None, home: Some("attic".into()), host: Some(facts.clone()), ..world.request.clone() };
        let host = HostFiles::new(&facts, &source);
        let planned = plan::up(&project, &host, &world.cluster(), &request, &|_, _, _| false);
        if !host.extend_query(&mut query) {
            break texts(&planned.unwrap_err());
        }
        facts.paths = query
            .paths
            .iter()
            .map(|path| (path.clone(), PathFacts { entry: None, real: path.clone(), is_mount_point: false }))
            .collect();
    };
    assert!(errors.concat().contains("old"), "{errors:?}");
}

fn mismatched(world: &World) -> Vec<String> {
    let cluster = world.cluster();
    Vec::from_iter(plan::mismatched_services(&cluster, &cluster.record("shop").unwrap().unwrap()).unwrap())
}

/// It has each kind of mount whose translation depends on the files of the project's home.
const MOUNTING: &str = "services:
  free: {image: a, restart: always, volumes: ['./site:/site:ro', './app.conf:/app.conf:ro', /cache], secrets: [key, token]}
  pinned: {image: b, restart: always, volumes: ['./site:/site:ro', './state:/state', './new:/new', '/etc/localtime:/etc/localtime:ro']}
  db:
    image: c
    restart: always
    volumes: ['${VOLUME}:/data${MODE}']
    tmpfs: ['${TMPFS}']
    mem_limit: ${MEMORY}
    pids_limit: ${PIDS}
    deploy: {placement: {constraints: ['node.hostname != ${NODE}']}}
volumes: {data: {}, other: {}}
secrets: {key: {file: ./key}, token: {environment: TOKEN}}
";
const MOUNTING_VARIABLES: &str = "VOLUME=data\nMODE=\nTMPFS=/run\nMEMORY=64m\nPIDS=10\nNODE=shed\nTOKEN=a\n";

fn mounting() -> (World, ProjectSource) {
    let files = [("site/index.html", "hello"), ("app.conf", "a"), ("state", "a file"), ("key", "x")];
    let dir = ProjectDir::with(&[&files[..], &[("compose.yaml", MOUNTING), (".env", MOUNTING_VARIABLES)]].concat());
    let mut world = World::default();
    let source = deploy(&mut world, &dir);
    (world, source)
}

#[test]
fn a_stored_file_with_other_mounts_limits_or_placement_does_not_match() {
    let (mut world, source) = mounting();
    assert_eq!(mismatched(&world), Vec::<String>::new());
    for (change, service) in [
        ("VOLUME=other", "db"),
        ("MODE=:ro", "db"),
        ("TMPFS=/tmp", "db"),
        ("MEMORY=65m", "db"),
        ("PIDS=11", "db"),
        ("NODE=cellar", "db"),
        ("TOKEN=b", "free"),
    ] {
        let mut record = world.cluster().record("shop").unwrap().unwrap();
        record.source = Some(source.edited(source.text.clone(), format!("{MOUNTING_VARIABLES}{change}"), "bob"));
        *world.get("Secret", "compose") = record.secret();
        assert_eq!(mismatched(&world), [service], "{change}");
    }
}

#[test]
fn an_edit_of_a_workload_does_not_match_unless_it_only_rewrites_a_quantity() {
    for (pointer, value, expected) in [
        ("/containers/0/resources/limits/memory", "64Mi", None),
        ("/containers/0/resources/limits/memory", "1Gi", Some("db")),
        ("/volumes/0/persistentVolumeClaim/claimName", "other", Some("db")),
    ] {
        let (mut world, _) = mounting();
        *world.get("Deployment", "db")["spec"]["template"]["spec"].pointer_mut(pointer).unwrap() = value.into();
        assert_eq!(mismatched(&world), Vec::from_iter(expected), "{pointer}: {value}");
    }
    let (mut world, _) = mounting();
    world.get("Deployment", "pinned")["spec"]["template"]["spec"]["nodeSelector"]["kubernetes.io/hostname"] =
        "shed".into();
    assert_eq!(mismatched(&world), ["pinned"]);
}

#[test]
fn a_copy_matches_the_original_that_a_pinned_service_mounts() {
    let (mut world, _) = mounting();
    let mut record = world.cluster().record("shop").unwrap().unwrap();
    record.places.push("laptop:/home/anna/shop".into());
    *world.get("Secret", "compose") = record.secret();
    assert_eq!(mismatched(&world), Vec::<String>::new());
}

#[test]
fn a_renamed_project_starts_from_its_own_directory_with_the_stored_files() {
    let (mut world, dir) = (World::default(), shop());
    deploy(&mut world, &dir);
    let mut original = world.cluster().record("shop").unwrap().unwrap();
    original.address = Some([192, 168, 1, 240].into());
    let RenamedProject { record, warnings } = RenamedProject::new(&original, "trial").unwrap();
    assert!(
        warnings.is_empty() && record.places.is_empty() && record.address.is_none() && record.salt != original.salt
    );
    assert!(!record.secret().to_string().contains("\"shop\""));
    assert_eq!(record.dir, std::path::Path::new("/srv/trial"));

    let mut copy = World::default();
    copy.objects.push(record.secret());
    let source = copy.cluster_of("trial").record("trial").unwrap().unwrap().source.unwrap();
    let project = load(&source.options("trial"), &source).unwrap();
    let request = UpRequest { is_from_stored_source: true, node: None, ..copy.request.clone() };
    let steps = plan::up(&project, &source, &copy.cluster_of("trial"), &request, &|_, _, _| false).unwrap().steps;
    copy.run(&steps);
    let web = copy.template("web");
    assert_eq!(web["spec"]["containers"][0]["image"], "web:1");
    assert!(copy.copied_files("web", 0).get("index.html").is_some() && !web.to_string().contains("hostPath"));
    assert_eq!(copy.template("db")["metadata"]["labels"]["compose.skein.dev/project"], "trial");
}

#[test]
fn a_project_with_a_file_outside_of_its_directory_gets_no_copy() {
    let text = "services: {web: {image: a, env_file: [{path: ../common.env, required: false}]}}";
    let (mut world, dir) = (World::default(), ProjectDir::with(&[("compose.yaml", text), ("../common.env", "A=1")]));
    deploy(&mut world, &dir);
    let errors = RenamedProject::new(&world.cluster().record("shop").unwrap().unwrap(), "trial").unwrap_err();
    assert_eq!(texts(&errors), ["it has files outside of its directory"]);
}

fn renamed(service: &str) -> Result<Vec<String>, Vec<String>> {
    let text = format!(
        "services: {{web: {{{service}}}}}
networks: {{own: {{}}, proxy: {{external: true}}, named: {{name: lan}}, lan: {{driver: macvlan}}}}
volumes: {{data: {{name: fixed}}, nas: {{driver_opts: {{type: nfs, o: addr=nas, device: ':/shop'}}}}}}"
    );
    let source = Some(ProjectSource::pasted("shop", text, String::new()));
    let original = ProjectRecord { project: "shop".into(), source, ..ProjectRecord::default() };
    RenamedProject::new(&original, "trial").map(|copy| texts(&copy.warnings)).map_err(|problems| texts(&problems))
}

#[test]
fn a_project_that_could_harm_its_original_gets_no_copy() {
    assert_eq!(
        renamed("image: a, networks: [own], volumes: ['data:/data', '/etc/localtime:/etc/localtime:ro']"),
        Ok(vec![])
    );
    for (attribute, value) in [
        ("volumes", "['/srv/shop/data:/data']"),
        ("volumes", "['./data:/data']"),
        ("volumes", "['./large:/data:ro']"),
        ("volumes", "['/var/run/docker.sock:/var/run/docker.sock:ro']"),
        ("volumes", "['nas:/data']"),
        ("networks", "[proxy]"),
        ("networks", "[named]"),
        ("networks", "[lan]"),
        ("labels", "{traefik.http.routers.shop.rule: 'Host(`shop.example`)'}"),
        ("network_mode", "host"),
        ("privileged", "true"),
        ("devices", "[/dev/ttyUSB0]"),
    ] {
        let errors = renamed(&format!("image: a, {attribute}: {value}")).unwrap_err();
        assert!(errors.len() == 1 && errors[0].starts_with(&format!("services.web.{attribute}: ")), "{errors:?}");
    }
    assert!(renamed("build: .").unwrap_err()[0].starts_with("services.web.build: "));
    assert!(RenamedProject::new(&ProjectRecord::default(), "trial").is_err());
}

#[test]
fn a_renamed_project_names_what_up_would_reject_beside_the_original() {
    let warnings = renamed("image: a, ports: ['8080:80'], container_name: web, x-skein: {host: shop.example}").unwrap();
    let expected = ["container_name", "ports", "x-skein.host"];
    let names = |(warning, attribute): (&String, &str)| warning.contains(&format!("the original's {attribute};"));
    assert!(warnings.len() == expected.len() && warnings.iter().zip(expected).all(names), "{warnings:?}");
}
