//! The image that a pod's workload asks for, by the rule of `crate::requested`.

use super::Job;
use crate::peers::QUESTION_LIMIT;
use crate::report::Image;

impl Job<'_> {
    /// `None`: it asks for none, or for one that this node cannot have, such as one of another architecture. Then the name decides.
    pub(super) async fn asked_image(&mut self) -> Option<Image> {
        if self.request.slot.is_empty() || self.reference.digest.is_some() {
            return None;
        }
        let asked = self.images.config.cluster.asked_programs(self.request.slot.clone()).await;
        if !asked.is_empty() && self.origin.view.asked_image(&self.name, &asked).is_none() {
            // It may have been built or pulled a moment ago.
            self.ask_peers(QUESTION_LIMIT).await;
        }
        self.origin.view.asked_image(&self.name, &asked)
    }
}
