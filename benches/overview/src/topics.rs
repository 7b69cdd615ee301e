//! Pelton's side of the scenes: topics with default options, but for one feature at a time.

use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::{
    Builder, Consumer, Durability, Engine, HandlerDelivery, HandlerGuard, Message, Producer,
    SubscriptionKind, Topic, Verdict,
};

use crate::Result;
use crate::checks::{Record, key, sequence};
use crate::features::{DEADLINE_NS, Extra, RATE_LIMIT_PER_S};
use crate::queue::{CAPACITY, PerThread, Queue, Receiver, Sender};
use crate::setup::Setup;

/// The name of a scene's subscription.
pub const SUBSCRIPTION: &str = "sub";

pub(crate) const QUOTA_BYTES: usize = 64 << 20;

pub(crate) type Handles<S = Producer, R = Consumer> = Queue<S, PerThread<R>>;

impl<const BYTES: usize> Sender<BYTES> for Producer {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(Producer::send(self, message).map(drop)?)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(Producer::flush(self)?)
    }
}

impl<const BYTES: usize> Sender<BYTES> for pelton::Sender {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        Ok(pelton::Sender::send(self, &message[..]).map(drop)?)
    }
}

impl Receiver for Consumer {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let message = self.recv_message()?;
        let result = read(message.payload());
        message.ack();
        Ok(result)
    }
}

/// Opens a topic with one subscription, which is Shared if it has several consumers.
pub(crate) fn plain(
    engine: &Engine,
    name: &str,
    producers: usize,
    consumers: usize,
) -> Result<Handles> {
    attach(&engine.topic(name).open()?, producers, consumers)
}

/// Like [`plain`], for a topic that is open.
pub(crate) fn attach(topic: &Topic, producers: usize, consumers: usize) -> Result<Handles> {
    let consumers = Feature::Plain.subscribe(topic, consumers)?;
    let producers = (0..producers).map(|_| Ok(topic.producer().open()?));
    Ok(Queue::new(
        producers.collect::<Result<Vec<_>>>()?,
        consumers,
    ))
}

/// A consumer that receives a stream with `for_each`.
pub(crate) struct ForEach(Consumer);

pub(crate) fn for_each(engine: &Engine) -> Result<Handles<Producer, ForEach>> {
    let topic = engine.topic("topic").open()?;
    let consumer = topic.subscribe(SUBSCRIPTION).open()?;
    Ok(Queue::new([topic.producer().open()?], [ForEach(consumer)]))
}

/// Like [`for_each`], for a producer that collects its messages and sends them with `try_send_each`.
pub(crate) fn in_bursts<const BYTES: usize>(
    engine: &Engine,
) -> Result<Handles<Bursts<BYTES>, ForEach>> {
    let topic = engine.topic("topic").open()?;
    let consumer = topic.subscribe(SUBSCRIPTION).open()?;
    let bursts = Bursts(topic.producer().open()?, Vec::with_capacity(BURST_MESSAGES));
    Ok(Queue::new([bursts], [ForEach(consumer)]))
}

const BURST_MESSAGES: usize = 32;

pub(crate) struct Bursts<const BYTES: usize>(Producer, Vec<[u8; BYTES]>);

impl<const BYTES: usize> Sender<BYTES> for Bursts<BYTES> {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        self.1.push(message);
        match self.1.len() {
            BURST_MESSAGES => self.end_batch(),
            _ => Ok(()),
        }
    }

    fn end_batch(&mut self) -> Result<()> {
        let mut messages = self.1.iter().map(|it| &it[..]);
        self.0.try_send_each(&mut messages)?;
        // The queue is full, and a blocking send waits for it.
        messages.try_for_each(|it| self.0.send(it).map(drop))?;
        self.1.clear();
        Ok(())
    }
}

impl Receiver for ForEach {
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        self.0.receive(read)
    }

    fn receive_all(&mut self, record: &mut impl Record) -> Result<()> {
        let mut goes_on = true;
        while goes_on {
            self.0.for_each(CAPACITY, |entry| {
                for message in entry.messages() {
                    goes_on &= record.record(message.payload);
                }
                Verdict::Ack
            })?;
        }
        Ok(())
    }
}

/// Opens `stages` topics with a handler between each two. The last stage is the consumer.
pub(crate) fn pipeline(
    engine: &Engine,
    stages: usize,
    is_exactly_once: bool,
) -> Result<(Handles, Vec<HandlerGuard>)> {
    let first = engine.topic("first").open()?;
    let mut last = first.clone();
    let mut guards = Vec::new();
    for stage in 1..stages {
        let subscribe = last.subscribe(SUBSCRIPTION);
        last = engine.topic(format!("after{stage}")).open()?;
        let mut to = last.forwarder()?;
        let relay = move |entry: &HandlerDelivery<'_>| match entry.forward_entry(&mut to) {
            Ok(()) => Verdict::Ack,
            Err(_) => Verdict::Reject,
        };
        guards.push(match is_exactly_once {
            true => subscribe.exactly_once().handler(relay)?,
            false => subscribe.handler(relay)?,
        });
    }
    let consumer = last.subscribe(SUBSCRIPTION).open()?;
    Ok((Queue::new([first.producer().open()?], [consumer]), guards))
}

/// How a scene differs from a memory topic with default options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// It does not differ.
    Plain,
    /// A limit that no scene reaches.
    RateLimit,
    /// A deadline that no message misses.
    Deadline,
    /// Deduplication by sequence number.
    Dedup,
    /// A backlog quota.
    Quota,
    /// Messages with keys, and a Key_Shared subscription.
    KeyShared,
    /// Each consumer has a subscription of its own.
    Fanout,
    /// A `Written` topic.
    Written,
    /// Like `Written`, on an engine with a mapped tail.
    Mapped,
    /// A `Synced` topic.
    Synced,
}

impl Feature {
    /// Returns the durability of a topic with this feature.
    pub fn durability(self) -> Durability {
        match self {
            Feature::Written | Feature::Mapped => Durability::Written,
            Feature::Synced => Durability::Synced,
            _ => Durability::Memory,
        }
    }

    /// Returns what a channel needs to have this feature too.
    pub(crate) fn extra(self) -> Extra {
        match self {
            Feature::RateLimit => Extra::RateLimit,
            Feature::Deadline => Extra::Deadline,
            Feature::Dedup => Extra::Dedup,
            _ => Extra::None,
        }
    }

    pub(crate) fn builder(self, setup: &Setup) -> Result<Builder> {
        let builder = setup.builder(self.durability())?;
        Ok(match self {
            Feature::Mapped => builder.mapped_tail(true),
            _ => builder,
        })
    }

    pub(crate) fn open(self, engine: &Engine, consumers: usize) -> Result<Handles<Featured>> {
        let topic = engine.topic("topic").durability(self.durability()).open()?;
        topic.update_policy(move |policy| match self {
            Feature::RateLimit => {
                policy.dispatch_rate = DispatchRate::messages_per_second(RATE_LIMIT_PER_S as i64)
            }
            Feature::Dedup => policy.deduplication_enabled = true,
            Feature::Quota => policy.backlog_quota.limit_size = QUOTA_BYTES as i64,
            _ => {}
        })?;
        let sender = match self {
            Feature::Dedup => Featured::Numbered(Box::new(topic.producer().name("p").open()?)),
            _ => Featured::Unnumbered(topic.sender().open()?, self),
        };
        Ok(Queue::new([sender], self.subscribe(&topic, consumers)?))
    }

    fn subscribe(self, topic: &Topic, consumers: usize) -> Result<Vec<Consumer>> {
        let subscribe = |index| match self {
            Feature::Fanout => topic.subscribe(format!("{SUBSCRIPTION}{index}")),
            Feature::KeyShared => topic
                .subscribe(SUBSCRIPTION)
                .kind(SubscriptionKind::KeyShared),
            _ if consumers > 1 => topic.subscribe(SUBSCRIPTION).kind(SubscriptionKind::Shared),
            _ => topic.subscribe(SUBSCRIPTION),
        };
        (0..consumers).map(|it| Ok(subscribe(it).open()?)).collect()
    }
}

/// Sends messages that use a feature.
pub(crate) enum Featured {
    Unnumbered(pelton::Sender, Feature),
    /// Only a named producer has sequence numbers.
    Numbered(Box<Producer>),
}

impl<const BYTES: usize> Sender<BYTES> for Featured {
    #[inline(always)]
    fn send(&mut self, payload: [u8; BYTES]) -> Result<()> {
        let message = || Message::new(&payload);
        match self {
            Featured::Numbered(to) => {
                Producer::send(to, message().sequence(sequence(&payload))).map(drop)?
            }
            Featured::Unnumbered(to, Feature::Deadline) => {
                let message = message().deadline_after(Duration::from_nanos(DEADLINE_NS));
                pelton::Sender::send(to, message).map(drop)?
            }
            Featured::Unnumbered(to, Feature::KeyShared) => {
                pelton::Sender::send(to, message().key(&key(&payload).to_le_bytes())).map(drop)?
            }
            Featured::Unnumbered(to, _) => pelton::Sender::send(to, message()).map(drop)?,
        }
        Ok(())
    }
}
