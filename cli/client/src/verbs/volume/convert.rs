//! `skein volume convert`, and following a copy into a claim. The daemons do the work, so it goes on if the command is interrupted.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use skein_history::report::List;
use skein_values::json::elements;
use skein_values::size;
use skein_values::volumes::{Conversion, ConvertRequest, Transfer, VolumeUse};
use skein_values::wording;

use super::{path_of, split};
use crate::args::ConvertFlags;
use crate::client::{Client, ClientError, encode};
use crate::failure::Failure;
use crate::progress;
use crate::screen::{Screen, printable};
use crate::verbs::history::warn;
use crate::verbs::undo::confirm;

/// How long the pods of a claim may take to end.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a copy may show no progress.
const STANDSTILL_TIMEOUT: Duration = Duration::from_secs(900);
/// How often progress gets a line where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The reason of a claim's condition while not all of its copies are whole, and what its message has while one is being made.
const REPLICATED: &str = "Replicated";
/// How long the leader may take to choose the nodes of a new volume's copies.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `volume convert`.
///
/// # Errors
/// When the claim cannot be converted, the user does not agree, or the copy fails.
pub(crate) async fn run(client: Client, flags: ConvertFlags) -> Result<(), Failure> {
    let ConvertFlags { claim, to, size: new_size, yes, dry_run, .. } = flags;
    let (namespace, name) = split(&claim)?;
    let request = ConvertRequest {
        namespace: namespace.into(),
        name: name.into(),
        class: to.clone(),
        size: new_size,
        dry_run: true,
    };
    let planned = send(&client, &request).await?;
    if planned.is_needed {
        let data = planned.bytes.map_or_else(|| "its data".to_owned(), |bytes| format!("its {}", size(bytes)));
        let pods = planned.restarts.iter().map(|pod| format!("  restart Pod {namespace}/{pod}"));
        let first = format!("{claim} gets the class {to}. Its pods wait while {data} are copied and compared.");
        Screen::stdout().print_lines(std::iter::once(first).chain(pods).map(|line| printable(&line)))?;
        warn(&planned.warnings);
    }
    if dry_run {
        return Ok(());
    } else if planned.is_needed {
        confirm("Convert it?", yes)?;
    }
    convert(&client, ConvertRequest { dry_run: false, ..request }).await?;
    let copies = await_copies(&client, &claim).await?.map_or_else(String::new, |state| format!(": {state}"));
    Screen::stdout().print_lines([printable(&format!("{claim} has the class {to}{copies}."))])
}

/// Has a claim converted, or only checked, and waits until it has its data.
///
/// # Errors
/// As [`run`].
pub(crate) async fn convert(client: &Client, request: ConvertRequest) -> Result<Conversion, Failure> {
    let conversion = progress::during("waiting for its pods to end", send(client, &request)).await?;
    if !request.dry_run {
        let claim = format!("{}/{}", request.namespace, request.name);
        let back = "its data is kept, and the copy is tried again; to go back, convert it to the class that it had";
        await_data(client, &claim, &claim).await.map_err(|failure| failure.next(back))?;
    }
    Ok(conversion)
}

/// Whether a claim that does not exist was ended by a conversion, which has not created it again.
///
/// # Errors
/// When the daemon is unreachable.
pub(crate) async fn is_interrupted(client: &Client, namespace: &str, name: &str) -> Result<bool, ClientError> {
    let class = skein_values::volume_replicas::CLASS.to_owned();
    let request = ConvertRequest { namespace: namespace.into(), name: name.into(), class, size: None, dry_run: true };
    match client.post("/skein/v1/convert", &json!(request)).await {
        // With 422 it is one that cannot be finished now.
        Err(ClientError::Refused { code, .. }) => Ok(code == 422),
        answer => answer.map(|_| true),
    }
}

async fn send(client: &Client, request: &ConvertRequest) -> Result<Conversion, Failure> {
    match client.within(REQUEST_TIMEOUT).post("/skein/v1/convert", &json!(request)).await {
        Err(ClientError::Refused { is_unknown_path: true, .. }) => {
            Err(Failure::new("that node's skein converts no volumes").next("upgrade it, and restart its daemon"))
        }
        answer => Ok(serde_json::from_value(answer?).map_err(ClientError::OtherVersion)?),
    }
}

/// What the nodes say of the claims of a namespace, or of all. An earlier release says nothing.
///
/// # Errors
/// When the daemon is unreachable.
pub(crate) async fn usage(client: &Client, namespace: &str, name: &str) -> Result<List<VolumeUse>, ClientError> {
    match client.get(&format!("/skein/v1/volumes?namespace={}&name={}", encode(namespace), encode(name))).await {
        Err(ClientError::Refused { code: 404, .. }) => Ok(List { items: Vec::new(), warnings: Vec::new() }),
        answer => serde_json::from_value(answer?).map_err(ClientError::OtherVersion),
    }
}

/// A line of progress on stderr.
struct Progress {
    spinner: indicatif::ProgressBar,
    text: String,
    changed_at: Instant,
    printed_at: Instant,
}

impl Progress {
    fn new() -> Self {
        let now = Instant::now();
        Progress { spinner: progress::spinner(), text: String::new(), changed_at: now, printed_at: now }
    }

    /// Fails if it has been the same for too long.
    async fn show(&mut self, text: String) -> Result<(), Failure> {
        if text != self.text {
            self.changed_at = Instant::now();
            self.text = text;
        } else if self.changed_at.elapsed() > STANDSTILL_TIMEOUT {
            return Err(Failure::new(format!("nothing has happened for {} s: {text}", STANDSTILL_TIMEOUT.as_secs())));
        }
        self.spinner.set_message(printable(&self.text));
        if !io::stderr().is_terminal() && self.printed_at.elapsed() > LINE_INTERVAL {
            self.printed_at = Instant::now();
            crate::verbs::compose::note(&self.text);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// Waits until a claim has the data that is being copied into it. `title` names that data.
///
/// # Errors
/// When the copy fails or stands still.
pub(crate) async fn await_data(client: &Client, claim: &str, title: &str) -> Result<(), Failure> {
    let (namespace, name) = split(claim)?;
    let mut progress = Progress::new();
    loop {
        let List { items, warnings } = usage(client, namespace, name).await?;
        let found = items.into_iter().next().ok_or_else(|| Failure::new(format!("the claim {claim} is gone")))?;
        let text = match (found.transfer, warnings.first()) {
            (Some(Transfer { failure: Some(why), .. }), _) => {
                return Err(Failure::new(printable(&format!("{title} cannot be copied: {why}"))));
            }
            (Some(Transfer { is_verifying, done_bytes, total_bytes, .. }), _) => {
                let verb = if is_verifying { "comparing" } else { "copying" };
                format!("{title}: {verb}, {} of {}", size(done_bytes.min(total_bytes)), size(total_bytes))
            }
            (None, Some(warning)) => warning.clone(),
            (None, None) if found.used_bytes.is_some() && is_bound(&client.get(&path_of(claim)?).await?) => {
                return Ok(());
            }
            (None, None) => format!("{title}: waiting for its volume"),
        };
        progress.show(text).await?;
    }
}

fn is_bound(claim: &Value) -> bool {
    claim["status"]["phase"] == "Bound"
}

/// Waits while further copies of a claim are being made, and says how many there are. `None`: it is not replicated.
///
/// # Errors
/// When the copying stands still.
pub(crate) async fn await_copies(client: &Client, claim: &str) -> Result<Option<String>, Failure> {
    let mut progress = Progress::new();
    loop {
        let stored = client.get(&path_of(claim)?).await?;
        let mut conditions = elements(&stored["status"]["conditions"]);
        let Some(condition) = conditions.find(|it| it["type"] == REPLICATED) else { return Ok(None) };
        let state = condition["message"].as_str().unwrap_or("");
        if condition["status"] == "True" {
            return Ok(Some(state.to_owned()));
        } else if !wording::is_copying(state) && progress.changed_at.elapsed() > CHOICE_TIMEOUT {
            warn(&[format!("{claim} has too few copies to survive the loss of a machine; skein status says why")]);
            return Ok(Some(state.to_owned()));
        }
        progress.show(format!("{claim}: {state}")).await?;
    }
}
