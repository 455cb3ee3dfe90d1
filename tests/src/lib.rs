//! The lab: hosts that are network namespaces, each with a Docker engine of its own, and real `skein` daemons on them.
//! This crate builds, partitions, inspects and removes labs. The tests themselves are in `tests/tests/*.rs`, one file
//! per topic.

pub mod api;
pub mod attacker;
pub mod browser;
pub mod built;
pub mod capture;
pub mod cluster;
pub mod containers;
pub mod copies;
pub mod daemon;
pub mod engine;
pub mod failure;
pub mod history;
pub mod http;
pub mod image;
pub mod knock;
pub mod lab;
pub mod lan_name;
pub mod large_state;
pub mod leftovers;
pub mod load;
pub mod machine;
pub mod manifests;
pub mod measure;
pub mod netns;
pub mod pod_network;
pub mod process;
pub mod registry;
pub mod requests;
pub mod requirements;
pub mod sites;
pub mod standing;
pub mod steps;
pub mod trace;
pub mod wait;
