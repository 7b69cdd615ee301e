//! A oneshot channel that supports both blocking and polling.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crossbeam_utils::atomic::AtomicCell;
use pelton_sys::Flag;
use pelton_sys::fork::Process;

use super::Precedence;
use super::UserWaker;

/// Creates a reply channel.
#[must_use]
pub fn reply<T>() -> (ReplyTo<T>, ReplyFrom<T>) {
    let slot = Arc::new(Slot {
        value: AtomicCell::new(None),
        is_over: AtomicBool::new(false),
        waker: UserWaker::default(),
    });
    let to = ReplyTo {
        slot: Arc::clone(&slot),
        precedence: Precedence::default(),
    };
    let from = ReplyFrom {
        slot,
        process: Process::default(),
    };
    (to, from)
}

/// The state that the sender and the receiver share.
///
/// The value is boxed, so that one exchange of a pointer publishes it. A channel first claims a place and then
/// fills it, and its receiver spins in between. With a real-time priority, that receiver would never let a
/// preempted sender finish.
struct Slot<T> {
    value: AtomicCell<Option<Box<T>>>,
    /// Set when the sender is dropped, and so after any value.
    is_over: AtomicBool,
    waker: UserWaker,
}

const _: () = assert!(AtomicCell::<Option<Box<u8>>>::is_lock_free());

impl<T> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Slot").field("is_over", &self.is_over)).finish_non_exhaustive()
    }
}

/// The sender of a reply. Dropping it makes the receiver return [`NoReply`].
#[derive(Debug)]
pub struct ReplyTo<T> {
    slot: Arc<Slot<T>>,
    precedence: Precedence,
}

impl<T> ReplyTo<T> {
    pub(super) fn precedence(&self) -> &Precedence {
        &self.precedence
    }

    pub(super) fn set_precedence(&mut self, precedence: Precedence) {
        self.precedence = precedence;
    }

    /// Sends the reply without blocking. It is discarded if the receiver was dropped.
    pub fn send(mut self, value: T) {
        // First, so that a send that follows the reply has nothing to wait for.
        self.precedence = Precedence::default();
        self.slot.value.store(Some(Box::new(value)));
    }
}

impl<T> Drop for ReplyTo<T> {
    fn drop(&mut self) {
        self.slot.is_over.store(true, Ordering::Release);
        self.slot.waker.wake();
    }
}

/// The receiver of a reply, and a future of it. In a forked child it returns [`NoReply`].
#[derive(Debug)]
pub struct ReplyFrom<T> {
    slot: Arc<Slot<T>>,
    process: Process,
}

impl<T> Drop for ReplyFrom<T> {
    fn drop(&mut self) {
        if !self.process.is_current() {
            // The value belongs to the parent, and its destructor may need threads that only that has.
            std::mem::forget(Arc::clone(&self.slot));
        }
    }
}

/// The shard stopped or dropped the request without replying.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the engine stopped before it answered")]
pub struct NoReply;

impl<T> ReplyFrom<T> {
    /// Blocks until the reply arrives. Must not be called on a shard's thread.
    ///
    /// # Errors
    /// Fails if the sender was dropped.
    pub fn wait(self) -> Result<T, NoReply> {
        block_on(self)
    }

    /// Like [`ReplyFrom::wait`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Fails if the sender was dropped.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<Option<T>, NoReply> {
        let woken = Arc::new(Flag::default());
        if let Poll::Ready(result) = self.poll(&Waker::from(Arc::clone(&woken))) {
            return result.map(Some);
        }
        // Only the end of the sender wakes it.
        woken.wait(Some(timeout));
        self.try_take()
    }

    /// Takes the reply if it has arrived.
    ///
    /// # Errors
    /// Fails if the sender was dropped.
    pub fn try_take(&self) -> Result<Option<T>, NoReply> {
        if !self.process.is_current() {
            return Err(NoReply);
        }
        // A receiver that polls only reads until the sender is done, and so leaves it the cache line.
        if !self.slot.is_over.load(Ordering::Acquire) {
            return Ok(None);
        }
        Ok(Some(*self.slot.value.take().ok_or(NoReply)?))
    }

    /// Takes the reply, or registers `waker`.
    pub fn poll(&self, waker: &Waker) -> Poll<Result<T, NoReply>> {
        self.slot.waker.register(waker);
        match self.try_take() {
            Ok(None) => Poll::Pending,
            Ok(Some(value)) => Poll::Ready(Ok(value)),
            Err(none) => Poll::Ready(Err(none)),
        }
    }
}

impl<T> Future for ReplyFrom<T> {
    type Output = Result<T, NoReply>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ReplyFrom::poll(&self, context.waker())
    }
}

/// Runs a future that awaits replies on this thread, which must not be a shard's.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let woken = Arc::new(Flag::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut future = std::pin::pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => woken.wait(None),
        };
        woken.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_arrives_once_and_a_dropped_sender_is_reported() {
        let (to, from) = reply();
        assert!(from.poll(Waker::noop()).is_pending());
        to.send(7);
        assert_eq!(from.poll(Waker::noop()), Poll::Ready(Ok(7)));
        assert_eq!(from.wait(), Err(NoReply));

        let (to, from) = reply::<u8>();
        drop(to);
        assert_eq!(from.try_take(), Err(NoReply));
    }
}
