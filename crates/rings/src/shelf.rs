//! A place where a thread leaves a value between two uses, so that another thread can take it away.

use std::fmt;

use crate::sync::{AtomicU64, Ordering, UnsafeCell};

/// A thread is putting the value there or taking it.
const BUSY: u64 = u64::MAX;
const EMPTY: u64 = u64::MAX - 1;

/// Holds at most one value, together with its *age*: a number that is lower for older ones. A call fails
/// instead of waiting for another that is under way.
pub struct Shelf<T> {
    /// The age of the value, [`EMPTY`] or [`BUSY`].
    state: AtomicU64,
    value: UnsafeCell<Option<T>>,
}

// SAFETY: only the thread that has set `BUSY` accesses the value, which `T: Send` allows.
unsafe impl<T: Send> Sync for Shelf<T> {}

impl<T> Shelf<T> {
    /// Leaves a value, or drops it if the shelf is in use.
    pub fn put(&self, age: u64, value: T) {
        self.exchange(|state| state == EMPTY, age.min(EMPTY - 1), Some(value));
    }

    /// Takes the value.
    pub fn take(&self) -> Option<T> {
        self.take_older_than(EMPTY)
    }

    /// Takes the value if its age is below `age`. Otherwise it writes to no shared memory.
    pub fn take_older_than(&self, age: u64) -> Option<T> {
        self.exchange(|state| state < age.min(EMPTY), EMPTY, None)
    }

    #[inline]
    fn exchange(&self, is_due: impl Fn(u64) -> bool, state: u64, value: Option<T>) -> Option<T> {
        let occupy = |state| is_due(state).then_some(BUSY);
        (self
            .state
            .try_update(Ordering::Acquire, Ordering::Relaxed, occupy))
        .ok()?;
        // SAFETY: this thread has set `BUSY`.
        let old = (self.value).with_mut(|place| unsafe { place.replace(value) });
        self.state.store(state, Ordering::Release);
        old
    }
}

impl<T> Default for Shelf<T> {
    fn default() -> Shelf<T> {
        Shelf {
            state: AtomicU64::new(EMPTY),
            value: UnsafeCell::new(None),
        }
    }
}

impl<T> fmt::Debug for Shelf<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shelf")
    }
}
