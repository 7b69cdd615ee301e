//! Every counter of a shard, in one table.

use crate::warning::Warning;

/// The unit of a counter, which determines its formatting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain count.
    Count,
    /// Nanoseconds, printed as seconds without rounding.
    Nanos,
}

/// Declares each counter's name, unit, label and help text.
macro_rules! counters {
    ($($id:ident = $name:literal, $unit:ident, $label:expr, $help:literal;)+) => {
        /// A per-shard counter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Counter {
            $(#[doc = $help] $id,)+
        }

        impl Counter {
            /// All counters in the order of the table.
            pub const ALL: &[Counter] = &[$(Counter::$id,)+];
        }

        /// Indexed by [`Counter`].
        pub(crate) const TABLE: &[Row] = &[
            $(Row { id: Counter::$id, name: $name, unit: Unit::$unit, label: $label, help: $help },)+
        ];
    };
}

pub(crate) struct Row {
    pub(crate) id: Counter,
    pub(crate) name: &'static str,
    pub(crate) unit: Unit,
    pub(crate) label: Option<(&'static str, &'static str)>,
    pub(crate) help: &'static str,
}

counters! {
    // Published.
    EntriesIn = "pelton_entries_in_total", Count, None, "Entries appended.";
    MessagesIn = "pelton_messages_in_total", Count, None, "Messages in the appended entries.";
    BytesIn = "pelton_bytes_in_total", Count, None, "Bytes of the appended entries' bodies.";
    ReceiptsSent = "pelton_receipts_total", Count, None, "Entries confirmed to their producer.";
    RefusedTooLarge = "pelton_publish_refused_total", Count, Some(("reason", "too_large")), "Entries refused, by reason.";
    RefusedDiskFull = "pelton_publish_refused_total", Count, Some(("reason", "disk_full")), "Entries refused, by reason.";
    RefusedPoisoned = "pelton_publish_refused_total", Count, Some(("reason", "log_poisoned")), "Entries refused, by reason.";
    RefusedClosed = "pelton_publish_refused_total", Count, Some(("reason", "closed")), "Entries refused, by reason.";
    RefusedTerminated = "pelton_publish_refused_total", Count, Some(("reason", "terminated")), "Entries refused, by reason.";
    RefusedFenced = "pelton_publish_refused_total", Count, Some(("reason", "fenced")), "Entries refused, by reason.";
    RefusedDelay = "pelton_publish_refused_total", Count, Some(("reason", "delay")), "Entries refused, by reason.";
    RefusedBacklog = "pelton_publish_refused_total", Count, Some(("reason", "backlog_quota")), "Entries refused, by reason.";
    HeldNoRoom = "pelton_publish_held_total", Count, Some(("reason", "no_room")), "Times a producer was paused by backpressure, by reason.";

    // Dispatched.
    EntriesOut = "pelton_entries_out_total", Count, None, "Entries delivered to consumers.";
    MessagesOut = "pelton_messages_out_total", Count, None, "Messages delivered to consumers.";
    AcksOfNobody = "pelton_ack_ignored_total", Count, Some(("reason", "no_consumer")), "Acks and nacks ignored, by reason.";
    AcksOfNoEntry = "pelton_ack_ignored_total", Count, Some(("reason", "no_entry")), "Acks and nacks ignored, by reason.";
    AcksCumulativeOnShared = "pelton_ack_ignored_total", Count, Some(("reason", "cumulative_on_shared")), "Acks and nacks ignored, by reason.";
    NacksNotHeld = "pelton_ack_ignored_total", Count, Some(("reason", "not_held")), "Acks and nacks ignored, by reason.";
    AgainNacked = "pelton_redeliveries_total", Count, Some(("cause", "nack")), "Entries scheduled for redelivery, by cause.";
    AgainReleased = "pelton_redeliveries_total", Count, Some(("cause", "release")), "Entries scheduled for redelivery, by cause.";
    AgainEnded = "pelton_redeliveries_total", Count, Some(("cause", "consumer_ended")), "Entries scheduled for redelivery, by cause.";
    AgainRewound = "pelton_redeliveries_total", Count, Some(("cause", "rewind")), "Entries scheduled for redelivery, by cause.";
    DeadOfRedeliveries = "pelton_dead_letters_total", Count, Some(("cause", "max_redeliveries")), "Entries whose copy is durable in a dead-letter topic, by cause.";
    DeadOfDeliveries = "pelton_dead_letters_total", Count, Some(("cause", "max_deliveries")), "Entries whose copy is durable in a dead-letter topic, by cause.";
    DeadRejected = "pelton_dead_letters_total", Count, Some(("cause", "rejected")), "Entries whose copy is durable in a dead-letter topic, by cause.";
    DeadOfDeadline = "pelton_dead_letters_total", Count, Some(("cause", "deadline")), "Entries whose copy is durable in a dead-letter topic, by cause.";
    LateByMessage = "pelton_deadline_dropped_total", Count, Some(("cause", "message")), "Entries dropped at their deadline, by the deadline's source.";
    LateByPolicy = "pelton_deadline_dropped_total", Count, Some(("cause", "policy")), "Entries dropped at their deadline, by the deadline's source.";
    PlanReturned = "pelton_plan_returned_entries_total", Count, None, "Entries deferred for the consumer that owns their key or chunks.";
    JobsSwept = "pelton_keyed_jobs_swept_total", Count, None, "Jobs that keyed pools got in the order of the log, while the keys whose turn it was waited for the disk.";
    PermitViolations = "pelton_permit_conservation_violations_total", Count, None, "Permit accounting mismatches found when a consumer closed; must stay 0.";
    WatchdogRescues = "pelton_dispatch_watchdog_rescue_total", Count, None, "Stalled subscriptions woken by the watchdog; must stay 0.";

    // The turn loop.
    Turns = "pelton_turns_total", Count, None, "Busy event loop turns.";
    BusyNs = "pelton_busy_seconds_total", Nanos, None, "Time spent in busy turns.";
    LongTurns = "pelton_long_turns_total", Count, None, "Turns longer than the threshold; each leaves a record.";
    ItemsControl = "pelton_lane_dispatched_total", Count, Some(("lane", "control")), "Items taken from a lane.";
    ItemsData = "pelton_lane_dispatched_total", Count, Some(("lane", "data")), "Items taken from a lane.";
    ForcedData = "pelton_lane_forced_data_total", Count, None, "Data items that went first because control had used up its credit.";
    RejectedControlFull = "pelton_lane_rejected_total", Count, Some(("reason", "control_full")), "Pushes rejected, by reason.";
    RejectedDataFull = "pelton_lane_rejected_total", Count, Some(("reason", "data_full")), "Pushes rejected, by reason.";
    RejectedQuota = "pelton_lane_rejected_total", Count, Some(("reason", "quota")), "Pushes rejected, by reason.";
    QuotaNs = "pelton_lane_throttled_seconds_total", Nanos, None, "Backoff imposed on sources that exceeded their control request quota.";
    MeshFullControl = "pelton_mesh_full_total", Count, Some(("lane", "control")), "Items another shard's ring had no room for.";
    MeshFullData = "pelton_mesh_full_total", Count, Some(("lane", "data")), "Items another shard's ring had no room for.";
    ClaimedUnpublishedNs = "pelton_claimed_unpublished_seconds_total", Nanos, None, "Time a lane was blocked by a slot that was claimed and not published.";
    SpinNs = "pelton_spin_seconds_total", Nanos, None, "Time spent spinning before sleep.";
    Sleeps = "pelton_sleeps_total", Count, None, "Times the shard went to sleep.";
    Wakes = "pelton_wakes_total", Count, None, "Sleeps that a notification ended.";
    WakesUseless = "pelton_wakes_useless_total", Count, None, "Wake-ups that found no work.";
    WakesSent = "pelton_wakes_sent_total", Count, None, "Wake-ups sent by this shard.";
    Rescues = "pelton_rescues_total", Count, None, "Sleep timeouts that revealed a missed wake-up; must stay 0.";

    // Balancing.
    HotTopics = "pelton_balance_hot_unit_total", Count, None, "Times a topic was found too hot for any move to help.";
    MovesBegun = "pelton_moves_begun_total", Count, None, "Moves of topics from this shard; those without an outcome are running.";
    MovesDone = "pelton_moves_total", Count, Some(("outcome", "done")), "Moves of topics from this shard, by outcome.";
    MovesAborted = "pelton_moves_total", Count, Some(("outcome", "aborted")), "Moves of topics from this shard, by outcome.";
    MovePrepareNs = "pelton_move_phase_seconds_total", Nanos, Some(("phase", "prepare")), "Time spent in completed moves, by phase.";
    MoveReleaseNs = "pelton_move_phase_seconds_total", Nanos, Some(("phase", "release")), "Time spent in completed moves, by phase.";
    MoveTravelNs = "pelton_move_phase_seconds_total", Nanos, Some(("phase", "travel")), "Time spent in completed moves, by phase.";
    MoveResumeNs = "pelton_move_phase_seconds_total", Nanos, Some(("phase", "resume")), "Time spent in completed moves, by phase.";
    MoveSettleNs = "pelton_move_phase_seconds_total", Nanos, Some(("phase", "settle")), "Time spent in completed moves, by phase.";

    // The disk.
    EntriesSpooled = "pelton_entries_spooled_total", Count, None, "Entries that their senders wrote to a spool, without waiting for the shard.";
    Commits = "pelton_commits_total", Count, None, "Commit blocks written, seals and marks included.";
    BytesWritten = "pelton_disk_written_bytes_total", Count, None, "Bytes written to segments, headers and padding included.";
    BytesRead = "pelton_disk_read_bytes_total", Count, None, "Bytes read from segments.";
    EntriesRead = "pelton_entries_read_total", Count, Some(("source", "disk")), "Entries read, by source.";
    EntriesFromMemory = "pelton_entries_read_total", Count, Some(("source", "memory")), "Entries read, by source.";
    MessagesRead = "pelton_messages_read_total", Count, Some(("source", "disk")), "Messages in the entries read, by source.";
    DiskWrites = "pelton_disk_operations_total", Count, Some(("kind", "write")), "Disk operations, by kind.";
    DiskSyncs = "pelton_disk_operations_total", Count, Some(("kind", "sync")), "Disk operations, by kind.";
    DiskReads = "pelton_disk_operations_total", Count, Some(("kind", "read")), "Disk operations, by kind.";
    DiskTasks = "pelton_disk_operations_total", Count, Some(("kind", "task")), "Disk operations, by kind.";
    DiskErrors = "pelton_disk_errors_total", Count, None, "Disk operations that failed.";
    StaleCompletions = "pelton_stale_completions_total", Count, Some(("reason", "generation")), "Stale I/O completions, by reason.";
    ShortTransfers = "pelton_disk_short_transfers_total", Count, None, "Short reads and writes that were resumed.";
    ReadsOfOpenSegment = "pelton_reads_active_segment_total", Count, None, "Reads of the open segment; above 0 the tail memory is too small.";
    SegmentsRecycled = "pelton_segments_total", Count, Some(("origin", "recycled")), "Segments ready for use, by origin.";
    SegmentsMade = "pelton_segments_total", Count, Some(("origin", "made")), "Segments ready for use, by origin.";
    SegmentsAllocated = "pelton_segments_allocated_total", Count, None, "Segments allocated on demand because none was ready.";
    SegmentsUnlinked = "pelton_segments_unlinked_total", Count, None, "Consumed segments unlinked.";
    ReadsRepeated = "pelton_disk_reads_repeated_total", Count, None, "Reads of entries that failed and were tried again.";
    EntriesUnreadable = "pelton_entries_unreadable_total", Count, None, "Entries found damaged by three reads; their neighbours are served.";
    Enters = "pelton_io_uring_enter_total", Count, None, "Calls of io_uring_enter.";
    RingOverflows = "pelton_io_uring_overflow_total", Count, None, "Completions that did not fit the ring; above 0 is a bug.";

    // Deduplication, atomic writes and the fast path.
    Duplicates = "pelton_duplicate_entries_total", Count, None, "Entries that were receipted and not stored again: resends, and repeated outputs of exactly-once stages.";
    AckTimeouts = "pelton_ack_timeouts_total", Count, None, "Deliveries that were nacked because their ack timeout had passed.";
    Writes = "pelton_atomic_writes_total", Count, None, "Atomic writes that were stored.";
    WriteConflicts = "pelton_atomic_write_conflicts_total", Count, None, "Atomic writes that failed because an input was stale or gone.";
    BurstsAwaited = "pelton_bursts_awaited_total", Count, None, "Times that the entries of a Written topic waited for their producer's next flush.";
    SendFallbackBlocks = "pelton_send_fallbacks_total", Count, Some(("cause", "blocks")), "Times that sends left the fast path, by cause.";
    SendFallbackEntry = "pelton_send_fallbacks_total", Count, Some(("cause", "entry")), "Times that sends left the fast path, by cause.";
    SendFallbackRequest = "pelton_send_fallbacks_total", Count, Some(("cause", "request")), "Times that sends left the fast path, by cause.";
    SendFallbackLimit = "pelton_send_fallbacks_total", Count, Some(("cause", "limit")), "Times that sends left the fast path, by cause.";
    SendFallbackMemory = "pelton_send_fallbacks_total", Count, Some(("cause", "memory")), "Times that sends left the fast path, by cause.";
    ReceiveFallbackRequest = "pelton_receive_fallbacks_total", Count, Some(("cause", "request")), "Times that receives left the fast path while sends stayed on it, by cause.";
    ReceiveFallbackStalled = "pelton_receive_fallbacks_total", Count, Some(("cause", "stalled")), "Times that receives left the fast path while sends stayed on it, by cause.";
    ReceiveFallbackOrder = "pelton_receive_fallbacks_total", Count, Some(("cause", "order")), "Times that receives left the fast path while sends stayed on it, by cause.";
    ReceiveFallbackLimit = "pelton_receive_fallbacks_total", Count, Some(("cause", "limit")), "Times that receives left the fast path while sends stayed on it, by cause.";
    ReceiveFallbackConsumer = "pelton_receive_fallbacks_total", Count, Some(("cause", "consumer")), "Times that receives left the fast path while sends stayed on it, by cause.";
}

impl Counter {
    /// Returns the name on the Prometheus page.
    #[must_use]
    pub fn name(self) -> &'static str {
        TABLE[self as usize].name
    }

    /// Returns the label that distinguishes counters with the same name.
    #[must_use]
    pub fn label(self) -> Option<(&'static str, &'static str)> {
        TABLE[self as usize].label
    }

    /// Returns the help text.
    #[must_use]
    pub fn help(self) -> &'static str {
        TABLE[self as usize].help
    }

    /// Returns the unit of the value.
    #[must_use]
    pub fn unit(self) -> Unit {
        TABLE[self as usize].unit
    }
}

/// The values of all counters of one shard, plain integers with one writer.
///
/// Values are monotonic and **saturate** at `u64::MAX`. The Prometheus text is exact; JSON parsers
/// that use doubles lose precision above 2^53.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counters {
    values: [u64; TABLE.len()],
    warnings: [u64; Warning::ALL.len()],
}

impl Counters {
    /// Creates zeroed counters.
    #[must_use]
    pub const fn new() -> Counters {
        Counters {
            values: [0; TABLE.len()],
            warnings: [0; Warning::ALL.len()],
        }
    }

    /// Adds `n`; saturates at `u64::MAX`.
    #[inline]
    pub fn add(&mut self, counter: Counter, n: u64) {
        let value = &mut self.values[counter as usize];
        *value = value.saturating_add(n);
    }

    /// Adds one; saturates at `u64::MAX`.
    #[inline]
    pub fn increment(&mut self, counter: Counter) {
        self.add(counter, 1);
    }

    /// Returns the value.
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        self.values[counter as usize]
    }

    /// Adds `n` occurrences of a warning; saturates at `u64::MAX`.
    pub fn add_warnings(&mut self, kind: Warning, n: u64) {
        let value = &mut self.warnings[kind as usize];
        *value = value.saturating_add(n);
    }

    /// Returns the occurrences of a warning, whether or not they were logged.
    #[must_use]
    pub fn warnings(&self, kind: Warning) -> u64 {
        self.warnings[kind as usize]
    }

    /// Returns every counter in the order of the table with its value.
    pub fn iter(&self) -> impl Iterator<Item = (Counter, u64)> + '_ {
        Counter::ALL
            .iter()
            .copied()
            .zip(self.values.iter().copied())
    }

    /// Adds every value of `other`; saturates.
    pub fn merge(&mut self, other: &Counters) {
        for row in TABLE {
            self.add(row.id, other.get(row.id));
        }
        for &kind in Warning::ALL {
            self.add_warnings(kind, other.warnings(kind));
        }
    }

    /// Returns the increase since the snapshot `earlier`, saturating at zero.
    #[must_use]
    pub fn since(&self, earlier: &Counters) -> Counters {
        let mut difference = Counters::new();
        for row in TABLE {
            let increase = self.get(row.id).saturating_sub(earlier.get(row.id));
            difference.add(row.id, increase);
        }
        for &kind in Warning::ALL {
            let increase = self.warnings(kind).saturating_sub(earlier.warnings(kind));
            difference.add_warnings(kind, increase);
        }
        difference
    }
}

impl Default for Counters {
    fn default() -> Counters {
        Counters::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ShardMetrics, shard_page};

    const SEEDS: [u64; 4] = [(1 << 31) - 10, (1 << 32) - 10, (1 << 53) - 10, u64::MAX - 9];

    #[test]
    fn counter_32bit_no_value_is_ever_printed_negative_or_rounded() {
        for seed in SEEDS {
            for counter in [
                Counter::MessagesIn,
                Counter::BytesIn,
                Counter::RefusedTooLarge,
            ] {
                let mut shard = ShardMetrics::new();
                shard.counters.add(counter, seed);
                let before = shard.counters.clone();
                shard.counters.add(counter, 20);
                let expected = seed.saturating_add(20);
                assert_eq!(shard.counters.get(counter), expected);
                assert!(expected > seed, "monotonic");

                let json = serde_json::json!({ "value": shard.counters.get(counter) }).to_string();
                assert_eq!(json, format!("{{\"value\":{expected}}}"));
                let read: serde_json::Value = serde_json::from_str(&json).unwrap();
                assert_eq!(read["value"].as_u64(), Some(expected));

                let page = shard_page(&[(0, &shard)]);
                let line = page
                    .lines()
                    .find(|l| l.starts_with(counter.name()) && !l.ends_with(" 0"))
                    .unwrap();
                assert!(line.ends_with(&format!(" {expected}")), "{line}");
                assert!(!page.contains(" -"), "nothing on the page is negative");
                assert_eq!(shard.counters.since(&before).get(counter), expected - seed);
            }
        }
    }

    #[test]
    fn counter_32bit_every_counter_saturates_and_its_rate_is_zero_then() {
        let mut counters = Counters::new();
        Counter::ALL
            .iter()
            .for_each(|&counter| counters.add(counter, u64::MAX - 1));
        Counter::ALL
            .iter()
            .for_each(|&counter| counters.increment(counter));
        let full = counters.clone();
        Counter::ALL
            .iter()
            .for_each(|&counter| counters.increment(counter));
        counters.merge(&full);
        assert!(counters.iter().all(|(_, value)| value == u64::MAX));
        assert!(counters.since(&full).iter().all(|(_, value)| value == 0));
        // Copies in the wrong order (a restart in between) give no negative rate either.
        assert!(
            Counters::new()
                .since(&full)
                .iter()
                .all(|(_, value)| value == 0)
        );
    }

    #[test]
    fn a_nanosecond_counter_is_printed_in_seconds_without_rounding() {
        let mut shard = ShardMetrics::new();
        shard.counters.add(Counter::BusyNs, u64::MAX);
        let page = shard_page(&[(3, &shard)]);
        assert!(page.contains("pelton_busy_seconds_total{shard=\"3\"} 18446744073.709551615\n"));
    }

    #[test]
    fn series_are_unique_and_a_family_has_one_help_text() {
        let mut series = Vec::new();
        for row in TABLE {
            assert!(row.name.starts_with("pelton_") && row.name.ends_with("_total"));
            assert_eq!(row.name.contains("_seconds_"), row.unit == Unit::Nanos);
            assert!(row.help.ends_with('.'));
            let first = TABLE.iter().find(|it| it.name == row.name).unwrap();
            assert_eq!(first.help, row.help, "one help for one name");
            series.push((row.name, row.label));
        }
        series.sort_unstable();
        series.dedup();
        assert_eq!(series.len(), TABLE.len());
    }

    #[test]
    fn a_page_declares_each_family_once_and_has_every_counter() {
        let mut shard = ShardMetrics::new();
        TABLE.iter().for_each(|row| shard.counters.add(row.id, 1));
        let page = shard_page(&[(0, &shard)]);
        for row in TABLE {
            let starting = |start: String| page.lines().filter(|it| it.starts_with(&start)).count();
            assert_eq!(starting(format!("# TYPE {} ", row.name)), 1);
            let rows = TABLE.iter().filter(|it| it.name == row.name).count();
            assert_eq!(starting(format!("{}{{", row.name)), rows);
        }
    }
}
