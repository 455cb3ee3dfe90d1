//! The times in which this node was apart from others. The [merge report](crate::report::Merge) says what happened in them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use skein_gossip::NodeId;

/// The most cuts that are remembered; the oldest go.
const MAX_CUTS: usize = 64;
/// Peers that vanish within so many milliseconds of each other, and return so too, were on one side.
const TOGETHER_MS: u64 = 30_000;

/// A time apart that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// When the others were last heard, in Unix milliseconds.
    pub from_ms: u64,
    /// When the last of them was back.
    pub to_ms: u64,
    /// The others.
    pub apart: BTreeSet<NodeId>,
}

/// The cuts that have ended, and since when each absent peer is away.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cuts {
    away_since_ms: BTreeMap<NodeId, u64>,
    ended: VecDeque<Cut>,
}

impl Cuts {
    /// A peer is gone.
    pub fn lost(&mut self, peer: NodeId, last_heard_ms: u64) {
        self.away_since_ms.entry(peer).or_insert(last_heard_ms);
    }

    /// A peer is alive. Returns whether it had been gone.
    pub fn found(&mut self, peer: NodeId, wall_ms: u64) -> bool {
        let Some(from_ms) = self.away_since_ms.remove(&peer) else { return false };
        let is_same = |cut: &&mut Cut| {
            let is_close = cut.from_ms.abs_diff(from_ms).max(cut.to_ms.abs_diff(wall_ms)) < TOGETHER_MS;
            is_close && from_ms < cut.to_ms && !cut.apart.contains(&peer)
        };
        match self.ended.back_mut().filter(is_same) {
            Some(cut) => {
                (cut.from_ms, cut.to_ms) = (cut.from_ms.min(from_ms), wall_ms);
                cut.apart.insert(peer);
            }
            None => self.ended.push_back(Cut { from_ms, to_ms: wall_ms, apart: BTreeSet::from([peer]) }),
        }
        if self.ended.len() > MAX_CUTS {
            self.ended.pop_front();
        }
        true
    }

    /// Forgets the absence of nodes that are no members any more.
    pub fn keep_members(&mut self, members: &BTreeSet<NodeId>) {
        self.away_since_ms.retain(|peer, _| members.contains(peer));
    }

    /// The cuts that have ended, oldest first.
    pub fn ended(&self) -> impl Iterator<Item = &Cut> {
        self.ended.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_that_vanish_and_return_together_are_one_cut_and_a_later_absence_is_another() {
        let (mut cuts, [a, b]) = (Cuts::default(), [1, 2].map(|n| NodeId([n; 32])));
        assert!(!cuts.found(a, 0));
        [(a, 1000), (b, 1500)].into_iter().for_each(|(peer, ms)| cuts.lost(peer, ms));
        assert!(cuts.found(b, 9000) && cuts.found(a, 9400));
        cuts.lost(a, 10_000);
        cuts.found(a, 15_000);
        let found: Vec<_> = cuts.ended().map(|cut| (cut.from_ms, cut.to_ms, cut.apart.len())).collect();
        assert_eq!(found, [(1000, 9400, 2), (10_000, 15_000, 1)]);
    }
}
