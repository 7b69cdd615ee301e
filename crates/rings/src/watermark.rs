//! A rising count that any number of threads can raise and wait for.

use std::sync::OnceLock;

use crate::sync::{AtomicU64, CachePadded, Ordering, fence};
use crate::waker_set::{WakerSeat, WakerSet};

/// Shares the word of the count, so that one load tells whether an entry can still pass.
const FROZEN: u64 = 1 << 63;
/// Set while only the owner may advance it. Like [`FROZEN`], it puts the word above every count.
const CLOSED: u64 = 1 << 62;
const COUNT: u64 = CLOSED - 1;

/// The number of a ledger's entries that are as durable as their topic promises.
///
/// Its owner advances and freezes it. While it is [open](Watermark::set_open), other threads can
/// [advance](Watermark::advance_if_open) it too. A waiter [registers](WakerSeat::register_for) and then checks,
/// and whoever changes the watermark then [wakes](Watermark::wake), so no wake-up is lost.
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
    /// Creates a closed watermark that has passed the entries below `end`, which must stay below 2^62.
    #[must_use]
    pub fn new(ledger: u64, end: u64) -> Watermark {
        Watermark {
            end: CachePadded::new(AtomicU64::new(end | CLOSED)),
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
        self.end.load(Ordering::Acquire) & COUNT
    }

    /// Returns whether it has passed an entry, or still may.
    #[inline]
    #[must_use]
    pub fn passage(&self, entry: u64) -> Passage {
        match self.end.load(Ordering::Acquire) {
            word if entry < word & COUNT => Passage::Passed,
            FROZEN.. => Passage::Never,
            _ => Passage::Pending,
        }
    }

    /// Returns why it was frozen. That is known once an entry has been found to [never](Passage::Never) pass.
    #[must_use]
    pub fn cause(&self) -> Option<&str> {
        self.cause.get().map(String::as_str)
    }

    /// Passes the entries below `end`, unless it is frozen. Only its owner may call this, and
    /// [`Watermark::wake`] must follow.
    pub fn advance(&self, end: u64) {
        let word = self.end.load(Ordering::Relaxed);
        if word & COUNT < end {
            self.end.fetch_max(end | word & CLOSED, Ordering::AcqRel);
        }
    }

    /// Like [`Watermark::advance`], for any thread. It does nothing unless the watermark is open.
    #[inline]
    pub fn advance_if_open(&self, end: u64) {
        self.end.fetch_max(end, Ordering::AcqRel);
    }

    /// Sets whether other threads may advance it. Once the owner has closed it, [`Watermark::end`] includes all
    /// that they will ever pass.
    pub fn set_open(&self, is_open: bool) {
        match is_open {
            true => self.end.fetch_and(!CLOSED, Ordering::AcqRel),
            false => self.end.fetch_or(CLOSED, Ordering::AcqRel),
        };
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

    /// Wakes the waiters whose entries have an outcome, and those that wait for no entry. It includes a `SeqCst`
    /// fence, so others that wait for it can be woken afterwards.
    #[inline]
    pub fn wake(&self) {
        fence(Ordering::SeqCst);
        // A frozen word is above every count.
        (self.waiters).wake_through(self.end.load(Ordering::Relaxed) & !CLOSED);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::sync::Arc;
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicU64);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_the_waiters_with_an_outcome_are_woken() {
        let watermark = Watermark::new(7, 0);
        let waiters = [0, 1, 2, 3].map(|end| {
            let (seat, wakes) = (watermark.join(), Arc::new(Wakes::default()));
            seat.register_for(&Waker::from(Arc::clone(&wakes)), end);
            (seat, wakes)
        });
        let wakes = || waiters.each_ref().map(|it| it.1.0.load(Ordering::Relaxed));
        watermark.wake();
        assert_eq!(wakes(), [1, 0, 0, 0]);
        watermark.advance(2);
        watermark.wake();
        assert_eq!(wakes(), [1, 1, 1, 0]);
        watermark.freeze("failed");
        assert_eq!(wakes(), [1, 1, 1, 1]);
    }

    #[test]
    fn others_advance_it_only_while_it_is_open() {
        let watermark = Watermark::new(7, 0);
        let advance = |end| {
            watermark.advance_if_open(end);
            watermark.end()
        };
        assert_eq!(advance(1), 0);
        watermark.set_open(true);
        assert_eq!((advance(2), advance(1)), (2, 2));
        watermark.set_open(false);
        watermark.advance(3);
        assert_eq!(advance(4), 3);
        watermark.freeze("failed");
        watermark.set_open(true);
        assert_eq!(advance(5), 3);
    }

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
