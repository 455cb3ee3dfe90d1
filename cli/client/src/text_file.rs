//! Reads the text files that users save, in any encoding that [`decode_text`] accepts.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use skein_values::encoding::decode_text;
use zeroize::Zeroizing;

/// Reads a whole file.
///
/// # Errors
/// When the file cannot be read or decoded. The error does not name the file.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Reads a stream to its end.
///
/// # Errors
/// When the stream cannot be read or decoded.
pub fn read_from(mut reader: impl Read) -> io::Result<String> {
    // Several of these files hold passwords.
    let mut bytes = Zeroizing::new(Vec::new());
    reader.read_to_end(&mut bytes)?;
    Ok(decode_text(&bytes)?)
}
