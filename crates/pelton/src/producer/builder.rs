//! Producer configuration.

use std::sync::Arc;

use super::Producer;
use crate::Durability;
use crate::ProducerAccess;
use crate::context::TopicContext;
use crate::coop::Coop;
use crate::error::{Action, Error, ErrorKind};
use crate::pending::Pending;
use crate::port::{OpenProducer, SendOrder, ShardCall, StopOn, UnattachedProducer};
use crate::unsynced::WrittenTopic;
use crate::wait::Waiter;

/// The maximum value of [`ProducerBuilder::queue`].
pub const QUEUE_ENTRIES_MAX: usize = 65_536;

/// The default queue capacity.
const QUEUE_ENTRIES: usize = 1_024;

/// Configures and opens a [`Producer`]. Created by [`Topic::producer`](crate::Topic::producer).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct ProducerBuilder {
    topic: Arc<TopicContext>,
    name: String,
    access: ProducerAccess,
    topic_epoch: Option<u64>,
    queue: usize,
    opens_over_quota: bool,
    passes_quota: bool,
    stop_on: StopOn,
    is_shared: bool,
    order: Option<Arc<SendOrder>>,
    allows_mixed_keys: bool,
    /// The error with which opening fails.
    refusal: Option<Error>,
}

impl ProducerBuilder {
    pub(crate) fn new(topic: Arc<TopicContext>) -> ProducerBuilder {
        ProducerBuilder {
            topic,
            name: String::new(),
            access: ProducerAccess::Shared,
            topic_epoch: None,
            queue: QUEUE_ENTRIES,
            opens_over_quota: false,
            passes_quota: false,
            stop_on: StopOn::Numbered,
            is_shared: false,
            order: None,
            allows_mixed_keys: false,
            refusal: None,
        }
    }

    pub(crate) fn refused_with(self, refusal: Option<Error>) -> ProducerBuilder {
        ProducerBuilder { refusal, ..self }
    }

    pub(super) fn topic(&self) -> &TopicContext {
        &self.topic
    }

    /// Returns the options for the queues of a sender.
    pub(super) fn for_sender(mut self) -> ProducerBuilder {
        self.is_shared = true;
        self
    }

    /// Sets the producer's name, which is empty by default and need not be unique.
    ///
    /// A hash of the name is stored with each entry. [Deduplication](crate::Message::sequence) is
    /// per name; without one, it ends with the producer.
    pub fn name(mut self, name: impl Into<String>) -> ProducerBuilder {
        self.name = name.into();
        self
    }

    /// Sets the access mode. The default is [`ProducerAccess::Shared`].
    ///
    /// With `WaitForExclusive`, opening completes only when all other producers have closed. Use
    /// [`ProducerBuilder::begin`] to wait without blocking.
    pub fn access(mut self, access: ProducerAccess) -> ProducerBuilder {
        self.access = access;
        self
    }

    /// Sets the epoch that [`Producer::topic_epoch`] returned for an earlier producer.
    ///
    /// Opening with an exclusive [access](ProducerBuilder::access) then fails if another producer
    /// has had that in the meantime. With shared access, opening always fails.
    pub fn topic_epoch(mut self, epoch: u64) -> ProducerBuilder {
        self.topic_epoch = Some(epoch);
        self
    }

    /// Lets [`Producer::send_batch`] put messages with different keys in one batch, and gives up the
    /// order of each key: a KeyShared subscription or a keyed pool handles the whole batch under its
    /// first key. [`Producer::send_batch_by_key`] keeps that order.
    pub fn allow_mixed_keys(mut self) -> ProducerBuilder {
        self.allows_mixed_keys = true;
        self
    }

    /// Sets the capacity of the send queue, in entries. The default is 1,024.
    ///
    /// The value must be from 2 to [`QUEUE_ENTRIES_MAX`], and is rounded up to a power of two. The
    /// queue is also full while the [memory limit](crate::Builder::memory_limit) has no room.
    pub fn queue(mut self, entries: usize) -> ProducerBuilder {
        self.queue = entries;
        self
    }

    /// Opens the producer. Blocks until it is attached.
    ///
    /// A producer opens at a full backlog quota, unless the quota's policy is `producer_exception`.
    /// If the quota holds producers, its sends then wait.
    ///
    /// # Errors
    /// Fails if the queue size is invalid, the access mode conflicts with another producer, or the
    /// topic does not accept entries.
    pub fn open(self) -> Result<Producer, Error> {
        let topic = self.topic.name.clone();
        self.topic
            .wait_policy()
            .call(Action::OpenProducer(topic), || self.begin())
    }

    /// The non-blocking form of [`ProducerBuilder::open`].
    pub fn begin(self) -> Pending<Result<Producer, Error>> {
        self.begin_as(|producer| producer)
    }

    /// Returns the options for a forwarder.
    pub(crate) fn for_forwarder(mut self) -> ProducerBuilder {
        self.stop_on = StopOn::Permanent;
        self.over_quota()
    }

    /// Lets the producer open while a backlog quota is exceeded, so that its sends can wait for that.
    pub(super) fn over_quota(mut self) -> ProducerBuilder {
        self.opens_over_quota = true;
        self
    }

    /// Makes all producers that are opened with the result keep one order.
    pub(super) fn in_one_order(mut self) -> ProducerBuilder {
        self.order = Some(Arc::default());
        self
    }

    /// Returns the options for the follow-ups of jobs.
    pub(super) fn for_follow_ups(mut self) -> ProducerBuilder {
        self.passes_quota = true;
        self.over_quota().in_one_order()
    }

    /// Like [`ProducerBuilder::begin`], for a type that wraps the producer.
    pub(super) fn begin_as<T: 'static>(
        self,
        convert: fn(Producer) -> T,
    ) -> Pending<Result<T, Error>> {
        let ProducerBuilder {
            topic,
            name,
            access,
            topic_epoch,
            queue,
            opens_over_quota,
            passes_quota,
            stop_on,
            is_shared,
            order,
            allows_mixed_keys,
            refusal,
        } = self;
        if let Some(error) = refusal {
            return Pending::ready(Err(error));
        }
        if !(2..=QUEUE_ENTRIES_MAX).contains(&queue) {
            let topic = topic.name.clone();
            let max = QUEUE_ENTRIES_MAX;
            let why = format!("invalid queue size {queue}; use 2 to {max} entries");
            return Pending::ready(Err(
                Action::OpenProducer(topic).error(ErrorKind::Invalid, why)
            ));
        }
        if topic_epoch.is_some() && access == ProducerAccess::Shared {
            return Pending::ready(Err(Action::OpenProducer(topic.name.clone()).error(
                ErrorKind::Refused,
                "topic_epoch needs an exclusive access; set that, or remove the epoch",
            )));
        }
        let (unattached, ports) = UnattachedProducer::new(queue);
        order.into_iter().for_each(|it| unattached.share_order(it));
        let request = OpenProducer {
            access,
            topic_epoch,
            opens_over_quota,
            passes_quota,
            stop_on,
            ..OpenProducer::shared(topic.id, name.clone())
        };
        let call = ShardCall::open_producer(request, ports);
        Arc::clone(&topic).request(call, move |result| match result {
            Ok(opened) => {
                let mut handle = unattached.attach(opened.id, topic.shards().clone());
                if let Some(all) = topic.shards().precedences() {
                    handle.follow_requests(all.order_of(topic.id));
                }
                if topic.shards().ownership().is_standby() {
                    handle.signal().close();
                }
                let written_topic = WrittenTopic::of(&topic);
                if written_topic != WrittenTopic::NONE {
                    handle.signal().written_topic.get_or_init(|| topic.id);
                }
                let mut producer = Producer {
                    written_topic,
                    watermarked: None,
                    inline_bytes_max: 0,
                    outcomes: None,
                    handle,
                    clock: topic.engine.clock.clone(),
                    waiter: Waiter::new(topic.shards().wait_policy()),
                    receipt_wait: match topic.durability {
                        Durability::Synced => topic.wait_policy().for_sync(),
                        _ => topic.wait_policy(),
                    },
                    coop: Coop::new(&topic.engine.clock),
                    batch: Vec::new(),
                    has_waited: false,
                    refuses_sequences: is_shared.into(),
                    is_shared,
                    allows_mixed_keys,
                    mailbox: None,
                    properties: Vec::new(),
                    opened,
                    topic,
                    name,
                };
                producer.use_tail();
                Ok(convert(producer))
            }
            Err(failure) => Err(Action::OpenProducer(topic.name.clone()).failed(failure)),
        })
    }
}
