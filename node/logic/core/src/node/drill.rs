//! What a drill needs of a node beyond its view.

use std::collections::BTreeMap;

use skein_gossip::NodeId;

use super::Node;

impl Node {
    /// The voters as far as it knows, each with its weight.
    #[must_use]
    pub fn voter_weights(&self) -> BTreeMap<NodeId, u8> {
        self.election.record().voters.weights.clone()
    }
}
