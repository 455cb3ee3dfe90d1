//! The daemon's settings, errors and entry point. `daemon/assembly.rs` starts, connects and stops its parts.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

pub use skein_core::network::subnet::ClusterRange as PodRange;
use skein_core::node::{StartError, check_name};
use skein_crdt_state::ClusterId;
use skein_gossip::{Keypair, injected};
use skein_net::{NetConfig, NetError, NetEvent, NetHandle};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::api;
use crate::disk::{self, DiskError};
use crate::pki::PkiError;
use crate::pki::seal::{Opener, Seal, SealError};
use crate::runtime::{RuntimeError, RuntimeKind};

mod account_tokens;
pub mod addresses;
mod admission;
mod assembly;
mod autoscaling;
mod backend;
mod background;
mod claims;
mod clock;
mod core_task;
mod departure;
mod enter;
mod events;
mod group_commit;
pub mod identity;
mod introduction;
mod keys;
mod lan_names;
mod machine;
pub mod network;
mod open_files;
mod outbound;
mod sessions;
#[cfg(test)]
mod tests;
pub mod token;
mod tokens;
mod why;

pub use admission::JoinError;
pub(crate) use admission::become_client;
use assembly::{Startup, assemble};
use core_task::Access;
use enter::{NodeStorage, enter};
use identity::{ClusterFile, IdentityError};
use token::{JoinToken, ParseTokenError};

/// The most addresses that are remembered of one peer.
pub(crate) const MAX_ADDRESSES: usize = 16;

/// What `skein up` and `skein join` ask for.
#[derive(Debug, Clone)]
pub struct DaemonConfig {
    /// Where everything is kept.
    pub data_dir: PathBuf,
    /// Where peers connect to.
    pub listen: SocketAddr,
    /// Where clients connect to.
    pub api: SocketAddr,
    /// What peers are told to connect to, if that is not what is listened on.
    pub advertise: Vec<SocketAddr>,
    /// What runs containers.
    pub runtime: RuntimeKind,
    /// Where Docker's engine is, if not where it usually is.
    pub docker_host: Option<String>,
    /// What a new cluster takes the addresses of pods and Services from, if not what is free.
    pub pod_range: Option<PodRange>,
    /// The node's name; the machine's if there is none.
    pub name: Option<String>,
    /// The token to join with; without one a cluster is founded, or gone on with.
    pub join: Option<String>,
    /// Give up the cluster that the data directory belongs to, if it is another one.
    pub discard: bool,
    /// What opens the data directory; the key file beside it if nothing is said.
    pub opener: Option<Opener>,
    /// The daemon's version.
    pub version: String,
    /// Which rule it breaks, in builds with the feature `injected-bugs`; all others break none.
    pub injected: Option<injected::Bug>,
}

/// Why the daemon did not start, or stopped. The text is for whoever started it.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data directory.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The disk.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The token.
    #[error(transparent)]
    Token(#[from] ParseTokenError),
    /// Nobody let it in.
    #[error("this machine was not admitted: {0}")]
    Join(#[from] JoinError),
    /// The network.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The API.
    #[error(transparent)]
    Api(#[from] api::server::ListenError),
    /// Certificates.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The data directory is sealed.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The container runtime.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The state on disk does not fit.
    #[error(transparent)]
    Start(#[from] StartError),
    /// It belongs to another cluster.
    #[error(
        "{dir} belongs to cluster {found}, and the token is for cluster {wanted}; use another --data-dir, or --discard to give the old cluster up"
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// Its cluster.
        found: String,
        /// The token's.
        wanted: ClusterId,
    },
    /// The machine's own name cannot be used and none was given.
    #[error("this machine's name cannot be read; give the node one with --name")]
    Name,
    /// Something that the operating system refused.
    #[error("{0}")]
    System(#[from] std::io::Error),
}

/// Runs until it is told to stop (SIGINT, SIGTERM) or has left its cluster.
///
/// # Errors
/// When it cannot start. What it wrote until then is what the next start goes on with.
pub async fn run(config: DaemonConfig) -> Result<(), DaemonError> {
    open_files::raise();
    identity::create_directory(&config.data_dir)?;
    let stop = CancellationToken::new();
    stop_on_signals(stop.clone())?;
    let opener = config.opener.clone().map_or_else(|| Opener::beside(&config.data_dir), Ok)?;
    let seal = Seal::open(&config.data_dir, &opener)?;
    let access = Access::default();
    let keys = identity::keypair(&config.data_dir, &seal)?;
    let token = config.join.as_deref().map(str::parse::<JoinToken>).transpose()?;
    let name = enter::node_name(&config)?;
    check_name(&name).map_err(|error| StartError::Name(error.to_string()))?;
    let Known { goes_on, given_up } = known_cluster(&config, token.as_ref())?;
    // It also shows that no other daemon runs on this directory.
    let (mut database, mut rows) = disk::open(&config.data_dir)?;
    let (net, events) = start_net(&config, &keys, &access).await?;
    let admitted = match token.filter(|_| goes_on.is_none()) {
        Some(token) => tokio::select! {
            admitted = admission::join(&net, &token, &name) => Some((token.cluster, admitted?)),
            () = stop.cancelled() => return Ok(()),
        },
        None => None,
    };
    if let Some(cluster) = given_up {
        drop(database);
        let when = skein_kube::time::rfc3339(api::shell::now_ms()).replace(':', "-");
        let folder = identity::set_aside(&config.data_dir, &when)?;
        warn!(%cluster, folder = %folder.display(), "this data directory belonged to another cluster, whose data is kept in a folder of its own");
        (database, rows) = disk::open(&config.data_dir)?;
    }
    let place = NodeStorage { dir: &config.data_dir, seal: &seal, database: &mut database };
    let entry = enter(&config, place, &mut rows, goes_on, admitted, &keys)?;
    assemble(config, Startup { keys, seal, entry, database, rows, access, net, stop }, events).await
}

/// What a data directory has of a cluster.
struct Known {
    /// The cluster that it goes on with.
    goes_on: Option<ClusterFile>,
    /// The one that it gives up once another has let this node in.
    given_up: Option<String>,
}

fn known_cluster(config: &DaemonConfig, token: Option<&JoinToken>) -> Result<Known, DaemonError> {
    let dir = &config.data_dir;
    let file = ClusterFile::load(dir)?;
    let (Some(file), Some(token)) = (&file, token) else { return Ok(Known { goes_on: file, given_up: None }) };
    if config.discard {
        return Ok(Known { goes_on: None, given_up: Some(file.cluster.clone()) });
    }
    // A token of its own cluster says nothing new: it goes on.
    if token.cluster.to_string() == file.cluster {
        return Ok(Known { goes_on: Some(file.clone()), given_up: None });
    }
    Err(DaemonError::OtherCluster { dir: dir.clone(), found: file.cluster.clone(), wanted: token.cluster })
}

async fn start_net(
    config: &DaemonConfig,
    keys: &Keypair,
    access: &Access,
) -> Result<(NetHandle, mpsc::Receiver<NetEvent>), DaemonError> {
    let allowed = access.clone();
    let net_config = NetConfig {
        mdns: !config.listen.ip().is_loopback(),
        advertise: config.advertise.clone(),
        ..NetConfig::new(keys.clone(), vec![config.listen])
    };
    let is_member = move |peer: &_| allowed.read().unwrap_or_else(PoisonError::into_inner).contains(peer);
    Ok(skein_net::Net::start(net_config, is_member).await?)
}

fn stop_on_signals(stop: CancellationToken) -> Result<(), DaemonError> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        stop.cancel();
    });
    Ok(())
}

/// Whether a path can be a data directory: for messages before anything is started.
#[must_use]
pub fn belongs_to_a_cluster(dir: &Path) -> bool {
    ClusterFile::load(dir).is_ok_and(|file| file.is_some())
}

/// Whether a daemon runs on a data directory, for messages before anything is started.
#[must_use]
pub fn is_running(dir: &Path) -> bool {
    disk::is_in_use(dir)
}
