//! Reads the text files that users supply, whichever editor or platform saved them, and escapes
//! their text for terminals and logs.
//!
//! Input is UTF-8, or UTF-16 with a byte order mark (the output of `>` in Windows PowerShell), with
//! LF, CRLF or CR line endings. Output has LF line endings and no byte order mark.

mod secrets;

use std::{borrow::Cow, fs, io, path::Path};

pub use secrets::{
    HIDDEN_PATH, REDACTED, argument_without_secrets, make_absolute_unless_secret, shown_path,
    without_secrets,
};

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
/// If they contain an invalid byte sequence or NUL, which is typical of unmarked UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = normalize(to_unicode(bytes, '\0'));
    match text.find('\0') {
        Some(offset) => Err(TextError::Encoding {
            line: line_number(&text, offset),
        }),
        None => Ok(text),
    }
}

/// Like [`decode`], but replaces invalid sequences with U+FFFD. For formats whose comments may be
/// in any encoding.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    normalize(to_unicode(bytes, char::REPLACEMENT_CHARACTER))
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

/// Returns whether `c` could move a terminal's cursor, start an escape sequence or reorder a line, or
/// is invisible and so makes different names look the same.
///
/// Besides the controls and the line separators, these are Unicode's default ignorable code points
/// without the variation selectors, and the format characters that enclose annotations or lay out
/// scripts. The status page has the same list.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}'
            | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{3164}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}'
            | '\u{13430}'..='\u{1343f}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e00ff}' | '\u{e01f0}'..='\u{e0fff}')
}

/// Replaces [unprintable](is_unprintable) characters by escapes such as `\n` and `\u{1b}`.
///
/// A zero-width joiner or non-joiner is kept between two printable characters outside ASCII, because
/// emoji and scripts such as Persian are spelled with them.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return text.into();
    }
    let can_join = |c: Option<char>| c.is_some_and(|c| !c.is_ascii() && !is_unprintable(c));
    let mut escaped = String::new();
    for (at, c) in text.char_indices() {
        let joins = matches!(c, '\u{200c}' | '\u{200d}')
            && can_join(text[..at].chars().next_back())
            && can_join(text[at..].chars().nth(1));
        match is_unprintable(c) && !joins {
            true => escaped.extend(c.escape_default()),
            false => escaped.push(c),
        }
    }
    escaped.into()
}

fn to_unicode(bytes: &[u8], replacement: char) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, odd_byte) = bytes.as_chunks();
        char::decode_utf16(pairs.iter().copied().map(unit))
            .map(|decoded| decoded.unwrap_or(replacement))
            .chain(odd_byte.iter().map(|_| replacement))
            .collect()
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => {
            let mut text = String::with_capacity(bytes.len());
            for chunk in bytes.utf8_chunks() {
                text.push_str(chunk.valid());
                text.extend(chunk.invalid().first().map(|_| replacement));
            }
            text
        }
    }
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
    fn only_control_characters_are_escaped() {
        let escaped = printable("é\"\x1b[2J\n\u{9b}\u{202e}");
        assert_eq!(escaped, r#"é"\u{1b}[2J\n\u{9b}\u{202e}"#);
    }

    #[test]
    fn invisible_characters_are_escaped_unless_they_join_letters_or_emoji() {
        for c in
            "\u{ad}\u{61c}\u{200b}\u{200d}\u{200f}\u{2060}\u{2067}\u{3164}\u{feff}\u{e0041}".chars()
        {
            assert_eq!(
                printable(&format!("a{c}é")),
                format!("a{}é", c.escape_unicode())
            );
        }
        let spelled = "👩\u{200d}🔬 ❤\u{fe0f} می\u{200c}روم e\u{301} 注文";
        assert_eq!(printable(spelled), spelled);
        assert_eq!(printable("é\u{200d}\u{200d}é"), r"é\u{200d}\u{200d}é");
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        for bytes in [
            &b"a\r\xe9"[..],
            b"a\r\nb\0",
            b"\xff\xfe\n\0a",
            b"\xff\xfe\n\0\0\xd8",
        ] {
            assert!(
                matches!(decode(bytes), Err(TextError::Encoding { line: 2 })),
                "{bytes:?}"
            );
        }
        assert_eq!(decode_lossy(b"a\r\xe9"), "a\n\u{fffd}");
    }
}
