//! The spellings of a topic's name.

use pelton::diagnostics::Why;
use pelton::error::ErrorKind;
use pelton::{DeadLetter, Durability, Engine, Policy};
use pelton_shard::broker::update;

use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

const SPELLINGS: [&str; 3] = ["t", "public/default/t", "persistent://public/default/t"];

fn open(dir: &tempfile::TempDir) -> Engine {
    let builder = Engine::builder(dir.path()).shards(2);
    builder.segment_bytes(64 << 10).open().unwrap()
}

fn names(engine: &Engine) -> Vec<String> {
    let shards = engine.stats().unwrap().shards.into_iter();
    let topics = shards.flat_map(|shard| shard.broker.topics);
    topics.map(|topic| topic.name).collect()
}

#[test]
fn spellings_that_race_create_one_topic_under_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(&dir);
    for first in 0..3 {
        let begin = |index: usize| engine.topic(SPELLINGS[(first + index) % 3]).begin();
        for pending in [0, 1, 2].map(begin) {
            pending.wait().unwrap().unwrap();
        }
        assert_eq!(names(&engine), [SPELLINGS[first]]);
        engine.delete_topic(SPELLINGS[(first + 1) % 3]).unwrap();
        let again = engine.delete_topic(SPELLINGS[first]);
        assert!(again.failed_with(ErrorKind::NotFound, "not found"));
    }
    drop(engine);
    assert!(names(&open(&dir)).is_empty());
}

#[test]
fn every_spelling_follows_a_topic_through_moves_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    for mover in SPELLINGS {
        let engine = open(&dir);
        let topic = engine.topic(SPELLINGS[2]).open().unwrap();
        let mut consumer = topic.subscribe("s").open().unwrap();
        let to = 1 - topic.shard();
        engine.move_topic(mover, to as u32, "test").unwrap();
        for name in SPELLINGS {
            let topic = engine.topic(name).open().unwrap();
            assert_eq!((topic.name(), topic.shard()), (name, to));
            topic.producer().open().unwrap().send(name).unwrap();
            let delivery = consumer.recv().unwrap();
            assert_eq!(delivery.payload(), name.as_bytes());
            delivery.ack();
        }
        consumer.flush_acks().unwrap();
        assert_eq!(names(&engine), [SPELLINGS[2]]);
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(opened: Result<T, pelton::Error>, cause: &str) {
    let error = opened.unwrap_err();
    assert!(error.failed_with(ErrorKind::Conflict, cause), "{error}");
}

#[test]
fn a_name_with_partitions_gets_no_topic_beside_them() {
    for created in SPELLINGS {
        let dir = tempfile::tempdir().unwrap();
        for _restart in 0..2 {
            let engine = open(&dir);
            engine.topic(created).open_partitioned(2).unwrap();
            for name in SPELLINGS {
                let open = |suffix| engine.topic(format!("{name}{suffix}")).open();
                assert_eq!(open("").unwrap().partitions().len(), 2);
                assert_refused(open("-partition-2"), "no such partition");
                assert_refused(open("-partition-7"), "no such partition");
                open("-partition-0").unwrap();
                open("-partition-1").unwrap();
            }
            assert_eq!(names(&engine).len(), 2);
        }
    }
}

#[test]
fn a_name_has_partitions_until_the_last_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(&dir);
    engine.topic("t").open_partitioned(2).unwrap();
    engine.delete_topic("t-partition-0").unwrap();
    assert_refused(engine.topic("t").open(), "it has partitions");
    drop(engine);
    let engine = open(&dir);
    assert_refused(engine.topic("t").open(), "it has partitions");
    engine.delete_topic("t-partition-1").unwrap();
    engine.topic("t").open().unwrap();
}

#[test]
fn a_name_without_partitions_gets_none() {
    for created in SPELLINGS {
        let dir = tempfile::tempdir().unwrap();
        open(&dir).topic(created).open().unwrap();
        let engine = open(&dir);
        for name in SPELLINGS {
            assert_refused(engine.topic(name).open_partitioned(2), "without partitions");
            for index in [0, 2] {
                let partition = engine.topic(format!("{name}-partition-{index}"));
                assert_refused(partition.open(), "without partitions");
            }
        }
        assert_eq!(names(&engine), [created]);
    }
}

#[test]
fn a_name_is_free_again_after_a_deletion_or_a_failed_open() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let stored = || engine.topic("t").durability(Durability::Synced);
    stored().open_partitioned(1).unwrap_err();
    engine.topic("t").open().unwrap();
    engine.delete_topic(SPELLINGS[2]).unwrap();
    stored().open().unwrap_err();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let to = 1 - topic.partitions()[0].shard() as u32;
    engine.move_topic("t-partition-0", to, "test").unwrap();
    let again = engine.topic("t").open().unwrap();
    assert_eq!(again.partitions()[0].name(), "t-partition-0");
    engine.delete_topic("t-partition-0").unwrap();
    engine.topic("t").open().unwrap();
}

#[test]
fn of_two_opens_that_race_with_and_without_partitions_one_wins() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, start) = (open(&dir), std::sync::Barrier::new(2));
    for number in 0..20 {
        let topic = || {
            start.wait();
            engine.topic(format!("t{number}"))
        };
        std::thread::scope(|scope| {
            let whole = scope.spawn(|| topic().open());
            let (partitioned, whole) = (topic().open_partitioned(2), whole.join().unwrap());
            let parts = |it: pelton::Topic| {
                Vec::from_iter(it.partitions().iter().map(|it| it.name().to_owned()))
            };
            let name = format!("t{number}");
            let mut created = names(&engine);
            created.retain(|it| it.split('-').next() == Some(&name));
            created.sort();
            match (partitioned.map(parts), whole.map(parts)) {
                (Err(error), whole) => {
                    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
                    assert_eq!(created, [name]);
                    assert_eq!(whole.unwrap(), created);
                }
                (Ok(all), whole) => {
                    assert_eq!((all.len(), &all), (2, &created));
                    // The loser is refused, or gets the partitions that exist by then.
                    match whole {
                        Ok(found) => assert!(all.starts_with(&found), "{found:?}"),
                        Err(error) => assert_eq!(error.kind(), ErrorKind::Conflict, "{error}"),
                    }
                }
            }
        });
    }
}

#[test]
fn a_topic_does_not_dead_letter_into_another_spelling_of_itself() {
    assert_letter_is_blocked(&Engine::in_memory().open().unwrap(), SPELLINGS[2]);
}

#[test]
fn a_dead_letter_creates_no_partition() {
    for target in ["dead-partition-2", "public/default/other-partition-0"] {
        let engine = Engine::in_memory().shards(2).open().unwrap();
        engine.topic("dead").open_partitioned(2).unwrap();
        assert_letter_is_blocked(&engine, target);
        assert_eq!(names(&engine).len(), 3);
    }
}

fn assert_letter_is_blocked(engine: &Engine, target: &str) {
    let topic = engine.topic("t").open().unwrap();
    let dead_letter = Some(DeadLetter {
        topic: Some(target.to_owned()),
        ..DeadLetter::default()
    });
    let policy = update!(Policy {
        dead_letter,
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    topic.producer().open().unwrap().send("poison").unwrap();
    consumer.recv().unwrap().reject();
    loop {
        assert!(consumer.try_recv().unwrap().is_none(), "it came back");
        assert_eq!(topic.subscriptions().unwrap()[0].dead_lettered_messages, 0);
        let all = engine.explain().unwrap();
        let mut reasons = all.iter().flat_map(|it| &it.reasons);
        if reasons.any(|it| matches!(it.why, Why::DeadLetterBlocked { .. })) {
            break;
        }
    }
}
