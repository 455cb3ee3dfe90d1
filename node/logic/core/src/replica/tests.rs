//! The rules, one node at a time. netsim tries them in whole clusters.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::time::Duration;

use rand::SeedableRng as _;
use skein_crdt_state::{Kind, ObjectKey};
use skein_gossip::{Instant, NodeId, Rng};
use skein_model::objects::volume_claim::VOLUME_CLAIM_KIND;
use skein_model::volume_replicas::{DEFAULT_FAILOVER, Lineage, Note, Pings, Serving};

use super::*;

const ME: NodeId = NodeId([1; 32]);
const OTHER: NodeId = NodeId([2; 32]);
const ORIGIN: u64 = 7;

/// This node's view of a volume with two copies.
struct Scene {
    replica: Replica,
    volume: Volume,
    observed: Observed,
    usage: Usage,
    alive: BTreeSet<NodeId>,
    unfit: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
    is_distrusted: bool,
    is_primary_restarting: bool,
    can_freeze: bool,
    majority: Majority,
    now: Instant,
    rng: Rng,
}

impl Scene {
    /// `primary` was promoted in epoch 1, and has it mounted.
    fn new(primary: NodeId, whole: &[NodeId]) -> Self {
        let (members, whole) = (BTreeSet::from([ME, OTHER]), whole.iter().copied().collect());
        let note = Note { count: 2, targets: members.clone(), ..Note::default() };
        let first = Record::first(primary, ORIGIN, 0);
        let record = Some(Record { epoch: 1, in_use: true, members, whole, used_bytes: Some(0), ..first });
        let (key, source) = (ObjectKey::root(&Kind::new(VOLUME_CLAIM_KIND), "data", 1), Source::Empty);
        Scene {
            replica: Replica::default(),
            volume: Volume {
                key,
                bytes: 0,
                source,
                record,
                stored: None,
                note,
                chosen: Vec::new(),
                accepted: None,
                check: String::new(),
                salvage: String::new(),
                failover: DEFAULT_FAILOVER,
            },
            observed: Observed { state: CopyState::Complete, origin: ORIGIN, epoch: 1, ..Observed::default() },
            usage: Usage::Leased,
            alive: [ME, OTHER].into(),
            unfit: BTreeSet::new(),
            removed: BTreeSet::new(),
            is_distrusted: false,
            is_primary_restarting: false,
            can_freeze: false,
            majority: Majority::SETTLED,
            now: Instant::from_millis(1000),
            rng: Rng::seed_from_u64(1),
        }
    }

    /// This node is the primary, and serves it.
    fn held(whole: &[NodeId]) -> Self {
        let mut scene = Scene::new(ME, whole);
        scene.decide(true);
        scene
    }

    /// The other node has it mounted under replica fencing, and a pod here needs it.
    fn fenced() -> Self {
        let mut scene = Scene { can_freeze: true, usage: Usage::Wanted, ..Scene::new(OTHER, &[ME, OTHER]) };
        scene.volume.record.as_mut().unwrap().is_replica_fenced = true;
        scene.observed.pings = Pings::Arriving;
        scene
    }

    /// The seconds until the next proposal.
    fn seconds_to_proposal(&mut self) -> Option<usize> {
        (1..=600).find(|_| self.step().is_some())
    }

    /// Lets a second pass, and returns what is proposed.
    fn step(&mut self) -> Option<Record> {
        self.now += Duration::from_secs(1);
        let Scene {
            replica,
            volume,
            observed,
            usage,
            alive,
            unfit,
            removed,
            is_distrusted,
            is_primary_restarting,
            can_freeze,
            majority,
            now,
            rng,
        } = self;
        let has_left = &|node: &NodeId| removed.contains(node);
        let inputs = ReplicaInputs {
            me: ME,
            name: "me",
            now: *now,
            volume,
            observed,
            usage: *usage,
            source: None,
            alive,
            has_left,
            is_unfit: &|node| unfit.contains(node),
            has_bad_disk: &|node| unfit.contains(node),
            is_distrusted: *is_distrusted,
            least_epoch: 0,
            is_primary_restarting: *is_primary_restarting,
            has_extended_leases: false,
            can_freeze: Some(*can_freeze),
            majority: *majority,
        };
        replica.step(&inputs, rng).map(|proposal| proposal.record)
    }

    /// Takes the next proposal, which is acknowledged or stays unknown.
    fn decide(&mut self, is_acknowledged: bool) -> Record {
        let record = self.step().unwrap();
        self.replica.decided(self.now, is_acknowledged, &mut self.rng);
        if is_acknowledged {
            self.volume.record = Some(record.clone());
        }
        record
    }

    fn service(&self) -> &Service {
        let Order::Serve(service) = self.replica.order() else { panic!("{:?}", self.replica.order()) };
        service
    }

    fn required(&self) -> Option<u64> {
        self.service().required.get(&OTHER).copied()
    }

    fn see(&mut self, link: Link) {
        let (service, links) = (self.service().clone(), [(OTHER, link)].into());
        self.observed.serving =
            Some(Serving { service, has_started: true, is_mounted: true, links, ..Serving::default() });
    }
}

#[test]
fn a_whole_copy_takes_over_from_a_missing_primary_once_a_majority_agrees() {
    let mut scene = Scene::new(OTHER, &[ME, OTHER]);
    assert_eq!(scene.step(), None, "the holder is there and has it mounted");
    scene.alive.remove(&OTHER);
    scene.decide(false);
    assert_eq!(scene.replica.order(), &Order::Receive { least_epoch: 0 });
    let promotion = scene.decide(true);
    assert_eq!((promotion.primary, promotion.epoch, promotion.whole), (ME, 2, [ME].into()));
    assert_eq!(scene.service().epoch, 2);
}

#[test]
fn a_damaged_replica_is_promoted_only_after_the_other_in_sync_node_was_removed() {
    let mut scene = Scene::new(ME, &[ME, OTHER]);
    scene.observed.state = CopyState::Damaged;
    scene.alive.remove(&OTHER);
    assert_eq!(scene.seconds_to_proposal(), None, "the healthy replica may return");
    scene.removed.insert(OTHER);
    let promotion = scene.decide(true);
    assert_eq!((promotion.primary, promotion.epoch), (ME, 2));
}

#[test]
fn a_copy_that_is_behind_needs_consent_for_this_very_epoch() {
    let mut scene = Scene::new(OTHER, &[OTHER]);
    scene.alive.remove(&OTHER);
    for accepted in [None, Some(("me", 0)), Some(("other", 1))] {
        scene.volume.accepted = accepted.map(|(node, epoch)| (node.to_owned(), epoch));
        assert!((0..600).all(|_| scene.step().is_none()), "{accepted:?}");
    }
    scene.volume.accepted = Some(("me".to_owned(), 1));
    let promotion = scene.decide(true);
    assert_eq!((promotion.whole, promotion.abandoned), ([ME].into(), [OTHER].into()));
}

#[test]
fn flushes_wait_for_a_stalling_copy_until_its_removal_is_acknowledged() {
    let mut scene = Scene::held(&[ME, OTHER]);
    scene.see(Link::Stalling);
    assert!((0..6).all(|_| scene.step().is_none()), "a reachable copy gets time to connect");
    assert_eq!(scene.decide(false).whole, [ME].into());
    assert!(scene.required().is_some());
    scene.decide(true);
    assert_eq!(scene.required(), None);
}

#[test]
fn a_copy_is_called_whole_only_after_it_has_confirmed_a_flush_that_waited_for_it() {
    let mut scene = Scene::held(&[ME]);
    scene.see(Link::Copying(99));
    assert_eq!((scene.step(), scene.required()), (None, None));
    scene.see(Link::Synced(None));
    assert_eq!(scene.step(), None);
    let token = scene.required().unwrap();
    scene.see(Link::Synced(Some(!token)));
    assert_eq!(scene.step(), None);
    scene.see(Link::Synced(Some(token)));
    assert_eq!(scene.decide(false).whole, [ME, OTHER].into());
    assert_eq!(scene.required(), Some(token), "the entry may have been made");
}

#[test]
fn a_node_that_has_lost_its_copy_leaves_whole_before_it_takes_another() {
    let mut scene = Scene::new(OTHER, &[ME, OTHER]);
    (scene.observed, scene.usage) = (Observed::default(), Usage::Unused);
    assert!((0..3).all(|_| scene.step().is_none() && *scene.replica.order() == Order::Keep));
    assert_eq!(scene.decide(true).whole, [OTHER].into());
    scene.decide(true);
    assert_eq!((scene.step(), scene.replica.order()), (None, &Order::Receive { least_epoch: 1 }));
}

#[test]
fn a_spare_copy_is_deleted_only_while_a_whole_one_is_in_sight_and_a_majority_agrees() {
    let mut scene = Scene::new(OTHER, &[OTHER]);
    scene.volume.record.as_mut().unwrap().members.remove(&ME);
    (scene.usage, scene.alive) = (Usage::Unused, [ME].into());
    assert_eq!(scene.step(), None);
    scene.alive.insert(OTHER);
    scene.decide(false);
    assert_eq!(scene.replica.order(), &Order::Keep);
    scene.decide(true);
    assert_eq!(scene.replica.order(), &Order::Delete(Lineage::default()));
}

#[test]
fn the_next_pod_waits_until_an_unmount_is_over() {
    let mut scene = Scene::held(&[ME]);
    scene.see(Link::Down);
    scene.usage = Usage::Unused;
    scene.step();
    scene.see(Link::Down);
    scene.usage = Usage::Leased;
    scene.step();
    assert!(!scene.service().mount && !scene.replica.is_mounted(&scene.observed));
    scene.observed.serving.as_mut().unwrap().is_mounted = false;
    scene.step();
    assert!(scene.service().mount);
}

#[test]
fn a_deleted_volume_is_unmounted_before_its_service_ends_unless_that_takes_too_long() {
    for (is_mounted, after) in [(false, Duration::ZERO), (true, UNMOUNT_TIMEOUT)] {
        let Scene { mut replica, mut observed, now, .. } = Scene::held(&[ME, OTHER]);
        observed.serving = Some(Serving { is_mounted: true, ..Serving::default() });
        replica.unmount_and_end(now, Usage::Ending, &observed, Order::Delete(Lineage::default()));
        assert!(matches!(replica.order(), Order::Serve(service) if service.mount));
        replica.unmount_and_end(now, Usage::Unused, &observed, Order::Delete(Lineage::default()));
        assert!(matches!(replica.order(), Order::Serve(service) if !service.mount && service.required.is_empty()));
        assert_eq!(replica.wake(), Some(now + UNMOUNT_TIMEOUT));
        observed.serving = Some(Serving { is_mounted, ..Serving::default() });
        replica.unmount_and_end(now + after, Usage::Unused, &observed, Order::Delete(Lineage::default()));
        assert_eq!(replica.order(), &Order::Delete(Lineage::default()));
    }
}

#[test]
fn a_volume_in_use_is_taken_from_a_reachable_primary_only_if_that_is_unfit_and_the_pod_has_its_lease() {
    let mut scene = Scene::new(OTHER, &[ME, OTHER]);
    assert!((0..600).all(|_| scene.step().is_none()));
    (scene.unfit, scene.usage) = ([OTHER].into(), Usage::Wanted);
    assert!((0..600).all(|_| scene.step().is_none()));
    scene.usage = Usage::Leased;
    assert!((0..3).all(|_| scene.step().is_none()), "it may still unmount");
    let promotion = scene.decide(true);
    assert_eq!((promotion.primary, promotion.whole), (ME, [ME].into()));
}

#[test]
fn an_idle_volume_leaves_a_bad_disk_unless_all_are_bad() {
    for (unfit, primary) in [(vec![OTHER], Some(ME)), (vec![ME, OTHER], None)] {
        let mut scene = Scene::new(OTHER, &[ME, OTHER]);
        scene.volume.record.as_mut().unwrap().in_use = false;
        (scene.unfit, scene.usage) = (unfit.into_iter().collect(), Usage::Unused);
        assert_eq!(scene.step().map(|record| record.primary), primary);
    }
}

#[test]
fn a_primary_yields_to_a_whole_copy_that_is_ahead_and_has_any_other_set_aside() {
    let mut scene = Scene::held(&[ME, OTHER]);
    scene.see(Link::Ahead);
    assert_eq!(scene.decide(true).whole, [OTHER].into());
    assert_eq!(scene.replica.order(), &Order::Keep);
    for (whole, link) in [(&[ME][..], Link::Ahead), (&[ME, OTHER], Link::Differs)] {
        let mut scene = Scene::held(whole);
        scene.see(link);
        let record = scene.decide(true);
        assert_eq!((record.whole, record.members, record.abandoned), ([ME].into(), [ME].into(), [OTHER].into()));
    }
}

#[test]
fn a_node_that_went_back_in_time_does_without_the_other_copy_only_once_it_has_compared_or_the_user_accepts() {
    let mut scene = Scene::new(ME, &[ME, OTHER]);
    (scene.is_distrusted, scene.alive) = (true, [ME].into());
    assert!((0..600).all(|_| scene.step().is_none()) && scene.replica.is_doubted());
    scene.volume.accepted = Some(("me".to_owned(), 1));
    assert_eq!(scene.step().unwrap().abandoned, [OTHER].into());
    let mut scene = Scene::new(ME, &[ME, OTHER]);
    scene.is_distrusted = true;
    scene.decide(true);
    scene.see(Link::Stalling);
    assert!((0..600).all(|_| scene.step().is_none()));
    scene.see(Link::Synced(None));
    assert!(scene.step().is_none() && !scene.replica.is_doubted());
}

#[test]
fn a_pod_is_given_up_when_its_volume_keeps_failing_and_not_for_one_failure() {
    for is_mounted_again in [true, false] {
        let mut scene = Scene::held(&[ME]);
        scene.observed.has_failed_here = true;
        scene.step();
        scene.observed.has_failed_here = false;
        if is_mounted_again {
            scene.see(Link::Down);
        }
        (0..20).for_each(|_| drop(scene.step()));
        assert_eq!([scene.replica.is_failing(), scene.replica.has_failed_lately()], [!is_mounted_again; 2]);
        scene.usage = Usage::Unused;
        scene.step();
        assert_eq!([scene.replica.is_failing(), scene.replica.has_failed_lately()], [false, !is_mounted_again]);
    }
}

#[test]
fn a_fenced_volume_is_taken_after_the_failover_timeout_or_later_while_pings_arrive() {
    for (has_pings, usage, seconds) in [
        (false, Usage::Wanted, Some(8)),
        (true, Usage::Wanted, Some(16)),
        (false, Usage::Unused, Some(31)),
        (true, Usage::Unused, None),
    ] {
        let mut scene = Scene { usage, alive: [ME].into(), ..Scene::fenced() };
        if !has_pings {
            scene.observed.pings = Pings::StoppedAt(scene.now);
        }
        assert_eq!(scene.seconds_to_proposal(), seconds, "{has_pings} {usage:?}");
    }
}

#[test]
fn after_a_long_time_without_a_majority_the_primary_gets_time_to_reconnect() {
    for (outage_s, seconds) in [(3, 1), (60, 15)] {
        let mut scene = Scene { alive: [ME].into(), ..Scene::fenced() };
        scene.observed.pings = Pings::StoppedAt(Instant::ZERO);
        scene.now += DEFAULT_FAILOVER;
        scene.majority.update(scene.now, false);
        assert!((0..outage_s).all(|_| scene.step().is_none()));
        scene.majority.update(scene.now, true);
        assert_eq!(scene.seconds_to_proposal(), Some(seconds));
    }
}

#[test]
fn an_announced_restart_protects_a_primary_only_while_it_is_in_sync() {
    let mut scene = Scene { is_primary_restarting: true, alive: [ME].into(), ..Scene::fenced() };
    assert_eq!(scene.seconds_to_proposal(), None);
    scene.volume.record.as_mut().unwrap().whole.remove(&OTHER);
    assert_eq!(scene.seconds_to_proposal(), Some(1));
}

#[test]
fn an_announced_restart_does_not_protect_a_primary_that_is_reachable_and_unhealthy() {
    let mut scene = Scene { is_primary_restarting: true, ..Scene::fenced() };
    assert_eq!(scene.seconds_to_proposal(), None);
    scene.unfit.insert(OTHER);
    assert_eq!(scene.seconds_to_proposal(), Some(16));
}

#[test]
fn a_volume_stays_in_use_until_its_successor_has_kept_its_promise() {
    let mut scene = Scene { usage: Usage::Unused, ..Scene::fenced() };
    scene.volume.record.as_mut().unwrap().whole.remove(&OTHER);
    assert!(scene.decide(true).in_use);
    assert!(scene.service().awaits_promise && !scene.service().mount);
    scene.observed.serving = Some(Serving { service: scene.service().clone(), ..Serving::default() });
    assert_eq!(scene.step(), None);
    scene.observed.serving.as_mut().unwrap().has_started = true;
    assert!(!scene.decide(false).in_use);
    scene.usage = Usage::Wanted;
    assert!(
        scene.decide(true).in_use && !scene.service().mount,
        "the decision with the unknown outcome may have been made"
    );
    scene.step();
    assert!(scene.service().mount && scene.service().is_replica_fenced);
}

#[test]
fn a_node_without_a_replica_receives_only_from_the_epoch_of_a_decision_of_its_own() {
    let mut scene = Scene { usage: Usage::Unused, observed: Observed::default(), ..Scene::fenced() };
    scene.volume.record.as_mut().unwrap().whole.remove(&ME);
    scene.decide(false);
    assert_eq!(scene.replica.order(), &Order::Keep);
    scene.volume.record.as_mut().unwrap().epoch = 5;
    scene.decide(true);
    assert_eq!((scene.step(), scene.replica.order()), (None, &Order::Receive { least_epoch: 5 }));
}
