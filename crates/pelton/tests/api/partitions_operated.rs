//! The calls of a topic, on all partitions.

use pelton::InitialPosition::{At, Earliest, Latest};
use pelton::error::{ErrorKind, SendError};
use pelton::{Cancellation, Message};

use crate::common::memory;
use crate::failed::Failed;

#[test]
fn each_call_also_reaches_the_partitions_that_were_added() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    topic.create_subscription("s", Earliest).unwrap();
    topic
        .update_policy(|it| it.message_ttl_seconds = 600)
        .unwrap();
    assert_eq!(
        (topic.name(), topic.policy().unwrap().message_ttl_seconds),
        ("t", 600)
    );
    let grown = engine.topic("t").open_partitioned(3).unwrap();
    let sender = grown.sender().open().unwrap();
    let stats = || topic.subscriptions().unwrap();
    let backlogs = || Vec::from_iter(stats().iter().map(|it| it.backlog_messages));
    (0..3).for_each(|_| _ = sender.store("a").unwrap());

    for key in (0..6).map(|it| [it]) {
        let at = sender.store(Message::from("b").key(&key)).unwrap();
        // The handle knows one partition, in which the position may mean another message.
        assert_eq!(
            topic.cancel("s", at).unwrap_err().kind(),
            ErrorKind::Partitioned
        );
        assert_eq!(
            topic.seek("s", At(at)).unwrap_err().kind(),
            ErrorKind::Partitioned
        );
        let partition = &grown.partitions()[grown.partition_of(key)];
        assert_eq!(partition.cancel("s", at), Ok(Cancellation::Cancelled));
    }
    assert_eq!(backlogs(), [1; 3]);
    topic.seek("s", Latest).unwrap();
    assert_eq!(backlogs(), [0; 3]);

    for paused in [true, false] {
        topic.set_paused("s", paused).unwrap();
        assert!(stats().iter().all(|it| it.paused == paused));
    }
    topic.terminate().unwrap();
    assert!((0..3).all(|_| matches!(sender.send("c"), Err(SendError::Terminated { .. }))));

    let consumer = grown.partitions()[2].subscribe("s").open().unwrap();
    assert!(
        topic
            .unsubscribe("s")
            .failed_with(ErrorKind::Busy, "consumer(s) use it")
    );
    assert_eq!(stats().len(), 3);
    drop(consumer);
    grown.partitions()[0].unsubscribe("s").unwrap();
    topic.unsubscribe("s").unwrap();
    assert!(stats().is_empty());
    assert!(
        topic
            .unsubscribe("s")
            .failed_with(ErrorKind::NotFound, "not found")
    );
}
