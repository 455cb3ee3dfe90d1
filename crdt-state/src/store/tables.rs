//! The tables that the store writes, by name. What is in their rows is written where it comes about.

/// Object's key, a zero byte, the change's hash -> envelope. An object's checkpoint is here too, under
/// [`checkpoint::ROW`](crate::checkpoint::ROW).
pub const CHANGES: &str = "changes";
/// Name -> envelope of its tombstone. Family, a zero byte, the floor's id -> envelope of a floor.
pub const DELETIONS: &str = "deletions";
/// Statement -> envelope.
pub const MEMBERS: &str = "members";
/// The same once more.
pub const MEMBERS_COPY: &str = "members-copy";
/// Section of this node's own reports -> envelope.
pub const REPORTS: &str = "reports";
/// What was found damaged: its table, a zero byte, its key -> what was found. For people; the store never reads it.
pub const DAMAGED: &str = "damaged";
/// Object's key, a zero byte, the blob's id -> envelope.
pub const BLOBS: &str = "blobs";
/// Statement -> envelope: which epochs of the cluster's secrets were begun.
pub const ROTATIONS: &str = "rotations";
/// All that the store reads.
pub const ALL: [&str; 7] = [CHANGES, BLOBS, DELETIONS, MEMBERS, MEMBERS_COPY, REPORTS, ROTATIONS];
