//! What a node does by itself: it reports, makes the copies that `plan` gives it, and collects garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use crate::fetch::Origin;
use crate::oci::Digest;
use crate::plan::{self, Need};
use crate::report::View;
use crate::service::{Images, lock, now_ms};
use crate::{Notice, Result};

/// How often the engine is looked at and copies are counted. Changes made here are reported at once.
const ROUND: Duration = Duration::from_secs(5);
/// The least time between two reports.
const REPORT_PAUSE: Duration = Duration::from_millis(200);
/// For how long a copy may be missing before it is made, since pods that start make copies too; and before the next node steps in.
const COPY_AFTER: Duration = Duration::from_secs(5);
const TURN: Duration = Duration::from_secs(60);
/// For how long a pin outlasts its owner's pods, as between two pods of a Job.
const PIN_GRACE: Duration = Duration::from_secs(120);
/// For how long the scheduler is told the architectures of a name that no pod runs.
const RESOLVED_GRACE: Duration = Duration::from_secs(600);
/// How often garbage is collected, for how long what nobody needs stays, and for how long on a full disk.
const COLLECT_EVERY: Duration = Duration::from_secs(60);
const IDLE: Duration = Duration::from_secs(3600);
const IDLE_IF_FULL: Duration = Duration::from_secs(120);
/// The most faults that are reported.
const MAX_FAULTS: usize = 8;

impl Images {
    /// Serves the endpoint on loopback and does the upkeep, for good.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.listen(), self.watch(), self.publish(), self.copy(), self.collect());
        })
    }

    /// Follows the engine and the pods.
    async fn watch(&self) {
        let mut last_seen: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            // An engine that is down is the runtime's to report. Its images are still on its disk.
            if let Ok(Err(error)) = timeout(ROUND, self.list_engine()).await {
                tracing::debug!(%error, "the engine's images cannot be listed");
            }
            self.news.notify_one();
            let mut owners: BTreeSet<String> = lock(&self.kept).pins.iter().map(|pin| pin.owner.clone()).collect();
            owners.extend(lock(&self.chosen).keys().map(|(owner, _)| owner.clone()));
            if !owners.is_empty()
                && let Some(live) = self.config.cluster.owners().await
            {
                last_seen.retain(|owner, _| owners.contains(owner) && !live.contains(owner));
                owners.retain(|it| {
                    !live.contains(it) && last_seen.entry(it.clone()).or_insert_with(Instant::now).elapsed() > PIN_GRACE
                });
                lock(&self.kept).pins.retain(|pin| !owners.contains(&pin.owner));
                lock(&self.chosen).retain(|(owner, _), _| !owners.contains(owner));
            }
            sleep(ROUND).await;
            let is_slow = |image: &String| lock(&self.pulls).iter().any(|it| it.0 == *image && it.1.elapsed() >= ROUND);
            let slow: Vec<(String, String)> = self.progress().into_iter().filter(|(image, _)| is_slow(image)).collect();
            for (image, progress) in slow {
                let message = format!("Pulling image \"{image}\": {progress}");
                self.config.cluster.tell(image, Notice::Progress(message)).await;
            }
        }
    }

    async fn publish(&self) {
        loop {
            let Some(view) = self.view().await else {
                sleep(Duration::from_secs(1)).await;
                continue;
            };
            let architectures = self.settle(&view);
            self.config.cluster.publish(self.report().encode(), architectures).await;
            if let Err(error) = self.save().await {
                tracing::debug!(%error, "the list of images cannot be written");
            }
            sleep(REPORT_PAUSE).await;
            self.news.notified().await;
        }
    }

    /// Gives up the pins that have lost, and returns what the scheduler must know.
    fn settle(&self, view: &View) -> BTreeMap<String, BTreeSet<String>> {
        let pinned: BTreeSet<String> = {
            let mut kept = lock(&self.kept);
            for pin in view.pins() {
                if kept.pins.iter().any(|own| own.rivals(pin)) {
                    kept.adopt(pin);
                }
            }
            kept.pins.iter().map(|pin| pin.name.clone()).collect()
        };
        let mut resolved = lock(&self.resolved);
        resolved.retain(|name, (at, _)| pinned.contains(name) || at.elapsed() < RESOLVED_GRACE);
        let mut known: BTreeMap<String, BTreeSet<String>> =
            resolved.iter().map(|(name, (_, known))| (name.clone(), known.clone())).collect();
        let Some(own) = view.peers.get(&view.me) else { return known };
        for tag in view.tags.values().filter(|tag| own.report.held.contains_key(&tag.digest) && !tag.name.contains('@'))
        {
            known.insert(tag.name.clone(), tag.architectures.clone());
        }
        // An engine has only its own architecture of what a registry has.
        for named in own.report.named.iter().filter(|named| named.image.is_own && !named.image.architecture.is_empty())
        {
            known.entry(named.name.clone()).or_default().insert(named.image.architecture.clone());
        }
        known.retain(|_, architectures| !architectures.is_empty());
        known
    }

    async fn copy(self: &Arc<Self>) {
        let mut short: BTreeMap<Digest, Instant> = BTreeMap::new();
        loop {
            sleep(ROUND).await;
            let Ok(view) = self.need_view().await else { continue };
            let mut needs = plan::needs(&view);
            needs.retain(|need| need.shortage(&view) > 0);
            short.retain(|key, _| needs.iter().any(|need| need.key() == key));
            let setting = |fault: &String| format!("In the ConfigMap kube-system/skein-registries {fault}.");
            let mut faults: Vec<String> = view.settings.faults.iter().map(setting).collect();
            for need in needs {
                let waited = short.entry(need.key().clone()).or_insert_with(Instant::now).elapsed();
                let (name, turns) = (need.name(), (waited.as_secs() / TURN.as_secs()) as usize);
                // After a lost list, the store may have what no report says.
                let is_here = matches!(need, Need::Tag(_)) && self.store.tree(need.key()).await.is_ok();
                if (is_here && !need.holders(&view).contains(&view.me))
                    || (waited >= COPY_AFTER && need.is_mine_to_copy(&view, turns))
                {
                    if let Err(error) = Box::pin(self.make_copy(&view, need)).await
                        && turns > 0
                    {
                        faults.push(format!("Image {name} has no second copy: {error}."));
                    }
                } else if turns > 0 && matches!(need, Need::Tag(_)) && need.holders(&view).is_empty() {
                    faults.push(format!("No machine that is up has image {name}: push it again, or remove its tag."));
                }
            }
            faults.truncate(MAX_FAULTS);
            *lock(&self.faults) = faults;
        }
    }

    pub(crate) async fn make_copy(self: &Arc<Self>, view: &Arc<View>, need: Need<'_>) -> Result<()> {
        let origin = Origin::new(view);
        match need {
            Need::Tag(tag) => self.fetch_tree(&origin, &tag.digest).await,
            Need::Pin(pin) => {
                self.gather(&origin, pin).await?;
                view.pins().filter(|it| it.image.program == pin.image.program).for_each(|it| self.adopt(view, it));
                Ok(())
            }
        }
    }

    async fn collect(&self) {
        loop {
            sleep(COLLECT_EVERY).await;
            lock(&self.paused).retain(|_, (since, _)| since.elapsed() < IDLE);
            let Some(view) = self.view().await else { continue };
            if let Err(error) = self.collect_once(&view).await {
                tracing::warn!(%error, "unused images cannot be removed");
            }
        }
    }

    /// The store is a cache of what engines have, so what nobody needs goes also while there is room.
    pub(crate) async fn collect_once(&self, view: &View) -> Result<()> {
        let Ok(_alone) = self.in_use.try_write() else { return Ok(()) };
        let is_full = self.store.disk().is_some_and(|disk| disk.is_full());
        let held = lock(&self.kept).held.clone();
        let mut keep: BTreeSet<Digest> = view.tags.values().map(|tag| tag.digest.clone()).collect();
        for (root, held) in held {
            let age = Duration::from_millis(now_ms().saturating_sub(held.since_ms));
            let goes = plan::may_drop(view, &root, held.program.as_ref(), is_full && age >= IDLE_IF_FULL, age >= IDLE);
            match self.store.tree(&root).await {
                Ok(tree) if !goes => keep.extend(tree),
                // A disk that cannot be read now is no reason to empty it.
                Err(error @ crate::Error::Io(_)) => return Err(error),
                // One that lacks a blob is no copy, and is fetched again if it is needed.
                _ => drop(lock(&self.kept).held.remove(&root)),
            }
        }
        self.news.notify_one();
        self.save().await.or_else(|error| if error == crate::Error::Full { Ok(()) } else { Err(error) })?;
        // What is left of a tag that has too few copies may be all there is.
        if view
            .tags
            .values()
            .any(|tag| Need::Tag(tag).holders(view).is_empty() && self.store.size(&tag.digest).is_some())
        {
            return Ok(());
        }
        self.store.sweep(&keep, if is_full { IDLE_IF_FULL } else { IDLE }).await
    }
}
