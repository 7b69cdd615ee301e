//! A limit on sizes that is lowered applies to new messages, and traps none that is stored.

use pelton::error::SendError;
use pelton::policy::Letters;
use pelton::{Builder, Engine};

use crate::common::{LONG, eventually, shared};

/// Takes a job of 3 MiB through a move, the dead-letter topic and a return, under the `lowered` limits.
fn check(lowered: fn(Builder) -> Builder) {
    let (dir, payload) = (tempfile::tempdir().unwrap(), vec![7; 3 << 20]);
    let builder = || Engine::builder(dir.path()).shards(2);
    {
        let engine = builder().open().unwrap();
        let (topic, _consumer) = shared(&engine, "t", "s");
        topic.sender().open().unwrap().store(&payload).unwrap();
        assert!(engine.shutdown(LONG).clean);
    }
    for is_last in [false, true] {
        let engine = lowered(builder()).open().unwrap();
        let (topic, mut consumer) = shared(&engine, "t", "s");
        let refused = topic.sender().open().unwrap().send(&payload);
        assert!(matches!(refused, Err(SendError::TooLarge { .. })));
        let job = consumer.recv_message_timeout(LONG).unwrap().unwrap();
        assert!(job.payload() == payload);
        if is_last {
            break;
        }
        job.reject();
        eventually(&engine, ("t", "s"), |it| it.dead_lettered_messages == 1);
        drop(consumer);
        let dead = engine.topic("t-s-DLQ").open().unwrap();
        assert_eq!(dead.return_dead_letters("dlq", Letters::All).unwrap(), 1);
        (engine.move_topic("t", 1 - topic.shard() as u32, "test")).unwrap();
        assert!(engine.shutdown(LONG).clean);
    }
}

#[test]
fn a_stored_job_goes_anywhere_under_a_lower_entry_bytes_max() {
    check(|it| it.entry_bytes_max(64 << 10).memory_limit(40 << 20));
}

#[test]
fn a_stored_job_goes_anywhere_with_smaller_segments() {
    check(|it| it.segment_bytes(256 << 10));
}
