//! Detects two mistakes that would corrupt memory. In a release build, these types are empty and do nothing.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The length of an array that exists only in a debug build.
const IF_DEBUG: usize = cfg!(debug_assertions) as usize;

/// Tells whether a call is using a handle.
#[derive(Debug, Default)]
pub(crate) struct Calls([AtomicBool; IF_DEBUG]);

/// Ends the call when it is dropped.
pub(crate) struct Call<'a>(&'a Calls);

impl Calls {
    /// Returns `None` if another thread is in a call.
    #[inline(always)]
    pub(crate) fn enter(&self) -> Option<Call<'_>> {
        match self.0.first() {
            Some(is_busy) if is_busy.swap(true, Ordering::Acquire) => None,
            _ => Some(Call(self)),
        }
    }
}

impl Drop for Call<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        if let Some(is_busy) = self.0.0.first() {
            is_busy.store(false, Ordering::Release);
        }
    }
}

/// The serials of the values that have not been taken, each at its remainder. It is a fixed table, so that a
/// debug build too neither allocates for a message nor holds a lock during a fork.
static LIVE: [AtomicU64; PLACES] = [const { AtomicU64::new(0) }; PLACES];
const PLACES: usize = 1 << 16;

/// Identifies a value in a caller's struct, and is copied with it. It is 0 for one that is not tracked,
/// because its place in the table was in use.
#[derive(Clone, Copy)]
pub(crate) struct Serial([u64; IF_DEBUG]);

fn replace(serial: u64, old: u64, new: u64) -> bool {
    let place = &LIVE[serial as usize % PLACES];
    place
        .compare_exchange(old, new, Ordering::Relaxed, Ordering::Relaxed)
        .is_ok()
}

impl Serial {
    #[inline(always)]
    pub(crate) fn issue() -> Serial {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Serial(std::array::from_fn(|_| {
            let serial = NEXT.fetch_add(1, Ordering::Relaxed);
            if replace(serial, 0, serial) {
                serial
            } else {
                0
            }
        }))
    }

    /// Returns `false` if the value was taken through another copy.
    #[inline(always)]
    pub(crate) fn is_live(self) -> bool {
        self.0.iter().all(|&it| it == 0 || replace(it, it, it))
    }

    /// Marks the value as taken. Only one of its copies gets `true`.
    #[inline(always)]
    pub(crate) fn end(self) -> bool {
        self.0.iter().all(|&it| it == 0 || replace(it, it, 0))
    }
}
