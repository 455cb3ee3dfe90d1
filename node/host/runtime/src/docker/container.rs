//! Converts between the agent's and the engine's container types, for creating and inspecting.

use std::collections::{BTreeMap, HashMap};

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerState as EngineState, ContainerStateStatusEnum, HostConfig,
    HostConfigLogConfig, PortBinding, PortMap, RestartPolicy, RestartPolicyNameEnum,
};
use skein_model::runtime::extras::LogRetention;
use skein_model::runtime::{ContainerExit, ContainerInfo, ContainerSpec, ContainerState};
use skein_values::time::parse_rfc3339;

use super::super::boot;
use super::labels::{
    LABEL_BOOT, LABEL_IMAGE, LABEL_JOINED, LABEL_POD_NAME, LABEL_POD_NAMESPACE, LABEL_SANDBOX_PIDS, LABEL_SLOT,
    LABEL_WRITE, NodeLabels,
};
use super::{extras, resolver};

const NO_LOG_DRIVER: &str = "none";
/// The drivers of Docker and Podman that write a file which log collectors can read.
pub(super) const FILE_LOG_DRIVERS: [&str; 2] = ["json-file", "k8s-file"];
/// The CFS period in microseconds, as in the kubelet.
const CPU_PERIOD_US: i64 = 100_000;
/// The maximum CFS quota in microseconds: more than any machine has, but accepted by the kernel.
const CPU_QUOTA_LIMIT_US: i64 = 1 << 40;
const SHARES_PER_CORE: u64 = 1024;
/// Docker rejects a container that may take less. Kubernetes allows it.
const LEAST_MEMORY_BYTES: u64 = 6 << 20;
/// The longest host name that Linux takes, in bytes.
const HOSTNAME_BYTES: usize = 63;
/// How many digits of the engine's id the name of a replaced container has, as in `docker ps`.
const SHORT_ID_DIGITS: usize = 12;

/// The engine's name for a container: for people, and so that it cannot be created twice.
pub(super) fn name(spec: &ContainerSpec) -> String {
    let uid: String = spec.id.uid.chars().take(8).collect();
    format!("skein_{}_{}_{uid}_{}", spec.id.container, spec.pod, spec.id.attempt)
}

/// The body of the create request. `network_of` is the engine's id of the container whose network is shared.
pub(super) fn create_body(owner: &NodeLabels, spec: &ContainerSpec, network_of: Option<&str>) -> ContainerCreateBody {
    let filled = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());
    let own_network = network_of.is_none() && !spec.host_network;
    let (exposed, bindings) = if own_network { ports(spec) } else { (Vec::new(), PortMap::new()) };
    let body = ContainerCreateBody {
        // A shared network brings its host name along; engines reject another.
        hostname: own_network.then(|| hostname(if spec.hostname.is_empty() { &spec.pod } else { &spec.hostname })),
        user: user(spec),
        image: Some(spec.image.clone()),
        entrypoint: filled(&spec.command),
        // With an entrypoint of its own it does not get the image's arguments, with Docker as with Kubernetes.
        cmd: filled(&spec.args),
        env: Some(spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect()),
        working_dir: Some(spec.working_dir.clone()).filter(|dir| !dir.is_empty()),
        labels: Some(owner.labels(spec)),
        exposed_ports: Some(exposed).filter(|ports| !ports.is_empty()),
        tty: Some(spec.tty),
        open_stdin: Some(spec.stdin),
        stdin_once: Some(spec.stdin_once),
        host_config: Some(resolver::configure(spec.dns.as_ref(), host_config(spec, network_of, bindings))),
        ..ContainerCreateBody::default()
    };
    let mut body = extras::apply(&spec.extras, body);
    super::labels::label_group(spec, &mut body);
    body
}

/// Has a container made from an image's id, since the name stands for another image here.
pub(super) fn start_from(body: &mut ContainerCreateBody, id: &str, spec: &ContainerSpec) {
    body.image = Some(id.to_owned());
    body.labels.get_or_insert_default().insert(LABEL_IMAGE.to_owned(), spec.image.clone());
}

fn host_config(spec: &ContainerSpec, network_of: Option<&str>, bindings: PortMap) -> HostConfig {
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let network_mode = match network_of {
        Some(other) => Some(format!("container:{other}")),
        None if spec.extras.engine.no_network => Some("none".to_owned()),
        None => spec.host_network.then(|| "host".to_owned()),
    };
    let quota = spec.cpu_limit_millis.filter(|millis| *millis > 0);
    let quota = quota.map(|millis| signed(millis).saturating_mul(CPU_PERIOD_US / 1000).clamp(1000, CPU_QUOTA_LIMIT_US));
    let memory = spec.memory_limit_bytes.filter(|bytes| *bytes > 0).map(|bytes| signed(bytes.max(LEAST_MEMORY_BYTES)));
    HostConfig {
        network_mode,
        port_bindings: Some(bindings).filter(|bindings| !bindings.is_empty()),
        // The agent decides about restarts: the engine cannot know that a pod has moved.
        restart_policy: Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }),
        log_config: Some(log_config(spec.extras.engine.log.unwrap_or_default())),
        // Not `nano_cpus`: with it engines reject more than the machine has, which Kubernetes allows.
        cpu_period: quota.map(|_| CPU_PERIOD_US),
        cpu_quota: quota,
        cpu_shares: cpu_shares(spec),
        memory,
        // The same limit with swap: a container over it is killed, not swapped.
        memory_swap: memory,
        ..privileges(spec, network_of)
    }
}

fn log_config(retention: LogRetention) -> HostConfigLogConfig {
    if retention.max_files == 0 {
        return HostConfigLogConfig { typ: Some(NO_LOG_DRIVER.to_owned()), config: None };
    }
    let rotation = [("max-size", retention.max_size.0.to_string()), ("max-file", retention.max_files.to_string())];
    let rotation = rotation.map(|(name, value)| (name.to_owned(), value));
    HostConfigLogConfig { typ: Some("json-file".to_owned()), config: Some(HashMap::from(rotation)) }
}

/// Whether the engine keeps the container's output.
pub(super) fn has_log(inspected: &ContainerInspectResponse) -> bool {
    log_driver(inspected) != Some(NO_LOG_DRIVER)
}

/// Whether the engine writes the container's output to a file for log collectors. Other drivers are read only through the engine.
pub(super) fn has_log_file(inspected: &ContainerInspectResponse) -> bool {
    log_driver(inspected).is_none_or(|driver| FILE_LOG_DRIVERS.contains(&driver))
}

fn log_driver(inspected: &ContainerInspectResponse) -> Option<&str> {
    inspected.host_config.as_ref()?.log_config.as_ref()?.typ.as_deref()
}

/// The weight when CPUs are busy: 1024 for each requested core, and at least the engine's default, which is `None`. With the kubelet's
/// lower weights, a container would stall for seconds beside any busy program of its machine.
fn cpu_shares(spec: &ContainerSpec) -> Option<i64> {
    let shares = shares_for(spec.cpu_request_millis.unwrap_or(0));
    (shares > SHARES_PER_CORE).then_some(shares.cast_signed())
}

pub(super) fn shares_for(cpu_request_millis: u64) -> u64 {
    (cpu_request_millis.saturating_mul(SHARES_PER_CORE) / 1000).clamp(2, 262_144)
}

fn hostname(name: &str) -> String {
    name.chars().take(HOSTNAME_BYTES).collect()
}

/// The user and the group to run as. A group alone goes with the image's user, which the engine fills in.
fn user(spec: &ContainerSpec) -> Option<String> {
    match (spec.security.user, spec.security.group) {
        (Some(user), Some(group)) => Some(format!("{user}:{group}")),
        (Some(user), None) => Some(user.to_string()),
        (None, _) => None,
    }
}

/// The image's user with a group of the pod's choice.
pub(super) fn with_group(of_image: &str, group: u32) -> String {
    let user = of_image.split(':').next().filter(|user| !user.is_empty()).unwrap_or("0");
    format!("{user}:{group}")
}

/// Checks that the image's user is certainly not root. Errors use the kubelet's messages.
pub(super) fn check_non_root(spec: &ContainerSpec, of_image: &str) -> Result<(), String> {
    let subject =
        format!("(pod: \"{}_{}({})\", container: {})", spec.pod, spec.namespace, spec.id.uid, spec.id.container);
    let user = of_image.split(':').next().unwrap_or_default();
    match (user, user.parse::<u32>()) {
        ("", _) | (_, Ok(0)) => Err(format!("container has runAsNonRoot and image will run as root {subject}")),
        (_, Ok(_)) => Ok(()),
        (name, Err(_)) => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root {subject}"
        )),
    }
}

/// The container's privileges. Unspecified ones keep the engine's defaults.
fn privileges(spec: &ContainerSpec, network_of: Option<&str>) -> HostConfig {
    let security = &spec.security;
    let list = |items: &[String]| (!items.is_empty()).then(|| items.to_vec());
    let groups: Vec<String> = security.groups.iter().map(u32::to_string).collect();
    let no_new_privileges = security.no_new_privileges.then(|| "no-new-privileges:true".to_owned());
    let seccomp = security.seccomp_unconfined.then(|| "seccomp=unconfined".to_owned());
    let options: Vec<String> = no_new_privileges.into_iter().chain(seccomp).collect();
    let private_ipc = spec.extras.engine.private_ipc.then(|| "private".to_owned());
    let own_ipc = private_ipc.or_else(|| security.host_ipc.then(|| "host".to_owned()));
    // The sandbox also holds the pod's IPC namespace.
    let shares_ipc = spec.network_of.as_ref().is_some_and(super::labels::is_sandbox);
    let ipc_of_pod = network_of.filter(|_| shares_ipc).map(|other| format!("container:{other}"));
    let hosts = spec.host_aliases.iter().filter(|_| network_of.is_none()).map(|(name, ip)| format!("{name}:{ip}"));
    HostConfig {
        privileged: security.privileged.then_some(true),
        cap_add: list(&security.add_capabilities),
        cap_drop: list(&security.drop_capabilities),
        readonly_rootfs: security.read_only_root.then_some(true),
        security_opt: list(&options),
        group_add: list(&groups),
        pid_mode: security.host_pid.then(|| "host".to_owned()),
        ipc_mode: own_ipc.or(ipc_of_pod),
        extra_hosts: list(&hosts.collect::<Vec<_>>()),
        ..HostConfig::default()
    }
}

fn ports(spec: &ContainerSpec) -> (Vec<String>, PortMap) {
    let mut exposed = Vec::new();
    let mut bindings: BTreeMap<String, Vec<PortBinding>> = BTreeMap::new();
    for port in &spec.ports {
        let key = format!("{}/{}", port.container_port, port.protocol.to_ascii_lowercase());
        exposed.push(key.clone());
        if let Some(host_port) = port.host_port {
            let binding = PortBinding { host_ip: port.host_ip.clone(), host_port: Some(host_port.to_string()) };
            bindings.entry(key).or_default().push(binding);
        }
    }
    (exposed, bindings.into_iter().map(|(key, bindings)| (key, Some(bindings))).collect())
}

/// A container's info for the agent. `None` if the container is not ours.
pub(super) fn info(
    owner: &NodeLabels,
    inspected: &ContainerInspectResponse,
    ip: Option<String>,
) -> Option<ContainerInfo> {
    let config = inspected.config.as_ref()?;
    let id = owner.container(config.labels.as_ref())?;
    let label = |name: &str| config.labels.as_ref().and_then(|labels| labels.get(name)).cloned().unwrap_or_default();
    let state = state(inspected.state.as_ref());
    let started = inspected.state.as_ref().and_then(|state| state.started_at.as_deref());
    Some(ContainerInfo {
        id,
        namespace: label(LABEL_POD_NAMESPACE),
        pod: label(LABEL_POD_NAME),
        slot: label(LABEL_SLOT),
        write: label(LABEL_WRITE),
        before_boot: state != ContainerState::Running && boot::is_before(&label(LABEL_BOOT), &owner.boot),
        joined: label(LABEL_JOINED).parse().ok(),
        has_sandbox_pids: !label(LABEL_SANDBOX_PIDS).is_empty(),
        devices: extras::grants(config.labels.as_ref()),
        ip: ip.filter(|_| state == ContainerState::Running),
        state,
        runtime_id: format!("docker://{}", inspected.id.as_deref().unwrap_or_default()),
        image: match config.image.clone().unwrap_or_default() {
            id if id.starts_with("sha256:") && !label(LABEL_IMAGE).is_empty() => label(LABEL_IMAGE),
            name => name,
        },
        image_id: inspected.image.clone().unwrap_or_default(),
        started_at_ms: started.and_then(parse_rfc3339).unwrap_or(0),
    })
}

/// Converts the engine's container state.
pub(super) fn state(state: Option<&EngineState>) -> ContainerState {
    let Some(state) = state else { return ContainerState::Exited(ContainerExit::default()) };
    match state.status {
        Some(ContainerStateStatusEnum::CREATED) => ContainerState::Created,
        // A container that Podman is stopping has no exit code yet.
        Some(
            ContainerStateStatusEnum::RUNNING
            | ContainerStateStatusEnum::PAUSED
            | ContainerStateStatusEnum::RESTARTING
            | ContainerStateStatusEnum::STOPPING,
        ) => ContainerState::Running,
        _ => ContainerState::Exited(ContainerExit {
            code: state.exit_code.and_then(|code| i32::try_from(code).ok()),
            oom_killed: state.oom_killed.unwrap_or(false),
            finished_at_ms: state.finished_at.as_deref().and_then(parse_rfc3339).unwrap_or(0),
            message: state.error.clone().unwrap_or_default(),
            is_interrupted: false,
        }),
    }
}

/// A container's own address and, if it shares another container's network, the engine's id of that container.
pub(super) fn address(inspected: &ContainerInspectResponse) -> (Option<String>, Option<String>) {
    if let Some(address) = super::labels::address(inspected) {
        return (Some(address), None);
    }
    let mode = inspected.host_config.as_ref().and_then(|config| config.network_mode.as_deref()).unwrap_or_default();
    if let Some(other) = mode.strip_prefix("container:") {
        return (None, Some(other.to_owned()));
    }
    let networks = inspected.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
    // Sorted, so that it is the same one each time.
    let addresses: BTreeMap<_, _> = networks
        .into_iter()
        .flatten()
        .filter_map(|(name, network)| Some((name, network.ip_address.clone().filter(|ip| !ip.is_empty())?)))
        .collect();
    (addresses.into_values().next(), None)
}

/// The name of a container that has given up the one by which people called it.
pub(super) fn idle_name(container: &str, engine_id: &str) -> String {
    format!("skein_{container}_{engine_id:.SHORT_ID_DIGITS$}")
}

/// Whose network a new container gets.
#[derive(Debug, Clone, Copy)]
pub(super) enum NetworkTarget<'a> {
    AsSpecified,
    /// The network of the container with this id, which stands in for the sandbox.
    Gated(&'a str),
    /// A network of its own, although the container names a sandbox.
    Nothing,
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bollard::models::ContainerConfig;
    use skein_model::runtime::network::SANDBOX;
    use skein_model::runtime::{ContainerExtras, ContainerRef, ContainerSecurity, ListenPort};

    fn owner() -> NodeLabels {
        NodeLabels { cluster: "c".to_owned(), node: "n".to_owned(), boot: "b".to_owned() }
    }

    pub(in super::super) fn spec() -> ContainerSpec {
        let port = |host_port| ListenPort {
            container_port: 80,
            host_port,
            host_ip: Some("127.0.0.1".to_owned()),
            protocol: "TCP".to_owned(),
        };
        ContainerSpec {
            id: ContainerRef { uid: "01234567-89ab".into(), container: "web".into(), attempt: 2 },
            namespace: "shop".to_owned(),
            pod: "p".repeat(80),
            slot: "s".to_owned(),
            write: "w".to_owned(),
            image: "web:1".to_owned(),
            command: vec!["run".to_owned()],
            args: Vec::new(),
            env: vec![("A".to_owned(), "b=c".to_owned())],
            working_dir: String::new(),
            ports: vec![port(Some(8080)), port(Some(8081)), port(None)],
            cpu_limit_millis: Some(250),
            cpu_request_millis: Some(1),
            memory_limit_bytes: Some(1 << 26),
            network_of: None,
            pid_of: None,
            host_network: false,
            tty: false,
            stdin: false,
            stdin_once: false,
            hostname: String::new(),
            host_aliases: Vec::new(),
            dns: None,
            mounts: Vec::new(),
            security: ContainerSecurity::default(),
            extras: Default::default(),
        }
    }

    #[test]
    fn labels_lead_back_to_the_container_for_its_owner_alone() {
        let labels = owner().labels(&spec());
        assert_eq!(owner().container(Some(&labels)), Some(spec().id));
        let other = NodeLabels { node: "m".to_owned(), ..owner() };
        assert_eq!(other.container(Some(&labels)), None);
        assert_eq!(owner().container(None), None);
        // A node that could not stop its containers tells people to remove them by this label.
        assert_eq!(labels.get("skein.dev/node"), Some(&"n".to_owned()));
    }

    #[test]
    fn what_was_made_before_the_machine_was_started_is_reported_unless_it_runs() {
        let build = |boot: &str, status| {
            let labels = NodeLabels { boot: boot.to_owned(), ..owner() }.labels(&spec());
            let config = ContainerConfig { labels: Some(labels), ..ContainerConfig::default() };
            let state = EngineState { status: Some(status), ..EngineState::default() };
            let inspected = ContainerInspectResponse { config: Some(config), state: Some(state), ..Default::default() };
            info(&owner(), &inspected, None).unwrap().before_boot
        };
        assert!(build("a", ContainerStateStatusEnum::EXITED) && build("a", ContainerStateStatusEnum::CREATED));
        assert!(!build("b", ContainerStateStatusEnum::EXITED) && !build("a", ContainerStateStatusEnum::RUNNING));
        assert!(!build("", ContainerStateStatusEnum::EXITED), "an earlier version did not say it");
    }

    #[test]
    fn one_that_is_being_stopped_has_not_ended() {
        let state = |status| state(Some(&EngineState { status: Some(status), ..EngineState::default() }));
        assert_eq!(state(ContainerStateStatusEnum::STOPPING), ContainerState::Running);
        assert!(matches!(state(ContainerStateStatusEnum::EXITED), ContainerState::Exited(_)));
    }

    #[test]
    fn limits_and_ports_are_passed_in_the_units_of_the_engine() {
        let body = create_body(&owner(), &spec(), None);
        assert_eq!(body.hostname.unwrap().len(), 63);
        assert_eq!((body.entrypoint.unwrap(), body.cmd), (vec!["run".to_owned()], None));
        let host = body.host_config.unwrap();
        assert_eq!((host.cpu_period, host.cpu_quota, host.nano_cpus), (Some(100_000), Some(25_000), None));
        assert_eq!((host.cpu_shares, host.memory), (None, Some(1 << 26)));
        assert_eq!(host.restart_policy.unwrap().name, Some(RestartPolicyNameEnum::NO));
        let bindings = host.port_bindings.unwrap();
        let published: Vec<_> = bindings["80/tcp"].iter().flatten().map(|binding| binding.host_port.clone()).collect();
        assert_eq!(published, [Some("8080".to_owned()), Some("8081".to_owned())]);
    }

    #[test]
    fn limits_are_between_the_least_and_the_most_that_engines_take() {
        let quota = |millis| {
            let spec = ContainerSpec { cpu_limit_millis: millis, ..spec() };
            create_body(&owner(), &spec, None).host_config.unwrap().cpu_quota
        };
        assert_eq!((quota(None), quota(Some(0))), (None, None));
        assert_eq!((quota(Some(1)), quota(Some(64_000))), (Some(1000), Some(6_400_000)));
        assert_eq!(quota(Some(u64::MAX)), Some(1 << 40));
        let memory = |bytes| {
            let spec = ContainerSpec { memory_limit_bytes: bytes, ..spec() };
            let host = create_body(&owner(), &spec, None).host_config.unwrap();
            assert_eq!(host.memory, host.memory_swap);
            host.memory
        };
        assert_eq!((memory(None), memory(Some(0))), (None, None));
        assert_eq!((memory(Some(1 << 20)), memory(Some(7 << 20))), (Some(6 << 20), Some(7 << 20)));
    }

    #[test]
    fn privileges_are_passed_as_they_are_asked_for_and_what_is_not_asked_for_is_left_to_the_engine() {
        let plain = create_body(&owner(), &spec(), None);
        let host = plain.host_config.unwrap();
        assert_eq!((plain.user, host.privileged, host.security_opt, host.cap_drop), (None, None, None, None));
        let security = ContainerSecurity {
            user: Some(1000),
            group: Some(7),
            groups: vec![5],
            drop_capabilities: vec!["ALL".to_owned()],
            read_only_root: true,
            no_new_privileges: true,
            host_pid: true,
            ..ContainerSecurity::default()
        };
        let host_aliases = vec![("db".to_owned(), "10.0.0.9".to_owned())];
        let container = ContainerSpec { security, host_aliases, hostname: "me".to_owned(), ..spec() };
        let body = create_body(&owner(), &container, None);
        assert_eq!((body.user.as_deref(), body.hostname.as_deref()), (Some("1000:7"), Some("me")));
        let host = body.host_config.unwrap();
        assert_eq!(host.security_opt.unwrap(), ["no-new-privileges:true"]);
        assert_eq!((host.cap_drop.unwrap(), host.group_add.unwrap()), (vec!["ALL".to_owned()], vec!["5".to_owned()]));
        assert_eq!((host.readonly_rootfs, host.pid_mode.as_deref()), (Some(true), Some("host")));
        assert_eq!(host.extra_hosts.unwrap(), ["db:10.0.0.9"]);
        let beside = create_body(&owner(), &container, Some("id")).host_config.unwrap();
        assert_eq!(beside.extra_hosts, None, "it shares that with the network");
    }

    #[test]
    fn an_image_must_declare_by_number_that_it_is_not_the_superusers() {
        assert_eq!(check_non_root(&spec(), "1000:7"), Ok(()));
        assert!(check_non_root(&spec(), "").unwrap_err().contains("image will run as root"));
        assert!(check_non_root(&spec(), "0").unwrap_err().contains("image will run as root"));
        assert!(check_non_root(&spec(), "web").unwrap_err().contains("non-numeric user (web)"));
        assert_eq!((with_group("", 7), with_group("web:5", 7)), ("0:7".to_owned(), "web:7".to_owned()));
    }

    #[test]
    fn a_shared_network_brings_its_name_and_ports_along() {
        for (spec, other) in [(spec(), Some("id")), (ContainerSpec { host_network: true, ..spec() }, None)] {
            let body = create_body(&owner(), &spec, other);
            assert_eq!((body.hostname, body.exposed_ports), (None, None));
            assert!(body.host_config.unwrap().port_bindings.is_none());
        }
    }

    #[test]
    fn who_joins_a_pods_own_network_shares_its_memory_and_who_joins_another_container_does_not() {
        let joins = |name: &str, host_ipc| {
            let network_of = Some(ContainerRef { container: name.into(), ..spec().id });
            let security = ContainerSecurity { host_ipc, ..ContainerSecurity::default() };
            let body = create_body(&owner(), &ContainerSpec { network_of, security, ..spec() }, Some("id"));
            body.host_config.unwrap().ipc_mode
        };
        assert_eq!(joins(SANDBOX, false).as_deref(), Some("container:id"));
        assert_eq!((joins("web", false), joins(SANDBOX, true).as_deref()), (None, Some("host")));
    }

    #[test]
    fn restricting_options_reach_the_engine() {
        let host_config = |options: serde_json::Value, sandbox: Option<&str>| {
            let extras =
                ContainerExtras { engine: serde_json::from_value(options).unwrap(), ..ContainerExtras::default() };
            let network_of = sandbox.map(|_| ContainerRef { container: SANDBOX.into(), ..spec().id });
            create_body(&owner(), &ContainerSpec { extras, network_of, ..spec() }, sandbox).host_config.unwrap()
        };
        let closed = host_config(serde_json::json!({"noNetwork": true, "log": {"maxFiles": 0}}), None);
        assert_eq!(closed.network_mode.as_deref(), Some("none"));
        assert!(!has_log(&ContainerInspectResponse { host_config: Some(closed), ..Default::default() }));
        let joined = host_config(serde_json::json!({"privateIpc": true, "log": {"maxSize": 5000}}), Some("id"));
        let rotation = joined.log_config.unwrap().config.unwrap();
        assert_eq!((rotation["max-size"].as_str(), rotation["max-file"].as_str()), ("5000", "3"));
        assert_eq!(joined.ipc_mode.as_deref(), Some("private"));
    }

    #[test]
    fn a_cpu_request_never_lowers_the_weight() {
        let shares = |cpu_request_millis| {
            let spec = ContainerSpec { cpu_request_millis, ..spec() };
            create_body(&owner(), &spec, None).host_config.unwrap().cpu_shares
        };
        let requests = [None, Some(100), Some(2000)];
        assert_eq!(requests.map(shares), [None, None, Some(2048)]);
    }
}
