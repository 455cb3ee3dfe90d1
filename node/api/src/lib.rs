//! The daemon's HTTP layer: Kubernetes' REST API over TLS and a Unix socket, and skein's own verbs on the socket.
//!
//! API semantics (routes, patches, defaults, tables, messages) are in `skein-kube`, and state is behind [`backend::Backend`]. This module
//! handles requests and responses.

pub mod access;
pub mod admin;
pub mod admit;
pub mod answer;
pub mod apply;
pub mod audit;
pub mod backend;
mod claims;
pub mod clients;
mod connection_limits;
mod copies;
mod custom;
mod derived;
pub mod dial;
mod documents;
pub mod ephemeral;
pub mod events;
mod evict;
mod exposure;
pub mod health;
pub mod hub;
pub mod invitation;
mod limits;
pub mod logs;
pub mod managers;
pub mod metrics;
mod overview;
mod page;
mod paging;
pub mod paths;
pub mod proxy;
pub mod query;
mod quotas;
mod reachability;
pub mod read;
pub mod registry;
pub mod remote_logs;
pub mod remove;
pub mod routes;
pub mod scale;
mod selected;
pub mod server;
mod services;
pub mod shell;
pub mod status;
pub mod stream_kind;
pub mod streams;
mod too_early;
mod unread;
pub mod usage;
pub mod user_quotas;
pub mod users;
pub mod watch;
pub mod write;
