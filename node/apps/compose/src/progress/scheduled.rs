//! How a scheduled service is: what its last run did, and when the next is due.

use serde::Serialize;
use serde_json::Value;
use skein_status::HealthState;
use skein_values::schedule::CronSchedule;
use skein_values::time::{parse_rfc3339, rfc3339};

use crate::cluster::{ClusterState, is, is_finished, is_scheduled, is_stopped, summary_of};
use crate::json::JsonExt as _;

/// When a service runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceSchedule {
    pub services: Vec<String>,
    /// As in the Compose file.
    pub schedule: String,
    /// `None` means UTC.
    pub time_zone: Option<String>,
    /// In Unix milliseconds. `None` while the service is stopped.
    pub next_ms: Option<u64>,
    pub last_run: Option<ScheduledRun>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledRun {
    /// In Unix milliseconds.
    pub started_ms: u64,
    pub state: HealthState,
    pub word: &'static str,
}

impl ScheduledRun {
    fn from_job(job: &Value) -> Option<Self> {
        let (state, word) = match (is(job, "Failed"), is_finished(job)) {
            (true, _) => (HealthState::Bad, "failed"),
            (false, true) => (HealthState::Ok, "succeeded"),
            (false, false) => (HealthState::Busy, "running"),
        };
        Some(ScheduledRun { started_ms: parse_rfc3339(job["metadata"]["creationTimestamp"].text())?, state, word })
    }
}

/// The project's scheduled services.
pub fn schedules(cluster: &ClusterState) -> Vec<ServiceSchedule> {
    let schedule = |cron_job: &Value| ServiceSchedule {
        services: summary_of(cron_job).services,
        schedule: cron_job["spec"]["schedule"].text().to_owned(),
        time_zone: cron_job["spec"]["timeZone"].as_str().map(str::to_owned),
        next_ms: next_run(cluster, cron_job).filter(|_| !is_stopped(cron_job)),
        last_run: cluster
            .runs(cron_job)
            .into_iter()
            .filter_map(ScheduledRun::from_job)
            .max_by_key(|run| run.started_ms),
    };
    cluster.workloads().filter(|workload| is_scheduled(workload)).map(schedule).collect()
}

/// The health of a CronJob that is not suspended, and its state in words.
pub(super) fn describe(cluster: &ClusterState, cron_job: &Value) -> (HealthState, String) {
    let runs = cluster.runs(cron_job);
    let next = next_run(cluster, cron_job).map_or_else(String::new, |at_ms| format!(", next at {}", rfc3339(at_ms)));
    match runs.iter().max_by_key(|job| job["metadata"]["creationTimestamp"].text()) {
        _ if runs.iter().any(|job| !is_finished(job)) => (HealthState::Ok, "scheduled, running now".to_owned()),
        Some(last) if is(last, "Failed") => (HealthState::Bad, format!("scheduled, last run failed{next}")),
        _ => (HealthState::Done, format!("scheduled{next}")),
    }
}

/// `None` without a clock.
fn next_run(cluster: &ClusterState, cron_job: &Value) -> Option<u64> {
    let (spec, now_ms) = (&cron_job["spec"], cluster.now_ms?);
    let created_ms = parse_rfc3339(cron_job["metadata"]["creationTimestamp"].text()).unwrap_or(now_ms);
    // The API rejects a schedule that cannot be read.
    CronSchedule::read(spec["schedule"].text(), spec["timeZone"].as_str(), created_ms).ok()?.next(now_ms)
}
