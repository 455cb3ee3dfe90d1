//! A machine's copies of replicated volumes, as `node/host/volumes` keeps them. A volume's content is the set of writes that it has.
//!
//! Workers and receivers outlive the daemon, but not a loss of power. They act in `world/copies.rs`.

use std::collections::{BTreeMap, BTreeSet};

use skein_crdt_state::ObjectKey;
use skein_gossip::NodeId;
use skein_model::volume_replicas::{CopyState, Flushes, Inventory, Link, Observed, Order, Salvage, Service, Serving};

/// The size of every volume.
pub const BYTES: u64 = 64 << 20;

/// One copy on a disk.
#[derive(Debug, Clone, Default)]
pub struct Copy {
    /// What it is good for.
    pub state: CopyState,
    /// Which data it holds.
    pub origin: u64,
    /// The latest epoch that it has seen.
    pub epoch: u64,
    /// Its content.
    pub writes: BTreeSet<u64>,
    /// The flushes that brought it.
    pub flushes: Flushes,
    /// Whether a block fails its sum.
    pub is_rotten: bool,
    /// Whether it has taken such a block from another copy, and summed it anew.
    pub is_wrong: bool,
}

/// The process that serves a volume.
#[derive(Debug, Clone, Default)]
pub struct Worker {
    /// Its orders.
    pub service: Service,
    /// Whether the file system is mounted.
    pub is_mounted: bool,
    /// Whether it has ended for good.
    pub has_failed: bool,
    /// Whether the cause of that is on this machine.
    pub has_failed_here: bool,
    /// Whether its writes wait for room.
    pub is_disk_full: bool,
    /// Its last salvage.
    pub salvage: Option<Salvage>,
    /// Its connections.
    pub links: BTreeMap<NodeId, Link>,
    /// The flush that waits: since when, and for which write. The one before a mount has none.
    pub flush: Option<(u64, Option<u64>)>,
}

/// All that a machine has of replicated volumes.
#[derive(Debug, Default)]
pub struct Copies {
    /// On its disk.
    pub disk: BTreeMap<ObjectKey, Copy>,
    /// What it has kept for the user.
    pub set_aside: Vec<(ObjectKey, Copy)>,
    /// The volumes whose copy has caught up since the machine was started.
    pub confirmed: BTreeSet<ObjectKey>,
    /// The volumes that it serves.
    pub workers: BTreeMap<ObjectKey, Worker>,
    /// Until when their flushes wait for a daemon whose restart is announced.
    pub restart_until_us: u64,
    /// The volumes that its receiver takes.
    pub received: BTreeSet<ObjectKey>,
    /// The orders that its daemon has not carried out yet.
    pub orders: BTreeMap<ObjectKey, Order>,
    /// What its daemon was last told.
    pub told: Option<Inventory>,
}

impl Copies {
    /// Its processes end, and a write that was not flushed is lost.
    pub fn power_loss(&mut self) {
        for (volume, worker) in std::mem::take(&mut self.workers) {
            if let (Some((_, Some(write))), Some(copy)) = (worker.flush, self.disk.get_mut(&volume)) {
                copy.writes.remove(&write);
            }
        }
        self.received.clear();
        self.confirmed.clear();
    }

    /// What its daemon would see now.
    #[must_use]
    pub fn inventory(&self) -> Inventory {
        let observed = |(volume, copy): (&ObjectKey, &Copy)| {
            let worker = self.workers.get(volume);
            let observed = Observed {
                state: copy.state,
                origin: copy.origin,
                epoch: copy.epoch,
                bytes: BYTES,
                serving: worker.map(Worker::observed),
                has_failed_here: worker.is_some_and(|worker| worker.has_failed_here),
                lineage: copy.flushes.begun.outline(worker.map_or(0, |worker| worker.service.epoch)),
                is_confirmed: self.confirmed.contains(volume),
                ..Observed::default()
            };
            (volume.clone(), observed)
        };
        Inventory { key: [0; 32], copies: self.disk.iter().map(observed).collect() }
    }
}

impl Worker {
    /// Whether a copy is behind only by what the next step sends it.
    #[must_use]
    pub fn is_synced(&self, node: &NodeId) -> bool {
        matches!(self.links.get(node), Some(Link::Synced(_)))
    }

    fn observed(&self) -> Serving {
        Serving {
            service: self.service.clone(),
            is_mounted: self.is_mounted,
            has_failed: self.has_failed,
            is_disk_full: self.is_disk_full,
            salvage: self.salvage.clone(),
            links: self.links.clone(),
        }
    }
}
