//! Ephemeral storage limits: usage is measured periodically, and a pod over its limit is evicted. Pods without a limit are never measured.

use std::time::Duration;

pub(super) use skein_model::cause::EVICTED;
use skein_model::objects::needs::EPHEMERAL_STORAGE;
use skein_model::objects::pod::PodTemplateSpec;
use skein_model::objects::pod::volume::EmptyDir;
use skein_model::objects::quantity::format_bytes;
use skein_model::runtime::RuntimeAction;
use skein_model::runtime::storage::{StorageQuery, StorageUse};
use skein_primitives::Instant;

use super::{Pod, PodAdmission};
use crate::StepContext;

/// When a pod is first measured, and the pause between two measurements: each walks all of its files.
const FIRST_AFTER: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(30);
/// How long an evicted pod has to end: it may still be filling the disk.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// Where the measuring of a pod stands.
#[derive(Debug, Clone, Default)]
pub(super) enum StorageMeasurement {
    #[default]
    Unmeasured,
    Due(Instant),
    Asked,
    /// A limit was exceeded, with the kubelet's message.
    Exceeded(String),
}

impl Pod {
    /// Asks for a measurement when one is due.
    pub(super) fn measure_storage(&mut self, ctx: &mut StepContext<'_>) {
        let Some(template) = self.template.as_deref() else { return };
        let is_limited = pod_limit(template).is_some();
        let counted = empty_dirs(template).filter(|(_, dir)| is_limited || dir.limit_bytes().is_some());
        let volumes: Vec<String> = counted.map(|(name, _)| name.clone()).collect();
        if (!is_limited && volumes.is_empty()) || self.is_done() {
            return;
        }
        let due = match self.storage {
            StorageMeasurement::Unmeasured => ctx.now.mono + FIRST_AFTER,
            StorageMeasurement::Due(at) => at,
            StorageMeasurement::Asked | StorageMeasurement::Exceeded(_) => return,
        };
        if due > ctx.now.mono {
            self.storage = StorageMeasurement::Due(due);
            return ctx.wake_at(due);
        }
        let running = self.all().filter(|container| is_limited && container.is_running());
        let containers = running.filter_map(|container| Some(container.current.as_ref()?.id.clone())).collect();
        self.storage = StorageMeasurement::Asked;
        let query = StorageQuery { containers, volumes };
        ctx.act(RuntimeAction::MeasureStorage { uid: self.identity.uid.clone(), query });
    }

    /// Evicts it if it takes more than it may.
    pub(crate) fn storage_measured(&mut self, used: &StorageUse, ctx: &mut StepContext<'_>) {
        if self.overdue || self.is_stopping() || self.is_done() {
            return;
        }
        let Some(message) = self.template.as_deref().and_then(|template| excess(template, used)) else {
            self.storage = StorageMeasurement::Due(ctx.now.mono + PAUSE);
            return;
        };
        self.evict(message, ctx);
    }

    /// Whether a node under pressure can evict it.
    pub(crate) fn is_evictable(&self) -> bool {
        if self.template.as_ref().is_some_and(|template| template.has_docker_defaults) {
            return false;
        }
        self.admission == PodAdmission::Admitted && !self.overdue && !self.is_stopping() && !self.is_done()
    }

    /// Whether it was evicted, and still has what it was evicted for.
    pub(crate) fn is_being_evicted(&self) -> bool {
        matches!(self.storage, StorageMeasurement::Exceeded(_)) && (self.may_be_running() || !self.volumes.are_gone())
    }

    /// Ends it for good.
    pub(crate) fn evict(&mut self, message: String, ctx: &mut StepContext<'_>) {
        self.event(true, EVICTED, message.clone(), ctx);
        self.storage = StorageMeasurement::Exceeded(message);
        self.given_grace = Some(self.grace().min(EVICTION_GRACE));
        self.overdue = true;
    }

    /// Removes the containers and `emptyDir` volumes of an evicted pod that has ended, as the kubelet does. Otherwise the disk stays full.
    pub(super) fn free_storage(&mut self, ctx: &mut StepContext<'_>) {
        if !matches!(self.storage, StorageMeasurement::Exceeded(_)) {
            return;
        }
        for container in self.all_mut() {
            let instances = container.current.iter_mut().chain(&mut container.previous);
            instances.for_each(|instance| instance.dispose(Duration::ZERO, ctx));
        }
        if !self.has_own_containers() {
            self.volumes.remove(&self.identity.uid, ctx);
        }
    }
}

fn pod_limit(template: &PodTemplateSpec) -> Option<u64> {
    template.needs.limits.get(EPHEMERAL_STORAGE).copied().filter(|bytes| *bytes > 0)
}

fn empty_dirs(template: &PodTemplateSpec) -> impl Iterator<Item = (&String, &EmptyDir)> {
    template.spec.volumes.iter().filter_map(|volume| Some((&volume.name, volume.empty_dir.as_ref()?)))
}

/// The first exceeded limit, with the kubelet's order and message.
fn excess(template: &PodTemplateSpec, used: &StorageUse) -> Option<String> {
    let exceeded = |limit: Option<u64>, bytes: u64| {
        limit.filter(|limit| *limit > 0 && bytes > *limit).map(|limit| format_bytes(limit.into()))
    };
    let mut total = used.containers.values().copied().fold(0, u64::saturating_add);
    for (name, dir) in empty_dirs(template) {
        let bytes = used.volumes.get(name).copied().unwrap_or(0);
        if let Some(limit) = exceeded(dir.limit_bytes(), bytes) {
            return Some(format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\"."));
        }
        if dir.medium != "Memory" {
            total = total.saturating_add(bytes);
        }
    }
    if let Some(limit) = exceeded(pod_limit(template), total) {
        return Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}."));
    }
    used.containers.iter().find_map(|(name, bytes)| {
        let limit = template.spec.container(name)?.resources.limits.get(EPHEMERAL_STORAGE)?.units();
        let limit = exceeded(Some(limit), *bytes)?;
        Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\"."))
    })
}
