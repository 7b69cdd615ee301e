//! A topic's reads in flight, damaged entries and read backoff.
//!
//! An I/O error says nothing about the stored bytes, so the entry is not considered damaged. It is
//! read again after a backoff.

use std::ops::Range;
use std::sync::Arc;

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::cache::buffer::EntryBuf;
use crate::entry::TopicSlot;
use crate::stats::LogStats;

/// Backoff after the first failure. It doubles up to `RETRY_MAX_NS`.
const RETRY_FIRST_NS: u64 = 10_000_000;
const RETRY_MAX_NS: u64 = 10_000_000_000;
/// The fetch limit is lifted when it reaches this value.
const FETCH_LIMIT_MAX: u32 = 128;

/// An entry whose last read failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadFailure {
    /// The latest error message.
    pub error: String,
    /// Consecutive failures, at least 1.
    pub attempt: u32,
    /// Time of the first failure, in monotonic nanoseconds.
    pub since_ns: u64,
    /// End of the backoff, in monotonic nanoseconds.
    pub retry_ns: u64,
    backing_off: bool,
}

/// The result of [`crate::Log::locate`].
#[derive(Debug)]
pub enum Place<'a> {
    /// In memory, in this buffer and slot.
    Memory(&'a Arc<EntryBuf>, u32),
    /// Only on disk. Call [`crate::Log::fetch`].
    OnDisk,
    /// Being read. [`crate::LogEvent::Fetched`] follows.
    Reading,
    /// In backoff after a failed read, until [`crate::Log::retry_read`].
    Backoff,
    /// Damaged: it failed verification three times. Its neighbours may be intact.
    Damaged,
    /// Trimmed, or never appended.
    Absent,
}

/// The read state of one topic, by ordinal.
#[derive(Debug, Default)]
pub(crate) struct ReadState {
    in_flight: Vec<Range<u64>>,
    /// Entries requested so far, excluding immediate retries.
    requested: u64,
    damaged: OrderedSet<u64>,
    failures: OrderedMap<u64, ReadFailure>,
    /// Entries per fetch: 1 after a failure, doubling with each success.
    fetch_limit: Option<u32>,
}

impl ReadState {
    pub(crate) fn begin(&mut self, ordinals: Range<u64>, entries: u32) {
        self.requested += u64::from(entries);
        self.in_flight.push(ordinals);
    }

    pub(crate) fn begin_retry(&mut self, ordinals: Range<u64>) {
        self.in_flight.push(ordinals);
    }

    pub(crate) fn end(&mut self, ordinals: Range<u64>) {
        self.in_flight.retain(|other| *other != ordinals);
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(crate) fn requested(&self) -> u64 {
        self.requested
    }

    pub(crate) fn fetch_limit(&self) -> Option<u32> {
        self.fetch_limit
    }

    pub(crate) fn is_reading(&self, ordinal: u64) -> bool {
        self.reading_end(ordinal).is_some()
    }

    /// Returns the end of the read in flight that holds `ordinal`.
    pub(super) fn reading_end(&self, ordinal: u64) -> Option<u64> {
        Some(self.in_flight.iter().find(|it| it.contains(&ordinal))?.end)
    }

    pub(crate) fn has_failure(&self) -> bool {
        !self.failures.is_empty()
    }

    pub(crate) fn failure(&self, ordinal: u64) -> Option<&ReadFailure> {
        self.failures.get(&ordinal)
    }

    /// Returns the status of a live entry that is not in memory.
    pub(crate) fn place(&self, ordinal: u64) -> Place<'static> {
        if self.damaged.contains(&ordinal) {
            Place::Damaged
        } else if self.is_reading(ordinal) {
            Place::Reading
        } else if self.failure(ordinal).is_some_and(|it| it.backing_off) {
            Place::Backoff
        } else {
            Place::OnDisk
        }
    }

    /// Returns where a read that starts at `ordinal` must end, at most at `end`.
    pub(super) fn readable_end(&self, ordinal: u64, end: u64) -> u64 {
        if !matches!(self.place(ordinal), Place::OnDisk) {
            return ordinal;
        }
        let starts = self.in_flight.iter().map(|range| range.start);
        let damaged = self.damaged.range(ordinal..).next().copied();
        // An entry that failed is read alone, so that it cannot fail its neighbours.
        let failed = self.failures.range(ordinal..).next();
        let failed = failed.map(|(&failed, _)| failed.max(ordinal + 1));
        starts
            .filter(|&start| start > ordinal)
            .chain(damaged)
            .chain(failed)
            .fold(end, u64::min)
    }

    /// Records a successful read of the range that starts at `first`.
    pub(crate) fn on_success(&mut self, first: u64) {
        self.failures.remove(&first);
        let doubled = self.fetch_limit.map(|entries| entries * 2);
        self.fetch_limit = doubled.filter(|&entries| entries < FETCH_LIMIT_MAX);
    }

    /// Records an I/O error of a single-entry read.
    pub(crate) fn on_failure(
        &mut self,
        ordinal: u64,
        error: String,
        now_ns: u64,
        stats: &mut LogStats,
    ) {
        self.fetch_limit = Some(1);
        let failure = self.failures.entry(ordinal).or_default();
        if failure.attempt > 0 {
            stats.on_repeated_failure(failure.since_ns..now_ns, RETRY_MAX_NS);
        }
        failure.attempt = failure.attempt.saturating_add(1);
        (failure.error, failure.backing_off) = (error, true);
    }

    /// Records an entry that failed verification. Returns true the first time.
    pub(crate) fn on_damage(&mut self, ordinal: u64) -> bool {
        self.damaged.insert(ordinal)
    }

    /// Computes and returns the end of the entry's backoff.
    pub(crate) fn plan_retry(&mut self, slot: TopicSlot, ordinal: u64, now_ns: u64) -> Option<u64> {
        let failure = self.failures.get_mut(&ordinal)?;
        if failure.attempt == 1 {
            failure.since_ns = now_ns;
        }
        failure.retry_ns = now_ns + backoff_ns(u64::from(slot.0) << 40 ^ ordinal, failure.attempt);
        Some(failure.retry_ns)
    }

    pub(crate) fn end_backoff(&mut self, ordinal: u64) {
        if let Some(failure) = self.failures.get_mut(&ordinal) {
            failure.backing_off = false;
        }
    }

    pub(super) fn trim(&mut self, before: u64) {
        if !(self.damaged.is_empty() && self.failures.is_empty()) {
            self.damaged = self.damaged.split_off(&before);
            self.failures = self.failures.split_off(&before);
        }
    }
}

/// Returns the backoff with 5% jitter, so that entries that failed together do not retry together.
fn backoff_ns(entry: u64, attempt: u32) -> u64 {
    let backoff_ns = (RETRY_FIRST_NS << (attempt - 1).min(16)).min(RETRY_MAX_NS);
    let hash = (entry ^ u64::from(attempt) << 20).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    backoff_ns / 1_000 * (950 + hash % 101)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_entry_is_read_alone_after_its_backoff() {
        let mut reads = ReadState::default();
        reads.on_failure(5, "EIO".into(), 0, &mut LogStats::default());
        reads.begin(8..10, 2);
        assert_eq!(
            [0, 5, 6, 9].map(|at| reads.readable_end(at, 20)),
            [5, 5, 8, 9]
        );
        reads.end_backoff(5);
        assert_eq!(reads.readable_end(5, 20), 6);
        reads.on_success(5);
        assert_eq!(
            (reads.readable_end(0, 20), reads.fetch_limit()),
            (8, Some(2))
        );
    }
}
