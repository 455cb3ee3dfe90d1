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
mod witness;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_api::backend::{AdminError, PeerStream, Stopped};
use skein_api::state::Call;
use skein_api::stream_kind::StreamKind;
use skein_core::node::Node;
use skein_gossip::{NodeId, Now};
use skein_handle::actions::Recorder;
use skein_handle::core_handle::CoreHandle;
use skein_handle::members::reported_addresses;
use skein_handle::network::DesiredNetwork;
use skein_kube::status::Status;
use skein_network::CommandError;
use skein_network::drill::{self as cut, Traffic};
use skein_status::drill::{self as wire, Current, Drill, Forecast, MAX_SECONDS, MIN_SECONDS};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use self::forecast::Forecasts;
use self::witness::{Seen, Witness};
use crate::Inspector;

/// The longest request and answer, in bytes. A longer one is cut off, and so unreadable.
const MAX_REQUEST_BYTES: u64 = 1 << 20;
const MAX_ANSWER_BYTES: u64 = 32 << 20;
/// How long a peer may take for a request that needs no forecast, for one that does, and for the status.
const PEER_TIMEOUT: Duration = Duration::from_secs(8);
const FORECAST_TIMEOUT: Duration = Duration::from_secs(40);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long after its answer a machine begins to drop packets.
const CUT_AFTER: Duration = Duration::from_millis(500);
/// The most machines that try the Services.
const MAX_WITNESSES: usize = 8;

/// Why a drill or a forecast fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Stopped(#[from] Stopped),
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
    Refused(String),
}

/// What a daemon asks of another.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    /// With `brief`, only what the status may mention, and possibly of a while ago.
    Forecasts {
        brief: bool,
    },
    /// Checks that a drill may begin, and predicts it.
    Plan {
        machine: String,
        seconds: u64,
    },
    /// Begins to try these Services.
    Witness {
        id: u64,
        machine: NodeId,
        seconds: u64,
        services: Vec<(String, String)>,
    },
    Cut {
        seconds: u64,
    },
    /// Writes the rules that would drop so many of a hundred packets from these members.
    PrepareLinks {
        senders: Vec<NodeId>,
        percent: u8,
        no_detour: bool,
    },
    /// A drill has just begun.
    Announce(Current),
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
enum Rules {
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
pub(crate) struct Drills {
    core: CoreHandle,
    network: watch::Receiver<DesiredNetwork>,
    /// Where this daemon listens for peers.
    port: u16,
    forecasts: Arc<Forecasts>,
    witness: Witness,
    rules: watch::Sender<Rules>,
    /// The last drill that was announced, and when.
    announced: watch::Sender<Option<(Instant, Current)>>,
}

impl Drills {
    pub(crate) fn new(
        core: &CoreHandle,
        images: &Arc<skein_images::Images>,
        network: &watch::Receiver<DesiredNetwork>,
        port: u16,
    ) -> Arc<Self> {
        let forecasts = Forecasts::new(core.clone(), images.clone());
        let port = if port == 0 { skein_network::tunnel::PORT } else { port };
        Arc::new(Drills {
            core: core.clone(),
            network: network.clone(),
            port,
            forecasts,
            witness: Witness::default(),
            rules: watch::Sender::default(),
            announced: watch::Sender::default(),
        })
    }

    /// The drill that is under way, as far as this node was told.
    pub(crate) fn current(&self) -> Option<Current> {
        let (begun, drill) = self.announced.borrow().clone()?;
        let elapsed_ms = u64::try_from(begun.elapsed().as_millis()).ok()?;
        (elapsed_ms < drill.seconds * 1000).then_some(Current { elapsed_ms, ..drill })
    }

    /// Answers a peer.
    pub(crate) async fn serve(&self, peer: NodeId, mut stream: PeerStream) {
        let answered = async {
            let request = read(&mut stream, MAX_REQUEST_BYTES, PEER_TIMEOUT).await?;
            let is_observer = query(&self.core, move |node, _| node.store().members().is_observer(&peer)).await?;
            if is_observer && !matches!(request, Request::Forecasts { .. }) {
                return Err(Error::Refused("an observer leads no drill; run it on a member".to_owned()));
            }
            self.answer(request).await
        };
        let answer = Box::pin(answered).await.map_err(|error| error.to_string());
        if let Ok(Err(error)) = timeout(PEER_TIMEOUT, write(&mut stream, json!(answer))).await {
            debug!(%peer, %error, "an answer about a drill was not taken");
        }
    }

    async fn answer(&self, request: Request) -> Result<Value, Error> {
        match request {
            Request::Forecasts { brief: true } => Ok(json!(self.forecasts.brief().await?)),
            Request::Forecasts { brief: false } => Ok(json!(*self.forecasts.fresh().await?)),
            Request::Plan { machine, seconds } => Ok(json!(self.forecasts.plan(machine, checked(seconds)?).await?)),
            Request::Witness { id, machine, seconds, services } => {
                self.witness.begin(&self.core, id, machine, checked(seconds)?, services).await.map(|()| Value::Null)
            }
            Request::Cut { seconds } => self.cut(Duration::from_secs(checked(seconds)?)).await.map(|()| Value::Null),
            Request::PrepareLinks { senders, percent, no_detour } => {
                self.prepare_links(senders, percent, no_detour).await.map(|()| Value::Null)
            }
            Request::Announce(drill) => {
                checked(drill.seconds)?;
                self.announced.send_replace(Some((Instant::now(), drill)));
                Ok(Value::Null)
            }
            Request::BreakLinks { seconds } => {
                tokio::spawn(links::drop_for(Duration::from_secs(checked(seconds)?), self.rules.clone()));
                Ok(Value::Null)
            }
            Request::Rules => Ok(json!(*self.rules.borrow())),
            Request::Seen { id } => Ok(json!(self.witness.seen(id)?)),
        }
    }

    async fn cut(&self, length: Duration) -> Result<(), Error> {
        let wanted = self.network.borrow().clone();
        let lacks = "it has no part of the pod network, whose packet filter a drill needs; see: skein why node/NAME";
        let plan = wanted.plan().ok_or_else(|| Error::Refused(lacks.to_owned()))?;
        let is_cut_off = wanted.is_cut_off;
        if *is_cut_off.borrow() {
            return Err(Error::Refused("its last drill is not over yet".to_owned()));
        }
        let peers = query(&self.core, |node, _| reported_addresses(node)).await?.into_values().flatten().collect();
        cut::prepare(&Traffic { port: self.port, peers, outside: plan.outside.clone() }).await?;
        let rules = self.rules.clone();
        tokio::spawn(async move {
            sleep(CUT_AFTER).await;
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
async fn watch_rules<F: Future<Output = bool>>(length: Duration, is_on: impl Fn() -> F, rules: &watch::Sender<Rules>) {
    const STEP: Duration = Duration::from_secs(1);
    rules.send_replace(Rules::Unknown);
    let begun = Instant::now();
    // The kernel's clock began a little sooner.
    let is_early = || begun.elapsed() + 2 * STEP < length;
    while is_early() && is_on().await {
        sleep(STEP).await;
    }
    rules.send_replace(if is_early() {
        Rules::GoneAfter { seconds: begun.elapsed().as_secs() }
    } else {
        Rules::Lasted
    });
}

fn checked(seconds: u64) -> Result<u64, Error> {
    if (MIN_SECONDS..=MAX_SECONDS).contains(&seconds) {
        return Ok(seconds);
    }
    Err(Error::Refused(format!("a drill lasts from {MIN_SECONDS} s to {MAX_SECONDS} s, not {seconds} s")))
}

async fn query<T: Send + 'static>(
    core: &CoreHandle,
    reading: impl FnOnce(&mut Node, Now) -> T + Send + 'static,
) -> Result<T, Error> {
    core.query(reading).await.map_err(|_| Error::Stopped(Stopped))
}

async fn read<T: DeserializeOwned>(stream: &mut PeerStream, max_bytes: u64, within: Duration) -> Result<T, Error> {
    let (mut reader, mut line) = (BufReader::new(stream.take(max_bytes)), Vec::new());
    timeout(within, reader.read_until(b'\n', &mut line)).await.map_err(|_| Error::Timeout(within))??;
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
    request: Request,
    within: Duration,
) -> Result<T, Error> {
    let exchange = async {
        if peer == inspector.handle.me {
            return inspector.drills.answer(request).await;
        }
        let opened = inspector.handle.api.backend.open_peer(peer, StreamKind::Drill.header().into()).await;
        let mut stream = opened.map_err(|error| io::Error::other(error.to_string()))?;
        write(&mut stream, json!(request)).await?;
        read::<Result<Value, String>>(&mut stream, MAX_ANSWER_BYTES, within).await?.map_err(Error::Refused)
    };
    let answer = timeout(within, Box::pin(exchange)).await.map_err(|_| Error::Timeout(within))??;
    Ok(serde_json::from_value(answer)?)
}

/// Who makes forecasts, and whether it leads: this node does during an election.
async fn forecaster(inspector: &Inspector) -> Result<(NodeId, bool), Error> {
    query(&inspector.handle.core, |node, _| {
        let leader = node.leadership().leader;
        (leader.unwrap_or(node.me()), leader.is_some())
    })
    .await
}

/// See [`crate::inputs::InputSource::forecasts`].
pub(crate) async fn forecasts(inspector: &Inspector, brief: bool) -> Result<Vec<Forecast>, Error> {
    let (peer, leads) = forecaster(inspector).await?;
    if brief && !leads {
        return Ok(Vec::new());
    }
    call(inspector, peer, Request::Forecasts { brief }, if brief { STATUS_TIMEOUT } else { FORECAST_TIMEOUT }).await
}

/// Answers a client's [`wire::Request`].
pub(crate) async fn serve(inspector: &Inspector, request: &Call) -> Result<Value, Status> {
    Ok(lead(inspector, request).await.map_err(|error| AdminError(error.to_string()))?)
}

async fn lead(inspector: &Inspector, request: &Call) -> Result<Value, Error> {
    let members: BTreeMap<String, NodeId> = query(&inspector.handle.core, |node, _| {
        let active = node.store().members().active().iter();
        active.map(|id| (node.projection().node_name(id).to_string(), *id)).collect()
    })
    .await?;
    let drill = match serde_json::from_slice(&request.body)? {
        wire::Request::Begin { machine, seconds } => {
            let line = format!("began a drill that disconnects {machine} for {seconds} s");
            let drill = begin(inspector, &members, machine, checked(seconds)?).await?;
            announce(inspector, &drill).await?;
            Recorder::of(&inspector.handle.api, request).record(&line).await;
            drill
        }
        wire::Request::BreakLinks { links, seconds } => {
            let drill = links::begin(inspector, &members, links, checked(seconds)?).await?;
            announce(inspector, &drill).await?;
            drill
        }
        wire::Request::Report(drill) => report(inspector, &members, *drill).await?,
    };
    Ok(json!(drill))
}

/// Rule 6. A node that misses the announcement only cannot tell its clients.
async fn announce(inspector: &Inspector, drill: &Drill) -> Result<(), Error> {
    let alive = query(&inspector.handle.core, |node, _| node.alive().clone()).await?;
    let (machine, links) = (drill.forecast.lost.clone(), drill.links.clone());
    let request = Request::Announce(Current { machine, links, seconds: drill.seconds, elapsed_ms: 0 });
    let mut calls = Vec::new();
    for peer in alive {
        calls.push(call::<()>(inspector, peer, request.clone(), CUT_AFTER));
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
) -> Result<Drill, Error> {
    let machine = member(members, &name)?;
    let mut drill = prepare(inspector, members, &name, seconds).await?;
    match call::<()>(inspector, machine, Request::Cut { seconds }, PEER_TIMEOUT).await {
        Ok(()) => {}
        Err(Error::Timeout(_)) => drill.warnings.push(format!("{name} has not confirmed that it is disconnected")),
        Err(error) => return Err(Error::Refused(format!("{name} cannot be disconnected: {error}"))),
    }
    Ok(drill)
}

fn member(members: &BTreeMap<String, NodeId>, name: &str) -> Result<NodeId, Error> {
    let unknown = || Error::Refused(format!("there is no machine \"{name}\"; list them with: skein peers"));
    members.get(name).copied().ok_or_else(unknown)
}

/// Has the leader allow a drill of a machine, and the others begin to watch it.
async fn prepare(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    name: &str,
    seconds: u64,
) -> Result<Drill, Error> {
    let machine = member(members, name)?;
    let plan = Request::Plan { machine: name.to_owned(), seconds };
    let drill: Drill = call(inspector, forecaster(inspector).await?.0, plan, FORECAST_TIMEOUT).await?;
    let services = drill.services.iter().map(|service| (service.namespace.clone(), service.name.clone())).collect();
    let request = Request::Witness { id: drill.id, machine, seconds, services };
    for (witness, begun) in call_witnesses::<()>(inspector, members, &drill.witnesses, &request).await {
        begun.map_err(|error| Error::Refused(format!("{witness} cannot watch the drill: {error}")))?;
    }
    Ok(drill)
}

async fn report(inspector: &Inspector, members: &BTreeMap<String, NodeId>, mut drill: Drill) -> Result<Drill, Error> {
    let answers = call_witnesses::<Seen>(inspector, members, &drill.witnesses, &Request::Seen { id: drill.id }).await;
    for (witness, seen) in answers {
        let seen = match seen {
            Ok(seen) => seen,
            Err(error) => {
                drill.warnings.push(format!("what {witness} saw is missing: {error}"));
                continue;
            }
        };
        if !seen.has_missed_machine && drill.links.is_none() {
            drill.warnings.push(format!("{witness} never lost contact with {}", drill.forecast.lost));
        }
        for (service, seconds) in drill.services.iter_mut().zip(seen.seconds_without_answer) {
            service.seconds_without_answer = service.seconds_without_answer.max(seconds);
        }
    }
    check_rules(inspector, members, &mut drill).await;
    Ok(drill)
}

/// Notes the machines that may not have dropped packets for the whole drill.
async fn check_rules(inspector: &Inspector, members: &BTreeMap<String, NodeId>, drill: &mut Drill) {
    let droppers = match &drill.links {
        None => vec![drill.forecast.lost.clone()],
        Some(links) if links.one_way => links.machines.clone(),
        Some(links) => [&links.machines[..], &links.from].concat(),
    };
    // The names come from the client.
    let droppers: Vec<String> = members.keys().filter(|name| droppers.contains(name)).cloned().collect();
    for (machine, answer) in call_all::<Rules>(inspector, members, &droppers, &Request::Rules).await {
        let why = match answer {
            Ok(Rules::Lasted) => continue,
            Ok(Rules::GoneAfter { seconds }) => {
                drill.ended_early.insert(machine, seconds);
                continue;
            }
            Ok(Rules::Unknown) => "its daemon has not watched them throughout".to_owned(),
            Err(error) => error.to_string(),
        };
        drill.warnings.push(format!("the rules on {machine} may have been gone too soon: {why}"));
    }
}

async fn call_witnesses<T: DeserializeOwned>(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    witnesses: &[String],
    request: &Request,
) -> Vec<(String, Result<T, Error>)> {
    call_all(inspector, members, &witnesses[..witnesses.len().min(MAX_WITNESSES)], request).await
}

async fn call_all<T: DeserializeOwned>(
    inspector: &Inspector,
    members: &BTreeMap<String, NodeId>,
    machines: &[String],
    request: &Request,
) -> Vec<(String, Result<T, Error>)> {
    let mut calls = Vec::new();
    for name in machines {
        calls.push(async move {
            let answer = match members.get(name) {
                Some(id) => call(inspector, *id, request.clone(), PEER_TIMEOUT).await,
                None => Err(Error::Refused("it is no member".to_owned())),
            };
            (name.clone(), answer)
        });
    }
    join_all(calls).await
}
