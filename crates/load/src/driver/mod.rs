//! Runs any [`Workload`] on one thread, against an embedded engine or a server.
//!
//! Its [`Tuning`] decides whether it calls the target as an application does, or in bursts.

mod budget;
pub(crate) mod checks;
mod consumers;
pub(crate) mod content;
mod deadline;
pub(crate) mod embedded;
mod inbox;
pub(crate) mod measurements;
pub(crate) mod pools;
mod producers;
pub(crate) mod remote;
mod server_topics;
pub(crate) mod transport;
pub(crate) mod tuning;
mod workers;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton::stats::EngineMetrics;
use pelton::threading::Clock;
use pelton_client::ClientError;

use crate::bench::Bench;
use crate::driver::checks::{Checks, subscription_name};
use crate::driver::consumers::{Consumers, Context};
use crate::driver::content::Content;
use crate::driver::deadline::Deadline;
use crate::driver::inbox::Inbox;
use crate::driver::measurements::Measurements;
use crate::driver::producers::{Outbox, Producers};
use crate::driver::transport::{Arrivals, Event, Finished, Transport};
use crate::driver::tuning::Tuning;
use crate::error::LoadError;
use crate::report::Part;
use crate::timeline::Totals;
use crate::units;
use crate::workload::faults::{Fault, FaultKind};
use crate::workload::schedule::Schedule;
use crate::workload::spec::Workload;
use crate::workload::wait::Waiter;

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
    tuning: Tuning,
    producers: Producers,
    consumers: Consumers,
    checks: Checks,
    pub(crate) measurements: Measurements,
    /// With their times, the next one last.
    actions: Vec<(u64, Action)>,
    arrivals: Arrivals,
    deadline: Deadline,
    /// Whether the deadline has passed, which ends the run.
    stalled: Arc<AtomicBool>,
    /// Whether the workload's rate limits apply.
    is_limited: bool,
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
        tuning: Tuning,
        bench: &Bench<'_>,
    ) -> Result<Driver<'e>, LoadError> {
        let consumers = Consumers::attach_all(workload, &mut *transport)?;
        let producers = Producers::open_all(workload, &content, tuning, &mut *transport)?;
        let names = (0..workload.all_partitions()).map(|it| transport.partition_name(it));
        Ok(Driver {
            checks: Checks::new(workload, names, transport.is_pelton()),
            tuning,
            producers,
            workload: workload.clone(),
            clock: Clock::new(),
            stop: bench.stop(),
            transport,
            content,
            consumers,
            measurements: Measurements::new(bench.timeline()),
            actions: Vec::new(),
            arrivals: Arrivals::default(),
            deadline: Deadline::from_now(),
            stalled: bench.stalled(),
            is_limited: false,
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

    /// Returns whether a wait for the target has timed out.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Ends all waits for the target. What is outstanding counts as lost.
    pub(crate) fn give_up(&mut self) {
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
        match step(self) {
            Err(LoadError::Stalled) => {}
            Err(LoadError::Server(ClientError::Connection { .. }))
                if self.deadline.has_passed() => {}
            result => return result,
        }
        self.give_up();
        Ok(())
    }

    /// Applies the workload's rate limits and the work of its pools, until the next drain.
    pub(crate) fn apply_limits(&mut self) -> Result<(), LoadError> {
        self.is_limited = true;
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
    pub(crate) fn drop_worker(&mut self, worker: usize) -> Result<(), LoadError> {
        let (consumers, mut cx, _) = self.split();
        consumers.drop_worker(&mut cx, worker)
    }

    /// Attaches the consumers of a dropped worker again.
    pub(crate) fn restore_worker(&mut self, worker: usize) -> Result<(), LoadError> {
        let (consumers, mut cx, _) = self.split();
        consumers.restore_worker(&mut cx, worker)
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
        self.step(end_ns, |it| it.load(schedule, end_ns))
    }

    fn load(&mut self, schedule: &mut Schedule, end_ns: u64) -> Result<(), LoadError> {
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
            let (producers, mut outbox) = self.outbox();
            let sent = producers.send_due(&mut outbox, schedule, now_ns)?;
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

    /// Receives and acks everything that is outstanding, without work times, rate limits, nacks or
    /// faults. At the [`Deadline`], the rest counts as lost.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        self.step(self.now_ns(), |it| {
            it.cancel_faults()?;
            match std::mem::take(&mut it.is_limited) {
                true => it.transport.set_limited(false),
                false => Ok(()),
            }
        })?;
        self.consumers.stop_work(self.now_ns());
        self.receive_while(|it| it.checks.totals().backlog + it.producers.unconfirmed() as u64)
    }

    /// Receives exactly `messages` messages by granting only that many permits. It needs bulk
    /// tuning and closed windows.
    pub(crate) fn receive_exactly(&mut self, messages: u64) -> Result<(), LoadError> {
        self.consumers.budget().allow(messages);
        let until = self.measurements.messages + messages;
        self.receive_while(|it| until.saturating_sub(it.measurements.messages))
    }

    /// Receives until `outstanding` is 0. Each change of it is progress.
    fn receive_while(&mut self, outstanding: impl Fn(&Self) -> u64) -> Result<(), LoadError> {
        self.step(self.now_ns(), |it| {
            while let before @ 1.. = outstanding(it) {
                match it.receive()? {
                    0 => it.idle(u64::MAX)?,
                    _ => it.waiter.received(),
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

    /// Sends one entry into an empty queue, and returns when that was.
    #[inline]
    fn send_one(&mut self) -> Result<u64, LoadError> {
        let (producers, mut outbox) = self.outbox();
        let start_ns = outbox.clock.now_ns();
        match producers.try_send(&mut outbox, start_ns)? {
            true => Ok(start_ns),
            false => Err(LoadError::engine(
                "an empty queue rejected a send; please report this bug",
            )),
        }
    }

    /// Sends one entry and spins until it is delivered.
    pub(crate) fn round_trip(&mut self) -> Result<(), LoadError> {
        let start_ns = self.send_one()?;
        let mut polls = 0_u64;
        self.receive()?;
        while self.checks.totals().backlog > 0 {
            std::hint::spin_loop();
            polls += 1;
            if polls.is_multiple_of(1 << 20) && Deadline::after(start_ns).has_passed() {
                return Err(LoadError::engine(
                    "a message was not delivered within 10 s; please report this bug",
                ));
            }
            self.receive()?;
        }
        Ok(())
    }

    /// Sends one entry and sleeps until its receipt, which must be timed.
    pub(crate) fn send_and_wait(&mut self) -> Result<(), LoadError> {
        let start_ns = self.send_one()?;
        self.step(start_ns, |it| {
            while it.producers.unconfirmed() > 0 {
                if it.now_ns() >= it.deadline.at_ns {
                    return Err(LoadError::Stalled);
                }
                it.transport.wait_for_receipt(&mut it.arrivals)?;
                it.handle_arrivals()?;
                it.receive()?;
            }
            Ok(())
        })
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

    /// Handles receipts, deliveries and finished work, and returns how many there were.
    #[inline]
    fn receive(&mut self) -> Result<usize, LoadError> {
        let mut inbox = Inbox {
            content: &self.content,
            clock: &self.clock,
            checks: &mut self.checks,
            budget: self.consumers.budget(),
            measurements: &mut self.measurements,
        };
        let acked = self.transport.poll(&mut inbox, &mut self.arrivals)?;
        Ok(acked + self.handle_arrivals()?)
    }

    fn handle_arrivals(&mut self) -> Result<usize, LoadError> {
        let receipts = self.arrivals.receipts.len();
        let has_work = !self.arrivals.events.is_empty() || self.consumers.next_ns() < u64::MAX;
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

    fn idle(&mut self, until_ns: u64) -> Result<(), LoadError> {
        let until_ns = until_ns.min(self.consumers.next_ns());
        let is_awaiting = self.producers.unconfirmed() > 0 || self.checks.totals().backlog > 0;
        match self.waiter.idle(self.now_ns(), until_ns, is_awaiting) {
            Some(ns) => self.transport.wait(ns),
            None => Ok(()),
        }
    }

    /// Carries out the actions that are due, and returns when the next one is.
    fn act(&mut self, now_ns: u64) -> Result<u64, LoadError> {
        while let Some((_, action)) = self.actions.pop_if(|(at_ns, _)| *at_ns <= now_ns) {
            match action {
                Action::Restore { worker } => self.restore_worker(worker)?,
                Action::Begin(fault) => match fault.kind {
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
        if let Some(partition) = &self.unacked_partition {
            part.broken.push(format!(
                "the target still has unacked messages on {partition}"
            ));
        }
        if self.reattached > 0 && !self.workload.moves_topics() {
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
