//! The tasks that wait for an event which has room for only one waker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::port::UserWaker;

/// A queue of waiting tasks. As a waker, it wakes those at its front.
pub(super) struct WaitList {
    back: Sender<Arc<Entry>>,
    front: Receiver<Arc<Entry>>,
    /// The most tasks that one event wakes.
    batch: usize,
}

#[derive(Default)]
struct Entry {
    /// Whether it is in the list, and its task still waits.
    is_waiting: AtomicBool,
    waker: UserWaker,
}

impl WaitList {
    pub(super) fn new(batch: usize) -> Arc<WaitList> {
        let (back, front) = unbounded();
        Arc::new(WaitList { back, front, batch })
    }

    #[inline]
    pub(super) fn wake_next(&self) {
        if !self.front.is_empty() {
            self.wake_up_to(1);
        }
    }

    fn wake_up_to(&self, tasks: usize) {
        // A task that is woken can join again at once, so stop at the present end.
        let entries = self.front.try_iter().take(self.front.len());
        let waiting = entries.filter(|it| it.is_waiting.swap(false, Ordering::AcqRel));
        waiting.take(tasks).for_each(|it| it.waker.wake());
    }
}

impl Wake for WaitList {
    fn wake(self: Arc<Self>) {
        self.wake_up_to(self.batch);
    }
}

/// The wait of one task.
#[derive(Default)]
pub(super) struct Ticket(Option<(Arc<WaitList>, Arc<Entry>)>);

impl Ticket {
    /// Joins `list`, and leaves any other. The caller must then register the list for the event, and check
    /// its condition.
    pub(super) fn join(&mut self, list: &Arc<WaitList>, waker: &Waker) {
        if self.0.as_ref().is_some_and(|it| !Arc::ptr_eq(&it.0, list)) {
            *self = Ticket::default();
        }
        let (_, entry) = self
            .0
            .get_or_insert_with(|| (Arc::clone(list), Arc::default()));
        entry.waker.register(waker);
        if !entry.is_waiting.swap(true, Ordering::AcqRel) {
            let _list_has_the_receiver = list.back.send(Arc::clone(entry));
        }
    }
}

impl Drop for Ticket {
    /// Wakes the next task, because the event may suffice for that too. This also moves the list on, so
    /// that the entries of cancelled waits do not pile up while there is no event.
    #[inline]
    fn drop(&mut self) {
        if let Some((list, entry)) = &self.0 {
            entry.is_waiting.swap(false, Ordering::AcqRel);
            entry.waker.clear();
            list.wake_next();
        }
    }
}
