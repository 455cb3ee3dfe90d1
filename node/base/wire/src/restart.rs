//! The answer of `/skein/v1/announce-restart`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What has come of announcing a daemon's restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "camelCase")]
pub enum Announced {
    /// No pod of that machine holds a lease.
    NotNeeded,
    /// A majority has recorded it.
    Recorded {
        /// For how long those pods run on without the daemon.
        seconds: u64,
    },
    /// Their leases last as long as after a crash.
    Failed {
        /// The reason, and what to do.
        why: String,
    },
}

impl fmt::Display for Announced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const PODS: &str = "Pods with a replicated volume or the policy quorum";
        match self {
            Announced::NotNeeded => write!(f, "No pod here holds a lease, so the restart need not be announced."),
            Announced::Recorded { seconds } => {
                write!(f, "The restart is announced. {PODS} run on for up to {seconds} s without the daemon.")
            }
            Announced::Failed { why } => {
                write!(
                    f,
                    "The restart is not announced: {why}. {PODS} are killed unless the daemon is back within 7 s."
                )
            }
        }
    }
}
