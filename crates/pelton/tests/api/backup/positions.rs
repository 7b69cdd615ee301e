//! No position is reused when a directory goes back in time.

use std::fs;

use pelton::threading::Clock;
use pelton::{Builder, Durability, Engine, InitialPosition, Position, repair};

use crate::common::{LONG, copy_dir, receive, shared, small, stats_of};

/// Sends three messages to topic `t`, and returns their positions.
fn send(engine: &Engine) -> [Position; 3] {
    let mut producer = shared(engine, "t", "s").0.producer().open().unwrap();
    [(); 3].map(|()| producer.send("new").unwrap().wait().unwrap())
}

/// Does so in an engine of its own.
fn run(builder: Builder) -> [Position; 3] {
    let engine = builder.open().unwrap();
    let positions = send(&engine);
    assert!(engine.shutdown(LONG).stored);
    positions
}

#[track_caller]
fn assert_ascending(runs: &[[Position; 3]]) {
    let all = runs.as_flattened();
    assert!(all.is_sorted_by(|a, b| a < b), "{runs:?}");
    assert!(all.iter().all(|it| it.ledger < 1 << 53), "{runs:?}");
}

#[test]
fn each_restore_of_a_backup_continues_above_all_earlier_positions() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    let engine = small(&path("data")).open().unwrap();
    let mut runs = vec![send(&engine)];
    engine.backup(path("backup")).unwrap();
    runs.push(send(&engine));
    engine.abort();
    runs.extend([(); 2].map(|()| run(small(&path("data")))));
    for name in ["first", "second"] {
        copy_dir(&path("backup"), &path(name));
        runs.push(run(small(&path(name))));
    }
    assert_ascending(&runs);
}

#[test]
fn a_plain_copy_continues_above_the_original_whatever_the_engines_clock() {
    let dir = tempfile::tempdir().unwrap();
    let send = |name| run(small(&dir.path().join(name)).clock(Clock::manual().0));
    let first = send("data");
    copy_dir(&dir.path().join("data"), &dir.path().join("copy"));
    assert_ascending(&[first, send("data"), send("copy")]);
}

#[test]
fn a_log_that_is_lost_does_not_reuse_positions() {
    for is_repaired in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut runs = vec![run(small(dir.path()))];
        for _ in 0..2 {
            fs::remove_dir_all(dir.path().join("shard-0")).unwrap();
            if is_repaired {
                repair::repair(dir.path()).unwrap();
            }
            runs.push(run(small(dir.path()).accept_loss(!is_repaired)));
        }
        assert_ascending(&runs);
    }
}

#[test]
fn memory_topics_do_not_reuse_positions_after_a_restart() {
    assert_ascending(&[(); 3].map(|()| run(Engine::in_memory())));
    let dir = tempfile::tempdir().unwrap();
    assert_ascending(&[(); 2].map(|()| {
        let engine = small(dir.path()).open().unwrap();
        let topic = engine.topic("t").durability(Durability::Memory).open();
        let mut producer = topic.unwrap().producer().open().unwrap();
        [(); 3].map(|()| producer.send("new").unwrap().wait().unwrap())
    }));
}

#[test]
fn a_topic_that_is_created_again_does_not_reuse_positions() {
    let dir = tempfile::tempdir().unwrap();
    let mut runs = Vec::new();
    for _ in 0..2 {
        let engine = small(dir.path()).shards(2).open().unwrap();
        runs.push(send(&engine));
        let other = 1 - engine.topic("t").open().unwrap().shard() as u32;
        engine.move_topic("t", other, "test").unwrap();
        for _ in 0..2 {
            runs.push(send(&engine));
            super::wait_until(|| engine.delete_topic("t").is_ok());
        }
    }
    assert_ascending(&runs);
}

#[test]
fn acks_and_seeks_with_lost_positions_skip_no_new_message() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    let engine = small(&path("data")).open().unwrap();
    drop(shared(&engine, "t", "s"));
    engine.backup(path("backup")).unwrap();
    engine.abort();
    let lost = run(small(&path("data")));

    let engine = small(&path("backup")).open().unwrap();
    send(&engine);
    let (_, mut consumer) = shared(&engine, "t", "s");
    lost.into_iter()
        .for_each(|it| consumer.ack_position(it).unwrap());
    consumer.flush_acks().unwrap();
    assert_eq!(stats_of(&engine, "t", "s").backlog_entries, 3);
    consumer.seek(InitialPosition::At(lost[2])).unwrap();
    assert_eq!(receive(&mut consumer, 3), [b"new"; 3]);
}
