//! Looks whether an undo's writes have brought the earlier state back: what it deleted is gone, claims have their data, and another plan
//! finds nothing to do.

use std::time::Duration;

use skein_history::report::Undone;
use skein_history::undo::{Action, Plan, Step};
use skein_kube::status::Status;
use tokio::time::{Instant, sleep};

use super::{LOOK_INTERVAL, Undo, reference};

/// How long the writes may take to have their effect. That is longer than a pod's usual grace period.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(45);

impl Undo {
    /// Fills in what is pending, and whether the undo is whole.
    pub(super) async fn confirm(&self, plan: &Plan, undone: &mut Undone) -> Result<(), Status> {
        undone.pending = self.await_effects(plan).await?;
        let view = self.view().await?;
        // The undo may have deleted the namespace that gave the caller the right to see its operation.
        if let Ok(subject) = self.subject(&view) {
            let again = subject.plan(&view);
            let remaining = again.steps.iter().filter(|step| plan.steps.iter().any(|made| made.name == step.name));
            undone.pending.extend(remaining.map(|step| format!("{} was changed again at once", step.name)));
            undone.left_alone.extend(plan.newly_left_alone(&again));
        }
        undone.whole = undone.pending.is_empty() && undone.left_alone.is_empty() && undone.missing.is_empty();
        Ok(())
    }

    /// Waits until the steps have taken effect. Returns those that have not, in words.
    pub(super) async fn await_effects(&self, plan: &Plan) -> Result<Vec<String>, Status> {
        let (until, mut pending) = (Instant::now() + EFFECT_TIMEOUT, Vec::new());
        for step in &plan.steps {
            while let Some(why) = self.why_pending(step).await? {
                if Instant::now() >= until {
                    pending.push(format!("{} {why}", step.name));
                    break;
                }
                sleep(LOOK_INTERVAL).await;
            }
        }
        Ok(pending)
    }

    async fn why_pending(&self, step: &Step) -> Result<Option<String>, Status> {
        if step.action == Action::Delete {
            return Ok(self.exists(&step.key).await?.then(|| "is still being deleted".to_owned()));
        }
        if !step.brings_claim() {
            return Ok(None);
        }
        let claim = self.api.backend.get(reference(&step.name)).await?;
        let Some(key) = claim.and_then(|claim| claim.key.clone()) else { return Ok(Some("is gone again".to_owned())) };
        Ok(self.service.data.has_returned(key).await.err().map(|error| error.to_string()))
    }
}
