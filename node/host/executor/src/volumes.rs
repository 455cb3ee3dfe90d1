//! Converts claims, and waits for their data and their replicas. The daemons do the copying.

use std::time::Duration;

use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::json;
use skein_values::json::elements;
use skein_values::url::encode;
use skein_values::volume_replicas::CLASS;
use skein_values::volumes::{Conversion, ConvertRequest, Transfer, VolumeUse};
use skein_values::{size, wording};
use tokio::time::Instant;

use crate::api::{ApiRequest, Context, Method, Progress};
use crate::error::Error;

const CONVERT_PATH: &str = "/skein/v1/convert";
/// How long the pods of a claim may take to end.
const CONVERT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a copy may show no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(900);
/// How long the leader may take to choose the nodes of a new volume's replicas.
const REPLICA_CHOICE_TIMEOUT: Duration = Duration::from_secs(10);
/// The condition of a claim that says whether all its replicas are in sync.
const REPLICATED: &str = "Replicated";

/// What the nodes report about claims.
#[derive(Debug, Default, Deserialize)]
pub struct Usage {
    pub items: Vec<VolumeUse>,
    /// Why the items may be incomplete.
    pub warnings: Vec<String>,
}

/// The usage of a namespace's claims, or of the one named.
///
/// # Errors
/// When the API fails.
pub async fn usage(cx: Context<'_>, namespace: &str, name: &str) -> Result<Usage, Error> {
    let path = format!("/skein/v1/volumes?namespace={}&name={}", encode(namespace), encode(name));
    Ok(serde_json::from_value(cx.get(&path).await?)?)
}

/// A warning for each of these claims that will get no snapshot before an update.
///
/// # Errors
/// When the API fails.
pub async fn snapshot_warnings(cx: Context<'_>, namespace: &str, claims: &[&str]) -> Result<Vec<String>, Error> {
    if claims.is_empty() {
        return Ok(Vec::new());
    }
    let Usage { items, warnings } = usage(cx, namespace, "").await?;
    let certain = items.iter().filter(|claim| claims.contains(&claim.name.as_str())).filter_map(VolumeUse::warning);
    Ok(certain
        .chain(warnings.iter().map(|reason| format!("a claim may get no snapshot before this update: {reason}")))
        .collect())
}

/// Has a claim converted, or only checked, and waits until it has its data.
pub fn convert<'a>(cx: Context<'a>, request: &'a ConvertRequest) -> BoxFuture<'a, Result<Conversion, Error>> {
    Box::pin(async move {
        let conversion = send_conversion(cx, request).await?;
        if !request.dry_run {
            let (namespace, name) = (&request.namespace, &request.name);
            let advice =
                "its data is kept, and the copy is tried again; to go back, convert it to the class that it had";
            await_data(cx, namespace, name, &format!("{namespace}/{name}"))
                .await
                .map_err(|error| error.advise(advice))?;
        }
        Ok(conversion)
    })
}

async fn send_conversion(cx: Context<'_>, request: &ConvertRequest) -> Result<Conversion, Error> {
    let (progress, body) = (cx.progress(), json!(request));
    progress.show("waiting for its pods to end");
    let request =
        ApiRequest { method: Method::Post, path: CONVERT_PATH, body: Some(&body), timeout: Some(CONVERT_TIMEOUT) };
    Ok(serde_json::from_slice(&cx.api.send(request).await?.bytes().await?)?)
}

/// Whether a claim that does not exist was deleted by a conversion, which has not created it again.
pub(crate) async fn is_conversion_interrupted(cx: Context<'_>, namespace: &str, name: &str) -> Result<bool, Error> {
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
    cx: Context<'a>,
    progress: Progress<'a>,
    text: String,
    changed_at: Instant,
}

impl<'a> StallGuard<'a> {
    fn new(cx: Context<'a>) -> Self {
        StallGuard { cx, progress: cx.progress(), text: String::new(), changed_at: Instant::now() }
    }

    async fn show_and_pause(&mut self, text: String) -> Result<(), Error> {
        if text != self.text {
            (self.text, self.changed_at) = (text, Instant::now());
        } else if self.changed_at.elapsed() > STALL_TIMEOUT {
            return Err(Error::failed(format!("nothing has happened for {} s: {text}", STALL_TIMEOUT.as_secs())));
        }
        self.progress.show(&self.text);
        self.cx.api.sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

fn claim_path(namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{}/persistentvolumeclaims/{}", encode(namespace), encode(name))
}

/// Waits until a claim has the data that is being copied into it. `title` names that data.
///
/// # Errors
/// When the copy fails or stalls.
pub async fn await_data(cx: Context<'_>, namespace: &str, name: &str, title: &str) -> Result<(), Error> {
    let mut guard = StallGuard::new(cx);
    loop {
        let Usage { items, warnings } = usage(cx, namespace, name).await?;
        let claim =
            items.into_iter().next().ok_or_else(|| Error::failed(format!("the claim {namespace}/{name} is gone")))?;
        let text = match (claim.transfer, warnings.first()) {
            (Some(Transfer { failure: Some(reason), .. }), _) => {
                return Err(Error::failed(format!("{title} cannot be copied: {reason}")));
            }
            (Some(Transfer { is_verifying, done_bytes, total_bytes, .. }), _) => {
                let verb = if is_verifying { "comparing" } else { "copying" };
                format!("{title}: {verb}, {} of {}", size(done_bytes.min(total_bytes)), size(total_bytes))
            }
            (None, Some(warning)) => warning.clone(),
            (None, None)
                if claim.used_bytes.is_some()
                    && cx.get(&claim_path(namespace, name)).await?["status"]["phase"] == "Bound" =>
            {
                return Ok(());
            }
            (None, None) => format!("{title}: waiting for its volume"),
        };
        guard.show_and_pause(text).await?;
    }
}

/// Waits while further replicas of a claim are being made, and says how many there are. `None`: the claim is not replicated.
///
/// # Errors
/// When the replication stalls.
pub async fn await_replicas(cx: Context<'_>, namespace: &str, name: &str) -> Result<Option<String>, Error> {
    let mut guard = StallGuard::new(cx);
    loop {
        let stored = cx.get(&claim_path(namespace, name)).await?;
        let Some(condition) =
            elements(&stored["status"]["conditions"]).find(|condition| condition["type"] == REPLICATED)
        else {
            return Ok(None);
        };
        let state = String::from_iter(condition["message"].as_str());
        if condition["status"] == "True" {
            return Ok(Some(state));
        } else if !wording::is_copying(&state) && guard.changed_at.elapsed() > REPLICA_CHOICE_TIMEOUT {
            cx.warn(format!(
                "{namespace}/{name} has too few replicas to survive the loss of a machine; skein status says why"
            ));
            return Ok(Some(state));
        }
        guard.show_and_pause(format!("{namespace}/{name}: {state}")).await?;
    }
}
