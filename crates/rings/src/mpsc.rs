//! A bounded multi-producer, single-consumer ring with a sequence number per slot.
//!
//! Positions advance in steps of two. A slot at position `p` is free while its sequence is `p`,
//! published at `p + 1`, and free for the next lap at `p + 2 * capacity`. The odd number keeps
//! "published" apart from "free" even in a ring of one, and leaves the lowest bit of the tail to
//! mark the lane as closed: a claim is a compare-exchange on the tail, so after `close` none can
//! succeed.

use crate::sync::{AtomicUsize, CachePadded, Ordering, UnsafeCell, check_capacity};

const STEP: usize = 2;
const CLOSED: usize = 1;

/// Maximum slots per claim. A producer preempted between claim and publish blocks all later slots.
const CLAIM_MAX: usize = 16;

struct Slot<T> {
    sequence: AtomicUsize,
    /// `None` while the slot is free. A published `None` is a slot whose producer gave no value
    /// (its iterator ended early or panicked); the consumer skips it.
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

    /// Pushes a value, or returns it if the lane is full or closed.
    #[inline]
    pub(crate) fn push(&self, value: T) -> Result<(), T> {
        match self.claim(1) {
            Some(mut claim) => {
                claim.publish(Some(value));
                Ok(())
            }
            None => Err(value),
        }
    }

    /// Pushes from `values` until it ends or the lane is full or closed; returns the number pushed.
    pub(crate) fn push_batch(&self, values: &mut impl ExactSizeIterator<Item = T>) -> usize {
        let mut count = 0;
        while let Some(mut claim) = self.claim(values.len()) {
            while claim.next != claim.end {
                // Dropping the claim publishes the remaining slots as empty.
                let Some(value) = values.next() else {
                    return count;
                };
                claim.publish(Some(value));
                count += 1;
            }
        }
        count
    }

    /// Claims up to `wanted` slots, at most `CLAIM_MAX`. Returns `None` if `wanted` is 0 or the
    /// lane is full or closed.
    #[inline(always)]
    pub(crate) fn claim(&self, wanted: usize) -> Option<Claim<'_, T>> {
        let mut count = wanted.min(CLAIM_MAX).min(self.slots.len());
        let mut tail = self.tail.load(Ordering::Relaxed);
        while count > 0 && tail & CLOSED == 0 {
            // Slots are freed in order, so checking the last one is enough. Acquire: the consumer
            // is done with it and all earlier ones.
            let last = tail.wrapping_add(STEP * (count - 1));
            let sequence = self.slot(last).sequence.load(Ordering::Acquire);
            match sequence.wrapping_sub(last).cast_signed() {
                0 => {
                    let end = tail.wrapping_add(STEP * count);
                    // Relaxed: the slots' sequence numbers synchronise the values.
                    match self.tail.compare_exchange_weak(
                        tail,
                        end,
                        Ordering::Relaxed,
                        Ordering::Relaxed,
                    ) {
                        Ok(_) => {
                            return Some(Claim {
                                lane: self,
                                next: tail,
                                end,
                            });
                        }
                        Err(now) => tail = now,
                    }
                }
                // The slot is still in use from the previous lap: try a smaller claim.
                ..0 => count /= 2,
                // Another producer claimed the slot: `tail` is stale.
                1.. => tail = self.tail.load(Ordering::Relaxed),
            }
        }
        None
    }

    /// Pops the oldest value, or returns `None` if the head slot is not published.
    #[inline]
    pub(crate) fn pop(&self, head: &mut Head) -> Option<T> {
        while self.waits(head) {
            let value = self.take(head);
            if value.is_some() {
                return value;
            }
        }
        None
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
        sequence == head.next.wrapping_add(1)
    }

    /// Returns the head position if an interrupted producer has claimed but not published it.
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

/// Slots that are claimed but not yet published. Dropping the claim publishes them as empty, so a
/// panicking producer cannot block the lane.
pub(crate) struct Claim<'a, T> {
    lane: &'a Mpsc<T>,
    next: usize,
    end: usize,
}

impl<T> Claim<'_, T> {
    /// Fills and publishes the next claimed slot.
    #[inline(always)]
    pub(crate) fn publish(&mut self, value: Option<T>) {
        debug_assert_ne!(self.next, self.end, "publishes no more than was claimed");
        let slot = self.lane.slot(self.next);
        slot.value.with_mut(|place| {
            // SAFETY: this claim owns the slot until it is published. The old value is `None` and
            // needs no drop.
            unsafe { place.write(value) };
        });
        // Release: the value is written before the sequence number publishes it.
        slot.sequence
            .store(self.next.wrapping_add(1), Ordering::Release);
        self.next = self.next.wrapping_add(STEP);
    }
}

impl<T> Drop for Claim<'_, T> {
    #[inline(always)]
    fn drop(&mut self) {
        while self.next != self.end {
            self.publish(None);
        }
    }
}
