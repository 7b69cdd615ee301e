//! Whole engines of three shards in seeded worlds: topics move at any time, beside rate limits, seeks,
//! closes, deletes, dead letters, handlers that forward, failing disks, stops and crashes.
//!
//! `PELTON_SIM_SEEDS=N` runs so many worlds, `PELTON_SIM_SEED=N` one of them again.

use std::collections::VecDeque;
use std::panic::catch_unwind;
use std::time::Duration;

use pelton::{
    Consumer, DeadLetter, Delivery, DispatchRate, Driver, Durability, Engine, Fault, HandlerGuard,
    InitialPosition, MoveError, Pending, Policy, Position, Producer, Receipt, Simulation,
    SubscriptionKind, Topic, Verdict,
};

use crate::common::LONG;

const SHARDS: u64 = 3;
const LIVES: u32 = 3;
const STEPS: u64 = 400;
const TOPICS: [(&str, Durability); 3] = [
    ("a", Durability::Synced),
    ("b", Durability::Synced),
    ("c", Durability::Memory),
];
/// Messages a second and at once, of the subscription "all".
const LIMIT: (u64, u64) = (2_000, 10);
/// Handlers reject every so many messages, and forward the others.
const REJECT_EVERY: usize = 16;

#[test]
fn topics_move_beside_all_else_and_every_promise_is_kept() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().unwrap());
    let seeds = match number("PELTON_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("PELTON_SIM_SEEDS").unwrap_or(100),
    };
    let failed = seeds.filter(|&seed| catch_unwind(|| run(seed)).is_err());
    let failed: Vec<u64> = failed.take(20).collect();
    assert!(failed.is_empty(), "PELTON_SIM_SEED: {failed:?}");
}

fn run(seed: u64) {
    let world = Engine::simulated(seed);
    let mut known = TOPICS.map(|_| Vec::new());
    for lap in 1..=LIVES {
        let mut life = Life::begin(&world, known);
        life.has_faults = lap < LIVES && world.below(3) == 0;
        for _ in 0..world.below(STEPS) {
            life.step();
        }
        if lap == LIVES || (!life.has_faults && world.below(3) == 0) {
            life.come_to_rest();
        }
        known = life.end();
    }
}

/// What is known of a message, by its number.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    receipted: Option<Position>,
    delivered: bool,
    acked: bool,
    /// Its ack is promised to last.
    gone: bool,
}

/// A request on its way; true once it has its answer, which is checked.
type Asked = Box<dyn FnMut(&mut [Used]) -> bool>;

struct Life<'w> {
    world: &'w Simulation,
    engine: Engine,
    driver: Driver,
    topics: Vec<Used>,
    asked: Vec<Asked>,
    has_faults: bool,
}

/// A topic and all who use it.
struct Used {
    topic: Topic,
    known: Vec<Known>,
    /// The first number of this life.
    first: usize,
    producer: Option<Producer>,
    /// The next one: it begins when all of the last one is answered.
    successor: Option<Producer>,
    receipts: VecDeque<(usize, Receipt)>,
    all: Option<Consumer>,
    held: Vec<Delivery>,
    /// What "all" may get next, how many it got, and since when it is limited.
    next: usize,
    count: u64,
    limited_ns: u64,
    /// With the count of its seeks, and the number, when it last got a message.
    seeker: (Consumer, Option<(u32, usize)>),
    forwarded: (Consumer, Vec<usize>),
    dead: (Consumer, Vec<usize>),
    _handler: HandlerGuard,
}

fn number_of(payload: &[u8]) -> usize {
    usize::from_le_bytes(payload.try_into().unwrap())
}

impl<'w> Life<'w> {
    fn begin(world: &'w Simulation, known: [Vec<Known>; 3]) -> Life<'w> {
        let (engine, mut driver) = world.open_with_shards(SHARDS as usize).unwrap();
        let topics = TOPICS.into_iter().zip(known);
        let topics = topics.map(|(which, known)| Used::open(&engine, &mut driver, which, known));
        let topics = topics.collect();
        let rate = DispatchRate::messages_per_second(world.below(2) as i64 * 20_000);
        driver
            .run_until(engine.begin_set_dispatch_rate(rate))
            .unwrap();
        Life {
            world,
            engine,
            driver,
            topics,
            asked: Vec::new(),
            has_faults: false,
        }
    }

    fn step(&mut self) {
        let world = self.world;
        let at = world.below(TOPICS.len() as u64) as usize;
        let shard = world.below(SHARDS) as usize;
        let used = &mut self.topics[at];
        let name = TOPICS[at].0;
        match world.below(40) {
            0..6 => used.send(1 + world.below(6)),
            6..11 => used.ack(),
            11..16 => self.move_topic(name, shard),
            16 => self.move_topic(&format!("{name}-handler-DLQ"), shard),
            17 | 18 if used.producer.take().is_some() => {
                let opened = used.topic.producer().queue(64).begin();
                self.ask(opened, move |all, new| all[at].successor = Some(new));
            }
            19 | 20 if used.all.is_some() => {
                used.ack();
                used.all = None;
                let opened = used.topic.subscribe("all").window(8).begin();
                self.ask(opened, move |all, new| all[at].all = Some(new));
            }
            21 if let Some(all) = &mut used.all => {
                let acked = used.known.iter().take(used.next).take_while(|it| it.acked);
                let acked = acked.count();
                let flushed = all.begin_flush_acks();
                self.ask(flushed, move |all, ()| {
                    all[at].known[..acked]
                        .iter_mut()
                        .for_each(|it| it.gone = true);
                });
            }
            22 => {
                let sought = used.seeker.0.begin_seek(InitialPosition::Earliest);
                self.ask(sought, |_, ()| ());
            }
            23 => {
                let opened = self.engine.topic(name).durability(TOPICS[at].1).begin();
                self.ask(opened, move |all, again| all[at].topic = again);
            }
            24 => {
                let durability = TOPICS[at].1;
                self.hear(self.engine.topic("brief").durability(durability).begin());
            }
            25 => self.hear(self.engine.begin_delete_topic("brief")),
            26 => self.hear(self.engine.begin_move_topic("brief", shard as u32, "test")),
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
        self.look();
    }

    fn move_topic(&mut self, name: &str, to: usize) {
        let mut moved = self.engine.begin_move_topic(name, to as u32, "test");
        let has_faults = self.has_faults;
        self.asked.push(Box::new(move |_| {
            match moved.try_take() {
                None => return false,
                Some(Ok(record)) => assert_eq!(record.redelivered_messages, 0),
                Some(Err(MoveError::AlreadyThere { .. } | MoveError::OwnerChanging { .. })) => {}
                Some(Err(error)) => assert!(has_faults, "{error}"),
            }
            true
        }));
    }

    /// A request that succeeds unless something was made to fail.
    fn ask<T: 'static, E: std::fmt::Display + 'static>(
        &mut self,
        mut pending: Pending<Result<T, E>>,
        then: impl Fn(&mut [Used], T) + 'static,
    ) {
        let has_faults = self.has_faults;
        self.asked.push(Box::new(move |all| {
            match pending.try_take() {
                None => return false,
                Some(Ok(answer)) => then(all, answer),
                Some(Err(error)) => assert!(has_faults, "{error}"),
            }
            true
        }));
    }

    /// One for which any answer will do.
    fn hear<T: 'static>(&mut self, mut pending: Pending<T>) {
        self.asked
            .push(Box::new(move |_| pending.try_take().is_some()));
    }

    fn look(&mut self) {
        self.asked.retain_mut(|asked| !asked(&mut self.topics));
        for used in &mut self.topics {
            used.take_receipts(self.has_faults);
            used.receive(self.engine.clock().now_ns());
        }
    }

    /// Every request is answered, and every message comes where it belongs, once and in order.
    fn come_to_rest(&mut self) {
        for _ in 0..3_000 {
            self.topics.iter_mut().for_each(Used::ack);
            if self.asked.is_empty() && self.topics.iter().all(Used::is_at_rest) {
                break;
            }
            self.driver.run_for(Duration::from_millis(2));
            self.look();
        }
        assert_eq!(self.asked.len(), 0, "requests without an answer");
        for used in &mut self.topics {
            assert!(
                used.is_at_rest(),
                "{} never comes to rest",
                used.topic.name()
            );
            let sent = used.first..used.known.len();
            let (dead, forwarded): (Vec<_>, Vec<_>) = sent.partition(|it| it % REJECT_EVERY == 0);
            used.dead.1.sort_unstable();
            assert_eq!(used.dead.1, dead, "dead letters");
            assert_eq!(used.forwarded.1, forwarded, "forwards");
        }
    }

    fn end(mut self) -> [Vec<Known>; 3] {
        let is_orderly = !self.has_faults && self.world.below(2) == 0;
        if is_orderly {
            assert!(self.driver.shutdown(LONG).unwrap().clean, "a clean stop");
        }
        match self.world.below(2) {
            0 => self.world.kill(self.driver),
            _ => self.world.cut_power(self.driver),
        }
        let left = self.topics.into_iter().map(|mut used| {
            used.take_receipts(!is_orderly);
            assert!(used.receipts.is_empty(), "publishes without an answer");
            for known in &mut used.known {
                known.gone |= is_orderly && known.acked && known.delivered;
                known.delivered = false;
            }
            used.known.retain(|_| used.topic.durability().is_stored());
            used.known
        });
        left.collect::<Vec<_>>().try_into().unwrap()
    }
}

impl Used {
    fn open(
        engine: &Engine,
        driver: &mut Driver,
        (name, durability): (&str, Durability),
        known: Vec<Known>,
    ) -> Used {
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
        Used {
            _handler: driver.run_until(handler).unwrap(),
            producer: Some(
                driver
                    .run_until(topic.producer().queue(64).begin())
                    .unwrap(),
            ),
            successor: None,
            topic,
            first: known.len(),
            known,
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
            let number = self.known.len();
            if let Some(producer) = &mut self.producer
                && let Ok(receipt) = producer.try_send(number.to_le_bytes())
            {
                self.known.push(Known::default());
                self.receipts.push_back((number, receipt));
            }
        }
    }

    fn ack(&mut self) {
        for delivery in self.held.drain(..) {
            self.known[number_of(delivery.payload())].acked = true;
            delivery.ack();
        }
    }

    fn take_receipts(&mut self, may_fail: bool) {
        while let Some((number, receipt)) = self.receipts.front()
            && let Some(outcome) = receipt.try_get()
        {
            assert!(may_fail || outcome.is_ok(), "{outcome:?}");
            if let Ok(position) = outcome {
                let last = self.known[..*number]
                    .iter()
                    .rev()
                    .find_map(|it| it.receipted);
                let order = |it: Position| (it.ledger, it.entry);
                assert!(last.map(order) < Some(order(position)), "positions rise");
                self.known[*number].receipted = Some(position);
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
            assert!(number >= self.next, "{number} comes twice or late");
            let mut skipped = self.known[self.next..number].iter();
            assert!(
                skipped.all(|it| it.acked || it.receipted.is_none()),
                "lost before {number}"
            );
            let known = &mut self.known[number];
            assert!(
                !known.gone,
                "{number} comes again though its ack was to last"
            );
            (known.delivered, known.acked) = (true, false);
            self.next = number + 1;
            self.count += 1;
            self.held.push(delivery);
        }
        let allowed = LIMIT.0 * (now_ns - self.limited_ns) / 1_000_000_000 + LIMIT.1;
        assert!(self.count <= allowed, "over the limit");
        let (seeker, last) = &mut self.seeker;
        while let Some(delivery) = seeker.try_recv().unwrap() {
            let this = Some((seeker.resets(), number_of(delivery.payload())));
            assert!(std::mem::replace(last, this) < this, "back without a seek");
            assert!(seeker.permits() >= 0, "more than was asked for");
            delivery.ack();
        }
        for (consumer, numbers) in [&mut self.forwarded, &mut self.dead] {
            while let Some(delivery) = consumer.try_recv().unwrap() {
                numbers.extend(Some(number_of(delivery.payload())).filter(|&it| it >= self.first));
                delivery.ack();
            }
        }
    }

    fn is_at_rest(&self) -> bool {
        self.receipts.is_empty()
            && self
                .known
                .iter()
                .all(|it| it.acked || it.receipted.is_none())
            && self.forwarded.1.len() + self.dead.1.len() >= self.known.len() - self.first
    }
}
