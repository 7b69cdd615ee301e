//! A queue with one writer and any number of readers, from which the writer can withdraw items.
//!
//! The writer publishes *offers*, each of which describes several items. A reader copies the current offer,
//! and takes its items one by one. All takes go through one word, the cursor. So the taken items are
//! always a prefix, and the writer withdraws the rest by exchanging that word.
//!
//! The cursor never repeats a value. A reader's copy may therefore be arbitrarily old: its take succeeds
//! only if the offer is still the current one.
//!
//! A reader takes one item, with a compare-exchange. Taking several at once would be a prefetch,
//! and `fetch_add` would take entries that do not exist yet and could not be cancelled.

use std::fmt;

use crate::sync::{Arc, AtomicU32, AtomicU64, CachePadded, Ordering, UnsafeCell};

const INDEX_BITS: u32 = 10;

/// The most items of one offer.
pub const OFFER_ITEMS_MAX: u32 = 1 << INDEX_BITS;

/// The state of a slot that the writer may fill.
const FREE: u32 = 0;

/// The state of a slot with one reference. Each further one adds 1. Between this and [`FREE`] lies the
/// state in which the last reference drops the offer.
const ONE_REFERENCE: u32 = 2;

/// The place of an item in the queue. Later items have higher places.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(u64);

impl Place {
    /// Returns the place of an item in the offer with this sequence number.
    #[inline(always)]
    #[must_use]
    pub fn new(sequence: u64, index: u32) -> Place {
        Place(sequence << INDEX_BITS | u64::from(index))
    }

    /// Returns the sequence number of the offer.
    #[inline(always)]
    #[must_use]
    pub fn sequence(self) -> u64 {
        self.0 >> INDEX_BITS
    }

    /// Returns the index of the item in its offer.
    #[inline(always)]
    #[must_use]
    pub fn index(self) -> u32 {
        self.0 as u32 % OFFER_ITEMS_MAX
    }
}

/// An offer, or a reader's copy of it.
#[derive(Clone, Debug)]
pub struct Offered<T> {
    /// The description of the items.
    pub value: T,
    sequence: u64,
    items: u32,
}

/// The result of [`OfferReader::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum TakeOutcome {
    /// Another reader has the item, or the writer has withdrawn it.
    Lost,
    /// The item belongs to the caller.
    Won,
    /// Likewise, and the caller must notify the writer, which [watches](OfferWriter::watch) the item.
    Watched,
}

struct Slot<T> {
    /// Counts the writer, until it retires the offer, and the readers that are copying it.
    state: AtomicU32,
    offer: UnsafeCell<Option<Offered<T>>>,
}

// SAFETY: `offer` is written only by a thread that `state` gives sole access, and is read only under a
// reference. Any thread may clone or drop the value.
unsafe impl<T: Send + Sync> Sync for Slot<T> {}

impl<T> Slot<T> {
    fn copy(&self) -> Option<Offered<T>>
    where
        T: Clone,
    {
        let add = |state| (state >= ONE_REFERENCE).then_some(state + 1);
        (self
            .state
            .try_update(Ordering::Acquire, Ordering::Relaxed, add))
        .ok()?;
        // SAFETY: we hold a reference, so nobody writes the offer.
        let copy = self.offer.with(|it| unsafe { (*it).clone() });
        // SAFETY: the reference was taken above.
        unsafe { self.release() };
        copy
    }

    /// Gives up a reference. The last one drops the offer.
    ///
    /// # Safety
    /// The caller must hold a reference.
    unsafe fn release(&self) {
        if self.state.fetch_sub(1, Ordering::AcqRel) == ONE_REFERENCE {
            // SAFETY: no reference is left and none can be taken, and the writer needs `FREE`.
            self.offer.with_mut(|it| unsafe { *it = None });
            self.state.store(FREE, Ordering::Release);
        }
    }
}

struct Shared<T> {
    /// The place of the first untaken item.
    cursor: CachePadded<AtomicU64>,
    /// The sequence number after the last offer.
    end: CachePadded<AtomicU64>,
    watched: AtomicU64,
    slots: Box<[Slot<T>]>,
}

impl<T> Shared<T> {
    fn index_of(&self, sequence: u64) -> usize {
        sequence as usize & (self.slots.len() - 1)
    }
}

/// Creates a queue for at least this many offers.
#[must_use]
pub fn offers<T>(capacity: usize) -> (OfferWriter<T>, OfferReader<T>) {
    let slots = (0..capacity.next_power_of_two()).map(|_| Slot {
        state: AtomicU32::new(FREE),
        offer: UnsafeCell::new(None),
    });
    let shared = Arc::new(Shared {
        cursor: CachePadded::new(AtomicU64::new(0)),
        end: CachePadded::new(AtomicU64::new(0)),
        watched: AtomicU64::new(u64::MAX),
        slots: slots.collect(),
    });
    let writer = OfferWriter {
        holds: vec![false; shared.slots.len()].into(),
        shared: Arc::clone(&shared),
        retired: 0,
        end: 0,
    };
    (writer, OfferReader(shared))
}

/// The writing end of [`offers()`]. It never waits for a reader. Dropping it withdraws all offers.
pub struct OfferWriter<T> {
    shared: Arc<Shared<T>>,
    /// Whether the writer holds a reference to each slot.
    holds: Box<[bool]>,
    /// It holds no offer before this sequence number.
    retired: u64,
    end: u64,
}

impl<T> OfferWriter<T> {
    /// Publishes an offer of 1 to [`OFFER_ITEMS_MAX`] items, and returns its sequence number. Returns
    /// `None` if the queue is full.
    pub fn publish(&mut self, items: u32, value: impl FnOnce() -> T) -> Option<u64> {
        assert!((1..=OFFER_ITEMS_MAX).contains(&items));
        let shared = &*self.shared;
        // A reader that was preempted while it copied an old offer still occupies that slot. Its
        // sequence number is then left out, and readers pass over the gap.
        let is_free = |&it: &u64| {
            shared.slots[shared.index_of(it)]
                .state
                .load(Ordering::Acquire)
                == FREE
        };
        let sequence = (self.end..self.retired + shared.slots.len() as u64).find(is_free)?;
        let (index, value) = (shared.index_of(sequence), value());
        let offer = Offered {
            value,
            sequence,
            items,
        };
        // SAFETY: readers do not touch a free slot, and there is only one writer.
        shared.slots[index]
            .offer
            .with_mut(|it| unsafe { *it = Some(offer) });
        shared.slots[index]
            .state
            .store(ONE_REFERENCE, Ordering::Release);
        (self.holds[index], self.end) = (true, sequence + 1);
        shared.end.store(self.end, Ordering::Release);
        Some(sequence)
    }

    /// Returns the place of the first untaken item.
    #[must_use]
    pub fn cursor(&self) -> Place {
        Place(self.shared.cursor.load(Ordering::Acquire))
    }

    /// Frees the offers that are fully taken, and returns the place of the first untaken item.
    pub fn retire(&mut self) -> Place {
        let cursor = self.cursor();
        self.retire_before(cursor.sequence());
        cursor
    }

    /// Withdraws all untaken items, and returns the place of the first.
    pub fn withdraw(&mut self) -> Place {
        let cursor = self
            .shared
            .cursor
            .swap(Place::new(self.end, 0).0, Ordering::AcqRel);
        self.retire_before(self.end);
        Place(cursor)
    }

    /// Makes the take of one item [`TakeOutcome::Watched`]. Returns `false` if it has been taken already.
    #[must_use]
    pub fn watch(&mut self, place: Place) -> bool {
        self.shared.watched.store(place.0, Ordering::Relaxed);
        // Unlike a load, this is ordered with every take. An earlier one shows in the result, and a later
        // one acquires the store above.
        self.shared.cursor.fetch_add(0, Ordering::AcqRel) <= place.0
    }

    /// Ends the watch, once the writer knows of its take.
    pub fn unwatch(&mut self) {
        self.shared.watched.store(u64::MAX, Ordering::Relaxed);
    }

    fn retire_before(&mut self, end: u64) {
        while self.retired < end {
            let index = self.shared.index_of(self.retired);
            self.retired += 1;
            if std::mem::take(&mut self.holds[index]) {
                // SAFETY: `holds` says that this reference is ours.
                unsafe { self.shared.slots[index].release() };
            }
        }
    }
}

impl<T> Drop for OfferWriter<T> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

/// The reading end of [`offers()`], which any number of threads can share.
pub struct OfferReader<T>(Arc<Shared<T>>);

impl<T: Clone> OfferReader<T> {
    /// Returns whether no item is left to take.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cursor().sequence() >= self.0.end.load(Ordering::Acquire)
    }

    #[inline(always)]
    fn cursor(&self) -> Place {
        Place(self.0.cursor.load(Ordering::Acquire))
    }

    /// Returns the index of the first untaken item, if that belongs to `offer`.
    #[inline(always)]
    #[must_use]
    pub fn next_in(&self, offer: &Offered<T>) -> Option<u32> {
        let cursor = self.cursor();
        (cursor.sequence() == offer.sequence).then_some(cursor.index())
    }

    /// Copies the offer of the first untaken item.
    #[must_use]
    pub fn current(&self) -> Option<Offered<T>> {
        loop {
            let cursor = self.cursor();
            let sequence = cursor.sequence();
            if sequence >= self.0.end.load(Ordering::Acquire) {
                return None;
            }
            match self.0.slots[self.0.index_of(sequence)].copy() {
                Some(offer) if offer.sequence == sequence => return Some(offer),
                // Either the writer has left this number out, or the offer is retired. In that case the
                // cursor has moved on, and this does nothing.
                _ => _ = self.advance(cursor, Place::new(sequence + 1, 0)),
            }
        }
    }

    /// Takes the item that [`OfferReader::next_in`] has returned.
    #[inline(always)]
    pub fn take(&self, offer: &Offered<T>, index: u32) -> TakeOutcome {
        let place = Place::new(offer.sequence, index);
        let next = match index.wrapping_add(1) {
            next if next < offer.items => Place::new(offer.sequence, next),
            _ => Place::new(offer.sequence.wrapping_add(1), 0),
        };
        match self.advance(place, next) {
            false => TakeOutcome::Lost,
            true if self.0.watched.load(Ordering::Relaxed) == place.0 => TakeOutcome::Watched,
            true => TakeOutcome::Won,
        }
    }

    /// Returns the watched item if it is gone and the writer does not know yet. The reader that has taken it
    /// may be preempted, so one that finds no offer should notify the writer too.
    #[must_use]
    pub fn passed_watch(&self) -> Option<Place> {
        let cursor = self.0.cursor.load(Ordering::Acquire);
        let watched = self.0.watched.load(Ordering::Relaxed);
        (watched < cursor).then_some(Place(watched))
    }

    #[inline(always)]
    fn advance(&self, from: Place, to: Place) -> bool {
        (self
            .0
            .cursor
            .compare_exchange(from.0, to.0, Ordering::AcqRel, Ordering::Acquire))
        .is_ok()
    }
}

impl<T> fmt::Debug for OfferWriter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OfferWriter")
            .field(&(self.retired..self.end))
            .finish()
    }
}

impl<T> fmt::Debug for OfferReader<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OfferReader").field(&*self.0.cursor).finish()
    }
}
