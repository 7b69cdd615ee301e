//! Runs any [`Workload`] on one thread, against an embedded engine or a server.
//!
//! Its [`Tuning`] decides whether it calls the target as an application does, or in bursts.

pub(crate) mod checks;
mod churn;
mod consumers;
pub(crate) mod content;
pub(crate) mod deadline;
pub(crate) mod embedded;
mod inbox;
pub(crate) mod measurements;
pub(crate) mod pools;
mod producers;
mod readers;
pub(crate) mod remote;
mod server_topics;
pub(crate) mod together;
pub(crate) mod transport;
pub(crate) mod tuning;
mod workers;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton::stats::EngineMetrics;
use pelton::threading::Clock;
use pelton_client::ClientError;
use pelton_sys::nanos;

use crate::bench::Bench;
use crate::driver::checks::{Checks, subscription_name};
use crate::driver::churn::Churn;
use crate::driver::consumers::{Consumers, Context};
use crate::driver::content::Content;
use crate::driver::deadline::Deadline;
use crate::driver::inbox::Inbox;
use crate::driver::measurements::Measurements;
use crate::driver::producers::{Outbox, Producers};
use crate::driver::together::Turn;
use crate::driver::transport::{Arrivals, Event, Finished, Transport};
use crate::driver::tuning::Tuning;
use crate::error::LoadError;
use crate::report::Part;
use crate::timeline::Totals;
use crate::units;
use crate::workload::faults::{Fault, FaultKind};
use crate::workload::schedule::{Pace, Schedule};
use crate::workload::spec::Workload;
use crate::workload::wait::{STALL_NS, Waiter};

/// A step of a [`Fault`], or of the churn.
#[derive(Clone, Copy, Debug)]
enum Action {
    Begin(Fault),
    Restore { worker: usize },
    Churn { every_ns: u64 },
}

#[derive(Debug)]
pub(crate) struct Driver<'e> {
    pub(crate) workload: Workload,
    clock: Clock,
    stop: Arc<AtomicBool>,
    transport: Box<dyn Transport + 'e>,
    content: Content,
    pub(crate) tuning: Tuning,
    producers: Producers,
    consumers: Consumers,
    checks: Checks,
    pub(crate) measurements: Measurements,
    /// With their times, the next one last.
    actions: Vec<(u64, Action)>,
    churn: Churn,
    arrivals: Arrivals,
    deadline: Deadline,
    /// Whether the deadline has passed, which ends the run.
    stalled: Arc<AtomicBool>,
    /// Whether the workload's rate limits apply.
    is_limited: bool,
    /// When the consumers had received the backlog, if nothing else is sent.
    pub(crate) drained_ns: Option<u64>,
    /// Seeks after which a reader got another entry than the one it had sought.
    wrong_reads: u64,
    /// Producers and consumers that the server closed.
    reattached: u64,
    /// A partition that still had a backlog after its messages were acked.
    unacked_partition: Option<String>,
}

impl<'e> Driver<'e> {
    /// Attaches the workload's consumers and producers. The consumers have no permits yet.
    ///
    /// `filled` has the messages that [`Driver::fill`] has left on the topics.
    pub(crate) fn open(
        mut transport: Box<dyn Transport + 'e>,
        workload: &Workload,
        content: Content,
        tuning: Tuning,
        filled: Option<Checks>,
        bench: &Bench<'_>,
    ) -> Result<Driver<'e>, LoadError> {
        let consumers = Consumers::attach_all(workload, &mut *transport)?;
        let producers = Producers::open_all(workload, &content, tuning, &mut *transport)?;
        let names = (0..workload.all_partitions()).map(|it| transport.partition_name(it));
        Ok(Driver {
            checks: filled.unwrap_or_else(|| Checks::new(workload, names, transport.is_pelton())),
            tuning,
            producers,
            workload: workload.clone(),
            clock: Clock::new(),
            stop: bench.stop(),
            transport,
            content,
            consumers,
            measurements: Measurements::new(bench.timeline(workload)),
            actions: Vec::new(),
            arrivals: Arrivals::default(),
            deadline: Deadline::from_now(),
            stalled: bench.stalled(),
            is_limited: false,
            drained_ns: None,
            wrong_reads: 0,
            churn: Churn::new(workload.consumers, workload.seed),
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

    pub(crate) fn partition_name(&self, partition: usize) -> &str {
        self.transport.partition_name(partition)
    }

    /// Returns the payload sent since the last reset.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.producers.bytes
    }

    fn split(&mut self) -> (&mut Consumers, Context<'_>, &mut Measurements) {
        let (transport, checks) = (&mut *self.transport, &mut self.checks);
        (
            &mut self.consumers,
            Context { transport, checks },
            &mut self.measurements,
        )
    }

    /// Returns whether a wait for the target has timed out.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Ends all waits for the target. What is outstanding counts as lost.
    fn give_up(&mut self) {
        self.stalled.store(true, Ordering::Relaxed);
        self.set_deadline(Deadline { at_ns: 0 });
    }

    fn set_deadline(&mut self, deadline: Deadline) {
        self.deadline = deadline;
        self.transport.set_deadline(deadline);
    }

    /// Runs a step that waits for the target, with a deadline that counts from `from_ns`. A step
    /// that misses it is no error, so that the run still has a report. All later ones are skipped.
    fn step(
        &mut self,
        from_ns: u64,
        step: impl FnOnce(&mut Self) -> Result<(), LoadError>,
    ) -> Result<(), LoadError> {
        if self.is_stalled() {
            return Ok(());
        }
        self.set_deadline(Deadline::after(from_ns));
        let result = step(self);
        self.give_up_if_late(result)
    }

    fn give_up_if_late(&mut self, result: Result<(), LoadError>) -> Result<(), LoadError> {
        match result {
            Err(LoadError::Stalled) => {}
            Err(LoadError::Server(ClientError::Connection { .. }))
                if self.deadline.has_passed() => {}
            result => return result,
        }
        self.give_up();
        Ok(())
    }

    pub(crate) fn starts_cold(&self) -> bool {
        self.workload.backlog_bytes > 0
    }

    /// Starts the deliveries or the readers. The workload's rate limits and the work of its pools
    /// apply until the next drain.
    pub(crate) fn start(&mut self) -> Result<(), LoadError> {
        self.is_limited = true;
        if self.workload.readers == 0 {
            self.open_windows()?;
        }
        self.step(self.now_ns(), |it| it.transport.set_limited(true))
    }

    #[inline]
    fn outbox(&mut self) -> (&mut Producers, Outbox<'_>) {
        let outbox = Outbox {
            cx: Context {
                transport: &mut *self.transport,
                checks: &mut self.checks,
            },
            content: &self.content,
            clock: &self.clock,
            lag: &mut self.measurements.lag,
        };
        (&mut self.producers, outbox)
    }

    /// Closes the consumers of a worker. What they have not acked is delivered to others.
    fn drop_worker(&mut self, worker: usize) -> Result<(), LoadError> {
        let (consumers, mut cx, _) = self.split();
        consumers.drop_worker(&mut cx, worker)
    }

    /// Attaches the consumers of a dropped worker again.
    fn restore_worker(&mut self, worker: usize) -> Result<(), LoadError> {
        let (consumers, mut cx, _) = self.split();
        consumers.restore_worker(&mut cx, worker)
    }

    /// Drops or restores the same consumer of every subscription.
    fn change_consumer(&mut self, consumer: usize, joins: bool) -> Result<(), LoadError> {
        let all = self.workload.topics * self.workload.topic_consumers();
        let mut workers = (consumer..all).step_by(self.workload.consumers);
        workers.try_for_each(|worker| match joins {
            true => self.restore_worker(worker),
            false => self.drop_worker(worker),
        })
    }

    /// Starts the deliveries, unless that has happened.
    fn open_windows(&mut self) -> Result<(), LoadError> {
        let (consumers, mut cx, _) = self.split();
        consumers.open_windows(&mut cx)
    }

    /// Resets the measurements but not the checks.
    pub(crate) fn reset(&mut self) {
        self.measurements.reset(self.checks.totals(), self.now_ns());
        self.producers.reset();
    }

    /// Schedules the workload's faults and its churn, counting from `start_ns`.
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
        if let Some(every_ns) = self.workload.churn.map(nanos) {
            self.actions
                .push((start_ns + every_ns, Action::Churn { every_ns }));
        }
        self.actions.sort_by_key(|&(at_ns, _)| Reverse(at_ns));
    }

    /// Sends and receives until `end_ns`, the end of the schedule or a stop request.
    pub(crate) fn run(&mut self, schedule: &mut Schedule, end_ns: u64) -> Result<(), LoadError> {
        together::run(
            std::slice::from_mut(self),
            std::slice::from_mut(schedule),
            end_ns,
            |_, schedules| schedules[0].next_ns(0).is_none(),
        )
    }

    /// Sends all of `schedule`, unless the run is stopped or the target takes nothing for too long.
    pub(crate) fn send_all(&mut self, schedule: &mut Schedule) -> Result<(), LoadError> {
        while let now_ns = self.now_ns()
            && let Some(due_ns) = schedule.next_ns(now_ns)
            && !(self.is_stalled() || self.is_stopped())
        {
            let sent = schedule.sent();
            self.run(schedule, now_ns + STALL_NS)?;
            if due_ns <= now_ns && schedule.sent() == sent && !self.is_stopped() {
                self.give_up();
            }
        }
        self.measurements.timeline.pause();
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Stores the workload's backlog, and returns the checks that expect it.
    pub(crate) fn fill(mut self) -> Result<Checks, LoadError> {
        let entries = self.workload.entries_of(self.workload.backlog_bytes);
        self.producers.tuning = self.tuning.unlimited();
        self.send_all(&mut Schedule::new(Pace::Saturated, 0).at_most(entries))?;
        self.receive_while(|it| it.producers.unconfirmed() as u64)?;
        match () {
            () if self.is_stalled() => Err(LoadError::Stalled),
            () if self.is_stopped() => Err(LoadError::Interrupted),
            () => Ok(self.checks),
        }
    }

    /// Sends a burst of what is due, and receives a burst from each consumer.
    #[inline]
    fn turn(&mut self, schedule: &mut Schedule, now_ns: u64) -> Result<Turn, LoadError> {
        let (producers, mut outbox) = self.outbox();
        let sent = producers.send_due(&mut outbox, schedule, now_ns)?;
        let received = self.receive()?;
        // These come last, because in a closed loop the latency counts from `now_ns`.
        let action_ns = self.act(now_ns)?;
        let tick_ns = self.measurements.tick(now_ns, self.checks.totals());
        let send_ns = schedule.next_ns(now_ns);
        if send_ns.is_none() && self.checks.totals().backlog <= self.consumers.behind {
            self.drained_ns.get_or_insert(now_ns);
        }
        // A send that is due now waits for room, which an event announces.
        let send_ns = send_ns.filter(|&ns| ns > now_ns).unwrap_or(u64::MAX);
        Ok(Turn {
            has_sent: sent > 0,
            has_received: received > 0,
            next_ns: send_ns.min(action_ns).min(tick_ns),
        })
    }

    /// Receives and acks everything that is outstanding, without work times, rate limits, nacks or
    /// faults. At the [`Deadline`], the rest counts as lost.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        self.step(self.now_ns(), Driver::lift_limits)?;
        self.consumers.stop_work(self.now_ns());
        self.step(self.now_ns(), Driver::open_windows)?;
        self.receive_while(|it| it.checks.totals().backlog + it.producers.unconfirmed() as u64)
    }

    /// Waits for the reads and the sends that are under way, and leaves the backlog to a drain.
    pub(crate) fn stop_readers(&mut self) -> Result<(), LoadError> {
        self.step(self.now_ns(), Driver::lift_limits)?;
        self.step(self.now_ns(), |it| it.receive().map(drop))?;
        self.receive_while(|it| it.producers.unconfirmed() as u64)
    }

    /// Ends the faults, the rate limits and the readers.
    fn lift_limits(&mut self) -> Result<(), LoadError> {
        self.cancel_faults()?;
        match std::mem::take(&mut self.is_limited) {
            true => self.transport.set_limited(false),
            false => Ok(()),
        }
    }

    /// Receives until `outstanding` is 0. Each change of it is progress.
    fn receive_while(&mut self, outstanding: impl Fn(&Self) -> u64) -> Result<(), LoadError> {
        self.step(self.now_ns(), |it| {
            let mut waiter = Waiter::default();
            while let before @ 1.. = outstanding(it) {
                match it.receive()? {
                    0 => together::idle(std::slice::from_mut(it), &mut waiter, u64::MAX)?,
                    _ => waiter.received(),
                }
                let now_ns = it.now_ns();
                if outstanding(it) != before {
                    it.set_deadline(Deadline::after(now_ns));
                } else if now_ns >= it.deadline.at_ns {
                    return Err(LoadError::Stalled);
                }
            }
            Ok(())
        })
    }

    /// Handles receipts, deliveries and finished work, and returns how many there were.
    #[inline]
    fn receive(&mut self) -> Result<usize, LoadError> {
        let mut inbox = Inbox {
            content: &self.content,
            clock: &self.clock,
            checks: &mut self.checks,
            window: self.consumers.window(),
            measurements: &mut self.measurements,
        };
        let acked = self.transport.poll(&mut inbox, &mut self.arrivals)?;
        Ok(acked + self.handle_arrivals()?)
    }

    fn handle_arrivals(&mut self) -> Result<usize, LoadError> {
        let receipts = self.arrivals.receipts.len();
        let has_work = !self.arrivals.events.is_empty() || self.consumers.has_entries();
        if receipts == 0 && !has_work {
            return Ok(0);
        }
        let now_ns = self.now_ns();
        self.producers.confirm(receipts);
        for intended_ns in self.arrivals.receipts.drain(..) {
            self.measurements
                .record_receipt(now_ns.saturating_sub(intended_ns), !self.tuning.is_bulk);
        }
        match has_work {
            true => Ok(receipts + self.handle_events(now_ns)?),
            false => Ok(receipts),
        }
    }

    fn handle_events(&mut self, now_ns: u64) -> Result<usize, LoadError> {
        let mut events = std::mem::take(&mut self.arrivals.events);
        let count = events.len();
        for event in events.drain(..) {
            match event {
                Event::Entry {
                    consumer,
                    entry,
                    received,
                } => {
                    self.checks.arrived(consumer, &received);
                    self.consumers.receive(consumer, entry, received, now_ns);
                }
                Event::Job(job) => self.record_job(&job),
                Event::Read {
                    received,
                    took_ns,
                    is_right,
                } => {
                    self.wrong_reads += u64::from(!is_right);
                    self.measurements
                        .record_latencies(took_ns, received.messages.into());
                    self.measurements.bytes += received.bytes as u64;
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
        self.arrivals.events = events;
        let (consumers, mut cx, measurements) = self.split();
        Ok(count + consumers.settle(&mut cx, measurements, now_ns)?)
    }

    fn record_job(&mut self, job: &Finished) {
        let measured = &mut self.measurements;
        measured.key_running_max = measured.key_running_max.max(job.running);
        if job.has_failed {
            measured.record_nack(&job.received);
        } else {
            let new = self.checks.acked(job.consumer, &job.received);
            measured.record_delivery(&job.received, new, job.started_ns);
        }
    }

    /// Carries out the actions that are due, and returns when the next one is.
    fn act(&mut self, now_ns: u64) -> Result<u64, LoadError> {
        while let Some((_, action)) = self.actions.pop_if(|(at_ns, _)| *at_ns <= now_ns) {
            match action {
                Action::Restore { worker } => self.restore_worker(worker)?,
                Action::Churn { every_ns } => {
                    let (consumer, joins) = self.churn.change();
                    self.change_consumer(consumer, joins)?;
                    self.actions.push((self.now_ns() + every_ns, action));
                    self.actions.sort_by_key(|&(at_ns, _)| Reverse(at_ns));
                }
                Action::Begin(fault) => match fault.kind {
                    FaultKind::Stall if self.workload.workers.is_some() => {
                        self.transport
                            .stall_pool(fault.index, now_ns + fault.for_ns);
                    }
                    FaultKind::Stall => self.consumers.stall(fault.index, now_ns + fault.for_ns),
                    FaultKind::Drop => self.drop_worker(fault.index)?,
                    FaultKind::Move => self.transport.start_move(fault.index)?,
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
                    self.restore_worker(worker)?;
                }
                _ => {}
            }
        }
        while let Some(consumer) = self.churn.join() {
            self.change_consumer(consumer, true)?;
        }
        Ok(())
    }

    /// Waits until all acks have arrived.
    pub(crate) fn flush(&mut self) -> Result<(), LoadError> {
        self.step(self.now_ns(), |it| {
            it.unacked_partition = it.transport.flush()?;
            match it.unacked_partition {
                Some(_) => Err(LoadError::Stalled),
                None => Ok(()),
            }
        })
    }

    /// Checks that an embedded engine has counted all acks. Call it after [`Driver::flush`].
    pub(crate) fn compare_acks(&mut self, stats: &EngineMetrics) {
        let topics =
            std::collections::BTreeMap::from_iter(stats.topics().map(|it| (&*it.name, it)));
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
        part.offered_per_s = self.workload.rate.map(|rate| rate as f64);
        let (verdict, warning) = self.checks.verdict();
        part.verdict = verdict;
        part.warnings.extend(warning);
        if self.is_stalled() {
            part.broken.push(self.describe_stall());
        }
        if let Some(limit) = self.workload.key_concurrency {
            let most = self.measurements.key_running_max;
            part.figures
                .push(("jobs of one key", format!("at most {most} at once")));
            part.numbers
                .push(("key_running_max_jobs".into(), most as f64));
            let broken = format!("{most} jobs of one key ran at once, with a limit of {limit}");
            part.broken.extend((most > limit).then_some(broken));
        }
        if let changes @ 1.. = self.churn.changes {
            part.figures
                .push(("joins and leaves", units::count(changes)));
            part.numbers
                .push(("consumer_changes".into(), changes as f64));
        }
        if self.wrong_reads > 0 {
            let seeks = units::many(self.wrong_reads, "seek");
            part.broken
                .push(format!("{seeks} led to a wrong or damaged message"));
        }
        if let Some(partition) = &self.unacked_partition {
            part.broken.push(format!(
                "the target still has unacked messages on {partition}"
            ));
        }
        if self.reattached > 0 && !self.workload.has_fault(FaultKind::Move) {
            let times = units::many(self.reattached, "time");
            part.warnings.push(format!(
                "a producer or consumer had to reconnect {times}, as after a restart or a move"
            ));
        }
        if self.producers.unconfirmed() > 0 {
            part.broken.push(format!(
                "{} got no receipt",
                units::entries(self.producers.unconfirmed() as u64)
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

    fn describe_stall(&self) -> String {
        let stalled = LoadError::Stalled;
        let mut text = format!("{stalled}, so the run ended without its acks being confirmed");
        if let missing @ 1.. = self.checks.totals().backlog {
            let missing = units::many(missing, "message");
            text += &format!("; the latencies leave out {missing} that never arrived");
        }
        text
    }

    /// Removes the run's topics. Returns a warning if they remain.
    pub(crate) fn close(mut self) -> Option<String> {
        if !self.is_stalled() {
            self.set_deadline(Deadline::from_now());
        }
        self.transport.close()
    }
}
