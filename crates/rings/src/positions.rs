//! Head and tail of a single-producer, single-consumer ring, shared by `spsc` and `slots`.
//!
//! Positions run freely and wrap: `tail - head` (wrapping) is the length, so all `capacity` slots
//! are usable. Each side caches the other's position and reloads it only when the ring appears full
//! or empty.

use crate::sync::{AtomicBool, AtomicUsize, CachePadded, Ordering};

/// The shared part. Each field is written by one side (`closed` by either, once).
pub(crate) struct Positions {
    /// Next position to push, in `spsc` only. Written by the producer; Release pairs with
    /// `Reader::waiting`.
    tail: CachePadded<AtomicUsize>,
    /// Next position to pop. Written by the consumer; Release pairs with `Writer::refresh`.
    head: CachePadded<AtomicUsize>,
    /// Set when either end is dropped.
    closed: CachePadded<AtomicBool>,
}

impl Positions {
    /// Creates an empty ring whose positions begin at `start`, and its two sides.
    pub(crate) fn new(capacity: usize, start: usize) -> (Positions, Writer, Reader) {
        let positions = Positions {
            tail: CachePadded::new(AtomicUsize::new(start)),
            head: CachePadded::new(AtomicUsize::new(start)),
            closed: CachePadded::new(AtomicBool::new(false)),
        };
        let writer = Writer {
            next: start,
            cached_head: start,
            capacity,
        };
        let reader = Reader {
            next: start,
            cached_tail: start,
        };
        (positions, writer, reader)
    }

    pub(crate) fn close(&self) {
        // Release: a thread that sees the close also sees all earlier writes.
        self.closed.store(true, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns head and tail. Call only after both ends are dropped.
    pub(crate) fn left(&self) -> (usize, usize) {
        // Relaxed: dropping the last handle has synchronised with both sides.
        (
            self.head.load(Ordering::Relaxed),
            self.tail.load(Ordering::Relaxed),
        )
    }
}

/// The producer's side: one per ring, never cloned.
pub(crate) struct Writer {
    next: usize,
    cached_head: usize,
    capacity: usize,
}

impl Writer {
    #[inline(always)]
    pub(crate) fn next(&self) -> usize {
        self.next
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the number of free slots, reloading head only if the ring appears full.
    #[inline(always)]
    pub(crate) fn room(&mut self, positions: &Positions) -> usize {
        let room = self.cached_room();
        if room == 0 {
            self.refresh(positions)
        } else {
            room
        }
    }

    /// Reloads head and returns the number of free slots.
    pub(crate) fn refresh(&mut self, positions: &Positions) -> usize {
        // Acquire: the consumer is done with the slots it gives back.
        self.cached_head = positions.head.load(Ordering::Acquire);
        self.cached_room()
    }

    /// Moves past a written slot, which the next `publish` makes visible.
    #[inline(always)]
    pub(crate) fn advance(&mut self) {
        self.next = self.next.wrapping_add(1);
    }

    #[inline(always)]
    pub(crate) fn publish(&self, positions: &Positions) {
        // Release: the slots are written before the tail publishes them.
        positions.tail.store(self.next, Ordering::Release);
    }

    #[inline(always)]
    pub(crate) fn cached_room(&self) -> usize {
        self.capacity
            .wrapping_sub(self.next.wrapping_sub(self.cached_head))
    }
}

/// The consumer's side: one per ring, never cloned.
pub(crate) struct Reader {
    next: usize,
    cached_tail: usize,
}

impl Reader {
    #[inline(always)]
    pub(crate) fn next(&self) -> usize {
        self.next
    }

    /// Returns the number of published values, reloading tail only if the ring appears empty.
    #[inline(always)]
    pub(crate) fn waiting(&mut self, positions: &Positions) -> usize {
        if self.cached_tail == self.next {
            // Acquire: makes the published values visible.
            self.cached_tail = positions.tail.load(Ordering::Acquire);
        }
        self.cached_tail.wrapping_sub(self.next)
    }

    /// Returns the tail as it was last seen.
    #[inline(always)]
    pub(crate) fn known_tail(&self) -> usize {
        self.cached_tail
    }

    /// Records a tail that was published through a slot.
    #[inline(always)]
    pub(crate) fn observe(&mut self, tail: usize) {
        self.cached_tail = tail;
    }

    /// Returns the current number of published values.
    #[inline]
    pub(crate) fn len(&self, positions: &Positions) -> usize {
        positions
            .tail
            .load(Ordering::Acquire)
            .wrapping_sub(self.next)
    }

    /// Moves past a consumed slot, which the next `release` returns to the producer.
    #[inline(always)]
    pub(crate) fn advance(&mut self) {
        self.next = self.next.wrapping_add(1);
    }

    #[inline(always)]
    pub(crate) fn release(&self, positions: &Positions) {
        // Release: we are done with the slots before the producer may write them.
        positions.head.store(self.next, Ordering::Release);
    }
}
