//! Reading a policy, and changing part of it.

use pelton::error::ErrorKind;
use pelton::policy::{DispatchRate, Retention};
use pelton::{Durability, InitialPosition, Policy};
use pelton_shard::broker::update;

use crate::common::{memory, small};
use crate::failed::Failed;
use crate::fixture::Fixture;

const FOREVER: Retention = Retention {
    retention_time_in_minutes: -1,
    retention_size_in_mb: -1,
};

#[test]
fn setting_a_rate_keeps_the_retention_and_the_entries_across_a_restart() {
    let mut fixture = Fixture::new(Durability::Synced);
    let rate = DispatchRate::messages_per_second(1_000);
    let update = (fixture.topic).update_policy_async(|policy| policy.retention = FOREVER);
    fixture.driver.run_until(update).unwrap();
    fixture.send("ab");
    let update = (fixture.topic).update_policy_async(|policy| policy.dispatch_rate = rate);
    let updated = fixture.driver.run_until(update).unwrap();
    let expected = update!(Policy {
        retention: FOREVER,
        dispatch_rate: rate,
        ..Policy::default()
    });
    assert_eq!(updated, expected);

    let mut fixture = fixture.after_power_cut();
    let stored = fixture.driver.run_until(fixture.topic.begin_policy());
    assert_eq!(stored, Ok(expected));
    let earliest = |it: pelton::SubscribeBuilder| it.initial(InitialPosition::Earliest);
    let mut consumer = fixture.join(Default::default(), earliest);
    assert_eq!(fixture.read(&mut consumer), "ab");
}

#[test]
fn an_update_is_repeated_on_top_of_one_that_came_between() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut calls = 0;
    let updated = topic.update_policy(|policy| {
        calls += 1;
        if calls == 1 {
            topic.update_policy(|it| it.retention = FOREVER).unwrap();
        }
        policy.message_ttl_seconds += 7;
    });
    let policy = topic.policy().unwrap();
    assert_eq!((policy.retention, policy.message_ttl_seconds), (FOREVER, 7));
    assert_eq!((updated, calls), (Ok(policy), 2));
}

#[test]
fn concurrent_updates_all_take_effect_while_the_topic_moves() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).shards(2).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..10 {
                    let update = topic.update_policy(|policy| policy.message_ttl_seconds += 1);
                    update.unwrap();
                }
            });
        }
        // A move may be refused while the policy is being stored.
        (0..4).for_each(|round| drop(engine.move_topic("t", round % 2, "test")));
    });
    assert_eq!(topic.policy().unwrap().message_ttl_seconds, 40);
}

#[test]
fn a_failed_update_changes_nothing_and_names_its_cause() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let invalid = topic.update_policy(|policy| {
        policy.retention = FOREVER;
        policy.max_unacked_messages_unblock_ratio = f64::NAN;
    });
    assert!(invalid.failed_with(ErrorKind::Invalid, "invalid policy"));
    assert_eq!(topic.policy(), Ok(Policy::default()));

    engine.delete_topic("t").unwrap();
    assert!(
        topic
            .policy()
            .failed_with(ErrorKind::NotFound, "was deleted")
    );
    let gone = topic.update_policy(|_| unreachable!());
    assert!(gone.failed_with(ErrorKind::NotFound, "was deleted"));

    let driven = Fixture::new(Durability::Memory);
    let blocked = driven.topic.update_policy(|_| unreachable!());
    assert!(blocked.failed_with(ErrorKind::WouldBlock, "runs a shard"));
}

#[test]
fn every_partition_is_updated_and_gets_the_subscription() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(3).unwrap();
    topic.update_policy(|it| it.retention = FOREVER).unwrap();
    topic.update_policy(|it| it.dispatch_paused = true).unwrap();
    let earliest = InitialPosition::Earliest;
    topic.create_subscription("s", earliest).unwrap();
    for partition in topic.partitions() {
        assert_eq!(partition.policy().unwrap().retention, FOREVER);
        assert!(partition.subscriptions().unwrap()[0].paused);
    }
}
