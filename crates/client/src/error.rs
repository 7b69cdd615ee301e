//! Errors of both clients. Each displays as one line.

use std::path::PathBuf;

use pelton_wire::ServerError;

/// A failed request or connection.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A token, certificate or key cannot be used.
    #[error("reading the {what} from {} failed: {why}; {remedy}", path.display())]
    File {
        /// The expected content of the file.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
        /// The suggested fix.
        remedy: &'static str,
    },
    /// The server is unreachable, has closed the connection or does not speak the protocol.
    #[error("request to {url} failed: {why}")]
    Connection {
        /// The server.
        url: String,
        /// The cause.
        why: String,
    },
    /// The server answered a command with an error.
    #[error("request to {url} failed: {message} ({code:?}){}", remedy_for(*code))]
    Refused {
        /// The server.
        url: String,
        /// The protocol's error code.
        code: ServerError,
        /// The server's reason.
        message: String,
    },
    /// An entry is too large to send.
    #[error("an entry of {bytes} bytes with its metadata exceeds the server's limit of {max}")]
    TooLarge {
        /// The size of its frame.
        bytes: usize,
        /// The server's limit for a message.
        max: usize,
    },
    /// The admin API answered with an error.
    #[error("request to {url} failed: {reason}{}", if matches!(status, 401 | 403) { TOKEN_REMEDY } else { "" })]
    Http {
        /// The server.
        url: String,
        /// The status code.
        status: u16,
        /// The server's reason.
        reason: String,
    },
}

const TOKEN_REMEDY: &str = "; pass a token file with --token";

fn remedy_for(code: ServerError) -> &'static str {
    match code {
        ServerError::Authentication | ServerError::Authorization => TOKEN_REMEDY,
        _ => "",
    }
}

impl ClientError {
    pub(crate) fn connection(url: impl ToString, why: impl ToString) -> ClientError {
        let (url, mut why) = (url.to_string(), why.to_string());
        // rustls names the problem but not the flag that solves it.
        if why.contains("UnknownIssuer") {
            why += "; pass the certificate of its authority with --tls-ca";
        } else if why.contains("CaUsedAsEndEntity") {
            why += "; the server needs a certificate with CA:FALSE";
        } else if why.contains("CertificateRequired") {
            why += "; pass --tls-cert and --tls-key";
        }
        ClientError::Connection { url, why }
    }

    /// Returns the status code of a failed admin request.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        match self {
            ClientError::Http { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Returns whether a request to reattach may succeed later, as during a restart or a move.
    pub(crate) fn is_transient(&self) -> bool {
        use ServerError::{ConsumerBusy, Metadata, ProducerBusy, ServiceNotReady, TooManyRequests};
        match self {
            ClientError::Connection { .. } => true,
            ClientError::Refused { code, .. } => matches!(
                code,
                ConsumerBusy | Metadata | ProducerBusy | ServiceNotReady | TooManyRequests
            ),
            _ => false,
        }
    }
}
