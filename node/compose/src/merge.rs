//! Merges a later file into an earlier one, both in their long forms.
//!
//! Mappings merge by key and lists are appended, unless the table of attributes says otherwise. A value tagged `!reset` or
//! `!override` replaces the earlier one and keeps its tag, since it must also replace what `extends`, `include` and earlier
//! files bring. [`settle`] ends that.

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
                    _ => drop(map.insert(key, node)),
                }
            }
            // Docker Compose merges these as lists, in which a bare name is an included project's own variable.
            let bare = map.values_mut().filter(|node| matches!(shape, Shape::Pairs(_)) && node.is_null());
            bare.for_each(|node| node.has_variable = true);
        }
        (Data::List(items), Data::List(others)) => {
            let mut known: BTreeSet<String> = items.iter().map(|item| item.to_json().to_string()).collect();
            items.extend(others.into_iter().filter(|item| known.insert(item.to_json().to_string())));
        }
        (_, Data::Scalar(serde_json::Value::Null)) => {}
        (_, data) => *earlier = Node { data, ..later },
    }
}

/// Removes what was reset, forgets the tags, and keeps the last of the entries of a list that mean the same.
pub(crate) fn settle(node: &mut Node, shape: &Shape) {
    node.tag = Tag::Merge;
    match &mut node.data {
        Data::Map(map) => {
            map.retain(|_, node| node.tag != Tag::Reset);
            map.iter_mut().for_each(|(key, node)| settle(node, shape.child(key)));
        }
        Data::List(items) => {
            let mut positions = BTreeMap::new();
            for mut item in std::mem::take(items) {
                settle(&mut item, shape.child(""));
                let position = identity(&item, shape).map(|key| *positions.entry(key).or_insert(items.len()));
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
