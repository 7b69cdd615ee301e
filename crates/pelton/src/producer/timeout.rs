//! Sends that wait for room for a limited time.

use std::time::Duration;

use super::{Producer, Receipt};
use crate::error::TrySendError;
use crate::message::Message;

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
}
