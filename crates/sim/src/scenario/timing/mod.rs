//! Delayed delivery, expiry and dead letters on one shard, with one Shared subscription and its
//! dead-letter topic.
//!
//! Requests run to completion, so that the randomness is spent on timing.

mod rules;

use std::cell::Cell;
use std::collections::VecDeque;

use pelton_broker::fake::{Disk, Meta, Rng};
use pelton_broker::storage::{Durability, Encoding, Options as LogOptions, Position};
use pelton_broker::{
    Backoff, ConsumerOp, DeadLetter, DeadlineAction, Delay, DeliveryId, DeliveryOp,
    InitialPosition, KeyShared, Letters, Now, OpenProducer, Outcome, Policy, ProducerId, Publish,
    Refusal, Reply, Request, RequestError, Settlement, ShardOp, SubscriptionKind, TopicId, TopicOp,
    update,
};

use crate::check::{Check, Violation, ensure, violation};
use crate::client::{Consumer, SubscribeOptions, producer_name};
use crate::driver::{Driver, Output};
use crate::scenario::{ROUNDS_MAX, START, Totals, advance};
use crate::steps::{End, Step, run_steps};
use rules::TimingModel;

const TOPIC: &str = "t";
const SUBSCRIPTION: &str = "s";
/// The dead-letter topic and its initial subscription.
const LETTERS: (&str, &str) = ("t-s-DLQ", "dlq");
const CONSUMERS: usize = 3;

/// Runs the steps, recording progress in `at`.
pub(crate) fn run(seed: u64, steps: &[Step], at: &Cell<usize>) -> Result<Totals, Violation> {
    let mut world = World::new(seed)?;
    run_steps(steps, at, |step| world.step(step))?;
    world.finish()?;
    Ok(world.totals)
}

#[derive(Debug)]
struct World {
    now: Now,
    core: Driver,
    disk: Disk,
    meta: Meta,
    policy: Policy,
    durability: Durability,
    rules: TimingModel,
    topic: TopicId,
    producer: ProducerId,
    encoding: Encoding,
    next_sequence: u64,
    /// Publishes that must be refused for their delay, and have no receipt yet.
    refusals_due: u32,
    consumers: [Option<Consumer>; CONSUMERS],
    /// Dead letters in flight.
    letters: VecDeque<(u64, Box<Letters>)>,
    /// Number of upcoming dead letters to reject.
    refused: u32,
    last_request: u64,
    replies: Vec<(u64, Result<Reply, RequestError>)>,
    /// Dead letters consumed at the end of the run.
    read: Vec<(Vec<u8>, Vec<u8>)>,
    totals: Totals,
}

fn log_options() -> LogOptions {
    LogOptions {
        segment_bytes: 256 << 10,
        tail_bytes: 16 << 10,
        read_buffer_bytes: 16 << 10,
        memory_backlog_bytes: 1 << 20,
        entry_bytes_max: 24 << 10,
        log_id: 0x71E5,
        ..LogOptions::default()
    }
}

/// Returns a policy with timeouts short enough to expire during a run.
fn policy(rng: &mut Rng) -> Policy {
    let mut one_of = |all: &[u64]| all[rng.below(all.len() as u64) as usize];
    let dead_letter = DeadLetter {
        max_redeliver_count: one_of(&[0, 0, 1, 3]) as u32,
        max_deliveries: one_of(&[0, 0, 2, 5]) as u32,
        ..DeadLetter::default()
    };
    update!(Policy {
        max_unacked_messages_per_consumer: 0,
        max_unacked_messages_per_subscription: 0,
        redelivery_backoff: Backoff {
            initial_ms: one_of(&[0, 0, 20]),
            multiplier: 2.0,
            max_ms: 100,
        },
        delayed_delivery_enabled: one_of(&[0, 1, 1, 1]) == 1,
        delayed_delivery_max_entries_per_subscription: one_of(&[0, 2, 8, 1_000]),
        message_ttl_seconds: one_of(&[0, 0, 1, 3]),
        max_delivery_lag_millis: one_of(&[0, 0, 700]),
        deadline_action: match one_of(&[0, 1]) {
            0 => DeadlineAction::Drop,
            _ => DeadlineAction::DeadLetter,
        },
        dead_letter: (one_of(&[0, 1, 1]) == 1).then_some(dead_letter),
        ..Policy::default()
    })
}

impl World {
    fn new(seed: u64) -> Result<World, Violation> {
        let mut rng = Rng(seed ^ 0x71E5_71E5);
        let (mut disk, meta) = (Disk::default(), Meta::new(1));
        let opened = Driver::open(0, &log_options(), &mut disk, &meta.records(), START);
        let policy = policy(&mut rng);
        let mut world = World {
            now: START,
            core: opened.map_err(|what| violation("recovery", what))?.core,
            disk,
            meta,
            rules: TimingModel::new(policy.clone()),
            policy,
            durability: [Durability::Synced, Durability::Memory][rng.below(2) as usize],
            topic: TopicId(0),
            producer: ProducerId { slot: 0, serial: 0 },
            encoding: [Encoding::Native, Encoding::Pulsar][(seed % 2) as usize],
            next_sequence: 0,
            refusals_due: 0,
            consumers: Default::default(),
            letters: VecDeque::new(),
            refused: 0,
            last_request: 0,
            replies: Vec::new(),
            read: Vec::new(),
            totals: Totals::default(),
        };
        world.open_clients()?;
        Ok(world)
    }

    /// Opens or creates the topic and its clients.
    fn open_clients(&mut self) -> Check {
        self.totals.lives += 1;
        let open = Request::open_topic(TOPIC.to_owned(), self.durability);
        if let Reply::Topic(topic) = self.ask(open)? {
            self.topic = topic;
        }
        self.ask(Request::Topic(
            self.topic,
            TopicOp::SetPolicy(Box::new(self.policy.clone())),
        ))?;
        let producer = OpenProducer {
            encoding: self.encoding,
            ..OpenProducer::shared(self.topic, producer_name(0))
        };
        if let Reply::Producer(opened) = self.ask(producer.into())? {
            (self.producer, self.next_sequence) = (opened.id, 0);
        }
        self.attach(0)
    }

    fn step(&mut self, step: Step) -> Check {
        self.now.mono_ns += 1_000;
        match step {
            Step::Publish {
                producer,
                entries,
                size,
            } => (0..entries).try_for_each(|_| self.publish(producer, size)),
            Step::Subscribe { who, .. } => self.attach(usize::from(who) % CONSUMERS),
            Step::CloseConsumer { consumer } => self.detach(usize::from(consumer) % CONSUMERS),
            Step::Grant { consumer, messages } => self.grant(consumer, u32::from(messages)),
            Step::Ack { consumer, pick } => self.send(consumer, pick, &|at, _| Settlement::Ack(at)),
            Step::Release { consumer, pick } => {
                self.send(consumer, pick, &|_, id| id.with(DeliveryOp::Release))
            }
            Step::InvalidAck { consumer, pick, .. }
            | Step::AckCumulative { consumer, pick, .. } => {
                self.send(consumer, pick, &|at, _| Settlement::Reject(at))
            }
            Step::Nack {
                consumer,
                pick,
                delay,
                ..
            } => self.send(consumer, pick, &|at, id| match delay {
                0..100 => Settlement::Nack(at),
                100..=200 => id.with(DeliveryOp::Nack),
                _ => id.with(DeliveryOp::NackLater(Delay(delay.into()))),
            }),
            Step::MetaFault { .. } => {
                self.refused += 1;
                Ok(())
            }
            Step::Complete { pick, .. } => self.complete(usize::from(pick)),
            Step::RunUntilIdle { .. } => self.run_until_idle(),
            Step::Pass { micros } => self.pass(u64::from(micros.min(11_000)) / 10),
            // Only step forward. Stepping back would revive entries that may already have been
            // dropped.
            Step::SetWall { seconds, .. } => {
                // The broker takes a difference of less than a second for drift.
                self.now.wall_ms += 1_001 + u64::from(seconds % 1_000);
                self.core.broker().follow_wall_clock(self.now);
                self.rules.follow_wall_clock(self.now);
                self.turn()
            }
            Step::Crash { end, rng } => self.crash(end, u64::from(rng)),
            _ => self.turn(),
        }
    }

    // Clients.

    fn publish(&mut self, times: u8, size: u8) -> Check {
        let now_ms = self.now.wall_ms;
        let later = |wanted: bool, ms: u64| if wanted { now_ms + ms } else { 0 };
        let deliver_at_ms = later(times.is_multiple_of(3), u64::from(size) * 8);
        let deadline_ms = later(times.is_multiple_of(5), 1 + u64::from(size ^ times) * 8);
        let messages = 1 + u32::from(size % 3);
        let number = self
            .rules
            .published((deliver_at_ms, deadline_ms), now_ms, messages);
        let body = number.to_le_bytes();
        let entry = Publish {
            body: &body,
            messages,
            sequence: self.next_sequence,
            arrived_ns: self.now.mono_ns,
            deliver_at_ms,
            deadline_ms,
            ..Publish::default()
        };
        let taken = self.core.publish(self.producer, entry, self.now);
        let delay_ms = deliver_at_ms.saturating_sub(now_ms);
        if taken && self.rules.expires_before(delay_ms) {
            self.next_sequence += 1;
            self.refusals_due += 1;
            self.rules.take_back();
            self.pump()?;
            return ensure("refusal", self.refusals_due == 0, || {
                format!("a delay of {delay_ms} ms was accepted")
            });
        } else if taken {
            self.next_sequence += 1;
            self.totals.entries += 1;
        } else {
            self.rules.take_back();
        }
        self.pump()
    }

    fn attach(&mut self, at: usize) -> Check {
        if self.consumers[at].is_some() {
            return Ok(());
        }
        let (topic, sub) = (self.topic, SUBSCRIPTION);
        self.consumers[at] = Some(self.subscribe((topic, sub), at)?);
        Ok(())
    }

    fn subscribe(
        &mut self,
        (topic, sub): (TopicId, &str),
        at: usize,
    ) -> Result<Consumer, Violation> {
        let subscribe_options = SubscribeOptions {
            kind: SubscriptionKind::Shared,
            durable: true,
            name: format!("c{at}"),
            priority: 0,
            rank: None,
            keys: KeyShared::default(),
        };
        let slot = at as u32;
        let (mut consumer, account) = Consumer::new(&subscribe_options, 0, sub.to_owned(), slot);
        let reply = self.ask(subscribe_options.request(
            topic,
            sub,
            InitialPosition::Earliest,
            account,
            slot,
        ))?;
        if let Reply::Consumer(id) = reply {
            consumer.id = Some(id);
        }
        Ok(consumer)
    }

    fn detach(&mut self, at: usize) -> Check {
        let Some(id) = self.consumers[at].take().and_then(|consumer| consumer.id) else {
            return Ok(());
        };
        self.rules.left(at, self.now);
        self.ask(Request::Consumer(id, ConsumerOp::Close)).map(drop)
    }

    fn grant(&mut self, consumer: u8, messages: u32) -> Check {
        let at = usize::from(consumer) % CONSUMERS;
        let Some(consumer) = &mut self.consumers[at] else {
            return Ok(());
        };
        if consumer.grant(messages)
            && let Some(id) = consumer.id
        {
            self.core.granted(id, self.now);
        }
        self.pump()
    }

    /// Acks or nacks one of the consumer's unacked entries.
    fn send(
        &mut self,
        consumer: u8,
        pick: u8,
        command: &dyn Fn(Position, DeliveryId) -> Settlement,
    ) -> Check {
        let at = usize::from(consumer) % CONSUMERS;
        let Some(Consumer {
            id: Some(id),
            deliveries,
            ..
        }) = &self.consumers[at]
        else {
            return Ok(());
        };
        let Some((number, position)) = self.rules.held(at, usize::from(pick)) else {
            return Ok(());
        };
        let command = command(position, deliveries.latest(position).expect("it is held"));
        self.rules.apply_command(number, &command, self.now);
        self.core.send(*id, &command, self.now);
        self.pump()
    }

    // Shard runtime.

    /// Sends a request and runs until the reply arrives.
    fn ask(&mut self, ask: Request) -> Result<Reply, Violation> {
        let what = format!("{ask:?}");
        self.last_request += 1;
        let id = self.last_request;
        self.core.ask(id, ask, self.now);
        for _ in 0..ROUNDS_MAX {
            self.pump()?;
            if let Some(at) = self.replies.iter().position(|reply| reply.0 == id) {
                let reply = self.replies.swap_remove(at).1;
                return reply.map_err(|error| violation("refused", format!("{what}: {error}")));
            }
            self.complete(0)?;
            self.turn()?;
        }
        Err(violation("missing reply", what))
    }

    fn turn(&mut self) -> Check {
        self.now.mono_ns += 1_000;
        self.core.tick(self.now);
        self.pump()
    }

    fn in_flight(&self) -> bool {
        self.disk.in_flight() > 0 || self.meta.in_flight(0) || !self.letters.is_empty()
    }

    /// Completes one disk operation, dead letter or metadata write.
    fn complete(&mut self, pick: usize) -> Check {
        let in_flight = self.disk.in_flight();
        if in_flight > 0 {
            let done = self.disk.complete(pick % in_flight);
            self.core.disk_done(done, self.now);
        } else if let Some(done) = self.meta.complete(0) {
            self.core.meta_done(done, self.now);
        } else if let Some((token, mut letters)) = self.letters.pop_front() {
            if self.refused > 0 {
                self.refused -= 1;
                self.core.dead_lettered(token, 0, self.now);
            } else {
                // A topic can refuse the rest of a group.
                letters.all.truncate(1 + pick % 4);
                let numbers = letters.all.iter().map(|it| rules::number_of(&it.body));
                let numbers = Vec::from_iter(numbers);
                self.ask(Request::Shard(ShardOp::DeadLetter(letters)))?;
                numbers.iter().for_each(|&it| self.rules.copied(it));
                self.core.dead_lettered(token, numbers.len(), self.now);
            }
        }
        self.pump()
    }

    /// Advances time, firing each timer at its deadline.
    fn pass(&mut self, ms: u64) -> Check {
        let until_ns = self.now.mono_ns + ms * 1_000_000;
        for _ in 0..ROUNDS_MAX {
            self.run_until_idle()?;
            let due_ns = self
                .core
                .next_deadline()
                .filter(|&due_ns| due_ns < until_ns);
            let Some(due_ns) = due_ns else {
                self.move_clocks(until_ns);
                return self.run_until_idle();
            };
            self.move_clocks(due_ns);
        }
        ensure("idle", false, || "time does not advance".to_owned())
    }

    /// Advances the monotonic and wall clocks.
    fn move_clocks(&mut self, mono_ns: u64) {
        let ns = mono_ns.saturating_sub(self.now.mono_ns).max(1_000);
        advance(&mut self.now, ns);
    }

    /// Runs until the shard is idle, then checks that nothing is stalled.
    fn run_until_idle(&mut self) -> Check {
        for _ in 0..ROUNDS_MAX {
            while self.in_flight() {
                self.complete(0)?;
            }
            self.turn()?;
            let due = self.core.next_deadline();
            let is_due = due.is_some_and(|due_ns| due_ns <= self.now.mono_ns);
            if !self.in_flight() && !self.core.has_work() && !is_due {
                self.core.check_reasons()?;
                self.rules.on_idle(self.now, log_options().ack_delay_ns);
                return self.rules.check_idle(&self.consumers, (self.now, due));
            }
        }
        ensure("idle", false, || "the shard never becomes idle".to_owned())
    }

    /// Executes and checks the broker's effects.
    fn pump(&mut self) -> Check {
        for out in self.core.drain(&mut self.disk, &mut self.meta, self.now) {
            match out {
                Output::Delivery(run) => {
                    let at = run.consumer.slot as usize;
                    self.totals.delivered += run.entries.len() as u64;
                    let consumer = self.consumers.get_mut(at).and_then(Option::as_mut);
                    let consumer = consumer.filter(|consumer| consumer.id == Some(run.consumer));
                    if let Some(consumer) = consumer {
                        consumer.deliveries.record(run.each());
                        self.rules.delivered((at, consumer), &run, self.now)?;
                    } else {
                        let letters = run.entries.into_iter();
                        self.read
                            .extend(letters.map(|letter| (letter.properties, letter.body)));
                    }
                }
                Output::Receipts(receipts)
                    if self.refusals_due > 0
                        && receipts.outcome == Outcome::Refused(Refusal::DelayTooLong) =>
                {
                    self.refusals_due -= 1;
                }
                Output::Receipts(receipts) => {
                    let stored = matches!(receipts.outcome, Outcome::Stored(_));
                    ensure("refused", stored, || format!("{receipts:?}"))?;
                    self.rules.stored(u64::from(receipts.count), self.now);
                }
                Output::Reply(id, reply) => self.replies.push((id, reply)),
                Output::Letter(token, letters) => {
                    for letter in &letters.all {
                        self.rules.check_dead_letter(letter, self.now)?;
                    }
                    self.letters.push_back((token, letters));
                }
                Output::Write(..) => {}
                other => return ensure("nobody asked", false, || format!("{other:?}")),
            }
        }
        let stats = self
            .core
            .stats(self.now)
            .map_err(|what| violation("statistics", what))?;
        let topic = stats.topics.iter().find(|topic| topic.name == TOPIC);
        let reported = topic.and_then(|topic| topic.subscriptions.first());
        reported.map_or(Ok(()), |reported| {
            self.rules.check_counts(reported, &self.consumers, self.now)
        })
    }

    /// Simulates a process crash or power cut, then recovers.
    fn crash(&mut self, end: End, rng: u64) -> Check {
        if self.durability == Durability::Memory {
            return self.run_until_idle();
        }
        let mut rng = Rng(rng);
        self.meta.crash(&mut rng);
        self.disk.crash(end != End::Kill, &mut rng);
        let records = self.meta.records();
        let opened = Driver::open(0, &log_options(), &mut self.disk, &records, self.now);
        let opened = opened.map_err(|what| violation("recovery", what))?;
        self.core = opened.core;
        self.consumers = Default::default();
        self.letters.clear();
        self.replies.clear();
        self.rules.crashed();
        let topic = opened.found.iter().find(|it| it.record.name == TOPIC);
        let cursor = topic.and_then(|it| it.cursors.first()).map(|it| &it.1);
        self.rules.restore_attempts(cursor, self.now)?;
        self.open_clients()
    }

    /// Drains the topic and accounts for every entry.
    fn finish(&mut self) -> Check {
        self.refused = 0;
        self.attach(0)?;
        self.grant(0, 1 << 20)?;
        for _ in 0..ROUNDS_MAX {
            self.run_until_idle()?;
            for at in 0..CONSUMERS as u8 {
                while self.rules.held(usize::from(at), 0).is_some() {
                    self.send(at, 0, &|at, _| Settlement::Ack(at))?;
                }
            }
            self.run_until_idle()?;
            // Each turn takes time, so another entry may have become due and been delivered meanwhile.
            if (0..CONSUMERS).any(|at| self.rules.held(at, 0).is_some()) {
                continue;
            }
            let Some(due_ns) = self.core.next_deadline() else {
                break;
            };
            self.move_clocks(due_ns);
        }
        if let Some(topic) = self.find_letters()? {
            // Use a slot that no other consumer has.
            let mut reader = self.subscribe((topic, LETTERS.1), CONSUMERS)?;
            if reader.grant(1 << 20)
                && let Some(id) = reader.id
            {
                self.core.granted(id, self.now);
            }
            self.run_until_idle()?;
        }
        self.rules.check_end(&self.read, self.now)
    }

    /// Returns the dead-letter topic, if it was created.
    fn find_letters(&mut self) -> Result<Option<TopicId>, Violation> {
        if !self.rules.any_copied() {
            return Ok(None);
        }
        let open = Request::open_topic(LETTERS.0.to_owned(), self.durability);
        Ok(match self.ask(open)? {
            Reply::Topic(topic) => Some(topic),
            _ => None,
        })
    }
}
