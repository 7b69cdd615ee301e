//! Producers that are cloned, and sends with a timeout.

use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{
    Consumer, Durability, Message, ProducerAccess, ReceiptError, SendError, SharedProducer,
    SubscriptionKind, TrySendError,
};

use crate::common::{LONG, block_on, memory, receive, small, subscribed};
use crate::failed::Failed;
use crate::fixture::Fixture;

const SHORT: Duration = Duration::from_millis(5);

/// Checks that each of four senders' numbers from 0 to 199 arrive in order.
fn expect_order(consumer: &mut Consumer) {
    let mut next = [0; 4];
    for payload in receive(consumer, 800) {
        let expected = &mut next[usize::from(payload[0])];
        assert_eq!(payload[1], *expected);
        *expected += 1;
    }
}

#[test]
fn each_clone_keeps_its_order_on_threads_and_in_tasks_that_change_threads() {
    fn is_shareable<T: Clone + Send + Sync>() {}
    is_shareable::<SharedProducer>();

    let dir = tempfile::tempdir().unwrap();
    for engine in [memory(), small(dir.path()).shards(2).open().unwrap()] {
        let (topic, mut consumer) = subscribed(&engine, "t", "s");
        let mut shared = topic.producer().queue(8).open_shared().unwrap();
        std::thread::scope(|scope| {
            for sender in 0..4 {
                let mut producer = shared.clone();
                scope.spawn(move || {
                    (0..200).for_each(|n| drop(producer.send([sender, n]).unwrap()))
                });
            }
            let other = (topic.shard() + 1) % engine.shards();
            if other != topic.shard() {
                engine.move_topic("t", other as u32, "test").unwrap();
            }
        });
        shared.flush().unwrap();
        expect_order(&mut consumer);

        let mut clones = [(); 4].map(|()| shared.clone());
        for lap in 0..10 {
            std::thread::scope(|scope| {
                for (sender, producer) in (0..).zip(&mut clones) {
                    let task = async move {
                        for n in lap * 20..lap * 20 + 20 {
                            producer.send_async([sender, n]).await.unwrap();
                        }
                    };
                    scope.spawn(|| block_on(task));
                }
            });
        }
        expect_order(&mut consumer);
    }
}

#[test]
fn a_clone_that_stops_within_a_send_holds_up_no_other() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut stopped = topic.producer().open_shared().unwrap();
    let mut other = stopped.clone();
    let mut claim = stopped.producer().unwrap().claim(1).unwrap();
    other.send_timeout("b", LONG).unwrap();
    assert_eq!(receive(&mut consumer, 1), [b"b"]);
    claim.payload_mut()[0] = b'a';
    claim.commit();
    assert_eq!(receive(&mut consumer, 1), [b"a"]);
}

#[test]
fn short_lived_clones_reuse_one_queue_and_the_last_clone_closes_all() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let shared = topic.producer().name("shop").open_shared().unwrap();
    for sent in 1..=50 {
        let mut clone = shared.clone();
        clone.send("x").unwrap();
        let producer = clone.producer().unwrap();
        assert_eq!((producer.name(), producer.sent()), ("shop", sent));
    }
    drop(shared);
    assert_eq!(receive(&mut consumer, 50).len(), 50);
    let exclusive = topic.producer().access(ProducerAccess::WaitForExclusive);
    assert!(exclusive.begin().wait_timeout(LONG).unwrap().is_ok());
}

#[test]
fn the_last_clone_flushes_the_sends_of_dropped_ones_and_reports_their_failures() {
    let mut f = Fixture::new(Durability::Synced);
    let opening = f.topic.producer().begin_shared();
    let mut shared = f.driver.run_until(opening).unwrap();
    let mut clone = shared.clone();
    assert!(clone.try_send("a").unwrap_err().is_full());
    assert!(matches!(clone.send("a"), Err(SendError::WouldBlock { .. })));
    f.run_briefly();
    let receipt = clone.try_send("a").unwrap();
    assert_eq!(shared.flush(), Ok(()));
    drop(clone);
    assert_eq!(shared.flush(), Err(ReceiptError::WouldBlock));
    assert_eq!(f.driver.run_until(shared.flush_async()), Ok(()));
    assert!(receipt.try_get().unwrap().is_ok());

    f.world.fault(pelton::Fault::Write);
    shared.clone().send("b").unwrap();
    let error = f.driver.run_until(shared.flush_async()).unwrap_err();
    assert!(matches!(error, ReceiptError::Unknown { .. }), "{error}");
    assert_eq!(shared.flush(), Ok(()));
}

#[test]
fn what_needs_one_order_is_refused_and_a_new_clone_reports_why_it_cannot_open() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let exclusive = || {
        topic
            .producer()
            .access(ProducerAccess::ExclusiveWithFencing)
    };
    let error = exclusive().open_shared().unwrap_err();
    assert!(error.to_string().contains("exclusive access"), "{error}");

    let mut shared = topic.producer().open_shared().unwrap();
    let numbered = Message::new(b"x").sequence(1);
    let refusal = SendError::SharedSequence { topic: "t".into() };
    assert_eq!(shared.send_message(numbered).unwrap_err(), refusal);
    let producer = shared.producer().unwrap();
    assert_eq!(producer.send_batch([numbered]).unwrap_err(), refusal);
    assert_eq!(producer.sent(), 0);

    let _holder = exclusive().open().unwrap();

    let error = shared.clone().send("x").unwrap_err();
    assert!(
        matches!(error, SendError::NotOpened(it) if it.failed_with(ErrorKind::Busy, "exclusive access"))
    );
    engine.shutdown(LONG);
    let error = shared.clone().send("x").unwrap_err();
    assert!(matches!(error, SendError::Closed { .. }), "{error}");
}

#[test]
fn a_send_that_times_out_returns_its_payload_and_sends_nothing() {
    let mut f = Fixture::new(Durability::Synced);
    let mut consumer = f.join(SubscriptionKind::Exclusive, |it| it);
    let opening = f.topic.producer().queue(2).begin();
    let mut producer = f.driver.run_until(opening).unwrap();
    for letter in ["a", "b"] {
        producer.send_timeout(letter, Duration::ZERO).unwrap();
    }
    let TrySendError::Failed { payload, error } = producer.send_timeout("x", LONG).unwrap_err()
    else {
        panic!("the driver's thread must not wait");
    };
    assert!(payload == "x" && matches!(error, SendError::WouldBlock { .. }));

    let (timed_out, has_timed_out) = std::sync::mpsc::channel();
    let sender = std::thread::spawn(move || {
        let error = producer.send_timeout(vec![b'y'], SHORT).unwrap_err();
        timed_out.send(error).unwrap();
        producer.send_timeout("c", Duration::MAX).unwrap();
        producer.sent()
    });
    assert_eq!(has_timed_out.recv(), Ok(TrySendError::Full(vec![b'y'])));
    f.run_briefly();
    assert_eq!(sender.join().unwrap(), 3);
    assert_eq!(f.read(&mut consumer), "abc");
}

#[test]
fn a_new_clone_waits_for_a_backlog_quota_as_the_others_do() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut first = topic.producer().open_shared().unwrap();
    (topic.update_policy(|it| it.backlog_quota.limit_size = 1)).unwrap();
    first.send("a").unwrap().wait().unwrap();
    let mut second = first.clone();
    second.send("b").unwrap();
    assert_eq!(receive(&mut consumer, 2), [b"a", b"b"]);
}
