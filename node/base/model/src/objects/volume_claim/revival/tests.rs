#![allow(clippy::unwrap_used)]

use super::*;
use crate::objects::volume_claim::VOLUME_CLAIM_KIND;

const A: NodeId = NodeId([1; 32]);
const B: NodeId = NodeId([2; 32]);
const ORIGIN: u64 = 7;

fn key(incarnation: u32) -> ObjectKey {
    ObjectKey::root(&Kind::new("Namespace"), "shop", 1).child(&Kind::new(VOLUME_CLAIM_KIND), "data", incarnation)
}

fn former(incarnation: u32, notes: Vec<Edit>) -> Former {
    Former::of(key(incarnation), &notes.into_iter().map(|edit| (edit.path, edit.value.unwrap())).collect())
}

fn local() -> Former {
    former(1, vec![VolumeClaim::bind(&A), FolderState::default().note_made()])
}

fn copied() -> Former {
    former(1, vec![Note { count: 2, targets: [A, B].into(), ..Note::default() }.edit()])
}

fn folder(stage: Stage) -> Vec<Entry> {
    vec![Entry { stage, ..Entry::in_place(key(1), 5, None) }]
}

/// The record of a mounted volume.
fn record(primary: NodeId, epoch: u64, whole: &[NodeId]) -> Record {
    let (members, whole) = ([A, B].into(), whole.iter().copied().collect());
    Record { version: 10 * epoch, epoch, in_use: true, members, whole, ..Record::first(primary, ORIGIN, 0) }
}

fn copy(stage: Stage, epoch: u64, record: &Record) -> Vec<Entry> {
    let info = ReplicaInfo { state: CopyState::Complete, origin: ORIGIN, epoch, record: Some(record.clone()) };
    vec![Entry { stage, ..Entry::in_place(key(1), 5, Some(info)) }]
}

fn chosen(former: &Former, entries: &Entries, accept_stale: bool) -> Result<NodeId, Obstacle> {
    former.choose(entries, Some(&key(9)), accept_stale).map(|choice| choice.unwrap().source.node)
}

#[test]
fn a_folder_comes_back_from_the_claims_node_once_it_is_in_the_trash() {
    let awaited = |stage| {
        let entries = Entries::from([(A, folder(stage)), (B, folder(Stage::InPlace))]);
        let choice = local().choose(&entries, None, false).unwrap().unwrap();
        assert_eq!(choice.source, Revived { from: key(1), node: A });
        choice.awaited
    };
    assert_eq!([awaited(Stage::InPlace), awaited(Stage::Kept)], [vec![A], vec![]]);
}

#[test]
fn a_folder_that_is_not_there_is_an_obstacle_unless_it_was_never_made() {
    assert_eq!(chosen(&local(), &Entries::new(), true), Err(Obstacle::Unreachable(vec![A])));
    assert_eq!(chosen(&local(), &Entries::from([(A, folder(Stage::Dropped))]), true), Err(Obstacle::Dropped));
    let empty = Entries::from([(A, Vec::new())]);
    assert_eq!(chosen(&local(), &empty, true), Err(Obstacle::Gone));
    assert_eq!(former(1, vec![VolumeClaim::bind(&A)]).choose(&empty, None, false), Ok(None));
    assert_eq!(former(1, vec![Note::default().edit()]).choose(&empty, None, false), Ok(None));
}

#[test]
fn the_primarys_copy_comes_back_once_every_whole_node_has_answered() {
    let known = record(A, 1, &[A, B]);
    let mut entries = Entries::from([(A, copy(Stage::Kept, 1, &known))]);
    assert_eq!(chosen(&copied(), &entries, false), Err(Obstacle::Stale { best: A, silent: vec![B] }));
    assert_eq!(chosen(&copied(), &entries, true), Ok(A));
    entries.insert(B, copy(Stage::Dropped, 1, &known));
    assert_eq!(chosen(&copied(), &entries, false), Ok(A));
}

#[test]
fn a_node_that_is_behind_is_not_waited_for_and_its_copy_needs_consent() {
    let (before, after) = (record(A, 1, &[A, B]), record(A, 1, &[A]).next());
    assert_eq!(chosen(&copied(), &Entries::from([(A, copy(Stage::Kept, 1, &after))]), false), Ok(A));
    let entries = Entries::from([(A, copy(Stage::Dropped, 1, &after)), (B, copy(Stage::Kept, 1, &before))]);
    assert_eq!(chosen(&copied(), &entries, false), Err(Obstacle::Stale { best: B, silent: Vec::new() }));
    assert_eq!(chosen(&copied(), &entries, true), Ok(B));
}

#[test]
fn another_whole_copy_does_only_if_the_volume_was_not_in_use() {
    let without_primary = |known: &Record| {
        chosen(
            &copied(),
            &Entries::from([(A, copy(Stage::Dropped, 1, known)), (B, copy(Stage::Kept, 1, known))]),
            false,
        )
    };
    assert_eq!(without_primary(&Record { in_use: false, ..record(A, 1, &[A, B]) }), Ok(B));
    assert!(without_primary(&record(A, 1, &[A, B])).is_err());
}

#[test]
fn a_promotion_counts_if_it_was_served() {
    let (deposed, promoted) = (copy(Stage::Kept, 1, &record(A, 1, &[A, B])), record(B, 2, &[B]));
    let with = |seen| Entries::from([(A, deposed.clone()), (B, copy(Stage::Kept, seen, &promoted))]);
    assert_eq!([chosen(&copied(), &with(2), false), chosen(&copied(), &with(1), false)], [Ok(B), Ok(A)]);
}

#[test]
fn data_comes_back_once_and_that_can_be_repeated() {
    let known = record(A, 1, &[A, B]);
    let with = |to| Entries::from([(A, copy(Stage::Returned(key(to)), 1, &known)), (B, copy(Stage::Kept, 1, &known))]);
    assert_eq!(chosen(&copied(), &with(2), true), Err(Obstacle::Returned));
    assert_eq!(chosen(&copied(), &with(9), false), Ok(A));
}

#[test]
fn a_claim_that_was_deleted_before_it_got_its_data_passes_that_on() {
    let source = Revived { from: key(1), node: A };
    let second = former(2, local().edits(&source));
    let choice = second.choose(&Entries::from([(A, folder(Stage::Kept))]), None, false);
    assert_eq!(choice, Ok(Some(Choice { source, awaited: Vec::new() })));
    assert_eq!(chosen(&second, &Entries::from([(A, folder(Stage::Returned(key(2))))]), true), Err(Obstacle::Gone));
}

#[test]
fn a_copy_that_came_back_and_was_never_served_comes_back_again() {
    let second = former(2, copied().edits(&Revived { from: key(1), node: A }));
    let returned = copy(Stage::Returned(key(2)), 1, &record(A, 1, &[A, B]));
    let choose = |own: Option<(Stage, u64)>| {
        let own = own.map(|(stage, epoch)| {
            let info = ReplicaInfo { state: CopyState::Complete, origin: ORIGIN, epoch, record: None };
            Entry { stage, ..Entry::in_place(key(2), 6, Some(info)) }
        });
        second.choose(&Entries::from([(A, returned.iter().cloned().chain(own).collect())]), None, false)
    };
    let choice = |awaited| Ok(Some(Choice { source: Revived { from: key(2), node: A }, awaited }));
    assert_eq!(choose(None), Err(Obstacle::Gone));
    assert_eq!(choose(Some((Stage::InPlace, 0))), choice(vec![A]));
    assert_eq!(choose(Some((Stage::Kept, 0))), choice(vec![]));
    assert_eq!(choose(Some((Stage::Kept, 1))), Err(Obstacle::Stale { best: A, silent: vec![] }));
}
