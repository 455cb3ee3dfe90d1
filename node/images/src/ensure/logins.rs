//! Whether a pod may run an image from a registry. Peers hand out layers freely, so the pod's node asks.

use std::sync::Arc;

use skein_model::runtime::{Login, PullPolicy};

use super::Job;
use crate::oci::Digest;
use crate::report::Image;
use crate::service::lock;
use crate::upstream::Upstream;
use crate::{Error, Result, choice};

impl Job<'_> {
    /// Finds a login that the registry accepts, and returns what the reference leads to there.
    pub(super) async fn connect(&mut self) -> Result<Digest> {
        let (wish, mut failure) = (self.wish, Error::Denied("there is no login to try".to_owned()));
        for login in &wish.logins {
            let upstream = Upstream::new(&self.origin.view.settings, &self.reference, login.clone());
            let resolved = Box::pin(upstream.resolve(self.reference.version())).await;
            match resolved {
                Ok(root) => {
                    if login.is_some() && !self.is_granted(&[]) {
                        Box::pin(self.note_if_public()).await;
                    }
                    self.note_grant(login.as_ref());
                    self.origin.upstream = Some(Arc::new(upstream));
                    return Ok(root);
                }
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Many sign in only for a higher rate limit. A node without that login must still run the image while the registry is away.
    async fn note_if_public(&self) {
        let anonymous = Upstream::new(&self.origin.view.settings, &self.reference, None);
        if anonymous.resolve(self.reference.version()).await.is_ok() {
            self.note_grant(None);
        }
    }

    pub(super) fn note_grant(&self, login: Option<&Login>) {
        let repository = choice::repository(&self.name);
        lock(&self.images.kept).grant(repository, choice::grant(&self.images.config.salt, repository, login));
        self.images.news.notify_one();
    }

    /// Whether the registry has ever accepted one of these logins, or a request without any.
    fn is_granted(&self, logins: &[Option<Login>]) -> bool {
        choice::is_granted(&self.origin.view, &self.images.config.salt, choice::repository(&self.name), logins)
    }

    /// Whether the registry need not be asked, or has just been.
    fn is_cleared(&self, image: &Image) -> bool {
        image.is_own || self.has_pulled || self.origin.upstream.is_some()
    }

    /// For an image that the engine has. As under a kubelet, one that somebody has put there by hand is for all pods of that node.
    pub(super) async fn permit_present(&mut self, image: &Image) -> Result<()> {
        let is_fetched = lock(&self.images.kept).fetched.contains_key(&image.program);
        if self.is_cleared(image) || !is_fetched || self.is_granted(&self.wish.logins) {
            return Ok(());
        }
        match self.connect().await {
            Ok(_) => Ok(()),
            Err(error) if self.wish.policy == PullPolicy::Never => Err(no_secret(&error)),
            Err(error) => self.pull_by_engine(image.root.as_ref(), &error).await.map(drop),
        }
    }

    /// For an image that the engine lacks.
    pub(super) async fn permit_absent(&mut self, image: &Image) -> Result<()> {
        let connected = if self.is_cleared(image) { Ok(()) } else { self.connect().await.map(drop) };
        if self.wish.policy == PullPolicy::Never {
            self.origin.upstream = None;
        }
        // Of an image that only a user has pulled, nobody knows whether it is private. Without the registry it counts as public.
        let is_unknown = choice::grants(&self.origin.view, choice::repository(&self.name)).is_empty();
        match connected {
            Ok(()) | Err(Error::Denied(_)) => connected,
            Err(_) if is_unknown || self.is_granted(&self.wish.logins) => Ok(()),
            Err(error) => Err(no_secret(&error)),
        }
    }
}

fn no_secret(cause: &Error) -> Error {
    Error::Denied(format!("{cause}, and the pod has no pull secret that got it before"))
}
