//! The JSON of the objects that were listed or watched lately. Rendering and serialising them is most of a list's cost.
//!
//! 1. A text is served only for the very [rendering](Identity), resource and resourceVersion that it was written for. Nothing else goes
//!    into it, so nothing has to be invalidated, and users can share it: they are authorized, and selectors applied, before.
//! 2. An object has one text in each resource, that of its newest version.
//! 3. A text makes room only when it is unused. Otherwise a list that is larger than the cache would push out each text just before
//!    it is needed again; this way its first 16 MB stay.
//! 4. Secrets are left out, since a text outlasts its object. So are values that are kept on disk to spare the memory.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skein_kube::resource::{Resource, SECRETS};
use skein_model::rendered::Identity;

use crate::backend::Rendered;

/// How much memory all texts take at most, in bytes. Further ones are not kept.
const BYTES_LIMIT: usize = 16 << 20;
/// The longest text that is kept, in bytes.
const TEXT_BYTES_LIMIT: usize = 256 << 10;
/// About what an entry takes besides its text, in bytes.
const ENTRY_BYTES: usize = 256;
/// After how long a text counts as unused.
const UNUSED_AFTER: Duration = Duration::from_secs(60);
/// How often a full cache looks for unused texts, which takes a pass over all.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Texts {
    bytes_limit: usize,
    hasher: RandomState,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// By the hash of resource, namespace and name. Objects with the same hash only take each other's place.
    entries: HashMap<u64, Entry>,
    bytes: usize,
    swept: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    resource: &'static Resource,
    identity: Identity,
    version: u64,
    text: Box<[u8]>,
    used: Instant,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.text.len()
    }

    fn is_in_use(&self, now: Instant) -> bool {
        self.identity.exists() && now.saturating_duration_since(self.used) < UNUSED_AFTER
    }
}

impl Default for Texts {
    fn default() -> Self {
        Texts::with_limit(BYTES_LIMIT)
    }
}

impl Texts {
    pub(super) fn with_limit(bytes_limit: usize) -> Self {
        Texts { bytes_limit, hasher: RandomState::new(), inner: Mutex::default() }
    }

    /// Appends an object's text to `bytes`. `render` does that unless the text is kept.
    pub(super) fn write(
        &self,
        resource: &'static Resource,
        (object, version): (&Rendered, u64),
        now: Instant,
        bytes: &mut Vec<u8>,
        render: impl FnOnce(&mut Vec<u8>),
    ) {
        if *resource == SECRETS || object.value.source().is_some_and(|stored| !stored.blobs().is_empty()) {
            return render(bytes);
        }
        let key = self.hasher.hash_one((resource.group, resource.version, resource.plural, object.place()));
        let is_its =
            |entry: &&mut Entry| entry.version == version && entry.resource == resource && entry.identity.is_of(object);
        if let Some(entry) = self.inner.lock().entries.get_mut(&key).filter(is_its) {
            entry.used = now;
            return bytes.extend_from_slice(&entry.text);
        }
        let start = bytes.len();
        render(bytes);
        let text = &bytes[start..];
        let mut inner = self.inner.lock();
        // A watch that is behind must not replace what lists need.
        let has_newer = inner.entries.get(&key).is_some_and(|entry| entry.version > version && entry.is_in_use(now));
        if has_newer || text.len() > TEXT_BYTES_LIMIT {
            return;
        }
        inner.bytes -= inner.entries.remove(&key).map_or(0, |old| old.bytes());
        let fits = |inner: &Inner| inner.bytes + ENTRY_BYTES + text.len() <= self.bytes_limit;
        if !fits(&inner) && inner.swept.is_none_or(|at| now.saturating_duration_since(at) >= SWEEP_EVERY) {
            inner.sweep(now);
        }
        if fits(&inner) {
            let entry = Entry { resource, identity: object.identity(), version, text: text.into(), used: now };
            inner.bytes += entry.bytes();
            inner.entries.insert(key, entry);
        }
    }

    /// Frees the unused texts, so that a node which was listed once gets its memory back.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut inner = self.inner.lock();
        inner.sweep(now);
        inner.entries.shrink_to_fit();
    }
}

impl Inner {
    fn sweep(&mut self, now: Instant) {
        self.entries.retain(|_, entry| entry.is_in_use(now));
        self.bytes = self.entries.values().map(Entry::bytes).sum();
        self.swept = Some(now);
    }
}

#[cfg(test)]
mod tests;
