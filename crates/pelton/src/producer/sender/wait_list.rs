//! The tasks that wait for room in a queue, whose producer keeps only one waker.

use std::sync::Arc;
use std::task::{Wake, Waker};

use crate::port::{Request, ShardHandle, ShardOp, UserWaker, WaitEntry, WaitHost, WaitList};

/// Room in a queue wakes this many of its tasks, and each that sends wakes another. Waking all would poll
/// thousands of tasks for one slot. Waking one would leave the rest waiting if that is slow to run.
const TASKS_WOKEN: usize = 8;

/// The interval at which further tasks are woken, while those before them are not polled.
const RETRY_NS: u64 = 1_000_000;

/// A [`WaitList`] with a timer. As a waker, it reports an event to that list.
pub(super) struct Waiters {
    list: WaitList<UserWaker>,
    /// Runs the timer.
    shard: ShardHandle,
}

struct Host<'a>(&'a Arc<Waiters>);

impl WaitHost<UserWaker> for Host<'_> {
    fn wake(&self, task: &UserWaker) {
        task.wake();
    }

    fn start_timer(&self) -> bool {
        let shard = &self.0.shard;
        let until_ns = shard.now_ns() + RETRY_NS;
        let reply = shard.call(Request::Shard(ShardOp::Sleep { until_ns }));
        // It is ready if the shard has stopped, or this thread has not run for the whole interval.
        reply
            .poll(&Arc::new(Timer(Arc::clone(self.0))).into())
            .is_pending()
    }
}

struct Timer(Arc<Waiters>);

impl Wake for Timer {
    fn wake(self: Arc<Self>) {
        self.0.list.on_timer(&Host(&self.0));
    }
}

impl Waiters {
    pub(super) fn new(shard: &ShardHandle) -> Arc<Waiters> {
        Arc::new(Waiters {
            list: WaitList::new(TASKS_WOKEN),
            shard: shard.clone(),
        })
    }

    /// See [`WaitList::unregister`].
    pub(super) fn unregister(self: &Arc<Self>) {
        self.list.unregister(&Host(self));
    }
}

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        self.list.on_event(&Host(&self));
    }
}

/// The wait of one task.
#[derive(Default)]
pub(super) struct Ticket(Option<(Arc<Waiters>, Arc<WaitEntry<UserWaker>>)>);

impl Ticket {
    /// Joins `waiters`, and leaves any other list. See [`WaitList::join`].
    pub(super) fn join(&mut self, waiters: &Arc<Waiters>, waker: &Waker) {
        if self
            .0
            .as_ref()
            .is_some_and(|it| !Arc::ptr_eq(&it.0, waiters))
        {
            *self = Ticket::default();
        }
        let (_, entry) = (self.0).get_or_insert_with(|| (Arc::clone(waiters), Arc::default()));
        entry.waker.register(waker);
        waiters.list.join(entry);
    }
}

impl Drop for Ticket {
    #[inline]
    fn drop(&mut self) {
        if let Some((waiters, entry)) = &self.0 {
            waiters.list.leave(entry, &Host(waiters));
            entry.waker.clear();
        }
    }
}
