//! The pod annotation with the options of a container for which Kubernetes has no field.
//!
//! The list is closed and each value is checked, so that no option is dropped silently or reaches the engine as something else.
//!
//! `skein compose` sets these options, which other users rarely need:
//!
//! | Option | Example | Meaning |
//! |---|---|---|
//! | `holdStreams` | `true` | For 60 s after the start, holds all output for the first `attach` with `held=true`. Until then, a container with much output blocks. |
//! | `noApiVariables` | `true` | Omits `KUBERNETES_SERVICE_HOST` and related variables, which change some programs' behaviour. |

mod lan;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::{Map, Value, json};

pub use self::lan::{LanDriver, LanLink, MAX_LAN_LINKS};

/// The annotation: a JSON object of [`EngineOptions`] by container name.
pub const ANNOTATION: &str = "skein.dev/engine";
/// The most entries of one list or map.
const MAX_ENTRIES: usize = 256;
/// The longest host name that engines take.
const MAX_HOSTNAME_BYTES: usize = 63;
/// The prefixes of the labels by which a node knows its containers.
const OWN_LABELS: [&str; 2] = ["skein.dev/", "io.kubernetes."];
/// The security option for a privileged container, for which Kubernetes rejects `allowPrivilegeEscalation: false`.
pub const NO_NEW_PRIVILEGES: &str = "no-new-privileges";
const SECURITY_OPTIONS: [&str; 3] = ["apparmor=unconfined", "label=disable", NO_NEW_PRIVILEGES];
const ULIMITS: &str = "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";

/// What is wrong with the annotation, and where.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EngineError(String);

/// The options of one container. The default asks for nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct EngineOptions {
    /// The size of `/dev/shm`.
    pub shm_size: Option<ByteSize>,
    /// Resource limits by name, such as `nofile`.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Whether the engine's init is its first process.
    pub init: bool,
    /// File systems in memory, by path, with their mount options.
    pub tmpfs: BTreeMap<String, String>,
    /// `USER` or `USER:GROUP`, by name or number.
    pub user: Option<String>,
    /// More groups, by name or number.
    pub group_add: Vec<String>,
    /// Which of AppArmor and SELinux are turned off, and [`NO_NEW_PRIVILEGES`].
    pub security_opt: Vec<String>,
    /// The most processes; -1: any number.
    pub pids_limit: Option<i64>,
    /// How readily the kernel kills it when memory runs out.
    pub oom_score_adj: Option<i64>,
    /// The processors that it may use, such as `0-2,4`.
    pub cpuset: Option<String>,
    /// The limit on memory and swap together; -1: any swap.
    pub memswap_limit: Option<ByteSize>,
    /// Devices of the host, which nobody counts.
    pub devices: Vec<HostDevice>,
    /// Further devices that it may open, such as `c 189:* rmw`.
    pub device_cgroup_rules: Vec<String>,
    /// Where a requested device also appears, by resource name.
    pub device_paths: BTreeMap<String, String>,
    /// Labels of the container.
    pub labels: BTreeMap<String, String>,
    /// Whether the image's HEALTHCHECK stands in for a missing readiness probe.
    pub image_healthcheck: bool,
    /// Whether it goes without the variables `KUBERNETES_*`, by which programs tell that they run in a pod.
    pub no_api_variables: bool,
    /// Whether its streams are kept from its start, for the first client that asks for them.
    pub hold_streams: bool,
    /// The mount paths whose volumes are filled from the image while they are empty.
    pub fill: Vec<String>,
    /// The engine's volumes that are copied into empty volumes, by mount path.
    pub import: BTreeMap<String, String>,
    /// The pod's Secret volume whose values its [references](crate::secret_values) stand for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values_volume: Option<String>,
    /// The path at which it gets the cluster's read-only Docker socket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_socket: Option<String>,
    /// Interfaces of its pod on networks of the machine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lan_links: Vec<LanLink>,
    /// Whether its pod has only a loopback interface, and no address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_network: bool,
    /// Whether it has an IPC namespace of its own instead of its pod's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub private_ipc: bool,
    /// Its pod's host name. Unlike the pod's `hostname`, it can have dots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// How much of its output is kept; `None`: [`LogRetention::DEFAULT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogRetention>,
    /// Who owns the files of a Secret or a ConfigMap, by mount path. Other such files belong to root.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub file_owners: BTreeMap<String, FileOwner>,
}

/// How much of a container's output is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct LogRetention {
    /// The size at which a file is rotated.
    pub max_size: ByteSize,
    /// The number of files; 0: no log is kept.
    pub max_files: u32,
}

impl LogRetention {
    /// Three files of 10 MB.
    pub const DEFAULT: Self = LogRetention { max_size: ByteSize(10_000_000), max_files: 3 };
}

impl Default for LogRetention {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The user and the group of a file, as a container sees them. The default is root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FileOwner {
    /// The user.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

/// A resource limit; -1: none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    /// The limit at the start.
    pub soft: i64,
    /// How far a process may raise it.
    pub hard: i64,
}

/// A device of the host, by its path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostDevice {
    /// Where it is on the host.
    pub host: String,
    /// Where it appears; `None`: at the same path.
    pub container: Option<String>,
    /// Some of `r`, `w` and `m`; `None`: all.
    pub permissions: Option<String>,
}

/// Bytes, written as a number or as Docker does: `256m`, `1.5gb`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ByteSize(pub i64);

impl ByteSize {
    fn parse(text: &str) -> Option<ByteSize> {
        let text = text.to_ascii_lowercase();
        let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
        let shift = match unit {
            "" | "b" => 0,
            "k" | "kb" | "ki" | "kib" => 10,
            "m" | "mb" | "mi" | "mib" => 20,
            "g" | "gb" | "gi" | "gib" => 30,
            "t" | "tb" | "ti" | "tib" => 40,
            _ => return None,
        };
        let bytes = number.trim().parse::<f64>().ok()? * (1_u64 << shift) as f64;
        (bytes.abs() < i64::MAX as f64).then_some(ByteSize(bytes as i64))
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(from)?;
        let size = value.as_i64().map(ByteSize).or_else(|| ByteSize::parse(value.as_str()?));
        size.ok_or_else(|| de::Error::custom(format!("{value} is no size; write bytes, or text such as \"256m\"")))
    }
}

/// Reads the annotation.
///
/// # Errors
/// The first mistake, with its container and field.
pub fn parse(text: &str) -> Result<BTreeMap<String, EngineOptions>, EngineError> {
    let all: BTreeMap<String, Map<String, Value>> = serde_json::from_str(text).map_err(|error| {
        EngineError(format!("{error}; write JSON such as {}", r#"{"CONTAINER": {"shmSize": "256m"}}"#))
    })?;
    let mut read = BTreeMap::new();
    for (container, fields) in all {
        // One at a time, so that an error names its field.
        for (field, value) in &fields {
            let entries = value.as_array().map(Vec::len).or(value.as_object().map(Map::len));
            let fault = match serde_json::from_value::<EngineOptions>(json!({field.as_str(): value})) {
                _ if entries > Some(MAX_ENTRIES) => Some(format!("must have at most {MAX_ENTRIES} entries")),
                Ok(options) => options.fault(),
                Err(error) => Some(error.to_string()),
            };
            if let Some(reason) = fault {
                return Err(EngineError(format!("{container}.{field}: {reason}")));
            }
        }
        let options: EngineOptions = serde_json::from_value(Value::Object(fields))
            .map_err(|error| EngineError(format!("{container}: {error}")))?;
        read.insert(container, options);
    }
    Ok(read)
}

impl EngineOptions {
    /// The first rule that a value breaks.
    fn fault(&self) -> Option<String> {
        if let Some(name) =
            self.ulimits.keys().find(|name| !ULIMITS.split(' ').any(|existing| existing == name.as_str()))
        {
            return Some(format!("there is no limit {name:?}; there are: {ULIMITS}"));
        }
        let of_devices = self.devices.iter().flat_map(|device| device.container.iter().chain([&device.host]));
        let of_maps = self.tmpfs.keys().chain(self.device_paths.values()).chain(self.import.keys());
        let mut paths =
            of_devices.chain(of_maps).chain(&self.fill).chain(&self.cluster_socket).chain(self.file_owners.keys());
        if let Some(path) = paths.find(|path| !is_path(path)) {
            return Some(format!("{path:?} must be an absolute path without \"..\""));
        }
        if let Some(reason) = self.lan_links.iter().find_map(LanLink::fault) {
            return Some(reason);
        }
        let is_in_order = |limit: &Ulimit| limit.hard == -1 || (0..=limit.hard).contains(&limit.soft);
        let is_user = |user: &String| user.splitn(2, ':').all(is_name);
        let is_reserved = |name: &String| name.is_empty() || OWN_LABELS.iter().any(|own| name.starts_with(own));
        let rules = [
            (self.shm_size.is_none_or(|size| size.0 > 0), "must be greater than 0"),
            (self.memswap_limit.is_none_or(|size| size.0 > 0 || size.0 == -1), "must be greater than 0, or -1"),
            (self.log.is_none_or(|log| log.max_size.0 > 0), "maxSize must be greater than 0"),
            (self.ulimits.values().all(is_in_order), "soft must be between 0 and hard, unless hard is -1"),
            (self.user.iter().all(is_user), "must be USER or USER:GROUP, by name or number"),
            (self.group_add.iter().all(|group| is_name(group)), "must be names or numbers of groups"),
            (
                self.security_opt.iter().all(|option| SECURITY_OPTIONS.contains(&option.as_str())),
                "only apparmor=unconfined, label=disable and no-new-privileges are supported; see also the container's securityContext",
            ),
            (self.hostname.as_deref().is_none_or(is_hostname), "must be a host name of at most 63 characters"),
            (self.pids_limit.is_none_or(|limit| limit >= -1), "must be a number of processes, or -1"),
            (self.oom_score_adj.is_none_or(|score| (-1000..=1000).contains(&score)), "must be between -1000 and 1000"),
            (self.cpuset.as_deref().is_none_or(is_cpuset), "must list CPUs, such as \"0-2,4\""),
            (
                self.devices.iter().all(|device| device.permissions.as_deref().is_none_or(is_permissions)),
                "permissions must be some of the letters r, w and m",
            ),
            (self.device_cgroup_rules.iter().all(|rule| is_rule(rule)), "must be rules such as \"c 189:* rmw\""),
            (
                !self.labels.keys().any(is_reserved),
                "a name must not be empty, or begin with skein.dev/ or io.kubernetes.",
            ),
            (self.import.values().all(|volume| is_name(volume)), "must be names of Docker's volumes"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, reason)| reason.to_owned())
    }
}

fn is_path(text: &str) -> bool {
    text.len() > 1 && text.starts_with('/') && !text.contains('\0') && text.split('/').all(|part| part != "..")
}

/// Whether it can name a user, a group or a volume.
fn is_name(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.starts_with(is_plain) && text.chars().all(|c| is_plain(c) || c == '.' || c == '-')
}

/// Whether it can be [`EngineOptions::hostname`].
pub fn is_hostname(text: &str) -> bool {
    text.len() <= MAX_HOSTNAME_BYTES && is_name(text)
}

fn is_cpuset(text: &str) -> bool {
    text.split(',').all(|range| range.splitn(2, '-').all(|number| number.parse::<u16>().is_ok()))
}

fn is_permissions(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.chars().all(|letter| "rwm".contains(letter))
}

fn is_rule(text: &str) -> bool {
    let is_number = |number: &str| number == "*" || number.parse::<u32>().is_ok();
    match text.split(' ').collect::<Vec<_>>().as_slice() {
        ["a" | "b" | "c", numbers, permissions] => {
            numbers.split_once(':').is_some_and(|(major, minor)| is_number(major) && is_number(minor))
                && is_permissions(permissions)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    fn from_fields(fields: &Value) -> Result<EngineOptions, EngineError> {
        parse(&json!({"db": fields}).to_string()).map(|mut all| all.remove("db").unwrap())
    }

    #[test]
    fn sizes_are_read_as_docker_reads_them() {
        for (size, bytes) in [(json!(7), 7), (json!("256m"), 256 << 20), (json!("1.5GB"), 3 << 29), (json!("-1"), -1)] {
            assert_eq!(from_fields(&json!({"memswapLimit": size})).unwrap().memswap_limit, Some(ByteSize(bytes)));
        }
    }

    #[test]
    fn what_was_read_can_be_written_and_read_again() {
        let options = from_fields(&json!({
            "shmSize": "1g", "ulimits": {"memlock": {"soft": -1, "hard": -1}}, "user": "www-data:33", "cpuset": "0-2,4",
            "devices": [{"host": "/dev/ttyS0"}], "deviceCgroupRules": ["c 189:* rmw"], "import": {"/data": "shop_data"},
        }))
        .unwrap();
        assert_eq!(from_fields(&json!(options)), Ok(options));
    }

    #[test]
    fn a_mistake_is_named_with_its_container_and_field() {
        for (field, value, words) in [
            ("shm", json!(1), "unknown field"),
            ("shmSize", json!("much"), "is no size"),
            ("shmSize", json!(0), "greater than 0"),
            ("ulimits", json!({"files": {"soft": 1, "hard": 1}}), "there is no limit \"files\""),
            ("ulimits", json!({"nofile": {"soft": 2, "hard": 1}}), "between 0 and hard"),
            ("user", json!("a:b:c"), "USER:GROUP"),
            ("securityOpt", json!(["systempaths=unconfined"]), "only apparmor"),
            ("tmpfs", json!({"run": ""}), "absolute path"),
            ("log", json!({"maxSize": 0}), "greater than 0"),
            ("fileOwners", json!({"key": {"uid": 1}}), "absolute path"),
            ("deviceCgroupRules", json!(["c 189 rmw"]), "rules such as"),
            ("labels", json!({"skein.dev/uid": "other"}), "skein.dev/"),
            ("import", json!({"/data": "../containers"}), "Docker's volumes"),
            ("clusterSocket", json!("docker.sock"), "absolute path"),
            ("lanLinks", json!([{"parent": "a/b", "address": "10.0.0.2", "prefix": 24}]), "no name of an interface"),
            ("lanLinks", json!([{"parent": "eth0", "address": "10.0.0.2", "prefix": 33}]), "from 1 to 30"),
            ("lanLinks", json!([{"parent": "eth0", "address": "10.0.0.255", "prefix": 24}]), "no address of a host"),
            ("fill", json!(vec!["/a"; MAX_ENTRIES + 1]), "at most 256"),
        ] {
            let error = from_fields(&json!({field: value})).unwrap_err().to_string();
            assert!(error.starts_with(&format!("db.{field}: ")) && error.contains(words), "{error}");
        }
        assert!(parse("shmSize: 1g").unwrap_err().to_string().contains("write JSON such as"));
    }

    proptest! {
        #[test]
        fn any_text_is_a_size_or_none(text in "\\PC{0,12}") {
            prop_assert!(ByteSize::parse(&text).is_none() || text.contains(|c: char| c.is_ascii_digit()));
        }
    }
}
