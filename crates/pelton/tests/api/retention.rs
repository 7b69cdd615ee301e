//! Retention and backlog quotas.

use pelton::error::{ErrorKind, ReceiptError, TrySendError};
use pelton::policy::{BacklogPolicy, BacklogQuota, Retention};
use pelton::{InitialPosition, Policy};
use pelton_shard::broker::update;

use crate::common::{LONG, memory, receive, small, subscribed};
use crate::failed::Failed;

fn limits(limit_size: i64, policy: BacklogPolicy) -> Policy {
    update!(Policy {
        backlog_quota: BacklogQuota {
            limit_size,
            policy,
            ..BacklogQuota::default()
        },
        ..Policy::default()
    })
}

#[test]
fn retained_entries_are_readable_after_acks_and_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut policy = update!(Policy {
        retention: Retention {
            retention_time_in_minutes: -1,
            retention_size_in_mb: -1,
        },
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for number in 0..20u8 {
        producer.send([number]).unwrap();
    }
    producer.flush().unwrap();
    receive(&mut consumer, 20);
    consumer.flush_acks().unwrap();
    drop((producer, consumer, topic));
    engine.shutdown(LONG);
    let engine = small(directory.path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut reader = topic.reader(InitialPosition::Earliest).open().unwrap();
    for number in 0..20u8 {
        assert_eq!(
            reader.read().unwrap().messages().next().unwrap().payload,
            [number]
        );
    }
    policy.retention.retention_size_in_mb = 0;
    let refused = topic.update_policy(|it| it.clone_from(&policy));
    assert!(refused.failed_with(ErrorKind::Invalid, "invalid policy"));
}

#[test]
fn the_backlog_quota_blocks_or_fails_producers() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    topic
        .update_policy(|it| *it = limits(10, BacklogPolicy::ProducerRequestHold))
        .unwrap();
    let mut producer = topic.producer().queue(2).open().unwrap();
    producer.send([1; 10]).unwrap().wait().unwrap();
    let held = producer.send([2; 10]).unwrap();
    // The shard sees the entry before it replies to this request.
    topic.producer().open().unwrap();
    assert_eq!(held.try_get(), None);
    let mut sent = 0;
    while producer.try_send([3; 10]).is_ok() {
        sent += 1;
    }
    assert!(sent <= 2, "{sent} entries in a queue of 2");
    let full = producer.try_send([4; 10]);
    assert!(matches!(full, Err(TrySendError::Full { .. })), "{full:?}");
    assert_eq!(receive(&mut consumer, 1), [[1; 10]]);
    held.wait().unwrap();
    receive(&mut consumer, 1 + sent);
    consumer.flush_acks().unwrap();
    topic
        .update_policy(|it| *it = limits(10, BacklogPolicy::ProducerException))
        .unwrap();
    producer.send([5; 10]).unwrap().wait().unwrap();
    let refused = producer.send([6; 10]).unwrap().wait();
    assert_eq!(refused, Err(ReceiptError::BacklogQuota));
    let refused = topic.producer().open();
    assert!(refused.failed_with(ErrorKind::Full, "the backlog quota is exceeded"));
}
