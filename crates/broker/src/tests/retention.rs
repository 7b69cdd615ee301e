//! Retention and backlog quotas.

use pelton_storage::{Durability, Position};

use super::world::World;
use crate::{
    BacklogPolicy, BacklogQuota, ConsumerId, Event, Handled, InitialPosition, Letter, Letters,
    OpenProducer, Options, Outcome, Policy, Publish, Refusal, Reply, Request, RequestError,
    Retention, SeekKind, SeekTo, ShardOp, SubscriptionKind, SubscriptionOp, TopicOp, TopicStats,
};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const ACTIONS: [BacklogPolicy; 3] = [
    BacklogPolicy::ProducerRequestHold,
    BacklogPolicy::ProducerException,
    BacklogPolicy::ConsumerBacklogEviction,
];
static BODY: [u8; 64 << 10] = [7; 64 << 10];

pub(super) fn keeps(minutes: i64, mb: i64) -> Policy {
    Policy {
        retention: Retention {
            retention_time_in_minutes: minutes,
            retention_size_in_mb: mb,
        },
        ..Policy::default()
    }
}

pub(super) fn limits(limit_size: i64, limit_time: i64, policy: BacklogPolicy) -> Policy {
    Policy {
        backlog_quota: BacklogQuota {
            limit_size,
            limit_time,
            policy,
        },
        ..Policy::default()
    }
}

impl World {
    fn topic_stats(&mut self) -> TopicStats {
        let Ok(Reply::Stats(mut stats)) = self.ask(Request::Shard(ShardOp::Stats)) else {
            panic!("no stats")
        };
        stats.topics.remove(0)
    }

    pub(super) fn stored(&mut self) -> u64 {
        self.topic_stats().entries
    }

    /// Publishes entries of 64 KiB.
    fn publish_large(&mut self, entries: usize) {
        for _ in 0..entries {
            self.publish_with(|entry| entry.body = &BODY);
        }
        // An inline log writes one slice per turn.
        for _ in 0..4 {
            self.run_until_idle();
        }
    }

    /// Publishes a 64 KiB entry. Returns `None` if the publish must be retried.
    fn offer_large(&mut self) -> Option<Outcome> {
        self.offer_sized(BODY.len(), 0)
    }

    /// Like [`World::offer_large`], for any size and delivery time.
    fn offer_sized(&mut self, bytes: usize, deliver_at_ms: u64) -> Option<Outcome> {
        let entry = Publish {
            body: &BODY[..bytes],
            deliver_at_ms,
            messages: 1,
            sequence: self.sequence,
            ..Publish::default()
        };
        let event = Event::Publish {
            producer: self.producer,
            entry: &entry,
        };
        if self.broker.handle(event, self.now) == Handled::Held {
            return None;
        }
        self.sequence += 1;
        self.receipts.clear();
        for _ in 0..4 {
            self.run_until_idle();
        }
        Some(self.receipts[0].outcome)
    }

    /// Publishes an entry that has to be accepted.
    pub(super) fn accept(&mut self, bytes: usize, deliver_at_ms: u64) {
        let outcome = self.offer_sized(bytes, deliver_at_ms);
        assert!(matches!(outcome, Some(Outcome::Stored(_))), "{outcome:?}");
    }

    /// Publishes `entries` of 1 kB, and acks what is delivered after each.
    fn store_and_ack(&mut self, entries: usize) {
        for _ in 0..entries {
            self.accept(1_000, 0);
            self.ack_all();
            self.got.clear();
        }
    }

    /// Checks that the quota's action meets the next entry, and returns the evicted messages.
    fn overflow(&mut self, action: BacklogPolicy) -> u64 {
        let outcome = self.offer_sized(1_000, 0);
        match action {
            BacklogPolicy::ProducerRequestHold => assert_eq!(outcome, None),
            BacklogPolicy::ProducerException => {
                assert_eq!(outcome, Some(Outcome::Refused(Refusal::BacklogQuota)))
            }
            BacklogPolicy::ConsumerBacklogEviction => {
                assert!(matches!(outcome, Some(Outcome::Stored(_))))
            }
        }
        self.stats().evicted_messages
    }

    fn reader(&mut self, slot: u32) -> ConsumerId {
        let reader = self.subscribe("reader", slot, |asked| {
            asked.durable = false;
            asked.kind = SubscriptionKind::Exclusive;
        });
        reader.unwrap()
    }

    fn got_entries(&mut self) -> Vec<u64> {
        let got = self.take_entries();
        got.into_iter().map(|(_, entry)| entry).collect()
    }
}

#[test]
fn acked_entries_are_trimmed_at_the_retention_time() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut world = World::with(durability);
        let consumer = world.attach(0);
        world.policy(keeps(2, -1));
        world.publish(10, 1);
        world.flow(consumer, 100);
        world.pass_until_ms(MINUTE_MS);
        world.publish(5, 1);
        world.run_until_idle();
        world.ack_all();
        assert_eq!(world.stored(), 15);
        let reader = world.reader(1);
        world.got.clear();
        world.flow(reader, 100);
        assert_eq!(world.got_entries().len(), 15, "a reader gets what is kept");
        world.pass_until_ms(2 * MINUTE_MS + 1);
        assert_eq!(world.stored(), 15, "the oldest is two minutes old");
        world.pass_until_ms(2 * MINUTE_MS + 2);
        assert_eq!(world.stored(), 5);
        world.pass_until_ms(3 * MINUTE_MS + 1);
        assert_eq!((world.stored(), world.broker.next_deadline()), (0, None));
    }
}

#[test]
fn retention_never_trims_unacked_entries() {
    let mut world = World::new();
    let consumer = world.attach(0);
    world.policy(keeps(1, 1));
    world.publish_large(40);
    world.flow(consumer, 10);
    world.ack_all();
    world.pass_until_ms(10 * MINUTE_MS);
    assert_eq!((world.stored(), world.stats().backlog_entries), (30, 30));
    world.flow(consumer, 100);
    world.ack_all();
    assert_eq!(world.stored(), 0);
}

#[test]
fn size_retention_trims_the_oldest_entries() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut world = World::with(durability);
        world.config.capped = true; // by commits
        let consumer = world.attach(0);
        world.policy(keeps(-1, 1));
        world.publish_large(10);
        world.flow(consumer, 1_000);
        world.ack_all();
        assert_eq!(world.stored(), 10);
        world.publish_large(10);
        world.ack_all();
        let stats = world.topic_stats();
        assert_eq!((stats.entries, stats.bytes), (16, 1 << 20));
        // Retained entries are visible to seeks and new subscriptions.
        let done = world.ask(Request::Subscription(
            world.topic,
            "s".to_owned(),
            SubscriptionOp::Seek(SeekTo::Start(InitialPosition::Earliest), SeekKind::Plain),
        ));
        assert!(matches!(done, Ok(Reply::Done)), "{done:?}");
        world.run_until_idle();
        assert_eq!(world.stats().backlog_entries, 16);
        let late = world.subscribe("late", 2, |_| {}).unwrap();
        world.got.clear();
        world.flow(late, 100);
        assert_eq!(world.got_entries(), (4..20).collect::<Vec<_>>());
    }
}

#[test]
fn retention_without_subscriptions_survives_restart() {
    let mut world = World::with(Durability::Synced);
    world.policy(keeps(-1, -1));
    world.publish(10, 1);
    for _ in 0..4 {
        world.run_until_idle();
    }
    assert_eq!(world.stored(), 10);
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.run_until_idle();
    assert_eq!(world.stored(), 10);
    world.policy(Policy::default());
    assert_eq!(world.stored(), 10, "they wait for a subscriber");
    world.pass_ns(61_000_000_000);
    world.policy(keeps(1, -1));
    assert_eq!(world.stored(), 0, "a policy holds for what is there");
}

#[test]
fn entries_that_a_reader_has_passed_are_kept_briefly() {
    let read = || {
        let mut world = World::in_memory(Options {
            read_retention: keeps(10, 1_024).retention,
            ..Options::default()
        });
        let reader = world.reader(0);
        world.flow(reader, 5);
        world.publish(7, 1);
        world.run_until_idle();
        world.ack_all();
        assert_eq!(world.stored(), 7);
        world
    };
    let mut world = read();
    world.pass_until_ms(9 * MINUTE_MS);
    let consumer = world.subscribe("s", 1, |_| {}).unwrap();
    world.got.clear();
    world.flow(consumer, 100);
    world.ack_all();
    assert_eq!(world.got_entries(), [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(world.stored(), 0, "it has its subscription now");

    let mut world = read();
    world.pass_until_ms(60 * MINUTE_MS);
    assert_eq!(world.stored(), 2, "nobody has passed these");
}

#[test]
fn a_stored_topic_refuses_at_its_bound_of_unclaimed_entries() {
    let options = Options {
        unclaimed_bytes_max: 10_000,
        ..Options::default()
    };
    let refused = Some(Outcome::Refused(Refusal::Unclaimed));
    let mut world = World::reopen_with(Default::default(), Durability::Synced, options);
    (0..10).for_each(|_| world.accept(1_000, 0));
    assert_eq!(world.offer_sized(1_000, 0), refused);

    let mut world = World::reopen_with(world.disk, Durability::Synced, options);
    assert_eq!(world.offer_sized(1_000, 0), refused);
    for name in [crate::ADMIN_READER_PREFIX, crate::CONSUME_READER_PREFIX] {
        let looker = world.subscribe(name, 0, |it| it.durable = false).unwrap();
        world.flow(looker, 10);
        (0..4).for_each(|_| _ = world.run_until_idle());
        assert_eq!(world.got.len(), 10);
        world.ack_all();
        world.got.clear();
        world.close(looker);
        assert_eq!(world.offer_sized(1_000, 0), refused);
    }

    let reader = world.reader(0);
    world.flow(reader, 3);
    (0..4).for_each(|_| _ = world.run_until_idle());
    world.ack_all();
    (0..3).for_each(|_| world.accept(1_000, 0));
    assert_eq!(world.offer_sized(1_000, 0), refused);
    world.subscribe("s", 1, |_| {}).unwrap();
    world.accept(1_000, 0);
    assert_eq!(world.stored(), 11);
}

#[test]
fn new_entries_evict_entries_retained_in_memory() {
    let mut world = World::new();
    let consumer = world.attach(0);
    world.policy(keeps(-1, -1));
    world.flow(consumer, u32::MAX);
    let mut most = 0;
    for _ in 0..10_000 {
        match world.offer_large() {
            Some(outcome) => assert!(matches!(outcome, Outcome::Stored(_))),
            None => {
                most = world.stored();
                world.run_until_idle();
                assert!(world.offer_large().is_some());
                break;
            }
        }
        world.ack_all();
        world.got.clear();
    }
    assert!(most > 100, "{most} entries are kept in the default memory");
    assert!(world.stored() < most);
}

#[test]
fn a_send_that_waits_for_the_disk_evicts_nothing_from_memory_topics() {
    let mut world = World::with(Durability::Synced);
    let durable = world.producer;
    let Ok(Reply::Topic(topic)) =
        world.ask(Request::open_topic("m".to_owned(), Durability::Memory))
    else {
        panic!("no topic")
    };
    let open = OpenProducer {
        slot: 1,
        ..OpenProducer::shared(topic, "p")
    };
    let Ok(Reply::Producer(opened)) = world.ask(Request::from(open)) else {
        panic!("no producer")
    };
    (world.topic, world.producer) = (topic, opened.id);
    world.policy(keeps(-1, -1));
    world.publish(5, 1);
    world.run_until_idle();

    (world.producer, world.sequence) = (durable, 0);
    super::waiting_letters::flood(&mut world);
    world.run_until_idle();
    let late = world.attach(0);
    assert_eq!(world.flow(late, 10), 5);
}

#[test]
fn incomplete_retention_policy_is_rejected() {
    let mut world = World::new();
    for (minutes, mb) in [(0, 1), (1, 0), (-2, 1), (1, -2)] {
        let policy = Box::new(keeps(minutes, mb));
        let topic = world.topic;
        let refused = world.ask(Request::Topic(topic, TopicOp::SetPolicy(policy)));
        assert!(matches!(refused, Err(RequestError::InvalidPolicy { .. })));
    }
}

#[test]
fn size_quota_blocks_producers() {
    let mut world = World::new();
    world.config.capped = true;
    let consumer = world.attach(0);
    world.policy(limits(4 * 65_536, -1, BacklogPolicy::ProducerRequestHold));
    world.publish_large(4);
    assert_eq!(world.stats().backlog_bytes, 4 * 65_536);
    assert_eq!(world.offer_large(), None);
    // A producer of the library would open, and wait with its first send.
    let asked = OpenProducer {
        slot: 1,
        encoding: pelton_storage::Encoding::Pulsar,
        ..OpenProducer::shared(world.topic, "p")
    };
    let refused = world.ask(asked.into());
    let holds = BacklogPolicy::ProducerRequestHold;
    assert!(
        matches!(&refused, Err(RequestError::BacklogQuota { policy, .. }) if *policy == holds),
        "{refused:?}"
    );
    // Each ack makes room for one entry, in whatever order.
    world.flow(consumer, 2);
    for at in [1, 0] {
        world.ack(consumer, world.got[at].1);
        world.run_until_idle();
        assert!(matches!(world.offer_large(), Some(Outcome::Stored(_))));
        assert_eq!(world.offer_large(), None);
    }
    // Non-durable subscriptions do not count towards the quota.
    world.close(consumer);
    world.reader(1);
    let unsubscribed = world.ask(Request::Subscription(
        world.topic,
        "s".to_owned(),
        SubscriptionOp::Delete,
    ));
    assert!(matches!(unsubscribed, Ok(Reply::Done)));
    assert!(matches!(world.offer_large(), Some(Outcome::Stored(_))));
}

#[test]
fn age_quota_is_reported_to_producers() {
    let mut world = World::new();
    world.config.capped = true;
    let consumer = world.attach(0);
    world.policy(limits(-1, 60, BacklogPolicy::ProducerException));
    world.publish_large(1);
    world.pass_until_ms(MINUTE_MS - 1);
    world.publish_large(1);
    world.pass_until_ms(MINUTE_MS + 1);
    let quota = Outcome::Refused(Refusal::BacklogQuota);
    assert_eq!(world.offer_large(), Some(quota));
    world.flow(consumer, 1);
    world.ack_all();
    assert!(matches!(world.offer_large(), Some(Outcome::Stored(_))));
    world.policy(limits(1, -1, BacklogPolicy::ProducerException));
    assert_eq!(world.offer_large(), Some(quota));
    world.policy(Policy::default());
    assert!(matches!(world.offer_large(), Some(Outcome::Stored(_))));
}

#[test]
fn a_subscription_that_becomes_the_slowest_counts_at_once() {
    let mut world = World::new();
    world.config.capped = true;
    let consumer = world.attach(0);
    let policy = Policy {
        retention: keeps(-1, -1).retention,
        ..limits(4 * 65_536, -1, BacklogPolicy::ProducerException)
    };
    world.policy(policy);
    world.flow(consumer, 100);
    for _ in 0..6 {
        assert!(matches!(world.offer_large(), Some(Outcome::Stored(_))));
        world.ack_all();
    }
    world.subscribe("late", 2, |_| {}).unwrap();
    let quota = Outcome::Refused(Refusal::BacklogQuota);
    assert_eq!(world.offer_large(), Some(quota));
}

#[test]
fn quota_evicts_the_oldest_entries_even_if_delivered() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut world = World::with(durability);
        world.config.capped = true;
        let consumer = world.attach(0);
        let quick = world.subscribe("quick", 1, |_| {}).unwrap();
        world.policy(limits(
            4 * 65_536,
            -1,
            BacklogPolicy::ConsumerBacklogEviction,
        ));
        world.flow(consumer, 3);
        world.flow(quick, 100);
        world.publish_large(2);
        let of_quick = |got: &&(ConsumerId, Position, u32, u32)| got.0 == quick;
        for position in world
            .got
            .iter()
            .filter(of_quick)
            .map(|got| got.1)
            .collect::<Vec<_>>()
        {
            world.ack(quick, position);
        }
        world.publish_large(6);
        let stats = world.topic_stats();
        let [slow, fast] = &stats.subscriptions[..] else {
            panic!("{stats:?}")
        };
        assert_eq!((slow.backlog_entries, slow.backlog_bytes), (4, 4 * 65_536));
        assert_eq!((slow.unacked_messages, slow.evicted_messages), (0, 4));
        assert_eq!((slow.acked_messages, fast.evicted_messages), (0, 2));
        world.got.clear();
        world.flow(consumer, 100);
        let got = world.got_entries();
        assert_eq!(
            got,
            [4, 5, 6, 7],
            "what is left, and a late ack is for nothing"
        );
    }
}

#[test]
fn age_quota_evicts_without_a_publish() {
    let mut world = World::new();
    world.attach(0);
    world.policy(limits(-1, 60, BacklogPolicy::ConsumerBacklogEviction));
    world.publish(3, 5);
    world.run_until_idle();
    world.pass_until_ms(MINUTE_MS / 2);
    world.publish(1, 5);
    world.run_until_idle();
    world.pass_until_ms(MINUTE_MS);
    assert_eq!(world.stats().backlog_messages, 20);
    world.pass_until_ms(MINUTE_MS + 1);
    let stats = world.stats();
    assert_eq!((stats.backlog_messages, stats.evicted_messages), (5, 15));
    world.pass_until_ms(3 * MINUTE_MS / 2);
    assert_eq!((world.stored(), world.broker.next_deadline()), (0, None));
}

#[test]
fn a_dead_letter_counts_towards_the_quota_of_its_topic() {
    let mut world = World::new();
    world.attach(0);
    world.policy(limits(10, 60, BacklogPolicy::ConsumerBacklogEviction));
    let deliver = |world: &mut World| {
        let letter = Letter {
            messages: 1,
            key_hash: 0,
            properties: Vec::new(),
            body: vec![1; 10],
            encoding: Default::default(),
        };
        let letters = Letters {
            topic: "t".to_owned(),
            durability: Durability::Synced,
            initial_subscription: "s".to_owned(),
            all: vec![letter],
            ..Letters::default()
        };
        let stored = world.ask(Request::Shard(ShardOp::DeadLetter(Box::new(letters))));
        assert!(matches!(stored, Ok(Reply::Letters(1))), "{stored:?}");
        world.run_until_idle();
        let stats = world.stats();
        (stats.backlog_messages, stats.evicted_messages)
    };
    assert_eq!(deliver(&mut world), (1, 0));
    assert_eq!(deliver(&mut world), (1, 1));
    world.pass_until_ms(MINUTE_MS + 1);
    assert_eq!(world.stats().evicted_messages, 2);
}

fn with_quota(durability: Durability, policy: Policy) -> (World, ConsumerId) {
    let mut world = World::with(durability);
    world.config.capped = true;
    let consumer = world.attach(0);
    world.policy(policy);
    world.flow(consumer, 1 << 20);
    (world, consumer)
}

#[test]
fn acked_entries_behind_a_delayed_or_slow_one_do_not_fill_the_quota() {
    for action in ACTIONS {
        for (durability, deliver_at_ms) in [
            (Durability::Synced, HOUR_MS),
            (Durability::Memory, HOUR_MS),
            (Durability::Synced, 0),
        ] {
            let (mut world, _) = with_quota(durability, limits(100_000, -1, action));
            world.accept(1_000, deliver_at_ms);
            world.got.clear();
            world.store_and_ack(200);
            let stats = world.stats();
            assert_eq!((stats.backlog_messages, stats.backlog_bytes), (1, 1_000));
            (0..99).for_each(|_| world.accept(1_000, 0));
            let stats = world.stats();
            assert_eq!((stats.evicted_messages, stats.backlog_bytes), (0, 100_000));
            let evicts = action == BacklogPolicy::ConsumerBacklogEviction;
            assert_eq!(world.overflow(action), u64::from(evicts));
            assert_eq!(world.stats().backlog_bytes, 100_000);
        }
    }
}

#[test]
fn the_quota_counts_unacked_entries_after_a_restart_and_a_move() {
    for action in ACTIONS {
        for durability in [Durability::Synced, Durability::Memory] {
            let (mut world, _) = with_quota(durability, limits(100_000, -1, action));
            world.accept(1_000, HOUR_MS);
            world.store_and_ack(200);
            world.pass_until_ms(1_000);
            if durability.is_stored() {
                world = World::reopen(world.disk, durability);
                world.config.capped = true;
                let consumer = world.attach(0);
                world.flow(consumer, 1 << 20);
            } else {
                world.carry();
            }
            world.store_and_ack(200);
            assert_eq!(world.stats().backlog_bytes, 1_000);
            assert_eq!(world.pass_until_ms(HOUR_MS + 1_000), 1);
        }
    }
}

#[test]
fn the_quota_applies_to_the_largest_backlog_and_not_the_earliest() {
    for action in ACTIONS {
        let (mut world, _) = with_quota(Durability::Memory, limits(10_000, -1, action));
        let other = world.subscribe("other", 1, |_| {}).unwrap();
        world.flow(other, 50);
        world.accept(1_000, 0);
        world.got.retain(|got| got.0 == other);
        world.store_and_ack(49 + 10);
        let evicted = u64::from(action == BacklogPolicy::ConsumerBacklogEviction);
        assert_eq!(world.overflow(action), 0);
        let subs = world.topic_stats().subscriptions;
        assert_eq!(subs[0].backlog_bytes, 1_000 * (1 + evicted));
        assert_eq!(
            (subs[1].backlog_bytes, subs[1].evicted_messages),
            (10_000, evicted)
        );
    }
}

#[test]
fn a_delayed_entry_ages_from_its_delivery_time() {
    for action in ACTIONS {
        let evicted = u64::from(action == BacklogPolicy::ConsumerBacklogEviction);
        // Without a consumer, dispatch has not looked at the entries.
        for is_attached in [true, false] {
            let (mut world, consumer) = with_quota(Durability::Memory, limits(-1, 60, action));
            if !is_attached {
                world.close(consumer);
            }
            world.accept(10, 2 * HOUR_MS);
            world.accept(20, HOUR_MS);
            world.pass_until_ms(HOUR_MS + MINUTE_MS - 2);
            world.accept(40, 3 * HOUR_MS);
            assert_eq!(world.stats().backlog_bytes, 70);
            world.pass_until_ms(HOUR_MS + MINUTE_MS + 2);
            assert_eq!(world.overflow(action), evicted);
            assert_eq!(world.stats().backlog_bytes, 70 + evicted * (1_000 - 20));
        }
        // A delayed entry does not shield the entries after it.
        let (mut world, _) = with_quota(Durability::Memory, limits(-1, 60, action));
        world.accept(10, HOUR_MS);
        world.accept(20, 0);
        world.pass_until_ms(MINUTE_MS + 3);
        assert_eq!(world.overflow(action), evicted);
        world.ack_all();
        world.store_and_ack(1);
        assert_eq!(world.stats().backlog_bytes, 10);
    }
}
