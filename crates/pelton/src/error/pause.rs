//! Errors of pausing and resuming subscriptions.

/// Why a subscription was not paused or resumed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PauseError {
    /// There is no such subscription, or no such topic any more.
    #[error("pausing or resuming {of} failed: there is none; check the names, or subscribe first")]
    NotFound {
        /// The subscription and its topic.
        of: String,
    },
    /// The metadata could not be written.
    #[error(
        "pausing or resuming {of} failed: the metadata could not be written ({error}); make space in the data directory or repair it, and try again"
    )]
    Metadata {
        /// The subscription and its topic.
        of: String,
        /// The store's own words.
        error: String,
    },
    /// The engine is closed.
    #[error("pausing or resuming {of} failed: the engine is closed; open it again")]
    EngineClosed {
        /// The subscription and its topic.
        of: String,
    },
    /// This thread runs the shard it would wait for.
    #[error(
        "pausing or resuming {of} was not waited for: this thread runs the engine; use the begin form with Driver::run_until, or another thread"
    )]
    WouldBlock {
        /// The subscription and its topic.
        of: String,
    },
    /// Refused for a reason that this version of the API has no name for.
    #[error("pausing or resuming {of} failed: {why}")]
    Refused {
        /// The subscription and its topic.
        of: String,
        /// The shard's own words.
        why: String,
    },
}
