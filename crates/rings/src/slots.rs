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
        self.writer.look(&self.ring.positions)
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

#[cfg(all(test, not(loom)))]
mod tests {
    use std::collections::VecDeque;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::rc::Rc;

    use proptest::prelude::*;

    use super::*;
    use crate::cases::wait_for;

    fn set<T>(value: T) -> impl FnOnce(&mut T) {
        move |slot| *slot = value
    }

    #[test]
    fn peek_does_not_pop() {
        let (mut sender, mut receiver) = slots::<u8>(2);
        assert_eq!(receiver.peek_with(|value| *value), None);
        assert!((7..9).all(|value| sender.push_with(set(value)).is_ok()));
        assert_eq!(receiver.peek_with(|value| *value), Some(7));
        assert_eq!(
            (receiver.len(), receiver.pop_with(|value| *value)),
            (2, Some(7))
        );
        assert_eq!(receiver.peek_with(|value| *value), Some(8));
    }

    #[test]
    fn slots_keep_their_buffers_from_lap_to_lap() {
        let (mut sender, mut receiver) = slots::<Vec<u8>>(2);
        let mut buffers = Vec::new();
        for lap in 0..3 {
            for _ in 0..2 {
                let address = sender.push_with(|body| {
                    body.clear();
                    body.extend_from_slice(&[lap; 100]);
                    body.as_ptr().addr()
                });
                buffers.push(address.unwrap());
            }
            assert_eq!(
                sender.push_with(|_| unreachable!("the ring is full")),
                Err(Full(()))
            );
            for _ in 0..2 {
                receiver
                    .pop_with(|body| assert_eq!(body, &[lap; 100]))
                    .unwrap();
            }
        }
        assert_eq!(buffers[..2], buffers[2..4]);
        assert_eq!(buffers[..2], buffers[4..]);
    }

    #[test]
    fn panicking_push_publishes_nothing() {
        let (mut sender, mut receiver) = slots::<u32>(1);
        let push = AssertUnwindSafe(|| sender.push_with(|_| panic!("injected panic")));
        assert!(catch_unwind(push).is_err());
        assert!(receiver.is_empty());
        assert_eq!(receiver.pop_with(|_| ()), None);
        sender.push_with(set(5)).unwrap();
        assert_eq!(receiver.pop_with(|value| *value), Some(5));
    }

    #[test]
    fn a_pop_that_panics_leaves_the_slot_the_oldest() {
        let (mut sender, mut receiver) = slots::<u32>(2);
        sender.push_with(set(5)).unwrap();
        let pop = AssertUnwindSafe(|| receiver.pop_with(|_| panic!("injected panic")));
        assert!(catch_unwind(pop).is_err());
        assert_eq!((sender.free(), receiver.len()), (1, 1));
        assert_eq!(receiver.pop_with(|value| *value), Some(5));
    }

    #[test]
    fn dropping_either_end_closes_the_ring() {
        let (mut sender, mut receiver) = slots::<u32>(2);
        sender.push_with(set(5)).unwrap();
        assert!(!sender.is_closed() && !receiver.is_closed());
        drop(sender);
        assert!(receiver.is_closed());
        assert_eq!(receiver.pop_with(|value| *value), Some(5));
        let (sender, receiver) = slots::<u32>(2);
        drop(receiver);
        assert!(sender.is_closed());
    }

    #[test]
    fn two_threads_see_every_slot_once_and_in_order() {
        const COUNT: usize = 200_000;
        let (mut sender, mut receiver) = starting_at::<Vec<usize>>(4, usize::MAX - 2);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for value in 0..COUNT {
                    wait_for(|| {
                        sender
                            .push_with(|slot| slot.resize(value % 7 + 1, value))
                            .ok()
                    });
                }
            });
            for expected in 0..COUNT {
                let check = |slot: &mut Vec<usize>| {
                    assert_eq!(*slot, vec![expected; expected % 7 + 1]);
                    slot.clear();
                };
                wait_for(|| receiver.pop_with(check));
            }
        });
    }

    proptest! {
        #[test]
        fn a_ring_of_slots_behaves_like_a_deque(
            exponent in 0..4u32,
            back in prop_oneof![Just(2usize), Just(10), 0..40usize],
            pushes in proptest::collection::vec(any::<bool>(), 1..300),
        ) {
            let capacity = 1usize << exponent;
            let token = Rc::new(());
            let (mut sender, mut receiver) =
                starting_at::<Option<(usize, Rc<()>)>>(capacity, usize::MAX - back);
            let mut model = VecDeque::new();
            for (serial, push) in pushes.into_iter().enumerate() {
                if push {
                    let item = Some((serial, Rc::clone(&token)));
                    let pushed = sender.push_with(set(item));
                    prop_assert_eq!(pushed.is_ok(), model.len() < capacity);
                    if pushed.is_ok() {
                        model.push_back(serial);
                    }
                } else {
                    let popped = receiver.pop_with(|slot| slot.as_ref().map(|item| item.0));
                    prop_assert_eq!(popped, model.pop_front().map(Some));
                }
                prop_assert_eq!(receiver.len(), model.len());
                prop_assert_eq!(receiver.is_empty(), model.is_empty());
                prop_assert_eq!(sender.free(), capacity - model.len());
                prop_assert!(Rc::strong_count(&token) <= capacity + 1);
            }
            drop(receiver);
            drop(sender);
            prop_assert_eq!(Rc::strong_count(&token), 1);
        }
    }
}
