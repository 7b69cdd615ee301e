//! Requests in flight.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton_shard::Warnings;

use crate::eager;
use crate::error::{Action, Error};
use crate::port::{NoReply, ReplyFrom};
use crate::wait::{WaitPolicy, Waiter};

/// A thread that has been blocked on a request for this long logs a warning.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// The future result of a request, returned by the `begin` methods.
///
/// The request is submitted when the `Pending` is created. To get the result, `.await` it on any
/// executor, call [`wait`](Pending::wait), or pass it to
/// [`Driver::run_until`](crate::Driver::run_until). Do not poll it after it has completed.
///
/// # Order
/// A send that follows the `begin` call is stored after the request has taken effect, if the request
/// decides what becomes of the entry: it creates, attaches to, moves, pauses or deletes a
/// subscription, changes a policy or a rate, terminates the topic or fences its producers. You need
/// not await the result first. The topic's sends wait in their queues meanwhile, which on a durable
/// topic can take as long as a write of its metadata.
///
/// # Cancel safety
/// Dropping a `Pending` does not cancel the request. If the request opens a producer, consumer or
/// handler, that handle is closed again before any later open.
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
    ) -> Pending<T>
    where
        T: 'static,
    {
        Pending::of_boxed_future(wait, Box::pin(future))
    }

    /// The future is a trait object, so that this is compiled once for each type of result.
    #[inline(never)]
    fn of_boxed_future(
        wait: WaitPolicy,
        mut future: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> Pending<T>
    where
        T: 'static,
    {
        // `try_take` and a spinning wait poll without a waker. Such a poll may make the future send
        // its next request, and the reply to that must still wake a task that polled earlier. So
        // every poll uses the latest waker that was given.
        let mut latest = Waker::noop().clone();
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

    /// Like [`Pending::of_future`], but the future proceeds without being polled. It must not block
    /// or call the user's code.
    pub(crate) fn eager(
        wait: WaitPolicy,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Pending<T>
    where
        T: Send + 'static,
    {
        let owner = eager::Owner::new(wait, future);
        Pending::new(wait, move |waker| owner.attempt(waker))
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
        self.adopt = Some(|mut attempt| {
            // The reply arrives on the shard's thread, where dropping the result detaches the handle.
            eager::detach(poll_fn(move |context| {
                attempt(Some(context.waker())).map_or(Poll::Pending, |_| Poll::Ready(()))
            }));
        });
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
        let value = self.block(None);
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
        self.block(Some(timeout))
    }

    fn block(&mut self, timeout: Option<Duration>) -> Option<T> {
        let (policy, mut value) = (self.wait, None);
        policy.block_until(timeout, WARN_AFTER, &mut |waker| {
            value = self.attempt(waker);
            value.is_some()
        });
        value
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

impl<E: Send + 'static> Pending<Result<(), E>> {
    /// Completes when all `requests` have, with the first error.
    pub(crate) fn all(wait: WaitPolicy, requests: Vec<Self>) -> Self {
        Pending::of_future(wait, async move {
            let mut result = Ok(());
            for request in requests {
                let answer = request.await;
                result = result.and(answer);
            }
            result
        })
    }
}

impl WaitPolicy {
    /// Blocks until `is_done` returns `true` or `timeout` elapses. A stalled shard cannot report
    /// itself, so a wait without a timeout logs a warning once it has lasted for `warn_after`.
    ///
    /// Requests have dozens of result types. The closure is a trait object so that the waiting loop is
    /// compiled once, and not for each of them.
    fn block_until(
        self,
        timeout: Option<Duration>,
        warn_after: Duration,
        is_done: &mut dyn FnMut(Option<&Waker>) -> bool,
    ) {
        // Callers that share code with a timed variant pass `Duration::MAX` for no timeout.
        let timeout = timeout.filter(|&it| it != Duration::MAX);
        let mut wait =
            |timeout| Waiter::new(self).wait(timeout, |waker| is_done(waker).then_some(()));
        if wait(timeout.or(Some(warn_after))).is_none() && timeout.is_none() {
            pelton_shard::warning!(
                Warnings::of_process(),
                RequestWaiting,
                "a request has blocked thread {:?} for {warn_after:?}",
                std::thread::current().name().unwrap_or("unnamed")
            );
            wait(None);
        }
    }

    /// Blocks for a future that sends requests, and cannot be a [`Pending`] because it borrows.
    pub(crate) fn block_on<F: Future>(self, future: F) -> F::Output {
        let (mut future, mut output) = (pin!(future), None);
        self.block_until(None, WARN_AFTER, &mut |waker| {
            // No other task polls the future, and this thread passes its waker before it sleeps.
            let mut context = Context::from_waker(waker.unwrap_or(Waker::noop()));
            if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
                output = Some(value);
            }
            output.is_some()
        });
        output.expect("a wait without a timeout returns a value")
    }

    /// Sends a request with `begin`, and blocks for its result. On a thread that runs a shard, fails
    /// without calling `begin`, because a request cannot be taken back.
    pub(crate) fn call<T>(
        self,
        action: Action,
        begin: impl FnOnce() -> Pending<Result<T, Error>>,
    ) -> Result<T, Error> {
        (self.try_call(begin)).unwrap_or_else(|| Err(action.would_block()))
    }

    /// Like [`WaitPolicy::call`], but returns `None` on a thread that runs a shard.
    pub(crate) fn try_call<T>(self, begin: impl FnOnce() -> Pending<T>) -> Option<T> {
        if !self.may_block() {
            return None;
        }
        with_blocking_call(true, begin).wait().ok()
    }
}

thread_local! {
    static IS_BLOCKING_CALL: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the caller will block for the result of a request that is begun now. No send can
/// then be known to follow the request, so the topic's other producers need not wait for it.
pub(crate) fn is_blocking_call() -> bool {
    IS_BLOCKING_CALL.get()
}

/// Runs `begin` with that result of [`is_blocking_call`].
pub(crate) fn with_blocking_call<T>(is_blocking: bool, begin: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_BLOCKING_CALL.set(self.0);
        }
    }
    let _restore = Restore(IS_BLOCKING_CALL.replace(is_blocking));
    begin()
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

/// [`Pending::wait`] fails with itself on a thread that runs a shard. This drops it.
impl<T> From<Pending<T>> for Error {
    fn from(_: Pending<T>) -> Error {
        Error::wait_would_deadlock()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_without_a_timeout_is_logged_and_it_continues() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap());
        let _default = tracing::subscriber::set_default(subscriber.finish());
        let warnings = || {
            pelton_sys::logging::flush(Duration::from_secs(60));
            let text = std::fs::read_to_string(file.path()).unwrap();
            text.matches("request_waiting").count()
        };
        let (policy, brief) = (WaitPolicy::DETACHED, Duration::from_millis(1));

        policy.block_until(None, brief, &mut |_| true);
        policy.block_until(Some(2 * brief), brief, &mut |_| false);
        assert_eq!(warnings(), 0);

        for (timeout, total) in [(None, 1), (Some(Duration::MAX), 2)] {
            // The thread passes its waker before each sleep, and nothing ends the first one early.
            let mut sleeps = 0;
            policy.block_until(timeout, brief, &mut |waker| {
                sleeps += u32::from(waker.is_some());
                sleeps == 2
            });
            assert_eq!((sleeps, warnings()), (2, total));
        }
    }
}
