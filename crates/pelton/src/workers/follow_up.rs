//! The messages that jobs send.

use std::sync::Arc;

use super::job::Job;
use super::worker::Worker;
use crate::error::SendError;
use crate::job_sends::JobSends;
use crate::message::AsMessage;
use crate::{Receipt, Sender};

impl Job {
    /// Like [`Sender::send`], but the message is a [follow-up](super::Workers#sends-of-jobs) whatever its
    /// topic and whichever thread sends it: no backlog quota holds or refuses it.
    ///
    /// A job's plain sends are follow-ups already where they close a cycle of workers. Use this for a cycle
    /// that leads through another thread, a stage or a consumer's loop.
    ///
    /// Follow-ups count as backlog, so plain sends wait until the workers have caught up, and an
    /// evicting quota evicts as usual. They may use part of the reserved memory, so they wait only
    /// if jobs keep adding more than they free. [`Sender::flush`] waits for them too.
    ///
    /// # Errors
    /// Same as [`Sender::send`].
    pub fn send_follow_up(
        &self,
        sender: &Sender,
        message: impl AsMessage,
    ) -> Result<Receipt, SendError> {
        sender.for_follow_ups().send(message)
    }

    /// Like [`Job::send_follow_up`], but waits asynchronously.
    ///
    /// # Errors
    /// Same as [`Sender::send_async`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: the message is queued only by the poll that returns its receipt.
    pub async fn send_follow_up_async(
        &self,
        sender: &Sender,
        message: impl AsMessage,
    ) -> Result<Receipt, SendError> {
        sender.for_follow_ups().send_async(message).await
    }
}

impl Worker {
    /// Returns the means by which the pool and this worker learn what happens to its jobs' sends.
    pub(super) fn sends(&self) -> JobSends {
        let engine_id = self.run().workers.topic.wait_policy().engine_id();
        let (routes, outputs) = (Arc::clone(&self.run().routes), Arc::clone(&self.outputs));
        let progress = self.shared_progress();
        let on_refusal = move |how| progress.on_refusal(how);
        JobSends::new(self.pools.watches(), engine_id, routes, outputs, on_refusal)
    }
}
