//! The verbs of `image`.

use std::path::PathBuf;

use super::look::{ListFlags, Output, Source};

/// Whose images are meant.
#[derive(Debug, clap::Args)]
pub(crate) struct Whose {
    /// The images of this namespace [default: those that all share, or the kubeconfig's namespace if you have no right to those]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
}

/// The verbs of `image`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ImageVerb {
    /// Store an image of this machine's Docker in the cluster, on two disks
    Push {
        /// The image, such as web:1
        name: String,
        /// Take it from an archive that `docker save` wrote, also compressed, or from the folder of an OCI layout
        #[arg(long, value_name = "FILE")]
        archive: Option<PathBuf>,
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        source: Source,
    },
    /// Have a node get an image now, from its peers or a registry
    Pull {
        /// The image
        name: String,
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        source: Source,
    },
    /// List the images of all machines
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        source: Source,
    },
    /// Say which running tags have moved in their registries, without pulling
    Outdated(ListFlags),
    /// Remove a tag that was pushed
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The image
        name: String,
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        source: Source,
    },
    /// Sign your Docker in to this node's registry
    Login(Source),
}

impl ImageVerb {
    /// Which node is asked.
    pub(crate) fn source(&self) -> &Source {
        match self {
            ImageVerb::Push { source, .. }
            | ImageVerb::Pull { source, .. }
            | ImageVerb::Ls { source, .. }
            | ImageVerb::Outdated(ListFlags { source, .. })
            | ImageVerb::Rm { source, .. }
            | ImageVerb::Login(source) => source,
        }
    }
}
