//! Errors that prevent a run. Verification failures are part of the report instead.

use std::path::PathBuf;

use pelton_measure::{BusyError, DirectoryError};

/// An error from running a benchmark. Displays as one line with the cause and a remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The file to replay cannot be used.
    #[error("reading {} failed: {why}; {remedy}", path.display())]
    Input {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
        /// The suggested fix.
        remedy: &'static str,
    },
    /// The options are invalid or conflict.
    #[error("{why}; {remedy}")]
    Options {
        /// The cause.
        why: String,
        /// The suggested fix.
        remedy: &'static str,
    },
    /// The working directory could not be created.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// An engine operation failed.
    #[error("{0}")]
    Engine(String),
    /// The target server is unreachable or rejected a request.
    #[error(transparent)]
    Server(#[from] pelton_client::ClientError),
    /// The busy threads could not be started.
    #[error("{0}; omit --busy")]
    Busy(#[from] BusyError),
    /// The target has stopped responding.
    #[error("the target made no progress for 10 s")]
    Stalled,
    /// Stopped before anything was measured.
    #[error("interrupted before anything was measured; temporary files were removed")]
    Interrupted,
}

impl LoadError {
    /// Returns whether this is a command-line usage error.
    #[must_use]
    pub fn is_usage(&self) -> bool {
        matches!(self, LoadError::Options { .. })
    }

    pub(crate) fn engine(error: impl std::fmt::Display) -> LoadError {
        LoadError::Engine(error.to_string())
    }
}
