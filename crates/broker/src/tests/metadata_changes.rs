//! Metadata changes apply once stored. Meanwhile, other requests for the topic are queued.

use std::collections::BTreeSet;

use pelton_storage::Durability;

use super::explain::run_until_durable;
use super::world::World;
use crate::{
    BacklogQuota, ConsumerOp, Event, InitialPosition, LastPosition, NamedOp, OpenProducer, Outcome,
    Policy, ProducerAccess, Refusal, Reply, Request, RequestError, SeekKind, Subscribe,
    SubscriptionKind, SubscriptionOp, TopicOp,
};

fn delete() -> Request {
    Request::Named("t".to_owned(), NamedOp::Delete)
}

fn open() -> Request {
    Request::open_topic("t".to_owned(), Durability::Synced)
}

fn unsubscribe(world: &World, name: &str) -> Request {
    Request::Subscription(world.topic, name.to_owned(), SubscriptionOp::Delete)
}

fn subscribe(world: &World, name: &str, slot: u32) -> Request {
    let (_, account) = pelton_flow::Granter::pair();
    Request::from(Subscribe {
        consumer: format!("c{slot}"),
        slot,
        ..Subscribe::shared(world.topic, name, account)
    })
}

/// Returns the outcomes of the replies since the last call.
fn answers(world: &mut World) -> Vec<&'static str> {
    world.run_until_idle();
    let replies = std::mem::take(&mut world.replies);
    let name = |reply: Result<Reply, RequestError>| match reply {
        Ok(Reply::Topic(_)) => "topic",
        Ok(Reply::Consumer(_)) => "consumer",
        Ok(Reply::Producer(_)) => "producer",
        Ok(Reply::LastPosition(LastPosition { .. })) => "position",
        Ok(_) => "done",
        Err(RequestError::Metadata { .. }) => "metadata",
        Err(RequestError::NotFound { .. }) => "not found",
        Err(RequestError::InUse { .. }) => "in use",
        Err(RequestError::Terminated { .. }) => "terminated",
        Err(other) => panic!("{other}"),
    };
    replies.into_iter().map(name).collect()
}

/// Creates a durable topic with ten entries, four of them acked, and no clients. Later metadata
/// writes stay in flight.
fn world() -> World {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true; // entries are not delivered until stored
    let consumer = world.attach(0);
    world.publish(10, 1);
    world.store();
    world.flow(consumer, 4);
    world.ack_all();
    world
        .ask(Request::Consumer(consumer, ConsumerOp::FlushAcks))
        .unwrap();
    world.close(consumer);
    let producer = world.producer;
    world.ask(Request::CloseProducer { producer }).unwrap();
    world.got.clear();
    world.receipts.clear();
    world.disk.holds_meta = true;
    world
}

impl World {
    /// Runs until everything is stored. An inline log writes one slice per turn.
    fn store(&mut self) {
        for _ in 0..4 {
            self.run_until_idle();
        }
    }
}

/// Returns the entries delivered to a new consumer.
fn rest(world: &mut World) -> Vec<u64> {
    world.disk.holds_meta = false;
    let consumer = world.attach(0);
    world.flow(consumer, 100);
    let entries = world.take_entries();
    entries.into_iter().map(|(_, entry)| entry).collect()
}

#[test]
fn failed_removal_changes_nothing() {
    for ask in [
        |_: &World| delete(),
        |world: &World| unsubscribe(world, "s"),
    ] {
        let mut world = world();
        world.begin(ask(&world));
        world.run_until_idle();
        assert_eq!(world.stats().backlog_messages, 6, "it is not made yet");
        world.disk.end_meta(false);
        assert_eq!(answers(&mut world), ["metadata"]);
        assert_eq!(rest(&mut world), [4, 5, 6, 7, 8, 9]);
        let mut world = World::reopen(world.disk, Durability::Synced);
        assert_eq!(rest(&mut world), [4, 5, 6, 7, 8, 9], "nor from the disk");
    }
}

#[test]
fn removal_applies_once_stored() {
    let mut deleted = world();
    deleted.begin(delete());
    assert_eq!(answers(&mut deleted), [""; 0]);
    deleted.disk.end_meta(true);
    // Its state in the log is removed at the same time.
    assert_eq!(
        deleted.ask(delete()).unwrap_err().to_string(),
        "no topic \"t\""
    );

    let mut left = world();
    left.begin(unsubscribe(&left, "s"));
    assert_eq!(answers(&mut left), [""; 0]);
    left.disk.end_meta(true);
    assert_eq!(answers(&mut left), ["done"]);
    let stats = left.broker.stats();
    assert!(stats.topics[0].subscriptions.is_empty());
    assert_eq!(stats.topics[0].entries, 0, "nobody needs them");
}

#[test]
fn requests_for_a_busy_topic_run_in_order() {
    let last_position = |world: &World| {
        Request::Subscription(world.topic, "s".to_owned(), SubscriptionOp::LastPosition)
    };
    let seek = |world: &World| {
        Request::Subscription(
            world.topic,
            "s".to_owned(),
            SubscriptionOp::Seek(InitialPosition::Latest.into(), SeekKind::Plain),
        )
    };
    for well in [true, false] {
        let mut world = world();
        world.begin(unsubscribe(&world, "s"));
        world.begin(last_position(&world));
        world.begin(seek(&world));
        world.begin(subscribe(&world, "s", 0));
        world.begin(delete());
        world.begin(open());
        assert_eq!((answers(&mut world), world.disk.metas_held()), (vec![], 1));
        world.disk.end_meta(well);
        if well {
            // A new subscription of that name has to be stored first.
            assert_eq!(answers(&mut world), ["done", "not found", "not found"]);
            world.disk.end_meta(true);
            assert_eq!(answers(&mut world), ["consumer", "in use", "topic"]);
            assert_eq!(world.stats().backlog_messages, 0, "nobody kept them for it");
        } else {
            let expected = [
                "metadata", "position", "consumer", "in use", "topic", "done",
            ];
            assert_eq!(answers(&mut world), expected);
            assert_eq!(world.stats().backlog_messages, 0, "the seek is done");
        }
        assert_eq!(world.disk.metas_held(), 0);
    }
}

#[test]
fn stale_request_does_not_reach_a_recreated_topic() {
    let mut world = world();
    world.begin(delete());
    world.begin(subscribe(&world, "s", 0));
    world.begin(open());
    world.begin(OpenProducer::shared(world.topic, "p").into());
    world.run_until_idle();
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["done", "not found"]);
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["topic", "not found"]);
    assert_eq!(world.broker.stats().topics[0].entries, 0);
}

#[test]
fn data_path_continues_during_a_metadata_write() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    let (a, b) = (world.attach(0), world.attach(1));
    world.disk.holds_meta = true;
    let policy = Box::new(Policy {
        message_ttl_seconds: 3_600,
        ..Policy::default()
    });
    world.begin(Request::Topic(world.topic, TopicOp::SetPolicy(policy)));
    world.publish(4, 1);
    world.store();
    assert_eq!(world.flow(a, 2), 2);
    world.ack_all();
    assert_eq!(
        world.broker.stats().topics[0].subscriptions[0].backlog_messages,
        2
    );
    // Its unacked entries are redelivered immediately.
    assert_eq!(world.flow(b, 1), 1);
    let got = world.got.len();
    world.begin(Request::Consumer(b, ConsumerOp::Close));
    assert_eq!(answers(&mut world), ["done"]);
    assert_eq!(world.flow(a, 2), 2);
    assert_eq!(world.got[got].1, world.got[got - 1].1);
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["done"]);
}

#[test]
fn topic_accepts_entries_until_termination_is_stored() {
    let mut world = World::with(Durability::Synced);
    world.disk.holds_meta = true;
    let topic = world.topic;
    let late = || OpenProducer {
        slot: 1,
        ..OpenProducer::shared(topic, "late")
    };
    world.begin(Request::Topic(topic, TopicOp::Terminate));
    world.begin(late().into());
    for well in [false, true] {
        world.publish(1, 1);
        world.store();
        assert!(matches!(
            world.receipts.pop().unwrap().outcome,
            Outcome::Stored(_)
        ));
        world.disk.end_meta(well);
        match well {
            false => {
                assert_eq!(answers(&mut world), ["metadata", "producer"]);
                world.begin(Request::Topic(topic, TopicOp::Terminate));
                world.begin(late().into());
            }
            true => assert_eq!(answers(&mut world), ["done", "terminated"]),
        }
    }
    world.publish(1, 1);
    world.run_until_idle();
    let outcome = world.receipts.pop().unwrap().outcome;
    assert_eq!(outcome, Outcome::Refused(Refusal::Terminated));
}

#[test]
fn failed_fence_leaves_producers_attached() {
    let mut world = World::with(Durability::Synced);
    let take = |access, slot| -> Request {
        OpenProducer {
            access,
            slot,
            ..OpenProducer::shared(world.topic, "p")
        }
        .into()
    };
    let waits = take(ProducerAccess::WaitForExclusive, 1);
    let fences = [(); 2].map(|()| take(ProducerAccess::ExclusiveWithFencing, 2));
    world.disk.holds_meta = true;
    world.begin(waits);
    let [first, second] = fences;
    world.begin(first);
    world.run_until_idle();
    world.disk.end_meta(false);
    assert_eq!(answers(&mut world), ["metadata"]);
    world.publish(1, 1);
    world.store();
    assert!(world.fenced.is_empty());
    assert!(matches!(
        world.receipts.pop().unwrap().outcome,
        Outcome::Stored(_)
    ));
    // The last producer closes during the write. The waiting one attaches after it fails.
    world.begin(second);
    let producer = world.producer;
    world.begin(Request::CloseProducer { producer });
    assert_eq!(answers(&mut world), ["done"]);
    world.disk.end_meta(false);
    assert_eq!(answers(&mut world), ["metadata"]);
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["producer"]);
}

#[test]
fn removal_survives_a_crash_before_the_log_records_it() {
    let mut world = world();
    world.begin(delete());
    world.run_until_idle();
    world.disk.store_unheard();
    let mut world = World::reopen(world.disk, Durability::Synced);
    let stats = world.broker.stats();
    assert_eq!((stats.topics.len(), stats.topics[0].entries), (1, 0));
    assert!(stats.topics[0].subscriptions.is_empty());
    assert_eq!(rest(&mut world), [0; 0]);

    let mut world = self::world();
    world.begin(unsubscribe(&world, "s"));
    world.run_until_idle();
    world.disk.store_unheard();
    let mut world = World::reopen(world.disk, Durability::Synced);
    assert!(world.broker.stats().topics[0].subscriptions.is_empty());
    world.run_until_idle();
    // The crash has preceded their trim, so they wait for the next subscriber.
    assert!(world.broker.stats().topics[0].entries > 0);
}

#[test]
fn shutdown_waits_for_active_and_queued_changes() {
    let mut world = world();
    world.begin(unsubscribe(&world, "s"));
    world.begin(subscribe(&world, "s", 0));
    world.run_until_idle();
    world.broker.close();
    world.run_until_idle();
    assert!(!world.broker.is_quiescent());
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["done"]);
    assert!(!world.broker.is_quiescent());
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["consumer"]);
    world.store();
    assert!(world.broker.is_quiescent());
    let recovered = world.disk.reopened().recover();
    assert!(recovered.report.clean, "nothing lies behind the mark");
}

#[test]
fn unavailable_key_ranges_are_rejected_before_any_write() {
    let mut world = world();
    let Request::Subscribe(mut asked) = subscribe(&world, "new", 0) else {
        unreachable!()
    };
    asked.kind = SubscriptionKind::KeyShared;
    let range = |first, last| crate::keys::KeyRange { first, last };
    asked.key_shared.ranges = vec![range(0, 10), range(5, 20)];
    world.send(Event::Request {
        id: crate::RequestId(1),
        request: Request::Subscribe(asked),
    });
    world.run_until_idle();
    let refused = world.replies.pop();
    assert!(matches!(refused, Some(Err(RequestError::KeyRanges { .. }))));
    assert_eq!(world.disk.metas_held(), 0);
    assert_eq!(world.broker.stats().topics[0].subscriptions.len(), 1);
}

/// Creates subscription "s" after five entries that another subscription retains.
fn latest() -> World {
    let mut world = World::with(Durability::Synced);
    world.subscribe("keeps", 1, |_| {}).unwrap();
    world.publish(5, 1);
    run_until_durable(&mut world);
    let latest = crate::InitialPosition::Latest;
    world
        .subscribe("s", 0, |asked| asked.initial = latest)
        .unwrap();
    world
}

fn backlog_of_latest(world: &World) -> u64 {
    let mut subs = world
        .broker
        .stats()
        .topics
        .remove(0)
        .subscriptions
        .into_iter();
    subs.find(|sub| sub.name == "s").unwrap().backlog_messages
}

#[test]
fn a_confirmed_subscription_keeps_its_start_through_crashes_and_other_changes() {
    for changes in [false, true] {
        let mut world = latest();
        for life in 0..3 {
            if changes {
                world.subscribe(&format!("other{life}"), 2, |_| {}).unwrap();
            }
            world = World::reopen(world.disk, Durability::Synced);
            assert_eq!(backlog_of_latest(&world), 0);
        }
    }
}

#[test]
fn seek_before_the_start_survives_later_checkpoints() {
    let mut world = latest();
    world.seek_earliest();
    for life in 1..4 {
        // Several segments, each with its checkpoint.
        for _ in 0..200 {
            world.publish(1, 1);
            run_until_durable(&mut world);
        }
        world = World::reopen(world.disk, Durability::Synced);
        assert_eq!(backlog_of_latest(&world), 5 + life * 200);
    }
}

#[test]
fn settings_are_written_only_if_the_record_changes() {
    let mut world = World::with(Durability::Synced);
    world.disk.holds_meta = true;
    let topic = world.topic;
    let apply = |settings: &Policy| {
        let (policy, age_quota) = (Box::new(settings.clone()), settings.age_quota);
        let revert = BTreeSet::new();
        Request::Topic(
            topic,
            TopicOp::ApplyPolicy {
                policy,
                age_quota,
                revert,
            },
        )
    };
    let mut settings = Policy {
        age_quota: Some(BacklogQuota::default()),
        ..Policy::default()
    };
    world.begin(apply(&settings));
    assert_eq!(answers(&mut world), ["done"]);
    assert_eq!(*world.broker.topics()[topic].policy(), settings);

    settings.message_ttl_seconds = 5;
    world.begin(apply(&settings));
    assert!(answers(&mut world).is_empty());
    world.disk.end_meta(true);
    assert_eq!(answers(&mut world), ["done"]);
    assert_eq!(*world.broker.topics()[topic].policy(), settings);
}
