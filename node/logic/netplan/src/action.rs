//! A node's requests to its host's pod network. The daemon executes them.

use std::sync::Arc;

use super::names::Zone;
use super::plan::Plan;
use skein_model::runtime::network::PodNetwork;

/// Something to do for the pod network, see `Node::poll_network` in skein-core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Make it so. Only the last one counts.
    Plan(Arc<Plan>),
    /// These are the cluster's names from now on.
    Names(Arc<Zone>),
    /// Make a pod's network, or give it another address. The plan that came before has it already.
    Pod(Box<PodNetwork>),
}
