//! A value that is created on first use, by whichever thread is quickest.

use std::fmt;
use std::marker::PhantomData;

use crate::sync::{AtomicPtr, Ordering};

/// Like a `OnceLock<Box<T>>`, except that no thread waits for another to create the value. Several may
/// create one at the same time, and all but the first drop theirs.
pub struct OnceBox<T> {
    /// Null, or owns a box.
    pointer: AtomicPtr<T>,
    value: PhantomData<Option<Box<T>>>,
}

// SAFETY: all threads get references, and any of them may have created the value that the owner drops.
unsafe impl<T: Send + Sync> Sync for OnceBox<T> {}

impl<T> OnceBox<T> {
    /// Returns the value, if it has been created.
    #[inline]
    pub fn get(&self) -> Option<&T> {
        // SAFETY: once set, the box is freed only through `&mut self`.
        unsafe { self.pointer.load(Ordering::Acquire).as_ref() }
    }

    /// Returns the value, after creating it if there is none.
    #[inline]
    pub fn get_or_init(&self, create: impl FnOnce() -> T) -> &T {
        self.get().unwrap_or_else(|| self.init(create))
    }

    #[cold]
    fn init(&self, create: impl FnOnce() -> T) -> &T {
        let (null, new) = (std::ptr::null_mut(), Box::into_raw(Box::new(create())));
        if (self
            .pointer
            .compare_exchange(null, new, Ordering::AcqRel, Ordering::Acquire))
        .is_err()
        {
            // SAFETY: no other thread has seen this box.
            drop(unsafe { Box::from_raw(new) });
        }
        self.get().expect("one of the threads has set it")
    }

    /// Removes the value.
    pub fn take(&mut self) -> Option<Box<T>> {
        let pointer = self.pointer.swap(std::ptr::null_mut(), Ordering::Acquire);
        // SAFETY: the pointer owned the box, and the borrow is exclusive.
        (!pointer.is_null()).then(|| unsafe { Box::from_raw(pointer) })
    }
}

impl<T> Default for OnceBox<T> {
    fn default() -> OnceBox<T> {
        OnceBox {
            pointer: AtomicPtr::new(std::ptr::null_mut()),
            value: PhantomData,
        }
    }
}

impl<T> Drop for OnceBox<T> {
    fn drop(&mut self) {
        if self.get().is_some() {
            drop(self.take());
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for OnceBox<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
