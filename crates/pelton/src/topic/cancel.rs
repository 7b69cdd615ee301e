//! Cancelling single messages.

use super::Topic;
use crate::consumer::position::Cursor;
use crate::error::Error;
use crate::pending::Pending;
use crate::{Cancellation, Position};

impl Topic {
    /// Removes the entry at `position` from a subscription, whether it is queued, scheduled or waits
    /// for a retry. Blocks until that is as durable as the topic.
    ///
    /// It needs no consumer, and other subscriptions keep the entry. A batch is cancelled as a whole.
    /// Statistics count its messages as acknowledged.
    ///
    /// If the entry is already prefetched, a consumer skips it, but a handler may still get it. In
    /// a pool, the outcome `MayHaveStarted` means that a worker has received it.
    ///
    /// A position is unique only within its partition. If there are several, give the job a
    /// key or an id, and cancel it on the [partition](Topic::partition_of) of that.
    ///
    /// # Errors
    /// Fails if there is no such subscription, the topic is non-persistent or has several partitions, or the
    /// log has failed.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("jobs").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::InitialPosition;
    /// use pelton::consumers::Cancellation;
    ///
    /// topic.create_subscription("workers", InitialPosition::Earliest)?;
    /// let position = producer.send("remind")?.wait()?;
    /// assert_eq!(topic.cancel("workers", position)?, Cancellation::Cancelled);
    /// assert_eq!(topic.cancel("workers", position)?, Cancellation::NotFound);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn cancel(&self, subscription: &str, position: Position) -> Result<Cancellation, Error> {
        Cursor::new(self.all.clone(), subscription).wait(|it| it.cancel(position))
    }

    /// The non-blocking form of [`Topic::cancel`].
    pub fn begin_cancel(
        &self,
        subscription: &str,
        position: Position,
    ) -> Pending<Result<Cancellation, Error>> {
        Cursor::new(self.all.clone(), subscription).cancel(position)
    }
}
