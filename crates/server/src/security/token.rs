//! JSON web tokens: a role, and until when it holds, signed. Source: RFC 7515, RFC 7519.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{hmac, signature};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;

use super::der::{BIT_STRING, Elements, OBJECT_ID, SEQUENCE};
use super::prover::Principal;
use super::read;

/// Shorter secrets can be found by trying. Source: RFC 7518, 3.2.
const SECRET_BYTES_MIN: usize = 32;

/// 1.2.840.113549.1.1.1
const RSA: [u8; 9] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
/// 1.2.840.10045.2.1, and the curve 1.2.840.10045.3.1.7
const ELLIPTIC: [u8; 7] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const P256: [u8; 8] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];

/// What signatures are checked with. A kind has algorithms of its own, whatever a token says: so nobody
/// signs with a public key as if it were the secret.
#[derive(Clone)]
pub(super) enum Key {
    Secret(Vec<u8>),
    Rsa(Vec<u8>),
    P256(Vec<u8>),
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    /// Extensions that whoever checks has to know: we know none.
    crit: Option<serde_json::Value>,
}

/// Seconds since 1970; another type than a number makes a token invalid.
#[derive(Deserialize)]
struct Claims {
    sub: String,
    exp: Option<f64>,
    nbf: Option<f64>,
}

/// Every byte of the file counts, as `pulsar tokens create-secret-key` writes it.
pub(crate) fn read_secret(path: &Path) -> Result<Vec<u8>, String> {
    match read(path, "token secret")? {
        secret if secret.len() >= SECRET_BYTES_MIN => Ok(secret),
        secret => Err(format!(
            "the token secret {} has {} bytes, which can be guessed: use {SECRET_BYTES_MIN} or more, as `pelton token secret` makes",
            path.display(),
            secret.len()
        )),
    }
}

impl Key {
    /// PEM, or DER as `pulsar tokens create-key-pair` writes it.
    pub(super) fn public(path: &Path) -> Result<Key, String> {
        let bytes = read(path, "token public key")?;
        let info = match SubjectPublicKeyInfoDer::from_pem_slice(&bytes) {
            Ok(info) => info.to_vec(),
            Err(_) => bytes,
        };
        public_of(&info).ok_or_else(|| {
            let path = path.display();
            format!("{path} is no public key for tokens: give one for RS256, or for ES256 (P-256), as PEM or DER")
        })
    }

    fn has_signed(&self, algorithm: &str, message: &[u8], mark: &[u8]) -> bool {
        let by_secret = |secret: &[u8], digest| {
            hmac::verify(&hmac::Key::new(digest, secret), message, mark).is_ok()
        };
        let by_public = |key: &[u8], algorithm| {
            signature::UnparsedPublicKey::new(algorithm, key)
                .verify(message, mark)
                .is_ok()
        };
        match (self, algorithm) {
            (Key::Secret(secret), "HS256") => by_secret(secret, hmac::HMAC_SHA256),
            (Key::Secret(secret), "HS384") => by_secret(secret, hmac::HMAC_SHA384),
            (Key::Secret(secret), "HS512") => by_secret(secret, hmac::HMAC_SHA512),
            (Key::Rsa(key), "RS256") => by_public(key, &signature::RSA_PKCS1_2048_8192_SHA256),
            (Key::P256(key), "ES256") => by_public(key, &signature::ECDSA_P256_SHA256_FIXED),
            _ => false,
        }
    }
}

fn public_of(info: &[u8]) -> Option<Key> {
    let mut info = Elements(Elements(info).expect(SEQUENCE)?);
    let mut algorithm = Elements(info.expect(SEQUENCE)?);
    // The first byte says how many bits at the end are unused.
    let key = info.expect(BIT_STRING)?.strip_prefix(&[0])?.to_vec();
    match algorithm.expect(OBJECT_ID)? {
        id if id == RSA => Some(Key::Rsa(key)),
        id if id == ELLIPTIC && algorithm.expect(OBJECT_ID)? == P256 => Some(Key::P256(key)),
        _ => None,
    }
}

/// Who a token names, if one of the keys has signed it and it holds now.
///
/// # Errors
/// What is wrong with it.
pub(super) fn verified(token: &[u8], keys: &[Key], now_ms: u64) -> Result<Principal, &'static str> {
    let malformed = "it is no JSON web token";
    let token = str::from_utf8(token).map_err(|_| malformed)?.trim_end();
    let (signed, mark) = token.rsplit_once('.').ok_or(malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(malformed)?;
    let decoded = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| malformed);
    let header: Header = serde_json::from_slice(&decoded(header)?).map_err(|_| malformed)?;
    let mark = decoded(mark)?;
    let has_signed = |key: &Key| key.has_signed(&header.alg, signed.as_bytes(), &mark);
    if header.crit.is_some() || !keys.iter().any(has_signed) {
        return Err("no key of the server has signed the token");
    }
    let claims: Claims = serde_json::from_slice(&decoded(claims)?)
        .map_err(|_| "the token names no subject, or times that are no numbers")?;
    let unix_ms = |seconds: f64| (seconds * 1e3) as u64;
    if claims.nbf.is_some_and(|from| unix_ms(from) > now_ms) {
        return Err("the token does not hold yet");
    }
    let expires_ms = claims.exp.map(unix_ms);
    if expires_ms.is_some_and(|until_ms| until_ms <= now_ms) {
        return Err("the token has expired");
    }
    match claims.sub.is_empty() {
        true => Err("the token names nobody"),
        false => Ok(Principal {
            role: claims.sub,
            expires_ms,
        }),
    }
}

/// A token for a role, signed with a secret; it holds until `exp`, seconds since 1970, or for ever.
pub(crate) fn signed_token(secret: &[u8], role: &str, exp: Option<u64>) -> String {
    let mut claims = serde_json::json!({ "sub": role });
    if let Some(exp) = exp {
        claims["exp"] = exp.into();
    }
    let encoded = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
    let header = encoded(br#"{"alg":"HS256"}"#);
    let signed = format!("{header}.{}", encoded(claims.to_string().as_bytes()));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let mark = hmac::sign(&key, signed.as_bytes());
    format!("{signed}.{}", encoded(mark.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &[u8] = b"thirty-two bytes or more of a secret";
    const NOW_MS: u64 = 1_700_000_000_000;

    // Made by `openssl genpkey` and `openssl dgst -sha256 -sign`.
    const RSA_PUBLIC: &str = "-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAunT8F2sEfGnI5Zlw2E2/
uNHc/ukOX9UZzpMZeRxBfOIG5luhcjaPV1onCoAEg9YWf5ZsZE3yuc6wGun9NNVx
sK+dYamaCQVx0N8igdMjxyoZNF4S/2ZidEVfLEXOqoGpemEPLJK9MycMow1bgH36
1DjqYqfDFpCvDTLRPg/SrJCXdzOfymCkmP3bdb00VwIYsXVFbkMB6bf7aySCj2tx
xFIkbwfAK4SxbWdUFMj41QDneC2mgMHshQZLBjb/OwYK6mu8EEAk/AT6okpbxhI9
aUxk1p4YIKXl830o9wAEstuNeMcw/gDLBHpkzchIBJhOlGTIaYvlDw6gKzeh6aWE
MwIDAQAB
-----END PUBLIC KEY-----";
    const RSA_TOKEN: &str = "eyJhbGciOiAiUlMyNTYifQ.eyJzdWIiOiJyIn0.\
        LKHkN1xoE9_0LJKc_fRSgOIw9ACOk_DyWXYjKD7pW-SaJkPQG1JvoqrD1ouhDdor_8twHySZXHrU8aQ_U6K8NTsMXF8cbq\
        eWMg0bmLroX5PhQNMfNAaXUw-5cdPzXBPzqJb0uKJpWo3taLGexEB7_kshbpZJgYGm6zQPosAD_kjTfGQNDjIndPK5EYGZ\
        xl6s7P42jMEN_P3FsIqkH0o_oclzQnQCG5gwHkTOR8xwHOHpMjjuYPfOzPfWQnf0aoIaHrfz2GGH7p2MQmEW91A67GjMqQ\
        PHw9g2ASzez3B4JyPTN-aLshGmXKs2ydnqAfz1VwlDRqDErKnv7LOM5XtVVQ";
    const P256_PUBLIC: &str = "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE6vZZwGYubK6MEeJ2BbbhbmjjDcBG\
        JQCnS1BbwDqdvsUj9ND71nbwXMfIG5Nb+h0pUwi/M1eEBHO7JEsifqpNvg==";
    const P256_TOKEN: &str = "eyJhbGciOiAiRVMyNTYifQ.eyJzdWIiOiJlIn0.\
        8mlakIod4nIkYmlPPczrbSTckD7rCGVZlEdTaz7qDOj7bt8uNAkJWffNjsN93pViaEpZyxoDMyQfsu0iYUEbyw";

    fn who(token: &str, keys: &[Key]) -> Result<String, &'static str> {
        verified(token.as_bytes(), keys, NOW_MS).map(|who| who.role)
    }

    /// Any claims under any header, signed with the secret.
    fn signed(header: &str, claims: &str) -> String {
        let encoded = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
        let signed = format!(
            "{}.{}",
            encoded(header.as_bytes()),
            encoded(claims.as_bytes())
        );
        let mark = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, SECRET),
            signed.as_bytes(),
        );
        format!("{signed}.{}", encoded(mark.as_ref()))
    }

    #[test]
    fn tokens_that_others_signed_name_their_role() {
        let dir = tempfile::tempdir().expect("a directory");
        let der = base64::engine::general_purpose::STANDARD
            .decode(P256_PUBLIC)
            .expect("base64");
        let files = [("rsa.pem", RSA_PUBLIC.as_bytes()), ("p256.der", &der)];
        let keys = files.map(|(name, bytes)| {
            let path = dir.path().join(name);
            std::fs::write(&path, bytes).expect("it is written");
            Key::public(&path).expect("a key")
        });
        assert_eq!(who(RSA_TOKEN, &keys), Ok("r".into()));
        assert_eq!(who(P256_TOKEN, &keys), Ok("e".into()));
        assert!(who(P256_TOKEN, &keys[..1]).is_err());
        let changed = RSA_TOKEN.replace("eyJzdWIiOiJyIn0", "eyJzdWIiOiJlIn0");
        assert!(who(&changed, &keys).is_err());
    }

    #[test]
    fn a_public_key_is_never_taken_for_a_secret_nor_a_token_without_a_signature() {
        let public = Key::Rsa(SECRET.to_vec());
        let token = signed_token(SECRET, "r", None);
        assert_eq!(who(&token, &[Key::Secret(SECRET.to_vec())]), Ok("r".into()));
        assert!(who(&token, &[public]).is_err());
        let (signed, _) = token.rsplit_once('.').expect("three parts");
        let none = signed.replace(
            "eyJhbGciOiJIUzI1NiJ9",
            &URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#),
        );
        assert_ne!(none, signed);
        for unsigned in [
            format!("{signed}."),
            format!("{none}."),
            none,
            String::new(),
        ] {
            assert!(
                who(&unsigned, &[Key::Secret(SECRET.to_vec())]).is_err(),
                "{unsigned}"
            );
        }
    }

    #[test]
    fn a_token_holds_from_nbf_until_exp_and_only_if_both_are_numbers() {
        let keys = [Key::Secret(SECRET.to_vec())];
        let claims = |claims: &str| who(&signed(r#"{"alg":"HS256","typ":"JWT"}"#, claims), &keys);
        assert_eq!(
            claims(r#"{"sub":"r","nbf":1700000000,"exp":1700000000.5}"#),
            Ok("r".into())
        );
        for bad in [
            r#"{"sub":"r","exp":1700000000}"#,
            r#"{"sub":"r","exp":-1}"#,
            r#"{"sub":"r","exp":"1800000000"}"#,
            r#"{"sub":"r","nbf":1700000001}"#,
            r#"{"sub":""}"#,
            r#"{"exp":1800000000}"#,
        ] {
            assert!(claims(bad).is_err(), "{bad}");
        }
        let critical = signed(
            r#"{"alg":"HS256","crit":["b64"],"b64":false}"#,
            r#"{"sub":"r"}"#,
        );
        assert!(who(&critical, &keys).is_err());
        let until = signed_token(SECRET, "r", Some(1_800_000_000));
        let found = verified(until.as_bytes(), &keys, NOW_MS).expect("it holds");
        assert_eq!(found.expires_ms, Some(1_800_000_000_000));
    }
}
