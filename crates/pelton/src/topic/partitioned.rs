//! Topics with partitions. A partition is a topic of its own, `<name>-partition-<n>`, with its own
//! shard, order, permits and limits (rule D143); these handles choose among them.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::Topic;
use crate::Policy;
use crate::consumer::{Consumer, Delivery, SubscribeBuilder};
use crate::error::{
    PolicyError, ProducerError, ReceiptError, RecvError, SendError, SubscribeError,
};
use crate::message::Message;
use crate::port::murmur3_32;
use crate::producer::{Producer, ProducerBuilder, Receipt};
use crate::wait::Waiter;

/// The partitions of a topic: [`crate::TopicBuilder::open_partitioned`].
#[derive(Clone, Debug)]
pub struct PartitionedTopic {
    /// One at least.
    pub(super) partitions: Vec<Topic>,
}

impl PartitionedTopic {
    /// By number: for seeks, handlers and all else that a topic has.
    #[must_use]
    pub fn partitions(&self) -> &[Topic] {
        &self.partitions
    }

    /// As [`Topic::set_policy`], of every partition. Its limits hold for each of them, but a rate with
    /// [`crate::DispatchRate::whole_topic`] for all together. Set it again when there are more partitions.
    ///
    /// # Errors
    /// That of the first partition that refuses; those before it have the new policy.
    pub fn set_policy(&self, policy: &Policy) -> Result<(), PolicyError> {
        let set = |topic: &Topic| topic.set_policy(policy);
        self.partitions.iter().try_for_each(set)
    }

    /// The partition that messages of a key go to, as with `Murmur3_32Hash` of Pulsar's clients.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> usize {
        partition_of(key, self.partitions.len())
    }

    /// Opens a producer on each partition, as `with` sets it up, and blocks until all are attached.
    ///
    /// # Errors
    /// That of the first partition that refuses; the other producers are closed.
    pub fn producer(
        &self,
        with: impl Fn(ProducerBuilder) -> ProducerBuilder,
    ) -> Result<PartitionedProducer, ProducerError> {
        let open = |topic: &Topic| with(topic.producer()).open();
        let producers = self.partitions.iter().map(open).collect::<Result<_, _>>()?;
        Ok(PartitionedProducer { producers, last: 0 })
    }

    /// Opens a consumer on each partition, as `with` sets it up, and blocks until all are attached.
    ///
    /// # Errors
    /// That of the first partition that refuses; the other consumers are closed, their subscriptions stay.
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
        })
    }
}

fn partition_of(key: &[u8], partitions: usize) -> usize {
    (murmur3_32(key) & 0x7fff_ffff) as usize % partitions
}

/// Sends messages of one key to one partition, and those without a key to each in turn.
#[derive(Debug)]
pub struct PartitionedProducer {
    producers: Vec<Producer>,
    last: usize,
}

impl PartitionedProducer {
    /// As [`Producer::send_message`]; the position of the receipt is one of that partition.
    ///
    /// # Errors
    /// As [`Producer::send_message`].
    pub fn send_message(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.route(message.key).send_message(message)
    }

    /// The producer for the next entry of this key: for batches, and sends that must not block.
    pub fn route(&mut self, key: Option<&[u8]>) -> &mut Producer {
        let partitions = self.producers.len();
        if let Some(key) = key {
            return &mut self.producers[partition_of(key, partitions)];
        }
        self.last = (self.last + 1) % partitions;
        &mut self.producers[self.last]
    }

    /// As [`Producer::flush`], of every partition.
    ///
    /// # Errors
    /// That of the first partition that has one; the others are flushed all the same.
    pub fn flush(&mut self) -> Result<(), ReceiptError> {
        let all: Vec<_> = self.producers.iter_mut().map(Producer::flush).collect();
        all.into_iter().collect()
    }
}

/// Receives from all partitions in turn. There is an order within a partition, and none between them.
#[derive(Debug)]
pub struct PartitionedConsumer {
    consumers: Vec<Consumer>,
    last: usize,
    waiter: Waiter,
}

impl PartitionedConsumer {
    /// By number: for grants, cumulative acks, flushes and seeks.
    pub fn partitions(&mut self) -> &mut [Consumer] {
        &mut self.consumers
    }

    /// Blocks until an entry arrives; gives it with the number of its partition.
    ///
    /// # Errors
    /// As [`Consumer::recv`], once nothing more comes from any partition.
    pub fn recv(&mut self) -> Result<(usize, Delivery), RecvError> {
        self.wait(None)
            .expect("a wait without a timeout returns a value")
    }

    /// As [`PartitionedConsumer::recv`], but `None` once `timeout` has passed.
    ///
    /// # Errors
    /// As [`PartitionedConsumer::recv`].
    pub fn recv_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<(usize, Delivery)>, RecvError> {
        self.wait(Some(timeout)).transpose()
    }

    /// An entry if there is one now. Never blocks.
    ///
    /// # Errors
    /// As [`PartitionedConsumer::recv`].
    pub fn try_recv(&mut self) -> Result<Option<(usize, Delivery)>, RecvError> {
        self.poll_partitions(None).transpose()
    }

    /// As [`PartitionedConsumer::recv`], for futures. The last waker is woken.
    ///
    /// # Errors
    /// As [`PartitionedConsumer::recv`].
    pub fn poll_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(usize, Delivery), RecvError>> {
        let found = self
            .poll_partitions(None)
            .or_else(|| self.poll_partitions(Some(context.waker())));
        found.map_or(Poll::Pending, Poll::Ready)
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

    /// Once round, from behind the partition that gave the last entry.
    fn poll_partitions(
        &mut self,
        waker: Option<&Waker>,
    ) -> Option<Result<(usize, Delivery), RecvError>> {
        let (mut end, mut foreign, mut all_ended) = (None, None, true);
        for _ in 0..self.consumers.len() {
            self.last = (self.last + 1) % self.consumers.len();
            match self.consumers[self.last].take_or_end(waker) {
                Some(Ok(delivery)) => return Some(Ok((self.last, delivery))),
                Some(Err(error @ RecvError::ForeignEntry { .. })) => foreign = Some(Err(error)),
                Some(Err(error)) => end = Some(Err(error)),
                None => all_ended = false,
            }
        }
        // Reported as soon as the others are idle, or this partition would stall unnoticed.
        foreign.or(end.filter(|_| all_ended))
    }
}
