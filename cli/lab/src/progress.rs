//! Lines that say what the lab does.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

static HIDES_DETAILS: AtomicBool = AtomicBool::new(false);

/// Prints a line, also where a test runner captures the output of tests.
pub fn print_line(text: &str) {
    // Without a reader the work continues, and the clean-up above all.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints a line about the lab itself, unless those are hidden.
pub(crate) fn print_detail(text: &str) {
    if !HIDES_DETAILS.load(Ordering::Relaxed) {
        print_line(text);
    }
}

/// Hides the lines about the lab itself from now on.
pub(crate) fn hide_details() {
    HIDES_DETAILS.store(true, Ordering::Relaxed);
}

/// Prints on stdout. A run's results are in files too, so a closed stdout ends nothing.
pub(crate) fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
