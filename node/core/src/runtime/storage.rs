//! What the agent and a runtime tell each other of storage. Limits and evictions are the agent's.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ContainerRef;

/// What is to be measured of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StorageQuery {
    /// The containers whose writable layers count.
    pub containers: Vec<ContainerRef>,
    /// The names of `emptyDir` volumes.
    pub volumes: Vec<String>,
}

/// What a pod takes, in bytes. What could not be measured is left out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StorageUse {
    /// Writable layers, by the names of their containers.
    pub containers: BTreeMap<String, u64>,
    /// Volumes, by their names.
    pub volumes: BTreeMap<String, u64>,
}
