//! Which copies a node makes and gives up. Every node plans for itself, from the same reports and by the same order of nodes.
//!
//! 1. The cluster's tags, and the images that pods run, are on two machines. For the latter an engine's copy counts.
//! 2. The first node in the image's order that lacks it makes the missing copy. If it does not, the next ones step in.
//! 3. A node gives up a needed copy only if its disk is full and two nodes before it in that order have one. So nodes that decide at
//!    the same moment cannot all give theirs up.

use std::collections::BTreeSet;

use skein_gossip::NodeId;

use crate::oci::Digest;
use crate::report::{Pin, Tag, View};

/// On how many machines a needed image is.
pub(crate) const COPIES: usize = 2;

/// Something that the cluster needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    Tag(&'a Tag),
    Pin(&'a Pin),
}

impl<'a> Need<'a> {
    pub(crate) fn key(self) -> &'a Digest {
        match self {
            Need::Tag(tag) => &tag.digest,
            Need::Pin(pin) => &pin.image.program,
        }
    }

    pub(crate) fn name(self) -> &'a str {
        match self {
            Need::Tag(tag) => &tag.name,
            Need::Pin(pin) => &pin.name,
        }
    }

    pub(crate) fn holders(self, view: &View) -> Vec<NodeId> {
        let key = self.key();
        match self {
            Need::Tag(_) => view.holders(key),
            Need::Pin(_) => view.those(key.hex(), |report| report.engine_has(key) || report.stores(key)),
        }
    }

    /// How many copies are missing.
    pub(crate) fn shortage(self, view: &View) -> usize {
        COPIES.min(view.peers.len()).saturating_sub(self.holders(view).len())
    }

    /// Whether this node makes a copy, after `turns` others have had their time for it.
    pub(crate) fn is_mine_to_copy(self, view: &View, turns: usize) -> bool {
        let holders = self.holders(view);
        let others = view.ranked(self.key().hex()).into_iter().filter(|id| !holders.contains(id));
        let shortage = self.shortage(view);
        !holders.is_empty() && shortage > 0 && others.take(shortage.saturating_add(turns)).any(|id| id == view.me)
    }
}

/// All that the cluster needs, each once.
pub(crate) fn needs(view: &View) -> Vec<Need<'_>> {
    let mut seen = BTreeSet::new();
    let mut all: Vec<Need<'_>> = view.tags.values().map(Need::Tag).chain(view.pins().map(Need::Pin)).collect();
    all.retain(|need| seen.insert(need.key().clone()));
    all
}

/// The names of the images that no registry has, and that wait for their second copy.
pub(crate) fn uncopied(view: &View) -> BTreeSet<String> {
    let is_own = |need: &Need<'_>| match need {
        Need::Tag(_) => true,
        Need::Pin(pin) => pin.image.is_own,
    };
    let waits = |need: &Need<'_>| need.shortage(view) > 0 && !need.holders(view).is_empty();
    needs(view).into_iter().filter(is_own).filter(waits).map(|need| need.name().to_owned()).collect()
}

/// Whether this node may remove a manifest from its store.
pub(crate) fn may_drop(view: &View, root: &Digest, program: Option<&Digest>, is_full: bool) -> bool {
    let is_spare = |need: &Need<'_>| {
        let in_engine = matches!(need, Need::Pin(_))
            && view.peers.get(&view.me).is_some_and(|peer| peer.report.engine_has(need.key()));
        in_engine || need.holders(view).into_iter().take_while(|id| *id != view.me).count() >= COPIES
    };
    // The pods of a machine that is down will need their images again, there or elsewhere.
    let mut needs = needs(view);
    needs.extend(view.pins_of_absent().map(Need::Pin));
    needs.retain(|need| need.key() == root || Some(need.key()) == program);
    needs.is_empty() || (is_full && needs.iter().all(is_spare))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::choice::tests::view;
    use crate::report::Report;

    proptest! {
        #[test]
        fn nodes_that_plan_at_once_end_with_two_copies(has in prop::collection::vec(any::<bool>(), 2..8), seed: u8) {
            let digest = Digest::of(&[seed]);
            let report = |has: &bool| {
                Report { held: has.then(|| (digest.clone(), None)).into_iter().collect(), ..Report::default() }
            };
            let mut view = view(has.iter().map(report).collect());
            let (name, architectures) = ("web:1".to_owned(), BTreeSet::new());
            let tag = Tag { name, digest: digest.clone(), architectures, bytes: 1, pushed_ms: 1, subject: None };
            view.tags.insert(tag.name.clone(), tag.clone());
            let mut copies = 0;
            let holders = has.iter().filter(|has| **has).count();
            prop_assert_eq!(uncopied(&view).contains(&tag.name), holders == 1);
            for (id, has) in view.peers.keys().copied().zip(&has).collect::<Vec<_>>() {
                view.me = id;
                let keeps = *has && !may_drop(&view, &digest, None, true);
                copies += usize::from(keeps || Need::Tag(&tag).is_mine_to_copy(&view, 0));
            }
            prop_assert_eq!(copies, if has.contains(&true) { COPIES } else { 0 });
        }
    }
}
