//! Builds the TLS server configuration.

use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

use super::SecurityOptions;
use super::error::{ConfigError, FileError};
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
            .map_err(FileError::KeyPair)
    })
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
