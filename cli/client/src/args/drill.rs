//! The flags of `drill`.

use std::time::Duration;

use super::look::Source;
use crate::units;

/// Flags of `drill`.
#[derive(Debug, clap::Args)]
pub(crate) struct DrillFlags {
    /// Only this machine, or without --for this site
    pub(crate) machine: Option<String>,
    /// Really cut the machine off for this long, from 10s to 10m; run it on one of the cluster's machines
    #[arg(long = "for", value_name = "TIME", requires = "machine", value_parser = units::duration)]
    pub(crate) length: Option<Duration>,
    /// Print it for programs
    #[arg(short, long, value_parser = ["json"])]
    pub(crate) output: Option<String>,
    #[command(flatten)]
    pub(crate) source: Source,
}
