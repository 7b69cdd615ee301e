//! Decides when to look through a memory topic's buffers for superseded entries, and how closely.
//!
//! A sweep visits every buffer, so both the growth and the pause between two are proportional to the
//! topic's size.

const GROWTH_BYTES_MIN: u64 = 128 << 10;
const PAUSE_NS_PER_BYTE: u64 = 10;

/// A buffer is copied if that frees this part of its memory. So an ordinary sweep copies at most as much
/// as it frees, and a thorough one leaves little that is superseded.
const GAIN_DIVISOR: u64 = 2;
const THOROUGH_GAIN_DIVISOR: u64 = 16;

#[derive(Debug, Default)]
pub(crate) struct Sweeps {
    /// The ordinal at which the current sweep continues.
    next: Option<u64>,
    /// Whether another sweep may free something.
    is_wanted: bool,
    /// Whether the current sweep is for a shard that has run out of memory.
    is_thorough: bool,
    /// The end of the topic when the last thorough sweep finished.
    swept_end: Option<u64>,
    /// The estimated bytes of superseded messages in batches that no thorough sweep has seen, and their
    /// part from before the current one.
    thinnable: u64,
    thinnable_at_start: u64,
    /// The topic's memory after the last sweep, and when that ended.
    bytes: u64,
    ended_ns: u64,
}

impl Sweeps {
    pub(super) fn request(&mut self) {
        self.is_wanted = true;
    }

    /// Starts a thorough sweep in place of the current one, unless that is thorough.
    pub(crate) fn request_thorough(&mut self) {
        if !std::mem::replace(&mut self.is_thorough, true) {
            (self.next, self.thinnable_at_start) = (Some(0), self.thinnable);
        }
    }

    pub(super) fn is_thorough(&self) -> bool {
        self.is_thorough
    }

    pub(super) fn add_thinnable(&mut self, bytes: u64) {
        self.thinnable = self.thinnable.saturating_add(bytes);
    }

    /// Estimates the bytes of values that a thorough sweep would free, in a topic that ends at `end`.
    pub(crate) fn thinnable_bytes(&self, end: u64) -> u64 {
        if self.is_swept(end) {
            0
        } else {
            self.thinnable
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    pub(super) fn is_running(&self) -> bool {
        self.next.is_some()
    }

    /// Returns whether a thorough sweep has finished since the topic got its last entry.
    pub(crate) fn is_swept(&self, end: u64) -> bool {
        self.swept_end == Some(end)
    }

    pub(crate) fn gain_divisor(&self) -> u64 {
        match self.is_thorough {
            true => THOROUGH_GAIN_DIVISOR,
            false => GAIN_DIVISOR,
        }
    }

    /// Returns the ordinal to sweep from, if a sweep is running or is due for a topic of `bytes`.
    pub(crate) fn resume(&mut self, bytes: u64, now_ns: u64) -> Option<u64> {
        let is_due = bytes >= self.bytes + GROWTH_BYTES_MIN.max(self.bytes / 8)
            || now_ns >= self.ended_ns + bytes * PAUSE_NS_PER_BYTE;
        let start = || (is_due && std::mem::take(&mut self.is_wanted)).then_some(0);
        self.next.take().or_else(start)
    }

    pub(crate) fn pause_at(&mut self, ordinal: u64) {
        self.next = Some(ordinal);
    }

    /// Ends a sweep of a topic that now has `bytes` and ends at `end`. With `is_held`, it has stopped at
    /// entries that are still needed.
    pub(crate) fn finish(&mut self, is_held: bool, (bytes, end): (u64, u64), now_ns: u64) {
        self.is_wanted |= is_held;
        if std::mem::take(&mut self.is_thorough) {
            self.swept_end = Some(end);
            if !is_held {
                self.thinnable -= self.thinnable_at_start;
            }
        } else if !is_held && self.thinnable > 0 {
            // Another thorough sweep would reach the batches that the last one had to leave.
            self.swept_end = None;
        }
        (self.bytes, self.ended_ns) = (bytes, now_ns);
    }
}
