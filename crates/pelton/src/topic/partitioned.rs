//! Handles that span all partitions of a topic.

use super::{PartitionedConsumer, Topic};
use crate::Policy;
use crate::consumer::SubscribeBuilder;
use crate::error::{PolicyError, ProducerError, ReceiptError, SendError, SubscribeError};
use crate::message::Message;
use crate::port::murmur3_32;
use crate::producer::{Producer, ProducerBuilder, Receipt};

/// A topic split into partitions, opened by
/// [`TopicBuilder::open_partitioned`](crate::TopicBuilder::open_partitioned).
///
/// Each partition is an ordinary [`Topic`] named `<name>-partition-<n>`. Placement on shards,
/// ordering, permits and limits are all per partition.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// let orders = engine.topic("orders").open_partitioned(4)?;
/// let mut consumer = orders.subscribe("billing", |builder| builder.window(100))?;
/// let mut producer = orders.producer(|builder| builder.name("shop"))?;
///
/// producer.send_message(pelton::Message::from("order 1").key(b"customer-7"))?;
///
/// let (partition, message) = consumer.recv_message()?;
/// assert_eq!(partition, orders.partition_of(b"customer-7"));
/// message.ack();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct PartitionedTopic {
    /// Never empty.
    pub(super) partitions: Vec<Topic>,
}

impl PartitionedTopic {
    /// Returns the partitions in index order.
    #[must_use]
    pub fn partitions(&self) -> &[Topic] {
        &self.partitions
    }

    /// Sets the policy of every partition. Call it again after adding partitions.
    ///
    /// Limits apply to each partition separately, except for rates with
    /// [`whole_topic`](crate::DispatchRate::whole_topic).
    ///
    /// # Errors
    /// Stops at the first partition that fails. Earlier partitions keep the new policy.
    pub fn set_policy(&self, policy: &Policy) -> Result<(), PolicyError> {
        let set = |topic: &Topic| topic.set_policy(policy);
        self.partitions.iter().try_for_each(set)
    }

    /// Returns the partition for `key`. This matches the `Murmur3_32Hash` scheme of Pulsar clients.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> usize {
        partition_of(key, self.partitions.len())
    }

    /// Opens a producer on every partition, each configured by `with`. Blocks until all are
    /// attached.
    ///
    /// # Errors
    /// Stops at the first partition that fails, and closes the producers already opened.
    pub fn producer(
        &self,
        with: impl Fn(ProducerBuilder) -> ProducerBuilder,
    ) -> Result<PartitionedProducer, ProducerError> {
        let open = |topic: &Topic| with(topic.producer()).open();
        let producers = self.partitions.iter().map(open).collect::<Result<_, _>>()?;
        Ok(PartitionedProducer { producers, last: 0 })
    }

    /// Opens a consumer on every partition, each configured by `with`. Blocks until all are
    /// attached.
    ///
    /// # Errors
    /// Stops at the first partition that fails, and closes the consumers already opened. Their
    /// subscriptions remain.
    pub fn subscribe(
        &self,
        subscription: &str,
        with: impl Fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Result<PartitionedConsumer, SubscribeError> {
        let open = |topic: &Topic| with(topic.subscribe(subscription)).open();
        let consumers = self.partitions.iter().map(open).collect::<Result<_, _>>()?;
        Ok(PartitionedConsumer::new(
            consumers,
            &self.partitions[0].inner,
        ))
    }
}

fn partition_of(key: &[u8], partitions: usize) -> usize {
    (murmur3_32(key) & 0x7fff_ffff) as usize % partitions
}

/// A producer for a [`PartitionedTopic`]. It routes messages by key, or round-robin if they have
/// none.
#[derive(Debug)]
pub struct PartitionedProducer {
    producers: Vec<Producer>,
    last: usize,
}

impl PartitionedProducer {
    /// Routes and sends a message. The receipt's position is relative to the chosen partition.
    ///
    /// # Errors
    /// Same as [`Producer::send_message`].
    pub fn send_message(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.route(message.key).send_message(message)
    }

    /// Returns the producer for the next entry with `key`, for batches and non-blocking sends.
    pub fn route(&mut self, key: Option<&[u8]>) -> &mut Producer {
        let partitions = self.producers.len();
        if let Some(key) = key {
            return &mut self.producers[partition_of(key, partitions)];
        }
        self.last = (self.last + 1) % partitions;
        &mut self.producers[self.last]
    }

    /// Calls [`Producer::flush`] on every partition.
    ///
    /// # Errors
    /// Returns the first error, after flushing all partitions.
    pub fn flush(&mut self) -> Result<(), ReceiptError> {
        let all: Vec<_> = self.producers.iter_mut().map(Producer::flush).collect();
        all.into_iter().collect()
    }
}
