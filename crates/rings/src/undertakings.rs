//! Decides who stores the entries above a [`Watermark`]: its owner, or the threads that have appended them.
//!
//! A thread may *undertake* to store its own entries, and the owner then does not hurry. The undertakings are one
//! count, which a thread can raise only if all earlier entries are undertaken or passed. So no entry ever depends on
//! a thread other than its appender and the owner.

use std::ops::Range;

use crate::sync::{AtomicBool, AtomicU64, Ordering, fence};
use crate::watermark::Watermark;

/// The undertakings for the entries of one [`Watermark`], which each call is given.
#[derive(Debug, Default)]
pub struct Undertakings {
    /// Each entry below this is passed or undertaken.
    undertaken: AtomicU64,
    /// The entries below this are left to the owner, whatever has been undertaken.
    withdrawn: AtomicU64,
    needs_notice: AtomicBool,
}

impl Undertakings {
    /// Returns whether each entry below `end` is passed, or has been undertaken.
    #[inline]
    pub fn cover(&self, watermark: &Watermark, end: u64) -> bool {
        self.undertaken.load(Ordering::Acquire) >= end || watermark.end() >= end
    }

    /// Undertakes to store entries that the caller has appended. Returns `false` if an earlier one is left to the
    /// owner.
    #[inline]
    pub fn try_undertake(&self, watermark: &Watermark, entries: Range<u64>) -> bool {
        let is_next = self.cover(watermark, entries.start);
        if is_next {
            self.undertaken.fetch_max(entries.end, Ordering::AcqRel);
        }
        is_next
    }

    /// Leaves the entries below `end` to the owner after all. The caller must notify the owner afterwards.
    pub fn withdraw(&self, end: u64) {
        self.withdrawn.fetch_max(end, Ordering::AcqRel);
    }

    /// Returns whether the owner has to store the entries below `end`.
    pub fn leave_to_owner(&self, watermark: &Watermark, end: u64) -> bool {
        let is_undertaken = self.undertaken.load(Ordering::Acquire) >= end;
        let (withdrawn, passed) = (self.withdrawn.load(Ordering::Acquire), watermark.end());
        passed < end && (!is_undertaken || passed < withdrawn)
    }

    /// Sets whether a thread that advances the watermark has to notify the owner. After `true`, the owner must
    /// read the watermark again. Either it finds an advance there, or that thread finds the request.
    pub fn set_needs_notice(&self, needs_notice: bool) {
        // Those threads write to this cache line, so it is left to them if possible.
        if self.needs_notice.load(Ordering::Relaxed) != needs_notice {
            self.needs_notice.store(needs_notice, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
    }

    /// Passes the entries below `end`, which the caller has stored, and wakes the watermark's waiters. Returns
    /// whether the caller has to notify the owner.
    #[inline]
    #[must_use]
    pub fn complete(&self, watermark: &Watermark, end: u64) -> bool {
        watermark.advance_if_open(end);
        // Its fence pairs with that of `set_needs_notice`.
        watermark.wake();
        self.needs_notice.load(Ordering::Relaxed)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn an_undertaking_never_covers_an_entry_that_its_appender_has_not_undertaken() {
        let (watermark, undertakings) = (Watermark::new(1, 5), Undertakings::default());
        assert!(!undertakings.try_undertake(&watermark, 6..7));
        assert!(
            undertakings.try_undertake(&watermark, 5..6)
                && undertakings.try_undertake(&watermark, 6..8)
        );
        let left = [5, 8, 9].map(|end| undertakings.leave_to_owner(&watermark, end));
        assert_eq!(left, [false, false, true]);
        assert!(!undertakings.try_undertake(&watermark, 9..10));
        watermark.advance(9);
        assert!(undertakings.try_undertake(&watermark, 9..10));
    }

    #[test]
    fn a_withdrawal_lasts_until_its_entries_are_passed() {
        let (watermark, undertakings) = (Watermark::new(1, 0), Undertakings::default());
        assert!(undertakings.try_undertake(&watermark, 0..3));
        undertakings.withdraw(2);
        assert!(undertakings.leave_to_owner(&watermark, 3));
        watermark.advance(2);
        assert!(!undertakings.leave_to_owner(&watermark, 3));
    }
}
