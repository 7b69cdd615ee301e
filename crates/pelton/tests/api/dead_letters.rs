//! Rejection, redelivery limits, and dead-letter topics on the same or another shard.

use std::time::Duration;

use pelton::error::ReceiptError;
use pelton::policy::BacklogPolicy;
use pelton::{
    Consumer, DeadLetter, Driver, Durability, Engine, InitialPosition, Message, Policy, Producer,
    SubscriptionKind, Topic, Verdict,
};
use pelton_shard::broker::update;

use crate::common::{LONG, eventually, memory, shared, small};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

fn policy(max_redeliver_count: u32) -> Policy {
    update!(Policy {
        dead_letter: Some(DeadLetter {
            max_redeliver_count,
            ..DeadLetter::default()
        }),
        ..Policy::default()
    })
}

/// Returns the payloads and reasons in a dead-letter topic.
fn dead(
    engine: &Engine,
    topic: &str,
    durability: Durability,
    count: usize,
) -> Vec<(Vec<u8>, String)> {
    let name = format!("{topic}-s-DLQ");
    let topic = engine.topic(&name).durability(durability).open().unwrap();
    let mut consumer = topic.subscribe("dlq").open().unwrap();
    let letters = (0..count).map(|_| {
        let delivery = consumer.recv_timeout(LONG).unwrap().expect("a dead letter");
        let reason = delivery.entry().properties().get("PELTON_REASON");
        let letter = (delivery.payload().to_vec(), reason.unwrap().to_owned());
        delivery.ack();
        letter
    });
    let letters = letters.collect();
    assert!(
        consumer.try_recv().unwrap().is_none(),
        "unexpected dead letter"
    );
    letters
}

fn rejecting(topic: &Topic, subscription: &str) -> pelton::HandlerGuard {
    topic
        .subscribe(subscription)
        .kind(SubscriptionKind::Shared)
        .initial(InitialPosition::Earliest)
        .handler(|entry| match entry.payload() {
            b"bad" => Verdict::Reject,
            _ => Verdict::Ack,
        })
        .unwrap()
}

#[test]
fn a_rejected_delivery_goes_to_the_dead_letter_topic() {
    let engine = memory();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    topic.update_policy(|it| *it = policy(0)).unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer
        .send_message(Message::from("bad").key(b"k"))
        .unwrap();
    producer.send("good").unwrap();
    let bad = consumer.recv_timeout(LONG).unwrap().unwrap();
    assert_eq!(
        (bad.payload(), bad.entry().properties().count()),
        (&b"bad"[..], 0)
    );
    bad.reject();
    let good = consumer.recv_timeout(LONG).unwrap().unwrap();
    assert_eq!(good.payload(), b"good");
    good.ack();
    let stats = eventually(&engine, ("t", "s"), |s| s.backlog_messages == 0);
    assert_eq!((stats.dead_lettered_messages, stats.acked_messages), (1, 1));
    let letters = dead(&engine, "t", Durability::Memory, 1);
    assert_eq!(letters, [(b"bad".to_vec(), "rejected".to_owned())]);
}

#[test]
fn a_message_nacked_too_often_is_dead_lettered() {
    let engine = memory();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    topic.update_policy(|it| *it = policy(2)).unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer.send("poison").unwrap();
    for count in 0..=2 {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        assert_eq!(delivery.redelivery_count(), count);
        delivery.nack();
    }
    eventually(&engine, ("t", "s"), |s| s.dead_lettered_messages == 1);
    let letters = dead(&engine, "t", Durability::Memory, 1);
    assert_eq!(
        letters,
        [(b"poison".to_vec(), "max_redeliveries".to_owned())]
    );
}

#[test]
fn a_handler_rejects_and_copies_reach_topics_of_every_shard() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let names: Vec<String> = (0..8).map(|n| format!("t{n}")).collect();
    let topics = names.iter().map(|name| {
        let topic = engine.topic(name).open().unwrap();
        topic.update_policy(|it| *it = policy(0)).unwrap();
        let guard = rejecting(&topic, "s");
        let mut producer = topic.producer().open().unwrap();
        for payload in ["good", "bad", "good", "bad"] {
            producer.send(payload).unwrap();
        }
        producer.flush().unwrap();
        guard
    });
    let _guards: Vec<_> = topics.collect();
    let shard_of = |name: &str| engine.topic(name).open().unwrap().shard();
    let mut crossed = 0;
    for name in &names {
        let stats = eventually(&engine, (name, "s"), |s| s.backlog_messages == 0);
        assert_eq!((stats.dead_lettered_messages, stats.acked_messages), (2, 2));
        let letters = dead(&engine, name, Durability::Memory, 2);
        assert!(letters.iter().all(|(payload, _)| payload == b"bad"));
        crossed += u32::from(shard_of(name) != shard_of(&format!("{name}-s-DLQ")));
    }
    assert!((1..8).contains(&crossed), "{crossed} went to another shard");
}

#[test]
fn a_dead_letter_outlives_a_restart_and_its_original_does_not() {
    let directory = tempfile::tempdir().unwrap();
    {
        let engine = small(directory.path()).open().unwrap();
        let (topic, mut consumer) = shared(&engine, "t", "s");
        topic.update_policy(|it| *it = policy(0)).unwrap();
        let mut producer = topic.producer().open().unwrap();
        for n in 0..100u8 {
            producer.send([n]).unwrap();
        }
        for _ in 0..100 {
            consumer.recv_timeout(LONG).unwrap().unwrap().reject();
        }
        eventually(&engine, ("t", "s"), |s| s.dead_lettered_messages == 100);
        assert!(engine.shutdown(LONG).shards.iter().all(|shard| shard.clean));
    }
    let engine = small(directory.path()).open().unwrap();
    let (_topic, mut consumer) = shared(&engine, "t", "s");
    let letters = dead(&engine, "t", Durability::Synced, 100);
    let payloads: Vec<u8> = letters.iter().map(|(payload, _)| payload[0]).collect();
    assert_eq!(payloads, (0..100).collect::<Vec<_>>());
    assert!(consumer.try_recv().unwrap().is_none());
}

#[test]
fn an_entry_of_the_maximum_size_can_be_a_dead_letter() {
    let dir = tempfile::tempdir().unwrap();
    // The limit is that of the option, of a segment, and of a memory topic's largest buffer.
    let limits = [
        (Engine::in_memory().entry_bytes_max(1_000), true),
        (small(dir.path()), true),
        (Engine::in_memory().memory_backlog_bytes(128 << 10), false),
    ];
    for (builder, has_room_for_origin) in limits {
        let engine = builder.open().unwrap();
        let (topic, mut consumer) = shared(&engine, "t", "s");
        topic.update_policy(|it| *it = policy(0)).unwrap();
        let (_, mut dead) = shared(&engine, "t-s-DLQ", "dlq");
        let mut producer = topic.producer().open().unwrap();
        let bytes = vec![7; 128 << 10];
        let mut lengths = (1..bytes.len()).rev();
        let largest = lengths.find(|&it| producer.send(&bytes[..it]).is_ok());
        consumer.recv().unwrap().reject();
        let letter = dead.recv_message_timeout(LONG).unwrap().expect("a letter");
        assert!(letter.payload() == &bytes[..largest.unwrap()]);
        assert_eq!(letter.property("REAL_TOPIC").is_some(), has_room_for_origin);
        let warnings = engine
            .metrics()
            .unwrap()
            .merged()
            .counters
            .warnings(pelton::diagnostics::Warning::OriginDropped);
        assert_eq!(warnings, u64::from(!has_room_for_origin));
    }
}

#[test]
fn a_dead_letter_holds_only_the_unacked_messages_of_its_batch() {
    let engine = memory();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    topic.update_policy(|it| *it = policy(0)).unwrap();
    let (_, mut dead) = shared(&engine, "t-s-DLQ", "dlq");
    let messages = ["a", "b", "c"].map(|it| Message::from(it).key(it.as_bytes()));
    (topic
        .producer()
        .allow_mixed_keys()
        .open()
        .unwrap()
        .send_batch(messages))
    .unwrap();
    let [a, b, c] = [(); 3].map(|()| consumer.recv_message().unwrap());
    a.ack();
    b.reject();
    c.reject();
    let letter = dead.recv_timeout(LONG).unwrap().expect("a letter");
    assert_eq!(Vec::from_iter(letter.messages()), messages[1..]);
    assert_eq!(letter.key_hash(), pelton::producers::key_hash(b"b"));
}

#[test]
fn dead_letters_reach_the_subscribers_of_a_partitioned_topic() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let partitioned = engine.topic("t-s-DLQ").open_partitioned(3).unwrap();
    let mut dead = partitioned.subscribe("all").open().unwrap();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    topic.update_policy(|it| *it = policy(0)).unwrap();
    topic.producer().open().unwrap().send("bad").unwrap();
    consumer.recv().unwrap().reject();
    let letter = dead.recv_timeout(LONG).unwrap().expect("a letter");
    assert_eq!(letter.payload(), b"bad");
}

/// A simulated engine with little memory, and queues whose jobs are all rejected.
struct Failing {
    engine: Engine,
    driver: Driver,
    queues: Vec<(Producer, Consumer)>,
}

impl Failing {
    const BACKLOG_BYTES: u64 = 2 << 20;

    fn new() -> Failing {
        let world = Engine::simulated(1).memory_backlog_bytes(Failing::BACKLOG_BYTES);
        let (engine, driver) = world.open().unwrap();
        let queues = Vec::new();
        Failing {
            engine,
            driver,
            queues,
        }
    }

    /// Opens a memory topic, or each of its partitions.
    fn open(&mut self, name: &str, partitions: u32) -> Vec<Topic> {
        let topic = self.engine.topic(name).durability(Durability::Memory);
        if partitions == 0 {
            return vec![self.driver.run_until(topic.begin()).unwrap()];
        }
        let topic = self.driver.run_until(topic.begin_partitioned(partitions));
        topic.unwrap().partitions().to_vec()
    }

    fn add_queue(&mut self, name: &str, partitions: u32) {
        for topic in self.open(name, partitions) {
            let driver = &mut self.driver;
            driver
                .run_until(topic.update_policy_async(|it| *it = policy(1)))
                .unwrap();
            let subscribe = topic.subscribe("s").kind(SubscriptionKind::Shared);
            self.queues.push((
                driver.run_until(topic.producer().begin()).unwrap(),
                driver.run_until(subscribe.begin()).unwrap(),
            ));
        }
    }

    /// Sends `jobs` of `bytes` to each queue and rejects them. Returns whether all have arrived.
    fn fail(&mut self, jobs: usize, bytes: usize) -> bool {
        let mut missing = jobs * self.queues.len();
        for (producer, _) in &mut self.queues {
            (0..jobs).for_each(|_| drop(producer.send(vec![0; bytes]).unwrap()));
        }
        (0..100).any(|_| {
            for (_, consumer) in &mut self.queues {
                while let Some(job) = consumer.try_recv().unwrap() {
                    job.reject();
                    missing -= 1;
                }
            }
            self.driver.run_for(Duration::from_millis(1));
            missing == 0
        })
    }

    /// Sends a job to the first queue, and returns its outcome.
    fn store(&mut self) -> Result<(), ReceiptError> {
        let receipt = self.queues[0].0.send("job").unwrap();
        self.driver.run_until(receipt).map(drop)
    }
}

#[test]
fn unread_letters_make_their_source_refuse_sends_until_they_are_read_or_deleted() {
    // With eight queues, no dead-letter topic alone takes much of the memory.
    for (queues, bytes, is_deleted) in [(1, 15_000, false), (8, 3_000, true)] {
        let mut it = Failing::new();
        (0..queues).for_each(|n| it.add_queue(&format!("t{n}"), 0));
        let rounds = (0..1_000).position(|_| !it.fail(1, bytes)).unwrap();
        let unread = (rounds * queues * bytes) as u64;
        let quarter = Failing::BACKLOG_BYTES / 4;
        // Each topic's blocks count in whole.
        assert!((quarter / 4..2 * quarter).contains(&unread), "{unread}");
        // The others may reach the bound a little later.
        (0..20).for_each(|_| _ = it.fail(1, bytes));
        let error = it.store().unwrap_err();
        assert!(error == ReceiptError::UnreadLetters && error.to_string().contains("DLQ"));

        let subscribe = it.open("t0-s-DLQ", 0)[0].subscribe("dlq");
        let _reader = match is_deleted {
            true => {
                let deleting = it.engine.begin_delete_topic("t0-s-DLQ");
                it.driver.run_until(deleting).map(|_| None).unwrap()
            }
            false => Some(it.driver.run_until(subscribe.begin()).unwrap()),
        };
        it.driver.run_for(Duration::from_millis(1));
        it.store().unwrap();
    }
}

#[test]
fn a_queue_drains_into_unread_letters_on_any_shard_and_no_send_hangs() {
    let engine = Engine::in_memory().shards(2);
    let engine = engine.memory_backlog_bytes(4 << 20).open().unwrap();
    for shard in [0, 1] {
        let name = format!("t{shard}");
        let (topic, dead) = (engine.topic(&name).open().unwrap(), format!("{name}-s-DLQ"));
        engine.topic(&dead).open().unwrap();
        engine.move_topic(&name, 0, "test").unwrap();
        engine.move_topic(&dead, shard, "test").unwrap();
        let guard = topic.subscribe("s").handler(|_| Verdict::Reject).unwrap();
        let mut producer = topic.producer().open().unwrap();
        let mut stored = 0;
        let error = loop {
            let receipt = producer.send([0; 5_000]).unwrap();
            match receipt.wait_timeout(LONG).map(Option::unwrap) {
                Ok(_) => stored += 1,
                Err(error) => break error,
            }
        };
        assert_eq!(error, ReceiptError::UnreadLetters);
        eventually(&engine, (&dead, "dlq"), |it| it.backlog_messages == stored);
        drop((guard, producer));
        engine.delete_topic(&dead).unwrap();
    }
}

#[test]
fn letters_that_are_read_stop_no_send() {
    let mut it = Failing::new();
    it.add_queue("t", 0);
    let subscribe = it.open("t-s-DLQ", 0)[0].subscribe("dlq");
    let mut reader = it.driver.run_until(subscribe.begin()).unwrap();
    for _ in 0..200 {
        assert!(it.fail(1, 15_000));
        std::iter::from_fn(|| reader.try_recv().unwrap()).for_each(|it| it.ack());
    }
}

#[test]
fn an_evicting_quota_on_the_dead_letter_topic_keeps_the_queue_running() {
    const QUOTA_BYTES: u64 = Failing::BACKLOG_BYTES / 32;
    // The partitions of the queue and of the dead-letter topic, whether that has its subscription
    // before the first letter, and the size of a job.
    for case @ (partitions, dead_partitions, has_subscription, bytes) in [
        (0, 0, true, 4_000),
        (0, 0, false, 4_000),
        (0, 0, false, 1),
        (2, 0, false, 4_000),
        (2, 2, false, 4_000),
        (2, 2, true, 4_000),
    ] {
        let mut it = Failing::new();
        it.add_queue("t", partitions);
        let dead = it.open("t-s-DLQ", dead_partitions);
        for topic in &dead {
            let mut policy = Policy::default();
            policy.backlog_quota.limit_size = QUOTA_BYTES as i64;
            policy.backlog_quota.policy = BacklogPolicy::ConsumerBacklogEviction;
            it.driver
                .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
                .unwrap();
            if has_subscription {
                let create = topic.begin_create_subscription("dlq", InitialPosition::Earliest);
                it.driver.run_until(create).unwrap();
            }
        }
        // The properties of a letter take more than 100 bytes.
        let (per_round, mut jobs) = (10 * it.queues.len() as u64, 0);
        while jobs * (bytes as u64 + 100) < Failing::BACKLOG_BYTES {
            assert!(it.fail(10, bytes), "{case:?}: {jobs}");
            jobs += per_round;
        }
        it.driver.run_for(Duration::from_millis(100));
        let stats = it.driver.run_until(it.engine.begin_stats()).unwrap();
        let letters = stats.subscription(dead[0].name(), "dlq").unwrap();
        assert_eq!(letters.evicted_messages + letters.backlog_messages, jobs);
        let kept = QUOTA_BYTES - 5_000..=QUOTA_BYTES;
        assert!(
            kept.contains(&letters.backlog_bytes),
            "{case:?}: {letters:?}"
        );
    }
}
