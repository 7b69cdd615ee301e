//! Handles that span all partitions of a topic.

use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::Topic;
use crate::Policy;
use crate::consumer::{Consumer, Delivery, SubscribeBuilder};
use crate::coop::Coop;
use crate::error::{
    PolicyError, ProducerError, ReceiptError, RecvError, SendError, SubscribeError,
};
use crate::message::Message;
use crate::port::murmur3_32;
use crate::producer::{Producer, ProducerBuilder, Receipt};
use crate::wait::Waiter;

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
/// let (partition, delivery) = consumer.recv()?;
/// assert_eq!(partition, orders.partition_of(b"customer-7"));
/// delivery.ack();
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
        let wait = self.partitions[0].inner.shards().wait_policy();
        Ok(PartitionedConsumer {
            consumers: self.partitions.iter().map(open).collect::<Result<_, _>>()?,
            last: 0,
            waiter: Waiter::new(wait),
            coop: Coop::new(&self.partitions[0].inner.engine.clock),
        })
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

/// A consumer that receives round-robin from a [`PartitionedTopic`]. Entries are ordered only
/// within a partition.
#[derive(Debug)]
pub struct PartitionedConsumer {
    consumers: Vec<Consumer>,
    last: usize,
    waiter: Waiter,
    coop: Coop,
}

impl PartitionedConsumer {
    /// Returns the consumer of each partition, for grants, cumulative acks, flushes and seeks.
    pub fn partitions(&mut self) -> &mut [Consumer] {
        &mut self.consumers
    }

    /// Blocks until an entry arrives, and returns it with the index of its partition.
    ///
    /// # Errors
    /// Same as [`Consumer::recv`]. `Closed` and `EndOfTopic` are returned only when every partition
    /// has ended.
    pub fn recv(&mut self) -> Result<(usize, Delivery), RecvError> {
        self.wait(None)
            .expect("a wait without a timeout returns a value")
    }

    /// Like [`PartitionedConsumer::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn recv_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<(usize, Delivery)>, RecvError> {
        self.wait(Some(timeout)).transpose()
    }

    /// Returns the next entry if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn try_recv(&mut self) -> Result<Option<(usize, Delivery)>, RecvError> {
        self.poll_partitions(None).transpose()
    }

    /// Receives the next entry asynchronously. It is cancel safe, like [`Consumer::recv_async`].
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub async fn recv_async(&mut self) -> Result<(usize, Delivery), RecvError> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// Polls for the next entry. Only the waker of the most recent call is woken.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn poll_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(usize, Delivery), RecvError>> {
        ready!(self.coop.poll_proceed(context));
        let found = self
            .poll_partitions(None)
            .or_else(|| self.poll_partitions(Some(context.waker())));
        let polled = found.map_or(Poll::Pending, Poll::Ready);
        self.coop.record(context, polled)
    }

    fn wait(&mut self, timeout: Option<Duration>) -> Option<Result<(usize, Delivery), RecvError>> {
        if let Some(found) = self.poll_partitions(None) {
            return Some(found);
        }
        if !self.waiter.may_block() {
            return Some(Err(self.consumers[0].would_block()));
        }
        let mut waiter = self.waiter.clone();
        let found = waiter.wait(timeout, |waker| self.poll_partitions(waker));
        self.waiter = waiter;
        found
    }

    /// Polls each partition once, starting after the one that delivered last.
    fn poll_partitions(
        &mut self,
        waker: Option<&Waker>,
    ) -> Option<Result<(usize, Delivery), RecvError>> {
        let (mut end, mut all_ended) = (None, true);
        for _ in 0..self.consumers.len() {
            self.last = (self.last + 1) % self.consumers.len();
            match self.consumers[self.last].take_or_end(waker) {
                Some(Ok(delivery)) => return Some(Ok((self.last, delivery))),
                Some(Err(error @ RecvError::Undecodable { .. })) => return Some(Err(error)),
                Some(Err(error)) => end = Some(Err(error)),
                None => all_ended = false,
            }
        }
        end.filter(|_| all_ended)
    }
}
