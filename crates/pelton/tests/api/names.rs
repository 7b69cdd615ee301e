//! The spellings of a topic's name.

use pelton::{DeadLetter, DeleteError, Engine, Policy, Why};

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
        assert!(matches!(again, Err(DeleteError::NotFound { .. })));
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

#[test]
fn a_program_can_still_use_one_name_with_and_without_partitions() {
    let dir = tempfile::tempdir().unwrap();
    open(&dir).topic("t").open_partitioned(1).unwrap();
    let engine = open(&dir);
    engine.topic("t").open().unwrap();
    engine.topic("u").open().unwrap();
    engine.topic("u").open_partitioned(1).unwrap();
    assert_eq!(names(&engine).len(), 4);
}

#[test]
fn a_topic_does_not_dead_letter_into_another_spelling_of_itself() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let dead_letter = Some(DeadLetter {
        topic: Some(SPELLINGS[2].to_owned()),
        ..DeadLetter::default()
    });
    let policy = Policy {
        dead_letter,
        ..Policy::default()
    };
    topic.set_policy(&policy).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    topic.producer().open().unwrap().send("poison").unwrap();
    consumer.recv().unwrap().reject();
    loop {
        assert!(consumer.try_recv().unwrap().is_none(), "it came back");
        let all = engine.explain().unwrap();
        let mut reasons = all.iter().flat_map(|it| &it.reasons);
        if reasons.any(|it| matches!(it.why, Why::DeadLetterBlocked { .. })) {
            break;
        }
    }
}
