//! A wall clock that was wrong for a while.

use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::Shared;
use pelton::policy::BacklogPolicy;
use pelton::{Driver, Engine, InitialPosition, Message, Policy};

use crate::fixture::Fixture;

const SECOND: Duration = Duration::from_secs(1);
const DAY_MS: i64 = 24 * 3_600 * 1_000;

/// Nacks a job for five seconds, and stores that.
fn with_retry(mut f: Fixture) -> Fixture {
    let mut consumer = f.join(Shared, |it| it);
    f.send("a");
    f.next(&mut consumer).unwrap().nack_after(5 * SECOND);
    f.driver.run_until(consumer.begin_flush_acks()).unwrap();
    f
}

#[test]
fn a_stored_retry_comes_in_time_once_a_clock_that_was_behind_is_corrected() {
    for attaches_first in [true, false] {
        let f = with_retry(Fixture::new(Synced));
        f.world.step_wall_clock(-DAY_MS);
        let mut f = f.after_kill();
        let early = attaches_first.then(|| f.join(Shared, |it| it));
        f.run_briefly();
        f.world.step_wall_clock(DAY_MS);
        let mut consumer = early.unwrap_or_else(|| f.join(Shared, |it| it));
        f.driver.run_for(2 * SECOND);
        assert_eq!(f.read(&mut consumer), "");
        f.driver.run_for(3 * SECOND);
        assert_eq!(f.read(&mut consumer), "a");
    }
}

#[test]
fn a_retry_that_was_stored_while_the_clock_was_ahead_is_corrected_by_a_shutdown() {
    let f = Fixture::new(Synced);
    f.world.step_wall_clock(DAY_MS);
    let f = with_retry(f);
    f.world.step_wall_clock(-DAY_MS);
    let mut f = f.after_shutdown();
    let mut consumer = f.join(Shared, |it| it);
    assert_eq!(f.read(&mut consumer), "");
    f.driver.run_for(5 * SECOND);
    assert_eq!(f.read(&mut consumer), "a");
}

#[test]
fn messages_from_the_future_do_not_keep_later_ones() {
    let retention: fn(&mut Policy) = |it| {
        it.retention.retention_time_in_minutes = 1;
        it.retention.retention_size_in_mb = -1;
    };
    let ttl = |it: &mut Policy| it.message_ttl_seconds = 60;
    let eviction = |it: &mut Policy| {
        it.backlog_quota.limit_time = 60;
        it.backlog_quota.policy = BacklogPolicy::ConsumerBacklogEviction;
    };
    for (case, limit) in [retention, ttl, eviction].into_iter().enumerate() {
        for durability in [Memory, Synced] {
            let (mut f, mut policy) = (Fixture::new(durability), Policy::default());
            limit(&mut policy);
            f.set_policy(&policy);
            if policy.retention == Default::default() {
                drop(f.join(Shared, |it| it));
            }
            f.world.step_wall_clock(365 * DAY_MS);
            f.run_briefly();
            f.send("xyz");
            f.world.step_wall_clock(-365 * DAY_MS);
            f.run_briefly();
            f.send("ab");
            f.driver.run_for(40 * SECOND);
            f.send("c");
            f.driver.run_for(30 * SECOND);
            let mut consumer = f.join(Shared, |it| it.initial(InitialPosition::Earliest));
            assert_eq!(f.read(&mut consumer), "c", "case {case}, {durability:?}");
        }
    }
}

fn is_duplicate(f: &mut Fixture, id: u32) -> bool {
    let id = id.to_le_bytes();
    let mut receipt = f.producer.send_message(Message::new(b"x").id(&id)).unwrap();
    f.driver.run_until(&mut receipt).unwrap();
    receipt.is_duplicate()
}

#[test]
fn an_id_is_remembered_for_its_window_whatever_the_wall_clock_does() {
    for step_ms in [-DAY_MS, 15 * 60_000] {
        for durability in [Memory, Synced] {
            let mut f = Fixture::new(durability);
            let _consumer = f.join(Shared, |it| it);
            assert!(!is_duplicate(&mut f, 0));
            f.driver.run_for(300 * SECOND);
            // The producer and the shard notice the step at different points of this stream.
            for id in 1..100 {
                if id == 40 {
                    f.world.step_wall_clock(step_ms);
                }
                assert!(!is_duplicate(&mut f, id));
                f.driver.run_for(SECOND / 150);
            }
            assert!((0..100).all(|id| is_duplicate(&mut f, id)), "{step_ms}");
            f.driver.run_for(590 * SECOND);
            assert!((1..100).all(|id| is_duplicate(&mut f, id)), "{step_ms}");
            assert!(!is_duplicate(&mut f, 0), "{step_ms}");
            f.driver.run_for(20 * SECOND);
            assert!((1..100).all(|id| !is_duplicate(&mut f, id)), "{step_ms}");
        }
    }
}

#[test]
fn an_id_outlasts_a_step_back_that_is_corrected_before_it_has_settled() {
    let mut f = Fixture::new(Memory);
    let _consumer = f.join(Shared, |it| it);
    assert!(!is_duplicate(&mut f, 0));
    for step_ms in [-DAY_MS, DAY_MS] {
        f.world.step_wall_clock(step_ms);
        f.driver.run_for(SECOND / 5);
        assert!(is_duplicate(&mut f, 0), "{step_ms}");
    }
}

#[test]
fn ids_expire_after_a_move_to_a_shard_that_has_settled_the_step_already() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let [mut idle, mut busy] = [("idle", 0), ("busy", 1)].map(|(name, shard)| {
        let topic = driver.run_until(engine.topic(name).begin()).unwrap();
        if topic.shard() as u32 != shard {
            let moved = engine.begin_move_topic(name, shard, "test");
            driver.run_until(moved).unwrap();
        }
        driver.run_until(topic.producer().begin()).unwrap()
    });
    let mut is_duplicate = |driver: &mut Driver| {
        let mut receipt = idle.send_message(Message::new(b"x").id("a")).unwrap();
        driver.run_until(&mut receipt).unwrap();
        receipt.is_duplicate()
    };
    assert!(!is_duplicate(&mut driver));
    driver.run_for(30 * SECOND);
    world.step_wall_clock(-DAY_MS);
    // The first shard notices the step late, and just before the move.
    world.stall(0, SECOND);
    for _ in 0..10 {
        driver.run_until(busy.send("x").unwrap()).unwrap();
        driver.run_for(SECOND / 10);
    }
    let moved = engine.begin_move_topic("idle", 1, "test");
    driver.run_until(moved).unwrap();
    assert!(is_duplicate(&mut driver));
    driver.run_for(600 * SECOND);
    assert!(!is_duplicate(&mut driver));
}
