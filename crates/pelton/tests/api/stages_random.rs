//! A pipeline in simulated three-shard engines, with full and moving destinations, nacks,
//! postponements, reopened stages, disk faults, shutdowns and crashes.
//!
//! ```text
//! orders --"split"--> parts --"copy"--> copies --"last"--> done
//!            '------> audit
//! ```
//!
//! "copy" is a `Stage`, and the others are handlers. `PELTON_SIM_SEEDS=N` runs N seeds, and
//! `PELTON_SIM_SEED=N` replays one.

use std::time::Duration;

use pelton::{
    BacklogPolicy, Consumer, Driver, Engine, Fault, Forwarder, HandlerGuard, InitialPosition,
    Message, Pending, Policy, Producer, Simulation, Stage, Topic, Verdict, Why,
};

use crate::common::{LONG, check_seeds};
use crate::forwarding::number_of;

const SHARDS: u64 = 3;
const RESTARTS: u32 = 5;
const STEPS: u64 = 200;
/// Each topic with its subscription.
const TOPICS: [(&str, &str); 5] = [
    ("orders", "split"),
    ("parts", "copy"),
    ("copies", "last"),
    ("done", "check"),
    ("audit", "check"),
];

#[test]
fn every_output_is_stored_once_and_in_order() {
    check_seeds(run);
}

/// Returns what an order is split into. A few have more parts than a forwarder has room for.
fn parts_of(order: u64) -> impl Iterator<Item = u64> {
    let count = if order % 97 == 50 { 300 } else { order % 4 };
    (0..count).map(move |part| order << 16 | part)
}

fn run(seed: u64) {
    let world = Engine::simulated(seed);
    for _ in 0..RESTARTS {
        let mut run = Run::begin(&world);
        let has_faults = world.below(4) == 0;
        for _ in 0..world.below(STEPS) {
            run.step(has_faults);
        }
        match world.below(3) {
            0 => world.kill(run.driver),
            1 => world.cut_power(run.driver),
            _ => drop(run.driver.shutdown(LONG)),
        }
    }
    // A fault that no earlier engine has met poisons a later one.
    loop {
        let mut run = Run::begin(&world);
        if run.drain() {
            return run.check();
        }
        world.kill(run.driver);
    }
}

struct Run<'w> {
    world: &'w Simulation,
    engine: Engine,
    driver: Driver,
    topics: [Topic; 5],
    producer: Option<Producer>,
    next_order: u64,
    copy: Option<(Stage, Forwarder)>,
    handlers: [Option<HandlerGuard>; 2],
}

impl<'w> Run<'w> {
    fn begin(world: &'w Simulation) -> Run<'w> {
        let (engine, mut driver) = world.open_with_shards(SHARDS as usize).unwrap();
        let topics = TOPICS.map(|(name, subscription)| {
            let topic = driver.run_until(engine.topic(name).begin()).unwrap();
            let created = topic.begin_create_subscription(subscription, InitialPosition::Earliest);
            driver.run_until(created).unwrap();
            topic
        });
        let policy = Policy {
            deduplication_enabled: true,
            ..Policy::default()
        };
        (driver.run_until(topics[0].begin_set_policy(&policy))).unwrap();
        let producer = driver.run_until(topics[0].producer().name("shop").begin());
        let producer = producer.unwrap();
        let mut run = Run {
            world,
            engine,
            driver,
            topics,
            next_order: producer.last_sequence().map_or(0, |last| last + 1),
            producer: Some(producer),
            copy: None,
            handlers: [None, None],
        };
        (0..3).for_each(|stage| run.reopen(stage));
        run
    }

    /// Returns `None` if a log has failed.
    fn wait<T, E>(&mut self, pending: Pending<Result<T, E>>) -> Option<T> {
        self.driver.run_until(pending).ok()
    }

    fn forwarder(&mut self, topic: usize) -> Option<Forwarder> {
        self.wait(self.topics[topic].begin_forwarder())
    }

    fn reopen(&mut self, stage: usize) {
        match stage {
            1 => self.copy = None,
            _ => self.handlers[stage / 2] = None,
        }
        let window = [1, 8, 1_000][self.world.below(3) as usize];
        let subscribe = self.topics[stage].subscribe(TOPICS[stage].1).window(window);
        let builder = subscribe.exactly_once();
        let (Some(mut to), Some(mut audit)) = (self.forwarder(stage + 1), self.forwarder(4)) else {
            return;
        };
        if stage == 1 {
            self.copy = self.wait(builder.begin()).map(|stage| (stage, to));
            return;
        }
        let mut calls = self.world.below(100);
        self.handlers[stage / 2] = self.wait(builder.begin_handler(move |entry| {
            if stage == 0 {
                for message in entry.messages() {
                    entry.forward(&mut audit, message).unwrap();
                    for part in parts_of(number_of(message.payload)) {
                        (entry.forward(&mut to, Message::new(&part.to_le_bytes()))).unwrap();
                    }
                }
            } else {
                entry.forward_entry(&mut to).unwrap();
            }
            calls += 1;
            match calls % 41 {
                0 => Verdict::Nack,
                20 => entry.postpone(Duration::from_micros(300)),
                _ => Verdict::Ack,
            }
        }));
    }

    fn step(&mut self, has_faults: bool) {
        let world = self.world;
        let (topic, shard) = (world.below(5) as usize, world.below(SHARDS));
        match world.below(40) {
            0..8 => self.send(1 + world.below(3)),
            8..16 => self.copy(world.below(100)),
            16..20 => drop((self.engine).begin_move_topic(TOPICS[topic].0, shard as u32, "test")),
            20..23 if topic > 0 => {
                let mut policy = Policy::default();
                policy.backlog_quota.limit_size = [-1, -1, 100][world.below(3) as usize];
                policy.backlog_quota.policy = BacklogPolicy::ProducerException;
                drop(self.topics[topic].begin_set_policy(&policy));
            }
            23 => self.reopen(world.below(3) as usize),
            24 if has_faults && world.below(4) == 0 => {
                let fault = [Fault::Write, Fault::Sync][world.below(2) as usize];
                world.fault_of(shard as usize, fault);
            }
            25 => world.stall(shard as usize, Duration::from_micros(world.below(3_000))),
            26..34 => (self.driver).run_for(Duration::from_micros(world.below(3_000))),
            _ => drop(self.driver.run_once()),
        }
    }

    fn send(&mut self, count: u64) {
        let orders = Vec::from_iter((self.next_order..).take(count as usize));
        let payloads = Vec::from_iter(orders.iter().map(|it| it.to_le_bytes()));
        let batch = (payloads.iter().zip(&orders)).map(|(it, &id)| Message::new(it).sequence(id));
        (self.producer).take_if(|producer| producer.send_batch(batch).is_err());
        self.next_order += count;
    }

    fn copy(&mut self, most: u64) {
        let Some((stage, to)) = &mut self.copy else {
            return;
        };
        for _ in 0..most {
            let Ok(Some(entry)) = stage.try_recv() else {
                break;
            };
            entry.forward_entry(to).unwrap();
            if self.world.below(20) > 0 {
                entry.ack();
            }
        }
    }

    /// Runs the stages until they have no backlog. Returns `false` if a log fails.
    fn drain(&mut self) -> bool {
        for topic in 1..TOPICS.len() {
            self.wait(self.topics[topic].begin_set_policy(&Policy::default()));
        }
        for _ in 0..10_000 {
            self.copy(u64::MAX);
            self.driver.run_for(Duration::from_millis(20));
            let explained = self.wait(self.engine.begin_explain()).unwrap();
            let mut reasons = explained.iter().flat_map(|it| &it.reasons);
            if reasons.any(|it| matches!(it.why, Why::LogPoisoned { .. })) {
                return false;
            }
            let stats = self.wait(self.engine.begin_stats()).unwrap();
            let backlog = |&(topic, name)| stats.subscription(topic, name).unwrap().backlog_entries;
            if TOPICS[..3].iter().all(|it| backlog(it) == 0) {
                return true;
            }
        }
        panic!("{:#?}", self.wait(self.engine.begin_explain()));
    }

    fn check(mut self) {
        let orders = 0..self.next_order;
        assert_eq!(self.stored(4), Vec::from_iter(orders.clone()));
        assert_eq!(self.stored(3), Vec::from_iter(orders.flat_map(parts_of)));
    }

    fn stored(&mut self, topic: usize) -> Vec<u64> {
        let opened = self.topics[topic].subscribe("check").begin();
        let mut consumer: Consumer = self.wait(opened).unwrap();
        let count = self.wait(self.topics[topic].begin_subscriptions()).unwrap()[0].backlog_entries;
        let mut next = |_| {
            let delivery = self.driver.run_until(consumer.recv_async()).unwrap();
            let number = number_of(delivery.payload());
            delivery.ack();
            number
        };
        (0..count).map(&mut next).collect()
    }
}
