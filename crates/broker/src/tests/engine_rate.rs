//! An engine-wide rate limit, shared between two shards through allotments.

use pelton_flow::{DispatchRate, Unit};
use proptest::prelude::*;

use super::dispatch_rate::{AMPLE, PER_S, SECOND, grant_all, subscribe_all};
use super::world::World;
use crate::{Event, Policy, Request, ShardOp, Why};

/// Also checks the reason reported while a shard waits for its allotment.
#[test]
fn rate_shared_limiter_race_two_shards_hold_one_limit() {
    let mut shards = two_shards(PER_S(1000));
    for world in &mut shards {
        let c = world.attach(0);
        world.publish(5000, 1);
        world.flow(c, AMPLE);
    }
    assert_eq!(shards[1].got.len(), 0, "it has no tokens of its own");
    let why = shards[1].why();
    let (unit, asked) = (Unit::Messages, 1);
    assert!(
        matches!(why[0].1, Why::LeaseWait { unit: u, asked: a, .. } if (u, a) == (unit, asked)),
        "{why:?}"
    );
}

/// Expects one burst in the first second, 1% accuracy over ten seconds, and equal shares.
#[test]
fn rate_shared_limiter_race_twenty_subscriptions_on_two_shards_hold_one_limit() {
    let mut shards = two_shards(PER_S(1000));
    let consumers = shards.each_mut().map(|world| {
        let consumers = subscribe_all(world, 10);
        world.publish(1000, 1);
        grant_all(world, &consumers);
        consumers
    });
    carry_news(&mut shards);
    let got = |shards: &[World; 2]| shards[0].got.len() + shards[1].got.len();
    let burst = got(&shards);
    assert!((1000..=1000 + 40).contains(&burst), "one burst: {burst}");
    run_all(&mut shards, SECOND);
    let first = got(&shards);
    assert!(
        (1980..=2000 + 40).contains(&first),
        "and one second: {first}"
    );
    shards.iter_mut().for_each(|world| world.got.clear());
    run_all(&mut shards, 10 * SECOND);
    let in_ten = got(&shards);
    assert!(in_ten.abs_diff(10_000) <= 100, "{in_ten}");
    for (world, consumers) in shards.iter().zip(consumers) {
        for id in consumers {
            let share = world.got.iter().filter(|got| got.0 == id).count();
            assert!(share.abs_diff(500) <= 25, "{id:?} of {in_ten}: {share}");
        }
    }
}

#[test]
fn stats_show_current_tokens_and_debt() {
    let mut shards = two_shards(PER_S(1000));
    shards[1].policy(Policy {
        dispatch_rate: PER_S(2),
        ..Policy::default()
    });
    let c = shards[1].attach(0);
    shards[1].publish(1, 7);
    shards[1].flow(c, AMPLE);
    carry_news(&mut shards);
    let [engine, topic, _] = shards[1]
        .broker
        .stats()
        .tokens
        .map(|[messages, _]| messages);
    assert_eq!(
        (engine.leased, engine.debt, topic.leased, topic.debt),
        (13, 0, 0, 5)
    );
    shards[1].now.mono_ns += SECOND;
    shards[1].run_until_idle();
    assert_eq!(shards[1].broker.stats().tokens[1][0].debt, 3);
}

/// Creates two shards under one engine-wide limit.
fn two_shards(rate: DispatchRate) -> [World; 2] {
    let mut shards = [World::on_shard(0, 2), World::on_shard(1, 2)];
    shards[0]
        .ask(Request::Shard(ShardOp::SetDispatchRate(rate)))
        .unwrap();
    carry_news(&mut shards);
    for world in &mut shards {
        world.config.capped = true;
    }
    shards
}

/// Forwards messages between the shards until none remain.
pub(super) fn carry_news(shards: &mut [World]) {
    loop {
        let take = |(from, world): (usize, &mut World)| {
            let messages = std::mem::take(&mut world.limit_messages);
            messages
                .into_iter()
                .map(move |(to, message)| (from, to, message))
        };
        let messages: Vec<_> = shards.iter_mut().enumerate().flat_map(take).collect();
        if messages.is_empty() {
            return;
        }
        for (from, to, message) in messages {
            let world = &mut shards[to as usize];
            let from = from as u32;
            world.send(Event::Limit { from, message });
            world.run_until_idle();
        }
    }
}

pub(super) fn run_all(shards: &mut [World], ns: u64) {
    let end_ns = shards.iter().map(|world| world.now.mono_ns).max().unwrap() + ns;
    loop {
        let due = shards
            .iter()
            .filter_map(|world| world.broker.next_deadline());
        let Some(due_ns) = due.min().filter(|&due_ns| due_ns <= end_ns) else {
            for world in &mut *shards {
                world.now.mono_ns = world.now.mono_ns.max(end_ns);
            }
            return;
        };
        for world in &mut *shards {
            world.now.mono_ns = world.now.mono_ns.max(due_ns - 1);
            world.run_until_idle();
        }
        carry_news(shards);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish {
        shard: usize,
        entries: usize,
        messages: u32,
    },
    /// Replaces the consumer of a shard's first subscription.
    Replace {
        shard: usize,
    },
    Limit(i64),
    Pass {
        ms: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let publish = (0usize..2, 1usize..40, 1u32..60);
    prop_oneof![
        publish.prop_map(|(shard, entries, messages)| Step::Publish {
            shard,
            entries,
            messages
        }),
        (0usize..2).prop_map(|shard| Step::Replace { shard }),
        prop_oneof![Just(0), 1i64..50, 50i64..5_000].prop_map(Step::Limit),
        (0u64..3_000).prop_map(|ms| Step::Pass { ms }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// No sequence of limit and consumer changes starves a subscription.
    #[test]
    fn every_allotment_request_is_eventually_granted(steps in prop::collection::vec(step(), 1..25), last in 1i64..100) {
        let mut shards = two_shards(PER_S(100));
        let mut consumers = shards.each_mut().map(|world| {
            let consumers = subscribe_all(world, 2);
            grant_all(world, &consumers);
            consumers
        });
        for step in steps.into_iter().chain([Step::Limit(last)]) {
            match step {
                Step::Publish { shard, entries, messages } => {
                    shards[shard].publish(entries, messages);
                    shards[shard].run_until_idle();
                }
                Step::Replace { shard } => {
                    let world = &mut shards[shard];
                    world.ack_all();
                    world.close(consumers[shard][0]);
                    consumers[shard][0] = world.subscribe("s0", 0, |_| {}).unwrap();
                    world.flow(consumers[shard][0], AMPLE);
                }
                Step::Limit(per_s) => {
                    let rate = PER_S(per_s);
                    shards[0].ask(Request::Shard(ShardOp::SetDispatchRate(rate))).unwrap();
                }
                Step::Pass { ms } => run_all(&mut shards, ms * 1_000_000),
            }
            carry_news(&mut shards);
        }
        // Long enough to drain the largest backlog at one message per second.
        run_all(&mut shards, 200_000 * SECOND);
        for world in &shards {
            for sub in &world.broker.stats().topics[0].subscriptions {
                prop_assert_eq!(sub.unacked_messages, sub.backlog_messages, "{:?}", sub);
            }
        }
    }
}
