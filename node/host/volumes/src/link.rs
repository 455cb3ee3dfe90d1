//! A primary's state for one copy: what is still to be sent, and what a flush waits for. The connection itself is in `link/connection.rs`.
//!
//! ```text
//! Down --connected--> Copying --all compared, and little left to send (or 60 s later)--> Synchronous
//!  ^                     |                                                                    |
//!  +---connection ends---+------connection ends, or a copy that is not required is overdue----+
//! ```
//!
//! 1. Between two flushes a disk promises no order, so a block's newest content serves for all its writes, and only a bit per block is
//!    queued. That holds only while flushes wait for the copy. So one with a state to protect writes in place only when `Synchronous`.
//! 2. A flush waits for a *required* copy in every phase, because the record may call it whole. If it is overdue, the link reports that it
//!    stalls, so that a majority can drop it. After `STALL_LIMIT` the flush fails: a process cannot die while it waits for one.
//! 3. A copy that is not required is disconnected when a flush goes on without it, because rule 1 no longer holds for it.
//! 4. Nothing is queued while `Down`. What the copy has missed shows in the stamps when it reconnects.
//! 5. While the daemon reports that the pod holds its lease, a majority is there and only slow. A flush then waits up to
//!    `LEASED_STALL_LIMIT`, since its failure would kill a pod that works.
//! 6. A copy that is ahead is reported as that and never as stalling, or a majority would drop the only copy with those writes.
//! 7. Only the daemon can have a copy dropped. So while it is away for an announced restart, a stall does not count towards those limits.
//! 8. Under replica fencing a flush waits without limit. Its pod is frozen meanwhile, and killed only if the service ends.
//!
//! A *ticket* numbers a request to make all that came before it durable. There are three counters:
//!
//! - `ticket` is the last one issued: to a flush, to the commit that ends a catch-up, or when a `Synchronous` copy gets a new token.
//! - `flushed` is the highest that the copy has confirmed. A flush is done when this reaches its ticket. Both counters outlast connections,
//!   so a flush that began while the link was down is satisfied by the next commit.
//! - `confirms` is the ticket of the last commit or new token (`Peer::required`). The link reports `Synced` only once `flushed` reaches it,
//!   so that an earlier confirmation cannot make the copy whole.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use skein_values::lineage::Flushes;

use crate::blocks::{BlockSet, by_extent};
use crate::orders::{LinkState, LinkStatus, Peer, Service};
use crate::store::Store;
use crate::wire::Checked;

mod connection;

pub(crate) use connection::Caller;

/// How long a flush waits for a copy that is silent or catching up, before the copy stalls.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// The same for a copy that shows it is working, from the end of the local flush. Commits pause for that long.
const SLOW_PATIENCE: Duration = Duration::from_secs(12);
/// How long a required copy may stall before the volume fails. A primary with a majority has dropped it long before; without one, its pods'
/// leases have ended, and their processes cannot die while they wait for a flush.
const STALL_LIMIT: Duration = Duration::from_secs(9);
const LEASED_STALL_LIMIT: Duration = Duration::from_secs(60);
/// For how long the daemon's report of a lease counts. It repeats it twice a second.
const LEASE_REPORT_LASTS: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Down,
    /// Writes are sent, and flushes wait only if the copy is required.
    Copying,
    /// Flushes wait.
    Synchronous,
}

/// What is to be sent. Each waiting flush adds at most two, so the queue is as short as the worker has threads.
#[derive(Debug)]
enum Item {
    Blocks(BlockSet),
    Commit(u64, Option<Flushes>),
    Flush(u64, Option<Flushes>),
    Restamp(Vec<u64>),
    Check(u32),
}

#[derive(Debug)]
struct State {
    peer: Peer,
    phase: Phase,
    /// When the copy was last heard of, or the connection ended. `None`: it has said goodbye.
    heard: Option<Instant>,
    socket: Option<TcpStream>,
    queue: VecDeque<Item>,
    /// The last ticket that was given out, and the last that the copy has flushed. Both outlast connections.
    ticket: u64,
    flushed: u64,
    /// The ticket that confirms this connection and the current token.
    confirms: u64,
    /// The extents whose stamps the copy lacks.
    unstamped: BTreeSet<u32>,
    /// How many extents were to be compared, and how many still are.
    differing: (usize, usize),
    /// How many comparisons or checks wait for the copy's answer.
    comparing: usize,
    /// The primary's flushes as of the last one begun; `None`: it has no sums.
    flushes: Option<Flushes>,
    /// Whether the copy of this connection has sums.
    has_sums: bool,
    /// The copy's last answer to a check: the extent, and what it has found.
    checked: Option<(u32, Option<Checked>)>,
    /// When the daemon last reported that the pod holds its lease.
    leased_at: Option<Instant>,
    /// Until when the daemon may be away for an announced restart.
    restart_until: Option<Instant>,
    is_replica_fenced: bool,
    is_stalling: bool,
    is_ahead: bool,
    differs: bool,
    is_closed: bool,
    problem: String,
}

/// A primary's link to one copy.
#[derive(Debug)]
pub(crate) struct Link {
    state: Mutex<State>,
    /// Wakes the sender.
    work: Condvar,
    /// Wakes flushes.
    progress: Condvar,
}

impl State {
    fn next_ticket(&mut self) -> u64 {
        self.ticket += 1;
        self.ticket
    }

    fn add(&mut self, range: &Range<u64>) {
        if !matches!(self.queue.back(), Some(Item::Blocks(_))) {
            self.queue.push_back(Item::Blocks(BlockSet::default()));
        }
        if let Some(Item::Blocks(blocks)) = self.queue.back_mut() {
            blocks.insert(range);
        }
        self.unstamped.extend(by_extent(range).map(|(extent, _)| extent));
    }

    fn push_flush(&mut self, ticket: u64) {
        self.queue.push_back(Item::Flush(ticket, self.flushes.clone()));
    }

    fn stall_limit(&self) -> Duration {
        if self.is_replica_fenced {
            return Duration::MAX;
        }
        let is_leased = self.leased_at.is_some_and(|at| at.elapsed() < LEASE_REPORT_LASTS);
        if is_leased { LEASED_STALL_LIMIT } else { STALL_LIMIT }
    }

    fn backlog(&self) -> impl Iterator<Item = &BlockSet> {
        self.queue.iter().filter_map(|item| if let Item::Blocks(blocks) = item { Some(blocks) } else { None })
    }

    /// Nothing that is read from now on reaches the copy through this connection.
    fn disconnect(&mut self) {
        if let Some(socket) = self.socket.take() {
            // The other end may have closed it already.
            let _ = socket.shutdown(Shutdown::Both);
        }
        if std::mem::replace(&mut self.phase, Phase::Down) != Phase::Down {
            self.heard = self.heard.map(|_| Instant::now());
        }
        self.queue.clear();
        self.unstamped.clear();
    }

    /// Whether a flush has waited too long. It began at `begun`, and has been on the local disk since `synced`.
    fn is_overdue(&self, begun: Instant, synced: Instant) -> bool {
        let Some(heard) = self.heard else { return true };
        match self.phase {
            Phase::Down => heard.min(begun).elapsed() > PATIENCE,
            Phase::Copying => begun.elapsed() > PATIENCE,
            Phase::Synchronous => heard.max(begun).elapsed() > PATIENCE || synced.elapsed() > SLOW_PATIENCE,
        }
    }
}

impl Link {
    pub(crate) fn new(peer: Peer, flushes: Option<Flushes>) -> Self {
        let state = State {
            peer,
            phase: Phase::Down,
            heard: Some(Instant::now()),
            socket: None,
            queue: VecDeque::new(),
            ticket: 0,
            flushed: 0,
            confirms: 0,
            unstamped: BTreeSet::new(),
            differing: (0, 0),
            comparing: 0,
            flushes,
            has_sums: false,
            checked: None,
            leased_at: None,
            restart_until: None,
            is_replica_fenced: false,
            is_stalling: false,
            is_ahead: false,
            differs: false,
            is_closed: false,
            problem: String::new(),
        };
        Link { state: Mutex::new(state), work: Condvar::new(), progress: Condvar::new() }
    }

    /// Takes new orders. `None` closes the link for good.
    pub(crate) fn instruct(&self, peer: Option<&Peer>) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.peer, peer.cloned().unwrap_or_default()).required;
        if peer.is_none() {
            state.is_closed = true;
            state.disconnect();
        } else if state.peer.required == before {
            return;
        } else if state.peer.required.is_some() && state.phase == Phase::Synchronous {
            let ticket = state.next_ticket();
            state.confirms = ticket;
            state.push_flush(ticket);
        }
        state.is_stalling = false;
        self.work.notify_all();
        self.progress.notify_all();
    }

    /// Takes from the orders how long a flush may wait.
    pub(crate) fn set_limits(&self, service: &Service) {
        let mut state = self.state.lock();
        state.leased_at = service.is_leased.then(Instant::now);
        state.restart_until = Instant::now().checked_add(Duration::from_millis(service.restart_ms));
        state.is_replica_fenced = service.is_replica_fenced;
    }

    /// Whether the copy's machine is shutting down.
    pub(crate) fn has_said_goodbye(&self) -> bool {
        self.state.lock().heard.is_none()
    }

    /// Notes a write that the local copy has.
    pub(crate) fn written(&self, range: &Range<u64>) {
        let mut state = self.state.lock();
        if state.phase != Phase::Down {
            state.add(range);
            // A thread that is woken under the lock only goes back to sleep.
            drop(state);
            self.work.notify_all();
        }
    }

    /// Asks the copy to flush. Returns the ticket to wait for, unless flushes do not wait for this copy.
    pub(crate) fn begin_flush(&self, flushes: Option<&Flushes>) -> Option<u64> {
        let mut state = self.state.lock();
        state.flushes = flushes.cloned();
        let ticket =
            (state.phase == Phase::Synchronous || state.peer.required.is_some()).then(|| state.next_ticket())?;
        // Otherwise the next commit has a later ticket.
        if state.phase == Phase::Synchronous {
            state.push_flush(ticket);
            drop(state);
            self.work.notify_all();
        }
        Some(ticket)
    }

    /// Waits until the copy has flushed a ticket, or is not required and too slow. Fails after [`STALL_LIMIT`].
    pub(crate) fn await_flush(&self, ticket: u64, begun: Instant) -> io::Result<()> {
        let synced = Instant::now();
        let (mut state, mut stalls_since) = (self.state.lock(), None);
        while state.flushed < ticket {
            let is_overdue = state.is_overdue(begun, synced);
            if state.peer.required.is_none() && (is_overdue || state.phase != Phase::Synchronous) {
                if state.phase == Phase::Synchronous {
                    state.disconnect();
                    self.work.notify_all();
                }
                break;
            }
            state.is_stalling |= is_overdue;
            if state.restart_until.is_some_and(|until| Instant::now() < until) {
                stalls_since = None;
            }
            if is_overdue && stalls_since.get_or_insert_with(Instant::now).elapsed() > state.stall_limit() {
                let why = "a replica does not respond, and no majority has allowed continuing without it";
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            self.progress.wait_for(&mut state, POLL_INTERVAL);
        }
        state.is_stalling = false;
        Ok(())
    }

    /// Whether [`Link::restamp`] has anything to send.
    pub(crate) fn has_unstamped(&self) -> bool {
        let state = self.state.lock();
        state.phase == Phase::Synchronous && !state.unstamped.is_empty()
    }

    /// Sends the stamps that the copy lacks, if it has been sent all else. Nothing may write meanwhile.
    pub(crate) fn restamp(&self, store: &Store) {
        let mut state = self.state.lock();
        if state.phase == Phase::Synchronous && state.flushed == state.ticket && state.backlog().next().is_none() {
            let unstamped = std::mem::take(&mut state.unstamped).into_iter();
            state
                .queue
                .push_back(Item::Restamp(unstamped.flat_map(|extent| [extent.into(), store.stamp(extent)]).collect()));
            self.work.notify_all();
        }
    }

    /// Whether a scrub includes this copy. `None`: it should, and must wait for it.
    pub(crate) fn is_scrubbed(&self) -> Option<bool> {
        let state = self.state.lock();
        if state.phase == Phase::Synchronous {
            return Some(state.has_sums && !state.differs);
        }
        state.peer.required.is_none().then_some(false)
    }

    /// Has the copy scrub an extent, once it has all writes so far. `None`: it cannot now.
    pub(crate) fn check(&self, extent: u32, timeout: Duration) -> Option<Checked> {
        let mut state = self.state.lock();
        if state.phase != Phase::Synchronous || !state.has_sums {
            return None;
        }
        state.checked = None;
        state.queue.push_back(Item::Check(extent));
        state.comparing += 1;
        self.work.notify_all();
        // The answer to an earlier check that timed out may still come first.
        let is_open = |state: &mut State| state.phase == Phase::Synchronous && state.comparing > 0;
        self.progress.wait_while_for(&mut state, is_open, timeout);
        let is_answered = state.phase == Phase::Synchronous && state.comparing == 0;
        state.checked.take().filter(|(answered, _)| is_answered && *answered == extent)?.1
    }

    /// A scrub has found that the copy differs.
    pub(crate) fn note_difference(&self) {
        self.state.lock().differs = true;
    }

    pub(crate) fn status(&self) -> LinkStatus {
        let state = self.state.lock();
        let (all, left) =
            (state.differing.0, state.differing.1 + state.backlog().map(BlockSet::extents).sum::<usize>());
        let link = match state.phase {
            _ if state.is_ahead => LinkState::Ahead,
            _ if state.differs => LinkState::Differs,
            _ if state.is_stalling => LinkState::Stalling,
            Phase::Down => LinkState::Down,
            Phase::Synchronous if state.flushed >= state.confirms => LinkState::Synced(state.peer.required),
            _ => LinkState::Copying((all.saturating_sub(left) * 99 / all.max(1)) as u8),
        };
        LinkStatus { state: link, problem: state.problem.clone() }
    }
}

/// The error that ends the service of a primary whose replica has seen a later epoch.
pub(crate) fn deposed(epoch: u64) -> io::Error {
    io::Error::other(format!("another node has claimed the volume, in epoch {epoch}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "depends on real time; tests/run runs it"]
    fn a_stall_counts_from_the_end_of_a_restart() {
        let link = Link::new(Peer { required: Some(1), ..Peer::default() }, None);
        link.state.lock().heard = None;
        let begun = Instant::now();
        link.set_limits(&Service { restart_ms: 2000, ..Service::default() });
        let error = link.await_flush(link.begin_flush(None).unwrap(), begun).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() > STALL_LIMIT + Duration::from_secs(1), "{:?}", begun.elapsed());
    }
}
