//! Resolves a conflict, by ordinary requests with the caller's rights. The plan and its rules are in `skein_history::conflicts`.
//!
//! 1. All is checked before the first write, and that write notes the resolution on the saved versions. So the conflict stays listed, with
//!    the command that goes on, until the last step was seen to take effect.
//! 2. The attempts at one resolution are one operation of the history, which one undo takes back.
//! 3. It ends only the values and the saved versions that its plan has shown. What a third side adds meanwhile is a new conflict.
//! 4. No password is given up before the machine with the data has said which one it uses.
//! 5. A side without data cannot give the present data another password, unless the user goes ahead without its data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use skein_api::state::{BufferedRequest, now_ms};
use skein_api::write::random_bytes;
use skein_api::writer::{ApiAddress, ApiWriter};
use skein_core::node::Node;
use skein_crdt_state::object::UsageMark;
use skein_crdt_state::{LeafPath, ManagerOperation, ObjectKey, ObjectState};
use skein_history::conflicts::report::{
    ConflictReport, Resolution, ResolutionResult, ResolveRequest, SideChange, machine,
};
use skein_history::conflicts::{ApplicationConflict, ConfirmedValues, DesiredValues, HelmRecords};
use skein_history::helm::RECORD_PREFIX;
use skein_history::report::UndoRequest;
use skein_history::undo::{TargetState, UndoAction, UndoPlan, UndoStep};
use skein_history::{ObjectName, SessionInfo};
use skein_kube::apply::owners::MERGE_MANAGER;
use skein_kube::resource;
use skein_kube::status::Status;
use skein_model::conflicts::saved::{PendingResolution, SavedVersion};
use skein_model::objects::volume_claim::VOLUME_CLAIM_KIND;
use skein_model::request::{Durability, WriteError, WriteOp};
use skein_primitives::NodeId;

use super::helm::HelmRelease;
use super::prepare::PreparedUndo;
use super::{UndoRun, claim_of};
use crate::UndoService;
use crate::conflicts::{is_called, may};
use crate::history::{CallerRights, HistoryView};
use crate::results::RequestId;

pub(crate) async fn serve(service: &Arc<UndoService>, call: &BufferedRequest) -> Result<serde_json::Value, Status> {
    let request: ResolveRequest = serde_json::from_slice(&call.body).map_err(|error| {
        Status::bad_request(format!(
            "this takes application and resolution (take or keep), and if desired from, dryRun, partial and version: {error}"
        ))
    })?;
    let undo = UndoRun::new(service, call, UndoRequest::default())?;
    service.results.run(RequestId::from_call(call, request.dry_run), Box::pin(undo.resolve(request))).await
}

/// What the node knows of a conflict at one moment.
struct ConflictFacts {
    conflict: ApplicationConflict,
    report: ConflictReport,
    /// The side to take, by its place.
    side: Option<usize>,
    /// For each side, what it had. Data and deleted objects are included only for the side to take.
    desired: Vec<DesiredValues>,
    /// The sides that have the application's present data.
    with_data: Vec<usize>,
    helm: HelmRecords,
    confirmations: Vec<ConfirmedValues>,
    /// A message for each unreachable node with data that has not said which password it uses (rule 4).
    unmarked: Vec<String>,
    /// The values of Secrets that the present data has chosen, for rule 5.
    marked: Vec<(ObjectName, LeafPath)>,
}

fn invalid(message: String) -> Status {
    Status::new(422, "Invalid", message)
}

impl ConflictFacts {
    fn read(node: &Node, rights: &CallerRights, request: &ResolveRequest) -> Result<Self, Status> {
        let store = node.store();
        let may_read = |key: &ObjectKey| may(rights, store, "get", key);
        let mut named = node
            .conflicts()
            .into_iter()
            .filter(|application_conflict| is_called(&application_conflict.application, &request.application));
        let Some((report, conflict)) = named.find_map(|application_conflict| {
            Some((application_conflict.report(store, may_read)?, application_conflict))
        }) else {
            let message =
                format!("{} has no conflict that you may see; skein conflicts lists them", request.application);
            return Err(Status::new(404, "NotFound", message));
        };
        let confirmations = conflict.confirmations(store);
        let saved = conflict.saved.iter().map(|saved| &saved.summary.object);
        let keys = conflict
            .objects
            .iter()
            .map(|object| &object.key)
            .chain(saved)
            .chain(confirmations.iter().map(|confirmation| &confirmation.key));
        let verb = |key: &ObjectKey| if store.is_live(key) { "patch" } else { "delete" };
        if !keys.into_iter().all(|key| may_read(key) && may(rights, store, verb(key), key)) {
            let message = "the conflict concerns objects that you may not read or change; ask an administrator";
            return Err(Status::new(403, "Forbidden", message));
        }
        if request.version.as_ref().is_some_and(|version| *version != report.version) {
            return Err(Status::new(409, "Conflict", "the conflict has changed since its plan; run the command again"));
        }
        let side = (request.resolution == Resolution::Take).then(|| side_to_take(&report, request)).transpose()?;
        let claims = conflict.members.iter().filter(|key| key.kind().as_str() == VOLUME_CLAIM_KIND);
        let holders: Vec<_> = claims.filter_map(|key| node.data_holder(store.object(key)?)).collect();
        let side_of = |holder| conflict.sides.iter().position(|side| side.nodes.contains(holder));
        let secrets = conflict.objects.iter().filter(|object| object.name.short_kind() == "Secret");
        let secrets: Vec<_> =
            secrets.filter_map(|object| store.object(&object.key)).filter(|object| object.has_rivals()).collect();
        let is_away = |holder: &&_| !node.alive().contains(holder) && store.members().is_active(holder);
        let unmarked = holders
            .iter()
            .filter(is_away)
            .filter(|node_id| secrets.iter().any(|s| UsageMark::from_object(s, node_id).is_none()));
        let reason = |holder| {
            format!("{} has the data and is unreachable, so its password is not known", machine(store, holder))
        };
        let desired =
            |(place, conflict_side)| conflict.desired(store, conflict_side, node.validator(), Some(place) == side);
        Ok(ConflictFacts {
            report,
            side,
            desired: conflict.sides.iter().enumerate().map(desired).collect(),
            with_data: holders.iter().filter_map(side_of).collect(),
            helm: conflict.helm_records(store),
            confirmations,
            unmarked: unmarked.map(reason).collect(),
            marked: secrets.iter().flat_map(|secret| marked_values(secret, &holders)).collect(),
            conflict,
        })
    }

    /// The sort key by which `keep` prefers a side's Helm release: first the sides with the data, and then the sides of whose changes the
    /// merge has discarded fewest. Helm's records count last, since they do not decide what runs.
    fn preference(&self, side: usize) -> impl Ord + use<> {
        let discarded = self.report.sides[side].changes.iter().filter(|change| !change.in_force);
        let is_pruned = |change: &SideChange| self.helm.pruned.iter().any(|name| name.name == change.object_ref.name);
        let (records, objects): (Vec<_>, Vec<_>) = discarded
            .filter(|change| !is_pruned(change))
            .partition(|change| change.object_ref.name.starts_with(RECORD_PREFIX));
        (self.with_data.contains(&side), Reverse(objects.len()), records.is_empty())
    }

    /// The targets of the resolution, and the side that they come from. For a Helm release `keep` chooses a side too.
    fn targets(&self, view: &HistoryView) -> (DesiredValues, Option<usize>) {
        let of_side = |side: Option<usize>| {
            let mut desired = side.map_or_else(DesiredValues::default, |side| self.desired[side].clone());
            desired.targets.retain(|name, _| !self.helm.pruned.contains(name) || view.history.current(name).is_some());
            desired
        };
        let (mut desired, mut side) = (of_side(self.side), self.side);
        let release = HelmRelease::from_history(&view.history, &self.helm.revisions);
        let excluded = release.as_ref().map(|release| self.uninstalled_sides(release)).unwrap_or_default();
        match release {
            Ok(release) if release.needs_resolution(&desired) || !excluded.is_empty() => {
                side = side.or_else(|| release.side_to_keep(|side| self.preference(side), &excluded));
                desired = of_side(side);
                release.resolve(side, &excluded, now_ms(), &mut desired);
                if self.side.is_none() {
                    self.keep_marked_values(view, &mut desired);
                }
            }
            Ok(_) => {}
            Err(reason) => desired.missing.push(reason),
        }
        desired.missing.extend(self.unmarked.iter().cloned());
        (desired, side)
    }

    /// For `keep`, the sides whose release another side has uninstalled.
    fn uninstalled_sides(&self, release: &HelmRelease<'_>) -> BTreeSet<usize> {
        if self.side.is_some() {
            return BTreeSet::new();
        }
        if self.helm.uninstalled_sides.is_empty() && self.helm.has_deleted_objects {
            return release.sides_without_objects();
        }
        self.helm.uninstalled_sides.clone()
    }

    /// `keep` leaves the data its passwords, also if it chooses the release of another side.
    fn keep_marked_values(&self, view: &HistoryView, desired: &mut DesiredValues) {
        for (name, path) in &self.marked {
            let current = view.history.current(name).and_then(|secret| secret.fields.get(path));
            if let (Some(TargetState::Present { fields, .. }), Some(value)) = (desired.targets.get_mut(name), current) {
                fields.insert(path.clone(), value.clone());
            }
        }
    }

    /// The error message if the plan would give the present data the password of a side that has no data (rule 5).
    fn missing_data(&self, plan: &UndoPlan) -> Option<String> {
        let side = self
            .side
            .filter(|side| !self.with_data.contains(side) && !plan.steps.iter().any(UndoStep::brings_claim))?;
        let changes = |step: &UndoStep, path: &LeafPath| step.found.get(path) != step.desired.get(path);
        let is_changed = |(name, path): &&(ObjectName, LeafPath)| {
            plan.steps.iter().any(|undo_step| undo_step.name == *name && changes(undo_step, path))
        };
        let (name, path) = self.marked.iter().find(is_changed)?;
        let nodes = self.report.sides[side].nodes.join(", ");
        Some(format!("there is no data from {nodes}, and the present data has used another {path} of {name}"))
    }

    /// What the user gives up, in words. `chosen` is the side whose values apply.
    fn given_up(&self, chosen: Option<usize>) -> Vec<String> {
        let mut notes = Vec::new();
        for (place, side) in self.report.sides.iter().enumerate() {
            let nodes = side.nodes.join(", ");
            let is_chosen = Some(place) == chosen;
            if is_chosen && self.side.is_none() {
                notes.push(format!("Helm's release becomes that of {nodes}"));
            }
            // Only `take` brings data and deleted objects back.
            let returns = |side_change: &SideChange| {
                is_chosen && (self.side.is_some() || side_change.object_ref.kind != VOLUME_CLAIM_KIND)
            };
            let lost = side.changes.iter().filter(|change| !change.in_force && !returns(change));
            notes.extend(lost.map(|side_change| {
                let SideChange { subject, object_ref, what, .. } = side_change;
                let subject =
                    subject.as_ref().map_or_else(|| object_ref.to_string(), |subject| format!("the {subject}"));
                format!("give up what {nodes} did to {subject}: {what}")
            }));
        }
        notes
    }

    fn command(&self) -> String {
        let application = &self.conflict.application;
        match self.side.and_then(|side| self.report.sides[side].nodes.first()) {
            Some(node) => format!("skein conflicts take {application} --from {node}"),
            None => format!("skein conflicts keep {application}"),
        }
    }
}

/// The concurrent values of a Secret that the data on any of these nodes has chosen. Helm's records are no passwords.
fn marked_values(secret: &ObjectState, holders: &[NodeId]) -> Vec<(ObjectName, LeafPath)> {
    let marks: Vec<UsageMark> = holders.iter().filter_map(|holder| UsageMark::from_object(secret, holder)).collect();
    let marked = secret.leaves().iter().filter(|(_, leaf)| marks.iter().any(|mark| mark.choice(leaf).is_some()));
    let values = marked.filter(|(path, _)| path.starts_with("data") && !secret.key().name().starts_with(RECORD_PREFIX));
    values.map(|(path, _)| (ObjectName::from_key(secret.key()), path.clone())).collect()
}

fn side_to_take(report: &ConflictReport, request: &ResolveRequest) -> Result<usize, Status> {
    let sides = report.sides.iter().enumerate();
    let found: Vec<usize> = match &request.from {
        Some(node) => sides.filter(|(_, side)| side.nodes.contains(node)).map(|(place, _)| place).collect(),
        None => {
            sides.filter(|(_, side)| side.changes.iter().any(|item| !item.in_force)).map(|(place, _)| place).collect()
        }
    };
    if let [side] = found[..] {
        return Ok(side);
    }
    let names: Vec<String> =
        report.sides.iter().filter_map(|side| side.nodes.first()).map(|item| format!("--from {item}")).collect();
    Err(invalid(format!("name a side of the conflict of {}: {}", report.application, names.join(" or "))))
}

impl UndoRun {
    async fn resolve(mut self, request: ResolveRequest) -> Result<ResolutionResult, Status> {
        let (mut facts, mut prepared, mut resolved) = Box::pin(self.prepare_resolution(&request)).await?;
        if !request.dry_run && !prepared.plan.terminating.is_empty() {
            self.await_deletions(&prepared.plan.terminating).await?;
            let request = ResolveRequest { version: None, ..request.clone() };
            (facts, prepared, resolved) = Box::pin(self.prepare_resolution(&request)).await?;
        }
        if request.dry_run || !(resolved.missing.is_empty() || request.partial) {
            return Ok(resolved);
        }
        let command = facts.command();
        let unfinished = |status: Status| {
            let message =
                format!("{}; the conflict is not resolved. Remove the cause, and run {command}", status.message);
            Status::new(status.code, "Invalid", message)
        };
        let resolving = PendingResolution { application: facts.conflict.application.clone(), command: command.clone() };
        for saved in facts.conflict.saved.iter().filter(|_| !prepared.plan.steps.is_empty()) {
            self.note(&saved.key, SavedVersion::begin_resolving(&resolving)).await?;
        }
        resolved.warnings.extend(Box::pin(self.make_in_order(&prepared)).await.map_err(unfinished)?);
        resolved.done = true;
        resolved.pending = self.await_effects(&prepared.plan).await?;
        if resolved.pending.is_empty() {
            self.end_conflict(facts).await.map_err(unfinished)?;
        }
        Ok(resolved)
    }

    async fn prepare_resolution(
        &mut self,
        request: &ResolveRequest,
    ) -> Result<(ConflictFacts, PreparedUndo, ResolutionResult), Status> {
        let view = self.view().await?;
        let (rights, owned_request) = (view.rights.clone(), request.clone());
        let facts =
            self.service.handle.query(move |node, _| ConflictFacts::read(node, &rights, &owned_request)).await??;
        let seed = format!("{} {} {}", self.caller.name(), facts.conflict.id(), facts.command());
        // Without saved versions nothing tells this conflict from the application's next.
        if !facts.conflict.saved.is_empty() {
            self.session.id = SessionInfo::new(&seed, &self.api.backend.me()).id;
        }
        self.request.id = Some(self.session.id.clone());
        let (desired, chosen) = facts.targets(&view);
        let members = facts.conflict.members.iter().map(ObjectName::from_key).collect();
        let mut plan =
            view.history.take(desired.targets, &members, &(MERGE_MANAGER.to_owned(), ManagerOperation::Update));
        plan.missing.extend(desired.missing);
        self.check_resolution(&view, &facts, &mut plan).await;
        plan.missing.extend(facts.missing_data(&plan));
        let volumes = self.check_volumes(&view, &mut plan).await;
        let (restarts, bare_pods) = self.check_pods(&view, &mut plan).await?;
        let returning = plan.steps.iter().filter(|step| step.brings_claim());
        let makers = returning.map(|step| (step.name.clone(), view.history.makers_of(&step.name))).collect();
        let source = chosen.map(|side| format!("version from {}", facts.report.sides[side].nodes.join(", ")));
        let resolved = ResolutionResult {
            outcomes: plan.outcomes(&format!("switches to the {}", source.as_deref().unwrap_or("merged version"))),
            conflict: facts.report.clone(),
            taken: facts.side.map_or_else(Vec::new, |side| facts.report.sides[side].nodes.clone()),
            operation: self.session.id.clone(),
            steps: plan.steps.iter().map(Into::into).collect(),
            volumes,
            restarts,
            notes: [desired.notes, facts.given_up(chosen)].concat(),
            missing: plan.missing.clone(),
            warnings: std::mem::take(&mut plan.warnings),
            pending: Vec::new(),
            done: false,
        };
        Ok((facts, PreparedUndo { plan, makers, bare_pods, images: BTreeMap::new() }, resolved))
    }

    /// Takes the steps out of a plan that cannot be made, and says why.
    async fn check_resolution(&self, view: &HistoryView, facts: &ConflictFacts, plan: &mut UndoPlan) {
        for step in std::mem::take(&mut plan.steps) {
            // An undo does not look for the data of a claim that still exists, but this is another directory of it.
            let is_other_dir = step.brings_claim() && step.replaces.as_ref() == Some(&step.key);
            let data = if is_other_dir { self.service.data.check(claim_of(&step), false).await } else { Ok(true) };
            let checked = self.check(view, plan, &step).await;
            match checked.and_then(|is_needed| data.map(|_| is_needed).map_err(|error| error.to_string())) {
                Ok(is_needed) => plan.steps.extend(is_needed.then_some(step)),
                Err(reason) => plan.missing.push(format!("{}: {reason}", step.name)),
            }
        }
        // Confirming a binding's role puts it into effect, which not everybody may do who may edit the binding.
        for ConfirmedValues { key, .. } in
            facts.confirmations.iter().filter(|confirmation| confirmation.key.kind().as_str().contains("Binding."))
        {
            let (name, writer) = (ObjectName::from_key(key), self.writer.clone().dry_run());
            let Some(resource) = resource::for_kind(key.kind()) else { continue };
            if let Err(status) =
                writer.patch(&ApiAddress::from_resource(resource, &name.namespace).named(&name.name), &json!({})).await
            {
                plan.missing.push(format!("{name}: {}", status.message));
            }
        }
    }

    /// Stops the users of the present data, makes the steps in the plan's order, and returns their warnings.
    async fn make_in_order(&self, prepared: &PreparedUndo) -> Result<Vec<String>, Status> {
        let PreparedUndo { plan, bare_pods, .. } = prepared;
        let failed = |step: &UndoStep, status: Status| Status {
            message: format!("{}: {}", step.name, status.message),
            ..status
        };
        let mut warnings = Vec::new();
        self.mark_displaced(plan).await?;
        for step in plan.steps.iter().filter(|step| !step.name.is_claim()) {
            let Some(present) = &step.replaces else { continue };
            Box::pin(self.end_replaced(step, present)).await.map_err(|status| failed(step, status))?;
        }
        Box::pin(self.make_way(prepared, UndoStep::brings_claim)).await?;
        let first_claim = plan.steps.iter().position(UndoStep::brings_claim);
        for (place, step) in plan.steps.iter().enumerate() {
            if Some(place) == first_claim {
                Box::pin(self.end_migrators(plan)).await?;
            }
            warnings.extend(Box::pin(self.make(prepared, step)).await.map_err(|status| failed(step, status))?);
        }
        for step in bare_pods {
            Box::pin(self.create_pod_again(prepared, step)).await.map_err(|status| failed(step, status))?;
        }
        for step in plan.steps.iter().chain(bare_pods).filter(|step| step.action != UndoAction::Delete) {
            self.link(plan, step).await.map_err(|status| failed(step, status))?;
        }
        Ok(warnings)
    }

    /// Ends the conflict, but only for the values and saved versions that the plan has shown (rule 3).
    async fn end_conflict(&self, facts: ConflictFacts) -> Result<(), Status> {
        let ConflictFacts { confirmations, conflict, .. } = facts;
        let edits = self.service.handle.query(move |node, _| {
            let edit = |values: &ConfirmedValues| (values.key.clone(), values.edits(node.store()));
            confirmations.iter().map(edit).filter(|(_, edits)| !edits.is_empty()).collect::<Vec<_>>()
        });
        let edits = edits.await?.into_iter().map(|(key, edits)| WriteOp::Edit { key, edits, if_heads: None });
        let deletions = conflict.saved.into_iter().map(|saved| WriteOp::Delete { key: saved.key, if_heads: None });
        let writer = ApiWriter::system(&self.api, &self.caller.name()).managed_by(MERGE_MANAGER);
        for op in edits.chain(deletions).collect::<Vec<_>>() {
            match writer.write_fields(op, Durability::One, hex::encode(random_bytes::<16>()?)).await? {
                Ok(_) | Err(WriteError::NotFound(_)) => {}
                Err(error) => return Err(invalid(error.to_string())),
            }
        }
        Ok(())
    }
}
