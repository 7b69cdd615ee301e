//! Builds the TLS server configuration.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, RootCertStore, ServerConfig};

use super::SecurityOptions;
use super::error::{CERTIFICATE_VERSION, ConfigError, FileError};
use super::files::{load, parse_pem};

/// Returns `None` if TLS is not configured.
pub(super) fn server_config(
    options: &SecurityOptions,
) -> Result<Option<ServerConfig>, ConfigError> {
    let (cert_path, key_path) = match (&options.tls_cert, &options.tls_key) {
        (Some(cert), Some(key)) => (cert, key),
        (None, None) if options.tls_client_ca.is_none() => return Ok(None),
        _ => return Err(ConfigError::IncompleteTls),
    };
    #[expect(
        deprecated,
        reason = "the recommended provider, aws-lc, needs more than a C compiler to build"
    )]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let client_verifier = match &options.tls_client_ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(path) => load(path, |bytes| {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(bytes)? {
                roots.add(certificate)?;
            }
            let provider = Arc::clone(&provider);
            Ok(WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build()?)
        })?,
    };
    let key = load(key_path, |bytes| {
        parse_pem(
            bytes,
            "unencrypted private key",
            PrivateKeyDer::from_pem_slice,
        )
    })?;
    load(cert_path, |bytes| {
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(certificates(bytes)?, key)
            .map(Some)
            .map_err(|error| match is_old_version(&error) {
                true => FileError::CertificateVersion,
                false => FileError::KeyPair(error),
            })
    })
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

fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, FileError> {
    parse_pem(bytes, "certificate", |text| {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>()?;
        if chain.is_empty() {
            return Err(pem::Error::NoItemsFound);
        }
        Ok(chain)
    })
}
