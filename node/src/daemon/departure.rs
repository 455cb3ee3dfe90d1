//! How long the daemon of a node goes on that has left its cluster: its pods are stopped first, each in the time that it has for it.
//! And of one that only stops: the voters go on without it first.

use std::time::Duration;

use skein_core::node::Input;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::core_handle::CoreHandle;

/// How long whoever asked the node to leave waits for its pods: a little longer than they have to stop if nobody says otherwise. With all
/// that comes before, it is less than a request may take.
pub(super) const USUAL: Duration = Duration::from_secs(35);
/// How long pods may take that were given more time.
const LONGEST: Duration = Duration::from_secs(600);
/// How often it is looked what still runs.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a daemon that stops waits to be out of the voters; then it stays one.
const RESIGN_LIMIT: Duration = Duration::from_secs(3);

/// Leaves the voters until the next start, so that machines which are switched off cost the others no majority.
pub(super) async fn resign_vote(core: &CoreHandle) {
    if !core.query(|node, _| node.leadership().quorate).await.unwrap_or(false) {
        return;
    }
    let begun = Instant::now();
    // A core that has ended is no voter to wait for.
    let _ = core.input(Input::Stopping).await;
    while begun.elapsed() < RESIGN_LIMIT && core.query(|node, _| node.is_spare_voter()).await.unwrap_or(false) {
        sleep(LOOK_EVERY / 4).await;
    }
}

/// Waits until the pods of a node that has left are stopped; those that are not by then.
pub(super) async fn pods_stop(core: &CoreHandle, limit: Duration) -> Vec<String> {
    let left = || {
        let core = core.clone();
        // A core that has ended stops nothing any more.
        async move { core.query(|node, _| node.stopping_pods()).await.unwrap_or_default() }
    };
    until_none(left, limit).await
}

/// Waits for the last pods, and logs what runs on: the engine can fall silent after `skein leave` was answered.
pub(super) async fn wait_or_warn(core: &CoreHandle) {
    let pods = pods_stop(core, LONGEST).await;
    if let Ok(Some(warning)) = core.query(|node, _| node.left_running()).await {
        warn!("{warning}");
    } else if !pods.is_empty() {
        let (minutes, pods) = (LONGEST.as_secs() / 60, pods.join(", "));
        warn!("these pods have not stopped within {minutes} minutes; remove their containers by hand: {pods}");
    }
}

async fn until_none<F: Future<Output = Vec<String>>>(mut left: impl FnMut() -> F, limit: Duration) -> Vec<String> {
    let begun = Instant::now();
    loop {
        let pods = left().await;
        if pods.is_empty() || begun.elapsed() >= limit {
            return pods;
        }
        sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_daemon_waits_for_pods_that_stop_and_not_for_ever() {
        let mut pods = vec!["shop/web".to_owned(), "shop/db".to_owned()];
        let left = || {
            pods.pop();
            std::future::ready(pods.clone())
        };
        assert_eq!(until_none(left, LONGEST).await, [""; 0]);
        assert_eq!(until_none(|| std::future::ready(vec!["shop/web".to_owned()]), Duration::ZERO).await, ["shop/web"]);
    }
}
