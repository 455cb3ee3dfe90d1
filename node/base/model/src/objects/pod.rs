//! The typed pod spec that the agent runs. `skein-kube` validates client writes, and the scheduler parses the same JSON separately.
//!
//! Types are strict, but `null` counts as absent and unknown fields are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use skein_values::engine::EngineOptions;
pub use skein_values::start_after::{StartCondition, StartDependency};

use self::host_path_policy::HostPathPolicy;
use super::account::DEFAULT_ACCOUNT;
use super::needs::PodNeeds;
use super::quantity::UnsignedQuantity;

mod annotated;
pub mod dns;
pub mod host_path_policy;
pub mod lifecycle;
mod named;
mod probe;
pub mod readiness;
pub mod security;
pub mod volume;

use super::source_name::SourceName;
use dns::DnsConfig;
use lifecycle::Lifecycle;
use readiness::ReadinessGate;
use security::{HostAlias, PodSecurityContext, SecurityContext};
use volume::{PodVolume, VolumeMount};

pub use probe::{ExecAction, HttpGetAction, HttpHeader, PortRef, Probe, TcpSocketAction};

/// An unparsable spec, with a human-readable reason. Only a merge of concurrent edits can produce one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the pod's spec cannot be read: {0}; edit the workload to fix it")]
pub struct PodSpecError(pub String);

/// A workload's `spec.template`, or a standalone pod.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodTemplateSpec {
    /// Labels and annotations.
    #[serde(deserialize_with = "or_default")]
    pub metadata: PodMetadata,
    #[serde(deserialize_with = "or_default")]
    pub spec: PodSpec,
    /// Its scheduling requirements, as the scheduler parses them.
    #[serde(skip)]
    pub needs: PodNeeds,
    /// The ConfigMaps and Secrets that it names.
    #[serde(skip)]
    pub sources: BTreeSet<SourceName>,
    /// The workloads that it starts after.
    #[serde(skip)]
    pub start_after: Vec<StartDependency>,
    /// The servers that the cluster's DNS asks for it; none: its node's.
    #[serde(skip)]
    pub upstreams: Vec<IpAddr>,
    /// Who creates its missing host paths. Its node fills this in.
    #[serde(skip)]
    pub host_paths: HostPathPolicy,
    /// Set for a Compose service, whose containers outlast the pod. Its node fills this in.
    #[serde(skip)]
    pub retention: Option<crate::retained::RetentionKey>,
    /// Whether it competes for memory and disk space as under Docker: it may swap, has a neutral OOM score, and is not evicted from a node
    /// under pressure. That holds for Compose's pods, except in a user's namespace. Its node fills this in.
    #[serde(skip)]
    pub has_docker_defaults: bool,
    /// See [`super::job::JobSpec::max_restarts`]. Its node fills this in.
    #[serde(skip)]
    pub max_restarts: Option<u32>,
}

impl PodTemplateSpec {
    /// Whether `skein compose` made it.
    pub fn is_from_compose(&self) -> bool {
        self.metadata.labels.contains_key("compose.skein.dev/project")
    }

    /// The interfaces that its containers ask for on networks of the machine.
    pub fn lan_links(&self) -> impl Iterator<Item = &skein_values::engine::LanLink> {
        let containers = self.spec.init_containers.iter().chain(&self.spec.containers);
        containers.filter_map(|container| container.engine.as_ref()).flat_map(|options| &options.lan_links)
    }

    /// Parses a template or a whole pod.
    ///
    /// # Errors
    /// When a field has the wrong type or there is no container.
    pub fn from_template(template: &Value) -> Result<Self, PodSpecError> {
        let mut read = PodTemplateSpec::deserialize(template).map_err(|error| PodSpecError(error.to_string()))?;
        read.needs = template.get("spec").map(PodNeeds::from_spec).unwrap_or_default();
        read.needs.set_written(skein_values::pod_data::written_by(template));
        read.needs.needs_containers = read.metadata.annotations.contains_key(super::admitted::LEVEL_ANNOTATION);
        annotated::read(&mut read)?;
        read.sources = named::sources(&read.spec);
        match read.spec.containers.as_slice() {
            [] => Err(PodSpecError("it has no containers".into())),
            _ => Ok(read),
        }
    }

    /// Returns the template with the labels and annotations of one pod.
    #[must_use]
    pub fn with(mut self, labels: BTreeMap<String, String>, annotations: BTreeMap<String, String>) -> Self {
        self.metadata.labels = labels;
        self.metadata.annotations = annotations;
        self
    }
}

/// The part of a pod's metadata that its containers can see.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodMetadata {
    #[serde(deserialize_with = "or_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    pub annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodSpec {
    /// Init containers, which run to completion in order before the others, and sidecars, which keep running.
    #[serde(deserialize_with = "or_default")]
    pub init_containers: Vec<Container>,
    #[serde(deserialize_with = "or_default")]
    pub volumes: Vec<PodVolume>,
    /// Its containers; they share a network.
    #[serde(deserialize_with = "or_default")]
    pub containers: Vec<Container>,
    #[serde(deserialize_with = "or_default")]
    pub restart_policy: RestartPolicy,
    /// Extra conditions required for readiness.
    #[serde(deserialize_with = "or_default")]
    pub readiness_gates: Vec<ReadinessGate>,
    /// Whether it uses the host's network.
    #[serde(deserialize_with = "or_default")]
    pub host_network: bool,
    /// How long it may be active at most, in seconds; then it has failed.
    pub active_deadline_seconds: Option<u32>,
    /// Whether it sees the host's processes.
    #[serde(rename = "hostPID", deserialize_with = "or_default")]
    pub host_pid: bool,
    /// Whether its containers see each other's processes.
    #[serde(deserialize_with = "or_default")]
    pub share_process_namespace: bool,
    /// Whether it shares the host's IPC namespace.
    #[serde(rename = "hostIPC", deserialize_with = "or_default")]
    pub host_ipc: bool,
    /// Its hostname; empty: the pod name.
    #[serde(deserialize_with = "or_default")]
    pub hostname: String,
    /// The headless Service that is its subdomain; empty: none.
    #[serde(deserialize_with = "or_default")]
    pub subdomain: String,
    /// Whether its hostname is the FQDN.
    #[serde(rename = "setHostnameAsFQDN", deserialize_with = "or_default")]
    pub hostname_as_fqdn: bool,
    /// The DNS policy; empty: `ClusterFirst`.
    #[serde(deserialize_with = "or_default")]
    pub dns_policy: String,
    /// Additional DNS settings.
    #[serde(deserialize_with = "or_default")]
    pub dns_config: DnsConfig,
    /// Lines of its file `/etc/hosts`.
    #[serde(deserialize_with = "or_default")]
    pub host_aliases: Vec<HostAlias>,
    /// Secrets with registry credentials.
    #[serde(deserialize_with = "or_default")]
    pub image_pull_secrets: Vec<ObjectRef>,
    /// The pod-level security context.
    pub security_context: Option<PodSecurityContext>,
    /// The termination grace period; `None`: Kubernetes' 30 seconds.
    pub termination_grace_period_seconds: Option<u32>,
    /// Its service account; empty: `default`.
    #[serde(deserialize_with = "or_default")]
    pub service_account_name: String,
    /// Whether Services are injected as environment variables; true by default.
    pub enable_service_links: Option<bool>,
}

impl PodSpec {
    /// How long to wait between asking a container to end and killing it, in seconds.
    pub fn grace_seconds(&self) -> u32 {
        self.termination_grace_period_seconds.unwrap_or(30)
    }

    /// The init containers, then the others.
    pub fn all_containers(&self) -> impl Iterator<Item = &Container> {
        self.init_containers.iter().chain(&self.containers)
    }

    /// Whether it has only a loopback interface. Its containers share one network, so the option of one holds for all.
    pub fn has_no_network(&self) -> bool {
        self.all_containers().any(|container| container.engine.as_ref().is_some_and(|options| options.no_network))
    }

    /// A container of either kind by its name.
    pub fn container(&self, name: &str) -> Option<&Container> {
        self.all_containers().find(|container| container.name == name)
    }

    /// The names of its image pull secrets.
    pub fn pull_secrets(&self) -> Vec<String> {
        self.image_pull_secrets.iter().map(|of| of.name.clone()).filter(|name| !name.is_empty()).collect()
    }

    /// Its kernel settings, by name.
    pub fn sysctls(&self) -> BTreeMap<String, String> {
        let all = self.security_context.iter().flat_map(|context| &context.sysctls);
        all.map(|sysctl| (sysctl.name.clone(), sysctl.value.clone())).collect()
    }

    /// The name of its account.
    pub fn account(&self) -> &str {
        if self.service_account_name.is_empty() { DEFAULT_ACCOUNT } else { &self.service_account_name }
    }

    /// The volumes that a container mounts, each once; kubelets leave the others alone too.
    pub fn mounted_volumes(&self) -> impl Iterator<Item = &PodVolume> {
        let is_mounted = |volume: &&PodVolume| {
            let mounts = self.all_containers().flat_map(|container| &container.volume_mounts);
            mounts.into_iter().any(|mount| mount.name == volume.name)
        };
        self.volumes.iter().filter(is_mounted)
    }
}

impl Default for PodSpec {
    fn default() -> Self {
        PodSpec {
            init_containers: Vec::new(),
            volumes: Vec::new(),
            containers: Vec::new(),
            restart_policy: RestartPolicy::Always,
            readiness_gates: Vec::new(),
            host_network: false,
            active_deadline_seconds: None,
            host_pid: false,
            host_ipc: false,
            share_process_namespace: false,
            hostname: String::new(),
            subdomain: String::new(),
            hostname_as_fqdn: false,
            dns_policy: String::new(),
            dns_config: DnsConfig::default(),
            host_aliases: Vec::new(),
            image_pull_secrets: Vec::new(),
            security_context: None,
            termination_grace_period_seconds: None,
            service_account_name: String::new(),
            enable_service_links: None,
        }
    }
}

/// The restart policy for exited containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub enum RestartPolicy {
    /// Start it again.
    #[default]
    Always,
    /// Restart it unless it succeeded.
    OnFailure,
    /// Leave it.
    Never,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    /// Its name in the pod.
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    #[serde(deserialize_with = "or_default")]
    pub image: String,
    /// When to pull; empty: `Always` for the tag `latest`, else `IfNotPresent`.
    #[serde(deserialize_with = "or_default")]
    pub image_pull_policy: String,
    /// `Always` makes an init container a sidecar; empty: the pod's policy holds.
    #[serde(deserialize_with = "or_default")]
    pub restart_policy: String,
    /// Replaces the image's entry point.
    #[serde(deserialize_with = "or_default")]
    pub command: Vec<String>,
    /// Replaces the image's arguments.
    #[serde(deserialize_with = "or_default")]
    pub args: Vec<String>,
    /// The working directory.
    #[serde(deserialize_with = "or_default")]
    pub working_dir: String,
    /// Ports it listens on.
    #[serde(deserialize_with = "or_default")]
    pub ports: Vec<ContainerPort>,
    /// Environment.
    #[serde(deserialize_with = "or_default")]
    pub env: Vec<EnvVar>,
    /// Objects whose keys become variables; [`Container::env`] takes precedence.
    #[serde(deserialize_with = "or_default")]
    pub env_from: Vec<EnvFromSource>,
    #[serde(deserialize_with = "or_default")]
    pub volume_mounts: Vec<VolumeMount>,
    /// Requests and limits.
    #[serde(deserialize_with = "or_default")]
    pub resources: ResourceRequirements,
    /// Whether it is ready to serve.
    pub readiness_probe: Option<Probe>,
    /// Whether it should be restarted.
    pub liveness_probe: Option<Probe>,
    /// Whether it has started up; the other probes wait for that.
    pub startup_probe: Option<Probe>,
    /// The post-start and pre-stop hooks.
    pub lifecycle: Option<Lifecycle>,
    pub security_context: Option<SecurityContext>,
    /// Whether it gets a terminal.
    #[serde(deserialize_with = "or_default")]
    pub tty: bool,
    /// Whether its standard input stays open.
    #[serde(deserialize_with = "or_default")]
    pub stdin: bool,
    /// Whether its standard input ends with that of the first client that was attached to it.
    #[serde(deserialize_with = "or_default")]
    pub stdin_once: bool,
    /// The file in which it may say why it ended.
    #[serde(deserialize_with = "or_default")]
    pub termination_message_path: String,
    /// `File` or `FallbackToLogsOnError`.
    #[serde(deserialize_with = "or_default")]
    pub termination_message_policy: String,
    /// Its options from the pod's annotation.
    #[serde(skip)]
    pub engine: Option<Arc<EngineOptions>>,
}

impl Container {
    /// Whether this init container is a sidecar.
    pub fn is_sidecar(&self) -> bool {
        self.restart_policy == "Always"
    }

    /// The devices that it asks for: how many, by resource name.
    pub fn devices(&self) -> BTreeMap<&str, u64> {
        let all = self.resources.limits.iter().chain(&self.resources.requests);
        let requests = all.filter(|(name, amount)| crate::devices::is_device(name) && amount.units() > 0);
        requests.map(|(name, amount)| (name.as_str(), amount.units())).collect()
    }

    /// A request by resource name, defaulting to the limit.
    pub fn request(&self, resource: &str) -> Option<UnsignedQuantity> {
        self.resources.requests.get(resource).or_else(|| self.resources.limits.get(resource)).copied()
    }
}

/// A container that is added to a pod while it runs.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct EphemeralContainer {
    /// The container spec.
    pub container: Container,
    /// The container whose process namespace it shares; empty: none.
    pub target: String,
}

impl EphemeralContainer {
    /// Parses an ephemeral container; `None` if invalid.
    pub fn from_json(json: &Value) -> Option<Self> {
        let container = Container::deserialize(json).ok()?;
        let target = json.get("targetContainerName").and_then(Value::as_str).unwrap_or_default();
        Some(EphemeralContainer { container, target: target.to_owned() })
    }

    /// The ConfigMaps and Secrets that its variables name.
    pub fn sources(&self) -> BTreeSet<SourceName> {
        named::from_container(&self.container)
    }
}

/// A port that a container listens on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerPort {
    /// A name that probes may use.
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    /// The port inside.
    #[serde(deserialize_with = "or_default")]
    pub container_port: u16,
    /// The port of the host; 0: none.
    #[serde(deserialize_with = "or_default")]
    pub host_port: u16,
    /// The host's address; empty: all.
    #[serde(rename = "hostIP", deserialize_with = "or_default")]
    pub host_ip: String,
    /// `TCP`, `UDP` or `SCTP`; empty: `TCP`.
    #[serde(deserialize_with = "or_default")]
    pub protocol: String,
}

impl ContainerPort {
    /// The protocol, with its default.
    pub fn protocol(&self) -> &str {
        if self.protocol.is_empty() { "TCP" } else { &self.protocol }
    }
}

/// One variable of the environment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EnvVar {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    /// Its value; `$(NAME)` is expanded.
    #[serde(deserialize_with = "or_default")]
    pub value: String,
    /// Where else the value comes from.
    pub value_from: Option<EnvVarSource>,
}

/// An object all of whose keys are variables.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EnvFromSource {
    /// A prefix for each variable name.
    #[serde(deserialize_with = "or_default")]
    pub prefix: String,
    pub config_map_ref: Option<ObjectRef>,
    pub secret_ref: Option<ObjectRef>,
}

/// A ConfigMap or a Secret as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectRef {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    /// Whether it may be missing.
    #[serde(deserialize_with = "or_default")]
    pub optional: bool,
}

/// Where a variable's value comes from.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EnvVarSource {
    /// A field of the pod.
    pub field_ref: Option<ObjectFieldSelector>,
    /// A limit or a request of a container.
    pub resource_field_ref: Option<ResourceFieldSelector>,
    pub config_map_key_ref: Option<KeySelector>,
    pub secret_key_ref: Option<KeySelector>,
}

/// A field of the pod.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectFieldSelector {
    /// Such as `metadata.name`.
    #[serde(deserialize_with = "or_default")]
    pub field_path: String,
}

/// A limit or a request of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceFieldSelector {
    /// The container; empty: the one whose variable it is.
    #[serde(deserialize_with = "or_default")]
    pub container_name: String,
    /// Such as `limits.memory`.
    #[serde(deserialize_with = "or_default")]
    pub resource: String,
    /// The divisor; the result is rounded up.
    pub divisor: Option<UnsignedQuantity>,
}

/// A key of a ConfigMap or a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeySelector {
    /// The object.
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    #[serde(deserialize_with = "or_default")]
    pub key: String,
    /// Whether it may be missing.
    #[serde(deserialize_with = "or_default")]
    pub optional: bool,
}

/// A container's requests and limits, by resource name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceRequirements {
    #[serde(deserialize_with = "or_default")]
    pub limits: BTreeMap<String, UnsignedQuantity>,
    #[serde(deserialize_with = "or_default")]
    pub requests: BTreeMap<String, UnsignedQuantity>,
}

/// Treats `null` as absent.
pub(crate) fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pod_is_read_from_its_json() {
        let pod = PodTemplateSpec::from_template(&json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"labels": {"app": "web"}, "annotations": null},
            "spec": {"containers": [{
                "name": "web", "image": "web:1", "command": ["serve"],
                "ports": [{"name": "http", "containerPort": 80, "hostPort": 8080, "hostIP": "127.0.0.1"}],
                "env": [{"name": "ME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                "resources": {"limits": {"memory": "64Mi", "cpu": 1}},
                "readinessProbe": {"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 1},
            }], "restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 3, "schedulerName": "default"},
        }))
        .unwrap();
        let web = &pod.spec.containers[0];
        assert_eq!((pod.spec.restart_policy, pod.spec.grace_seconds()), (RestartPolicy::OnFailure, 3));
        assert_eq!(
            (web.ports[0].host_port, web.ports[0].protocol(), &*web.ports[0].host_ip),
            (8080, "TCP", "127.0.0.1")
        );
        assert_eq!(web.request("memory").map(UnsignedQuantity::units), Some(64 << 20));
        assert_eq!(web.readiness_probe.as_ref().map(|probe| probe.period_seconds()), Some(1));
    }

    #[test]
    fn a_spec_of_the_wrong_type_or_without_containers_is_an_error() {
        for wrong in [
            json!({"spec": {"containers": []}}),
            json!({"spec": {"containers": [{"name": "a", "ports": [{"containerPort": 99999}]}]}}),
            json!({"spec": {"containers": "a"}}),
            json!({"spec": {"containers": [{"name": "a", "command": "sleep 1"}]}}),
            json!([]),
        ] {
            assert!(PodTemplateSpec::from_template(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_pods_own_metadata_replaces_the_templates() {
        let template = PodTemplateSpec::from_template(&json!({
            "metadata": {"labels": {"app": "web", "tier": "front"}}, "spec": {"containers": [{"name": "a"}]}
        }))
        .unwrap();
        let pod = template.with([("tier".to_owned(), "back".to_owned())].into(), BTreeMap::new());
        assert_eq!(pod.metadata.labels["tier"], "back");
        assert!(!pod.metadata.labels.contains_key("app"), "a pod may lose a label of its template");
    }
}
