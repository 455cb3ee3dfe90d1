//! Settles concurrent bodies after a partition: submits their merge to admission as the user `system:merge`, and writes the outcome.
//!
//! An object's coordinator does it, so that usually one node does. A webhook that does not answer is no rejection: just after a heal it may
//! be about to. So the coordinator tries again, and only a client's write, which cannot wait, takes silence for one.
//!
//! - While a merge is being validated, clients can see the previous body for up to five seconds. If a webhook does not
//!   respond, skein retries, but a client's update does not wait and treats the merge as rejected.
//! - An edit by a service account does not clear the conflict of a custom resource.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use serde_json::Value;
use skein_crdt_state::{ManagerOperation, ObjectKey};
use skein_custom::WriteTarget;
use skein_kube::admission::WriteOptions;
use skein_kube::status::Status;
use skein_model::conflicts::MERGE_USER;
use skein_model::custom::{StoredValues, body_of};
use skein_model::request::{WriteError, WriteOp};
use tokio::time::{Instant, sleep};

use super::CustomRequest;
use crate::backend::ApiRef;
use crate::custom_view::KindView;
use crate::request::{ApiRequest, BufferedRequest};
use crate::response::rejected_otherwise;
use crate::state::ApiState;
use crate::{catalog, submit};
use skein_kube::query::Query;

/// The field manager of a settlement.
const MANAGER: &str = "skein";
/// How often the node is polled for objects with concurrent bodies.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failed attempt.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How many objects are settled at once.
const AT_ONCE: usize = 16;

/// Settles the objects that this node coordinates, until the daemon stops.
pub(crate) fn run(api: Arc<ApiState>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut failed: BTreeMap<ObjectKey, Instant> = BTreeMap::new();
        loop {
            sleep(POLL_INTERVAL).await;
            // This also ends the watches of definitions that have changed.
            let Ok(definitions) = catalog::now(&api).await else { return };
            if definitions.catalog.definitions().next().is_none() {
                continue;
            }
            let Ok(unsettled) = api.backend.unsettled().await else { return };
            failed.retain(|_, at| at.elapsed() < RETRY_AFTER);
            let mut attempts = Vec::new();
            for stored in unsettled.into_iter().filter(|stored| !failed.contains_key(stored.key())) {
                // Without its definition it is dormant, and is settled when that returns.
                let Some(view) = definitions.stored(stored.key().kind()) else { continue };
                let api = api.clone();
                attempts.push(async move { (stored.key().clone(), settle(&api, &view, &stored, false).await) });
            }
            for (key, outcome) in stream::iter(attempts).buffer_unordered(AT_ONCE).collect::<Vec<_>>().await {
                if let Err(status) = outcome {
                    tracing::debug!(%key, why = status.message, "an object is not settled yet");
                    failed.insert(key, Instant::now());
                }
            }
        }
    })
}

/// Settles an object, unless another write comes first. Returns whether an edit was not kept.
pub(super) fn settle<'a>(
    api: &'a Arc<ApiState>,
    view: &'a KindView,
    stored: &'a StoredValues,
    cannot_wait: bool,
) -> BoxFuture<'a, Result<bool, Status>> {
    Box::pin(async move {
        let (key, call) = (stored.key(), BufferedRequest::from_daemon(MERGE_USER, MANAGER));
        let api_request = ApiRequest {
            call: &call,
            query: Query::default(),
            accept: "",
            fields: Ok(Default::default()),
            is_forced_apply: false,
        };
        let (namespace, name) = (key.namespace().unwrap_or("").into(), key.name().into());
        let mut request =
            CustomRequest { api, request: &api_request, view: view.clone(), namespace, name, part: WriteTarget::Whole };
        let source = view.served.definition().source().clone();
        let schema = |api_version: &str| {
            let mut versions = source["spec"]["versions"].as_array().into_iter().flatten();
            let found = versions.find(|version| version["name"].as_str() == api_version.rsplit('/').next());
            found.map_or(&Value::Null, |version| &version["schema"]["openAPIV3Schema"])
        };
        let settlement =
            stored.settlement(schema).map_err(|missing| request.not_stored(key.name(), &missing.into()))?;
        let verdict = match settlement.proposal().map(|proposal| (proposal, view.for_object(proposal))) {
            None => Ok(settlement.winner().clone()),
            Some((_, None)) => Err("the definition lacks the version in which they were made".to_owned()),
            Some((proposal, Some(view))) => {
                request.view = view;
                match request.admit_merge(stored, proposal).await {
                    Err(status) if status.code >= 500 && !cannot_wait => return Err(status),
                    verdict => verdict.map_err(|status| status.message),
                }
            }
        };
        let (edits, loses) = settlement.edits(verdict).map_err(|error| request.not_stored(key.name(), &error))?;
        let op = WriteOp::Edit { key: key.clone(), edits, if_heads: Some(stored.heads().to_vec()) };
        match submit::submit(api, &api_request, op, ManagerOperation::Update).await? {
            Ok(_) => Ok(loses),
            Err(WriteError::Conflict(_) | WriteError::NotFound(_)) => Ok(false),
            Err(error) => Err(rejected_otherwise(&error)),
        }
    })
}

impl CustomRequest<'_> {
    /// The body that admission makes of a merged one, which follows the winner.
    async fn admit_merge(&self, stored: &StoredValues, proposal: &Value) -> Result<Value, Status> {
        let object = ApiRef { kind: self.view.kind(), namespace: self.namespace.clone(), name: self.name.clone() };
        let mut live = [stored.render().map_err(|missing| self.not_stored(&self.name, &missing.into()))?];
        // The metadata that follows from the key is the same in whatever version is shown.
        let rendered = self.api.backend.get(object).await?;
        let rendered = rendered.ok_or_else(|| Status::unavailable("it is not shown yet", 1))?;
        for field in ["name", "namespace", "uid", "creationTimestamp"] {
            rendered.value["metadata"].get(field).inspect(|value| live[0]["metadata"][field] = (*value).clone());
        }
        self.view.show_all(self.api, &mut live).await?;
        let ([live], has_status) = (live, self.served().version().has_status);
        let mut draft = proposal.clone();
        draft["metadata"] = live["metadata"].clone();
        if let Some(status) = live.get("status").filter(|_| has_status) {
            draft["status"] = status.clone();
        }
        let checked =
            self.admit(&self.write_of(MANAGER, &WriteOptions::default(), false), Some(&live), draft, false).await?;
        Ok(body_of(&checked.object, has_status && proposal.get("status").is_none()))
    }
}
