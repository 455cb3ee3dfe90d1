//! Attributes that take something away from a container, and that Kubernetes has no field for. Each becomes an engine option or is rejected.
//!
//! A node of the previous release does not know these options, and starts no pod that has one. So they are rejected while such a
//! node is ready, before the old container is stopped.

use serde_json::Value;
use skein_values::engine::{ByteSize, LogRetention, NO_NEW_PRIVILEGES};

use super::container::init_container_name;
use super::engine::EngineSettings;
use super::manifest::{ContainerSpec, EnvVar};
use super::{PodBuilder, Translator, at};
use crate::cluster::{is, name_of};
use crate::json::JsonExt as _;
use crate::names::label;
use crate::problem::below;

/// How the versions of the previous release begin.
const PREVIOUS_VERSION: &str = "0.6.";
/// The number of files that Docker's driver `local` keeps. `json-file` keeps one.
const LOCAL_DRIVER_FILES: u32 = 5;
/// The variable that says which parts of NVIDIA's driver a container gets, and the capabilities that Docker puts there.
const NVIDIA_VARIABLE: &str = "NVIDIA_DRIVER_CAPABILITIES";
const NVIDIA_CAPABILITIES: [&str; 6] = ["compute", "compat32", "graphics", "utility", "video", "display"];

impl Translator<'_> {
    /// Restricts the containers of a pod, which must have been translated.
    pub(super) fn restrict(&mut self, pod: &mut PodBuilder) {
        for (index, name) in pod.services.clone().iter().enumerate() {
            if let Some(log) = self.log_retention(name) {
                for hook in 0..self.service(name).pre_start.len() {
                    pod.engine_mut(init_container_name(name, hook)).log = Some(log);
                }
                pod.engine_mut(label(name)).log = Some(log);
            }
            self.limit_gpus(name, &mut pod.spec.containers[index]);
        }
        let first = &pod.services[0];
        if self.service(first).network_mode == "none" {
            pod.engine_mut(label(first)).no_network = true;
        }
        self.separate_namespaces(pod);
        self.check_node_versions(pod);
    }

    fn check_node_versions(&mut self, pod: &PodBuilder) {
        let is_outdated =
            |node: &&Value| node["status"]["nodeInfo"]["kubeletVersion"].text().starts_with(PREVIOUS_VERSION);
        let Some(node) = self.setting.cluster.all("Node").filter(|node| is(node, "Ready")).find(is_outdated) else {
            return;
        };
        for name in &pod.services {
            if let Some(description) = pod.engine.get(&label(name)).and_then(new_restriction) {
                let reason = format!(
                    "{} runs an earlier skein, which cannot enforce {description}; upgrade that node first",
                    name_of(node)
                );
                self.error(&below("services", name), reason);
            }
        }
    }

    /// `None`: the service leaves its log to the engine's settings.
    fn log_retention(&mut self, name: &str) -> Option<LogRetention> {
        let logging = &self.service(name).logging;
        let default_files = match logging.driver.as_deref() {
            None | Some("json-file") => 1,
            Some("local") => LOCAL_DRIVER_FILES,
            Some("none") => return Some(LogRetention { max_files: 0, ..LogRetention::DEFAULT }),
            Some(_) => {
                self.reject(&at(name, "logging"), "skein keeps logs on the machine, for skein compose logs");
                return None;
            }
        };
        let (mut max_size, mut max_files) = (None, None);
        for (option, value) in &logging.options {
            let path = at(name, format!("logging.options.{option}"));
            let is_valid = match option.as_str() {
                "max-size" => {
                    max_size = log_size(value);
                    max_size.is_some()
                }
                "max-file" => {
                    max_files = value.parse().ok().filter(|files| *files > 0);
                    max_files.is_some()
                }
                _ => {
                    self.warn(&path, "no effect: only max-size and max-file apply");
                    true
                }
            };
            if !is_valid {
                self.error(&path, "must be greater than 0, as in max-size: 10m and max-file: 3");
            }
        }
        if max_size.is_none() && max_files.is_none() {
            // A driver that the file names must not give way to the engine's, which may be `none`.
            return logging.driver.is_some().then_some(LogRetention::DEFAULT);
        }
        Some(LogRetention {
            max_size: max_size.unwrap_or(LogRetention::DEFAULT.max_size),
            max_files: max_files.unwrap_or(default_files),
        })
    }

    fn limit_gpus(&mut self, name: &str, container: &mut ContainerSpec) {
        let service = self.service(name);
        for (index, device) in service.devices.iter().enumerate() {
            if device.source.strip_prefix("nvidia.com/gpu=").is_some_and(|card| card != "all") {
                self.reject(
                    &at(name, format!("devices.{index}")),
                    "skein chooses the GPU itself; write gpus: 1 instead",
                );
            }
        }
        let requested =
            Vec::from_iter(service.gpu_requests().flat_map(|(_, request)| &request.capabilities).map(String::as_str));
        let granted =
            Vec::from_iter(NVIDIA_CAPABILITIES.into_iter().filter(|capability| requested.contains(capability)));
        if !granted.is_empty() && service.variable(NVIDIA_VARIABLE).is_none() {
            container.env.push(EnvVar::plain(NVIDIA_VARIABLE, granted.join(",")));
        }
    }

    /// Under Docker, `network_mode: service:NAME` shares only the network. A pod shares its other namespaces among all its containers.
    fn separate_namespaces(&mut self, pod: &mut PodBuilder) {
        let members = pod.services.clone();
        let pid = NamespaceUse(members.iter().map(|name| (name.as_str(), self.service(name).pid.as_str())).collect());
        let ipc = NamespaceUse(members.iter().map(|name| (name.as_str(), self.service(name).ipc.as_str())).collect());
        for (attribute, namespace) in [("pid", &pid), ("ipc", &ipc)] {
            if let (Some(name), Some(other)) = (namespace.first_on_host(), namespace.first_private()) {
                let reason = format!(
                    "{other} shares its pod, and would get this too; give both {attribute}: host, or separate networks"
                );
                self.reject(&at(name, attribute), reason);
            }
        }
        if let Some(name) = pid.first_joining()
            && let Some(other) = members.iter().find(|other| !pid.is_shared_by(other))
        {
            let reason =
                format!("{other} shares its pod, and would see these processes too; give {other} the same pid");
            self.reject(&at(name, "pid"), reason);
        }
        if let Some(name) = ipc.first_joining()
            && self.service(&members[0]).network_mode == "none"
        {
            self.reject(&at(name, "ipc"), "services without a network cannot share it; use a network that is internal");
        }
        if pod.spec.host_ipc {
            return;
        }
        for name in &members {
            // The pod's namespace belongs to the services that share one, or else to the first.
            let has_pod_namespace =
                if ipc.first_joining().is_some() { ipc.is_shared_by(name) } else { *name == members[0] };
            pod.engine_mut(label(name)).private_ipc = !has_pod_namespace;
        }
    }
}

/// The services of a pod, each with its value of `pid` or of `ipc`.
struct NamespaceUse<'a>(Vec<(&'a str, &'a str)>);

impl<'a> NamespaceUse<'a> {
    fn first_with(&self, is_match: impl Fn(&str) -> bool) -> Option<&'a str> {
        self.0.iter().find(|(_, value)| is_match(value)).map(|(name, _)| *name)
    }

    fn first_on_host(&self) -> Option<&'a str> {
        self.first_with(|value| value == "host")
    }

    fn first_joining(&self) -> Option<&'a str> {
        self.first_with(|value| value.starts_with("service:"))
    }

    fn first_private(&self) -> Option<&'a str> {
        self.first_with(|value| value != "host" && !value.starts_with("service:"))
    }

    /// Whether a service joins the namespace of another service, or another service joins its namespace.
    fn is_shared_by(&self, name: &str) -> bool {
        self.0.iter().any(|(member, value)| {
            value.strip_prefix("service:").is_some_and(|target| *member == name || target == name)
        })
    }
}

/// Describes the first of a container's restrictions that the previous release cannot enforce.
fn new_restriction(engine: &EngineSettings) -> Option<&'static str> {
    let restrictions = [
        (engine.no_network, "network_mode: none"),
        (engine.log.is_some(), "its logging"),
        (!engine.file_owners.is_empty(), "the owners of its secrets and configs"),
        (engine.private_ipc, "its own IPC namespace"),
        (engine.hostname.is_some(), "a hostname with dots"),
        (engine.security_opt.iter().any(|option| option == NO_NEW_PRIVILEGES), NO_NEW_PRIVILEGES),
    ];
    restrictions.into_iter().find_map(|(is_used, description)| is_used.then_some(description))
}

/// Reads `max-size`, whose units are powers of 1000, unlike those of Docker's other sizes.
fn log_size(text: &str) -> Option<ByteSize> {
    let text = text.to_ascii_lowercase();
    let text = text.trim_end_matches('b').trim_end_matches('i');
    let unit = ['k', 'm', 'g', 't'].into_iter().zip([1e3, 1e6, 1e9, 1e12]).find(|(unit, _)| text.ends_with(*unit));
    let (number, factor) = unit.map_or((text, 1.0), |(unit, factor)| (text.trim_end_matches(unit), factor));
    let bytes = number.trim().parse::<f64>().ok()? * factor;
    (bytes >= 1.0).then_some(ByteSize(bytes as i64))
}
