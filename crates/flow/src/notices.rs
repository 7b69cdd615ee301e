//! Rare news between a shard and a consumer of the library, which cannot wait behind its deliveries.
//!
//! A consumer prefetches entries. If the shard removes one of those, the consumer must learn that before
//! the application receives it. A receive checks only one flag, *attention*, and reads the rest while
//! that is set.

use std::sync::OnceLock;

use crossbeam_queue::SegQueue;

use crate::sync::{AtomicBool, AtomicU64, Ordering};

/// The notices of one attachment. A seek replaces them.
#[derive(Debug, Default)]
pub struct Notices {
    attention: AtomicBool,
    /// One more than the messages that the consumer must receive before it asks for more, or 0.
    awaited: AtomicU64,
    dropped_end: AtomicU64,
    /// One more than the argument of the last [`Notices::confirm_drained`], or 0.
    drained: AtomicU64,
    removed: OnceLock<Box<SegQueue<Removed>>>,
    final_counts: OnceLock<FinalCounts>,
}

/// An entry that was removed after it was dispatched.
#[derive(Clone, Copy, Debug)]
pub struct Removed {
    /// The entry.
    pub ordinal: u64,
    /// The messages that the consumer had been given by then, which include the entry.
    pub delivered: u64,
    /// The messages that were stale by then. An older copy of the entry can be among them.
    pub stale: u64,
    /// Whether it was cancelled, and must not be received. Otherwise it has expired or was evicted, and
    /// is missed if the consumer skips it.
    pub is_cancelled: bool,
}

/// How far a consumer had got when it closed.
#[derive(Clone, Copy, Debug)]
pub struct FinalCounts {
    /// The messages that it had taken from its queue.
    pub received: u64,
    /// The missed messages that the shard had told it of, in the runs that it had taken.
    pub missed: u64,
    /// The missed messages that it had yet to report to the application.
    pub unreported: u64,
}

impl Notices {
    /// Returns whether the consumer has to look at its notices before it receives.
    #[inline(always)]
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        self.attention.load(Ordering::Acquire)
    }

    /// Sets the attention flag. It must follow the change that it announces.
    pub fn raise_attention(&self) {
        self.attention.swap(true, Ordering::AcqRel);
    }

    /// Clears the attention flag. The consumer reads its notices afterwards, so it either sees a
    /// concurrent change or finds the flag set again.
    pub fn clear_attention(&self) {
        self.attention.swap(false, Ordering::AcqRel);
    }

    /// Requests a notification once the consumer has received `delivered` messages and wants another.
    /// The caller must wake the consumer, which may be waiting already.
    pub fn await_demand(&self, delivered: u64) {
        self.awaited.store(delivered + 1, Ordering::Release);
        self.raise_attention();
    }

    /// Returns whether the request of [`Notices::await_demand`] is still open.
    #[must_use]
    pub fn awaits_demand(&self) -> bool {
        self.awaited.load(Ordering::Acquire) != 0
    }

    /// Reports that the consumer has found nothing after `received` messages. Returns whether it must
    /// notify the shard.
    #[must_use]
    pub fn report_demand(&self, received: u64) -> bool {
        let answer = |awaited| (1..=received + 1).contains(&awaited).then_some(0);
        (self.awaited)
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, answer)
            .is_ok()
    }

    /// Announces that the subscription has dropped all entries before an ordinal.
    pub fn drop_before(&self, ordinal: u64) {
        self.dropped_end.store(ordinal, Ordering::Release);
        self.raise_attention();
    }

    /// Returns the last argument of [`Notices::drop_before`], or 0.
    #[must_use]
    pub fn dropped_end(&self) -> u64 {
        self.dropped_end.load(Ordering::Acquire)
    }

    /// Tells the consumer that nothing is ready for it after the `delivered` messages. The caller must wake it.
    pub fn confirm_drained(&self, delivered: u64) {
        self.drained.store(delivered + 1, Ordering::Release);
    }

    /// Returns whether the shard has confirmed that nothing follows the `received` messages.
    #[must_use]
    pub fn is_drained(&self, received: u64) -> bool {
        self.drained.load(Ordering::Acquire) == received + 1
    }

    /// Announces that an entry was removed while the consumer held it.
    pub(crate) fn push_removed(&self, entry: Removed) {
        self.removed.get_or_init(Box::default).push(entry);
        self.raise_attention();
    }

    /// Takes the oldest notice of [`Account::report_removed`](crate::Account::report_removed).
    #[must_use]
    pub fn pop_removed(&self) -> Option<Removed> {
        self.removed.get()?.pop()
    }

    /// Must precede the consumer's request to close.
    pub fn set_final_counts(&self, counts: FinalCounts) {
        self.final_counts.get_or_init(|| counts);
    }

    /// Returns the counts of a consumer of the library that is closing.
    #[must_use]
    pub fn final_counts(&self) -> Option<FinalCounts> {
        self.final_counts.get().copied()
    }
}
