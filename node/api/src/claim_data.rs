//! The data of deleted claims, as an undo sees it. `skein_model::objects::volume_claim::revival` has the rules.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use skein_crdt_state::{Edit, LeafPath, ObjectKey, Scalar};

/// The data of one deleted claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptData {
    /// The claim.
    pub claim: ObjectKey,
    /// The names of the nodes that keep it.
    pub machines: Vec<String>,
    /// The room that it takes on one of them.
    pub bytes: u64,
    /// When the first of them drops it at the latest, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

/// A claim as it was when it was deleted.
#[derive(Debug, Clone, PartialEq)]
pub struct DeletedClaim {
    /// Its key.
    pub key: ObjectKey,
    /// Its last stored leaves, hidden notes too.
    pub leaves: BTreeMap<LeafPath, Scalar>,
}

/// Why a claim's data cannot come back now. The message is for the user, and says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DataError(pub String);

/// Finds the data of deleted claims in the cluster, and brings it back.
pub trait ClaimData: Send + Sync {
    /// What reachable nodes keep, and warnings about nodes that did not answer.
    fn kept(&self) -> BoxFuture<'_, (Vec<KeptData>, Vec<String>)>;

    /// Whether a claim's data can come back; `false`: it never had any that skein keeps. Changes nothing.
    ///
    /// # Errors
    /// When it had data that cannot come back now.
    fn check(&self, claim: DeletedClaim, accept_stale: bool) -> BoxFuture<'_, Result<bool, DataError>>;

    /// Readies the data for a claim that is created as `new`, and returns the hidden leaves that the creation must carry. It waits
    /// for pods that still use the data. It can be repeated after an interruption, also at another peer.
    ///
    /// # Errors
    /// As [`ClaimData::check`], or when the data is still in use after the wait. Nothing is lost by that.
    fn revive(
        &self,
        claim: DeletedClaim,
        new: ObjectKey,
        accept_stale: bool,
    ) -> BoxFuture<'_, Result<Vec<Edit>, DataError>>;
}
