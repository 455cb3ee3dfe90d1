//! What has come of a change to a workload: the response of `/skein/v1/rollout`.
//!
//! 1. Only the pods of the newest template decide. An earlier pod that crashes is often the reason for the change.
//! 2. A change is complete once those pods are ready, and the others are gone. A container without a readiness probe is ready as soon as
//!    it starts, so a new one must also have run for [`SETTLE_TIME`], and one that has exited must have outlived its last run.
//! 3. A change has failed once one of those pods needs somebody, as `skein status` would say.
//! 4. A workload that is paused, or whose strategy leaves pods alone, holds a new template back. It scales all the same.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_values::json::{elements, text};
use skein_values::time::parse_rfc3339;

use super::health::{ContainerExit, has_recovered};
use super::pod::{self, HealthDiagnosis};
use super::words::{condition, count, list, sentence};
use super::{HealthState, ObjectRef, StatusInputs};

/// How long a container without a health check must run before it is trusted.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);
const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
const REVISION_LABEL: &str = "controller-revision-hash";

/// What the user has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WorkloadChange {
    Scale,
    Restart,
    /// Any other change of the pod template.
    Update,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum RolloutPhase {
    Progressing,
    Complete,
    /// See rule 4.
    Held,
    Failed,
}

/// The HorizontalPodAutoscaler that sets a workload's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadAutoscaler {
    #[serde(rename = "about")]
    pub object_ref: ObjectRef,
    pub min_replicas: u64,
    pub max_replicas: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    pub phase: RolloutPhase,
    /// The phase in sentences.
    pub message: String,
    /// Why a new template would not reach all pods, in a sentence.
    pub hold: Option<String>,
    /// `None` also at zero replicas, where an autoscaler does nothing.
    pub autoscaler: Option<WorkloadAutoscaler>,
}

impl RolloutStatus {
    /// `inputs` needs the objects of the workload's namespace, with ControllerRevisions and autoscalers. `None`: they lack the workload.
    pub fn new(inputs: &StatusInputs, kind: &str, name: &str, change: WorkloadChange) -> Option<Self> {
        let (object_ref, object) = inputs.objects.iter().find(|(other, _)| other.kind == kind && other.name == name)?;
        let rollout = Rollout { inputs, object_ref, object, change };
        let (phase, message) = rollout.judge();
        Some(RolloutStatus { phase, message, hold: rollout.hold(), autoscaler: rollout.autoscaler() })
    }
}

struct Rollout<'a> {
    inputs: &'a StatusInputs,
    object_ref: &'a ObjectRef,
    object: &'a Value,
    change: WorkloadChange,
}

impl<'a> Rollout<'a> {
    fn judge(&self) -> (RolloutPhase, String) {
        let (name, status) = (&self.object_ref.name, &self.object["status"]);
        if self.object_ref.kind == "CronJob" {
            return (RolloutPhase::Complete, format!("The next run of {name} uses {}.", self.images()));
        }
        if status["observedGeneration"].as_u64() < self.object["metadata"]["generation"].as_u64() {
            return self.progressing("waiting for the leader");
        }
        let all = self.pods();
        let current = if self.change == WorkloadChange::Scale { all.clone() } else { self.of_newest_template(&all) };
        if let Some(reason) = self.failure(&current) {
            return (RolloutPhase::Failed, reason);
        }
        let outdated = all.len() - current.len();
        if let Some(hold) = self.hold().filter(|_| outdated > 0) {
            return (
                RolloutPhase::Held,
                format!("The change is stored, and has not reached {}. {hold}", count(outdated, "pod")),
            );
        }
        let desired = self.desired();
        if let Some(autoscaler) = self.autoscaler()
            && !(autoscaler.min_replicas..=autoscaler.max_replicas).contains(&desired)
        {
            return self.progressing(&format!("waiting for the autoscaler {}", autoscaler.object_ref.name));
        }
        let ready = current.iter().filter(|pod| self.is_settled(pod)).count() as u64;
        if ready < desired {
            let pods = if self.change == WorkloadChange::Scale { "pods" } else { "new pods" };
            return self.progressing(&format!("{ready} of {desired} {pods} ready"));
        }
        if all.len() as u64 > desired {
            return self.progressing("waiting for pods to stop");
        }
        (RolloutPhase::Complete, self.success(all.len()))
    }

    fn progressing(&self, detail: &str) -> (RolloutPhase, String) {
        let verb = match self.change {
            WorkloadChange::Scale => "scaling",
            WorkloadChange::Restart => "restarting",
            WorkloadChange::Update => "updating",
        };
        (RolloutPhase::Progressing, format!("{} is {verb}: {detail}.", self.object_ref.name))
    }

    fn success(&self, pods: usize) -> String {
        let (name, counted) = (&self.object_ref.name, count(pods, "pod"));
        match (self.change, self.autoscaler()) {
            (WorkloadChange::Scale, Some(WorkloadAutoscaler { object_ref, min_replicas, max_replicas })) => format!(
                "{name} has {counted}. The autoscaler {} keeps that between {min_replicas} and {max_replicas}.",
                object_ref.name
            ),
            (WorkloadChange::Scale, None) => format!("{name} is scaled to {counted}."),
            _ if pods == 0 => format!("The change is stored. {name} has no pods."),
            (WorkloadChange::Restart, _) => format!("{name} is restarted, and has {counted} ready."),
            (WorkloadChange::Update, _) => format!("{name} is updated, and runs {}.", self.images()),
        }
    }

    /// Rule 3.
    fn failure(&self, pods: &[&Value]) -> Option<String> {
        let name = &self.object_ref.name;
        for pod in pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
            let health = HealthDiagnosis::from_pod(pod, self.inputs);
            if health.state == HealthState::Bad {
                let title = format!("The change is stored, but a pod of {name} {}.", health.word);
                let output = pod::probe_output(pod, self.inputs).map_or_else(String::new, |output| sentence(&output));
                let parts = [title.as_str(), &health.detail, &output, health.advice];
                return Some(Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(" "));
            }
        }
        let rejected =
            Some(condition(self.object, "ReplicaFailure")).filter(|rejected| rejected["status"] == "True")?;
        Some(format!("The change is stored, but {name} gets no pods. {}", sentence(text(&rejected["message"]))))
    }

    /// Rule 4.
    fn hold(&self) -> Option<String> {
        let (name, spec) = (&self.object_ref.name, &self.object["spec"]);
        if spec["paused"] == true {
            return Some(format!("{name} is paused, so no pod is replaced until you resume it."));
        }
        if spec["updateStrategy"]["type"] == "OnDelete" {
            return Some(format!(
                "{name} has the update strategy OnDelete, so a pod is replaced only when you delete it."
            ));
        }
        let partition =
            spec["updateStrategy"]["rollingUpdate"]["partition"].as_u64().filter(|partition| *partition > 0)?;
        Some(format!("{name} has the partition {partition}, so the pods with lower numbers are not replaced."))
    }

    fn desired(&self) -> u64 {
        match self.object_ref.kind.as_str() {
            "DaemonSet" => self.object["status"]["desiredNumberScheduled"].as_u64().unwrap_or(0),
            _ => self.object["spec"]["replicas"].as_u64().unwrap_or(1),
        }
    }

    fn autoscaler(&self) -> Option<WorkloadAutoscaler> {
        let is_for_this = |(_, autoscaler): &(&ObjectRef, &Value)| {
            let target = &autoscaler["spec"]["scaleTargetRef"];
            target["kind"] == *self.object_ref.kind && target["name"] == *self.object_ref.name
        };
        let (object_ref, autoscaler) =
            self.inputs.for_kind("HorizontalPodAutoscaler").find(is_for_this).filter(|_| self.desired() > 0)?;
        Some(WorkloadAutoscaler {
            object_ref: object_ref.clone(),
            min_replicas: autoscaler["spec"]["minReplicas"].as_u64().unwrap_or(1),
            max_replicas: autoscaler["spec"]["maxReplicas"].as_u64()?,
        })
    }

    fn images(&self) -> String {
        let templates = ["/spec/template/spec/containers", "/spec/jobTemplate/spec/template/spec/containers"];
        let containers = templates.into_iter().find_map(|path| self.object.pointer(path)).unwrap_or(&Value::Null);
        list(&Vec::from_iter(elements(containers).map(|container| text(&container["image"]))))
    }

    /// The objects of a kind that the workload controls itself.
    fn children(&self, kind: &'static str) -> Vec<&'a Value> {
        let objects = self.inputs.for_kind(kind).map(|(_, object)| object);
        objects.filter(|object| is_controlled_by(object, self.object)).collect()
    }

    /// Its pods that have not ended. A pod that sleeps with its node, or was left on a lost one, is not waited for.
    fn pods(&self) -> Vec<&'a Value> {
        let mut owners = self.children("ReplicaSet");
        owners.push(self.object);
        let is_own = |pod: &&Value| owners.iter().any(|owner| is_controlled_by(pod, owner));
        let is_present = |pod: &&Value| {
            !["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"])) && pod["status"]["reason"] != "NodeLost"
        };
        self.inputs.for_kind("Pod").map(|(_, pod)| pod).filter(is_own).filter(is_present).collect()
    }

    /// Rule 1.
    fn of_newest_template(&self, pods: &[&'a Value]) -> Vec<&'a Value> {
        let mut pods = pods.to_vec();
        match self.object_ref.kind.as_str() {
            "Deployment" => {
                let revision = &self.object["metadata"]["annotations"][REVISION_ANNOTATION];
                // The template of a paused Deployment may have no ReplicaSet, while its revision is still the earlier one.
                let is_newest = |set: &&Value| {
                    set["metadata"]["annotations"][REVISION_ANNOTATION] == *revision
                        && self.object["status"]["updatedReplicas"].as_u64() > Some(0)
                };
                let newest = self.children("ReplicaSet").into_iter().find(is_newest);
                pods.retain(|pod| newest.is_some_and(|set| is_controlled_by(pod, set)));
            }
            "StatefulSet" => {
                pods.retain(|pod| pod["metadata"]["labels"][REVISION_LABEL] == self.object["status"]["updateRevision"]);
            }
            "DaemonSet" => {
                let revisions = self.children("ControllerRevision").into_iter();
                let newest = revisions.max_by_key(|revision| revision["revision"].as_u64());
                let hash = newest.filter(|_| self.object["status"]["updatedNumberScheduled"].as_u64() > Some(0));
                let hash = hash.map(|revision| &revision["metadata"]["labels"][REVISION_LABEL]);
                pods.retain(|pod| Some(&pod["metadata"]["labels"][REVISION_LABEL]) == hash);
            }
            _ => {}
        }
        pods
    }

    /// Rule 2.
    fn is_settled(&self, pod: &Value) -> bool {
        let now_ms = self.inputs.now_ms;
        let has_settled = |status: &Value| {
            let spec = elements(&pod["spec"]["containers"]).find(|container| container["name"] == status["name"]);
            let started_ms = parse_rfc3339(text(&status["state"]["running"]["startedAt"]));
            match ContainerExit::from_container(status).filter(|exit| exit.is_own_exit) {
                Some(exit) => has_recovered(status, &exit, now_ms),
                None if spec.is_some_and(|container| container["readinessProbe"].is_object()) => true,
                None => started_ms
                    .is_some_and(|started_ms| Duration::from_millis(now_ms.abs_diff(started_ms)) > SETTLE_TIME),
            }
        };
        HealthDiagnosis::from_pod(pod, self.inputs).state == HealthState::Ok
            && elements(&pod["status"]["containerStatuses"]).all(has_settled)
    }
}

fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    let mut references = elements(&object["metadata"]["ownerReferences"]);
    references.any(|reference| reference["controller"] == true && reference["uid"] == owner["metadata"]["uid"])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use skein_values::time::rfc3339;

    use super::*;

    const NOW_MS: u64 = 1_767_226_200_000;

    fn object(kind: &str, name: &str, owner: &str, mut value: Value) -> (ObjectRef, Arc<Value>) {
        value["metadata"]["uid"] = name.into();
        value["metadata"]["ownerReferences"] = json!([{"uid": owner, "controller": true}]);
        (ObjectRef { kind: kind.into(), name: name.into(), ..ObjectRef::default() }, Arc::new(value))
    }

    fn running_for(seconds: u64) -> Value {
        json!({"ready": true, "state": {"running": {"startedAt": rfc3339(NOW_MS - seconds * 1000)}}})
    }

    fn crashing() -> Value {
        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        json!({"name": "app", "state": waiting, "lastState": {"terminated": {"exitCode": 3}}})
    }

    fn pod_status(container: &Value) -> Value {
        let conditions =
            json!([{"type": "Ready", "status": if container["ready"] == true { "True" } else { "False" }}]);
        json!({"phase": "Running", "conditions": conditions, "containerStatuses": [container]})
    }

    /// A Deployment of one replica at revision 2, with a pod for each revision and container status.
    fn deployment(pods: &[(&str, Value)]) -> StatusInputs {
        let metadata = |revision: &str| json!({"generation": 2, "annotations": {REVISION_ANNOTATION: revision}});
        let updated = pods.iter().filter(|(revision, _)| *revision == "2").count();
        let web = json!({
            "metadata": metadata("2"), "status": {"observedGeneration": 2, "updatedReplicas": updated},
            "spec": {"replicas": 1, "template": {"spec": {"containers": [{"image": "web:2"}]}}},
        });
        let mut objects = vec![object("Deployment", "web", "", web)];
        objects.extend(["1", "2"].map(|name| object("ReplicaSet", name, "web", json!({"metadata": metadata(name)}))));
        for (revision, container) in pods {
            objects.push(object("Pod", &format!("web-{revision}"), revision, json!({"status": pod_status(container)})));
        }
        StatusInputs { now_ms: NOW_MS, objects, ..StatusInputs::default() }
    }

    fn judged(inputs: &StatusInputs, change: WorkloadChange) -> (RolloutPhase, String) {
        let status = RolloutStatus::new(inputs, "Deployment", "web", change).expect("the Deployment exists");
        (status.phase, status.message)
    }

    #[test]
    fn an_update_is_complete_once_its_pods_have_settled_and_the_old_ones_are_gone() {
        let phase = |pods: &[(&str, Value)]| judged(&deployment(pods), WorkloadChange::Update).0;
        assert_eq!(phase(&[("1", running_for(60))]), RolloutPhase::Progressing);
        assert_eq!(phase(&[("2", running_for(1))]), RolloutPhase::Progressing);
        assert_eq!(phase(&[("1", crashing()), ("2", running_for(6))]), RolloutPhase::Progressing);
        let done = judged(&deployment(&[("2", running_for(6))]), WorkloadChange::Update);
        assert_eq!(done, (RolloutPhase::Complete, "web is updated, and runs web:2.".to_owned()));
    }

    #[test]
    fn a_crashing_update_fails_although_the_old_pod_serves() {
        let (phase, message) =
            judged(&deployment(&[("1", running_for(60)), ("2", crashing())]), WorkloadChange::Update);
        assert_eq!(phase, RolloutPhase::Failed);
        assert!(message.contains("a pod of web keeps crashing. Container app exited with code 3."), "{message}");
    }

    #[test]
    fn a_paused_deployment_holds_a_restart_back_but_scales() {
        let mut inputs = deployment(&[("1", running_for(60))]);
        Arc::make_mut(&mut inputs.objects[0].1)["spec"]["paused"] = true.into();
        assert_eq!(judged(&inputs, WorkloadChange::Restart).0, RolloutPhase::Held);
        assert_eq!(judged(&inputs, WorkloadChange::Scale).1, "web is scaled to 1 pod.");
    }

    /// A StatefulSet or a DaemonSet of two pods at revision 2, with a pod for each revision and container status.
    fn set(kind: &str, strategy: &Value, pods: &[(&str, Value)]) -> StatusInputs {
        let updated = pods.iter().filter(|(revision, _)| *revision == "2").count();
        let (replicas, status) = match kind {
            "StatefulSet" => (json!(2), json!({"observedGeneration": 2, "updateRevision": "2"})),
            _ => (
                Value::Null,
                json!({"observedGeneration": 2, "desiredNumberScheduled": 2, "updatedNumberScheduled": updated}),
            ),
        };
        let template = json!({"spec": {"containers": [{"image": "web:2"}]}});
        let spec = json!({"replicas": replicas, "updateStrategy": strategy, "template": template});
        let labelled = |revision: &str| json!({"labels": {REVISION_LABEL: revision}});
        let mut objects =
            vec![object(kind, "web", "", json!({"metadata": {"generation": 2}, "spec": spec, "status": status}))];
        for (name, number) in [("2", 2), ("1", 1)] {
            objects.push(object(
                "ControllerRevision",
                name,
                "web",
                json!({"metadata": labelled(name), "revision": number}),
            ));
        }
        for (index, (revision, container)) in pods.iter().enumerate() {
            let pod = json!({"metadata": labelled(revision), "status": pod_status(container)});
            objects.push(object("Pod", &format!("web-{index}"), "web", pod));
        }
        StatusInputs { now_ms: NOW_MS, objects, ..StatusInputs::default() }
    }

    fn judged_set(kind: &str, strategy: &Value, pods: &[(&str, Value)]) -> (RolloutPhase, String) {
        let status = RolloutStatus::new(&set(kind, strategy, pods), kind, "web", WorkloadChange::Update);
        status.map(|status| (status.phase, status.message)).expect("the workload exists")
    }

    #[test]
    fn only_the_newest_pods_of_a_stateful_set_or_a_daemon_set_decide() {
        for kind in ["StatefulSet", "DaemonSet"] {
            let judged = |pods: &[(&str, Value)]| judged_set(kind, &Value::Null, pods);
            let progress =
                |ready: u8| (RolloutPhase::Progressing, format!("web is updating: {ready} of 2 new pods ready."));
            assert_eq!(judged(&[("1", running_for(60)), ("1", running_for(60))]), progress(0), "{kind}");
            assert_eq!(judged(&[("1", crashing()), ("2", running_for(6))]), progress(1), "{kind}");
            assert_eq!(judged(&[("1", running_for(60)), ("2", crashing())]).0, RolloutPhase::Failed, "{kind}");
            let done = (RolloutPhase::Complete, "web is updated, and runs web:2.".to_owned());
            assert_eq!(judged(&[("2", running_for(6)), ("2", running_for(6))]), done, "{kind}");
        }
    }

    #[test]
    fn a_strategy_that_leaves_pods_alone_holds_an_update_until_they_are_replaced() {
        let on_delete = json!({"type": "OnDelete"});
        for (kind, strategy, reason) in [
            ("StatefulSet", &json!({"rollingUpdate": {"partition": 1}}), "has the partition 1"),
            ("StatefulSet", &on_delete, "OnDelete"),
            ("DaemonSet", &on_delete, "OnDelete"),
        ] {
            let (phase, message) = judged_set(kind, strategy, &[("1", running_for(60)), ("2", running_for(6))]);
            assert_eq!(phase, RolloutPhase::Held, "{message}");
            assert!(message.contains("has not reached 1 pod") && message.contains(reason), "{message}");
            let replaced = judged_set(kind, strategy, &[("2", running_for(6)), ("2", running_for(6))]);
            assert_eq!(replaced.0, RolloutPhase::Complete, "{kind}");
        }
    }

    #[test]
    fn an_autoscaler_has_the_last_word_on_a_scale() {
        let message = |min: u64| {
            let mut inputs = deployment(&[("2", running_for(60))]);
            let spec =
                json!({"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "minReplicas": min, "maxReplicas": 3});
            inputs.objects.push(object("HorizontalPodAutoscaler", "load", "", json!({"spec": spec})));
            judged(&inputs, WorkloadChange::Scale).1
        };
        assert_eq!(message(2), "web is scaling: waiting for the autoscaler load.");
        assert_eq!(message(1), "web has 1 pod. The autoscaler load keeps that between 1 and 3.");
    }
}
