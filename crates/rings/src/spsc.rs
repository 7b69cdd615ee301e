//! A single-producer, single-consumer ring that moves values.

use std::fmt;
use std::mem::MaybeUninit;

use crate::positions::{Positions, Reader, Slots, Writer, sides};
use crate::sync::{Arc, AtomicUsize, CachePadded, Full, Ordering, UnsafeCell};

/// Pops between two publications of head inside [`Receiver::pop_chunk`]: a slow closure must not
/// keep the producer from the slots already freed.
const RELEASE_EVERY: usize = 16;

/// Creates a ring that takes exactly `capacity` values, and its two ends.
///
/// The ends are `Send` only if `T` is:
///
/// ```compile_fail,E0277
/// let (sender, _receiver) = pelton_rings::spsc::<std::rc::Rc<u8>>(2);
/// std::thread::scope(|scope| { scope.spawn(move || drop(sender)); });
/// ```
///
/// # Panics
///
/// If `capacity` is not a power of two from 1 to 2^30.
pub fn spsc<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    growing_spsc(capacity, capacity)
}

/// Like [`spsc`], but allocates only `initial` slots, and more when values do not fit them.
///
/// # Panics
///
/// If either is not a power of two from 1 to 2^30.
pub fn growing_spsc<T>(initial: usize, capacity: usize) -> (Sender<T>, Receiver<T>) {
    starting_at(initial, capacity, 0)
}

pub(crate) fn starting_at<T>(
    initial: usize,
    capacity: usize,
    start: usize,
) -> (Sender<T>, Receiver<T>) {
    let (writer, reader) = sides(initial, capacity, start);
    (Sender { writer }, Receiver { reader })
}

/// Slots from the later of head and `start` up to `tail` hold a value; all others are uninitialised.
struct Ring<T> {
    slots: Box<[UnsafeCell<MaybeUninit<T>>]>,
    start: usize,
    tail: CachePadded<AtomicUsize>,
    positions: Arc<Positions<Ring<T>>>,
}

impl<T> Slots for Ring<T> {
    fn new(len: usize, start: usize, positions: &Arc<Positions<Self>>) -> Ring<T> {
        let slot = |_| UnsafeCell::new(MaybeUninit::uninit());
        Ring {
            slots: (0..len).map(slot).collect(),
            start,
            tail: CachePadded::new(AtomicUsize::new(start)),
            positions: Arc::clone(positions),
        }
    }
}

// SAFETY: values move from the thread of the `Sender` to that of the `Receiver`, which T: Send
// allows. A slot is touched by the side that owns it by position only, and never by reference from
// both: no T: Sync is needed.
unsafe impl<T: Send> Send for Ring<T> {}
// SAFETY: as above; all else in it is atomic.
unsafe impl<T: Send> Sync for Ring<T> {}

impl<T> Ring<T> {
    #[inline(always)]
    fn slot(&self, position: usize) -> &UnsafeCell<MaybeUninit<T>> {
        let index = position & self.slots.len().wrapping_sub(1);
        // SAFETY: the length is a power of two, so the mask keeps the index below it.
        unsafe { self.slots.get_unchecked(index) }
    }

    #[inline(always)]
    fn publish(&self, tail: usize) {
        // Release: the slots are written before the tail publishes them.
        self.tail.store(tail, Ordering::Release);
    }

    #[inline(always)]
    fn tail(&self) -> usize {
        // Acquire: makes the published values visible.
        self.tail.load(Ordering::Acquire)
    }

    #[inline(always)]
    fn poll(&self, position: usize) -> Option<usize> {
        Some(self.tail()).filter(|&tail| tail != position)
    }
}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        let tail = self.tail();
        // Head is past the tail if the receiver has left before the sender.
        let unread = tail
            .wrapping_sub(self.positions.head())
            .cast_signed()
            .max(0);
        for back in (1..=tail.wrapping_sub(self.start).min(unread.cast_unsigned())).rev() {
            self.slot(tail.wrapping_sub(back)).with_mut(|slot| {
                // SAFETY: both ends have left, so the slot is ours alone.
                let slot = unsafe { &mut *slot };
                // SAFETY: from head up to tail every slot was written and not read.
                unsafe { slot.assume_init_drop() };
            });
        }
    }
}

/// The pushing end. Dropping it closes the ring; what was pushed can still be popped.
pub struct Sender<T> {
    writer: Writer<Ring<T>>,
}

impl<T> Sender<T> {
    /// Pushes and publishes `value`.
    ///
    /// # Errors
    ///
    /// [`Full`] with the value if `capacity` values are waiting. A ring whose receiver was dropped
    /// fills up too: check [`is_closed`](Sender::is_closed).
    #[inline]
    pub fn push(&mut self, value: T) -> Result<(), Full<T>> {
        if !self.writer.make_room(Ring::publish) {
            return Err(Full(value));
        }
        self.write(value, true);
        Ok(())
    }

    /// Pushes from `values` until it ends or the ring is full, then publishes, once unless the ring
    /// grows. Returns the number pushed; the rest stay in the iterator.
    ///
    /// If the iterator panics, the values it yielded are published by the next push or on drop.
    pub fn push_chunk(&mut self, values: &mut impl Iterator<Item = T>) -> usize {
        let room = self.writer.refresh();
        let mut count = 0;
        while count < room && self.writer.make_room(Ring::publish) {
            let (first, wanted) = (
                self.writer.next(),
                self.writer.cached_room().min(room - count),
            );
            for _ in 0..wanted {
                let Some(value) = values.next() else { break };
                self.write(value, false);
            }
            let written = self.writer.next().wrapping_sub(first);
            count += written;
            if written < wanted {
                break;
            }
        }
        self.publish();
        count
    }

    /// Returns the number of free slots. Reads the receiver's cache line, so call it once per
    /// batch.
    pub fn free(&mut self) -> usize {
        self.writer.refresh()
    }

    /// Returns the number of values the ring can hold.
    pub fn capacity(&self) -> usize {
        self.writer.capacity()
    }

    /// Returns whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        self.writer.positions().is_closed()
    }

    /// Returns the number of slots in the newest buffer.
    pub fn allocated(&self) -> usize {
        self.writer.slots().slots.len()
    }

    #[inline(always)]
    fn publish(&self) {
        self.writer.slots().publish(self.writer.next());
    }

    #[inline(always)]
    fn write(&mut self, value: T, publishes: bool) {
        // Read first, because the compiler would load them again after each store.
        let position = self.writer.next();
        self.writer.advance();
        let ring = self.writer.slots();
        ring.slot(position).with_mut(|slot| {
            // SAFETY: the slot is empty and ours: `make_room` has found it free, and a Sender cannot
            // be cloned.
            unsafe { slot.write(MaybeUninit::new(value)) };
        });
        if publishes {
            ring.publish(position.wrapping_add(1));
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        // Publish a chunk that a panic interrupted.
        self.publish();
        self.writer.positions().close();
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("capacity", &self.capacity())
            .finish_non_exhaustive()
    }
}

/// The popping end. Dropping it closes the ring; values left are dropped with the sender at the latest.
pub struct Receiver<T> {
    reader: Reader<Ring<T>>,
}

impl<T> Receiver<T> {
    /// Pops the oldest value, or `None` if nothing is published.
    ///
    /// The slot is free for the sender at once, not after a batch: a delivery ring is only as big
    /// as its window, and the permit for the next entry may be granted right after this pop. The
    /// store goes to a line that the sender reads only when it believes the ring is full.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        if !self.reader.has_value(Ring::poll) {
            return None;
        }
        let value = self.read();
        self.reader.release();
        Some(value)
    }

    /// Hands up to `max` values to `f`, oldest first; returns how many.
    ///
    /// If `f` panics, the value it was given is gone and all others are still in the ring.
    pub fn pop_chunk(&mut self, max: usize, mut f: impl FnMut(T)) -> usize {
        let mut count = 0;
        while count < max && self.reader.has_value(Ring::poll) {
            let visit = self.reader.known().min(max - count).min(RELEASE_EVERY);
            for _ in 0..visit {
                let value = self.read();
                f(value);
            }
            self.reader.release();
            count += visit;
        }
        count
    }

    /// Returns the oldest value, left in place.
    pub fn peek(&mut self) -> Option<&T> {
        if !self.reader.has_value(Ring::poll) {
            return None;
        }
        Some(self.reader.slots().slot(self.reader.next()).with(|slot| {
            // SAFETY: published and not popped, so the sender leaves it alone until we pop, which
            // the borrow of `self` prevents.
            let slot = unsafe { &*slot };
            // SAFETY: a published slot was written.
            unsafe { slot.assume_init_ref() }
        }))
    }

    /// Returns whether nothing is published (an Acquire load: suitable for the recheck before
    /// sleeping).
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of values published and not popped.
    #[inline]
    pub fn len(&self) -> usize {
        self.reader
            .newest()
            .0
            .tail()
            .wrapping_sub(self.reader.next())
    }

    /// Returns the number of values the ring can hold.
    pub fn capacity(&self) -> usize {
        self.reader.capacity()
    }

    /// Returns whether the sender was dropped. Published values can still be popped: the ring is
    /// finished only if this was true **before** a pop that found nothing.
    pub fn is_closed(&self) -> bool {
        self.reader.positions().is_closed()
    }

    #[inline(always)]
    fn read(&mut self) -> T {
        let value = self.reader.slots().slot(self.reader.next()).with(|slot| {
            // SAFETY: next < tail and tail was read with Acquire, so the slot is written and ours;
            // `advance` below sees to it that it is read once.
            let slot = unsafe { slot.read() };
            // SAFETY: a published slot was written.
            unsafe { slot.assume_init() }
        });
        self.reader.advance();
        value
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        // Release the slots of a chunk that a panic interrupted.
        self.reader.release();
        self.reader.positions().close();
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver")
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
