//! The signal that stops workers.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use super::outstanding::push_shedding;
use super::run::Run;
use crate::port::UserWaker;

/// Stops [`Workers::run`](super::Workers::run) from another thread, or from a job.
///
/// Its clones are the same signal, which can stop any number of runs. Dropping it stops nothing.
///
/// It is also a future that completes once the signal is given. So a clone can be the stop of
/// [`Workers::run_async`](super::Workers::run_async), or end a wait within a job.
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
    /// It is set while `listeners` is locked.
    is_given: AtomicBool,
    #[expect(
        clippy::disallowed_types,
        reason = "locked only at a stop, and when a run or a wait for it begins"
    )]
    listeners: std::sync::Mutex<Listeners>,
}

#[derive(Default)]
struct Listeners {
    runs: Vec<Weak<Run>>,
    tasks: Vec<Weak<UserWaker>>,
}

impl Stop {
    /// Creates a signal that has not been given.
    #[must_use]
    pub fn new() -> Stop {
        Stop::default()
    }

    /// Stops the workers, also those that are run later. It does not wait for running jobs. Once this
    /// returns, no thread takes another job. Async workers stop when their run is next polled.
    ///
    /// It takes a lock, so do not call it within a signal handler.
    pub fn stop(&self) {
        let mut listeners = self.lock();
        self.signal.is_given.store(true, Ordering::Release);
        for run in listeners.runs.drain(..).filter_map(|it| it.upgrade()) {
            run.stop(Ok(()));
        }
        // An executor may poll a task within its waker, and that task may use this signal.
        let tasks = std::mem::take(&mut listeners.tasks);
        drop(listeners);
        tasks
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.wake());
    }

    pub(super) fn attach(&self, run: &Arc<Run>) {
        let mut listeners = self.lock();
        match self.is_given() {
            true => run.stop(Ok(())),
            false => add(&mut listeners.runs, run),
        }
    }

    fn is_given(&self) -> bool {
        self.signal.is_given.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, Listeners> {
        (self.signal.listeners.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds a listener. Every job may await a clone of its own, so those that are gone must not pile up.
fn add<T>(listeners: &mut Vec<Weak<T>>, new: &Arc<T>) {
    push_shedding(listeners, Arc::downgrade(new), |it| it.strong_count() > 0);
}

impl Future for Stop {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.task.is_none() && !self.is_given() {
            let task = Arc::default();
            add(&mut self.lock().tasks, &task);
            *self.task = Some(task);
        }
        if let Some(task) = &*self.task {
            task.register(context.waker());
        }
        match self.is_given() {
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
            .field("is_stopped", &self.is_given())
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
