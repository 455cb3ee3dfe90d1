//! The data of a run's timeline: leaders, cuts, pods and replies to users. `recorder` collects it and `page` renders it.

mod chart;
mod markup;
mod page;
mod recorder;
mod scale;

pub use page::{Run, page};
pub use recorder::Recorder;

/// An interval in virtual microseconds, with a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span<T> {
    /// Since when.
    pub from_us: u64,
    /// Until when; the end of the run if it held until then.
    pub to_us: u64,
    /// What held.
    pub what: T,
}

/// Why a node does nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Idle {
    /// Its daemon is down; holds its last trace line.
    Down(String),
    /// The machine stands still.
    Paused,
}

/// A node's view of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follows {
    /// The leader's lane; its own if it leads.
    pub leader: usize,
    /// In which term.
    pub term: u64,
    /// Whether more than half of the voters back the leader, as far as this node knows.
    pub quorate: bool,
}

/// A container that runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// The pod's name.
    pub name: String,
    /// The key of its slot.
    pub slot: String,
    /// What it belongs to: namespace and name.
    pub workload: String,
    /// The image.
    pub image: String,
}

/// One node's timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lane {
    /// The node's name.
    pub name: String,
    /// When it did nothing.
    pub idle: Vec<Span<Idle>>,
    /// Whom it followed, and when it led itself.
    pub follows: Vec<Span<Follows>>,
    /// What ran on it.
    pub pods: Vec<Span<Pod>>,
}

/// The kind of reply to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyKind {
    /// It is done.
    Done,
    /// It is done, with a warning.
    Warned,
    /// It is not done.
    Refused,
    /// Nothing.
    Nothing,
}

/// A user's write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// At which lane.
    pub lane: usize,
    /// When it was asked for.
    pub asked_us: u64,
    /// When it was answered; the end of the run if it was not.
    pub answered_us: u64,
    /// What was asked for.
    pub what: String,
    /// The kind of reply.
    pub told: ReplyKind,
    /// The answer's text.
    pub answer: String,
}

/// Any other event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moment {
    /// When, in virtual microseconds.
    pub at_us: u64,
    /// On which lane, if on one.
    pub lane: Option<usize>,
    /// What.
    pub what: String,
}

/// A run's timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Story {
    /// The nodes.
    pub lanes: Vec<Lane>,
    /// Complete partitions, each with the side of every lane.
    pub partitions: Vec<Span<Vec<usize>>>,
    /// Directions in which nothing passed between two lanes of one side, from the first to the second.
    pub cuts: Vec<Span<(usize, usize)>>,
    /// What users wrote.
    pub writes: Vec<Write>,
    /// What else happened.
    pub moments: Vec<Moment>,
    /// When faults stopped; `None`: the run ended earlier.
    pub mended_us: Option<u64>,
    /// The end of the run.
    pub end_us: u64,
}
