//! Policy options, changed by name while consumers are attached.

use super::reads_in_flight::cold;
use super::world::World;
use crate::{Backoff, Event, Policy, Reply, Request, SubscriptionKind};

const MS: u64 = 1_000_000;

#[test]
fn policy_limits_entries_and_bytes_per_pass() {
    for (json, entries) in [
        ("{}", 100),
        (r#"{"dispatcherMaxReadBatchSize":7}"#, 7),
        (r#"{"dispatcherMaxReadBatchSize":500}"#, 500),
        (r#"{"dispatcherMaxReadSizeBytes":17}"#, 3),
    ] {
        let mut world = World::new();
        let c = world.attach(0);
        world.flow(c, 1_000);
        world.policy_of(json);
        world.publish(600, 1);
        world.send(Event::Tick);
        assert_eq!(world.stats().delivered_messages, entries, "{json}");
    }
}

#[test]
fn zero_pass_limit_is_rejected() {
    for name in ["dispatcherMaxReadBatchSize", "dispatcherMaxReadSizeBytes"] {
        let policy: Policy = serde_json::from_str(&format!(r#"{{"{name}":0}}"#)).unwrap();
        assert!(policy.check().unwrap_err().contains(name));
    }
}

#[test]
fn policy_limits_read_ahead() {
    for (json, reads) in [
        ("{}", 1),
        (r#"{"dispatcherReadAheadBytes":0}"#, 3),
        (
            r#"{"dispatcherReadAheadBytes":0,"dispatcherMaxReadBatchSize":50}"#,
            6,
        ),
    ] {
        let mut world = cold(SubscriptionKind::Shared, 300, |_| 0);
        world.policy_of(json);
        let c = world.attach(0);
        assert_eq!(world.flow(c, 1_000), 300);
        assert_eq!(world.broker.log().stats().reads, reads, "{json}");
    }
}

#[test]
fn policy_sets_the_reader_grace_period() {
    let mut world = World::new();
    world.policy_of(r#"{"nonDurableSeekGraceMs":50}"#);
    let c = world
        .subscribe("s", 0, |asked| asked.durable = false)
        .unwrap();
    world.seek_earliest();
    world.close(c);
    for (ms, left) in [(49, 1), (1, 0)] {
        world.pass_ns(ms * MS);
        assert_eq!(world.broker.stats().topics[0].subscriptions.len(), left);
    }
}

#[test]
fn dead_lettering_works_with_redelivery_counts_disabled() {
    let mut world = World::new();
    let c = world.attach(0);
    world.policy_of(
        r#"{"subscriptionRedeliveryTrackerEnabled":false,"deadLetter":{"maxRedeliverCount":2}}"#,
    );
    world.publish(1, 1);
    world.flow(c, 10);
    for _ in 0..3 {
        let (_, position, _, count) = world.got.remove(0);
        assert_eq!(count, 0);
        world.nack(c, position);
        world.run_until_idle();
    }
    assert_eq!(world.stats().dead_lettered_messages, 1);
}

#[test]
fn backoff_loads_from_legacy_field_names() {
    let old: Backoff = serde_json::from_str(r#"{"initialMs":5,"maxMs":9}"#).unwrap();
    let new = r#"{"initialMillis":5,"multiplier":2.0,"maxMillis":9}"#;
    assert_eq!(serde_json::to_string(&old).unwrap(), new);
    assert_eq!(serde_json::from_str::<Backoff>(new).unwrap(), old);
}

#[test]
fn new_failover_delay_applies_to_a_pending_failover() {
    let mut world = World::new();
    (world.config.kind, world.config.priority_level) = (SubscriptionKind::Failover, 1);
    let old = world.attach(0);
    world.publish(1, 1);
    world.flow(old, 1);
    world.config.priority_level = 0;
    let new = world.attach(1);
    world.flow(new, 1);
    world.pass_ns(20 * MS);
    world.policy_of(r#"{"activeConsumerFailoverDelayTimeMillis":50}"#);
    assert_eq!((world.pass_ns(29 * MS), world.pass_ns(MS)), (0, 1));
}

#[test]
fn new_quiet_time_applies_to_attached_consumers() {
    let mut world = World::new();
    let (name, durability) = (
        "u-partition-1".to_owned(),
        pelton_storage::Durability::Memory,
    );
    let Ok(Reply::Topic(topic)) = world.ask(Request::open_topic(name, durability)) else {
        panic!("no topic")
    };
    (world.topic, world.config.kind) = (topic, SubscriptionKind::Failover);
    world.attach(0);
    let elected = world.attach(1);
    world.policy_of(r#"{"failoverRebalanceQuietMillis":50}"#);
    for (ms, active) in [(49, false), (1, true)] {
        world.pass_ns(ms * MS);
        assert_eq!(world.told.last(), Some(&(elected, active)));
    }
}
