//! A mutation fuzzer for every decoder and parser of external input.
//!
//! Each target must return without panicking or hanging. The fuzzer runs in one process on stable Rust. It is guided by
//! outcomes instead of coverage: an input with a new kind of outcome is kept and mutated further. Unit and property
//! tests check correctness.

pub mod cluster;
pub mod corpus;
pub mod mutate;
pub mod run;
pub mod target;
pub mod totals;
