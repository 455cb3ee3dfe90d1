//! Histories: a line-by-line record of clients' requests and responses at every peer under faults, and a checker (the
//! judge) that decides from it alone whether the guarantees held. `run` records a history. `check` reads the types in
//! `entry`, shares no code with skein and needs no lab.

pub mod check;
pub mod client;
pub mod entry;
pub mod record;
pub mod run;
pub mod schedule;
pub mod settle;

pub use skein_lab::random;
