//! Errors of returning dead letters.

use super::request::request_error;
use crate::Position;
use crate::port::RequestError;

request_error! {
    /// An error from [`Topic::return_dead_letters`](crate::Topic::return_dead_letters). No letter is lost.
    pub enum ReturnError {
        /// The dead-letter topic or its subscription does not exist.
        #[error("returning the dead letters of topic {topic:?} failed: {why}")]
        #[non_exhaustive]
        NotFound {
            /// The dead-letter topic.
            topic: String,
            /// What is missing.
            why: String,
        },
        /// Some letters were not returned, and stay where they were. The others were returned.
        #[error(
            "returning the dead letters of topic {topic:?} failed for {failed} of {}, such as {position}: {why}",
            failed + returned
        )]
        #[non_exhaustive]
        Incomplete {
            /// The dead-letter topic.
            topic: String,
            /// The number of entries that were returned.
            returned: u64,
            /// The number that were not.
            failed: u64,
            /// The position of one of those.
            position: Position,
            /// Why that one was not returned.
            why: String,
        },
    }
    action "returning the dead letters of topic {topic:?}"
    subject {
        /// The dead-letter topic.
        topic: String,
    }
    from {
        error @ RequestError::NotFound { .. } => Self::NotFound { topic, why: error.to_string() },
    }
}
