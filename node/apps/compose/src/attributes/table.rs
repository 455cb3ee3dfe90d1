//! The rows of the table, one a line.

use serde_json::{Value, json};

use super::AttributeShape::{
    self, Always, Any, ByDriver, Bytes, Command, Context, Count, Duration, Either, Flag, Hosts, Integer, Kept, List,
    Map, Mode, Named, Number, Object, OneOf, Pairs, Path, Short, Target, Text, Whole,
};
use super::{Attribute, AttributeSupport, MergeKey};
use crate::short_syntax;

const fn row(name: &'static str, shape: AttributeShape, note: &'static str) -> Attribute {
    Attribute { name, shape, support: AttributeSupport::Honoured, note }
}

const fn part(name: &'static str, shape: AttributeShape) -> Attribute {
    row(name, shape, "")
}

const fn limit(name: &'static str, shape: AttributeShape, note: &'static str) -> Attribute {
    Attribute { name, shape, support: AttributeSupport::Enforced, note }
}

const fn idle(name: &'static str, shape: AttributeShape, note: &'static str) -> Attribute {
    Attribute { name, shape, support: AttributeSupport::NoEffect, note }
}

const fn rejected(name: &'static str, shape: AttributeShape, note: &'static str) -> Attribute {
    Attribute { name, shape, support: AttributeSupport::Rejected, note }
}

fn one(text: &str) -> short_syntax::LongSyntax {
    Ok(json!([text]))
}

const TEXTS: AttributeShape = List(&Text, MergeKey::Nothing);
const SET: AttributeShape = List(&Text, MergeKey::Name);
const ONE_OR_SET: AttributeShape = Short(one, &SET);
const PATHS: AttributeShape = Short(one, &List(&Path, MergeKey::Nothing));
const PAIRS: AttributeShape = Pairs(&Text);
const OPTIONS: AttributeShape = Map(&Text);
const EXTERNAL: AttributeShape = Either(&Flag, &Object(&[part("name", Text)]));
const ULIMITS: AttributeShape =
    Map(&Whole(&Either(&Integer, &Object(&[part("soft", Kept(&Integer)), part("hard", Kept(&Integer))]))));

const NOT_YET: &str = "skein does not pass this to the engine";
const WINDOWS: &str = "it is for Windows";
const PLUGINS: &str = "it needs Docker's own plugins";
const ONLY_LAN: &str = "it applies only to a macvlan or ipvlan network";
const ONE_NETWORK: &str = "there is one pod network";
const ONE_INTERFACE: &str = "a pod has one interface";

#[rustfmt::skip]
pub(crate) static FILE: AttributeShape = Object(&[
    row("name", Text, "the project, and its namespace"),
    idle("version", Text, "it is obsolete"),
    row("include", List(&Short(|path| Ok(json!({"path": path})), &INCLUDE), MergeKey::Nothing), "only local files"),
    part("services", Map(&SERVICE)),
    row("networks", Map(&NETWORK), "each becomes a NetworkPolicy"),
    row("volumes", Map(&VOLUME), "each becomes a claim"),
    row("secrets", Map(&CONTENT), "files from a Secret"),
    row("configs", Map(&CONTENT), "files from a Secret"),
    rejected("models", Any, PLUGINS),
]);

const INCLUDE: AttributeShape =
    Object(&[part("path", PATHS), part("env_file", PATHS), part("project_directory", Path)]);

#[rustfmt::skip]
pub(crate) static SERVICE: AttributeShape = Object(&[
    row("annotations", PAIRS, "annotations of the pod"),
    row("attach", Kept(&Flag), ""),
    rejected("blkio_config", Any, NOT_YET),
    row("build", Short(|context| Ok(json!({"context": context})), &BUILD), "`docker build` on this machine; other nodes fetch the image from it"),
    part("cap_add", SET),
    limit("cap_drop", SET, ""),
    rejected("cgroup", Text, NOT_YET),
    rejected("cgroup_parent", Text, NOT_YET),
    part("command", Command),
    row("configs", List(&GRANT, MergeKey::File("")), ""),
    row("container_name", Text, "an additional DNS name and the Docker container's name; needs a single replica"),
    rejected("cpu_count", Integer, WINDOWS),
    rejected("cpu_percent", Number, WINDOWS),
    row("cpu_period", Integer, ""),
    limit("cpu_quota", Integer, ""),
    rejected("cpu_rt_period", Any, NOT_YET),
    rejected("cpu_rt_runtime", Any, NOT_YET),
    limit("cpu_shares", Integer, ""),
    limit("cpus", Number, ""),
    limit("cpuset", Text, ""),
    rejected("credential_spec", Any, WINDOWS),
    row("depends_on", Named(|| json!({"condition": "service_started", "required": true}), &Map(&DEPENDENCY)), ""),
    part("deploy", DEPLOY),
    idle("develop", DEVELOP, "there is no `watch`"),
    row("device_cgroup_rules", TEXTS, "pins the service to the home node"),
    row("devices", List(&Short(short_syntax::device, &DEVICE), MergeKey::Field("target")), "they decide [where the service runs](compose.md#placement)"),
    limit("dns", ONE_OR_SET, "up to three servers, for names outside the cluster"),
    part("dns_opt", SET),
    part("dns_search", ONE_OR_SET),
    rejected("domainname", Text, NOT_YET),
    part("entrypoint", Command),
    row("env_file", Short(one, &List(&Short(|path| Ok(json!({"path": path})), &ENV_FILE), MergeKey::Field("path"))), "its values go into a Secret"),
    row("environment", PAIRS, "values that contain `${...}` go into a Secret"),
    row("expose", SET, "all ports are open to the service's networks anyway"),
    part("extends", Short(|service| Ok(json!({"service": service})), &Object(&[part("service", Text), part("file", Text)]))),
    rejected("external_links", TEXTS, "share a network between the projects instead"),
    row("extra_hosts", Hosts, "`host-gateway` pins the service to the home node"),
    row("gpus", Short(|count| Ok(json!([{"count": count}])), &REQUESTS), "NVIDIA GPUs; `all` means one"),
    part("group_add", TEXTS),
    row("healthcheck", HEALTHCHECK, "becomes a readiness probe; the default is the image's HEALTHCHECK"),
    row("hostname", Text, "also a DNS name; if its first label has capitals or `_`, the container gets only that label, in lower case and with `-`"),
    part("image", Text),
    part("init", Kept(&Flag)),
    limit("ipc", Text, "`host`, or `service:NAME` together with `network_mode: service:NAME`"),
    rejected("isolation", Text, WINDOWS),
    part("label_file", PATHS),
    row("labels", PAIRS, "container labels, which Traefik reads; without Traefik, simple Traefik rules become an Ingress"),
    row("links", SET, ""),
    limit("logging", ByDriver(&LOGGING), "`none` keeps no log; `json-file` and `local` are the same; other drivers are refused"),
    rejected("mac_address", Text, "it is supported only on a macvlan network"),
    limit("mem_limit", Bytes, ""),
    row("mem_reservation", Bytes, "becomes a memory request"),
    rejected("mem_swappiness", Bytes, NOT_YET),
    limit("memswap_limit", Bytes, ""),
    rejected("models", Any, PLUGINS),
    limit("network_mode", Text, "`none` (only a loopback interface), `bridge` (apart from the project's networks), `host` (pins the service to the home node) or `service:NAME` (puts both services in one pod)"),
    limit("networks", Named(|| Value::Null, &Map(&MEMBERSHIP)), ""),
    rejected("oom_kill_disable", Flag, NOT_YET),
    limit("oom_score_adj", Integer, ""),
    limit("pid", Text, "`host`, or `service:NAME` together with `network_mode: service:NAME`; all services of a pod must agree"),
    limit("pids_limit", Integer, ""),
    row("platform", Text, "only machines of that architecture"),
    row("ports", List(&Short(short_syntax::ports, &PORT), MergeKey::Port), "published on every node, unless given an address or `mode: host`; at most 100"),
    row("post_start", List(&HOOK, MergeKey::Nothing), "with several hooks, the image needs `sh`"),
    row("pre_start", List(&PRE_START, MergeKey::Nothing), "init containers"),
    row("pre_stop", List(&HOOK, MergeKey::Nothing), "with several hooks, the image needs `sh`"),
    part("privileged", Flag),
    part("profiles", SET),
    rejected("provider", Any, PLUGINS),
    row("pull_policy", Text, "with `always`, `daily`, `weekly` and `every_`, each `up` looks for a newer image"),
    idle("pull_refresh_after", Text, "only `pull_policy` decides when `up` pulls"),
    limit("read_only", Flag, ""),
    row("restart", Text, "a service that restarts after every exit is a Deployment, and one that may end is a Job"),
    rejected("runtime", Text, "skein starts containers with the engine's own runtime"),
    part("scale", Kept(&Integer)),
    row("secrets", List(&GRANT, MergeKey::File("/run/secrets")), ""),
    limit("security_opt", TEXTS, "`no-new-privileges`, `seccomp:unconfined`, `apparmor:unconfined` and `label:disable`; others are refused"),
    limit("shm_size", Bytes, ""),
    part("stdin_open", Flag),
    part("stop_grace_period", Kept(&Duration)),
    part("stop_signal", Text),
    rejected("storage_opt", OPTIONS, NOT_YET),
    limit("sysctls", PAIRS, ""),
    limit("tmpfs", ONE_OR_SET, ""),
    part("tty", Flag),
    limit("ulimits", ULIMITS, ""),
    rejected("use_api_socket", Flag, PLUGINS),
    limit("user", Text, ""),
    rejected("userns_mode", Text, NOT_YET),
    rejected("uts", Text, NOT_YET),
    row("volumes", List(&Short(short_syntax::mount, &MOUNT), MergeKey::Field("target")), "of the types `volume`, `bind` and `tmpfs`"),
    row("volumes_from", TEXTS, "only from the project's services"),
    part("working_dir", Text),
]);

#[rustfmt::skip]
const BUILD: AttributeShape = Object(&[
    part("context", Context), part("dockerfile", Text), part("dockerfile_inline", Text), part("target", Text),
    part("args", PAIRS), part("labels", PAIRS), part("ssh", PAIRS), part("additional_contexts", Pairs(&Context)),
    part("tags", SET), part("platforms", TEXTS), part("cache_from", TEXTS), part("cache_to", TEXTS),
    part("no_cache", Flag), part("no_cache_filter", Short(one, &TEXTS)), part("pull", Flag), part("network", Text),
    part("secrets", List(&BUILD_SECRET, MergeKey::Nothing)), part("shm_size", Bytes), part("ulimits", ULIMITS), part("extra_hosts", Hosts),
    part("entitlements", TEXTS), part("privileged", Flag), part("provenance", Text), part("sbom", Text),
    rejected("isolation", Text, WINDOWS),
]);

/// The Dockerfile sets the mode and the owner of a build's secret.
#[rustfmt::skip]
const BUILD_SECRET: AttributeShape = Short(|source| Ok(json!({"source": source})), &Object(&[
    part("source", Text), part("target", Text), part("uid", Text), part("gid", Text), part("mode", Mode),
]));

#[rustfmt::skip]
const GRANT: AttributeShape = Short(|source| Ok(json!({"source": source})), &Object(&[
    part("source", Text), part("target", Text),
    limit("uid", Text, "by default the owner of the `file`, or root"),
    limit("gid", Text, "by default the group of the `file`, or root"),
    limit("mode", Mode, "by default the mode of the `file`, or 0444"),
]));

#[rustfmt::skip]
const DEPENDENCY: AttributeShape = Object(&[
    part("condition", OneOf(&["service_started", "service_healthy", "service_completed_successfully"])),
    part("restart", Flag), part("required", Kept(&Flag)),
]);

const DEVICE: AttributeShape = Object(&[
    part("source", Text),
    part("target", Text),
    limit("permissions", Text, "without `r` or `w`, the service is pinned to the home node"),
]);
const ENV_FILE: AttributeShape =
    Object(&[part("path", Path), part("required", Kept(&Flag)), part("format", OneOf(&["raw"]))]);
const LOGGING: AttributeShape = Object(&[
    part("driver", Text),
    limit("options", OPTIONS, "`max-size` and `max-file`; without them, 3 files of 10 MB"),
]);

#[rustfmt::skip]
const REQUESTS: AttributeShape = List(&Object(&[
    part("driver", Text), part("count", Count),
    limit("capabilities", TEXTS, "become `NVIDIA_DRIVER_CAPABILITIES`"),
    rejected("device_ids", TEXTS, "skein chooses the GPUs itself; write `count` instead"),
    rejected("options", PAIRS, NOT_YET),
]), MergeKey::Nothing);

#[rustfmt::skip]
const HEALTHCHECK: AttributeShape = Object(&[
    part("test", Whole(&Short(|line| Ok(json!(["CMD-SHELL", line])), &TEXTS))),
    part("interval", Kept(&Duration)), part("timeout", Kept(&Duration)), part("retries", Kept(&Integer)), part("disable", Flag),
    row("start_period", Kept(&Duration), "`up` waits this much longer before it reports the service as unhealthy"),
    idle("start_interval", Kept(&Duration), "a container is checked every second until it is healthy"),
]);

#[rustfmt::skip]
const MEMBERSHIP: AttributeShape = Object(&[
    part("aliases", SET),
    row("ipv4_address", Text, "one per service; works cluster-wide if an administrator deploys it, and otherwise only within the project"),
    idle("ipv6_address", Text, "pods have IPv4 addresses"),
    idle("interface_name", Text, ONE_INTERFACE),
    idle("priority", Integer, ONE_INTERFACE),
    idle("gw_priority", Integer, ONE_INTERFACE),
    rejected("driver_opts", OPTIONS, "set the interface's kernel settings under `sysctls`, for `eth0`"),
    rejected("mac_address", Text, "it is supported only on a macvlan network"),
    rejected("link_local_ips", SET, NOT_YET),
]);

#[rustfmt::skip]
const PORT: AttributeShape = Object(&[
    idle("name", Text, "ports are named after their protocol and number"),
    part("mode", Text), limit("host_ip", Text, ""), part("target", Integer), part("published", Text),
    part("protocol", Text), part("app_protocol", Text),
]);

#[rustfmt::skip]
const HOOK: AttributeShape = Object(&[
    part("command", Command), part("working_dir", Text), part("environment", PAIRS),
    rejected("user", Text, "a hook runs as its container's user"),
    rejected("privileged", Flag, "a hook has its container's privileges"),
]);

#[rustfmt::skip]
const PRE_START: AttributeShape = Object(&[
    part("command", Command), part("image", Text), limit("user", Text, ""), part("privileged", Flag), part("working_dir", Text),
    part("environment", PAIRS), row("per_replica", Flag, "must be `true` if the service has several replicas"),
]);

#[rustfmt::skip]
const MOUNT: AttributeShape = Object(&[
    part("type", OneOf(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"])),
    part("source", Text), part("target", Target), limit("read_only", Flag, ""),
    idle("consistency", Text, "it is for Docker Desktop"),
    part("bind", Object(&[
        part("create_host_path", Kept(&Flag)),
        row("selinux", OneOf(&["z", "Z"]), "relabels the path if the engine uses SELinux"),
        row("propagation", Text, "`private`, `slave` and `shared`, always recursive"),
        rejected("recursive", Text, NOT_YET),
    ])),
    part("volume", Object(&[part("nocopy", Flag), limit("subpath", Text, ""), idle("labels", PAIRS, "set `labels` under the top-level `volumes` instead")])),
    part("tmpfs", Object(&[limit("size", Bytes, ""), limit("mode", Integer, "")])),
    part("image", Object(&[part("subpath", Text)])),
]);

#[rustfmt::skip]
const DEPLOY: AttributeShape = Object(&[
    row("mode", Text, "`global` makes a DaemonSet, `replicated-job` a Job; `global-job` is refused"),
    part("replicas", Kept(&Integer)),
    row("labels", PAIRS, "annotations of the workload"),
    row("endpoint_mode", OneOf(&["vip", "dnsrr"]), "`dnsrr` makes a headless Service"),
    part("update_config", UPDATE),
    idle("rollback_config", UPDATE, "a rollback uses the settings of `update_config`"),
    row("resources", Always(&Object(&[
        part("limits", Object(&[limit("cpus", Number, ""), limit("memory", Bytes, ""), limit("pids", Integer, "")])),
        part("reservations", Object(&[
            part("cpus", Number), part("memory", Bytes), row("devices", REQUESTS, "as `gpus`"),
            rejected("generic_resources", Any, "request GPUs with `gpus`"),
        ])),
    ])), "become the container's limits and requests"),
    row("restart_policy", Object(&[
        part("condition", OneOf(&["any", "on-failure", "none", "always", "unless-stopped", "no"])), part("max_attempts", Kept(&Integer)),
        idle("delay", Kept(&Duration), "skein chooses the restart delays itself"),
        idle("window", Kept(&Duration), "skein chooses the restart delays itself"),
    ]), "like `restart`, which it overrides"),
    part("placement", Always(&Object(&[
        row("constraints", TEXTS, "`node.hostname`, `node.labels.*` and `node.platform.*`; `node.role` has no effect"),
        idle("preferences", List(&Object(&[part("spread", Text)]), MergeKey::Nothing), "pods are spread anyway"),
        rejected("max_replicas_per_node", Integer, "pods are spread evenly, without such a limit"),
    ]))),
]);

#[rustfmt::skip]
const UPDATE: AttributeShape = Object(&[
    part("parallelism", Kept(&Integer)), part("delay", Duration), part("order", OneOf(&["start-first", "stop-first"])),
    row("failure_action", Text, "`pause` or `rollback`; `continue` is refused"),
    idle("monitor", Duration, "skein decides by itself when an update has failed"),
    idle("max_failure_ratio", Number, "skein decides by itself when an update has failed"),
]);

#[rustfmt::skip]
const DEVELOP: AttributeShape = Object(&[part("watch", List(&Object(&[
    part("path", Path), part("action", Text), part("target", Text), part("exec", Always(&HOOK)), part("initial_sync", Flag),
    part("ignore", Short(one, &TEXTS)), part("include", Short(one, &TEXTS)),
]), MergeKey::Nothing))]);

#[rustfmt::skip]
const NETWORK: AttributeShape = Object(&[
    row("name", Text, "projects that give the same name share the network"),
    row("external", EXTERNAL, "shared by name; it need not exist, unless it is a macvlan or ipvlan network"),
    limit("internal", Flag, "no connections leave the cluster"),
    row("driver", Text, "`bridge` and `overlay` are the same; `macvlan` and `ipvlan` pin their services to the home node"),
    limit("driver_opts", OPTIONS, "`host_binding_ipv4` is the address of ports that name none; other options that restrict are refused"),
    idle("ipam", Always(&Object(&[
        part("driver", Text), part("options", OPTIONS),
        part("config", List(&Object(&[
            part("subnet", Text), part("ip_range", Text), part("gateway", Text), part("aux_addresses", OPTIONS),
        ]), MergeKey::Field("subnet"))),
    ])), ONLY_LAN),
    limit("enable_ipv4", Kept(&Flag), "`false` is refused"),
    idle("enable_ipv6", Kept(&Flag), "pods have IPv4 addresses"),
    idle("attachable", Flag, ONE_NETWORK),
    idle("labels", PAIRS, ONE_NETWORK),
]);

#[rustfmt::skip]
const VOLUME: AttributeShape = Object(&[
    row("name", Text, "the Docker volume that `--import-volumes` copies; refused while another project's volume has this name"),
    row("external", EXTERNAL, "the claim must exist or be imported, and `down -v` leaves it"),
    row("driver", Text, "`local`; others are refused"),
    limit("driver_opts", OPTIONS, "a bind mount (without `noexec`, `nosuid` and `nodev`), NFS or SMB (`cifs`); others are refused"),
    row("labels", PAIRS, "annotations of the claim"),
]);

#[rustfmt::skip]
const CONTENT: AttributeShape = Object(&[
    part("name", Text), part("file", Path), part("environment", Text), part("content", Text),
    row("external", EXTERNAL, "for the name `x`, uses the key `x` of the namespace's Secret or ConfigMap `x`"),
    idle("labels", PAIRS, "nothing reads them"),
    rejected("driver", Text, PLUGINS),
    rejected("driver_opts", OPTIONS, PLUGINS),
    rejected("template_driver", Text, PLUGINS),
]);
