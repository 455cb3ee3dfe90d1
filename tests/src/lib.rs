//! What the end-to-end tests and the measurements add to the lab, which is the crate `skein-lab`. The tests themselves are in
//! `tests/tests/*.rs`, one file per topic.

pub mod attacker;
pub mod browser;
pub mod built;
pub mod capture;
pub mod connection_attempt;
pub mod history;
pub mod lan_name;
pub mod large_state;
pub mod load;
pub mod machine;
pub mod manifests;
pub mod measure;
pub mod pod_network;
pub mod postgres;
pub mod registry;
pub mod replicas;
pub mod requests;
pub mod services;
pub mod sites;
pub mod steps;
pub mod trace;
pub mod witness;

pub use skein_lab::{
    api, cluster, containers, daemon, engine, failure, http, image, lab, leftovers, netns, process, requirements, wait,
};
