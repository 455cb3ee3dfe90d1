//! The lab's only error type: a message for its user. No code matches on it, so it has no variants.

use std::fmt;

/// An error message.
pub struct LabError(String);

/// The lab's result type.
pub type LabResult<T> = Result<T, LabError>;

impl LabError {
    /// A failure with this message.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The same failure with `what` was being done in front.
    #[must_use]
    pub fn while_doing(self, what: impl fmt::Display) -> Self {
        Self(format!("{what}: {}", self.0))
    }
}

/// Fails with `text()` unless `holds`.
pub fn ensure(holds: bool, text: impl FnOnce() -> String) -> LabResult<()> {
    if holds { Ok(()) } else { Err(LabError(text())) }
}

impl fmt::Display for LabError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// A test that ends in `Err` prints the Debug form, which should be as readable as the other one.
impl fmt::Debug for LabError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<E: std::error::Error> From<E> for LabError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}
