//! A single-threaded client for an in-process engine. It sends on a schedule, and receives,
//! verifies and acks between sends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use pelton::{Clock, Consumer, InitialPosition, SubscribeBuilder, Topic, Verdict};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::driver::tuning::{BURST, burst};
use crate::error::LoadError;
use crate::fixed::recorder::Recorder;
use crate::fixed::scheduled::ScheduledBursts;
use crate::fixed::sender::Sender;
use crate::fixed::waker::ThreadWaker;
use crate::workload::schedule::{Lag, Schedule};
use crate::workload::wait::STALL_NS;
use crate::workload::wait::Waiter;

/// Deliveries that share a clock read: 16 take well below a microsecond.
const PER_CLOCK_READ: usize = 16;

/// A consumer and its flow control state.
#[derive(Debug)]
pub(crate) struct ConsumerSlot {
    consumer: Consumer,
    /// The consumer's index in the verifier.
    index: usize,
    window: u32,
    /// The permit level to maintain; 0 until the window is opened.
    target: u32,
}

/// Sends, receives and checks on one thread.
#[derive(Debug)]
pub(crate) struct Client {
    clock: Clock,
    /// Stops sending when set.
    stop: Arc<AtomicBool>,
    senders: Vec<Sender>,
    consumers: Vec<ConsumerSlot>,
    pub(crate) recorder: Recorder,
    pub(crate) publish_receipt: Histogram,
    pub(crate) lag: Lag,
    waker: ThreadWaker,
    /// Limit on outstanding messages across all subscriptions in a closed loop.
    in_flight_max: u64,
    /// Entries per burst.
    burst: usize,
    /// Enables the bulk send path for a single unbatched producer.
    send_in_bursts: bool,
    scheduled: ScheduledBursts,
    /// Whether a scheduled send found the producer's queue full.
    backpressured: bool,
    /// Whether outstanding messages timed out.
    pub(crate) stalled: bool,
    waiter: Waiter,
}

impl Client {
    pub(crate) fn new(clock: Clock, stop: Arc<AtomicBool>, recorder: Recorder) -> Client {
        Client {
            clock,
            stop,
            senders: Vec::new(),
            consumers: Vec::new(),
            recorder,
            publish_receipt: Histogram::new(DIGITS),
            lag: Lag::new(),
            waker: ThreadWaker::new(),
            in_flight_max: u64::MAX,
            burst: BURST,
            send_in_bursts: false,
            scheduled: ScheduledBursts::default(),
            backpressured: false,
            stalled: false,
            waiter: Waiter::default(),
        }
    }

    /// Limits the outstanding messages across all subscriptions in a closed loop.
    pub(crate) fn limit_in_flight(&mut self, in_flight: u64) {
        self.in_flight_max = in_flight;
    }

    /// Adds a producer of entries of `batch` messages of `size` bytes.
    pub(crate) fn add_sender(
        &mut self,
        topic: &Topic,
        (size, batch): (usize, usize),
        sample: u64,
    ) -> Result<(), LoadError> {
        let (entry_bytes, index) = (size * batch, self.senders.len());
        self.burst = burst(entry_bytes);
        self.scheduled = ScheduledBursts::new(self.burst, size);
        self.senders
            .push(Sender::open(topic, index, (size, batch), sample)?);
        Ok(())
    }

    /// Attaches the verifier's next consumer, without granting permits.
    pub(crate) fn add_consumer(
        &mut self,
        subscribe: SubscribeBuilder,
        window: u32,
    ) -> Result<(), LoadError> {
        self.attach(subscribe.name("load"), window, self.consumers.len())
    }

    /// Attaches a consumer as verifier consumer `index`. Consumers with the same index are verified
    /// as one.
    pub(crate) fn attach(
        &mut self,
        subscribe: SubscribeBuilder,
        window: u32,
        index: usize,
    ) -> Result<(), LoadError> {
        let subscribe = subscribe
            .initial(InitialPosition::Earliest)
            .window(window)
            .manual_permits();
        self.consumers.push(ConsumerSlot {
            consumer: subscribe.open().map_err(LoadError::engine)?,
            index,
            window,
            target: 0,
        });
        Ok(())
    }

    /// Returns the number of attached consumers.
    pub(crate) fn consumers(&self) -> usize {
        self.consumers.len()
    }

    /// Flushes a consumer's acks and detaches it. Its prefetched messages are redelivered to
    /// others.
    pub(crate) fn detach(&mut self, i: usize) -> Result<(), LoadError> {
        let slot = self.consumers.swap_remove(i);
        slot.consumer.close().map_err(LoadError::engine)
    }

    /// Returns the topic, subscription and verifier label of each consumer.
    pub(crate) fn subscriptions(&self) -> Vec<(String, String, String)> {
        let names = self.consumers.iter().map(|slot| {
            let (topic, subscription) = (slot.consumer.topic(), slot.consumer.subscription());
            let label = format!("{topic}/{subscription}");
            (topic.to_owned(), subscription.to_owned(), label)
        });
        names.collect()
    }

    /// Starts granting each consumer its full window.
    pub(crate) fn open_windows(&mut self) -> Result<(), LoadError> {
        for slot in &mut self.consumers {
            slot.target = slot.window;
        }
        (0..self.consumers.len()).try_for_each(|i| self.grant(i))
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    /// Resets the measurements but not the verifier.
    pub(crate) fn reset(&mut self) {
        self.recorder.reset();
        self.publish_receipt.clear();
        self.lag = Lag::new();
        self.senders.iter_mut().for_each(Sender::forget_receipts);
    }

    /// Sends round-robin across producers and receives, until `end_ns`, the end of the schedule or
    /// a stop request.
    pub(crate) fn run(&mut self, schedule: &mut Schedule, end_ns: u64) -> Result<(), LoadError> {
        self.send_in_bursts = matches!(&self.senders[..], [only] if only.is_single());
        let ran = self.run_with(schedule, end_ns, |client, n, due_ns| {
            let count = client.senders.len();
            // Skip the division for a single producer.
            let i = if count == 1 { 0 } else { n as usize % count };
            client.try_send_entry(i, due_ns)
        });
        self.send_in_bursts = false;
        ran
    }

    /// Like [`Client::run`], but calls `send` with each entry's index and scheduled time. `send`
    /// returns false if the queue is full.
    pub(crate) fn run_with(
        &mut self,
        schedule: &mut Schedule,
        end_ns: u64,
        mut send: impl FnMut(&mut Client, u64, u64) -> Result<bool, LoadError>,
    ) -> Result<(), LoadError> {
        self.recorder.set_loaded(true);
        loop {
            let now_ns = self.clock.now_ns();
            if now_ns >= end_ns || self.stalled || self.stop.load(Ordering::Relaxed) {
                self.recorder.set_loaded(false);
                return Ok(());
            }
            let Some(due_ns) = schedule.next_ns(now_ns) else {
                return Ok(());
            };
            let mut sent = 0;
            if due_ns <= now_ns && self.may_send(schedule) {
                sent = self.send_due(schedule, now_ns, &mut send)?;
            }
            let received = self.receive_burst()? + self.poll_receipts()?;
            if sent > 0 && received == 0 {
                self.waiter.sent();
                continue;
            }
            // A saturated schedule is always due, so wait for queue space or a delivery instead.
            let next_ns = schedule.next_ns(now_ns).filter(|&due_ns| due_ns > now_ns);
            self.idle(received, next_ns.unwrap_or(u64::MAX).min(end_ns))?;
        }
    }

    /// Receives all outstanding messages. After [`STALL_NS`] without progress they count as lost,
    /// and further calls to this method and [`Client::run`] do nothing.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        let mut progress_ns = self.clock.now_ns();
        while self.has_outstanding() && !self.stalled {
            let worked = self.receive_burst()? + self.poll_receipts()?;
            let now_ns = self.clock.now_ns();
            if worked > 0 {
                progress_ns = now_ns;
            } else if now_ns - progress_ns > STALL_NS {
                self.stalled = true;
            }
            self.idle(worked, now_ns + STALL_NS / 10)?;
        }
        self.recorder.flush();
        Ok(())
    }

    /// A closed loop bounds the messages in flight; an open loop always sends on schedule.
    fn may_send(&self, schedule: &Schedule) -> bool {
        schedule.is_open_loop() || self.recorder.verifier.outstanding() < self.in_flight_max
    }

    fn has_outstanding(&self) -> bool {
        self.recorder.verifier.outstanding() > 0
            || self.scheduled.has_pending_receipts()
            || self.senders.iter().any(Sender::has_pending_receipts)
    }

    /// Sends up to one burst of due entries. In a closed loop they share one intended time.
    fn send_due(
        &mut self,
        schedule: &mut Schedule,
        now_ns: u64,
        send: &mut impl FnMut(&mut Client, u64, u64) -> Result<bool, LoadError>,
    ) -> Result<usize, LoadError> {
        let open_loop = schedule.is_open_loop();
        if self.send_in_bursts && !open_loop {
            let left = usize::try_from(schedule.left()).unwrap_or(usize::MAX);
            let burst = self.burst.min(left);
            let sent = self.senders[0].send_burst(&mut self.recorder.verifier, burst, now_ns)?;
            (0..sent).for_each(|_| schedule.advance());
            self.backpressured = sent < burst;
            return Ok(sent);
        }
        if self.send_in_bursts {
            return self.send_scheduled(schedule, now_ns);
        }
        let mut sent = 0;
        while sent < self.burst {
            let Some(due_ns) = schedule.due_ns(now_ns) else {
                break;
            };
            if !send(self, schedule.sent(), due_ns)? {
                self.backpressured = true;
                return Ok(sent);
            }
            if open_loop {
                self.lag
                    .sent(due_ns, self.clock.now_ns(), self.backpressured);
            }
            schedule.advance();
            sent += 1;
        }
        // The schedule has caught up, so later lag is not caused by backpressure.
        self.backpressured &= sent == self.burst;
        Ok(sent)
    }

    fn send_scheduled(&mut self, schedule: &mut Schedule, now_ns: u64) -> Result<usize, LoadError> {
        let (producer, verifier) = (self.senders[0].producer(), &mut self.recorder.verifier);
        let intended = self.scheduled.send(producer, verifier, schedule, now_ns)?;
        let (sent, sent_ns) = (intended.len(), self.clock.now_ns());
        intended.for_each(|&due_ns| self.lag.sent(due_ns, sent_ns, self.backpressured));
        let behind = schedule.due_ns(now_ns).is_some();
        self.backpressured = behind && (self.backpressured || sent < self.burst);
        Ok(sent)
    }

    /// Sends one entry from producer `i`. Returns false if its queue is full.
    pub(crate) fn try_send_entry(&mut self, i: usize, intended_ns: u64) -> Result<bool, LoadError> {
        self.senders[i].try_send(&mut self.recorder.verifier, intended_ns)
    }

    /// Sends `content` with `key` from producer `i`. Returns false if its queue is full.
    pub(crate) fn try_send_content(
        &mut self,
        i: usize,
        key: (u32, Option<&[u8]>),
        content: &[u8],
        intended_ns: u64,
    ) -> Result<bool, LoadError> {
        self.senders[i].try_send_content(&mut self.recorder.verifier, key, content, intended_ns)
    }

    /// Receives and acks up to one burst per consumer. Returns the number of entries.
    pub(crate) fn receive_burst(&mut self) -> Result<usize, LoadError> {
        let (clock, recorder, burst) = (&self.clock, &mut self.recorder, self.burst);
        let mut received = 0;
        for slot in &mut self.consumers {
            let (mut n, mut now_ns) = (0, 0);
            let index = slot.index;
            let handled = slot.consumer.try_for_each(burst, |entry| {
                if n % PER_CLOCK_READ == 0 {
                    now_ns = clock.now_ns();
                }
                n += 1;
                recorder.entry(index, entry, now_ns);
                Verdict::Ack
            });
            received += handled.map_err(LoadError::engine)?;
        }
        (0..self.consumers.len()).try_for_each(|i| self.grant(i))?;
        Ok(received)
    }

    /// Keeps the window of consumer `i` at least half full.
    fn grant(&mut self, i: usize) -> Result<(), LoadError> {
        let slot = &mut self.consumers[i];
        let left = i64::from(slot.target) - slot.consumer.permits();
        if left > i64::from(slot.target / 2) {
            let more = u32::try_from(left).expect("at most the window and one batch");
            self.grant_more(i, more)?;
        }
        Ok(())
    }

    /// Grants `messages` permits to consumer `i`.
    pub(crate) fn grant_more(&mut self, i: usize, messages: u32) -> Result<(), LoadError> {
        // Record the permits before the engine can use them.
        let index = self.consumers[i].index;
        self.recorder.verifier.granted(index, u64::from(messages));
        self.consumers[i]
            .consumer
            .grant(messages)
            .map_err(LoadError::engine)
    }

    /// Records the latency of completed receipts and returns their number.
    pub(crate) fn poll_receipts(&mut self) -> Result<usize, LoadError> {
        let mut settled = self
            .scheduled
            .settle(&self.clock, &mut self.publish_receipt)?;
        for sender in &mut self.senders {
            settled += sender.settle(&self.clock, &mut self.publish_receipt)?;
        }
        Ok(settled)
    }

    /// Publishes one entry from producer `i`, waits for its receipt and receives one burst.
    pub(crate) fn publish_and_wait(&mut self, i: usize) -> Result<(), LoadError> {
        let intended_ns = self.clock.now_ns();
        self.senders[i].send_and_wait(&mut self.recorder.verifier, intended_ns)?;
        self.publish_receipt
            .record(self.clock.now_ns() - intended_ns);
        self.receive_burst()?;
        Ok(())
    }

    /// Receives exactly `messages` messages across all consumers by granting only that many
    /// permits.
    pub(crate) fn receive_exactly(&mut self, messages: u64) -> Result<(), LoadError> {
        let mut to_grant = messages;
        let until = self.recorder.messages + messages;
        let mut progress_ns = self.clock.now_ns();
        while self.recorder.messages < until {
            for i in 0..self.consumers.len() {
                let window = i64::from(self.consumers[i].window);
                let room = (window - self.consumers[i].consumer.permits())
                    .max(0)
                    .unsigned_abs();
                let more = room.min(to_grant);
                if more > 0 && (more >= window.unsigned_abs() / 2 || more == to_grant) {
                    self.grant_more(i, u32::try_from(more).expect("at most a window"))?;
                    to_grant -= more;
                }
            }
            let worked = self.receive_burst()?;
            let now_ns = self.clock.now_ns();
            if worked > 0 {
                progress_ns = now_ns;
            } else if now_ns - progress_ns > STALL_NS {
                self.stalled = true;
                break;
            }
            self.idle(worked, now_ns + STALL_NS / 10)?;
        }
        Ok(())
    }

    /// Waits until every entry sent has its receipt.
    pub(crate) fn flush(&mut self) -> Result<(), LoadError> {
        self.senders.iter_mut().try_for_each(Sender::flush)
    }

    /// Waits until all acks have reached their topic's durability level.
    pub(crate) fn flush_acks(&mut self) -> Result<(), LoadError> {
        for slot in &mut self.consumers {
            slot.consumer.flush_acks().map_err(LoadError::engine)?;
        }
        Ok(())
    }

    /// If `received` is 0, spins and eventually parks until an event or shortly before `until_ns`.
    fn idle(&mut self, received: usize, until_ns: u64) -> Result<(), LoadError> {
        if received > 0 {
            self.waiter.received();
            return Ok(());
        }
        let awaiting = self.recorder.verifier.outstanding() > 0;
        match self.waiter.idle(self.clock.now_ns(), until_ns, awaiting) {
            Some(ns) => self.park(ns),
            None => Ok(()),
        }
    }

    fn park(&mut self, ns: u64) -> Result<(), LoadError> {
        let mut context = Context::from_waker(self.waker.arm());
        for (i, slot) in self.consumers.iter_mut().enumerate() {
            if let Poll::Ready(delivery) = slot.consumer.poll_recv(&mut context) {
                let delivery = delivery.map_err(LoadError::engine)?;
                let now_ns = self.clock.now_ns();
                self.recorder.entry(slot.index, delivery.entry(), now_ns);
                delivery.ack();
                self.waiter.received();
                return self.grant(i);
            }
        }
        let backpressured = self.backpressured;
        if self.scheduled.poll(&mut context)
            || self
                .senders
                .iter_mut()
                .any(|sender| sender.poll(&mut context, backpressured))
        {
            return Ok(());
        }
        self.waker.park(ns);
        Ok(())
    }
}
