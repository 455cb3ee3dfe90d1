//! The signals that stop the daemon, and its wait for what the node hands over first. `skein-core`'s `shutdown` has the rules.

use std::io;
use std::path::Path;
use std::time::Duration;

use skein_core::node::Input;
use skein_handle::core_handle::CoreHandle;
use skein_volumes::Host;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::restart;

/// How long a daemon that stops waits for the voters.
const DAEMON_LIMIT: Duration = Duration::from_secs(3);
/// How long a shutdown waits, or a daemon for the pods that it stops: pods serve for up to 15 s and then have 30 s to end. The unit's `TimeoutStopSec` leaves time for the rest.
const MACHINE_LIMIT: Duration = Duration::from_secs(55);
/// How long a shutdown waits for other nodes to drop its replicas.
const DROP_LIMIT: Duration = Duration::from_secs(5);
/// The time for a decision that this node has stored to be acknowledged to its proposer.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(300);
const SYSTEMD_LIMIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// Only the daemon. Its pods, volumes and network go on, except for pods that fencing would kill: those are stopped gracefully.
    Daemon,
    /// Only the daemon, which is started again. That is announced, so that pods with a lease go on too.
    Restart,
    /// The whole machine.
    Machine,
}

/// The signals that stop the daemon. One that comes early waits to be received.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// How an init system other than systemd announces a shutdown.
    shutdown: Signal,
    /// How it announces a restart.
    restart: Signal,
}

impl Signals {
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            shutdown: signal(SignalKind::user_defined1())?,
            restart: signal(SignalKind::user_defined2())?,
        })
    }

    pub(super) async fn receive(&mut self) -> Stop {
        tokio::select! {
            _ = self.interrupt.recv() => Stop::Daemon,
            _ = self.terminate.recv() => meant_by_systemd().await,
            _ = self.shutdown.recv() => Stop::Machine,
            _ = self.restart.recv() => Stop::Restart,
        }
    }
}

/// systemd sends the same signal for all three.
async fn meant_by_systemd() -> Stop {
    if !Path::new("/run/systemd/system").exists() {
        Stop::Daemon
    } else if is_systemd_stopping().await {
        Stop::Machine
    } else if restart::is_systemd_restarting().await {
        Stop::Restart
    } else {
        Stop::Daemon
    }
}

async fn is_systemd_stopping() -> bool {
    let state = tokio::process::Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
    matches!(timeout(SYSTEMD_LIMIT, state).await, Ok(Ok(state)) if state.stdout.starts_with(b"stopping"))
}

/// Returns once the node has handed over what it should, or its time is up.
pub(super) async fn hand_over(core: &CoreHandle, stop: Stop) {
    if stop == Stop::Restart {
        restart::announce(core).await;
    }
    let (input, limit, message) = match stop {
        Stop::Daemon => {
            (Input::Stopping, DAEMON_LIMIT, "stopping; containers keep running, unless they must fail over")
        }
        Stop::Restart => (Input::Stopping, DAEMON_LIMIT, "stopping; containers keep running"),
        Stop::Machine => {
            (Input::ShuttingDown, MACHINE_LIMIT, "the machine shuts down; handing over, and stopping pods")
        }
    };
    info!("{message}");
    let begun = Instant::now();
    let mut deadline = begun + limit;
    // If the core has stopped, there is nothing to wait for.
    let _ = core.input(input).await;
    while let Ok((Some(what), is_ending_pods)) =
        core.query(|node, _| (node.stop_waits_for(), node.is_ending_pods())).await
    {
        if is_ending_pods {
            deadline = (Instant::now() + limit).min(begun + MACHINE_LIMIT);
        }
        if Instant::now() >= deadline {
            return warn!("this node has waited {} s for {what}, and stops now", begun.elapsed().as_secs());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Stops receiving, and returns once no other node's pods depend on this node's replicas, or its time is up.
pub(super) async fn withdraw_replicas(core: &CoreHandle, host: Host) {
    let is_required = async || core.query(|node, _| node.has_required_replica()).await.unwrap_or(false);
    if !is_required().await {
        return;
    }
    let withdrawal = async {
        // It fails only by a panic, and the receiver is then ended with the other processes.
        let _ = spawn_blocking(move || host.stop_receiving()).await;
        while is_required().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    match timeout(DROP_LIMIT, withdrawal).await {
        Ok(()) => sleep(ACKNOWLEDGEMENT_DELAY).await,
        Err(_) => {
            warn!("other nodes have not dropped this node's replicas, so their pods may be frozen until it returns");
        }
    }
}
