//! Builds a running node from its settings and disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::RngExt;
use skein_agent::{Agent, AgentConfig};
use skein_control::controllers::ControllerState;
use skein_control::view::ViewCache;
use skein_crdt_state::store::CorruptRecord;
use skein_crdt_state::{Kind, LeafEdit, NameKey, Scalar, Store, StoreIdentity};
use skein_election::{Election, ElectionConfig, VoteRecord};
use skein_gossip::membership::{Membership, MembershipConfig};
use skein_model::release::record;
use skein_model::request::LOST_STATE;
use skein_model::slot::Bids;
use skein_model::status::NodeStatus;
use skein_primitives::injected::{self, InjectedBug};
use skein_primitives::{Now, Timers};

use super::config::{StartError, has_api};
use super::conflicts::ConflictTracker;
use super::events::EventLog;
use super::health::LocalHealth;
use super::leadership::change_filter::ChangeFilter;
use super::leadership::tiebreaker::{LocalVote, search_for_peer};
use super::membership::clones::CloneTracker;
use super::membership::departure::Departure;
use super::membership::introduction::Introductions;
use super::membership::join::{check_name, removal_notice};
use super::membership::release::OutdatedPeers;
use super::membership::restarts::RestartState;
use super::membership::rollback::RollbackDetector;
use super::membership::settings::NodeSettings;
use super::network::NetworkState;
use super::network::paths::KnownPaths;
use super::network::reachability::LinkMonitor;
use super::network::sites::SiteObservations;
use super::pods::handover::SlotHandovers;
use super::pods::index::PodIndex;
use super::pods::templates::TemplateCache;
use super::pods::writers::WriterTracker;
use super::rendering::SliceSizer;
use super::replication::anti_entropy::AntiEntropy;
use super::replication::broadcast::UnpushedReports;
use super::replication::catch_up::CatchUp;
use super::replication::deferred::DeferredPushes;
use super::replication::report_freshness::ReportFreshness;
use super::replication::resync::ResyncState;
use super::replication::sampling::DigestSampling;
use super::storage::disk::{DiskQueue, RESYNCING};
use super::storage::meta::{self, DiskRow, LocalMetadata, META};
use super::storage::trash::{RunningTime, restore_trash};
use super::volumes::replicas::VolumeReplicas;
use super::writes::consistency::MajorityState;
use super::writes::decision::Decisions;
use super::writes::durability::PendingWrites;
use super::writes::groups::WriteGroups;
use super::writes::reservation::Reservations;
use super::{Effect, Node, NodeConfig, Peers, rng_for};
use crate::projection::{Projection, ProjectionInputs};

/// The namespaces that every cluster has from the start.
const FIRST_NAMESPACES: [&str; 2] = ["default", "kube-system"];

pub(super) fn start(
    config: NodeConfig,
    now: Now,
    records: Vec<DiskRow>,
    large_values: &mut dyn Iterator<Item = (Vec<u8>, Vec<u8>)>,
) -> Result<(Node, Vec<CorruptRecord>), StartError> {
    check_name(&config.name).map_err(|error| StartError::Name(error.to_string()))?;
    let (meta, state_rows): (Vec<DiskRow>, Vec<DiskRow>) = records.into_iter().partition(|(table, _, _)| table == META);
    let (trash, state_rows): (Vec<DiskRow>, Vec<DiskRow>) =
        state_rows.into_iter().partition(|(table, _, _)| table == skein_history::trash::TABLE);
    let meta = LocalMetadata::read(meta);
    meta.check_cluster(config.cluster)?;
    let identity = StoreIdentity {
        keys: config.keys.clone(),
        cluster: config.cluster,
        boot: meta.next_boot(now, config.seed)?,
        nonce: config.seed,
        layout_version: config.layout.version(),
        keyring: config.keyring.clone(),
    };
    let mut store = Store::new(identity, config.merge_cache.clone());
    if let Some(spill) = &config.spill {
        store.set_spill(spill.clone());
    }
    let mut damaged = store.restore_with(now, state_rows, large_values);
    let mut vote = meta.vote()?;
    store.set_lost_changes_term(vote.term);
    // No other node can have seen a sole member's vote. A founder that knows no members has lost its disk.
    let local_id = config.keys.node_id();
    let founds =
        meta.is_founders_first() || (injected::is(InjectedBug::FoundsAgain) && store.members().active().is_empty());
    let is_alone = founds || (!meta.lacks_state() && store.members().active().iter().eq([&local_id]));
    if config.found.is_some() && is_alone && vote.vote_lost {
        vote = VoteRecord::founder(local_id);
    }
    let knows_nobody = store.members().active().is_empty() && !store.members().is_known(&local_id);
    let lacks_state = meta.lacks_state() || (knows_nobody && (config.found.is_none() || vote.vote_lost));
    let (trash, corrupt) = restore_trash(&config, trash, meta.running_ms());
    let running_time = RunningTime::resume(meta.running_ms().max(trash.latest_ms()), now);
    let rollback = RollbackDetector::restore(&meta, rng_for(config.seed ^ store.boot(), 11).random());
    let settings = NodeSettings::restore(&meta);
    damaged.extend(meta.damaged().into_iter().chain(corrupt));
    let boot = store.boot();
    let mut node = assemble(config, store, vote, boot, now);
    node.trash = trash;
    node.rollback = rollback;
    node.settings = settings;
    node.running_time = running_time;
    node.catch_up.lacks_state = lacks_state;
    if lacks_state {
        node.status.disk = RESYNCING.to_owned();
    }
    node.first_records(boot);
    // Quarantine first, before repairs overwrite the rows.
    node.quarantine(&damaged);
    node.initialize(now);
    node.report_damage(now, &damaged);
    node.settle(now);
    Ok((node, damaged))
}

fn agent_config(config: &NodeConfig) -> AgentConfig {
    AgentConfig {
        local_id: config.keys.node_id(),
        cluster: config.cluster,
        node_name: config.name.clone(),
        node_address: config.address.clone(),
        api: if has_api(config) { config.api_address.parse().ok() } else { None },
    }
}

fn initial_status(config: &NodeConfig) -> NodeStatus {
    NodeStatus {
        name: config.name.clone(),
        address: config.address.clone(),
        peer_addresses: config.peer_addresses.clone(),
        api_address: config.api_address.clone(),
        version: config.version.clone(),
        protocol_version: config.protocol_version,
        labels: config.labels.clone(),
        ..NodeStatus::default()
    }
}

fn assemble(config: NodeConfig, store: Store, vote: VoteRecord, boot: u64, now: Now) -> Node {
    let (local_id, seed) = (config.keys.node_id(), config.seed);
    let election_config = ElectionConfig { tenure: config.tenure, ..ElectionConfig::default() };
    Node {
        local_id,
        rng: rng_for(seed, 1),
        timers: Timers::default(),
        membership: Membership::new(MembershipConfig::default(), local_id, boot, rng_for(seed, 2)),
        election: Election::new(election_config, local_id, vote, rng_for(seed, 3)),
        vote: LocalVote::new(now.mono),
        agent: Agent::new(agent_config(&config), rng_for(seed, 4)),
        grantor: None,
        restarts: RestartState::default(),
        stopping: None,
        delays: skein_primitives::delays::SchedulingDelays::default(),
        projection: Projection::with_built_in(config.built_in.clone()),
        slicer: SliceSizer::default(),
        view_cache: ViewCache::default(),
        controller_state: ControllerState::default(),
        peers: Peers::default(),
        bids: Bids::default(),
        bids_by_node: BTreeMap::new(),
        status: initial_status(&config),
        events: EventLog::default(),
        reported_unschedulable: BTreeMap::new(),
        durable: PendingWrites::new(rng_for(seed ^ boot, 9).random()),
        groups: WriteGroups::default(),
        deferred: DeferredPushes::default(),
        sampling: DigestSampling::default(),
        change_filter: ChangeFilter::default(),
        decisions: Decisions::new(rng_for(seed ^ boot, 5).random()),
        reservations: Reservations::new(rng_for(seed ^ boot, 21).random()),
        majority: MajorityState::default(),
        pods: PodIndex::default(),
        network: NetworkState::default(),
        replicas: VolumeReplicas::new(skein_model::volume_replicas::read_all(&store)),
        health: LocalHealth::default(),
        rollback: RollbackDetector::default(),
        catch_up: CatchUp::default(),
        resync: ResyncState::default(),
        handovers: SlotHandovers::default(),
        templates: TemplateCache::default(),
        writers: WriterTracker::default(),
        recreations: BTreeMap::new(),
        conflicts: ConflictTracker::default(),
        reach: ReportFreshness::default(),
        paths: KnownPaths::default(),
        origin: skein_netplan::public::JoinOrigin::default(),
        settings: NodeSettings::default(),
        sites: skein_model::sites::Sites::default(),
        links: LinkMonitor::default(),
        surroundings: SiteObservations::default(),
        departure: Departure::default(),
        outbox: DiskQueue::default(),
        election_batches: BTreeMap::new(),
        effects: VecDeque::new(),
        reconcile_requested: false,
        known_members: BTreeSet::new(),
        reports: UnpushedReports::default(),
        anti_entropy: AntiEntropy::default(),
        introductions: Introductions::default(),
        outdated: OutdatedPeers::default(),
        clones: CloneTracker::default(),
        trash: skein_history::Trash::default(),
        running_time: RunningTime::default(),
        store,
        config,
    }
}

impl Node {
    fn first_records(&mut self, boot: u64) {
        self.outbox.add([meta::boot_row(boot), meta::cluster_row(self.config.cluster)]);
        self.outbox.add([meta::vote_row(self.election.record())]);
        self.outbox.add(self.rollback.first_row());
        if !self.has_state() {
            self.outbox.add([meta::lost_row(true)]);
        }
    }

    /// Runs before the first input: creates the cluster if needed, and loads the restored state.
    fn initialize(&mut self, now: Now) {
        let has_none = !self.store.members().is_known(&self.local_id) && self.has_state();
        let founds = has_none && !self.election.record().vote_lost;
        if let Some(nonce) = self.config.found.filter(|_| founds) {
            let name = self.config.name.clone();
            self.store.create_cluster(now, nonce, &name);
            for namespace in FIRST_NAMESPACES {
                let name = NameKey::root(&Kind::new("Namespace"), namespace);
                let label = r#"metadata.labels["kubernetes.io/metadata.name"]"#;
                let edits = [
                    LeafEdit::set(label, Scalar::str(namespace)),
                    LeafEdit::set("spec.finalizers", Scalar::Json(r#"["kubernetes"]"#.into())),
                ];
                // A new store rejects no namespace.
                let _ = self.store.edit(now, &name.with_incarnation(1), &edits, "skein\tsystem:founder");
            }
            let (key, edits) =
                (record::name().with_incarnation(1), record::genesis_edits(self.config.protocol_version));
            let _ = self.store.edit(now, &key, &edits, "skein\tsystem:founder");
        }
        self.status.started_at_ms = now.wall_ms;
        let before = self.store.report(&self.local_id, "node");
        let before = before.and_then(|report| postcard::from_bytes::<NodeStatus>(&report.body).ok());
        self.status.bids = before.map(|before| before.bids).unwrap_or_default();
        if let Some(report) = self.store.report(&self.local_id, "events") {
            self.events.restore(&report.body);
        }
        if let Some(reason) = self.store.members().get(&self.local_id).and_then(|member| member.ended) {
            self.departure.mark_left();
            let text = removal_notice(&self.store, &reason);
            self.effects.push_back(Effect::Notice(text));
        }
        if !self.has_state() {
            self.effects.push_back(Effect::Notice(LOST_STATE.to_owned()));
        }
        self.effects.push_back(Effect::Rotations(self.store.rotations()));
        self.sync_settings(now);
        self.members_changed(now);
        search_for_peer(self.local_id, &self.store, &mut self.election, now);
        self.paths_reported(now, self.local_id);
        self.update_sites(now);
        self.restore_pods(now);
        if self.departure.has_left() {
            self.agent.handle(now, skein_agent::AgentInput::Leave);
        }
        self.begin_catching_up(now);
        self.rollback.resume_regaining_vote(&mut self.timers, now);
        if self.config.serves_api {
            let ca_certificate = self.config.ca_certificate.as_str();
            let restarts = self.restarts.all.awaited();
            let sources = ProjectionInputs {
                store: &self.store,
                alive: &self.peers.alive,
                restarts,
                wall_ms: now.wall_ms,
                ca_certificate,
            };
            // Nobody listens yet.
            self.projection.rebuild(&sources);
        }
        self.restore_network(now);
        self.anti_entropy.begin_period(now, &mut self.rng, &mut self.timers);
        self.store.drain_removed();
        self.store.drain_replaced();
        self.store.drain_merged();
        self.trash.rotate(&self.store);
        self.expire_trash(now, Some(0));
        self.settle(now);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_crdt_state::exchange::{ExchangeMessage, ExchangeOutcome, ExchangeTable};
    use skein_crdt_state::store::tables;
    use skein_model::request::{WriteError, WriteOp};

    use super::*;
    use crate::node::fixture::{TOKEN, TestNode, config, keys, now};
    use crate::node::replication::catch_up::classify_message;
    use crate::node::writes::durability::placeholder_write;

    type Disk = BTreeMap<(String, Vec<u8>), Vec<u8>>;

    /// Starts on a disk, and writes to it what the start asks for.
    fn start_on(disk: &mut Disk) -> Vec<CorruptRecord> {
        start(disk).1
    }

    fn start(disk: &mut Disk) -> (Node, Vec<CorruptRecord>) {
        let rows = disk.iter().map(|((table, key), value)| (table.clone(), key.clone(), value.clone())).collect();
        let (mut node, damaged) = Node::start(config(0), now(0), rows).unwrap();
        write(&mut node, disk);
        (node, damaged)
    }

    /// Writes what a node asks for.
    fn write(node: &mut Node, disk: &mut Disk) {
        while let Some(effect) = node.poll_effect() {
            let Effect::Persist { batch, records, .. } = effect else { continue };
            for record in &*records {
                let row = (record.table.to_owned(), record.key.to_vec());
                match &record.value {
                    Some(value) => drop(disk.insert(row, value.to_vec())),
                    None => drop(disk.remove(&row)),
                }
            }
            node.handle(now(0), crate::node::Input::Persisted(batch));
        }
    }

    fn founders_disk() -> Disk {
        let (table, key, value) = meta::genesis_row(config(0).cluster);
        [((table, key), value)].into()
    }

    #[test]
    fn a_node_tells_nobody_how_it_is_before_the_number_of_its_start_is_on_disk() {
        let (mut node, _) = Node::start(config(0), now(0), vec![meta::genesis_row(config(0).cluster)]).unwrap();
        let told = |node: &mut Node| {
            while node.poll_effect().is_some() {}
            let frame = crate::node::Frame::Reports { envelopes: Vec::new(), last: true };
            node.send(crate::node::fixture::keys(1).node_id(), &frame, None);
            match node.poll_effect() {
                Some(Effect::Send { after, .. }) => after,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(told(&mut node), Some(1), "with its power it would be told otherwise under that number");
        node.handle(now(0), crate::node::Input::Persisted(1));
        assert_eq!(told(&mut node), None);
    }

    #[test]
    fn a_start_restores_both_copies_of_a_corrupt_membership_record() {
        for table in [tables::MEMBERS, tables::MEMBERS_COPY] {
            let mut disk = founders_disk();
            start_on(&mut disk);
            let count = |disk: &Disk| disk.keys().filter(|(of, _)| of == table).count();
            assert_eq!(count(&disk), 1);
            disk.iter_mut().filter(|((of, _), _)| of == table).for_each(|(_, value)| value.truncate(20));
            assert_eq!(start_on(&mut disk).len(), 1);
            assert_eq!(count(&disk), 1, "{table}");
            assert_eq!(start_on(&mut disk), [], "it is sound");
        }
    }
    #[test]
    fn a_founder_founds_on_the_disk_that_was_made_for_it_and_on_no_other() {
        let mut disk = founders_disk();
        for _ in 0..2 {
            let (node, damaged) = start(&mut disk);
            assert!(node.store().members().is_active(&node.me()) && !node.has_lost_vote() && damaged.is_empty());
        }
        // Its earlier messages and votes are lost, even after another restart.
        let mut empty = Disk::new();
        for _ in 0..2 {
            let (node, _) = start(&mut empty);
            assert!(!node.store().members().is_known(&node.me()) && node.has_lost_vote());
        }
        let (mut node, _) = start(&mut empty);
        let op = WriteOp::Create { name: NameKey::root(&Kind::new("Namespace"), "shop"), edits: Vec::new() };
        let request = placeholder_write(op);
        node.handle(now(1), crate::node::Input::Write(1, Box::new(request)));
        let mut responds = std::iter::from_fn(|| node.poll_effect());
        assert!(responds.any(|effect| matches!(effect, Effect::Written(1, Err(WriteError::Lost)))));
    }

    #[test]
    fn the_only_member_whose_vote_is_damaged_has_it_again_since_nobody_else_has_seen_it() {
        let mut disk = founders_disk();
        start_on(&mut disk);
        disk.iter_mut().filter(|((_, key), _)| key == b"vote").for_each(|(_, value)| value.truncate(3));
        let (node, damaged) = start(&mut disk);
        assert_eq!(damaged.len(), 1);
        assert!(!node.has_lost_vote() && node.voters().eq([&node.me()]));
    }
    /// A peer reports identical state.
    fn receive_matching_digest(node: &mut Node) {
        let alike = ExchangeMessage::Items { table: ExchangeTable::Desired, buckets: Vec::new(), items: Vec::new() };
        let received = classify_message(&node.store, &alike);
        node.catch_up_by(now(1), keys(1).node_id(), received, &ExchangeOutcome::default());
    }

    #[test]
    fn lost_state_is_remembered_across_restarts_until_resynced() {
        let mut founder = TestNode::founder(9, "member");
        let member_records = founder.respond(1, "n1", TOKEN).unwrap();
        let mut disk = Disk::new();
        let (mut node, _) = start(&mut disk);
        assert!(!node.has_state());
        node.store.exchange(now(1), ExchangeMessage::Give { envelopes: member_records, response: true });
        node.members_changed(now(1));
        for _ in 0..2 {
            node.settle(now(1));
            write(&mut node, &mut disk);
            let knows_itself = node.store().members().is_active(&node.me());
            assert!(knows_itself && !node.has_state(), "it knows who there is, and no more");
            assert!(node.has_lost_vote(), "it founds nothing");
            receive_matching_digest(&mut node);
            assert!(!node.has_state(), "who knows nothing either is no proof");
            (node, _) = start(&mut disk);
        }
        let namespaces =
            FIRST_NAMESPACES.map(|name| (NameKey::root(&Kind::new("Namespace"), name).with_incarnation(1), Vec::new()));
        let desired = ExchangeMessage::Want { objects: namespaces.into(), items: Vec::new(), last: true };
        for given in founder.node.store.exchange(now(1), desired).replies {
            node.store.exchange(now(1), given);
        }
        receive_matching_digest(&mut node);
        assert!(node.has_state());
        node.settle(now(1));
        write(&mut node, &mut disk);
        assert!(start(&mut disk).0.has_state());
    }
}
