//! Makes forecasts. The core only hands out its view, which shares what is large; the scheduler runs on another thread.
//!
//! `skein drill -o json` prints the response of `GET /skein/v1/drill`. Users see only objects that they may list, and
//! at most 64 entries per loss. With a witness, each node is also simulated as lost together with the witness
//! (`andWitness`).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use skein_api::state::now_ms;
use skein_control::controllers::drill::{self as control, LossImpact, StopCause};
use skein_control::view::ClusterView;
use skein_core::node::Node;
use skein_handle::core_handle::CoreHandle;
use skein_handle::members::status_of;
use skein_images::ImageService;
use skein_model::objects::DAEMON_SET_KIND;
use skein_model::votes::VoterView;
use skein_model::witness::WitnessReachability;
use skein_primitives::NodeId;
use skein_status::drill::{Drill, DrillService, LocalData, LossForecast, LossScope, PredictedStop, ServicePrediction};
use skein_status::votes::SET_WITNESS;
use skein_values::compose::PROJECT_LABEL;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::observer::MAX_SERVICES;
use super::{DrillError, MAX_WITNESSES, query};

/// The most stops in one forecast; further ones are counted.
const MAX_STOPS: usize = 64;
/// The most namespaces whose first stop is offered to the status.
const MAX_NAMESPACES: usize = 256;
/// Forecasts that take longer than this are not made for every status. They are made again after [`REST_FACTOR`] times as long as they
/// took, and not shown once they are older than that and [`MAX_AGE`].
const QUICK: Duration = Duration::from_millis(50);
const REST_FACTOR: u32 = 20;
const MAX_AGE: Duration = Duration::from_secs(300);

pub(super) struct ForecastCache {
    core: CoreHandle,
    images: Arc<ImageService>,
    /// Held while forecasts are made.
    turn: Arc<Mutex<()>>,
    last: watch::Sender<Option<CachedForecast>>,
}

#[derive(Clone)]
struct CachedForecast {
    begun: Instant,
    took: Duration,
    all: Arc<Vec<LossForecast>>,
}

impl ForecastCache {
    pub(super) fn new(core: CoreHandle, images: Arc<ImageService>) -> Arc<Self> {
        Arc::new(ForecastCache { core, images, turn: Arc::default(), last: watch::Sender::new(None) })
    }

    async fn copy(&self) -> Result<(control::LossSimulator, VoterView), DrillError> {
        let images = self.images.holders_of_own().await;
        let (view, voters, votes, strict) = query(&self.core, |node, now| {
            (node.view(now), node.voter_weights(), node.votes(), node.strict_workloads())
        })
        .await?;
        let is_silent = |id: &NodeId| {
            votes.reports.get(id).is_some_and(|report| matches!(report.witness, WitnessReachability::Silent(_)))
        };
        let claimants = votes.claimants.iter().copied().filter(|id| !is_silent(id)).collect();
        let drill =
            move || control::LossSimulator::new(view, voters, images).with_strict(strict).with_claimants(claimants);
        Ok((blocking(drill).await?, votes))
    }

    /// For each machine and each site, as of now. Requests that wait together share one answer.
    pub(super) async fn fresh(self: &Arc<Self>) -> Result<Arc<Vec<LossForecast>>, DrillError> {
        let requested_at = Instant::now();
        let turn = self.turn.clone().lock_owned().await;
        let last = self.last.borrow().clone();
        if let Some(last) = last.filter(|last| last.begun >= requested_at) {
            return Ok(last.all);
        }
        let this = self.clone();
        // Spawned, so that the work is kept if its client gives up.
        let handle = tokio::spawn(async move {
            let (_turn, begun) = (turn, Instant::now());
            let (drill, votes) = this.copy().await?;
            let all = Arc::new(blocking(move || with_votes(drill, &votes)).await?);
            this.last.send_replace(Some(CachedForecast { begun, took: begun.elapsed(), all: all.clone() }));
            Ok::<_, DrillError>(all)
        });
        handle.await.map_err(io::Error::other)?
    }

    /// The first notable stop of each namespace. A large cluster returns forecasts from a while ago, or none at first.
    pub(super) async fn brief(self: &Arc<Self>) -> Result<Vec<LossForecast>, DrillError> {
        let last = self.last.borrow().clone();
        let Some(slow) = last.filter(|last| last.took > QUICK) else { return Ok(firsts(&self.fresh().await?)) };
        let (age, rest) = (slow.begun.elapsed(), slow.took * REST_FACTOR);
        if age > rest && self.turn.try_lock().is_ok() {
            let this = self.clone();
            // It fails only if the daemon stops.
            tokio::spawn(async move { drop(this.fresh().await) });
        }
        Ok(if age > rest + MAX_AGE { Vec::new() } else { firsts(&slow.all) })
    }

    pub(super) async fn drain(&self, node_name: String) -> Result<LossForecast, DrillError> {
        let (simulator, _) = self.copy().await?;
        blocking(move || predict_drain(simulator, &node_name)).await?.map_err(DrillError::Rejected)
    }

    /// A drill that has not begun.
    pub(super) async fn plan(&self, node_name: String, seconds: u64) -> Result<Drill, DrillError> {
        let (drill, _) = self.copy().await?;
        let (forecast, loss, others) =
            blocking(move || predict(&drill, &node_name)).await?.map_err(DrillError::Rejected)?;
        let lost = forecast.lost.clone();
        let (witnesses, mut services) =
            query(&self.core, move |node, _| (witnesses(node, &others), services(node, &lost, &loss))).await?;
        if witnesses.is_empty() {
            let reason = "no other machine has a part of the pod network, so none could watch the drill";
            return Err(DrillError::Rejected(reason.to_owned()));
        }
        services.sort_by_key(|service| Reverse(service.predicted as u8));
        let left_out = services.len().saturating_sub(MAX_SERVICES);
        services.truncate(MAX_SERVICES);
        let warnings = Vec::from_iter((left_out > 0).then(|| format!("{left_out} further Services are not tried")));
        Ok(Drill {
            id: now_ms(),
            seconds,
            links: None,
            ended_early: std::collections::BTreeMap::new(),
            forecast,
            witnesses,
            services,
            warnings,
        })
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, DrillError> {
    Ok(spawn_blocking(work).await.map_err(io::Error::other)?)
}

/// All forecasts, with advice that fits two machines. Of a pair, each machine is also lost together with the witness.
fn with_votes(drill: control::LossSimulator, votes: &VoterView) -> Vec<LossForecast> {
    let advice = advice_for_two(votes);
    let mut all = forecast_all(&drill, advice.as_deref());
    if votes.claimants.len() == 2 {
        let mut with_witness = forecast_all(&drill.with_claimants(BTreeSet::new()), advice.as_deref());
        with_witness.retain(|forecast| forecast.scope == LossScope::Node && !forecast.majority_remains);
        let renamed = |forecast: LossForecast| LossForecast {
            lost: format!("{} and the witness", forecast.lost),
            and_witness: true,
            ..forecast
        };
        all.extend(with_witness.into_iter().map(renamed));
    }
    all
}

/// What keeps the majority of two voters.
fn advice_for_two(votes: &VoterView) -> Option<String> {
    (votes.weights.len() == 2).then(|| match (votes.has_witness, votes.claimants.len()) {
        (false, _) => format!("Add a third machine, or a witness: {SET_WITNESS}"),
        (true, 2) => "Let the witness share no power supply and no disk with either machine.".to_owned(),
        (true, _) => "Bring the witness back into force. See: sudo skein witness".to_owned(),
    })
}

/// The machines that could vote and are unreachable, by name.
fn absent_nodes(view: &ClusterView) -> BTreeSet<&str> {
    let absent = view.nodes.values().filter(|node| node.lost && !node.observes && !node.topology.roams);
    absent.map(|node| &*node.name).collect()
}

/// While machines are absent, their return comes before any new machine.
fn advice_for_absent(absent: &BTreeSet<&str>) -> Option<String> {
    (!absent.is_empty()).then(|| format!("Bring {} back.", Vec::from_iter(absent.iter().copied()).join(" and ")))
}

/// The machines by name, then the sites. `for_majority` replaces the advice for what would lack one.
fn forecast_all(drill: &control::LossSimulator, for_majority: Option<&str>) -> Vec<LossForecast> {
    let mut machines: Vec<_> = drill.view().nodes.values().filter(|node| !node.lost).collect();
    machines.sort_by_key(|node| node.name.clone());
    let machines = machines.into_iter().map(|node| (LossScope::Node, &*node.name, BTreeSet::from([node.id])));
    let sites = drill.sites().into_iter().map(|(name, nodes)| (LossScope::Site, name, nodes));
    machines
        .chain(sites)
        .map(|(scope, name, lost)| forecast(drill, (scope, name), &lost, &drill.without(&lost), for_majority))
        .collect()
}

fn forecast(
    drill: &control::LossSimulator,
    (scope, name): (LossScope, &str),
    lost: &BTreeSet<NodeId>,
    loss: &LossImpact,
    for_majority: Option<&str>,
) -> LossForecast {
    let mut nodes: Vec<String> = lost.iter().map(|node| drill.view().node_name(node)).collect();
    nodes.sort_unstable();
    LossForecast {
        lost: name.to_owned(),
        scope,
        nodes,
        and_witness: false,
        majority_remains: loss.majority_remains,
        moves: loss.moves,
        stops: loss.stops.iter().take(MAX_STOPS).map(|stop| in_words(drill.view(), stop, for_majority)).collect(),
        more: loss.stops.len().saturating_sub(MAX_STOPS),
        moves_in: loss.moves_in.clone(),
        more_in: loss.stops.iter().skip(MAX_STOPS).filter_map(|stop| stop.key.namespace()).map(str::to_owned).collect(),
    }
}

/// What a command could move of the data that stops something.
fn local_data(view: &ClusterView, stop: &control::StoppedWorkload) -> LocalData {
    let workload = view.workload(&stop.key);
    let sets = workload.into_iter().flat_map(|workload| &workload.sets).filter(|set| !set.slots.is_empty());
    let templates = Vec::from_iter(sets.map(|set| &set.spec.template));
    let has_project_path =
        templates.iter().any(|template| template.needs.keeps_data && template.labels.contains_key(PROJECT_LABEL));
    let namespace = stop.key.namespace().unwrap_or_default();
    let mut claims = Vec::new();
    for claim in view.volume_claims.values().filter(|claim| claim.key.namespace() == Some(namespace)) {
        let name = claim.key.name();
        let is_meant = claim.key == stop.key
            || templates
                .iter()
                .any(|template| template.needs.volume_claims.iter().any(|claim_name| claim_name == name));
        // A PersistentVolume that somebody wrote cannot be converted.
        if is_meant && !claim.claim.is_replicated && claim.claim.volume.is_none() {
            claims.push(format!("{namespace}/{name}"));
        }
    }
    LocalData { claims, has_project_path }
}

fn in_words(view: &ClusterView, stop: &control::StoppedWorkload, for_majority: Option<&str>) -> PredictedStop {
    let local = if matches!(stop.cause, StopCause::LocalData) { local_data(view, stop) } else { LocalData::default() };
    let (command, needs_administrator) = match &stop.cause {
        StopCause::LocalData => (local.advice(), local.has_project_path),
        StopCause::NoMajority | StopCause::Strict => {
            (advice_for_absent(&absent_nodes(view)).or(for_majority.map(str::to_owned)), true)
        }
        StopCause::Cordoned(names) => (Some(format!("To use it again: kubectl uncordon {}", names.join(" "))), true),
        _ => (None, false),
    };
    let (kind, namespace, name) = (stop.key.kind().as_str(), stop.key.namespace().unwrap_or_default(), stop.key.name());
    let whole = format!("{} {namespace}/{name}", kind.split_once('.').map_or(kind, |(short, _)| short));
    let (pods, remaining) = (stop.pods, stop.remaining);
    PredictedStop {
        what: if remaining == 0 { whole } else { format!("{pods} of {} pods of {whole}", pods + remaining) },
        reason: stop.cause.reason(),
        advice: command.unwrap_or_else(|| stop.cause.advice().to_owned()),
        kind: kind.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        remaining,
        is_transient: stop.cause.is_transient(),
        local_claims: local.claims,
        needs_administrator,
    }
}

/// Enough for the status of any user, since rights go by namespace.
fn firsts(all: &[LossForecast]) -> Vec<LossForecast> {
    let (mut namespaces, mut firsts) = (BTreeSet::new(), Vec::new());
    for forecast in all.iter().filter(|forecast| !forecast.and_witness) {
        let notable = forecast.stops.iter().filter(|stop| stop.is_notable());
        let is_first =
            |stop: &&PredictedStop| namespaces.len() < MAX_NAMESPACES && namespaces.insert(stop.namespace.clone());
        let stops: Vec<PredictedStop> = notable.filter(is_first).cloned().collect();
        if !stops.is_empty() {
            firsts.push(LossForecast { stops, ..forecast.clone() });
        }
    }
    firsts
}

/// What the loss of one machine would do, and the other machines that run pods; or why it may not be cut off.
fn predict(drill: &control::LossSimulator, node_name: &str) -> Result<(LossForecast, LossImpact, Vec<NodeId>), String> {
    let view = drill.view();
    if let Some(obstacle) = drill.obstacle() {
        return Err(format!("no drill now: {obstacle}"));
    }
    let node_view = view.nodes.values().find(|node| *node.name == *node_name && !node.lost);
    let lost = BTreeSet::from([node_view.ok_or_else(|| format!("{node_name} is away already"))?.id]);
    let others = view.nodes.values().filter(|node| !node.lost && !node.observes && !lost.contains(&node.id));
    let loss = drill.without(&lost);
    Ok((forecast(drill, (LossScope::Node, node_name), &lost, &loss, None), loss, others.map(|node| node.id).collect()))
}

/// A drain is the loss of a node's pods, while the node still votes and hands over its volumes and images.
fn predict_drain(simulator: control::LossSimulator, node_name: &str) -> Result<LossForecast, String> {
    let nodes = || simulator.view().nodes.values();
    let drained = nodes().find(|node| *node.name == *node_name);
    let drained = drained.ok_or_else(|| format!("there is no machine {node_name}"))?.id;
    let others = BTreeSet::from_iter(nodes().filter(|node| node.id != drained && !node.lost).map(|node| node.id));
    let is_last = !nodes().any(|node| others.contains(&node.id) && !node.observes && !node.unschedulable);
    // A claimant has the majority by itself.
    let (simulator, lost) = (simulator.with_claimants(others).with_eviction(), BTreeSet::from([drained]));
    let mut loss = simulator.without(&lost);
    // A volume has no pods, and a DaemonSet is listed only for what it depends on or for a lack of majority.
    loss.stops.retain(|stop| stop.pods > 0 && stop.key.kind().as_str() != DAEMON_SET_KIND);
    for stop in loss.stops.iter_mut().filter(|stop| is_last && !is_caused_by_drain(&stop.cause)) {
        stop.cause = StopCause::Pinned;
    }
    let stopped = loss.stops.iter().filter(|stop| is_caused_by_drain(&stop.cause));
    let stopped = Vec::from_iter(stopped.map(|stop| stop.key.clone()));
    loss.stops.retain(|stop| match &stop.cause {
        StopCause::Dependency { name, .. } => {
            stopped.iter().any(|key| key.namespace() == stop.key.namespace() && key.name() == name)
        }
        cause => is_caused_by_drain(cause),
    });
    Ok(forecast(&simulator, (LossScope::Node, node_name), &lost, &loss, None))
}

/// Whether an evicted pod would stay away for this cause. The other causes arise only while a node is unreachable.
fn is_caused_by_drain(cause: &StopCause) -> bool {
    matches!(
        cause,
        StopCause::LocalData
            | StopCause::Pinned
            | StopCause::Device(_)
            | StopCause::NoCapacity(_)
            | StopCause::Cordoned(_)
            | StopCause::Volume
            | StopCause::Preempted
            | StopCause::NoOwner
    )
}

fn witnesses(node: &Node, others: &[NodeId]) -> Vec<String> {
    let able = others.iter().filter(|id| status_of(node, id).is_some_and(|status| status.network.address.is_some()));
    let mut names: Vec<String> =
        able.take(MAX_WITNESSES).map(|id| node.projection().node_name(id).to_string()).collect();
    names.sort_unstable();
    names
}

/// The Services that lead to ready pods.
fn services(node: &Node, node_name: &str, loss: &LossImpact) -> Vec<DrillService> {
    let Some(seen) = node.projection().network() else { return Vec::new() };
    let mut services = Vec::new();
    for (name, _) in seen.endpoints.services() {
        let (mut stay, mut go, mut stop) = (0_usize, 0_usize, 0_usize);
        for endpoint in seen.endpoints.for_service(name).filter(|endpoint| endpoint.ready) {
            match &endpoint.pod {
                None => {}
                Some((_, uid)) if loss.stopped_pods.contains(uid) => stop += 1,
                Some(_) if endpoint.node.as_deref() == Some(node_name) => go += 1,
                Some(_) => stay += 1,
            }
        }
        let predicted = match (stay, go, stop) {
            (0, 0, 0) => continue,
            (_, 0, 0) => ServicePrediction::Unaffected,
            (0, 0, _) => ServicePrediction::Stops,
            (0, _, _) => ServicePrediction::Moves,
            _ => ServicePrediction::Continues,
        };
        let (namespace, name) = (name.0.to_string(), name.1.to_string());
        services.push(DrillService { namespace, name, predicted, seconds_without_response: None });
    }
    services
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_node_is_brought_back_before_one_is_added() {
        assert_eq!(advice_for_absent(&["h3"].into()).as_deref(), Some("Bring h3 back."));
        assert_eq!(advice_for_absent(&BTreeSet::new()), None);
    }
}
