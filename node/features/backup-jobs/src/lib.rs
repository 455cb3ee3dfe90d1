//! Runs the backups and restores that the command line asks for. `cluster`, `state` and `trees` give `skein-backup` its view of this
//! cluster. `adoption` and `directories` restore files, `writes` makes a restore's writes, and `journal` makes it an operation. `files`
//! copies files out of a backup, `schedule` repeats backups, `health` records how they do, and `dashboard` answers the dashboard.
//! `repository` has what needs only a repository, and no cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_api::backend::ApiRef;
use skein_api::body::Body;
use skein_api::response::{ApiResponse, set_content_type};
use skein_api::state::{RequestOrigin, now_ms};
use skein_api::stream_kind::StreamKind;
use skein_api::table::{FeatureRoute, RouteAccess};
use skein_api::writer::AdmissionWarnings;
use skein_backup::{
    BackupFrequency, BackupOptions, BackupSchedule, BackupSummary, Error, PlaceChoices, ProgressSink, Repository,
    RepositoryLocation, RestorePlan, RestoreSelection, Result, ScheduleNote, VerifiedBackup, WriterKey,
};
use skein_handle::actions::ActionRecorder;
use skein_handle::{FeatureRegistration, IncomingStream, NodeHandle};
use skein_images::{ImageService, RequestAuthor};
use skein_kube::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS};
use skein_kube::status::Status;
use skein_storage::StorageService;
use skein_storage::displace::Displacer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{Mutex, MutexGuard, mpsc};
use tokio::task::JoinSet;
use tokio_util::io::ReaderStream;
use tracing::{error, info, warn};

mod adoption;
mod choices;
mod cluster;
mod dashboard;
mod directories;
mod files;
mod health;
mod journal;
mod record;
mod repository;
mod restore_request;
mod schedule;
mod state;
mod trees;
mod writes;

pub use files::FilesRequest;
pub use health::{health, uncovered};
pub use journal::restores;
pub use repository::{ListedBackup, Passphrase, RepositoryRequest};
pub use restore_request::RestoreRequest;

/// The shortest interval of a schedule, in seconds.
pub const MIN_EVERY_S: u64 = 60;
/// How many requests may wait or run; further ones are rejected.
const MAX_JOBS: usize = 16;
/// The buffer between a job and its client, in each direction.
const JOB_PIPE_BYTES: usize = 16 << 10;
/// The most lines of a plan that are shown; the others are counted.
const MAX_PLAN_LINES: usize = 10_000;
/// How many lines may wait for a slow client; further ones are dropped.
const MAX_LINES_WAITING: usize = 2 * MAX_PLAN_LINES;
/// How often a new cluster is looked at until it takes writes.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The buffer of such a stream within this node, in bytes.
pub(crate) const PIPE_BYTES: usize = 256 << 10;
/// The field manager of what is restored.
pub(crate) const MANAGER: &str = "skein-restore";

/// The body of `POST /skein/v1/backups`. The answer is one [`BackupProgress`] on each line.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupRequest {
    /// Makes a backup. The result is its `BackupSummary`.
    Backup {
        /// The repository.
        location: RepositoryLocation,
        key: WriterKey,
        /// What to back up and keep.
        options: BackupOptions,
        /// If it succeeds, repeat it so.
        rhythm: Option<BackupFrequency>,
        /// The paths to include and to exclude from now on.
        choices: PlaceChoices,
    },
    /// The result is the `Schedule`, if there is one. It names its node only if that is another.
    Schedule,
    /// Ends the schedule. The result is whether there was one.
    Stop,
    /// Forgets the location and the credentials of the ended schedule. The result is whether there was one.
    Forget,
    /// Confirms a restored schedule. The result is the `Schedule`.
    Resume,
    /// Cancels all restores, or releases the directories of one namespace. The result is how many things that has ended.
    Cancel(Option<String>),
    /// Restores into this cluster. The result is the number of objects that change.
    Restore(RestoreRequest),
    /// Like [`Self::Restore`], but also replaces the data of existing claims with the backup's.
    RollBack(RestoreRequest),
    /// Copies files into a directory. The result is the number of files and directories that it creates there.
    RestoreFiles(FilesRequest),
    /// Works on a repository for a client that cannot reach it.
    Repository(RepositoryRequest),
}

impl BackupRequest {
    /// Whether only the node's own socket may send it: it writes files wherever it says, or skips the backup's verification.
    fn needs_socket(&self) -> bool {
        match self {
            Self::RestoreFiles(_) => true,
            Self::Restore(request) | Self::RollBack(request) => request.is_genesis,
            Self::Backup { .. }
            | Self::Schedule
            | Self::Stop
            | Self::Forget
            | Self::Resume
            | Self::Cancel(_)
            | Self::Repository(_) => false,
        }
    }
}

/// One line of the answer.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupProgress {
    /// A line for the user.
    Line(String),
    /// The last line, with the result.
    Done(Value),
    /// The last line, with the error's message.
    Failed(String),
}

/// This node's part in backups.
#[derive(Clone)]
pub struct BackupService {
    handle: Arc<NodeHandle>,
    images: Arc<ImageService>,
    storage: Arc<StorageService>,
    displacer: Arc<dyn Displacer>,
    shared: Arc<SharedState>,
    /// Whether the restore that this copy carries out replaces data.
    is_rollback: bool,
    /// Who makes the restore that this copy carries out.
    restorer: Option<RequestAuthor>,
    /// What the objects of that restore have taken from others, or have not got back.
    rivalries: AdmissionWarnings,
    /// Whether a client waits for the request that this copy serves.
    is_watched: Arc<AtomicBool>,
}

/// What is done with the plan of a restore.
enum RestoreMode {
    Show,
    Apply,
    /// It completes the interrupted restore with this id.
    Resume(String),
}

/// A request, and the way for its answer.
struct BackupJob {
    stream: DuplexStream,
    source: JobSource,
}

/// Who has sent a request.
enum JobSource {
    Command(RequestOrigin),
    Dashboard(ActionRecorder),
}

struct SharedState {
    queue: mpsc::Sender<BackupJob>,
    /// Taken by the task that serves them.
    jobs: Mutex<Option<mpsc::Receiver<BackupJob>>>,
    /// Taken at the start, so that the backup's secret is forgotten after the restore.
    genesis: Mutex<Option<Arc<VerifiedBackup>>>,
    /// Held during a restore.
    restoring: Mutex<()>,
    /// Held while a restored directory arrives.
    receiving: Mutex<()>,
}

pub fn registration() -> FeatureRegistration<BackupService> {
    let route = FeatureRoute::<Arc<BackupService>>::post(
        "/skein/v1/backups",
        RouteAccess::SocketOrConfirmed,
        |backups, _, call| backups.submit(&call.body, JobSource::Command(call.origin)).boxed(),
    );
    let dashboard = FeatureRoute::<Arc<BackupService>>::post(
        "/skein/v1/page/backups",
        RouteAccess::SocketOrConfirmed,
        |backups, api, call| {
            backups.submit(&call.body, JobSource::Dashboard(ActionRecorder::for_request(api, call))).boxed()
        },
    );
    FeatureRegistration::default()
        .routes([route, dashboard])
        .stream(StreamKind::Volume, |backups, IncomingStream { header, stream, .. }| {
            async move { backups.serve_volume(&header, stream).await }.boxed()
        })
        .stream(StreamKind::Restore, |backups, IncomingStream { header, stream, .. }| {
            async move { backups.receive_volume(&header, stream).await }.boxed()
        })
        .stream(StreamKind::Tree, |backups, IncomingStream { header, stream, .. }| {
            async move { backups.serve_tree(&header, Box::pin(stream)).await }.boxed()
        })
        .stream(StreamKind::RestoreDirectory, |backups, IncomingStream { header, stream, .. }| {
            async move { backups.receive_directory(&header, Box::pin(stream)).await }.boxed()
        })
        .task(|backups| backups.run().boxed())
}

impl BackupService {
    /// `genesis`: the backup that this cluster was just created from.
    pub fn new(
        handle: Arc<NodeHandle>,
        images: Arc<ImageService>,
        storage: Arc<StorageService>,
        displacer: Arc<dyn Displacer>,
        genesis: Option<Arc<VerifiedBackup>>,
    ) -> Arc<Self> {
        let (queue, jobs) = mpsc::channel(MAX_JOBS);
        let shared = SharedState {
            queue,
            jobs: Some(jobs).into(),
            genesis: genesis.into(),
            restoring: Mutex::default(),
            receiving: Mutex::default(),
        };
        Arc::new(BackupService {
            handle,
            images,
            storage,
            displacer,
            shared: Arc::new(shared),
            is_rollback: false,
            restorer: None,
            rivalries: AdmissionWarnings::default(),
            is_watched: Arc::default(),
        })
    }

    /// Queues a request and streams its progress, since a backup outlasts any request's time limit.
    async fn submit(&self, request: &[u8], source: JobSource) -> std::result::Result<ApiResponse, Status> {
        let (mut job, theirs) = tokio::io::duplex(JOB_PIPE_BYTES);
        if self.shared.queue.try_send(BackupJob { stream: theirs, source }).is_err()
            || job.write_all(request).await.is_err()
            || job.shutdown().await.is_err()
        {
            return Err(Status::unavailable("this node takes no more backups or restores now", 5));
        }
        let mut response = ApiResponse::new(Body::from_stream(ReaderStream::new(job)));
        set_content_type(&mut response, "application/json");
        Ok(response)
    }

    /// Serves requests and follows the schedule until the daemon stops.
    async fn run(self: Arc<Self>) {
        let Some(mut jobs) = self.shared.jobs.lock().await.take() else { return };
        let mut running = JoinSet::new();
        running.spawn(self.clone().follow_schedule());
        if let Some(restore) = self.shared.genesis.lock().await.take() {
            running.spawn(self.clone().complete_genesis(restore));
        } else {
            running.spawn(self.clone().resume_restore());
        }
        // Dropping the jobs ends their answers, which the API waits for.
        while let Some(Some(job)) = self.handle.stop.run_until_cancelled(jobs.recv()).await {
            while running.try_join_next().is_some() {}
            if running.len() < MAX_JOBS {
                running.spawn(self.clone().serve_job(job));
            }
        }
    }

    /// A job goes on if its client disconnects, so that no restore stops halfway for that.
    async fn serve_job(self: Arc<Self>, BackupJob { mut stream, source }: BackupJob) {
        // The API has limited its length.
        let mut request = zeroize::Zeroizing::new(Vec::new());
        if stream.read_to_end(&mut request).await.is_err() {
            return;
        }
        let (sender, mut lines) = mpsc::channel(MAX_LINES_WAITING);
        let is_watched = Arc::new(AtomicBool::new(true));
        let backups = BackupService { is_watched: is_watched.clone(), ..(*self).clone() };
        let work = async move {
            let report = |line| drop(sender.try_send(BackupProgress::Line(line)));
            let response = match &source {
                JobSource::Dashboard(recorder) => Box::pin(backups.handle_dashboard(&request, recorder, &report)).await,
                JobSource::Command(origin) => Box::pin(backups.respond(&request, *origin, &report)).await,
            };
            let last = match response {
                Ok(result) => BackupProgress::Done(result),
                Err(error) => {
                    warn!(%error, "a request about backups failed");
                    BackupProgress::Failed(error.to_string())
                }
            };
            let _ = sender.send(last).await;
        };
        let forward = async {
            while let Some(line) = lines.recv().await {
                let written = stream.write_all(format!("{}\n", json!(line)).as_bytes()).await;
                is_watched.store(written.is_ok(), Ordering::Relaxed);
            }
        };
        tokio::join!(work, forward);
    }

    async fn respond(&self, request: &[u8], origin: RequestOrigin, report: ProgressSink<'_>) -> Result<Value> {
        let unknown = |error| Error::Other(format!("the request is unreadable ({error}); use the daemon's own skein"));
        let request: BackupRequest = serde_json::from_slice(request).map_err(unknown)?;
        if request.needs_socket() && origin != RequestOrigin::Socket {
            return Err(Error::other("this restore acts on the node's own machine; run it there with sudo"));
        }
        match request {
            BackupRequest::Repository(request) => request.run().await,
            BackupRequest::Backup { location, key, options, rhythm, choices } => {
                self.add_choices(&choices).await?;
                self.back_up(location, key, options, rhythm, report).await.map(|backup| json!(backup))
            }
            BackupRequest::Schedule => {
                // An unreadable schedule counts as none, so that it can be replaced.
                let (schedule, local_name) = (self.schedule().await.unwrap_or_default(), self.name().await?);
                Ok(json!(schedule.map(|of| BackupSchedule { node: of.node.filter(|node| *node != local_name), ..of })))
            }
            BackupRequest::Stop => self.end_schedule().await.map(Value::from),
            BackupRequest::Forget => self.forget_ended_schedule().await.map(Value::from),
            BackupRequest::Resume => self.confirm_schedule().await.map(|schedule| json!(schedule)),
            BackupRequest::Cancel(namespace) => self.cancel_restores(namespace, report).await.map(Value::from),
            BackupRequest::Restore(request) => {
                Box::pin(self.handle_restore(request, false, report)).await.map(Value::from)
            }
            BackupRequest::RollBack(request) => {
                Box::pin(self.handle_restore(request, true, report)).await.map(Value::from)
            }
            BackupRequest::RestoreFiles(request) => {
                Box::pin(self.restore_files(request, report)).await.map(Value::from)
            }
        }
    }

    async fn handle_restore(
        &self,
        request: RestoreRequest,
        replaces_data: bool,
        report: ProgressSink<'_>,
    ) -> Result<usize> {
        let (restore, selection) = Box::pin(request.open(replaces_data)).await?;
        if request.is_genesis {
            self.until_writable().await?;
        }
        let mode = if request.apply { RestoreMode::Apply } else { RestoreMode::Show };
        self.restore(&restore, &selection, mode, report).await
    }

    /// Makes a backup that the user asked for, and then schedules further ones.
    async fn back_up(
        &self,
        location: RepositoryLocation,
        key: WriterKey,
        mut options: BackupOptions,
        rhythm: Option<BackupFrequency>,
        report: ProgressSink<'_>,
    ) -> Result<BackupSummary> {
        match (&rhythm, self.schedule().await) {
            (Some(rhythm), _) => options.routine = Some(ScheduleNote::new(&options, rhythm)),
            (None, Ok(Some(schedule))) if schedule.key == key && schedule.options.is_unconfirmed => {
                let next = "if this cluster takes the place of that one, run: skein backup resume";
                return Err(Error::Other(format!(
                    "{location} has the backups of the cluster from which this one was restored; {next}"
                )));
            }
            // A manual backup among the scheduled backups may be the newest, and so the one that is restored.
            (None, Ok(Some(schedule))) if schedule.key == key => {
                options.routine = Some(ScheduleNote::new(&schedule.options, &schedule.rhythm));
            }
            // An unreadable schedule is reported by the task that follows it.
            (None, _) => {}
        }
        let created = match Repository::open(&location, key.clone()).await {
            Ok(repository) => Box::pin(skein_backup::create(&repository, self, &options, now_ms(), report)).await,
            Err(error) => Err(error),
        };
        if let Ok(backup) = &created {
            info!(name = %backup.name, %location, "a backup is made");
        }
        // One volume that cannot be read must not leave all others without a schedule.
        let rhythm = rhythm.filter(|_| matches!(created, Ok(_) | Err(Error::Incomplete(_))));
        // A backup to another place, or of other volumes, says nothing about the scheduled ones.
        let is_aside = matches!(self.schedule().await, Ok(Some(of))
            if of.key != key || (options.volumes.is_some() && of.options.volumes != options.volumes));
        if rhythm.is_some() || !is_aside {
            self.note_attempt(created.as_ref().err()).await;
        }
        if let Some(rhythm) = rhythm {
            let node = location.dir().is_some().then_some(self.name().await?);
            // `accept_empty` applies to one backup, and is not stored in the schedule.
            let options = BackupOptions { accept_empty: Vec::new(), ..options };
            let stored = self.store_schedule(&BackupSchedule { location, key, options, rhythm, node }).await;
            stored.map_err(|error| error.context("the backup is made, but not scheduled"))?;
            if created.is_err() {
                report("further backups are scheduled all the same".to_owned());
            }
        }
        created
    }

    async fn restore(
        &self,
        restore: &VerifiedBackup,
        selection: &RestoreSelection,
        mode: RestoreMode,
        report: ProgressSink<'_>,
    ) -> Result<usize> {
        let _alone = self.restore_alone()?;
        let plan = restore.plan(self, selection).await?;
        report_plan(restore, &plan, report);
        let displacement = plan.displacement();
        displacement
            .fates
            .iter()
            .for_each(|(claim, fate)| report(format!("note    the present volume of {claim} {fate}")));
        displacement.restarts.iter().for_each(|pod| report(format!("restart Pod {pod}")));
        let apply = !matches!(mode, RestoreMode::Show);
        if apply && plan.changes() > 0 {
            let interrupted = if let RestoreMode::Resume(id) = mode { Some(id) } else { None };
            Box::pin(self.carry_out((restore, selection, &plan), interrupted, report)).await?;
        }
        if *selection == RestoreSelection::All {
            let resumed = self.resume_schedule(restore, apply, report).await;
            resumed.map_err(|error| error.context("the schedule of backups is not back"))?;
        }
        Ok(plan.changes())
    }

    fn restore_alone(&self) -> Result<MutexGuard<'_, ()>> {
        let busy = |_| Error::other("another restore is running on this node; wait for its end");
        self.shared.restoring.try_lock().map_err(busy)
    }

    /// Notes on restored claims that a backup has their data.
    async fn note_filled(&self, claims: Vec<(String, String)>, time_ms: u64) -> Result<()> {
        let uids = self.handle.query(move |node, _| {
            let keys =
                claims.iter().filter_map(|(namespace, name)| node.projection().key_of(&claim_ref(namespace, name)));
            keys.map(|key| key.uid(&node.store().cluster()).to_string()).collect()
        });
        self.storage.note_backup(uids.await.map_err(Error::other)?, time_ms).await;
        Ok(())
    }

    /// Waits until a cluster that was just created takes writes. Fails if the daemon stops first.
    async fn until_writable(&self) -> Result<()> {
        loop {
            let ready = self.handle.query(|node, _| {
                node.leadership().leader.is_some() && node.projection().list(&NAMESPACES.kind(), None).next().is_some()
            });
            if ready.await.map_err(Error::other)? {
                return Ok(());
            }
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    async fn complete_genesis(self: Arc<Self>, restore: Arc<VerifiedBackup>) {
        let restored = async {
            self.until_writable().await?;
            Box::pin(self.restore(&restore, &RestoreSelection::All, RestoreMode::Apply, &|line| info!("{line}"))).await
        };
        match restored.await {
            Ok(_) => info!("the backup is restored; let the other machines join"),
            Err(error) => error!(%error, "the restore is incomplete; repeat skein restore while this daemon runs"),
        }
    }

    async fn name(&self) -> Result<String> {
        self.handle.query(|node, _| node.name().to_owned()).await.map_err(Error::other)
    }
}

fn report_plan(restore: &VerifiedBackup, plan: &RestorePlan<'_>, report: ProgressSink<'_>) {
    report(format!("from backup {}:", restore.summary().name));
    plan.lines().iter().take(MAX_PLAN_LINES).cloned().for_each(report);
    if plan.lines().len() > MAX_PLAN_LINES {
        report(format!("and {} more", plan.lines().len() - MAX_PLAN_LINES));
    }
}

pub(crate) fn claim_ref(namespace: &str, name: &str) -> ApiRef {
    ApiRef { kind: PERSISTENT_VOLUME_CLAIMS.kind(), namespace: namespace.into(), name: name.into() }
}

pub(crate) fn moved() -> Error {
    Error::other("it has just been moved or deleted; try again")
}
