//! The API over real TLS on loopback, with a node in memory behind it.
#![allow(clippy::unwrap_used, unreachable_pub, missing_docs)]

mod access;
mod accounts;
mod admission;
mod apply;
mod audit;
mod claims;
mod client;
mod clients;
mod copies;
mod deletions;
mod escalation;
mod events;
mod fake;
mod host;
mod kubectl;
mod lasting;
mod limits;
mod matrix;
mod named;
mod operators;
mod page;
mod parts;
mod pods;
mod refusals;
mod rotation;
mod services;
mod sessions;
mod shell;
mod status;
mod usage;
mod verbs;
mod watches;
mod ways;
