//! The API over real TLS on loopback, with a node in memory behind it.
#![allow(clippy::unwrap_used, unreachable_pub, missing_docs)]

#[path = "api/access.rs"]
mod access;
#[path = "api/accounts.rs"]
mod accounts;
#[path = "api/apply.rs"]
mod apply;
#[path = "api/audit.rs"]
mod audit;
#[path = "api/client.rs"]
mod client;
#[path = "api/clients.rs"]
mod clients;
#[path = "api/copies.rs"]
mod copies;
#[path = "api/deletions.rs"]
mod deletions;
#[path = "api/escalation.rs"]
mod escalation;
#[path = "api/events.rs"]
mod events;
#[path = "api/fake.rs"]
mod fake;
#[path = "api/host.rs"]
mod host;
#[path = "api/kubectl.rs"]
mod kubectl;
#[path = "api/lasting.rs"]
mod lasting;
#[path = "api/limits.rs"]
mod limits;
#[path = "api/matrix.rs"]
mod matrix;
#[path = "api/named.rs"]
mod named;
#[path = "api/page.rs"]
mod page;
#[path = "api/parts.rs"]
mod parts;
#[path = "api/pods.rs"]
mod pods;
#[path = "api/refusals.rs"]
mod refusals;
#[path = "api/rotation.rs"]
mod rotation;
#[path = "api/services.rs"]
mod services;
#[path = "api/sessions.rs"]
mod sessions;
#[path = "api/shell.rs"]
mod shell;
#[path = "api/status.rs"]
mod status;
#[path = "api/usage.rs"]
mod usage;
#[path = "api/verbs.rs"]
mod verbs;
#[path = "api/watches.rs"]
mod watches;
#[path = "api/ways.rs"]
mod ways;
