//! Probes tunnel connectivity by connecting to each node's pod network address. A refused connection counts as reachable.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use skein_core::node::Input;
use skein_handle::core_handle::CoreHandle;
use skein_handle::network::Wanted;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// The probe interval.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// Nodes probed per round, in rotation.
const AT_ONCE: usize = 16;
/// The probe timeout: long enough to detect a failed node and to send four packets.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// The probed port. The API usually listens there, so it is open.
const PORT: u16 = 7443;

/// Probes the plan's nodes in rotation forever and reports unreachable ones to the core.
pub(super) async fn watch(core: CoreHandle, wanted: watch::Receiver<Wanted>) {
    let mut tick = interval(ASK_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut silent, mut last) = (BTreeSet::<Ipv4Addr>::new(), Ipv4Addr::UNSPECIFIED);
    loop {
        tick.tick().await;
        let plan = wanted.borrow().plan.clone();
        let peers: BTreeSet<Ipv4Addr> = plan.iter().flat_map(|plan| &plan.peers).map(|peer| peer.address).collect();
        let turn = turn_after(&peers, last);
        let answered = join_all(turn.iter().map(|address| answers(SocketAddr::from((*address, PORT))))).await;
        let was_silent = !silent.is_empty();
        silent.retain(|address| peers.contains(address));
        last = turn.last().copied().unwrap_or(last);
        for (address, answered) in turn.into_iter().zip(answered) {
            if answered {
                silent.remove(&address);
            } else {
                silent.insert(address);
            }
        }
        // Report every round, since a node considered down may be back.
        if was_silent || !silent.is_empty() {
            // Not needed if the core has stopped.
            let _ = core.input(Input::TunnelsBlocked(silent.clone())).await;
        }
    }
}

/// The nodes to probe after `last`.
fn turn_after(peers: &BTreeSet<Ipv4Addr>, last: Ipv4Addr) -> Vec<Ipv4Addr> {
    let (before, after): (Vec<Ipv4Addr>, Vec<Ipv4Addr>) = peers.iter().partition(|address| **address <= last);
    after.into_iter().chain(before).take(AT_ONCE).collect()
}

/// Whether the probe gets any response. A local routing error counts too, since opening a port would not fix it.
async fn answers(address: SocketAddr) -> bool {
    let tried = timeout(ANSWER_LIMIT, TcpStream::connect(address)).await;
    tried.is_ok_and(|tried| tried.err().is_none_or(|error| error.kind() != ErrorKind::TimedOut))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_node_has_its_turn() {
        let peers: BTreeSet<Ipv4Addr> = (1..=40).map(|n| Ipv4Addr::new(10, 160, n, 1)).collect();
        let (mut last, mut asked) = (Ipv4Addr::UNSPECIFIED, BTreeSet::new());
        for _ in 0..3 {
            let turn = turn_after(&peers, last);
            assert_eq!(turn.len(), AT_ONCE);
            last = *turn.last().unwrap();
            asked.extend(turn);
        }
        assert_eq!(asked, peers);
        assert!(turn_after(&BTreeSet::new(), last).is_empty());
    }

    #[tokio::test]
    async fn a_refused_connection_counts_as_reachable() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert!(answers(address).await);
        drop(listener);
        assert!(answers(address).await);
    }
}
