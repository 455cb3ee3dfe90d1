//! Records how backups are doing in a ConfigMap, so that every node can tell without the repository or the schedule's key.

use serde_json::{Value, json};
use skein_api::backend::ApiRef;
use skein_api::shell::now_ms;
use skein_api::writer::Address;
use skein_backup::{Error, Health, Schedule};
use skein_core::node::Node;
use skein_kube::resource::{CONFIG_MAPS, Resource, SECRETS};
use tracing::warn;

use super::Backups;
use super::schedule::{NAME, NAMESPACE, shortened};

/// The ConfigMap's keys. It has the name of the schedule's Secret.
const EVERY: &str = "everyMs";
const SCHEDULED: &str = "scheduledMs";
const LAST_GOOD: &str = "lastGoodMs";
const FAILURE: &str = "failure";

/// How backups are doing. `None`: none was ever made or scheduled.
#[must_use]
pub fn health(node: &Node) -> Option<Health> {
    let get = |resource: &Resource| {
        node.projection().get(&ApiRef { kind: resource.kind(), namespace: NAMESPACE.into(), name: NAME.into() })
    };
    read(&get(&CONFIG_MAPS)?.value["data"], get(&SECRETS).is_some())
}

fn read(data: &Value, has_schedule: bool) -> Option<Health> {
    let number = |key: &str| data[key].as_str()?.parse::<u64>().ok();
    let health = Health {
        every_ms: number(EVERY).filter(|_| has_schedule),
        scheduled_ms: number(SCHEDULED).unwrap_or(0),
        last_good_ms: number(LAST_GOOD),
        failure: data[FAILURE].as_str().map(str::to_owned),
    };
    (health != Health::default()).then_some(health)
}

impl Backups {
    /// Records the end of a backup: its error, or none.
    pub(crate) async fn note_attempt(&self, error: Option<&Error>) {
        let data = match error {
            None => json!({LAST_GOOD: now_ms().to_string(), FAILURE: null}),
            Some(error) => json!({FAILURE: shortened(error)}),
        };
        self.note(data).await;
    }

    /// Records that a schedule begins now.
    pub(crate) async fn note_schedule(&self, schedule: &Schedule) {
        let (every_ms, scheduled_ms) = (schedule.every_s.saturating_mul(1000).to_string(), now_ms().to_string());
        self.note(json!({EVERY: every_ms, SCHEDULED: scheduled_ms})).await;
    }

    /// Records that no further backup is expected, so that a failed one is no trouble any more.
    pub(crate) async fn note_stop(&self) {
        self.note(json!({EVERY: null, FAILURE: null})).await;
    }

    /// Records a schedule that an older release has set, or whose record was deleted.
    pub(crate) async fn note_schedule_if_unknown(&self, schedule: &Schedule) {
        let is_unknown = self.handle.query(|node, _| health(node).is_none_or(|health| health.every_ms.is_none())).await;
        if matches!(is_unknown, Ok(true)) && self.is_in_charge(None).await {
            self.note_schedule(schedule).await;
        }
    }

    /// Sets keys, and removes those that are `null`.
    async fn note(&self, data: Value) {
        let noted = self.writer().set_data(&Address::of(&CONFIG_MAPS, NAMESPACE), NAME, data).await;
        if let Err(error) = noted {
            warn!(%error, "the state of backups was not recorded, so skein status may be behind");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_counts_only_while_its_schedule_exists() {
        let data = json!({EVERY: "60000", SCHEDULED: "5", LAST_GOOD: "7", FAILURE: "full"});
        let health =
            Health { every_ms: Some(60_000), scheduled_ms: 5, last_good_ms: Some(7), failure: Some("full".into()) };
        assert_eq!(read(&data, true), Some(health.clone()));
        assert_eq!(read(&data, false), Some(Health { every_ms: None, ..health }));
        assert_eq!(read(&Value::Null, false), None);
    }
}
