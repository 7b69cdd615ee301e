//! Messages wait for their first subscriber or reader, up to a bound at which sends fail.

use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent, Synced, Written};
use pelton::InitialPosition::{Earliest, Latest};
use pelton::SubscriptionKind::Exclusive;
use pelton::error::ReceiptError;
use pelton::{Engine, Policy, Reader, SubscribeBuilder, Verdict};
use pelton_shard::broker::update;

use crate::common::{LONG, ONE_MIB, memory, small};
use crate::fixture::{Fixture, letters};

const BACKLOG_BYTES: usize = 8 << 20;
const MESSAGE: [u8; 1_000] = [7; 1_000];

fn with_small_backlog() -> Fixture {
    let world = Engine::simulated(1).memory_backlog_bytes(BACKLOG_BYTES as u64);
    Fixture::open(world, Memory)
}

/// Sends twice the backlog's limit to a topic, and returns how many bytes were stored before a refusal.
fn fill(it: &mut Fixture, name: &str) -> Option<usize> {
    let topic = it.engine.topic(name).durability(it.topic.durability());
    let topic = it.driver.run_until(topic.begin()).unwrap();
    let mut producer = it.driver.run_until(topic.producer().begin()).unwrap();
    (0..2 * BACKLOG_BYTES).step_by(MESSAGE.len()).find(|_| {
        let result = it.driver.run_until(producer.send(MESSAGE).unwrap());
        assert!(matches!(result, Ok(_) | Err(ReceiptError::Unclaimed)));
        result.is_err()
    })
}

fn open_reader(it: &mut Fixture) -> Reader {
    (it.driver.run_until(it.topic.reader(Earliest).begin())).unwrap()
}

fn read(it: &mut Fixture, reader: &mut Reader, entries: usize) {
    for _ in 0..entries {
        drop(it.driver.run_until(reader.read_async()).unwrap());
    }
}

fn subscribe_and_read(it: &mut Fixture) -> String {
    let mut consumer = it.join(Exclusive, |it| it);
    it.read(&mut consumer)
}

#[test]
fn the_first_subscription_gets_what_was_sent_before_it() {
    let directory = tempfile::tempdir().unwrap();
    for engine in [memory(), small(directory.path()).open().unwrap()] {
        let topic = engine.topic("t").open().unwrap();
        let sender = topic.sender().open().unwrap();
        (0..100u8).for_each(|number| _ = sender.store(&[number][..]).unwrap());
        let mut consumer = topic.subscribe("s").open().unwrap();
        for number in 0..100 {
            let message = consumer.recv_message_timeout(LONG).unwrap().unwrap();
            assert_eq!(message.payload(), [number]);
            message.ack();
        }
    }
}

#[test]
fn they_outlast_time_and_restarts() {
    for durability in [Written, Synced] {
        let mut it = Fixture::new(durability);
        it.send("ab");
        it.driver.run_for(Duration::from_secs(3_600));
        let mut it = it.after_kill();
        it.send("c");
        let mut it = it.after_shutdown().after_power_cut();
        assert_eq!(subscribe_and_read(&mut it), "abc");
    }
}

#[test]
fn a_later_subscription_starts_at_the_oldest_kept_message() {
    let mut it = Fixture::new(Synced);
    let _first = it.driver.run_until(it.topic.subscribe("first").begin());
    it.send("abc");
    assert_eq!(subscribe_and_read(&mut it), "abc");
}

#[test]
fn a_reader_releases_only_what_it_has_passed() {
    for durability in [Memory, Synced] {
        let mut it = Fixture::new(durability);
        let mut reader = open_reader(&mut it);
        it.send("abcde");
        read(&mut it, &mut reader, 2);
        drop(reader);
        it.driver.run_for(Duration::from_secs(602));
        assert_eq!(subscribe_and_read(&mut it), "cde");
    }
}

/// Returns what a new reader gets from the earliest message on.
fn read_all(it: &mut Fixture) -> String {
    let (mut reader, mut seen) = (open_reader(it), Vec::new());
    it.run_briefly();
    while let Some(delivery) = reader.try_read().unwrap() {
        seen.push(delivery);
    }
    it.run_briefly();
    letters(&seen)
}

#[test]
fn a_topic_can_be_read_again_until_a_reader_passes_a_later_send() {
    for durability in [Memory, Synced] {
        let mut it = Fixture::new(durability);
        it.send("abc");
        for _ in 0..3 {
            assert_eq!(read_all(&mut it), "abc");
        }
        it.send("d");
        assert_eq!(read_all(&mut it), "abcd");
        assert_eq!(read_all(&mut it), "d");
        it.driver.run_for(Duration::from_secs(602));
        assert_eq!(read_all(&mut it), "");
    }
}

#[test]
fn what_was_read_gives_way_to_new_messages_in_memory() {
    let mut it = with_small_backlog();
    // Together they hold more than the backlog's limit.
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let stored = fill(&mut it, name).unwrap();
        assert!(stored > BACKLOG_BYTES / 8, "{name}: {stored}");
        let topic = it.engine.topic(name).durability(Memory).begin();
        let topic = it.driver.run_until(topic).unwrap();
        let mut reader = it.driver.run_until(topic.reader(Earliest).begin()).unwrap();
        read(&mut it, &mut reader, stored / MESSAGE.len());
        it.run_briefly();
    }
}

#[test]
fn no_default_start_skips_them() {
    type Options = fn(SubscribeBuilder) -> SubscribeBuilder;
    let all: [Options; 3] = [
        |it| it.non_durable(),
        |it| it.keep_newest(10),
        |it| it.non_durable().keep_newest(10),
    ];
    for (durability, options) in [Memory, Synced]
        .into_iter()
        .flat_map(|it| all.map(|of| (it, of)))
    {
        let mut it = Fixture::new(durability);
        it.send("ab");
        let mut consumer = it
            .driver
            .run_until(options(it.topic.subscribe("s")).begin())
            .unwrap();
        it.send("c");
        assert_eq!(it.finish(&mut consumer), "abc");
    }
}

#[test]
fn a_non_durable_subscription_skips_what_is_claimed() {
    let mut it = Fixture::new(Memory);
    let finish = |it: &mut Fixture| {
        let opening = it.topic.subscribe("feed").non_durable().begin();
        let mut consumer = it.driver.run_until(opening).unwrap();
        it.finish(&mut consumer)
    };
    it.send("a");
    assert_eq!(read_all(&mut it), "a");
    it.send("b");
    assert_eq!(finish(&mut it), "b");
    let _durable = it.join(Exclusive, |it| it);
    it.send("c");
    assert_eq!(finish(&mut it), "");
}

#[test]
fn an_open_reader_gets_all_that_is_sent_before_it_reads() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut reader = topic.reader(Earliest).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    (0..20_000u32).for_each(|number| _ = producer.send(number.to_le_bytes()).unwrap());
    producer.flush().unwrap();
    for (number, message) in (0..20_000u32).zip(reader.messages()) {
        assert_eq!(message.unwrap().payload(), number.to_le_bytes());
    }
}

#[test]
fn a_start_at_the_end_and_an_unsubscribe_release_them() {
    let mut it = Fixture::new(Memory);
    it.send("a");
    let mut consumer = it.join(Exclusive, |it| it.initial(Latest));
    it.send("b");
    assert_eq!(it.read(&mut consumer), "b");
    drop(consumer);
    (it.driver.run_until(it.topic.begin_unsubscribe("s"))).unwrap();
    it.send("c");
    assert_eq!(subscribe_and_read(&mut it), "c");
}

#[test]
fn memory_topics_share_a_quarter_of_the_backlog_and_then_refuse() {
    let mut it = with_small_backlog();
    let stored = ["t", "u", "v"].map(|name| fill(&mut it, name).unwrap());
    assert!(stored[0] > BACKLOG_BYTES / 8, "{stored:?}");
    assert!(
        stored.iter().sum::<usize>() <= BACKLOG_BYTES / 4,
        "{stored:?}"
    );
    let text = ReceiptError::Unclaimed.to_string();
    assert!(
        ["subscribe", "retention"]
            .iter()
            .all(|it| text.contains(it))
    );

    // Reading makes room at once, and nothing was dropped.
    let mut reader = open_reader(&mut it);
    read(&mut it, &mut reader, stored[0] / MESSAGE.len());
    it.send("a");
    assert!(fill(&mut it, "u").unwrap() > BACKLOG_BYTES / 8);

    // A subscription ends the bound.
    let _consumer = it.join(Exclusive, |it| it);
    it.send("b");
}

#[test]
fn a_feed_without_readers_needs_a_retention_or_a_non_persistent_topic() {
    let mut it = with_small_backlog();
    assert!(fill(&mut it, "t").is_some());
    it.set_policy(&update!(Policy {
        retention: ONE_MIB,
        ..Policy::default()
    }));
    assert_eq!(fill(&mut it, "t"), None);
    assert_eq!(fill(&mut Fixture::new(NonPersistent), "t"), None);
}

#[test]
fn a_handler_waits_at_the_bound_until_a_consumer_comes() {
    let mut it = with_small_backlog();
    let filled = fill(&mut it, "out").unwrap() / MESSAGE.len();
    let out = it.engine.topic("out").durability(Memory).begin();
    let out = it.driver.run_until(out).unwrap();
    let mut to = it.driver.run_until(out.begin_forwarder()).unwrap();
    let handler = it.topic.subscribe("s").begin_handler(move |entry| {
        entry.forward(&mut to, (&MESSAGE[..]).into()).unwrap();
        Verdict::Ack
    });
    let _guard = it.driver.run_until(handler).unwrap();
    it.send("abc");
    it.run_briefly();
    assert_eq!(it.stats().backlog_messages, 3);
    let why = it.why().to_string();
    assert!(why.contains("nobody consumes the topic"), "{why}");

    let mut consumer = it.driver.run_until(out.subscribe("s").begin()).unwrap();
    for _ in 0..filled + 3 {
        it.next(&mut consumer).unwrap().ack();
    }
    it.run_briefly();
    assert_eq!(it.stats().backlog_messages, 0);
}

#[test]
fn a_ttl_ends_them() {
    let mut it = with_small_backlog();
    let stored = fill(&mut it, "t").unwrap();
    it.set_policy(&update!(Policy {
        message_ttl_seconds: 60,
        ..Policy::default()
    }));
    it.driver.run_for(Duration::from_secs(30));
    assert_eq!(fill(&mut it, "t"), Some(0));
    it.driver.run_for(Duration::from_secs(31));
    assert!(fill(&mut it, "t").unwrap() > stored / 2);
}
