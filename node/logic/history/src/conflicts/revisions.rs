//! Finds the sides of a conflict that had each revision of a Helm release.
//!
//! 1. A side had the values that it wrote or saved.
//! 2. Of three sides, two may merge first and then save each other's revisions. So a revision belongs only to the sides that agree with
//!    its author's side on all earlier revisions.
//! 3. Any node may recreate a record that an uninstallation had not seen, so its author says nothing. Such a revision belongs to the sides
//!    that superseded its deleted predecessor, as does a revision without a known side. Other revisions keep their sides: after an earlier
//!    merge, only the last side that superseded the predecessor is known.
//! 4. Helm supersedes a revision when it deploys the next. So of the deleted records that a side has saved, those that were deployed
//!    after its first `deployed` one came from a merge.
//! 5. Each upgrade *prunes* the records beyond `--history-max`. So deleted records mean an uninstallation only if objects of the release
//!    were deleted too, and the deleter's side has kept no later record, or has installed the release anew.
//! 6. Pruning may delete the record that another side has marked as uninstalled. That side's saved version then stands in for the record.
//! 7. If an uninstallation deletes the records of two other installations, only one value of each is recreated. Where that leaves only an
//!    uninstalled history, the saved `deployed` records stand in too.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skein_crdt_state::{ChangeMessage, LosingValue, ObjectKey, ObjectState, Scalar, Store};
use skein_model::conflicts::MERGE_USER;
use skein_model::conflicts::saved::SavedVersion;
use skein_primitives::NodeId;

use super::{ApplicationConflict, ConflictSide, DiscardedWork};
use crate::fields::FieldValues;
use crate::helm::{self, RECORD, RECORD_PREFIX, STATUS_LABEL};
use crate::kinds::ObjectName;
use crate::object::text_of;
use crate::undo::{TargetState, TargetStates};

const LABELS: &str = "metadata.labels";

/// Sides, by their places in the conflict.
type SideSet = BTreeSet<usize>;

/// One value of one of Helm's records.
#[derive(Debug, Clone)]
pub struct HelmRevision {
    /// Its Secret.
    pub record: ObjectKey,
    /// `None`: it has not arrived, or cannot be read.
    pub release: Option<Value>,
    /// The sides that had it, by their places in the conflict.
    pub sides: BTreeSet<usize>,
    pub is_in_force: bool,
    /// Whether another side has deleted it without having seen it.
    pub was_deleted: bool,
    /// The field manager that has written it.
    pub manager: String,
    /// The labels of its record, which alone has those of `helm install --labels`.
    pub labels: FieldValues,
}

impl HelmRevision {
    fn has_status(&self, status: &str) -> bool {
        self.release.as_ref().is_some_and(|release| release["info"]["status"] == status)
    }
}

/// The records of a conflict's Helm release.
#[derive(Debug, Clone, Default)]
pub struct HelmRecords {
    /// Each value of each live record.
    pub revisions: Vec<HelmRevision>,
    /// The sides that have continued the release while another side uninstalled it and deleted its records.
    pub uninstalled_sides: BTreeSet<usize>,
    /// The deleted records that no uninstallation has deleted.
    pub pruned: BTreeSet<ObjectName>,
    /// Whether a side has deleted objects other than records, without having seen another side's work.
    pub has_deleted_objects: bool,
}

/// A record that was deleted without regard to some work on it.
#[derive(Debug, Default)]
struct DeletedRecord {
    /// The sides that had that work.
    holders: SideSet,
    deleters: BTreeSet<NodeId>,
}

/// What the rules need to know of a revision.
#[derive(Debug)]
struct RevisionOrigin {
    number: u64,
    author: NodeId,
    author_side: Option<usize>,
    is_recreated: bool,
    sides: SideSet,
}

impl ApplicationConflict {
    /// What its Helm records say.
    pub fn helm_records(&self, store: &Store) -> HelmRecords {
        let (mut revisions, origins): (Vec<HelmRevision>, Vec<RevisionOrigin>) =
            self.live_revisions(store).into_iter().unzip();
        let mut deleted = self.deleted_records();
        let is_uninstalled = deleted.iter().any(|(number, record)| self.is_uninstallation(*number, record, &origins));
        let pruned_uninstallations = if is_uninstalled { Vec::new() } else { self.deleted_uninstallations(store) };
        for revision in &pruned_uninstallations {
            // A side that has uninstalled a revision has not superseded it.
            if let Some(record) = revision_number(revision.record.name()).and_then(|number| deleted.get_mut(&number)) {
                record.holders.retain(|side| !revision.sides.contains(side));
            }
        }
        let mut records = HelmRecords::default();
        for (revision, origin) in revisions.iter_mut().zip(&origins) {
            let predecessor = origin.missing_predecessor(&origins).and_then(|number| deleted.get(&number));
            let superseding = predecessor
                .filter(|_| is_uninstalled || origin.is_recreated)
                .map(|deleted_record| &deleted_record.holders);
            revision.sides = match superseding {
                None if origin.is_recreated => origin.recreated_sides(&origins, self.sides.len()),
                _ => origin.own_sides(&origins, superseding),
            };
            if is_uninstalled && superseding.is_some() {
                records.uninstalled_sides.extend(&revision.sides);
            }
        }
        if is_uninstalled {
            records.uninstalled_sides.extend(deleted.values().flat_map(|record| &record.holders));
        } else if !deleted.is_empty() || !self.has_deleted_objects() {
            let saved = self
                .saved
                .iter()
                .filter(|version| version.deletion().is_some())
                .map(|version| ObjectName::from_key(&version.summary.object));
            records.pruned.extend(saved.filter(|name| name.name.starts_with(RECORD_PREFIX)));
        }
        revisions.extend(pruned_uninstallations);
        let has = |status: &str| revisions.iter().any(|revision| revision.has_status(status));
        if has("uninstalled") && !has("deployed") {
            let saved = self.saved_records().filter_map(|saved| self.stand_in(store, saved));
            revisions.extend(saved.filter(|revision| revision.has_status("deployed")));
        }
        HelmRecords { revisions, has_deleted_objects: self.has_deleted_objects(), ..records }
    }

    fn saved_records(&self) -> impl Iterator<Item = &SavedVersion> {
        self.saved.iter().filter(|version| version.summary.object.name().starts_with(RECORD_PREFIX))
    }

    /// Rule 6.
    fn deleted_uninstallations(&self, store: &Store) -> Vec<HelmRevision> {
        let is_discarded = |saved: &&SavedVersion| {
            let records = self.objects.iter().filter(|object| object.key == saved.summary.object);
            let mut discards = records.flat_map(|object| &object.discards);
            saved.deletion().is_some() && discards.any(|discard| matches!(discard, DiscardedWork::Deleted { .. }))
        };
        let deleted = self.saved_records().filter(is_discarded).filter_map(|saved| self.stand_in(store, saved));
        deleted.filter(|revision| revision.has_status("uninstalled")).collect()
    }

    /// A saved version as a revision of the side that has saved it. `None`: its fields are not kept.
    fn stand_in(&self, store: &Store, saved: &SavedVersion) -> Option<HelmRevision> {
        let mut fields = saved.fields(store)?;
        let release = fields.get(RECORD).and_then(text_of).and_then(helm::unpack);
        fields.retain(|path, _| path.starts_with(LABELS));
        Some(HelmRevision {
            record: saved.summary.object.clone(),
            release,
            sides: self.side_of(&saved.summary.node).into_iter().collect(),
            is_in_force: false,
            was_deleted: true,
            manager: saved.summary.author.as_ref().map(|author| author.manager.clone()).unwrap_or_default(),
            labels: fields,
        })
    }

    fn live_revisions(&self, store: &Store) -> Vec<(HelmRevision, RevisionOrigin)> {
        let mut revisions = Vec::new();
        for record in self.members.iter().filter(|key| key.name().starts_with(RECORD_PREFIX)) {
            let Some(object) = store.object(record) else { continue };
            let Some(leaf) = object.leaf(RECORD) else { continue };
            for value in leaf.contenders() {
                let text = store.resolve(record, &value.value);
                let had_it = |side: &ConflictSide| {
                    self.value_of(side, record, leaf).is_some_and(|losing_value| losing_value.write == value.write)
                };
                let message =
                    ChangeMessage::parse(object.changes().get(&value.write).map_or("", |change| &change.message));
                let origin = RevisionOrigin {
                    number: revision_number(record.name()).unwrap_or(0),
                    author: value.author,
                    author_side: self.side_of(&value.author),
                    is_recreated: message.user == MERGE_USER,
                    sides: (0..self.sides.len()).filter(|place| had_it(&self.sides[*place])).collect(),
                };
                let revision = HelmRevision {
                    record: record.clone(),
                    release: if let Scalar::External(text) = text { helm::unpack(&text) } else { None },
                    sides: SideSet::new(),
                    is_in_force: value.write == leaf.write,
                    was_deleted: origin.is_recreated,
                    manager: message.manager.to_owned(),
                    labels: self.labels_of(object, &value),
                };
                revisions.push((revision, origin));
            }
        }
        revisions
    }

    /// The labels that go with one value of a record. If several sides have created the record, it has the labels of all.
    fn labels_of(&self, record: &ObjectState, value: &LosingValue) -> FieldValues {
        let is_shared = record.births().count() <= 1;
        let mut labels = FieldValues::new();
        for (path, leaf) in record.leaves().iter().filter(|(path, _)| path.starts_with(LABELS)) {
            let label = leaf.contenders().find(|label| self.are_on_one_side(&label.author, &value.author));
            let label = label.map(|label| label.value).or_else(|| is_shared.then(|| leaf.value.clone()));
            labels.extend(label.map(|label| (path.clone(), label)));
        }
        labels
    }

    /// By revision.
    fn deleted_records(&self) -> BTreeMap<u64, DeletedRecord> {
        let mut deleted = BTreeMap::<u64, DeletedRecord>::new();
        for object in &self.objects {
            let Some(number) = revision_number(&object.name.name) else { continue };
            for discard in &object.discards {
                if let DiscardedWork::Deleted { holder, deleter } = discard {
                    let record = deleted.entry(number).or_default();
                    record.holders.extend(self.side_of(holder));
                    record.deleters.extend(deleter);
                }
            }
        }
        deleted
    }

    /// Whether a side has saved deleted objects other than records.
    fn has_deleted_objects(&self) -> bool {
        self.saved
            .iter()
            .any(|version| version.deletion().is_some() && !version.summary.object.name().starts_with(RECORD_PREFIX))
    }

    /// Rule 5.
    fn is_uninstallation(&self, number: u64, record: &DeletedRecord, live: &[RevisionOrigin]) -> bool {
        let is_deleters = |origin: &&RevisionOrigin| {
            !origin.is_recreated && record.deleters.iter().any(|deleter| self.are_on_one_side(deleter, &origin.author))
        };
        let kept: BTreeSet<u64> = live.iter().filter(is_deleters).map(|origin| origin.number).collect();
        let is_pruned = !kept.contains(&number) && kept.last().is_some_and(|last| *last > number);
        live.is_empty() || (self.has_deleted_objects() && !is_pruned)
    }

    fn are_on_one_side(&self, first: &NodeId, second: &NodeId) -> bool {
        first == second || self.side_of(first).is_some_and(|side| self.sides[side].nodes.contains(second))
    }

    fn side_of(&self, node: &NodeId) -> Option<usize> {
        self.sides.iter().position(|side| side.nodes.contains(node))
    }
}

/// The revision in the name of one of Helm's records.
pub(super) fn revision_number(name: &str) -> Option<u64> {
    name.strip_prefix(RECORD_PREFIX)?.rsplit_once(".v")?.1.parse().ok()
}

/// Rule 4, for the objects that a side gets back.
pub(super) fn remove_foreign_revisions(restored: &mut TargetStates) {
    let mut releases = BTreeMap::<&str, BTreeMap<u64, (&ObjectName, &str)>>::new();
    for (name, target) in &*restored {
        let (Some(number), TargetState::Present { fields, .. }) = (revision_number(&name.name), target) else {
            continue;
        };
        let release = name.name.rsplit_once(".v").map_or("", |(release, _)| release);
        let status = fields.get(STATUS_LABEL).and_then(Scalar::as_str).unwrap_or_default();
        releases.entry(release).or_default().insert(number, (name, status));
    }
    let mut foreign = BTreeSet::new();
    for records in releases.values() {
        let later = records.values().skip_while(|(_, status)| *status != "deployed").skip(1);
        let merged = later.skip_while(|(_, status)| !matches!(*status, "deployed" | "superseded"));
        foreign.extend(merged.map(|(name, _)| (*name).clone()));
    }
    restored.retain(|name, _| !foreign.contains(name));
}

impl RevisionOrigin {
    /// The highest earlier revision that has no live record.
    fn missing_predecessor(&self, all: &[RevisionOrigin]) -> Option<u64> {
        (1..self.number).rev().find(|number| all.iter().all(|origin| origin.number != *number))
    }

    /// Rules 2 and 3. `superseding` are the sides that superseded its deleted predecessor, if it has one.
    fn own_sides(&self, all: &[RevisionOrigin], superseding: Option<&SideSet>) -> SideSet {
        let has_diverged = |side: usize| self.author_side.is_some_and(|author| self.differ_earlier(all, side, author));
        let own: SideSet = self.sides.iter().copied().filter(|side| !has_diverged(*side)).collect();
        let is_author_unknown = self.is_recreated || own.is_empty();
        match superseding {
            Some(superseding) if is_author_unknown && own.is_disjoint(superseding) => superseding.clone(),
            _ => own,
        }
    }

    /// The sides of a recreated revision whose predecessor says nothing, because all sides have pruned that. The side that has pruned
    /// this revision too has a later one.
    fn recreated_sides(&self, all: &[RevisionOrigin], side_count: usize) -> SideSet {
        let later = all.iter().filter(|origin| origin.number > self.number && !origin.is_recreated);
        let continuing: SideSet = later.filter_map(|origin| origin.author_side).collect();
        let own = self.own_sides(all, None);
        if own.is_disjoint(&continuing) && !own.is_empty() {
            return own;
        }
        (0..side_count).filter(|side| !continuing.contains(side)).collect()
    }

    /// Whether two sides had different values of an earlier revision.
    fn differ_earlier(&self, all: &[RevisionOrigin], first: usize, second: usize) -> bool {
        let only_of = |side: usize, other: usize| {
            let earlier = all.iter().filter(|origin| origin.number < self.number);
            let own = earlier.filter(|origin| origin.sides.contains(&side) && !origin.sides.contains(&other));
            own.map(|origin| origin.number).collect::<BTreeSet<u64>>()
        };
        !only_of(first, second).is_disjoint(&only_of(second, first))
    }
}

#[cfg(test)]
mod tests {
    use skein_crdt_state::Kind;

    use super::*;

    /// A revision's number, its author's side, and the sides that wrote or saved it.
    type WrittenRevision<'a> = (u64, usize, &'a [usize]);

    fn sides_of_last(revisions: &[WrittenRevision<'_>], deleted: &[(u64, &[usize])]) -> Vec<usize> {
        attribute_last(revisions, deleted, false)
    }

    fn attribute_last(
        revisions: &[WrittenRevision<'_>],
        deleted: &[(u64, &[usize])],
        is_recreated: bool,
    ) -> Vec<usize> {
        let origin = |(number, author, sides): &WrittenRevision<'_>| RevisionOrigin {
            number: *number,
            author: NodeId([0; 32]),
            author_side: Some(*author),
            is_recreated,
            sides: sides.iter().copied().collect(),
        };
        let all: Vec<RevisionOrigin> = revisions.iter().map(origin).collect();
        let last = &all[all.len() - 1];
        let predecessor = deleted.iter().find(|(number, _)| Some(*number) == last.missing_predecessor(&all));
        let superseding = predecessor.map(|(_, sides)| sides.iter().copied().collect());
        last.own_sides(&all, superseding.as_ref()).into_iter().collect()
    }

    /// How many records return, of revisions with these statuses.
    fn restored_count(statuses: &[&str]) -> usize {
        let record = |(index, status): (usize, &&str)| {
            let key = ObjectKey::root(&Kind::new("Secret"), &format!("{RECORD_PREFIX}v1.shop.v{}", index + 9), 1);
            (
                ObjectName::from_key(&key),
                TargetState::Present { key, fields: [(STATUS_LABEL.into(), Scalar::str(status))].into() },
            )
        };
        let mut restored: TargetStates = statuses.iter().enumerate().map(record).collect();
        remove_foreign_revisions(&mut restored);
        restored.len()
    }

    #[test]
    fn a_side_gets_only_its_own_deleted_revisions_back() {
        assert_eq!(restored_count(&["superseded", "deployed", "failed"]), 3);
        assert_eq!(restored_count(&["deployed", "superseded", "deployed", "failed"]), 1);
        assert_eq!(restored_count(&["deployed", "failed", "deployed"]), 2);
    }

    #[test]
    fn a_revision_from_an_earlier_merge_is_not_a_sides_own() {
        assert_eq!(sides_of_last(&[(1, 0, &[0]), (1, 1, &[1]), (1, 2, &[2]), (2, 2, &[1, 2])], &[]), [2]);
        assert_eq!(sides_of_last(&[(1, 0, &[0]), (1, 2, &[1, 2]), (2, 2, &[1, 2])], &[]), [1, 2]);
    }

    #[test]
    fn a_recreated_revision_belongs_to_the_side_that_superseded_its_predecessor() {
        assert_eq!(attribute_last(&[(3, 1, &[1])], &[(2, &[0])], true), [0]);
        assert_eq!(attribute_last(&[(3, 1, &[1]), (4, 1, &[])], &[(2, &[0])], true), [0]);
    }

    #[test]
    fn a_revision_keeps_its_side_although_another_side_superseded_the_predecessor_later() {
        assert_eq!(sides_of_last(&[(3, 0, &[0]), (3, 1, &[1])], &[(2, &[0])]), [1]);
    }

    #[test]
    fn concurrent_upgrades_of_an_uninstalled_release_keep_their_sides() {
        assert_eq!(sides_of_last(&[(2, 0, &[0]), (2, 1, &[1])], &[(1, &[0, 1])]), [1]);
    }

    #[test]
    fn a_recreated_revision_without_a_predecessor_is_not_that_of_the_side_that_pruned_it() {
        let origin = |number, is_recreated| RevisionOrigin {
            number,
            author: NodeId([0; 32]),
            author_side: Some(0),
            is_recreated,
            sides: [0].into(),
        };
        let all = [origin(4, true), origin(7, false)];
        assert_eq!(all[0].recreated_sides(&all, 2), [1].into());
    }

    #[test]
    fn a_new_installation_belongs_to_its_author() {
        assert_eq!(sides_of_last(&[(1, 1, &[1]), (2, 1, &[1])], &[(1, &[0]), (2, &[0])]), [1]);
    }
}
