//! Drills: forecasts of what a loss would stop, and cutting a machine off for real. This is the protocol between the daemons.
//!
//! 1. A request is one line of JSON on a stream of its own, and so is its answer.
//! 2. The leader makes the forecasts, because its view is up to date anyway. Building one would hold up another node's core.
//! 3. The witnesses try the Services before the machine is cut off, and keep what they see until their next drill. The client keeps the
//!    rest, so a drill can be led from the machine that is cut off, and outlives that machine's daemon.
//! 4. The machine answers once its rules are written, and drops packets a moment later, or the answer would be dropped too.
//! 5. Witnesses are told the names of Services, never addresses. An observer may ask for forecasts, and for nothing else.
//! 6. A drill is announced to all nodes in the moment before packets are dropped, so that a client of any node can follow it.

mod forecast;
mod links;
mod observer;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_api::backend::{AdminError, DaemonStopped, PeerStream};
use skein_api::state::BufferedRequest;
use skein_api::stream_kind::StreamKind;
use skein_core::node::Node;
use skein_handle::actions::ActionRecorder;
use skein_handle::core_handle::CoreHandle;
use skein_handle::members::reported_addresses;
use skein_handle::network::DesiredNetwork;
use skein_kube::status::Status;
use skein_network::CommandError;
use skein_network::drill::{self as cut, ClusterTraffic};
use skein_primitives::{NodeId, Now};
use skein_status::drill::{self as wire, CurrentDrill, Drill, LossForecast, MAX_SECONDS, MIN_SECONDS};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use self::forecast::ForecastCache;
use self::observer::{DrillObservations, DrillObserver};
use crate::Inspector;

/// The longest request and answer, in bytes. A longer one is cut off, and so unreadable.
const MAX_REQUEST_BYTES: u64 = 1 << 20;
const MAX_RESPONSE_BYTES: u64 = 32 << 20;
/// How long a peer may take for a request that needs no forecast, for one that does, and for the status.
const PEER_TIMEOUT: Duration = Duration::from_secs(8);
const FORECAST_TIMEOUT: Duration = Duration::from_secs(40);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long after its answer a machine begins to drop packets.
const PARTITION_AFTER: Duration = Duration::from_millis(500);
/// The most machines that try the Services.
const MAX_WITNESSES: usize = 8;

/// Why a drill or a forecast fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DrillError {
    #[error(transparent)]
    Stopped(#[from] DaemonStopped),
    #[error(transparent)]
    Filter(#[from] CommandError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a message about a drill is unreadable: {0}")]
    Unreadable(#[from] serde_json::Error),
    #[error("no response came within {} s", .0.as_secs())]
    Timeout(Duration),
    /// With the reason, and what to do.
    #[error("{0}")]
    Rejected(String),
}

/// What a daemon asks of another.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum PeerDrillRequest {
    /// With `brief`, only what the status may mention, and possibly of a while ago.
    Forecasts {
        brief: bool,
    },
    /// What would stop if this node were drained.
    DrainForecast {
        node: String,
    },
    /// Checks that a drill may begin, and predicts it.
    Plan {
        #[serde(rename = "machine")]
        node: String,
        seconds: u64,
    },
    /// Begins to try these Services.
    Witness {
        id: u64,
        #[serde(rename = "machine")]
        node: NodeId,
        seconds: u64,
        services: Vec<(String, String)>,
    },
    #[serde(rename = "cut")]
    Partition {
        seconds: u64,
    },
    /// Writes the rules that would drop so many of a hundred packets from these members.
    PrepareLinks {
        senders: Vec<NodeId>,
        percent: u8,
        no_detour: bool,
    },
    /// A drill has just begun.
    Announce(CurrentDrill),
    BreakLinks {
        seconds: u64,
    },
    /// What became of the rules of its last drill.
    Rules,
    Seen {
        id: u64,
    },
}

/// What became of the rules of a node's last drill.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum RulesStatus {
    /// This daemon has not seen them to their end.
    #[default]
    Unknown,
    Lasted,
    /// They were gone too soon, as by a reload of the firewall.
    GoneAfter {
        seconds: u64,
    },
}

/// This node's part in drills.
pub(crate) struct DrillService {
    core: CoreHandle,
    network: watch::Receiver<DesiredNetwork>,
    /// Where this daemon listens for peers.
    port: u16,
    forecasts: Arc<ForecastCache>,
    witness: DrillObserver,
    rules: watch::Sender<RulesStatus>,
    /// The last drill that was announced, and when.
    announced: watch::Sender<Option<(Instant, CurrentDrill)>>,
}

impl DrillService {
    pub(crate) fn new(
        core: &CoreHandle,
        images: &Arc<skein_images::ImageService>,
        network: &watch::Receiver<DesiredNetwork>,
        port: u16,
    ) -> Arc<Self> {
        let forecasts = ForecastCache::new(core.clone(), images.clone());
        let port = if port == 0 { skein_network::tunnel::PORT } else { port };
        Arc::new(DrillService {
            core: core.clone(),
            network: network.clone(),
            port,
            forecasts,
            witness: DrillObserver::default(),
            rules: watch::Sender::default(),
            announced: watch::Sender::default(),
        })
    }

    /// The drill that is under way, as far as this node was told.
    pub(crate) fn current(&self) -> Option<CurrentDrill> {
        let (begun, drill) = self.announced.borrow().clone()?;
        let elapsed_ms = u64::try_from(begun.elapsed().as_millis()).ok()?;
        (elapsed_ms < drill.seconds * 1000).then_some(CurrentDrill { elapsed_ms, ..drill })
    }

    /// Answers a peer.
    pub(crate) async fn serve(&self, peer: NodeId, mut stream: PeerStream) {
        let handling = async {
            let request = read(&mut stream, MAX_REQUEST_BYTES, PEER_TIMEOUT).await?;
            let is_observer = query(&self.core, move |node, _| node.store().members().is_observer(&peer)).await?;
            if is_observer
                && !matches!(request, PeerDrillRequest::Forecasts { .. } | PeerDrillRequest::DrainForecast { .. })
            {
                return Err(DrillError::Rejected("an observer leads no drill; run it on a member".to_owned()));
            }
            self.respond(request).await
        };
        let response = Box::pin(handling).await.map_err(|error| error.to_string());
        if let Ok(Err(error)) = timeout(PEER_TIMEOUT, write(&mut stream, json!(response))).await {
            debug!(%peer, %error, "an answer about a drill was not taken");
        }
    }

    async fn respond(&self, request: PeerDrillRequest) -> Result<Value, DrillError> {
        match request {
            PeerDrillRequest::Forecasts { brief: true } => Ok(json!(self.forecasts.brief().await?)),
            PeerDrillRequest::Forecasts { brief: false } => Ok(json!(*self.forecasts.fresh().await?)),
            PeerDrillRequest::DrainForecast { node } => Ok(json!(self.forecasts.drain(node).await?)),
            PeerDrillRequest::Plan { node, seconds } => Ok(json!(self.forecasts.plan(node, checked(seconds)?).await?)),
            PeerDrillRequest::Witness { id, node, seconds, services } => {
                self.witness.begin(&self.core, id, node, checked(seconds)?, services).await.map(|()| Value::Null)
            }
            PeerDrillRequest::Partition { seconds } => {
                self.partition(Duration::from_secs(checked(seconds)?)).await.map(|()| Value::Null)
            }
            PeerDrillRequest::PrepareLinks { senders, percent, no_detour } => {
                self.prepare_links(senders, percent, no_detour).await.map(|()| Value::Null)
            }
            PeerDrillRequest::Announce(drill) => {
                checked(drill.seconds)?;
                self.announced.send_replace(Some((Instant::now(), drill)));
                Ok(Value::Null)
            }
            PeerDrillRequest::BreakLinks { seconds } => {
                tokio::spawn(links::drop_for(Duration::from_secs(checked(seconds)?), self.rules.clone()));
                Ok(Value::Null)
            }
            PeerDrillRequest::Rules => Ok(json!(*self.rules.borrow())),
            PeerDrillRequest::Seen { id } => Ok(json!(self.witness.seen(id)?)),
        }
    }

    async fn partition(&self, length: Duration) -> Result<(), DrillError> {
        let desired = self.network.borrow().clone();
        let lacks = "it has no part of the pod network, whose packet filter a drill needs; see: skein why node/NAME";
        let plan = desired.plan().ok_or_else(|| DrillError::Rejected(lacks.to_owned()))?;
        let is_cut_off = desired.is_cut_off;
        if *is_cut_off.borrow() {
            return Err(DrillError::Rejected("its last drill is not over yet".to_owned()));
        }
        let peers = query(&self.core, |node, _| reported_addresses(node)).await?.into_values().flatten().collect();
        cut::prepare(&ClusterTraffic { port: self.port, peers, outside: plan.outside.clone() }).await?;
        let rules = self.rules.clone();
        tokio::spawn(async move {
            sleep(PARTITION_AFTER).await;
            match cut::begin(length).await {
                Ok(()) => {
                    warn!(seconds = length.as_secs(), "a drill cuts this machine off from its cluster");
                    is_cut_off.send_replace(true);
                }
                Err(error) => warn!(%error, "a drill did not begin"),
            }
            watch_rules(length, cut::is_on, &rules).await;
        });
        Ok(())
    }
}

/// Watches the rules of a drill that has just begun. Returns shortly before their end, or when they are gone.
async fn watch_rules<F: Future<Output = bool>>(
    length: Duration,
    is_on: impl Fn() -> F,
    rules: &watch::Sender<RulesStatus>,
) {
    const STEP: Duration = Duration::from_secs(1);
    rules.send_replace(RulesStatus::Unknown);
    let begun = Instant::now();
    // The kernel's clock began a little sooner.
    let is_early = || begun.elapsed() + 2 * STEP < length;
    while is_early() && is_on().await {
        sleep(STEP).await;
    }
    rules.send_replace(if is_early() {
        RulesStatus::GoneAfter { seconds: begun.elapsed().as_secs() }
    } else {
        RulesStatus::Lasted
    });
}

fn checked(seconds: u64) -> Result<u64, DrillError> {
    if (MIN_SECONDS..=MAX_SECONDS).contains(&seconds) {
        return Ok(seconds);
    }
    Err(DrillError::Rejected(format!("a drill lasts from {MIN_SECONDS} s to {MAX_SECONDS} s, not {seconds} s")))
}

async fn query<T: Send + 'static>(
    core: &CoreHandle,
    reading: impl FnOnce(&mut Node, Now) -> T + Send + 'static,
) -> Result<T, DrillError> {
    core.query(reading).await.map_err(|_| DrillError::Stopped(DaemonStopped))
}

async fn read<T: DeserializeOwned>(stream: &mut PeerStream, max_bytes: u64, within: Duration) -> Result<T, DrillError> {
    let (mut reader, mut line) = (BufReader::new(stream.take(max_bytes)), Vec::new());
    timeout(within, reader.read_until(b'\n', &mut line)).await.map_err(|_| DrillError::Timeout(within))??;
    Ok(serde_json::from_slice(&line)?)
}

async fn write(stream: &mut PeerStream, message: Value) -> io::Result<()> {
    stream.write_all(format!("{message}\n").as_bytes()).await?;
    stream.shutdown().await
}

/// Asks a member, which may be this node.
async fn call<T: DeserializeOwned>(
    inspector: &Inspector,
    peer: NodeId,
    request: PeerDrillRequest,
    within: Duration,
) -> Result<T, DrillError> {
    let exchange = async {
        if peer == inspector.handle.local_id {
            return inspector.drills.respond(request).await;
        }
        let opened = inspector.handle.api.backend.open_peer(peer, StreamKind::Drill.header().into()).await;
        let mut stream = opened.map_err(|error| io::Error::other(error.to_string()))?;
        write(&mut stream, json!(request)).await?;
        read::<Result<Value, String>>(&mut stream, MAX_RESPONSE_BYTES, within).await?.map_err(DrillError::Rejected)
    };
    let response = timeout(within, Box::pin(exchange)).await.map_err(|_| DrillError::Timeout(within))??;
    Ok(serde_json::from_value(response)?)
}

/// Who makes forecasts, and whether it leads: this node does during an election.
async fn forecaster(inspector: &Inspector) -> Result<(NodeId, bool), DrillError> {
    query(&inspector.handle.core, |node, _| {
        let leader = node.leadership().leader;
        (leader.unwrap_or(node.me()), leader.is_some())
    })
    .await
}

/// See [`crate::inputs::InputSource::forecasts`].
pub(crate) async fn forecasts(inspector: &Inspector, brief: bool) -> Result<Vec<LossForecast>, DrillError> {
    let (peer, leads) = forecaster(inspector).await?;
    if brief && !leads {
        return Ok(Vec::new());
    }
    call(inspector, peer, PeerDrillRequest::Forecasts { brief }, if brief { STATUS_TIMEOUT } else { FORECAST_TIMEOUT })
        .await
}

pub(crate) async fn drain_forecast(inspector: &Inspector, node: String) -> Result<LossForecast, DrillError> {
    let (peer, _) = forecaster(inspector).await?;
    call(inspector, peer, PeerDrillRequest::DrainForecast { node }, FORECAST_TIMEOUT).await
}

/// Answers a client's [`wire::DrillRequest`].
pub(crate) async fn serve(inspector: &Inspector, request: &BufferedRequest) -> Result<Value, Status> {
    Ok(lead(inspector, request).await.map_err(|error| AdminError(error.to_string()))?)
}

async fn lead(inspector: &Inspector, request: &BufferedRequest) -> Result<Value, DrillError> {
    let members: BTreeMap<String, NodeId> = query(&inspector.handle.core, |node, _| {
        let active = node.store().members().active().iter();
        active.map(|id| (node.projection().node_name(id).to_string(), *id)).collect()
    })
    .await?;
    let drill = match serde_json::from_slice(&request.body)? {
        wire::DrillRequest::Begin { node: node_name, seconds } => {
            let line = format!("began a drill that disconnects {node_name} for {seconds} s");
            let drill = begin(inspector, &members, node_name, checked(seconds)?).await?;
            announce(inspector, &drill).await?;
            ActionRecorder::for_request(&inspector.handle.api, request).record(&line).await;
            drill
        }
        wire::DrillRequest::BreakLinks { links, seconds } => {
            let drill = links::begin(inspector, &members, links, checked(seconds)?).await?;
            announce(inspector, &drill).await?;
            drill
        }
        wire::DrillRequest::Report(drill) => report(inspector, &members, *drill).await?,
    };
    Ok(json!(drill))
}

/// Rule 6. A node that misses the announcement only cannot tell its clients.
async fn announce(inspector: &Inspector, drill: &Drill) -> Result<(), DrillError> {
    let alive = query(&inspector.handle.core, |node, _| node.alive().clone()).await?;
    let (node_name, links) = (drill.forecast.lost.clone(), drill.links.clone());
    let request =
        PeerDrillRequest::Announce(CurrentDrill { node: node_name, links, seconds: drill.seconds, elapsed_ms: 0 });
    let mut calls = Vec::new();
    for peer in alive {
        calls.push(call::<()>(inspector, peer, request.clone(), PARTITION_AFTER));
    }
    for error in join_all(calls).await.into_iter().filter_map(Result::err) {
        debug!(%error, "a node has not confirmed the announcement of a drill");
    }
    Ok(())
}

async fn begin(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    name: String,
    seconds: u64,
) -> Result<Drill, DrillError> {
    let node = member(members, &name)?;
    let mut drill = prepare(inspector, members, &name, seconds).await?;
    match call::<()>(inspector, node, PeerDrillRequest::Partition { seconds }, PEER_TIMEOUT).await {
        Ok(()) => {}
        Err(DrillError::Timeout(_)) => drill.warnings.push(format!("{name} has not confirmed that it is disconnected")),
        Err(error) => return Err(DrillError::Rejected(format!("{name} cannot be disconnected: {error}"))),
    }
    Ok(drill)
}

fn member(members: &BTreeMap<String, NodeId>, name: &str) -> Result<NodeId, DrillError> {
    let unknown = || DrillError::Rejected(format!("there is no machine \"{name}\"; list them with: skein peers"));
    members.get(name).copied().ok_or_else(unknown)
}

/// Has the leader allow a drill of a machine, and the others begin to watch it.
async fn prepare(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    name: &str,
    seconds: u64,
) -> Result<Drill, DrillError> {
    let node = member(members, name)?;
    let plan = PeerDrillRequest::Plan { node: name.to_owned(), seconds };
    let drill: Drill = call(inspector, forecaster(inspector).await?.0, plan, FORECAST_TIMEOUT).await?;
    let services = drill.services.iter().map(|service| (service.namespace.clone(), service.name.clone())).collect();
    let request = PeerDrillRequest::Witness { id: drill.id, node, seconds, services };
    for (witness, begun) in call_witnesses::<()>(inspector, members, &drill.witnesses, &request).await {
        begun.map_err(|error| DrillError::Rejected(format!("{witness} cannot watch the drill: {error}")))?;
    }
    Ok(drill)
}

async fn report(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    mut drill: Drill,
) -> Result<Drill, DrillError> {
    let responses = call_witnesses::<DrillObservations>(
        inspector,
        members,
        &drill.witnesses,
        &PeerDrillRequest::Seen { id: drill.id },
    )
    .await;
    for (witness, seen) in responses {
        let seen = match seen {
            Ok(seen) => seen,
            Err(error) => {
                drill.warnings.push(format!("what {witness} saw is missing: {error}"));
                continue;
            }
        };
        if !seen.has_missed_node && drill.links.is_none() {
            drill.warnings.push(format!("{witness} never lost contact with {}", drill.forecast.lost));
        }
        for (service, seconds) in drill.services.iter_mut().zip(seen.seconds_without_response) {
            service.seconds_without_response = service.seconds_without_response.max(seconds);
        }
    }
    check_rules(inspector, members, &mut drill).await;
    Ok(drill)
}

/// Notes the machines that may not have dropped packets for the whole drill.
async fn check_rules(inspector: &Inspector, members: &BTreeMap<String, NodeId>, drill: &mut Drill) {
    let droppers = match &drill.links {
        None => vec![drill.forecast.lost.clone()],
        Some(links) if links.one_way => links.nodes.clone(),
        Some(links) => [&links.nodes[..], &links.from].concat(),
    };
    // The names come from the client.
    let droppers: Vec<String> = members.keys().filter(|name| droppers.contains(name)).cloned().collect();
    for (node, response) in call_all::<RulesStatus>(inspector, members, &droppers, &PeerDrillRequest::Rules).await {
        let reason = match response {
            Ok(RulesStatus::Lasted) => continue,
            Ok(RulesStatus::GoneAfter { seconds }) => {
                drill.ended_early.insert(node, seconds);
                continue;
            }
            Ok(RulesStatus::Unknown) => "its daemon has not watched them throughout".to_owned(),
            Err(error) => error.to_string(),
        };
        drill.warnings.push(format!("the rules on {node} may have been gone too soon: {reason}"));
    }
}

async fn call_witnesses<T: DeserializeOwned>(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    witnesses: &[String],
    request: &PeerDrillRequest,
) -> Vec<(String, Result<T, DrillError>)> {
    call_all(inspector, members, &witnesses[..witnesses.len().min(MAX_WITNESSES)], request).await
}

async fn call_all<T: DeserializeOwned>(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    nodes: &[String],
    request: &PeerDrillRequest,
) -> Vec<(String, Result<T, DrillError>)> {
    let mut calls = Vec::new();
    for name in nodes {
        calls.push(async move {
            let response = match members.get(name) {
                Some(id) => call(inspector, *id, request.clone(), PEER_TIMEOUT).await,
                None => Err(DrillError::Rejected("it is no member".to_owned())),
            };
            (name.clone(), response)
        });
    }
    join_all(calls).await
}
