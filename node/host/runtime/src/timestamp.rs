//! The wall clock, for containers' states and logs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skein_values::time::rfc3339_nano;

/// Now, milliseconds since the Unix epoch; 0 for a clock before it.
pub(super) fn now_ms() -> u64 {
    u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX)
}

/// Now with nine digits after the dot, as in logs.
pub(super) fn now_text() -> String {
    rfc3339_nano(since_epoch())
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO)
}
