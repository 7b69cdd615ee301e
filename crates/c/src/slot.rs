//! Keeps a Rust value in the opaque words of a caller's struct, so that it needs no allocation.

use std::mem::MaybeUninit;

use crate::error::{Failure, Outcome};
use crate::misuse::Serial;

/// An unlikely number, so that a struct that was never zeroed is refused and not used.
const FULL: u64 = 0x5e17_0c9b;

/// Holds a value if `state` is `FULL`. A slot of zeros is empty.
#[repr(C)]
pub(crate) struct Slot<T> {
    state: u64,
    serial: Serial,
    value: MaybeUninit<T>,
}

/// C may move the struct to another address or thread, hence the bounds.
impl<T: Send + Unpin> Slot<T> {
    const fn assert_fits(words: usize) {
        assert!(size_of::<Self>() <= words * size_of::<u64>());
        assert!(align_of::<Self>() <= align_of::<u64>());
    }

    /// # Safety
    /// Since they were zeroed, only a `Slot<T>` may have written `words`. No copy of them may be in use.
    #[inline(always)]
    pub(crate) unsafe fn of<const N: usize>(words: &[MaybeUninit<u64>; N]) -> &Slot<T> {
        const { Self::assert_fits(N) };
        // SAFETY: the slot fits, and the caller vouches for the contents.
        unsafe { &*words.as_ptr().cast() }
    }

    /// # Safety
    /// Same as [`Slot::of`].
    #[inline(always)]
    pub(crate) unsafe fn of_mut<const N: usize>(words: &mut [MaybeUninit<u64>; N]) -> &mut Slot<T> {
        const { Self::assert_fits(N) };
        // SAFETY: the slot fits, and the caller vouches for the contents.
        unsafe { &mut *words.as_mut_ptr().cast() }
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.state == 0
    }

    #[inline(always)]
    fn is_full(&self) -> bool {
        self.state == FULL && self.serial.is_live()
    }

    #[inline(always)]
    pub(crate) fn check_empty(&self, name: &str) -> Outcome {
        match self.state {
            0 => Ok(()),
            state => Err(not_empty(state, name)),
        }
    }

    /// Leaks the previous value, if there is one.
    #[inline(always)]
    pub(crate) fn put(&mut self, value: T) -> &T {
        self.state = FULL;
        self.serial = Serial::issue();
        self.value.write(value)
    }

    #[inline(always)]
    pub(crate) fn get(&self) -> Option<&T> {
        // SAFETY: a full slot has a value.
        self.is_full()
            .then(|| unsafe { self.value.assume_init_ref() })
    }

    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        // SAFETY: a full slot has a value.
        self.is_full()
            .then(|| unsafe { self.value.assume_init_mut() })
    }

    /// Removes the value. Its bytes stay behind, but the state says that they mean nothing.
    #[inline(always)]
    pub(crate) fn take(&mut self) -> Option<T> {
        self.get()?;
        self.state = 0;
        self.serial.end().then_some(())?;
        // SAFETY: the slot was full and is empty now, so the copy is the only owner.
        Some(unsafe { self.value.assume_init_read() })
    }
}

#[cold]
#[inline(never)]
fn not_empty(state: u64, name: &str) -> Failure {
    let why = match state {
        FULL => "is in use; settle or drop what it holds first",
        _ => "is not initialized; zero it before its first use",
    };
    Failure::invalid(format_args!("`{name}` {why}"))
}
