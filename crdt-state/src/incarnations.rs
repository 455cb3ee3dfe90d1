//! Which lives of a name are over: numbers that only rise, so that nothing that was deleted ever returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::envelope::Envelope;
use crate::key::Named;
use crate::{Kind, NameKey, ObjectKey};

/// What is known of one name.
#[derive(Debug, Clone, Default)]
struct Incarnations {
    /// The highest incarnation that somebody deleted, and the statement that says so.
    deleted: u32,
    envelope: Option<Arc<Envelope>>,
    /// The highest incarnation that is known to exist, as an object or as an owner of one.
    seen: u32,
}

impl Incarnations {
    /// That incarnation k exists implies that all below k are over: a deletion which got lost while its successor spread is not
    /// missed.
    fn over(&self) -> u32 {
        self.deleted.max(self.seen.saturating_sub(1))
    }
}

/// The deletion numbers of all names. A name of which no incarnation is over has no entry, which is most of them.
#[derive(Debug, Clone, Default)]
pub struct IncarnationTable {
    names: BTreeMap<NameKey, Incarnations>,
}

impl IncarnationTable {
    /// Whether a key's incarnation and those of its owners go on. Computed from keys and numbers alone.
    #[must_use]
    pub fn is_live(&self, key: &ObjectKey) -> bool {
        let goes_on =
            |link: &dyn Named, life: u32| self.names.get(link).is_none_or(|incarnations| life > incarnations.over());
        self.names.is_empty() || key.links().all(|link| goes_on(&link, link.incarnation()))
    }

    /// The incarnation that a creation of this name takes now.
    #[must_use]
    pub fn next(&self, name: &NameKey) -> u32 {
        self.names.get(name).map_or(1, |incarnations| (incarnations.deleted + 1).max(incarnations.seen))
    }

    /// Learns that a key exists. Returns the names of which an earlier incarnation ended by that.
    pub fn learn(&mut self, key: &ObjectKey) -> Vec<NameKey> {
        let mut ended = Vec::new();
        // Of a first incarnation nothing follows.
        for link in key.lineage().filter(|link| link.incarnation() > 1) {
            let name = link.name_key();
            let incarnations = self.names.entry(name.clone()).or_default();
            if link.incarnation() > incarnations.seen {
                let before = incarnations.over();
                incarnations.seen = link.incarnation();
                if incarnations.over() > before {
                    ended.push(name);
                }
            }
        }
        ended
    }

    /// Learns a deletion; whether it was news.
    pub fn delete(&mut self, name: &NameKey, incarnation: u32, envelope: &Arc<Envelope>) -> bool {
        let incarnations = self.names.entry(name.clone()).or_default();
        if incarnation <= incarnations.deleted {
            return false;
        }
        incarnations.deleted = incarnation;
        incarnations.envelope = Some(envelope.clone());
        true
    }

    /// Forgets the names within those lives of `ended` that are over: its own number speaks for them, so every peer lets
    /// go of them alike. Returns those that had a number.
    pub fn forget_within(&mut self, ended: &NameKey) -> Vec<NameKey> {
        let over = self.names.get(ended).map_or(0, Incarnations::over);
        let first = ended.life(1);
        let depth = first.segments().len() - 1;
        let within = |name: &NameKey| {
            let (owner, ended) = (name.parts().0, &first.segments()[depth]);
            owner.starts_with(&first.segments()[..depth])
                && owner
                    .get(depth)
                    .is_some_and(|link| link.kind == ended.kind && link.name == ended.name && link.incarnation <= over)
        };
        // Names are sorted by their owners, so these stand together.
        let from_first = self.names.range(first.name_of_child(&Kind::new(""), "")..).map(|(name, _)| name);
        let gone: Vec<NameKey> = from_first.take_while(|name| within(name)).cloned().collect();
        gone.into_iter()
            .filter(|name| self.names.remove(name).is_some_and(|incarnations| incarnations.deleted > 0))
            .collect()
    }

    /// All deletion numbers.
    pub fn deletions(&self) -> impl Iterator<Item = (&NameKey, u32)> {
        self.names
            .iter()
            .filter(|(_, incarnations)| incarnations.deleted > 0)
            .map(|(name, incarnations)| (name, incarnations.deleted))
    }

    /// The statement that holds a name's deletion number.
    #[must_use]
    pub fn deletion(&self, name: &NameKey) -> Option<(u32, &Arc<Envelope>)> {
        let incarnations = self.names.get(name)?;
        Some((incarnations.deleted, incarnations.envelope.as_ref()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, envelope};
    use skein_gossip::Keypair;

    fn namespace() -> NameKey {
        NameKey::root(&Kind::new("Namespace"), "shop")
    }

    fn statement() -> Arc<Envelope> {
        let body = envelope::Body::Departure { stamp: crate::Hlc(1) };
        let sequence = envelope::Sequence { boot: 1, number: 1 };
        Arc::new(Envelope::seal(&Keypair::from_secret([1; 32]), &ClusterId([1; 16]), sequence, &body))
    }

    #[test]
    fn a_dead_owner_takes_its_children_along() {
        let mut incarnations = IncarnationTable::default();
        let pod = namespace().life(1).child(&Kind::new("Pod"), "a", 1);
        incarnations.learn(&pod);
        assert!(incarnations.is_live(&pod));
        assert!(incarnations.delete(&namespace(), 1, &statement()));
        assert!(!incarnations.is_live(&pod));
        assert_eq!(incarnations.next(&namespace()), 2);
        assert!(incarnations.is_live(&namespace().life(2).child(&Kind::new("Pod"), "a", 1)));
    }

    #[test]
    fn a_later_life_of_an_owner_ends_the_earlier_ones_though_their_deletion_got_lost() {
        let mut incarnations = IncarnationTable::default();
        let old = namespace().life(1).child(&Kind::new("Pod"), "a", 1);
        incarnations.learn(&old);
        assert_eq!(incarnations.learn(&namespace().life(2).child(&Kind::new("Pod"), "b", 1)), [namespace()]);
        assert!(!incarnations.is_live(&old));
        assert!(!incarnations.is_live(&namespace().life(1)));
    }

    #[test]
    fn the_names_within_lives_that_are_over_are_forgotten_and_no_others() {
        let (mut incarnations, pod) = (IncarnationTable::default(), Kind::new("Pod"));
        let other = |name| ObjectKey::root(&Kind::new("Namespace"), name, 1);
        let deep = namespace().life(1).child(&pod, "b", 1);
        let owners = [other("a"), namespace().life(1), deep, namespace().life(2), namespace().life(3), other("z")];
        let names = owners.map(|owner| owner.name_of_child(&pod, "a"));
        assert!(names.iter().all(|name| incarnations.delete(name, 1, &statement())));
        incarnations.delete(&namespace(), 2, &statement());
        assert_eq!(incarnations.forget_within(&namespace()), names[1..4]);
    }

    #[test]
    fn a_deletion_number_never_falls() {
        let mut incarnations = IncarnationTable::default();
        assert!(incarnations.delete(&namespace(), 3, &statement()));
        assert!(!incarnations.delete(&namespace(), 2, &statement()));
        assert!(!incarnations.is_live(&namespace().life(3)));
        assert_eq!(incarnations.next(&namespace()), 4);
    }
}
