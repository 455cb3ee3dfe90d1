//! Gets a claim out of the way of a restore, by the rules in `claims`.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use skein_api::access::Caller;
use skein_api::access::authenticate::{ROOT, master};
use skein_api::writer::Writer;
use skein_crdt_state::Operation;
use skein_history::report::UndoRequest;
use skein_history::undo::Step;
use skein_history::{Name, Session};
use skein_kube::resource::PERSISTENT_VOLUME_CLAIMS;
use skein_kube::status::Status;
use skein_model::objects::volume_claim::revival::Form;
use skein_storage::displace::{DisplaceRequest, Displacement, Displacer};

use super::Undo;
use super::prepare::Prepared;
use crate::UndoService;
use crate::actions::RESTORER;

struct ForRestore(Arc<UndoService>);

impl UndoService {
    #[must_use]
    pub fn displacer(self: &Arc<Self>) -> Arc<dyn Displacer> {
        Arc::new(ForRestore(self.clone()))
    }
}

impl Displacer for ForRestore {
    fn displace(&self, request: DisplaceRequest) -> BoxFuture<'_, Result<Displacement, Status>> {
        let api = &self.0.handle.api;
        // As `Sessions::of` makes it of that header, so that one undo takes back both the deletion and the restore.
        let session = Session::new(&format!("{ROOT}\n{}", request.session.as_deref().unwrap_or("")), &api.backend.me());
        let undo = Undo {
            service: self.0.clone(),
            api: api.clone(),
            caller: Caller::of(master(ROOT)),
            writer: Writer::system(api, ROOT),
            // A StatefulSet that waits for the claim advises to undo this.
            request: UndoRequest { id: Some(session.id.clone()), ..UndoRequest::default() },
            session,
        };
        Box::pin(async move { undo.displace(request).await })
    }
}

impl Undo {
    async fn displace(&self, request: DisplaceRequest) -> Result<Displacement, Status> {
        let name = Name { kind: PERSISTENT_VOLUME_CLAIMS.kind(), namespace: request.namespace, name: request.name };
        let refusal = |why: &str| Status::new(422, "Invalid", format!("{name} is not replaced: {why}"));
        if !self.is_upgraded().await? {
            return Err(refusal("that needs version 0.4 on all machines; skein status names the others"));
        }
        let view = self.view().await?;
        let claim = view.history.current(&name).ok_or_else(|| refusal("it has just been deleted; try again"))?;
        // A conversion ends a claim in the same way. Its step is never made, so its class and form do not count.
        let mut plan = view.history.conversion(claim, "", Form::Folder, None);
        let fate = self.check_volumes(&view, &mut plan).await.pop().map(|volume| volume.fate);
        let (restarts, bare_pods) = self.check_pods(&view, &mut plan).await?;
        if let Some(why) = plan.missing.first() {
            return Err(refusal(why));
        }
        if let Some(pod) = bare_pods.first() {
            return Err(refusal(&format!(
                "{} uses it, and no workload would start that again; delete it first",
                pod.name
            )));
        }
        if request.session.is_some() {
            // Otherwise the deletion would pass for that of an interrupted conversion.
            for step in &mut plan.steps {
                step.data = None;
                step.manager = (RESTORER.to_owned(), Operation::Update);
            }
            self.mark_displaced(&plan).await?;
            let makers = [(name.clone(), view.history.makers_of(&name))].into();
            let prepared = Prepared { plan, makers, bare_pods, images: BTreeMap::new() };
            Box::pin(self.make_way(&prepared, Step::brings_claim)).await?;
        }
        Ok(Displacement { fate, restarts: restarts.into_iter().map(|pod| pod.name).collect() })
    }
}
