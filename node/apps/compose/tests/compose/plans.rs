//! What the commands do to a cluster that has, or has had, the project.

use serde_json::{Value, json};
use skein_compose::ImageDeclarations;
use skein_compose::plan::{self, DockerVolume, OldVolumes};
use skein_compose::progress::{self, ServiceStage};

use crate::world::{TAKEN, merge_patch};
use crate::{ProjectDir, World, texts};

pub(crate) const SHOP: &str = "
services:
  db: {image: d, restart: always, volumes: ['data:/data'], healthcheck: {test: [CMD, ok], interval: 1s, timeout: 1s}}
  migrate: {image: m, depends_on: {db: {condition: service_healthy}}}
  web:
    image: w
    restart: always
    environment: [GREETING]
    ports: ['8080:80']
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }";

pub(crate) fn shop() -> ProjectDir {
    ProjectDir::with(&[("compose.yaml", SHOP), (".env", "GREETING=hello")])
}

pub(crate) fn running() -> (ProjectDir, World) {
    let (dir, mut world) = (shop(), World::default());
    world.up(&dir);
    (dir, world)
}

pub(crate) fn condition(name: &str) -> Value {
    json!({"conditions": [{"type": name, "status": "True"}]})
}

#[test]
fn up_again_changes_nothing_and_a_variable_replaces_only_its_users() {
    let (dir, mut world) = running();
    world.request.random = "other".into();
    world.get("Deployment", "web")["spec"]["revisionHistoryLimit"] = 10.into();
    assert_eq!(world.up(&dir), [""; 0]);
    dir.write(".env", "GREETING=moin");
    assert_eq!(world.up(&dir), ["apply Secret web", "apply Deployment web", "delete Secret web"]);
    world.request.images.insert("d:latest".into(), "new".into());
    assert_eq!(world.up(&dir), ["apply Secret compose", "apply Deployment db"]);
}

#[test]
fn a_failed_job_runs_again_and_a_mix_of_two_ups_is_mended() {
    let (dir, mut world) = running();
    world.get("Job", "migrate")["status"] = condition("Failed");
    world.get("Deployment", "web")["spec"]["template"]["spec"]["containers"][0]["image"] = "other".into();
    let mixed = |world: &World| {
        Vec::from_iter(progress::services(&world.cluster(), &[]).unwrap().iter().map(|service| service.is_mixed))
    };
    assert_eq!(mixed(&world), [false, false, true]);
    assert_eq!(world.up(&dir), ["delete Job migrate", "await migrate", "apply Job migrate", "apply Deployment web"]);
    assert_eq!(mixed(&world), [false; 3]);
}

#[test]
fn a_service_of_another_kind_ends_before_its_successor_starts() {
    let (dir, mut world) = running();
    dir.write("compose.override.yaml", "services: {db: {restart: on-failure}}");
    assert_eq!(world.up(&dir), ["delete Deployment db", "await db", "apply Job db"]);
}

#[test]
fn a_removed_service_stays_with_its_network_until_it_is_asked_for() {
    let (dir, mut world) = running();
    dir.write("compose.yaml", "services: {solo: {image: s, network_mode: host}}");
    assert!(
        texts(&world.plan(&dir).unwrap().translation.warnings)[0].contains("db, web, migrate; add --remove-orphans")
    );
    assert_eq!(world.up(&dir), ["apply Job solo"]);
    world.request.remove_orphans = true;
    world.up(&dir);
    let left = Vec::from_iter(world.objects[3..].iter().map(|item| item["metadata"]["name"].as_str().unwrap()));
    assert_eq!(left, ["compose", "data", "solo"]);
}

#[test]
fn the_same_name_from_another_directory_is_rejected_until_it_is_adopted() {
    let (_first, mut world) = running();
    let other = shop();
    assert!(world.plan(&other).unwrap_err()[0].starts_with("the project shop is anna's, from attic:/"));
    world.request.adopt = true;
    assert_eq!(world.up(&other), ["apply Secret compose"]);
}

#[test]
fn paths_are_those_of_the_home_whoever_types() {
    let text = [("compose.yaml", "services: {web: {image: w, volumes: ['./up:/up']}}")];
    let (first, other, mut world) = (ProjectDir::with(&text), ProjectDir::with(&text), World::default());
    world.request.node = None;
    assert!(world.plan(&first).unwrap_err()[0].ends_with("say which with --home MACHINE"));
    world.request.node = Some("attic".into());
    world.up(&first);
    (world.request.node, world.request.adopt) = (Some("shed".into()), true);
    assert_eq!(world.up(&other), ["apply Secret compose"]);
    world.request.home = Some("shed".into());
    assert!(texts(&world.plan(&other).unwrap().translation.warnings)[0].contains("/up does not follow from attic"));
    world.up(&other);
    assert_eq!(
        world.template("web")["spec"]["volumes"][0]["hostPath"]["path"],
        json!(other.options.current.join("up"))
    );
}

#[test]
fn a_port_that_another_has_is_rejected_with_its_holder() {
    let (_dir, world) = running();
    let text = format!("name: blog\nservices: {{a: {{image: a, ports: ['8080:1', '{TAKEN}:2', '8080:3/udp']}}}}");
    let mut world =
        World { objects: world.objects.into_iter().filter(|object| object["kind"] != "Secret").collect(), ..world };
    world.request.random = "other".into();
    let errors = world.plan(&ProjectDir::with(&[("compose.yaml", &text)])).unwrap_err();
    assert!(
        errors.len() == 2 && errors[0].contains("shop/web--ports has the port 8080") && errors[1].contains("a program"),
        "{errors:?}"
    );
}

#[test]
fn a_fixed_address_is_one_services_alone() {
    let text = "services: {a: {image: a, networks: {default: {ipv4_address: 172.22.1.254}}}}";
    let (dir, mut world) = (ProjectDir::with(&[("compose.yaml", text)]), World::default());
    world.up(&dir);
    assert_eq!(world.up(&dir), [""; 0]);
    world.get("Service", "a")["metadata"]["namespace"] = "mail".into();
    assert!(world.plan(&dir).unwrap_err()[0].ends_with("mail/a has the address 172.22.1.254; choose another"));
    let services = world.objects.iter_mut().filter(|object| object["metadata"]["namespace"] == "mail");
    services.for_each(|service| service["metadata"]["annotations"]["tenancy.skein.dev/confined"] = "{}".into());
    assert!(world.plan(&dir).is_ok(), "the address of a namespace's user counts only there");
}

#[test]
fn dockers_volumes_are_never_passed_over_and_an_interrupted_import_is_no_data() {
    let (dir, mut world) = (shop(), World::default());
    world.request.docker_volumes =
        vec![DockerVolume { name: "shop_data".into(), place: None, users: vec!["shop-db-1".into()] }];
    assert!(world.plan(&dir).unwrap_err()[0].contains("volumes.data: Docker has the volume shop_data"));
    (world.request.old_volumes, world.request.replicated) = (OldVolumes::Import, true);
    assert!(world.plan(&dir).unwrap_err()[0].contains("in use by shop-db-1"));
    world.request.docker_volumes[0].users.clear();
    let steps = world.plan(&dir).unwrap().steps;
    assert_eq!(world.run(&steps[..4])[2..], ["apply PersistentVolumeClaim data", "import shop_data"]);
    world.request.old_volumes = OldVolumes::Prompt;
    assert!(world.plan(&dir).is_err());
    world.request.old_volumes = OldVolumes::Import;
    assert_eq!(world.up(&dir)[..2], ["import shop_data", "patch PersistentVolumeClaim data"]);
    assert_eq!(
        (world.up(&dir).len(), &world.get("PersistentVolumeClaim", "data")["spec"]["storageClassName"]),
        (0, &json!("copies"))
    );
    for name in ["db", "migrate", "web"] {
        world.give_pod(name, &format!("{name}-1"), "attic");
    }
    assert_eq!(world.verdict(&[]), ["Would survive the loss of a machine: db, migrate, web."]);
}

#[test]
fn an_images_volume_gets_a_claim_that_takes_dockers_files_and_stays_mounted() {
    let declared =
        ImageDeclarations { image: "d".into(), volumes: ["/data".to_owned(), "/more/".to_owned()].into(), ports: None };
    let (dir, mut late) = running();
    late.request.declared.insert("db".into(), declared);
    assert!(late.plan(&dir).unwrap_err()[0].contains("/more gets a volume only now"));

    let mut world = World { request: late.request, ..World::default() };
    world.request.docker_volumes =
        vec![DockerVolume { name: "f00".into(), place: Some("db:/more".into()), users: vec![] }];
    assert!(world.plan(&dir).unwrap_err()[0].contains("services.db: Docker has the volume f00"));
    world.request.old_volumes = OldVolumes::Import;
    assert!(world.up(&dir).contains(&"import f00".to_owned()));
    assert_eq!(world.template("db")["spec"]["volumes"].as_array().unwrap().len(), 2);
    world.request.declared.clear();
    assert_eq!(world.up(&dir), [""; 0]);
    world.request.scale.insert("db".into(), 2);
    let warnings = texts(&world.plan(&dir).unwrap().translation.warnings);
    assert!(warnings.iter().any(|warning| warning.contains("each replica has a new /more")), "{warnings:?}");
}

#[test]
fn a_volume_that_becomes_external_is_spared_and_one_under_a_new_key_is_not_begun_empty() {
    let (dir, mut world) = running();
    dir.write("compose.yaml", &SHOP.replace("{data: }", "{data: {name: shop_data, external: true}}"));
    assert_eq!(world.up(&dir), ["patch PersistentVolumeClaim data"]);
    dir.write("compose.yaml", &SHOP.replace("{data: }", "{rows: {name: shop_data}}").replace("data:/", "rows:/"));
    assert!(world.plan(&dir).unwrap_err()[0].contains("the data of shop_data is under the key data"));
    world.down(&dir, true);
    assert!(world.objects.iter().any(|object| object["kind"] == "PersistentVolumeClaim"));
}

#[test]
fn what_is_stopped_comes_back_by_start_or_by_up() {
    let (dir, mut world) = running();
    let stages = |world: &World| {
        Vec::from_iter(progress::services(&world.cluster(), &[]).unwrap().iter().map(|service| service.state))
    };
    world.run(&plan::stop(&world.cluster(), &[]).unwrap());
    assert_eq!(stages(&world), [ServiceStage::Stopped; 3]);
    assert_eq!(world.start(&["db".into()], false), ["patch Deployment db"]);
    assert_eq!(world.up(&dir), ["patch Job migrate", "apply Deployment web"]);
    assert_eq!(stages(&world), [ServiceStage::Waiting; 3]);
    assert!(
        plan::stop(&world.cluster(), &["wbe".into()]).unwrap_err().to_string().ends_with("it has: db, web, migrate")
    );
}

#[test]
fn up_waits_for_what_others_need_and_not_for_an_old_pod() {
    let (_dir, mut world) = running();
    let mut pod = world.template("db");
    let status =
        json!({"phase": "Running", "containerStatuses": [{"name": "db", "ready": false, "state": {"running": {}}}]});
    merge_patch(
        &mut pod,
        &json!({"kind": "Pod", "metadata": {"name": "db-1"}, "spec": {"nodeName": "shed"}, "status": status}),
    );
    world.objects.push(pod);
    let is_up = |world: &World, name: &str, since_s| {
        progress::services(&world.cluster(), &[name.into()]).unwrap()[0].is_up(false, since_s)
    };
    // The check's own limit is 6 s, if each of three hangs for a second, and its result may still be on its way.
    assert_eq!(is_up(&world, "db", 16), Ok(false));
    assert_eq!(is_up(&world, "db", 17), Err("db is unhealthy after 16 s: running, not healthy".into()));
    world.get("Pod", "db-1")["status"]["containerStatuses"][0]["ready"] = true.into();
    assert_eq!(is_up(&world, "db", 5), Ok(true));
    world.get("Pod", "db-1")["metadata"]["annotations"]["compose.skein.dev/hash"] = "old".into();
    assert_eq!(is_up(&world, "db", 5), Ok(false));
    world.get("Job", "migrate")["status"] = condition("Failed");
    assert!(is_up(&world, "migrate", 0).unwrap_err().starts_with("migrate has failed"));
    assert_eq!(
        progress::addresses(&world.cluster(), "attic"),
        [["web", "http://192.168.1.1:8080 (or any other machine)"]]
    );
    let tied = "db is pinned to shed by the volume data, which is not replicated.";
    assert!(world.verdict(&[("db", false)]).iter().any(|line| line == tied));
}

#[test]
fn a_port_that_somebody_else_has_is_not_given_as_the_services_address() {
    let mut world = World::default();
    world.up(&ProjectDir::with(&[("compose.yaml", "services: {web: {image: a, ports: ['8080:80']}}")]));
    let service = world.get("Service", "web--ports");
    service["metadata"]["annotations"]["skein.dev/waits-for-ports"] = "tcp/8080".into();
    service["spec"]["ports"][0]["nodePort"] = 30123.into();
    assert_eq!(
        progress::addresses(&world.cluster(), "attic"),
        [["web", "http://192.168.1.1:30123 (or any other machine)"]]
    );
}

#[test]
fn a_projects_failover_timeout_reaches_new_and_existing_claims() {
    const FILE: &str = "services: {db: {image: d, volumes: ['data:/data']}}\nvolumes: {data: }";
    let with_timeout = |seconds: &str| format!("{FILE}\nx-skein: {{failoverSeconds: {seconds}}}");
    let timeout = |world: &World| {
        let claim = world.objects.iter().find(|object| object["kind"] == "PersistentVolumeClaim").unwrap();
        claim["metadata"]["annotations"]["skein.dev/failover-seconds"].clone()
    };
    let dir = ProjectDir::with(&[("compose.yaml", &with_timeout("3"))]);
    let mut world = World::default();
    world.up(&dir);
    assert_eq!(timeout(&world), "3");
    let template = world.template("db");
    for (file, expected) in [(with_timeout("'30'"), json!("30")), (FILE.to_owned(), Value::Null)] {
        dir.write("compose.yaml", &file);
        world.up(&dir);
        assert_eq!((timeout(&world), world.template("db")), (expected, template.clone()));
    }
    dir.write("compose.yaml", &with_timeout("2"));
    let problems = world.plan(&dir).err().unwrap().join("\n");
    assert!(problems.contains("x-skein.failoverSeconds") && problems.contains("from 3 to 3600"), "{problems}");
}

#[test]
fn a_clean_stop_before_snapshots_is_asked_for_without_a_restart() {
    const FILE: &str = "services: {db: {image: d, restart: always}, queue: {image: q}, \
                        web: {image: w, restart: always, x-skein: {beforeSnapshot: pause}}}";
    let values = |world: &World| {
        ["db", "queue", "web"].map(|name| {
            let is_it = |item: &&Value| item["metadata"]["name"] == name && item["spec"]["template"].is_object();
            let workload = world.objects.iter().find(is_it).unwrap();
            workload["metadata"]["annotations"]["skein.dev/before-snapshot"].as_str().unwrap_or("").to_owned()
        })
    };
    let dir = ProjectDir::with(&[("compose.yaml", FILE)]);
    let mut world = World::default();
    world.up(&dir);
    assert_eq!(values(&world), ["", "", "pause"]);
    let templates = ["db", "queue"].map(|name| world.template(name));
    let stops = format!("{FILE}\nx-skein: {{beforeSnapshot: stop}}");
    for (file, expected) in [(stops.as_str(), ["stop", "stop", "pause"]), (FILE, ["", "pause", "pause"])] {
        dir.write("compose.yaml", file);
        world.up(&dir);
        assert_eq!(values(&world), expected);
        assert_eq!(["db", "queue"].map(|name| world.template(name)), templates);
    }
    dir.write("compose.yaml", &stops.replace("stop", "true"));
    let problems = world.plan(&dir).err().unwrap().join("\n");
    assert!(problems.contains("x-skein.beforeSnapshot") && problems.contains("stop or pause"), "{problems}");
}

#[test]
fn a_restart_condition_may_be_one_of_dockers_policies() {
    let mut world = World::default();
    let file = "services: {web: {image: a, deploy: {restart_policy: {condition: unless-stopped}}}}";
    assert!(world.up(&ProjectDir::with(&[("compose.yaml", file)])).contains(&"apply Deployment web".to_owned()));
}

#[test]
fn a_larger_size_grows_a_volume_and_a_smaller_one_is_reported() {
    let (dir, mut world) = running();
    world.get("PersistentVolumeClaim", "data")["status"]["phase"] = "Bound".into();
    let set_size = |size: &str| {
        dir.write("compose.override.yaml", &format!("volumes: {{data: {{x-skein: {{size: {size}}}}}}}"));
    };
    set_size("100Gi");
    assert_eq!(world.up(&dir), ["patch PersistentVolumeClaim data"]);
    assert_eq!(world.up(&dir), [""; 0]);
    set_size("1Gi");
    assert!(texts(&world.plan(&dir).unwrap().translation.warnings)[0].contains("keeps its size of 100Gi"));
}

#[test]
fn an_anonymous_volume_that_outlasts_down_and_its_image_is_reported() {
    let (dir, mut world) =
        (ProjectDir::with(&[("compose.yaml", "services: {web: {image: a, volumes: [/app]}}")]), World::default());
    world.up(&dir);
    world.down(&dir, false);
    assert_eq!(texts(&world.plan(&dir).unwrap().translation.warnings), [""; 0]);
    world
        .request
        .declared
        .insert("web".into(), ImageDeclarations { image: "a new".into(), ..ImageDeclarations::default() });
    assert!(texts(&world.plan(&dir).unwrap().translation.warnings)[0].ends_with("up -d -V web"));
}

#[test]
fn only_a_container_that_ran_before_the_command_has_an_earlier_uptime() {
    let (_dir, mut world) = running();
    let web = |world: &World| {
        let mut cluster = world.cluster();
        cluster.now_ms = Some(60_000);
        progress::services(&cluster, &["web".into()]).unwrap()
    };
    let without_pod = web(&world);
    world.give_pod("web", "web-1", "attic");
    let container = json!({"name": "web", "ready": true, "state": {"running": {"startedAt": "1970-01-01T00:00:10Z"}}});
    world.get("Pod", "web-1")["status"] = json!({"phase": "Running", "containerStatuses": [container]});
    let with_pod = web(&world);
    assert_eq!([&without_pod, &with_pod].map(|earlier| with_pod[0].earlier_uptime_s(earlier)), [0, 49]);
    world.get("Pod", "web-1")["status"]["containerStatuses"][0]["restartCount"] = 1.into();
    assert_eq!(web(&world)[0].earlier_uptime_s(&with_pod), 0);
}
