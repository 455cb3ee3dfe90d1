//! Finding out how a cluster does: the status and `why`, each node's checkup, drills, syncs and notifications.
//!
//! This crate gathers the facts, and leaves out what a user may not see. The status is worded in `skein-status`.

mod alert_history;
mod api_clients;
mod capacity;
pub mod checkup;
pub mod conflicts;
mod credentials;
mod disk_users;
mod drill;
mod failed_pods;
mod guards;
mod held;
pub mod inputs;
mod member_checkup;
mod notify;
mod notify_record;
mod peer_clocks;
mod peers;
mod places;
mod public;
mod reachability;
mod rollout;
pub mod routes;
mod server_errors;
pub mod shares;
mod status;
mod sync;
pub mod why;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use skein_api::stream_kind::StreamKind;
use skein_api::table::{FeatureRoute, RouteAccess, json_reply};
use skein_handle::{FeatureRegistration, NodeHandle};
use skein_images::ImageService;
use skein_kube::status::Status;
use skein_storage::StorageService;
use skein_wire::incidents::AlertChange;
use tokio::sync::watch;

use self::inputs::InputSource;

pub type AlertRecorder = dyn Fn(AlertChange) -> BoxFuture<'static, Result<(), Status>> + Send + Sync;

/// What the daemon knows of its machine.
pub struct HostInfo {
    /// Where it listens for peers.
    pub port: u16,
    /// Whether pods run as processes because its first start found no container engine.
    pub found_no_engine: bool,
    /// Finds the damaged states that were quarantined in a data directory. It blocks.
    pub damaged_states: fn(&Path) -> Vec<PathBuf>,
    /// How its Ingress proxy does.
    pub proxy: watch::Receiver<Arc<skein_ingress::ProxyReport>>,
    /// The requests that its Ingress proxy has answered.
    pub traffic: Arc<skein_ingress::traffic::Traffic>,
    /// What is wrong with the record of its graphs now.
    pub graph_faults: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Records an alert for the history.
    pub mark_alert: Box<AlertRecorder>,
    /// The copies of mounted files that lack the edits of their sources on this machine.
    pub stale_copies: Box<dyn Fn() -> Vec<skein_status::StaleFile> + Send + Sync>,
    /// Why `skein upgrade` has stopped or waits.
    pub upgrade_faults: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

/// What the routes and tasks of this crate share.
pub struct Inspector {
    handle: Arc<NodeHandle>,
    host: HostInfo,
    images: Arc<ImageService>,
    storage: Arc<StorageService>,
    drills: Arc<drill::DrillService>,
}

impl Inspector {
    pub fn new(
        handle: Arc<NodeHandle>,
        host: HostInfo,
        images: Arc<ImageService>,
        storage: Arc<StorageService>,
    ) -> Arc<Self> {
        let drills = drill::DrillService::new(&handle.core, &images, &handle.network, host.port);
        Arc::new(Inspector { handle, host, images, storage, drills })
    }
}

pub fn registration() -> FeatureRegistration<Inspector> {
    let as_source = |inspector: Arc<Inspector>| inspector as Arc<dyn InputSource>;
    let inspector_routes: [FeatureRoute<Arc<Inspector>>; _] = [
        FeatureRoute::get("/skein/v1/devices", RouteAccess::Url, |item, _, _| routes::devices(&item.handle).boxed()),
        FeatureRoute::get("/skein/v1/sync", RouteAccess::PodReader, |item, _, call| {
            sync::route::serve(item, call).boxed()
        }),
        FeatureRoute::get("/skein/v1/current-drill", RouteAccess::PodReader, |item, _, _| {
            json_reply(std::future::ready(Ok(item.drills.current())))
        }),
        FeatureRoute::get("/skein/v1/drain-forecast", RouteAccess::PodReader, |item, _, call| {
            json_reply(routes::drain_forecast(item, call))
        }),
        FeatureRoute::get("/skein/v1/rollout", RouteAccess::User, |_, api, call| json_reply(rollout::serve(api, call))),
        FeatureRoute::post("/skein/v1/drills", RouteAccess::SocketOrConfirmed, |item, _, call| {
            json_reply(drill::serve(item, call))
        }),
        FeatureRoute::post("/skein/v1/notify", RouteAccess::SocketOrConfirmed, |item, _, call| {
            json_reply(notify::serve(&item.handle, call))
        }),
    ];
    FeatureRegistration::default()
        .routes(inspector_routes)
        .routes(routes::fact_routes().into_iter().map(|route| route.within(as_source)))
        .stream(StreamKind::Clock, |_, incoming| peer_clocks::serve(incoming.stream).boxed())
        .stream(StreamKind::Drill, |item, incoming| item.drills.serve(incoming.peer, incoming.stream).boxed())
        .stream(StreamKind::Sync, |item, incoming| item.serve_sync(incoming.stream).boxed())
        .task(|item| checkup::run(item).boxed())
        .task(|item| notify::run(item).boxed())
}
