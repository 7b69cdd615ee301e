//! Apache's variant of MD5-crypt, the default of `htpasswd` and the hash in Pulsar's password files.

use md5::{Digest as _, Md5};
use subtle::ConstantTimeEq as _;

const PREFIX: &str = "$apr1$";
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const SALT_BYTES_MAX: usize = 8;
const DIGEST_CHARS: usize = 22;

/// `htpasswd` refuses longer passwords, and each byte is hashed about 2,000 times.
const PASSWORD_BYTES_MAX: usize = 256;

/// A well-formed hash.
pub(super) struct Hash<'a> {
    salt: &'a str,
    digest: &'a str,
}

impl Hash<'_> {
    pub(super) fn parse(hash: &str) -> Option<Hash<'_>> {
        let (salt, digest) = hash.strip_prefix(PREFIX)?.split_once('$')?;
        let is_valid = salt.len() <= SALT_BYTES_MAX
            && digest.len() == DIGEST_CHARS
            && digest.bytes().all(|byte| ALPHABET.contains(&byte));
        is_valid.then_some(Hash { salt, digest })
    }

    pub(super) fn matches(&self, password: &str) -> bool {
        password.len() <= PASSWORD_BYTES_MAX
            && encode(digest(password.as_bytes(), self.salt.as_bytes()))
                .ct_eq(self.digest.as_bytes())
                .into()
    }
}

fn digest(password: &[u8], salt: &[u8]) -> [u8; 16] {
    let alternate = md5(&[password, salt, password]);
    let mut extra = Vec::from_iter(alternate.into_iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        extra.push(if bits % 2 == 1 { 0 } else { password[0] });
        bits /= 2;
    }
    let first = md5(&[password, PREFIX.as_bytes(), salt, &extra]);
    (0..1_000).fold(first, |last, round| {
        let (head, tail) = match round % 2 {
            0 => (&last[..], password),
            _ => (password, &last[..]),
        };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let password = if round % 7 == 0 { &[] } else { password };
        md5(&[head, salt, password, tail])
    })
}

fn md5(parts: &[&[u8]]) -> [u8; 16] {
    let hasher = parts.iter().fold(Md5::new(), Md5::chain_update);
    hasher.finalize().into()
}

/// The format permutes the bytes, and writes them six bits at a time from the lowest.
fn encode(digest: [u8; 16]) -> [u8; DIGEST_CHARS] {
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let bits = u128::from_le_bytes(ORDER.map(|index| digest[index]));
    std::array::from_fn(|index| ALPHABET[(bits >> (6 * index)) as usize % 64])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_hashes_of_openssl() {
        for (password, hash) in [
            ("", "$apr1$ab$S8K6Sgp3W8c9Jb6LxgywZ."),
            ("p", "$apr1$abcdefgh$C5orPJWI8v4Qy8kOPQ1vA."),
            ("sixteen bytes ok", "$apr1$abcdefgh$Mt0ydPXl4C90suHFCw5Uv0"),
            (
                "a pässword of more than two MD5 digests in length",
                "$apr1$abcdefgh$H0FZ6mQVr8g1mZXv2J7UM/",
            ),
        ] {
            let hash = Hash::parse(hash).unwrap();
            assert!(hash.matches(password), "{password}");
            assert!(!hash.matches(&format!("{password}x")), "{password}");
        }
    }
}
