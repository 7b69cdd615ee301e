//! `Written` topics of a prepared engine whose disk does not complete a sync.

use std::path::Path;

use pelton::diagnostics::Why;
use pelton::threading::Clock;
use pelton::{Durability, Engine};
use pelton_sys::HeldSyncs;

use crate::common::{receive, until};
use crate::mappable::mappable_dir;
use crate::snapshot::Stats;

const MIB: u64 = 1 << 20;

fn payload(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(16)
}

/// Returns the unsynced bytes if `explain` says that sends wait for the disk.
fn disk_wait(engine: &Engine) -> Option<u64> {
    let explanations = engine.explain().unwrap();
    explanations
        .first()?
        .reasons
        .iter()
        .find_map(|it| match it.why {
            Why::DiskBehind { unsynced_bytes, .. } => Some(unsynced_bytes),
            _ => None,
        })
}

fn check(dir: &Path, is_mapped: bool, bound: u64) {
    let engine = Engine::builder(dir)
        .prepare(true)
        .mapped_tail(is_mapped)
        .open()
        .unwrap();
    let topic = engine
        .topic("t")
        .durability(Durability::Written)
        .open()
        .unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    // This receipt shows that the sync of the open is over.
    producer.send("first").unwrap().wait().unwrap();
    receive(&mut consumer, 1);

    let held = HeldSyncs::new(dir);
    for first in (0..100_000).step_by(500) {
        let payloads = Vec::from_iter((first..first + 500).map(payload));
        for payload in &payloads {
            producer.send(payload).unwrap();
        }
        assert!(receive(&mut consumer, 500) == payloads);
    }
    assert_eq!(disk_wait(&engine), None);

    // Only one is in flight, so that sends do not wait for the shard instead.
    let mut sent = 0;
    while disk_wait(&engine).is_none() {
        let receipt = producer.send([7; 16 << 10]).unwrap();
        sent += 1;
        assert!(sent < 2_000, "the unsynced bytes have no bound");
        until("a receipt or a reason", || {
            receipt.try_get().is_some() || disk_wait(&engine).is_some()
        });
    }
    let unsynced = disk_wait(&engine).unwrap();
    assert!((31 * MIB..=bound).contains(&unsynced), "{unsynced}");

    drop(held);
    receive(&mut consumer, sent);
    until("the end of the wait", || disk_wait(&engine).is_none());
}

#[test]
fn written_messages_pass_a_held_sync_up_to_a_bound_that_explain_names() {
    check(tempfile::tempdir().unwrap().path(), false, 32 * MIB);
}

#[test]
fn mapped_messages_pass_a_held_sync_up_to_a_bound_that_explain_names() {
    if let Some(dir) = mappable_dir() {
        check(dir.path(), true, 36 * MIB);
    }
}

#[test]
fn writes_that_wait_behind_an_overdue_sync_hold_up_no_memory_topic_and_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let (clock, time) = Clock::manual();
    let builder = Engine::builder(dir.path()).prepare(true).clock(clock);
    let engine = builder.open().unwrap();
    let open = |name, durability| {
        let topic = engine.topic(name).durability(durability).open().unwrap();
        let consumer = topic.subscribe("s").open().unwrap();
        (topic.producer().open().unwrap(), consumer)
    };
    let (mut written, mut written_consumer) = open("written", Durability::Written);
    let (mut synced, _consumer) = open("synced", Durability::Synced);
    let (mut memory, mut memory_consumer) = open("memory", Durability::Memory);
    synced.send("first").unwrap().wait().unwrap();

    let held = HeldSyncs::new(dir.path());
    let unsynced = synced.send("a").unwrap();
    // The sync of that entry has been submitted by the time that a later one is written.
    written.send("b").unwrap().wait().unwrap();
    time.set_ns(1_000_000_000);
    held.hold_writes();
    let unwritten = written.send("c").unwrap();
    for _ in 0..3 {
        engine.stats().unwrap();
    }
    memory.send("e").unwrap();
    assert_eq!(receive(&mut memory_consumer, 1), [b"e"]);
    assert_eq!((unsynced.try_get(), unwritten.try_get()), (None, None));

    drop(held);
    assert!(unsynced.wait().is_ok() && unwritten.wait().is_ok());
    assert_eq!(receive(&mut written_consumer, 2), [b"b", b"c"]);
}
