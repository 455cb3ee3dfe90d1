//! The leader's part in replicated volumes: which nodes should have a copy, and where pods that use one can run. Primaries make the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_crdt_state::{NameKey, ObjectKey};
use skein_gossip::NodeId;
use skein_gossip::injected::{self, Bug};
use skein_model::fitness::Part;
use skein_model::objects::DAEMON_SET_KIND;
use skein_model::volume_replicas::{Note, Record, Source, Volume, note_copied_claims};

use super::Volumes;
use super::users::User;
use crate::controllers::{Step, unfit};
use crate::scheduler::filter;
use crate::view::{NodeView, VolumeClaimView, WorkloadView};

mod siblings;
mod sites;

/// How long a node may be unreachable before its copies are made elsewhere. A reboot should not move data.
const REPLACE_AFTER: Duration = Duration::from_secs(300);
/// How much room a node must have beside a new copy, in bytes.
const SPARE_BYTES: u64 = 32 << 20;

impl<'v> Volumes<'v> {
    /// Notes which claims and workloads are replicated, and where copies should be. Only a majority can act on that.
    pub(super) fn reconcile_copies(&self) -> Vec<Step> {
        let view = self.view;
        if !view.quorate {
            return Vec::new();
        }
        let note = |key: &ObjectKey, note: Note| Step::Edit { key: key.clone(), edits: vec![note.edit()] };
        let new = view.volume_claims.values().filter_map(|known| Some((&known.key, self.count_for(known)?)));
        let mut steps: Vec<Step> = new.map(|(key, count)| note(key, Note { count, ..Note::default() })).collect();
        let volumes = &view.policies.copied;
        let mut load: BTreeMap<NodeId, usize> = BTreeMap::new();
        volumes.values().flat_map(Volume::targets).for_each(|node| *load.entry(*node).or_default() += 1);
        // What this plan has chosen, so that the claims of one pod end up together.
        let mut chosen: BTreeMap<NameKey, BTreeSet<NodeId>> = BTreeMap::new();
        for volume in volumes.values() {
            let next = match &volume.record {
                Some(record) => self.choose(volume, record, &load, &chosen),
                None if volume.note.count > 0 => continue,
                None => Note { count: self.source_of(volume).map_or(0, |source| source.note.count), ..Note::default() },
            };
            if next != volume.note {
                next.targets.difference(volume.targets()).for_each(|node| *load.entry(*node).or_default() += 1);
                chosen.insert(volume.key.name_key(), next.targets.clone());
                steps.push(note(&volume.key, next));
            }
        }
        let concerned = view.workloads.iter().filter(|workload| !volumes.is_empty() || workload.has_copied_claims);
        steps.extend(concerned.filter_map(|workload| self.note_workload(workload)));
        steps
    }

    /// How many copies a claim gets that has no volume yet; `None` if its class is not replicated or a PersistentVolume suits it.
    fn count_for(&self, known: &VolumeClaimView) -> Option<usize> {
        let request = &known.claim.request;
        let count = self.view.policies.classes.get(request.class.as_deref()).copies?;
        (request.suits_copies() && self.needs_new_volume(known)).then_some(count)
    }

    fn note_workload(&self, workload: &'v WorkloadView) -> Option<Step> {
        let has_slots = workload.sets.iter().any(|set| !set.slots.is_empty());
        let names: Vec<NameKey> = self.claims_of(workload).into_iter().flat_map(|(_, claims)| claims).collect();
        let is_missing =
            names.iter().any(|name| self.view.volume_claims.get(name).is_none_or(|known| !known.claim.has_volume()));
        let has_copied = names.iter().any(|name| self.copied(name).is_some()) && workload.kind.name != DAEMON_SET_KIND;
        (has_slots && has_copied != workload.has_copied_claims && (has_copied || !is_missing))
            .then(|| Step::Edit { key: workload.key.clone(), edits: vec![note_copied_claims(has_copied)] })
    }

    /// Whether a workload with a replicated claim is not under `quorum` yet. A pod placed now would run without a lease.
    pub(super) fn awaits_note(&self, workload: &ObjectKey) -> bool {
        self.view.workload(workload).is_some_and(|known| !known.has_copied_claims && known.kind.name != DAEMON_SET_KIND)
    }

    /// Chooses the nodes for a volume's copies. Existing copies stay unless their node is unfit and another can take them.
    fn choose(
        &self,
        volume: &Volume,
        record: &Record,
        load: &BTreeMap<NodeId, usize>,
        chosen: &BTreeMap<NameKey, BTreeSet<NodeId>>,
    ) -> Note {
        let view = self.view;
        let users = self.users_of(&volume.key.name_key());
        let is_unfit = |node: &NodeView| {
            node.unschedulable
                || node.fitness.failures().any(|fault| matches!(fault.part, Part::VolumeDisk | Part::Engine))
                || self.keeps_none(volume, node)
                || (node.lost && view.now.mono.since(node.last_contact) >= REPLACE_AFTER)
        };
        // A copy where its pods cannot run still keeps the data, so it is the second choice.
        let admits = |node: &NodeView| users.iter().all(|user| self.can_run(user, node));
        let has_one = |node: &NodeId| record.members.contains(node) || volume.targets().contains(node);
        let siblings = self.siblings(volume, chosen);
        // A pod would wait for ever on a node that gets no copy, or loses it before it has become the primary.
        let holds = |node: &NodeId| *node == record.primary && record.whole.contains(node);
        let waits_on = |node: &NodeId| !holds(node) && users.iter().any(|user| user.node == Some(*node));
        let may_get_one = |node: &NodeView| {
            let repels = !node.taints.is_empty() && (users.is_empty() || !admits(node));
            view.policies.copy_hosts.contains(&node.id)
                && node.is_ready()
                && !node.observes
                && !repels
                && has_room(node, record)
        };
        let mut nodes: Vec<&NodeView> = view.nodes.values().collect();
        nodes.retain(|node| has_one(&node.id) || (may_get_one(node) && (!is_unfit(node) || waits_on(&node.id))));
        let awaited = view.nodes.values().find(|node| waits_on(&node.id));
        self.keep_to_one_site(volume, record, awaited, &mut nodes);
        let seed = crate::hash::seed(volume.key.name().as_bytes());
        nodes.sort_by_cached_key(|node| {
            let (id, is_named) = (&node.id, volume.chosen.iter().any(|name| **name == *node.name));
            // Every flush waits for each copy.
            let is_lossy = view.reachability.between(&record.primary, id).tunnel.loss_percent > 0;
            let need = (
                !waits_on(id),
                is_unfit(node),
                !is_named,
                !admits(node),
                is_lossy,
                *id != record.primary,
                siblings.rank(node),
            );
            let as_new = (!has_one(id)).then(|| (!siblings.is_likely_on(id), load.get(id).copied()));
            let cost = (!record.whole.contains(id), as_new);
            (need, cost, seed ^ crate::hash::seed(&id.0))
        });
        let is_cordoned = |node: &&NodeId| view.nodes.get(*node).is_some_and(|node| node.unschedulable);
        let count = volume.note.count.max(1);
        let wanted = if injected::is(Bug::OneCopyTooFew) { (count - 1).max(1) } else { count };
        Note {
            count,
            targets: nodes.iter().take(wanted).map(|node| node.id).collect(),
            cordoned: record.members.iter().filter(is_cordoned).copied().collect(),
        }
    }

    /// Whether a node admits a pod, and reaches the data of its claims that are not replicated.
    fn can_run(&self, user: &User<'_>, node: &NodeView) -> bool {
        let reaches = |known: &VolumeClaimView| match self.choices(known) {
            Ok(volumes) if volumes.is_empty() => known.claim.node.is_none_or(|home| home == node.id),
            Ok(volumes) => volumes.iter().any(|volume| self.reaches(node, volume)),
            Err(_) => true,
        };
        let mut claims = user.claims.iter().filter_map(|name| self.view.volume_claims.get(name));
        filter::admits(node, user.needs) && claims.all(reaches)
    }

    /// The nodes on which the pod of `slot` can use a replicated volume, or why there is none.
    pub(super) fn nodes_for(&self, volume: &Volume, slot: Option<&ObjectKey>) -> Result<BTreeSet<NodeId>, String> {
        let (view, name) = (self.view, volume.key.name_key());
        let others = self.users_of(&name).iter().filter(|user| Some(user.slot) != slot);
        // It is mounted on one node at a time.
        let mut staying = others.clone().filter(|user| user.leaving.is_none()).filter_map(|user| user.node);
        if let Some(node) = self.placed.get(&name).copied().or_else(|| staying.next()) {
            return Ok([node].into());
        }
        if let Some(unfit) = self.users_of(&name).iter().find_map(|user| user.leaving.map(|pod| pod.node)) {
            return Ok(Some(self.successors(volume))
                .filter(|nodes| !nodes.is_empty())
                .unwrap_or_else(|| [unfit].into()));
        }
        let Some(record) = &volume.record else { return self.nodes_for_new(volume) };
        if injected::is(Bug::PromotionWhileBehind) {
            return Ok(record.members.iter().filter(|node| !view.is_lost(node)).copied().collect());
        }
        if let Some(why) = volume.why_unreachable(|node| !view.is_lost(node), |node| view.node_name(node)) {
            return Err(format!("waits: {why}"));
        }
        let whole: BTreeSet<NodeId> = record.whole.iter().filter(|node| !view.is_lost(node)).copied().collect();
        let staying: BTreeSet<NodeId> = whole.intersection(volume.targets()).copied().collect();
        Ok(if staying.is_empty() { whole } else { staying })
    }

    /// The nodes to which all pods of a volume can move from an unfit one.
    fn successors(&self, volume: &Volume) -> BTreeSet<NodeId> {
        let (view, users) = (self.view, self.users_of(&volume.key.name_key()));
        // Past failures only keep pods from circling between nodes that look healthy. A node with a fault is the worse choice.
        let mut left_nodes = users.iter().filter_map(|user| view.nodes.get(&user.leaving?.node));
        let leaves_fault = left_nodes.any(|node| node.fitness.failures().next().is_some());
        let can_take = |node: &&NodeView| {
            let can_follow = |user: &User<'_>| {
                self.can_run(user, node)
                    && user.leaving.is_none_or(|pod| unfit::can_succeed(view, pod, user.needs, node))
            };
            (leaves_fault || !node.fitness.has_failed(&volume.key)) && users.iter().all(can_follow)
        };
        // An error says that no node can make its first copy.
        let nodes = volume
            .record
            .as_ref()
            .map_or_else(|| self.nodes_for_new(volume).unwrap_or_default(), |record| record.whole.clone());
        nodes.iter().filter_map(|node| view.nodes.get(node)).filter(can_take).map(|node| node.id).collect()
    }

    /// Where a volume's first copy can be made.
    fn nodes_for_new(&self, volume: &Volume) -> Result<BTreeSet<NodeId>, String> {
        let (nodes, otherwise) = match &volume.source {
            Source::Backup => return Err("waits for its data from a backup".to_owned()),
            Source::Trash => return Err("waits for its data from the trash".to_owned()),
            Source::Empty => (
                self.first_hosts(volume)?,
                "needs a node that can keep volume replicas: one whose daemon is root and has /dev/fuse, loop devices \
                 and e2fsprogs"
                    .to_owned(),
            ),
            Source::Volume(name) => (
                self.source_of(volume).map(Volume::readable_on).unwrap_or_default(),
                format!("waits for its source \"{}\", which must be a replicated volume that has data", name.name()),
            ),
        };
        if nodes.is_empty() { Err(otherwise) } else { Ok(nodes) }
    }

    /// Explains a replicated claim or a snapshot.
    pub(super) fn explain_copies(&self, volume: &Volume) -> Vec<String> {
        let view = self.view;
        let Some(record) = &volume.record else {
            return vec![match self.nodes_for_new(volume) {
                Ok(_) if volume.is_snapshot() => "It is being taken.".to_owned(),
                Ok(_) => format!("It waits for its first pod, and then gets {} replicas.", volume.note.count),
                Err(why) => format!("It {why}."),
            }];
        };
        let state = |node: &NodeId| {
            let how = if record.whole.contains(node) { "in sync" } else { "behind" };
            let is_lossy = view.reachability.between(&record.primary, node).tunnel.loss_percent > 0;
            let reach = if view.is_lost(node) {
                ", unreachable"
            } else if is_lossy {
                ", behind a link that loses packets"
            } else {
                ""
            };
            let fate =
                if volume.targets().is_empty() || volume.targets().contains(node) { "" } else { ", to be dropped" };
            // The majority may have decided otherwise since.
            let doubt = if view.quorate { "" } else { ", as far as is known without a majority" };
            format!("Its replica on {} is {how}{reach}{fate}{doubt}.", view.node_name(node))
        };
        let report = |node: &NodeId| view.policies.copy_reports.get(node).filter(|_| !view.is_lost(node));
        let usage = match report(&record.primary) {
            _ if !record.in_use => "it is not mounted",
            None => "it was in use when that was last heard of",
            Some(report) if report.is_unmounted(&volume.key) => "a pod waits for it to be mounted",
            Some(_) => "it is mounted",
        };
        let primary =
            format!("{} is its primary, in epoch {}; {usage}.", view.node_name(&record.primary), record.epoch);
        let mut sentences: Vec<String> = record.members.iter().map(state).collect();
        sentences.sort_unstable();
        sentences.insert(0, primary);
        if record.in_use && !record.is_replica_fenced {
            sentences.push(format!(
                "Its pods need a lease, and are killed after 10 s without a majority. That ends with its next mount, unless `skein doctor` \
                 on {} says that pods cannot be frozen there.",
                view.node_name(&record.primary)
            ));
        }
        for node in &record.members {
            let fault = view
                .nodes
                .get(node)
                .filter(|node| !node.lost)
                .and_then(|node| node.fitness.failure_of(Part::VolumeDisk));
            let problem = report(node)
                .and_then(|report| report.problem(&volume.key))
                .or(fault.map(|fault| fault.message.as_str()));
            sentences.extend(problem.map(|problem| format!("On {}: {problem}.", view.node_name(node))));
        }
        if volume.targets().len() < volume.note.count {
            sentences.push(format!("It should have {} replicas, but no other node can take one.", volume.note.count));
        }
        let users = self.users_of(&volume.key.name_key());
        if users.len() > 1 && users.iter().any(|user| user.node.is_none()) {
            let kept_apart = "one that anti-affinity, a selector or a DaemonSet keeps from there waits";
            sentences.push(format!("All its pods must run on one node, so {kept_apart}; they need a share on a NAS."));
        }
        sentences.extend(self.explain_sites(volume, record));
        let unreachable = volume.why_unreachable(|node| !view.is_lost(node), |node| view.node_name(node));
        sentences.extend(unreachable.map(|why| format!("It cannot be used: {why}")));
        sentences
    }

    /// The replicated volume of a claim.
    pub(in crate::controllers) fn copied(&self, claim: &NameKey) -> Option<&'v Volume> {
        self.view.policies.copied.get(&self.view.volume_claims.get(claim)?.key)
    }

    fn source_of(&self, volume: &Volume) -> Option<&'v Volume> {
        let Source::Volume(name) = &volume.source else { return None };
        let incarnations = name.with_incarnation(1)..=name.with_incarnation(u32::MAX);
        self.view.policies.copied.range(incarnations).next().map(|(_, source)| source)
    }
}

/// Whether a node has room for a new copy, as far as that is known.
fn has_room(node: &NodeView, record: &Record) -> bool {
    let needed = record.used_bytes.map(|used| used.saturating_add(used / 4).saturating_add(SPARE_BYTES));
    node.fitness.free_bytes.zip(needed).is_none_or(|(free, needed)| free >= needed)
}
