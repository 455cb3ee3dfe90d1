//! Wraps a finished pod in a Deployment, a DaemonSet, a Job or a [CronJob](super::scheduled).
//!
//! A service that Docker would always restart becomes a Deployment, and one that may end becomes a Job. A change of the pod template
//! replaces the running containers. So what only skein's commands need goes into annotations of the workload, outside the template.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use skein_docker_view::DESCRIPTION_ANNOTATION;
use skein_values::compose::{MAX_RESTARTS_ANNOTATION, TASK_ANNOTATION};

use super::handlers::patience_s;
use super::manifest::{DeploymentStrategy, LabelSelector, PodCount, WorkloadSpec};
use super::{PodBuilder, Translator, at, set_or_remove};
use crate::cluster::{WorkloadSummary, annotation, fingerprint, is_workload, name_of};
use crate::json::JsonExt as _;
use crate::json::without_nulls;
use crate::model::{DependencyCondition, ServiceConfig};
use crate::names::{self, ENGINE, FOLLOWS, HASH, PROJECT, ROLLBACK, SUMMARY, WORKLOAD, label};
use crate::proxy::PROXY;

/// The `backoffLimit` of a Job whose completion others wait for, and that of other Jobs.
const AWAITED_RETRIES: u64 = 2;
const ENDLESS_RETRIES: u64 = i32::MAX as u64;
/// Says how to prepare a workload for a snapshot. It comes from `x-skein.beforeSnapshot`.
const BEFORE_SNAPSHOT_ANNOTATION: &str = "skein.dev/before-snapshot";
/// The attributes that apply to a whole pod or workload, and so are taken only from the pod's first service.
const POD_ATTRIBUTES: [&str; 11] = [
    "hostname",
    "dns",
    "dns_opt",
    "dns_search",
    "expose",
    "scale",
    "container_name",
    "deploy.replicas",
    "deploy.update_config",
    "deploy.labels",
    "deploy.endpoint_mode",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkloadKind {
    Deployment,
    DaemonSet,
    /// `retries` is its `backoffLimit`, where 0 means that it runs only once, whatever happens. `max_restarts` is for its own failures.
    Job {
        retries: u64,
        max_restarts: u64,
    },
    /// `retries` is the `backoffLimit` of each run.
    CronJob {
        retries: u64,
    },
}

impl WorkloadKind {
    fn name(self) -> &'static str {
        match self {
            WorkloadKind::Deployment => "Deployment",
            WorkloadKind::DaemonSet => "DaemonSet",
            WorkloadKind::Job { .. } => "Job",
            WorkloadKind::CronJob { .. } => "CronJob",
        }
    }
}

impl Translator<'_> {
    pub(super) fn replicas(&self, name: &str) -> u64 {
        self.setting.scale.get(name).copied().unwrap_or_else(|| self.service(name).replicas())
    }

    /// Whether another service waits for its completion.
    fn is_awaited(&self, name: &str) -> bool {
        let mut dependencies = self.model.services.values().filter_map(|other| other.depends_on.get(name));
        dependencies.any(|dependency| dependency.condition == DependencyCondition::Completed)
    }

    fn kind(&mut self, name: &str) -> WorkloadKind {
        let service = self.service(name);
        let (policy, mode) = (service.deploy.restart_policy.as_ref(), service.deploy.mode.as_str());
        let (word, count) = service.restart.split_once(':').unwrap_or((&service.restart, ""));
        let word = policy.map_or(word, |policy| policy.condition.as_deref().unwrap_or("any"));
        let is_for_swarm = !mode.is_empty() || service.deploy.replicas.is_some();
        let (is_awaited, is_scheduled) = (self.is_awaited(name), self.is_scheduled(name));
        // Swarm restarts every service by default.
        let word = if word.is_empty() && is_for_swarm && !is_awaited && !is_scheduled { "any" } else { word };
        let usual = if is_awaited || is_scheduled { AWAITED_RETRIES } else { ENDLESS_RETRIES };
        let max_attempts = policy.and_then(|policy| policy.max_attempts()).or(count.parse().ok());
        let retries = max_attempts.filter(|count| *count > 0).unwrap_or(usual);
        if !matches!(mode, "" | "replicated" | "global" | "replicated-job") {
            self.reject(&at(name, "deploy.mode"), "it takes replicated, global or replicated-job");
        }
        match word {
            "" | "no" | "none" | "false" if is_scheduled => WorkloadKind::CronJob { retries: 0 },
            "on-failure" if is_scheduled => WorkloadKind::CronJob { retries },
            // It often comes with an anchor that the project's other services share.
            "always" | "unless-stopped" | "any" if is_scheduled => {
                let attribute = if policy.is_some() { "deploy.restart_policy" } else { "restart" };
                let description =
                    format!("no effect on {name}, which starts on its schedule; give it restart: \"no\" or on-failure");
                self.warn(&at(name, attribute), description);
                WorkloadKind::CronJob { retries: 0 }
            }
            "no" | "none" | "false" if mode == "global" => {
                let attribute = if policy.is_some() { "deploy.restart_policy" } else { "restart" };
                self.reject(
                    &at(name, attribute),
                    "a global service restarts after every exit; to run it once, remove deploy.mode",
                );
                WorkloadKind::DaemonSet
            }
            _ if mode == "global" => WorkloadKind::DaemonSet,
            "no" | "none" | "false" => WorkloadKind::Job { retries: 0, max_restarts: 0 },
            "always" | "unless-stopped" | "any" if !is_awaited && mode != "replicated-job" => WorkloadKind::Deployment,
            "" => WorkloadKind::Job { retries, max_restarts: 0 },
            "on-failure" | "always" | "unless-stopped" | "any" => WorkloadKind::Job { retries, max_restarts: retries },
            _ => {
                self.error(&at(name, "restart"), "must be no, always, unless-stopped or on-failure");
                WorkloadKind::Deployment
            }
        }
    }

    pub(super) fn workload(&mut self, mut pod: PodBuilder) {
        let name = pod.services[0].clone();
        let (service, kind, replicas) = (self.service(&name), self.kind(&name), self.replicas(&name));
        self.check_members(&pod, kind);
        self.check_update_config(&pod, kind);
        let has_proxy = self.has_proxy(&pod);
        if has_proxy {
            // `skein drill` sees only the templates.
            pod.labels.insert(PROXY.to_owned(), "traefik".to_owned());
        }
        self.order_members(&mut pod);
        let (after, follows) = self.order(&mut pod);
        let annotations = self.workload_annotations(&pod, kind);
        let spec = self.workload_spec(&mut pod, kind, &annotations);
        let mut workload = self.object(kind.name(), &pod.name, Some(&pod), spec);
        if has_proxy {
            workload.metadata.labels.insert(PROXY.to_owned(), "traefik".to_owned());
        }
        workload.metadata.annotations = annotations;
        let summary = WorkloadSummary {
            patience_s: pod.services.iter().map(|member| patience_s(self.service(member))).max().unwrap_or(0),
            ties: pod.ties.into_keys().collect(),
            fingerprint: fingerprint(&json!(workload)),
            profiles: Some(service.profiles.clone()),
            services: pod.services,
            copies: pod.copies,
            after,
            follows,
            replicas,
        };
        workload.metadata.annotations.insert(SUMMARY.to_owned(), json!(summary).to_string());
        self.emit(&workload);
    }

    fn workload_spec(
        &self,
        pod: &mut PodBuilder,
        kind: WorkloadKind,
        annotations: &BTreeMap<String, String>,
    ) -> WorkloadSpec {
        let (service, replicas) = (self.service(&pod.services[0]), self.replicas(&pod.services[0]));
        let selector = LabelSelector::new(WORKLOAD, &pod.name);
        match kind {
            WorkloadKind::Deployment => WorkloadSpec::Deployment {
                replicas,
                selector,
                strategy: strategy(pod, service, replicas),
                min_ready_seconds: service
                    .deploy
                    .update_config
                    .as_ref()
                    .and_then(|update| update.delay.as_ref()?.seconds()),
                template: self.template(pod),
            },
            WorkloadKind::DaemonSet => WorkloadSpec::DaemonSet { selector, template: self.template(pod) },
            WorkloadKind::Job { retries, .. } => {
                pod.spec.restart_policy = Some(if retries == 0 { "Never" } else { "OnFailure" });
                let template = self.template(pod);
                WorkloadSpec::Job {
                    parallelism: replicas,
                    completions: replicas.max(1),
                    backoff_limit: retries,
                    template,
                }
            }
            WorkloadKind::CronJob { retries } => {
                pod.spec.restart_policy = Some("Never");
                let template = self.template(pod);
                self.cron_job_spec((&pod.name, &pod.services[0]), retries, template, annotations)
            }
        }
    }

    fn workload_annotations(&mut self, pod: &PodBuilder, kind: WorkloadKind) -> BTreeMap<String, String> {
        let name = &pod.services[0];
        let deploy = &self.service(name).deploy;
        let mut annotations =
            BTreeMap::from([(DESCRIPTION_ANNOTATION.to_owned(), json!(self.description(pod)).to_string())]);
        if let WorkloadKind::Job { max_restarts, .. } = kind {
            annotations.insert(MAX_RESTARTS_ANNOTATION.to_owned(), max_restarts.to_string());
        }
        self.annotate(&mut annotations, &deploy.labels, &at(name, "deploy.labels"));
        let is_job = matches!(kind, WorkloadKind::Job { .. } | WorkloadKind::CronJob { .. });
        if !is_job && deploy.failure_action() == "rollback" {
            annotations.insert(ROLLBACK.to_owned(), "auto".to_owned());
        }
        if is_job && (self.is_awaited(name) || self.is_scheduled(name) || deploy.mode == "replicated-job") {
            annotations.insert(TASK_ANNOTATION.to_owned(), "true".to_owned());
        }
        if let Some(value) = self.before_snapshot(pod) {
            annotations.insert(BEFORE_SNAPSHOT_ANNOTATION.to_owned(), value);
        }
        annotations
    }

    /// The value of [`BEFORE_SNAPSHOT_ANNOTATION`]. The services of a pod stop together, if any of them asks for it.
    fn before_snapshot(&self, pod: &PodBuilder) -> Option<String> {
        let (mut commands, mut must_pause) = (BTreeMap::new(), false);
        for name in &pod.services {
            let setting = self.service(name).extension.before_snapshot();
            match setting.or(self.model.extension.before_snapshot()).and_then(Value::as_str) {
                Some("stop") => return Some("stop".to_owned()),
                Some("pause") => must_pause = true,
                _ => {}
            }
            if let Some(command) = setting
                && is_command(command)
            {
                commands.insert(label(name), command);
            }
        }
        if !commands.is_empty() {
            return Some(json!(commands).to_string());
        }
        // `up` patches the annotations of a Job that keeps running, and so cannot remove one.
        let stored = self.setting.cluster.workload(&pod.name).filter(|stored| stored["kind"] == "Job");
        let was_set = stored.and_then(|job| annotation(job, BEFORE_SNAPSHOT_ANNOTATION)).is_some();
        (must_pause || was_set).then(|| "pause".to_owned())
    }

    fn check_members(&mut self, pod: &PodBuilder, kind: WorkloadKind) {
        let first = &pod.services[0];
        for name in &pod.services[1..] {
            // That a scheduled service shares its pod has been reported.
            if !self.is_scheduled(name) && !self.is_scheduled(first) && self.kind(name).name() != kind.name() {
                self.error(&at(name, "restart"), format!("it shares a pod with {first}; give both the same restart"));
            }
        }
        for name in &pod.services[1..] {
            for path in POD_ATTRIBUTES {
                if self.project.service(name).pointer(&format!("/{}", path.replace('.', "/"))).is_some() {
                    self.warn(&at(name, path), format!("no effect: it shares a pod with {first}, whose settings hold"));
                }
            }
        }
    }

    fn check_update_config(&mut self, pod: &PodBuilder, kind: WorkloadKind) {
        let first = &pod.services[0];
        let service = self.service(first);
        let is_honoured = match (&service.deploy.update_config, kind) {
            (None, _) => true,
            (Some(_), WorkloadKind::Deployment) => !(pod.is_exclusive && service.deploy.starts_first()),
            (Some(update), WorkloadKind::DaemonSet) => update.sets_only_failure_action(),
            (Some(_), WorkloadKind::Job { .. } | WorkloadKind::CronJob { .. }) => false,
        };
        if !is_honoured {
            let description =
                "no effect: it needs restart: always, and no port or device that only one container can have";
            self.warn(&at(first, "deploy.update_config"), description);
        }
        if !matches!(service.deploy.failure_action(), "" | "pause" | "rollback") {
            self.reject(&at(first, "deploy.update_config.failure_action"), "it takes pause or rollback");
        }
        if self.replicas(first) > 1 && service.container_name.is_some() {
            self.error(&at(first, "container_name"), "several replicas cannot have one name; remove it");
        }
    }

    /// The containers of a pod start in their order, and one waits for another's health where it says so.
    fn order_members(&mut self, pod: &mut PodBuilder) {
        for name in &pod.services {
            let mut awaited = Vec::new();
            for (other, dependency) in &self.service(name).depends_on {
                if !pod.services.contains(other) {
                    continue;
                }
                match dependency.condition {
                    DependencyCondition::Started => {}
                    DependencyCondition::Healthy => awaited.push(label(other)),
                    DependencyCondition::Completed => {
                        let path = at(name, format!("depends_on.{other}.condition"));
                        self.reject(&path, "the services of one pod end together");
                    }
                }
            }
            let key = format!("after-healthy.skein.dev/{}", label(name));
            set_or_remove(&mut pod.annotations, &key, (!awaited.is_empty()).then(|| awaited.join(",")));
        }
    }

    /// The workloads that a pod starts after, and those among them with which it is replaced.
    fn order(&self, pod: &mut PodBuilder) -> (BTreeMap<String, String>, BTreeSet<String>) {
        let mut after = BTreeMap::<&str, DependencyCondition>::new();
        let mut follows = BTreeSet::new();
        let stored = |name: &str| self.setting.cluster.workload(name).map(Value::template);
        // The mark changes whenever a followed dependency is replaced, which changes this template too.
        let mut mark = stored(&pod.name).and_then(|own| annotation(own, FOLLOWS)).map(str::to_owned);
        for (workload, service, dependency) in self.dependencies(pod) {
            if self.replicas(service) > 0 {
                let strongest = after.entry(workload).or_default();
                *strongest = dependency.condition.max(*strongest);
            }
            if dependency.restart {
                follows.insert(workload.to_owned());
                let created = self.objects.iter().find(|object| is_workload(object) && name_of(object) == workload);
                let new = created.and_then(|item| annotation(item.template(), HASH));
                if self.setting.starting.contains(service)
                    && stored(workload).is_some_and(|old| annotation(old, HASH) != new)
                {
                    mark = Some(names::hash(&json!([mark, new]).to_string()));
                }
            }
        }
        let after = after.into_iter().map(|(name, condition)| (name.to_owned(), condition_name(condition).to_owned()));
        let after = after.collect();
        set_or_remove(&mut pod.annotations, FOLLOWS, mark);
        (after, follows)
    }

    fn template(&self, pod: &mut PodBuilder) -> Value {
        pod.labels.insert(WORKLOAD.to_owned(), pod.name.clone());
        pod.labels.insert(PROJECT.to_owned(), self.setting.cluster.namespace.clone());
        pod.annotations.insert(ENGINE.to_owned(), without_nulls(json!(pod.engine)).to_string());
        pod.annotations.insert("kubectl.kubernetes.io/default-container".to_owned(), label(&pod.services[0]));
        let mut template = without_nulls(
            json!({"metadata": {"labels": pod.labels, "annotations": pod.annotations}, "spec": pod.spec}),
        );
        let stored = self.setting.cluster.workload(&pod.name).map(Value::template);
        crate::template_hash::set_hash(&mut template, stored);
        template
    }
}

/// As in Docker, the old container stops first unless the file says otherwise: two databases must not share a directory.
fn strategy(pod: &PodBuilder, service: &ServiceConfig, replicas: u64) -> DeploymentStrategy {
    if pod.is_exclusive {
        return DeploymentStrategy::Recreate;
    }
    let step = match service.deploy.update_config.as_ref().and_then(|update| update.parallelism()) {
        Some(0) => PodCount::All,
        parallelism => PodCount::Exactly(parallelism.unwrap_or(1)),
    };
    if service.deploy.starts_first() {
        DeploymentStrategy::RollingUpdate { max_surge: step, max_unavailable: PodCount::Exactly(0) }
    } else if replicas > 1 {
        DeploymentStrategy::RollingUpdate { max_surge: PodCount::Exactly(0), max_unavailable: step }
    } else {
        DeploymentStrategy::Recreate
    }
}

/// As stored in a workload's [`WorkloadSummary`].
fn condition_name(condition: DependencyCondition) -> &'static str {
    match condition {
        DependencyCondition::Started => "started",
        DependencyCondition::Healthy => "healthy",
        DependencyCondition::Completed => "completed",
    }
}

/// Whether a value of `x-skein.beforeSnapshot` is a command.
pub(super) fn is_command(setting: &Value) -> bool {
    setting.as_array().is_some_and(|words| !words.is_empty() && words.iter().all(Value::is_string))
}
