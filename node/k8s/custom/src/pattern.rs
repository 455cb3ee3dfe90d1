//! Patterns in schemas, which are regular expressions in Go's syntax.

use std::sync::OnceLock;

pub(crate) use skein_cel::pattern::PatternError;
use skein_cel::pattern::{Regex, compile};

/// A pattern, compiled on first use.
#[derive(Debug)]
pub(crate) struct Pattern {
    pub(crate) text: String,
    compiled: OnceLock<Result<Regex, PatternError>>,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Self {
        Pattern { text: text.to_owned(), compiled: OnceLock::new() }
    }

    pub(crate) fn regex(&self) -> Result<&Regex, &PatternError> {
        self.compiled.get_or_init(|| compile(&self.text)).as_ref()
    }
}
