//! Who changed what, the trash, and what it takes to undo an operation. No IO.
//!
//! There is no log of its own. Edits are read from the signed changes that objects keep, and deletions from the [`Trash`]. A node takes
//! a [`HistorySnapshot`] of both, and a [`History`] reads it.
//!
//! 1. Nothing merges by history or trash. A node without them converges to the same state.
//! 2. An undo is an ordinary write, so this crate only [plans](undo) it. What returns is the next incarnation of its name.
//! 3. An undo compares values, not writes. So it can be repeated after an interruption, and follow the undo of a later operation.

mod compose;
pub mod conflicts;
mod consequences;
mod fields;
mod forgotten;
pub mod helm;
mod history;
mod kinds;
mod lineage;
mod merge;
mod migrations;
mod object;
mod operation;
mod partitions;
pub mod paused_writers;
pub mod report;
mod retained;
mod stateful;
#[cfg(test)]
mod tests;
pub mod trash;
pub mod undo;

pub use fields::FieldValues;
pub use forgotten::HistoryGaps;
pub use history::{History, HistorySnapshot};
pub use kinds::ObjectName;
pub use object::{ObjectHistory, ObjectWrite};
pub use operation::Operation;
pub use partitions::{PartitionLog, PartitionRecord};
pub use skein_model::session::{OpenSessions, SessionClient, SessionInfo, is_recorded};
pub use skein_retention::RetentionPolicy;
pub use trash::{Trash, TrashTime};
