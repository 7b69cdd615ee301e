//! Pipelines of `STAGES` stages, each of which reads one queue. The last is the scene's receiver. The
//! others pass each message on: threads between channels, or handlers between topics.

use std::path::Path;
use std::thread;

use anyhow::Result;
use pelton::{Consumer, Engine, HandlerDelivery, HandlerGuard, Producer, Verdict};

use super::channels::{Channel, Crossbeam, Pelton};

pub struct Threads<const STAGES: usize>;

impl<const STAGES: usize> Channel<64> for Threads<STAGES> {
    type Sender = <Crossbeam as Channel<64>>::Sender;
    type Receiver = <Crossbeam as Channel<64>>::Receiver;

    fn new(_: &Path) -> Result<Self> {
        Ok(Threads)
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Result<([Self::Sender; SENDERS], [Self::Receiver; RECEIVERS])> {
        let (senders, [mut last]) = Channel::<64>::open(&mut Crossbeam)?;
        for _ in 1..STAGES {
            let ([to], [next]) = Channel::<64>::open(&mut Crossbeam)?;
            let from = std::mem::replace(&mut last, next);
            thread::spawn(move || from.iter().try_for_each(|message| to.send(message)));
        }
        Ok((senders, std::array::repeat(last)))
    }

    fn send(sender: &mut Self::Sender, message: [u8; 64]) -> Result<()> {
        Crossbeam::send(sender, message)
    }

    fn receive<T>(receiver: &mut Self::Receiver, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        Crossbeam::receive(receiver, read)
    }
}

pub struct Handlers<const STAGES: usize, const EXACTLY_ONCE: bool> {
    guards: Vec<HandlerGuard>,
    engine: Engine,
}

impl<const STAGES: usize, const EXACTLY_ONCE: bool> Channel<64> for Handlers<STAGES, EXACTLY_ONCE> {
    type Sender = Producer;
    type Receiver = Consumer;

    fn new(_: &Path) -> Result<Self> {
        let (guards, engine) = (Vec::new(), Engine::in_memory().open()?);
        Ok(Handlers { guards, engine })
    }

    fn open<const SENDERS: usize, const RECEIVERS: usize>(
        &mut self,
    ) -> Result<([Producer; SENDERS], [Consumer; RECEIVERS])> {
        let first = self.engine.topic("first").open()?;
        let mut last = first.clone();
        for stage in 1..STAGES {
            let subscribe = last.subscribe("s");
            last = self.engine.topic(format!("after{stage}")).open()?;
            let mut to = last.forwarder()?;
            let relay = move |entry: &HandlerDelivery<'_>| match entry.forward_entry(&mut to) {
                Ok(()) => Verdict::Ack,
                Err(_) => Verdict::Reject,
            };
            self.guards.push(match EXACTLY_ONCE {
                true => subscribe.exactly_once().handler(relay)?,
                false => subscribe.handler(relay)?,
            });
        }
        let consumer = |_| last.subscribe("s").open().expect("a consumer");
        let producer = |_| first.producer().open().expect("a producer");
        Ok((std::array::from_fn(producer), std::array::from_fn(consumer)))
    }

    fn send(producer: &mut Producer, message: [u8; 64]) -> Result<()> {
        Pelton::send(producer, message)
    }

    fn receive<T>(consumer: &mut Consumer, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        <Pelton as Channel<64>>::receive(consumer, read)
    }
}
