//! This node's site.

use skein_gossip::Now;
use skein_model::sites::Sites;

use super::Node;

impl Node {
    /// The members' sites, as last read.
    #[must_use]
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Reads the sites again. Called when a Node object, the members, a link or a report of paths changed.
    pub(super) fn update_sites(&mut self, now: Now) {
        let sites = Sites::of(&self.store);
        if self.sites != sites {
            self.sites = sites;
            self.want_plan(now);
        }
    }
}
