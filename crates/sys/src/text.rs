//! Reads the text files that users supply, whichever editor or platform saved them, and escapes
//! their text for terminals and logs.
//!
//! Input is UTF-8, or UTF-16 with a byte order mark (the output of `>` in Windows PowerShell), with
//! LF, CRLF or CR line endings. Output has LF line endings and no byte order mark.

use std::{borrow::Cow, fs, io, ops::Range, path::Path};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Stands for a credential.
pub const REDACTED: &str = "REDACTED";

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

/// Returns whether `c` could move a terminal's cursor, start an escape sequence or reorder a line.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces [unprintable](is_unprintable) characters by escapes such as `\n` and `\u{1b}`.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return text.into();
    }
    let mut escaped = String::new();
    for c in text.chars() {
        match is_unprintable(c) {
            true => escaped.extend(c.escape_default()),
            false => escaped.push(c),
        }
    }
    escaped.into()
}

/// Hides the credentials that users give in place of a path or within an address: PEM sections, JSON Web
/// Tokens, `data:` URLs, and the user and password of a URL. For messages that quote an argument.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    let mut text = text.to_owned();
    if let Some(section) = pem_sections(&text) {
        text.replace_range(section, REDACTED);
    }
    let words = text.split_inclusive(char::is_whitespace).map(|word| {
        match user_info(word).or_else(|| encoded_secret(word)) {
            Some(secret) => [&word[..secret.start], REDACTED, &word[secret.end..]].concat(),
            None => word.to_owned(),
        }
    });
    words.collect()
}

/// From the first section to the last. One that is cut off takes the rest of the text.
fn pem_sections(text: &str) -> Option<Range<usize>> {
    let after = |from: usize, mark: &str| Some(from + text[from..].find(mark)? + mark.len());
    let (first, last) = (text.find("-----BEGIN")?, text.rfind("-----BEGIN")?);
    let end = after(last, "-----END").and_then(|label| after(label, "-----"));
    Some(first..end.unwrap_or(text.len()))
}

/// A password can have any character, so this goes by the last `@`.
fn user_info(word: &str) -> Option<Range<usize>> {
    let (before, _) = word.rsplit_once('@')?;
    let (info, is_secret) = match before.split_once("://") {
        // The name of a topic.
        Some((scheme, _)) if scheme.ends_with("persistent") => return None,
        Some((_, info)) => (info, info.contains(':') || !info.contains('/')),
        None => (before.trim_start_matches(['\'', '"']), before.contains(':')),
    };
    is_secret.then_some(before.len() - info.len()..before.len())
}

fn encoded_secret(word: &str) -> Option<Range<usize>> {
    // The header of a token is a JSON object.
    let token = word.find("eyJ");
    let token = token.filter(|&start| word[start..].matches('.').count() >= 2);
    let start = token.or_else(|| Some(word.find("base64,")? + "base64,".len()))?;
    let is_encoded = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=-_.".contains(byte);
    Some(start..start + word[start..].bytes().take_while(is_encoded).count())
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
    fn credentials_are_hidden_and_names_are_kept() {
        for (text, expected) in [
            ("'nats://u:p@ss/é@a:1' found", "'nats://REDACTED@a:1' found"),
            ("tls://token@a,tls://token@b", "tls://REDACTED@b"),
            ("'user:password@a'", "'REDACTED@a'"),
            ("from token:eyJh.eyJz.c2-_: no", "from token:REDACTED: no"),
            ("data:;base64,c2Vj+/==: no", "data:;base64,REDACTED: no"),
            ("-----BEGIN K-----\nAA\n-----END K-----: no", "REDACTED: no"),
            ("load -----BEGIN K----- AA AA", "load REDACTED"),
        ] {
            assert_eq!(without_secrets(text), expected);
        }
        let names = "persistent://a/b/urn:me@c s3://bucket/a@b stall@2s keyJar.pem http://a:1\n";
        assert_eq!(without_secrets(names), names);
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
