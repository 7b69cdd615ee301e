//! Errors in the security configuration and in clients' credentials.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use pelton_shard::text::{HIDDEN_PATH, shown_path};

pub(super) const CERTIFICATE_VERSION: &str = "the certificate is X.509 version 1 or 2, but version 3 is required; \
    issue it again with an extension, for example by giving `openssl x509 -req` an -extfile with a subjectAltName";

/// The security configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant is described by its message")]
pub enum ConfigError {
    #[error("cannot load {}: {source}", path.display())]
    File { path: PathBuf, source: FileError },
    #[error("cannot load the {0}: {HIDDEN_PATH}")]
    HiddenPath(&'static str),
    #[error("TLS requires both --tls-cert and --tls-key")]
    IncompleteTls,
    #[error(
        "authentication is enabled but no role can grant permissions; set --superuser-roles (* for every role)"
    )]
    NoSuperuser,
    #[error("--token-audience and --token-issuer require --token-secret or --token-public-key")]
    NoTokenKey,
    #[error(
        "--anonymous-role requires authentication; set --token-secret, --token-public-key, --password-file or --tls-client-ca"
    )]
    AnonymousWithoutAuthentication,
    #[error(
        "other hosts could reach {0} with full access; set --token-secret, --token-public-key, --password-file or --tls-client-ca, or allow that with --no-authentication"
    )]
    PublicAddress(SocketAddr),
    #[error(
        "--no-authentication cannot be used with --token-secret, --token-public-key, --password-file or --tls-client-ca"
    )]
    AuthenticationOnAndOff,
    #[error("cannot start the authentication thread: {0}")]
    Thread(#[source] io::Error),
}

/// A key, certificate or password file is unusable. Messages never quote the file's contents.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant is described by its message")]
pub enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Text(#[from] pelton_text::TextError),
    #[error(
        "line {0} is not user:hash with a valid bcrypt, SHA-crypt or apr1 hash; create it with `htpasswd -B`"
    )]
    PasswordLine(usize),
    #[error(transparent)]
    Pem(#[from] pelton_tls::PemError),
    #[error(
        "a token secret of {len} bytes can be guessed; use at least {min}, or run `pelton token secret`"
    )]
    ShortSecret { len: usize, min: usize },
    #[error("expected an RSA or P-256 public key (SubjectPublicKeyInfo) in PEM or DER format")]
    UnsupportedPublicKey,
    #[error("{0}; check that the certificate and key are valid and belong together")]
    KeyPair(#[source] rustls::Error),
    #[error("{CERTIFICATE_VERSION}")]
    CertificateVersion,
    #[error(transparent)]
    ClientVerifier(#[from] rustls::server::VerifierBuilderError),
}

impl FileError {
    /// `what` is the expected content of the file, which stands for a path that cannot be shown.
    pub(super) fn in_file(self, what: &'static str, path: &Path) -> ConfigError {
        match shown_path(path) {
            Some(path) => ConfigError::File {
                path: path.into(),
                source: self,
            },
            None => ConfigError::HiddenPath(what),
        }
    }
}

/// Credentials were rejected. The message is sent to the client and logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthError {
    #[error("authentication required: use a token, a password or a client certificate")]
    MissingCredentials,
    #[error("malformed Authorization header: expected Bearer or Basic credentials")]
    MalformedHeader,
    #[error("unknown user or wrong password")]
    WrongPassword,
    #[error("no client certificate with a common name was presented")]
    MissingCertificate,
    #[error("client certificate authentication is not enabled")]
    CertificatesDisabled,
    #[error("the token is empty")]
    EmptyToken,
    #[error("malformed JWT")]
    MalformedToken,
    #[error("token is not signed by a trusted key")]
    InvalidSignature,
    #[error("token has no subject (sub)")]
    MissingSubject,
    #[error("token is not valid yet (nbf)")]
    NotYetValid,
    #[error("token has expired (exp)")]
    Expired,
    #[error("token has a missing or wrong audience (aud)")]
    WrongAudience,
    #[error(
        "token names an audience (aud), but the server has none; if it is meant, set --token-audience"
    )]
    UnexpectedAudience,
    #[error("token has a missing or wrong issuer (iss)")]
    WrongIssuer,
    #[error("the refreshed credentials belong to another role")]
    RoleChanged,
    #[error("the server is stopping")]
    ShuttingDown,
}
