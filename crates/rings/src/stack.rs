//! A bounded stack for any number of threads, which neither waits nor allocates.
//!
//! Its slots are in two linked lists, of free and of full ones. A thread unlinks a slot before it touches
//! the value, so one that is preempted keeps only that slot from the others.

use std::fmt;

use crate::sync::{AtomicU32, AtomicU64, Ordering, UnsafeCell};

/// The index that ends a list.
const END: u32 = u32::MAX;

struct Slot<T> {
    value: UnsafeCell<Option<T>>,
    next: AtomicU32,
}

/// The index of a list's first slot. The upper half counts the changes, so that an exchange fails if that
/// slot has left the list and returned with another successor.
struct List(AtomicU64);

impl List {
    /// Sets the first slot to what `new_first` returns for the present one, and returns that one.
    fn update(&self, mut new_first: impl FnMut(u32) -> Option<u32>) -> Option<u32> {
        let change = |word: u64| {
            let changes = (word >> 32).wrapping_add(1);
            Some(changes << 32 | u64::from(new_first(word as u32)?))
        };
        let before = (self.0).try_update(Ordering::AcqRel, Ordering::Acquire, change);
        before.ok().map(|word| word as u32)
    }
}

/// A bounded stack in which no thread waits for another.
pub struct Stack<T> {
    slots: Box<[Slot<T>]>,
    free: List,
    full: List,
}

// SAFETY: a value is accessed only by the thread that has unlinked its slot, which `T: Send` allows.
unsafe impl<T: Send> Sync for Stack<T> {}

impl<T> Stack<T> {
    /// Creates a stack for `capacity` values.
    ///
    /// # Panics
    /// If `capacity` is 0 or does not fit in 32 bits.
    #[must_use]
    pub fn new(capacity: usize) -> Stack<T> {
        assert!((1..END as usize).contains(&capacity));
        let slot = |next| Slot {
            value: UnsafeCell::new(None),
            next: AtomicU32::new(next),
        };
        Stack {
            slots: (1..capacity as u32).chain([END]).map(slot).collect(),
            free: List(AtomicU64::new(0)),
            full: List(AtomicU64::new(END.into())),
        }
    }

    fn next_of(&self, index: u32) -> Option<&AtomicU32> {
        self.slots.get(index as usize).map(|it| &it.next)
    }

    fn unlink(&self, list: &List) -> Option<u32> {
        list.update(|first| Some(self.next_of(first)?.load(Ordering::Relaxed)))
    }

    /// Exchanges the value of a slot that this thread has unlinked, and links the slot into `list`.
    fn exchange(&self, index: u32, value: Option<T>, list: &List) -> Option<T> {
        let slot = &self.slots[index as usize];
        // SAFETY: the slot is in no list, so no other thread can reach its value.
        let old = (slot.value).with_mut(|place| unsafe { place.replace(value) });
        list.update(|first| {
            slot.next.store(first, Ordering::Relaxed);
            Some(index)
        });
        old
    }

    /// Adds a value.
    ///
    /// # Errors
    /// Returns the value if no slot is free.
    pub fn push(&self, value: T) -> Result<(), T> {
        let Some(index) = self.unlink(&self.free) else {
            return Err(value);
        };
        self.exchange(index, Some(value), &self.full);
        Ok(())
    }

    /// Removes the newest value.
    pub fn pop(&self) -> Option<T> {
        self.exchange(self.unlink(&self.full)?, None, &self.free)
    }

    /// Moves all values to `to`, oldest first.
    pub fn drain_into(&self, to: &mut impl Extend<T>) {
        let newest = self.full.update(|first| (first != END).then_some(END));
        let (mut rest, mut oldest) = (newest.unwrap_or(END), END);
        while let Some(next) = self.next_of(rest) {
            (oldest, rest) = (rest, next.swap(oldest, Ordering::Relaxed));
        }
        while let Some(next) = self.next_of(oldest) {
            let index = std::mem::replace(&mut oldest, next.load(Ordering::Relaxed));
            to.extend(self.exchange(index, None, &self.free));
        }
    }

    /// Returns whether a pop would find nothing.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.full.0.load(Ordering::Acquire) as u32 == END
    }
}

impl<T> fmt::Debug for Stack<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Stack").field("capacity", &self.slots.len())).finish_non_exhaustive()
    }
}
