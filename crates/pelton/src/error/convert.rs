//! The kind that each of the other errors has as an [`Error`].

use pelton_shard::BackupError;
use pelton_shard::broker::keys::AssignError;
use pelton_shard::port::MoveError;

use super::ErrorKind as Kind;
use super::request::WOULD_DEADLOCK;
use super::{
    DecodeError, Error, OpenError, ParsePositionError, QUEUE_FULL, ReceiptError, RecvError,
    ReplyError, SendError, StageError, StoreError, TrySendError, WorkersError, WriteError,
};

/// Implements the conversion for each listed type, from an expression that gives the kind.
macro_rules! convert {
    ($($type:ident: |$error:pat_param| $kind:expr;)+) => {$(
        impl From<$type> for Error {
            #[cold]
            fn from(error: $type) -> Error {
                let $error = &error;
                Error::wrap($kind, error)
            }
        }
    )+};
}

convert! {
    OpenError: |error| of_open(error);
    SendError: |error| of_send(error);
    ReceiptError: |error| of_receipt(error);
    RecvError: |error| of_recv(error);
    DecodeError: |_| Kind::Corrupt;
    ParsePositionError: |_| Kind::Invalid;
    AssignError: |_| Kind::Invalid;
    StoreError: |error| match error {
        StoreError::Send(error) => of_send(error),
        StoreError::Receipt(error) => of_receipt(error),
        StoreError::WouldBlock { .. } => Kind::WouldBlock,
    };
    ReplyError: |error| match error {
        ReplyError::Send(error) => of_send(error),
        ReplyError::Receipt(error) => of_receipt(error),
        ReplyError::Full => Kind::QueueFull,
        ReplyError::Duplicate { .. } => Kind::Conflict,
        ReplyError::Timeout { .. } => Kind::Timeout,
        ReplyError::Closed { .. } => Kind::Closed,
        ReplyError::WouldBlock { .. } => Kind::WouldBlock,
        ReplyError::Forked { .. } => Kind::Forked,
        ReplyError::Finished => Kind::Invalid,
    };
    StageError: |error| match error {
        StageError::Recv(error) => of_recv(error),
        StageError::Ack(error) => error.kind(),
        StageError::Destination { .. } => Kind::Refused,
    };
    WriteError: |error| match error {
        WriteError::Conflict => Kind::Conflict,
        WriteError::Refused { cause, .. } => of_receipt(cause),
        WriteError::Unknown { .. } => Kind::Unknown,
        WriteError::TooLarge { .. } | WriteError::TooManyOperations { .. } => Kind::TooLarge,
        WriteError::NotADestination { .. } => Kind::Invalid,
        WriteError::Partitioned { .. } => Kind::Partitioned,
        WriteError::Unsupported { .. } => Kind::Unsupported,
        WriteError::Send(error) => of_send(error),
        WriteError::WouldBlock => Kind::WouldBlock,
    };
    WorkersError: |error| match error {
        WorkersError::Subscribe(error) | WorkersError::Ack(error) => error.kind(),
        WorkersError::Recv(error) => of_recv(error),
        WorkersError::AcksTimedOut { .. } => Kind::Timeout,
        WorkersError::WouldBlock { .. } => Kind::WouldBlock,
        WorkersError::WorkerLost { .. } => Kind::Io,
    };
}

/// Drops the unsent payload.
impl<T> From<TrySendError<T>> for Error {
    #[cold]
    fn from(error: TrySendError<T>) -> Error {
        match error {
            TrySendError::Full(_) => Error::new(Kind::QueueFull, QUEUE_FULL),
            TrySendError::Failed { error, .. } => error.into(),
        }
    }
}

impl Error {
    /// Returns the error of a wait for a request on a thread that runs a shard.
    #[cold]
    pub(crate) fn wait_would_deadlock() -> Error {
        let text = format!("waiting for a request would deadlock: {WOULD_DEADLOCK}");
        Error::new(Kind::WouldBlock, text)
    }
}

/// Checks such as [`Policy::check`](crate::Policy::check) fail with a text. The kind is `Invalid`.
impl From<&'static str> for Error {
    fn from(text: &'static str) -> Error {
        Error::new(Kind::Invalid, text)
    }
}

/// Parsers such as [`Disk::parse`](crate::storage::Disk::parse) fail with a text. The kind is `Invalid`.
impl From<String> for Error {
    fn from(text: String) -> Error {
        Error::new(Kind::Invalid, text)
    }
}

/// Lets a function that returns [`Result`](crate::Result) use files and sockets too.
impl From<std::io::Error> for Error {
    #[cold]
    fn from(error: std::io::Error) -> Error {
        Error::wrap(Kind::Io, error)
    }
}

// These are not `From`, which would put internal types into the public API.
impl Error {
    pub(crate) fn of_move(error: MoveError) -> Error {
        let kind = match error {
            MoveError::NotFound { .. } => Kind::NotFound,
            MoveError::NoShard { .. } => Kind::Invalid,
            MoveError::HandlesStay { .. } | MoveError::OwnerChanging { .. } => Kind::Busy,
            MoveError::EngineClosed { .. } => Kind::Closed,
            MoveError::Forked { .. } => Kind::Forked,
            MoveError::WouldBlock { .. } => Kind::WouldBlock,
            _ => Kind::Refused,
        };
        Error::wrap(kind, error)
    }

    pub(crate) fn of_backup(error: BackupError) -> Error {
        use BackupError::*;
        let kind = match error {
            NoDirectory | Exists { .. } | Unfinished { .. } | InsideDataDirectory { .. } => {
                Kind::Invalid
            }
            Busy => Kind::Busy,
            EngineClosed => Kind::Closed,
            Forked => Kind::Forked,
            WouldBlock => Kind::WouldBlock,
            _ => Kind::Io,
        };
        Error::wrap(kind, error)
    }
}

fn of_open(error: &OpenError) -> Kind {
    use OpenError::*;
    match error {
        Options(_) | Cpus(_) | Foreign { .. } | TooFewShards { .. } => Kind::Invalid,
        // A lock that fails without an I/O error is held by another engine.
        Lock(cause) if std::error::Error::source(cause).is_none() => Kind::Busy,
        Control { source, .. } if source.kind() == std::io::ErrorKind::AddrInUse => Kind::Busy,
        Driver(_) | NewerFormat { .. } => Kind::Unsupported,
        NoMetadata { .. } | MetadataDamaged(_) | OldMetadata { .. } | Record(_) => Kind::Corrupt,
        NoShard { .. } | RepairUnfinished { .. } => Kind::Corrupt,
        _ => Kind::Io,
    }
}

fn of_send(error: &SendError) -> Kind {
    use SendError::*;
    match error {
        InvalidId { .. } | IdInBatch { .. } | MixedKeys { .. } | BatchSize { .. } => Kind::Invalid,
        NonPersistent { .. } | SharedSequence { .. } | NoDeduplication { .. } => Kind::Invalid,
        Nested { .. } => Kind::Invalid,
        TooLarge { .. } | KeyTooLong { .. } => Kind::TooLarge,
        DiskFull { .. } => Kind::Full,
        NoSegment { .. } => Kind::Io,
        Poisoned { .. } => Kind::Poisoned,
        Closed { .. } => Kind::Closed,
        Terminated { .. } => Kind::Terminated,
        ProducerFenced { .. } => Kind::ProducerFenced,
        WouldBlock { .. } => Kind::WouldBlock,
        NotOwner { .. } | OwnerChanging { .. } => Kind::NotOwner,
        Fenced { .. } => Kind::Fenced,
        Forked { .. } => Kind::Forked,
        NotOpened(error) => error.kind(),
    }
}

fn of_receipt(error: &ReceiptError) -> Kind {
    use ReceiptError::*;
    match error {
        DiskFull | BacklogQuota | IdMemoryFull | ViewFull | Unclaimed | UnreadLetters => Kind::Full,
        NoSegment => Kind::Io,
        Poisoned { .. } => Kind::Poisoned,
        Invalid => Kind::TooLarge,
        Closed => Kind::Closed,
        Terminated => Kind::Terminated,
        Fenced => Kind::ProducerFenced,
        DelayTooLong => Kind::Invalid,
        Unknown { .. } => Kind::Unknown,
        WouldBlock => Kind::WouldBlock,
        PartlyDuplicate => Kind::Conflict,
        IdUnsupported => Kind::Unsupported,
    }
}

fn of_recv(error: &RecvError) -> Kind {
    use RecvError::*;
    match error {
        EndOfTopic { .. } => Kind::EndOfTopic,
        Closed { .. } => Kind::Closed,
        WouldBlock { .. } => Kind::WouldBlock,
        Undecodable { .. } => Kind::Corrupt,
        Gap { .. } => Kind::Gap,
        NewPartition { cause } => cause.kind(),
        Forked { .. } => Kind::Forked,
        Stopped { .. } => Kind::Stopped,
    }
}
