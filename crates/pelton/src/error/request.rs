//! The parts that all errors of broker requests have in common.

use crate::ownership::Loss;
use crate::port::{CallError, Reply, RequestError};

/// The cause of a failed request, before it is converted to the operation's error type.
#[derive(Debug)]
pub(crate) enum Failure {
    EngineClosed,
    WouldBlock,
    Forked,
    Refused(RequestError),
    Lost(Loss),
    UnexpectedReply(Box<Reply>),
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        match error {
            CallError::Refused(error) => Failure::Refused(error),
            CallError::NoReply => Failure::EngineClosed,
            CallError::Unexpected(reply) => Failure::UnexpectedReply(reply),
        }
    }
}

impl Failure {
    /// Describes the cause, for errors that have no variant for it.
    pub(crate) fn describe(&self) -> String {
        match self {
            Failure::EngineClosed => ENGINE_CLOSED.to_owned(),
            Failure::WouldBlock => WOULD_DEADLOCK.to_owned(),
            Failure::Forked => FORKED.to_owned(),
            Failure::Refused(error) => error.to_string(),
            Failure::Lost(Loss::NotOwner) => {
                "this engine is not the active one of its pair".to_owned()
            }
            Failure::Lost(Loss::Fenced) => {
                "the other engine of the pair has fenced this one".to_owned()
            }
            Failure::UnexpectedReply(reply) => format!("unexpected reply {reply:?}"),
        }
    }
}

pub(super) const ENGINE_CLOSED: &str = "the engine is closed; reopen it";

pub(crate) const FORKED: &str = "this process was forked after the engine was opened, and only \
    the parent can use it; open an engine after the fork";

pub(super) const WOULD_DEADLOCK: &str = "this thread runs a shard; use the non-blocking \
    method (with Driver::run_until, if it drives the engine), or another thread";

pub(super) fn poisoned(error: &str) -> String {
    format!("the shard's log is poisoned ({error}); open the engine again")
}

pub(super) fn metadata(error: &str) -> String {
    format!(
        "the metadata could not be written ({error}); make space in the data directory or repair it, and try again"
    )
}

/// Declares the error type of a broker request.
///
/// Adds the variants `EngineClosed`, `WouldBlock`, `Forked` and `Refused`, each with the `subject` fields, and a
/// constructor `new(subject.., Failure)`. `action` starts their messages. `from` lists the broker errors
/// that have a variant of their own, and `lost` the losses of ownership; the rest become `Refused`.
macro_rules! request_error {
    (
        $(#[$doc:meta])*
        pub enum $name:ident { $($variants:tt)* }
        action $action:literal
        subject { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }
        from { $($cause:pat => $variant:expr,)+ }
        $(lost { $($loss:pat => $lost:expr,)+ })?
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
        #[non_exhaustive]
        pub enum $name {
            $($variants)*
            /// The engine is closed.
            #[error("{} failed: {}", format_args!($action), super::request::ENGINE_CLOSED)]
            EngineClosed { $($(#[$field_doc])* $field: $type,)+ },
            /// Waiting would deadlock, because this thread runs a shard. The call has done
            /// nothing. See [blocking and async calls](crate::threading#blocking-and-async-calls).
            #[error("{} would deadlock: {}", format_args!($action), super::request::WOULD_DEADLOCK)]
            WouldBlock { $($(#[$field_doc])* $field: $type,)+ },
            /// This process was [forked](crate::threading#forks) after the engine was opened.
            #[error("{} failed: {}", format_args!($action), super::request::FORKED)]
            Forked { $($(#[$field_doc])* $field: $type,)+ },
            /// The request was refused for another reason.
            #[error("{} failed: {why}", format_args!($action))]
            Refused {
                $($(#[$field_doc])* $field: $type,)+
                /// The reason.
                why: String,
            },
        }

        impl $name {
            pub(crate) fn new($($field: $type,)+ failure: super::Failure) -> Self {
                match failure {
                    $(super::Failure::Refused($cause) => $variant,)+
                    $($(super::Failure::Lost($loss) => $lost,)+)?
                    super::Failure::EngineClosed => Self::EngineClosed { $($field,)+ },
                    super::Failure::WouldBlock => Self::WouldBlock { $($field,)+ },
                    super::Failure::Forked => Self::Forked { $($field,)+ },
                    other => Self::Refused { $($field,)+ why: other.describe() },
                }
            }
        }
    };
}

pub(super) use request_error;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{PolicyError, TopicError};

    #[test]
    fn a_cause_gets_its_own_variant_or_is_described() {
        let cause = || RequestError::Poisoned {
            error: "EIO".into(),
        };
        let error = TopicError::new("t".into(), Failure::Refused(cause()));
        assert!(matches!(error, TopicError::Poisoned { .. }));
        let error = PolicyError::new("t".into(), Failure::Refused(cause()));
        assert_eq!(
            error.to_string(),
            format!("changing the policy of topic \"t\" failed: {}", cause())
        );
    }
}
