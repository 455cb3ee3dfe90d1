//! What only a container engine gives a container, and most containers do without.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use skein_values::engine::{EngineOptions, Size};

use crate::devices::Grant;

/// The default asks for nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Extras {
    /// From the pod's annotation.
    pub engine: EngineOptions,
    /// The signal that asks it to end; `None`: the image's.
    pub stop_signal: Option<String>,
    /// Kernel settings of its namespaces, if it has its own.
    pub sysctls: BTreeMap<String, String>,
    /// The devices that its node has chosen for it.
    pub devices: Vec<Grant>,
}

impl Extras {
    /// Whether it asks for nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Extras::default()
    }
}
