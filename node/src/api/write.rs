//! Create, replace and patch: what a client wants, checked, turned into the leaves that change, and written.
//!
//! Edits of leaves merge, so most writes need no retry: two clients that patch different fields both win. Only a client
//! that names a resourceVersion, or whose patch tests what it replaces, is held to what it saw.

use skein_crdt_state::{Edit, Operation, WriteId};

mod create;
mod modify;
mod submit;
mod update;
mod version;

pub use create::{create, create_prepared, owner};
pub use modify::{patch, replace};
pub use submit::{DURABILITY_HEADER, REQUEST_ID_HEADER, send};
pub(super) use submit::{edits, random_bytes, send_as};
pub(super) use update::dry_update;
pub use update::{After, update};
pub use version::lock;
pub(super) use version::{until_shown_again, wait_to_see};

/// How often a patch that tests what it replaces is applied again when somebody else was faster.
pub(super) const RACES_LIMIT: usize = 5;

/// The parts of a write other than the new object.
#[derive(Debug, Default)]
pub struct Change {
    /// Only if these are the object's heads still.
    pub if_heads: Option<Vec<WriteId>>,
    /// Edits of hidden leaves, and confirmations of unchanged fields.
    pub notes: Vec<Edit>,
    /// Apply or update.
    pub operation: Operation,
}
