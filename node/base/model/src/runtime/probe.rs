//! Why a probe or a hook did not succeed.

use serde::{Deserialize, Serialize};

/// Each has a message for the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProbeError {
    /// It could not be made, which says nothing of the container.
    #[error("the engine did not answer: {0}")]
    Unanswered(String),
    /// Its command failed, or could not be run.
    #[error("exec probe: {0}")]
    Command(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl From<String> for ProbeError {
    fn from(message: String) -> Self {
        ProbeError::Failed(message)
    }
}

impl From<&str> for ProbeError {
    fn from(message: &str) -> Self {
        ProbeError::Failed(message.to_owned())
    }
}
