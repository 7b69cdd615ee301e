//! Errors from opening a data directory.

use std::fs;
use std::path::Path;

use pelton_broker::storage::Durability;

use super::harness::{TIMEOUT, TestConsumer, TestProducer, is_stored, open_topic, options, spawn};
use crate::lifecycle::spawn::open_with;
use crate::lifecycle::start::{Resources, ShardConfig};
use crate::turn::Shard;
use crate::{EngineOptions, OpenError, open, open_driven};

fn in_dir(dir: &Path) -> EngineOptions {
    EngineOptions {
        dir: Some(dir.to_owned()),
        ..options()
    }
}

fn open_error(options: EngineOptions) -> (OpenError, String) {
    let error = open(options).expect_err("opening must fail");
    let text = error.to_string();
    assert_eq!(text.lines().count(), 1, "{text}");
    (error, text)
}

#[test]
fn locked_directory_error_names_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(in_dir(dir.path())).unwrap();
    let (error, text) = open_error(in_dir(dir.path()));
    assert!(matches!(error, OpenError::Lock(_)), "{text}");
    assert!(text.contains(&std::process::id().to_string()), "{text}");
    drop(first);
    open(in_dir(dir.path())).unwrap();
}

#[test]
fn foreign_file_is_reported_and_the_directory_is_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("thesis.txt"), b"mine").unwrap();
    let (error, text) = open_error(in_dir(dir.path()));
    assert!(
        matches!(error, OpenError::Foreign { .. }) && text.contains("thesis.txt"),
        "{text}"
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

    let dir = tempfile::tempdir().unwrap();
    drop(open(in_dir(dir.path())).unwrap());
    fs::write(dir.path().join("shard-0/seg-1.log"), b"mine").unwrap();
    let (error, text) = open_error(in_dir(dir.path()));
    assert!(
        matches!(error, OpenError::Foreign { .. }) && text.contains("seg-1.log"),
        "{text}"
    );
}

#[test]
fn a_path_that_is_a_file_is_an_error_with_the_path() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    fs::write(&path, b"").unwrap();
    let (error, text) = open_error(in_dir(&path));
    assert!(
        matches!(error, OpenError::Directory { .. }) && text.contains("file"),
        "{text}"
    );
}

#[test]
fn damaged_metadata_is_an_error_with_the_path_and_not_a_panic() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(in_dir(dir.path())).unwrap());
    let path = dir.path().join("meta.redb");
    let mut bytes = fs::read(&path).unwrap();
    // Past the header, which redb validates itself.
    bytes[4_096..].iter_mut().for_each(|byte| *byte ^= 0x55);
    fs::write(&path, &bytes).unwrap();
    let (error, text) = open_error(in_dir(dir.path()));
    assert!(
        matches!(error, OpenError::MetadataDamaged(_)) && text.contains("meta.redb"),
        "{text}"
    );
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

#[test]
fn a_directory_loses_and_gains_shards() {
    let dir = tempfile::tempdir().unwrap();
    drop(
        open(EngineOptions {
            shards: 3,
            ..in_dir(dir.path())
        })
        .unwrap(),
    );
    assert_eq!(open(in_dir(dir.path())).unwrap().shards(), 1);
    assert!(!dir.path().join("shard-1").exists() && !dir.path().join("shard-2").exists());
    drop(
        open(EngineOptions {
            shards: 4,
            ..in_dir(dir.path())
        })
        .unwrap(),
    );
}

#[test]
fn topics_stay_on_their_shard_when_there_are_more_shards() {
    let dir = tempfile::tempdir().unwrap();
    let two = open(EngineOptions {
        shards: 2,
        ..in_dir(dir.path())
    })
    .unwrap();
    let names: Vec<String> = (0..20).map(|i| format!("topic-{i}")).collect();
    let owners: Vec<u32> = names
        .iter()
        .map(|name| {
            let owner = two.shard_of(name);
            let topic = open_topic(two.handle(owner), name, Durability::Written);
            let _subscribed = TestConsumer::open(two.handle(owner), topic, 1);
            let mut producer = TestProducer::open(two.handle(owner), topic, 4);
            assert!(is_stored(producer.send(name.as_bytes()).unwrap().wait()));
            owner
        })
        .collect();
    drop(two);
    let five = open(EngineOptions {
        shards: 5,
        ..in_dir(dir.path())
    })
    .unwrap();
    for (name, owner) in names.iter().zip(owners) {
        assert_eq!(five.shard_of(name), owner);
        let topic = open_topic(five.handle(owner), name, Durability::Written);
        let mut consumer = TestConsumer::open(five.handle(owner), topic, 4);
        assert_eq!(consumer.recv().unwrap().body, name.as_bytes());
    }
}

#[test]
fn invalid_options_are_rejected() {
    for bad in [
        EngineOptions {
            shards: 0,
            ..options()
        },
        EngineOptions {
            shards: 65,
            ..options()
        },
        EngineOptions {
            control_slots: 3,
            ..options()
        },
        EngineOptions {
            data_slots: 0,
            ..options()
        },
    ] {
        assert!(matches!(open_error(bad).0, OpenError::Options(_)));
    }
    let two = EngineOptions {
        shards: 2,
        ..options()
    };
    assert!(matches!(open_driven(two), Err(OpenError::Options(_))));
}

#[test]
fn panic_during_startup_fails_the_open_and_names_the_shard() {
    fn build_or_panic(config: ShardConfig, resources: &Resources) -> Result<Shard, OpenError> {
        assert!(
            config.links.shared.index != 1,
            "this panic is part of the test"
        );
        config.build(resources)
    }
    let (sender, receiver) = crossbeam_channel::bounded(1);
    spawn(move || {
        let two = EngineOptions {
            shards: 2,
            ..options()
        };
        let _ = sender.send(open_with(two, build_or_panic).map(drop));
    });
    let opened = receiver
        .recv_timeout(TIMEOUT)
        .expect("opening must not hang");
    let error = opened.unwrap_err();
    assert!(
        matches!(error, OpenError::Start { shard: 1, .. }),
        "{error:?}"
    );
    assert!(
        error
            .to_string()
            .contains("the shard thread panicked during startup"),
        "{error}"
    );
}

/// Leaves one unacked entry in a new topic.
fn leave_an_entry(dir: &Path) {
    let runtime = open(in_dir(dir)).unwrap();
    let topic = open_topic(runtime.handle(0), "t", Durability::Synced);
    let _consumer = TestConsumer::open(runtime.handle(0), topic, 4);
    let mut producer = TestProducer::open(runtime.handle(0), topic, 4);
    assert!(is_stored(producer.send(b"x").unwrap().wait()));
}

#[test]
fn stale_metadata_is_not_mistaken_for_a_topic_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("meta.redb");
    drop(open(in_dir(dir.path())).unwrap());
    let old = fs::read(&path).unwrap();
    leave_an_entry(dir.path());
    let new = fs::read(&path).unwrap();
    fs::write(&path, old).unwrap();
    let (_, text) = open_error(in_dir(dir.path()));
    assert!(text.contains("older than the log"), "{text}");
    fs::write(&path, new).unwrap();
    let runtime = open(in_dir(dir.path())).unwrap();
    let topic = open_topic(runtime.handle(0), "t", Durability::Synced);
    let mut consumer = TestConsumer::open(runtime.handle(0), topic, 4);
    assert_eq!(consumer.recv().unwrap().body, b"x");
}

#[test]
fn blocks_are_detected_even_if_every_segment_header_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    leave_an_entry(dir.path());
    for segment in fs::read_dir(dir.path().join("shard-0")).unwrap() {
        let path = segment.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        bytes.iter_mut().take(4_096).for_each(|byte| *byte = 0);
        fs::write(&path, bytes).unwrap();
    }
    let (_, text) = open_error(in_dir(dir.path()));
    assert!(text.contains("its header is corrupt"), "{text}");
}
