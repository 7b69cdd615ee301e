//! A single-producer, single-consumer ring whose slots are updated in place, so buffers inside them
//! are reused.

use std::fmt;

use crate::positions::{Positions, Reader, Writer};
use crate::sync::{Arc, Full, UnsafeCell, check_capacity};

/// Creates a ring of `capacity` slots, each `T::default()` at first, and its two ends.
///
/// A slot keeps whatever the two ends leave in it: the producer finds what the consumer left there
/// one lap ago.
///
/// # Panics
///
/// If `capacity` is not a power of two from 1 to 2^30.
pub fn slots<T: Default>(capacity: usize) -> (SlotSender<T>, SlotReceiver<T>) {
    starting_at(capacity, 0)
}

pub(crate) fn starting_at<T: Default>(
    capacity: usize,
    start: usize,
) -> (SlotSender<T>, SlotReceiver<T>) {
    check_capacity(capacity);
    let (positions, writer, reader) = Positions::new(capacity, start);
    let slots = (0..capacity)
        .map(|_| UnsafeCell::new(T::default()))
        .collect();
    let ring = Arc::new(Ring { slots, positions });
    (
        SlotSender {
            ring: Arc::clone(&ring),
            writer,
        },
        SlotReceiver { ring, reader },
    )
}

/// Slots from head up to tail are the consumer's, all others the producer's; all are initialised.
struct Ring<T> {
    slots: Box<[UnsafeCell<T>]>,
    positions: Positions,
}

// SAFETY: a slot is reached by `&mut` from the thread that owns it by position, which T: Send
// allows; never by reference from both, so no T: Sync is needed.
unsafe impl<T: Send> Send for Ring<T> {}
// SAFETY: as above; all else in it is atomic.
unsafe impl<T: Send> Sync for Ring<T> {}

impl<T> Ring<T> {
    #[inline(always)]
    fn slot(&self, position: usize) -> &UnsafeCell<T> {
        // `len() - 1` is the mask, and tells the compiler that the index is in bounds.
        &self.slots[position & (self.slots.len() - 1)]
    }
}

/// The pushing end. Dropping it closes the ring; what was pushed can still be popped.
pub struct SlotSender<T> {
    ring: Arc<Ring<T>>,
    writer: Writer,
}

impl<T> SlotSender<T> {
    /// Calls `f` on the next free slot, then publishes it. If `f` panics, nothing is published and
    /// the next push finds the slot as `f` left it.
    ///
    /// # Errors
    ///
    /// [`Full`] if `capacity` slots are waiting; `f` was not called.
    #[inline]
    pub fn push_with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Result<R, Full<()>> {
        if self.writer.room(&self.ring.positions) == 0 {
            return Err(Full(()));
        }
        let result = self.ring.slot(self.writer.next()).with_mut(|slot| {
            // SAFETY: the slot at `next` is the producer's: next - head < capacity, head was read
            // with Acquire, and a SlotSender cannot be cloned.
            f(unsafe { &mut *slot })
        });
        self.writer.advance();
        self.writer.publish(&self.ring.positions);
        Ok(result)
    }

    /// Calls `f` on the slot `after` positions ahead, if it is known to be free.
    #[inline]
    pub fn peek_free(&mut self, after: usize, f: impl FnOnce(&T)) {
        if after < self.writer.room(&self.ring.positions) {
            let slot = self.ring.slot(self.writer.next().wrapping_add(after));
            slot.with(|slot| {
                // SAFETY: the slot is the producer's: next + after - head < capacity, head was read
                // with Acquire, and a SlotSender cannot be cloned.
                f(unsafe { &*slot });
            });
        }
    }

    /// Returns whether the next push succeeds. Reads the receiver's cache line only when the room
    /// that was seen there last is used up.
    #[inline]
    pub fn has_room(&mut self) -> bool {
        self.writer.room(&self.ring.positions) > 0
    }

    /// Returns the number of free slots. Reads the receiver's cache line, so call it once per
    /// batch.
    pub fn free(&mut self) -> usize {
        self.writer.refresh(&self.ring.positions)
    }

    /// Returns the number of slots in the ring.
    pub fn capacity(&self) -> usize {
        self.writer.capacity()
    }

    /// Returns whether the receiver was dropped.
    pub fn is_closed(&self) -> bool {
        self.ring.positions.is_closed()
    }
}

impl<T> Drop for SlotSender<T> {
    fn drop(&mut self) {
        self.ring.positions.close();
    }
}

impl<T> fmt::Debug for SlotSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotSender")
            .field("capacity", &self.capacity())
            .finish_non_exhaustive()
    }
}

/// The popping end. Dropping it closes the ring.
pub struct SlotReceiver<T> {
    ring: Arc<Ring<T>>,
    reader: Reader,
}

impl<T> SlotReceiver<T> {
    /// Calls `f` on the oldest slot, then frees it. Returns `None` if the ring is empty. If `f`
    /// panics, the slot is not popped.
    #[inline]
    pub fn pop_with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Option<R> {
        if self.reader.waiting(&self.ring.positions) == 0 {
            return None;
        }
        let result = self.ring.slot(self.reader.next()).with_mut(|slot| {
            // SAFETY: next < tail and tail was read with Acquire, so the slot is the consumer's,
            // and a SlotReceiver cannot be cloned.
            f(unsafe { &mut *slot })
        });
        self.reader.advance();
        self.reader.release(&self.ring.positions);
        Some(result)
    }

    /// Calls `f` on the oldest slot without popping it. Returns `None` if the ring is empty.
    pub fn peek_with<R>(&mut self, f: impl FnOnce(&T) -> R) -> Option<R> {
        if self.reader.waiting(&self.ring.positions) == 0 {
            return None;
        }
        let slot = self.ring.slot(self.reader.next());
        Some(slot.with(|slot| {
            // SAFETY: next < tail and tail was read with Acquire, so the slot is the consumer's,
            // which alone can call this.
            f(unsafe { &*slot })
        }))
    }

    /// Returns whether nothing is published (an Acquire load: suitable for the recheck before
    /// sleeping).
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of slots published and not popped.
    #[inline]
    pub fn len(&self) -> usize {
        self.reader.len(&self.ring.positions)
    }

    /// Returns the number of slots in the ring.
    pub fn capacity(&self) -> usize {
        self.ring.slots.len()
    }

    /// Returns whether the sender was dropped. Published values can still be popped: the ring is
    /// finished only if this was true **before** a pop that found nothing.
    pub fn is_closed(&self) -> bool {
        self.ring.positions.is_closed()
    }
}

impl<T> Drop for SlotReceiver<T> {
    fn drop(&mut self) {
        self.ring.positions.close();
    }
}

impl<T> fmt::Debug for SlotReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotReceiver")
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
