//! Resumes, joins or creates the data directory's cluster. The cluster file is written last and is the commit point, so after an
//! interrupted start the next one either starts over or finds complete state.

use std::path::Path;

use skein_core::node::{check_name, genesis_row};
use skein_crdt_state::ClusterId;
use skein_crdt_state::store::tables;
use skein_handle::addresses::AddressBook;
use skein_members::joining::request::JoinSuccess;
use skein_pki::epochs::KeyEpochs;
use skein_pki::seal::DataDirSeal;
use skein_pki::{ClusterSecrets, file};
use skein_primitives::Keypair;
use tracing::info;

use super::identity::{self, ClusterFile, IdentityError};
use super::{DaemonConfig, DaemonError, host, joining};
use crate::disk::{self, Database, DiskRows};

/// A node's state once it belongs to a cluster.
pub(super) struct ClusterEntry {
    pub(super) file: ClusterFile,
    pub(super) cluster: ClusterId,
    pub(super) epochs: KeyEpochs,
    pub(super) book: AddressBook,
}

/// A node's persistent storage.
pub(super) struct NodeStorage<'a> {
    pub(super) dir: &'a Path,
    pub(super) seal: &'a DataDirSeal,
    pub(super) database: &'a mut Database,
}

/// Resumes a known cluster, completes a join, or creates a cluster. `rows` mirrors the disk before and after.
pub(super) fn enter(
    config: &DaemonConfig,
    place: NodeStorage<'_>,
    rows: &mut DiskRows,
    file: Option<ClusterFile>,
    admitted: Option<(ClusterId, JoinSuccess)>,
    keys: &Keypair,
) -> Result<ClusterEntry, DaemonError> {
    let NodeStorage { dir, seal, .. } = place;
    if let (Some(mut cluster_file), Some(epochs)) = (file, file::load(dir, seal)?) {
        let cluster = cluster_file
            .id()
            .map_err(|reason| IdentityError::Damaged { path: dir.to_owned(), reason: reason.into() })?;
        if check_name(&cluster_file.name).is_err() {
            // An earlier version founded a cluster with it and then rejected it.
            cluster_file.name = node_name(config)?;
            cluster_file.store(dir)?;
        }
        let book = identity::load_addresses(dir);
        return Ok(ClusterEntry { file: cluster_file, cluster, epochs, book });
    }
    let name = node_name(config)?;
    if let Some((cluster, admitted)) = admitted {
        return begin_as_admitted(place, rows, cluster, &name, admitted);
    }
    let nonce = identity::random_bytes(dir)?;
    let cluster = skein_crdt_state::members::cluster_id(&keys.node_id(), &nonce);
    // A restored cluster keeps its keys, so that kubeconfigs work. Its id is new, so that no old node mixes with it.
    let epochs = KeyEpochs::from_genesis(match &config.restore {
        Some(restore) => ClusterSecrets::from_bytes(restore.state().keys.as_bytes(), "the backup")?,
        None => ClusterSecrets::create(&cluster.to_string())?,
    });
    // The service that runs a restored node has no flag for the backup's range.
    let pod_range = config.pod_range.filter(|_| config.restore.is_some()).map(|range| range.whole().to_string());
    let cluster_file = ClusterFile { pod_range, ..ClusterFile::new(&cluster, &name, Some(nonce)) };
    disk::begin_with(dir, place.database, rows, vec![genesis_row(cluster)])?;
    file::store(dir, seal, &epochs)?;
    cluster_file.store(dir)?;
    info!(%cluster, %name, "created a cluster");
    Ok(ClusterEntry { file: cluster_file, cluster, epochs, book: AddressBook::new() })
}

/// The name for this node.
pub(super) fn node_name(config: &DaemonConfig) -> Result<String, DaemonError> {
    config.name.clone().or_else(host::name).ok_or(DaemonError::Name)
}

/// Persists a join response. The signed membership messages are written before the cluster file, since without them the node would know no
/// members.
fn begin_as_admitted(
    place: NodeStorage<'_>,
    rows: &mut DiskRows,
    cluster: ClusterId,
    name: &str,
    admitted: JoinSuccess,
) -> Result<ClusterEntry, DaemonError> {
    let NodeStorage { dir, seal, database } = place;
    let cluster_file = ClusterFile::new(&cluster, name, None);
    let JoinSuccess { members, epochs, peers } = admitted;
    let row =
        |signed: &skein_crdt_state::Envelope| (tables::MEMBERS.to_owned(), signed.digest().to_vec(), signed.encode());
    let first = members.iter().map(|signed| row(signed)).chain(joining::saved_settings(dir, &cluster)?);
    disk::begin_with(dir, database, rows, first.collect())?;
    identity::store_addresses(dir, &peers)?;
    file::store(dir, seal, &epochs)?;
    cluster_file.store(dir)?;
    joining::drop_saved_settings(dir)?;
    Ok(ClusterEntry { file: cluster_file, cluster, epochs, book: peers })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use skein_crdt_state::{AuthorSequence, Envelope, EnvelopeBody, Hlc, members};
    use skein_pki::seal::UnsealSecret;

    use super::*;

    #[test]
    fn a_join_interrupted_at_its_last_step_leaves_membership_records_but_no_cluster_and_can_be_retried() {
        let place = tempfile::tempdir().unwrap();
        let dir = &place.path().join("node");
        std::fs::create_dir(dir).unwrap();
        let seal = &DataDirSeal::open(dir, &UnsealSecret::beside(dir).unwrap()).unwrap();
        let keys = Keypair::from_secret([1; 32]);
        let cluster = members::cluster_id(&keys.node_id(), &[7; 32]);
        let body = EnvelopeBody::Founding { nonce: [7; 32], name: "a".into(), stamp: Hlc(1) };
        let signed = Arc::new(Envelope::sign(&keys, &cluster, AuthorSequence { boot: 1, number: 1 }, &body));
        let epochs = KeyEpochs::from_genesis(ClusterSecrets::create("home").unwrap());
        let begin = || {
            let (mut database, mut rows) = disk::open(dir).unwrap();
            let admitted =
                JoinSuccess { members: vec![signed.clone()], epochs: epochs.clone(), peers: AddressBook::new() };
            let place = NodeStorage { dir, seal, database: &mut database };
            begin_as_admitted(place, &mut rows, cluster, "b", admitted).map(|_| rows)
        };
        // The last step fails: the file's name is taken.
        std::fs::create_dir(dir.join("cluster.json")).unwrap();
        assert!(begin().is_err());
        std::fs::remove_dir(dir.join("cluster.json")).unwrap();
        assert_eq!(ClusterFile::load(dir).unwrap(), None, "it belongs to no cluster");
        assert_eq!(disk::open(dir).unwrap().1.len(), 1, "the statements were there before");
        assert_eq!(begin().unwrap().len(), 1);
        assert_eq!(ClusterFile::load(dir).unwrap().unwrap().cluster, cluster.to_string());
        assert_eq!(disk::open(dir).unwrap().1.len(), 1);
    }

    #[test]
    fn a_name_that_an_earlier_version_took_and_then_rejected_is_mended_at_the_next_start() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path().join("node");
        identity::create_directory(&dir).unwrap();
        let seal = DataDirSeal::open(&dir, &UnsealSecret::beside(&dir).unwrap()).unwrap();
        let keys = identity::keypair(&dir, &seal).unwrap();
        let (mut database, mut rows) = disk::open(&dir).unwrap();
        let mut start = |name: &str| {
            let config = DaemonConfig::for_test(dir.clone(), name);
            let place = NodeStorage { dir: &dir, seal: &seal, database: &mut database };
            enter(&config, place, &mut rows, ClusterFile::load(&dir).unwrap(), None, &keys).unwrap().file
        };
        let created = start("n1");
        ClusterFile { name: "rpi_node1".to_owned(), ..created.clone() }.store(&dir).unwrap();
        assert_eq!(start("rpi-node1"), ClusterFile { name: "rpi-node1".to_owned(), ..created });
        // The name is kept from then on.
        assert_eq!(start("other").name, "rpi-node1");
    }
}
