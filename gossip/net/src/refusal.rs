//! Counts refusals by reason, logs each source and reason once a minute, and tracks temporarily banned members.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use skein_gossip::offences::Offences;
use skein_gossip::once::LogThrottle;
use skein_gossip::{Instant, NodeId, Offence};

use crate::metrics::Counter;

/// The most addresses of members that are remembered; beyond it they are learned again.
const KNOWN_ADDRESSES: usize = 4096;

/// Why something was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// A connection did not authenticate: garbage, silence, or another protocol.
    Handshake,
    /// The per-address handshake limit was reached.
    HandshakesOfAddress,
    /// The total handshake limit was reached.
    Handshakes,
    /// The per-peer connection limit was reached.
    Connections,
    /// An address reached its limit of non-member connections; the oldest was evicted.
    StrangersOfAddress,
    /// The limit of non-member connections was reached; the busiest address lost its oldest.
    Strangers,
    /// A non-member stayed connected for longer than admission takes.
    StrangerStayed,
    /// A non-member requested a members-only protocol.
    StrangerStream,
    /// A member reached its stream limit.
    Streams,
    /// A stream had no valid header.
    StreamHead,
    /// An address exceeded its admission limit.
    AdmissionsOfAddress,
    /// The total admission limit was exceeded.
    Admissions,
    /// A request for admission that was broken off, or too long.
    AdmissionBroken,
    /// A banned member tried to connect.
    Offender,
    /// A member that read nothing for long lost its connection.
    Stalled,
    /// More peers were announced on the local network than are remembered; all were forgotten.
    Announced,
    /// The network was asked for more than it can do at once.
    Busy,
    /// A non-link-local IPv6 peer connected, and IPv6 is not configured.
    NotOnLink,
    /// A member reached its limit of circuits, or this node relays as many as it may.
    Circuits,
}

impl Refusal {
    /// All of them.
    pub const ALL: [Refusal; 19] = [
        Refusal::Handshake,
        Refusal::HandshakesOfAddress,
        Refusal::Handshakes,
        Refusal::Connections,
        Refusal::StrangersOfAddress,
        Refusal::Strangers,
        Refusal::StrangerStayed,
        Refusal::StrangerStream,
        Refusal::Streams,
        Refusal::StreamHead,
        Refusal::AdmissionsOfAddress,
        Refusal::Admissions,
        Refusal::AdmissionBroken,
        Refusal::Offender,
        Refusal::Stalled,
        Refusal::Announced,
        Refusal::Busy,
        Refusal::NotOnLink,
        Refusal::Circuits,
    ];

    /// How metrics and the log name it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Refusal::Handshake => "handshake",
            Refusal::HandshakesOfAddress => "handshakes-of-address",
            Refusal::Handshakes => "handshakes",
            Refusal::Connections => "connections",
            Refusal::StrangersOfAddress => "strangers-of-address",
            Refusal::Strangers => "strangers",
            Refusal::StrangerStayed => "stranger-stayed",
            Refusal::StrangerStream => "stranger-stream",
            Refusal::Streams => "streams",
            Refusal::StreamHead => "stream-head",
            Refusal::AdmissionsOfAddress => "admissions-of-address",
            Refusal::Admissions => "admissions",
            Refusal::AdmissionBroken => "admission-broken",
            Refusal::Offender => "offender",
            Refusal::Stalled => "stalled",
            Refusal::Announced => "announced",
            Refusal::Busy => "busy",
            Refusal::NotOnLink => "not-on-link",
            Refusal::Circuits => "circuits",
        }
    }
}

/// The count of each [`Refusal`], in the order of [`Refusal::ALL`].
pub type Refusals = [u64; Refusal::ALL.len()];
/// The count of each [`Offence`], in the order of [`Offence::ALL`].
pub type OffenceCounts = [u64; Offence::ALL.len()];

/// Counters, log throttling and bans.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    refusals: [Counter; Refusal::ALL.len()],
    offence_counts: [Counter; Offence::ALL.len()],
    log_throttle: Mutex<LogThrottle<(String, &'static str)>>,
    offences: Mutex<Offences>,
    /// Whether any member was ever banned: a fast path for the per-frame check.
    any: AtomicBool,
    known: RwLock<BTreeSet<IpAddr>>,
}

impl Guard {
    /// Counts and logs a refusal.
    pub(crate) fn refuse(&self, now: Instant, source: &dyn Display, refusal: Refusal) {
        if let Some(counter) = Refusal::ALL.iter().position(|known| *known == refusal) {
            self.refusals[counter].add(1);
        }
        if let Some(unsaid) = self.log_throttle.lock().should_log(now, (source.to_string(), refusal.name())) {
            tracing::warn!(%source, reason = refusal.name(), unsaid, "refused");
        }
    }

    /// Records an offence. Returns the ban's duration if it causes one.
    pub(crate) fn offence(&self, now: Instant, peer: NodeId, offence: Offence, what: &str) -> Option<Duration> {
        if let Some(counter) = Offence::ALL.iter().position(|known| *known == offence) {
            self.offence_counts[counter].add(1);
        }
        if let Some(unsaid) = self.log_throttle.lock().should_log(now, (peer.to_string(), offence.name())) {
            let reason = offence.name();
            tracing::warn!(%peer, reason, what, unsaid, "a member broke the protocol, its connection was dropped");
        }
        let refused = self.offences.lock().record(now, peer, offence);
        self.any.fetch_or(refused.is_some(), Ordering::Relaxed);
        refused
    }

    /// Whether a member is banned.
    pub(crate) fn is_banned(&self, now: Instant, peer: &NodeId) -> bool {
        self.any.load(Ordering::Relaxed) && self.offences.lock().is_banned(now, peer)
    }

    /// The banned members.
    pub(crate) fn refused(&self, now: Instant) -> Vec<NodeId> {
        self.offences.lock().refused(now).collect()
    }

    /// Records a member's address, whose handshakes then do not compete with non-members'.
    pub(crate) fn learn(&self, address: IpAddr) {
        let mut known = self.known.write();
        if known.len() >= KNOWN_ADDRESSES && !known.contains(&address) {
            known.clear();
        }
        known.insert(address.to_canonical());
    }

    /// Whether a member is, or was, at this address.
    pub(crate) fn knows(&self, address: IpAddr) -> bool {
        self.known.read().contains(&address)
    }

    pub(crate) fn counts(&self) -> (Refusals, OffenceCounts) {
        (self.refusals.each_ref().map(Counter::get), self.offence_counts.each_ref().map(Counter::get))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_a_name_and_a_count_of_its_own() {
        let names: BTreeSet<_> = Refusal::ALL.iter().map(|refusal| refusal.name()).collect();
        assert_eq!(names.len(), Refusal::ALL.len());
        let guard = Guard::default();
        for (n, refusal) in Refusal::ALL.into_iter().enumerate() {
            (0..=n).for_each(|_| guard.refuse(Instant::ZERO, &"10.0.0.1", refusal));
        }
        assert!(guard.counts().0.iter().enumerate().all(|(n, count)| *count == n as u64 + 1));
    }
}
