//! The shared tail of one memory topic: direct appends, read leases and settling.
//!
//! Clients act between the shard's turns and in the middle of them, and their notices arrive late.
//! Steps that this scenario has no other use for, such as disk completions, make a consumer receive.

mod clients;
mod rules;

use std::cell::Cell;

use pelton_broker::fake::{Disk, Meta, Rng};
use pelton_broker::flow::{DispatchRate, Granter};
use pelton_broker::storage::{Appender, Durability, Options as LogOptions, SHARED_BODY_BYTES_MAX};
use pelton_broker::{
    ConsumerOp, Event, InitialPosition, KeyShared, Now, Outcome, Policy, Publish, Reply, Request,
    Settlement, SkipTo, SubscriptionKind, SubscriptionOp, TopicId, TopicOp,
};

use crate::check::{Check, Violation, ensure};
use crate::client::{SubscribeOptions, producer_request};
use crate::driver::{Driver, Output};
use crate::scenario::Totals;
use crate::steps::{Step, run_steps};
use clients::{Arrival, Consumer, Producer};
use rules::{Model, SUBS, State, Sub, body};

const PRODUCERS: usize = 3;
const CONSUMERS: usize = 7;
const ROUNDS_MAX: u32 = 10_000;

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
    model: Model,
    topic: TopicId,
    producers: Vec<Producer>,
    /// Few slots make it likely that a subscription has one consumer, and that a step picks it.
    consumers: Vec<Option<Consumer>>,
    /// Whether the last entry was appended directly.
    was_direct: bool,
    reply: Option<Reply>,
    totals: Totals,
}

fn violation(rule: &'static str, what: String) -> Violation {
    Violation { rule, what }
}

fn policy(seed: u16) -> Policy {
    let mut rng = Rng(seed.into());
    let rare = rng.below(20);
    let only = |case: u64, value: i64| if rare == case { value } else { 0 };
    let mut one_of = |all: &[u64]| all[rng.below(all.len() as u64) as usize];
    Policy {
        max_unacked_messages_per_consumer: one_of(&[0, 0, 0, 1, 8, 50, 200]),
        max_unacked_messages_per_subscription: one_of(&[0, 0, 0, 0, 20, 200]),
        dispatch_rate: DispatchRate::messages_per_second(only(0, 700)),
        subscription_dispatch_rate: DispatchRate::messages_per_second(only(1, 300)),
        dispatch_throttling_on_non_backlog_consumer_enabled: true,
        deduplication_enabled: rare == 2,
        active_consumer_failover_delay_time_millis: 0,
        ..Policy::default()
    }
}

/// Returns the messages and bytes of an entry.
fn shape(size: u8) -> (u32, usize) {
    let bytes = match size {
        0..4 => SHARED_BODY_BYTES_MAX - usize::from(size),
        4..32 => usize::from(size) * 80,
        _ => usize::from(size - 32),
    };
    ([1, 1, 1, 2, 7][usize::from(size % 5)], bytes)
}

impl World {
    fn new(seed: u64) -> Result<World, Violation> {
        let mut rng = Rng(seed ^ 0x7A11_7A11);
        let now = Now {
            mono_ns: 1_000_000_000,
            wall_ms: 1_700_000_000_000,
        };
        let options = LogOptions {
            segment_bytes: 256 << 10,
            memory_backlog_bytes: [128 << 10, 1 << 20, 16 << 20][rng.below(3) as usize],
            entry_bytes_max: 24 << 10,
            ..LogOptions::default()
        };
        let (mut disk, meta) = (Disk::default(), Meta::new(1));
        let opened = Driver::open(0, &options, &mut disk, &meta.records(), now);
        let consumers = [1, 2, 3, CONSUMERS][rng.below(4) as usize];
        let mut world = World {
            now,
            core: opened.map_err(|what| violation("recovery", what))?.core,
            disk,
            meta,
            model: Model::default(),
            topic: TopicId(0),
            producers: Vec::new(),
            consumers: (0..consumers).map(|_| None).collect(),
            was_direct: false,
            reply: None,
            totals: Totals::default(),
        };
        world.model.end_ledger();
        let open = Request::open_topic("t".to_owned(), Durability::Memory);
        if let Reply::Topic(topic) = world.ask(open)? {
            world.topic = topic;
        }
        world.set_policy(policy(rng.below(1 << 16) as u16))?;
        for at in 0..PRODUCERS {
            let producer = world.open_producer(at)?;
            world.producers.push(producer);
        }
        Ok(world)
    }

    fn step(&mut self, step: Step) -> Check {
        self.advance(1_000);
        let consumers = self.consumers.len();
        let slot = |pick: u8| usize::from(pick) % consumers;
        match step {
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
            // A burst, which fills blocks faster than the shard offers them.
            Step::Fault { shard, rng, .. } => {
                (0..rng % 100).try_for_each(|n| self.send(shard, 200 ^ n as u8 & 63))
            }
            Step::CloseProducer { producer } if !self.model.is_terminated => {
                let at = usize::from(producer) % PRODUCERS;
                self.settle()?;
                self.ask(Request::CloseProducer {
                    producer: self.producers[at].id,
                })?;
                self.producers[at] = self.open_producer(at)?;
                Ok(())
            }
            Step::Subscribe {
                topic,
                sub,
                kind,
                who,
                start,
                granted,
            } => {
                let sub = if sub < 200 { slot(topic) } else { slot(sub) } % SUBS;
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
            Step::Nack { delay: 100.., .. } => self.settle(),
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
            } => self.set_policy(policy(seed)),
            Step::DeleteTopic { topic } => self.pause(slot(topic) % SUBS, topic < 128),
            Step::Terminate { topic } if topic < 64 => {
                self.ask(Request::Topic(self.topic, TopicOp::Terminate))?;
                self.model.is_terminated = true;
                Ok(())
            }
            Step::LastPosition { .. } | Step::FlushAcks { .. } => self.check_stats(),
            Step::Settle { .. } | Step::OpenTopic { .. } | Step::OpenProducer { .. } => {
                self.settle()
            }
            Step::Pass { micros } => self.pass(u64::from(micros.min(11_000)) * 100_000),
            Step::Crash { .. } => self.move_topic(),
            Step::Turn { shard } => self.turn(shard),
            _ => self.turn(0),
        }
    }

    // Producers.

    fn open_producer(&mut self, at: usize) -> Result<Producer, Violation> {
        let reply = self.ask(producer_request(self.topic, at as u32))?;
        let (Reply::Producer(opened), Some(tail)) =
            (&reply, self.core.broker().share_tail(self.topic))
        else {
            return Err(violation("refused", format!("{reply:?} without a tail")));
        };
        Ok(Producer {
            id: opened.id,
            appender: Appender::new(tail),
            pushed: Vec::new(),
            receipts: 0,
            has_appended: false,
        })
    }

    /// Sends an entry. `how` selects the producer, the route and when the producer is preempted.
    fn send(&mut self, how: u8, size: u8) -> Check {
        let (at, (messages, mut bytes)) = (usize::from(how) % PRODUCERS, shape(size));
        let meanwhile: Option<fn(&mut World) -> Check> = match how {
            0..2 => Some(|world| world.set_policy(world.model.policy.clone())),
            2..16 => Some(|world| world.turn(0)),
            16..24 => Some(|world| world.publish(0, (1, 8), 0)),
            _ => None,
        };
        if how < 220 {
            let is_appended = self.append(at, (messages, bytes), meanwhile)?;
            if !is_appended || how % 8 != 7 {
                self.wake_readers(at);
            }
            if is_appended {
                return Ok(());
            }
        }
        self.producers[at].appender.leave();
        if how > 250 && size.is_multiple_of(4) {
            bytes = SHARED_BODY_BYTES_MAX + 1;
        }
        // A topic that has had a deadline opens no tail again, so it must be rare.
        let deadline_ms = if how == 250 && size < 64 { u64::MAX } else { 0 };
        self.publish(at, (messages, bytes), deadline_ms)
    }

    /// Passes an entry from a producer's ring to the broker. One that is held is given up.
    fn publish(&mut self, at: usize, (messages, bytes): (u32, usize), deadline_ms: u64) -> Check {
        if self.model.is_terminated {
            return Ok(());
        }
        let (ordinal, producer) = (self.model.entries.len(), &mut self.producers[at]);
        let entry = Publish {
            body: &body(ordinal, bytes),
            messages,
            sequence: producer.pushed.len() as u64,
            arrived_ns: self.now.mono_ns,
            deadline_ms,
            ..Publish::default()
        };
        if self.core.publish(producer.id, entry, self.now) {
            producer.pushed.push(ordinal);
            self.accept(messages, bytes, false);
        }
        // A ledger's first receipt gives the model its positions.
        if self.model.position(ordinal).is_none() {
            self.turn(0)
        } else {
            self.pump()
        }
    }

    fn accept(&mut self, messages: u32, bytes: usize, is_direct: bool) {
        self.model.append(messages, bytes);
        self.totals.entries += 1;
        self.totals.appended += u64::from(is_direct);
        self.totals.switches += u64::from(self.was_direct != is_direct);
        self.was_direct = is_direct;
    }

    // Consumers and requests.

    fn attach(&mut self, at: usize, sub: usize, [kind, who, start]: [u8; 3]) -> Check {
        use SubscriptionKind::{Exclusive, Failover, Shared};
        let kind = (self.model.subs[sub].as_ref()).map_or_else(
            || [Shared, Shared, Exclusive, Failover][usize::from(kind % 4)],
            |it| it.kind,
        );
        let is_taken = kind == Exclusive && self.consumers_of(sub).next().is_some();
        if self.consumers[at].is_some() || is_taken {
            return Ok(());
        }
        let end = self.model.entries.len();
        let floors = self.model.subs.iter().flatten().map(Sub::floor);
        let first = floors.min().filter(|_| start < 128).unwrap_or(end);
        let (granter, mut account) = Granter::pair();
        let accepts_leases = who % 8 != 7;
        if accepts_leases {
            account.accept_leases();
        }
        let reply = self.ask(
            SubscribeOptions {
                kind,
                durable: true,
                name: "c".to_owned(),
                priority: 0,
                keys: KeyShared::default(),
            }
            .request(
                self.topic,
                &sub.to_string(),
                self.start(first),
                account,
                at as u32,
            ),
        )?;
        let Reply::Consumer(id) = reply else {
            return Err(violation("refused", format!("{reply:?}")));
        };
        self.model.subs[sub].get_or_insert_with(|| {
            let mut sub = Sub {
                kind,
                states: vec![State::Unread; end],
                is_paused: false,
            };
            sub.start_at(first);
            sub
        });
        self.consumers[at] = Some(Consumer {
            id,
            sub,
            granter,
            accepts_leases,
            refills: who < 160,
            delivered: 0,
            ring: Default::default(),
            lease: None,
            reached_limit: None,
            received: Default::default(),
            sleep: Default::default(),
            has_granted: false,
            has_acked: false,
        });
        Ok(())
    }

    fn start(&self, first: usize) -> InitialPosition {
        let position = (self.model.position(first)).filter(|_| first < self.model.entries.len());
        position.map_or(InitialPosition::Latest, InitialPosition::At)
    }

    fn consumers_of(&self, sub: usize) -> impl Iterator<Item = &Consumer> + Clone {
        (self.consumers.iter().flatten()).filter(move |it| it.sub == sub)
    }

    fn detach(&mut self, at: usize) -> Check {
        let Some(&Consumer { id, sub, .. }) = self.consumers[at].as_ref() else {
            return Ok(());
        };
        self.ask(Request::Consumer(id, ConsumerOp::Close))?;
        self.model.sub(sub).return_all(at);
        let lease = self.consumers[at].take().and_then(|it| it.lease);
        let has_ended = lease.is_none_or(|it| it.lease().is_revoked());
        ensure("lease ended", has_ended, || format!("{id:?} has left"))
    }

    fn unsubscribe(&mut self, sub: usize) -> Check {
        if self.consumers_of(sub).next().is_none() && self.model.subs[sub].take().is_some() {
            self.ask(Request::Subscription(
                self.topic,
                sub.to_string(),
                SubscriptionOp::Delete,
            ))?;
        }
        Ok(())
    }

    fn grant(&mut self, at: usize, messages: u32) {
        if let Some(consumer) = &mut self.consumers[at] {
            consumer.grant(messages);
        }
    }

    fn receive_all(&mut self, at: usize) -> Check {
        while self.receive(at, true)? {}
        Ok(())
    }

    fn receive_if_woken(&mut self, at: usize) -> Check {
        match &self.consumers[at] {
            Some(consumer) if !consumer.sleep.is_set() => self.receive_all(at),
            _ => Ok(()),
        }
    }

    /// Sends the ack or nack of `step` through the shard's lane.
    fn command(&mut self, at: usize, pick: u8, step: Step) -> Check {
        let ordinal = match step {
            // Possibly an entry that the consumer has not taken, or that the shard has not settled.
            Step::InvalidAck { .. } => {
                (self.model.entries.len()).checked_sub(1 + usize::from(pick % 8))
            }
            _ => self.held(at, pick),
        };
        let (Some(ordinal), Some(consumer)) = (ordinal, &self.consumers[at]) else {
            return Ok(());
        };
        let position = self.model.position(ordinal).expect("an entry exists");
        let sub = self.model.sub(consumer.sub);
        let is_single = sub.kind.is_single();
        let command = match step {
            Step::AckCumulative { .. } if is_single => Settlement::AckCumulative(position),
            Step::Nack { .. } => Settlement::Nack(position),
            Step::Release { .. } if !is_single => Settlement::Release(position),
            Step::NackAll { .. } => Settlement::NackAll,
            _ => Settlement::Ack(position),
        };
        match command {
            Settlement::Ack(_) => sub.states[ordinal] = State::Acked,
            Settlement::AckCumulative(_) => sub.states[..=ordinal].fill(State::Acked),
            Settlement::Nack(_) | Settlement::Release(_) if !is_single => {
                sub.states[ordinal] = State::Returned;
            }
            _ => sub.return_all(at),
        }
        self.core.send(consumer.id, &command, self.now);
        self.pump()
    }

    /// Seeks or skips to an entry that is not trimmed.
    fn move_cursor(&mut self, sub: usize, pick: usize, seeks: bool) -> Check {
        let Some(floor) = self.model.subs[sub].as_ref().map(Sub::floor) else {
            return Ok(());
        };
        let (end, name) = (self.model.entries.len(), sub.to_string());
        let to = floor + pick % (end - floor + 1);
        if seeks {
            self.ask(Request::Subscription(
                self.topic,
                name,
                SubscriptionOp::Seek(self.start(to).into()),
            ))?;
            self.model.sub(sub).start_at(to);
            (0..self.consumers.len()).for_each(|at| self.grant(at, pick as u32 % 50));
        } else if let Some(last) = self.model.position(to).filter(|_| to < end) {
            self.ask(Request::Subscription(
                self.topic,
                name,
                SubscriptionOp::Skip(SkipTo::Through(last)),
            ))?;
            self.model.sub(sub).states[..=to].fill(State::Acked);
        }
        Ok(())
    }

    fn set_policy(&mut self, policy: Policy) -> Check {
        self.ask(Request::Topic(
            self.topic,
            TopicOp::SetPolicy(Box::new(policy.clone())),
        ))?;
        self.model.policy = policy;
        self.model.was_rate_limited |= self.model.is_rate_limited();
        Ok(())
    }

    fn pause(&mut self, sub: usize, paused: bool) -> Check {
        if self.model.subs[sub].is_some() {
            self.ask(Request::Subscription(
                self.topic,
                sub.to_string(),
                SubscriptionOp::SetPaused(paused),
            ))?;
            self.model.sub(sub).is_paused = paused;
        }
        Ok(())
    }

    /// Statistics include everything that clients have done, and all deliveries that were possible.
    fn check_stats(&mut self) -> Check {
        self.notify_of_consumers()?;
        let request = Request::Topic(self.topic, TopicOp::Stats);
        let Reply::TopicStats { stats, .. } = self.ask(request)? else {
            return Err(violation("refused", "no statistics".to_owned()));
        };
        let permits = |at: usize| self.consumers[at].as_ref().map_or(0, Consumer::permits);
        self.model.check_stats(&stats, permits)?;
        // A request runs passes only on an open tail, for handles of the library without rate limits.
        match self.producers[0].appender.tail().is_open() && !self.model.was_rate_limited {
            true => self.check_served("caught up", |it| it.accepts_leases),
            false => Ok(()),
        }
    }

    /// Fails if entries wait for a subscription whose consumers could all receive and are `idle`.
    fn check_served(&self, rule: &'static str, idle: fn(&Consumer) -> bool) -> Check {
        let is_owed = |it: &Consumer| {
            idle(it) && it.permits() > 0 && self.model.owes(it.sub, it.id.slot as usize)
        };
        self.consumers.iter().flatten().try_for_each(|one| {
            ensure(rule, !self.consumers_of(one.sub).all(is_owed), || {
                format!("entries wait for {:?}", one.id)
            })
        })
    }

    // Shard runtime.

    /// Sends a request and runs until the reply arrives.
    fn ask(&mut self, ask: Request) -> Result<Reply, Violation> {
        let what = format!("{ask:?}");
        self.core.ask(0, ask, self.now);
        for _ in 0..ROUNDS_MAX {
            self.pump()?;
            if let Some(reply) = self.reply.take() {
                return Ok(reply);
            }
            self.core.tick(self.now);
        }
        Err(violation("missing reply", what))
    }

    /// Releases the topic and adopts it again, as two shards would in a move.
    fn move_topic(&mut self) -> Check {
        self.turn(0)?;
        let released = self.core.broker().release_topic("t");
        let released = released.map_err(|it| violation("refused", format!("{it:?}")))?;
        self.topic = self.core.broker().adopt(*released, self.now);
        self.model.end_ledger();
        self.totals.moves += 1;
        self.pump()
    }

    fn notify_of_consumers(&mut self) -> Check {
        for consumer in self.consumers.iter_mut().flatten() {
            if std::mem::take(&mut consumer.has_granted) {
                self.core.granted(consumer.id, self.now);
            }
            if std::mem::take(&mut consumer.has_acked) {
                self.core.acked(consumer.id, self.now);
            }
        }
        self.pump()
    }

    /// Runs a turn. The bits of `races` select what clients do between its dispatch and its commit.
    fn turn(&mut self, races: u8) -> Check {
        self.advance(1_000);
        for producer in &mut self.producers {
            if std::mem::take(&mut producer.has_appended) {
                let slot = producer.id.slot;
                self.core.event(Event::Appended { slot }, self.now);
            }
        }
        self.notify_of_consumers()?;
        self.core.broker().dispatch(self.now);
        self.pump()?;
        if races & 3 == 3 {
            self.append(1, shape(races), None)?;
            self.wake_readers(1);
        }
        for at in 0..self.consumers.len() {
            if races & 12 == 12 {
                self.receive_all(at)?;
            }
            if races & 48 == 48 {
                self.count_acks(at, usize::MAX)?;
            }
        }
        self.core.commit();
        self.pump()
    }

    /// Runs until the shard would sleep, and checks that nobody who sleeps has anything to do.
    fn settle(&mut self) -> Check {
        (0..self.producers.len()).for_each(|at| self.wake_readers(at));
        for _ in 0..ROUNDS_MAX {
            self.turn(0)?;
            let is_due = (self.core.next_deadline()).is_some_and(|it| it <= self.now.mono_ns);
            let is_notified = self.producers.iter().any(|it| it.has_appended)
                || (self.consumers.iter().flatten()).any(|it| it.has_granted || it.has_acked);
            if !is_due && !is_notified && !self.core.has_work() {
                self.core.check_reasons()?;
                return self.check_served("lost wake-up", |it| it.sleep.is_set());
            }
        }
        Err(violation("idle", "the shard never sleeps".to_owned()))
    }

    fn advance(&mut self, ns: u64) {
        self.now.wall_ms += (self.now.mono_ns + ns) / 1_000_000 - self.now.mono_ns / 1_000_000;
        self.now.mono_ns += ns;
    }

    /// Advances time, firing each timer at its deadline.
    fn pass(&mut self, ns: u64) -> Check {
        let until_ns = self.now.mono_ns + ns;
        while self.now.mono_ns < until_ns {
            self.settle()?;
            let due_ns = self.core.next_deadline().unwrap_or(until_ns).min(until_ns);
            self.advance(due_ns.saturating_sub(self.now.mono_ns));
        }
        Ok(())
    }

    /// Executes and checks the broker's effects.
    fn pump(&mut self) -> Check {
        for out in self.core.drain(&mut self.disk, &mut self.meta, self.now) {
            let id = match &out {
                Output::Delivery(run) => Some(run.consumer),
                Output::Lease(id, _) | Output::Wake(id) | Output::Reset(id, ..) => Some(*id),
                _ => None,
            };
            let consumer = (self.consumers.iter_mut().flatten()).find(|it| Some(it.id) == id);
            match (out, consumer) {
                (Output::Delivery(run), Some(consumer)) => {
                    self.model.deliver(consumer.sub, &run, consumer.permits())?;
                    consumer.delivered += u64::from(run.messages);
                    consumer.push(Arrival::Run(run));
                }
                (Output::Lease(_, reader), Some(consumer)) if consumer.accepts_leases => {
                    consumer.push(Arrival::Lease(reader));
                }
                (Output::Wake(_), Some(consumer)) => consumer.sleep.set(false),
                (Output::Reset(_, id, granter), Some(consumer)) => {
                    (consumer.id, consumer.granter, consumer.delivered) = (id, granter, 0);
                    consumer.ring.clear();
                    consumer.received.clear();
                    consumer.sleep.set(false);
                }
                (Output::Receipts(receipts), _) => {
                    let Outcome::Stored(first) = receipts.outcome else {
                        return Err(violation("refused", format!("{receipts:?}")));
                    };
                    let producer = &mut self.producers[receipts.producer.slot as usize];
                    for n in 0..u64::from(receipts.count) {
                        let ordinal = producer.pushed[(receipts.first_sequence + n) as usize];
                        self.model.check_position(ordinal, first.nth(n))?;
                        producer.receipts += 1;
                    }
                }
                (Output::Reply(_, reply), _) => {
                    self.reply = Some(reply.map_err(|it| violation("refused", it.to_string()))?);
                }
                (Output::Active(..) | Output::EndOfTopic(_) | Output::Terminated(_), _) => {}
                (other, _) => return Err(violation("nobody asked", format!("{other:?}"))),
            }
        }
        Ok(())
    }

    /// Drains every subscription, and checks that the idle topic needs no memory and no timer.
    fn finish(&mut self) -> Check {
        if self.model.is_rate_limited() {
            self.set_policy(Policy::default())?;
        }
        for sub in 0..SUBS {
            self.unsubscribe(sub)?;
            if self.model.subs[sub].as_ref().is_some_and(|it| it.is_paused) {
                self.pause(sub, false)?;
            }
        }
        (0..self.consumers.len()).for_each(|at| self.grant(at, 1 << 20));
        let end = self.model.entries.len();
        // Each round acks an entry or more, unless it lets the shard grant a lease.
        for _ in 0..2 * end + 2 {
            self.settle()?;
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
            if self.model.subs.iter().flatten().all(|it| it.floor() == end) {
                return self.check_idle();
            }
        }
        Err(violation("drained", "entries never arrive".to_owned()))
    }

    fn check_idle(&mut self) -> Check {
        self.producers.iter_mut().for_each(|it| it.appender.leave());
        for _ in 0..2 {
            self.pass(2_000_000_000)?;
            (0..self.consumers.len()).try_for_each(|at| self.receive_all(at))?;
        }
        // The log takes a few turns to find the blocks that clients have let go of.
        (0..8).try_for_each(|_| self.turn(0))?;
        let (due, log) = (self.core.next_deadline(), self.core.broker().log());
        ensure("dormant", due.is_none(), || format!("a timer at {due:?}"))?;
        let bytes = log.memory_use().backlog;
        let bytes_max = match self.producers[0].appender.tail().is_open() {
            // Three of the smallest blocks: the current one and its neighbours. Otherwise, one buffer.
            true => 15 << 10,
            false => 128 << 10,
        };
        ensure("memory returns", bytes <= bytes_max, || {
            format!("{bytes} bytes are left")
        })?;
        let is_answered = (self.producers.iter()).all(|it| it.receipts == it.pushed.len());
        ensure("receipts", is_answered, || "one is missing".to_owned())?;
        self.check_stats()
    }
}
