//! Finds the data of deleted claims on all nodes, for an undo at this one. The rules are in
//! `skein_model::objects::volume_claim::revival`.
//!
//! - An undo waits up to 40 s for pods that still use a deleted claim's data. Nothing is copied, so the size of the
//!   volume does not matter.
//! - After `skein undo --accept-stale`, when the primary returns, `skein trash` lists its replica. The user can read
//!   that replica manually, but no undo restores it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use skein_api::backend::DaemonStopped;
use skein_api::state::now_ms;
use skein_api::stream_kind::StreamKind;
use skein_core::node::Node;
use skein_crdt_state::{LeafEdit, ObjectKey};
use skein_handle::members::name_of;
use skein_handle::peer_calls::{self, CallError};
use skein_history::undo::DataSource;
use skein_model::objects::persistent_volume::PersistentVolume;
use skein_model::objects::volume_claim::revival::{
    EntriesByNode, FormerClaim, RevivalChoice, RevivalObstacle, RevivalSource, VolumeRebinding, VolumeType,
};
use skein_model::objects::volume_claim::snapshots::directories::DirectoryHold;
use skein_model::objects::volume_claim::trash::{TrashEntry, TrashStage};
use skein_model::objects::volume_claim::{ClaimFlag, snapshots};
use skein_model::request::{Durability, WriteOp};
use skein_primitives::NodeId;
use skein_values::volumes::VolumeUse;
use skein_values::volumes::{CopyAheadRequest, EarlyCopy, FillAheadRequest};
use tokio::time::Instant;

use super::trash::TrashRequest;
use crate::StorageService;
use crate::data::{ClaimData, DeletedClaim, DeletionOutlook, KeptData};
use crate::directories::{DirectoryRestore, ReturnPhase};
use crate::error::DataError;

mod outlook;

/// How long a node may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node may take to respond if it walks through a volume to measure it.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an undo waits until data is no longer in use. That is longer than a pod's usual grace period, and shorter than a request
/// may take.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(40);
/// How often the nodes are asked meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What this node knows of the members.
struct MemberView {
    /// The names of all members, including members that have left.
    names: BTreeMap<NodeId, String>,
    alive: Vec<NodeId>,
    /// The members that may have data and are unreachable.
    away: Vec<NodeId>,
    is_quorate: bool,
}

impl MemberView {
    fn from_node(node: &Node) -> Self {
        let members = node.store().members();
        let hosts = members.active().iter().copied().filter(|id| !members.is_observer(id));
        let (alive, away) = hosts.partition(|id| node.alive().contains(id));
        MemberView {
            names: members.iter().map(|member| (member.id, name_of(node, &member.id))).collect(),
            alive,
            away,
            is_quorate: node.leadership().quorate,
        }
    }

    fn name(&self, node: &NodeId) -> String {
        self.names.get(node).map_or_else(|| node.short(), String::clone)
    }
}

/// Where a deleted claim's data is.
enum RecoverySource {
    /// It had none.
    Nothing,
    Volume(VolumeRebinding),
    /// With the names of the nodes that are awaited.
    Trash(RevivalChoice, Vec<String>),
}

/// The error about a claim's data. `description` ends the sentence.
fn error(claim: &ObjectKey, description: &str) -> DataError {
    DataError(format!("the data of the claim {}/{} {description}", claim.namespace().unwrap_or_default(), claim.name()))
}

fn stopped(stopped: DaemonStopped) -> DataError {
    DataError(stopped.to_string())
}

impl StorageService {
    /// The responses of these nodes, and why the others gave none.
    async fn query_trashes(
        &self,
        nodes: Vec<NodeId>,
        request: &TrashRequest,
    ) -> (EntriesByNode, Vec<(NodeId, CallError)>) {
        let is_slow = matches!(request, TrashRequest::Measure(_) | TrashRequest::CheckDisplace(_));
        let limit = if is_slow { MEASURE_TIMEOUT } else { CALL_TIMEOUT };
        let calls = nodes.into_iter().map(|node| async move {
            let response: Result<Vec<TrashEntry>, CallError> = if node == self.handle.local_id {
                let reply = tokio::time::timeout(limit, self.handle_trash(request.clone()));
                reply.await.unwrap_or(Err(CallError::Timeout))
            } else {
                peer_calls::call(&self.handle, (node, StreamKind::ClaimData), request, limit).await
            };
            (node, response)
        });
        let (mut entries, mut failures) = (EntriesByNode::new(), Vec::new());
        for (node, response) in join_all(calls).await {
            match response {
                Ok(found) => drop(entries.insert(node, found)),
                Err(failure) => failures.push((node, failure)),
            }
        }
        (entries, failures)
    }

    async fn kept_data(&self) -> (Vec<KeptData>, Vec<String>) {
        let members = match self.handle.query(|node, _| MemberView::from_node(node)).await {
            Ok(members) => members,
            Err(stopped) => return (Vec::new(), vec![stopped.to_string()]),
        };
        let (entries, failures) = self.query_trashes(members.alive.clone(), &TrashRequest::List).await;
        let away = members.away.iter().map(|node| (*node, "it cannot be reached".to_owned()));
        let silent = away.chain(failures.into_iter().map(|(node, failure)| (node, failure.to_string())));
        let warnings =
            silent.map(|(node, reason)| format!("the data of claims on {} is left out: {reason}", members.name(&node)));
        (summarize(&entries, |node| members.name(node)), warnings.collect())
    }

    /// Looks for the data that the claim `new` is to get. Without `new` nothing is moved.
    async fn find_data(
        &self,
        former: &FormerClaim,
        new: Option<&ObjectKey>,
        accept_stale: bool,
    ) -> Result<RecoverySource, DataError> {
        if !former.had_volume() {
            return Ok(RecoverySource::Nothing);
        }
        let (claim, named) = (former.clone(), new.cloned());
        let looked = self.handle.query(move |node, _| {
            let successor = named.or_else(|| node.namesake_of(&claim.key));
            (
                claim.rebinding(node.store(), successor.as_ref()),
                claim.removal_reason(node.store()),
                successor,
                MemberView::from_node(node),
            )
        });
        let (rebinding, gone, successor, members) = looked.await.map_err(stopped)?;
        let explain = |obstacle: RevivalObstacle| error(&former.key, &obstacle.explain(|node| members.name(node)));
        if let Some(rebinding) = rebinding.map_err(explain)? {
            return Ok(RecoverySource::Volume(rebinding));
        }
        let claims = std::iter::once(&former.key).chain(former.revived.as_ref().map(|revived| &revived.from));
        let claims: Vec<ObjectKey> = claims.cloned().collect();
        let request = if new.is_some() { TrashRequest::Prepare(claims) } else { TrashRequest::Find(claims) };
        let mut nodes = members.alive.clone();
        nodes.retain(|node| former.node.is_none_or(|home| home == *node));
        let (entries, failures) = self.query_trashes(nodes, &request).await;
        let choice = former.choose(&entries, successor.as_ref(), accept_stale).map_err(|obstacle| {
            let obstacle = if obstacle == RevivalObstacle::Gone { gone } else { obstacle };
            let reasons = failures.iter().map(|(node, failure)| format!(" ({}: {failure})", members.name(node)));
            DataError(explain(obstacle).0 + reasons.collect::<String>().as_str())
        });
        let Some(choice) = choice? else { return Ok(RecoverySource::Nothing) };
        // The other side of a partition could bring back another copy.
        if former.replicas.is_some() && !members.is_quorate {
            return Err(error(&former.key, "needs a majority of the voters; undo again when that can be reached"));
        }
        let awaited = choice.awaited.iter().map(|node| members.name(node)).collect();
        Ok(RecoverySource::Trash(choice, awaited))
    }

    async fn revive_data(
        &self,
        former: FormerClaim,
        new: ObjectKey,
        accept_stale: bool,
        data: Option<DataSource>,
    ) -> Result<Vec<LeafEdit>, DataError> {
        let form = match data {
            None => None,
            Some(DataSource::Converted(form)) => Some(form),
            Some(DataSource::Earlier(source, snapshot)) => {
                return Ok(
                    [former.edits(&source), vec![snapshot.bar_updates(), ClaimFlag::Returned.set(true)]].concat()
                );
            }
        };
        let until = Instant::now() + IN_USE_TIMEOUT;
        loop {
            let recovery = Box::pin(self.find_data(&former, Some(&new), accept_stale)).await?;
            match recovery {
                RecoverySource::Nothing => return Ok(Vec::new()),
                RecoverySource::Volume(_) if form.is_some() => {
                    return Err(error(&former.key, "stays in its PersistentVolume, and so cannot be converted"));
                }
                RecoverySource::Volume(VolumeRebinding { volume: None, edits }) => return Ok(edits),
                RecoverySource::Volume(VolumeRebinding { volume: Some(volume), edits }) => {
                    return self.bind_volume(volume, &new).await.map(|()| edits);
                }
                RecoverySource::Trash(choice, awaited) if awaited.is_empty() => {
                    let mut edits = form
                        .map_or_else(|| former.edits(&choice.source), |volume_type| volume_type.edits(&choice.source));
                    if form.map_or(former.replicas.is_none(), |form| form == VolumeType::Dir) {
                        edits.push(ClaimFlag::Returned.set(true));
                    }
                    return Ok(edits);
                }
                RecoverySource::Trash(_, awaited) if Instant::now() >= until => {
                    let nodes = awaited.join(" and ");
                    let description =
                        format!("is still in use on {nodes}; undo again once the pods that name it have stopped");
                    return Err(error(&former.key, &description));
                }
                RecoverySource::Trash(..) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits for the pods that still use the data. What stays in its place nonetheless is kept there, and can come back too.
    async fn move_to_trash(&self, claims: Vec<ObjectKey>) {
        let until = Instant::now() + IN_USE_TIMEOUT;
        while !claims.is_empty() && Instant::now() < until {
            let Ok(members) = self.handle.query(|node, _| MemberView::from_node(node)).await else { return };
            let (entries, _) = self.query_trashes(members.alive, &TrashRequest::Prepare(claims.clone())).await;
            if entries.values().flatten().all(|entry| entry.stage != TrashStage::InPlace) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_return(&self, claim: ObjectKey) -> Result<(), DataError> {
        let key = claim.clone();
        let source = self.handle.query(move |node, _| {
            let revived = RevivalSource::from_claim(node.store().object(&key)?)?;
            Some((name_of(node, &revived.node), revived))
        });
        let Some((name, RevivalSource { from, node })) = source.await.map_err(stopped)? else { return Ok(()) };
        let (entries, _) = self.query_trashes(vec![node], &TrashRequest::Find(vec![from])).await;
        if entries.values().flatten().any(|entry| entry.stage == TrashStage::Returned(claim.clone())) {
            return Ok(());
        }
        Err(DataError(format!("still waits for its data from the trash of {name}")))
    }

    async fn find_snapshot(&self, RevivalSource { from, node }: RevivalSource) -> Result<(), DataError> {
        let name = self.handle.query(move |core, _| name_of(core, &node)).await.map_err(stopped)?;
        let (entries, _) = self.query_trashes(vec![node], &TrashRequest::Find(vec![from])).await;
        let reason = match entries.get(&node).map(|entries| entries.first().map(|entry| &entry.stage)) {
            Some(Some(TrashStage::Kept)) => return Ok(()),
            Some(Some(TrashStage::Returned(_))) => "has come back before".to_owned(),
            Some(_) => format!("is no longer on {name}: it is kept for a day, and only while there is free space"),
            None => format!("is on {name}, which cannot be reached; undo again when that is back"),
        };
        Err(DataError(format!("its snapshot {reason}")))
    }

    async fn bind_volume(&self, volume: ObjectKey, claim: &ObjectKey) -> Result<(), DataError> {
        let name = volume.name().to_owned();
        let op = WriteOp::Edit { key: volume, edits: vec![PersistentVolume::bind(claim)], if_heads: None };
        let request_id = format!("rebind-{}-{}", claim.uid(&self.handle.cluster), now_ms());
        let written = self.writer().write_fields(op, Durability::One, request_id).await.map_err(stopped)?;
        let failed =
            |cause| error(claim, &format!("is in the PersistentVolume {name}, which cannot be bound: {cause}"));
        written.map(drop).map_err(failed)
    }
}

/// Whether a node's data of a claim may have writes that no other node's has. Of a replicated volume that is the primary's.
fn may_be_newest(node: &NodeId, candidate: &TrashEntry, entries: &EntriesByNode) -> bool {
    let copies = entries
        .values()
        .flatten()
        .filter(|entry| entry.claim == candidate.claim)
        .filter_map(|entry| entry.replica.as_ref());
    let record = copies.filter_map(|copy| copy.record.as_ref()).max_by_key(|record| (record.epoch, record.version));
    record
        .zip(candidate.replica.as_ref())
        .is_none_or(|(record, copy)| record.primary == *node || copy.epoch > record.epoch)
}

/// One item for each claim whose data is kept. Once that has come back, only what may be newer counts.
fn summarize(entries: &EntriesByNode, name: impl Fn(&NodeId) -> String) -> Vec<KeptData> {
    let returned = entries.values().flatten().filter(|entry| matches!(entry.stage, TrashStage::Returned(_)));
    let returned: BTreeSet<&ObjectKey> = returned.map(|entry| &entry.claim).collect();
    let mut kept: BTreeMap<&ObjectKey, KeptData> = BTreeMap::new();
    for (node, all) in entries {
        for entry in all.iter().filter(|entry| entry.has_data()) {
            let is_passed_over = returned.contains(&entry.claim);
            if is_passed_over && !may_be_newest(node, entry, entries) {
                continue;
            }
            let claim = entry.claim.clone();
            let new = || KeptData { claim, nodes: Vec::new(), bytes: 0, until_ms: u64::MAX, is_passed_over };
            let data = kept.entry(&entry.claim).or_insert_with(new);
            data.nodes.push(name(node));
            data.nodes.sort_unstable();
            data.bytes = data.bytes.max(entry.bytes.unwrap_or(0));
            data.until_ms = data.until_ms.min(entry.until_ms());
        }
    }
    kept.into_values().collect()
}

impl ClaimData for StorageService {
    fn kept(&self) -> BoxFuture<'_, (Vec<KeptData>, Vec<String>)> {
        self.kept_data().boxed()
    }

    fn outlook(&self, claim: DeletedClaim) -> BoxFuture<'_, Result<DeletionOutlook, DataError>> {
        self.outlook_of(FormerClaim::from_key(claim.key, &claim.leaves)).boxed()
    }

    fn put_away(&self, claims: Vec<ObjectKey>) -> BoxFuture<'_, ()> {
        self.move_to_trash(claims).boxed()
    }

    fn has_returned(&self, claim: ObjectKey) -> BoxFuture<'_, Result<(), DataError>> {
        self.check_return(claim).boxed()
    }

    fn check(&self, claim: DeletedClaim, accept_stale: bool) -> BoxFuture<'_, Result<bool, DataError>> {
        async move {
            let former = FormerClaim::from_key(claim.key, &claim.leaves);
            let source = self.find_data(&former, None, accept_stale).await?;
            Ok(!matches!(source, RecoverySource::Nothing))
        }
        .boxed()
    }

    fn revive(
        &self,
        claim: DeletedClaim,
        new: ObjectKey,
        accept_stale: bool,
        data: Option<DataSource>,
    ) -> BoxFuture<'_, Result<Vec<LeafEdit>, DataError>> {
        // Backups find a volume by its claim's name, so the successor is in the same ones.
        let path = snapshots::note_backup(0).path;
        let backup_note = claim.leaves.get(&path).cloned().map(|value| LeafEdit { path, value: Some(value) });
        let revived = self.revive_data(FormerClaim::from_key(claim.key, &claim.leaves), new, accept_stale, data);
        revived.map(|edits| Ok(edits?.into_iter().chain(backup_note).collect())).boxed()
    }

    fn check_snapshot(&self, snapshot: RevivalSource) -> BoxFuture<'_, Result<(), DataError>> {
        self.find_snapshot(snapshot).boxed()
    }

    fn check_conversion(
        &self,
        claim: DeletedClaim,
        form: VolumeType,
        size: u64,
    ) -> BoxFuture<'_, Result<Option<u64>, DataError>> {
        self.check_convertible(claim, form, size).boxed()
    }

    fn describe(&self, claims: Vec<ObjectKey>) -> BoxFuture<'_, (Vec<VolumeUse>, Vec<String>)> {
        self.describe_claims(claims).boxed()
    }

    fn copy_ahead(&self, request: CopyAheadRequest) -> BoxFuture<'_, Result<Vec<EarlyCopy>, DataError>> {
        async move { self.shared()?.poll_copies(request).await }.boxed()
    }

    fn fill_ahead(&self, FillAheadRequest { id, paths }: FillAheadRequest) -> BoxFuture<'_, Vec<EarlyCopy>> {
        async move {
            futures::future::join_all(Vec::from_iter(
                paths.into_iter().map(|(path, size)| self.pack_ahead(&id, path, size)),
            ))
            .await
        }
        .boxed()
    }

    fn return_directories(
        &self,
        returning: DirectoryRestore,
        phase: ReturnPhase,
    ) -> BoxFuture<'_, Result<(), DataError>> {
        async move { self.shared()?.run_return(returning, phase).await }.boxed()
    }

    fn directory_users(
        &self,
        namespace: String,
        paths: BTreeSet<PathBuf>,
    ) -> BoxFuture<'_, Result<Vec<String>, DataError>> {
        async move { self.users_of(&namespace, paths).await }.boxed()
    }

    fn set_hold(&self, namespace: String, hold: Option<DirectoryHold>) -> BoxFuture<'_, Result<(), DataError>> {
        async move {
            match hold {
                Some(hold) => self.hold_directories(&namespace, hold).await,
                None => self.release_directories(&namespace).await,
            }
        }
        .boxed()
    }

    fn fill(&self, claim: ObjectKey, path: Option<PathBuf>) -> BoxFuture<'_, Result<(), DataError>> {
        self.fill_claim(claim, path).boxed()
    }

    fn try_fill(&self, path: PathBuf) -> BoxFuture<'_, Result<(), DataError>> {
        self.try_to_fill(path).map(|outcome| outcome.map_err(|error| DataError(error.to_string()))).boxed()
    }
}

#[cfg(test)]
mod tests {
    use skein_crdt_state::Kind;
    use skein_model::objects::volume_claim::trash::{KEEP_MS, ReplicaInfo};
    use skein_model::volume_replicas::{ReplicaCondition, VolumeRecord};

    use super::*;

    #[test]
    fn the_copies_of_a_claim_are_one_item() {
        let key = |name: &str| ObjectKey::root(&Kind::new("PersistentVolumeClaim"), name, 1);
        let entry = |name, stage, number| TrashEntry {
            stage,
            bytes: Some(number),
            ..TrashEntry::in_place(key(name), number, None)
        };
        let entries = EntriesByNode::from([
            (NodeId([1; 32]), vec![entry("kept", TrashStage::InPlace, 7)]),
            (NodeId([2; 32]), vec![entry("kept", TrashStage::Kept, 5)]),
            (NodeId([3; 32]), vec![entry("kept", TrashStage::Dropped, 1)]),
        ]);
        let nodes = vec!["h1".to_owned(), "h2".to_owned()];
        let expected = KeptData { claim: key("kept"), nodes, bytes: 7, until_ms: KEEP_MS + 5, is_passed_over: false };
        assert_eq!(summarize(&entries, |node| format!("h{}", node.0[0])), [expected]);
    }

    #[test]
    fn once_a_copy_has_come_back_only_the_primarys_is_listed() {
        let key = |number| ObjectKey::root(&Kind::new("PersistentVolumeClaim"), "data", number);
        let nodes = [1, 2, 3].map(|number| NodeId([number; 32]));
        let record = VolumeRecord {
            epoch: 1,
            members: nodes.into(),
            in_sync: nodes.into(),
            ..VolumeRecord::first(nodes[0], 9, 1)
        };
        let copy = ReplicaInfo { state: ReplicaCondition::Complete, origin: 9, epoch: 1, record: Some(record) };
        let listed = |source: NodeId| {
            let entry = |node: NodeId| {
                let stage = if node == source { TrashStage::Returned(key(2)) } else { TrashStage::Kept };
                (node, vec![TrashEntry { stage, ..TrashEntry::in_place(key(1), 1, Some(copy.clone())) }])
            };
            let kept = summarize(&nodes.map(entry).into(), |node| format!("h{}", node.0[0]));
            kept.into_iter().map(|data| (data.nodes.join(" "), data.is_passed_over)).collect::<Vec<_>>()
        };
        assert_eq!([nodes[0], nodes[1]].map(listed), [Vec::new(), vec![("h1".to_owned(), true)]]);
    }
}
