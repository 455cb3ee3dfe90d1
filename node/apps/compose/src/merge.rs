//! Merges a later file into an earlier one, both in their long forms.
//!
//! Mappings merge by key and lists are appended, unless the table of attributes says otherwise. A value tagged `!reset` or
//! `!override` replaces the earlier one and keeps its tag, since it must also replace what `extends`, `include` and earlier
//! files bring. [`settle`] ends that.
//!
//! Docker Compose appends only what a list does not have yet, letter for letter, and keeps the last entry of a key once a
//! file is merged. Variables and labels are such lists to it. So where `extends` says A, B and A again, B wins.

use std::collections::{BTreeMap, BTreeSet};

use crate::attributes::{Key, Shape};
use crate::canonical::text_of;
use crate::yaml::{Data, Node, Tag};

/// Merges `later` into `earlier`.
pub(crate) fn merge(earlier: &mut Node, later: Node, shape: &Shape) {
    let driver = |node: &Node| node.get("driver").map(Node::to_json);
    let replaces = match shape {
        Shape::Command | Shape::Whole(_) => true,
        Shape::ByDriver(_) => driver(earlier).zip(driver(&later)).is_some_and(|(one, other)| one != other),
        _ => false,
    };
    if replaces || later.tag != Tag::Merge {
        *earlier = later;
        return;
    }
    if let Some(inner) = shape.inner() {
        return merge(earlier, later, inner);
    }
    match (&mut earlier.data, later.data) {
        (Data::Map(map), Data::Map(others)) => {
            for (key, node) in others {
                match map.get_mut(&key) {
                    Some(old) if !matches!(shape, Shape::Pairs(_)) => merge(old, node, shape.child(&key)),
                    Some(old) if (old.tag, node.tag) == (Tag::Merge, Tag::Merge) => replace(old, node),
                    _ => drop(map.insert(key, node)),
                }
            }
            // Docker Compose merges these as lists, in which a bare name is an included project's own variable.
            let bare = map.values_mut().filter(|node| matches!(shape, Shape::Pairs(_)) && node.is_null());
            bare.for_each(|node| node.has_variable = true);
        }
        (Data::List(items), Data::List(others)) => {
            let written = |item: &Node| (item.is_short && identity(item, shape).is_some(), item.to_json().to_string());
            let mut known: BTreeSet<(bool, String)> = items.iter().map(written).collect();
            items.extend(others.into_iter().filter(|item| known.insert(written(item))));
        }
        (_, Data::Scalar(serde_json::Value::Null)) => {}
        (_, data) => *earlier = Node { data, ..later },
    }
}

/// Gives a variable or a label a later value, unless it has had that before.
fn replace(old: &mut Node, mut later: Node) {
    for mut one in std::mem::take(&mut later.hidden).into_iter().chain([later]) {
        if !old.hidden.iter().chain([&*old]).any(|known| known.to_json() == one.to_json()) {
            one.hidden = std::mem::take(&mut old.hidden);
            let before = std::mem::replace(old, one);
            old.hidden.push(before);
        }
    }
}

/// What is settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settled {
    /// A service that another of its file extends.
    Base,
    /// One of another file, which Docker Compose has brought into its long form by then.
    ForeignBase,
    /// All up to the end of a file.
    File,
}

/// Removes what was reset, and forgets the tags. After a file, keeps the last of the entries that mean the same.
pub(crate) fn settle(node: &mut Node, shape: &Shape, what: Settled) {
    node.tag = Tag::Merge;
    node.is_short &= what == Settled::Base;
    node.hidden.retain(|_| what != Settled::File);
    match &mut node.data {
        Data::Map(map) => {
            map.retain(|_, node| node.tag != Tag::Reset);
            map.iter_mut().for_each(|(key, node)| settle(node, shape.child(key), what));
        }
        Data::List(items) => {
            let mut positions = BTreeMap::new();
            for mut item in std::mem::take(items) {
                settle(&mut item, shape.child(""), what);
                let position = identity(&item, shape)
                    .filter(|_| what == Settled::File)
                    .map(|key| *positions.entry(key).or_insert(items.len()));
                match position.and_then(|position| items.get_mut(position)) {
                    Some(same) => *same = item,
                    None => items.push(item),
                }
            }
        }
        Data::Scalar(_) => {}
    }
}

/// What makes two entries of a list the same.
fn identity(item: &Node, list: &Shape) -> Option<String> {
    let field = |name: &str| Some(text_of(&item.get(name)?.to_json())).filter(|text| !text.is_empty());
    match list.core() {
        Shape::Hosts => item.text().map(str::to_owned),
        Shape::List(_, Key::Name) => item.text()?.split('=').next().map(str::to_owned),
        Shape::List(_, Key::Field(name)) => field(name),
        Shape::List(_, Key::File(folder)) => field("target").or_else(|| Some(format!("{folder}/{}", field("source")?))),
        Shape::List(_, Key::Port) => {
            let parts = [("host_ip", "0.0.0.0"), ("published", ""), ("target", ""), ("protocol", "tcp")];
            Some(parts.map(|(name, usual)| field(name).unwrap_or_else(|| usual.to_owned())).join(" "))
        }
        _ => None,
    }
}
