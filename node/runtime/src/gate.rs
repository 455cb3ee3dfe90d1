//! Lets the daemon act on claims between the end of one container and the start of the next.

use futures::future::BoxFuture;
use skein_model::runtime::ContainerSpec;

/// Is asked before each container is created that may write to a claim which skein has provisioned.
pub trait StartGate: std::fmt::Debug + Send + Sync {
    /// `image` is the engine's id of its image, and `folders` are those claims' folders, from the data directory. It returns within a
    /// second or two.
    ///
    /// # Errors
    /// What the container waits for, in words. It is asked again then.
    fn check<'a>(
        &'a self,
        spec: &'a ContainerSpec,
        image: String,
        folders: Vec<String>,
    ) -> BoxFuture<'a, Result<(), String>>;
}
