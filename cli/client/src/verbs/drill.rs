//! `drill`: what would stop without each machine and site, and cutting one machine off to see.

use std::io::{self, Write as _};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skein_status::drill::{AFTER_SECONDS, Drill, Forecast, Prediction, Request, Scope, Service};
use tokio::time::{Instant, sleep};

use crate::args::drill::DrillFlags;
use crate::client::{Client, ClientError};
use crate::failure::Failure;
use crate::progress;
use crate::screen::{Screen, print, printable};
use crate::table::Table;

const DRILLS: &str = "/skein/v1/drills";
/// A large cluster's forecasts take a while.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For how long, and how often, a report that lacks something is asked for again: the machine may still be finding its peers.
const REPORT_PATIENCE: Duration = Duration::from_secs(20);
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Prints the forecasts, or runs a drill and prints its report.
///
/// # Errors
/// When the daemon is unreachable or refuses, or there is no such machine.
pub(crate) async fn run(client: Client, flags: DrillFlags) -> Result<(), Failure> {
    let client = client.within(TIMEOUT);
    let (value, lines) = if let (Some(machine), Some(length)) = (&flags.machine, flags.length) {
        let drill = Box::pin(cut_off(&client, machine, length)).await?;
        (json!(drill), report_lines(&drill))
    } else {
        let mut answer: Value = read(progress::during("trying each loss", client.get("/skein/v1/drill")).await)?;
        let mut forecasts: Vec<Forecast> = read(Ok(answer["items"].take()))?;
        if let Some(name) = &flags.machine {
            forecasts.retain(|forecast| forecast.lost == *name);
            if forecasts.is_empty() {
                let what = format!("no reachable machine or site is called \"{name}\"");
                return Err(Failure::new(what).next("list them with: skein drill"));
            }
        }
        // Earlier releases have none.
        let strict = read::<Option<Vec<String>>>(Ok(answer["strictAccounts"].take()))?.unwrap_or_default();
        let mut lines = forecast_lines(&forecasts);
        if !strict.is_empty() {
            lines.extend([
                String::new(),
                format!(
                    "These ServiceAccounts are strict, and are served only where a majority is: {}.",
                    strict.join(", ")
                ),
            ]);
        }
        (json!({ "items": forecasts, "strictAccounts": strict }), lines)
    };
    match flags.output {
        Some(_) => print(&format!("{value:#}\n")),
        None => Screen::stdout().print_lines(lines.iter().map(|line| printable(line))),
    }
}

fn read<T: DeserializeOwned>(answer: Result<Value, ClientError>) -> Result<T, Failure> {
    match answer {
        Err(ClientError::Refused { code: 404, .. }) => {
            Err(Failure::new("the server is an older skein, which has no drills").next("upgrade that node"))
        }
        answer => Ok(serde_json::from_value(answer?).map_err(ClientError::OtherVersion)?),
    }
}

async fn cut_off(client: &Client, machine: &str, length: Duration) -> Result<Drill, Failure> {
    let begin = json!(Request::Begin { machine: machine.to_owned(), seconds: length.as_secs() });
    let begun: Drill = read(progress::during("preparing", client.post(DRILLS, &begin)).await)?;
    let seconds = begun.seconds;
    // Without stderr there is nobody to tell.
    let _ = writeln!(
        io::stderr(),
        "{machine} is cut off for {seconds} s. It returns by itself, also if you end this command."
    );
    progress::during("connecting to the Services", sleep(Duration::from_secs(seconds + AFTER_SECONDS))).await;
    let (known, asked) = (begun.warnings.len(), Instant::now());
    let request = json!(Request::Report(Box::new(begun)));
    loop {
        let report = read::<Drill>(client.post(DRILLS, &request).await);
        if report.as_ref().is_ok_and(|report| report.warnings.len() == known) || asked.elapsed() > REPORT_PATIENCE {
            return report;
        }
        sleep(ASK_EVERY).await;
    }
}

fn forecast_lines(forecasts: &[Forecast]) -> Vec<String> {
    let mut table = Table::new(&["WITHOUT", "MAJORITY", "PODS THAT MOVE", "WOULD STOP"]);
    for forecast in forecasts {
        let lost = match forecast.scope {
            Scope::Machine => forecast.lost.clone(),
            Scope::Site => format!("site {}", forecast.lost),
        };
        let majority = if forecast.majority_remains { "remains" } else { "lost" };
        let stops = match (forecast.stops.first(), forecast.stops.len() + forecast.more) {
            (None, _) => "nothing".to_owned(),
            (Some(stop), 1) => stop.what.clone(),
            (Some(stop), all) => format!("{} and {} more", stop.what, all - 1),
        };
        table.rows.push(vec![lost, majority.to_owned(), forecast.moves.to_string(), stops]);
    }
    let mut lines = table.lines();
    for forecast in forecasts.iter().filter(|forecast| !forecast.stops.is_empty()) {
        lines.extend([String::new(), format!("Without {}:", forecast.subject())]);
        for stop in &forecast.stops {
            lines.extend([format!("  {} would stop: {}.", stop.what, stop.why), format!("    {}", stop.advice)]);
        }
        lines.extend((forecast.more > 0).then(|| format!("  And {} more.", forecast.more)));
    }
    lines
}

fn report_lines(drill: &Drill) -> Vec<String> {
    let (machine, witnesses) = (&drill.forecast.lost, drill.witnesses.join(", "));
    let mut lines = vec![format!("{machine} was cut off for {} s, watched by {witnesses}.", drill.seconds)];
    let mut table = Table::new(&["SERVICE", "PREDICTED", "WITHOUT AN ANSWER"]);
    table.rows = drill.services.iter().map(row).collect();
    lines.extend(if table.rows.is_empty() {
        vec!["No Service leads to a ready pod.".to_owned()]
    } else {
        table.lines()
    });
    lines.extend(drill.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}

fn row(service: &Service) -> Vec<String> {
    let predicted = match service.predicted {
        Prediction::Unaffected => "unaffected",
        Prediction::Continues => "continues",
        Prediction::Moves => "moves",
        Prediction::Stops => "stops",
    };
    let seconds =
        service.seconds_without_answer.map_or_else(|| "not tried".to_owned(), |seconds| format!("{seconds} s"));
    vec![format!("{}/{}", service.namespace, service.name), predicted.to_owned(), seconds]
}
