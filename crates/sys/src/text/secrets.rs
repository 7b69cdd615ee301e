//! Keeps credentials out of messages that quote what a user has given.

use std::ops::Range;
use std::path::{Path, PathBuf};

/// Stands for a credential.
pub const REDACTED: &str = "REDACTED";

/// The cause to report for a file whose path [`shown_path`] hides.
pub const HIDDEN_PATH: &str =
    "no such file; the value is not shown, because it may be a secret in place of its path";

/// The usual extensions of keys, certificates, tokens and password files.
const EXTENSIONS: [&str; 14] = [
    "cer", "cert", "creds", "crt", "der", "htpasswd", "jwt", "key", "passwd", "pem", "pub",
    "secret", "token", "txt",
];

/// Returns the path of a key, token or other credential for a message, or `None` if it may be the
/// credential itself.
///
/// A secret can be any text, so this looks for evidence of a path: the file or one of the directories
/// that it names exists, or it has a usual extension. The root does not count, since base64 can start
/// with a slash.
#[must_use]
pub fn shown_path(path: &Path) -> Option<String> {
    let exists = |it: &Path| it.parent().is_some() && it.symlink_metadata().is_ok();
    let extension = path.extension().unwrap_or_default();
    let is_path = path.as_os_str().is_empty()
        || path.ancestors().any(exists)
        || EXTENSIONS
            .iter()
            .any(|it| extension.eq_ignore_ascii_case(it));
    is_path.then(|| without_secrets(&path.to_string_lossy()))
}

/// Calls [`make_absolute`](crate::make_absolute) on the path of a credential, unless it may be the
/// credential itself. That would then look like a path, and errors would show it.
pub fn make_absolute_unless_secret(path: &mut PathBuf) {
    if shown_path(path).is_some() {
        crate::make_absolute(path);
    }
}

/// Hides the credentials that users give in place of a path or within an address: PEM sections, JSON Web
/// Tokens, `data:` URLs, and the user, password and query of a URL. For messages that quote an argument.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    let text = hide(text, pem_sections);
    let words = text.split_inclusive(char::is_whitespace);
    words.map(argument_without_secrets).collect()
}

/// Like [`without_secrets`] for a single argument, in which a password may also contain spaces.
#[must_use]
pub fn argument_without_secrets(argument: &str) -> String {
    let finders = [pem_sections, user_info, query, encoded_secret];
    (finders.into_iter()).fold(argument.to_owned(), |text, find| hide(&text, find))
}

fn hide(text: &str, find: fn(&str) -> Option<Range<usize>>) -> String {
    match find(text) {
        Some(secret) => [&text[..secret.start], REDACTED, &text[secret.end..]].concat(),
        None => text.to_owned(),
    }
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

/// Signed URLs have their credentials in the query.
fn query(word: &str) -> Option<Range<usize>> {
    let (address, query) = word.split_once('?')?;
    let (scheme, _) = address.split_once("://")?;
    let query = query.trim_end().trim_end_matches(['\'', '"', ')', ':']);
    let start = address.len() + 1;
    (query.contains('=') && !scheme.ends_with("persistent")).then_some(start..start + query.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden_and_names_are_kept() {
        for (text, expected) in [
            ("'nats://u:p@ss/é@a:1' found", "'nats://REDACTED@a:1' found"),
            ("tls://token@a,tls://token@b", "tls://REDACTED@b"),
            ("'user:password@a'", "'REDACTED@a'"),
            ("from token:eyJh.eyJz.c2-_: no", "from token:REDACTED: no"),
            ("data:;base64,c2Vj+/==: no", "data:;base64,REDACTED: no"),
            ("-----BEGIN K-----\nAA\n-----END K-----: no", "REDACTED: no"),
            (
                "GET https://u:p@s3/b?key=k in 1s",
                "GET https://REDACTED@s3/b?REDACTED in 1s",
            ),
            ("'nats://a?token=t'", "'nats://a?REDACTED'"),
            ("load -----BEGIN K----- AA AA", "load REDACTED"),
        ] {
            assert_eq!(without_secrets(text), expected);
        }
        let names =
            "persistent://a/b/urn:me@c?d=e s3://bucket/a@b stall@2s keyJar.pem http://a:1\n";
        assert_eq!(without_secrets(names), names);
    }

    #[test]
    fn a_password_with_spaces_is_hidden_in_an_argument() {
        let hidden = argument_without_secrets("http://me:correct horse@a:1");
        assert_eq!(hidden, "http://REDACTED@a:1");
    }

    #[test]
    fn only_evident_paths_are_shown() {
        for path in [
            "Cargo.toml",
            "src/missing",
            "./missing",
            "/proc/no/such",
            "missing.KEY",
            "",
        ] {
            assert_eq!(shown_path(Path::new(path)).as_deref(), Some(path));
        }
        for secret in [
            "00ff17c2",
            "/c2Vj/cmV0+A==",
            "//c2Vj",
            "a pass.phrase",
            "eyJh.eyJz.c2",
        ] {
            assert_eq!(shown_path(Path::new(secret)), None, "{secret}");
        }
    }
}
