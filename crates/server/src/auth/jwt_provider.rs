//! A `jsonwebtoken` crypto provider backed by `ring`, which TLS already needs. The built-in
//! providers would add a second cryptography library to the build.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::signature::{self, Signer, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use ring::hmac;
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: signer,
    verifier_factory: verifier,
    // Needed only to convert keys to JWKs.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Installs the provider, unless the process already has one.
pub(super) fn install() {
    let _ = PROVIDER.install_default();
}

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>, Error> {
    match algorithm {
        Algorithm::HS256 => Ok(Box::new(Hs256Signer(hmac::Key::new(
            hmac::HMAC_SHA256,
            key.as_bytes(),
        )))),
        _ => Err(ErrorKind::InvalidAlgorithm.into()),
    }
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    let bytes = key.try_get_as_bytes()?;
    let secret = |digest| Key::Secret(hmac::Key::new(digest, bytes));
    let public = |scheme| Key::Public(UnparsedPublicKey::new(scheme, bytes.to_vec()));
    // The token names the algorithm, so it must match the key's family. Otherwise anyone could
    // sign tokens with the public key as an HMAC secret.
    let key = match (key.family(), algorithm) {
        (AlgorithmFamily::Hmac, Algorithm::HS256) => secret(hmac::HMAC_SHA256),
        (AlgorithmFamily::Hmac, Algorithm::HS384) => secret(hmac::HMAC_SHA384),
        (AlgorithmFamily::Hmac, Algorithm::HS512) => secret(hmac::HMAC_SHA512),
        (AlgorithmFamily::Rsa, Algorithm::RS256) => public(&RSA_PKCS1_2048_8192_SHA256),
        (AlgorithmFamily::Ec, Algorithm::ES256) => public(&ECDSA_P256_SHA256_FIXED),
        _ => return Err(ErrorKind::InvalidAlgorithm.into()),
    };
    Ok(Box::new(RingVerifier(*algorithm, key)))
}

struct Hs256Signer(hmac::Key);

impl Signer<Vec<u8>> for Hs256Signer {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        Ok(hmac::sign(&self.0, message).as_ref().to_vec())
    }
}

impl JwtSigner for Hs256Signer {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}

enum Key {
    Secret(hmac::Key),
    Public(UnparsedPublicKey<Vec<u8>>),
}

struct RingVerifier(Algorithm, Key);

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let verified = match &self.1 {
            Key::Secret(key) => hmac::verify(key, message, signature),
            Key::Public(key) => key.verify(message, signature),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
