//! The transport for an engine in this process.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton::{
    Consumer, Delivery, Engine, InitialPosition, Message, MoveError, MoveRecord, OnDrop, Pending,
    Producer, Receipt, Topic,
};
use slab::Slab;

use crate::driver::content::Content;
use crate::driver::transport::{Attachment, EntryId, Event, Outgoing, Settlement, Transport};
use crate::driver::tuning::BURST;
use crate::driver::tuning::queue;
use crate::error::LoadError;

/// Up to this many consumers are polled in turn. Beyond it, idle ones wait for their wakers.
const POLLED_MAX: usize = 64;

/// Wakes the driver's thread, and names the consumer that has become ready.
struct Wakeup {
    consumer: Option<(usize, Sender<usize>)>,
    thread: Thread,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Some((index, ready)) = &self.consumer {
            let _ = ready.send(*index);
        }
        self.thread.unpark();
    }
}

fn waker(consumer: Option<(usize, Sender<usize>)>) -> Waker {
    let thread = thread::current();
    Arc::new(Wakeup { consumer, thread }).into()
}

#[derive(Debug)]
struct ProducerSlot {
    producer: Producer,
    /// With their intended times, oldest first.
    receipts: VecDeque<(u64, Receipt)>,
}

#[derive(Debug)]
struct ConsumerSlot {
    /// `None` while it is detached.
    consumer: Option<Consumer>,
    partition: usize,
    waker: Waker,
    is_polled: bool,
}

#[derive(Debug)]
pub(crate) struct Embedded<'e> {
    held: Slab<Delivery>,
    /// Deliveries that were found while going to sleep, with their consumers.
    early: Vec<(usize, Delivery)>,
    producers: Vec<ProducerSlot>,
    consumers: Vec<ConsumerSlot>,
    /// The producers that await receipts.
    unconfirmed: Vec<usize>,
    polled: Vec<usize>,
    ready: (Sender<usize>, Receiver<usize>),
    waker: Waker,
    moves: Vec<Pending<Result<MoveRecord, MoveError>>>,
    entry_bytes: usize,
    partitions: Vec<Topic>,
    engine: &'e Engine,
}

impl<'e> Embedded<'e> {
    pub(crate) fn new(
        engine: &'e Engine,
        partitions: Vec<Topic>,
        content: &Content,
    ) -> Embedded<'e> {
        Embedded {
            held: Slab::new(),
            early: Vec::new(),
            producers: Vec::new(),
            consumers: Vec::new(),
            unconfirmed: Vec::new(),
            polled: Vec::new(),
            ready: unbounded(),
            waker: waker(None),
            moves: Vec::new(),
            entry_bytes: content.entry_bytes(),
            partitions,
            engine,
        }
    }

    fn start_polling(&mut self, consumer: usize) {
        if !std::mem::replace(&mut self.consumers[consumer].is_polled, true) {
            self.polled.push(consumer);
        }
    }

    /// Stops polling the consumers that have nothing, after registering their wakers.
    fn stop_polling_idle(&mut self) -> Result<(), LoadError> {
        for index in std::mem::take(&mut self.polled) {
            let slot = &mut self.consumers[index];
            slot.is_polled = false;
            let context = &mut Context::from_waker(&slot.waker);
            if let Some(Poll::Ready(delivery)) =
                slot.consumer.as_mut().map(|it| it.poll_recv(context))
            {
                self.early
                    .push((index, delivery.map_err(LoadError::engine)?));
                self.start_polling(index);
            }
        }
        Ok(())
    }

    fn poll_receipts(&mut self, events: &mut Vec<Event>) -> Result<(), LoadError> {
        for &producer in &self.unconfirmed {
            let receipts = &mut self.producers[producer].receipts;
            while let Some(&(intended_ns, ref receipt)) = receipts.front()
                && let Some(result) = receipt.try_get()
            {
                result.map_err(LoadError::engine)?;
                events.push(Event::Receipt { intended_ns });
                receipts.pop_front();
            }
        }
        self.unconfirmed
            .retain(|&it| !self.producers[it].receipts.is_empty());
        Ok(())
    }
}

impl Transport for Embedded<'_> {
    fn partition_name(&self, partition: usize) -> &str {
        self.partitions[partition].name()
    }

    fn is_pelton(&self) -> bool {
        true
    }

    fn open_producer(&mut self, partition: usize) -> Result<(), LoadError> {
        // With many partitions, each gets a small share of the load.
        let entries = queue(self.entry_bytes * self.partitions.len().div_ceil(16));
        let producer = self.partitions[partition].producer().queue(entries).open();
        self.producers.push(ProducerSlot {
            producer: producer.map_err(LoadError::engine)?,
            receipts: VecDeque::new(),
        });
        Ok(())
    }

    fn attach(&mut self, consumer: usize, to: Attachment) -> Result<(), LoadError> {
        let builder = self.partitions[to.partition].subscribe(to.subscription);
        let builder = builder
            .kind(to.kind)
            .name(to.name)
            .initial(InitialPosition::Earliest);
        let builder = builder
            .window(to.window)
            .manual_permits()
            .on_drop(OnDrop::Keep);
        if consumer == self.consumers.len() {
            self.consumers.push(ConsumerSlot {
                consumer: None,
                partition: to.partition,
                waker: waker(Some((consumer, self.ready.0.clone()))),
                is_polled: false,
            });
        }
        self.consumers[consumer].consumer = Some(builder.open().map_err(LoadError::engine)?);
        self.start_polling(consumer);
        Ok(())
    }

    fn detach(&mut self, consumer: usize) -> Result<(), LoadError> {
        self.early.retain(|(index, _)| *index != consumer);
        let attached = self.consumers[consumer].consumer.take();
        attached
            .map_or(Ok(()), Consumer::close)
            .map_err(LoadError::engine)
    }

    fn try_send(&mut self, producer: usize, entry: Outgoing<'_>) -> Result<bool, LoadError> {
        let slot = &mut self.producers[producer];
        if slot
            .producer
            .poll_ready(&mut Context::from_waker(&self.waker))
            .is_pending()
        {
            return Ok(false);
        }
        let message = |payload| {
            let mut message = Message::new(payload).intended_ns(entry.intended_ns);
            message.key = entry.key;
            message
        };
        let sent = match entry.payloads.len() == entry.message_bytes {
            true => slot.producer.send_message(message(entry.payloads)),
            false => slot.producer.send_batch(
                entry
                    .payloads
                    .chunks_exact(entry.message_bytes)
                    .map(message),
            ),
        };
        if slot.receipts.is_empty() {
            self.unconfirmed.push(producer);
        }
        slot.receipts
            .push_back((entry.intended_ns, sent.map_err(LoadError::engine)?));
        Ok(true)
    }

    fn grant(&mut self, consumer: usize, messages: u32) -> Result<(), LoadError> {
        let attached = self.consumers[consumer].consumer.as_mut();
        attached
            .map_or(Ok(()), |it| it.grant(messages))
            .map_err(LoadError::engine)
    }

    fn settle(&mut self, _consumer: usize, entry: EntryId, how: Settlement) {
        let delivery = self.held.remove(entry.0);
        match how {
            Settlement::Ack => delivery.ack(),
            Settlement::Nack => delivery.nack(),
            Settlement::Abandon => delivery.keep(),
        }
    }

    fn start_move(&mut self, partition: usize) -> Result<(), LoadError> {
        let topic = &self.partitions[partition];
        let next = (topic.shard() + 1) % self.engine.shards();
        self.moves.push(
            self.engine
                .begin_move_topic(topic.name(), next as u32, "bench fault"),
        );
        Ok(())
    }

    fn poll(&mut self, content: &Content, events: &mut Vec<Event>) -> Result<(), LoadError> {
        self.poll_receipts(events)?;
        while let Ok(consumer) = self.ready.1.try_recv() {
            self.start_polling(consumer);
        }
        for &index in &self.polled {
            for _ in 0..BURST {
                let attached = self.consumers[index].consumer.as_mut();
                match attached
                    .map_or(Ok(None), Consumer::try_recv)
                    .map_err(LoadError::engine)?
                {
                    Some(delivery) => self.early.push((index, delivery)),
                    None => break,
                }
            }
        }
        if self.polled.len() > POLLED_MAX {
            self.stop_polling_idle()?;
        }
        for (consumer, delivery) in self.early.drain(..) {
            let payloads = delivery.messages().map(|message| message.payload);
            events.push(Event::Entry {
                consumer,
                received: content.read(self.consumers[consumer].partition, payloads),
                entry: EntryId(self.held.insert(delivery)),
            });
        }
        Ok(())
    }

    fn wait(&mut self, ns: u64) -> Result<(), LoadError> {
        self.stop_polling_idle()?;
        let context = &mut Context::from_waker(&self.waker);
        let has_receipt = self.unconfirmed.iter().any(|&producer| {
            let first = self.producers[producer].receipts.front_mut();
            first.is_some_and(|(_, receipt)| Pin::new(receipt).poll(context).is_ready())
        });
        // A wake-up since the last poll has left the thread's token set.
        if !has_receipt && self.early.is_empty() {
            thread::park_timeout(Duration::from_nanos(ns));
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<Option<String>, LoadError> {
        for moved in self.moves.drain(..).flat_map(Pending::wait) {
            moved.map_err(LoadError::engine)?;
        }
        // Started together, so that they share commits.
        let attached = self
            .consumers
            .iter_mut()
            .filter_map(|it| it.consumer.as_mut());
        let flushes = Vec::from_iter(attached.map(Consumer::begin_flush_acks));
        flushes
            .into_iter()
            .flat_map(Pending::wait)
            .try_for_each(|it| it.map_err(LoadError::engine))?;
        // The engine's own counts are compared afterwards.
        Ok(None)
    }

    fn close(self: Box<Self>) -> Option<String> {
        // The topics go with the engine's directory.
        None
    }
}
