//! Feeds the trash: the objects that the store removes, key rotations, and the peers that come and go.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_crdt_state::store::Damaged;
use skein_crdt_state::{Kind, ObjectKey, StoreChange};
use skein_gossip::{NodeId, Now};
use skein_history::trash::{EMPTIED_KEY, EMPTIED_NAME, TABLE};
use skein_history::{Policy, Snapshot, Trash};
use skein_model::objects::NAMESPACE_KIND;
use skein_values::kind::SYSTEM_NAMESPACE;

use super::release::has_trash;
use super::start::Row;
use super::{Node, Wait};

/// The longest wait before expiry is looked at again. Timers stand still while a machine sleeps, and the wall clock does not.
const MAX_EXPIRY_WAIT: Duration = Duration::from_secs(3600);

/// Loads the trash. Also returns its corrupt rows.
pub(super) fn restore(rows: Vec<Row>) -> (Trash, impl Iterator<Item = Damaged>) {
    let (trash, corrupt) = Trash::restore(rows.into_iter().map(|(_, key, value)| (key, value)));
    let damaged = |record: (Vec<u8>, Vec<u8>)| Damaged {
        table: TABLE.to_owned(),
        key: String::from_utf8_lossy(&record.0).into_owned(),
        reason: "the disk has changed it".into(),
        record,
    };
    (trash, corrupt.into_iter().map(damaged))
}

impl Node {
    /// The trash.
    #[must_use]
    pub fn trash(&self) -> &Trash {
        &self.trash
    }

    /// How long deleted objects and data are kept: not at all until every node has a trash.
    #[must_use]
    pub fn trash_policy(&self) -> Policy {
        let system = ObjectKey::root(&Kind::new(NAMESPACE_KIND), SYSTEM_NAMESPACE, 1);
        let key = self.store.current_incarnation(&system.name_of_child(&Kind::new("ConfigMap"), EMPTIED_NAME));
        let leaf = key.and_then(|key| self.store.object(&key)?.leaf(&format!("data.{EMPTIED_KEY}")));
        let days = if has_trash(self.config.speaks, &self.store) { self.config.trash_days } else { 0 };
        Policy { days, emptied_ms: leaf.map_or(0, |leaf| leaf.stamp.millis()) }
    }

    /// What the history is read from.
    #[must_use]
    pub fn history(&self, now: Now) -> Snapshot {
        Snapshot::of(&self.store, &self.trash, self.trash_policy(), now.wall_ms)
    }

    /// Takes what the store has removed.
    pub(super) fn fill_trash(&mut self, now: Now, changes: &BTreeSet<StoreChange>) {
        let removed = self.store.drain_removed();
        let is_emptied =
            |change: &StoreChange| matches!(change, StoreChange::Object(key) if key.name() == EMPTIED_NAME);
        if removed.is_empty() && !changes.iter().any(is_emptied) {
            return;
        }
        let policy = self.trash_policy();
        removed.iter().for_each(|removed| self.trash.put(&self.store, removed, policy, now.wall_ms));
        self.expire_trash(now);
    }

    pub(super) fn expire_trash(&mut self, now: Now) {
        // Without its state a node does not know the release, and would take its trash for forbidden.
        if !has_trash(self.config.speaks, &self.store) {
            return;
        }
        let policy = self.trash_policy();
        self.trash.expire(policy, now.wall_ms);
        if let Some(at_ms) = self.trash.next_expiry_ms(policy) {
            let wait = Duration::from_millis(at_ms.saturating_sub(now.wall_ms)).min(MAX_EXPIRY_WAIT);
            self.timers.set(Wait::Trash, now.mono + wait);
        }
    }

    /// Notes since when a suspect is silent, in case it turns out to be cut off.
    pub(super) fn note_suspect(&mut self, now: Now, peer: NodeId) {
        let silence = self.peers.heard.get(&peer).map_or(Duration::ZERO, |at| now.mono.since(*at));
        self.trash.cuts_mut().suspected(peer, u64::try_from(silence.as_millis()).unwrap_or(u64::MAX), now.wall_ms);
    }

    /// Notes that the failure detector has lost a peer, or found it.
    pub(super) fn note_cut(&mut self, now: Now, peer: NodeId, is_alive: bool) {
        let cuts = self.trash.cuts_mut();
        if !is_alive {
            cuts.lost(peer, now.wall_ms);
        } else if cuts.found(peer, now.wall_ms) {
            cuts.keep_members(self.store.members().active());
        } else {
            return;
        }
        if has_trash(self.config.speaks, &self.store) {
            self.trash.save_cuts();
        }
    }
}
