//! The reasons reported by `explain`, their start times, and the events that clear them.

use pelton_storage::Durability;

use super::world::{DeadLetterMode, World};
use crate::keys::KeyRange;
use crate::{
    Backoff, CapScope, Event, KeyShared, Policy, Request, SeekKind, SeekTo, Settlement, ShardOp,
    Subscribe, SubscriptionKind, SubscriptionOp, TopicOp, Why,
};

fn world(kind: SubscriptionKind) -> World {
    let mut world = World::new();
    world.config.kind = kind;
    world
}

/// Returns the reasons without their timestamps.
pub(super) fn whys(world: &mut World) -> Vec<Why> {
    world.why().into_iter().map(|(_, why)| why).collect()
}

pub(super) fn kinds(world: &mut World) -> Vec<String> {
    let kind = |why: Why| {
        let value = serde_json::to_value(why).expect("it is a plain object");
        value["kind"].as_str().expect("it is tagged").to_owned()
    };
    whys(world).into_iter().map(kind).collect()
}

#[test]
fn caught_up_since_the_last_hand_over_with_the_last_position() {
    let mut world = world(SubscriptionKind::Shared);
    let c = world.attach(0);
    world.at_ms(5);
    world.publish(3, 1);
    world.flow(c, 10);
    let last = world.got[2].1;
    world.at_ms(9);
    let position = Some(last);
    assert_eq!(world.why(), [(5, Why::CaughtUp { position })]);
    world.publish(1, 1);
    world.run_until_idle();
    assert_eq!(world.why()[0].0, 9, "since without a break");
}

#[test]
fn no_consumer_since_the_last_one_left() {
    let mut world = world(SubscriptionKind::Shared);
    let c = world.attach(0);
    world.at_ms(7);
    world.close(c);
    world.publish(1, 1);
    world.run_until_idle();
    world.at_ms(11);
    assert_eq!(world.why(), [(7, Why::NoConsumer)]);
    world.attach(1);
    world.run_until_idle();
    assert!(!whys(&mut world).contains(&Why::NoConsumer));
}

#[test]
fn no_permits_reports_the_debt() {
    let mut world = world(SubscriptionKind::Shared);
    let (c, other) = (world.attach(0), world.attach(1));
    world.publish(3, 100);
    world.run_until_idle();
    world.at_ms(4);
    world.flow(c, 20);
    world.at_ms(6);
    let of_c = Why::NoPermits {
        consumer: "c0".to_owned(),
        available: -80,
        granted: 20,
        delivered: 100,
        owed: 81,
        last_flow_ago_ms: Some(2),
    };
    assert_eq!(world.why()[0], (4, of_c.clone()));
    world.flow(other, 1_000);
    assert!(whys(&mut world).contains(&of_c), "one consumer's own");
    world.flow(c, 81);
    assert!(!kinds(&mut world).contains(&"no_permits".to_owned()));
}

#[test]
fn unacked_caps_of_a_consumer_and_of_the_subscription() {
    let mut world = world(SubscriptionKind::Shared);
    world.config.capped = true;
    world.policy(Policy {
        max_unacked_messages_per_consumer: 10,
        max_unacked_messages_per_subscription: 15,
        ..Policy::default()
    });
    let (a, b) = (world.attach(0), world.attach(1));
    world.publish(40, 1);
    world.at_ms(3);
    world.flow(a, 100);
    let cap = |scope, unacked, limit, resume_at| Why::UnackedCap {
        scope,
        unacked,
        limit,
        resume_at,
    };
    let of_a = cap(CapScope::Consumer("c0".to_owned()), 10, 10, 5);
    assert_eq!(world.why()[0], (3, of_a.clone()));
    world.at_ms(8);
    world.flow(b, 100);
    let of_all = cap(CapScope::Subscription, 15, 15, 7);
    let why = world.why();
    assert_eq!(why[0], (8, of_all));
    assert!(why.contains(&(3, of_a)));
    world.ack_all();
    while world.stats().backlog_messages > 0 {
        world.ack_all();
    }
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn new_active_consumer_waits_for_outstanding_acks() {
    let mut world = world(SubscriptionKind::Failover);
    (world.config.name, world.config.priority_level) = (Some("old".to_owned()), 1);
    let old = world.attach(0);
    world.publish(5, 1);
    world.flow(old, 100);
    (world.config.name, world.config.priority_level) = (Some("new".to_owned()), 0);
    world.at_ms(20);
    let new = world.attach(1);
    world.flow(new, 100);
    let waits = Why::FailoverWait {
        old: Some("old".to_owned()),
        new: "new".to_owned(),
        until_unix_ms: 1_020,
        old_unacked: 5,
    };
    assert_eq!(world.why()[0], (20, waits));
    world.close(old);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

/// Runs until all entries are durable. Creating the first segment takes a few turns.
pub(super) fn run_until_durable(world: &mut World) {
    for _ in 0..5 {
        world.run_until_idle();
    }
}

#[test]
fn pending_sync_is_reported() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    let c = world.attach(0);
    world.publish(1, 1);
    run_until_durable(&mut world);
    world.flow(c, 10);
    let next = pelton_storage::Position {
        entry: 1,
        ..world.got[0].1
    };
    world.disk.holds_syncs = true;
    world.at_ms(5_000);
    world.publish(2, 1);
    world.run_until_idle();
    world.at_ms(5_003);
    let (position, age_us) = (Some(next), 3_000);
    assert_eq!(
        world.why(),
        [(5_000, Why::AwaitDurable { position, age_us })]
    );
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

/// Creates an uncached backlog and a consumer with permits.
fn cold(holds_reads: bool) -> World {
    let mut world = World::with(Durability::Synced);
    world.attach(0);
    world.publish(3, 1);
    run_until_durable(&mut world);
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.config.capped = true;
    world.disk.holds_reads = holds_reads;
    let c = world.attach(0);
    world.at_ms(30);
    world.flow(c, 10);
    world
}

#[test]
fn pending_read_is_reported() {
    let mut world = cold(true);
    world.at_ms(32);
    let why = world.why();
    assert!(
        matches!(why[..], [(30, Why::AwaitDisk { position: Some(at), age_us: 1_999, reads: 1 })] if at.entry == 0),
        "{why:?}"
    );
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn unwritable_consumer_and_its_keys_are_reported() {
    let mut world = world(SubscriptionKind::KeyShared);
    let consumer = world.attach(0);
    world.flow(consumer, 10);
    let way = |writable| Event::Writable { consumer, writable };
    world.at_ms(7);
    world.send(way(false));
    world.at_ms(9);
    world.publish_keyed(5, 1);
    world.run_until_idle();
    assert_eq!(kinds(&mut world), ["key_blocked", "unwritable"]);
    assert_eq!(world.why()[1].0, 7);
    world.send(way(true));
    assert_eq!(world.run_until_idle(), 1);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn nothing_is_delayed_since_before_it_was_published() {
    let (mut world, _) = delayed(&[]);
    world.run_until_idle();
    world.at_ms(5_000);
    world.publish_with(|entry| entry.deliver_at_ms = 9_000);
    world.run_until_idle();
    assert!(matches!(world.why()[0], (5_000, Why::Delayed { .. })));
}

/// Publishes entries due at these Unix milliseconds, with a delay index of capacity two.
fn delayed(due_ms: &[u64]) -> (World, crate::ConsumerId) {
    let mut world = world(SubscriptionKind::Shared);
    world.config.capped = true;
    world.policy(Policy {
        delayed_delivery_max_entries_per_subscription: 2,
        ..Policy::default()
    });
    let c = world.attach(0);
    for &at_ms in due_ms {
        world.publish_with(|entry| entry.deliver_at_ms = at_ms);
    }
    world.flow(c, 10);
    (world, c)
}

#[test]
fn a_full_index_of_delays_holds_no_entry_longer_than_its_own_time() {
    let (mut world, _) = delayed(&[900, 800, 50, 0]);
    assert_eq!(
        whys(&mut world),
        [Why::Delayed {
            entries: 3,
            next_due_unix_ms: 50
        }]
    );
    assert_eq!((world.pass_until_ms(49), world.pass_until_ms(50)), (0, 1));
    assert_eq!(
        whys(&mut world),
        [Why::Delayed {
            entries: 2,
            next_due_unix_ms: 800
        }]
    );
    assert_eq!(world.pass_until_ms(900), 2);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn an_ack_removes_an_entry_from_a_full_index_of_delays() {
    let (mut world, c) = delayed(&[0, 900, 900, 900, 0]);
    let mut position = world.got[0].1;
    position.entry = 1;
    world.ack(c, position);
    world.pass_until_ms(900);
    assert_eq!(world.take_entries(), [(0, 0), (0, 4), (0, 2), (0, 3)]);
}

#[test]
fn a_dead_letter_that_is_refused_names_its_topic_and_the_next_attempt() {
    let mut world = world(SubscriptionKind::Shared);
    world.config.capped = true;
    world.policy(Policy {
        dead_letter: Some(crate::DeadLetter::default()),
        ..Policy::default()
    });
    let consumer = world.attach(0);
    world.publish(1, 1);
    world.flow(consumer, 10);
    world.dead_letter_mode = DeadLetterMode::Fails;
    world.at_ms(20);
    let position = world.got[0].1;
    world.send_from(consumer, Settlement::Reject(position));
    world.run_until_idle();
    world.pass_ns(150_500_000);
    let blocked = Why::DeadLetterBlocked {
        topic: "t-s-DLQ".to_owned(),
        error: "no room".to_owned(),
        attempt: 2,
        retry_in_ms: 150,
    };
    assert_eq!(
        world
            .why()
            .pop()
            .map(|(since_ms, why)| (since_ms.abs_diff(20) <= 1, why)),
        Some((true, blocked))
    );
    world.dead_letter_mode = DeadLetterMode::Works;
    world.pass_ns(150_000_000);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn redelivery_delay_reports_its_end() {
    let mut world = world(SubscriptionKind::Shared);
    world.config.capped = true;
    let redelivery_backoff = Backoff {
        initial_ms: 50,
        ..Backoff::default()
    };
    world.policy(Policy {
        redelivery_backoff,
        ..Policy::default()
    });
    let c = world.attach(0);
    world.publish(2, 1);
    world.flow(c, 10);
    world.at_ms(100);
    let position = world.got[0].1;
    world.nack(c, position);
    world.run_until_idle();
    let delay = Why::RedeliveryDelay {
        entries: 1,
        position: Some(position),
        next_due_unix_ms: 150,
    };
    assert_eq!(world.why(), [(100, delay)]);
    world.pass_ns(51_000_000);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn a_seek_that_is_not_durable_and_a_log_that_failed() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    let c = world.attach(0);
    world.publish(3, 1);
    world.flow(c, 10);
    world.disk.holds_syncs = true;
    world.at_ms(40);
    let seek = Request::Subscription(
        world.topic,
        "s".to_owned(),
        SubscriptionOp::Seek(
            SeekTo::Start(crate::InitialPosition::Earliest),
            SeekKind::Plain,
        ),
    );
    world.begin(seek);
    world.run_until_idle();
    assert!(matches!(world.why()[0], (40, Why::Seeking { target: Some(at) }) if at.entry == 0));
    world.at_ms(50);
    world.disk.let_go(false);
    world.run_until_idle();
    world.replies.clear();
    let why = world.why();
    assert!(
        matches!(&why[0], (50, Why::LogPoisoned { error }) if error.contains("sync")),
        "{why:?}"
    );
    assert!(!why.iter().any(|why| matches!(why.1, Why::Seeking { .. })));
}

// KeyShared.

fn halves() -> World {
    let mut world = world(SubscriptionKind::KeyShared);
    world.policy(Policy {
        subscription_key_shared_use_consistent_hashing: false,
        key_shared_look_ahead_msg_in_replay_threshold_per_consumer: 4,
        ..Policy::default()
    });
    world
}

#[test]
fn a_key_that_moved_waits_for_its_old_owner() {
    let mut world = halves();
    let c0 = world.attach(0);
    world.publish_keyed(100, 2);
    world.flow(c0, 10);
    let c1 = world.attach(1); // takes the lower half
    world.flow(c1, 10);
    world.publish_keyed(100, 1);
    world.run_until_idle();
    let draining = Why::KeyDraining {
        hash: 100,
        old_owner: "c0".to_owned(),
        new_owner: Some("c1".to_owned()),
        left: 2,
    };
    assert!(whys(&mut world).contains(&draining));
    world.ack_all();
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn keys_of_an_owner_without_permits_fill_the_look_ahead() {
    let mut world = halves();
    let (c0, c1) = (world.attach(0), world.attach(1));
    world.flow(c1, 100);
    for _ in 0..20 {
        world.publish_keyed(60_000, 1);
    }
    world.run_until_idle();
    let why = whys(&mut world);
    let full = Why::KeyLookAheadFull {
        in_replay: 8,
        limit: 8,
        hottest_hash: Some(60_000),
        hottest_share: 1.0,
    };
    assert!(why.contains(&full), "{why:?}");
    let blocked = why.iter().find_map(|why| match why {
        Why::KeyBlocked {
            hash,
            owner,
            owner_reason,
            position: Some(_),
        } => Some((*hash, owner.as_str(), *owner_reason)),
        _ => None,
    });
    assert_eq!(blocked, Some((60_000, "c0", "no_permits")), "{why:?}");
    world.flow(c0, 100);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn key_outside_all_ranges_has_no_owner() {
    let mut world = world(SubscriptionKind::KeyShared);
    let range = |first, last| KeyShared {
        ranges: vec![KeyRange { first, last }],
        ..KeyShared::default()
    };
    world.config.key_shared = range(0, 99);
    let c = world.attach(0);
    world.flow(c, 10);
    world.publish_keyed(150, 1);
    world.run_until_idle();
    assert!(whys(&mut world).contains(&Why::KeyNoOwner { hash: 150 }));
    world.config.key_shared = range(100, 199);
    let other = world.attach(1);
    world.flow(other, 10);
    assert_eq!(kinds(&mut world), ["caught_up"]);
}

#[test]
fn explain_is_read_only_and_filters_by_topic() {
    let mut world = world(SubscriptionKind::Shared);
    let c = world.attach(0);
    let latest = |asked: &mut Subscribe| asked.kind = SubscriptionKind::Exclusive;
    world.subscribe("other", 1, latest).unwrap();
    world.publish(3, 1);
    world.flow(c, 2);
    let before = world.broker.stats();
    let of_topic = Request::Topic(world.topic, TopicOp::Explain);
    for request in [Request::Shard(ShardOp::Explain), of_topic] {
        let Ok(crate::Reply::Explain(all)) = world.ask(request) else {
            panic!("no explanation")
        };
        let names: Vec<_> = all.iter().map(|one| &*one.subscription).collect();
        assert_eq!(names, ["s", "other"]);
    }
    world.send(Event::Tick);
    assert_eq!(world.broker.stats(), before);
    let nothing = world.ask(Request::Topic(crate::TopicId(77), TopicOp::Explain));
    assert!(matches!(nothing, Ok(crate::Reply::Explain(all)) if all.is_empty()));
}

#[test]
fn reasons_have_the_expected_text() {
    let why = Why::NoPermits {
        consumer: "c".to_owned(),
        available: -80,
        granted: 20,
        delivered: 100,
        owed: 81,
        last_flow_ago_ms: Some(2),
    };
    let reason = crate::Reason {
        since_unix_ms: 5,
        consumer: None,
        why,
    };
    let json = serde_json::to_value(reason).unwrap();
    let expected = serde_json::json!({
        "sinceUnixMs": 5, "kind": "no_permits", "consumer": "c", "available": -80,
        "granted": 20, "delivered": 100, "owed": 81, "lastFlowAgoMs": 2,
    });
    assert_eq!(json, expected);
    let position = Some(pelton_storage::Position {
        ledger: 3,
        entry: 9,
    });
    let json = serde_json::to_value(Why::CaughtUp { position }).unwrap();
    assert_eq!(
        json,
        serde_json::json!({"kind": "caught_up", "position": "3:9"})
    );
}

/// Checks that a reason stays listed between a publish and the dispatch that follows it.
#[track_caller]
fn assert_survives_a_publish(world: &mut World, kind: &str) {
    let kind = kind.to_owned();
    world.run_until_idle();
    assert!(kinds(world).contains(&kind), "at rest");
    world.publish(1, 1);
    assert!(kinds(world).contains(&kind), "after the publish");
    world.broker.schedule_first_sub();
    assert!(kinds(world).contains(&kind), "with a pass queued");
}

#[test]
fn a_running_producer_does_not_hide_no_consumer() {
    let mut world = world(SubscriptionKind::Shared);
    let consumer = world.attach(0);
    world.close(consumer);
    assert_survives_a_publish(&mut world, "no_consumer");
}

#[test]
fn a_running_producer_does_not_hide_an_unacked_cap() {
    let mut world = world(SubscriptionKind::Shared);
    world.config.capped = true;
    world.policy(Policy {
        max_unacked_messages_per_subscription: 2,
        ..Policy::default()
    });
    let consumer = world.attach(0);
    world.publish(5, 1);
    world.flow(consumer, 100);
    assert_survives_a_publish(&mut world, "unacked_cap");
}

#[test]
fn a_running_producer_does_not_hide_delayed_entries() {
    assert_survives_a_publish(&mut delayed(&[900]).0, "delayed");
    assert_survives_a_publish(&mut delayed(&[900, 800, 700]).0, "delayed");
}
