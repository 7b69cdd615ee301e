//! The pages that hold a producer's receipts.
//!
//! A receipt is one atomic word, which the shard completes and any thread reads without a lock. The word counts
//! only if it has the page's generation, and is pending otherwise, so a page is reused without clearing it. Whatever
//! does not fit the word, such as a far position, is written before the word is released.
//!
//! A waiter registers its waker and then reads the word again, while the shard completes the word and then looks for
//! wakers. Each has a fence between its two steps, so at least one sees the other. The only change that a reader makes
//! to a word is to [excuse](ReceiptPage::excuse) it. That can race with a refusal, so both update the word atomically,
//! and the later one reports the excuse.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use pelton_broker::storage::Position;
use pelton_broker::{Outcome, Refusal};
use pelton_rings::OnceBox;

use crate::port::UserWaker;
use crate::port::{ProducerSignal, ProducerState};

/// The number of receipts in a [`ReceiptPage`]. Every producer that has sent a message keeps a page,
/// so a larger one costs memory for each idle producer.
pub const RECEIPTS_PER_PAGE: usize = 128;

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiptState {
    /// Not known yet.
    Pending,
    /// Stored with the topic's durability. The position is [`Position::NOWHERE`] for a duplicate sequence
    /// or a non-persistent topic.
    Stored(Position),
    /// Definitely not stored.
    Refused(Refusal),
    /// The log failed or the engine stopped. The entry may or may not survive a restart.
    Unknown,
}

/// The receipts of consecutive entries, written by the shard and read directly by the producer.
///
/// Each slot is tagged with the page's generation, so a reset writes no slot, and unread cache
/// lines stay on the shard's core.
#[derive(Debug)]
#[repr(C, align(128))]
pub struct ReceiptPage {
    /// From the lowest bit: the entry, its ledger's distance from `ledger`, the outcome code and the
    /// generation.
    slots: [AtomicU64; RECEIPTS_PER_PAGE],
    /// The generation, in its bits of a slot.
    generation: u64,
    /// The ledger of the first stored entry of this generation, or 0.
    ledger: AtomicU64,
    /// The ledgers and entries that do not fit a slot, as after a move to another shard.
    far: OnceLock<Box<FarPositions>>,
    /// The sequence of the first receipt.
    pub first_sequence: u64,
    /// Whether any outcome of this generation is not `Stored`.
    failed: AtomicBool,
    waiting: AtomicBool,
    /// Saves `wakers` as long as only one receipt at a time is awaited.
    lone_waker: UserWaker,
    /// The index of that receipt, [`VACANT`] or [`CHANGING`].
    lone_index: AtomicUsize,
    /// A [`OnceBox`], because the threads that wait for receipts of one page must not wait for each other.
    wakers: OnceBox<Wakers>,
    /// The producer that owns this page.
    pub producer: Arc<ProducerSignal>,
}

#[derive(Debug)]
struct Wakers {
    slots: [UserWaker; RECEIPTS_PER_PAGE],
    /// The slots that were registered. Looking into one costs two atomic operations.
    used: [AtomicBool; RECEIPTS_PER_PAGE],
    /// Counts their memory.
    producer: Arc<ProducerSignal>,
}

impl Drop for Wakers {
    fn drop(&mut self) {
        (self.producer.receipt_bytes).fetch_sub(size_of::<Wakers>(), Ordering::Relaxed);
    }
}

impl Wakers {
    fn new(producer: &Arc<ProducerSignal>) -> Wakers {
        (producer.receipt_bytes).fetch_add(size_of::<Wakers>(), Ordering::Relaxed);
        Wakers {
            slots: std::array::from_fn(|_| UserWaker::default()),
            used: std::array::from_fn(|_| AtomicBool::new(false)),
            producer: Arc::clone(producer),
        }
    }

    fn used(&self, indices: Range<usize>) -> impl Iterator<Item = &UserWaker> {
        let used = indices.filter(|&index| self.used[index].load(Ordering::Relaxed));
        used.map(|index| &self.slots[index])
    }
}

type FarPositions = [[AtomicU64; 2]; RECEIPTS_PER_PAGE];

/// Neither fits a `u8`, which tells them from the index of a receipt.
const VACANT: usize = u8::MAX as usize + 1;
const CHANGING: usize = VACANT + 1;

const LEDGER_SHIFT: u32 = 32;
const CODE_SHIFT: u32 = 52;
const GENERATION_SHIFT: u32 = 58;
const DISTANCE_LIMIT: u64 = 1 << (CODE_SHIFT - LEDGER_SHIFT);
/// Leaves room for a whole page of consecutive entries.
const ENTRY_LIMIT: u64 = 1 << (LEDGER_SHIFT - 1);

/// A bit of a slot that is pending or refused, and so has no entry. See [`ReceiptPage::excuse`].
const EXCUSED: u64 = 1;

const PENDING: u64 = 0;
const STORED: u64 = 1;
const STORED_FAR: u64 = 2;
const STORED_NOWHERE: u64 = 3;
const UNKNOWN: u64 = 4;
const DUPLICATE_NOWHERE: u64 = 5;
const DUPLICATE_FAR: u64 = 6;
const REFUSED: u64 = 7;
const REFUSED_LAST: u64 = REFUSED + REFUSALS.len() as u64 - 1;
const REFUSALS: [Refusal; 16] = [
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
    Refusal::IdMemoryFull,
    Refusal::IdUnsupported,
    Refusal::ViewFull,
    Refusal::Unclaimed,
    Refusal::UnreadLetters,
];

impl ReceiptPage {
    /// Creates a page of pending receipts.
    #[must_use]
    pub fn new(producer: Arc<ProducerSignal>) -> ReceiptPage {
        producer
            .receipt_bytes
            .fetch_add(size_of::<ReceiptPage>(), Ordering::Relaxed);
        ReceiptPage {
            slots: std::array::from_fn(|_| AtomicU64::new(0)),
            generation: 0,
            ledger: AtomicU64::new(0),
            far: OnceLock::new(),
            first_sequence: 0,
            failed: AtomicBool::new(false),
            waiting: AtomicBool::new(false),
            lone_waker: UserWaker::default(),
            lone_index: AtomicUsize::new(VACANT),
            wakers: OnceBox::default(),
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

    /// Returns whether none of the first `count` receipts is pending.
    #[must_use]
    pub fn is_complete(&self, count: usize) -> bool {
        let has_outcome = |slot: &AtomicU64| {
            let code = (slot.load(Ordering::Acquire) ^ self.generation) >> CODE_SHIFT;
            (STORED..=REFUSED_LAST).contains(&code)
        };
        // Newest first, because it is the most likely to be pending.
        self.slots[..count].iter().rev().all(has_outcome)
            || self.producer.state() == ProducerState::Closed
    }

    /// Returns whether the receipt at `index` is that of an entry which was stored before.
    #[must_use]
    pub fn is_duplicate(&self, index: u8) -> bool {
        let word = self.slots[usize::from(index)].load(Ordering::Acquire);
        matches!(
            (word ^ self.generation) >> CODE_SHIFT,
            DUPLICATE_NOWHERE | DUPLICATE_FAR
        )
    }

    /// Like [`ReceiptPage::get`], but registers `waker` if the receipt is pending, replacing any
    /// previous waker for that index.
    #[must_use]
    pub fn poll(&self, index: u8, waker: &Waker) -> ReceiptState {
        match self.get(index) {
            ReceiptState::Pending => {}
            state => return state,
        }
        if !self.register_lone(index, waker) {
            let wakers = self.wakers.get_or_init(|| Wakers::new(&self.producer));
            wakers.slots[usize::from(index)].register(waker);
            wakers.used[usize::from(index)].store(true, Ordering::Relaxed);
        }
        self.waiting.store(true, Ordering::Release);
        // Pairs with the shard's fence before `wake`.
        fence(Ordering::SeqCst);
        self.get(index)
    }

    /// Registers the lone waker, unless another pending receipt has it.
    fn register_lone(&self, index: u8, waker: &Waker) -> bool {
        let take = |owner| {
            let is_free = match u8::try_from(owner) {
                Ok(owner) => owner == index || self.read(owner) != ReceiptState::Pending,
                Err(_) => owner == VACANT,
            };
            is_free.then_some(CHANGING)
        };
        let Ok(owner) = self
            .lone_index
            .try_update(Ordering::Acquire, Ordering::Relaxed, take)
        else {
            return false;
        };
        if owner != usize::from(index) {
            // The shard wakes some time after it completes, and would no longer find this one.
            self.lone_waker.wake();
        }
        self.lone_waker.register(waker);
        self.lone_index.store(index.into(), Ordering::Release);
        true
    }

    /// Returns `true` if no receipt has failed and the producer is not closed.
    #[must_use]
    pub fn no_failure(&self) -> bool {
        !self.failed.load(Ordering::Acquire) && self.producer.state() != ProducerState::Closed
    }

    /// Keeps a refusal of the receipt at `index` from counting as unseen, whether it has come or is yet to.
    pub fn excuse(&self, index: u8) {
        let code = |word: u64| (word ^ self.generation) >> CODE_SHIFT;
        let is_refused = |word| (REFUSED..=REFUSED_LAST).contains(&code(word));
        let mark = |word: u64| match code(word) {
            STORED..REFUSED => None,
            _ if is_refused(word) => (word & EXCUSED == 0).then_some(word | EXCUSED),
            _ => Some(self.tag(PENDING) | EXCUSED),
        };
        let slot = &self.slots[usize::from(index)];
        if (slot.try_update(Ordering::AcqRel, Ordering::Acquire, mark)).is_ok_and(is_refused) {
            (self.producer.unseen).excuse(self.first_sequence + u64::from(index));
        }
    }

    /// Makes all receipts pending again.
    pub fn reset(&mut self) {
        // A slot of an older generation reads as pending. Wrapping after 64 generations is
        // harmless, because each generation overwrites every slot.
        self.generation = self.generation.wrapping_add(1 << GENERATION_SHIFT);
        *self.ledger.get_mut() = 0;
        if std::mem::replace(self.lone_index.get_mut(), VACANT) != VACANT {
            self.lone_waker.clear();
        }
        *self.failed.get_mut() = false;
        if std::mem::take(self.waiting.get_mut())
            && let Some(wakers) = self.wakers.get()
        {
            wakers.used(0..RECEIPTS_PER_PAGE).for_each(UserWaker::clear);
            (wakers.used.iter()).for_each(|it| it.store(false, Ordering::Relaxed));
        }
    }

    /// Completes `count` receipts starting at `first`. Stored entries get consecutive positions.
    #[inline(always)]
    pub(crate) fn complete(&self, first: usize, count: usize, outcome: Outcome) {
        let slots = &self.slots[first..][..count];
        let Outcome::Stored(Position { ledger, entry }) = outcome else {
            return self.complete_unstored(first..first + count, outcome);
        };
        let mut base = self.ledger.load(Ordering::Relaxed);
        if base == 0 {
            base = ledger.max(1);
            self.ledger.store(base, Ordering::Relaxed);
        }
        let distance = ledger.wrapping_sub(base);
        if distance >= DISTANCE_LIMIT || entry >= ENTRY_LIMIT {
            return self.complete_far(first..first + count, Position { ledger, entry }, STORED_FAR);
        }
        let mut word = self.tag(STORED) | distance << LEDGER_SHIFT | entry;
        for slot in slots {
            slot.store(word, Ordering::Release);
            word = word.wrapping_add(1);
        }
    }

    #[inline(always)]
    fn tag(&self, code: u64) -> u64 {
        self.generation | code << CODE_SHIFT
    }

    #[cold]
    fn complete_far(&self, indices: Range<usize>, first: Position, code: u64) {
        let far = self
            .far
            .get_or_init(|| Box::new(std::array::from_fn(|_| Default::default())));
        for (index, nth) in indices.zip(0..) {
            far[index][0].store(first.ledger, Ordering::Relaxed);
            far[index][1].store(first.entry.wrapping_add(nth), Ordering::Relaxed);
            self.slots[index].store(self.tag(code), Ordering::Release);
        }
    }

    #[inline(never)]
    fn complete_unstored(&self, indices: Range<usize>, outcome: Outcome) {
        self.failed.store(true, Ordering::Release);
        let code = match outcome {
            Outcome::Stored(_) | Outcome::Unstored => STORED_NOWHERE,
            Outcome::Duplicate => DUPLICATE_NOWHERE,
            Outcome::DuplicateOf(original) => {
                return indices
                    .for_each(|it| self.complete_far(it..it + 1, original, DUPLICATE_FAR));
            }
            Outcome::Unknown => UNKNOWN,
            Outcome::Refused(refusal) => return self.refuse(indices, refusal),
        };
        for slot in &self.slots[indices] {
            slot.store(self.tag(code), Ordering::Release);
        }
    }

    fn refuse(&self, indices: Range<usize>, refusal: Refusal) {
        let (unseen, first) = (&self.producer.unseen, self.first_sequence);
        unseen.add(indices.len() as u64, first + indices.end as u64);
        let code = REFUSALS.iter().position(|&known| known == refusal);
        let refused = self.tag(REFUSED + code.unwrap_or(0) as u64);
        let excused = self.tag(PENDING) | EXCUSED;
        let keep_mark = |word| Some(refused | if word == excused { EXCUSED } else { 0 });
        for index in indices {
            let slot = &self.slots[index];
            if slot.try_update(Ordering::AcqRel, Ordering::Acquire, keep_mark) == Ok(excused) {
                unseen.excuse(first + index as u64);
            }
        }
    }

    fn read(&self, index: u8) -> ReceiptState {
        let word = self.slots[usize::from(index)].load(Ordering::Acquire);
        // The XOR leaves a valid code only if the generation matches.
        match (word ^ self.generation) >> CODE_SHIFT {
            STORED => ReceiptState::Stored(Position {
                ledger: self
                    .ledger
                    .load(Ordering::Relaxed)
                    .wrapping_add((word >> LEDGER_SHIFT) % DISTANCE_LIMIT),
                entry: word % (1 << LEDGER_SHIFT),
            }),
            STORED_FAR | DUPLICATE_FAR => {
                let far = &self.far.get().expect("it was set before the slot")[usize::from(index)];
                let [ledger, entry] = far.each_ref().map(|it| it.load(Ordering::Relaxed));
                ReceiptState::Stored(Position { ledger, entry })
            }
            STORED_NOWHERE | DUPLICATE_NOWHERE => ReceiptState::Stored(Position::NOWHERE),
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
        if (first..first + count).contains(&self.lone_index.load(Ordering::Acquire)) {
            self.lone_waker.wake();
        }
        if let Some(wakers) = self.wakers.get() {
            wakers.used(first..first + count).for_each(UserWaker::wake);
        }
    }
}

impl Drop for ReceiptPage {
    fn drop(&mut self) {
        (self.producer.receipt_bytes).fetch_sub(size_of::<ReceiptPage>(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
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
            126,
            2,
            Outcome::Stored(Position {
                ledger: 7,
                entry: 10,
            }),
        );
        assert_eq!(page.get(125), ReceiptState::Pending);
        assert_eq!(
            page.get(126),
            ReceiptState::Stored(Position {
                ledger: 7,
                entry: 10
            })
        );
        assert_eq!(
            page.get(127),
            ReceiptState::Stored(Position {
                ledger: 7,
                entry: 11
            })
        );
    }

    #[test]
    fn positions_round_trip_however_far_apart_they_are() {
        let mut page = page();
        for base in (1 << 50..).take(100) {
            let ledgers = [
                base,
                base + DISTANCE_LIMIT - 1,
                base + DISTANCE_LIMIT,
                base - 1,
            ];
            let entries = [0, ENTRY_LIMIT - 1, ENTRY_LIMIT, 1 << 40];
            let at = |index: usize| Position {
                ledger: ledgers[index / 32],
                entry: entries[index / 8 % 4] + index as u64 % 8,
            };
            for first in (0..RECEIPTS_PER_PAGE).step_by(8) {
                assert_eq!(page.get(first as u8), ReceiptState::Pending);
                page.complete(first, 8, Outcome::Stored(at(first)));
            }
            assert!(
                (0..RECEIPTS_PER_PAGE).all(|it| page.get(it as u8) == ReceiptState::Stored(at(it)))
            );
            page.reset();
        }
    }

    #[test]
    fn waits_in_turn_share_one_waker_and_each_is_woken() {
        let (page, counts) = (page(), [(); 3].map(|()| Arc::new(Count::default())));
        for (index, count) in counts.iter().enumerate() {
            let state = page.poll(index as u8, &Waker::from(Arc::clone(count)));
            assert_eq!(state, ReceiptState::Pending);
            page.complete(index, 1, Outcome::Unknown);
        }
        page.wake(0, 3);
        assert_eq!(counts.map(|it| it.0.load(Ordering::SeqCst)), [1; 3]);
        assert!(page.wakers.get().is_none());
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
        page.complete(0, RECEIPTS_PER_PAGE, Outcome::Unknown);
        assert!(!page.no_failure());
        page.reset();
        assert!(page.no_failure());
        assert!((0..RECEIPTS_PER_PAGE).all(|i| page.get(i as u8) == ReceiptState::Pending));
        page.complete(7, 1, Outcome::Refused(Refusal::Closed));
        assert_eq!(page.get(6), ReceiptState::Pending);
        assert_eq!(page.get(7), ReceiptState::Refused(Refusal::Closed));
    }
}
