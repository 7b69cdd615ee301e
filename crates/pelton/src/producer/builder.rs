//! How a topic gets a producer.

use std::sync::Arc;

use super::Producer;
use crate::ProducerAccess;
use crate::context::TopicContext;
use crate::error::{Failure, ProducerError};
use crate::pending::Pending;
use crate::port::{OpenProducer, Reply, UnattachedProducer};
use crate::wait::Waiter;

/// Largest queue of a producer, in entries.
pub const QUEUE_ENTRIES_MAX: usize = 65_536;

/// Entries in a producer's queue by default.
const QUEUE_ENTRIES: usize = 1_024;

/// Makes a producer: [`crate::Topic::producer`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct ProducerBuilder {
    topic: Arc<TopicContext>,
    name: String,
    access: ProducerAccess,
    topic_epoch: Option<u64>,
    queue: usize,
}

impl ProducerBuilder {
    pub(crate) fn new(topic: Arc<TopicContext>) -> ProducerBuilder {
        ProducerBuilder {
            topic,
            name: String::new(),
            access: ProducerAccess::Shared,
            topic_epoch: None,
            queue: QUEUE_ENTRIES,
        }
    }

    /// Its name: stored with its entries by hash; need not be unique. Empty by default. Sequences of
    /// messages count for each name ([`crate::Message::sequence`]).
    pub fn name(mut self, name: impl Into<String>) -> ProducerBuilder {
        self.name = name.into();
        self
    }

    /// Whether it shares the topic with other producers; with any number of them by default (rule
    /// D142). One that waits for its turn is attached when the last of the others is closed:
    /// [`ProducerBuilder::begin`] waits without blocking.
    pub fn access(mut self, access: ProducerAccess) -> ProducerBuilder {
        self.access = access;
        self
    }

    /// As [`Producer::topic_epoch`] said when it was attached before: if another producer had the
    /// topic for itself since, it is refused instead of taking it back.
    pub fn topic_epoch(mut self, epoch: u64) -> ProducerBuilder {
        self.topic_epoch = Some(epoch);
        self
    }

    /// Entries that may wait for the shard: 2 to [`QUEUE_ENTRIES_MAX`], rounded up to a power of two;
    /// 1,024 by default. A slot keeps the memory of the largest body it has held, up to 64 KiB.
    pub fn queue(mut self, entries: usize) -> ProducerBuilder {
        self.queue = entries;
        self
    }

    /// Attaches the producer, and blocks until the shard has answered.
    ///
    /// # Errors
    /// [`ProducerError`]; nothing was changed.
    pub fn open(self) -> Result<Producer, ProducerError> {
        let topic = self.topic.name.clone();
        self.begin().wait_or(ProducerError::WouldBlock { topic })
    }

    /// As [`ProducerBuilder::open`], to be waited for, awaited or driven.
    pub fn begin(self) -> Pending<Result<Producer, ProducerError>> {
        let ProducerBuilder {
            topic,
            name,
            access,
            topic_epoch,
            queue,
        } = self;
        if !(2..=QUEUE_ENTRIES_MAX).contains(&queue) {
            let topic = topic.name.clone();
            let max = QUEUE_ENTRIES_MAX;
            return Pending::ready(Err(ProducerError::InvalidQueue { topic, queue, max }));
        }
        let (unattached, ports) = UnattachedProducer::new(queue);
        let request = OpenProducer {
            access,
            topic_epoch,
            ..OpenProducer::shared(topic.id, name.clone())
        };
        Arc::clone(&topic).request(request.into(), ports, |result| match result {
            Ok(Reply::Producer(opened)) => Ok(Producer {
                handle: unattached.attach(opened.id, topic.shards().clone()),
                clock: topic.engine.clock.clone(),
                waiter: Waiter::new(topic.shards().wait_policy()),
                batch: Vec::new(),
                opened,
                topic,
                name,
            }),
            other => Err(ProducerError::new(
                topic.name.clone(),
                Failure::from_result(other),
            )),
        })
    }
}
