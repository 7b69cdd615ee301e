//! Errors of requests that read a topic's settings.

use super::request::request_error;
use crate::port::RequestError;

request_error! {
    /// An error reading a topic's policy or subscriptions.
    pub enum LookupError {
        /// The topic was deleted.
        #[error("looking up topic {topic:?} failed: it was deleted; reopen the topic")]
        TopicGone {
            /// The topic.
            topic: String,
        },
    }
    action "looking up topic {topic:?}"
    subject {
        /// The topic.
        topic: String,
    }
    from {
        RequestError::NotFound { .. } => Self::TopicGone { topic },
    }
}
