//! Creates and verifies JSON Web Tokens (RFC 7519). The subject is the role.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use pelton_text as text;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::credentials::{AuthResult, Principal};
use super::error::{AuthError, ConfigError, FileError};
use super::{SecurityOptions, files, jwt_provider, x509};

/// The minimum for HS256 in RFC 7518, section 3.2.
const SECRET_BYTES_MIN: usize = 32;

/// Reads an HMAC secret as raw bytes, the format of `pulsar tokens create-secret-key`.
///
/// # Errors
/// The file is unreadable or too short.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, ConfigError> {
    files::load("token secret", path, |secret| match secret.len() {
        len @ ..SECRET_BYTES_MIN => Err(FileError::ShortSecret {
            len,
            min: SECRET_BYTES_MIN,
        }),
        _ => Ok(secret.to_vec()),
    })
}

/// The keys that a secret file can stand for: its exact bytes and, if it is text, that text with
/// and without a final newline. An issuer's copy of a text secret often differs in these respects.
fn secret_keys(secret: &[u8]) -> Vec<DecodingKey> {
    let text = text::decode(secret).unwrap_or_default();
    let line = text.trim_end();
    let terminated = format!("{line}\n");
    let mut forms = vec![secret];
    if line.len() >= SECRET_BYTES_MIN {
        forms.extend([line.as_bytes(), terminated.as_bytes()]);
    }
    forms
        .into_iter()
        .flat_map(DecodingKey::from_secret)
        .collect()
}

/// The claims of a token to be signed.
#[derive(Debug, Default, Serialize)]
pub struct NewToken<'a> {
    /// Unix seconds; `None` never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exp: Option<u64>,
    /// The role.
    pub sub: &'a str,
    /// The audience.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aud: Option<&'a str>,
    /// The issuer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iss: Option<&'a str>,
}

impl NewToken<'_> {
    /// Signs the claims with HS256.
    ///
    /// # Errors
    /// The secret is unusable.
    pub fn sign(&self, secret: &[u8]) -> Result<String, Error> {
        jwt_provider::install();
        let header = Header {
            typ: None,
            ..Header::new(Algorithm::HS256)
        };
        jsonwebtoken::encode(&header, self, &EncodingKey::from_secret(secret)?)
    }
}

/// The claims of a received token. Times are Unix seconds.
#[derive(Deserialize)]
struct Claims {
    #[serde(default)]
    sub: String,
    exp: Option<f64>,
    nbf: Option<f64>,
    aud: Option<IgnoredAny>,
}

impl Claims {
    fn into_principal(self, now_ms: u64) -> AuthResult {
        let to_ms = |seconds: f64| (seconds * 1e3) as u64;
        let expires_ms = self.exp.map(to_ms);
        if self.nbf.is_some_and(|nbf| to_ms(nbf) > now_ms) {
            Err(AuthError::NotYetValid)
        } else if expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms) {
            Err(AuthError::Expired)
        } else if self.sub.is_empty() {
            Err(AuthError::MissingSubject)
        } else {
            Ok(Principal {
                role: self.sub,
                expires_ms,
            })
        }
    }
}

/// The trusted keys, each with the checks that its tokens must pass.
pub(super) struct TokenVerifier(Vec<(DecodingKey, Validation)>);

impl TokenVerifier {
    pub(super) fn load(options: &SecurityOptions) -> Result<TokenVerifier, ConfigError> {
        let mut keys = Vec::new();
        if let Some(path) = &options.token_secret {
            keys.extend(secret_keys(&read_secret(path)?));
        }
        if let Some(path) = &options.token_public_key {
            keys.push(files::load("public key of tokens", path, x509::public_key)?);
        }
        let (audience, issuer) = (
            options.token_audience.as_deref(),
            options.token_issuer.as_deref(),
        );
        if keys.is_empty() && audience.or(issuer).is_some() {
            return Err(ConfigError::NoTokenKey);
        }
        Ok(TokenVerifier::new(keys, audience, issuer))
    }

    fn new(keys: Vec<DecodingKey>, audience: Option<&str>, issuer: Option<&str>) -> TokenVerifier {
        jwt_provider::install();
        let keys = keys.into_iter().map(|key| {
            let mut validation = Validation::new_for_family(key.family());
            // `exp` is optional, and is checked with the clock that also expires connections.
            validation.required_spec_claims.clear();
            validation.validate_exp = false;
            validation.validate_aud = audience.is_some();
            if let Some(audience) = audience {
                validation.set_audience(&[audience]);
                validation.required_spec_claims.insert("aud".into());
            }
            if let Some(issuer) = issuer {
                validation.set_issuer(&[issuer]);
                validation.required_spec_claims.insert("iss".into());
            }
            (key, validation)
        });
        TokenVerifier(keys.collect())
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn verify(&self, token: &[u8], now_ms: u64) -> AuthResult {
        // Clients send token files verbatim, with any byte order mark and line ending.
        let token = text::decode(token).map_err(|_| AuthError::MalformedToken)?;
        if token.trim().is_empty() {
            return Err(AuthError::EmptyToken);
        }
        for (key, validation) in &self.0 {
            match decode(token.trim(), key, validation) {
                Err(AuthError::InvalidSignature) => {}
                // A server without an audience is in none of those that a token names (RFC 7519, 4.1.3).
                Ok(claims) if claims.aud.is_some() && !validation.validate_aud => {
                    return Err(AuthError::UnexpectedAudience);
                }
                claims => return claims?.into_principal(now_ms),
            }
        }
        Err(AuthError::InvalidSignature)
    }
}

fn decode(token: &str, key: &DecodingKey, validation: &Validation) -> Result<Claims, AuthError> {
    match jsonwebtoken::decode(token, key, validation).map_err(auth_error) {
        Ok(decoded) if decoded.header.crit.is_some() => Err(AuthError::MalformedToken),
        Ok(decoded) => Ok(decoded.claims),
        Err(AuthError::MalformedToken) if validation.required_spec_claims.is_empty() => {
            decode_nonstandard(token, key).map_err(auth_error)
        }
        Err(error) => Err(error),
    }
}

/// Accepts a correctly signed token whose unused fields have nonstandard types, such as a numeric
/// `kid`, which `jsonwebtoken::decode` rejects. Does not check the audience or the issuer.
fn decode_nonstandard(token: &str, key: &DecodingKey) -> Result<Claims, Error> {
    #[derive(Deserialize)]
    struct MinimalHeader {
        alg: Algorithm,
        crit: Option<IgnoredAny>,
    }
    let (message, signature) = token.rsplit_once('.').ok_or(ErrorKind::InvalidToken)?;
    let (header, _) = message.rsplit_once('.').ok_or(ErrorKind::InvalidToken)?;
    let header = URL_SAFE_NO_PAD
        .decode(header)
        .map_err(|_| ErrorKind::InvalidToken)?;
    let MinimalHeader { alg, crit: None } = serde_json::from_slice(&header)? else {
        return Err(ErrorKind::InvalidToken.into());
    };
    if !jsonwebtoken::crypto::verify(signature, message.as_bytes(), key, alg)? {
        return Err(ErrorKind::InvalidSignature.into());
    }
    jsonwebtoken::dangerous::insecure_decode_claims(token)
}

fn auth_error(error: Error) -> AuthError {
    match error.into_kind() {
        ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => AuthError::InvalidSignature,
        ErrorKind::InvalidAudience => AuthError::WrongAudience,
        ErrorKind::InvalidIssuer => AuthError::WrongIssuer,
        ErrorKind::MissingRequiredClaim(claim) if claim == "aud" => AuthError::WrongAudience,
        ErrorKind::MissingRequiredClaim(claim) if claim == "iss" => AuthError::WrongIssuer,
        _ => AuthError::MalformedToken,
    }
}

#[cfg(test)]
mod tests {
    use ring::hmac;

    use super::*;

    const SECRET: &[u8] = b"thirty-two bytes or more of a secret";
    const NOW_MS: u64 = 1_700_000_000_000;

    // Created with `openssl genpkey` and `openssl dgst -sha256 -sign`.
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

    const STANDARD_HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;
    const NONSTANDARD_HEADER: &str = r#"{"alg":"HS256","kid":1}"#;
    const CLAIMS: &str = r#"{"sub":"r"}"#;

    fn role(token: &str, keys: &[DecodingKey]) -> Result<String, AuthError> {
        let verifier = TokenVerifier::new(keys.to_vec(), None, None);
        Ok(verifier.verify(token.as_bytes(), NOW_MS)?.role)
    }

    fn sign_with(digest: hmac::Algorithm, header: &str, claims: &str) -> String {
        let message = [header, claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part))
            .join(".");
        let signature = hmac::sign(&hmac::Key::new(digest, SECRET), message.as_bytes());
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn sign(header: &str, claims: &str) -> String {
        sign_with(hmac::HMAC_SHA256, header, claims)
    }

    #[test]
    fn verifies_every_supported_algorithm_and_key_format() {
        let der = base64::engine::general_purpose::STANDARD
            .decode(P256_PUBLIC)
            .unwrap();
        let keys = [RSA_PUBLIC.as_bytes(), &der].map(|key| x509::public_key(key).unwrap());
        assert_eq!(role(RSA_TOKEN, &keys), Ok("r".into()));
        assert_eq!(role(P256_TOKEN, &keys), Ok("e".into()));
        assert!(role(P256_TOKEN, &keys[..1]).is_err());
        let tampered = RSA_TOKEN.replace("eyJzdWIiOiJyIn0", "eyJzdWIiOiJlIn0");
        assert_eq!(role(&tampered, &keys), Err(AuthError::InvalidSignature));
        let long_form_with_newline = [&[0x30, 0x81], &der[1..], b"\n"].concat();
        let key = x509::public_key(&long_form_with_newline).unwrap();
        assert_eq!(role(P256_TOKEN, &[key]), Ok("e".into()));
        for (digest, header) in [
            (hmac::HMAC_SHA384, r#"{"alg":"HS384"}"#),
            (hmac::HMAC_SHA512, r#"{"alg":"HS512"}"#),
        ] {
            let token = sign_with(digest, header, CLAIMS);
            assert_eq!(role(&token, &secret_keys(SECRET)), Ok("r".into()));
        }
    }

    #[test]
    fn rejects_algorithm_confusion_missing_signatures_and_critical_extensions() {
        let keys = secret_keys(SECRET);
        for header in [STANDARD_HEADER, NONSTANDARD_HEADER] {
            let token = sign(header, CLAIMS);
            assert_eq!(role(&token, &keys), Ok("r".into()));
            assert!(role(&token, &[DecodingKey::from_rsa_der(SECRET)]).is_err());
            assert!(role(&token, &secret_keys(&SECRET[1..])).is_err());
            for token in [token, sign(&header.replace("HS256", "none"), CLAIMS)] {
                let (message, _) = token.rsplit_once('.').unwrap();
                for unsigned in [&format!("{message}."), message, ""] {
                    assert!(role(unsigned, &keys).is_err(), "{unsigned}");
                }
            }
            for b64 in [true, false] {
                let header = header.replace('}', &format!(r#","crit":["b64"],"b64":{b64}}}"#));
                assert_eq!(
                    role(&sign(&header, CLAIMS), &keys),
                    Err(AuthError::MalformedToken)
                );
            }
        }
    }

    #[test]
    fn validates_times_subject_and_the_absence_of_an_audience() {
        for (claims, error) in [
            (r#"{"sub":"r","nbf":1700000000,"exp":1700000000.5}"#, None),
            (
                r#"{"sub":"r","nbf":-1,"exp":null,"aud":null,"iss":{"a":1}}"#,
                None,
            ),
            (
                r#"{"sub":"r","aud":"x"}"#,
                Some(AuthError::UnexpectedAudience),
            ),
            (
                r#"{"sub":"r","aud":[]}"#,
                Some(AuthError::UnexpectedAudience),
            ),
            (r#"{"sub":"r","exp":1700000000}"#, Some(AuthError::Expired)),
            (r#"{"sub":"r","exp":-1}"#, Some(AuthError::Expired)),
            (
                r#"{"sub":"r","exp":"1800000000"}"#,
                Some(AuthError::MalformedToken),
            ),
            (
                r#"{"sub":"r","nbf":1700000001}"#,
                Some(AuthError::NotYetValid),
            ),
            (r#"{"sub":""}"#, Some(AuthError::MissingSubject)),
            (r#"{"exp":1800000000}"#, Some(AuthError::MissingSubject)),
        ] {
            for header in [STANDARD_HEADER, NONSTANDARD_HEADER] {
                assert_eq!(
                    role(&sign(header, claims), &secret_keys(SECRET)).err(),
                    error,
                    "{claims}"
                );
            }
        }
    }

    #[test]
    fn validates_audience_and_issuer() {
        let verifier = TokenVerifier::new(secret_keys(SECRET), Some("a"), Some("i"));
        for (claims, error) in [
            (r#"{"sub":"r","aud":"a","iss":"i"}"#, None),
            (r#"{"sub":"r","aud":["b","a"],"iss":"i"}"#, None),
            (
                r#"{"sub":"r","aud":[],"iss":"i"}"#,
                Some(AuthError::WrongAudience),
            ),
            (
                r#"{"sub":"r","aud":1,"iss":"i"}"#,
                Some(AuthError::WrongAudience),
            ),
            (r#"{"sub":"r","iss":"i"}"#, Some(AuthError::WrongAudience)),
            (
                r#"{"sub":"r","aud":"a","iss":"j"}"#,
                Some(AuthError::WrongIssuer),
            ),
            (r#"{"sub":"r","aud":"a"}"#, Some(AuthError::WrongIssuer)),
        ] {
            let verify = |header| verifier.verify(sign(header, claims).as_bytes(), NOW_MS);
            assert_eq!(verify(STANDARD_HEADER).err(), error, "{claims}");
            assert_eq!(verify(NONSTANDARD_HEADER), Err(AuthError::MalformedToken));
        }
    }

    #[test]
    fn created_tokens_carry_their_expiry() {
        let claims = NewToken {
            sub: "r",
            exp: Some(1_800_000_000),
            ..NewToken::default()
        };
        let token = claims.sign(SECRET).unwrap();
        assert_eq!(
            token,
            sign(r#"{"alg":"HS256"}"#, r#"{"exp":1800000000,"sub":"r"}"#)
        );
        let verifier = TokenVerifier::new(secret_keys(SECRET), None, None);
        let principal = verifier.verify(token.as_bytes(), NOW_MS).unwrap();
        assert_eq!(principal.expires_ms, Some(1_800_000_000_000));
    }

    #[test]
    fn binary_and_short_text_secrets_are_used_only_verbatim() {
        assert_eq!(secret_keys(&[0x80; 32]).len(), 1);
        assert_eq!(secret_keys(format!("{:32}", "short").as_bytes()).len(), 1);
    }
}
