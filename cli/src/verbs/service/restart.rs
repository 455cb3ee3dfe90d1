//! `service restart`: announces the restart, says what came of that, and waits until the daemon is back.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use skein_wire::Announced;
use tokio::time::timeout;

use super::installed;
use super::systemd::Systemd;
use crate::client::Client;
use crate::failure::Failure;
use crate::progress;
use crate::screen::print;
use crate::settings;
use crate::verbs::daemon::until_ready;

/// How long the daemon may take to start. An announcement has run out by then.
const START_TIMEOUT: Duration = Duration::from_secs(150);

/// Restarts the service's daemon, also if that cannot be announced.
///
/// # Errors
/// When the service does not run; then nothing was changed. Or when it does not start again.
pub(crate) async fn restart(asked_dir: Option<PathBuf>) -> Result<(), Failure> {
    let systemd = Systemd::find()?;
    if !systemd.is_active() {
        return Err(Failure::new("skein's service does not run").next("start it with: skein service install"));
    }
    let own_dir = installed(&systemd)?.map_or_else(|| asked_dir.clone(), |(_, dir)| dir);
    let dir = settings::data_dir(own_dir)?;
    if asked_dir.is_some() && settings::data_dir(asked_dir)? != dir {
        return Err(Failure::usage(format!("the service's node is in {}", dir.display())).next("leave --data-dir out"));
    }
    let client = Client::of(&dir);
    print(&format!("{}\n", progress::during("announcing the restart", announce(&client)).await))?;
    let begun = Instant::now();
    systemd.restart()?;
    if progress::during("starting", timeout(START_TIMEOUT, until_ready(&client))).await.is_err() {
        return Err(Failure::new("the daemon has stopped, and does not start again")
            .next(format!("read why: {}", systemd.log_command())));
    }
    print(&format!("The daemon is back after {:.1} s.\n", begun.elapsed().as_secs_f64()))
}

/// A daemon that hangs is restarted all the more.
async fn announce(client: &Client) -> Announced {
    let answer = client.post("/skein/v1/announce-restart", &json!({})).await.map_err(|error| error.to_string());
    let read = answer.and_then(|answer| serde_json::from_value(answer).map_err(|error| error.to_string()));
    read.unwrap_or_else(|why| Announced::Failed { why: format!("the running daemon cannot do that ({why})") })
}
