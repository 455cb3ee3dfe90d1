//! Sends the messages that `skein-notify` decides on, and answers `skein notify`. The targets are the keys of a Secret,
//! and their records are the keys of a ConfigMap, so every node has both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use futures::future::join_all;
use serde_json::{Value, json};
use skein_api::access::authenticate::{ROOT, master};
use skein_api::backend::{AdminError, DaemonStopped};
use skein_api::state::{ApiState, BufferedRequest, now_ms};
use skein_api::writer::{ApiAddress, ApiWriter};
use skein_handle::NodeHandle;
use skein_handle::actions::ActionRecorder;
use skein_kube::resource::{CONFIG_MAPS, Resource, SECRETS};
use skein_kube::status::Status as ApiError;
use skein_status::notify::{
    AddTargetRequest, MAX_TARGETS, NotificationMessage, Notifier, NotifyTarget, RecordEdits, SendError,
    TEST_FAILED_CODE, TargetError, TargetSummary,
};
use tracing::warn;

use crate::Inspector;
use crate::alert_history::AlertHistory;
use crate::notify_record::{NAME, NAMESPACE, StoredTargets};
use send::send;

mod send;

/// How often the leader looks at the status, if there are targets.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often it does without targets, for the history alone. An issue must be seen again before it counts as gone.
const HISTORY_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
enum NotifyError {
    #[error(transparent)]
    Stopped(#[from] DaemonStopped),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Api(#[from] ApiError),
    // The parser's own message could repeat the URL.
    #[error("the request is unreadable; use the daemon's own skein")]
    Request,
    #[error("there is no target with that id; skein notify list shows the ids")]
    NoSuchTarget,
    #[error("that URL is a target already, with the id {0}")]
    Duplicate(String),
    #[error("there are {MAX_TARGETS} targets already; remove one with skein notify remove")]
    Full,
    #[error("the test message to {0} failed: {1}; check the URL")]
    Test(String, SendError),
    #[error("the system gives no random numbers: {0}")]
    Random(getrandom::Error),
}

/// Sets keys of the Secret or the ConfigMap, and removes those that are `null`.
async fn store(api: &Arc<ApiState>, resource: &Resource, data: Value) -> Result<(), NotifyError> {
    Ok(ApiWriter::daemon(api, NAME).set_data(&ApiAddress::from_resource(resource, NAMESPACE), NAME, data).await?)
}

async fn store_records(api: &Arc<ApiState>, edits: &RecordEdits) -> Result<(), NotifyError> {
    if edits.is_empty() {
        return Ok(());
    }
    let texts =
        edits.iter().map(|(key, record)| (key.clone(), json!(record.as_ref().map(|item| json!(item).to_string()))));
    let data = Value::Object(texts.collect());
    store(api, &CONFIG_MAPS, data).await
}

/// One time in office.
struct LeaderTerm {
    /// When it began, by both clocks: setting the wall clock must not make an issue older.
    began: (u64, Instant),
    notifiers: BTreeMap<String, Notifier>,
    history: AlertHistory,
    next_history_poll: Instant,
}

/// Announces issues whenever this node leads, for good.
pub(crate) async fn run(inspector: Arc<Inspector>) {
    let handle = &inspector.handle;
    let mut leader: Option<LeaderTerm> = None;
    // Records that are not stored yet still count, or a full disk would repeat a message at every look.
    let mut unsaved = RecordEdits::new();
    let mut last_error: Option<String> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let queried = handle
            .query(|node, _| (node.leadership().local && node.has_state()).then(|| StoredTargets::from_node(node)));
        let Ok(stored) = queried.await else { return };
        let mut looked = Ok(());
        if let Some(stored) = stored {
            let (leading, writer) = (leader.get_or_insert_with(LeaderTerm::begin), handle.local_id.short());
            looked = Box::pin(leading.send_due(&inspector, &writer, stored, &mut unsaved)).await;
        } else {
            leader = None;
        }
        let saved = Box::pin(store_records(&handle.api, &unsaved)).await;
        if saved.is_ok() {
            unsaved.clear();
        }
        let error = looked.and(saved).err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            warn!(%error, "notifications may be late or repeated");
        }
        last_error = error;
    }
}

impl LeaderTerm {
    fn begin() -> Self {
        let began = (now_ms(), Instant::now());
        LeaderTerm {
            began,
            notifiers: BTreeMap::new(),
            history: AlertHistory::new(began.0),
            next_history_poll: began.1,
        }
    }

    /// Sends what is due, and adds what must be recorded to `unsaved`.
    async fn send_due(
        &mut self,
        inspector: &Inspector,
        writer: &str,
        mut stored: StoredTargets,
        unsaved: &mut RecordEdits,
    ) -> Result<(), NotifyError> {
        if stored.targets.is_empty() && Instant::now() < self.next_history_poll {
            return Ok(());
        }
        self.next_history_poll = Instant::now() + HISTORY_INTERVAL;
        unsaved.retain(|key, record| record.is_some() || stored.records.contains_key(key));
        stored.records.retain(|key, _| !unsaved.contains_key(key));
        stored.records.extend(unsaved.iter().filter_map(|(key, record)| Some((key.clone(), record.clone()?))));
        let status = crate::status::gather(inspector, &inspector.handle.api, &master(ROOT), true).await?;
        let (began_ms, began) = self.began;
        let now = move || began_ms + began.elapsed().as_secs() * 1000;
        for change in self.history.poll(now(), &status) {
            (inspector.host.mark_alert)(change).await?;
        }
        self.notifiers.retain(|id, _| stored.targets.contains_key(id));
        let (mut due, mut sending) = (Vec::new(), Vec::new());
        for (id, target) in &stored.targets {
            let Some(target) = target else { continue };
            let notifier = self.notifiers.entry(id.clone()).or_insert_with(|| Notifier::new(id, writer, now()));
            let records = stored.records_of(id);
            if let Some(delivery) = notifier.poll(now(), &status, &records) {
                sending.push(send(target.clone(), delivery.message.clone()));
                due.push((id, target, delivery));
            } else {
                unsaved.extend(notifier.record_unsent(now(), &status, &records));
            }
        }
        let outcomes = join_all(sending).await;
        for ((id, target, delivery), outcome) in due.into_iter().zip(outcomes) {
            if let Err(error) = &outcome {
                warn!(%id, host = %target, %error, "a notification failed, and is tried again");
            }
            if let Some(notifier) = self.notifiers.get_mut(id) {
                unsaved.extend(notifier.finish(now(), delivery, outcome.as_ref().err(), &stored.records_of(id)));
            }
        }
        Ok(())
    }
}

/// Answers an [`AddTargetRequest`].
pub(crate) async fn serve(handle: &NodeHandle, call: &BufferedRequest) -> Result<Vec<TargetSummary>, ApiError> {
    carry_out(handle, call).await.map_err(|error| match error {
        NotifyError::Test(..) => ApiError::new(TEST_FAILED_CODE, "FailedDependency", error.to_string()),
        _ => AdminError(error.to_string()).into(),
    })
}

async fn carry_out(handle: &NodeHandle, call: &BufferedRequest) -> Result<Vec<TargetSummary>, NotifyError> {
    let api = &handle.api;
    let request: AddTargetRequest = serde_json::from_slice(&call.body).map_err(|_| NotifyError::Request)?;
    let (stored, test_message) =
        handle.query(|node, _| (StoredTargets::from_node(node), NotificationMessage::test(node.name()))).await?;
    match request {
        AddTargetRequest::List => Ok(stored.list()),
        AddTargetRequest::Add { url, format, test } => {
            let target = NotifyTarget::new(&url, format)?;
            check_capacity(&stored, &target)?;
            if test {
                send(target.clone(), test_message)
                    .await
                    .map_err(|error| NotifyError::Test(target.to_string(), error))?;
            }
            // Random, since the other side of a partition may add one too, and a hash would give a short topic away.
            let id = format!("{:08x}", getrandom::u32().map_err(NotifyError::Random)?);
            store(api, &SECRETS, json!({id.as_str(): BASE64.encode(target.secret_text())})).await?;
            ActionRecorder::for_request(api, call).record(&format!("added the target {id} of notifications")).await;
            Ok(vec![stored.listed(&id, Some(&target))])
        }
        AddTargetRequest::Remove(id) => {
            let listed = stored.listed(&id, stored.targets.get(&id).ok_or(NotifyError::NoSuchTarget)?.as_ref());
            store(api, &SECRETS, json!({id.as_str(): null})).await?;
            let edits: RecordEdits = stored.records_of(&id).into_keys().map(|key| (key, None)).collect();
            store_records(api, &edits).await?;
            ActionRecorder::for_request(api, call).record(&format!("removed the target {id} of notifications")).await;
            Ok(vec![listed])
        }
        AddTargetRequest::Test(only) => {
            let mut tests = Vec::new();
            for (id, target) in &stored.targets {
                if only.is_none() || only.as_ref() == Some(id) {
                    tests.push(try_out(stored.listed(id, target.as_ref()), target.clone(), test_message.clone()));
                }
            }
            if tests.is_empty() && only.is_some() {
                return Err(NotifyError::NoSuchTarget);
            }
            Ok(join_all(tests).await)
        }
    }
}

fn check_capacity(stored: &StoredTargets, new: &NotifyTarget) -> Result<(), NotifyError> {
    match stored.targets.iter().find(|(_, old)| old.as_ref().is_some_and(|old| old.secret_url() == new.secret_url())) {
        Some((id, _)) => Err(NotifyError::Duplicate(id.clone())),
        None if stored.targets.len() >= MAX_TARGETS => Err(NotifyError::Full),
        None => Ok(()),
    }
}

async fn try_out(listed: TargetSummary, target: Option<NotifyTarget>, message: NotificationMessage) -> TargetSummary {
    let Some(target) = target else { return listed };
    let failure = send(target, message).await.err().map(|error| error.to_string());
    TargetSummary { failure, ..listed }
}
