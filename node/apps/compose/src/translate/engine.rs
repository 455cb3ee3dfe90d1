//! The options of a container for which Kubernetes has no field. They reach the container engine through a pod annotation.
//!
//! Nodes parse that annotation as [`skein_values::engine::EngineOptions`], which documents each option. The translation cannot write
//! that type: it serializes defaults too, and the annotation's text is part of the pod template's hash. The rules of
//! [`manifest`](super::manifest) apply here as well.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use skein_values::engine::{FileOwner, LanLink, LogRetention};

use super::manifest::is_default;
use crate::model::{ByteSize, ServiceConfig};

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EngineSettings {
    pub(super) shm_size: Option<i64>,
    pub(super) memswap_limit: Option<i64>,
    pub(super) init: Option<bool>,
    pub(super) pids_limit: Option<i64>,
    pub(super) oom_score_adj: Option<i64>,
    pub(super) cpuset: Option<String>,
    pub(super) user: Option<String>,
    pub(super) group_add: Vec<String>,
    pub(super) security_opt: Vec<String>,
    pub(super) devices: Vec<EngineDevice>,
    pub(super) device_cgroup_rules: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) device_paths: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) ulimits: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) tmpfs: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) image_healthcheck: bool,
    pub(super) no_api_variables: bool,
    pub(super) fill: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) file_owners: BTreeMap<String, FileOwner>,
    pub(super) values_volume: Option<&'static str>,
    pub(super) cluster_socket: Option<String>,
    pub(super) lan_links: Vec<LanLink>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) no_network: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) private_ipc: bool,
    pub(super) hostname: Option<String>,
    pub(super) log: Option<LogRetention>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct EngineDevice {
    pub(super) host: String,
    pub(super) container: String,
    pub(super) permissions: Option<String>,
}

impl EngineSettings {
    /// The options that are copied from a service as they are.
    pub(super) fn from_service(service: &ServiceConfig) -> Self {
        let mut engine = EngineSettings {
            shm_size: service.shm_size.as_ref().and_then(ByteSize::bytes),
            memswap_limit: service.memswap_limit.as_ref().and_then(ByteSize::bytes),
            init: service.init,
            pids_limit: service.pids_limit(),
            oom_score_adj: service.oom_score_adj,
            cpuset: service.cpuset.clone(),
            group_add: service.group_add.clone(),
            device_cgroup_rules: service.device_cgroup_rules.clone(),
            no_api_variables: true,
            ..EngineSettings::default()
        };
        for (name, limit) in &service.ulimits {
            let limit = if limit.is_object() { limit.clone() } else { json!({"soft": limit, "hard": limit}) };
            engine.ulimits.insert(name.clone(), limit);
        }
        for entry in &service.tmpfs {
            let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
            engine.tmpfs.insert(path.to_owned(), options.to_owned());
        }
        engine
    }
}
