//! The limits, order and forgotten sequences of producer names.

use std::path::Path;

use pelton::policy::DeduplicationLimits;
use pelton::{Message, Topic};

use super::{library, open, unpack_from};

fn visit(topic: &Topic, name: &str, sequence: u64) {
    let mut producer = topic.producer().name(name).open().unwrap();
    producer
        .send_message(Message::from(name).sequence(sequence))
        .unwrap();
    producer.close().unwrap();
}

pub(super) fn write(data: &Path) {
    let engine = library(data).open().unwrap();
    let (topic, mut limits) = (open(&engine, "t"), DeduplicationLimits::default());
    topic
        .update_policy(|it| it.deduplication_enabled = true)
        .unwrap();
    visit(&topic, "before", 7);
    limits.max_idle_names = 2;
    topic
        .update_policy(|it| it.deduplication_limits = Some(limits))
        .unwrap();
    for (name, sequence) in [("a", 100), ("b", 100), ("c", 100), ("a", 1)] {
        visit(&topic, name, sequence);
    }
}

#[test]
fn producer_names_keep_their_limit_and_their_order() {
    let data = unpack_from("producer-names", "names");
    let engine = library(data.path()).open().unwrap();
    let topic = open(&engine, "t");
    visit(&topic, "d", 5);
    let producers = ["before", "a", "b", "c", "d"].map(|it| topic.producer().name(it).open());
    let sequences = producers.map(|it| it.unwrap().last_sequence());
    assert_eq!(sequences, [Some(7), Some(1), None, None, Some(5)]);
}
