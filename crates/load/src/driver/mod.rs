//! Runs any [`Workload`] on one thread, against an embedded engine or a server.
//!
//! The fixed embedded scenarios use `fixed` instead. It has one topology and sends in bursts, so
//! it can load a shard several times harder.

mod checks;
mod consumers;
pub(crate) mod content;
pub(crate) mod embedded;
mod measurements;
pub(crate) mod remote;
mod server_topics;
pub(crate) mod transport;
pub(crate) mod tuning;
mod workers;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton::{Clock, EngineStats};

use crate::driver::checks::{Checks, subscription_name};
use crate::driver::consumers::{Consumers, Context};
use crate::driver::content::{Content, Source};
use crate::driver::measurements::Measurements;
use crate::driver::transport::{Event, Outgoing, Transport};
use crate::driver::tuning::BURST;
use crate::error::LoadError;
use crate::report::Part;
use crate::timeline::{Timeline, Totals};
use crate::units;
use crate::workload::faults::{Fault, FaultKind};
use crate::workload::schedule::Schedule;
use crate::workload::spec::Workload;
use crate::workload::wait::STALL_NS;
use crate::workload::wait::{STOP_POLL_NS, Waiter};

/// Limits on the backlog of each subscription in a closed loop. More would only add queueing.
const BACKLOG_ENTRIES: usize = 10_000;
const BACKLOG_BYTES: usize = 64 << 20;

/// Entries of a producer without a receipt in a closed loop, the default of Pulsar clients.
const UNCONFIRMED_MAX: usize = 1_000;

/// A step of a [`Fault`].
#[derive(Clone, Copy, Debug)]
enum Action {
    Begin(Fault),
    Restore { worker: usize },
}

#[derive(Debug)]
pub(crate) struct Driver<'e> {
    workload: Workload,
    clock: Clock,
    stop: Arc<AtomicBool>,
    transport: Box<dyn Transport + 'e>,
    content: Content,
    source: Source,
    consumers: Consumers,
    checks: Checks,
    pub(crate) measurements: Measurements,
    /// With their times, the next one last.
    actions: Vec<(u64, Action)>,
    events: Vec<Event>,
    /// Entries without a receipt.
    unconfirmed: usize,
    /// The backlog at which a closed loop pauses, in messages.
    backlog_max: u64,
    /// Whether the schedule is behind because a queue was full.
    is_backpressured: bool,
    waiter: Waiter,
    /// Producers and consumers that the server closed.
    reattached: u64,
    /// A partition that still had a backlog after its messages were acked.
    unacked_partition: Option<String>,
}

impl<'e> Driver<'e> {
    /// Attaches the workload's consumers and producers. The consumers have no permits yet.
    pub(crate) fn open(
        mut transport: Box<dyn Transport + 'e>,
        workload: &Workload,
        content: Content,
        timeline: Timeline,
        stop: Arc<AtomicBool>,
    ) -> Result<Driver<'e>, LoadError> {
        let consumers = Consumers::attach_all(workload, &mut *transport)?;
        for producer in 0..workload.all_partitions() * workload.producers {
            transport.open_producer(producer / workload.producers)?;
        }
        let names = (0..workload.all_partitions()).map(|it| transport.partition_name(it));
        let entries = (BACKLOG_BYTES / content.entry_bytes()).clamp(16, BACKLOG_ENTRIES);
        // Every consumer must be able to have work.
        let entries = entries.max(2 * workload.topics * workload.consumers);
        Ok(Driver {
            checks: Checks::new(workload, names, transport.is_pelton()),
            backlog_max: (entries * content.batch() * workload.subscriptions) as u64,
            source: Source::new(workload),
            workload: workload.clone(),
            clock: Clock::new(),
            stop,
            transport,
            content,
            consumers,
            measurements: Measurements::new(timeline),
            actions: Vec::new(),
            events: Vec::new(),
            unconfirmed: 0,
            is_backpressured: false,
            waiter: Waiter::default(),
            reattached: 0,
            unacked_partition: None,
        })
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.checks.totals()
    }

    fn split(&mut self) -> (&mut Consumers, Context<'_>, &mut Measurements) {
        let (transport, checks) = (&mut *self.transport, &mut self.checks);
        (
            &mut self.consumers,
            Context { transport, checks },
            &mut self.measurements,
        )
    }

    /// Starts the deliveries.
    pub(crate) fn open_windows(&mut self) -> Result<(), LoadError> {
        let (consumers, mut cx, _) = self.split();
        consumers.open_windows(&mut cx)
    }

    /// Resets the measurements but not the checks.
    pub(crate) fn reset(&mut self) {
        self.measurements.reset(self.checks.totals());
    }

    /// Schedules the workload's faults, counting from `start_ns`.
    pub(crate) fn schedule_faults(&mut self, start_ns: u64) {
        for &fault in &self.workload.faults {
            if fault.kind == FaultKind::Drop {
                let worker = fault.index;
                self.actions
                    .push((start_ns + fault.ends_ns(), Action::Restore { worker }));
            }
            self.actions
                .push((start_ns + fault.at_ns, Action::Begin(fault)));
        }
        self.actions.sort_by_key(|&(at_ns, _)| Reverse(at_ns));
    }

    /// Sends and receives until `end_ns`, the end of the schedule or a stop request.
    pub(crate) fn run(&mut self, schedule: &mut Schedule, end_ns: u64) -> Result<(), LoadError> {
        self.consumers.start_work(self.now_ns());
        self.measurements.timeline.resume();
        loop {
            let now_ns = self.now_ns();
            let is_over = now_ns >= end_ns || self.stop.load(Ordering::Relaxed);
            if is_over {
                self.measurements.timeline.pause();
            }
            if is_over || schedule.next_ns(now_ns).is_none() {
                return Ok(());
            }
            let action_ns = self.act(now_ns)?;
            let tick_ns = self.measurements.tick(now_ns, self.checks.totals());
            let sent = self.send_due(schedule, now_ns)?;
            if self.receive()? > 0 {
                self.waiter.received();
            } else if sent > 0 {
                self.waiter.sent();
            } else {
                // A send that is due now waits for room, which an event announces.
                let send_ns = schedule.next_ns(now_ns).filter(|&ns| ns > now_ns);
                self.idle(
                    send_ns
                        .unwrap_or(u64::MAX)
                        .min(action_ns)
                        .min(tick_ns)
                        .min(end_ns),
                )?;
            }
        }
    }

    /// Receives and acks everything that is outstanding, without work times, nacks or faults. After
    /// [`STALL_NS`] without progress, the rest counts as lost.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        self.cancel_faults()?;
        self.consumers.stop_work(self.now_ns());
        let outstanding = |it: &Driver<'_>| (it.checks.totals().backlog, it.unconfirmed);
        let mut last = outstanding(self);
        let mut progress_ns = self.now_ns();
        while last != (0, 0) && self.now_ns() - progress_ns < STALL_NS {
            match self.receive()? {
                0 => self.idle(u64::MAX)?,
                _ => self.waiter.received(),
            }
            if outstanding(self) != last {
                last = outstanding(self);
                progress_ns = self.now_ns();
            }
        }
        Ok(())
    }

    /// Sends one entry and sleeps until its receipt.
    pub(crate) fn send_and_wait(&mut self) -> Result<(), LoadError> {
        let start_ns = self.now_ns();
        self.try_send(start_ns)?;
        while self.unconfirmed > 0 {
            if self.now_ns() - start_ns > STALL_NS {
                return Err(LoadError::engine("a send got no receipt within 10 s"));
            }
            self.transport.wait(STOP_POLL_NS)?;
            self.receive()?;
        }
        Ok(())
    }

    /// Has the only consumer receive what was sent, and leaves it without permits.
    pub(crate) fn receive_backlog(&mut self) -> Result<(), LoadError> {
        let backlog = u32::try_from(self.checks.totals().backlog).unwrap_or(u32::MAX);
        if backlog > 0 {
            consumers::grant(&mut self.split().1, 0, backlog)?;
        }
        self.drain()?;
        self.flush()
    }

    fn send_due(&mut self, schedule: &mut Schedule, now_ns: u64) -> Result<usize, LoadError> {
        let is_open_loop = schedule.is_open_loop();
        let unconfirmed_max = UNCONFIRMED_MAX * self.workload.topics * self.workload.producers;
        for sent in 0..BURST {
            let Some(due_ns) = schedule.due_ns(now_ns) else {
                self.is_backpressured = false;
                return Ok(sent);
            };
            let has_room = is_open_loop
                || (self.checks.totals().backlog < self.backlog_max
                    && self.unconfirmed < unconfirmed_max);
            if !has_room || !self.try_send(due_ns)? {
                self.is_backpressured = true;
                return Ok(sent);
            }
            schedule.advance();
            if is_open_loop {
                self.measurements
                    .lag
                    .sent(due_ns, now_ns, self.is_backpressured);
            }
        }
        Ok(BURST)
    }

    fn try_send(&mut self, intended_ns: u64) -> Result<bool, LoadError> {
        let to = self.source.destination(&self.content);
        let batch = self.content.batch();
        let (key, payloads) = self
            .source
            .fill(&self.content, self.checks.header(to, intended_ns));
        let entry = Outgoing {
            key,
            payloads,
            message_bytes: payloads.len() / batch,
            intended_ns,
        };
        let producer = to.partition * self.workload.producers + to.producer;
        let is_sent = self.transport.try_send(producer, entry)?;
        if is_sent {
            self.source.advance();
            self.checks.published(to, batch as u64);
            self.unconfirmed += 1;
        }
        Ok(is_sent)
    }

    /// Handles events and finished work, and returns how many there were.
    fn receive(&mut self) -> Result<usize, LoadError> {
        let mut events = std::mem::take(&mut self.events);
        self.transport.poll(&self.content, &mut events)?;
        let now_ns = self.now_ns();
        let count = events.len();
        for event in events.drain(..) {
            match event {
                Event::Receipt { intended_ns } => {
                    self.unconfirmed -= 1;
                    self.measurements
                        .record_receipt(now_ns.saturating_sub(intended_ns));
                }
                Event::Entry {
                    consumer,
                    entry,
                    received,
                } => {
                    self.checks.arrived(consumer, &received);
                    self.consumers.receive(consumer, entry, received, now_ns);
                }
                Event::Resent { producer, entries } => {
                    self.reattached += 1;
                    self.checks
                        .resent(producer, (entries * self.content.batch()) as u64);
                }
                Event::Reattached { consumer } => {
                    self.reattached += 1;
                    let (consumers, mut cx, _) = self.split();
                    consumers.on_reattached(&mut cx, consumer)?;
                }
            }
        }
        self.events = events;
        let (consumers, mut cx, measurements) = self.split();
        Ok(count + consumers.settle(&mut cx, measurements, now_ns)?)
    }

    fn idle(&mut self, until_ns: u64) -> Result<(), LoadError> {
        let until_ns = until_ns.min(self.consumers.next_ns());
        let is_awaiting = self.unconfirmed > 0 || self.checks.totals().backlog > 0;
        match self.waiter.idle(self.now_ns(), until_ns, is_awaiting) {
            Some(ns) => self.transport.wait(ns),
            None => Ok(()),
        }
    }

    /// Carries out the actions that are due, and returns when the next one is.
    fn act(&mut self, now_ns: u64) -> Result<u64, LoadError> {
        while let Some((_, action)) = self.actions.pop_if(|(at_ns, _)| *at_ns <= now_ns) {
            let (consumers, mut cx, _) = self.split();
            match action {
                Action::Restore { worker } => consumers.restore_worker(&mut cx, worker)?,
                Action::Begin(fault) => match fault.kind {
                    FaultKind::Stall => consumers.stall(fault.index, now_ns + fault.for_ns),
                    FaultKind::Drop => consumers.drop_worker(&mut cx, fault.index)?,
                    FaultKind::Move => cx.transport.start_move(fault.index)?,
                },
            }
        }
        Ok(self.actions.last().map_or(u64::MAX, |&(at_ns, _)| at_ns))
    }

    /// Restores the consumers that are dropped now, and forgets the remaining faults.
    fn cancel_faults(&mut self) -> Result<(), LoadError> {
        let mut seen = Vec::new();
        while let Some((_, action)) = self.actions.pop() {
            match action {
                Action::Begin(fault) if fault.kind == FaultKind::Drop => seen.push(fault.index),
                Action::Restore { worker } if !seen.contains(&worker) => {
                    let (consumers, mut cx, _) = self.split();
                    consumers.restore_worker(&mut cx, worker)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits until all acks have arrived.
    pub(crate) fn flush(&mut self) -> Result<(), LoadError> {
        self.unacked_partition = self.transport.flush()?;
        Ok(())
    }

    /// Checks that an embedded engine has counted all acks. Call it after [`Driver::flush`].
    pub(crate) fn compare_acks(&mut self, stats: &EngineStats) {
        let topics = stats.shards.iter().flat_map(|shard| &shard.broker.topics);
        let topics = std::collections::BTreeMap::from_iter(topics.map(|it| (&*it.name, it)));
        for partition in 0..self.workload.all_partitions() {
            let topic = self.transport.partition_name(partition);
            for name in (0..self.workload.subscriptions).map(subscription_name) {
                let mut subscriptions = topics
                    .get(topic)
                    .into_iter()
                    .flat_map(|it| &it.subscriptions);
                let acked = subscriptions
                    .find(|it| it.name == name)
                    .map_or(0, |it| it.acked_messages);
                self.checks
                    .engine_acked(partition, &format!("{topic}/{name}"), acked);
            }
        }
    }

    /// Fills `part` with the verdict so far, and with measurements that took `seconds`.
    pub(crate) fn report(&mut self, part: &mut Part, seconds: f64) {
        self.measurements
            .report(part, seconds, self.checks.totals());
        let (verdict, warning) = self.checks.verdict();
        part.verdict = verdict;
        part.warnings.extend(warning);
        if let Some(partition) = &self.unacked_partition {
            part.broken.push(format!(
                "the server still has unacked messages on {partition}"
            ));
        }
        if self.reattached > 0 && !self.workload.moves_topics() {
            let times = units::many(self.reattached, "time");
            part.warnings.push(format!(
                "a producer or consumer had to reconnect {times}, as after a restart or a move"
            ));
        }
        if self.unconfirmed > 0 {
            part.broken.push(format!(
                "{} got no receipt",
                units::entries(self.unconfirmed as u64)
            ));
        }
        if let repeated @ 1.. = self.checks.repeated() {
            let text = format!(
                "{}, sent before a reconnect or failover",
                units::many(repeated, "message")
            );
            part.figures.push(("delivered again", text));
            part.numbers
                .push(("repeated_messages".into(), repeated as f64));
        }
    }

    /// Removes the run's topics. Returns a warning if they remain.
    pub(crate) fn close(self) -> Option<String> {
        self.transport.close()
    }
}
