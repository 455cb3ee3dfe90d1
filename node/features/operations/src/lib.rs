//! Runs confirmed Compose commands and drains to their end, whatever becomes of their client.
//!
//! 1. The node that gets a plan runs it with its sender's rights. The client only watches.
//! 2. Each project and each machine has one record, with its latest operation. An operation starts by a conditional write of that
//!    record, so among connected nodes two operations on one target do not interleave. A plan that was made before the previous
//!    operation ended is stale, and is rejected.
//! 3. The record has the plan, its progress and its user. A daemon that restarts resumes its own operations, and the leader takes
//!    over those of a node that is gone, as far as `recovery` allows. No user can read or write a record.
//! 4. A client that works on local files *holds* its operation, and renews the hold. The plan is what must happen afterwards, and runs
//!    when the hold is released or expires.
//! 5. A plan that says that data may be incomplete starts nothing. Like a failure that has left an outage or that nobody has seen, it
//!    stays in the status until the user resumes it, cancels it or starts another operation.
//! 6. An operation that deploys leaves a *release*, which outlasts its record. The rules are in `releases`.

mod auto_remove;
mod dashboard;
mod delegated;
mod directories;
mod facts;
mod recovery;
mod releases;
mod routes;
mod runner;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use skein_api::state::BufferedRequest;
use skein_api::stream_kind::StreamKind;
use skein_api::table::{CallHandler, FeatureRoute, RouteAccess, json_reply};
use skein_compose_executor::protocol::{
    CANCEL_PATH, DIRECTORIES_PATH, FACTS_PATH, FEATURES_PATH, FeaturesResponse, HOLD_PATH, RELEASES_PATH, RESUME_PATH,
    ROLLBACK_PATH, START_PATH, WATCH_PATH,
};
use skein_handle::{FeatureRegistration, NodeHandle};
use skein_images::ImageService;
use skein_kube::status::Status;
use skein_model::release::Feature;
use skein_status::operations::OperationStatus;

use self::runner::RunningAttempt;
use self::store::OperationRecords;

/// What the routes and the tasks of this crate share.
pub struct OperationService {
    handle: Arc<NodeHandle>,
    images: Arc<ImageService>,
    records: OperationRecords,
    /// Wakes the supervisor of releases.
    release_changed: tokio::sync::Notify,
    /// The operations that this daemon runs or has run lately, by id.
    runs: Mutex<BTreeMap<String, Arc<RunningAttempt>>>,
}

impl OperationService {
    pub fn new(handle: Arc<NodeHandle>, images: Arc<ImageService>) -> Arc<Self> {
        let (records, release_changed) = (OperationRecords::new(handle.clone()), tokio::sync::Notify::new());
        Arc::new(OperationService { handle, images, records, release_changed, runs: Mutex::default() })
    }

    fn run(&self, id: &str) -> Option<Arc<RunningAttempt>> {
        self.runs.lock().get(id).cloned()
    }

    /// Whether this daemon runs the operation's current attempt.
    fn is_running(&self, operation: &OperationStatus) -> bool {
        self.run(&operation.id).is_some_and(|run| run.is_active() && run.operation().attempt == operation.attempt)
    }
}

pub fn registration() -> FeatureRegistration<OperationService> {
    let post = |path, handler: CallHandler<Arc<OperationService>>| FeatureRoute::post(path, RouteAccess::User, handler);
    let routes = [
        post(START_PATH, |service, _, call| json_reply(routes::start(service, call))),
        post(WATCH_PATH, |service, _, call| json_reply(routes::watch(service, call))),
        post(HOLD_PATH, |service, _, call| json_reply(routes::hold(service, call))),
        post(RESUME_PATH, |service, _, call| json_reply(routes::resume(service, call))),
        post(CANCEL_PATH, |service, _, call| json_reply(routes::cancel(service, call))),
        post(FACTS_PATH, |service, _, call| json_reply(facts::serve(&service.handle, call))),
        post(DIRECTORIES_PATH, |service, _, call| json_reply(directories::serve(&service.handle, call))),
        FeatureRoute::get(FEATURES_PATH, RouteAccess::User, |service: &Arc<OperationService>, _, _| {
            json_reply(features(&service.handle))
        }),
        FeatureRoute::get(RELEASES_PATH, RouteAccess::User, |service: &Arc<OperationService>, _, call| {
            json_reply(releases::list(service, call))
        }),
        post(ROLLBACK_PATH, |service, _, call| json_reply(releases::plan_rollback(service, call))),
        FeatureRoute::get("/skein/v1/conversion", RouteAccess::User, |service: &Arc<OperationService>, _, call| {
            json_reply(dashboard::conversion(service, call))
        }),
        post("/skein/v1/page/compose", |service, _, call| json_reply(dashboard::deploy(service, call))),
        post("/skein/v1/page/project-plan", |service, _, call| json_reply(dashboard::act(service, call))),
    ];
    FeatureRegistration::default()
        .routes(routes)
        .stream(StreamKind::HostFacts, |service, incoming| facts::serve_peer(&service.handle, incoming.stream).boxed())
        .stream(StreamKind::HostPaths, |service, incoming| {
            skein_handle::host_paths::serve_peer(&service.handle, incoming.stream).boxed()
        })
        .task(|service| recovery::run(service).boxed())
        .task(|service| releases::supervise(service).boxed())
        .task(|service| releases::clean_up(service).boxed())
        .task(|service| auto_remove::run(service).boxed())
}

async fn features(handle: &NodeHandle) -> Result<FeaturesResponse, Status> {
    let features = handle.query(|node, _| node.features()).await?;
    Ok(FeaturesResponse { secret_values: features.has(Feature::SecretValues) })
}

fn body<T: DeserializeOwned>(call: &BufferedRequest) -> Result<T, Status> {
    serde_json::from_slice(&call.body).map_err(|error| Status::bad_request(format!("the body cannot be read: {error}")))
}

fn invalid(reason: impl std::fmt::Display) -> Status {
    Status::new(422, "Invalid", reason.to_string())
}

fn random_id() -> Result<String, Status> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| Status::internal(&format!("no randomness from the operating system: {error}")))?;
    Ok(hex::encode(bytes))
}
