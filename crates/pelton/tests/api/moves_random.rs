//! Random migrations in simulated three-shard engines, mixed with rate limits, seeks, closes,
//! deletes, dead letters, forwarding, disk faults, shutdowns and crashes.
//!
//! `PELTON_SIM_SEEDS=N` runs N seeds, and `PELTON_SIM_SEED=N` replays one.

use std::collections::VecDeque;
use std::time::Duration;

use pelton::{
    Consumer, DeadLetter, Delivery, DispatchRate, Driver, Durability, Engine, Fault, HandlerGuard,
    InitialPosition, MoveError, Pending, Policy, Position, Producer, Receipt, Simulation,
    SubscriptionKind, Topic, Verdict,
};

use crate::common::{LONG, check_seeds};

const SHARDS: u64 = 3;
const RESTARTS: u32 = 3;
const STEPS: u64 = 400;
const TOPICS: [(&str, Durability); 3] = [
    ("a", Durability::Synced),
    ("b", Durability::Synced),
    ("c", Durability::Memory),
];
/// The rate and burst of the subscription "all", in messages.
const LIMIT: (u64, u64) = (2_000, 10);
/// Handlers reject one in this many messages, and forward the rest.
const REJECT_EVERY: usize = 16;

#[test]
fn random_migrations_preserve_delivery_guarantees() {
    check_seeds(run);
}

fn run(seed: u64) {
    let world = Engine::simulated(seed);
    let mut messages = TOPICS.map(|_| Vec::new());
    for round in 1..=RESTARTS {
        let mut run = EngineRun::begin(&world, messages);
        run.has_faults = round < RESTARTS && world.below(3) == 0;
        for _ in 0..world.below(STEPS) {
            run.step();
        }
        if round == RESTARTS || (!run.has_faults && world.below(3) == 0) {
            run.drain();
        }
        messages = run.end();
    }
}

/// The expected state of a message.
#[derive(Clone, Copy, Debug, Default)]
struct MessageState {
    receipted: Option<Position>,
    delivered: bool,
    acked: bool,
    ack_is_durable: bool,
}

/// Polls a request. Checks its result and returns `true` once it is complete.
type PendingCheck = Box<dyn FnMut(&mut [TopicClients]) -> bool>;

struct EngineRun<'w> {
    world: &'w Simulation,
    engine: Engine,
    driver: Driver,
    topics: Vec<TopicClients>,
    pending: Vec<PendingCheck>,
    has_faults: bool,
}

/// A topic with its producers and consumers.
struct TopicClients {
    topic: Topic,
    messages: Vec<MessageState>,
    /// The first message number since the last restart.
    first: usize,
    producer: Option<Producer>,
    /// Replaces `producer` once all of its receipts are complete.
    successor: Option<Producer>,
    receipts: VecDeque<(usize, Receipt)>,
    all: Option<Consumer>,
    held: Vec<Delivery>,
    /// For "all": the lowest number expected next, the count received, and the start of its rate
    /// limit.
    next: usize,
    count: u64,
    limited_ns: u64,
    /// The consumer, with the seek count and number of its last message.
    seeker: (Consumer, Option<(u32, usize)>),
    forwarded: (Consumer, Vec<usize>),
    dead: (Consumer, Vec<usize>),
    _handler: HandlerGuard,
}

fn number_of(payload: &[u8]) -> usize {
    usize::from_le_bytes(payload.try_into().unwrap())
}

impl<'w> EngineRun<'w> {
    fn begin(world: &'w Simulation, messages: [Vec<MessageState>; 3]) -> EngineRun<'w> {
        let (engine, mut driver) = world.open_with_shards(SHARDS as usize).unwrap();
        let topics = TOPICS.into_iter().zip(messages);
        let topics = topics
            .map(|(which, messages)| TopicClients::open(&engine, &mut driver, which, messages));
        let topics = topics.collect();
        let rate = DispatchRate::messages_per_second(world.below(2) as i64 * 20_000);
        driver
            .run_until(engine.begin_set_dispatch_rate(rate))
            .unwrap();
        EngineRun {
            world,
            engine,
            driver,
            topics,
            pending: Vec::new(),
            has_faults: false,
        }
    }

    fn step(&mut self) {
        let world = self.world;
        let at = world.below(TOPICS.len() as u64) as usize;
        let shard = world.below(SHARDS) as usize;
        let clients = &mut self.topics[at];
        let name = TOPICS[at].0;
        match world.below(40) {
            0..6 => clients.send(1 + world.below(6)),
            6..11 => clients.ack(),
            11..16 => self.move_topic(name, shard),
            16 => self.move_topic(&format!("{name}-handler-DLQ"), shard),
            17 | 18 if clients.producer.take().is_some() => {
                let opened = clients.topic.producer().queue(64).begin();
                self.expect_success(opened, move |all, new| all[at].successor = Some(new));
            }
            19 | 20 if clients.all.is_some() => {
                clients.ack();
                clients.all = None;
                let opened = clients.topic.subscribe("all").window(8).begin();
                self.expect_success(opened, move |all, new| all[at].all = Some(new));
            }
            21 if let Some(all) = &mut clients.all => {
                let acked = clients
                    .messages
                    .iter()
                    .take(clients.next)
                    .take_while(|it| it.acked);
                let acked = acked.count();
                let flushed = all.begin_flush_acks();
                self.expect_success(flushed, move |all, ()| {
                    all[at].messages[..acked]
                        .iter_mut()
                        .for_each(|it| it.ack_is_durable = true);
                });
            }
            22 => {
                let sought = clients.seeker.0.begin_seek(InitialPosition::Earliest);
                self.expect_success(sought, |_, ()| ());
            }
            23 => {
                let opened = self.engine.topic(name).durability(TOPICS[at].1).begin();
                self.expect_success(opened, move |all, again| all[at].topic = again);
            }
            24 => {
                let durability = TOPICS[at].1;
                self.expect_reply(self.engine.topic("brief").durability(durability).begin());
            }
            25 => self.expect_reply(self.engine.begin_delete_topic("brief")),
            26 => self.expect_reply(self.engine.begin_move_topic("brief", shard as u32, "test")),
            27 if self.has_faults => match world.below(8) {
                0 => world.fault_of(shard, Fault::Sync),
                1 => world.fault_of(shard, Fault::Write),
                _ => world.metadata_fault_of(shard),
            },
            28 => world.stall(shard, Duration::from_micros(world.below(3_000))),
            29..34 => self
                .driver
                .run_for(Duration::from_micros(world.below(1_500))),
            _ => drop(self.driver.run_once()),
        }
        self.poll();
    }

    fn move_topic(&mut self, name: &str, to: usize) {
        let mut moved = self.engine.begin_move_topic(name, to as u32, "test");
        let has_faults = self.has_faults;
        self.pending.push(Box::new(move |_| {
            match moved.try_take() {
                None => return false,
                Some(Ok(record)) => assert_eq!(record.redelivered_messages, 0),
                Some(Err(MoveError::AlreadyThere { .. } | MoveError::OwnerChanging { .. })) => {}
                Some(Err(error)) => assert!(has_faults, "{error}"),
            }
            true
        }));
    }

    /// Tracks a request that must succeed unless faults are injected.
    fn expect_success<T: 'static, E: std::fmt::Display + 'static>(
        &mut self,
        mut pending: Pending<Result<T, E>>,
        then: impl Fn(&mut [TopicClients], T) + 'static,
    ) {
        let has_faults = self.has_faults;
        self.pending.push(Box::new(move |all| {
            match pending.try_take() {
                None => return false,
                Some(Ok(value)) => then(all, value),
                Some(Err(error)) => assert!(has_faults, "{error}"),
            }
            true
        }));
    }

    /// Tracks a request that must complete, with any result.
    fn expect_reply<T: 'static>(&mut self, mut pending: Pending<T>) {
        self.pending
            .push(Box::new(move |_| pending.try_take().is_some()));
    }

    fn poll(&mut self) {
        self.pending
            .retain_mut(|pending| !pending(&mut self.topics));
        for clients in &mut self.topics {
            clients.take_receipts(self.has_faults);
            clients.receive(self.engine.clock().now_ns());
        }
    }

    /// Checks that every request completes and every message is delivered once, in order.
    fn drain(&mut self) {
        for _ in 0..3_000 {
            self.topics.iter_mut().for_each(TopicClients::ack);
            if self.pending.is_empty() && self.topics.iter().all(TopicClients::is_idle) {
                break;
            }
            self.driver.run_for(Duration::from_millis(2));
            self.poll();
        }
        assert_eq!(self.pending.len(), 0, "requests without a reply");
        for clients in &mut self.topics {
            assert!(
                clients.is_idle(),
                "{} never became idle",
                clients.topic.name()
            );
            let sent = clients.first..clients.messages.len();
            let (dead, forwarded): (Vec<_>, Vec<_>) = sent.partition(|it| it % REJECT_EVERY == 0);
            clients.dead.1.sort_unstable();
            assert_eq!(clients.dead.1, dead, "dead letters");
            assert_eq!(clients.forwarded.1, forwarded, "forwards");
        }
    }

    fn end(mut self) -> [Vec<MessageState>; 3] {
        let is_orderly = !self.has_faults && self.world.below(2) == 0;
        if is_orderly {
            assert!(self.driver.shutdown(LONG).unwrap().clean, "a clean stop");
        }
        match self.world.below(2) {
            0 => self.world.kill(self.driver),
            _ => self.world.cut_power(self.driver),
        }
        let left = self.topics.into_iter().map(|mut clients| {
            clients.take_receipts(!is_orderly);
            assert!(clients.receipts.is_empty(), "publishes without a reply");
            for state in &mut clients.messages {
                state.ack_is_durable |= is_orderly && state.acked && state.delivered;
                state.delivered = false;
            }
            clients
                .messages
                .retain(|_| clients.topic.durability().is_stored());
            clients.messages
        });
        left.collect::<Vec<_>>().try_into().unwrap()
    }
}

impl TopicClients {
    fn open(
        engine: &Engine,
        driver: &mut Driver,
        (name, durability): (&str, Durability),
        messages: Vec<MessageState>,
    ) -> TopicClients {
        let [topic, sink, dead] = ["", "-sink", "-handler-DLQ"].map(|end| {
            let topic = engine.topic(format!("{name}{end}")).durability(durability);
            driver.run_until(topic.begin()).unwrap()
        });
        let dead_letter = Some(DeadLetter::default());
        let policy = Policy {
            dead_letter,
            ..Policy::default()
        };
        driver.run_until(topic.begin_set_policy(&policy)).unwrap();
        let limited_ns = engine.clock().now_ns();
        let subscriptions = [
            (&topic, "all"),
            (&topic, "seeker"),
            (&sink, "s"),
            (&dead, "dlq"),
        ];
        let [all, seeker, forwarded, dead] = subscriptions.map(|(topic, name)| {
            driver
                .run_until(topic.subscribe(name).window(8).begin())
                .unwrap()
        });
        let rate = Some(DispatchRate {
            burst_messages: Some(LIMIT.1),
            ..DispatchRate::messages_per_second(LIMIT.0 as i64)
        });
        driver
            .run_until(topic.begin_set_subscription_dispatch_rate("all", rate))
            .unwrap();
        let mut sink = driver.run_until(sink.begin_forwarder()).unwrap();
        let shared = topic.subscribe("handler").kind(SubscriptionKind::Shared);
        let handler = shared.begin_handler(move |entry| {
            if number_of(entry.payload()).is_multiple_of(REJECT_EVERY) {
                return Verdict::Reject;
            }
            entry.forward_entry(&mut sink).unwrap();
            Verdict::Ack
        });
        TopicClients {
            _handler: driver.run_until(handler).unwrap(),
            producer: Some(
                driver
                    .run_until(topic.producer().queue(64).begin())
                    .unwrap(),
            ),
            successor: None,
            topic,
            first: messages.len(),
            messages,
            receipts: VecDeque::new(),
            all: Some(all),
            held: Vec::new(),
            next: 0,
            count: 0,
            limited_ns,
            seeker: (seeker, None),
            forwarded: (forwarded, Vec::new()),
            dead: (dead, Vec::new()),
        }
    }

    fn send(&mut self, count: u64) {
        for _ in 0..count {
            let number = self.messages.len();
            if let Some(producer) = &mut self.producer
                && let Ok(receipt) = producer.try_send(number.to_le_bytes())
            {
                self.messages.push(MessageState::default());
                self.receipts.push_back((number, receipt));
            }
        }
    }

    fn ack(&mut self) {
        for delivery in self.held.drain(..) {
            self.messages[number_of(delivery.payload())].acked = true;
            delivery.ack();
        }
    }

    fn take_receipts(&mut self, may_fail: bool) {
        while let Some((number, receipt)) = self.receipts.front()
            && let Some(outcome) = receipt.try_get()
        {
            assert!(may_fail || outcome.is_ok(), "{outcome:?}");
            if let Ok(position) = outcome {
                let last = self.messages[..*number]
                    .iter()
                    .rev()
                    .find_map(|it| it.receipted);
                let order = |it: Position| (it.ledger, it.entry);
                assert!(last.map(order) < Some(order(position)), "positions rise");
                self.messages[*number].receipted = Some(position);
            }
            self.receipts.pop_front();
        }
        if self.receipts.is_empty() && self.successor.is_some() {
            self.producer = self.successor.take();
        }
    }

    fn receive(&mut self, now_ns: u64) {
        while let Some(delivery) = self.all.as_mut().and_then(|it| it.try_recv().unwrap()) {
            let number = number_of(delivery.payload());
            assert!(
                number >= self.next,
                "{number} is duplicated or out of order"
            );
            let mut skipped = self.messages[self.next..number].iter();
            assert!(
                skipped.all(|it| it.acked || it.receipted.is_none()),
                "lost before {number}"
            );
            let state = &mut self.messages[number];
            assert!(
                !state.ack_is_durable,
                "{number} was redelivered after a durable ack"
            );
            (state.delivered, state.acked) = (true, false);
            self.next = number + 1;
            self.count += 1;
            self.held.push(delivery);
        }
        let allowed = LIMIT.0 * (now_ns - self.limited_ns) / 1_000_000_000 + LIMIT.1;
        assert!(self.count <= allowed, "over the limit");
        let (seeker, last) = &mut self.seeker;
        while let Some(delivery) = seeker.try_recv().unwrap() {
            let this = Some((seeker.resets(), number_of(delivery.payload())));
            assert!(
                std::mem::replace(last, this) < this,
                "rewound without a seek"
            );
            assert!(seeker.permits() >= 0, "permits exceeded");
            delivery.ack();
        }
        for (consumer, numbers) in [&mut self.forwarded, &mut self.dead] {
            while let Some(delivery) = consumer.try_recv().unwrap() {
                numbers.extend(Some(number_of(delivery.payload())).filter(|&it| it >= self.first));
                delivery.ack();
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.receipts.is_empty()
            && self
                .messages
                .iter()
                .all(|it| it.acked || it.receipted.is_none())
            && self.forwarded.1.len() + self.dead.1.len() >= self.messages.len() - self.first
    }
}
