//! A directory that a crash has left with entries in a tail file.

use std::path::Path;

use pelton::{Engine, InitialPosition, Message, Policy};
use pelton_shard::broker::update;

use super::{YEAR_2200_MS, open, unpack_from};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

/// The log has this many entries with the payload `logged`.
const LOGGED: u64 = 300;
/// The entries after them, which only the tail file has.
const MAPPED: u64 = 12;

/// Calls `freeze` with the directory while the shard of its engine takes no turn.
pub(super) fn write(freeze: impl FnOnce(&Path)) {
    let data = tempfile::tempdir().unwrap();
    let builder = Engine::builder(data.path()).segment_bytes(256 << 10);
    let (engine, mut driver) = builder.mapped_tail(true).open_driven().unwrap();
    let topic = engine
        .topic("written")
        .durability(pelton::Durability::Written);
    let topic = driver.run_until(topic.begin()).unwrap();
    let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
    driver.run_until(created).unwrap();
    let policy = update!(Policy {
        deduplication_enabled: true,
        ..Policy::default()
    });
    driver
        .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    let mut producer = driver
        .run_until(topic.producer().allow_mixed_keys().name("p").begin())
        .unwrap();
    for number in 0..LOGGED {
        let message = Message::from("logged").deadline_ms(YEAR_2200_MS);
        let receipt = producer.send_message(message.sequence(number));
        driver.run_until(receipt.unwrap()).unwrap();
        driver.run_until(engine.begin_stats()).unwrap();
    }
    driver.run_for(std::time::Duration::from_millis(50));
    for number in 0..MAPPED {
        let text = number.to_string().repeat(number as usize * 10 + 1);
        let message = Message::from(text.as_str());
        let receipt = match number % 3 {
            0 => producer.send_batch([message, Message::from("second")]),
            1 => producer.send_message(message.key(b"k").deadline_ms(YEAR_2200_MS)),
            _ => producer.send_message(message.sequence(LOGGED + number)),
        };
        assert!(receipt.unwrap().try_get().is_some(), "{number}");
    }
    freeze(data.path());
}

#[test]
fn the_entries_of_a_tail_file_are_replayed() {
    let data = unpack_from("format-5", "mapped");
    let engine = Engine::builder(data.path()).open().unwrap();
    let notes = engine.stats().unwrap().shards[0].notes.join("\n");
    assert!(notes.contains("replayed 12 entries"), "{notes}");
    let mut consumer = open(&engine, "written").subscribe("s").open().unwrap();
    for _ in 0..LOGGED {
        let delivery = consumer.recv().unwrap();
        assert_eq!(delivery.payload(), b"logged");
        delivery.ack();
    }
    for number in 0..MAPPED {
        let delivery = consumer.recv().unwrap();
        let text = number.to_string().repeat(number as usize * 10 + 1);
        assert_eq!(delivery.payload(), text.as_bytes());
        match number % 3 {
            0 => assert_eq!(delivery.messages().last().unwrap().payload, b"second"),
            1 => assert_eq!(delivery.first().key, Some(&b"k"[..])),
            _ => assert_eq!(delivery.sequence(), LOGGED + number),
        }
        delivery.ack();
    }
}
