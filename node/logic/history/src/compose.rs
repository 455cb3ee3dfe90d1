//! Recognizes the objects of a Compose project, and names them and their fields as the Compose file does.

use serde::Deserialize;
use skein_crdt_state::path::{self, PathStep};
use skein_crdt_state::{Kind, Scalar};
use skein_model::conflicts::SourcePart;
use skein_values::compose::{COMPOSE_RECORD, PROJECT_LABEL, WORKLOAD_LABEL};

use crate::fields::FieldValues;
use crate::kinds::SECRET;
use crate::{ObjectHistory, ObjectName};

const SUMMARY_PATH: &str = "metadata.annotations[\"compose.skein.dev/summary\"]";
/// Precedes the name of a variable in a container's path.
const VARIABLE_PREFIX: &str = ".env[name=\"";
/// The Kubernetes fields that stand for a Compose attribute. The first that occurs in a path counts, so probes precede `command`.
const ATTRIBUTES: [(&str, &str); 13] = [
    ("readinessProbe", "healthcheck"),
    ("startupProbe", "healthcheck"),
    ("image", "image"),
    ("command", "entrypoint"),
    ("args", "command"),
    ("envFrom", "environment"),
    ("workingDir", "working_dir"),
    ("resources", "deploy.resources"),
    ("replicas", "deploy.replicas"),
    ("ports", "ports"),
    ("volumeMounts", "volumes"),
    ("volumes", "volumes"),
    ("schedule", "x-skein.schedule"),
];

fn label<'a>(fields: &'a FieldValues, key: &str) -> Option<&'a Scalar> {
    let mut label = "metadata.labels".to_owned();
    path::push_field(&mut label, key);
    fields.get(label.as_str())
}

/// The record of the project that a workload belongs to.
pub(crate) fn record_of(workload: &ObjectHistory) -> Option<ObjectName> {
    let namespace = workload.name.namespace.clone();
    is_of_compose(workload).then(|| ObjectName { kind: Kind::new(SECRET), namespace, name: COMPOSE_RECORD.to_owned() })
}

pub(crate) fn is_of_compose(object: &ObjectHistory) -> bool {
    label(&object.fields, PROJECT_LABEL).is_some()
}

/// What an object is to its Compose project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProjectPart {
    /// The Secret with the Compose file and its variables.
    Record,
    /// A workload, with the services that share its pod.
    Services(Vec<String>),
    Volume,
    /// An object that the Compose file only implies, such as a NetworkPolicy or a Secret with variables.
    Supporting,
}

impl ProjectPart {
    /// `None`: the object belongs to no project.
    pub(crate) fn from_fields(name: &ObjectName, fields: &FieldValues) -> Option<Self> {
        label(fields, PROJECT_LABEL)?;
        Some(match name.short_kind() {
            SECRET if name.name == COMPOSE_RECORD => ProjectPart::Record,
            "Deployment" | "DaemonSet" | "Job" | "CronJob" => ProjectPart::Services(services_of(name, fields)),
            _ if name.is_claim() => ProjectPart::Volume,
            _ => ProjectPart::Supporting,
        })
    }

    pub(crate) fn from_object(object: &ObjectHistory) -> Option<Self> {
        Self::from_fields(&object.name, &object.fields)
    }

    pub(crate) fn services(&self) -> &[String] {
        if let ProjectPart::Services(services) = self { services } else { &[] }
    }
}

/// Without a readable summary, a workload is one service of its name.
fn services_of(workload: &ObjectName, fields: &FieldValues) -> Vec<String> {
    #[derive(Deserialize)]
    struct WorkloadSummary {
        services: Vec<String>,
    }
    let text = fields.get(SUMMARY_PATH).and_then(Scalar::as_str);
    match text.and_then(|text| serde_json::from_str::<WorkloadSummary>(text).ok()) {
        Some(summary) if !summary.services.is_empty() => summary.services,
        _ => vec![workload.name.clone()],
    }
}

/// What the Compose file calls an object, such as `service web`. `None`: it has no name there.
pub(crate) fn subject(name: &ObjectName, fields: &FieldValues) -> Option<String> {
    match ProjectPart::from_fields(name, fields)? {
        ProjectPart::Record => Some(format!("project {}", name.namespace)),
        ProjectPart::Services(services) => Some(format!("service {}", services.join(", "))),
        ProjectPart::Volume => Some(format!("volume {}", name.name)),
        ProjectPart::Supporting => Some(format!("service {}", label(fields, WORKLOAD_LABEL)?.as_str()?)),
    }
}

/// What the Compose file calls a field of a project's object, such as `environment.MODE`. Other fields keep their paths.
pub(crate) fn attribute(leaf: &str) -> String {
    if let Some(part) = SourcePart::at(leaf) {
        return format!("the {}", part.name());
    }
    if let Some((variable, _)) = leaf.split_once(VARIABLE_PREFIX).and_then(|(_, rest)| rest.split_once('"')) {
        return format!("environment.{variable}");
    }
    let steps = path::parse(leaf).filter(|_| leaf.starts_with("spec."));
    let has_field =
        |name: &str| steps.iter().flatten().any(|step| matches!(step, PathStep::Field(field) if field == name));
    ATTRIBUTES.iter().find(|(field, _)| has_field(field)).map_or(leaf, |(_, attribute)| attribute).to_owned()
}

/// Whether a field of a project's object only refers to a value, by a name that skein has made up.
pub(crate) fn is_reference(leaf: &str) -> bool {
    [".valueFrom", ".envFrom", ".secretName"].iter().any(|field| leaf.contains(field))
}

/// `a, b and c`.
pub(crate) fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let names = Vec::from_iter(names.into_iter().map(|name| name.as_ref().to_owned()));
    match names.as_slice() {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}
