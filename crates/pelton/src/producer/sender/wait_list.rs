//! The tasks that wait for an event which has room for only one waker.
//!
//! An event wakes a few tasks. Each of those either completes and wakes the next, or registers the list
//! for the next event. But a future that is woken need not be polled soon, as in a buffered stream whose
//! task is busy with something else. So while the list is not registered, a timer wakes further tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::port::{Request, ShardHandle, ShardOp, UserWaker};

/// The interval of that timer.
const RETRY_NS: u64 = 1_000_000;

/// A queue of waiting tasks. As a waker, it wakes those at its front.
pub(super) struct WaitList {
    back: Sender<Arc<Entry>>,
    front: Receiver<Arc<Entry>>,
    /// The most tasks that one event wakes.
    batch: usize,
    /// Runs the timer.
    shard: ShardHandle,
    has_timer: AtomicBool,
    is_registered: AtomicBool,
}

/// The waker of a list's timer.
struct Timer(Arc<WaitList>);

impl Wake for Timer {
    fn wake(self: Arc<Self>) {
        self.0.has_timer.swap(false, Ordering::SeqCst);
        if !self.0.is_registered.load(Ordering::SeqCst) {
            self.0.wake_up_to(self.0.batch);
        }
    }
}

#[derive(Default)]
struct Entry {
    /// Whether it is in the list, and its task still waits.
    is_waiting: AtomicBool,
    waker: UserWaker,
}

impl WaitList {
    pub(super) fn new(batch: usize, shard: &ShardHandle) -> Arc<WaitList> {
        let (back, front) = unbounded();
        Arc::new(WaitList {
            back,
            front,
            batch,
            shard: shard.clone(),
            has_timer: AtomicBool::new(false),
            is_registered: AtomicBool::new(false),
        })
    }

    /// Wakes the next task, and records that no event may come for the others.
    #[inline]
    pub(super) fn unregister(self: &Arc<Self>) {
        if !self.front.is_empty() {
            self.is_registered.store(false, Ordering::SeqCst);
            self.wake_up_to(1);
        }
    }

    fn wake_up_to(self: &Arc<Self>, tasks: usize) {
        self.wake_front(tasks);
        if self.front.is_empty() || self.has_timer.swap(true, Ordering::SeqCst) {
            return;
        }
        let until_ns = self.shard.now_ns() + RETRY_NS;
        let reply = self.shard.call(Request::Shard(ShardOp::Sleep { until_ns }));
        let timer = Arc::new(Timer(Arc::clone(self)));
        if reply.poll(&timer.into()).is_ready() {
            // The shard has stopped, or this thread has not run for the whole interval.
            self.has_timer.swap(false, Ordering::SeqCst);
            self.wake_front(usize::MAX);
        }
    }

    fn wake_front(&self, tasks: usize) {
        // A task that is woken can join again at once, so stop at the present end.
        let entries = self.front.try_iter().take(self.front.len());
        let waiting = entries.filter(|it| it.is_waiting.swap(false, Ordering::AcqRel));
        waiting.take(tasks).for_each(|it| it.waker.wake());
    }
}

impl Wake for WaitList {
    fn wake(self: Arc<Self>) {
        self.is_registered.store(false, Ordering::SeqCst);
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
        list.is_registered.store(true, Ordering::SeqCst);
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
            list.unregister();
        }
    }
}
