//! A bounded multi-producer, single-consumer ring with a sequence number per slot.
//!
//! Positions advance in steps of four, and the two lowest bits of a sequence number are the slot's state. A
//! slot at position `p` is free while its sequence is `p`, published at `p + 1`, and free for the next lap at
//! `p + 4 * capacity`. The lowest bit of the tail marks the lane as closed: a claim is a compare-exchange on
//! the tail, so after `close` none can succeed.
//!
//! A producer that is preempted between its claim and its publish hides all later slots. So the consumer can
//! [pass over](Mpsc::pass_stalled) its slot. The producer learns that when it tries to publish, and pushes
//! its value again. Until then it may still write to the slot, so every lap skips that.

use crate::sync::{AtomicUsize, CachePadded, Ordering, UnsafeCell, check_capacity};

const STEP: usize = 4;
const CLOSED: usize = 1;

const FREE: usize = 0;
const PUBLISHED: usize = 1;
/// This lap skips the slot, which a producer of an earlier lap still has.
const HELD: usize = 2;
/// This lap skips the slot, and the next can use it again.
const RETURNED: usize = 3;

struct Slot<T> {
    sequence: AtomicUsize,
    /// `None` while the slot is free.
    value: UnsafeCell<Option<T>>,
}

/// The shared part of a lane.
pub(crate) struct Mpsc<T> {
    slots: Box<[Slot<T>]>,
    /// Next position to claim, and the closed bit.
    tail: CachePadded<AtomicUsize>,
    /// Next position to pop. Used only by `len`; the consumer uses its own [`Head`].
    head: CachePadded<AtomicUsize>,
}

/// The consumer's position. Popping requires it, and each lane has exactly one.
pub(crate) struct Head {
    next: usize,
}

// SAFETY: values move from producers to the consumer, which `T: Send` allows. A slot's sequence
// number gives one thread at a time access to it.
unsafe impl<T: Send> Send for Mpsc<T> {}
// SAFETY: as above; all else in it is atomic.
unsafe impl<T: Send> Sync for Mpsc<T> {}

impl<T> Mpsc<T> {
    /// Creates an empty lane that starts at item `start`, and its [`Head`].
    pub(crate) fn new(capacity: usize, start: usize) -> (Mpsc<T>, Head) {
        check_capacity(capacity);
        let start = start.wrapping_mul(STEP);
        let mut slots: Vec<Slot<T>> = (0..capacity)
            .map(|i| {
                // The first position, from `start` on, that falls on slot i.
                let first = (start / STEP) & (capacity - 1);
                let steps = i.wrapping_sub(first) & (capacity - 1);
                let sequence = start.wrapping_add(steps * STEP);
                Slot {
                    sequence: AtomicUsize::new(sequence),
                    value: UnsafeCell::new(None),
                }
            })
            .collect();
        slots.shrink_to_fit();
        let lane = Mpsc {
            slots: slots.into_boxed_slice(),
            tail: CachePadded::new(AtomicUsize::new(start)),
            head: CachePadded::new(AtomicUsize::new(start)),
        };
        (lane, Head { next: start })
    }

    /// Pushes a value, or returns it if the lane is full or closed. Calls `after_claim` where a preemption
    /// would hide later values.
    #[inline(always)]
    pub(crate) fn push(&self, mut value: T, mut after_claim: impl FnMut()) -> Result<(), T> {
        while let Some(position) = self.claim() {
            after_claim();
            match self.publish(position, value) {
                None => return Ok(()),
                Some(returned) => value = returned,
            }
        }
        Err(value)
    }

    /// Returns the position of a slot for the caller, or `None` if the lane is full or closed.
    #[inline(always)]
    fn claim(&self) -> Option<usize> {
        let mut tail = self.tail.load(Ordering::Relaxed);
        while tail & CLOSED == 0 {
            // Acquire: the consumer is done with the slot.
            let state = (self.slot(tail).sequence.load(Ordering::Acquire)).wrapping_sub(tail);
            tail = match state {
                FREE => match self.advance(tail) {
                    Ok(_) => return Some(tail),
                    Err(now) => now,
                },
                HELD | RETURNED => self.advance(tail).unwrap_or_else(|now| now),
                // The slot is still in use from the previous lap.
                _ if state.cast_signed() < 0 => break,
                // Another producer has claimed the slot, so `tail` is stale.
                _ => self.tail.load(Ordering::Relaxed),
            };
        }
        None
    }

    /// Moves the tail on from `tail`. Returns the present tail either way.
    #[inline(always)]
    fn advance(&self, tail: usize) -> Result<usize, usize> {
        let next = tail.wrapping_add(STEP);
        // Relaxed: the slots' sequence numbers synchronise the values.
        let moved = (self.tail).compare_exchange(tail, next, Ordering::Relaxed, Ordering::Relaxed);
        moved.map(|_| next)
    }

    /// Fills a claimed slot. Returns the value if the consumer has passed over the slot.
    #[inline(always)]
    fn publish(&self, position: usize, value: T) -> Option<T> {
        let Slot {
            sequence,
            value: place,
        } = self.slot(position);
        // SAFETY: the claim owns the slot until it publishes or returns it. The old value is `None` and
        // needs no drop.
        place.with_mut(|place| unsafe { place.write(Some(value)) });
        // Release: the value is written before the sequence number publishes it.
        let published = position | PUBLISHED;
        sequence
            .compare_exchange(position, published, Ordering::Release, Ordering::Relaxed)
            .err()?;
        // SAFETY: the slot is `HELD`, so nobody else accesses it before the next line.
        let value = place.with_mut(|place| unsafe { &mut *place }.take());
        sequence.fetch_or(RETURNED, Ordering::Release);
        value
    }

    /// Passes over the slots at the head that are claimed but not published. Returns their number.
    #[inline]
    pub(crate) fn pass_stalled(&self, head: &mut Head) -> usize {
        let mut passed = 0;
        while self.stalled(head).is_some() {
            let next_lap = head.next.wrapping_add(STEP * self.slots.len());
            let pass = |sequence: usize| match sequence % STEP {
                PUBLISHED => None,
                RETURNED => Some(next_lap),
                _ => Some(next_lap | HELD),
            };
            let sequence = &self.slot(head.next).sequence;
            if (sequence.try_update(Ordering::AcqRel, Ordering::Relaxed, pass)).is_err() {
                break;
            }
            head.next = head.next.wrapping_add(STEP);
            self.head.store(head.next, Ordering::Release);
            passed += 1;
        }
        passed
    }

    /// Pops the oldest value, or returns `None` if the head slot is not published.
    #[inline]
    pub(crate) fn pop(&self, head: &mut Head) -> Option<T> {
        match self.waits(head) {
            true => self.take(head),
            false => None,
        }
    }

    /// Takes the value of the head slot, which must be published.
    #[inline(always)]
    fn take(&self, head: &mut Head) -> Option<T> {
        let slot = self.slot(head.next);
        let value = slot.value.with_mut(|value| {
            // SAFETY: the slot is published (Acquire, in `waits`) and not yet freed, so the
            // consumer owns it, and the lane's only `Head` is borrowed mutably.
            let value = unsafe { &mut *value };
            value.take()
        });
        // Release: we are done with the slot before a producer may write it.
        let freed = head.next.wrapping_add(STEP * self.slots.len());
        slot.sequence.store(freed, Ordering::Release);
        head.next = head.next.wrapping_add(STEP);
        self.head.store(head.next, Ordering::Release);
        value
    }

    /// Returns whether the oldest slot is published (Acquire).
    #[inline(always)]
    pub(crate) fn waits(&self, head: &Head) -> bool {
        let sequence = self.slot(head.next).sequence.load(Ordering::Acquire);
        sequence == head.next | PUBLISHED
    }

    /// Returns the head position if its slot is claimed but not published, or is skipped in this lap.
    #[inline]
    pub(crate) fn stalled(&self, head: &Head) -> Option<usize> {
        (!self.is_drained(head) && !self.waits(head)).then_some(head.next)
    }

    /// Returns whether every slot ever claimed was popped. Final once the lane is closed.
    pub(crate) fn is_drained(&self, head: &Head) -> bool {
        self.tail.load(Ordering::Acquire) & !CLOSED == head.next
    }

    /// Returns the number of slots claimed and not popped.
    pub(crate) fn len(&self) -> usize {
        // Head first, with Acquire: the tail read after it is then not older than it.
        let head = self.head.load(Ordering::Acquire);
        let tail = self.tail.load(Ordering::Relaxed) & !CLOSED;
        (tail.wrapping_sub(head) / STEP).min(self.slots.len())
    }

    pub(crate) fn capacity(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn close(&self) {
        // Release: a thread that sees the close also sees all earlier writes.
        self.tail.fetch_or(CLOSED, Ordering::AcqRel);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.tail.load(Ordering::Acquire) & CLOSED != 0
    }

    #[inline(always)]
    fn slot(&self, position: usize) -> &Slot<T> {
        let index = (position / STEP) & self.slots.len().wrapping_sub(1);
        // SAFETY: the length is a power of two, so the mask keeps the index below it.
        unsafe { self.slots.get_unchecked(index) }
    }
}
