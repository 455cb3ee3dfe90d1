//! skein's own ways to the host: engine options, and the devices and shares that need no plugin.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_values::devices::is_device;
use skein_values::engine::{self, EngineOptions};

use super::pod::Pod;
use super::words::{joined, named, quoted, violation};
use super::{SecurityLevel, SecurityStandard, SecurityViolation};

/// The resource limits that, when raised, let a process starve the host's own.
const PRIORITY_LIMITS: [&str; 2] = ["nice", "rtprio"];

pub(super) fn violations(
    pod: &Pod,
    standard: SecurityStandard,
    devices: &BTreeSet<String>,
) -> impl Iterator<Item = SecurityViolation> {
    [
        violation("engine options", engine_options(pod, standard.level)),
        violation("devices", ungranted(pod, devices)),
        violation("mount options", mount_options(pod)),
    ]
    .into_iter()
    .flatten()
}

/// The host mounts a share as root, with whatever options it is given.
fn mount_options(pod: &Pod) -> Option<String> {
    let has_options = |volume: &&BTreeMap<String, Value>| {
        let attributes = volume.get("csi").and_then(|csi| csi["volumeAttributes"].as_object());
        attributes.is_some_and(|all| all.keys().any(|name| name.eq_ignore_ascii_case("mountOptions")))
    };
    let names: Vec<&str> =
        pod.spec.volumes.iter().filter(has_options).filter_map(|volume| volume.get("name")?.as_str()).collect();
    Some(format!("{} must not set mountOptions; a PersistentVolume may", named("volume", &names)?))
}

fn engine_options(pod: &Pod, level: SecurityLevel) -> Option<String> {
    let all = match engine::parse(pod.metadata.annotations.get(engine::ANNOTATION)?) {
        Ok(all) => all,
        Err(error) => return Some(error.to_string()),
    };
    let complaint = |(container, options): (&String, &EngineOptions)| {
        let names = joined(forbidden(options, level).map(|name| Some(name.to_owned())), ", ")?;
        Some(format!("container \"{container}\" must not set {names} in {}", engine::ANNOTATION))
    };
    joined(all.iter().map(complaint), "; ")
}

fn forbidden(options: &EngineOptions, level: SecurityLevel) -> impl Iterator<Item = &'static str> {
    // Every field is named, so that a new option does not compile before somebody has judged it.
    let EngineOptions {
        devices,
        device_cgroup_rules,
        security_opt,
        import,
        oom_score_adj,
        ulimits,
        user,
        tmpfs,
        lan_links,
        // It only reads, and in a namespace with users only that namespace.
        cluster_socket: _,
        // A pod may read its namespace's Secrets anyway, and no field that is judged here takes a reference.
        values_volume: _,
        shm_size: _,
        init: _,
        group_add: _,
        pids_limit: _,
        cpuset: _,
        memswap_limit: _,
        device_paths: _,
        labels: _,
        image_healthcheck: _,
        no_api_variables: _,
        hold_streams: _,
        fill: _,
        no_network: _,
        private_ipc: _,
        hostname: _,
        log: _,
        file_owners: _,
    } = options;
    let all = [
        ("devices", !devices.is_empty()),
        ("deviceCgroupRules", !device_cgroup_rules.is_empty()),
        ("securityOpt", security_opt.iter().any(|option| option != engine::NO_NEW_PRIVILEGES)),
        ("import", !import.is_empty()),
        ("lanLinks", !lan_links.is_empty()),
        ("a negative oomScoreAdj", oom_score_adj.is_some_and(|score| score < 0)),
        ("the ulimits nice and rtprio", PRIORITY_LIMITS.iter().any(|name| ulimits.contains_key(*name))),
        ("a tmpfs with bind", tmpfs.values().any(|options| options.contains("bind"))),
        ("user", level == SecurityLevel::Restricted && user.is_some()),
    ];
    all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))
}

/// In Kubernetes an administrator installs a plugin before any pod gets a device. Here nodes offer theirs unasked.
fn ungranted(pod: &Pod, granted: &BTreeSet<String>) -> Option<String> {
    let requested = pod
        .containers()
        .flat_map(|container| container.resources.requests.keys().chain(container.resources.limits.keys()));
    let names: BTreeSet<&String> = requested.filter(|name| is_device(name) && !granted.contains(*name)).collect();
    let first = names.first()?;
    Some(format!("{} must be granted by a ResourceQuota of the namespace, as by requests.{first}=1", quoted(&names)))
}
