//! A rate limit shared by all partitions of a topic, on one or several shards.

use pelton_flow::{DispatchRate, ScopeKind, Unit};
use pelton_storage::Durability;
use proptest::prelude::*;

use super::dispatch_rate::{AMPLE, PER_S, SECOND};
use super::engine_rate::{carry_news, run_all};
use super::world::World;
use crate::{
    InitialPosition, OpenProducer, Policy, ProducerId, Reply, Request, RequestError, ShardOp,
    SubscriptionOp, TopicOp, Why,
};

const MS: u64 = SECOND / 1_000;

fn whole(per_s: i64) -> DispatchRate {
    DispatchRate {
        whole_topic: true,
        ..PER_S(per_s)
    }
}

/// Topics assigned round-robin to the shards of an engine.
struct Partitions {
    shards: Vec<World>,
    /// Name, shard and producer of each.
    topics: Vec<(String, usize, ProducerId)>,
    next_slot: u32,
}

impl Partitions {
    /// Partitions of "p", each with the subscription "s".
    fn new(shards: u32, partitions: usize) -> Self {
        let worlds = (0..shards).map(|shard| World::on_shard(shard, shards));
        let mut parted = Partitions {
            shards: worlds.collect(),
            topics: Vec::new(),
            next_slot: 0,
        };
        for number in 0..partitions {
            parted.open(&format!("p-partition-{number}"), Durability::Memory);
        }
        parted
    }

    fn open(&mut self, name: &str, durability: Durability) {
        let at = self.topics.len();
        let shard = at % self.shards.len();
        let world = &mut self.shards[shard];
        world.config.capped = true;
        let open = Request::open_topic(name.to_owned(), durability);
        let Ok(Reply::Topic(topic)) = world.ask(open) else {
            panic!("no topic")
        };
        let mut open = OpenProducer::shared(topic, "p");
        open.slot = at as u32 + 1;
        let Ok(Reply::Producer(opened)) = world.ask(open.into()) else {
            panic!("no producer")
        };
        self.topics.push((name.to_owned(), shard, opened.id));
        self.subscribe(at, "s");
    }

    /// Selects a topic and returns its shard.
    fn at(&mut self, at: usize) -> &mut World {
        let (name, shard, producer) = &self.topics[at];
        let world = &mut self.shards[*shard];
        (world.topic, world.producer) = (
            world
                .broker
                .topics()
                .named(name.as_str())
                .unwrap()
                .info()
                .id,
            *producer,
        );
        world
    }

    fn subscribe(&mut self, at: usize, name: &str) {
        let slot = self.next_slot;
        self.next_slot += 1;
        let consumer = self.at(at).subscribe(name, slot, |_| {}).unwrap();
        self.at(at).flow(consumer, AMPLE);
    }

    fn limit_one(&mut self, at: usize, of_topic: DispatchRate, of_each: DispatchRate) {
        self.at(at).policy(Policy {
            dispatch_rate: of_topic,
            subscription_dispatch_rate: of_each,
            ..Policy::default()
        });
    }

    fn limit(&mut self, rate: DispatchRate) {
        for at in 0..self.topics.len() {
            self.limit_one(at, rate, PER_S(0));
        }
    }

    fn publish(&mut self, entries: usize) {
        for at in 0..self.topics.len() {
            self.at(at).publish(entries, 1);
        }
    }

    /// Migrates a topic to the next shard, which may be the same one.
    fn move_on(&mut self, at: usize) {
        let (name, from, _) = self.topics[at].clone();
        self.shards[from].run_until_idle();
        let carried = self.shards[from].broker.release_topic(&name).unwrap();
        self.shards[from].run_until_idle();
        self.topics[at].1 = (from + 1) % self.shards.len();
        let to = &mut self.shards[self.topics[at].1];
        to.broker.adopt(*carried, to.now);
    }

    /// Advances time and returns each consumer's messages since the last call.
    fn run_each(&mut self, ns: u64) -> Vec<u64> {
        for world in &mut self.shards {
            world.run_until_idle();
        }
        carry_news(&mut self.shards);
        run_all(&mut self.shards, ns);
        let mut each = vec![0; self.next_slot as usize];
        for got in self.shards.iter_mut().flat_map(|world| world.got.drain(..)) {
            each[got.0.slot as usize] += u64::from(got.2);
        }
        each
    }

    fn run(&mut self, ns: u64) -> u64 {
        self.run_each(ns).iter().sum()
    }
}

#[track_caller]
fn assert_about(got: u64, expected: u64) {
    assert!(
        got.abs_diff(expected) <= expected / 20,
        "{got}, not {expected}"
    );
}

#[test]
fn partitions_have_one_burst_one_rate_and_equal_shares() {
    for shards in [1, 2] {
        let mut parted = Partitions::new(shards, 3);
        parted.limit(whole(300));
        parted.publish(2_000);
        assert_about(parted.run(0), 300);
        for share in parted.run_each(5 * SECOND) {
            assert_about(share, 500);
        }
    }
}

/// Returns two partitions under one limit of 1,000 messages or 10 kB per second. The first has a
/// backlog of batches of 100 for `seconds`, and the second one of single messages.
fn batches_and_singles(shards: u32, scope: ScopeKind, unit: Unit, seconds: usize) -> Partitions {
    let mut parted = Partitions::new(shards, 2);
    let mut rate = whole(1_000);
    if unit == Unit::Bytes {
        (rate.messages, rate.bytes) = (1_000_000, 10_000);
    }
    for at in 0..2 {
        match scope {
            ScopeKind::Broker => {
                let rate = DispatchRate {
                    whole_topic: false,
                    ..rate
                };
                let set = parted.shards[0].ask(Request::Shard(ShardOp::SetDispatchRate(rate)));
                set.unwrap();
            }
            ScopeKind::Topic => parted.limit_one(at, rate, PER_S(0)),
            ScopeKind::Subscription => parted.limit_one(at, PER_S(0), rate),
        }
    }
    parted.run(0);
    for (at, messages) in [(0, 100), (1, 1)] {
        for _ in 0..500 * seconds / messages {
            parted.at(at).publish_with(|entry| {
                (entry.messages, entry.body) = (messages as u32, &[0; 1_000][..10 * messages]);
            });
        }
    }
    parted
}

#[test]
fn batches_and_single_messages_share_a_limit_equally() {
    for (shards, unit) in [1, 2]
        .into_iter()
        .flat_map(|it| Unit::ALL.map(|unit| (it, unit)))
    {
        for scope in ScopeKind::ALL {
            let mut parted = batches_and_singles(shards, scope, unit, 8);
            let first = parted.run_each(2 * SECOND);
            let next = parted.run_each(4 * SECOND);
            let what = format!("{first:?}, {next:?} on {shards} of {scope:?} {unit:?}");
            let is_near = |shares: &[u64], mean| shares.iter().all(|it| it.abs_diff(mean) <= 120);
            // Of several shards, the one that asks first may take the burst.
            assert!(shards > 1 || is_near(&first, 1_500), "{what}");
            assert!(is_near(&next, 2_000), "{what}");
            let most = 7_000 + u64::from(shards) * 100 + u64::from(shards - 1) * 40;
            assert!(first.iter().chain(&next).sum::<u64>() <= most, "{what}");
        }
    }
}

#[test]
fn a_backlog_takes_the_whole_limit_while_the_other_is_idle_and_half_again_after() {
    for (shards, busy) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
        let mut parted = batches_and_singles(shards, ScopeKind::Broker, Unit::Messages, 2);
        let publish = |parted: &mut Partitions, at: usize, messages: usize| {
            let batch = [100, 1][at];
            parted.at(at).publish(messages / batch, batch as u32);
        };
        publish(&mut parted, busy, 9_000);
        parted.run(2 * SECOND);
        assert_about(parted.run_each(4 * SECOND)[busy], 4_000);
        publish(&mut parted, 1 - busy, 3_000);
        let shares = parted.run_each(4 * SECOND);
        let is_even = shares.iter().all(|it| it.abs_diff(2_000) <= 120);
        assert!(is_even, "{shares:?} on {shards}");
    }
}

#[test]
fn subscriptions_in_batches_and_in_single_messages_share_the_limit_of_their_topic() {
    let mut parted = Partitions::new(1, 1);
    parted.limit(PER_S(1_000));
    parted.at(0).publish(100, 100);
    let late = parted.at(0).subscribe("late", 1, |asked| {
        asked.initial = InitialPosition::Latest;
    });
    parted.next_slot += 1;
    parted.at(0).flow(late.unwrap(), AMPLE);
    parted.at(0).publish(5_000, 1);
    parted.run(SECOND);
    for share in parted.run_each(5 * SECOND) {
        assert_about(share, 2_500);
    }
}

#[test]
fn limit_is_shared_only_when_enabled_and_within_one_topic() {
    let mut parted = Partitions::new(1, 3);
    for name in ["q-partition-0", "p", "p-partition-x"] {
        parted.open(name, Durability::Memory);
    }
    parted.limit(whole(10));
    parted.limit_one(1, PER_S(10), PER_S(0));
    parted.limit_one(2, PER_S(10), PER_S(0));
    parted.publish(100);
    assert_eq!(parted.run_each(SECOND + MS), [20; 6]);
}

#[test]
fn subscriptions_of_one_name_share_a_limit_within_that_of_the_topic() {
    let mut parted = Partitions::new(2, 2);
    for at in 0..2 {
        parted.limit_one(at, PER_S(0), whole(100));
        parted.subscribe(at, "other");
    }
    parted.publish(1_000);
    let each = parted.run_each(2 * SECOND);
    assert_about(each[0] + each[1], 300);
    assert_about(each[2] + each[3], 300);
    (0..2).for_each(|at| parted.limit_one(at, whole(50), whole(100)));
    assert_about(parted.run(3 * SECOND), 200);
}

#[test]
fn byte_limits_are_allotted_and_waits_are_reported() {
    let mut parted = Partitions::new(2, 2);
    parted.limit(DispatchRate {
        bytes: 800,
        ..whole(0)
    });
    parted.publish(1_000);
    parted.at(1).run_until_idle();
    parted.at(1).pass_ns(5 * MS);
    let why = parted.at(1).why().remove(0).1;
    assert!(
        matches!(
            why,
            Why::LeaseWait {
                unit: Unit::Bytes,
                asked: 1,
                waited_us: 4_999..=5_001
            }
        ),
        "{why:?}"
    );
    assert_about(parted.run(2 * SECOND), 300);
}

#[test]
fn where_partitions_differ_the_strictest_rate_holds() {
    for (shards, strict) in [(1, 0), (2, 0), (2, 1)] {
        let mut parted = Partitions::new(shards, 2);
        parted.limit(whole(100));
        parted.publish(1_000);
        parted.limit_one(1 - strict, whole(400), PER_S(0));
        assert_about(parted.run(SECOND), 200);
        parted.limit(whole(400));
        assert_about(parted.run(SECOND), 400);
    }
}

#[test]
fn no_change_and_no_move_forgives_debt() {
    type Change = fn(&mut Partitions);
    let changes: [(DispatchRate, Change, u64); 5] = [
        (whole(100), |it| it.limit(whole(300)), 3),
        (whole(100), |it| it.limit(PER_S(100)), 9),
        (PER_S(100), |it| it.limit(whole(100)), 9),
        (whole(100), |it| (0..2).for_each(|at| it.move_on(at)), 9),
        (
            whole(100),
            |it| {
                it.limit(PER_S(0));
                it.run(3 * SECOND);
                it.limit(whole(100));
            },
            6,
        ),
    ];
    for (case, (rate, change, seconds)) in changes.into_iter().enumerate() {
        for shards in [1, 2] {
            let mut parted = Partitions::new(shards, 2);
            parted.limit(rate);
            parted.at(1).publish(1, 1_000);
            assert_eq!(parted.run(0), 1_000);
            change(&mut parted);
            parted.at(1).publish(1, 1);
            let got = [seconds * SECOND - 100 * MS, 200 * MS].map(|ns| parted.run(ns));
            assert_eq!(got, [0, 1], "case {case} on {shards}");
        }
    }
}

#[test]
fn a_non_persistent_topic_far_below_an_allotted_limit_drops_nothing() {
    for of_engine in [false, true] {
        let mut parted = Partitions::new(2, 1);
        parted.open("p-partition-1", Durability::NonPersistent);
        let rate = whole(100);
        match of_engine {
            true => drop(parted.shards[0].ask(Request::Shard(ShardOp::SetDispatchRate(rate)))),
            false => parted.limit(rate),
        }
        parted.run(SECOND);
        for _ in 0..5 {
            parted.at(1).publish(1, 1);
            assert_eq!(parted.run(SECOND), 1);
        }
        assert_eq!(parted.at(1).broker.next_deadline(), None, "it sleeps");
        parted.at(1).publish(200, 1);
        assert!(parted.run(0) <= 100);
    }
}

#[test]
fn a_rate_of_all_partitions_cannot_follow_the_publishers() {
    let mut parted = Partitions::new(1, 1);
    let world = parted.at(0);
    let rate = DispatchRate {
        relative_to_publish_rate: true,
        ..whole(1)
    };
    let policy = Box::new(Policy {
        dispatch_rate: rate,
        ..Policy::default()
    });
    let (topic, subscription, rate) = (world.topic, "s".to_owned(), Some(rate));
    for request in [
        Request::Topic(topic, TopicOp::SetPolicy(policy)),
        Request::Subscription(topic, subscription, SubscriptionOp::SetRate(rate)),
    ] {
        let refused = world.ask(request);
        assert!(matches!(refused, Err(RequestError::InvalidPolicy { .. })));
    }
}

fn any_rate() -> impl Strategy<Value = DispatchRate> {
    let amount = || prop_oneof![Just(0), 1i64..500];
    (amount(), amount(), prop::bool::weighted(0.7)).prop_map(|(messages, bytes, whole_topic)| {
        DispatchRate {
            bytes,
            whole_topic,
            ..PER_S(messages)
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// 500 messages per second, allotments of 10 and entries of up to 30 messages.
    #[test]
    fn rate_bound_holds_in_every_window_while_partitions_move(
        shards in 1u32..4,
        steps in prop::collection::vec((0usize..4, 1u32..=30, 0usize..4, 0u64..300), 1..30),
    ) {
        let mut parted = Partitions::new(shards, 4);
        parted.limit(whole(500));
        let most = 500 + if shards == 1 { 30 } else { u64::from(shards) * (10 + 30) };
        // Largest excess over the rate among the windows that end now.
        let mut beyond = 0;
        for (at, messages, moves, tokens) in steps {
            parted.at(at).publish(20, messages);
            parted.move_on(moves);
            beyond = (beyond + parted.run(tokens * 2 * MS)).saturating_sub(tokens);
            prop_assert!(beyond <= most, "{beyond}");
        }
    }

    #[test]
    fn backlog_drains_after_any_changes_and_migrations(
        shards in 1u32..4,
        steps in prop::collection::vec((0..4, 0usize..3, any_rate(), any_rate(), 1u32..60), 1..40),
    ) {
        let mut parted = Partitions::new(shards, 3);
        (0..3).for_each(|at| parted.subscribe(at, "other"));
        let mut owed = 0;
        for (step, at, of_topic, of_each, amount) in steps {
            match step {
                0 => parted.limit_one(at, of_topic, of_each),
                1 => parted.move_on(at),
                2 => owed -= parted.run(u64::from(amount * amount) * MS),
                _ => {
                    parted.at(at).publish(10, amount);
                    owed += 2 * 10 * u64::from(amount);
                }
            }
        }
        prop_assert_eq!(parted.run(100_000 * SECOND), owed);
        for at in 0..3 {
            let world = parted.at(at);
            world.broker.force_delete(world.topic);
        }
        parted.run(1_000 * SECOND);
        for world in &parted.shards {
            prop_assert_eq!((world.broker.rate_limits().partitioned_limits(), world.broker.next_deadline()), (0, None));
        }
    }
}
