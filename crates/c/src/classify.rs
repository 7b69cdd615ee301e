//! The status of each Rust error.

use std::error::Error;

use crate::error::Failure;
use crate::status::pelton_status::*;

/// Lets `?` convert each listed type. The enums can get more variants, so each needs a wildcard.
macro_rules! classify {
    ($($type:ident { $($pattern:pat $(if $guard:expr)? => $status:ident,)+ })+) => {$(
        impl From<pelton::error::$type> for Failure {
            #[cold]
            #[inline(never)]
            fn from(error: pelton::error::$type) -> Failure {
                use pelton::error::$type::*;
                let status = match &error {
                    $($pattern $(if $guard)? => $status,)+
                };
                Failure::new(status, error)
            }
        }
    )+};
}

classify! {
    OpenError {
        Options(_) | Cpus(_) | Foreign { .. } | TooFewShards { .. } => PELTON_INVALID,
        // A lock that fails without an I/O error is held by another engine.
        Lock(cause) if cause.source().is_none() => PELTON_BUSY,
        Control { source, .. } if source.kind() == std::io::ErrorKind::AddrInUse => PELTON_BUSY,
        Driver(_) | NewerFormat { .. } => PELTON_UNSUPPORTED,
        _ => PELTON_IO,
    }
    SendError {
        InvalidId { .. } | IdInBatch { .. } | MixedKeys { .. } | SharedSequence { .. } => PELTON_INVALID,
        NonPersistent { .. } | NoDeduplication { .. } => PELTON_INVALID,
        TooLarge { .. } | KeyTooLong { .. } | BatchSize { .. } => PELTON_INVALID,
        DiskFull { .. } | NoSegment { .. } | Poisoned { .. } => PELTON_IO,
        Closed { .. } | Forked { .. } => PELTON_CLOSED,
        _ => PELTON_REFUSED,
    }
    ReceiptError {
        Invalid => PELTON_INVALID,
        Terminated | Fenced | DelayTooLong | BacklogQuota => PELTON_REFUSED,
        PartlyDuplicate | IdMemoryFull | ViewFull | Unclaimed | UnreadLetters => PELTON_REFUSED,
        IdUnsupported => PELTON_UNSUPPORTED,
        DiskFull | NoSegment | Poisoned { .. } => PELTON_IO,
        Closed => PELTON_CLOSED,
        // Any other status says "not stored", and a program that believes it sends twice.
        _ => PELTON_UNKNOWN,
    }
    RecvError {
        EndOfTopic { .. } => PELTON_END,
        Stopped { .. } => PELTON_STOPPED,
        Gap { .. } => PELTON_NOT_FOUND,
        Undecodable { .. }  => PELTON_UNSUPPORTED,
        Closed { .. } | Forked { .. } => PELTON_CLOSED,
        _ => PELTON_REFUSED,
    }
}

impl From<pelton::error::StoreError> for Failure {
    #[cold]
    fn from(error: pelton::error::StoreError) -> Failure {
        use pelton::error::StoreError::*;
        match error {
            Send(error) => error.into(),
            Receipt(error) => error.into(),
            other => Failure::new(PELTON_REFUSED, other),
        }
    }
}

impl From<pelton::Error> for Failure {
    #[cold]
    #[inline(never)]
    fn from(error: pelton::Error) -> Failure {
        use pelton::error::ErrorKind::*;
        let status = match error.kind() {
            Invalid | TooLarge => PELTON_INVALID,
            NotFound | Gap => PELTON_NOT_FOUND,
            Busy | ProducerFenced => PELTON_BUSY,
            Io | Poisoned => PELTON_IO,
            Closed | Forked => PELTON_CLOSED,
            Unknown => PELTON_UNKNOWN,
            _ => PELTON_REFUSED,
        };
        Failure::new(status, error)
    }
}

impl<T> From<pelton::error::TrySendError<T>> for Failure {
    fn from(error: pelton::error::TrySendError<T>) -> Failure {
        match error {
            pelton::error::TrySendError::Full(_) => Failure::again(),
            pelton::error::TrySendError::Failed { error, .. } => error.into(),
            _ => Failure::new(PELTON_REFUSED, error),
        }
    }
}

impl From<pelton::ReplyError> for Failure {
    fn from(error: pelton::ReplyError) -> Failure {
        match error {
            pelton::ReplyError::Full => Failure::again(),
            pelton::ReplyError::Send(error) => error.into(),
            pelton::ReplyError::Receipt(error) => error.into(),
            pelton::ReplyError::Duplicate { .. } => Failure::new(PELTON_REFUSED, error),
            _ => Failure::new(PELTON_UNKNOWN, error),
        }
    }
}
