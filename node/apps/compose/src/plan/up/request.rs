//! The input of `up` beside the project and the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::address::AddressChoice;
use crate::bridge::HomeNetworks;
use crate::cluster::{ImageDeclarations, PinnedPull, ProjectRecord};
use crate::docker::{DockerContainer, DockerVolume};
use crate::host::HostFacts;
use crate::lan::DockerNetwork;
use crate::source::ProjectSource;

/// What to do about the volumes that Docker has of a project.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OldVolumes {
    /// Reject: an empty database looks like lost data.
    #[default]
    Prompt,
    /// `--import-volumes`.
    Import,
    /// `--empty-volumes`.
    Leave,
}

/// The flags of `up`, and who typed it where.
#[derive(Debug, Clone, Default)]
pub struct UpRequest {
    /// The services that it names; none means all.
    pub services: Vec<String>,
    /// Whether `migrate` asks.
    pub is_migrating: bool,
    pub no_deps: bool,
    /// For `run`: the named service gets its volumes and its files, but no workload.
    pub is_for_run: bool,
    pub home: Option<String>,
    pub address: Option<AddressChoice>,
    pub adopt: bool,
    /// Whether an explicit name or the credential says which project is meant, so that any directory may deploy it.
    pub is_identified: bool,
    pub replicated: bool,
    pub ignore: Vec<String>,
    pub accept_reach: bool,
    pub accept_no_snapshot: bool,
    pub scale: BTreeMap<String, u64>,
    pub force_recreate: bool,
    pub no_recreate: bool,
    /// `--always-recreate-deps`.
    pub recreate_deps: bool,
    /// `--renew-anon-volumes`.
    pub renew_unnamed: bool,
    /// `--no-start`, or `create`.
    pub no_start: bool,
    /// `--share-path`, absolute.
    pub shared: Vec<PathBuf>,
    /// The containers of this computer's Docker that are not skein's.
    pub docker_containers: Vec<DockerContainer>,
    /// The project's external networks that this computer's Docker has, by their names.
    pub docker_networks: BTreeMap<String, DockerNetwork>,
    /// How the Docker of the project's home would publish its ports.
    pub home_networks: HomeNetworks,
    /// What the names of images stand for now, as in [`ProjectRecord::programs`]. `None`: the node does not tell.
    pub programs: BTreeMap<String, Option<String>>,
    /// What has just been pulled, as [`ProjectRecord::note_pulls`] takes it.
    pub pulled: BTreeMap<String, Option<PinnedPull>>,
    /// The services for which the flags ask for a new image.
    pub renewed_images: BTreeSet<String>,
    pub remove_orphans: bool,
    /// `--import-volumes` or `--empty-volumes`.
    pub old_volumes: OldVolumes,
    /// The project's volumes in this computer's Docker.
    pub docker_volumes: Vec<DockerVolume>,
    /// What `pull` and `build` have just brought, as in [`ProjectRecord::images`].
    pub images: BTreeMap<String, String>,
    /// The images that have just been inspected, as in [`ProjectRecord::declared`].
    pub declared: BTreeMap<String, ImageDeclarations>,
    /// What the project's home has, if this computer cannot see that itself.
    pub host: Option<HostFacts>,
    /// The source to store. `None`: the stored one stays.
    pub source: Option<ProjectSource>,
    /// Whether the project was loaded from its stored source, so that where the command runs does not matter.
    pub is_from_stored_source: bool,
    /// This computer's name in the cluster, if it is a node.
    pub node: Option<String>,
    /// This computer's host name.
    pub hostname: String,
    pub user: String,
    /// Seconds since 1970.
    pub now_s: u64,
    /// Random text, different for each command.
    pub random: String,
}

impl UpRequest {
    /// The node to which this `up` brings the services back after a failover. That is the home of a migrated project, if `up` runs there,
    /// because people and their jobs count on `docker exec`.
    pub fn node_to_return_to(&self, record: &ProjectRecord) -> Option<&str> {
        let may_restart = !(self.is_for_run || self.no_recreate || self.no_start);
        let is_migrated = record.docker_names.is_some() && record.migrating.is_none();
        self.node.as_deref().filter(|node| may_restart && is_migrated && record.home.as_deref() == Some(*node))
    }

    /// The containers and the networks of the Docker on the project's home, if that machine was inspected.
    pub(crate) fn docker_at_home(
        &self,
        record: &ProjectRecord,
    ) -> Option<(&[DockerContainer], &BTreeMap<String, DockerNetwork>)> {
        let home = record.home.as_ref()?;
        match self.host.as_ref().filter(|host| host.node == *home) {
            Some(host) => Some((&host.docker.containers, &host.docker.networks)),
            None => (self.node.as_ref() == Some(home)).then_some((&self.docker_containers, &self.docker_networks)),
        }
    }

    /// The project's volumes in the Docker of its home and of this computer, each with its machine if that is a node.
    pub fn all_docker_volumes(&self) -> impl Iterator<Item = (&DockerVolume, Option<&String>)> {
        let on_host =
            self.host.iter().flat_map(|host| host.docker.volumes.iter().map(|volume| (volume, Some(&host.node))));
        on_host.chain(self.docker_volumes.iter().map(|volume| (volume, self.node.as_ref())))
    }
}
