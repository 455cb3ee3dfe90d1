//! What skein costs and how soon it acts, measured on the lab and beside what people would pick instead. Each measurement has
//! a verb of the `measure` tool; all of them print tables that can be put into a document as they are.
//!
//! Figures are not asserted: whether one is good enough is for the reader. The soak alone decides, about promises and leaks.

pub mod age;
pub mod bars;
pub mod copy;
pub mod duel;
pub mod exec;
pub mod figures;
pub mod first_hour;
pub mod hybrid;
pub mod idle;
pub mod images;
pub mod ingress;
pub mod memory;
pub mod network;
pub mod requests;
pub mod soak;
pub mod volumes;
pub mod web;
pub mod writes;
