//! Restores a Compose project's stored files under another name. [`RenamedProject`] decides whether that is safe.
//!
//! The name must be unused, and the record is only ever created, so nothing is overwritten. It is written after the volumes: a restore
//! that fails or is interrupted leaves no project that could start without its data.

use serde_json::{Value, json};
use skein_backup::{BackupCluster as _, Error, ProgressSink, Result, StatusError, VerifiedBackup};
use skein_compose::{ProjectRecord, RenamedProject};
use skein_kube::resource::{PERSISTENT_VOLUME_CLAIMS, SECRETS};
use skein_values::compose::COMPOSE_RECORD;
use skein_values::verb::ApiVerb;

use crate::BackupService;

const NAMESPACES_PATH: &str = "/api/v1/namespaces";
/// The most reasons that a rejection names; the others are counted.
const MAX_REASONS: usize = 5;

/// What is restored beside the volumes.
pub(super) struct ProjectCopy {
    namespace: String,
    secret: Value,
    /// The `managedFields` of the original's record, without which `up` could remove no key of the Secret.
    managers: Vec<Value>,
    pub(super) warnings: Vec<String>,
    /// Whether a claim has data. The restore of those creates the namespace.
    pub(super) has_volumes: bool,
}

impl BackupService {
    /// Changes nothing. `restore` must not be renamed yet.
    pub(super) async fn plan_copy(
        &self,
        restore: &VerifiedBackup,
        original: &str,
        target: &str,
    ) -> Result<ProjectCopy> {
        self.create_namespace(target, "?dryRun=All").await?;
        let objects = || restore.state().objects.iter().filter(|object| object.namespace() == original);
        let secret = objects().find(|object| object.kind() == SECRETS.kind_name && object.name() == COMPOSE_RECORD);
        let Some((secret, record)) =
            secret.and_then(|secret| Some((secret, ProjectRecord::from_secret(&secret.value)?)))
        else {
            return Err(rejection(original, &["the backup has no Compose file of it"]));
        };
        let renamed = RenamedProject::new(&record, target).map_err(|problems| rejection(original, &problems))?;
        Ok(ProjectCopy {
            namespace: target.to_owned(),
            secret: renamed.record.secret(),
            managers: secret.managers.clone(),
            warnings: renamed.warnings.iter().map(ToString::to_string).collect(),
            has_volumes: objects()
                .any(|object| object.kind() == PERSISTENT_VOLUME_CLAIMS.kind_name && object.had_data != Some(false)),
        })
    }

    pub(super) async fn create_copy(&self, copy: &ProjectCopy, report: ProgressSink<'_>) -> Result<()> {
        let namespace = &copy.namespace;
        if !copy.has_volumes {
            self.create_namespace(namespace, "").await?;
        }
        let secrets = format!("{NAMESPACES_PATH}/{namespace}/secrets");
        let created = self.call(ApiVerb::Create, secrets.clone(), copy.secret.clone()).await;
        created
            .map_err(|error| Error::other(error).context(format!("the Compose file of {namespace} is not restored")))?;
        if !copy.managers.is_empty() {
            let patch = json!({"metadata": {"managedFields": copy.managers}});
            if let Err(error) = self.call(ApiVerb::Patch, format!("{secrets}/{COMPOSE_RECORD}"), patch).await {
                report(format!("warning: the Secret {COMPOSE_RECORD} did not get its field managers back: {error}"));
            }
        }
        Ok(())
    }

    async fn create_namespace(&self, name: &str, query: &str) -> Result<()> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        match self.call(ApiVerb::Create, format!("{NAMESPACES_PATH}{query}"), namespace).await {
            Err(StatusError { code: 409, .. }) => {
                Err(Error::Other(format!("the namespace {name} exists, so nothing was changed; choose another name")))
            }
            created => created.map(drop).map_err(Error::other),
        }
    }
}

fn rejection(original: &str, reasons: &[impl ToString]) -> Error {
    let mut named = Vec::from_iter(reasons.iter().take(MAX_REASONS).map(ToString::to_string));
    named.extend((reasons.len() > MAX_REASONS).then(|| format!("and {} more", reasons.len() - MAX_REASONS)));
    Error::Other(format!(
        "a copy of {original} cannot run safely beside it ({}). Nothing was changed. Restore only its volumes, and deploy a Compose \
         file for them",
        named.join("; ")
    ))
}
