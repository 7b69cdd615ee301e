//! The set of workers that wait for a shared queue.
//!
//! Each worker has a *seat*, with a bit that says whether it waits and a value by which it is woken. A
//! wake-up carries no item, so a worker can stop waiting at any time. Three rules keep workers from
//! sleeping beside an item:
//!
//! 1. A worker [begins its wait](Seat::begin_wait), and then looks at the queue once more.
//! 2. A producer that adds items then [wakes](IdleSet::wake) one worker for each. If it wakes fewer,
//!    the other items wait until one of those runs, so it has to check on them later.
//! 3. A worker that [ends its wait](Seat::end_wait) wakes another if items are left, because it may have
//!    been woken for one of those.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::once_box::OnceBox;
use crate::sync::{AtomicU64, Ordering, fence};

const GROUP_SEATS: u32 = if cfg!(loom) { 3 } else { 32 };

struct Group<T> {
    /// A bit for each seat that has a worker.
    taken: AtomicU64,
    /// A bit for each worker that waits and has not been woken.
    waiting: AtomicU64,
    next: OnceBox<Arc<Group<T>>>,
    values: [T; GROUP_SEATS as usize],
}

impl<T: Default> Default for Group<T> {
    fn default() -> Self {
        Group {
            taken: AtomicU64::new(0),
            waiting: AtomicU64::new(0),
            next: OnceBox::default(),
            values: std::array::from_fn(|_| T::default()),
        }
    }
}

impl<T> Drop for Group<T> {
    /// Unlinks the groups in a loop, because recursion over a long list would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut group) = next {
            next = Arc::get_mut(&mut group).and_then(|it| it.next.take());
        }
    }
}

/// The seats of any number of workers. The lowest seat is woken first, so that a light load stays on a few
/// threads with warm caches. The values lie side by side, so one that is written often should be padded.
#[derive(Default)]
pub struct IdleSet<T>(Arc<Group<T>>);

impl<T: Default> IdleSet<T> {
    /// Takes the lowest free seat. Its value is as the previous worker left it.
    #[must_use]
    pub fn join(&self) -> Seat<T> {
        let mut group = &self.0;
        loop {
            let take = |it: u64| (it.trailing_ones() < GROUP_SEATS).then_some(it | (it + 1));
            if let Ok(taken) = group
                .taken
                .try_update(Ordering::AcqRel, Ordering::Relaxed, take)
            {
                return Seat {
                    group: Arc::clone(group),
                    index: taken.trailing_ones(),
                };
            }
            group = group.next.get_or_init(Arc::default);
        }
    }
}

impl<T> IdleSet<T> {
    fn groups(&self) -> impl Iterator<Item = &Arc<Group<T>>> {
        std::iter::successors(Some(&self.0), |it| it.next.get())
    }

    /// Calls `wake` for up to `count` waiting workers. They no longer count as waiting.
    pub fn wake(&self, count: u32, wake: impl FnMut(&T)) {
        // Pairs with the fence in `begin_wait`. Either we see the worker's bit, or it sees our items.
        fence(Ordering::SeqCst);
        self.wake_where(count, |_| true, wake);
    }

    /// Like [`IdleSet::wake`], for the workers whose values are due. It must follow a `fence(SeqCst)`.
    pub(crate) fn wake_where(
        &self,
        mut count: u32,
        is_due: impl Fn(&T) -> bool,
        mut wake: impl FnMut(&T),
    ) {
        for group in self.groups() {
            // Acquire: a worker sets its value before it begins to wait.
            let mut waiting = group.waiting.load(Ordering::Acquire);
            while waiting != 0 && count > 0 {
                let index = waiting.trailing_zeros();
                let (bit, value) = (1 << index, &group.values[index as usize]);
                waiting &= !bit;
                if is_due(value) && group.waiting.fetch_and(!bit, Ordering::AcqRel) & bit != 0 {
                    wake(value);
                    count -= 1;
                }
            }
            if count == 0 {
                return;
            }
        }
    }

    /// Returns the number of waiting workers.
    #[must_use]
    pub fn waiting(&self) -> u32 {
        self.groups()
            .map(|it| it.waiting.load(Ordering::Relaxed).count_ones())
            .sum()
    }

    /// Returns the values of the seats that are taken.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.groups().flat_map(|group| {
            let taken = group.taken.load(Ordering::Acquire);
            let seats = group.values.iter().enumerate();
            seats.filter_map(move |(index, it)| (taken >> index & 1 == 1).then_some(it))
        })
    }
}

/// One worker's place in an [`IdleSet`]. Its wait must have ended before it is dropped.
pub struct Seat<T> {
    group: Arc<Group<T>>,
    index: u32,
}

impl<T> Seat<T> {
    fn bit(&self) -> u64 {
        1 << self.index
    }

    /// Asks for a wake-up. The caller must look at the queue afterwards, and call this again before each
    /// sleep.
    pub fn begin_wait(&self) {
        self.group.waiting.fetch_or(self.bit(), Ordering::AcqRel);
        fence(Ordering::SeqCst);
    }

    /// Ends a wait without waking another worker. That suits a set in which every event wakes all.
    pub fn cancel_wait(&self) {
        // Acquire: if this worker was woken, it sees the item for which that was done.
        self.group.waiting.fetch_and(!self.bit(), Ordering::AcqRel);
    }

    /// Ends a wait, for whatever reason. If the queue then `has_items`, wakes another worker of `set`.
    pub fn end_wait(
        &self,
        set: &IdleSet<T>,
        has_items: impl FnOnce() -> bool,
        wake: impl FnMut(&T),
    ) {
        self.cancel_wait();
        if has_items() {
            set.wake(1, wake);
        }
    }
}

impl<T> Deref for Seat<T> {
    type Target = T;

    #[inline(always)]
    fn deref(&self) -> &T {
        &self.group.values[(self.index % GROUP_SEATS) as usize]
    }
}

impl<T> Drop for Seat<T> {
    fn drop(&mut self) {
        self.group.taken.fetch_and(!self.bit(), Ordering::AcqRel);
    }
}

impl<T> fmt::Debug for IdleSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdleSet")
            .field("waiting", &self.waiting())
            .finish()
    }
}

impl<T> fmt::Debug for Seat<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Seat").field(&self.index).finish()
    }
}
