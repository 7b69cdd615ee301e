//! Cooperative yielding on any executor.
//!
//! A task whose sends or receives are always ready would never return to its executor. So they are
//! counted in *slices*, and once a slice is spent, a handle wakes its task and returns `Pending`.
//!
//! The slice belongs to the thread. With one per handle, a task that selects over several handles
//! would always find one that is ready.

use std::cell::Cell;
use std::task::{Context, Poll, Waker};

use crate::Clock;

/// The most operations in a slice.
const SLICE_OPERATIONS: u32 = 128;

/// The time after which a slice is spent. It is short because an executor may poll a task that
/// wakes itself many times before it looks at its timers: tokio does so 61 times.
pub(crate) const SLICE_NS: u64 = 50_000;

const OPERATIONS_PER_CLOCK_READ: u32 = 4;

#[derive(Clone, Copy)]
struct Slice {
    id: u64,
    operations: u32,
    started_ns: u64,
    is_spent: bool,
    /// The task of the last operation.
    task: usize,
}

impl Slice {
    const fn new(id: u64) -> Slice {
        Slice {
            id,
            operations: 0,
            started_ns: 0,
            is_spent: false,
            task: 0,
        }
    }
}

thread_local! {
    static SLICE: Cell<Slice> = const { Cell::new(Slice::new(0)) };
}

/// Forgets this thread's earlier operations, so that they do not change a simulated run.
pub(crate) fn reset() {
    SLICE.set(Slice::new(0));
}

/// Returns whether the thread's slice is spent.
pub(crate) fn is_spent() -> bool {
    SLICE.get().is_spent
}

/// Replaces a spent slice, for a `task` that is about to poll futures with wakers of their own.
///
/// Returns `false` if the task has to yield first. It has then spent the slice itself, as in another branch of a
/// `select!`, and has not been back to its executor since.
pub(crate) fn renew(task: &Waker, yielded: &mut Yielded) -> bool {
    let slice = SLICE.get();
    if slice.is_spent {
        let is_own = slice.task == task_of(&Context::from_waker(task));
        if is_own && yielded.0.replace(slice.id) != Some(slice.id) {
            return false;
        }
        SLICE.set(Slice::new(slice.id + 1));
    }
    true
}

/// Makes the operations of one handle yield. Enclose each poll in [`Coop::poll_proceed`] and
/// [`Coop::record`].
#[derive(Debug)]
pub(crate) struct Coop {
    clock: Clock,
    /// The current slice at the last poll, if that returned `Pending`.
    pending_in: Option<u64>,
}

/// The slice in which a future has yielded, if it has.
#[derive(Debug, Default)]
pub(crate) struct Yielded(Option<u64>);

impl Coop {
    pub(crate) fn new(clock: &Clock) -> Coop {
        Coop {
            clock: clock.clone(),
            pending_in: None,
        }
    }

    /// Wakes the task and returns `Pending` if it has to yield.
    #[inline]
    pub(crate) fn poll_proceed(&mut self, context: &Context<'_>) -> Poll<()> {
        let slice = SLICE.get();
        // A spent slice makes the next operation yield, with two exceptions for a handle whose last
        // poll returned `Pending`. If that was in this slice, its task has already been back to the
        // executor. And if another task has spent the slice, this one has only been waiting: made
        // to yield, it could find the slice spent again at each of its turns, and starve.
        let has_waited = |id| id == slice.id || task_of(context) != slice.task;
        if !slice.is_spent || self.pending_in.is_some_and(has_waited) {
            return Poll::Ready(());
        }
        self.pending_in = Some(slice.id);
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Like [`Coop::poll_proceed`], for a handle that tasks share. Another task's operation erases the handle's
    /// record of a yield, so each future keeps its own in `yielded`.
    #[inline]
    pub(crate) fn poll_proceed_as(
        &mut self,
        yielded: &mut Yielded,
        context: &Context<'_>,
    ) -> Poll<()> {
        self.pending_in = yielded.0.or(self.pending_in);
        let polled = self.poll_proceed(context);
        if polled.is_pending() {
            yielded.0 = self.pending_in;
        }
        polled
    }

    /// Counts `polled` if it is ready, and returns it.
    #[inline]
    pub(crate) fn record<T>(&mut self, context: &Context<'_>, polled: Poll<T>) -> Poll<T> {
        let mut slice = SLICE.get();
        self.pending_in = polled.is_pending().then_some(slice.id);
        if polled.is_ready() {
            if slice.is_spent {
                slice = Slice::new(slice.id + 1);
            }
            slice.operations += 1;
            slice.task = task_of(context);
            if slice.operations == 1 {
                slice.started_ns = self.clock.now_ns();
            } else if slice.operations.is_multiple_of(OPERATIONS_PER_CLOCK_READ) {
                slice.is_spent = slice.operations >= SLICE_OPERATIONS
                    || self.clock.now_ns().saturating_sub(slice.started_ns) >= SLICE_NS;
            }
            SLICE.set(slice);
        }
        polled
    }
}

/// Identifies a task by its waker. A wrong guess only adds or omits one yield.
fn task_of(context: &Context<'_>) -> usize {
    context.waker().data().addr()
}
