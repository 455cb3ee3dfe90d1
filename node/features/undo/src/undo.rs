//! Carries out an undo, by ordinary requests with the caller's rights. The plan and its rules are in `skein_history::undo`.
//!
//! 1. Rights, immutable fields, images and the data of claims are checked before the first write.
//! 2. Steps are made in the plan's order, and the first that fails ends the undo: a workload must not start without its claim or Secret.
//! 3. It goes on if its client leaves.
//! 4. It is whole only once the earlier state was seen to be back.

mod claims;
mod confirm;
pub(crate) mod convert;
mod directories;
mod displace;
mod helm;
mod prepare;
pub(crate) mod resolve;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use skein_api::access::Caller;
use skein_api::attribution::computer_of;
use skein_api::backend::ApiRef;
use skein_api::state::{ApiState, BufferedRequest};
use skein_api::write::random_bytes;
use skein_api::writer::{AdmissionWarnings, ApiAddress, ApiWriter};
use skein_crdt_state::{LeafEdit, ObjectKey};
use skein_history::report::{NeighbourPolicy, UndoRequest, UndoResult};
use skein_history::undo::{UndoAction, UndoPlan, UndoStep, merge_patch, rewrite_uids};
use skein_history::{ObjectName, SessionInfo};
use skein_kube::admission::storable;
use skein_kube::resource::{self, SERVICES};
use skein_kube::status::Status;
use skein_model::objects::volume_claim::trash::DISPLACED_ANNOTATION;
use skein_storage::data::DeletedClaim;
use tokio::time::Instant;

use self::prepare::PreparedUndo;
use crate::UndoService;
use crate::results::RequestId;

/// How often, and how far apart, an object that is still being deleted is looked at before the client is told to try again.
const MAX_POLLS: usize = 80;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many claims return at once. Each may wait for its data.
const CLAIMS_AT_ONCE: usize = 16;

pub(crate) async fn serve(service: &Arc<UndoService>, call: &BufferedRequest) -> Result<Value, Status> {
    let body: &[u8] = if call.body.is_empty() { b"{}" } else { &call.body };
    let request: UndoRequest = serde_json::from_slice(body).map_err(|error| {
        Status::bad_request(format!(
            "an undo takes id, dryRun, partial, acceptStale, withData, neighbours, namespace and version, all optional: {error}"
        ))
    })?;
    let id = RequestId::from_call(call, request.dry_run);
    service.results.run(id, Box::pin(UndoRun::new(service, call, request)?.run())).await
}

struct UndoRun {
    service: Arc<UndoService>,
    api: Arc<ApiState>,
    caller: Caller,
    /// Has the rights of the caller.
    writer: ApiWriter,
    request: UndoRequest,
    session: SessionInfo,
}

impl UndoRun {
    fn new(service: &Arc<UndoService>, call: &BufferedRequest, request: UndoRequest) -> Result<Self, Status> {
        let api = &service.handle.api;
        let session = SessionInfo::new(&hex::encode(random_bytes::<16>()?), &api.backend.me());
        let session = SessionInfo { computer: Some(computer_of(api, call)), ..session };
        let writer = ApiWriter::for_caller(api, call).restoring();
        Ok(UndoRun {
            service: service.clone(),
            api: api.clone(),
            caller: call.caller.clone(),
            writer,
            request,
            session,
        })
    }

    async fn run(mut self) -> Result<UndoResult, Status> {
        let (mut prepared, mut undone) = Box::pin(self.prepare()).await?;
        if self.request.version.as_ref().is_some_and(|version| *version != undone.version) {
            let message = "the undo's plan has changed since its preview, so nothing was changed; review it again";
            return Err(Status::new(409, "Conflict", message));
        }
        if !self.request.dry_run && !prepared.plan.terminating.is_empty() {
            self.await_deletions(&prepared.plan.terminating).await?;
            (prepared, undone) = Box::pin(self.prepare()).await?;
        }
        if self.request.dry_run || !(undone.missing.is_empty() || self.request.partial) {
            return Ok(undone);
        }
        let rivalries = AdmissionWarnings::default();
        self.writer = self.writer.noting_rivalries(&rivalries);
        let warnings = Box::pin(self.make_all(&prepared)).await.map_err(|status| {
            let again = format!("the undo is not complete. Remove the cause, and run {}", self.command());
            Status::new(status.code, "Invalid", format!("{}; {again}", status.message))
        })?;
        undone.warnings.extend(warnings.into_iter().chain(rivalries.take()));
        undone.done = true;
        Box::pin(self.confirm(&prepared.plan, &mut undone)).await?;
        Ok(undone)
    }

    /// The command that repeats this undo.
    fn command(&self) -> String {
        let data = if self.request.with_data { " --with-data" } else { "" };
        let neighbours = match self.request.neighbours {
            Some(NeighbourPolicy::Keep) => " --neighbours keep",
            Some(NeighbourPolicy::RollBack) => " --neighbours roll-back",
            None => "",
        };
        format!("skein undo {}{data}{neighbours}", self.request.id.as_deref().unwrap_or_default())
    }

    /// Makes all steps, and returns their warnings.
    async fn make_all(&self, prepared: &PreparedUndo) -> Result<Vec<String>, Status> {
        let PreparedUndo { plan, bare_pods, .. } = prepared;
        let failed = |step: &UndoStep, status: Status| Status {
            message: format!("{}: {}", step.name, status.message),
            ..status
        };
        let mut warnings = Vec::new();
        Box::pin(self.prepare_directories(plan)).await?;
        self.mark_displaced(plan).await?;
        // First, so that no earlier image starts on the later data.
        Box::pin(self.make_way(prepared, UndoStep::brings_snapshot)).await?;
        let mut claims_to_come = plan.steps.iter().filter(|step| step.brings_claim()).count();
        let are_alike = |a: &UndoStep, b: &UndoStep| {
            a.name.is_claim() && b.name.is_claim() && a.brings_snapshot() == b.brings_snapshot()
        };
        for steps in plan.steps.chunk_by(are_alike) {
            let returns = |step: &UndoStep| step.brings_claim() && !step.brings_snapshot();
            if steps.iter().any(returns) {
                Box::pin(self.make_way(prepared, returns)).await?;
            }
            if steps.iter().any(UndoStep::brings_snapshot) {
                Box::pin(self.end_migrators(plan)).await?;
            }
            for steps in steps.chunks(CLAIMS_AT_ONCE) {
                let applying: Vec<_> = steps.iter().map(|step| self.make(prepared, step)).collect();
                for (step, outcome) in steps.iter().zip(join_all(applying).await) {
                    warnings.extend(outcome.map_err(|status| failed(step, status))?);
                }
            }
            let brought = steps.iter().filter(|step| step.brings_claim()).count();
            claims_to_come -= brought;
            for step in bare_pods.iter().filter(|_| brought > 0 && claims_to_come == 0) {
                self.create_pod_again(prepared, step).await.map_err(|status| failed(step, status))?;
            }
        }
        if !plan.steps.iter().any(UndoStep::brings_snapshot) {
            Box::pin(self.end_migrators(plan)).await?;
        }
        Box::pin(self.replace_directories(plan)).await?;
        for step in plan.steps.iter().chain(bare_pods).filter(|step| step.action != UndoAction::Delete) {
            self.link(plan, step).await.map_err(|status| failed(step, status))?;
        }
        Ok(warnings)
    }

    /// Deletes the workload that another replaces, and waits for its pods: both would write to the same files.
    async fn end_replaced(&self, step: &UndoStep, present: &ObjectKey) -> Result<(), Status> {
        let options = json!({"propagationPolicy": "Foreground"});
        if self.exists(present).await? {
            self.undoing(step, Vec::new()).delete(&step.address(), &options).await?;
        }
        let until = Instant::now() + claims::END_TIMEOUT;
        while self.exists(present).await? {
            if Instant::now() >= until {
                return Err(Status::new(422, "Invalid", "the present one has not ended; skein status says why"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn create_pod_again(&self, prepared: &PreparedUndo, step: &UndoStep) -> Result<(), Status> {
        match self.create(prepared, step).await {
            // Its operator was first.
            Err(status) if status.code == 409 && step.owners().is_some() => Ok(()),
            created => created.map(drop),
        }
    }

    /// Who may push images may take that back, although the tags are in a ConfigMap that only administrators may write.
    fn writer_for(&self, step: &UndoStep) -> ApiWriter {
        let has_tags =
            (step.name.is_image_tags() && step.action == UndoAction::Change) || step.name.is_own_image_tags();
        if has_tags { self.writer.clone().elevated() } else { self.writer.clone() }
    }

    async fn await_deletions(&self, names: &[ObjectName]) -> Result<(), Status> {
        let mut looks = 0..MAX_POLLS;
        for name in names {
            while self.api.backend.get(reference(name)).await?.is_some() {
                let reason =
                    format!("{name} is still being deleted, and can return only after that; nothing was changed");
                looks.next().ok_or_else(|| Status::unavailable(reason, 1))?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Writes a step as a part of this undo, with these hidden fields.
    fn undoing(&self, step: &UndoStep, notes: Vec<LeafEdit>) -> ApiWriter {
        self.writer_for(step).undoing(Some(self.session.clone()), step.manager.clone()).with_notes(notes)
    }

    /// Makes a step, but for its owners. Returns a warning.
    async fn make(&self, prepared: &PreparedUndo, step: &UndoStep) -> Result<Option<String>, Status> {
        match step.action {
            UndoAction::Create => return self.create(prepared, step).await,
            UndoAction::Change => {
                self.undoing(step, prepared.notes(step)).patch(&step.address(), &step.patch()).await?;
            }
            UndoAction::Delete => match self.undoing(step, Vec::new()).delete(&step.address(), &json!({})).await {
                // The collector has taken it with its owner.
                Err(status) if status.code == 404 => {}
                deleted => drop(deleted?),
            },
        }
        Ok(None)
    }

    async fn create(&self, prepared: &PreparedUndo, step: &UndoStep) -> Result<Option<String>, Status> {
        let plan = &prepared.plan;
        let (mut object, mut notes, mut warning) = (step.object(), prepared.notes(step), None);
        if let Some(present) = step.replaces.as_ref().filter(|_| !step.name.is_claim()) {
            self.end_replaced(step, present).await?;
        }
        let built_in = resource::for_kind(&step.name.kind);
        if let Some(resource) = built_in {
            object = storable(resource, &object);
            (object["apiVersion"], object["kind"]) = (resource.api_version().into(), resource.kind_name.into());
        }
        object["metadata"]["name"] = step.name.name.as_str().into();
        self.rewrite(plan, &mut object).await?;
        // For a node that was away, and hears only that the displaced claim has ended.
        if let Some(displaced) = plan.volumes.iter().find(|volume| step.replaces.as_ref() == Some(&volume.key)) {
            object["metadata"]["annotations"][DISPLACED_ANNOTATION] = displaced.uid.as_str().into();
        }
        if step.name.is_claim() {
            let new = self.api.backend.next_key(reference(&step.name)).await?;
            let new: ObjectKey = new.ok_or_else(|| Status::new(409, "Conflict", "its namespace is gone again"))?;
            if self.exists(&new).await? {
                return Err(Status::new(409, "Conflict", "another claim has just taken its name"));
            }
            let revived =
                self.service.data.revive(claim_of(step), new, self.request.accept_stale, step.data.clone()).await;
            notes.extend(revived.map_err(|error| Status::new(422, "Invalid", error.to_string()))?);
        }
        let writer = self.undoing(step, notes);
        let collection = step.collection();
        let mut created = writer.create(&collection, &object).await;
        // Another Service may have taken its address or its node ports.
        for _ in ["address", "ports"] {
            let Err(status @ Status { code: 422, message, .. }) = &created else { break };
            if built_in != Some(&SERVICES) || !skein_values::allocation::give_up(&mut object, status.fields()) {
                break;
            }
            warning = Some(format!("{} has another address or node port: {message}", step.name));
            created = writer.create(&collection, &object).await;
        }
        // A derived object, such as the account `default`, is overridden by an update.
        let is_derived = || async {
            self.api
                .backend
                .get(reference(&step.name))
                .await
                .is_ok_and(|rendered| rendered.is_some_and(|rendered| rendered.key.is_none()))
        };
        if created.as_ref().is_err_and(|status| status.code == 409) && is_derived().await {
            created = writer.replace(&step.address(), &object).await;
        }
        created.map(|_| warning)
    }

    /// Gives an object its owners, under the uids that they have now.
    async fn link(&self, plan: &UndoPlan, step: &UndoStep) -> Result<(), Status> {
        let Some(mut patch) = step.owners() else { return Ok(()) };
        self.rewrite(plan, &mut patch).await?;
        let now = self.api.backend.get(reference(&step.name)).await?;
        let owners = |object: &Value| json!({"metadata": {"ownerReferences": object["metadata"]["ownerReferences"]}});
        if now.is_none_or(|now| merge_patch(&owners(&now.value), &patch) == json!({})) {
            return Ok(());
        }
        self.undoing(step, Vec::new()).patch(&step.address(), &patch).await.map(drop)
    }

    async fn rewrite(&self, plan: &UndoPlan, object: &mut Value) -> Result<(), Status> {
        let mut successors = BTreeMap::new();
        for (uid, name) in plan.former_uids_in(object) {
            let now = self.api.backend.get(reference(name)).await?;
            successors.insert(uid, now.and_then(|now| now.value["metadata"]["uid"].as_str().map(str::to_owned)));
        }
        rewrite_uids(object, &successors);
        Ok(())
    }
}

fn reference(name: &ObjectName) -> ApiRef {
    ApiRef { kind: name.kind.clone(), namespace: name.namespace.as_str().into(), name: name.name.as_str().into() }
}

fn claim_of(step: &UndoStep) -> DeletedClaim {
    DeletedClaim { key: step.key.clone(), leaves: step.found.clone() }
}

/// Where a step's object is served.
trait ApiLocation {
    fn collection(&self) -> ApiAddress;
    fn address(&self) -> ApiAddress;
}

impl ApiLocation for UndoStep {
    fn collection(&self) -> ApiAddress {
        let custom = || (self.api_version().to_owned(), self.name.kind.as_str().split('.').next().unwrap_or(""));
        let (version, plural) = resource::for_kind(&self.name.kind)
            .map_or_else(custom, |resource| (resource.api_version(), resource.plural));
        ApiAddress::from_plural(&version, plural, &self.name.namespace)
    }

    fn address(&self) -> ApiAddress {
        self.collection().named(&self.name.name)
    }
}
