//! Watches the engine and reports its capacity, availability and container exits. The event stream is prompt but lossy,
//! and the engine may restart, so containers are also relisted periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::models::ContainerSummaryStateEnum;
use bollard::query_parameters::{EventsOptions, ListContainersOptions, ListImagesOptions};
use futures::StreamExt as _;
use skein_model::runtime::{ContainerExit, ContainerRef, ContainerState, EngineCapacity, RuntimeEvent};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::super::ledger::ContainerLedger;
use super::super::{architecture, timestamp};
use super::api::DockerApi;
use super::{DockerEngine, container, image, installed, messages};

/// The interval for relisting containers and capacity.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// How long the engine may take for all of a refresh, before it counts as away.
const REFRESH_LIMIT: Duration = Duration::from_secs(20);
/// The pause before the engine is tried again: doubled each time from the first to the last.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LAST_PAUSE: Duration = Duration::from_secs(1);
/// How long a container may be paused before that is reported. A look can overlap with the end of a pause of this node.
const PAUSED_REPORT_DELAY: Duration = Duration::from_secs(5);
/// Up to this many new containers are inspected one by one. For more, a list of all is cheaper.
const INSPECTED_LIMIT: usize = 8;
/// How many images are reported, the largest of them.
const IMAGES_LIMIT: usize = 200;

/// Watches for ever.
pub(super) async fn watch(engine: &DockerEngine, ledger: &ContainerLedger, events: &mpsc::Sender<RuntimeEvent>) {
    let mut watcher = EventWatcher {
        engine,
        ledger,
        events,
        reported: None,
        can_freeze: false,
        limitations: Vec::new(),
        paused: BTreeMap::new(),
        signalled: BTreeSet::new(),
    };
    let mut pause = FIRST_PAUSE;
    loop {
        let begun = Instant::now();
        let message = match engine.connection.connect().await {
            Ok(docker) => {
                engine.interruptions.note_engine(true);
                engine.trials.forget_settings();
                engine.gate_support.connected();
                watcher.follow(&docker).await
            }
            Err(message) => message,
        };
        engine.interruptions.note_engine(false);
        watcher.report_unavailable(message).await;
        // Retry at once after a stable connection; otherwise back off.
        pause = if begun.elapsed() > REFRESH_INTERVAL { FIRST_PAUSE } else { (pause * 2).min(LAST_PAUSE) };
        sleep(pause).await;
    }
}

struct EventWatcher<'a> {
    engine: &'a DockerEngine,
    ledger: &'a ContainerLedger,
    events: &'a mpsc::Sender<RuntimeEvent>,
    /// The last reported capacity.
    reported: Option<EngineCapacity>,
    /// As last reported.
    can_freeze: bool,
    /// The engine limitations already logged.
    limitations: Vec<String>,
    /// The containers that were paused at the last look, and not for a backup or a snapshot.
    paused: BTreeMap<ContainerRef, PausedContainer>,
    /// The running containers to which somebody has sent a signal through the engine.
    signalled: BTreeSet<ContainerRef>,
}

struct PausedContainer {
    since: Instant,
    is_reported: bool,
}

impl EventWatcher<'_> {
    /// Follows the engine until it becomes unavailable, and returns the reason.
    async fn follow(&mut self, docker: &DockerApi) -> String {
        let mut filters = self.engine.owner.filter(None);
        filters.insert("type".to_owned(), vec!["container".to_owned()]);
        let ends: &[&str] =
            if docker.podman.is_some() { &["die", "died", "remove"] } else { &["kill", "die", "oom", "destroy"] };
        filters.insert("event".to_owned(), ends.iter().map(ToString::to_string).collect());
        // The stream begins when it is first read: from before, so that nothing falls between it and the first list.
        let since = Some((timestamp::now_ms() / 1000).saturating_sub(1).to_string());
        let options = EventsOptions { since, filters: Some(filters), ..EventsOptions::default() };
        let mut stream = docker.events(Some(options));
        let mut tick = interval(REFRESH_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let refresh = tokio::select! {
                event = stream.next() => match event {
                    Some(Ok(event)) => {
                        let mut attributes = event.actor.and_then(|actor| actor.attributes);
                        attributes.iter_mut().for_each(|labels| self.engine.retained.show_labels(labels));
                        match self.engine.owner.container(attributes.as_ref()) {
                            Some(id) if event.action.as_deref() == Some("kill") => {
                                self.signalled.retain(|id| self.ledger.is_running(id));
                                self.signalled.insert(id);
                            }
                            // On a timeout, the next relist catches it.
                            Some(id) => _ = timeout(REFRESH_LIMIT, self.check_exit(&id)).await,
                            None => {}
                        }
                        continue;
                    }
                    Some(Err(error)) => return self.away(&messages::from_error(&error)),
                    None => return self.away("it ended the connection"),
                },
                () = self.ledger.changed() => false,
                _ = tick.tick() => true,
            };
            let unchecked = self.ledger.take_unchecked();
            let work = async {
                if !refresh && unchecked.len() <= INSPECTED_LIMIT {
                    for id in &unchecked {
                        self.check_exit(id).await;
                    }
                    return Ok(());
                }
                self.reconcile(docker).await.map_err(|error| messages::from_error(&error))?;
                if refresh { self.refresh(docker).await } else { Ok(()) }
            };
            match timeout(REFRESH_LIMIT, work).await {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => return self.away(&reason),
                Err(_) => return self.away("it did not answer in time"),
            }
        }
    }

    fn away(&self, reason: &str) -> String {
        format!("no container engine answers at {}: {reason}", self.engine.connection.address())
    }

    /// Reports exits that the event stream missed, and containers that stay paused.
    async fn reconcile(&mut self, docker: &DockerApi) -> Result<(), bollard::errors::Error> {
        use ContainerSummaryStateEnum::{PAUSED, RESTARTING, RUNNING, STOPPING};

        // Read before listing: containers started later may be missing from the list.
        let running = self.ledger.all_running();
        if running.is_empty() {
            return Ok(());
        }
        let filters = Some(self.engine.owner.filter(None));
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let listed = docker.list_containers(Some(options)).await?.into_iter();
        let states: BTreeMap<ContainerRef, ContainerSummaryStateEnum> = listed
            .filter_map(|summary| Some((self.engine.owner.container(summary.labels.as_ref())?, summary.state?)))
            .collect();
        for id in running {
            let state = states.get(&id);
            if !matches!(state, Some(RUNNING | PAUSED | RESTARTING | STOPPING)) {
                self.check_exit(&id).await;
            }
            if state != Some(&PAUSED) {
                self.note_resumed(&id).await;
            } else if !self.ledger.is_pausing() && !self.engine.freezer.is_frozen(&id.uid) {
                self.note_paused(id).await;
            }
        }
        self.paused.retain(|id, _| states.contains_key(id));
        Ok(())
    }

    async fn note_paused(&mut self, id: ContainerRef) {
        let paused =
            self.paused.entry(id.clone()).or_insert(PausedContainer { since: Instant::now(), is_reported: false });
        if paused.since.elapsed() >= PAUSED_REPORT_DELAY && !std::mem::replace(&mut paused.is_reported, true) {
            let _ = self.events.send(RuntimeEvent::Paused { id, is_paused: true }).await;
        }
    }

    async fn note_resumed(&mut self, id: &ContainerRef) {
        if self.paused.remove(id).is_some_and(|paused| paused.is_reported) {
            let _ = self.events.send(RuntimeEvent::Paused { id: id.clone(), is_paused: false }).await;
        }
    }

    /// Inspects one container and reports its exit, if any.
    async fn check_exit(&mut self, id: &ContainerRef) {
        // An action in progress reports the exit itself, or has the container checked again.
        if !self.ledger.is_running(id) || self.engine.deferred.has(id) {
            return;
        }
        let exit = match self.engine.find(id).await {
            Ok(Some(inspected)) => match container::state(inspected.state.as_ref()) {
                ContainerState::Exited(exit) if self.engine.accepts_connections().await => {
                    let mut exit = self.engine.with_cause(id, &inspected, exit).await;
                    let engine_id = inspected.id.as_deref().unwrap_or_default();
                    exit.is_interrupted |= self.signalled.remove(id)
                        && Box::pin(self.engine.was_stopped_by_user(id, engine_id, &exit)).await;
                    exit
                }
                ContainerState::Exited(_) | ContainerState::Created | ContainerState::Running => return,
            },
            Ok(None) => {
                let message = "somebody removed the container".to_owned();
                ContainerExit { message, finished_at_ms: timestamp::now_ms(), ..ContainerExit::default() }
            }
            // The engine went away; it is asked again when it is back.
            Err(_) => return,
        };
        if self.ledger.take_exit(id) {
            let _ = self.events.send(RuntimeEvent::Exited { id: id.clone(), exit }).await;
        }
    }

    async fn refresh(&mut self, docker: &DockerApi) -> Result<(), String> {
        let info = docker.info().await?;
        self.engine.is_rootless.store(installed::is_rootless(&info), Ordering::Relaxed);
        self.engine.lacks_cgroups.store(installed::lacks_cgroups(&info), Ordering::Relaxed);
        self.engine.ignores_memory_limits.store(installed::ignores_memory_limits(&info), Ordering::Relaxed);
        self.engine.note_cgroups(&info);
        let can_freeze = matches!(self.engine.freezer.support(), Some(Ok(_)));
        if std::mem::replace(&mut self.can_freeze, can_freeze) != can_freeze {
            let _ = self.events.send(RuntimeEvent::CanFreeze(can_freeze)).await;
        }
        self.engine.volumes.set_remapped_root(installed::remapped_root(&info));
        self.engine.trials.set_dir(installed::image_dir(&info));
        let limitations = installed::limitations(&info);
        if limitations != self.limitations {
            limitations.iter().for_each(|reason| tracing::warn!("{reason}"));
            self.limitations = limitations;
        }
        let listed =
            docker.list_images(None::<ListImagesOptions>).await.map_err(|error| messages::from_error(&error))?;
        let mut images: Vec<(u64, String)> = listed
            .into_iter()
            .flat_map(|image| {
                let size = u64::try_from(image.size).unwrap_or(0);
                image::names(docker, &image.repo_tags).into_iter().map(move |tag| (size, tag))
            })
            .collect();
        images.sort_by(|one, other| other.cmp(one));
        let positive = |number: Option<i64>| number.and_then(|number| u64::try_from(number).ok()).unwrap_or(0);
        let scheme = if docker.podman.is_some() { "podman" } else { "docker" };
        self.report(EngineCapacity {
            ready: true,
            message: String::new(),
            runtime_version: format!("{scheme}://{}", info.server_version.unwrap_or_default()),
            cpu_millis: positive(info.ncpu) * 1000,
            memory_bytes: positive(info.mem_total),
            max_pods: self.engine.max_pods,
            images: images.into_iter().take(IMAGES_LIMIT).map(|(size, tag)| (tag, size)).collect(),
            os_image: info.operating_system.unwrap_or_default(),
            kernel_version: info.kernel_version.unwrap_or_default(),
            architecture: architecture(info.architecture.as_deref().unwrap_or_default()).to_owned(),
        })
        .await;
        Ok(())
    }

    /// Reports the engine as unavailable. Its capacity stays in the report, since it is expected back.
    async fn report_unavailable(&mut self, message: String) {
        let capacity = self.reported.clone().unwrap_or_else(|| EngineCapacity {
            runtime_version: "docker://".to_owned(),
            max_pods: self.engine.max_pods,
            architecture: architecture(std::env::consts::ARCH).to_owned(),
            ..EngineCapacity::default()
        });
        self.report(EngineCapacity { ready: false, message, ..capacity }).await;
    }

    async fn report(&mut self, capacity: EngineCapacity) {
        if self.reported.as_ref() != Some(&capacity) {
            self.reported = Some(capacity.clone());
            let _ = self.events.send(RuntimeEvent::Capacity(capacity)).await;
        }
    }
}
