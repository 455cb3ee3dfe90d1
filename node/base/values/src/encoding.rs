//! Decodes the text files that users save. Editors on Windows add a byte order mark, and Windows PowerShell's `>` writes UTF-16.

use std::io;

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// A file has bytes that are invalid in its encoding. The caller adds the file's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid {encoding}; save the file as UTF-8")]
pub struct DecodeError {
    /// Counted from 1.
    pub line: usize,
    pub encoding: &'static str,
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes UTF-8, or UTF-16 that starts with a byte order mark. The result has no byte order mark.
///
/// # Errors
/// At the first invalid byte. Replacing that byte would silently change a password or a value.
pub fn decode_text(bytes: &[u8]) -> Result<String, DecodeError> {
    let (encoding, bom_length) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let mut decoder = encoding.new_decoder_without_bom_handling();
    // The decoder never grows the string. That also leaves no stray copy of a password in memory.
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(bytes.len());
    let mut text = String::with_capacity(capacity);
    let (result, _) = decoder.decode_to_string_without_replacement(&bytes[bom_length..], &mut text, true);
    if result != DecoderResult::InputEmpty {
        return Err(DecodeError { line: text.matches('\n').count() + 1, encoding: encoding.name() });
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn invalid_bytes_are_reported_with_their_line() {
        let latin1 = decode_text(b"a: 1\r\nb: caf\xE9\r\n").map_err(|error| error.to_string());
        assert_eq!(latin1, Err("line 2 is not valid UTF-8; save the file as UTF-8".to_owned()));
        for tail in [b"x".as_slice(), b"\x00\xD8x\x00"] {
            let bytes = [&utf16("a\nb\n", u16::to_le_bytes), tail].concat();
            assert_eq!(decode_text(&bytes), Err(DecodeError { line: 3, encoding: "UTF-16LE" }));
        }
    }

    proptest! {
        #[test]
        fn every_supported_encoding_round_trips(text in "[^\u{feff}]*") {
            let with_bom = format!("\u{feff}{text}").into_bytes();
            for bytes in [text.clone().into_bytes(), with_bom, utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes)] {
                prop_assert_eq!(decode_text(&bytes), Ok(text.clone()));
            }
        }
    }
}
