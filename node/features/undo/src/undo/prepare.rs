//! Finds the operation, plans its undo, and checks what the pure plan cannot know: rights, immutable fields, data and images.
//!
//! The kubeconfig's `admin` and a node's `root` count as one person, so an undo warns if the last operation came from another computer.

use std::collections::BTreeMap;

use serde_json::json;
use skein_api::access::authenticate::{ADMIN, ROOT};
use skein_api::state::now_ms;
use skein_crdt_state::{LeafEdit, ObjectKey, Scalar};
use skein_history::report::{EndedVolume, HistoryItem, NeighbourPolicy, ObjectChange, UndoRequest, UndoResult};
use skein_history::undo::{DataSource, LeftAlone, UndoAction, UndoPlan, UndoStep};
use skein_history::{ObjectHistory, ObjectName, Operation};
use skein_images::{ClusterTag, PreviousImages};
use skein_kube::query::Query;
use skein_kube::resource::NAMESPACES;
use skein_kube::status::Status;
use skein_model::objects::volume_claim::snapshots::bar_other_templates;
use skein_model::session::id_of;
use skein_values::rank::RestoreRank;

use super::{ApiLocation as _, UndoRun, claim_of};
use crate::actions;
use crate::history::{HistoryView, no_operation};

/// An undo that is ready to be made.
pub(super) struct PreparedUndo {
    pub(super) plan: UndoPlan,
    /// For each claim that returns, the StatefulSets that would make an empty one.
    pub(super) makers: BTreeMap<ObjectName, Vec<ObjectKey>>,
    /// The pods that have to restart, and that no workload makes again.
    pub(super) bare_pods: Vec<UndoStep>,
    /// For each workload, the note of the images that it ran.
    pub(super) images: BTreeMap<ObjectName, LeafEdit>,
}

impl PreparedUndo {
    /// The edits of hidden fields that go with a step.
    pub(super) fn notes(&self, step: &UndoStep) -> Vec<LeafEdit> {
        let bar = self.plan.migrators.contains(&step.name).then(|| bar_other_templates(now_ms()));
        step.notes().into_iter().chain(self.images.get(&step.name).cloned()).chain(bar).collect()
    }
}

/// What is to be undone.
pub(super) struct UndoSubject<'a> {
    operation: &'a Operation,
    item: HistoryItem,
    /// Set if only this claim of it is meant.
    claim: Option<&'a ObjectHistory>,
    with_data: bool,
    neighbours: Option<NeighbourPolicy>,
}

impl UndoSubject<'_> {
    pub(super) fn plan(&self, view: &HistoryView) -> UndoPlan {
        match self.claim {
            Some(claim) => view.history.bring_back(self.operation, claim),
            None if self.with_data => view.history.undo_with_data(self.operation, self.neighbours),
            None => view.history.undo(self.operation),
        }
    }

    /// What a checked plan does not give back. An undo with data is not complete if other projects are affected, so it leaves those
    /// alone. One without data promises no data.
    fn data_notes(&self, view: &HistoryView, plan: &mut UndoPlan) -> Vec<String> {
        if self.claim.is_some() {
            return Vec::new();
        }
        let mut notes = view.history.data_notes(self.operation, plan);
        let projects = view.history.affected_projects(self.operation, plan, &|object| view.may_read(object));
        if self.with_data {
            plan.left_alone.extend(projects.into_iter().map(|message| LeftAlone { name: None, message }));
        } else {
            notes.extend(projects);
        }
        notes
    }
}

fn plan_version(steps: &[ObjectChange], volumes: &[EndedVolume]) -> String {
    let uids = Vec::from_iter(volumes.iter().map(|volume| &volume.uid));
    id_of(json!([steps, uids]).to_string().as_bytes())
}

impl UndoRun {
    pub(super) async fn view(&self) -> Result<HistoryView, Status> {
        HistoryView::new(&self.service, &self.caller, &Query::parse(None)?).await
    }

    pub(super) fn subject<'a>(&self, view: &'a HistoryView) -> Result<UndoSubject<'a>, Status> {
        let user = self.caller.name();
        let id = self.request.id.as_deref();
        let may_read = |object: &ObjectHistory| view.may_read(object);
        if let Some((operation, claim)) = id.and_then(|uid| view.history.deleted_claim(uid))
            && may_read(claim)
            && let Some(item) = view.history.item(operation, &|object| object.key == claim.key)
        {
            return Ok(UndoSubject { operation, item, claim: Some(claim), with_data: false, neighbours: None });
        }
        // The administrator has one name in a kubeconfig and another on the socket.
        let is_caller = |other: &str| other == user || [other, &user].iter().all(|name| [ADMIN, ROOT].contains(name));
        let namespace = self.request.namespace.as_deref();
        // A restore that only replaces directories writes to nothing but the namespace itself.
        let belongs = |name: &ObjectName, namespace: &str| {
            name.namespace == namespace || (name.kind == NAMESPACES.kind() && name.name == namespace)
        };
        let is_in_namespace = |entry: &Operation| {
            namespace.is_none_or(|namespace| {
                view.history.objects_of(entry).any(|object_history| belongs(&object_history.name, namespace))
            })
        };
        let is_meant = |entry: &&Operation| match id {
            Some(id) => entry.id == id,
            // A project's data has one last update, whoever made it.
            None if self.request.with_data => {
                (namespace.is_some() || is_caller(&entry.user)) && view.history.is_update(entry, namespace)
            }
            None => entry.is_persons && is_caller(&entry.user) && is_in_namespace(entry),
        };
        let meant = view.history.operations().iter().rev().filter(is_meant);
        let mut meant = meant.filter_map(|entry| Some((entry, view.history.item(entry, &may_read)?)));
        let found = meant.find(|(_, item)| id.is_some() || actions::line_of(item).is_none());
        let none = match (namespace, self.request.with_data) {
            (Some(namespace), true) => format!("no update in the namespace {namespace} is known; see skein history"),
            (_, with_data) => format!(
                "{user} has made no {}{} that is still known; skein history shows those of others",
                if with_data { "update" } else { "operation" },
                namespace.map_or_else(String::new, |namespace| format!(" in the namespace {namespace}")),
            ),
        };
        let (operation, item) = found.ok_or_else(|| id.map_or(Status::new(404, "NotFound", none), no_operation))?;
        if let Some(line) = actions::line_of(&item) {
            let message = format!("{} only records an action ({line}), so there is nothing to undo", item.id);
            return Err(Status::new(422, "Invalid", message));
        }
        if !view.history.objects_of(operation).all(may_read) {
            let message =
                format!("the operation {} concerns objects that you may not read; ask an administrator", item.id);
            return Err(Status::new(403, "Forbidden", message));
        }
        let UndoRequest { with_data, neighbours, .. } = self.request;
        Ok(UndoSubject { operation, item: actions::for_display(item), claim: None, with_data, neighbours })
    }

    pub(super) async fn prepare(&mut self) -> Result<(PreparedUndo, UndoResult), Status> {
        let view = self.view().await?;
        let subject = self.subject(&view)?;
        let mut plan = subject.plan(&view);
        if let Some(reason) = view.history.rejection_of_migration(subject.operation, &plan) {
            return Err(Status::new(409, "Conflict", reason));
        }
        let objection = view.history.objection_to_return(subject.operation, &plan);
        plan.missing.extend(objection);
        let mut warnings = [view.warnings.clone(), std::mem::take(&mut plan.warnings)].concat();
        if subject.claim.is_none() {
            let forgotten = view.history.forgotten(subject.operation, &|object| view.may_read(object));
            plan.missing.extend(forgotten.missing);
            warnings.extend(forgotten.warnings);
            warnings.extend(view.history.deleted_after(subject.operation, &|object| view.may_read(object)));
        }
        warnings.extend(self.warning_of_shared_name(subject.operation));
        self.request.id.get_or_insert_with(|| subject.item.id.clone());
        self.session.undoes = Some(subject.item.id.clone());
        let mut rejected = Vec::new();
        for step in std::mem::take(&mut plan.steps) {
            // Volumes come before claims, so a claim is checked against the volumes that can return.
            match self.check(&view, &plan, &step).await {
                Ok(true) => plan.steps.push(step),
                Ok(false) => {}
                Err(reason) => {
                    plan.missing.push(format!("{}: {reason}", step.name));
                    rejected.push(step);
                }
            }
        }
        rejected.iter().for_each(|step| view.history.spare_for(step, &mut plan));
        let volumes = self.check_volumes(&view, &mut plan).await;
        let directory_users = self.check_directories(&view, &mut plan).await;
        if !plan.brings_earlier_data() {
            plan.migrators.clear();
        }
        let images = self.check_images(&mut plan, subject.operation).await?;
        let (mut restarts, bare_pods) = self.check_pods(&view, &mut plan).await?;
        restarts.extend(Vec::from_iter(directory_users.into_iter().filter(|pod| !restarts.contains(pod))));
        let returning = plan.steps.iter().filter(|step| step.brings_claim());
        let makers = returning.map(|step| (step.name.clone(), view.history.makers_of(&step.name))).collect();
        let data_notes = subject.data_notes(&view, &mut plan);
        let earlier = if subject.item.only_switches { "its state" } else { "the version" };
        let steps = Vec::from_iter(plan.steps.iter().map(ObjectChange::from));
        let undone = UndoResult {
            version: plan_version(&steps, &volumes),
            outcomes: plan.outcomes(&format!("goes back to {earlier} from before this operation")),
            snapshots: view.history.earlier_data(subject.operation, &plan),
            operation: subject.item,
            steps,
            left_alone: plan.left_alone_messages(),
            missing: plan.missing.clone(),
            warnings,
            done: false,
            volumes,
            restarts,
            pending: Vec::new(),
            whole: false,
            data_notes,
        };
        Ok((PreparedUndo { plan, makers, bare_pods, images }, undone))
    }

    /// People who share a kubeconfig have one name, and so one last operation.
    fn warning_of_shared_name(&self, operation: &Operation) -> Option<String> {
        let is_foreign = operation.computer.is_some() && operation.computer != self.session.computer;
        (self.request.id.is_none() && self.request.namespace.is_none() && is_foreign).then(|| {
            format!(
                "this was typed on another computer; if others are {} too, check with skein history that it is yours",
                operation.user
            )
        })
    }

    /// Whether a step is needed, or why it cannot be made.
    pub(super) async fn check(&self, view: &HistoryView, plan: &UndoPlan, step: &UndoStep) -> Result<bool, String> {
        let verb = match step.action {
            UndoAction::Create => "create",
            UndoAction::Change => "patch",
            UndoAction::Delete => "delete",
        };
        for verb in std::iter::once(verb).chain(step.replaces.as_ref().map(|_| "delete")) {
            if !view.allows(verb, &step.name, &step.name.namespace) {
                return Err(format!("you may not {verb} it"));
            }
        }
        let data = &self.service.data;
        if let Some(DataSource::Earlier(snapshot, _)) = &step.data {
            return data.check_snapshot(snapshot.clone()).await.map(|()| true).map_err(|error| error.to_string());
        }
        // The data of a claim that still exists is not in the trash yet.
        let exists = plan.terminating.contains(&step.name) || step.replaces.as_ref() == Some(&step.key);
        let needs_trash = step.brings_claim() && !exists && !plan.brings_volume_of(&step.key);
        if needs_trash {
            let has_data =
                data.check(claim_of(step), self.request.accept_stale).await.map_err(|error| error.to_string())?;
            return Ok(has_data || !plan.displaces(step));
        }
        if step.action == UndoAction::Change {
            self.check_tags(step).await?;
            match self.writer_for(step).dry_run().patch(&step.address(), &step.patch()).await {
                // Another rejection may be gone by its turn, such as that of a webhook which returns.
                Err(status) if status.code == 422 => return Err(status.message),
                _ => {}
            }
        }
        Ok(true)
    }

    /// A tag that leads to nothing would keep pods from starting.
    async fn check_tags(&self, step: &UndoStep) -> Result<(), String> {
        let has_tags = step.name.is_image_tags() || step.name.is_own_image_tags();
        if !has_tags {
            return Ok(());
        }
        let returning = step.desired.iter().filter(|(path, value)| step.found.get(*path) != Some(value));
        // What somebody else has put into the ConfigMap is no tag.
        let tags: Vec<ClusterTag> =
            returning.filter_map(|(_, value)| serde_json::from_str(value.as_str()?).ok()).collect();
        for tag in tags {
            let name = tag.name.clone();
            if !self.service.images.has_image_of(tag).await {
                return Err(format!("no machine that is up still has the earlier image {name}; push it again"));
            }
        }
        Ok(())
    }

    /// The notes by which workloads run the images that they ran. One that is gone is missing if another would run in its
    /// place, but its workload can return without it.
    async fn check_images(
        &self,
        plan: &mut UndoPlan,
        operation: &Operation,
    ) -> Result<BTreeMap<ObjectName, LeafEdit>, Status> {
        let mut notes = BTreeMap::new();
        for step in plan.steps.iter().filter(|step| step.name.rank() == RestoreRank::Workload && step.starts_pods()) {
            let ran = self.service.images.ran(step.key.to_string(), operation.stamp.millis()).await;
            let (earlier, gone) = ran.map_err(|error| Status::unavailable(error.to_string(), 5))?;
            for gone in gone {
                let lack = format!("{}: no machine that is up has the image {} that it ran", step.name, gone.image);
                if gone.has_successor {
                    plan.missing.push(format!("{lack}; it would run a later one"));
                } else {
                    plan.warnings.push(format!("{lack}; its pods need an image of that name to start"));
                }
            }
            // It may have been brought back before, and deleted before any pod started.
            let note =
                earlier.note(now_ms()).map(|note| Scalar::str(&note)).or(step.found.get(PreviousImages::NOTE).cloned());
            notes.extend(note.map(|note| (step.name.clone(), LeafEdit::set(PreviousImages::NOTE, note))));
        }
        Ok(notes)
    }
}
