//! Futures that proceed while nobody polls them, because each reply does that on the shard's thread.
//!
//! An ordinary future takes its next step only when its owner polls it. That is too late if sends
//! wait for the step, because the owner may wait for a receipt first. And a request whose owner has
//! dropped it must still close the handle that it opens.
#![expect(
    clippy::disallowed_types,
    reason = "held for one step of a request, and a shard never waits for the future's lock"
)]

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::task::{Context, Poll, Wake, Waker};

use crossbeam_utils::atomic::AtomicCell;

use crate::port::UserWaker;
use crate::wait::WaitPolicy;

struct Task<T> {
    /// `None` once it is complete or cancelled.
    future: Mutex<Option<Pin<Box<dyn Future<Output = T> + Send>>>>,
    result: AtomicCell<Option<Box<T>>>,
    /// Makes the thread that is polling the future poll it again.
    woken: AtomicBool,
    owner: UserWaker,
}

/// Drops the future and its result, which closes their handles before any later open.
pub(crate) struct Owner<T>(Arc<Task<T>>, WaitPolicy);

/// Runs a future without an owner. The wakers that it has registered keep it alive.
pub(crate) fn detach(future: impl Future<Output = ()> + Send + 'static) {
    Task::new(future).run();
}

impl<T: Send + 'static> Owner<T> {
    /// The future starts with the first [`Owner::attempt`].
    pub(crate) fn new(wait: WaitPolicy, future: impl Future<Output = T> + Send + 'static) -> Self {
        Owner(Task::new(future), wait)
    }

    /// Takes the result, or registers `waker` if one is given.
    pub(crate) fn attempt(&self, waker: Option<&Waker>) -> Option<T> {
        if let Some(waker) = waker {
            self.0.owner.register(waker);
        }
        // Replies normally drive the future, but two cases have none: the first poll, which sends
        // the first request, and a forked child, where a poll finds the engine closed but nothing
        // wakes the task.
        self.0.run();
        self.0.result.take().map(|it| *it)
    }
}

impl<T> Drop for Owner<T> {
    fn drop(&mut self) {
        // In a forked child, a thread that no longer exists may hold the lock.
        if !self.1.is_forked() {
            let future = lock(&self.0.future).take();
            let result = self.0.result.take();
            drop((future, result));
        }
    }
}

impl<T: Send + 'static> Task<T> {
    fn new(future: impl Future<Output = T> + Send + 'static) -> Arc<Task<T>> {
        Arc::new(Task {
            future: Mutex::new(Some(Box::pin(future))),
            result: AtomicCell::new(None),
            woken: AtomicBool::new(false),
            owner: UserWaker::default(),
        })
    }

    /// Polls the future, or leaves that to the thread that is already polling it. Returns true if this
    /// call has completed it.
    fn run(self: &Arc<Self>) -> bool {
        let waker = Waker::from(Arc::clone(self));
        self.woken.store(true, Ordering::SeqCst);
        loop {
            // Several threads can wake the task at once, and a shard must not wait for the lock. So
            // each sets `woken` and then tries the lock, and the holder checks `woken` after
            // unlocking. The fence orders both pairs of steps, so either this thread gets the lock
            // or the holder sees the flag and polls again.
            fence(Ordering::SeqCst);
            if !self.woken.load(Ordering::SeqCst) {
                return false;
            }
            let mut slot = match self.future.try_lock() {
                Ok(slot) => slot,
                Err(TryLockError::Poisoned(error)) => error.into_inner(),
                Err(TryLockError::WouldBlock) => return false,
            };
            self.woken.swap(false, Ordering::SeqCst);
            let Some(future) = slot.as_mut() else {
                return false;
            };
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                *slot = None;
                self.result.store(Some(Box::new(value)));
                return true;
            }
        }
    }
}

impl<T: Send + 'static> Wake for Task<T> {
    fn wake(self: Arc<Self>) {
        if self.run() {
            self.owner.wake();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
