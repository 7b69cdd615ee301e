//! A rising count that one thread publishes, and that any number of others can wait for.

use std::sync::OnceLock;

use crate::sync::{AtomicU64, CachePadded, Ordering, fence};
use crate::waker_set::{WakerSeat, WakerSet};

/// Shares the word of the count, so that one load tells whether an entry can still pass.
const FROZEN: u64 = 1 << 63;

/// The number of a ledger's entries that are as durable as their topic promises.
///
/// Only its owner may advance or freeze it. A waiter [registers](WakerSeat::register) and then checks,
/// and the owner changes it and then [wakes](Watermark::wake), so no wake-up is lost.
#[derive(Debug)]
pub struct Watermark {
    end: CachePadded<AtomicU64>,
    ledger: u64,
    cause: OnceLock<String>,
    waiters: WakerSet,
}

/// Where an entry is relative to a [`Watermark`]. Only `Pending` can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// The watermark has yet to pass it.
    Pending,
    /// It lies below the watermark.
    Passed,
    /// The watermark was frozen before it.
    Never,
}

impl Watermark {
    /// Creates a watermark that has passed the entries below `end`, which must stay below 2^63.
    #[must_use]
    pub fn new(ledger: u64, end: u64) -> Watermark {
        Watermark {
            end: CachePadded::new(AtomicU64::new(end)),
            ledger,
            cause: OnceLock::new(),
            waiters: WakerSet::default(),
        }
    }

    /// Returns the ledger whose entries it counts.
    #[inline(always)]
    #[must_use]
    pub fn ledger(&self) -> u64 {
        self.ledger
    }

    /// Returns the first entry that it has not passed.
    #[inline]
    #[must_use]
    pub fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire) & !FROZEN
    }

    /// Returns whether it has passed an entry, or still may.
    #[inline]
    #[must_use]
    pub fn passage(&self, entry: u64) -> Passage {
        match self.end.load(Ordering::Acquire) {
            word if entry < word & !FROZEN => Passage::Passed,
            FROZEN.. => Passage::Never,
            _ => Passage::Pending,
        }
    }

    /// Returns why it was frozen. That is known once an entry has been found to [never](Passage::Never) pass.
    #[must_use]
    pub fn cause(&self) -> Option<&str> {
        self.cause.get().map(String::as_str)
    }

    /// Passes the entries below `end`, unless it is frozen. [`Watermark::wake`] must follow.
    pub fn advance(&self, end: u64) {
        // A frozen word is above every count.
        if self.end.load(Ordering::Relaxed) < end {
            self.end.store(end, Ordering::Release);
        }
    }

    /// Stops it for good, and wakes all waiters. Only the first `cause` is kept.
    pub fn freeze(&self, cause: &str) {
        self.cause.get_or_init(|| cause.to_owned());
        self.end.fetch_or(FROZEN, Ordering::Release);
        self.wake();
    }

    /// Begins a wait for the next [`Watermark::wake`].
    #[must_use]
    pub fn join(&self) -> WakerSeat {
        self.waiters.join()
    }

    /// Wakes all waiters. It includes a `SeqCst` fence, so others that wait for it can be woken afterwards.
    pub fn wake(&self) {
        fence(Ordering::SeqCst);
        self.waiters.wake_all();
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_never_changes() {
        let watermark = Watermark::new(7, 1);
        let passages = || [0, 1, 2].map(|it| watermark.passage(it));
        assert_eq!(
            passages(),
            [Passage::Passed, Passage::Pending, Passage::Pending]
        );
        watermark.advance(2);
        watermark.advance(1);
        watermark.freeze("first");
        watermark.freeze("second");
        watermark.advance(3);
        assert_eq!(
            passages(),
            [Passage::Passed, Passage::Passed, Passage::Never]
        );
        assert_eq!((watermark.end(), watermark.cause()), (2, Some("first")));
    }
}
