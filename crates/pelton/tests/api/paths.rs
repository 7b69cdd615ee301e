//! Each item of the public modules can also be named at the root, where it was before 0.4.0.

use std::any::{TypeId, type_name_of_val};

/// Asserts that `pelton::module::Type` and `pelton::Type` are one type.
macro_rules! assert_same_types {
    ($module:ident: $($name:ident),+ $(,)?) => {
        $(assert_eq!(
            TypeId::of::<pelton::$module::$name>(),
            TypeId::of::<pelton::$name>(),
            stringify!($name),
        );)+
    };
}

#[test]
fn each_type_is_in_its_module_and_at_the_root() {
    assert_same_types!(
        balancing: Balance, HotSpot, MoveRecord, Outlook, TopicMove, TopicMoved,
    );
    assert_same_types!(
        diagnostics: Activity, CapScope, DiskOperation, Explanation, Fact, FactVerdict, FailureKind,
        FastPath, HostReport, LimitScope, LimitUnit, MemoryPart, Obstacle, PausedBy, Reason,
        ReceiveFallback, SendFallback, ShardHealth, Span, SubscriptionPath, Trace, Unhealthy,
        Why,
    );
    assert_same_types!(
        error: AckError, BackupError, BalanceError, DecodeError, DeleteError, ForwardError,
        GrantError, LookupError, MoveError, OpenError, PauseError, PolicyError, PositionError,
        ProducerError, RateError, ReceiptError, RecvError, ReplyError, ReturnError, SelectError,
        SendError, StageError, StatsError, SubscribeError, TerminateError, TopicError, WriteError,
        WriterError,
    );
    assert_same_types!(
        pipeline: AtomicWriter, AtomicWriterBuilder, CloseReason, Forwarder, HandlerDelivery,
        HandlerGuard, InvalidInput, Stage, StageBuilder, StageDelivery, StoredWrite, Write,
        WriteReceipt,
    );
    assert_same_types!(
        policy: BacklogPolicy, BacklogQuota, Backoff, DeadLetter, DeadlineAction,
        DeduplicationLimits, DispatchRate, Letters, Retention,
    );
    assert_same_types!(
        receiving: Cancellation, IntoMessages, KeyRange, LastPosition, OnDrop, Properties, Recv,
    );
    assert_same_types!(
        sending: Claim, PendingReply, ProducerAccess, Reply, ReplyTo,
    );
    assert_same_types!(
        simulation: Fault, ManualClock, Simulation,
    );
    assert_same_types!(
        stats: BrokerStats, ConsumerStats, EngineMetrics, EngineStats, KeyStats, LongTurn,
        MemoryStats, ShardStats, StorageStats, SubscriptionStats, Timestamps, Tokens,
        TopicStats, TopicSummary, TurnWork, Waited,
    );
    assert_same_types!(
        storage: BackupReport, Disk, DiskReport,
    );
    assert_same_types!(
        threading: Clock, Driver, Idle, Work,
    );
    assert_eq!(
        TypeId::of::<pelton::error::TrySendError<u8>>(),
        TypeId::of::<pelton::TrySendError<u8>>()
    );
}

#[test]
fn each_constant_and_function_is_in_its_module_and_at_the_root() {
    assert_eq!(
        type_name_of_val(&pelton::diagnostics::host_report),
        type_name_of_val(&pelton::host_report)
    );
    assert_eq!(
        pelton::pipeline::WRITE_OPERATIONS_MAX,
        pelton::WRITE_OPERATIONS_MAX
    );
    assert_eq!(
        pelton::receiving::WINDOW_MESSAGES_MAX,
        pelton::WINDOW_MESSAGES_MAX
    );
    assert_eq!(
        pelton::receiving::DECODED_BYTES_MAX,
        pelton::DECODED_BYTES_MAX
    );
    assert_eq!(
        pelton::sending::QUEUE_ENTRIES_MAX,
        pelton::QUEUE_ENTRIES_MAX
    );
    assert_eq!(pelton::sending::KEY_BYTES_MAX, pelton::KEY_BYTES_MAX);
    assert_eq!(pelton::sending::ID_BYTES_MAX, pelton::ID_BYTES_MAX);
    assert_eq!(
        pelton::sending::MESSAGE_HEADER_BYTES,
        pelton::MESSAGE_HEADER_BYTES
    );
    assert_eq!(
        pelton::sending::MESSAGES_PER_ENTRY_MAX,
        pelton::MESSAGES_PER_ENTRY_MAX
    );
    assert_eq!(
        type_name_of_val(&pelton::sending::key_hash),
        type_name_of_val(&pelton::key_hash)
    );
    assert_eq!(
        pelton::stats::PROMETHEUS_CONTENT_TYPE,
        pelton::PROMETHEUS_CONTENT_TYPE
    );
    assert_eq!(pelton::threading::SHARDS_MAX, pelton::SHARDS_MAX);
}

/// A program that imports everything, and has modules with the same names as the crate's.
mod glob_import {
    use pelton::*;

    use error::Own as Imported;

    mod error {
        pub(super) struct Own(pub(super) u32);
    }

    mod stats {
        pub(super) const OWN: u32 = 7;
    }

    #[test]
    fn a_program_keeps_its_own_modules() {
        assert_eq!(Imported(stats::OWN).0, 7);
        assert_eq!(OnDrop::default(), receiving::OnDrop::Nack);
    }
}
