//! The history's report on a partition that has healed: what each side did, and where their writes collided.
//!
//! The merge itself happens in `skein-crdt-state`. This file only describes it afterwards. [`History::merges`] takes
//! each partition that this node remembers (a [`PartitionRecord`]), and sorts the writes of that period into two sides: index 0 is
//! this node's side, and index 1 the other.
//!
//! The report is derived from those writes, not from the conflicts that objects have now. So it stays the same when
//! someone resolves a conflict. [`crate::conflicts`] lists what is still unresolved.
//!
//! The report also lists Jobs that ran twice, and pods that the other side replaced but that were still ready when the partition ended.
//! That list lasts as long as the events `RanTwice` and `Duplicated`, and omits replicas that both sides added. Each node remembers its own
//! partitions, so a report's ID differs between nodes.

use std::collections::BTreeMap;

use skein_crdt_state::{LeafPath, Scalar};
use skein_model::conflicts::{SourcePart, is_user_field};
use skein_model::session::id_of;

use crate::compose::{self, ProjectPart};
use crate::object::{ObjectHistory, ObjectWrite, is_element, is_same};
use crate::operation::Operation;
use crate::partitions::AFTERMATH_MS;
use crate::report::{
    HealedPartition, HistoryItem, LostEdit, MergeConflict, PartitionSide, SideValue, VisibilityCheck, is_listed, show,
};
use crate::{History, PartitionRecord};

impl PartitionRecord {
    /// The side on which an operation ran: 0 for this node's. `None` if it ran before or after the partition.
    fn side_of(&self, operation: &Operation) -> Option<usize> {
        let is_within = (self.from_ms..=self.to_ms).contains(&operation.stamp.millis());
        is_within.then(|| usize::from(self.apart.iter().any(|node| operation.is_at(node))))
    }
}

impl History {
    /// One item for each partition in which something happened, oldest first. `duplicates` has the events about pods
    /// and Jobs that ran on both sides, with their times.
    pub fn merges(&self, duplicates: &[(u64, String)], rights: VisibilityCheck<'_>) -> Vec<HistoryItem> {
        let mut items = Vec::new();
        for partition in &self.context.partitions {
            let merge = self.merge(partition, duplicates, rights);
            let has_operations = merge.sides.iter().any(|side| !side.operations.is_empty());
            if merge.from_ms <= merge.to_ms && (has_operations || !merge.ran_twice.is_empty()) {
                items.push(history_item(merge));
            }
        }
        items
    }

    /// The report on one partition, limited to the objects that `rights` lets the user read.
    fn merge(
        &self,
        partition: &PartitionRecord,
        duplicates: &[(u64, String)],
        rights: VisibilityCheck<'_>,
    ) -> HealedPartition {
        // Duplicates are noticed only once the partition has healed, so the period extends beyond its end.
        let period = partition.from_ms..partition.to_ms.saturating_add(AFTERMATH_MS);
        let mut merge = HealedPartition {
            from_ms: partition.from_ms,
            to_ms: partition.to_ms,
            sides: self.sides_with_nodes(partition),
            conflicts: Vec::new(),
            lost_edits: Vec::new(),
            ran_twice: duplicates.iter().filter(|(ms, _)| period.contains(ms)).map(|(_, text)| text.clone()).collect(),
        };

        // The index of each object that was written during the partition, and the first side that deleted it.
        let mut touched: BTreeMap<usize, Option<usize>> = BTreeMap::new();
        for operation in &self.operations {
            let Some(side) = partition.side_of(operation) else { continue };
            let mut parts = operation.parts.iter().filter(|(index, _)| rights(&self.objects[**index])).peekable();
            if operation.is_persons && parts.peek().is_some() {
                merge.sides[side].operations.push(operation.id.clone());
            }
            for (index, part) in parts {
                let deleting_side = touched.entry(*index).or_default();
                if part.deletes && !operation.node.is_empty() {
                    deleting_side.get_or_insert(side);
                }
            }
        }

        for (index, deleting_side) in touched {
            let object = &self.objects[index];
            match deleting_side {
                // A deletion wins, so whatever the other side wrote is lost.
                Some(side) => merge.lost_edits.extend(self.lost_edits(partition, object, 1 - side)),
                None => merge.conflicts.extend(self.conflicts(partition, object)),
            }
        }
        merge
    }

    /// The two sides with their nodes' names, and no operations yet.
    fn sides_with_nodes(&self, partition: &PartitionRecord) -> [PartitionSide; 2] {
        let mut sides: [PartitionSide; 2] = Default::default();
        for (id, (name, is_active)) in &self.context.members {
            let was_apart = partition.apart.contains(id);
            if *is_active || was_apart {
                sides[usize::from(was_apart)].nodes.push(name.clone());
            }
        }
        for side in &mut sides {
            side.nodes.sort();
        }
        sides
    }

    /// The operations in which one side edited an object that the other side deleted.
    fn lost_edits(&self, partition: &PartitionRecord, object: &ObjectHistory, side: usize) -> Vec<LostEdit> {
        let mut lost = Vec::new();
        for write in writes_of(partition, object, side) {
            if write.edits.iter().any(|edit| is_listed(&edit.path)) {
                let Operation { id, user, node, .. } = Operation::from_write(write);
                lost.push(LostEdit { object_ref: (&object.name).into(), user, node: self.node(&node), operation: id });
            }
        }
        lost.dedup();
        lost
    }

    /// The fields of an object that the two sides left with different values.
    fn conflicts(&self, partition: &PartitionRecord, object: &ObjectHistory) -> Vec<MergeConflict> {
        let [local_values, remote_values] = [0, 1].map(|side| last_values(partition, object, side));
        let mut conflicts = Vec::new();
        for (path, local) in local_values {
            if !is_listed(path) || is_element(path) || is_derived_from_file(object, path) {
                continue;
            }
            let Some(&remote) = remote_values.get(path) else { continue };
            if is_same(local.value, remote.value) {
                continue;
            }
            // Clocks differ, so a write near either end of the partition may have seen the other.
            if object.follows(local.write, remote.write) || object.follows(remote.write, local.write) {
                continue;
            }
            let local_won = has_won(object, path, local, remote);
            let values =
                [self.describe(object, path, local, local_won), self.describe(object, path, remote, !local_won)];
            let (object_ref, title) = ((&object.name).into(), title_of(object, path));
            conflicts.push(MergeConflict { object_ref, path: path.to_string(), title, values });
        }
        conflicts
    }

    fn describe(&self, object: &ObjectHistory, path: &LeafPath, written: FieldWrite<'_>, has_won: bool) -> SideValue {
        let Operation { user, node, .. } = Operation::from_write(written.write);
        let value = written.value.map(|value| show(&object.name, path, value));
        SideValue { value, user, node: self.node(&node), stands: has_won }
    }
}

/// Whether a Compose project computes a field from its file, like a hash. The report has the conflict of the file instead.
fn is_derived_from_file(object: &ObjectHistory, path: &str) -> bool {
    match ProjectPart::from_object(object) {
        Some(ProjectPart::Record) => SourcePart::at(path).is_none(),
        Some(_) => !is_user_field(path),
        None => false,
    }
}

fn title_of(object: &ObjectHistory, path: &str) -> Option<String> {
    let (subject, attribute) = (compose::subject(&object.name, &object.fields)?, compose::attribute(path));
    if ProjectPart::from_object(object) == Some(ProjectPart::Record) {
        return Some(format!("{attribute} of {subject}"));
    }
    Some(format!("{attribute} of {subject} in {}", object.name.namespace))
}

/// What one write did to one field.
#[derive(Clone, Copy)]
struct FieldWrite<'a> {
    write: &'a ObjectWrite,
    /// `None`: it removed the field.
    value: Option<&'a Scalar>,
}

fn history_item(merge: HealedPartition) -> HistoryItem {
    let [local, remote] = merge.sides.each_ref().map(|side| side.nodes.join(", "));
    let seconds = (merge.to_ms - merge.from_ms) / 1000;
    let (conflicts, lost) = (merge.conflicts.len(), merge.lost_edits.len());
    HistoryItem {
        id: id_of(&merge.from_ms.to_be_bytes()),
        time: skein_values::time::rfc3339(merge.to_ms),
        time_ms: merge.to_ms,
        user: "skein".to_owned(),
        tool: "merge".to_owned(),
        summary: format!("{remote} met {local} again after {seconds} s; conflicts: {conflicts}, lost edits: {lost}"),
        merge: Some(merge),
        ..HistoryItem::default()
    }
}

/// The writes that clients, as opposed to skein itself, made to an object on one side of a partition.
fn writes_of<'a>(
    partition: &'a PartitionRecord,
    object: &'a ObjectHistory,
    side: usize,
) -> impl Iterator<Item = &'a ObjectWrite> {
    object.writes.iter().filter(move |write| {
        let message = write.message();
        let is_by_client = !message.is_by_skein() && message.user != skein_model::conflicts::MERGE_USER;
        is_by_client && partition.side_of(&Operation::from_write(write)) == Some(side)
    })
}

/// One side's last write of each field.
fn last_values<'a>(
    partition: &'a PartitionRecord,
    object: &'a ObjectHistory,
    side: usize,
) -> BTreeMap<&'a LeafPath, FieldWrite<'a>> {
    let mut values = BTreeMap::new();
    for write in writes_of(partition, object, side) {
        for edit in &write.edits {
            values.insert(&edit.path, FieldWrite { write, value: edit.to.as_ref() });
        }
    }
    values
}

/// Whether the merge chose `first` over the concurrent write `second`.
fn has_won(object: &ObjectHistory, path: &LeafPath, first: FieldWrite<'_>, second: FieldWrite<'_>) -> bool {
    // If the field still has one of the two values, that is the winner.
    if let Some(current) = object.authors.get(path)
        && [first.write.id, second.write.id].contains(current)
    {
        return *current == first.write.id;
    }

    // The field was overwritten since. If a node has marked a value as used by its data, that value may have won
    // against the usual order. The write that replaced the winner shows which one it found.
    if object.fields.keys().any(|path| path.starts_with("$used.")) {
        let later_writes = object
            .writes
            .iter()
            .filter(|write| object.follows(write, first.write) && object.follows(write, second.write));
        if let Some(edit) = later_writes.flat_map(|write| &write.edits).find(|edit| edit.path == *path)
            && [first.value, second.value].contains(&edit.from.as_ref())
        {
            return edit.from.as_ref() == first.value;
        }
    }
    rank(first.write, first.value) > rank(second.write, second.value)
}

/// How the store ranks concurrent writes of a field. A value beats a removal.
fn rank(write: &ObjectWrite, value: Option<&Scalar>) -> impl Ord {
    (value.is_some(), write.message().decided.unwrap_or(0), write.stamp, write.id)
}
