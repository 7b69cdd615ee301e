//! The messages that jobs send.

use std::sync::Arc;

use super::job::Job;
use super::job_topic::includes;
use super::worker::Worker;
use crate::error::SendError;
use crate::job_sends::JobSends;
use crate::producer::JobOutputs;
use crate::{Message, Receipt, Sender};

impl Job {
    /// Like [`Sender::send`], but the message is a [follow-up](super::Workers#sends-of-jobs) whatever its
    /// topic and whichever thread sends it: no backlog quota holds or refuses it.
    ///
    /// A job's plain sends to its workers' own topics are follow-ups already. Use this where the jobs of
    /// several workers send to each other's topics in a cycle, which the warning `wait_cycle` reports.
    ///
    /// Follow-ups count as backlog, so plain sends wait until the workers have caught up, and an
    /// evicting quota evicts as usual. They may use part of the reserved memory, so they wait only
    /// if jobs keep adding more than they free. [`Sender::flush`] waits for them too.
    ///
    /// # Errors
    /// Same as [`Sender::send`].
    pub fn send_follow_up<'m>(
        &self,
        sender: &Sender,
        message: impl Into<Message<'m>>,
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
    pub async fn send_follow_up_async<'m>(
        &self,
        sender: &Sender,
        message: impl Into<Message<'m>>,
    ) -> Result<Receipt, SendError> {
        sender.for_follow_ups().send_async(message).await
    }
}

impl Worker {
    /// Returns the means by which the pool and this worker learn what happens to its jobs' sends.
    pub(super) fn sends(&self) -> JobSends {
        let engine = self.run().workers.topic.wait_policy();
        let progress = self.shared_progress();
        JobSends::new(self.pools.watches(), engine.engine_id(), move |how| {
            progress.on_refusal(how)
        })
    }

    /// Returns the collector for the messages that its jobs send.
    pub(super) fn outputs(&self) -> JobOutputs {
        let engine = self.run().workers.topic.wait_policy();
        let topics = Arc::clone(&self.run().topics);
        JobOutputs::new(engine.engine_id(), move |to| {
            (topics.iter()).any(|it| includes(&it.0, to) || includes(to, &it.0))
        })
    }
}
