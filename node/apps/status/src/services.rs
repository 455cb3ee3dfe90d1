//! Whether pods are ready behind each Service, in a few words.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::json::elements;

use super::words::count;
use super::{HealthState, Issue, ObjectRef, Severity, StatusInputs};

/// A Service's endpoints, each counted once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EndpointCount {
    pub ready: usize,
    pub total: usize,
}

impl EndpointCount {
    /// Counts the endpoints of one Service's EndpointSlices. An endpoint is in several of them if its ports differ.
    pub fn from_slices<'a>(slices: impl IntoIterator<Item = &'a Value>) -> Self {
        let (mut ready, mut all) = (BTreeSet::new(), BTreeSet::new());
        for endpoint in slices.into_iter().flat_map(|slice| elements(&slice["endpoints"])) {
            let address = endpoint["addresses"][0].as_str();
            all.insert(address);
            if endpoint["conditions"]["ready"] != false {
                ready.insert(address);
            }
        }
        EndpointCount { ready: ready.len(), total: all.len() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    #[serde(rename = "about")]
    pub object_ref: ObjectRef,
    pub state: HealthState,
    /// The `state` in a few words, such as `1 of 2 endpoints ready`.
    pub word: String,
    /// Whether an issue keeps its visitors out. Ready endpoints alone do not mean that it responds.
    #[serde(rename = "isBlocked", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_blocked: bool,
}

/// The API paths of the objects that the errors among these issues are about.
pub(super) fn failing_paths<'a>(issues: impl IntoIterator<Item = &'a Issue>) -> BTreeSet<&'a str> {
    let errors = issues.into_iter().filter(|issue| issue.level == Severity::Error);
    errors.filter_map(|issue| Some(issue.object_ref.as_ref()?.path.as_str())).collect()
}

pub(super) fn from_inputs(inputs: &StatusInputs, issues: &[Issue]) -> Vec<ServiceStatus> {
    let blocked = failing_paths(issues);
    let status = |(object_ref, service): (&ObjectRef, &Value)| {
        let endpoints = inputs.endpoint_counts.get(&(object_ref.namespace.clone(), object_ref.name.clone()));
        let (state, word) = match endpoints {
            _ if service["spec"]["type"] == "ExternalName" => (HealthState::Ok, "an alias".to_owned()),
            None | Some(EndpointCount { ready: 0, .. }) => (HealthState::Bad, "no ready endpoint".to_owned()),
            Some(EndpointCount { ready, total }) => {
                let state = if ready < total { HealthState::Busy } else { HealthState::Ok };
                (state, format!("{ready} of {} ready", count(*total, "endpoint")))
            }
        };
        ServiceStatus {
            object_ref: object_ref.clone(),
            state,
            word,
            is_blocked: blocked.contains(object_ref.path.as_str()),
        }
    };
    inputs.for_kind("Service").map(status).collect()
}
