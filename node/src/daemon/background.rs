//! Small background tasks that run until the daemon stops: tracking addresses and revoking tokens.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use skein_core::node::Input;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::addresses::LocalAddresses;
use super::backend;
use super::identity::AddressBook;
use super::token::JoinToken;
use super::{identity, tokens};
use crate::core_handle::CoreHandle;

/// How often peers' addresses are saved for the next start, if they changed.
const REMEMBER_EVERY: Duration = Duration::from_secs(10);
/// How often this machine's addresses are checked for changes.
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Tells the core when this machine's addresses change.
pub(super) async fn follow_addresses(own: LocalAddresses, core: CoreHandle) {
    let mut reported = (own.peers(), own.api());
    loop {
        tokio::time::sleep(ADDRESS_POLL_INTERVAL).await;
        let now = (own.peers(), own.api());
        if now == reported {
            continue;
        }
        let to_strings = |addresses: &[SocketAddr]| addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
        let (peers, api) = (to_strings(&now.0), to_strings(&now.1).into_iter().next().unwrap_or_default());
        info!(peers = ?now.0, %api, "this machine has other addresses now");
        let address = now.0.first().map(|address| address.ip().to_string()).unwrap_or_default();
        if core.input(Input::Addresses { address, peers, api }).await.is_err() {
            return;
        }
        reported = now;
    }
}

/// Saves peers' addresses when they change.
pub(super) async fn remember(dir: PathBuf, core: CoreHandle, book: Arc<Mutex<AddressBook>>) {
    let mut written = AddressBook::new();
    loop {
        let reported = core.query(|node, _| backend::reported_addresses(node)).await;
        let Ok(reported) = reported else { return };
        let now = {
            let mut book = book.lock().unwrap_or_else(PoisonError::into_inner);
            book.extend(reported);
            book.clone()
        };
        if now != written {
            match identity::store_addresses(&dir, &now) {
                Ok(()) => written = now,
                Err(error) => warn!(%error, "where the peers are could not be written down"),
            }
        }
        tokio::time::sleep(REMEMBER_EVERY).await;
    }
}

/// Revokes the tokens of invitations that were closed after wrong codes.
pub(super) async fn revoke_guessed(mut guessed: mpsc::Receiver<JoinToken>, core: CoreHandle) {
    while let Some(token) = guessed.recv().await {
        if let Err(error) = tokens::revoke_guessed(&core, &token).await {
            warn!(token = %token.id(), %error, "the token of an invitation that is over could not be revoked; revoke it by its id");
        }
    }
}
