//! The shared tail of one topic: direct appends, read leases and reconciliation.
//!
//! Clients act between the shard's turns and in the middle of them, and their notices arrive late.
//! Steps that this scenario has no other use for make a consumer receive.
//!
//! The topic has any [`Store`]. A memory topic moves between shards, and a durable one goes through shutdowns, kills
//! and power cuts instead. Its disk completes operations late and in any order, but has no faults. Beside a
//! watermark, senders also [write their own entries](writes), and those writes can fail.

mod clients;
mod entry;
mod expiry;
mod habits;
mod pace;
mod requests;
mod restart;
mod rules;
mod runtime;
mod sends;
mod stats;
mod store;
mod waits;
mod writes;

use std::cell::Cell;

use pelton_broker::fake::Rng;
use pelton_broker::flow::DispatchRate;
use pelton_broker::storage::{Options as LogOptions, RESERVE_STEP_BYTES, TopicSlot};
use pelton_broker::{IdWindow, Now, Policy, Reply, Request, TopicId, TopicOp, update};

use crate::check::{Check, Violation, ensure, violation};
use crate::driver::Driver;
use crate::scenario::{START, Totals};
use crate::steps::{Step, run_steps};
use clients::Consumer;
use habits::Habits;
use rules::{Model, SUBS};
use sends::Producer;
use store::Machine;
pub(crate) use store::Store;
use writes::Write;

const PRODUCERS: usize = 3;
const NAMES: [&str; PRODUCERS] = ["a", "b", "c"];
const CONSUMERS: usize = 7;
const NACK_DELAY_MS: u32 = 20;
/// The only topic has the log's first slot, also after a move.
const SLOT: TopicSlot = TopicSlot(0);

/// Runs the steps, recording progress in `at`.
pub(crate) fn run(
    seed: u64,
    store: Store,
    steps: &[Step],
    at: &Cell<usize>,
) -> Result<Totals, Violation> {
    let mut world = World::new(seed, store)?;
    run_steps(steps, at, |step| world.step(step))?;
    world.finish()?;
    Ok(world.totals)
}

#[derive(Debug)]
struct World {
    now: Now,
    core: Driver,
    store: Store,
    machine: Machine,
    /// Whether the shard runs another turn without being woken.
    has_follow_up: bool,
    model: Model,
    habits: Habits,
    topic: TopicId,
    producers: Vec<Producer>,
    /// The writes to spools whose threads are paused.
    writes: Vec<Write>,
    /// Decides which senders write, and when those are paused.
    dice: Rng,
    /// How many of eight senders do.
    writing_eighths: u64,
    pauses_next_write: bool,
    /// Few slots make it likely that a subscription has one consumer, and that a step picks it.
    consumers: Vec<Option<Consumer>>,
    /// Whether the last entry was appended directly.
    was_direct: bool,
    /// The size of the topic's reserve, or 0.
    reserve_bytes: u64,
    reply: Option<Reply>,
    totals: Totals,
}

impl World {
    fn new(seed: u64, store: Store) -> Result<World, Violation> {
        let mut rng = Rng(seed ^ 0x7A11_7A11);
        let options = LogOptions {
            segment_bytes: 256 << 10,
            memory_backlog_bytes: [128 << 10, 1 << 20, 16 << 20][rng.below(3) as usize],
            entry_bytes_max: 24 << 10,
            ..LogOptions::default()
        };
        let mut machine = Machine::new(seed, store, options.clone());
        let (opened, _) = machine.open(START, &mut rng)?;
        let habits = Habits::new(seed, &mut rng);
        let consumers = match habits.pool {
            None => [1, 2, 3, CONSUMERS],
            Some(_) => [2, 2, 3, 5],
        }[rng.below(4) as usize];
        let mut dice = Rng(seed ^ 0x5900_1500);
        let mut world = World {
            now: START,
            core: opened.core,
            store,
            machine,
            has_follow_up: false,
            model: Model::default(),
            habits,
            topic: TopicId(0),
            producers: Vec::new(),
            writes: Vec::new(),
            writing_eighths: [0, 2, 6, 8, 8][dice.index(5)] * u64::from(store.has_watermark()),
            dice,
            pauses_next_write: false,
            consumers: (0..consumers).map(|_| None).collect(),
            was_direct: false,
            reserve_bytes: 0,
            reply: None,
            totals: Totals::default(),
        };
        world.model.set_time(START);
        world.model.end_ledger();
        world.open_topic()?;
        world.choose_policy(rng.below(1 << 16) as u16)?;
        world.open_producers()?;
        let has_room = options.memory_backlog_bytes >= 2 * RESERVE_STEP_BYTES;
        if seed % 3 == 2 && has_room && !store.is_durable() {
            world.reserve(RESERVE_STEP_BYTES)?;
        }
        Ok(world)
    }

    fn open_topic(&mut self) -> Check {
        let open = Request::open_topic("t".to_owned(), self.store.durability());
        if let Reply::Topic(topic) = self.ask(open)? {
            self.topic = topic;
        }
        Ok(())
    }

    fn step(&mut self, step: Step) -> Check {
        self.advance(1_000);
        let consumers = self.consumers.len();
        let slot = |pick: u8| usize::from(pick) % consumers;
        if let Step::Complete { pick, .. } = step {
            self.complete(pick.into())?;
        }
        self.resume_writes()?;
        match step {
            _ if self.habits.avoids(step) && !self.model.entries.len().is_multiple_of(4) => {
                self.run_until_idle()?;
                (0..consumers).try_for_each(|at| self.receive_if_woken(at))
            }
            Step::Publish {
                producer,
                entries,
                size,
            } => (0..entries).try_for_each(|_| {
                self.send(producer, size)?;
                // Consumers that keep up, as those with a lease usually do.
                let mut quick = (0..consumers).filter(|at| size >> at & 1 == 1);
                quick.try_for_each(|at| self.receive_if_woken(at))
            }),
            Step::Fault { shard, rng, .. } if rng % 4 == 0 && self.may_fill_spools() => {
                self.fill_spools(shard, rng)
            }
            // A burst, which fills blocks faster than the shard offers them.
            Step::Fault { shard, rng, .. } => {
                (0..rng % 100).try_for_each(|n| self.send(shard, 200 ^ n as u8 & 63))?;
                if rng >= 1 << 15 {
                    self.block_for_receipts(usize::from(shard) % PRODUCERS)?;
                }
                Ok(())
            }
            Step::CloseProducer { producer } if !self.model.is_terminated => {
                let at = usize::from(producer) % PRODUCERS;
                self.run_until_idle()?;
                // Some take the name of another producer.
                let name = if producer < 64 { 0 } else { at };
                self.replace_producer(at, NAMES[name])
            }
            Step::Subscribe {
                topic,
                sub,
                kind,
                who,
                start,
                granted,
            } => {
                let (sub, who) = match self.habits.pool {
                    None => (if sub < 200 { slot(topic) } else { slot(sub) } % SUBS, who),
                    // Most accept leases, and keep enough permits to take turns.
                    Some(_) if who < 224 => (slot(topic) / 3, who & 62 | 64),
                    Some(_) => (slot(topic) / 3, who),
                };
                self.attach(slot(topic), sub, [kind, who, start])?;
                self.grant(slot(topic), (granted | who & 64).into());
                Ok(())
            }
            Step::CloseConsumer { consumer } => self.detach(slot(consumer)),
            Step::Unsubscribe { sub, .. } => self.unsubscribe(slot(sub) % SUBS),
            Step::Grant { consumer, messages } => {
                self.grant(slot(consumer), messages.into());
                self.receive(slot(consumer), true).map(drop)
            }
            Step::Complete { shard, pick } if pick < 64 => {
                self.receive(slot(shard), pick < 32).map(drop)
            }
            Step::Complete { shard, .. } => self.receive_all(slot(shard)),
            Step::Ack { consumer, pick } if pick < 200 => {
                self.count_acks(slot(consumer), pick.into())
            }
            Step::AckRun { consumer, .. } | Step::AckBatch { consumer, .. } => {
                self.receive_all(slot(consumer))?;
                self.count_acks(slot(consumer), usize::MAX)
            }
            // Each nack ends a lease.
            Step::Nack { delay: 100.., .. } => self.run_until_idle(),
            Step::Ack { consumer, pick }
            | Step::AckCumulative { consumer, pick, .. }
            | Step::InvalidAck { consumer, pick, .. }
            | Step::Nack { consumer, pick, .. }
            | Step::Release { consumer, pick } => self.command(slot(consumer), pick, step),
            Step::NackAll { consumer } => self.command(slot(consumer), 0, step),
            Step::Seek {
                sub, start, index, ..
            } => self.move_cursor(slot(sub) % SUBS, index.into(), start < 128),
            Step::SetPolicy {
                topic: 0..128,
                seed,
            } => self.choose_policy(seed),
            Step::DeleteTopic { topic } => self.pause(slot(topic) % SUBS, topic < 128),
            Step::Terminate { topic } if topic < 64 => {
                self.ask(Request::Topic(self.topic, TopicOp::Terminate))?;
                self.model.is_terminated = true;
                Ok(())
            }
            Step::LastPosition { .. } | Step::FlushAcks { .. } => self.check_stats(),
            Step::OpenProducer { topic } if self.writing_eighths > 0 => self.pause_sender(topic),
            Step::RunUntilIdle { .. } | Step::OpenTopic { .. } | Step::OpenProducer { .. } => {
                self.run_until_idle()
            }
            Step::Pass { micros } => self.pass(u64::from(micros.min(11_000)) * 100_000),
            // No producer could open on a terminated topic.
            Step::Crash { .. } if self.store.is_durable() && self.model.is_terminated => {
                self.turn(0)
            }
            Step::Crash { end, rng } if self.store.is_durable() => {
                self.restart(end, &mut Rng(rng.into()))
            }
            Step::SetWall { .. } | Step::MetaFault { .. } if self.store.has_watermark() => {
                (0..PRODUCERS).try_for_each(|at| self.block_for_receipts(at))
            }
            Step::Crash { .. } if self.reserve_bytes == 0 => self.move_topic(),
            Step::Turn { shard } => self.turn(shard),
            _ => self.turn(0),
        }
    }

    /// Drains every subscription, and checks that the idle topic needs no memory and no timer.
    fn finish(&mut self) -> Check {
        self.finish_writes()?;
        if self.model.was_rate_limited {
            self.set_policy(update!(Policy {
                dispatch_rate: DispatchRate::default(),
                subscription_dispatch_rate: DispatchRate::default(),
                ..self.model.policy.clone()
            }))?;
        }
        for sub in 0..SUBS {
            self.unsubscribe(sub)?;
            if self.model.subs[sub].as_ref().is_some_and(|it| it.is_paused) {
                self.pause(sub, false)?;
            }
        }
        if self.habits.delays_nacks {
            self.pass(u64::from(NACK_DELAY_MS) * 1_000_000)?;
        }
        (0..self.consumers.len()).for_each(|at| self.grant(at, 1 << 20));
        let end = self.model.entries.len();
        // Each round acks an entry or more, unless it lets the shard grant a lease.
        for _ in 0..2 * end + 2 {
            self.run_until_idle()?;
            for at in 0..self.consumers.len() {
                self.receive_all(at)?;
                self.count_acks(at, usize::MAX)?;
                while self.held(at, 0).is_some() {
                    self.command(
                        at,
                        0,
                        Step::Ack {
                            consumer: 0,
                            pick: 0,
                        },
                    )?;
                }
            }
            let model = &self.model;
            if model.subs.iter().flatten().all(|it| model.floor(it) == end) {
                return self.check_idle();
            }
        }
        Err(violation("drained", "entries never arrive".to_owned()))
    }

    fn check_idle(&mut self) -> Check {
        self.producers.iter_mut().for_each(|it| it.appender.leave());
        if self.habits.has_message_ids {
            self.pass(IdWindow::default().longest_ms() * 1_000_000)?;
        }
        for _ in 0..2 {
            self.pass(2_000_000_000)?;
            (0..self.consumers.len()).try_for_each(|at| self.receive_all(at))?;
        }
        // The log takes a few turns to find the blocks that clients have let go of.
        (0..8).try_for_each(|_| self.turn(0))?;
        let (due, log) = (self.core.next_deadline(), self.core.broker().log());
        ensure("dormant", due.is_none(), || format!("a timer at {due:?}"))?;
        // Without any subscription, the last entries wait for the first subscriber.
        let is_unclaimed = self.model.subs.iter().all(Option::is_none);
        let unclaimed = log.unclaimed_bytes() * u64::from(is_unclaimed);
        let bytes = (log.memory_use().backlog - self.reserve_bytes).saturating_sub(unclaimed);
        let bytes_max = match self.producers[0].appender.tail().is_open() {
            // A tail with a reserve keeps the blocks that it has needed beyond that.
            true if self.reserve_bytes > 0 => 1_400 << 10,
            // Three of the smallest blocks: the current one and its neighbours. Otherwise, one buffer.
            true => 15 << 10,
            false => 128 << 10,
        };
        ensure("memory returns", bytes <= bytes_max, || {
            format!("{bytes} bytes are left")
        })?;
        ensure("receipts", !self.owes_receipts(), || {
            "one is missing".to_owned()
        })?;
        self.check_stats()
    }
}
