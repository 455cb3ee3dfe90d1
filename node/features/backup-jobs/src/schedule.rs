//! Stores the schedule of backups in a Secret, and follows it: the leader for a bucket, the directory's node for a directory.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use serde_json::{Value, json};
use skein_api::backend::ApiRef;
use skein_api::state::now_ms;
use skein_backup::{
    BackupCluster as _, BackupSchedule, Error, ProgressSink, Repository, Result, StatusError, VerifiedBackup,
};
use skein_kube::resource::SECRETS;
use skein_kube::time::rfc3339;
use skein_values::verb::ApiVerb;
use tokio::time::Instant;
use tracing::{info, warn};

use super::BackupService;
use crate::record::{ENDED_NAME, NAME, NAMESPACE, shortened};

const FIELD: &str = "schedule";
/// How often the schedule is looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait after a failure, in milliseconds.
const RETRY_MS: u64 = 600_000;
/// The longest time between two looks at the repository, in milliseconds.
const MAX_WAIT_MS: u64 = 24 * 3_600_000;

/// When to look at the repository again. Either clock may say so: the wall clock counts the time asleep, and the other never steps back.
#[derive(Debug, Clone, Copy)]
struct NextCheck {
    wall_ms: u64,
    running: Instant,
}

impl NextCheck {
    fn at(wall_ms: u64, now_ms: u64, now: Instant) -> Self {
        NextCheck { wall_ms, running: now + Duration::from_millis(wall_ms.saturating_sub(now_ms).min(MAX_WAIT_MS)) }
    }

    fn rings(self, now_ms: u64, now: Instant) -> bool {
        now_ms >= self.wall_ms || now >= self.running
    }
}

impl BackupService {
    /// The schedule. Fails if the Secret was changed by hand.
    pub(crate) async fn schedule(&self) -> Result<Option<BackupSchedule>> {
        self.read_sealed(NAME).await
    }

    /// The schedule that was ended last, unless another has been set since.
    pub(crate) async fn ended_schedule(&self) -> Result<Option<BackupSchedule>> {
        self.read_sealed(ENDED_NAME).await
    }

    /// Deletes the ended schedule, with its bucket's credentials. Returns whether there was one.
    pub(crate) async fn forget_ended_schedule(&self) -> Result<bool> {
        self.delete_secret(ENDED_NAME).await
    }

    pub(crate) async fn store_schedule(&self, schedule: &BackupSchedule) -> Result<()> {
        self.write_sealed(NAME, schedule).await?;
        self.note_schedule(schedule).await;
        if let Err(error) = self.forget_ended_schedule().await {
            warn!(%error, "the Secret {ENDED_NAME} is no longer needed, and was not deleted");
        }
        Ok(())
    }

    async fn read_sealed(&self, name: &str) -> Result<Option<BackupSchedule>> {
        let secret = ApiRef { kind: SECRETS.kind(), namespace: NAMESPACE.into(), name: name.into() };
        let Some(secret) = self.handle.api.backend.get(secret).await.map_err(Error::other)? else { return Ok(None) };
        let sealed = BASE64.decode(secret.value["data"][FIELD].as_str().unwrap_or_default()).unwrap_or_default();
        let foreign = || Error::Other(format!("the Secret {name} is unreadable; run skein backup --every again"));
        BackupSchedule::open(self.sealing_key().as_bytes(), &sealed).map(Some).ok_or_else(foreign)
    }

    async fn write_sealed(&self, name: &str, schedule: &BackupSchedule) -> Result<()> {
        let sealed = BASE64.encode(schedule.seal(self.sealing_key().as_bytes())?);
        let secret = json!({"metadata": {"name": name}, "data": {FIELD: sealed}});
        let stored = match self.call(ApiVerb::Create, collection("secrets"), secret.clone()).await {
            Err(StatusError { code: 409, .. }) => self.call(ApiVerb::Replace, secret_path(name), secret).await,
            stored => stored,
        };
        stored.map(drop).map_err(Error::other)
    }

    /// Returns whether it existed.
    async fn delete_secret(&self, name: &str) -> Result<bool> {
        match self.call(ApiVerb::Delete, secret_path(name), Value::Null).await {
            Err(StatusError { code: 404, .. }) => Ok(false),
            deleted => deleted.map(|_| true).map_err(Error::other),
        }
    }

    /// Brings the schedule back after a whole restore, unless this cluster has had backups of its own. Without `apply` it only says so.
    pub(crate) async fn resume_schedule(
        &self,
        restore: &VerifiedBackup,
        apply: bool,
        report: ProgressSink<'_>,
    ) -> Result<()> {
        let has_had_backups = self.handle.query(|node, _| super::health(node).is_some()).await.map_err(Error::other)?;
        if has_had_backups || self.schedule().await != Ok(None) {
            return Ok(());
        }
        let schedule = restore.schedule(self.name().await?);
        let awaits_schedule = schedule.is_none() && restore.resumes_schedule();
        if let Some(schedule @ BackupSchedule { rhythm, location, .. }) = &schedule {
            if apply {
                self.store_schedule(schedule).await?;
            }
            report(format!(
                "warning: no backups are made yet; to make them {rhythm} to {location} again, run: skein backup resume"
            ));
        } else if awaits_schedule {
            report("warning: the backup has no schedule; set one with skein backup --to PLACE --every 6h".to_owned());
        }
        if apply {
            self.note_restore(restore.summary().time_ms, awaits_schedule).await;
        }
        Ok(())
    }

    /// Lets a restored schedule make backups.
    pub(crate) async fn confirm_schedule(&self) -> Result<BackupSchedule> {
        let none = || Error::other("there is no schedule; set one with skein backup --to PLACE --every 6h");
        let mut schedule = self.schedule().await?.ok_or_else(none)?;
        if std::mem::take(&mut schedule.options.is_unconfirmed) {
            self.store_schedule(&schedule).await?;
        }
        Ok(schedule)
    }

    /// Returns whether there was a schedule.
    pub(crate) async fn end_schedule(&self) -> Result<bool> {
        // An unreadable schedule must end too. An unconfirmed one has the repository of another cluster.
        if let Ok(Some(schedule)) = self.schedule().await
            && !schedule.options.is_unconfirmed
        {
            self.write_sealed(ENDED_NAME, &schedule).await?;
        }
        let had_one = self.delete_secret(NAME).await?;
        if self.handle.query(|node, _| super::health(node).is_some()).await.map_err(Error::other)? {
            self.note_stop().await;
        }
        Ok(had_one)
    }

    /// The founder's data key: every node has it through all rotations, and no API user does.
    pub(crate) fn sealing_key(&self) -> String {
        self.handle.api.identity.epochs().genesis().map(|set| set.data_key.clone()).unwrap_or_default()
    }

    /// Makes the backups that are due, for good.
    pub(crate) async fn follow_schedule(self: Arc<Self>) {
        // The repository is asked only when the schedule changes or the time has come.
        let mut last_read = Ok(None);
        let mut alarm: Option<NextCheck> = None;
        let mut last_begun = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let schedule = self.schedule().await;
            if schedule != last_read {
                last_read = schedule;
                alarm = None;
            }
            if let Ok(Some(schedule)) = &last_read {
                self.note_schedule_if_unknown(schedule).await;
            }
            let (schedule, node) = match &last_read {
                Ok(None) => continue,
                Ok(Some(schedule)) if schedule.options.is_unconfirmed => continue,
                Ok(Some(schedule)) => (Ok(schedule), schedule.node.as_deref()),
                Err(error) => (Err(error.clone()), None),
            };
            let is_time = alarm.is_none_or(|alarm| alarm.rings(now_ms(), Instant::now()));
            if !is_time || !self.is_in_charge(node.map(str::to_owned)).await {
                continue;
            }
            let (outcome, retry_ms) = match schedule {
                Ok(schedule) => (
                    Box::pin(self.run_if_due(schedule, &mut last_begun)).await,
                    schedule.rhythm.every_s.saturating_mul(1000),
                ),
                Err(error) => (Err(error), RETRY_MS),
            };
            let check_at_ms = match outcome {
                Ok(at_ms) => at_ms,
                Err(error) => {
                    warn!(%error, "a scheduled backup failed");
                    self.note_attempt(Some(&error)).await;
                    self.record_failure(&error).await;
                    now_ms() + retry_ms.min(RETRY_MS)
                }
            };
            alarm = Some(NextCheck::at(check_at_ms, now_ms(), Instant::now()));
        }
    }

    /// A leader without a majority may have old state, and its backups would push out better ones.
    pub(crate) async fn is_in_charge(&self, named: Option<String>) -> bool {
        let queried = self.handle.query(move |node, _| match named {
            Some(name) => name == node.name(),
            None => node.leadership().local && node.leadership().quorate,
        });
        queried.await.unwrap_or(false) && self.handle.api.backend.has_state().await
    }

    /// Returns when to look again, in milliseconds since the Unix epoch. `last_begun`: when this daemon began its last backup.
    async fn run_if_due(&self, schedule: &BackupSchedule, last_begun: &mut Option<Instant>) -> Result<u64> {
        let repository = Repository::open(&schedule.location, schedule.key.clone()).await?;
        let now = now_ms();
        let due_ms = schedule.due_ms(&repository, now).await?;
        if due_ms <= now {
            let begun = Instant::now();
            let ran_ms = last_begun.map(|last| u64::try_from((begun - last).as_millis()).unwrap_or(u64::MAX));
            let created = schedule.back_up(&repository, self, now, ran_ms, &|line| info!("{line}")).await;
            if matches!(created, Ok(_) | Err(Error::Incomplete(_))) {
                *last_begun = Some(begun);
            }
            let summary = created?;
            info!(name = %summary.name, location = %schedule.location, "a scheduled backup is made");
            self.note_attempt(None).await;
        }
        Ok(due_ms)
    }

    async fn record_failure(&self, error: &Error) {
        let now = rfc3339(now_ms());
        let event = json!({
            "metadata": {"generateName": format!("{NAME}-")},
            "involvedObject": {"apiVersion": "v1", "kind": "Secret", "namespace": NAMESPACE, "name": NAME},
            "type": "Warning", "reason": "BackupFailed", "source": {"component": NAME},
            "message": shortened(error),
            "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        });
        // The log has it too.
        let _ = self.call(ApiVerb::Create, collection("events"), event).await;
    }
}

pub(crate) fn collection(plural: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/{plural}")
}

fn secret_path(name: &str) -> String {
    format!("{}/{name}", collection("secrets"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_set_back_postpones_no_backup() {
        let start = Instant::now();
        let alarm = NextCheck::at(1_060_000, 1_000_000, start);
        assert!(!alarm.rings(0, start + Duration::from_secs(59)));
        assert!(alarm.rings(0, start + Duration::from_secs(60)) && alarm.rings(1_060_000, start));
    }
}
