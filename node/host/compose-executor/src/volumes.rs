//! Converts claims, and waits for their data and their replicas. The daemons do the copying.

use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_compose::ClusterState;
use skein_compose::plan::{self, PlanStep};
use skein_values::json::elements;
use skein_values::url::encode;
use skein_values::volume_replicas::CLASS;
use skein_values::volumes::{
    ACCEPT_NO_SNAPSHOT_FLAG, ClaimTransfer, ConvertRequest, CopyAheadRequest, EarlyCopy, SNAPSHOT_LIMIT_ANNOTATION,
    VolumeConversion, VolumeUse,
};
use skein_values::{size, wording};
use tokio::time::Instant;

use crate::api::{ApiMethod, ApiRequest, ExecutorContext, ProgressGuard};
use crate::error::ExecutorError;
use crate::read::{FORBIDDEN, NOT_FOUND};

const COPY_AHEAD_PATH: &str = "/skein/v1/copy-ahead";
const CONVERT_PATH: &str = "/skein/v1/convert";
/// How long the pods of a claim may take to end.
const CONVERT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a copy may show no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(900);
/// How long the leader may take to choose the nodes of a new volume's replicas.
const REPLICA_CHOICE_TIMEOUT: Duration = Duration::from_secs(10);
/// The condition of a claim that says whether all its replicas are in sync.
const REPLICATED: &str = "Replicated";
const CONVERSION_ADVICE: &str =
    "its data is kept, and the copy is tried again; to go back, convert it to the class that it had";
const TOO_FEW_REPLICAS: &str = "has too few replicas to survive the loss of a machine";

/// What the nodes report about claims.
#[derive(Debug, Default, Deserialize)]
pub struct ClaimUsage {
    pub items: Vec<VolumeUse>,
    /// Why the items may be incomplete.
    pub warnings: Vec<String>,
}

/// The usage of a namespace's claims, or of the one named.
///
/// # Errors
/// When the API fails.
pub async fn usage(cx: ExecutorContext<'_>, namespace: &str, name: &str) -> Result<ClaimUsage, ExecutorError> {
    let path = format!("/skein/v1/volumes?namespace={}&name={}", encode(namespace), encode(name));
    Ok(serde_json::from_value(cx.get(&path).await?)?)
}

/// A warning for each of these claims that will get no snapshot before an update.
///
/// # Errors
/// When the API fails.
pub async fn snapshot_warnings(
    cx: ExecutorContext<'_>,
    namespace: &str,
    claims: &[&str],
) -> Result<Vec<String>, ExecutorError> {
    if claims.is_empty() {
        return Ok(Vec::new());
    }
    let ClaimUsage { items, warnings } = usage(cx, namespace, "").await?;
    let certain = items.iter().filter(|claim| claims.contains(&claim.name.as_str())).filter_map(VolumeUse::warning);
    Ok(certain
        .chain(warnings.iter().map(|reason| format!("a claim may get no snapshot before this update: {reason}")))
        .collect())
}

/// Has data copied while its writers run, and returns the copies once all are done. `None`: the cluster has yet to be upgraded, or the
/// user may not ask for that.
///
/// # Errors
/// When the API fails.
pub async fn copy_ahead(
    cx: ExecutorContext<'_>,
    path: &str,
    request: &Value,
) -> Result<Option<Vec<EarlyCopy>>, ExecutorError> {
    let progress = cx.progress();
    loop {
        // The node waits a moment for the copies to end.
        let copies: Vec<EarlyCopy> = match cx.post(path, request).await {
            Err(error) if matches!(error.code(), Some(FORBIDDEN | NOT_FOUND)) => return Ok(None),
            response => serde_json::from_value(response?)?,
        };
        if copies.iter().all(|copy| copy.is_done) || copies.iter().any(|copy| copy.transfer.failure.is_some()) {
            return Ok(Some(copies));
        }
        let done_bytes = copies.iter().map(|copy| copy.transfer.done_bytes.min(copy.transfer.total_bytes)).sum();
        let total_bytes = copies.iter().map(|copy| copy.transfer.total_bytes).sum();
        progress.show(format!("copying data while the services run: {} of {}", size(done_bytes), size(total_bytes)));
    }
}

/// A request for [`copy_ahead`] that names no data yet.
pub fn copy_ahead_request(namespace: &str) -> CopyAheadRequest {
    let id = format!("{}-{:?}", std::process::id(), Instant::now());
    CopyAheadRequest { id, namespace: namespace.to_owned(), ..CopyAheadRequest::default() }
}

/// Has most of the snapshots before these steps copied.
///
/// # Errors
/// When one cannot be taken. The update must not begin then.
pub async fn prepare_snapshots(
    cx: ExecutorContext<'_>,
    cluster: &ClusterState,
    steps: &[PlanStep],
) -> Result<(), ExecutorError> {
    let namespace = &cluster.namespace;
    let snapshots = Vec::from_iter(plan::updated_claims(cluster, steps).into_iter().map(str::to_owned));
    let directories = plan::updated_directories(cluster, steps);
    if snapshots.is_empty() && directories.is_empty() {
        return Ok(());
    }
    let request = CopyAheadRequest { snapshots, directories, ..copy_ahead_request(namespace) };
    let copies = copy_ahead(cx, COPY_AHEAD_PATH, &json!(request)).await?.unwrap_or_default();
    let Some((claim, reason)) = copies.into_iter().find_map(|copy| Some((copy.claim, copy.transfer.failure?))) else {
        return Ok(());
    };
    let (subject, always) = match claim {
        Some(claim) => (
            format!("the volume {claim}"),
            format!("kubectl -n {namespace} annotate --overwrite pvc {claim} {SNAPSHOT_LIMIT_ANNOTATION}=0"),
        ),
        None => {
            let paths = Vec::from_iter(request.directories.iter().map(|path| path.display().to_string()));
            (paths.join(" and "), "list the directory under x-skein.noSnapshot in the Compose file".to_owned())
        }
    };
    let message = format!("no snapshot of {subject} can be taken, so no undo could bring its data back: {reason}");
    Err(ExecutorError::failed(message).advise(format!(
        "no service was changed. To update without it once: skein compose up -d {ACCEPT_NO_SNAPSHOT_FLAG}; or from now on: {always}"
    )))
}

/// Has most of these claims copied into the volumes that will replicate them. After a failure, the conversion copies all.
///
/// # Errors
/// When the API fails.
pub async fn prepare_conversions(
    cx: ExecutorContext<'_>,
    namespace: &str,
    claims: &[String],
    size: Option<String>,
) -> Result<(), ExecutorError> {
    let request = CopyAheadRequest { conversions: claims.to_vec(), size, ..copy_ahead_request(namespace) };
    copy_ahead(cx, COPY_AHEAD_PATH, &json!(request)).await.map(drop)
}

/// Has a claim converted, or only checked, and waits until it has its data.
pub fn convert<'a>(
    cx: ExecutorContext<'a>,
    request: &'a ConvertRequest,
) -> BoxFuture<'a, Result<VolumeConversion, ExecutorError>> {
    Box::pin(async move {
        if !request.dry_run && request.class == CLASS {
            prepare_conversions(cx, &request.namespace, std::slice::from_ref(&request.name), request.size.clone())
                .await?;
        }
        let conversion = send_conversion(cx, request).await?;
        if !request.dry_run {
            let (namespace, name) = (&request.namespace, &request.name);
            await_data(cx, namespace, name, &format!("{namespace}/{name}"))
                .await
                .map_err(|error| error.advise(CONVERSION_ADVICE))?;
        }
        Ok(conversion)
    })
}

async fn send_conversion(cx: ExecutorContext<'_>, request: &ConvertRequest) -> Result<VolumeConversion, ExecutorError> {
    let (progress, body) = (cx.progress(), json!(request));
    progress.show("waiting for its pods to end");
    let request =
        ApiRequest { method: ApiMethod::Post, path: CONVERT_PATH, body: Some(&body), timeout: Some(CONVERT_TIMEOUT) };
    Ok(serde_json::from_slice(&cx.api.send(request).await?.bytes().await?)?)
}

/// Whether a claim that does not exist was deleted by a conversion, which has not created it again.
pub(crate) async fn is_conversion_interrupted(
    cx: ExecutorContext<'_>,
    namespace: &str,
    name: &str,
) -> Result<bool, ExecutorError> {
    let request = ConvertRequest {
        namespace: namespace.into(),
        name: name.into(),
        class: CLASS.into(),
        size: None,
        dry_run: true,
    };
    match cx.post(CONVERT_PATH, &json!(request)).await {
        Ok(_) => Ok(true),
        // With 422 the conversion cannot be finished now.
        Err(error) if error.code().is_some() && !error.is_transient() => Ok(error.code() == Some(422)),
        Err(error) => Err(error),
    }
}

/// Progress that fails once it has been the same for too long.
struct StallGuard<'a> {
    cx: ExecutorContext<'a>,
    progress: ProgressGuard<'a>,
    text: String,
    changed_at: Instant,
}

impl<'a> StallGuard<'a> {
    fn new(cx: ExecutorContext<'a>) -> Self {
        StallGuard { cx, progress: cx.progress(), text: String::new(), changed_at: Instant::now() }
    }

    async fn show_and_pause(&mut self, text: String) -> Result<(), ExecutorError> {
        if text != self.text {
            (self.text, self.changed_at) = (text, Instant::now());
        } else if self.changed_at.elapsed() > STALL_TIMEOUT {
            return Err(ExecutorError::failed(format!(
                "nothing has happened for {} s: {text}",
                STALL_TIMEOUT.as_secs()
            )));
        }
        self.progress.show(&self.text);
        self.cx.api.sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

fn claim_path(namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{}/persistentvolumeclaims/{}", encode(namespace), encode(name))
}

/// How far the copy of data into a claim is.
enum CopyProgress {
    /// With a text for the user.
    Running(String),
    /// With the error's message.
    Failed(String),
    Done,
}

/// `title` names the data.
async fn copy_progress(
    cx: ExecutorContext<'_>,
    namespace: &str,
    name: &str,
    title: &str,
) -> Result<CopyProgress, ExecutorError> {
    let ClaimUsage { items, warnings } = usage(cx, namespace, name).await?;
    let Some(claim) = items.into_iter().next() else {
        return Err(ExecutorError::failed(format!("the claim {namespace}/{name} is gone")));
    };
    Ok(match (claim.transfer, warnings.first()) {
        (Some(ClaimTransfer { failure: Some(reason), .. }), _) => {
            CopyProgress::Failed(format!("{title} cannot be copied: {reason}"))
        }
        (Some(ClaimTransfer { is_verifying, done_bytes, total_bytes, .. }), _) => {
            let activity = if is_verifying { "catching up" } else { "copying" };
            let (done, total) = (size(done_bytes.min(total_bytes)), size(total_bytes));
            CopyProgress::Running(format!("{title}: {activity}, {done} of {total}"))
        }
        (None, Some(warning)) => CopyProgress::Running(warning.clone()),
        (None, None)
            if claim.used_bytes.is_some()
                && cx.get(&claim_path(namespace, name)).await?["status"]["phase"] == "Bound" =>
        {
            CopyProgress::Done
        }
        (None, None) => CopyProgress::Running(format!("{title}: waiting for its volume")),
    })
}

/// Waits until a claim has the data that is being copied into it. `title` names that data.
///
/// # Errors
/// When the copy fails or stalls.
pub async fn await_data(
    cx: ExecutorContext<'_>,
    namespace: &str,
    name: &str,
    title: &str,
) -> Result<(), ExecutorError> {
    let mut guard = StallGuard::new(cx);
    loop {
        match copy_progress(cx, namespace, name, title).await? {
            CopyProgress::Running(text) => guard.show_and_pause(text).await?,
            CopyProgress::Failed(message) => return Err(ExecutorError::failed(message)),
            CopyProgress::Done => return Ok(()),
        }
    }
}

/// How far a claim's replicas are, with the message of its condition.
enum ReplicaProgress {
    NotReplicated,
    Copying(String),
    InSync(String),
    TooFew(String),
}

/// Waits up to [`REPLICA_CHOICE_TIMEOUT`] for a change while replicas are lacking and none is being made.
async fn replica_progress(
    guard: &mut StallGuard<'_>,
    namespace: &str,
    name: &str,
) -> Result<ReplicaProgress, ExecutorError> {
    loop {
        let stored = guard.cx.get(&claim_path(namespace, name)).await?;
        let Some(condition) =
            elements(&stored["status"]["conditions"]).find(|condition| condition["type"] == REPLICATED)
        else {
            return Ok(ReplicaProgress::NotReplicated);
        };
        let state = String::from_iter(condition["message"].as_str());
        if condition["status"] == "True" {
            return Ok(ReplicaProgress::InSync(state));
        } else if wording::is_copying(&state) {
            return Ok(ReplicaProgress::Copying(state));
        } else if guard.changed_at.elapsed() > REPLICA_CHOICE_TIMEOUT {
            return Ok(ReplicaProgress::TooFew(state));
        }
        guard.show_and_pause(format!("{namespace}/{name}: {state}")).await?;
    }
}

/// Waits while further replicas of a claim are being made, and says how many there are. `None`: the claim is not replicated.
///
/// # Errors
/// When the replication stalls.
pub async fn await_replicas(
    cx: ExecutorContext<'_>,
    namespace: &str,
    name: &str,
) -> Result<Option<String>, ExecutorError> {
    let mut guard = StallGuard::new(cx);
    loop {
        match replica_progress(&mut guard, namespace, name).await? {
            ReplicaProgress::NotReplicated => return Ok(None),
            ReplicaProgress::Copying(state) => guard.show_and_pause(format!("{namespace}/{name}: {state}")).await?,
            ReplicaProgress::InSync(state) => return Ok(Some(state)),
            ReplicaProgress::TooFew(state) => {
                cx.warn(format!("{namespace}/{name} {TOO_FEW_REPLICAS}; skein status says why"));
                return Ok(Some(state));
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ConversionPhase {
    Progressing,
    Complete,
    /// The claim has its data, and too few replicas.
    Degraded,
    Failed,
}

/// What has come of a conversion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConversionStatus {
    pub phase: ConversionPhase,
    pub message: String,
}

/// Looks once at a claim that was converted to `class`, for a client that polls. It is judged as by [`await_data`] and [`await_replicas`].
///
/// # Errors
/// When the API fails, or the claim is gone.
pub async fn conversion_status(
    cx: ExecutorContext<'_>,
    namespace: &str,
    name: &str,
    class: &str,
) -> Result<ConversionStatus, ExecutorError> {
    let has_class = cx.get(&claim_path(namespace, name)).await?["spec"]["storageClassName"] == class;
    let converted = format!("{name} has the class {class}");
    let (phase, message) = match copy_progress(cx, namespace, name, name).await? {
        CopyProgress::Running(text) => (ConversionPhase::Progressing, text),
        CopyProgress::Failed(message) => (ConversionPhase::Failed, format!("{message}; {CONVERSION_ADVICE}")),
        CopyProgress::Done if !has_class => {
            (ConversionPhase::Failed, format!("{name} does not have the class {class}; see the history"))
        }
        CopyProgress::Done => match replica_progress(&mut StallGuard::new(cx), namespace, name).await? {
            ReplicaProgress::NotReplicated => (ConversionPhase::Complete, format!("{converted}.")),
            ReplicaProgress::Copying(state) => (ConversionPhase::Progressing, format!("{name}: {state}")),
            ReplicaProgress::InSync(state) => (ConversionPhase::Complete, format!("{converted}: {state}.")),
            ReplicaProgress::TooFew(state) => {
                (ConversionPhase::Degraded, format!("{converted}: {state}. It {TOO_FEW_REPLICAS}."))
            }
        },
    };
    Ok(ConversionStatus { phase, message })
}
