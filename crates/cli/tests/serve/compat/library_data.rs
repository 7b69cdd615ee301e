//! The library reads the directories that 19aa724 wrote, and the one in format 4.

use std::path::Path;

use pelton::SubscriptionKind::Shared;
use pelton::producers::ProducerAccess;
use pelton::{Consumer, Delivery, Durability, Engine, InitialPosition, Message};
use pelton_testkit::TIMEOUT;

use super::{YEAR_2200_MS, large, library, open, packs, unpack, unpack_from};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

fn next(consumer: &mut Consumer) -> Delivery {
    consumer.recv_timeout(TIMEOUT).unwrap().expect("an entry")
}

/// Returns the whole backlog of a subscription, without acking it.
pub(super) fn backlog(engine: &Engine, topic: &str, subscription: &str) -> Vec<String> {
    let stats = engine.stats().unwrap();
    let count = stats
        .subscription(topic, subscription)
        .expect(topic)
        .backlog_messages;
    let topic = open(engine, topic);
    let mut consumer = topic.subscribe(subscription).open().unwrap();
    let mut payloads = Vec::new();
    while (payloads.len() as u64) < count {
        let delivery = next(&mut consumer);
        payloads.extend(
            delivery
                .messages()
                .map(|it| String::from_utf8_lossy(it.payload).into_owned()),
        );
        delivery.keep();
    }
    consumer.close().unwrap();
    payloads
}

#[test]
fn backlogs_are_intact() {
    check_backlogs(unpack("library").path());
}

#[test]
fn keys_delays_and_settings_still_apply() {
    check_settings(unpack("library").path());
}

#[test]
fn format_4_opens_whole() {
    let data = unpack_from("format-4", "packed");
    assert!(packs(data.path(), 0) > 0 && packs(data.path(), 1) > 0);
    assert!(pelton::inspect::verify(data.path()).unwrap().is_sound());
    check_backlogs(data.path());
    let engine = library(data.path()).open().unwrap();
    let unacked = (0..30).filter(|number| number % 3 == 0 && *number != 6);
    assert_eq!(
        backlog(&engine, "packed", "s"),
        Vec::from_iter(unacked.map(large))
    );
    engine.shutdown(TIMEOUT);
    check_settings(data.path());
}

fn check_backlogs(data: &Path) {
    // The second pass reads whatever the first one migrated.
    for _ in 0..2 {
        let engine = library(data).open().unwrap();
        let of = |topic| backlog(&engine, topic, "s");
        assert_eq!(of("holes"), ["1", "4", "5", "7", "8"]);
        assert_eq!(backlog(&engine, "holes", "all").concat(), "012345678");
        assert_eq!(of("batches"), ["b", "d"]);
        assert_eq!(of("terminated"), ["last"]);
        assert_eq!(of("written"), ["written"]);
        assert_eq!(of("odd name/ü:%"), ["odd"]);
        assert_eq!(of("parts-partition-1"), ["one"]);
        assert_eq!(of("segments"), (0..20).map(large).collect::<Vec<_>>());
        assert_eq!(backlog(&engine, "policies-s-DLQ", "dlq"), ["rejected"]);
        let shard = engine.topic("moved").open().unwrap().shard();
        assert_eq!(of("moved"), ["before", &format!("on shard {shard}")]);
        let stats = engine.stats().unwrap();
        assert!(stats.topic("deleted").is_none());
        assert!(stats.topic("parts-partition-2").is_some());
        engine.shutdown(TIMEOUT);
    }
}

fn check_settings(data: &Path) {
    let engine = library(data).open().unwrap();
    let topic = |name| open(&engine, name);
    let batch = next(&mut topic("batches").subscribe("s").open().unwrap());
    assert_eq!(
        (batch.first().key, batch.entry().batch_messages()),
        (Some(&b"key"[..]), 4)
    );

    let due = next(&mut topic("delays").subscribe("s").kind(Shared).open().unwrap());
    assert_eq!(due.payload(), b"due");
    assert_eq!(due.entry().deadline_ms(), YEAR_2200_MS);
    let delays = topic("delays");
    let mut reader = delays.reader(InitialPosition::Earliest).open().unwrap();
    let future = reader.read_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(future.payload(), b"future");
    assert_eq!(future.entry().deliver_at_ms(), YEAR_2200_MS);

    let policies = topic("policies");
    let mut reader = policies.reader(InitialPosition::Earliest).open().unwrap();
    let retained = reader.read_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(retained.payload(), b"acked");
    let mut producer = policies.producer().name("p").open().unwrap();
    assert_eq!(producer.last_sequence(), Some(41));
    for (payload, sequence) in [("duplicate", 41), ("new", 42)] {
        producer
            .send_message(Message::from(payload).sequence(sequence))
            .unwrap();
    }
    let mut only = policies.subscribe("s").kind(Shared).open().unwrap();
    assert_eq!(next(&mut only).payload(), b"new");
    assert!(policies.subscribe("s").kind(Shared).open().is_err());

    let stats = engine.stats().unwrap();
    let paused = stats.subscription("paused", "s").unwrap();
    assert!(paused.paused);
    assert_eq!(paused.dispatch_rate.unwrap().messages, 777);
    let exclusive = topic("paused").producer().access(ProducerAccess::Exclusive);
    assert_eq!(exclusive.open().unwrap().topic_epoch(), Some(2));
    assert_eq!(topic("written").durability(), Durability::Written);
    assert!(topic("terminated").producer().open().is_err());
}
