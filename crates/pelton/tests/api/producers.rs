//! Producer access modes and deduplication.

use pelton::error::{ErrorKind, ReceiptError, SendError};
use pelton::producers::ProducerAccess;
use pelton::{Message, Policy, Position, Producer};
use pelton_shard::broker::update;

use crate::common::{LONG, memory, receive, small, subscribed};
use crate::failed::Failed;

fn deduplicates() -> Policy {
    update!(Policy {
        deduplication_enabled: true,
        ..Policy::default()
    })
}

#[test]
fn a_waiting_producer_gets_exclusive_access_when_the_others_close() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let first = topic.producer().open().unwrap();
    let waits = topic.producer().access(ProducerAccess::WaitForExclusive);
    let mut waits = waits.begin();
    assert!(waits.try_take().is_none());
    let busy = topic.producer().open();
    assert!(
        busy.failed_with(ErrorKind::Busy, "exclusive access"),
        "{busy:?}"
    );
    first.close().unwrap();
    let mut second = waits.wait().unwrap().unwrap();
    assert_eq!(second.topic_epoch(), Some(0));
    second.send(b"alone").unwrap().wait().unwrap();
    let alone = topic.producer().access(ProducerAccess::Exclusive).open();
    assert!(alone.failed_with(ErrorKind::ProducerFenced, "other producers are attached"));
    // A cancelled waiter must not block the next one.
    let cancelled = topic.producer().access(ProducerAccess::WaitForExclusive);
    drop(cancelled.begin());
    let last = topic.producer().access(ProducerAccess::WaitForExclusive);
    let last = last.begin();
    second.close().unwrap();
    last.wait().unwrap().unwrap().send(b"in turn").unwrap();
}

#[test]
fn a_fenced_producer_gets_an_error() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut old = topic.producer().open().unwrap();
    old.send(b"before").unwrap().wait().unwrap();
    let fencing = topic
        .producer()
        .access(ProducerAccess::ExclusiveWithFencing);
    let mut new = fencing.open().unwrap();
    new.send(b"after").unwrap().wait().unwrap();
    match old.send(b"never") {
        Err(SendError::ProducerFenced { .. }) => {}
        // The send happened before the producer saw the fence.
        Ok(receipt) => assert_eq!(receipt.wait(), Err(ReceiptError::Fenced)),
        other => panic!("{other:?}"),
    }
    assert_eq!(receive(&mut consumer, 2), [&b"before"[..], b"after"]);
    assert!(consumer.try_recv().unwrap().is_none());
    let epoch = new.topic_epoch().unwrap();
    new.close().unwrap();
    let taken = topic.producer().access(ProducerAccess::Exclusive);
    assert_eq!(taken.open().unwrap().topic_epoch(), Some(epoch + 1));
    let late = topic.producer().access(ProducerAccess::Exclusive);
    let late = late.topic_epoch(epoch).open();
    assert!(late.failed_with(ErrorKind::ProducerFenced, "other producers are attached"));
}

#[test]
fn deduplication_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let (topic, mut consumer) = subscribed_synced(&engine);
    topic.update_policy(|it| *it = deduplicates()).unwrap();
    let mut producer = topic.producer().name("billing").open().unwrap();
    assert_eq!(producer.last_sequence(), None);
    for sequence in 0..100u64 {
        let body = sequence.to_le_bytes();
        let message = Message::new(&body).sequence(sequence);
        producer.send_message(message).unwrap().wait().unwrap();
    }
    receive(&mut consumer, 100);
    consumer.flush_acks().unwrap();
    drop((producer, consumer, topic));
    engine.shutdown(LONG);
    let engine = small(directory.path()).open().unwrap();
    let (topic, mut consumer) = subscribed_synced(&engine);
    let mut producer = topic.producer().name("billing").open().unwrap();
    assert_eq!(producer.last_sequence(), Some(99));
    let again = producer.send_message(Message::new(b"again").sequence(99));
    assert_eq!(again.unwrap().wait(), Ok(Position::NOWHERE));
    let batch = [100, 101].map(|sequence| Message::new(b"new").sequence(sequence));
    let stored = producer.send_batch(batch).unwrap().wait().unwrap();
    assert_ne!(stored, Position::NOWHERE);
    let overlaps = producer.send_message(Message::new(b"again").sequence(101));
    assert_eq!(overlaps.unwrap().wait(), Ok(Position::NOWHERE));
    let delivery = consumer.recv().unwrap();
    let messages: Vec<_> = delivery.messages().map(|it| it.payload.to_vec()).collect();
    assert_eq!(messages, [b"new", b"new"]);
    assert!(consumer.try_recv().unwrap().is_none());
}

fn subscribed_synced(engine: &pelton::Engine) -> (pelton::Topic, pelton::Consumer) {
    let topic = engine.topic("t").open().unwrap();
    let consumer = topic.subscribe("s").open().unwrap();
    (topic, consumer)
}

/// Sends a batch in which each message is its own sequence id, except that 0 has none.
fn send_numbers(producer: &mut Producer, numbers: &[u8]) -> Result<Position, ReceiptError> {
    let messages = numbers.chunks(1).map(|it| match it[0] {
        0 => Message::new(it),
        number => Message::new(it).sequence(number.into()),
    });
    producer.send_batch(messages).unwrap().wait()
}

#[test]
fn a_batch_of_duplicates_and_new_messages_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (name, is_restarted) in [("p", false), ("", false), ("p", true)] {
        let engine = small(directory.path()).open().unwrap();
        let (topic, mut consumer) = subscribed_synced(&engine);
        topic.update_policy(|it| *it = deduplicates()).unwrap();
        let open = || topic.producer().name(name).open().unwrap();
        let assert_mixed = |producer: &mut Producer, numbers: &[u8]| {
            let mut send = |numbers: &[u8]| send_numbers(producer, numbers);
            assert_eq!(send(numbers), Err(ReceiptError::PartlyDuplicate));
            // A higher sequence would turn the refused one into a duplicate.
            assert_eq!(send(&[9]), Err(ReceiptError::Closed));
        };
        if is_restarted {
            assert_mixed(&mut open(), &[3, 4]);
            continue;
        }
        for mixed in [[1, 2], [1, 0]] {
            let mut producer = open();
            if send_numbers(&mut producer, &[1]).unwrap() != Position::NOWHERE {
                assert_eq!(receive(&mut consumer, 1), [[1]]);
            }
            assert_mixed(&mut producer, &mixed);
        }
        let mut producer = open();
        let mut send = |numbers: &[u8]| send_numbers(&mut producer, numbers);
        send(&[2]).unwrap();
        send(&[3]).unwrap();
        assert_eq!(send(&[1, 2, 3]), Ok(Position::NOWHERE));
        assert_eq!(receive(&mut consumer, 2), [[2], [3]]);
        consumer.flush_acks().unwrap();
    }
}

#[test]
fn unnamed_producers_do_not_share_their_sequences() {
    let directory = tempfile::tempdir().unwrap();
    for last_sequence in [None, Some(1)] {
        let engine = small(directory.path()).shards(2).open().unwrap();
        let (topic, mut consumer) = subscribed_synced(&engine);
        topic.update_policy(|it| *it = deduplicates()).unwrap();
        for mut producer in [(); 2].map(|()| topic.producer().open().unwrap()) {
            assert_eq!(producer.last_sequence(), last_sequence);
            assert_ne!(send_numbers(&mut producer, &[1]), Ok(Position::NOWHERE));
            let to = 1 - topic.shard() as u32;
            engine.move_topic("t", to, "test").unwrap();
            assert_eq!(send_numbers(&mut producer, &[1]), Ok(Position::NOWHERE));
        }
        assert_eq!(receive(&mut consumer, 2), [[1], [1]]);
        consumer.flush_acks().unwrap();
    }
}
