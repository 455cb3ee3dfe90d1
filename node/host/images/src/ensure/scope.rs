//! Asks the cluster what has bound a pod to an image, and applies the rules of `crate::scope`.

use skein_model::runtime::PullPolicy;
use skein_model::runtime::reference::image_owner;
use skein_values::image::{full_name, namespace_of};

use super::ImageRequest;
use crate::Result;
use crate::report::View;
use crate::scope::{Bonds, not_yours};
use crate::service::Images;

impl Images {
    /// The wish's reference, or the full name of the namespace's image that it means. `name` is its familiar form.
    pub(super) async fn image_meant(
        &self,
        view: &View,
        request: &ImageRequest,
        name: &str,
        namespace: Option<&str>,
    ) -> Result<String> {
        let Some(namespace) = namespace else { return Ok(request.image.clone()) };
        let own = full_name(namespace, name);
        let may_be_own = namespace_of(&own) == Some(namespace) && view.knows(&own);
        if may_be_own && view.means_own(namespace, name, &self.bonds(request).await) {
            return Ok(own);
        }
        if namespace_of(name).is_some() { Err(not_yours(&request.image)) } else { Ok(request.image.clone()) }
    }

    async fn bonds(&self, request: &ImageRequest) -> Bonds {
        if request.slot.is_empty() {
            return Bonds::default();
        }
        let (cluster, slot) = (&self.config.cluster, || request.slot.clone());
        let note = cluster.earlier_images(slot()).await;
        Bonds {
            owner: image_owner(&request.slot),
            renewed_ms: if request.policy == PullPolicy::Always { cluster.replaced_ms(slot()).await } else { 0 },
            // One that is unreadable is logged where the image is chosen.
            earlier: note.and_then(|note| serde_json::from_str(&note).ok()),
            asked: cluster.asked_programs(slot()).await,
        }
    }
}
