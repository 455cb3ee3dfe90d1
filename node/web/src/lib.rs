//! The web page (`site/`, plain modules without a build step) and the cluster's status in words, which the page and
//! `skein status` both show. Pure: the daemon serves both, and `skein ui` relays them.

pub mod compose;
pub mod files;
pub mod manifest;
pub mod phone;
pub mod project;
pub mod status;
pub mod yaml;
