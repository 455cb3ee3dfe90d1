//! Reads the complete lines of a file that is still being written.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};

pub(crate) struct Tail {
    reader: BufReader<File>,
    /// The beginning of a line whose end has not been written yet.
    partial: Vec<u8>,
}

impl Tail {
    pub(crate) fn new(file: File) -> Self {
        Self { reader: BufReader::new(file), partial: Vec::new() }
    }

    pub(crate) fn file(&self) -> &File {
        self.reader.get_ref()
    }

    /// The next line without its line feed, or `None` until more is written.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<String>> {
        self.reader.read_until(b'\n', &mut self.partial)?;
        if self.partial.pop_if(|last| *last == b'\n').is_none() {
            return Ok(None);
        }
        Ok(Some(String::from_utf8_lossy(&std::mem::take(&mut self.partial)).into_owned()))
    }
}
