//! The data of a run's timeline: leaders, cuts, pods and replies to users. `recorder` collects it and `page` renders it.

mod chart;
mod page;
mod recorder;

pub use page::{FinishedRun, page};
pub use recorder::TimelineRecorder;

/// An interval in virtual microseconds, with a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeSpan<T> {
    /// Since when.
    pub from_us: u64,
    /// Until when; the end of the run if it held until then.
    pub to_us: u64,
    /// What held.
    pub what: T,
}

/// Why a node does nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdleReason {
    /// Its daemon is down; holds its last trace line.
    Down(String),
    /// The machine stands still.
    Paused,
}

/// A node's view of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderView {
    /// The leader's lane; its own if it leads.
    pub leader: usize,
    /// In which term.
    pub term: u64,
    /// Whether more than half of the voters back the leader, as far as this node knows.
    pub quorate: bool,
}

/// A container that runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningPod {
    pub name: String,
    /// The key of its slot.
    pub slot: String,
    /// What it belongs to: namespace and name.
    pub workload: String,
    pub image: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeTimeline {
    pub name: String,
    /// When it did nothing.
    pub idle: Vec<TimeSpan<IdleReason>>,
    /// Whom it followed, and when it led itself.
    pub follows: Vec<TimeSpan<LeaderView>>,
    /// What ran on it.
    pub pods: Vec<TimeSpan<RunningPod>>,
}

/// The kind of reply to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyKind {
    Done,
    /// It is done, with a warning.
    Warned,
    /// It is not done.
    Rejected,
    Nothing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserWrite {
    /// At which lane.
    pub lane: usize,
    /// When it was asked for.
    pub requested_us: u64,
    /// When it was answered; the end of the run if it was not.
    pub answered_us: u64,
    /// What was asked for.
    pub what: String,
    /// The kind of reply.
    pub reported: ReplyKind,
    /// The answer's text.
    pub response: String,
}

/// Any other event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineEvent {
    /// When, in virtual microseconds.
    pub at_us: u64,
    /// On which lane, if on one.
    pub lane: Option<usize>,
    pub what: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunTimeline {
    /// The nodes.
    pub lanes: Vec<NodeTimeline>,
    /// Complete partitions, each with the side of every lane.
    pub partitions: Vec<TimeSpan<Vec<usize>>>,
    /// Directions in which nothing passed between two lanes of one side, from the first to the second.
    pub cuts: Vec<TimeSpan<(usize, usize)>>,
    /// What users wrote.
    pub writes: Vec<UserWrite>,
    /// What else happened.
    pub moments: Vec<TimelineEvent>,
    /// When faults stopped; `None`: the run ended earlier.
    pub mended_us: Option<u64>,
    pub end_us: u64,
}
