//! When a cluster agrees on a release.
#![allow(clippy::unwrap_used)]
use super::super::fixture::{config, keys, now};
use skein_model::release::SUPPORTED_RELEASE;
use skein_netplan::ingress::INGRESS_KIND;

use super::super::{Effect, Input, NodeConfig, founding_row};
use super::*;

/// A founder of the first release that leads, and one more member.
fn founder_of_the_first_release() -> Node {
    let config = NodeConfig { speaks: FIRST, ..config(0) };
    let rows = vec![founding_row(config.cluster)];
    let mut node = Node::start(config, now(0), rows).unwrap().0;
    node.store.admit(now(0), keys(1).node_id(), "n1", [0; 32]);
    node.handle(now(0), Input::Timeout);
    node
}

fn report_release(node: &mut Node, speaks: u32) {
    let status = NodeStatus { name: "n1".into(), speaks, ..NodeStatus::default() };
    node.check_release_of(now(0), keys(1).node_id(), &status);
}

#[test]
fn the_status_of_an_earlier_release_parses_as_supporting_nothing_new() {
    let status = NodeStatus { name: "n".into(), speaks: 7, ..NodeStatus::default() };
    let body = postcard::to_stdvec(&status).unwrap();
    assert_eq!(postcard::from_bytes::<NodeStatus>(&body).unwrap(), status);
    let network = postcard::to_stdvec(&(&status.network, status.is_shutting_down)).unwrap().len();
    assert_eq!(postcard::from_bytes::<NodeStatus>(&body[..body.len() - network]).unwrap(), status);
    let earlier = &body[..body.len() - network - 1];
    assert_eq!(postcard::from_bytes::<NodeStatus>(earlier).unwrap(), NodeStatus { speaks: 0, ..status });
}

#[test]
fn a_new_cluster_begins_with_all_that_its_founder_understands_and_one_of_before_with_nothing_new() {
    let rows = vec![founding_row(config(0).cluster)];
    assert_eq!(Node::start(config(0), now(0), rows).unwrap().0.release(), SUPPORTED_RELEASE);
    let node = founder_of_the_first_release();
    assert!(node.release() == FIRST && !writes_snapshots(node.config.speaks, &node.store));
}

#[test]
fn an_upgraded_cluster_gets_a_limit_above_what_it_holds() {
    let mut node = founder_of_the_first_release();
    assert_eq!(node.state_size(), None);
    let held = node.store.field_bytes() as i64;
    node.raise_release(now(1), Feature::StateLimit.since());
    let key = node.store.current_incarnation(&name()).unwrap();
    assert_eq!(node.store.object(&key).unwrap().get(STATE_BYTES_LEAF), Some(&Scalar::Int(held)));
    assert_eq!(node.state_size().unwrap().limit, 2 << 30);
    node.store.edit(now(2), &key, &[Edit::set(STATE_BYTES_LEAF, Scalar::Int(3 << 30))], "m").unwrap();
    assert_eq!(node.state_size().unwrap().limit, 6 << 30);
    node.config.state_limit = Some(1);
    assert!(node.is_state_full());
}

#[test]
fn a_member_that_was_not_seen_for_a_week_holds_nobody_up_and_one_that_was_does() {
    let mut node = founder_of_the_first_release();
    let (member, day) = (keys(1).node_id(), 24 * 3600 * 1000);
    assert!(node.is_waited_for(now(6 * day), &member));
    assert!(!node.is_waited_for(now(8 * day), &member));
    node.peers.seen_ms.insert(member, now(5 * day).wall_ms);
    assert!(node.is_waited_for(now(8 * day), &member));
}

#[test]
fn an_upgrade_keeps_earlier_features() {
    let mut node = founder_of_the_first_release();
    node.config.speaks = SUPPORTED_RELEASE;
    node.raise_release(now(100), SUPPORTED_RELEASE - 1);
    let earlier = || Feature::ALL.iter().filter(|feature| (FIRST + 1..SUPPORTED_RELEASE).contains(&feature.since()));
    assert!(earlier().all(|feature| node.can_use(*feature)));
    node.raise_release(now(200), SUPPORTED_RELEASE);
    assert!(earlier().all(|feature| node.feature_since_ms(*feature) == now(100).wall_ms));
}

#[test]
fn an_outdated_node_is_reported_once() {
    let rows = vec![founding_row(config(0).cluster)];
    let mut node = Node::start(config(0), now(0), rows).unwrap().0;
    for tenth in 1..100 {
        node.handle(now(100 * tenth), Input::Timeout);
        while let Some(effect) = node.poll_effect() {
            // Its vote for itself counts once it is on disk.
            if let Effect::Persist { batch, .. } = effect {
                node.handle(now(100 * tenth), Input::Persisted(batch));
            }
        }
    }
    assert!(node.leadership().mine);
    let told = |node: &Node| node.events.ring.iter().filter(|event| event.reason == "Outdated").count();
    report_release(&mut node, SUPPORTED_RELEASE);
    assert_eq!(told(&node), 0);
    report_release(&mut node, 0);
    report_release(&mut node, 0);
    assert_eq!((told(&node), node.events.ring.last().unwrap().count), (1, 1));
}

#[test]
fn no_history_is_dropped_before_all_understand_checkpoints_and_then_the_disk_is_closed_to_the_first_release() {
    let mut node = founder_of_the_first_release();
    node.config.speaks = SUPPORTED_RELEASE;
    let key = ObjectKey::root(&Kind::new("ConfigMap"), "c", 1);
    for value in 0..100 {
        node.store.edit(now(0), &key, &[Edit::set("data.a", Scalar::Int(value))], "m\tu").unwrap();
    }
    let mut disk = std::collections::BTreeMap::new();
    // The number of kept changes and the boot row's length; the first release accepts only 16 bytes.
    let mut kept = |node: &mut Node| {
        node.handle(now(0), Input::Timeout);
        while let Some(effect) = node.poll_effect() {
            let Effect::Persist { batch, records, .. } = effect else { continue };
            disk.extend(records.iter().map(|record| ((record.table, record.key.to_vec()), record.value.clone())));
            node.handle(now(0), Input::Persisted(batch));
        }
        let rows =
            disk.iter().filter_map(|(row, value)| Some((row.0.to_owned(), row.1.clone(), value.as_ref()?.to_vec())));
        let boot = disk[&("meta", b"boot".to_vec())].as_ref().unwrap().len();
        ((node.store.object(&key).unwrap().changes().len(), boot), rows.collect::<Vec<_>>())
    };
    assert_eq!(kept(&mut node).0, (100, 16));
    node.store.edit(now(0), &name().with_incarnation(1), &[edit(SUPPORTED_RELEASE)], "m\tu").unwrap();
    let (compacted, rows) = kept(&mut node);
    assert_eq!(compacted, (skein_crdt_state::checkpoint::COMPACT_AFTER + 1, 17));
    let (mut again, damaged) = Node::start(config(0), now(0), rows).unwrap();
    assert_eq!((kept(&mut again).0, damaged), (compacted, Vec::new()));
}

#[test]
fn the_release_and_join_tokens_are_never_compacted() {
    for kind in [KIND, super::super::TOKEN_KIND] {
        assert!(skein_crdt_state::checkpoint::EXEMPT_KINDS.contains(&kind));
    }
}

#[test]
fn an_ingress_is_unchanged_until_it_is_written_under_the_third_release_whatever_releases_follow() {
    let config = NodeConfig { speaks: FIRST, serves_api: true, ..config(0) };
    let rows = vec![founding_row(config.cluster)];
    let mut node = Node::start(config, now(0), rows).unwrap().0;
    let write = |node: &mut Node, ms: u32, name: &str| {
        let key = ObjectKey::root(&Kind::new("Namespace"), "default", 1).child(&Kind::new(INGRESS_KIND), name, 1);
        let edits = [Edit::set("spec.ingressClassName", Scalar::str(&format!("class-{ms}")))];
        node.store.edit(now(ms.into()), &key, &edits, "m\tu").unwrap();
        node.handle(now(ms.into()), Input::Timeout);
        while node.poll_effect().is_some() {}
        node.unchanged_ingresses().since_annotations.iter().map(|(_, name)| name.to_string()).collect::<Vec<_>>()
    };
    node.raise_release(now(100), 2);
    assert_eq!(write(&mut node, 200, "old"), ["old"]);
    node.raise_release(now(300), 3);
    assert_eq!(write(&mut node, 400, "new"), ["old"]);
    node.raise_release(now(500), 4);
    node.raise_release(now(600), 5);
    assert_eq!(write(&mut node, 700, "newer"), ["old"]);
    assert_eq!([2, 3, 4, 5].map(|release| node.release_since_ms(release) - now(0).wall_ms), [100, 300, 500, 600]);
    assert_eq!(write(&mut node, 800, "old").len(), 0);
}
