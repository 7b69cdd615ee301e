//! A destination recognizes the outputs that an exactly-once stage of 8cc0515f has stored.

use std::path::Path;

use pelton::{Engine, InitialPosition, Message, SeekTo};
use pelton_testkit::TIMEOUT;

use super::library_data::backlog;
use super::{library, open, unpack_from};
use crate::first_message::FirstMessage;

/// Leaves the outputs of "a" and "b" stored while both inputs are unacked, as a crash can.
pub(super) fn write(data: &Path) {
    let engine = library(data).open().unwrap();
    for (topic, name) in [("source", "stage"), ("source", "all"), ("target", "s")] {
        open(&engine, topic)
            .create_subscription(name, InitialPosition::Earliest)
            .unwrap();
    }
    send(&engine, "a");
    send(&engine, "b");
    run_stage(&engine, &["a", "b"], "old");
    let mut consumer = open(&engine, "source").subscribe("stage").open().unwrap();
    consumer
        .seek(SeekTo::Start(InitialPosition::Earliest))
        .unwrap();
    assert!(engine.shutdown(TIMEOUT).clean);
}

fn send(engine: &Engine, payload: &str) {
    let mut producer = open(engine, "source").producer().open().unwrap();
    producer.send(payload).unwrap().wait().unwrap();
}

/// Expects these inputs, and forwards two outputs for each.
fn run_stage(engine: &Engine, inputs: &[&str], label: &str) {
    let source = open(engine, "source");
    let mut stage = source.subscribe("stage").exactly_once().open().unwrap();
    let mut to = open(engine, "target").forwarder().unwrap();
    for input in inputs {
        let entry = stage.recv_timeout(TIMEOUT).unwrap().expect("an input");
        assert_eq!(entry.payload(), input.as_bytes());
        for index in 0..2 {
            let output = format!("{label} {input}{index}");
            entry
                .forward(&mut to, Message::new(output.as_bytes()))
                .unwrap();
        }
        entry.ack();
    }
    stage.close().unwrap();
}

#[test]
fn a_stage_repeats_no_output_after_an_upgrade() {
    let data = unpack_from("8cc0515f", "stage");
    let engine = library(data.path()).open().unwrap();
    send(&engine, "c");
    run_stage(&engine, &["a", "b", "c"], "new");
    let expected = ["old a0", "old a1", "old b0", "old b1", "new c0", "new c1"];
    assert_eq!(backlog(&engine, "target", "s"), expected);
}
