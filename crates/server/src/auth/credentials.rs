//! The input and the result of authentication.

use std::fmt;

use super::error::AuthError;

/// An authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Principal {
    pub(crate) role: String,
    /// When the credentials expire, in Unix milliseconds.
    pub(crate) expires_ms: Option<u64>,
}

pub(crate) type AuthResult = Result<Principal, AuthError>;

/// Credentials presented by a client.
pub(crate) enum Credentials {
    /// None at all.
    Anonymous,
    /// A JSON Web Token.
    Token(Vec<u8>),
    /// `user:password`.
    Password(Vec<u8>),
    /// The common name of a certificate that the TLS handshake has verified.
    Certificate(String),
}

impl Credentials {
    /// Selects credentials by the Pulsar protocol's authentication method name.
    pub(crate) fn from_method(
        method: &str,
        data: &[u8],
        common_name: Option<String>,
    ) -> Result<Credentials, AuthError> {
        match method {
            "" | "none" if data.is_empty() => Ok(Credentials::Anonymous),
            "token" => Ok(Credentials::Token(data.to_owned())),
            "basic" => Ok(Credentials::Password(data.to_owned())),
            "tls" => common_name
                .map(Credentials::Certificate)
                .ok_or(AuthError::MissingCertificate),
            _ => Err(AuthError::MissingCredentials),
        }
    }
}

/// Prints only the kind, to keep secrets out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Credentials::Anonymous => "Anonymous",
            Credentials::Token(_) => "Token",
            Credentials::Password(_) => "Password",
            Credentials::Certificate(_) => "Certificate",
        })
    }
}
