//! What the broker needs to know of a log's memory only while that is short.

use std::ops::Range;

use super::buffer::EntryBuf;
use super::limits::{BacklogLimit, SharedMemoryLimit};
use super::pool::{CLASS_GROW_MAX, class_bytes};
use super::{Cache, Home};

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

    /// Returns whether deliveries would be short of memory once `entries` of a memory topic were all that still needs
    /// their buffers. Those lie among buffers of `span_bytes`.
    #[must_use]
    pub fn would_be_short(self, entries: u64, span_bytes: impl FnOnce() -> u64) -> bool {
        let (lent, limit) = self.0.delivery_memory(Home::Memory);
        let room = limit.saturating_sub(lent);
        entries.saturating_mul(class_bytes(CLASS_GROW_MAX) as u64) > room && span_bytes() > room
    }

    /// Returns how often [`crate::Log::admit_delivery`] has refused.
    #[must_use]
    pub fn withheld_deliveries(self) -> u64 {
        self.0.withheld
    }
}
