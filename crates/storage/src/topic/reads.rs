//! Reads that the disk refused (rule D38). They say nothing about the stored bytes, so the entry is not
//! damaged: it rests, and is read again when the owner of the log says that the time has come.

use crate::entry::TopicSlot;
use crate::log::{Log, LogEvent};
use crate::topic::Live;

/// Wait after the first failure; it doubles up to the second.
const RETRY_FIRST_NS: u64 = 10_000_000;
const RETRY_MAX_NS: u64 = 10_000_000_000;
/// Once fetches of so many entries go well again, they are not limited any more.
const TRUSTED_ENTRIES: u32 = 128;

/// An entry whose last read failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadFailure {
    /// What the disk said last.
    pub error: String,
    /// Failures in a row, 1 or more.
    pub attempt: u32,
    /// When the first one was, monotonic nanoseconds.
    pub since_ns: u64,
    /// When it may be read again, monotonic nanoseconds.
    pub retry_ns: u64,
    /// That time has not come.
    rests: bool,
}

impl Log {
    /// Answers [`LogEvent::ReadFailed`]: when to call [`Log::retry_read`], monotonic nanoseconds.
    pub fn plan_retry(&mut self, slot: TopicSlot, ordinal: u64, now_ns: u64) -> Option<u64> {
        let failure = self.read_failure_mut(slot, ordinal)?;
        if failure.attempt == 1 {
            failure.since_ns = now_ns;
        }
        failure.retry_ns = now_ns + wait_ns(u64::from(slot.0) << 40 ^ ordinal, failure.attempt);
        Some(failure.retry_ns)
    }

    /// The entry has rested: the next [`Log::fetch`] of it reads it again.
    pub fn retry_read(&mut self, slot: TopicSlot, ordinal: u64) {
        if let Some(failure) = self.read_failure_mut(slot, ordinal) {
            failure.rests = false;
        }
    }

    /// What went wrong, from the first failed read of an entry until one succeeds.
    #[must_use]
    pub fn read_failure(&self, slot: TopicSlot, ordinal: u64) -> Option<&ReadFailure> {
        self.live(slot)?.read_failures.get(&ordinal)
    }

    /// Whether a read of the topic is in flight: [`LogEvent::Fetched`] follows.
    #[must_use]
    pub fn is_reading(&self, slot: TopicSlot) -> bool {
        self.live(slot).is_some_and(|live| !live.reading.is_empty())
    }

    /// Reads of a topic that are in flight, and the entries of all that this log ever began for it.
    #[must_use]
    pub fn reads(&self, slot: TopicSlot) -> (u32, u64) {
        self.live(slot).map_or((0, 0), |live| {
            (live.reading.len() as u32, live.entries_read)
        })
    }

    fn read_failure_mut(&mut self, slot: TopicSlot, ordinal: u64) -> Option<&mut ReadFailure> {
        let live = self.topics[slot.0 as usize].live.as_deref_mut()?;
        live.read_failures.get_mut(&ordinal)
    }

    /// A read of this entry alone has failed.
    #[cold]
    pub(crate) fn read_failed(&mut self, slot: TopicSlot, ordinal: u64, error: String) {
        let live = self.open_live(slot);
        live.fetch_entries_max = Some(1);
        let failure = live.read_failures.entry(ordinal).or_default();
        failure.attempt = failure.attempt.saturating_add(1);
        (failure.error, failure.rests) = (error, true);
        self.events.push_back(LogEvent::ReadFailed(slot, ordinal));
        self.events.push_back(LogEvent::Fetched(slot));
    }
}

impl Live {
    /// Whether the entry waits for [`Log::retry_read`].
    pub(crate) fn rests(&self, ordinal: u64) -> bool {
        self.read_failures
            .get(&ordinal)
            .is_some_and(|failure| failure.rests)
    }

    /// The disk gave the range that begins with `first`. An entry that failed is a range of its own.
    pub(crate) fn read_succeeded(&mut self, first: u64) {
        self.read_failures.remove(&first);
        let doubled = self.fetch_entries_max.map(|entries| entries * 2);
        self.fetch_entries_max = doubled.filter(|&entries| entries < TRUSTED_ENTRIES);
    }
}

/// Up to 5 % more or less, so that what failed together is not tried together.
fn wait_ns(entry: u64, attempt: u32) -> u64 {
    let wait_ns = (RETRY_FIRST_NS << (attempt - 1).min(16)).min(RETRY_MAX_NS);
    let hash = (entry ^ u64::from(attempt) << 20).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    wait_ns / 1_000 * (950 + hash % 101)
}
