//! Has a member admit this data directory, with a new key if its own will not do.
//!
//! 1. A removed key stays out, and a key keeps the name of its first admission. So a machine that was removed or is renamed gets a new key.
//! 2. Only an explicit join does that. A token that stays on a daemon's command line must not undo a removal.
//! 3. A key is given up only once it is known to be no member's: a member has rejected it as removed, or its own state says so. Otherwise the
//!    cluster would keep a voter that never returns.
//! 4. What runs under the old key is stopped first. The new node would not know those containers, and start second writers beside them.
//! 5. Volumes are not touched. The state is quarantined only after the admission, and the key is replaced after that, so the new key never
//!    meets the votes of the old one.
//! 6. A [clone](super::clones) is the exception to rules 3 and 5: its key and its volumes are another machine's, which keeps them.
//! 7. The node keeps its labels, taints and cordon, unless it is a clone. They wait in a file between the old state and the new one, so
//!    that a join which is interrupted there and repeated still has them.

use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use skein_core::node::rejoin_row;
use skein_crdt_state::members::MemberRegistry;
use skein_crdt_state::store::tables;
use skein_crdt_state::{ClusterId, Envelope};
use skein_members::joining::request::{self, JoinError, JoinSuccess};
use skein_members::keys::MemberAccess;
use skein_members::token::JoinToken;
use skein_model::request::MembershipError;
use skein_net::{NetEvent, NetHandle};
use skein_pki::seal::DataDirSeal;
use skein_primitives::{Keypair, NodeId};
use tokio::sync::mpsc;
use tracing::info;

use super::identity::{self, ClusterFile, IdentityError};
use super::{DaemonConfig, DaemonError, belongs_to_a_cluster, clean_up, start_net};
use crate::disk::DiskRows;

/// How many keys are tried: the node's, the one of an interrupted join, and a fresh one.
const MAX_KEYS: usize = 3;

/// The file of rule 7.
const SETTINGS_FILE: &str = "rejoin-settings.json";

/// The content of [`SETTINGS_FILE`].
#[derive(Serialize, Deserialize)]
struct SavedSettings {
    cluster: String,
    /// For the new state.
    rows: DiskRows,
}

/// Rule 7, before the `previous` membership's state is archived.
pub(super) fn save_settings(dir: &Path, previous: &ClusterFile, rows: &DiskRows) -> Result<(), IdentityError> {
    let saved = SavedSettings { cluster: previous.cluster.clone(), rows: Vec::from_iter(rejoin_row(rows)) };
    identity::write(&dir.join(SETTINGS_FILE), serde_json::json!(saved).to_string().as_bytes(), 0o600)
}

/// The rows that [`save_settings`] has left for a new membership of a cluster.
pub(super) fn saved_settings(dir: &Path, cluster: &ClusterId) -> Result<DiskRows, IdentityError> {
    let saved = identity::read_json::<SavedSettings>(&dir.join(SETTINGS_FILE))?;
    Ok(saved.filter(|saved| saved.cluster == cluster.to_string()).map_or_else(DiskRows::new, |saved| saved.rows))
}

/// Call it once the new state is complete.
pub(super) fn drop_saved_settings(dir: &Path) -> Result<(), IdentityError> {
    let path = dir.join(SETTINGS_FILE);
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(IdentityError::File { path, source }),
        _ => Ok(()),
    }
}

/// The transport, and the key that it runs with.
pub(super) struct KeyedTransport {
    pub(super) keys: Keypair,
    pub(super) net: NetHandle,
    pub(super) events: mpsc::Receiver<NetEvent>,
}

/// What a join needs.
pub(super) struct JoinContext<'a> {
    pub(super) config: &'a DaemonConfig,
    pub(super) seal: &'a DataDirSeal,
    pub(super) access: &'a MemberAccess,
    pub(super) thread: &'a tokio::runtime::Handle,
    pub(super) token: &'a JoinToken,
    pub(super) name: &'a str,
    pub(super) is_clone: bool,
}

impl JoinContext<'_> {
    /// Asks for admission. `previous` is the directory's membership of that same cluster, and `rows` its state. If the transport has
    /// another key than `local` afterwards, the caller makes that the node's.
    pub(super) async fn run(
        &self,
        local: &Keypair,
        previous: Option<&ClusterFile>,
        rows: &DiskRows,
    ) -> Result<(KeyedTransport, JoinSuccess), DaemonError> {
        let dir: &Path = &self.config.data_dir;
        let renamed = previous.filter(|previous| previous.name != self.name);
        if let Some(previous) =
            renamed.filter(|_| !self.is_clone && !has_ended(rows, &self.token.cluster, &local.node_id()))
        {
            return Err(DaemonError::StillMember { name: previous.name.clone(), desired: self.name.to_owned() });
        }
        let was_interrupted = identity::has_next_key(dir) && !belongs_to_a_cluster(dir);
        let mut needs_new_key = renamed.is_some() || was_interrupted || self.is_clone;
        for _ in 0..MAX_KEYS {
            let keys = if needs_new_key {
                clean_up(self.config).await?;
                identity::next_keypair(dir, self.seal)?
            } else {
                local.clone()
            };
            let transport = start_net(self.config, keys, self.access, self.thread).await?;
            super::upgrade::check_token(&transport.net, self.token).await?;
            match request::join(&transport.net, self.token, self.name).await {
                Err(JoinError::Rejected(MembershipError::Removed)) => transport.net.shutdown().await,
                response => return Ok((transport, response?)),
            }
            info!("this node's key was removed from the cluster; it joins with a new one");
            if std::mem::replace(&mut needs_new_key, true) {
                identity::drop_next_key(dir)?;
            }
        }
        Err(JoinError::Rejected(MembershipError::Removed).into())
    }
}

/// Whether a node's own state says that it is no member any more.
fn has_ended(rows: &DiskRows, cluster: &ClusterId, node: &NodeId) -> bool {
    let mut members = MemberRegistry::default();
    for (_, _, value) in rows.iter().filter(|(table, ..)| table == tables::MEMBERS) {
        // A damaged record proves nothing.
        let Ok(envelope) = Envelope::decode(value) else { continue };
        let Ok(body) = envelope.open(cluster) else { continue };
        members.insert(cluster, &envelope.into(), body);
    }
    members.settle();
    members.get(node).is_some_and(|member| member.ended.is_some())
}
