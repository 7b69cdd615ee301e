//! The positions and buffers of a single-producer, single-consumer ring, shared by `spsc` and `slots`.
//!
//! Positions run freely and wrap: `tail - head` (wrapping) is the length, so all `capacity` slots
//! are usable. Each side caches the other's position and reloads it only when the ring appears full
//! or empty.
//!
//! A ring may start with a buffer that is smaller than its capacity. A producer that finds it full
//! links a new one and continues there. The consumer follows once it has emptied the old one, which
//! frees that, or passes it to a [`Depot`].

use std::sync::OnceLock;

use crate::sync::{
    Arc, AtomicBool, AtomicUsize, CachePadded, Ordering, UnsafeCell, check_capacity,
};

/// A new buffer has about this fraction of the slots of all earlier ones. One burst therefore leaves
/// a small buffer behind, and a ring that keeps overflowing stops allocating after some 16 laps.
const GROWTH_DIVISOR: usize = 32;

/// The slots of a buffer, with the means to publish them.
pub(crate) trait Slots: Sized {
    /// Creates `len` slots for the positions from `start` on.
    fn new(len: usize, start: usize, positions: &Arc<Positions<Self>>) -> Self;

    /// Prepares slots from a [`Depot`] for the positions from `start` on. Returns `false` unless they are `len`.
    fn reuse(&mut self, _len: usize, _start: usize) -> bool {
        false
    }

    /// Starts loading the first slots from `start` on, which a consumer that is behind is about to read.
    fn prefetch_from(&self, _start: usize) {}
}

/// Keeps the buffers that rings have left behind, for the next ring that needs one.
///
/// Many rings that each overflow now and then would otherwise allocate for most of their values.
pub trait Depot<B>: Send + Sync {
    /// Returns a buffer of `len` slots, if it has one.
    fn take(&self, len: usize) -> Option<B>;

    /// Takes a buffer whose values have all been popped.
    fn put(&self, buffer: B);
}

pub(crate) type SharedDepot<B> = std::sync::Arc<dyn Depot<B>>;

/// The permission for a ring to leave a full buffer behind, and to continue in a new one.
#[expect(missing_debug_implementations, reason = "the charge is opaque")]
pub struct Growth {
    /// Whether the new buffer may be larger than the old one.
    pub may_be_larger: bool,
    /// Dropped with the old buffer, once the consumer has emptied that.
    pub charge: Option<Box<dyn Send + Sync>>,
}

impl Growth {
    pub(crate) fn unlimited(_old_slots: usize, _new_slots: usize) -> Option<Growth> {
        Some(Growth {
            may_be_larger: true,
            charge: None,
        })
    }
}

/// The shared part. Each field is written by one side (`closed` by either, once).
pub(crate) struct Positions<S> {
    /// Next position to pop. Written by the consumer; Release pairs with `Writer::refresh`.
    head: CachePadded<AtomicUsize>,
    /// Set when either end is dropped.
    closed: AtomicBool,
    /// Set by the consumer. It lies in the padding, so a ring without one pays nothing for it.
    depot: OnceLock<SharedDepot<S>>,
}

impl<S> Positions<S> {
    pub(crate) fn close(&self) {
        // Release: a thread that sees the close also sees all earlier writes.
        self.closed.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn head(&self) -> usize {
        // Acquire: the consumer is done with the slots it gives back.
        self.head.load(Ordering::Acquire)
    }
}

/// Holds the positions from `start` up to the start of the next buffer.
struct Buffer<S> {
    slots: S,
    len: usize,
    start: usize,
    /// The producer writes `next` once, and then sets this.
    has_next: AtomicBool,
    next: UnsafeCell<Option<Arc<Buffer<S>>>>,
    /// See [`Growth::charge`]. It is written with `next`, and never read.
    charge: UnsafeCell<Option<Box<dyn Send + Sync>>>,
}

// SAFETY: `next` is written before `has_next` is set and only read afterwards. Either thread may
// drop the next buffer, which S: Send allows.
unsafe impl<S: Send + Sync> Sync for Buffer<S> {}
// SAFETY: as above.
unsafe impl<S: Send + Sync> Send for Buffer<S> {}

impl<S: Slots> Buffer<S> {
    fn new(
        (len, start): (usize, usize),
        mut spare: Option<S>,
        positions: &Arc<Positions<S>>,
    ) -> Arc<Buffer<S>> {
        check_capacity(len);
        let reused = spare.take_if(|it| it.reuse(len, start));
        Arc::new(Buffer {
            slots: reused.unwrap_or_else(|| S::new(len, start, positions)),
            len,
            start,
            has_next: AtomicBool::new(false),
            next: UnsafeCell::new(None),
            charge: UnsafeCell::new(None),
        })
    }
}

impl<S> Buffer<S> {
    #[inline(always)]
    fn next(&self) -> Option<&Arc<Buffer<S>>> {
        // Acquire: makes the next buffer visible, and all that was published in this one.
        if !self.has_next.load(Ordering::Acquire) {
            return None;
        }
        // SAFETY: it is never written again.
        self.next.with(|next| unsafe { &*next }).as_ref()
    }
}

/// Creates the two sides of an empty ring with `initial` slots, whose positions begin at `start`.
pub(crate) fn sides<S: Slots>(
    initial: usize,
    capacity: usize,
    start: usize,
) -> (Writer<S>, Reader<S>) {
    check_capacity(capacity);
    let positions = Arc::new(Positions {
        head: CachePadded::new(AtomicUsize::new(start)),
        closed: AtomicBool::new(false),
        depot: OnceLock::new(),
    });
    let buffer = Buffer::new((initial.min(capacity), start), None, &positions);
    let writer = Writer {
        next: start,
        limit: start.wrapping_add(buffer.len),
        capacity,
        outgrown: 0,
        buffer: Arc::clone(&buffer),
        positions: Arc::clone(&positions),
    };
    let reader = Reader {
        next: start,
        cached_tail: start,
        capacity,
        buffer,
        positions,
    };
    (writer, reader)
}

/// The producer's side: one per ring, never cloned.
pub(crate) struct Writer<S> {
    next: usize,
    /// The slots of `buffer` from `next` up to here are known to be free.
    limit: usize,
    capacity: usize,
    /// The slots of all earlier buffers.
    outgrown: usize,
    buffer: Arc<Buffer<S>>,
    positions: Arc<Positions<S>>,
}

impl<S: Slots> Writer<S> {
    /// Returns whether the slot at `next` is free, after moving to a new buffer if necessary. Before
    /// such a move, `publish` must publish the given slots up to the given position.
    #[inline(always)]
    pub(crate) fn make_room(&mut self, publish: impl FnOnce(&S, usize)) -> bool {
        self.make_room_if(publish, Growth::unlimited)
    }

    /// Like [`Writer::make_room`], but a move needs the permission of `admit`. That gets the slots of the
    /// full buffer, and those that the new one should have.
    #[inline(always)]
    pub(crate) fn make_room_if(
        &mut self,
        publish: impl FnOnce(&S, usize),
        admit: impl FnOnce(usize, usize) -> Option<Growth>,
    ) -> bool {
        self.next != self.limit || self.find_room(publish, admit)
    }

    #[inline(never)]
    fn find_room(
        &mut self,
        publish: impl FnOnce(&S, usize),
        admit: impl FnOnce(usize, usize) -> Option<Growth>,
    ) -> bool {
        if self.refresh() > 0 && self.next == self.limit {
            // The ring is below its capacity, but this buffer is full. The consumer takes the link
            // to mean that the buffer is complete, so a batch that is still unpublished goes first.
            publish(&self.buffer.slots, self.next);
            self.grow(admit);
        }
        self.next != self.limit
    }

    #[cold]
    fn grow(&mut self, admit: impl FnOnce(usize, usize) -> Option<Growth>) {
        let (old_len, outgrown) = (self.buffer.len, self.outgrown + self.buffer.len);
        let wanted = (outgrown / GROWTH_DIVISOR).next_power_of_two();
        let wanted = wanted.clamp(old_len, self.capacity);
        let Some(growth) = admit(old_len, wanted) else {
            return;
        };
        self.outgrown = outgrown;
        let len = if growth.may_be_larger {
            wanted
        } else {
            old_len
        };
        let spare = self.positions.depot.get().and_then(|it| it.take(len));
        let new = Buffer::new((len, self.next), spare, &self.positions);
        let old = std::mem::replace(&mut self.buffer, Arc::clone(&new));
        // SAFETY: nobody reads it before `has_next` is set, and the only writer leaves a buffer once.
        old.next.with_mut(|next| unsafe { *next = Some(new) });
        // SAFETY: only the writer accesses it, until the buffer is dropped.
        (old.charge).with_mut(|charge| unsafe { *charge = growth.charge });
        old.has_next.store(true, Ordering::Release);
        self.refresh();
    }
}

impl<S> Writer<S> {
    #[inline(always)]
    pub(crate) fn next(&self) -> usize {
        self.next
    }

    #[inline(always)]
    pub(crate) fn slots(&self) -> &S {
        &self.buffer.slots
    }

    #[inline(always)]
    pub(crate) fn positions(&self) -> &Positions<S> {
        &self.positions
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Reloads head and returns the number of values that the ring still takes.
    pub(crate) fn refresh(&mut self) -> usize {
        let used = self.next.wrapping_sub(self.positions.head());
        let used_here = used.min(self.next.wrapping_sub(self.buffer.start));
        let free = self.capacity.wrapping_sub(used);
        let free_here = self.buffer.len.wrapping_sub(used_here);
        self.limit = self.next.wrapping_add(free.min(free_here));
        free
    }

    /// Moves past a written slot.
    #[inline(always)]
    pub(crate) fn advance(&mut self) {
        self.next = self.next.wrapping_add(1);
    }

    /// Returns the number of slots in the current buffer that are known to be free.
    #[inline(always)]
    pub(crate) fn cached_room(&self) -> usize {
        self.limit.wrapping_sub(self.next)
    }
}

/// The consumer's side: one per ring, never cloned.
pub(crate) struct Reader<S> {
    next: usize,
    /// The slots of `buffer` from `next` up to here are known to be published.
    cached_tail: usize,
    capacity: usize,
    buffer: Arc<Buffer<S>>,
    positions: Arc<Positions<S>>,
}

impl<S> Reader<S> {
    pub(crate) fn set_depot(&self, depot: SharedDepot<S>) {
        self.positions.depot.get_or_init(|| depot);
    }

    #[inline(always)]
    pub(crate) fn next(&self) -> usize {
        self.next
    }

    #[inline(always)]
    pub(crate) fn slots(&self) -> &S {
        &self.buffer.slots
    }

    #[inline(always)]
    pub(crate) fn positions(&self) -> &Positions<S> {
        &self.positions
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns whether the producer has moved on to another buffer.
    #[inline(always)]
    pub(crate) fn is_behind(&self) -> bool {
        self.buffer.has_next.load(Ordering::Acquire)
    }

    /// Returns the producer's slots, and the first position in them that is not known to be published.
    /// All positions before it are.
    #[inline(always)]
    pub(crate) fn newest(&self) -> (&S, usize) {
        let (mut buffer, mut position) = (&self.buffer, self.cached_tail);
        while let Some(next) = buffer.next() {
            (buffer, position) = (next, next.start);
        }
        (&buffer.slots, position)
    }

    /// Returns whether the slot at `next` is published. If that is not known, `poll` must return
    /// the end of what the given slots have published from the given position on, if anything.
    ///
    /// It tries the cheapest source first: the cached tail, which needs no shared memory, then the
    /// current buffer, and only then the link to a newer buffer.
    #[inline(always)]
    pub(crate) fn has_value(&mut self, poll: impl Fn(&S, usize) -> Option<usize>) -> bool
    where
        S: Slots,
    {
        self.cached_tail != self.next
            || self.observe(&poll)
            || self.is_behind() && self.follow(poll)
    }

    #[inline(always)]
    fn observe(&mut self, poll: &impl Fn(&S, usize) -> Option<usize>) -> bool {
        let Some(tail) = poll(&self.buffer.slots, self.next) else {
            return false;
        };
        self.cached_tail = tail;
        true
    }

    /// Continues in the next buffer, after the current one was found empty and the producer has
    /// linked another. Returns whether there is a value.
    ///
    /// Those two facts were read at different times. In between, the producer may have filled the
    /// current buffer and left it, so moving on at once would skip values. The next buffer's
    /// `start` decides the question: the current one is finished only if the consumer has reached
    /// that position. If it has not, polling again finds the values, because the producer published
    /// them before it set the link.
    #[cold]
    fn follow(&mut self, poll: impl Fn(&S, usize) -> Option<usize>) -> bool
    where
        S: Slots,
    {
        if let Some(next) = self.buffer.next().filter(|it| it.start == self.next) {
            // The old buffer may be dropped below, which drops its values from the shared
            // head on. Advance the head first, or values that were already taken would be dropped
            // again.
            self.release();
            let next = Arc::clone(next);
            next.slots.prefetch_from(self.next);
            let old = std::mem::replace(&mut self.buffer, next);
            // A producer that has only just left the buffer still holds it, and then frees it.
            if let Some(depot) = self.positions.depot.get()
                && let Ok(old) = Arc::try_unwrap(old)
            {
                depot.put(old.slots);
            }
        }
        self.observe(&poll)
    }

    /// Returns whether the current buffer has a value `after` positions ahead. `poll` is as in
    /// [`Reader::has_value`].
    #[inline(always)]
    pub(crate) fn has_value_after(
        &mut self,
        after: usize,
        poll: impl Fn(&S, usize) -> Option<usize>,
    ) -> bool {
        while self.known() <= after {
            match poll(self.slots(), self.cached_tail) {
                Some(tail) => self.cached_tail = tail,
                None => return false,
            }
        }
        true
    }

    /// Returns the number of values that are known to be published.
    #[inline(always)]
    pub(crate) fn known(&self) -> usize {
        self.cached_tail.wrapping_sub(self.next)
    }

    /// Moves past a consumed slot, which the next `release` returns to the producer.
    #[inline(always)]
    pub(crate) fn advance(&mut self) {
        self.next = self.next.wrapping_add(1);
    }

    #[inline(always)]
    pub(crate) fn release(&self) {
        // Release: we are done with the slots before the producer may write them.
        self.positions.head.store(self.next, Ordering::Release);
    }
}
