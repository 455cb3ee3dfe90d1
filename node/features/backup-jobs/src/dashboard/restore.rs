//! The dashboard's restore of a namespace or of one claim. It is the request of `skein restore`, and ends once its claims are bound.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_backup::{Error, ProgressSink, Repository, RepositoryLocation, RestorePlan, Result};
use tokio::time::{Instant, sleep};

use crate::repository::Passphrase;
use crate::restore_request::RestoreRequest;
use crate::{BackupService, READY_POLL_INTERVAL, claim_ref, report_plan};

/// How long a claim whose data has arrived may take to be bound.
const BOUND_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DashboardRestore {
    namespace: String,
    /// A claim's name. `None`: the whole namespace.
    name: Option<String>,
    backup: String,
    passphrase: Passphrase,
    dry_run: bool,
    /// Whether volumes that have data stay as they are. Otherwise this is `--replace-data`.
    #[serde(default)]
    keep_data: bool,
    /// As `--as`. A volume that has this name already is never replaced.
    rename_to: Option<String>,
    /// Whether the namespace's Compose project is restored under that name too, without being started.
    #[serde(default)]
    with_project: bool,
}

/// What a restore would do, or has done, beside the lines of its plan.
#[derive(Default, Serialize)]
pub(super) struct RestoreSummary {
    /// How many objects, directories and images change.
    changes: usize,
    /// The claims that get data, as `NAMESPACE/NAME`.
    filled: Vec<String>,
    /// The claims whose present data is replaced, each with what becomes of that, as the end of a sentence.
    fates: Vec<(String, String)>,
    /// The names of the pods that are restarted.
    restarts: Vec<String>,
    /// What to change in a renamed project before it is started.
    warnings: Vec<String>,
}

impl RestoreSummary {
    fn from_plan(plan: &RestorePlan<'_>) -> Self {
        let displacement = plan.displacement().clone();
        RestoreSummary {
            changes: plan.changes(),
            filled: plan.filled_claims().iter().map(|(namespace, name)| format!("{namespace}/{name}")).collect(),
            fates: displacement.fates,
            restarts: displacement.restarts,
            warnings: Vec::new(),
        }
    }
}

impl BackupService {
    pub(super) async fn restore_for_dashboard(
        &self,
        request: DashboardRestore,
        location: RepositoryLocation,
        report: ProgressSink<'_>,
    ) -> Result<RestoreSummary> {
        let DashboardRestore { namespace, name, backup, passphrase, dry_run, keep_data, rename_to, with_project } =
            request;
        if with_project && (name.is_some() || rename_to.is_none()) {
            return Err(Error::other("only a whole project is restored under another name; reload the page"));
        }
        let replaces_data = !keep_data && rename_to.is_none();
        let (_, secret) = Repository::unlock(&location, &passphrase.0).await?;
        let request = RestoreRequest {
            location,
            secret,
            backup: Some(backup),
            namespace: Some(namespace.clone()),
            object: name.as_ref().map(|name| format!("pvc/{name}")),
            apply: !dry_run,
            allow_empty: false,
            no_schedule: true,
            // A renamed backup has only claims, and the project's record is read first.
            rename_to: None,
            is_genesis: false,
        };
        let _alone = self.restore_alone()?;
        let (mut restore, mut selection) = Box::pin(request.open(replaces_data)).await?;
        let copy = match rename_to.as_deref().filter(|_| with_project) {
            Some(target) => Some(self.plan_copy(&restore, &namespace, target).await?),
            None => None,
        };
        let mut summary = RestoreSummary::default();
        if copy.as_ref().is_none_or(|copy| copy.has_volumes) {
            if let Some(target) = &rename_to {
                selection = restore.rename(&selection, target)?;
            }
            let plan = restore.plan(self, &selection).await?;
            if let Some(name) = name.filter(|_| replaces_data && plan.filled_claims().is_empty()) {
                return Err(Error::Other(format!(
                    "no backup here has data of {namespace}/{name}; nothing was changed"
                )));
            }
            report_plan(&restore, &plan, report);
            if request.apply && plan.changes() > 0 {
                Box::pin(self.carry_out((&restore, &selection, &plan), None, report)).await?;
                self.await_bound(&plan.filled_claims()).await?;
            }
            summary = RestoreSummary::from_plan(&plan);
        }
        if let Some(copy) = copy {
            report("create  the project's Compose file and variables".to_owned());
            if request.apply {
                self.create_copy(&copy, report).await?;
            }
            summary = RestoreSummary { changes: summary.changes + 1, warnings: copy.warnings, ..summary };
        }
        Ok(summary)
    }

    async fn await_bound(&self, claims: &[(String, String)]) -> Result<()> {
        let deadline = Instant::now() + BOUND_TIMEOUT;
        for (namespace, name) in claims {
            loop {
                let claim = self.handle.api.backend.get(claim_ref(namespace, name)).await.map_err(Error::other)?;
                if claim.is_some_and(|claim| claim.value["status"]["phase"] == "Bound") {
                    break;
                }
                if Instant::now() >= deadline {
                    return Err(Error::Other(format!(
                        "the data of {namespace}/{name} has arrived, but its claim is not bound; the volume's page says why"
                    )));
                }
                sleep(READY_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
