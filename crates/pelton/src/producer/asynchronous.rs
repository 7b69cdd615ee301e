//! Sends that wait for room without blocking the thread.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use super::batch::MayBlock;
use super::{Producer, Receipt};
use crate::error::{ReceiptError, SendError, TrySendError};
use crate::message::{AsMessage, Message};

impl Producer {
    /// Like [`Producer::send`], but waits asynchronously while the queue is full.
    ///
    /// It completes once the message is queued. Await the [`Receipt`] to learn that it is stored.
    /// A loop of sends [yields](crate::threading#cooperative-yielding) to other tasks.
    ///
    /// # Errors
    /// Same as [`Producer::send`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: the message is queued only by the poll that returns its receipt.
    /// Pass a reference if you need the payload after a cancellation.
    ///
    /// # Examples
    /// ```
    /// # let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
    /// # driver.run_until(async {
    /// # let topic = engine.topic("orders").begin().await?;
    /// # let mut consumer = topic.subscribe("billing").begin().await?;
    /// let mut producer = topic.producer().begin().await?;
    ///
    /// // Wait for one entry...
    /// let position = producer.send_async("order 1").await?.await?;
    ///
    /// // ...or send many and wait once.
    /// for number in 2..100 {
    ///     producer.send_async(format!("order {number}")).await?;
    /// }
    /// producer.flush_async().await?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn send_async(&mut self, message: impl AsMessage) -> Result<Receipt, SendError> {
        let (message, mut waits_for_drain) = (message.as_message(), false);
        self.cooperate(|producer, context| {
            producer.poll_send(message, &mut waits_for_drain, context)
        })
        .await
    }

    /// One poll of an async send. `waits_for_drain` is its state, and starts as `false`.
    #[inline]
    pub(super) fn poll_send(
        &mut self,
        message: Message<'_>,
        waits_for_drain: &mut bool,
        context: &mut Context<'_>,
    ) -> Poll<Result<Receipt, SendError>> {
        loop {
            // If the queue was full and the shared tail is open, wait until the queue is empty.
            // Taking each slot as it becomes free would keep the queue filled, and a producer
            // can return to the tail only from an empty queue.
            if *waits_for_drain && !self.poll_drained(Some(context.waker())) {
                return Poll::Pending;
            }
            if self.watermarked.is_some() && self.check_message(&message).is_ok() {
                let mut append = |this: &mut Producer| this.append_out_of_line(&message);
                let appended = match self.poll_block(None, &mut append) {
                    Poll::Ready(appended) => appended,
                    Poll::Pending => ready!(self.poll_block(Some(context.waker()), &mut append)),
                };
                if let Some(receipt) = appended {
                    return Poll::Ready(Ok(receipt));
                }
            }
            match self.try_send_borrowed(message) {
                Ok(receipt) => return Poll::Ready(Ok(receipt)),
                Err(TrySendError::Failed { error, .. }) => return Poll::Ready(Err(error)),
                Err(TrySendError::Full(_)) => {
                    *waits_for_drain =
                        self.suits_tail(&message) && !self.may_be_duplicate(&message);
                    ready!(self.poll_ready(context))?;
                }
            }
        }
    }

    /// Like [`Producer::send_batch`], but waits asynchronously while the queue is full.
    ///
    /// # Errors
    /// Same as [`Producer::send_batch`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: the poll that returns the receipt takes all of `messages` and
    /// queues them, and earlier polls take none.
    pub async fn send_batch_async<M: AsMessage>(
        &mut self,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<Receipt, SendError> {
        self.ready().await?;
        self.queue_batch(messages, MayBlock::Briefly)
    }

    /// Like [`Producer::flush`], but waits asynchronously.
    ///
    /// # Errors
    /// Returns the first failure since the previous flush.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next flush reports what a cancelled one would have.
    pub async fn flush_async(&mut self) -> Result<(), ReceiptError> {
        self.cooperate(Producer::poll_flush).await
    }

    /// Calls `poll` until it is ready, and yields if that is due.
    pub(super) async fn cooperate<T>(
        &mut self,
        mut poll: impl FnMut(&mut Producer, &mut Context<'_>) -> Poll<T>,
    ) -> T {
        poll_fn(|context| {
            ready!(self.coop.poll_proceed(context));
            let polled = poll(self, context);
            self.coop.record(context, polled)
        })
        .await
    }
}
