//! Decides when to look through a memory topic's buffers for superseded entries.
//!
//! A sweep visits every buffer, so both the growth and the pause between two are proportional to the
//! topic's size.

const GROWTH_BYTES_MIN: u64 = 128 << 10;
const PAUSE_NS_PER_BYTE: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Sweeps {
    /// The ordinal at which the current sweep continues.
    next: Option<u64>,
    /// Whether another sweep may free something.
    is_wanted: bool,
    /// The topic's memory after the last sweep, and when that ended.
    bytes: u64,
    ended_ns: u64,
}

impl Sweeps {
    pub(super) fn request(&mut self) {
        self.is_wanted = true;
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    pub(super) fn is_running(&self) -> bool {
        self.next.is_some()
    }

    /// Returns the ordinal to sweep from, if a sweep is running or is due for a topic of `bytes`.
    /// While memory `is_short`, producers may be waiting for one.
    pub(crate) fn resume(&mut self, bytes: u64, is_short: bool, now_ns: u64) -> Option<u64> {
        let is_due = is_short
            || bytes >= self.bytes + GROWTH_BYTES_MIN.max(self.bytes / 8)
            || now_ns >= self.ended_ns + bytes * PAUSE_NS_PER_BYTE;
        let start = || (is_due && std::mem::take(&mut self.is_wanted)).then_some(0);
        self.next.take().or_else(start)
    }

    pub(crate) fn pause_at(&mut self, ordinal: u64) {
        self.next = Some(ordinal);
    }

    /// Ends a sweep. With `is_held`, it has stopped at entries that are still needed.
    pub(crate) fn finish(&mut self, is_held: bool, bytes: u64, now_ns: u64) {
        self.is_wanted |= is_held;
        (self.bytes, self.ended_ns) = (bytes, now_ns);
    }
}
