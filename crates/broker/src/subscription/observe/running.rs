//! Finds the jobs that are running, and the oldest entry that is due.

use pelton_metrics::Stage;
use pelton_storage::TopicSlot;

use crate::api::{NS_PER_MS, PoolWorkers, Reason, Why};
use crate::context::Ctx;
use crate::ids::Port;
use crate::sampling::{Origin, Sample};
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::pool::Pools;
use crate::subscription::redelivery::Redeliveries;

/// A look follows the jobs that have run for this long.
const LONG_JOB_NS: u64 = 10_000_000;
/// A look passes over this many entries that wait for a time, to find the oldest that is held.
const PASSED_ENTRIES_MAX: u64 = 1 << 16;
/// The entries with a delivery time that the search for the oldest due one examines.
///
/// These are entries that dispatch has not reached. One ages from its publish time while its index
/// page is not in memory.
const TIMED_ENTRIES_MAX: usize = 1_024;

/// The entries that the workers of a subscription's pools have taken and not settled.
pub(in crate::subscription) struct Jobs<'a> {
    cursor: &'a Cursor,
    pools: &'a Pools,
}

impl<'a> Jobs<'a> {
    pub(in crate::subscription) fn new(cursor: &'a Cursor, pools: &'a Pools) -> Self {
        Self { cursor, pools }
    }

    /// Returns the start and the ordinal of each unacked entry that a worker has received last.
    fn of_pool(&self, port: Port, workers: &dyn PoolWorkers) -> Vec<(u64, u64)> {
        let mut jobs = Vec::new();
        workers.for_each_job(&mut |ordinal, started_ns| {
            if self.is_running(port, ordinal) {
                jobs.push((started_ns, ordinal));
            }
        });
        jobs
    }

    fn is_running(&self, port: Port, ordinal: u64) -> bool {
        self.cursor.state(ordinal) == State::Held(port) && !self.pools.is_on_offer(ordinal)
    }

    /// Counts the running messages of a pool that has `offered` more.
    ///
    /// A busy pool's acks are collected late, so those that wait are looked at too. `offered` was read
    /// before them, so jobs that start and end meanwhile make the count too low, never too high.
    /// It is then at least one for each worker in a job.
    fn count(&self, port: Port, workers: &dyn PoolWorkers, offered: u64, cx: &Ctx) -> u64 {
        let (consumer, window) = (&cx.consumers[port], self.cursor.window());
        let mut acks = Vec::new();
        consumer.account().peek_acks(&mut acks);
        let held =
            (acks.iter().cloned().flatten()).filter(|&it| window.get(it) == State::Held(port));
        let acked = held.map(|it| u64::from(window.messages(it))).sum();
        // Several workers can have had the same entry last.
        let mut last = Vec::from_iter(self.of_pool(port, workers).into_iter().map(|it| it.1));
        last.retain(|ordinal| !acks.iter().any(|it| it.contains(ordinal)));
        last.sort_unstable();
        last.dedup();
        let count = consumer.unacked().saturating_sub(offered);
        count.saturating_sub(acked).max(last.len() as u64)
    }

    /// Calls `visit` with the pool, the ordinal and the start of the entry that each worker has received last,
    /// which may have been settled since.
    fn for_each_last(&self, mut visit: impl FnMut(Port, u64, u64)) {
        for (port, workers, _) in self.pools.each() {
            workers.for_each_job(&mut |ordinal, started_ns| visit(port, ordinal, started_ns));
        }
    }

    /// Returns the start and the ordinal of the running jobs of all pools.
    pub(in crate::subscription) fn all(&self) -> Vec<(u64, u64)> {
        let mut jobs = Vec::new();
        self.for_each_last(|port, ordinal, started_ns| {
            jobs.extend(
                self.is_running(port, ordinal)
                    .then_some((started_ns, ordinal)),
            );
        });
        jobs
    }

    /// Returns when a worker has taken an entry, or `now_ns` if that is unknown, or `None` if it is on offer.
    fn taken_ns(&self, ordinal: u64, now_ns: u64) -> Option<u64> {
        let mut taken_ns = (!self.pools.is_on_offer(ordinal)).then_some(now_ns)?;
        self.for_each_last(|_, job, started_ns| {
            if job == ordinal {
                taken_ns = taken_ns.min(started_ns);
            }
        });
        Some(taken_ns)
    }

    /// Names the oldest running job of each pool. A subscription that has one is not caught up.
    /// `sent_ns`, the time of the last delivery, stands in for a start that is unknown.
    pub(super) fn explain(
        &self,
        slot: TopicSlot,
        sent_ns: u64,
        reasons: &mut Vec<Reason>,
        cx: &Ctx,
    ) {
        for (port, workers, offered) in self.pools.each() {
            let consumer = &cx.consumers[port];
            let running = self.count(port, workers, offered, cx);
            for reason in reasons
                .iter_mut()
                .filter(|it| it.consumer == Some(consumer.id()))
            {
                if let Why::WorkersBusy { running: shown, .. } = &mut reason.why {
                    *shown = running;
                }
            }
            if running == 0 {
                continue;
            }
            let jobs = self.of_pool(port, workers);
            let window = self.cursor.window();
            let held = window.runs(window.floor()..u64::MAX, |it| it == State::Held(port));
            let first = held.flatten().find(|&it| self.is_running(port, it));
            let (started_ns, ordinal) = match (first, jobs.iter().min()) {
                // Its worker has passed it on and received another, so its start is unknown.
                (Some(first), _) if jobs.iter().all(|it| it.1 != first) => (None, first),
                (_, Some(&(started_ns, ordinal))) => (Some(started_ns), ordinal),
                _ => continue,
            };
            let why = Why::JobRunning {
                consumer: consumer.name().to_owned(),
                position: cx.log.position(slot, ordinal),
                age_ms: started_ns.map(|it| cx.now.mono_ns.saturating_sub(it) / NS_PER_MS),
                running,
            };
            reasons.retain(|it| !matches!(it.why, Why::CaughtUp { .. }));
            reasons.push(Reason {
                consumer: Some(consumer.id()),
                ..(cx.now).reason(started_ns.unwrap_or(sent_ns), why)
            });
        }
    }
}

impl Cursor {
    /// Returns the oldest unacked entry, or else the oldest held one if that waits for a time.
    fn oldest_not_waiting(&self) -> u64 {
        let (window, floor) = (self.window(), self.window().floor());
        let waits = matches!(
            self.state(floor),
            State::DeliveryDelay | State::RedeliveryDelay
        );
        let held = || {
            window.find(floor..floor + PASSED_ENTRIES_MAX, |it| {
                matches!(it, State::Held(_))
            })
        };
        waits.then(held).flatten().unwrap_or(floor)
    }

    /// Returns the Unix millisecond since which the oldest unacked entry has been due, or the
    /// present. `next_due_ms` is the earliest time in the index of delayed entries.
    pub(super) fn oldest_due_ms(
        &self,
        slot: TopicSlot,
        next_due_ms: Option<u64>,
        honors_delays: bool,
        history: &Redeliveries,
        cx: &Ctx,
    ) -> u64 {
        let (window, now_ms) = (self.window(), cx.now.wall_ms);
        let retry_ms = history.next_due_ns().map(|it| cx.now.wall_ms_at(it));
        let mut oldest_ms = (next_due_ms.into_iter().chain(retry_ms)).fold(now_ms, u64::min);
        let is_due = |it| !matches!(it, State::DeliveryDelay | State::RedeliveryDelay);
        let next = |from| window.find(from..cx.log.end(slot), is_due);
        let mut unacked = std::iter::successors(next(window.floor()), |it| next(it + 1));
        let mut examine = |ordinals: &mut dyn Iterator<Item = u64>| {
            for ordinal in ordinals.take(TIMED_ENTRIES_MAX) {
                let Some(publish_ms) = cx.log.publish_ms(slot, ordinal) else {
                    continue;
                };
                let hints = cx.log.hints(slot, ordinal).filter(|_| honors_delays);
                let due_ms = history
                    .due_ms(ordinal, cx.now)
                    .or(hints.map(|it| it.deliver_at_ms));
                oldest_ms = oldest_ms.min(publish_ms.max(due_ms.unwrap_or(0)));
                // Later entries were published later.
                if oldest_ms <= publish_ms {
                    break;
                }
            }
        };
        examine(&mut unacked);
        // A suspect that waits for its turn is set aside like a retry, but is due.
        examine(&mut history.waiting_suspects());
        oldest_ms
    }
}

impl Subscription {
    /// Looks for slow entries that sampling may have missed, and follows them for the flight
    /// recorder. These are the long jobs of pools, and the oldest unacked entry if two looks
    /// see it.
    pub(crate) fn look_for_slow_entries(&mut self, cx: &mut Ctx) {
        let floor = match self.pools.is_empty() && self.backpressure.unacked() > 0 {
            true => self.cursor.oldest_not_waiting(),
            false => self.floor(),
        };
        let now_ns = cx.now.mono_ns;
        let jobs = Jobs::new(&self.cursor, &self.pools);
        // The time since the last look belongs to a job only if the entry was running then too.
        let is_taken =
            matches!(self.cursor.state(floor), State::Held(it) if jobs.is_running(it, floor));
        let oldest = (floor, is_taken);
        let before = self.samples.oldest.take().filter(|it| it.0 == oldest);
        if floor >= cx.log.end(self.slot()) || self.ports().is_empty() {
            return;
        }
        let job = |ordinal, port, started_ns| {
            let mut sample = Sample::new(ordinal, 0, started_ns);
            sample.take(port, started_ns);
            sample.attempt = self
                .per_entry
                .history
                .used_attempts(ordinal)
                .saturating_add(1);
            sample.is_job = true;
            sample
        };
        let (pools, mut found, mut has_start) = (&self.pools, Vec::new(), false);
        jobs.for_each_last(|port, ordinal, started_ns| {
            has_start |= ordinal == floor;
            if started_ns + LONG_JOB_NS <= now_ns && jobs.is_running(port, ordinal) {
                found.push(job(ordinal, port, started_ns));
            }
        });
        let mut needs_look = before.is_none();
        match (before, self.cursor.state(floor)) {
            (_, State::Held(port)) if !cx.consumers[port].is_pool() => {
                let is_new = !self.samples.confirm_oldest(floor);
                needs_look |= is_new;
                if is_new {
                    let (account, mut sample) =
                        (cx.consumers[port].account(), job(floor, port, now_ns));
                    // A handler is not running now, so its entry waits for something else.
                    (sample.origin, sample.is_job) = (Origin::Glimpsed, !account.is_handler());
                    // The entry may still be in the window of a handle, which then tells when it
                    // leaves.
                    if account.accepts_leases() {
                        sample.stopwatch = account.watch_receive(floor, now_ns);
                        sample.is_job = sample.stopwatch.is_some();
                    }
                    found.push(sample);
                }
            }
            // Its worker has passed it on and received another.
            (Some((_, seen_ns)), State::Held(port)) if is_taken && !has_start => {
                found.push(job(floor, port, seen_ns));
            }
            // A lessee takes entries without notice, and a timed entry may not be due.
            (Some(_), State::Unread | State::Replay) if !self.is_leased() && !self.is_timed => {
                let mut sample = Sample::new(floor, 0, now_ns);
                sample.enter(Stage::Durable, now_ns);
                found.push(sample);
            }
            _ => {}
        }
        // Workers take entries without notice. For other consumers, the next pass or ack plans a look.
        if needs_look || (!pools.is_empty() && self.backpressure.unacked() > 0) {
            self.samples.plan_look(self.info.id, cx);
        }
        self.samples.oldest = Some((oldest, now_ns));
        // The time for which a job has run is no wait for a worker.
        (self.samples).check_offers(|it| jobs.taken_ns(it, now_ns), now_ns);
        found.into_iter().for_each(|it| self.samples.add_found(it));
        self.advance_samples(cx);
    }

    pub(super) fn running_jobs(&self, cx: &Ctx) -> u64 {
        let (jobs, pools) = (Jobs::new(&self.cursor, &self.pools), self.pools.each());
        (pools.map(|(port, workers, offered)| jobs.count(port, workers, offered, cx))).sum()
    }
}
