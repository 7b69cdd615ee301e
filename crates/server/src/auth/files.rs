//! Loads key, certificate and password files.

use std::path::Path;

use pelton_shard::text;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject as _};

use super::error::{ConfigError, FileError};

/// Reads and parses a file, adding its path to any error.
pub(super) fn load<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, FileError>,
) -> Result<T, ConfigError> {
    std::fs::read(path)
        .map_err(FileError::Io)
        .and_then(|bytes| parse(&bytes))
        .map_err(|error| error.in_file(path))
}

/// Decodes `bytes` as text and runs a PEM parser on it. `expected` names the section in errors.
pub(super) fn parse_pem<T>(
    bytes: &[u8],
    expected: &'static str,
    parse: impl FnOnce(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, FileError> {
    let text = text::decode_lossy(bytes);
    let text = text
        .lines()
        .map(str::trim_end)
        .collect::<Vec<_>>()
        .join("\n");
    parse(text.as_bytes()).map_err(|_| {
        malformed_section(&text).map_or(FileError::MissingPem(expected), FileError::PemSection)
    })
}

/// The first line of the first malformed section. The parser reports no positions, so this parses
/// one section at a time; it checks sections of every type, not only certificates.
fn malformed_section(text: &str) -> Option<usize> {
    let starts = || text.match_indices("-----BEGIN").map(|(offset, _)| offset);
    let ends = starts().skip(1).chain([text.len()]);
    let (start, _) = starts().zip(ends).find(|&(start, end)| {
        CertificateDer::pem_slice_iter(&text.as_bytes()[start..end]).any(|item| item.is_err())
    })?;
    Some(text::line_number(text, start))
}
