//! Reference counting in bulk, for handles that one thread creates and any thread drops.
//!
//! A [`Loan`] keeps two values alive: the lender's and an item. With two `Arc`s it would take four
//! atomic operations. Instead, the loans of one item form a *group*, which holds one reference to
//! each value and has a counter of its own. The lender prepays that counter, so only the drop of a
//! loan is atomic.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::ptr::NonNull;

use crate::sync::{Arc, AtomicU64, Ordering};

/// More loans than a group can ever have.
const PREPAID: u64 = 1 << 62;

/// A bit that the alignment of [`Shared`] leaves free in its address.
const UNGROUPED: usize = 1;

/// The value of a [`Lender`].
#[derive(Debug)]
struct Shared<O> {
    value: O,
    /// The loans of the group plus `unlent`. It is 0 while there is no group.
    group: AtomicU64,
    /// The prepaid references that are not lent yet. Only the lender writes it.
    unlent: AtomicU64,
}

/// Owns an `O`, and lends it together with items of type `T`.
pub struct Lender<O, T> {
    shared: Arc<Shared<O>>,
    /// The item of the group, while the lender has prepaid it.
    open: Option<NonNull<T>>,
    owns: PhantomData<Arc<T>>,
}

/// A reference to the value of a [`Lender`], and optionally to an item. It fits in two registers.
pub struct Loan<O, T> {
    /// Both pointers come from `Arc::into_raw`. Their references belong to this loan if `tagged` has
    /// the bit [`UNGROUPED`], and otherwise to the group.
    tagged: NonNull<Shared<O>>,
    item: Option<NonNull<T>>,
    owns: PhantomData<(Arc<O>, Arc<T>)>,
}

// SAFETY: both types stand for an `Arc<O>` and an `Arc<T>`, and have the bounds of those.
unsafe impl<O: Send + Sync, T: Send + Sync> Send for Lender<O, T> {}
// SAFETY: as above.
unsafe impl<O: Send + Sync, T: Send + Sync> Sync for Lender<O, T> {}
// SAFETY: as above.
unsafe impl<O: Send + Sync, T: Send + Sync> Send for Loan<O, T> {}
// SAFETY: as above.
unsafe impl<O: Send + Sync, T: Send + Sync> Sync for Loan<O, T> {}

#[inline(always)]
fn into_raw<T>(arc: Arc<T>) -> NonNull<T> {
    NonNull::new(Arc::into_raw(arc).cast_mut()).expect("an `Arc` is never null")
}

impl<O, T> Lender<O, T> {
    /// Creates a lender.
    pub fn new(value: O) -> Lender<O, T> {
        let shared = Arc::new(Shared {
            value,
            group: AtomicU64::new(0),
            unlent: AtomicU64::new(0),
        });
        Lender {
            shared,
            open: None,
            owns: PhantomData,
        }
    }

    /// Lends an item that will be lent again. The lender keeps it alive until it lends another this
    /// way, or until [`Lender::release_item`].
    #[inline(always)]
    pub fn lend_often(&mut self, item: &Arc<T>) -> Loan<O, T> {
        let is_open = self
            .open
            .is_some_and(|it| it.as_ptr().cast_const() == Arc::as_ptr(item));
        if !is_open && !self.open_group(item) {
            return self.lend(Some(Arc::clone(item)));
        }
        let unlent = &self.shared.unlent;
        unlent.store(
            unlent.load(Ordering::Relaxed).wrapping_sub(1),
            Ordering::Relaxed,
        );
        Loan {
            tagged: NonNull::new(Arc::as_ptr(&self.shared).cast_mut()).expect("never null"),
            item: NonNull::new(Arc::as_ptr(item).cast_mut()),
            owns: PhantomData,
        }
    }

    /// Lends an item without keeping it.
    #[inline(always)]
    pub fn lend(&self, item: Option<Arc<T>>) -> Loan<O, T> {
        Loan {
            tagged: into_raw(Arc::clone(&self.shared)).map_addr(|it| it | UNGROUPED),
            item: item.map(into_raw),
            owns: PhantomData,
        }
    }

    /// Returns `false` if loans of the previous group are left.
    #[inline(never)]
    fn open_group(&mut self, item: &Arc<T>) -> bool {
        self.release_item();
        if self.shared.group.load(Ordering::Relaxed) != 0 {
            return false;
        }
        std::mem::forget(Arc::clone(&self.shared));
        self.open = Some(into_raw(Arc::clone(item)));
        self.shared.group.store(PREPAID, Ordering::Relaxed);
        self.shared.unlent.store(PREPAID, Ordering::Relaxed);
        true
    }

    /// Leaves the item of [`Lender::lend_often`] to its loans.
    #[inline(always)]
    pub fn release_item(&mut self) {
        let Some(item) = self.open.take() else { return };
        let unlent = self.shared.unlent.load(Ordering::Relaxed);
        self.shared.unlent.store(0, Ordering::Relaxed);
        if self.shared.group.fetch_sub(unlent, Ordering::AcqRel) == unlent {
            // SAFETY: the group has ended with this call, so its references are ours to drop.
            unsafe { release(Arc::as_ptr(&self.shared), Some(item)) };
        }
    }

    /// Returns the number of loans. It may be out of date if other threads have some.
    #[must_use]
    pub fn loans(&self) -> u64 {
        count_loans(&self.shared)
    }
}

fn count_loans<O>(shared: &Arc<Shared<O>>) -> u64 {
    let group = shared.group.load(Ordering::Relaxed);
    let grouped = group.saturating_sub(shared.unlent.load(Ordering::Relaxed));
    let others = 1 + u64::from(group != 0);
    (Arc::strong_count(shared) as u64).saturating_sub(others) + grouped
}

/// Drops one reference to each value.
///
/// # Safety
/// The pointers must be those of `Arc`s, and the caller must own the references.
#[inline(never)]
unsafe fn release<O, T>(shared: *const Shared<O>, item: Option<NonNull<T>>) {
    // SAFETY: the caller's promise.
    drop(item.map(|it| unsafe { Arc::from_raw(it.as_ptr()) }));
    // SAFETY: the caller's promise.
    drop(unsafe { Arc::from_raw(shared) });
}

impl<O, T> Loan<O, T> {
    #[inline(always)]
    fn is_grouped(&self) -> bool {
        self.tagged.addr().get() & UNGROUPED == 0
    }

    #[inline(always)]
    fn pointer(&self) -> *const Shared<O> {
        self.tagged.as_ptr().map_addr(|it| it & !UNGROUPED)
    }

    #[inline(always)]
    fn shared(&self) -> &Shared<O> {
        // SAFETY: this loan or its group holds a reference.
        unsafe { &*self.pointer() }
    }

    /// Returns the lender's value.
    #[inline(always)]
    #[must_use]
    pub fn value(&self) -> &O {
        &self.shared().value
    }

    /// Returns the item.
    #[inline(always)]
    #[must_use]
    pub fn item(&self) -> Option<&T> {
        // SAFETY: this loan or its group holds a reference.
        self.item.map(|it| unsafe { it.as_ref() })
    }

    /// Like [`Lender::loans`]. It is one too low once the lender is dropped.
    #[must_use]
    pub fn loans(&self) -> u64 {
        // SAFETY: the pointer is that of a live `Arc`, and this one is not dropped.
        let shared = unsafe { Arc::from_raw(self.pointer()) };
        count_loans(&std::mem::ManuallyDrop::new(shared))
    }
}

impl<O, T> Clone for Loan<O, T> {
    #[inline]
    fn clone(&self) -> Loan<O, T> {
        if self.is_grouped() {
            self.shared().group.fetch_add(1, Ordering::Relaxed);
        } else {
            // SAFETY: this loan holds a reference.
            unsafe { Arc::increment_strong_count(self.pointer()) };
            if let Some(item) = self.item {
                // SAFETY: as above.
                unsafe { Arc::increment_strong_count(item.as_ptr()) };
            }
        }
        Loan { ..*self }
    }
}

impl<O, T> Drop for Loan<O, T> {
    #[inline(always)]
    fn drop(&mut self) {
        // SAFETY: this loan or its group holds a reference. Only the counter is borrowed, since
        // another thread may free the value as soon as the count has fallen.
        let group = unsafe { &(*self.pointer()).group };
        // AcqRel: all uses of the values happen before the last loan drops them.
        if !self.is_grouped() || group.fetch_sub(1, Ordering::AcqRel) == 1 {
            // SAFETY: the references are this loan's, or those of the group that it has ended.
            unsafe { release(self.pointer(), self.item) };
        }
    }
}

impl<O, T> Drop for Lender<O, T> {
    fn drop(&mut self) {
        self.release_item();
    }
}

impl<O, T> Deref for Lender<O, T> {
    type Target = O;

    #[inline(always)]
    fn deref(&self) -> &O {
        &self.shared.value
    }
}

impl<O: fmt::Debug, T> fmt::Debug for Lender<O, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lender").field(&self.shared).finish()
    }
}

impl<O: fmt::Debug, T> fmt::Debug for Loan<O, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Loan").field(self.value()).finish()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn the_values_live_until_the_last_loan_whether_it_is_grouped_or_not() {
        let [value, first, second] = [0, 1, 2].map(Arc::new);
        let counts = || [&value, &first, &second].map(|it| Arc::strong_count(it) - 1);
        let mut lender = Lender::new(Arc::clone(&value));
        let grouped = [lender.lend_often(&first), lender.lend_often(&first)];
        let copy = grouped[0].clone();
        assert_eq!((counts(), lender.loans()), ([1, 1, 0], 3));
        // The first group has not ended, so these have references of their own.
        let own = [lender.lend_often(&second), lender.lend(None)];
        assert_eq!((counts(), copy.loans()), ([1, 1, 1], 5));
        assert_eq!(own.clone().map(|it| it.item().copied()), [Some(2), None]);
        drop((grouped, own));
        assert_eq!(
            (counts(), copy.loans(), copy.item()),
            ([1, 1, 0], 1, Some(&1))
        );
        drop(copy);
        drop(lender.lend_often(&second));
        assert_eq!((counts(), lender.loans()), ([1, 0, 1], 0));
        let last = lender.lend_often(&first);
        drop(lender);
        assert_eq!((counts(), **last.value()), ([1, 1, 0], 0));
        drop(last);
        assert_eq!(counts(), [0; 3]);
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use loom::cell::UnsafeCell;

    use super::*;

    /// loom reports a read that does not happen before the drop, and an `Arc` that is leaked.
    struct Checked(UnsafeCell<()>);

    // SAFETY: the cell holds nothing.
    unsafe impl Sync for Checked {}

    impl Drop for Checked {
        fn drop(&mut self) {
            self.0.with_mut(|_| ());
        }
    }

    #[test]
    fn every_use_precedes_the_only_drop() {
        loom::model(|| {
            let new = || Checked(UnsafeCell::new(()));
            let mut lender = Lender::new(new());
            let threads = [(); 2].map(|()| {
                let loan = lender.lend_often(&Arc::new(new()));
                loom::thread::spawn(move || {
                    loan.value().0.with(|_| ());
                    loan.item().unwrap().0.with(|_| ());
                })
            });
            drop(lender);
            threads.into_iter().for_each(|it| it.join().unwrap());
        });
    }
}
