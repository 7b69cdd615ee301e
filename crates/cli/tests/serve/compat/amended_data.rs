//! A topic record with amendments.

use std::path::Path;

use pelton::{Engine, InitialPosition, inspect, repair};
use pelton_shard::Kv;
use tempfile::TempDir;

use super::{library, open, unpack_from};

const TOPIC: &str = "t-partition-0";

/// Leaves `s1` without a backlog, and `s2` to `s139` with one entry.
pub(super) fn write(data: &Path) {
    let engine = library(data).open().unwrap();
    engine.topic("t").open_partitioned(1).unwrap();
    let topic = open(&engine, TOPIC);
    let create = |number| {
        topic
            .create_subscription(&format!("s{number}"), InitialPosition::Latest)
            .unwrap()
    };
    (0..141).for_each(create);
    topic
        .producer()
        .open()
        .unwrap()
        .send("m")
        .unwrap()
        .wait()
        .unwrap();
    for name in ["s0", "s1", "s140"] {
        topic.unsubscribe(name).unwrap();
    }
    create(1);
}

fn check(data: &Path, shards: usize) -> Engine {
    let engine = library(data).shards(shards).open().unwrap();
    let all = open(&engine, TOPIC).subscriptions().unwrap();
    let mut found = Vec::from_iter(
        all.iter()
            .map(|it| (it.name[1..].parse::<u32>().unwrap(), it.backlog_entries)),
    );
    found.sort_unstable();
    assert_eq!(
        found,
        Vec::from_iter((1..140).map(|it| (it, u64::from(it > 1))))
    );
    engine
}

/// Counts the records of topics and their amendments.
fn records(data: &Path) -> usize {
    let all = Kv::open(&data.join("meta.redb")).unwrap().load().unwrap();
    all.iter().filter(|it| it.0.starts_with("topic/")).count()
}

fn frozen() -> TempDir {
    unpack_from("amendments", "amended")
}

fn churn(engine: &Engine, rounds: usize) {
    let topic = open(engine, TOPIC);
    for _ in 0..rounds {
        topic.unsubscribe("s1").unwrap();
        topic
            .create_subscription("s1", InitialPosition::Latest)
            .unwrap();
    }
}

#[test]
fn repair_finds_amendments_in_the_log() {
    let fresh = tempfile::tempdir().unwrap();
    write(fresh.path());
    for data in [fresh.path(), frozen().path()] {
        assert_eq!(records(data), 17);
        assert!(inspect::verify(data).unwrap().is_sound());
        std::fs::remove_file(data.join("meta.redb")).unwrap();
        repair::repair(data).unwrap();
        // Repair writes one large record, as earlier releases did.
        assert_eq!(records(data), 1);
        churn(&check(data, 2), 1);
        assert_eq!(records(data), 3);
        check(data, 2);
    }
}

#[test]
fn amendments_survive_backups_and_moves() {
    let (data, backups) = (frozen(), tempfile::tempdir().unwrap());
    let (engine, copy) = (check(data.path(), 2), backups.path().join("copy"));
    engine.backup(&copy).unwrap();
    check(&copy, 1);
    let other = 1 - open(&engine, TOPIC).shard() as u32;
    engine.move_topic(TOPIC, other, "test").unwrap();
    churn(&engine, 1);
    drop(engine);
    churn(&check(data.path(), 2), 1);
    assert_eq!(records(data.path()), 5);
    check(data.path(), 1);
}

#[test]
fn amendments_do_not_accumulate_or_outlive_their_topic() {
    for name in ["t", TOPIC] {
        let data = frozen();
        churn(&check(data.path(), 2), 70);
        assert!((2..30).contains(&records(data.path())));
        check(data.path(), 2).delete_topic(name).unwrap();
        assert_eq!(records(data.path()), 0);
    }
}
