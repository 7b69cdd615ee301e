//! The calls that the scenes make, on a channel and on Pelton.

use anyhow::Result;
use pelton::{Consumer, Engine, Producer, SubscriptionKind, Verdict};

use crate::workload::CAPACITY;

/// The senders and receivers of a queue.
type Ends<S, const SENDERS: usize, R, const RECEIVERS: usize> =
    Result<([S; SENDERS], [R; RECEIVERS])>;

/// A source of queues for messages of `BYTES` bytes.
pub trait Channel<const BYTES: usize>: Sized + 'static {
    type Sender: Send;
    type Receiver: Send;

    fn new() -> Result<Self>;

    /// Opens a queue whose receivers compete for its messages.
    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Ends<Self::Sender, SENDERS, Self::Receiver, RECEIVERS>;

    fn send(sender: &mut Self::Sender, message: [u8; BYTES]) -> Result<()>;

    /// Waits until the messages sent so far precede those that any other sender sends next.
    fn flush(_: &mut Self::Sender) -> Result<()> {
        Ok(())
    }

    fn receive<T>(receiver: &mut Self::Receiver, read: impl FnOnce(&[u8]) -> T) -> Result<T>;

    fn receive_while(
        receiver: &mut Self::Receiver,
        mut read: impl FnMut(&[u8]) -> bool,
    ) -> Result<()> {
        while Self::receive(receiver, &mut read)? {}
        Ok(())
    }
}

pub struct Crossbeam;

impl<const BYTES: usize> Channel<BYTES> for Crossbeam {
    type Sender = crossbeam_channel::Sender<[u8; BYTES]>;
    type Receiver = crossbeam_channel::Receiver<[u8; BYTES]>;

    fn new() -> Result<Self> {
        Ok(Crossbeam)
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Ends<Self::Sender, SENDERS, Self::Receiver, RECEIVERS> {
        let (sender, receiver) = crossbeam_channel::bounded(CAPACITY);
        Ok((std::array::repeat(sender), std::array::repeat(receiver)))
    }

    fn send(sender: &mut Self::Sender, message: [u8; BYTES]) -> Result<()> {
        Ok(sender.send(message)?)
    }

    fn receive<T>(receiver: &mut Self::Receiver, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Ok(read(&receiver.recv()?))
    }
}

/// Memory topics of one engine, read with `for_each` or with `recv_message` and `ack`.
pub struct Topics<const FOR_EACH: bool> {
    engine: Engine,
    opened: usize,
}

pub type Pelton = Topics<false>;
pub type ForEach = Topics<true>;

impl<const BYTES: usize, const FOR_EACH: bool> Channel<BYTES> for Topics<FOR_EACH> {
    type Sender = Producer;
    type Receiver = Consumer;

    fn new() -> Result<Self> {
        let engine = Engine::in_memory().open()?;
        Ok(Topics { engine, opened: 0 })
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Result<([Producer; SENDERS], [Consumer; RECEIVERS])> {
        self.opened += 1;
        let topic = self.engine.topic(format!("t{}", self.opened)).open()?;
        let kind = match RECEIVERS {
            1 => SubscriptionKind::Exclusive,
            _ => SubscriptionKind::Shared,
        };
        let consumer = |_| topic.subscribe("s").kind(kind).open().expect("a consumer");
        let producer = |_| topic.producer().open().expect("a producer");
        Ok((std::array::from_fn(producer), std::array::from_fn(consumer)))
    }

    fn send(producer: &mut Producer, message: [u8; BYTES]) -> Result<()> {
        Ok(producer.send(message).map(drop)?)
    }

    fn flush(producer: &mut Producer) -> Result<()> {
        Ok(producer.flush()?)
    }

    fn receive<T>(consumer: &mut Consumer, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let message = consumer.recv_message()?;
        let result = read(message.payload());
        message.ack();
        Ok(result)
    }

    fn receive_while(consumer: &mut Consumer, mut read: impl FnMut(&[u8]) -> bool) -> Result<()> {
        let mut goes_on = true;
        while goes_on {
            if FOR_EACH {
                consumer.for_each(CAPACITY, |entry| {
                    goes_on &= read(entry.payload());
                    Verdict::Ack
                })?;
            } else {
                goes_on = <Self as Channel<BYTES>>::receive(consumer, &mut read)?;
            }
        }
        Ok(())
    }
}
