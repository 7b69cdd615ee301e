//! Why a run has no result.

use pelton_measure::DirectoryError;

/// An error from selecting or measuring rows. Displays as one line.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The arguments are invalid.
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
    /// A row could not be run, or has failed its checks.
    #[error("{0}")]
    Failed(String),
}
