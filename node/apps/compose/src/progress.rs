//! How a project's services are: for `ps`, while `up` waits, and afterwards where they answer.
//!
//! `up --wait` accepts a service without a `healthcheck` once it has run for 5 s. After a crash, the service must run until it no longer
//! counts as [crashing](skein_status::health). In a crash loop, the command fails after eight restarts, or after 30 s.

mod ports;
mod scheduled;
mod wait;

use serde::Serialize;
use serde_json::Value;
use skein_status::HealthState;
use skein_status::health::{self, ContainerExit, MAX_RECOVERY_TIME, PodHealth};
use skein_values::compose::TASK_ANNOTATION;
use skein_values::time::parse_rfc3339;

use self::ports::{PortProgress, ports};
pub use self::ports::{addresses, caveats};
pub use self::scheduled::{ScheduledRun, ServiceSchedule, schedules};
pub use self::wait::{STANDSTILL_LIMIT, ServiceWait, WaitError};
use crate::cluster::{
    ClusterState, annotation, fingerprint, is, is_same_pod, is_scheduled, is_stopped, name_of, needs, summary_of,
};
use crate::json::JsonExt as _;
use crate::names::{CONTAINER_NAME, ENGINE, POD, label};
use crate::problem::Problem;

/// For how many seconds `up` waits for a start error or a crash loop to pass.
const START_ERROR_TIMEOUT_S: u64 = 30;
/// For how many seconds `up` waits for a container that is being restarted without a back-off, so that a following `exec` finds it.
const RESTART_TIMEOUT_S: u64 = 5;
/// After how many restarts `up --wait` gives up on a crash loop, which takes 25 s. Earlier crashes may be for a database that is still
/// starting.
const MAX_CRASH_RESTARTS: u64 = 8;
/// How long a busy node may take to call a container without a health check ready, in seconds.
const IMAGE_CHECK_LOOKUP_S: u64 = 10;
/// How many seconds a container without a health check must run before `up --wait` trusts it.
const SETTLE_S: u64 = skein_status::rollout::SETTLE_TIME.as_secs();
/// How long `up` waits beyond a health check's own limit. That limit leaves out the time that the engine takes to start the check,
/// and the result's way from another machine, which on a busy one are longer than a check of a second or two.
const HEALTH_REPORT_DELAY_S: u64 = 10;

/// How far a service is, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceStage {
    /// It cannot start.
    Stuck,
    /// It has ended with an error, and is not started again.
    Failed,
    /// Its machine is lost, so nobody knows.
    Unknown,
    /// Its node could not start it, and tries again.
    Retrying,
    /// It has not started yet.
    Waiting,
    /// It has started, and is not healthy or restarts.
    Started,
    /// It runs, and is healthy if it has a check.
    Running,
    /// It runs on a schedule, whether or not a run is in progress.
    Scheduled,
    /// It has ended without an error.
    Completed,
    /// It is stopped, or has no replicas.
    Stopped,
}

impl ServiceStage {
    /// The nearest of the states that Docker knows.
    pub fn docker_state(self) -> &'static str {
        match self {
            ServiceStage::Stuck | ServiceStage::Retrying | ServiceStage::Waiting | ServiceStage::Scheduled => "created",
            ServiceStage::Unknown => "dead",
            ServiceStage::Started | ServiceStage::Running => "running",
            ServiceStage::Failed | ServiceStage::Completed | ServiceStage::Stopped => "exited",
        }
    }
}

/// One container of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerProgress {
    /// Its pod's name.
    pub name: String,
    pub service: String,
    /// Its name in the pod.
    pub container: String,
    /// Its name for `docker` on its machine.
    pub docker_name: String,
    /// During an update, and for the earlier runs of a scheduled service, it differs from the service's.
    pub image: String,
    /// Its image's id on its machine; empty until it has started.
    #[serde(skip)]
    pub image_id: String,
    /// When its node accepted its pod, in RFC 3339. Older lines in its log are from earlier pods.
    #[serde(skip)]
    pub pod_start_time: Option<String>,
    /// Whether it has a process that is not being stopped.
    #[serde(skip)]
    has_process: bool,
    /// How `skein status` rates it.
    #[serde(skip)]
    pub health: HealthState,
    #[serde(skip)]
    is_crash_looping: bool,
    /// How many seconds it must be seen running before it counts as up.
    #[serde(skip)]
    settle_s: u64,
    /// For how many whole seconds it has run, by this computer's clock.
    #[serde(skip)]
    uptime_s: u64,
    /// Its machine; empty until it has one.
    #[serde(rename = "Machine")]
    pub node: String,
    /// How far it is.
    pub state: ServiceStage,
    /// The container's `state` in words.
    pub status: String,
    /// Its last exit code.
    pub exit_code: Option<u8>,
    /// How often it has restarted.
    pub restarts: u64,
}

impl ContainerProgress {
    /// Whether a command can run in it.
    pub fn is_running(&self) -> bool {
        self.has_process && matches!(self.state, ServiceStage::Started | ServiceStage::Running)
    }
}

/// A service as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceProgress {
    /// Its name.
    pub service: String,
    pub image: String,
    /// How far its worst container is.
    pub state: ServiceStage,
    /// The service's `state` in words.
    pub status: String,
    /// The service's containers, including containers that are being replaced.
    pub containers: Vec<ContainerProgress>,
    /// Its published ports, such as `8080->80/tcp`.
    pub ports: Vec<String>,
    /// Whether its workload differs from what any one `up` wrote.
    pub is_mixed: bool,
    /// How `skein status` rates its worst container.
    #[serde(skip)]
    pub health: HealthState,
    /// How often a current container that keeps crashing has restarted; `None`: none does.
    #[serde(skip)]
    crash_restarts: Option<u64>,
    /// How many replicas a rolling update has not reached yet, while it waits for one that has started.
    #[serde(skip)]
    missing_replicas: u64,
    #[serde(skip)]
    settle_s: u64,
    #[serde(skip)]
    exit_code: Option<u8>,
    #[serde(skip)]
    awaited: AwaitedService,
    #[serde(skip)]
    patience_s: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AwaitedService {
    Start,
    Health,
    Completion,
}

impl ServiceProgress {
    /// The nearest of the states that Docker knows.
    pub fn docker_state(&self) -> &'static str {
        match self.state {
            ServiceStage::Scheduled if self.containers.iter().any(ContainerProgress::is_running) => "running",
            _ if self.is_between_runs() => "restarting",
            state => state.docker_state(),
        }
    }

    /// Leaves out the containers of a scheduled service's earlier runs.
    pub fn drop_ended_runs(&mut self) {
        if self.state == ServiceStage::Scheduled {
            self.containers.retain(|run| !matches!(run.state, ServiceStage::Completed | ServiceStage::Failed));
        }
    }

    fn is_between_runs(&self) -> bool {
        self.state == ServiceStage::Started && !self.containers.iter().any(ContainerProgress::is_running)
    }

    /// For how many seconds it had been running in `earlier`, if it still has the same processes. So a clock that differs from its
    /// node's cannot make a new container pass for an old one.
    pub fn earlier_uptime_s(&self, earlier: &[ServiceProgress]) -> u64 {
        let earlier = earlier
            .iter()
            .find(|service_progress| service_progress.service == self.service && self.state == ServiceStage::Running);
        let uptime_s = |container: &ContainerProgress| {
            let is_same = |container_progress: &&ContainerProgress| {
                container_progress.name == container.name && container_progress.restarts == container.restarts
            };
            let same = earlier.and_then(|service| service.containers.iter().find(is_same));
            same.map_or(0, |same| same.uptime_s.min(container.uptime_s))
        };
        self.containers.iter().map(uptime_s).min().unwrap_or(0)
    }

    /// Whether `up` is done with it, if it has been in this stage for so long. With `wait` it must be healthy: it passes
    /// its check or, without one, has run for some seconds. One that has just crashed must outlive its last run.
    ///
    /// # Errors
    /// Why `up` gives up.
    pub fn is_up(&self, wait: bool, since_s: u64) -> Result<bool, String> {
        // A rolling update goes on only once its new containers are healthy.
        let needs_health = wait || self.missing_replicas > 0;
        let awaited = self.awaited.max(if needs_health { AwaitedService::Health } else { AwaitedService::Start });
        let ServiceProgress { service, status, .. } = self;
        let health_timeout_s = self.patience_s.saturating_add(HEALTH_REPORT_DELAY_S);
        let crash_restarts = self.crash_restarts.filter(|_| awaited == AwaitedService::Health);
        match self.state {
            ServiceStage::Started if crash_restarts.is_some() => {
                let is_hopeless = crash_restarts >= Some(MAX_CRASH_RESTARTS) || since_s > START_ERROR_TIMEOUT_S;
                // An attempt that runs gets its chance, for as long as its check allows.
                let is_running = self.containers.iter().all(ContainerProgress::is_running);
                if is_hopeless && (!is_running || since_s > health_timeout_s.max(START_ERROR_TIMEOUT_S)) {
                    Err(format!("{service} keeps crashing: {status}"))
                } else {
                    Ok(false)
                }
            }
            ServiceStage::Stuck => Err(format!("{service} cannot start: {status}")),
            ServiceStage::Failed if awaited > AwaitedService::Start => Err(format!("{service} has failed: {status}")),
            ServiceStage::Started if awaited == AwaitedService::Health && since_s > health_timeout_s => {
                Err(format!("{service} is unhealthy after {health_timeout_s} s: {status}"))
            }
            ServiceStage::Retrying | ServiceStage::Unknown if since_s > START_ERROR_TIMEOUT_S => {
                Err(format!("{service} cannot start: {status}"))
            }
            ServiceStage::Retrying | ServiceStage::Unknown | ServiceStage::Waiting => Ok(false),
            ServiceStage::Started => {
                let starts_soon = self.is_between_runs() && self.crash_restarts.is_none();
                Ok(awaited == AwaitedService::Start && (!starts_soon || since_s >= RESTART_TIMEOUT_S))
            }
            ServiceStage::Running => Ok(awaited != AwaitedService::Completion && (!wait || since_s >= self.settle_s)),
            ServiceStage::Failed | ServiceStage::Scheduled | ServiceStage::Completed | ServiceStage::Stopped => {
                Ok(true)
            }
        }
    }
}

/// One container of a pod, as far as that can be told without a clock.
pub fn container(pod: &Value, service: &str) -> ContainerProgress {
    container_at(pod, service, None)
}

fn container_at(pod: &Value, service: &str, now_ms: Option<u64>) -> ContainerProgress {
    let name = label(service);
    let status = health::container_status(pod, &name);
    let spec = pod["spec"]["containers"].items().iter().find(|spec| spec["name"] == *name).unwrap_or(&Value::Null);
    let (health, exit) = (PodHealth::from_container(pod, &name, now_ms), ContainerExit::from_container(status));
    let (state, mut words) = describe(health, exit, waiting_reason(pod, status));
    // Without a `healthcheck`, the node first has to find out whether the image has one.
    let has_check = spec["readinessProbe"].is_object();
    let is_new = now_ms.is_some() && uptime_s(status, now_ms).is_none_or(|uptime_s| uptime_s < IMAGE_CHECK_LOOKUP_S);
    if matches!(health, PodHealth::NotReady) && is_new && !has_check {
        "running".clone_into(&mut words);
    }
    let is_stopping = matches!(state, ServiceStage::Running | ServiceStage::Started)
        && !pod["metadata"]["deletionTimestamp"].is_null();
    ContainerProgress {
        name: name_of(pod).to_owned(),
        service: service.to_owned(),
        docker_name: docker_name(pod, &name).unwrap_or_else(|| name_of(pod).to_owned()),
        image: spec["image"].text().to_owned(),
        image_id: status["imageID"].text().to_owned(),
        pod_start_time: pod["status"]["startTime"].as_str().map(str::to_owned),
        has_process: status["state"]["running"].is_object() && pod["metadata"]["deletionTimestamp"].is_null(),
        health: health.state(health::is_overdue(pod, now_ms)),
        is_crash_looping: matches!(health, PodHealth::CrashLooping { .. }),
        settle_s: settle_s(pod, &name, now_ms),
        uptime_s: uptime_s(status, now_ms).unwrap_or(0),
        container: name,
        node: pod["spec"]["nodeName"].text().to_owned(),
        state,
        status: if is_stopping { "stopping".to_owned() } else { words },
        exit_code: exit.map(|exit| u8::try_from(exit.code).unwrap_or(u8::MAX)),
        restarts: status["restartCount"].as_u64().unwrap_or(0),
    }
}

/// A container's stage, and the same in words. `reason` is what [`waiting_reason`] gives.
fn describe(health: PodHealth<'_>, exit: Option<ContainerExit>, reason: &str) -> (ServiceStage, String) {
    let (stage, words) = match health {
        PodHealth::Ready => (ServiceStage::Running, "running"),
        PodHealth::NotReady => (ServiceStage::Started, "running, not healthy"),
        PodHealth::CrashLooping { exit, is_running: true, .. } => {
            return (ServiceStage::Started, format!("running again after it exited with {}", exit.code));
        }
        PodHealth::CrashLooping { exit, .. }
        | PodHealth::Restarting { exit: exit @ ContainerExit { is_own_exit: true, .. }, .. } => {
            return (ServiceStage::Started, format!("exited with {}, restarting", exit.code));
        }
        PodHealth::Restarting { message: "", .. } => (ServiceStage::Started, "restarting"),
        PodHealth::Succeeded => (ServiceStage::Completed, "completed"),
        PodHealth::Failed { .. } => {
            return (
                ServiceStage::Failed,
                exit.map_or_else(|| reason.to_owned(), |exit| format!("exited with {}", exit.code)),
            );
        }
        PodHealth::NodeLost => (ServiceStage::Unknown, "unknown, its machine is lost"),
        PodHealth::Frozen { .. } => (ServiceStage::Unknown, "frozen until its node reaches the others"),
        PodHealth::Paused { .. } => (ServiceStage::Unknown, "paused"),
        PodHealth::ImageUnavailable { is_retrying: false, .. } | PodHealth::StartFailed { is_retrying: false, .. } => {
            (ServiceStage::Stuck, reason)
        }
        PodHealth::StartFailed { .. } => (ServiceStage::Retrying, reason),
        PodHealth::Starting { .. }
        | PodHealth::Restarting { .. }
        | PodHealth::ImageUnavailable { .. }
        | PodHealth::InvalidSpec { .. }
        | PodHealth::Unschedulable { .. }
        | PodHealth::WaitingForDevice { .. }
        | PodHealth::WaitingForDependency { .. }
        | PodHealth::WaitingForLease { .. }
        | PodHealth::Importing => (if exit.is_some() { ServiceStage::Started } else { ServiceStage::Waiting }, reason),
    };
    (stage, words.to_owned())
}

/// The most specific text about why a container does not run.
fn waiting_reason<'a>(pod: &'a Value, status: &'a Value) -> &'a str {
    let conditions = pod["status"]["conditions"].items();
    let unplaced =
        conditions.iter().find(|condition| condition["type"] == "PodScheduled" && condition["status"] == "False");
    let sources = [&status["state"]["waiting"], unplaced.unwrap_or(&Value::Null), &pod["status"]];
    let mut texts = sources.into_iter().flat_map(|source| [source["message"].text(), source["reason"].text()]);
    texts.find(|text| !text.is_empty()).filter(|text| *text != "ContainerCreating").unwrap_or("starting")
}

/// A status has the start without its fraction of a second.
fn uptime_s(status: &Value, now_ms: Option<u64>) -> Option<u64> {
    let started_ms = parse_rfc3339(status["state"]["running"]["startedAt"].text())?;
    (now_ms?.checked_sub(started_ms)? / 1000).checked_sub(1)
}

/// See [`ContainerProgress::settle_s`]. The first restart is immediate, so the waiter may have counted the crashed run too.
fn settle_s(pod: &Value, name: &str, now_ms: Option<u64>) -> u64 {
    let status = health::container_status(pod, name);
    let early_exit =
        ContainerExit::from_container(status).filter(|exit| exit.is_own_exit && exit.ran_for < MAX_RECOVERY_TIME);
    let unproven = early_exit.filter(|exit| !now_ms.is_some_and(|now_ms| health::has_recovered(status, exit, now_ms)));
    let spec = pod["spec"]["containers"].items().iter().find(|spec| spec["name"] == name);
    match unproven {
        Some(exit) => exit.recovery_time().as_secs(),
        None if spec.is_some_and(|spec| spec["readinessProbe"].is_object()) => 0,
        None => SETTLE_S,
    }
}

/// `None`: the pod has no such label.
fn docker_name(pod: &Value, container: &str) -> Option<String> {
    let engine: Value = serde_json::from_str(annotation(pod, ENGINE)?).ok()?;
    Some(engine[container]["labels"][CONTAINER_NAME].as_str()?.replace(POD, name_of(pod)))
}

/// The named services, or all, by name.
///
/// # Errors
/// When the cluster does not have one.
pub fn services(cluster: &ClusterState, named: &[String]) -> Result<Vec<ServiceProgress>, Problem> {
    let mut all = Vec::new();
    for workload in cluster.named(named)? {
        let chosen = summary_of(workload).services.into_iter().filter(|name| named.is_empty() || named.contains(name));
        all.extend(chosen.map(|name| with_schedule(service(cluster, workload, name), cluster, workload)));
    }
    all.sort_by(|one, other| one.service.cmp(&other.service));
    Ok(all)
}

/// The named services of which a container has exited, each with its code. What others wait for is meant to complete,
/// so that counts only for the `judge`.
///
/// # Errors
/// When the cluster does not have one.
pub fn exits(cluster: &ClusterState, named: &[String], judge: Option<&str>) -> Result<Vec<(String, u8)>, Problem> {
    let counts = |service: &ServiceProgress| {
        service.exit_code != Some(0)
            || service.awaited != AwaitedService::Completion
            || judge == Some(service.service.as_str())
    };
    Ok(services(cluster, named)?
        .into_iter()
        .filter(counts)
        .filter_map(|service| Some((service.service, service.exit_code?)))
        .collect())
}

fn service(cluster: &ClusterState, workload: &Value, name: String) -> ServiceProgress {
    let (summary, template, pods) = (summary_of(workload), workload.template(), cluster.pods(name_of(workload)));
    let is_current = |pod: &&&Value| is_same_pod(pod, template) && pod["metadata"]["deletionTimestamp"].is_null();
    let current: Vec<ContainerProgress> =
        pods.iter().filter(is_current).map(|pod| container_at(pod, &name, cluster.now_ms)).collect();
    let mut live: Vec<&ContainerProgress> =
        current.iter().filter(|container| container.state != ServiceStage::Failed).collect();
    let desired = match workload["kind"].text() {
        "DaemonSet" => workload["status"]["desiredNumberScheduled"].as_u64().unwrap_or(1).max(1),
        // A replica that has exited with an error is not replaced.
        "Job" if summary.replicas > 1 => {
            let failed = current
                .iter()
                .filter(|container| container.state == ServiceStage::Failed && container.exit_code.is_some());
            summary.replicas.saturating_sub(failed.count() as u64).max(1)
        }
        _ => workload["spec"]["replicas"].as_u64().unwrap_or(summary.replicas),
    };
    // The pods of a lost machine count only until others have taken their places.
    if live.iter().filter(|container| container.state != ServiceStage::Unknown).count() as u64 >= desired {
        live.retain(|container| container.state != ServiceStage::Unknown);
    }
    let is_replacing = pods.len() > current.len();
    let (state, status) = match live.iter().min_by_key(|container| container.state) {
        _ if is(workload, "Complete") => (ServiceStage::Completed, "completed".to_owned()),
        _ if is(workload, "Failed") => {
            let code = current.iter().find_map(|container| container.exit_code);
            (
                ServiceStage::Failed,
                code.map_or_else(
                    || "it has ended before it was complete".to_owned(),
                    |code| format!("exited with {code}"),
                ),
            )
        }
        _ if is_stopped(workload) || desired == 0 => (ServiceStage::Stopped, "stopped".to_owned()),
        Some(worst) if live.len() as u64 >= desired || worst.state < ServiceStage::Waiting => {
            (worst.state, worst.status.clone())
        }
        Some(worst) if is_replacing && worst.state <= ServiceStage::Started => (worst.state, worst.status.clone()),
        _ if is_replacing => (ServiceStage::Waiting, "being replaced".to_owned()),
        _ => (ServiceStage::Waiting, "waiting for a pod".to_owned()),
    };
    let waiting = cluster.workloads().filter(|item| !is_stopped(item));
    let waits = waiting.flat_map(needs).filter(|need| need.0 == name_of(workload));
    let awaited = waits.map(|need| match need.1 {
        "healthy" => AwaitedService::Health,
        "completed" => AwaitedService::Completion,
        _ => AwaitedService::Start,
    });
    let own = template["spec"]["containers"].items().iter().find(|container| container["name"] == *label(&name));
    ServiceProgress {
        image: own.map_or("", |item| item["image"].text()).to_owned(),
        containers: pods.iter().map(|pod| container_at(pod, &name, cluster.now_ms)).collect(),
        ports: ports(cluster, workload).iter().map(PortProgress::mapping).collect(),
        health: health_of(state, &live),
        crash_restarts: live
            .iter()
            .filter(|container| container.is_crash_looping)
            .map(|container| container.restarts)
            .max(),
        missing_replicas: if state == ServiceStage::Started { desired.saturating_sub(live.len() as u64) } else { 0 },
        settle_s: live.iter().map(|container| container.settle_s).max().unwrap_or(0),
        is_mixed: summary.fingerprint != fingerprint(workload),
        awaited: awaited.max().unwrap_or(AwaitedService::Start),
        patience_s: summary.patience_s.saturating_add(own.map_or(0, further_timeouts_s)),
        exit_code: current.iter().filter_map(|container| container.exit_code).max(),
        service: name,
        state,
        status,
    }
}

/// The runs of a scheduled service come and go, so no command waits for one, or takes its exit for the service's.
fn with_schedule(service: ServiceProgress, cluster: &ClusterState, workload: &Value) -> ServiceProgress {
    if !is_scheduled(workload) {
        return service;
    } else if is_stopped(workload) {
        return ServiceProgress { exit_code: None, ..service };
    }
    let (health, status) = scheduled::describe(cluster, workload);
    ServiceProgress { state: ServiceStage::Scheduled, status, health, exit_code: None, ..service }
}

/// The health of a service in this stage, with these current containers.
fn health_of(stage: ServiceStage, live: &[&ContainerProgress]) -> HealthState {
    let worst = live.iter().map(|container| container.health).min();
    match stage {
        ServiceStage::Scheduled | ServiceStage::Completed | ServiceStage::Stopped => HealthState::Done,
        ServiceStage::Failed => HealthState::Bad,
        ServiceStage::Waiting => worst.map_or(HealthState::Busy, |worst| worst.min(HealthState::Busy)),
        ServiceStage::Stuck
        | ServiceStage::Unknown
        | ServiceStage::Retrying
        | ServiceStage::Started
        | ServiceStage::Running => worst.unwrap_or(HealthState::Busy),
    }
}

/// The summary allows for one health check that hangs. In Docker each of them may, and the interval begins only when it has ended.
fn further_timeouts_s(container: &Value) -> u64 {
    let number = |field: &str| container["readinessProbe"][field].as_u64().unwrap_or(0);
    number("timeoutSeconds").saturating_mul(number("failureThreshold").saturating_sub(1))
}

/// The services with data whose containers may still run on a machine that is away, each with that machine. They end when it is back.
/// Containers on replicated volumes have ended by themselves.
pub fn out_of_reach(cluster: &ClusterState, workloads: &[&str]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for workload in workloads.iter().filter_map(|name| cluster.workload(name)) {
        let is_away = |node_name: &&str| cluster.find("Node", node_name).is_some_and(|node| !is(node, "Ready"));
        let pods = cluster
            .pods(name_of(workload))
            .into_iter()
            .filter(|pod| !matches!(pod["status"]["phase"].text(), "Succeeded" | "Failed"));
        let node_name = pods.filter_map(|pod| pod["spec"]["nodeName"].as_str()).find(is_away);
        let is_tied = !crate::survival::ties_in(cluster, workload).is_empty();
        found.extend(
            node_name.filter(|_| is_tied).map(|item| (summary_of(workload).services.join(", "), item.to_owned())),
        );
    }
    found
}

/// What keeps each workload of `config --objects` on one machine, if anything does.
pub fn ties(object: &Value) -> Vec<String> {
    summary_of(object).ties
}

/// An exited replica, or an exited service in a shared pod, can start again only with the rest of its Job. `up` and `start` do not
/// interrupt the Job's running containers.
pub(crate) fn warning_of_exited(cluster: &ClusterState, workload: &Value) -> Option<String> {
    let pods = cluster.pods(name_of(workload));
    let present = pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let containers = Vec::from_iter(present.flat_map(|pod| pod["status"]["containerStatuses"].items()));
    let has_state = |state: &str| containers.iter().any(|container| container["state"][state].is_object());
    let is_service = workload["kind"] == "Job" && annotation(workload, TASK_ANNOTATION).is_none();
    let services = summary_of(workload).services;
    (is_service && has_state("terminated") && has_state("running")).then(|| {
        format!(
            "A container of {} has exited, and starts again only together with the others: skein compose restart {}",
            services.join(", "),
            services.join(" ")
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn up_gives_up_on_a_container_that_its_node_keeps_failing_to_start() {
        let waiting = json!({"reason": "CreateContainerError", "message": "no such user"});
        let pod = json!({"status": {"containerStatuses": [{"name": "web", "state": {"waiting": waiting}}]}});
        let ContainerProgress { service, state, status, .. } = container(&pod, "web");
        let (image, containers, ports, awaited) = (String::new(), Vec::new(), Vec::new(), AwaitedService::Start);
        let web = ServiceProgress {
            service,
            image,
            state,
            status,
            containers,
            ports,
            is_mixed: false,
            health: HealthState::Bad,
            crash_restarts: None,
            missing_replicas: 0,
            settle_s: 0,
            exit_code: None,
            awaited,
            patience_s: 0,
        };
        assert_eq!(web.is_up(false, 1), Ok(false));
        assert_eq!(web.is_up(false, 60), Err("web cannot start: no such user".to_owned()));
    }
}
