//! Sends that wait for room for a limited time.

use std::task::Waker;
use std::time::Duration;

use super::{Producer, Receipt};
use crate::error::{ReceiptError, SendError, TrySendError};
use crate::message::{AsMessage, Message};
use crate::wait::Waiter;

impl Producer {
    /// Like [`Producer::send`], but waits for room in the queue for at most `timeout`.
    ///
    /// # Errors
    /// Returns [`TrySendError::Full`] after the timeout, and otherwise fails like
    /// [`Producer::send`]. Nothing was sent, and the error contains `message`.
    pub fn send_timeout<M: AsMessage>(
        &mut self,
        message: M,
        timeout: Duration,
    ) -> Result<Receipt, TrySendError<M>> {
        let sent = self.send_within(message.as_message(), timeout);
        sent.map_err(|error| error.with(message))
    }

    pub(super) fn send_within(
        &mut self,
        message: Message<'_>,
        timeout: Duration,
    ) -> Result<Receipt, TrySendError<()>> {
        match self.try_send_borrowed(message) {
            Err(TrySendError::Full(())) => {}
            outcome => return outcome,
        }
        let room = self.block_for_room(message.framed_bytes(), Some(timeout));
        self.queue_if_reserved(&message, room)
    }

    /// The blocking form of [`Producer::ready`]. Returns `Ok(false)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Producer::ready`], and `WouldBlock` instead of a wait on a thread that runs a shard.
    pub fn ready_timeout(&mut self, timeout: Duration) -> Result<bool, SendError> {
        let attempt = |this: &mut Self, waker: Option<&Waker>| {
            if let Some(waker) = waker {
                this.wait_for_space(waker);
            }
            let is_ready = this
                .has_room()
                .map(|it| it && this.handle.poll_memory(waker));
            (is_ready != Ok(false)).then_some(is_ready)
        };
        let mut outcome = attempt(self, None);
        if outcome.is_none() && !timeout.is_zero() {
            if !self.waiter.may_block() {
                let topic = self.topic.name.clone();
                return Err(SendError::WouldBlock { topic });
            }
            outcome = Waiter::wait_in(self, |it| &mut it.waiter, Some(timeout), attempt);
        }
        outcome.unwrap_or(Ok(false))
    }

    /// Like [`Producer::flush`], but returns `Ok(false)` after `timeout`. The call can be repeated.
    ///
    /// # Errors
    /// Same as [`Producer::flush`].
    pub fn flush_timeout(&mut self, timeout: Duration) -> Result<bool, ReceiptError> {
        let mut waiter = self.waiter.clone();
        let flushed = flush_within(&mut waiter, timeout, |waker| self.try_flush(waker));
        self.waiter = waiter;
        flushed
    }
}

/// Repeats `try_flush` until it has an outcome. Returns `Ok(false)` after `timeout`.
pub(super) fn flush_within(
    waiter: &mut Waiter,
    timeout: Duration,
    mut try_flush: impl FnMut(Option<&Waker>) -> Option<Result<(), ReceiptError>>,
) -> Result<bool, ReceiptError> {
    let mut outcome = try_flush(None);
    if outcome.is_none() && !timeout.is_zero() {
        if !waiter.may_block() {
            return Err(ReceiptError::WouldBlock);
        }
        outcome = waiter.wait(Some(timeout), try_flush);
    }
    Ok(outcome.transpose()?.is_some())
}
