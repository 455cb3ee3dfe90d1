//! Of concurrent writes to a field the last one wins, by the timestamps of the original requests. Recreation after a concurrent delete does
//! not make a value newer.

use skein_crdt_state::{Edit, Hlc, Kind, LeafPath, NameKey, ObjectState, Scalar, Store};
use skein_model::request::WriteOp;

use crate::world::World;

/// A value that stands though a later one was written concurrently with it. Only users' values in ConfigMaps are looked at: only an undo
/// repeats one of these, so that a value and its time tell the write.
pub(super) fn check(world: &World) -> Option<String> {
    let store = world.hosts.iter().find_map(|host| host.node.as_ref())?.store();
    let mut configs = store.objects().filter(|object| *object.key().kind() == Kind::new("ConfigMap"));
    configs.find_map(|object| object.leaves().keys().find_map(|path| beaten(world, store, object, path)))
}

fn beaten(world: &World, store: &Store, object: &ObjectState, path: &LeafPath) -> Option<String> {
    let key = object.key();
    let leaf = object.leaf(path).filter(|leaf| !leaf.others.is_empty())?;
    let asked = |value: &Scalar, stamp| asked_at(world, &key.name_key(), path, &store.resolve(key, value), stamp);
    let shown = asked(&leaf.value, leaf.stamp)?;
    world.counter.judge("latest");
    let others = leaf.others.iter().filter_map(|other| Some((other, asked(&other.value, other.stamp)?)));
    let (other, later) = others.max_by_key(|(_, stamp)| *stamp).filter(|(_, stamp)| *stamp > shown)?;
    Some(format!("{key} {path}: {:?} of {shown:?} stands, not {:?} of {later:?}", leaf.value, other.value))
}

/// The timestamp of the answered write that set a field to a value, in any incarnation. Of several, the last until the value was stored.
fn asked_at(world: &World, name: &NameKey, path: &LeafPath, value: &Scalar, stored: Hlc) -> Option<Hlc> {
    let is_it = |edit: &Edit| edit.path == *path && edit.value.as_ref() == Some(value);
    let wrote = |op: &WriteOp| match op {
        WriteOp::Create { name: of, edits } => of == name && edits.iter().any(is_it),
        WriteOp::Edit { key, edits, .. } => key.name_key() == *name && edits.iter().any(is_it),
        WriteOp::Delete { .. } | WriteOp::Remove { .. } => false,
    };
    let stamps: Vec<Option<Hlc>> =
        world.oracle.all().filter(|(_, asked)| wrote(&asked.op)).map(|(_, asked)| asked.stamp).collect();
    // One without an answer may be the one.
    let stamps: Vec<Hlc> = stamps.into_iter().collect::<Option<_>>()?;
    stamps.iter().filter(|stamp| **stamp <= stored).max().or(stamps.first()).copied()
}
