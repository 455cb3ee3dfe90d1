//! The lab: hosts that are network namespaces, each with a Docker engine of its own, and real `skein` daemons on them. `skein-lab` runs
//! partition tests in it, and skein's end-to-end tests use it as a library. `cli/lab/README.md` has a map.

pub mod api;
pub mod built;
pub mod cluster;
pub mod containers;
pub mod daemon;
mod disk;
pub mod engine;
pub mod failure;
pub mod fault;
pub mod http;
pub mod image;
pub mod images;
mod interrupt;
pub mod lab;
pub mod leftovers;
mod line;
pub mod netns;
pub mod persistent;
pub mod process;
pub mod progress;
pub mod random;
pub mod requirements;
pub mod run;
mod scratch;
mod tail;
pub mod timeline;
pub mod wait;
pub mod watch;
