//! Serves Ingresses: a reverse proxy on ports 80 and 443, and certificates by ACME. The routing rules are in
//! `skein_netplan::ingress`; the daemon feeds a [`Controller`] and calls [`acme::renew`] and [`home::certify`].

pub mod acme;
mod body;
mod certificate;
mod config;
mod connect;
mod controller;
mod escape;
mod forward;
mod gate;
pub mod home;
mod host_ports;
mod login;
mod pool;
mod reply;
mod report;
mod request;
mod server;
#[cfg(test)]
mod tests;
mod tls;
mod worker;

pub use controller::{Controller, Desired, Ports, Problem};
pub use report::Report;
