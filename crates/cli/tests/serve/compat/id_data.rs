//! Stored ids are recognized, whether a checkpoint has their whole hashes or packed ones.

use std::ops::Range;
use std::path::Path;

use pelton::{Message, Verdict};
use pelton_testkit::TIMEOUT;

use super::{library, unpack_from};

/// The topic has got the ids from 0 to 399 as its entries with those numbers, and remembers the newest 300.
const KEPT: Range<u32> = 100..400;

/// Resends the ids, and then writes until only new checkpoints have them.
pub(super) fn check(data: &Path, forgotten: Option<u32>) {
    let engine = library(data).open().unwrap();
    let topic = engine.topic("ids").open().unwrap();
    let _guard = topic.subscribe("s").handler(|_| Verdict::Ack).unwrap();
    let sender = topic.sender().open().unwrap();
    for id in KEPT.chain(forgotten) {
        let receipt = sender.send(Message::new(b"").id(&id.to_le_bytes()));
        let receipt = receipt.unwrap();
        let entry = receipt.wait().unwrap().entry;
        assert_eq!(receipt.is_duplicate(), KEPT.contains(&id), "{id}");
        assert!(entry == u64::from(id) || !receipt.is_duplicate(), "{id}");
    }
    let files = std::fs::read_dir(data.join(format!("shard-{}", topic.shard()))).unwrap();
    let mut segments = Vec::from_iter(files.map(|it| it.unwrap().path()));
    segments.retain(|it| it.file_name().unwrap().to_string_lossy().starts_with("seg"));
    assert!(!segments.is_empty());
    while segments.iter().any(|it| it.exists()) {
        sender.store([0; 8_000]).unwrap();
    }
    assert!(engine.shutdown(TIMEOUT).stored);
}

#[test]
fn the_ids_of_0_7_0_survive_the_upgrade_with_their_window() {
    let data = unpack_from("90d97d1c", "ids");
    check(data.path(), None);
    check(data.path(), Some(KEPT.start - 1));
}

#[test]
fn the_fixture_of_packed_ids_opens() {
    check(unpack_from("format-6", "ids").path(), Some(KEPT.start - 1));
}
