//! The size of the tail cache, and the memory that it may borrow beyond that.

/// The limits on the appended entries of durable topics that stay in memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct TailCacheLimit {
    /// The cache's own part of the memory.
    pub(super) own_bytes: u64,
    /// See [`MemoryLimits::tail_loan_bytes`](super::limits::MemoryLimits::tail_loan_bytes).
    pub(super) loan_bytes: u64,
}

impl TailCacheLimit {
    /// Returns whether a cache of `used` bytes has borrowed memory, which it must return as soon as others use
    /// theirs.
    #[inline(always)]
    pub(super) fn has_loan(self, used: u64) -> bool {
        used > self.own_bytes && self.loan_bytes > 0
    }

    /// Like [`TailCacheLimit::has_loan`], but ignores the little by which a full cache exceeds its size between two
    /// evictions.
    pub(super) fn has_lasting_loan(self, used: u64) -> bool {
        self.has_loan(used.saturating_sub(self.own_bytes / 8))
    }

    /// Returns what the cache may borrow while the lenders use `held` bytes themselves.
    pub(super) fn loan_beside(self, held: u64) -> u64 {
        self.loan_bytes.saturating_sub(held)
    }
}
