//! Waiting for the reply to a request.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::Receipt;

use crate::error::ReplyError;
use crate::port::nanos;
use crate::reply::{Mailbox, Origin, Reply, ReplyTo, Ticket};
use crate::wait::Waiter;

/// The future reply to a request. Returned by
/// [`Producer::send_request`](crate::Producer::send_request) and its variants.
///
/// `.await` it on any executor, call [`wait`](PendingReply::wait), or check it with
/// [`try_take`](PendingReply::try_take). It can be sent to another thread and outlive its producer.
/// A reply that has arrived is returned even if the timeout has passed since.
///
/// # Cancel safety
/// Dropping it does not withdraw the request. The reply is then discarded.
#[must_use = "dropping a `PendingReply` discards the reply"]
pub struct PendingReply {
    /// `None` once the outcome was returned.
    ticket: Option<Ticket>,
    /// `None` until the request is queued.
    receipt: Option<Receipt>,

    /// On the engine's clock.
    deadline_ns: u64,
    origin: Arc<Origin>,
}

impl PendingReply {
    /// Starts the timeout of a request that is about to be sent.
    pub(super) fn new(mailbox: &mut Mailbox, timeout: Duration) -> (PendingReply, ReplyTo) {
        let ((ticket, to), origin) = (mailbox.open(), Arc::clone(mailbox.origin()));
        let pending = PendingReply {
            ticket: Some(ticket),
            receipt: None,

            deadline_ns: origin.shard.now_ns().saturating_add(nanos(timeout)),
            origin,
        };
        (pending, to)
    }

    pub(super) fn record_sent(&mut self, receipt: Receipt) {
        self.receipt = Some(receipt);
    }

    /// Returns the outcome if it is known, without blocking.
    ///
    /// On the thread of a [`Driver`](crate::Driver), call it after running the engine and before
    /// sleeping. After `None`, the reply or the timeout ends that sleep.
    pub fn try_take(&mut self) -> Option<Result<Reply, ReplyError>> {
        let is_driver = !self.origin.topic.wait_policy().may_block();
        let waker = is_driver.then(|| self.origin.driver.clone());
        self.attempt(waker.as_ref())
    }

    /// Blocks until the reply arrives or the request's timeout has passed.
    ///
    /// # Errors
    /// Same as [`Producer::request`](crate::Producer::request). The call can be repeated after
    /// `WouldBlock`.
    pub fn wait(&mut self) -> Result<Reply, ReplyError> {
        let mut waiter = Waiter::new(self.origin.topic.wait_policy());
        if waiter.may_block() {
            return self.wait_with(&mut waiter);
        }
        self.attempt(None).unwrap_or_else(|| {
            let topic = self.topic();
            Err(ReplyError::WouldBlock { topic })
        })
    }

    /// Like [`PendingReply::wait`], but returns `None` after `timeout` if the request has time left.
    /// The call can then be repeated.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<Result<Reply, ReplyError>> {
        let mut waiter = Waiter::new(self.origin.topic.wait_policy());
        let left_ns = self.deadline_ns.saturating_sub(self.origin.shard.now_ns());
        if !waiter.may_block() || left_ns <= nanos(timeout) {
            return Some(self.wait());
        }
        waiter.wait(Some(timeout), |it| self.attempt(it))
    }

    /// Blocks until the reply or the deadline. The wait uses the thread's own timeout rather than
    /// only the shard's alarm, so a stalled shard does not delay it.
    pub(super) fn wait_with(&mut self, waiter: &mut Waiter) -> Result<Reply, ReplyError> {
        let left_ns = self.deadline_ns.saturating_sub(self.origin.shard.now_ns());
        let outcome = waiter.wait(Some(Duration::from_nanos(left_ns)), |it| self.attempt(it));
        outcome.unwrap_or_else(|| {
            let topic = self.topic();
            self.give_up(ReplyError::Timeout { topic })
        })
    }

    /// Returns whether the timeout has passed, after registering `waker`.
    pub(super) fn is_due(&self, waker: Option<&Waker>) -> bool {
        if let (Some(waker), Some(ticket)) = (waker, &self.ticket) {
            ticket.register(waker, &self.origin.shard, self.deadline_ns);
        }
        self.origin.shard.now_ns() >= self.deadline_ns
    }

    fn attempt(&mut self, waker: Option<&Waker>) -> Option<Result<Reply, ReplyError>> {
        let Some(ticket) = &self.ticket else {
            return Some(Err(ReplyError::Finished));
        };
        if !ticket.has_reply() {
            if let Some(error) = self.failure(waker) {
                return Some(self.give_up(error));
            }
            // `failure` has only just registered the waker. A reply that arrived before that woke
            // nobody, so check again.
            if !ticket.has_reply() {
                return None;
            }
        }
        self.ticket.take().map(Reply::new).map(Ok)
    }

    /// Ends the request with `error`, unless a reply has been accepted in the meantime.
    fn give_up(&mut self, error: ReplyError) -> Result<Reply, ReplyError> {
        let answered = self.ticket.take().and_then(Ticket::withdraw);
        answered.map(Reply::new).ok_or(error)
    }

    /// Returns the reason to stop waiting, after registering `waker`.
    fn failure(&self, waker: Option<&Waker>) -> Option<ReplyError> {
        let is_due = self.is_due(waker);
        let stored = self.receipt.as_ref().and_then(|it| it.poll_result(waker));
        let topic = || self.topic();
        match stored {
            Some(Err(error)) => Some(error.into()),
            Some(Ok(_)) if self.receipt.as_ref().is_some_and(Receipt::is_duplicate) => {
                Some(ReplyError::Duplicate { topic: topic() })
            }
            _ if self.origin.topic.wait_policy().is_forked() => {
                Some(ReplyError::Forked { topic: topic() })
            }
            _ if self.origin.shard.is_closed() => Some(ReplyError::Closed { topic: topic() }),
            _ => is_due.then(|| ReplyError::Timeout { topic: topic() }),
        }
    }

    fn topic(&self) -> String {
        self.origin.topic.name.clone()
    }
}

impl Future for PendingReply {
    type Output = Result<Reply, ReplyError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.attempt(Some(context.waker()))
            .map_or(Poll::Pending, Poll::Ready)
    }
}

impl fmt::Debug for PendingReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingReply")
            .field("topic", &self.origin.topic.name)
            .finish_non_exhaustive()
    }
}
