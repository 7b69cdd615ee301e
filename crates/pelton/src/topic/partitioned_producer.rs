//! Sending to all partitions of a topic.

use std::time::Duration;

use super::{PartitionedTopic, Topic};
use crate::Clock;
use crate::error::{Action, Error, ReceiptError, SendError};
use crate::message::{Message, partition_of};
use crate::pending::Pending;
use crate::producer::{Producer, ProducerBuilder, Receipt, SenderBuilder};

impl PartitionedTopic {
    /// Returns a builder for a [`Sender`](crate::Sender) to the handle's
    /// [partitions](PartitionedTopic::partitions).
    pub fn sender(&self) -> SenderBuilder {
        SenderBuilder::new(
            self.name(),
            self.partitions.iter().map(Topic::producer).collect(),
        )
    }

    /// Opens a producer on each of the handle's [partitions](PartitionedTopic::partitions),
    /// configured by `with`. Blocks until all are attached.
    ///
    /// # Errors
    /// Stops at the first partition that fails, and closes the producers already opened.
    pub fn producer(
        &self,
        with: impl Fn(ProducerBuilder) -> ProducerBuilder,
    ) -> Result<PartitionedProducer, Error> {
        let topic = self.first_name();
        self.wait_policy()
            .call(Action::OpenProducer(topic), || self.begin_producer(with))
    }

    /// The non-blocking form of [`PartitionedTopic::producer`].
    pub fn begin_producer(
        &self,
        with: impl Fn(ProducerBuilder) -> ProducerBuilder,
    ) -> Pending<Result<PartitionedProducer, Error>> {
        let builders = Vec::from_iter(self.partitions.iter().map(|it| with(it.producer())));
        Pending::of_future(self.wait_policy(), async move {
            let mut producers = Vec::new();
            // Open the partitions one after the other. If two exclusive producers race, the one
            // that loses the first partition then stops, rather than each getting some and both
            // failing.
            for builder in builders {
                producers.push(builder.begin().await?);
            }
            Ok(PartitionedProducer {
                producers,
                last: 0,
                failure: None,
            })
        })
    }
}

/// A producer for a [`PartitionedTopic`]. It routes messages by key, or round-robin if they have
/// none. It does not send to [added partitions](PartitionedTopic#added-partitions).
#[derive(Debug)]
pub struct PartitionedProducer {
    producers: Vec<Producer>,
    last: usize,
    /// The first failure that an unfinished flush has found.
    failure: Option<ReceiptError>,
}

impl PartitionedProducer {
    /// Routes and sends a message. The receipt's position is relative to the chosen partition.
    ///
    /// # Errors
    /// Same as [`Producer::send_message`].
    pub fn send_message(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.route(message.key.or(message.id)).send_message(message)
    }

    /// Like [`PartitionedProducer::send_message`], but waits asynchronously while the partition's
    /// queue is full. It is cancel safe, like [`Producer::send_async`].
    ///
    /// # Errors
    /// Same as [`Producer::send_message`].
    pub async fn send_message_async(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.route(message.key.or(message.id))
            .send_async(message)
            .await
    }

    /// Returns the producer for the next entry with `key`, for batches and other kinds of send.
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
        self.flush_timeout(Duration::MAX).map(drop)
    }

    /// Like [`PartitionedProducer::flush`], but returns `Ok(false)` after `timeout`. The call can be repeated.
    ///
    /// # Errors
    /// Same as [`PartitionedProducer::flush`].
    pub fn flush_timeout(&mut self, timeout: Duration) -> Result<bool, ReceiptError> {
        let clock = Clock::new();
        let start_ns = clock.now_ns();
        for producer in &mut self.producers {
            let waited = Duration::from_nanos(clock.now_ns().saturating_sub(start_ns));
            match producer.flush_timeout(timeout.saturating_sub(waited)) {
                unfinished @ (Ok(false) | Err(ReceiptError::WouldBlock)) => return unfinished,
                flushed => self.failure = self.failure.take().or(flushed.err()),
            }
        }
        self.failure.take().map_or(Ok(true), Err)
    }

    /// Like [`PartitionedProducer::flush`], but waits asynchronously.
    ///
    /// # Errors
    /// Same as [`PartitionedProducer::flush`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next flush reports what a cancelled one would have.
    pub async fn flush_async(&mut self) -> Result<(), ReceiptError> {
        for producer in &mut self.producers {
            let flushed = producer.flush_async().await;
            self.failure = self.failure.take().or(flushed.err());
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Flushes and closes the producer. To close it without waiting, drop it.
    ///
    /// # Errors
    /// Same as [`PartitionedProducer::flush`]. The producer is closed in either case.
    pub fn close(mut self) -> Result<(), ReceiptError> {
        self.flush()
    }

    /// The async form of [`PartitionedProducer::close`]. Dropping the future closes the producer
    /// too, and its queued messages are still sent.
    ///
    /// # Errors
    /// Same as [`PartitionedProducer::close`].
    pub async fn close_async(mut self) -> Result<(), ReceiptError> {
        self.flush_async().await
    }
}
