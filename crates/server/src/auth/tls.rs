//! Builds the TLS server configuration.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use pelton_tls as tls;
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, ServerConfig};

use super::SecurityOptions;
use super::error::{CERTIFICATE_VERSION, ConfigError, FileError};

const CHAIN: &str = "TLS certificate";
const CLIENT_CA: &str = "CA certificates of clients";

/// Returns `None` if TLS is not configured.
pub(super) fn server_config(
    options: &SecurityOptions,
) -> Result<Option<ServerConfig>, ConfigError> {
    let (cert_path, key_path) = match (&options.tls_cert, &options.tls_key) {
        (Some(cert), Some(key)) => (cert, key),
        (None, None) if options.tls_client_ca.is_none() => return Ok(None),
        _ => return Err(ConfigError::IncompleteTls),
    };
    let provider = Arc::new(tls::provider());
    let client_verifier = match &options.tls_client_ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(path) => {
            let roots = tls::read_roots(path).map_err(in_file(CLIENT_CA, path))?;
            WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                .build()
                .map_err(in_file(CLIENT_CA, path))?
        }
    };
    let key = tls::read_private_key(key_path).map_err(in_file("TLS private key", key_path))?;
    let chain = tls::read_certificates(cert_path).map_err(in_file(CHAIN, cert_path))?;
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .with_client_cert_verifier(client_verifier)
        .with_single_cert(chain, key)
        .map(Some)
        .map_err(|error| match is_old_version(&error) {
            true => FileError::CertificateVersion,
            false => FileError::KeyPair(error),
        })
        .map_err(in_file(CHAIN, cert_path))
}

fn in_file<E: Into<FileError>>(what: &'static str, path: &Path) -> impl FnOnce(E) -> ConfigError {
    move |error| error.into().in_file(what, path)
}

/// Converts the error of a connection, with a remedy for a client certificate of an old version.
pub(crate) fn explain_tls_error(error: rustls::Error) -> io::Error {
    match is_old_version(&error) {
        true => io::Error::other(format!("invalid peer certificate: {CERTIFICATE_VERSION}")),
        false => io::Error::other(error),
    }
}

/// Logs a handshake that failed for the client's certificate. The client only gets an alert.
pub(crate) fn log_refused_certificate(error: &io::Error, peer: SocketAddr) {
    let cause = error.get_ref().and_then(|it| it.downcast_ref());
    if let Some(cause @ rustls::Error::InvalidCertificate(_)) = cause {
        let error = explain_tls_error(cause.clone());
        pelton_shard::log!(
            WARN,
            "connection_closed",
            "connection of {peer} closed: {error}"
        );
    }
}

/// rustls has no variant for this, and passes on the error of a crate that it does not export.
fn is_old_version(error: &rustls::Error) -> bool {
    matches!(error, rustls::Error::InvalidCertificate(CertificateError::Other(cause))
        if format!("{cause:?}").contains("UnsupportedCertVersion"))
}
