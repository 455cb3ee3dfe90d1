//! What the leader plans, without IO: the [`controllers`] turn a [`view`] of the cluster into writes, and the [`scheduler`] picks nodes.

pub mod controllers;
mod hash;
pub mod scheduler;
pub mod view;
