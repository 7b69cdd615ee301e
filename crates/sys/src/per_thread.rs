//! A value for each thread, which belongs to an object instead of to the thread.
//!
//! The values of a `thread_local!` cannot be dropped by another thread, so they would outlive their object.
//! Here each thread has a small *number*, by which it finds its value in the object's table. A thread that
//! exits frees its number, and the next thread to take that number inherits its values.

use std::cell::{Cell, OnceCell};
use std::ffi::c_void;
use std::marker::PhantomData;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use std::{fmt, ptr};

/// Gives each thread a `T` of its own, which it reaches without a lock or an atomic write.
pub struct PerThread<T>(Table<OnceCell<Box<T>>>);

// SAFETY: only the thread that has a number uses that cell. A number passes to another thread through a
// release and an acquire of `TAKEN`, which is a move of the value.
unsafe impl<T: Send> Sync for PerThread<T> {}

impl<T> PerThread<T> {
    /// Calls `f` with this thread's value. That is one left by a thread that has exited, or else the result
    /// of `create`.
    #[inline(always)]
    pub fn with<R>(&self, create: impl FnOnce() -> T, f: impl FnOnce(&T) -> R) -> R {
        let place = OWN.get().unwrap_or_else(take_number);
        f(self.0.get(place).get_or_init(|| Box::new(create())))
    }
}

impl<T> Default for PerThread<T> {
    fn default() -> Self {
        PerThread(Table::new())
    }
}

impl<T> fmt::Debug for PerThread<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PerThread")
    }
}

/// Whether a thread has each number.
static TAKEN: Table<AtomicBool> = Table::new();

thread_local! {
    /// This thread's number. It has no destructor, so it works for as long as the thread runs.
    static OWN: Cell<Option<Place>> = const { Cell::new(None) };
}

#[cold]
fn take_number() -> Place {
    let mut all = (0..ROWS).flat_map(|row| (0..1 << row).map(move |column| Place { row, column }));
    let place = all.find(|&it| !TAKEN.get(it).swap(true, Ordering::Acquire));
    OWN.set(place);
    free_number_in_round(2);
    place.expect("there are more numbers than threads")
}

/// Frees this thread's number in that round of its key destructors, counted from now.
///
/// The program's own destructors run before or in the first round, and may still need their values. A
/// destructor of a `thread_local!` would be too early for them, and never runs if they register it.
fn free_number_in_round(round: usize) {
    extern "C" fn on_exit(round: *mut c_void) {
        if round.addr() > 1 {
            free_number_in_round(round.addr() - 1);
        } else if let Some(place) = OWN.take() {
            TAKEN.get(place).store(false, Ordering::Release);
        }
    }

    static KEY: OnceLock<Option<libc::pthread_key_t>> = OnceLock::new();
    let key = KEY.get_or_init(|| {
        let mut key = 0;
        // SAFETY: `key` has room for the result, and the destructor accepts any value.
        (unsafe { libc::pthread_key_create(&raw mut key, Some(on_exit)) } == 0).then_some(key)
    });
    // If the process has run out of keys, numbers are not reused, which costs only memory.
    if let Some(key) = *key {
        // SAFETY: the key is never deleted, and its value is never dereferenced.
        unsafe { libc::pthread_setspecific(key, ptr::without_provenance(round)) };
    }
}

/// Linux has at most 2^22 threads.
const ROWS: usize = 32;

/// A number as its place in a [`Table`]. `column` is below `1 << row`.
#[derive(Clone, Copy)]
struct Place {
    row: usize,
    column: usize,
}

/// A list that grows without a lock, and never moves its items.
struct Table<T> {
    /// Each is null, or owns a boxed slice of `1 << row` items.
    rows: [AtomicPtr<T>; ROWS],
    items: PhantomData<T>,
}

impl<T> Table<T> {
    const fn new() -> Self {
        Table {
            rows: [const { AtomicPtr::new(ptr::null_mut()) }; ROWS],
            items: PhantomData,
        }
    }

    /// # Safety
    /// `items` must own a row of this index, which nothing uses afterwards.
    unsafe fn free(row: usize, items: *mut T) {
        // SAFETY: the row was a box of this length.
        drop(unsafe { Box::from_raw(ptr::slice_from_raw_parts_mut(items, 1 << row)) });
    }
}

impl<T: Default> Table<T> {
    #[inline(always)]
    fn get(&self, place: Place) -> &T {
        let mut items = self.rows[place.row].load(Ordering::Acquire);
        if items.is_null() {
            items = self.add_row(place.row);
        }
        // SAFETY: the column is within the row, which lives as long as the table.
        unsafe { &*items.wrapping_add(place.column) }
    }

    #[cold]
    fn add_row(&self, row: usize) -> *mut T {
        let new: Box<[T]> = (0..1usize << row).map(|_| T::default()).collect();
        let new = Box::into_raw(new).cast();
        match self.rows[row].compare_exchange(
            ptr::null_mut(),
            new,
            Ordering::AcqRel,
            Ordering::Acquire,
        ) {
            Ok(_) => new,
            Err(first) => {
                // SAFETY: no other thread has seen it.
                unsafe { Self::free(row, new) };
                first
            }
        }
    }
}

impl<T> Drop for Table<T> {
    fn drop(&mut self) {
        let rows = self.rows.iter_mut().map(|it| *it.get_mut()).enumerate();
        for (row, items) in rows.filter(|it| !it.1.is_null()) {
            // SAFETY: the table owns the row.
            unsafe { Self::free(row, items) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn concurrent_threads_have_a_value_each_and_later_ones_inherit_them() {
        let (values, alive, barrier) = (PerThread::default(), Arc::new(()), Barrier::new(20));
        for round in 0..3 {
            let run = || {
                let create = || (Cell::new(0), Arc::clone(&alive));
                let uses = values.with(create, |(uses, _)| uses.replace(uses.get() + 1));
                barrier.wait();
                uses
            };
            std::thread::scope(|scope| {
                let threads = [(); 20].map(|()| scope.spawn(run));
                assert_eq!(threads.map(|it| it.join().unwrap()), [round; 20]);
            });
        }
        assert_eq!(Arc::strong_count(&alive), 21);
        drop(values);
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}
