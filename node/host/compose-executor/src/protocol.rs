//! The requests and responses of the routes that `skein-operations` serves.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skein_compose::host::{HostFacts, HostQuery};
use skein_status::operations::{OperationStatus, OperationTarget};
use skein_status::releases::ReleaseOutcome;

use crate::api::ExecutorEvent;
use crate::plan::OperationPlan;

/// POST: [`StartRequest`] and [`StartResponse`].
pub const START_PATH: &str = "/skein/v1/operations/start";
/// POST: [`WatchRequest`] and [`WatchResponse`].
pub const WATCH_PATH: &str = "/skein/v1/operations/watch";
/// POST: [`HoldRequest`] and [`HoldResponse`].
pub const HOLD_PATH: &str = "/skein/v1/operations/hold";
/// POST: an [`OperationTarget`] and [`StartResponse`].
pub const RESUME_PATH: &str = "/skein/v1/operations/resume";
/// POST: an [`OperationTarget`] and [`StartResponse`].
pub const CANCEL_PATH: &str = "/skein/v1/operations/cancel";
/// POST: [`FactsRequest`] and [`FactsResponse`].
pub const FACTS_PATH: &str = "/skein/v1/host-facts";
/// POST: [`DirectoriesRequest`].
pub const DIRECTORIES_PATH: &str = "/skein/v1/host-paths";
/// GET with `?project=`: [`ReleaseList`]. With `&brief=true` it does not say which release is current, which costs less.
pub const RELEASES_PATH: &str = "/skein/v1/releases";
/// POST: [`RollbackRequest`] and [`RollbackResponse`]. It only plans.
pub const ROLLBACK_PATH: &str = "/skein/v1/releases/rollback";
/// GET: [`FeaturesResponse`].
pub const FEATURES_PATH: &str = "/skein/v1/features";

/// What the cluster has switched to, as far as plans depend on that.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FeaturesResponse {
    /// Whether nodes resolve references to a Secret's values.
    pub secret_values: bool,
}

/// Has a node run a plan with the caller's rights.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StartRequest {
    pub plan: OperationPlan,
    /// The project's revision that the plan was made for.
    #[serde(default)]
    pub revision: Option<String>,
    /// Whether the client first works on local files. The plan then runs when the client releases its hold, or goes away.
    #[serde(default)]
    pub is_held: bool,
}

/// Whether an operation has started.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "camelCase")]
pub enum StartResponse {
    /// The operation has started.
    Started { operation: OperationStatus },
    /// Another operation runs on its target.
    Busy { operation: OperationStatus },
    /// The project has changed since the plan was made.
    Stale,
}

/// Reads a target's latest operation, or waits briefly for news of a certain one.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WatchRequest {
    pub target: OperationTarget,
    #[serde(default)]
    pub id: Option<String>,
    /// The cursor of the previous response.
    #[serde(default)]
    pub cursor: EventCursor,
}

/// How many events of an attempt a client has received.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCursor {
    pub attempt: String,
    pub events: usize,
}

/// News of an operation. Only its own user gets its events, and only from the node that runs it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct WatchResponse {
    /// `None`: there is none, or a later operation has replaced its record.
    pub operation: Option<OperationStatus>,
    pub events: Vec<ExecutorEvent>,
    pub cursor: EventCursor,
}

/// Renews a client's hold on an operation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HoldRequest {
    pub id: String,
    /// Replaces the plan that runs when the hold ends.
    pub plan: Option<OperationPlan>,
    /// Whether the hold ends now.
    pub is_released: bool,
}

/// The response to a [`HoldRequest`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HoldResponse {
    /// False: the hold had expired or was cancelled, so the client must stop its work.
    pub is_accepted: bool,
}

/// Asks a machine what a plan needs to know.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FactsRequest {
    #[serde(rename = "machine")]
    pub node: String,
    pub query: HostQuery,
}

/// Has a machine create the directories of a project that it lacks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DirectoriesRequest {
    pub project: String,
    #[serde(rename = "machine")]
    pub node: String,
    pub paths: BTreeSet<String>,
    /// Whether an empty directory may take the place of a disk that is not mounted.
    #[serde(default, rename = "acceptsEmpty")]
    pub accepts_empty: bool,
}

/// The response to a [`FactsRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FactsResponse {
    Facts(HostFacts),
}

/// A project's releases, the oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseList {
    pub items: Vec<ReleaseItem>,
    /// The number of the release that all services are on. `None`: there are no services, or they are on several.
    pub current: Option<u32>,
    /// That, and the schedule of updates, in sentences.
    pub summary: Vec<String>,
}

/// A release as users see it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseItem {
    pub number: u32,
    /// The id of its request.
    pub id: String,
    /// The id of its writes in the history.
    pub history_id: Option<String>,
    /// When it began, as RFC 3339 and in milliseconds since 1970.
    pub time: String,
    pub time_ms: u64,
    pub user: String,
    /// Its message, or else what made it.
    pub message: String,
    /// All its images, and those that it has changed.
    pub images: Vec<String>,
    pub changed_images: Vec<String>,
    pub outcome: ReleaseOutcome,
    /// [`ReleaseOutcome::is_final`], for the dashboard.
    pub is_final: bool,
    /// Whether a failure rolls it back.
    pub is_atomic: bool,
    /// Why it has failed.
    pub reason: Option<String>,
    /// Whether the cluster has yet to begin its rollback.
    pub is_rollback_due: bool,
    /// Why the cluster cannot roll it back.
    pub rollback_error: Option<String>,
    /// Whether the cluster has made it, to take back the release before it.
    pub is_automatic_rollback: bool,
    /// Whether `rollback` can return to it.
    pub is_restorable: bool,
}

/// Plans the return to a release.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RollbackRequest {
    pub project: String,
    /// `None`: the last good one before the latest deploy.
    #[serde(default)]
    pub number: Option<u32>,
    /// The client restores the data itself, by an undo before it starts the plan. The release records that.
    #[serde(default)]
    pub with_data: bool,
}

/// The plan of a rollback, which its client starts with a [`StartRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RollbackResponse {
    /// The release to which it returns. `None`: the project had no services before.
    pub number: Option<u32>,
    /// `None`: there is nothing to do.
    pub plan: Option<OperationPlan>,
    pub revision: String,
    /// What it would do, in sentences.
    pub lines: Vec<String>,
    /// Whether the services write to volumes or directories.
    pub has_data: bool,
    /// The first later release with another image. The snapshots from before that have the data of the release.
    pub first_update: Option<ReleaseItem>,
    /// Whether yet other images run by now, so that the services must return before the data can.
    pub is_overtaken: bool,
}
