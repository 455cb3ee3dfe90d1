//! Finds the containers that a name on the command line stands for.

use serde_json::Value;
use skein_status::{PodSummary, WorkloadStatus};
use skein_values::json::elements;

use super::names::{self, NameTarget};
use super::status;
use crate::args::query::ContainerTarget;
use crate::client::{Client, encode};
use crate::failure::CommandError;
use crate::kinds::ApiResource;

/// Parses the name and flags of `logs` or `exec`.
///
/// # Errors
/// As [`NameTarget::parse`].
pub(super) async fn parse(client: &Client, flags: &ContainerTarget) -> Result<NameTarget, CommandError> {
    let target = NameTarget::parse(client, flags.namespace.as_deref(), &flags.name).await?;
    Ok(NameTarget { container: flags.container.clone(), ..target })
}

/// The pods of a target, the worst first. A Compose service is resolved in place, even if it has no pods.
///
/// # Errors
/// When the name is no pod or workload, or several, or the workload has no pods.
pub(super) async fn find(client: &Client, target: &mut NameTarget) -> Result<Vec<PodSummary>, CommandError> {
    let status = status::read(client).await?;
    target.resolve_service(client, &status).await?;
    let kind = match &target.kind {
        Some(kind) => Some(ApiResource::find(client, kind).await?.kind),
        None => None,
    };
    choose(status.workloads, &target.namespace, kind.as_deref(), &target.name)
}

fn choose(
    all: Vec<WorkloadStatus>,
    namespace: &str,
    kind: Option<&str>,
    name: &str,
) -> Result<Vec<PodSummary>, CommandError> {
    let suggestion = names::suggestion(&all, name);
    let named = all.into_iter().filter_map(|mut workload| {
        if workload.object_ref.name != name || kind.is_some_and(|kind| kind != workload.object_ref.kind) {
            workload.pods.retain(|pod| pod.name == name && kind.is_none_or(|kind| kind == "Pod"));
            workload.pods.first()?;
            "Pod".clone_into(&mut workload.object_ref.kind);
        }
        Some(workload)
    });
    let mut here: Vec<WorkloadStatus> = named.filter(|workload| workload.object_ref.namespace == namespace).collect();
    let full = |workload: &WorkloadStatus| format!("{}/{name}", workload.object_ref.kind.to_lowercase());
    match &here[..] {
        [] => Err(CommandError::new(format!("there is no pod or workload {name} in namespace {namespace}"))
            .next(suggestion.as_deref().unwrap_or("list them with: skein ps"))),
        [workload_status] if workload_status.pods.is_empty() => Err(CommandError::new(format!("{name} has no pods"))
            .next(format!("see: skein why {} -n {namespace}", full(workload_status)))),
        [_] => Ok(here.remove(0).pods),
        several => {
            let names: Vec<String> = several.iter().map(full).collect();
            Err(CommandError::usage(format!("several things are called {name}"))
                .next(format!("name one: {}", names.join(", "))))
        }
    }
}

/// The container of a pod that a command is meant for.
pub(super) struct ChosenContainer {
    /// Of the subresource, with the container as the start of its query.
    pub(super) path: String,
    pub(super) name: String,
    pub(super) restarts: u64,
}

/// The path of a pod's subresource, with the container as the start of its query.
///
/// # Errors
/// When the pod is gone.
pub(super) async fn path(client: &Client, target: &NameTarget, pod: &str, part: &str) -> Result<String, CommandError> {
    Ok(container(client, target, pod, part).await?.path)
}

/// # Errors
/// When the pod is gone.
pub(super) async fn container(
    client: &Client,
    target: &NameTarget,
    pod: &str,
    part: &str,
) -> Result<ChosenContainer, CommandError> {
    let path = format!("/api/v1/namespaces/{}/pods/{}", encode(&target.namespace), encode(pod));
    let pod = client.get(&path).await?;
    let default = pod["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"].as_str();
    let failing = failing_init_container(&pod).filter(|_| part == "log");
    let name = target.container.as_deref().or(failing).or(default).or(pod["spec"]["containers"][0]["name"].as_str());
    let name = name.unwrap_or_default().to_owned();
    let mut statuses =
        ["containerStatuses", "initContainerStatuses"].into_iter().flat_map(|list| elements(&pod["status"][list]));
    let restarts = statuses.find(|status| status["name"] == *name).and_then(|status| status["restartCount"].as_u64());
    Ok(ChosenContainer {
        path: format!("{path}/{part}?container={}", encode(&name)),
        name,
        restarts: restarts.unwrap_or(0),
    })
}

/// The init container whose failure has kept a pod's containers from starting. Its log is the only one that there is.
fn failing_init_container(pod: &Value) -> Option<&str> {
    let status = &pod["status"];
    let is_done = |condition: &Value| condition["type"] == "Initialized" && condition["status"] == "True";
    if elements(&status["conditions"]).any(is_done) {
        return None;
    }
    let has_failed = |container: &&Value| {
        let end = container["state"].get("terminated").or_else(|| container["lastState"].get("terminated"));
        end.is_some_and(|end| end["exitCode"] != 0)
    };
    elements(&status["initContainerStatuses"]).find(has_failed)?["name"].as_str()
}

#[cfg(test)]
mod tests {
    use skein_status::{HealthState, ObjectRef};

    use super::*;

    #[test]
    fn a_failed_init_container_has_the_log() {
        let init =
            |name: &str, code: u8| serde_json::json!({"name": name, "state": {"terminated": {"exitCode": code}}});
        let pod =
            |code| serde_json::json!({"status": {"initContainerStatuses": [init("first", 0), init("second", code)]}});
        assert_eq!([failing_init_container(&pod(1)), failing_init_container(&pod(0))], [Some("second"), None]);
    }

    fn workload(kind: &str, name: &str, pods: &[&str]) -> WorkloadStatus {
        let pod = |name: &&str| PodSummary {
            name: (*name).into(),
            node: String::new(),
            state: HealthState::Ok,
            word: String::new(),
            restarts: 0,
            probe_output: None,
        };
        let object = ObjectRef { kind: kind.into(), namespace: "shop".into(), name: name.into(), path: String::new() };
        WorkloadStatus {
            project: None,
            object_ref: object,
            ready: 0,
            desired: 0,
            state: HealthState::Ok,
            word: String::new(),
            image: String::new(),
            pods: pods.iter().map(pod).collect(),
        }
    }

    #[test]
    fn a_name_is_a_workload_or_a_pod_and_never_guessed() {
        let all = [
            workload("Deployment", "web", &["web-a", "web-b"]),
            workload("Job", "web", &["web-j"]),
            workload("Job", "idle", &[]),
        ];
        let count = |namespace, kind, name| choose(all.to_vec(), namespace, kind, name).map(|pods| pods.len());
        assert_eq!([count("shop", Some("Deployment"), "web"), count("shop", None, "web-b")], [Ok(2), Ok(1)]);
        assert_eq!(
            count("shop", None, "web"),
            Err(CommandError::usage("several things are called web").next("name one: deployment/web, job/web"))
        );
        let absent = CommandError::new("there is no pod or workload web-a in namespace default");
        assert_eq!(count("default", None, "web-a"), Err(absent.next("did you mean `web-a -n shop`?")));
        assert!(count("shop", None, "idle").is_err() && count("shop", Some("Job"), "web-a").is_err());
    }
}
