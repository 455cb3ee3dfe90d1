//! A node that has left its cluster stops its pods within their grace periods.

use std::time::Duration;

use skein_handle::core_handle::CoreHandle;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// How long a leave request waits for pods: slightly over the default grace period, and in total below the request timeout.
pub(crate) const USUAL: Duration = Duration::from_secs(35);
/// The limit for pods with longer grace periods.
const LONGEST: Duration = Duration::from_secs(600);
/// How often to poll for running pods.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits for a departed node's pods to stop. Returns those still running at the timeout.
pub(crate) async fn pods_stop(core: &CoreHandle, limit: Duration) -> Vec<String> {
    let left = || {
        let core = core.clone();
        // A stopped core cannot stop any more pods.
        async move { core.query(|node, _| node.stopping_pods()).await.unwrap_or_default() }
    };
    until_none(left, limit).await
}

/// Waits for the last pods and logs any still running: the engine may stop responding after `skein leave` has returned.
pub(crate) async fn wait_or_warn(core: &CoreHandle) {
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
        sleep(POLL_INTERVAL).await;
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
