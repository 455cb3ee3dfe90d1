//! Whether each route of an Ingress leads to a ready pod, in a few words.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::json::{elements, text};

use super::services::failing_paths;
use super::{HealthState, Issue, IssueKind, ObjectRef, ServiceStatus, StatusInputs};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressStatus {
    #[serde(rename = "about")]
    pub object_ref: ObjectRef,
    /// By the name of the Service, which is empty for a backend that is none. A backend is left out if the user may not know of it.
    pub backends: BTreeMap<String, BackendStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendStatus {
    pub state: HealthState,
    /// The `state` in a few words, such as `no such Service`.
    pub word: String,
}

/// The backends of an Ingress's paths, and its default backend.
pub(super) fn backends(ingress: &Value) -> impl Iterator<Item = &Value> {
    let paths = elements(&ingress["spec"]["rules"]).flat_map(|rule| elements(&rule["http"]["paths"]));
    paths.map(|path| &path["backend"]).chain(ingress["spec"].get("defaultBackend"))
}

pub(super) fn from_inputs(inputs: &StatusInputs, services: &[ServiceStatus], issues: &[Issue]) -> Vec<IngressStatus> {
    // An Ingress whose pods respond with errors is served all the same.
    let unserved = failing_paths(issues.iter().filter(|issue| issue.kind != IssueKind::ServerErrors));
    let services = BTreeMap::from_iter(
        services
            .iter()
            .map(|service| ((service.object_ref.namespace.as_str(), service.object_ref.name.as_str()), service)),
    );
    let judge = |ingress: &ObjectRef, name: &str| {
        let (state, word) = match services.get(&(ingress.namespace.as_str(), name)) {
            _ if unserved.contains(ingress.path.as_str()) => (HealthState::Bad, "not served"),
            Some(service) => (service.state, service.word.as_str()),
            None if name.is_empty() || inputs.hidden_service_namespaces.contains(&ingress.namespace) => return None,
            None => (HealthState::Bad, "no such Service"),
        };
        Some((name.to_owned(), BackendStatus { state, word: word.to_owned() }))
    };
    let status = |(object_ref, ingress): (&ObjectRef, &Value)| IngressStatus {
        object_ref: object_ref.clone(),
        backends: backends(ingress)
            .filter_map(|backend| judge(object_ref, text(&backend["service"]["name"])))
            .collect(),
    };
    let foreign = inputs.foreign_ingresses.iter().map(|(object_ref, ingress)| (object_ref, &**ingress));
    inputs.for_kind("Ingress").chain(foreign).map(status).collect()
}
