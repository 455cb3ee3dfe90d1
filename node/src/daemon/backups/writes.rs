//! The writes of a restore: they are one operation of its user, and some set hidden fields, which no request of the API can.

use serde_json::{Value, json};
use skein_api::backend::Backend as _;
use skein_api::history::{on_behalf_of, sign, with_notes};
use skein_api::shell::now_ms;
use skein_backup::objects::Object;
use skein_backup::{Error, Refusal, Result};
use skein_crdt_state::{Edit, NameKey, ObjectKey, Operation, Scalar};
use skein_images::{Author, Earlier};
use skein_kube::admission::storable;
use skein_kube::resource::{JOBS, NAMESPACES, Resource};
use skein_model::objects::job::JobEnd;
use skein_model::release::Feature;
use skein_model::request::{Durability, WriteOp, WriteRequest};

use super::Backups;
use super::cluster::MANAGER;
use crate::daemon::own_requests;

/// Restores are asked for on the node's socket, whose user this is.
const USER: &str = "root";

tokio::task_local! {
    /// Who makes the restore that this task carries out.
    static RESTORER: Author;
}

/// Makes all that `work` writes one new operation.
pub(super) async fn as_one_operation<T>(work: impl Future<Output = T>) -> T {
    // One restore runs at a time.
    let session = format!("restore-{}-{:?}", std::process::id(), std::time::SystemTime::now());
    RESTORER.scope(Author { user: USER.to_owned(), agent: "skein".to_owned(), session: Some(session) }, work).await
}

/// `None` outside a restore, as when the state of backups is recorded.
pub(super) fn restorer() -> Option<Author> {
    RESTORER.try_with(Author::clone).ok()
}

impl Backups {
    /// Makes a request of this node's API.
    pub(super) async fn request(&self, method: &str, path: &str, body: &Value) -> std::result::Result<Value, Refusal> {
        let request = Box::pin(own_requests::send(&self.api, MANAGER, method, path, body));
        let answer = match restorer() {
            Some(author) => on_behalf_of(author, request).await,
            None => request.await,
        };
        answer.map_err(|(code, message)| Refusal { code, message })
    }

    /// The same for a workload, with the note that binds its next pods to the images of a record.
    pub(super) async fn request_with_images(
        &self,
        method: &str,
        path: &str,
        body: &Value,
        ran: Value,
    ) -> std::result::Result<Value, Refusal> {
        let refusal = |error: Error| Refusal { code: 500, message: error.to_string() };
        let note = record(ran).map_err(refusal)?.note(now_ms());
        let features =
            self.daemon.ask(|node, _| node.features()).await.map_err(|error| refusal(Error::other(error)))?;
        let mut notes = Vec::new();
        if features.has(Feature::EarlierImages) {
            notes.extend(note.map(|note| Edit::set(Earlier::NOTE, Scalar::str(&note))));
        }
        with_notes(notes, self.request(method, path, body)).await
    }

    /// Creates a Job together with its result, so that it never gets a pod.
    pub(super) async fn create_completed_job(&self, job: &Object) -> Result<()> {
        let namespace = NameKey::root(&NAMESPACES.kind(), job.namespace());
        let namespace = self.daemon.ask(move |node, _| node.store().current_incarnation(&namespace)).await;
        let namespace = namespace.map_err(Error::other)?;
        let namespace = namespace.ok_or_else(|| Error::other("its namespace is gone; restore again"))?;
        let end = JobEnd {
            is_complete: true,
            reason: "CompletionsReached".to_owned(),
            message: "It had completed when the backup was made from which it is restored".to_owned(),
            at_ms: now_ms(),
        };
        let mut edits = self.fields_of(&JOBS, job).await?;
        edits.push(end.edit());
        let name = namespace.name_of_child(&JOBS.kind(), job.name());
        self.write(WriteOp::Create { name, edits }, &format!("{}/{}", job.namespace(), job.name())).await.map(drop)
    }

    /// The edits that give a new object its fields.
    pub(super) async fn fields_of(&self, resource: &Resource, object: &Object) -> Result<Vec<Edit>> {
        let edits = self.daemon.edits(None, resource.kind(), json!({}), storable(resource, &object.value)).await;
        edits.map_err(Error::other)?.map_err(Error::Other)
    }

    /// Writes as a part of the running restore, and returns the object's key. `about` tells it from other writes of the same instant.
    pub(super) async fn write(&self, op: WriteOp, about: &str) -> Result<ObjectKey> {
        let mut request = WriteRequest {
            op,
            durability: Durability::One,
            user: USER.to_owned(),
            manager: MANAGER.to_owned(),
            operation: Operation::Update,
            request_id: format!("restore-{about}-{}", now_ms()),
        };
        if let Some((shell, author)) = self.api.get().zip(restorer()) {
            sign(shell, &author, &mut request);
        }
        let written = self.daemon.write(request).await.map_err(Error::other)?;
        written.map(|reply| reply.key).map_err(Error::other)
    }
}

/// Reads the record of the images that a workload ran.
pub(super) fn record(ran: Value) -> Result<Earlier> {
    let unknown = |error| Error::Other(format!("the record of its images is unreadable ({error}); upgrade skein"));
    serde_json::from_value(ran).map_err(unknown)
}
