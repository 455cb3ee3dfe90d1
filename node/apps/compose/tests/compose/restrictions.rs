//! An attribute that restricts is honoured or rejected, and never ignored.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use serde_json::{Value, json};
use skein_compose::plan::UpPlan;

use crate::{ProjectDir, World, texts};

/// For each attribute that the table calls enforced: a service, in which `<WITHOUT|WITH>` differs by that attribute. After ` ++ ` follows
/// the rest of the file.
#[rustfmt::skip]
const RESTRICTIONS: &[(&str, &str)] = &[
    ("cap_drop", "<|cap_drop: [ALL]>"),
    ("configs.gid", "configs: [{source: c<|, gid: '7'>}] ++ configs: {c: {content: x}}"),
    ("configs.mode", "configs: [{source: c<|, mode: 0400>}] ++ configs: {c: {content: x}}"),
    ("configs.uid", "configs: [{source: c<|, uid: '7'>}] ++ configs: {c: {content: x}}"),
    ("cpu_quota", "<|cpu_quota: 5000>"),
    ("cpu_shares", "<|cpu_shares: 2>"),
    ("cpus", "<|cpus: 0.5>"),
    ("cpuset", "<|cpuset: '0'>"),
    ("deploy.resources.limits.cpus", "<|deploy: {resources: {limits: {cpus: '0.5'}}}>"),
    ("deploy.resources.limits.memory", "<|deploy: {resources: {limits: {memory: 64m}}}>"),
    ("deploy.resources.limits.pids", "<|deploy: {resources: {limits: {pids: 9}}}>"),
    ("deploy.resources.reservations.devices.capabilities", "deploy: {resources: {reservations: {devices: [{capabilities: [gpu<|, utility>]}]}}}"),
    ("devices.permissions", "devices: ['/dev/fuse:/dev/fuse<|:r>']"),
    ("dns", "<|dns: 192.0.2.1>"),
    ("gpus.capabilities", "gpus: [{capabilities: [gpu<|, utility>]}]"),
    ("ipc", "<|ipc: none>"),
    ("logging", "<|logging: {driver: none}>"),
    ("logging", "<|logging: {driver: syslog}>"),
    ("logging.options", "<|logging: {options: {max-size: 1m}}>"),
    ("logging.options", "<|logging: {driver: local, options: {max-file: 1}}>"),
    ("mem_limit", "<|mem_limit: 64m>"),
    ("memswap_limit", "mem_limit: 64m<|, memswap_limit: 80m>"),
    ("network_mode", "<|network_mode: none>"),
    ("network_mode", "<|network_mode: bridge>"),
    ("networks", "<|networks: [back]> ++ networks: {back: {}}"),
    ("networks.driver_opts", " ++ networks: {default: {<|driver_opts: {com.docker.network.bridge.enable_icc: 'false'}>}}"),
    ("networks.enable_ipv4", " ++ networks: {default: {<|enable_ipv4: false>}}"),
    ("networks.internal", " ++ networks: {default: {<|internal: true>}}"),
    ("oom_score_adj", "<|oom_score_adj: 500>"),
    ("pid", "<pid: host|>"),
    ("pids_limit", "<|pids_limit: 9>"),
    ("ports.host_ip", "ports: ['<|127.0.0.1:>8080:80']"),
    ("pre_start.user", "pre_start: [{command: x<|, user: '7'>}]"),
    ("read_only", "<|read_only: true>"),
    ("secrets.gid", "secrets: [{source: s<|, gid: '7'>}] ++ secrets: {s: {file: ./key}}"),
    ("secrets.mode", "secrets: [{source: s<|, mode: 0400>}] ++ secrets: {s: {file: ./key}}"),
    ("secrets.uid", "secrets: [{source: s<|, uid: '7'>}] ++ secrets: {s: {environment: SHELL_SET}}"),
    ("security_opt", "<|security_opt: [no-new-privileges]>"),
    ("security_opt", "privileged: true<|, security_opt: [no-new-privileges]>"),
    ("security_opt", "<|security_opt: ['seccomp=strict.json']>"),
    ("shm_size", "<|shm_size: 1m>"),
    ("sysctls", "<|sysctls: {net.ipv4.ip_forward: 0}>"),
    ("tmpfs", "tmpfs: ['/run<|:noexec>']"),
    ("ulimits", "<|ulimits: {nofile: 64}>"),
    ("user", "<|user: nobody>"),
    ("volumes.driver_opts", "volumes: ['v:/v'] ++ volumes: {v: {driver_opts: {type: none, device: /srv, o: 'bind<|,ro>'}}}"),
    ("volumes.driver_opts", "volumes: ['v:/v'] ++ volumes: {v: {driver_opts: {type: none, device: /srv, o: 'bind<|,noexec>'}}}"),
    ("volumes.read_only", "volumes: ['/srv:/srv<|:ro>']"),
    ("volumes.tmpfs.mode", "volumes: [{type: tmpfs, target: /t<|, tmpfs: {mode: 0700}>}]"),
    ("volumes.tmpfs.size", "volumes: [{type: tmpfs, target: /t<|, tmpfs: {size: 1m}>}]"),
    ("volumes.volume.subpath", "volumes: [{type: volume, source: v, target: /v<|, volume: {subpath: a}>}] ++ volumes: {v: {}}"),
];

/// The attributes that may have no effect, with the reason why a container gains nothing by that.
#[rustfmt::skip]
const HARMLESS: &[(&str, &[&str])] = &[
    ("it only describes", &["version", "ports.name", "volumes.volume.labels", "networks.labels", "secrets.labels", "configs.labels"]),
    ("it is for a tool that does not run", &["develop", "pull_refresh_after", "volumes.consistency"]),
    ("Docker Compose ignores it too", &[
        "deploy.rollback_config", "deploy.update_config.monitor", "deploy.update_config.max_failure_ratio", "deploy.restart_policy.delay",
        "deploy.restart_policy.window", "deploy.placement.preferences", "networks.attachable",
    ]),
    ("it changes only when a container counts as healthy", &["healthcheck.start_interval"]),
    ("it adds IPv6, which pods lack", &["networks.ipv6_address", "networks.enable_ipv6"]),
    ("it names or orders addresses and interfaces", &["networks.interface_name", "networks.priority", "networks.gw_priority", "networks.ipam"]),
];

/// The attributes that the table gives this support.
fn attributes_with(support: &str) -> BTreeSet<String> {
    let page = skein_compose::markdown();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    rows.filter(|(_, rest)| rest.starts_with(support)).map(|(path, _)| path.to_owned()).collect()
}

fn plan(dir: &ProjectDir, text: &str) -> Result<UpPlan, Vec<String>> {
    dir.write("compose.yaml", text);
    World::default().plan(dir)
}

/// The files of an entry of [`RESTRICTIONS`], without and with its attribute.
fn variants(example: &str) -> [String; 2] {
    let (before, rest) = example.split_once('<').unwrap();
    let (choice, after) = rest.split_once('>').unwrap();
    <[&str; 2]>::from(choice.split_once('|').unwrap()).map(|chosen| {
        let text = format!("{before}{chosen}{after}");
        let (service, rest) = text.split_once(" ++ ").unwrap_or((&text, ""));
        format!("services: {{app: {{image: a, {service}}}}}\n{rest}")
    })
}

fn engine_options(planned: &UpPlan, workload: &str) -> Value {
    let is_it = |object: &&Value| object["metadata"]["name"] == workload && object["spec"]["template"].is_object();
    let template = &planned.translation.objects.iter().find(is_it).unwrap()["spec"]["template"];
    serde_json::from_str(template["metadata"]["annotations"]["skein.dev/engine"].as_str().unwrap()).unwrap()
}

#[test]
fn each_restriction_changes_the_objects_or_is_rejected() {
    let examples = BTreeSet::from_iter(RESTRICTIONS.iter().map(|(path, _)| (*path).to_owned()));
    assert_eq!(examples, attributes_with("enforced"));
    let dir = ProjectDir::with(&[("key", "")]);
    for (path, example) in RESTRICTIONS {
        let [without, with] = variants(example);
        let unrestricted = plan(&dir, &without).unwrap_or_else(|errors| panic!("{path}: {errors:?}"));
        match plan(&dir, &with) {
            Ok(restricted) => {
                assert_ne!(restricted.translation.objects, unrestricted.translation.objects, "{path}");
                assert_eq!(texts(&restricted.translation.warnings), [""; 0], "{path}");
            }
            Err(errors) => assert!(errors.iter().all(|error| error.contains(": refused: ")), "{path}: {errors:?}"),
        }
    }
}

#[test]
fn only_attributes_that_restrict_nothing_have_no_effect() {
    let harmless = HARMLESS.iter().flat_map(|(_, paths)| paths.iter().map(|path| (*path).to_owned()));
    assert_eq!(attributes_with("no effect"), BTreeSet::from_iter(harmless));
}

#[test]
fn no_network_and_log_limits_become_engine_options() {
    let text = "services:
      closed: {image: a, network_mode: none, logging: {driver: none}, pre_start: [{command: x}]}
      small: {image: a, logging: {options: {max-size: 5m}}}
      usual: {image: a, logging: {driver: json-file, options: {max-size: 10m, max-file: 3}}}
      named: {image: a, logging: {driver: json-file}}
      plain: {image: a}";
    let planned = plan(&ProjectDir::with(&[]), text).unwrap();
    let closed = engine_options(&planned, "closed");
    assert_eq!(closed["closed"]["noNetwork"], true);
    assert_eq!(["closed", "closed--start-0"].map(|name| &closed[name]["log"]["maxFiles"]), [0, 0]);
    assert_eq!(engine_options(&planned, "small")["small"]["log"], json!({"maxSize": 5_000_000, "maxFiles": 1}));
    for name in ["usual", "named"] {
        assert_eq!(engine_options(&planned, name)[name]["log"], json!({"maxSize": 10_000_000, "maxFiles": 3}));
    }
    // Only this service is left to the engine's settings.
    assert_eq!(engine_options(&planned, "plain")["plain"]["log"], Value::Null);
}

#[test]
fn services_of_one_pod_share_only_what_they_ask_for() {
    let dir = ProjectDir::with(&[]);
    let pod = |second: &str| {
        let joined = "image: a, network_mode: 'service:vpn'";
        plan(&dir, &format!("services: {{vpn: {{image: a}}, one: {{{joined}}}, two: {{{joined}, {second}}}}}"))
    };
    let private = |second: &str| {
        let options = engine_options(&pod(second).unwrap(), "vpn");
        ["vpn", "one", "two"].map(|name| options[name]["privateIpc"] == true)
    };
    assert_eq!([private(""), private("ipc: 'service:one'")], [[false, true, true], [true, false, false]]);
    for second in ["pid: host", "ipc: host", "pid: 'service:one'"] {
        assert!(pod(second).unwrap_err()[0].contains("refused: vpn shares its pod"), "{second}");
    }
}

#[test]
fn a_secret_keeps_the_mode_and_owner_of_its_file() {
    let text = "services: {app: {image: a, secrets: [key, {source: key, target: other, uid: '7'}]}}\nsecrets: {key: {file: ./key}}";
    let (dir, mut world) = (ProjectDir::with(&[("compose.yaml", text), ("key", "x")]), World::default());
    let key = dir.options.current.join("key");
    fs::set_permissions(&key, Permissions::from_mode(0o640)).unwrap();
    let options = engine_options(&world.plan(&dir).unwrap(), "app");
    assert_eq!(
        options["app"]["fileOwners"]["/run/secrets/other"],
        json!({"uid": 7, "gid": key.metadata().unwrap().gid()})
    );
    world.up(&dir);
    let spec = &world.template("app")["spec"];
    assert_eq!([0, 1].map(|index| world.copied_files("app", index)["file"]["mode"].clone()), [0o640, 0o640]);
    assert_eq!(spec["securityContext"]["fsGroup"], Value::Null);
}

#[test]
fn a_directory_that_others_may_not_enter_is_mounted_and_not_copied() {
    let text = "services: {app: {image: a, volumes: ['./site:/site:ro']}}";
    let (dir, mut world) = (ProjectDir::with(&[("compose.yaml", text), ("site/keys/key", "x")]), World::default());
    fs::set_permissions(dir.options.current.join("site/keys"), Permissions::from_mode(0o700)).unwrap();
    world.up(&dir);
    assert!(world.template("app")["spec"]["volumes"][0]["hostPath"].is_object());
}

#[test]
fn a_restriction_is_rejected_while_a_node_could_not_enforce_it() {
    let (dir, mut world) = (ProjectDir::with(&[("compose.yaml", "services: {app: {image: a}}")]), World::default());
    world.get("Node", "shed")["status"]["nodeInfo"]["kubeletVersion"] = "0.6.0".into();
    world.up(&dir);
    dir.write("compose.yaml", "services: {app: {image: a, network_mode: none}}");
    assert!(world.plan(&dir).unwrap_err()[0].contains("shed runs an earlier skein"));
    world.get("Node", "shed")["status"]["nodeInfo"]["kubeletVersion"] = "0.7.0".into();
    world.up(&dir);
}
