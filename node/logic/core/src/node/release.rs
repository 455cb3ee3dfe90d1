//! Version negotiation for rolling upgrades (invariant 22).
//!
//! 1. Each node reports the release that it supports, and a quorate leader records the lowest as the *agreed* release. A member whose
//!    report is unknown counts as the first release.
//! 2. A new frame or state format is used only once its release is agreed, since older nodes cannot read it. Until then any node can be
//!    downgraded.
//! 3. The agreed release never falls, and of concurrent values the highest counts: data in the new format may exist already.
//! 4. A member that has not been seen for seven days is not waited for, or one dead machine would block the upgrade for good. If it returns
//!    with an older release, the leader reports that in an event.
//! 5. A member that was not seen since this node started counts as seen at that start, because it may have been just before.
//! 6. The time at which a release was agreed tells old objects from new ones, so later releases must not move it.

use skein_crdt_state::{Edit, Kind, NameKey, ObjectKey, Scalar, Store};
use skein_gossip::{NodeId, Now};
use skein_model::release::{Feature, Features};
use skein_model::state_limit::{StateSize, default_limit};
use skein_model::status::{Event, NodeStatus};

use super::Node;

/// The first release, which reports no number.
const FIRST: u32 = 1;
/// The kind and name of the singleton that holds the agreed release.
pub(super) const KIND: &str = "Release.skein.dev";
const NAME: &str = "cluster";
const LEAF: &str = "spec.speaks";
/// How many bytes the state held when it got its limit.
const STATE_BYTES_LEAF: &str = "spec.stateBytes";
/// How long the others wait for a member that does not come back, in milliseconds. It is told to upgrade if it does.
const WAITS_MS: u64 = 7 * 24 * 3600 * 1000;

impl Node {
    /// The agreed release, as known here.
    #[must_use]
    pub fn release(&self) -> u32 {
        agreed(&self.store)
    }

    /// The features of the agreed release.
    #[must_use]
    pub fn features(&self) -> Features {
        Features::of(self.release())
    }

    /// Whether the cluster lacked a feature at a time in Unix milliseconds, or still does.
    #[must_use]
    pub fn predates(&self, feature: Feature, ms: u64) -> bool {
        predates(&self.store, feature, ms)
    }

    /// Since when the cluster has a feature, in Unix milliseconds; `u64::MAX` while it lacks it.
    pub(super) fn feature_since_ms(&self, feature: Feature) -> u64 {
        agreed_since_ms(&self.store, feature).unwrap_or(u64::MAX)
    }

    /// Whether both the cluster and this node have a feature. A node that was away during an upgrade may lack it.
    pub(super) fn can_use(&self, feature: Feature) -> bool {
        can_use(self.config.speaks, &self.store, feature)
    }

    /// The state's size and its limit here. `None`: it has no limit yet.
    #[must_use]
    pub fn state_size(&self) -> Option<StateSize> {
        let by_default = || {
            let object = self.store.object(&self.store.current_incarnation(&name())?)?;
            let at_upgrade = object.get(STATE_BYTES_LEAF).and_then(Scalar::as_int).unwrap_or(0);
            self.features().has(Feature::StateLimit).then(|| default_limit(at_upgrade.unsigned_abs()))
        };
        Some(StateSize { used: self.store.field_bytes() as u64, limit: self.config.state_limit.or_else(by_default)? })
    }

    /// Whether the state has reached its limit here.
    #[must_use]
    pub fn is_state_full(&self) -> bool {
        // No default is lower, so most nodes need not look it up.
        self.store.field_bytes() as u64 >= self.config.state_limit.unwrap_or(default_limit(0))
            && self.state_size().is_some_and(StateSize::is_full)
    }

    /// When a release was agreed, in Unix milliseconds. It means nothing before that.
    pub(super) fn release_since_ms(&self, release: u32) -> u64 {
        since_ms(&self.store, release)
    }

    /// Whether all members understand checkpoints, floors and batches.
    pub(super) fn writes_format_2(&self) -> bool {
        self.can_use(Feature::Compaction)
    }

    /// The edit that starts a new cluster at its founder's release.
    pub(super) fn first_release(&self) -> (ObjectKey, [Edit; 1]) {
        (name().with_incarnation(1), [edit(self.config.speaks)])
    }

    /// On the leader: records the release that all members now support.
    pub(super) fn agree_on_release(&mut self, now: Now) {
        let agreed = self.release();
        if !self.leadership().quorate || agreed >= self.config.speaks {
            return;
        }
        let members = self.store.members().active().iter().filter(|node| self.is_waited_for(now, node));
        let least = members.map(|node| self.understood_by(node)).fold(self.config.speaks, u32::min);
        if least > agreed {
            self.raise_release(now, least);
        }
    }

    /// Overwrites the agreed release, and so notes when the earlier ones were agreed.
    fn raise_release(&mut self, now: Now, to: u32) {
        let note =
            |release: u32| Edit::set(&since_leaf(release), Scalar::Int(self.release_since_ms(release).cast_signed()));
        let mut edits: Vec<Edit> = (FIRST + 1..=self.release()).map(note).chain([edit(to)]).collect();
        if !self.features().has(Feature::StateLimit) && Features::of(to).has(Feature::StateLimit) {
            edits.push(Edit::set(STATE_BYTES_LEAF, Scalar::Int((self.store.field_bytes() as u64).cast_signed())));
        }
        let key = self.store.next_incarnation(&name());
        let envelopes = self.edit_own(now, &key, &edits, "controller\tsystem:leader");
        self.push(&envelopes);
    }

    /// Whether a member was seen lately. One that was not seen since this node started may have been, just before.
    pub(super) fn is_waited_for(&self, now: Now, node: &NodeId) -> bool {
        let seen = self.peers.seen_ms.get(node).copied().unwrap_or(self.status.started_at_ms);
        self.peers.alive.contains(node) || now.wall_ms.saturating_sub(seen) < WAITS_MS
    }

    pub(super) fn understood_by(&self, node: &NodeId) -> u32 {
        if *node == self.me {
            return self.config.speaks;
        }
        let report = self.store.report(node, "node");
        let status = report.and_then(|report| postcard::from_bytes::<NodeStatus>(&report.body).ok());
        status.map_or(0, |status| status.speaks).max(FIRST)
    }

    /// Reports a node that must be upgraded to the agreed release.
    pub(super) fn check_release_of(&mut self, now: Now, node: NodeId, status: &NodeStatus) {
        let is_behind = status.speaks.max(FIRST) < self.release();
        if !is_behind {
            self.outdated.remove(&node);
        } else if self.leadership().mine && self.outdated.insert(node) {
            let object = NameKey::root(&Kind::new("Node"), &status.name);
            let uid = self.store.next_incarnation(&object).uid(&self.config.cluster).to_string();
            self.event(Event {
                kind: "Node".into(),
                namespace: String::new(),
                name: status.name.clone(),
                uid,
                warning: true,
                reason: "Outdated".into(),
                message: format!(
                    "{} runs an earlier release of skein than the cluster has agreed on; upgrade it",
                    status.name
                ),
                source: "node-controller".into(),
                first_ms: now.wall_ms,
                last_ms: now.wall_ms,
                count: 1,
            });
        }
    }
}

/// Since when the cluster has a feature, in Unix milliseconds, if it does.
pub(crate) fn agreed_since_ms(store: &Store, feature: Feature) -> Option<u64> {
    Features::of(agreed(store)).has(feature).then(|| since_ms(store, feature.since()))
}

fn since_ms(store: &Store, release: u32) -> u64 {
    let object = store.current_incarnation(&name()).and_then(|key| store.object(&key));
    let Some(object) = object else { return 0 };
    let noted = object.get(&since_leaf(release)).and_then(Scalar::as_int).map(i64::cast_unsigned);
    noted.or_else(|| object.leaf(LEAF).map(|leaf| leaf.stamp.millis())).unwrap_or(0)
}

/// The release that all members support, according to this store.
fn agreed(store: &Store) -> u32 {
    let object = store.current_incarnation(&name()).and_then(|key| store.object(&key).cloned());
    let Some(leaf) = object.as_ref().and_then(|object| object.leaf(LEAF)) else { return FIRST };
    let values = std::iter::once(&leaf.value).chain(leaf.others.iter().map(|other| &other.value));
    // Of concurrent values the highest counts: support for a release is never withdrawn.
    values.filter_map(Scalar::as_int).filter_map(|value| u32::try_from(value).ok()).fold(FIRST, u32::max)
}

/// See [`Node::predates`].
pub(crate) fn predates(store: &Store, feature: Feature, ms: u64) -> bool {
    agreed_since_ms(store, feature).is_none_or(|since_ms| ms < since_ms)
}

/// Whether a decision on a Lease replaces all earlier ones, on a node that supports release `speaks`.
pub(super) fn writes_snapshots(speaks: u32, store: &Store) -> bool {
    can_use(speaks, store, Feature::LeaseSnapshots)
}

/// Whether deleted objects are kept. Earlier releases would take the trash's rows for damaged ones.
pub(super) fn has_trash(speaks: u32, store: &Store) -> bool {
    can_use(speaks, store, Feature::Trash)
}

fn can_use(speaks: u32, store: &Store, feature: Feature) -> bool {
    Features::of(speaks.min(agreed(store))).has(feature)
}

fn name() -> NameKey {
    NameKey::root(&Kind::new(KIND), NAME)
}

fn since_leaf(release: u32) -> String {
    format!("spec.since{release}")
}

fn edit(speaks: u32) -> Edit {
    Edit::set(LEAF, Scalar::Int(speaks.into()))
}

#[cfg(test)]
mod tests;
