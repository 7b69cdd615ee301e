//! Sends that wait for room for a limited time.

use std::task::Waker;
use std::time::Duration;

use super::{Producer, Receipt};
use crate::error::{ReceiptError, SendError, TrySendError};
use crate::message::Message;
use crate::wait::Waiter;

impl Producer {
    /// Like [`Producer::send`], but waits for room in the queue for at most `timeout`.
    ///
    /// # Errors
    /// Returns [`TrySendError::Full`] after the timeout, and otherwise fails like
    /// [`Producer::send`]. Nothing was sent, and the error contains `payload`.
    pub fn send_timeout<P: AsRef<[u8]>>(
        &mut self,
        payload: P,
        timeout: Duration,
    ) -> Result<Receipt, TrySendError<P>> {
        let sent = self.send_message_timeout(Message::new(payload.as_ref()), timeout);
        let sent = sent.map_err(|error| error.with(()));
        sent.map_err(|error| error.with(payload))
    }

    /// Like [`Producer::send_timeout`], for a [`Message`].
    ///
    /// # Errors
    /// Same as [`Producer::send_timeout`].
    #[expect(clippy::result_large_err, reason = "returns the unsent message")]
    pub fn send_message_timeout<'m>(
        &mut self,
        message: Message<'m>,
        timeout: Duration,
    ) -> Result<Receipt, TrySendError<Message<'m>>> {
        match self.try_send_message(message) {
            Err(TrySendError::Full(_)) => {}
            outcome => return outcome,
        }
        let room = self.block_for_room(message.framed_bytes(), Some(timeout));
        self.queue_if_reserved(message, room)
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
