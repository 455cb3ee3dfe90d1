//! Computes the desired state of the pod network, without IO.
//!
//! Nodes allocate addresses independently, and a fixed order resolves collisions. The result for one node is a [`plan::NetworkPlan`], which the
//! daemon applies.

pub mod action;
pub mod address;
pub mod arp;
pub mod chooser;
pub mod confinement;
pub mod custom_dns;
pub mod dns;
mod dns_name;
pub mod endpoint_checks;
pub mod endpoints;
pub mod exposure;
pub mod guard;
pub mod home_guard;
pub mod ingress;
pub mod links;
pub mod losses;
pub mod objects;
pub mod plan;
pub mod planner;
pub mod policy;
pub mod ports;
pub mod prober;
pub mod public;
pub mod reference;
pub mod relay;
pub mod service;
pub mod subnet;
pub mod tenancy;
pub mod virtual_ip;
