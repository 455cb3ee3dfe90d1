//! What the dashboard asks about backups. A browser can reach no repository, so the daemon does what the command does in its own
//! process: it opens the repository with the passphrase, and forgets that. No answer has a key or a credential.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_backup::{
    BackupContents, BackupFrequency, BackupOptions, BackupSchedule, BackupSummary, Error, ProgressSink, Repository,
    RepositoryLocation, Result,
};
use skein_handle::actions::ActionRecorder;
use skein_values::time::human_duration;

use self::restore::DashboardRestore;
use super::repository::{self, ListedBackup, Passphrase};
use super::{BackupService, MIN_EVERY_S};

mod renamed_project;
mod restore;

/// The most backups that are listed, the newest. Each takes a read of the repository.
const MAX_LISTED: usize = 100;

/// The body of `POST /skein/v1/page/backups`. It is answered as a [`DashboardBackupRequest`](super::BackupRequest) is.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum DashboardBackupRequest {
    /// The result is a [`BackupOverview`], or null if no schedule is known, not even an ended one.
    Show,
    /// The result is the [`BackupContents`] of the backup with this name.
    Contents(String),
    /// Checks the place and the passphrase of a setup, and changes nothing. The result is null.
    CheckSetUp(SetUp),
    /// Makes a backup of everything, and schedules further ones. The result is its [`BackupSummary`].
    SetUp(SetUp),
    /// Makes one more backup as scheduled. The result is its [`BackupSummary`].
    BackUp,
    /// Ends the schedule. The result is whether there was one.
    Stop,
    /// The result is a [`RestoreSummary`](restore::RestoreSummary).
    Restore(DashboardRestore),
    /// Forgets the place of the ended schedule. The result is whether there was one.
    Forget,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SetUp {
    /// An absolute path, or `s3://BUCKET/PREFIX`.
    place: String,
    /// The `AWS_*` variables of a bucket. The daemon's own never count.
    variables: BTreeMap<String, String>,
    passphrase: Passphrase,
    every_s: u64,
    keep: std::num::NonZeroU16,
}

/// The schedule without its secrets, and its backups.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BackupOverview {
    place: String,
    /// The name of the node that has the place, if that is another.
    #[serde(rename = "machine")]
    node: Option<String>,
    has_ended: bool,
    every_s: u64,
    keep: Option<usize>,
    /// `None`: all.
    volumes: Option<Vec<String>>,
    /// The newest first.
    backups: Vec<ListedBackup>,
    /// Whether there may be older ones.
    is_truncated: bool,
    /// Why none are listed.
    failure: Option<String>,
}

impl SetUp {
    fn location(&self) -> Result<RepositoryLocation> {
        // A relative path would be below the daemon's working directory, which the user does not know.
        if !self.place.starts_with('/') && !self.place.contains("://") {
            let place = &self.place;
            return Err(Error::Other(format!(
                "\"{place}\" is no place for backups; name /A/FOLDER or s3://BUCKET/PREFIX"
            )));
        }
        RepositoryLocation::parse(&self.place, |name| self.variables.get(name).cloned())
    }

    async fn check(&self) -> Result<()> {
        let location = self.location()?;
        match Repository::unlock(&location, &self.passphrase.0).await {
            Err(error @ Error::WrongPassphrase(_)) => Err(error),
            Err(error @ Error::Storage { .. }) if location.dir().is_none() => Err(error),
            // The first backup creates the directory and the repository, or says why it cannot.
            _ => Ok(()),
        }
    }
}

impl BackupService {
    pub(crate) async fn handle_dashboard(
        &self,
        request: &[u8],
        recorder: &ActionRecorder,
        report: ProgressSink<'_>,
    ) -> Result<Value> {
        // The parser's own message could repeat a secret.
        let unreadable = |_| Error::other("the request is unreadable; fill in each field, or reload the page");
        match serde_json::from_slice(request).map_err(unreadable)? {
            DashboardBackupRequest::Show => Ok(json!(self.overview().await?)),
            DashboardBackupRequest::Contents(backup) => Ok(json!(self.contents(&backup).await?)),
            DashboardBackupRequest::CheckSetUp(setup) => setup.check().await.map(|()| Value::Null),
            DashboardBackupRequest::SetUp(setup) => Ok(json!(Box::pin(self.set_up(&setup, recorder, report)).await?)),
            DashboardBackupRequest::BackUp => {
                let BackupSchedule { location, key, options, .. } = self.if_local(self.schedule().await?).await?;
                let created = self.back_up(location, key, options, None, report).await;
                match &created {
                    Ok(backup) => recorder.record(&format!("made the backup {}", backup.name)).await,
                    Err(Error::Incomplete(_)) => recorder.record("made a backup that lacks a volume").await,
                    Err(_) => {}
                }
                Ok(json!(created?))
            }
            DashboardBackupRequest::Stop => {
                let had_one = self.end_schedule().await?;
                if had_one {
                    recorder.record("ended the schedule of backups").await;
                }
                Ok(had_one.into())
            }
            DashboardBackupRequest::Forget => {
                let had_one = self.forget_ended_schedule().await?;
                if had_one {
                    recorder.record("removed the place of the ended backups").await;
                }
                Ok(had_one.into())
            }
            // Its writes are an operation already.
            DashboardBackupRequest::Restore(request) => {
                let location = self.if_local(self.last_schedule().await?).await?.location;
                Ok(json!(Box::pin(self.restore_for_dashboard(request, location, report)).await?))
            }
        }
    }

    /// The schedule, or else the ended one.
    async fn last_schedule(&self) -> Result<Option<BackupSchedule>> {
        match self.schedule().await? {
            None => self.ended_schedule().await,
            schedule => Ok(schedule),
        }
    }

    /// The schedule, if this node can reach its place.
    async fn if_local(&self, schedule: Option<BackupSchedule>) -> Result<BackupSchedule> {
        let schedule = schedule.ok_or_else(|| Error::other("no backups are scheduled; set them up first"))?;
        let local_name = self.name().await?;
        match schedule.node.as_ref().filter(|node| **node != local_name) {
            None => Ok(schedule),
            Some(node) => Err(Error::Other(format!(
                "the backups are in {} on {node}; open the dashboard at that machine's own address",
                schedule.location
            ))),
        }
    }

    async fn overview(&self) -> Result<Option<BackupOverview>> {
        let Some(BackupSchedule { location, options, rhythm: BackupFrequency { every_s, .. }, node, .. }) =
            self.last_schedule().await?
        else {
            return Ok(None);
        };
        let listed = async { repository::list(&self.last_repository().await?, MAX_LISTED).await };
        let (backups, failure) = match listed.await {
            Ok(backups) => (backups, None),
            Err(error) => (Vec::new(), Some(error.to_string())),
        };
        let (local_name, BackupOptions { keep, volumes, .. }) = (self.name().await?, options);
        Ok(Some(BackupOverview {
            place: location.to_string(),
            node: node.filter(|node| *node != local_name),
            has_ended: self.schedule().await?.is_none(),
            every_s,
            keep,
            volumes,
            is_truncated: backups.len() == MAX_LISTED,
            backups,
            failure,
        }))
    }

    async fn last_repository(&self) -> Result<Repository> {
        let BackupSchedule { location, key, .. } = self.if_local(self.last_schedule().await?).await?;
        Repository::open(&location, key).await
    }

    async fn contents(&self, backup: &str) -> Result<BackupContents> {
        let repository = self.last_repository().await?;
        // The name becomes part of a path.
        if !repository.names().await?.iter().any(|name| name == backup) {
            return Err(Error::Other(format!("there is no backup {backup} any more; reload the page")));
        }
        repository.describe(backup).await.map(|(_, contents, _)| contents)
    }

    async fn set_up(
        &self,
        setup: &SetUp,
        recorder: &ActionRecorder,
        report: ProgressSink<'_>,
    ) -> Result<BackupSummary> {
        if setup.every_s < MIN_EVERY_S {
            return Err(Error::other("the interval is too short; use a minute or more"));
        }
        let location = setup.location()?;
        let (key, is_new) = Repository::initialize(&location, &setup.passphrase.0).await?;
        if is_new {
            report(format!("{location} is a new repository; without its passphrase nothing can be restored"));
        }
        // The dashboard has no fields for `no_images` and `at`, so both keep their values. An unreadable schedule is being replaced.
        let present = self.schedule().await.unwrap_or_default();
        let no_images = present.as_ref().is_some_and(|present| present.options.no_images);
        let at = present.and_then(|present| present.rhythm.at).filter(|at| at.slots(setup.every_s).is_ok());
        let options = BackupOptions { keep: Some(setup.keep.get().into()), no_images, ..BackupOptions::default() };
        let created =
            self.back_up(location, key, options, Some(BackupFrequency { every_s: setup.every_s, at }), report).await;
        if matches!(created, Ok(_) | Err(Error::Incomplete(_))) {
            let every = human_duration(setup.every_s.saturating_mul(1000));
            recorder.record(&format!("scheduled backups every {every}, keeping {}", setup.keep)).await;
        }
        created
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setup(place: &str, passphrase: &str, keep: u16) -> Option<SetUp> {
        let body = json!({"place": place, "variables": {}, "passphrase": passphrase, "everyS": 60, "keep": keep});
        serde_json::from_value(body).ok()
    }

    #[test]
    fn a_setup_needs_a_passphrase_a_backup_to_keep_and_a_whole_place() {
        assert!(setup("/b", " ", 1).is_none() && setup("/b", "a\n", 1).is_none() && setup("/b", "a", 0).is_none());
        let has_location = |place| setup(place, "a", 1).is_some_and(|setup| setup.location().is_ok());
        assert_eq!(["/b", "b", "", "s3://without-credentials"].map(has_location), [true, false, false, false]);
    }
}
