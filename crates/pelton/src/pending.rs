//! Requests in flight.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::port::{Control, NoReply, PushError, ReplyFrom, ShardHandle};
use crate::wait::{WaitPolicy, Waiter};

/// The future result of a request, returned by the `begin` methods.
///
/// The request is submitted when the `Pending` is created. To get the result, `.await` it on any
/// executor, call [`wait`](Pending::wait), or pass it to
/// [`Driver::run_until`](crate::Driver::run_until). Do not poll it after it has completed.
///
/// # Cancel safety
/// Dropping a `Pending` does not cancel a request that the shard has accepted. If the request opens
/// a producer, consumer or handler, that handle is closed again before any later open.
#[must_use = "dropping a `Pending` discards its result and closes any handle it opens"]
pub struct Pending<T> {
    /// `None` once complete.
    attempt: Option<Attempt<T>>,
    ready: Option<T>,
    /// Takes over an incomplete attempt on drop.
    adopt: Option<fn(Attempt<T>)>,
    /// Runs after that.
    cancel: Option<Box<dyn FnOnce() + Send>>,
    wait: WaitPolicy,
}

type Attempt<T> = Box<dyn FnMut(Option<&Waker>) -> Option<T> + Send>;

impl<T> Pending<T> {
    /// Runs `attempt` once immediately, which sends the request.
    pub(crate) fn new(
        wait: WaitPolicy,
        attempt: impl FnMut(Option<&Waker>) -> Option<T> + Send + 'static,
    ) -> Pending<T> {
        let attempt: Option<Attempt<T>> = Some(Box::new(attempt));
        let mut pending = Pending {
            attempt,
            ready: None,
            adopt: None,
            cancel: None,
            wait,
        };
        pending.ready = pending.attempt(None);
        pending
    }

    /// Wraps a future that may send several requests, one after the other.
    pub(crate) fn of_future(
        wait: WaitPolicy,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Pending<T> {
        // An attempt without a waker may send the next request, whose reply must still wake the
        // task that awaits this.
        let (mut future, mut latest) = (Box::pin(future), Waker::noop().clone());
        Pending::new(wait, move |waker| {
            if let Some(waker) = waker {
                latest.clone_from(waker);
            }
            match future.as_mut().poll(&mut Context::from_waker(&latest)) {
                Poll::Ready(value) => Some(value),
                Poll::Pending => None,
            }
        })
    }

    /// Creates a `Pending` that is already complete.
    pub(crate) fn ready(value: T) -> Pending<T> {
        Pending {
            attempt: None,
            ready: Some(value),
            adopt: None,
            cancel: None,
            wait: WaitPolicy::DETACHED,
        }
    }

    /// Ensures that the result is produced and dropped even if `self` is dropped first.
    pub(crate) fn complete_on_drop(mut self) -> Pending<T>
    where
        T: 'static,
    {
        self.adopt = Some(Orphan::adopt);
        self
    }

    /// Like [`Pending::complete_on_drop`], and then calls `cancel`.
    pub(crate) fn cancel_on_drop(mut self, cancel: Box<dyn FnOnce() + Send>) -> Pending<T>
    where
        T: 'static,
    {
        self.cancel = Some(cancel);
        self.complete_on_drop()
    }

    /// Blocks until the result is available.
    ///
    /// # Errors
    /// Returns `self` if waiting would deadlock because this thread runs a shard.
    pub fn wait(mut self) -> Result<T, Pending<T>> {
        if let Some(value) = self.try_take() {
            return Ok(value);
        }
        if !self.wait.may_block() {
            return Err(self);
        }
        let value = Waiter::new(self.wait).wait(None, |waker| self.attempt(waker));
        Ok(value.expect("a wait without a timeout returns a value"))
    }

    /// Blocks for at most `timeout`.
    ///
    /// Returns `None` on timeout, or if waiting would deadlock. The call can be repeated.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<T> {
        let value = self.try_take();
        if value.is_some() || !self.wait.may_block() {
            return value;
        }
        Waiter::new(self.wait).wait(Some(timeout), |waker| self.attempt(waker))
    }

    /// Takes the result if it is available, without blocking.
    pub fn try_take(&mut self) -> Option<T> {
        self.attempt(None)
    }

    fn attempt(&mut self, waker: Option<&Waker>) -> Option<T> {
        if self.ready.is_some() {
            return self.ready.take();
        }
        let value = self.attempt.as_mut()?(waker);
        if value.is_some() {
            self.attempt = None;
        }
        value
    }
}

impl WaitPolicy {
    /// Sends a request with `begin`, and blocks for its result. On a thread that runs a shard, returns
    /// `would_block` without calling `begin`, because a request cannot be taken back.
    pub(crate) fn call<T, E>(
        self,
        would_block: E,
        begin: impl FnOnce() -> Pending<Result<T, E>>,
    ) -> Result<T, E> {
        if !self.may_block() {
            return Err(would_block);
        }
        begin().wait().unwrap_or(Err(would_block))
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        if self.ready.is_none()
            && let (Some(adopt), Some(attempt)) = (self.adopt, self.attempt.take())
        {
            adopt(attempt);
            if let Some(cancel) = self.cancel.take() {
                cancel();
            }
        }
    }
}

// No field is structurally pinned.
impl<T> Unpin for Pending<T> {}

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.attempt(Some(context.waker()))
            .map_or(Poll::Pending, Poll::Ready)
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending")
            .field("ready", &self.ready.is_some())
            .finish_non_exhaustive()
    }
}

/// The attempt of a dropped [`Pending`]. It acts as its own waker: the reply completes it on the
/// shard's thread, where dropping the result detaches the handle.
struct Orphan<T> {
    /// A one-slot channel that holds the attempt except while it runs.
    put: Sender<Attempt<T>>,
    take: Receiver<Attempt<T>>,
    woken: AtomicBool,
}

impl<T: 'static> Orphan<T> {
    /// The request is abandoned if the control lane is still full after this many attempts.
    const ATTEMPTS: u32 = 100;

    fn adopt(attempt: Attempt<T>) {
        let (put, take) = bounded(1);
        let _ = put.try_send(attempt);
        Arc::new(Orphan {
            put,
            take,
            woken: AtomicBool::new(false),
        })
        .run();
    }

    fn run(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        for _ in 0..Self::ATTEMPTS {
            let Ok(mut attempt) = self.take.try_recv() else {
                return;
            };
            self.woken.store(false, Ordering::Release);
            if attempt(Some(&waker)).is_some() {
                return;
            }
            let _ = self.put.try_send(attempt);
            // A wake-up while the slot was empty could not run the attempt, so run it again.
            if !self.woken.load(Ordering::Acquire) {
                return;
            }
        }
        drop(self.take.try_recv());
    }
}

impl<T: 'static> Wake for Orphan<T> {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.run();
    }
}

/// A control item on its way into a shard's lane.
pub(crate) struct Outgoing {
    handle: ShardHandle,
    unsent: Option<Control>,
}

impl Outgoing {
    pub(crate) fn new(handle: ShardHandle, control: Control) -> Outgoing {
        let unsent = Some(control);
        Outgoing { handle, unsent }
    }

    /// Sends the item unless it has been sent, and then polls for its reply. Fails with `stopped` if the
    /// shard has stopped.
    pub(crate) fn poll<T, E>(
        &mut self,
        waker: Option<&Waker>,
        stopped: E,
        reply: impl FnOnce() -> Option<Result<T, E>>,
    ) -> Option<Result<T, E>> {
        let Some(control) = self.unsent.take() else {
            return reply();
        };
        match self.handle.control(control) {
            Ok(()) => reply(),
            Err(PushError::Closed(_)) => Some(Err(stopped)),
            Err(PushError::Full(control)) => {
                self.unsent = Some(control);
                // Lanes do not signal free space, but this one is short, so poll again at once.
                if let Some(waker) = waker {
                    waker.wake_by_ref();
                }
                None
            }
        }
    }
}

/// Takes the reply, or registers `waker` if one is given.
pub(crate) fn poll_reply<A>(
    receiver: &ReplyFrom<A>,
    waker: Option<&Waker>,
) -> Option<Result<A, NoReply>> {
    match waker {
        None => receiver.try_take().transpose(),
        Some(waker) => match receiver.poll(waker) {
            Poll::Pending => None,
            Poll::Ready(reply) => Some(reply),
        },
    }
}
