//! How a restore gets a claim with data out of its way. An undo has the rules for that, and neither feature uses the other.

use futures::future::BoxFuture;
use skein_kube::status::Status;

/// A claim whose name another is to take.
#[derive(Debug, Clone)]
pub struct DisplaceRequest {
    pub namespace: String,
    pub name: String,
    /// The `Kubectl-Session` of the socket's user under which its successor is created. `None`: only check, and change nothing.
    pub session: Option<String>,
}

/// What displacing a claim does.
#[derive(Debug, Clone, Default)]
pub struct Displacement {
    /// What becomes of its data, as the end of a sentence, such as `goes to the trash for 24 hours`.
    pub fate: Option<String>,
    /// The names of the pods that are restarted.
    pub restarts: Vec<String>,
}

pub trait Displacer: Send + Sync {
    /// Deletes a claim and its pods, and returns once its data is in the trash. Their successors wait for the next claim of its name.
    ///
    /// # Errors
    /// When its data would not be kept, or a pod would not return; then nothing was changed. Or when it does not end.
    fn displace(&self, request: DisplaceRequest) -> BoxFuture<'_, Result<Displacement, Status>>;
}
