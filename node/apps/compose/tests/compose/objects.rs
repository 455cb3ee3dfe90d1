//! What attributes become.

use serde_json::{Value, json};
use skein_compose::plan::{OldVolumes, OneOff, one_off, opening};

use crate::{ProjectDir, World, options_in, public_files, texts};

fn up(text: &str, files: &[(&str, &str)]) -> World {
    let mut world = World::default();
    world.up(&ProjectDir::with(&[&[("compose.yaml", text)], files].concat()));
    world
}

pub(crate) fn engine(template: &Value, container: &str) -> Value {
    serde_json::from_str::<Value>(template["metadata"]["annotations"]["skein.dev/engine"].as_str().unwrap()).unwrap()
        [container]
        .take()
}

#[test]
fn a_service_gets_its_names_ports_order_and_home() {
    let mut world = up(
        "services:
          my_db: {image: 'postgres:16', restart: always, shm_size: 256m, volumes: ['data:/var/lib/data'], container_name: DB}
          web: {image: shop, restart: always, ports: ['8080:80', '127.0.0.1:81:81'], volumes: ['./up:/up'], depends_on: [my_db]}\nvolumes: {data: }",
        &[],
    );
    let (db, web) = (world.template("my-db"), world.template("web"));
    assert_eq!(
        engine(&db, "my-db"),
        json!({"shmSize": 256 << 20, "fill": ["/var/lib/data"], "imageHealthcheck": true, "noApiVariables": true, "labels": {"compose.skein.dev/name": "DB"}})
    );
    assert_eq!(
        [&db["spec"]["nodeSelector"], &web["spec"]["nodeSelector"]],
        [&Value::Null, &json!({"kubernetes.io/hostname": "attic"})]
    );
    assert_eq!(web["metadata"]["annotations"]["skein.dev/start-after"], "my-db=started");
    assert_eq!(
        web["spec"]["containers"][0]["ports"],
        json!([{"containerPort": 81, "hostPort": 81, "hostIP": "127.0.0.1", "protocol": "TCP"}])
    );
    assert_eq!(
        world.get("Service", "my-db")["metadata"]["annotations"]["skein.dev/names"],
        "db,db.shop_default,my_db,my_db.shop_default,shop-my_db-1,shop-my_db-1.shop_default"
    );
    assert_eq!(
        world.get("Service", "web--ports")["spec"]["ports"],
        json!([{"name": "tcp-8080", "port": 8080, "targetPort": 80, "protocol": "TCP"}])
    );
    assert_eq!(world.get("Deployment", "my-db")["spec"]["strategy"], json!({"type": "Recreate"}));
}

#[test]
fn a_port_on_a_loopback_address_is_closed_to_other_networks() {
    let mut world = up("services: {db: {image: d, ports: ['127.0.0.1:5432:5432', '8080:80']}}", &[]);
    let admitted = &world.get("NetworkPolicy", "db--ports")["spec"]["ingress"];
    assert_eq!(*admitted, json!([{"ports": [{"port": 80, "protocol": "TCP"}]}]));
    assert_eq!(world.get("Service", "db")["spec"]["ports"][1]["port"], 5432);
}

#[test]
fn a_hostname_keeps_its_dots() {
    let world = up("services: {mail: {image: m, hostname: mail.example.com}, short: {image: m, hostname: one}}", &[]);
    assert_eq!(engine(&world.template("mail"), "mail")["hostname"], "mail.example.com");
    assert!(engine(&world.template("short"), "short")["hostname"].is_null());
}

#[test]
fn a_global_service_that_must_not_restart_is_rejected() {
    let dir =
        ProjectDir::with(&[("compose.yaml", "services: {once: {image: a, restart: 'no', deploy: {mode: global}}}")]);
    let errors = World::default().plan(&dir).unwrap_err();
    assert!(errors.len() == 1 && errors[0].contains("services.once.restart: refused"), "{errors:?}");
}

#[test]
fn restart_chooses_the_kind() {
    let mut world = up(
        "services:
          once: {image: a, restart: 'no'}
          migrate: {image: a}
          thrice: {image: a, restart: 'on-failure:3'}
          agent: {image: a, deploy: {mode: global}, volumes: ['/var/log:/log']}
          web: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}",
        &[],
    );
    let limits =
        ["once", "migrate", "thrice", "web"].map(|name| world.get("Job", name)["spec"]["backoffLimit"].clone());
    assert_eq!(limits, [0, 2, 3, i32::MAX]);
    assert!(world.get("DaemonSet", "agent")["spec"]["template"]["spec"]["nodeSelector"].is_null());
}

#[test]
fn passwords_are_only_in_a_secret_and_dollars_stay_as_they_are() {
    let text = "services: {web: {image: a, env_file: a.env, environment: {P: $PASS, Q: '$$(P)'}, command: [sh, -c, 'echo $$$$ $$A']}}";
    let world = up(text, &[(".env", "PASS=hunter2"), ("a.env", "KEY=sesame")]);
    let container = &world.template("web")["spec"]["containers"][0];
    assert_eq!((&container["env"][2]["value"], &container["args"][2]), (&json!("$$(P)"), &json!("echo $$$$ $$A")));
    let name = &container["env"][0]["valueFrom"]["secretKeyRef"]["name"];
    let secret =
        world.objects.iter().find(|object| object["kind"] == "Secret" && object["metadata"]["name"] == *name).unwrap();
    assert_eq!(secret["data"].as_object().unwrap().len(), 2);
    let all = json!(world.objects).to_string();
    assert!(!all.contains("hunter2") && !all.contains("sesame") && !all.contains("\\u0000"));
}

#[test]
fn only_what_nobody_writes_is_copied() {
    let world = up(
        "services:
          free: {image: a, volumes: ['./conf:/conf:ro', './a.txt:/a.txt:ro', '/etc/localtime:/etc/localtime:ro', '/mnt/nas/x:/x']}
          reader: {image: a, volumes: ['./certs:/certs:ro']}
          writer: {image: a, volumes: ['./certs/live:/live']}\nx-skein: {everywhere: [/mnt/nas]}",
        &[("conf/sub/b.conf", "b"), ("a.txt", "a"), ("certs/live/c", "c")],
    );
    let free = &world.template("free")["spec"];
    assert!(free["nodeSelector"].is_null());
    assert!(world.copied_files("free", 0)["sub/b.conf"].is_object());
    assert_eq!(free["containers"][0]["volumeMounts"][1]["subPath"], "file");
    assert!(world.template("reader")["spec"]["volumes"][0]["hostPath"].is_object());
}

#[test]
fn services_that_are_connected_by_volumes_move_together() {
    let world = up(
        "services:
          a: {image: a, volumes: ['x:/x']}
          b: {image: a, volumes: ['x:/x', 'y:/y:nocopy']}
          c: {image: a, volumes: ['y:/y', './here:/here']}
          d: {image: a, volumes: [/anonymous]}\nvolumes: {x: , y: }",
        &[],
    );
    let a = &world.template("a")["spec"];
    assert_eq!(
        (a["volumes"].as_array().unwrap().len(), &a["nodeSelector"]["kubernetes.io/hostname"]),
        (2, &json!("attic"))
    );
    assert_eq!(engine(&world.template("b"), "b")["fill"], json!(["/x"]));
    let d = &world.template("d")["spec"];
    assert!(d["nodeSelector"].is_null() && d["volumes"][0]["persistentVolumeClaim"].is_object());
}

#[test]
fn an_internal_network_lets_nothing_in_or_out() {
    let mut world = up(
        "services:
          db: {image: a, networks: [inner], ports: ['5432:5432']}
          web: {image: a, networks: [inner, proxy], ports: ['80:8000']}\nnetworks: {inner: {internal: true}, proxy: {external: true}}",
        &[],
    );
    let members = json!([{"podSelector": {"matchLabels": {"network.compose.skein.dev/inner": "true"}}}]);
    let inner = world.get("NetworkPolicy", "inner")["spec"].clone();
    assert_eq!((&inner["ingress"], &inner["egress"]), (&json!([{"from": members}]), &json!([{"to": members}])));
    let proxy = world.get("NetworkPolicy", "proxy")["spec"].clone();
    let of_no_user = json!({"matchExpressions": [{"key": "skein.dev/user", "operator": "DoesNotExist"}]});
    assert_eq!((&proxy["ingress"][0]["from"][0]["namespaceSelector"], &proxy["egress"]), (&of_no_user, &json!([{}])));
    assert_eq!(
        world.get("NetworkPolicy", "web--ports")["spec"]["ingress"],
        json!([{"ports": [{"port": 8000, "protocol": "TCP"}]}])
    );
    assert!(!world.objects.iter().any(|object| object["metadata"]["name"] == "db--ports"));
}

#[test]
fn a_shared_network_namespace_is_one_pod() {
    let world =
        up("services: {app: {image: a, network_mode: 'service:vpn'}, vpn: {image: v, devices: [/dev/net/tun]}}", &[]);
    let pod = world.template("vpn");
    assert_eq!([0, 1].map(|n| &pod["spec"]["containers"][n]["name"]), ["vpn", "app"]);
    assert_eq!(pod["spec"]["containers"][0]["resources"], json!({"limits": {"skein.dev/tun": "1"}}));
    assert!(pod["metadata"]["annotations"]["skein.dev/start-after"].is_null());
}

#[test]
fn a_stick_is_followed_and_another_device_ties() {
    let world = up(
        "services: {a: {image: a, devices: ['/dev/serial/by-id/a:/dev/ttyACM0']}, b: {image: a, devices: [/dev/ttyS0]}}",
        &[],
    );
    // The published FNV-1a of "a".
    assert_eq!(
        engine(&world.template("a"), "a")["devicePaths"],
        json!({"skein.dev/by-id-af63dc4c8601ec8c": "/dev/ttyACM0"})
    );
    assert_eq!(["a", "b"].map(|name| world.template(name)["spec"]["nodeSelector"].is_null()), [true, false]);
}

#[test]
fn a_router_becomes_an_ingress_unless_it_would_lose_a_guard() {
    let text = "services:
      web:
        image: a
        labels:
        - traefik.http.routers.open.rule=Host(`a.lan`) && PathPrefix(`/x`) || Host(`b.lan`)
        - traefik.http.routers.admin.rule=Host(`admin.lan`)
        - traefik.http.routers.admin.middlewares=password
        - traefik.http.routers.lan.rule=Host(`c.lan`) && ClientIP(`10.0.0.0/8`)
        - traefik.http.services.web.loadbalancer.server.port=3000";
    let planned = World::default().plan(&ProjectDir::with(&[("compose.yaml", text)])).unwrap().translation;
    let ingresses = Vec::from_iter(planned.objects.iter().filter(|object| object["kind"] == "Ingress"));
    let rules = &ingresses[0]["spec"]["rules"];
    assert_eq!((ingresses.len(), [0, 1].map(|n| &rules[n]["host"])), (1, [&json!("a.lan"), &json!("b.lan")]));
    assert_eq!(rules[0]["http"]["paths"][0]["backend"]["service"], json!({"name": "web", "port": {"number": 3000}}));
    assert_eq!(texts(&planned.warnings).iter().filter(|line| line.contains("gets no Ingress")).count(), 2);
}

#[test]
fn rejections_come_together_and_can_be_waived() {
    let text = "services:\n  web:\n    image: a\n    runtime: kata\n    logging: {driver: gelf}\n    ports: ['22:22']\n  idle: {image: a, uts: host, profiles: [p]}";
    let (dir, mut world) = (ProjectDir::with(&[("compose.yaml", text)]), World::default());
    let errors = world.plan(&dir).unwrap_err();
    assert_eq!(errors.len(), 3);
    assert!(
        errors[0].starts_with("compose.yaml:4:5: services.web.runtime: refused: skein starts containers with"),
        "{errors:?}"
    );
    world.request.ignore = ["runtime", "logging", "ports"].map(str::to_owned).into();
    world.up(&dir);
    world.request.ignore.clear();
    assert_eq!(world.plan(&dir).unwrap().translation.warnings.len(), 3);
}

#[test]
fn what_has_no_effect_is_said_once() {
    let text = "services:
      a: {image: a, network_mode: host, hostname: x, ports: ['80:80'], volumes: [{type: bind, source: /a, target: /a, consistency: cached},
        {type: bind, source: /b, target: /b, consistency: cached}]}
      b: {image: a, network_mode: 'service:a', dns: 1.1.1.1}";
    let warnings =
        texts(&World::default().plan(&ProjectDir::with(&[("compose.yaml", text)])).unwrap().translation.warnings);
    let paths = Vec::from_iter(warnings.iter().map(|line| line.split(": ").nth(1).unwrap()));
    assert_eq!(
        paths,
        ["services.a.hostname", "services.a.ports", "services.a.volumes.0.consistency", "services.b.dns"]
    );
    assert!(warnings[2].contains("here and in 1 more"), "{warnings:?}");
}

#[test]
fn a_missing_file_is_not_made_a_directory() {
    let dir = ProjectDir::with(&[(
        "compose.yaml",
        "services: {a: {image: a, volumes: ['./acme.json:/a', './data:/d', './conf.d:/c']}}",
    )]);
    let errors = World::default().plan(&dir).unwrap_err();
    assert!(errors.len() == 1 && errors[0].contains("acme.json does not exist"), "{errors:?}");
}

#[test]
fn run_takes_the_services_pod_out_of_its_service() {
    let text = "services: {db: {image: d}, web: {image: a, user: www, command: serve, environment: [A=1], ports: ['80:80'], depends_on: [db]}}";
    let mut world = World::default();
    (world.request.services, world.request.is_for_run) = (vec!["web".into()], true);
    let planned = world.plan(&ProjectDir::with(&[("compose.yaml", text)])).unwrap();
    assert_eq!(
        world.run(&planned.steps),
        ["apply Secret compose", "apply NetworkPolicy default", "apply Service db", "apply Job db"]
    );
    let run = OneOff {
        service: "web".into(),
        command: vec!["ls".into()],
        user: Some("0".into()),
        variables: vec![("A".into(), "2".into())],
        ..OneOff::default()
    };
    let pod = one_off(&planned.translation, &world.cluster(), &run).unwrap();
    let container = &pod["spec"]["containers"][0];
    assert_eq!(container["args"], json!(["ls"]));
    let secret = skein_compose::plan::variables_secret(&pod, &run.variables).unwrap();
    let key = skein_compose::hash("A");
    let source = json!({"secretKeyRef": {"name": secret["metadata"]["name"], "key": key}});
    assert_eq!(container["env"], json!([{"name": "A", "valueFrom": source}]));
    assert_eq!(secret["data"], json!({key: "Mg=="}));
    assert_eq!(
        (&container["securityContext"], engine(&pod, "web")),
        (&json!({"runAsUser": 0}), json!({"noApiVariables": true, "labels": {"compose.skein.dev/name": "{pod}"}}))
    );
    assert!(pod["metadata"]["labels"]["compose.skein.dev/workload"].is_null());
}

#[test]
fn run_takes_paths_and_ports_of_this_node_and_leaves_the_services_unnamed_volume_alone() {
    let text = "services: {db: {image: d, ports: ['80:80'], volumes: [/own, 'data:/data']}}\nvolumes: {data: }";
    let (dir, mut world) = (ProjectDir::with(&[("compose.yaml", text)]), World::default());
    world.up(&dir);
    let pod_of = |volume: &str, port: &str| {
        let (volumes, ports) = (vec![volume.to_owned()], vec![port.to_owned()]);
        let (service, node) = ("db".to_owned(), Some("shed".to_owned()));
        let run = OneOff { service, volumes, ports, node, dir: "/srv".into(), ..OneOff::default() };
        one_off(&world.plan(&dir).unwrap().translation, &world.cluster(), &run).map_err(|error| error.to_string())
    };
    let pod = pod_of("./backup:/data:ro", "81:80").unwrap();
    let (spec, volumes) = (&pod["spec"], &pod["spec"]["volumes"]);
    assert!(volumes[0]["emptyDir"].is_object() && volumes[2]["hostPath"]["path"] == "/srv/backup", "{volumes}");
    assert_eq!(
        spec["containers"][0]["volumeMounts"][1],
        json!({"name": "run--0", "mountPath": "/data", "readOnly": true})
    );
    assert_eq!(
        (&spec["nodeSelector"]["kubernetes.io/hostname"], &engine(&pod, "db")["fill"]),
        (&json!("shed"), &json!(["/own"]))
    );
    assert_eq!(opening(&pod).unwrap()["spec"]["ingress"], json!([{"ports": [{"port": 80, "protocol": "TCP"}]}]));
    assert!(pod_of("shop_data:/again", "80:80").unwrap_err().contains("db--ports has it"));
    assert!(pod_of("dta:/data", "81:80").unwrap_err().contains("no volume dta"));
    assert!(pod_of("/new", "22:22").unwrap_err().contains("needs it for SSH"));
}

#[test]
fn a_build_is_dockers_command_line_and_its_base_comes_first() {
    let text = "services: {app: {build: {context: app, args: {A: 'x y'}, additional_contexts: {b: 'service:base'}}}, base: {build: {dockerfile_inline: FROM a}}}";
    let project = ProjectDir::with(&[("compose.yaml", text)]).load().unwrap();
    let (images, dir) = (project.images(&["app".to_owned()].into()), project.dir.display());
    assert_eq!(images[0].build.as_ref().unwrap().input.as_deref(), Some("FROM a"));
    assert_eq!(
        images[1].build.as_ref().unwrap().args.join("|"),
        format!(
            "build|--tag=shop-app|--build-arg=A=x y|--build-context=b=docker-image://shop-base|--file={dir}/app/Dockerfile|{dir}/app"
        )
    );
}

/// The directory has the Compose files alone, so what they mount may be missing.
#[test]
#[ignore = "needs SKEIN_COMPOSE_FILES; tests/long runs it"]
fn public_projects_have_objects_and_a_second_up_changes_nothing() {
    for file in public_files() {
        let (mut dir, mut world) = (ProjectDir::with(&[]), World::default());
        dir.options = skein_compose::LoadOptions { files: vec![file.clone()], ..options_in(file.parent().unwrap()) };
        (world.request.old_volumes, world.request.home) = (OldVolumes::Leave, Some("cellar".into()));
        match world.plan(&dir) {
            Ok(planned) => {
                println!(
                    "{}: {} objects, warnings {:?}",
                    file.display(),
                    world.run(&planned.steps).len(),
                    texts(&planned.translation.warnings)
                );
                assert_eq!(world.up(&dir), [""; 0], "{}", file.display());
            }
            Err(errors) => {
                println!("{}: {errors:?}", file.display());
                assert!(
                    errors.iter().all(|error| error.contains("refused: ") || error.contains("cannot read ")),
                    "{errors:?}"
                );
            }
        }
    }
}

#[test]
fn a_service_whose_failed_update_is_to_be_undone_asks_for_a_rollback() {
    let mut world = up(
        "services:
          web: {image: shop, restart: always, deploy: {update_config: {failure_action: rollback}}}
          agent: {image: shop, deploy: {mode: global, update_config: {failure_action: rollback}}}
          api: {image: shop, restart: always, deploy: {update_config: {failure_action: pause}}}",
        &[],
    );
    let requested = [("Deployment", "web"), ("DaemonSet", "agent"), ("Deployment", "api")]
        .map(|(kind, name)| world.get(kind, name)["metadata"]["annotations"]["skein.dev/rollback"].clone());
    assert_eq!(requested, [json!("auto"), json!("auto"), Value::Null]);
}
