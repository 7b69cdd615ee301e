//! Worked examples of permits, round-robin dispatch, unacked limits and acks.

use super::explain::{kinds, run_until_durable, whys};
use super::reads_in_flight::{cold, numbers};
use super::world::World;
use crate::fake::Rng;
use crate::{ConsumerId, ConsumerOp, Event, Reply, Request, RequestError, SubscriptionKind, Why};

/// Attaches one consumer per (priority level, permits) pair.
fn attach(world: &mut World, all: &[(i32, u32)]) -> Vec<ConsumerId> {
    let one = |(slot, &(level, permits))| {
        world.config.priority_level = level;
        let c = world.attach(slot);
        world.flow(c, permits);
        c
    };
    (0..).zip(all).map(one).collect()
}

/// Returns the number of entries delivered to each consumer.
fn shares(world: &World, all: &[ConsumerId]) -> Vec<usize> {
    let share = |c: &ConsumerId| world.got.iter().filter(|got| got.0 == *c).count();
    all.iter().map(share).collect()
}

#[test]
fn round_robin_resumes_after_a_pass() {
    for consumers in [2, 6] {
        let mut world = World::new();
        let all = attach(&mut world, &vec![(0, 1_000); consumers]);
        world.publish(600, 1);
        world.run_until_idle();
        assert_eq!(shares(&world, &all), vec![600 / consumers; consumers]);
    }
}

#[test]
fn round_robin_resumes_after_a_read() {
    for passes in 0..3 {
        let mut world = cold(SubscriptionKind::Shared, 20, |_| 0);
        world.disk.holds_reads = true;
        let all = attach(&mut world, &[(0, 100); 3]);
        for slot in 3..3 + passes {
            world.attach(slot);
            world.run_until_idle();
        }
        world.disk.let_go(true);
        world.run_until_idle();
        assert_eq!(shares(&world, &all), [20, 0, 0]);
    }
}

#[test]
fn round_robin_resumes_after_throttling() {
    let mut world = World::new();
    world.config.capped = true;
    world.policy_of(
        r#"{"dispatcherMaxRoundRobinBatchSize":1,"dispatchRate":{"dispatchThrottlingRateInMsg":1}}"#,
    );
    let all = attach(&mut world, &[(0, 100); 2]);
    world.publish(10, 1);
    world.run_until_idle();
    world.pass_ns(10_000_000_000);
    assert_eq!(shares(&world, &all), [5, 5]);
}

#[test]
fn granting_permits_per_entry_starves_only_that_consumer() {
    let mut world = World::new();
    let c = world.attach(0);
    world.publish(30, 10);
    let mut to_grant = world.flow(c, 100);
    while to_grant > 0 {
        to_grant = to_grant - 1 + world.flow(c, 1);
    }
    assert_eq!((world.got.len(), world.permits("c0")), (12, -8));
    assert!(matches!(
        whys(&mut world)[..],
        [Why::NoPermits { owed: 9, .. }]
    ));
    let new = world.attach(1);
    assert_eq!(world.flow(new, 100), 10);
}

#[test]
fn entries_of_any_size_are_debited_exactly() {
    let mut world = World::new();
    attach(&mut world, &[(0, 300); 2]);
    for messages in 1..=20 {
        world.publish(1, messages);
        world.run_until_idle();
    }
    assert_eq!(world.permits("c0") + world.permits("c1"), 600 - 210);
}

#[test]
fn one_permit_delivers_one_entry() {
    let mut world = World::new();
    let c = world.attach(0);
    world.publish(3, 500);
    assert_eq!((world.flow(c, 1), world.permits("c0")), (1, -499));
    assert_eq!((world.flow(c, 499), world.flow(c, 1)), (0, 1));

    let mut world = World::new();
    let all = attach(&mut world, &[(0, 1); 2]);
    world.publish(10, 1);
    world.run_until_idle();
    world.ack_all();
    assert_eq!(shares(&world, &all), [1, 1]);
    assert_eq!(world.stats().backlog_messages, 8);
}

#[test]
fn lower_priority_consumers_share_the_overflow() {
    let mut world = World::new();
    let all = attach(&mut world, &[(0, 10), (0, 10), (1, 1_000), (1, 1_000)]);
    for _ in 0..1_000 {
        world.publish(1, 1);
        world.run_until_idle();
    }
    assert_eq!(shares(&world, &all), [10, 10, 490, 490]);
    assert!(world.got[..20].iter().all(|got| got.0.slot < 2));
}

#[test]
fn priority_round_robin_skips_unwritable_consumers() {
    let sequence = |batch: u32, writable| -> Vec<u32> {
        let mut world = World::new();
        world.config.capped = true;
        world.policy_of(&format!(
            r#"{{"dispatcherMaxRoundRobinBatchSize":{batch}}}"#
        ));
        let consumer = attach(&mut world, &[(0, 2), (0, 1), (0, 1), (1, 2), (1, 1)])[1];
        world.send(Event::Writable { consumer, writable });
        world.publish(7, 1);
        world.run_until_idle();
        world.got.iter().map(|got| got.0.slot + 1).collect()
    };
    assert_eq!(sequence(1, true), [1, 2, 3, 1, 4, 5, 4]);
    assert_eq!(sequence(20, true), [1, 1, 2, 3, 4, 4, 5]);
    assert_eq!(sequence(1, false), [1, 3, 1, 4, 5, 4]);
}

#[test]
fn pending_read_is_not_delivered_to_the_former_active() {
    for closes in [false, true] {
        let mut world = cold(SubscriptionKind::Failover, 400, |_| 0);
        world.policy_of(r#"{"dispatcherReadAheadBytes":0}"#);
        let a = attach(&mut world, &[(1, 100)])[0];
        world.ack_all();
        assert_eq!(world.flow(a, 100) + world.flow(a, 100), 200);
        let held = std::mem::take(&mut world.got);
        world.disk.holds_reads = true;
        assert_eq!(world.flow(a, 100), 0);
        assert_eq!(kinds(&mut world), ["await_disk"]);
        world.config.priority_level = 0;
        let b = world.attach(1);
        assert_eq!(world.flow(b, 1_000), 0);
        if closes {
            world.close(a);
            assert!(numbers(&world).into_iter().eq(100..300));
        } else {
            held[100..200].iter().for_each(|got| world.ack(a, got.1));
        }
        world.disk.let_go(true);
        world.run_until_idle();
        world.pass_ns(1_000_000_000);
        let first = if closes { 100 } else { 200 };
        assert!(numbers(&world).into_iter().eq(first..400));
        assert_eq!(shares(&world, &[a]), [0]);
    }
}

#[test]
fn twenty_consumers_never_exceed_the_unacked_limit() {
    let (mut world, mut rng) = (World::new(), Rng(47));
    world.config.capped = true;
    world.policy_of(r#"{"maxUnackedMessagesPerSubscription":200}"#);
    attach(&mut world, &[(0, 10_000); 20]);
    world.publish(2_000, 1);
    assert_eq!(world.run_until_idle(), 200);
    while !world.got.is_empty() {
        let (c, position, ..) = world.got.swap_remove(rng.index(world.got.len()));
        match rng.index(3) {
            0 => world.nack(c, position),
            _ => world.ack(c, position),
        }
        world.run_until_idle();
        assert!(world.got.len() <= 200);
    }
    assert_eq!(world.stats().acked_messages, 2_000);
}

#[test]
fn ack_is_confirmed_only_after_a_successful_sync() {
    for well in [true, false] {
        let mut world = cold(SubscriptionKind::Shared, 2, |_| 0);
        let consumer = attach(&mut world, &[(0, 1)])[0];
        run_until_durable(&mut world);
        world.disk.holds_syncs = true;
        world.ack_all();
        world.begin(Request::Consumer(consumer, ConsumerOp::FlushAcks));
        run_until_durable(&mut world);
        assert!(world.replies.is_empty());
        world.disk.let_go(well);
        run_until_durable(&mut world);
        match (well, world.replies.pop()) {
            (true, Some(Ok(Reply::Done))) => {}
            (false, Some(Err(RequestError::Poisoned { .. }))) => {
                assert_eq!(kinds(&mut world)[0], "log_poisoned");
            }
            other => panic!("{other:?}"),
        }
    }
}
