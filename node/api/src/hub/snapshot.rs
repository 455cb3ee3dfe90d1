//! One version of an object in the watch log. Older ones are kept as JSON text, which takes a tenth of the memory of a parsed value.

use std::sync::Arc;

use skein_crdt_state::WriteId;
use skein_model::rendered::Managers;

use crate::backend::Rendered;
use crate::managers;

/// An object as clients saw it. Cheap to clone.
#[derive(Debug, Clone)]
pub enum Snapshot {
    /// Ready for the watches that are running.
    Parsed(Arc<Rendered>),
    /// Rendered again for each watch that resumes before it. It shares its values with the store, while they are current.
    Deferred(Arc<Rendered>),
    /// Parsed again for each watch that resumes before it.
    Packed(Arc<Packed>),
}

/// What watches and optimistic locks need of a [`Rendered`].
#[derive(Debug)]
pub struct Packed {
    json: Box<[u8]>,
    heads: Box<[WriteId]>,
    stamp: u64,
    managers: Managers,
}

impl Snapshot {
    /// The object, without its resourceVersion.
    #[must_use]
    pub fn value(&self) -> Arc<serde_json::Value> {
        match self {
            Snapshot::Parsed(rendered) | Snapshot::Deferred(rendered) => rendered.value.load(),
            // It was written from a value, within the depth that the API accepts.
            Snapshot::Packed(packed) => Arc::new(serde_json::from_slice(&packed.json).unwrap_or_default()),
        }
    }

    /// Its field managers.
    #[must_use]
    pub fn managers(&self) -> &Managers {
        match self {
            Snapshot::Parsed(rendered) | Snapshot::Deferred(rendered) => &rendered.managers,
            Snapshot::Packed(packed) => &packed.managers,
        }
    }

    /// About how much memory it holds on to; 0 while it is parsed.
    pub(super) fn packed_bytes(&self) -> usize {
        match self {
            Snapshot::Parsed(_) => 0,
            Snapshot::Deferred(_) | Snapshot::Packed(_) => self.unrendered_bytes(),
        }
    }

    /// About how much [`Snapshot::value`] has to render or parse.
    pub(crate) fn unrendered_bytes(&self) -> usize {
        match self {
            Snapshot::Parsed(rendered) | Snapshot::Deferred(rendered) => rendered.value.deferred_bytes(),
            Snapshot::Packed(packed) => packed.json.len() + managers::json(&packed.managers).len(),
        }
    }

    /// Its stamp and its heads.
    pub(super) fn version(&self) -> (u64, &[WriteId]) {
        match self {
            Snapshot::Parsed(rendered) | Snapshot::Deferred(rendered) => (rendered.stamp, &rendered.heads),
            Snapshot::Packed(packed) => (packed.stamp, &packed.heads),
        }
    }

    pub(super) fn packed(&self) -> Self {
        let Snapshot::Parsed(rendered) = self else { return self.clone() };
        if rendered.value.source().is_some() {
            return Snapshot::Deferred(rendered.detached());
        }
        let Ok(json) = serde_json::to_vec(&*rendered.value) else { return self.clone() };
        // Copied, since shrinking the vector would leave it in its larger block.
        Snapshot::Packed(Arc::new(Packed {
            json: json[..].into(),
            heads: rendered.heads[..].into(),
            stamp: rendered.stamp,
            // Their text is much smaller than the document that they follow from.
            managers: Managers::rendered(managers::json(&rendered.managers)),
        }))
    }
}
