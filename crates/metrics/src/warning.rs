//! Likely mistakes in the use of an engine.

/// Defines [`Warning`] from one row for each kind. A log line is the name of a topic or subscription, the
/// `text` and the `remedy`. A row leaves out a part that varies, and its reporter supplies that.
macro_rules! warnings {
    ($(
        $(#[$doc:meta])+
        $id:ident = $name:literal { $(text: $text:literal,)? $(remedy: $remedy:literal,)? }
    )+) => {
        /// Something that is allowed, but is usually a mistake.
        ///
        /// [`Counters::warnings`](crate::Counters::warnings) counts the messages affected, whether or
        /// not the program has a `tracing` subscriber for the log lines.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Warning {
            $($(#[$doc])+ $id,)+
        }

        impl Warning {
            /// Every kind.
            pub const ALL: &[Warning] = &[$(Warning::$id,)+];

            /// Returns the `event` field of its log lines, which is also the `kind` label of its metric.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Warning::$id => $name,)+
                }
            }

            /// Returns the text, and the remedy with its separator. Either can be empty.
            #[doc(hidden)]
            #[must_use]
            pub const fn wording(self) -> (&'static str, &'static str) {
                match self {
                    $(Warning::$id => (concat!("" $(, $text)?), concat!("" $(, "; ", $remedy)?)),)+
                }
            }
        }
    };
}

warnings! {
    /// The lossy subscriptions of a memory topic lost its newest entry, because the newest entries of a
    /// shard exceeded their share of its memory. Counts entries.
    NewestDropped = "newest_dropped" {
        text: "has lost its newest message, because those of all lossy subscriptions take more \
            than a quarter of the shard's backlog",
        remedy: "raise memory_backlog_bytes",
    }
    /// A stage, an atomic writer or the jobs of workers wait for a topic whose consumers wait, in
    /// the end, for them. Counts consumers, not messages.
    WaitCycle = "wait_cycle" {
        text: "forwards in a cycle of full topics: their sends wait for room, while the stages \
            or jobs that would make it wait in those sends",
        remedy: "at a quota, jobs should use Job::send_follow_up, and otherwise one of the topics \
            that explain names needs a higher limit",
    }
    /// An option or a policy has no effect where it is used. Counts those uses.
    OptionIgnored = "option_ignored" {}
    /// A delivery that had been taken back got a plain ack, on a subscription whose entries are otherwise
    /// acked by atomic writes. Counts entries.
    StaleAck = "stale_ack" {
        text: "got a plain ack of a delivery that had timed out or was taken back, so no atomic \
            write stores the outputs of that entry",
        remedy: "ack its entries only through writes",
    }
    /// A compacted memory topic refused a message, because the views of its shard are full.
    ViewFull = "view_full" {
        text: "refuses new keys, because the compacted views of its shard are full",
        remedy: "delete keys, or raise memory_backlog_bytes",
    }
    /// A dead letter was stored without the properties that name its origin, because they did not fit.
    OriginDropped = "origin_dropped" {
        text: "has stored a dead letter without the properties of its origin, because they do \
            not fit",
        remedy: "raise memory_backlog_bytes, or send smaller messages",
    }
    /// An attempt was not stored, so a restart can forget it. Counts records of attempts, not messages.
    AttemptsNotStored = "attempts_not_stored" {
        text: "cannot store attempts, so a restart can forget them and their delays",
        remedy: "free disk space, or finish the cluster's upgrade",
    }
    /// An ack of a part of a batch came before the batch's index had been read from disk. Counts acks.
    PartialAckIgnored = "partial_ack_ignored" {
        text: "has ignored the ack of a part of a batch that it has not read since the start, \
            and delivers the whole batch again",
        remedy: "ask for ack receipts to avoid that",
    }
    /// A subscription cannot reach the end of a terminated topic, because a chunked message lacks its last
    /// chunk. Counts how often this was found, not messages.
    ChunksMissing = "chunks_missing" {
        text: "cannot reach the end of the terminated topic, because only incomplete chunked \
            messages are left",
        remedy: "clear its backlog",
    }
    /// A delayed entry was not delivered, because its TTL ended before its delivery time. Counts entries.
    ExpiredBeforeDue = "expired_before_due" {
        text: "has lost delayed messages, because the topic's TTL ended before they were due",
        remedy: "raise the TTL",
    }
    /// A subscription gets no new entries, because too many of its entries are unacked. Counts how often
    /// it began to wait, not messages.
    TrackingFull = "tracking_full" {
        text: "gets no new messages, because the memory that tracks unacked ones is full",
        remedy: "ack sooner, or raise the memory limit",
    }
    /// The atomic write of a job was refused, so the job runs again after its backoff. Counts
    /// writes.
    CommitRefused = "commit_refused" {
        text: "has a job whose atomic write was refused, so it is not done",
        remedy: "the receipt of Job::commit has the cause",
    }
    /// No worker of a pool has returned from a job that has timed out or was cancelled, so no job starts.
    /// Counts how often this was found, which is once a minute while it lasts.
    WorkersHung = "workers_hung" {
        text: "runs no job, because all workers of its pool hang in jobs that have timed out or \
            were cancelled",
        remedy: "let jobs check has_timed_out and is_cancelled, or raise spare_threads",
    }
    /// A message was refused, because its shard has no memory for another id.
    IdMemoryFull = "id_memory_full" {
        text: "refuses messages with new ids, because the shard's memory for ids is full",
        remedy: "give this topic a shorter time with set_id_time or a count with set_id_window, \
            drain or bound the backlogs of memory topics, or raise the memory limit",
    }
    /// A job has run for longer than the `warn_after` of its workers. Counts attempts.
    JobSlow = "job_slow" {}
    /// An ack on a durable topic came after a shutdown or the close of its consumer. Consecutive
    /// acks can count as one.
    AckNotStored = "ack_not_stored" {
        remedy: "stop the workers first",
    }
    /// A subscription has given up an entry. Counts the times that a letter was sent.
    DeadLetter = "dead_letter" {}
    /// A job of workers has failed. Counts attempts.
    JobFailed = "job_failed" {}
    /// Jobs were still running when the grace period of their workers ended. Counts stops.
    JobsUnfinished = "jobs_unfinished" {}
    /// A Key_Shared consumer has received a Pulsar client's batch with several keys. Counts consumers.
    MixedKeys = "mixed_keys" {
        remedy: "turn on key-based batching in the client",
    }
    /// An exactly-once stage forwards to a less durable topic. Counts how often this was found.
    OutputLessDurable = "output_less_durable" {
        remedy: "give both the same durability",
    }
    /// A request without a timeout has blocked its thread for a minute. Counts requests.
    RequestWaiting = "request_waiting" {
        remedy: "if it should be quick, check the engine's health for a stalled shard or disk",
    }
    /// An entry was not delivered, because it cannot be converted. Counts entries.
    UndecodableEntry = "undecodable_entry" {}
    /// A subscription gets no new entries, because too many wait for a retry. Counts how often it began
    /// to wait, not messages.
    RetriesFull = "retries_full" {
        text: "starts no new job, because those that are postponed or in backoff fill the memory \
            that tracks them",
        remedy: "send long waits as delayed messages, or raise the memory limit",
    }
    /// Later jobs of a keyed pool wait in the topic, because keys that cannot go on fill its memory. Counts how
    /// often it began to wait, not messages.
    KeyQueuesFull = "key_queues_full" {
        text: "starts no job of a further key, because waiting jobs, and keys that have yet to regain \
            their key_rate, fill the memory for keys",
        remedy: "add partitions on other shards, or raise the memory limit",
    }
    /// Threads that hang in jobs have all places of a key. Counts how often this was found, which is once
    /// a minute while it lasts.
    KeyHung = "key_hung" {
        text: "starts no job of a key, because threads hang in all of its places, in jobs that have \
            timed out or were cancelled",
        remedy: "give the calls in those jobs a timeout of their own, and restart the workers",
    }
}
