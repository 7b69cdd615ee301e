//! The tasks that wait for an event which has room for only one waker.
//!
//! An event wakes a few tasks. Each of those either completes and wakes the next, or registers the list
//! for the next event. But a future that is woken need not be polled soon, as in a buffered stream whose
//! task is busy with something else. So while the list is not registered, a timer wakes further tasks.

use crate::queue::Queue;
use crate::sync::{Arc, AtomicBool, Ordering, fence};

/// What a [`WaitList`] needs from its owner.
pub trait WaitHost<W> {
    /// Wakes a task.
    fn wake(&self, waker: &W);

    /// Arranges for a call of [`WaitList::on_timer`]. Returns `false` if none will come.
    fn start_timer(&self) -> bool;
}

/// A queue of waiting tasks, each with a waker of type `W`.
#[derive(Debug)]
pub struct WaitList<W> {
    entries: Queue<Arc<WaitEntry<W>>>,
    /// The most tasks that one event wakes.
    batch: usize,
    has_timer: AtomicBool,
    is_registered: AtomicBool,
}

/// The wait of one task.
#[derive(Debug, Default)]
pub struct WaitEntry<W> {
    /// Whether it is in the list, and its task still waits.
    is_waiting: AtomicBool,
    /// Wakes the task.
    pub waker: W,
}

impl<W> WaitList<W> {
    /// Creates a list of which one event wakes at most `batch` tasks.
    #[must_use]
    pub fn new(batch: usize) -> WaitList<W> {
        WaitList {
            entries: Queue::default(),
            batch,
            has_timer: AtomicBool::new(false),
            is_registered: AtomicBool::new(false),
        }
    }

    /// Adds a task whose waker is set, unless it waits already. The caller must then register the list for
    /// the event, and check its condition.
    pub fn join(&self, entry: &Arc<WaitEntry<W>>) {
        self.is_registered.swap(true, Ordering::AcqRel);
        if !entry.is_waiting.swap(true, Ordering::AcqRel) {
            self.entries.push(Arc::clone(entry));
        }
    }

    /// Ends a wait, and wakes the next task, because the event may suffice for that too. This also moves the
    /// list on, so that the entries of cancelled waits do not pile up while there is no event.
    pub fn leave(&self, entry: &WaitEntry<W>, host: &impl WaitHost<W>) {
        entry.is_waiting.swap(false, Ordering::AcqRel);
        self.unregister(host);
    }

    /// Wakes the next task, and records that no event may come for the others.
    pub fn unregister(&self, host: &impl WaitHost<W>) {
        if !self.entries.is_empty() {
            self.is_registered.swap(false, Ordering::AcqRel);
            self.wake_up_to(1, host);
        }
    }

    /// Must be called for each event that the list was registered for.
    pub fn on_event(&self, host: &impl WaitHost<W>) {
        self.is_registered.swap(false, Ordering::AcqRel);
        self.wake_up_to(self.batch, host);
    }

    /// See [`WaitHost::start_timer`].
    pub fn on_timer(&self, host: &impl WaitHost<W>) {
        self.has_timer.swap(false, Ordering::AcqRel);
        // A thread that has found the timer running has unregistered the list before.
        fence(Ordering::SeqCst);
        if !self.is_registered.load(Ordering::Acquire) {
            self.wake_up_to(self.batch, host);
        }
    }

    fn wake_up_to(&self, tasks: usize, host: &impl WaitHost<W>) {
        self.wake_front(tasks, host);
        let needs_timer = !self.entries.is_empty() && !self.has_timer.swap(true, Ordering::AcqRel);
        if needs_timer && !host.start_timer() {
            self.has_timer.swap(false, Ordering::AcqRel);
            self.wake_front(usize::MAX, host);
        }
    }

    fn wake_front(&self, tasks: usize, host: &impl WaitHost<W>) {
        // A task that is woken can join again at once, so stop at the present end.
        let entries = std::iter::from_fn(|| self.entries.pop()).take(self.entries.len());
        let waiting = entries.filter(|it| it.is_waiting.swap(false, Ordering::AcqRel));
        waiting.take(tasks).for_each(|it| host.wake(&it.waker));
    }
}
