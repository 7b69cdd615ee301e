//! The messages that jobs send.

use super::job::Job;
use super::worker::Worker;
use crate::error::SendError;
use crate::job_sends::JobSends;
use crate::{Message, Receipt, Sender};

impl Job {
    /// Like [`Sender::send`], but the topic's backlog quota neither holds nor refuses the message.
    /// The limits of memory and disk still apply.
    ///
    /// Use it for the jobs that a job adds to a topic that its workers serve. At the quota, a plain
    /// send would wait for room that only the end of this job can make. Keep plain sends for other
    /// topics, so that their quotas slow the workers down.
    ///
    /// Pass the receipt to [`Job::ack_after`], or the job can be acked and its follow-up lost. Give
    /// the message an [id](Message::id), or a job that runs again sends it again. A thread's
    /// follow-ups keep their [order](Sender#order), but not with its plain sends. [`Sender::flush`]
    /// waits for both.
    ///
    /// Follow-ups count as backlog, so plain sends wait until the workers have caught up, and an
    /// evicting quota evicts as usual. They may use part of the reserved memory, so they wait only
    /// if jobs keep adding more than they free.
    ///
    /// The warning `wait_cycle` reports jobs that are stuck in plain sends, or time out in one that
    /// their own topic holds. It covers only sends on a job's own thread or task.
    ///
    /// # Errors
    /// Same as [`Sender::send`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let (pages, stop) = (engine.topic("pages").open()?, pelton::workers::Stop::new());
    /// # let workers = pages.workers("crawl").open()?;
    /// # stop.stop();
    /// # fn links(_: &[u8]) -> Vec<Vec<u8>> { Vec::new() }
    /// use pelton::Message;
    /// use pelton::workers::JobError;
    ///
    /// let sender = pages.sender().open()?;
    /// workers.run(stop, move |job| {
    ///     for link in links(job.payload()) {
    ///         job.ack_after(job.send_follow_up(&sender, Message::new(&link).id(&link))?);
    ///     }
    ///     Ok::<(), JobError>(())
    /// })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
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
}
