//! Password files, with hashes from `htpasswd` or `openssl passwd -6`.

use std::collections::BTreeMap;
use std::path::Path;

use pelton_text::TextError;
use sha_crypt::{Params, PasswordHashRef, PasswordVerifier as _, ShaCrypt};

use super::error::{ConfigError, FileError};
use super::{apr1, files};

/// Password hashes by user name.
#[derive(Default)]
pub(super) struct Passwords(BTreeMap<String, String>);

impl Passwords {
    /// A file without users is valid, because that is how the last user is revoked.
    pub(super) fn load(path: &Path) -> Result<Passwords, ConfigError> {
        let passwords = files::load("password file", path, Passwords::parse)?;
        if passwords.0.is_empty() {
            pelton_shard::log!(
                WARN,
                "no_users",
                "the password file contains no users: {path:?}"
            );
        }
        Ok(passwords)
    }

    /// Rejects any entry that could never match, so that its user is not silently locked out.
    /// If a user has several entries, the last one wins.
    fn parse(bytes: &[u8]) -> Result<Passwords, FileError> {
        let mut users = BTreeMap::new();
        for (entry, line) in pelton_text::decode_lossy(bytes)
            .lines()
            .map(str::trim)
            .zip(1..)
        {
            if entry.is_empty() || entry.starts_with('#') {
                continue;
            }
            if entry.contains([char::REPLACEMENT_CHARACTER, '\0']) {
                return Err(TextError::Encoding { line }.into());
            }
            let (user, hash) = entry
                .split_once(':')
                .filter(|(user, hash)| is_valid_user(user) && is_valid_hash(hash))
                .ok_or(FileError::PasswordLine(line))?;
            if users.insert(user.to_owned(), hash.to_owned()).is_some() {
                pelton_shard::log!(
                    WARN,
                    "option_ignored",
                    "line {line} of the password file replaces an earlier entry of its user; remove one"
                );
            }
        }
        Ok(Passwords(users))
    }

    /// Hashes the password even for an unknown user, so timing does not reveal which users exist.
    pub(super) fn verify(&self, user: &str, password: &str) -> bool {
        let own_hash = self.0.get(user);
        let hash = own_hash.or_else(|| self.0.values().next());
        hash.is_some_and(|hash| matches_hash(password, hash)) && own_hash.is_some()
    }
}

fn is_valid_user(user: &str) -> bool {
    !user.is_empty() && !user.ends_with(char::is_whitespace)
}

/// Checks the syntax given in crypt(5), without the cost of hashing.
fn is_valid_hash(hash: &str) -> bool {
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", _, _] => hash
            .parse::<bcrypt::HashParts>()
            .is_ok_and(|parts| (4..=31).contains(&parts.get_cost())),
        ["", "apr1", _, _] => apr1::Hash::parse(hash).is_some(),
        ["", id, ref rounds @ .., _salt, digest] => {
            matches!(
                (id, rounds.len(), digest.len()),
                ("5", 0 | 1, 43) | ("6", 0 | 1, 86)
            ) && rounds.iter().all(|rounds| rounds.parse::<Params>().is_ok())
                && PasswordHashRef::new(hash).is_ok()
        }
        _ => false,
    }
}

fn matches_hash(password: &str, hash: &str) -> bool {
    if hash.starts_with("$2") {
        bcrypt::verify(password, hash).unwrap_or(false)
    } else if let Some(hash) = apr1::Hash::parse(hash) {
        hash.matches(password)
    } else {
        ShaCrypt::default()
            .verify_password(password.as_bytes(), hash)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // `openssl passwd -6`, `-5` and `-apr1`, and crypt(3) with $2y$, all of "secret".
    const FILE: &str = "
# users
a:$6$abcdefgh$ltjgWl6579NluT/Vi1nwEvcil.G5Nbc4NiXZaNGStk8PSwGfQv72N2CKPPrVACtLtip/cZ/1GM/O6IND4WQhG.
b:$5$abcdefgh$gruCpC7VkOTspMQTTSAR8mtlO9Upms.fwqE5y16JVM.
c:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW
d:$5$rounds=1000$abcdefgh$XIppta5rT8zJUu4vAOKQXrwq9uY4Ijlz6VjyOmkx5i4
e:$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/
";

    #[test]
    fn verifies_hashes_from_other_tools() {
        let users = Passwords::parse(FILE.as_bytes()).unwrap();
        for user in ["a", "b", "c", "d", "e"] {
            assert!(users.verify(user, "secret"));
            assert!(!users.verify(user, "Secret"));
            assert!(!users.verify(user, ""));
        }
        assert!(!users.verify("unknown", "secret"));
        assert!(!users.verify("", "secret"));
    }

    #[test]
    fn malformed_entries_are_reported_with_their_line() {
        let mut entries = ["a:secret", "a:$apr1$x$y", "no colon"]
            .map(String::from)
            .to_vec();
        for valid in FILE.lines().skip(2) {
            entries.extend([
                valid[1..].to_owned(),
                valid[..valid.len() - 1].to_owned(),
                valid.repeat(2),
                valid.replace(':', " :"),
                format!("{valid} # comment"),
            ]);
        }
        for entry in entries {
            let parsed = Passwords::parse(format!("\n\n{entry}").as_bytes());
            assert!(matches!(parsed, Err(FileError::PasswordLine(3))), "{entry}");
        }
    }

    #[test]
    fn only_comments_may_use_a_legacy_encoding() {
        let error = Passwords::parse(b"# Ren\xe9\nren\xe9:x").err().unwrap();
        assert_eq!(error.to_string(), "line 2 is not UTF-8 text");
    }
}
