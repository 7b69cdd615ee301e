//! Topic migration between brokers is invisible to clients.

use std::collections::BTreeMap;

use pelton_flow::{DispatchRate, Grant};
use pelton_storage::{Log, Options as LogOptions, Position};

use super::dispatch_rate::{PER_S, SECOND, leave};
use super::world::World;
use crate::fake::Rng;
use crate::{
    Backoff, Broker, ConsumerId, ConsumerOp, DeliveryOp, Event, Options, Outcome, Policy,
    ReleaseError, Request, Settlement, SubscriptionKind, TopicOp,
};

impl World {
    /// Migrates the topic to a new broker.
    pub(super) fn carry(&mut self) {
        let carried = self
            .broker
            .release_topic("t")
            .expect("nothing is under way");
        let options = Options {
            shard: 1,
            ..Options::default()
        };
        self.broker = Broker::new(Log::in_memory(LogOptions::default()), options);
        self.topic = self.broker.adopt(*carried, self.now);
    }
}

type Deliveries = Vec<(ConsumerId, u64, u32, u32)>;

/// Runs a few hundred random steps. Returns the deliveries, by entry number, and the notifications.
fn run(
    seed: u64,
    kind: SubscriptionKind,
    carries: bool,
) -> (Deliveries, Vec<(ConsumerId, bool)>, String) {
    let mut rng = Rng(seed);
    let mut world = World::new();
    world.config.capped = true;
    // With several consumers, a throttled pass may advance the round-robin.
    let limited = kind == SubscriptionKind::Exclusive && seed.is_multiple_of(2);
    let policy = Box::new(Policy {
        max_unacked_messages_per_consumer: 12,
        dispatcher_max_round_robin_batch_size: 2,
        redelivery_backoff: Backoff {
            initial_ms: 1,
            ..Backoff::default()
        },
        dispatch_rate: DispatchRate {
            burst_messages: Some(4),
            ..DispatchRate::messages_per_second(if limited { 500_000 } else { 0 })
        },
        ..Policy::default()
    });
    let topic = world.topic;
    world
        .ask(Request::Topic(topic, TopicOp::SetPolicy(policy)))
        .unwrap();
    let mut next_slot = 0;
    let mut consumers = Vec::new();
    for _ in 0..300 {
        match rng.below(8) {
            0 if consumers.len() < 3 => {
                if let Ok(id) = world.try_attach(next_slot, kind) {
                    consumers.push(id);
                    next_slot += 1;
                }
            }
            1 if consumers.len() > 1 && rng.below(4) == 0 => {
                let consumer = consumers.remove(rng.below(consumers.len() as u64) as usize);
                world
                    .ask(Request::Consumer(consumer, ConsumerOp::Close))
                    .unwrap();
            }
            2 | 3 => {
                let (entries, messages) = (rng.below(5) as usize, 1 + rng.below(3) as u32);
                (0..entries).for_each(|_| world.publish_keyed(rng.below(6) as u32, messages));
            }
            4 if !consumers.is_empty() => {
                let consumer = consumers[rng.below(consumers.len() as u64) as usize];
                let messages = 1 + rng.below(9) as u32;
                if world.granters.get_mut(&consumer).unwrap().grant(messages) == Grant::Ring {
                    world.send(Event::Granted { consumer });
                }
            }
            5 | 6 if !world.got.is_empty() => {
                let back = rng.below(world.got.len().min(12) as u64) as usize;
                let (consumer, position, ..) = world.got[world.got.len() - 1 - back];
                match rng.below(4) {
                    0 => world.apply(
                        consumer,
                        position,
                        DeliveryOp::NackLater(crate::Delay(rng.below(2) as u32)),
                    ),
                    _ => world.send_from(consumer, Settlement::Ack(position)),
                }
            }
            _ => {}
        }
        world.now.mono_ns += if rng.one_in(8) {
            1_000_000
        } else {
            rng.below(500)
        };
        world.run_until_idle();
        if rng.below(3) == 0 {
            if carries {
                world.carry();
            }
            world.run_until_idle();
        }
    }
    let mut numbers: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    for run in &world.receipts {
        let Outcome::Stored(first) = run.outcome else {
            panic!("{run:?}")
        };
        for at in 0..u64::from(run.count) {
            let Position { ledger, entry } = first.nth(at);
            numbers.insert((ledger, entry), run.first_sequence + at);
        }
    }
    let number = |at: Position| numbers[&(at.ledger, at.entry)];
    let got = world
        .got
        .iter()
        .map(|&(consumer, at, messages, count)| (consumer, number(at), messages, count));
    let stats = world.broker.stats();
    let subs = stats.topics.iter().flat_map(|topic| &topic.subscriptions);
    let subs = subs.map(|sub| {
        (
            sub.backlog_messages,
            sub.unacked_messages,
            sub.acked_messages,
        )
    });
    let left = format!("{:?}", subs.collect::<Vec<_>>());
    (got.collect(), world.told.clone(), left)
}

#[test]
fn migration_does_not_change_deliveries() {
    for kind in [
        SubscriptionKind::Exclusive,
        SubscriptionKind::Failover,
        SubscriptionKind::Shared,
        SubscriptionKind::KeyShared,
    ] {
        let mut delivered = 0;
        for seed in 0..30 {
            let stays = run(seed, kind, false);
            delivered += stays.0.len();
            assert_eq!(run(seed, kind, true), stays, "{kind:?}, seed {seed}");
        }
        assert!(delivered > 1_000, "{kind:?}: only {delivered}");
    }
}

#[test]
fn migration_waits_for_operations_in_flight() {
    let mut world = World::new();
    assert_eq!(
        world.broker.release_topic("u").unwrap_err(),
        ReleaseError::NotFound
    );
    world.publish(1, 1);
    assert!(matches!(
        world.broker.release_topic("t"),
        Err(ReleaseError::Busy(_))
    ));
    world.run_until_idle();
    world.carry();
    assert_eq!(world.broker.stats().topics.len(), 1);
    let mut stored = World::with(pelton_storage::Durability::Synced);
    stored.publish(1, 1);
    assert!(matches!(
        stored.broker.release_topic("t"),
        Err(ReleaseError::Busy(_))
    ));
}

/// Tokens, debt and counters migrate with the topic.
#[test]
fn rate_limit_survives_migration() {
    let mut world = World::new();
    world.config.capped = true;
    world.policy(Policy {
        subscription_dispatch_rate: PER_S(10),
        ..Policy::default()
    });
    let c = world.attach(0);
    world.publish(100, 1);
    assert_eq!(world.flow(c, 1000), 10);
    assert_eq!(leave(&mut world, 5).len(), 50);
    world.carry();
    assert_eq!(world.run_until_idle(), 0);
    let left = leave(&mut world, 10);
    assert_eq!((left.len(), left.last()), (40, Some(&(4_000, 1))));
    let throttled = world.stats().throttled;
    assert_eq!(throttled.events[2], [90, 0]);
    assert_eq!(throttled.throttled_ns[2][0], 9 * SECOND);
    assert_eq!(throttled.withheld_messages, 4095);
}
