//! Work that any thread can request and that one thread does, once for all requests so far.

use crate::sync::{AtomicU64, Ordering};

const REQUESTED: u64 = 1 << 63;

/// Numbers the rounds of that work from 1. Round 0 is always done.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The last round that has begun, and [`REQUESTED`].
    begun: AtomicU64,
    done: AtomicU64,
}

impl Rounds {
    /// Returns the number of a round that will see all that the caller has done so far. The caller must notify
    /// the thread that does the work.
    pub fn request(&self) -> u64 {
        (self.begun.fetch_or(REQUESTED, Ordering::AcqRel) & !REQUESTED) + 1
    }

    /// Returns whether a round is done.
    #[inline]
    pub fn is_done(&self, round: u64) -> bool {
        self.done.load(Ordering::Acquire) >= round
    }

    /// Begins a round if one is requested, and returns its number. Only one thread may call this.
    #[inline]
    pub fn begin(&self) -> Option<u64> {
        let word = self.begun.load(Ordering::Relaxed);
        (word & REQUESTED != 0).then(|| {
            let round = (word & !REQUESTED) + 1;
            // A swap, which unlike a store acquires the requests that came after the load.
            self.begun.swap(round, Ordering::AcqRel);
            round
        })
    }

    /// Ends the rounds up to `round`.
    pub fn finish(&self, round: u64) {
        self.done.store(round, Ordering::Release);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_served_only_by_a_round_that_begins_after_it() {
        let rounds = Rounds::default();
        assert!(rounds.is_done(0) && rounds.begin().is_none());
        assert_eq!((rounds.request(), rounds.request()), (1, 1));
        assert_eq!((rounds.begin(), rounds.begin()), (Some(1), None));
        let later = rounds.request();
        rounds.finish(1);
        assert!(rounds.is_done(1) && !rounds.is_done(later));
        assert_eq!(rounds.begin(), Some(later));
    }
}
