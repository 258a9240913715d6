//! Reads text that people save: UTF-8, or the encoding that a byte order mark names.
//!
//! Some editors write the mark, and PowerShell's `>` writes UTF-16.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The limit of a file. The largest real ones, bundles of certificates, have a quarter of it.
pub const MAX_BYTES: usize = 1 << 20;

/// Reads a file with [`read_from`].
pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Reads all input, without its byte order mark.
///
/// # Errors
/// Input that is malformed or beyond [`MAX_BYTES`] is [`ErrorKind::InvalidData`]. The message quotes
/// nothing, as it may be a secret.
pub fn read_from(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)? > MAX_BYTES {
        let cause = format!("the input is larger than {} MiB", MAX_BYTES >> 20);
        return Err(io::Error::new(ErrorKind::InvalidData, cause));
    }
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let valid = text
        .chars()
        .take_while(|c| *c != char::REPLACEMENT_CHARACTER);
    let (line, name) = (valid.filter(|c| *c == '\n').count() + 1, encoding.name());
    let cause = format!("line {line}: invalid {name} (save the file as UTF-8)");
    Err(io::Error::new(ErrorKind::InvalidData, cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_with_a_mark_gives_the_same_text() {
        let clean = "k = 'é🐘'\r\n";
        let marked = format!("\u{feff}{clean}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        let files: [Vec<u8>; 4] = [
            clean.into(),
            marked.clone().into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for bytes in files {
            assert_eq!(read_from(&bytes[..]).unwrap(), clean);
        }
    }

    #[test]
    fn endless_input_is_refused() {
        let at_limit = io::repeat(b'x').take(MAX_BYTES as u64);
        assert_eq!(read_from(at_limit).unwrap().len(), MAX_BYTES);
        let error = read_from(io::repeat(b'x')).unwrap_err();
        assert_eq!(error.to_string(), "the input is larger than 1 MiB");
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn malformed_text_is_refused_with_its_line_and_encoding() {
        for (bytes, cause) in [
            (&b"a\ncaf\xe9\n"[..], "line 2: invalid UTF-8"),
            (b"\xff\xfek\0=", "line 1: invalid UTF-16LE"),
            (b"\xfe\xff\0\n\xd8\0\0k", "line 2: invalid UTF-16BE"),
        ] {
            let error = read_from(bytes).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData);
            assert!(error.to_string().starts_with(cause), "{error}");
        }
    }
}
