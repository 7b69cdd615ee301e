//! The calls that the scenes make, on a channel and on Pelton.

use std::marker::PhantomData;
use std::path::Path;

use anyhow::Result;
use pelton::{Consumer, Engine, Producer, SubscriptionKind, Verdict};
use tempfile::TempDir;

use super::features::{Feature, Plain};
use crate::workload::CAPACITY;

/// The senders and receivers of a queue.
pub type Ends<S, const SENDERS: usize, R, const RECEIVERS: usize> =
    Result<([S; SENDERS], [R; RECEIVERS])>;

/// A source of queues for messages of `BYTES` bytes.
pub trait Channel<const BYTES: usize>: Sized + 'static {
    type Sender: Send;
    type Receiver: Send;

    /// Any files go into `dir`, and are removed when the source is dropped.
    fn new(dir: &Path) -> Result<Self>;

    /// Opens a queue. Its receivers compete for the messages, unless the source says otherwise.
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

    fn new(_: &Path) -> Result<Self> {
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

/// Topics of one engine, with default options except for one feature.
pub struct Topics<F> {
    engine: Engine,
    /// Declared after the engine, so that it is removed after the engine has stopped.
    _data: Option<TempDir>,
    opened: usize,
    feature: PhantomData<F>,
}

pub type Pelton = Topics<Plain>;

impl<const BYTES: usize, F: Feature> Channel<BYTES> for Topics<F> {
    type Sender = Producer;
    type Receiver = Consumer;

    fn new(dir: &Path) -> Result<Self> {
        let data = F::DURABILITY.is_stored().then(|| TempDir::new_in(dir));
        let data = data.transpose()?;
        let builder = match &data {
            Some(data) => Engine::builder(data.path()).mapped_tail(F::MAPS_TAIL),
            None => Engine::in_memory(),
        };
        Ok(Topics {
            engine: builder.open()?,
            _data: data,
            opened: 0,
            feature: PhantomData,
        })
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Result<([Producer; SENDERS], [Consumer; RECEIVERS])> {
        self.opened += 1;
        let topic = self.engine.topic(format!("t{}", self.opened));
        let topic = topic.durability(F::DURABILITY).open()?;
        if let Some(update) = F::POLICY {
            topic.update_policy(update)?;
        }
        let consumer = |index| {
            let subscribe = match (F::FANS_OUT, RECEIVERS) {
                (true, _) => topic.subscribe(format!("s{index}")),
                (false, 1) => topic.subscribe("s").kind(SubscriptionKind::Exclusive),
                (false, _) => topic.subscribe("s").kind(F::KIND),
            };
            subscribe.open().expect("a consumer")
        };
        let producer = |_| {
            topic
                .producer()
                .name(F::PRODUCER_NAME)
                .open()
                .expect("a producer")
        };
        Ok((std::array::from_fn(producer), std::array::from_fn(consumer)))
    }

    fn send(producer: &mut Producer, message: [u8; BYTES]) -> Result<()> {
        Ok(F::send(producer, message).map(drop)?)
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
            if F::FOR_EACH {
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
