//! Converts a pod's typed spec into the runtime's container spec.

use skein_model::devices::DeviceGrant;
use skein_model::objects::pod::{Container, ContainerPort, PodSpec};
use skein_model::runtime::{
    ContainerExtras, ContainerRef, ContainerSpec, FreezerCgroup, ListenPort, TerminationMessage,
};
use skein_values::engine::ByteSize;

use super::environment::{PodFields, environment, expand};
use super::security::security;
use super::volumes::mounts;

/// Which container to create.
pub(super) struct SpecInput<'a> {
    pub(super) id: ContainerRef,
    pub(super) slot: &'a str,
    /// The placement's write; empty for a pod without an owner.
    pub(super) write: &'a str,
    pub(super) container: &'a Container,
    pub(super) network_of: Option<ContainerRef>,
    /// Whose processes it sees.
    pub(super) pid_of: Option<ContainerRef>,
    /// Whether it holds the pod's network, and so publishes the ports of all its containers.
    pub(super) holds_network: bool,
    /// Whether its node has a pod network, and so the cluster's DNS.
    pub(super) has_names: bool,
    /// The devices that were chosen for it.
    pub(super) grants: Vec<DeviceGrant>,
    /// Whether its pod is frozen when its lease ends.
    pub(super) lease_freezes: bool,
    /// Whether it is neither an init container nor an ephemeral one.
    pub(super) is_main: bool,
}

/// The PriorityClass of pods that a node cannot do without.
const NODE_CRITICAL: &str = "system-node-critical";

/// The spec of one attempt.
///
/// # Errors
/// A readable message, if an environment variable refers to something that does not exist.
pub(super) fn container_spec(wish: SpecInput<'_>, pod: &PodFields<'_>) -> Result<ContainerSpec, String> {
    let container = wish.container;
    let env = environment(container, pod)?;
    let expanded = |strings: &[String]| strings.iter().map(|text| expand(text, &env)).collect();
    let limit = |name: &str| container.resources.limits.get(name).copied();
    // Other pods have theirs from the sandbox.
    let has_own_dns = pod.template.spec.host_network && wish.has_names && wish.network_of.is_none();
    let mut engine = container.engine.as_deref().cloned().unwrap_or_default();
    engine.no_network = pod.template.spec.has_no_network();
    let memory_limit_bytes = limit("memory").map(|memory| memory.units());
    if pod.template.has_docker_defaults && engine.memswap_limit.is_none() {
        engine.memswap_limit = memory_limit_bytes.and_then(default_memswap_limit);
    }
    // Whoever makes a namespace sets its kernel settings. Those that are not the network's are the IPC namespace's.
    let mut sysctls = pod.template.spec.sysctls();
    sysctls.retain(|name, _| wish.network_of.is_none() || (engine.private_ipc && !name.starts_with("net.")));
    let extras = ContainerExtras {
        engine,
        stop_signal: container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone()),
        sysctls,
        devices: wish.grants,
        oom_score_adj: Some(oom_score_adj(container, pod)),
        freezing: freezing(pod, wish.lease_freezes),
        retention: pod.template.retention.clone(),
        is_retained: wish.is_main && pod.template.retention.is_some(),
        termination: (!container.termination_message_path.is_empty()).then(|| TerminationMessage {
            path: format!("/{}", container.termination_message_path.trim_start_matches('/')),
            falls_back_to_log: container.termination_message_policy == "FallbackToLogsOnError",
        }),
    };
    Ok(ContainerSpec {
        namespace: pod.namespace.to_owned(),
        pod: pod.name.to_owned(),
        slot: wish.slot.to_owned(),
        write: wish.write.to_owned(),
        image: container.image.clone(),
        command: expanded(&container.command),
        args: expanded(&container.args),
        working_dir: container.working_dir.clone(),
        ports: ports(&pod.template.spec, container, wish.holds_network),
        cpu_limit_millis: limit("cpu").map(|cpu| cpu.millis()),
        cpu_request_millis: container.request("cpu").map(|cpu| cpu.millis()),
        memory_limit_bytes,
        network_of: wish.network_of,
        pid_of: wish.pid_of,
        host_network: pod.template.spec.host_network,
        tty: container.tty,
        stdin: container.stdin,
        stdin_once: container.stdin_once,
        hostname: pod.template.spec.engine_hostname().unwrap_or(&pod.template.spec.hostname).to_owned(),
        host_aliases: host_aliases(&pod.template.spec),
        dns: has_own_dns.then(|| pod.template.spec.dns(pod.namespace)),
        security: security(container, &pod.template.spec, pod.name)?,
        mounts: mounts(container, &pod.template.spec, pod.sources, &env)?,
        id: wish.id,
        extras,
        env,
    })
}

/// Docker allows as much swap as memory.
fn default_memswap_limit(memory_limit_bytes: u64) -> Option<ByteSize> {
    let bytes = i64::try_from(memory_limit_bytes).ok()?.checked_mul(2)?;
    (bytes > 0).then_some(ByteSize(bytes))
}

/// Set if the pod's lease freezes it, or one of its volumes is mounted under replica fencing.
fn freezing(pod: &PodFields<'_>, is_leased: bool) -> Option<FreezerCgroup> {
    let mounts: Vec<_> = pod.sources.replica_fences().map(|fence| fence.mount.clone()).collect();
    let cpu_request_millis = pod.template.needs.cpu_millis;
    (is_leased || !mounts.is_empty()).then_some(FreezerCgroup { mounts, is_leased, cpu_request_millis })
}

/// As the kubelet sets it: when memory runs out, pods that requested nothing go first, and those of the class `Guaranteed` last.
fn oom_score_adj(container: &Container, pod: &PodFields<'_>) -> i64 {
    const GUARANTEED: i64 = -997;
    const BEST_EFFORT: i64 = 1000;
    let is_guaranteed = |container: &Container| {
        ["cpu", "memory"].into_iter().all(|name| {
            let limit = container.resources.limits.get(name).map(|limit| limit.millis());
            limit.is_some() && container.request(name).map(|request| request.millis()) == limit
        })
    };
    if pod.template.has_docker_defaults {
        return 0;
    }
    if pod.template.needs.is_best_effort() {
        return BEST_EFFORT;
    }
    if pod.template.spec.all_containers().all(is_guaranteed) || pod.template.needs.priority_class == NODE_CRITICAL {
        return GUARANTEED;
    }
    let requested = container.request("memory").map_or(0, |memory| memory.units());
    let share = requested.saturating_mul(1000) / pod.capacity.memory_bytes.max(1);
    (BEST_EFFORT - share.min(1000).cast_signed()).clamp(BEST_EFFORT + GUARANTEED, BEST_EFFORT - 1)
}

/// One line of `/etc/hosts` for each alias, with tabs between its names as the kubelet writes it.
pub(super) fn host_aliases(spec: &PodSpec) -> Vec<(String, String)> {
    let named = spec.host_aliases.iter().filter(|alias| !alias.hostnames.is_empty());
    named.map(|alias| (alias.hostnames.join("\t"), alias.ip.clone())).collect()
}

/// An engine publishes ports of a network where it is made: with the container that the others join.
fn ports(spec: &PodSpec, container: &Container, holds_network: bool) -> Vec<ListenPort> {
    let port = |port: &ContainerPort, publish: bool| ListenPort {
        container_port: port.container_port,
        host_port: Some(port.host_port).filter(|port| *port > 0 && publish),
        host_ip: Some(port.host_ip.clone()).filter(|ip| !ip.is_empty()),
        protocol: port.protocol().to_owned(),
    };
    let own = container.ports.iter().map(|own| port(own, holds_network));
    let sidecars = spec.init_containers.iter().filter(|init| init.is_sidecar());
    let others = sidecars.chain(&spec.containers).filter(|other| holds_network && other.name != container.name);
    let published = others.flat_map(|other| &other.ports).filter(|port| port.host_port > 0);
    own.chain(published.map(|other| port(other, true))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;
    use skein_model::objects::pod::PodTemplateSpec;

    #[test]
    fn the_first_container_publishes_the_ports_of_all() {
        let pod = PodTemplateSpec::from_template(&json!({"spec": {"containers": [
            {"name": "a", "ports": [{"containerPort": 80}]},
            {"name": "b", "ports": [{"containerPort": 81, "hostPort": 8081}, {"containerPort": 82}]},
        ]}}))
        .unwrap();
        let ports_of = |n: usize, holds| -> Vec<(u16, Option<u16>)> {
            let all = ports(&pod.spec, &pod.spec.containers[n], holds);
            all.iter().map(|port| (port.container_port, port.host_port)).collect()
        };
        assert_eq!(ports_of(0, true), [(80, None), (81, Some(8081))]);
        assert_eq!(ports_of(1, false), [(81, None), (82, None)]);
    }
}
