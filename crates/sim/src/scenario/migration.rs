//! One durable topic that migrates between two shards under traffic, disk faults and crashes.
//!
//! Steps with no meaning here advance the migration by one stage. Receipted entries must survive
//! until acked, flushed acks must persist, and between restarts each entry must be delivered once
//! and in order.

use std::cell::Cell;

use pelton_broker::storage::{Durability, Options as LogOptions, Position};
use pelton_broker::{
    ConsumerOp, DeliveryId, DeliveryOp, InitialPosition, KeyShared, Outcome, ProducerId, Publish,
    Receipts, Reply, Request, Settlement, SubscriptionKind,
};

use crate::check::{Check, Violation, ensure};
use crate::client::{Consumer, SubscribeOptions, producer_request};
use crate::driver::{Delivery, Output};
use crate::scenario::Totals;
use crate::scenario::shards::Shards;
use crate::steps::{End, Step, run_steps};

const TOPIC: &str = "t";
const SUBSCRIPTION: &str = "s";

/// Runs the steps, recording progress in `at`.
pub(crate) fn run(seed: u64, steps: &[Step], at: &Cell<usize>) -> Result<Totals, Violation> {
    let mut world = World::new(seed)?;
    run_steps(steps, at, |step| world.step(step))?;
    world.finish()?;
    Ok(world.shards.totals)
}

#[derive(Debug)]
struct World {
    shards: Shards,
    durability: Durability,
    producer: ProducerId,
    /// Numbers of the entries published since the last restart.
    sent: Vec<usize>,
    consumer: Option<Consumer>,
    /// Pending flush requests and the acks that each covers.
    flushes: Vec<(u64, Vec<usize>)>,
    entries: Vec<Entry>,
    /// The last first-time delivery since the restart.
    last_fresh: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// Receipted, or recovered after an earlier crash.
    is_promised: bool,
    is_acked: bool,
    /// Must never be delivered again.
    is_gone: bool,
    /// Delivered since the last restart.
    came: bool,
    /// Set while delivered and unacked.
    held: Option<Position>,
}

fn log_options() -> LogOptions {
    LogOptions {
        segment_bytes: 256 << 10,
        tail_bytes: 16 << 10,
        read_buffer_bytes: 16 << 10,
        memory_backlog_bytes: 1 << 20,
        entry_bytes_max: 24 << 10,
        log_id: 0x303E5,
        ..LogOptions::default()
    }
}

impl World {
    fn new(seed: u64) -> Result<World, Violation> {
        let mut world = World {
            shards: Shards::new(log_options()),
            durability: [Durability::Synced, Durability::Written][(seed % 2) as usize],
            producer: ProducerId { slot: 0, serial: 0 },
            sent: Vec::new(),
            consumer: None,
            flushes: Vec::new(),
            entries: Vec::new(),
            last_fresh: None,
        };
        world.open()?;
        Ok(world)
    }

    /// Starts the brokers and checks that exactly one owns the topic, with all confirmed entries.
    fn open(&mut self) -> Check {
        self.shards.open(&[TOPIC])?;
        self.ask(Request::open_topic(TOPIC.to_owned(), self.durability))?;
        let topic = self.shards.id(TOPIC);
        if let Reply::Producer(opened) = self.ask(producer_request(topic, 0))? {
            self.producer = opened.id;
        }
        self.attach()?;
        self.grant(1 << 20)?;
        self.run_until_idle()?;
        for (number, entry) in self.entries.iter_mut().enumerate() {
            let came = entry.held.is_some();
            ensure(
                "lost in migration",
                came || !entry.is_promised || entry.is_acked,
                || format!("{number} was receipted and not acked"),
            )?;
            entry.is_promised = came;
            entry.is_acked = !came;
            entry.is_gone = !came;
        }
        // Replace the consumer with one that gets permits only from later steps.
        if let Some(id) = self.consumer.take().and_then(|consumer| consumer.id) {
            self.ask(Request::Consumer(id, ConsumerOp::Close))?;
        }
        self.forget_deliveries();
        self.attach()
    }

    fn forget_deliveries(&mut self) {
        self.last_fresh = None;
        for entry in &mut self.entries {
            (entry.came, entry.held) = (false, None);
        }
    }

    fn step(&mut self, step: Step) -> Check {
        self.shards.now.mono_ns += 1_000;
        match step {
            Step::Publish { entries, size, .. } => {
                (0..entries).try_for_each(|_| self.publish(usize::from(size)))
            }
            Step::DeleteTopic { .. } | Step::Terminate { .. } => {
                self.shards.abort_migration();
                self.pump()
            }
            Step::Grant { messages, .. } => self.grant(u32::from(messages)),
            Step::Ack { pick, .. } | Step::AckRun { pick, .. } | Step::AckBatch { pick, .. } => {
                self.send(pick, &|at, _| Settlement::Ack(at))
            }
            Step::Release { pick, .. } => self.send(pick, &|_, id| id.with(DeliveryOp::Release)),
            Step::Nack { pick, .. } => self.send(pick, &|at, id| match pick % 2 {
                0 => Settlement::Nack(at),
                _ => id.with(DeliveryOp::Nack),
            }),
            Step::FlushAcks { .. } => self.flush(),
            Step::Crash { end, rng } => self.crash(end, u64::from(rng)),
            _ => {
                if !self.shards.step(step)? {
                    self.shards.move_on(TOPIC);
                }
                self.pump()
            }
        }
    }

    fn publish(&mut self, size: usize) -> Check {
        if self.shards.is_between(TOPIC) {
            return Ok(());
        }
        let number = self.entries.len();
        let mut body = number.to_le_bytes().to_vec();
        body.resize(8 + size * 8, 7);
        let entry = Publish {
            body: &body,
            messages: 1,
            sequence: self.sent.len() as u64,
            arrived_ns: self.shards.now.mono_ns,
            ..Publish::default()
        };
        self.entries.push(Entry::default());
        self.sent.push(number);
        let now = self.shards.now;
        if self.shards.owner(TOPIC).publish(self.producer, entry, now) {
            self.shards.totals.entries += 1;
        } else {
            self.entries.pop();
            self.sent.pop();
        }
        self.pump()
    }

    fn attach(&mut self) -> Check {
        let subscribe_options = SubscribeOptions {
            kind: SubscriptionKind::Shared,
            durable: true,
            name: "c".to_owned(),
            priority: 0,
            rank: None,
            keys: KeyShared::default(),
        };
        let (mut consumer, account) =
            Consumer::new(&subscribe_options, 0, SUBSCRIPTION.to_owned(), 0);
        let reply = self.ask(subscribe_options.request(
            self.shards.id(TOPIC),
            SUBSCRIPTION,
            InitialPosition::Earliest,
            account,
            0,
        ))?;
        if let Reply::Consumer(id) = reply {
            consumer.id = Some(id);
        }
        self.consumer = Some(consumer);
        Ok(())
    }

    fn grant(&mut self, messages: u32) -> Check {
        if let Some(consumer) = &mut self.consumer
            && consumer.grant(messages)
            && let Some(id) = consumer.id
        {
            // A wake-up during the handoff is dropped; the new owner rereads the permits.
            let now = self.shards.now;
            self.shards.owner(TOPIC).granted(id, now);
        }
        self.pump()
    }

    /// Acks or nacks one of the consumer's unacked entries.
    fn send(&mut self, pick: u8, command: &dyn Fn(Position, DeliveryId) -> Settlement) -> Check {
        let entries = self.entries.iter().enumerate();
        let held: Vec<_> = entries
            .filter_map(|(number, entry)| Some((number, entry.held?)))
            .collect();
        let id = self.consumer.as_ref().and_then(|consumer| consumer.id);
        let (Some(id), false) = (id, held.is_empty() || self.shards.is_between(TOPIC)) else {
            return Ok(());
        };
        let (number, position) = held[usize::from(pick) % held.len()];
        let delivery = (self.consumer.as_ref()).and_then(|it| it.deliveries.latest(position));
        let command = command(position, delivery.expect("it is held"));
        let entry = &mut self.entries[number];
        entry.held = None;
        entry.is_acked = matches!(command, Settlement::Ack(_));
        let now = self.shards.now;
        self.shards.owner(TOPIC).send(id, &command, now);
        self.pump()
    }

    fn flush(&mut self) -> Check {
        let id = self.consumer.as_ref().and_then(|consumer| consumer.id);
        let (Some(id), false) = (id, self.shards.is_between(TOPIC)) else {
            return Ok(());
        };
        let entries = self.entries.iter().enumerate();
        let acked = entries.filter_map(|(number, entry)| entry.is_acked.then_some(number));
        let acked = acked.collect();
        let request = self
            .shards
            .begin(TOPIC, Request::Consumer(id, ConsumerOp::FlushAcks));
        self.flushes.push((request, acked));
        self.pump()
    }

    fn ask(&mut self, request: Request) -> Result<Reply, Violation> {
        let reply = self.shards.ask(TOPIC, request)?;
        self.pump().map(|()| reply)
    }

    fn run_until_idle(&mut self) -> Check {
        self.shards.run_until_idle()?;
        self.pump()
    }

    /// Executes and checks the brokers' effects.
    fn pump(&mut self) -> Check {
        self.shards.pump();
        for out in std::mem::take(&mut self.shards.outputs) {
            match out {
                Output::Delivery(run) => self.delivered(&run)?,
                Output::Receipts(receipts) => self.receipted(&receipts),
                Output::Reply(id, reply) => self.flushed(id, reply.is_ok()),
                other => return ensure("nobody asked", false, || format!("{other:?}")),
            }
        }
        Ok(())
    }

    fn flushed(&mut self, id: u64, is_durable: bool) {
        for (_, acked) in self.flushes.extract_if(.., |flush| flush.0 == id) {
            for at in acked {
                self.entries[at].is_gone |= is_durable;
            }
        }
    }

    fn receipted(&mut self, receipts: &Receipts) {
        if let Outcome::Stored(_) = receipts.outcome {
            let first = receipts.first_sequence as usize;
            for &number in &self.sent[first..first + receipts.count as usize] {
                self.entries[number].is_promised = true;
            }
        }
    }

    fn delivered(&mut self, run: &Delivery) -> Check {
        if let Some(consumer) = &mut self.consumer {
            consumer.deliveries.record(run.each());
        }
        for delivered in &run.entries {
            self.shards.totals.delivered += 1;
            let number = delivered
                .body
                .first_chunk()
                .map(|it| usize::from_le_bytes(*it));
            let number = number.unwrap_or(usize::MAX);
            let entry = self.entries.get_mut(number).ok_or_else(|| Violation {
                rule: "unpublished entry",
                what: format!("{delivered:?}"),
            })?;
            let again = entry.held.is_some() || entry.is_gone;
            ensure("exactly once", !again, || format!("{number}: {entry:?}"))?;
            if !entry.came {
                // Later entries may overtake an unreadable one.
                let may_pass = self.shards.disks.iter().any(|disk| disk.had_outage);
                let in_order = self.last_fresh < Some(number) || may_pass;
                let last = self.last_fresh.replace(number);
                ensure("migration order", in_order, || {
                    format!("{number} delivered after {last:?}")
                })?;
            }
            (entry.came, entry.held) = (true, Some(delivered.position));
            entry.is_acked = false;
        }
        Ok(())
    }

    /// Simulates a process crash or power cut.
    fn crash(&mut self, end: End, rng: u64) -> Check {
        let power = end != End::Kill && self.durability == Durability::Synced;
        if self.durability == Durability::Written
            && self.shards.disks.iter().any(|disk| disk.sync_failed)
        {
            // Unsynced entries and acks may be lost.
            for entry in &mut self.entries {
                (entry.is_promised, entry.is_gone) = (false, false);
            }
        }
        self.shards.crash(power, rng);
        self.consumer = None;
        self.sent.clear();
        self.flushes.clear();
        self.forget_deliveries();
        self.open()
    }

    /// Finishes any migration and checks the confirmed entries, also after a restart.
    fn finish(&mut self) -> Check {
        self.shards.finish_migration()?;
        self.pump()?;
        if self.shards.is_healthy() {
            self.grant(1 << 20)?;
            self.run_until_idle()?;
            while let now = self.shards.now
                && self
                    .shards
                    .cores
                    .iter_mut()
                    .any(|core| core.waits_for_retry(now))
            {
                self.shards.now.mono_ns += 1_000_000_000;
                self.run_until_idle()?;
            }
            let mut entries = self.entries.iter().enumerate();
            let missing =
                entries.find(|(_, it)| it.is_promised && !it.is_acked && it.held.is_none());
            ensure("undelivered entry", missing.is_none(), || {
                format!("{missing:?}")
            })?;
        }
        self.crash(End::Kill, 0)
    }
}
