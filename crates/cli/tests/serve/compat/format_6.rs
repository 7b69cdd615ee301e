//! Log format 6: runs, and packs that were made in place.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use pelton::{Engine, Message, SubscriptionKind};
use pelton_testkit::{TIMEOUT, wait_until};

use super::{YEAR_2200_MS, library, open, unpack_from};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

/// The first topic is moved to the other shard after its messages were sent.
const TOPICS: [&str; 2] = ["moved", "written"];
const BURST: u64 = 500;
const MESSAGES: u64 = 16 * BURST;

fn payload(number: u64) -> String {
    format!("{number:05}").repeat(20 + number as usize % 3)
}

fn key(number: u64) -> String {
    (number / 7).to_string()
}

fn is_acked(number: u64) -> bool {
    number < 50 || number % BURST == 10
}

/// Returns the packs that start with the header of a segment.
fn packs_in_place(data: &Path) -> Vec<PathBuf> {
    let folders = ["shard-0", "shard-1"].map(|it| fs::read_dir(data.join(it)).unwrap());
    let files = folders.into_iter().flatten().map(|it| it.unwrap().path());
    let packs = files.filter(|it| it.extension().is_some_and(|it| it == "pack"));
    packs
        .filter(|it| fs::read(it).is_ok_and(|bytes| bytes.starts_with(b"PSG1")))
        .collect()
}

/// Leaves two backlogs with ack holes, whose runs have every optional field.
fn fill(engine: &Engine, data: &Path) {
    for name in TOPICS {
        let (topic, before) = (open(engine, name), packs_in_place(data).len());
        let subscribe = topic.subscribe("s").kind(SubscriptionKind::Shared);
        let mut consumer = subscribe.open().unwrap();
        let mut producers = [(); 2].map(|()| topic.producer().open().unwrap());
        for burst in (0..MESSAGES).step_by(BURST as usize) {
            for number in burst..burst + BURST {
                let (payload, key) = (payload(number), key(number));
                let mut message = Message::new(&payload).key(&key);
                if number % BURST == 20 {
                    message = message.deadline_ms(YEAR_2200_MS);
                }
                let producer = &mut producers[usize::from(number % 10 == 0)];
                producer.send_message(message).unwrap();
            }
            for producer in &mut producers {
                producer.flush().unwrap();
            }
            for _ in 0..BURST {
                let delivery = consumer.recv().unwrap();
                match is_acked(number_of(delivery.payload())) {
                    true => delivery.ack(),
                    false => delivery.keep(),
                }
            }
        }
        consumer.close().unwrap();
        wait_until(|| packs_in_place(data).len() > before);
    }
    let shard = open(engine, TOPICS[0]).shard() as u32;
    engine.move_topic(TOPICS[0], 1 - shard, "test").unwrap();
}

fn number_of(payload: &[u8]) -> u64 {
    str::from_utf8(&payload[..5]).unwrap().parse().unwrap()
}

fn start(data: &Path) -> Engine {
    let builder = library(data).segment_bytes(256 << 10);
    builder.log_bytes(256 << 10).open().unwrap()
}

pub(super) fn write(data: &Path) {
    let engine = start(data);
    fill(&engine, data);
    engine.abort();
}

fn check(data: &Path) {
    let engine = start(data);
    for name in TOPICS {
        let topic = open(&engine, name);
        let subscribe = topic.subscribe("s").kind(SubscriptionKind::Shared);
        let mut consumer = subscribe.open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        producer.send(payload(MESSAGES)).unwrap().wait().unwrap();
        let mut numbers = Vec::new();
        for _ in (0..=MESSAGES).filter(|&it| !is_acked(it)) {
            let delivery = consumer.recv().unwrap();
            let number = number_of(delivery.payload());
            assert_eq!(delivery.payload(), payload(number).as_bytes());
            assert!(number == MESSAGES || delivery.first().key == Some(key(number).as_bytes()));
            numbers.push(number);
            delivery.ack();
        }
        numbers.sort_unstable();
        assert!(
            numbers
                .into_iter()
                .eq((0..=MESSAGES).filter(|&it| !is_acked(it)))
        );
        consumer.close().unwrap();
    }
    wait_until(|| packs_in_place(data).is_empty());
    assert!(engine.shutdown(TIMEOUT).clean);
}

fn log_command(command: &str, data: &Path) -> bool {
    let mut pelton = Command::new(env!("CARGO_BIN_EXE_pelton"));
    let output = pelton.args(["log", command]).arg(data).output().unwrap();
    output.status.success()
}

#[test]
fn the_fixture_of_format_6_opens() {
    let data = unpack_from("format-6", "backlogs");
    assert!(packs_in_place(data.path()).len() > 2);
    assert!(log_command("verify", data.path()) && log_command("dump", data.path()));
    check(data.path());
}

#[test]
fn repair_recovers_runs_and_packs_that_were_made_in_place() {
    let data = unpack_from("format-6", "backlogs");
    for pack in packs_in_place(data.path()) {
        let mut bytes = fs::read(&pack).unwrap();
        // One bit in an entry or in the header that a run shares, and one in the trailer.
        for at in [5_000, bytes.len() - 1] {
            bytes[at] ^= 1;
        }
        // The file can have other names.
        fs::remove_file(&pack).unwrap();
        fs::write(&pack, bytes).unwrap();
    }
    assert!(!log_command("verify", data.path()));
    log_command("repair", data.path());
    assert!(log_command("verify", data.path()));
    let stats = start(data.path()).stats().unwrap();
    for name in TOPICS {
        let backlog = stats.subscription(name, "s").unwrap().backlog_messages;
        let unacked = (0..MESSAGES).filter(|&it| !is_acked(it)).count() as u64;
        assert!((unacked - 10..=unacked).contains(&backlog), "{backlog}");
    }
}

#[test]
fn a_repair_keeps_earlier_releases_out_of_what_it_writes() {
    let data = unpack_from("format-5", "jobs");
    fs::remove_file(data.path().join("meta.redb")).unwrap();
    log_command("repair", data.path());
    assert_eq!(fs::read(data.path().join("FORMAT")).unwrap(), b"7\n");
}

#[test]
fn an_older_log_continues_in_format_6_and_its_backup_outlasts_the_packs() {
    let (data, backups) = (
        unpack_from("format-5", "jobs"),
        tempfile::tempdir().unwrap(),
    );
    let (engine, backup) = (start(data.path()), backups.path().join("backup"));
    fill(&engine, data.path());
    engine.backup(&backup).unwrap();
    assert!(engine.shutdown(TIMEOUT).clean);
    drop(engine);
    assert!(!packs_in_place(&backup).is_empty());
    check(data.path());
    check(&backup);
}
