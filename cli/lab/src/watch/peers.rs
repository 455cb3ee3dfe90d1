//! What each host's skein says about the cluster: who leads, and how many nodes are alive.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::api::Api;
use crate::cluster::Cluster;
use crate::failure::LabResult;
use crate::timeline::{Event, PeerView, Timeline};

const INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Records each change of a peer's view. It returns only with an error.
pub(super) fn record_views(cluster: &Cluster, timeline: &Timeline) -> LabResult<()> {
    let mut last = BTreeMap::new();
    loop {
        for host in cluster.members() {
            let view = request_view(&cluster.api(host));
            if last.insert(host, view.clone()).as_ref() != Some(&view) {
                timeline.record(Event::PeerView { host, view })?;
            }
        }
        std::thread::sleep(INTERVAL);
    }
}

pub(crate) fn request_view(api: &Api) -> PeerView {
    let get = |path: &str| -> Option<Value> {
        let response = api.call(("GET", path), ("", &[]), RESPONSE_TIMEOUT).ok()?;
        serde_json::from_slice(&response.body).ok()
    };
    let Some(peers) = get("/skein/v1/peers") else { return PeerView::default() };
    // Without a leader, the response is a Status with no term.
    let leader = get("/skein/v1/leader").unwrap_or_default();
    let peers = peers["peers"].as_array().into_iter().flatten();
    PeerView {
        has_responded: true,
        leader: if leader["term"].is_u64() {
            leader["name"].as_str().unwrap_or_default().to_owned()
        } else {
            String::new()
        },
        term: leader["term"].as_u64().unwrap_or(0),
        alive: peers.filter(|peer| peer["state"] == "alive").count(),
    }
}
