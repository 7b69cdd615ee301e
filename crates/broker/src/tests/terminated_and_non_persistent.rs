//! Terminated and non-persistent topics.

use std::collections::BTreeSet;

use pelton_storage::Durability;

use super::world::World;
use crate::{
    InitialPosition, NamedOp, OpenProducer, Outcome, Refusal, Reply, Request, RequestError,
    SeekKind, SeekTo, SubscriptionKind, SubscriptionOp, TopicOp,
};

fn terminate(world: &mut World) {
    let topic = world.topic;
    let done = world.ask(Request::Topic(topic, TopicOp::Terminate));
    assert!(matches!(done, Ok(Reply::Done)), "{done:?}");
    world.run_until_idle();
}

fn seek(world: &World, to: InitialPosition) -> Request {
    Request::Subscription(
        world.topic,
        "s".to_owned(),
        SubscriptionOp::Seek(to.into(), SeekKind::Plain),
    )
}

#[test]
fn terminated_topic_drains_then_reports_end_of_topic() {
    let mut world = World::new();
    let (a, b) = (world.attach(0), world.attach(1));
    world.subscribe("keeper", 9, |_| {}).unwrap();
    world.publish(4, 1);
    terminate(&mut world);
    world.receipts.clear();
    world.publish(1, 1);
    world.run_until_idle();
    let outcome = world.receipts[0].outcome;
    assert_eq!(outcome, Outcome::Refused(Refusal::Terminated));
    let refused = world.ask(OpenProducer::shared(world.topic, "late").into());
    assert!(matches!(refused, Err(RequestError::Terminated { .. })));
    world.flow(a, 3);
    world.flow(b, 3);
    assert_eq!((world.got.len(), world.ended.len()), (4, 0));
    world.ack_all();
    assert_eq!(world.ended, [a, b]);
    world.flow(a, 1);
    assert_eq!(world.ended.len(), 2, "once for each attachment");
    let c = world.attach(2);
    assert_eq!(world.ended[2..], [c]);
    // Each seek creates a new attachment, which is notified again.
    world.ask(seek(&world, InitialPosition::Earliest)).unwrap();
    world.run_until_idle();
    assert_eq!(world.ended.len(), 3);
    world.ask(seek(&world, InitialPosition::Latest)).unwrap();
    assert_eq!(world.ended.len(), 6);
    let stats = world.broker.stats();
    assert!(stats.topics[0].terminated);
}

#[test]
fn a_topic_stays_terminated_after_a_restart() {
    let mut world = World::with(Durability::Synced);
    let c = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    world.publish(2, 1);
    world.run_until_idle();
    terminate(&mut world);
    terminate(&mut world);
    assert!(world.ended.is_empty());
    world.close(c);
    let mut world = World::reopen(world.disk, Durability::Synced);
    assert!(world.broker.stats().topics[0].terminated);
    let c = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    world.flow(c, 10);
    assert_eq!((world.got.len(), world.ended.len()), (2, 0));
    world.ack_all();
    assert_eq!(world.ended, [c]);
}

#[test]
fn non_persistent_entry_is_dropped_without_a_ready_consumer() {
    let mut world = World::with(Durability::NonPersistent);
    let c = world.attach(0);
    let other = world.subscribe("other", 1, |_| {}).unwrap();
    world.flow(c, 3);
    world.publish(5, 1);
    assert_eq!(world.run_until_idle(), 3);
    assert_eq!(world.receipts.len(), 1);
    let receipts = world.receipts[0];
    assert_eq!((receipts.count, receipts.outcome), (5, Outcome::Unstored));
    let stats = world.broker.stats();
    let topic = &stats.topics[0];
    let counts: Vec<(u64, u64)> = topic
        .subscriptions
        .iter()
        .map(|sub| (sub.delivered_messages, sub.dropped_messages))
        .collect();
    assert_eq!((counts, topic.entries), (vec![(3, 2), (0, 5)], 0));
    let stats = world.stats();
    assert_eq!((stats.unacked_messages, stats.backlog_messages), (0, 0));
    // Acks, nacks and permits trigger no redelivery.
    let (_, position, ..) = world.got[0];
    world.nack(c, position);
    world.ack(c, position);
    world.flow(other, 100);
    assert_eq!(world.flow(c, 1), 0);
    world.publish(1, 10);
    assert_eq!((world.run_until_idle(), world.permits("c0")), (2, -9));
    let refused = world.ask(seek(&world, InitialPosition::Earliest));
    assert!(matches!(refused, Err(RequestError::NotPossible { .. })));
    let topic = world.topic;
    let refused = world.ask(Request::Topic(topic, TopicOp::Terminate));
    assert!(matches!(refused, Err(RequestError::NotPossible { .. })));
}

#[test]
fn non_persistent_dispatch_follows_subscription_kind() {
    for kind in [
        SubscriptionKind::Shared,
        SubscriptionKind::Failover,
        SubscriptionKind::KeyShared,
    ] {
        let mut world = World::with(Durability::NonPersistent);
        world.config.kind = kind;
        let ids = [world.attach(0), world.attach(1)];
        for id in ids {
            world.flow(id, 1_000);
        }
        for entry in 0..100 {
            world.publish_keyed(1 + entry % 10, 1);
            world.run_until_idle();
        }
        let mut entries: Vec<u64> = world.got.iter().map(|got| got.1.entry).collect();
        entries.sort_unstable();
        assert_eq!(entries, (0..100).collect::<Vec<_>>(), "{kind:?}");
        let shares = ids.map(|id| world.got.iter().filter(|got| got.0 == id).count());
        match kind {
            SubscriptionKind::Shared => assert_eq!(shares, [50, 50]),
            SubscriptionKind::Failover => assert!(shares.contains(&100)),
            _ => assert_eq!(shares[0] % 10, 0, "a key has one owner"),
        }
    }
}

#[test]
fn seek_on_an_unknown_subscription_is_rejected() {
    let mut world = World::new();
    let to: SeekTo = InitialPosition::Latest.into();
    let (topic, subscription) = (world.topic, "nobody".to_owned());
    let refused = world.ask(Request::Subscription(
        topic,
        subscription,
        SubscriptionOp::Seek(to, SeekKind::Plain),
    ));
    assert!(matches!(refused, Err(RequestError::NotFound { .. })));
}

#[test]
fn the_end_of_a_topic_is_reported_if_it_moves_right_after_the_last_ack() {
    let mut world = World::new();
    let consumer = world.attach(0);
    world.publish(1, 1);
    terminate(&mut world);
    world.flow(consumer, 1);
    world.ack(consumer, world.got[0].1);
    world.carry();
    world.run_until_idle();
    assert_eq!(world.ended, [consumer]);
}

/// The server expires a subscription once it has seen the same state for long enough.
#[test]
fn the_time_since_which_a_subscription_is_unused_changes_only_when_it_is_used() {
    let unused_since = |world: &mut World| {
        let Ok(Reply::Found(found)) = world.ask(Request::Named("t".to_owned(), NamedOp::Find))
        else {
            panic!("no topic")
        };
        found.times.unused_since_ns.get("s").copied()
    };
    let mut world = World::with(Durability::NonPersistent);
    world.pass_ns(10_300_000);
    let consumer = world.attach(0);
    world.flow(consumer, 1);
    assert_eq!(unused_since(&mut world), None);
    world.close(consumer);
    let since = unused_since(&mut world);
    let mut flow_times = BTreeSet::new();
    for _ in 0..10 {
        // The checks fall into different parts of a millisecond.
        world.pass_ns(1_000_100_000);
        assert_eq!(unused_since(&mut world), since);
        flow_times.insert(world.stats().last.flow_unix_ms);
    }
    assert_eq!(flow_times.len(), 2, "the statistics are not as steady");
    world.now.wall_ms += 60_000;
    assert_eq!(unused_since(&mut world), since);

    let consumer = world.attach(0);
    world.close(consumer);
    assert!(since.is_some() && unused_since(&mut world) > since);
}
