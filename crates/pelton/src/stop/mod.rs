//! The signal that stops workers and ends receives.

mod chain;

use std::cell::RefCell;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use self::chain::Chain;
pub(crate) use self::chain::Link;
use crate::context::TopicContext;
use crate::port::UserWaker;
use crate::shed::push_shedding;

thread_local! {
    /// The signals that have had their first poll within [`Stop::find_polled`].
    static POLLED: RefCell<Option<Vec<Stop>>> = const { RefCell::new(None) };
}

/// Stops [workers](crate::workers::Workers::run), and ends the receives of
/// [consumers](crate::SubscribeBuilder::stop_on), from any thread or from a job.
///
/// Its clones are the same signal, which can stop any number of both. Dropping it stops nothing.
///
/// It is also a future that completes once the signal is given. So a clone can be the stop of
/// [`Workers::run_async`](crate::workers::Workers::run_async), or end a wait within a job.
///
/// One signal ends a chain of loops, where each sends to the topic of the next. From the stop until all its
/// consumers and workers have closed, no backlog quota of their topics holds a send.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let workers = engine.topic("jobs").open()?.workers("mail").open()?;
/// # fn deliver(_: &pelton::workers::Job) -> std::io::Result<()> { Ok(()) }
/// let stop = pelton::workers::Stop::new();
/// let signal = stop.clone();
/// let running = std::thread::spawn(|| workers.run(signal, deliver));
///
/// stop.stop();
/// assert!(running.join().unwrap()?.unfinished.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Default)]
pub struct Stop {
    signal: Arc<Signal>,
    /// The task that awaits this clone, from its first poll. The wrapper keeps `Stop` unwind safe.
    task: AssertUnwindSafe<Option<Arc<UserWaker>>>,
}

#[derive(Default)]
struct Signal {
    /// It is set while `listeners` is locked, once all of their targets have stopped.
    is_given: AtomicBool,
    #[expect(
        clippy::disallowed_types,
        reason = "locked only at a stop, and when a target or a wait for it is added"
    )]
    listeners: std::sync::Mutex<Listeners>,
}

#[derive(Default)]
struct Listeners {
    /// Whether a call of [`Stop::stop`] has begun, and will miss the targets that are added later.
    has_begun: bool,
    targets: Vec<Weak<dyn Stoppable>>,
    tasks: Vec<Weak<UserWaker>>,
    chain: Chain,
}

/// What a [`Stop`] acts on: a run of workers, a pool or a consumer.
pub(crate) trait Stoppable: Send + Sync {
    /// Keeps any further message from starting, and wakes those who wait for one. It must not
    /// block, and may be called again, also by several threads at once.
    fn on_stop(&self);
}

impl Stop {
    /// Creates a signal that has not been given.
    #[must_use]
    pub fn new() -> Stop {
        Stop::default()
    }

    /// Gives the signal, also to the workers and consumers that get it later. Once this returns, no
    /// thread takes another job, and no receive that begins gets a message. Async workers stop when
    /// their run is next polled. It does not wait for running jobs.
    ///
    /// It takes a lock, so do not call it within a signal handler.
    pub fn stop(&self) {
        // An executor may poll a task within its waker, and that task may use this signal. So
        // nothing is woken under the lock. The targets stay listed, because a concurrent call must
        // not return before they have stopped.
        let mut listeners = self.lock();
        listeners.has_begun = true;
        let (targets, _links) = (listeners.targets.clone(), listeners.chain.release());
        drop(listeners);
        (targets.iter().filter_map(Weak::upgrade)).for_each(|it| it.on_stop());

        let mut listeners = self.lock();
        self.signal.is_given.store(true, Ordering::Release);
        listeners.targets = Vec::new();
        let tasks = std::mem::take(&mut listeners.tasks);
        drop(listeners);
        (tasks.iter().filter_map(Weak::upgrade)).for_each(|it| it.wake());
    }

    /// Makes the signal stop `target`, at once if it has been given. It does not keep it alive.
    pub(crate) fn attach(&self, target: &Arc<impl Stoppable + 'static>) {
        let mut listeners = self.lock();
        if listeners.has_begun {
            drop(listeners);
            return target.on_stop();
        }
        add(&mut listeners.targets, Arc::downgrade(target) as _);
    }

    /// Counts a loop that receives from `topic` among those that this signal ends, until the result is dropped.
    pub(crate) fn link(&self, topic: &Arc<TopicContext>) -> Arc<Link> {
        let mut listeners = self.lock();
        let link = listeners.chain.add(topic);
        let _links = listeners.has_begun.then(|| listeners.chain.release());
        drop(listeners);
        link
    }

    /// Calls `poll`, and also returns the signals that it has polled for the first time. That is how async
    /// workers, whose stop can be any future, find the chain that they belong to.
    pub(crate) fn find_polled<T>(poll: impl FnOnce() -> T) -> (T, Vec<Stop>) {
        struct Restore(Option<Vec<Stop>>);
        impl Drop for Restore {
            fn drop(&mut self) {
                POLLED.set(self.0.take());
            }
        }
        let _outer = Restore(POLLED.replace(Some(Vec::new())));
        (poll(), POLLED.take().unwrap_or_default())
    }

    /// Returns whether the signal has been given. If so, what [`Stop::stop`] promises holds already.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.signal.is_given.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, Listeners> {
        (self.signal.listeners.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds a listener. Every job may await a clone of its own, so those that are gone must not pile up.
fn add<T: ?Sized>(listeners: &mut Vec<Weak<T>>, new: Weak<T>) {
    push_shedding(listeners, new, |it| it.strong_count() > 0);
}

impl Future for Stop {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.task.is_none() {
            // The thread-local may already be destroyed during thread exit.
            let _ = POLLED.try_with(|it| it.borrow_mut().as_mut().map(|it| it.push(self.clone())));
        }
        if self.task.is_none() && !self.is_stopped() {
            let task = Arc::default();
            add(&mut self.lock().tasks, Arc::downgrade(&task));
            *self.task = Some(task);
        }
        if let Some(task) = &*self.task {
            task.register(context.waker());
        }
        match self.is_stopped() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }
}

impl Clone for Stop {
    fn clone(&self) -> Stop {
        Stop {
            signal: Arc::clone(&self.signal),
            task: AssertUnwindSafe(None),
        }
    }
}

impl fmt::Debug for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stop")
            .field("is_stopped", &self.is_stopped())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn waits_that_have_ended_take_no_memory() {
        let (stop, mut context) = (Stop::new(), Context::from_waker(Waker::noop()));
        for _ in 0..10_000 {
            assert!(Pin::new(&mut stop.clone()).poll(&mut context).is_pending());
        }
        assert!(stop.lock().tasks.capacity() < 16);
    }
}
