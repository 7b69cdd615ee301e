//! PEM files, trusted certificates and the cryptography provider, for clients and servers alike.
#![forbid(unsafe_code)]

use std::path::Path;
use std::{fs, io};

use pelton_text as text;
use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

/// A PEM file is unusable. The caller adds the path.
///
/// No variant holds any of the file's content. The parser's own errors do, and any file can be a key.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The file could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The section that starts on this line cannot be decoded.
    #[error("the PEM section that starts on line {0} is malformed or incomplete")]
    Section(usize),
    /// No section is of this kind.
    #[error("it contains no {0} in PEM format")]
    Missing(&'static str),
    /// A certificate cannot serve as a trust anchor.
    #[error(transparent)]
    Root(rustls::Error),
}

/// Returns the provider for all of Pelton's TLS.
#[must_use]
#[expect(
    deprecated,
    reason = "the recommended provider, aws-lc, needs more than a C compiler to build"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Starts the configuration of a client that trusts `roots`, or else the host's certificates.
#[must_use]
pub fn client_config(roots: Option<RootCertStore>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let roots = roots.unwrap_or_else(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    });
    ClientConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .with_root_certificates(roots)
}

/// Reads all certificates of a file.
///
/// # Errors
/// If it is unreadable or malformed, or has none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    parse(&fs::read(path)?, "certificate", usize::MAX)
}

/// Reads certificates to trust.
///
/// # Errors
/// As for [`read_certificates`], or if one is invalid.
pub fn read_roots(path: &Path) -> Result<RootCertStore, PemError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        roots.add(certificate).map_err(PemError::Root)?;
    }
    Ok(roots)
}

/// Reads the first private key of a file.
///
/// # Errors
/// If it is unreadable or malformed, or has no key that is unencrypted.
pub fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    Ok(parse(&fs::read(path)?, "unencrypted private key", 1)?.remove(0))
}

/// Returns the first public key in the contents of a file.
///
/// # Errors
/// If they are malformed or have none.
pub fn parse_public_key(bytes: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, PemError> {
    Ok(parse(bytes, "public key", 1)?.remove(0))
}

/// Returns from one to `limit` items.
fn parse<T: PemObject>(
    bytes: &[u8],
    expected: &'static str,
    limit: usize,
) -> Result<Vec<T>, PemError> {
    let text = text::decode_armored(bytes);
    let items = T::pem_slice_iter(text.as_bytes()).take(limit);
    match items.collect::<Result<Vec<T>, _>>() {
        Ok(items) if !items.is_empty() => Ok(items),
        _ => Err(malformed_section(&text).map_or(PemError::Missing(expected), PemError::Section)),
    }
}

/// Returns the first line of the first malformed section. The parser reports no positions, so this parses
/// one section at a time; it checks sections of every type, not only certificates.
fn malformed_section(text: &str) -> Option<usize> {
    let starts = || text.match_indices("-----BEGIN").map(|(offset, _)| offset);
    let ends = starts().skip(1).chain([text.len()]);
    let (start, _) = starts().zip(ends).find(|&(start, end)| {
        CertificateDer::pem_slice_iter(&text.as_bytes()[start..end]).any(|item| item.is_err())
    })?;
    Some(text::line_number(text, start))
}
