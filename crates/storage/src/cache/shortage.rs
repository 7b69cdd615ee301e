//! What the broker needs to know of a log's memory only while that is short.

use std::ops::Range;

use super::Cache;
use super::buffer::EntryBuf;
use super::limits::{BacklogLimit, SharedMemoryLimit};
use super::pool::{CLASS_GROW_MAX, shared_charge};

/// Workers ack a little out of order all the time. So copies are not worth it for a topic that would keep only this part
/// of the backlog in use.
const HARMLESS_DIVISOR: u64 = 256;

/// The rules of a log for a full backlog, and for [deliveries that are short of memory](crate::Log::is_short_for_deliveries).
#[derive(Clone, Copy, Debug)]
pub struct Shortage<'a>(pub(crate) &'a Cache);

impl Shortage<'_> {
    /// Returns the backlog's limit for entries that an ack waits for. It falls with that of
    /// [`crate::Log::backlog_memory`], but only as the backlog does, because the entries that were accepted have to drain.
    #[must_use]
    pub fn accepted_limit(self) -> BacklogLimit {
        BacklogLimit(self.0.accepted_bytes_max())
    }

    /// Returns the rule for the entries that may exceed that limit.
    #[must_use]
    pub fn overdraft(self) -> SharedMemoryLimit {
        let limit = self.accepted_limit();
        limit.with_overdraft(self.0.overdraft_of(limit))
    }

    /// Returns the bytes that a consumer may prefetch.
    #[must_use]
    pub fn prefetch_share(self) -> u64 {
        self.0.copies.share(self.0.copy_bytes_max)
    }

    /// Returns a buffer that has only the entries in `slots`, unless that would save little memory.
    #[must_use]
    pub fn copy_run(self, buffer: &EntryBuf, slots: Range<u32>) -> Option<EntryBuf> {
        self.0.copies.copy(buffer, slots)
    }

    /// Returns whether the backlog is half full, and `entries` that are scattered over a memory topic could keep most of
    /// that topic's part in use. `bytes` returns the memory of the buffers among which they lie, and that of the topic.
    ///
    /// Each topic is judged by its own part, because many can fill the backlog together.
    #[must_use]
    pub fn may_be_pinned(self, entries: u64, bytes: impl FnOnce() -> (u64, u64)) -> bool {
        let (used, limit) = self.0.backlog_memory();
        used > limit / 2 && {
            let (span, all) = bytes();
            let pinned = span.min(entries.saturating_mul(shared_charge(CLASS_GROW_MAX)));
            pinned > (all / 2).max(limit / HARMLESS_DIVISOR)
        }
    }

    /// Returns how often [`crate::Log::admit_delivery`] has refused.
    #[must_use]
    pub fn withheld_deliveries(self) -> u64 {
        self.0.withheld
    }
}
