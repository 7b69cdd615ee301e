//! The transport for an engine in this process.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton::balancing::MoveRecord;
use pelton::consumers::OnDrop;
use pelton::error::TrySendError;
use pelton::policy::DispatchRate;
use pelton::{
    Consumer, Delivery, Engine, InitialPosition, Message, Pending, Position, Producer, Receipt,
    Topic, Verdict,
};
use slab::Slab;

use crate::driver::checks::subscription_name;
use crate::driver::content::Content;
use crate::driver::deadline::Deadline;
use crate::driver::inbox::Inbox;
use crate::driver::pools::Pools;
use crate::driver::readers::Readers;
use crate::driver::transport::{
    Arrivals, Attachment, EntryId, Event, Outgoing, Settlement, Transport,
};
use crate::driver::tuning::Tuning;
use crate::error::LoadError;
use crate::workload::payload::HEADER_BYTES;
use crate::workload::spec::Workload;

/// Up to this many consumers are polled in turn. Beyond it, idle ones wait for their wakers.
const POLLED_MAX: usize = 64;

/// With bulk calls, a turn polls up to this many consumers. Of more, it polls only a slice, so that
/// the sends keep up and a poll usually finds something.
const SWEPT_MAX: usize = 16;
const SLICE: usize = 8;

/// A workload can send ids faster than a shard has room for with any useful time, so its topics name a count.
const ID_WINDOW: (Duration, u32) = (Duration::from_mins(10), 10_000);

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

/// The timed entries of one send.
#[derive(Debug)]
struct Timed {
    /// That of the last entry sent. Receipts complete in order, so it bounds the others.
    receipt: Receipt,
    /// The intended time of the first entry.
    intended_ns: u64,
    /// How many more are in [`ProducerSlot::more_ns`].
    more: usize,
}

#[derive(Debug)]
struct ProducerSlot {
    producer: Producer,
    has_ids: bool,
    /// Oldest first.
    timed: VecDeque<Timed>,
    more_ns: VecDeque<u64>,
}

impl ProducerSlot {
    /// Returns the number of entries sent, and the receipt of the last.
    #[inline]
    fn try_send(&mut self, entries: &Outgoing<'_>) -> Result<(usize, Option<Receipt>), LoadError> {
        let message = |payload, intended_ns| {
            let payload: &[u8] = payload;
            let mut message = Message::new(payload).intended_ns(intended_ns);
            message.key = entries.key;
            // No two messages of a partition have the same header.
            match self.has_ids {
                true => message.id(&payload[..HEADER_BYTES]),
                false => message,
            }
        };
        let payloads = || entries.payloads.chunks_exact(entries.message_bytes);
        let &[intended_ns] = entries.intended_ns else {
            let each = payloads().zip(entries.intended_ns);
            let mut messages = each.map(|(payload, &ns)| Message::new(payload).intended_ns(ns));
            return self
                .producer
                .try_send_each(&mut messages)
                .map_err(LoadError::engine);
        };
        if entries.payloads.len() == entries.message_bytes {
            return match self
                .producer
                .try_send(message(entries.payloads, intended_ns))
            {
                Ok(receipt) => Ok((1, Some(receipt))),
                Err(TrySendError::Full(_)) => Ok((0, None)),
                Err(error) => Err(LoadError::engine(error)),
            };
        }
        if self
            .producer
            .poll_ready(&mut Context::from_waker(Waker::noop()))
            .is_pending()
        {
            return Ok((0, None));
        }
        let receipt = self
            .producer
            .send_batch(payloads().map(|payload| message(payload, intended_ns)));
        Ok((1, Some(receipt.map_err(LoadError::engine)?)))
    }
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
    moves: Vec<Pending<Result<MoveRecord, pelton::Error>>>,
    /// The producer whose queue was full at the latest send.
    full: Option<usize>,
    tuning: Tuning,
    workload: Workload,
    deadline: Deadline,
    /// They take the place of the consumers.
    pools: Option<Pools>,
    readers: Option<Readers>,
    /// The entries of each partition's backlog, in which the readers seek.
    backlogs: Vec<u64>,
    /// The entries whose acks are postponed, with their consumers.
    holes: Vec<(usize, Position)>,
    /// The first consumer of the next slice.
    swept: usize,
    partitions: Vec<Topic>,
    engine: &'e Engine,
}

impl<'e> Embedded<'e> {
    pub(crate) fn new(
        engine: &'e Engine,
        partitions: Vec<Topic>,
        workload: &Workload,
        tuning: Tuning,
        pools: Option<Pools>,
        backlogs: Vec<u64>,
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
            full: None,
            tuning,
            workload: workload.clone(),
            deadline: Deadline::from_now(),
            pools,
            readers: None,
            backlogs,
            holes: Vec::new(),
            swept: 0,
            partitions,
            engine,
        }
    }

    /// Waits until no subscription has a backlog. Workers flush their acks only when they stop.
    fn wait_for_pool_acks(&self) -> Result<Option<String>, LoadError> {
        for topic in &self.partitions {
            let deadline = Deadline::from_now();
            loop {
                // An answer with a backlog is no progress, so it renews only a copy.
                let mut copy = deadline;
                let stats = copy.wait(topic.begin_subscriptions())?;
                if stats.iter().all(|it| it.backlog_messages == 0) {
                    break;
                }
                if deadline.has_passed() {
                    return Ok(Some(topic.name().to_owned()));
                }
                thread::park_timeout(Duration::from_millis(1));
            }
        }
        Ok(None)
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

    fn poll_receipts(&mut self, receipts: &mut Vec<u64>) -> Result<(), LoadError> {
        for &producer in &self.unconfirmed {
            let slot = &mut self.producers[producer];
            while let Some(timed) = slot.timed.front()
                && let Some(result) = timed.receipt.try_get()
            {
                result.map_err(LoadError::engine)?;
                receipts.push(timed.intended_ns);
                if timed.more > 0 {
                    receipts.extend(slot.more_ns.drain(..timed.more));
                }
                slot.timed.pop_front();
            }
        }
        self.unconfirmed
            .retain(|&it| !self.producers[it].timed.is_empty());
        Ok(())
    }

    /// Receives and acks a burst from each consumer, and tops up their permits. Returns the number
    /// of entries.
    fn receive_bursts(&mut self, inbox: &mut Inbox<'_>) -> Result<usize, LoadError> {
        let mut received = 0;
        // There is at most one.
        if let Some((index, delivery)) = self.early.pop() {
            received += inbox.receive_burst(index, |recorder| {
                recorder.entry(delivery.entry());
                delivery.ack();
                Ok(())
            })?;
        }
        let count = self.consumers.len();
        let first = self.swept;
        let end = if count > SWEPT_MAX {
            count.min(first + SLICE)
        } else {
            count
        };
        self.swept = if end == count { 0 } else { end };
        let slice = &mut self.consumers[first..end];
        for (index, consumer) in attached(slice) {
            received += inbox.receive_burst(first + index, |recorder| {
                let handled = consumer.try_for_each(self.tuning.burst, |entry| {
                    recorder.entry(entry);
                    Verdict::Ack
                });
                handled.map(drop).map_err(LoadError::engine)
            })?;
        }
        for (index, consumer) in attached(slice) {
            if let Some(more) = inbox.top_up(first + index, consumer.permits()) {
                consumer.grant(more).map_err(LoadError::engine)?;
            }
        }
        Ok(received)
    }

    /// Has every consumer wake the driver's thread, unless one has a delivery already.
    fn register_all(&mut self) -> Result<(), LoadError> {
        let context = &mut Context::from_waker(&self.waker);
        for (index, consumer) in attached(&mut self.consumers) {
            if let Poll::Ready(delivery) = consumer.poll_recv(context) {
                self.early
                    .push((index, delivery.map_err(LoadError::engine)?));
                break;
            }
        }
        Ok(())
    }

    /// Takes up to a burst from each consumer that may be ready, and holds it until it is settled.
    fn hold_deliveries(
        &mut self,
        content: &Content,
        events: &mut Vec<Event>,
    ) -> Result<(), LoadError> {
        while let Ok(consumer) = self.ready.1.try_recv() {
            self.start_polling(consumer);
        }
        for &index in &self.polled {
            for _ in 0..self.tuning.burst {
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
}

/// Returns the consumers that are attached, with their indexes.
fn attached(slots: &mut [ConsumerSlot]) -> impl Iterator<Item = (usize, &mut Consumer)> {
    let slots = slots.iter_mut().enumerate();
    slots.filter_map(|(index, slot)| Some((index, slot.consumer.as_mut()?)))
}

impl Transport for Embedded<'_> {
    fn partition_name(&self, partition: usize) -> &str {
        self.partitions[partition].name()
    }

    fn is_pelton(&self) -> bool {
        true
    }

    fn set_deadline(&mut self, deadline: Deadline) {
        self.deadline = deadline;
    }

    fn set_limited(&mut self, is_limited: bool) -> Result<(), LoadError> {
        if let Some(pools) = &mut self.pools {
            pools.set_limited(is_limited, &mut self.deadline)?;
        }
        if is_limited && self.workload.readers > 0 {
            let backlogs = self
                .partitions
                .iter()
                .cloned()
                .zip(self.backlogs.iter().copied());
            self.readers = Some(Readers::start(&self.workload, backlogs)?);
        } else if let Some(readers) = &mut self.readers {
            readers.stop();
        }
        for (consumer, position) in self.holes.drain(..) {
            let attached = self.consumers[consumer].consumer.as_mut();
            let acked = attached.map_or(Ok(()), |it| it.ack_position(position));
            acked.map_err(LoadError::engine)?;
        }
        let Some(per_s) = self.workload.dispatch_rate else {
            return Ok(());
        };
        let rate = is_limited.then(|| DispatchRate::messages_per_second(per_s));
        let mut changes = Vec::new();
        for name in (0..self.workload.subscriptions).map(subscription_name) {
            let topics = self.partitions.iter();
            changes.extend(topics.map(|it| it.begin_set_subscription_dispatch_rate(&name, rate)));
        }
        changes
            .into_iter()
            .try_for_each(|it| self.deadline.wait(it))
    }

    fn open_producer(&mut self, partition: usize) -> Result<(), LoadError> {
        if self.workload.ids {
            let (time, count) = ID_WINDOW;
            (self.deadline).wait(self.partitions[partition].begin_set_id_window(time, count))?;
        }
        let producer = self.partitions[partition]
            .producer()
            .queue(self.tuning.queue)
            .open();
        self.producers.push(ProducerSlot {
            producer: producer.map_err(LoadError::engine)?,
            has_ids: self.workload.ids,
            timed: VecDeque::new(),
            more_ns: VecDeque::new(),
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
            self.deadline = Deadline::from_now();
            self.consumers.push(ConsumerSlot {
                consumer: None,
                partition: to.partition,
                waker: waker(Some((consumer, self.ready.0.clone()))),
                is_polled: false,
            });
        }
        self.consumers[consumer].consumer = Some(self.deadline.wait(builder.begin())?);
        self.start_polling(consumer);
        Ok(())
    }

    fn detach(&mut self, consumer: usize) -> Result<(), LoadError> {
        self.early.retain(|(index, _)| *index != consumer);
        let attached = self.consumers[consumer].consumer.take();
        attached.map_or(Ok(()), |mut it| self.deadline.wait(it.begin_flush_acks()))
    }

    fn try_send(&mut self, producer: usize, entries: Outgoing<'_>) -> Result<usize, LoadError> {
        let slot = &mut self.producers[producer];
        let (sent, last) = slot.try_send(&entries)?;
        self.full = (sent < entries.intended_ns.len()).then_some(producer);
        if let Some(receipt) = last
            && let [first_ns, more_ns @ ..] = &entries.intended_ns[..sent.min(entries.timed)]
        {
            if slot.timed.is_empty() {
                self.unconfirmed.push(producer);
            }
            if !more_ns.is_empty() {
                slot.more_ns.extend(more_ns);
            }
            slot.timed.push_back(Timed {
                receipt,
                intended_ns: *first_ns,
                more: more_ns.len(),
            });
        }
        Ok(sent)
    }

    fn grant(&mut self, consumer: usize, messages: u32) -> Result<(), LoadError> {
        let attached = self.consumers[consumer].consumer.as_mut();
        attached
            .map_or(Ok(()), |it| it.grant(messages))
            .map_err(LoadError::engine)
    }

    fn settle(&mut self, consumer: usize, entry: EntryId, how: Settlement) {
        let delivery = self.held.remove(entry.0);
        match how {
            Settlement::Ack => delivery.ack(),
            Settlement::Nack => delivery.nack(),
            Settlement::Abandon => delivery.keep(),
            Settlement::Postpone => {
                self.holes.push((consumer, delivery.position()));
                delivery.keep();
            }
        }
    }

    fn stall_pool(&mut self, pool: usize, until_ns: u64) {
        if let Some(pools) = &self.pools {
            pools.stall(pool, until_ns);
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

    fn poll(&mut self, inbox: &mut Inbox<'_>, arrivals: &mut Arrivals) -> Result<usize, LoadError> {
        if !self.tuning.is_bulk {
            self.poll_receipts(&mut arrivals.receipts)?;
            self.hold_deliveries(inbox.content, &mut arrivals.events)?;
            if let Some(pools) = &self.pools {
                pools.poll(&mut arrivals.events)?;
            }
            if let Some(readers) = &self.readers {
                readers.poll(&mut arrivals.events)?;
            }
            return Ok(0);
        }
        // These entries are timed as they are taken, so the receipts must not delay them.
        let received = self.receive_bursts(inbox)?;
        self.poll_receipts(&mut arrivals.receipts)?;
        Ok(received)
    }

    fn wait(&mut self, ns: u64) -> Result<(), LoadError> {
        // A wake-up since the last poll has left the thread's token set.
        if self.can_sleep()? {
            thread::park_timeout(Duration::from_nanos(ns));
        }
        Ok(())
    }

    fn can_sleep(&mut self) -> Result<bool, LoadError> {
        match self.tuning.is_bulk {
            true => self.register_all()?,
            false => self.stop_polling_idle()?,
        }
        let context = &mut Context::from_waker(&self.waker);
        let has_room = self
            .full
            .take()
            .is_some_and(|full| self.producers[full].producer.poll_ready(context).is_ready());
        let has_receipt = self.unconfirmed.iter().any(|&producer| {
            let first = self.producers[producer].timed.front_mut();
            first.is_some_and(|timed| Pin::new(&mut timed.receipt).poll(context).is_ready())
        });
        Ok(!has_room && !has_receipt && self.early.is_empty())
    }

    fn flush(&mut self) -> Result<Option<String>, LoadError> {
        // The driver has waited only for the receipts that it times.
        if self.tuning.is_bulk {
            for slot in &mut self.producers {
                let flushed = slot.producer.flush_timeout(self.deadline.left());
                if !flushed.map_err(LoadError::engine)? {
                    return Err(LoadError::Stalled);
                }
            }
        }
        for moved in self.moves.drain(..) {
            self.deadline.wait(moved)?;
        }
        if self.pools.is_some() {
            return self.wait_for_pool_acks();
        }
        // Started together, so that they share commits.
        let flushes =
            Vec::from_iter(attached(&mut self.consumers).map(|(_, it)| it.begin_flush_acks()));
        flushes
            .into_iter()
            .try_for_each(|it| self.deadline.wait(it))?;
        // The engine's own counts are compared afterwards.
        Ok(None)
    }

    fn close(self: Box<Self>) -> Option<String> {
        // The topics go with the engine's directory.
        let stopped = self.pools?.stop(self.deadline);
        stopped
            .err()
            .map(|why| format!("the workers did not stop: {why}"))
    }
}
