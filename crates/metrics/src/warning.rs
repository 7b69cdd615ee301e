//! Likely mistakes in the use of an engine.

/// Something that is allowed, but is usually a mistake.
///
/// [`Counters::warnings`](crate::Counters::warnings) counts the messages affected. Each topic or
/// subscription logs a warning at most once a minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Warning {
    /// An entry was redelivered at once, after it had returned ten times in quick succession.
    RedeliveryLoop,
    /// An Exclusive or Failover subscription delivered an entry before its delivery time.
    DelayIgnored,
    /// An entry was receipted and discarded, because its topic has no subscription or retention.
    NoSubscription,
    /// A seek, or a new subscription or reader, skipped entries from its target on because they were
    /// acked and removed. Counts these requests, not messages.
    SeekOutOfRange,
    /// An entry was removed before a reader or non-durable subscription had received it.
    ReaderOvertaken,
    /// The lossy subscriptions of a memory topic lost its newest entry, because the newest entries of a
    /// shard exceeded their share of its memory. Counts entries.
    NewestDropped,
    /// A stage, an atomic writer or the jobs of workers wait for a topic whose consumers wait, in
    /// the end, for them. Counts consumers, not messages.
    WaitCycle,
    /// An option or a policy has no effect on the type of a subscription or its topic. Counts the
    /// subscribes and nacks that it concerns, not messages.
    OptionIgnored,
    /// A shutdown discarded messages of a memory topic that no consumer had been given.
    BacklogDiscarded,
    /// A rejected message was discarded, because the topic has no dead-letter policy.
    RejectDiscarded,
    /// A delivery that had been taken back got a plain ack, on a subscription whose entries are otherwise
    /// acked by atomic writes. Counts entries.
    StaleAck,
    /// A compacted memory topic refused a message, because the views of its shard are full.
    ViewFull,
    /// A Pulsar client's message was accepted, although the topic's TTL ends before its delay.
    DelayBeyondTtl,
    /// A Pulsar client's batch was dropped because it starts with a duplicate, although it also has new
    /// messages. Counts batches.
    PartlyDuplicate,
    /// A dead letter was stored without the properties that name its origin, because they did not fit.
    OriginDropped,
    /// An attempt was not stored, so a restart can forget it. Counts records of attempts, not messages.
    AttemptsNotStored,
    /// An ack of a part of a batch came before the batch's index had been read from disk. Counts acks.
    PartialAckIgnored,
    /// A subscription cannot reach the end of a terminated topic, because a chunked message lacks its last
    /// chunk. Counts how often this was found, not messages.
    ChunksMissing,
    /// A subscription is gone, because the metadata is older than the log. Counts subscriptions.
    SubscriptionLost,
    /// A delayed entry was not delivered, because its TTL ended before its delivery time. Counts entries.
    ExpiredBeforeDue,
    /// A subscription gets no new entries, because too many of its entries are unacked. Counts how often
    /// it began to wait, not messages.
    TrackingFull,
    /// The atomic write of a job was refused, so the job runs again after its backoff. Counts
    /// writes.
    CommitRefused,
    /// No worker of a pool has returned from a job that has timed out or was cancelled, so no job starts.
    /// Counts how often this was found, which is once a minute while it lasts.
    WorkersHung,
    /// The id windows of a shard's topics add up to more ids than it has room for. Counts the
    /// windows that were set or first used beyond that room, not messages.
    IdWindowsTooLarge,
    /// A message was refused, because its shard has no memory for another id.
    IdMemoryFull,
    /// Unread dead letters take more than a quarter of the backlog of a shard's memory topics.
    /// Counts how often this was found, not messages.
    DeadLettersUnread,
    /// A job has run for longer than the `warn_after` of its workers. Counts attempts.
    JobSlow,
}

impl Warning {
    /// Every kind.
    pub const ALL: &[Warning] = &[
        Warning::RedeliveryLoop,
        Warning::DelayIgnored,
        Warning::NoSubscription,
        Warning::SeekOutOfRange,
        Warning::ReaderOvertaken,
        Warning::NewestDropped,
        Warning::WaitCycle,
        Warning::OptionIgnored,
        Warning::BacklogDiscarded,
        Warning::RejectDiscarded,
        Warning::StaleAck,
        Warning::ViewFull,
        Warning::DelayBeyondTtl,
        Warning::PartlyDuplicate,
        Warning::OriginDropped,
        Warning::AttemptsNotStored,
        Warning::PartialAckIgnored,
        Warning::ChunksMissing,
        Warning::SubscriptionLost,
        Warning::ExpiredBeforeDue,
        Warning::TrackingFull,
        Warning::CommitRefused,
        Warning::WorkersHung,
        Warning::IdWindowsTooLarge,
        Warning::IdMemoryFull,
        Warning::DeadLettersUnread,
        Warning::JobSlow,
    ];

    /// Returns the `event` field of its log lines, which is also the `kind` label of its metric.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Warning::RedeliveryLoop => "redelivery_loop",
            Warning::DelayIgnored => "delay_ignored",
            Warning::NoSubscription => "no_subscription",
            Warning::SeekOutOfRange => "seek_out_of_range",
            Warning::ReaderOvertaken => "reader_overtaken",
            Warning::NewestDropped => "newest_dropped",
            Warning::WaitCycle => "wait_cycle",
            Warning::OptionIgnored => "option_ignored",
            Warning::BacklogDiscarded => "backlog_discarded",
            Warning::RejectDiscarded => "reject_discarded",
            Warning::StaleAck => "stale_ack",
            Warning::ViewFull => "view_full",
            Warning::DelayBeyondTtl => "delay_beyond_ttl",
            Warning::PartlyDuplicate => "partly_duplicate",
            Warning::OriginDropped => "origin_dropped",
            Warning::AttemptsNotStored => "attempts_not_stored",
            Warning::PartialAckIgnored => "partial_ack_ignored",
            Warning::ChunksMissing => "chunks_missing",
            Warning::SubscriptionLost => "subscription_lost",
            Warning::ExpiredBeforeDue => "expired_before_due",
            Warning::TrackingFull => "tracking_full",
            Warning::CommitRefused => "commit_refused",
            Warning::WorkersHung => "workers_hung",
            Warning::IdWindowsTooLarge => "id_windows_too_large",
            Warning::IdMemoryFull => "id_memory_full",
            Warning::DeadLettersUnread => "dead_letters_unread",
            Warning::JobSlow => "job_slow",
        }
    }
}
