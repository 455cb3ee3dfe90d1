//! The node's hybrid logical clock.

use skein_gossip::injected::{self, Bug};
use skein_gossip::{NodeId, Now};

use super::Store;
use crate::Hlc;

/// A stamp of a peer's that is further ahead than this is not followed, so that one wrong clock does not drag all.
pub const MAX_CLOCK_AHEAD_MS: u64 = 60_000;

impl Store {
    /// A timestamp after all that this node has made or followed.
    pub fn tick(&mut self, now: Now) -> Hlc {
        let before = if injected::is(Bug::WallClockOrder) { Hlc::default() } else { self.clock };
        self.clock = before.next(now.wall_ms);
        self.clock
    }

    /// A timestamp after all records about a node: the later of admission and departure wins, and clocks may be skewed.
    pub(super) fn tick_on_member(&mut self, now: Now, node: &NodeId) -> Hlc {
        self.tick(now).max(self.members.latest_stamp_about(node).next(0))
    }

    pub(super) fn observe(&mut self, now: Now, stamp: Hlc) {
        if stamp.millis() <= now.wall_ms.saturating_add(MAX_CLOCK_AHEAD_MS) {
            self.clock = self.clock.max(stamp);
        }
    }
}
