//! The verbs and flags of `user`.

use std::path::PathBuf;
use std::time::Duration;

use skein_values::quantity::Quantity;

use super::look::{Output, Source};
use crate::units;

/// The verbs of `user`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum UserVerb {
    /// Give each name a guarded namespace of its own, and a kubeconfig or a join code; may be run again
    Add(AddFlags),
    /// List who has access, signed-in phones too, and until when
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        source: Source,
    },
    /// End the access of users and their phones; their namespaces and data stay
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The users
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

/// Flags of `user add`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddFlags {
    /// The users, which also name their namespaces: small letters, digits and -
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,
    /// The folder for the files NAME.kubeconfig; created if missing
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) to: PathBuf,
    /// Print a code for `skein join` instead of writing a file; it works once, within an hour
    #[arg(long, conflicts_with = "to")]
    pub(crate) code: bool,
    /// How long a kubeconfig is valid, such as 12h or 30d, at most a year
    #[arg(long, default_value = "180d", value_parser = units::duration)]
    pub(crate) expires: Duration,
    /// Also give a new kubeconfig to those who have a valid one, and replace its file
    #[arg(long)]
    pub(crate) renew: bool,
    /// The cores for a namespace; a container that names no limit gets an eighth [default: 4, or as it is]
    #[arg(long, value_name = "CORES")]
    pub(crate) cpu: Option<Quantity>,
    /// The memory for a namespace; a container that names no limit gets an eighth [default: 4Gi, or as it is]
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<Quantity>,
    /// How many pods a namespace may have [default: 20, or as it is]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) pods: Option<u32>,
    /// Also make the namespace NAME-PROJECT, with a quota of its own, for a further Compose project; may be repeated
    #[arg(long = "project", value_name = "PROJECT")]
    pub(crate) projects: Vec<String>,
    /// Take a name or a namespace that is in use, with all that is in it
    #[arg(long)]
    pub(crate) adopt: bool,
}
