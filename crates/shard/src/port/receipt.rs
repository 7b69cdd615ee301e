//! The pages that hold a producer's receipts.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use pelton_broker::storage::Position;
use pelton_broker::{Outcome, Refusal};

use super::user_code::UserWaker;
use super::{ProducerSignal, ProducerState};

/// The number of receipts in a [`ReceiptPage`].
pub const RECEIPTS_PER_PAGE: usize = 256;

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiptState {
    /// Not known yet.
    Pending,
    /// Stored with the topic's durability. The position is [`Position::NOWHERE`] for a duplicate or
    /// a non-persistent topic.
    Stored(Position),
    /// Definitely not stored.
    Refused(Refusal),
    /// The log failed or the engine stopped. The entry may or may not survive a restart.
    Unknown,
}

/// The receipts of 256 consecutive entries, written by the shard and read directly by the producer.
///
/// Each slot is tagged with the page's generation, so a reset writes no slot, and unread cache
/// lines stay on the shard's core.
#[derive(Debug)]
#[repr(align(128))]
pub struct ReceiptPage {
    slots: [ReceiptSlot; RECEIPTS_PER_PAGE],
    /// The generation, in the bits above the outcome code.
    generation: u32,
    /// The sequence of the first receipt.
    pub first_sequence: u64,
    /// Whether any outcome of this generation is not `Stored`.
    failed: AtomicBool,
    waiting: AtomicBool,
    wakers: OnceLock<Box<Wakers>>,
    /// The producer that owns this page.
    pub producer: Arc<ProducerSignal>,
}

#[derive(Debug)]
struct Wakers {
    slots: [UserWaker; RECEIPTS_PER_PAGE],
    /// The slots that were registered. Looking into one costs two atomic operations.
    used: [AtomicBool; RECEIPTS_PER_PAGE],
}

impl Wakers {
    fn used(&self, indices: Range<usize>) -> impl Iterator<Item = &UserWaker> {
        let used = indices.filter(|&index| self.used[index].load(Ordering::Relaxed));
        used.map(|index| &self.slots[index])
    }
}

#[derive(Debug, Default)]
struct ReceiptSlot {
    state: AtomicU32,
    ledger: AtomicU64,
    entry: AtomicU64,
}

impl ReceiptSlot {
    #[inline(always)]
    fn set(&self, position: Position, state: u32) {
        self.ledger.store(position.ledger, Ordering::Relaxed);
        self.entry.store(position.entry, Ordering::Relaxed);
        self.state.store(state, Ordering::Release);
    }
}

/// The width of the outcome code in a slot's state.
const CODE_BITS: u32 = 8;

const STORED: u32 = 1;
const UNKNOWN: u32 = 2;
const REFUSED: u32 = 3;
const REFUSED_LAST: u32 = REFUSED + REFUSALS.len() as u32 - 1;
const REFUSALS: [Refusal; 11] = [
    Refusal::DiskFull,
    Refusal::NoSegment,
    Refusal::Poisoned,
    Refusal::Invalid,
    Refusal::Malformed,
    Refusal::Closed,
    Refusal::Terminated,
    Refusal::Fenced,
    Refusal::DelayTooLong,
    Refusal::BacklogQuota,
    Refusal::PartlyDuplicate,
];

impl ReceiptPage {
    /// Creates a page of pending receipts.
    #[must_use]
    pub fn new(producer: Arc<ProducerSignal>) -> ReceiptPage {
        ReceiptPage {
            slots: std::array::from_fn(|_| ReceiptSlot::default()),
            generation: 0,
            first_sequence: 0,
            failed: AtomicBool::new(false),
            waiting: AtomicBool::new(false),
            wakers: OnceLock::new(),
            producer,
        }
    }

    /// Returns an empty page for the sequences from `first` on, reusing `spare` if it is not
    /// shared. The shard releases a page once all of its receipts are complete.
    #[must_use]
    pub fn recycle(
        spare: Option<Arc<ReceiptPage>>,
        producer: &Arc<ProducerSignal>,
        first: u64,
    ) -> Arc<ReceiptPage> {
        if let Some(mut spare) = spare
            && let Some(page) = Arc::get_mut(&mut spare)
        {
            page.reset();
            page.first_sequence = first;
            return spare;
        }
        let mut page = ReceiptPage::new(Arc::clone(producer));
        page.first_sequence = first;
        Arc::new(page)
    }

    /// Returns the receipt at `index`. A completed receipt never changes, except for
    /// [`ReceiptState::Unknown`] just after the engine has stopped.
    #[must_use]
    pub fn get(&self, index: u8) -> ReceiptState {
        match self.read(index) {
            // After `Closed`, the shard completes only the entries left in the ring, which it
            // refuses.
            ReceiptState::Pending if self.producer.state() == ProducerState::Closed => {
                match self.read(index) {
                    ReceiptState::Pending => ReceiptState::Unknown,
                    state => state,
                }
            }
            state => state,
        }
    }

    /// Like [`ReceiptPage::get`], but registers `waker` if the receipt is pending, replacing any
    /// previous waker for that index.
    #[must_use]
    pub fn poll(&self, index: u8, waker: &Waker) -> ReceiptState {
        match self.get(index) {
            ReceiptState::Pending => {}
            state => return state,
        }
        let wakers = self.wakers.get_or_init(|| {
            Box::new(Wakers {
                slots: std::array::from_fn(|_| UserWaker::default()),
                used: std::array::from_fn(|_| AtomicBool::new(false)),
            })
        });
        wakers.slots[usize::from(index)].register(waker);
        wakers.used[usize::from(index)].store(true, Ordering::Relaxed);
        self.waiting.store(true, Ordering::Release);
        // Pairs with the shard's fence before `wake`.
        fence(Ordering::SeqCst);
        self.get(index)
    }

    /// Returns `true` if no receipt has failed and the producer is not closed.
    #[must_use]
    pub fn no_failure(&self) -> bool {
        !self.failed.load(Ordering::Acquire) && self.producer.state() != ProducerState::Closed
    }

    /// Makes all receipts pending again.
    pub fn reset(&mut self) {
        // A slot of an older generation reads as pending. Wrapping after 2^24 generations is
        // harmless, because each generation overwrites every slot.
        self.generation = self.generation.wrapping_add(1 << CODE_BITS);
        *self.failed.get_mut() = false;
        if std::mem::take(self.waiting.get_mut())
            && let Some(wakers) = self.wakers.get_mut()
        {
            wakers.used(0..RECEIPTS_PER_PAGE).for_each(UserWaker::clear);
            wakers.used.fill_with(AtomicBool::default);
        }
    }

    /// Completes `count` receipts starting at `first`. Stored entries get consecutive positions.
    #[inline(always)]
    pub(crate) fn complete(&self, first: usize, count: usize, outcome: Outcome) {
        let slots = &self.slots[first..][..count];
        let Outcome::Stored(Position { ledger, mut entry }) = outcome else {
            return self.complete_unstored(slots, outcome);
        };
        for slot in slots {
            slot.set(Position { ledger, entry }, self.generation | STORED);
            entry = entry.wrapping_add(1);
        }
    }

    #[inline(never)]
    fn complete_unstored(&self, slots: &[ReceiptSlot], outcome: Outcome) {
        self.failed.store(true, Ordering::Release);
        let code = match outcome {
            Outcome::Stored(_) | Outcome::Unstored | Outcome::Duplicate => STORED,
            Outcome::Unknown => UNKNOWN,
            Outcome::Refused(refusal) => {
                let code = REFUSALS.iter().position(|&known| known == refusal);
                REFUSED + u32::try_from(code.unwrap_or(0)).unwrap_or(0)
            }
        };
        for slot in slots {
            slot.set(Position::NOWHERE, self.generation | code);
        }
    }

    fn read(&self, index: u8) -> ReceiptState {
        let slot = &self.slots[usize::from(index)];
        // The XOR leaves a valid code only if the generation matches.
        match slot.state.load(Ordering::Acquire) ^ self.generation {
            STORED => ReceiptState::Stored(Position {
                ledger: slot.ledger.load(Ordering::Relaxed),
                entry: slot.entry.load(Ordering::Relaxed),
            }),
            UNKNOWN => ReceiptState::Unknown,
            refused @ REFUSED..=REFUSED_LAST => {
                ReceiptState::Refused(REFUSALS[(refused - REFUSED) as usize])
            }
            _ => ReceiptState::Pending,
        }
    }

    /// Returns `true` if a waker may be registered. Must follow a fence, like [`ReceiptPage::wake`].
    #[inline(always)]
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Wakes the waiters of these receipts. Must follow [`ReceiptPage::complete`] and a
    /// `fence(SeqCst)`, which pairs with the one in [`ReceiptPage::poll`].
    pub(crate) fn wake(&self, first: usize, count: usize) {
        if !self.has_waiters() {
            return;
        }
        if let Some(wakers) = self.wakers.get() {
            wakers.used(first..first + count).for_each(UserWaker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn page() -> ReceiptPage {
        ReceiptPage::new(Arc::new(ProducerSignal::new()))
    }

    #[test]
    fn a_run_of_stored_entries_has_consecutive_positions() {
        let page = page();
        page.complete(
            254,
            2,
            Outcome::Stored(Position {
                ledger: 7,
                entry: 10,
            }),
        );
        assert_eq!(page.get(253), ReceiptState::Pending);
        assert_eq!(
            page.get(254),
            ReceiptState::Stored(Position {
                ledger: 7,
                entry: 10
            })
        );
        assert_eq!(
            page.get(255),
            ReceiptState::Stored(Position {
                ledger: 7,
                entry: 11
            })
        );
    }

    #[test]
    fn refusal_codes_round_trip() {
        for (i, refusal) in REFUSALS.into_iter().enumerate() {
            let page = page();
            page.complete(i, 1, Outcome::Refused(refusal));
            assert_eq!(page.get(i as u8), ReceiptState::Refused(refusal));
        }
    }

    #[test]
    fn only_waiters_of_completed_receipts_are_woken() {
        let (page, count, other) = (
            page(),
            Arc::new(Count::default()),
            Arc::new(Count::default()),
        );
        assert_eq!(
            page.poll(3, &Waker::from(Arc::clone(&count))),
            ReceiptState::Pending
        );
        assert_eq!(
            page.poll(9, &Waker::from(Arc::clone(&other))),
            ReceiptState::Pending
        );
        page.complete(0, 5, Outcome::Unknown);
        fence(Ordering::SeqCst);
        page.wake(0, 5);
        assert_eq!(
            (
                count.0.load(Ordering::SeqCst),
                other.0.load(Ordering::SeqCst)
            ),
            (1, 0)
        );
        assert_eq!(page.poll(3, Waker::noop()), ReceiptState::Unknown);
    }

    #[test]
    fn a_pending_receipt_of_a_closed_producer_is_unknown() {
        let page = page();
        page.complete(0, 1, Outcome::Refused(Refusal::Closed));
        page.producer.set(ProducerState::Closed, None);
        assert_eq!(page.get(0), ReceiptState::Refused(Refusal::Closed));
        assert_eq!(page.get(1), ReceiptState::Unknown);
    }

    #[test]
    fn reset_clears_all_receipts() {
        let mut page = page();
        page.complete(0, 256, Outcome::Unknown);
        assert!(!page.no_failure());
        page.reset();
        assert!(page.no_failure());
        assert!((0..=255).all(|i| page.get(i) == ReceiptState::Pending));
        page.complete(7, 1, Outcome::Refused(Refusal::Closed));
        assert_eq!(page.get(6), ReceiptState::Pending);
        assert_eq!(page.get(7), ReceiptState::Refused(Refusal::Closed));
    }
}
