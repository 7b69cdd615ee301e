//! Delayed delivery, deadlines and TTL, at millisecond precision.

use pelton_storage::Durability;

use super::world::World;
use crate::{
    ConsumerId, Outcome, Policy, Publish, Refusal, Request, SeekKind, SeekTo, SubscriptionKind,
    SubscriptionOp,
};

const SECOND_NS: u64 = 1_000_000_000;

/// Creates a world in which limits, delays and deadlines may block a consumer that has permits.
fn world(kind: SubscriptionKind, durability: Durability) -> World {
    let mut world = World::with(durability);
    world.config.kind = kind;
    world.config.capped = true;
    world
}

fn shared() -> World {
    world(SubscriptionKind::Shared, Durability::Memory)
}

fn at(deliver_at_ms: u64) -> impl FnOnce(&mut Publish<'_>) {
    move |entry| entry.deliver_at_ms = deliver_at_ms
}

fn until(deadline_ms: u64) -> impl FnOnce(&mut Publish<'_>) {
    move |entry| entry.deadline_ms = deadline_ms
}

fn entries(world: &mut World) -> Vec<u64> {
    let got = world.take_entries();
    got.into_iter().map(|(_, entry)| entry).collect()
}

fn ttl(seconds: u64) -> Policy {
    Policy {
        message_ttl_seconds: seconds,
        ..Policy::default()
    }
}

#[test]
fn delayed_entry_is_delivered_exactly_when_due() {
    for kind in [SubscriptionKind::Shared, SubscriptionKind::KeyShared] {
        let mut world = world(kind, Durability::Memory);
        let c = world.attach(0);
        world.flow(c, 10);
        world.publish_with(at(1_234));
        world.run_until_idle();
        assert_eq!(world.pass_until_ms(1_233), 0);
        assert_eq!(
            (world.stats().delayed_entries, world.permits("c0")),
            (1, 10)
        );
        assert_eq!(world.pass_until_ms(1_234), 1);
        assert_eq!((world.stats().delayed_entries, world.permits("c0")), (0, 9));
    }
}

#[test]
fn entries_due_together_are_delivered_in_position_order() {
    let mut world = shared();
    let c = world.attach(0);
    for n in 0..5_000 {
        world.publish_with(at(1_234 - n % 3)); // the later ones are due earlier
    }
    world.run_until_idle();
    assert_eq!(world.stats().delayed_entries, 5_000);
    world.pass_until_ms(2_000);
    world.flow(c, 10_000);
    assert_eq!(entries(&mut world), (0..5_000).collect::<Vec<_>>());
}

#[test]
fn delayed_entry_blocks_neither_other_entries_nor_its_key() {
    let mut world = world(SubscriptionKind::KeyShared, Durability::Memory);
    let c = world.attach(0);
    world.flow(c, 10);
    for deliver_at_ms in [5_000, 0, 3_000, 0] {
        world.publish_with(|entry| {
            entry.key_hash = 7;
            entry.deliver_at_ms = deliver_at_ms;
        });
    }
    world.run_until_idle();
    assert_eq!(entries(&mut world), [1, 3]);
    world.pass_until_ms(4_999);
    assert_eq!(entries(&mut world), [2]);
    world.pass_until_ms(5_000);
    assert_eq!(entries(&mut world), [0]);
}

#[test]
fn a_step_of_the_wall_clock_is_noticed_within_a_second() {
    let mut world = shared();
    let c = world.attach(0);
    world.flow(c, 10);
    world.publish_with(at(10_000));
    world.publish_with(at(20_000));
    world.run_until_idle();
    world.now.wall_ms = 15_000;
    assert_eq!(world.run_until_idle(), 1, "in the first turn");
    world.now.wall_ms = 5_000;
    assert_eq!(
        world.pass_ns(14 * SECOND_NS),
        0,
        "and a step back waits again"
    );
    assert_eq!(world.pass_ns(SECOND_NS), 1);
    // An idle shard also rechecks the wall clock within a second.
    world.publish_with(at(1_000_000));
    world.run_until_idle();
    let next_ns = world.broker.next_deadline().unwrap();
    assert!(next_ns <= world.now.mono_ns + SECOND_NS);
}

#[test]
fn exclusive_and_failover_deliver_at_once_and_in_order() {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Failover] {
        let mut world = world(kind, Durability::Memory);
        let c = world.attach(0);
        for deliver_at_ms in [9_000, 0, 8_000] {
            world.publish_with(at(deliver_at_ms));
        }
        world.flow(c, 10);
        assert_eq!(entries(&mut world), [0, 1, 2]);
    }
}

#[test]
fn disabling_delayed_delivery_releases_waiting_entries() {
    let mut world = shared();
    let c = world.attach(0);
    world.flow(c, 10);
    world.publish_with(at(9_000));
    world.run_until_idle();
    let policy = Policy {
        delayed_delivery_enabled: false,
        ..Policy::default()
    };
    assert_eq!(world.policy(policy), 1);
    world.policy(Policy::default());
    world.publish_with(at(9_000));
    world.run_until_idle();
    world.close(c);
    let c = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    world.got.clear();
    world.flow(c, 10);
    assert_eq!(entries(&mut world), [0, 1]);
}

#[test]
fn full_delay_index_does_not_stop_reading() {
    let mut world = shared();
    let c = world.attach(0);
    world.policy(Policy {
        delayed_delivery_max_entries_per_subscription: 2,
        ..Policy::default()
    });
    world.flow(c, 10);
    for deliver_at_ms in [2_000, 3_000, 4_000, 0] {
        world.publish_with(at(deliver_at_ms));
    }
    world.run_until_idle();
    assert_eq!(world.stats().delayed_entries, 3);
    assert_eq!(entries(&mut world), [3]);
    world.pass_until_ms(2_000);
    assert_eq!(entries(&mut world), [0]);
    world.pass_until_ms(4_000);
    assert_eq!(entries(&mut world), [1, 2]);
}

#[test]
fn delay_above_the_policy_maximum_is_rejected() {
    let mut world = shared();
    world.policy(Policy {
        delayed_delivery_max_delay_in_millis: 1_000,
        ..Policy::default()
    });
    let now_ms = world.now.wall_ms;
    world.publish_with(at(now_ms + 1_001));
    world.publish_with(at(now_ms + 1_000));
    world.run_until_idle();
    let outcomes: Vec<Outcome> = world.receipts.iter().map(|r| r.outcome).collect();
    assert_eq!(outcomes[0], Outcome::Refused(Refusal::DelayTooLong));
    assert!(matches!(outcomes[1], Outcome::Stored(_)));
}

#[test]
fn the_maximum_delay_counts_from_a_send_during_the_turn() {
    let mut world = shared();
    world.policy(Policy {
        delayed_delivery_max_delay_in_millis: 1_000,
        ..Policy::default()
    });
    let turn = world.now;
    for (sent_s, delay_ms, is_stored) in [(3, 1_000, true), (3, 1_001, false), (3_600, 0, false)] {
        world.publish_with(|entry| {
            entry.arrived_ns = turn.mono_ns + sent_s * SECOND_NS;
            entry.deliver_at_ms = turn.wall_ms + sent_s * 1_000 + delay_ms;
        });
        world.run_until_idle();
        let outcome = world.receipts.pop().unwrap().outcome;
        assert_eq!(
            matches!(outcome, Outcome::Stored(_)),
            is_stored,
            "{outcome:?}"
        );
    }
}

#[test]
fn restart_restores_delayed_entries_without_reading_them() {
    let mut world = world(SubscriptionKind::Shared, Durability::Synced);
    world.attach(0);
    for n in 0..1_000u64 {
        world.publish_with(at(if n == 500 { 0 } else { 50_000 + n }));
    }
    world.run_until_idle();
    world.publish_with(until(60_000));
    world.run_until_idle();
    let mut again = World::reopen(world.disk, Durability::Synced);
    again.config.capped = true;
    again.attach(0);
    again.pass_until_ms(49_999);
    assert_eq!(again.stats().delayed_entries, 500, "up to one that may go");
    assert_eq!(again.broker.log().stats().reads, 0);
    let c = again.attach(1);
    assert_eq!(again.flow(c, 10_000), 2);
    assert_eq!(again.stats().delayed_entries, 999);
    again.ack_all();
    again.got.clear();
    again.pass_until_ms(50_999);
    let got = entries(&mut again);
    assert!(got.into_iter().eq((0..1_000).filter(|&n| n != 500)));
}

// Time to live.

#[test]
fn expiry_frees_capacity_without_acks() {
    let mut world = shared();
    let c = world.attach(0);
    world.policy(Policy {
        max_unacked_messages_per_consumer: 10,
        ..ttl(5)
    });
    world.flow(c, 100);
    world.publish(10, 1);
    assert_eq!(world.run_until_idle(), 10);
    let first = world.got[0].1;
    assert_eq!(world.pass_until_ms(5_000), 0);
    world.publish(10, 1);
    world.run_until_idle();
    assert_eq!(world.pass_until_ms(6_001), 10);
    let stats = world.stats();
    let counts = (
        stats.unacked_messages,
        stats.backlog_messages,
        stats.acked_messages,
    );
    assert_eq!((counts, stats.expired_messages), ((10, 10, 0), 10));
    world.ack(c, first);
    world.run_until_idle();
    assert_eq!(
        world.stats().unacked_messages,
        10,
        "a late ack changes nothing"
    );
    world.ack_all();
    let stats = world.stats();
    assert_eq!((stats.backlog_messages, stats.acked_messages), (0, 10));
}

#[test]
fn expired_entries_are_not_delivered() {
    for kind in [
        SubscriptionKind::Exclusive,
        SubscriptionKind::Shared,
        SubscriptionKind::KeyShared,
    ] {
        let mut world = world(kind, Durability::Memory);
        let c = world.attach(0);
        world.policy(ttl(5));
        world.publish(300, 1);
        let published_ms = world.now.wall_ms;
        world.pass_until_ms(published_ms + 4_999);
        assert_eq!(world.flow(c, 1), 1);
        // The permits arrive before the expiry sweep can run.
        world.now.wall_ms = published_ms + 5_000;
        assert_eq!(world.flow(c, 1_000), 0, "{kind:?}");
        world.publish(1, 1);
        assert_eq!(world.run_until_idle(), 1);
    }
}

#[test]
fn expired_entries_are_not_redelivered() {
    let mut world = shared();
    let c = world.attach(0);
    world.policy(ttl(5));
    world.flow(c, 10);
    world.publish(1, 3);
    world.run_until_idle();
    let position = world.got[0].1;
    world.now.wall_ms += 5_000;
    world.nack(c, position);
    assert_eq!(world.run_until_idle(), 0);
    let stats = world.stats();
    assert_eq!((stats.expired_messages, stats.backlog_messages), (3, 0));
}

#[test]
fn a_topic_without_times_has_no_alarm() {
    let mut world = shared();
    let c = world.attach(0);
    world.publish(10, 1);
    world.flow(c, 5);
    assert_eq!(world.broker.next_deadline(), None);
    world.policy(ttl(5));
    assert!(world.broker.next_deadline().is_some());
    world.ack_all();
    world.flow(c, 5);
    world.ack_all();
    world.pass_ns(20 * SECOND_NS);
    assert_eq!(
        world.broker.next_deadline(),
        None,
        "nor one with nothing left"
    );
}

// Deadlines.

#[test]
fn entry_is_dropped_within_a_second_of_its_deadline_without_permits() {
    let mut world = world(SubscriptionKind::Shared, Durability::Synced);
    world.attach(0);
    for _ in 0..10 {
        world.publish_with(until(5_000));
    }
    world.publish(1, 1);
    world.run_until_idle();
    world.pass_until_ms(4_999);
    assert_eq!(world.stats().backlog_messages, 11);
    let reads = world.broker.log().stats().reads;
    world.pass_until_ms(6_000);
    let stats = world.stats();
    assert_eq!(
        (stats.backlog_messages, stats.deadline_dropped_messages),
        (1, 10)
    );
    assert_eq!((stats.delivered_messages, world.permits("c0")), (0, 0));
    assert_eq!(world.broker.log().stats().reads, reads);
    // The drop survives a restart.
    let mut again = World::reopen(world.disk, Durability::Synced);
    again.attach(0);
    assert_eq!(again.stats().backlog_messages, 1);
}

#[test]
fn unacked_entry_outlives_its_deadline_but_is_not_redelivered() {
    let mut world = shared();
    let c = world.attach(0);
    world.flow(c, 10);
    world.publish_with(until(2_000));
    world.publish_with(until(2_000));
    world.run_until_idle();
    world.pass_until_ms(9_000);
    let stats = world.stats();
    assert_eq!(
        (stats.unacked_messages, stats.deadline_dropped_messages),
        (2, 0)
    );
    let (first, second) = (world.got[0].1, world.got[1].1);
    world.ack(c, first);
    world.nack(c, second);
    assert_eq!(world.run_until_idle(), 0);
    let stats = world.stats();
    assert_eq!(
        (stats.acked_messages, stats.deadline_dropped_messages),
        (1, 1)
    );
}

#[test]
fn earlier_of_policy_and_entry_deadline_applies() {
    let mut world = shared();
    let c = world.attach(0);
    world.policy(Policy {
        max_delivery_lag_millis: 3_000,
        ..Policy::default()
    });
    world.publish(1, 1);
    world.publish_with(until(1_000));
    world.publish_with(until(100_000));
    world.run_until_idle();
    world.pass_until_ms(2_000);
    assert_eq!(world.stats().deadline_dropped_messages, 1);
    world.publish(1, 1);
    world.pass_until_ms(4_500);
    assert_eq!(world.stats().deadline_dropped_messages, 3);
    world.flow(c, 10);
    assert_eq!(entries(&mut world), [3]);
}

#[test]
fn deadline_drops_a_delayed_entry() {
    let mut world = shared();
    let c = world.attach(0);
    world.flow(c, 10);
    world.publish_with(|entry| {
        entry.deliver_at_ms = 10_000;
        entry.deadline_ms = 2_000;
    });
    world.run_until_idle();
    assert_eq!(world.stats().delayed_entries, 1);
    world.pass_until_ms(3_000);
    let stats = world.stats();
    assert_eq!(
        (stats.delayed_entries, stats.deadline_dropped_messages),
        (0, 1)
    );
    assert_eq!(world.pass_until_ms(20_000), 0);
}

#[test]
fn seek_reapplies_delivery_times_and_deadlines() {
    let mut world = shared();
    let c = world.attach(0);
    let keeper = world.subscribe("keeper", 8, |_| {}).unwrap();
    world.publish_with(at(1_500));
    world.publish_with(until(2_000));
    world.publish(1, 1);
    world.pass_until_ms(3_000);
    world.flow(c, 10);
    assert_eq!(entries(&mut world), [0, 2]);
    // The idle subscription still retains the first entry. Step the clock back.
    world.now.wall_ms = 1_000;
    let (topic, subscription) = (world.topic, "s".to_owned());
    let to = SeekTo::Start(crate::InitialPosition::Earliest);
    world
        .ask(Request::Subscription(
            topic,
            subscription,
            SubscriptionOp::Seek(to, SeekKind::Plain),
        ))
        .unwrap();
    world.run_until_idle();
    let again: ConsumerId = world.resets[0].1;
    world.flow(again, 10);
    assert_eq!(entries(&mut world), [1, 2], "the one that waits again");
    world.pass_until_ms(1_500);
    assert_eq!(entries(&mut world), [0]);
    world.close(keeper);
}

#[test]
fn sweeps_go_on_after_the_wall_clock_was_set_back() {
    for is_armed_before in [false, true] {
        let mut world = World::new();
        world.attach(0);
        world.at_ms(3_600_000);
        world.publish_with(|entry| entry.deadline_ms = 1);
        world.publish(1, 1); // dispatch stops at this entry
        world.run_until_idle();
        if !is_armed_before {
            world.now.wall_ms = 1_000;
        }
        world.publish_with(|entry| entry.deadline_ms = 1_500);
        world.run_until_idle();
        world.now.wall_ms = 1_000;
        world.pass_until_ms(2_500);
        assert_eq!(world.stats().deadline_dropped_messages, 2);
    }
}
