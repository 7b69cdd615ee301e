//! Turning compaction on and off.

use super::Topic;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::TopicOp;

impl Topic {
    /// Makes the topic keep the latest message of each key for consumers and readers with
    /// [`read_compacted`](crate::SubscribeBuilder::read_compacted), or ends that. Blocks until the
    /// change is durable.
    ///
    /// A message with an empty payload deletes its key. Messages without a key stay until they expire.
    /// Other subscriptions still get every message.
    ///
    /// The values are the backlog of the subscription `__compaction`, which the shard keeps up to date.
    /// It starts with the entries that the topic still has. Turning compaction off deletes it.
    ///
    /// The views of a shard's memory topics can have seven eighths of
    /// [`memory_backlog_bytes`](crate::Builder::memory_backlog_bytes). Beyond that, a new key is refused
    /// with [`ViewFull`](crate::ReceiptError::ViewFull), while updates and tombstones go on.
    ///
    /// Each value counts with its framed size plus 32 bytes. An update that is larger than the
    /// value it replaces is refused only once the views take the whole limit. A send can wait for a
    /// lossless subscription, but not for superseded values.
    ///
    /// A batch counts the 32 bytes once, and keeps its full size while a durable subscription has
    /// yet to ack it. Each of its superseded messages leaves a placeholder of 6 bytes until the
    /// batch's last message is replaced. With random updates in batches of 100, there are about
    /// four placeholders for each value. An update whose placeholders would exceed the whole limit
    /// is refused. On a durable topic, a partly superseded batch also takes memory, and can add a
    /// disk read to a consumer's start.
    ///
    /// Each partition is compacted on its own, so a key that moves to a new partition leaves its last
    /// value in the old one.
    ///
    /// A new subscription without `read_compacted` may get superseded messages that are still
    /// stored.
    ///
    /// While the view is behind, as after a restart, a subscribe or a seek with `read_compacted`
    /// waits until it has caught up, and fails if a disk error prevents that.
    ///
    /// # Errors
    /// Fails if the topic is non-persistent or the change cannot be stored.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// use pelton::Message;
    ///
    /// let prices = engine.topic("prices").open()?;
    /// prices.set_compaction(true)?;
    /// let mut producer = prices.producer().open()?;
    /// producer.send_message(Message::from("10").key(b"ACME"))?;
    /// producer.send_message(Message::from("11").key(b"ACME"))?.wait()?;
    ///
    /// let mut late = prices.subscribe("screen").read_compacted().open()?;
    /// assert_eq!(late.recv_message()?.payload(), b"11");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn set_compaction(&self, is_on: bool) -> Result<(), Error> {
        self.call(Action::SetPolicy, || self.begin_set_compaction(is_on))
    }

    /// The non-blocking form of [`Topic::set_compaction`].
    pub fn begin_set_compaction(&self, is_on: bool) -> Pending<Result<(), Error>> {
        self.begin_op(Action::SetPolicy, move || TopicOp::SetCompaction(is_on))
    }
}
