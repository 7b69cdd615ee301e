//! Counts the sends that were refused without the application having been told.
//!
//! A send returns before its outcome is known, and many programs drop the receipt. The report of the
//! shutdown is then their only chance to learn of the loss.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The unseen failures of one producer or atomic writer.
///
/// A failure that the application sees also stands for the earlier ones of its producer, so a program
/// that checks only its last receipt, or flushes, has seen them all.
#[derive(Debug, Default)]
pub struct UnseenFailures {
    /// The sum for the engine, which outlives the producer. Absent if failures need no counting.
    total: OnceLock<Arc<AtomicU64>>,
    /// Too high if failures and successes alternate and only some were seen, but 0 once all were.
    count: AtomicU64,
    /// The sequence after the last failure, and after the last that was seen.
    failed_end: AtomicU64,
    seen_end: AtomicU64,
}

impl UnseenFailures {
    /// Begins to count, as a part of `total`.
    pub fn count_in(&self, total: &Arc<AtomicU64>) {
        self.total.get_or_init(|| Arc::clone(total));
    }

    /// Records that the `count` sequences before `end` have failed. Must precede their receipts.
    pub fn add(&self, count: u64, end: u64) {
        if let Some(total) = self.total.get() {
            self.failed_end.fetch_max(end, Ordering::SeqCst);
            total.fetch_add(count, Ordering::SeqCst);
            self.count.fetch_add(count, Ordering::SeqCst);
            // The application may have learnt of them in advance.
            self.see(0);
        }
    }

    /// Takes back the failure of one sequence, and says nothing about the earlier ones. Must be called at
    /// most once for it.
    pub fn excuse(&self, sequence: u64) {
        let lower = |count: u64| count.checked_sub(1);
        if let Some(total) = self.total.get()
            && sequence >= self.seen_end.load(Ordering::SeqCst)
            && (self
                .count
                .try_update(Ordering::SeqCst, Ordering::SeqCst, lower))
            .is_ok()
        {
            total.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Records that the application has learnt of the failures among the sequences below `end`.
    pub fn see(&self, end: u64) {
        let Some(total) = self.total.get() else {
            return;
        };
        let end = end.max(self.seen_end.fetch_max(end, Ordering::SeqCst));
        let mut seen = 0;
        // If the shard adds failures meanwhile, the count has changed, and their end is read again.
        let lower = |count: u64| {
            let later = self.failed_end.load(Ordering::SeqCst).saturating_sub(end);
            seen = count.saturating_sub(later);
            (seen > 0).then_some(later)
        };
        if (self
            .count
            .try_update(Ordering::SeqCst, Ordering::SeqCst, lower))
        .is_ok()
        {
            total.fetch_sub(seen, Ordering::SeqCst);
        }
    }
}
