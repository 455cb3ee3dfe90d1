//! Container lifecycle hooks.

use serde::Deserialize;

use super::{ExecAction, HttpGetAction, or_default};

/// The hooks of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Lifecycle {
    /// Once it has started. It is not ready before this is over, and is restarted if it fails.
    pub post_start: Option<LifecycleHandler>,
    /// Runs before the stop signal and counts towards the grace period.
    pub pre_stop: Option<LifecycleHandler>,
    /// The signal that asks it to end; `None`: the image's.
    pub stop_signal: Option<String>,
}

/// A hook. The first action that is set applies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LifecycleHandler {
    /// Run a command inside.
    pub exec: Option<ExecAction>,
    /// Send an HTTP request.
    pub http_get: Option<HttpGetAction>,
    /// Wait.
    pub sleep: Option<SleepAction>,
}

/// Wait.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct SleepAction {
    /// The duration in seconds.
    #[serde(deserialize_with = "or_default")]
    pub seconds: u32,
}
