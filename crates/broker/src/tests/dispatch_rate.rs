//! Dispatch rate limits, checked against exact delivery times.

use pelton_flow::{DispatchRate, ScopeKind, Unit};
use pelton_storage::Durability;

use super::world::World;
use crate::{
    ConsumerId, Event, Policy, Reply, Request, ShardOp, SubscriptionKind, SubscriptionOp, Why,
};

pub(super) const SECOND: u64 = 1_000_000_000;
pub(super) const AMPLE: u32 = 1 << 30;

pub(super) const PER_S: fn(i64) -> DispatchRate = DispatchRate::messages_per_second;

fn topic_limit(dispatch_rate: DispatchRate) -> Policy {
    Policy {
        dispatch_rate,
        ..Policy::default()
    }
}

fn limit_of_each(subscription_dispatch_rate: DispatchRate) -> Policy {
    Policy {
        subscription_dispatch_rate,
        ..Policy::default()
    }
}

/// Creates a rate-limited world, in which backlog and permits may coexist.
fn limited(policy: Policy) -> World {
    let mut world = World::new();
    world.config.capped = true;
    world.policy(policy);
    world
}

/// Creates `subscriptions` subscriptions with one consumer each.
pub(super) fn subscribe_all(world: &mut World, subscriptions: u32) -> Vec<ConsumerId> {
    let attach = |slot| {
        let name = format!("s{slot}");
        world.subscribe(&name, slot, |_| {}).unwrap()
    };
    (0..subscriptions).map(attach).collect()
}

/// Grants permits to all consumers in one turn.
pub(super) fn grant_all(world: &mut World, consumers: &[ConsumerId]) -> usize {
    for consumer in consumers {
        let _ = world.granters.get_mut(consumer).unwrap().grant(AMPLE);
        let consumer = *consumer;
        world.send(Event::Granted { consumer });
    }
    world.run_until_idle()
}

/// Returns the deliveries as (milliseconds from now, entry count).
pub(super) fn leave(world: &mut World, seconds: u64) -> Vec<(u64, usize)> {
    let start_ns = world.now.mono_ns;
    let end_ns = start_ns + seconds * SECOND;
    let mut left = Vec::new();
    while let Some(due_ns) = world.broker.next_deadline().filter(|&at| at <= end_ns) {
        world.now.mono_ns = world.now.mono_ns.max(due_ns - 1); // a turn adds one
        let before = world.now.mono_ns;
        match world.run_until_idle() {
            0 => {}
            count => left.push(((before + 1 - start_ns + 500_000) / 1_000_000, count)),
        }
    }
    world.now.mono_ns = end_ns;
    left
}

/// Batches of 1,000 messages at 100 messages per second.
#[test]
fn rate_debt_big_batch_entries_leave_at_the_instant_of_their_token() {
    for kind in [SubscriptionKind::Shared, SubscriptionKind::Exclusive] {
        for policy in [topic_limit(PER_S(100)), limit_of_each(PER_S(100))] {
            let mut world = limited(policy);
            let c = world.try_attach(0, kind).unwrap();
            world.publish(20, 1000);
            assert_eq!(world.flow(c, AMPLE), 1);
            let times = [9_010, 19_010, 29_010, 39_010, 49_010, 59_010].map(|ms| (ms, 1));
            assert_eq!(leave(&mut world, 60), times);
        }
    }
}

/// Throttled entries consume no tokens.
#[test]
fn a_throttled_backlog_is_counted_by_event_amount_and_time() {
    let mut world = limited(limit_of_each(PER_S(10)));
    let c = world.attach(0);
    world.publish(100, 1);
    assert_eq!(world.flow(c, 1000), 10);
    let left = leave(&mut world, 20);
    assert_eq!((left.len(), left.last()), (90, Some(&(9_000, 1))));
    let throttled = world.stats().throttled;
    assert_eq!(throttled.events, [[0, 0], [0, 0], [90, 0]]);
    assert_eq!(throttled.throttled_ns[2], [9 * SECOND, 0]);
    assert_eq!(
        (throttled.withheld_messages, throttled.withheld_bytes),
        (4095, 8 * 4095)
    );
    assert_eq!(world.permits("c0"), 900);
    let json = serde_json::to_value(world.stats()).unwrap();
    assert_eq!(json["dispatchThrottledMsgEventsBySubscriptionLimit"], 90);
    assert_eq!(json["dispatchThrottledMsgSecondsBySubscriptionLimit"], 9.0);
    assert_eq!(json["dispatchThrottledMsgs"], 4095);
}

/// The dropped entry consumes no tokens.
#[test]
fn throttled_entry_is_dropped_at_its_deadline() {
    let mut world = limited(topic_limit(PER_S(100)));
    let c = world.attach(0);
    world.publish(1, 1000);
    assert_eq!(world.flow(c, AMPLE), 1);
    let permits = world.permits("c0");
    world.publish_with(|entry| (entry.messages, entry.deadline_ms) = (500, 5_000));
    world.publish(1, 1);
    assert_eq!(world.pass_ns(6 * SECOND), 0);
    let stats = world.stats();
    assert_eq!(stats.deadline_dropped_messages, 500);
    assert_eq!(
        (stats.backlog_messages, stats.unacked_messages),
        (1001, 1000)
    );
    assert_eq!(world.permits("c0"), permits);
    assert_eq!(world.pass_ns(3 * SECOND), 0);
    assert_eq!(
        world.pass_ns(SECOND / 50),
        1,
        "the next one has the token of 9.01 s"
    );
}

/// The initial burst is 100 messages rather than 800, followed by equal shares.
#[test]
fn rate_shared_limiter_race_subscriptions_of_a_topic_take_turns() {
    let mut world = limited(topic_limit(PER_S(100)));
    let consumers = subscribe_all(&mut world, 8);
    world.publish(500, 1);
    assert_eq!(grant_all(&mut world, &consumers), 100);
    let left = leave(&mut world, 10);
    assert_eq!(left.iter().map(|left| left.1).sum::<usize>(), 1000);
    assert!(left.windows(2).all(|pair| pair[1].0 - pair[0].0 <= 10));
    let share = |id| world.got.iter().filter(|got| got.0 == id).count();
    let mut shares: Vec<usize> = consumers.into_iter().map(share).collect();
    shares.sort_unstable();
    assert_eq!(shares, [137, 137, 137, 137, 138, 138, 138, 138]);
}

#[test]
fn rate_refill_overflow_a_changed_limit_forgives_no_debt_and_grants_no_burst() {
    let mut world = limited(topic_limit(PER_S(100)));
    let c = world.attach(0);
    world.publish(3, 1000);
    assert_eq!(world.flow(c, AMPLE), 1);
    world.policy(topic_limit(PER_S(1000)));
    assert_eq!(leave(&mut world, 1), [(901, 1)]);
    world.policy(topic_limit(PER_S(0)));
    assert_eq!(world.got.len(), 3, "nothing limits, and nobody waits");
    world.publish(3, 1);
    assert_eq!(world.run_until_idle(), 3);
    world.policy(topic_limit(PER_S(1)));
    world.publish(1, 1);
    assert_eq!(
        world.run_until_idle(),
        0,
        "switched on again, the debt is there"
    );
}

#[test]
fn rate_cap_before_debit_a_full_second_each_second_is_never_refused() {
    let mut world = limited(topic_limit(PER_S(100)));
    let c = world.attach(0);
    world.flow(c, AMPLE);
    for second in 1..=5 {
        world.now.mono_ns = second * SECOND;
        world.publish(100, 1);
        assert_eq!(world.run_until_idle(), 100, "after {second} s");
    }
    world.publish(1, 1);
    assert_eq!(world.run_until_idle(), 0);
    assert_eq!(leave(&mut world, 1), [(10, 1)]);
}

/// The moving average is only reported. Planning uses the exact counts in the index.
#[test]
fn ema_estimate_does_not_affect_limits_or_read_plans() {
    let mut world = limited(topic_limit(PER_S(2000)));
    let c = world.attach(0);
    world.publish(1, 1000);
    assert_eq!(world.flow(c, 1000), 1);
    world.publish(600, 1);
    // These share the topic's first small buffer.
    assert_eq!(world.flow(c, 3), 3);
    let average = world.stats().consumers[0].avg_messages_per_entry;
    assert!(
        (average - 900.1).abs() < 1e-9,
        "one sample a hand-over: {average}"
    );
    assert_eq!(world.flow(c, 50), 50);
}

#[test]
fn permits_nacks_and_a_higher_limit_do_not_wait_for_the_throttle_timer() {
    let mut world = limited(topic_limit(PER_S(10)));
    let c = world.attach(0);
    world.publish(40, 1);
    assert_eq!(world.flow(c, 10), 10);
    assert_eq!(
        leave(&mut world, 1),
        [],
        "no permits, and no timer for that"
    );
    assert_eq!(world.flow(c, 100), 10, "a second's tokens at once");
    let first = world.got[0].1;
    world.nack(c, first);
    assert_eq!(world.run_until_idle(), 0);
    assert_eq!(leave(&mut world, 1).len(), 10);
    assert_eq!(world.got[20].1, first, "it goes first when a token comes");
    world.policy(topic_limit(PER_S(0)));
    assert_eq!(world.got.len(), 41);
}

#[test]
fn drained_key_uses_the_available_tokens() {
    let mut world = limited(topic_limit(PER_S(10)));
    world.config.kind = SubscriptionKind::KeyShared;
    let c = world.attach(0);
    world.flow(c, AMPLE);
    (0..12).for_each(|_| world.publish_keyed(7, 1));
    assert_eq!(world.run_until_idle(), 10);
    assert_eq!(world.stats().throttled.withheld_messages, 2);
    let held = world.got[0].1;
    world.nack(c, held);
    assert_eq!(world.run_until_idle(), 0);
    assert_eq!(leave(&mut world, 1), [(100, 1), (200, 1), (300, 1)]);
    assert_eq!(world.got[10].1, held);
}

#[test]
fn lowest_of_three_rate_limit_scopes_applies() {
    let mut world = limited(Policy {
        dispatch_rate: PER_S(500),
        subscription_dispatch_rate: PER_S(100),
        ..Policy::default()
    });
    let rate = PER_S(1000);
    world
        .ask(Request::Shard(ShardOp::SetDispatchRate(rate)))
        .unwrap();
    let consumers = subscribe_all(&mut world, 3);
    world.publish(1200, 1);
    assert_eq!(grant_all(&mut world, &consumers), 300);
    leave(&mut world, 10);
    let share = |id| world.got.iter().filter(|got| got.0 == id).count();
    let shares: Vec<usize> = consumers.into_iter().map(share).collect();
    assert_eq!(shares, [1100; 3]);
    let rate = PER_S(30);
    world
        .ask(Request::Shard(ShardOp::SetDispatchRate(rate)))
        .unwrap();
    world.got.clear();
    leave(&mut world, 5);
    let got = world.got.len();
    assert!(
        (179..=180).contains(&got),
        "30 at once and 30 a second: {got}"
    );
    assert!(world.stats().throttled.events[0][0] > 0);
}

#[test]
fn subscription_rate_override_applies_until_removed() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut world = World::with(durability);
        world.config.capped = true;
        world.policy(limit_of_each(PER_S(10)));
        let mut consumers = subscribe_all(&mut world, 2);
        let set = |world: &mut World, rate| {
            let done = world.ask(Request::Subscription(
                world.topic,
                "s1".to_owned(),
                SubscriptionOp::SetRate(rate),
            ));
            assert!(matches!(done, Ok(Reply::Done)), "{done:?}");
        };
        set(&mut world, Some(PER_S(5)));
        if durability.is_stored() {
            for &consumer in &consumers {
                world.close(consumer);
            }
            world = World::reopen(world.disk, durability);
            world.config.capped = true;
            consumers = subscribe_all(&mut world, 2);
        }
        world.publish(100, 1);
        world.run_until_idle();
        let share = |world: &World, id| world.got.iter().filter(|got| got.0 == id).count();
        grant_all(&mut world, &consumers);
        assert_eq!(
            consumers
                .iter()
                .map(|&id| share(&world, id))
                .collect::<Vec<_>>(),
            [10, 5]
        );
        set(&mut world, None);
        leave(&mut world, 1);
        assert_eq!(
            share(&world, consumers[1]),
            15,
            "the topic's rate, and no burst"
        );
    }
}

#[test]
fn a_relative_rate_rises_with_the_publish_rate() {
    let mut world = limited(topic_limit(DispatchRate {
        relative_to_publish_rate: true,
        ..PER_S(10)
    }));
    let c = world.attach(0);
    assert_eq!(world.flow(c, AMPLE), 0);
    for _ in 0..5 {
        world.publish(100, 1);
        world.run_until_idle();
        leave(&mut world, 1);
    }
    let behind = world.stats().backlog_messages - world.stats().unacked_messages;
    assert!(behind <= 100, "{behind} of 500 wait");
}

/// The backlog threshold is 1,000 entries.
#[test]
fn policy_can_exempt_caught_up_subscriptions() {
    let mut world = limited(Policy {
        dispatch_throttling_on_non_backlog_consumer_enabled: false,
        ..topic_limit(PER_S(10))
    });
    let c = world.attach(0);
    world.flow(c, AMPLE);
    world.publish(1000, 1);
    assert_eq!(world.run_until_idle(), 1000);
    world.publish(100, 1);
    assert_eq!(world.run_until_idle(), 10, "1,100 are not acked");
    let (consumer, first) = (c, world.got[0].1);
    world.ack(consumer, first);
    assert_eq!(world.run_until_idle(), 0, "1,099 are not acked");
    world.ack_all();
    assert_eq!(world.got.len(), 1100, "acks do not wait for the next token");
}

#[test]
fn policy_can_count_an_entry_as_one_message() {
    let mut world = limited(Policy {
        dispatch_throttling_on_batch_message_enabled: true,
        ..topic_limit(PER_S(10))
    });
    let c = world.attach(0);
    world.publish(20, 1000);
    assert_eq!(world.flow(c, AMPLE), 10);
    assert_eq!(leave(&mut world, 1).len(), 10);
}

#[test]
fn non_persistent_topic_drops_throttled_entries() {
    let mut world = World::with(Durability::NonPersistent);
    world.config.capped = true;
    world.policy(topic_limit(PER_S(10)));
    let c = world.attach(0);
    world.flow(c, AMPLE);
    world.publish(30, 1);
    assert_eq!(world.run_until_idle(), 10);
    let stats = world.stats();
    assert_eq!(stats.dropped_messages, 20);
    assert_eq!(stats.throttled.events[1], [1, 0]);
    assert_eq!(stats.throttled.withheld_messages, 20);
    leave(&mut world, 1);
    world.publish(10, 1);
    assert_eq!(world.run_until_idle(), 10);
    assert!(world.stats().throttled.throttled_ns[1][0].abs_diff(SECOND / 10) < 1_000);
}

/// Counters reset only on restart or when the subscription is recreated.
#[test]
fn counters_outlive_consumers_kinds_and_limits() {
    let mut world = limited(limit_of_each(PER_S(10)));
    let c = world.attach(0);
    world.publish(30, 1);
    world.flow(c, AMPLE);
    world.close(c);
    world.policy(Policy::default());
    let c = world.try_attach(0, SubscriptionKind::Failover).unwrap();
    world.flow(c, AMPLE);
    assert_eq!(world.stats().throttled.events[2][0], 1);
    assert_eq!(world.stats().throttled.withheld_messages, 20);
    world.close(c);
    let (topic, subscription) = (world.topic, "s".to_owned());
    let gone = Request::Subscription(topic, subscription, SubscriptionOp::Delete);
    world.ask(gone).unwrap();
    world.attach(0);
    assert_eq!(world.stats().throttled, Default::default());
}

#[test]
fn explain_names_the_limit_and_the_time_of_the_next_token() {
    let mut world = limited(topic_limit(PER_S(100)));
    let c = world.attach(0);
    world.publish(2, 1000);
    world.flow(c, AMPLE);
    let before_ns = world.now.mono_ns;
    let why = world.why();
    let [
        (
            _,
            Why::RateLimited {
                scope,
                unit,
                level,
                rate,
                next_token_in_us,
            },
        ),
    ] = &why[..]
    else {
        panic!("{why:?}")
    };
    assert_eq!((*scope, *unit), (ScopeKind::Topic, Unit::Messages));
    assert_eq!((*level, *rate), (-900, 100.0));
    assert_eq!(*next_token_in_us, 9_010_000);
    assert!(
        world
            .broker
            .next_deadline()
            .unwrap()
            .abs_diff(before_ns + 9_010_000_000)
            < 10
    );
    assert_eq!(leave(&mut world, 10), [(9_010, 1)]);
    assert!(matches!(world.why()[..], [(_, Why::CaughtUp { .. })]));
}

/// A subscription keeps its turn while its read is in flight.
#[test]
fn subscriptions_that_read_from_disk_share_a_limit_as_equals() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    let consumers = subscribe_all(&mut world, 8);
    world.publish(5000, 1);
    world.run_until_idle();
    for consumer in consumers {
        world.close(consumer);
    }
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.config.capped = true;
    world.policy(topic_limit(PER_S(100)));
    let consumers = subscribe_all(&mut world, 8);
    assert_eq!(grant_all(&mut world, &consumers), 100);
    leave(&mut world, 10);
    assert_eq!(world.got.len(), 1100);
    let share = |id| world.got.iter().filter(|got| got.0 == id).count();
    let shares: Vec<usize> = consumers.into_iter().map(share).collect();
    assert!(
        shares.iter().all(|share| (137..=138).contains(share)),
        "{shares:?}"
    );
}
