//! A single-producer, single-consumer ring whose slots are updated in place, so buffers inside them
//! are reused.
//!
//! The ring has no shared tail. To publish, the sender stores its tail in the first unpublished
//! slot, which is the slot that the receiver polls. A lone value therefore arrives together with
//! the news of it, and a burst is announced by one store.

use std::fmt;

use crate::positions::{Depot, Growth, Positions, Reader, Slots, Writer, sides};
use crate::sync::{Arc, AtomicUsize, Full, Ordering, UnsafeCell};
use crate::sync::{CACHE_LINE_BYTES, prefetch_for_read, prefetch_for_write};

/// The slots with which a growing ring starts. Most of a large number of rings never need more.
pub const INITIAL_SLOTS: usize = 4;

/// Creates a ring that takes `capacity` values, and its two ends. It starts with a few slots, each
/// `T::default()` at first, and replaces them when values do not fit. That publishes the staged ones.
///
/// A slot keeps whatever the two ends leave in it: the producer finds what the consumer left there
/// one lap ago. It takes the size of `T` and one word, rounded up to whole cache lines.
///
/// # Panics
///
/// If `capacity` is not a power of two from 1 to 2^30.
pub fn slots<T: Default>(capacity: usize) -> (SlotSender<T>, SlotReceiver<T>) {
    slots_from(INITIAL_SLOTS, capacity)
}

/// Like [`slots`], but starts with `initial` slots.
///
/// # Panics
///
/// If either is not a power of two from 1 to 2^30.
pub fn slots_from<T: Default>(initial: usize, capacity: usize) -> (SlotSender<T>, SlotReceiver<T>) {
    starting_at(initial, capacity, 0)
}

pub(crate) fn starting_at<T: Default>(
    initial: usize,
    capacity: usize,
    start: usize,
) -> (SlotSender<T>, SlotReceiver<T>) {
    let ((writer, reader), published) = (sides(initial, capacity, start), start);
    (SlotSender { writer, published }, SlotReceiver { reader })
}

const _: () = assert!(usize::BITS >= 64, "see `Slot::tail`");

/// Slots that a receiver prefetches when it enters a buffer. The hardware follows a longer run.
const ENTERED_SLOTS: usize = 16;

/// One buffer of a ring. Only a [`Depot`] gets to see it.
///
/// Slots from head up to the published tail are the consumer's, all others the producer's; all are
/// initialised.
pub struct SlotBuffer<T> {
    slots: Box<[Slot<T>]>,
}

impl<T> fmt::Debug for SlotBuffer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotBuffer({})", self.slots.len())
    }
}

impl<T: Default> Slots for SlotBuffer<T> {
    fn new(len: usize, start: usize, _: &Arc<Positions<Self>>) -> SlotBuffer<T> {
        let slot = |_| Slot {
            value: UnsafeCell::new(T::default()),
            tail: AtomicUsize::new(start),
        };
        let slots = (0..len).map(slot).collect();
        SlotBuffer { slots }
    }

    fn reuse(&mut self, len: usize, start: usize) -> bool {
        (self.slots.iter_mut()).for_each(|it| it.tail = AtomicUsize::new(start));
        self.slots.len() == len
    }

    fn prefetch_from(&self, start: usize) {
        for after in 0..self.slots.len().min(ENTERED_SLOTS) {
            let position = start.wrapping_add(after);
            self.prefetch(position, Self::SLOT_LINES, prefetch_for_read);
        }
    }
}

/// `tail` comes last, so that the sender is done with the other cache lines when it takes the
/// polled one.
#[repr(C, align(64))]
struct Slot<T> {
    value: UnsafeCell<T>,
    /// The end of the last burst that began in this slot. A burst is at most one lap long, so the
    /// end of one from an earlier lap never lies after the slot's current position. It would seem
    /// to after half the range of a position, which 64 bits never reach.
    tail: AtomicUsize,
}

// SAFETY: a slot is reached by `&mut` from the thread that owns it by position, which T: Send
// allows; never by reference from both, so no T: Sync is needed.
unsafe impl<T: Send> Send for SlotBuffer<T> {}
// SAFETY: as above; all else in it is atomic.
unsafe impl<T: Send> Sync for SlotBuffer<T> {}

impl<T> SlotBuffer<T> {
    /// Returns the number of slots.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Calls `f` on the value of each slot, as the receiver has left it.
    pub fn for_each(&mut self, mut f: impl FnMut(&mut T)) {
        for slot in &mut self.slots {
            // SAFETY: the borrow is exclusive, so no ring uses the buffer.
            slot.value.with_mut(|value| f(unsafe { &mut *value }));
        }
    }

    #[inline(always)]
    fn slot(&self, position: usize) -> &Slot<T> {
        let index = position & self.slots.len().wrapping_sub(1);
        // SAFETY: the length is a power of two, so the mask keeps the index below it.
        unsafe { self.slots.get_unchecked(index) }
    }

    /// Returns the end of the burst that begins at `position`, if it is published.
    #[inline(always)]
    fn burst_at(&self, position: usize) -> Option<usize> {
        // Acquire: makes the values of the burst visible.
        let tail = self.slot(position).tail.load(Ordering::Acquire);
        (tail.wrapping_sub(position).cast_signed() > 0).then_some(tail)
    }

    /// Like [`SlotBuffer::burst_at`], for the position that the receiver waits for.
    #[inline(always)]
    fn poll(&self, position: usize) -> Option<usize> {
        let tail = self.burst_at(position);
        if tail.is_none() {
            // A polling thread predicts this branch, so it takes it while the new tail is still on
            // its way. The rest of the slot and the next word to poll then travel with the tail.
            self.prefetch(position, SlotBuffer::<T>::SLOT_LINES - 1, prefetch_for_read);
            prefetch_for_read(&raw const self.slot(position.wrapping_add(1)).tail);
        }
        tail
    }

    /// Advances `published` to `tail`.
    #[inline(always)]
    fn publish(&self, published: &mut usize, tail: usize) {
        let first = std::mem::replace(published, tail);
        if first != tail {
            // Release: the slots are written before the tail publishes them.
            self.slot(first).tail.store(tail, Ordering::Release);
        }
    }

    /// Calls `prefetch` on the first `lines` cache lines of the slot at `position`.
    #[inline(always)]
    fn prefetch(&self, position: usize, lines: usize, prefetch: impl Fn(*const u8)) {
        let slot = std::ptr::from_ref(self.slot(position)).cast::<u8>();
        (0..lines).for_each(|line| prefetch(slot.wrapping_add(line * CACHE_LINE_BYTES)));
    }

    const SLOT_LINES: usize = size_of::<Slot<T>>() / CACHE_LINE_BYTES;
}

/// The pushing end. Dropping it closes the ring; what was published can still be popped.
pub struct SlotSender<T> {
    writer: Writer<SlotBuffer<T>>,
    /// The slots from here up to the writer's position are staged.
    published: usize,
}

impl<T: Default> SlotSender<T> {
    /// Calls `f` on the next free slot, then publishes it. If `f` panics, nothing is published and
    /// the next push finds the slot as `f` left it.
    ///
    /// # Errors
    ///
    /// [`Full`] if `capacity` slots are waiting; `f` was not called.
    #[inline(always)]
    pub fn push_with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Result<R, Full<()>> {
        let result = self.stage_with(f)?;
        self.publish();
        Ok(result)
    }

    /// Like [`SlotSender::push_with`], but leaves the slot for the next [`SlotSender::publish`].
    ///
    /// # Errors
    ///
    /// [`Full`] if `capacity` slots are waiting or staged; `f` was not called.
    #[inline(always)]
    pub fn stage_with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Result<R, Full<()>> {
        let result = f(self.next_free().ok_or(Full(()))?);
        self.writer.advance();
        Ok(result)
    }

    /// Publishes the staged slots.
    #[inline(always)]
    pub fn publish(&mut self) {
        self.writer
            .slots()
            .publish(&mut self.published, self.writer.next());
    }

    /// Returns the slot that the next push uses, or `None` if the ring is full.
    #[inline(always)]
    pub fn next_free(&mut self) -> Option<&mut T> {
        if !self.has_room() {
            return None;
        }
        Some(
            self.writer
                .slots()
                .slot(self.writer.next())
                .value
                .with_mut(|slot| {
                    // SAFETY: the slot at `next` is the producer's: `has_room` has found it free,
                    // and a SlotSender cannot be cloned. Publishing it ends the borrow.
                    unsafe { &mut *slot }
                }),
        )
    }

    /// Prefetches the slot `after` positions ahead for writing, if it is known to be free.
    #[inline(always)]
    pub fn prefetch(&self, after: usize) {
        if after < self.writer.cached_room() {
            let position = self.writer.next().wrapping_add(after);
            self.writer
                .slots()
                .prefetch(position, SlotBuffer::<T>::SLOT_LINES, prefetch_for_write);
        }
    }

    /// Calls `f` on the slot `after` positions ahead, if it is known to be free.
    #[inline]
    pub fn peek_free(&mut self, after: usize, f: impl FnOnce(&T)) {
        if after < self.writer.cached_room() {
            let slot = self
                .writer
                .slots()
                .slot(self.writer.next().wrapping_add(after));
            slot.value.with(|slot| {
                // SAFETY: the slot is the producer's: it is within the room that was found free,
                // and a SlotSender cannot be cloned.
                f(unsafe { &*slot });
            });
        }
    }

    /// Returns whether the next push succeeds. Reads the receiver's cache line only when the room
    /// that was seen there last is used up.
    #[inline(always)]
    pub fn has_room(&mut self) -> bool {
        self.writer
            .make_room(|ring, tail| ring.publish(&mut self.published, tail))
    }

    /// Like [`SlotSender::has_room`], but the ring allocates a buffer only if `admit` allows that. It gets the
    /// slots of the buffer that is full, and those that the new one should have. After a refusal, there is room
    /// again once the receiver has popped from the full buffer.
    #[inline(always)]
    pub fn has_room_if(&mut self, admit: impl FnOnce(usize, usize) -> Option<Growth>) -> bool {
        (self.writer).make_room_if(|ring, tail| ring.publish(&mut self.published, tail), admit)
    }

    /// Returns the number of free slots. Reads the receiver's cache line, so call it once per
    /// batch.
    pub fn free(&mut self) -> usize {
        self.writer.refresh()
    }

    /// Returns the number of values that the ring takes.
    pub fn capacity(&self) -> usize {
        self.writer.capacity()
    }

    /// Returns the number of slots in the newest buffer.
    pub fn allocated(&self) -> usize {
        self.writer.slots().slots.len()
    }

    /// Returns whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        self.writer.positions().is_closed()
    }
}

impl<T> Drop for SlotSender<T> {
    fn drop(&mut self) {
        self.writer.positions().close();
    }
}

impl<T> fmt::Debug for SlotSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotSender")
            .field("capacity", &self.writer.capacity())
            .finish_non_exhaustive()
    }
}

/// The popping end. Dropping it closes the ring.
pub struct SlotReceiver<T> {
    reader: Reader<SlotBuffer<T>>,
}

impl<T> SlotReceiver<T> {
    /// Makes the ring pass the buffers that it leaves behind to `depot`, and take its next ones from there. Their
    /// slots are not `T::default()`. A ring keeps its first depot.
    pub fn set_depot(&self, depot: std::sync::Arc<dyn Depot<SlotBuffer<T>>>) {
        self.reader.set_depot(depot);
    }

    /// Calls `f` on the oldest slot, then frees it. Returns `None` if the ring is empty. If `f`
    /// panics, the slot is not popped.
    #[inline(always)]
    pub fn pop_with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Option<R>
    where
        T: Default,
    {
        let result = f(self.front()?);
        self.pop();
        Some(result)
    }

    /// Frees the slot that [`SlotReceiver::front`] has returned. Does nothing if there is none.
    #[inline(always)]
    pub fn pop(&mut self) {
        if self.reader.known() > 0 {
            self.reader.advance();
            self.reader.release();
        }
    }

    /// Returns the oldest slot without popping it, or `None` if the ring is empty.
    #[inline(always)]
    pub fn front(&mut self) -> Option<&mut T>
    where
        T: Default,
    {
        if !self.reader.has_value(SlotBuffer::poll) {
            return None;
        }
        Some(
            self.reader
                .slots()
                .slot(self.reader.next())
                .value
                .with_mut(|slot| {
                    // SAFETY: next < tail and tail was read with Acquire, so the slot is the consumer's,
                    // and a SlotReceiver cannot be cloned. Popping it ends the borrow.
                    unsafe { &mut *slot }
                }),
        )
    }

    /// Prefetches the slot `after` positions ahead, if it is known to be published.
    #[inline(always)]
    pub fn prefetch(&self, after: usize) {
        let next = self.reader.next();
        if after < self.reader.known() {
            let (position, lines) = (next.wrapping_add(after), SlotBuffer::<T>::SLOT_LINES);
            self.reader
                .slots()
                .prefetch(position, lines, prefetch_for_read);
        }
    }

    /// Calls `f` on the slot `after` positions ahead, if it is published and in the current buffer.
    #[inline(always)]
    pub fn peek(&mut self, after: usize, f: impl FnOnce(&T)) {
        if self.reader.has_value_after(after, SlotBuffer::burst_at) {
            let position = self.reader.next().wrapping_add(after);
            self.reader.slots().slot(position).value.with(|slot| {
                // SAFETY: the slot lies before a tail of this buffer that was read with Acquire, so it
                // is the consumer's, and a SlotReceiver cannot be cloned.
                f(unsafe { &*slot });
            });
        }
    }

    /// Returns whether nothing is published (an Acquire load: suitable for the recheck before
    /// sleeping).
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        let reader = &self.reader;
        reader.known() == 0
            && reader.slots().poll(reader.next()).is_none()
            && (!reader.is_behind() || self.len() == 0)
    }

    /// Returns the number of slots published and not popped. Linear in the number of bursts.
    #[inline(never)]
    pub fn len(&self) -> usize {
        let (ring, mut tail) = self.reader.newest();
        while let Some(end) = ring.burst_at(tail) {
            tail = end;
        }
        tail.wrapping_sub(self.reader.next())
    }

    /// Returns the number of values that the ring takes.
    pub fn capacity(&self) -> usize {
        self.reader.capacity()
    }

    /// Returns the number of slots in the newest buffer.
    pub fn allocated(&self) -> usize {
        self.reader.newest().0.slots.len()
    }

    /// Returns whether the sender was dropped. Published values can still be popped: the ring is
    /// finished only if this was true **before** a pop that found nothing.
    pub fn is_closed(&self) -> bool {
        self.reader.positions().is_closed()
    }
}

impl<T> Drop for SlotReceiver<T> {
    fn drop(&mut self) {
        self.reader.positions().close();
    }
}

impl<T> fmt::Debug for SlotReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotReceiver")
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
