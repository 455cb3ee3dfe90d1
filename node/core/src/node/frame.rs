//! The frames that peers send each other. New ones are added at the end: earlier releases read them by their position.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use skein_crdt_state::exchange::Exchange;
use skein_crdt_state::{Envelope, NameKey, WriteId};

use super::{decision, spread};
use crate::election::SetVersion;
use crate::lease;

/// What peers say to each other.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Frame {
    /// For the failure detector.
    Membership(Vec<u8>),
    /// For the election.
    Election(Vec<u8>),
    /// For anti-entropy.
    Exchange(Exchange),
    /// News, sent at once.
    Push {
        /// What was said.
        envelopes: Vec<Arc<Envelope>>,
        /// Asks to be told under this token when all of it is on the receiver's disk.
        token: Option<u64>,
        /// Peers to pass it on to.
        pass_to: Vec<spread::ShortId>,
    },
    /// "What you pushed under this token is on my disk."
    Stored {
        /// The token.
        token: u64,
    },
    /// "Decide this write."
    Decide(Box<decision::Ask>),
    /// "So", and what the other may lack of the object.
    Decided {
        /// Which question.
        token: u64,
        /// What became of it.
        verdict: decision::Verdict,
        /// Changes of the object, and the deletion of its earlier incarnations.
        news: Vec<Arc<Envelope>>,
    },
    /// "I decided this: accept it."
    Accept(Box<decision::Accept>),
    /// "It is on my disk, and I know of no decision that was made without it."
    Accepted {
        /// Which decision.
        token: u64,
    },
    /// "I know of another decision, or of a later term."
    Stale {
        /// Which decision.
        token: u64,
    },
    /// "I lead in this term: what do you know of this name?"
    QuorumRead {
        /// Names the question.
        token: u64,
        /// The term.
        term: u64,
        /// The name.
        name: NameKey,
        /// What the leader has of its present incarnation.
        heads: Vec<WriteId>,
    },
    /// "This, and I take part in no earlier term."
    QuorumReadReply {
        /// Which question.
        token: u64,
        /// What the leader lacks.
        known: Vec<Arc<Envelope>>,
    },
    /// "I lead, and am about to change these voters. Do you know of Leases what I know, and nothing else?"
    Compare {
        /// The set.
        at: SetVersion,
        /// A hash of what the leader knows.
        known: [u8; 32],
    },
    /// "I do, it is on my disk, and I take part in no earlier term."
    Alike {
        /// The set.
        at: SetVersion,
        /// Whether this disk has damaged nothing of it that has not come again.
        whole: bool,
    },
    /// "How are you and your pods now?"
    AskReports,
    /// "So": all reports of the sender's own, in one frame or several.
    Reports {
        /// What it says.
        envelopes: Vec<Arc<Envelope>>,
        /// Whether that is all.
        last: bool,
    },
    /// "My pods want these leases."
    LeaseRequest(lease::Request),
    /// "They have these."
    LeaseGrant(lease::Grant),
}

impl Frame {
    /// Whether it may hold what this node has said: its words are ordered by the number of its start.
    pub(super) fn holds_words(&self) -> bool {
        match self {
            Frame::Push { .. }
            | Frame::Exchange(_)
            | Frame::Decided { .. }
            | Frame::Accept(_)
            | Frame::QuorumReadReply { .. }
            | Frame::Reports { .. } => true,
            Frame::Membership(_)
            | Frame::Election(_)
            | Frame::Stored { .. }
            | Frame::Decide(_)
            | Frame::Accepted { .. }
            | Frame::Stale { .. }
            | Frame::QuorumRead { .. }
            | Frame::Compare { .. }
            | Frame::Alike { .. }
            | Frame::LeaseRequest(_)
            | Frame::LeaseGrant(_)
            | Frame::AskReports => false,
        }
    }
}
