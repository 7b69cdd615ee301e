//! Reads the text files that users supply, whichever editor or platform saved them.
//!
//! Input is UTF-8, or UTF-16 with a byte order mark (the output of `>` in Windows PowerShell), with
//! LF, CRLF or CR line endings. Output has LF line endings and no byte order mark.
//!
//! The library reads no such file unless it has the server or the cluster, so this is not part of
//! `pelton-sys`. It re-exports that crate's functions for showing text.
#![forbid(unsafe_code)]

use std::{fs, io, path::Path};

pub use pelton_sys::text::*;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// A file could not be read as text. The caller adds the path.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is binary, or text in an unsupported encoding.
    #[error("line {line} is not UTF-8 text")]
    Encoding {
        /// The first invalid line, counted from 1.
        line: usize,
    },
    /// The file has a NUL, as binary files and unmarked UTF-16 do.
    #[error("line {line} has a NUL byte, so it is binary, or UTF-16 without a byte order mark")]
    Nul {
        /// The first line with one, counted from 1.
        line: usize,
    },
}

/// Reads and decodes a text file.
///
/// # Errors
/// If the file cannot be read or [`decode`] fails.
pub fn read(path: &Path) -> Result<String, TextError> {
    decode(&fs::read(path)?)
}

/// Decodes the contents of a text file.
///
/// # Errors
/// If they contain an invalid byte sequence or NUL.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let text = normalize(text.into_owned());
    let line_of = |c: char| Some(line_number(&text, text.find(c)?));
    if is_malformed && let Some(line) = line_of(char::REPLACEMENT_CHARACTER) {
        return Err(TextError::Encoding { line });
    }
    match line_of('\0') {
        Some(line) => Err(TextError::Nul { line }),
        None => Ok(text),
    }
}

/// Like [`decode`], but replaces invalid sequences with U+FFFD. For formats whose comments may be
/// in any encoding.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    normalize(encoding_rs::UTF_8.decode(bytes).0.into_owned())
}

/// Decodes a PEM file or the like, and trims its lines. Copied text is often indented, and the comments
/// between items can have any encoding.
#[must_use]
pub fn decode_armored(bytes: &[u8]) -> String {
    let text = decode_lossy(bytes);
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// The line of decoded text that contains the byte at `offset`, counted from 1.
#[must_use]
pub fn line_number(text: &str, offset: usize) -> usize {
    text.bytes()
        .take(offset)
        .filter(|&byte| byte == b'\n')
        .count()
        + 1
}

fn normalize(text: String) -> String {
    if !text.contains('\r') && !text.contains(BYTE_ORDER_MARK) {
        return text;
    }
    let text = text.replace("\r\n", "\n");
    // Concatenated files have a byte order mark at the start of each part.
    let lines = text
        .split(['\n', '\r'])
        .map(|line| line.trim_start_matches(BYTE_ORDER_MARK));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_endings_decode_to_the_same_text() {
        let expected = "é\n\n🦀\n";
        let utf16 = || "\u{feff}é\r\n\r\n🦀\r\n".encode_utf16();
        for bytes in [
            Vec::from(expected),
            "é\r\r🦀\r".into(),
            "\u{feff}é\r\n\n\u{feff}🦀\r".into(),
            utf16().flat_map(u16::to_le_bytes).collect(),
            utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), expected);
        }
        let inline = "a\u{feff}\u{fffd}";
        assert_eq!(decode(inline.as_bytes()).unwrap(), inline);
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        for bytes in [&b"a\r\xe9"[..], b"\xff\xfe\n\0a", b"\xff\xfe\n\0\0\xd8"] {
            assert!(
                matches!(decode(bytes), Err(TextError::Encoding { line: 2 })),
                "{bytes:?}"
            );
        }
        assert!(matches!(
            decode(b"a\r\nb\0"),
            Err(TextError::Nul { line: 2 })
        ));
        assert_eq!(decode_lossy(b"a\r\xe9"), "a\n\u{fffd}");
    }
}
