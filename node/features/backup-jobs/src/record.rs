//! Where the schedule is stored, and how an error is shortened for a record of it.

use skein_backup::Error;

/// The Secret. No backup holds it, since a cluster that is restored for a drill would delete backups of the real one. A restore makes
/// an unconfirmed schedule instead.
pub(crate) const NAMESPACE: &str = "kube-system";
pub(crate) const NAME: &str = "skein-backup";
/// The Secret with the schedule that was ended last, so that its backups can still be found. No backup holds it either.
pub(crate) const ENDED_NAME: &str = "skein-backup-ended";
/// The longest message of a failure that is recorded, in characters.
const MAX_MESSAGE_CHARS: usize = 900;

/// An error's message, as far as it is recorded.
pub(crate) fn shortened(error: &Error) -> String {
    error.to_string().chars().take(MAX_MESSAGE_CHARS).collect()
}
