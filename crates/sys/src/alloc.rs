//! A counting allocator for allocation tests (feature `counting-alloc`).
//!
//! Install it as `#[global_allocator]` in a test binary. It counts the allocations of all threads
//! between [`Counting::arm`] and [`Counting::disarm`]. Deallocations only lower
//! [`Counting::live_bytes`].
#![expect(unsafe_code, reason = "GlobalAlloc is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// A wrapper around the system allocator that counts allocations.
#[derive(Debug)]
pub struct Counting {
    armed: AtomicBool,
    allocations: AtomicU64,
    bytes: AtomicU64,
    largest: AtomicU64,
    live: AtomicUsize,
    peak: AtomicUsize,
}

/// Allocation totals of all threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Calls to `alloc`, `alloc_zeroed` and `realloc`.
    pub allocations: u64,
    /// Total bytes requested.
    pub bytes: u64,
    /// The largest request, in bytes.
    pub largest: u64,
}

impl Counting {
    /// Creates a disarmed allocator.
    #[must_use]
    #[expect(
        clippy::new_without_default,
        reason = "a static needs a const constructor"
    )]
    pub const fn new() -> Counting {
        Counting {
            armed: AtomicBool::new(false),
            allocations: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            largest: AtomicU64::new(0),
            live: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
        }
    }

    /// Resets the counters and starts counting.
    pub fn arm(&self) {
        self.allocations.store(0, Ordering::SeqCst);
        self.bytes.store(0, Ordering::SeqCst);
        self.largest.store(0, Ordering::SeqCst);
        self.armed.store(true, Ordering::SeqCst);
    }

    /// Stops counting and returns the totals.
    pub fn disarm(&self) -> Counted {
        self.armed.store(false, Ordering::SeqCst);
        Counted {
            allocations: self.allocations.load(Ordering::SeqCst),
            bytes: self.bytes.load(Ordering::SeqCst),
            largest: self.largest.load(Ordering::SeqCst),
        }
    }

    /// Returns the bytes that are allocated now. They are counted even while it is disarmed.
    pub fn live_bytes(&self) -> usize {
        self.live.load(Ordering::SeqCst)
    }

    /// Returns the most that [`Counting::live_bytes`] has been.
    pub fn peak_bytes(&self) -> usize {
        self.peak.load(Ordering::SeqCst)
    }

    fn count(&self, bytes: usize) {
        let before = self.live.fetch_add(bytes, Ordering::Relaxed);
        self.peak.fetch_max(before + bytes, Ordering::Relaxed);
        if self.armed.load(Ordering::Relaxed) {
            let bytes = bytes as u64;
            self.allocations.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            self.largest.fetch_max(bytes, Ordering::Relaxed);
        }
    }
}

// SAFETY: every call is passed on unchanged to `System`, which upholds the contract; counting touches
// atomics only and never allocates.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        // SAFETY: the caller upholds the same contract for `layout`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        // SAFETY: the caller upholds the same contract for `layout`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        self.live.fetch_sub(layout.size(), Ordering::Relaxed);
        self.count(new_size);
        // SAFETY: `memory` came from `System` with `layout`; the caller upholds the rest of the contract.
        unsafe { System.realloc(memory, layout, new_size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        self.live.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: `memory` came from `System` with `layout`.
        unsafe { System.dealloc(memory, layout) }
    }
}

/// A wrapper around the system allocator that counts the bytes of each thread, so that tests of a simulated engine
/// can run side by side.
#[derive(Debug)]
pub struct PerThread;

thread_local! {
    static THREAD_BYTES: Cell<isize> = const { Cell::new(0) };
}

impl PerThread {
    /// Returns the bytes that this thread has allocated, less those that it has freed.
    #[must_use]
    pub fn live_bytes() -> isize {
        THREAD_BYTES.get()
    }

    fn count(allocated: usize, freed: usize) {
        THREAD_BYTES.with(|it| it.set(it.get() + allocated.cast_signed() - freed.cast_signed()));
    }
}

// SAFETY: every call is passed on unchanged to `System`, which upholds the contract; the counter has a constant
// initializer and no destructor, so it never allocates and outlives its thread's other variables.
unsafe impl GlobalAlloc for PerThread {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PerThread::count(layout.size(), 0);
        // SAFETY: the caller upholds the same contract for `layout`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        PerThread::count(layout.size(), 0);
        // SAFETY: the caller upholds the same contract for `layout`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        PerThread::count(new_size, layout.size());
        // SAFETY: `memory` came from `System` with `layout`; the caller upholds the rest of the contract.
        unsafe { System.realloc(memory, layout, new_size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        PerThread::count(0, layout.size());
        // SAFETY: `memory` came from `System` with `layout`.
        unsafe { System.dealloc(memory, layout) }
    }
}
