//! Loads the keys of tokens, and password files.

use std::path::Path;

use super::error::{ConfigError, FileError};

/// Reads and parses a file, adding its path to any error.
pub(super) fn load<T>(
    what: &'static str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, FileError>,
) -> Result<T, ConfigError> {
    std::fs::read(path)
        .map_err(FileError::Io)
        .and_then(|bytes| parse(&bytes))
        .map_err(|error| error.in_file(what, path))
}
