//! Which node is at which site, and which nodes roam. Both are stored in the Node objects, so silence changes neither.

use std::collections::{BTreeMap, BTreeSet};

use skein_crdt_state::{Kind, Scalar, Store};
use skein_gossip::NodeId;

use crate::objects::{NODE_KIND, PROVIDER_ID_LEAF, PROVIDER_ID_PREFIX};

/// Where a Node object has the name of its site.
pub const SITE_LEAF: &str = "metadata.labels[\"skein.dev/site\"]";
/// Where a Node object says `true` if its machine moves or sleeps.
pub const ROAMS_LEAF: &str = "metadata.labels[\"skein.dev/roams\"]";

/// The members' sites.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sites {
    sites: BTreeMap<NodeId, String>,
    roaming: BTreeSet<NodeId>,
}

impl Sites {
    /// Reads every Node object.
    #[must_use]
    pub fn of(store: &Store) -> Self {
        let mut all = Self::default();
        for object in store.live(&Kind::new(NODE_KIND)) {
            let text = |path: &str| object.get(path).and_then(Scalar::as_str);
            let node = text(PROVIDER_ID_LEAF).and_then(|id| id.strip_prefix(PROVIDER_ID_PREFIX)?.parse().ok());
            let Some(node) = node.filter(|node| store.members().is_active(node)) else { continue };
            all.sites.extend(text(SITE_LEAF).map(|site| (node, site.to_owned())));
            all.roaming.extend((text(ROAMS_LEAF) == Some("true")).then_some(node));
        }
        all
    }

    /// A node's site. `None`: it has none recorded.
    #[must_use]
    pub fn site(&self, node: &NodeId) -> Option<&str> {
        self.sites.get(node).map(String::as_str)
    }

    /// Whether two nodes are known to be at different sites.
    #[must_use]
    pub fn are_apart(&self, one: &NodeId, other: &NodeId) -> bool {
        self.site(one).zip(self.site(other)).is_some_and(|(one, other)| one != other)
    }

    /// Whether the cluster has more than one site.
    #[must_use]
    pub fn are_several(&self) -> bool {
        let mut names = self.sites.values();
        names.next().is_some_and(|first| names.any(|name| name != first))
    }

    /// Whether a node moves or sleeps, as a laptop does.
    #[must_use]
    pub fn roams(&self, node: &NodeId) -> bool {
        self.roaming.contains(node)
    }
}
