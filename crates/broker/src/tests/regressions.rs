//! Regression tests for bugs found by the simulator.

use pelton_flow::Granter;
use pelton_storage::{
    CursorState, Durability, Log, Options as LogOptions, Position, SubKey, TopicKey,
};

use super::world::World;
use crate::{
    Broker, DeliveryOp, Effect, Event, Handled, InitialPosition, MetaDone, MetaOp, Now, Options,
    Policy, Reply, Request, RequestError, RequestId, SeekKind, Settlement, ShardOp, Subscribe,
    SubscriptionKind, SubscriptionOp, TOPIC_PREFIX, TopicId, TopicOp, TopicRecord,
};

/// Creates a broker whose disk never responds and whose metadata writes the test completes.
fn durable() -> Broker {
    let log = Log::recover(LogOptions::default(), &[], &mut |_, _, _| Ok(0))
        .expect("nothing is a log that is new")
        .log;
    let options = Options {
        shard: 0,
        durable: true,
        ..Options::default()
    };
    Broker::new(log, options)
}

fn send(broker: &mut Broker, event: Event<'_>) {
    assert_eq!(broker.handle(event, Now::default()), Handled::Taken);
}

/// Drains the replies and metadata operations.
fn take(broker: &mut Broker) -> (Vec<Result<Reply, RequestError>>, Vec<MetaOp>) {
    let (mut replies, mut ops) = (Vec::new(), Vec::new());
    while let Some(effect) = broker.poll_effect() {
        match effect {
            Effect::Reply { reply, .. } => replies.push(reply),
            Effect::Meta(op) => ops.push(op),
            _ => {}
        }
    }
    (replies, ops)
}

fn end(broker: &mut Broker, op: &MetaOp, result: Result<(), String>) {
    let token = op.token;
    send(broker, Event::Meta(MetaDone { token, result }));
}

fn request(broker: &mut Broker, request: Request) {
    let id = RequestId(1);
    send(broker, Event::Request { id, request });
}

fn open_topic(broker: &mut Broker) -> TopicId {
    let (name, durability) = ("t".to_owned(), Durability::Synced);
    request(broker, Request::open_topic(name, durability));
    let (_, ops) = take(broker);
    end(broker, &ops[0], Ok(()));
    match take(broker).0.pop() {
        Some(Ok(Reply::Topic(topic))) => topic,
        other => panic!("{other:?}"),
    }
}

fn subscribe(broker: &mut Broker, topic: TopicId, slot: u32) {
    let asked = Subscribe {
        consumer: format!("c{slot}"),
        slot,
        ..Subscribe::shared(topic, "s", Granter::pair().1)
    };
    request(broker, Request::from(asked));
}

#[test]
fn second_consumer_retries_failed_subscription_creation() {
    let mut broker = durable();
    let topic = open_topic(&mut broker);
    subscribe(&mut broker, topic, 0);
    subscribe(&mut broker, topic, 1);
    let (replies, ops) = take(&mut broker);
    assert!(replies.is_empty(), "both wait for the record: {replies:?}");
    assert_eq!(ops.len(), 1, "a topic has one write under way");
    end(&mut broker, &ops[0], Err("no".to_owned()));
    let (replies, ops) = take(&mut broker);
    assert!(
        matches!(replies[..], [Err(RequestError::Metadata { .. })]),
        "{replies:?}"
    );
    end(&mut broker, &ops[0], Ok(()));
    let (replies, _) = take(&mut broker);
    assert!(
        matches!(replies[..], [Ok(Reply::Consumer(id))] if id.slot == 1),
        "{replies:?}"
    );
}

#[test]
fn orphaned_cursor_id_is_not_reused() {
    let mut broker = durable();
    let orphan = CursorState {
        attempts: Vec::new(),
        topic: TopicKey(1),
        sub: SubKey(7),
        mark_delete: None,
        acked: Default::default(),
        partial: Vec::new(),
    };
    broker.restore(&[], &[orphan], Now::default()).unwrap();
    let topic = open_topic(&mut broker);
    subscribe(&mut broker, topic, 0);
    let (_, ops) = take(&mut broker);
    let written = ops[0].writes.iter();
    let mut records = written.filter(|(key, _)| key.starts_with(TOPIC_PREFIX));
    let (key, value) = records.next().unwrap();
    let record = TopicRecord::decode(key, value.as_deref().unwrap()).unwrap();
    assert!(record.subscriptions[0].key > 7, "{record:?}");
}

#[test]
fn a_run_of_acks_whose_start_is_trimmed_acks_the_rest() {
    let mut world = World::new();
    let c = world.attach(0);
    world.publish(8, 1);
    world.flow(c, 8);
    let first = world.got[0].1;
    world.ack(c, first);
    world.run_until_idle();
    let (consumer, entries) = (c, 4);
    world.send_from(consumer, Settlement::AckRun(first, entries));
    assert_eq!(world.stats().backlog_entries, 4);
}

#[test]
fn redeliver_all_from_a_standby_does_not_rewind_the_active() {
    let mut world = World::new();
    world.config.kind = SubscriptionKind::Failover;
    let ids = [world.attach(0), world.attach(1)];
    world.publish(3, 1);
    for id in ids {
        world.flow(id, 10);
    }
    let active = world.got[0].0;
    let consumer = ids.into_iter().find(|&id| id != active).unwrap();
    world.send_from(consumer, Settlement::NackAll);
    world.run_until_idle();
    assert_eq!(world.got.len(), 3, "each came once: {:?}", world.got);
}

#[test]
fn a_cap_that_resumes_at_its_limit_lets_nothing_through_at_it() {
    let mut world = World::new();
    world.policy(Policy {
        max_unacked_messages_per_consumer: 2,
        max_unacked_messages_unblock_ratio: 1.0,
        ..Policy::default()
    });
    world.config.capped = true;
    let c = world.attach(0);
    world.publish(5, 1);
    world.flow(c, 10);
    world.attach(1); // who is blocked is looked at again
    world.run_until_idle();
    assert_eq!(world.got.len(), 2);
    let first = world.got[0].1;
    world.ack(c, first);
    world.run_until_idle();
    assert_eq!(world.got.len(), 3);
}

#[test]
fn failed_policy_write_does_not_affect_later_ones() {
    let cap = |broker: &mut Broker, topic: TopicId, max: u64| {
        let policy = Box::new(Policy {
            max_unacked_messages_per_consumer: max,
            ..Policy::default()
        });
        request(broker, Request::Topic(topic, TopicOp::SetPolicy(policy)));
    };
    let in_use = |broker: &Broker| {
        broker.topics()[crate::TopicId(0)]
            .policy()
            .max_unacked_messages_per_consumer
    };
    let mut broker = durable();
    let topic = open_topic(&mut broker);
    (1..=3).for_each(|max| cap(&mut broker, topic, max));
    for (result, then) in [
        (Err("no".to_owned()), 50_000),
        (Ok(()), 2),
        (Err("no".to_owned()), 2),
    ] {
        let op = take(&mut broker).1.remove(0);
        end(&mut broker, &op, result);
        assert_eq!(in_use(&broker), then);
    }
}

#[test]
fn exclusive_consumer_replays_shared_nacks_immediately_in_order() {
    let mut world = World::new();
    world.config.capped = true;
    let shared = world.attach(0);
    world.publish(3, 1);
    world.flow(shared, 10);
    let first = world.got[0].1;
    world.apply(shared, first, DeliveryOp::NackLater(crate::Delay(60_000)));
    world.close(shared);
    world.got.clear();
    world.config.kind = SubscriptionKind::Exclusive;
    let exclusive = world.attach(0);
    world.flow(exclusive, 10);
    let got: Vec<_> = world
        .got
        .iter()
        .map(|&(_, at, _, count)| (at, count))
        .collect();
    let expected = [0, 1, 2].map(|at| {
        let entry = first.entry + at;
        (Position { entry, ..first }, 0)
    });
    assert_eq!(got, expected);
}

#[test]
fn subscribe_reply_precedes_the_reset_of_an_early_seek() {
    let mut broker = durable();
    let topic = open_topic(&mut broker);
    subscribe(&mut broker, topic, 0);
    let (_, ops) = take(&mut broker);
    let to = InitialPosition::Earliest.into();
    let subscription = "s".to_owned();
    request(
        &mut broker,
        Request::Subscription(
            topic,
            subscription,
            SubscriptionOp::Seek(to, SeekKind::Plain),
        ),
    );
    end(&mut broker, &ops[0], Ok(()));
    let mut told = None;
    while let Some(effect) = broker.poll_effect() {
        match effect {
            Effect::Reply { reply, .. } => {
                let Ok(Reply::Consumer(id)) = reply else {
                    panic!("{reply:?}")
                };
                told = Some(id);
            }
            Effect::Reset { consumer, .. } => {
                assert_eq!(told, Some(consumer));
                return;
            }
            _ => {}
        }
    }
    panic!("nobody sought");
}

#[test]
fn reader_continues_after_its_deferred_entries_are_trimmed() {
    let mut world = World::new();
    world.policy(Policy {
        key_shared_look_ahead_msg_in_replay_threshold_per_consumer: 1,
        subscription_key_shared_use_consistent_hashing: false,
        ..Policy::default()
    });
    world.config.capped = true;
    let reader = |asked: &mut Subscribe| {
        (asked.durable, asked.kind) = (false, SubscriptionKind::KeyShared);
    };
    world.subscribe("r", 0, reader).unwrap();
    let low = world.subscribe("r", 1, reader).unwrap();
    let durable = world.subscribe("s", 2, |_| {}).unwrap();
    // The first consumer owns the upper half of the keys and has no permits.
    (0..2).for_each(|_| world.publish_keyed(60_000, 1));
    world.publish_keyed(1, 1);
    world.flow(low, 10);
    assert!(world.got.is_empty(), "two wait: as far as it may look");
    world.flow(durable, 2);
    world.ack_all();
    let last = world.got.last().map(|&(who, at, ..)| (who, at.entry));
    assert_eq!(last, Some((low, 2)), "{:?}", world.got);
}

#[test]
fn a_second_request_to_terminate_does_not_rely_on_the_first() {
    let mut broker = durable();
    let topic = open_topic(&mut broker);
    (0..2).for_each(|_| request(&mut broker, Request::Topic(topic, TopicOp::Terminate)));
    let first = take(&mut broker).1.remove(0);
    end(&mut broker, &first, Err("no".to_owned()));
    let (replies, ops) = take(&mut broker);
    assert!(matches!(replies[..], [Err(_)]));
    end(&mut broker, &ops[0], Ok(()));
    assert!(matches!(take(&mut broker).0[..], [Ok(Reply::Done)]));
    assert!(broker.topics()[crate::TopicId(0)].is_terminated());
}

#[test]
fn entries_before_the_first_subscription_are_trimmed() {
    let mut world = World::new();
    world.publish(3, 1);
    let latest = |asked: &mut Subscribe| asked.initial = InitialPosition::Latest;
    world.subscribe("s", 0, latest).unwrap();
    world.run_until_idle();
    let Ok(Reply::Stats(stats)) = world.ask(Request::Shard(ShardOp::Stats)) else {
        panic!("no stats")
    };
    assert_eq!(stats.topics[0].entries, 0);
}
