//! Several shards, topics and clients, checked against the full model after every step.

mod actions;
mod attach;
mod nacks;
mod replies;
mod requests;

use std::collections::{BTreeMap, VecDeque};

use pelton_broker::fake::{Disk, Meta, Rng};
use pelton_broker::storage::{Durability, Options as LogOptions};
use pelton_broker::{ConsumerId, InitialPosition, Now, Request};

use crate::check::{Check, Violation, ensure};
use crate::client::options::subscribe_options;
use crate::client::{Consumer, Producer};
use crate::driver::{Driver, Output};
use crate::model::recovery::Guarantees;
use crate::model::{Incarnation, Oracle, Topic};
use crate::scenario::general::replies::Expected;
use crate::scenario::general::requests::{Resuming, Write};
use crate::scenario::{START, Totals};
use crate::steps::{End, Step};

/// Maximum number of rounds for a shard to become idle.
const ROUNDS_MAX: u32 = 3_000;
/// A shard with a full disk retries forever, so treat it as idle after this many rounds.
const IDLE_ROUNDS_MAX: u32 = 12;

const DURABILITIES: [Durability; 4] = [
    Durability::Synced,
    Durability::Memory,
    Durability::Written,
    Durability::NonPersistent,
];

/// The simulated system and its model.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now: Now,
    pub(crate) shards: Vec<Shard>,
    pub(crate) meta: Meta,
    pub(crate) oracle: Oracle,
    pub(crate) producers: Vec<Producer>,
    pub(crate) consumers: Vec<Consumer>,
    /// Requests awaiting a reply.
    pub(crate) asked: BTreeMap<u64, (usize, Expected)>,
    /// Consumers with an end-of-topic notification still to be checked.
    end_notified: Vec<usize>,
    pub(crate) resuming: Option<Resuming>,
    pub(crate) last_request: u64,
    pub(crate) last_entry: u64,
    pub(crate) totals: Totals,
    /// A world has either age quotas or redelivery delays. An entry with such a delay ages from its
    /// end, while the model knows only backlogs that age in the order of the topic.
    has_age_quotas: bool,
}

#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) core: Driver,
    pub(crate) disk: Disk,
    options: LogOptions,
    /// Consumers whose grant rang the doorbell.
    pub(crate) bells: Vec<usize>,
    pub(crate) poisoned: bool,
    /// Metadata writes in flight, oldest first.
    pub(crate) writes: VecDeque<Write>,
    /// Whether one has failed since the shard started. The stored policies may then differ from those in effect.
    pub(crate) has_failed_write: bool,
}

impl World {
    pub(crate) fn new(seed: u64) -> Result<World, Violation> {
        let mut rng = Rng(seed ^ 0x0B5E_55ED);
        let shards = 1 + rng.below(3) as usize;
        let topics = 2 + rng.below(4) as usize;
        let first = rng.below(4) as usize;
        let topic = |at: usize| Topic {
            name: match at % 2 {
                0 => format!("t{at}"),
                _ => format!("t{at}-partition-{at}"),
            },
            shard: at % shards,
            durability: DURABILITIES[(first + at) % DURABILITIES.len()],
            life: None,
            waiting: None,
        };
        let oracle = Oracle {
            topics: (0..topics).map(topic).collect(),
            last_ack: crate::model::RECOVERED_ACK,
            last_life: 0,
        };
        let mut world = World {
            now: START,
            shards: Vec::new(),
            meta: Meta::new(shards),
            oracle,
            producers: Vec::new(),
            consumers: Vec::new(),
            asked: BTreeMap::new(),
            end_notified: Vec::new(),
            resuming: None,
            last_request: 0,
            last_entry: 0,
            totals: Totals::default(),
            has_age_quotas: seed.is_multiple_of(3),
        };
        for at in 0..shards {
            let options = log_options(&mut rng, at);
            let shard = world.open(at, Disk::default(), options)?.0;
            world.shards.push(shard);
        }
        Ok(world)
    }

    fn open(
        &self,
        at: usize,
        mut disk: Disk,
        options: LogOptions,
    ) -> Result<(Shard, Vec<crate::driver::Found>, bool), Violation> {
        let opened = Driver::open(at, &options, &mut disk, &self.meta.records(), self.now);
        let opened = opened.map_err(|what| Violation {
            rule: "recovery",
            what,
        })?;
        let shard = Shard {
            core: opened.core,
            disk,
            options,
            bells: Vec::new(),
            poisoned: false,
            writes: VecDeque::new(),
            has_failed_write: false,
        };
        Ok((shard, opened.found, opened.clean))
    }

    /// Executes one step and checks the affected state.
    pub(crate) fn step(&mut self, step: Step) -> Check {
        self.now.mono_ns += 1_000;
        match step {
            Step::Turn { shard } => self.turn(self.shard(shard)),
            Step::Complete { shard, pick } => {
                let shard = self.shard(shard);
                self.complete(shard, usize::from(pick))?;
                self.pump(shard)
            }
            Step::RunUntilIdle { shard } => self.run_until_idle(self.shard(shard)),
            Step::Pass { micros } => {
                self.now.mono_ns += u64::from(micros) * 1_000;
                self.now.wall_ms += u64::from(micros) / 1_000;
                Ok(())
            }
            Step::SetWall { back, seconds } => {
                let ms = u64::from(seconds) * 1_000;
                let wall = self.now.wall_ms;
                self.now.wall_ms = if back {
                    wall.saturating_sub(ms)
                } else {
                    wall + ms
                };
                let shards = self.shards.iter_mut();
                shards.for_each(|it| it.core.broker().follow_wall_clock(self.now));
                self.oracle.last_ack += 1;
                let lives = self.oracle.topics.iter_mut().flat_map(|it| &mut it.life);
                for sub in lives.flat_map(|it| &mut it.subs).filter(|_| seconds > 0) {
                    sub.follow_wall_clock(self.oracle.last_ack, self.now);
                }
                Ok(())
            }
            Step::Fault { shard, fault, rng } => {
                let shard = self.shard(shard);
                self.shards[shard].disk.fault(fault, u64::from(rng));
                Ok(())
            }
            Step::MetaFault { shard } => {
                let shard = self.shard(shard);
                self.meta.fail_next(shard);
                Ok(())
            }
            Step::Crash { end, rng } => self.crash(end, u64::from(rng)),
            of_client => self.client_step(of_client),
        }
    }

    fn shard(&self, pick: u8) -> usize {
        usize::from(pick) % self.shards.len()
    }

    pub(crate) fn ask(&mut self, shard: usize, ask: Request, asked: Expected) -> Check {
        self.last_request += 1;
        self.asked.insert(self.last_request, (shard, asked));
        let (id, now) = (self.last_request, self.now);
        self.shards[shard].core.ask(id, ask, now);
        self.pump(shard)
    }

    pub(crate) fn turn(&mut self, at: usize) -> Check {
        let now = self.now;
        let shard = &mut self.shards[at];
        for consumer in std::mem::take(&mut shard.bells) {
            if let Some(id) = self.consumers[consumer].id {
                shard.core.granted(id, now);
            }
        }
        self.oracle.tick(at, now.mono_ns);
        shard.core.broker().dispatch(now);
        // The commit can trim holes at the front of a topic, after which the log no longer lists them.
        self.oracle.note_holes(at, shard.core.broker())?;
        shard.core.commit();
        self.pump(at)?;
        self.oracle.check_non_persistent(at, &self.consumers)?;
        self.shards[at].core.check_reasons()?;
        let shard = &self.shards[at];
        // A deadline within a millisecond may indicate a wait for a buffer.
        let soon = |at: u64| at <= now.mono_ns + 1_000_000;
        let waits = shard.core.next_deadline().is_some_and(soon);
        if !self.in_flight(at) && !waits && !shard.core.has_work() && !shard.disk.sync_failed {
            let rest = (shard.poisoned, shard.core.next_deadline());
            let at_rest = self.oracle.check_idle(at, rest, &self.consumers);
            if at_rest.is_err() && !self.shards[at].core.waits_for_retry(now) {
                return at_rest;
            }
        }
        Ok(())
    }

    fn in_flight(&self, at: usize) -> bool {
        self.shards[at].disk.in_flight() > 0 || self.meta.in_flight(at)
    }

    /// Completes one in-flight operation, if any.
    fn complete(&mut self, at: usize, pick: usize) -> Check {
        let (shard, now) = (&mut self.shards[at], self.now);
        let disk = shard.disk.in_flight();
        let all = disk + usize::from(self.meta.in_flight(at));
        if all == 0 {
            return Ok(());
        }
        if pick % all < disk {
            let done = shard.disk.complete(pick % all);
            shard.core.disk_done(done, now);
        } else if let Some(done) = self.meta.complete(at) {
            self.written(at, done.result.is_ok())?;
            self.shards[at].core.meta_done(done, now);
        }
        Ok(())
    }

    /// Runs until the shard is idle, then checks that nothing is stalled.
    pub(crate) fn run_until_idle(&mut self, at: usize) -> Check {
        let mut idle = 0;
        for _ in 0..ROUNDS_MAX {
            let (completions, delivered) = (self.in_flight(at), self.totals.delivered);
            while self.in_flight(at) {
                self.complete(at, 0)?;
                self.pump(at)?;
            }
            self.turn(at)?;
            let core = &self.shards[at].core;
            let due = core.next_deadline();
            if core.has_work()
                || self.in_flight(at)
                || due.is_some_and(|due| due <= self.now.mono_ns)
            {
                self.now.mono_ns += 1_000;
                continue;
            }
            let moves = completions && self.shards[at].disk.has_room();
            if moves || self.totals.delivered > delivered {
                idle = 0;
            }
            idle += 1;
            if self.shards[at].core.waits_for_retry(self.now) {
                // The retry may be seconds away, so keep advancing in long steps.
                idle = idle.min(IDLE_ROUNDS_MAX / 2);
            }
            match due {
                Some(due) if idle < IDLE_ROUNDS_MAX => {
                    // An unclaimed buffer is released after one second.
                    let least = if idle > 4 { 300_000_000 } else { 1_000 };
                    self.now.mono_ns = due.max(self.now.mono_ns + least);
                }
                _ => return self.check_idle(at),
            }
        }
        ensure("idle", false, || format!("shard {at} never becomes idle"))
    }

    fn check_idle(&mut self, at: usize) -> Check {
        let shard = &self.shards[at];
        if !shard.disk.sync_failed {
            let rest = (shard.poisoned, shard.core.next_deadline());
            self.oracle.check_idle(at, rest, &self.consumers)?;
        }
        if shard.poisoned || !shard.disk.has_room() {
            return Ok(());
        }
        let waiting = self.asked.values().find(|asked| asked.0 == at);
        ensure("missing reply", waiting.is_none(), || {
            format!("{waiting:?}")
        })?;
        self.oracle.check_retention(at, self.now.wall_ms)?;
        if shard.core.next_deadline().is_some() {
            return Ok(());
        }
        self.oracle
            .check_ends(at, &self.consumers, &self.producers)?;
        self.oracle.check_caught_up(at)
    }

    /// Executes and checks the broker's effects.
    pub(crate) fn pump(&mut self, at: usize) -> Check {
        let shard = &mut self.shards[at];
        if shard.disk.had_outage {
            self.oracle.note_outage(at);
        }
        let out = shard.core.drain(&mut shard.disk, &mut self.meta, self.now);
        for out in out {
            self.take(at, out)?;
            self.resume_queued();
        }
        ensure("request queue", self.resuming.is_none(), || {
            format!("{:?} did not resume", self.resuming)
        })?;
        let shard = &mut self.shards[at];
        let misuse = shard.disk.misuse.take();
        ensure("disk", misuse.is_none(), || format!("{misuse:?}"))?;
        let stats = shard.core.stats(self.now).map_err(|what| Violation {
            rule: "statistics",
            what,
        })?;
        let (sync_failed, next_ns) = (shard.disk.sync_failed, shard.core.next_deadline());
        let look = (sync_failed, self.now.wall_ms);
        self.oracle.check_stats(at, &stats, look, &self.consumers)?;
        self.oracle.check_owed(at, next_ns)?;
        for reported in std::mem::take(&mut self.end_notified) {
            // The notification may predate a seek that has since reset the consumer.
            let consumer = &self.consumers[reported];
            if consumer.at_end {
                self.oracle.check_end(reported, consumer)?;
            }
        }
        Ok(())
    }

    fn take(&mut self, at: usize, out: Output) -> Check {
        match out {
            Output::Delivery(run) => {
                let found = self.attached(at, run.consumer)?;
                self.totals.delivered += run.entries.len() as u64;
                self.consumers[found].deliveries.record(run.each());
                let sync_failed = self.shards[at].disk.sync_failed;
                self.oracle
                    .delivered(found, &mut self.consumers, &run, sync_failed)
            }
            Output::Reset(id, becomes, granter) => {
                let found = self.attached(at, id)?;
                self.consumers[found].reattach(becomes, granter);
                let sub = self.oracle.sub_of(&self.consumers[found]);
                let owed = sub.and_then(|(sub, _)| {
                    let owed = sub.to_reset.iter().position(|&owed| owed == found)?;
                    Some(sub.to_reset.remove(owed))
                });
                ensure("seek reset", owed.is_some(), || {
                    format!("{id:?} was reset without a seek")
                })
            }
            // It announces the answer to a rewind, which the step checks.
            Output::Wake(id) => self.attached(at, id).map(drop),
            Output::EndOfTopic(id) => {
                let found = self.attached(at, id)?;
                let again = std::mem::replace(&mut self.consumers[found].at_end, true);
                self.end_notified.push(found);
                ensure("end of topic", !again, || {
                    format!("consumer {found} notified twice")
                })
            }
            Output::Terminated(id) => {
                let topics = &self.oracle.topics;
                let of = |p: &&mut Producer| topics[p.topic].shard == at && p.id == Some(id);
                let producer = self.producers.iter_mut().find(of);
                let first = producer.map(|producer| !std::mem::replace(&mut producer.at_end, true));
                ensure("end of topic", first == Some(true), || {
                    format!("{id:?} notified twice: {first:?}")
                })
            }
            Output::Active(id, active) => {
                let found = self.attached(at, id)?;
                let sub = self.oracle.sub_of(&self.consumers[found]);
                let election = sub.and_then(|(sub, _)| sub.election.as_mut());
                match election {
                    Some(election) => election.notify(found, active),
                    None => ensure("failover notification", false, || {
                        format!("{id:?} is no candidate")
                    }),
                }
            }
            Output::Receipts(receipts) => self.receipts(at, receipts),
            Output::Reply(id, reply) => {
                let asked = self.asked.remove(&id);
                ensure("wrong reply", asked.is_some(), || {
                    format!("{id} is answered twice")
                })?;
                self.end_wait(id);
                match asked {
                    Some((_, asked)) => self.answered(at, asked, reply),
                    None => Ok(()),
                }
            }
            Output::Lease(..) => unreachable!("no client accepts leases"),
            Output::Letter(_, letter) => {
                ensure("dead-letter cause", false, || format!("{letter:?}"))
            }
            Output::Write(name, record) => self.write_issued(at, &name, record.as_deref()),
            Output::Credit(..) | Output::Tail(..) => unreachable!("no producer shares a tail"),
            Output::Poisoned => {
                self.shards[at].poisoned = true;
                ensure("poisoned", self.shards[at].disk.write_failed, || {
                    "nothing failed on the disk".to_owned()
                })
            }
        }
    }

    /// Returns the index of a consumer, matching by slot if its subscribe reply is still pending.
    fn attached(&mut self, at: usize, id: ConsumerId) -> Result<usize, Violation> {
        let topics = &self.oracle.topics;
        let found = self.consumers.iter().position(|c| {
            let here = c.attached && topics[c.topic].shard == at && c.slot == id.slot;
            here && c.id.is_none_or(|known| known == id)
        });
        let found = found.ok_or_else(|| Violation {
            rule: "unknown recipient",
            what: format!("{id:?} is not attached"),
        })?;
        self.consumers[found].id = Some(id);
        Ok(found)
    }

    /// Clears a client's pending request, which frees its slot if it did not attach.
    fn end_wait(&mut self, id: u64) {
        let ended = |asked: &mut Option<u64>| {
            asked.take_if(|asked| *asked == id);
        };
        self.producers.iter_mut().for_each(|p| ended(&mut p.asked));
        self.consumers.iter_mut().for_each(|c| ended(&mut c.asked));
    }

    pub(crate) fn holds(&mut self, consumer: usize) -> Vec<usize> {
        let sub = self.oracle.sub_of(&self.consumers[consumer]);
        sub.map_or_else(Vec::new, |(sub, _)| sub.held_by(consumer))
    }

    /// Stops or crashes the process, then recovers.
    fn crash(&mut self, end: End, rng: u64) -> Check {
        self.totals.lives += 1;
        let mut rng = Rng(rng);
        let mut orderly = vec![false; self.shards.len()];
        if end == End::Stop {
            self.meta.heal();
            for (at, orderly) in orderly.iter_mut().enumerate() {
                self.shards[at].disk.heal();
                self.shards[at].core.close(self.now);
                self.pump(at)?;
                self.run_until_stopped(at)?;
                *orderly = !self.shards[at].poisoned;
                let quiet = self.shards[at].core.is_quiescent();
                ensure("stop", quiet, || {
                    format!("shard {at} is not idle after shutdown")
                })?;
            }
        }
        let power = end == End::PowerCut || end == End::Stop && rng.one_in(2);
        for (at, is_stored) in self.meta.crash(&mut rng).into_iter().enumerate() {
            self.interrupt_write(at, is_stored);
        }
        (self.producers, self.consumers) = (Vec::new(), Vec::new());
        self.asked.clear();
        for (at, orderly) in orderly.into_iter().enumerate() {
            let shard = &mut self.shards[at];
            let ending = Guarantees {
                orderly,
                loses_written: power || shard.disk.sync_failed,
                skips_attempts: shard.disk.was_full || shard.disk.write_failed,
            };
            shard.disk.crash(power, &mut rng);
            let disk = std::mem::take(&mut shard.disk);
            let options = shard.options.clone();
            let (shard, found, clean) = self.open(at, disk, options)?;
            ensure("stop", clean || !orderly, || {
                format!("shard {at} left no clean-shutdown marker")
            })?;
            self.shards[at] = shard;
            self.oracle.reopened(at, found, ending, self.now)?;
            self.pump(at)?;
        }
        Ok(())
    }

    /// Runs turns until the broker has shut down.
    fn run_until_stopped(&mut self, at: usize) -> Check {
        for round in 0..ROUNDS_MAX {
            self.turn(at)?;
            while self.in_flight(at) {
                self.complete(at, 0)?;
                self.pump(at)?;
            }
            if self.shards[at].core.is_quiescent() {
                break;
            }
            let due = self.shards[at].core.next_deadline().unwrap_or(0);
            // Record writes retry more often than file creation, so lengthen the steps.
            let least = if round > 200 { 10_000_000 } else { 1_000 };
            self.now.mono_ns = due.max(self.now.mono_ns + least);
        }
        Ok(())
    }

    /// Heals the disks, then checks that all confirmed entries are delivered and stay acked after a
    /// restart.
    pub(crate) fn finish(&mut self) -> Check {
        for round in 0..2 {
            self.meta.heal();
            for at in 0..self.shards.len() {
                self.shards[at].disk.heal();
                self.run_until_idle(at)?;
            }
            if round == 0 && self.shards.iter().any(|shard| shard.poisoned) {
                self.crash(End::Kill, round)?;
            }
        }
        for consumer in 0..self.consumers.len() {
            self.redeliver_and_nack_stale(consumer)?;
            self.close_consumer(consumer)?;
        }
        let mut drained = Vec::new();
        for topic in 0..self.oracle.topics.len() {
            drained.extend(self.drain(topic)?);
        }
        self.crash(End::PowerCut, 1)?;
        for topic in &self.oracle.topics {
            let subs = topic.life.iter().flat_map(|life| &life.subs);
            for sub in subs.filter(|sub| drained.contains(&sub.key)) {
                let len = topic.life.as_ref().map_or(0, |life| life.entries.len());
                let lowest = sub.cursor.lowest_unacked(len);
                let durable = topic.durability == Durability::Written || lowest == len;
                ensure("ack lost", durable, || {
                    format!("{}/{} starts at {lowest} of {len}", topic.name, sub.name)
                })?;
            }
        }
        Ok(())
    }

    /// Consumes and acks a topic's backlog. Returns the ids of its subscriptions.
    fn drain(&mut self, topic: usize) -> Result<Vec<u64>, Violation> {
        let at = self.oracle.topics[topic].shard;
        if self.oracle.topics[topic].life.is_none() {
            return Ok(Vec::new());
        }
        self.open_topic(topic, false)?;
        self.run_until_idle(at)?;
        let subs = self
            .oracle
            .life(topic)
            .subs
            .iter()
            .filter(|sub| sub.durable);
        let subs: Vec<_> = subs.map(|sub| (sub.key, sub.name.clone())).collect();
        for (_, name) in &subs {
            let consumer = self.consumers.len();
            let shared = subscribe_options((0, false), u8::MAX, 0);
            self.subscribe(topic, name, (shared, InitialPosition::Earliest), 1 << 30)?;
            self.run_until_idle(at)?;
            // Unacked limits, delays and rate limits may each require several rounds.
            loop {
                let held = self.holds(consumer);
                let is_timed = self.shards[at].core.next_deadline().is_some();
                let life = self.oracle.life(topic);
                let of_topic = life.pace;
                let may_come = life.sub(name).is_some_and(|sub| {
                    let waits = [of_topic, sub.pace]
                        .iter()
                        .any(|pace| pace.ready_ns().is_some());
                    is_timed && waits || sub.due_ns().is_some()
                });
                if held.is_empty() && !may_come {
                    break;
                }
                for index in held {
                    self.ack(consumer, index)?;
                }
                self.run_until_idle(at)?;
            }
            self.flush_acks(consumer)?;
            self.run_until_idle(at)?;
        }
        Ok(subs.into_iter().map(|(key, _)| key).collect())
    }

    pub(crate) fn new_life(&mut self) -> Incarnation {
        self.oracle.last_life += 1;
        Incarnation {
            serial: self.oracle.last_life,
            ..Incarnation::default()
        }
    }
}

/// Returns sizes small enough for a short run to roll segments, evict pages and fill buffers.
fn log_options(rng: &mut Rng, shard: usize) -> LogOptions {
    LogOptions {
        segment_bytes: 64 << 10,
        // Only the first shard reaches the long queues of large segments.
        overcommits: shard == 0,
        tail_bytes: 8 << 10 << rng.below(4),
        read_buffers: 1 + rng.below(6) as u32,
        read_buffer_bytes: 16 << 10 << rng.below(2),
        gather_bytes_max: 32 << 10 << rng.below(4),
        slice_bytes: 4_096 << rng.below(5),
        // The model expects no holes in durable topics. Collection has its own scenario.
        log_bytes: u64::MAX,
        spares_min: 2,
        spares_max: 2 + rng.below(3) as u32,
        memory_backlog_bytes: 64 << 10 << rng.below(5),
        entry_bytes_max: 24 << 10,
        ack_delay_ns: [20_000, 5_000_000, 100_000_000][rng.below(3) as usize],
        log_id: 0x51E9 + shard as u128,
        ..LogOptions::default()
    }
}
